//! `/metrics`: the figures of INFO, CLUSTER INFO, SLOWLOG and LATENCY for Prometheus. Most metrics
//! are [`Fields`] of INFO and CLUSTER INFO, so a new field there needs only a name in [`names`].

mod commands;
mod names;
mod replication;

use arrayvec::ArrayString;
use cluster::autopilot::Activity;
use node::core::Core;
use node::core::info::{self, Sections, cluster_fields};
use node::observe::command_log::LogKind;
use node::observe::fields::Fields;
use node::observe::sheet::{Kind, Sheet, count, field, text_of};

use super::access::Visitor;
use super::response::Response;

const CLASSIC: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Databases with a smaller number have metrics even without keys.
const EMPTY_DATABASES: usize = 16;

/// The response to `/metrics`, for a visitor who may run INFO.
pub(super) fn response(visitor: &Visitor<'_>, is_openmetrics: bool) -> Response {
    let kind = if is_openmetrics { OPENMETRICS } else { CLASSIC };
    let may_run = |request: &str| visitor.may_run(request);
    Response::new(200, kind, text(visitor.core, is_openmetrics, &may_run))
}

/// The metrics as text. A figure that INFO lacks is left out unless `may_run` allows the request
/// that returns this figure.
pub fn text(core: &Core, is_openmetrics: bool, may_run: &dyn Fn(&str) -> bool) -> Vec<u8> {
    // Errors and percentiles come from `Stats`, because INFO shows them with less detail.
    let fields =
        info::fields(core, Sections::all() - Sections::ERRORSTATS - Sections::LATENCYSTATS);
    let mut sheet = Sheet::new(is_openmetrics);
    sheet.single("up", Kind::Gauge, "Whether the node answers", 1);
    let started_s = core.identity.started.unix_s();
    sheet.single("start_time_seconds", Kind::Gauge, "When the node was started", started_s);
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
        sheet.single("cluster_slots_owned", Kind::Gauge, "Slots of this node", own);
        // A replica reports 0, because its list of migrating slots only mirrors its primary's.
        let migrating = if cluster.me().is_primary() { slots.migrating().len() } else { 0 };
        sheet.single("cluster_slots_migrating", Kind::Gauge, "Slots being migrated", migrating);
        let importing = slots.importing().len();
        sheet.single("cluster_slots_importing", Kind::Gauge, "Slots being imported", importing);
    }
    instance(&fields, &mut sheet);
    replication::write(&fields, &mut sheet);
    databases(&fields, core.keyspace.ordinary_databases(), &mut sheet);
    for (hooks, index) in node::module::index_hooks().zip(core.indexes.iter()) {
        let shows_names = may_run(hooks.list_command) && may_run("keys *");
        index.write_metrics(&core.keyspace, shows_names, &mut sheet);
    }
    limits(core, &mut sheet);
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
fn plain_fields(fields: &Fields, sheet: &mut Sheet) {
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

/// Each state and each kind of trouble always has a sample, so that an alert sees it begin and end.
fn autopilot(core: &Core, sheet: &mut Sheet) {
    let Some(troubles) = core.autopilot.as_ref().map(|it| it.troubles()) else { return };
    sheet.begin("cluster_troubles", Kind::Gauge, "Present troubles of the whole cluster or group");
    for (kind, count) in troubles.counts() {
        sheet.labelled("cluster_troubles", &[("kind", kind)], &count.to_string());
    }
    let help = "Failovers of any shard that this node has seen";
    sheet.single("cluster_failovers_total", Kind::Counter, help, troubles.failovers());
    let (name, present) = ("cluster_autopilot_state", core.autopilot_status().activity);
    sheet.begin(name, Kind::Gauge, "1 for the present state of the autopilot");
    for state in Activity::ALL {
        let value = if state == present { "1" } else { "0" };
        sheet.labelled(name, &[("state", &state.to_string())], value);
    }
}

/// The properties of the node, as labels.
fn instance(fields: &Fields, sheet: &mut Sheet) {
    const LABELS: [&str; 11] = [
        "role",
        "redis_version",
        "redis_rust_version",
        "redis_build_id",
        "redis_mode",
        "os",
        "maxmemory_policy",
        "run_id",
        "master_replid",
        "tcp_port",
        "process_id",
    ];
    let values = LABELS.map(|name| field(fields, name));
    let labels: Vec<_> = LABELS.into_iter().zip(values.iter().map(String::as_str)).collect();
    sheet.begin("instance_info", Kind::Gauge, "Properties of the node");
    sheet.labelled("instance_info", &labels, "1");
}

fn databases(fields: &Fields, databases: usize, sheet: &mut Sheet) {
    let empty = Fields::default();
    let first = 0..databases.min(EMPTY_DATABASES);
    let mut dbs: Vec<_> = first.map(|db| (db.to_string(), &empty)).collect();
    for (key, parts) in fields.groups("db") {
        match dbs.iter_mut().take(EMPTY_DATABASES).find(|(db, _)| db == key) {
            Some((_, known)) => *known = parts,
            None => dbs.push((key.to_owned(), parts)),
        }
    }
    let mut write = |name: &str, help: &str, figure: fn(&Fields) -> String| {
        sheet.begin(name, Kind::Gauge, help);
        for (db, parts) in &dbs {
            sheet.labelled(name, &[("db", &format!("db{db}"))], &figure(parts));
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
    let (mut whole, mut fraction) = (itoa::Buffer::new(), itoa::Buffer::new());
    // The leading 1 keeps the zeros after the point.
    let fraction = &fraction.format(unit + number % unit)[1..];
    let mut text = ArrayString::new();
    // Any number with up to nine decimals fits.
    for part in [whole.format(number / unit), ".", fraction] {
        let _ = text.try_push_str(part);
    }
    text
}

/// Limits that other metrics are compared with.
fn limits(core: &Core, sheet: &mut Sheet) {
    let budget = core.memory.budget();
    let help = "Memory of the container, or of the machine without a container's limit";
    sheet.single("memory_allowance_bytes", Kind::Gauge, help, budget.limit_bytes);
    let help = "Memory that counts towards this limit";
    sheet.single("memory_allowance_held_bytes", Kind::Gauge, help, budget.used_bytes);
}

fn directives(core: &Core, sheet: &mut Sheet) {
    let config = &core.config;
    for (name, directive, value) in [
        ("config_maxclients", "maxclients", u64::from(config.maxclients)),
        ("config_maxmemory", "maxmemory", core.memory.limits().maxmemory_bytes),
        ("config_repl_backlog_size", "repl-backlog-size", config.repl_backlog_size),
        ("config_io_threads", "io-threads", u64::from(config.io_threads)),
    ] {
        sheet.single(name, Kind::Gauge, directive, value);
    }
}

fn slow_log(core: &Core, sheet: &mut Sheet) {
    let slowlog = core.stats.command_log(LogKind::Slow);
    let last = slowlog.iter().next();
    sheet.single("slowlog_length", Kind::Gauge, "Entries in the slow log", slowlog.len());
    let id = last.map_or(0, |entry| entry.id);
    sheet.single("slowlog_last_id", Kind::Gauge, "Id of the newest entry", id);
    let name = "last_slow_execution_duration_seconds";
    sheet.begin(name, Kind::Gauge, "Duration of the newest entry");
    sheet.sample(name, &decimal(last.map_or(0, |entry| entry.figure), 6));
}

/// The events of the latency monitor.
fn latency_events(core: &Core, sheet: &mut Sheet) {
    if core.stats.latency.iter().len() == 0 {
        return;
    }
    sheet.begin("latency_spike_last", Kind::Gauge, "When the event last took long");
    for series in core.stats.latency.iter() {
        let at = series.latest().unix_seconds.to_string();
        sheet.labelled("latency_spike_last", &[("event_name", series.event)], &at);
    }
    let name = "latency_spike_duration_seconds";
    sheet.begin(name, Kind::Gauge, "How long the event took then");
    for series in core.stats.latency.iter() {
        let labels = [("event_name", series.event)];
        sheet.labelled(name, &labels, &decimal(series.latest().ms, 3));
    }
}

/// How long the turns of the event loop take. Other clients wait meanwhile.
fn turns(core: &Core, sheet: &mut Sheet) {
    let stats = &core.stats;
    let help = "Turns of the event loop without the time spent waiting";
    sheet.begin("eventloop_turn_seconds", Kind::Histogram, help);
    let mut bucket = |bound: &str, count: u64| {
        let count = count.to_string();
        sheet.labelled("eventloop_turn_seconds_bucket", &[("le", bound)], &count);
    };
    for (nanos, count) in stats.turns.cumulative() {
        bucket(&decimal(nanos, 9), count);
    }
    bucket("+Inf", stats.loop_turns);
    sheet.sample("eventloop_turn_seconds_sum", &decimal(stats.loop_nanos / 1000, 6));
    sheet.sample("eventloop_turn_seconds_count", &stats.loop_turns.to_string());
}
