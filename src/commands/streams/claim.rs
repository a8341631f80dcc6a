//! XCLAIM and XAUTOCLAIM: assign pending entries to another consumer.

use base::resp::cursor::{parse_i64, parse_range};
use base::resp::{Cursor, Error, Reply};
use base::text::error_text;
use engine::dispatch::Context;
use storage::keyspace::Key;
use storage::value::ValueType;
use storage::value::stream::{self, ConsumerGroup, ConsumerId, Id, PendingEntry, StreamLog};

use super::groups::{ConsumerCreated, no_key_or_group, touch_consumer};
use super::propagation::{PendingState, propagate_consumer, propagate_pending, propagate_position};
use super::{ids, stream_mut, stream_of};

/// The default COUNT of XAUTOCLAIM.
const COUNT: i64 = 100;
/// XAUTOCLAIM checks at most `count * ATTEMPTS_PER_ENTRY` pending entries.
const ATTEMPTS_PER_ENTRY: i64 = 10;

/// How XCLAIM or XAUTOCLAIM claims each entry for `consumer`.
struct Claim {
    consumer: ConsumerId,
    /// The minimum idle time in milliseconds. Entries with a shorter idle time are not claimed.
    min_idle: i64,
    now: i64,
    delivery_time: i64,
    /// RETRYCOUNT: the new number of deliveries.
    delivery_count: Option<u64>,
    /// JUSTID: the reply contains only ids, and the number of deliveries does not change.
    just_id: bool,
    /// FORCE: also claims entries that are not pending.
    force: bool,
}

/// The result of trying to claim one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Claimed,
    /// The entry was pending, but no longer exists in the stream. It was removed from the pending
    /// entries.
    Gone,
    /// The entry was not changed.
    Unchanged,
}

impl Claim {
    /// Tries to claim the entry `id`. An entry that XNACK has left without a consumer can be
    /// claimed regardless of its idle time.
    fn run(&self, group: &mut ConsumerGroup, log: &StreamLog, id: Id) -> Outcome {
        if log.get(id).is_none() {
            return if group.remove_pending(id) { Outcome::Gone } else { Outcome::Unchanged };
        }

        let count = match group.pending(id) {
            Some(pending) => {
                let idle = self.now.wrapping_sub(pending.delivery_time);
                if pending.consumer.is_some() && self.min_idle > 0 && idle < self.min_idle {
                    return Outcome::Unchanged;
                }
                pending.delivery_count
            }
            None if self.force => 1,
            None => return Outcome::Unchanged,
        };

        let counted = stream::COUNT_MAX.min(count + u64::from(!self.just_id));
        let count = self.delivery_count.unwrap_or(counted);
        group.set_pending(id, PendingEntry::new(self.consumer, self.delivery_time, count));
        group.consumer_mut(self.consumer).active_time = self.now;
        Outcome::Claimed
    }

    /// Runs the claim. Adds the new state of the pending entry to `states`. If the entry was
    /// removed, adds its old state instead.
    fn run_and_record(
        &self,
        group: &mut ConsumerGroup,
        log: &StreamLog,
        id: Id,
        states: &mut Vec<PendingState>,
    ) -> Outcome {
        let before = group.pending(id).copied();
        let outcome = self.run(group, log, id);
        if outcome != Outcome::Unchanged
            && let Some(pending) = group.pending(id).copied().or(before)
        {
            states.push(PendingState::of(group, id, pending));
        }
        outcome
    }

    fn reply(&self, reply: &mut Reply, log: &StreamLog, claimed: &[Id]) {
        reply.array(claimed.len());
        for &id in claimed {
            match log.get(id) {
                Some(entry) if !self.just_id => ids::reply_entry(reply, &entry),
                _ => ids::reply_id(reply, id),
            }
        }
    }
}

/// Checks that the group in the second argument exists.
pub(super) fn check_group(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<(), Error> {
    let name = ctx.args.at(2);
    let found = match ctx.core.keyspace.lookup_read(ctx.client.db, key) {
        Some(record) => stream_of(record)?.group(name),
        None => None,
    };
    found.map(|_| ()).ok_or_else(|| no_key_or_group(key, name))
}

/// The options of XCLAIM that follow the IDs.
#[derive(Default)]
struct Options {
    delivery_time: Option<i64>,
    delivery_count: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: Id,
}

impl Options {
    fn parse(mut cursor: Cursor<'_>, now: i64) -> Result<Self, Error> {
        let mut options = Options::default();
        let number = |arg: &[u8], name: &str| {
            let message = || Error::err(format_args!("Invalid {name} option argument for XCLAIM"));
            parse_i64(arg).map_err(|_| message())
        };
        while let Some(word) = cursor.peek() {
            let has_value = cursor.remaining() > 1;
            if cursor.take_word("FORCE") {
                options.force = true;
            } else if cursor.take_word("JUSTID") {
                options.just_id = true;
            } else if has_value && cursor.take_word("IDLE") {
                let idle = number(cursor.required()?, "IDLE")?;
                options.delivery_time = Some(now.wrapping_sub(idle));
            } else if has_value && cursor.take_word("TIME") {
                options.delivery_time = Some(number(cursor.required()?, "TIME")?);
            } else if has_value && cursor.take_word("RETRYCOUNT") {
                options.delivery_count = number(cursor.required()?, "RETRYCOUNT")?.try_into().ok();
            } else if has_value && cursor.take_word("LASTID") {
                options.last_id = ids::parse_strict(cursor.required()?)?;
            } else {
                let shown = error_text(word);
                return Err(Error::err(format_args!("Unrecognized XCLAIM option '{shown}'")));
            }
        }
        Ok(options)
    }
}

/// XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]
pub(crate) fn xclaim(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let now = ctx.unix_ms() as i64;
    check_group(ctx, &key)?;
    let min_idle = parse_i64(ctx.args.at(4))
        .map_err(|_| Error::err("Invalid min-idle-time argument for XCLAIM"))?;
    let wanted: Vec<Id> = ctx.args.iter_from(5).map_while(ids::try_parse).collect();
    let options = Options::parse(ctx.cursor(5 + wanted.len()), now)?;

    let Some(record) = ctx.core.keyspace.lookup_again(db, &key) else { return Ok(()) };
    let Some((group, log, counters)) = stream_mut(record)?.group_mut(ctx.args.at(2)) else {
        return Ok(());
    };

    let advanced = options.last_id > group.last_id;
    let is_from_log = ctx.client.replays();
    if is_from_log && wanted == [options.last_id] {
        // XREADGROUP is propagated in this form, so count the delivery in `entries-read`.
        group.advance(options.last_id, counters);
    }
    group.last_id = group.last_id.max(options.last_id);

    let (consumer, created) = touch_consumer(group, ctx.args.at(3), now);
    let claim = Claim {
        consumer,
        min_idle,
        now,
        // A time in the future or before the epoch is replaced by the current time, except on
        // replay, because the clock of the primary may be ahead.
        delivery_time: options
            .delivery_time
            .filter(|at| is_from_log || (0..=now).contains(at))
            .unwrap_or(now),
        delivery_count: options.delivery_count,
        just_id: options.just_id,
        force: options.force,
    };

    let mut claimed = Vec::new();
    let mut states = Vec::new();
    for id in wanted {
        if claim.run_and_record(group, log, id, &mut states) == Outcome::Claimed {
            claimed.push(id);
        }
    }

    claim.reply(&mut ctx.client.reply, log, &claimed);
    let last_id = group.last_id;
    let entries_read = group.entries_read;
    if !claimed.is_empty() && group.has_claim_order() {
        // IDLE, TIME and FORCE can shorten the wait of XREADGROUP with CLAIM.
        ctx.core.keyspace.signal_ready(db, &key, ValueType::Stream);
    }

    if advanced {
        // Propagate the group's position first. An XCLAIM that advanced it on the replica would be
        // counted there as a first delivery.
        propagate_position(ctx, &key, ctx.args.at(2), last_id, entries_read);
        ctx.core.keyspace.dirty += u64::from(states.is_empty());
    }
    report_changes(ctx, &key, created, &states);
    Ok(())
}

/// Counts and propagates the changes of XCLAIM or XAUTOCLAIM.
fn report_changes(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    created: ConsumerCreated,
    states: &[PendingState],
) {
    let group = ctx.args.at(2);
    let consumer = ctx.args.at(3);
    ctx.core.keyspace.dirty += states.len() as u64;
    ctx.core.keyspace.track_pending_entries(ctx.client.db, key);
    if created.is_new() {
        propagate_consumer(ctx, key, group, consumer, states);
    }
    propagate_pending(ctx, key, group, states);
    ctx.propagate_nothing();
    created.report(ctx, key);
}

struct AutoClaimOptions {
    min_idle: i64,
    start: Id,
    count: i64,
    just_id: bool,
}

impl AutoClaimOptions {
    fn parse(ctx: &Context<'_>) -> Result<Self, Error> {
        /// The maximum COUNT of Redis. More ids would not fit into memory.
        const COUNT_MAX: i64 = i64::MAX / Id::BYTES as i64;
        let min_idle = parse_i64(ctx.args.at(4))
            .map_err(|_| Error::err("Invalid min-idle-time argument for XAUTOCLAIM"))?;
        let start = ids::parse_start(ctx.args.at(5))?;
        let mut search = AutoClaimOptions { min_idle, start, count: COUNT, just_id: false };
        let mut options = ctx.cursor(6);
        while options.remaining() > 0 {
            if options.remaining() > 1 && options.take_word("COUNT") {
                search.count = parse_range(options.required()?, 1, COUNT_MAX)
                    .map_err(|_| Error::err("COUNT must be > 0"))?;
            } else if options.take_word("JUSTID") {
                search.just_id = true;
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(search)
    }
}

/// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
pub(crate) fn xautoclaim(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let now = ctx.unix_ms() as i64;
    // As in Redis, an invalid argument is reported before a missing group.
    let found = check_group(ctx, &key);
    let search = AutoClaimOptions::parse(ctx)?;
    found?;

    let Some(record) = ctx.core.keyspace.lookup_again(db, &key) else { return Ok(()) };
    let Some((group, log, _)) = stream_mut(record)?.group_mut(ctx.args.at(2)) else {
        return Ok(());
    };

    let (consumer, created) = touch_consumer(group, ctx.args.at(3), now);
    let AutoClaimOptions { min_idle, just_id, .. } = search;
    let claim = Claim {
        consumer,
        min_idle,
        now,
        delivery_time: now,
        delivery_count: None,
        just_id,
        force: false,
    };

    let mut claimed = Vec::new();
    let mut gone = Vec::new();
    let mut next = Some(search.start);
    let mut states = Vec::new();
    let mut left = search.count;
    let mut attempts = search.count.saturating_mul(ATTEMPTS_PER_ENTRY);
    while left > 0 && attempts > 0 {
        let Some(id) = next.and_then(|from| first_pending(group, from)) else { break };
        next = id.next();
        attempts -= 1;
        match claim.run_and_record(group, log, id, &mut states) {
            Outcome::Claimed => claimed.push(id),
            Outcome::Gone => gone.push(id),
            Outcome::Unchanged => continue,
        }
        left -= 1;
    }

    let next = next.and_then(|from| first_pending(group, from)).unwrap_or(Id::MIN);
    let reply = &mut ctx.client.reply;
    reply.array(3);
    ids::reply_id(reply, next);
    claim.reply(reply, log, &claimed);
    reply.array(gone.len());
    for &id in gone.iter() {
        ids::reply_id(reply, id);
    }
    report_changes(ctx, &key, created, &states);
    Ok(())
}

fn first_pending(group: &ConsumerGroup, from: Id) -> Option<Id> {
    group.pending_from(from).next().map(|(id, _)| id)
}
