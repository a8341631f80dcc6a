//! Active defragmentation of records: moves them and their values out of sparsely used memory
//! pages. Only the slot tables call this, because only they know the other pointers to a record.

use std::ptr;

use base::alloc::Mover;

use super::{Record, allocate, dealloc};

impl Record {
    /// Whether [`Record::relocate`] must move the record, because its page is sparsely used.
    pub fn must_move(&self, mover: &mut Mover) -> bool {
        // SAFETY: the record owns an allocation with this layout.
        unsafe { mover.must_move(self.ptr.as_ptr(), self.shape().layout().size()) }
    }

    /// Moves the record to new memory. The value's own allocations do not move.
    pub fn relocate(&mut self) {
        let layout = self.shape().layout();
        let moved = allocate(layout);
        // SAFETY: both allocations have this layout. All parts of the record can be moved as bytes.
        // The old memory is not used after it is freed.
        unsafe {
            ptr::copy_nonoverlapping(self.ptr.as_ptr(), moved.as_ptr(), layout.size());
            dealloc(self.ptr.as_ptr(), layout);
        }
        self.ptr = moved;
    }

    /// Defragments some allocations of the value, except for those that another thread is reading.
    /// Pass the cursor 0 on the first call. Returns the next cursor, or 0 at the end. Any cursor is
    /// valid. Never moves the record.
    pub fn relocate_value(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        self.boxed_mut().map_or(0, |value| value.relocate(cursor, mover))
    }
}
