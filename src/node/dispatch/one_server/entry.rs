//! A request of a client of the standalone port. The entry checks only its form and the user's
//! rights. The owner checks the rest, such as its memory limit and its pauses.

use base::glob;
use base::resp::{Args, Error};

use super::Refused;
use super::parts::{self, Plan};
use super::scope::{ANY_SLOT, Policy, Scope, sees_one_shard};
use crate::clients::Client;
use crate::clients::client::{Blocked, ClientFlags};
use crate::core::{Actor, Core};
use crate::dispatch::command::{Channels, Command, Flags, Group};
use crate::dispatch::execute::{self, Outcome, Request};
use crate::dispatch::{Registered, Table, gates, rights, sharing, transaction};
use crate::forward::{Merge, Mode};

/// Returns `None` if the request runs on this node, like a request of the ordinary port.
#[inline]
pub(super) fn intercept(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    request: &Request<'_>,
) -> Option<Outcome> {
    if core.forwarding.has_round(client) {
        return Some(join_round(core, client, table, request));
    }
    let entry = request.entry?;
    client.last_command = Some(entry.id);
    match check(core, client, entry, request).and_then(|()| decide(core, client, table, request)) {
        Ok(Step::RunHere) if awaits_feeds(core, client, entry.command, request.args) => {
            return Some(postpone(core, client));
        }
        Ok(Step::RunHere) => return None,
        Ok(Step::Queue) => transaction::queue(core, client, entry, request.args),
        Ok(Step::Forward(plan)) => parts::add(core, client, table, request, plan),
        Ok(Step::Fail(error)) => {
            if entry.command.flags.contains(Flags::RUNS_QUEUE) {
                transaction::discard(core, client);
            }
            execute::reply_error(core, client, &error);
        }
        Err(error) => execute::refuse(core, client, Some(entry), &error),
    }
    if !core.forwarding.has_round(client) {
        core.forwarding.follow_client(client, core.now.ms());
    }
    execute::end_request(client, Some(entry));
    Some(Outcome::Done)
}

/// Adds a request to the open round, even if its slot is here. Any other request waits for the end
/// of the round, and so does an error.
#[inline]
fn join_round(core: &mut Core, client: &mut Client, table: &Table, request: &Request) -> Outcome {
    if let Some(entry) = request.entry
        && entry.command.arity_fits(request.args.len())
        && rights::permits(core, client, entry, request)
        && let Ok(Some(plan)) = plan(core, client, table, request)
        && plan.mode() == Mode::Pipeline
    {
        parts::add(core, client, table, request, plan);
        return Outcome::Done;
    }
    postpone(core, client)
}

fn postpone(core: &mut Core, client: &mut Client) -> Outcome {
    core.clients.set_blocked(client, Some(Blocked::Forwarded));
    Outcome::Postponed
}

enum Step {
    RunHere,
    Queue,
    Forward(Plan),
    /// An error of the command itself. Unlike that of a gate, it spoils no transaction.
    Fail(Error),
}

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

#[inline]
fn decide(core: &Core, client: &Client, table: &Table, request: &Request) -> Result<Step, Error> {
    let command = request.command();
    if client.is(ClientFlags::MULTI) {
        if !command.flags.contains(Flags::RUNS_IN_MULTI) {
            return check_queued(core, client, command, request.args).map(|()| Step::Queue);
        } else if command.policy == Policy::Watch {
            return Ok(Step::Fail(Error::err(transaction::WATCH_IN_MULTI)));
        } else if command.flags.contains(Flags::RUNS_QUEUE) && client.is(ClientFlags::DIRTY_EXEC) {
            return Ok(Step::Fail(Error::ExecAbort));
        }
    }
    let serves = |slot| core.cluster.as_ref().is_some_and(|it| it.routing().serves(slot));
    let watches_elsewhere = || client.watched_slot.is_some() && !client.watches_keys();
    Ok(match plan(core, client, table, request) {
        Ok(None) => Step::RunHere,
        Ok(Some(plan @ Plan::Slot(_, Mode::Watch | Mode::Transaction(_))))
            if watches_elsewhere() =>
        {
            Step::Forward(plan)
        }
        Ok(Some(Plan::Slot(slot, _))) if serves(slot) => Step::RunHere,
        Ok(Some(plan)) => Step::Forward(plan),
        Err(error) => Step::Fail(error),
    })
}

/// A transaction may run on a link. There, each command must have exactly one reply, and must not
/// change the connection.
fn check_queued(core: &Core, client: &Client, command: &Command, args: Args) -> Result<(), Error> {
    let flags = command.flags;
    let changes_connection = command.group == Group::Connection
        && flags.intersects(Flags::NOSCRIPT | Flags::SELECTS_DB)
        || !matches!(command.channels, Channels::None | Channels::Publish);
    let needs_all_nodes = matches!(command.policy, Policy::AllNodes(_) | Policy::AllPrimaries(_));
    if command.policy == Policy::Refused {
        Err(refused(command))
    } else if sharing::goes_to_cluster(command, args) {
        Err(Error::err(sharing::NOT_ALONE))
    } else if changes_connection || needs_all_nodes || flags.contains(Flags::PROTECTED) {
        Err(Error::err("Command not allowed inside a transaction on the standalone port"))
    } else if matches!(Scope::of_command(core, client.db, command, args), Scope::Database(_)) {
        Err(sees_one_shard(command))
    } else {
        Ok(())
    }
}

fn refused(command: &Command) -> Error {
    Error::err(format_args!("'{}' is not available on the standalone port", command.full_name))
}

/// Says how a request would be forwarded. Returns `None` for a request about the entry itself.
#[inline]
fn plan(core: &Core, client: &Client, table: &Table, it: &Request) -> Result<Option<Plan>, Error> {
    let command = it.command();
    match &it.key {
        Some((_, key)) if command.policy == Policy::ByKeys && command.is_routed_by_one_key() => {
            Ok(Some(Plan::Slot(core.keyspace.slot_of(client.db, key), mode_of(client, command))))
        }
        _ => plan_by_scope(core, client, table, command, it.args),
    }
}

fn plan_by_scope(
    core: &Core,
    client: &Client,
    table: &Table,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<Plan>, Error> {
    let mode = mode_of(client, command);
    Ok(Some(match (command.policy, Scope::of_request(core, client, table, command, args)) {
        (Policy::Refused, _) => return Err(refused(command)),
        (Policy::AllNodes(merge), _) => Plan::Poll { merge, asks_replicas: true },
        (Policy::LoadsScript, _) => Plan::Poll { merge: Merge::AllSucceeded, asks_replicas: true },
        (Policy::AllPrimaries(merge), _) => Plan::Poll { merge, asks_replicas: false },
        (Policy::Wait { is_on_disk }, _) => Plan::Wait { is_on_disk },
        (_, Scope::Node) => return Ok(None),
        (_, Scope::Slot(slot)) => Plan::Slot(slot, mode),
        (_, Scope::AnySlot) if mode == Mode::Pipeline => Plan::Slot(ANY_SLOT, Mode::Single),
        (_, Scope::AnySlot) => Plan::Slot(ANY_SLOT, mode),
        (Policy::AllSlots(merge), _) => Plan::AllSlots(merge),
        (Policy::Scan, Scope::Database(Some(slot))) => Plan::Scan(slot),
        _ if parts::can_split(command, args) => Plan::Split,
        _ if can_split_transaction(core, client, table) => Plan::SplitTransaction,
        (Policy::Split(_), _) => return Err(Error::WrongArity(command.full_name.into())),
        _ => return Err(cross_slot(core)),
    }))
}

#[inline]
fn mode_of(client: &Client, command: &Command) -> Mode {
    match &client.transaction {
        Some(open) => Mode::Transaction(open.queue.iter().len()),
        None if command.policy == Policy::Watch => Mode::Watch,
        None if command.flags.contains(Flags::BLOCKING) => Mode::Blocking,
        None if matches!(command.policy, Policy::Query | Policy::Definition) => Mode::Slow,
        None if command.flags.contains(Flags::SHARES) => Mode::Slow,
        // A shared link may be the one that runs the busy script.
        None if command.flags.intersects(Flags::MOVES_KEYS | Flags::ALLOW_BUSY) => Mode::Slow,
        None => Mode::Pipeline,
    }
}

/// Outside its transaction, a command must do the same as inside.
fn can_split_transaction(core: &Core, client: &Client, table: &Table) -> bool {
    let Some(open) = &client.transaction else { return false };
    let can_run_alone = |(id, args)| {
        let command: &Command = table.by_id(id).command;
        match Scope::of_command(core, client.db, command, args) {
            _ if command.flags.intersects(Flags::BLOCKING | Flags::MOVES_KEYS) => false,
            Scope::Slot(_) => command.is_routed(),
            Scope::Node => command.policy == Policy::Publish || command.group == Group::Connection,
            Scope::SeveralSlots => parts::can_split(command, args),
            Scope::AnySlot | Scope::Database(_) => false,
        }
    };
    core.config.standalone_split_transactions
        && client.watched_slot.is_none()
        && open.queue.iter().all(can_run_alone)
}

fn cross_slot(core: &Core) -> Error {
    let first = core.keyspace.ordinary_databases();
    let way_out = format!("Use hash tags, or an unsharded database ({first} or above)");
    Error::Custom(format!("{}. {way_out}", Error::CrossSlot).into())
}

/// Whether a client begins to subscribe to keyspace events, which come from all nodes.
fn awaits_feeds(core: &mut Core, client: &Client, command: &Command, args: Args<'_>) -> bool {
    const PREFIXES: [&[u8]; 2] = [b"__key", b"__subkey"];
    let has_events = |name: &[u8]| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let may_have_events = |pattern: &[u8]| {
        let literal = glob::literal_prefix(pattern);
        has_events(literal) || PREFIXES.iter().any(|prefix| prefix.starts_with(literal))
    };
    let wants_events = match command.channels {
        Channels::Subscribe => args.iter_from(1).any(has_events),
        Channels::SubscribePatterns => args.iter_from(1).any(may_have_events),
        Channels::None | Channels::Publish | Channels::Unsubscribe => false,
    };
    wants_events && core.forwarding.await_feeds(client)
}

pub(super) fn after_local_run(core: &mut Core, client: &mut Client, request: &Request<'_>) {
    let (Some(entry), Some(cluster)) = (request.entry, &core.cluster) else { return };
    if core.forwarding.has_round(client) {
        return;
    }
    let may_write = Flags::WRITE | Flags::RUNS_SCRIPT | Flags::RUNS_QUEUE;
    if entry.command.flags.intersects(may_write) && cluster.me().is_primary() {
        core.forwarding.note_local_write(client, cluster.myself());
    }
    core.forwarding.follow_client(client, core.now.ms());
}

/// Forwards a request that has begun on this node. Returns false if no other node can run it.
pub(super) fn forward_refused(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    Refused { entry, args, has_waited, .. }: Refused<'_>,
) -> bool {
    let request = Request::of_command(core, entry, args);
    let (slot, mode) = match plan(core, client, table, &request) {
        Ok(Some(Plan::Slot(slot, mode))) => (slot, mode),
        // Any serving node can ask the shards.
        Ok(None) if entry.command.policy == Policy::Query => (ANY_SLOT, Mode::Slow),
        _ => return false,
    };
    // The client of a command that has waited must stay blocked.
    let mode = if has_waited && mode == Mode::Pipeline { Mode::Single } else { mode };
    parts::add(core, client, table, &request, Plan::Slot(slot, mode));
    true
}
