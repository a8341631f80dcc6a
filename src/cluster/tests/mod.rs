//! Tests of rules that need only one node: they call the state machine and look at its actions.
//! The tests with several nodes are in `simulator/bus`.

mod entries;
mod heartbeats;
mod hostile;
mod members;
mod votes;

use super::slot_states::to_slots;
use super::wire::{Body, Header, encode};
use super::{
    Address, Cluster, Copied, Env, Founder, LogProgress, NodeIndex, Settings, SlotChange, SlotKeys,
    Todo,
};
use crate::base::limits::SLOTS;
use crate::base::rng::Rng;
use crate::keyspace::Slot;
use crate::slot_map::{Command, Gossip, Kind, Terms, Version};

const NODE_TIMEOUT_MS: u64 = 2000;
const START_MS: u64 = 1_700_000_000_000;
const IP: &str = "127.0.0.1";

struct NoKeys;

impl SlotKeys for NoKeys {
    fn keys_in_slot(&self, _: Slot) -> usize {
        0
    }
}

/// The data for an event at this time after the start. A replica has a complete copy.
pub(crate) fn after(time_ms: u64) -> Env<'static> {
    let copied = Copied { offset: 1, age_ms: Some(0), log_end: Some(1), ..Copied::default() };
    Env { now_ms: START_MS + time_ms, keys: &NoKeys, copied }
}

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
        self.slot_states.on_gossip(&Gossip { terms: Terms(Default::default()), versions });
        self.update_slots();
    }

    /// Logs and commits the entries of this primary, which has no replicas.
    pub(crate) fn commit_entries(&mut self) {
        self.take_entries();
        let (replicated, stored) = (u64::MAX, u64::MAX);
        self.note_log_progress(LogProgress { end: 1, replicated, stored, has_members: false }, 0);
        self.update_slots();
    }

    /// Marks a slot as migrating to `peer`, or as importing from it if the slot is elsewhere.
    pub(crate) fn open_slot(&mut self, slot: Slot, peer: NodeIndex) {
        let id = self.peers.nodes[peer].id;
        let change = match self.slots().owner(slot) == Some(self.myself()) {
            true => SlotChange::Migrating(id.as_bytes()),
            false => SlotChange::Importing(id.as_bytes()),
        };
        self.mark(Todo::LEADERS);
        self.set_slot(slot, change, 0, after(0)).expect("the slot is at rest");
    }
}

/// A node that knows no other node.
fn alone(number: usize) -> Cluster {
    let port = 7000 + number as u16;
    let settings = Settings {
        node_timeout_ms: NODE_TIMEOUT_MS,
        gossip_percent: 10,
        forget_seconds: 60,
        manual_failover_ms: 5000,
        require_full_coverage: true,
        port,
        bus_port: port + 10_000,
        ..Settings::default()
    };
    Cluster::new(settings, Rng::seeded(number as u64 + 1), START_MS)
}

/// The nodes of a new cluster, without links. Node 0 is the primary of all nodes from `shards` on.
pub(crate) fn founded<const COUNT: usize>(shards: usize) -> [Cluster; COUNT] {
    let mut nodes: [Cluster; COUNT] = std::array::from_fn(alone);
    let first_slot = |shard: usize| (shard.min(shards) * SLOTS / shards) as u16;
    let founder = |(at, node): (usize, &Cluster)| Founder {
        id: node.me().id,
        shard: node.me().shard,
        address: Address { ip: IP.into(), ..node.me().address },
        slots: first_slot(at)..first_slot(at + 1),
        replica_of: (at >= shards).then_some(0),
    };
    let founders: Vec<Founder> = nodes.iter().enumerate().map(founder).collect();
    for node in &mut nodes {
        node.on_loaded(after(0));
        node.found(&founders, START_MS);
        node.before_sleep(after(0));
        node.take_actions();
        node.note_saved(true, START_MS);
        node.before_sleep(after(0));
        node.take_actions();
        node.note_saved(true, START_MS);
    }
    nodes
}

/// The index of `other` in the table of `node`.
pub(super) fn index(node: &Cluster, other: &Cluster) -> NodeIndex {
    node.peers.nodes.find(&other.me().id).expect("a known node")
}

/// Gives a node a packet on a new link, and ends the turn.
pub(crate) fn receive(node: &mut Cluster, header: &Header, body: &Body<'_>, env: Env<'_>) {
    let link = node.peers.link_accepted(IP, IP, env.now_ms);
    node.receive(link, &encode(header, body), env);
    node.before_sleep(env);
}

/// Runs the cron, and ends the turn.
fn cron(node: &mut Cluster, env: Env<'_>) {
    node.cron(env);
    node.before_sleep(env);
}
