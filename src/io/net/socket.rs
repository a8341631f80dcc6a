//! A stream socket with or without TLS. Clients, links of the cluster bus and links to a primary
//! all use [`Socket`], so they work the same with and without TLS:
//!
//! - Open a connection with [`connect`], or accept it and call [`Socket::with_tls`] for TLS.
//! - Register the socket with the poll, once and for both directions. The loop is edge-triggered.
//! - Until [`Socket::is_ready`] has returned true, call it after each event of the socket, and
//!   neither read nor write. It completes the connection and the TLS handshake. Afterwards treat
//!   the socket as readable and writable, because earlier events are used up.
//! - A read that returns fewer bytes than it could means that no input is left until the next
//!   event. A read of 0 bytes means that the peer has closed the connection.
//! - A write that returns fewer bytes than offered means that the socket accepts no more until the
//!   next event. Offer the same bytes again then, beginning with the first unsent byte.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};

use super::{Registry, Stream, Token, net};
use crate::clients::strangers::Cost;
use crate::io::tls::{Session, TlsSocket};

/// Most slices that one write sends.
pub const SLICES_PER_WRITE: usize = 16;

/// A stream socket.
#[derive(Debug)]
pub enum Socket {
    /// TCP over IPv4 or IPv6.
    Tcp(Stream),
    /// A Unix socket.
    Unix(Stream),
    /// TLS over TCP.
    Tls(Box<TlsSocket>),
}

impl Socket {
    /// Starts TLS on a connection.
    pub fn with_tls(stream: Stream, session: Session) -> Self {
        Socket::Tls(Box::new(TlsSocket::new(stream, session)))
    }

    /// The connection below TLS.
    #[inline]
    pub fn stream(&self) -> &Stream {
        match self {
            Socket::Tcp(s) | Socket::Unix(s) => s,
            Socket::Tls(s) => s.stream(),
        }
    }

    /// Registers for both directions.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        self.stream().register(registry, token)
    }

    /// Ends the events of the socket.
    pub fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.stream().deregister(registry)
    }

    /// Sets whether the kernel sends small packets at once.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        self.tcp().map_or(Ok(()), |stream| stream.set_nodelay(is_on))
    }

    /// The TCP socket. None for a Unix socket.
    pub fn tcp(&self) -> Option<&Stream> {
        match self {
            Socket::Tcp(s) => Some(s),
            Socket::Unix(_) => None,
            Socket::Tls(s) => Some(s.stream()),
        }
    }

    /// Whether the connection and the TLS handshake are complete. Returns an error if one of them
    /// failed.
    pub fn is_ready(&mut self) -> io::Result<bool> {
        let connected = self.tcp().map_or(Ok(true), |stream| stream.is_connected())?;
        match self {
            Socket::Tls(s) if connected => s.shake_hands(),
            _ => Ok(connected),
        }
    }

    /// Asks for a new event if the socket is ready, or as soon as it becomes ready.
    pub fn reregister(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        self.stream().reregister(registry, token)
    }

    /// Estimates the memory of the socket in this process, before its peer has logged in.
    pub fn cost(&self) -> Cost {
        match self {
            Socket::Tls(s) => s.cost(),
            Socket::Tcp(_) | Socket::Unix(_) => Cost::default(),
        }
    }

    /// Appends input to `into`: at most `max` bytes, and not more than its capacity has room for.
    #[inline]
    pub fn read(&mut self, into: &mut Vec<u8>, max: usize) -> rustix::io::Result<usize> {
        match self {
            Socket::Tcp(s) | Socket::Unix(s) => s.read(into, max),
            Socket::Tls(s) => s.read(into, max),
        }
    }

    /// Sends the slices, at most [`SLICES_PER_WRITE`], as far as the socket accepts them.
    #[inline]
    pub fn write(&mut self, slices: &[&[u8]]) -> io::Result<usize> {
        let stream = match self {
            Socket::Tcp(s) | Socket::Unix(s) => s,
            Socket::Tls(s) => return s.write(slices),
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

/// Starts to connect, from the address `source` if possible (Redis:
/// anetTcpNonBlockBestEffortBindConnect). With a session, the connection uses TLS.
pub fn connect(
    to: SocketAddr,
    source: Option<IpAddr>,
    session: Option<Session>,
) -> io::Result<Socket> {
    let from_source = source.and_then(|source| net().connect(to, Some(source)).ok());
    let stream = from_source.map_or_else(|| net().connect(to, None), Ok)?;
    Ok(match session {
        None => Socket::Tcp(stream),
        Some(session) => Socket::with_tls(stream, session),
    })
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
