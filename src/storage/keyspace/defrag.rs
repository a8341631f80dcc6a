//! Active defragmentation: moves keys and values out of sparse pages, so that the allocator can
//! return these pages to the system. The node calls [`Defragmenter::run_slice`] between
//! commands while too much memory is wasted.
//!
//! The walk uses the cursors of SCAN, so it survives all changes between its slices. Small values
//! move together with their key. Large values are noted, and move in several slices.

use base::alloc::Mover;
use base::io::budget::Slice;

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
    large: Vec<Large>,
    /// The cursor within the value of the last key in `large`.
    value_cursor: u64,
}

/// A key with a large value.
#[derive(Debug)]
struct Large {
    key: Box<[u8]>,
    /// Whether any allocation of the key or its value has moved.
    has_moved: bool,
}

/// What one or more slices have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefragStats {
    /// Allocations that have moved (INFO: `active_defrag_hits`).
    pub moved: u64,
    /// Allocations that were checked and have stayed.
    pub kept: u64,
    pub keys_moved: u64,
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
        *if has_moved { &mut self.keys_moved } else { &mut self.keys_kept } += 1;
    }
}

/// What the walk does with the values of a bucket.
struct Values<'a> {
    figures: &'a mut DefragStats,
    large: &'a mut Vec<Large>,
    elements_max: usize,
    slice: Slice,
}

impl Values<'_> {
    /// Moves the value of a record, or notes its key if the value is large. `has_moved` says
    /// whether the record itself has moved.
    fn visit(&mut self, mut record: Marked<'_>, has_moved: bool, mover: &mut Mover) {
        let moved_before = mover.moved;
        if record.is_boxed() {
            let elements = record.free_effort();
            if elements > self.elements_max || elements > 1 && self.slice.is_over() {
                return self.large.push(Large { key: record.key().into(), has_moved });
            }
            let mut cursor = record.relocate_value(0, mover);
            while cursor != 0 {
                cursor = record.relocate_value(cursor, mover);
            }
        }
        self.figures.count_key(has_moved || mover.moved > moved_before);
    }
}

/// The walk, together with the tables whose memory it moves.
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

    /// Moves memory until the slice is over. Values with more than `elements_max`
    /// elements move in several steps. Also returns whether the walk has visited everything. If so,
    /// the next call begins a new walk.
    pub fn run_slice(
        &mut self,
        mut mover: Mover,
        slice: Slice,
        elements_max: usize,
    ) -> (DefragStats, bool) {
        let mut figures = DefragStats::default();
        let mut goes_on = true;
        while goes_on {
            if self.defrag.large.is_empty() {
                goes_on = self.visit_buckets(&mut mover, slice, &mut figures, elements_max);
            } else {
                self.continue_large(&mut mover, slice, &mut figures);
            }
            if slice.is_over() {
                break;
            }
        }
        (figures.moved, figures.kept) = (mover.moved, mover.kept);
        (figures, !goes_on)
    }

    /// Ends the walk. The next one begins with the first key.
    pub fn end_walk(&mut self) {
        *self.defrag = Defrag::default();
    }

    /// Visits some buckets. Returns false after the last bucket of the last database.
    fn visit_buckets(
        &mut self,
        mover: &mut Mover,
        slice: Slice,
        figures: &mut DefragStats,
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
            let of = if defrag.in_expires { TableKind::Expires } else { TableKind::Keys };
            let mut values = Values { figures, large: &mut defrag.large, elements_max, slice };
            defrag.cursor =
                db.relocate_bucket(of, defrag.cursor, mover, |record, has_moved, mover| {
                    values.visit(record, has_moved, mover);
                });
            if defrag.cursor == 0 {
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

    /// Continues with a large value.
    fn continue_large(&mut self, mover: &mut Mover, slice: Slice, figures: &mut DefragStats) {
        let Defragmenter { dbs, defrag, snapshot, cluster } = self;
        let Some(Large { key, has_moved }) = defrag.large.last_mut() else { return };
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
            figures.count_key(*has_moved);
            defrag.large.pop();
        }
    }
}
