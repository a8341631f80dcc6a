//! Decides whether a request on the standalone port runs locally or is forwarded to the primary
//! that has its keys (the *upstream*).
//!
//! [`plan`] determines how the request would be forwarded, and [`decide`] turns that into a
//! [`Step`], which is to run it here if this node serves the slot. Forwarded requests collect in
//! the client's *batch*, and travel over connections called *links* ([`proxy`]).
//!
//! Before forwarding, the proxy node checks only that the request is well-formed and that the user
//! has permission. The upstream checks everything else, such as its memory limit and pauses.

use base::resp::{Args, Error};
use clients::Client;
use clients::client::{Blocked, ClientFlags};
use clients::feed_wire::FeedPosition;
use clients::interests::InterestsVersion;
use proxy::{BatchMode, Join, Merge, PollRule};

use super::Refused;
use super::publishing::request_publishes;
use super::scope::{ANY_SLOT, NodeSet, Policy, Scope, needs_other_nodes, single_shard_error};
use super::split::{self, ForwardPlan};
use crate::core::{Actor, Core};
use crate::dispatch::command::{Channels, Command, Flags, Group};
use crate::dispatch::execute::{self, Request, RequestOutcome};
use crate::dispatch::{Registered, Table, gates, permissions, sharing, transaction};

/// Forwards, queues or rejects a request. Returns `None` if it should instead run on this node,
/// like a request on the regular port.
#[inline]
pub(super) fn intercept(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    request: &Request<'_>,
) -> Option<RequestOutcome> {
    if core.proxy.has_open_batch(client) {
        return Some(join_batch(core, client, table, request));
    }

    let entry = request.entry?;
    let must_wait = if changes_subscriptions(entry.command) {
        core.proxy.await_own_messages(client)
    } else {
        client.awaits_feeds
    };
    if must_wait {
        return Some(postpone(core, client));
    }

    client.last_command = Some(entry.id);
    let step =
        check(core, client, entry, request).and_then(|()| decide(core, client, table, request));
    let publishes = matches!(step, Ok(Step::RunHere | Step::Forward(_)))
        && request_publishes(core, client, table, request);
    if publishes && core.proxy.await_subscribers(client) {
        return Some(postpone(core, client));
    }

    match step {
        Ok(Step::RunHere) => {
            if publishes && let Some(position) = *core.proxy.published(client) {
                core.with_clients(|clients, env| clients.order_messages_after(env, position));
            }
            return None;
        }
        Ok(Step::Queue) => transaction::queue(core, client, entry, request.args),
        Ok(Step::Forward(plan)) => split::add(core, client, table, request, plan),
        Ok(Step::Fail(error)) => {
            if entry.command.flags.contains(Flags::RUNS_QUEUE) {
                transaction::discard(core, client);
            }
            execute::reply_error(core, client, &error);
        }
        Err(error) => execute::refuse(core, client, Some(entry), &error),
    }

    if !core.proxy.has_open_batch(client) {
        core.proxy.follow_client(client, core.now.ms());
    }
    execute::end_request(client, Some(entry));
    Some(RequestOutcome::Done)
}

/// Adds a pipelined request to the open batch, even if its slot is local, to preserve ordering. A
/// request that cannot be pipelined, or that would fail, waits until the batch has finished.
#[inline]
fn join_batch(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    request: &Request,
) -> RequestOutcome {
    if let Some(entry) = request.entry
        && gates::check_form(core, client, Actor::Client, entry, request.args).is_ok()
        && permissions::permits(core, client, entry, request)
        && try_join(core, client, table, request)
    {
        client.last_command = Some(entry.id);
        return RequestOutcome::Done;
    }
    postpone(core, client)
}

/// Returns false, without changing anything, if a permitted request cannot join the open batch.
#[inline]
fn try_join(core: &mut Core, client: &mut Client, table: &Table, request: &Request) -> bool {
    let command = request.command();
    let in_transaction = client.is(ClientFlags::MULTI);
    let reply_later = |core: &mut Core, client: &Client, reply| {
        let batch = core.proxy.batch(client, BatchMode::Pipeline);
        batch.add_client_request(Join::Fixed(reply), client.reply.muted);
    };

    if matches!(command.policy, Policy::Multi) && !in_transaction {
        transaction::begin(core, client);
        reply_later(core, client, b"+OK\r\n");
        return true;
    }
    if in_transaction && !command.flags.contains(Flags::RUNS_QUEUE) {
        let is_queued = !command.flags.contains(Flags::RUNS_IN_MULTI)
            && check_queued(core, client, command, request.args).is_ok();
        if is_queued && let Some(entry) = request.entry {
            transaction::push(core, client, entry, request.args);
            reply_later(core, client, b"+QUEUED\r\n");
        }
        return is_queued;
    }

    let Ok(Some(plan)) = plan(core, client, table, request) else { return false };
    let batch = core.proxy.batch(client, BatchMode::Pipeline);
    let fits = plan.mode() == BatchMode::Pipeline && batch.is_cached == client.remembers_keys();
    let overtakes_subscribers = !batch.publishes
        && core.proxy.has_pending_subscriptions()
        && request_publishes(core, client, table, request);
    if !fits || overtakes_subscribers {
        return false;
    }

    split::add(core, client, table, request, plan);
    true
}

fn changes_subscriptions(command: &Command) -> bool {
    !matches!(command.channels, Channels::None | Channels::Publish)
}

/// Blocks the client until the proxy unblocks it. The request is then parsed again.
fn postpone(core: &mut Core, client: &mut Client) -> RequestOutcome {
    core.clients.set_blocked(client, Some(Blocked::Forwarded));
    RequestOutcome::Postponed
}

/// What to do with a request.
enum Step {
    RunHere,
    /// Queue it, because MULTI is open.
    Queue,
    Forward(ForwardPlan),
    /// An error from the command itself. Unlike a gate's error, it does not flag an open
    /// transaction as failed.
    Fail(Error),
}

/// Runs the gates (the checks that precede a command) that apply even to a forwarded request.
#[inline]
fn check(
    core: &mut Core,
    client: &Client,
    entry: &Registered,
    request: &Request<'_>,
) -> Result<(), Error> {
    gates::check_form(core, client, Actor::Client, entry, request.args)?;
    gates::check_user(core, client, Actor::Client, entry, request)?;
    gates::check_subscriber(client, entry)
}

/// Chooses the step for a request. An error refuses the request, as a gate would.
#[inline]
fn decide(core: &Core, client: &Client, table: &Table, request: &Request) -> Result<Step, Error> {
    let command = request.command();
    if client.is(ClientFlags::MULTI) {
        if !command.flags.contains(Flags::RUNS_IN_MULTI) {
            return check_queued(core, client, command, request.args).map(|()| Step::Queue);
        } else if matches!(command.policy, Policy::Watch) {
            return Ok(Step::Fail(Error::err(transaction::WATCH_IN_MULTI)));
        } else if command.flags.contains(Flags::RUNS_QUEUE) && client.is(ClientFlags::DIRTY_EXEC) {
            return Ok(Step::Fail(Error::ExecAbort));
        }
    }

    let serves = |slot| core.cluster.as_ref().is_some_and(|cluster| cluster.routing().serves(slot));
    let is_publisher = |cluster| core.proxy.publisher(cluster) == cluster.myself();
    // If the client's WATCH was forwarded, later WATCH and EXEC commands must follow it, even if
    // this node now serves the slot.
    let watches_elsewhere = || client.watched_slot.is_some() && !client.watches_keys();
    Ok(match plan(core, client, table, request) {
        Ok(None) => Step::RunHere,
        Ok(Some(plan @ ForwardPlan::Slot(_, BatchMode::Watch | BatchMode::WatchedExec)))
            if watches_elsewhere() =>
        {
            Step::Forward(plan)
        }
        Ok(Some(ForwardPlan::Slot(slot, _))) if serves(slot) => Step::RunHere,
        Ok(Some(ForwardPlan::AnySlot(_))) if serves(ANY_SLOT) => Step::RunHere,
        Ok(Some(ForwardPlan::Publish)) if core.cluster.as_deref().is_some_and(is_publisher) => {
            Step::RunHere
        }
        Ok(Some(plan)) => Step::Forward(plan),
        Err(error) => Step::Fail(error),
    })
}

/// Checks that a command may be queued in MULTI. The transaction may end up on a link, where every
/// command must produce exactly one reply and must not change the connection's state.
fn check_queued(core: &Core, client: &Client, command: &Command, args: Args) -> Result<(), Error> {
    let flags = command.flags;
    let changes_connection = (command.group == Group::Connection
        && flags.intersects(Flags::NOSCRIPT | Flags::SELECTS_DB))
        || changes_subscriptions(command);
    let needs_all_nodes = needs_other_nodes(command);

    if command.policy == Policy::Refused {
        Err(refused(command))
    } else if sharing::goes_to_cluster(command, args) {
        Err(Error::err(sharing::NOT_ALONE))
    } else if changes_connection || needs_all_nodes || flags.contains(Flags::PROTECTED) {
        Err(Error::err("Command not allowed inside a transaction on the standalone port"))
    } else if matches!(Scope::of_command(core, client.db, command, args), Scope::Database(_)) {
        Err(single_shard_error(command))
    } else {
        Ok(())
    }
}

fn refused(command: &Command) -> Error {
    Error::err(format_args!("'{}' is not available on the standalone port", command.full_name))
}

/// Determines how a request would be forwarded. Returns `None` if it concerns only this node.
#[inline]
fn plan(
    core: &Core,
    client: &Client,
    table: &Table,
    request: &Request,
) -> Result<Option<ForwardPlan>, Error> {
    let command = request.command();
    match &request.key {
        Some((_, key))
            if matches!(command.policy, Policy::ByKeys) && command.is_routed_by_one_key() =>
        {
            Ok(Some(ForwardPlan::Slot(
                core.keyspace.slot_of(client.db, key),
                mode_of(client, command),
            )))
        }
        _ => plan_by_scope(core, client, table, command, request.args),
    }
}

/// The general case of [`plan`], for any number of keys and any [`Policy`].
fn plan_by_scope(
    core: &Core,
    client: &Client,
    table: &Table,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<ForwardPlan>, Error> {
    // The requests of a batch share their fieldsets, so none may follow a change.
    let mode = match mode_of(client, command) {
        BatchMode::Pipeline if has_queued_fieldset_change(client, table) => BatchMode::Single,
        mode => mode,
    };

    Ok(Some(match (command.policy, Scope::of_request(core, client, table, command, args)) {
        (Policy::Refused, _) => return Err(refused(command)),
        (Policy::AllNodes(merge), _) => ForwardPlan::Poll(NodeSet::All, PollRule::Brief, merge),
        (Policy::LoadsScript, _) => {
            ForwardPlan::Poll(NodeSet::All, PollRule::Brief, Merge::OneSucceeded)
        }
        (Policy::AllPrimaries(merge), _) => {
            ForwardPlan::Poll(NodeSet::Primaries, PollRule::Patient, merge)
        }
        (Policy::Everywhere(nodes, merge), _) => {
            ForwardPlan::Poll(nodes, PollRule::Complete, merge)
        }
        (Policy::Wait { is_on_disk }, _) => ForwardPlan::Wait { is_on_disk },
        (_, Scope::Node) => return Ok(None),
        (_, Scope::Slot(slot)) => ForwardPlan::Slot(slot, mode),
        (Policy::Publish, Scope::AnySlot) => ForwardPlan::Publish,
        (_, Scope::AnySlot) => ForwardPlan::AnySlot(mode),
        (Policy::AllSlots(merge), _) => ForwardPlan::AllSlots(merge),
        (Policy::Scan { .. }, Scope::Database(Some(slot))) => ForwardPlan::Scan(slot),
        _ if split::can_split(command, args) => ForwardPlan::Split,
        _ if can_split_transaction(core, client, table) => ForwardPlan::SplitTransaction,
        (Policy::Split(_), _) => return Err(Error::WrongArity(command.full_name.into())),
        _ => return Err(cross_slot(core, client)),
    }))
}

fn has_queued_fieldset_change(client: &Client, table: &Table) -> bool {
    let Some(open) = &client.transaction else { return false };
    open.queue.iter().any(|(id, _)| table.by_id(id).command.policy == Policy::ChangesFieldsets)
}

/// Returns the kind of batch for a request that goes to a single slot.
#[inline]
fn mode_of(client: &Client, command: &Command) -> BatchMode {
    match &client.transaction {
        Some(_) if client.watched_slot.is_some() => BatchMode::WatchedExec,
        Some(_) => BatchMode::Pipeline,
        None if matches!(command.policy, Policy::Watch) => BatchMode::Watch,
        None if command.flags.contains(Flags::BLOCKING) => BatchMode::Blocking,
        None if matches!(command.policy, Policy::Query | Policy::Definition) => BatchMode::Slow,
        None if command.flags.contains(Flags::SHARES) => BatchMode::Slow,
        // SCRIPT KILL must not use a shared link, which may be the one running the busy script.
        None if command.flags.intersects(Flags::MOVES_KEYS | Flags::ALLOW_BUSY) => BatchMode::Slow,
        None => BatchMode::Pipeline,
    }
}

/// Returns true if the open transaction may be split by slot. Each of its commands must behave the
/// same outside a transaction as inside.
fn can_split_transaction(core: &Core, client: &Client, table: &Table) -> bool {
    let Some(open) = &client.transaction else { return false };
    let can_run_alone = |(id, args)| {
        let command: &Command = table.by_id(id).command;
        match Scope::of_command(core, client.db, command, args) {
            _ if command.flags.intersects(Flags::BLOCKING | Flags::MOVES_KEYS) => false,
            Scope::Slot(_) => command.is_routed(),
            Scope::Node => command.group == Group::Connection,
            Scope::SeveralSlots => split::can_split(command, args),
            Scope::AnySlot => matches!(command.policy, Policy::Publish),
            Scope::Database(_) => false,
        }
    };

    core.config.standalone_split_transactions
        && client.watched_slot.is_none()
        && open.queue.iter().all(can_run_alone)
}

/// Returns the CROSSSLOT error, with advice on how to avoid it.
fn cross_slot(core: &Core, client: &Client) -> Error {
    let mut way_out = format!("Use hash tags, or {}", super::unsharded_advice(core));
    let could_split = client.transaction.is_some() && client.watched_slot.is_none();
    if could_split && !core.config.standalone_split_transactions {
        way_out += ". If the transaction need not be atomic, set standalone-split-transactions yes";
    }
    Error::Custom(format!("{}. {way_out}", Error::CrossSlot).into())
}

/// Shows whether a request has published, or has changed what its client listens to.
#[derive(Clone, Copy)]
pub(super) struct FeedCounters {
    position: FeedPosition,
    interests: InterestsVersion,
}

impl FeedCounters {
    #[inline]
    pub fn of(core: &Core) -> FeedCounters {
        FeedCounters {
            position: core.clients.feeds.position(),
            interests: core.clients.interests.version(),
        }
    }
}

/// Updates the proxy's per-client state after a request has been executed on this node.
pub(super) fn after_local_run(
    core: &mut Core,
    client: &mut Client,
    request: &Request<'_>,
    before: FeedCounters,
) {
    let (Some(entry), Some(cluster)) = (request.entry, &core.cluster) else { return };
    if core.proxy.has_open_batch(client) {
        return;
    }

    let after = FeedCounters::of(core);
    if after.position != before.position {
        *core.proxy.published(client) = Some(after.position);
    }
    if after.interests != before.interests {
        core.proxy.await_feeds(client, after.interests.filters != before.interests.filters);
    }

    let may_write = Flags::WRITE | Flags::RUNS_SCRIPT | Flags::RUNS_QUEUE;
    if entry.command.flags.intersects(may_write) && cluster.me().is_primary() {
        core.proxy.note_local_write(client, cluster.myself());
    }
    core.proxy.follow_client(client, core.now.ms());
}

/// Forwards a request that was first tried on this node. Returns false if no other node can run it.
pub(super) fn forward_refused(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    Refused { entry, args, has_waited, .. }: Refused<'_>,
) -> bool {
    let request = Request::of_command(core, entry, args);
    let (slot, mode) = match plan(core, client, table, &request) {
        Ok(Some(ForwardPlan::Slot(slot, mode))) => (slot, mode),
        Ok(Some(ForwardPlan::AnySlot(mode))) => (ANY_SLOT, mode),
        Ok(Some(ForwardPlan::Publish)) => (ANY_SLOT, BatchMode::Pipeline),
        // Any node that is serving can coordinate the fan-out.
        Ok(None) if entry.command.policy == Policy::Query => (ANY_SLOT, BatchMode::Slow),
        _ => return false,
    };

    // A client that was blocked must stay blocked, but a `Pipeline` batch does not block its client
    // right away, so that more requests can join it.
    let mode = if has_waited && mode == BatchMode::Pipeline { BatchMode::Single } else { mode };
    split::add(core, client, table, &request, ForwardPlan::Slot(slot, mode));
    true
}
