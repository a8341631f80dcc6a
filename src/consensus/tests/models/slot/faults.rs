//! Failovers, restarts, forced assignments and lost shards.

use redis_rust_consensus::slot_map::{CopyState, Leftovers, ShardEnd, SlotCommand};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::foreign::{new_epoch, note_new_epoch};
use super::messages::Late;
use super::node::{Announcement, Event, Key, Log, only};
use super::properties::{check_leftovers, note_fault};
use super::steps::{Stop, attempt};
use super::world::{Link, REPLACED, Seat, State, World};
use crate::shared::Shared;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// A replica with `log` and `map` wins. TAKEOVER is the case in which `map` is old.
    FailOver { seat: Seat, log: Shared<Log>, map: Announcement, runs_on: bool },
    /// Some nodes outside quorum mode restart simultaneously, each from outdated data files.
    Restart([Option<Shared<Log>>; 4]),
    /// A node with `map` wins. It has no log of this shard, but a stale key from its former shard.
    Leftovers { seat: Seat, map: Announcement, leftovers: Leftovers<Id> },
    /// SETSLOT NODE names the node itself.
    Force(Seat),
    /// All nodes of a shard are lost, and the others will forget them.
    Forget(Seat),
}

pub fn list(bounds: &Bounds, state: &State) -> Vec<Fault> {
    let mut faults = restarts(bounds, state);
    let is_calm = state.nodes[REPLACED].is_none();
    for (seat, node) in state.leaders() {
        let may_run_on = !bounds.has_members(node.shard) || bounds.allows(Extra::Linger);
        for &log in state.logs[seat].iter() {
            for &map in state.sent.iter() {
                faults.push(Fault::FailOver { seat, log, map, runs_on: false });
                if is_calm && may_run_on {
                    faults.push(Fault::FailOver { seat, log, map, runs_on: true });
                }
            }
        }
        if bounds.allows(Extra::Leftovers) {
            add_leftovers(&mut faults, bounds, state, seat);
        }
        if bounds.allows(Extra::Force) && node.known.is_some_and(|known| known.owner != node.shard)
        {
            faults.push(Fault::Force(seat));
        }
        let is_spare = !bounds.has_members(node.shard) || !may_have_newest_copy(state, seat);
        if bounds.allows(Extra::Forget) && is_calm && is_spare && state.leaders().count() > 1 {
            faults.push(Fault::Forget(seat));
        }
    }
    faults
}

/// Adds the ways in which a node from another shard becomes the primary at `seat`.
fn add_leftovers(faults: &mut Vec<Fault>, bounds: &Bounds, state: &State, seat: Seat) {
    let has_members = bounds.has_members(seat as Id);
    // In quorum mode, a node without the shard's log can only win while that log is empty.
    if has_members && !is_unused(state, seat) {
        return;
    }

    let mut origins = vec![Leftovers::Abandoned];
    for (former, _) in state.leaders() {
        // With three shards, the slot may have left the former shard. The key is then importing,
        // which voids the guarantee of quorum mode.
        if former != seat && (!has_members || bounds.shards == 2) {
            origins.push(Leftovers::ReplicatedFrom(former as Id));
        }
    }

    for leftovers in origins {
        for &map in state.sent.iter() {
            faults.push(Fault::Leftovers { seat, map, leftovers });
        }
    }
}

/// Whether the shard at `seat` has never had anything to do with the slot.
fn is_unused(state: &State, seat: Seat) -> bool {
    let is_named =
        |map: &Announcement| only(&map.versions).is_some_and(|version| version.owner == seat as Id);
    let has_empty_log = state.logs[seat].iter().all(|log| log.record == Log::EMPTY.record);
    let is_target = state.leaders().any(|(_, node)| {
        node.log.record.migrating_to() == Some(seat as Id)
            || node.log.record.version.is_some_and(|version| version.owner == seat as Id)
    });
    has_empty_log && !is_target && !state.sent.iter().any(is_named)
}

/// Whether the guarantee of quorum mode may depend on this shard, because it has the newest
/// versioned copy or is importing.
pub fn may_have_newest_copy(state: &State, seat: Seat) -> bool {
    let versions = |seat: Seat| state.logs[seat].iter().map(|log| log.record.last_served_version());
    let is_importing = |log: &Shared<Log>| matches!(log.record.keys, CopyState::Importing { .. });
    state.logs[seat].iter().any(is_importing)
        || state.leaders().all(|(other, _)| versions(other).min() <= versions(seat).max())
}

/// Every combination of restarts outside quorum mode. In quorum mode, a restarted primary must win
/// an election again, which is modeled as a failover.
fn restarts(bounds: &Bounds, state: &State) -> Vec<Fault> {
    let mut groups = vec![[None; 4]];
    for (seat, node) in state.primaries().filter(|(_, node)| !bounds.has_members(node.shard)) {
        let without_node = groups.clone();
        // A replaced primary does not have the files of its successor.
        let logs = state.logs[Seat::from(node.shard)].iter();
        for &log in logs.filter(|log| log.terms.of(node.shard) <= node.term) {
            groups.extend(without_node.iter().copied().map(|mut group| {
                group[seat] = Some(log);
                group
            }));
        }
    }
    groups.into_iter().skip(1).map(Fault::Restart).collect()
}

pub fn perform(world: &mut World, state: &mut State, fault: Fault) -> Result<(), Stop> {
    state.budget.faults -= 1;
    match fault {
        Fault::FailOver { seat, log, map, runs_on } => {
            vacate(world, state, seat, runs_on)?;
            let last = only(&map.versions).max(log.record.version);
            let mut term = state.node(seat).term.max(last.map_or(0, |last| last.epoch)) + 1;
            if world.bounds.is_mixed() {
                let epoch = new_epoch(state).max(term as u8);
                world.apply(state, seat, Event::SetEpoch(epoch))?;
                term = epoch.into();
            }

            let nonce = nonce(&world.bounds, state);
            state.history.elections = 2.min(state.history.elections + 1);
            world.apply(state, seat, Event::Win { map, log, term, nonce })?;
            if world.bounds.is_mixed() {
                note_new_epoch(state, seat);
            }
            note_fault(&world.bounds, state, seat as Id);
        }
        Fault::Leftovers { seat, map, leftovers } => {
            vacate(world, state, seat, false)?;
            let newest_epoch = only(&map.versions).map_or(0, |version| version.epoch);
            let term = state.node(seat).term.max(newest_epoch) + 1;
            state.history.elections = 2;
            let win = |key| Event::WinWithLeftovers { map, key, leftovers, term };

            // No guarantee relies on a leftover, so this excuses as much as a fault without one.
            let mut without_key = *state;
            world.apply(&mut without_key, seat, win(Key::Absent))?;
            note_fault(&world.bounds, &mut without_key, seat as Id);

            world.apply(state, seat, win(Key::Stale))?;
            state.history = without_key.history;
            check_leftovers(&state.node(seat), leftovers)?;
        }
        Fault::Restart(logs) => restart(world, state, logs)?,
        Fault::Force(seat) => {
            world.apply(state, seat, Event::Disconnect)?;
            attempt(world, state, seat, Event::Execute(SlotCommand::SetNode(seat as Id)))?;
        }
        Fault::Forget(seat) => {
            state.nodes[seat] = None;
            world.end(state, seat, ShardEnd::Forgotten);
            note_fault(&world.bounds, state, seat as Id);
        }
    }
    Ok(())
}

/// Only a delayed message can reach a later process. Without those, using the same nonce everywhere
/// keeps the state space small.
fn nonce(bounds: &Bounds, state: &State) -> u8 {
    if bounds.allows(Extra::Late) { state.budget.faults + 1 } else { 0 }
}

/// Makes room for a new process at `seat`. The old process either exits, or keeps running with its
/// connections.
fn vacate(world: &mut World, state: &mut State, seat: Seat, runs_on: bool) -> Result<(), Stop> {
    // The answer was true only for the log of the old process.
    let has_answered = matches!(state.late, Some(Late::Answer { from, .. }) if from == seat as Id);
    state.history.is_excused |= has_answered && !world.bounds.has_members(seat as Id);

    let new_link = if runs_on { Link::From(REPLACED) } else { Link::Closed };
    for link in state.links.iter_mut().filter(|link| **link == Link::From(seat)) {
        *link = new_link;
    }
    if runs_on {
        state.nodes[REPLACED] = state.nodes[seat];
        state.links[REPLACED] = state.links[seat];
        if world.bounds.has_members(seat as Id) {
            world.apply(state, REPLACED, Event::LoseLease)?;
        }
    }
    state.links[seat] = Link::Closed;
    Ok(())
}

fn restart(
    world: &mut World,
    state: &mut State,
    logs: [Option<Shared<Log>>; 4],
) -> Result<(), Stop> {
    state.history.elections = 2;
    let mut shards = Vec::new();
    for (seat, log) in logs.into_iter().enumerate() {
        let Some(log) = log else { continue };
        shards.push(state.node(seat).shard);
        vacate(world, state, seat, false)?;
        world.apply(state, seat, Event::Restart { log, nonce: nonce(&world.bounds, state) })?;
    }

    for shard in shards {
        note_fault(&world.bounds, state, shard);
    }
    Ok(())
}
