//! The handlers that set, read and remove the expiries of hash fields and set members.
//!
//! SEXPIRE and its relatives work like HEXPIRE and its relatives, with MEMBERS in place of FIELDS,
//! so one handler serves both, and the command's group tells it the type. The comments show the
//! hash commands. The declarations are in `hash_fields.rs` and `sets/expiry.rs`.

use base::resp::Error;
use engine::dispatch::Context;
use storage::keyspace::FreeMode;
use storage::keyspace::events::EventClass;
use storage::value::ValueRef;
use storage::value::expiring::{ElementKind, ElementsMut};

use super::is_past;
use crate::field_options::{FieldCommand, FieldOptions, Vocabulary, parse_fields, parse_time};
use crate::hashes::write_hash;
use crate::sets::write_set;
use crate::string_options::Clock;

// Reply codes for single elements.

/// The element does not exist.
const ABSENT: i64 = -2;
/// The element has no expiry.
const UNSET: i64 = -1;
/// NX, XX, GT or LT forbids the change.
const NOT_MET: i64 = 0;
/// The expiry was set or removed.
const DONE: i64 = 1;
/// The element was deleted, because its new expiry has already passed.
const DELETED: i64 = 2;

// ---- shared by several commands

/// Returns the error for invalid arguments. As in Redis 8, a wrong type is reported first.
pub(crate) fn prefer_wrong_type(ctx: &Context<'_>, error: Error) -> Error {
    match ctx.core.keyspace.peek(ctx.client.db, &ctx.key(1)) {
        Some(record) if record.kind() != Vocabulary::of(ctx).kind.value_type() => Error::WrongType,
        Some(_) | None => error,
    }
}

/// The elements that a command has changed, by kind of change. Each has its own keyspace event.
#[derive(Debug, Default)]
pub(crate) struct ElementChanges<'a> {
    pub(crate) set: Vec<&'a [u8]>,
    pub(crate) expiring: Vec<&'a [u8]>,
    pub(crate) persistent: Vec<&'a [u8]>,
    pub(crate) deleted: Vec<&'a [u8]>,
}

impl ElementChanges<'_> {
    /// An element can be both in `set` and in another list, but it counts as one change.
    pub(crate) fn count(&self) -> usize {
        self.set.len().max(self.expiring.len() + self.persistent.len() + self.deleted.len())
    }

    /// Propagates the changes of existing elements. `at_ms` is the expiry of the expiring ones. The
    /// logged commands have no options, because Redis and Valkey accept different ones.
    pub(crate) fn propagate(&self, ctx: &mut Context<'_>, at_ms: Option<i64>) {
        let words = Vocabulary::of(ctx);
        let key = ctx.args.at(1);
        let mut digits = itoa::Buffer::new();
        if let Some(at_ms) = at_ms {
            let head = [words.expire_command, key, digits.format(at_ms).as_bytes()];
            propagate_elements(ctx, &head, self.expiring.len(), self.expiring.iter().copied());
        }

        let persistent = self.persistent.iter().copied();
        propagate_elements(ctx, &[words.persist_command, key], persistent.len(), persistent);

        // A replica or the AOF loader would store a past expiry instead of deleting the element, so
        // deletions are propagated as HDEL or SREM.
        if !self.deleted.is_empty() && ctx.propagates() {
            ctx.propagate(&[&[words.kind.removal_command(), key], &self.deleted[..]].concat());
        }
    }

    /// Reports the key as changed, counts the changes, and sends the keyspace events. Removes the
    /// key if no element is left.
    pub(crate) fn report(self, ctx: &mut Context<'_>) {
        let mut changes = self.count();
        if changes == 0 {
            return;
        }

        let key = ctx.key(1);
        let db = ctx.client.db;
        let words = Vocabulary::of(ctx);
        let keyspace = &mut ctx.core.keyspace;
        let value = keyspace.peek(db, &key).map(|record| record.value());
        let emptied = match value {
            Some(ValueRef::Hash(hash)) => hash.is_empty(),
            Some(ValueRef::Set(set)) => set.is_empty(),
            _ => false,
        };
        if emptied {
            keyspace.remove(db, &key, FreeMode::Now);
        }

        let events =
            words.events.into_iter().zip([self.set, self.expiring, self.persistent, self.deleted]);
        for (event, names) in events.filter(|(_, names)| !names.is_empty()) {
            // All changes are counted with the first event.
            let count = std::mem::take(&mut changes) as u64;
            match words.kind {
                ElementKind::HashField => {
                    keyspace.report_hash_edit(db, &key, event, names.iter().copied(), count);
                }
                ElementKind::SetMember => keyspace.report_set_edit(db, &key, event, &names, count),
            }
        }
        if emptied {
            keyspace.notify(EventClass::GENERIC, "del", db, &key);
        }
    }
}

/// Propagates `head`, `FIELDS count` or `MEMBERS count`, and `tail`, unless `count` is 0.
pub(crate) fn propagate_elements<'t>(
    ctx: &mut Context<'_>,
    head: &[&[u8]],
    count: usize,
    tail: impl Iterator<Item = &'t [u8]>,
) {
    if count > 0 && ctx.propagates() {
        let mut digits = itoa::Buffer::new();
        let mut args =
            [head, &[Vocabulary::of(ctx).keyword.as_bytes(), digits.format(count).as_bytes()]]
                .concat();
        for arg in tail {
            args.push(arg);
        }
        ctx.propagate(&args);
    }
}

/// Returns the value at the command's key, after removing those of `names` that have expired.
fn write_elements<'c, 'n>(
    ctx: &'c mut Context<'_>,
    names: impl Iterator<Item = &'n [u8]>,
) -> Result<Option<ElementsMut<'c>>, Error> {
    let kind = Vocabulary::of(ctx).kind;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;
    Ok(match kind {
        ElementKind::HashField => write_hash(keyspace, db, &key, names)?.map(ElementsMut::Hash),
        ElementKind::SetMember => write_set(keyspace, db, &key, names)?.map(ElementsMut::Set),
    })
}

/// Replies with one code for each element.
fn reply_codes(ctx: &mut Context<'_>, codes: impl ExactSizeIterator<Item = i64>) {
    ctx.client.reply.array(codes.len());
    for code in codes {
        ctx.client.reply.int(code);
    }
}

// ---- expiry

/// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(crate) fn expire(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::SecondsFromNow)
}

/// HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(crate) fn pexpire(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::MillisFromNow)
}

/// HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(crate) fn expireat(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::UnixSeconds)
}

/// HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(crate) fn pexpireat(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::UnixMillis)
}

/// Runs HEXPIRE or one of its variants.
fn expire_at(ctx: &mut Context<'_>, clock: Clock) -> Result<(), Error> {
    let parsed = parse_time(ctx, ctx.args.at(2), clock)
        .and_then(|at_ms| Ok((at_ms, FieldOptions::parse(ctx, FieldCommand::Expire)?)));
    let (at_ms, options) = parsed.map_err(|error| prefer_wrong_type(ctx, error))?;

    let past = is_past(ctx, at_ms);
    let names = options.names(ctx.args);
    let mut changes = ElementChanges::default();
    let Some(mut elements) = write_elements(ctx, names.clone())? else {
        reply_codes(ctx, names.map(|_| ABSENT));
        return Ok(());
    };

    let codes: Vec<i64> = names
        .map(|name| match elements.expiry(name) {
            None => ABSENT,
            Some(old) if !options.conditions.permit(old, at_ms) => NOT_MET,
            Some(_) if past => {
                elements.remove(name);
                changes.deleted.push(name);
                DELETED
            }
            Some(_) => {
                elements.set_expiry(name, Some(at_ms));
                changes.expiring.push(name);
                DONE
            }
        })
        .collect();

    changes.propagate(ctx, Some(at_ms));
    changes.report(ctx);
    reply_codes(ctx, codes.into_iter());
    Ok(())
}

/// HPERSIST key FIELDS numfields field [field …]
pub(crate) fn persist(ctx: &mut Context<'_>) -> Result<(), Error> {
    let names = parse_fields(ctx).map_err(|error| prefer_wrong_type(ctx, error))?;
    let mut changes = ElementChanges::default();
    let Some(mut elements) = write_elements(ctx, names.clone())? else {
        reply_codes(ctx, names.map(|_| ABSENT));
        return Ok(());
    };

    let codes: Vec<i64> = names
        .map(|name| match elements.expiry(name) {
            None => ABSENT,
            Some(None) => UNSET,
            Some(Some(_)) => {
                elements.set_expiry(name, None);
                changes.persistent.push(name);
                DONE
            }
        })
        .collect();

    changes.report(ctx);
    reply_codes(ctx, codes.into_iter());
    Ok(())
}

/// HTTL key FIELDS numfields field [field …]
pub(crate) fn ttl(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, now_ms| to_seconds((at_ms - now_ms).max(0)))
}

/// HPTTL key FIELDS numfields field [field …]
pub(crate) fn pttl(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, now_ms| (at_ms - now_ms).max(0))
}

/// HEXPIRETIME key FIELDS numfields field [field …]
pub(crate) fn expiretime(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, _| to_seconds(at_ms))
}

/// HPEXPIRETIME key FIELDS numfields field [field …]
pub(crate) fn pexpiretime(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, _| at_ms)
}

/// Rounds milliseconds up to whole seconds.
fn to_seconds(ms: i64) -> i64 {
    ms / 1000 + i64::from(ms % 1000 > 0)
}

/// Replies with one number for each element. `show` computes it from the element's expiry and the
/// current time.
fn reply_times(ctx: &mut Context<'_>, show: fn(i64, i64) -> i64) -> Result<(), Error> {
    let names = parse_fields(ctx).map_err(|error| prefer_wrong_type(ctx, error))?;
    let key = ctx.key(1);
    let now_ms = ctx.unix_ms() as i64;
    let value_type = Vocabulary::of(ctx).kind.value_type();

    let keyspace = &mut ctx.core.keyspace;
    keyspace.expire_fields_to_read(ctx.client.db, &key);
    let cutoff_ms = keyspace.field_clock();
    let record = keyspace.lookup_read(ctx.client.db, &key);
    if record.is_some_and(|record| record.kind() != value_type) {
        return Err(Error::WrongType);
    }

    ctx.client.reply.array(names.len());
    for name in names {
        ctx.client.reply.int(match record.and_then(|record| record.value().element_expiry(name)) {
            None => ABSENT,
            Some(None) => UNSET,
            Some(Some(at_ms)) if at_ms < cutoff_ms => ABSENT,
            Some(Some(at_ms)) => show(at_ms, now_ms),
        });
    }
    Ok(())
}
