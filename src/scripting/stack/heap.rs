//! The allocator of a Lua state, which enforces the memory limit of scripts. The limit applies to
//! the `used_memory` of the whole node, so it is shared by the Lua heap, the buffers of libraries,
//! replies, and the keys that a script writes.

use std::alloc::{self, Layout};
use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::Arc;

use base::limits::{SCRIPT_BLOCK_BYTES_MAX, SCRIPT_UNCHECKED_BYTES};
use base::resp::ReplyLimits;

use super::hook::Watchdog;

/// Lua's values need no greater alignment than a pointer or a double.
const ALIGNMENT: usize = 8;

/// Blocks of at least this size are tracked separately, because a single instruction can take a
/// long time on them.
pub(super) const LARGE_BYTES: usize = 64 << 10;

/// The memory of a Lua state.
#[derive(Debug, Default)]
pub(super) struct Heap {
    /// The total size of the blocks that Lua has allocated.
    bytes: Cell<usize>,
    /// The part of `bytes` that is in large blocks.
    large_bytes: Cell<usize>,
    /// `bytes` at the last successful check against the limit.
    checked_bytes: Cell<usize>,
    /// The sum of all requests since that check.
    unchecked_bytes: Cell<usize>,
    /// `bytes` after the last full collection.
    live_bytes: Cell<usize>,
    limits: RefCell<Option<Arc<ReplyLimits>>>,
    /// Whether an allocation may fail. Lua reacts to a failure with `longjmp`, so this is false
    /// while Rust values with destructors are alive, and outside of protected calls.
    pub may_refuse: Cell<bool>,
    /// Set when an allocation has exceeded the limit because it could not be refused.
    pub is_exhausted: Cell<bool>,
    /// Set when garbage may be using up the remaining memory. Lua 5.1 does not collect garbage when
    /// an allocation fails, so the hook has to collect it in advance.
    pub needs_collection: Cell<bool>,
}

impl Heap {
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn large_bytes(&self) -> usize {
        self.large_bytes.get()
    }

    pub fn set_limits(&self, limits: Option<&Arc<ReplyLimits>>) {
        let mut own = self.limits.borrow_mut();
        if own.as_ref().map(Arc::as_ptr) != limits.map(Arc::as_ptr) {
            *own = limits.cloned();
        }
    }

    /// Must be called before each script. A small script runs unchecked, even if the node is out of
    /// memory. Memory retained by earlier scripts does count, however, because otherwise many small
    /// calls of a function could fill the node. Returns false if that memory alone exceeds the
    /// limit.
    #[inline]
    pub fn begin(&self) -> bool {
        self.unchecked_bytes.set(self.bytes().saturating_sub(self.checked_bytes.get()));
        self.admits(0)
    }

    /// Whether the script may allocate `bytes` more bytes, in Lua or in Rust. The node's limit is
    /// only checked when the requests since the last check exceed `SCRIPT_UNCHECKED_BYTES`.
    #[inline]
    pub fn admits(&self, bytes: usize) -> bool {
        let unchecked = self.unchecked_bytes.get().saturating_add(bytes);
        self.unchecked_bytes.set(unchecked);
        unchecked <= SCRIPT_UNCHECKED_BYTES || self.check(bytes)
    }

    /// Compares a request with the node's limit, and returns whether it fits. Asks for a garbage
    /// collection if it does not, or if the heap has grown since the last collection by more than
    /// the room that is left.
    #[cold]
    fn check(&self, bytes: usize) -> bool {
        // Freed blocks that await reuse do not count as used, but they still occupy memory.
        let _ = base::alloc::take_freed();
        let room = match &*self.limits.borrow() {
            _ if bytes > SCRIPT_BLOCK_BYTES_MAX => None,
            Some(limits) => limits.spare_memory(0, bytes),
            None => Some(usize::MAX),
        };

        let grown = self.bytes().saturating_sub(self.live_bytes.get());
        if room.is_none_or(|room| grown > room) {
            self.needs_collection.set(true);
        }
        if room.is_some() {
            self.unchecked_bytes.set(0);
            self.checked_bytes.set(self.bytes());
        }
        room.is_some()
    }

    /// Call this after a full collection.
    pub fn note_collection(&self) {
        self.needs_collection.set(false);
        self.live_bytes.set(self.bytes());
        self.checked_bytes.set(self.checked_bytes.get().min(self.bytes()));
    }

    #[inline]
    fn note_resize(&self, old: usize, new: usize) {
        self.bytes.set(self.bytes() - old + new);
        if old.max(new) >= LARGE_BYTES {
            let large = |bytes: usize| if bytes >= LARGE_BYTES { bytes } else { 0 };
            self.large_bytes.set(self.large_bytes() - large(old) + large(new));
        }
    }
}

/// Allocates, resizes or frees a block for Lua. Lua expects that shrinking never fails.
///
/// # Safety
///
/// `watch` must point to a `Watchdog`. `block` must be null with `old` 0, or a block of `old` bytes
/// from this function.
pub(super) unsafe extern "C" fn allocate(
    watch: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: The caller guarantees that `watch` points to a `Watchdog`.
    let watch = unsafe { &*watch.cast::<Watchdog>() };
    let heap = &watch.heap;
    if new > old {
        // The allocator may copy the block, so the old and the new block can exist together.
        let is_admitted = heap.admits(new);
        if new >= LARGE_BYTES || heap.needs_collection.get() {
            watch.interrupt_soon();
        }
        if !is_admitted {
            if heap.may_refuse.get() {
                return null_mut();
            }
            heap.is_exhausted.set(true);
        }
    }

    // SAFETY: The caller guarantees that `block` has `old` bytes. `new` is a valid size, because it
    // is admitted, or smaller than `old`, or the size of data that exists.
    let resized = unsafe {
        let layout = |bytes: usize| Layout::from_size_align_unchecked(bytes, ALIGNMENT);
        let resized = match (old, new) {
            (0, 0) => null_mut(),
            (0, _) => alloc::alloc(layout(new)),
            (_, 0) => {
                alloc::dealloc(block.cast(), layout(old));
                null_mut()
            }
            _ => alloc::realloc(block.cast(), layout(old), new),
        };
        if resized.is_null() && new > 0 {
            if !heap.may_refuse.get() {
                alloc::handle_alloc_error(layout(new));
            }
            heap.needs_collection.set(true);
            return null_mut();
        }
        resized
    };
    heap.note_resize(old, new);
    resized.cast()
}
