//! The model of a cluster whose feed is read.

use std::collections::BTreeSet;

use redis_rust_consensus::lineage::{
    CopyRole, FORKS_MAX, LineageTransfer, MoveNotice, ResetReason, SPANS_MAX,
};
use redis_rust_consensus::slot_map::Slots;

use super::bounds::{Bounds, require, spend};
use super::log::{Commands, Data, FIRST_WRITE, Log, Unit, includes};
use super::reader::{self, Cursor};
use crate::explore::{self, Model, Violation};

/// The first number in each step is a shard.
#[derive(Clone, Copy, Debug)]
enum Step {
    Write(usize),
    Commit(usize),
    /// A node with this many units of the log takes over.
    FailOver(usize, usize),
    /// The previous primary takes over again, with the log that it had.
    Return(usize),
    /// The shard copies its keys to a target, and logs the transfer offer.
    Offer(usize, usize),
    Accept(usize),
    /// The connection that carries the offer breaks.
    Disconnect(usize),
    /// Ownership recovery finds that this shard's hidden copy is the newest.
    Resume(usize),
    Trim(usize),
    Force(usize),
    /// FLUSHALL spares the hidden copy, or deletes it.
    Flush(usize, bool),
    /// SETSLOT IMPORTING on a target, and SETSLOT MIGRATING on this shard.
    Open(usize, usize),
    /// The two halves of MIGRATE.
    Restore(usize),
    Delete(usize),
    /// SETSLOT STABLE on the source.
    Close(usize),
    /// SETSLOT NODE on the source, and on the target.
    GiveUp(usize),
    TakeOver(usize),
    Notice(usize),
    StopWaiting(usize),
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Offer {
    source: usize,
    target: usize,
    /// The offer is sent once this offset of the source is visible.
    offset: usize,
    transfer: LineageTransfer,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    budget: Bounds,
    logs: Vec<Log>,
    /// The shard of the last failover and its previous log, if that had further units.
    abandoned: Option<(usize, Vec<Unit>)>,
    offer: Option<Offer>,
    notices: Vec<(u64, MoveNotice)>,
    last_write: Data,
    last_version: u8,
    /// Whether something has happened that excuses any reset.
    may_diverge: bool,
    cursors: BTreeSet<Cursor>,
}

struct SourceModel {
    bounds: Bounds,
    /// The lists may have forgotten the cursors that lack this write.
    recent_write: Data,
    /// Whether a reader has followed the slot to another shard.
    has_moved: bool,
}

/// Explores all states within the bounds, and returns their number.
pub fn exhaust(bounds: Bounds) -> usize {
    let shards = 0..usize::from(bounds.shards);
    let mut state = State {
        budget: Bounds { writes: 1, moves: u8::MAX, failovers: u8::MAX, ..bounds },
        logs: shards.map(|shard| Log::new(shard as u64, shard)).collect(),
        abandoned: None,
        offer: None,
        notices: Vec::new(),
        last_write: FIRST_WRITE,
        last_version: 0,
        may_diverge: false,
        cursors: BTreeSet::new(),
    };
    state.accept(0, None);
    state.logs[0].write(FIRST_WRITE);
    state.prepare(&[Step::Commit(0)]);
    if bounds.aged > 0 {
        state.fill_lists();
    }
    state.budget = bounds;

    let mut model = SourceModel { bounds, recent_write: state.last_write, has_moved: false };
    let states = explore::exhaust(&mut model, &state);
    assert!(model.has_moved || bounds.moves + bounds.reshards == 0, "the slot never moves");
    states
}

impl Model for SourceModel {
    type State = State;
    type Step = Step;

    fn steps(&self, state: &State) -> (Vec<Step>, Vec<Step>) {
        use Step::*;
        let mut due = Vec::new();
        let mut optional = Vec::new();
        for (shard, log) in state.logs.iter().enumerate() {
            due.extend([Commit, Notice, StopWaiting].map(|step| step(shard)));
            optional.extend([Write, Return, Force, Trim].map(|step| step(shard)));
            if state.budget.failovers + state.budget.losses > 0 {
                optional.extend((0..=log.units.len()).map(|kept| FailOver(shard, kept)));
            }

            match log.last().role {
                CopyRole::Whole => {
                    for target in 0..state.logs.len() {
                        optional.extend([Offer(shard, target), Open(shard, target)]);
                    }
                }
                CopyRole::Hidden => {
                    optional.extend([Resume(shard), Flush(shard, true), Flush(shard, false)]);
                }
                CopyRole::Draining { .. } => {
                    optional.extend([Restore, Delete, Close, GiveUp].map(|step| step(shard)));
                }
                CopyRole::Importing => optional.push(TakeOver(shard)),
                CopyRole::Absent => optional.extend([Accept(shard), Disconnect(shard)]),
            }
        }
        (due, optional)
    }

    fn take(&mut self, state: &State, step: Step) -> Result<Option<State>, Violation> {
        // Most steps are impossible, so the cursors are copied later.
        let mut next = State {
            logs: state.logs.clone(),
            abandoned: state.abandoned.clone(),
            offer: state.offer.clone(),
            notices: state.notices.clone(),
            cursors: BTreeSet::new(),
            ..*state
        };
        if next.apply(step).is_none() {
            return Ok(None);
        }
        next.cursors = state.cursors.clone();

        let has_resharded = next.budget.reshards < self.bounds.reshards;
        for (cursor, reason) in reader::read_all(&next.logs, &mut next.cursors)? {
            let is_excused = match reason {
                ResetReason::Moved => has_resharded,
                _ => next.may_diverge || !includes(cursor.data, self.recent_write),
            };
            if !is_excused {
                return Err("a reader is reset although nothing was lost");
            }
        }
        Ok(Some(next))
    }

    fn check_rest(&mut self, state: &State) -> Result<(), Violation> {
        self.has_moved |= state.cursors.iter().any(|cursor| cursor.position.shard > 0);
        reader::check_progress(&state.logs, &state.cursors)
    }

    fn describe_step(step: Step) -> String {
        format!("{step:?}")
    }

    fn describe_change(old: &State, new: &State) -> Vec<String> {
        let changed = new.logs.iter().filter(|log| !old.logs.contains(log));
        let cursors = new.cursors.difference(&old.cursors).map(|cursor| format!("{cursor:?}"));
        changed.map(|log| format!("{log:?}")).chain(cursors).collect()
    }
}

impl State {
    /// Takes steps that lead to the first state.
    fn prepare(&mut self, steps: &[Step]) {
        for &step in steps {
            self.apply(step).expect("a possible step");
            if let Err(violation) = reader::read_all(&self.logs, &mut self.cursors) {
                panic!("violation after 0 steps: {violation}");
            }
        }
    }

    fn fill_lists(&mut self) {
        use Step::*;
        for source in (0..SPANS_MAX).map(|span| span % 2) {
            let target = 1 - source;
            self.prepare(&[Offer(source, target), Commit(source), Accept(target), Commit(target)]);
            self.prepare(&[Trim(source), Commit(source)]);
        }
        for _ in 0..FORKS_MAX {
            self.prepare(&[FailOver(0, self.logs[0].visible), Commit(0)]);
        }
        self.prepare(&[Write(0), Commit(0)]);
    }

    /// Returns `None` if the step is impossible.
    fn apply(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Write(shard) => {
                spend(&mut self.budget.writes)?;
                require(!matches!(self.role(shard), CopyRole::Hidden | CopyRole::Absent))?;
                self.last_write <<= 1;
                self.logs[shard].write(self.last_write);
            }
            Step::Commit(shard) => {
                require(!self.logs[shard].is_committed())?;
                self.logs[shard].commit();
            }
            Step::FailOver(shard, kept) => {
                self.fail_over(shard, self.logs[shard].units[..kept].to_vec())?;
            }
            Step::Return(shard) => {
                let (_, units) = self.abandoned.take_if(|(former, _)| *former == shard)?;
                self.fail_over(shard, units)?;
            }
            Step::Offer(source, target) => self.offer(source, target)?,
            Step::Accept(shard) => {
                let offer = self.offer.take_if(|offer| offer.target == shard)?;
                require(self.logs[offer.source].visible >= offer.offset)?;
                self.accept(shard, Some(&offer.transfer));
            }
            Step::Disconnect(shard) => _ = self.offer.take_if(|offer| offer.target == shard)?,
            Step::Resume(shard) => {
                require(self.offer.is_none() && self.logs.iter().all(Log::is_committed))?;
                require(self.newer_copies(shard).next().is_none())?;
                self.accept(shard, None);
            }
            Step::Trim(shard) => {
                require(!matches!(self.role(shard), CopyRole::Absent | CopyRole::Importing))?;
                require(self.newer_copies(shard).any(Log::is_committed))?;
                self.set_role(shard, CopyRole::Absent);
                self.logs[shard].push(Commands::Internal, 0);
            }
            Step::Force(shard) => {
                spend(&mut self.budget.forces)?;
                require(!matches!(self.role(shard), CopyRole::Whole | CopyRole::Draining { .. }))?;
                self.offer.take_if(|offer| offer.target == shard);
                self.may_diverge = true;
                self.accept(shard, None);
            }
            Step::Flush(shard, is_spared) => {
                spend(&mut self.budget.flushes)?;
                let log = &mut self.logs[shard];
                log.push(Commands::Internal, if is_spared { log.last().data } else { 0 });
                if !is_spared {
                    log.amend(|lineage| lineage.forget(&lineage.hidden()));
                    self.may_diverge = true;
                }
            }
            _ => self.move_key_by_key(step)?,
        }
        Some(())
    }

    fn move_key_by_key(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Open(source, target) => {
                spend(&mut self.budget.reshards)?;
                self.begin_move(source, target)?;
                self.logs[target].push(Commands::Internal, 0);
                self.set_role(target, CopyRole::Importing);
                self.logs[target].commit();
                self.set_role(source, CopyRole::Draining { to: target as u64 });
            }
            Step::Restore(source) => {
                let target = self.target_of(source)?;
                let keys = self.logs[source].last().data;
                let present = self.logs[target].last().data;
                require(self.role(target) == CopyRole::Importing && !includes(present, keys))?;
                self.logs[target].push(Commands::Internal, present | keys);
            }
            Step::Delete(source) => {
                let target = &self.logs[self.target_of(source)?];
                let keys = self.logs[source].last().data;
                require(keys != 0 && target.is_committed() && includes(target.last().data, keys))?;
                self.logs[source].push(Commands::Internal, 0);
            }
            Step::Close(source) => {
                // If keys have left, the operator has deleted them here, which is not a loss.
                require(includes(self.logs[source].last().data, FIRST_WRITE))?;
                self.set_role(source, CopyRole::Whole);
            }
            Step::GiveUp(source) => {
                require(self.logs[source].last().data == 0)?;
                self.set_role(source, CopyRole::Absent);
            }
            Step::TakeOver(target) => {
                let mut others = (0..self.logs.len()).filter(|&shard| shard != target);
                let has_given_up = |shard: usize| {
                    self.role(shard) == CopyRole::Absent && self.logs[shard].is_committed()
                };
                require(others.all(has_given_up))?;
                self.accept(target, None);
            }
            Step::Notice(shard) => {
                let index = self.notices.iter().position(|(to, _)| *to == shard as u64)?;
                let (_, notice) = self.notices.remove(index);
                self.logs[shard].log_entry(|lineage| lineage.on_notice(&notice));
            }
            Step::StopWaiting(shard) => {
                require(self.awaits_notice(shard))?;
                self.may_diverge |= !self.notices.is_empty();
                self.logs[shard].log_entry(|lineage| lineage.stop_waiting(&Slots::all()));
            }
            _ => unreachable!("{step:?} is no part of a key-by-key migration"),
        }
        Some(())
    }

    /// A node whose log has these units becomes the primary.
    fn fail_over(&mut self, shard: usize, units: Vec<Unit>) -> Option<()> {
        let log = &mut self.logs[shard];
        let common = units.iter().zip(&log.units).take_while(|(new, old)| new == old).count();
        let is_lossy = common < log.visible;
        spend(if is_lossy { &mut self.budget.losses } else { &mut self.budget.failovers })?;
        self.offer.take_if(|offer| {
            offer.target == shard || offer.source == shard && log.visible < offer.offset
        });

        let old = std::mem::take(&mut log.units);
        let kept = units.len();
        log.units = if kept == 0 { old.clone() } else { units };
        log.visible = log.visible.min(common);
        log.fail_over(kept, is_lossy);

        // A notice is lost if it is under way, or if its entry is not committed.
        let loses_notice = self.notices.iter().any(|(to, _)| *to == shard as u64)
            || common < old.len() && old.iter().any(|unit| unit.role == CopyRole::Importing);
        self.may_diverge |= is_lossy || loses_notice;
        self.notices.retain(|(to, _)| *to != shard as u64);

        let may_return = common < old.len() && self.budget.failovers + self.budget.losses > 0;
        self.abandoned = may_return.then_some((shard, old));
        Some(())
    }

    fn begin_move(&mut self, source: usize, target: usize) -> Option<()> {
        // A slot that moves on no longer waits for the lineage of its previous move.
        self.may_diverge |= self.awaits_notice(source);
        require(self.offer.is_none() && self.role(target) == CopyRole::Absent)
    }

    fn offer(&mut self, source: usize, target: usize) -> Option<()> {
        spend(&mut self.budget.moves)?;
        self.begin_move(source, target)?;

        let keys = self.logs[source].last().data;
        self.logs[target].push(Commands::Internal, keys);
        self.logs[target].commit();
        self.set_role(source, CopyRole::Hidden);

        let log = &self.logs[source];
        let transfer = log.last().lineage.transfer(&Slots::all());
        self.offer = Some(Offer { source, target, offset: log.units.len(), transfer });
        Some(())
    }

    fn accept(&mut self, shard: usize, offered: Option<&LineageTransfer>) {
        self.notices.extend(self.logs[shard].set_role(CopyRole::Whole, offered));
        self.last_version += 1;
        self.logs[shard].last_mut().version = self.last_version;
    }

    fn set_role(&mut self, shard: usize, role: CopyRole) {
        self.notices.extend(self.logs[shard].set_role(role, None));
    }

    fn role(&self, shard: usize) -> CopyRole {
        self.logs[shard].last().role
    }

    fn target_of(&self, source: usize) -> Option<usize> {
        let CopyRole::Draining { to } = self.role(source) else { return None };
        Some(to as usize)
    }

    fn awaits_notice(&self, shard: usize) -> bool {
        !self.logs[shard].last().lineage.awaiting_notice().is_empty()
    }

    /// The shards that have served the slot later than `shard`.
    fn newer_copies(&self, shard: usize) -> impl Iterator<Item = &Log> {
        let version = self.logs[shard].last().version;
        self.logs.iter().filter(move |log| log.last().version > version)
    }
}
