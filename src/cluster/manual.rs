//! Manual failover (CLUSTER FAILOVER). The replica asks its primary to pause writes. When the
//! replica has all data of the primary, it asks for votes. Called by `admin`, `receive` and `cron`.

use super::wire::{Body, Header, Heartbeat, MessageFlags};
use super::{Action, Cluster, Copied, Env, FailoverKind, NodeId, NodeIndex, Todo};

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

impl Cluster {
    /// Starts a manual failover on this replica. The caller has checked that it can start.
    pub(super) fn start_manual_failover(&mut self, kind: FailoverKind, env: Env) {
        self.end_manual_failover();
        if kind == FailoverKind::Takeover {
            log::info!("Taking over the master (user request).");
            return self.take_over(env);
        }
        // The primary and the voters accept requests only from a known replica.
        self.broadcast_pong(env.now_ms);
        let forced = kind == FailoverKind::Force;
        let part = Part::Successor { offset: None, ready: forced };
        self.run.manual =
            Some(ManualFailover::new(part, env.now_ms + self.settings.manual_failover_ms));
        if forced {
            log::info!("Forced failover user request accepted.");
        } else {
            log::info!("Manual failover user request accepted.");
            let link = self.me().replica_of.and_then(|primary| self.nodes[primary].link);
            link.into_iter().for_each(|link| self.send_body(link, &Body::MfStart));
        }
        self.mark(Todo::FAILOVER);
    }

    /// Ends a manual failover and its election, successful or not (Redis: resetManualFailover).
    pub(super) fn end_manual_failover(&mut self) {
        self.run.election = None;
        let ended = self.run.manual.take();
        if ended.is_some_and(|manual| matches!(manual.part, Part::Paused { .. })) {
            self.actions.push(Action::PauseWrites(None));
        }
    }

    /// Processes MFSTART. A replica sends it to take over, and a primary to hand over.
    pub(super) fn on_manual_start(&mut self, sender: NodeIndex, env: Env) {
        // The request of a former replica may arrive after this node has become a replica itself.
        if self.me().is_primary() && self.nodes[sender].replica_of == Some(self.myself) {
            self.pause_for(sender, env.now_ms);
        } else if self.me().replica_of == Some(sender) {
            self.on_handover_request(env);
        }
    }

    fn pause_for(&mut self, replica: NodeIndex, now_ms: u64) {
        self.end_manual_failover();
        let (id, name) = (self.nodes[replica].id, &self.nodes[replica].human_name);
        log::warn!("Manual failover requested by replica {id} ({name}).");
        let part = Part::Paused { replica: id, offset: PausedOffset::Open };
        let limit_ms = self.settings.manual_failover_ms;
        self.run.manual = Some(ManualFailover::new(part, now_ms + limit_ms));
        self.actions.push(Action::PauseWrites(Some(now_ms + PAUSE_LIMITS * limit_ms)));
        self.mark(Todo::FAILOVER);
    }

    /// The replica for which this primary pauses writes.
    pub fn paused_for(&self) -> Option<NodeId> {
        match self.run.manual.as_ref()?.part {
            Part::Paused { replica, .. } => Some(replica),
            Part::Successor { .. } => None,
        }
    }

    fn paused_offset(&self) -> Option<PausedOffset> {
        match self.run.manual.as_ref()?.part {
            Part::Paused { offset, .. } => Some(offset),
            Part::Successor { .. } => None,
        }
    }

    /// Whether this primary has announced the end of its log, and so must not add to it.
    pub(super) fn has_final_offset(&self) -> bool {
        self.paused_offset() == Some(PausedOffset::Final)
    }

    /// The primary has begun a new term, whose mark makes the log longer. So the manual failover
    /// needs a new offset.
    pub(super) fn restart_manual_failover(&mut self) {
        match self.run.manual.as_mut().map(|manual| &mut manual.part) {
            Some(Part::Paused { offset, .. }) => *offset = PausedOffset::Open,
            Some(part @ Part::Successor { offset: Some(_), .. }) => {
                *part = Part::Successor { offset: None, ready: false };
            }
            Some(Part::Successor { offset: None, .. }) | None => {}
        }
    }

    /// Call this before [`Cluster::before_sleep`]. `is_waiting` is whether this primary has changes
    /// that wait for the acknowledgements of replicas.
    #[inline]
    pub fn note_uncommitted_writes(&mut self, is_waiting: bool) {
        if let Some(ManualFailover { part: Part::Paused { offset, .. }, .. }) = &mut self.run.manual
            && *offset != PausedOffset::Final
        {
            *offset = if is_waiting { PausedOffset::Uncommitted } else { PausedOffset::Open };
            self.todo |= Todo::FAILOVER;
        }
    }

    /// Whether this paused primary waits for acknowledgements before it announces its offset. Until
    /// then, the log may still get the request for these acknowledgements.
    pub fn is_committing_before_failover(&self) -> bool {
        self.paused_offset() == Some(PausedOffset::Uncommitted)
    }

    /// At the end of a turn: ends a manual failover that takes too long. If this primary pauses
    /// writes, sends its offset to the replica.
    pub(super) fn check_manual_failover(&mut self, now_ms: u64) {
        let Some(manual) = &mut self.run.manual else { return };
        if manual.until_ms < now_ms {
            log::warn!("Manual failover timed out.");
            return self.end_manual_failover();
        }
        if manual.retry_ms.take_if(|retry_ms| now_ms >= *retry_ms).is_some() {
            manual.tries += 1;
            self.run.election = None;
        }
        // A primary with a full disk commits nothing, and must still be replaced.
        let is_late = manual.until_ms - now_ms < self.settings.manual_failover_ms / 2;
        if let Part::Paused { offset, .. } = &mut manual.part
            && (*offset != PausedOffset::Uncommitted || is_late)
        {
            *offset = PausedOffset::Final;
            self.send_paused_offset(now_ms);
        }
    }

    /// Processes the vote request of another replica. In a cluster with nodes of Redis or Valkey, a
    /// primary votes once in an epoch. So the elections of two shards can block each other, for
    /// example when two primaries shut down together. The usual pause before the next election is
    /// longer than a manual failover.
    pub(super) fn note_rival_election(&mut self, request: &Header, now_ms: u64) {
        let is_rival = self.is_successor() && request.current_epoch >= self.current_epoch;
        if is_rival && let Some(manual) = self.run.manual.as_mut() {
            let period_ms = RETRY_MS * manual.tries;
            manual.retry_ms.get_or_insert(now_ms + period_ms + self.rng.below(2 * period_ms));
        }
    }

    /// Whether a manual failover allows this replica to take over.
    pub(super) fn is_successor(&self) -> bool {
        let part = self.run.manual.as_ref().map(|manual| &manual.part);
        matches!(part, Some(Part::Successor { ready: true, .. }))
    }

    /// Whether an operator has told this replica to take over without its primary.
    pub(super) fn is_forced(&self) -> bool {
        let part = self.run.manual.as_ref().map(|manual| &manual.part);
        matches!(part, Some(Part::Successor { offset: None, ready: true }))
    }

    /// Sends the offset of this paused primary to the replica that takes over.
    fn send_paused_offset(&mut self, now_ms: u64) {
        let replica = self.paused_for().and_then(|id| self.nodes.find(&id));
        if let Some(link) = replica.and_then(|index| self.nodes[index].link) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// The flags of this node's packets: whether it pauses writes.
    pub(super) fn message_flags(&self) -> MessageFlags {
        match self.paused_offset() {
            Some(PausedOffset::Final) => MessageFlags::PAUSED,
            _ => MessageFlags::empty(),
        }
    }

    /// Notes the offset at which the primary pauses writes.
    pub(super) fn note_paused_offset(&mut self, sender: NodeIndex, header: &Header) {
        if !header.message_flags.contains(MessageFlags::PAUSED)
            || self.me().replica_of != Some(sender)
        {
            return;
        }
        if let Some(ManualFailover { part: Part::Successor { offset, ready: false }, .. }) =
            &mut self.run.manual
            && offset.is_none()
        {
            log::info!(
                "Received replication offset for paused master manual failover: {}",
                header.offset
            );
            *offset = Some(header.offset);
            self.todo |= Todo::FAILOVER;
        }
    }

    /// Checks whether this replica has all data of the paused primary. Returns whether the manual
    /// failover allows this replica to ask for votes.
    pub(super) fn advance_manual_failover(&mut self, copied: Copied) -> bool {
        let Some(ManualFailover { part: Part::Successor { offset, ready }, .. }) =
            &mut self.run.manual
        else {
            return false;
        };
        if !*ready && offset.is_some_and(|offset| copied.offset >= offset) {
            log::info!("All master replication stream processed, manual failover can start.");
            *ready = true;
        } else if !*ready && offset.is_some() {
            // The missing data arrives within the next turns.
            self.todo |= Todo::FAILOVER;
        }
        *ready
    }
}
