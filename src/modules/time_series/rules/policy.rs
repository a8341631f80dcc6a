//! The rules that `ts-compaction-policy` gives to a series that its first sample creates.

use base::resp::Error;
use engine::dispatch::linked_keys;
use engine::module::Context;
use storage::keyspace::Key;

use super::{Rule, commands};
use crate::aggregate::{Aggregator, Buckets};
use crate::errors::tsdb;
use crate::labels::Labels;
use crate::samples::TIMESTAMP_MAX;
use crate::series::Series;
use crate::settings::Settings;
use crate::{create, directives};

const UNITS_MS: [(char, u64); 5] =
    [('m', 1), ('s', 1000), ('M', 60_000), ('h', 3_600_000), ('d', 86_400_000)];

pub struct DefaultRule {
    aggregator: Aggregator,
    buckets: Buckets,
    retention_ms: u64,
}

impl DefaultRule {
    /// Returns the name of the compaction, such as `key_SUM_60000`.
    pub fn destination(&self, source: &[u8]) -> Vec<u8> {
        let mut suffix = format!("_{}_{}", self.aggregator.name(), self.buckets.duration);
        if self.buckets.alignment != 0 {
            suffix += &format!("_{}", self.buckets.alignment);
        }
        [source, suffix.as_bytes()].concat()
    }
}

/// Parses rules of the form `aggregator:duration:retention[:alignment]`, separated by semicolons.
pub fn parse(text: &str) -> Option<Vec<DefaultRule>> {
    text.split_terminator(';').map(parse_rule).collect()
}

fn parse_rule(text: &str) -> Option<DefaultRule> {
    let mut parts = text.split(':');
    let aggregator = Aggregator::parse(parts.next()?.as_bytes())?;
    let duration = parse_period_ms(parts.next()?)?;
    let retention_ms = parse_period_ms(parts.next()?)?;
    let alignment = parts.next().map_or(Some(0), parse_period_ms)?;

    if duration == 0 || parts.next().is_some() {
        return None;
    }
    Some(DefaultRule { aggregator, buckets: Buckets { duration, alignment }, retention_ms })
}

fn parse_period_ms(text: &str) -> Option<u64> {
    let (unit, unit_ms) = UNITS_MS.into_iter().find(|(unit, _)| text.ends_with(*unit))?;
    let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
    count.checked_mul(unit_ms).filter(|&period_ms| period_ms <= TIMESTAMP_MAX)
}

/// Creates a series along with the compactions of the policy. A rule is left out if its
/// destination's name is taken.
pub fn create_with_rules(ctx: &mut Context, key: &Key<'_>, series: Series) -> Result<(), Error> {
    let rules = directives::compaction_policy(ctx.core.config());
    let names: Vec<Vec<u8>> = rules.iter().map(|rule| rule.destination(key.bytes())).collect();
    if !names.iter().all(|name| super::is_reachable(ctx, key, name)) {
        return Err(tsdb("with ts-compaction-policy, a key needs a hash tag in cluster mode"));
    }

    let source_labels = series.labels.clone();
    create::store(ctx, key, series);

    for (rule, name) in rules.iter().zip(&names) {
        let destination = ctx.core.keyspace().key(name);
        if linked_keys::probe(ctx.core.keyspace_mut(), ctx.client.db, &destination).is_some() {
            continue;
        }

        // The additional labels let a filter tell the compactions from their source.
        let aggregator = rule.aggregator.name();
        let duration = rule.buckets.duration.to_string();
        let added = ["aggregation", aggregator, "time_bucket", &duration].map(str::as_bytes);
        let labels = Labels::new(source_labels.texts().chain(added));
        let defaults = directives::default_settings(ctx.core.config());
        let settings = Settings { retention_ms: rule.retention_ms, ..defaults };
        create::store(ctx, &destination, Series::new(settings, labels));

        commands::link(ctx, key, &destination, Rule::new(name, rule.aggregator, rule.buckets))?;
        let alignment = rule.buckets.alignment.to_string();
        let aggregation = ["AGGREGATION", aggregator, &duration, &alignment].map(str::as_bytes);
        let command: &[&[u8]] = &[b"TS.CREATERULE", key.bytes(), name];
        ctx.propagate(&[command, &aggregation].concat());
    }
    Ok(())
}
