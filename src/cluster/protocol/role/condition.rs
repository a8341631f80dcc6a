//! Decides whether this node is impaired (`node_health.rs`), and lets an impaired primary hand its
//! role to a healthy replica.
//!
//! The handover is a manual failover (`manual.rs`), so it loses no write even outside quorum mode.
//! The successor must not be quarantined. If every node becomes impaired once it is the primary,
//! the handovers therefore become ever rarer.

use super::RoleContext;
use crate::protocol::node_health::Observation;
use crate::protocol::wire::PacketBody;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    ClusterNode, DiskHealth, Env, Impairment, NodeFlags, NodeHealth, NodeId, NodeIndex,
    QuarantineCause, Role,
};

/// An impaired primary waits this long before it hands over, so that it hears from replicas that
/// have the same problem.
const COMPARE_MS: u64 = 500;
/// How often the pause after a failed handover is doubled, at most.
const DOUBLINGS_MAX: u32 = 6;

/// What the rest of the node knows about its health.
#[derive(Clone, Copy, Debug)]
pub struct HealthFacts<'a> {
    pub disk: DiskHealth,
    /// Whether the disk is far from being slow.
    pub is_disk_fast: bool,
    /// Whether this replica is trying to connect to its primary.
    pub is_dialing_primary: bool,
    /// The replicas that receive the log of this primary, greatest offset first.
    pub replicas: &'a [NodeId],
    /// A value that changes with each write of a client.
    pub changes: (u64, u64),
}

/// The state behind this node's impairment and the handovers that it causes.
#[derive(Debug, Default)]
pub(super) struct Condition {
    /// On an impaired primary: when it may next ask a replica to take over, and how often it has.
    handover: Option<(u64, u32)>,
    /// On a primary: [`HealthFacts::changes`], and the end of the log when they last changed.
    written: Option<((u64, u64), u64)>,
    is_disk_fast: bool,
}

impl Role {
    /// Updates the health of this node and the quarantine of all nodes. Call this in each cron run.
    pub fn watch_health(&mut self, facts: HealthFacts, env: Env, cx: &mut RoleContext) {
        let now_ms = env.now_ms;
        self.condition.is_disk_fast = facts.is_disk_fast;
        self.note_written_offset(facts, env, cx);
        Self::probe_client_ports(facts, env, cx);

        let impairment = self.impairment(facts.disk, now_ms, cx);
        if std::mem::replace(&mut cx.peers.nodes.me_mut().impairment, impairment) != impairment {
            match impairment {
                Some(impairment) => log::warn!("This node {}.", impairment.describe()),
                None => log::info!("This node is no longer impaired."),
            }
            cx.peers.broadcast_pong(now_ms);
        }

        for index in cx.peers.nodes.indexes() {
            let node = &mut cx.peers.nodes[index];
            let seen = Observation {
                // PFAIL does not count, because this node may be the one that is cut off.
                is_unhealthy: node.has_failed() || node.health() != NodeHealth::Healthy,
                has_disk_problem: node.health().disk() != DiskHealth::Ok,
                run: node.run,
                owns_slots: node.is_primary() && cx.routing.owns_slots(index),
                is_replica: node.is_replica(),
            };
            node.quarantine.observe(seen, now_ms, cx.settings.node_timeout_ms);
        }

        self.hand_over_if_impaired(facts.replicas, now_ms, cx);
    }

    /// Tracks the offset that a replica needs in order to have all writes of this primary. The log
    /// goes on beyond it, for example with pings.
    fn note_written_offset(&mut self, facts: HealthFacts, env: Env, cx: &RoleContext) {
        let written = &mut self.condition.written;
        if !cx.me().is_primary() || env.copied.is_loading {
            *written = None;
            return;
        }

        written.take_if(|(changes, _)| *changes != facts.changes);
        let (_, offset) = *written.get_or_insert((facts.changes, env.copied.offset));
        self.set_written_offset(offset);
    }

    /// Probes a primary that this replica has lost, and the nodes of this shard whose ports were
    /// closed.
    fn probe_client_ports(facts: HealthFacts, env: Env, cx: &mut RoleContext) {
        let has_lost_link = facts.is_dialing_primary && env.copied.age_ms.is_some();
        for index in cx.peers.nodes.indexes() {
            let node = &cx.peers.nodes[index];
            let is_primary = cx.me().replica_of == Some(index);
            let is_lost = has_lost_link && is_primary;
            let is_closed = node.port_checks.is_closed() && node.shard == cx.me().shard;
            if is_closed && is_primary && !facts.is_dialing_primary {
                // The link is back, so the primary must not hand over because of the last probe.
                cx.peers.on_port_probed(index, true, env.now_ms);
            } else if (is_lost || is_closed)
                && cx.peers.is_reachable(node)
                && !node.ignores_messages()
            {
                cx.peers.check_client_port(index, env.now_ms, cx.settings, cx.out);
            }
        }
    }

    /// The most severe impairment of this node.
    fn impairment(&self, disk: DiskHealth, now_ms: u64, cx: &RoleContext) -> Option<Impairment> {
        if disk == DiskHealth::Failing || cx.store.has_failed() {
            Some(Impairment::DiskFails)
        } else if Self::is_client_port_closed(now_ms, cx) {
            Some(Impairment::ClientPort)
        } else if disk == DiskHealth::Slow {
            Some(Impairment::SlowDisk)
        } else if self.stalls.is_unsteady() {
            Some(Impairment::Unsteady)
        } else {
            None
        }
    }

    /// Whether this replica's primary, or each live replica of this primary, cannot connect to it.
    fn is_client_port_closed(now_ms: u64, cx: &RoleContext) -> bool {
        let nodes = &cx.peers.nodes;
        if let Some(primary) = nodes.my_primary() {
            return primary.port_checks.has_complained(now_ms);
        }

        let replicas = nodes.replicas_of(cx.myself()).map(|index| &nodes[index]);
        let mut live = replicas.filter(|node| !node.is(NodeFlags::FAILING)).peekable();
        live.peek().is_some() && live.all(|node| node.port_checks.has_complained(now_ms))
    }

    fn hand_over_if_impaired(&mut self, replicas: &[NodeId], now_ms: u64, cx: &mut RoleContext) {
        let impairment = match cx.me().health() {
            // A primary that cannot commit is replaced by an election (`stall.rs`).
            NodeHealth::Impaired(Impairment::DiskFails) | NodeHealth::Stalled(_) => return,
            NodeHealth::Impaired(Impairment::ClientPort) if self.has_members() => return,
            NodeHealth::Impaired(impairment) if cx.routing.has_slots(&cx.peers.nodes) => impairment,
            NodeHealth::Impaired(_) | NodeHealth::Healthy => {
                self.condition.handover = None;
                return;
            }
        };

        let (due_ms, attempts) = *self.condition.handover.get_or_insert((now_ms + COMPARE_MS, 0));
        if now_ms < due_ms || self.is_in_manual_failover() || self.is_stopping() {
            return;
        }

        let Some(successor) = self.healthy_successor(replicas, now_ms, cx) else { return };
        if cx.peers.check_client_port(successor, now_ms, cx.settings, cx.out) != Some(true) {
            return;
        }

        let node = &cx.peers.nodes[successor];
        let problem = impairment.describe();
        log::warn!("This node {problem}, so it asks replica {} to take over.", node.id);
        if impairment == Impairment::SlowDisk {
            cx.peers.send_message(successor, &BusMessage::TakeOverIfFaster {});
        } else {
            cx.peers.send(node.link, PacketBody::MfStart);
        }

        // A handover that fails has paused the writes in vain.
        let pause_ms = cx.settings.manual_failover_ms.saturating_mul(2 << attempts);
        self.condition.handover =
            Some((now_ms.saturating_add(pause_ms), DOUBLINGS_MAX.min(attempts + 1)));
    }

    /// Handles [`BusMessage::TakeOverIfFaster`]. Being healthy is not enough, because of two disks
    /// that are about equally slow, only one may have crossed the limit.
    pub(crate) fn take_over_if_faster(&mut self, from: NodeIndex, env: Env, cx: &mut RoleContext) {
        if cx.me().replica_of != Some(from) {
            return;
        }
        if self.condition.is_disk_fast {
            self.on_handover_request(env, cx);
        } else {
            log::info!("The primary has a slow disk, but that of this replica is not much faster.");
        }
    }

    /// The best replica that could win an election, and has been healthy for a while.
    fn healthy_successor(
        &self,
        receivers: &[NodeId],
        now_ms: u64,
        cx: &RoleContext,
    ) -> Option<NodeIndex> {
        let nodes = &cx.peers.nodes;
        if !self.electorate(cx).elects(|voter| nodes[voter].works()) {
            return None;
        }

        let has_data = |node: &ClusterNode| {
            if self.is_cut_off_from_replicas(cx) {
                let written = self.condition.written.map(|(_, offset)| offset);
                written.is_some_and(|offset| node.replication_offset >= offset.max(1))
            } else {
                receivers.contains(&node.id)
                    && (!self.has_members() || self.shard.is_up_to_date(node.id, now_ms))
            }
        };
        let is_suitable = |&index: &NodeIndex| {
            let node = &nodes[index];
            let quarantine = node.quarantine.cause(now_ms, cx.settings.node_timeout_ms);
            node.is_healthy()
                && node.may_take_over()
                && !node.ignores_messages()
                && quarantine != Some(QuarantineCause::Failed)
                && has_data(node)
        };
        let suitable = nodes.replicas_of(cx.myself()).filter(is_suitable);
        suitable.min_by_key(|&index| receivers.iter().position(|id| *id == nodes[index].id))
    }

    /// Whether this primary is outside quorum mode, and no replica can fetch the rest of its log.
    pub(super) fn is_cut_off_from_replicas(&self, cx: &RoleContext) -> bool {
        cx.me().impairment == Some(Impairment::ClientPort) && !self.has_members()
    }
}
