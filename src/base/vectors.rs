//! Runtime SIMD dispatch. The binary is compiled for the baseline of its architecture, so hot loops
//! use this module to run with the widest vector instructions that the CPU supports (benchmarks:
//! `bitcount`, `pfcount of two`).

#![allow(unsafe_code)]

/// Calls `work`, which is compiled once per instruction set. This only takes effect if `work` and
/// all functions that it calls are `#[inline(always)]`.
#[inline(always)]
pub fn widest<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx512bw,avx512vpopcntdq")]
        fn with_avx512<R>(work: impl FnOnce() -> R) -> R {
            work()
        }

        #[target_feature(enable = "avx2")]
        fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
            work()
        }

        if is_x86_feature_detected!("avx512bw") && is_x86_feature_detected!("avx512vpopcntdq") {
            // SAFETY: the CPU has both features of the function.
            return unsafe { with_avx512(work) };
        }
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the CPU has the feature of the function.
            return unsafe { with_avx2(work) };
        }
    }
    work()
}
