//! Interning for the model checkers. The explored states are built from few distinct parts, so each
//! part is stored once, and a state is just a handful of pointers.

use std::collections::{HashMap, HashSet};
use std::fmt::{self, Debug};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Deref;

pub type Map<K, V> = HashMap<K, V, BuildHasherDefault<Mixer>>;
pub type Set<T> = HashSet<T, BuildHasherDefault<Mixer>>;

/// A fast hasher that mixes all 64 bits well enough for its result to serve as a fingerprint.
#[derive(Default)]
pub struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(byte as u64);
        }
    }

    fn write_u8(&mut self, word: u8) {
        self.write_u64(word as u64);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_u64(&mut self, word: u64) {
        let product = ((self.0 ^ word ^ 0x243f_6a88_85a3_08d3) as u128) * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        let mut last = Mixer(self.0);
        last.write_u64(0);
        last.0
    }
}

pub fn fingerprint(value: &impl Hash) -> u64 {
    let mut mixer = Mixer::default();
    value.hash(&mut mixer);
    mixer.finish()
}

/// A value interned in a [`Pool`]. Equal values have the same address.
pub struct Shared<T: 'static>(&'static T);

/// Interns values. They are leaked, and live until the process exits.
pub struct Pool<T: 'static>(Set<&'static T>);

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Pool(Set::default())
    }
}

impl<T: Eq + Hash> Pool<T> {
    pub fn share(&mut self, value: T) -> Shared<T> {
        if let Some(&known) = self.0.get(&value) {
            return Shared(known);
        }
        let value = &*Box::leak(Box::new(value));
        self.0.insert(value);
        Shared(value)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Shared<T> {}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.0, other.0)
    }
}

impl<T> Eq for Shared<T> {}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_usize(self.0 as *const T as usize);
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0
    }
}

impl<T: Debug> Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
