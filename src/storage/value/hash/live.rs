//! A hash without its expired fields, as clients see it. A lookup usually removes expired fields,
//! so most hashes have none. Expired fields stay if this server is not allowed to remove them, or
//! if more fields expire at once than one lookup removes. Used by the commands.

use std::collections::HashSet;

use base::rng::Rng;

use super::{Field, Fields, Hash, Repr};
use crate::data::listpack::Element;

/// A random try takes about as long as a walk over this many fields.
const FIELDS_PER_TRY: usize = 8;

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
        match (self.clock, self.hash.repr()) {
            (None, _) => self.hash.len(),
            (Some(now_ms), Repr::Table(fields)) => self.hash.len() - fields.order.count_due(now_ms),
            (Some(_), Repr::Listpack(_) | Repr::Triplets(_)) => self.iter().count(),
        }
    }

    /// Whether the hash is empty without its expired fields.
    pub fn is_empty(self) -> bool {
        if self.clock.is_none() { self.hash.is_empty() } else { self.len() == 0 }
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
        let len = self.len();
        if let Some(fields) = self.table_for_tries(count) {
            let picked = self.tries(fields, rng).take(count);
            picked.for_each(|it| visit(Element::Bytes(it.field()), it.value().into()));
        } else if len > 0 {
            self.visit_at((0..count).map(|_| rng.below(len as u64) as usize), visit);
        }
    }

    /// Like [`Hash::sample`].
    pub fn sample(
        self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) {
        if self.clock.is_none() {
            return self.hash.sample(rng, count, visit);
        }
        if let Some(fields) = self.table_for_tries(count) {
            let mut seen = HashSet::with_capacity(count);
            let new = self.tries(fields, rng).filter(|&it| seen.insert(std::ptr::from_ref(it)));
            new.take(count).for_each(|it| visit(Element::Bytes(it.field()), it.value().into()));
        } else {
            self.visit_at(rng.distinct_below(self.len(), count), visit);
        }
    }

    /// Returns the table, if [`Live::tries`] finds `count` fields faster than [`Live::visit_at`].
    fn table_for_tries(self, count: usize) -> Option<&'a Fields> {
        let Repr::Table(fields) = self.hash.repr() else { return None };
        let len = self.len();
        let needs_walk = fields.order.len() < self.stored();
        (count < len / FIELDS_PER_TRY && (needs_walk || len > self.stored() / 2)).then_some(fields)
    }

    /// Draws unexpired fields without end. The table must have such a field.
    fn tries(self, fields: &'a Fields, rng: &mut Rng) -> impl Iterator<Item = &'a Field> {
        std::iter::from_fn(|| fields.table.random(rng))
            .filter(move |it| self.admits(it.expire_at()))
    }

    /// Visits the unexpired fields with these indexes, which must be below [`Live::len`].
    fn visit_at(
        self,
        indexes: impl IntoIterator<Item = usize>,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) {
        if let Repr::Table(fields) = self.hash.repr()
            && fields.order.len() == self.stored()
        {
            let found = indexes.into_iter().map(|index| fields.expiring(self.stored() - 1 - index));
            return found.for_each(|it| visit(Element::Bytes(it.field()), it.value().into()));
        }
        let all: Vec<_> = self.iter().take(self.len()).collect();
        for index in indexes {
            let (field, value) = all[index];
            visit(field, value);
        }
    }

    #[inline]
    fn admits(self, expiry: Option<i64>) -> bool {
        !matches!((self.clock, expiry), (Some(now_ms), Some(at_ms)) if at_ms < now_ms)
    }
}
