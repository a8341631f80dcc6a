//! Streams: their entries, the counters of added and deleted entries, consumer groups, and the
//! state of idempotent XADD. Callers pass in the time and the limits.

mod group;
mod idempotency;
mod references;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use base::alloc::{self, Mover};
pub use group::{Consumer, ConsumerGroup, ConsumerId, NEVER, PendingEntry};
pub use idempotency::{Idempotency, IdempotencyWindow, MessageKey, content_id};
pub use references::{Acknowledged, ReferencePolicy, TrimOutcome};

use crate::data::listpack::Listpack;
use crate::data::stream::IdMap;
pub use crate::data::stream::{Entry, Id, Invalid, Keep, Limits, Parts, StreamLog, Trim};

impl Limits {
    #[cfg(test)]
    pub const DEFAULT: Limits = Limits { node_bytes: 4096, node_entries: 100 };
}

/// The maximum of the entry and delivery counters. They are replicated as command arguments, and
/// commands accept no greater number.
pub const COUNT_MAX: u64 = i64::MAX as u64;

/// [`Stream::relocate`] sets this cursor bit after it has visited all nodes. The other bits then
/// select a group (from bit 32 up) and a chunk of its pending entries (the low 32 bits).
const IN_GROUPS: u64 = 1 << 63;

/// The metadata of a stream that XINFO STREAM reports and RDB files store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamCounters {
    pub length: u64,
    /// The id of the first entry, or 0-0 if the stream is empty.
    pub first_id: Id,
    /// The greatest id that any entry has had.
    pub last_id: Id,
    /// The greatest id that XDEL has deleted. At most `last_id`.
    pub max_deleted_id: Id,
    /// The number of entries that were ever added. From `length` to [`COUNT_MAX`].
    pub entries_added: u64,
}

impl StreamCounters {
    /// Whether an entry with an id of at least `start` may be missing, because it was deleted.
    /// Ignores deleted entries before the first remaining entry (Redis: streamRangeHasTombstones).
    pub fn has_deleted_from(&self, start: Id) -> bool {
        self.length > 0
            && self.max_deleted_id != Id::MIN
            && self.first_id <= self.max_deleted_id
            && start <= self.max_deleted_id
    }

    /// Returns the number of entries that were ever added up to `id`. Returns `None` if it cannot
    /// be computed (Redis: streamEstimateDistanceFromFirstEverEntry).
    pub fn read_upto(&self, id: Id) -> Option<i64> {
        let added = self.entries_added as i64;
        if added == 0 {
            return Some(0);
        }
        if id == self.last_id || (self.length == 0 && id < self.last_id) {
            return Some(added);
        }

        let has_no_gaps = self.max_deleted_id == Id::MIN || self.max_deleted_id < self.first_id;
        if id > self.last_id || !has_no_gaps || id > self.first_id {
            return None;
        }
        let before = added - self.length as i64;
        Some(before.saturating_add(i64::from(id == self.first_id)))
    }
}

/// The requested id of a new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: the current time. If the clock is not ahead of the last id, the last id is incremented
    /// instead.
    Auto,
    /// `ms-*`: the next sequence number for this time.
    At(u64),
    Given(Id),
}

/// A stream.
///
/// Invariant: no entry has an id greater than `counters.last_id`. `counters.length` is the number
/// of entries.
#[derive(Clone, Default)]
pub struct Stream {
    /// The entries.
    log: StreamLog,
    counters: StreamCounters,
    groups: BTreeMap<Box<[u8]>, ConsumerGroup>,
    /// The state of idempotent XADD (`idempotency.rs`): its *records* of recent messages, and the
    /// *window* that limits their age and number. `None` while the stream uses the configured
    /// default window and has never had a record.
    idempotency: Option<Box<Idempotency>>,
}

impl Stream {
    pub fn new() -> Self {
        Stream::default()
    }

    // ---- reading

    #[inline]
    pub fn log(&self) -> &StreamLog {
        &self.log
    }

    #[inline]
    pub fn counters(&self) -> &StreamCounters {
        &self.counters
    }

    #[inline]
    pub fn len(&self) -> u64 {
        self.counters.length
    }

    /// Whether the stream has no entries. An empty stream keeps its key.
    pub fn is_empty(&self) -> bool {
        self.counters.length == 0
    }

    /// Returns the approximate heap memory in bytes, including the allocation of [`Stream`] itself.
    pub fn heap_bytes(&self) -> usize {
        let groups = self.groups.iter();
        let groups =
            groups.map(|(name, group)| alloc::usable_size(name.len()) + group.heap_bytes());
        alloc::usable_size(size_of::<Stream>())
            + self.log.heap_bytes()
            + group::btree_bytes::<(Box<[u8]>, ConsumerGroup)>(self.groups.len())
            + group::estimate_sum(groups)
            + self.idempotency().map_or(0, Idempotency::heap_bytes)
    }

    /// Returns the effort of freeing the stream. It is assumed that all groups have as many pending
    /// entries as the first group.
    pub fn free_effort(&self) -> usize {
        let pending = self.groups.values().next().map_or(0, |group| 1 + group.pending_len());
        let records = self.idempotency().map_or(0, Idempotency::records_len);
        self.log.node_count() + self.groups.len() * pending + records
    }

    /// Performs one step of defragmentation, on some nodes or on pending entries of one group. See
    /// [`ValueMut::relocate`](super::ValueMut::relocate).
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        if cursor & IN_GROUPS == 0 {
            let next = self.log.relocate(cursor, mover);
            return if next == 0 { IN_GROUPS } else { next };
        }

        let group_index = (cursor & !IN_GROUPS) >> 32;
        let chunk = cursor & u64::from(u32::MAX);
        let Some(group) = self.groups.values_mut().nth(group_index as usize) else { return 0 };
        match group.relocate(chunk, mover) {
            0 => IN_GROUPS | ((group_index + 1) << 32),
            next => IN_GROUPS | (group_index << 32) | next,
        }
    }

    /// Creates a copy-on-write clone that shares the entries, the pending entries and the
    /// idempotent IDs. A change of either stream copies only the parts that it changes.
    pub fn share(&mut self) -> Stream {
        Stream {
            log: self.log.share(),
            counters: self.counters,
            groups: self
                .groups
                .iter_mut()
                .map(|(name, group)| (name.clone(), group.share()))
                .collect(),
            idempotency: self.idempotency.as_mut().map(|state| Box::new(state.share())),
        }
    }

    // ---- entries

    /// Returns the id of a new entry. Returns `None` if the requested id is not greater than the
    /// last id.
    pub fn new_id(&self, wanted: NewId, now_ms: u64) -> Option<Id> {
        let last = self.counters.last_id;
        let id = match wanted {
            NewId::Auto if now_ms > last.ms => Some(Id { ms: now_ms, seq: 0 }),
            NewId::Auto => last.next(),
            NewId::At(ms) if ms == last.ms => Some(Id { ms, seq: last.seq.checked_add(1)? }),
            NewId::At(ms) => Some(Id { ms, seq: 0 }),
            NewId::Given(id) => Some(id),
        };
        id.filter(|&id| id > last)
    }

    /// Appends an entry with an id from [`Stream::new_id`]. The entry must have at least one field,
    /// and all its fields together must have at most [`Limits::NODE_BYTES_MAX`] bytes.
    #[inline]
    pub fn append<'a>(&mut self, id: Id, parts: impl Parts<'a>, limits: Limits) {
        debug_assert!(id > self.counters.last_id);
        self.log.append(id, parts, limits);
        self.counters.length += 1;
        self.counters.entries_added = COUNT_MAX.min(self.counters.entries_added + 1);
        self.counters.last_id = id;
        if self.counters.length == 1 {
            self.counters.first_id = id;
        }
    }

    /// Deletes the entries with these ids. Returns the number of deleted entries.
    pub fn remove(&mut self, ids: &[Id]) -> u64 {
        let mut removed = 0;
        let mut first_removed = false;
        for &id in ids {
            if self.log.remove(id) {
                removed += 1;
                self.counters.length -= 1;
                first_removed |= id == self.counters.first_id;
                self.counters.max_deleted_id = self.counters.max_deleted_id.max(id);
            }
        }

        if removed > 0 && (first_removed || self.counters.length == 0) {
            self.counters.first_id = self.log.first_id().unwrap_or(Id::MIN);
        }
        removed
    }

    /// Sets the last id, and the counters that are not `None` (XSETID). The last id must not be
    /// lower than the id of any entry.
    pub fn set_last_id(&mut self, id: Id, entries_added: Option<u64>, max_deleted: Option<Id>) {
        self.counters.last_id = id;
        self.counters.entries_added = entries_added.unwrap_or(self.counters.entries_added);
        self.counters.max_deleted_id = max_deleted.unwrap_or(self.counters.max_deleted_id);
    }

    // ---- groups

    pub fn groups_len(&self) -> usize {
        self.groups.len()
    }

    /// Returns the groups in the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = (&[u8], &ConsumerGroup)> {
        self.groups.iter().map(|(name, group)| (&name[..], group))
    }

    pub fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.groups.get(name)
    }

    /// Returns the group with this name for changes, together with the entries and the counters.
    pub fn group_mut(
        &mut self,
        name: &[u8],
    ) -> Option<(&mut ConsumerGroup, &StreamLog, &StreamCounters)> {
        let Stream { log, counters, groups, .. } = self;
        groups.get_mut(name).map(|group| (group, &*log, &*counters))
    }

    /// Adds a group. Returns false if a group with this name exists.
    pub fn create_group(&mut self, name: &[u8], group: ConsumerGroup) -> bool {
        let absent = !self.groups.contains_key(name);
        if absent {
            self.groups.insert(name.into(), group);
        }
        absent
    }

    /// Removes a group. Returns it inside a new stream, so that the caller can free it in the
    /// background.
    pub fn remove_group(&mut self, name: &[u8]) -> Option<Stream> {
        let removed = self.groups.remove_entry(name)?;
        Some(Stream { groups: BTreeMap::from([removed]), ..Stream::default() })
    }

    /// Whether a group has pending entries without a consumer (XNACK).
    pub fn has_released(&self) -> bool {
        self.groups.values().any(|group| group.released_len() > 0)
    }

    // ---- idempotent XADD. `configured` is the default window from the server configuration.

    pub fn idempotency(&self) -> Option<&Idempotency> {
        self.idempotency.as_deref()
    }

    /// Returns the state for changes. From now on, the stream has a window of its own.
    pub fn idempotency_mut(&mut self, configured: IdempotencyWindow) -> &mut Idempotency {
        self.idempotency.get_or_insert_with(|| Box::new(Idempotency::new(configured)))
    }

    pub fn window(&self, configured: IdempotencyWindow) -> IdempotencyWindow {
        self.idempotency().map_or(configured, Idempotency::window)
    }

    /// Replaces the idempotency state. A state equal to the default is not stored, so that the
    /// stream can still be saved in the format of Redis 7.2.
    pub fn set_idempotency(&mut self, state: Idempotency, configured: IdempotencyWindow) {
        self.idempotency =
            if state == Idempotency::new(configured) { None } else { Some(Box::new(state)) };
    }

    /// Changes the window, and removes all records. Returns them inside a new stream, so that the
    /// caller can free them in the background.
    pub fn set_window(
        &mut self,
        window: IdempotencyWindow,
        configured: IdempotencyWindow,
    ) -> Stream {
        let old = self.idempotency.take();
        let mut state = Idempotency::new(window);
        if let Some(old) = &old {
            state.added = old.added;
            state.duplicates = old.duplicates;
        }
        self.set_idempotency(state, configured);
        Stream { idempotency: old, ..Stream::default() }
    }

    /// Removes at most `max` records that have expired.
    pub fn expire_idempotent_ids(&mut self, now_ms: u64, max: usize) {
        if let Some(state) = &mut self.idempotency {
            state.expire(now_ms, max);
        }
    }
}

/// Builds a stream from a file.
#[derive(Default)]
pub struct StreamBuilder {
    stream: Stream,
    entries: u64,
}

impl StreamBuilder {
    pub fn push_node(&mut self, master: Id, listpack: Listpack) -> Result<(), Invalid> {
        self.entries += self.stream.log.push_node(master, listpack)?;
        Ok(())
    }

    /// Returns the id of the first entry so far, or 0-0 if there is none.
    pub fn first_id(&self) -> Id {
        self.stream.log.first_id().unwrap_or(Id::MIN)
    }

    /// Returns the stream, or an error if the length or the last ID in `counters` contradicts the
    /// entries. The other counters are silently corrected, because commands in Redis can leave them
    /// inconsistent.
    pub fn finish(self, counters: StreamCounters) -> Result<Stream, Invalid> {
        let last_id = self.stream.log.last_id();
        let fit = last_id.is_none_or(|last_id| last_id <= counters.last_id);
        if fit && counters.length == self.entries {
            let counters = StreamCounters {
                first_id: self.first_id(),
                max_deleted_id: counters.max_deleted_id.min(counters.last_id),
                entries_added: counters.entries_added.max(counters.length).min(COUNT_MAX),
                ..counters
            };
            Ok(Stream { counters, ..self.stream })
        } else {
            Err(Invalid)
        }
    }
}

/// Whether both streams have the same entries in the same nodes, the same counters, the same
/// groups and the same idempotent IDs.
impl PartialEq for Stream {
    fn eq(&self, other: &Self) -> bool {
        let nodes = |stream: &Stream| stream.log.node_count();
        self.counters == other.counters
            && self.groups == other.groups
            && self.idempotency == other.idempotency
            && nodes(self) == nodes(other)
            && self.log.nodes().zip(other.log.nodes()).all(|(mine, theirs)| {
                mine.master == theirs.master && mine.listpack == theirs.listpack
            })
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Stream({} entries, {} groups)", self.len(), self.groups_len())
    }
}
