//! Sockets and readiness events. All of a node's connections go through this module, so that the
//! simulator can substitute its own network. Events are edge-triggered, and no call blocks except
//! [`Transport::wait`].
//!
//! A connection is created by [`Listeners`] (`accept.rs`) or by a [`Connector`] (`connect.rs`), and
//! is then used as a [`Socket`] (`socket.rs`), which makes TLS transparent. The traits in this file
//! are the layer beneath those three. `resp::Outgoing` builds a RESP client on top of an outgoing
//! connection.

mod accept;
pub mod connect;
mod poll;
pub mod socket;
mod system;
mod throttle;
mod tokens;

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::ops::Deref;
use std::time::Duration;

pub use accept::{AcceptedConnection, Listener, Listeners};
pub use connect::{Connecting, Connector, Destination, NameLookup};
pub use poll::{Event, Poll, Registry, Token, Waker};
pub use socket::{Address, Established, ReadOutcome, SendQueue, Socket, WriteOutcome};
pub use system::{avoid_nss_modules, connect_unix, listen_unix};
pub use throttle::{Draining, Throttle};
pub use tokens::PollSource;

/// Linux accepts keepalive times up to this limit.
const KEEPALIVE_SECONDS_MAX: u64 = 32_767;

/// The operations that create sockets. [`net`] returns the implementation.
pub trait Net {
    /// Starts to connect over TCP, from the address `source` if there is one.
    fn connect(&self, to: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream>;
    /// Listens for TCP. Port 0 chooses a free port. `mark` is `SO_MARK`, or 0.
    fn listen(&self, at: SocketAddr, backlog: u32, mark: u32) -> io::Result<Box<dyn Acceptor>>;
    /// The addresses of a host name. This may block for many seconds.
    fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>>;
}

/// Returns the real network, or the simulated one if the calling thread runs a simulation.
pub fn net() -> &'static dyn Net {
    #[cfg(testing)]
    if super::simulated::is_active() {
        return &super::simulated::net::SimulatedNet;
    }
    &system::SystemNet
}

/// A listening socket.
pub trait Acceptor: Debug + Send {
    /// Takes the next connection. Fails with `WouldBlock` if there is none. A peer on a Unix socket
    /// has no address.
    fn accept(&self) -> io::Result<(Stream, Option<SocketAddr>)>;
    /// `None` for a Unix socket.
    fn address(&self) -> Option<SocketAddr>;
    /// Registers for an event whenever a connection arrives.
    fn register(&self, registry: &Registry, token: Token) -> io::Result<()>;
    /// Stops the events. Closing the socket is not enough while a child process shares it.
    fn deregister(&self, registry: &Registry) -> io::Result<()>;
}

/// The operations on a [`Stream`].
pub trait Transport {
    /// Appends input to `into`: at most `max` bytes, and not more than its capacity has room for.
    /// Returns 0 after the peer has closed its side.
    fn read(&self, into: &mut Vec<u8>, max: usize) -> rustix::io::Result<usize>;
    /// Copies the beginning of the input to `into`, and leaves it unread. Returns as `read` does.
    fn peek(&self, into: &mut [u8]) -> rustix::io::Result<usize>;
    /// Sends as many bytes as the socket accepts. Fails with `WouldBlock` if it accepts none.
    fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Whether an outgoing connection is complete. Fails if it was refused.
    fn is_connected(&self) -> io::Result<bool>;
    /// Fails for a Unix socket.
    fn local_addr(&self) -> io::Result<SocketAddr>;
    /// Fails for a Unix socket, and after a reset.
    fn peer_addr(&self) -> io::Result<SocketAddr>;
    /// Like `shutdown(2)`.
    fn shutdown(&self, how: Shutdown) -> io::Result<()>;
    /// Registers for readable and writable events. A socket that is already ready gets one at once.
    fn register(&self, registry: &Registry, token: Token) -> io::Result<()>;
    /// Like [`Transport::register`], for a socket that is registered already.
    fn reregister(&self, registry: &Registry, token: Token) -> io::Result<()>;
    /// Stops the events. Closing the socket is not enough while a child process shares it.
    fn deregister(&self, registry: &Registry) -> io::Result<()>;
    /// Blocks until the socket has input, or for `timeout`. With `writing`, also returns when the
    /// socket accepts output.
    fn wait(&self, writing: bool, timeout: Duration) -> io::Result<()>;
    /// Makes the connection fail if the peer's host does not acknowledge a segment within
    /// `timeout`. An idle connection sends keepalive probes, at most one per second. Because the
    /// connection also fails if the peer's receive buffer stays full, this only suits the side that
    /// sends little data. TCP only.
    fn set_delivery_timeout(&self, timeout: Duration) -> io::Result<()>;
    /// Returns the OS socket, for setting tuning options. `None` in the simulator.
    fn system(&self) -> Option<&socket2::Socket>;
}

/// A TCP or Unix socket connection, below TLS. This is an enum rather than a boxed [`Transport`] so
/// that release builds, which have only one variant, avoid dynamic dispatch.
#[derive(Debug)]
pub enum Stream {
    /// A socket of the operating system.
    System(system::SystemSocket),
    #[cfg(testing)]
    Simulated(super::simulated::net::SimulatedSocket),
}

impl Deref for Stream {
    type Target = dyn Transport;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        match self {
            Stream::System(socket) => socket,
            #[cfg(testing)]
            Stream::Simulated(socket) => socket,
        }
    }
}

impl Stream {
    /// The file descriptor, as CLIENT LIST shows it.
    pub fn descriptor(&self) -> i32 {
        self.system().map_or(-1, std::os::fd::AsRawFd::as_raw_fd)
    }

    /// Sets `TCP_NODELAY`. TCP only.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        self.system().map_or(Ok(()), |socket| socket.set_tcp_nodelay(is_on))
    }

    /// Sends the first probe after `seconds` without data. Sends up to three probes, at intervals
    /// of a third of `seconds` (Redis: anetKeepAlive). Only for TCP.
    pub fn set_keepalive(&self, seconds: u64) -> io::Result<()> {
        let seconds = seconds.min(KEEPALIVE_SECONDS_MAX);
        let probes = socket2::TcpKeepalive::new()
            .with_time(Duration::from_secs(seconds))
            .with_interval(Duration::from_secs((seconds / 3).max(1)))
            .with_retries(3);
        self.system().map_or(Ok(()), |socket| socket.set_tcp_keepalive(&probes))
    }
}
