//! What a primary writes to the log besides the changes of keys: the mark of its term, the states
//! of slots, and keys that are leaving. So each replica has them in order with the keys. An entry
//! is the argument of a PING, which Redis ignores in a replication stream and in an append-only
//! file. A snapshot has the entries that still matter.
//!
//! The states of slots and of their migrations are also in nodes.conf, which is saved before an
//! entry is confirmed. So a starting node takes them from there. But a crash or a failed save can
//! leave data files that are newer than nodes.conf. These files always say which of their keys are
//! copies. With members, the node also applies the entries that nodes.conf has missed, which it
//! finds by their [`Sequence`]. So its states are never older than the position that it reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::leaving::{Batch, KeyNames};
use super::moves::Moves;
use super::{
    Action, Address, Cluster, Env, Epoch, Node, NodeFlags, NodeId, NodeIndex, ShardId, SlotSet,
    Todo,
};
use crate::base::bounds::Bounds;
use crate::base::{bounds, format};
use crate::keyspace::Slot;
use crate::shard::{Position, Term};

/// The beginning of an entry's text.
const PREFIX: &[u8] = b"shard-entry ";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    /// Precedes each unit or snapshot that has states of slots, in a shard with members.
    Sequence {
        sequence: Sequence,
    },
    /// Begins a term. The entries of all slots follow. `offset` is 0, except in a snapshot.
    Mark {
        term: Term<NodeId>,
        #[serde(deserialize_with = "bounds::counter")]
        offset: u64,
    },
    /// The writer has left the shard of the last mark. What follows is not the log of that shard.
    Left {},
    Slots {
        slots: SlotSet,
        state: SlotState,
    },
    /// The config epoch with which the primary claims the slots so far, in a shard with members.
    /// Without it, a replica could yield one of them to a late heartbeat of its former owner.
    Epoch {
        #[serde(deserialize_with = "bounds::epoch")]
        epoch: u64,
    },
    /// The slots that the primary owned when it made a snapshot, and its config epoch, in a shard
    /// without members. The replica compares them with what heartbeats have told it, because the
    /// snapshot may be older or newer than those.
    Claim {
        slots: SlotSet,
        #[serde(deserialize_with = "bounds::epoch")]
        epoch: u64,
    },
    /// Replaces the leaving keys of a slot (`leaving.rs`).
    Leaving {
        slot: Slot,
        batch: u64,
        target: NodeId,
        keys: KeyNames,
    },
    /// Replaces what the shard remembers about atomic migrations (`moves.rs`).
    Moves {
        moves: Moves,
    },
}

/// An entry, and the shard whose log has it.
#[derive(Serialize, Deserialize)]
struct Logged<E> {
    shard: ShardId,
    entry: E,
}

/// Orders the changes of slot states in the log of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Sequence {
    term: Term<NodeId>,
    #[serde(deserialize_with = "bounds::counter")]
    number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SlotState {
    /// Whether the shard of the log owns the slot. If not, `owner` does.
    is_own: bool,
    owner: Option<NodeId>,
    migrating_to: Option<NodeId>,
    importing_from: Option<NodeId>,
    /// The former owner, if it may still claim the slot.
    taken_from: Option<NodeId>,
}

impl Entry {
    /// Whether `earlier` has no effect that outlasts this entry.
    fn replaces(&self, earlier: &Entry) -> bool {
        match (self, earlier) {
            (Entry::Slots { slots, .. }, Entry::Slots { slots: old, .. }) => old.is_subset(slots),
            (Entry::Leaving { slot, .. }, Entry::Leaving { slot: old, .. }) => slot == old,
            (Entry::Sequence { .. }, Entry::Sequence { .. }) => true,
            (Entry::Epoch { .. }, Entry::Epoch { .. }) => true,
            (Entry::Claim { .. }, Entry::Claim { .. }) => true,
            (Entry::Moves { .. }, Entry::Moves { .. }) => true,
            _ => false,
        }
    }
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
    /// Whether the log has states of slots that nodes.conf lacks. Nothing is confirmed meanwhile.
    pub(super) is_unsaved: bool,
    /// How often the event loop has taken entries.
    taken: u64,
    /// The last change of the log that the slot states include. It is saved in nodes.conf.
    pub(super) sequence: Option<Sequence>,
    /// The entries of the data files that are later than `sequence`, while the node loads them.
    missed: Vec<Entry>,
    /// The last [`Entry::Moves`] in the data files, while the node loads them.
    pub(super) loaded_moves: Option<Moves>,
    /// The entries that the log has for another shard, with the times of their arrival. A new
    /// replica may get the log before the bus tells it the name of its shard. Only the last entries
    /// about each slot are kept.
    pub(super) early: Vec<(ShardId, Entry, u64)>,
}

/// Waits for the commit of all changes so far. The offset is known when the log has them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Barrier(Option<u64>);

impl Barrier {
    pub(super) fn offset(self) -> Option<u64> {
        self.0
    }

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

    /// Whether the last mark in the log is from this shard.
    pub(super) fn has_log_of(&self, shard: ShardId) -> bool {
        self.shard_of_log() == Some(shard)
    }

    /// The shard of the last mark in the log. Only a shard with members writes marks.
    pub(super) fn shard_of_log(&self) -> Option<ShardId> {
        self.entries.mark.map(|mark| mark.shard)
    }

    /// Whether some slot is open, or the shard remembers an atomic migration.
    pub(super) fn has_slot_states(&self) -> bool {
        self.slots.migrating().len() + self.slots.importing().len() > 0
            || self.moves_entry().is_some()
    }

    // ---- on a primary

    /// Queues the mark of this primary's term, and the states of all slots.
    pub fn begin_term(&mut self) {
        if !self.shard.is_primary() {
            return;
        }
        let Some(term) = self.shard.term() else { return };
        self.entries.mark = Some(Mark { shard: self.me().shard, term, offset: 0, is_left: false });
        self.slots.take_changed();
        self.entries.queued = vec![Entry::Mark { term, offset: 0 }];
        self.entries.queued.extend(self.slot_entries(self.noted_slots()));
        self.entries.queued.extend(self.moves_entry());
        self.run.transfers = Default::default();
        self.leaving.values_mut().for_each(Batch::abandon);
        self.restart_manual_failover();
        self.mark(Todo::SHARD);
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
        !self.entries.queued.is_empty() || self.slots.has_changed()
    }

    /// Returns the entries that the caller must append to the log, in one unit.
    pub fn take_entries(&mut self) -> Vec<Vec<u8>> {
        if self.has_final_offset() {
            return Vec::new();
        }
        let (mut entries, changed) =
            (std::mem::take(&mut self.entries.queued), self.slots.take_changed());
        let has_mark = self.entries.mark.map(|mark| mark.term) == self.shard.term();
        // A node that does not lead writes all states when it begins its next term.
        if !self.me().is_primary() || self.has_members() && !(self.shard.is_primary() && has_mark) {
            return Vec::new();
        }
        entries.extend(self.slot_entries(changed));
        self.entries.taken += 1;
        let has_states = entries.iter().any(|it| !matches!(it, Entry::Leaving { .. }));
        if let Some(term) = self.shard.term()
            && has_states
            && self.has_members()
        {
            let sequence = Sequence { term, number: self.entries.taken };
            entries.insert(0, Entry::Sequence { sequence });
            self.entries.sequence = Some(sequence);
            self.save_slot_states();
        }
        entries.iter().map(|entry| self.entry_text(entry)).collect()
    }

    /// A number that changes when requests that wait for this shard should try again.
    pub fn progress(&self) -> u64 {
        self.run.ticks + self.entries.taken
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

    fn entry_text(&self, entry: &Entry) -> Vec<u8> {
        let shard = match (entry, self.entries.mark) {
            (Entry::Mark { .. }, Some(mark)) => mark.shard,
            _ => self.me().shard,
        };
        [PREFIX, &format::encode(&Logged { shard, entry })].concat()
    }

    /// The slots whose states a snapshot or a new term names: the open slots, and with members all
    /// slots of the shard. Without members, the slots of unsettled imports are named, because a
    /// replica may get their keys before any heartbeat announces the new owner.
    fn noted_slots(&self) -> SlotSet {
        let primary = self.primary_of(self.myself);
        let owned = primary.and_then(|it| self.slots.owned_by(it)).cloned().unwrap_or_default();
        let is_noted = |&slot: &Slot| {
            let is_imported = || self.imports().iter().any(|it| it.slots.contains(slot));
            !self.slots.unclaimed.contains(slot) && (self.has_members() || is_imported())
        };
        let open = self.slots.migrating().chain(self.slots.importing()).map(|(slot, _)| slot);
        owned.iter().filter(is_noted).chain(open).collect()
    }

    /// One entry for each state that some of `slots` have, and the epoch of the claim to them.
    fn slot_entries(&self, slots: SlotSet) -> Vec<Entry> {
        let id = |node: NodeIndex| self.nodes[node].id;
        let mut states: BTreeMap<SlotState, SlotSet> = BTreeMap::new();
        for slot in slots.iter() {
            let owner = self.slots.owner(slot);
            let is_own = owner.is_some() && owner == self.primary_of(self.myself);
            let state = SlotState {
                is_own,
                owner: if is_own { None } else { owner.map(id) },
                migrating_to: self.slots.migrating_to(slot).map(id),
                importing_from: self.slots.importing_from(slot).map(id),
                taken_from: self.slots.taken(slot).map(|taken| id(taken.from)),
            };
            states.entry(state).or_default().insert(slot);
        }
        let has_claim = self.has_members() && states.keys().any(|state| state.is_own);
        let primary = if has_claim { self.primary_of(self.myself) } else { None };
        let epoch = primary.map(|it| Entry::Epoch { epoch: self.nodes[it].config_epoch.0 });
        let entries = states.into_iter().map(|(state, slots)| Entry::Slots { slots, state });
        entries.chain(epoch).collect()
    }

    /// A slot that moves key by key is left out. Both shards may have real keys of it, so a replica
    /// must not hide its keys when the other shard owns it.
    fn claim_entry(&self) -> Option<Entry> {
        if self.has_members() {
            return None;
        }
        let owned = self.slots.owned_by(self.myself)?;
        let is_stable = |&slot: &Slot| {
            self.slots.migrating_to(slot).is_none() && self.slots.taken(slot).is_none()
        };
        let (slots, epoch) = (owned.iter().filter(is_stable).collect(), self.me().config_epoch.0);
        (!self.is_group()).then_some(Entry::Claim { slots, epoch })
    }

    // ---- snapshots, and the log of the primary

    /// The entries for a snapshot of a log that ends at `log_end`.
    pub fn snapshot_entries(&self, log_end: u64) -> Vec<Vec<u8>> {
        let mark = |mark: Mark| Entry::Mark { term: mark.term, offset: mark.offset.max(log_end) };
        let sequence = self.entries.sequence.map(|sequence| Entry::Sequence { sequence });
        let mut entries = Vec::from_iter(sequence);
        entries.extend(self.entries.mark.map(mark));
        if self.entries.mark.is_some_and(|mark| mark.is_left) {
            entries.push(Entry::Left {});
        }
        entries.extend(self.slot_entries(self.noted_slots()));
        entries.extend(self.moves_entry());
        entries.extend(self.claim_entry());
        entries.extend(self.leaving.iter().map(|(&slot, batch)| batch.entry(slot)));
        entries.iter().map(|entry| self.entry_text(entry)).collect()
    }

    /// Call this when the keys are removed for a full synchronization, or replaced by a snapshot.
    pub fn clear_entries(&mut self) {
        self.entries.mark = None;
        self.entries.early.clear();
        self.leaving.clear();
    }

    /// Call this when a snapshot of the primary has replaced the keys.
    pub fn replace_entries(&mut self, entries: &[Box<[u8]>], now_ms: u64) {
        self.clear_entries();
        if self.me().is_replica() {
            self.slots.close_all();
            self.replace_moves(Moves::default());
            self.mark(Todo::SAVE);
        }
        entries.iter().for_each(|text| self.apply_entry(text, EntrySource::Primary, now_ms));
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
        match format::decode_within(text, Bounds::at(now_ms)) {
            Ok((Logged { shard, entry }, _)) => self.apply(shard, entry, origin, now_ms),
            Err(error) => log::warn!("Ignoring an entry of the shard's log: {error}"),
        }
    }

    /// Call this when this node has joined a shard.
    pub(super) fn apply_early_entries(&mut self) {
        (self.entries.sequence, self.entries.missed) = Default::default();
        for (shard, entry, now_ms) in std::mem::take(&mut self.entries.early) {
            self.apply(shard, entry, EntrySource::Primary, now_ms);
        }
    }

    /// Call this when the node has loaded its data files, before it writes new ones.
    pub fn apply_missed_entries(&mut self, env: Env) {
        let missed = std::mem::take(&mut self.entries.missed);
        // Another program may have written nodes.conf since. It drops the sequence and the members.
        if missed.is_empty() || !self.is_governed() {
            return;
        }
        let Some(primary) = self.primary_of(self.myself) else { return };
        log::info!("The data files have newer states of slots than nodes.conf. Taking these.");
        missed.into_iter().for_each(|entry| self.apply_states(entry, primary, env.now_ms));
        // A replica does the same when it takes over.
        for slot in self.slots.owned_by(self.myself).cloned().unwrap_or_default().iter() {
            if self.is_dropped_by_log(slot, env) {
                self.assign_slot(slot, None);
            }
            self.slots.unclaimed.remove(slot);
        }
    }

    /// Whether the log says that a slot of this shard's primary belongs to the shard no longer.
    pub(super) fn is_dropped_by_log(&self, slot: Slot, env: Env) -> bool {
        let has_own_keys = || env.keys.keys_in_slot(slot) > 0 && !self.has_copies_in(slot);
        self.has_members() && self.slots.unclaimed.contains(slot) && !has_own_keys()
    }

    fn apply(&mut self, shard: ShardId, entry: Entry, origin: EntrySource, now_ms: u64) {
        let is_own_shard = shard == self.me().shard;
        if !is_own_shard && self.me().is_replica() {
            self.keep_early_entry(shard, &entry, now_ms);
        }
        match entry {
            Entry::Leaving { slot, batch, target, keys } => {
                return self.set_leaving(slot, Batch::new(batch, target, keys));
            }
            Entry::Mark { term, offset } => {
                self.entries.mark = Some(Mark { shard, term, offset, is_left: false });
                let is_its_sequence = |it: &Entry| matches!(it, Entry::Sequence { .. });
                self.entries.early.retain(|(of, entry, _)| *of == shard && is_its_sequence(entry));
            }
            Entry::Left {} => return self.note_left_shard(),
            Entry::Moves { ref moves } if origin == EntrySource::Files => {
                self.entries.loaded_moves = is_own_shard.then(|| moves.clone());
            }
            _ => {}
        }
        match (origin, self.me().replica_of) {
            _ if !is_own_shard => {}
            (EntrySource::Files, _) => self.keep_missed_entry(entry),
            (EntrySource::Primary, Some(primary)) => self.apply_states(entry, primary, now_ms),
            (EntrySource::Primary, None) => {}
        }
    }

    fn keep_early_entry(&mut self, shard: ShardId, entry: &Entry, now_ms: u64) {
        if !matches!(entry, Entry::Mark { .. } | Entry::Left {}) {
            self.entries.early.retain(|(of, earlier, _)| *of != shard || !entry.replaces(earlier));
            self.entries.early.push((shard, entry.clone(), now_ms));
        }
    }

    /// Older entries must not be applied, because nodes.conf may be newer than the data files.
    fn keep_missed_entry(&mut self, entry: Entry) {
        let Entries { sequence: saved, missed, .. } = &mut self.entries;
        let is_new = matches!(entry, Entry::Sequence { sequence } if Some(sequence) > *saved);
        if is_new || !missed.is_empty() {
            missed.push(entry);
        }
    }

    /// Changes the states of slots as an entry in the log of `primary` says.
    fn apply_states(&mut self, entry: Entry, primary: NodeIndex, now_ms: u64) {
        match entry {
            Entry::Sequence { sequence } => {
                self.entries.sequence = Some(sequence);
                self.save_slot_states();
            }
            Entry::Mark { .. } => self.forget_slot_states(primary),
            Entry::Slots { slots, state } => self.apply_slot_state(&slots, state, primary, now_ms),
            Entry::Epoch { epoch } => self.apply_epoch(Epoch(epoch), primary),
            Entry::Claim { slots, epoch } => self.apply_claim(&slots, Epoch(epoch), primary),
            Entry::Moves { moves } => self.follow_moves(moves),
            Entry::Leaving { .. } | Entry::Left {} => {}
        }
    }

    fn apply_epoch(&mut self, epoch: Epoch, primary: NodeIndex) {
        self.current_epoch = self.current_epoch.max(epoch);
        self.nodes[primary].config_epoch = self.nodes[primary].config_epoch.max(epoch);
        self.save_slot_states();
    }

    /// Brings a snapshot and the slot table into agreement.
    ///
    /// - The snapshot is older: another shard has taken one of its slots since, with a greater
    ///   epoch. The keys of that slot are stale, so they are hidden.
    /// - The snapshot is newer: it has a slot that no heartbeat has given to this shard yet. The
    ///   shard gets the slot now. So the keys are hidden as usual if the slot moves on.
    fn apply_claim(&mut self, slots: &SlotSet, epoch: Epoch, primary: NodeIndex) {
        let (is_news, mut left) = (epoch > self.nodes[primary].config_epoch, SlotSet::default());
        for slot in slots.iter() {
            let owner = self.slots.owner(slot).map(|owner| &self.nodes[owner]);
            match owner {
                Some(owner) if owner.shard == self.me().shard => {}
                Some(owner) if owner.config_epoch > epoch && !self.is_unclaimed(slot) => {
                    // An operator may have taken the slots of a dead node without a new epoch.
                    if owner.is(NodeFlags::FAILING) {
                        continue;
                    }
                    left.insert(slot);
                }
                _ if is_news => {
                    self.assign_slot(slot, Some(primary));
                    self.slots.unclaimed.remove(slot);
                    self.mark(Todo::SAVE | Todo::UPDATE_STATE);
                }
                _ => {}
            }
        }
        if !left.is_empty() {
            self.discard_slots(&left);
        }
    }

    fn forget_slot_states(&mut self, primary: NodeIndex) {
        self.slots.close_all();
        self.follow_moves(Moves::default());
        if self.is_governed() {
            for slot in self.slots.owned_by(primary).cloned().unwrap_or_default().iter() {
                self.slots.unclaimed.insert(slot);
            }
        }
        self.save_slot_states();
    }

    pub(super) fn save_slot_states(&mut self) {
        self.entries.is_unsaved = true;
        self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE | Todo::SHARD);
    }

    fn apply_slot_state(
        &mut self,
        slots: &SlotSet,
        state: SlotState,
        primary: NodeIndex,
        now_ms: u64,
    ) {
        let SlotState { is_own, owner, migrating_to, importing_from, taken_from } = state;
        let [owner, to, from, taken_from] = [owner, migrating_to, importing_from, taken_from]
            .map(|id| self.find_or_add(id?, now_ms).map(|node| self.leader_of(node)));
        let owner = if is_own { Some(primary) } else { owner.filter(|&it| it != self.myself) };
        if is_own || from.is_some() {
            self.note_originals(slots);
        }
        // No heartbeat claims a given slot until the target has the answer of this shard.
        let is_given = to.is_some_and(|to| owner == Some(to) && to != primary);
        for slot in slots.iter() {
            // Gossip may be newer than the entry, but not about the slots of this shard.
            if is_own || is_given || self.slots.owner(slot) == Some(primary) {
                self.assign_slot(slot, owner);
                self.slots.unclaimed.remove(slot);
            }
            self.slots.set_migrating(slot, to);
            self.slots.set_importing(slot, from);
            taken_from.into_iter().for_each(|from| self.slots.note_taken(slot, from, now_ms));
        }
        self.save_slot_states();
    }

    /// The log may name a node before gossip does. Gossip adds the address later.
    fn find_or_add(&mut self, id: NodeId, now_ms: u64) -> Option<NodeIndex> {
        self.nodes.find(&id).or_else(|| {
            let (shard, flags) =
                (ShardId::random(&mut self.rng), NodeFlags::PRIMARY | NodeFlags::NOADDR);
            let node = Node::new(id, shard, flags, Address::default(), now_ms);
            if self.is_forbidden(&id, now_ms) { None } else { self.nodes.insert(node) }
        })
    }
}
