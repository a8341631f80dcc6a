//! The encoding of a small hash with expiring fields (`listpackex`).
//!
//! As in Redis 7.4, it is a listpack with three elements per field: field, value, expiry. The
//! expiry is in milliseconds since the Unix epoch, or 0 for none. Fields are ordered by expiry, and
//! those without one come last.

use base::alloc::Mover;
use base::sort::CompactSort;

use super::EXPIRIES_MS;
use crate::data::listpack::{self, Cursor, Element, Listpack};

/// The number of elements per field.
const STRIDE: usize = 3;

/// The listpack does not have this format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotTriplets;

/// A listpack of field, value and expiry for each field, ordered by expiry.
#[derive(Clone)]
pub(super) struct Triplets(Listpack);

pub(super) type Triplet<'a> = (Element<'a>, Element<'a>, Option<i64>);

impl Triplets {
    /// Converts a listpack of alternating fields and values. `expiries` names some of these fields,
    /// in the same order.
    pub(super) fn of_pairs(pairs: &Listpack, expiries: &[(Vec<u8>, i64)]) -> Self {
        let mut elements = pairs.iter();
        let mut expiries = expiries.iter().peekable();
        let mut entries = Vec::with_capacity(pairs.len() / 2);
        while let (Some(field), Some(value)) = (elements.next(), elements.next()) {
            let expiry = expiries.next_if(|(name, _)| field.eq_bytes(name));
            entries.push((field, value, expiry.map(|&(_, at_ms)| at_ms)));
        }
        assert!(expiries.next().is_none(), "the expiries have the order of the fields");

        entries.compact_sort_by_key(|&(_, _, expiry)| expiry.unwrap_or(i64::MAX));
        let mut triplets = Listpack::new();
        triplets.append(|out| {
            for &(field, value, expiry) in &entries {
                for element in [field, value, Element::Int(expiry.unwrap_or(0))] {
                    match element {
                        Element::Int(n) => out.push_int(n),
                        text => out.push(text.bytes(&mut itoa::Buffer::new())),
                    }
                }
            }
        });
        Triplets(triplets)
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover) {
        self.0.relocate(mover);
    }

    /// Creates a hash from a listpack of triplets. The fields must be different and in the right
    /// order.
    pub(super) fn from_listpack(triplets: Listpack) -> Result<Self, NotTriplets> {
        if !triplets.is_unique(STRIDE) {
            return Err(NotTriplets);
        }

        let mut last = 0;
        for expiry in triplets.iter().skip(STRIDE - 1).step_by(STRIDE) {
            // Fields without an expiry come last.
            let at_ms = expiry
                .as_int()
                .filter(|at_ms| *at_ms == 0 || EXPIRIES_MS.contains(at_ms))
                .ok_or(NotTriplets)?;
            let rank = if at_ms == 0 { u64::MAX } else { at_ms as u64 };
            if rank < last {
                return Err(NotTriplets);
            }
            last = rank;
        }
        Ok(Triplets(triplets))
    }

    pub(super) fn listpack(&self) -> &Listpack {
        &self.0
    }

    /// Creates a listpack of alternating fields and values, without the expiries.
    pub(super) fn to_pairs(&self) -> Listpack {
        let mut pairs = Listpack::new();
        let mut digits = itoa::Buffer::new();
        for (field, value, _) in self.iter() {
            pairs.push_back(field.bytes(&mut digits));
            pairs.push_back(value.bytes(&mut digits));
        }
        pairs
    }

    pub(super) fn len(&self) -> usize {
        self.0.len() / STRIDE
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        Iter(self.0.iter())
    }

    pub(super) fn find(&self, field: &[u8]) -> Option<Cursor> {
        self.0.find(field, STRIDE - 1)
    }

    /// Returns the value and the expiry of the field at a cursor.
    pub(super) fn at(&self, field: Cursor) -> Option<(Element<'_>, Option<i64>)> {
        let value = field.next(&self.0)?;
        let expiry = value.next(&self.0)?;
        Some((self.0.at(value), expiry_of(self.0.at(expiry))))
    }

    /// Returns the earliest expiry. Returns `None` if no field has an expiry.
    pub(super) fn next_expiry(&self) -> Option<i64> {
        self.at(self.0.first()?)?.1
    }

    /// Inserts a field at its place in the order of expiry. The field must not exist yet.
    pub(super) fn add(&mut self, field: &[u8], value: &[u8], expire_at: Option<i64>) {
        let successor = expire_at.and_then(|at_ms| self.first_after(at_ms));
        let mut digits = itoa::Buffer::new();
        let expiry = digits.format(expire_at.unwrap_or(0)).as_bytes();

        if let Some(cursor) = successor {
            // Insert in reverse order, because each element goes before the previous one.
            for element in [expiry, value, field] {
                self.0.insert_before(cursor, element);
            }
        } else {
            for element in [field, value, expiry] {
                self.0.push_back(element);
            }
        }
    }

    /// Returns the first field that expires after `at_ms` or has no expiry.
    fn first_after(&self, at_ms: i64) -> Option<Cursor> {
        let is_later = |expiry| expiry_of(self.0.at(expiry)).is_none_or(|later| later > at_ms);
        // Fast path: if all fields get the same TTL, each new expiry is the latest.
        if !is_later(self.0.last()?) {
            return None;
        }

        let mut field = self.0.first()?;
        loop {
            let expiry = field.skip(&self.0, STRIDE - 1)?;
            if is_later(expiry) {
                return Some(field);
            }
            field = expiry.next(&self.0)?;
        }
    }

    /// Replaces the value of the field at a cursor.
    pub(super) fn replace_value(&mut self, field: Cursor, value: &[u8]) {
        if let Some(at) = field.next(&self.0) {
            self.0.replace(at, value);
        }
    }

    pub(super) fn remove(&mut self, field: Cursor) {
        self.0.remove(field, STRIDE);
    }

    /// Removes fields that expired before `now_ms`, but at most `max`. Returns their names.
    pub(super) fn remove_due(&mut self, now_ms: i64, max: usize) -> Vec<Box<[u8]>> {
        let due = self.iter().take_while(|&(_, _, expiry)| expiry.is_some_and(|at| at < now_ms));
        let due: Vec<_> = due.take(max).map(|(field, _, _)| field.to_vec().into()).collect();
        if let Some(first) = self.0.first() {
            self.0.remove(first, due.len() * STRIDE);
        }
        due
    }

    /// Whether the listpack can take a field and a value of `more` bytes together, plus an expiry.
    pub(super) fn would_fit(&self, more: usize) -> bool {
        /// An upper bound for an encoded expiry, which takes at most eleven bytes.
        const EXPIRY_BYTES_MAX: usize = 16;
        self.0.would_fit(more + EXPIRY_BYTES_MAX)
    }
}

/// Decodes an expiry element, in which 0 means none.
fn expiry_of(element: Element<'_>) -> Option<i64> {
    element.as_int().filter(|&at_ms| at_ms != 0)
}

#[derive(Clone)]
pub(super) struct Iter<'a>(listpack::Iter<'a>);

impl<'a> Iterator for Iter<'a> {
    type Item = Triplet<'a>;

    fn next(&mut self) -> Option<Triplet<'a>> {
        Some((self.0.next()?, self.0.next()?, expiry_of(self.0.next()?)))
    }
}
