//! Backoff for steps that keep failing.
//!
//! The planner (`crate::planner`) is stateless, so it repeats a step until the nodes' reports show
//! its effect. A failed migration or failover costs memory and delays clients, so a step that fails
//! repeatedly raises a warning and is retried less and less often.

use std::collections::BTreeMap;

use super::orders::{Order, VALID_MS};
use super::view::{Reports, ViewSnapshot};
use crate::planner::{Plan, PlanWarning, Step};
use crate::protocol::NodeId;

/// A step fails if it has had no effect after this many tries, and after this time.
const TRIES_MIN: u32 = 3;
const PATIENCE_MS: u64 = 5000;
/// The first and the longest pause. Each pause is twice as long as the one before.
const PAUSE_MS_MIN: u64 = 1000;
const PAUSE_MS_MAX: u64 = 30_000;
/// A step is forgotten if it was neither planned nor under way for this time.
const MEMORY_MS: u64 = 5000;

/// A failing step alternates between being tried and being paused.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The step gets `tries` more tries, and any number until `until_ms`.
    Trying {
        tries: u32,
        until_ms: u64,
    },
    Pausing {
        until_ms: u64,
    },
}

/// A step that has had no effect yet.
#[derive(Debug)]
struct Attempt {
    order: Order,
    /// The reason of the step's first try.
    reason: String,
    /// The last errors that the step's node and the target of a migration have reported.
    errors: [Option<String>; 2],
    phase: Phase,
    /// The length of the last pause. 0 until the step fails.
    pause_ms: u64,
    /// When the step was last planned or under way.
    seen_ms: u64,
}

/// The attempts of each node.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<NodeId, Vec<Attempt>>);

/// The target node, if `order` is a migration.
fn target_of(order: &Order) -> Option<NodeId> {
    if let Order::Migrate { target, .. } = order { Some(*target) } else { None }
}

impl Attempt {
    fn new(order: Order, reason: String, now_ms: u64) -> Attempt {
        let phase = Phase::Trying { tries: TRIES_MIN, until_ms: now_ms + PATIENCE_MS };
        Attempt { order, reason, errors: [None, None], phase, pause_ms: 0, seen_ms: now_ms }
    }

    /// Whether `order` is another try of this attempt. Migrations are compared by target only,
    /// because each plan may choose different slots.
    fn is_for(&self, order: &Order) -> bool {
        self.order == *order
            || target_of(order).is_some_and(|target| target_of(&self.order) == Some(target))
    }

    /// Updates the attempt of the node `id` from the latest reports of all nodes. Returns false if
    /// the attempt can be dropped, because it has expired or its migration has succeeded.
    /// `is_measuring` is whether the plan waits for the primaries to measure their slots.
    fn update(&mut self, id: NodeId, reports: &Reports, is_measuring: bool, now_ms: u64) -> bool {
        if now_ms - self.seen_ms > MEMORY_MS {
            return false;
        }
        let Some(own) = reports.get(&id) else { return true };

        let mut errors = [own.report.refusal.as_ref().or(own.report.facts.failure.as_ref()), None];
        let mut is_under_way = own.report.is_busy;
        if let Order::Migrate { target, slots } = &self.order {
            // The migration has succeeded if the source no longer owns the slots.
            if !own.sender.slots.as_ref().is_some_and(|owned| owned.contains(slots[0])) {
                return false;
            }
            let target = reports.get(target).map(|received| &received.report);
            errors[1] = target.and_then(|report| report.facts.failure.as_ref());
            is_under_way |= is_measuring || target.is_some_and(|report| report.is_busy);
        }

        for (known, new) in self.errors.iter_mut().zip(errors) {
            if let Some(new) = new {
                *known = Some(new.clone());
            }
        }
        if is_under_way {
            self.seen_ms = now_ms;
        }
        true
    }

    /// Records that the step was planned again. Returns whether it may run, which it may not during
    /// a pause.
    fn try_again(&mut self, now_ms: u64) -> bool {
        self.seen_ms = now_ms;
        self.phase = match self.phase {
            Phase::Trying { tries: 0, until_ms } if now_ms >= until_ms => {
                self.pause_ms = (2 * self.pause_ms).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
                Phase::Pausing { until_ms: now_ms + self.pause_ms }
            }
            Phase::Trying { tries, until_ms } => {
                Phase::Trying { tries: tries.saturating_sub(1), until_ms }
            }
            // Allow tries for a while rather than just once, because leaving a shard takes two
            // orders in close succession: one to be released by the primary, and one to leave.
            Phase::Pausing { until_ms } if now_ms >= until_ms => {
                Phase::Trying { tries: 0, until_ms: now_ms + VALID_MS }
            }
            Phase::Pausing { .. } => self.phase,
        };
        matches!(self.phase, Phase::Trying { .. })
    }

    fn warning(&self) -> PlanWarning {
        // Prefer the target's error, because the source of a migration only sees that the target
        // has closed the connection.
        let error = self.errors.iter().flatten().next_back().cloned();
        PlanWarning::FailingStep { step: self.reason.clone(), error }
    }
}

impl Retries {
    /// Applies the backoff to a new plan: removes paused steps, and adds warnings for failing ones.
    pub(super) fn follow(
        &mut self,
        plan: &mut Plan,
        snapshot: &ViewSnapshot,
        reports: &Reports,
        now_ms: u64,
    ) {
        self.0.retain(|&id, attempts| {
            attempts.retain_mut(|attempt| attempt.update(id, reports, plan.needs_usage, now_ms));
            !attempts.is_empty()
        });
        plan.steps.retain(|step| self.admit(step, snapshot, now_ms));

        let attempts = self.0.values().flatten();
        for failing in attempts.filter(|attempt| attempt.pause_ms > 0 && attempt.seen_ms == now_ms)
        {
            plan.warnings.push(failing.warning());
            plan.obstacle = Some("a step fails again and again".into());
        }
    }

    /// Counts a try of `step`, and returns whether it stays in the plan.
    fn admit(&mut self, step: &Step, snapshot: &ViewSnapshot, now_ms: u64) -> bool {
        let order = step.action.clone().map(|index| snapshot.ids[index]);
        let attempts = self.0.entry(snapshot.ids[step.node]).or_default();
        let mut attempt = match attempts.iter().position(|attempt| attempt.is_for(&order)) {
            Some(index) => Attempt { order, ..attempts.remove(index) },
            None => Attempt::new(order, step.reason.clone(), now_ms),
        };
        let is_admitted = attempt.try_again(now_ms);
        attempts.push(attempt);
        is_admitted
    }
}
