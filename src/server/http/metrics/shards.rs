//! Combines the metrics of the shards in one process, so that dashboards and alerts see a single
//! server. A few more metrics, with the label `shard`, show how evenly the shards are loaded.
//!
//! Counters and amounts are added up. Of any other gauge, the worst value counts.

use std::collections::{BTreeMap, BTreeSet};

use node::observe::prometheus::{MetricKind, MetricsText};
use node::proxy::FieldTotal;
use node::shards::LocalShard;

/// The metrics per shard: each name, its kind and help, and the metrics whose sum it is.
const PER_SHARD: [(&str, MetricKind, &str, &[&str]); 5] = [
    (
        "shard_cpu_seconds_total",
        MetricKind::Counter,
        "CPU time of the shard's event loop",
        &["cpu_sys_main_thread_seconds_total", "cpu_user_main_thread_seconds_total"],
    ),
    (
        "shard_commands_processed_total",
        MetricKind::Counter,
        "Commands that the shard has run",
        &["commands_processed_total"],
    ),
    ("shard_memory_used_bytes", MetricKind::Gauge, "Memory of the shard", &["memory_used_bytes"]),
    ("shard_keys", MetricKind::Gauge, "Keys of the shard", &["db_keys"]),
    ("shard_connected_clients", MetricKind::Gauge, "Clients of the shard", &["connected_clients"]),
];

/// A metric of one shard. Names lack the prefix `redis_`.
struct Family<'a> {
    kind: MetricKind,
    /// For a metric from INFO, this is the name of the field.
    help: &'a str,
    /// The values by their name with labels.
    samples: Vec<(&'a str, f64)>,
}

type Families<'a> = BTreeMap<&'a str, Family<'a>>;

/// Returns the totals of `own_text` and the reports of the other shards, which are all in the
/// classic text format. A metric that `own_text` lacks is added only if `may_add` its name.
pub(super) fn combine(
    shard: &LocalShard,
    own_text: &[u8],
    may_add: &dyn Fn(&str) -> bool,
    is_openmetrics: bool,
) -> Vec<u8> {
    let mut texts = Vec::new();
    let mut sheet = MetricsText::new(is_openmetrics);
    sheet.single("shards", MetricKind::Gauge, "Event loops of this process", shard.set.len());
    sheet.begin("shard_up", MetricKind::Gauge, "Whether the shard has answered this scrape");
    for index in 0..shard.set.len() {
        let report = shard.set.report(index);
        let text = if index == shard.index { own_text } else { &report.metrics };
        texts.push(String::from_utf8_lossy(text).into_owned());
        let is_up = if report.is_requested { "0" } else { "1" };
        sheet.labelled("shard_up", &[("shard", &index.to_string())], is_up);
    }

    let shards = Vec::from_iter(texts.iter().map(|text| parse(text)));
    let own = &shards[shard.index];
    let names = BTreeSet::from_iter(shards.iter().flat_map(Families::keys).copied());
    for name in names.into_iter().filter(|name| own.contains_key(name) || may_add(name)) {
        let parts = Vec::from_iter(shards.iter().filter_map(|families| families.get(name)));
        sheet.begin(name, parts[0].kind, parts[0].help);
        match parts[0].kind {
            MetricKind::Histogram => write_histograms(name, &parts, is_openmetrics, &mut sheet),
            _ if name == "instance_info" => write_totals(name, &parts[..1], &mut sheet),
            _ => write_totals(name, &parts, &mut sheet),
        }
    }

    for (name, kind, help, summed) in PER_SHARD {
        sheet.begin(name, kind, help);
        for (index, families) in shards.iter().enumerate() {
            let parts = summed.iter().filter_map(|name| families.get(name));
            let sum: f64 = parts.flat_map(|part| &part.samples).map(|&(_, value)| value).sum();
            sheet.labelled(name, &[("shard", &index.to_string())], &sum.to_string());
        }
    }
    sheet.finish()
}

fn parse(text: &str) -> Families<'_> {
    let mut families = Families::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let head = line.strip_prefix("# HELP redis_").and_then(|rest| rest.split_once(' '));
        let Some((name, help)) = head else { continue };
        let kind = match lines.next().and_then(|line| line.rsplit(' ').next()) {
            Some("counter") => MetricKind::Counter,
            Some("histogram") => MetricKind::Histogram,
            _ => MetricKind::Gauge,
        };

        let mut samples = Vec::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with('#')) {
            if let Some((series, value)) = line.trim_start_matches("redis_").rsplit_once(' ')
                && let Ok(value) = value.parse()
            {
                samples.push((series, value));
            }
        }
        families.insert(name, Family { kind, help, samples });
    }
    families
}

/// Returns the function that combines two shards' values of a metric.
fn rule_of(name: &str, family: &Family<'_>) -> fn(f64, f64) -> f64 {
    let sum = |first, second| first + second;
    match name {
        // Each shard reports the CPU time of the process. Of the loops, the busiest is the limit.
        _ if name.starts_with("cpu_") => f64::max,
        "search_indexes" => f64::max,
        "cluster_state" | "search_index_scanned_ratio" => f64::min,
        "db_keys" | "db_keys_expiring" | "slowlog_length" | "cluster_slots_owned" => sum,
        _ if family.kind == MetricKind::Counter || name.starts_with("search_") => sum,
        _ => match FieldTotal::of_shards(family.help) {
            Some(FieldTotal::Sum | FieldTotal::Limit) => sum,
            Some(FieldTotal::Min | FieldTotal::Status) => f64::min,
            Some(FieldTotal::Max) | None => f64::max,
        },
    }
}

fn write_totals(name: &str, parts: &[&Family<'_>], sheet: &mut MetricsText) {
    let rule = rule_of(name, parts[0]);
    let mut totals = BTreeMap::new();
    for &(series, value) in parts.iter().flat_map(|part| &part.samples) {
        totals.entry(series).and_modify(|total| *total = rule(*total, value)).or_insert(value);
    }

    for (series, total) in totals {
        sheet.sample(series, &total.to_string());
    }
}

/// The histogram of all shards for one set of labels.
#[derive(Default)]
struct Histogram<'a> {
    /// Each bucket's own count, which unlike a cumulative one can be added up although shards leave
    /// out different empty buckets. The bits of a positive bound sort like the bound.
    buckets: BTreeMap<u64, f64>,
    /// The samples `_sum` and `_count`.
    totals: BTreeMap<&'a str, f64>,
}

fn write_histograms(name: &str, parts: &[&Family], is_openmetrics: bool, sheet: &mut MetricsText) {
    let mut histograms: BTreeMap<&str, Histogram<'_>> = BTreeMap::new();
    let mut labels = "";
    let mut below = 0.0;
    for &(series, value) in parts.iter().flat_map(|part| &part.samples) {
        // The buckets of a histogram precede its sum and count, and `le` is their last label.
        if let Some((start, bound)) = series.rsplit_once("le=\"") {
            labels = start.split_once('{').map_or("", |(_, labels)| labels);
            let bound: f64 = bound.trim_end_matches("\"}").parse().unwrap_or(f64::INFINITY);
            let buckets = &mut histograms.entry(labels).or_default().buckets;
            *buckets.entry(bound.to_bits()).or_default() += value - below;
            below = value;
        } else {
            *histograms.entry(labels).or_default().totals.entry(series).or_default() += value;
            below = 0.0;
        }
    }

    for (labels, histogram) in histograms {
        let mut count = 0.0;
        for (bits, own_count) in histogram.buckets {
            count += own_count;
            let bound = match f64::from_bits(bits) {
                f64::INFINITY => "+Inf".to_owned(),
                bound if is_openmetrics && bound.fract() == 0.0 => format!("{bound}.0"),
                bound => bound.to_string(),
            };
            sheet.sample(&format!("{name}_bucket{{{labels}le=\"{bound}\"}}"), &count.to_string());
        }
        for (series, total) in histogram.totals {
            sheet.sample(series, &total.to_string());
        }
    }
}
