//! What the entry keeps for each client of the standalone port.

use cluster::NodeIndex;

use super::links::LinkId;
use super::round::{Round, Target};
use super::wire::Tenure;
use crate::clients::{Client, ClientId};

/// Names a client. The token finds it quickly, and the ID shows whether it is still the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub token: usize,
    pub id: ClientId,
}

impl Ticket {
    pub fn of(client: &Client) -> Ticket {
        Ticket { token: client.token, id: client.id }
    }
}

#[derive(Debug, Default)]
pub(super) struct Session {
    id: ClientId,
    pub round: Round,
    /// The links that only this client uses. They close with the client.
    pub links: Vec<LinkId>,
    /// The one of them that watches keys.
    pub watch: Option<LinkId>,
    pub writes: Writes,
}

/// The nodes that have run writes of a client, for WAIT.
#[derive(Debug, Default)]
pub(super) struct Writes {
    nodes: Vec<(NodeIndex, Tenure)>,
    /// Whether a WAIT has followed the last write. The list stays for a repeated WAIT.
    is_awaited: bool,
}

impl Writes {
    /// An earlier tenure of the node stays in the list, because its writes may be lost.
    #[inline]
    pub fn note(&mut self, node: NodeIndex, tenure: Tenure) {
        if std::mem::take(&mut self.is_awaited) {
            self.nodes.clear();
        }
        if !self.nodes.iter().any(|&(known, _)| known == node) {
            self.nodes.push((node, tenure));
        }
    }

    pub fn begin_wait(&mut self) -> Vec<Target> {
        self.is_awaited = true;
        self.nodes.iter().map(|&(node, tenure)| Target::Written(node, tenure)).collect()
    }
}

/// The index is the client's token.
#[derive(Default)]
pub(super) struct Sessions(Vec<Option<Box<Session>>>);

impl Sessions {
    /// Returns `None` if the client is gone.
    #[inline]
    pub fn get(&mut self, ticket: Ticket) -> Option<&mut Session> {
        self.0.get_mut(ticket.token)?.as_deref_mut().filter(|session| session.id == ticket.id)
    }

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
        while self.0.pop_if(|last| last.is_none()).is_some() {}
        session
    }
}
