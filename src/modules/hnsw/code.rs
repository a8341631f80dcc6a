//! Vector quantization. A *code* ([`QuantizedVector`]) is a quantized copy of a vector together
//! with a bound on its rounding error. A *narrow* code uses 8 bits per element, and a *wide* code
//! uses 32. Each code has its own scale, so no training is needed and any two codes can be
//! compared.

use std::sync::Arc;

use base::alloc::usable_size;
use storage::data::prefetch::prefetch;

use super::distance::{BLOCK_BYTES, COSINE_NOISE, Metric, dot_bytes, sum};

/// Up to this many dimensions, neighbours are often closer together than 8 bits can resolve.
const ALWAYS_WIDE_DIMENSIONS: usize = 16;
/// Bounds the error from rounding a vector to `f32` and scaling it, relative to its norm.
const FLOAT_ERROR: f64 = 2.5e-7;
/// Bounds the norm of all numbers that are too small for `f32`.
const UNDERFLOW: f64 = 1e-42;
/// Bounds the error of the sums in a distance, relative to the squares of the norms.
const SUM_ERROR: f64 = 2e-12;
/// A narrow code ranks reliably when distances are at least this many times its error.
const RESOLUTION: f64 = 8.0;
const HEADER_BYTES: usize = 32;
/// Beyond this length, the CPU's hardware prefetcher detects the sequential read by itself.
const PREFETCH_BYTES_MAX: usize = 512;
const CACHE_LINE_BYTES: usize = 64;

/// A validated vector from which codes can be produced.
pub struct Quantizer {
    numbers: Vec<f32>,
    /// The largest absolute value of an element.
    largest: f32,
    square: f64,
    /// For the cosine metric, the factor that normalizes the vector. Otherwise 1.
    scale: f64,
}

impl Quantizer {
    /// Returns `None` if an element is not finite, if all elements are tiny, or if the vector is
    /// zero and the metric needs a direction.
    pub fn new(numbers: Vec<f32>, metric: Metric) -> Option<Quantizer> {
        // The bit patterns of positive floats sort like their values, with NaN last.
        let bits = numbers.iter().fold(0, |bits, x| bits.max(x.abs().to_bits().cast_signed()));
        let largest = f32::from_bits(bits.cast_unsigned());
        if !(1e-30..=f32::MAX).contains(&largest) && (bits != 0 || metric == Metric::Cosine) {
            return None;
        }

        let square = sum(&numbers, &numbers, |x, _| f64::from(x) * f64::from(x));
        let scale = if metric == Metric::Cosine { 1.0 / square.sqrt() } else { 1.0 };
        Some(Quantizer { numbers, largest, square, scale })
    }

    /// Returns the code with 32 bits per element.
    pub fn wide(&self) -> QuantizedVector {
        let body = Vec::from_iter(self.numbers.iter().map(|x| x.to_le_bytes()));
        self.code(body.as_flattened(), self.scale, self.square, None)
    }

    /// Returns `None` if 8 bits are too coarse: the vector has few dimensions, or a few elements
    /// dwarf all others.
    pub fn narrow(&self) -> Option<QuantizedVector> {
        /// Adding this number rounds to an integer, which appears in the low bits of the sum.
        const ROUNDER: f32 = (3 << 22) as f32;
        if self.numbers.len() <= ALWAYS_WIDE_DIMENSIONS {
            return None;
        }

        let factor = if self.largest == 0.0 { 1.0 } else { 127.0 / self.largest };
        let mut body = vec![0; self.numbers.len().next_multiple_of(BLOCK_BYTES)];
        let mut nonzero = 0;
        let mut well_resolved = 0;
        for (byte, &x) in body.iter_mut().zip(&self.numbers) {
            *byte = (x * factor + ROUNDER).to_bits() as u8;
            nonzero += u32::from(x != 0.0);
            well_resolved += u32::from((x * factor).abs() > 2.0);
        }
        // Give up if most nonzero elements would be rounded to almost nothing.
        if well_resolved * 2 < nonzero {
            return None;
        }

        let squared_error = sum(&self.numbers, &body, |x, byte| {
            let difference = f64::from(x * factor - f32::from(byte as i8));
            difference * difference
        });
        let square = f64::from(dot_bytes(&body, &body));
        Some(self.code(&body, self.scale / f64::from(factor), square, Some(squared_error.sqrt())))
    }

    /// `square` and `residual` are in the units of `body`. Only a narrow code has a residual.
    fn code(&self, body: &[u8], scale: f64, square: f64, residual: Option<f64>) -> QuantizedVector {
        let rounding = (self.square.sqrt() * FLOAT_ERROR + UNDERFLOW) * self.scale;
        let error = residual.unwrap_or(0.0) * scale + rounding;
        let header = [scale, square * scale * scale, error, f64::from(residual.is_none())];
        QuantizedVector([header.map(f64::to_le_bytes).as_flattened(), body].concat().into())
    }
}

/// A code: the fields of `Parts` in a single allocation that clones share.
#[derive(Clone)]
pub struct QuantizedVector(Arc<[u8]>);

struct Parts<'a> {
    /// The code represents the elements of `body` multiplied by this factor.
    scale: f64,
    /// The square of the norm of the code.
    square: f64,
    /// The Euclidean distance between the code and its vector is at most this.
    error: f64,
    is_wide: bool,
    body: &'a [u8],
}

impl Parts<'_> {
    #[inline(always)]
    fn estimate(&self, other: &Parts<'_>, metric: Metric) -> f64 {
        // Quantization error increases distances on average. Without subtracting this bias, narrow
        // codes would rank behind wide ones.
        let (dot, bias) = match (self.is_wide, other.is_wide) {
            (false, false) => (f64::from(dot_bytes(self.body, other.body)), 0.0),
            (true, true) => (dot_wide(self.body, other.body, true), 0.0),
            (true, false) => (dot_wide(self.body, other.body, false), other.error * other.error),
            (false, true) => (dot_wide(other.body, self.body, false), self.error * self.error),
        };
        let dot = dot * (self.scale * other.scale);
        let squares = self.square + other.square - bias;

        match metric {
            Metric::L2 => squares - 2.0 * dot,
            // Unlike `1 - dot`, this form has a small error for a small angle.
            Metric::Cosine => squares / 2.0 - dot,
            Metric::InnerProduct => 1.0 - dot,
        }
    }
}

impl QuantizedVector {
    #[inline]
    fn parts(&self) -> Parts<'_> {
        let (header, body) = self.0.split_at(HEADER_BYTES);
        let header = header.as_chunks().0;
        Parts {
            scale: f64::from_le_bytes(header[0]),
            square: f64::from_le_bytes(header[1]),
            error: f64::from_le_bytes(header[2]),
            is_wide: u64::from_le_bytes(header[3]) != 0,
            body,
        }
    }

    pub fn is_wide(&self) -> bool {
        self.parts().is_wide
    }

    pub fn heap_bytes(&self) -> usize {
        usable_size(2 * size_of::<usize>() + self.0.len())
    }

    #[inline]
    fn prefetch(&self) {
        let start = self.0.as_ptr();
        let mut offset = 0;
        let end = self.0.len().min(PREFETCH_BYTES_MAX);
        while offset < end {
            prefetch(start.wrapping_add(offset));
            offset += CACHE_LINE_BYTES;
        }
    }

    /// Estimates the distance between two vectors. The result is finite, and at most the distance
    /// between their codes. Both codes must have been made for `metric`.
    pub fn estimate(&self, other: &QuantizedVector, metric: Metric) -> f64 {
        self.parts().estimate(&other.parts(), metric)
    }

    /// Appends an estimate for each of `others`, or infinity for `None`. Wide codes are compared
    /// with `wide` instead of `self`. Upcoming codes are prefetched during each computation.
    pub fn estimate_all<'a>(
        &self,
        wide: &QuantizedVector,
        others: impl Iterator<Item = Option<&'a QuantizedVector>> + Clone,
        metric: Metric,
        distances: &mut Vec<f64>,
    ) {
        let own = self.parts();
        let wide = wide.parts();

        // Touch every code early, because the first access also has to translate its address.
        for code in others.clone().flatten() {
            prefetch(code.0.as_ptr());
        }
        let mut ahead = others.clone();
        for code in ahead.by_ref().take(2).flatten() {
            code.prefetch();
        }

        for other in others {
            if let Some(Some(next)) = ahead.next() {
                next.prefetch();
            }
            distances.push(other.map_or(f64::INFINITY, |other| {
                let other = other.parts();
                if other.is_wide { &wide } else { &own }.estimate(&other, metric)
            }));
        }
    }

    /// Returns a lower bound on the exact distance between the two vectors. It follows from the
    /// triangle inequality, or from the Cauchy-Schwarz inequality for the inner product.
    pub fn lower_bound(&self, other: &QuantizedVector, metric: Metric) -> f64 {
        let a = self.parts();
        let b = other.parts();
        if metric == Metric::InnerProduct {
            let error = a.square.sqrt() * b.error + (b.square.sqrt() + b.error) * a.error;
            return self.estimate(other, metric) - error - SUM_ERROR;
        }

        let square = self.estimate(other, Metric::L2) - SUM_ERROR * (a.square + b.square);
        let gap = (square.max(0.0).sqrt() - a.error - b.error).max(0.0);
        if metric == Metric::L2 { gap * gap } else { (gap * gap / 2.0 - COSINE_NOISE).max(0.0) }
    }

    /// Returns true if this code's error is small compared with its distance from `other`.
    pub fn resolves(&self, other: &QuantizedVector) -> bool {
        self.estimate(other, Metric::L2).sqrt() >= RESOLUTION * self.parts().error
    }

    /// Returns a 10-bit locality-sensitive hash: very similar narrow codes usually get the same
    /// one.
    pub fn sketch(&self) -> u16 {
        let pairs = self.parts().body.as_chunks().0.iter().take(10);
        pairs.fold(0, |bits, &[a, b]| (bits << 1) | u16::from(a as i8 > b as i8))
    }
}

/// Returns the dot product of the body of a wide code and that of a wide or narrow one.
fn dot_wide(wide: &[u8], other: &[u8], is_other_wide: bool) -> f64 {
    let wide = wide.as_chunks().0;
    let float = |bytes| f64::from(f32::from_le_bytes(bytes));
    if is_other_wide {
        sum(wide, other.as_chunks().0, |x, y| float(x) * float(y))
    } else {
        sum(wide, other, |x, y| float(x) * f64::from(y as i8))
    }
}
