//! The clients that have recently read this node's log.
//!
//! Readers do not register, and never pin the log. But when a log is about to disappear, a short
//! wait can save them a snapshot. That happens when a primary shuts down without a successor, and
//! when a shard ends after it has given away its slots.

use std::collections::BTreeMap;

use cluster::Cluster;

/// The longest wait for readers.
pub const READER_WAIT_MS: u64 = 60_000;
/// A reader counts as active for this long after a fetch.
const ACTIVE_MS: u64 = 5000;
/// How often inactive readers are removed.
const SWEEP_MS: u64 = 100;
/// Further readers share one entry, which never counts as having caught up.
const READERS_MAX: usize = 1024;

struct RecentReader {
    seen_ms: u64,
    /// The reader needs nothing before this log offset.
    confirmed_offset: u64,
}

/// See the module comment.
#[derive(Default)]
pub struct RecentReaders {
    by_address: BTreeMap<String, RecentReader>,
    next_sweep_ms: u64,
    /// Since when readers have kept this shard from ending.
    drains_since_ms: Option<u64>,
}

impl RecentReaders {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_address.is_empty()
    }

    pub(super) fn note(&mut self, address: &str, confirmed_offset: u64, now_ms: u64) {
        let has_room = self.by_address.len() < READERS_MAX || self.by_address.contains_key(address);
        let (address, confirmed_offset) =
            if has_room { (address, confirmed_offset) } else { ("", 0) };
        self.by_address.insert(address.into(), RecentReader { seen_ms: now_ms, confirmed_offset });
    }

    /// Whether an active reader may still need the log before `offset`.
    pub fn any_behind(&self, offset: u64) -> bool {
        self.by_address.values().any(|reader| reader.confirmed_offset < offset)
    }

    /// Removes inactive readers, and tells the cluster whether this shard must stay. A reader that
    /// has finished the spans of a shard without slots simply does not come back.
    pub(super) fn update(&mut self, cluster: Option<&mut Cluster>, now_ms: u64) {
        if now_ms >= self.next_sweep_ms {
            self.next_sweep_ms = now_ms + SWEEP_MS;
            self.by_address.retain(|_, reader| now_ms < reader.seen_ms + ACTIVE_MS);
        }

        let Some(cluster) = cluster else { return };
        if cluster.has_slots() || cluster.me().is_replica() {
            self.drains_since_ms = None;
        } else if self.drains_since_ms.is_none() && !self.is_empty() {
            log::info!("This shard has no slots left, but waits for readers of the change feed.");
            self.drains_since_ms = Some(now_ms);
        }

        let has_time = self.drains_since_ms.is_none_or(|since| now_ms < since + READER_WAIT_MS);
        cluster.set_has_feed_readers(has_time && !self.is_empty());
    }
}
