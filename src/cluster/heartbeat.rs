//! Builds and sends the packets of this node: headers, heartbeats with gossip and extensions, and
//! broadcasts. Called by the other files of this folder.

use bytes::Bytes;

use super::wire::{self, Body, Extension, Extra, Gossip, Header, Heartbeat, MessageKind, encode};
use super::{Action, Address, Cluster, ForClients, LinkId, Node, NodeFlags, NodeIndex, State};

/// Minimum number of nodes in the gossip of a heartbeat, if there are enough nodes.
const GOSSIP_MIN: usize = 3;
/// Random draws allowed per gossip entry. Some draws pick an unsuitable node.
const DRAWS_PER_WANTED: usize = 3;

impl Cluster {
    /// The header of every packet from this node (Redis: clusterBuildMessageHdr).
    pub(crate) fn header(&self) -> Header {
        let me = self.me();
        let primary = if me.is_replica() { me.replica_of } else { None };
        let source = primary.unwrap_or(self.myself);
        let address = Address {
            ip: self.settings.announce_ip.clone().unwrap_or_default(),
            port: self.settings.port,
            tls_port: self.settings.tls_port,
            bus_port: self.settings.bus_port,
        };
        Header {
            sender: me.id,
            current_epoch: self.current_epoch,
            config_epoch: self.nodes[source].config_epoch,
            offset: me.replication_offset,
            slots: self.slots.owned_by(source).cloned().unwrap_or_default(),
            replica_of: primary.map(|primary| self.nodes[primary].id),
            address,
            flags: me.flags & NodeFlags::ON_BUS,
            state_ok: self.state == State::Ok,
            message_flags: self.message_flags(),
            extra: Some(self.extra(source)),
        }
    }

    /// The part of a header that goes with the slots of `primary`.
    pub(super) fn extra(&self, primary: NodeIndex) -> Extra {
        Extra {
            term_epoch: self.term_epoch_of(primary),
            has_members: self.has_members(),
            cluster: self.id(),
            deployment: self.settings.deployment,
            run: self.run.number,
            is_at_first_place: self.me().is_at_first_place,
        }
    }

    /// Queues a packet on a link if the link is connected. Anybody may have the address of a node.
    /// So until the node has answered on a new link, all packets but heartbeats take the link that
    /// the node has opened.
    pub(super) fn send(&mut self, link: LinkId, kind: MessageKind, packet: Bytes) {
        let Some(known) = self.links.get(link).filter(|link| link.connected) else { return };
        let is_heartbeat =
            matches!(kind, MessageKind::Ping | MessageKind::Pong | MessageKind::Meet);
        let link = match known.node {
            Some(node) if !(known.inbound || known.is_verified || is_heartbeat) => {
                self.nodes[node].inbound
            }
            _ => Some(link),
        };
        if let Some(link) = link {
            self.stats.sent[kind as usize] += 1;
            self.stats.sent_bytes[kind as usize] += packet.len() as u64;
            self.actions.push(Action::Send { link, kind, packet });
        }
    }

    pub(super) fn send_body(&mut self, link: LinkId, body: &Body<'_>) {
        let packet = encode(&self.header(), body);
        self.send(link, body.kind(), packet);
    }

    /// Sends one packet to every linked node that `wanted` accepts. Nodes in handshake are left
    /// out. A packet that is too long is not sent (Redis: clusterBroadcastMessage).
    pub(super) fn send_to_all(&mut self, body: &Body<'_>, wanted: impl Fn(&Node) -> bool) {
        let links = self.links_to(wanted);
        if links.is_empty() || wire::encoded_len(body) > crate::base::limits::BUS_PACKET_BYTES_MAX {
            return;
        }
        let packet = encode(&self.header(), body);
        for link in links {
            self.send(link, body.kind(), packet.clone());
        }
    }

    /// The links to all nodes that `wanted` accepts, except nodes in handshake.
    pub(super) fn links_to(&self, wanted: impl Fn(&Node) -> bool) -> Vec<LinkId> {
        let members = self.nodes.iter().map(|(_, node)| node);
        let members = members.filter(|node| !node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE));
        members.filter(|node| wanted(node)).filter_map(|node| node.link).collect()
    }

    /// Sends a ping, pong or meet with gossip (Redis: clusterSendPing). If the link is not
    /// connected yet, nothing is sent, but a ping counts as sent, so that the node timeout starts.
    pub(super) fn send_heartbeat(&mut self, link: LinkId, kind: Heartbeat, now_ms: u64) {
        let Some(known) = self.links.get(link) else { return };
        let (node, connected) = (known.node, known.connected);
        if kind == Heartbeat::Ping
            && !known.inbound
            && let Some(node) = node
        {
            self.nodes[node].ping_sent_ms = now_ms;
        }
        if connected {
            let gossip = self.choose_gossip();
            let mut extensions = self.extensions(now_ms);
            if node.is_some_and(|node| self.nodes[node].knows_client_extensions) {
                extensions.extend(client_extensions(&self.me().for_clients));
            }
            // Each heartbeat has these ports, because one without them would erase them at the
            // receiver. Only a failover group has any, and all its nodes know the extension.
            let ports = self.me().for_clients.sentinel;
            if ports != [0; 2] {
                extensions.push(Extension::SentinelPorts(ports));
            }
            self.send_body(link, &Body::Heartbeat { kind, gossip, extensions });
        }
    }

    /// Sends a pong to all nodes with a link, to announce a change of this node (Redis:
    /// clusterBroadcastPong).
    pub fn broadcast_pong(&mut self, now_ms: u64) {
        for index in self.nodes.indexes() {
            let node = &self.nodes[index];
            let wanted = !node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
            if wanted && let Some(link) = node.link {
                self.send_heartbeat(link, Heartbeat::Pong, now_ms);
            }
        }
    }

    /// Chooses the nodes for the gossip: some random nodes, and all nodes in PFAIL, so that other
    /// nodes soon learn of failures.
    fn choose_gossip(&mut self) -> Vec<Gossip> {
        self.run.heartbeats += 1;
        let known = self.nodes.len();
        // The gossip leaves out the sender and the receiver.
        let mut fresh = known.saturating_sub(2);
        // A failure report is valid for twice the node timeout. In that time each pair of nodes
        // exchanges about eight packets. So with the usual tenth, most primaries receive reports
        // about a failing node from most other primaries.
        let wanted = (known * self.settings.gossip_percent / 100).max(GOSSIP_MIN).min(fresh);
        let mut gossip = Vec::with_capacity(wanted + self.run.pfail_nodes);
        for _ in 0..wanted * DRAWS_PER_WANTED {
            if fresh == 0 || gossip.len() >= wanted {
                break;
            }
            let Some(index) = self.nodes.random(&mut self.rng) else { break };
            let node = &self.nodes[index];
            if node.is(NodeFlags::MYSELF | NodeFlags::PFAIL) {
                continue;
            }
            if !self.is_for_gossip(index) {
                // If an unsuitable node is drawn twice, it counts twice. Then the search may end
                // early, which does no harm.
                fresh -= 1;
            } else if node.last_in_gossip != self.run.heartbeats {
                gossip.push(gossip_about(node));
                self.nodes[index].last_in_gossip = self.run.heartbeats;
                fresh -= 1;
            }
        }
        if self.run.pfail_nodes > 0 {
            let failing = self
                .nodes
                .iter()
                .map(|(_, node)| node)
                .filter(|node| node.is(NodeFlags::PFAIL) && !node.is(NodeFlags::HANDSHAKE));
            gossip.extend(failing.take(self.run.pfail_nodes).map(gossip_about));
        }
        gossip
    }

    /// Whether gossip may contain a node.
    fn is_for_gossip(&self, index: NodeIndex) -> bool {
        let node = &self.nodes[index];
        let cut_off = node.link.is_none() && self.slots.count_of(index) == 0;
        !node.is(NodeFlags::HANDSHAKE | NodeFlags::NOADDR) && !cut_off
    }

    /// The extensions of a heartbeat: data about this node that the header does not contain (Redis:
    /// writePingExt).
    pub(super) fn extensions(&self, now_ms: u64) -> Vec<Extension> {
        let me = self.me();
        let mut extensions = Vec::with_capacity(3);
        if !me.hostname.is_empty() {
            extensions.push(Extension::Hostname(me.hostname.clone()));
        }
        if !me.human_name.is_empty() {
            extensions.push(Extension::HumanName(me.human_name.clone()));
        }
        for (&node, &until_ms) in &self.forgotten {
            // If this were rounded up, the nodes could prolong each other's ban for ever.
            let ttl_s = until_ms.saturating_sub(now_ms) / 1000;
            extensions.extend((ttl_s > 0).then_some(Extension::Forgotten { node, ttl_s }));
        }
        extensions.push(Extension::Shard(me.shard));
        extensions
    }

    /// Sends a pong to all replicas of a primary. Call this after a change that these replicas must
    /// know at once.
    pub(super) fn inform_replicas(&mut self, primary: NodeIndex, now_ms: u64) {
        for link in self.links_to(|node| node.replica_of == Some(primary)) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }
}

fn client_extensions(announced: &ForClients) -> impl Iterator<Item = Extension> {
    let text = |text: &str| (!text.is_empty()).then(|| text.into());
    let port = |port: u16| (port != 0).then_some(port);
    let extensions = [
        text(&announced.ipv4).map(Extension::ClientIpv4),
        text(&announced.ipv6).map(Extension::ClientIpv6),
        port(announced.port).map(Extension::ClientPort),
        port(announced.tls_port).map(Extension::ClientTlsPort),
        text(&announced.zone).map(Extension::Zone),
    ];
    extensions.into_iter().flatten()
}

/// The gossip entry about a node (Redis: clusterSetGossipEntry).
fn gossip_about(node: &Node) -> Gossip {
    Gossip {
        node: node.id,
        ping_sent_s: (node.ping_sent_ms / 1000) as u32,
        pong_received_s: (node.pong_received_ms / 1000) as u32,
        address: node.address.clone(),
        flags: node.flags & NodeFlags::ON_BUS,
    }
}
