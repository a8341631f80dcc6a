//! What is this node: a replica, a recovering primary, or a primary? [`Role`] has the answer, runs
//! the shard protocol (`consensus::shard`), and wins elections. The flags of this node in the table
//! of nodes and the source of its log follow from the role.
//!
//! A shard *has members* when `min-replicas-to-ack` is in force in it. Then "primary" has degrees:
//!
//! | true on a node that | `Node::is_primary` | `is_recovering` | `leads` | `has_lease` |
//! |---|---|---|---|---|
//! | owns the slots in the table, and has restarted | yes | yes | no | no |
//! | owns them, and has given up its term | yes | no | no | no |
//! | has won its term, and has written the mark | yes | no | yes | no |
//! | has committed the mark, and hears from N members | yes | no | yes | yes |
//!
//! Without members, `is_primary`, `leads` and `has_lease` agree, and no node is recovering.
//!
//! Invariants (`Role::check`):
//! 1. The flags of this node name exactly one role, which is the role in [`Role`].
//! 2. A primary follows no node.
//! 3. Only a primary pauses writes for a manual failover.
//! 4. A recovering primary adds nothing to its log.
//!
//! | file | job |
//! |---|---|
//! | `members.rs` | which members the shard should have, and the statuses between them |
//! | `election.rs`, `candidates.rs` | this node stands, and counts its votes |
//! | `manual.rs`, `handover.rs` | a failover for an operator, and before a shutdown |
//! | `stall.rs` | when a primary that answers, but commits nothing, is replaced |
//! | `following.rs` | where the log comes from, and which primary a replica moves to |
//! | `group.rs` | whether a failover group may name its primary |

mod candidates;
mod election;
mod following;
mod group;
mod handover;
mod manual;
mod members;
mod stall;

use std::collections::BTreeMap;

use base::rng::Rng;
use consensus::shard::{Acks, Pacemaker, Quorum, Saved, Shard, Term};

use self::candidates::Candidates;
use self::election::Election;
use self::following::Source;
pub use self::group::{Group, NoFailover, Standing};
pub use self::handover::Handover;
use self::handover::Shutdown;
use self::manual::ManualFailover;
pub use self::members::{Gap, Members};
use self::stall::Stalls;
pub use self::stall::{Obstacle, Writes};
use crate::protocol::leaving::Rollbacks;
use crate::protocol::{
    ChangeCount, Electorate, Entries, Leaders, Node, NodeId, NodeIndex, Nodes, Outbox, Peers,
    Routing, Settings, ShardId, SlotStates, Store, Todo, Urgency,
};

/// The role of this node, and its part in its shard.
pub struct Role {
    kind: Kind,
    shard: Shard<NodeId>,
    /// The changes of [`Shard::saved`].
    count: ChangeCount,
    pacemaker: Pacemaker<NodeId>,
    /// Where the log comes from, as last given to the event loop.
    source: Source,
    /// The primary that this node has last replicated from. After a restart, the one in nodes.conf.
    followed_id: Option<NodeId>,
    /// This node's attempt to become the primary.
    election: Option<Election>,
    /// Number of elections in a row in which this node did not get the majority in time.
    late_elections: u64,
    manual: Option<ManualFailover>,
    stalls: Stalls,
    /// Set on a primary that must not lead, and has won only because it had the longest log: when
    /// it may next ask a member to take over.
    hand_back_ms: Option<u64>,
    /// Set while this node shuts down.
    shutdown: Option<Shutdown>,
    /// The lower `min-replicas-to-ack` that an operator has set, until the members have that value.
    allowed_acks: Option<Acks>,
    /// The offset whose commit this replica has asked for, and the time of the question.
    awaited: Option<(u64, u64)>,
    /// The end of the longest lease that this node has asked for.
    lease_end_ms: u64,
    announced: Announced,
}

/// Each variant owns the state that ends with the role.
enum Kind {
    Replica {
        /// The deadline for replacing a primary that still works but has lost data.
        rescue_until_ms: u64,
        /// This replica asks for votes only after this time, because another replica of the same
        /// primary is asking.
        rival_until_ms: u64,
    },
    /// A primary that has won no election since its start, and so must not add to its log.
    Recovering,
    Primary(Primary),
}

/// The state that ends when a primary becomes a replica.
#[derive(Default)]
struct Primary {
    /// The replicas that this primary leaves out of its members, and until when, on the clock for
    /// leases. This outlasts a term, because the removal of a member needs a new term.
    released: BTreeMap<NodeId, u64>,
    rollbacks: Rollbacks,
}

/// What the event loop and the server log have last been told.
#[derive(Default)]
struct Announced {
    /// The results of [`Members::is_governed`] and [`Role::leads`].
    gates: (bool, bool),
    quorum: Quorum<NodeId>,
    gap: Option<Gap>,
    lacks_voter: bool,
}

/// What [`Role`] needs from the rest of the cluster.
pub struct Context<'a> {
    pub settings: &'a Settings,
    pub peers: &'a mut Peers,
    pub leaders: &'a mut Leaders,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
    pub entries: &'a Entries,
    pub store: &'a Store,
    pub rng: &'a mut Rng,
    pub out: &'a mut Outbox,
}

impl Context<'_> {
    fn me(&self) -> &Node {
        self.peers.nodes.me()
    }

    fn myself(&self) -> NodeIndex {
        self.peers.nodes.myself()
    }

    fn candidates(&self) -> Candidates<'_> {
        Candidates { settings: self.settings, nodes: &self.peers.nodes, routing: self.routing }
    }
}

/// Number of cron runs between two checks of the number of voters. A new cluster has time to form.
const VOTERS_TICKS: u64 = 100;

impl Kind {
    const REPLICA: Kind = Kind::Replica { rescue_until_ms: 0, rival_until_ms: 0 };
}

impl Role {
    /// The role at the start. `saved` and `term` come from nodes.conf.
    pub(super) fn start(nodes: &Nodes, saved: Saved<NodeId>, term: Option<Term<NodeId>>) -> Role {
        let me = nodes.me();
        let shard = Shard::start(me.id, saved, term, me.is_primary());
        let (kind, source) = match (me.is_primary(), shard.is_primary()) {
            (false, _) => (Kind::REPLICA, Source::Nobody),
            (true, false) => (Kind::Recovering, Source::Nobody),
            (true, true) => (Kind::Primary(Primary::default()), Source::Myself(None)),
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
            manual: None,
            stalls: Stalls::default(),
            hand_back_ms: None,
            shutdown: None,
            allowed_acks: None,
            awaited: None,
            lease_end_ms: 0,
            announced: Announced::default(),
        }
    }

    // ---- questions

    pub fn shard(&self) -> &Shard<NodeId> {
        &self.shard
    }

    /// Whether commits and elections in this node's shard need members.
    #[inline]
    pub fn has_members(&self) -> bool {
        self.shard.has_members()
    }

    /// Whether this node was a primary before its start, and has not won an election since. Its
    /// data may lack committed writes. Replication treats the node as a replica without a link.
    pub fn is_recovering(&self) -> bool {
        matches!(self.kind, Kind::Recovering) && self.has_members()
    }

    /// Whether this node is the primary of its shard, and may add to the log.
    pub fn leads(&self) -> bool {
        let has_mark = || self.shard.position().is_some_and(|it| it.term == self.shard.term());
        !matches!(self.kind, Kind::Replica { .. })
            && (!self.has_members() || self.shard.is_primary() && has_mark())
    }

    /// Whether this node is a primary whose keys lack no committed write.
    pub fn has_lease(&self, now_ms: u64) -> bool {
        self.leads() && (!self.has_members() || self.shard.lease_until_ms() > now_ms)
    }

    /// The term in which this node [leads](Role::leads).
    pub fn led_term(&self) -> Option<Term<NodeId>> {
        let term = self.shard.term()?;
        self.leads().then_some(term)
    }

    /// Whether every later primary of the shard will have the log up to `offset`. Without members,
    /// nothing waits for that.
    pub fn is_committed(&self, offset: u64) -> bool {
        !self.has_members() || self.committed_offset() >= Some(offset)
    }

    /// The commit point of a shard with members, if this primary has committed its mark.
    pub fn committed_offset(&self) -> Option<u64> {
        if self.shard.has_committed_mark() { self.shard.commit_offset() } else { None }
    }

    pub fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    pub fn is_in_manual_failover(&self) -> bool {
        self.manual.is_some()
    }

    /// Whether the event loop has been told that the log is this node's own.
    pub(super) fn has_own_log(&self) -> bool {
        matches!(self.source, Source::Myself(_))
    }

    /// The MIGRATEs that this primary has rolled back in its term.
    pub(super) fn rollbacks(&self) -> Option<&Rollbacks> {
        if let Kind::Primary(primary) = &self.kind { Some(&primary.rollbacks) } else { None }
    }

    pub(super) fn rollbacks_mut(&mut self) -> Option<&mut Rollbacks> {
        let Kind::Primary(primary) = &mut self.kind else { return None };
        Some(&mut primary.rollbacks)
    }

    fn is_released(&self, member: &NodeId) -> bool {
        matches!(&self.kind, Kind::Primary(primary) if primary.released.contains_key(member))
    }

    fn electorate<'a>(&'a self, cx: &'a Context) -> Electorate<'a> {
        Electorate::new(&cx.peers.nodes, cx.routing, &self.shard)
    }

    fn members<'a>(&'a self, cx: &'a Context) -> Members<'a> {
        let Context { settings, routing, .. } = *cx;
        Members { settings, nodes: &cx.peers.nodes, leaders: cx.leaders, routing, role: self }
    }

    fn group<'a>(&'a self, cx: &'a Context) -> Group<'a> {
        let Context { settings, routing, .. } = *cx;
        Group { settings, nodes: &cx.peers.nodes, leaders: cx.leaders, routing, role: self }
    }

    /// Asserts the invariants of this folder.
    pub(super) fn check(&self, nodes: &Nodes) {
        let (me, is_replica) = (nodes.me(), matches!(self.kind, Kind::Replica { .. }));
        assert!(me.is_replica() == is_replica && me.is_primary() != is_replica, "one role");
        assert!(is_replica || me.replica_of.is_none(), "a primary follows nobody");
        assert!(!is_replica || self.paused_for().is_none(), "only a primary pauses for a replica");
        if let Kind::Recovering = self.kind {
            assert_eq!(self.source, Source::Nobody, "a recovering primary adds nothing to its log");
        }
    }

    // ---- changes of the role. `transitions.rs` calls them, and adapts the other parts.

    pub(super) fn become_replica(&mut self, primary: NodeIndex, cx: &mut Context) {
        assert!(primary != cx.myself(), "a node does not replicate itself");
        let myself = cx.myself();
        (self.kind, self.hand_back_ms) = (Kind::REPLICA, None);
        cx.peers.nodes.set_as_replica(myself, cx.out);
        cx.peers.nodes.set_primary_of(myself, Some(primary), cx.out);
        self.shard.step_down();
        self.end_manual_failover(cx.out);
        cx.out.mark(Todo::GREET_PRIMARY | Todo::SHARD);
    }

    /// Does nothing on a primary.
    pub fn become_primary(&mut self, cx: &mut Context) {
        if let Kind::Replica { .. } = self.kind {
            self.kind = match self.source {
                Source::Nobody => Kind::Recovering,
                Source::Myself(_) | Source::Primary { .. } => Kind::Primary(Primary::default()),
            };
            let myself = cx.myself();
            cx.peers.nodes.set_as_primary(myself, cx.out);
        }
    }

    /// Drops the state of this primary's last term.
    pub(super) fn end_term(&mut self) {
        if let Kind::Primary(primary) = &mut self.kind {
            primary.rollbacks = Rollbacks::default();
        }
    }

    /// Moves this node to another shard. The protocol forgets the members of the former shard.
    pub(super) fn enter_shard(&mut self, shard: ShardId, cx: &mut Context) {
        cx.peers.nodes.edit_me(|me| me.shard = shard);
        self.end_term();
        // Gossip names no shard. So a new replica may learn the ID of its shard only after it has
        // joined. The replica's promise still has the epoch 0 then, and no candidate relies on it.
        let saved = self.shard.saved();
        let is_new = saved.lists.is_empty() && saved.promised.is_some_and(|term| term.epoch == 0);
        let next = saved.for_next_shard(cx.me().id, cx.leaders.current_epoch().0);
        self.restart_protocol(if is_new { saved.clone() } else { next }, cx);
    }

    /// Starts the shard protocol from `saved`, as after a restart of the process.
    pub(super) fn restart_protocol(&mut self, saved: Saved<NodeId>, cx: &mut Context) {
        let me = cx.me();
        let term = cx.leaders.term_of(me.shard);
        if saved != *self.shard.saved() || self.shard.is_dirty() {
            self.count.note(Urgency::Write);
        }
        self.shard = Shard::start(me.id, saved, term, me.is_primary());
        (self.pacemaker, self.election) = (Pacemaker::default(), None);
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// Starts the protocol again from what it has saved, because this node's term has changed.
    pub(super) fn reload_protocol(&mut self, cx: &mut Context) {
        self.restart_protocol(self.shard.saved().clone(), cx);
    }

    /// Call this when this node follows the winner of a new term of its shard.
    pub(super) fn on_term_of_primary(&mut self, term: Term<NodeId>) {
        self.shard.on_term(term);
        self.restart_manual_failover();
    }

    /// Call this when a node has left the table of nodes.
    pub(super) fn on_node_removed(&mut self, gone: &Node, nodes: &Nodes) {
        if gone.shard == nodes.me().shard || self.shard.saved().lists.contains(gone.id) {
            self.shard.on_departure(gone.id);
        }
        self.pacemaker.forget(gone.id);
    }

    // ---- nodes.conf and time

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.count
    }

    /// Counts a change of the shard protocol. Without members, nothing waits for the save.
    pub(super) fn note_shard_change(&mut self, cx: &mut Context) {
        if !self.shard.is_dirty() {
            return;
        }
        if self.members(cx).is_governed() {
            self.count.note(Urgency::Sync);
        } else {
            self.count.note(Urgency::Write);
            self.shard.on_saved();
        }
    }

    /// Call this when nodes.conf is on the disk. Returns whether the protocol has waited for that.
    pub(super) fn on_synced(&mut self, cx: &mut Context) -> bool {
        let has_waited = self.shard.is_dirty();
        if has_waited {
            self.shard.on_saved();
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
            self.follow_primary(cx);
        }
        has_waited
    }

    /// Call this if the loaded files have all that this member has confirmed. They count only after
    /// a node timeout. So all members that run take part in the election, in case that the whole
    /// volume is an old copy.
    pub fn restore(&mut self, started_ms: u64, settings: &Settings) {
        self.shard.restore(started_ms, settings.node_timeout_ms);
    }

    /// The periodic work.
    pub(super) fn on_tick(&mut self, now_ms: u64, cx: &mut Context) {
        self.shard.on_time(now_ms);
        if let Kind::Primary(primary) = &mut self.kind {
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
