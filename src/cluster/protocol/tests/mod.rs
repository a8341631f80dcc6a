//! Tests of rules that need only one node: they call the state machine and look at its actions.
//! The tests with several nodes are in `simulator/bus`.

mod claims;
mod entries;
mod heartbeats;
mod hostile;
mod members;
mod votes;

use base::slots::Slot;
use consensus::slot_map::{Command, Gossip, Kind, Terms, Version};

use super::samples::{IP, NODE_TIMEOUT_MS, START_MS, alone};
pub use super::samples::{after, founded};
use super::slot_states::to_slots;
use super::wire::{Body, Header, encode};
use super::{Cluster, Env, LogProgress, NodeIndex, Todo};

impl Cluster {
    /// Lets the shard of `owner` force slots. This node has loaded its data afterwards.
    pub(crate) fn set_owner(&mut self, slots: impl IntoIterator<Item = u16>, owner: NodeIndex) {
        let (slots, shard) = (slots.into_iter().map(Slot).collect(), self.peers.nodes[owner].shard);
        self.mark(Todo::LEADERS);
        self.on_loaded(after(0));
        if owner == self.myself() {
            return self
                .execute(Command::Force, &to_slots(&slots), after(0))
                .expect("the slots are at rest");
        }
        let statuses = self.slot_states.statuses(&to_slots(&slots));
        let versions = statuses.filter_map(|status| {
            let forces = status.newest.map_or(0, |version| version.forces + 1);
            Some(Version::first(forces, shard, Kind::Take))
        });
        let gossip = Gossip { terms: Terms(Default::default()), versions };
        self.change_slots(|states| states.on_gossip(&gossip));
    }

    /// Logs and commits the entries of this primary, which has no replicas.
    pub(crate) fn commit_entries(&mut self) {
        self.take_entries();
        let (replicated, stored) = (u64::MAX, u64::MAX);
        self.note_log_progress(LogProgress { end: 1, replicated, stored, has_members: false }, 0);
    }
}

/// The index of `other` in the table of `node`.
pub(super) fn index(node: &Cluster, other: &Cluster) -> NodeIndex {
    node.peers.nodes.find(&other.me().id).expect("a known node")
}

/// Gives a node a packet on a new link, and ends the turn.
pub fn receive(node: &mut Cluster, header: &Header, body: &Body<'_>, env: Env<'_>) {
    let link = node.peers.link_accepted(IP, IP, env.now_ms);
    node.receive(link, &encode(header, body), env);
    node.before_sleep(env);
}

/// Runs the cron, and ends the turn.
fn cron(node: &mut Cluster, env: Env<'_>) {
    node.cron(env);
    node.before_sleep(env);
}
