//! Operator commands, any of which may be sent to any primary at any time.

use redis_rust_consensus::slot_map::{CopyState, PeerShard, ShardEnd, ShardRoute, SlotCommand};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::faults::may_have_newest_copy;
use super::node::{Event, Key, Node};
use super::properties::{Forced, is_imported};
use super::steps::{Stop, attempt, delete_key};
use super::world::{REPLACED, Seat, State, World};

/// The new shard that a node is in after RESET.
const SHARD_AFTER_RESET: Id = 2;

#[derive(Clone, Copy, Debug)]
pub enum OperatorAction {
    Execute(SlotCommand<Id>),
    /// The transfer request caused by SETSLOT NODE on an importing node reaches the primary at that
    /// seat.
    RequestTransfer(Seat),
    FlushAll,
    Reset,
    /// FORGET of a shard that is alive. The node meets the shard again later.
    Forget(Id),
}

pub fn list(bounds: &Bounds, state: &State, seat: Seat) -> Vec<OperatorAction> {
    let node = state.node(seat);
    let mut commands =
        vec![SlotCommand::DelSlots, SlotCommand::SetStable, SlotCommand::SetNode(node.shard)];
    if matches!(node.route, ShardRoute::Unassigned | ShardRoute::Importing { owner: None, .. }) {
        commands.push(SlotCommand::AddSlots);
    }

    // Two shards that had forgotten each other would take the slot in turns until they met again.
    let is_forgotten = state.leaders().any(|(_, other)| other.has_noticed(node.shard));
    let may_forget = bounds.allows(Extra::Forget) && !is_forgotten;
    let mut actions = Vec::new();
    for &other in node.env.peers.keys().filter(|&&other| !node.has_noticed(other)) {
        commands.push(SlotCommand::SetNode(other));
        commands.extend([SlotCommand::SetMigrating(other), SlotCommand::SetImporting(other)]);
        if may_forget && state.ended[Seat::from(other)].is_none() {
            actions.push(OperatorAction::Forget(other));
        }
    }
    actions.extend(commands.into_iter().map(OperatorAction::Execute));

    let owners = state
        .primaries()
        .filter(|(_, owner)| node.transfer_requests[Seat::from(owner.shard)].is_some());
    actions.extend(owners.map(|(owner, _)| OperatorAction::RequestTransfer(owner)));

    // FLUSHALL cannot run during a migration: an export has paused all writes, and an import
    // would be aborted first.
    if node.log.key != Key::Absent && !node.is_spared && node.migration.is_none() {
        actions.push(OperatorAction::FlushAll);
    }
    let is_empty = node.log.key == Key::Absent || node.is_spared || node.is_arriving();
    let is_calm = state.nodes[REPLACED].is_none() && state.ended == [None; 3];
    if bounds.allows(Extra::Reset) && is_empty && is_calm {
        actions.push(OperatorAction::Reset);
    }
    actions
}

pub fn perform(
    world: &mut World,
    state: &mut State,
    seat: Seat,
    action: OperatorAction,
) -> Result<(), Stop> {
    state.budget.commands -= 1;
    let node = state.node(seat);
    // After a forced assignment, the key is protected only by the slot's current states.
    state.history.is_excused |= state.history.forced != Forced::Never;
    match action {
        OperatorAction::Execute(command) => {
            let strands_key = strands_key(state, command) || ends_ask(&node, command);
            attempt(world, state, seat, Event::Execute(command))?;
            // After DELSLOTS, SETSLOT NODE hands the slot over without its keys.
            let leaves_keys =
                node.log.record.last_served_version().is_some() && state.node(seat).is_importing();
            if leaves_keys || strands_key && state.node(seat).log != node.log {
                state.history.waive();
            }
        }
        OperatorAction::RequestTransfer(owner) => {
            let questions =
                node.transfer_requests[Seat::from(state.node(owner).shard)].expect("a request");
            if strands_key(state, SlotCommand::SetNode(node.shard)) {
                state.history.waive();
            }
            let event = Event::Questions { from: node.shard, questions, has_other_keys: false };
            world.apply(state, owner, event)?;
        }
        OperatorAction::FlushAll => flush(world, state, seat)?,
        OperatorAction::Reset => reset(world, state, seat),
        OperatorAction::Forget(shard) => {
            world.apply(state, seat, Event::Notice(shard, Some(ShardEnd::Forgotten)))?;
            state.history.waive();
        }
    }
    Ok(())
}

/// Whether a command may end a key-by-key migration in favor of a shard other than the one that has
/// the key. As in Redis, the key is then unreachable until `redis-cli --cluster fix` moves it.
fn strands_key(state: &State, command: SlotCommand<Id>) -> bool {
    let mut importers = state.leaders().filter(|(_, node)| node.is_importing() && node.has_key());
    is_imported(state) && !importers.all(|(_, node)| command == SlotCommand::SetNode(node.shard))
}

/// Whether a command stops a source from redirecting clients to the key that it has migrated.
fn ends_ask(source: &Node, command: SlotCommand<Id>) -> bool {
    let has_left = source.log.record.migrating_to().is_some() && !source.has_key();
    has_left && [SlotCommand::SetStable, SlotCommand::SetNode(source.shard)].contains(&command)
}

fn flush(world: &mut World, state: &mut State, seat: Seat) -> Result<(), Stop> {
    let node = state.node(seat);
    let is_own = node.newest().is_some_and(|version| version.owner == node.shard);
    let is_live = match node.log.record.keys {
        CopyState::Versioned { .. } => is_own && node.log.key == Key::Fresh,
        CopyState::Unversioned | CopyState::Importing { .. } => true,
        CopyState::Discarded => false,
    };
    if is_live {
        delete_key(world, state, seat)?;
    } else {
        // Outside quorum mode, the owner may lose its accept, and would then need this copy.
        state.history.is_excused |= !state.history.is_strict;
        world.write(state, seat, Key::Absent)?;
    }
    Ok(())
}

/// The node drops its map and its keys. The others forget its shard, and meet the new one.
fn reset(world: &mut World, state: &mut State, seat: Seat) {
    assert!(world.bounds.shards == SHARD_AFTER_RESET, "RESET needs room for a third shard");
    if !world.bounds.has_members(seat as Id) || may_have_newest_copy(state, seat) {
        state.history.waive();
    }
    state.history.note_change_of(seat as Id);
    state.nodes[seat] = None;
    world.end(state, seat, ShardEnd::Forgotten);
    world.start_shard(state, SHARD_AFTER_RESET);
}

/// The next thing that a node has yet to learn about whether another shard exists and whether it is
/// foreign.
pub fn news_about(state: &State, seat: Seat, shard: Id) -> Option<Event> {
    let node = state.node(seat);
    let other = Seat::from(shard);
    let peer = match (state.nodes[other], state.foreign[other]) {
        (_, Some(foreign)) => Some(foreign.as_peer()),
        (Some(_), None) => Some(PeerShard::Working),
        (None, None) => None,
    };
    if node.has_noticed(shard) != state.ended[other].is_some() {
        return Some(Event::Notice(shard, state.ended[other]));
    }
    let is_new = shard != node.shard && node.env.peers.get(&shard).copied() != peer;
    if is_new { Some(Event::Meet(shard, peer?)) } else { None }
}
