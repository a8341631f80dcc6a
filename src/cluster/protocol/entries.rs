//! What a primary writes to the log besides the changes of keys: the mark of its term, the records
//! of the slot map, and keys that are leaving. So each replica has them in order with the keys. An
//! entry is the argument of a PING, which Redis ignores in a replication stream and in an
//! append-only file. A snapshot has the entries that still matter.

use base::bounds::Bounds;
use base::slots::{Slot, SlotSet};
use base::{bounds, format};
use consensus::shard::{Position, Term};
use consensus::slot_map::{Keys, Kind, Record};
use serde::{Deserialize, Serialize};

use crate::protocol::slot_states::{SlotEntry, to_set};
use crate::protocol::{Import, KeyNames, Leaving, NodeId, Nodes, ShardId, SlotStates};

/// The beginning of an entry's text.
const PREFIX: &[u8] = b"shard-entry ";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// Begins a term in a shard with members. `offset` is 0, except in a snapshot.
    Mark {
        term: Term<NodeId>,
        #[serde(deserialize_with = "bounds::counter")]
        offset: u64,
    },
    /// The writer has left the shard of the last mark. What follows is not the log of that shard.
    Left {},
    /// Replaces the records of some slots (`slot_map/`).
    Slots(SlotEntry),
    /// Replaces the leaving keys of a slot (`leaving.rs`).
    Leaving { slot: Slot, batch: u64, target: NodeId, keys: KeyNames },
    /// Replaces the list of atomic migrations to the shard, which replicas show.
    Imports { imports: Vec<Import> },
}

/// An entry, and the shard whose log has it.
#[derive(Serialize, Deserialize)]
struct Logged<E> {
    shard: ShardId,
    entry: E,
}

/// Where an entry comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntrySource {
    /// The data files of this node.
    Files,
    Primary,
}

/// The last mark in the log.
#[derive(Clone, Copy, Debug)]
struct Mark {
    shard: ShardId,
    term: Term<NodeId>,
    /// The data has at least this offset. The log may be shorter: a node starts with an empty log
    /// if its files cannot continue the replication history.
    offset: u64,
    /// Whether [`Entry::Left`] follows the mark.
    is_left: bool,
}

/// The state of the entries in this node's log.
#[derive(Debug, Default)]
pub struct Entries {
    mark: Option<Mark>,
    /// Entries of this primary that the event loop has not taken yet.
    queued: Vec<Entry>,
    /// How often the event loop has taken entries.
    taken: u64,
}

/// Whether the argument of a PING is an entry.
pub fn is_entry(text: &[u8]) -> bool {
    text.starts_with(PREFIX)
}

/// The slots whose keys in a snapshot were visible to clients. All other keys were hidden.
pub struct SnapshotSlots {
    /// The shard has all keys of these slots.
    pub whole: SlotSet,
    /// The keys of these slots were moving one by one, so another shard may have some of them.
    pub open: SlotSet,
}

impl SnapshotSlots {
    /// Reads an entry of a snapshot. Returns `None` if the entry says nothing about any slot.
    pub fn parse(text: &[u8]) -> Result<Option<SnapshotSlots>, format::Error> {
        let (shard, entry) = Entry::parse(text, EntrySource::Files, 0)?;
        let Entry::Slots(SlotEntry { records, .. }) = entry else { return Ok(None) };
        if records.iter().all(|(_, record)| *record == Record::EMPTY) {
            return Ok(None);
        }
        let is_taken = |record: &Record<ShardId>| {
            record.stamp().is_some()
                && record.version.is_some_and(|it| it.owner == shard && it.kind == Kind::Take)
        };
        let whole = records.select(|it| is_taken(it) && it.migrating_to().is_none());
        let open = records.select(|it| {
            is_taken(it) && it.migrating_to().is_some() || matches!(it.keys, Keys::Importing { .. })
        });
        Ok(Some(SnapshotSlots { whole: to_set(&whole), open: to_set(&open) }))
    }
}

impl Entries {
    /// The position of this node's data, if its log ends at `log_end`.
    pub(super) fn position_at(
        &self,
        log_end: Option<u64>,
        nodes: &Nodes,
    ) -> Option<Position<NodeId>> {
        Some(match (self.mark, log_end?) {
            (None, offset) => Position { term: None, offset },
            (Some(mark), _) if mark.is_left || mark.shard != nodes.me().shard => {
                Position { term: None, offset: 0 }
            }
            (Some(mark), end) => Position { term: Some(mark.term), offset: end.max(mark.offset) },
        })
    }

    /// The shard of the last mark in the log. Only a shard with members writes marks.
    pub(super) fn shard_of_log(&self) -> Option<ShardId> {
        self.mark.map(|mark| mark.shard)
    }

    /// Whether this primary is outside the shard of its last mark, and the log does not say so.
    pub(super) fn has_mark_of_other_shard(&self, nodes: &Nodes) -> bool {
        let is_of_other_shard = |mark: Mark| !mark.is_left && mark.shard != nodes.me().shard;
        self.mark.is_some_and(is_of_other_shard) && nodes.me().is_primary()
    }

    /// Notes that the rest of the log does not belong to the shard of the last mark.
    pub(super) fn note_left_shard(&mut self) {
        self.mark.iter_mut().for_each(|mark| mark.is_left = true);
    }

    pub(super) fn queue_entry(&mut self, entry: Entry) {
        self.queued.push(entry);
    }

    /// The data files have the log up to `offset`, although the log may begin anew.
    pub fn note_loaded_offset(&mut self, offset: u64) {
        self.mark.iter_mut().for_each(|mark| mark.offset = mark.offset.max(offset));
    }

    /// Queues the mark of this primary's term. The entries of former terms are dropped.
    pub(super) fn begin_term(&mut self, shard: ShardId, term: Term<NodeId>) {
        self.set_mark(shard, term, 0);
        self.queued = vec![Entry::Mark { term, offset: 0 }];
    }

    pub(super) fn set_mark(&mut self, shard: ShardId, term: Term<NodeId>, offset: u64) {
        self.mark = Some(Mark { shard, term, offset, is_left: false });
    }

    pub(super) fn drop_mark(&mut self) {
        self.mark = None;
    }

    /// The term of the last mark.
    pub(super) fn term(&self) -> Option<Term<NodeId>> {
        self.mark.map(|mark| mark.term)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// How often entries were taken.
    pub(super) fn taken(&self) -> u64 {
        self.taken
    }

    pub(super) fn take(&mut self) -> Vec<Entry> {
        self.taken += 1;
        std::mem::take(&mut self.queued)
    }

    /// The texts for a snapshot of a log that ends at `log_end`.
    pub(super) fn snapshot(
        &self,
        log_end: u64,
        slot_states: &SlotStates,
        leaving: &Leaving,
    ) -> Vec<Vec<u8>> {
        let mut texts = Vec::new();
        if let Some(Mark { shard, term, offset, is_left }) = self.mark {
            texts.push(Entry::Mark { term, offset: offset.max(log_end) }.to_text(shard));
            texts.extend(is_left.then(|| Entry::Left {}.to_text(shard)));
        }
        let (shard, records) = slot_states.snapshot();
        let imports = Entry::Imports { imports: slot_states.imports().to_vec() };
        let entries = [Entry::Slots(records), imports].into_iter().chain(leaving.entries());
        texts.extend(entries.map(|entry| entry.to_text(shard)));
        texts
    }
}

impl Entry {
    /// The argument of the PING for this entry in the log of `shard`.
    pub(super) fn to_text(&self, shard: ShardId) -> Vec<u8> {
        [PREFIX, &format::encode(&Logged { shard, entry: self })].concat()
    }

    /// The reverse of [`Entry::to_text`].
    pub(super) fn parse(
        text: &[u8],
        origin: EntrySource,
        unix_ms: u64,
    ) -> Result<(ShardId, Entry), format::Error> {
        let text = text.strip_prefix(PREFIX).unwrap_or_default();
        let bounds = if origin == EntrySource::Files { Bounds::OWN } else { Bounds::at(unix_ms) };
        format::decode_within(text, bounds).map(|(Logged { shard, entry }, _)| (shard, entry))
    }
}
