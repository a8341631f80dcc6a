//! Allocates long memory blocks directly from the kernel, with one mapping per block. Growing a
//! block moves page tables instead of bytes (on Linux). Memory that was never written uses no
//! physical pages. Only the global allocator uses these blocks.
//!
//! Unmapping a long block takes milliseconds. A thread that must not stop for that long calls
//! [`defer_unmapping`]. Its freed blocks are then collected, and another thread unmaps them. Until
//! then, new allocations reuse these blocks, because the first write to a new page costs more than
//! receiving its bytes from a socket.

use std::cell::Cell;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::io::platform;

/// Allocations of at least this many bytes are blocks, unless their alignment is greater than
/// [`PAGE_BYTES`].
pub const BLOCK_BYTES_MIN: usize = 4 * 1024 * 1024;
/// The alignment of a mapping: the size of the smallest page.
pub const PAGE_BYTES: usize = 4096;
/// The most bytes that one system call unmaps. During the call, other threads cannot map memory.
const STEP_BYTES: usize = 4 * 1024 * 1024;
/// If this many bytes are already waiting to be unmapped, a freed block is unmapped immediately.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Collected blocks are reused while they have at most this many bytes together.
const REUSED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Small allocations cannot reuse collected blocks, so in a small container those blocks are
/// limited to `budget / REUSED_DIVISOR` bytes.
const REUSED_DIVISOR: u64 = 32;

/// Total size of all blocks of the process.
static MAPPED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Size of the blocks that this thread allocated, minus those that it freed.
    static NET_BYTES: Cell<i64> = const { Cell::new(0) };
    /// Whether the freed blocks of this thread are collected.
    static DEFERS: Cell<bool> = const { Cell::new(false) };
    /// The freed blocks of this thread that wait to be reused or unmapped.
    static WAITING: Cell<List> = const { Cell::new(List::EMPTY) };
}

/// The header of a freed block. It is stored in the first bytes of the block.
struct Freed {
    next: *mut Freed,
    bytes: usize,
}

/// A singly linked list of freed blocks, and their total size.
#[derive(Clone, Copy)]
struct List {
    first: *mut Freed,
    bytes: usize,
}

impl List {
    const EMPTY: List = List { first: ptr::null_mut(), bytes: 0 };
}

/// Freed blocks. Dropping this value unmaps the blocks.
pub struct FreedBlocks(List);

// SAFETY: the list is the only owner of its blocks, and any thread may unmap them.
unsafe impl Send for FreedBlocks {}

impl Drop for FreedBlocks {
    fn drop(&mut self) {
        let mut next = self.0.first;
        while let Some(block) = NonNull::new(next) {
            // SAFETY: `block` starts with an initialised `Freed`. It is a mapping of `bytes` bytes,
            // and the list is its only owner.
            unsafe {
                let Freed { next: later, bytes } = block.read();
                unmap(block.cast(), bytes);
                next = later;
            }
        }
    }
}

/// While this value exists, the freed blocks of its thread are collected for [`take_freed`].
#[must_use = "blocks are collected only while this value exists"]
pub struct Deferral {
    /// Makes the type neither `Send` nor `Sync`.
    _thread: std::marker::PhantomData<*const ()>,
}

impl Drop for Deferral {
    fn drop(&mut self) {
        DEFERS.set(false);
        drop(take_freed());
    }
}

/// Collects the freed blocks of the calling thread instead of unmapping them.
pub fn defer_unmapping() -> Deferral {
    DEFERS.set(true);
    Deferral { _thread: std::marker::PhantomData }
}

/// Returns the collected blocks of the calling thread and removes them from its list.
#[inline]
pub fn take_freed() -> Option<FreedBlocks> {
    let list = WAITING.get();
    if list.first.is_null() {
        return None;
    }
    WAITING.set(List::EMPTY);
    Some(FreedBlocks(list))
}

/// Like [`take_freed`], but leaves blocks that may be reused. `budget_bytes` is the memory that
/// the process may have.
#[inline]
pub fn take_surplus(budget_bytes: u64) -> Option<FreedBlocks> {
    let bytes = waiting_bytes();
    let keep_for_reuse =
        bytes == 0 || (bytes <= REUSED_BYTES_MAX && bytes as u64 <= budget_bytes / REUSED_DIVISOR);
    if keep_for_reuse { None } else { take_freed() }
}

/// Size of the collected blocks of the calling thread.
#[inline]
pub fn waiting_bytes() -> usize {
    WAITING.get().bytes
}

/// Size of the blocks that the calling thread allocated, minus those that it freed.
pub fn net_bytes() -> i64 {
    NET_BYTES.get()
}

#[cfg(testing)]
thread_local! {
    /// The value of `NET_BYTES` at the last call of `reset_peak`, and its highest value since then.
    static PEAK: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
}

#[cfg(testing)]
pub fn reset_peak() {
    PEAK.set((net_bytes(), net_bytes()));
}

/// How far [`net_bytes`] has risen at most since [`reset_peak`].
#[cfg(testing)]
pub fn peak_bytes() -> u64 {
    let (origin, highest) = PEAK.get();
    highest.abs_diff(origin)
}

/// Total size of all blocks of the process.
pub fn mapped() -> usize {
    MAPPED.load(Relaxed)
}

/// Returns the size of the block for an allocation of `size` bytes.
pub const fn rounded(size: usize) -> usize {
    size.next_multiple_of(PAGE_BYTES)
}

/// Updates the counters for a block or a reservation whose size changes from `before` to `after`.
pub(super) fn count(before: usize, after: usize) {
    NET_BYTES.set(NET_BYTES.get() + after as i64 - before as i64);
    #[cfg(testing)]
    PEAK.set((PEAK.get().0, PEAK.get().1.max(net_bytes())));
    if after > before {
        MAPPED.fetch_add(after - before, Relaxed);
    } else {
        MAPPED.fetch_sub(before - after, Relaxed);
    }
}

/// Allocates a block of `size` bytes with any contents. Returns null if the system refuses.
#[cold]
pub fn allocate(size: usize) -> *mut u8 {
    let list = WAITING.get();
    if list.first.is_null() || list.bytes > REUSED_BYTES_MAX {
        return allocate_zeroed(size);
    }
    // SAFETY: `list.first` starts with an initialised `Freed`, and is a mapping of `bytes` bytes.
    // The block leaves the list, which was its only owner. A failed `resize` leaves it unchanged.
    unsafe {
        let Freed { next, bytes } = list.first.read();
        WAITING.set(List { first: next, bytes: list.bytes - bytes });
        count(0, bytes);
        let block = resize(list.first.cast(), bytes, size);
        if block.is_null() {
            free(list.first.cast(), bytes);
        }
        block
    }
}

/// Allocates a block of `size` zero bytes. Returns null if the system refuses.
#[cold]
pub fn allocate_zeroed(size: usize) -> *mut u8 {
    let bytes = rounded(size);
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: the kernel chooses a free address, so the new mapping changes no existing memory.
    let block = unsafe { libc::mmap(ptr::null_mut(), bytes, access, kind, -1, 0) };
    if block == libc::MAP_FAILED {
        return ptr::null_mut();
    }
    count(0, bytes);
    block.cast()
}

/// Changes the size of a block. The block may move. If the system refuses, returns null and leaves
/// the block unchanged.
///
/// # Safety
/// `block` must be a block allocated for `old` bytes. Unless this returns null, `block` must not be
/// used again.
#[cold]
pub unsafe fn resize(block: *mut u8, old: usize, new: usize) -> *mut u8 {
    let before = rounded(old);
    let after = rounded(new);
    if before == after {
        return block;
    }

    // SAFETY: `block` is a mapping of `before` bytes, and only the caller uses it.
    let moved = unsafe { platform::remap(block, before, after) };
    if !moved.is_null() {
        count(before, after);
    }
    moved
}

/// Frees a block.
///
/// # Safety
/// `block` must be a block allocated for `size` bytes. It must not be used again.
#[cold]
pub unsafe fn free(block: *mut u8, size: usize) {
    let bytes = rounded(size);
    count(bytes, 0);
    let Some(block) = NonNull::new(block) else { return };
    let list = WAITING.get();
    if DEFERS.get() && list.bytes < WAITING_BYTES_MAX {
        let freed = block.cast::<Freed>();
        // SAFETY: the caller no longer uses `block`. It is aligned to a page and longer than a
        // `Freed`.
        unsafe { freed.write(Freed { next: list.first, bytes }) };
        WAITING.set(List { first: freed.as_ptr(), bytes: list.bytes + bytes });
    } else {
        // SAFETY: `block` is a mapping of `bytes` bytes, which the caller no longer uses.
        unsafe { unmap(block, bytes) };
    }
}

/// # Safety
/// `block` must be a mapping of `bytes` bytes. It must not be used again.
unsafe fn unmap(block: NonNull<u8>, bytes: usize) {
    // Unmap from the end, one step at a time, so that other threads can map memory in between.
    let mut left = bytes;
    while left > 0 {
        let rest = (left - 1) / STEP_BYTES * STEP_BYTES;
        // SAFETY: the bytes `rest..left` of `block` are still mapped. They start at the beginning
        // of a page.
        unsafe { libc::munmap(block.add(rest).as_ptr().cast(), left - rest) };
        left = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_keep_their_bytes_when_they_move() {
        let before = net_bytes();
        let mut bytes: Vec<u8> = Vec::with_capacity(BLOCK_BYTES_MIN);
        bytes.extend((0..1000).map(|n| n as u8));
        assert_eq!(net_bytes() - before, BLOCK_BYTES_MIN as i64);
        bytes.reserve_exact(10 * BLOCK_BYTES_MIN);
        bytes.resize(8 * BLOCK_BYTES_MIN, 7);
        bytes.shrink_to_fit();
        assert_eq!(net_bytes() - before, 8 * BLOCK_BYTES_MIN as i64);
        assert!(bytes[..1000].iter().enumerate().all(|(n, &byte)| byte == n as u8));
        assert!(bytes[1000..].iter().all(|&byte| byte == 7));
        // Shrink the block to a normal allocation, then let it grow to a block again.
        bytes.truncate(1000);
        bytes.shrink_to_fit();
        assert_eq!(net_bytes(), before);
        bytes.resize(BLOCK_BYTES_MIN, 7);
        assert!(bytes[..1000].iter().enumerate().all(|(n, &byte)| byte == n as u8));
        assert!(vec![0u8; BLOCK_BYTES_MIN + 1].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn a_collected_block_is_reused_unless_zeros_are_needed() {
        let (_deferral, before) = (defer_unmapping(), net_bytes());
        for size in [2, 2, 3, 1].map(|factor| factor * BLOCK_BYTES_MIN) {
            let block = vec![1u8; size];
            assert_eq!((waiting_bytes(), net_bytes() - before), (0, size as i64));
            drop(block);
            assert!(take_surplus(u64::MAX).is_none());
        }
        let zeros = vec![0u8; REUSED_BYTES_MAX];
        assert_eq!((waiting_bytes(), zeros[100]), (BLOCK_BYTES_MIN, 0));
        drop(zeros);
        assert!(take_surplus(u64::MAX).is_some());
        drop(vec![1u8; BLOCK_BYTES_MIN]);
        assert!(take_surplus(64 << 20).is_some());
    }

    #[test]
    fn freed_blocks_are_collected_while_a_deferral_exists() {
        let deferral = defer_unmapping();
        assert!(take_freed().is_none());
        let net_before = net_bytes();
        drop([vec![1u8; BLOCK_BYTES_MIN], vec![2u8; 2 * BLOCK_BYTES_MIN + 5]]);
        assert_eq!(net_bytes(), net_before);
        let freed = take_freed().expect("two blocks");
        assert_eq!(freed.0.bytes, 3 * BLOCK_BYTES_MIN + PAGE_BYTES);
        std::thread::spawn(move || drop(freed)).join().unwrap();
        assert!(take_freed().is_none());
        drop(deferral);
        drop(vec![1u8; BLOCK_BYTES_MIN]);
        assert!(take_freed().is_none());
    }
}
