//! The clients that have recently read this node's log.
//!
//! Readers do not register, and never pin the log. But when a log is about to disappear, a short
//! wait can save them a snapshot. That happens when a primary shuts down without a successor, when
//! a shard ends after giving away its slots, and when a new replica replaces a leaving primary.

use std::collections::BTreeMap;

use cluster::{Cluster, FeedReaders};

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
    syncs: u64,
    /// The end of the log when `syncs` last changed. That replica may lack the earlier log.
    last_sync_offset: u64,
    /// Since when readers have kept this node a primary.
    waits_since_ms: Option<u64>,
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

    /// Removes inactive readers, and tells the cluster whether this primary must stay as it is.
    /// `syncs` counts the full and partial syncs of its replicas.
    pub(super) fn update(
        &mut self,
        cluster: Option<&mut Cluster>,
        syncs: u64,
        log_end: u64,
        now_ms: u64,
    ) {
        if now_ms >= self.next_sweep_ms {
            self.next_sweep_ms = now_ms + SWEEP_MS;
            self.by_address.retain(|_, reader| now_ms < reader.seen_ms + ACTIVE_MS);
        }
        if std::mem::replace(&mut self.syncs, syncs) != syncs {
            self.last_sync_offset = log_end;
        }

        // A reader that has finished the spans of a shard without slots simply does not come back.
        let Some(cluster) = cluster else { return };
        let readers = if self.is_empty() {
            FeedReaders::None
        } else if cluster.peers().is_leaving_cluster() && self.any_behind(self.last_sync_offset) {
            FeedReaders::BehindSuccessor
        } else {
            FeedReaders::Active
        };
        cluster.set_feed_readers(readers);

        if !cluster.moves().awaits_feed_readers() {
            self.waits_since_ms = None;
            return;
        }
        let since_ms = *self.waits_since_ms.get_or_insert_with(|| {
            log::info!("This node remains a primary while readers of the change feed catch up.");
            now_ms
        });
        if now_ms >= since_ms + READER_WAIT_MS {
            cluster.set_feed_readers(FeedReaders::None);
        }
    }
}
