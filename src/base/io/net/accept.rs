//! Accepts connections: of clients, of other cluster nodes, and for HTTP.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use super::{Acceptor, Address, Established, Registry, Socket, Source, Stream};
use crate::io::tls::Tls;

/// One listening socket.
#[derive(Debug)]
pub enum Listener {
    /// TCP over IPv4 or IPv6.
    Tcp(Box<dyn Acceptor>),
    /// TCP on `tls-port`.
    Tls(Box<dyn Acceptor>),
    /// A Unix socket. Its file is removed on drop.
    Unix(Box<dyn Acceptor>, PathBuf),
}

impl Listener {
    /// `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.acceptor().address()
    }

    /// Whether this is a listener of `tls-port`.
    pub fn is_tls(&self) -> bool {
        matches!(self, Listener::Tls(_))
    }

    fn acceptor(&self) -> &dyn Acceptor {
        let (Listener::Tcp(acceptor) | Listener::Tls(acceptor) | Listener::Unix(acceptor, _)) =
            self;
        &**acceptor
    }

    fn set_up(
        &self,
        stream: Stream,
        peer: Option<SocketAddr>,
        keepalive_s: u64,
    ) -> io::Result<Arrival> {
        if let Listener::Unix(_, path) = self {
            let local = Address::Unix(path.clone());
            return Ok(Arrival { stream, peer: local.clone(), local, is_on_tls_port: false });
        }
        stream.set_nodelay(true)?;
        if keepalive_s > 0 {
            stream.set_keepalive(keepalive_s)?;
        }
        Ok(Arrival {
            peer: Address::Tcp(peer.ok_or(ErrorKind::NotConnected)?),
            local: Address::Tcp(stream.local_addr()?),
            stream,
            is_on_tls_port: self.is_tls(),
        })
    }
}

/// An accepted connection, before its owner has decided whether it uses TLS.
#[derive(Debug)]
pub struct Arrival {
    /// Nothing is read from it yet.
    pub stream: Stream,
    /// The other end.
    pub peer: Address,
    /// The end in this node.
    pub local: Address,
    /// Whether its listener is one of `tls-port`.
    pub is_on_tls_port: bool,
}

impl Arrival {
    /// Begins to use the connection. A Unix socket has no TLS.
    pub fn establish(self, tls: Option<&Tls>) -> io::Result<Established> {
        let Arrival { stream, peer, local, .. } = self;
        let socket = match local {
            Address::Unix(_) => Socket::over_unix(stream),
            Address::Tcp(_) => Socket::over_tcp(stream, tls.map(Tls::accept).transpose()?),
        };
        Ok(Established { socket, peer, local })
    }
}

/// The listeners for one kind of peer. No event reports the connections that wait already. So a
/// listener stays in `ready` or `failed` until it has no more connections.
#[derive(Debug)]
pub struct Listeners {
    all: Vec<Listener>,
    registry: Registry,
    source: fn(usize) -> Source,
    ready: VecDeque<usize>,
    /// Listeners that could not accept, usually for lack of file descriptors.
    failed: Vec<usize>,
}

impl Listeners {
    /// The events of a listener come from `source`, with the listener's index.
    pub fn new(
        bound: Vec<Listener>,
        registry: &Registry,
        source: fn(usize) -> Source,
    ) -> io::Result<Listeners> {
        let (ready, failed) = Default::default();
        let mut new = Listeners { all: vec![], registry: registry.clone(), source, ready, failed };
        new.add(bound).map(|()| new)
    }

    /// Starts to accept from more listeners.
    pub fn add(&mut self, bound: Vec<Listener>) -> io::Result<()> {
        for listener in bound {
            listener.acceptor().register(&self.registry, (self.source)(self.all.len()).token())?;
            self.all.push(listener);
        }
        Ok(())
    }

    /// Removes all listeners. Their addresses can be bound again after they are dropped.
    pub fn take(&mut self) -> Vec<Listener> {
        self.ready.clear();
        self.failed.clear();
        for listener in &self.all {
            // If this fails, closing the file descriptor removes the registration.
            let _ = listener.acceptor().deregister(&self.registry);
        }
        std::mem::take(&mut self.all)
    }

    /// In the order in which they were added.
    pub fn all(&self) -> &[Listener] {
        &self.all
    }

    /// Call this with the index in each event of a listener.
    pub fn on_event(&mut self, index: usize) {
        if index < self.all.len() && !self.ready.contains(&index) {
            self.ready.push_back(index);
        }
    }

    /// Whether connections may wait. If so, the loop must not wait for events.
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Lets the listeners that have failed try again. Call this from the cron.
    pub fn retry(&mut self) {
        while let Some(index) = self.failed.pop() {
            self.on_event(index);
        }
    }

    /// Accepts one connection, from each listener in turn. Returns `None` if no connection waits.
    /// The caller logs an error and goes on. A `keepalive_s` of 0 means no TCP keepalive.
    pub fn accept(&mut self, keepalive_s: u64) -> Option<io::Result<Arrival>> {
        loop {
            let index = self.ready.pop_front()?;
            let listener = &self.all[index];
            let accepted = listener.acceptor().accept();
            match accepted.as_ref().map_err(io::Error::kind) {
                Err(ErrorKind::WouldBlock) => continue,
                Ok(_) | Err(ErrorKind::ConnectionAborted | ErrorKind::Interrupted) => {
                    self.ready.push_back(index);
                }
                Err(_) if self.failed.contains(&index) => {}
                Err(_) => self.failed.push(index),
            }
            return Some(
                accepted.and_then(|(stream, peer)| listener.set_up(stream, peer, keepalive_s)),
            );
        }
    }
}
