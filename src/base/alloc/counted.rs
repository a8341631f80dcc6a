//! The global allocator for fuzzing, which runs without jemalloc. It counts allocated bytes so that
//! fuzz targets can check memory bounds.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
}

struct Counted;

#[global_allocator]
static GLOBAL: Counted = Counted;

// SAFETY: `System` does all the work, and the counter allocates nothing.
unsafe impl GlobalAlloc for Counted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get().wrapping_add(layout.size() as u64));
        // SAFETY: The caller guarantees that `layout` has a size above 0.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: The caller guarantees that `alloc` has returned `block` for `layout`.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Returns how many bytes the calling thread has allocated since it started.
pub fn thread_allocated() -> u64 {
    ALLOCATED.get()
}
