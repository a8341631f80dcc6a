//! One `maxmemory` for all shards of a process.
//!
//! The limit is not divided, because an unsharded database or a hash tag can put most of the data
//! on one shard. Each shard instead publishes its usage, and compares the sum with the limit.
//!
//! A shard can only evict its own keys. If the writer always did so, a busy shard would lose its
//! newest keys while an idle one kept its oldest. Eviction is therefore left to the shards with the
//! most evictable keys, and the others may briefly exceed the limit until those have reacted.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::LocalShard;

/// Within an event-loop iteration, a shard publishes its usage after a change of this size.
const PUBLISH_BYTES: usize = 32 << 10;
/// A shard that leaves eviction to another may exceed the limit by `limit / SLACK_DIVISOR` bytes.
const SLACK_DIVISOR: usize = 16;
/// Numbers of keys that differ by less than `1 / TOLERANCE_DIVISOR` count as equal.
const TOLERANCE_DIVISOR: usize = 8;

/// What a shard has last published.
#[derive(Default)]
pub(super) struct MemoryUse {
    counted_bytes: AtomicUsize,
    evictable_keys: AtomicUsize,
}

/// A shard's view of the others' memory. All values stay 0 on a node that is not a shard.
#[derive(Debug, Default)]
pub struct SharedMemory {
    published_bytes: usize,
    /// The memory of the other shards that counts toward `maxmemory`.
    pub others_bytes: usize,
    /// The shard that should evict keys in place of this one.
    pub evictor: Option<usize>,
}

impl SharedMemory {
    /// Whether `own_bytes` is too far from the usage that the other shards know.
    #[inline]
    pub fn is_outdated(&self, own_bytes: usize) -> bool {
        own_bytes.abs_diff(self.published_bytes) > PUBLISH_BYTES
    }

    pub fn publish(&mut self, shard: &LocalShard, own_bytes: usize, evictable_keys: usize) {
        self.published_bytes = own_bytes;
        shard.member().memory.counted_bytes.store(own_bytes, Relaxed);
        shard.member().memory.evictable_keys.store(evictable_keys, Relaxed);
    }

    /// Reads what the other shards have published.
    pub fn refresh(&mut self, shard: &LocalShard) {
        let own_keys = shard.member().memory.evictable_keys.load(Relaxed);
        let mut most_keys = own_keys + own_keys / TOLERANCE_DIVISOR;
        self.others_bytes = 0;
        self.evictor = None;

        for (index, member) in shard.set.members.iter().enumerate() {
            if index == shard.index {
                continue;
            }
            self.others_bytes += member.memory.counted_bytes.load(Relaxed);
            let keys = member.memory.evictable_keys.load(Relaxed);
            if keys > most_keys {
                most_keys = keys;
                self.evictor = Some(index);
            }
        }
    }

    /// Wakes the shard that should evict keys, if the total is above `limit_bytes`.
    pub fn wake_evictor(&self, shard: &LocalShard, limit_bytes: usize) {
        if let Some(index) = self.evictor
            && self.published_bytes + self.others_bytes > limit_bytes
        {
            shard.set.members[index].notify();
        }
    }

    /// Converts the limit of all shards to that of this one. In both, 0 means no limit.
    #[inline]
    pub fn own_limit(&self, limit_bytes: usize) -> usize {
        if limit_bytes == 0 { 0 } else { limit_bytes.saturating_sub(self.others_bytes).max(1) }
    }

    /// Like [`SharedMemory::own_limit`], for the usage above which this shard evicts its own keys.
    #[inline]
    pub fn eviction_limit(&self, limit_bytes: usize) -> usize {
        let slack = if self.evictor.is_some() { limit_bytes / SLACK_DIVISOR } else { 0 };
        self.own_limit(limit_bytes.saturating_add(slack))
    }
}
