//! The commands sent by `redis-cli --cluster fix` and `reshard`. The tool does not wait for gossip,
//! and can be stopped and restarted, so these commands may arrive in any order. None of them gives
//! up data, so the key must survive all of them.

use redis_rust_consensus::slot_map::{ShardRoute, SlotCommand};

use super::Id;
use super::node::Event;
use super::steps::{Stop, attempt};
use super::world::{Seat, State, World};

#[derive(Clone, Copy, Debug)]
pub enum Repair {
    /// DELSLOTS and ADDSLOTS in one transaction, on the node with the most keys.
    SetOwner,
    Execute(SlotCommand<Id>),
}

/// Whether all nodes name the same owner, without which the tool refuses to start resharding. A
/// server advances in the same event-loop iteration in which it hears a version, so the tool never
/// sees a node in between.
pub fn nodes_agree(state: &State, owner: Id) -> bool {
    state.leaders().filter(|(_, node)| node.shard != owner).all(|(_, node)| {
        let has_advanced =
            node.log.record.last_served_version().is_none() || node.questions != [None; 3];
        node.route == ShardRoute::Remote(owner) && has_advanced
    })
}

pub fn list(state: &State, seat: Seat) -> Vec<Repair> {
    let node = state.node(seat);
    let mut repairs = vec![Repair::SetOwner, Repair::Execute(SlotCommand::DelSlots)];
    for (_, other) in state.leaders().filter(|&(other, _)| other != seat) {
        let commands = [SlotCommand::SetNode(other.shard), SlotCommand::SetImporting(other.shard)];
        repairs.extend(commands.map(Repair::Execute));
        let is_source = other.route == ShardRoute::Migrating { to: node.shard };
        if is_source && other.is_serving() && !other.has_key() && node.is_importing() {
            repairs.push(Repair::Execute(SlotCommand::ForceAssign));
        }
    }
    repairs
}

pub fn perform(
    world: &mut World,
    state: &mut State,
    seat: Seat,
    repair: Repair,
) -> Result<(), Stop> {
    state.budget.repairs -= 1;
    state.history.waive();
    match repair {
        Repair::SetOwner => attempt(world, state, seat, Event::AddWithOtherKeys),
        Repair::Execute(command) => attempt(world, state, seat, Event::Execute(command)),
    }
}
