//! The INFO sections with per-command and per-error statistics.

use clients::observe::fields::FieldValue::Decimal;
use clients::observe::fields::Fields;
use clients::observe::stats::CommandStats;

use super::Totals;
use crate::core::Core;

pub(super) fn commandstats(core: &Core, _: &Totals, fields: &mut Fields) {
    for (name, stats) in by_name(core) {
        if stats.calls == 0 && stats.failed == 0 && stats.rejected == 0 {
            continue;
        }
        let micros = stats.nanos / 1000;
        let per_call = if stats.calls == 0 { 0.0 } else { micros as f64 / stats.calls as f64 };
        fields.add_group("cmdstat_", name, |parts| {
            parts.add("calls", stats.calls);
            parts.add("usec", micros);
            parts.add("usec_per_call", Decimal(per_call, 2));
            parts.add("rejected_calls", stats.rejected);
            parts.add("failed_calls", stats.failed);
        });
    }
}

pub(super) fn latencystats(core: &Core, _: &Totals, fields: &mut Fields) {
    if !core.config.latency_tracking {
        return;
    }
    let percentiles = &core.config.latency_tracking_info_percentiles.0;
    for (name, stats) in by_name(core) {
        let Some(durations) = &stats.durations else { continue };
        fields.add_group("latency_percentiles_usec_", name, |parts| {
            for (&percentile, nanos) in percentiles.iter().zip(durations.percentiles(percentiles)) {
                parts.add(format!("p{}", trimmed(percentile)), Decimal(nanos as f64 / 1000.0, 3));
            }
        });
    }
}

pub(super) fn errorstats(core: &Core, _: &Totals, fields: &mut Fields) {
    for (code, count) in core.stats.errors() {
        fields.add_group("errorstat_", safe(code), |parts| parts.add("count", count));
    }
}

/// Iterates over the statistics of all commands, each with its full name.
fn by_name(core: &Core) -> impl Iterator<Item = (&'static str, &CommandStats)> {
    core.identity.command_names.iter().copied().zip(&core.stats.commands)
}

/// Replaces the characters of an error code that have a special meaning in INFO (Redis:
/// getSafeInfoString).
fn safe(code: &[u8]) -> String {
    String::from_utf8_lossy(code).replace(['#', ':', '\n', '\r'], "_")
}

/// Formats a number with up to six decimals.
fn trimmed(number: f64) -> String {
    let text = format!("{number:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_no_trailing_zeros() {
        assert_eq!([0.0, 50.0, 99.9, 99.99].map(trimmed), ["0", "50", "99.9", "99.99"]);
    }

    #[test]
    fn special_characters_in_error_codes_are_replaced() {
        assert_eq!(safe(b"ERR"), "ERR");
        assert_eq!(safe(b"A:B#\r\n"), "A_B___");
    }
}
