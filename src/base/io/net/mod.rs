//! Sockets and their events. All connections of a node pass through this module, so the simulator
//! can put its own network below it. No call blocks, except for [`Transport::wait`]. Events are
//! edge-triggered.
//!
//! A connection comes from [`Listeners`] (`accept.rs`) or from a [`Connector`] (`connect.rs`). Its
//! owner then uses it as a [`Socket`] (`socket.rs`), which hides TLS. The traits in this file lie
//! below all three. `resp::Outgoing` adds requests and replies to an outgoing connection.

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

pub use accept::{Arrival, Listener, Listeners};
pub use connect::{Connecting, Connector, Destination, NameLookup};
pub use poll::{Event, Poll, Registry, Token, Waker};
pub use socket::{Address, Established, ReadOutcome, SendQueue, Socket, WriteOutcome};
pub use system::{connect_unix, listen_unix};
pub use throttle::{Draining, Throttle};
pub use tokens::Source;

/// The operations that create sockets. [`net`] returns the implementation.
pub trait Net {
    /// Starts to connect over TCP, from the address `source` if there is one.
    fn connect(&self, to: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream>;
    /// Listens for TCP. Port 0 chooses a free port. `mark` is `SO_MARK`, or 0.
    fn listen(&self, at: SocketAddr, backlog: u32, mark: u32) -> io::Result<Box<dyn Acceptor>>;
    /// The addresses of a host name. This may block for many seconds.
    fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>>;
}

/// The network of the calling thread.
pub fn net() -> &'static dyn Net {
    #[cfg(any(test, feature = "testing"))]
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
    /// Asks for an event whenever a connection arrives.
    fn register(&self, registry: &Registry, token: Token) -> io::Result<()>;
    /// Ends the events. Closing is not enough while a child process shares the socket.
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
    /// Asks for an event whenever the socket becomes readable or writable, and if it is so now.
    fn register(&self, registry: &Registry, token: Token) -> io::Result<()>;
    /// Like [`Transport::register`], for a socket that is registered already.
    fn reregister(&self, registry: &Registry, token: Token) -> io::Result<()>;
    /// Ends the events. Closing is not enough while a child process shares the socket.
    fn deregister(&self, registry: &Registry) -> io::Result<()>;
    /// Blocks until the socket has input, or for `timeout`. With `writing`, also returns when the
    /// socket accepts output.
    fn wait(&self, writing: bool, timeout: Duration) -> io::Result<()>;
    /// Lets the connection fail if the peer's host does not acknowledge a segment for `timeout`.
    /// An idle connection sends keepalive probes, at most one per second. The connection also fails
    /// if the peer's buffer stays full, so this suits only the side that sends little. Only for
    /// TCP.
    fn set_delivery_timeout(&self, timeout: Duration) -> io::Result<()>;
    /// The socket of the operating system, for options that only tune it. `None` in the simulator.
    fn system(&self) -> Option<&socket2::Socket>;
}

/// A connection over TCP or a Unix socket, without TLS. It is an enum and not a boxed
/// [`Transport`], so that the program has one variant and calls it directly.
#[derive(Debug)]
pub enum Stream {
    /// A socket of the operating system.
    System(system::SystemSocket),
    #[cfg(any(test, feature = "testing"))]
    Simulated(super::simulated::net::SimulatedSocket),
}

impl Deref for Stream {
    type Target = dyn Transport;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        match self {
            Stream::System(socket) => socket,
            #[cfg(any(test, feature = "testing"))]
            Stream::Simulated(socket) => socket,
        }
    }
}

impl Stream {
    /// The file descriptor, as CLIENT LIST shows it.
    pub fn descriptor(&self) -> i32 {
        self.system().map_or(-1, std::os::fd::AsRawFd::as_raw_fd)
    }

    /// Sets whether the kernel sends small packets at once. Only for TCP.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        self.system().map_or(Ok(()), |socket| socket.set_tcp_nodelay(is_on))
    }

    /// Sends the first probe after `seconds` without data. Sends up to three probes, at intervals
    /// of a third of `seconds` (Redis: anetKeepAlive). Only for TCP.
    pub fn set_keepalive(&self, seconds: u64) -> io::Result<()> {
        let probes = socket2::TcpKeepalive::new()
            .with_time(Duration::from_secs(seconds))
            .with_interval(Duration::from_secs((seconds / 3).max(1)))
            .with_retries(3);
        self.system().map_or(Ok(()), |socket| socket.set_tcp_keepalive(&probes))
    }
}
