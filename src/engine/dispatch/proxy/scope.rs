//! Determines which slots a request needs in proxy mode. Unlike on the regular port, even a request
//! without keys may need slots.
//!
//! The *proxy node*, which holds the client's connection, uses the [`Scope`] to route a request.
//! The node that runs it uses [`check`] to verify that it serves those slots. A *sharded* database
//! spreads its keys over all slots, whereas an unsharded one keeps them in a single slot.

use base::limits::SLOTS;
use base::numbers::parse_cursor;
use base::resp::{Args, Error};
use base::slots::{Slot, SlotFinder};
use clients::Client;
use clients::client::ClientFlags;
use clients::link::slots_digest;
use cluster::{Cluster, ClusterState, KeyPresence, RouteRequest};
use proxy::Merge;

use crate::core::group::client_transport;
use crate::core::{Actor, Core};
use crate::dispatch::command::{Command, DbReach, Flags};
use crate::dispatch::context::CallEnv;
use crate::dispatch::{Context, Table, keyspec, sharing};

/// How proxy mode routes a command. This is a typed form of the `request_policy` command tip,
/// except that commands about a single node, such as SLOWLOG, run on the proxy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// A command that accesses data goes to the owner of its slot. Others run on the proxy node.
    ByKeys,
    /// Like `ByKeys`, but keys in different slots are split into one sub-request per slot.
    Split(Merge),
    /// Like `Split`, for commands such as MGET whose reply has one element per key.
    SplitElements,
    /// The command must cover each slot of the database exactly once.
    AllSlots(Merge),
    /// Goes to the primaries that can be reached.
    AllPrimaries(Merge),
    /// Goes to the nodes that answer promptly.
    AllNodes(Merge),
    /// An administrative command, which succeeds only if it does on each of these nodes.
    Everywhere(NodeSet, Merge),
    /// The command runs on the proxy node, although the regular port routes it by its arguments.
    ProxyNode,
    /// HIMPORT SET: like `ByKeys`, and the upstream also gets the fieldset.
    UsesFieldset,
    /// Changes the fieldsets on the proxy node, even as part of a transaction that runs elsewhere.
    ChangesFieldsets,
    /// SCRIPT LOAD: like `AllNodes`, and the proxy node also caches the script.
    LoadsScript,
    /// The command has no keys, but needs a serving primary.
    AnyPrimary,
    /// SCAN or BLESS SCAN: goes to the owner of the slot that the cursor names.
    Scan {
        /// The index of the cursor among the arguments.
        cursor_at: u8,
        /// The value of COUNT if the request has none.
        default_count: u16,
    },
    Multi,
    Watch,
    Wait {
        is_on_disk: bool,
    },
    /// Runs on the owner of an unsharded database, in order with its writes, and otherwise on
    /// [`proxy::Proxy::publisher`].
    Publish,
    /// The command reads an index. In a sharded database, its handler fans out to all shards.
    Query,
    /// The command changes index definitions. It runs on the primary of [`sharing::slot_of_db`].
    Definition,
    /// The command is unavailable, because it would reveal that there are several nodes, or would
    /// silently do only part of its job.
    Refused,
}

/// The nodes that a command is sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeSet {
    All,
    /// All but those that the cluster has declared failed.
    Running,
    /// The primaries that own slots.
    Primaries,
    /// Both `Running` and `Primaries`, so that no key is left out.
    WithData,
}

/// The slots that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// None: the request does not access data.
    Node,
    /// Any slot will do, as for a script without keys.
    AnySlot,
    Slot(Slot),
    SeveralSlots,
    /// All slots or, for SCAN, the slots from the given one onward.
    Database(Option<Slot>),
}

/// The slot for [`Scope::AnySlot`].
pub(super) const ANY_SLOT: Slot = Slot(0);

impl Scope {
    pub fn of_command(core: &Core, db: usize, command: &Command, args: Args<'_>) -> Scope {
        if sharing::goes_to_cluster(command, args) {
            return Scope::Slot(sharing::SLOT);
        }

        // `Some` if all keys of the database are in one slot, which then replaces the scope below.
        let only_slot = core.keyspace.slot_of_db(db);
        let uses_data = Flags::WRITE | Flags::READONLY | Flags::RUNS_SCRIPT;
        let in_sharded_db = match command.policy {
            Policy::AllSlots(_)
                if command.databases() == DbReach::All && core.group().is_none() =>
            {
                return Scope::Database(None);
            }
            Policy::AllSlots(_) => Scope::Database(None),
            Policy::Scan { cursor_at, .. } => {
                // The low bits of a cursor are the slot at which the scan continues.
                let cursor = parse_cursor(args.at(cursor_at.into())).unwrap_or(0);
                Scope::Database(Some(Slot((cursor % SLOTS as u64) as u16)))
            }
            Policy::ProxyNode => return Scope::Node,
            Policy::Publish | Policy::AnyPrimary => Scope::AnySlot,
            Policy::Query => Scope::Node,
            Policy::Definition => Scope::Slot(sharing::SLOT),
            _ if command.is_routed() && only_slot.is_none() => {
                let mut finder = SlotFinder::default();
                let keys = keyspec::routed(command, args);
                let slots = keys.map(|index| Scope::Slot(finder.slot_of(args.at(index))));
                slots.fold(Scope::AnySlot, Scope::and)
            }
            _ if command.is_routed() || command.flags.intersects(uses_data) => Scope::AnySlot,
            _ => return Scope::Node,
        };
        only_slot.map_or(in_sharded_db, Scope::Slot)
    }

    /// Like [`Scope::of_command`], but considers the client's state: EXEC needs the slots of its
    /// queued commands, and both EXEC and WATCH need the slot of the keys already watched.
    pub fn of_request(
        core: &Core,
        client: &Client,
        table: &Table,
        command: &Command,
        args: Args<'_>,
    ) -> Scope {
        let scope_of = |command, args| Scope::of_command(core, client.db, command, args);
        let watched = client.watched_slot.map_or(Scope::Node, Scope::Slot);
        match &client.transaction {
            Some(open) if command.flags.contains(Flags::RUNS_QUEUE) => {
                let queue =
                    open.queue.iter().map(|(id, args)| scope_of(table.by_id(id).command, args));
                queue.fold(watched, Scope::and)
            }
            _ if command.policy == Policy::Watch => watched.and(scope_of(command, args)),
            _ => scope_of(command, args),
        }
    }

    /// Returns the smallest scope that covers both.
    fn and(self, other: Scope) -> Scope {
        match (self, other) {
            (Scope::Node, wider) | (wider, Scope::Node) => wider,
            (Scope::AnySlot, wider) | (wider, Scope::AnySlot) => wider,
            _ if self == other => self,
            _ => Scope::SeveralSlots,
        }
    }
}

/// Records the slot of the keys that WATCH is about to watch.
pub fn watch_slot(ctx: &mut Context<'_>) {
    if ctx.client.is_proxy_client() {
        ctx.client.watched_slot = Some(ctx.slot_of(&ctx.key(1)));
    }
}

/// Returns the error for a command that needs all shards but is nested in a transaction or script.
pub fn single_shard_error(command: &Command) -> Error {
    Error::err(format_args!(
        "'{}' would see only one shard, so it can't run in a transaction or a script",
        command.full_name
    ))
}

/// Whether a request without keys is sent to several nodes. A transaction or script runs on one
/// node, so it can't contain such a request.
pub(super) fn needs_other_nodes(command: &Command) -> bool {
    matches!(command.policy, Policy::AllNodes(_) | Policy::AllPrimaries(_) | Policy::Everywhere(..))
}

/// The gate for slots that a request needs beyond those of its keys. It runs before the slot gate.
#[inline(never)]
pub fn check(
    core: &Core,
    cluster: &Cluster,
    client: &Client,
    env: &CallEnv<'_>,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    if client.link().is_some_and(|link| link.slots.is_some()) {
        return check_all_slots(cluster, client);
    }
    let is_nested = matches!(env.unit.actor, Actor::Script(_))
        || (client.is(ClientFlags::MULTI) && !command.flags.contains(Flags::RUNS_IN_MULTI));

    let slot = match Scope::of_request(core, client, env.table, command, args) {
        Scope::Node if is_nested && needs_other_nodes(command) => {
            return Err(single_shard_error(command));
        }
        Scope::Node | Scope::SeveralSlots => return Ok(()),
        Scope::AnySlot if is_nested || command.policy == Policy::Publish => return Ok(()),
        Scope::AnySlot => ANY_SLOT,
        Scope::Database(_) if is_nested => return Err(single_shard_error(command)),
        Scope::Database(None) => return check_all_slots(cluster, client),
        Scope::Slot(slot) | Scope::Database(Some(slot)) => slot,
    };
    if cluster.routing().serves(slot) {
        return Ok(());
    }

    // During a key-by-key migration, leave the decision to the slot gate, which checks where the
    // keys are.
    let names_keys = command.is_routed() || command.flags.contains(Flags::RUNS_QUEUE);
    let migration_peer =
        cluster.slots().migrating_to(slot).or(cluster.slots().importing_from(slot));
    if names_keys && migration_peer.is_some() && core.keyspace.slot_of_db(client.db).is_none() {
        return Ok(());
    }

    let query = RouteRequest { write: true, ..RouteRequest::default() };
    let route = cluster.router().route(std::iter::once(slot), query, || KeyPresence::SPLIT);
    cluster.router().refusal(route, client_transport(client)).map_or(Ok(()), Err)
}

/// Checks that this node has all keys of exactly those slots that the proxy node expects it to
/// have. Otherwise a migrating slot could be counted twice or escape a flush.
fn check_all_slots(cluster: &Cluster, client: &Client) -> Result<(), Error> {
    let slots = cluster.slots();
    let expected = client.link().and_then(|link| link.slots);
    // A new owner has the keys of a slot before it may serve them.
    let serves_all = slots.owned_by(cluster.myself()) == Some(slots.stable());
    let has_no_moving_slot = serves_all && slots.importing().len() == 0;
    match cluster.routing().state() {
        ClusterState::Fail => Err(Error::ClusterDown),
        ClusterState::Ok
            if has_no_moving_slot && expected == Some(slots_digest(slots.stable())) =>
        {
            Ok(())
        }
        ClusterState::Ok => {
            Err(Error::Custom("CLUSTERDOWN A slot is moving between two nodes".into()))
        }
    }
}
