//! Commands for set members with an expiry (Redis 8.12). All but SADDEX share their handlers with
//! the commands for hash fields (`expire/elements.rs`).

use base::resp::Error;
use engine::core::value_limits::of_sets as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::value::set::SetLimits;
use storage::value::{NewValue, Set, Value};

use super::write_set;
use crate::expire::elements::{self, ElementChanges, propagate_elements};
use crate::expire::is_past;
use crate::field_options::{FieldCommand, FieldExpiry, FieldOptions};

/// SADDEX key [MNX | MXX] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL] MEMBERS
/// nummembers member [member …]
fn saddex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = FieldOptions::parse(ctx, FieldCommand::Add)?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let members = options.names(ctx.args);
    let past = options.expiry.at_ms().is_some_and(|at_ms| is_past(ctx, at_ms));

    let set = write_set(&mut ctx.core.keyspace, db, &key, members.clone())?;
    let exists = |member| set.as_deref().is_some_and(|set| set.contains(member));
    if let Some(wanted) = options.fields_exist
        && members.clone().any(|member| exists(member) != wanted)
    {
        ctx.client.reply.int(0);
        return Ok(());
    }

    let changes = match set {
        None if past => ElementChanges::default(),
        Some(set) if past => {
            let deleted = members.filter(|member| set.remove(member)).collect();
            ElementChanges { deleted, ..ElementChanges::default() }
        }
        Some(set) => add_members(set, members, options.expiry, limits),
        None => {
            let mut set = Set::new();
            let changes = add_members(&mut set, members, options.expiry, limits);
            ctx.core.keyspace.insert(db, &key, NewValue::Owned(Value::Set(set)), None);
            changes
        }
    };

    let has_changed = changes.count() > 0;
    if past {
        changes.propagate(ctx, None);
    } else if let Some(at_ms) = options.expiry.at_ms() {
        let mut digits = itoa::Buffer::new();
        let head = [b"SADDEX", key.bytes(), b"PXAT", digits.format(at_ms).as_bytes()];
        propagate_elements(ctx, &head, changes.expiring.len(), changes.expiring.iter().copied());
    }
    changes.report(ctx);
    ctx.client.reply.int(i64::from(has_changed));
    Ok(())
}

/// Adds the members that are new, and applies the expiry option to all of them.
fn add_members<'a>(
    set: &mut Set,
    members: impl Iterator<Item = &'a [u8]>,
    expiry: FieldExpiry,
    limits: SetLimits,
) -> ElementChanges<'a> {
    let mut changes = ElementChanges::default();
    for member in members {
        if set.add(member, limits) {
            changes.set.push(member);
        }

        if let FieldExpiry::At(at_ms) = expiry {
            set.set_expiry(member, Some(at_ms));
            changes.expiring.push(member);
        } else if expiry != FieldExpiry::Keep && set.expiry(member).flatten().is_some() {
            set.set_expiry(member, None);
            changes.persistent.push(member);
        }
    }
    changes
}

pub const COMMANDS: &[Command] = &[
    Command::new("saddex", -5, saddex)
        .footprint(Footprint::Elements)
        .summary("Adds members to a set, and sets their expiry.")
        .syntax(
            "key [MNX | MXX]:condition [EX seconds | PX milliseconds | EXAT \
             unix-time-seconds:unix-time | PXAT unix-time-milliseconds:unix-time | \
             KEEPTTL]:expiration MEMBERS <nummembers:integer member...>:members",
        )
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("sexpire", -6, elements::expire)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of set members, in seconds from now.")
        .syntax(
            "key seconds [NX | XX | GT | LT]:condition \
             MEMBERS <nummembers:integer member...>:members",
        )
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("sexpireat", -6, elements::expireat)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of set members, as a Unix time in seconds.")
        .syntax(
            "key unix-time-seconds:unix-time [NX | XX | GT | LT]:condition \
             MEMBERS <nummembers:integer member...>:members",
        )
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("sexpiretime", -5, elements::expiretime)
        .summary("Returns the expiry of set members, as a Unix time in seconds.")
        .syntax("key MEMBERS <nummembers:integer member...>:members")
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("spersist", -5, elements::persist)
        .footprint(Footprint::Elements)
        .summary("Removes the expiry of set members.")
        .syntax("key MEMBERS <nummembers:integer member...>:members")
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("spexpire", -6, elements::pexpire)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of set members, in milliseconds from now.")
        .syntax(
            "key milliseconds [NX | XX | GT | LT]:condition \
             MEMBERS <nummembers:integer member...>:members",
        )
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("spexpireat", -6, elements::pexpireat)
        .footprint(Footprint::Elements)
        .summary("Sets the expiry of set members, as a Unix time in milliseconds.")
        .syntax(
            "key unix-time-milliseconds:unix-time [NX | XX | GT | LT]:condition MEMBERS \
             <nummembers:integer member...>:members",
        )
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("spexpiretime", -5, elements::pexpiretime)
        .summary("Returns the expiry of set members, as a Unix time in milliseconds.")
        .syntax("key MEMBERS <nummembers:integer member...>:members")
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("spttl", -5, elements::pttl)
        .summary("Returns the remaining time to live of set members, in milliseconds.")
        .syntax("key MEMBERS <nummembers:integer member...>:members")
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("sttl", -5, elements::ttl)
        .summary("Returns the remaining time to live of set members, in seconds.")
        .syntax("key MEMBERS <nummembers:integer member...>:members")
        .since("8.12.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
];
