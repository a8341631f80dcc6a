//! The transaction of a client: the queue of commands between MULTI and EXEC.

use base::resp::{Args, Error};
use clients::Client;
use clients::client::{ClientFlags, Transaction};

use super::Context;
use super::execute::{Request, call_nested, refuse, reply_error};
use super::gates::{check_user, flags_of};
use super::registry::Registered;
use super::saving::selected_db;
use crate::core::unit::Redacted;
use crate::core::{Actor, Core};

/// The allocation of a finished transaction is reused if it is at most this large.
const SPARE_BYTES_MAX: usize = 16 * 1024;

pub const WATCH_IN_MULTI: &str = "WATCH inside MULTI is not allowed";

pub fn begin(core: &mut Core, client: &mut Client) {
    client.flags |= ClientFlags::MULTI;
    client.transaction = Some(core.clients.new_transaction());
}

/// Adds a command to the open transaction, and replies QUEUED.
pub(super) fn queue(core: &Core, client: &mut Client, entry: &Registered, args: Args<'_>) {
    push(core, client, entry, args);
    client.reply.simple("QUEUED");
}

/// Like [`queue`], without the reply.
pub(super) fn push(core: &Core, client: &mut Client, entry: &Registered, args: Args<'_>) {
    let flags = flags_of(core, client, entry, args);
    let db = selected_db(core, entry.command, args);
    let Some(open) = client.transaction.as_mut() else { return };
    open.db = db.or(open.db);
    // A transaction that will fail keeps no commands, so that it cannot be used to fill memory.
    if !client.flags.contains(ClientFlags::DIRTY_EXEC) {
        open.flags |= flags.bits();
        open.queue.push(entry.id, args);
    }
}

/// Ends a transaction without running it. Its keys are no longer watched.
pub fn discard(core: &mut Core, client: &mut Client) {
    take(core, client);
}

/// Ends a transaction because EXEC itself was refused ([`super::gates`]). The reply contains the
/// reason. A cluster redirection is sent unchanged, so that the client can follow it.
pub fn abort(core: &mut Core, client: &mut Client, cause: &Error) {
    discard(core, client);
    if cause.is_routing() {
        return reply_error(core, client, cause);
    }
    core.health.note_error(cause, core.now.ms());
    let line = format!("EXECABORT Transaction discarded because of: {cause}");
    reply_error(core, client, &Error::Custom(line.into()));
}

/// Removes the open transaction from the client and returns it. Its keys are no longer watched.
pub fn take(core: &mut Core, client: &mut Client) -> Box<Transaction> {
    client.flags -= ClientFlags::MULTI | ClientFlags::DIRTY_EXEC;
    client.unwatch(&mut core.keyspace);
    client.transaction.take().unwrap_or_default()
}

/// Runs the queued commands in order, and replies with the array of their replies.
pub fn run(ctx: &mut Context<'_>, open: Box<Transaction>) {
    let (core, client, mut env) = ctx.split();
    client.reply.array(open.queue.iter().len());
    let table = env.table;
    let actor = std::mem::replace(&mut env.unit.actor, Actor::Exec);
    for (id, args) in open.queue.iter() {
        let entry = table.by_id(id);
        let request = Request::of_command(core, entry, args);
        match check_user(core, client, Actor::Exec, entry, &request) {
            Ok(()) => call_nested(core, client, &mut env, entry, &request),
            Err(error) => refuse(core, client, Some(entry), &error),
        }
        // Another node became the primary during a busy script, which aborts the transaction.
        if core.is_replaced_while_busy() {
            break;
        }
    }
    env.unit.actor = actor;
    // The last command may have marked arguments as secret. The marks are reset, so that MONITOR
    // does not apply them to EXEC.
    env.unit.redacted = Redacted::default();
    keep_as_spare(core, open);
}

/// Keeps the allocation of a finished transaction for the next MULTI, unless it is large.
pub(super) fn keep_as_spare(core: &mut Core, ended: Box<Transaction>) {
    if ended.queue.heap_bytes() <= SPARE_BYTES_MAX {
        core.clients.recycle_transaction(ended);
    }
}
