//! The dense form: 16384 registers of six bits each, starting at the lowest bit of the first byte.
//! Used only by `hyperloglog`. These functions get the bytes without the header.

use base::vectors;

use super::REGISTERS;

const WIDTH: usize = 6;
const MAX: u8 = (1 << WIDTH) - 1;
pub(super) const BYTES: usize = REGISTERS * WIDTH / 8;

pub(super) fn get(packed: &[u8], index: usize) -> u8 {
    let (at, shift) = locate(index);
    (pair(packed, at) >> shift) as u8 & MAX
}

/// Raises a register to a value. Returns whether the register was lower.
pub(super) fn raise(packed: &mut [u8], index: usize, value: u8) -> bool {
    let raised = get(packed, index) < value;
    if raised {
        set(packed, index, value);
    }
    raised
}

pub(super) fn set(packed: &mut [u8], index: usize, value: u8) {
    let (at, shift) = locate(index);
    let other_bits = pair(packed, at) & !(u16::from(MAX) << shift);
    let [low, high] = (other_bits | (u16::from(value & MAX) << shift)).to_le_bytes();
    packed[at] = low;
    // After the last register, there is no next byte.
    if let Some(byte) = packed.get_mut(at + 1) {
        *byte = high;
    }
}

/// Returns the byte offset of a register, and its bit offset within that byte.
fn locate(index: usize) -> (usize, usize) {
    (index * WIDTH / 8, index * WIDTH % 8)
}

/// Reads the two bytes at `at`, because a register can straddle a byte boundary.
fn pair(packed: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([packed[at], packed.get(at + 1).copied().unwrap_or(0)])
}

/// Raises each of `registers` to the value of the same register in `packed`. Three bytes contain
/// four registers.
pub(super) fn merge(packed: &[u8], registers: &mut [u8; REGISTERS]) {
    vectors::widest(
        #[inline(always)]
        || {
            for (&[a, b, c], four) in packed.as_chunks().0.iter().zip(registers.as_chunks_mut().0) {
                let values =
                    [a & MAX, ((a >> 6) | (b << 2)) & MAX, ((b >> 4) | (c << 4)) & MAX, c >> 2];
                let [d, e, f, g] = *four;
                *four = [d.max(values[0]), e.max(values[1]), f.max(values[2]), g.max(values[3])];
            }
        },
    );
}

/// Writes all registers. `registers` has one byte per register.
pub(super) fn pack(registers: &[u8; REGISTERS], packed: &mut [u8]) {
    vectors::widest(
        #[inline(always)]
        || {
            for (three, &[a, b, c, d]) in
                packed.as_chunks_mut().0.iter_mut().zip(registers.as_chunks().0)
            {
                *three = [a | (b << 6), (b >> 2) | (c << 4), (c >> 4) | (d << 2)];
            }
        },
    );
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;

    use super::*;

    #[test]
    fn writing_a_register_does_not_change_others() {
        let mut rng = Rng::seeded(1);
        let mut packed = vec![0; BYTES];
        let mut model = [0; REGISTERS];
        for _ in 0..50_000 {
            let (index, value) = (rng.below(REGISTERS as u64) as usize, rng.below(64) as u8);
            if rng.below(2) == 0 {
                set(&mut packed, index, value);
                model[index] = value;
            } else {
                assert_eq!(raise(&mut packed, index, value), model[index] < value);
                model[index] = model[index].max(value);
            }
        }
        assert!((0..REGISTERS).all(|index| get(&packed, index) == model[index]));
        let mut seen = [0; REGISTERS];
        merge(&packed, &mut seen);
        assert_eq!(seen, model);
        let mut again = vec![0xFF; BYTES];
        pack(&model, &mut again);
        assert_eq!(again, packed);
    }
}
