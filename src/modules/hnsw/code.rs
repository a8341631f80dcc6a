//! Vector quantization. A *code* ([`QuantizedVector`]) is a quantized copy of a vector together
//! with a bound on its rounding error. A *narrow* code uses 8 bits per element, and a *wide* code
//! uses 32. Each code has its own scale, so no training is needed and any two codes can be
//! compared.
//!
//! A narrow code can be made *around* a [`Center`]. Its *body* then holds only the difference from
//! that center, which has a smaller error if the center is near. Codes with different centers can
//! still be compared, but that takes up to four dot products instead of one.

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
const HEADER_BYTES: usize = 48;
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
        let largest = largest_magnitude(numbers.iter().copied());
        if !(1e-30..=f32::MAX).contains(&largest) && (largest != 0.0 || metric == Metric::Cosine) {
            return None;
        }

        let square = sum(&numbers, &numbers, |x, _| f64::from(x) * f64::from(x));
        let scale = if metric == Metric::Cosine { 1.0 / square.sqrt() } else { 1.0 };
        Some(Quantizer { numbers, largest, square, scale })
    }

    /// Returns the elements, normalized if the metric is the cosine.
    pub fn numbers(&self) -> impl ExactSizeIterator<Item = f64> {
        self.numbers.iter().map(|&x| f64::from(x) * self.scale)
    }

    /// Returns the largest absolute value of [`Self::numbers`]. The error of a narrow code is
    /// proportional to it.
    pub fn largest(&self) -> f64 {
        f64::from(self.largest) * self.scale
    }

    /// Approximates what [`Self::largest`] would be after subtracting a [`Self::coarse`] code.
    pub fn largest_offset_from(&self, code: &QuantizedVector) -> f64 {
        let code = code.parts();
        debug_assert!(!code.is_wide && code.center.is_none());
        let factor = (code.scale / self.scale) as f32;
        let offsets = self.numbers.iter().zip(code.body);
        let offsets = offsets.map(|(x, &byte)| x - f32::from(byte as i8) * factor);
        f64::from(largest_magnitude(offsets)) * self.scale
    }

    /// Returns the code with 32 bits per element.
    pub fn wide(&self) -> QuantizedVector {
        let body = Vec::from_iter(self.numbers.iter().map(|x| x.to_le_bytes()));
        Parts {
            scale: self.scale,
            square: self.square * self.scale * self.scale,
            error: self.float_error(),
            is_wide: true,
            body: body.as_flattened(),
            ..Parts::default()
        }
        .pack()
    }

    /// Returns `None` if 8 bits are too coarse: the vector has few dimensions, or a few elements
    /// dwarf all others.
    pub fn narrow(&self) -> Option<QuantizedVector> {
        let bytes = self.round().filter(|bytes| bytes.is_resolved)?;
        Some(bytes.parts().pack())
    }

    /// Like [`Self::narrow`], but also for a vector in which a few elements dwarf all others.
    pub fn coarse(&self) -> Option<QuantizedVector> {
        Some(self.round()?.parts().pack())
    }

    /// Like [`Self::narrow`], but quantizes the difference from `center`.
    pub fn narrow_around(&self, center: &Center) -> Option<QuantizedVector> {
        let origin = center.code().parts();
        let offsets = self.numbers().zip(origin.body);
        let offsets = offsets.map(|(x, &byte)| (x - f64::from(byte as i8) * origin.scale) as f32);
        let offsets = Quantizer::new(offsets.collect(), Metric::L2)?;
        let bytes = offsets.round().filter(|bytes| bytes.is_resolved)?;

        let parts = bytes.parts();
        let exact_dot = sum(&self.numbers, origin.body, |x, y| f64::from(x) * f64::from(y as i8));
        let centered = Parts {
            error: parts.error + self.float_error(),
            center: Some(center),
            center_square: origin.square + 2.0 * parts.body_dot(&origin),
            center_dot: exact_dot * self.scale * origin.scale - origin.square / 2.0,
            ..parts
        };
        Some(centered.pack())
    }

    /// Rounds the elements to 8 bits, unless there are too few of them.
    fn round(&self) -> Option<RoundedVector> {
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

        let squared_error = sum(&self.numbers, &body, |x, byte| {
            let difference = f64::from(x * factor - f32::from(byte as i8));
            difference * difference
        });
        let scale = self.scale / f64::from(factor);
        let error = squared_error.sqrt() * scale + self.float_error();
        Some(RoundedVector { body, scale, error, is_resolved: well_resolved * 2 >= nonzero })
    }

    fn float_error(&self) -> f64 {
        (self.square.sqrt() * FLOAT_ERROR + UNDERFLOW) * self.scale
    }
}

/// Returns the largest absolute value, or NaN if there is one.
fn largest_magnitude(numbers: impl Iterator<Item = f32>) -> f32 {
    // The bit patterns of positive floats sort like their values, with NaN last.
    let bits = numbers.fold(0, |bits, x| bits.max(x.abs().to_bits().cast_signed()));
    f32::from_bits(bits.cast_unsigned())
}

/// The makings of a narrow code.
struct RoundedVector {
    body: Vec<u8>,
    scale: f64,
    error: f64,
    /// False if most nonzero elements were rounded to almost nothing.
    is_resolved: bool,
}

impl RoundedVector {
    fn parts(&self) -> Parts<'_> {
        let square = f64::from(dot_bytes(&self.body, &self.body)) * self.scale * self.scale;
        Parts { scale: self.scale, square, error: self.error, body: &self.body, ..Parts::default() }
    }
}

/// A point that can be subtracted from vectors before they are quantized. It has 8 bits per element
/// itself, so that comparisons across centers are fast. Only clones of a center are equal to it.
#[derive(Clone)]
pub struct Center(Arc<QuantizedVector>);

impl Center {
    /// Returns a center near this point, or `None` if it has no [`Quantizer::coarse`] code.
    pub fn new(numbers: Vec<f32>) -> Option<Center> {
        Some(Center(Arc::new(Quantizer::new(numbers, Metric::L2)?.coarse()?)))
    }

    pub fn code(&self) -> &QuantizedVector {
        &self.0
    }
}

impl PartialEq for Center {
    #[inline]
    fn eq(&self, other: &Center) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A code. Clones share its memory.
#[derive(Clone)]
pub struct QuantizedVector {
    /// The numbers of `Parts`, followed by the body.
    bytes: Arc<[u8]>,
    center: Option<Center>,
}

/// A code represents the point `center + scale * body`. Below, "the body" includes the scale.
#[derive(Default)]
struct Parts<'a> {
    scale: f64,
    /// The square of the norm of the body.
    square: f64,
    /// The Euclidean distance between the code and its vector is at most this.
    error: f64,
    is_wide: bool,
    center: Option<&'a Center>,
    /// What the center adds to `square` to give the square of the norm of the code.
    center_square: f64,
    /// `center · vector - center² / 2`, from the exact vector. The dot product of two vectors with
    /// the same center is the sum of these terms and the dot product of their differences from it.
    center_dot: f64,
    body: &'a [u8],
}

impl Parts<'_> {
    fn pack(&self) -> QuantizedVector {
        let Parts { scale, square, error, is_wide, center_square, center_dot, .. } = *self;
        let header = [scale, square, error, f64::from(is_wide), center_square, center_dot];
        let bytes = [header.map(f64::to_le_bytes).as_flattened(), self.body].concat();
        QuantizedVector { bytes: bytes.into(), center: self.center.cloned() }
    }

    #[inline(always)]
    fn body_dot(&self, other: &Parts<'_>) -> f64 {
        let dot = match (self.is_wide, other.is_wide) {
            (false, false) => f64::from(dot_bytes(self.body, other.body)),
            (true, is_other_wide) => dot_wide(self.body, other.body, is_other_wide),
            (false, true) => dot_wide(other.body, self.body, false),
        };
        dot * (self.scale * other.scale)
    }

    /// Returns what the centers add to [`Self::body_dot`] to give the dot product of the codes.
    #[inline(never)]
    fn centers_dot(&self, other: &Parts<'_>) -> f64 {
        let own_center = self.center.map(|center| center.code().parts());
        let mut dot = own_center.as_ref().map_or(0.0, |center| center.body_dot(other));
        if let Some(center) = other.center {
            let center = center.code().parts();
            dot += self.body_dot(&center) + own_center.map_or(0.0, |own| own.body_dot(&center));
        }
        dot
    }

    /// Returns the square of the norm of the center, or 0 without one.
    fn square_of_center(&self) -> f64 {
        self.center.map_or(0.0, |center| center.code().parts().square)
    }

    #[inline(always)]
    fn estimate(&self, other: &Parts<'_>, metric: Metric) -> f64 {
        // Quantization error increases distances on average. Without subtracting this bias, narrow
        // codes would rank behind wide ones.
        let bias = match (self.is_wide, other.is_wide) {
            (true, false) => other.error * other.error,
            (false, true) => self.error * self.error,
            _ => 0.0,
        };

        // A common center cancels out of a Euclidean distance.
        let mut dot = self.body_dot(other);
        let mut squares = self.square + other.square - bias;
        if self.center != other.center {
            dot += self.centers_dot(other);
            squares += self.center_square + other.center_square;
        } else if metric == Metric::InnerProduct {
            dot += self.center_dot + other.center_dot;
        }

        match metric {
            Metric::L2 => squares - 2.0 * dot,
            // Unlike `1 - dot`, this form has a small error for a small angle.
            Metric::Cosine => squares / 2.0 - dot,
            Metric::InnerProduct => 1.0 - dot,
        }
    }

    /// Bounds the error of the estimate for the inner product, by the Cauchy-Schwarz inequality.
    fn dot_error(&self, other: &Parts<'_>) -> f64 {
        let mut own_norm = self.square.sqrt();
        let mut other_norm = other.square.sqrt();
        let own_center = self.square_of_center().sqrt();

        // With a common center, only the product of the bodies is affected by quantization, and the
        // rest only by the rounding of floats.
        let mut float_error = 0.0;
        if self.center == other.center {
            let norms = 2.0 * own_center + own_norm + self.error + other_norm + other.error;
            float_error = own_center * (norms * FLOAT_ERROR + 2.0 * UNDERFLOW);
        } else {
            own_norm += own_center;
            other_norm += other.square_of_center().sqrt();
            float_error += own_norm * other_norm * SUM_ERROR;
        }
        own_norm * other.error + (other_norm + other.error) * self.error + float_error
    }
}

impl QuantizedVector {
    #[inline]
    fn parts(&self) -> Parts<'_> {
        let (header, body) = self.bytes.split_at(HEADER_BYTES);
        let header = header.as_chunks().0;
        Parts {
            scale: f64::from_le_bytes(header[0]),
            square: f64::from_le_bytes(header[1]),
            error: f64::from_le_bytes(header[2]),
            is_wide: u64::from_le_bytes(header[3]) != 0,
            center: self.center.as_ref(),
            center_square: f64::from_le_bytes(header[4]),
            center_dot: f64::from_le_bytes(header[5]),
            body,
        }
    }

    #[inline]
    pub fn is_wide(&self) -> bool {
        self.parts().is_wide
    }

    #[inline]
    pub fn center(&self) -> Option<&Center> {
        self.center.as_ref()
    }

    /// Excludes the center, which many codes share.
    pub fn heap_bytes(&self) -> usize {
        usable_size(2 * size_of::<usize>() + self.bytes.len())
    }

    #[inline]
    fn prefetch(&self) {
        let start = self.bytes.as_ptr();
        let mut offset = 0;
        let end = self.bytes.len().min(PREFETCH_BYTES_MAX);
        while offset < end {
            prefetch(start.wrapping_add(offset));
            offset += CACHE_LINE_BYTES;
        }
    }

    /// Estimates the distance between two vectors. The result is finite, and at most the distance
    /// between their codes. Both codes must have been made for `metric`.
    #[inline]
    pub fn estimate(&self, other: &QuantizedVector, metric: Metric) -> f64 {
        self.parts().estimate(&other.parts(), metric)
    }

    /// Appends the `estimate` for each of `others`, or infinity for `None`. Upcoming codes are
    /// prefetched during each computation.
    pub fn estimate_all<'a>(
        others: impl Iterator<Item = Option<&'a QuantizedVector>> + Clone,
        distances: &mut Vec<f64>,
        mut estimate: impl FnMut(&QuantizedVector) -> f64,
    ) {
        // Touch every code early, because the first access also has to translate its address.
        for code in others.clone().flatten() {
            prefetch(code.bytes.as_ptr());
        }
        let mut ahead = others.clone();
        for code in ahead.by_ref().take(2).flatten() {
            code.prefetch();
        }

        for other in others {
            if let Some(Some(next)) = ahead.next() {
                next.prefetch();
            }
            distances.push(other.map_or(f64::INFINITY, &mut estimate));
        }
    }

    /// Returns a lower bound on the exact distance between the two vectors. It follows from the
    /// triangle inequality, or from the Cauchy-Schwarz inequality for the inner product.
    pub fn lower_bound(&self, other: &QuantizedVector, metric: Metric) -> f64 {
        let a = self.parts();
        let b = other.parts();
        if metric == Metric::InnerProduct {
            return a.estimate(&b, metric) - a.dot_error(&b) - SUM_ERROR;
        }

        let squares = a.square + b.square + a.square_of_center() + b.square_of_center();
        let square = a.estimate(&b, Metric::L2) - SUM_ERROR * squares;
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
