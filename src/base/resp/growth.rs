//! Limits the growth of a reply while its command is still running. A single command can produce
//! more output than the node has memory for, so checking afterwards would be too late. To keep the
//! cost low, the limits are only checked when an already long output needs more memory.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::alloc;
use crate::limits::REPLY_CHUNK_BYTES;

/// Free pages are returned to the OS before an output exceeds `used_memory_max / PURGE_DIVISOR`,
/// because they do not count as used memory, yet a large buffer cannot reuse them.
const PURGE_DIVISOR: usize = 32;

/// Why a reply is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    OutputLimit,
    Memory,
}

/// The limits that all clients of a node share. 0 means no limit.
#[derive(Debug, Default)]
pub struct ReplyLimits {
    /// The highest `used_memory` that a long reply may cause.
    used_memory_max: AtomicUsize,
    /// The hard output buffer limit of normal clients.
    normal_bytes_max: AtomicUsize,
    /// The hard output buffer limit of Pub/Sub clients.
    subscriber_bytes_max: AtomicUsize,
}

impl ReplyLimits {
    /// Sets how high a long reply may raise `used_memory`.
    pub fn set_used_memory_max(&self, bytes: usize) {
        self.used_memory_max.store(bytes, Relaxed);
    }

    /// Sets the hard limits for the output of one client.
    pub fn set_output_max(&self, normal_bytes: usize, subscriber_bytes: usize) {
        self.normal_bytes_max.store(normal_bytes, Relaxed);
        self.subscriber_bytes_max.store(subscriber_bytes, Relaxed);
    }

    /// Checks whether an output of `pending` bytes may allocate `needed` more bytes. Returns how
    /// many bytes the output may allocate beyond that.
    pub(super) fn spare_bytes(
        &self,
        is_subscriber: bool,
        pending: usize,
        needed: usize,
    ) -> Result<usize, Overflow> {
        let hard = if is_subscriber { &self.subscriber_bytes_max } else { &self.normal_bytes_max };
        let output_max = match hard.load(Relaxed) {
            0 => usize::MAX,
            // The exact check after the command does not count the reply buffer. This check must
            // not be stricter.
            bytes => bytes.saturating_add(2 * REPLY_CHUNK_BYTES),
        };
        let spare = output_max.checked_sub(pending + needed).ok_or(Overflow::OutputLimit)?;

        // Unused capacity counts as used memory, so one reply may reserve only half of what is
        // left.
        let spare_memory = self.spare_memory(pending, needed).ok_or(Overflow::Memory)?;
        Ok(spare.min(spare_memory / 2))
    }

    /// Checks whether a buffer of `buffered` bytes may allocate `needed` more bytes. Returns how
    /// many bytes the node may allocate beyond that.
    pub fn spare_memory(&self, buffered: usize, needed: usize) -> Option<usize> {
        let used_max = self.used_memory_max.load(Relaxed);
        if used_max == 0 {
            return Some(usize::MAX);
        }

        let room = used_max.checked_sub(alloc::used_memory() + needed)?;
        if needed > 0 && buffered + needed > used_max / PURGE_DIVISOR {
            alloc::purge();
        }
        Some(room)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::resp::Reply;

    const LIMIT: usize = 1_200_000;

    /// Writes elements of each kind until the reply is cut off.
    fn check(limits: ReplyLimits, expected: Overflow) {
        let limits = Arc::new(limits);
        let writers: [fn(&mut Reply); 5] = [
            |reply| reply.bulk(&[0; 1000]),
            |reply| reply.int(i64::MIN),
            |reply| reply.double(0.123_456_789),
            |reply| reply.null(),
            |reply| reply.bulk_owned(vec![0; 80 << 10]),
        ];
        for write in writers {
            let mut reply = Reply { limits: Some(Arc::clone(&limits)), ..Reply::default() };
            let array = reply.array_deferred();
            while reply.overflow.is_none() {
                write(&mut reply);
                assert!(reply.output.pending() < LIMIT * 5 / 4);
            }
            reply.end(array, 1);
            assert_eq!(reply.overflow, Some(expected));
            assert!(reply.output.pending() > LIMIT * 3 / 4);
        }
    }

    #[test]
    fn a_reply_ends_at_the_output_limit() {
        let limits = ReplyLimits::default();
        limits.set_output_max(LIMIT, 1);
        check(limits, Overflow::OutputLimit);
    }

    #[test]
    #[cfg(feature = "jemalloc")]
    fn a_reply_ends_when_no_memory_is_left() {
        let _counted = alloc::Account::open().register_thread();
        let limits = ReplyLimits::default();
        limits.set_used_memory_max(LIMIT);
        check(limits, Overflow::Memory);
    }
}
