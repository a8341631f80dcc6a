//! The cluster state is ok if this node reaches the majority of voters. With
//! cluster-require-full-coverage, all slots must be covered, too. A primary also waits for some
//! time after its start, and after it was in a minority (Redis: clusterUpdateState). A restarted
//! primary may also have to win an election first.

use super::{Cluster, NodeFlags, Owners, State, Todo};
use crate::base::limits::SLOTS;

/// How long a primary waits after its start before it serves, because a replica may have taken over
/// (Redis: CLUSTER_WRITABLE_DELAY).
const WRITABLE_DELAY_MS: u64 = 2000;
/// A primary that was in a minority waits for one node timeout before it serves again. The delay is
/// clamped to this range (Redis: CLUSTER_MIN_REJOIN_DELAY, CLUSTER_MAX_REJOIN_DELAY).
const REJOIN_DELAY_MS: std::ops::RangeInclusive<u64> = 500..=5000;

impl Cluster {
    /// Call this at the start of each turn, before requests run. If a primary was suspended for a
    /// node timeout or longer, a replica may have replaced it. So the primary stops serving for a
    /// while, as if it were rejoining from a minority partition.
    #[inline]
    pub fn wake(&mut self, now_ms: u64) {
        let before_ms = std::mem::replace(&mut self.run.awake_ms, now_ms);
        if now_ms.saturating_sub(before_ms) >= self.settings.node_timeout_ms && before_ms != 0 {
            self.fail_if_replaceable(now_ms);
        }
    }

    #[cold]
    fn fail_if_replaceable(&mut self, now_ms: u64) {
        let replaceable = self.me().is_primary() && self.replicas_of(self.myself).next().is_some();
        if replaceable && self.state == State::Ok {
            log::warn!("This node did not run for a node timeout. Cluster state changed: fail");
            self.state = State::Fail;
            self.note_minority(now_ms);
        }
    }

    fn note_minority(&mut self, now_ms: u64) {
        self.run.minority_ms = Some(now_ms);
        self.note_absence();
    }

    /// A replica that a majority has seen fail before this primary's absence is no successor.
    fn note_absence(&mut self) {
        let is_alive = |replica| !self.nodes[replica].is(NodeFlags::FAIL);
        let has_candidate = self.replicas_of(self.myself).any(is_alive);
        self.run.may_have_successor |= self.me().is_primary() && has_candidate;
    }

    /// Ends the doubt of a primary that has had the time to hear of a successor. Runs in the cron.
    ///
    /// If no replica follows it any more, one may have taken over and moved slots, although no node
    /// has said so: other programs know no terms. So the primary stops defending its last moves,
    /// and the epochs decide. With members, only an election decides.
    pub(super) fn end_rejoining(&mut self, now_ms: u64) {
        let waits =
            self.has_just_started(now_ms) || self.is_rejoining(now_ms) || self.is_recovering();
        if waits || !std::mem::take(&mut self.run.may_have_successor) {
            return;
        }
        let works = |replica| !self.nodes[replica].is(NodeFlags::FAILING);
        let is_followed = self.replicas_of(self.myself).any(works);
        if self.me().is_primary() && !self.has_members() && !is_followed {
            self.slots.forget_all_taken();
            self.withdraw_outdated_offers();
        }
    }

    /// Computes the cluster state and the number of primaries with slots.
    pub(super) fn update_state(&mut self, now_ms: u64) {
        self.todo.remove(Todo::UPDATE_STATE);
        // CLUSTER INFO shows the number of primaries, also while this node does not serve.
        self.count_owners();
        if self.run.first_look_ms.is_none() {
            self.run.first_look_ms = Some(now_ms);
            self.note_absence();
        }
        let primary = self.me().is_primary();
        // With members, the election has shown that no replica has taken over.
        let fresh = self.has_just_started(now_ms) && !self.has_members();
        if primary && self.state == State::Fail && (fresh || self.is_recovering()) {
            return;
        }
        let minority = self.size() == 0 || !self.reaches_majority();
        if minority {
            self.note_minority(now_ms);
        }
        let uncovered = self.settings.require_full_coverage && !self.is_covered();
        self.log_outage(minority, uncovered);
        let state = if minority || uncovered { State::Fail } else { State::Ok };
        if state == self.state {
            return;
        }
        if state == State::Ok && primary && self.is_rejoining(now_ms) {
            return;
        }
        match state {
            State::Ok => log::info!("Cluster state changed: ok"),
            State::Fail => log::warn!("Cluster state changed: fail"),
        }
        self.state = state;
    }

    fn has_just_started(&self, now_ms: u64) -> bool {
        self.run.first_look_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) < WRITABLE_DELAY_MS)
    }

    /// Whether this node is in a minority, or was a moment ago.
    fn is_rejoining(&self, now_ms: u64) -> bool {
        let delay_ms =
            self.settings.node_timeout_ms.clamp(*REJOIN_DELAY_MS.start(), *REJOIN_DELAY_MS.end());
        self.run.minority_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < delay_ms)
    }

    /// Logs why the cluster is down, whenever the reason changes.
    fn log_outage(&mut self, minority: bool, uncovered: bool) {
        let reason = match (minority, uncovered) {
            _ if self.size() == 0 => None,
            (true, _) => Some("This node is in a minority partition"),
            (false, true) => Some("At least one hash slot is not served by any available node"),
            (false, false) => None,
        };
        if std::mem::replace(&mut self.run.outage, reason) != reason
            && let Some(reason) = reason
        {
            log::warn!("The cluster is down. {reason}.");
        }
    }

    /// Whether an election could get enough votes.
    pub fn reaches_majority(&self) -> bool {
        match self.is_small() {
            true => self.has_majority(|node| !self.nodes[node].is(NodeFlags::FAILING)),
            false => self.owners.reached >= self.majority().min(self.size()),
        }
    }

    fn count_owners(&mut self) {
        let (mut owners, mut reached) = (Owners::default(), 0);
        for (index, node) in self.nodes.iter() {
            let (slots, votes) = (self.slots.count_of(index), usize::from(self.is_voter(index)));
            owners.primaries += votes;
            if node.has_failed() {
                owners.slots_fail += slots;
            } else if node.is(NodeFlags::PFAIL) {
                owners.slots_pfail += slots;
            } else {
                reached += votes;
            }
        }
        self.owners = Owners { reached, ..owners };
    }

    /// Whether every slot has an owner that has not failed.
    fn is_covered(&self) -> bool {
        self.slots.assigned() == SLOTS && self.owners.slots_fail == 0
    }
}
