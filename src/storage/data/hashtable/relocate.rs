//! Active defragmentation of a table (`activedefrag`). It proceeds with a scan cursor, one bucket
//! per call.

use base::alloc::Mover;

use super::bucket_of;
use super::{Entry, Table};

impl<E: Entry> Table<E> {
    /// Moves the overflow nodes of one bucket. Passes its entries to `relocate`, which may move
    /// their records. Returns the next cursor, like [`Table::scan`]. The first call of a walk also
    /// moves the buckets of a small table.
    pub fn relocate(
        &mut self,
        cursor: u64,
        mover: &mut Mover,
        mut relocate: impl FnMut(&mut E, &mut Mover),
    ) -> u64 {
        if self.segments.len() == 0 {
            return 0;
        }
        if cursor == 0 {
            self.segments.relocate(mover);
        }
        self.segments.chain(bucket_of(cursor, self.segments.len())).relocate_nodes(mover);
        self.scan_mut(cursor, |entry| relocate(entry, mover))
    }
}
