//! Processes incoming packets: checks the packet, finds its sender, applies the header, and handles
//! the body. Called by the event loop for every packet (Redis: clusterProcessPacket). If the sender
//! is unknown, only heartbeats are processed, because handshakes need them.

use super::node::Program;
use super::wire::{Body, Extension, Extra, Gossip, Header, Heartbeat, Malformed, Packet, decode};
use super::{Action, Address, Cluster, Env, ForClients, LinkId, NodeFlags, NodeIndex, Todo};

/// A heartbeat with its link and its sender.
struct Received<'a> {
    link: LinkId,
    /// The sender, if it is a known node other than this one.
    sender: Option<NodeIndex>,
    kind: Heartbeat,
    header: &'a Header,
    gossip: &'a [Gossip],
    extensions: &'a [Extension],
}

/// What a heartbeat proves about the link on which it has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    /// This node has opened the link, and has reached the node that it wanted.
    Dialed(NodeIndex),
    /// The sender has opened the link, or a handshake has found a known node.
    Other,
    /// The wrong node answers. The heartbeat must be ignored.
    Wrong,
}

impl Cluster {
    /// Handles one complete packet. A malformed packet is counted and ignored. If packet boundaries
    /// are lost, the link is closed.
    pub fn receive(&mut self, link: LinkId, packet: &[u8], env: Env) {
        if self.links.get(link).is_none() {
            return;
        }
        let Packet { header, body } = match decode(packet) {
            Ok(packet) => packet,
            Err(reason) => return self.refuse(link, reason),
        };
        self.stats.received[body.kind() as usize] += 1;
        self.stats.received_bytes[body.kind() as usize] += packet.len() as u64;
        let Some(bounds) = self.bounds_of(&header, &body, env.now_ms) else {
            return self.refuse(link, Malformed::Value);
        };
        self.update_offset(env);
        if let Body::Greeting(text) = body {
            return self.on_greeting(link, &header, text, env.now_ms);
        }
        if self.refuses_sender(link, &header, env.now_ms)
            || !self.admits_packet(link, &header, &body, env)
        {
            return;
        }
        let sender = self.identify(link, &header, &body);
        self.note_program(link, &header);
        if let Some(sender) = sender {
            self.process_header(sender, &header, env.now_ms);
            self.keep_up_with(bounds);
            self.note_known_extensions(sender, link, &header, env.now_ms);
        }
        if let Body::Heartbeat { kind, gossip, extensions } = &body {
            let (kind, header) = (*kind, &header);
            return self
                .on_heartbeat(Received { link, sender, kind, header, gossip, extensions }, env);
        }
        match (sender, body) {
            (Some(sender), body) => self.on_message(sender, &header, body, env),
            (None, Body::Fail(about)) => {
                log::info!("Ignoring FAIL of unknown node {} about {about}", header.sender);
            }
            (None, _) => {}
        }
    }

    /// Handles a packet that arrives during a busy script. The role and the slots of this node must
    /// not change inside a script. So the node only shows that it is alive, and delivers messages.
    /// The last heartbeat of each link waits for [`Cluster::before_sleep`]. Other packets are
    /// dropped, because their senders repeat them or time out.
    pub fn receive_while_busy(&mut self, link: LinkId, packet: &[u8], env: Env) {
        match decode(packet) {
            Ok(Packet { header, body: body @ Body::Heartbeat { kind, .. } }) => {
                if self.refuses_sender(link, &header, env.now_ms) {
                    return;
                }
                if let Some(sender) = self.identify(link, &header, &body) {
                    self.nodes[sender].data_received_ms = env.now_ms;
                }
                if kind == Heartbeat::Ping {
                    self.send_heartbeat(link, Heartbeat::Pong, env.now_ms);
                }
                if let Some(link) = self.links.get_mut(link) {
                    link.postponed = Some(packet.into());
                    self.mark(Todo::POSTPONED);
                }
            }
            Ok(Packet { body: Body::Publish { .. }, .. }) | Err(_) => {
                self.receive(link, packet, env)
            }
            Ok(_) => {}
        }
    }

    /// Processes the heartbeats that [`Cluster::receive_while_busy`] has kept.
    #[cold]
    pub(super) fn receive_postponed(&mut self, env: Env) {
        self.todo.remove(Todo::POSTPONED);
        let links: Vec<LinkId> = self.links.iter().map(|(id, _)| id).collect();
        for link in links {
            if let Some(packet) = self.links.get_mut(link).and_then(|link| link.postponed.take()) {
                self.receive(link, &packet, env);
            }
        }
    }

    fn refuse(&mut self, link: LinkId, reason: Malformed) {
        self.stats.malformed += 1;
        let peer = self.links.get(link).map(|link| link.peer_ip.clone()).unwrap_or_default();
        match reason {
            // Harmless: newer versions may send packets that this version does not know.
            Malformed::Version(_) | Malformed::UnknownKind(_) => {
                log::debug!("Ignoring a cluster packet from {peer}: {reason}");
            }
            Malformed::Signature => {
                log::warn!("Closing the cluster link with {peer}: {reason}");
                self.close_link(link);
            }
            _ => log::warn!("Dropping a malformed cluster packet from {peer}: {reason}"),
        }
    }

    /// Finds the sender of a packet (Redis: getNodeFromLinkAndMsg). Returns `None` if the sender is
    /// unknown or in handshake, if the link belongs to another node, or if the packet has this
    /// node's own id.
    fn identify(&mut self, link: LinkId, header: &Header, body: &Body) -> Option<NodeIndex> {
        let peer = self.links.get(link)?.node;
        if let Some(node) = peer.filter(|&node| !self.nodes[node].in_handshake()) {
            return (self.nodes[node].id == header.sender).then_some(node);
        }
        let sender = self.nodes.find(&header.sender)?;
        if self.nodes[sender].is(NodeFlags::MYSELF | NodeFlags::HANDSHAKE) {
            return None;
        }
        // A sender that knows this node closes the link of its MEET at once. If that link replaced
        // the lasting one, two nodes with seeds could miss and meet each other for ever.
        let is_meet = matches!(body, Body::Heartbeat { kind: Heartbeat::Meet, .. });
        let is_passing = is_meet && self.nodes[sender].inbound.is_some();
        // Only links that another node opened have no node at first.
        if peer.is_none() && !is_passing {
            self.adopt_inbound(link, sender);
        }
        Some(sender)
    }

    fn note_program(&mut self, link: LinkId, header: &Header) {
        let Some(link) = self.links.get_mut(link) else { return };
        if !std::mem::replace(&mut link.is_ours, header.extra.is_some()) && link.is_ours {
            // A status may wait for this link.
            self.mark(Todo::SHARD);
        }
    }

    /// The first heartbeat to a node lacks the addresses for clients, because the node might run
    /// Redis. So they follow as soon as its program is known.
    fn note_known_extensions(
        &mut self,
        sender: NodeIndex,
        link: LinkId,
        header: &Header,
        now_ms: u64,
    ) {
        let knows = header.knows_client_extensions();
        let knew = std::mem::replace(&mut self.nodes[sender].knows_client_extensions, knows);
        if knows && !knew && self.me().for_clients != ForClients::default() {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// Applies the current epoch and the replication offset of a known sender.
    fn process_header(&mut self, sender: NodeIndex, header: &Header, now_ms: u64) {
        self.current_epoch = self.current_epoch.max(header.current_epoch);
        let node = &mut self.nodes[sender];
        (node.data_received_ms, node.replaced_by) = (now_ms, None);
        node.is_at_first_place = header.extra.is_some_and(|extra| extra.is_at_first_place);
        node.program = match header.extra {
            Some(Extra { has_members, .. }) => Program::Ours { has_members },
            None => Program::Other,
        };
        node.replication_offset = header.offset;
        node.replication_offset_ms = now_ms;
        self.note_paused_offset(sender, header);
        if self.run.election.is_some() {
            // The packet may have the offset of another replica.
            self.mark(Todo::FAILOVER);
        }
    }

    /// Applies the config epoch of a known sender. Called only for heartbeats, because their slots
    /// are processed right after it. Redis also takes the epoch from other packets, but ignores
    /// their slots. Until the next heartbeat, Redis sends other nodes the sender's old slots with
    /// the new epoch. As a result, two nodes may each believe forever that the other owns a slot.
    fn process_config_epoch(&mut self, sender: NodeIndex, header: &Header) {
        let node = &mut self.nodes[sender];
        if header.config_epoch > node.config_epoch {
            node.config_epoch = header.config_epoch;
            self.mark(Todo::SAVE | Todo::FSYNC);
        }
    }

    fn on_message(&mut self, sender: NodeIndex, header: &Header, body: Body<'_>, env: Env) {
        match body {
            Body::Heartbeat { .. } | Body::Greeting(_) => {}
            Body::Fail(about) => self.on_fail(sender, about, env.now_ms),
            Body::Publish { sharded, channel, message } => self.actions.push(Action::Deliver {
                sharded,
                channel: channel.into(),
                message: message.into(),
            }),
            Body::AuthRequest => {
                self.note_rival_election(header, env.now_ms);
                self.on_auth_request(sender, header, env);
            }
            Body::AuthAck => self.on_vote(sender, header.current_epoch),
            Body::Update { node, config_epoch, slots } => {
                if let Some(about) = self.nodes.find(&node) {
                    self.on_update(about, config_epoch, header.extra, &slots, env);
                }
            }
            Body::MfStart => self.on_manual_start(sender, env),
            Body::Shard(text) => self.on_shard_packet(sender, header, text, env),
            Body::Autopilot(text) => self.on_autopilot_packet(header, text, env.now_ms),
            Body::Module => log::debug!("Ignoring a module's message of {}", header.sender),
        }
    }

    fn on_heartbeat(&mut self, arrived: Received<'_>, env: Env) {
        let Received { link, sender, kind, header, .. } = arrived;
        if kind != Heartbeat::Pong {
            self.learn_my_ip(link, kind);
            if sender.is_none() && kind == Heartbeat::Meet && header.sender != self.me().id {
                self.on_meet(link, header, env.now_ms);
                // An administrator has requested this MEET, so its gossip is trusted.
                self.process_gossip(None, arrived.gossip, env.now_ms);
            }
            self.send_heartbeat(link, Heartbeat::Pong, env.now_ms);
        }
        let peer = self.verify_peer(link, sender, header);
        if peer == Peer::Wrong {
            return;
        }
        if let Peer::Dialed(node) = peer {
            self.nodes[node].run = header.extra.map(|extra| extra.run);
            self.links.get_mut(link).into_iter().for_each(|link| link.is_verified = true);
        }
        if let Some(sender) = sender {
            let announced = header.flags.contains(NodeFlags::NOFAILOVER);
            self.nodes[sender].flags.set(NodeFlags::NOFAILOVER, announced);
            if kind == Heartbeat::Ping && self.update_address(sender, link, header) {
                // After a restart, the address may be the only known way to reach the node.
                self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE);
            }
        }
        if let (Peer::Dialed(node), Heartbeat::Pong) = (peer, kind) {
            self.process_answer(node, header);
            self.note_pong(node, env.now_ms);
        }
        let Some(sender) = sender else { return };
        let is_shard =
            |it: &Extension| if let Extension::Shard(id) = it { Some(*id) } else { None };
        let shard =
            arrived.extensions.iter().find_map(is_shard).unwrap_or(self.nodes[sender].shard);
        let is_current = self.process_term(sender, header, shard, env);
        if is_current {
            self.process_role_and_slots(sender, header, env);
        }
        self.process_gossip(Some(sender), arrived.gossip, env.now_ms);
        self.process_extensions(sender, arrived.extensions, env.now_ms);
        self.note_shared_place(sender);
        if is_current {
            self.step_down_if_replaced(sender, env);
        }
        let me = self.me().id;
        let forgets_me =
            |it: &Extension| matches!(*it, Extension::Forgotten { node, .. } if node == me);
        if arrived.extensions.iter().any(forgets_me) {
            self.on_forgotten(env);
        }
    }

    fn process_role_and_slots(&mut self, sender: NodeIndex, header: &Header, env: Env) {
        self.process_config_epoch(sender, header);
        self.process_role(sender, header);
        self.process_claims(sender, header, env);
        self.replace_demoted_primary();
        if self.has_lease(env.boot_ms)
            && self.nodes[sender].is_primary()
            && header.config_epoch == self.me().config_epoch
        {
            self.resolve_epoch_collision(sender);
        }
    }

    /// Learns this node's own address from the address at which a heartbeat arrives. A MEET is sent
    /// to the address that the administrator typed, so that address is always adopted. The
    /// destination of a ping is adopted if this node has no address yet, or if no peer uses the old
    /// address any more. In the second case this node has moved to another machine. Redis sends
    /// clients the old address until the next MEET.
    fn learn_my_ip(&mut self, link: LinkId, kind: Heartbeat) {
        if self.settings.announce_ip.is_some() {
            return;
        }
        let Some(arrived) = self.links.get(link) else { return };
        let mine = &self.me().address.ip;
        let in_use = || {
            let members = self.links.iter().filter(|(_, link)| link.inbound && link.node.is_some());
            members.into_iter().any(|(_, link)| link.local_ip == *mine)
        };
        let counts = kind == Heartbeat::Meet
            || mine.is_empty()
            || arrived.node.is_some() && arrived.local_ip != *mine && !in_use();
        if !counts {
            return;
        }
        let ip = arrived.local_ip.clone();
        if !ip.is_empty() && self.me().address.ip != ip {
            log::info!("IP address for this node updated to {ip}");
            self.me_mut().address.ip = ip;
            self.mark(Todo::SAVE);
        }
    }

    /// Checks that the expected node is at the other end of a link that this node has opened, and
    /// completes a handshake. The link may be closed afterwards.
    fn verify_peer(&mut self, link: LinkId, sender: Option<NodeIndex>, header: &Header) -> Peer {
        let Some(known) = self.links.get(link) else { return Peer::Wrong };
        if known.inbound {
            return Peer::Other;
        }
        let Some(index) = known.node else { return Peer::Other };
        if self.nodes[index].in_handshake() {
            return match self.end_handshake(index, sender, link, header) {
                true => Peer::Dialed(index),
                // The header has counted as a sign of life, so the role in it must count, too.
                false if sender.is_some() => Peer::Other,
                false => Peer::Wrong,
            };
        }
        if sender == Some(index) {
            return Peer::Dialed(index);
        }
        log::debug!("{} answers at {}, not {}", header.sender, known.peer_ip, self.nodes[index].id);
        // A host name may resolve to the right node again after the DNS is updated.
        if !known.is_by_name {
            self.forget_address(index);
        }
        self.close_link(link);
        Peer::Wrong
    }

    /// Another node has answered at the address of the node `index`.
    fn forget_address(&mut self, index: NodeIndex) {
        let node = &mut self.nodes[index];
        node.flags |= NodeFlags::NOADDR;
        // The node may be found by its host name, most likely at the same port.
        let nowhere = Address { bus_port: node.address.bus_port, ..Address::default() };
        node.lost_ip = std::mem::replace(&mut node.address, nowhere).ip;
        self.mark(Todo::SAVE);
    }

    /// Updates the address of the sender if it has changed, and closes the link to the old address.
    /// Returns whether the address has changed (Redis: nodeUpdateAddressIfNeeded).
    pub(super) fn update_address(
        &mut self,
        sender: NodeIndex,
        link: LinkId,
        header: &Header,
    ) -> bool {
        // A packet on the link that this node opened to the known address contains no new address.
        if self.nodes[sender].link == Some(link) {
            return false;
        }
        let Some(address) = self.address_of_sender(link, header) else { return false };
        if self.nodes[sender].address == address {
            self.stop_dialing_name(sender);
            return false;
        }
        let node = &mut self.nodes[sender];
        let (id, name) = (node.id, &node.human_name);
        log::info!("Address updated for node {id} ({name}), now {}:{}", address.ip, address.port);
        node.address = address;
        node.flags.remove(NodeFlags::NOADDR);
        if let Some(old) = node.link {
            self.close_link(old);
        }
        true
    }
}
