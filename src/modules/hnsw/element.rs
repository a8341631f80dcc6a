//! The types of the numbers in a vector. All are little-endian.

use half::{bf16, f16};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Element {
    F32,
    F64,
    F16,
    Bf16,
    I8,
    U8,
}

impl Element {
    pub fn bytes(self) -> usize {
        match self {
            Element::F64 => 8,
            Element::F32 => 4,
            Element::F16 | Element::Bf16 => 2,
            Element::I8 | Element::U8 => 1,
        }
    }

    /// Floats are rounded. Returns false if an integer type cannot hold `number`.
    pub fn append(self, number: f64, blob: &mut Vec<u8>) -> bool {
        match self {
            Element::F64 => blob.extend(number.to_le_bytes()),
            Element::F32 => blob.extend((number as f32).to_le_bytes()),
            Element::F16 => blob.extend(f16::from_f32(number as f32).to_le_bytes()),
            Element::Bf16 => blob.extend(bf16::from_f32(number as f32).to_le_bytes()),
            Element::I8 if f64::from(number as i8) == number => blob.push(number as i8 as u8),
            Element::U8 if f64::from(number as u8) == number => blob.push(number as u8),
            Element::I8 | Element::U8 => return false,
        }
        true
    }

    /// The exact numbers of a vector.
    pub fn doubles(self, blob: &[u8]) -> Vec<f64> {
        match self {
            Element::F64 => decode(blob, f64::from_le_bytes),
            _ => self.floats(blob).into_iter().map(f64::from).collect(),
        }
    }

    /// The numbers of a vector. Only those of `F64` are rounded.
    pub fn floats(self, blob: &[u8]) -> Vec<f32> {
        match self {
            Element::F64 => decode(blob, |bytes| f64::from_le_bytes(bytes) as f32),
            Element::F32 => decode(blob, f32::from_le_bytes),
            Element::F16 => decode(blob, |bytes| f16::from_le_bytes(bytes).to_f32()),
            Element::Bf16 => decode(blob, |bytes| bf16::from_le_bytes(bytes).to_f32()),
            Element::I8 => decode(blob, |[byte]| f32::from(byte as i8)),
            Element::U8 => decode(blob, |[byte]| f32::from(byte)),
        }
    }
}

fn decode<const N: usize, T>(blob: &[u8], number: impl Fn([u8; N]) -> T) -> Vec<T> {
    blob.as_chunks().0.iter().map(|&bytes| number(bytes)).collect()
}
