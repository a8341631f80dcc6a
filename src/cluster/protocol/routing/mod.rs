//! Request routing. [`Routing`] holds the slot table and the cluster state, both of which are
//! derived from other state and never saved. `derive.rs` keeps the table up to date. [`Router`]
//! decides where one request goes, and describes the table to clients.
//!
//! The cluster state is ok if this node can reach a majority of the voters and, with
//! `cluster-require-full-coverage`, all slots are covered. A primary additionally waits for a while
//! after it starts and after it has been in a minority partition (Redis: clusterUpdateState). A
//! restarted primary may also have to win an election first.
//!
//! The *voters* are normally the primaries with slots (see [`Electorate`]). *Quorum mode* means
//! that `min-replicas-to-ack` is in effect. A primary then serves only while it has a *lease*, a
//! period in which its replicas will not elect another node.
//!
//! Invariants (`Routing::check`):
//! 1. The indexes of the slot table agree with its rows.
//! 2. This node serves only slots of its own shard.
//! 3. The number of reachable voters does not exceed the number of voters.

mod derive;
mod describe;
mod redirect;
mod table;

use base::limits::SLOTS;
use base::slots::Slot;

pub(super) use self::derive::SlotSource;
pub(super) use self::describe::{FLAG_NAMES, NO_FLAGS, NodeLineReader, is_aux};
pub use self::redirect::{KeyPresence, Route, RouteRequest, Router};
pub use self::table::SlotTable;
pub(super) use self::table::{OpenSlotPeer, SlotRow};
use crate::protocol::{ClusterSettings, Electorate, NodeFlags, NodeIndex, Nodes, Peers, Role};

/// How long a primary waits after its start before it serves, because a replica may have taken over
/// (Redis: CLUSTER_WRITABLE_DELAY).
const WRITABLE_DELAY_MS: u64 = 2000;

/// A primary that was in a minority waits for one node timeout before it serves again. The delay is
/// clamped to this range (Redis: CLUSTER_MIN_REJOIN_DELAY, CLUSTER_MAX_REJOIN_DELAY).
const REJOIN_DELAY_MS: std::ops::RangeInclusive<u64> = 500..=5000;

/// The state of the cluster for this node (`cluster_state` in CLUSTER INFO).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClusterState {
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
    /// How many of these primaries are reachable.
    reached: usize,
    slots_pfail: usize,
    slots_fail: usize,
}

/// The slot table, and the cluster state that follows from it.
#[derive(Default)]
pub struct Routing {
    slots: SlotTable,
    state: ClusterState,
    owners: Owners,
    /// When this node first computed the cluster state.
    first_update_ms: Option<u64>,
    /// When the last event-loop iteration started.
    awake_ms: u64,
    /// When this node last found itself in a minority partition, or resumed after being suspended.
    minority_ms: Option<u64>,
    /// The reason for the cluster being down that was last written to the server log.
    outage: Option<&'static str>,
}

impl Routing {
    #[inline]
    pub fn slots(&self) -> &SlotTable {
        &self.slots
    }

    #[inline]
    pub fn state(&self) -> ClusterState {
        self.state
    }

    /// Whether this node serves every request for one key of this slot. Most requests need only
    /// this fast check. If it is false, [`Router::route`] decides.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.state == ClusterState::Ok && self.slots.is_stable(slot)
    }

    /// Number of primaries that own slots. More than half of them are a majority.
    pub fn size(&self) -> usize {
        self.owners.primaries
    }

    /// The number of reachable primaries that own slots.
    pub(super) fn reached_voters(&self) -> usize {
        self.owners.reached
    }

    /// Whether this node has slots that a replica could take over.
    pub fn has_slots(&self, nodes: &Nodes) -> bool {
        self.slots.count_of(nodes.myself()) > 0
    }

    /// Whether any slot has an owner.
    pub fn has_assigned_slots(&self) -> bool {
        self.slots.assigned() > 0
    }

    /// Whether this node redirects clients to `node` for any slot.
    pub fn owns_slots(&self, node: NodeIndex) -> bool {
        self.slots.count_of(node) > 0
    }

    /// The number of assigned slots whose owner is flagged neither PFAIL nor FAIL.
    pub fn slots_ok(&self) -> usize {
        self.slots.assigned().saturating_sub(self.owners.slots_pfail + self.owners.slots_fail)
    }

    pub fn slots_pfail(&self) -> usize {
        self.owners.slots_pfail
    }

    pub fn slots_fail(&self) -> usize {
        self.owners.slots_fail
    }

    /// Asserts the invariants of this module.
    pub(super) fn check(&self) {
        self.slots.check();
        assert!(self.owners.reached <= self.owners.primaries, "only voters count as reached");
    }

    // ---- the cluster state

    /// Lets a bootstrap node serve immediately, because no other node can have a newer state.
    pub(super) fn skip_start_delay(&mut self) {
        self.first_update_ms = Some(0);
        // Waiting for the other bootstrap nodes was counted as time in a minority partition.
        self.minority_ms = None;
    }

    /// Call this after bootstrapping if the other bootstrap nodes may have started long ago. A
    /// replica may have replaced this node by now, so it waits for news as it would after a
    /// restart.
    pub fn note_late_bootstrap(&mut self) {
        self.first_update_ms = None;
    }

    /// When the last event-loop iteration started.
    pub(super) fn awake_ms(&self) -> u64 {
        self.awake_ms
    }

    /// Call this at the start of every event-loop iteration, before any request runs. A primary
    /// that was suspended for a node timeout or longer may have been replaced by a replica, so it
    /// stops serving for a while, as if it were rejoining from a minority partition.
    #[inline]
    pub fn wake(&mut self, now_ms: u64, nodes: &Nodes, settings: &ClusterSettings) {
        let before_ms = std::mem::replace(&mut self.awake_ms, now_ms);
        if now_ms.saturating_sub(before_ms) >= settings.node_timeout_ms && before_ms != 0 {
            self.fail_if_replaceable(now_ms, nodes);
        }
    }

    /// Stops serving after a suspension, if this node is a primary that a replica could have
    /// replaced.
    #[cold]
    fn fail_if_replaceable(&mut self, now_ms: u64, nodes: &Nodes) {
        let replaceable =
            nodes.me().is_primary() && nodes.replicas_of(nodes.myself()).next().is_some();
        if !replaceable {
            return;
        }

        self.minority_ms = Some(now_ms);
        if self.state == ClusterState::Ok {
            log::warn!("This node did not run for a node timeout. Cluster state changed: fail");
            self.state = ClusterState::Fail;
        }
    }

    /// Computes the cluster state and the number of primaries with slots.
    pub fn update(&mut self, now_ms: u64, peers: &Peers, role: &Role, settings: &ClusterSettings) {
        let nodes = &peers.nodes;
        // CLUSTER INFO shows the number of primaries even while this node is not serving.
        self.count_owners(nodes);
        self.first_update_ms.get_or_insert(now_ms);

        // A node that has left the cluster only redirects, so it needs none of the delays.
        let primary = nodes.me().is_primary() && !peers.has_left_cluster();
        // In quorum mode, winning the election already proves that no replica has taken over.
        let fresh = self.has_just_started(now_ms) && !role.has_members();
        if primary && self.state == ClusterState::Fail && (fresh || role.is_recovering()) {
            return;
        }

        let minority =
            self.size() == 0 || !Electorate::new(nodes, self, role.shard()).reaches_majority();
        if minority {
            self.minority_ms = Some(now_ms);
        }
        let uncovered = settings.require_full_coverage && !self.is_covered();
        self.log_outage(minority, uncovered);

        let state = if minority || uncovered { ClusterState::Fail } else { ClusterState::Ok };
        if state == self.state {
            return;
        }

        // A lease proves immediately that no replica has taken over.
        let has_lease = role.has_members() && role.has_lease(now_ms);
        if state == ClusterState::Ok && primary && !has_lease && self.is_rejoining(now_ms, settings)
        {
            return;
        }

        match state {
            ClusterState::Ok => log::info!("Cluster state changed: ok"),
            ClusterState::Fail => log::warn!("Cluster state changed: fail"),
        }
        self.state = state;
    }

    /// Whether this node has just been down, suspended or in a minority partition. It may then not
    /// know of the latest failovers yet.
    pub(super) fn was_recently_away(&self, now_ms: u64, settings: &ClusterSettings) -> bool {
        self.has_just_started(now_ms) || self.is_rejoining(now_ms, settings)
    }

    fn has_just_started(&self, now_ms: u64) -> bool {
        self.first_update_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) < WRITABLE_DELAY_MS)
    }

    /// Whether this node is in a minority partition, or was in one very recently.
    fn is_rejoining(&self, now_ms: u64, settings: &ClusterSettings) -> bool {
        let delay_ms =
            settings.node_timeout_ms.clamp(*REJOIN_DELAY_MS.start(), *REJOIN_DELAY_MS.end());
        self.minority_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < delay_ms)
    }

    /// Logs why the cluster is down, whenever the reason changes.
    fn log_outage(&mut self, minority: bool, uncovered: bool) {
        let reason = if self.size() == 0 {
            None
        } else if minority {
            Some("This node is in a minority partition")
        } else if uncovered {
            Some("At least one hash slot is not served by any available node")
        } else {
            None
        };

        let previous = std::mem::replace(&mut self.outage, reason);
        if reason != previous
            && let Some(reason) = reason
        {
            log::warn!("The cluster is down. {reason}.");
        }
    }

    /// Recomputes the cached [`Owners`] from the node table.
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
