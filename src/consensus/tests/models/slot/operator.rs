//! The commands of an operator, who may send each to any primary at any time.

use redis_rust_consensus::slot_map::{Command, End, Keys, Peer, Route};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::faults::may_have_newest_copy;
use super::node::{Event, Key, Node};
use super::promises::{Forced, is_imported};
use super::steps::{Stop, attempt, delete_key};
use super::world::{REPLACED, Seat, State, World};

/// The shard that a node founds after RESET.
const FOUNDED: Id = 2;

#[derive(Clone, Copy, Debug)]
pub enum Order {
    Execute(Command<Id>),
    /// The demand of SETSLOT NODE on an importing node reaches the primary at that seat.
    Demand(Seat),
    FlushAll,
    Reset,
    /// FORGET of a shard that is alive. The node meets the shard again later.
    Forget(Id),
}

pub fn list(bounds: &Bounds, state: &State, seat: Seat) -> Vec<Order> {
    let node = state.node(seat);
    let mut commands = vec![Command::DelSlots, Command::SetStable, Command::SetNode(node.shard)];
    if matches!(node.route, Route::Unassigned | Route::Importing { owner: None, .. }) {
        commands.push(Command::AddSlots);
    }
    // Two shards that have forgotten each other take the slot in turns, until they meet again.
    let may_forget =
        bounds.allows(Extra::Forget) && !state.leaders().any(|(_, it)| it.has_noticed(node.shard));
    let mut orders = Vec::new();
    for &other in node.setting.peers.keys().filter(|&&other| !node.has_noticed(other)) {
        commands.push(Command::SetNode(other));
        commands.extend([Command::SetMigrating(other), Command::SetImporting(other)]);
        if may_forget && state.ended[Seat::from(other)].is_none() {
            orders.push(Order::Forget(other));
        }
    }
    orders.extend(commands.into_iter().map(Order::Execute));
    let owners = state.primaries().filter(|(_, it)| node.demands[Seat::from(it.shard)].is_some());
    orders.extend(owners.map(|(owner, _)| Order::Demand(owner)));
    // FLUSHALL is a write, and an export has paused all writes. It ends an import first.
    if node.log.key != Key::Absent && !node.is_spared && node.migration.is_none() {
        orders.push(Order::FlushAll);
    }
    let is_empty = node.log.key == Key::Absent || node.is_spared || node.is_arriving();
    let is_calm = state.nodes[REPLACED].is_none() && state.ended == [None; 3];
    if bounds.allows(Extra::Reset) && is_empty && is_calm {
        orders.push(Order::Reset);
    }
    orders
}

pub fn perform(world: &mut World, state: &mut State, seat: Seat, order: Order) -> Result<(), Stop> {
    state.budget.commands -= 1;
    let node = state.node(seat);
    // After a force, only the present states of the slot protect the key.
    state.history.is_excused |= state.history.forced != Forced::Never;
    match order {
        Order::Execute(command) => {
            let strands_key = strands_key(state, command) || ends_ask(&node, command);
            attempt(world, state, seat, Event::Execute(command))?;
            // After DELSLOTS, SETSLOT NODE gives the slot away without its keys.
            let leaves_keys = node.log.record.stamp().is_some() && state.node(seat).is_importing();
            if leaves_keys || strands_key && state.node(seat).log != node.log {
                state.history.waive();
            }
        }
        Order::Demand(owner) => {
            let questions = node.demands[Seat::from(state.node(owner).shard)].expect("a demand");
            if strands_key(state, Command::SetNode(node.shard)) {
                state.history.waive();
            }
            let event = Event::Questions { from: node.shard, questions, has_other_keys: false };
            world.apply(state, owner, event)?;
        }
        Order::FlushAll => flush(world, state, seat)?,
        Order::Reset => reset(world, state, seat),
        Order::Forget(shard) => {
            world.apply(state, seat, Event::Notice(shard, Some(End::Forgotten)))?;
            state.history.waive();
        }
    }
    Ok(())
}

/// Whether a command may end a key-by-key migration otherwise than in the shard that has the key.
/// As in Redis, the key is then out of reach until `redis-cli --cluster fix` moves it.
fn strands_key(state: &State, command: Command<Id>) -> bool {
    let mut importers = state.leaders().filter(|(_, node)| node.is_importing() && node.has_key());
    is_imported(state) && !importers.all(|(_, node)| command == Command::SetNode(node.shard))
}

/// Whether a command keeps a source from sending clients to the key that has left.
fn ends_ask(source: &Node, command: Command<Id>) -> bool {
    let has_left = source.log.record.migrating_to().is_some() && !source.has_key();
    has_left && [Command::SetStable, Command::SetNode(source.shard)].contains(&command)
}

fn flush(world: &mut World, state: &mut State, seat: Seat) -> Result<(), Stop> {
    let node = state.node(seat);
    let is_own = node.newest().is_some_and(|version| version.owner == node.shard);
    let is_live = match node.log.record.keys {
        Keys::Stamped { .. } => is_own && node.log.key == Key::Fresh,
        Keys::Unstamped | Keys::Importing { .. } => true,
        Keys::Discarded => false,
    };
    if is_live {
        delete_key(world, state, seat)?;
    } else {
        // Without members, the owner may lose its take, and then need this copy.
        state.history.is_excused |= !state.history.is_strict;
        world.write(state, seat, Key::Absent)?;
    }
    Ok(())
}

/// The node drops its map and its keys. The others forget its shard, and meet the new one.
fn reset(world: &mut World, state: &mut State, seat: Seat) {
    assert!(world.bounds.shards == FOUNDED, "RESET needs room for a third shard");
    if !world.bounds.has_members(seat as Id) || may_have_newest_copy(state, seat) {
        state.history.waive();
    }
    state.history.note_change_of(seat as Id);
    state.nodes[seat] = None;
    world.end(state, seat, End::Forgotten);
    world.found(state, FOUNDED);
}

/// What a node has yet to learn about the existence and the program of another shard.
pub fn news_about(state: &State, seat: Seat, shard: Id) -> Option<Event> {
    let (node, other) = (state.node(seat), Seat::from(shard));
    let peer = match (state.nodes[other], state.foreign[other]) {
        (_, Some(foreign)) => Some(foreign.as_peer()),
        (Some(_), None) => Some(Peer::Working),
        (None, None) => None,
    };
    if node.has_noticed(shard) != state.ended[other].is_some() {
        return Some(Event::Notice(shard, state.ended[other]));
    }
    let is_new = shard != node.shard && node.setting.peers.get(&shard).copied() != peer;
    if is_new { Some(Event::Meet(shard, peer?)) } else { None }
}
