//! Reads and writes on a connection, with the same interface for plain and TLS connections.
//!
//! Events are edge-triggered, so a [`Socket`] remembers whether it is readable and writable.
//! [`Socket::on_event`] sets these flags, and a short read or write clears them. The owner must
//! revisit a socket that is still readable, because no further event will report that input.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::path::PathBuf;

use rustix::io::Errno;

use super::{Event, Registry, Stream, Token};
use crate::io::tls::{TlsSession, TlsSocket};

/// Maximum number of slices in one vectored write.
pub const SLICES_PER_WRITE: usize = 16;

/// A connection that was just accepted or opened.
#[derive(Debug)]
pub struct Established {
    /// An accepted socket with TLS still needs [`Socket::poll_handshake`].
    pub socket: Socket,
    /// The remote address.
    pub peer: Address,
    /// The local address.
    pub local: Address,
}

/// One end of a connection. It is displayed as in CLIENT LIST.
#[derive(Clone, Debug)]
pub enum Address {
    /// IPv4 or IPv6.
    Tcp(SocketAddr),
    /// The path of the listener, for both ends.
    Unix(PathBuf),
}

impl Address {
    /// Whether the address is on this machine.
    pub fn is_loopback(&self) -> bool {
        self.ip().is_none_or(|ip| ip.to_canonical().is_loopback())
    }

    /// `None` for a Unix socket.
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Address::Tcp(address) => Some(address.ip()),
            Address::Unix(_) => None,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => match address.ip().to_canonical() {
                IpAddr::V4(ip) => write!(f, "{ip}:{}", address.port()),
                IpAddr::V6(_) => address.fmt(f),
            },
            Address::Unix(path) => write!(f, "{}:0", path.display()),
        }
    }
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// This number of bytes was read.
    Bytes(usize),
    /// No input is available now.
    Nothing,
    /// The connection has ended. Contains the reason, unless the peer has closed it normally.
    Closed(Option<ErrorKind>),
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Everything was sent.
    Drained,
    /// The socket accepts no more data now. Writing continues after the next writable event.
    Blocked,
    /// The write budget for this event-loop iteration is used up.
    Budget,
    /// The connection has ended.
    Closed(ErrorKind),
}

/// A queue of outgoing bytes. After a blocked write, the first unsent byte must not change, because
/// TLS may already have encrypted it.
pub trait SendQueue {
    /// Whether all bytes are sent.
    fn is_sent(&self) -> bool;

    /// Fills `out` with the next bytes, in order. Returns the number of filled slices.
    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize;

    /// Removes the first `count` bytes, after they were sent.
    fn advance(&mut self, count: usize);
}

impl<const N: usize> SendQueue for [&[u8]; N] {
    fn is_sent(&self) -> bool {
        self.iter().all(|slice| slice.is_empty())
    }

    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        out[..N].copy_from_slice(self);
        N
    }

    fn advance(&mut self, mut count: usize) {
        for slice in self {
            let sent = count.min(slice.len());
            *slice = &slice[sent..];
            count -= sent;
        }
    }
}

/// The memory of one connection, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionCost {
    /// The state that every connection of this kind needs.
    pub fixed: usize,
    /// Input and output that wait in the node or in the kernel.
    pub buffered: usize,
}

/// A stream socket. Dropping it ends its events and closes it.
#[derive(Debug)]
pub struct Socket {
    kind: SocketKind,
    /// `None` until the socket is registered.
    registry: Option<Registry>,
    is_readable: bool,
    is_writable: bool,
    is_peer_closed: bool,
    /// Input buffered by [`Socket::read_ahead`]. Boxed because few sockets ever have any.
    ahead: Option<Box<ReadAhead>>,
}

#[derive(Debug, Default)]
struct ReadAhead(VecDeque<u8>);

#[derive(Debug)]
enum SocketKind {
    Tcp(Stream),
    Unix(Stream),
    Tls(Box<TlsSocket>),
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(registry) = &self.registry {
            // If this fails, closing the file descriptor removes the registration.
            let _ = self.stream().deregister(registry);
        }
    }
}

impl Socket {
    pub(super) fn over_tcp(stream: Stream, session: Option<TlsSession>) -> Socket {
        Socket::new(match session {
            Some(session) => SocketKind::Tls(Box::new(TlsSocket::new(stream, session))),
            None => SocketKind::Tcp(stream),
        })
    }

    pub(super) fn over_unix(stream: Stream) -> Socket {
        Socket::new(SocketKind::Unix(stream))
    }

    fn new(kind: SocketKind) -> Socket {
        Socket {
            kind,
            registry: None,
            is_readable: false,
            is_writable: true,
            is_peer_closed: false,
            ahead: None,
        }
    }

    /// The connection below TLS.
    #[inline]
    pub fn stream(&self) -> &Stream {
        match &self.kind {
            SocketKind::Tcp(stream) | SocketKind::Unix(stream) => stream,
            SocketKind::Tls(tls) => tls.stream(),
        }
    }

    /// Like [`Socket::stream`], but `None` for a Unix socket.
    pub fn tcp(&self) -> Option<&Stream> {
        if matches!(self.kind, SocketKind::Unix(_)) { None } else { Some(self.stream()) }
    }

    /// `None` without TLS.
    pub fn tls(&self) -> Option<&TlsSocket> {
        match &self.kind {
            SocketKind::Tls(tls) => Some(tls),
            SocketKind::Tcp(_) | SocketKind::Unix(_) => None,
        }
    }

    /// Sets `TCP_NODELAY`, which is on for new sockets. Does nothing for a Unix socket.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        self.tcp().map_or(Ok(()), |stream| stream.set_nodelay(is_on))
    }

    /// Ends the output. The socket can still be read.
    pub fn shutdown_write(&mut self) -> io::Result<()> {
        if let SocketKind::Tls(tls) = &mut self.kind {
            tls.send_close_notify()?;
        }
        self.stream().shutdown(Shutdown::Write)
    }

    /// Estimates the user-space memory of a socket whose peer has not authenticated yet.
    pub fn cost(&self) -> ConnectionCost {
        self.tls().map(TlsSocket::cost).unwrap_or_default()
    }

    /// Registers for events with `token`, replacing any earlier token. A socket that is already
    /// readable or writable gets an event immediately.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        if self.registry.is_some() {
            return self.stream().reregister(registry, token);
        }
        self.stream().register(registry, token)?;
        self.registry = Some(registry.clone());
        Ok(())
    }

    /// Call this with each event of the socket.
    #[inline]
    pub fn on_event(&mut self, event: &Event) {
        self.is_writable |= event.is_writable;
        self.is_peer_closed |= event.is_closed;
        self.is_readable |= event.is_readable | self.is_peer_closed;
    }

    /// Whether a read may find input, or the end of the input.
    #[inline]
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Whether no write was cut short since the last writable event.
    #[inline]
    pub fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Whether the peer has closed its side. The remaining input must still be read.
    #[inline]
    pub fn is_peer_closed(&self) -> bool {
        self.is_peer_closed
    }

    /// Treats the socket as full until the kernel reports it as writable again.
    pub fn await_writable(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        self.is_writable = false;
        self.register(registry, token)
    }

    /// Advances the TCP and TLS handshakes. Call this after each event, and do not read or write
    /// until it returns true.
    pub fn poll_handshake(&mut self) -> io::Result<bool> {
        let is_connected = self.tcp().map_or(Ok(true), |stream| stream.is_connected())?;
        let is_complete = match &mut self.kind {
            SocketKind::Tls(tls) if is_connected => tls.shake_hands()?,
            _ => is_connected,
        };

        // The handshake may have used up the events, and TLS may have received data already.
        self.is_readable = is_complete;
        self.is_writable = is_complete;
        Ok(is_complete)
    }

    /// Reads once, and appends at most `room` bytes to `into`. `into` must have this much free
    /// capacity, and `room` must not be 0.
    #[inline]
    pub fn read(&mut self, into: &mut Vec<u8>, room: usize) -> ReadOutcome {
        if self.ahead.is_some() {
            self.read_buffered(into, room)
        } else {
            self.read_new(into, room)
        }
    }

    /// Returns input that [`Socket::read_ahead`] has buffered, and frees that buffer once it is
    /// empty.
    #[cold]
    fn read_buffered(&mut self, into: &mut Vec<u8>, room: usize) -> ReadOutcome {
        let ReadAhead(kept) = &mut **self.ahead.get_or_insert_default();
        let count = kept.len().min(room);
        into.extend(kept.drain(..count));
        self.ahead.take_if(|ahead| ahead.0.is_empty());
        ReadOutcome::Bytes(count)
    }

    /// Moves up to `room` bytes from the kernel into a buffer for later reads. This unblocks a peer
    /// that must finish writing before it starts to read. Returns whether there was any input.
    pub fn read_ahead(&mut self, room: usize) -> bool {
        let mut bytes = Vec::with_capacity(room);
        if let ReadOutcome::Bytes(_) = self.read_new(&mut bytes, room) {
            self.ahead.get_or_insert_default().0.extend(&bytes);
        }
        self.is_readable |= self.ahead.is_some();
        !bytes.is_empty()
    }

    /// The number of bytes that [`Socket::read_ahead`] has kept.
    #[inline]
    pub fn ahead_bytes(&self) -> usize {
        self.ahead.as_ref().map_or(0, |ahead| ahead.0.len())
    }

    /// Reads from the stream itself, and updates `is_readable`.
    #[inline]
    fn read_new(&mut self, into: &mut Vec<u8>, room: usize) -> ReadOutcome {
        let read = match &mut self.kind {
            SocketKind::Tcp(stream) | SocketKind::Unix(stream) => stream.read(into, room),
            SocketKind::Tls(tls) => tls.read(into, room),
        };
        match read {
            Ok(0) => ReadOutcome::Closed(None),
            Ok(bytes) => {
                // A short read means that the socket is empty. But if the peer has closed its side,
                // one more read is needed to see the end of the input.
                self.is_readable = bytes == room || self.is_peer_closed;
                ReadOutcome::Bytes(bytes)
            }
            Err(error @ (Errno::AGAIN | Errno::INTR)) => {
                self.is_readable = error == Errno::INTR;
                ReadOutcome::Nothing
            }
            Err(error) => ReadOutcome::Closed(Some(io::Error::from(error).kind())),
        }
    }

    /// Sends at most `bytes_max` bytes. Returns the result and the number of sent bytes.
    pub fn flush(&mut self, queue: &mut impl SendQueue, bytes_max: usize) -> (WriteOutcome, usize) {
        let mut sent = 0;
        while !queue.is_sent() {
            if sent >= bytes_max {
                return (WriteOutcome::Budget, sent);
            }

            let mut slices = [&[][..]; SLICES_PER_WRITE];
            let count = queue.slices(&mut slices);
            let mut offered = 0;
            for slice in &mut slices[..count] {
                *slice = &slice[..slice.len().min(bytes_max - sent - offered)];
                offered += slice.len();
            }

            let written = match self.write(&slices[..count]) {
                Ok(written) => {
                    queue.advance(written);
                    written
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return (WriteOutcome::Closed(error.kind()), sent),
            };
            sent += written;
            if written < offered {
                self.is_writable = false;
                return (WriteOutcome::Blocked, sent);
            }
        }
        (WriteOutcome::Drained, sent)
    }

    #[inline]
    fn write(&mut self, slices: &[&[u8]]) -> io::Result<usize> {
        let stream = match &mut self.kind {
            SocketKind::Tcp(stream) | SocketKind::Unix(stream) => stream,
            SocketKind::Tls(tls) => return tls.write(slices),
        };
        if let [one] = slices {
            return stream.write(&[IoSlice::new(one)]);
        }

        let mut vectors = [IoSlice::new(&[]); SLICES_PER_WRITE];
        for (vector, slice) in vectors.iter_mut().zip(slices) {
            *vector = IoSlice::new(slice);
        }
        stream.write(&vectors[..slices.len()])
    }
}
