//! A member of a large set, in its own allocation that the hash table points to. Sizes are in
//! bytes:
//!
//! ```text
//!   length (1) | long length (4, optional) | member
//! ```
//!
//! Allocations are rounded up to the allocator's size classes, so that their memory use can be
//! computed from the length.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cmp::Ordering;
use std::fmt;
use std::ptr::{self, NonNull};

use base::alloc::{Mover, size_class};

use crate::data::hashtable::Entry;

/// This value in the first byte means that a long length follows.
const LONG: u8 = 0xff;
/// The number of bytes of a long length.
const LONG_BYTES: usize = size_of::<u32>();

const _: () = assert!(size_of::<Option<Member>>() == 8);

/// Returns the offset of the member's bytes, for a member of `len` bytes.
fn bytes_at(len: usize) -> usize {
    if len < usize::from(LONG) { 1 } else { 1 + LONG_BYTES }
}

/// Returns the number of bytes to allocate for a member of `len` bytes.
fn class(len: usize) -> usize {
    let bytes = bytes_at(len) + len;
    size_class(bytes)
}

fn layout(len: usize) -> Layout {
    // Members are shorter than 4 GiB, so the size cannot overflow.
    Layout::from_size_align(class(len), 1).expect("a member's size fits")
}

/// A member, which is shorter than 4 GiB.
///
/// Invariant: `ptr` is an allocation of `layout(len())`. The length and the member's bytes are
/// initialised. No other value owns the allocation.
#[repr(transparent)]
pub struct Member {
    ptr: NonNull<u8>,
}

// SAFETY: a member is the only owner of its allocation.
unsafe impl Send for Member {}
// SAFETY: a member never changes.
unsafe impl Sync for Member {}

impl Member {
    /// Creates a member.
    ///
    /// # Panics
    /// If the member has 4 GiB or more. Requests and files never contain such long strings.
    pub fn new(bytes: &[u8]) -> Self {
        let len = u32::try_from(bytes.len()).expect("a member is shorter than 4 GiB");
        let layout = layout(bytes.len());
        // SAFETY: the size of `layout` is at least 8.
        let ptr = NonNull::new(unsafe { alloc(layout) });
        let ptr = ptr.unwrap_or_else(|| handle_alloc_error(layout));

        let at = bytes_at(bytes.len());
        // SAFETY: the allocation is new, so `bytes` does not overlap it. It has room for the length
        // and for `bytes`.
        unsafe {
            if at == 1 {
                ptr.write(len as u8);
            } else {
                ptr.write(LONG);
                ptr.add(1).cast::<u32>().write_unaligned(len);
            }
            ptr::copy_nonoverlapping(bytes.as_ptr(), ptr.add(at).as_ptr(), bytes.len());
        }
        Member { ptr }
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        let len = self.len();
        // SAFETY: at `bytes_at`, `len` bytes are initialised. They are borrowed together with
        // `self`.
        unsafe { std::slice::from_raw_parts(self.ptr.add(bytes_at(len)).as_ptr(), len) }
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        class(self.len())
    }

    /// Reallocates the member if defragmentation asks for it.
    pub fn relocate(&mut self, mover: &mut Mover) {
        // SAFETY: the member owns an allocation of this size.
        if unsafe { mover.must_move(self.ptr.as_ptr(), self.heap_bytes()) } {
            *self = self.clone();
        }
    }

    /// Returns the address of the member, which identifies it.
    #[cfg(test)]
    pub fn address(&self) -> usize {
        self.ptr.addr().get()
    }

    #[inline]
    fn len(&self) -> usize {
        // SAFETY: the first byte is initialised. If it is `LONG`, an initialised `u32` follows.
        unsafe {
            match self.ptr.read() {
                LONG => self.ptr.add(1).cast::<u32>().read_unaligned() as usize,
                len => len.into(),
            }
        }
    }
}

impl Entry for Member {
    #[inline]
    fn key(&self) -> &[u8] {
        self.bytes()
    }
}

impl Clone for Member {
    fn clone(&self) -> Self {
        Member::new(self.bytes())
    }
}

impl Ord for Member {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes().cmp(other.bytes())
    }
}

impl PartialOrd for Member {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Member {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Member {}

impl Drop for Member {
    fn drop(&mut self) {
        let layout = layout(self.len());
        // SAFETY: `self` is the only owner of the allocation at `ptr`, which has this layout.
        unsafe { dealloc(self.ptr.as_ptr(), layout) };
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.bytes().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn memory_of_a_member() {
        let sizes = [(0, 8), (7, 8), (8, 16), (14, 16), (15, 16), (16, 24), (254, 256), (255, 320)];
        for (len, bytes) in sizes {
            assert_eq!(Member::new(&vec![1; len]).heap_bytes(), bytes, "{len}");
        }
    }

    #[cfg(feature = "jemalloc")]
    #[test]
    fn size_classes_equal_those_of_the_allocator() {
        for len in 0..5000 {
            assert_eq!(base::alloc::usable_size(class(len)), class(len), "{len}");
        }
    }

    proptest! {
        #[test]
        fn keeps_the_bytes_of_the_member(
            len in prop_oneof![0..40usize, 250..260usize, 0..600usize, Just(70_000)],
            seed: u8,
        ) {
            let bytes: Vec<u8> = (0..len).map(|i| seed.wrapping_add(i as u8)).collect();
            let member = Member::new(&bytes);
            prop_assert_eq!(member.bytes(), &bytes[..]);
            let copy = member.clone();
            prop_assert_ne!(copy.address(), member.address());
            drop(member);
            prop_assert_eq!(copy.key(), &bytes[..]);
        }
    }
}
