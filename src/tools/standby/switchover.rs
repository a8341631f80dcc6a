//! `--cluster promote --cluster-from`: a planned switchover, which loses no write.
//!
//! It checks both sides and catches up, stops the source's writes, drains the feed, and promotes.
//! It applies the changes itself, so it works with or without a running follower. A failure before
//! the promotion lets the source accept writes again. After that point, the only way is forward,
//! and running the command again completes it.

use std::time::Duration;

use base::io::clock;
use change_feed::wire::{
    FeedCursor, IncompleteReason, Section, SlotCursor, SlotProgress, SlotRole,
};
use consensus::slot_map::{RangeMap, Slots};

use super::source::refuse_same_deployment;
use super::{Applier, ChangeSource, ItemPolicy, narrow, open_source, slots};
use crate::options::CliOptions;
use crate::tool::{Progress, Result, ToolError, log, retry, retry_uninterrupted, signals};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How far [`Switchover::catch_up`] goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// Each slot is within the source's `cutover_lag_ms`, so that stopping the writes is brief.
    Close,
    /// Each slot has all changes of the source.
    Drained,
}

struct Switchover {
    source: Box<dyn ChangeSource>,
    standby: Applier,
    policy: ItemPolicy,
    /// The time limit of each step.
    wait: Duration,
}

pub(super) fn run(options: &CliOptions, mut standby: Applier, wait: Duration) -> Result<String> {
    signals::install()?;
    standby.with_primaries(|primaries| refuse_same_deployment(options, &mut primaries[0]))?;
    let source = retry(wait, || open_source(options))?;
    let policy = ItemPolicy::requested(options, source.item_kinds());
    let mut switchover = Switchover { source, standby, policy, wait };

    let address = options.address();
    let roles = retry(wait, || switchover.standby.state())?;
    if promoted_slots(&roles) == Slots::all() {
        switchover.check_completed()?;
        return Ok(format!("{address} already accepts writes."));
    }

    switchover.prepare().map_err(|error| error.with("No role was changed."))?;

    log("Stopping the writes of the source.");
    let stopped_at = clock::instant();
    let drained = match switchover.drain() {
        Ok(cursor) => cursor,
        Err(error) => return Err(error.with(&switchover.undo(&roles))),
    };

    let advice = "The source stays read-only. Run this command again to complete the switchover.";
    retry_uninterrupted(wait, || switchover.standby.promote(false))
        .map_err(|error| error.with(advice))?;
    let pause_ms = (clock::instant() - stopped_at).as_millis();

    // An asynchronous failover of the standby could have lost the last sections just now.
    let promoted = positions(&retry_uninterrupted(wait, || switchover.standby.state())?)?;
    if promoted.0.zip(&drained.0).any(|(_, promoted, drained)| promoted.cursor != drained.cursor) {
        switchover
            .catch_up(Goal::Drained)
            .map_err(|error| error.with("The standby is promoted."))?;
    }
    Ok(format!(
        "Promoted {address} with all changes of the source, which no longer accepts writes. \
         Writes were stopped for {pause_ms} ms."
    ))
}

impl Switchover {
    /// Checks a standby that is already promoted, because that promotion may have lost writes.
    fn check_completed(&mut self) -> Result<()> {
        let Some(source) = retry(self.wait, || self.source.roles())? else {
            log("This run has neither stopped the source nor compared it with the standby.");
            return Ok(());
        };

        let demoted = slots::standby_slots(&source.slots);
        if !demoted.complement().is_empty() {
            let why = "Both sides accept writes. Demote one of them.";
            return Err(ToolError::Fatal(why.to_owned()));
        }

        // Once a failback has begun, the source's feed also has the standby's own changes.
        if demoted.iter().all(|(_, slot)| slot.cursor == SlotCursor::Start) {
            let advice = "The standby is already promoted, and may lack writes of the source.";
            self.catch_up(Goal::Drained).map_err(|error| error.with(advice))?;
        }
        Ok(())
    }

    fn prepare(&mut self) -> Result<()> {
        positions(&retry(self.wait, || self.standby.state())?)?;
        retry(self.wait, || self.source.check_cutover(&mut self.standby))?;

        // Items may be deleted only after the source has proved that it still has its history.
        let items = retry(self.wait, || self.source.items())?;
        self.catch_up(Goal::Close)?;
        retry(self.wait, || self.standby.apply_items(&items, &self.policy))?;
        self.catch_up(Goal::Close)?;
        signals::check()
    }

    /// Returns the final position of each slot.
    fn drain(&mut self) -> Result<FeedCursor> {
        retry(self.wait, || self.source.stop_writes())?;
        let items = retry(self.wait, || self.source.items())?;
        let cursor = self.catch_up(Goal::Drained)?;

        retry(self.wait, || self.standby.apply_items(&items, &self.policy))?;
        retry(self.wait, || self.source.verify_cutover(&mut self.standby))?;
        signals::check()?;
        Ok(cursor)
    }

    /// Gives the writes back to the source if that is safe, and returns a line for the user.
    fn undo(&mut self, earlier_roles: &RangeMap<SlotRole>) -> String {
        let roles = self.standby.state().unwrap_or_else(|_| earlier_roles.clone());
        if !promoted_slots(&roles).is_empty() {
            return "The source stays read-only, because some of the standby is promoted."
                .to_owned();
        }

        match retry_uninterrupted(self.wait, || self.source.resume_writes()) {
            Ok(()) => {
                "The source accepts writes again, and the standby was not promoted.".to_owned()
            }
            Err(error) => format!(
                "The source may still be read-only: {}\n\
                 Run this command again, or promote the source.",
                error.message()
            ),
        }
    }

    /// Returns the position at which each slot has reached the goal.
    fn catch_up(&mut self, goal: Goal) -> Result<FeedCursor> {
        let started = clock::instant();
        let mut progress = Progress::default();
        let mut reached = FeedCursor::default();
        loop {
            let reason = match self.step(goal, &mut reached) {
                Ok(()) if reached.0.complement().is_empty() => return Ok(reached),
                Ok(()) => {
                    format!("The standby is behind in {}", slots::describe(&reached.0.complement()))
                }
                Err(ToolError::Transient(reason)) => reason,
                Err(fatal) => return Err(fatal),
            };

            if clock::instant() - started > self.wait {
                return Err(ToolError::Transient(reason));
            }
            progress.report(|| format!("Waiting: {reason}"));
            signals::check()?;
            clock::sleep(POLL_INTERVAL);
        }
    }

    fn step(&mut self, goal: Goal, reached: &mut FeedCursor) -> Result<()> {
        let roles = self.standby.state()?;
        let promoted = promoted_slots(&roles);
        let asked_at_ms = clock::unix_ms();
        let sections = self.source.read(&positions(&roles)?, Duration::ZERO)?;

        let mut parts = Vec::new();
        for section in &sections {
            if let Some(reason) = slots::reset_reason(section) {
                let slots = slots::describe(&section.header.slots);
                return Err(ToolError::Fatal(format!(
                    "The follower must first copy {slots} again ({}).",
                    reason.name()
                )));
            }
            if self.narrow(section, &promoted)?.is_some_and(|part| !part.records.is_empty()) {
                let why = "The source has changes for slots that are already promoted. \
                           A failback saves them to a file.";
                return Err(ToolError::Fatal(why.to_owned()));
            }
            parts.extend(self.narrow(section, &promoted.complement())?);
        }

        match self.standby.apply(&parts, false) {
            // While writes continue, a running follower usually gets there first.
            Err(ToolError::Transient(_)) if goal == Goal::Close && self.has_advanced(&roles)? => {}
            applied => applied?,
        }

        for Section { header, .. } in &sections {
            let is_close =
                asked_at_ms.saturating_sub(header.resolved_ms) <= self.source.cutover_lag_ms();
            if header.is_at_end || (goal == Goal::Close && is_close) {
                reached.advance(header);
            }
        }
        Ok(())
    }

    fn has_advanced(&mut self, earlier_roles: &RangeMap<SlotRole>) -> Result<bool> {
        Ok(self.standby.state()? != *earlier_roles)
    }

    fn narrow(&self, section: &Section, slots: &Slots) -> Result<Option<Section>> {
        narrow(section, slots, self.standby.sharded_databases()).map_err(ToolError::Fatal)
    }
}

fn promoted_slots(roles: &RangeMap<SlotRole>) -> Slots {
    roles.select(|role| matches!(role, SlotRole::Promoted(_)))
}

/// The source's position of every slot, including those that an interrupted run has promoted.
fn positions(roles: &RangeMap<SlotRole>) -> Result<FeedCursor> {
    let positions = roles.filter_map(|role| match role {
        SlotRole::Standby(slot)
            if matches!(slot.cursor, SlotCursor::At(_))
                && slot.incomplete != Some(IncompleteReason::Failed) =>
        {
            Some(SlotProgress { cursor: slot.cursor, resolved_ms: slot.resolved_ms })
        }
        SlotRole::Promoted(slot) => {
            Some(SlotProgress { cursor: SlotCursor::At(slot.source?), resolved_ms: 0 })
        }
        SlotRole::Standby(_) | SlotRole::Ordinary => None,
    });

    let missing = positions.complement();
    if !missing.is_empty() {
        return Err(ToolError::Fatal(format!(
            "The standby has no complete copy of {}. Run --cluster follow until it has.",
            slots::describe(&missing)
        )));
    }
    Ok(FeedCursor(positions))
}
