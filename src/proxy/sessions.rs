//! The state that the proxy node keeps for each client whose requests it forwards.
//!
//! The *proxy node* is the one that holds the client's connection. [`crate`] explains
//! batches and links.

use clients::feed_wire::FeedPosition;
use clients::{Client, ClientId};
use cluster::NodeIndex;

use super::batch::{Batch, Target};
use super::links::LinkId;
use super::wire::RoleIncarnation;

/// Refers to a client. The token allows a fast lookup, and the ID detects a reused token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClientHandle {
    pub token: usize,
    pub id: ClientId,
}

impl ClientHandle {
    pub fn of(client: &Client) -> ClientHandle {
        ClientHandle { token: client.token, id: client.id }
    }
}

/// The forwarding state of one client. It is created on first use.
#[derive(Debug, Default)]
pub(super) struct Session {
    id: ClientId,
    /// The requests that are being forwarded. Empty between batches.
    pub batch: Batch,
    /// The client's exclusive links, which are closed when it disconnects.
    pub links: Vec<LinkId>,
    /// The exclusive link that holds the client's WATCH.
    pub watch: Option<LinkId>,
    pub writes: Writes,
    /// The end of the client's last published message.
    pub published: Option<FeedPosition>,
    /// The value of `published` when the client last waited for the feeds.
    pub delivered: Option<FeedPosition>,
    /// The sync with which the other nodes have learned that the client tracks keys.
    pub tracking_sync: Option<u64>,
    /// Whether the client's next request has already waited for other clients' subscriptions.
    pub has_awaited_subscribers: bool,
    /// Whether the client has closed its connection, or at least its sending side.
    pub is_abandoned: bool,
}

/// The nodes that have executed a client's writes, and that WAIT must therefore ask.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// Each node with its incarnation at the time of the write. A restart or a role change gives
    /// the node another incarnation.
    nodes: Vec<(NodeIndex, RoleIncarnation)>,
    /// Whether WAIT has been called since the last write. The list is cleared by the next write
    /// rather than by WAIT, so that WAIT can be repeated.
    is_awaited: bool,
}

impl Writes {
    /// Records a write. If the node is already listed, its earlier incarnation is kept, because the
    /// writes made under it may have been lost.
    #[inline]
    pub fn note(&mut self, node: NodeIndex, role_incarnation: RoleIncarnation) {
        if std::mem::take(&mut self.is_awaited) {
            self.nodes.clear();
        }
        if !self.nodes.iter().any(|&(known, _)| known == node) {
            self.nodes.push((node, role_incarnation));
        }
    }

    /// Returns the nodes that WAIT must ask.
    pub fn begin_wait(&mut self) -> Vec<Target> {
        self.is_awaited = true;
        self.nodes
            .iter()
            .map(|&(node, role_incarnation)| Target::Written(node, role_incarnation))
            .collect()
    }
}

/// All sessions, indexed by client token.
#[derive(Default)]
pub(super) struct Sessions(Vec<Option<Box<Session>>>);

impl Sessions {
    /// Returns `None` if the client is gone.
    #[inline]
    pub fn get(&mut self, handle: ClientHandle) -> Option<&mut Session> {
        self.0.get_mut(handle.token)?.as_deref_mut().filter(|session| session.id == handle.id)
    }

    /// Returns the client's session, creating it if necessary.
    #[inline]
    pub fn of(&mut self, client: &Client) -> &mut Session {
        if self.0.len() <= client.token {
            self.0.resize_with(client.token + 1, || None);
        }
        let new = || Box::new(Session { id: client.id, ..Session::default() });
        self.0[client.token].get_or_insert_with(new)
    }

    pub fn remove(&mut self, token: usize) -> Option<Box<Session>> {
        let session = self.0.get_mut(token)?.take();
        // Trim the unused entries at the end of the table.
        while self.0.pop_if(|last| last.is_none()).is_some() {}
        session
    }
}
