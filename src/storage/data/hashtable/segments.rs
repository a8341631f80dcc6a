//! The bucket array of a hash table, which grows and shrinks at its end.
//!
//! The array is divided into segments so that resizing never copies all of it: full segments do not
//! move. Only the last segment can be smaller than the others, and its size follows the allocator's
//! size classes. A table with one key thus has one bucket, and a large table wastes less than one
//! segment.
//!
//! Used only by the table's own files. Frees the memory of buckets, but never drops entries.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::marker::PhantomData;
use std::ptr;

use base::alloc::Mover;

use super::Entry;
use super::chain::{Bucket, Chain, NODE_BYTES};
use super::random::LongestChain;

const SEGMENT_SHIFT: u32 = 9;
const SEGMENT_BUCKETS: u32 = 1 << SEGMENT_SHIFT;
/// The initial number of buckets in every segment except the first segment.
const SEGMENT_START: u32 = 64;
/// Once a table has this many segments, new segments are allocated at full size. One segment is
/// then small compared to the whole table.
const FULL_SIZE_FROM_SEGMENTS: u32 = 64;
/// The maximum number of buckets, because a bucket's index is taken from 32 bits of the hash.
pub(super) const BUCKETS_MAX: u32 = u32::MAX >> 1;

/// The buckets of a table. All segments but the last hold `SEGMENT_BUCKETS` buckets.
pub(super) struct Segments<E> {
    /// Null without buckets. With at most [`SEGMENT_BUCKETS`] buckets, the address of the only
    /// segment. Otherwise the address of the directory, an array of segment addresses.
    root: *mut u8,
    buckets: u32,
    /// The number of overflow nodes of all buckets, for the memory statistics.
    pub(super) nodes: u32,
    /// Stored here, because it fits into the padding of this type.
    pub(super) longest: LongestChain,
    /// The base-2 logarithm of the directory's capacity, or 0 without a directory.
    directory_bits: u8,
    /// The number of buckets for which the last segment has room.
    room: u16,
    owned: PhantomData<E>,
}

impl<E: Entry> Segments<E> {
    pub(super) const fn new() -> Self {
        Segments {
            root: ptr::null_mut(),
            buckets: 0,
            nodes: 0,
            longest: LongestChain::NONE,
            directory_bits: 0,
            room: 0,
            owned: PhantomData,
        }
    }

    /// Returns the capacity of the directory, or 0 without a directory.
    fn directory(&self) -> u32 {
        if self.directory_bits == 0 { 0 } else { 1 << self.directory_bits }
    }

    fn room(&self) -> u32 {
        u32::from(self.room)
    }

    #[inline(always)]
    pub(super) fn len(&self) -> u32 {
        self.buckets
    }

    /// Returns the bucket at `index`, which must be below [`Segments::len`].
    #[inline(always)]
    pub(super) fn chain(&self, index: u32) -> Chain<E> {
        debug_assert!(index < self.buckets);
        let segment = if self.buckets <= SEGMENT_BUCKETS {
            self.root.cast()
        } else {
            // SAFETY: with more than one segment, the root is the directory. It has an address for
            // each segment that contains a bucket.
            unsafe { *self.root.cast::<*mut Bucket<E>>().add((index >> SEGMENT_SHIFT) as usize) }
        };
        // SAFETY: `segment` contains this bucket, which `push` has initialised. The handle is used
        // only while the table is borrowed. Buckets move only in `push`, `pop`, `free` and
        // `relocate`, and the table uses no older handle after these calls.
        unsafe { Chain::new(segment.add((index & (SEGMENT_BUCKETS - 1)) as usize)) }
    }

    /// Appends an empty bucket.
    pub(super) fn push(&mut self) {
        let used = self.buckets & (SEGMENT_BUCKETS - 1);
        if used == 0 {
            self.append_segment();
        } else if used == self.room() {
            self.resize_last(size_class(used + 1).min(SEGMENT_BUCKETS));
        }
        self.buckets += 1;
        let last = self.last_segment();
        // SAFETY: `last` has room for the bucket at index `used`, which contains no entries.
        unsafe { Chain::init(last.add(used as usize)) }
    }

    /// Removes the last bucket, which must be empty.
    pub(super) fn pop(&mut self) {
        debug_assert!(self.buckets > 0 && self.chain(self.buckets - 1).len() == 0);
        let used = (self.buckets - 1) & (SEGMENT_BUCKETS - 1);
        if used == 0 {
            self.remove_segment();
            self.buckets -= 1;
            return;
        }

        // Keeps room for an eighth more buckets. Otherwise, adding and removing one bucket in turn
        // would move the segment each time.
        let fitting = size_class(used + used / 8);
        if fitting < self.room() {
            self.resize_last(fitting);
        }
        self.buckets -= 1;
    }

    /// Frees all buckets, which must be empty.
    pub(super) fn free(&mut self) {
        while self.buckets > 0 {
            self.remove_segment();
            self.buckets = (self.buckets - 1) & !(SEGMENT_BUCKETS - 1);
        }
    }

    /// Returns the number of bytes allocated for buckets, nodes and the directory.
    pub(super) fn heap_bytes(&self) -> usize {
        let full =
            (self.buckets.saturating_sub(1) >> SEGMENT_SHIFT) as usize * SEGMENT_BUCKETS as usize;
        (full + self.room as usize) * size_of::<Bucket<E>>()
            + self.nodes as usize * NODE_BYTES
            + self.directory() as usize * size_of::<*mut u8>()
    }

    /// Returns the segment of the last bucket.
    fn last_segment(&self) -> *mut Bucket<E> {
        if self.buckets <= SEGMENT_BUCKETS {
            return self.root.cast();
        }
        // SAFETY: the root is the directory. It contains the address of the last bucket's segment.
        unsafe { *self.directory_entry((self.buckets - 1) >> SEGMENT_SHIFT) }
    }

    /// # Safety
    /// There must be a directory with more than `segment` entries.
    unsafe fn directory_entry(&self, segment: u32) -> *mut *mut Bucket<E> {
        debug_assert!(segment < self.directory());
        // SAFETY: the caller guarantees that the directory has this entry.
        unsafe { self.root.cast::<*mut Bucket<E>>().add(segment as usize) }
    }

    fn append_segment(&mut self) {
        let segments = self.buckets >> SEGMENT_SHIFT;
        if segments == 0 {
            self.root = resize(ptr::null_mut(), None, bucket_layout::<E>(1));
            self.room = 1;
            return;
        }

        if segments >= self.directory().max(1) {
            self.grow_directory(segments);
        }

        let room =
            if segments >= FULL_SIZE_FROM_SEGMENTS { SEGMENT_BUCKETS } else { SEGMENT_START };
        let segment = resize(ptr::null_mut(), None, bucket_layout::<E>(room));
        // SAFETY: the directory has more than `segments` entries.
        unsafe { self.directory_entry(segments).write(segment.cast()) };
        self.room = room as u16;
    }

    /// Creates or enlarges the directory, so that it has room for more than `segments` addresses.
    fn grow_directory(&mut self, segments: u32) {
        let capacity = (segments + 1).next_power_of_two();
        let layout = directory_layout(capacity);
        if self.directory() == 0 {
            let only = self.root;
            self.root = resize(ptr::null_mut(), None, layout);
            // SAFETY: `self.root` is the new directory, which has at least one entry.
            unsafe { self.root.cast::<*mut u8>().write(only) };
        } else {
            self.root = resize(self.root, Some(directory_layout(self.directory())), layout);
        }
        self.directory_bits = capacity.ilog2() as u8;
    }

    /// Frees the last segment. Its buckets must be empty.
    fn remove_segment(&mut self) {
        let last = self.last_segment();
        // SAFETY: `last` was allocated with room for `self.room` buckets. The caller lowers the
        // number of buckets, so nothing uses the segment again.
        unsafe { dealloc(last.cast(), bucket_layout::<E>(self.room())) };

        match (self.buckets - 1) >> SEGMENT_SHIFT {
            0 => {
                self.root = ptr::null_mut();
                self.room = 0;
                self.longest = LongestChain::NONE;
            }
            1 => {
                // SAFETY: there is a directory, because there are two segments. Its first entry is
                // the address of the segment that remains.
                let only = unsafe { *self.directory_entry(0) };
                // SAFETY: `self.root` is the directory, which was allocated with `self.directory()`
                // entries.
                unsafe { dealloc(self.root, directory_layout(self.directory())) };
                self.root = only.cast();
                self.directory_bits = 0;
                self.room = SEGMENT_BUCKETS as u16;
            }
            left => {
                let capacity = (2 * left).next_power_of_two();
                if capacity < self.directory() {
                    let old = Some(directory_layout(self.directory()));
                    self.root = resize(self.root, old, directory_layout(capacity));
                    self.directory_bits = capacity.ilog2() as u8;
                }
                self.room = SEGMENT_BUCKETS as u16;
            }
        }
    }

    fn resize_last(&mut self, room: u32) {
        let old = Some(bucket_layout::<E>(self.room()));
        let last = self.last_segment();
        self.replace_last(resize(last.cast(), old, bucket_layout::<E>(room)));
        self.room = room as u16;
    }

    /// Stores the new address of the last segment.
    fn replace_last(&mut self, moved: *mut u8) {
        if self.buckets <= SEGMENT_BUCKETS {
            self.root = moved;
        } else {
            // SAFETY: with more than one segment the root is the directory.
            unsafe {
                self.directory_entry((self.buckets - 1) >> SEGMENT_SHIFT).write(moved.cast())
            };
        }
    }

    /// Defragments the last segment and the directory. Full segments have pages of their own. There
    /// must be a bucket.
    pub(super) fn relocate(&mut self, mover: &mut Mover) {
        if let Some(moved) =
            relocated(self.last_segment().cast(), bucket_layout::<E>(self.room()), mover)
        {
            self.replace_last(moved);
        }
        if self.directory() > 0
            && let Some(moved) = relocated(self.root, directory_layout(self.directory()), mover)
        {
            self.root = moved;
        }
    }
}

/// Rounds `n` up to a number of buckets that fills a size class of the allocator.
fn size_class(n: u32) -> u32 {
    if n <= 8 { n } else { n.next_multiple_of(n.next_power_of_two() / 8) }
}

fn bucket_layout<E>(buckets: u32) -> Layout {
    Layout::array::<Bucket<E>>(buckets as usize)
        .unwrap_or_else(|_| unreachable!("segments are small"))
}

fn directory_layout(capacity: u32) -> Layout {
    Layout::array::<*mut u8>(capacity as usize)
        .unwrap_or_else(|_| unreachable!("the capacity has 32 bits"))
}

/// Allocates memory, or reallocates memory that was allocated with `old`.
fn resize(memory: *mut u8, old: Option<Layout>, new: Layout) -> *mut u8 {
    let moved = match old {
        // SAFETY: no layout in this file has the size 0.
        None => unsafe { alloc(new) },
        // SAFETY: `memory` was allocated with the layout `old`, which has the alignment of `new`.
        // The size of `new` is not 0.
        Some(old) => unsafe { realloc(memory, old, new.size()) },
    };
    if moved.is_null() {
        handle_alloc_error(new);
    }
    moved
}

/// Moves memory that was allocated with `layout`, if defragmentation asks for it. Returns the new
/// address.
fn relocated(memory: *mut u8, layout: Layout, mover: &mut Mover) -> Option<*mut u8> {
    // SAFETY: the caller owns this allocation. Its bytes are copied, and the caller no longer uses
    // the old address.
    unsafe {
        if !mover.must_move(memory, layout.size()) {
            return None;
        }
        let moved = resize(ptr::null_mut(), None, layout);
        ptr::copy_nonoverlapping(memory, moved, layout.size());
        dealloc(memory, layout);
        Some(moved)
    }
}
