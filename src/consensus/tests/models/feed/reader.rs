//! The properties that a reader relies on.
//!
//! Reading changes nothing, so the model need not interleave a reader's steps with the others. It
//! remembers every cursor that any reader could have obtained, and tries all of them in each state.

use std::collections::BTreeSet;

use redis_rust_consensus::lineage::{CopyRole, FeedPosition, ReadDecision, ResetReason};

use super::log::{Commands, Data, Log, includes};
use crate::explore::Violation;

/// A position, and the data that a reader has built up to there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cursor {
    pub position: FeedPosition,
    pub data: Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Next(Cursor),
    CaughtUp,
    Paused,
    Reset(ResetReason),
}

/// The shards that consider themselves the owner.
pub fn owners(logs: &[Log]) -> impl Iterator<Item = &Log> {
    logs.iter().filter(|log| log.last().role == CopyRole::Whole)
}

/// Adds the cursors that snapshots and reads can produce now, and returns the resets that occur.
pub fn read_all(
    logs: &[Log],
    cursors: &mut BTreeSet<Cursor>,
) -> Result<Vec<(Cursor, ResetReason)>, Violation> {
    for owner in owners(logs) {
        if !owner.last().lineage.readable_at(owner.visible as u64).is_empty() {
            let data = owner.units[owner.visible - 1].data;
            cursors.insert(Cursor { position: owner.position_at(owner.visible), data });
        }
    }

    let mut resets = Vec::new();
    let mut untried = Vec::from_iter(cursors.iter().copied());
    while let Some(cursor) = untried.pop() {
        for owner in owners(logs) {
            match read(logs, owner, cursor)? {
                Answer::Next(next) if cursors.insert(next) => untried.push(next),
                Answer::Reset(reason) => resets.push((cursor, reason)),
                Answer::Next(_) | Answer::CaughtUp | Answer::Paused => {}
            }
        }
    }
    Ok(resets)
}

/// Checks that every reader catches up or is reset, once the shards have nothing left to do.
pub fn check_progress(logs: &[Log], cursors: &BTreeSet<Cursor>) -> Result<(), Violation> {
    for owner in owners(logs) {
        if owner.last().lineage.readable_at(owner.visible as u64).is_empty() {
            return Err("no snapshot can begin");
        }

        let mut finished = BTreeSet::new();
        for &first in cursors {
            let mut visited = BTreeSet::new();
            let mut cursor = first;
            while !finished.contains(&cursor) {
                if !visited.insert(cursor) {
                    return Err("a reader goes in circles");
                }
                match read(logs, owner, cursor)? {
                    Answer::Next(next) => cursor = next,
                    Answer::Paused => return Err("a reader waits forever"),
                    Answer::CaughtUp | Answer::Reset(_) => break,
                }
            }
            finished.append(&mut visited);
        }
    }
    Ok(())
}

/// Asks `owner` for at most one unit.
fn read(logs: &[Log], owner: &Log, cursor: Cursor) -> Result<Answer, Violation> {
    let mut decision = owner.decide(cursor.position);
    let claims_ancestry =
        !matches!(decision, ReadDecision::Paused | ReadDecision::Lost(ResetReason::Diverged));
    if claims_ancestry && !includes(owner.last().data, cursor.data) {
        return Err("a reader is not told that the owner has lost its changes");
    }

    let mut log = owner;
    if let ReadDecision::Elsewhere { end } = decision {
        log = &logs[end.shard as usize];
        decision = log.last().lineage.decide_span(cursor.position, end, log.extent());
    }

    match decision {
        ReadDecision::Here { end } => read_unit(log, cursor, end),
        ReadDecision::Elsewhere { .. } => Err("a reader is sent on by the shard of its span"),
        ReadDecision::Jump(position) => Ok(Answer::Next(Cursor { position, ..cursor })),
        ReadDecision::Paused => Ok(Answer::Paused),
        ReadDecision::Lost(reason) => Ok(Answer::Reset(reason)),
    }
}

fn read_unit(log: &Log, cursor: Cursor, end: Option<FeedPosition>) -> Result<Answer, Violation> {
    let offset = cursor.position.offset as usize;
    if log.units.get(offset - 1).is_none_or(|unit| unit.data != cursor.data) {
        return Err("a reader's data differs from the slot at its position");
    }
    if offset >= log.visible || end.is_some_and(|end| offset as u64 >= end.offset) {
        return Ok(if end.is_none() { Answer::CaughtUp } else { Answer::Paused });
    }

    let data = match log.units[offset].commands {
        Commands::None => cursor.data,
        Commands::Write(write) if write > cursor.data => cursor.data | write,
        Commands::Write(_) => return Err("a change arrives twice or out of order"),
        Commands::Internal => return Err("a reader gets commands from outside a span"),
    };
    let position = log.position_at(offset + 1);
    if end.is_some_and(|end| end.offset == position.offset && end != position) {
        return Err("a reader finishes a span on another branch of its log");
    }
    Ok(Answer::Next(Cursor { position, data }))
}
