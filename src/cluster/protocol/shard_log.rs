//! The cluster's side of the shard's log, which is the replication stream. A primary hands its
//! entries (`entries.rs`) to the event loop. Any other node applies those that it gets from its
//! primary or finds in its data files.

use consensus::slot_map::Slots;

use crate::protocol::entries::{EntrySource, ShardLogEntries, ShardLogEntry};
use crate::protocol::in_flight::InFlightBatch;
use crate::protocol::ownership::SlotContext;
use crate::protocol::slot_states::{SlotEntry, SlotRecords};
use crate::protocol::{Env, InFlightKeys, LogProgress, ShardId, SlotStates, Todo};

/// Moves entries between the log and the components whose state they describe.
pub struct ShardLog<'a> {
    pub(super) cx: SlotContext<'a>,
    pub(super) entries: &'a mut ShardLogEntries,
}

impl ShardLog<'_> {
    // ---- the log of a primary

    /// Logs that this node has left the shard of its last no-op entry and deleted its keys, so that
    /// its offset does not count in an election if it returns to that shard.
    ///
    /// A node that still has the keys keeps its position, because an operator may restore a lost
    /// nodes.conf.
    pub(super) fn log_left_shard(&mut self, env: Env) {
        let has_own_log = !env.copied.is_loading && !env.copied.is_copy;
        if self.entries.has_noop_of_other_shard(&self.cx.peers.nodes)
            && has_own_log
            && env.keys.is_empty()
        {
            self.entries.note_left_shard();
            self.entries.queue_entry(ShardLogEntry::Left {});
        }
    }

    /// Returns the entries that the caller must append to the log, all together as one atomic unit.
    /// The second result has the slot records in them.
    pub fn take_entries(&mut self) -> (Vec<Vec<u8>>, Vec<SlotRecords>) {
        // A primary that has announced its offset for a manual failover must not extend its log.
        if self.cx.role.has_final_offset() {
            return Default::default();
        }

        let queued = self.entries.take();
        let has_noop = self.entries.term() == self.cx.role.shard().term();
        if !self.cx.me().is_primary()
            || (self.cx.role.has_members() && !(self.cx.role.shard().is_primary() && has_noop))
        {
            // Dropping the entries is safe, because the next term starts by logging all records.
            self.cx.change_slots(SlotStates::step_down);
            return Default::default();
        }

        let slot_entries = self.cx.change_slots(SlotStates::take_entries);
        let records = slot_entries.iter().map(|entry| entry.records.clone()).collect();
        let entries = queued.into_iter().chain(slot_entries.into_iter().map(ShardLogEntry::Slots));
        // The next event-loop iteration finds out at which offset the entries end.
        self.cx.out.mark(Todo::SLOTS);
        (entries.map(|entry| entry.to_text(self.cx.me().shard)).collect(), records)
    }

    /// Commits the slot entries that the log's `progress` covers.
    pub fn note_progress(&mut self, progress: LogProgress, now_ms: u64) {
        self.cx.change_slots(|states| states.note_progress(progress, now_ms));
    }

    // ---- entries from the primary or from the data files

    /// Call this when the keys are flushed for a full sync.
    pub fn clear(&mut self) {
        // Pending changes of roles are real news, so they must not be taken for the flush.
        self.cx.refresh_leaders();
        self.cx.ownership.is_clearing_log = true;
        self.replace_log(Vec::new());
        self.cx.ownership.is_clearing_log = false;
    }

    /// Call this when a snapshot from the primary has replaced the keys.
    pub fn replace_entries(&mut self, entries: &[Box<[u8]>], now_ms: u64) {
        let mut slot_entries = Vec::new();
        let mut other_entries = Vec::new();
        for text in entries {
            match self.parse_entry(text, EntrySource::Primary, now_ms) {
                Some((shard, ShardLogEntry::Slots(records))) => slot_entries.push((shard, records)),
                Some(other) => other_entries.push(other),
                None => {}
            }
        }

        self.replace_log(slot_entries);
        self.cx.settle_channels(&Slots::all());
        for (shard, entry) in other_entries {
            self.apply_parsed_entry(shard, entry, EntrySource::Primary);
        }
    }

    /// Forgets the entries of the former log. The slot records are replaced in one step, because a
    /// slot table without them could show slots of this shard as lost, which would end the
    /// subscriptions to their shard channels.
    fn replace_log(&mut self, slot_entries: Vec<(ShardId, SlotEntry)>) {
        self.entries.forget_noop();
        *self.cx.in_flight = InFlightKeys::default();
        self.cx.change_slots(|states| {
            states.on_log_dropped();
            for (shard, records) in slot_entries {
                states.on_entry(shard, records);
            }
        });
        self.cx.out.mark(Todo::SLOTS);
    }

    /// Applies the entries of a snapshot from this node's own data files.
    pub fn load_entries(&mut self, entries: &[Box<[u8]>]) {
        for text in entries {
            self.apply_entry(text, EntrySource::Files, 0);
        }
    }

    /// Records that the data files contain the log up to `offset`, even if the log itself starts
    /// over.
    pub fn note_loaded_offset(&mut self, offset: u64) {
        self.entries.raise_noop_offset(offset);
    }

    /// Applies the argument of a PING for which `entries::is_entry` is true.
    pub fn apply_entry(&mut self, text: &[u8], origin: EntrySource, now_ms: u64) {
        if let Some((shard, entry)) = self.parse_entry(text, origin, now_ms) {
            self.apply_parsed_entry(shard, entry, origin);
        }
    }

    /// Decodes an entry, with the shard whose log it belongs to. An invalid one is logged and
    /// skipped.
    fn parse_entry(
        &self,
        text: &[u8],
        origin: EntrySource,
        now_ms: u64,
    ) -> Option<(ShardId, ShardLogEntry)> {
        match ShardLogEntry::parse(text, origin, self.cx.nodes().unix_ms(now_ms)) {
            Ok(parsed) => Some(parsed),
            Err(error) => {
                log::warn!("Ignoring an entry of the shard's log: {error}");
                None
            }
        }
    }

    fn apply_parsed_entry(&mut self, shard: ShardId, entry: ShardLogEntry, origin: EntrySource) {
        match entry {
            ShardLogEntry::NoOp { term, offset } => self.entries.set_noop(shard, term, offset),
            ShardLogEntry::Left {} => self.entries.note_left_shard(),
            ShardLogEntry::InFlight { slot, batch, target, keys } => {
                self.cx.in_flight.set_batch(slot, InFlightBatch::new(batch, target, keys));
            }
            ShardLogEntry::Slots(records) => self.cx.change_slots(|states| {
                if origin == EntrySource::Primary {
                    states.drop_reopened();
                }
                states.on_entry(shard, records);
            }),
            // A primary's imports do not survive its restart. A restarted replica keeps the list,
            // because it may resume replication where it stopped.
            ShardLogEntry::Imports { .. }
                if origin == EntrySource::Files && self.cx.me().is_primary() => {}
            ShardLogEntry::Imports { .. } if self.cx.slot_states.led_term().is_some() => {}
            ShardLogEntry::Imports { imports } => {
                self.cx.change_slots(|states| states.set_imports(imports))
            }
        }
    }
}
