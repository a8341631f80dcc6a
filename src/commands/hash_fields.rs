//! Commands for hash fields with an expiry. HEXPIRE, HTTL, HPERSIST and similar commands exist
//! since Redis 7.4. HGETEX, HSETEX and HGETDEL exist since Redis 8. `value::hash` stores the
//! expiries, and the keyspace removes expired fields. `field_options` parses the arguments.

use base::resp::Error;
use node::dispatch::Context;
use node::dispatch::declare::*;
use storage::keyspace::FreeMode;
use storage::keyspace::events::EventClass;
use storage::value::{Hash, ValueRef, ValueType};

use super::expire::is_past;
use super::field_options::{FieldCommand, FieldExpiry, FieldOptions, parse_fields, parse_time};
use super::hashes::{edit_hash, read_hash, reply_value, write_hash};
use super::string_options::Clock;

// Reply codes for single fields.

/// The field does not exist.
const ABSENT: i64 = -2;
/// The field has no expiry.
const UNSET: i64 = -1;
/// NX, XX, GT or LT forbids the change.
const NOT_MET: i64 = 0;
/// The expiry was set or removed.
const DONE: i64 = 1;
/// The field was deleted, because its new expiry has already passed.
const DELETED: i64 = 2;

// ---- shared by several commands

/// Returns the error for invalid arguments. As in Redis 8, a wrong type is reported first.
fn prefer_wrong_type(ctx: &Context<'_>, error: Error) -> Error {
    match ctx.core.keyspace.peek(ctx.client.db, &ctx.key(1)) {
        Some(record) if record.kind() != ValueType::Hash => Error::WrongType,
        Some(_) | None => error,
    }
}

/// The fields that a command has changed, by kind of change. Each kind has its own keyspace event.
#[derive(Debug, Default)]
struct FieldChanges<'a> {
    set: Vec<&'a [u8]>,
    expiring: Vec<&'a [u8]>,
    persistent: Vec<&'a [u8]>,
    deleted: Vec<&'a [u8]>,
}

impl<'a> FieldChanges<'a> {
    fn remove(&mut self, hash: &mut Hash, field: &'a [u8]) {
        if hash.remove(field) {
            self.deleted.push(field);
        }
    }

    /// Propagates the changes of existing fields. `at_ms` is the expiry of the expiring fields. The
    /// logged commands have no options, because Redis and Valkey accept different ones.
    fn propagate(&self, ctx: &mut Context<'_>, at_ms: Option<i64>) {
        let key = ctx.args.at(1);
        let mut digits = itoa::Buffer::new();
        if let Some(at_ms) = at_ms {
            let head = [b"HPEXPIREAT", key, digits.format(at_ms).as_bytes()];
            propagate_fields(ctx, &head, self.expiring.len(), self.expiring.iter().copied());
        }

        let persistent = self.persistent.iter().copied();
        propagate_fields(ctx, &[b"HPERSIST", key], persistent.len(), persistent);

        // A replica or the AOF loader would store a past expiry instead of deleting the field, so
        // deletions are propagated as HDEL.
        if !self.deleted.is_empty() && ctx.propagates() {
            ctx.propagate(&[&[b"HDEL", key], &self.deleted[..]].concat());
        }
    }

    /// Reports the key as changed, counts the changes, and sends the keyspace events. Removes the
    /// key if no field is left.
    fn report(self, ctx: &mut Context<'_>) {
        let FieldChanges { set, expiring, persistent, deleted } = self;
        // HSETEX can list a field both in `set` and in another list, but it counts as one change.
        let mut changes = set.len().max(expiring.len() + persistent.len() + deleted.len());
        if changes == 0 {
            return;
        }

        let key = ctx.key(1);
        let db = ctx.client.db;
        let keyspace = &mut ctx.core.keyspace;
        let value = keyspace.peek(db, &key).map(|record| record.value());
        let emptied = matches!(value, Some(ValueRef::Hash(hash)) if hash.is_empty());
        if emptied {
            keyspace.remove(db, &key, FreeMode::Now);
        }

        let events =
            [("hset", set), ("hexpire", expiring), ("hpersist", persistent), ("hdel", deleted)];
        for (event, fields) in events.into_iter().filter(|(_, fields)| !fields.is_empty()) {
            // All changes are counted with the first event.
            let count = std::mem::take(&mut changes) as u64;
            keyspace.report_hash_edit(db, &key, event, fields.iter().copied(), count);
        }
        if emptied {
            keyspace.notify(EventClass::GENERIC, "del", db, &key);
        }
    }
}

/// Propagates `head`, `FIELDS count` and `tail`, unless `count` is 0.
fn propagate_fields<'t>(
    ctx: &mut Context<'_>,
    head: &[&[u8]],
    count: usize,
    tail: impl Iterator<Item = &'t [u8]>,
) {
    if count > 0 && ctx.propagates() {
        let mut digits = itoa::Buffer::new();
        let mut args = [head, &[b"FIELDS", digits.format(count).as_bytes()]].concat();
        for arg in tail {
            args.push(arg);
        }
        ctx.propagate(&args);
    }
}

/// Replies with one code for each field.
fn reply_codes(ctx: &mut Context<'_>, codes: impl ExactSizeIterator<Item = i64>) {
    ctx.client.reply.array(codes.len());
    for code in codes {
        ctx.client.reply.int(code);
    }
}

// ---- expiry

/// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(super) fn hexpire(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::SecondsFromNow)
}

/// HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(super) fn hpexpire(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::MillisFromNow)
}

/// HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(super) fn hexpireat(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::UnixSeconds)
}

/// HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]
pub(super) fn hpexpireat(ctx: &mut Context<'_>) -> Result<(), Error> {
    expire_at(ctx, Clock::UnixMillis)
}

/// Runs HEXPIRE or one of its variants.
fn expire_at(ctx: &mut Context<'_>, clock: Clock) -> Result<(), Error> {
    let parsed = parse_time(ctx, ctx.args.at(2), clock)
        .and_then(|at_ms| Ok((at_ms, FieldOptions::parse(ctx, FieldCommand::Expire)?)));
    let (at_ms, options) = parsed.map_err(|error| prefer_wrong_type(ctx, error))?;

    let key = ctx.key(1);
    let db = ctx.client.db;
    let past = is_past(ctx, at_ms);
    let fields = options.names(ctx.args);
    let mut changes = FieldChanges::default();
    let hash = write_hash(&mut ctx.core.keyspace, db, &key, fields.clone())?;
    let Some(hash) = hash else {
        reply_codes(ctx, fields.map(|_| ABSENT));
        return Ok(());
    };

    let codes: Vec<i64> = fields
        .map(|field| match hash.entry(field) {
            None => ABSENT,
            Some((_, old)) if !options.conditions.permit(old, at_ms) => NOT_MET,
            Some(_) if past => {
                changes.remove(hash, field);
                DELETED
            }
            Some(_) => {
                hash.set_expiry(field, Some(at_ms));
                changes.expiring.push(field);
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
pub(super) fn hpersist(ctx: &mut Context<'_>) -> Result<(), Error> {
    let fields = parse_fields(ctx).map_err(|error| prefer_wrong_type(ctx, error))?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let mut changes = FieldChanges::default();
    let hash = write_hash(&mut ctx.core.keyspace, db, &key, fields.clone())?;
    let Some(hash) = hash else {
        reply_codes(ctx, fields.map(|_| ABSENT));
        return Ok(());
    };

    let codes: Vec<i64> = fields
        .map(|field| match hash.entry(field) {
            None => ABSENT,
            Some((_, None)) => UNSET,
            Some((_, Some(_))) => {
                hash.set_expiry(field, None);
                changes.persistent.push(field);
                DONE
            }
        })
        .collect();

    changes.report(ctx);
    reply_codes(ctx, codes.into_iter());
    Ok(())
}

/// HTTL key FIELDS numfields field [field …]
pub(super) fn httl(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, now_ms| to_seconds((at_ms - now_ms).max(0)))
}

/// HPTTL key FIELDS numfields field [field …]
pub(super) fn hpttl(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, now_ms| (at_ms - now_ms).max(0))
}

/// HEXPIRETIME key FIELDS numfields field [field …]
pub(super) fn hexpiretime(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, _| to_seconds(at_ms))
}

/// HPEXPIRETIME key FIELDS numfields field [field …]
pub(super) fn hpexpiretime(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_times(ctx, |at_ms, _| at_ms)
}

/// Rounds milliseconds up to whole seconds.
fn to_seconds(ms: i64) -> i64 {
    ms / 1000 + i64::from(ms % 1000 > 0)
}

/// Replies with one number for each field. `show` computes it from the field's expiry and the
/// current time.
fn reply_times(ctx: &mut Context<'_>, show: fn(i64, i64) -> i64) -> Result<(), Error> {
    let fields = parse_fields(ctx).map_err(|error| prefer_wrong_type(ctx, error))?;
    let key = ctx.key(1);
    let now_ms = ctx.unix_ms() as i64;
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;

    ctx.client.reply.array(fields.len());
    for field in fields {
        ctx.client.reply.int(match hash.and_then(|hash| hash.expiry(field)) {
            None => ABSENT,
            Some(None) => UNSET,
            Some(Some(at_ms)) => show(at_ms, now_ms),
        });
    }
    Ok(())
}

// ---- reading and writing fields with an expiry

/// HGETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST] FIELDS numfields
/// field [field …]
pub(super) fn hgetex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = FieldOptions::parse(ctx, FieldCommand::Get)
        .map_err(|error| prefer_wrong_type(ctx, error))?;
    let at_ms = options.expiry.at_ms();
    let past = at_ms.is_some_and(|at_ms| is_past(ctx, at_ms));
    let fields = options.names(ctx.args);
    let mut changes = FieldChanges::default();
    get_each(ctx, fields, |hash, field| match (options.expiry, hash.entry(field)) {
        (_, None) | (FieldExpiry::Unspecified | FieldExpiry::Keep, _) => {}
        (FieldExpiry::At(_), _) if past => changes.remove(hash, field),
        (FieldExpiry::At(_), _) => {
            hash.set_expiry(field, at_ms);
            changes.expiring.push(field);
        }
        (FieldExpiry::Persist, Some((_, None))) => {}
        (FieldExpiry::Persist, Some((_, Some(_)))) => {
            hash.set_expiry(field, None);
            changes.persistent.push(field);
        }
    })?;

    changes.propagate(ctx, at_ms);
    changes.report(ctx);
    Ok(())
}

/// HGETDEL key FIELDS numfields field [field …]
pub(super) fn hgetdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    let fields = parse_fields(ctx).map_err(|error| prefer_wrong_type(ctx, error))?;
    let mut changes = FieldChanges::default();
    get_each(ctx, fields, |hash, field| changes.remove(hash, field))?;
    changes.propagate(ctx, None);
    changes.report(ctx);
    Ok(())
}

/// Replies with the values of the fields. Calls `after_reply` for each field after its value is
/// written.
fn get_each<'a>(
    ctx: &mut Context<'_>,
    fields: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    mut after_reply: impl FnMut(&mut Hash, &'a [u8]),
) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let mut hash = write_hash(&mut ctx.core.keyspace, db, &key, fields.clone())?;
    let reply = &mut ctx.client.reply;
    reply.array(fields.len());
    for field in fields {
        reply_value(reply, hash.as_deref().and_then(|hash| hash.get(field)));
        if let Some(hash) = hash.as_deref_mut() {
            after_reply(hash, field);
        }
    }
    Ok(())
}

/// HSETEX key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT time | PXAT time |
/// KEEPTTL] FIELDS numfields field value [field value …]
pub(super) fn hsetex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = FieldOptions::parse(ctx, FieldCommand::Set)?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let names = options.names(ctx.args);
    let hash = write_hash(&mut ctx.core.keyspace, db, &key, names.clone())?;
    let exists = |field| hash.as_deref().is_some_and(|hash| hash.contains(field));

    let permitted = options.key_exists.is_none_or(|wanted| hash.is_some() == wanted)
        && options
            .fields_exist
            .is_none_or(|wanted| names.clone().all(|name| exists(name) == wanted));
    if permitted {
        set_fields(ctx, &options)?;
    }
    ctx.client.reply.int(i64::from(permitted));
    Ok(())
}

/// Sets the fields of HSETEX after its conditions have been checked. If the expiry has already
/// passed, the fields are set and then deleted, and only the deletion is propagated.
fn set_fields(ctx: &mut Context<'_>, options: &FieldOptions) -> Result<(), Error> {
    let args = ctx.args;
    let at_ms = options.expiry.at_ms();
    let past = at_ms.is_some_and(|at_ms| is_past(ctx, at_ms));
    let pairs = options.fields.clone().map(|at| args.at(at));
    let mut changes =
        FieldChanges { set: options.names(args).collect(), ..FieldChanges::default() };

    edit_hash(ctx, |hash, limits| {
        hash.convert_for(pairs.clone(), limits);
        for at in options.fields.clone().step_by(2) {
            let field = args.at(at);
            let value = args.at(at + 1);
            match options.expiry {
                FieldExpiry::Unspecified | FieldExpiry::Persist => {
                    _ = hash.set(field, value, limits)
                }
                FieldExpiry::Keep | FieldExpiry::At(_) => {
                    _ = hash.set_keeping(field, value, limits)
                }
            }
            if at_ms.is_some() && !past {
                hash.set_expiry(field, at_ms);
                changes.expiring.push(field);
            }
        }
        Ok(())
    })?;

    let key = ctx.key(1);
    let mut digits = itoa::Buffer::new();
    if past {
        if let Some(hash) = write_hash(&mut ctx.core.keyspace, ctx.client.db, &key, [].into_iter())?
        {
            for field in options.names(args) {
                hash.remove(field);
            }
        }
        changes.deleted.clone_from(&changes.set);
        changes.propagate(ctx, None);
    } else {
        let head: &[&[u8]] = match options.expiry {
            FieldExpiry::Unspecified | FieldExpiry::Persist => &[args.at(0), key.bytes()],
            FieldExpiry::Keep => &[args.at(0), key.bytes(), b"KEEPTTL"],
            FieldExpiry::At(ms) => {
                &[args.at(0), key.bytes(), b"PXAT", digits.format(ms).as_bytes()]
            }
        };
        propagate_fields(ctx, head, changes.set.len(), pairs);
    }
    changes.report(ctx);
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("hexpire", -6, hexpire)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of hash fields, in seconds from now.")
        .syntax(
            "key seconds [NX | XX | GT | LT]:condition \
             FIELDS <numfields:integer field...>:fields",
        )
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("hexpireat", -6, hexpireat)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of hash fields, as a Unix time in seconds.")
        .syntax(
            "key unix-time-seconds:unix-time [NX | XX | GT | LT]:condition \
             FIELDS <numfields:integer field...>:fields",
        )
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("hexpiretime", -5, hexpiretime)
        .summary("Returns the expiry of hash fields, as a Unix time in seconds.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("hgetdel", -5, hgetdel)
        .footprint(Footprint::Elements)
        .summary("Returns the values of hash fields, and deletes the fields.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("8.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("hgetex", -5, hgetex)
        .footprint(Footprint::Elements)
        .summary("Returns the values of hash fields, and sets or removes their expiry.")
        .syntax(
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds:unix-time | PXAT \
             unix-time-milliseconds:unix-time | PERSIST]:expiration \
             FIELDS <numfields:integer field...>:fields",
        )
        .since("8.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("hpersist", -5, hpersist)
        .footprint(Footprint::Elements)
        .summary("Removes the expiry of hash fields.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("hpexpire", -6, hpexpire)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of hash fields, in milliseconds from now.")
        .syntax(
            "key milliseconds [NX | XX | GT | LT]:condition \
             FIELDS <numfields:integer field...>:fields",
        )
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("hpexpireat", -6, hpexpireat)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of hash fields, as a Unix time in milliseconds.")
        .syntax(
            "key unix-time-milliseconds:unix-time [NX | XX | GT | LT]:condition FIELDS \
             <numfields:integer field...>:fields",
        )
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("hpexpiretime", -5, hpexpiretime)
        .summary("Returns the expiry of hash fields, as a Unix time in milliseconds.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("hpttl", -5, hpttl)
        .summary("Returns the remaining time to live of hash fields, in milliseconds.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("hsetex", -6, hsetex)
        .footprint(Footprint::Elements)
        .summary("Sets hash fields and their expiry.")
        .syntax(
            "key [NX | XX]:key-condition [FNX | FXX]:fields-condition \
             [EX seconds | PX milliseconds | EXAT \
             unix-time-seconds:unix-time | PXAT unix-time-milliseconds:unix-time | \
             KEEPTTL]:expiration FIELDS <numfields:integer <field value>...>:fields",
        )
        .since("8.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("httl", -5, httl)
        .summary("Returns the remaining time to live of hash fields, in seconds.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
];
