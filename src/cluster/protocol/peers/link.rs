//! Links of the cluster bus as the cluster sees them: the node at the other end, and the size of
//! the send buffer. The event loop owns the sockets and buffers.

use std::collections::BTreeMap;

use crate::protocol::NodeIndex;

/// The id of a link. Ids are not reused while the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// One connection of the bus.
#[derive(Clone, Debug, Default)]
pub struct BusLink {
    /// The node at the other end. If another node opened the link, this is None until a known node
    /// has sent a packet.
    pub node: Option<NodeIndex>,
    /// Whether the other node opened the link.
    pub inbound: bool,
    /// Whether the link can send packets. A link that this node opens is not connected at first.
    pub connected: bool,
    /// Whether the last packet on the link has shown that the other end runs redis-rust, and so
    /// understands our own packet kinds.
    pub takes_messages: bool,
    /// Whether the node for which this node has opened the link has answered on it.
    pub is_verified: bool,
    /// Whether this node has opened the link to a host name.
    pub is_by_name: bool,
    /// When the link was created.
    pub created_ms: u64,
    /// The address of the other end. Empty if not known. While this node connects, it is the
    /// address or the host name that this node has dialed.
    pub peer_ip: Box<str>,
    /// The address of this end, from which this node learns its own address. Empty if not known.
    pub local_ip: Box<str>,
    /// Bytes in the send buffer, as last reported by the event loop.
    pub queued_bytes: usize,
    /// Memory of the send buffer, as last reported by the event loop.
    pub allocated_bytes: usize,
    /// The last heartbeat that arrived during a busy script.
    pub postponed: Option<Box<[u8]>>,
}

/// The links with a node, by direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkDirection {
    /// The link that this node opened.
    To,
    /// The link that the other node opened.
    From,
    /// Both links.
    All,
}

/// All links of this node.
#[derive(Debug, Default)]
pub struct Links {
    by_id: BTreeMap<LinkId, BusLink>,
    /// The most recently assigned [`LinkId`].
    last: u64,
    /// Memory of the send buffers of all links.
    allocated_bytes: usize,
}

impl Links {
    pub fn insert(&mut self, link: BusLink) -> LinkId {
        self.last += 1;
        self.allocated_bytes += link.allocated_bytes;
        self.by_id.insert(LinkId(self.last), link);
        LinkId(self.last)
    }

    pub fn get(&self, id: LinkId) -> Option<&BusLink> {
        self.by_id.get(&id)
    }

    /// Like [`Links::get`], but the caller can change the link. Only [`Links::note_queue`] may
    /// change `allocated_bytes`, because it also updates the sum of all links.
    pub fn get_mut(&mut self, id: LinkId) -> Option<&mut BusLink> {
        self.by_id.get_mut(&id)
    }

    /// Notes the size of a link's send buffer.
    pub(super) fn note_queue(&mut self, id: LinkId, queued_bytes: usize, allocated_bytes: usize) {
        if let Some(link) = self.by_id.get_mut(&id) {
            self.allocated_bytes = self.allocated_bytes - link.allocated_bytes + allocated_bytes;
            link.queued_bytes = queued_bytes;
            link.allocated_bytes = allocated_bytes;
        }
    }

    pub(super) fn remove(&mut self, id: LinkId) -> Option<BusLink> {
        let link = self.by_id.remove(&id)?;
        self.allocated_bytes -= link.allocated_bytes;
        Some(link)
    }

    /// Memory of the send buffers of all links.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes
    }

    /// All links, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (LinkId, &BusLink)> {
        self.by_id.iter().map(|(&id, link)| (id, link))
    }

    #[cfg(testing)]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    #[cfg(testing)]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }
}
