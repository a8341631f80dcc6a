//! Hands out dense IDs.

use roaring::RoaringBitmap;

/// Returns true if a loader should accept this ID after `loaded` lower ones. Even unused IDs cost a
/// little memory, so a small file must not be able to name a huge one. An index whose IDs really
/// are that sparse is built again, which makes them dense.
pub fn is_dense_enough(id: u32, loaded: usize) -> bool {
    const ALWAYS_ACCEPTED: usize = 1 << 20;
    const IDS_PER_ENTRY: usize = 64;

    id < u32::MAX && id as usize <= ALWAYS_ACCEPTED + IDS_PER_ENTRY * loaded
}

/// Always allocates the lowest free ID, so that the pages for high IDs empty out and can be freed.
#[derive(Clone, Default)]
pub struct IdPool {
    /// The IDs below `end` that are not in use.
    free: RoaringBitmap,
    end: u32,
    len: u32,
}

impl IdPool {
    /// Returns the number of IDs in use.
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns a number that is greater than all IDs in use.
    pub fn end(&self) -> u32 {
        self.end
    }

    pub fn allocate(&mut self) -> u32 {
        let id = self.free.min().unwrap_or(self.end);
        if id == self.end {
            self.end += 1;
        } else {
            self.free.remove(id);
        }
        self.len += 1;
        id
    }

    /// Allocates an ID from a file. Returns `None` unless it is above all IDs that were allocated,
    /// and [dense enough](is_dense_enough).
    pub fn allocate_above_all(&mut self, id: u32) -> Option<()> {
        if id < self.end || !is_dense_enough(id, self.len()) {
            return None;
        }

        self.free.insert_range(self.end..id);
        self.end = id + 1;
        self.len += 1;
        Some(())
    }

    pub fn release(&mut self, id: u32) {
        assert!(id < self.end && self.free.insert(id), "the ID is in use");
        self.len -= 1;
        if self.len == 0 {
            *self = IdPool::default();
        }
    }
}
