//! Estimates the number of elements from the registers. Uses Ertl's estimator ("New cardinality
//! estimation algorithms for HyperLogLog sketches", arXiv:1702.01284). The order of the floating
//! point operations is the same as in Redis, so that the results are equal. Used only by
//! `hyperloglog`.

use base::vectors;

use super::{INDEX_BITS, REGISTERS};

/// The number of values that six bits can hold. Real hashes give at most [`RANK_MAX`] + 1.
const VALUES: usize = 64;
/// The number of hash bits that do not select the register.
const RANK_MAX: usize = 64 - INDEX_BITS;
/// 1 / (2 ln 2)
const ALPHA: f64 = 0.721_347_520_444_481_7;
/// The number of registers that are compared at a time. Each lane counts in one byte.
const LANES: usize = 256;

const _: () = assert!(REGISTERS.is_multiple_of(LANES) && REGISTERS / LANES <= u8::MAX as usize);

/// Counts how many registers have each value.
pub(super) struct Histogram([u32; VALUES]);

impl Histogram {
    pub(super) fn new() -> Self {
        Histogram([0; VALUES])
    }

    /// Counts all registers. They have about twenty different values. One pass with vector
    /// instructions for each value is faster than one pass without them.
    pub(super) fn of_registers(registers: &[u8; REGISTERS]) -> Self {
        vectors::widest(
            #[inline(always)]
            || {
                let mut histogram = Histogram::new();
                let mut min = u8::MAX;
                let mut max = 0;
                for &value in registers {
                    min = min.min(value);
                    max = max.max(value);
                }

                for value in min..=max {
                    histogram.add_run(value, count_equal(registers, value));
                }
                histogram
            },
        )
    }

    /// Counts a run of registers with the same value.
    pub(super) fn add_run(&mut self, value: u8, registers: usize) {
        self.0[usize::from(value) % VALUES] += registers as u32;
    }

    fn of(&self, value: usize) -> f64 {
        self.0[value].into()
    }

    /// Returns the estimate (Redis: hllCount).
    pub(super) fn estimate(&self) -> u64 {
        let m = REGISTERS as f64;
        let mut z = m * tau((m - self.of(RANK_MAX + 1)) / m);
        for value in (1..=RANK_MAX).rev() {
            z += self.of(value);
            z *= 0.5;
        }
        z += m * sigma(self.of(0) / m);
        let estimate = (ALPHA * m * m / z).round();
        // Only forged registers give an estimate of 2^63 or more. Redis converts such a number to
        // 2^63.
        if estimate < i64::MAX as f64 { estimate as u64 } else { 1 << 63 }
    }
}

/// Counts the registers with this value, in a form that the compiler can vectorize.
#[inline(always)]
fn count_equal(registers: &[u8; REGISTERS], value: u8) -> usize {
    let mut lanes = [0u8; LANES];
    for row in registers.as_chunks::<LANES>().0 {
        for (lane, &register) in lanes.iter_mut().zip(row) {
            *lane += u8::from(register == value);
        }
    }
    let mut count = 0u16;
    for lane in lanes {
        count += u16::from(lane);
    }
    count.into()
}

/// Ertl's correction for registers that are still zero (Redis: hllSigma).
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut y = 1.0;
    let mut z = x;
    loop {
        x *= x;
        let last = z;
        z += x * y;
        y += y;
        if z == last {
            return z;
        }
    }
}

/// Ertl's correction for saturated registers (Redis: hllTau).
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut y = 1.0;
    let mut z = 1.0 - x;
    loop {
        x = x.sqrt();
        let last = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z == last {
            return z / 3.0;
        }
    }
}
