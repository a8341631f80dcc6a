//! A node performs a step of the planner. The state of the node may be newer than the view of the
//! planner, so the node checks the step first. The next report shows the planner what has
//! happened, and names the reason of a refusal.

use std::collections::BTreeMap;

use super::message::Message;
use super::outbox::Outbox;
use super::{Action, leader};
use crate::protocol::{
    Cluster, Env, FailoverKind, Node, NodeFlags, NodeId, NodeIndex, SlotChange, State,
};

/// An order must arrive within this time after its report. The release of a member lasts as long.
pub(super) const VALID_MS: u64 = 3000;
/// How long the planner has to forget a node without an address, before each node does so itself.
const NO_ADDRESS_MS: u64 = 60_000;
const STILL_MEMBER: &str = "The shard has not committed a list of members without the node";

pub(super) type Order = crate::planner::Action<NodeId>;
/// Why an order has had no effect.
type Refusal = Box<dyn std::error::Error>;

/// Knows which orders this node may still obey.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// For each node that has got a report: the nonce and the time of the last report.
    reported: BTreeMap<NodeId, (u64, u64)>,
    /// Waits for the next report.
    pub(super) refusal: Option<String>,
}

impl Orders {
    pub(super) fn on_reported(&mut self, to: NodeId, nonce: u64, now_ms: u64) {
        self.reported.retain(|_, &mut (_, at_ms)| now_ms - at_ms < VALID_MS);
        self.reported.insert(to, (nonce, now_ms));
    }

    /// Decides whether this node obeys an order. An order changes this node, so all earlier reports
    /// are then out of date, and allow no further order.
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
        // An operator may send REPLACE-LOST to any node. A claim takes only slots that are lost.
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

/// Performs an admitted order. Returns the part of the work that the cluster cannot do.
pub(super) fn perform(
    order: Order,
    outbox: &mut Outbox,
    cluster: &mut Cluster,
    env: Env,
) -> Result<Option<Action>, Refusal> {
    let until_ms = env.now_ms + VALID_MS;
    let mut set_slot = |slot, change| cluster.set_slot(slot, change, until_ms, env);
    match order {
        Order::Import { slot, source } => set_slot(slot, SlotChange::Importing(source.as_bytes()))?,
        Order::Take { slot } => set_slot(slot, SlotChange::Demand)?,
        Order::Close { slot } => set_slot(slot, SlotChange::Stable)?,
        Order::SendKeys { slot, target } => {
            set_slot(slot, SlotChange::Migrating(target.as_bytes()))?;
            return Ok(Some(Action::SendKeys { slot, target }));
        }
        Order::Migrate { target, slots } => {
            return Ok(Some(Action::MoveSlots { target, slots: slots.into_iter().collect() }));
        }
        Order::Claim { slots } => cluster.claim_lost_slots(&slots, env),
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

/// Lets this primary commit a list of members without `replica`, if the shard can spare it.
pub(super) fn release(replica: NodeId, cluster: &mut Cluster, env: Env) {
    cluster.release_member(replica, VALID_MS, env.now_ms);
}

/// How long the ID of a failed node is banned. The node may only be down for a while. So the ban
/// lasts just until all nodes have forgotten the node.
pub(super) fn short_ban_s(cluster: &Cluster) -> u64 {
    cluster.settings().node_timeout_ms.div_ceil(1000).max(3)
}

/// Forgets a node, and bans its ID for `seconds`. Returns false if the cluster refuses.
pub(super) fn forget(id: NodeId, seconds: u64, cluster: &mut Cluster, now_ms: u64) -> bool {
    let is_forgotten = cluster.forget(id.as_bytes(), now_ms).is_ok();
    if is_forgotten {
        cluster.forbid(id, seconds, now_ms);
    }
    is_forgotten
}

/// Forgets one failed node that has lost its address, and that no shard needs. Gossip leaves out a
/// node without an address. If this node was down when the planner forgot such a node, this node
/// would otherwise keep the entry for ever.
pub(super) fn forget_node_without_address(cluster: &mut Cluster, now_ms: u64) {
    let nodes = cluster.nodes();
    let needs_successor =
        |it: NodeIndex| nodes[it].is(NodeFlags::FAILING) && cluster.electorate().is_voter(it);
    let is_needless = |&(index, node): &(NodeIndex, &Node)| {
        node.is(NodeFlags::NOADDR)
            && node.has_failed()
            && node.silent_ms(now_ms) > NO_ADDRESS_MS + cluster.settings().node_timeout_ms
            && !cluster.routing().owns_slots(index)
            && nodes.replicas_of(index).next().is_none()
            && !node.replica_of.is_some_and(needs_successor)
            && !cluster.role().shard().saved().lists.contains(node.id)
    };
    let needless = nodes.iter().find(is_needless);
    if cluster.routing().state() == State::Ok
        && let Some((index, node)) = needless
    {
        log::info!("Forgetting node {}: another node has its address.", node.id);
        cluster.remove_node(index);
    }
}

/// Whether this replica obeys an order to fail over. A forced order skips the election. So such an
/// order needs a primary that has lost its volume, and a shard without members.
fn may_take_over(is_forced: bool, cluster: &Cluster) -> bool {
    let primary = cluster.nodes().my_primary();
    let may_force = |primary: &Node| primary.replaced_by.is_some() && !cluster.role().has_members();
    primary.is_some_and(|primary| !is_forced || may_force(primary))
}

/// The shard protocol treats a forgotten member as a member that has lost its data. So this primary
/// first commits a list of members without the replica, and forgets the replica on a later order.
fn forget_replica(
    id: NodeId,
    outbox: &mut Outbox,
    cluster: &mut Cluster,
    env: Env,
) -> Result<(), Refusal> {
    let replica = cluster.nodes().find(&id).ok_or("The primary does not know the node")?;
    let node = &cluster.nodes()[replica];
    let is_own = node.shard == cluster.me().shard || node.replica_of == Some(cluster.myself());
    // A replica that has failed before this primary heard of its role seems to be in a shard of its
    // own. Such a replica is no member.
    let in_its_shard = cluster.nodes().iter().filter(|(_, it)| it.shard == node.shard).count();
    let is_alone = node.replica_of.is_none() && in_its_shard == 1;
    let is_gone = node.is(NodeFlags::FAILING) && !cluster.routing().owns_slots(replica);
    if !(is_gone && (is_own || is_alone)) {
        return Err("For the primary, the node is no failed replica".into());
    }
    if cluster.role().shard().saved().lists.contains(id) {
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

/// Checks whether this node can leave its shard now without harm. A member of a shard with slots
/// would count as a member that has lost its data. Such a member asks its primary for a release,
/// and leaves on a later order.
fn prepare_to_leave_shard(cluster: &mut Cluster) -> Result<(), Refusal> {
    let primary = cluster.nodes().primary_of(cluster.myself()).unwrap_or(cluster.myself());
    if cluster.me().is_primary() || cluster.moves().claimed_by(primary).is_none() {
        let is_idle = cluster.moves().is_shard_idle();
        return if is_idle { Ok(()) } else { Err("Its shard still has or moves slots".into()) };
    }
    let is_member = cluster.role().shard().saved().lists.contains(cluster.me().id);
    if is_member {
        Message::Release {}.send(&[cluster.nodes()[primary].id], cluster);
        return Err(STILL_MEMBER.into());
    }
    Ok(())
}
