//! Opens and closes bus links, and handles link events from the event loop.
//!
//! Two nodes normally have two links, one opened by each. [`Peers`] only keeps their state: it
//! queues [`ClusterAction`]s, and the event loop does the I/O and reports back. To *dial* is to
//! open an outgoing link, to either a node's IP address or its announced host name.

use std::net::SocketAddr;

use base::limits::{BUS_UNKNOWN_LINK_BYTES_MAX, BUS_UNKNOWN_LINKS_MAX};

use super::sending::Queued;
use crate::protocol::wire::Heartbeat;
use crate::protocol::{
    AutopilotNotice, BusLink, ClusterAction, ClusterNode, ClusterSettings, LinkDirection, LinkId,
    NodeFlags, NodeIndex, Outbox, Peers, Todo,
};

/// The initial connect timeout is the node timeout divided by this. It applies only to nodes that
/// have both an address and a host name to try.
const DIAL_TIMEOUT_DIVISOR: u64 = 8;

impl Peers {
    /// Adds a link that another node opened. If there are too many links without a known node,
    /// closes the oldest of them.
    pub fn link_accepted(&mut self, peer_ip: &str, local_ip: &str, now_ms: u64) -> LinkId {
        let unidentified =
            self.links.iter().filter(|(_, link)| link.inbound && link.node.is_none());
        let mut unidentified = unidentified.map(|(id, _)| id);
        let oldest = unidentified.next();
        let newer_count = unidentified.count();
        if let Some(oldest) = oldest
            && newer_count + 1 >= BUS_UNKNOWN_LINKS_MAX
        {
            log::warn!("Too many cluster links of unknown nodes: closing the oldest one");
            self.close_link(oldest);
        }

        self.links.insert(BusLink {
            inbound: true,
            connected: true,
            created_ms: now_ms,
            peer_ip: peer_ip.into(),
            local_ip: local_ip.into(),
            ..BusLink::default()
        })
    }

    /// Completes a link that this node opened. Sends a ping at once, because the time for
    /// connecting already counts as time without an answer (Redis: clusterLinkConnectHandler).
    pub fn on_connected(
        &mut self,
        link: LinkId,
        peer_ip: &str,
        local_ip: &str,
        now_ms: u64,
        out: &mut Outbox,
    ) {
        let Some(known) = self.links.get_mut(link) else { return };
        known.connected = true;
        known.peer_ip = peer_ip.into();
        known.local_ip = local_ip.into();
        let Some(index) = known.node else {
            if !known.inbound {
                out.notify(AutopilotNotice::ProbeConnected(link));
            }
            return;
        };

        self.nodes[index].unreached = false;
        self.nodes[index].is_refusing = false;
        let meet = self.nodes[index].is(NodeFlags::MEET);
        let kind = if meet { Heartbeat::Meet } else { Heartbeat::Ping };
        self.send_heartbeat(link, kind, now_ms);
    }

    /// Call this before [`Peers::link_closed`] if a link could not be connected.
    pub fn link_failed(&mut self, link: LinkId, is_refused: bool) {
        if let Some(index) = self.links.get(link).and_then(|link| link.node) {
            self.nodes[index].is_refusing = is_refused;
        }
    }

    /// Removes a link that broke or could not be connected.
    pub fn link_closed(&mut self, link: LinkId) {
        let Some(closed) = self.detach(link) else { return };
        if !closed.inbound
            && !closed.connected
            && let Some(index) = closed.node
        {
            self.nodes[index].note_ping(closed.created_ms);
        }
    }

    /// Whether a node that has completed its handshake is at the other end of a link.
    pub fn knows_peer(&self, link: LinkId) -> bool {
        let node = self.links.get(link).and_then(|link| link.node);
        node.is_some_and(|node| !self.nodes[node].in_handshake())
    }

    pub fn note_link_queue(&mut self, link: LinkId, queued_bytes: usize, allocated_bytes: usize) {
        self.links.note_queue(link, queued_bytes, allocated_bytes);
    }

    /// Whether the outgoing link to `node` is connected, and the node is neither PFAIL nor FAIL.
    pub fn is_reachable(&self, node: &ClusterNode) -> bool {
        let link = node.link.and_then(|link| self.links.get(link));
        link.is_some_and(|link| link.connected) && !node.is(NodeFlags::FAILING)
    }

    /// Closes the links with a node (DEBUG CLUSTERLINK KILL).
    pub fn kill_links(&mut self, node: NodeIndex, direction: LinkDirection) {
        let known = &self.nodes[node];
        let to = if direction == LinkDirection::From { None } else { known.link };
        let from = if direction == LinkDirection::To { None } else { known.inbound };
        for link in [to, from].into_iter().flatten() {
            self.close_link(link);
        }
    }

    /// Closes a link from this side.
    pub fn close_link(&mut self, link: LinkId) {
        if self.detach(link).is_some() {
            self.queue.push(Queued::Action(ClusterAction::Close(link)));
        }
    }

    /// Removes a link from the table and from its node, without asking the event loop to close it.
    fn detach(&mut self, id: LinkId) -> Option<BusLink> {
        let link = self.links.remove(id)?;
        if let Some(index) = link.node {
            let node = &mut self.nodes[index];
            let node_link = if link.inbound { &mut node.inbound } else { &mut node.link };
            if *node_link == Some(id) {
                *node_link = None;
            }
            // The node may come back running different software.
            node.knows_client_extensions &= node.link.or(node.inbound).is_some();
        }
        Some(link)
    }

    /// Assigns a link to the node that opened it. An older link from the same node is closed,
    /// because it is most likely dead (Redis: setClusterNodeToInboundClusterLink).
    pub(super) fn adopt_inbound(&mut self, link: LinkId, node: NodeIndex) {
        if let Some(old) = self.nodes[node].inbound {
            self.close_link(old);
        }
        if let Some(known) = self.links.get_mut(link) {
            known.node = Some(node);
            self.nodes[node].inbound = Some(link);
        }
    }

    /// Call this after a packet has arrived on `link`. A node that opens a new link is running
    /// again, so if there is no outgoing link to it, reconnect now instead of waiting for the cron.
    /// Until then, votes and other messages for it would be dropped.
    pub fn dial_back(&mut self, link: LinkId, now_ms: u64) {
        let Some(&BusLink { node: Some(index), inbound: true, created_ms, .. }) =
            self.links.get(link)
        else {
            return;
        };
        let node = &self.nodes[index];
        if node.link.is_none() && node.dialed_ms <= created_ms && !node.is(NodeFlags::NOADDR) {
            self.connect(index, now_ms);
        }
    }

    /// Asks the event loop to open a link to a node.
    pub fn connect(&mut self, index: NodeIndex, now_ms: u64) {
        if self.disabled.reconnection {
            return;
        }
        let node = &mut self.nodes[index];
        let port = node.address.bus_port;
        let host: Box<str> = match node.host_to_dial(now_ms) {
            Some(host) if port != 0 => host.into(),
            _ => return node.note_ping(now_ms),
        };

        node.dialed_ms = now_ms;
        node.unreached = true;
        if host.parse::<std::net::IpAddr>().is_err() {
            node.named_ms = now_ms;
        }
        self.nodes[index].link = Some(self.open_link(Some(index), host, port, now_ms));
    }

    /// Opens a *probe*: a link to an address of `cluster-seeds` on which the two autopilots
    /// describe their nodes to each other. Neither end adds the other to its node table.
    pub fn open_probe(&mut self, address: SocketAddr, now_ms: u64) -> LinkId {
        self.open_link(None, address.ip().to_string().into(), address.port(), now_ms)
    }

    fn open_link(
        &mut self,
        node: Option<NodeIndex>,
        host: Box<str>,
        port: u16,
        now_ms: u64,
    ) -> LinkId {
        let link = self.links.insert(BusLink {
            node,
            is_by_name: host.parse::<std::net::IpAddr>().is_err(),
            created_ms: now_ms,
            peer_ip: host.clone(),
            ..BusLink::default()
        });
        self.queue.push(Queued::Action(ClusterAction::Connect { link, host, port }));
        link
    }

    /// Aborts a slow connection attempt if the node has both an address and a host name, so that
    /// the next attempt can try the other one. Connections to a removed container often hang.
    ///
    /// The timeout grows while the node is silent, to allow for a slow TLS handshake. It does not
    /// apply to failing nodes, to allow for a slow DNS lookup.
    pub(super) fn stop_slow_dialing(
        &mut self,
        index: NodeIndex,
        now_ms: u64,
        settings: &ClusterSettings,
    ) {
        let node = &self.nodes[index];
        let has_other_host = !node.hostname.is_empty() && !node.address.ip.is_empty();
        let silent_ms = match node.ping_sent_ms {
            0 => 0,
            sent_ms => now_ms.saturating_sub(sent_ms),
        };
        let max_ms = (settings.node_timeout_ms / DIAL_TIMEOUT_DIVISOR).max(silent_ms / 4);
        if !has_other_host || node.is(NodeFlags::FAILING) {
            return;
        }

        let Some(id) = node.link else { return };
        let Some(link) = self.links.get(id) else { return };
        let began_ms = link.created_ms;
        if !link.connected && now_ms.saturating_sub(began_ms) > max_ms {
            self.close_link(id);
            self.nodes[index].note_ping(began_ms);
        }
    }

    /// Closes a link that is still connecting to a node's host name, because the node works at its
    /// known address. The host name may be meant only for clients, and the attempt could hang for
    /// minutes.
    pub(super) fn stop_dialing_name(&mut self, index: NodeIndex) {
        let node = &self.nodes[index];
        let dials_name = |link: &BusLink| !link.connected && link.peer_ip != node.address.ip;
        if node.link.and_then(|link| self.links.get(link)).is_some_and(dials_name) {
            self.kill_links(index, LinkDirection::To);
        }
    }

    /// Closes links whose send buffer exceeds the limit (Redis:
    /// freeClusterLinkOnBufferLimitReached). Links without a known node have a small fixed limit.
    pub(super) fn close_full_links(&mut self, settings: &ClusterSettings) {
        let limit = match settings.link_send_buffer_bytes_max {
            0 => usize::MAX,
            limit => limit,
        };
        let is_full = |link: &BusLink| {
            let bytes = link.queued_bytes.max(link.allocated_bytes);
            let is_flooded = link.node.is_none() && link.queued_bytes > BUS_UNKNOWN_LINK_BYTES_MAX;
            bytes > limit || is_flooded
        };
        let full: Vec<LinkId> =
            self.links.iter().filter(|(_, link)| is_full(link)).map(|(id, _)| id).collect();

        for id in full {
            if let Some(link) = self.links.get(id) {
                let node = link.node.and_then(|index| self.nodes.get(index));
                log::warn!(
                    "Closing cluster link ({} node {}, {} bytes): it exceeds its send buffer limit",
                    if link.inbound { "from" } else { "to" },
                    node.map_or("", |node| node.id.as_str()),
                    link.queued_bytes.max(link.allocated_bytes),
                );
            }
            self.close_link(id);
            self.stats.link_buffer_limit_exceeded += 1;
        }
    }

    /// Stores a heartbeat that arrived during a busy script. Only the latest one per link is kept.
    pub fn postpone(&mut self, link: LinkId, packet: &[u8], out: &mut Outbox) {
        if let Some(link) = self.links.get_mut(link) {
            link.postponed = Some(packet.into());
            out.mark(Todo::POSTPONED);
        }
    }

    /// Removes and returns the heartbeats of [`Peers::postpone`].
    pub(crate) fn take_postponed(&mut self) -> Vec<(LinkId, Box<[u8]>)> {
        let links: Vec<LinkId> = self.links.iter().map(|(id, _)| id).collect();
        let take = |id| Some((id, self.links.get_mut(id)?.postponed.take()?));
        links.into_iter().filter_map(take).collect()
    }
}
