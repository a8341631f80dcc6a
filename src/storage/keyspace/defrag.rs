//! Active defragmentation *relocates* keys and values: it moves them out of sparsely used memory
//! pages, so that the allocator can return those pages to the operating system. While fragmentation
//! is too high, the node calls [`Defragmenter::run_slice`] between commands.
//!
//! The walk uses SCAN cursors, so the keyspace may change freely between time slices. A `Mover`
//! decides for each allocation whether it must move. Small values move together with their key.
//! Large values are queued and moved over several slices.

use base::alloc::Mover;
use base::io::budget::TimeSlice;

use super::snapshot::Snapshot;
use super::tables::db::Db;
use super::tables::slot_table::{Marked, Probe, TableKind};
use super::{Key, Keyspace};
use crate::data::hashtable::SCAN_BATCH;

/// The position of a walk over all databases.
#[derive(Debug, Default)]
pub(super) struct Defrag {
    db: usize,
    /// Whether the walk is in the table of the keys that expire.
    in_expires: bool,
    cursor: u64,
    /// The keys of the current bucket whose large values still have to move.
    large: Vec<LargeValue>,
    /// The cursor within the value of the last key in `large`.
    value_cursor: u64,
}

/// A key with a large value.
#[derive(Debug)]
struct LargeValue {
    key: Box<[u8]>,
    /// Whether any allocation of the key or its value has moved.
    has_moved: bool,
}

/// The work done by one or more time slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefragStats {
    /// Allocations that have moved (INFO: `active_defrag_hits`).
    pub moved: u64,
    /// Allocations that were checked but left in place.
    pub kept: u64,
    /// Keys of which at least one allocation has moved.
    pub keys_moved: u64,
    /// Keys that were checked, but of which nothing has moved.
    pub keys_kept: u64,
}

impl DefragStats {
    pub fn add(&mut self, slice: DefragStats) {
        self.moved += slice.moved;
        self.kept += slice.kept;
        self.keys_moved += slice.keys_moved;
        self.keys_kept += slice.keys_kept;
    }

    fn count_key(&mut self, has_moved: bool) {
        if has_moved {
            self.keys_moved += 1;
        } else {
            self.keys_kept += 1;
        }
    }
}

/// Relocates the values in a bucket, and defers those that are too large.
struct ValueRelocator<'a> {
    stats: &'a mut DefragStats,
    large: &'a mut Vec<LargeValue>,
    /// Values with more elements than this are queued in `large`.
    elements_max: usize,
    slice: TimeSlice,
}

impl ValueRelocator<'_> {
    /// Moves the value of a record, or queues its key if the value is large. `has_moved` says
    /// whether the record itself has moved.
    fn visit(&mut self, mut record: Marked<'_>, has_moved: bool, mover: &mut Mover) {
        let moved_before = mover.moved;
        if record.is_boxed() {
            let elements = record.free_effort();
            if elements > self.elements_max || (elements > 1 && self.slice.is_over()) {
                self.large.push(LargeValue { key: record.key().into(), has_moved });
                return;
            }

            let mut cursor = record.relocate_value(0, mover);
            while cursor != 0 {
                cursor = record.relocate_value(cursor, mover);
            }
        }
        self.stats.count_key(has_moved || mover.moved > moved_before);
    }
}

/// Runs active defragmentation. Borrows the parts of the keyspace that the walk needs.
pub struct Defragmenter<'a> {
    defrag: &'a mut Defrag,
    dbs: &'a mut [Db],
    snapshot: &'a mut Snapshot,
    cluster: bool,
}

impl<'a> Defragmenter<'a> {
    pub(super) fn new(keyspace: &'a mut Keyspace) -> Self {
        let Keyspace { defrag, dbs, snapshot, cluster, .. } = keyspace;
        Defragmenter { defrag, dbs, snapshot, cluster: *cluster }
    }

    /// Relocates memory until the time slice is over. Values with more than `elements_max` elements
    /// are moved in several steps.
    ///
    /// Returns the statistics of this slice, and whether the walk is complete. If it is, the next
    /// call starts a new walk.
    pub fn run_slice(
        &mut self,
        mut mover: Mover,
        slice: TimeSlice,
        elements_max: usize,
    ) -> (DefragStats, bool) {
        let mut stats = DefragStats::default();
        let mut has_more = true;
        while has_more {
            if self.defrag.large.is_empty() {
                has_more = self.visit_buckets(&mut mover, slice, &mut stats, elements_max);
            } else {
                self.continue_large(&mut mover, slice, &mut stats);
            }
            if slice.is_over() {
                break;
            }
        }

        stats.moved = mover.moved;
        stats.kept = mover.kept;
        (stats, !has_more)
    }

    /// Ends the walk. The next one begins with the first key.
    pub fn end_walk(&mut self) {
        *self.defrag = Defrag::default();
    }

    /// Visits some buckets. Returns false after the last bucket of the last database.
    fn visit_buckets(
        &mut self,
        mover: &mut Mover,
        slice: TimeSlice,
        stats: &mut DefragStats,
        elements_max: usize,
    ) -> bool {
        let Defragmenter { dbs, defrag, .. } = self;
        let Some(db) = dbs.get_mut(defrag.db) else {
            self.end_walk();
            return false;
        };
        if !defrag.in_expires {
            db.prefetch_visits(defrag.cursor);
        }

        for _ in 0..SCAN_BATCH {
            let table_kind = if defrag.in_expires { TableKind::Expires } else { TableKind::Keys };
            let mut values =
                ValueRelocator { stats, large: &mut defrag.large, elements_max, slice };
            defrag.cursor =
                db.relocate_bucket(table_kind, defrag.cursor, mover, |record, has_moved, mover| {
                    values.visit(record, has_moved, mover);
                });

            if defrag.cursor == 0 {
                // This table is done. The expiry table follows the key table, and the next database
                // follows the expiry table.
                defrag.db += usize::from(defrag.in_expires);
                defrag.in_expires = !defrag.in_expires;
                break;
            }
            if !defrag.large.is_empty() || slice.is_over() {
                break;
            }
        }
        true
    }

    /// Continues to relocate the last value in the queue of large values.
    fn continue_large(&mut self, mover: &mut Mover, slice: TimeSlice, stats: &mut DefragStats) {
        let Defragmenter { dbs, defrag, snapshot, cluster } = self;
        let Some(LargeValue { key, has_moved }) = defrag.large.last_mut() else { return };
        let moved_before = mover.moved;
        // With the time `i64::MIN`, no key counts as expired.
        let key = Key::new(key, *cluster);
        let found = dbs.get_mut(defrag.db).map(|db| db.probe(&key, i64::MIN, snapshot));

        let mut cursor = 0;
        if let Some(Probe::Live(mut record)) = found {
            cursor = record.relocate_value(defrag.value_cursor, mover);
            while cursor != 0 && !slice.is_over() {
                cursor = record.relocate_value(cursor, mover);
            }
        }

        *has_moved |= mover.moved > moved_before;
        defrag.value_cursor = cursor;
        if cursor == 0 {
            stats.count_key(*has_moved);
            defrag.large.pop();
        }
    }
}
