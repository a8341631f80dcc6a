//! Applies the claims in heartbeats and in UPDATE packets to the slot map.
//!
//! A *claim* is the slot bitmap in a packet, together with its config epoch. Only the claims of
//! *foreign* nodes, which run Redis or Valkey, change the owner of a slot. Their headers are
//! recognizable by the missing `extra`. A claim from a redis-rust primary merely clears the local
//! overrides (*views*) that DELSLOTS or SETSLOT NODE have left on this node.

use consensus::shard::Term;
use consensus::slot_map::{PeerShard, SlotMapContext};

use crate::protocol::slot_states::to_slots;
use crate::protocol::wire::{PacketBody, PacketHeader};
use crate::protocol::{Cluster, Env, Epoch, NodeIndex, SlotSet};

/// Processes the slots claimed in a heartbeat. The sender's role and shard must already be up to
/// date.
pub fn process_claims(cluster: &mut Cluster, sender: NodeIndex, header: &PacketHeader, env: Env) {
    if header.extra.is_none() && cluster.peers.nodes[sender].is_primary() {
        on_foreign_claim(cluster, sender, header.config_epoch, &header.slots, env);
    } else if cluster.leaders.leader_of(sender, &cluster.peers.nodes) == sender
        && cluster.slot_states.any(|state| state.has_view)
    {
        let shard = cluster.peers.nodes[sender].shard;
        let slots = to_slots(&header.slots);
        cluster
            .slot_context()
            .change_slots(|states| states.change(|map| map.on_claim(shard, &slots)));
    }

    // A sender that has lost its config epoch with an unsaved nodes.conf is reminded of it.
    let node = &cluster.peers.nodes[sender];
    let has_lost_epoch = node.config_epoch > header.config_epoch && node.has_slot_map();
    if has_lost_epoch
        && cluster.routing.slots().count_of(sender) > 0
        && let Some(link) = node.link
    {
        let update = PacketBody::Update {
            node: node.id,
            config_epoch: node.config_epoch,
            slots: SlotSet::default(),
        };
        cluster.peers.send([link], update);
    }

    if cluster.leaders.is_mixed() {
        cluster.slot_context().refresh_leaders();
        if let Some(update) = cluster.redis_rules().update_for(sender, header) {
            cluster.peers.send(cluster.peers.nodes[sender].link, update);
        }
    }
}

/// Applies the claim of a primary that writes no versions (Redis: clusterUpdateSlotsConfigWith).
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
    cluster.slot_context().refresh_leaders();
    if cluster.leaders.primary(shard) != Some(claimant) {
        return;
    }

    if cluster.peers.nodes[claimant].is_foreign() {
        cluster.leaders.forget_record(shard);
    }

    let peers = [(shard, PeerShard::Foreign { config_epoch: epoch.0 })].into();
    cluster.slot_context().with_slot_map(env, |states, cx| {
        let cx = SlotMapContext { peers: &peers, ..*cx };
        states.change(|map| map.on_foreign_claim(shard, epoch.0, &to_slots(slots), &cx));
    });
}

/// Processes an UPDATE, in which a known node reports the slots and the config epoch of the node
/// `about`.
pub fn on_update(cluster: &mut Cluster, about: NodeIndex, epoch: Epoch, slots: &SlotSet, env: Env) {
    if about == cluster.peers.nodes.myself() {
        if cluster.me().is_replica() {
            log::info!("Discarding UPDATE message about myself.");
        } else {
            // This node announced that epoch, and then lost it because nodes.conf was not saved.
            cluster.peers.nodes.raise_config_epoch(about, epoch, &mut cluster.out);
        }
        return;
    }

    let node = &cluster.peers.nodes[about];
    let shard = node.shard;
    // Ignore an UPDATE that says nothing new, or whose node neither leads its shard nor has a
    // higher config epoch than the node that does.
    let is_new = node.config_epoch < epoch || node.is_replica();
    let leader = cluster.leaders.leader_of(about, &cluster.peers.nodes);
    let has_won = leader != about && cluster.peers.nodes[leader].config_epoch < epoch;
    if !is_new || (leader != about && !has_won) {
        return;
    }

    let term = Term { epoch: epoch.0, primary: node.id };
    cluster.peers.nodes.raise_config_epoch(about, epoch, &mut cluster.out);
    if cluster.peers.nodes[about].is_foreign() {
        cluster.peers.nodes.set_as_primary(about, &mut cluster.out);
    } else if has_won && !(shard == cluster.me().shard && cluster.role.has_members()) {
        // An UPDATE carries no term, but a winner's config epoch is the epoch of its election.
        cluster.on_term(shard, term, env);
    }

    // A node that this process has not heard from yet may be foreign as well.
    if !cluster.peers.nodes[about].has_slot_map() {
        on_foreign_claim(cluster, about, epoch, slots, env);
    }
}
