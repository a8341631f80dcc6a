//! The properties that must hold, and the situations in which losing the key is excused because no
//! guarantee applies.

use redis_rust_consensus::slot_map::{Leftovers, ShardEnd, ShardRoute, VersionKind};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::node::{Event, Key, Node, only};
use super::world::{REPLACED, Seat, State, World};

pub use crate::explore::Violation;

/// No run within the bounds needs more versions than this.
const COUNT_MAX: u64 = 24;

/// What the checks need to know about the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct History {
    /// Whether the guarantee of quorum mode applies: there has been no forced assignment, and no
    /// fault in a shard outside quorum mode.
    pub is_strict: bool,
    /// Whether a client has deleted the key, in which case it must be absent.
    pub is_deleted: bool,
    /// Whether something has happened that is allowed to lose the key.
    pub is_excused: bool,
    /// The number of elections, saturating at 2. A restart or a forced assignment also sets it to
    /// 2.
    pub elections: u8,
    pub forced: Forced,
}

/// Which shard must end up with the slot because of a forced assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Forced {
    Never,
    By(Id),
    /// That shard has since moved the slot or had a fault, or a second forced assignment has
    /// competed with the first.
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

    /// An operator has given up every guarantee except that the cluster eventually settles.
    pub fn waive(&mut self) {
        self.is_strict = false;
        self.is_excused = true;
        self.elections = 2;
        self.forced = Forced::Unknown;
    }

    /// Records that `shard` has had a fault, or has offered the slot to another shard.
    pub fn note_change_of(&mut self, shard: Id) {
        // After a forced assignment, the key is protected only by the slot's current states.
        self.is_excused |= self.forced != Forced::Never;
        if self.forced == Forced::By(shard) {
            self.forced = Forced::Unknown;
        }
    }
}

fn require(condition: bool, violation: Violation) -> Result<(), Violation> {
    if condition { Ok(()) } else { Err(violation) }
}

/// Checks an event that has changed the node at `seat` from its state `old`.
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
            VersionKind::TransferAccept if old.newest().is_none() => state.history.waive(),
            VersionKind::TransferAccept => note_force(state, seat),
            _ => state.history.note_change_of(node.shard),
        }
    }

    if seat == REPLACED {
        // A replaced primary that accepts an empty slot will release all other copies.
        state.history.is_excused |=
            has_written && newest.kind == VersionKind::TransferAccept && !node.has_key();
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

/// Records a forced assignment, which deletes the former owner's keys unless the slot is open
/// there.
fn note_force(state: &mut State, seat: Seat) {
    // A target that has been offered the slot counts as the former owner even before it accepts.
    let is_offered = |node: &Node| {
        let mut versions = state.sent.iter().filter_map(|news| only(&news.versions));
        versions.any(|sent| sent.owner == node.shard && Some(sent) >= node.log.record.version)
    };
    let is_open = |node: &Node| {
        node.is_importing() && !is_offered(node)
            || node.is_serving() && node.route != ShardRoute::Local
    };
    let survives =
        state.leaders().any(|(other, node)| node.has_key() && (other == seat || is_open(&node)));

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

/// Checks a state, and then lets a client write wherever the slot is served.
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

/// Checks a settled state, in which no rule has anything left to do.
pub fn check_rest(state: &State) -> Result<(), Violation> {
    let mut maps = state.leaders().map(|(_, node)| node.known);
    let Some(version) = maps.next().flatten() else {
        return require(state.history.is_excused, "at rest, no node has a map");
    };
    require(maps.all(|known| known == Some(version)), "at rest, the nodes disagree")?;

    let History { forced, is_excused, is_deleted, .. } = state.history;
    require(
        !matches!(forced, Forced::By(shard) if shard != version.owner),
        "at rest, a forced assignment is undone",
    )?;

    let owner = Seat::from(version.owner);
    let mut copies = state
        .leaders()
        .filter(|(seat, node)| *seat != owner && node.log.record.last_served_version().is_some());
    if is_abandoned(state, owner) {
        let is_foreign = state.foreign[owner].is_some();
        require(
            copies.all(|(_, node)| is_foreign && !node.has_key()),
            "at rest, a copy is hidden",
        )?;
        let mut foreign = state.foreign.iter().flatten();
        return require(
            foreign.all(|node| !node.own.claims),
            "at rest, a foreign claim is ignored",
        );
    }

    require(copies.next().is_none(), "at rest, a copy is hidden")?;
    check_service(state, version.owner)?;
    // Closing an open slot is up to the operator who opened it.
    let has_key = state.has_key(owner) || is_imported(state);
    require(has_key || is_excused || is_deleted, "at rest, the owner lacks the key")
}

/// As in Redis, a slot waits for ADDSLOTS after FORGET of its owner, and after DELSLOTS there.
fn is_abandoned(state: &State, owner: Seat) -> bool {
    state.ended[owner] == Some(ShardEnd::Forgotten)
        || state.nodes[owner].is_some_and(|node| node.is_primary && node.has_view())
        || state.foreign[owner].is_some_and(|foreign| !foreign.own.claims)
}

fn check_service(state: &State, owner: Id) -> Result<(), Violation> {
    for (_, node) in state.leaders() {
        let is_right = match node.route {
            ShardRoute::Remote(to) | ShardRoute::Importing { owner: Some(to), .. } => to == owner,
            _ => node.shard == owner,
        };
        require(is_right, "at rest, a node sends clients astray")?;
    }

    let mut owners = state.foreign.iter().flatten().map(|node| Some(node.owner()?.shard));
    require(owners.all(|shown| shown == Some(owner)), "at rest, a foreign node disagrees")?;
    let is_served = state.nodes[Seat::from(owner)].is_some_and(|node| node.is_serving());
    require(is_served || state.foreign[Seat::from(owner)].is_some(), "at rest, nobody serves")
}

pub fn is_imported(state: &State) -> bool {
    state.leaders().any(|(_, node)| node.is_importing() && node.has_key())
}

/// Notes a fault that has just hit `shard`.
pub fn note_fault(bounds: &Bounds, state: &mut State, shard: Id) {
    // A foreign source keeps no copy that a shard could fall back on after losing its log.
    state.history.is_excused |= bounds.is_mixed() && !bounds.has_members(shard);
    state.history.note_change_of(shard);
    state.history.is_strict &= bounds.has_members(shard);
    if !state.history.is_strict {
        let is_migration_lost = bounds.allows(Extra::Keys) && is_migrated_key_lost(state);
        state.history.is_excused |= is_migration_lost || are_all_copies_denied(state);
    }
}

/// MIGRATE is a write like any other: if the source has deleted the key and the target has lost it,
/// no older copy can make up for that.
fn is_migrated_key_lost(state: &State) -> bool {
    let copies =
        state.leaders().map(|(_, node)| (node.log.record.last_served_version(), node.has_key()));
    matches!(copies.max(), Some((Some(_), false))) && !is_imported(state)
}

/// Whether every remaining copy has reappeared only after its shard told an ownership recovery that
/// it had none. This is also true if no copy is left.
fn are_all_copies_denied(state: &State) -> bool {
    let denials = state.leaders().fold(0, |all, (_, node)| all | node.denials);
    let mut copies = state.leaders().filter(|(_, node)| node.keeps_key());
    copies.all(|(seat, node)| {
        denials & 1 << seat != 0 && node.log.record.last_served_version().is_some()
    })
}
