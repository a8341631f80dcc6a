//! A member of a large sorted set together with its score, in a single allocation that the table
//! and the index point to. Sizes are in bytes:
//!
//! ```text
//!   score (8) | length (1) | long length (4, optional) | member
//! ```
//!
//! Allocations are rounded up to the allocator's size classes, so that their memory use can be
//! computed from the length. Changing the score never moves the allocation, because a [`Handle`]
//! also points to it. Only `Scores::relocate` replaces an entry, together with its handle.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};

use base::alloc::{Mover, size_class};

use crate::data::hashtable::Entry;
use crate::data::prefetch::prefetch;
use crate::data::sorted_index::Item;

const SCORE_BYTES: usize = size_of::<f64>();
/// This value in the length byte means that a long length follows.
const LONG: u8 = 0xff;
/// The number of bytes of a long length.
const LONG_BYTES: usize = size_of::<u32>();

const _: () = assert!(size_of::<Option<Scored>>() == 8);

/// Returns the offset of the member's bytes, for a member of `len` bytes.
fn member_at(len: usize) -> usize {
    SCORE_BYTES + if len < usize::from(LONG) { 1 } else { 1 + LONG_BYTES }
}

/// Returns the number of bytes to allocate for a member of `len` bytes.
fn class(len: usize) -> usize {
    size_class(member_at(len) + len)
}

fn layout(len: usize) -> Layout {
    // Members are shorter than 4 GiB, so the size cannot overflow.
    Layout::from_size_align(class(len), align_of::<f64>()).expect("a member's size fits")
}

/// A member with its score. The member is shorter than 4 GiB.
///
/// Invariant: `ptr` is an allocation of `layout(len())`. The score, the length and the member's
/// bytes are initialised. No other [`Scored`] owns the allocation.
#[repr(transparent)]
pub(super) struct Scored {
    ptr: NonNull<u8>,
}

// SAFETY: an entry is the only owner of its allocation. Its handles are sent together with it.
unsafe impl Send for Scored {}
// SAFETY: methods that take `&self` only read the allocation.
unsafe impl Sync for Scored {}

impl Scored {
    /// Creates a member.
    ///
    /// # Panics
    /// If the member has 4 GiB or more. Requests and files never contain such long strings.
    pub(super) fn new(member: &[u8], score: f64) -> Self {
        let len = u32::try_from(member.len()).expect("a member is shorter than 4 GiB");
        let layout = layout(member.len());
        // SAFETY: the size of `layout` is at least that of the score.
        let ptr = NonNull::new(unsafe { alloc(layout) });
        let ptr = ptr.unwrap_or_else(|| handle_alloc_error(layout));

        let at = member_at(member.len());
        // SAFETY: the allocation is new, so `member` does not overlap it. It is aligned for the
        // score, and has room for all parts.
        unsafe {
            ptr.cast::<f64>().write(score);
            let length = ptr.add(SCORE_BYTES);
            if at == SCORE_BYTES + 1 {
                length.write(len as u8);
            } else {
                length.write(LONG);
                length.add(1).cast::<u32>().write_unaligned(len);
            }
            ptr::copy_nonoverlapping(member.as_ptr(), ptr.add(at).as_ptr(), member.len());
        }
        Scored { ptr }
    }

    #[inline]
    pub(super) fn score(&self) -> f64 {
        self.handle().score()
    }

    /// Changes the score. During this call, no index may contain a handle to this entry.
    #[inline]
    pub(super) fn set_score(&mut self, score: f64) {
        // SAFETY: `ptr` points to the score, which is aligned and borrowed exclusively together
        // with `self`.
        unsafe { self.ptr.cast::<f64>().write(score) };
    }

    #[inline]
    pub(super) fn member(&self) -> &[u8] {
        // SAFETY: `self` is borrowed as long as the returned bytes, so the entry exists and does
        // not change.
        unsafe { self.handle().member() }
    }

    /// Whether defragmentation must replace the entry with a copy.
    pub(super) fn must_move(&self, mover: &mut Mover) -> bool {
        // SAFETY: the entry owns an allocation of this size.
        unsafe { mover.must_move(self.ptr.as_ptr(), self.heap_bytes()) }
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        class(self.member().len())
    }

    /// Returns a second pointer to the same entry. It must not be used after the entry is dropped.
    #[inline]
    pub(super) fn handle(&self) -> Handle {
        Handle { ptr: self.ptr }
    }
}

impl Entry for Scored {
    #[inline]
    fn key(&self) -> &[u8] {
        self.member()
    }
}

impl Drop for Scored {
    fn drop(&mut self) {
        let layout = layout(self.member().len());
        // SAFETY: `self` is the only owner of the allocation at `ptr`, which has this layout.
        unsafe { dealloc(self.ptr.as_ptr(), layout) };
    }
}

/// A non-owning pointer to the allocation of a [`Scored`]. Handles never leave the `scored` module,
/// which guarantees that none outlives its entry.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub(super) struct Handle {
    ptr: NonNull<u8>,
}

// SAFETY: handles are sent only together with their entries.
unsafe impl Send for Handle {}
// SAFETY: a handle only reads the entry.
unsafe impl Sync for Handle {}

impl Handle {
    /// Returns the member's bytes.
    ///
    /// # Safety
    /// As long as the returned bytes are used, the entry of this handle must exist and must not
    /// change.
    #[inline]
    pub(super) unsafe fn member<'a>(self) -> &'a [u8] {
        // SAFETY: the caller guarantees that the entry exists. So its length and the member's bytes
        // after it are initialised.
        unsafe {
            let length = self.ptr.add(SCORE_BYTES);
            match length.read() {
                LONG => {
                    let len = length.add(1).cast::<u32>().read_unaligned() as usize;
                    let at = length.add(1 + LONG_BYTES);
                    std::slice::from_raw_parts(at.as_ptr(), len)
                }
                len => std::slice::from_raw_parts(length.add(1).as_ptr(), len.into()),
            }
        }
    }
}

impl Item for Handle {
    #[inline]
    fn score(self) -> f64 {
        // SAFETY: no handle outlives its entry. `ptr` points to the entry's score, which is
        // initialised and aligned.
        unsafe { self.ptr.cast::<f64>().read() }
    }

    #[inline]
    fn prefetch(self) {
        prefetch(self.ptr.as_ptr());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_a_member() {
        let sizes = [(0, 16), (7, 16), (8, 24), (14, 24), (23, 32), (24, 40), (254, 320)];
        for (len, bytes) in sizes {
            assert_eq!(Scored::new(&vec![1; len], 1.0).heap_bytes(), bytes, "{len}");
        }
    }

    #[cfg(feature = "jemalloc")]
    #[test]
    fn size_classes_equal_those_of_the_allocator() {
        for len in 0..5000 {
            assert_eq!(base::alloc::usable_size(class(len)), class(len), "{len}");
        }
    }

    #[test]
    fn keeps_member_and_score() {
        for len in (0..600).chain([70_000]) {
            let member: Vec<u8> = (0..len).map(|i| (i * 7) as u8).collect();
            let mut entry = Scored::new(&member, -1.5);
            assert_eq!((entry.member(), entry.score()), (&member[..], -1.5));
            let handle = entry.handle();
            entry.set_score(f64::INFINITY);
            assert_eq!((entry.key(), handle.score()), (&member[..], f64::INFINITY));
        }
    }
}
