//! Tests of rules that need only one node: they call the state machine and look at its actions.
//! The tests with several nodes are in `simulator/bus`.

mod entries;
mod heartbeats;
mod hostile;
mod members;
mod votes;

use super::found::Founder;
use super::wire::{Body, Header, encode};
use super::{Address, Cluster, Copied, Env, NodeIndex, Settings, SlotKeys};
use crate::base::limits::SLOTS;
use crate::base::rng::Rng;
use crate::keyspace::Slot;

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
    Env { now_ms: START_MS + time_ms, boot_ms: time_ms, keys: &NoKeys, copied }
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
    node.nodes.find(&other.me().id).expect("a known node")
}

/// Gives a node a packet on a new link, and ends the turn.
pub(crate) fn receive(node: &mut Cluster, header: &Header, body: &Body<'_>, env: Env<'_>) {
    let link = node.link_accepted(IP, IP, env.now_ms);
    node.receive(link, &encode(header, body), env);
    node.before_sleep(env);
}

/// Runs the cron, and ends the turn.
fn cron(node: &mut Cluster, env: Env<'_>) {
    node.cron(env);
    node.before_sleep(env);
}
