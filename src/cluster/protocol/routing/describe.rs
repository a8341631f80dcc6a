//! Formats a node as one line of text, for CLUSTER NODES and for nodes.conf. Only the line in
//! nodes.conf contains the auxiliary fields, such as the TLS port and the shard ID.

use std::borrow::Cow;
use std::fmt::Write as _;

use base::sort::CompactSort;
use base::text::repr;

use crate::protocol::store::IP_BYTES_MAX;
use crate::protocol::{
    ClientEndpoints, ClientTransport, ClusterNode, NodeFlags, NodeId, NodeIndex, Router,
};

/// Flags with a name in the line, in the order of Redis's `redisNodeFlagsTable`.
pub(crate) const FLAG_NAMES: [(NodeFlags, &str); 8] = [
    (NodeFlags::MYSELF, "myself"),
    (NodeFlags::PRIMARY, "master"),
    (NodeFlags::REPLICA, "slave"),
    (NodeFlags::PFAIL, "fail?"),
    (NodeFlags::FAIL, "fail"),
    (NodeFlags::HANDSHAKE, "handshake"),
    (NodeFlags::NOADDR, "noaddr"),
    (NodeFlags::NOFAILOVER, "nofailover"),
];

pub(crate) const NO_FLAGS: &str = "noflags";

/// Who will read the line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NodeLineReader {
    Client(ClientTransport),
    /// A node that starts from nodes.conf.
    File,
}

impl NodeFlags {
    /// The names of the flags, or `noflags`.
    pub fn describe(self) -> String {
        let names: Vec<&str> = FLAG_NAMES
            .iter()
            .filter(|(flag, _)| self.contains(*flag))
            .map(|(_, name)| *name)
            .collect();
        if names.is_empty() { NO_FLAGS.to_string() } else { names.join(",") }
    }
}

impl Router<'_> {
    /// One node as CLUSTER NODES shows it, without a line end.
    pub fn describe_node(&self, index: NodeIndex, viewer: ClientTransport) -> String {
        self.node_line(index, NodeLineReader::Client(viewer))
    }

    /// All nodes without any of the flags in `hide`, one line each.
    pub fn describe_nodes(&self, hide: NodeFlags, viewer: ClientTransport) -> String {
        self.node_lines(hide, NodeLineReader::Client(viewer))
    }

    pub(crate) fn node_lines(&self, hide: NodeFlags, reader: NodeLineReader) -> String {
        let shown = self.nodes.iter().filter(|(_, node)| !node.is(hide));
        shown.map(|(index, _)| self.node_line(index, reader) + "\n").collect()
    }

    /// Formats `<id> <address> <flags> <primary> <ping-sent> <pong-recv> <config-epoch>
    /// <link-state>`, followed by the node's slots.
    fn node_line(&self, index: NodeIndex, reader: NodeLineReader) -> String {
        let node = &self.nodes[index];
        let primary = node.replica_of.filter(|&primary| primary != index);
        let primary = primary.map(|primary| &self.nodes[primary]);
        let epoch = match primary {
            Some(primary) if node.is_replica() => primary.config_epoch,
            _ => node.config_epoch,
        };
        let connected = node.link.is_some() || node.is(NodeFlags::MYSELF);

        let mut line = format!(
            "{} {} {} {} {} {} {epoch} {}",
            node.id,
            address_field(node, reader),
            node.flags.describe(),
            primary.map_or("-", |primary| primary.id.as_str()),
            self.nodes.skew.to_unix_ms(node.ping_sent_ms),
            self.nodes.skew.to_unix_ms(node.pong_received_ms),
            if connected { "connected" } else { "disconnected" },
        );

        let ranges =
            self.routing.slots().owned_by(index).map(|slots| slots.ranges()).unwrap_or_default();
        for (first, last) in ranges {
            let _ = if first == last {
                write!(line, " {}", first.0)
            } else {
                write!(line, " {}-{}", first.0, last.0)
            };
        }

        // A replica mirrors its primary's open slots. It writes them to nodes.conf, but does not
        // show them in CLUSTER NODES.
        if index == self.nodes.myself() && (node.is_primary() || reader == NodeLineReader::File) {
            self.describe_open_slots(&mut line);
        }
        line
    }

    /// Appends the slots that are migrating (`[slot->-id]`) or importing (`[slot-<-id]`), in order.
    fn describe_open_slots(&self, line: &mut String) {
        let id = |index: NodeIndex| -> NodeId { self.nodes[index].id };
        let outgoing = self.routing.slots().migrating().map(|(slot, to)| (slot, '>', id(to)));
        let incoming = self.routing.slots().importing().map(|(slot, from)| (slot, '<', id(from)));
        let mut open: Vec<_> = outgoing.chain(incoming).collect();
        open.compact_sort_by_key(|(slot, ..)| *slot);
        for (slot, direction, node) in open {
            let _ = write!(line, " [{}-{direction}-{node}]", slot.0);
        }
    }
}

/// The second field of the line: `ip:port@bus_port[,hostname]`, followed in nodes.conf by the
/// auxiliary fields.
fn address_field(node: &ClusterNode, reader: NodeLineReader) -> String {
    let (ip, port) = match reader {
        NodeLineReader::Client(viewer) => (node.client_ip(viewer), node.client_port(viewer.tls)),
        NodeLineReader::File => (&*node.address.ip, node.address.port),
    };
    let hostname = writable(&node.hostname);
    let ip = if ip.len() > IP_BYTES_MAX { "" } else { writable(ip) };

    let address = format!("{ip}:{port}@{}", node.address.bus_port);
    match reader {
        NodeLineReader::Client(_) if hostname.is_empty() => address,
        NodeLineReader::Client(_) => format!("{address},{hostname}"),
        NodeLineReader::File => {
            quoted(&format!("{address},{hostname}{}", aux_fields(node))).into_owned()
        }
    }
}

/// The `,name=value` fields in nodes.conf. Fields without a value are omitted, because Redis
/// rejects a file that contains the fields of [`ClientEndpoints`].
fn aux_fields(node: &ClusterNode) -> String {
    let ClientEndpoints { ipv4, ipv6, port, tls_port, zone, .. } = &node.for_clients;
    let number = |port: &u16| if *port == 0 { String::new() } else { port.to_string() };
    let port = number(port);
    let tls_port = number(tls_port);
    let text = |value| Some(writable(value)).filter(|text| text.chars().all(is_aux)).unwrap_or("");

    let fields = [
        ("availability-zone", text(zone)),
        ("client-tls-port", &tls_port),
        ("client-tcp-port", &port),
        ("client-ipv6", ipv6),
        ("client-ipv4", ipv4),
        ("tls-port", &node.address.tls_port.to_string()),
        ("nodename", text(&node.human_name)),
        ("shard-id", node.shard.as_str()),
    ];
    let present = fields.iter().filter(|(_, value)| !value.is_empty());
    present.map(|(name, value)| format!(",{name}={value}")).collect()
}

/// Whether Redis accepts the character in an auxiliary field (Redis: isValidAuxChar).
pub(crate) fn is_aux(c: char) -> bool {
    !"!#$%&()*+:;<>?@[]^{|}~".contains(c)
}

/// Returns a string that another node has announced, or an empty one if it would corrupt the line.
/// Nothing is lost, because the node announces it again after a restart.
fn writable(text: &str) -> &str {
    if text.contains([',', '=', '\0', '\n', '\r']) { "" } else { text }
}

/// Quotes a field that contains whitespace or quotes, so that it is parsed as one word.
fn quoted(field: &str) -> Cow<'_, str> {
    let plain = |c: char| !c.is_ascii_whitespace() && !matches!(c, '"' | '\'' | '\x0b');
    if field.chars().all(plain) {
        return Cow::Borrowed(field);
    }
    Cow::Owned(String::from_utf8(repr(field.as_bytes())).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;
    use base::slots::Slot;

    use super::*;
    use crate::protocol::{Cluster, ClusterSettings, Epoch, NodeAddress, ShardId};

    fn cluster() -> Cluster {
        let settings =
            ClusterSettings { port: 7000, bus_port: 17_000, ..ClusterSettings::default() };
        Cluster::new(settings, Rng::seeded(1), 1000)
    }

    fn add(cluster: &mut Cluster, seed: u64, flags: NodeFlags) -> NodeIndex {
        let mut rng = Rng::seeded(seed);
        let address =
            NodeAddress { ip: "10.0.0.2".into(), port: 7001, tls_port: 7443, bus_port: 17_001 };
        let (id, shard) = (NodeId::random(&mut rng), ShardId::random(&mut rng));
        cluster.peers.nodes.insert(ClusterNode::new(id, shard, flags, address, 1000)).unwrap()
    }

    #[test]
    fn flags_have_redis_names_in_redis_order() {
        assert_eq!(NodeFlags::empty().describe(), "noflags");
        assert_eq!((NodeFlags::MEET | NodeFlags::EXTENSIONS).describe(), "noflags");
        let all = "myself,master,slave,fail?,fail,handshake,noaddr,nofailover";
        assert_eq!(NodeFlags::all().describe(), all);
    }

    #[test]
    fn a_line_has_the_format_of_redis() {
        let mut cluster = cluster();
        let me = cluster.myself();
        let other = add(&mut cluster, 2, NodeFlags::PRIMARY | NodeFlags::PFAIL);
        cluster.set_owner([0, 1, 2, 5, 16_382, 16_383], me);
        cluster.open_slot(Slot(5), other);
        cluster.open_slot(Slot(3), other);
        let (my_id, id) = (cluster.me().id, cluster.peers.nodes[other].id);
        assert_eq!(
            cluster.router().describe_node(me, ClientTransport::default()),
            format!(
                "{my_id} :7000@17000 myself,master - 0 0 0 connected 0-2 5 16382-16383 \
                 [3-<-{id}] [5->-{id}]"
            )
        );
        cluster.peers.nodes[other].hostname = "host-2.example".into();
        cluster.peers.nodes[other].pong_received_ms = 77;
        cluster.peers.nodes[other].config_epoch = Epoch(9);
        assert_eq!(
            cluster.router().describe_node(other, ClientTransport { tls: true, ipv6: false }),
            format!("{id} 10.0.0.2:7443@17001,host-2.example master,fail? - 0 77 9 disconnected")
        );
    }

    #[test]
    fn a_replica_shows_the_epoch_of_its_primary() {
        let mut cluster = cluster();
        let primary = add(&mut cluster, 2, NodeFlags::PRIMARY);
        let replica = add(&mut cluster, 3, NodeFlags::REPLICA);
        cluster.peers.nodes[primary].config_epoch = Epoch(4);
        cluster.peers.nodes[replica].replica_of = Some(primary);
        let line = cluster.router().describe_node(replica, ClientTransport::default());
        let primary = cluster.peers.nodes[primary].id;
        assert!(line.ends_with(&format!(" slave {primary} 0 0 4 disconnected")), "{line}");
    }

    #[test]
    fn hidden_nodes_have_no_line() {
        let mut cluster = cluster();
        add(&mut cluster, 2, NodeFlags::HANDSHAKE);
        assert_eq!(
            cluster
                .router()
                .describe_nodes(NodeFlags::empty(), ClientTransport::default())
                .lines()
                .count(),
            2
        );
        assert_eq!(
            cluster
                .router()
                .describe_nodes(NodeFlags::HANDSHAKE, ClientTransport::default())
                .lines()
                .count(),
            1
        );
    }
}
