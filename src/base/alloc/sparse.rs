//! Active defragmentation (`activedefrag`): moves allocations out of pages that are mostly free, so
//! that the system gets these pages back. jemalloc divides pages into slabs, and a slab contains
//! allocations of one size class. One remaining allocation keeps a whole slab in use.
//!
//! A [`Mover`] asks jemalloc whether an allocation lies in a sparse slab. If so, its owner copies
//! it and frees the original. jemalloc places the copy in the oldest slab that has room, so newer
//! slabs gradually empty.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::ptr;

#[cfg(feature = "jemalloc")]
use super::slabs;

/// Without jemalloc, a [`Mover`] cannot find sparse slabs.
#[cfg(not(feature = "jemalloc"))]
mod slabs {
    pub(super) unsafe fn is_in_sparse_slab(_: *const u8) -> bool {
        false
    }

    pub(super) fn set_thread_cache(_: bool) {}
}

/// The size of jemalloc's pages. On aarch64, it is the greatest size that a kernel may have.
const PAGE_BYTES: usize = match (cfg!(target_arch = "aarch64"), cfg!(target_os = "macos")) {
    (true, true) => 16 << 10,
    (true, false) => 64 << 10,
    (false, _) => 4 << 10,
};
/// The greatest size of an allocation in a slab. Longer allocations have pages of their own.
const SLAB_ITEM_BYTES_MAX: usize = PAGE_BYTES * 7 / 2;

/// Whether a [`Mover`] can find sparse slabs. This needs jemalloc.
pub const FINDS_SPARSE_SLABS: bool = cfg!(feature = "jemalloc");

/// Moves allocations of the calling thread.
///
/// While this value exists, the thread has no cache of free memory. With a cache, a copy could get
/// memory in the slab that is to be emptied.
pub struct Mover {
    /// The number of allocations that were moved.
    pub moved: u64,
    /// The number of allocations that stay, because their slab is full enough.
    pub kept: u64,
    /// Whether all slabs count as sparse.
    #[cfg(testing)]
    moves_all: bool,
    /// Makes the type neither `Send` nor `Sync`.
    _thread: PhantomData<*const ()>,
}

impl Default for Mover {
    fn default() -> Self {
        slabs::set_thread_cache(false);
        Mover {
            moved: 0,
            kept: 0,
            #[cfg(testing)]
            moves_all: false,
            _thread: PhantomData,
        }
    }
}

impl Mover {
    /// A mover for which all slabs count as sparse.
    #[cfg(testing)]
    pub fn of_everything() -> Self {
        Mover { moves_all: true, ..Mover::default() }
    }

    /// Whether the caller must replace this allocation by a copy. Updates `moved` or `kept`.
    ///
    /// # Safety
    /// `memory` must be the start of an allocation of `bytes` bytes, made by the global allocator
    /// and not freed yet. If `bytes` is 0, `memory` may be any pointer.
    pub unsafe fn must_move(&mut self, memory: *const u8, bytes: usize) -> bool {
        if bytes == 0 || bytes > SLAB_ITEM_BYTES_MAX {
            return false;
        }
        // SAFETY: jemalloc made this allocation, because it is too short for a block. The caller
        // guarantees that it still exists.
        let is_sparse = unsafe { slabs::is_in_sparse_slab(memory) };
        #[cfg(testing)]
        let is_sparse = is_sparse || self.moves_all;
        if is_sparse {
            self.moved += 1;
        } else {
            self.kept += 1;
        }
        is_sparse
    }

    /// Moves the memory of a vector, if its slab is sparse. The capacity stays the same.
    pub fn vec<T>(&mut self, vec: &mut Vec<T>) {
        // SAFETY: the vector owns an allocation of this size, or none if the size is 0.
        if unsafe { self.must_move(vec.as_ptr().cast(), vec.capacity() * size_of::<T>()) } {
            let mut moved = Vec::with_capacity(vec.capacity());
            moved.append(vec);
            *vec = moved;
        }
    }

    /// Moves the memory of a queue like [`Mover::vec`].
    pub fn queue<T>(&mut self, queue: &mut VecDeque<T>) {
        if queue.capacity() * size_of::<T>() <= SLAB_ITEM_BYTES_MAX {
            let mut vec = Vec::from(std::mem::take(queue));
            self.vec(&mut vec);
            *queue = vec.into();
        }
    }

    pub fn bytes(&mut self, bytes: &mut Box<[u8]>) {
        // SAFETY: the box owns an allocation of this size, or none if the size is 0.
        if unsafe { self.must_move(bytes.as_ptr(), bytes.len()) } {
            *bytes = bytes.clone();
        }
    }

    /// Moves the content of a box, if its slab is sparse. Nested allocations do not move.
    pub fn boxed<T>(&mut self, content: &mut Box<T>) {
        // SAFETY: the box owns an allocation of this size, or none if the size is 0.
        if !unsafe { self.must_move(ptr::from_ref(&**content).cast(), size_of::<T>()) } {
            return;
        }
        let mut moved = Box::<T>::new_uninit();
        // SAFETY: the content is copied to the new box, which owns it from then on. The old box is
        // freed as a box of `MaybeUninit`, which does not drop the content.
        unsafe {
            ptr::copy_nonoverlapping(&raw const **content, moved.as_mut_ptr(), 1);
            let old = std::mem::replace(content, moved.assume_init());
            drop(Box::from_raw(Box::into_raw(old).cast::<std::mem::MaybeUninit<T>>()));
        }
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        slabs::set_thread_cache(true);
    }
}

#[cfg(all(test, feature = "jemalloc"))]
mod tests {
    use std::collections::HashSet;

    use super::*;

    type Kept = (Vec<u32>, VecDeque<String>, Box<[u8]>);

    /// Moves boxes until no box lies in a sparse slab. Returns the number of moves.
    fn move_until_dense<T>(boxes: &mut [Box<T>]) -> u64 {
        let mut moves = 0;
        loop {
            let mut mover = Mover::default();
            boxes.iter_mut().for_each(|content| mover.boxed(content));
            if mover.moved == 0 {
                return moves;
            }
            moves += mover.moved;
        }
    }

    #[test]
    fn what_is_left_in_sparse_slabs_moves_together() {
        // Only this test uses allocations of this size.
        type Item = [u64; 180];
        let mut items: Vec<Option<Box<Item>>> =
            (0..40_000).map(|n| Some([n; 180].into())).collect();
        let pages = |items: &[Box<Item>]| {
            let page = |item: &Item| ptr::from_ref(item).addr() >> 12;
            let pages: HashSet<usize> = items.iter().map(|item| page(item)).collect();
            pages.len()
        };
        items
            .iter_mut()
            .enumerate()
            .filter(|(n, _)| n % 10 != 0)
            .for_each(|(_, item)| *item = None);
        let mut left: Vec<Box<Item>> = items.into_iter().flatten().collect();
        let before = pages(&left);
        let moves = move_until_dense(&mut left);
        assert!((2000..8000).contains(&moves), "{moves}");
        assert!(pages(&left) * 2 < before, "{} of {before} pages", pages(&left));
        assert!(left.iter().enumerate().all(|(n, item)| **item == [n as u64 * 10; 180]));
    }

    #[test]
    fn moved_collections_keep_their_content() {
        let mut kept: Vec<Kept> = Vec::new();
        for n in 0..20_000u32 {
            let mut vec = Vec::with_capacity(90);
            vec.extend(0..n % 50);
            let mut queue: VecDeque<String> = (0..9).map(|i| format!("{n} {i}")).collect();
            queue.rotate_left(3);
            kept.push((vec, queue, vec![n as u8; 370].into()));
        }
        let mut n = 0;
        kept.retain(|_| {
            n += 1;
            n % 7 == 1
        });
        let mut mover = Mover::default();
        let mut nothing = (Vec::<u8>::new(), VecDeque::<u8>::new(), Box::<[u8]>::default());
        mover.vec(&mut nothing.0);
        mover.queue(&mut nothing.1);
        mover.bytes(&mut nothing.2);
        mover.boxed(&mut Box::new(()));
        assert_eq!((mover.moved, mover.kept), (0, 0));
        for (vec, queue, bytes) in &mut kept {
            mover.vec(vec);
            mover.queue(queue);
            mover.bytes(bytes);
        }
        assert!(mover.moved > 1000, "{}", mover.moved);
        drop(mover);
        for (n, (vec, queue, bytes)) in kept.iter().enumerate() {
            let n = n as u32 * 7;
            assert!(vec.iter().copied().eq(0..n % 50) && vec.capacity() == 90);
            assert_eq!((queue.len(), &queue[0]), (9, &format!("{n} 3")));
            assert!(bytes.iter().all(|&byte| byte == n as u8) && bytes.len() == 370);
        }
    }
}
