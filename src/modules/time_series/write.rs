//! The commands that change samples: TS.ADD, TS.MADD, TS.INCRBY, TS.DECRBY and TS.DEL.

use std::collections::BTreeSet;

use base::budget::Budget;
use base::numbers::parse_i64;
use base::resp::Error;
use engine::module::{Context, ModuleParts, values};
use storage::keyspace::Key;

use crate::create;
use crate::errors::{missing_key, tsdb, wrong_type};
use crate::number::parse_value;
use crate::rules::commands::{RuleRole, live_role};
use crate::rules::{self, PendingEdits};
use crate::samples::{Sample, TIMESTAMP_MAX};
use crate::series::{self, Series};
use crate::settings::{DuplicatePolicy, WriteOptions};

/// The timestamp argument that stands for the server's clock.
const NOW: &[u8] = b"*";

/// The budget units that a rule takes for a sample, which may close a bucket.
const UNITS_PER_RULE: usize = 8;

/// Reports a change of the samples, and wakes the clients that wait for them in TS.READ.
pub fn samples_changed(ctx: &mut Context<'_>, key: &Key<'_>, event: &'static str) {
    values::changed(ctx, key, event);
    ctx.core.keyspace_mut().signal_module_ready(ctx.client.db, key);
}

fn parse_timestamp(ctx: &Context<'_>, text: &[u8]) -> Result<u64, Error> {
    if text == NOW {
        return Ok(ctx.unix_ms());
    }

    let timestamp = parse_i64(text).ok_or_else(|| tsdb("invalid timestamp"))?;
    u64::try_from(timestamp).map_err(|_| tsdb("invalid timestamp, must be a nonnegative integer"))
}

/// Parses the timestamp and the value that follow the key at `key_index`.
fn parse_sample(ctx: &Context<'_>, key_index: usize) -> Result<Sample, Error> {
    let value = parse_value(ctx.args.at(key_index + 2)).ok_or_else(|| tsdb("invalid value"))?;
    Ok(Sample { timestamp: parse_timestamp(ctx, ctx.args.at(key_index + 1))?, value })
}

fn not_a_series() -> Error {
    tsdb("the key is not a TSDB key")
}

/// What has become of a valid sample.
#[derive(Clone, Copy)]
enum AddOutcome {
    Stored {
        timestamp: u64,
        policy: DuplicatePolicy,
        /// Whether the policy comes from this node's directives, which a replica may not share.
        is_policy_local: bool,
    },
    /// The IGNORE option has dropped the sample.
    Ignored { newest_timestamp: u64 },
}

impl AddOutcome {
    fn reply(self, ctx: &mut Context<'_>) {
        let (Self::Stored { timestamp, .. } | Self::Ignored { newest_timestamp: timestamp }) = self;
        ctx.client.reply.int(timestamp as i64);
    }

    /// Whether a replica would store the same sample if it got the arguments at `key_index`.
    fn is_repeatable(self, ctx: &Context<'_>, key_index: usize) -> bool {
        matches!(self, Self::Stored { is_policy_local: false, .. })
            && ctx.args.at(key_index + 1) != NOW
    }

    /// Propagates the sample at `key_index` as a TS.ADD that depends on nothing but the series.
    fn propagate(self, ctx: &mut Context<'_>, key_index: usize) {
        if let Self::Stored { timestamp, policy, .. } = self
            && ctx.propagates()
        {
            ctx.propagate(&[
                b"TS.ADD",
                ctx.args.at(key_index),
                itoa::Buffer::new().format(timestamp).as_bytes(),
                ctx.args.at(key_index + 2),
                b"ON_DUPLICATE",
                policy.name().as_bytes(),
            ]);
        }
    }
}

/// Adds the samples of one request.
struct SampleWriter {
    event: &'static str,
    /// Overrides the duplicate policy of the series.
    on_duplicate: Option<DuplicatePolicy>,
    /// Only compaction rules can multiply work, so this is created for the first of them.
    budget: Option<Budget>,
    /// The series whose data has enlarged the budget.
    credited_keys: BTreeSet<Vec<u8>>,
}

impl SampleWriter {
    fn new(event: &'static str, on_duplicate: Option<DuplicatePolicy>) -> Self {
        SampleWriter { event, on_duplicate, budget: None, credited_keys: BTreeSet::new() }
    }

    /// Adds a sample and updates the compactions. Returns `None` if the key does not exist. After
    /// an error, nothing has changed.
    fn add(
        &mut self,
        ctx: &mut Context<'_>,
        key: &Key<'_>,
        mut sample: Sample,
    ) -> Result<Option<AddOutcome>, Error> {
        let ModuleParts { keyspace, config, .. } = ctx.core.parts();
        let found = values::write::<Series>(keyspace, ctx.client.db, key);
        let Some(mut series) = found.map_err(|_| not_a_series())? else { return Ok(None) };
        if sample.timestamp < series.retention_start() {
            return Err(tsdb("Timestamp is older than retention"));
        }

        let settings = series.settings;
        let policy = self.on_duplicate.unwrap_or_else(|| settings.policy(config));
        let last = series.samples.last();
        if policy == DuplicatePolicy::Last
            && let Some(last) = last
            && settings.is_negligible(last, sample)
        {
            if series.source().is_none() || live_role(ctx, key)? != Some(RuleRole::Destination) {
                return Ok(Some(AddOutcome::Ignored { newest_timestamp: last.timestamp }));
            }
            series = series::edit(ctx, key)?;
        }

        let is_append = last.is_none_or(|last| sample.timestamp > last.timestamp);
        if !is_append && let Some(old) = series.samples.get(sample.timestamp) {
            sample.value = policy.resolve(old, sample.value)?;
        }

        if series.rules().is_empty() {
            series.store(sample);
        } else {
            self.store_and_compact(ctx, key, sample, is_append)?;
        }
        samples_changed(ctx, key, self.event);

        let is_policy_local = settings.duplicate_policy.is_none();
        Ok(Some(AddOutcome::Stored { timestamp: sample.timestamp, policy, is_policy_local }))
    }

    fn store_and_compact(
        &mut self,
        ctx: &mut Context<'_>,
        key: &Key<'_>,
        sample: Sample,
        is_append: bool,
    ) -> Result<(), Error> {
        let budget = self.budget.get_or_insert_with(|| ctx.budget());
        // A single write must succeed however large its series is. Only repetition is limited.
        if !is_append && self.credited_keys.insert(key.bytes().to_vec()) {
            budget.allow_for_data(series::edit(ctx, key)?.samples.heap_bytes());
        }

        let late = [sample.timestamp];
        admit_compaction(ctx, key, budget, if is_append { &[] } else { &late })?;

        let series = series::edit(ctx, key)?;
        series.store(sample);

        let mut edits = PendingEdits::new();
        for rule in series.links.iter_mut().flat_map(|links| &mut links.rules) {
            let edit = if is_append {
                rule.follow_append(sample)
            } else {
                rule.follow_change(&series.samples, sample.timestamp)
            };
            edits.extend(edit.map(|edit| (rule.destination.clone(), edit)));
        }
        rules::apply(ctx, key, edits)
    }
}

/// Checks that the rules of a series can follow a write. `recomputed` has a timestamp in each
/// bucket that they will compute again.
fn admit_compaction(
    ctx: &Context<'_>,
    key: &Key<'_>,
    budget: &mut Budget,
    recomputed: &[u64],
) -> Result<(), Error> {
    let record = ctx.core.keyspace().peek(ctx.client.db, key).ok_or_else(missing_key)?;
    let series: &Series = values::of_record(record)?;

    budget.spend(series.rules().len() * UNITS_PER_RULE)?;
    for &timestamp in recomputed {
        for rule in series.rules() {
            budget.spend(rule.cost_of_change(&series.samples, timestamp))?;
        }
    }
    rules::check_slots(ctx, key, series)
}

/// TS.ADD key timestamp value [options]
pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let sample = parse_sample(ctx, 1)?;
    let options = WriteOptions::new(ctx.args, 4);
    let mut writer = SampleWriter::new("ts.add", options.policy("ON_DUPLICATE")?);

    let mut outcome = writer.add(ctx, &key, sample)?;
    let is_new = outcome.is_none();
    if is_new {
        rules::policy::create_with_rules(ctx, &key, create::parse(ctx, options)?)?;
        outcome = writer.add(ctx, &key, sample)?;
    }

    let outcome = outcome.ok_or_else(missing_key)?;
    if is_new || !outcome.is_repeatable(ctx, 1) {
        outcome.propagate(ctx, 1);
    }
    outcome.reply(ctx);
    Ok(())
}

/// TS.MADD key timestamp value [key timestamp value ...]
pub fn madd(ctx: &mut Context<'_>) -> Result<(), Error> {
    const ARGS_PER_SAMPLE: usize = 3;
    if ctx.args.len() % ARGS_PER_SAMPLE != 1 {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }

    let mut writer = SampleWriter::new("ts.add", None);
    let mut outcomes = Vec::new();
    let mut is_repeatable = true;
    ctx.client.reply.array(ctx.args.len() / ARGS_PER_SAMPLE);

    for key_index in (1..ctx.args.len()).step_by(ARGS_PER_SAMPLE) {
        let key = ctx.key(key_index);
        let result = parse_sample(ctx, key_index)
            .and_then(|sample| writer.add(ctx, &key, sample)?.ok_or_else(not_a_series));
        match result {
            Ok(outcome) => {
                is_repeatable &= outcome.is_repeatable(ctx, key_index);
                outcomes.push((key_index, outcome));
                outcome.reply(ctx);
            }
            Err(error) => {
                // A replica has no budget, so it might accept the sample.
                is_repeatable = false;
                ctx.client.reply.error(&error);
            }
        }
    }

    if !is_repeatable {
        for (key_index, outcome) in outcomes {
            outcome.propagate(ctx, key_index);
        }
    }
    Ok(())
}

/// TS.INCRBY key addend [TIMESTAMP timestamp] [options], and TS.DECRBY if `sign` is -1.
pub fn increment(ctx: &mut Context<'_>, sign: f64) -> Result<(), Error> {
    let key = ctx.key(1);
    let options = WriteOptions::new(ctx.args, 3);
    let found = values::write::<Series>(ctx.core.keyspace_mut(), ctx.client.db, &key);
    let found = found.map_err(|_| wrong_type())?;
    let is_new = found.is_none();
    let last = found.and_then(|series| series.samples.last());

    let amount = base::numbers::parse_f64(ctx.args.at(2)).filter(|amount| amount.is_finite());
    let amount = amount.ok_or_else(|| tsdb("invalid increase/decrease value"))?;
    let given = options.find("TIMESTAMP").map(|values| values.get(0).unwrap_or_default());
    let timestamp = parse_timestamp(ctx, given.unwrap_or(NOW))?;

    if last.is_some_and(|last| timestamp < last.timestamp) {
        let text = "TSDB: timestamp must be equal to or higher than the maximum existing timestamp";
        return Err(Error::Custom(text.into()));
    }
    let value = last.map_or(0.0, |last| last.value) + sign * amount;
    if value.is_nan() {
        return Err(tsdb("cannot increment/decrement NaN value"));
    }

    if is_new {
        rules::policy::create_with_rules(ctx, &key, create::parse(ctx, options)?)?;
    }
    let mut writer = SampleWriter::new(ctx.command.full_name, Some(DuplicatePolicy::Last));
    let outcome = writer.add(ctx, &key, Sample { timestamp, value })?.ok_or_else(missing_key)?;

    if matches!(outcome, AddOutcome::Stored { .. }) && ctx.propagates() {
        let name = ctx.command.full_name.as_bytes();
        let mut digits = itoa::Buffer::new();
        let timestamp = digits.format(timestamp).as_bytes();
        ctx.propagate(&[name, key.bytes(), ctx.args.at(2), b"TIMESTAMP", timestamp]);
    }
    outcome.reply(ctx);
    Ok(())
}

/// TS.DEL key from to
pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let (from, to) = crate::query::parse_bounds(ctx.args.at(2), ctx.args.at(3))?;
    let from = from.unwrap_or(0);
    let to = to.unwrap_or(TIMESTAMP_MAX);

    let mut budget = ctx.budget();
    budget.allow_for_data(series::edit(ctx, &key)?.samples.heap_bytes());
    rules::expire_linked(ctx, &key);
    check_buckets_retained(ctx, &key, from, to)?;
    admit_compaction(ctx, &key, &mut budget, &[from, to])?;

    let series = series::edit(ctx, &key)?;
    let removed = series.samples.remove(from, to, series.settings.format);
    if removed > 0 {
        let mut edits = PendingEdits::new();
        for rule in series.links.iter_mut().flat_map(|links| &mut links.rules) {
            for edit in rule.follow_removal(&series.samples, from, to) {
                edits.push((rule.destination.clone(), edit));
            }
        }
        rules::apply(ctx, &key, edits)?;
        samples_changed(ctx, &key, "ts.del");
    }

    ctx.client.reply.int(removed as i64);
    Ok(())
}

/// Refuses a deletion if a bucket would be computed again from expired samples.
fn check_buckets_retained(
    ctx: &Context<'_>,
    key: &Key<'_>,
    from: u64,
    to: u64,
) -> Result<(), Error> {
    let keyspace = ctx.core.keyspace();
    let series = rules::peek(keyspace, ctx.client.db, key.bytes()).ok_or_else(missing_key)?;

    // Deleting the newest sample reopens the bucket of the last one that remains.
    let mut oldest_recomputed = from;
    if from > 0
        && series.samples.last().is_some_and(|newest| (from..=to).contains(&newest.timestamp))
        && let Some(remaining) = series.samples.range_rev(0, from - 1).next()
    {
        oldest_recomputed = remaining.timestamp;
    }

    for rule in series.rules() {
        if rule.buckets.start_of(oldest_recomputed) < series.retention_start()
            && rules::accepts(keyspace, ctx.client.db, key.bytes(), &rule.destination)
        {
            return Err(tsdb(
                "When a series has compactions, deleting samples or compaction buckets beyond the \
                 series retention period is not possible",
            ));
        }
    }
    Ok(())
}
