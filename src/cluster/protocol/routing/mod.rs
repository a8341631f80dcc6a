//! Where does a request go? [`Routing`] has the slot table and the cluster state. Both are derived,
//! and neither is saved. `derive.rs` keeps the table up to date. [`Router`] answers for one
//! request, and describes the table for clients.
//!
//! The cluster state is ok if this node reaches the majority of voters. With
//! cluster-require-full-coverage, all slots must be covered, too. A primary also waits for some
//! time after its start, and after it was in a minority (Redis: clusterUpdateState). A restarted
//! primary may also have to win an election first.
//!
//! Invariants (`Routing::check`):
//! 1. The indexes of the slot table agree with its rows.
//! 2. This node serves only slots of its own shard.
//! 3. No more voters answer than exist.

mod derive;
mod describe;
mod redirect;
mod table;

use base::limits::SLOTS;
use base::slots::Slot;

pub(super) use self::derive::SlotSource;
pub(super) use self::describe::{FLAG_NAMES, NO_FLAGS, Reader, is_aux};
pub use self::redirect::{Census, Query, Route, Router};
pub use self::table::SlotTable;
pub(super) use self::table::{Open, Row};
use crate::protocol::{Electorate, NodeFlags, NodeIndex, Nodes, Peers, Role, Settings};

/// How long a primary waits after its start before it serves, because a replica may have taken over
/// (Redis: CLUSTER_WRITABLE_DELAY).
const WRITABLE_DELAY_MS: u64 = 2000;

/// A primary that was in a minority waits for one node timeout before it serves again. The delay is
/// clamped to this range (Redis: CLUSTER_MIN_REJOIN_DELAY, CLUSTER_MAX_REJOIN_DELAY).
const REJOIN_DELAY_MS: std::ops::RangeInclusive<u64> = 500..=5000;

/// The state of the cluster for this node (`cluster_state` in CLUSTER INFO).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// This node accepts commands.
    Ok,
    /// The cluster is down for this node.
    #[default]
    Fail,
}

/// Cached counts of slot owners and their slots, so that CLUSTER INFO need not visit all nodes.
/// They are updated together with the cluster state.
#[derive(Clone, Copy, Debug, Default)]
struct Owners {
    /// Number of primaries that own slots. More than half of them are a majority.
    primaries: usize,
    /// Number of these primaries that answer.
    reached: usize,
    slots_pfail: usize,
    slots_fail: usize,
}

/// The slot table, and the cluster state that follows from it.
#[derive(Default)]
pub struct Routing {
    slots: SlotTable,
    state: State,
    owners: Owners,
    /// When this node first computed the cluster state.
    first_look_ms: Option<u64>,
    /// When the last turn began.
    awake_ms: u64,
    /// When this node last reached only a minority of the primaries, or continued after a
    /// suspension.
    minority_ms: Option<u64>,
    /// Why the cluster is down, as the server log has last said.
    outage: Option<&'static str>,
}

impl Routing {
    #[inline]
    pub fn slots(&self) -> &SlotTable {
        &self.slots
    }

    #[inline]
    pub fn state(&self) -> State {
        self.state
    }

    /// Whether this node serves every request for one key of this slot. Most requests need only
    /// this fast check. If it is false, [`Router::route`] decides.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.state == State::Ok && self.slots.is_stable(slot)
    }

    /// Number of primaries that own slots. More than half of them are a majority.
    pub fn size(&self) -> usize {
        self.owners.primaries
    }

    /// Number of the primaries with slots that answer.
    pub(super) fn reached_voters(&self) -> usize {
        self.owners.reached
    }

    /// Whether this node has slots that a replica could take.
    pub fn has_slots(&self, nodes: &Nodes) -> bool {
        self.slots.count_of(nodes.myself()) > 0
    }

    /// Whether any slot has an owner.
    pub fn has_assigned_slots(&self) -> bool {
        self.slots.assigned() > 0
    }

    /// Whether this node sends clients to `node` for any slot.
    pub fn owns_slots(&self, node: NodeIndex) -> bool {
        self.slots.count_of(node) > 0
    }

    pub fn slots_ok(&self) -> usize {
        self.slots.assigned().saturating_sub(self.owners.slots_pfail + self.owners.slots_fail)
    }

    pub fn slots_pfail(&self) -> usize {
        self.owners.slots_pfail
    }

    pub fn slots_fail(&self) -> usize {
        self.owners.slots_fail
    }

    /// Asserts the invariants of this folder.
    pub(super) fn check(&self) {
        self.slots.check();
        assert!(self.owners.reached <= self.owners.primaries, "only voters count as reached");
    }

    // ---- the cluster state

    /// Lets a founder serve at once, because no other node can have a newer state.
    pub(super) fn skip_start_delay(&mut self) {
        self.first_look_ms = Some(0);
        // The wait for the other founders has counted as time in a minority.
        self.minority_ms = None;
    }

    /// Call this after the founding if the other founders may have begun long ago. A replica
    /// may have replaced this node by now, so this node waits for news as after a restart.
    pub fn note_late_founding(&mut self) {
        self.first_look_ms = None;
    }

    /// When the last turn began.
    pub(super) fn awake_ms(&self) -> u64 {
        self.awake_ms
    }

    /// Call this at the start of each turn, before requests run. If a primary was suspended for a
    /// node timeout or longer, a replica may have replaced it. So the primary stops serving for a
    /// while, as if it were rejoining from a minority partition.
    #[inline]
    pub fn wake(&mut self, now_ms: u64, nodes: &Nodes, settings: &Settings) {
        let before_ms = std::mem::replace(&mut self.awake_ms, now_ms);
        if now_ms.saturating_sub(before_ms) >= settings.node_timeout_ms && before_ms != 0 {
            self.fail_if_replaceable(now_ms, nodes);
        }
    }

    #[cold]
    fn fail_if_replaceable(&mut self, now_ms: u64, nodes: &Nodes) {
        let replaceable =
            nodes.me().is_primary() && nodes.replicas_of(nodes.myself()).next().is_some();
        if replaceable && self.state == State::Ok {
            log::warn!("This node did not run for a node timeout. Cluster state changed: fail");
            self.state = State::Fail;
            self.minority_ms = Some(now_ms);
        }
    }

    /// Computes the cluster state and the number of primaries with slots.
    pub fn update(&mut self, now_ms: u64, peers: &Peers, role: &Role, settings: &Settings) {
        let nodes = &peers.nodes;
        // CLUSTER INFO shows the number of primaries, also while this node does not serve.
        self.count_owners(nodes);
        self.first_look_ms.get_or_insert(now_ms);
        // A node that has left only redirects, so it needs none of the delays.
        let primary = nodes.me().is_primary() && !peers.has_left_cluster();
        // With members, the election has shown that no replica has taken over.
        let fresh = self.has_just_started(now_ms) && !role.has_members();
        if primary && self.state == State::Fail && (fresh || role.is_recovering()) {
            return;
        }
        let minority =
            self.size() == 0 || !Electorate::new(nodes, self, role.shard()).reaches_majority();
        if minority {
            self.minority_ms = Some(now_ms);
        }
        let uncovered = settings.require_full_coverage && !self.is_covered();
        self.log_outage(minority, uncovered);
        let state = if minority || uncovered { State::Fail } else { State::Ok };
        if state == self.state {
            return;
        }
        // A lease shows at once that no replica has taken over.
        let has_lease = role.has_members() && role.has_lease(now_ms);
        if state == State::Ok && primary && !has_lease && self.is_rejoining(now_ms, settings) {
            return;
        }
        match state {
            State::Ok => log::info!("Cluster state changed: ok"),
            State::Fail => log::warn!("Cluster state changed: fail"),
        }
        self.state = state;
    }

    fn has_just_started(&self, now_ms: u64) -> bool {
        self.first_look_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) < WRITABLE_DELAY_MS)
    }

    /// Whether this node is in a minority, or was a moment ago.
    fn is_rejoining(&self, now_ms: u64, settings: &Settings) -> bool {
        let delay_ms =
            settings.node_timeout_ms.clamp(*REJOIN_DELAY_MS.start(), *REJOIN_DELAY_MS.end());
        self.minority_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < delay_ms)
    }

    /// Logs why the cluster is down, whenever the reason changes.
    fn log_outage(&mut self, minority: bool, uncovered: bool) {
        let reason = match (minority, uncovered) {
            _ if self.size() == 0 => None,
            (true, _) => Some("This node is in a minority partition"),
            (false, true) => Some("At least one hash slot is not served by any available node"),
            (false, false) => None,
        };
        if std::mem::replace(&mut self.outage, reason) != reason
            && let Some(reason) = reason
        {
            log::warn!("The cluster is down. {reason}.");
        }
    }

    fn count_owners(&mut self, nodes: &Nodes) {
        let mut owners = Owners::default();
        for (index, node) in nodes.iter() {
            let slots = self.slots.count_of(index);
            let votes = usize::from(node.is_primary() && self.slots.has_vote(index));
            owners.primaries += votes;
            if node.has_failed() {
                owners.slots_fail += slots;
            } else if node.is(NodeFlags::PFAIL) {
                owners.slots_pfail += slots;
            } else {
                owners.reached += votes;
            }
        }
        self.owners = owners;
    }

    /// Whether every slot has an owner that has not failed.
    fn is_covered(&self) -> bool {
        self.slots.assigned() == SLOTS && self.owners.slots_fail == 0
    }
}
