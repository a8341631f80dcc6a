//! Handover: a primary that shuts down first gives its slots to its best replica. The primary sends
//! MFSTART to the replica, and the replica runs an ordinary manual failover (`manual.rs`). So a
//! handover is as safe as CLUSTER FAILOVER, however it ends. Redis ignores MFSTART from a primary.
//!
//! Other nodes may shut down at the same time. So the primary waits only for nodes that have a link
//! and that answer. `event_loop/shutdown.rs` pauses writes and sets the overall time limit.

use consensus::shard::Members;

use super::Context;
use crate::protocol::wire::Body;
use crate::protocol::{Env, Node, NodeFlags, NodeId, Nodes, Role};

/// The longest wait for a node that has a link but is silent, for example during its last save.
const ANSWER_MS: u64 = 1000;
/// The longest wait for new members: half of the least `shutdown-timeout`.
const NEW_MEMBERS_MS: u64 = 500;
/// A node that is silent for this long during a handover gets a ping.
const PING_MS: u64 = 200;
/// A replaced primary runs at least this long. In this time it redirects its clients, and the new
/// primary announces itself to all nodes.
const REDIRECT_MS: u64 = 50;

/// The part of this node's shutdown that concerns the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shutdown {
    /// No handover runs. This node accepts no handover from its primary.
    Plain,
    /// `asked` is the chosen replica, with the time of the request.
    HandingOver { began_ms: u64, asked: Option<(NodeId, u64)> },
    /// This node has become a replica. Its former replicas may not know that yet.
    Replaced { since_ms: u64 },
}

/// The result of a step of a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handover {
    Running,
    Done,
    /// This node still has its slots, for this reason.
    Failed(&'static str),
}

impl Role {
    /// Call this when a shutdown begins. A replica that is about to end must not take over.
    pub fn begin_shutdown(&mut self, cx: &mut Context) {
        self.shutdown = Some(Shutdown::Plain);
        if cx.me().is_replica() {
            self.end_manual_failover(cx.out);
        }
    }

    /// Call this when a shutdown is cancelled. A running manual failover keeps its pause, because
    /// the replica may win at any moment.
    pub fn cancel_shutdown(&mut self) {
        self.shutdown = None;
    }

    pub fn begin_handover(&mut self, now_ms: u64) {
        self.shutdown = Some(Shutdown::HandingOver { began_ms: now_ms, asked: None });
    }

    pub fn is_handing_over(&self) -> bool {
        matches!(self.shutdown, Some(Shutdown::HandingOver { .. } | Shutdown::Replaced { .. }))
    }

    /// Does the next step of the handover. `replicas` has the replicas that receive the log, the
    /// best one first. Returns `None` if no handover runs.
    pub fn poll_handover(
        &mut self,
        replicas: &[NodeId],
        now_ms: u64,
        cx: &mut Context,
    ) -> Option<Handover> {
        let handover = match self.shutdown? {
            Shutdown::Plain => return None,
            Shutdown::HandingOver { .. } if cx.me().is_replica() => {
                self.shutdown = Some(Shutdown::Replaced { since_ms: now_ms });
                Handover::Running
            }
            Shutdown::HandingOver { began_ms, asked } => {
                self.wait_for_successor(replicas, began_ms, asked, now_ms, cx)
            }
            Shutdown::Replaced { since_ms } => Self::wait_for_former_replicas(since_ms, now_ms, cx),
        };
        if handover != Handover::Running {
            self.shutdown = Some(Shutdown::Plain);
        }
        Some(handover)
    }

    /// Asks the best replica to take over. If this replica disappears or stalls, asks the next one.
    fn wait_for_successor(
        &mut self,
        replicas: &[NodeId],
        began_ms: u64,
        asked: Option<(NodeId, u64)>,
        now_ms: u64,
        cx: &mut Context,
    ) -> Handover {
        let silent_ms = |node: &Node| now_ms.saturating_sub(node.data_received_ms.max(began_ms));
        cx.peers.ping_each(|node| silent_ms(node) >= PING_MS, now_ms);
        let answers = |node: &Node| {
            node.is(NodeFlags::MYSELF) || cx.peers.is_reachable(node) && silent_ms(node) < ANSWER_MS
        };
        if !self.electorate(cx).elects(|voter| answers(&cx.peers.nodes[voter])) {
            return Handover::Failed("the majority of voters does not answer");
        }
        // The winner stops replicating before it announces the win. So the asked replica may be
        // missing in `replicas`, and only its link on the bus counts.
        if let Some((id, asked_ms)) = asked
            && cx.peers.nodes.with_id(&id).is_some_and(|node| answers(node) && node.stall.is_none())
        {
            let is_late = now_ms >= asked_ms + ANSWER_MS && self.paused_for() != Some(id);
            return if is_late {
                Handover::Failed("the replica has not taken over in time")
            } else {
                Handover::Running
            };
        }
        if self.is_adding_members(replicas, &cx.peers.nodes) && now_ms < began_ms + NEW_MEMBERS_MS {
            return Handover::Running;
        }
        let nodes = replicas.iter().filter_map(|id| cx.peers.nodes.with_id(id));
        let mut willing = nodes.filter(|node| node.may_take_over());
        // The replica answers on its own link, which may open later than the link of this node.
        let mut candidates = willing.clone().filter(|node| {
            node.replica_of == Some(cx.myself()) && answers(node) && node.inbound.is_some()
        });
        let Some((id, Some(link))) = candidates.next().map(|node| (node.id, node.link)) else {
            // A replica that has just started receives the log before its link on the bus is open.
            return if willing.next().is_some() && now_ms < began_ms + ANSWER_MS {
                Handover::Running
            } else {
                Handover::Failed("no replica can take over")
            };
        };
        log::info!("Handing the slots over to replica {id} before shutting down.");
        cx.peers.send([link], Body::MfStart);
        self.shutdown = Some(Shutdown::HandingOver { began_ms, asked: Some((id, now_ms)) });
        Handover::Running
    }

    /// Whether a replica is about to become a member. Until then, the successor may need this node
    /// for commits. `receivers` get the log, but may be missing in the table of nodes.
    fn is_adding_members(&self, receivers: &[NodeId], nodes: &Nodes) -> bool {
        let Members { current, former, .. } = self.shard.members();
        let known = nodes.replicas_of(nodes.myself()).map(|index| &nodes[index]);
        let working = known.filter(|node| !node.is(NodeFlags::FAILING)).map(|node| &node.id);
        let are_members = working.chain(receivers).all(|id| current.members.contains(id));
        let is_settled = are_members && former.is_empty();
        !current.is_empty() && !is_settled
    }

    /// Waits until the former replicas of this node report that they follow the new primary.
    fn wait_for_former_replicas(since_ms: u64, now_ms: u64, cx: &mut Context) -> Handover {
        if now_ms < since_ms + REDIRECT_MS {
            return Handover::Running;
        }
        let myself = cx.myself();
        let is_reachable = |replica| cx.peers.is_reachable(&cx.peers.nodes[replica]);
        let follows = cx.peers.nodes.replicas_of(myself).any(is_reachable);
        if !follows || now_ms >= since_ms + ANSWER_MS {
            return Handover::Done;
        }
        cx.peers.ping_each(|node| node.replica_of == Some(myself), now_ms);
        Handover::Running
    }

    /// On a primary that must not lead: asks a member to take over, as soon as one has the log.
    pub(super) fn hand_back(&mut self, now_ms: u64, cx: &mut Context) {
        let is_due = self.hand_back_ms.is_some_and(|at_ms| now_ms >= at_ms);
        if !is_due || !cx.settings.replica_no_failover || self.is_in_manual_failover() {
            return;
        }
        let nodes = &cx.peers.nodes;
        let successor = nodes
            .replicas_of(cx.myself())
            .map(|it| &nodes[it])
            .find(|node| node.may_take_over() && self.shard.is_up_to_date(node.id, now_ms));
        if let Some((id, link)) = successor.map(|node| (node.id, node.link)) {
            log::info!("This node must not lead, so it hands over to replica {id}.");
            cx.peers.send(link, Body::MfStart);
            self.hand_back_ms = Some(now_ms + ANSWER_MS);
        }
    }

    /// Processes the request of this replica's primary to take over.
    pub(super) fn on_handover_request(&mut self, env: Env, cx: &mut Context) {
        if self.shutdown.is_some() || cx.settings.replica_no_failover {
            return log::info!("The primary hands over, but this replica must not take over.");
        }
        log::info!("The primary asks this replica to take over.");
        self.start_manual_failover(false, env.now_ms, cx);
    }
}
