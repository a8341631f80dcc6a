//! Presents a failover group (`failover-group`: one primary and its replicas) in Redis Sentinel's
//! terms, for the clients of `sentinel-port`.
//!
//! Every node of the group acts as both a server and a Sentinel. Nothing here decides on failovers;
//! all answers are derived from the cluster's node table.
//!
//! - A node that would learn of a failover is *informed*. Like Sentinel, it reports the last known
//!   primary even during an election. Every change of that answer is published as `+switch-master`,
//!   because some client libraries never ask again.
//! - Any other node could miss a failover, so it sends its clients on to the next Sentinel.
//! - Listings mark the primary as down unless its [`PrimaryStatus`] is `Current`.
//! - A client is given the ports that match its own connection, with or without TLS.
//!
//! `describe.rs` builds the fields of the replies and `events.rs` derives the events. The command
//! handlers are in `commands/sentinel.rs`. `protocol/role/group.rs` decides whether a primary may
//! be reported, and `dispatch/group.rs` gates the requests.

mod describe;
mod events;

pub use events::SentinelEvents;

use crate::protocol::{
    ClientTransport, Cluster, ClusterNode, EndpointType, NodeFlags, NodeIndex, PrimaryStatus,
};

/// The properties of a `sentinel-port` client that determine which addresses it is given.
#[derive(Clone, Copy, Debug)]
pub struct SentinelCaller<'a> {
    pub viewer: ClientTransport,
    /// The address at which the client has reached this node.
    pub local_ip: &'a str,
}

/// The kinds of instances that a Sentinel knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceKind {
    Primary,
    Replica,
    Sentinel,
}

impl InstanceKind {
    fn word(self) -> &'static str {
        match self {
            InstanceKind::Primary => "master",
            InstanceKind::Replica => "slave",
            InstanceKind::Sentinel => "sentinel",
        }
    }
}

/// Whether a node has stayed in touch with its group without interruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupContact {
    /// The node was informed at the end of the last event-loop iteration.
    Kept,
    /// The node may have missed a failover. The first packets after a gap can be stale, so hearing
    /// from a majority again is not enough.
    #[default]
    Lost,
    /// A busy script keeps the node from tracking the group.
    Busy,
}

/// A read-only view of a bootstrapped failover group.
#[derive(Clone, Copy)]
pub struct SentinelView<'a> {
    /// The name of the group, which Sentinel clients know as the master name.
    pub name: &'a str,
    /// How sure this node is that `primary` is up and still the primary.
    pub standing: PrimaryStatus,
    /// Whether this node knows the address of the primary, and would learn of a successor.
    pub is_informed: bool,
    cluster: &'a Cluster,
    primary: NodeIndex,
    now_ms: u64,
}

impl<'a> SentinelView<'a> {
    /// `None` if the cluster is no group, or if this node knows no primary yet.
    pub fn new(
        cluster: &'a Cluster,
        contact: GroupContact,
        now_ms: u64,
    ) -> Option<SentinelView<'a>> {
        let group = cluster.group();
        let name = cluster.settings().group.as_deref()?;
        let primary = group.primary()?;

        let is_deaf = contact == GroupContact::Busy && cluster.electorate().shard_votes();
        let standing =
            if is_deaf { PrimaryStatus::Unconfirmed } else { group.standing(primary, now_ms) };

        let node = &cluster.nodes()[primary];
        let awaits_successor = (contact == GroupContact::Kept || standing == PrimaryStatus::Failed)
            && node.is_primary()
            && !node.is(NodeFlags::NOADDR);
        let is_informed = standing == PrimaryStatus::Current
            || (awaits_successor && group.hears_majority(now_ms));
        Some(SentinelView { name, standing, is_informed, cluster, primary, now_ms })
    }

    /// The last known primary, whatever its status.
    pub fn primary(&self) -> &'a ClusterNode {
        &self.cluster.nodes()[self.primary]
    }

    /// The address of the primary, if it is known to be up.
    pub fn current_address(&self, caller: SentinelCaller<'a>) -> Option<(&'a str, u16)> {
        let is_current = self.standing == PrimaryStatus::Current;
        is_current.then(|| self.address(InstanceKind::Primary, self.primary(), caller))
    }

    /// Whether the primary is up, and no reachable node follows a different one.
    pub fn is_agreed(&self) -> bool {
        let differs = |(index, node): (NodeIndex, &ClusterNode)| {
            node.replica_of.is_some_and(|primary| primary != self.primary)
                && self.cluster.group().hears(index, self.now_ms)
        };
        self.standing == PrimaryStatus::Current && !self.cluster.nodes().iter().any(differs)
    }

    /// The instances of one kind. As in Redis, the list of Sentinels excludes this node.
    pub fn instances(&self, kind: InstanceKind) -> impl Iterator<Item = &'a ClusterNode> + use<'a> {
        let view = *self;
        let nodes = self.cluster.nodes().iter().map(|(_, node)| node);
        nodes.filter(move |node| view.is_of_kind(node, kind))
    }

    /// Whether `node` is listed as `kind`. A node can be both a server and a Sentinel.
    fn is_of_kind(&self, node: &ClusterNode, kind: InstanceKind) -> bool {
        let primary = self.primary();
        let has_address = node.is(NodeFlags::MYSELF) || !node.address.ip.is_empty();
        let is_listed = has_address && !node.in_handshake();
        match kind {
            InstanceKind::Primary => node.id == primary.id,
            // A replaced primary counts, although it has not announced its new role yet.
            InstanceKind::Replica => {
                is_listed && node.id != primary.id && node.shard == primary.shard
            }
            InstanceKind::Sentinel => {
                is_listed && !node.is(NodeFlags::MYSELF) && node.for_clients.sentinel != [0; 2]
            }
        }
    }

    /// The number of Sentinels that answer, including this one.
    pub fn usable_sentinels(&self) -> usize {
        let nodes = self.cluster.nodes().iter();
        nodes.filter(|&(index, _)| self.cluster.group().hears(index, self.now_ms)).count()
    }

    /// The number of nodes that an election needs.
    pub fn quorum(&self) -> usize {
        self.instances(InstanceKind::Replica).count().div_ceil(2) + 1
    }

    /// Why the nodes that this node hears could not replace the primary, if they could not.
    pub fn obstacle_to_failover(&self) -> Option<&'static str> {
        self.cluster.group().obstacle_to_failover(self.primary, self.now_ms)
    }

    /// The host and port of a node in the role `kind`. If the node lacks a port for the caller's
    /// kind of connection, this is its other port.
    pub fn address<'n>(
        &self,
        kind: InstanceKind,
        node: &'n ClusterNode,
        caller: SentinelCaller<'n>,
    ) -> (&'n str, u16) {
        let wants_name = self.cluster.settings().preferred_endpoint == EndpointType::Hostname;
        let host = match node.client_ip(caller.viewer) {
            _ if wants_name && !node.hostname.is_empty() => &node.hostname,
            "" if node.is(NodeFlags::MYSELF) => caller.local_ip,
            "" => &node.hostname,
            ip => ip,
        };
        let port = |tls: bool| match kind {
            InstanceKind::Primary | InstanceKind::Replica => node.client_port(tls),
            InstanceKind::Sentinel => node.for_clients.sentinel[usize::from(tls)],
        };
        let tls = caller.viewer.tls;
        (host, if port(tls) != 0 { port(tls) } else { port(!tls) })
    }

    /// The name of an instance in replies and events.
    fn name_of(
        &self,
        kind: InstanceKind,
        node: &ClusterNode,
        caller: SentinelCaller<'_>,
    ) -> String {
        match (kind, self.address(kind, node, caller)) {
            (InstanceKind::Primary, _) => self.name.into(),
            (InstanceKind::Replica, (host, port)) if host.contains(':') => {
                format!("[{host}]:{port}")
            }
            (InstanceKind::Replica, (host, port)) => format!("{host}:{port}"),
            (InstanceKind::Sentinel, _) => node.id.to_string(),
        }
    }
}
