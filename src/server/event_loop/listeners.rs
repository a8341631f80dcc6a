//! Binds the listening sockets. The node listens on each address of `bind`, with one socket for
//! each of these ports: `port`, `tls-port`, `cluster-port`, `http-port`, `sentinel-port`,
//! `standalone-port`, and the TLS ports of the last three. `unixsocket` adds one more socket.
//!
//! The Sentinel ports and the standalone (proxy mode) ports are called *special* here, as opposed
//! to the *ordinary* client ports. The `any_*_port` startup options let the kernel choose a free
//! port.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use base::io::net::{Acceptor, Listener, Listeners, listen_unix, net};
use base::text::strerror;
use config::Config;
use engine::core::cluster_settings::{Ports, bus_port};
use engine::core::{Core, Listening};

use super::http::HttpServer;

/// Replaces all listeners, because port, bind or unixsocket has changed.
pub fn rebind_all(
    listeners: &mut Listeners,
    http: &mut HttpServer,
    core: &mut Core,
) -> io::Result<()> {
    drop(listeners.take());
    let mut bound = bind_all(&core.config)?;
    bound.append(&mut bind_special(core)?);
    install(listeners, http, core, bound)
}

/// Replaces the listeners for TLS, because tls-port has changed.
pub fn rebind_tls(
    listeners: &mut Listeners,
    http: &mut HttpServer,
    core: &mut Core,
) -> io::Result<()> {
    let mut kept = listeners.take();
    kept.retain(|listener| !listener.is_tls() || is_special(listener, core));
    let bound = bind_tls(&core.config).map(|bound| kept.extend(bound));
    install(listeners, http, core, kept).and(bound)
}

/// Replaces the listeners for HTTP, because their ports or addresses have changed.
pub fn rebind_http(http: &mut HttpServer, config: &Config) -> io::Result<()> {
    drop(http.listeners().take());
    http.listeners().add(bind_http(config)?)
}

/// Starts accepting clients on `bound`, and binds the HTTP port anew.
fn install(
    listeners: &mut Listeners,
    http: &mut HttpServer,
    core: &mut Core,
    bound: Vec<Listener>,
) -> io::Result<()> {
    publish(&bound, core);
    listeners.add(bound)?;
    rebind_http(http, &core.config)
}

/// Binds all configured TCP addresses and the Unix socket. An address that starts with `-` is
/// optional.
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
fn bind_tls(config: &Config) -> io::Result<Vec<Listener>> {
    if config.tls_port == 0 {
        return Ok(Vec::new());
    }
    let bound = bind_addresses(config, config.tls_port, "tls")?;
    Ok(bound.into_iter().map(Listener::Tls).collect())
}

/// Binds the Sentinel ports and the proxy mode (`standalone-port`) ports, and records them in
/// `core`.
pub fn bind_special(core: &mut Core) -> io::Result<Vec<Listener>> {
    let config = &core.config;
    let mut ports = *core.ports();

    let wanted = [config.sentinel_port, config.sentinel_tls_port];
    let any = config.startup.any_sentinel_port;
    let mut listeners = bind_pair(config, "sentinel", wanted, any, &mut ports.sentinel)?;

    let wanted = [config.standalone_port, config.standalone_tls_port];
    let any = config.startup.any_standalone_port;
    if (wanted != [0; 2] || any) && !config.has_bus() {
        let message = "standalone-port needs cluster-enabled yes, or failover-group";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    listeners.append(&mut bind_pair(config, "standalone", wanted, any, &mut ports.standalone)?);

    core.set_special_ports(ports.sentinel, ports.standalone);
    Ok(listeners)
}

/// Binds a plaintext port and a TLS port, and records them in `ports`. If `any` is set, the kernel
/// chooses the plaintext port, unless `ports` already holds an earlier choice.
fn bind_pair(
    config: &Config,
    kind: &str,
    [plain, tls]: [u16; 2],
    any: bool,
    ports: &mut [u16; 2],
) -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    if plain != 0 || any {
        let bound = bind_addresses(config, plain.max(ports[0]), kind)?;
        listeners.extend(bound.into_iter().map(Listener::Tcp));
        ports[0] = listeners.iter().find_map(Listener::address).map_or(0, |address| address.port());
    }
    if tls != 0 {
        listeners.extend(bind_addresses(config, tls, kind)?.into_iter().map(Listener::Tls));
        ports[1] = tls;
    }
    Ok(listeners)
}

fn is_special(listener: &Listener, core: &Core) -> bool {
    listener.address().is_some_and(|address| !core.ports().is_ordinary(address))
}

/// Binds the addresses for HTTP and for HTTPS, as far as they have a port.
pub fn bind_http(config: &Config) -> io::Result<Vec<Listener>> {
    let wanted = [config.http_port, config.http_tls_port];
    bind_pair(config, "http", wanted, config.startup.any_http_port, &mut [0; 2])
}

/// Binds every address of `bind` to the same port. For port 0, one free port is chosen for all of
/// them. `kind` names the listener in error messages.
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

/// Binds the cluster bus to `cluster-port`, which defaults to the client port + 10000. If the
/// client port was chosen by the kernel and that bus port is unavailable, any free port is used.
pub fn bind_bus(config: &Config, ports: Ports) -> io::Result<Vec<Listener>> {
    let client_port = if config.tls_cluster && ports.tls != 0 { ports.tls } else { ports.client };
    let refused = |message: &str| io::Error::new(io::ErrorKind::InvalidInput, message);

    if config.bind.0.is_empty() {
        return Err(refused(
            "No bind address is configured, but it is required for the Cluster bus.",
        ));
    }

    let any = config.startup.any_port && config.cluster_port == 0;
    let bound = match bus_port(config, client_port) {
        Some(port) => match bind_addresses(config, port, "cluster") {
            Err(_) if any => bind_addresses(config, 0, "cluster"),
            bound => bound,
        },
        None if any => bind_addresses(config, 0, "cluster"),
        None => Err(refused(
            "Redis port number too high. Cluster communication port is 10,000 port numbers \
             higher than your Redis port. Your Redis port number must be 55535 or less.",
        )),
    };
    Ok(bound?.into_iter().map(Listener::Tcp).collect())
}

fn failed_listening(port: u16, kind: &str, error: io::ErrorKind) -> io::Error {
    io::Error::new(error, format!("Failed listening on port {port} ({kind}), aborting."))
}

/// Logs that an address could not be bound. Returns true if the address is optional and this
/// machine does not have it.
fn is_tolerated(host: &str, port: u16, optional: bool, error: &io::Error) -> bool {
    let message = strerror(error);
    log::warn!(
        "Warning: Could not create server TCP listening socket {host}:{port}: bind: {message}"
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
    net().listen(address, config.tcp_backlog, config.socket_mark_id)
}

/// Resolves an address of `bind`. `*` means all IPv4 addresses, `::*` all IPv6 addresses.
fn resolve(host: &str) -> io::Result<IpAddr> {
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
    let group = config.unixsocketgroup.as_deref();
    match listen_unix(path.clone(), config.unixsocketperm, group, config.tcp_backlog) {
        Ok(acceptor) => Ok(Listener::Unix(acceptor, path)),
        Err(e) => Err(io::Error::new(e.kind(), format!("Failed opening Unix socket: bind: {e}"))),
    }
}

/// Records the client listeners in `core`, for INFO and for the cluster.
pub fn publish(listeners: &[Listener], core: &mut Core) {
    let tcp = |name, tls| {
        let wanted = listeners
            .iter()
            .filter(|listener| listener.is_tls() == tls && !is_special(listener, core));
        let addresses: Vec<SocketAddr> = wanted.filter_map(Listener::address).collect();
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

    let plain = tcp("tcp", false);
    let tls = tcp("tls", true);
    let port = plain.as_ref().map_or(0, |listening| listening.port);
    let tls_port = tls.as_ref().map_or(0, |listening| listening.port);
    core.set_listeners(port, tls_port, [plain, unix, tls].into_iter().flatten().collect());
}

/// Formats an address in the syntax of `bind`, where `*` means all addresses.
fn wildcard(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(v4) if v4.is_unspecified() => "*".into(),
        IpAddr::V6(v6) if v6.is_unspecified() => "-::*".into(),
        other => other.to_string(),
    }
}
