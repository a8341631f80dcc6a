//! A hash without its expired fields, as clients see it. A lookup usually removes expired fields,
//! so most hashes have none. Expired fields stay if this server is not allowed to remove them, or
//! if more fields expire at once than one lookup removes. Used by the commands.

use super::Hash;
use crate::base::rng::Rng;
use crate::data::listpack::Element;

/// The number of random tries to find an unexpired field. If all tries fail, the whole hash is
/// searched.
const TRIES_PER_PICK: usize = 100;

/// A hash at a certain time.
#[derive(Clone, Copy, Debug)]
pub struct Live<'a> {
    hash: &'a Hash,
    /// The time of the view. `None` if no field has expired, so that expiry checks can be skipped.
    clock: Option<i64>,
}

impl<'a> Live<'a> {
    #[inline]
    pub fn new(hash: &'a Hash, now_ms: i64) -> Self {
        let due = hash.next_expiry().is_some_and(|at_ms| at_ms < now_ms);
        Live { hash, clock: due.then_some(now_ms) }
    }

    /// Returns the number of stored fields, including expired fields (HLEN).
    #[inline]
    pub fn stored(self) -> usize {
        self.hash.len()
    }

    /// Returns the number of fields that are not expired.
    pub fn len(self) -> usize {
        if self.clock.is_none() { self.hash.len() } else { self.iter().count() }
    }

    /// Whether the hash is empty without its expired fields.
    pub fn is_empty(self) -> bool {
        if self.clock.is_none() { self.hash.is_empty() } else { self.iter().next().is_none() }
    }

    /// Returns the value of a field. Returns `None` if the field is expired or does not exist.
    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Element<'a>> {
        if self.clock.is_none() {
            return self.hash.get(field);
        }
        let (value, expiry) = self.hash.entry(field)?;
        self.admits(expiry).then_some(value)
    }

    /// Whether the field exists and is not expired.
    #[inline]
    pub fn contains(self, field: &[u8]) -> bool {
        if self.clock.is_none() { self.hash.contains(field) } else { self.get(field).is_some() }
    }

    /// Returns the expiry of a field. Returns `None` if the field does not exist, and `Some(None)`
    /// if it has no expiry.
    pub fn expiry(self, field: &[u8]) -> Option<Option<i64>> {
        let (_, expiry) = self.hash.entry(field)?;
        self.admits(expiry).then_some(expiry)
    }

    /// Iterates over the fields that are not expired, with their values.
    pub fn iter(self) -> impl Iterator<Item = (Element<'a>, Element<'a>)> {
        let live = self.hash.entries().filter(move |&(_, _, expiry)| self.admits(expiry));
        live.map(|(field, value, _)| (field, value))
    }

    pub fn scan(
        self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) -> u64 {
        self.hash.scan_entries(cursor, count, |(field, value, expiry)| {
            if self.admits(expiry) {
                visit(field, value);
            }
        })
    }

    /// Like [`Hash::pick`]. Chooses nothing if all fields are expired.
    pub fn pick(
        self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) {
        if self.clock.is_none() {
            return self.hash.pick(rng, count, visit);
        }
        let mut all: Option<Vec<_>> = None;
        for _ in 0..count {
            let picked = if all.is_none() { self.try_pick(rng) } else { None };
            if let Some((field, value)) = picked {
                visit(field, value);
                continue;
            }
            // Almost all fields are expired. So the few unexpired fields are collected.
            let all = all.get_or_insert_with(|| self.iter().collect());
            if all.is_empty() {
                return;
            }
            let (field, value) = all[rng.below(all.len() as u64) as usize];
            visit(field, value);
        }
    }

    /// Chooses a random field that is not expired. Returns `None` after too many tries.
    fn try_pick(self, rng: &mut Rng) -> Option<(Element<'a>, Element<'a>)> {
        (0..TRIES_PER_PICK).find_map(|_| {
            let mut found = None;
            self.hash.pick(rng, 1, |field, value| found = Some((field, value)));
            found.filter(|(field, _)| self.contains(field.bytes(&mut itoa::Buffer::new())))
        })
    }

    pub fn sample(
        self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) {
        if self.clock.is_none() {
            return self.hash.sample(rng, count, visit);
        }
        let all: Vec<_> = self.iter().collect();
        for index in rng.distinct_below(all.len(), count) {
            let (field, value) = all[index];
            visit(field, value);
        }
    }

    #[inline]
    fn admits(self, expiry: Option<i64>) -> bool {
        !matches!((self.clock, expiry), (Some(now_ms), Some(at_ms)) if at_ms < now_ms)
    }
}
