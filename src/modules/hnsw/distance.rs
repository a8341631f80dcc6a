//! Distance functions. Floats are summed in a fixed order and without fused multiply-add, so that
//! results do not depend on the CPU's SIMD width.

#![allow(unsafe_code)]

/// The number of partial sums.
const LANES: usize = 16;
/// The inputs of [`dot_bytes`] must be a multiple of this length.
pub const BLOCK_BYTES: usize = 32;
/// Cosine distances below this value are rounding noise between parallel vectors.
pub const COSINE_NOISE: f64 = 1e-14;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
    /// One minus the cosine of the angle. A vector of zeros has the distance 1 from all vectors.
    Cosine,
}

/// A query vector whose distances are computed in double precision.
pub struct ExactVector {
    numbers: Vec<f64>,
    norm: f64,
    metric: Metric,
}

impl ExactVector {
    pub fn new(numbers: Vec<f64>, metric: Metric) -> ExactVector {
        ExactVector { norm: sum(&numbers, &numbers, |x, _| x * x).sqrt(), numbers, metric }
    }

    /// Never returns NaN. A vector with a NaN or an infinity is infinitely far from all vectors.
    pub fn distance<T: Copy>(&self, other: &[T], decode: impl Fn(T) -> f64) -> f64 {
        let dot = || sum(&self.numbers, other, |x, y| x * decode(y));
        let distance = match self.metric {
            Metric::L2 => sum(&self.numbers, other, |x, y| (x - decode(y)) * (x - decode(y))),
            Metric::InnerProduct => 1.0 - dot(),
            Metric::Cosine => {
                let norms = self.norm * sum(other, other, |y, _| decode(y) * decode(y)).sqrt();
                let distance = if norms == 0.0 { 1.0 } else { 1.0 - dot() / norms };
                if distance < COSINE_NOISE { 0.0 } else { distance.clamp(0.0, 2.0) }
            }
        };
        if distance.is_finite() { distance } else { f64::INFINITY }
    }
}

/// Sums `term(a[i], b[i])` over the length of the shorter slice.
pub fn sum<A: Copy, B: Copy>(a: &[A], b: &[B], term: impl Fn(A, B) -> f64) -> f64 {
    #[cfg(target_arch = "x86_64")]
    if a.len() >= LANES && is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { sum_avx2(a, b, term) };
    }
    sum_portable(a, b, term)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_avx2<A: Copy, B: Copy>(a: &[A], b: &[B], term: impl Fn(A, B) -> f64) -> f64 {
    sum_portable(a, b, term)
}

// The caller's target features only apply to inlined code. The `while` loops are there because
// iterators would be several times slower in an unoptimized build.
#[inline(always)]
fn sum_portable<A: Copy, B: Copy>(a: &[A], b: &[B], term: impl Fn(A, B) -> f64) -> f64 {
    let len = a.len().min(b.len());
    let mut total = 0.0;
    let mut at = len - len % LANES;
    if at > 0 {
        let mut lanes = [0.0; LANES];
        for (a, b) in a.as_chunks::<LANES>().0.iter().zip(b.as_chunks::<LANES>().0) {
            let mut lane = 0;
            while lane < LANES {
                lanes[lane] += term(a[lane], b[lane]);
                lane += 1;
            }
        }
        total = lanes.iter().sum();
    }

    while at < len {
        total += term(a[at], b[at]);
        at += 1;
    }
    total
}

/// Returns the dot product of two vectors of signed bytes in the range -127 to 127.
#[inline]
pub fn dot_bytes(a: &[u8], b: &[u8]) -> i32 {
    assert!(a.len() == b.len() && !a.is_empty() && a.len().is_multiple_of(BLOCK_BYTES));
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        let dot;
        // Intrinsics would be calls in an unoptimized build.
        // SAFETY: the processor has AVX2. The loop reads `a.len()` bytes of `a` and of `b`, which
        // is a positive multiple of 32. `clobber_abi` covers all vector registers.
        unsafe {
            std::arch::asm!(
                "vpxor xmm0, xmm0, xmm0",
                "vpcmpeqw ymm1, ymm1, ymm1",
                "vpabsw ymm1, ymm1",
                "2:",
                "vmovdqu ymm2, [rdi + rax]",
                "vmovdqu ymm3, [rsi + rax]",
                // One factor must be unsigned, so its sign moves to the other factor.
                "vpsignb ymm3, ymm3, ymm2",
                "vpabsb ymm2, ymm2",
                "vpmaddubsw ymm2, ymm2, ymm3",
                "vpmaddwd ymm2, ymm2, ymm1",
                "vpaddd ymm0, ymm0, ymm2",
                "add rax, 32",
                "cmp rax, rdx",
                "jb 2b",
                "vextracti128 xmm1, ymm0, 1",
                "vpaddd xmm0, xmm0, xmm1",
                "vphaddd xmm0, xmm0, xmm0",
                "vphaddd xmm0, xmm0, xmm0",
                "vmovd eax, xmm0",
                "vzeroupper",
                in("rdi") a.as_ptr(),
                in("rsi") b.as_ptr(),
                in("rdx") a.len(),
                inout("rax") 0_u64 => dot,
                clobber_abi("sysv64"),
                options(pure, readonly, nostack),
            );
        }
        return u64::cast_signed(dot) as i32;
    }
    dot_bytes_portable(a, b)
}

fn dot_bytes_portable(a: &[u8], b: &[u8]) -> i32 {
    a.iter().zip(b).map(|(&x, &y)| i32::from(x as i8) * i32::from(y as i8)).sum()
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;

    use super::*;
    use crate::DIMENSIONS_MAX;

    #[test]
    fn all_processors_agree() {
        let mut rng = Rng::seeded(1);
        for blocks in 1..40 {
            let mut byte = |_| (rng.below(255) as u8).wrapping_sub(127);
            let [a, b] = [(); 2].map(|()| Vec::from_iter((0..blocks * BLOCK_BYTES).map(&mut byte)));
            assert_eq!(dot_bytes(&a, &b), dot_bytes_portable(&a, &b));
            let term = |x, y| f64::from(x) / 7.0 * f64::from(y);
            assert_eq!(sum(&a[blocks..], &b, term), sum_portable(&a[blocks..], &b, term));
        }
        let extreme = dot_bytes(&[127; DIMENSIONS_MAX], &[-127_i8 as u8; DIMENSIONS_MAX]);
        assert_eq!(extreme, -127 * 127 * DIMENSIONS_MAX as i32);
    }

    #[test]
    fn distances_follow_their_definitions() {
        let distance =
            |metric, a: &[f64], b: &[f64]| ExactVector::new(a.to_vec(), metric).distance(b, |x| x);
        assert_eq!(distance(Metric::L2, &[1.0; 19], &[3.0; 19]), 76.0);
        assert_eq!(distance(Metric::InnerProduct, &[1.0, 2.0], &[3.0, 4.0]), -10.0);
        assert_eq!(distance(Metric::Cosine, &[0.1, 0.1, 0.5], &[0.3, 0.3, 1.5]), 0.0);
        assert_eq!(distance(Metric::Cosine, &[3.0, 4.0], &[-3.0, -4.0]), 2.0);
        assert_eq!(distance(Metric::Cosine, &[0.0], &[1.0]), 1.0);
        for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
            assert_eq!(distance(metric, &[f64::NAN], &[0.0]), f64::INFINITY);
            assert_eq!(distance(metric, &[f64::INFINITY], &[1.0]), f64::INFINITY);
        }
    }
}
