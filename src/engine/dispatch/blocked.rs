//! Blocking commands, which wait for keys (BLPOP) or for other nodes (WAIT, CLUSTER SETSLOT,
//! MIGRATE).
//!
//! A handler blocks with [`Context::block_on`] or [`Context::block_on_acks`]. The client is
//! unblocked by a ready key, a timeout or CLIENT UNBLOCK, and also when the slot moves to another
//! node or this node becomes a replica. The event loop calls this module after requests and at the
//! end of each iteration. `keyspace::waiting` tracks which client waits for which key, and
//! `clients` tracks the deadlines.
//!
//! A wait ends in one of two ways: [`wake`] runs the command again, starting with the *gates* (the
//! checks that precede every command, [`super::gates`]), while [`unblock`] only writes a reply.
//!
//! A handler first looks for an element, and blocks instead of replying if no key has one. When one
//! of the keys gets a value of the awaited type, the handler is run again from the start with the
//! same arguments. If another client has taken the element by then, the command blocks again with
//! its original deadline. For example:
//!
//! ```text
//! fn bzpopmin(ctx: &mut Context<'_>) -> Result<(), Error> {
//!     let last = ctx.args.len() - 1;
//!     let deadline = ctx.parse_timeout_s(ctx.args.at(last))?;
//!     // … pop from the first key that exists, reply and return …
//!     if !ctx.may_block() {
//!         ctx.client.reply.null_array();
//!         return Ok(());
//!     }
//!     ctx.block_on(1..last, WaitFor::SortedSet, deadline);
//!     Ok(())
//! }
//! ```
//!
//! The keyspace detects new keys by itself. Clients can also wait for an existing value to grow,
//! however, so a command such as XADD must call `Keyspace::signal_ready`.

use std::ops::Range;

use base::long_double::LongDouble;
use base::numbers;
use base::resp::{Args, Error, OwnedArgs};
use clients::client::{Acks, Awaited, Blocked, BlockedCommand, ClientFlags, Deadline};
use clients::{Client, ClientId};
use cluster::shared::ChangeProgress;
use cluster::{AdminError, ClusterState, KeyPresence, Route, RouteRequest};
use persistence::aof::AofStatus;
use storage::keyspace::waiting::{WaitFor, WaiterId};

use super::command::Flags;
use super::context::CallEnv;
use super::execute::{self, Request, RunStats};
use super::gates::{Admission, admit};
use super::proxy::{Refused, pass_on};
use super::registry::{Registered, Table};
use super::{Context, measure, sharing};
use crate::core::group::client_transport;
use crate::core::{Actor, Core, CoreView, Task, Unit};

impl<C: CoreView> Context<'_, C> {
    /// Parses a timeout in seconds, which may have a fraction. Zero means no timeout.
    pub fn parse_timeout_s(&self, arg: &[u8]) -> Result<Deadline, Error> {
        parse_timeout_s(arg, self.now_ms())
    }

    /// Parses a timeout in milliseconds. Zero means no timeout.
    pub fn parse_timeout_ms(&self, arg: &[u8]) -> Result<Deadline, Error> {
        parse_timeout_ms(arg, self.now_ms())
    }

    /// Returns true if the command may block. In a transaction or script it must reply immediately,
    /// as if it had timed out.
    pub fn may_block(&self) -> bool {
        self.is_alone()
    }

    /// Like [`Context::block_on`], but the command runs again with `args`. XREAD replaces `$` with
    /// the ID of the last entry.
    pub fn block_as(
        &mut self,
        args: OwnedArgs,
        keys: Range<usize>,
        wait_for: WaitFor,
        deadline: Deadline,
    ) {
        debug_assert!(self.may_block() && self.client.blocked.is_none());
        let names = self.args.iter_from(keys.start).take(keys.len());
        self.core.whole_mut().keyspace.effects.waiting.wait(
            waiter(self.client),
            self.client.db,
            names,
            wait_for,
        );
        self.keep(args, deadline, Awaited::Keys);
    }

    /// Makes a command that has just blocked run again after the monotonic time `ms`, even if none
    /// of its keys is ready.
    pub fn retry_after(&mut self, ms: u64) {
        if let Some(Blocked::Waits(kept)) = &mut self.client.blocked {
            kept.retry_ms = Some(ms);
        }
    }

    /// Blocks the client and stores the command, so that it can be resumed with `args`.
    pub fn keep(&mut self, args: OwnedArgs, deadline: Deadline, awaited: Awaited) {
        let kept = BlockedCommand {
            command: self.command_id,
            args,
            deadline,
            retry_ms: None,
            nanos: 0,
            awaited,
        };
        let clients = &mut self.core.whole_mut().clients;
        clients.set_blocked(self.client, Some(Blocked::Waits(Box::new(kept))));
    }
}

impl Context<'_> {
    /// Blocks the command until one of the keys at the argument indexes `keys` is ready. The
    /// handler must not have replied yet, and must return after this call.
    pub fn block_on(&mut self, keys: Range<usize>, wait_for: WaitFor, deadline: Deadline) {
        self.block_as(self.args.to_owned(), keys, wait_for, deadline);
    }

    /// Blocks WAIT or WAITAOF until a write has enough acknowledgements.
    pub fn block_on_acks(&mut self, acks: Acks, deadline: Deadline) {
        self.block_on_shard(Awaited::Acks(acks), deadline);
    }

    /// Blocks the command on other nodes. [`serve_acks`] unblocks it.
    pub fn block_on_shard(&mut self, awaited: Awaited, deadline: Deadline) {
        self.core.replication.add_ack_waiter(self.client.id);
        self.core.replication.request_acks();
        self.keep(self.args.to_owned(), deadline, awaited);
    }
}

/// Writes the reply to WAIT or WAITAOF.
pub fn reply_ack_counts(core: &Core, client: &mut Client, acks: &Acks) {
    let (is_synced, replicas) = core.copies_of(acks);
    if acks.on_disk.is_some() {
        client.reply.array(2);
        client.reply.int(is_synced.into());
    }
    client.reply.int(replicas);
}

/// Unblocks the clients that were waiting for other nodes and whose condition is now met.
pub fn serve_acks(core: &mut Core, table: &'static Table) {
    for id in core.replication.take_ack_waiters() {
        let Some(kept) = core.clients.by_id(id).and_then(Client::blocked_command) else { continue };
        // True if the wait has ended. Otherwise the client is checked again in a later call.
        let is_over = match kept.awaited {
            Awaited::Keys | Awaited::Query | Awaited::Changes => continue,
            Awaited::Acks(acks)
                if acks.on_disk == Some(true) && core.aof.status() == AofStatus::Off =>
            {
                unblock(core, table, id, WaitEnd::Failed(&Error::err(NO_AOF)))
            }
            Awaited::Acks(acks) => {
                core.has_enough_acks(&acks) && unblock(core, table, id, WaitEnd::Replies)
            }
            Awaited::SlotState { .. } => {
                has_slot_state(core, id) && unblock(core, table, id, WaitEnd::Done)
            }
            Awaited::Settled(_, version) => {
                let has_changed = core
                    .cluster
                    .as_ref()
                    .is_none_or(|cluster| cluster.slot_states().version() != version);
                has_changed && wake(core, table, id)
            }
            Awaited::Migrate(slot) => {
                let may_migrate = core.cluster.as_ref().is_none_or(|cluster| {
                    cluster.in_flight().may_migrate(slot, id.0, cluster.role())
                });
                may_migrate && wake(core, table, id)
            }
            Awaited::View => {
                core.autopilot.as_ref().is_some_and(|autopilot| autopilot.has_view())
                    && wake(core, table, id)
            }
            Awaited::Backup => match core.aof.backup.seal_outcome() {
                None => false,
                Some(Ok(())) => unblock(core, table, id, WaitEnd::Done),
                Some(Err(error)) => unblock(core, table, id, WaitEnd::Failed(&error)),
            },
            Awaited::Shared => match sharing::progress(core, id) {
                ChangeProgress::Waits => false,
                ChangeProgress::MayWrite => {
                    let has_run = wake(core, table, id);
                    sharing::end_abandoned_change(core);
                    has_run
                }
                ChangeProgress::Ended => unblock(core, table, id, WaitEnd::Replies),
            },
        };
        if !is_over {
            core.replication.add_ack_waiter(id);
        }
    }
}

/// Returns true once the state change made by a client's CLUSTER SETSLOT has been replicated.
fn has_slot_state(core: &mut Core, id: ClientId) -> bool {
    let Some(Client { blocked: Some(Blocked::Waits(kept)), .. }) = core.clients.by_id_mut(id)
    else {
        return false;
    };
    let Awaited::SlotState { demanded, offset, .. } = &mut kept.awaited else { return false };

    // First wait until this node serves the requested slot and has logged its slot state changes.
    // The end of the log at that moment is the offset that must be replicated.
    let is_owned =
        |slot| core.cluster.as_ref().is_some_and(|cluster| cluster.slots().is_served(slot));
    let are_entries_logged = !core.cluster.as_ref().is_some_and(|cluster| cluster.has_entries());
    if offset.is_none() && are_entries_logged && demanded.is_none_or(is_owned) {
        *offset = Some(core.log.end());
        core.replication.request_acks();
    }
    offset.is_some_and(|offset| core.has_replicated(offset))
}

/// Runs a client's blocked command again. Returns false if the client was not blocked.
pub fn wake(core: &mut Core, table: &'static Table, id: ClientId) -> bool {
    let Some(mut client) = core.clients.take_by_id(id) else { return false };
    // Skip a client that is about to be closed, because the element it popped would be lost.
    if !client.is(ClientFlags::CLOSE_ASAP)
        && let Some(kept) = stop_waiting(core, &mut client)
    {
        run_again(core, &mut client, table, *kept);
        put_back(core, client);
        return true;
    }
    core.clients.put_back(client);
    false
}

/// The error for WAITAOF when the AOF is disabled.
pub const NO_AOF: &str = "WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// The error for a MIGRATE that sent no keys, because its shard could not commit in time.
const MIGRATE_NOT_STARTED: &str =
    "IOERR error or timeout waiting for replicas or for an earlier MIGRATE";

fn waiter(client: &Client) -> WaiterId {
    WaiterId(client.id.0)
}

/// How a wait ends if the command does not run again.
#[derive(Clone, Copy, Debug)]
pub enum WaitEnd<'a> {
    /// The command replies as if it had timed out. WAIT and WAITAOF report the acknowledgements.
    Replies,
    /// The command replies OK.
    Done,
    /// The command fails with this error.
    Failed(&'a Error),
}

/// Runs the waiting commands whose keys are ready. Keys are served in the order in which they
/// became ready. The clients of a key are served in the order in which they began to wait. If these
/// commands make more keys ready, those keys are served too.
pub fn serve_ready_keys(core: &mut Core, table: &'static Table) {
    while let Some((ready, mut serving)) = core.keyspace.effects.waiting.take_ready() {
        while let Some(WaiterId(id)) = core.keyspace.next_waiter(&ready, &mut serving) {
            wake(core, table, ClientId(id));
        }
    }
}

/// Ends the wait of a client and returns its command. Returns `None` if the client did not wait for
/// keys or acknowledgements.
fn stop_waiting(core: &mut Core, client: &mut Client) -> Option<Box<BlockedCommand>> {
    match core.clients.set_blocked(client, None) {
        Some(Blocked::Waits(kept)) => {
            core.keyspace.effects.waiting.stop(waiter(client));
            core.clients.remove_deadline(client.id, kept.alarm());
            Some(kept)
        }
        other => {
            core.clients.set_blocked(client, other);
            None
        }
    }
}

/// Runs a blocked command again, as a new execution [`Unit`] and through all gates. It either
/// finishes or blocks again, this time behind all clients already waiting for its keys.
fn run_again(core: &mut Core, client: &mut Client, table: &'static Table, kept: BlockedCommand) {
    let entry = table.by_id(kept.command);
    let args = kept.args.args();
    let request = Request::of_command(core, entry, args);
    client.reply.output.ensure_tail();

    let mut unit = Unit::new(core, Actor::Client);
    let env = &mut CallEnv { unit: &mut unit, table, event_loop: None };
    match admit(core, client, env, entry, &request) {
        Ok(Admission::Run | Admission::Queue) => {}
        Ok(Admission::Postpone) => {
            core.clients.set_blocked(client, Some(Blocked::Woken(Box::new(kept))));
            return;
        }
        Err(error) => {
            core.forget_query(client.id);
            let refused = Refused { entry, args, error: &error, has_waited: true };
            execute::pass_on_or_refuse(core, client, table, refused);
            execute::end_request(client, Some(entry));
            return;
        }
    }

    core.running.begin(client, &request.args, env.unit);
    core.audit_log.is_resuming = true;
    let (run_stats, _) = execute::run(core, client, env, entry, &request);
    core.audit_log.is_resuming = false;
    core.running.end();
    let nanos = kept.nanos + run_stats.nanos;

    if let Some(Blocked::Waits(again)) = &mut client.blocked {
        // Keep the original deadline, except that a change of cluster-wide items gets its own
        // timeout, whatever the command was waiting for before.
        if again.awaited != Awaited::Shared || kept.awaited == Awaited::Shared {
            again.deadline = kept.deadline;
        }
        again.nanos = nanos;
        core.clients.add_deadline(client.id, again.alarm());
    } else {
        finish(core, client, &unit, entry, args, RunStats { nanos, ..run_stats });
    }

    execute::note_latency(core, &unit, entry, run_stats.nanos);
    core.end_unit(Some(client));
}

/// Finishes a command that was blocked. It is counted once, with the total time of all its runs.
fn finish(
    core: &mut Core,
    client: &mut Client,
    unit: &Unit,
    entry: &Registered,
    args: Args<'_>,
    run_stats: RunStats,
) {
    execute::record_stats(core, client, entry, run_stats);
    if run_stats.reaches_triggers(core, args) {
        measure::record(core, client, unit, entry, args, run_stats);
        core.laps.pause();
    }
    execute::end_request(client, Some(entry));
}

/// Returns a client to the client list after its blocked command was handled, and schedules its
/// replies for sending. Unless it has blocked again, the requests that arrived in the meantime are
/// processed next.
fn put_back(core: &mut Core, mut client: Box<Client>) {
    let token = client.token;
    let id = client.id;
    let is_blocked = client.blocked.is_some();

    client.reply.output.seal_if_full();
    core.clients.put_back(client);
    core.after_serving(token);
    if !is_blocked {
        core.tasks.push(Task::Unblocked(id));
    }
}

/// Ends a client's wait without running its command again. Returns whether the client waited for
/// keys or acknowledgements.
fn end_wait(core: &mut Core, client: &mut Client, table: &'static Table, end: WaitEnd<'_>) -> bool {
    let Some(kept) = stop_waiting(core, client) else { return false };
    core.forget_query(client.id);
    client.reply.output.ensure_tail();
    let entry = table.by_id(kept.command);
    let args = kept.args.args();

    // In proxy mode, a command that this node can no longer serve is retried instead of failing.
    if let WaitEnd::Failed(error) = end
        && kept.has_changed_nothing()
        && pass_on(core, client, table, Refused { entry, args, error, has_waited: true })
    {
        execute::end_request(client, Some(entry));
        return true;
    }

    let queued_before = client.reply.output.queued_bytes();
    let error = match (end, kept.awaited) {
        (WaitEnd::Failed(error), _) => Some(error.clone()),
        (_, Awaited::Shared) => {
            sharing::finish(core, client.id).map(|reply| client.reply.raw(&reply)).err()
        }
        (WaitEnd::Replies, Awaited::SlotState { demanded: Some(slot), offset: None, .. }) => {
            Some(Error::err(format_args!(
                "The source of slot {} still has keys, is not migrating it, or does not answer",
                slot.0
            )))
        }
        (WaitEnd::Replies, Awaited::SlotState { needs_replicas, .. }) => {
            needs_replicas.then_some(Error::NoReplicas)
        }
        (WaitEnd::Replies, Awaited::Settled(slot, _)) => {
            Some(Error::err(AdminError::Unsettled(slot)))
        }
        (WaitEnd::Replies, Awaited::Migrate(_)) => Some(Error::Custom(MIGRATE_NOT_STARTED.into())),
        (WaitEnd::Replies, Awaited::Backup) => Some(Error::err("The backup is not sealed yet")),
        (WaitEnd::Replies, Awaited::View) => {
            Some(Error::err("Not all nodes have reported in time"))
        }
        (WaitEnd::Done, _)
        | (
            WaitEnd::Replies,
            Awaited::Keys | Awaited::Acks(_) | Awaited::Query | Awaited::Changes,
        ) => None,
    };

    match (&error, end, kept.awaited) {
        (Some(error), ..) => execute::reply_error(core, client, error),
        (None, _, Awaited::Shared) => {}
        (None, WaitEnd::Done, _) | (None, _, Awaited::SlotState { .. }) => client.reply.ok(),
        (None, _, Awaited::Acks(acks)) => reply_ack_counts(core, client, &acks),
        (None, ..) => client.reply.null_array(),
    }

    let reply_bytes = client.reply.output.queued_bytes() - queued_before;
    let run_stats = RunStats {
        nanos: kept.nanos,
        failed: error.is_some(),
        reply_bytes,
        dirty_before: core.keyspace.dirty,
    };
    let mut unit = Unit::new(core, Actor::Client);
    if kept.awaited == Awaited::Shared {
        // The handler does not run again, so it cannot redact passwords from the command logs.
        for index in 2..args.len() {
            unit.redacted.hide(index);
        }
    }
    finish(core, client, &unit, entry, args, run_stats);
    true
}

/// Ends a client's wait without running its command again, for example for CLIENT UNBLOCK. Returns
/// whether the client waited for keys or acknowledgements.
pub fn unblock(core: &mut Core, table: &'static Table, id: ClientId, end: WaitEnd<'_>) -> bool {
    if matches!(end, WaitEnd::Replies)
        && core.plugins.all().iter().any(|plugin| plugin.interrupt_wait(core, id))
    {
        return true;
    }

    let Some(mut client) = core.clients.take_by_id(id) else { return false };
    let waited = !client.is_in_query() && end_wait(core, &mut client, table, end);
    if waited {
        put_back(core, client);
    } else {
        core.clients.put_back(client);
    }
    waited
}

/// Ends all waits whose timeout is reached, and runs the commands that have asked for a retry.
pub fn time_out(core: &mut Core, table: &'static Table, now_ms: u64) {
    // Collect first, because a retried command may set a new alarm, which must not fire until the
    // next call.
    let due: Vec<_> = std::iter::from_fn(|| core.clients.pop_timed_out(now_ms)).collect();
    for id in due {
        let kept = core.clients.by_id(id).and_then(Client::blocked_command);
        if kept.is_some_and(|kept| kept.retry_in_time().is_some()) {
            wake(core, table, id);
        } else {
            unblock(core, table, id, WaitEnd::Replies);
        }
    }
}

/// Retries a command that was woken by a ready key and then postponed, for example by CLIENT PAUSE.
pub fn resume_woken(core: &mut Core, table: &'static Table, id: ClientId) {
    let Some(mut client) = core.clients.take_by_id(id) else { return };
    match core.clients.set_blocked(&mut client, None) {
        Some(Blocked::Woken(kept)) => {
            run_again(core, &mut client, table, *kept);
            put_back(core, client);
        }
        other => {
            core.clients.set_blocked(&mut client, other);
            core.clients.put_back(client);
        }
    }
}

/// Ends the wait of a client with an error if this node no longer serves its keys (Redis:
/// clusterRedirectBlockedClientIfNeeded).
pub fn redirect_if_moved(core: &mut Core, table: &'static Table, id: ClientId) {
    let Some(cluster) = core.cluster.as_deref().filter(|cluster| !cluster.settings().is_group())
    else {
        return;
    };
    let Some(client) = core.clients.by_id(id) else { return };
    let Some(Blocked::Waits(kept)) = &client.blocked else { return };
    let Some(key) = core.keyspace.first_awaited_key(waiter(client)) else { return };
    let slot = core.keyspace.slot_of(client.db, &key);

    let query = RouteRequest {
        write: table.by_id(kept.command).command.flags.contains(Flags::WRITE),
        readonly: client.is(ClientFlags::READONLY),
        // A slot that is being moved does not end the wait.
        asking: true,
        ..RouteRequest::default()
    };
    let presence = KeyPresence { existing: true, ..KeyPresence::default() };
    let route = match cluster.routing().state() {
        // A failed cluster ends the wait, even if it still allows reads. The write that the client
        // waits for may never arrive.
        ClusterState::Fail => Route::Down,
        ClusterState::Ok => cluster.router().route(std::iter::once(slot), query, || presence),
    };
    if let Some(error) = cluster.router().refusal(route, client_transport(client)) {
        unblock(core, table, id, WaitEnd::Failed(&error));
    }
}

/// Parses a timeout in seconds, which may have a fraction. Returns the deadline.
fn parse_timeout_s(arg: &[u8], now_ms: u64) -> Result<Deadline, Error> {
    const INVALID: &str = "timeout is not a float or out of range";
    let seconds = LongDouble::parse(arg).ok_or_else(|| Error::err(INVALID))?;
    deadline(seconds.thousandfold_ceil(), now_ms)
}

/// Parses a timeout in milliseconds. Returns the deadline.
fn parse_timeout_ms(arg: &[u8], now_ms: u64) -> Result<Deadline, Error> {
    let ms = numbers::parse_i64(arg).ok_or(Error::TimeoutNotAnInteger)?;
    deadline(ms.into(), now_ms)
}

/// Converts a timeout to a deadline. Zero means no timeout. The deadline must fit into a signed
/// 64-bit integer.
fn deadline(timeout_ms: i128, now_ms: u64) -> Result<Deadline, Error> {
    let deadline_ms = timeout_ms.saturating_add(now_ms.into());
    match timeout_ms {
        ..0 => Err(Error::TimeoutNegative),
        0 => Ok(Deadline::Never),
        _ if deadline_ms > i64::MAX.into() => Err(Error::TimeoutOutOfRange),
        _ => Ok(Deadline::At(deadline_ms as u64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_in_seconds() {
        let parse =
            |text: &str| parse_timeout_s(text.as_bytes(), 1000).map_err(|error| error.to_string());
        for (text, ms) in [
            ("1", 2000),
            ("0.001", 1001),
            ("0.0001", 1001),
            ("0.07", 1070),
            ("1e3", 1_001_000),
            ("0x10", 17_000),
            ("9223372036854774", 9_223_372_036_854_775_000),
        ] {
            assert_eq!(parse(text), Ok(Deadline::At(ms)), "{text}");
        }
        // With extended doubles, -0.001 times 1000 is slightly greater than -1. It is rounded up to
        // 0.
        for text in ["0", "0.0", "-0", "-0.0005", "-0.001"] {
            assert_eq!(parse(text), Ok(Deadline::Never), "{text}");
        }
        for text in ["-1", "-0.0011", "-inf"] {
            assert_eq!(parse(text), Err("ERR timeout is negative".into()), "{text}");
        }
        for text in ["9223372036854775", "1e30", "inf"] {
            assert_eq!(parse(text), Err("ERR timeout is out of range".into()), "{text}");
        }
        for text in ["", "x", "1 ", " 1", "nan", "1e99999"] {
            let message = "ERR timeout is not a float or out of range";
            assert_eq!(parse(text), Err(message.into()), "{text}");
        }
    }

    #[test]
    fn timeouts_in_milliseconds() {
        let parse =
            |text: &str| parse_timeout_ms(text.as_bytes(), 1000).map_err(|error| error.to_string());
        assert_eq!(parse("1"), Ok(Deadline::At(1001)));
        assert_eq!(parse("0"), Ok(Deadline::Never));
        assert_eq!(parse("-1"), Err("ERR timeout is negative".into()));
        assert_eq!(parse("9223372036854775807"), Err("ERR timeout is out of range".into()));
        let message = "ERR timeout is not an integer or out of range";
        assert_eq!(parse("1.5"), Err(message.into()));
        assert_eq!(parse("9223372036854775808"), Err(message.into()));
    }
}
