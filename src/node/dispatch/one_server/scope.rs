//! Which slots a request of the standalone port needs. Unlike on the ordinary port, a request
//! without keys may need slots, too.

use base::limits::SLOTS;
use base::numbers::parse_cursor;
use base::resp::{Args, Error};
use base::slots::{Slot, SlotFinder};
use cluster::{Census, Cluster, Query, State};

use crate::clients::Client;
use crate::clients::client::ClientFlags;
use crate::core::group::viewer;
use crate::core::{Actor, Core};
use crate::dispatch::command::{Command, Flags, Reach};
use crate::dispatch::context::CallEnv;
use crate::dispatch::{Context, Table, keyspec, sharing};
use crate::forward::{Merge, wire};

/// What the standalone port does with a command. This is the tip `request_policy` with types, but
/// commands about one node, such as SLOWLOG, stay at the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// A command that uses data goes to the owner of its slot. Any other runs at the entry.
    ByKeys,
    /// The same, but keys in several slots make a part for each slot.
    Split(Merge),
    /// The same for MGET, whose reply has an element for each key.
    SplitElements,
    /// The command concerns each slot of the database exactly once.
    AllSlots(Merge),
    AllPrimaries(Merge),
    AllNodes(Merge),
    /// The same for SCRIPT LOAD.
    LoadsScript,
    /// The command has no keys, but needs a serving primary.
    AnyPrimary,
    Scan,
    Watch,
    Wait {
        is_on_disk: bool,
    },
    Publish,
    /// The command reads an index. In a sharded database, its handler asks all shards.
    Query,
    /// The command changes definitions of indexes, on the primary of [`sharing::slot_of_db`].
    Definition,
    /// The command would show that there are several nodes, or would silently do less than it says.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// No data.
    Node,
    /// Any slot will do, as for a script without keys.
    AnySlot,
    Slot(Slot),
    SeveralSlots,
    /// All slots, or for SCAN the slots from this one on.
    Database(Option<Slot>),
}

/// The slot for [`Scope::AnySlot`].
pub(super) const ANY_SLOT: Slot = Slot(0);

impl Scope {
    pub fn of_command(core: &Core, db: usize, command: &Command, args: Args<'_>) -> Scope {
        if sharing::goes_to_cluster(command, args) {
            return Scope::Slot(sharing::SLOT);
        }
        let only_slot = core.keyspace.slot_of_db(db);
        let uses_data = Flags::WRITE | Flags::READONLY | Flags::RUNS_SCRIPT;
        let in_sharded_db = match command.policy {
            Policy::AllSlots(_) if command.databases() == Reach::All && core.group().is_none() => {
                return Scope::Database(None);
            }
            Policy::AllSlots(_) => Scope::Database(None),
            Policy::Scan => {
                let cursor = parse_cursor(args.at(1)).unwrap_or(0);
                Scope::Database(Some(Slot((cursor % SLOTS as u64) as u16)))
            }
            // In a group, messages travel in the primary's log.
            Policy::Publish if core.group().is_some() => Scope::AnySlot,
            Policy::AnyPrimary => Scope::AnySlot,
            Policy::Query => Scope::Node,
            Policy::Definition => Scope::Slot(sharing::SLOT),
            _ if command.is_routed() && only_slot.is_none() => {
                let (mut finder, keys) = (SlotFinder::default(), keyspec::routed(command, args));
                let slots = keys.map(|index| Scope::Slot(finder.slot_of(args.at(index))));
                slots.fold(Scope::AnySlot, Scope::and)
            }
            _ if command.is_routed() || command.flags.intersects(uses_data) => Scope::AnySlot,
            _ => return Scope::Node,
        };
        only_slot.map_or(in_sharded_db, Scope::Slot)
    }

    /// EXEC needs the slots of its queue. EXEC and WATCH also need the slot of the watched keys.
    pub fn of_request(
        core: &Core,
        client: &Client,
        table: &Table,
        command: &Command,
        args: Args<'_>,
    ) -> Scope {
        let of = |command, args| Scope::of_command(core, client.db, command, args);
        let watched = client.watched_slot.map_or(Scope::Node, Scope::Slot);
        match &client.transaction {
            Some(open) if command.flags.contains(Flags::RUNS_QUEUE) => {
                let queue = open.queue.iter().map(|(id, args)| of(table.by_id(id).command, args));
                queue.fold(watched, Scope::and)
            }
            _ if command.policy == Policy::Watch => watched.and(of(command, args)),
            _ => of(command, args),
        }
    }

    fn and(self, other: Scope) -> Scope {
        match (self, other) {
            (Scope::Node, wider) | (wider, Scope::Node) => wider,
            (Scope::AnySlot, wider) | (wider, Scope::AnySlot) => wider,
            _ if self == other => self,
            _ => Scope::SeveralSlots,
        }
    }
}

/// Notes the slot of the keys of a WATCH.
pub fn watch_slot(ctx: &mut Context<'_>) {
    if ctx.client.sees_one_server() {
        ctx.client.watched_slot = Some(ctx.slot_of(&ctx.key(1)));
    }
}

pub fn sees_one_shard(command: &Command) -> Error {
    Error::err(format_args!(
        "'{}' would see only one shard, so it can't run in a transaction or a script",
        command.full_name
    ))
}

/// The gate for what a request needs beyond its keys. It comes before the gate for slots.
#[inline(never)]
pub fn check(
    core: &Core,
    cluster: &Cluster,
    client: &Client,
    env: &CallEnv<'_>,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    if client.link.as_ref().is_some_and(|link| link.slots.is_some()) {
        return check_all_slots(cluster, client);
    }
    let is_nested = matches!(env.unit.actor, Actor::Script(_))
        || client.is(ClientFlags::MULTI) && !command.flags.contains(Flags::RUNS_IN_MULTI);
    let slot = match Scope::of_request(core, client, env.table, command, args) {
        Scope::Node | Scope::SeveralSlots => return Ok(()),
        Scope::AnySlot if is_nested => return Ok(()),
        Scope::AnySlot => ANY_SLOT,
        Scope::Database(_) if is_nested => return Err(sees_one_shard(command)),
        Scope::Database(None) => return check_all_slots(cluster, client),
        Scope::Slot(slot) | Scope::Database(Some(slot)) => slot,
    };
    if cluster.routing().serves(slot) {
        return Ok(());
    }
    // In a slot that moves key by key, the gate for slots looks for the named keys.
    let names_keys = command.is_routed() || command.flags.contains(Flags::RUNS_QUEUE);
    let is_open = cluster.slots().migrating_to(slot).or(cluster.slots().importing_from(slot));
    if names_keys && is_open.is_some() && core.keyspace.slot_of_db(client.db).is_none() {
        return Ok(());
    }
    let query = Query { write: true, ..Query::default() };
    let route = cluster.router().route(std::iter::once(slot), query, || Census::SPLIT);
    cluster.router().refusal(route, viewer(client)).map_or(Ok(()), Err)
}

/// Checks that this node has all keys of exactly the slots that the entry expects here. Otherwise a
/// slot that moves could be counted twice, or escape a flush.
fn check_all_slots(cluster: &Cluster, client: &Client) -> Result<(), Error> {
    let slots = cluster.slots();
    let expected = client.link.as_ref().and_then(|link| link.slots);
    // A new owner has the keys of a slot before it may serve them.
    let serves_all = slots.owned_by(cluster.myself()) == Some(slots.stable());
    let is_closed = serves_all && slots.importing().len() == 0;
    match cluster.routing().state() {
        State::Fail => Err(Error::ClusterDown),
        State::Ok if is_closed && expected == Some(wire::digest(slots.stable())) => Ok(()),
        State::Ok => Err(Error::Custom("CLUSTERDOWN A slot is moving between two nodes".into())),
    }
}
