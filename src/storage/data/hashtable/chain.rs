//! One bucket of the hash table with its overflow nodes: tags, slots and links.
//!
//! A bucket is one cache line: a word of seven tag bytes and a flag byte, then seven slots. If
//! there is an eighth entry, the last slot becomes a link to an overflow node of four slots. If a
//! full node gets one more entry, its last slot becomes a link to the next node. The link word
//! contains the node's address, and five tag bits for each slot of the node. So the bucket's own
//! cache line tells a search whether to visit the node.
//!
//! Entries are kept contiguous: slots are filled in order, and a removal moves the last entry into
//! the gap. The number of entries therefore follows from the tags alone. When a node is down to one
//! entry, that entry replaces the link and the node is freed.
//!
//! Used only by the table's own files.
//!
//! A *tag* is one byte of an entry's hash. A search compares tags first, and reads the key only of
//! an entry whose tag matches.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::mem::MaybeUninit;
use std::ptr::{self, NonNull};

use base::alloc::Mover;

use super::Entry;
use crate::data::prefetch::prefetch;

pub(super) const BUCKET_SLOTS: usize = 7;
const NODE_SLOTS: usize = 4;
pub(super) const NODE_BYTES: usize = 32;

/// A flag of a bucket's word: its last slot is a link to an overflow node.
const LINKED: u64 = 1 << 63;
/// The seven tag bytes of a bucket's word. A *lane* is the part of a word that holds one slot's
/// tag.
const TAG_BYTES: u64 = (1 << 56) - 1;
/// The lowest bit of each lane of a bucket's word, for comparing all tags at once (SWAR).
const LANES: u64 = 0x0001_0101_0101_0101;
/// The lowest bit of each of the four lanes of a link word, which hold five-bit *short tags*.
const SHORT_LANES: u64 = 0x8421;
const SHORT_BITS: u32 = 5;
const SHORT_TAGS: u64 = (1 << (SHORT_BITS * NODE_SLOTS as u32)) - 1;
/// A flag of a link word: the node's last slot is a link, too.
const CHAINED: u64 = 1 << (SHORT_BITS * NODE_SLOTS as u32);

/// The part of a hash that is stored next to the slot. Its low five bits are never all zero,
/// because a zero tag marks a free slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tag(u8);

impl Tag {
    #[inline(always)]
    pub(super) fn of(hash: u64) -> Tag {
        let top = (hash >> 56) as u8;
        Tag(top | u8::from(top & 31 == 0))
    }

    #[inline(always)]
    fn short(self) -> u64 {
        u64::from(self.0 & 31)
    }

    /// Finds the lanes of `word` with this tag. The result has the top bit of each such lane set.
    #[inline(always)]
    fn matches(self, word: u64) -> u64 {
        // The XOR makes matching lanes zero. Adding 0x7f to the low seven bits of a lane sets its
        // top bit unless they are all zero, and never carries into the next lane.
        let differing = word ^ (u64::from(self.0) * LANES);
        !(((differing & (LANES * 0x7f)) + LANES * 0x7f) | differing) & (LANES * 0x80)
    }

    /// Finds the lanes of a link word with this short tag. The result has the top bit of each such
    /// lane set.
    #[inline(always)]
    fn matches_short(self, link: u64) -> u64 {
        let differing = link ^ (self.short() * SHORT_LANES);
        !(((differing & (SHORT_LANES * 15)) + SHORT_LANES * 15) | differing) & (SHORT_LANES * 16)
    }
}

/// A slot: an entry, or the link word in the last slot of a linked bucket or node.
#[repr(transparent)]
struct Slot<E>(MaybeUninit<E>);

/// A bucket: one cache line of the table.
#[repr(C, align(64))]
pub(super) struct Bucket<E> {
    /// Seven tag bytes, zero for free slots. The top bit is set if the last slot is a link.
    word: u64,
    slots: [Slot<E>; BUCKET_SLOTS],
}

#[repr(C, align(32))]
struct Node<E> {
    slots: [Slot<E>; NODE_SLOTS],
}

/// The address of a node, its short tags and its flag, in one word. User space addresses have at
/// most 48 bits, and the five lowest bits of a node's address are zero.
#[derive(Clone, Copy)]
struct Link(u64);

impl Link {
    fn to_new_node<E>() -> Link {
        let layout = Layout::new::<Node<E>>();
        // SAFETY: the size of `layout` is not 0.
        let node = unsafe { alloc(layout) };
        if node.is_null() {
            handle_alloc_error(layout);
        }
        let address = node.expose_provenance() as u64;
        assert!(address >> 48 == 0, "user space addresses have 48 bits");
        // The low 21 bits, five of them free because of the alignment, hold the tags and the flag.
        Link(address << 16)
    }

    #[inline(always)]
    fn node<E>(self) -> *mut Node<E> {
        ptr::with_exposed_provenance_mut(((self.0 >> 16) & !31) as usize)
    }

    #[inline(always)]
    fn is_chained(self) -> bool {
        self.0 & CHAINED != 0
    }

    #[inline(always)]
    fn next<E>(self) -> Option<Link> {
        self.is_chained().then(|| {
            let at: *mut u64 = node_slot::<E>(self, NODE_SLOTS - 1).cast();
            // SAFETY: `at` is the last slot of a chained node, which holds a link word.
            Link(unsafe { *at })
        })
    }

    /// Returns the number of entries in the node itself.
    #[inline(always)]
    fn count(self) -> usize {
        let bits = 64 - (self.0 & SHORT_TAGS).leading_zeros();
        bits.div_ceil(SHORT_BITS) as usize
    }
}

/// The location of an entry: its slot, and the tag word and lane that describe the slot.
struct SlotLocation<E> {
    slot: *mut E,
    tags: *mut u64,
    lane: usize,
}

/// A handle to a bucket and its nodes. The creator of a handle guarantees that the bucket is
/// initialised and does not move while the handle is in use. Methods that change the bucket need
/// exclusive access to the table.
pub(super) struct Chain<E>(*mut Bucket<E>);

impl<E> Clone for Chain<E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> Copy for Chain<E> {}

impl<E: Entry> Chain<E> {
    /// # Safety
    /// As long as the handle is used, `bucket` must be valid for reads and writes, and initialised
    /// by [`Chain::init`]. While a method changes the chain, no other code may use the bucket or
    /// its nodes.
    #[inline(always)]
    pub(super) unsafe fn new(bucket: *mut Bucket<E>) -> Self {
        Chain(bucket)
    }

    /// Initialises an empty bucket.
    ///
    /// # Safety
    /// `bucket` must be valid for writes and hold no entries.
    pub(super) unsafe fn init(bucket: *mut Bucket<E>) {
        // SAFETY: the caller guarantees that `bucket` is valid for writes. While its word is 0, no
        // method reads a slot.
        unsafe { (&raw mut (*bucket).word).write(0) }
    }

    #[inline(always)]
    fn word(self) -> *mut u64 {
        // SAFETY: `self.0` points to a bucket, as [`Chain::new`] demands.
        unsafe { &raw mut (*self.0).word }
    }

    #[inline(always)]
    fn slot(self, lane: usize) -> *mut E {
        debug_assert!(lane < BUCKET_SLOTS);
        // SAFETY: `self.0` points to a bucket, as [`Chain::new`] demands. `lane` is within the
        // bucket.
        unsafe { (&raw mut (*self.0).slots).cast::<E>().add(lane) }
    }

    #[inline(always)]
    fn load(self) -> u64 {
        // SAFETY: [`Chain::init`] has initialised the word.
        unsafe { *self.word() }
    }

    /// Returns the address of the link word: the last slot of a linked bucket.
    #[inline(always)]
    fn link(self) -> *mut u64 {
        self.slot(BUCKET_SLOTS - 1).cast()
    }

    #[inline(always)]
    pub(super) fn prefetch(self) {
        prefetch(self.0);
    }

    /// Finds the location of the entry with this key. The location is valid until the chain
    /// changes.
    #[inline(always)]
    pub(super) fn find(self, tag: Tag, key: &[u8]) -> Option<NonNull<E>> {
        let word = self.load();
        let mut lanes = tag.matches(word);
        while lanes != 0 {
            let lane = (lanes.trailing_zeros() / 8) as usize;
            let slot = self.slot(lane);
            // SAFETY: a lane with a tag has an entry in its slot.
            if unsafe { &*slot }.key() == key {
                return NonNull::new(slot);
            }
            lanes &= lanes - 1;
        }

        if word & LINKED == 0 {
            return None;
        }
        // SAFETY: a linked bucket's last slot holds a link word.
        let link = unsafe { *self.link() };
        if link & CHAINED == 0 && tag.matches_short(link) == 0 {
            return None;
        }
        Self::find_in_nodes(self.link(), tag, key)
    }

    /// Searches the overflow nodes, starting at the link word at `at`.
    #[inline(never)]
    fn find_in_nodes(mut at: *mut u64, tag: Tag, key: &[u8]) -> Option<NonNull<E>> {
        loop {
            // SAFETY: the flag of the bucket or of the previous node shows that `at` points to a
            // link word.
            let link = Link(unsafe { *at });
            let mut lanes = tag.matches_short(link.0);
            while lanes != 0 {
                let lane = (lanes.trailing_zeros() / SHORT_BITS) as usize;
                let slot = node_slot::<E>(link, lane);
                // SAFETY: a lane with a tag has an entry in its slot.
                if unsafe { &*slot }.key() == key {
                    return NonNull::new(slot);
                }
                lanes &= lanes - 1;
            }
            if !link.is_chained() {
                return None;
            }
            at = node_slot::<E>(link, NODE_SLOTS - 1).cast();
        }
    }

    /// Returns the number of entries in the bucket itself, without its nodes.
    #[inline(always)]
    fn bucket_len(self) -> usize {
        8 - (self.load() & TAG_BYTES).leading_zeros() as usize / 8
    }

    /// Returns the number of entries in the bucket and its nodes.
    pub(super) fn len(self) -> usize {
        let mut total = self.bucket_len();
        self.for_each_link(|link| total += link.count());
        total
    }

    /// Returns the number of entries that the chain can hold without another node.
    pub(super) fn room(self) -> usize {
        let mut room = BUCKET_SLOTS;
        self.for_each_link(|_| room += NODE_SLOTS - 1);
        room
    }

    #[inline(always)]
    fn is_linked(self) -> bool {
        self.load() & LINKED != 0
    }

    fn for_each_link(self, mut f: impl FnMut(Link)) {
        if !self.is_linked() {
            return;
        }
        // SAFETY: a linked bucket's last slot holds a link word.
        let mut link = Link(unsafe { *self.link() });
        loop {
            // Read before the call, because `f` may free the node.
            let next = link.next::<E>();
            f(link);
            match next {
                Some(after) => link = after,
                None => return,
            }
        }
    }

    /// Returns the address of the link to the last node. The bucket must be linked.
    fn last_link(self) -> *mut u64 {
        debug_assert!(self.is_linked());
        let mut at = self.link();
        loop {
            // SAFETY: the flag of the bucket or of the previous node shows that `at` points to a
            // link word.
            let link = Link(unsafe { *at });
            if !link.is_chained() {
                return at;
            }
            at = node_slot::<E>(link, NODE_SLOTS - 1).cast();
        }
    }

    /// Visits the location of every entry.
    pub(super) fn for_each_slot(self, mut f: impl FnMut(*mut E)) {
        for lane in 0..self.bucket_len() {
            f(self.slot(lane));
        }
        self.for_each_link(|link| {
            for lane in 0..link.count() {
                f(node_slot(link, lane));
            }
        });
    }

    /// Iterates over the locations of all entries.
    #[inline(always)]
    pub(super) fn slots(self) -> Slots<E> {
        // SAFETY: a linked bucket's last slot holds a link word.
        let link = self.is_linked().then(|| Link(unsafe { *self.link() }));
        Slots { next: self.slot(0), left: self.bucket_len(), link }
    }

    /// Prefetches the records with a matching tag, or the node that may contain a match.
    #[inline]
    pub(super) fn prefetch_matches(self, tag: Tag) {
        let word = self.load();
        let mut lanes = tag.matches(word);
        while lanes != 0 {
            prefetch_two_lines(self.slot((lanes.trailing_zeros() / 8) as usize));
            lanes &= lanes - 1;
        }

        if word & LINKED != 0 {
            // SAFETY: a linked bucket's last slot holds a link word.
            let link = Link(unsafe { *self.link() });
            if link.is_chained() || tag.matches_short(link.0) != 0 {
                prefetch(link.node::<E>());
            }
        }
    }

    /// Prefetches every record of the bucket, and the first overflow node.
    pub(super) fn prefetch_here(self) {
        for lane in 0..self.bucket_len() {
            prefetch_record(self.slot(lane));
        }
        self.prefetch_node();
    }

    /// Prefetches two cache lines of every record of the bucket, and the first overflow node.
    pub(super) fn prefetch_whole(self) {
        for lane in 0..self.bucket_len() {
            prefetch_two_lines(self.slot(lane));
        }
        self.prefetch_node();
    }

    /// Prefetches the first node, if there is one.
    #[inline]
    pub(super) fn prefetch_node(self) {
        if self.is_linked() {
            // SAFETY: a linked bucket's last slot holds a link word.
            prefetch(Link(unsafe { *self.link() }).node::<E>());
        }
    }

    /// Prefetches every record of the nodes.
    pub(super) fn prefetch_nodes(self) {
        self.for_each_link(|link| {
            for lane in 0..link.count() {
                prefetch_record(node_slot::<E>(link, lane));
            }
        });
    }

    /// Appends an entry. Returns whether this allocated a new node.
    #[inline]
    pub(super) fn push(self, tag: Tag, entry: E) -> bool {
        let count = self.bucket_len();
        if !self.is_linked() && count < BUCKET_SLOTS {
            // SAFETY: the slot at index `count` is free, and the caller has exclusive access.
            unsafe {
                self.slot(count).write(entry);
                *self.word() |= u64::from(tag.0) << (count * 8);
            }
            return false;
        }
        self.push_to_nodes(tag, entry)
    }

    /// Appends an entry to a chain whose bucket is full. Returns whether this allocated a new node.
    fn push_to_nodes(self, tag: Tag, entry: E) -> bool {
        if !self.is_linked() {
            let last = BUCKET_SLOTS - 1;
            let displaced = Tag((self.load() >> (last * 8)) as u8);
            let link = displace(self.slot(last), displaced, (tag, entry));
            // SAFETY: the caller has exclusive access. The slot's entry has moved to the node.
            unsafe {
                self.link().write(link.0);
                *self.word() = (*self.word() & !(0xff << (last * 8))) | LINKED;
            }
            return true;
        }

        let at = self.last_link();
        // SAFETY: `last_link` returns the address of a link word.
        let link = Link(unsafe { *at });
        let count = link.count();
        if count < NODE_SLOTS {
            // SAFETY: the node's slot at index `count` is free, and the caller has exclusive
            // access.
            unsafe {
                node_slot::<E>(link, count).write(entry);
                *at |= tag.short() << (count as u32 * SHORT_BITS);
            }
            return false;
        }

        // The last node is full, so its last slot becomes the link to a new node.
        let last = NODE_SLOTS - 1;
        let slot = node_slot::<E>(link, last);
        let displaced = short_tag(link, last);
        let next = displace(slot, displaced, (tag, entry));
        // SAFETY: the caller has exclusive access. The slot's entry has moved to the next node.
        unsafe {
            slot.cast::<u64>().write(next.0);
            *at = (link.0 & !(31 << (last as u32 * SHORT_BITS))) | CHAINED;
        }
        true
    }

    /// Removes the entry in `slot` and closes the gap. Returns the entry, and whether a node was
    /// freed. If an entry moves from a node into the bucket, it is hashed again to get its full
    /// tag.
    pub(super) fn take(self, slot: NonNull<E>) -> (E, bool) {
        let location = self.locate(slot.as_ptr());
        let last = self.last();

        // SAFETY: `location.slot` and `last.slot` hold entries of this chain. Each entry is read
        // once. The tag of `last.slot` is cleared, so no method reads this slot again before a new
        // entry is written to it.
        let removed = unsafe { location.slot.read() };
        let from_node = last.tags != self.word();
        let tag = self.tag_at(&last);
        self.clear_lane(&last);

        if last.slot != location.slot {
            // SAFETY: as above.
            let moved = unsafe { last.slot.read() };
            if location.tags == self.word() {
                let tag = if from_node { Tag::of(hash_of(&moved)) } else { tag };
                let shift = location.lane * 8;
                // SAFETY: the caller has exclusive access to the bucket's word.
                unsafe {
                    *self.word() = (*self.word() & !(0xff << shift)) | (u64::from(tag.0) << shift)
                };
            } else {
                let shift = location.lane as u32 * SHORT_BITS;
                // SAFETY: the tags of a node are in a link word. The caller has exclusive access.
                unsafe {
                    *location.tags = (*location.tags & !(31 << shift)) | (tag.short() << shift)
                };
            }
            // SAFETY: the old entry of `location.slot` was moved out above.
            unsafe { location.slot.write(moved) };
        }

        (removed, from_node && self.collapse_last_node())
    }

    /// Finds the tag word and the lane of a slot of this chain.
    fn locate(self, slot: *mut E) -> SlotLocation<E> {
        let lane = |first: *mut E| slot.addr().wrapping_sub(first.addr()) / size_of::<E>();
        let mut tags = self.word();
        let mut first = self.slot(0);
        let mut slots = BUCKET_SLOTS;
        let mut at = self.link();
        while lane(first) >= slots {
            // SAFETY: `slot` is none of the slots checked so far, so it is in a later node, and the
            // last slot, `at`, holds a link word.
            let link = Link(unsafe { *at });
            tags = at;
            first = node_slot(link, 0);
            slots = NODE_SLOTS;
            at = node_slot::<E>(link, NODE_SLOTS - 1).cast();
        }
        SlotLocation { slot, tags, lane: lane(first) }
    }

    /// Returns the location of the last entry. The chain must not be empty.
    fn last(self) -> SlotLocation<E> {
        if !self.is_linked() {
            let lane = self.bucket_len() - 1;
            return SlotLocation { slot: self.slot(lane), tags: self.word(), lane };
        }
        let tags = self.last_link();
        // SAFETY: `last_link` returns the address of a link word.
        let link = Link(unsafe { *tags });
        let lane = link.count() - 1;
        SlotLocation { slot: node_slot(link, lane), tags, lane }
    }

    /// Returns the tag of an entry. Nodes store only short tags.
    fn tag_at(self, location: &SlotLocation<E>) -> Tag {
        // SAFETY: `location.tags` points to the tag word of the bucket or of a node in this chain.
        let word = unsafe { *location.tags };
        if location.tags == self.word() {
            Tag((word >> (location.lane * 8)) as u8)
        } else {
            short_tag(Link(word), location.lane)
        }
    }

    fn clear_lane(self, location: &SlotLocation<E>) {
        let mask = if location.tags == self.word() {
            0xff << (location.lane * 8)
        } else {
            31 << (location.lane as u32 * SHORT_BITS)
        };
        // SAFETY: `location.tags` points to the tag word of the bucket or of a node in this chain.
        // The caller has exclusive access.
        unsafe { *location.tags &= !mask };
    }

    /// If the last node has only one entry, moves the entry into the slot that links the node, and
    /// frees the node. Returns whether a node was freed.
    fn collapse_last_node(self) -> bool {
        if !self.is_linked() {
            return false;
        }

        let mut parent: *mut u64 = ptr::null_mut();
        let mut at = self.link();
        // SAFETY: the flag of the bucket or of the previous node shows that `at` points to a link
        // word.
        let mut link = Link(unsafe { *at });
        while link.is_chained() {
            parent = at;
            at = node_slot::<E>(link, NODE_SLOTS - 1).cast();
            // SAFETY: as above.
            link = Link(unsafe { *at });
        }
        if link.count() > 1 {
            return false;
        }

        // SAFETY: the only entry is in the first slot. The node is not used after it is read.
        let entry = unsafe { node_slot::<E>(link, 0).read() };
        free_node::<E>(link);
        if parent.is_null() {
            let tag = u64::from(Tag::of(hash_of(&entry)).0) << ((BUCKET_SLOTS - 1) * 8);
            // SAFETY: the caller has exclusive access. The entry is written to the slot below.
            unsafe { *self.word() = (*self.word() & !LINKED) | tag };
        } else {
            let tag = short_tag(link, 0).short() << ((NODE_SLOTS - 1) as u32 * SHORT_BITS);
            // SAFETY: as above, for the previous node.
            unsafe { *parent = (*parent & !CHAINED) | tag };
        }
        // SAFETY: `at` held only the link word, which is no longer needed.
        unsafe { at.cast::<E>().write(entry) };
        true
    }

    /// Defragments the overflow nodes.
    pub(super) fn relocate_nodes(self, mover: &mut Mover) {
        let mut at = self.is_linked().then(|| self.link());
        while let Some(link_word) = at {
            // SAFETY: the flag of the bucket or of the previous node shows that `link_word` points
            // to a link word.
            let mut link = Link(unsafe { *link_word });
            let node = link.node::<E>();
            // SAFETY: the node is an allocation of this size. Its content moves to the new node,
            // and the link word gets the address of the new node before the old one is freed.
            unsafe {
                if mover.must_move(node.cast(), size_of::<Node<E>>()) {
                    let moved =
                        Link(Link::to_new_node::<E>().0 | (link.0 & (SHORT_TAGS | CHAINED)));
                    ptr::copy_nonoverlapping(node, moved.node::<E>(), 1);
                    *link_word = moved.0;
                    free_node::<E>(std::mem::replace(&mut link, moved));
                }
            }
            at = link.is_chained().then(|| node_slot::<E>(link, NODE_SLOTS - 1).cast());
        }
    }

    /// Removes all entries and passes them to `f`. `f` may insert them again. Returns the number of
    /// freed nodes. Entries from nodes come last and have short tags.
    pub(super) fn drain(self, mut f: impl FnMut(Tag, E)) -> u32 {
        // SAFETY: the bucket is copied and then marked empty, so each entry has one owner.
        let mut copy = unsafe { self.0.read() };
        // SAFETY: the bucket is valid, and `copy` owns its entries now.
        unsafe { Self::init(self.0) };

        let old = Chain(&raw mut copy);
        for lane in 0..old.bucket_len() {
            let tag = Tag((old.load() >> (lane * 8)) as u8);
            // SAFETY: a lane below the count holds an entry, and is read once.
            f(tag, unsafe { old.slot(lane).read() });
        }

        let mut freed = 0;
        old.for_each_link(|link| {
            for lane in 0..link.count() {
                // SAFETY: as above.
                f(short_tag(link, lane), unsafe { node_slot::<E>(link, lane).read() });
            }
            free_node::<E>(link);
            freed += 1;
        });
        freed
    }
}

/// Iterates over the locations of a chain's entries. The chain must not change during the
/// iteration.
pub(super) struct Slots<E> {
    next: *mut E,
    /// The number of slots left in the current bucket or node.
    left: usize,
    link: Option<Link>,
}

impl<E> Slots<E> {
    pub(super) const fn none() -> Self {
        Slots { next: ptr::null_mut(), left: 0, link: None }
    }

    #[inline(always)]
    fn of_node(link: Link) -> Self {
        Slots { next: node_slot(link, 0), left: link.count(), link: link.next::<E>() }
    }
}

impl<E> Iterator for Slots<E> {
    type Item = *mut E;

    #[inline(always)]
    fn next(&mut self) -> Option<*mut E> {
        while self.left == 0 {
            *self = Slots::of_node(self.link?);
        }
        let slot = self.next;
        self.left -= 1;
        // SAFETY: `slot` is within its bucket or node, so the next address is at most their end.
        self.next = unsafe { slot.add(1) };
        Some(slot)
    }

    /// Skips whole nodes, and reads none after the node of the result.
    #[inline(always)]
    fn nth(&mut self, mut skipped: usize) -> Option<*mut E> {
        while skipped >= self.left {
            skipped -= std::mem::take(&mut self.left);
            *self = Slots::of_node(self.link?);
        }
        self.left -= skipped;
        // SAFETY: the current bucket or node has more than `skipped` slots from `self.next` on.
        self.next = unsafe { self.next.add(skipped) };
        self.next()
    }
}

#[inline]
pub(super) fn hash_of<E: Entry>(entry: &E) -> u64 {
    base::hash::hash(entry.key())
}

#[inline(always)]
fn node_slot<E>(link: Link, lane: usize) -> *mut E {
    debug_assert!(lane < NODE_SLOTS);
    // SAFETY: `link` holds the address of a node that is not freed yet, and `lane` is within the
    // node.
    unsafe { (&raw mut (*link.node::<E>()).slots).cast::<E>().add(lane) }
}

#[inline(always)]
fn short_tag(link: Link, lane: usize) -> Tag {
    Tag((link.0 >> (lane as u32 * SHORT_BITS)) as u8 & 31)
}

fn free_node<E>(link: Link) {
    // SAFETY: the node was allocated by `Link::to_new_node` with this layout. Its link is not used
    // again.
    unsafe { dealloc(link.node::<E>().cast(), Layout::new::<Node<E>>()) }
}

/// Creates a node with two entries: the old entry of `slot`, and the new entry `pushed`.
/// `displaced` is the tag of the old entry. The caller must replace the old entry in `slot` with
/// the returned link.
fn displace<E>(slot: *mut E, displaced: Tag, pushed: (Tag, E)) -> Link {
    let mut link = Link::to_new_node::<E>();
    // SAFETY: `slot` holds an entry. After the entry has moved to the node, the caller overwrites
    // `slot` with the link. The node is new memory with room for both entries.
    unsafe {
        node_slot::<E>(link, 0).write(slot.read());
        node_slot::<E>(link, 1).write(pushed.1);
    }
    link.0 |= displaced.short() | (pushed.0.short() << SHORT_BITS);
    link
}

/// Prefetches the record of an entry. An entry is a pointer.
#[inline(always)]
fn prefetch_record<E>(slot: *mut E) {
    // SAFETY: `slot` holds an entry, which has the size and the alignment of a pointer
    // (`Table::LAYOUT`). The pointer is only prefetched.
    prefetch(unsafe { slot.cast::<*const u8>().read() });
}

/// Prefetches the record of an entry, and the cache line after its start.
#[inline(always)]
fn prefetch_two_lines<E>(slot: *mut E) {
    // SAFETY: as in `prefetch_record`.
    let record = unsafe { slot.cast::<*const u8>().read() };
    prefetch(record);
    prefetch(record.wrapping_add(64));
}

pub(super) const fn assert_layout<E>() {
    assert!(size_of::<E>() == 8 && align_of::<E>() == 8, "an entry is one pointer");
    assert!(size_of::<Bucket<E>>() == 64 && size_of::<Node<E>>() == NODE_BYTES);
}
