//! A *code* is a quantized copy of a vector. It stores a bound of its rounding error. A *narrow*
//! code has 8 bits for each number, and a *wide* code has 32. Each code has its own scale, so codes
//! need no training, and any two can be compared.

use std::sync::Arc;

use base::alloc::usable_size;
use storage::data::prefetch::prefetch;

use super::distance::{BLOCK_BYTES, COSINE_NOISE, Metric, dot_bytes, sum};

/// With so few dimensions, neighbours are often closer than a step of 8 bits.
const ALWAYS_WIDE_DIMENSIONS: usize = 16;
/// Bounds the error from rounding a vector to `f32` and scaling it, relative to its norm.
const FLOAT_ERROR: f64 = 2.5e-7;
/// Bounds the norm of all numbers that are too small for `f32`.
const UNDERFLOW: f64 = 1e-42;
/// Bounds the error of the sums in a distance, relative to the squares of the norms.
const SUM_ERROR: f64 = 2e-12;
/// Narrow codes rank vectors well whose distances are this many times the error.
const RESOLUTION: f64 = 8.0;
const HEADER_BYTES: usize = 32;
/// The processor notices by itself that a longer code is read in order.
const PREFETCH_BYTES_MAX: usize = 512;

/// A vector that can have a code.
pub struct Source {
    numbers: Vec<f32>,
    largest: f32,
    square: f64,
    /// For the cosine, this factor brings the norm to 1.
    scale: f64,
}

impl Source {
    /// Returns `None` if a number is not finite, if all are tiny, or if the metric needs a
    /// direction and all are zero.
    pub fn new(numbers: Vec<f32>, metric: Metric) -> Option<Source> {
        // The bits of positive floats have the order of their values, and NaN is the greatest.
        let bits = numbers.iter().fold(0, |bits, x| bits.max(x.abs().to_bits().cast_signed()));
        let largest = f32::from_bits(bits.cast_unsigned());
        if !(1e-30..=f32::MAX).contains(&largest) && (bits != 0 || metric == Metric::Cosine) {
            return None;
        }
        let square = sum(&numbers, &numbers, |x, _| f64::from(x) * f64::from(x));
        let scale = if metric == Metric::Cosine { 1.0 / square.sqrt() } else { 1.0 };
        Some(Source { numbers, largest, square, scale })
    }

    pub fn wide(&self) -> Code {
        let body = Vec::from_iter(self.numbers.iter().map(|x| x.to_le_bytes()));
        self.code(body.as_flattened(), self.scale, self.square, None)
    }

    /// Returns `None` if the vector has few dimensions, or if a few numbers dwarf all others.
    pub fn narrow(&self) -> Option<Code> {
        /// Adding this number rounds to an integer, which appears in the low bits of the sum.
        const ROUNDER: f32 = (3 << 22) as f32;
        if self.numbers.len() <= ALWAYS_WIDE_DIMENSIONS {
            return None;
        }
        let factor = if self.largest == 0.0 { 1.0 } else { 127.0 / self.largest };
        let mut body = vec![0; self.numbers.len().next_multiple_of(BLOCK_BYTES)];
        let (mut used, mut kept) = (0, 0);
        for (byte, &x) in body.iter_mut().zip(&self.numbers) {
            *byte = (x * factor + ROUNDER).to_bits() as u8;
            used += u32::from(x != 0.0);
            kept += u32::from((x * factor).abs() > 2.0);
        }
        if kept * 2 < used {
            return None;
        }
        let lost = sum(&self.numbers, &body, |x, byte| {
            let rest = f64::from(x * factor - f32::from(byte as i8));
            rest * rest
        });
        let square = f64::from(dot_bytes(&body, &body));
        Some(self.code(&body, self.scale / f64::from(factor), square, Some(lost.sqrt())))
    }

    /// `square` and `residual` are in the units of `body`. Only a narrow code has a residual.
    fn code(&self, body: &[u8], scale: f64, square: f64, residual: Option<f64>) -> Code {
        let rounding = (self.square.sqrt() * FLOAT_ERROR + UNDERFLOW) * self.scale;
        let error = residual.unwrap_or(0.0) * scale + rounding;
        let header = [scale, square * scale * scale, error, f64::from(residual.is_none())];
        Code([header.map(f64::to_le_bytes).as_flattened(), body].concat().into())
    }
}

/// The fields of `Parts` in one allocation, which clones share.
#[derive(Clone)]
pub struct Code(Arc<[u8]>);

struct Parts<'a> {
    /// The code stands for the numbers of `body` times this factor.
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
        // On average, a code is farther away than its vector. That would hide a narrow code among
        // wide ones.
        let (dot, bias) = match (self.is_wide, other.is_wide) {
            (false, false) => (f64::from(dot_bytes(self.body, other.body)), 0.0),
            (true, true) => (dot_wide(self.body, other.body, true), 0.0),
            (true, false) => (dot_wide(self.body, other.body, false), other.error * other.error),
            (false, true) => (dot_wide(other.body, self.body, false), self.error * self.error),
        };
        let (dot, squares) = (dot * (self.scale * other.scale), self.square + other.square - bias);
        match metric {
            Metric::L2 => squares - 2.0 * dot,
            // Unlike `1 - dot`, this form has a small error for a small angle.
            Metric::Cosine => squares / 2.0 - dot,
            Metric::InnerProduct => 1.0 - dot,
        }
    }
}

impl Code {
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
        let (start, mut offset) = (self.0.as_ptr(), 0);
        let end = self.0.len().min(PREFETCH_BYTES_MAX);
        while offset < end {
            prefetch(start.wrapping_add(offset));
            offset += 64;
        }
    }

    /// Finite, and at most the distance between the codes. Both were made for `metric`.
    pub fn estimate(&self, other: &Code, metric: Metric) -> f64 {
        self.parts().estimate(&other.parts(), metric)
    }

    /// Appends an estimate for each of `others`, or infinity for `None`. `wide` takes the place of
    /// this code against wide codes. The next codes are loaded during each computation.
    pub fn estimate_all<'a>(
        &self,
        wide: &Code,
        others: impl Iterator<Item = Option<&'a Code>> + Clone,
        metric: Metric,
        distances: &mut Vec<f64>,
    ) {
        let (own, wide, mut ahead) = (self.parts(), wide.parts(), others.clone());
        // The first access to a code also has to translate its address.
        others.clone().flatten().for_each(|code| prefetch(code.0.as_ptr()));
        ahead.by_ref().take(2).flatten().for_each(Code::prefetch);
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

    /// The exact distance of the two vectors is at least this. The bound follows from the
    /// triangle inequality, and for the inner product from that of Cauchy and Schwarz.
    pub fn lower_bound(&self, other: &Code, metric: Metric) -> f64 {
        let (a, b) = (self.parts(), other.parts());
        if metric == Metric::InnerProduct {
            let error = a.square.sqrt() * b.error + (b.square.sqrt() + b.error) * a.error;
            return self.estimate(other, metric) - error - SUM_ERROR;
        }
        let square = self.estimate(other, Metric::L2) - SUM_ERROR * (a.square + b.square);
        let gap = (square.max(0.0).sqrt() - a.error - b.error).max(0.0);
        if metric == Metric::L2 { gap * gap } else { (gap * gap / 2.0 - COSINE_NOISE).max(0.0) }
    }

    /// Whether the error of this code is small beside its distance from `other`.
    pub fn resolves(&self, other: &Code) -> bool {
        self.estimate(other, Metric::L2).sqrt() >= RESOLUTION * self.parts().error
    }

    /// Ten bits that very similar narrow codes mostly have in common.
    pub fn sketch(&self) -> u16 {
        let pairs = self.parts().body.as_chunks().0.iter().take(10);
        pairs.fold(0, |bits, &[a, b]| bits << 1 | u16::from(a as i8 > b as i8))
    }
}

fn dot_wide(wide: &[u8], other: &[u8], is_other_wide: bool) -> f64 {
    let (wide, float) = (wide.as_chunks().0, |bytes| f64::from(f32::from_le_bytes(bytes)));
    if is_other_wide {
        sum(wide, other.as_chunks().0, |x, y| float(x) * float(y))
    } else {
        sum(wide, other, |x, y| float(x) * f64::from(y as i8))
    }
}
