//! Clients that send requests but never read, so that replies pile up in the server.

use std::io;

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, setrlimit};
use socket2::{SockAddr, Socket, Type};

/// Sets the limit on open files, for this program and for the servers that it starts later.
pub fn set_open_file_limit(files: usize) -> Result<()> {
    let limit = Some(files as u64);
    setrlimit(Resource::Nofile, Rlimit { current: limit, maximum: limit })
        .with_context(|| format!("cannot allow {files} open files"))
}

/// A non-blocking connection over TCP or a Unix socket.
pub struct SlowClient(Socket);

impl SlowClient {
    /// Opens the connection.
    pub fn connect(address: &SockAddr) -> io::Result<SlowClient> {
        let socket = Socket::new(address.domain(), Type::STREAM, None)?;
        socket.connect(address)?;
        socket.set_nonblocking(true)?;
        Ok(SlowClient(socket))
    }

    /// Sends as much of `requests` as the socket buffer takes.
    pub fn send(&self, requests: &[u8]) -> io::Result<()> {
        self.0.send(requests).map(drop)
    }

    /// Returns true if the server has closed the connection, even if replies are still unread.
    pub fn is_closed(&self) -> bool {
        let mut sockets = [PollFd::new(&self.0, PollFlags::RDHUP)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}
