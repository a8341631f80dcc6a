//! `/metrics`: exports the data of INFO, CLUSTER INFO, SLOWLOG and LATENCY to Prometheus. Most
//! metrics come from the [`Fields`] of INFO and CLUSTER INFO, so a new field only needs an entry in
//! [`names`].

mod commands;
mod names;
mod replication;

use arrayvec::ArrayString;
use base::io::tls::Validities;
use clients::observe::command_log::LogKind;
use clients::observe::fields::Fields;
use clients::observe::prometheus::{MetricKind, MetricsText, count, field, text_of};
use cluster::autopilot::{AutopilotActivity, HealthIssueKind};
use engine::core::info::{self, Sections, cluster_fields};
use engine::core::{Core, health};

use super::access::Visitor;
use super::response::HttpResponse;

/// The media type of Prometheus's original text format.
const CLASSIC: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Databases with an index below this have metrics even when they are empty.
const EMPTY_DATABASES: usize = 16;

/// The response to `/metrics`, for a visitor who may run INFO.
pub(super) fn response(visitor: &Visitor<'_>, is_openmetrics: bool) -> HttpResponse {
    let kind = if is_openmetrics { OPENMETRICS } else { CLASSIC };
    let may_run = |request: &str| visitor.may_run(request);
    HttpResponse::new(200, kind, text(visitor.core, is_openmetrics, &may_run))
}

/// Renders all metrics. A metric that does not come from INFO is included only if `may_run` allows
/// the command that would return it.
pub fn text(core: &Core, is_openmetrics: bool, may_run: &dyn Fn(&str) -> bool) -> Vec<u8> {
    // Errors and percentiles come from `Stats`, because INFO shows them with less detail.
    // The search module writes its own metrics.
    let left_out = Sections::ERRORSTATS | Sections::LATENCYSTATS | Sections::SEARCH;
    let fields = info::fields(core, Sections::all() - left_out);
    let mut sheet = MetricsText::new(is_openmetrics);
    sheet.single("up", MetricKind::Gauge, "Whether the node answers", 1);
    let started_s = core.identity().started.unix_s();
    sheet.single("start_time_seconds", MetricKind::Gauge, "When the node was started", started_s);
    plain_fields(&fields, &mut sheet);

    if let Some(cluster) = core.cluster.as_deref()
        && may_run("cluster info")
    {
        plain_fields(&cluster_fields(core, cluster), &mut sheet);
        autopilot(core, &mut sheet);
    }
    if let Some(cluster) = core.cluster.as_deref()
        && may_run("cluster nodes")
    {
        let slots = &cluster.slots();
        let own = slots.count_of(cluster.myself());
        sheet.single("cluster_slots_owned", MetricKind::Gauge, "Slots of this node", own);
        // A replica reports 0, because its list of migrating slots only mirrors its primary's.
        let migrating = if cluster.me().is_primary() { slots.migrating().len() } else { 0 };
        sheet.single(
            "cluster_slots_migrating",
            MetricKind::Gauge,
            "Slots being migrated",
            migrating,
        );
        let importing = slots.importing().len();
        sheet.single(
            "cluster_slots_importing",
            MetricKind::Gauge,
            "Slots being imported",
            importing,
        );
    }

    instance(&fields, &mut sheet);
    replication::write(&fields, &mut sheet);
    databases(&fields, core.keyspace.ordinary_databases(), &mut sheet);
    for (hooks, index) in engine::module::index_hooks().zip(core.indexes().iter()) {
        let shows_names = may_run(hooks.list_command) && may_run("keys *");
        index.write_metrics(&core.keyspace, shows_names, &mut sheet);
    }
    limits(core, &mut sheet);
    certificates(core, &mut sheet);
    if core.cluster.is_none() {
        standalone_issues(core, &mut sheet);
    }

    if may_run("config get *") {
        directives(core, &mut sheet);
    }
    if may_run("slowlog get") {
        slow_log(core, &mut sheet);
    }
    if may_run("latency latest") {
        latency_events(core, &mut sheet);
    }

    commands::counters(&fields, &mut sheet);
    commands::write(core, may_run("latency histogram"), &mut sheet);
    turns(core, &mut sheet);
    sheet.finish()
}

/// Writes the metrics for the fields that have a metric of their own.
fn plain_fields(fields: &Fields, sheet: &mut MetricsText) {
    for (field, value) in fields.iter() {
        let Some((name, kind)) = names::metric_of(field) else { continue };
        // Newer versions of Grafana's dashboard 763 use the second name.
        let alias = (field == "mem_fragmentation_ratio").then_some("memory_fragmentation_ratio");
        for name in [name].into_iter().chain(alias) {
            sheet.begin(name, kind, field);
            sheet.sample(name, &text_of(value));
        }
    }
}

/// Writes the autopilot's metrics. Every state and every kind of health issue always has a sample,
/// so that alerts see it both begin and end.
fn autopilot(core: &Core, sheet: &mut MetricsText) {
    let Some(autopilot) = core.autopilot() else { return };
    let issues = autopilot.health_issues();
    let help = "Current health issues of the whole cluster or group";
    sheet.begin("cluster_health_issues", MetricKind::Gauge, help);
    for (kind, count) in issues.counts() {
        sheet.labelled("cluster_health_issues", &[("kind", kind)], &count.to_string());
    }

    let help = "Failovers of any shard that this node has seen";
    sheet.single("cluster_failovers_total", MetricKind::Counter, help, issues.failovers());

    let name = "cluster_autopilot_state";
    let current = core.autopilot_status().activity;
    sheet.begin(name, MetricKind::Gauge, "1 for the current state of the autopilot");
    for state in AutopilotActivity::ALL {
        let value = if state == current { "1" } else { "0" };
        sheet.labelled(name, &[("state", &state.to_string())], value);
    }
}

/// Writes the counterpart of `cluster_health_issues` for a node without a cluster.
fn standalone_issues(core: &Core, sheet: &mut MetricsText) {
    let name = "standalone_health_issues";
    let issues = health::own_issues(core);
    sheet.begin(name, MetricKind::Gauge, "Current health issues of this standalone node");
    for &(kind, word) in HealthIssueKind::WORDS {
        let count = issues.iter().filter(|issue| issue.kind == kind).count();
        sheet.labelled(name, &[("kind", word)], &count.to_string());
    }
}

/// Writes the remaining lifetime of each certificate. Unlike INFO, this leaves out those that the
/// node does not have, which would look expired.
fn certificates(core: &Core, sheet: &mut MetricsText) {
    let Validities { server, client, authority, .. } = core.certificates().validities();
    for (name, validity) in [
        ("tls_server_cert_expires_in_seconds", server),
        ("tls_client_cert_expires_in_seconds", client),
        ("tls_ca_cert_expires_in_seconds", authority),
    ] {
        if let Some(validity) = validity {
            let left_s = validity.until_s.saturating_sub(core.now().unix_s());
            sheet.single(name, MetricKind::Gauge, "Time until the certificate expires", left_s);
        }
    }
}

/// The properties of the node, as labels.
fn instance(fields: &Fields, sheet: &mut MetricsText) {
    const LABELS: [&str; 12] = [
        "role",
        "redis_version",
        "redis_rust_version",
        "redis_build_id",
        "redis_mode",
        "os",
        "maxmemory_policy",
        "maxmemory_db_policy",
        "run_id",
        "master_replid",
        "tcp_port",
        "process_id",
    ];
    let values = LABELS.map(|name| field(fields, name));
    let labels: Vec<_> = LABELS.into_iter().zip(values.iter().map(String::as_str)).collect();
    sheet.begin("instance_info", MetricKind::Gauge, "Properties of the node");
    sheet.labelled("instance_info", &labels, "1");
}

/// Writes the key counts and the mean TTL of each database.
fn databases(fields: &Fields, databases: usize, sheet: &mut MetricsText) {
    // INFO omits empty databases, so start with empty entries and fill in those that it has.
    let empty = Fields::default();
    let first = 0..databases.min(EMPTY_DATABASES);
    let mut dbs: Vec<_> = first.map(|db| (db.to_string(), &empty)).collect();
    for (key, stats) in fields.groups("db") {
        match dbs.iter_mut().take(EMPTY_DATABASES).find(|(db, _)| db == key) {
            Some((_, known)) => *known = stats,
            None => dbs.push((key.to_owned(), stats)),
        }
    }

    let mut write = |name: &str, help: &str, value: fn(&Fields) -> String| {
        sheet.begin(name, MetricKind::Gauge, help);
        for (db, stats) in &dbs {
            sheet.labelled(name, &[("db", &format!("db{db}"))], &value(stats));
        }
    };
    write("db_keys", "Keys in a database", |db| count(db, "keys").to_string());
    write("db_keys_expiring", "Keys that expire", |db| count(db, "expires").to_string());
    write("db_avg_ttl_seconds", "Mean time to live", |db| {
        decimal(count(db, "avg_ttl"), 3).to_string()
    });
}

/// Formats `number` divided by ten to the power of `decimals`.
fn decimal(number: u64, decimals: u32) -> ArrayString<32> {
    let unit = 10u64.pow(decimals);
    let mut whole = itoa::Buffer::new();
    let mut fraction = itoa::Buffer::new();
    // The leading 1 keeps the zeros after the point.
    let fraction = &fraction.format(unit + number % unit)[1..];
    let mut text = ArrayString::new();
    // Any number with up to nine decimals fits.
    for part in [whole.format(number / unit), ".", fraction] {
        let _ = text.try_push_str(part);
    }
    text
}

/// Writes the memory limit of the container or machine, and how much of it is used.
fn limits(core: &Core, sheet: &mut MetricsText) {
    let budget = core.memory.budget();
    let help = "Memory of the container, or of the machine without a container's limit";
    sheet.single("memory_limit_bytes", MetricKind::Gauge, help, budget.limit_bytes);
    let help = "Memory that counts towards this limit";
    sheet.single("memory_limit_used_bytes", MetricKind::Gauge, help, budget.used_bytes);
}

/// Exports the values of a few configuration directives.
fn directives(core: &Core, sheet: &mut MetricsText) {
    let config = &core.config;
    for (name, directive, value) in [
        ("config_maxclients", "maxclients", u64::from(config.maxclients)),
        ("config_maxmemory", "maxmemory", core.memory.limits().maxmemory_bytes),
        ("config_repl_backlog_size", "repl-backlog-size", config.repl_backlog_size),
        ("config_io_threads", "io-threads", u64::from(config.io_threads)),
    ] {
        sheet.single(name, MetricKind::Gauge, directive, value);
    }
}

fn slow_log(core: &Core, sheet: &mut MetricsText) {
    let slowlog = core.stats.command_log(LogKind::Slow);
    let last = slowlog.iter().next();
    sheet.single("slowlog_length", MetricKind::Gauge, "Entries in the slow log", slowlog.len());
    let id = last.map_or(0, |entry| entry.id);
    sheet.single("slowlog_last_id", MetricKind::Gauge, "Id of the newest entry", id);
    let name = "last_slow_execution_duration_seconds";
    sheet.begin(name, MetricKind::Gauge, "Duration of the newest entry");
    sheet.sample(name, &decimal(last.map_or(0, |entry| entry.value), 6));
}

/// The events of the latency monitor.
fn latency_events(core: &Core, sheet: &mut MetricsText) {
    if core.stats.latency.iter().len() == 0 {
        return;
    }
    sheet.begin("latency_spike_last", MetricKind::Gauge, "Time of the event's last latency spike");
    for series in core.stats.latency.iter() {
        let at = series.latest().unix_seconds.to_string();
        sheet.labelled("latency_spike_last", &[("event_name", series.event)], &at);
    }
    let name = "latency_spike_duration_seconds";
    sheet.begin(name, MetricKind::Gauge, "Duration of the event's last latency spike");
    for series in core.stats.latency.iter() {
        let labels = [("event_name", series.event)];
        sheet.labelled(name, &labels, &decimal(series.latest().ms, 3));
    }
}

/// Writes a histogram of event-loop iteration times, which is how long other clients have to wait.
fn turns(core: &Core, sheet: &mut MetricsText) {
    let stats = &core.stats;
    let help = "Duration of event-loop iterations, excluding idle time";
    sheet.begin("eventloop_cycle_duration_seconds", MetricKind::Histogram, help);
    let mut bucket = |bound: &str, count: u64| {
        let count = count.to_string();
        sheet.labelled("eventloop_cycle_duration_seconds_bucket", &[("le", bound)], &count);
    };
    for (nanos, count) in stats.turns.cumulative() {
        bucket(&decimal(nanos, 9), count);
    }
    bucket("+Inf", stats.loop_turns);
    sheet.sample("eventloop_cycle_duration_seconds_sum", &decimal(stats.loop_nanos / 1000, 6));
    sheet.sample("eventloop_cycle_duration_seconds_count", &stats.loop_turns.to_string());
}
