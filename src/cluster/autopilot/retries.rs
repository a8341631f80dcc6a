//! The planner repeats a step until a report shows its effect. A failed migration or failover costs
//! memory and delays clients. So a step that fails again and again becomes a warning, and is tried
//! less and less often.

use std::collections::BTreeMap;

use super::orders::{Order, VALID_MS};
use super::view::{Picture, Reports};
use crate::planner::{Plan, Step};
use crate::protocol::NodeId;

/// A step fails if it has had no effect after this many tries, and after this time.
const TRIES_MIN: u32 = 3;
const PATIENCE_MS: u64 = 5000;
/// The first and the longest pause. Each pause is twice the one before.
const PAUSE_MS: (u64, u64) = (1000, 30_000);
/// A step is forgotten if it was neither planned nor under way for this time.
const MEMORY_MS: u64 = 5000;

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

fn target_of(order: &Order) -> Option<NodeId> {
    if let Order::Migrate { target, .. } = order { Some(*target) } else { None }
}

impl Attempt {
    fn new(order: Order, reason: String, now_ms: u64) -> Attempt {
        let phase = Phase::Trying { tries: TRIES_MIN, until_ms: now_ms + PATIENCE_MS };
        Attempt { order, reason, errors: [None, None], phase, pause_ms: 0, seen_ms: now_ms }
    }

    /// Each plan may choose other slots for the same migration.
    fn is_for(&self, order: &Order) -> bool {
        self.order == *order
            || target_of(order).is_some_and(|it| target_of(&self.order) == Some(it))
    }

    /// Takes the news of a survey about the node `id`. Returns false if the attempt is over.
    fn update(&mut self, id: NodeId, reports: &Reports, is_measuring: bool, now_ms: u64) -> bool {
        if now_ms - self.seen_ms > MEMORY_MS {
            return false;
        }
        let Some(own) = reports.get(&id) else { return true };
        let mut errors = [own.report.refusal.as_ref().or(own.report.facts.failure.as_ref()), None];
        let mut is_under_way = own.report.is_busy;
        if let Order::Migrate { target, slots } = &self.order {
            if !own.sender.slots.as_ref().is_some_and(|owned| owned.contains(slots[0])) {
                return false;
            }
            let target = reports.get(target).map(|it| &it.report);
            errors[1] = target.and_then(|it| it.facts.failure.as_ref());
            is_under_way |= is_measuring || target.is_some_and(|it| it.is_busy);
        }
        for (known, new) in self.errors.iter_mut().zip(errors) {
            *known = new.cloned().or(known.take());
        }
        if is_under_way {
            self.seen_ms = now_ms;
        }
        true
    }

    /// Returns false during a pause.
    fn try_again(&mut self, now_ms: u64) -> bool {
        self.seen_ms = now_ms;
        self.phase = match self.phase {
            Phase::Trying { tries: 0, until_ms } if now_ms >= until_ms => {
                self.pause_ms = (2 * self.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1);
                Phase::Pausing { until_ms: now_ms + self.pause_ms }
            }
            Phase::Trying { tries, until_ms } => {
                Phase::Trying { tries: tries.saturating_sub(1), until_ms }
            }
            // A member leaves its shard with two orders that follow each other closely.
            Phase::Pausing { until_ms } if now_ms >= until_ms => {
                Phase::Trying { tries: 0, until_ms: now_ms + VALID_MS }
            }
            Phase::Pausing { .. } => self.phase,
        };
        matches!(self.phase, Phase::Trying { .. })
    }

    fn warning(&self) -> String {
        // The source of a migration only sees that the target has closed the connection.
        let error = self.errors.iter().flatten().next_back();
        let error =
            error.map_or("The server log of the node may say why", |it| it.trim_end_matches('.'));
        format!("This step fails again and again: {} {error}.", self.reason)
    }
}

impl Retries {
    /// Takes note of a new plan. Removes the steps that pause, and warns of the steps that fail.
    pub(super) fn follow(
        &mut self,
        plan: &mut Plan,
        picture: &Picture,
        reports: &Reports,
        now_ms: u64,
    ) {
        self.0.retain(|&id, attempts| {
            attempts.retain_mut(|it| it.update(id, reports, plan.needs_usage, now_ms));
            !attempts.is_empty()
        });
        plan.steps.retain(|step| self.admit(step, picture, now_ms));
        let attempts = self.0.values().flatten();
        for failing in attempts.filter(|it| it.pause_ms > 0 && it.seen_ms == now_ms) {
            plan.warnings.push(failing.warning());
            plan.obstacle = Some("a step fails again and again".into());
        }
    }

    fn admit(&mut self, step: &Step, picture: &Picture, now_ms: u64) -> bool {
        let order = step.action.clone().map(|index| picture.ids[index]);
        let attempts = self.0.entry(picture.ids[step.node]).or_default();
        let mut attempt = match attempts.iter().position(|it| it.is_for(&order)) {
            Some(at) => Attempt { order, ..attempts.remove(at) },
            None => Attempt::new(order, step.reason.clone(), now_ms),
        };
        let is_admitted = attempt.try_again(now_ms);
        attempts.push(attempt);
        is_admitted
    }
}
