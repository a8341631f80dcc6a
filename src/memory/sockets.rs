//! The memory that the kernel holds for the sockets of clients. A container pays for this memory,
//! and one socket takes megabytes of replies that its peer does not read. So the node measures
//! sockets, and throttles them while they exceed their budget. Unread
//! replies then stay in the node, where the limits for clients apply.

use std::io;
use std::net::Shutdown;
use std::time::Duration;

use super::Memory;
use crate::base::limits::THROTTLED_WRITE_BYTES;
use crate::io::net::socket::Socket;
use crate::io::tuning::{SocketBytes, socket_bytes};

/// Sockets are throttled while their queues hold more than `maxmemory / SOCKETS_PART` bytes.
const SOCKETS_PART: u64 = 32;
/// The kernel's memory for a connected socket with empty queues.
const SOCKET_STATE_BYTES: usize = 4096;
/// Accepted or throttled sockets can fill a container between two runs of the cron. So this number
/// of them causes an extra sample.
const SOCKETS_PER_SAMPLE: u32 = 32;
/// The kernel's memory for one write to a Unix socket, in addition to the data.
const UNIX_WRITE_OVERHEAD_BYTES: usize = 768;
/// A closed socket with fewer unread bytes is forgotten. A throttled socket stays below this size.
const DRAINING_BYTES_MIN: usize = 4 * THROTTLED_WRITE_BYTES;

/// Limits the unread output of one socket.
#[derive(Debug, Default)]
pub struct Throttle {
    /// The output since the last measurement, in bytes.
    unmeasured_bytes: usize,
    /// While the socket is throttled: the value that restores its option.
    restored: Option<usize>,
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
        if self.restored.is_none() {
            // The kernel doubles the size of a buffer that a program sets. For TCP, 0 selects the
            // system's default.
            let restored = match socket.tcp() {
                Some(_) => 0,
                None => socket.stream().system().map_or(Ok(0), |unix| unix.send_buffer_size())? / 2,
            };
            set_unsent_limit(socket, 1)?;
            self.restored = Some(restored);
        }
        Ok(())
    }

    /// Undoes [`Throttle::tighten`].
    pub fn loosen(&mut self, socket: &Socket) -> io::Result<()> {
        self.restored.take().map_or(Ok(()), |bytes| set_unsent_limit(socket, bytes))
    }
}

/// For TCP, the limit leaves out bytes in flight. So a distant peer that reads keeps its speed.
fn set_unsent_limit(socket: &Socket, bytes: usize) -> io::Result<()> {
    let Some(system) = socket.stream().system() else { return Ok(()) };
    match socket.tcp() {
        Some(_) => system.set_tcp_notsent_lowat(bytes as u32),
        None => system.set_send_buffer_size(bytes),
    }
}

#[derive(Debug, Default)]
pub(super) struct Sockets {
    /// The kernel's memory for the queues of all measured sockets, including `draining`.
    queued_bytes: u64,
    /// The sockets of closed clients, each with the output that its peer has not read. The kernel
    /// keeps this output after a close. So the node keeps these sockets, to count their memory.
    draining: Vec<(socket2::Socket, usize)>,
    /// The number of sockets that have grown since the last sample of the system.
    unsampled: u32,
}

impl Sockets {
    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    pub(super) fn on_sample(&mut self) {
        self.unsampled = 0;
    }

    /// Returns the bytes that the kernel still has.
    fn close(&mut self, socket: Socket, discards: bool) -> io::Result<usize> {
        let Some(system) = socket.stream().system() else { return Ok(0) };
        let SocketBytes { output, .. } = socket_bytes(system);
        if discards && output > 0 && socket.tcp().is_some() {
            // A reset frees the output at once. Unix sockets have no reset.
            return system.set_linger(Some(Duration::ZERO)).map(|()| 0);
        }
        if output < DRAINING_BYTES_MIN {
            return Ok(0);
        }
        let kept = system.try_clone()?;
        // TLS sends its last message when the socket is dropped.
        drop(socket);
        kept.shutdown(Shutdown::Both)?;
        self.draining.push((kept, output));
        Ok(output)
    }
}

impl Memory {
    /// Returns how much of `maxmemory` a socket with empty queues takes, in bytes.
    pub fn socket_state_bytes(&self) -> usize {
        if self.limits.is_share() { SOCKET_STATE_BYTES } else { 0 }
    }

    /// Returns how many bytes one write may add to the queues of the kernel. `None` means no limit.
    /// One socket gets a quarter of the remaining budget, so that others find room, too.
    #[inline]
    pub fn socket_room(&self) -> Option<usize> {
        let budget = self.limits.maxmemory_bytes / SOCKETS_PART;
        let room = budget.saturating_sub(self.sockets.queued_bytes) / 4;
        self.limits.is_share().then_some(room as usize)
    }

    /// Notes that the kernel's memory for a socket has changed from `before` to `now` bytes. Growth
    /// counts like an allocation.
    pub fn on_socket_measured(&mut self, before: usize, now: usize) {
        self.sockets.queued_bytes = self.sockets.queued_bytes + now as u64 - before as u64;
        if let Some(at) = &mut self.check_at {
            *at -= now.saturating_sub(before) as i64;
        }
    }

    /// Notes that a socket was accepted or throttled. Returns whether a sample is due.
    pub fn on_socket_growth(&mut self) -> bool {
        self.sockets.unsampled += u32::from(self.limits.is_share());
        self.sockets.unsampled >= SOCKETS_PER_SAMPLE
    }

    /// Closes a socket whose last measurement was `bytes`. With `discards`, the peer has no claim
    /// to its unread output.
    pub fn close_socket(&mut self, socket: Socket, bytes: usize, discards: bool) {
        // After an error, the socket is closed in the normal way.
        let left = self.sockets.close(socket, discards).unwrap_or(0);
        self.on_socket_measured(bytes, left);
    }

    /// The number of closed clients whose sockets are still open.
    pub fn draining_sockets(&self) -> usize {
        self.sockets.draining.len()
    }

    /// Measures the sockets of closed clients, and drops those that have drained.
    pub fn poll_draining_sockets(&mut self) {
        let (mut before, mut now) = (0, 0);
        self.sockets.draining.retain_mut(|(socket, bytes)| {
            before += std::mem::replace(bytes, socket_bytes(socket).output);
            let stays = *bytes >= DRAINING_BYTES_MIN;
            now += if stays { *bytes } else { 0 };
            stays
        });
        self.on_socket_measured(before, now);
    }
}
