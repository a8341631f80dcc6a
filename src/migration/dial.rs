//! Blocking connections to other nodes, for commands that wait for another node (see
//! `core::peers`). The event loop is blocked while they wait.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket as RawSocket, Type};

use super::peers::{Dialer, Progress, Stream, Target};
use crate::io::clock;
use crate::io::resolver::Destination;
use crate::io::socket::Socket;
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
            let left = time_left(deadline)?;
            let source = route.source(address);
            if target.source.is_some() && source.is_none() {
                failure = io::ErrorKind::AddrNotAvailable.into();
                continue;
            }
            let connected = connect(address, source, left)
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
        stream: TcpStream,
        peer: IpAddr,
        deadline: Option<Instant>,
    ) -> io::Result<Socket> {
        let Some(tls) = &self.tls else { return Ok(Socket::Tcp(stream)) };
        let mut socket = Socket::with_tls(stream, tls.connect(peer)?);
        while !socket.is_ready()? {
            wait(&socket, false, time_left(deadline)?)?;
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

fn connect(to: SocketAddr, from: Option<IpAddr>, timeout: Duration) -> io::Result<TcpStream> {
    let socket = RawSocket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    if let Some(from) = from {
        socket.bind(&SocketAddr::new(from, 0).into())?;
    }
    socket.connect_timeout(&to.into(), timeout)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    Ok(TcpStream::from_std(socket.into()))
}

/// A connection that blocks only in [`wait`].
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
        self::wait(&self.socket, !out.is_empty(), wait)?;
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

/// Waits until the socket has input. With `writing`, also stops waiting when it accepts output.
fn wait(socket: &Socket, writing: bool, wait: Duration) -> io::Result<()> {
    let stream = socket.tcp().ok_or(io::ErrorKind::Unsupported)?;
    let output = if writing { PollFlags::OUT } else { PollFlags::empty() };
    // If the timeout is too long for `Timespec`, wait without a timeout.
    let timeout = Timespec::try_from(wait).ok();
    match poll(&mut [PollFd::new(stream, PollFlags::IN | output)], timeout.as_ref()) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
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
