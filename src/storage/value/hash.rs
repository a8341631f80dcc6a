//! Hashes. A small hash is a listpack of alternating fields and values. If a field has ever had an
//! expiry, the listpack has three elements per field: field, value, expiry. A hash that exceeds the
//! limits becomes a hash table of [`Field`]s. It never becomes a listpack again. The caller passes
//! the limits.
//!
//! Used by the commands and the persistence formats. A hash does not know the time. So expired
//! fields stay until the caller removes them. [`Live`] hides them.

use std::borrow::Cow;
use std::fmt;

use base::alloc::Mover;
use base::resp::Arg;
use base::rng::{Rng, Selection};

use super::Encoding;
use super::field::Field;
use super::frozen::Freezable;
use crate::data::hashtable::{self, Stats};
use crate::data::listpack::{self, Cursor, Element, Listpack};
use crate::data::thin::{Big, Either, Slim};

mod fields;
mod live;
#[cfg(test)]
mod tests;
mod triplets;

use fields::Fields;
pub use live::Live;
pub use triplets::NotTriplets;
use triplets::Triplets;

/// The times at which a field can expire, in milliseconds since the Unix epoch. Files use 0 for a
/// field without an expiry. The end is the limit of Redis 7.4.
pub const EXPIRIES_MS: std::ops::Range<i64> = 1..1 << 46;

/// A scan visits at most this many buckets per requested field (Redis: maxiterations).
const SCAN_BUCKETS_PER_FIELD: usize = 10;

/// The limits up to which a hash is a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most fields (hash-max-listpack-entries).
    pub entries: usize,
    /// The greatest length of a field or value in bytes (hash-max-listpack-value).
    pub value_bytes: usize,
}

impl Limits {
    pub const DEFAULT: Limits = Limits { entries: 512, value_bytes: 64 };

    fn admit(self, field: &[u8], value: &[u8]) -> bool {
        field.len().max(value.len()) <= self.value_bytes
    }
}

/// A field occurs twice, or has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotPairs;

#[derive(Clone)]
pub struct Hash(Slim<Listpack, Slim<TableBox, TripletsBox>>);

type TableBox = Big<Listed<Fields>>;
type TripletsBox = Big<Listed<Triplets>, 1>;

/// An encoding whose fields can expire.
#[derive(Clone)]
struct Listed<T> {
    fields: T,
    /// [`Hash::listed_at`], or [`UNLISTED`]. An `Option` would need a larger size class.
    at_ms: i64,
}

const UNLISTED: i64 = i64::MAX;

enum Repr<L, E, T> {
    /// A listpack of alternating fields and values, without duplicate fields.
    Listpack(L),
    /// A small hash in which at least one field has had an expiry.
    Triplets(E),
    Table(T),
}

/// A field, its value, and the time when the field expires, in milliseconds since the Unix epoch.
pub type Entry<'a> = (Element<'a>, Element<'a>, Option<i64>);

impl Hash {
    /// Creates an empty hash. The caller must add fields before clients can see the hash.
    pub fn new() -> Self {
        Hash(Slim::a(Listpack::new()))
    }

    fn of_triplets(fields: Triplets) -> Self {
        Hash(Slim::b(Slim::b(Big::from(Listed { fields, at_ms: UNLISTED }))))
    }

    #[inline]
    fn repr(&self) -> Repr<&Listpack, &Triplets, &Fields> {
        match self.0.get() {
            Either::A(pairs) => Repr::Listpack(pairs),
            Either::B(rich) => match rich.get() {
                Either::A(table) => Repr::Table(&table.fields),
                Either::B(triplets) => Repr::Triplets(&triplets.fields),
            },
        }
    }

    #[inline]
    fn repr_mut(&mut self) -> Repr<&mut Listpack, &mut Triplets, &mut Fields> {
        match self.0.get_mut() {
            Either::A(pairs) => Repr::Listpack(pairs),
            Either::B(rich) => match rich.get_mut() {
                Either::A(table) => Repr::Table(&mut table.fields),
                Either::B(triplets) => Repr::Triplets(&mut triplets.fields),
            },
        }
    }

    /// Creates a hash from a listpack of alternating fields and values.
    pub fn from_listpack(pairs: Listpack, limits: Limits) -> Result<Self, NotPairs> {
        if !pairs.is_unique(2) {
            return Err(NotPairs);
        }
        let mut hash = Hash(Slim::a(pairs));
        if hash.len() > limits.entries {
            hash.make_table();
        }
        Ok(hash)
    }

    /// Creates a hash from a listpack of fields, values and expiries.
    pub fn from_triplets(triplets: Listpack, limits: Limits) -> Result<Self, NotTriplets> {
        let triplets = Triplets::from_listpack(triplets)?;
        let mut hash = Hash::of_triplets(triplets);
        if hash.len() > limits.entries {
            hash.make_table();
        }
        Ok(hash)
    }

    // ---- reading

    #[inline]
    pub fn len(&self) -> usize {
        match self.repr() {
            Repr::Listpack(pairs) => pairs.len() / 2,
            Repr::Triplets(triplets) => triplets.len(),
            Repr::Table(fields) => fields.table.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        match self.repr() {
            Repr::Listpack(pairs) => pairs.is_empty(),
            Repr::Triplets(triplets) => triplets.is_empty(),
            Repr::Table(fields) => fields.table.is_empty(),
        }
    }

    pub fn encoding(&self) -> Encoding {
        match self.repr() {
            Repr::Listpack(_) => Encoding::Listpack,
            Repr::Triplets(_) => Encoding::ListpackEx,
            Repr::Table(_) => Encoding::Hashtable,
        }
    }

    pub(super) fn address(&self) -> *const u8 {
        self.0.address()
    }

    /// Returns the heap memory in bytes. Takes constant time.
    pub fn heap_bytes(&self) -> usize {
        match self.repr() {
            Repr::Listpack(pairs) => pairs.heap_bytes(),
            Repr::Triplets(triplets) => {
                TripletsBox::heap_bytes() + triplets.listpack().heap_bytes()
            }
            Repr::Table(fields) => TableBox::heap_bytes() + fields.heap_bytes(),
        }
    }

    /// Returns the effort of freeing the hash. This is roughly the number of allocations.
    pub fn free_effort(&self) -> usize {
        match self.repr() {
            Repr::Listpack(_) | Repr::Triplets(_) => 1,
            Repr::Table(fields) => fields.table.len(),
        }
    }

    /// Moves some fields out of sparse pages: see
    /// [`ValueMut::relocate`](super::ValueMut::relocate).
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        if let (0, Either::B(rich)) = (cursor, self.0.get_mut()) {
            match rich.get_mut() {
                Either::A(table) => table.relocate(mover),
                Either::B(triplets) => triplets.relocate(mover),
            }
        }
        match self.repr_mut() {
            Repr::Listpack(pairs) => pairs.relocate(mover),
            Repr::Triplets(triplets) => triplets.relocate(mover),
            Repr::Table(fields) => return fields.table.relocate(cursor, mover, Field::relocate),
        }
        0
    }

    /// Returns the listpack of fields, values and expiries. Returns `None` for other encodings.
    pub fn triplets(&self) -> Option<&Listpack> {
        match self.repr() {
            Repr::Triplets(triplets) => Some(triplets.listpack()),
            Repr::Listpack(_) | Repr::Table(_) => None,
        }
    }

    /// Returns a listpack of alternating fields and values, without the expiries. Returns `None`
    /// for a table.
    pub fn to_pairs(&self) -> Option<Cow<'_, Listpack>> {
        match self.repr() {
            Repr::Listpack(pairs) => Some(Cow::Borrowed(pairs)),
            Repr::Triplets(triplets) => Some(Cow::Owned(triplets.to_pairs())),
            Repr::Table(_) => None,
        }
    }

    #[inline]
    pub(super) fn prefetch_bucket(&self, hash: u64) {
        if let Repr::Table(fields) = self.repr() {
            fields.table.prefetch_bucket(hash);
        }
    }

    /// Prefetches the fields that may have this hash value. Called some time after
    /// [`Hash::prefetch_bucket`].
    #[inline]
    pub(super) fn prefetch_entry(&self, hash: u64) {
        if let Repr::Table(fields) = self.repr() {
            fields.table.prefetch_entry(hash);
        }
    }

    /// Returns statistics of the hash table. Takes time proportional to its size. Returns `None`
    /// for a listpack.
    pub fn table_stats(&self) -> Option<Stats> {
        match self.repr() {
            Repr::Listpack(_) | Repr::Triplets(_) => None,
            Repr::Table(fields) => Some(fields.table.stats()),
        }
    }

    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<Element<'_>> {
        match self.repr() {
            Repr::Listpack(pairs) => find_value(pairs, field).map(|at| pairs.at(at)),
            Repr::Triplets(triplets) => Some(triplets.at(triplets.find(field)?)?.0),
            Repr::Table(fields) => fields.get(field).map(|found| found.value().into()),
        }
    }

    /// Returns the value of a field and the time when the field expires, in milliseconds since the
    /// Unix epoch. The time is `None` if the field does not expire.
    pub fn entry(&self, field: &[u8]) -> Option<(Element<'_>, Option<i64>)> {
        match self.repr() {
            Repr::Listpack(_) => self.get(field).map(|value| (value, None)),
            Repr::Triplets(triplets) => triplets.at(triplets.find(field)?),
            Repr::Table(fields) => {
                fields.get(field).map(|found| (found.value().into(), found.expire_at()))
            }
        }
    }

    /// Returns the earliest expiry of all fields, in milliseconds since the Unix epoch. Returns
    /// `None` if no field has an expiry.
    #[inline]
    pub fn next_expiry(&self) -> Option<i64> {
        match self.repr() {
            Repr::Listpack(_) => None,
            Repr::Triplets(triplets) => triplets.next_expiry(),
            Repr::Table(fields) => fields.next_expiry(),
        }
    }

    /// The result of the last [`Hash::relist`]. The keyspace needs this time to find the hash in
    /// its list of deadlines, after a command has changed the fields.
    #[inline]
    pub fn listed_at(&self) -> Option<i64> {
        let Either::B(rich) = self.0.get() else { return None };
        let at_ms = match rich.get() {
            Either::A(table) => table.at_ms,
            Either::B(triplets) => triplets.at_ms,
        };
        (at_ms != UNLISTED).then_some(at_ms)
    }

    /// Remembers [`Hash::next_expiry`], and returns it.
    pub fn relist(&mut self) -> Option<i64> {
        let at_ms = self.next_expiry().unwrap_or(UNLISTED);
        let Either::B(rich) = self.0.get_mut() else { return None };
        match rich.get_mut() {
            Either::A(table) => table.at_ms = at_ms,
            Either::B(triplets) => triplets.at_ms = at_ms,
        }
        self.listed_at()
    }

    #[inline]
    pub fn contains(&self, field: &[u8]) -> bool {
        match self.repr() {
            Repr::Listpack(pairs) => pairs.find(field, 1).is_some(),
            Repr::Triplets(triplets) => triplets.find(field).is_some(),
            Repr::Table(fields) => fields.get(field).is_some(),
        }
    }

    /// Iterates over all fields with their values. A listpack keeps its order.
    pub fn iter(&self) -> impl Iterator<Item = (Element<'_>, Element<'_>)> {
        self.entries().map(|(field, value, _)| (field, value))
    }

    /// Iterates over all fields with their values and expiries. A listpack keeps its order.
    pub fn entries(&self) -> Iter<'_> {
        Iter(match self.repr() {
            Repr::Listpack(pairs) => Walk::Listpack(pairs.iter()),
            Repr::Triplets(triplets) => Walk::Triplets(triplets.iter()),
            Repr::Table(fields) => Walk::Table(fields.table.iter()),
        })
    }

    /// Visits about `count` fields and returns the next cursor, or 0 at the end, like
    /// [`hashtable::Table::scan`]. Visits all fields of a listpack at once.
    #[cfg(test)]
    pub fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) -> u64 {
        self.scan_entries(cursor, count, |(field, value, _)| visit(field, value))
    }

    fn scan_entries<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(Entry<'a>),
    ) -> u64 {
        let Repr::Table(Fields { table, .. }) = self.repr() else {
            self.entries().for_each(visit);
            return 0;
        };
        let (mut cursor, mut visited) = (cursor, 0);
        for _ in 0..count.saturating_mul(SCAN_BUCKETS_PER_FIELD) {
            cursor = table.scan(cursor, |entry| {
                visited += 1;
                visit(entry_of(entry));
            });
            if cursor == 0 || visited >= count {
                break;
            }
        }
        cursor
    }

    /// Chooses `count` random fields. A field can be chosen several times. The hash must not be
    /// empty.
    pub fn pick<'a>(
        &'a self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) {
        match self.repr() {
            Repr::Listpack(pairs) if count == 1 => {
                let index = rng.below(self.len() as u64) as isize * 2;
                let found = pairs.get(index);
                if let Some((field, value)) = found.and_then(|at| Some((at, at.next(pairs)?))) {
                    visit(pairs.at(field), pairs.at(value));
                }
            }
            Repr::Listpack(_) | Repr::Triplets(_) => {
                let all: Vec<_> = self.iter().collect();
                for _ in 0..count {
                    let (field, value) = all[rng.below(all.len() as u64) as usize];
                    visit(field, value);
                }
            }
            Repr::Table(fields) => fields.table.pick(rng, count, |entry| {
                visit(Element::Bytes(entry.field()), entry.value().into());
            }),
        }
    }

    /// Chooses `count` different random fields, or all fields if there are fewer.
    pub fn sample<'a>(
        &'a self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, Element<'a>),
    ) {
        match self.repr() {
            Repr::Listpack(_) | Repr::Triplets(_) => {
                let visit = |(field, value)| visit(field, value);
                Selection::new(count, self.len()).visit(rng, self.iter(), visit);
            }
            Repr::Table(fields) => fields.table.pick_distinct(rng, count, |entry| {
                visit(Element::Bytes(entry.field()), entry.value().into());
            }),
        }
    }

    // ---- changing

    pub(super) fn table_mut(&mut self) -> Option<&mut dyn Freezable> {
        match self.repr_mut() {
            Repr::Listpack(_) | Repr::Triplets(_) => None,
            Repr::Table(fields) => Some(fields),
        }
    }

    /// Converts a listpack to a table, if new fields and values would exceed the limits (Redis:
    /// hashTypeTryConversion). It is cheaper to do this before the fields are added.
    pub fn convert_for<'a>(
        &mut self,
        parts: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
        limits: Limits,
    ) {
        let fits = match self.repr() {
            Repr::Listpack(pairs) => pairs.would_fit(parts.clone().map(<[u8]>::len).sum()),
            Repr::Triplets(triplets) => triplets.would_fit(parts.clone().map(<[u8]>::len).sum()),
            Repr::Table(_) => return,
        };
        let too_many = parts.len() / 2 > limits.entries;
        let too_long = || parts.clone().any(|part| part.len() > limits.value_bytes);
        if too_many || !fits || too_long() {
            self.make_table();
        }
    }

    /// Sets a field and removes its expiry. Returns whether the field is new.
    #[inline]
    pub fn set<'a>(&mut self, field: &[u8], value: impl Into<Arg<'a>>, limits: Limits) -> bool {
        self.put(field, value.into(), false, limits)
    }

    /// Sets a field and keeps its expiry. Returns whether the field is new.
    #[inline]
    pub fn set_keeping(&mut self, field: &[u8], value: &[u8], limits: Limits) -> bool {
        self.put(field, value.into(), true, limits)
    }

    #[inline]
    fn put(&mut self, field: &[u8], value: Arg<'_>, keeps: bool, limits: Limits) -> bool {
        let bytes = value.bytes();
        let more = field.len() + bytes.len();
        let added = match self.repr_mut() {
            Repr::Table(fields) => return fields.set(field, value, keeps),
            Repr::Listpack(pairs) if limits.admit(field, bytes) && pairs.would_fit(more) => {
                set_pair(pairs, field, bytes)
            }
            Repr::Triplets(triplets) if limits.admit(field, bytes) && triplets.would_fit(more) => {
                set_triplet(triplets, field, bytes, keeps)
            }
            Repr::Listpack(_) | Repr::Triplets(_) => {
                return self.make_table().set(field, value, keeps);
            }
        };
        if added && self.len() > limits.entries {
            self.make_table();
        }
        added
    }

    /// Sets, changes or removes the expiry of a field. `expire_at` must be greater than 0. Returns
    /// whether the field exists.
    pub fn set_expiry(&mut self, field: &[u8], expire_at: Option<i64>) -> bool {
        if let (Repr::Listpack(pairs), Some(_)) = (self.repr(), expire_at) {
            *self = Hash::of_triplets(Triplets::of_pairs(pairs, &[]));
        }
        match self.repr_mut() {
            Repr::Listpack(pairs) => pairs.find(field, 1).is_some(),
            Repr::Triplets(triplets) => {
                let Some(at) = triplets.find(field) else { return false };
                let value = triplets.at(at).map_or_else(Vec::new, |(value, _)| value.to_vec());
                triplets.remove(at);
                triplets.add(field, &value, expire_at);
                true
            }
            Repr::Table(fields) => fields.set_expiry(field, expire_at),
        }
    }

    /// Gives expiries to some fields of a hash that a [`Builder`] has made. The fields must have
    /// the order in which they were pushed.
    pub fn with_expiries(mut self, expiries: &[(Vec<u8>, i64)]) -> Hash {
        if let (Repr::Listpack(pairs), [_, ..]) = (self.repr(), expiries) {
            return Hash::of_triplets(Triplets::of_pairs(pairs, expiries));
        }
        for (field, at_ms) in expiries {
            self.set_expiry(field, Some(*at_ms));
        }
        self
    }

    /// Removes fields that expired before `now_ms`, but at most `max`. Returns their names.
    pub fn remove_due(&mut self, now_ms: i64, max: usize) -> Vec<Box<[u8]>> {
        match self.repr_mut() {
            Repr::Listpack(_) => Vec::new(),
            Repr::Triplets(triplets) => triplets.remove_due(now_ms, max),
            Repr::Table(fields) => fields.remove_due(now_ms, max),
        }
    }

    /// Removes a field if it expired before `now_ms`. Returns whether it was removed.
    pub fn remove_if_due(&mut self, field: &[u8], now_ms: i64) -> bool {
        let expiry = self.entry(field).and_then(|(_, expiry)| expiry);
        expiry.is_some_and(|at_ms| at_ms < now_ms) && self.remove(field)
    }

    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self.repr_mut() {
            Repr::Listpack(pairs) => match pairs.find(field, 1) {
                Some(at) => {
                    pairs.remove(at, 2);
                    true
                }
                None => false,
            },
            Repr::Triplets(triplets) => match triplets.find(field) {
                Some(at) => {
                    triplets.remove(at);
                    true
                }
                None => false,
            },
            Repr::Table(fields) => fields.remove(field),
        }
    }

    /// Converts the hash to a table, unless it is already a table. Returns the table.
    fn make_table(&mut self) -> &mut Fields {
        if !matches!(self.repr(), Repr::Table(_)) {
            let mut fields = Fields::new();
            let (mut name, mut text) = (itoa::Buffer::new(), itoa::Buffer::new());
            for (field, value, expiry) in self.entries() {
                let field = field.bytes(&mut name);
                fields.set(field, value.bytes(&mut text).into(), false);
                if expiry.is_some() {
                    fields.set_expiry(field, expiry);
                }
            }
            let at_ms = self.listed_at().unwrap_or(UNLISTED);
            self.0 = Slim::b(Slim::a(Big::from(Listed { fields, at_ms })));
        }
        match self.repr_mut() {
            Repr::Table(fields) => fields,
            Repr::Listpack(_) | Repr::Triplets(_) => unreachable!("the encoding was changed above"),
        }
    }
}

/// Returns the cursor of a field's value.
#[inline]
fn find_value(pairs: &Listpack, field: &[u8]) -> Option<Cursor> {
    pairs.find(field, 1)?.next(pairs)
}

fn set_pair(pairs: &mut Listpack, field: &[u8], value: &[u8]) -> bool {
    match find_value(pairs, field) {
        Some(at) => {
            pairs.replace(at, value);
            false
        }
        None => {
            pairs.push_back(field);
            pairs.push_back(value);
            true
        }
    }
}

fn set_triplet(triplets: &mut Triplets, field: &[u8], value: &[u8], keeps: bool) -> bool {
    let found = triplets.find(field);
    match found {
        Some(at) if keeps || triplets.at(at).is_some_and(|(_, expiry)| expiry.is_none()) => {
            triplets.replace_value(at, value);
        }
        Some(at) => {
            triplets.remove(at);
            triplets.add(field, value, None);
        }
        None => triplets.add(field, value, None),
    }
    found.is_none()
}

#[inline(always)]
fn entry_of(entry: &Field) -> Entry<'_> {
    (Element::Bytes(entry.field()), entry.value().into(), entry.expire_at())
}

pub struct Iter<'a>(Walk<'a>);

enum Walk<'a> {
    Listpack(listpack::Iter<'a>),
    Triplets(triplets::Iter<'a>),
    Table(hashtable::Iter<'a, Field>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = Entry<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'a>> {
        match &mut self.0 {
            Walk::Listpack(elements) => Some((elements.next()?, elements.next()?, None)),
            Walk::Triplets(triplets) => triplets.next(),
            Walk::Table(entries) => entries.next().map(entry_of),
        }
    }
}

/// Builds a hash from fields that may contain duplicates, for example from a file. Detects
/// duplicates in time proportional to the number of fields.
pub struct Builder {
    hash: Hash,
    /// If the hash is known to become a table, its fields wait here instead of in `hash`.
    for_table: Option<Vec<Field>>,
    limits: Limits,
}

impl Builder {
    /// Starts a hash. `fields` is the expected number of fields.
    pub fn new(fields: u64, limits: Limits) -> Self {
        let for_table = (fields > limits.entries as u64).then(Vec::new);
        Builder { hash: Hash::new(), for_table, limits }
    }

    pub fn push(&mut self, field: &[u8], value: &[u8]) -> Result<(), NotPairs> {
        if let Some(fields) = &mut self.for_table {
            fields.push(Field::new(field, value.into()));
            return Ok(());
        }
        if let Repr::Listpack(pairs) = self.hash.repr_mut() {
            if self.limits.admit(field, value) && pairs.would_fit(field.len() + value.len()) {
                pairs.push_back(field);
                pairs.push_back(value);
                return Ok(());
            }
            if !pairs.is_unique(2) {
                return Err(NotPairs);
            }
        }
        if self.hash.make_table().set(field, value.into(), false) { Ok(()) } else { Err(NotPairs) }
    }

    pub fn finish(self) -> Result<Hash, NotPairs> {
        match self.hash.repr() {
            Repr::Listpack(pairs) if !pairs.is_unique(2) => return Err(NotPairs),
            _ => {}
        }
        let Builder { mut hash, for_table, limits } = self;
        if let Some(fields) = for_table {
            *hash.make_table() = Fields::of_distinct(fields).ok_or(NotPairs)?;
        } else if hash.len() > limits.entries {
            hash.make_table();
        }
        Ok(hash)
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

/// Whether both hashes have the same fields with the same values and expiries. Encoding and order
/// may differ.
impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        let (mut name, mut text) = (itoa::Buffer::new(), itoa::Buffer::new());
        self.len() == other.len()
            && self.entries().all(|(field, value, expiry)| {
                other.entry(field.bytes(&mut name)).is_some_and(|(theirs, their_expiry)| {
                    theirs.eq_bytes(value.bytes(&mut text)) && expiry == their_expiry
                })
            })
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hash({}, {} fields)", self.encoding().name(), self.len())
    }
}
