//! Frozen tables. A *table* is a hash, a set or a sorted set in its large encoding. A snapshot
//! freezes a large table, and then reads it in steps as it was at that moment. Commands change the
//! table in between, and never wait.
//!
//! Each element has a *place*, which does not depend on the other elements. The reading goes from
//! the highest place to the lowest. Before an unread place changes for the first time, the table
//! gives the old content of this place to its [`Frozen`]. So at each unread place, the frozen
//! content is the one in `Frozen::old`, or else the one in the table.
//!
//! Lists and streams need none of this, because they share their nodes (`data/shareable.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base::resp::{Arg, Blob};

use super::field::Field;
use super::member::Member;
use super::{Type, ValueMut};

/// The approximate memory of an entry of `Frozen::old` in bytes, without its allocations.
const OLD_BYTES: usize = 56;

/// An element of a table.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    /// A field of a hash, its value and its expiry.
    Field(&'a [u8], Arg<'a>, Option<i64>),
    Member(&'a [u8]),
    Scored(&'a [u8], f64),
}

impl<'a> Item<'a> {
    pub fn name(self) -> &'a [u8] {
        let (Item::Field(name, ..) | Item::Member(name) | Item::Scored(name, _)) = self;
        name
    }
}

impl<'a> From<&'a Field> for Item<'a> {
    fn from(field: &'a Field) -> Self {
        Item::Field(field.field(), field.value(), field.expire_at())
    }
}

/// What a file needs to know about a table before its elements.
#[derive(Clone, Copy, Debug)]
pub struct Outline {
    pub kind: Type,
    pub len: usize,
    /// The earliest expiry of a field.
    pub next_expiry: Option<i64>,
}

/// Counts the memory that the event loop keeps for a snapshot.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<AtomicUsize>);

impl Meter {
    pub fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { meter: self.clone(), bytes: 0 };
        charge.add(bytes);
        charge
    }
}

/// Bytes that a [`Meter`] counts until the charge is dropped.
#[derive(Debug)]
pub struct Charge {
    meter: Meter,
    bytes: usize,
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.meter.0.fetch_add(bytes, Relaxed);
    }

    fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.meter.0.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.remove(self.bytes);
    }
}

/// Places are ordered by a position, and then by the name of the element. The position comes from
/// the hash of the name, or in a sorted set from the score.
type Place = (u64, Member);

/// The frozen content of a place that has changed.
enum Old {
    Nothing,
    Field(Field),
    Member,
    Scored(f64),
}

impl Old {
    fn of(item: Item<'_>) -> Old {
        match item {
            Item::Field(name, value, expiry) => Old::Field(Field::expiring(name, value, expiry)),
            Item::Member(_) => Old::Member,
            Item::Scored(_, score) => Old::Scored(score),
        }
    }

    fn item<'a>(&'a self, name: &'a [u8]) -> Option<Item<'a>> {
        match self {
            Old::Nothing => None,
            Old::Field(field) => Some(field.into()),
            Old::Member => Some(Item::Member(name)),
            Old::Scored(score) => Some(Item::Scored(name, *score)),
        }
    }

    fn heap_bytes(&self, name: &Member) -> usize {
        let field = if let Old::Field(field) = self { field.heap_bytes() } else { 0 };
        OLD_BYTES + name.heap_bytes() + field
    }
}

/// The difference between a table and its unread, frozen content.
pub struct Frozen {
    /// The place that was read last. `None` before the first step.
    cursor: Option<Place>,
    /// Has only unread places.
    old: BTreeMap<Place, Old>,
    /// The number of frozen elements that are unread.
    left: usize,
    /// The memory of `old`.
    charge: Charge,
}

impl Frozen {
    pub fn heap_bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// The place below which the reading continues.
    pub(super) fn cursor(&self) -> Option<(u64, &[u8])> {
        self.cursor.as_ref().map(|(position, name)| (*position, name.bytes()))
    }

    fn is_unread(&self, position: u64, name: &[u8]) -> bool {
        self.cursor().is_none_or(|cursor| (position, name) < cursor)
    }

    #[cold]
    pub(super) fn before_insertion(&mut self, position: u64, name: &[u8]) {
        self.keep(position, name, || Old::Nothing);
    }

    #[cold]
    pub(super) fn before_change(&mut self, position: u64, item: Item<'_>) {
        self.keep(position, item.name(), || Old::of(item));
    }

    /// An element that has come and gone leaves no trace, so a queue needs little memory.
    #[cold]
    pub(super) fn before_removal(&mut self, position: u64, item: Item<'_>) {
        if let Some(Old::Nothing) = self.keep(position, item.name(), || Old::of(item)) {
            let place = (position, Member::new(item.name()));
            self.old.remove(&place);
            self.charge.remove(Old::Nothing.heap_bytes(&place.1));
        }
    }

    /// Returns the frozen content of an unread place.
    fn keep(&mut self, position: u64, name: &[u8], content: impl FnOnce() -> Old) -> Option<&Old> {
        if !self.is_unread(position, name) {
            return None;
        }
        Some(self.old.entry((position, Member::new(name))).or_insert_with_key(|(_, name)| {
            let old = content();
            self.charge.add(old.heap_bytes(name));
            old
        }))
    }

    /// Reads the next places, until they amount to `bytes`, but at least one. `current` has the
    /// elements of the table with their positions, highest place first. It may begin above the
    /// cursor.
    pub(super) fn read<'a>(
        &mut self,
        current: impl Iterator<Item = (u64, Item<'a>)>,
        bytes: usize,
    ) -> Batch {
        let mut current = current.peekable();
        while current.next_if(|(position, it)| !self.is_unread(*position, it.name())).is_some() {}
        let (mut batch, mut work) = (Batch::with_room(bytes.min(self.left * ENTRY_BYTES)), 0);
        while batch.entries.len() < self.left && work < bytes.max(1) {
            let next = current.peek().map(|(position, item)| (*position, item.name()));
            let changed = self.old.last_entry();
            match changed.filter(|it| Some((it.key().0, it.key().1.bytes())) >= next) {
                Some(changed) => {
                    let ((position, name), old) = changed.remove_entry();
                    current.next_if(|_| next == Some((position, name.bytes())));
                    self.charge.remove(old.heap_bytes(&name));
                    work += old.item(name.bytes()).map_or(OLD_BYTES, |item| batch.push(item));
                    self.cursor = Some((position, name));
                }
                None => {
                    let (position, item) = current.next().expect("a table notes each removal");
                    work += batch.push(item);
                    if work >= bytes {
                        self.cursor = Some((position, Member::new(item.name())));
                    }
                }
            }
        }
        self.left -= batch.entries.len();
        batch.is_last = self.left == 0;
        batch
    }
}

/// The three kinds of tables.
pub(super) trait Freezable {
    fn outline(&self) -> Outline;

    fn frozen(&mut self) -> &mut Option<Box<Frozen>>;

    /// Calls [`Frozen::read`]. Returns `None` if the table is not frozen.
    fn read(&mut self, bytes: usize) -> Option<Batch>;
}

impl<'a> ValueMut<'a> {
    fn into_table(self) -> Option<&'a mut dyn Freezable> {
        match self {
            ValueMut::Hash(hash) => hash.table_mut(),
            ValueMut::Set(set) => set.table_mut(),
            ValueMut::Zset(zset) => zset.table_mut(),
            ValueMut::String(_)
            | ValueMut::List(_)
            | ValueMut::Stream(_)
            | ValueMut::Extension(_) => None,
        }
    }

    /// Freezes a table. Returns `None` for other values.
    pub fn freeze(self, meter: &Meter) -> Option<Outline> {
        let table = self.into_table()?;
        let (outline, charge) = (table.outline(), meter.charge(0));
        let frozen = Frozen { cursor: None, old: BTreeMap::new(), left: outline.len, charge };
        let earlier = table.frozen().replace(Box::new(frozen));
        assert!(earlier.is_none(), "a snapshot thaws its tables before the next one begins");
        Some(outline)
    }

    pub fn is_frozen(self) -> bool {
        self.into_table().is_some_and(|table| table.frozen().is_some())
    }

    /// Reads about `bytes` more of a frozen table. Returns `None` for other values.
    pub fn read_frozen(self, bytes: usize) -> Option<Batch> {
        self.into_table()?.read(bytes)
    }

    /// Ends the reading. Returns what the table has kept for it.
    pub fn thaw(self) -> Option<Box<Frozen>> {
        self.into_table()?.frozen().take()
    }
}

/// Copies of some elements of a table, for another thread. Long values are shared.
pub struct Batch {
    /// The names and values, without gaps.
    bytes: Vec<u8>,
    /// The length of each name, and the rest of its element.
    entries: Vec<(u32, Rest)>,
    /// Whether the table ends with these elements.
    pub is_last: bool,
}

enum Rest {
    /// The length of the value, and the expiry.
    Field(u32, Option<i64>),
    BlobField(Blob, Option<i64>),
    Member,
    Scored(f64),
}

const ENTRY_BYTES: usize = size_of::<(u32, Rest)>();

impl Batch {
    fn with_room(bytes: usize) -> Batch {
        let entries = Vec::with_capacity(bytes.min(1 << 16).div_ceil(ENTRY_BYTES));
        Batch { bytes: Vec::new(), entries, is_last: false }
    }

    /// Returns the bytes that the element takes in the batch. Names and values are shorter than 4
    /// GiB.
    #[inline]
    fn push(&mut self, item: Item<'_>) -> usize {
        let before = self.bytes.len();
        self.bytes.extend_from_slice(item.name());
        let rest = match item {
            Item::Field(_, Arg::Bytes(value), expiry) => {
                self.bytes.extend_from_slice(value);
                Rest::Field(value.len() as u32, expiry)
            }
            Item::Field(_, Arg::Blob(blob), expiry) => Rest::BlobField(Blob::clone(blob), expiry),
            Item::Member(_) => Rest::Member,
            Item::Scored(_, score) => Rest::Scored(score),
        };
        self.entries.push((item.name().len() as u32, rest));
        self.bytes.len() - before + ENTRY_BYTES
    }

    /// The memory of the batch, without shared values.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * ENTRY_BYTES
    }

    pub fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let mut bytes = &self.bytes[..];
        let mut take = move |len: u32| bytes.split_off(..len as usize).expect("they were pushed");
        self.entries.iter().map(move |(name_len, rest)| {
            let name = take(*name_len);
            match rest {
                Rest::Field(len, expiry) => Item::Field(name, Arg::Bytes(take(*len)), *expiry),
                Rest::BlobField(blob, expiry) => Item::Field(name, Arg::Blob(blob), *expiry),
                Rest::Member => Item::Member(name),
                Rest::Scored(score) => Item::Scored(name, *score),
            }
        })
    }
}
