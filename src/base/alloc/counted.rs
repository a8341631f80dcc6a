//! The global allocator for fuzzing, which runs without jemalloc. It counts allocated bytes so that
//! fuzz targets can check memory bounds.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    static BALANCE: Cell<i64> = const { Cell::new(0) };
    /// The balance at the last call of `reset_thread_peak`, and its highest value since then.
    static PEAK: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
}

struct Counted;

#[global_allocator]
static GLOBAL: Counted = Counted;

// SAFETY: `System` does all the work, and the counter allocates nothing.
unsafe impl GlobalAlloc for Counted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        // SAFETY: The caller guarantees that `layout` has a size above 0.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        BALANCE.set(BALANCE.get() - layout.size() as i64);
        // SAFETY: The caller guarantees that `alloc` has returned `block` for `layout`.
        unsafe { System.dealloc(block, layout) }
    }

    /// Counts only the new size, because the server's allocator resizes large blocks without a
    /// copy. The default `realloc` allocates before it frees, so the peak would include both sizes.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        BALANCE.set(BALANCE.get() - layout.size() as i64);
        count_allocation(new_size);
        // SAFETY: The caller keeps the contract of this method, and `System` has provided `block`.
        unsafe { System.realloc(block, layout, new_size) }
    }
}

fn count_allocation(bytes: usize) {
    ALLOCATED.set(ALLOCATED.get().wrapping_add(bytes as u64));
    BALANCE.set(BALANCE.get() + bytes as i64);
    PEAK.set((PEAK.get().0, PEAK.get().1.max(BALANCE.get())));
}

/// Returns how many bytes the calling thread has allocated since it started.
pub fn thread_allocated() -> u64 {
    ALLOCATED.get()
}

/// Returns the bytes that the calling thread has allocated, minus the bytes that it has freed.
pub fn thread_balance() -> i64 {
    BALANCE.get()
}

/// Starts a new measurement for [`thread_peak`].
pub fn reset_thread_peak() {
    PEAK.set((BALANCE.get(), BALANCE.get()));
}

/// Returns by how many bytes the balance has risen at most since [`reset_thread_peak`].
pub fn thread_peak() -> u64 {
    let (origin, highest) = PEAK.get();
    highest.abs_diff(origin)
}
