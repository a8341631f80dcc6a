//! The source of all random numbers except those of `math.random` in scripts. Secrets and seeds
//! come from the kernel, while sampling uses a fast non-cryptographic generator.

#![allow(clippy::disallowed_types)]

use std::collections::HashSet;

use ring::rand::{SecureRandom, SystemRandom};

#[cfg(testing)]
thread_local! {
    static SIMULATED_KERNEL: std::cell::RefCell<Option<Rng>> = Default::default();
}

/// Makes this thread draw its secrets from `rng` instead of the kernel, so that simulations are
/// reproducible.
#[cfg(testing)]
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
    #[cfg(testing)]
    if SIMULATED_KERNEL
        .with_borrow_mut(|rng| rng.as_mut().map(|rng| out.fill_with(|| rng.next_u64() as u8)))
        .is_some()
    {
        return;
    }
    // `ring` is used because it calls getrandom(2). In a binary that is statically linked with
    // glibc, the `getrandom` crate (0.4) reads /dev/urandom instead, which a container may not
    // have.
    if SystemRandom::new().fill(out).is_err() {
        panic!("can't get random bytes from the kernel");
    }
}

/// Returns `count` cryptographically random hex digits.
pub fn secret_digits(count: usize) -> String {
    let mut secret = vec![0; count.div_ceil(2)];
    fill_secret(&mut secret);
    let mut digits = super::text::hex(&secret);
    digits.truncate(count);
    digits
}

/// Returns 40 random lowercase hex digits, the form of run ids and node ids.
pub fn hex_id() -> String {
    let mut raw = [0u8; 20];
    fill_secret(&mut raw);
    super::text::hex(&raw)
}

/// The SplitMix64 generator: fast and evenly distributed, but not secret.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. The same seed gives the same sequence.
    pub fn seeded(seed: u64) -> Self {
        Rng(seed)
    }

    /// Creates a generator that is seeded by the kernel.
    pub fn from_entropy() -> Self {
        let mut seed = [0u8; 8];
        fill_secret(&mut seed);
        Rng(u64::from_le_bytes(seed))
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // The high half of the product scales the random bits to the range without a division.
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns `count` different random numbers in `0..bound`, or all of them if there are fewer.
    /// Draws exactly once for each number (Floyd's algorithm).
    pub fn distinct_below(&mut self, bound: usize, count: usize) -> impl Iterator<Item = usize> {
        let mut chosen = HashSet::with_capacity(count.min(bound));
        (bound.saturating_sub(count)..bound).map(move |last| {
            let drawn = self.below(last as u64 + 1) as usize;
            if chosen.insert(drawn) {
                return drawn;
            }
            chosen.insert(last);
            last
        })
    }
}

/// When sampling distinct items, individual random picks are faster than a [`Selection`] if fewer
/// than one in this many items is wanted (Redis: SRANDMEMBER_SUB_STRATEGY_MUL).
pub const SAMPLED_SHARE: usize = 3;

/// Selects a uniformly random subset of a sequence in a single pass (selection sampling).
pub struct Selection {
    wanted: usize,
    /// The number of items that are still to come.
    left: usize,
}

impl Selection {
    /// Chooses `count` of `len` items, or all items if there are fewer.
    pub fn new(count: usize, len: usize) -> Self {
        Selection { wanted: count.min(len), left: len }
    }

    /// Decides whether the next item is chosen.
    pub fn takes(&mut self, rng: &mut Rng) -> bool {
        let taken = rng.below(self.left as u64) < self.wanted as u64;
        self.left -= 1;
        self.wanted -= usize::from(taken);
        taken
    }

    /// Calls `visit` for each selected item.
    pub fn visit<T>(
        mut self,
        rng: &mut Rng,
        mut items: impl Iterator<Item = T>,
        mut visit: impl FnMut(T),
    ) {
        while self.wanted > 0
            && let Some(item) = items.next()
        {
            if self.takes(rng) {
                visit(item);
            }
        }
    }
}
