//! Tests of rules that need only one node: they call the state machine and inspect its actions.
//! Tests with several nodes are in `simulator/bus`.

mod claims;
mod entries;
mod heartbeats;
mod hostile;
mod members;
mod slot_table;
mod votes;

use base::slots::Slot;
use consensus::slot_map::{ShardTerms, SlotCommand, SlotGossip, SlotVersion, VersionKind};

use super::samples::{IP, NODE_TIMEOUT_MS, START_MS, alone};
pub use super::samples::{after, bootstrapped};
use super::slot_states::to_slots;
use super::wire::{PacketBody, PacketHeader, encode};
use super::{Cluster, Env, LogProgress, NodeIndex, Todo};

impl Cluster {
    /// Force-assigns slots to the shard of `owner`. Also marks this node's data as loaded.
    pub(crate) fn set_owner(&mut self, slots: impl IntoIterator<Item = u16>, owner: NodeIndex) {
        let slots = slots.into_iter().map(Slot).collect();
        let shard = self.peers.nodes[owner].shard;
        self.out.mark(Todo::LEADERS);
        self.on_loaded(after(0));
        if owner == self.myself() {
            return self
                .slot_writer()
                .execute(SlotCommand::ForceAssign, &to_slots(&slots), after(0))
                .expect("the slots are at rest");
        }
        let statuses = self.slot_states.statuses(&to_slots(&slots));
        let versions = statuses.filter_map(|status| {
            let forces = status.newest.map_or(0, |version| version.force_epoch + 1);
            Some(SlotVersion::first(forces, shard, VersionKind::TransferAccept))
        });
        let gossip = SlotGossip { terms: ShardTerms(Default::default()), versions };
        self.slot_context().change_slots(|states| states.on_gossip(&gossip));
    }

    /// Logs and commits the entries of this primary, which has no replicas.
    pub(crate) fn commit_entries(&mut self) {
        self.shard_log().take_entries();
        self.shard_log().note_progress(
            LogProgress { end: 1, replicated: u64::MAX, stored: u64::MAX, is_quorum_mode: false },
            0,
        );
    }
}

/// The index of `other` in the table of `node`.
pub(super) fn index(node: &Cluster, other: &Cluster) -> NodeIndex {
    node.peers.nodes.find(&other.me().id).expect("a known node")
}

/// Delivers a packet to a node on a new link, and ends the event-loop iteration.
pub fn receive(node: &mut Cluster, header: &PacketHeader, body: &PacketBody<'_>, env: Env<'_>) {
    let link = node.peers.link_accepted(IP, IP, env.now_ms);
    node.receive(link, &encode(header, body), env);
    node.before_sleep(env);
}

/// Runs the cron, and ends the event-loop iteration.
fn cron(node: &mut Cluster, env: Env<'_>) {
    node.cron(env);
    node.before_sleep(env);
}
