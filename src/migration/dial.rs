//! Blocking connections to other nodes, for commands that wait for another node (see
//! `core::peers`). The event loop is blocked while they wait.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::peers::{Dialer, Progress, Stream, Target};
use crate::io::clock;
use crate::io::net::resolver::Destination;
use crate::io::net::socket::Socket;
use crate::io::net::{self, net};
use crate::io::tls::Tls;

/// Opens connections over TCP, with TLS if the cluster uses TLS.
#[derive(Default)]
pub struct TcpDialer {
    /// The TLS settings of new connections. None if connections are not encrypted.
    pub tls: Option<Tls>,
}

impl Dialer for TcpDialer {
    fn dial(&mut self, target: &Target<'_>, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        let deadline = clock::instant().checked_add(timeout);
        let port = str::from_utf8(target.port).ok().and_then(|port| port.parse().ok());
        let port = port.ok_or(io::ErrorKind::InvalidInput)?;
        let destination = Destination::new(target.host, port, target.source)?;
        let mut route = destination.resolve_within(timeout)?;
        let mut failure = io::Error::from(io::ErrorKind::NotFound);
        while let Some(address) = route.next() {
            let source = route.source(address);
            if target.source.is_some() && source.is_none() {
                failure = io::ErrorKind::AddrNotAvailable.into();
                continue;
            }
            let connected = connect(address, source, deadline)
                .and_then(|stream| self.secure(stream, address.ip(), deadline));
            match connected {
                Ok(socket) => return Ok(Box::new(Blocking { socket, input: Vec::new() })),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

impl TcpDialer {
    /// Runs the TLS handshake if connections use TLS.
    fn secure(
        &self,
        stream: net::Stream,
        peer: IpAddr,
        deadline: Option<Instant>,
    ) -> io::Result<Socket> {
        let Some(tls) = &self.tls else { return Ok(Socket::Tcp(stream)) };
        let mut socket = Socket::with_tls(stream, tls.connect(peer)?);
        while !socket.is_ready()? {
            socket.stream().wait(false, time_left(deadline)?)?;
        }
        Ok(socket)
    }
}

/// The time until a deadline. Returns an error if it has passed.
fn time_left(deadline: Option<Instant>) -> io::Result<Duration> {
    let Some(deadline) = deadline else { return Ok(Duration::MAX) };
    let left = deadline.saturating_duration_since(clock::instant());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

fn connect(
    to: SocketAddr,
    from: Option<IpAddr>,
    deadline: Option<Instant>,
) -> io::Result<net::Stream> {
    let stream = net().connect(to, from)?;
    while !stream.is_connected()? {
        stream.wait(true, time_left(deadline)?)?;
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A connection that blocks only in `wait`.
struct Blocking {
    socket: Socket,
    /// Room for one read.
    input: Vec<u8>,
}

impl Stream for Blocking {
    fn exchange(&mut self, out: &[u8], input: &mut [u8], wait: Duration) -> io::Result<Progress> {
        let progress = self.try_exchange(out, input)?;
        if progress != Progress::default() || wait.is_zero() {
            return Ok(progress);
        }
        self.socket.stream().wait(!out.is_empty(), wait)?;
        self.try_exchange(out, input)
    }
}

impl Blocking {
    /// Reads before it writes, so that replies are not lost if the connection is broken.
    fn try_exchange(&mut self, out: &[u8], input: &mut [u8]) -> io::Result<Progress> {
        let read = if input.is_empty() { None } else { self.read(input)? };
        if read == Some(0) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let read = read.unwrap_or(0);
        let written = if out.is_empty() { Ok(None) } else { possible(self.socket.write(&[out])) };
        match written {
            Ok(written) => Ok(Progress { written: written.unwrap_or(0), read }),
            // The next call returns the error.
            Err(_) if read > 0 => Ok(Progress { written: 0, read }),
            Err(error) => Err(error),
        }
    }

    /// Reads once. Returns None if there is no input now.
    fn read(&mut self, input: &mut [u8]) -> io::Result<Option<usize>> {
        self.input.clear();
        self.input.reserve_exact(input.len());
        match self.socket.read(&mut self.input, input.len()) {
            Ok(n) => {
                input[..n].copy_from_slice(&self.input);
                Ok(Some(n))
            }
            Err(Errno::AGAIN | Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// The number of bytes. None if the call would block.
fn possible(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Ok(done) => Ok(Some(done)),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
