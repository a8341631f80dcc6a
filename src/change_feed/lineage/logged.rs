//! The lineage as a part of the data: replicas and the AOF get its changes, and snapshots have all
//! of it.

use std::ops::Range;

use consensus::lineage::{LineageEntry, ShardLineage};
use serde::{Deserialize, Serialize};

/// A change of the [`LoggedLineage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageLogEntry {
    pub(super) change: LineageEntry,
    /// The replication ID of the primary that has made the change.
    pub(super) writer: String,
    /// Only a snapshot has this, because the log itself shows where it is quiet.
    #[serde(default, skip_serializing_if = "Range::is_empty")]
    pub(super) quiet: Range<u64>,
}

/// The lineage of this node's data, with the facts that decide whether it can be continued.
#[derive(Debug, Default)]
pub struct LoggedLineage {
    pub(super) state: Option<ShardLineage>,
    /// The replication ID of the last entry.
    pub(super) writer: String,
    /// Whether the data may no longer be what `state` describes. The state is not simply dropped,
    /// because the AOF and the replicas still have it until a primary logs its replacement.
    pub(super) is_stale: bool,
    /// The latest stretch of the log that is known to change no keys.
    quiet: Range<u64>,
    /// The quiet stretch that ends where this node's log began.
    quiet_before_log: Range<u64>,
}

impl LoggedLineage {
    /// Whether the shard's primary writes the feed, so that no change may bypass the log.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.state.is_some()
    }

    /// The lineage, unless there is none that describes the data.
    pub fn get(&self) -> Option<&ShardLineage> {
        if self.is_stale { None } else { self.state.as_ref() }
    }

    /// Call this when the data has changed without being logged. All earlier positions diverge.
    pub fn invalidate(&mut self) {
        self.is_stale = self.is_on();
    }

    /// Applies an entry from the primary or from a file.
    pub fn apply(&mut self, entry: LineageLogEntry) {
        if matches!(entry.change, LineageEntry::Replace(_)) {
            *self = LoggedLineage { quiet: entry.quiet, ..LoggedLineage::default() };
        }
        entry.change.apply(&mut self.state);
        self.writer = entry.writer;
    }

    /// The entry that recreates this state.
    pub fn snapshot(&self) -> Option<LineageLogEntry> {
        let change = LineageEntry::Replace(Some(self.get()?.clone()));
        Some(LineageLogEntry { change, writer: self.writer.clone(), quiet: self.quiet.clone() })
    }

    /// Records that the log changes no keys between these offsets.
    pub fn note_quiet(&mut self, offsets: Range<u64>) {
        if offsets.start == self.quiet.end {
            self.quiet.end = offsets.end;
        } else {
            self.quiet = offsets;
        }
    }

    /// Call this when loaded data continues with an empty log at `offset`.
    pub fn on_log_reset(&mut self, offset: u64) {
        self.note_quiet(offset..offset);
        self.quiet_before_log = self.quiet.clone();
    }

    pub(crate) fn quiet_before_log(&self) -> &Range<u64> {
        &self.quiet_before_log
    }
}
