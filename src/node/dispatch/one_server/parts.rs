//! Turns a request into the parts of a round.

use std::collections::BTreeMap;

use base::numbers::parse_i64;
use base::resp::{Args, write_command};
use base::slots::{Slot, SlotFinder};
use cluster::NodeIndex;
use scripting::digest;

use super::scope::{ANY_SLOT, Policy, Scope};
use crate::clients::client::{Awaited, Blocked, ClientFlags, Deadline};
use crate::clients::{Client, ClientId};
use crate::core::Core;
use crate::core::group::asker;
use crate::dispatch::command::{Command, Flags};
use crate::dispatch::execute::Request;
use crate::dispatch::{Context, Table, scripts, transaction};
use crate::forward::{Join, Merge, Mode, Round, Scan, Target};

/// The COUNT of a SCAN without this option.
const SCAN_COUNT: usize = 10;

/// How a request is forwarded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Plan {
    /// As it is, to the owner of a slot.
    Slot(Slot, Mode),
    Split,
    SplitTransaction,
    AllSlots(Merge),
    Scan(Slot),
    Poll {
        merge: Merge,
        asks_replicas: bool,
    },
    Wait {
        is_on_disk: bool,
    },
}

impl Plan {
    #[inline]
    pub fn mode(self) -> Mode {
        match self {
            Plan::Slot(_, mode) => mode,
            Plan::Split | Plan::SplitTransaction => Mode::Pipeline,
            Plan::AllSlots(_) => Mode::AllSlots,
            Plan::Scan(_) => Mode::Single,
            Plan::Poll { .. } => Mode::Poll,
            Plan::Wait { is_on_disk } => Mode::Wait { is_on_disk },
        }
    }
}

/// Adds a request to the client's round.
#[inline]
pub(super) fn add(core: &mut Core, client: &mut Client, table: &Table, it: &Request, plan: Plan) {
    let (command, args) = (it.command(), it.args);
    keep_script(core, command, args);
    let (targets, join) = match plan {
        Plan::Slot(slot, Mode::Transaction(_)) => return add_exec(core, client, table, args, slot),
        Plan::Slot(slot, mode) => return add_to_slot(core, client, it, slot, mode),
        Plan::SplitTransaction => return add_split_transaction(core, client, table),
        Plan::Split => {
            let round = round(core, client, Mode::Pipeline);
            let (_, join) = add_split(round, command, args);
            return round.add_call(join, client.reply.muted);
        }
        // Each attempt replaces this target.
        Plan::AllSlots(merge) => (vec![Target::Slot(ANY_SLOT)], Join::Merge(merge)),
        Plan::Scan(slot) => {
            let scan = Scan { request: args.to_owned(), count: scan_count(args) };
            (vec![Target::Slot(slot)], Join::Scan(Box::new(scan)))
        }
        Plan::Poll { merge, asks_replicas } => (nodes(core, asks_replicas), Join::Merge(merge)),
        Plan::Wait { .. } => (core.forwarding.begin_wait(client), Join::Merge(Merge::Min)),
    };
    let words: Vec<&[u8]> = args.iter_from(0).collect();
    let copies = Copies { words: &words, is_repeatable: is_repeatable(command, args), targets };
    copies.add(core, client, plan.mode(), join);
}

/// Blocks the client, unless further requests can join the round.
#[inline]
fn round<'c>(core: &'c mut Core, client: &mut Client, mode: Mode) -> &'c mut Round {
    if mode != Mode::Pipeline {
        if !client.is(ClientFlags::STANDALONE) {
            core.forwarding.note_own_ip(own_ip(client));
        }
        if !client.is_in_query() {
            core.clients.set_blocked(client, Some(Blocked::Forwarded));
        }
    }
    core.stats.forwarded_requests += 1;
    core.forwarding.round(client, mode)
}

/// The address for a link of this node to itself. A unix socket shows none.
fn own_ip(client: &Client) -> &str {
    let ip = asker(client).local_ip;
    if ip.is_empty() || client.is(ClientFlags::UNIX_SOCKET) { "127.0.0.1" } else { ip }
}

/// A second XREAD with `$` would miss the entries since the first.
#[inline]
fn is_repeatable(command: &Command, args: Args<'_>) -> bool {
    let flags = command.flags;
    let starts_now = flags.contains(Flags::BLOCKING) && args.iter_from(1).any(|arg| arg == b"$");
    let changes = Flags::WRITE | Flags::MAY_REPLICATE | Flags::SHARES | Flags::MOVES_CURSOR;
    !(flags.intersects(changes) || starts_now)
}

/// After EVAL, a client expects EVALSHA to work with keys on any shard. So the entry caches the
/// script, and later sends it to owners that do not have it.
#[inline]
fn keep_script(core: &mut Core, command: &Command, args: Args<'_>) {
    if command.flags.contains(Flags::RUNS_TEXT) {
        scripts::define(core, args.at(1));
    } else if command.policy == Policy::LoadsScript {
        scripts::define(core, args.at(2));
    }
}

#[inline]
fn write(round: &mut Round, command: &Command, args: Args<'_>, verbatim: Option<&[u8]>) {
    match verbatim {
        Some(bytes) => round.requests.extend_from_slice(bytes),
        None => write_command(&mut round.requests, args.iter_from(0)),
    }
    if command.flags.contains(Flags::RUNS_NAMED) {
        round.scripts.extend(digest::parse(args.at(1)));
    }
}

#[inline]
fn add_to_slot(core: &mut Core, client: &mut Client, it: &Request<'_>, slot: Slot, mode: Mode) {
    let (command, args) = (it.command(), it.args);
    let join = match command.policy {
        Policy::Publish => Join::Count(core.clients.pubsub().count_receivers(args.at(1))),
        _ => Join::Whole,
    };
    let continues_watch = mode == Mode::Watch && client.watched_slot.is_some();
    if mode == Mode::Watch {
        // A watch on this node cannot go on elsewhere, so its EXEC will reply null.
        client.unwatch(&mut core.keyspace);
        client.watched_slot = Some(slot);
    }
    let round = round(core, client, mode);
    let start = round.requests.len();
    round.continues_watch = continues_watch;
    round.is_query = command.policy == Policy::Query;
    write(round, command, args, it.verbatim);
    round.add_part(Target::Slot(slot), start, is_repeatable(command, args));
    round.add_call(join, client.reply.muted);
}

fn add_exec(core: &mut Core, client: &mut Client, table: &Table, exec: Args<'_>, slot: Slot) {
    let continues_watch = client.watched_slot.is_some();
    let open = transaction::take(core, client);
    let queue = || open.queue.iter().map(|(id, args)| (table.by_id(id).command, args));
    queue().for_each(|(command, args)| keep_script(core, command, args));
    let round = round(core, client, Mode::Transaction(queue().len()));
    round.continues_watch = continues_watch;
    queue().for_each(|(command, args)| write(round, command, args, None));
    write_command(&mut round.requests, exec.iter_from(0));
    let only_reads = queue().all(|(command, _)| command.flags.contains(Flags::READONLY));
    round.add_part(Target::Slot(slot), 0, only_reads);
    round.add_call(Join::Whole, client.reply.muted);
}

/// Whether a command can be split by slots. MSET needs a value for each key.
pub(super) fn can_split(command: &Command, args: Args<'_>) -> bool {
    matches!(command.policy, Policy::Split(_) | Policy::SplitElements)
        && (keys_end(command, args) - 1).is_multiple_of(command.legacy_range.step as usize)
}

/// Each part repeats the arguments from this index on, such as the path of JSON.MGET.
fn keys_end(command: &Command, args: Args<'_>) -> usize {
    args.len() + 1 - command.legacy_range.last.unsigned_abs() as usize
}

/// Adds a part for each slot. Returns their number and their join.
fn add_split(round: &mut Round, command: &Command, args: Args<'_>) -> (usize, Join) {
    let (step, mut finder) = (command.legacy_range.step as usize, SlotFinder::default());
    let (mut parts, mut indexes) = (Vec::new(), BTreeMap::new());
    let mut order = Vec::with_capacity(args.len() / step);
    for first in (1..keys_end(command, args)).step_by(step) {
        let slot = finder.slot_of(args.at(first));
        let index = *indexes.entry(slot).or_insert_with(|| {
            parts.push((slot, vec![args.at(0)]));
            parts.len() - 1
        });
        parts[index].1.extend(args.iter_from(first).take(step));
        order.push(index as u16);
    }
    for (slot, mut words) in parts {
        words.extend(args.iter_from(keys_end(command, args)));
        let start = round.requests.len();
        write_command(&mut round.requests, words.into_iter());
        round.add_part(Target::Slot(slot), start, is_repeatable(command, args));
    }
    match command.policy {
        Policy::Split(merge) => (indexes.len(), Join::Merge(merge)),
        _ => (indexes.len(), Join::Keys(order)),
    }
}

fn add_split_transaction(core: &mut Core, client: &mut Client, table: &Table) {
    let open = transaction::take(core, client);
    let queue = || open.queue.iter().map(|(id, args)| (table.by_id(id).command, args));
    queue().for_each(|(command, args)| keep_script(core, command, args));
    let scopes: Vec<_> = queue().map(|it| Scope::of_command(core, client.db, it.0, it.1)).collect();
    let (round, mut joins, mut slot) = (round(core, client, Mode::Pipeline), Vec::new(), ANY_SLOT);
    for ((command, args), scope) in queue().zip(scopes) {
        if scope == Scope::SeveralSlots {
            joins.push(add_split(round, command, args));
            continue;
        }
        // A command without keys, such as PUBLISH, follows the command before it.
        slot = if let Scope::Slot(own) = scope { own } else { slot };
        let start = round.requests.len();
        write(round, command, args, None);
        round.add_part(Target::Slot(slot), start, is_repeatable(command, args));
        joins.push((1, Join::Whole));
    }
    round.add_call(Join::Array(joins), client.reply.muted);
}

fn scan_count(args: Args<'_>) -> usize {
    let at = (2..args.len()).step_by(2).rfind(|&at| args.at(at).eq_ignore_ascii_case(b"COUNT"));
    at.and_then(|at| parse_i64(args.get(at + 1)?)?.try_into().ok()).unwrap_or(SCAN_COUNT)
}

/// The primaries with slots, or all nodes.
fn nodes(core: &Core, asks_replicas: bool) -> Vec<Target> {
    let cluster = core.cluster.as_deref().expect("the standalone port needs a cluster");
    let ours = cluster.nodes().iter().filter(|(_, node)| !node.ignores_messages());
    let asked = ours.filter(|&(index, _)| asks_replicas || cluster.routing().owns_slots(index));
    asked.map(|(index, _)| Target::Node(index)).collect()
}

/// The same request for several targets.
struct Copies<'a> {
    words: &'a [&'a [u8]],
    is_repeatable: bool,
    /// Without any, the request goes to the owner of the client's database.
    targets: Vec<Target>,
}

impl Copies<'_> {
    fn add(mut self, core: &mut Core, client: &mut Client, mode: Mode, join: Join) {
        if self.targets.is_empty() {
            self.targets
                .push(Target::Slot(core.keyspace.slot_of_db(client.db).unwrap_or(ANY_SLOT)));
        }
        let round = round(core, client, mode);
        write_command(&mut round.requests, self.words.iter().copied());
        self.targets.into_iter().for_each(|it| round.add_part(it, 0, self.is_repeatable));
        round.add_call(join, client.reply.muted);
    }
}

/// Replies to INFO with `text`, and with the section `Keyspace` of all primaries that answer.
pub fn forward_info(ctx: &mut Context<'_>, text: String) {
    let (words, targets) = (&[ctx.args.at(0), b"keyspace"], nodes(ctx.core, false));
    let copies = Copies { words, is_repeatable: true, targets };
    copies.add(ctx.core, ctx.client, Mode::Poll, Join::Info(text));
}

/// Sends the running query to all shards. Its handler runs again when their replies cover each
/// slot exactly once, or have an error.
pub fn gather(ctx: &mut Context<'_>) {
    ctx.keep(ctx.args.to_owned(), Deadline::Never, Awaited::Query);
    add_query(ctx, Mode::AllSlots, Target::Slot(ANY_SLOT), Join::Gather);
}

/// Lets another node answer the running query.
pub fn forward_to(ctx: &mut Context<'_>, node: NodeIndex) {
    add_query(ctx, Mode::Poll, Target::Node(node), Join::Whole);
}

fn add_query(ctx: &mut Context<'_>, mode: Mode, target: Target, join: Join) {
    let round = round(ctx.core, ctx.client, mode);
    round.is_query = true;
    write(round, ctx.command, ctx.args, None);
    round.add_part(target, 0, is_repeatable(ctx.command, ctx.args));
    round.add_call(join, ctx.client.reply.muted);
}

/// Sends CLIENT UNBLOCK to the node on which the client `id` waits. Returns false if there is none.
pub fn forward_unblock(ctx: &mut Context<'_>, id: ClientId) -> bool {
    let may_forward = ctx.client.is(ClientFlags::STANDALONE) && ctx.is_alone();
    let waits = |it: &&Client| may_forward && matches!(it.blocked, Some(Blocked::OnOwner));
    let waiting = ctx.core.clients.by_id(id).filter(waits);
    let Some((node, link)) = waiting.and_then(|it| ctx.core.forwarding.retire_link_of(it)) else {
        return false;
    };
    let (link, mut words) = (link.to_string(), ctx.args.iter_from(0).collect::<Vec<_>>());
    words[2] = link.as_bytes();
    let copies = Copies { words: &words, is_repeatable: true, targets: vec![Target::Node(node)] };
    copies.add(ctx.core, ctx.client, Mode::Poll, Join::Whole);
    true
}
