//! Makes all random numbers except those of `math.random` in scripts. Secrets and seeds come from
//! the kernel, and numbers for sampling from a fast generator.

#![allow(clippy::disallowed_types)]

use ring::rand::{SecureRandom, SystemRandom};

#[cfg(test)]
thread_local! {
    static SIMULATED_KERNEL: std::cell::RefCell<Option<Rng>> = Default::default();
}

/// Lets the secrets of this thread come from `rng`, so that a simulation can be repeated.
#[cfg(test)]
pub fn replace_kernel(rng: Option<Rng>) {
    SIMULATED_KERNEL.set(rng);
}

/// Fills `out` with random bytes of the kernel.
///
/// # Panics
///
/// Panics if the kernel gives no random bytes. With a seed that can be guessed, clients could fill
/// the hash tables with colliding keys.
pub fn fill_secret(out: &mut [u8]) {
    #[cfg(test)]
    if SIMULATED_KERNEL
        .with_borrow_mut(|rng| rng.as_mut().map(|rng| out.fill_with(|| rng.next_u64() as u8)))
        .is_some()
    {
        return;
    }
    // `ring` is used because it calls getrandom(2). The `getrandom` crate (0.4) reads /dev/urandom
    // instead if the program is linked statically with glibc. A container may not have this file.
    if SystemRandom::new().fill(out).is_err() {
        panic!("can't get random bytes from the kernel");
    }
}

/// This number of hex digits that nobody can guess.
pub fn secret_digits(count: usize) -> String {
    let mut secret = vec![0; count.div_ceil(2)];
    fill_secret(&mut secret);
    let mut digits: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.truncate(count);
    digits
}

/// Returns 40 random lowercase hex digits, the form of run ids and node ids.
pub fn hex_id() -> String {
    let mut raw = [0u8; 20];
    fill_secret(&mut raw);
    raw.iter().map(|b| format!("{b:02x}")).collect()
}

/// The SplitMix64 generator: fast and evenly distributed, but not secret.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. The same seed gives the same sequence.
    pub fn seeded(seed: u64) -> Self {
        Rng(seed)
    }

    pub fn from_entropy() -> Self {
        let mut seed = [0u8; 8];
        fill_secret(&mut seed);
        Rng(u64::from_le_bytes(seed))
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }
}
