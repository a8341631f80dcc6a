//! Runs loops with the widest vector instructions of the processor. The program itself is compiled
//! for all processors of its architecture (loads: `bitcount`, `pfcount of two`).

#![allow(unsafe_code)]

/// Calls `work`. The compiler translates it once for each set of instructions, but only if `work`
/// and the functions that it calls are `#[inline(always)]`.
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
            // SAFETY: the processor has both features of the function.
            return unsafe { with_avx512(work) };
        }
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the processor has the feature of the function.
            return unsafe { with_avx2(work) };
        }
    }
    work()
}
