//! What must hold, and which losses the promise without members excuses.

use redis_rust_consensus::slot_map::{End, Kind, Leftovers, Route};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::node::{Event, Key, Node, only};
use super::world::{REPLACED, Seat, State, World};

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
    pub forced: Forced,
}

/// Which shard must have the slot in the end, because of a force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Forced {
    Never,
    By(Id),
    /// The forcing shard has moved the slot or had a fault, or a second force has competed.
    Unknown,
}

impl History {
    pub fn new(bounds: &Bounds) -> History {
        let is_strict = bounds.has_any_members() && !bounds.begins_foreign(0);
        // A failover between config epochs may undo a move, as in Redis.
        let elections = if bounds.is_mixed() { 2 } else { 0 };
        History {
            is_strict,
            is_deleted: false,
            is_excused: false,
            elections,
            forced: Forced::Never,
        }
    }

    /// An operator has given up all promises, but for one: the cluster comes to rest.
    pub fn waive(&mut self) {
        (self.is_strict, self.is_excused) = (false, true);
        (self.elections, self.forced) = (2, Forced::Unknown);
    }

    /// `shard` has had a fault, or has given the slot away.
    pub fn note_change_of(&mut self, shard: Id) {
        // After a force, only the present states of the slot protect the key.
        self.is_excused |= self.forced != Forced::Never;
        if self.forced == Forced::By(shard) {
            self.forced = Forced::Unknown;
        }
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
    if has_written && matches!(event, Event::Execute(_) | Event::Questions { .. }) {
        match newest.kind {
            // Two first versions are ordered by chance, like two claims with one config epoch.
            Kind::Take if old.newest().is_none() => state.history.waive(),
            Kind::Take => note_force(state, seat),
            _ => state.history.note_change_of(node.shard),
        }
    }
    if seat == REPLACED {
        // A replaced primary that takes an empty slot will tell all copies to go.
        state.history.is_excused |= has_written && newest.kind == Kind::Take && !node.has_key();
    } else if let Some(gossip) = event.gossip() {
        let is_sole_winner = state.history.elections == 1 && old.term > 0 && old.is_serving();
        let is_from_before = gossip.terms.of(old.shard) < old.term;
        let is_lost = newest.owner != old.shard && !has_written;
        require(!(is_sole_winner && is_from_before && is_lost), "an old move overrules a winner")?;
    }
    Ok(())
}

/// Checks a node that has just won with a key from its former shard. The loss of its shard's log
/// excuses the loss of that key in [`check`], so the rule that discards it has its own check.
pub fn check_leftovers(node: &Node, leftovers: Leftovers<Id>) -> Result<(), Violation> {
    let owner = node.known.map(|version| version.owner);
    let is_expendable = match leftovers {
        Leftovers::ReplicatedFrom(former) => owner == Some(former),
        Leftovers::Abandoned => owner != Some(node.shard),
    };
    require(is_expendable || node.has_key(), "a winner discards what may be the only copy")
}

/// A force deletes the keys of the former owner, unless the slot is open there.
fn note_force(state: &mut State, seat: Seat) {
    // A target that has been given the slot is the former owner, even before its take.
    let is_given = |node: &Node| {
        let mut versions = state.sent.iter().filter_map(|news| only(&news.versions));
        versions.any(|it| it.owner == node.shard && Some(it) >= node.log.record.version)
    };
    let is_open = |node: &Node| {
        node.is_importing() && !is_given(node) || node.is_serving() && node.route != Route::Local
    };
    let survives =
        state.leaders().any(|(it, node)| node.has_key() && (it == seat || is_open(&node)));
    let History { forced, is_excused, .. } = state.history;
    let is_mixed = state.foreign != [None; 3];
    state.history.waive();
    if forced == Forced::Never && seat != REPLACED {
        state.history.is_excused = is_excused || !survives;
        if !is_mixed && state.ended == [None; 3] {
            state.history.forced = Forced::By(seat as Id);
        }
    }
}

pub fn has_copy(state: &State) -> bool {
    state.leaders().any(|(_, node)| node.keeps_key())
        || state.foreign.iter().flatten().any(|foreign| foreign.key != Key::Absent)
}

/// Checks a state. Then a client writes wherever it can.
pub fn check(world: &mut World, state: &mut State) -> Result<(), Violation> {
    let History { is_strict, is_deleted, is_excused, .. } = state.history;
    require(is_deleted || is_excused || has_copy(state), "a rule deletes the last copy")?;
    if world.bounds.budget.repairs > 0 {
        require(state.leaders().any(|(_, node)| node.has_key()), "redis-cli loses the key")?;
    }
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
    let Some(version) = maps.next().flatten() else {
        return require(state.history.is_excused, "at rest, no node has a map");
    };
    require(maps.all(|it| it == Some(version)), "at rest, the nodes disagree")?;
    let History { forced, is_excused, is_deleted, .. } = state.history;
    require(
        !matches!(forced, Forced::By(it) if it != version.owner),
        "at rest, a force is undone",
    )?;
    let owner = Seat::from(version.owner);
    let mut copies =
        state.leaders().filter(|(it, node)| *it != owner && node.log.record.stamp().is_some());
    if is_abandoned(state, owner) {
        let is_foreign = state.foreign[owner].is_some();
        require(copies.all(|(_, it)| is_foreign && !it.has_key()), "at rest, a copy is hidden")?;
        let mut foreign = state.foreign.iter().flatten();
        return require(foreign.all(|it| !it.own.claims), "at rest, a foreign claim is ignored");
    }
    require(copies.next().is_none(), "at rest, a copy is hidden")?;
    check_service(state, version.owner)?;
    // The operator who has opened a slot closes it.
    let has_key = state.has_key(owner) || is_imported(state);
    require(has_key || is_excused || is_deleted, "at rest, the owner lacks the key")
}

/// As in Redis, a slot waits for ADDSLOTS after FORGET of its owner, and after DELSLOTS there.
fn is_abandoned(state: &State, owner: Seat) -> bool {
    state.ended[owner] == Some(End::Forgotten)
        || state.nodes[owner].is_some_and(|node| node.is_primary && node.has_view())
        || state.foreign[owner].is_some_and(|foreign| !foreign.own.claims)
}

fn check_service(state: &State, owner: Id) -> Result<(), Violation> {
    for (_, node) in state.leaders() {
        let is_right = match node.route {
            Route::Remote(to) | Route::Importing { owner: Some(to), .. } => to == owner,
            _ => node.shard == owner,
        };
        require(is_right, "at rest, a node sends clients astray")?;
    }
    let mut tables = state.foreign.iter().flatten().map(|it| it.owner().map(|it| it.shard));
    require(tables.all(|it| it == Some(owner)), "at rest, a foreign node disagrees")?;
    let is_served = state.nodes[Seat::from(owner)].is_some_and(|node| node.is_serving());
    require(is_served || state.foreign[Seat::from(owner)].is_some(), "at rest, nobody serves")
}

pub fn is_imported(state: &State) -> bool {
    state.leaders().any(|(_, node)| node.is_importing() && node.has_key())
}

/// Notes a fault that has just hit `shard`.
pub fn note_fault(bounds: &Bounds, state: &mut State, shard: Id) {
    // A foreign primary keeps no copy for a shard that loses its log.
    state.history.is_excused |= bounds.is_mixed() && !bounds.has_members(shard);
    state.history.note_change_of(shard);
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
