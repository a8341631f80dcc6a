//! The owner's end of a link. CLIENT FORWARD begins a section. The link then is that user's client,
//! and its requests pass all gates.

use base::limits::REPLY_BYTES_PER_TURN;
use base::resp::{Args, Error, write_command};
use base::slots::Slot;
use scripting::digest;

use super::{Refused, check_nodes_for, check_sharding};
use crate::acl::{Reason, UserId};
use crate::clients::Client;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::link::Verdict;
use crate::core::{Actor, Core};
use crate::dispatch::command::Flags;
use crate::dispatch::execute::{self, Outcome, Request};
use crate::dispatch::{scripts, transaction};
use crate::forward::UNREAD_BYTES_MAX;
use crate::forward::wire::{GOODBYE, Header, Options, Receipt, Refusal};

/// Returns `None` if the request goes on to the gates.
#[inline]
pub(super) fn intercept(core: &mut Core, client: &mut Client, it: &Request) -> Option<Outcome> {
    // Unread replies would count against the limits of the next client.
    if client.reply.output.pending() > REPLY_BYTES_PER_TURN / 2 {
        core.clients.set_blocked(client, Some(Blocked::Draining));
        return Some(Outcome::Postponed);
    }
    let flags = it.entry.map_or(Flags::empty(), |entry| entry.command.flags);
    let link = client.link.as_ref().expect("a client with this flag is a link");
    match &link.verdict {
        _ if flags.contains(Flags::BEGINS_SECTION) => {
            if let Err(error) = begin_section(core, client, it.args) {
                execute::reply_error(core, client, &error);
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            }
        }
        Verdict::Refused => client.reply.raw(&Refusal::Behind.encode()),
        Verdict::Denied(error) => execute::refuse(core, client, it.entry, &error.clone()),
        Verdict::Runs if output_end(client) > link.output_max && !client.is(ClientFlags::MULTI) => {
            refuse_section(core, client, Refusal::Behind);
        }
        Verdict::Runs if flags.contains(Flags::RUNS_NAMED) && !link.has_scripts => {
            let name = digest::parse(it.args.get(1)?)?;
            if core.scripts.script(&name).is_some() {
                return None;
            }
            refuse_section(core, client, Refusal::Script);
        }
        Verdict::Runs => return None,
    }
    Some(Outcome::Done)
}

/// Runs CLIENT FORWARD. Its first success makes the client a link.
pub fn begin_section(core: &mut Core, client: &mut Client, args: Args<'_>) -> Result<(), Error> {
    check_login(core, client)?;
    let header = Header::parse(args).ok_or(Error::Syntax)?;
    let has = |option| header.options.contains(option);
    if client.is(ClientFlags::MULTI) || client.watched_slot.is_some() && !has(Options::WATCHING) {
        transaction::discard(core, client);
    }
    if client.is(ClientFlags::FORWARDED) {
        client.reply.output.tail().extend_from_slice(Receipt::PUSH);
    }
    let receipt = Receipt { tenure: core.forwarding.tenure(), client: client.id.0 };
    receipt.write(client.reply.output.tail());
    let (user, output_start) = (check_header(core, &header), output_end(client));
    client.db = if user.is_ok() { header.db } else { 0 };
    let link = client.act_as(&core.acl, user, header.address);
    (link.slots, link.has_scripts) = (header.slots, header.scripts.is_some());
    link.output_max = output_start + UNREAD_BYTES_MAX as u64;
    client.reply.protocol = header.protocol;
    client.flags.set(ClientFlags::ASKING, has(Options::ASKING));
    client.flags.set(ClientFlags::NO_TOUCH, has(Options::NOTOUCH));
    // The client's writes may have come over any link, so WAIT waits for all writes.
    client.logged_to = core.log.end();
    header.scripts.iter().flatten().for_each(|text| scripts::define(core, text));
    if has(Options::MULTI) {
        transaction::begin(core, client);
    }
    if has(Options::EVENTS) {
        core.clients.start_feed(client);
    }
    Ok(())
}

/// A link can act as any user. So no rule grants that: `+client` is common in existing files.
fn check_login(core: &mut Core, client: &Client) -> Result<(), Error> {
    if !client.is(ClientFlags::AUTHENTICATED) {
        return Err(Error::NoAuth);
    } else if core.cluster.is_none() {
        return Err(Error::ClusterDisabled);
    } else if client.may_be_link(&core.acl, &core.config) {
        return Ok(());
    }
    core.log_denied(client, Actor::Client, Reason::Command, b"client|forward", None);
    Err(Error::Custom("NOPERM Only masteruser or a user with all rights may forward".into()))
}

/// Returns the user of a section, or the error for each of its requests.
fn check_header(core: &Core, header: &Header<'_>) -> Result<UserId, Error> {
    if header.db >= core.keyspace.databases() {
        return Err(Error::DbIndexOutOfRange);
    }
    check_sharding(core, header.db, header.options.contains(Options::UNSHARDED))?;
    check_nodes_for(core, header.db)?;
    let words = "NOPERM The user is missing or disabled on the node that has the data";
    core.acl.enabled(header.user).ok_or_else(|| Error::Custom(words.into()))
}

pub(super) fn refuse(core: &mut Core, client: &mut Client, it: Refused<'_>) {
    let importer = match (it.error, &core.cluster) {
        (Error::Ask(redirect), Some(cluster)) => {
            cluster.slots().migrating_to(Slot(redirect.slot)).map(|node| cluster.nodes()[node].id)
        }
        _ => None,
    };
    if it.has_waited && it.entry.command.flags.contains(Flags::BLOCKING) {
        let mut request = Vec::new();
        write_command(&mut request, it.args.iter_from(0));
        refuse_section(core, client, Refusal::Waited(&request));
    } else if let Some(id) = importer {
        refuse_section(core, client, Refusal::Ask(id.as_bytes()));
    } else {
        refuse_section(core, client, Refusal::Elsewhere(Refusal::words(it.error).as_bytes()));
    }
}

/// Refuses a request and all later ones of its section (rule 3 of `forward/`).
fn refuse_section(core: &mut Core, client: &mut Client, refusal: Refusal<'_>) {
    transaction::discard(core, client);
    client.reply.raw(&refusal.encode());
    client.link.iter_mut().for_each(|link| link.verdict = Verdict::Refused);
}

/// The number of bytes that the client has got and will get.
#[inline]
pub(super) fn output_end(client: &Client) -> u64 {
    client.traffic.output_bytes + client.reply.output.pending() as u64
}

/// Replaces a reply that was cut off, so that only its own client is closed, and not the link.
#[inline]
pub(super) fn check_overflow(core: &mut Core, client: &mut Client, reply_start: u64) {
    if client.reply.overflow.is_some()
        && let Some(before) = reply_start.checked_sub(client.traffic.output_bytes)
    {
        client.reply.output.truncate(before as usize);
        client.reply.overflow = None;
        client.update_mute();
        refuse_section(core, client, Refusal::Overflow);
    }
}

/// Call this before the last write of a node that ends. The entries then send their unanswered
/// requests elsewhere, and close no client.
pub fn say_goodbye(core: &mut Core) {
    let has_replied_to_all = |client: &&Client| {
        let is_closing = client.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP);
        let is_between_requests =
            matches!(client.blocked, None | Some(Blocked::Postponed | Blocked::Draining));
        client.is(ClientFlags::FORWARDED) && !is_closing && is_between_requests
    };
    let links = core.clients.in_order(None).filter(has_replied_to_all);
    for token in links.map(|link| link.token).collect::<Vec<_>>() {
        core.clients.get_mut(token).into_iter().for_each(|link| link.reply.raw(GOODBYE));
        core.clients.list_for_writing(token);
    }
}
