//! Accepts incoming connections from clients, cluster nodes and HTTP clients.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use super::{Acceptor, Address, Established, PollSource, Registry, Socket, Stream};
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

    /// Sets the TCP options of an accepted stream, and determines its addresses.
    fn set_up(
        &self,
        stream: Stream,
        peer: Option<SocketAddr>,
        keepalive_s: u64,
    ) -> io::Result<AcceptedConnection> {
        if let Listener::Unix(_, path) = self {
            let local = Address::Unix(path.clone());
            return Ok(AcceptedConnection {
                stream,
                peer: local.clone(),
                local,
                is_on_tls_port: false,
            });
        }

        // macOS refuses options once the peer has reset the connection. A read will report that.
        let _ = stream.set_nodelay(true);
        if keepalive_s > 0 {
            let _ = stream.set_keepalive(keepalive_s);
        }
        Ok(AcceptedConnection {
            peer: Address::Tcp(peer.ok_or(ErrorKind::NotConnected)?),
            local: Address::Tcp(stream.local_addr()?),
            stream,
            is_on_tls_port: self.is_tls(),
        })
    }
}

/// An accepted connection, before its owner has decided whether it uses TLS.
#[derive(Debug)]
pub struct AcceptedConnection {
    /// Nothing has been read from it yet.
    pub stream: Stream,
    /// The remote address.
    pub peer: Address,
    /// The local address.
    pub local: Address,
    /// Whether the connection arrived on `tls-port`.
    pub is_on_tls_port: bool,
}

impl AcceptedConnection {
    /// Wraps the stream in a [`Socket`], using TLS if `tls` is given. Unix sockets never use TLS.
    pub fn establish(self, tls: Option<&Tls>) -> io::Result<Established> {
        let AcceptedConnection { stream, peer, local, .. } = self;
        let socket = match local {
            Address::Unix(_) => Socket::over_unix(stream),
            Address::Tcp(_) => Socket::over_tcp(stream, tls.map(Tls::accept).transpose()?),
        };
        Ok(Established { socket, peer, local })
    }
}

/// The listeners for one kind of peer. Events are edge-triggered and do not repeat for connections
/// that are already queued, so a listener stays in `ready` or `failed` until its backlog is empty.
#[derive(Debug)]
pub struct Listeners {
    all: Vec<Listener>,
    registry: Registry,
    source: fn(usize) -> PollSource,
    /// The indexes in `all` of the listeners that may have pending connections.
    ready: VecDeque<usize>,
    /// Listeners that could not accept, usually for lack of file descriptors.
    failed: Vec<usize>,
}

impl Listeners {
    /// Registers the listeners. `source` maps a listener's index to the source of its events.
    pub fn new(
        bound: Vec<Listener>,
        registry: &Registry,
        source: fn(usize) -> PollSource,
    ) -> io::Result<Listeners> {
        let mut listeners = Listeners {
            all: Vec::new(),
            registry: registry.clone(),
            source,
            ready: VecDeque::new(),
            failed: Vec::new(),
        };
        listeners.add(bound)?;
        Ok(listeners)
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

    /// Returns the listeners in the order in which they were added.
    pub fn all(&self) -> &[Listener] {
        &self.all
    }

    /// Marks the listener at `index` as ready. Call this for each listener event.
    pub fn on_event(&mut self, index: usize) {
        if index < self.all.len() && !self.ready.contains(&index) {
            self.ready.push_back(index);
        }
    }

    /// Whether connections may be pending, in which case the event loop must not block.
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

    /// Accepts one connection, serving the listeners round-robin. Returns `None` if none is
    /// pending. Errors are not fatal: the caller logs them and continues. A `keepalive_s` of 0
    /// disables TCP keepalive.
    pub fn accept(&mut self, keepalive_s: u64) -> Option<io::Result<AcceptedConnection>> {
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
