//! The jemalloc calls behind active defragmentation (`sparse`): asking how full a slab is, and
//! turning the thread's cache off and on. A *slab* is a run of pages that holds allocations of one
//! size class.

use std::ffi::c_void;
use std::ptr;
use std::sync::LazyLock;

use tikv_jemalloc_sys as sys;

/// The name of the query, in jemalloc's numeric form.
static QUERY: LazyLock<Option<[usize; 3]>> = LazyLock::new(|| {
    let mut numbers = [0; 3];
    let mut len = 3;
    let name = c"experimental.utilization.query";
    // SAFETY: the name ends with a zero byte, and `numbers` has room for `len` numbers.
    let failed = unsafe { sys::mallctlnametomib(name.as_ptr(), numbers.as_mut_ptr(), &mut len) };
    (failed == 0 && len == 3).then_some(numbers)
});

/// The answer to the query (jemalloc: `inspect_extent_util_stats_verbose_t`).
#[repr(C)]
#[derive(Default)]
struct Usage {
    /// The slab that provides new allocations of this size class.
    current_slab: usize,
    /// The slab's free and total numbers of regions. A region holds one allocation.
    free: usize,
    regions: usize,
    /// The size of the slab.
    bytes: usize,
    /// The free and total numbers of regions in all slabs of this size class.
    class_free: usize,
    class_regions: usize,
}

/// Allocations move only if at least 1/`FREE_SHARE` of the regions in their size class are free.
const FREE_SHARE: usize = 32;

impl Usage {
    /// Whether the allocation at `address` should move to another slab.
    fn is_sparse(&self, address: usize) -> bool {
        let is_current = address.wrapping_sub(self.current_slab) < self.bytes;

        // Moving can only free a slab if the size class has at least a slab's worth of free
        // regions.
        let is_worthwhile = self.class_free >= self.regions.max(self.class_regions / FREE_SHARE);
        if is_current || self.free == 0 || !is_worthwhile {
            return false;
        }

        // The slab must not be much fuller than the average. Slabs that are a little fuller count
        // as sparse, too. Otherwise nothing would move if all slabs were equally full.
        let used = self.regions - self.free;
        let class_used = self.class_regions - self.class_free;
        used * self.class_regions <= (class_used + class_used / 8) * self.regions
    }
}

/// Whether an allocation should move to another slab: see [`Usage::is_sparse`].
///
/// # Safety
/// jemalloc must have made the allocation at `memory`, and it must not be freed yet.
pub(super) unsafe fn is_in_sparse_slab(memory: *const u8) -> bool {
    let Some(query) = *QUERY else { return false };
    let mut usage = Usage::default();
    let mut len = size_of::<Usage>();
    let mut asked = memory;
    // SAFETY: jemalloc writes `len` bytes to `usage`, and returns an error if it would write
    // another number. It reads the pointer in `asked`, which points to an allocation.
    let failed = unsafe {
        let out = (&raw mut usage).cast::<c_void>();
        let new = (&raw mut asked).cast::<c_void>();
        let size = size_of::<*const u8>();
        sys::mallctlbymib(query.as_ptr(), query.len(), out, &mut len, new, size)
    };
    failed == 0 && usage.is_sparse(memory.addr())
}

/// Turns jemalloc's cache (tcache) on or off for the calling thread.
pub(super) fn set_thread_cache(mut enabled: bool) {
    // SAFETY: jemalloc reads one boolean value.
    unsafe {
        let new = (&raw mut enabled).cast::<c_void>();
        let name = c"thread.tcache.enabled".as_ptr();
        sys::mallctl(name, ptr::null_mut(), ptr::null_mut(), new, size_of::<bool>());
    }
}
