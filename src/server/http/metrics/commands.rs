//! Per-command and per-error-code metrics.
//!
//! The names and labels follow redis_exporter, so that existing dashboards work.

use std::borrow::Cow;

use base::sort::CompactSort;
use clients::observe::durations::Durations;
use clients::observe::fields::Fields;
use clients::observe::prometheus::{MetricKind, MetricsText, count};
use engine::core::Core;

use super::decimal;

/// A command's name, its total time in microseconds, and its latency histogram.
type Measured<'a> = (&'a str, u64, &'a Durations);

/// Writes the counters of all commands that were called.
pub fn counters(fields: &Fields, sheet: &mut MetricsText) {
    let called = fields.groups("cmdstat_");
    for (name, help, field) in [
        ("commands_total", "Calls of a command", "calls"),
        ("commands_rejected_calls_total", "Refused calls", "rejected_calls"),
        ("commands_failed_calls_total", "Calls with an error", "failed_calls"),
    ] {
        sheet.begin(name, MetricKind::Counter, help);
        for (command, stats) in called.clone() {
            sheet.command(name, command, count(stats, field));
        }
    }

    let name = "commands_duration_seconds_total";
    sheet.begin(name, MetricKind::Counter, "Duration of all calls");
    for (command, stats) in called {
        sheet.labelled(name, &[("cmd", command)], &decimal(count(stats, "usec"), 6));
    }
}

/// Writes the counters of error codes, and the durations of commands.
pub fn write(core: &Core, with_histograms: bool, sheet: &mut MetricsText) {
    sheet.begin("errors_total", MetricKind::Counter, "Error replies by code");
    for (code, count) in core.stats.errors() {
        // Labels must be unique and valid UTF-8. An escaped code cannot collide with a real one,
        // because real codes contain no space.
        let escaped = |_| Cow::Owned(format!("bytes {}", code.escape_ascii()));
        let code = str::from_utf8(code).map_or_else(escaped, Cow::Borrowed);
        sheet.labelled("errors_total", &[("err", &code)], itoa::Buffer::new().format(count));
    }

    if core.config.latency_tracking {
        let commands = core.identity().command_names.iter().zip(&core.stats.commands);
        let measured: Vec<_> = commands
            .filter_map(|(name, stats)| {
                Some((*name, stats.nanos / 1000, stats.durations.as_deref()?))
            })
            .collect();
        if with_histograms {
            histograms(&measured, sheet);
        }
        percentiles(core, &measured, sheet);
    }
}

/// Writes a histogram for each command.
fn histograms(measured: &[Measured<'_>], sheet: &mut MetricsText) {
    let name = "commands_latencies_usec";
    sheet.begin(name, MetricKind::Histogram, "Durations of the calls of a command");
    for &(command, total_us, durations) in measured {
        sheet.buckets(name, command, durations.levels());
        let calls = durations.count();
        let labels = [("cmd", command), ("le", "+Inf")];
        sheet.labelled(
            "commands_latencies_usec_bucket",
            &labels,
            itoa::Buffer::new().format(calls),
        );
        sheet.command("commands_latencies_usec_sum", command, total_us);
        sheet.command("commands_latencies_usec_count", command, calls);
    }
}

/// Writes percentiles for each command.
fn percentiles(core: &Core, measured: &[Measured<'_>], sheet: &mut MetricsText) {
    let measured = measured.iter().copied();
    let mut percentiles = core.config.latency_tracking_info_percentiles.0.to_vec();
    if percentiles.is_empty() {
        return;
    }
    percentiles.compact_sort_by(f64::total_cmp);
    percentiles.dedup();
    let quantiles: Vec<String> = percentiles.iter().map(f64::to_string).collect();

    let name = "latency_percentiles_usec";
    // The quantiles of redis_exporter go up to 100. A summary may only have quantiles up to 1.
    sheet.begin(name, MetricKind::Gauge, "Percentiles of these durations");
    for (command, _, durations) in measured.clone() {
        for (quantile, nanos) in quantiles.iter().zip(durations.percentiles(&percentiles)) {
            let labels = [("cmd", command), ("quantile", quantile)];
            sheet.labelled(name, &labels, &decimal(nanos, 3));
        }
    }

    let name = "latency_percentiles_usec_sum";
    sheet.begin(name, MetricKind::Counter, "Sum of these durations");
    for (command, total_us, _) in measured.clone() {
        sheet.command(name, command, total_us);
    }

    let name = "latency_percentiles_usec_count";
    sheet.begin(name, MetricKind::Counter, "Number of these durations");
    for (command, _, durations) in measured {
        sheet.command(name, command, durations.count());
    }
}
