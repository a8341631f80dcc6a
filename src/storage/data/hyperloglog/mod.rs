//! HyperLogLog: estimates the number of distinct elements in a string of at most about 12 KiB. The
//! string is byte-for-byte identical to Redis's, and consists of a magic number, the encoding, a
//! cached estimate, and the registers in sparse or dense form.
//!
//! Used by the HyperLogLog commands. Clients can forge these strings. [`form`] checks only the
//! header, so other functions may still find that the registers of a sparse string are [`Corrupt`].

mod dense;
mod estimate;
mod selftest;
mod sparse;
#[cfg(test)]
mod tests;

use estimate::Histogram;
pub use selftest::self_test;
use sparse::{Hint, Raised};
pub use sparse::{Run, runs};

/// Hash bits that select the register.
const INDEX_BITS: usize = 14;
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The size of the header: magic, encoding, three unused bytes, cached estimate.
const HEADER_BYTES: usize = 16;
const MAGIC: &[u8; 4] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const DENSE_ENCODING: u8 = 0;
const SPARSE_ENCODING: u8 = 1;
/// The cached estimate: eight bytes, little-endian. The highest bit is set if registers have
/// changed since the estimate was stored.
const ESTIMATE_OFFSET: usize = 8;
const STALE: u8 = 0x80;
const DENSE_BYTES: usize = HEADER_BYTES + dense::BYTES;
const SEED: u64 = 0xADC8_3B19;

/// The registers do not match the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// The storage form of the registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HllEncoding {
    /// Dense: six bits per register.
    Dense,
    /// Sparse: runs of equal registers.
    Sparse,
}

impl HllEncoding {
    /// Returns the name in the reply of PFDEBUG ENCODING.
    pub fn name(self) -> &'static str {
        match self {
            HllEncoding::Dense => "dense",
            HllEncoding::Sparse => "sparse",
        }
    }
}

/// Returns the form of a string. Returns `None` if the string is not a HyperLogLog, according to
/// its header and length.
pub fn form(string: &[u8]) -> Option<HllEncoding> {
    if string.len() < HEADER_BYTES || !string.starts_with(MAGIC) {
        return None;
    }
    match string[ENCODING_OFFSET] {
        DENSE_ENCODING => (string.len() == DENSE_BYTES).then_some(HllEncoding::Dense),
        SPARSE_ENCODING => Some(HllEncoding::Sparse),
        _ => None,
    }
}

/// Creates an empty, sparse HyperLogLog.
pub fn empty() -> Vec<u8> {
    let mut string = header(SPARSE_ENCODING);
    sparse::push_zeros(&mut string, REGISTERS);
    string
}

fn header(form: u8) -> Vec<u8> {
    let mut header = vec![0; HEADER_BYTES];
    header[..MAGIC.len()].copy_from_slice(MAGIC);
    header[ENCODING_OFFSET] = form;
    header
}

// ---- the cached estimate. All functions below need a string for which `form` is not `None`.

/// Returns the cached estimate. Returns `None` if registers have changed since it was stored.
pub fn last_estimate(string: &[u8]) -> Option<u64> {
    let bytes = string.get(ESTIMATE_OFFSET..HEADER_BYTES)?;
    let bytes: [u8; 8] = bytes.try_into().ok()?;
    (bytes[7] & STALE == 0).then_some(u64::from_le_bytes(bytes))
}

/// Stores an estimate in the string.
pub fn keep_estimate(string: &mut [u8], estimate: u64) {
    string[ESTIMATE_OFFSET..HEADER_BYTES].copy_from_slice(&estimate.to_le_bytes());
}

/// Marks the cached estimate as stale.
pub fn invalidate(string: &mut [u8]) {
    string[HEADER_BYTES - 1] |= STALE;
}

/// Computes the estimate from the registers, ignoring the cached one.
pub fn estimate(string: &[u8]) -> Result<u64, Corrupt> {
    let mut histogram = Histogram::new();
    match form(string) {
        Some(HllEncoding::Dense) => {
            let mut registers = [0; REGISTERS];
            dense::merge(&string[HEADER_BYTES..], &mut registers);
            histogram = Histogram::of_registers(&registers);
        }
        Some(HllEncoding::Sparse) => {
            for_each_run(string, |run, _| histogram.add_run(run.value, run.registers))?;
        }
        None => return Err(Corrupt),
    }
    Ok(histogram.estimate())
}

/// Calls `visit` with each run of a sparse string and the index of its first register.
fn for_each_run(string: &[u8], mut visit: impl FnMut(Run, usize)) -> Result<(), Corrupt> {
    let mut first = 0;
    for run in runs(string) {
        if first + run.registers > REGISTERS {
            return Err(Corrupt);
        }
        visit(run, first);
        first += run.registers;
    }
    if first == REGISTERS { Ok(()) } else { Err(Corrupt) }
}

// ---- adding

/// Adds an element. Returns whether a register has changed. A sparse string becomes dense if it
/// would exceed `sparse_bytes_max` bytes, or if the value is too great for the sparse form.
pub fn add(string: &mut Vec<u8>, element: &[u8], sparse_bytes_max: usize) -> Result<bool, Corrupt> {
    let (index, value) = register_of(element);
    raise(string, &mut Hint::default(), index, value, sparse_bytes_max)
}

/// Sets a register to `value` if that is greater than its current value. Returns whether it
/// changed.
fn raise(
    string: &mut Vec<u8>,
    hint: &mut Hint,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<bool, Corrupt> {
    if form(string) == Some(HllEncoding::Sparse) {
        if value <= sparse::VALUE_MAX {
            match sparse::raise(string, hint, index, value, sparse_bytes_max)? {
                Raised::No => return Ok(false),
                Raised::Yes => {
                    invalidate(string);
                    return Ok(true);
                }
                Raised::TooLong => {}
            }
        }
        make_dense(string)?;
    }

    let raised = dense::raise(&mut string[HEADER_BYTES..], index, value);
    if raised {
        invalidate(string);
    }
    Ok(raised)
}

/// Returns the register index and the register value for an element. The value is one more than the
/// number of trailing zeros in the rest of the hash.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = base::hash::murmur64a(element, SEED);
    // The extra bit above the rest limits the count if all other bits are zero.
    let rest = (hash >> INDEX_BITS) | (1 << (u64::BITS as usize - INDEX_BITS));
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// Converts a string to the dense form. Returns whether it was sparse.
pub fn make_dense(string: &mut Vec<u8>) -> Result<bool, Corrupt> {
    if form(string) != Some(HllEncoding::Sparse) {
        return Ok(false);
    }

    let mut dense = Vec::with_capacity(DENSE_BYTES);
    dense.extend_from_slice(&string[..HEADER_BYTES]);
    dense[ENCODING_OFFSET] = DENSE_ENCODING;
    dense.resize(DENSE_BYTES, 0);

    let registers = &mut dense[HEADER_BYTES..];
    for_each_run(string, |run, first| {
        if run.value != 0 {
            for index in first..first + run.registers {
                dense::set(registers, index, run.value);
            }
        }
    })?;
    *string = dense;
    Ok(true)
}

/// Returns the value of a register in a dense string.
pub fn dense_register(string: &[u8], index: usize) -> u8 {
    dense::get(&string[HEADER_BYTES..], index)
}

// ---- unions

/// The union of several strings. Each register has the greatest value of all strings.
pub struct Union {
    registers: Box<[u8; REGISTERS]>,
    has_dense: bool,
}

impl Default for Union {
    fn default() -> Self {
        Union { registers: Box::new([0; REGISTERS]), has_dense: false }
    }
}

impl Union {
    /// Adds the elements of a string.
    pub fn add(&mut self, string: &[u8]) -> Result<(), Corrupt> {
        match form(string) {
            Some(HllEncoding::Dense) => self.add_dense(&string[HEADER_BYTES..]),
            Some(HllEncoding::Sparse) => for_each_run(string, |run, first| {
                if run.value != 0 {
                    let registers = &mut self.registers[first..first + run.registers];
                    for value in registers {
                        *value = run.value.max(*value);
                    }
                }
            })?,
            None => return Err(Corrupt),
        }
        Ok(())
    }

    fn add_dense(&mut self, packed: &[u8]) {
        self.has_dense = true;
        dense::merge(packed, &mut self.registers);
    }

    pub fn estimate(&self) -> u64 {
        Histogram::of_registers(&self.registers).estimate()
    }

    /// Writes the union to one of the strings that were added. The string becomes dense if any of
    /// the added strings was dense. It also becomes dense in the cases that [`add`] describes.
    pub fn store(&self, string: &mut Vec<u8>, sparse_bytes_max: usize) -> Result<(), Corrupt> {
        if self.has_dense {
            make_dense(string)?;
        }

        let mut hint = Hint::default();
        // Most registers of a sparse union are zero.
        let blocks = (0..).step_by(16).zip(self.registers.as_chunks::<16>().0);
        let used = blocks.filter(|(_, block)| **block != [0; 16]);
        for (index, &value) in used.flat_map(|(first, block)| (first..).zip(block)) {
            if encoding_byte(string) == DENSE_ENCODING {
                dense::pack(&self.registers, &mut string[HEADER_BYTES..]);
                break;
            }
            if value != 0 {
                raise(string, &mut hint, index, value, sparse_bytes_max)?;
            }
        }

        invalidate(string);
        Ok(())
    }
}

fn encoding_byte(string: &[u8]) -> u8 {
    string[ENCODING_OFFSET]
}
