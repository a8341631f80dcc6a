//! Software prefetching, which loads memory into the CPU cache ahead of its use.

#![allow(unsafe_code)]

/// Prefetches the cache line of `address`. Any address is allowed, even if it is not mapped.
#[inline(always)]
pub fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch does not change memory, and cannot fail for any `address`.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
