//! The memory of the buckets: an array that grows and shrinks at its end. It consists of segments.
//! Full segments never move. Only the last segment can be smaller than the others. Its size follows
//! the allocator's size classes. So a table with one key has one bucket, and a large table wastes
//! less than one segment.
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

const SHIFT: u32 = 9;
const SEGMENT: u32 = 1 << SHIFT;
/// The initial number of buckets in every segment except the first segment.
const SEGMENT_START: u32 = 64;
/// Once a table has this many segments, new segments are allocated at full size. One segment is
/// then small compared to the whole table.
const WHOLE_FROM: u32 = 64;
/// The most buckets of a table. A bucket's index comes from 32 bits of the hash.
pub(super) const BUCKETS_MAX: u32 = u32::MAX >> 1;

pub(super) struct Segments<E> {
    /// Null without buckets. With at most [`SEGMENT`] buckets, the address of the only segment.
    /// Otherwise the address of the directory, an array of segment addresses.
    root: *mut u8,
    buckets: u32,
    /// The number of overflow nodes of all buckets, for the memory statistics.
    pub(super) nodes: u32,
    /// Stored here, because it fits into the padding of this type.
    pub(super) longest: LongestChain,
    /// The directory has two to this power places. 0 without a directory.
    directory_bits: u8,
    /// The number of buckets for which the last segment has room.
    room: u16,
    owned: PhantomData<E>,
}

impl<E: Entry> Segments<E> {
    pub(super) const fn new() -> Self {
        let (root, longest, owned) = (ptr::null_mut(), LongestChain::NONE, PhantomData);
        Segments { root, buckets: 0, nodes: 0, longest, directory_bits: 0, room: 0, owned }
    }

    /// Returns the number of places in the directory, or 0 without a directory.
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
        let segment = if self.buckets <= SEGMENT {
            self.root.cast()
        } else {
            // SAFETY: with more than one segment, the root is the directory. It has an address for
            // each segment that contains a bucket.
            unsafe { *self.root.cast::<*mut Bucket<E>>().add((index >> SHIFT) as usize) }
        };
        // SAFETY: `segment` contains this bucket, which `push` has initialised. The handle is used
        // only while the table is borrowed. Buckets move only in `push`, `pop`, `free` and
        // `relocate`, and the table uses no older handle after these calls.
        unsafe { Chain::new(segment.add((index & (SEGMENT - 1)) as usize)) }
    }

    /// Appends an empty bucket.
    pub(super) fn push(&mut self) {
        let used = self.buckets & (SEGMENT - 1);
        if used == 0 {
            self.append_segment();
        } else if used == self.room() {
            self.resize_last(size_class(used + 1).min(SEGMENT));
        }
        self.buckets += 1;
        let last = self.last_segment();
        // SAFETY: `last` has room for the bucket at index `used`, which contains no entries.
        unsafe { Chain::init(last.add(used as usize)) }
    }

    /// Removes the last bucket, which must be empty.
    pub(super) fn pop(&mut self) {
        debug_assert!(self.buckets > 0 && self.chain(self.buckets - 1).len() == 0);
        let used = (self.buckets - 1) & (SEGMENT - 1);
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
            self.buckets = (self.buckets - 1) & !(SEGMENT - 1);
        }
    }

    /// Returns the number of bytes allocated for buckets, nodes and the directory.
    pub(super) fn heap_bytes(&self) -> usize {
        let full = (self.buckets.saturating_sub(1) >> SHIFT) as usize * SEGMENT as usize;
        (full + self.room as usize) * size_of::<Bucket<E>>()
            + self.nodes as usize * NODE_BYTES
            + self.directory() as usize * size_of::<*mut u8>()
    }

    /// Returns the segment of the last bucket.
    fn last_segment(&self) -> *mut Bucket<E> {
        if self.buckets <= SEGMENT {
            return self.root.cast();
        }
        // SAFETY: the root is the directory. It contains the address of the last bucket's segment.
        unsafe { *self.place_of_segment((self.buckets - 1) >> SHIFT) }
    }

    /// # Safety
    /// There must be a directory with more than `segment` places.
    unsafe fn place_of_segment(&self, segment: u32) -> *mut *mut Bucket<E> {
        debug_assert!(segment < self.directory());
        // SAFETY: the caller guarantees that the directory has this place.
        unsafe { self.root.cast::<*mut Bucket<E>>().add(segment as usize) }
    }

    fn append_segment(&mut self) {
        let segments = self.buckets >> SHIFT;
        if segments == 0 {
            self.root = resize(ptr::null_mut(), None, bucket_layout::<E>(1));
            self.room = 1;
            return;
        }
        if segments >= self.directory().max(1) {
            self.grow_directory(segments);
        }
        let room = if segments >= WHOLE_FROM { SEGMENT } else { SEGMENT_START };
        let segment = resize(ptr::null_mut(), None, bucket_layout::<E>(room));
        // SAFETY: the directory has more than `segments` places.
        unsafe { self.place_of_segment(segments).write(segment.cast()) };
        self.room = room as u16;
    }

    fn grow_directory(&mut self, segments: u32) {
        let places = (segments + 1).next_power_of_two();
        let layout = directory_layout(places);
        if self.directory() == 0 {
            let only = self.root;
            self.root = resize(ptr::null_mut(), None, layout);
            // SAFETY: `self.root` is the new directory, which has at least one place.
            unsafe { self.root.cast::<*mut u8>().write(only) };
        } else {
            self.root = resize(self.root, Some(directory_layout(self.directory())), layout);
        }
        self.directory_bits = places.ilog2() as u8;
    }

    /// Frees the last segment. Its buckets must be empty.
    fn remove_segment(&mut self) {
        let last = self.last_segment();
        // SAFETY: `last` was allocated with room for `self.room` buckets. The caller lowers the
        // number of buckets, so nothing uses the segment again.
        unsafe { dealloc(last.cast(), bucket_layout::<E>(self.room())) };
        match (self.buckets - 1) >> SHIFT {
            0 => (self.root, self.room, self.longest) = (ptr::null_mut(), 0, LongestChain::NONE),
            1 => {
                // SAFETY: there is a directory, because there are two segments. Its first place has
                // the address of the segment that remains.
                let only = unsafe { *self.place_of_segment(0) };
                // SAFETY: `self.root` is the directory, which was allocated with `self.directory`
                // places.
                unsafe { dealloc(self.root, directory_layout(self.directory())) };
                (self.root, self.directory_bits, self.room) = (only.cast(), 0, SEGMENT as u16);
            }
            left => {
                let places = (2 * left).next_power_of_two();
                if places < self.directory() {
                    let old = Some(directory_layout(self.directory()));
                    self.root = resize(self.root, old, directory_layout(places));
                    self.directory_bits = places.ilog2() as u8;
                }
                self.room = SEGMENT as u16;
            }
        }
    }

    fn resize_last(&mut self, room: u32) {
        let old = Some(bucket_layout::<E>(self.room()));
        let last = self.last_segment();
        self.replace_last(resize(last.cast(), old, bucket_layout::<E>(room)));
        self.room = room as u16;
    }

    fn replace_last(&mut self, moved: *mut u8) {
        if self.buckets <= SEGMENT {
            self.root = moved;
        } else {
            // SAFETY: with more than one segment the root is the directory.
            unsafe { self.place_of_segment((self.buckets - 1) >> SHIFT).write(moved.cast()) };
        }
    }

    /// Moves the last segment and the directory, if they lie in sparse pages. Full segments have
    /// pages of their own. There must be a bucket.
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

fn directory_layout(places: u32) -> Layout {
    Layout::array::<*mut u8>(places as usize)
        .unwrap_or_else(|_| unreachable!("places have 32 bits"))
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

/// Moves memory that was allocated with `layout`, if it lies in a sparse page. Returns the new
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
