//! Manual failover (CLUSTER FAILOVER). The replica asks its primary to pause writes. When the
//! replica has all data of the primary, it asks for votes.

use super::{Context, NoFailover, Standing};
use crate::protocol::wire::{Body, Header, MessageFlags};
use crate::protocol::{Action, Copied, Env, NodeId, NodeIndex, Outbox, Role, Todo};

/// The primary pauses writes for this many time limits (Redis: CLUSTER_MF_PAUSE_MULT).
const PAUSE_LIMITS: u64 = 2;
/// After votes may have split, a replica begins a new election within one to three of these
/// periods. The period grows with each try, so that slow votes still arrive in time.
const RETRY_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct ManualFailover {
    until_ms: u64,
    part: Part,
    /// When this replica begins a new election, unless it has won.
    retry_ms: Option<u64>,
    tries: u64,
}

impl ManualFailover {
    fn new(part: Part, until_ms: u64) -> ManualFailover {
        ManualFailover { until_ms, part, retry_ms: None, tries: 1 }
    }
}

/// The role of this node in a manual failover.
#[derive(Debug)]
enum Part {
    /// This replica takes over as soon as it has the data up to `offset`, where its primary is
    /// paused. `ready` is whether this replica may ask for votes.
    Successor { offset: Option<u64>, ready: bool },
    /// This primary pauses writes for a replica.
    Paused { replica: NodeId, offset: PausedOffset },
}

/// Whether a paused primary may announce its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PausedOffset {
    /// In the turn in which the replica's request arrives, other commands may still write. So the
    /// offset is final only at the end of that turn.
    Open,
    /// Clients wait for replicas (`min-replicas-to-ack`). A demotion would refuse these clients.
    Uncommitted,
    Final,
}

impl Role {
    /// Starts a manual failover on this replica. The caller has checked that it can start.
    pub(crate) fn start_manual_failover(&mut self, forced: bool, now_ms: u64, cx: &mut Context) {
        self.end_manual_failover(cx.out);
        // The primary and the voters accept requests only from a known replica.
        cx.peers.broadcast_pong(now_ms);
        let part = Part::Successor { offset: None, ready: forced };
        self.manual = Some(ManualFailover::new(part, now_ms + cx.settings.manual_failover_ms));
        if forced {
            log::info!("Forced failover user request accepted.");
        } else {
            log::info!("Manual failover user request accepted.");
            let link = cx.peers.nodes.my_primary().and_then(|primary| primary.link);
            cx.peers.send(link, Body::MfStart);
        }
        cx.out.mark(Todo::FAILOVER);
    }

    /// Ends a manual failover and its election, successful or not (Redis: resetManualFailover).
    pub(crate) fn end_manual_failover(&mut self, out: &mut Outbox) {
        self.election = None;
        let ended = self.manual.take();
        if ended.is_some_and(|manual| matches!(manual.part, Part::Paused { .. })) {
            out.actions.push(Action::PauseWrites(None));
        }
    }

    /// Processes MFSTART. A replica sends it to take over, and a primary to hand over.
    pub(crate) fn on_manual_start(&mut self, sender: NodeIndex, env: Env, cx: &mut Context) {
        let nodes = &cx.peers.nodes;
        // The request of a former replica may arrive after this node has become a replica itself.
        if nodes.me().is_primary() && nodes[sender].replica_of == Some(nodes.myself()) {
            self.pause_for(sender, env.now_ms, cx);
        } else if cx.me().replica_of == Some(sender) {
            self.on_handover_request(env, cx);
        }
    }

    fn pause_for(&mut self, replica: NodeIndex, now_ms: u64, cx: &mut Context) {
        self.end_manual_failover(cx.out);
        let (id, name) = (cx.peers.nodes[replica].id, &cx.peers.nodes[replica].human_name);
        log::warn!("Manual failover requested by replica {id} ({name}).");
        let part = Part::Paused { replica: id, offset: PausedOffset::Open };
        let limit_ms = cx.settings.manual_failover_ms;
        self.manual = Some(ManualFailover::new(part, now_ms + limit_ms));
        cx.out.actions.push(Action::PauseWrites(Some(now_ms + PAUSE_LIMITS * limit_ms)));
        cx.out.mark(Todo::FAILOVER);
    }

    /// The replica for which this primary pauses writes.
    pub fn paused_for(&self) -> Option<NodeId> {
        match self.manual.as_ref()?.part {
            Part::Paused { replica, .. } => Some(replica),
            Part::Successor { .. } => None,
        }
    }

    fn paused_offset(&self) -> Option<PausedOffset> {
        match self.manual.as_ref()?.part {
            Part::Paused { offset, .. } => Some(offset),
            Part::Successor { .. } => None,
        }
    }

    /// Whether this primary has announced the end of its log, and so must not add to it.
    pub(crate) fn has_final_offset(&self) -> bool {
        self.paused_offset() == Some(PausedOffset::Final)
    }

    /// Call this when the primary has begun a new term. A term begins with an entry in the log.
    /// So the offset that the paused primary has announced is out of date.
    pub(crate) fn restart_manual_failover(&mut self) {
        match self.manual.as_mut().map(|manual| &mut manual.part) {
            Some(Part::Paused { offset, .. }) => *offset = PausedOffset::Open,
            Some(part @ Part::Successor { offset: Some(_), .. }) => {
                *part = Part::Successor { offset: None, ready: false };
            }
            Some(Part::Successor { offset: None, .. }) | None => {}
        }
    }

    /// Call this before the end of a turn. `is_waiting` is whether this primary has changes
    /// that wait for the acknowledgements of replicas.
    #[inline]
    pub fn note_uncommitted_writes(&mut self, is_waiting: bool, out: &mut Outbox) {
        if let Some(ManualFailover { part: Part::Paused { offset, .. }, .. }) = &mut self.manual
            && *offset != PausedOffset::Final
        {
            *offset = if is_waiting { PausedOffset::Uncommitted } else { PausedOffset::Open };
            out.mark(Todo::FAILOVER);
        }
    }

    /// Whether this paused primary waits for acknowledgements before it announces its offset. Until
    /// then, the log may still get the request for these acknowledgements.
    pub fn is_committing_before_failover(&self) -> bool {
        self.paused_offset() == Some(PausedOffset::Uncommitted)
    }

    /// At the end of a turn: ends a manual failover that takes too long. If this primary pauses
    /// writes, sends its offset to the replica.
    pub(super) fn check_manual_failover(&mut self, now_ms: u64, cx: &mut Context) {
        // Without members, only the pause protects the writes from a late win of the replica.
        let successor = self.paused_for().and_then(|id| cx.peers.nodes.with_id(&id));
        if self.has_members() && successor.is_some_and(|node| node.stall.is_some()) {
            log::warn!("Manual failover aborted, because the replica is stalled.");
            return self.end_manual_failover(cx.out);
        }
        let Some(manual) = &mut self.manual else { return };
        if manual.until_ms < now_ms {
            log::warn!("Manual failover timed out.");
            return self.end_manual_failover(cx.out);
        }
        if manual.retry_ms.take_if(|retry_ms| now_ms >= *retry_ms).is_some() {
            manual.tries += 1;
            self.election = None;
        }
        // A primary with a full disk commits nothing, and must still be replaced.
        let is_late = manual.until_ms - now_ms < cx.settings.manual_failover_ms / 2;
        if let Part::Paused { offset, replica } = &mut manual.part
            && (*offset != PausedOffset::Uncommitted || is_late)
        {
            *offset = PausedOffset::Final;
            cx.peers.pong(replica, now_ms);
        }
    }

    /// Processes the vote request of another replica. In a cluster with nodes of Redis or Valkey, a
    /// primary votes once in an epoch. So the elections of two shards can block each other, for
    /// example when two primaries shut down together. The usual pause before the next election is
    /// longer than a manual failover.
    pub(crate) fn note_rival_election(&mut self, request: &Header, now_ms: u64, cx: &mut Context) {
        let is_rival = self.is_successor() && request.current_epoch >= cx.leaders.current_epoch();
        if is_rival && let Some(manual) = self.manual.as_mut() {
            let period_ms = RETRY_MS * manual.tries;
            manual.retry_ms.get_or_insert(now_ms + period_ms + cx.rng.below(2 * period_ms));
        }
    }

    /// Whether a manual failover allows this replica to take over.
    pub(super) fn is_successor(&self) -> bool {
        let part = self.manual.as_ref().map(|manual| &manual.part);
        matches!(part, Some(Part::Successor { ready: true, .. }))
    }

    /// Whether an operator has told this replica to take over without its primary.
    pub fn is_forced(&self) -> bool {
        let part = self.manual.as_ref().map(|manual| &manual.part);
        matches!(part, Some(Part::Successor { offset: None, ready: true }))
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
        header: &Header,
        cx: &mut Context,
    ) {
        if header.message_flags.contains(MessageFlags::PAUSED)
            && cx.me().replica_of == Some(sender)
            && let Some(ManualFailover { part: Part::Successor { offset, ready: false }, .. }) =
                &mut self.manual
            && offset.is_none()
        {
            log::info!(
                "Received replication offset for paused master manual failover: {}",
                header.offset
            );
            *offset = Some(header.offset);
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// Checks whether this replica has all data of the paused primary. Returns whether the manual
    /// failover allows this replica to ask for votes.
    pub(super) fn advance_manual_failover(&mut self, copied: Copied, out: &mut Outbox) -> bool {
        let Some(ManualFailover { part: Part::Successor { offset, ready }, .. }) = &mut self.manual
        else {
            return false;
        };
        if !*ready && offset.is_some_and(|offset| copied.offset >= offset) {
            log::info!("All master replication stream processed, manual failover can start.");
            *ready = true;
        } else if !*ready && offset.is_some() {
            // The missing data arrives within the next turns.
            out.mark(Todo::FAILOVER);
        }
        *ready
    }

    /// Begins a manual failover in a failover group (SENTINEL FAILOVER). A replica takes over
    /// itself. A primary asks the first suitable node of `replicas`.
    pub fn fail_over_group(
        &mut self,
        replicas: &[NodeId],
        env: Env,
        cx: &mut Context,
    ) -> Result<(), NoFailover> {
        let primary = self.group(cx).primary().ok_or(NoFailover::NoSuccessor)?;
        match self.group(cx).standing(primary, env.now_ms) {
            Standing::Current if self.manual.is_none() && !self.is_handing_over() => {}
            Standing::Unconfirmed => return Err(NoFailover::NoSuccessor),
            _ => return Err(NoFailover::InProgress),
        }
        let is_suitable = |&index: &NodeIndex| {
            let node = &cx.peers.nodes[index];
            node.replica_of == Some(primary)
                && node.may_take_over()
                && self.group(cx).hears(index, env.now_ms)
        };
        if is_suitable(&cx.myself()) && env.copied.age_ms.is_some() && self.shutdown.is_none() {
            cx.peers.nodes[primary].link.ok_or(NoFailover::NoSuccessor)?;
            self.start_manual_failover(false, env.now_ms, cx);
            return Ok(());
        }
        let mut replicas =
            replicas.iter().filter_map(|id| cx.peers.nodes.find(id)).filter(is_suitable);
        let link =
            replicas.find_map(|it| cx.peers.nodes[it].link).ok_or(NoFailover::NoSuccessor)?;
        cx.peers.send([link], Body::MfStart);
        Ok(())
    }
}
