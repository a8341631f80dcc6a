//! What must hold, and which losses the promise without members excuses.

use crate::Id;
use crate::bounds::{Bounds, Extra};
use crate::node::{Event, Key, Node};
use crate::slot_map::{End, Kind};
use crate::world::{REPLACED, Seat, State, World};

pub type Violation = &'static str;

/// No history within the bounds needs more versions.
const COUNT_MAX: u64 = 24;

/// What the checks must know about the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct History {
    /// Whether the promise for members applies: no force, and no fault in a shard without members.
    pub is_strict: bool,
    /// Whether a client has deleted the key. Then only its absence is right.
    pub is_deleted: bool,
    /// Whether something has happened that may lose the key.
    pub is_excused: bool,
    /// The number of elections. 2 stands for more, and for a restart or a force.
    pub elections: u8,
}

impl History {
    pub fn new(bounds: &Bounds) -> History {
        let is_strict = bounds.has_any_members();
        History { is_strict, is_deleted: false, is_excused: false, elections: 0 }
    }
}

fn require(condition: bool, violation: Violation) -> Result<(), Violation> {
    if condition { Ok(()) } else { Err(violation) }
}

/// Checks an event that has changed the node `old` at `seat`.
pub fn check_event(
    state: &mut State,
    seat: Seat,
    old: &Node,
    event: Event,
) -> Result<(), Violation> {
    let node = state.node(seat);
    let Some(newest) = node.newest() else { return Ok(()) };
    require(newest.count <= COUNT_MAX, "the versions never stop growing")?;
    let has_written = node.log.record.version != old.log.record.version;
    if seat == REPLACED {
        // A replaced primary that takes an empty slot will tell all copies to go.
        state.history.is_excused |= has_written && newest.kind == Kind::Take && !node.has_key();
    } else if let Some(gossip) = event.gossip() {
        let is_sole_winner = state.history.elections == 1 && old.term > 0 && old.is_serving();
        let is_from_before = gossip.terms.get(&old.shard) < Some(&old.term);
        let is_lost = newest.owner != old.shard && !has_written;
        require(!(is_sole_winner && is_from_before && is_lost), "an old move overrules a winner")?;
    }
    Ok(())
}

pub fn has_copy(state: &State) -> bool {
    state.leaders().any(|(_, node)| node.keeps_key())
}

/// Checks a state. Then a client writes wherever it can.
pub fn check(world: &mut World, state: &mut State) -> Result<(), Violation> {
    let History { is_strict, is_deleted, is_excused, .. } = state.history;
    require(is_deleted || is_excused || has_copy(state), "a rule deletes the last copy")?;
    if !is_strict {
        return Ok(());
    }
    let mut serving = state.primaries().filter(|(_, node)| node.is_serving());
    let Some((_, mut server)) = serving.next() else { return Ok(()) };
    require(serving.next().is_none(), "two primaries serve the slot")?;
    if let Some(to) = server.log.record.migrating_to()
        && let Some(target) = state.nodes[Seat::from(to)]
        && !server.has_key()
        && target.is_importing()
    {
        server = target;
    }
    let expected = if is_deleted { Key::Absent } else { Key::Fresh };
    require(server.log.key == expected, "a client misses an acknowledged write")?;
    world.outdate(state, Some(server.shard))
}

/// Checks a state in which the rules have nothing left to do.
pub fn check_rest(state: &State) -> Result<(), Violation> {
    let mut maps = state.leaders().map(|(_, node)| node.known);
    let version = maps.next().flatten().ok_or("at rest, a node has no map")?;
    require(maps.all(|it| it == Some(version)), "at rest, the nodes disagree")?;
    let owner = Seat::from(version.owner);
    let mut others = state.leaders().filter(|&(seat, _)| seat != owner);
    require(others.all(|(_, it)| it.log.record.stamp().is_none()), "at rest, a copy is hidden")?;
    // As in Redis, the slots of a forgotten shard wait for ADDSLOTS.
    if state.ended[owner] == Some(End::Forgotten) {
        return Ok(());
    }
    require(state.nodes[owner].is_some_and(|it| it.is_serving()), "at rest, nobody serves")?;
    // The operator who has opened a slot closes it.
    let has_key = state.node(owner).has_key() || is_imported(state);
    let is_needed = !state.history.is_excused && !state.history.is_deleted;
    require(has_key || !is_needed, "at rest, the owner lacks the key")
}

fn is_imported(state: &State) -> bool {
    state.leaders().any(|(_, node)| node.is_importing() && node.has_key())
}

/// Notes a fault that has just hit `shard`.
pub fn note_fault(bounds: &Bounds, state: &mut State, shard: Id) {
    state.history.is_strict &= bounds.has_members(shard);
    if !state.history.is_strict {
        let is_migration_lost = bounds.allows(Extra::Keys) && is_migrated_key_lost(state);
        state.history.is_excused |= is_migration_lost || are_all_copies_denied(state);
    }
}

/// MIGRATE is a write like any other. If the source has deleted the key and the target has lost it,
/// no older copy makes up for that.
fn is_migrated_key_lost(state: &State) -> bool {
    let copies = state.leaders().map(|(_, node)| (node.log.record.stamp(), node.has_key()));
    matches!(copies.max(), Some((Some(_), false))) && !is_imported(state)
}

/// A copy may come back after its shard has told a search that it has none. This is also true if no
/// copy is left.
fn are_all_copies_denied(state: &State) -> bool {
    let denials = state.leaders().fold(0, |all, (_, node)| all | node.denials);
    let mut copies = state.leaders().filter(|(_, node)| node.keeps_key());
    copies.all(|(seat, node)| denials & 1 << seat != 0 && node.log.record.stamp().is_some())
}
