//! What a primary writes to the log besides the changes of keys: the mark of its term, the records
//! of the slot map, and keys that are leaving. So each replica has them in order with the keys. An
//! entry is the argument of a PING, which Redis ignores in a replication stream and in an
//! append-only file. A snapshot has the entries that still matter.

use serde::{Deserialize, Serialize};

use super::leaving::{Batch, KeyNames};
use super::slot_states::{Import, SlotEntry};
use super::{Action, Cluster, Env, NodeId, ShardId, Todo};
use crate::base::bounds::Bounds;
use crate::base::{bounds, format};
use crate::keyspace::Slot;
use crate::shard::{Position, Term};

/// The beginning of an entry's text.
const PREFIX: &[u8] = b"shard-entry ";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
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
    /// The data has at least this offset. Files that cannot continue their history give a node an
    /// empty log.
    offset: u64,
    /// Whether [`Entry::Left`] follows the mark.
    is_left: bool,
}

/// The state of the entries in this node's log.
#[derive(Debug, Default)]
pub(super) struct Entries {
    mark: Option<Mark>,
    /// Entries of this primary that the event loop has not taken yet.
    queued: Vec<Entry>,
    /// How often the event loop has taken entries.
    taken: u64,
}

/// Waits for the commit of all changes so far. The offset is known when the log has them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Barrier(Option<u64>);

impl Barrier {
    pub(super) fn is_passed(self, cluster: &Cluster) -> bool {
        self.0.is_some_and(|offset| cluster.is_committed(offset))
    }
}

/// Whether the argument of a PING is an entry.
pub fn is_entry(text: &[u8]) -> bool {
    text.starts_with(PREFIX)
}

impl Cluster {
    /// The position of this node's data, if its log ends at `log_end`.
    pub(super) fn position_at(&self, log_end: Option<u64>) -> Option<Position<NodeId>> {
        Some(match (self.entries.mark, log_end?) {
            (None, offset) => Position { term: None, offset },
            (Some(mark), _) if mark.is_left || mark.shard != self.me().shard => {
                Position { term: None, offset: 0 }
            }
            (Some(mark), end) => Position { term: Some(mark.term), offset: end.max(mark.offset) },
        })
    }

    /// The shard of the last mark in the log. Only a shard with members writes marks.
    pub(super) fn shard_of_log(&self) -> Option<ShardId> {
        self.entries.mark.map(|mark| mark.shard)
    }

    // ---- on a primary

    /// Queues the mark of this primary's term.
    pub fn begin_term(&mut self) {
        if !self.shard.is_primary() {
            return;
        }
        let Some(term) = self.shard.term() else { return };
        self.entries.mark = Some(Mark { shard: self.me().shard, term, offset: 0, is_left: false });
        self.entries.queued = vec![Entry::Mark { term, offset: 0 }];
        self.slot_states.step_down();
        self.run.rollbacks = Default::default();
        self.leaving.values_mut().for_each(Batch::abandon);
        self.restart_manual_failover();
        self.mark(Todo::SHARD | Todo::SLOTS);
    }

    /// Whether this primary is outside the shard of its last mark, and the log does not say so.
    pub(super) fn has_foreign_mark(&self) -> bool {
        let is_foreign = |mark: Mark| !mark.is_left && mark.shard != self.me().shard;
        self.entries.mark.is_some_and(is_foreign) && self.me().is_primary()
    }

    /// Logs that this node has left the shard of its last mark and deleted its keys. If the node
    /// returns to that shard, its offset must not count in an election. A node that still has the
    /// keys keeps its position, because an operator may bring back a lost nodes.conf.
    pub(super) fn log_left_shard(&mut self, env: Env) {
        let has_own_log = !env.copied.is_loading && !env.copied.is_copy;
        if self.has_foreign_mark() && has_own_log && env.keys.is_empty() {
            self.note_left_shard();
            self.queue_entry(Entry::Left {});
        }
    }

    pub(super) fn note_left_shard(&mut self) {
        self.entries.mark.iter_mut().for_each(|mark| mark.is_left = true);
    }

    pub(super) fn queue_entry(&mut self, entry: Entry) {
        self.entries.queued.push(entry);
    }

    #[inline]
    pub fn has_entries(&self) -> bool {
        !self.entries.queued.is_empty() || self.slot_states.has_entries()
    }

    /// Returns the entries that the caller must append to the log, in one unit.
    pub fn take_entries(&mut self) -> Vec<Vec<u8>> {
        if self.has_final_offset() {
            return Vec::new();
        }
        let queued = std::mem::take(&mut self.entries.queued);
        let has_mark = self.entries.mark.map(|mark| mark.term) == self.shard.term();
        if !self.me().is_primary() || self.has_members() && !(self.shard.is_primary() && has_mark) {
            // The next term begins with the records of all slots.
            self.slot_states.step_down();
            return Vec::new();
        }
        let entries =
            queued.into_iter().chain(self.slot_states.take_entries().into_iter().map(Entry::Slots));
        self.entries.taken += 1;
        // The next turn learns where the entries end.
        self.mark(Todo::SLOTS);
        entries.map(|entry| entry_text(self.me().shard, &entry)).collect()
    }

    /// A number that changes when requests that wait for this shard should try again.
    pub fn progress(&self) -> u64 {
        self.run.ticks + self.entries.taken + self.slots_version()
    }

    /// Whether every later primary of the shard will have the log up to `offset`. Without members,
    /// nothing waits for that.
    pub fn is_committed(&self, offset: u64) -> bool {
        !self.has_members() || self.committed_offset() >= Some(offset)
    }

    /// The commit point of a shard with members, if this primary has committed its mark.
    pub fn committed_offset(&self) -> Option<u64> {
        if self.shard.has_committed_mark() { self.shard.commit_offset() } else { None }
    }

    /// Whether the log is committed as far as it was at the first call with this `barrier`.
    pub(super) fn has_passed(&mut self, barrier: &mut Barrier, env: Env) -> bool {
        if barrier.0.is_none() && !self.has_entries() {
            barrier.0 = env.copied.log_end;
            self.actions.extend(self.has_members().then_some(Action::RequestAcks));
        }
        !self.has_members() || barrier.is_passed(self) && self.has_lease(env.boot_ms)
    }

    // ---- snapshots, and the log of the primary

    /// The entries for a snapshot of a log that ends at `log_end`.
    pub fn snapshot_entries(&self, log_end: u64) -> Vec<Vec<u8>> {
        let mut texts = Vec::new();
        if let Some(Mark { shard, term, offset, is_left }) = self.entries.mark {
            texts.push(entry_text(shard, &Entry::Mark { term, offset: offset.max(log_end) }));
            texts.extend(is_left.then(|| entry_text(shard, &Entry::Left {})));
        }
        let (shard, records) = self.slot_states.snapshot();
        let imports = Entry::Imports { imports: self.imports().to_vec() };
        let leaving = self.leaving.iter().map(|(&slot, batch)| batch.entry(slot));
        let entries = [Entry::Slots(records), imports].into_iter().chain(leaving);
        texts.extend(entries.map(|entry| entry_text(shard, &entry)));
        texts
    }

    /// Call this when the keys are removed for a full synchronization, or replaced by a snapshot.
    pub fn clear_entries(&mut self) {
        self.entries.mark = None;
        self.leaving.clear();
        self.slot_states.on_log_dropped();
        self.mark(Todo::SLOTS);
    }

    /// Call this when a snapshot of the primary has replaced the keys.
    pub fn replace_entries(&mut self, entries: &[Box<[u8]>], now_ms: u64) {
        self.clear_entries();
        entries.iter().for_each(|text| self.apply_entry(text, EntrySource::Primary, now_ms));
        self.update_slots();
    }

    /// Applies the entries of a snapshot among the data files of this node.
    pub fn load_entries(&mut self, entries: &[Box<[u8]>]) {
        entries.iter().for_each(|text| self.apply_entry(text, EntrySource::Files, 0));
    }

    /// The data files have the log up to `offset`, although the log may begin anew.
    pub fn note_loaded_offset(&mut self, offset: u64) {
        self.entries.mark.iter_mut().for_each(|mark| mark.offset = mark.offset.max(offset));
    }

    pub fn apply_entry(&mut self, text: &[u8], origin: EntrySource, now_ms: u64) {
        let text = text.strip_prefix(PREFIX).unwrap_or_default();
        let bounds = if origin == EntrySource::Files { Bounds::OWN } else { Bounds::at(now_ms) };
        match format::decode_within(text, bounds) {
            Ok((Logged { shard, entry }, _)) => self.apply(shard, entry, origin),
            Err(error) => log::warn!("Ignoring an entry of the shard's log: {error}"),
        }
    }

    fn apply(&mut self, shard: ShardId, entry: Entry, origin: EntrySource) {
        match entry {
            Entry::Mark { term, offset } => {
                self.entries.mark = Some(Mark { shard, term, offset, is_left: false });
            }
            Entry::Left {} => self.note_left_shard(),
            Entry::Leaving { slot, batch, target, keys } => {
                self.set_leaving(slot, Batch::new(batch, target, keys));
            }
            Entry::Slots(records) => {
                if origin == EntrySource::Primary {
                    self.slot_states.drop_reopened();
                }
                self.slot_states.on_entry(shard, records);
                self.update_slots();
            }
            // An import does not survive a restart.
            Entry::Imports { .. } if origin == EntrySource::Files => {}
            Entry::Imports { imports } => self.follow_imports(imports),
        }
    }
}

/// The argument of the PING for an entry in the log of `shard`.
fn entry_text(shard: ShardId, entry: &Entry) -> Vec<u8> {
    [PREFIX, &format::encode(&Logged { shard, entry })].concat()
}
