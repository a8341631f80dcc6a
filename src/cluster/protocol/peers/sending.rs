//! Queues outgoing packets and builds heartbeats.
//!
//! A queued packet only gets its header when the event loop collects the actions. The header thus
//! always describes the node between two events, never in the middle of a change.
//!
//! Besides Redis's packets, redis-rust nodes exchange *messages* ([`BusMessage`]) and *digests*:
//! hashes of the slot map and of the cluster-wide state, by which a peer notices that it differs.

use std::collections::BTreeSet;

use base::format;
use base::io::clock::ClockSkew;
use base::limits::BUS_PACKET_BYTES_MAX;
use bytes::Bytes;

use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{
    self, Extension, Gossip, Heartbeat, MessageFlags, MessageKind, PacketBody, PacketHeader, encode,
};
use crate::protocol::{
    BusLink, ClientEndpoints, ClusterAction, ClusterNode, Epoch, LinkId, MigrationId, NodeFlags,
    NodeId, NodeIndex, Peers, SlotSet, SlotTable,
};

/// Minimum number of nodes in the gossip of a heartbeat, if there are enough nodes.
const GOSSIP_MIN: usize = 3;

/// Random draws allowed per gossip entry. Some draws pick an unsuitable node.
const DRAWS_PER_WANTED: usize = 3;

/// A packet without its header.
pub struct OutgoingPacket {
    content: Content,
    /// For a vote or vote request, the epoch and flags that override those of the header.
    election: Option<(Epoch, MessageFlags)>,
}

/// What a queued packet will carry. A heartbeat's gossip is only chosen when it is encoded.
enum Content {
    Body(PacketBody<'static>),
    /// The text of a [`BusMessage`].
    Message(Vec<u8>),
    /// The two flags say which extensions the receiver knows.
    Heartbeat {
        kind: Heartbeat,
        now_ms: u64,
        has_client_extensions: bool,
        has_digest: bool,
    },
}

/// An entry of the outgoing queue: a finished action, or a packet and the links to send it on.
pub(super) enum Queued {
    Action(ClusterAction),
    Packet(Vec<LinkId>, OutgoingPacket),
}

/// What [`Peers`] needs from the other components to complete the queued packets.
pub struct PacketTemplate<'a> {
    pub header: PacketHeader,
    /// Heartbeats to Redis or Valkey nodes are held back if they were queued after this time. This
    /// is set while the slots in `header` are incomplete, which such a node would take at face
    /// value.
    pub hold_after_ms: Option<u64>,
    /// The hash of the slot map.
    pub map_digest: u64,
    /// The hash of the cluster-wide items.
    pub shared_digest: u64,
    pub slots: &'a SlotTable,
    /// The percentage of known nodes that each heartbeat gossips about.
    pub gossip_percent: usize,
}

impl From<PacketBody<'static>> for OutgoingPacket {
    fn from(body: PacketBody<'static>) -> OutgoingPacket {
        OutgoingPacket { content: Content::Body(body), election: None }
    }
}

impl OutgoingPacket {
    /// Ties the packet to the election of `epoch`, whatever the current epoch is when it is sent.
    pub(crate) fn in_election(self, epoch: Epoch, flags: MessageFlags) -> OutgoingPacket {
        OutgoingPacket { election: Some((epoch, flags)), ..self }
    }
}

impl Peers {
    // ---- the queue

    /// The link that should carry a packet meant for `link`, or `None` if `link` is not connected.
    ///
    /// Anyone may have taken over a node's address. Until the node has answered on a new outbound
    /// link, everything except heartbeats therefore goes over the link that the node opened.
    fn carrier(&self, link: LinkId) -> Option<LinkId> {
        let known = self.links.get(link).filter(|link| link.connected)?;
        match known.node {
            Some(node) if !known.inbound && !known.is_verified => self.nodes[node].inbound,
            _ => Some(link),
        }
    }

    /// Queues a packet on each of `links` that is connected.
    pub fn send(
        &mut self,
        links: impl IntoIterator<Item = LinkId>,
        packet: impl Into<OutgoingPacket>,
    ) {
        let links: Vec<LinkId> = links.into_iter().filter_map(|link| self.carrier(link)).collect();
        if !links.is_empty() {
            self.queue.push(Queued::Packet(links, packet.into()));
        }
    }

    /// Like [`Peers::send`], for a body that borrows its bytes. A packet that is too long is not
    /// sent.
    pub(crate) fn send_now(
        &mut self,
        links: Vec<LinkId>,
        header: &PacketHeader,
        body: &PacketBody<'_>,
    ) {
        let links: Vec<LinkId> = links.into_iter().filter_map(|link| self.carrier(link)).collect();
        if !links.is_empty() && wire::encoded_len(body) <= BUS_PACKET_BYTES_MAX {
            let sends = self.stats.count_sent(links, body.kind(), encode(header, body));
            self.queue.extend(sends.map(Queued::Action));
        }
    }

    /// Sends a packet to all nodes (Redis: clusterBroadcastMessage).
    pub fn send_to_all(&mut self, body: PacketBody<'static>) {
        self.send(self.links_to(|_| true), body);
    }

    /// The links to all nodes that `wanted` accepts, except nodes in handshake.
    pub fn links_to(&self, wanted: impl Fn(&ClusterNode) -> bool) -> Vec<LinkId> {
        let is_peer = |node: &&ClusterNode| !node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
        self.nodes
            .values()
            .filter(is_peer)
            .filter(|node| wanted(node))
            .filter_map(|node| node.link)
            .collect()
    }

    #[inline]
    pub(crate) fn has_actions(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Encodes the queued packets, and appends them and the other actions for links to `actions`.
    pub fn take_actions(
        &mut self,
        template: &PacketTemplate<'_>,
        actions: &mut Vec<ClusterAction>,
    ) {
        let mut held = BTreeSet::new();
        for queued in std::mem::take(&mut self.queue) {
            if let Some(heartbeat) = self.as_held(&queued, template) {
                // One pong answers any number of pings, so a peer cannot fill the queue.
                if held.insert(heartbeat) {
                    self.queue.push(queued);
                }
                continue;
            }
            match queued {
                Queued::Action(action) => actions.push(action),
                Queued::Packet(links, outgoing) => {
                    let (kind, packet) = self.encode(outgoing, template);
                    if packet.len() <= BUS_PACKET_BYTES_MAX {
                        actions.extend(self.stats.count_sent(links, kind, packet));
                    }
                }
            }
        }
    }

    /// If `queued` is a heartbeat that must stay in the queue, returns its link and its kind.
    fn as_held(
        &self,
        queued: &Queued,
        template: &PacketTemplate<'_>,
    ) -> Option<(LinkId, Heartbeat)> {
        let after_ms = template.hold_after_ms?;
        let Queued::Packet(links, outgoing) = queued else { return None };
        let Content::Heartbeat { kind, now_ms, .. } = outgoing.content else { return None };
        let link = self.links.get(links[0])?;
        // An outbound link may have received no packet yet, so the node's earlier packets decide.
        let is_foreign = if link.inbound {
            !link.takes_messages
        } else {
            self.nodes[link.node?].ignores_messages()
        };
        (is_foreign && now_ms > after_ms).then_some((links[0], kind))
    }

    fn encode(
        &mut self,
        outgoing: OutgoingPacket,
        template: &PacketTemplate<'_>,
    ) -> (MessageKind, Bytes) {
        let header = outgoing.election.map(|(current_epoch, flags)| {
            let message_flags = template.header.message_flags | flags;
            PacketHeader { current_epoch, message_flags, ..template.header.clone() }
        });

        let text;
        let body = match outgoing.content {
            Content::Body(body) => body,
            Content::Message(message) => {
                text = message;
                PacketBody::Shard(&text)
            }
            Content::Heartbeat { kind, now_ms, has_client_extensions, has_digest } => {
                let mut extensions = self.extensions(now_ms, has_client_extensions);
                if has_digest {
                    extensions.push(Extension::MapDigest(template.map_digest));
                    extensions.push(Extension::SharedDigest(template.shared_digest));
                }
                PacketBody::Heartbeat { kind, gossip: self.choose_gossip(template), extensions }
            }
        };
        (body.kind(), encode(header.as_ref().unwrap_or(&template.header), &body))
    }

    /// Memory used for sending, in bytes: the send buffers of all links, and packets that the event
    /// loop has not taken yet.
    pub fn send_bytes(&self) -> usize {
        let queued_bytes = self.queue.iter().map(|queued| match queued {
            Queued::Action(ClusterAction::Send { packet, .. }) => {
                packet.len() + size_of::<Queued>()
            }
            _ => 0,
        });
        self.links.allocated_bytes() + queued_bytes.sum::<usize>()
    }

    // ---- messages

    /// A link to the node `to`, if it runs redis-rust. Redis and Valkey are never sent bus
    /// messages, because they would log each one as unknown.
    pub(crate) fn link_for_messages(&self, to: NodeIndex) -> Option<LinkId> {
        let takes_messages =
            |link: &LinkId| self.links.get(*link).is_some_and(|link| link.takes_messages);
        // The link to a node that has just restarted may not be open yet.
        self.nodes[to].link.filter(takes_messages).or(self.nodes[to].inbound.filter(takes_messages))
    }

    /// Whether `node` runs redis-rust and is connected.
    pub fn takes_messages(&self, node: NodeIndex) -> bool {
        self.link_for_messages(node).is_some()
    }

    /// Sends a message, or drops it if there is no link. Callers retry until the message has had
    /// its effect.
    pub(crate) fn send_message(&mut self, to: NodeIndex, message: &BusMessage) {
        if let Some(link) = self.link_for_messages(to) {
            self.send([link], self.packet_of(message));
        }
    }

    /// Encodes a message, and signs it if it acts like a command (`signing.rs`).
    pub(crate) fn packet_of(&self, message: &BusMessage) -> OutgoingPacket {
        let text = if message.is_command() {
            self.signing.sign(self.nodes.me().id, format::encode(message))
        } else {
            format::encode(message)
        };
        OutgoingPacket { content: Content::Message(text), election: None }
    }

    /// Asks the owner of `slots` to export them. The request is never retried, so that one ID
    /// cannot refer to two migrations.
    pub fn ask_for_export(&mut self, id: MigrationId, source: NodeIndex, slots: SlotSet) {
        self.send_message(source, &BusMessage::AskExport { id, slots });
    }

    /// Tells a migration target why its export request was refused.
    pub fn refuse_export(&mut self, id: MigrationId, target: &NodeId, reason: &str) {
        if let Some(target) = self.nodes.find(target) {
            self.send_message(target, &BusMessage::NoExport { id, reason: reason.into() });
        }
    }

    // ---- heartbeats

    /// Sends a ping, pong or meet with gossip (Redis: clusterSendPing). If the link is not
    /// connected yet, nothing is sent, but a ping counts as sent, so that the node timeout starts.
    pub(crate) fn send_heartbeat(&mut self, link: LinkId, kind: Heartbeat, now_ms: u64) {
        let Some(known) = self.links.get(link) else { return };
        let BusLink { node, connected, takes_messages: has_digest, .. } = *known;
        if kind == Heartbeat::Ping
            && !known.inbound
            && let Some(node) = node
        {
            self.nodes[node].note_ping(now_ms);
        }

        if connected {
            let knows = |node| self.nodes[node].knows_client_extensions;
            // An unknown redis-rust node may have left the cluster, and still be redirecting
            // clients.
            let has_client_extensions = node.map_or(has_digest, knows);
            let content = Content::Heartbeat { kind, now_ms, has_client_extensions, has_digest };
            self.queue.push(Queued::Packet(vec![link], OutgoingPacket { content, election: None }));
        }
    }

    /// Sends a pong to all nodes with a link, to announce a change of this node (Redis:
    /// clusterBroadcastPong).
    pub fn broadcast_pong(&mut self, now_ms: u64) {
        for link in self.links_to(|_| true) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// Sends a pong to all replicas of a primary. Call this after a change that these replicas must
    /// know at once.
    pub(crate) fn inform_replicas(&mut self, primary: NodeIndex, now_ms: u64) {
        for link in self.links_to(|node| node.replica_of == Some(primary)) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// Pings a node, unless a ping is already outstanding.
    pub fn ping(&mut self, node: NodeIndex, now_ms: u64) {
        if let Some(link) = self.nodes[node].link
            && self.nodes[node].ping_sent_ms == 0
        {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
        }
    }

    /// Pings the nodes that `wanted` accepts, except those with a ping outstanding.
    pub(crate) fn ping_each(&mut self, wanted: impl Fn(&ClusterNode) -> bool, now_ms: u64) {
        for link in self.links_to(|node| node.ping_sent_ms == 0 && wanted(node)) {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
        }
    }

    /// Sends a heartbeat to a node, if that node is known and has a link.
    pub fn pong(&mut self, id: &NodeId, now_ms: u64) {
        let node = self.nodes.with_id(id);
        if let Some(link) = node.filter(|node| !node.in_handshake()).and_then(|node| node.link) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// Chooses the nodes for the gossip: some random nodes, and all nodes in PFAIL, so that other
    /// nodes soon learn of failures.
    fn choose_gossip(&mut self, template: &PacketTemplate<'_>) -> Vec<Gossip> {
        self.heartbeats += 1;
        let known = self.nodes.len();
        // `candidates` estimates how many nodes can still be chosen. The gossip leaves out the
        // sender and the receiver.
        let mut candidates = known.saturating_sub(2);
        // A failure report is valid for twice the node timeout. In that time each pair of nodes
        // exchanges about eight packets. So with the usual tenth, most primaries receive reports
        // about a failing node from most other primaries.
        let wanted = (known * template.gossip_percent / 100).max(GOSSIP_MIN).min(candidates);

        let mut gossip = Vec::with_capacity(wanted + self.pfail_nodes);
        for _ in 0..wanted * DRAWS_PER_WANTED {
            if candidates == 0 || gossip.len() >= wanted {
                break;
            }
            let Some(index) = self.nodes.random(&mut self.rng) else { break };
            let node = &self.nodes[index];
            if node.is(NodeFlags::MYSELF | NodeFlags::PFAIL) {
                continue;
            }
            let is_cut_off = node.link.is_none() && template.slots.count_of(index) == 0;
            if is_cut_off || node.is(NodeFlags::HANDSHAKE | NodeFlags::NOADDR) {
                // If an unsuitable node is drawn twice, it counts twice. Then the search may end
                // early, which does no harm.
                candidates -= 1;
            } else if node.last_in_gossip != self.heartbeats {
                gossip.push(gossip_about(node, self.nodes.skew));
                self.nodes[index].last_in_gossip = self.heartbeats;
                candidates -= 1;
            }
        }

        if self.pfail_nodes > 0 {
            let failing = self
                .nodes
                .values()
                .filter(|node| node.is(NodeFlags::PFAIL) && !node.in_handshake());
            gossip.extend(
                failing.take(self.pfail_nodes).map(|node| gossip_about(node, self.nodes.skew)),
            );
        }
        gossip
    }

    /// The extensions of a heartbeat: data about this node that the header does not contain (Redis:
    /// writePingExt).
    pub fn extensions(&self, now_ms: u64, with_client_extensions: bool) -> Vec<Extension> {
        let me = self.nodes.me();
        let mut extensions = Vec::with_capacity(3);
        if !me.hostname.is_empty() {
            extensions.push(Extension::Hostname(me.hostname.clone()));
        }
        if !me.human_name.is_empty() {
            extensions.push(Extension::HumanName(me.human_name.clone()));
        }

        for (&node, &until_ms) in &self.forgotten {
            // Round down, or the nodes could prolong each other's ban forever.
            let ttl_s = until_ms.saturating_sub(now_ms) / 1000;
            if ttl_s > 0 {
                extensions.push(Extension::Forgotten { node, ttl_s });
            }
        }
        extensions.push(Extension::Shard(me.shard));
        if with_client_extensions {
            extensions.extend(client_extensions(&me.for_clients));
        }
        // A heartbeat without these ports would erase them at the receiver. Only a failover group
        // has such ports, and all nodes of a group know the extension.
        if me.for_clients.sentinel != [0; 2] {
            extensions.push(Extension::SentinelPorts(me.for_clients.sentinel));
        }
        extensions
    }
}

impl super::BusStats {
    /// Counts a packet for each link, and returns the actions that send it.
    fn count_sent(
        &mut self,
        links: Vec<LinkId>,
        kind: MessageKind,
        packet: Bytes,
    ) -> impl Iterator<Item = ClusterAction> + use<> {
        self.sent[kind as usize] += links.len() as u64;
        self.sent_bytes[kind as usize] += (links.len() * packet.len()) as u64;
        links.into_iter().map(move |link| ClusterAction::Send {
            link,
            kind,
            packet: packet.clone(),
        })
    }
}

fn client_extensions(announced: &ClientEndpoints) -> impl Iterator<Item = Extension> {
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
fn gossip_about(node: &ClusterNode, skew: ClockSkew) -> Gossip {
    Gossip {
        node: node.id,
        ping_sent_s: (skew.to_unix_ms(node.ping_sent_ms) / 1000) as u32,
        pong_received_s: (skew.to_unix_ms(node.pong_received_ms) / 1000) as u32,
        address: node.address.clone(),
        flags: node.flags & NodeFlags::ON_BUS,
    }
}
