//! A failover group in the words of Redis Sentinel, for the clients of `sentinel-port`. Each node
//! of the group is both a server and a Sentinel. Nothing here decides about a failover: all answers
//! come from the cluster's table of nodes.
//!
//! - An *informed* node names the last known primary, also during an election, as Sentinel does.
//!   Each change of this answer is a `+switch-master`, because some libraries never ask again.
//! - Any other node would miss a failover, so it sends its clients to the next Sentinel.
//! - Lists mark the primary as down unless its [`Standing`] is `Current`.
//! - A client is told the ports of its own kind of connection, with or without TLS.
//!
//! `describe.rs` has the fields of the replies, and `events.rs` finds the events. The handlers are
//! in `commands/sentinel.rs`.
//!
//! `protocol/role/group.rs` decides whether a primary may be named. `dispatch/group.rs` is the
//! gate.

mod describe;
mod events;

pub use events::Events;

use crate::protocol::{Cluster, EndpointType, Node, NodeFlags, NodeIndex, Standing, Viewer};

/// A client of `sentinel-port`, as far as addresses depend on it.
#[derive(Clone, Copy, Debug)]
pub struct Asker<'a> {
    pub viewer: Viewer,
    /// The address at which the client has reached this node.
    pub local_ip: &'a str,
}

/// The kinds of instances that a Sentinel knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Primary,
    Replica,
    Sentinel,
}

impl Kind {
    fn word(self) -> &'static str {
        match self {
            Kind::Primary => "master",
            Kind::Replica => "slave",
            Kind::Sentinel => "sentinel",
        }
    }
}

/// Whether a node has followed its group until now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    /// The node was informed at the end of the last turn.
    Kept,
    /// The node may have missed a failover. The first packets after a gap can be old, so it is not
    /// enough to hear the majority again.
    #[default]
    Lost,
    /// A busy script keeps the node from following.
    Busy,
}

/// A founded group at one moment.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub name: &'a str,
    pub standing: Standing,
    /// Whether this node knows the address of the primary, and would learn of a successor.
    pub is_informed: bool,
    cluster: &'a Cluster,
    primary: NodeIndex,
    now_ms: u64,
}

impl<'a> View<'a> {
    /// `None` if the cluster is no group, or if this node knows no primary yet.
    pub fn new(cluster: &'a Cluster, contact: Contact, now_ms: u64) -> Option<View<'a>> {
        let group = cluster.group();
        let (name, primary) = (cluster.settings().group.as_deref()?, group.primary()?);
        let is_deaf = contact == Contact::Busy && cluster.electorate().shard_votes();
        let standing =
            if is_deaf { Standing::Unconfirmed } else { group.standing(primary, now_ms) };
        let node = &cluster.nodes()[primary];
        let awaits_successor = (contact == Contact::Kept || standing == Standing::Failed)
            && node.is_primary()
            && !node.is(NodeFlags::NOADDR);
        let is_informed =
            standing == Standing::Current || awaits_successor && group.hears_majority(now_ms);
        Some(View { name, standing, is_informed, cluster, primary, now_ms })
    }

    /// The last known primary, whatever its standing.
    pub fn primary(&self) -> &'a Node {
        &self.cluster.nodes()[self.primary]
    }

    /// The address of the primary, if it is known to work.
    pub fn current_address(&self, asker: Asker<'a>) -> Option<(&'a str, u16)> {
        let is_current = self.standing == Standing::Current;
        is_current.then(|| self.address(Kind::Primary, self.primary(), asker))
    }

    /// Whether the primary works, and no node that this node hears follows another one.
    pub fn is_agreed(&self) -> bool {
        let differs = |(index, node): (NodeIndex, &Node)| {
            node.replica_of.is_some_and(|it| it != self.primary)
                && self.cluster.group().hears(index, self.now_ms)
        };
        self.standing == Standing::Current && !self.cluster.nodes().iter().any(differs)
    }

    /// The nodes of one kind. As in Redis, the list of Sentinels lacks this one.
    pub fn instances(&self, kind: Kind) -> impl Iterator<Item = &'a Node> + use<'a> {
        let view = *self;
        let nodes = self.cluster.nodes().iter().map(|(_, node)| node);
        nodes.filter(move |node| view.is_of_kind(node, kind))
    }

    fn is_of_kind(&self, node: &Node, kind: Kind) -> bool {
        let primary = self.primary();
        let has_address = node.is(NodeFlags::MYSELF) || !node.address.ip.is_empty();
        let is_listed = has_address && !node.in_handshake();
        match kind {
            Kind::Primary => node.id == primary.id,
            // A replaced primary counts, although it has not announced its new role yet.
            Kind::Replica => is_listed && node.id != primary.id && node.shard == primary.shard,
            Kind::Sentinel => {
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
        self.instances(Kind::Replica).count().div_ceil(2) + 1
    }

    /// Why the nodes that this node hears could not replace the primary, if they could not.
    pub fn obstacle_to_failover(&self) -> Option<&'static str> {
        self.cluster.group().obstacle_to_failover(self.primary, self.now_ms)
    }

    /// The host and the port of a node in the role `kind`. If the node lacks a port for the asker's
    /// kind of connection, this is its other port.
    pub fn address<'n>(&self, kind: Kind, node: &'n Node, asker: Asker<'n>) -> (&'n str, u16) {
        let wants_name = self.cluster.settings().preferred_endpoint == EndpointType::Hostname;
        let host = match node.client_ip(asker.viewer) {
            _ if wants_name && !node.hostname.is_empty() => &node.hostname,
            "" if node.is(NodeFlags::MYSELF) => asker.local_ip,
            "" => &node.hostname,
            ip => ip,
        };
        let port = |tls: bool| match kind {
            Kind::Primary | Kind::Replica => node.client_port(tls),
            Kind::Sentinel => node.for_clients.sentinel[usize::from(tls)],
        };
        let tls = asker.viewer.tls;
        (host, if port(tls) != 0 { port(tls) } else { port(!tls) })
    }

    /// The name of an instance in replies and events.
    fn name_of(&self, kind: Kind, node: &Node, asker: Asker<'_>) -> String {
        match (kind, self.address(kind, node, asker)) {
            (Kind::Primary, _) => self.name.into(),
            (Kind::Replica, (host, port)) if host.contains(':') => format!("[{host}]:{port}"),
            (Kind::Replica, (host, port)) => format!("{host}:{port}"),
            (Kind::Sentinel, _) => node.id.to_string(),
        }
    }
}
