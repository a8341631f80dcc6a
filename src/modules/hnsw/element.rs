//! The numeric types of vector elements. All are stored little-endian.

use half::{bf16, f16};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ElementType {
    F32,
    F64,
    F16,
    Bf16,
    I8,
    U8,
}

impl ElementType {
    pub fn bytes(self) -> usize {
        match self {
            ElementType::F64 => 8,
            ElementType::F32 => 4,
            ElementType::F16 | ElementType::Bf16 => 2,
            ElementType::I8 | ElementType::U8 => 1,
        }
    }

    /// Encodes `number` and appends it to `blob`. Float types round it. Returns false if an integer
    /// type cannot represent it exactly.
    pub fn append(self, number: f64, blob: &mut Vec<u8>) -> bool {
        match self {
            ElementType::F64 => blob.extend(number.to_le_bytes()),
            ElementType::F32 => blob.extend((number as f32).to_le_bytes()),
            ElementType::F16 => blob.extend(f16::from_f32(number as f32).to_le_bytes()),
            ElementType::Bf16 => blob.extend(bf16::from_f32(number as f32).to_le_bytes()),
            ElementType::I8 if f64::from(number as i8) == number => blob.push(number as i8 as u8),
            ElementType::U8 if f64::from(number as u8) == number => blob.push(number as u8),
            ElementType::I8 | ElementType::U8 => return false,
        }
        true
    }

    /// Decodes a vector without loss of precision.
    pub fn doubles(self, blob: &[u8]) -> Vec<f64> {
        match self {
            ElementType::F64 => decode(blob, f64::from_le_bytes),
            _ => self.floats(blob).into_iter().map(f64::from).collect(),
        }
    }

    /// Decodes a vector to `f32`. Only `F64` loses precision.
    pub fn floats(self, blob: &[u8]) -> Vec<f32> {
        match self {
            ElementType::F64 => decode(blob, |bytes| f64::from_le_bytes(bytes) as f32),
            ElementType::F32 => decode(blob, f32::from_le_bytes),
            ElementType::F16 => decode(blob, |bytes| f16::from_le_bytes(bytes).to_f32()),
            ElementType::Bf16 => decode(blob, |bytes| bf16::from_le_bytes(bytes).to_f32()),
            ElementType::I8 => decode(blob, |[byte]| f32::from(byte as i8)),
            ElementType::U8 => decode(blob, |[byte]| f32::from(byte)),
        }
    }
}

fn decode<const N: usize, T>(blob: &[u8], number: impl Fn([u8; N]) -> T) -> Vec<T> {
    blob.as_chunks().0.iter().map(|&bytes| number(bytes)).collect()
}
