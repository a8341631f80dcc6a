//! Validates and performs the planner's orders.
//!
//! A node's state may be newer than the planner's view, so the node checks each order first. Its
//! next report shows the planner what happened, including the reason for any refusal.
//!
//! An *order* is one step of a plan, sent by the node that plans for the cluster. It carries the
//! *nonce* of the report from which it was planned, and is only valid for that report. In quorum
//! mode, a *member* is a node whose acknowledgements count for its shard's commits.
//! A primary *releases* a member by committing a configuration without it.

use std::collections::BTreeMap;

use super::message::AutopilotMessage;
use super::outbox::Outbox;
use super::{AutopilotAction, leader};
use crate::protocol::{
    Cluster, ClusterNode, ClusterState, Env, FailoverKind, NodeFlags, NodeId, NodeIndex, SlotChange,
};

/// An order must arrive within this time after its report. Releasing a member lasts equally long.
pub(super) const VALID_MS: u64 = 3000;
/// How long the planner has to forget a node without an address, before each node does so itself.
const NO_ADDRESS_MS: u64 = 60_000;
const STILL_MEMBER: &str = "The shard has not committed a configuration without the node";

pub(super) type Order = crate::planner::PlanAction<NodeId>;
/// Why an order has had no effect.
type Refusal = Box<dyn std::error::Error>;

/// Tracks which orders this node may still accept.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// For each node that was sent a report, the nonce and time of the latest one.
    reported: BTreeMap<NodeId, (u64, u64)>,
    /// Why the last order was refused. Sent with the next report.
    pub(super) refusal: Option<String>,
}

impl Orders {
    pub(super) fn on_reported(&mut self, to: NodeId, nonce: u64, now_ms: u64) {
        self.reported.retain(|_, &mut (_, at_ms)| now_ms - at_ms < VALID_MS);
        self.reported.insert(to, (nonce, now_ms));
    }

    /// Returns whether this node accepts an order. An order changes this node, which makes all
    /// earlier reports stale, so they cannot authorize any further order.
    pub(super) fn admit(
        &mut self,
        from: NodeId,
        nonce: u64,
        order: &Order,
        cluster: &Cluster,
        env: Env,
    ) -> bool {
        let is_current =
            |&(sent, at_ms): &(u64, u64)| sent == nonce && env.now_ms - at_ms < VALID_MS;
        // An operator may send CLUSTER AUTOPILOT REPLACE-LOST to any node, so any node may order a
        // claim. That is safe, because a claim only takes slots that are lost.
        let may_order = matches!(order, Order::Claim { .. })
            || cluster.nodes().find(&from).is_some_and(|sender| leader::may_plan(cluster, sender));
        let is_able = !cluster.role().is_stopping()
            && !env.copied.is_loading
            && !cluster.shared().is_behind(cluster.nodes());
        let is_admitted = self.reported.get(&from).is_some_and(is_current) && may_order && is_able;
        if is_admitted {
            self.reported.clear();
        }
        is_admitted
    }
}

/// Performs an accepted order. Returns the part of the work that the cluster cannot do itself.
pub(super) fn perform(
    order: Order,
    outbox: &mut Outbox,
    cluster: &mut Cluster,
    env: Env,
) -> Result<Option<AutopilotAction>, Refusal> {
    let until_ms = env.now_ms + VALID_MS;
    let mut set_slot = |slot, change| cluster.slot_admin().set_slot(slot, change, until_ms, env);
    match order {
        Order::Import { slot, source } => set_slot(slot, SlotChange::Importing(source.as_bytes()))?,
        Order::Take { slot } => set_slot(slot, SlotChange::RequestTransfer)?,
        Order::Close { slot } => set_slot(slot, SlotChange::Stable)?,
        Order::SendKeys { slot, target } => {
            set_slot(slot, SlotChange::Migrating(target.as_bytes()))?;
            return Ok(Some(AutopilotAction::SendKeys { slot, target }));
        }
        Order::Migrate { target, slots } => {
            return Ok(Some(AutopilotAction::MoveSlots {
                target,
                slots: slots.into_iter().collect(),
            }));
        }
        Order::Claim { slots } => cluster.slot_admin().claim_lost_slots(&slots, env),
        Order::Replicate { primary } => {
            if cluster.nodes().replicas_of(cluster.myself()).next().is_some() {
                return Err("The node has replicas".into());
            }
            prepare_to_leave_shard(cluster)?;
            cluster.replicate(primary.as_bytes(), env)?;
            cluster.broadcast_pong(env.now_ms);
        }
        Order::Detach {} => {
            prepare_to_leave_shard(cluster)?;
            cluster.become_spare(env);
        }
        Order::Failover { is_forced } => {
            if !may_take_over(is_forced, cluster) {
                return Err("The node has no primary that it may replace".into());
            }
            let kind = if is_forced { FailoverKind::Takeover } else { FailoverKind::Plain };
            cluster.failover(kind, env)?;
        }
        Order::ForgetReplica { replica } => forget_replica(replica, outbox, cluster, env)?,
        // The planner performs this step itself.
        Order::Forget {} => {}
    }
    Ok(None)
}

/// Lets this primary commit a configuration without `replica`, if the shard can spare it.
pub(super) fn release(replica: NodeId, cluster: &mut Cluster, env: Env) {
    cluster.with_role(|role, cx| role.release_member(replica, VALID_MS, env.now_ms, cx));
}

/// How long a failed node's ID stays banned. It may only be down temporarily, so the ban lasts just
/// long enough for all nodes to forget it.
pub(super) fn short_ban_s(cluster: &Cluster) -> u64 {
    cluster.settings().node_timeout_ms.div_ceil(1000).max(3)
}

/// Forgets a node, and bans its ID for `seconds`. Returns false if the cluster refuses.
pub(super) fn forget(id: NodeId, seconds: u64, cluster: &mut Cluster, now_ms: u64) -> bool {
    let is_forgotten = cluster.forget(id.as_bytes(), now_ms).is_ok();
    if is_forgotten {
        cluster.with_peers(|peers, cx| peers.forbid(id, seconds, now_ms, cx.settings));
    }
    is_forgotten
}

/// Forgets one failed node that has lost its address and that no shard needs. Gossip omits nodes
/// without an address, so if this node was down when the planner forgot one, it would otherwise
/// keep the entry forever.
pub(super) fn forget_node_without_address(cluster: &mut Cluster, now_ms: u64) {
    let nodes = cluster.nodes();
    let needs_successor =
        |node: NodeIndex| nodes[node].is(NodeFlags::FAILING) && cluster.electorate().is_voter(node);
    let is_needless = |&(index, node): &(NodeIndex, &ClusterNode)| {
        node.is(NodeFlags::NOADDR)
            && node.has_failed()
            && node.silent_ms(now_ms) > NO_ADDRESS_MS + cluster.settings().node_timeout_ms
            && !cluster.routing().owns_slots(index)
            && nodes.replicas_of(index).next().is_none()
            && !node.replica_of.is_some_and(needs_successor)
            && !cluster.role().shard().saved().config.contains(node.id)
    };

    let needless = nodes.iter().find(is_needless);
    if cluster.routing().state() == ClusterState::Ok
        && let Some((index, node)) = needless
    {
        log::info!("Forgetting node {}: another node has its address.", node.id);
        cluster.remove_node(index);
    }
}

/// Whether this replica may follow an order to fail over. A forced order skips the election, so it
/// requires that the primary has lost its volume and that the shard is not in quorum mode.
fn may_take_over(is_forced: bool, cluster: &Cluster) -> bool {
    let primary = cluster.nodes().my_primary();
    let may_force =
        |primary: &ClusterNode| primary.replaced_by.is_some() && !cluster.role().has_members();
    primary.is_some_and(|primary| !is_forced || may_force(primary))
}

/// Forgets a failed replica. The shard protocol treats a forgotten member as one that has lost its
/// data, so this primary first commits a configuration without the replica, and only forgets it on
/// a later order.
fn forget_replica(
    id: NodeId,
    outbox: &mut Outbox,
    cluster: &mut Cluster,
    env: Env,
) -> Result<(), Refusal> {
    let replica = cluster.nodes().find(&id).ok_or("The primary does not know the node")?;
    let node = &cluster.nodes()[replica];
    let is_own = node.shard == cluster.me().shard || node.replica_of == Some(cluster.myself());

    // A replica that failed before this primary learned of its role appears to be in a shard of its
    // own. It cannot be a member.
    let in_its_shard =
        cluster.nodes().iter().filter(|(_, other)| other.shard == node.shard).count();
    let is_alone = node.replica_of.is_none() && in_its_shard == 1;
    let is_gone = node.is(NodeFlags::FAILING) && !cluster.routing().owns_slots(replica);
    if !(is_gone && (is_own || is_alone)) {
        return Err("The primary does not see the node as a failed replica".into());
    }

    if cluster.role().shard().saved().config.contains(id) {
        release(id, cluster, env);
        return Err(STILL_MEMBER.into());
    }
    if !cluster.role().has_lease(env.now_ms) {
        return Err("The primary has no lease".into());
    }
    if forget(id, short_ban_s(cluster), cluster, env.now_ms) {
        outbox.post_heartbeats(cluster);
    }
    Ok(())
}

/// Checks whether this node can safely leave its shard now. A member that left a shard with slots
/// would count as having lost its data, so it first asks its primary to release it, and leaves on a
/// later order.
fn prepare_to_leave_shard(cluster: &mut Cluster) -> Result<(), Refusal> {
    let primary = cluster.nodes().primary_of(cluster.myself()).unwrap_or(cluster.myself());
    if cluster.me().is_primary() || cluster.moves().claimed_by(primary).is_none() {
        let is_idle = cluster.moves().is_shard_idle();
        return if is_idle { Ok(()) } else { Err("Its shard still has or moves slots".into()) };
    }

    let is_member = cluster.role().shard().saved().config.contains(cluster.me().id);
    if is_member {
        AutopilotMessage::Release {}.send(&[cluster.nodes()[primary].id], cluster);
        return Err(STILL_MEMBER.into());
    }
    Ok(())
}
