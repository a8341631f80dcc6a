//! A *survey* asks all nodes for their reports. The planner makes one survey after the other, and
//! plans after each. Any other node makes a survey for a command that needs a view.

use std::collections::BTreeSet;

use super::scaled_ms;
use super::view::{Picture, Received, Reports};
use crate::planner;
use crate::protocol::{Cluster, NodeFlags, NodeId};

/// The pause between two surveys while there is work, for each hundred nodes.
const BUSY_PAUSE_MS: u64 = 50;
/// The same pause while there is no work.
const IDLE_PAUSE_MS: u64 = 1000;
/// The longest wait for reports.
const PATIENCE_MS: u64 = 1000;
/// A planner without seeds works this long after a node has woken it.
const AWAKE_MS: u64 = 3000;
/// A command waits at most this long for its view.
pub const VIEW_PATIENCE_MS: u64 = 60_000;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Resting,
    Asking(Survey),
    Ended(Ended),
}

#[derive(Debug)]
struct Survey {
    nonce: u64,
    began_ms: u64,
    /// The working nodes that have not reported yet.
    awaited: BTreeSet<NodeId>,
    reports: Reports,
}

/// A survey that waits for its plan.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) picture: Picture,
    pub(super) reports: Reports,
    /// Whether the turn that has made the view is over. In a big cluster, the view and the plan
    /// each fill a turn.
    is_due: bool,
}

/// One or more commands wait for a view.
#[derive(Clone, Copy, Debug)]
struct Wish {
    since_ms: u64,
    needs_usage: bool,
}

/// The view that fulfills a [`Wish`].
#[derive(Debug)]
struct Grant {
    picture: Picture,
    has_usage: bool,
    /// The number of cron runs since the grant. The first run may come before the waiting commands
    /// run again, so only the second run ends the grant.
    age_ticks: u64,
}

#[derive(Debug, Default)]
pub(super) struct Surveys {
    phase: Phase,
    /// When the next survey may begin.
    due_ms: u64,
    woken_ms: Option<u64>,
    wish: Option<Wish>,
    grant: Option<Grant>,
}

impl Surveys {
    // ---- why a survey is wanted

    pub(super) fn wake(&mut self, now_ms: u64) {
        if !self.is_awake(now_ms) {
            self.due_ms = 0;
        }
        self.woken_ms = Some(now_ms);
    }

    pub(super) fn is_awake(&self, now_ms: u64) -> bool {
        self.woken_ms.is_some_and(|at_ms| now_ms - at_ms < AWAKE_MS)
    }

    pub(super) fn request_view(&mut self, needs_usage: bool, now_ms: u64) -> Option<Picture> {
        if let Some(grant) = self.grant.as_ref().filter(|it| it.has_usage || !needs_usage) {
            return Some(grant.picture.clone());
        }
        let needs_usage = needs_usage || self.usage_wished_ms().is_some();
        (self.wish, self.due_ms) = (Some(Wish { since_ms: now_ms, needs_usage }), 0);
        None
    }

    /// Whether a command waits for a view.
    pub(super) fn is_wished(&self) -> bool {
        self.wish.is_some()
    }

    /// Since when a command waits for a view with the usage of the slots.
    pub(super) fn usage_wished_ms(&self) -> Option<u64> {
        self.wish.filter(|wish| wish.needs_usage).map(|wish| wish.since_ms)
    }

    /// Ends old grants and old wishes.
    pub(super) fn cron(&mut self, now_ms: u64) {
        if let Some(grant) = &mut self.grant {
            grant.age_ticks += 1;
        }
        self.grant.take_if(|grant| grant.age_ticks > 1);
        self.wish.take_if(|wish| now_ms - wish.since_ms > VIEW_PATIENCE_MS);
    }

    // ---- the steps of a survey, in order

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        matches!(self.phase, Phase::Resting) && now_ms >= self.due_ms
    }

    /// Returns the nodes that must get the question.
    pub(super) fn begin(&mut self, nonce: u64, cluster: &Cluster, now_ms: u64) -> Vec<NodeId> {
        assert!(self.is_due(now_ms));
        let asked = || {
            let nodes = cluster.nodes().iter();
            nodes.filter(|&(it, _)| it == cluster.myself() || cluster.peers().takes_messages(it))
        };
        let working = asked().filter(|(_, node)| !node.is(NodeFlags::FAILING));
        let awaited = working.map(|(_, node)| node.id).collect();
        self.phase =
            Phase::Asking(Survey { nonce, began_ms: now_ms, awaited, reports: Reports::new() });
        asked().map(|(_, node)| node.id).collect()
    }

    pub(super) fn on_report(&mut self, nonce: u64, received: Received) {
        if let Phase::Asking(survey) = &mut self.phase
            && survey.nonce == nonce
        {
            survey.awaited.remove(&received.sender.id);
            survey.reports.insert(received.sender.id, received);
        }
    }

    /// Ends the survey if all working nodes have reported, or if the time is up. `picture` gets the
    /// nonce and the reports.
    pub(super) fn end_if_over(
        &mut self,
        now_ms: u64,
        picture: impl FnOnce(u64, &Reports) -> Picture,
    ) {
        let Phase::Asking(survey) = &mut self.phase else { return };
        if !survey.awaited.is_empty() && now_ms - survey.began_ms < PATIENCE_MS {
            return;
        }
        let reports = std::mem::take(&mut survey.reports);
        let picture = picture(survey.nonce, &reports);
        let is_measured = |node: &planner::Node| {
            node.usage.is_some() || node.slots.is_empty() || node.health != planner::Health::Up
        };
        let has_usage = picture.view.nodes.iter().all(is_measured);
        // A command must not get reports that are older than the command.
        let is_met =
            |wish: &mut Wish| survey.began_ms >= wish.since_ms && (has_usage || !wish.needs_usage);
        if self.wish.take_if(is_met).is_some() {
            self.grant = Some(Grant { picture: picture.clone(), has_usage, age_ticks: 0 });
        }
        self.phase = Phase::Ended(Ended { picture, reports, is_due: false });
    }

    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended(_))
    }

    /// Call this once in each turn. Returns a survey in the turn after its end.
    pub(super) fn take_ended(&mut self) -> Option<Ended> {
        match std::mem::take(&mut self.phase) {
            Phase::Ended(ended) if ended.is_due => return Some(ended),
            Phase::Ended(ended) => self.phase = Phase::Ended(Ended { is_due: true, ..ended }),
            other => self.phase = other,
        }
        None
    }

    /// Sets the time of the next survey.
    pub(super) fn schedule(&mut self, has_work: bool, cluster: &Cluster, now_ms: u64) {
        let pause_ms = if has_work || self.is_wished() { BUSY_PAUSE_MS } else { IDLE_PAUSE_MS };
        self.due_ms = now_ms + scaled_ms(pause_ms, cluster);
    }
}
