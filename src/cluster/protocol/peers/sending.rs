//! Queues the packets of this node, and builds its heartbeats. A queued packet has no header yet.
//! It gets the header when the event loop takes the actions. So the header shows the node between
//! two events, and never in the middle of a change.

use std::collections::BTreeSet;

use base::format;
use base::io::clock::Skew;
use base::limits::BUS_PACKET_BYTES_MAX;
use bytes::Bytes;

use crate::protocol::wire::message::Message;
use crate::protocol::wire::{
    self, Body, Extension, Gossip, Header, Heartbeat, MessageFlags, MessageKind, encode,
};
use crate::protocol::{
    Action, Epoch, ForClients, Link, LinkId, MigrationId, Node, NodeFlags, NodeId, NodeIndex,
    Peers, SlotSet, SlotTable,
};

/// Minimum number of nodes in the gossip of a heartbeat, if there are enough nodes.
const GOSSIP_MIN: usize = 3;

/// Random draws allowed per gossip entry. Some draws pick an unsuitable node.
const DRAWS_PER_WANTED: usize = 3;

/// A packet without its header.
pub struct Outgoing {
    content: Content,
    /// The epoch and the flags of a vote or a vote request. They replace those of the header.
    election: Option<(Epoch, MessageFlags)>,
}

enum Content {
    Body(Body<'static>),
    /// The text of a [`Message`].
    Message(Vec<u8>),
    /// The two flags say which extensions the receiver knows.
    Heartbeat {
        kind: Heartbeat,
        now_ms: u64,
        has_client_extensions: bool,
        has_digest: bool,
    },
}

pub(super) enum Queued {
    Action(Action),
    Packet(Vec<LinkId>, Outgoing),
}

/// What [`Peers`] needs from the other parts to complete the queued packets.
pub struct Outline<'a> {
    pub header: Header,
    /// Heartbeats for foreign nodes stay in the queue if they were queued after this time.
    pub hold_after_ms: Option<u64>,
    /// The hash of the slot map.
    pub map_digest: u64,
    /// The hash of the shared items.
    pub shared_digest: u64,
    pub slots: &'a SlotTable,
    /// A heartbeat has gossip about this percentage of all nodes.
    pub gossip_percent: usize,
}

impl From<Body<'static>> for Outgoing {
    fn from(body: Body<'static>) -> Outgoing {
        Outgoing { content: Content::Body(body), election: None }
    }
}

impl Outgoing {
    /// Makes the packet a part of the election of `epoch`, whatever the current epoch is by then.
    pub(crate) fn in_election(self, epoch: Epoch, flags: MessageFlags) -> Outgoing {
        Outgoing { election: Some((epoch, flags)), ..self }
    }
}

impl Peers {
    // ---- the queue

    /// The link that carries a packet for `link`, or `None` if `link` is not connected. Anybody may
    /// have the address of a node. So until the node has answered on a new link, all packets but
    /// heartbeats take the link that the node has opened.
    fn carrier(&self, link: LinkId) -> Option<LinkId> {
        let known = self.links.get(link).filter(|link| link.connected)?;
        match known.node {
            Some(node) if !known.inbound && !known.is_verified => self.nodes[node].inbound,
            _ => Some(link),
        }
    }

    /// Queues a packet on each of `links` that is connected.
    pub fn send(&mut self, links: impl IntoIterator<Item = LinkId>, packet: impl Into<Outgoing>) {
        let links: Vec<LinkId> = links.into_iter().filter_map(|link| self.carrier(link)).collect();
        if !links.is_empty() {
            self.queue.push(Queued::Packet(links, packet.into()));
        }
    }

    /// Like [`Peers::send`], for a body that borrows its bytes. A packet that is too long is not
    /// sent.
    pub(crate) fn send_now(&mut self, links: Vec<LinkId>, header: &Header, body: &Body<'_>) {
        let links: Vec<LinkId> = links.into_iter().filter_map(|link| self.carrier(link)).collect();
        if !links.is_empty() && wire::encoded_len(body) <= BUS_PACKET_BYTES_MAX {
            let sends = self.stats.count_sent(links, body.kind(), encode(header, body));
            self.queue.extend(sends.map(Queued::Action));
        }
    }

    /// Sends a packet to all nodes (Redis: clusterBroadcastMessage).
    pub fn send_to_all(&mut self, body: Body<'static>) {
        self.send(self.links_to(|_| true), body);
    }

    /// The links to all nodes that `wanted` accepts, except nodes in handshake.
    pub fn links_to(&self, wanted: impl Fn(&Node) -> bool) -> Vec<LinkId> {
        let is_peer = |node: &&Node| !node.is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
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
    pub fn take_actions(&mut self, outline: &Outline<'_>, actions: &mut Vec<Action>) {
        let mut held = BTreeSet::new();
        for queued in std::mem::take(&mut self.queue) {
            if let Some(heartbeat) = self.as_held(&queued, outline) {
                // One pong answers any number of pings, so a peer cannot fill the queue.
                self.queue.extend(held.insert(heartbeat).then_some(queued));
                continue;
            }
            match queued {
                Queued::Action(action) => actions.push(action),
                Queued::Packet(links, outgoing) => {
                    let (kind, packet) = self.encode(outgoing, outline);
                    if packet.len() <= BUS_PACKET_BYTES_MAX {
                        actions.extend(self.stats.count_sent(links, kind, packet));
                    }
                }
            }
        }
    }

    /// If `queued` is a heartbeat that must stay in the queue, returns its link and its kind.
    fn as_held(&self, queued: &Queued, outline: &Outline<'_>) -> Option<(LinkId, Heartbeat)> {
        let after_ms = outline.hold_after_ms?;
        let Queued::Packet(links, outgoing) = queued else { return None };
        let Content::Heartbeat { kind, now_ms, .. } = outgoing.content else { return None };
        let link = self.links.get(links[0])?;
        // An outbound link may have received no packet yet, so the node's earlier packets decide.
        let is_foreign = match link.inbound {
            true => !link.takes_messages,
            false => self.nodes[link.node?].ignores_messages(),
        };
        (is_foreign && now_ms > after_ms).then_some((links[0], kind))
    }

    fn encode(&mut self, outgoing: Outgoing, outline: &Outline<'_>) -> (MessageKind, Bytes) {
        let header = outgoing.election.map(|(current_epoch, flags)| {
            let message_flags = outline.header.message_flags | flags;
            Header { current_epoch, message_flags, ..outline.header.clone() }
        });
        let text;
        let body = match outgoing.content {
            Content::Body(body) => body,
            Content::Message(message) => {
                text = message;
                Body::Shard(&text)
            }
            Content::Heartbeat { kind, now_ms, has_client_extensions, has_digest } => {
                let mut extensions = self.extensions(now_ms, has_client_extensions);
                if has_digest {
                    extensions.push(Extension::MapDigest(outline.map_digest));
                    extensions.push(Extension::SharedDigest(outline.shared_digest));
                }
                Body::Heartbeat { kind, gossip: self.choose_gossip(outline), extensions }
            }
        };
        (body.kind(), encode(header.as_ref().unwrap_or(&outline.header), &body))
    }

    /// Memory used for sending, in bytes: the send buffers of all links, and packets that the event
    /// loop has not taken yet.
    pub fn send_bytes(&self) -> usize {
        let coming = self.queue.iter().map(|queued| match queued {
            Queued::Action(Action::Send { packet, .. }) => packet.len() + size_of::<Queued>(),
            _ => 0,
        });
        self.links.allocated_bytes() + coming.sum::<usize>()
    }

    // ---- messages

    /// A link to the node `to`, if that node runs this program. Redis and Valkey get no messages,
    /// because they would log each one as unknown.
    pub(crate) fn link_for_messages(&self, to: NodeIndex) -> Option<LinkId> {
        let takes_messages =
            |link: &LinkId| self.links.get(*link).is_some_and(|link| link.takes_messages);
        // The link to a node that has just restarted may not be open yet.
        self.nodes[to].link.filter(takes_messages).or(self.nodes[to].inbound.filter(takes_messages))
    }

    /// Whether `node` runs this program and is connected.
    pub fn takes_messages(&self, node: NodeIndex) -> bool {
        self.link_for_messages(node).is_some()
    }

    /// Sends a message, or drops it if there is no link. The caller repeats the message until the
    /// message has had its effect.
    pub(crate) fn send_message(&mut self, to: NodeIndex, message: &Message) {
        if let Some(link) = self.link_for_messages(to) {
            self.send([link], self.packet_of(message));
        }
    }

    pub(crate) fn packet_of(&self, message: &Message) -> Outgoing {
        let text = if message.is_command() {
            self.signing.sign(self.nodes.me().id, format::encode(message))
        } else {
            format::encode(message)
        };
        Outgoing { content: Content::Message(text), election: None }
    }

    /// Asks the owner of slots to send them. The request is not repeated, so that no ID names two
    /// migrations.
    pub fn ask_for_export(&mut self, id: MigrationId, source: NodeIndex, slots: SlotSet) {
        self.send_message(source, &Message::AskExport { id, slots });
    }

    /// Tells a target that has asked for slots why they do not come.
    pub fn refuse_export(&mut self, id: MigrationId, target: &NodeId, reason: &str) {
        if let Some(target) = self.nodes.find(target) {
            self.send_message(target, &Message::NoExport { id, reason: reason.into() });
        }
    }

    // ---- heartbeats

    /// Sends a ping, pong or meet with gossip (Redis: clusterSendPing). If the link is not
    /// connected yet, nothing is sent, but a ping counts as sent, so that the node timeout starts.
    pub(crate) fn send_heartbeat(&mut self, link: LinkId, kind: Heartbeat, now_ms: u64) {
        let Some(known) = self.links.get(link) else { return };
        let Link { node, connected, takes_messages: has_digest, .. } = *known;
        if kind == Heartbeat::Ping
            && !known.inbound
            && let Some(node) = node
        {
            self.nodes[node].note_ping(now_ms);
        }
        if connected {
            let knows = |node| self.nodes[node].knows_client_extensions;
            // An unknown node of this program may have left, and still redirect clients.
            let has_client_extensions = node.map_or(has_digest, knows);
            let content = Content::Heartbeat { kind, now_ms, has_client_extensions, has_digest };
            self.queue.push(Queued::Packet(vec![link], Outgoing { content, election: None }));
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

    /// Asks a node for a heartbeat, unless a ping is on its way.
    pub fn ping(&mut self, node: NodeIndex, now_ms: u64) {
        if let Some(link) = self.nodes[node].link
            && self.nodes[node].ping_sent_ms == 0
        {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
        }
    }

    /// Pings the nodes that `wanted` accepts, unless a node owes an answer already.
    pub(crate) fn ping_each(&mut self, wanted: impl Fn(&Node) -> bool, now_ms: u64) {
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
    fn choose_gossip(&mut self, outline: &Outline<'_>) -> Vec<Gossip> {
        self.heartbeats += 1;
        let known = self.nodes.len();
        // The gossip leaves out the sender and the receiver.
        let mut fresh = known.saturating_sub(2);
        // A failure report is valid for twice the node timeout. In that time each pair of nodes
        // exchanges about eight packets. So with the usual tenth, most primaries receive reports
        // about a failing node from most other primaries.
        let wanted = (known * outline.gossip_percent / 100).max(GOSSIP_MIN).min(fresh);
        let mut gossip = Vec::with_capacity(wanted + self.pfail_nodes);
        for _ in 0..wanted * DRAWS_PER_WANTED {
            if fresh == 0 || gossip.len() >= wanted {
                break;
            }
            let Some(index) = self.nodes.random(&mut self.rng) else { break };
            let node = &self.nodes[index];
            if node.is(NodeFlags::MYSELF | NodeFlags::PFAIL) {
                continue;
            }
            let is_cut_off = node.link.is_none() && outline.slots.count_of(index) == 0;
            if is_cut_off || node.is(NodeFlags::HANDSHAKE | NodeFlags::NOADDR) {
                // If an unsuitable node is drawn twice, it counts twice. Then the search may end
                // early, which does no harm.
                fresh -= 1;
            } else if node.last_in_gossip != self.heartbeats {
                gossip.push(gossip_about(node, self.nodes.skew));
                self.nodes[index].last_in_gossip = self.heartbeats;
                fresh -= 1;
            }
        }
        if self.pfail_nodes > 0 {
            let failing =
                self.nodes.values().filter(|it| it.is(NodeFlags::PFAIL) && !it.in_handshake());
            gossip
                .extend(failing.take(self.pfail_nodes).map(|it| gossip_about(it, self.nodes.skew)));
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
            // If this were rounded up, the nodes could prolong each other's ban for ever.
            let ttl_s = until_ms.saturating_sub(now_ms) / 1000;
            extensions.extend((ttl_s > 0).then_some(Extension::Forgotten { node, ttl_s }));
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
    ) -> impl Iterator<Item = Action> + use<> {
        self.sent[kind as usize] += links.len() as u64;
        self.sent_bytes[kind as usize] += (links.len() * packet.len()) as u64;
        links.into_iter().map(move |link| Action::Send { link, kind, packet: packet.clone() })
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
fn gossip_about(node: &Node, skew: Skew) -> Gossip {
    Gossip {
        node: node.id,
        ping_sent_s: (skew.to_unix_ms(node.ping_sent_ms) / 1000) as u32,
        pong_received_s: (skew.to_unix_ms(node.pong_received_ms) / 1000) as u32,
        address: node.address.clone(),
        flags: node.flags & NodeFlags::ON_BUS,
    }
}
