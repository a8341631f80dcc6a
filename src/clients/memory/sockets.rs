//! Accounts for the kernel memory of client sockets.
//!
//! This memory is charged to the container, and a single socket can hold megabytes of replies that
//! its peer does not read. The node therefore measures sockets, and throttles them while they
//! exceed their budget. Unread replies then stay in the node, where the client limits apply.
//!
//! The limit applies only if `maxmemory` is a percentage (a *share*) of the container's memory.

use base::io::net::{Draining, Socket};

use super::Memory;

/// Sockets are throttled while their queues hold more than `maxmemory / SOCKETS_DIVISOR` bytes.
const SOCKETS_DIVISOR: u64 = 32;
/// The kernel's memory for a connected socket with empty queues.
const SOCKET_STATE_BYTES: usize = 4096;
/// Accepted or throttled sockets can fill a container between two runs of the cron, so an extra
/// sample is taken after this many of them.
const SOCKETS_PER_SAMPLE: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct Sockets {
    /// The kernel's memory for the queues of all measured sockets, including `draining`.
    queued_bytes: u64,
    /// The sockets of closed clients that still have unsent data in the kernel.
    draining: Vec<Draining>,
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
}

impl Memory {
    /// Returns how much of `maxmemory` a socket with empty queues takes, in bytes.
    pub fn socket_state_bytes(&self) -> usize {
        if self.limits.is_share() { SOCKET_STATE_BYTES } else { 0 }
    }

    /// Returns how many bytes one write may add to the queues of the kernel. `None` means no limit.
    /// One socket gets a quarter of the remaining budget, which leaves room for the others.
    #[inline]
    pub fn socket_room(&self) -> Option<usize> {
        let budget = self.limits.maxmemory_bytes / SOCKETS_DIVISOR;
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

    /// Closes a socket whose last measurement was `bytes`. With `discards`, output that the peer
    /// has not read may be dropped.
    pub fn close_socket(&mut self, socket: Socket, bytes: usize, discards: bool) {
        // After an error, the socket is closed in the normal way.
        let draining = Draining::close(socket, discards).unwrap_or(None);
        self.on_socket_measured(bytes, draining.as_ref().map_or(0, Draining::bytes));
        self.sockets.draining.extend(draining);
    }

    /// The number of closed clients whose sockets are still open.
    pub fn draining_sockets(&self) -> usize {
        self.sockets.draining.len()
    }

    /// Measures the sockets of closed clients, and drops those that have drained.
    pub fn poll_draining_sockets(&mut self) {
        let sum = |sockets: &[Draining]| sockets.iter().map(Draining::bytes).sum();
        let before = sum(&self.sockets.draining);
        self.sockets.draining.retain_mut(Draining::measure);
        self.on_socket_measured(before, sum(&self.sockets.draining));
    }
}
