//! Checks listpacks from clients and files for duplicate elements. Small listpacks are checked
//! without allocating and without a keyed hash, because deliberate collisions do no harm with so
//! few elements.

use std::collections::HashSet;

use arrayvec::ArrayVec;

use super::{Element, Listpack};

/// Up to this many elements are checked without allocations. This is Redis's default limit for sets
/// and sorted sets that are listpacks.
const SMALL_MAX: usize = 128;
/// The number of chains. A chain contains the elements with the same hash.
const CHAINS: usize = 256;
/// The end of a chain.
const NONE: u8 = u8::MAX;

const _: () = assert!(SMALL_MAX < NONE as usize && CHAINS.is_power_of_two());

impl Listpack {
    /// Whether the elements at all multiples of `stride` are different. `stride` is 1 for the
    /// members of a set, and 2 for the fields of a hash. Returns false if the number of elements is
    /// not a multiple of `stride`.
    pub fn is_unique(&self, stride: usize) -> bool {
        let len = self.len();
        let mut elements = self.iter().step_by(stride).map(Element::canonical);
        if !len.is_multiple_of(stride) {
            return false;
        }

        if len / stride <= SMALL_MAX {
            return are_unique(elements);
        }

        // The search ends at the first duplicate.
        let mut seen = HashSet::new();
        elements.all(|element| seen.insert(element))
    }
}

/// Whether at most `SMALL_MAX` elements are all different.
fn are_unique<'a>(elements: impl Iterator<Item = Element<'a>>) -> bool {
    // A small chained hash table on the stack. `chains` holds the index in `seen` of each chain's
    // first element, and each element holds the index of the next.
    let mut seen = ArrayVec::<(Element<'a>, u8), SMALL_MAX>::new();
    let mut chains = [NONE; CHAINS];
    for element in elements {
        let chain = &mut chains[hash(&element) as usize % CHAINS];
        let mut next = *chain;
        while let Some((other, after)) = seen.get(usize::from(next)) {
            if *other == element {
                return false;
            }
            next = *after;
        }

        // This cannot fail, because the caller passes at most `SMALL_MAX` elements.
        let number = seen.len() as u8;
        if seen.try_push((element, *chain)).is_err() {
            return false;
        }
        *chain = number;
    }
    true
}

/// Computes a simple hash from the first bytes, the last bytes and the length.
fn hash(element: &Element<'_>) -> u64 {
    let ends = match element {
        Element::Int(n) => *n as u64,
        Element::Bytes(bytes) => {
            let first = bytes.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            let last = bytes.last_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
            let byte = bytes.last().copied().unwrap_or(0);
            first ^ u64::from(last) << 29 ^ u64::from(byte) << 17 ^ bytes.len() as u64
        }
        Element::Blob(blob) => blob.len() as u64,
    };
    ends.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn listpack(elements: &[Vec<u8>]) -> Listpack {
        let mut listpack = Listpack::new();
        elements.iter().for_each(|element| listpack.push_back(element));
        listpack
    }

    #[test]
    fn the_length_must_be_a_multiple_of_the_stride() {
        let three = listpack(&[b"a".to_vec(), b"b".to_vec(), b"a".to_vec()]);
        assert!(!three.is_unique(1) && !three.is_unique(2));
        assert!(listpack(&[]).is_unique(2));
    }

    #[test]
    fn duplicates_are_found_among_similar_elements() {
        let names = |count: usize| -> Vec<Vec<u8>> {
            (0..count).map(|n| format!("member:{n:09}:of a set").into_bytes()).collect()
        };
        for count in [1, 2, 127, 128, 129, 300] {
            let mut elements = names(count);
            assert!(listpack(&elements).is_unique(1), "{count}");
            elements.push(elements[count / 2].clone());
            assert!(!listpack(&elements).is_unique(1), "{count}");
        }
    }

    proptest! {
        #[test]
        fn equals_a_set_of_the_standard_library(
            elements in prop::collection::vec("[a-c0-1]{0,5}", 0..200), stride in 1usize..3
        ) {
            let elements: Vec<Vec<u8>> = elements.into_iter().map(String::into_bytes).collect();
            let groups = elements.len().is_multiple_of(stride);
            let set: HashSet<_> = elements.iter().step_by(stride).collect();
            let expected = groups && set.len() == elements.len() / stride;
            prop_assert_eq!(listpack(&elements).is_unique(stride), expected);
        }
    }
}
