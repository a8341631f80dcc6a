//! Listening sockets. The node listens on each address of `bind`, with one socket for each of these
//! ports: `port`, `tls-port`, `cluster-port` and `http-port`. `unixsocket` adds one more socket.

use std::fs::Permissions;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use mio::net::{TcpListener, UnixListener};
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket as RawSocket, TcpKeepalive, Type};

use crate::config::{Config, strerror};
use crate::core::Listening;
use crate::core::cluster_settings::bus_port;
use crate::io::descriptors::OwnFile;
use crate::io::socket::Socket;

/// One listening socket.
#[derive(Debug)]
pub enum Listener {
    /// TCP over IPv4 or IPv6.
    Tcp(TcpListener),
    /// TCP for clients that use TLS.
    Tls(TcpListener),
    /// A Unix socket. Its file is removed on drop.
    Unix(UnixListener, OwnFile),
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Listener::Unix(_, file) = self {
            file.remove();
        }
    }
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
        let accepted = match self {
            Listener::Tcp(listener) | Listener::Tls(listener) => {
                listener.accept().and_then(|(s, peer)| tcp(s, peer, config))
            }
            Listener::Unix(listener, file) => listener.accept().map(|(s, _)| unix(s, file.path())),
        };
        match accepted {
            Ok(accepted) => Ok(Some(accepted)),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Registers the listener with mio.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => registry.register(l, token, Interest::READABLE),
            Listener::Unix(l, _) => registry.register(l, token, Interest::READABLE),
        }
    }

    /// Removes the listener from mio.
    pub fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => registry.deregister(l),
            Listener::Unix(l, _) => registry.deregister(l),
        }
    }

    /// The bound TCP address. None for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.local_addr().ok(),
            Listener::Unix(..) => None,
        }
    }
}

fn tcp(stream: mio::net::TcpStream, peer: SocketAddr, config: &Config) -> io::Result<Accepted> {
    use std::os::fd::AsRawFd;
    stream.set_nodelay(true)?;
    if config.tcp_keepalive > 0 {
        set_keepalive(&SockRef::from(&stream), config.tcp_keepalive as u64)?;
    }
    let local = stream.local_addr()?;
    Ok(Accepted {
        peer: show(peer),
        local: show(local),
        is_loopback: is_loopback(peer.ip()),
        fd: stream.as_raw_fd(),
        socket: Socket::Tcp(stream),
    })
}

fn unix(stream: mio::net::UnixStream, path: &Path) -> Accepted {
    use std::os::fd::AsRawFd;
    let name = format!("{}:0", path.display());
    Accepted {
        peer: name.clone(),
        local: name,
        is_loopback: true,
        fd: stream.as_raw_fd(),
        socket: Socket::Unix(stream),
    }
}

/// Sends the first probe after `seconds` without data. Sends up to three probes, at intervals of a
/// third of `seconds` (Redis: anetKeepAlive).
fn set_keepalive(socket: &SockRef<'_>, seconds: u64) -> io::Result<()> {
    let interval = (seconds / 3).max(1);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(std::time::Duration::from_secs(seconds))
            .with_interval(std::time::Duration::from_secs(interval))
            .with_retries(3),
    )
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
fn bind_addresses(config: &Config, mut port: u16, kind: &str) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in &config.bind.0 {
        let address = String::from_utf8_lossy(address);
        let (optional, host) = match address.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, &*address),
        };
        match bind_tcp(host, port, config) {
            Ok(listener) => {
                port = listener.local_addr()?.port();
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
pub fn bind_bus(config: &Config, client_port: u16) -> io::Result<Vec<TcpListener>> {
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

fn bind_tcp(host: &str, port: u16, config: &Config) -> io::Result<TcpListener> {
    let ip = resolve(host)?;
    let socket = RawSocket::new(
        Domain::for_address(SocketAddr::new(ip, port)),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    if ip.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    #[cfg(target_os = "linux")]
    if config.socket_mark_id != 0 {
        socket.set_mark(config.socket_mark_id)?;
    }
    socket.bind(&SocketAddr::new(ip, port).into())?;
    socket.listen(config.tcp_backlog as i32)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// Resolves an address of `bind`. `*` means all IPv4 addresses, `::*` all IPv6 addresses.
pub fn resolve(host: &str) -> io::Result<IpAddr> {
    use std::net::ToSocketAddrs;
    match host {
        "*" => Ok(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Ok(Ipv6Addr::UNSPECIFIED.into()),
        name => (name, 0)
            .to_socket_addrs()?
            .next()
            .map(|a| a.ip())
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "Name or service not known")),
    }
}

/// Binds the Unix socket. Nobody can connect before the socket listens, so the mode is set first.
fn bind_unix(path: PathBuf, config: &Config) -> io::Result<Listener> {
    let failed =
        |e: io::Error| io::Error::new(e.kind(), format!("Failed opening Unix socket: bind: {e}"));
    // A killed process may have left its socket file. Then the bind would fail.
    let _ = std::fs::remove_file(&path);
    let socket = RawSocket::new(Domain::UNIX, Type::STREAM, None).map_err(failed)?;
    socket.set_nonblocking(true).map_err(failed)?;
    SockAddr::unix(&path).and_then(|address| socket.bind(&address)).map_err(failed)?;
    let file = OwnFile::new(path);
    let mode = Permissions::from_mode(config.unixsocketperm);
    let restricted = match config.unixsocketperm {
        0 => Ok(()),
        _ => std::fs::set_permissions(file.path(), mode),
    };
    let listening = restricted.and_then(|()| socket.listen(config.tcp_backlog as i32));
    // After an error, dropping the listener removes the file.
    let listener = Listener::Unix(UnixListener::from_std(socket.into()), file);
    listening.map(|()| listener).map_err(failed)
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
            let binds = vec![file.path().display().to_string()];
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
