//! Manual failover (CLUSTER FAILOVER). The replica asks its primary to pause writes, waits until it
//! has caught up with the paused offset, and then requests votes.
//!
//! Both sides keep a [`ManualFailover`] until the failover ends or times out. *Quorum mode* means
//! that `min-replicas-to-ack` is in effect, and an *iteration* is one pass of the event loop.

use super::{FailoverRefusal, PrimaryStatus, RoleContext};
use crate::protocol::wire::{MessageFlags, PacketBody, PacketHeader};
use crate::protocol::{
    ClusterAction, ClusterSettings, Env, NodeId, NodeIndex, Outbox, ReplicationProgress, Role, Todo,
};

/// The write pause lasts this multiple of the failover timeout (Redis: CLUSTER_MF_PAUSE_MULT).
const PAUSE_LIMITS: u64 = 2;
/// After a possible split vote, a replica starts a new election within one to three of these
/// periods. The period grows with each attempt, so that slow votes still arrive in time.
const RETRY_MS: u64 = 100;

/// A manual failover in progress, on the replica or on its primary.
#[derive(Debug)]
pub(super) struct ManualFailover {
    /// When the failover times out.
    until_ms: u64,
    side: FailoverSide,
    /// When this replica begins a new election, unless it has won.
    retry_ms: Option<u64>,
    /// The number of the current election attempt, starting at 1.
    tries: u64,
}

impl ManualFailover {
    fn new(side: FailoverSide, until_ms: u64) -> ManualFailover {
        ManualFailover { until_ms, side, retry_ms: None, tries: 1 }
    }
}

/// The role of this node in a manual failover.
#[derive(Debug)]
enum FailoverSide {
    /// This replica takes over.
    Successor(SuccessorStage),
    /// This primary pauses writes for a replica.
    Paused { replica: NodeId, offset: PausedOffset, needs: SuccessorNeeds },
}

/// How far the replica of a manual failover has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SuccessorStage {
    /// The primary has yet to announce the offset at which it has paused.
    AwaitingOffset,
    /// The replica lacks some of the log up to `offset`, where its primary has paused.
    CatchingUp { offset: u64 },
    /// The replica has the whole log of its paused primary, and may ask for votes.
    CaughtUp,
    /// CLUSTER FAILOVER FORCE: the replica may ask for votes without hearing from its primary.
    Forced,
}

/// How much of the paused primary's log the replica must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SuccessorNeeds {
    WholeLog,
    /// The replica cannot connect to the primary, so it would never get the pings at the end of the
    /// log. It needs only the writes of clients, which end at this offset once that is known.
    Writes(Option<u64>),
}

/// Whether a paused primary may announce its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PausedOffset {
    /// Other commands may still write in the event-loop iteration in which the replica's request
    /// arrives, so the offset only becomes final at the end of that iteration.
    Open,
    /// Clients are waiting for replica acks (`min-replicas-to-ack`), and a demotion would fail
    /// their writes.
    Uncommitted,
    /// The writes have ended, and the next cron run finds [`SuccessorNeeds::Writes`].
    Measuring,
    /// The offset no longer changes, and is announced to the replica.
    Final,
}

impl Role {
    /// Starts a manual failover on this replica. The caller has checked that it can start.
    ///
    /// With `forced` (CLUSTER FAILOVER FORCE), the replica does not wait for its primary.
    pub(crate) fn start_manual_failover(
        &mut self,
        forced: bool,
        now_ms: u64,
        cx: &mut RoleContext,
    ) {
        debug_assert!(!cx.me().is_primary(), "only a replica takes over");
        self.end_manual_failover(cx.out);
        // The primary and the voters accept requests only from a known replica.
        cx.peers.broadcast_pong(now_ms);

        let stage = if forced { SuccessorStage::Forced } else { SuccessorStage::AwaitingOffset };
        let side = FailoverSide::Successor(stage);
        self.manual = Some(ManualFailover::new(side, now_ms + cx.settings.manual_failover_ms));
        if forced {
            log::info!("Forced failover user request accepted.");
        } else {
            log::info!("Manual failover user request accepted.");
            let link = cx.peers.nodes.my_primary().and_then(|primary| primary.link);
            cx.peers.send(link, PacketBody::MfStart);
        }
        cx.out.mark(Todo::FAILOVER);
    }

    /// Ends a manual failover and its election, successful or not (Redis: resetManualFailover).
    pub(crate) fn end_manual_failover(&mut self, out: &mut Outbox) {
        self.election = None;
        let ended = self.manual.take();
        if ended.is_some_and(|manual| matches!(manual.side, FailoverSide::Paused { .. })) {
            out.actions.push(ClusterAction::PauseWrites(None));
        }
    }

    /// Processes MFSTART. A replica sends it to take over, and a primary to hand over.
    pub(crate) fn on_manual_start(&mut self, sender: NodeIndex, env: Env, cx: &mut RoleContext) {
        let nodes = &cx.peers.nodes;
        // The request of a former replica may arrive after this node has become a replica itself.
        if nodes.me().is_primary() && nodes[sender].replica_of == Some(nodes.myself()) {
            self.pause_if_reachable(sender, env.now_ms, cx);
        } else if cx.me().replica_of == Some(sender) {
            self.on_handover_request(env, cx);
        }
    }

    /// Accepts the request of `replica` to take over, once it is known that clients and the other
    /// nodes of the shard will be able to connect to it.
    fn pause_if_reachable(&mut self, replica: NodeIndex, now_ms: u64, cx: &mut RoleContext) {
        let id = cx.peers.nodes[replica].id;
        self.probed_successor = None;
        match cx.peers.check_client_port(replica, now_ms, cx.settings, cx.out) {
            Some(true) => self.pause_for(replica, now_ms, cx),
            Some(false) => log::warn!(
                "Refusing the manual failover of replica {id}, because it cannot be reached on \
                 its client port."
            ),
            None => self.probed_successor = Some(id),
        }
    }

    /// Handles the result of [`ClusterAction::ProbePort`].
    pub fn on_port_probed(&mut self, id: NodeId, is_open: bool, now_ms: u64, cx: &mut RoleContext) {
        let Some(node) = cx.peers.nodes.find_other(&id) else { return };
        cx.peers.on_port_probed(node, is_open, now_ms);

        let probed = &cx.peers.nodes[node];
        if self.probed_successor.take_if(|id| *id == probed.id).is_some()
            && cx.me().is_primary()
            && probed.replica_of == Some(cx.myself())
        {
            self.pause_if_reachable(node, now_ms, cx);
        }
    }

    /// Pauses writes on this primary, so that `replica` can catch up and take over.
    fn pause_for(&mut self, replica: NodeIndex, now_ms: u64, cx: &mut RoleContext) {
        let is_own_replica = cx.peers.nodes[replica].replica_of == Some(cx.myself());
        assert!(cx.me().is_primary() && is_own_replica, "a primary pauses for its own replica");

        self.end_manual_failover(cx.out);
        let id = cx.peers.nodes[replica].id;
        let name = &cx.peers.nodes[replica].human_name;
        log::warn!("Manual failover requested by replica {id} ({name}).");

        let needs = if self.is_cut_off_from_replicas(cx) {
            SuccessorNeeds::Writes(None)
        } else {
            SuccessorNeeds::WholeLog
        };
        let side = FailoverSide::Paused { replica: id, offset: PausedOffset::Open, needs };
        let limit_ms = cx.settings.manual_failover_ms;
        self.manual = Some(ManualFailover::new(side, now_ms + limit_ms));
        cx.out.actions.push(ClusterAction::PauseWrites(Some(now_ms + PAUSE_LIMITS * limit_ms)));
        cx.out.mark(Todo::FAILOVER);
    }

    /// The replica for which this primary pauses writes.
    pub fn paused_for(&self) -> Option<NodeId> {
        match self.manual.as_ref()?.side {
            FailoverSide::Paused { replica, .. } => Some(replica),
            FailoverSide::Successor(_) => None,
        }
    }

    fn paused_offset(&self) -> Option<PausedOffset> {
        match self.manual.as_ref()?.side {
            FailoverSide::Paused { offset, .. } => Some(offset),
            FailoverSide::Successor(_) => None,
        }
    }

    /// Call this in each cron run with the offset at which the writes of clients end.
    pub(super) fn set_written_offset(&mut self, written: u64) {
        let side = self.manual.as_mut().map(|manual| &mut manual.side);
        if let Some(FailoverSide::Paused { offset: PausedOffset::Measuring, needs, .. }) = side {
            // A replica without data has the offset 0.
            *needs = SuccessorNeeds::Writes(Some(written.max(1)));
        }
    }

    /// The offset that this paused primary announces, if that is not the end of its log.
    pub(crate) fn offset_for_successor(&self) -> Option<u64> {
        match self.manual.as_ref()?.side {
            FailoverSide::Paused { needs: SuccessorNeeds::Writes(written), .. } => written,
            FailoverSide::Paused { .. } | FailoverSide::Successor(_) => None,
        }
    }

    /// Whether this primary has announced its final offset, and so must not append to its log.
    pub(crate) fn has_final_offset(&self) -> bool {
        self.paused_offset() == Some(PausedOffset::Final)
    }

    /// Call this when the primary has begun a new term. A term starts with a log entry, which
    /// invalidates the offset that the paused primary announced.
    pub(crate) fn restart_manual_failover(&mut self) {
        match self.manual.as_mut().map(|manual| &mut manual.side) {
            Some(FailoverSide::Paused { offset, needs, .. }) => {
                *offset = PausedOffset::Open;
                *needs = SuccessorNeeds::WholeLog;
            }
            Some(FailoverSide::Successor(SuccessorStage::Forced)) | None => {}
            Some(FailoverSide::Successor(stage)) => *stage = SuccessorStage::AwaitingOffset,
        }
    }

    /// Call this before the end of each iteration. `is_waiting` is whether this primary has writes
    /// that replicas have yet to acknowledge.
    #[inline]
    pub fn note_uncommitted_writes(&mut self, is_waiting: bool, cx: &mut RoleContext) {
        if let Some(ManualFailover { side: FailoverSide::Paused { offset, .. }, .. }) =
            &mut self.manual
            && *offset != PausedOffset::Final
        {
            *offset = if is_waiting { PausedOffset::Uncommitted } else { PausedOffset::Open };
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// Whether this paused primary is waiting for acks before it announces its offset. Until then,
    /// the request for those acks may still be appended to the log.
    pub fn is_committing_before_failover(&self) -> bool {
        self.paused_offset() == Some(PausedOffset::Uncommitted)
    }

    /// Runs at the end of an iteration. Aborts a manual failover that has timed out and, on a
    /// paused primary, sends the final offset to the replica.
    pub(super) fn check_manual_failover(&mut self, now_ms: u64, cx: &mut RoleContext) {
        // Outside quorum mode we cannot abort, because only the pause protects writes from a late
        // win by the replica.
        let successor = self.paused_for().and_then(|id| cx.peers.nodes.with_id(&id));
        if self.has_members() && successor.is_some_and(|node| !node.health().can_commit()) {
            log::warn!("Manual failover aborted, because the replica cannot commit writes.");
            return self.end_manual_failover(cx.out);
        }

        let overtime_ms = self.overtime_ms(cx.settings);
        let Some(manual) = &mut self.manual else { return };
        if manual.until_ms < now_ms {
            if now_ms - manual.until_ms <= overtime_ms {
                return;
            }
            log::warn!("Manual failover timed out.");
            return self.end_manual_failover(cx.out);
        }
        if manual.retry_ms.take_if(|retry_ms| now_ms >= *retry_ms).is_some() {
            manual.tries += 1;
            self.election = None;
        }

        // Do not wait for commits forever: a primary with a full disk commits nothing, but must
        // still be replaceable.
        let is_late = manual.until_ms - now_ms < cx.settings.manual_failover_ms / 2;
        let FailoverSide::Paused { offset, replica, needs } = &mut manual.side else { return };
        if *needs == SuccessorNeeds::Writes(None) {
            *offset = PausedOffset::Measuring;
        } else if *offset != PausedOffset::Uncommitted || is_late {
            *offset = PausedOffset::Final;
            cx.peers.pong(replica, now_ms);
        }
    }

    /// How long the current election may go on after the manual failover has run out of time.
    ///
    /// In quorum mode, the first promise ends the old term, so giving up would leave the shard
    /// without a primary. The candidate may just be waiting for the lease of a primary that is slow
    /// to save its own promise, and a lease is shorter than the node timeout. A late win loses no
    /// write, because the promises protect them rather than the pause.
    fn overtime_ms(&self, settings: &ClusterSettings) -> u64 {
        let is_campaigning = self.election.is_some() && self.shard.is_candidate();
        let is_caught_up = self.successor_stage() == Some(SuccessorStage::CaughtUp);
        if is_campaigning && self.has_members() && is_caught_up {
            settings.node_timeout_ms
        } else {
            0
        }
    }

    /// Schedules a quick retry when another replica requests votes during this manual failover.
    ///
    /// Redis and Valkey primaries vote once per epoch, so the elections of two shards can block
    /// each other, for example when two primaries shut down together. The usual pause before the
    /// next election would outlast the manual failover.
    pub(crate) fn note_rival_election(
        &mut self,
        request: &PacketHeader,
        now_ms: u64,
        cx: &mut RoleContext,
    ) {
        let is_rival = self.is_successor() && request.current_epoch >= cx.leaders.current_epoch();
        if is_rival && let Some(manual) = self.manual.as_mut() {
            let period_ms = RETRY_MS * manual.tries;
            manual.retry_ms.get_or_insert(now_ms + period_ms + cx.rng.below(2 * period_ms));
        }
    }

    fn successor_stage(&self) -> Option<SuccessorStage> {
        match self.manual.as_ref()?.side {
            FailoverSide::Successor(stage) => Some(stage),
            FailoverSide::Paused { .. } => None,
        }
    }

    /// Whether a manual failover allows this replica to take over.
    pub(super) fn is_successor(&self) -> bool {
        matches!(self.successor_stage(), Some(SuccessorStage::CaughtUp | SuccessorStage::Forced))
    }

    /// Whether an operator has told this replica to take over without its primary.
    pub fn is_forced(&self) -> bool {
        self.successor_stage() == Some(SuccessorStage::Forced)
    }

    /// The flags of this node's packets: whether it pauses writes.
    pub fn message_flags(&self) -> MessageFlags {
        match self.paused_offset() {
            Some(PausedOffset::Final) => MessageFlags::PAUSED,
            _ => MessageFlags::empty(),
        }
    }

    /// Notes the offset at which the primary pauses writes.
    pub(super) fn note_paused_offset(
        &mut self,
        sender: NodeIndex,
        header: &PacketHeader,
        cx: &mut RoleContext,
    ) {
        if header.message_flags.contains(MessageFlags::PAUSED)
            && cx.me().replica_of == Some(sender)
            && let Some(ManualFailover { side: FailoverSide::Successor(stage), .. }) =
                &mut self.manual
            && *stage == SuccessorStage::AwaitingOffset
        {
            log::info!(
                "Received replication offset for paused master manual failover: {}",
                header.offset
            );
            *stage = SuccessorStage::CatchingUp { offset: header.offset };
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// Checks whether this replica has all data of the paused primary.
    pub(super) fn advance_manual_failover(
        &mut self,
        copied: ReplicationProgress,
        out: &mut Outbox,
    ) {
        let Some(ManualFailover { side: FailoverSide::Successor(stage), .. }) = &mut self.manual
        else {
            return;
        };
        let SuccessorStage::CatchingUp { offset } = *stage else { return };

        if copied.offset >= offset {
            log::info!("All master replication stream processed, manual failover can start.");
            *stage = SuccessorStage::CaughtUp;
        } else {
            // The missing data should arrive within the next few iterations.
            out.mark(Todo::FAILOVER);
        }
    }

    /// Begins a manual failover in a failover group (SENTINEL FAILOVER). A replica takes over
    /// itself. A primary asks the first suitable node of `replicas`.
    pub fn fail_over_group(
        &mut self,
        replicas: &[NodeId],
        env: Env,
        cx: &mut RoleContext,
    ) -> Result<(), FailoverRefusal> {
        let primary = self.group(cx).primary().ok_or(FailoverRefusal::NoSuccessor)?;
        match self.group(cx).standing(primary, env.now_ms) {
            PrimaryStatus::Current if self.manual.is_none() && !self.is_handing_over() => {}
            PrimaryStatus::Unconfirmed => return Err(FailoverRefusal::NoSuccessor),
            _ => return Err(FailoverRefusal::InProgress),
        }

        let is_suitable = |&index: &NodeIndex| {
            let node = &cx.peers.nodes[index];
            node.replica_of == Some(primary)
                && node.may_take_over()
                && self.group(cx).hears(index, env.now_ms)
        };
        if is_suitable(&cx.myself()) && env.copied.age_ms.is_some() && self.shutdown.is_none() {
            cx.peers.nodes[primary].link.ok_or(FailoverRefusal::NoSuccessor)?;
            self.start_manual_failover(false, env.now_ms, cx);
            return Ok(());
        }

        let mut replicas =
            replicas.iter().filter_map(|id| cx.peers.nodes.find(id)).filter(is_suitable);
        let link = replicas
            .find_map(|replica| cx.peers.nodes[replica].link)
            .ok_or(FailoverRefusal::NoSuccessor)?;
        cx.peers.send([link], PacketBody::MfStart);
        Ok(())
    }
}
