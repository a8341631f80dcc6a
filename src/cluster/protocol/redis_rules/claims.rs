//! Applies the claims in heartbeats and in UPDATE packets to the slot map.

use consensus::shard::Term;
use consensus::slot_map::{Context, Peer};

use crate::protocol::slot_states::to_slots;
use crate::protocol::wire::{Body, Header};
use crate::protocol::{Cluster, Env, Epoch, NodeIndex, SlotSet};

/// Processes the slots in a heartbeat. The role and the shard of the sender are up to date.
pub fn process_claims(cluster: &mut Cluster, sender: NodeIndex, header: &Header, env: Env) {
    if header.extra.is_none() && cluster.peers.nodes[sender].is_primary() {
        on_foreign_claim(cluster, sender, header.config_epoch, &header.slots, env);
    } else if cluster.leaders.leader_of(sender, &cluster.peers.nodes) == sender
        && cluster.slot_states.any(|it| it.has_view)
    {
        let (shard, slots) = (cluster.peers.nodes[sender].shard, to_slots(&header.slots));
        cluster.change_slots(|states| states.change(|map| map.on_claim(shard, &slots)));
    }
    let node = &cluster.peers.nodes[sender];
    let has_lost_epoch = node.config_epoch > header.config_epoch && node.has_slot_map();
    if has_lost_epoch
        && cluster.routing.slots().count_of(sender) > 0
        && let Some(link) = node.link
    {
        let (node, config_epoch) = (node.id, node.config_epoch);
        cluster.peers.send([link], Body::Update { node, config_epoch, slots: SlotSet::default() });
    }
    if cluster.leaders.is_mixed() {
        cluster.refresh_leaders();
        if let Some(update) = cluster.redis_rules().update_for(sender, header) {
            cluster.peers.send(cluster.peers.nodes[sender].link, update);
        }
    }
}

/// Applies the claim of a primary that writes no versions (Redis:
/// clusterUpdateSlotsConfigWith).
fn on_foreign_claim(
    cluster: &mut Cluster,
    claimant: NodeIndex,
    epoch: Epoch,
    slots: &SlotSet,
    env: Env,
) {
    let shard = cluster.peers.nodes[claimant].shard;
    if shard == cluster.me().shard {
        cluster.follow_successor();
    }
    cluster.refresh_leaders();
    if cluster.leaders.primary(shard) != Some(claimant) {
        return;
    }
    if cluster.peers.nodes[claimant].is_foreign() {
        cluster.leaders.forget_record(shard);
    }
    let peers = [(shard, Peer::Foreign { config_epoch: epoch.0 })].into();
    cluster.with_slot_map(env, |states, cx| {
        let cx = Context { peers: &peers, ..*cx };
        states.change(|map| map.on_foreign_claim(shard, epoch.0, &to_slots(slots), &cx));
    });
}

/// Processes an UPDATE: a known node names the slots and the config epoch of another node.
pub fn on_update(cluster: &mut Cluster, about: NodeIndex, epoch: Epoch, slots: &SlotSet, env: Env) {
    if about == cluster.peers.nodes.myself() && cluster.me().is_replica() {
        return log::info!("Discarding UPDATE message about mycluster.");
    } else if about == cluster.peers.nodes.myself() {
        // This node has announced the epoch, and has lost it with an unsaved nodes.conf.
        return cluster.peers.nodes.raise_config_epoch(about, epoch, &mut cluster.out);
    }
    let node = &cluster.peers.nodes[about];
    let shard = node.shard;
    let is_new = node.config_epoch < epoch || node.is_replica();
    let leader = cluster.leaders.leader_of(about, &cluster.peers.nodes);
    let has_won = leader != about && cluster.peers.nodes[leader].config_epoch < epoch;
    if !is_new || leader != about && !has_won {
        return;
    }
    let term = Term { epoch: epoch.0, primary: node.id };
    cluster.peers.nodes.raise_config_epoch(about, epoch, &mut cluster.out);
    if cluster.peers.nodes[about].is_foreign() {
        cluster.peers.nodes.set_as_primary(about, &mut cluster.out);
    } else if has_won && !(shard == cluster.me().shard && cluster.role.has_members()) {
        // The sender knows no terms. But a winner's config epoch is that of its election.
        cluster.on_term(shard, term, env);
    }
    // A node that has been silent since this node's start may be foreign, too.
    if !cluster.peers.nodes[about].has_slot_map() {
        on_foreign_claim(cluster, about, epoch, slots, env);
    }
}
