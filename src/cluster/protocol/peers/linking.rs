//! Opens and closes the links of the bus, and takes the link events of the event loop.

use std::net::SocketAddr;

use base::limits::{BUS_UNKNOWN_LINK_BYTES_MAX, BUS_UNKNOWN_LINKS_MAX};

use super::sending::Queued;
use crate::protocol::wire::Heartbeat;
use crate::protocol::{
    Action, Ends, Link, LinkId, Node, NodeFlags, NodeIndex, Notice, Outbox, Peers, Settings, Todo,
};

/// The initial connect timeout is `1 / DIAL_PART` of the node timeout. It applies only to nodes
/// that have both an address and a host name to try.
const DIAL_PART: u64 = 8;

impl Peers {
    /// Adds a link that another node opened. If there are too many links without a known node,
    /// closes the oldest of them.
    pub fn link_accepted(&mut self, peer_ip: &str, local_ip: &str, now_ms: u64) -> LinkId {
        let unidentified =
            self.links.iter().filter(|(_, link)| link.inbound && link.node.is_none());
        let mut unidentified = unidentified.map(|(id, _)| id);
        let (oldest, others) = (unidentified.next(), unidentified.count());
        if let Some(oldest) = oldest
            && others + 1 >= BUS_UNKNOWN_LINKS_MAX
        {
            log::warn!("Too many cluster links of unknown nodes: closing the oldest one");
            self.close_link(oldest);
        }
        self.links.insert(Link {
            inbound: true,
            connected: true,
            created_ms: now_ms,
            peer_ip: peer_ip.into(),
            local_ip: local_ip.into(),
            ..Link::default()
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
        (known.peer_ip, known.local_ip) = (peer_ip.into(), local_ip.into());
        let Some(index) = known.node else {
            if !known.inbound {
                out.notify(Notice::ProbeConnected(link));
            }
            return;
        };
        (self.nodes[index].unreached, self.nodes[index].is_refusing) = (false, false);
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

    pub fn is_reachable(&self, node: &Node) -> bool {
        let link = node.link.and_then(|link| self.links.get(link));
        link.is_some_and(|link| link.connected) && !node.is(NodeFlags::FAILING)
    }

    /// Closes the links with a node (DEBUG CLUSTERLINK KILL).
    pub fn kill_links(&mut self, node: NodeIndex, ends: Ends) {
        let known = &self.nodes[node];
        let to = if ends == Ends::From { None } else { known.link };
        let from = if ends == Ends::To { None } else { known.inbound };
        [to, from].into_iter().flatten().for_each(|link| self.close_link(link));
    }

    /// Closes a link from this side.
    pub fn close_link(&mut self, link: LinkId) {
        if self.detach(link).is_some() {
            self.queue.push(Queued::Action(Action::Close(link)));
        }
    }

    fn detach(&mut self, id: LinkId) -> Option<Link> {
        let link = self.links.remove(id)?;
        if let Some(index) = link.node {
            let node = &mut self.nodes[index];
            let end = if link.inbound { &mut node.inbound } else { &mut node.link };
            if *end == Some(id) {
                *end = None;
            }
            // The node may come back as another program.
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

    /// Call this after a packet has arrived on `link`. A node that has opened a new link is running
    /// again, so a missing link to this node does not wait for the cron. Until then, votes and
    /// other messages for the node would be dropped.
    pub fn dial_back(&mut self, link: LinkId, now_ms: u64) {
        let Some(&Link { node: Some(index), inbound: true, created_ms, .. }) = self.links.get(link)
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

    /// Opens a link that carries only greetings, and so adds no node to any table.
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
        let link = self.links.insert(Link {
            node,
            is_by_name: host.parse::<std::net::IpAddr>().is_err(),
            created_ms: now_ms,
            peer_ip: host.clone(),
            ..Link::default()
        });
        self.queue.push(Queued::Action(Action::Connect { link, host, port }));
        link
    }

    /// Aborts a slow connection attempt if the node has both an address and a host name. The next
    /// attempt can switch between the two. This helps because connections to a removed container
    /// often hang. The time limit grows while the node is silent, because a TLS handshake may be
    /// slow. The limit does not apply to failing nodes, because a DNS lookup may be slow.
    pub(super) fn stop_slow_dialing(&mut self, index: NodeIndex, now_ms: u64, settings: &Settings) {
        let node = &self.nodes[index];
        let has_other_host = !node.hostname.is_empty() && !node.address.ip.is_empty();
        let silent_ms = match node.ping_sent_ms {
            0 => 0,
            sent_ms => now_ms.saturating_sub(sent_ms),
        };
        let max_ms = (settings.node_timeout_ms / DIAL_PART).max(silent_ms / 4);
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
        let dials_name = |link: &Link| !link.connected && link.peer_ip != node.address.ip;
        if node.link.and_then(|link| self.links.get(link)).is_some_and(dials_name) {
            self.kill_links(index, Ends::To);
        }
    }

    /// Closes links whose send buffer exceeds the limit (Redis:
    /// freeClusterLinkOnBufferLimitReached). Links without a known node have a small fixed limit.
    pub(super) fn close_full_links(&mut self, settings: &Settings) {
        let limit = match settings.link_send_buffer_bytes_max {
            0 => usize::MAX,
            limit => limit,
        };
        let full = |link: &Link| {
            let bytes = link.queued_bytes.max(link.allocated_bytes);
            let is_flooded = link.node.is_none() && link.queued_bytes > BUS_UNKNOWN_LINK_BYTES_MAX;
            bytes > limit || is_flooded
        };
        let full: Vec<LinkId> =
            self.links.iter().filter(|(_, link)| full(link)).map(|(id, _)| id).collect();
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

    /// Keeps a heartbeat that has arrived during a busy script. Only the last one of a link counts.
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
