//! The commands of `redis-cli --cluster fix` and `reshard`. The tool does not wait for gossip, and
//! may be stopped and started again. So these commands come in any order. None of them gives data
//! up, so the key must survive them all.

use redis_rust_consensus::slot_map::{Command, Route};

use super::Id;
use super::node::Event;
use super::steps::{Stop, attempt};
use super::world::{Seat, State, World};

#[derive(Clone, Copy, Debug)]
pub enum Repair {
    /// DELSLOTS and ADDSLOTS in one transaction, on the node with the most keys.
    SetOwner,
    Execute(Command<Id>),
}

/// Whether all nodes name the same owner. Otherwise the tool refuses to begin a reshard. A
/// server advances in the turn in which it hears a version, so the tool never sees a node between.
pub fn nodes_agree(state: &State, owner: Id) -> bool {
    state.leaders().filter(|(_, node)| node.shard != owner).all(|(_, node)| {
        let has_advanced = node.log.record.stamp().is_none() || node.questions != [None; 3];
        node.route == Route::Remote(owner) && has_advanced
    })
}

pub fn list(state: &State, seat: Seat) -> Vec<Repair> {
    let node = state.node(seat);
    let mut repairs = vec![Repair::SetOwner, Repair::Execute(Command::DelSlots)];
    for (_, other) in state.leaders().filter(|&(other, _)| other != seat) {
        let commands = [Command::SetNode(other.shard), Command::SetImporting(other.shard)];
        repairs.extend(commands.map(Repair::Execute));
        let is_source = other.route == Route::Migrating { to: node.shard };
        if is_source && other.is_serving() && !other.has_key() && node.is_importing() {
            repairs.push(Repair::Execute(Command::Force));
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
