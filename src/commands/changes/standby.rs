//! The subcommands of CHANGES for a standby (`change_feed::standby`).

use base::format;
use base::resp::{Error, Reply};
use change_feed::standby;
use change_feed::wire::{FeedPosition, Section, SlotCursor, SlotRole};
use clients::client::ClientFlags;
use config::acl::Access;
use engine::dispatch::Context;
use engine::dispatch::command::Handler;
use engine::dispatch::declare::*;

/// Parses an optional word at `index`, which must be the last argument.
fn has_option(ctx: &Context<'_>, index: usize, word: &str) -> Result<bool, Error> {
    let mut options = ctx.cursor(index);
    let is_present = options.take_word(word);
    options.end()?;
    Ok(is_present)
}

/// Replies OK after a success. The log gets the effects of these commands, which even a failed one
/// may have, and never the commands themselves.
fn finish(ctx: &mut Context<'_>, result: Result<(), Error>) -> Result<(), Error> {
    ctx.propagate_nothing();
    result?;
    ctx.client.reply.ok();
    Ok(())
}

/// CHANGES DEMOTE
fn demote(ctx: &mut Context<'_>) -> Result<(), Error> {
    let result = standby::demote(ctx.core);
    finish(ctx, result)
}

/// `CHANGES PROMOTE [FORCE]`
fn promote(ctx: &mut Context<'_>) -> Result<(), Error> {
    let force = has_option(ctx, 2, "FORCE")?;
    let result = standby::promote(ctx.core, force);
    finish(ctx, result)
}

/// `CHANGES APPLY section [RESYNC] [MORE part [part ...]]`
///
/// The parts are appended to `section`, because one unit may exceed `proto-max-bulk-len`.
fn apply(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut parts = vec![ctx.args.at(2)];
    let mut options = ctx.cursor(3);
    let may_resync = options.take_word("RESYNC");
    if options.remaining() > 1 && options.take_word("MORE") {
        while options.remaining() > 0 {
            parts.push(options.required()?);
        }
    }
    options.end()?;

    // Even an empty section decides which changes every key of its slots will get.
    if !ctx.may_use_prefix(b"", Access::all()) {
        let line = "NOPERM CHANGES APPLY needs read and write permissions for all keys";
        return Err(Error::Custom(line.into()));
    }

    let mut input = parts.concat().into();
    let section = Section::decode(&mut input)
        .map_err(|error| Error::err(format_args!("Invalid section: {error}")))?;
    if !input.is_empty() {
        return Err(Error::err("Invalid section: unexpected bytes after its end"));
    }

    let result = standby::apply(ctx, &section, may_resync);
    finish(ctx, result)
}

/// `CHANGES STATE [PACKED]`
///
/// Without PACKED, the reply has one map for each range of slots.
fn state(ctx: &mut Context<'_>) -> Result<(), Error> {
    let is_packed = has_option(ctx, 2, "PACKED")?;
    let report = standby::report(ctx.core)?;

    // A follower asks for its cursor before it sends a section. CHANGES APPLY itself would be too
    // late to lift the limits on the size of a request.
    let is_follower = is_packed && ctx.core.is_standby() && super::may_run(ctx, APPLY.full_name);
    ctx.client.flags.set(ClientFlags::FOLLOWER, is_follower);

    let reply = &mut ctx.client.reply;
    if is_packed {
        reply.bulk(&format::encode(&report));
        return Ok(());
    }

    reply.array(report.slots.len());
    for (span, role) in report.slots.iter() {
        let (name, details) = match role {
            SlotRole::Ordinary => ("ordinary", 0),
            SlotRole::Standby(_) => ("standby", 4),
            SlotRole::Promoted(_) => ("promoted", 2),
        };
        reply.map(3 + details);
        number_field(reply, "first_slot", span.first().into());
        number_field(reply, "last_slot", span.last().into());
        text_field(reply, "role", Some(name));

        match role {
            SlotRole::Ordinary => {}
            SlotRole::Standby(slot) => {
                let position = if let SlotCursor::At(at) = slot.cursor { Some(at) } else { None };
                position_field(reply, "source_position", position);
                number_field(reply, "resolved_ms", slot.resolved_ms as i64);
                text_field(reply, "incomplete", slot.incomplete.map(|reason| reason.name()));
                number_field(reply, "held", slot.is_held.into());
            }
            SlotRole::Promoted(slot) => {
                position_field(reply, "source_position", slot.source);
                position_field(reply, "own_position", slot.own);
            }
        }
    }
    Ok(())
}

fn number_field(reply: &mut Reply, name: &str, number: i64) {
    reply.bulk(name.as_bytes());
    reply.int(number);
}

fn text_field(reply: &mut Reply, name: &str, text: Option<&str>) {
    reply.bulk(name.as_bytes());
    match text {
        Some(text) => reply.bulk(text.as_bytes()),
        None => reply.null(),
    }
}

fn position_field(reply: &mut Reply, name: &str, position: Option<FeedPosition>) {
    text_field(reply, name, position.map(|position| position.to_string()).as_deref());
}

/// On the standalone port, the slots of one node would pass for all slots.
const fn subcommand(name: &'static str, arity: i32, handler: Handler) -> Command {
    Command::new(name, arity, handler)
        .since(super::SINCE, Group::Server)
        .complexity("O(N) where N is the number of slot ranges")
        .flags(&[ADMIN, NOSCRIPT, NO_MULTI])
        .reach(DbReach::All)
        .policy(Policy::Refused)
}

pub(super) const APPLY: Command = subcommand("changes|apply", -3, apply)
    .summary("Applies a section of a source's change feed to standby slots.")
    .complexity("Depends on the commands in the section")
    .syntax("section [RESYNC] [MORE part...]")
    .flags(&[WRITE, CONTROLS_STANDBY, CHANGES_OTHER_KEYS]);

pub(super) const DEMOTE: Command = subcommand("changes|demote", 2, demote)
    .summary("Turns the slots of this primary into standby slots, which refuse client writes.")
    .audited(Audit::ALL)
    .flags(&[WRITE, CONTROLS_STANDBY]);

pub(super) const PROMOTE: Command = subcommand("changes|promote", -2, promote)
    .summary("Makes the standby slots of this primary writable.")
    .syntax("[FORCE]")
    .audited(Audit::ALL)
    .flags(&[WRITE, CONTROLS_STANDBY]);

pub(super) const STATE: Command = subcommand("changes|state", -2, state)
    .summary("Returns the role of each slot of this primary, and its position in the source.")
    .syntax("[PACKED]")
    .flags(&[READS_OTHER_KEYS]);
