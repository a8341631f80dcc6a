//! A stream socket with or without TLS. Clients, links of the cluster bus and links to a primary
//! all use [`Socket`], so they work the same with and without TLS:
//!
//! - Open a connection with [`connect`], or accept it and call [`Socket::with_tls`] for TLS.
//! - Register the socket with mio, once and for both directions. The loop is edge-triggered.
//! - Until [`Socket::is_ready`] has returned true, call it after each event of the socket, and
//!   neither read nor write. It completes the connection and the TLS handshake. Afterwards treat
//!   the socket as readable and writable, because earlier events are used up.
//! - A read that returns fewer bytes than it could means that no input is left until the next
//!   event. A read of 0 bytes means that the peer has closed the connection.
//! - A write that returns fewer bytes than offered means that the socket accepts no more until the
//!   next event. Offer the same bytes again then, beginning with the first unsent byte.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use mio::Interest;
use mio::net::{TcpStream, UnixStream};
use mio::unix::SourceFd;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use socket2::{Domain, Protocol, Socket as RawSocket, Type};

use super::tls::{Session, TlsSocket};
use crate::base::alloc::append_at_most;
use crate::clients::strangers::Cost;

/// Most slices that one write sends.
pub const SLICES_PER_WRITE: usize = 16;

/// A stream socket.
#[derive(Debug)]
pub enum Socket {
    /// TCP over IPv4 or IPv6.
    Tcp(TcpStream),
    /// A Unix socket.
    Unix(UnixStream),
    /// TLS over TCP.
    Tls(Box<TlsSocket>),
}

impl Socket {
    /// Starts TLS on a connection.
    pub fn with_tls(stream: TcpStream, session: Session) -> Self {
        Socket::Tls(Box::new(TlsSocket::new(stream, session)))
    }

    /// Registers for both directions.
    pub fn register(&mut self, registry: &mio::Registry, token: mio::Token) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        match self {
            Socket::Tcp(s) => registry.register(s, token, both),
            Socket::Unix(s) => registry.register(s, token, both),
            Socket::Tls(s) => registry.register(s.stream_mut(), token, both),
        }
    }

    /// Removes the socket from mio.
    pub fn deregister(&mut self, registry: &mio::Registry) -> io::Result<()> {
        match self {
            Socket::Tcp(s) => registry.deregister(s),
            Socket::Unix(s) => registry.deregister(s),
            Socket::Tls(s) => registry.deregister(s.stream_mut()),
        }
    }

    /// Sets whether the kernel sends small packets at once.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        self.tcp().map_or(Ok(()), |stream| stream.set_nodelay(is_on))
    }

    /// The TCP socket. None for a Unix socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Socket::Tcp(s) => Some(s),
            Socket::Unix(_) => None,
            Socket::Tls(s) => Some(s.stream()),
        }
    }

    /// Whether the connection and the TLS handshake are complete. Returns an error if one of them
    /// failed.
    pub fn is_ready(&mut self) -> io::Result<bool> {
        let connected = self.tcp().map_or(Ok(true), is_connected)?;
        match self {
            Socket::Tls(s) if connected => s.shake_hands(),
            _ => Ok(connected),
        }
    }

    /// Asks for a new event if the socket is ready, or as soon as it becomes ready.
    pub fn reregister(&mut self, registry: &mio::Registry, token: mio::Token) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        registry.reregister(&mut SourceFd(&self.descriptor().as_raw_fd()), token, both)
    }

    /// Estimates the memory of the socket in this process, before its peer has logged in.
    pub fn cost(&self) -> Cost {
        match self {
            Socket::Tls(s) => s.cost(),
            Socket::Tcp(_) | Socket::Unix(_) => Cost::default(),
        }
    }

    /// The file descriptor.
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        match self {
            Socket::Tcp(s) => s.as_fd(),
            Socket::Unix(s) => s.as_fd(),
            Socket::Tls(s) => s.stream().as_fd(),
        }
    }

    /// Appends input to `into`: at most `max` bytes, and not more than its capacity has room for.
    #[inline]
    pub fn read(&mut self, into: &mut Vec<u8>, max: usize) -> rustix::io::Result<usize> {
        if let Socket::Tls(s) = self {
            return s.read(into, max);
        }
        receive(self.descriptor(), into, max)
    }

    /// Sends the slices, at most [`SLICES_PER_WRITE`], as far as the socket accepts them.
    #[inline]
    pub fn write(&mut self, slices: &[&[u8]]) -> io::Result<usize> {
        if let Socket::Tls(s) = self {
            return s.write(slices);
        }
        if let [one] = slices {
            return Ok(send(self.descriptor(), one, SendFlags::NOSIGNAL)?);
        }
        let mut vectors = [IoSlice::new(&[]); SLICES_PER_WRITE];
        for (vector, slice) in vectors.iter_mut().zip(slices) {
            *vector = IoSlice::new(slice);
        }
        let vectors = &vectors[..slices.len()];
        match self {
            Socket::Tcp(s) => s.write_vectored(vectors),
            Socket::Unix(s) => s.write_vectored(vectors),
            Socket::Tls(s) => s.write(slices),
        }
    }
}

/// Reads once from a file descriptor.
pub(crate) fn receive(
    descriptor: BorrowedFd<'_>,
    into: &mut Vec<u8>,
    max: usize,
) -> rustix::io::Result<usize> {
    append_at_most(into, max, |spare| {
        recv(descriptor, spare, RecvFlags::empty()).map(|((bytes, _), _)| bytes)
    })
}

fn is_connected(stream: &TcpStream) -> io::Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        // A connection to an unused port of this machine may connect to itself by chance.
        Ok(peer) if stream.local_addr()? == peer => Err(ErrorKind::ConnectionRefused.into()),
        Ok(_) => Ok(true),
        Err(e) if e.kind() == ErrorKind::NotConnected => Ok(false),
        Err(e) => Err(e),
    }
}

/// Starts to connect, from the address `source` if possible (Redis:
/// anetTcpNonBlockBestEffortBindConnect). With a session, the connection uses TLS.
pub fn connect(
    to: SocketAddr,
    source: Option<IpAddr>,
    session: Option<Session>,
) -> io::Result<Socket> {
    let from_source = source.and_then(|source| connect_from(to, Some(source)).ok());
    let stream = from_source.map_or_else(|| connect_from(to, None), Ok)?;
    Ok(match session {
        None => Socket::Tcp(stream),
        Some(session) => Socket::with_tls(stream, session),
    })
}

fn connect_from(to: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = RawSocket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    if let Some(source) = source {
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    match socket.connect(&to.into()) {
        Err(e) if e.raw_os_error() != Some(libc::EINPROGRESS) => Err(e),
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn connecting_to_an_unused_port_fails() {
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let failed = connect(free, None, None).and_then(|mut socket| {
            loop {
                if socket.is_ready()? {
                    return Ok(());
                }
            }
        });
        assert!(failed.is_err());
    }
}
