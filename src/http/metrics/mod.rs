//! `/metrics`: the figures of INFO, CLUSTER INFO, SLOWLOG and LATENCY for Prometheus. The texts of
//! INFO and CLUSTER INFO are the source of most metrics, so a new field there needs only a name in
//! [`names`].
//!
//! Requests for metrics are rare, so their data is not in the processor's caches. This is why
//! the code prefetches names, histograms and its own output.

mod commands;
mod names;
mod replication;
mod sheet;

use arrayvec::ArrayString;
use memchr::{memchr, memchr_iter};
use sheet::{Kind, Sheet};

use super::access::Visitor;
use super::response::Response;
use crate::commands::cluster;
use crate::core::Core;
use crate::observe::info::Sections;

const CLASSIC: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Databases with a smaller number have metrics even without keys.
const EMPTY_DATABASES: usize = 16;

/// Fields of INFO with their values.
struct Fields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Fields<'a> {
    fn get(&self, field: &str) -> Option<&'a str> {
        self.0.iter().find(|(known, _)| *known == field).map(|(_, value)| *value)
    }
}

/// The response to `/metrics`, for a visitor who may run INFO.
pub(super) fn response(visitor: &Visitor<'_>, is_openmetrics: bool) -> Response {
    let kind = if is_openmetrics { OPENMETRICS } else { CLASSIC };
    let may_run = |request: &str| visitor.may_run(request);
    Response::new(200, kind, text(visitor.core, is_openmetrics, &may_run))
}

/// The metrics as text. A figure that INFO lacks is left out unless `may_run` allows the request
/// that returns this figure.
pub fn text(core: &Core, is_openmetrics: bool, may_run: &dyn Fn(&str) -> bool) -> Vec<u8> {
    let sections =
        (Sections::DEFAULT | Sections::DEBUG) - Sections::ERRORSTATS - Sections::KEYSPACE;
    names::prefetch_table();
    let info = core.quick_info(sections);
    let mut sheet = Sheet::new(is_openmetrics);
    sheet.single("up", Kind::Gauge, "Whether the node answers", 1);
    let started_s = core.identity.started_us / 1_000_000;
    sheet.single("start_time_seconds", Kind::Gauge, "When the node was started", started_s);
    let fields = plain_fields(&info, &mut sheet);
    if let Some(cluster) = core.cluster.as_deref().filter(|_| may_run("cluster info")) {
        plain_fields(&cluster::info_page(cluster), &mut sheet);
    }
    if let Some(cluster) = core.cluster.as_deref().filter(|_| may_run("cluster nodes")) {
        let slots = &cluster.slots;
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
    databases(core, &mut sheet);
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
    commands::write(core, may_run("latency histogram"), &mut sheet);
    turns(core, &mut sheet);
    sheet.finish()
}

/// Writes the metrics for the fields that have a metric of their own. Returns all fields.
fn plain_fields<'a>(info: &'a str, sheet: &mut Sheet) -> Fields<'a> {
    let mut fields = Fields(Vec::with_capacity(256));
    for (field, value) in split_fields(info) {
        if let Some((name, kind)) = names::metric_of(field) {
            let value = match value {
                "ok" => "1",
                "err" | "fail" => "0",
                number => number,
            };
            sheet.begin(name, kind, field);
            sheet.sample(name, value);
            if field == "mem_fragmentation_ratio" {
                // Newer versions of Grafana's dashboard 763 use this name.
                sheet.begin("memory_fragmentation_ratio", kind, field);
                sheet.sample("memory_fragmentation_ratio", value);
            }
        }
        fields.0.push((field, value));
    }
    fields
}

/// Returns the name and the value of each field in a text of INFO. Uses `memchr`, because each
/// response searches hundreds of lines.
fn split_fields(info: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut start = 0;
    memchr_iter(b'\n', info.as_bytes()).filter_map(move |end| {
        let rest = &info[start..];
        let line = info[std::mem::replace(&mut start, end + 1)..end].strip_suffix('\r')?;
        // A line may be too short for the vector instructions of `memchr`. So search `rest`.
        let colon = memchr(b':', rest.as_bytes())?;
        Some((line.get(..colon)?, line.get(colon + 1..)?))
    })
}

/// The properties of the node, as labels.
fn instance(fields: &Fields<'_>, sheet: &mut Sheet) {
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
    let of = |name: &'static str| (name, fields.get(name).unwrap_or_default());
    sheet.begin("instance_info", Kind::Gauge, "Properties of the node");
    sheet.labelled("instance_info", &LABELS.map(of), "1");
}

fn databases(core: &Core, sheet: &mut Sheet) {
    let keyspace = &core.keyspace;
    let shown = |db: &usize| *db < EMPTY_DATABASES || keyspace.dbsize(*db) > 0;
    let labelled = |db| (db, format!("db{db}"));
    let dbs: Vec<_> = (0..keyspace.databases()).filter(shown).map(labelled).collect();
    let mut write = |name: &str, help: &str, figure: &dyn Fn(usize) -> String| {
        sheet.begin(name, Kind::Gauge, help);
        for (db, label) in &dbs {
            sheet.labelled(name, &[("db", label)], &figure(*db));
        }
    };
    write("db_keys", "Keys in a database", &|db| keyspace.dbsize(db).to_string());
    write("db_keys_expiring", "Keys that expire", &|db| keyspace.expires_len(db).to_string());
    write("db_avg_ttl_seconds", "Mean time to live", &|db| {
        decimal(keyspace.avg_ttl_ms(db).max(0) as u64, 3).to_string()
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
    let allowance = core.memory.allowance;
    let help = "Memory of the container, or of the machine without a container's limit";
    sheet.single("memory_allowance_bytes", Kind::Gauge, help, allowance.bytes);
    let help = "Memory that counts towards this limit";
    sheet.single("memory_allowance_held_bytes", Kind::Gauge, help, allowance.held_bytes);
}

fn directives(core: &Core, sheet: &mut Sheet) {
    let config = &core.config;
    for (name, directive, value) in [
        ("config_maxclients", "maxclients", u64::from(config.maxclients)),
        ("config_maxmemory", "maxmemory", core.memory.limits.maxmemory_bytes),
        ("config_repl_backlog_size", "repl-backlog-size", config.repl_backlog_size),
        ("config_io_threads", "io-threads", u64::from(config.io_threads)),
    ] {
        sheet.single(name, Kind::Gauge, directive, value);
    }
}

fn slow_log(core: &Core, sheet: &mut Sheet) {
    let slowlog = &core.slowlog;
    let last = slowlog.iter().next();
    sheet.single("slowlog_length", Kind::Gauge, "Entries in the slow log", slowlog.len());
    let id = last.map_or(0, |entry| entry.id);
    sheet.single("slowlog_last_id", Kind::Gauge, "Id of the newest entry", id);
    let name = "last_slow_execution_duration_seconds";
    sheet.begin(name, Kind::Gauge, "Duration of the newest entry");
    sheet.sample(name, &decimal(last.map_or(0, |entry| entry.duration_us), 6));
}

/// The events of the latency monitor.
fn latency_events(core: &Core, sheet: &mut Sheet) {
    if core.latency.iter().len() == 0 {
        return;
    }
    sheet.begin("latency_spike_last", Kind::Gauge, "When the event last took long");
    for series in core.latency.iter() {
        let at = series.latest().unix_seconds.to_string();
        sheet.labelled("latency_spike_last", &[("event_name", series.event)], &at);
    }
    let name = "latency_spike_duration_seconds";
    sheet.begin(name, Kind::Gauge, "How long the event took then");
    for series in core.latency.iter() {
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
