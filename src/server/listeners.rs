//! Listening sockets. The node listens on each address of `bind`, with one socket for each of these
//! ports: `port`, `tls-port`, `cluster-port` and `http-port`. `unixsocket` adds one more socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::config::{Config, strerror};
use crate::core::Listening;
use crate::core::cluster_settings::bus_port;
use crate::io::net::socket::Socket;
use crate::io::net::{Acceptor, Registry, Stream, Token, listen_unix, net};

/// One listening socket.
#[derive(Debug)]
pub enum Listener {
    /// TCP over IPv4 or IPv6.
    Tcp(Box<dyn Acceptor>),
    /// TCP for clients that use TLS.
    Tls(Box<dyn Acceptor>),
    /// A Unix socket. Its file is removed on drop.
    Unix(Box<dyn Acceptor>, PathBuf),
}

/// A client connection that was just accepted.
#[derive(Debug)]
pub struct Accepted {
    /// The socket.
    pub socket: Socket,
    /// The client's address, as CLIENT LIST shows it.
    pub peer: String,
    /// The local address that the client connected to.
    pub local: String,
    /// Whether the client is on this machine.
    pub is_loopback: bool,
    /// The socket's file descriptor.
    pub fd: i32,
}

impl Listener {
    /// Accepts the next connection. Returns None if there is none.
    pub fn accept(&self, config: &Config) -> io::Result<Option<Accepted>> {
        let accepted = self.acceptor().accept().and_then(|(stream, peer)| match (self, peer) {
            (Listener::Unix(_, path), _) => Ok(unix(stream, path)),
            (_, peer) => tcp(stream, peer.ok_or(io::ErrorKind::NotConnected)?, config),
        });
        match accepted {
            Ok(accepted) => Ok(Some(accepted)),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(e) => Err(e),
        }
    }

    fn acceptor(&self) -> &dyn Acceptor {
        let (Listener::Tcp(acceptor) | Listener::Tls(acceptor) | Listener::Unix(acceptor, _)) =
            self;
        &**acceptor
    }

    /// Asks for an event whenever a connection arrives.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        self.acceptor().register(registry, token)
    }

    /// Ends the events of the listener.
    pub fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.acceptor().deregister(registry)
    }

    /// The bound TCP address. None for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.acceptor().address()
    }
}

fn tcp(stream: Stream, peer: SocketAddr, config: &Config) -> io::Result<Accepted> {
    stream.set_nodelay(true)?;
    if config.tcp_keepalive > 0 {
        stream.set_keepalive(config.tcp_keepalive as u64)?;
    }
    let local = stream.local_addr()?;
    Ok(Accepted {
        peer: show(peer),
        local: show(local),
        is_loopback: is_loopback(peer.ip()),
        fd: stream.descriptor(),
        socket: Socket::Tcp(stream),
    })
}

fn unix(stream: Stream, path: &Path) -> Accepted {
    let name = format!("{}:0", path.display());
    Accepted {
        peer: name.clone(),
        local: name,
        is_loopback: true,
        fd: stream.descriptor(),
        socket: Socket::Unix(stream),
    }
}

fn is_loopback(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_loopback(),
        IpAddr::V6(v6) => {
            v6.is_loopback() || v6.to_ipv4_mapped().is_some_and(|v4| v4.is_loopback())
        }
    }
}

/// Formats an address as `ip:port`. IPv6 addresses have brackets, except mapped IPv4 addresses,
/// which are shown as IPv4.
fn show(address: SocketAddr) -> String {
    match address.ip() {
        IpAddr::V6(v6) => match v6.to_ipv4_mapped() {
            Some(v4) => format!("{v4}:{}", address.port()),
            None => address.to_string(),
        },
        IpAddr::V4(_) => address.to_string(),
    }
}

/// Binds all TCP addresses and the Unix socket of the configuration. An address that starts with
/// `-` is optional.
pub fn bind_all(config: &Config) -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    if config.port != 0 || config.startup.any_port {
        let bound = bind_addresses(config, config.port, "tcp")?;
        listeners.extend(bound.into_iter().map(Listener::Tcp));
    }
    listeners.append(&mut bind_tls(config)?);
    if let Some(path) = &config.unixsocket {
        listeners.push(bind_unix(config.path(path), config)?);
    }
    Ok(listeners)
}

/// Binds the TCP addresses for TLS, if there is a port for TLS.
pub fn bind_tls(config: &Config) -> io::Result<Vec<Listener>> {
    if config.tls_port == 0 {
        return Ok(Vec::new());
    }
    let bound = bind_addresses(config, config.tls_port, "tls")?;
    Ok(bound.into_iter().map(Listener::Tls).collect())
}

/// Binds the addresses for HTTP. Returns nothing if http-port is 0.
pub fn bind_http(config: &Config) -> io::Result<Vec<Listener>> {
    if config.http_port == 0 && !config.startup.any_http_port {
        return Ok(Vec::new());
    }
    let bound = bind_addresses(config, config.http_port, "http")?;
    Ok(bound.into_iter().map(Listener::Tcp).collect())
}

/// Binds every address of `bind` to the same port. Port 0 chooses a free port for all of them.
/// Error messages contain `kind`.
fn bind_addresses(
    config: &Config,
    mut port: u16,
    kind: &str,
) -> io::Result<Vec<Box<dyn Acceptor>>> {
    let mut listeners = Vec::new();
    for address in &config.bind.0 {
        let address = String::from_utf8_lossy(address);
        let (optional, host) = match address.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, &*address),
        };
        match bind_tcp(host, port, config) {
            Ok(listener) => {
                port = listener.address().map_or(port, |address| address.port());
                listeners.push(listener);
            }
            Err(error) if is_tolerated(host, port, optional, &error) => {}
            Err(error) => return Err(failed_listening(port, kind, error.kind())),
        }
    }
    if listeners.is_empty() && !config.bind.0.is_empty() {
        return Err(failed_listening(port, kind, io::ErrorKind::AddrNotAvailable));
    }
    Ok(listeners)
}

/// Binds the cluster bus to cluster-port, or by default to `client_port` + 10000. If the client
/// port was chosen freely and the bus port is not available, the bus uses any free port.
pub fn bind_bus(config: &Config, client_port: u16) -> io::Result<Vec<Box<dyn Acceptor>>> {
    let refused = |words: &str| io::Error::new(io::ErrorKind::InvalidInput, words);
    if config.bind.0.is_empty() {
        return Err(refused(
            "No bind address is configured, but it is required for the Cluster bus.",
        ));
    }
    let any = config.startup.any_port && config.cluster_port == 0;
    match bus_port(config, client_port) {
        Some(port) => match bind_addresses(config, port, "cluster") {
            Err(_) if any => bind_addresses(config, 0, "cluster"),
            bound => bound,
        },
        None if any => bind_addresses(config, 0, "cluster"),
        None => Err(refused(
            "Redis port number too high. Cluster communication port is 10,000 port numbers \
             higher than your Redis port. Your Redis port number must be 55535 or less.",
        )),
    }
}

fn failed_listening(port: u16, kind: &str, error: io::ErrorKind) -> io::Error {
    io::Error::new(error, format!("Failed listening on port {port} ({kind}), aborting."))
}

/// Logs that an address could not be bound. Returns true if the address is optional and this
/// machine does not have it.
fn is_tolerated(host: &str, port: u16, optional: bool, error: &io::Error) -> bool {
    let words = strerror(error);
    log::warn!(
        "Warning: Could not create server TCP listening socket {host}:{port}: bind: {words}"
    );
    let missing = matches!(
        error.raw_os_error(),
        Some(
            libc::EADDRNOTAVAIL
                | libc::EAFNOSUPPORT
                | libc::ENOPROTOOPT
                | libc::EPROTONOSUPPORT
                | libc::ESOCKTNOSUPPORT
                | libc::EPFNOSUPPORT
        )
    );
    optional && missing
}

fn bind_tcp(host: &str, port: u16, config: &Config) -> io::Result<Box<dyn Acceptor>> {
    let address = SocketAddr::new(resolve(host)?, port);
    net().listen(address, config.tcp_backlog as u32, config.socket_mark_id)
}

/// Resolves an address of `bind`. `*` means all IPv4 addresses, `::*` all IPv6 addresses.
pub fn resolve(host: &str) -> io::Result<IpAddr> {
    match host {
        "*" => Ok(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Ok(Ipv6Addr::UNSPECIFIED.into()),
        name => net()
            .resolve(name)?
            .into_iter()
            .next()
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "Name or service not known")),
    }
}

fn bind_unix(path: PathBuf, config: &Config) -> io::Result<Listener> {
    match listen_unix(path.clone(), config.unixsocketperm, config.tcp_backlog as u32) {
        Ok(acceptor) => Ok(Listener::Unix(acceptor, path)),
        Err(e) => Err(io::Error::new(e.kind(), format!("Failed opening Unix socket: bind: {e}"))),
    }
}

/// The ports for clients without TLS and with TLS. 0 if there is none.
pub fn ports(listeners: &[Listener]) -> (u16, u16) {
    let port = |tls| addresses(listeners, tls).first().map_or(0, SocketAddr::port);
    (port(false), port(true))
}

/// The TCP addresses with TLS, or those without it.
fn addresses(listeners: &[Listener], tls: bool) -> Vec<SocketAddr> {
    let wanted = listeners.iter().filter(|listener| matches!(listener, Listener::Tls(_)) == tls);
    wanted.filter_map(Listener::address).collect()
}

/// The listeners for INFO.
pub fn describe(listeners: &[Listener]) -> Vec<Listening> {
    let tcp = |name, tls| {
        let addresses = addresses(listeners, tls);
        let port = addresses.first()?.port();
        let binds = addresses.iter().map(|address| wildcard(address.ip())).collect();
        Some(Listening { name, binds, port })
    };
    let unix = listeners.iter().find_map(|listener| match listener {
        Listener::Unix(_, file) => {
            let binds = vec![file.display().to_string()];
            Some(Listening { name: "unix", binds, port: 0 })
        }
        Listener::Tcp(_) | Listener::Tls(_) => None,
    });
    [tcp("tcp", false), unix, tcp("tls", true)].into_iter().flatten().collect()
}

/// The address as `bind` writes it, with `*` for all addresses.
fn wildcard(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(v4) if v4.is_unspecified() => "*".into(),
        IpAddr::V6(v6) if v6.is_unspecified() => "-::*".into(),
        other => other.to_string(),
    }
}
