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
//! The last element of an entry is the number of the entry's other elements. So entries can also be
//! read backwards. The master entry ends with 0, which stops a backward read. A removed entry stays
//! in the listpack and is only marked as removed.
//!
//! Used only by `stream::Log`. Reading does not check the listpack of a [`Node`]: either this code
//! has created it, or [`check`] has validated it.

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

/// The limits up to which entries are added to the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most bytes (stream-node-max-bytes), or 0 for no limit.
    pub node_bytes: usize,
    /// The most entries, including removed entries (stream-node-max-entries), or 0 for no limit.
    pub node_entries: usize,
}

impl Limits {
    /// The greatest effective limit in bytes (Redis: STREAM_LISTPACK_MAX_SIZE).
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
pub(super) struct Master {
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
fn master_of(listpack: &Listpack) -> Master {
    let live = first(listpack);
    let deleted = next(listpack, live);
    let fields = next(listpack, deleted);
    Master {
        live: int_at(listpack, live) as u64,
        deleted: int_at(listpack, deleted) as u64,
        fields: int_at(listpack, fields) as usize,
        first_field: next(listpack, fields),
    }
}

/// The position of an entry in its node.
#[derive(Clone, Copy)]
struct Slot {
    /// The cursor of the flags.
    at: Cursor,
    flags: i64,
    id: Id,
    fields: usize,
    /// The first field or value, or the entry's last element if there are no fields.
    body: Cursor,
}

impl Slot {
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
    fn slot(&self, at: Cursor, master_fields: usize) -> Slot {
        let listpack = self.listpack;
        let flags = int_at(listpack, at);
        let ms = next(listpack, at);
        let seq = next(listpack, ms);
        let id = self.master.plus(int_at(listpack, ms), int_at(listpack, seq));
        let behind = next(listpack, seq);
        if flags & SAME_FIELDS != 0 {
            return Slot { at, flags, id, fields: master_fields, body: behind };
        }
        let fields = int_at(listpack, behind) as usize;
        Slot { at, flags, id, fields, body: next(listpack, behind) }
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
    pub(super) fn counts(&self) -> Master {
        master_of(self.listpack)
    }

    /// Returns the id of the last entry, even if it is removed.
    pub(super) fn last_id(&self) -> Option<Id> {
        let at = self.start_of(self.listpack.last()?)?;
        Some(self.slot(at, self.counts().fields).id)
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
    master: Master,
    at: Option<Cursor>,
}

impl<'a> Walk<'a> {
    /// Returns the next entry, even if it is removed.
    #[inline]
    fn next_slot(&mut self) -> Option<Slot> {
        let slot = self.node.slot(self.at?, self.master.fields);
        self.at = slot.end(self.node.listpack).next(self.node.listpack);
        Some(slot)
    }

    /// Returns the next entry that is not removed and whose id is at least `start`.
    #[inline]
    pub(super) fn next_from(&mut self, start: Id) -> Option<Entry<'a>> {
        loop {
            let slot = self.next_slot()?;
            if slot.id >= start && !slot.is_deleted() {
                return Some(Entry::new(self.node, &self.master, slot));
            }
        }
    }
}

/// Iterates over the entries of a node in reverse order. Skips removed entries.
pub(super) struct WalkBack<'a> {
    node: Node<'a>,
    master: Master,
    at: Option<Cursor>,
}

impl<'a> WalkBack<'a> {
    /// Returns the next entry that is not removed and whose id is at most `end`.
    pub(super) fn next_upto(&mut self, end: Id) -> Option<Entry<'a>> {
        loop {
            let slot = self.node.slot(self.at?, self.master.fields);
            self.at = self.node.start_of(prev(self.node.listpack, slot.at));
            if slot.id <= end && !slot.is_deleted() {
                return Some(Entry::new(self.node, &self.master, slot));
            }
        }
    }
}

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
    fn new(node: Node<'a>, master: &Master, slot: Slot) -> Self {
        Entry {
            id: slot.id,
            listpack: node.listpack,
            fields: slot.fields,
            master_field: slot.same_fields().then_some(master.first_field),
            body: slot.body,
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
    listpack.append(|to| {
        to.push_int(1);
        to.push_int(0);
        to.push_int(fields as i64);
        parts.clone().step_by(2).for_each(|field| to.push(field));
        to.push_int(0);
    });
    append_slot(&mut listpack, (0, 0), parts, SAME_FIELDS);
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
    append_slot(listpack, id.delta(master_id), parts, if same { SAME_FIELDS } else { 0 });
    true
}

/// Whether the fields in `parts` equal the fields of the master entry, in the same order.
fn has_fields<'a>(listpack: &Listpack, master: &Master, parts: impl Parts<'a>) -> bool {
    if master.fields != parts.len() / 2 {
        return false;
    }
    let theirs = listpack.iter_from(master.first_field);
    parts.step_by(2).zip(theirs).all(|(mine, theirs)| match theirs {
        Element::Bytes(bytes) => bytes == mine,
        Element::Int(_) | Element::Blob(_) => theirs.eq_bytes(mine),
    })
}

fn append_slot<'a>(
    listpack: &mut Listpack,
    (ms, seq): (i64, i64),
    parts: impl Parts<'a>,
    flags: i64,
) {
    let fields = parts.len() / 2;
    listpack.append(|to| {
        to.push_int(flags);
        to.push_int(ms);
        to.push_int(seq);
        if flags & SAME_FIELDS != 0 {
            parts.clone().skip(1).step_by(2).for_each(|value| to.push(value));
            to.push_int((HEAD_ELEMENTS + fields) as i64);
        } else {
            to.push_int(fields as i64);
            parts.clone().for_each(|part| to.push(part));
            to.push_int((HEAD_ELEMENTS + 1 + 2 * fields) as i64);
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
        match walk.next_slot() {
            Some(slot) if slot.is_deleted() || slot.id < id => {}
            Some(slot) if slot.id == id => break slot,
            _ => return false,
        }
    };
    let master = walk.master;
    listpack.replace_int(found.at, found.flags | DELETED);
    set_counts(listpack, master.live - 1, master.deleted + 1);
    true
}

/// Marks entries as removed, starting with the first entry. `goes` gets the id of the next entry
/// and the number of entries marked so far. It returns whether to mark the entry, or `None` to
/// stop. Returns the number of marked entries.
pub(super) fn remove_some(
    listpack: &mut Listpack,
    master_id: Id,
    mut goes: impl FnMut(Id, u64) -> Option<bool>,
) -> u64 {
    let Walk { master, mut at, .. } = Node { master: master_id, listpack }.walk();
    let mut removed = 0;
    while let Some(here) = at {
        let slot = Node { master: master_id, listpack }.slot(here, master.fields);
        if !slot.is_deleted() {
            let Some(goes) = goes(slot.id, removed) else { break };
            if goes {
                listpack.replace_int(slot.at, slot.flags | DELETED);
                removed += 1;
            }
        }
        // The change may have moved the end of the entry.
        let slot = Node { master: master_id, listpack }.slot(here, master.fields);
        at = slot.end(listpack).next(listpack);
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
    let (live, deleted, fields) = (count()?, count()?, count()?);
    for _ in 0..fields {
        elements.next()?;
    }
    if elements.next()?.as_int()? != 0 {
        return None;
    }
    let (mut seen, mut seen_deleted, mut last) = (0u64, 0u64, before.unwrap_or(Id::MIN));
    while let Some(flags) = elements.next() {
        let flags = flags.as_int()?;
        let (ms, seq) = (elements.next()?.as_int()?, elements.next()?.as_int()?);
        let id = master_id.plus(ms, seq);
        if flags & DELETED == 0 {
            if id < master_id || id <= last {
                return None;
            }
            last = id;
        }
        let (fields, skipped) = if flags & SAME_FIELDS != 0 {
            (fields, fields)
        } else {
            let fields = u64::try_from(elements.next()?.as_int()?).ok()?;
            (fields, fields.checked_mul(2)?.checked_add(1)?)
        };
        let values = if flags & SAME_FIELDS != 0 { fields } else { skipped - 1 };
        for _ in 0..values {
            elements.next()?;
        }
        let size = u64::try_from(elements.next()?.as_int()?).ok()?;
        if fields == 0 || size != skipped.checked_add(HEAD_ELEMENTS as u64)? {
            return None;
        }
        seen += 1;
        seen_deleted += u64::from(flags & DELETED != 0);
    }
    let whole = seen > 0 && live.checked_add(deleted)? == seen && seen_deleted == deleted;
    whole.then_some(live)
}
