//! Limits and measures the kernel memory that is held by output for a peer that does not read.
//!
//! Socket buffers count toward a container's memory limit, but not toward `used_memory`. A
//! [`Throttle`] keeps the buffer of an open socket small, and [`Draining`] keeps track of the
//! buffer of a closed one.

use std::io;
use std::net::Shutdown;
use std::time::Duration;

use super::Socket;
use crate::io::platform::{self, socket_bytes};
use crate::limits::THROTTLED_WRITE_BYTES;

/// The kernel's memory for one write to a Unix socket, in addition to the data.
const UNIX_WRITE_OVERHEAD_BYTES: usize = 768;
/// A closed socket with less unread output than this is no longer tracked. A throttled socket stays
/// below this size.
const DRAINING_BYTES_MIN: usize = 4 * THROTTLED_WRITE_BYTES;

/// Limits the unread output of one socket.
#[derive(Debug, Default)]
pub struct Throttle {
    /// The output since the last measurement, in bytes.
    unmeasured_bytes: usize,
    /// The socket option value to restore when throttling ends. `None` while not throttled.
    original_limit: Option<usize>,
}

impl Throttle {
    /// Counts a write. Returns whether enough was written for a new measurement.
    pub fn note_write(&mut self, socket: &Socket, bytes: usize) -> bool {
        let overhead = if socket.tcp().is_none() { UNIX_WRITE_OVERHEAD_BYTES } else { 0 };
        self.unmeasured_bytes += bytes + overhead;
        let is_due = self.unmeasured_bytes >= THROTTLED_WRITE_BYTES;
        if is_due {
            self.unmeasured_bytes = 0;
        }
        is_due
    }

    /// Makes the kernel report the socket as writable only when nearly all output has left.
    pub fn tighten(&mut self, socket: &Socket) -> io::Result<()> {
        if self.original_limit.is_none() {
            // Remember what `loosen` must set. The kernel reports twice the send buffer size that
            // was set, so the value is halved. For TCP, 0 selects the system's default.
            let original_limit = match socket.tcp() {
                Some(_) => 0,
                None => socket.stream().system().map_or(Ok(0), |unix| unix.send_buffer_size())? / 2,
            };
            set_unsent_limit(socket, 1)?;
            self.original_limit = Some(original_limit);
        }
        Ok(())
    }

    /// Undoes [`Throttle::tighten`].
    pub fn loosen(&mut self, socket: &Socket) -> io::Result<()> {
        self.original_limit.take().map_or(Ok(()), |bytes| set_unsent_limit(socket, bytes))
    }
}

/// Limits the unsent output in the kernel. For TCP, bytes in flight do not count, so a high-latency
/// peer that keeps reading is not slowed down.
fn set_unsent_limit(socket: &Socket, bytes: usize) -> io::Result<()> {
    let Some(system) = socket.stream().system() else { return Ok(()) };
    match socket.tcp() {
        Some(_) => platform::set_unsent_limit(system, bytes as u32),
        None => system.set_send_buffer_size(bytes),
    }
}

/// A logically closed socket whose peer has not read all output. The kernel would keep that output
/// after a close, so we hold on to the descriptor in order to keep accounting for the memory.
#[derive(Debug)]
pub struct Draining {
    socket: socket2::Socket,
    bytes: usize,
}

impl Draining {
    /// Closes a socket. If `discards` is set, unread output may be thrown away. Returns `None` if
    /// too little output remains in the kernel to be worth tracking.
    pub fn close(socket: Socket, discards: bool) -> io::Result<Option<Draining>> {
        let Some(system) = socket.stream().system() else { return Ok(None) };
        let bytes = socket_bytes(system).output;
        if discards && bytes > 0 && socket.tcp().is_some() {
            // A reset frees the output at once. Unix sockets have no reset.
            return system.set_linger(Some(Duration::ZERO)).map(|()| None);
        }
        if bytes < DRAINING_BYTES_MIN {
            return Ok(None);
        }

        let kept = system.try_clone()?;
        // TLS sends its last message when the socket is dropped.
        drop(socket);
        kept.shutdown(Shutdown::Both)?;
        Ok(Some(Draining { socket: kept, bytes }))
    }

    /// The unread output at the last measurement.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Measures the unread output again. Returns whether enough is left to keep tracking the
    /// socket.
    pub fn measure(&mut self) -> bool {
        self.bytes = socket_bytes(&self.socket).output;
        self.bytes >= DRAINING_BYTES_MIN
    }
}
