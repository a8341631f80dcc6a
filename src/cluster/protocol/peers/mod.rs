//! Node discovery, the cluster bus and failure detection.
//!
//! [`Peers`] owns the node table, the bus links and the queue of outgoing packets. It knows nothing
//! about slots or elections, apart from which nodes may report a failure.
//!
//! | file | subject |
//! |---|---|
//! | `node.rs`, `nodes.rs`, `link.rs` | the node table and the link table |
//! | `linking.rs` | opening and closing links |
//! | `sending.rs` | queueing packets and building heartbeats |
//! | `heartbeat.rs` | processing heartbeats and gossip; handshakes |
//! | `health.rs` | pings, PFAIL and FAIL |
//! | `client_port.rs` | checking that a node can be reached on its client port |
//! | `identity.rs`, `signing.rs` | verifying who is at the other end of a connection |
//! | `affiliation.rs` | the cluster ID, and rejecting packets from other clusters |
//! | `succession.rs` | detecting nodes that came back with an empty volume |
//!
//! Invariants (`Peers::check`):
//! 1. Node IDs are unique.
//! 2. A node's links exist and point back to that node.
//! 3. A replica's primary is in the table and is a different node.

mod affiliation;
mod client_port;
mod health;
mod heartbeat;
mod identity;
mod link;
mod linking;
mod node;
mod nodes;
mod sending;
mod signing;
mod succession;

use std::collections::BTreeMap;

use base::limits::{FORGOTTEN_NODES_MAX, FORGOTTEN_SECONDS_MAX};
use base::rng::Rng;
use consensus::shard::Shard;

pub(super) use self::affiliation::Affiliation;
pub use self::affiliation::ClusterId;
pub use self::client_port::PortChecks;
pub use self::heartbeat::HandshakeError;
pub(super) use self::heartbeat::ReceivedHeartbeat;
pub use self::identity::{Deployment, IdentityCheck};
pub use self::link::{BusLink, LinkDirection, LinkId, Links};
pub use self::node::{
    ClientEndpoints, ClientTransport, ClusterNode, NodeAddress, NodeFlags, NodeProfile,
};
pub use self::nodes::{NODES_MAX, NodeIndex, Nodes};
use self::sending::Queued;
pub(super) use self::sending::{OutgoingPacket, PacketTemplate};
pub use self::signing::Signing;
pub(super) use self::succession::FirstPlace;
use crate::protocol::wire::MessageKind;
use crate::protocol::{
    ChangeCount, ClusterSettings, Counted, Electorate, NodeId, Outbox, Routing, SaveUrgency,
};

/// The counters of CLUSTER INFO. Each array has one element for each [`MessageKind`].
#[derive(Clone, Debug, Default)]
pub struct BusStats {
    pub sent: [u64; MessageKind::ALL.len()],
    pub received: [u64; MessageKind::ALL.len()],
    pub sent_bytes: [u64; MessageKind::ALL.len()],
    pub received_bytes: [u64; MessageKind::ALL.len()],
    /// Packets that were ignored, because they are invalid or of an unknown kind or version.
    pub malformed: u64,
    /// Links that were closed because their send buffer exceeded its limit.
    pub link_buffer_limit_exceeded: u64,
}

/// Periodic work that tests can switch off with DEBUG.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disabled {
    pub random_ping: bool,
    pub reconnection: bool,
}

/// The nodes that this node knows, and its links to them.
pub struct Peers {
    pub nodes: Nodes,
    pub stats: BusStats,
    pub disabled: Disabled,
    pub signing: Signing,
    links: Links,
    /// The packets and the actions for links, in order.
    queue: Vec<Queued>,
    /// This node's cluster ID, and the progress of CLUSTER LEAVE.
    affiliation: Counted<Affiliation>,
    /// The host and bus port at which this node started without nodes.conf (`succession.rs`).
    first_place: Counted<Option<FirstPlace>>,
    /// Forgotten nodes, and the time when gossip may add each again.
    forgotten: BTreeMap<NodeId, u64>,
    rng: Rng,
    /// The run number: a random value that distinguishes this process from others with the same
    /// node ID.
    number: u16,
    /// The last applied value of cluster-announce-ip.
    announced_ip: Option<Box<str>>,
    /// Number of heartbeats built so far. [`ClusterNode::last_in_gossip`] is compared with it to
    /// avoid gossiping about a node twice in one heartbeat.
    heartbeats: u64,
    /// Number of cron runs.
    ticks: u64,
    /// Number of nodes in PFAIL at the last cron run.
    pfail_nodes: usize,
    /// The cron run in which this replica has last announced a failure in another shard.
    announced_tick: u64,
}

/// What [`Peers`] needs from the rest of the cluster.
pub struct PeersContext<'a> {
    pub settings: &'a ClusterSettings,
    pub routing: &'a Routing,
    pub shard: &'a Shard<NodeId>,
    pub out: &'a mut Outbox,
}

impl<'a> PeersContext<'a> {
    fn electorate<'n>(&self, nodes: &'n Nodes) -> Electorate<'n>
    where
        'a: 'n,
    {
        Electorate::new(nodes, self.routing, self.shard)
    }
}

impl Peers {
    pub(super) fn new(nodes: Nodes, mut rng: Rng) -> Peers {
        Peers {
            nodes,
            stats: BusStats::default(),
            disabled: Disabled::default(),
            signing: Signing::default(),
            links: Links::default(),
            queue: Vec::new(),
            affiliation: Counted::default(),
            first_place: Counted::default(),
            forgotten: BTreeMap::new(),
            number: rng.next_u64() as u16,
            rng,
            announced_ip: None,
            heartbeats: 0,
            ticks: 0,
            pfail_nodes: 0,
            announced_tick: 0,
        }
    }

    /// The state that is persisted in nodes.conf in addition to the nodes.
    pub(super) fn saved(&self) -> (Affiliation, Option<FirstPlace>) {
        (self.affiliation.clone(), self.first_place.clone())
    }

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.nodes.change_count()
            + self.affiliation.change_count()
            + self.first_place.change_count()
    }

    /// Restores the result of [`Peers::saved`] at startup.
    pub(crate) fn restore(&mut self, affiliation: Affiliation, first_place: Option<FirstPlace>) {
        self.affiliation = Counted::restored(affiliation);
        self.first_place = Counted::restored(first_place);
    }

    /// Applies the settings that describe this node (Redis: clusterUpdateMyselfFlags,
    /// clusterUpdateMyselfIp and others).
    pub(super) fn describe_myself(&mut self, settings: &ClusterSettings) {
        let before = std::mem::replace(&mut self.announced_ip, settings.announce_ip.clone());
        self.nodes.edit_me(|me| {
            me.flags.set(NodeFlags::NOFAILOVER, settings.replica_no_failover);
            me.hostname = settings.hostname.clone();
            me.human_name = settings.human_name.clone();
            me.for_clients = settings.for_clients.clone();
            me.address.port = settings.port;
            me.address.tls_port = settings.tls_port;
            me.address.bus_port = settings.bus_port;
            match settings.announce_ip.clone() {
                Some(ip) => me.address.ip = ip,
                // Without an announced address, this node learns its address from the next ping.
                None if before.is_some() => me.address.ip = Box::default(),
                None => {}
            }
        });
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    /// The number of cron runs.
    pub(super) fn ticks(&self) -> u64 {
        self.ticks
    }

    pub(super) fn run_number(&self) -> u16 {
        self.number
    }

    /// Asserts the invariants of this module.
    pub(super) fn check(&self) {
        for (index, node) in self.nodes.iter() {
            assert_eq!(self.nodes.find(&node.id), Some(index), "an ID names one node");
            for (link, is_inbound) in [(node.link, false), (node.inbound, true)] {
                let ends =
                    link.map(|link| self.links.get(link).map(|link| (link.node, link.inbound)));
                let is_valid = ends.is_none_or(|ends| ends == Some((Some(index), is_inbound)));
                assert!(is_valid, "a link of node {} exists, and names that node", node.id);
            }

            let is_valid = |primary| primary != index && self.nodes.get(primary).is_some();
            assert!(node.replica_of.is_none_or(is_valid), "node {} has a known primary", node.id);
        }
    }

    // ---- removed nodes

    /// Removes a node and all references to it in the tables, and closes its links.
    pub fn remove(&mut self, index: NodeIndex, out: &mut Outbox) -> ClusterNode {
        assert!(index != self.nodes.myself(), "a node does not remove itself");
        self.nodes.set_primary_of(index, None, out);
        self.kill_links(index, LinkDirection::All);
        let gone = self.nodes.remove(index);

        for other in self.nodes.indexes() {
            if self.nodes[other].replica_of == Some(index) {
                self.nodes.edit(other, |node| node.replica_of = None);
            }
            self.nodes[other].failure_reports.retain(|report| report.reporter != gone.id);
        }
        gone
    }

    /// Blacklists a node, so that gossip cannot add it again. `seconds` may come from a peer. It is
    /// capped at `FORGOTTEN_SECONDS_MAX`, or at this node's own setting if that is greater (Redis:
    /// clusterBlacklistAddNode).
    pub fn forbid(&mut self, id: NodeId, seconds: u64, now_ms: u64, settings: &ClusterSettings) {
        self.forgotten.retain(|_, until| *until > now_ms);
        let seconds = seconds.min(FORGOTTEN_SECONDS_MAX.max(settings.forget_seconds));
        let until = now_ms.saturating_add(seconds.saturating_mul(1000));
        self.forgotten.insert(id, until);

        if self.forgotten.len() > FORGOTTEN_NODES_MAX {
            let soonest = self.forgotten.iter().min_by_key(|&(id, until)| (*until, *id));
            if let Some(id) = soonest.map(|(id, _)| *id) {
                self.forgotten.remove(&id);
            }
        }
    }

    /// Whether a node is on the blacklist, so that gossip cannot add it.
    pub fn is_forbidden(&self, id: &NodeId, now_ms: u64) -> bool {
        self.forgotten.get(id).is_some_and(|&until| until > now_ms)
    }

    #[cfg(test)]
    pub(super) fn forbidden_count(&self) -> usize {
        self.forgotten.len()
    }

    #[cfg(testing)]
    pub fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }

    /// Forgets the cluster ID and the blacklist (CLUSTER RESET).
    pub(super) fn reset(&mut self) {
        self.forgotten.clear();
        *self.affiliation.change(SaveUrgency::Sync) = Affiliation::default();
    }
}
