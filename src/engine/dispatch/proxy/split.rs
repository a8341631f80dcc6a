//! Turns a client request into the sub-requests of a batch.
//!
//! A *batch* holds one client's forwarded requests ([`proxy`]). A request becomes one
//! *sub-request* for each slot or node (*upstream*) that it involves, and a [`Join`] that says how
//! to combine their replies. [`add`] does this for ordinary requests; the public functions at the
//! end are for handlers that forward a request themselves.

use std::collections::BTreeMap;

use base::numbers::parse_i64;
use base::resp::{Args, write_command};
use base::slots::{Slot, SlotFinder};
use clients::client::{Awaited, Blocked, ClientFlags, Deadline, Transaction};
use clients::{Client, ClientId, fieldsets};
use cluster::NodeIndex;
use proxy::wire::MULTI;
use proxy::{Batch, BatchMode, Join, Merge, PollRule, RequestTraits, ScanState, Target, node_name};
use scripting::digest;

use super::publishing::{command_publishes, request_publishes};
use super::scope::{ANY_SLOT, NodeSet, Policy, Scope};
use crate::core::Core;
use crate::core::group::sentinel_caller;
use crate::core::info::{self, Sections};
use crate::dispatch::command::{Command, Flags};
use crate::dispatch::execute::Request;
use crate::dispatch::{Context, Table, index_requests, scripts, transaction};

/// How a request is forwarded.
#[derive(Clone, Copy, Debug)]
pub(super) enum ForwardPlan {
    /// Unchanged, to the owner of the slot.
    Slot(Slot, BatchMode),
    /// Like `Slot`, for a request without keys in a sharded database.
    AnySlot(BatchMode),
    /// PUBLISH or SPUBLISH in a sharded database.
    Publish,
    /// As one sub-request per slot, as for MGET.
    Split,
    /// As the individual commands of a transaction that spans several slots.
    SplitTransaction,
    /// To all primaries, such that the replies cover each slot exactly once.
    AllSlots(Merge),
    /// SCAN, starting at this slot.
    Scan(Slot),
    /// To each of these nodes.
    Poll(NodeSet, PollRule, Merge),
    /// WAIT or WAITAOF, to the nodes that have executed the client's writes.
    Wait { is_on_disk: bool },
}

impl ForwardPlan {
    #[inline]
    pub fn mode(self) -> BatchMode {
        match self {
            ForwardPlan::Slot(_, mode) | ForwardPlan::AnySlot(mode) => mode,
            ForwardPlan::Publish | ForwardPlan::Split | ForwardPlan::SplitTransaction => {
                BatchMode::Pipeline
            }
            ForwardPlan::AllSlots(_) => BatchMode::AllSlots,
            ForwardPlan::Scan(_) => BatchMode::Single,
            ForwardPlan::Poll(_, rule, _) => BatchMode::Poll(rule),
            ForwardPlan::Wait { is_on_disk } => BatchMode::Wait { is_on_disk },
        }
    }
}

/// Adds a request to the client's batch.
#[inline]
pub(super) fn add(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    request: &Request,
    plan: ForwardPlan,
) {
    let command = request.command();
    let args = request.args;
    keep_script(core, command, args);

    let (targets, join) = match plan {
        ForwardPlan::Slot(..) | ForwardPlan::AnySlot(_) | ForwardPlan::Publish => {
            return add_whole(core, client, table, request, plan);
        }
        ForwardPlan::SplitTransaction => return add_split_transaction(core, client, table),
        ForwardPlan::Split => {
            let batch = batch(core, client, BatchMode::Pipeline);
            let (_, join) = add_split(batch, command, args);
            return batch.add_client_request(join, client.reply.muted);
        }
        // This target is a placeholder, which each attempt replaces with the current slot owners.
        ForwardPlan::AllSlots(merge) => (vec![Target::Slot(ANY_SLOT)], Join::Merge(merge)),
        ForwardPlan::Scan(slot) => {
            let scan = scan_state(command, args);
            (vec![Target::Slot(slot)], Join::Scan(Box::new(scan)))
        }
        ForwardPlan::Poll(set, rule, merge) => {
            let nodes = nodes(core, set);
            let join = match core.cluster.as_deref() {
                Some(cluster) if rule == PollRule::Complete => Join::Everywhere(
                    merge,
                    nodes.iter().map(|&node| node_name(cluster, node)).collect(),
                ),
                _ => Join::Merge(merge),
            };
            (nodes.into_iter().map(Target::Node).collect(), join)
        }
        ForwardPlan::Wait { .. } => (core.proxy.begin_wait(client), Join::Merge(Merge::Min)),
    };

    let words: Vec<&[u8]> = args.iter_from(0).collect();
    let fan_out = FanOut { words: &words, is_repeatable: is_repeatable(command, args), targets };
    fan_out.add(core, client, plan.mode(), join);
}

/// Returns the client's batch, and blocks the client unless more requests can join the batch.
#[inline]
fn batch<'c>(core: &'c mut Core, client: &mut Client, mode: BatchMode) -> &'c mut Batch {
    if mode != BatchMode::Pipeline {
        if !client.is_standalone() {
            core.proxy.note_own_ip(own_ip(client));
        }
        if !client.is_in_query() {
            core.clients.set_blocked(client, Some(Blocked::Forwarded));
        }
    }
    core.stats.forwarded_requests += 1;
    core.proxy.batch(client, mode)
}

/// Returns the address for this node's link to itself. A Unix socket client provides none.
pub fn own_ip(client: &Client) -> &str {
    let ip = sentinel_caller(client).local_ip;
    if ip.is_empty() || client.is(ClientFlags::UNIX_SOCKET) { "127.0.0.1" } else { ip }
}

/// Returns true if executing the command twice is harmless. XREAD with `$` does not qualify,
/// because a second run would miss the entries added since the first.
#[inline]
fn is_repeatable(command: &Command, args: Args<'_>) -> bool {
    let flags = command.flags;
    let starts_now = flags.contains(Flags::BLOCKING) && args.iter_from(1).any(|arg| arg == b"$");
    let changes = Flags::WRITE | Flags::MAY_REPLICATE | Flags::SHARES | Flags::MOVES_CURSOR;
    !(flags.intersects(changes) || starts_now)
}

/// The traits of a single command that has keys and does not publish.
#[inline]
fn traits_of(command: &Command, args: Args<'_>) -> RequestTraits {
    RequestTraits { is_repeatable: is_repeatable(command, args), ..RequestTraits::default() }
}

/// Caches the script of EVAL or SCRIPT LOAD on the proxy node. Clients expect a later EVALSHA to
/// work with keys on any shard, so the proxy node must be able to send the script to upstreams that
/// do not have it.
#[inline]
fn keep_script(core: &mut Core, command: &Command, args: Args<'_>) {
    if command.flags.contains(Flags::RUNS_TEXT) {
        scripts::define(core, args.at(1));
    } else if matches!(command.policy, Policy::LoadsScript) {
        scripts::define(core, args.at(2));
    }
}

/// Appends a request to the batch. `verbatim` is its original encoding, if that is available.
#[inline]
fn write(batch: &mut Batch, command: &Command, args: Args<'_>, verbatim: Option<&[u8]>) {
    match verbatim {
        Some(bytes) => batch.requests.extend_from_slice(bytes),
        None => write_command(&mut batch.requests, args.iter_from(0)),
    }
    batch.has_reads |= command.flags.intersects(Flags::READONLY | Flags::RUNS_SCRIPT);
    if command.flags.contains(Flags::RUNS_NAMED) {
        batch.scripts.extend(digest::parse(args.at(1)));
    }

    match command.policy {
        Policy::UsesFieldset => _ = batch.fieldsets.insert(args.at(fieldsets::NAME_INDEX).into()),
        Policy::ChangesFieldsets => batch.fieldset_changes.push(args.to_owned()),
        _ => {}
    }
}

/// Forwards a request unchanged to one node. For EXEC, that includes the whole transaction.
#[inline]
fn add_whole(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    request: &Request<'_>,
    plan: ForwardPlan,
) {
    let command = request.command();
    let mode = plan.mode();
    let target = match plan {
        ForwardPlan::Slot(slot, _) => Target::Slot(slot),
        ForwardPlan::Publish => Target::Publisher,
        _ => Target::Slot(ANY_SLOT),
    };
    let mut traits = RequestTraits {
        publishes: request_publishes(core, client, table, request),
        is_keyless: !matches!(plan, ForwardPlan::Slot(..)),
        ..traits_of(command, request.args)
    };

    let continues_watch =
        matches!(mode, BatchMode::Watch | BatchMode::WatchedExec) && client.watched_slot.is_some();
    if let ForwardPlan::Slot(slot, BatchMode::Watch) = plan {
        // A local watch cannot be moved to another node, so the EXEC will reply with null.
        client.unwatch(&mut core.keyspace);
        client.watched_slot = Some(slot);
    }
    let open = if client.is(ClientFlags::MULTI) {
        Some(take_transaction(core, client, table))
    } else {
        None
    };

    let batch = batch(core, client, mode);
    let start = batch.requests.len();
    batch.continues_watch = continues_watch;
    batch.is_query =
        matches!(command.policy, Policy::Query) && index_requests::uses_derived_index(command);
    if let Some(open) = &open {
        write_command(&mut batch.requests, [MULTI].into_iter());
        for (id, args) in open.queue.iter() {
            let queued = table.by_id(id).command;
            write(batch, queued, args, None);
            traits.is_repeatable &= queued.flags.contains(Flags::READONLY);
        }
        traits.queue_replies = 1 + open.queue.iter().len();
    }
    let adapted =
        if batch.is_query { index_requests::adapt(client, command, request.args) } else { None };
    match adapted {
        Some(adapted) => write(batch, command, adapted.args(), None),
        None => write(batch, command, request.args, request.verbatim),
    }
    batch.add_sub_request(target, start, traits);
    batch.add_client_request(Join::Whole, client.reply.muted);

    if let Some(ended) = open {
        transaction::keep_as_spare(core, ended);
    }
}

/// Ends the client's transaction in order to forward it, and caches its scripts.
fn take_transaction(core: &mut Core, client: &mut Client, table: &Table) -> Box<Transaction> {
    let open = transaction::take(core, client);
    for (id, args) in open.queue.iter() {
        keep_script(core, table.by_id(id).command, args);
    }
    open
}

/// Whether a command can be split by slots. MSET needs a value for each key.
pub(super) fn can_split(command: &Command, args: Args<'_>) -> bool {
    matches!(command.policy, Policy::Split(_) | Policy::SplitElements)
        && (keys_end(command, args) - 1).is_multiple_of(command.legacy_range.step as usize)
}

/// Returns the index after the last key. The key range of a splittable command is counted from the
/// end, where -1 is the last argument. Every sub-request repeats the remaining arguments, such as
/// the path of JSON.MGET.
fn keys_end(command: &Command, args: Args<'_>) -> usize {
    args.len() + 1 - command.legacy_range.last.unsigned_abs() as usize
}

/// Adds one sub-request per slot. Returns their number and how to join their replies.
fn add_split(batch: &mut Batch, command: &Command, args: Args<'_>) -> (usize, Join) {
    let step = command.legacy_range.step as usize;
    let mut finder = SlotFinder::default();

    // Group the keys by slot, remembering which sub-request each key went to.
    let mut sub_requests = Vec::new();
    let mut indexes = BTreeMap::new();
    let mut order = Vec::with_capacity(args.len() / step);
    for first in (1..keys_end(command, args)).step_by(step) {
        let slot = finder.slot_of(args.at(first));
        let index = *indexes.entry(slot).or_insert_with(|| {
            sub_requests.push((slot, vec![args.at(0)]));
            sub_requests.len() - 1
        });
        sub_requests[index].1.extend(args.iter_from(first).take(step));
        order.push(index as u16);
    }

    batch.has_reads |= command.flags.contains(Flags::READONLY);
    for (slot, mut words) in sub_requests {
        words.extend(args.iter_from(keys_end(command, args)));
        let start = batch.requests.len();
        write_command(&mut batch.requests, words.into_iter());
        batch.add_sub_request(Target::Slot(slot), start, traits_of(command, args));
    }

    match command.policy {
        Policy::Split(merge) => (indexes.len(), Join::Merge(merge)),
        _ => (indexes.len(), Join::Keys(order)),
    }
}

/// Forwards the commands of a cross-slot transaction individually, giving up atomicity.
fn add_split_transaction(core: &mut Core, client: &mut Client, table: &Table) {
    let open = take_transaction(core, client, table);
    let mut queue = Vec::new();
    for (id, args) in open.queue.iter() {
        let command = table.by_id(id).command;
        let scope = Scope::of_command(core, client.db, command, args);
        let traits = RequestTraits {
            publishes: command_publishes(core, command, args),
            is_keyless: scope == Scope::AnySlot,
            ..traits_of(command, args)
        };
        queue.push((command, args, scope, traits));
    }

    let batch = batch(core, client, BatchMode::Pipeline);
    let mut joins = Vec::new();
    let mut slot = ANY_SLOT;
    for (command, args, scope, traits) in queue {
        if scope == Scope::SeveralSlots {
            joins.push(add_split(batch, command, args));
            continue;
        }

        // A command without keys, such as PUBLISH, goes to the same slot as the previous one.
        if let Scope::Slot(command_slot) = scope {
            slot = command_slot;
        }
        let start = batch.requests.len();
        write(batch, command, args, None);
        batch.add_sub_request(Target::Slot(slot), start, traits);
        joins.push((1, Join::Whole));
    }
    batch.add_client_request(Join::Array(joins), client.reply.muted);
}

/// Returns the initial state of a command with [`Policy::Scan`].
fn scan_state(command: &Command, args: Args<'_>) -> ScanState {
    let Policy::Scan { cursor_at, default_count } = command.policy else {
        unreachable!("only this policy is planned as a scan")
    };

    // The options of both commands are pairs that begin at an even index. The last COUNT wins.
    let at = (2..args.len()).step_by(2).rfind(|&at| args.at(at).eq_ignore_ascii_case(b"COUNT"));
    let count = at.and_then(|at| parse_i64(args.get(at + 1)?)?.try_into().ok());
    ScanState {
        request: args.to_owned(),
        cursor_at: cursor_at.into(),
        count: count.unwrap_or(default_count.into()),
    }
}

/// Returns the nodes of a set. Redis and Valkey nodes are left out, because they accept no links.
fn nodes(core: &Core, set: NodeSet) -> Vec<NodeIndex> {
    let cluster = core.cluster.as_deref().expect("the standalone port needs a cluster");
    let mut nodes = Vec::new();
    for (index, node) in cluster.nodes().iter() {
        let owns_slots = cluster.routing().owns_slots(index);
        let is_in_set = match set {
            NodeSet::All => true,
            NodeSet::Running => !node.has_failed(),
            NodeSet::Primaries => owns_slots,
            NodeSet::WithData => owns_slots || !node.has_failed(),
        };
        if is_in_set && !node.in_handshake() && !node.ignores_messages() {
            nodes.push(index);
        }
    }
    nodes
}

/// The same request for several targets.
struct FanOut<'a> {
    words: &'a [&'a [u8]],
    is_repeatable: bool,
    /// If empty, the request goes to the owner of the client's database.
    targets: Vec<Target>,
}

impl FanOut<'_> {
    fn add(mut self, core: &mut Core, client: &mut Client, mode: BatchMode, join: Join) {
        if self.targets.is_empty() {
            self.targets
                .push(Target::Slot(core.keyspace.slot_of_db(client.db).unwrap_or(ANY_SLOT)));
        }

        let batch = batch(core, client, mode);
        write_command(&mut batch.requests, self.words.iter().copied());
        let traits =
            RequestTraits { is_repeatable: self.is_repeatable, ..RequestTraits::default() };
        for target in self.targets {
            batch.add_sub_request(target, 0, traits);
        }
        batch.add_client_request(join, client.reply.muted);
    }
}

/// Replies to INFO with the totals of all primaries. Returns false if no section has any.
pub fn forward_info(ctx: &mut Context<'_>, sections: Sections) -> bool {
    let mut words = vec![ctx.args.at(0)];
    for (section, name) in [
        (Sections::MEMORY, "memory"),
        (Sections::PERSISTENCE, "persistence"),
        (Sections::STATS, "stats"),
        (Sections::KEYSPACE, "keyspace"),
    ] {
        if sections.contains(section) {
            words.push(name.as_bytes());
        }
    }
    if words.len() == 1 {
        return false;
    }

    let join = Join::Info(info::text(ctx.core, sections, Some(ctx.client)));
    let targets = nodes(ctx.core, NodeSet::Primaries).into_iter().map(Target::Node).collect();
    let fan_out = FanOut { words: &words, is_repeatable: true, targets };
    fan_out.add(ctx.core, ctx.client, BatchMode::Poll(PollRule::Brief), join);
    true
}

/// Disconnects a client whose own CLIENT KILL has selected it, once it has the reply.
pub fn close_after_batch(core: &mut Core, id: ClientId) {
    if let Some(client) = core.clients.by_id(id) {
        core.proxy.close_after_batch(client);
    }
}

/// Fans the current query out to all shards. Its handler runs again once the replies cover each
/// slot exactly once, or contain an error. The shards get `extra_args` after the client's own.
///
/// Unless the request is a write, it is resent if a link breaks. That includes the read of a
/// cursor, because a shard notices if it gets that twice.
pub(crate) fn gather(ctx: &mut Context<'_>, extra_args: &[&[u8]]) {
    ctx.keep(ctx.args.to_owned(), Deadline::Never, Awaited::Query);

    let mut words: Vec<&[u8]> = ctx.args.iter_from(0).collect();
    words.extend(extra_args);
    let batch = batch(ctx.core, ctx.client, BatchMode::AllSlots);
    batch.is_query = true;
    batch.has_reads = ctx.command.flags.contains(Flags::READONLY);
    write_command(&mut batch.requests, words.into_iter());
    let traits = RequestTraits { is_repeatable: batch.has_reads, ..RequestTraits::default() };
    batch.add_sub_request(Target::Slot(ANY_SLOT), 0, traits);
    batch.add_client_request(Join::Gather, ctx.client.reply.muted);
}

/// Forwards the current query to `node`, whose reply goes to the client.
pub(crate) fn forward_to(ctx: &mut Context<'_>, node: NodeIndex) {
    let batch = batch(ctx.core, ctx.client, BatchMode::Poll(PollRule::Patient));
    batch.is_query = true;
    write(batch, ctx.command, ctx.args, None);
    batch.add_sub_request(Target::Node(node), 0, traits_of(ctx.command, ctx.args));
    batch.add_client_request(Join::Whole, ctx.client.reply.muted);
}

/// Forwards CLIENT UNBLOCK to the upstream on which client `id` is blocked, or to all nodes if that
/// client is not connected to this one. Returns false if the command must run here.
pub fn forward_unblock(ctx: &mut Context<'_>, id: ClientId) -> bool {
    if !ctx.client.is_proxy_client() || !ctx.is_alone() {
        return false;
    }

    let (nodes, remote_id) = match ctx.core.clients.by_id(id) {
        Some(client) if matches!(client.blocked, Some(Blocked::OnUpstream)) => {
            let Some((node, link)) = ctx.core.proxy.retire_link_of(client) else { return false };
            (vec![node], link)
        }
        None if ctx.client.is_standalone() => (nodes(ctx.core, NodeSet::Running), id.0),
        _ => return false,
    };

    let remote_id = (remote_id as i64).to_string();
    let mut words: Vec<_> = ctx.args.iter_from(0).collect();
    words[2] = remote_id.as_bytes();
    let targets = nodes.into_iter().map(Target::Node).collect();
    let fan_out = FanOut { words: &words, is_repeatable: true, targets };
    fan_out.add(ctx.core, ctx.client, BatchMode::Poll(PollRule::Patient), Join::Merge(Merge::Sum));
    true
}
