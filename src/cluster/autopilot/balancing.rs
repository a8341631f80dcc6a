//! Decides when the planner has slots measured, and when a rebalance starts and ends.
//!
//! Slots only move for a rebalance while the balance switch is on (`switches.rs`), so that the next
//! planner continues the work. `cluster-auto-balance` merely does a periodic dry run, a plan whose
//! moves are discarded. If that finds the slots uneven, the planner turns the switch on.
//!
//! The *planner* is the one node that currently plans changes for the whole cluster (`leader.rs`).

use super::view::Reports;
use crate::planner::{BalanceMode, Plan, PlanWarning};

/// The range of the interval between two dry runs of `cluster-auto-balance`.
const DRY_RUN_MS_MIN: u64 = 1000;
const DRY_RUN_MS_MAX: u64 = 5000;

/// What must happen to the balance switch.
pub(super) enum Change {
    Begin,
    End,
}

/// What the planner remembers about rebalancing from one plan to the next.
#[derive(Debug, Default)]
pub(super) struct Balancing {
    /// Since when the planner has been waiting for the primaries to measure their slots.
    measuring_ms: Option<u64>,
    /// The earliest time of the next dry run.
    next_dry_run_ms: u64,
    /// Whether the last dry run found the slots uneven. A single one may catch a transient state,
    /// so a rebalance needs two in a row.
    was_uneven: bool,
    /// The out-of-memory warning of an earlier plan. It is kept while the primaries measure again,
    /// with its numbers unchanged, so that it is only announced once.
    lack_of_room: Option<PlanWarning>,
}

impl Balancing {
    /// Since when the planner waits for the measurements of the primaries.
    pub(super) fn measuring_ms(&self) -> Option<u64> {
        self.measuring_ms
    }

    pub(super) fn stop_measuring(&mut self) {
        self.measuring_ms = None;
    }

    /// Whether and why the next plan should consider rebalancing. `is_requested` is the balance
    /// switch.
    pub(super) fn balance_mode(
        &self,
        is_requested: bool,
        reports: &Reports,
        now_ms: u64,
    ) -> Option<BalanceMode> {
        if is_requested {
            return Some(BalanceMode::Requested);
        }
        let is_automatic = reports.values().any(|received| received.report.auto_balance);
        (is_automatic && now_ms >= self.next_dry_run_ms).then_some(BalanceMode::Automatic)
    }

    /// Processes a new plan, and discards its moves if it was only a dry run. `is_requested` is the
    /// state of the balance switch. Returns how that switch must change, if at all.
    pub(super) fn follow(
        &mut self,
        plan: &mut Plan,
        is_requested: bool,
        node_timeout_ms: u64,
        now_ms: u64,
    ) -> Option<Change> {
        if plan.needs_usage {
            self.measuring_ms.get_or_insert(now_ms);
        } else {
            self.measuring_ms = None;
            let earlier = self.lack_of_room.take();
            self.lack_of_room = plan.lack_of_room.take().map(|new| earlier.unwrap_or(new));
        }
        plan.warnings.extend(self.lack_of_room.clone());

        // A rebalance begins when a new shard gets its first slots, or after two uneven dry runs.
        let mut should_begin = plan.is_growing && !plan.steps.is_empty();
        if plan.balance_mode == Some(BalanceMode::Automatic) {
            let is_uneven = !std::mem::take(&mut plan.steps).is_empty();
            should_begin = std::mem::replace(&mut self.was_uneven, is_uneven) && is_uneven;
        }
        if plan.balance_mode.is_some() {
            self.next_dry_run_ms =
                now_ms + (node_timeout_ms / 3).clamp(DRY_RUN_MS_MIN, DRY_RUN_MS_MAX);
        }

        if is_requested {
            (plan.balance_mode.is_some() && plan.steps.is_empty()).then_some(Change::End)
        } else {
            should_begin.then_some(Change::Begin)
        }
    }
}
