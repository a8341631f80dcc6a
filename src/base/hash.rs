//! Hashing of keys and members. The hash depends on a secret seed, which is chosen once per
//! process, so clients cannot construct colliding keys.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use sha2::{Digest, Sha256};
use siphasher::sip::SipHasher13;

/// The 128-bit SipHash key.
static SEED: [AtomicU64; 2] = [AtomicU64::new(0), AtomicU64::new(0)];

/// Chooses the seed of the process, unless it is already chosen. Must run before the first key is
/// stored. The seed is derived from `phrase` (`hash-seed`), or else it is random. Returns false if
/// the process already has a seed that is not derived from `phrase`.
///
/// Unit tests and the simulator never call this function, because their tests share one process
/// and must be repeatable. Their seed stays 0.
pub fn choose_seed(phrase: Option<&[u8]>) -> bool {
    static CHOSEN: OnceLock<[u64; 2]> = OnceLock::new();
    let mut bytes = [0u8; 16];
    match phrase {
        Some(phrase) => bytes.copy_from_slice(&Sha256::digest(phrase)[..16]),
        None => crate::rng::fill_secret(&mut bytes),
    }
    let number = u128::from_le_bytes(bytes);
    let wanted = [number as u64, (number >> 64) as u64];

    // `get_or_init` makes other threads wait, so no key is hashed with half a seed.
    let chosen = CHOSEN.get_or_init(|| {
        for (word, value) in SEED.iter().zip(wanted) {
            word.store(value, Relaxed);
        }
        wanted
    });
    phrase.is_none() || *chosen == wanted
}

/// Returns the SipHash-1-3 of `bytes` with the seed of the process.
#[inline]
pub fn hash(bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(SEED[0].load(Relaxed), SEED[1].load(Relaxed)).hash(bytes)
}

/// Computes MurmurHash64A. Reads words in little-endian order on every machine.
#[inline]
pub fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const M: u64 = 0xC6A4_A793_5BD1_E995;
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(M);

    let (words, rest) = bytes.as_chunks::<8>();
    for &word in words {
        let mixed = u64::from_le_bytes(word).wrapping_mul(M);
        let mixed = (mixed ^ mixed >> SHIFT).wrapping_mul(M);
        hash = (hash ^ mixed).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(M);
    }

    hash = (hash ^ hash >> SHIFT).wrapping_mul(M);
    hash ^ hash >> SHIFT
}

/// Computes the 32-bit MurmurHash2. Reads words in little-endian order on every machine.
#[inline]
pub fn murmur2(bytes: &[u8], seed: u32) -> u32 {
    const M: u32 = 0x5BD1_E995;
    let mut hash = seed ^ bytes.len() as u32;

    let (words, rest) = bytes.as_chunks::<4>();
    for &word in words {
        let mixed = u32::from_le_bytes(word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (mixed ^ mixed >> 24).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let last = rest.iter().rfold(0, |high, &byte| (high << 8) | u32::from(byte));
        hash = (hash ^ last).wrapping_mul(M);
    }

    hash = (hash ^ hash >> 13).wrapping_mul(M);
    hash ^ hash >> 15
}

/// Returns two names whose hashes have the same low 32 bits.
#[cfg(testing)]
pub fn twins() -> [Vec<u8>; 2] {
    let twins = ["80600", "109355"].map(|name| name.as_bytes().to_vec());
    assert_eq!(hash(&twins[0]) as u32, hash(&twins[1]) as u32);
    twins
}
