//! Commands for hash fields with an expiry. HEXPIRE, HTTL, HPERSIST and similar commands exist
//! since Redis 7.4, and share their handlers with the set commands (`expire/elements.rs`). HGETEX,
//! HSETEX and HGETDEL exist since Redis 8. `field_options` parses the arguments.

use base::resp::Error;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::value::Hash;

use super::expire::elements::{self, ElementChanges, prefer_wrong_type, propagate_elements};
use super::expire::is_past;
use super::field_options::{FieldCommand, FieldExpiry, FieldOptions, parse_fields};
use super::hashes::{edit_hash, reply_value, write_hash};

/// HGETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST] FIELDS numfields
/// field [field …]
pub(super) fn hgetex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = FieldOptions::parse(ctx, FieldCommand::Get)
        .map_err(|error| prefer_wrong_type(ctx, error))?;
    let at_ms = options.expiry.at_ms();
    let past = at_ms.is_some_and(|at_ms| is_past(ctx, at_ms));
    let fields = options.names(ctx.args);
    let mut changes = ElementChanges::default();
    get_each(ctx, fields, |hash, field| match (options.expiry, hash.entry(field)) {
        (_, None) | (FieldExpiry::Unspecified | FieldExpiry::Keep, _) => {}
        (FieldExpiry::At(_), _) if past => {
            hash.remove(field);
            changes.deleted.push(field);
        }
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
    let mut changes = ElementChanges::default();
    get_each(ctx, fields, |hash, field| {
        if hash.remove(field) {
            changes.deleted.push(field);
        }
    })?;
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
        ElementChanges { set: options.names(args).collect(), ..ElementChanges::default() };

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
        propagate_elements(ctx, head, changes.set.len(), pairs);
    }
    changes.report(ctx);
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("hexpire", -6, elements::expire)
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
    Command::new("hexpireat", -6, elements::expireat)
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
    Command::new("hexpiretime", -5, elements::expiretime)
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
    Command::new("hpersist", -5, elements::persist)
        .footprint(Footprint::Elements)
        .summary("Removes the expiry of hash fields.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("hpexpire", -6, elements::pexpire)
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
    Command::new("hpexpireat", -6, elements::pexpireat)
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
    Command::new("hpexpiretime", -5, elements::pexpiretime)
        .summary("Returns the expiry of hash fields, as a Unix time in milliseconds.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("hpttl", -5, elements::pttl)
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
    Command::new("httl", -5, elements::ttl)
        .summary("Returns the remaining time to live of hash fields, in seconds.")
        .syntax("key FIELDS <numfields:integer field...>:fields")
        .since("7.4.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
];
