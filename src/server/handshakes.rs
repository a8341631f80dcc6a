//! TLS handshakes with clients, and with the primary of a replica. A connection becomes a client
//! only after its handshake. The number of handshakes and the time of each handshake are limited.

use std::collections::VecDeque;
use std::io;

use slab::Slab;

use super::Node;
use super::listeners::Accepted;
use super::tokens::Source;
use crate::base::limits::{TLS_HANDSHAKE_MS, TLS_HANDSHAKE_SLICE_US, TLS_HANDSHAKES_MAX};
use crate::clients::strangers::{Rank, Stranger};
use crate::io::budget::Slice;
use crate::io::net::socket::Socket;

/// The handshakes that are not complete.
#[derive(Default)]
pub struct Handshakes {
    open: Slab<Handshake>,
    /// Handshakes whose socket has had an event.
    ready: VecDeque<usize>,
}

struct Handshake {
    peer: Accepted,
    purpose: Purpose,
    since_ms: u64,
    /// The place among the strangers, if the peer is a client.
    stranger: Option<Rank>,
}

/// The use of a connection after its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The peer is a client.
    Client,
    /// The peer is the primary of this node.
    Primary {
        /// The number of the attempt to connect.
        attempt: u64,
    },
}

impl Handshakes {
    /// Whether a handshake can go on without a new event.
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The number of handshakes.
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// The memory of the table of handshakes, in bytes.
    pub fn table_bytes(&self) -> usize {
        self.open.capacity() * size_of::<Handshake>() + self.ready.capacity() * size_of::<usize>()
    }

    /// Remembers that the socket of a handshake has had an event.
    pub fn note_event(&mut self, slot: usize) {
        if self.open.contains(slot) && !self.ready.contains(&slot) {
            self.ready.push_back(slot);
        }
    }
}

impl Node {
    /// Starts the handshake of an accepted connection.
    pub(crate) fn accept_tls(&mut self, mut peer: Accepted) {
        let secured = match (peer.socket, self.certificates.tls.accept()) {
            (Socket::Tcp(stream), Ok(session)) => Ok(Socket::with_tls(stream, session)),
            (_, Ok(_)) => Err(io::ErrorKind::Unsupported.into()),
            (_, Err(error)) => Err(error),
        };
        match secured {
            Ok(socket) => peer.socket = socket,
            Err(error) => return log::warn!("Error accepting a TLS client: {error}"),
        }
        self.begin_tls(peer, Purpose::Client);
    }

    /// Starts a handshake. If there are too many handshakes, the oldest one ends.
    pub(crate) fn begin_tls(&mut self, peer: Accepted, purpose: Purpose) {
        if self.handshakes.len() >= TLS_HANDSHAKES_MAX {
            self.end_oldest_handshake();
        }
        let since_ms = self.core.now.ms();
        let slot =
            self.handshakes.open.insert(Handshake { peer, purpose, since_ms, stranger: None });
        let socket = &mut self.handshakes.open[slot].peer.socket;
        let token = Source::Handshake(slot).token();
        if let Err(error) = socket.register(&self.registry, token) {
            log::warn!("Error registering the socket of a new client: {error}");
            self.fail_handshake(slot);
        }
        self.charge_handshake(slot);
    }

    /// Counts the memory of a handshake with a client for the budget of strangers.
    fn charge_handshake(&mut self, slot: usize) {
        let open = self.handshakes.open.get_mut(slot);
        let Some(open) = open.filter(|open| open.purpose == Purpose::Client) else { return };
        let mut cost = open.peer.socket.cost();
        cost.fixed += self.core.socket_state_bytes();
        self.core.strangers.charge(&mut open.stranger, Stranger::Handshake(slot), cost);
        self.limit_strangers();
    }

    /// Ends the oldest handshake with a client.
    fn end_oldest_handshake(&mut self) {
        let open = self.handshakes.open.iter();
        let clients = open.filter(|(_, open)| open.purpose == Purpose::Client);
        let oldest = clients.min_by_key(|(_, open)| open.since_ms).map(|(slot, _)| slot);
        oldest.into_iter().for_each(|slot| self.fail_handshake(slot));
    }

    /// Continues handshakes for a limited time, because their signatures take long.
    pub(crate) fn serve_handshakes(&mut self) {
        if self.handshakes.ready.is_empty() {
            return;
        }
        let slice = Slice::begin(TLS_HANDSHAKE_SLICE_US);
        while let Some(slot) = self.handshakes.ready.pop_front() {
            self.continue_handshake(slot);
            if slice.is_over() {
                return;
            }
        }
    }

    fn continue_handshake(&mut self, slot: usize) {
        let Some(open) = self.handshakes.open.get_mut(slot) else { return };
        match open.peer.socket.is_ready() {
            Ok(false) => self.charge_handshake(slot),
            Ok(true) => match self.end_handshake(slot) {
                Some((peer, Purpose::Client)) => self.admit_peer(peer),
                Some((peer, Purpose::Primary { attempt })) => {
                    self.end_tls_with_primary(attempt, Some(peer));
                }
                None => {}
            },
            Err(error) => {
                match open.purpose {
                    Purpose::Client => log::debug!("Error accepting a client connection: {error}"),
                    Purpose::Primary { .. } => {
                        log::warn!("Error condition on socket for SYNC: {error}");
                    }
                }
                self.fail_handshake(slot);
            }
        }
    }

    /// Ends a handshake and closes its connection.
    pub(crate) fn fail_handshake(&mut self, slot: usize) {
        if let Some((_, Purpose::Primary { attempt })) = self.end_handshake(slot) {
            self.end_tls_with_primary(attempt, None);
        }
    }

    fn end_handshake(&mut self, slot: usize) -> Option<(Accepted, Purpose)> {
        let Handshake { mut peer, purpose, mut stranger, .. } =
            self.handshakes.open.try_remove(slot)?;
        self.core.strangers.release(&mut stranger);
        self.handshakes.ready.retain(|other| *other != slot);
        // If this fails, closing the file descriptor removes the registration.
        let _ = peer.socket.deregister(&self.registry);
        Some((peer, purpose))
    }

    /// Ends handshakes that take too long.
    pub(crate) fn time_out_handshakes(&mut self) {
        let now_ms = self.core.now.ms();
        let late = |open: &Handshake| now_ms.saturating_sub(open.since_ms) > TLS_HANDSHAKE_MS;
        let late: Vec<usize> = self
            .handshakes
            .open
            .iter()
            .filter(|(_, open)| late(open))
            .map(|(slot, _)| slot)
            .collect();
        for slot in late {
            self.fail_handshake(slot);
        }
    }
}
