//! One node of a stream: a listpack of entries. The bytes are the same as in Redis. Each entry
//! stores its id as the difference from the node's master id. The master id is stored outside of
//! the listpack.
//!
//! ```text
//! live | deleted | fields | field … | 0                     the master entry
//! flags | ms | seq | value … | elements                     an entry with the master's fields
//! flags | ms | seq | fields | field | value … | elements    any other entry
//! ```
//!
//! The last element of an entry counts its other elements, which makes it possible to read
//! backwards. The master entry ends with 0, where a backward read stops. A removed entry stays in
//! the listpack as a tombstone.
//!
//! Used only by `stream::StreamLog`. Reading does not check the listpack of a [`Node`]: either this
//! code has created it, or [`check`] has validated it.

use super::Id;
use crate::data::listpack::{Cursor, Element, Listpack};
use crate::data::shareable::Shareable;

/// The flag of a removed entry (Redis: STREAM_ITEM_FLAG_DELETED).
const DELETED: i64 = 1;
/// The flag of an entry with the same fields as the master entry (Redis:
/// STREAM_ITEM_FLAG_SAMEFIELDS).
const SAME_FIELDS: i64 = 1 << 1;
/// The number of elements before the fields and values of an entry: the flags and both halves of
/// the id.
const HEAD_ELEMENTS: usize = 3;

/// The limits at which a node is full and a new one is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size in bytes (stream-node-max-bytes), or 0 for no limit.
    pub node_bytes: usize,
    /// The maximum number of entries, including removed ones (stream-node-max-entries), or 0 for no
    /// limit.
    pub node_entries: usize,
}

impl Limits {
    /// The upper limit for `node_bytes` (Redis: STREAM_LISTPACK_MAX_SIZE).
    pub const NODE_BYTES_MAX: usize = 1 << 30;

    fn bytes_max(self) -> usize {
        match self.node_bytes {
            0 => Self::NODE_BYTES_MAX,
            bytes => bytes.min(Self::NODE_BYTES_MAX),
        }
    }
}

/// Alternating fields and values for a new entry.
pub trait Parts<'a>: ExactSizeIterator<Item = &'a [u8]> + Clone {}

impl<'a, T: ExactSizeIterator<Item = &'a [u8]> + Clone> Parts<'a> for T {}

/// A node with its master id.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    pub master: Id,
    pub listpack: &'a Listpack,
}

/// The content of the master entry.
#[derive(Clone, Copy)]
pub(super) struct MasterEntry {
    pub live: u64,
    pub deleted: u64,
    fields: usize,
    /// The first field, or the final 0 if there are no fields.
    first_field: Cursor,
}

#[inline]
fn int_at(listpack: &Listpack, at: Cursor) -> i64 {
    // As in Redis, strings that look like integers count as integers.
    listpack.at(at).as_int().unwrap_or(0)
}

/// Returns the cursor of the master entry.
#[inline]
fn first(listpack: &Listpack) -> Cursor {
    listpack.first().expect("a node has a master entry")
}

#[inline]
fn next(listpack: &Listpack, at: Cursor) -> Cursor {
    at.next(listpack).expect("entries of a node are complete")
}

fn prev(listpack: &Listpack, at: Cursor) -> Cursor {
    at.prev(listpack).expect("entries of a node are complete")
}

fn skip(listpack: &Listpack, at: Cursor, count: usize) -> Cursor {
    (0..count).fold(at, |at, _| next(listpack, at))
}

#[inline]
fn master_of(listpack: &Listpack) -> MasterEntry {
    let live = first(listpack);
    let deleted = next(listpack, live);
    let fields = next(listpack, deleted);
    MasterEntry {
        live: int_at(listpack, live) as u64,
        deleted: int_at(listpack, deleted) as u64,
        fields: int_at(listpack, fields) as usize,
        first_field: next(listpack, fields),
    }
}

/// The decoded header of an entry, which may be a tombstone, and its position in the node.
#[derive(Clone, Copy)]
struct RawEntry {
    /// The cursor of the flags.
    at: Cursor,
    flags: i64,
    id: Id,
    fields: usize,
    /// The first field or value, or the entry's last element if there are no fields.
    body: Cursor,
}

impl RawEntry {
    fn same_fields(&self) -> bool {
        self.flags & SAME_FIELDS != 0
    }

    fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    /// Returns the cursor of the last element.
    fn end(&self, listpack: &Listpack) -> Cursor {
        let elements = if self.same_fields() { self.fields } else { 2 * self.fields };
        skip(listpack, self.body, elements)
    }
}

impl<'a> Node<'a> {
    /// Returns the entry whose flags are at the cursor.
    #[inline]
    fn raw_entry(&self, at: Cursor, master_fields: usize) -> RawEntry {
        let listpack = self.listpack;
        let flags = int_at(listpack, at);
        let ms = next(listpack, at);
        let seq = next(listpack, ms);
        let id = self.master.plus(int_at(listpack, ms), int_at(listpack, seq));
        let after_id = next(listpack, seq);
        if flags & SAME_FIELDS != 0 {
            return RawEntry { at, flags, id, fields: master_fields, body: after_id };
        }
        let fields = int_at(listpack, after_id) as usize;
        RawEntry { at, flags, id, fields, body: next(listpack, after_id) }
    }

    /// Returns the cursor of an entry's flags. `end` is the entry's last element. Returns `None`
    /// for the master entry.
    fn start_of(&self, end: Cursor) -> Option<Cursor> {
        match int_at(self.listpack, end) {
            0 => None,
            count => Some((0..count).fold(end, |at, _| prev(self.listpack, at))),
        }
    }

    /// Returns the counters in the master entry.
    pub(super) fn counts(&self) -> MasterEntry {
        master_of(self.listpack)
    }

    /// Returns the id of the last entry, even if it is removed.
    pub(super) fn last_id(&self) -> Option<Id> {
        let at = self.start_of(self.listpack.last()?)?;
        Some(self.raw_entry(at, self.counts().fields).id)
    }

    /// Iterates over the entries in order.
    pub(super) fn walk(self) -> Walk<'a> {
        let master = self.counts();
        let zero = skip(self.listpack, master.first_field, master.fields);
        Walk { node: self, master, at: zero.next(self.listpack) }
    }

    /// Iterates over the entries in reverse order.
    pub(super) fn walk_back(self) -> WalkBack<'a> {
        let at = self.listpack.last().and_then(|end| self.start_of(end));
        WalkBack { node: self, master: self.counts(), at }
    }
}

/// Iterates over the entries of a node in order. Skips removed entries.
pub(super) struct Walk<'a> {
    node: Node<'a>,
    master: MasterEntry,
    at: Option<Cursor>,
}

impl<'a> Walk<'a> {
    /// Returns the next entry, even if it is removed.
    #[inline]
    fn next_raw_entry(&mut self) -> Option<RawEntry> {
        let raw_entry = self.node.raw_entry(self.at?, self.master.fields);
        self.at = raw_entry.end(self.node.listpack).next(self.node.listpack);
        Some(raw_entry)
    }

    /// Returns the next entry that is not removed and whose id is at least `start`.
    #[inline]
    pub(super) fn next_from(&mut self, start: Id) -> Option<Entry<'a>> {
        loop {
            let raw_entry = self.next_raw_entry()?;
            if raw_entry.id >= start && !raw_entry.is_deleted() {
                return Some(Entry::new(self.node, &self.master, raw_entry));
            }
        }
    }
}

/// Iterates over the entries of a node in reverse order. Skips removed entries.
pub(super) struct WalkBack<'a> {
    node: Node<'a>,
    master: MasterEntry,
    at: Option<Cursor>,
}

impl<'a> WalkBack<'a> {
    /// Returns the next entry that is not removed and whose id is at most `end`.
    pub(super) fn next_upto(&mut self, end: Id) -> Option<Entry<'a>> {
        loop {
            let raw_entry = self.node.raw_entry(self.at?, self.master.fields);
            self.at = self.node.start_of(prev(self.node.listpack, raw_entry.at));
            if raw_entry.id <= end && !raw_entry.is_deleted() {
                return Some(Entry::new(self.node, &self.master, raw_entry));
            }
        }
    }
}

/// A stream entry, borrowed from its node.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub id: Id,
    listpack: &'a Listpack,
    fields: usize,
    /// The first field of the master entry, if this entry has the same fields.
    master_field: Option<Cursor>,
    body: Cursor,
}

impl<'a> Entry<'a> {
    fn new(node: Node<'a>, master: &MasterEntry, raw_entry: RawEntry) -> Self {
        Entry {
            id: raw_entry.id,
            listpack: node.listpack,
            fields: raw_entry.fields,
            master_field: raw_entry.same_fields().then_some(master.first_field),
            body: raw_entry.body,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.fields
    }

    #[inline]
    pub fn fields(&self) -> Fields<'a> {
        Fields {
            listpack: self.listpack,
            left: self.fields,
            master_field: self.master_field,
            at: self.body,
        }
    }
}

/// Iterates over the field-value pairs of an entry.
pub struct Fields<'a> {
    listpack: &'a Listpack,
    left: usize,
    master_field: Option<Cursor>,
    at: Cursor,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Element<'a>, Element<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let field = match &mut self.master_field {
            Some(at) => {
                let field = *at;
                *at = next(self.listpack, field);
                field
            }
            None => {
                let field = self.at;
                self.at = next(self.listpack, field);
                field
            }
        };
        let value = self.at;
        self.at = next(self.listpack, value);
        Some((self.listpack.at(field), self.listpack.at(value)))
    }
}

// ---- changing

/// Creates a node with one entry. The id of this entry becomes the master id.
pub(super) fn begin<'a>(parts: impl Parts<'a>) -> Listpack {
    let fields = parts.len() / 2;
    let mut listpack = Listpack::new();
    listpack.append(|appender| {
        // The master entry: one live entry, none deleted, the field names, and the final 0.
        appender.push_int(1);
        appender.push_int(0);
        appender.push_int(fields as i64);
        for field in parts.clone().step_by(2) {
            appender.push(field);
        }
        appender.push_int(0);
    });
    append_entry(&mut listpack, (0, 0), parts, SAME_FIELDS);
    listpack
}

/// Appends an entry, if the node has room. Returns whether it had room. The id must be greater than
/// all ids in the node.
#[inline]
pub(super) fn append<'a>(
    listpack: &mut Shareable<Listpack>,
    master_id: Id,
    id: Id,
    parts: impl Parts<'a>,
    limits: Limits,
) -> bool {
    let more: usize = parts.clone().map(<[u8]>::len).sum();
    if listpack.bytes().saturating_add(more) >= limits.bytes_max() {
        return false;
    }
    let master = master_of(listpack);
    if limits.node_entries > 0 && master.live + master.deleted >= limits.node_entries as u64 {
        return false;
    }

    let listpack = listpack.edit();
    let same = has_fields(listpack, &master, parts.clone());
    let live = first(listpack);
    listpack.replace_int(live, master.live as i64 + 1);
    append_entry(listpack, id.delta(master_id), parts, if same { SAME_FIELDS } else { 0 });
    true
}

/// Whether the fields in `parts` equal the fields of the master entry, in the same order.
fn has_fields<'a>(listpack: &Listpack, master: &MasterEntry, parts: impl Parts<'a>) -> bool {
    if master.fields != parts.len() / 2 {
        return false;
    }
    let master_fields = listpack.iter_from(master.first_field);
    parts.step_by(2).zip(master_fields).all(|(field, master_field)| match master_field {
        Element::Bytes(bytes) => bytes == field,
        Element::Int(_) | Element::Blob(_) => master_field.eq_bytes(field),
    })
}

fn append_entry<'a>(
    listpack: &mut Listpack,
    (ms, seq): (i64, i64),
    parts: impl Parts<'a>,
    flags: i64,
) {
    let fields = parts.len() / 2;
    listpack.append(|appender| {
        appender.push_int(flags);
        appender.push_int(ms);
        appender.push_int(seq);
        if flags & SAME_FIELDS != 0 {
            for value in parts.clone().skip(1).step_by(2) {
                appender.push(value);
            }
            appender.push_int((HEAD_ELEMENTS + fields) as i64);
        } else {
            appender.push_int(fields as i64);
            for part in parts.clone() {
                appender.push(part);
            }
            appender.push_int((HEAD_ELEMENTS + 1 + 2 * fields) as i64);
        }
    });
}

fn set_counts(listpack: &mut Listpack, live: u64, deleted: u64) {
    let at = first(listpack);
    listpack.replace_int(at, live as i64);
    let at = next(listpack, at);
    listpack.replace_int(at, deleted as i64);
}

/// Marks an entry as removed. Returns whether the entry existed. The caller must drop a node in
/// which all entries are removed.
pub(super) fn remove(listpack: &mut Listpack, master_id: Id, id: Id) -> bool {
    let node = Node { master: master_id, listpack };
    let mut walk = node.walk();
    let found = loop {
        match walk.next_raw_entry() {
            Some(raw_entry) if raw_entry.is_deleted() || raw_entry.id < id => {}
            Some(raw_entry) if raw_entry.id == id => break raw_entry,
            _ => return false,
        }
    };

    let master = walk.master;
    listpack.replace_int(found.at, found.flags | DELETED);
    set_counts(listpack, master.live - 1, master.deleted + 1);
    true
}

/// Marks entries as removed, starting with the first entry. `should_remove` gets the id of the next
/// entry and the number of entries marked so far. It returns whether to mark the entry, or `None`
/// to stop. Returns the number of marked entries.
pub(super) fn remove_some(
    listpack: &mut Listpack,
    master_id: Id,
    mut should_remove: impl FnMut(Id, u64) -> Option<bool>,
) -> u64 {
    let Walk { master, mut at, .. } = Node { master: master_id, listpack }.walk();
    let mut removed = 0;
    while let Some(here) = at {
        let raw_entry = Node { master: master_id, listpack }.raw_entry(here, master.fields);
        if !raw_entry.is_deleted() {
            let Some(should_remove) = should_remove(raw_entry.id, removed) else { break };
            if should_remove {
                listpack.replace_int(raw_entry.at, raw_entry.flags | DELETED);
                removed += 1;
            }
        }
        // The change may have moved the end of the entry.
        let raw_entry = Node { master: master_id, listpack }.raw_entry(here, master.fields);
        at = raw_entry.end(listpack).next(listpack);
    }
    set_counts(listpack, master.live - removed, master.deleted + removed);
    removed
}

// ---- checking

/// Validates a listpack as a node that comes after the entry `before`. All entries must be
/// complete and have a field, the ids must ascend from 0-1, and the counters must be correct.
/// (Redis: streamValidateListpackIntegrity, which does not check the ids.) Removed entries may have
/// any id, because XSETID can lower the last id. Returns the number of entries that are not
/// removed.
pub(super) fn check(listpack: &Listpack, master_id: Id, before: Option<Id>) -> Option<u64> {
    let mut elements = listpack.iter();
    let mut count = || u64::try_from(elements.next()?.as_int()?).ok();
    let live = count()?;
    let deleted = count()?;
    let fields = count()?;
    for _ in 0..fields {
        elements.next()?;
    }
    if elements.next()?.as_int()? != 0 {
        return None;
    }

    let mut seen = 0u64;
    let mut seen_deleted = 0u64;
    let mut last = before.unwrap_or(Id::MIN);
    while let Some(flags) = elements.next() {
        let flags = flags.as_int()?;
        let ms = elements.next()?.as_int()?;
        let seq = elements.next()?.as_int()?;
        let id = master_id.plus(ms, seq);
        if flags & DELETED == 0 {
            if id < master_id || id <= last {
                return None;
            }
            last = id;
        }

        let (fields, body_elements) = if flags & SAME_FIELDS != 0 {
            (fields, fields)
        } else {
            let fields = u64::try_from(elements.next()?.as_int()?).ok()?;
            (fields, fields.checked_mul(2)?.checked_add(1)?)
        };
        let values = if flags & SAME_FIELDS != 0 { fields } else { body_elements - 1 };
        for _ in 0..values {
            elements.next()?;
        }

        let size = u64::try_from(elements.next()?.as_int()?).ok()?;
        if fields == 0 || size != body_elements.checked_add(HEAD_ELEMENTS as u64)? {
            return None;
        }
        seen += 1;
        seen_deleted += u64::from(flags & DELETED != 0);
    }

    let is_consistent = seen > 0 && live.checked_add(deleted)? == seen && seen_deleted == deleted;
    is_consistent.then_some(live)
}
