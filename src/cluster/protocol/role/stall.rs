//! Detects and replaces stalled primaries.
//!
//! A node that answers pings may still be unable to commit writes. After almost a node timeout in
//! that state it is *stalled*, and says so in its packet headers. A replica then replaces a stalled
//! primary through an ordinary election, so nothing here is needed for safety.
//!
//! The successor may stall for the same reason, for example because the client retries its script.
//! Each further replacement therefore doubles the wait, until the shard has been healthy for a
//! while.
//!
//! A node whose interruptions are each too short for that, but add up, is *unsteady*, and hands
//! over by itself (`condition.rs`).
//!
//! [`Role::note_writes`] updates both sides: this node's own stall flag, and its observation of its
//! primary. A *lease* is the period for which the replicas have agreed not to elect another primary
//! (`consensus::shard`).

use consensus::shard::{LeaseTiming, Term};

use super::RoleContext;
use crate::protocol::{
    ClusterNode, ClusterSettings, Env, Impairment, NodeId, NodeIndex, Role, Todo,
};

/// How long a replica observes a stalled primary, at most, before the first replacement. This lets
/// it notice whether it has the same problem, or whether its own return ends the stall.
const WATCH_MS_MAX: u64 = 500;
/// How often the wait before a replacement is doubled, at most.
const DOUBLINGS_MAX: u32 = 6;
/// The backoff is reset when no primary has stalled for this many wait periods.
const CALM_WAITS: u64 = 4;
/// An interruption counts from a quarter of the node timeout on, but not below this length.
const INTERRUPTION_MS_MIN: u64 = 500;
/// The longest normal interval between two reports of the event loop.
const REPORT_MS_MAX: u64 = 200;
/// Interruptions add up if they take more than `1 / INTERRUPTED_PART` of the time.
const INTERRUPTED_PART: u64 = 12;

/// Why a node cannot commit a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallReason {
    /// The disk is full, fails, or hangs.
    Disk = 1,
    /// A script is busy, or has stopped in the debugger.
    Script = 2,
    /// Too few replicas acknowledge writes or grant a lease, or the node is in a minority.
    Peers = 3,
}

impl StallReason {
    pub const ALL: [StallReason; 3] = [StallReason::Disk, StallReason::Script, StallReason::Peers];

    /// The end of a sentence such as "The node commits no writes, because".
    pub fn reason(self) -> &'static str {
        match self {
            StallReason::Disk => "its disk does not take them",
            StallReason::Script => "a script is busy",
            StallReason::Peers => "it reaches too few working nodes",
        }
    }
}

/// What currently happens to a write on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteProgress {
    #[default]
    Commit,
    /// Writes are held back on purpose, by a pause or until a full sync is loaded and stored.
    Paused,
    /// Writes wait, which is normal as long as `progress` changes.
    Wait { obstacle: StallReason, progress: u64 },
    /// Writes get an error because of the disk.
    Fail,
    /// A script has run for this long.
    Busy { for_ms: u64 },
}

impl WriteProgress {
    fn obstacle(self) -> Option<StallReason> {
        match self {
            WriteProgress::Commit | WriteProgress::Paused => None,
            WriteProgress::Wait { obstacle, .. } => Some(obstacle),
            WriteProgress::Fail => Some(StallReason::Disk),
            WriteProgress::Busy { .. } => Some(StallReason::Script),
        }
    }
}

/// The time for which this node has recently been paused, or has waited in vain for a commit.
#[derive(Debug, Default)]
struct Interruptions {
    /// When the last event-loop iteration ended.
    slept_ms: Option<u64>,
    /// The time of the last report.
    reported_ms: u64,
    /// The length of the interruption that is in progress.
    current_ms: u64,
    /// The sum of the earlier interruptions. It shrinks while the node works.
    total_ms: u64,
    is_unsteady: bool,
}

impl Interruptions {
    /// `is_stuck` is whether writes have waited since the last report.
    fn note(&mut self, is_stuck: bool, now_ms: u64, timeout_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.reported_ms, now_ms));
        if is_stuck {
            self.current_ms += elapsed_ms.min(REPORT_MS_MAX);
            return;
        }

        // One interruption counts for at most a node timeout, so it takes at least three.
        let ended_ms = std::mem::take(&mut self.current_ms);
        if ended_ms >= INTERRUPTION_MS_MIN.max(timeout_ms / 4) {
            self.total_ms += ended_ms.min(timeout_ms);
        }
        self.total_ms = self.total_ms.saturating_sub(elapsed_ms / INTERRUPTED_PART);
        self.total_ms = self.total_ms.min(timeout_ms.saturating_mul(3));

        let limit_ms = timeout_ms.saturating_mul(if self.is_unsteady { 1 } else { 2 });
        self.is_unsteady = self.total_ms > limit_ms;
    }
}

/// Stall tracking for this node and its primary.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The most recent report about this node's writes.
    writes: WriteProgress,
    /// When this node could last commit.
    worked_ms: u64,
    /// The stalled primary of this shard, and since when this node could replace that primary.
    watched: Option<(NodeId, u64)>,
    /// When a primary of this shard was last stalled.
    stalled_ms: u64,
    /// The exponent of the backoff: how many stalled primaries were replaced in a row.
    doublings: u32,
    /// A term that has replaced this primary during its busy script.
    successor: Option<Term<NodeId>>,
    interruptions: Interruptions,
}

/// How long a replica observes a stalled primary. Together with `stall_ms`, this adds up to one
/// node timeout.
fn watch_ms(settings: &ClusterSettings) -> u64 {
    (settings.node_timeout_ms / 4).min(WATCH_MS_MAX)
}

/// The time without a commit after which a node is stalled.
fn stall_ms(settings: &ClusterSettings) -> u64 {
    settings.node_timeout_ms - watch_ms(settings)
}

impl Stalls {
    /// Records the state of this node's writes, and advances `worked_ms` unless they are stuck.
    fn note_writes(&mut self, writes: WriteProgress, now_ms: u64) {
        let has_worked = match (std::mem::replace(&mut self.writes, writes), writes) {
            (_, WriteProgress::Busy { for_ms }) => {
                self.worked_ms = now_ms.saturating_sub(for_ms);
                return;
            }
            (WriteProgress::Wait { progress: old, .. }, WriteProgress::Wait { progress, .. }) => {
                old != progress
            }
            (old, _) => old.obstacle().is_none() || writes.obstacle().is_none(),
        };
        if has_worked {
            self.worked_ms = now_ms;
        }
    }

    pub(super) fn is_unsteady(&self) -> bool {
        self.interruptions.is_unsteady
    }

    /// Why this node cannot commit, if that has lasted for at least `ms`.
    fn obstacle_for(&self, ms: u64, now_ms: u64) -> Option<StallReason> {
        if now_ms.saturating_sub(self.worked_ms) >= ms { self.writes.obstacle() } else { None }
    }

    /// The time from the last commit of a primary to its replacement.
    fn wait_ms(&self, settings: &ClusterSettings) -> u64 {
        settings.node_timeout_ms.saturating_mul(1 << self.doublings)
    }

    /// Updates the observation of `primary`. `may_replace` is whether this node could do better if
    /// the primary is stalled.
    fn watch(
        &mut self,
        primary: &ClusterNode,
        may_replace: bool,
        now_ms: u64,
        settings: &ClusterSettings,
    ) {
        // The stalled primary has been replaced, so its successor gets twice the time.
        if self.watched.take_if(|(id, _)| *id != primary.id).is_some() {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        }

        if primary.stall.is_some() {
            self.stalled_ms = now_ms;
            if self.watched.is_none() || !may_replace {
                self.watched = Some((primary.id, now_ms));
            }
            return;
        }

        self.watched = None;
        if now_ms.saturating_sub(self.stalled_ms) / CALM_WAITS > self.wait_ms(settings) {
            self.doublings = 0;
        }
    }

    /// The lease timing for this node's status messages.
    ///
    /// A primary with a full disk cannot save a promise, so its successor has to wait for the lease
    /// to expire. The lease is therefore shortened to end with the stall wait. If nobody takes
    /// over, the normal lease applies again.
    pub(super) fn timing(&self, now_ms: u64, settings: &ClusterSettings) -> LeaseTiming {
        let end_ms = self.worked_ms.saturating_add(self.wait_ms(settings));
        let is_over = now_ms.saturating_sub(end_ms) > settings.node_timeout_ms;
        if let WriteProgress::Busy { .. } = self.writes {
            // This node cannot read replies now, so a lease would only delay a successor.
            return LeaseTiming { lease_ms: 0, ..settings.timing() };
        }
        if self.writes.obstacle().is_none() || is_over {
            return settings.timing();
        }

        LeaseTiming::of_lease(end_ms.saturating_sub(now_ms).min(settings.timing().lease_ms))
    }
}

impl Role {
    /// Call this at least ten times a second, also during a busy script.
    ///
    /// It updates this node's stall flag, announces a change to all nodes, and observes the
    /// primary.
    pub fn note_writes(&mut self, writes: WriteProgress, env: Env, cx: &mut RoleContext) {
        let now_ms = env.now_ms;
        let is_unsaved = self.shard.is_dirty() && cx.store.has_failed();
        self.note_own_writes(if is_unsaved { WriteProgress::Fail } else { writes }, now_ms, cx);

        let stall = self.stalls.obstacle_for(stall_ms(cx.settings), now_ms);
        if std::mem::replace(&mut cx.peers.nodes.me_mut().stall, stall) != stall {
            match stall {
                Some(stall) => {
                    log::warn!("This node commits no writes, because {}.", stall.reason())
                }
                None => log::info!("This node is no longer stalled."),
            }
            cx.peers.broadcast_pong(now_ms);
        }

        if let Some(primary) = cx.peers.nodes.primary_of(cx.myself()) {
            let node = &cx.peers.nodes[primary];
            let may_replace = node.stall.is_some() && self.can_serve_without(primary, now_ms, cx);
            self.stalls.watch(node, may_replace, now_ms, cx.settings);
        }
        if matches!(writes, WriteProgress::Busy { .. }) && self.shard.has_committed_noop() {
            // This primary's predecessor may be stuck in a script too, until it hears of a commit.
            self.update_position(env.copied, cx);
            self.send_statuses(now_ms, cx);
        }
    }

    /// Call this at the end of each event-loop iteration.
    #[inline]
    pub(crate) fn note_sleep(&mut self, now_ms: u64) {
        self.stalls.interruptions.slept_ms = Some(now_ms);
    }

    /// Call this at the start of each event-loop iteration. Only the time between two iterations
    /// counts as a pause, because a slow command would be just as slow on any other node.
    #[inline]
    pub(crate) fn note_wake(&mut self, now_ms: u64) {
        let interruptions = &mut self.stalls.interruptions;
        if let Some(slept_ms) = interruptions.slept_ms
            && now_ms > slept_ms + REPORT_MS_MAX
        {
            interruptions.current_ms += now_ms - slept_ms;
        }
    }

    /// The part of [`Role::note_writes`] that keeps track of when this node could last commit.
    fn note_own_writes(&mut self, writes: WriteProgress, now_ms: u64, cx: &RoleContext) {
        let timeout_ms = cx.settings.node_timeout_ms;
        let is_cut_off = cx.me().impairment == Some(Impairment::ClientPort)
            && cx.me().is_primary()
            && self.has_members();

        let stalls = &mut self.stalls;
        if is_cut_off && matches!(writes, WriteProgress::Commit | WriteProgress::Wait { .. }) {
            // If no client gets through either, no waiting write shows the stall. The replicas have
            // needed half a node timeout to give up their connections.
            stalls.writes = WriteProgress::Wait { obstacle: StallReason::Peers, progress: 0 };
            stalls.worked_ms = stalls.worked_ms.min(now_ms.saturating_sub(timeout_ms / 2));
        } else {
            stalls.note_writes(writes, now_ms);
        }

        if !matches!(writes, WriteProgress::Busy { .. }) {
            let is_stuck = stalls.worked_ms < now_ms;
            stalls.interruptions.note(is_stuck, now_ms, timeout_ms);
        }
    }

    /// Whether this replica could win an election and commit writes without the stalled nodes.
    fn can_serve_without(&self, primary: NodeIndex, now_ms: u64, cx: &RoleContext) -> bool {
        let nodes = &cx.peers.nodes;
        let works = |index: NodeIndex| nodes[index].works();
        let has_obstacle =
            matches!(self.stalls.writes, WriteProgress::Paused | WriteProgress::Fail)
                || self.stalls.obstacle_for(watch_ms(cx.settings), now_ms).is_some();
        let working = nodes.replicas_of(primary).filter(|&index| works(index)).count();
        // Redis and Valkey block on a hung disk, and so are replaced in any cluster.
        let has_failed_disk = nodes[primary].stall == Some(StallReason::Disk);

        (has_failed_disk || self.replaces_stalled_primaries(cx.settings))
            && primary != cx.myself()
            && cx.me().works()
            && !has_obstacle
            && working > self.members(cx).replicas_to_ack()
            && self.electorate(cx).reaches_majority()
            && self.electorate(cx).elects(works)
    }

    /// Whether a primary is replaced for any kind of stall. A cluster that uses neither
    /// `min-replicas-to-ack` nor seed nodes tolerates a busy script, as Redis does.
    fn replaces_stalled_primaries(&self, settings: &ClusterSettings) -> bool {
        self.has_members() || settings.has_seeds()
    }

    /// The time after which a script must count as busy regardless of `busy-reply-threshold`, or
    /// `None` if a busy primary is not replaced.
    ///
    /// A node sends and receives no packets during a script until the script counts as busy. It
    /// would therefore look failed rather than stalled, so the backoff would not apply, and it
    /// would not hear of its successor.
    pub fn busy_ms_max(&self, settings: &ClusterSettings) -> Option<u64> {
        self.replaces_stalled_primaries(settings).then(|| stall_ms(settings))
    }

    /// Whether this replica should replace its primary, which answers but is stalled.
    pub(super) fn replaces_stalled(&self, now_ms: u64, cx: &RoleContext) -> bool {
        let Some((primary, (id, since_ms))) = cx.peers.nodes.my_primary().zip(self.stalls.watched)
        else {
            return false;
        };

        let extra_ms = self.stall_wait_ms(cx.settings) - cx.settings.node_timeout_ms;
        primary.id == id
            && primary.stall.is_some()
            && self.stalls.stalled_ms > since_ms
            && now_ms.saturating_sub(since_ms) >= extra_ms + watch_ms(cx.settings)
    }

    /// How long the primary of this shard may commit nothing before it is replaced.
    pub fn stall_wait_ms(&self, settings: &ClusterSettings) -> u64 {
        self.stalls.wait_ms(settings)
    }

    /// Call this when a packet during a busy script names a term of this node's shard.
    pub(crate) fn note_term_while_busy(&mut self, term: Term<NodeId>, cx: &mut RoleContext) {
        let winner = cx.peers.nodes.find_other(&term.primary).map(|index| &cx.peers.nodes[index]);
        if Some(term) > cx.leaders.term_of(cx.me().shard).max(self.stalls.successor)
            && winner.is_some_and(|winner| winner.has_slot_map() && !winner.in_handshake())
            && cx.me().is_primary()
        {
            self.stalls.successor = Some(term);
            cx.out.mark(Todo::POSTPONED);
        }
    }

    /// Whether this primary was replaced during its busy script, which must end now.
    #[inline]
    pub fn is_replaced_while_busy(&self) -> bool {
        self.stalls.successor.is_some()
    }

    /// Returns and clears the term that has replaced this primary during a busy script.
    pub(crate) fn take_successor(&mut self) -> Option<Term<NodeId>> {
        self.stalls.successor.take()
    }
}
