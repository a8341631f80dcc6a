//! The role of this node: replica, recovering primary or primary.
//!
//! [`Role`] runs the shard protocol (`consensus::shard`) and conducts this node's elections. The
//! node's flags in the node table and the source of its log are derived from it.
//!
//! A shard is in *quorum mode* (it has members) while `min-replicas-to-ack` is in effect. A primary
//! then passes through several stages:
//!
//! | this node | `is_primary` | `is_recovering` | `leads` | `has_lease` |
//! |---|---|---|---|---|
//! | owns the slots in the table, and has restarted | yes | yes | no | no |
//! | owns them, and has given up its term | yes | no | no | no |
//! | has won its term and logged the no-op entry | yes | no | yes | no |
//! | has committed that entry, and hears from a quorum | yes | no | yes | yes |
//!
//! Outside quorum mode, `is_primary`, `leads` and `has_lease` agree, and no node is recovering.
//!
//! The *log* is the replication stream. A primary starts its term by appending a *no-op entry* to
//! it, and serves only while it has a *lease*, which means that enough members have agreed not to
//! elect another node for a while.
//!
//! Invariants (`Role::check`):
//! 1. The flags of this node name exactly one role, which is the role in [`Role`].
//! 2. A primary follows no node.
//! 3. Only a primary pauses writes for a manual failover.
//! 4. A recovering primary adds nothing to its log.
//! 5. Only a replica takes over in a manual failover.
//!
//! | file | subject |
//! |---|---|
//! | `members.rs` | choosing the shard's members, and the status messages between them |
//! | `election.rs`, `candidates.rs` | campaigning and counting votes |
//! | `manual.rs`, `handover.rs` | failovers requested by an operator or by a shutdown |
//! | `stall.rs` | replacing a primary that answers pings but cannot commit |
//! | `condition.rs` | noticing that this node is impaired, and handing over because of it |
//! | `following.rs` | the source of the log, and replica migration |
//! | `group.rs` | whether a failover group may report its primary to clients |

mod candidates;
mod condition;
mod election;
mod following;
mod group;
mod handover;
mod manual;
mod members;
mod stall;

use std::collections::{BTreeMap, BTreeSet};

use base::rng::Rng;
use consensus::shard::{Acks, Pacemaker, Quorum, SavedShard, Shard, Term};

use self::candidates::Candidates;
use self::condition::Condition;
pub use self::condition::HealthFacts;
use self::election::Election;
use self::following::LogSource;
pub use self::group::{FailoverRefusal, Group, PrimaryStatus};
pub use self::handover::Handover;
use self::handover::Shutdown;
use self::manual::ManualFailover;
pub use self::members::{DurabilityGap, Members};
use self::stall::Stalls;
pub use self::stall::{StallReason, WriteProgress};
use crate::protocol::in_flight::Rollbacks;
use crate::protocol::{
    ChangeCount, ClusterNode, ClusterSettings, Electorate, Leaders, NodeId, NodeIndex, Nodes,
    Outbox, Peers, Routing, SaveUrgency, ShardId, ShardLogEntries, SlotStates, Store, Todo,
};

/// This node's role, and its state as a member of its shard.
pub struct Role {
    kind: RoleKind,
    /// This node's state machine in the shard protocol.
    shard: Shard<NodeId>,
    /// Counts changes to [`Shard::saved`].
    count: ChangeCount,
    /// Decides when to send a status to the other members, and when to campaign.
    pacemaker: Pacemaker<NodeId>,
    /// Where the log comes from, as last given to the event loop.
    source: LogSource,
    /// The primary that this node has last replicated from. After a restart, the one in nodes.conf.
    followed_id: Option<NodeId>,
    /// This node's attempt to become the primary.
    election: Option<Election>,
    /// Number of elections in a row in which this node did not get the majority in time.
    late_elections: u64,
    /// Since when this unhealthy replica has let the healthy ones campaign first.
    deferred_ms: Option<u64>,
    manual: Option<ManualFailover>,
    /// The replica that has asked to take over, while this primary probes its client port.
    probed_successor: Option<NodeId>,
    /// When this node's primary last asked it to take over.
    asked_ms: Option<u64>,
    /// Tracks whether this node or its primary is unable to commit writes.
    stalls: Stalls,
    condition: Condition,
    /// A replica with `cluster-replica-no-failover yes` is still elected if it has the longest log,
    /// since any other winner could lose committed writes. It then transfers leadership as soon as
    /// another member has caught up. This is the earliest time of the next attempt, or `None` if no
    /// transfer is pending.
    hand_back_ms: Option<u64>,
    /// Set while this node shuts down.
    shutdown: Option<Shutdown>,
    /// A lower `min-replicas-to-ack` set by an operator. Cleared once the members have adopted it.
    allowed_acks: Option<Acks>,
    /// The offset whose commit this replica has asked about, and when it asked.
    awaited: Option<(u64, u64)>,
    /// The end of the longest lease that this node has asked for.
    lease_end_ms: u64,
    /// The latest time until which this node has offered to use a lease.
    requested_until_ms: u64,
    /// A lease that ends by this time does not count, because the clock has stood still since it
    /// was requested.
    void_until_ms: u64,
    /// Members whose data an operator has given up, although they are still in the node table.
    given_up: BTreeSet<NodeId>,
    /// Whether this node has won an election that may have lost writes, and must report that.
    has_unproven_win: bool,
    announced: Announced,
    local_data: LocalData,
}

/// How the data that this node has started with affects its role (`engine/core/recovery.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalData {
    Ordinary,
    /// The data files are corrupt, so the node has no data. It campaigns only if an operator forces
    /// it to, and as a primary it asks a replica to take over.
    Corrupt,
    /// An operator wants this data to replace the shard's. The node replicates from nobody, and
    /// holds forced elections until it wins.
    Forced,
}

/// The role itself. State that must end with a role lives in its variant.
enum RoleKind {
    Replica {
        /// The deadline for replacing a primary that still works but has lost data.
        rescue_until_ms: u64,
        /// This replica asks for votes only after this time, because another replica of the same
        /// primary is asking.
        rival_until_ms: u64,
    },
    /// A primary that has not won an election since it started, and so must not append to its log.
    Recovering,
    Primary(Primary),
}

/// The state that ends when a primary becomes a replica.
#[derive(Default)]
struct Primary {
    /// Replicas that are temporarily excluded from the members, with their expiry on the lease
    /// clock. This outlives a term, because removing a member requires a new term.
    released: BTreeMap<NodeId, u64>,
    /// The MIGRATE batches that this primary has rolled back as their target (`in_flight.rs`).
    rollbacks: Rollbacks,
}

/// What was last reported to the event loop and the server log, so that only changes are reported.
#[derive(Default)]
struct Announced {
    /// The results of [`Members::is_quorum_mode`] and [`Role::leads`].
    gates: (bool, bool),
    quorum: Quorum<NodeId>,
    gap: Option<DurabilityGap>,
    /// Whether the warning that the shard has too few voters to fail over has been logged.
    lacks_voter: bool,
}

/// What [`Role`] needs from the rest of the cluster.
pub struct RoleContext<'a> {
    pub settings: &'a ClusterSettings,
    pub(super) peers: &'a mut Peers,
    pub(super) leaders: &'a mut Leaders,
    pub(super) routing: &'a Routing,
    pub(super) slot_states: &'a SlotStates,
    pub(super) entries: &'a ShardLogEntries,
    pub(super) store: &'a Store,
    pub(super) rng: &'a mut Rng,
    pub(super) out: &'a mut Outbox,
}

impl RoleContext<'_> {
    fn me(&self) -> &ClusterNode {
        self.peers.nodes.me()
    }

    fn myself(&self) -> NodeIndex {
        self.peers.nodes.myself()
    }

    fn candidates(&self) -> Candidates<'_> {
        Candidates { settings: self.settings, nodes: &self.peers.nodes, routing: self.routing }
    }
}

/// Number of cron runs between checks for too few voters. The delay gives a new cluster time to
/// form.
const VOTERS_TICKS: u64 = 100;

impl RoleKind {
    const REPLICA: RoleKind = RoleKind::Replica { rescue_until_ms: 0, rival_until_ms: 0 };
}

impl Role {
    /// Creates the role at startup. `saved` and `term` come from nodes.conf.
    pub(super) fn start(
        nodes: &Nodes,
        saved: SavedShard<NodeId>,
        term: Option<Term<NodeId>>,
    ) -> Role {
        let me = nodes.me();
        let shard = Shard::start(me.id, saved, term, me.is_primary());
        let (kind, source) = match (me.is_primary(), shard.is_primary()) {
            (false, _) => (RoleKind::REPLICA, LogSource::Nobody),
            (true, false) => (RoleKind::Recovering, LogSource::Nobody),
            (true, true) => (RoleKind::Primary(Primary::default()), LogSource::Myself(None)),
        };
        Role {
            kind,
            shard,
            count: ChangeCount::default(),
            pacemaker: Pacemaker::default(),
            source,
            followed_id: me.replica_of.map(|primary| nodes[primary].id),
            election: None,
            late_elections: 0,
            deferred_ms: None,
            manual: None,
            probed_successor: None,
            asked_ms: None,
            stalls: Stalls::default(),
            condition: Condition::default(),
            hand_back_ms: None,
            shutdown: None,
            allowed_acks: None,
            awaited: None,
            lease_end_ms: 0,
            requested_until_ms: 0,
            void_until_ms: 0,
            given_up: BTreeSet::new(),
            has_unproven_win: false,
            announced: Announced::default(),
            local_data: LocalData::Ordinary,
        }
    }

    // ---- queries

    pub fn shard(&self) -> &Shard<NodeId> {
        &self.shard
    }

    /// Whether this node's shard has members, whose quorum commits writes and elects primaries.
    #[inline]
    pub fn has_members(&self) -> bool {
        self.shard.is_quorum_mode()
    }

    /// Whether this node was a primary before it restarted and has not won an election since. Its
    /// data may lack committed writes, so replication treats it as a disconnected replica.
    pub fn is_recovering(&self) -> bool {
        matches!(self.kind, RoleKind::Recovering) && self.has_members()
    }

    /// Whether this node is the primary of its shard, and may add to the log.
    pub fn leads(&self) -> bool {
        let has_noop =
            || self.shard.position().is_some_and(|position| position.term == self.shard.term());
        !matches!(self.kind, RoleKind::Replica { .. })
            && (!self.has_members() || (self.shard.is_primary() && has_noop()))
    }

    /// Whether this node is a primary that is known to have every committed write.
    pub fn has_lease(&self, now_ms: u64) -> bool {
        let now_ms = now_ms.max(self.void_until_ms);
        self.leads() && (!self.has_members() || self.shard.lease_until_ms() > now_ms)
    }

    /// Whether the shard needs an election that this node could win, but only at the risk of losing
    /// committed writes, which the settings do not allow.
    pub fn awaits_operator(&self) -> bool {
        self.pacemaker.awaits_operator()
    }

    /// The term in which this node [leads](Role::leads).
    pub fn led_term(&self) -> Option<Term<NodeId>> {
        let term = self.shard.term()?;
        self.leads().then_some(term)
    }

    /// Whether every future primary of the shard will have the log up to `offset`. Always true
    /// outside quorum mode, where nothing waits for that.
    pub fn is_committed(&self, offset: u64) -> bool {
        !self.has_members() || self.committed_offset() >= Some(offset)
    }

    /// The commit point in quorum mode, once this primary has committed its no-op entry.
    pub fn committed_offset(&self) -> Option<u64> {
        if self.shard.has_committed_noop() { self.shard.commit_offset() } else { None }
    }

    pub fn local_data(&self) -> LocalData {
        self.local_data
    }

    /// Call this when the data files are corrupt or must win, and when that has ended.
    pub fn set_local_data(&mut self, local_data: LocalData, cx: &mut RoleContext) {
        self.local_data = local_data;
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    pub fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    pub fn is_in_manual_failover(&self) -> bool {
        self.manual.is_some()
    }

    /// Whether the event loop has been told that the log is this node's own.
    pub(super) fn has_own_log(&self) -> bool {
        matches!(self.source, LogSource::Myself(_))
    }

    /// The MIGRATEs that this primary has rolled back in its term.
    pub(super) fn rollbacks(&self) -> Option<&Rollbacks> {
        if let RoleKind::Primary(primary) = &self.kind { Some(&primary.rollbacks) } else { None }
    }

    pub(super) fn rollbacks_mut(&mut self) -> Option<&mut Rollbacks> {
        let RoleKind::Primary(primary) = &mut self.kind else { return None };
        Some(&mut primary.rollbacks)
    }

    /// Whether this primary has temporarily excluded `member` from the shard's members.
    fn is_released(&self, member: &NodeId) -> bool {
        matches!(&self.kind, RoleKind::Primary(primary) if primary.released.contains_key(member))
    }

    fn electorate<'a>(&'a self, cx: &'a RoleContext) -> Electorate<'a> {
        Electorate::new(&cx.peers.nodes, cx.routing, &self.shard)
    }

    fn members<'a>(&'a self, cx: &'a RoleContext) -> Members<'a> {
        let RoleContext { settings, routing, .. } = *cx;
        Members { settings, nodes: &cx.peers.nodes, leaders: cx.leaders, routing, role: self }
    }

    fn group<'a>(&'a self, cx: &'a RoleContext) -> Group<'a> {
        let RoleContext { settings, routing, .. } = *cx;
        Group { settings, nodes: &cx.peers.nodes, leaders: cx.leaders, routing, role: self }
    }

    /// Asserts the invariants of this module.
    pub(super) fn check(&self, nodes: &Nodes) {
        let me = nodes.me();
        let is_replica = matches!(self.kind, RoleKind::Replica { .. });
        assert!(me.is_replica() == is_replica && me.is_primary() != is_replica, "one role");
        assert!(is_replica || me.replica_of.is_none(), "a primary follows nobody");
        assert!(!is_replica || self.paused_for().is_none(), "only a primary pauses for a replica");
        assert!(is_replica || !self.is_successor(), "a promotion ends a manual failover");
        self.shard.check();
        if let RoleKind::Recovering = self.kind {
            assert_eq!(
                self.source,
                LogSource::Nobody,
                "a recovering primary adds nothing to its log"
            );
        }
    }

    // ---- role changes, called by `transitions.rs`, which also updates the other components

    pub(super) fn become_replica(&mut self, primary: NodeIndex, cx: &mut RoleContext) {
        assert!(primary != cx.myself(), "a node does not replicate itself");
        let myself = cx.myself();
        self.kind = RoleKind::REPLICA;
        self.hand_back_ms = None;
        cx.peers.nodes.set_as_replica(myself, cx.out);
        cx.peers.nodes.set_primary_of(myself, Some(primary), cx.out);
        self.shard.step_down();
        self.end_manual_failover(cx.out);
        cx.out.mark(Todo::GREET_PRIMARY | Todo::SHARD);
    }

    /// Does nothing on a primary.
    pub(super) fn become_primary(&mut self, cx: &mut RoleContext) {
        if let RoleKind::Replica { .. } = self.kind {
            self.kind = match self.source {
                LogSource::Nobody => RoleKind::Recovering,
                LogSource::Myself(_) | LogSource::Primary { .. } => {
                    RoleKind::Primary(Primary::default())
                }
            };
            let myself = cx.myself();
            cx.peers.nodes.set_as_primary(myself, cx.out);
        }
    }

    /// Drops the state of this primary's last term.
    pub(super) fn end_term(&mut self) {
        if let RoleKind::Primary(primary) = &mut self.kind {
            primary.rollbacks = Rollbacks::default();
        }
    }

    /// Moves this node to another shard. The protocol forgets the members of the former shard.
    pub(super) fn enter_shard(&mut self, shard: ShardId, cx: &mut RoleContext) {
        cx.peers.nodes.edit_me(|me| me.shard = shard);
        if self.local_data == LocalData::Forced {
            self.local_data = LocalData::Ordinary;
        }
        self.end_term();

        // Gossip does not carry shard IDs, so a new replica may learn its shard's ID only after
        // joining. Its promise still has epoch 0 at that point, and no candidate relies on it.
        let saved = self.shard.saved();
        let is_new = saved.config.is_empty() && saved.promised.is_some_and(|term| term.epoch == 0);
        let next = saved.for_next_shard(cx.me().id, cx.leaders.current_epoch().0);
        self.restart_protocol(if is_new { saved.clone() } else { next }, cx);
    }

    /// Starts the shard protocol from `saved`, as after a restart of the process.
    pub(super) fn restart_protocol(&mut self, saved: SavedShard<NodeId>, cx: &mut RoleContext) {
        let me = cx.me();
        let term = cx.leaders.term_of(me.shard);
        if saved != *self.shard.saved() || self.shard.is_dirty() {
            self.count.note(SaveUrgency::Write);
        }

        self.shard = Shard::start(me.id, saved, term, me.is_primary());
        self.pacemaker = Pacemaker::default();
        self.election = None;
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// Starts the protocol again from what it has saved, because this node's term has changed.
    pub(super) fn reload_protocol(&mut self, cx: &mut RoleContext) {
        self.restart_protocol(self.shard.saved().clone(), cx);
    }

    /// Call this when this node follows the winner of a new term of its shard.
    pub(super) fn on_term_of_primary(&mut self, term: Term<NodeId>) {
        self.shard.on_term(term);
        self.restart_manual_failover();
    }

    /// Call this when a node has been removed from the node table.
    pub(super) fn on_node_removed(&mut self, gone: &ClusterNode, nodes: &Nodes) {
        if gone.shard == nodes.me().shard || self.shard.saved().config.contains(gone.id) {
            self.shard.on_departure(gone.id);
        }
        self.pacemaker.forget(gone.id);
    }

    // ---- nodes.conf and time

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.count
    }

    /// Schedules a save if the shard protocol's state has changed. Outside quorum mode, nothing
    /// waits for the save.
    pub(super) fn note_shard_change(&mut self, cx: &mut RoleContext) {
        if !self.shard.is_dirty() {
            return;
        }
        if self.members(cx).is_quorum_mode() {
            self.count.note(SaveUrgency::Sync);
        } else {
            self.count.note(SaveUrgency::Write);
            self.shard.on_saved();
        }
    }

    /// Call this when nodes.conf has been fsynced. Returns whether the protocol was waiting for
    /// that.
    pub(super) fn on_synced(&mut self, cx: &mut RoleContext) -> bool {
        let has_waited = self.shard.is_dirty();
        if has_waited {
            self.shard.on_saved();
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
            self.follow_primary(cx);
        }
        has_waited
    }

    /// Call this if the loaded files contain everything that this member acknowledged.
    ///
    /// The whole volume could be an old copy, in which case that claim is outdated. The member
    /// therefore relies on its files only after a node timeout, which gives all running members
    /// time to take part in the election.
    pub fn note_complete_files(&mut self, started_ms: u64, cx: &RoleContext) {
        self.shard.restore(started_ms, cx.settings.node_timeout_ms);
    }

    /// Call this if the timer clock may have stood still, as in a paused virtual machine. It
    /// invalidates the current lease, and any lease that is still being requested. The primary then
    /// asks the members for a new lease.
    pub fn distrust_lease(&mut self, cx: &mut RoleContext) {
        self.void_until_ms = self.requested_until_ms;
        self.pacemaker.send_again();
        cx.out.mark(Todo::SHARD);
    }

    /// Runs the periodic work, once per cron.
    pub(super) fn on_tick(&mut self, now_ms: u64, cx: &mut RoleContext) {
        self.shard.on_time(now_ms);
        self.hand_over_without_data(now_ms, cx);
        if let RoleKind::Primary(primary) = &mut self.kind {
            primary.released.retain(|_, until_ms| now_ms < *until_ms);
        }

        let is_due = cx.peers.ticks().is_multiple_of(VOTERS_TICKS) && !self.announced.lacks_voter;
        if is_due && self.electorate(cx).lacks_voter() {
            self.announced.lacks_voter = true;
            log::warn!(
                "This shard cannot fail over by itself, because one of two nodes is no majority. \
                 It needs a third node, or the cluster needs three shards."
            );
        }
        cx.out.mark(Todo::FAILOVER | Todo::SHARD);
    }
}
