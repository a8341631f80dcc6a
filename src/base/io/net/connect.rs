//! Opens outgoing connections without blocking: resolves the host name, tries each of its
//! addresses, and completes the TLS handshake. Because the system resolver can block for many
//! seconds, each lookup runs on its own thread. IP addresses skip the lookup.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::{Address, Established, Registry, Socket, Token, Waker, net};
use crate::io::clock;
use crate::io::tls::Tls;
use crate::io::worker::{self, Handle, Thread};
use crate::limits::NAME_LOOKUPS_MAX;

/// Where and how to connect.
#[derive(Clone, Debug, Default)]
pub struct Destination {
    /// A host name or an IP address.
    pub host: Vec<u8>,
    /// The TCP port.
    pub port: u16,
    /// The local host to connect from (`bind-source-addr`). It is ignored if it cannot be used
    /// (Redis: anetTcpNonBlockBestEffortBindConnect).
    pub source: Option<Vec<u8>>,
    /// `None` for a connection without TLS.
    pub tls: Option<Tls>,
}

/// Opens a node's outgoing connections. Clones share the limit on concurrent lookups. The default
/// connector has no event loop, so its connections must be driven with [`Connecting::wait`].
#[derive(Clone, Debug, Default)]
pub struct Connector {
    lookups: Arc<LookupCount>,
    /// The event loop that is told about sockets and finished lookups, if there is one.
    events: Option<(Registry, Waker)>,
}

/// Each running lookup owns a clone of the `Arc`, so its references count the lookups.
#[derive(Debug, Default)]
struct LookupCount(Arc<()>);

impl Connector {
    /// The connector of the event loop with this registry and waker.
    pub fn new(registry: Registry, waker: Waker) -> Connector {
        Connector { lookups: Arc::default(), events: Some((registry, waker)) }
    }

    /// Prepares a connection. The first [`Connecting::poll`] starts it. Its events have `token`,
    /// also after it is established. Without a token, there are no events.
    pub fn connect(&self, destination: Destination, token: Option<Token>) -> Connecting {
        Connecting {
            connector: self.clone(),
            destination,
            token,
            route: Route::default(),
            peer: None,
            delivery_timeout: None,
            state: State::New,
        }
    }

    /// Starts to look up all addresses of a name. Returns `None` while too many lookups run.
    pub fn look_up_name(&self, name: &str) -> io::Result<Option<NameLookup>> {
        let name = name.to_owned();
        self.run_lookup(move || net().resolve(&name))
    }

    fn look_up(&self, destination: &Destination) -> io::Result<Option<Lookup>> {
        let destination = destination.clone();
        self.run_lookup(move || Route::resolve(&destination))
    }

    /// Returns `None` while `NAME_LOOKUPS_MAX` lookups run.
    fn run_lookup<T: Send + 'static>(
        &self,
        resolve: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Option<Handle<T>>> {
        if Arc::strong_count(&self.lookups.0) > NAME_LOOKUPS_MAX {
            return Ok(None);
        }

        let running = Arc::clone(&self.lookups.0);
        let mut thread = Thread::named("resolver");
        if let Some((_, waker)) = &self.events {
            thread = thread.waking(waker.clone());
        }
        let work = move || {
            let _running = running;
            resolve()
        };
        thread.run(work).map(Some)
    }
}

type Lookup = Handle<io::Result<Route>>;
/// A DNS lookup in progress. It wakes the event loop when it completes.
pub type NameLookup = Handle<io::Result<Vec<IpAddr>>>;

/// The addresses that are not tried yet, and the local addresses to connect from.
#[derive(Debug, Default)]
struct Route {
    to: VecDeque<IpAddr>,
    from: Vec<IpAddr>,
}

impl Route {
    /// Returns the route if all hosts are IP addresses, so that no lookup is needed.
    fn numeric(destination: &Destination) -> Option<Route> {
        let parse = |host: &[u8]| str::from_utf8(host).ok()?.parse().ok();
        let from = match &destination.source {
            Some(source) => vec![parse(source)?],
            None => Vec::new(),
        };
        Some(Route { to: [parse(&destination.host)?].into(), from })
    }

    fn resolve(destination: &Destination) -> io::Result<Route> {
        let resolve = |host: &[u8]| match str::from_utf8(host) {
            Ok(host) => net().resolve(host),
            Err(_) => Err(io::Error::new(ErrorKind::InvalidInput, "the host name is not valid")),
        };
        let to = resolve(&destination.host)?.into();
        let from = destination.source.as_deref().and_then(|source| resolve(source).ok());
        Ok(Route { to, from: from.unwrap_or_default() })
    }
}

/// A connection attempt in progress. It has no timeout of its own; drop it to cancel it.
#[derive(Debug)]
pub struct Connecting {
    connector: Connector,
    destination: Destination,
    token: Option<Token>,
    route: Route,
    /// The address that was tried last.
    peer: Option<SocketAddr>,
    delivery_timeout: Option<Duration>,
    state: State,
}

/// The steps of an attempt, in order. A failed `Handshake` goes back to `Next`.
#[derive(Debug)]
enum State {
    /// Not started yet, possibly because too many other lookups are running.
    New,
    Resolving(Lookup),
    /// Ready to try the next address. Holds the error from the previous one.
    Next(Option<io::Error>),
    /// The TCP handshake with this address is in progress, or the TLS handshake after it.
    Handshake(Socket, SocketAddr),
}

impl Connecting {
    /// See [`super::Transport::set_delivery_timeout`]. The timeout also applies to the handshakes.
    pub fn with_delivery_timeout(self, delivery_timeout: Option<Duration>) -> Connecting {
        Connecting { delivery_timeout, ..self }
    }

    /// Advances the attempt as far as possible, and returns the connection once it is established.
    /// Call this after each event for the token, and in every event-loop iteration while
    /// [`Connecting::is_resolving`]; extra calls are harmless. An error is final and comes from the
    /// last address tried.
    pub fn poll(&mut self) -> io::Result<Option<Established>> {
        loop {
            let (state, must_wait) = match std::mem::replace(&mut self.state, State::Next(None)) {
                State::New => match Route::numeric(&self.destination) {
                    Some(route) => (self.follow(route), false),
                    None => {
                        let lookup = self.connector.look_up(&self.destination)?;
                        (lookup.map_or(State::New, State::Resolving), true)
                    }
                },
                State::Resolving(lookup) if lookup.is_done() => {
                    (self.follow(lookup.join()?), false)
                }
                State::Resolving(lookup) => (State::Resolving(lookup), true),
                State::Next(failure) => (self.try_next(failure)?, false),
                State::Handshake(mut socket, peer) => match socket.poll_handshake() {
                    Ok(true) => {
                        let local = Address::Tcp(socket.stream().local_addr()?);
                        return Ok(Some(Established { socket, peer: Address::Tcp(peer), local }));
                    }
                    Ok(false) => (State::Handshake(socket, peer), true),
                    Err(error) => (State::Next(Some(error)), false),
                },
            };

            self.state = state;
            if must_wait {
                return Ok(None);
            }
        }
    }

    /// Whether the host name is being looked up. The end of a lookup wakes the loop, but causes no
    /// event with the token.
    pub fn is_resolving(&self) -> bool {
        matches!(self.state, State::New | State::Resolving(_))
    }

    /// Whether TCP is waiting for the first answer of the peer.
    pub fn is_dialing(&self) -> bool {
        matches!(&self.state, State::Handshake(socket, _) if socket.stream().peer_addr().is_err())
    }

    /// The address that was tried last. `None` if the host name has led to no address.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Blocks until [`Connecting::poll`] may make progress, at most for `timeout`.
    pub fn wait(&self, timeout: Duration) -> io::Result<()> {
        let started = clock::instant();
        let is_late = || clock::instant() - started >= timeout;
        match &self.state {
            State::New => clock::sleep(timeout.min(Duration::from_millis(1))),
            State::Resolving(lookup) => worker::block_until(|| lookup.is_done() || is_late()),
            State::Next(_) => {}
            State::Handshake(socket, _) => {
                // TCP is complete when the socket is writable. TLS then waits for input.
                let stream = socket.stream();
                stream.wait(stream.peer_addr().is_err(), timeout)?;
            }
        }
        Ok(())
    }

    /// Adopts the resolved addresses, and returns the state that tries the first one.
    fn follow(&mut self, route: Route) -> State {
        self.route = route;
        State::Next(None)
    }

    /// Starts connecting to the next address. If none is left, returns `failure`, the error of the
    /// previous one.
    fn try_next(&mut self, failure: Option<io::Error>) -> io::Result<State> {
        let Some(ip) = self.route.to.pop_front() else {
            let no_address = || io::Error::new(ErrorKind::NotFound, "the name has no address");
            return Err(failure.unwrap_or_else(no_address));
        };

        let peer = SocketAddr::new(ip, self.destination.port);
        if let (Some(last), Some(error)) = (self.peer.replace(peer), failure) {
            log::debug!("Connecting to {last} failed, trying {peer}: {error}");
        }

        Ok(match self.open(peer) {
            Ok(socket) => State::Handshake(socket, peer),
            Err(error) => State::Next(Some(error)),
        })
    }

    /// Creates and registers a socket, and starts its TCP handshake.
    fn open(&self, peer: SocketAddr) -> io::Result<Socket> {
        let session =
            self.destination.tls.as_ref().map(|tls| tls.connect(peer.ip())).transpose()?;

        // Binding to the source address is best effort.
        let source = self.route.from.iter().find(|from| from.is_ipv4() == peer.is_ipv4());
        let from_source = source.and_then(|&source| net().connect(peer, Some(source)).ok());
        let stream = match from_source {
            Some(stream) => stream,
            None => net().connect(peer, None)?,
        };

        // A failure only delays small packets.
        let _ = stream.set_nodelay(true);
        if let Some(timeout) = self.delivery_timeout {
            // After a failure, the owner's timeouts still end a dead connection.
            let _ = stream.set_delivery_timeout(timeout);
        }

        let mut socket = Socket::over_tcp(stream, session);
        if let (Some((registry, _)), Some(token)) = (&self.connector.events, self.token) {
            socket.register(registry, token)?;
        }
        Ok(socket)
    }
}

/// Blocking connections, for tests.
#[cfg(testing)]
pub mod blocking {
    use super::*;

    pub(super) fn destination(host: &[u8], port: u16, source: Option<&str>) -> Destination {
        Destination { host: host.into(), port, source: source.map(Into::into), tls: None }
    }

    pub(super) fn finish(mut connecting: Connecting) -> io::Result<Established> {
        loop {
            match connecting.poll()? {
                Some(established) => return Ok(established),
                None => connecting.wait(Duration::from_secs(60))?,
            }
        }
    }

    /// Connects, and blocks until the connection is complete.
    pub fn connect(host: &[u8], port: u16, source: Option<&str>) -> io::Result<Established> {
        finish(Connector::default().connect(destination(host, port, source), None))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::blocking::{connect, destination, finish};
    use super::*;
    use crate::io::net::Poll;

    fn listener() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[test]
    fn addresses_need_no_lookup() {
        let is_numeric = |host, source| Route::numeric(&destination(host, 7, source)).is_some();
        assert!(is_numeric(b"127.0.0.1", Some("::1")));
        assert!(!is_numeric(b"localhost", None) && !is_numeric(b"::1", Some("localhost")));
    }

    #[test]
    fn known_names_connect_and_others_fail() {
        let (_listener, port) = listener();
        assert!(connect(b"localhost", port, Some("localhost")).unwrap().peer.is_loopback());
        for host in [&b""[..], b"two words", b"\xff"] {
            assert!(connect(host, port, None).is_err());
        }
    }

    #[test]
    fn the_source_is_used_if_possible() {
        let (_listener, port) = listener();
        let from = |source| connect(b"127.0.0.1", port, Some(source)).unwrap().local.ip();
        #[cfg(target_os = "linux")] // On macOS, the only IPv4 loopback address is 127.0.0.1.
        assert_eq!(from("127.0.0.2"), "127.0.0.2".parse().ok());
        assert_eq!(from("::1"), "127.0.0.1".parse().ok());
    }

    #[test]
    fn each_address_is_tried() {
        let (_listener, port) = listener();
        let through = |ips: &[&str]| {
            let mut connecting = Connector::default().connect(destination(b"", port, None), None);
            let to = ips.iter().map(|ip| ip.parse().unwrap()).collect();
            connecting.state = connecting.follow(Route { to, from: Vec::new() });
            finish(connecting).map(|open| open.peer.to_string()).map_err(|error| error.kind())
        };
        let refusing = if cfg!(target_os = "linux") { "127.0.0.2" } else { "::1" };
        assert_eq!(through(&[refusing, "127.0.0.1"]), Ok(format!("127.0.0.1:{port}")));
        assert_eq!(through(&[refusing]), Err(ErrorKind::ConnectionRefused));
    }

    #[test]
    fn all_lookups_end_even_if_they_must_wait_for_each_other() {
        let (mut poll, registry, waker) = Poll::open(Token(0)).unwrap();
        let connector = Connector::new(registry, waker);
        let (_listener, port) = listener();
        let connect = |_| connector.connect(destination(b"localhost", port, None), Some(Token(1)));
        let mut all: Vec<Connecting> = (0..3 * NAME_LOOKUPS_MAX).map(connect).collect();
        let mut events = Vec::new();
        loop {
            all.retain_mut(|connecting| connecting.poll().unwrap().is_none());
            assert!(Arc::strong_count(&connector.lookups.0) <= 1 + NAME_LOOKUPS_MAX);
            if all.is_empty() {
                return;
            }
            poll.wait(&mut events, Duration::from_secs(60)).unwrap();
            assert!(!events.is_empty());
        }
    }
}
