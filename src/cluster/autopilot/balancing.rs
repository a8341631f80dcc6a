//! Decides when the planner has the slots measured, and when a balance begins and ends.
//!
//! Slots move for a balance only while the balance switch is on (`switches.rs`), so that the next
//! planner continues the work. `cluster-auto-balance` only takes a *look*: a plan whose moves are
//! dropped. If the slots are uneven, the planner turns the switch on.

use super::view::Reports;
use crate::planner::{Plan, Urge};

/// The range of the pause between two looks of `cluster-auto-balance`.
const LOOK_MS: (u64, u64) = (1000, 5000);

/// What must happen to the balance switch.
pub(super) enum Change {
    Begin,
    End,
}

#[derive(Debug, Default)]
pub(super) struct Balancing {
    measuring_ms: Option<u64>,
    next_look_ms: u64,
    /// Whether the last look has found the slots uneven. One look may show a passing state, so a
    /// balance needs two such looks in a row.
    was_uneven: bool,
    /// The warning of an earlier plan. It stands while the primaries measure again, and its
    /// figures stay the same, so that it is announced once.
    lack_of_room: Option<String>,
}

impl Balancing {
    /// Since when the planner waits for the measurements of the primaries.
    pub(super) fn measuring_ms(&self) -> Option<u64> {
        self.measuring_ms
    }

    pub(super) fn stop_measuring(&mut self) {
        self.measuring_ms = None;
    }

    /// Why the next plan should look at the slots. `is_requested` is the balance switch.
    pub(super) fn urge(&self, is_requested: bool, reports: &Reports, now_ms: u64) -> Option<Urge> {
        if is_requested {
            return Some(Urge::Requested);
        }
        let is_automatic = reports.values().any(|received| received.report.auto_balance);
        (is_automatic && now_ms >= self.next_look_ms).then_some(Urge::Automatic)
    }

    /// Takes note of a new plan. Removes the moves of a plan that was only a look.
    pub(super) fn follow(
        &mut self,
        plan: &mut Plan,
        is_requested: bool,
        node_timeout_ms: u64,
        now_ms: u64,
    ) -> Option<Change> {
        self.measuring_ms = plan.needs_usage.then(|| self.measuring_ms.unwrap_or(now_ms));
        if !plan.needs_usage {
            let earlier = self.lack_of_room.take();
            self.lack_of_room = plan.lack_of_room.take().map(|new| earlier.unwrap_or(new));
        }
        plan.warnings.extend(self.lack_of_room.clone());
        let mut is_due = plan.is_growing && !plan.steps.is_empty();
        if plan.urge == Some(Urge::Automatic) {
            let is_uneven = !std::mem::take(&mut plan.steps).is_empty();
            is_due = std::mem::replace(&mut self.was_uneven, is_uneven) && is_uneven;
        }
        if plan.urge.is_some() {
            self.next_look_ms = now_ms + (node_timeout_ms / 3).clamp(LOOK_MS.0, LOOK_MS.1);
        }
        if is_requested {
            (plan.urge.is_some() && plan.steps.is_empty()).then_some(Change::End)
        } else {
            is_due.then_some(Change::Begin)
        }
    }
}
