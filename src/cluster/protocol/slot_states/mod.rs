//! The state of each slot on this node. [`SlotStates`] drives the node's [`SlotMap`] and connects
//! it to the shard's log. The rules and the terminology are explained in
//! `consensus/slot_map/mod.rs`.
//!
//! An entry written by the primary goes through three stages:
//!
//! 1. *Logged*: the entry is in the log. An accepted slot is served from this point on.
//! 2. *Committed*: other shards may be told about the entry. `commits.rs` decides when this
//!    happens.
//! 3. *Durable*: the entry is committed and in the AOF, if there is one. Outside quorum mode, all
//!    working replicas must have it as well. Only then does this shard allow another shard to
//!    delete a non-empty copy.
//!
//! In brief, a slot changes hands when its owner writes an *offer* and the new owner writes an
//! *accept*. A *record* is what a shard's log says about a slot. Primaries send each other
//! *questions* to find the newest copy of a slot, or to get permission to delete their own. A slot
//! is *open* while it is MIGRATING or IMPORTING, and a *foreign* node runs Redis or Valkey.
//!
//! # Invariants
//!
//! - The records in the map describe the keys in memory, because both come from the same log.
//! - A log belongs to one shard. While that is not this node's shard, the map has no records, and
//!   the log's records are set aside as *stray* records.
//! - Every change to the map goes through [`SlotStates::change`], so that it cannot bypass the log,
//!   nodes.conf or the slot table.

mod commits;
mod gossip;
mod queries;
mod state;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use base::slots::Slot;
use consensus::slot_map::{
    self, CopyState, QuestionsByShard, RangeMap, RefusalReason, SaveRequest, SavedSlotMap,
    ShardEnd, ShardRoute, SlotAnswer, SlotCommand, SlotGossip, SlotMap, SlotMapContext,
    SlotMessage, SlotQuestion, SlotRecord, SlotRefusal, SlotRisk, SlotSpan, SlotStatus,
    SlotVersion, Slots,
};
use serde::{Deserialize, Serialize};

use self::commits::Commits;
pub use self::commits::LogProgress;
use self::gossip::Digest;
pub use self::queries::{OpenSlot, SlotMoves, TransferOutcome};
pub use self::state::{KeyState, ServiceState, SlotState, to_set, to_slots};
use super::{ChangeCount, MigrationId, NodeId, SaveUrgency, ShardId, SlotSet};

/// What a shard's log says about some slots.
pub type SlotRecords = RangeMap<SlotRecord<ShardId>>;
/// A log entry that contains the records of some slots.
pub(super) type SlotEntry = slot_map::SlotMapEntry<ShardId>;

/// Ownership recovery continues without a shard that has not answered for this long (invariant 6 of
/// the slot map). Such a shard's primary has no lease, or has forgotten this node.
const ANSWER_MS: u64 = 2000;
/// How many ended shards are remembered that the map does not refer to yet.
const UNNAMED_ENDS_MAX: usize = 256;

/// An atomic migration into this shard. Replicas know about it too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotImport {
    pub id: MigrationId,
    /// The primary that sends the keys.
    pub source: NodeId,
    pub slots: SlotSet,
}

/// The changes to the map that the rest of the cluster has not reacted to yet.
#[derive(Default)]
pub(super) struct SlotMapChanges {
    /// Whether the map has a new term, version, local view or ended shard.
    has_new_map: bool,
    /// The slots whose rows in the slot table may be out of date.
    pub slots: Slots,
    /// The slots for which this node has created a version that other nodes do not know yet.
    pub announced: Slots,
    /// Whether this primary has accepted slots whose keys came from another shard.
    pub has_gained: bool,
}

/// This node's slot map, and what it implies for the local keys.
pub struct SlotStates {
    /// Counts the changes to the map and to the open slots that must be saved in nodes.conf.
    pub(super) change_count: ChangeCount,
    /// Whether this node is in a failover group, whose keys belong to no slot and are never hidden.
    is_group: bool,
    /// Incremented whenever a slot changes.
    version: u64,
    /// The hash of `map` that heartbeats carry.
    digest: Digest,
    map: SlotMap<ShardId>,
    /// A cached summary of the map for each slot, for frequent queries.
    states: RangeMap<SlotState>,
    /// Collected until the slot table is next derived.
    changes: SlotMapChanges,
    /// The slots to which a rule may need to be applied.
    due: Slots,
    /// The risks that rules have taken, until the cluster has reacted to them.
    risks: RangeMap<SlotRisk>,
    /// The records of a log that belongs to another shard.
    stray: Option<(ShardId, SlotEntry)>,
    /// Open slots read from nodes.conf. The data files may not have them, because Redis stores them
    /// only in nodes.conf.
    reopened: BTreeMap<Slot, SlotCommand<ShardId>>,
    /// The atomic migrations into this shard that are in progress.
    imports: Vec<SlotImport>,
    /// Ended shards that the map does not refer to, oldest first. A delayed offer may still name
    /// one of them.
    unnamed_ends: VecDeque<(ShardId, ShardEnd)>,
    /// `None` unless this node acts as the primary in the map.
    primary: Option<Primary>,
}

/// State that is dropped when the primary's term ends.
#[derive(Default)]
struct Primary {
    /// The epoch of the term.
    term: u64,
    commits: Commits,
    /// The slots whose questions have not been sent yet.
    unasked: Slots,
    /// The slots with unanswered questions.
    asking: Slots,
    /// The shards from which an answer is outstanding.
    asked: BTreeMap<ShardId, Asked>,
    /// The slots that an operator has requested from their source, each with a deadline.
    transfer_requests: BTreeMap<Slot, u64>,
    /// The config epoch by which foreign nodes rank this primary's claims, if there are any such
    /// nodes.
    compared_epoch: Option<u64>,
}

/// A shard from which an answer is outstanding.
struct Asked {
    /// When the first question was sent.
    since_ms: u64,
    /// Until when its primary counts as starting. `u64::MAX` while it is loading its data files.
    starting_until_ms: u64,
}

impl SlotStates {
    /// Creates the states for a node in `shard` that has not loaded any data yet.
    pub(super) fn start(
        shard: ShardId,
        saved: &SavedSlotMap<ShardId>,
        is_group: bool,
    ) -> SlotStates {
        let mut started = SlotStates {
            change_count: ChangeCount::default(),
            is_group,
            version: 0,
            digest: Digest::of(&saved.map),
            map: SlotMap::start(shard, saved),
            states: RangeMap::of(SlotSpan::ALL, SlotState::EMPTY),
            changes: SlotMapChanges::default(),
            due: Slots::all(),
            risks: RangeMap::default(),
            stray: None,
            reopened: BTreeMap::new(),
            imports: Vec::new(),
            unnamed_ends: VecDeque::new(),
            primary: None,
        };
        started.note_changed(&Slots::all());
        started
    }

    // ---- queries

    pub(super) fn map(&self) -> &SlotMap<ShardId> {
        &self.map
    }

    pub fn state(&self, slot: Slot) -> SlotState {
        *self.states.get(slot.0).expect("each slot has a state")
    }

    /// Whether any slot passes `test`.
    pub fn any(&self, test: impl Fn(&SlotState) -> bool) -> bool {
        self.states.iter().any(|(_, state)| test(state))
    }

    /// Whether all of `slots` pass `test`.
    pub fn all(&self, slots: &SlotSet, test: impl Fn(&SlotState) -> bool) -> bool {
        to_slots(slots).zip(&self.states).all(|(_, (), state)| test(state))
    }

    /// The slots that pass `test`.
    pub fn select(&self, test: impl Fn(&SlotState) -> bool) -> SlotSet {
        to_set(&self.states.select(test))
    }

    /// Like [`SlotStates::select`], but takes time only for each range, not for each slot.
    pub fn select_ranges(&self, test: fn(&SlotState) -> bool) -> Slots {
        self.states.select(test)
    }

    /// Forgets the map and the log (CLUSTER RESET).
    pub(super) fn reset(&mut self, shard: ShardId) {
        let started = SlotStates::start(shard, &SavedSlotMap::default(), self.is_group);
        *self = SlotStates { version: self.version, change_count: self.change_count, ..started };
    }

    /// The statuses from the map, overlaid with the open slots from nodes.conf.
    pub(super) fn statuses(&self, slots: &Slots) -> RangeMap<SlotStatus<ShardId>> {
        let mut statuses = self.map.statuses(slots);
        for (slot, &command) in &self.reopened {
            let Some(&(mut status)) = statuses.get(slot.0) else { continue };
            status.route = match (command, status.route) {
                (SlotCommand::SetMigrating(to), ShardRoute::Local | ShardRoute::Waiting) => {
                    ShardRoute::Migrating { to }
                }
                (SlotCommand::SetImporting(from), ShardRoute::Remote(owner)) => {
                    ShardRoute::Importing { from, owner: Some(owner) }
                }
                (SlotCommand::SetImporting(from), ShardRoute::Unassigned) => {
                    ShardRoute::Importing { from, owner: None }
                }
                (_, route) => route,
            };
            statuses.set(span_of(*slot), status);
        }
        statuses
    }

    /// The epoch of the term in which this node writes versions for its shard, if it does.
    pub(super) fn led_term(&self) -> Option<u64> {
        self.primary.as_ref().map(|primary| primary.term)
    }

    pub fn imports(&self) -> &[SlotImport] {
        &self.imports
    }

    /// Whether this primary is waiting for the source to offer it `slot`.
    pub fn has_transfer_request(&self, slot: Slot) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.transfer_requests.contains_key(&slot))
            && self.state(slot).keys == KeyState::Importing
    }

    fn asked(&self, shard: ShardId) -> Option<&Asked> {
        self.primary.as_ref()?.asked.get(&shard)
    }

    /// How long an answer from `shard` has been outstanding, or 0 if none is.
    pub(super) fn unanswered_ms(&self, shard: ShardId, now_ms: u64) -> u64 {
        self.asked(shard).map_or(0, |asked| now_ms - asked.since_ms)
    }

    /// Whether every version that this node has written for `slots` is committed.
    pub(super) fn has_committed(&self, slots: &Slots) -> bool {
        let committed = self.map.gossip(slots).versions;
        committed == self.map.statuses(slots).filter_map(|status| status.newest)
    }

    // ---- changes

    /// Runs `call` on the map, and then carries out the map's output.
    pub(super) fn change<R>(&mut self, call: impl FnOnce(&mut SlotMap<ShardId>) -> R) -> R {
        let result = call(&mut self.map);
        let output = self.map.take_output();

        if !self.map.is_primary() && self.primary.take().is_some() {
            self.imports.clear();
        }
        assert!(self.primary.is_some() || output.entries.is_empty(), "each entry reaches the log");
        if let Some(primary) = &mut self.primary {
            for entry in output.entries {
                primary.commits.push(entry);
            }
            primary.unasked.set_all(&output.changed);
        }

        if output.save != SaveRequest::No {
            let urgency = if output.save == SaveRequest::Now {
                SaveUrgency::Sync
            } else {
                SaveUrgency::Later
            };
            self.change_count.note(urgency);
            self.changes.has_new_map = true;
            self.digest.update(&self.map.gossip(&output.changed));
        }

        self.changes.announced.set_all(&output.announced);
        self.due.set_all(&output.changed);
        self.note_changed(&output.changed);
        result
    }

    /// Refreshes the cached states of `slots`, and marks them for the next update of the slot
    /// table.
    fn note_changed(&mut self, slots: &Slots) {
        let shard = self.map.shard();
        let states = self.statuses(slots).filter_map(|status| Some(SlotState::of(status, shard)));

        let is_gained = |(_, new, old): (SlotSpan, &SlotState, &SlotState)| {
            let was_migrated = old.service != ServiceState::Served && old.keys != KeyState::Plain;
            was_migrated && new.service == ServiceState::Served
        };
        self.changes.has_gained |=
            self.primary.is_some() && states.zip(&self.states).any(is_gained);

        self.states.set_all(&states);
        self.changes.slots.set_all(slots);
    }

    #[inline]
    pub(super) fn has_changes(&self) -> bool {
        self.changes.has_new_map || !self.changes.slots.is_empty()
    }

    /// Returns and clears the changes since the last call.
    pub(super) fn take_changes(&mut self) -> SlotMapChanges {
        self.version += 1;
        take(&mut self.changes)
    }

    /// Asserts the invariants that can be checked on a single node.
    pub(super) fn check(&self) {
        self.map.check();
        assert_eq!(self.primary.is_some(), self.map.is_primary(), "only a primary has a term");
        if let Some((shard, _)) = self.stray {
            assert!(shard != self.map.shard(), "the records of the own shard are in the map");
            assert!(self.primary.is_none(), "a primary writes the log of its own shard");
        }
    }

    // ---- the log

    /// Applies an entry from the log of `shard`, read from the data files or received from the
    /// primary.
    pub(super) fn on_entry(&mut self, shard: ShardId, entry: SlotEntry) {
        if !entry.records.iter().all(|(_, record)| record.is_possible_in(shard)) {
            log::warn!("Ignoring an entry of the shard's log: its last served version is invalid");
            return;
        }

        self.step_down();
        match &mut self.stray {
            _ if shard == self.map.shard() => {
                self.stray = None;
                self.change(|map| map.on_entry(&entry));
            }
            Some((stray_shard, stray)) if *stray_shard == shard => {
                stray.records.set_all(&entry.records);
                stray.terms = entry.terms;
            }
            _ => {
                self.change(SlotMap::on_log_dropped);
                self.stray = Some((shard, entry));
            }
        }
    }

    /// Call this when the keys are flushed for a full sync, and when the new primary is one that
    /// writes no entries.
    pub(super) fn on_log_dropped(&mut self) {
        self.step_down();
        self.drop_reopened();
        self.stray = None;
        self.imports = Vec::new();
        self.change(SlotMap::on_log_dropped);
    }

    /// The shard to which the log belongs, if that is not this node's shard.
    pub(super) fn shard_of_stray_log(&self) -> Option<ShardId> {
        self.stray.as_ref().map(|&(shard, _)| shard)
    }

    /// The entry to store with a snapshot of the keys, and the shard to whose log it belongs.
    pub(super) fn snapshot(&self) -> (ShardId, SlotEntry) {
        self.stray.clone().unwrap_or_else(|| (self.map.shard(), self.map.snapshot()))
    }

    /// Sets the copy state of `slots` on the replica of a Valkey primary, which announces imports
    /// with commands instead of entries. If this node takes over, its first entry logs the change.
    pub(super) fn relabel(&mut self, slots: &SlotSet, keys: CopyState<ShardId>) {
        assert!(self.primary.is_none(), "a primary changes records only by the rules of the map");
        let records = to_slots(slots).filter_map(|()| Some(SlotRecord { version: None, keys }));
        self.change(|map| map.on_entry(&SlotEntry { terms: map.terms().clone(), records }));
    }

    #[inline]
    pub(super) fn has_entries(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.commits.has_unlogged())
    }

    /// Returns the entries that the caller must append to the log now.
    pub(super) fn take_entries(&mut self) -> Vec<SlotEntry> {
        self.primary.as_mut().map_or(Vec::new(), |primary| primary.commits.take_unlogged())
    }

    /// Whether any entries are waiting for [`SlotStates::note_progress`].
    #[inline]
    pub fn awaits_log(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| !primary.commits.is_empty())
    }

    /// Commits the entries that `progress` covers.
    pub(super) fn note_progress(&mut self, progress: LogProgress, now_ms: u64) {
        let Some(primary) = &mut self.primary else { return };
        for entry in primary.commits.advance(progress, now_ms) {
            self.change(|map| map.on_commit(&entry));
        }
    }

    // ---- roles and shards

    /// Starts a term as the primary, unless the map knows a newer one. The keys must be loaded, and
    /// `nonce` must be a fresh random number.
    pub(super) fn lead(&mut self, term: u64, nonce: u64, cx: &SlotMapContext<'_, ShardId>) {
        self.step_down();
        if term >= self.map.terms().of(self.map.shard()) {
            self.stray = None;
            self.imports = Vec::new();
            self.primary = Some(Primary { term, ..Primary::default() });
            self.change(|map| map.lead(term, nonce, cx));
        }
    }

    pub(super) fn step_down(&mut self) {
        if self.primary.is_some() {
            self.change(SlotMap::step_down);
        }
    }

    /// Moves this node to another shard. The log is left unchanged until the next sync.
    pub(super) fn join(&mut self, shard: ShardId) {
        let former = self.map.shard();
        let (log_shard, log_records) = self.snapshot();

        // After FLUSHSLOTS, the former shard still owns slots in the map. Step down first, so that
        // they do not follow this node to its new shard.
        let is_owned = |status: &SlotStatus<ShardId>| {
            status.newest.is_some_and(|newest| newest.owner == former)
        };
        if !self.map.statuses(&Slots::all()).select(is_owned).is_empty() {
            self.step_down();
        }

        self.drop_reopened();
        self.unnamed_ends.retain(|&(ended, _)| ended != shard);
        self.change(|map| map.join(shard));

        self.stray = None;
        self.imports = Vec::new();
        // The log still describes the keys in memory, so its records are kept, normally as stray
        // ones.
        self.on_entry(log_shard, log_records);
    }

    /// Records that no known node belongs to `shard` any more.
    pub(super) fn on_shard_end(&mut self, shard: ShardId, end: ShardEnd) {
        if self.unnamed_ends.len() == UNNAMED_ENDS_MAX {
            self.unnamed_ends.pop_front();
        }
        self.unnamed_ends.push_back((shard, end));
    }

    /// Reports to the map the ended shards that `statuses` refer to, and returns whether there were
    /// any. The others are held back because most ended shards never owned a slot, and would only
    /// make nodes.conf longer.
    pub(super) fn name_ends(&mut self, statuses: &RangeMap<SlotStatus<ShardId>>) -> bool {
        let unnamed = self.unnamed_ends.len();
        for (_, status) in statuses.iter() {
            let owner = status.newest.map(|newest| newest.owner);
            let source = status.newest.and_then(|newest| newest.migration_source());
            let named = [owner, source, open_slot_peer(status)];
            let is_named = |&(shard, _): &(ShardId, ShardEnd)| named.contains(&Some(shard));

            while let Some(at) = self.unnamed_ends.iter().position(is_named) {
                let (shard, end) = self.unnamed_ends.remove(at).expect("the position exists");
                self.change(|map| map.set_end(shard, Some(end)));
            }
        }
        self.unnamed_ends.len() < unnamed
    }

    /// Call this when any shard has a new primary. A shard that has a primary no longer counts as
    /// ended.
    pub(super) fn on_new_leaders(&mut self, has_primary: impl Fn(ShardId) -> bool) {
        self.unnamed_ends.retain(|&(shard, _)| !has_primary(shard));
        let ended = self.map.ended().keys().copied();
        for shard in ended.filter(|&shard| has_primary(shard)).collect::<Vec<_>>() {
            self.change(|map| map.set_end(shard, None));
        }
    }

    /// Call this after FORGET. The forgotten node may have been the last primary of a dissolved
    /// shard, in which case nobody would ever pass on that shard's slots.
    pub(super) fn mark_dissolved_as_forgotten(&mut self) {
        for (_, end) in &mut self.unnamed_ends {
            *end = ShardEnd::Forgotten;
        }
        for (shard, end) in self.map.ended().clone() {
            if end == ShardEnd::Dissolved {
                self.change(|map| map.set_end(shard, Some(ShardEnd::Forgotten)));
            }
        }
    }

    // ---- open slots and imports

    /// Schedules a slot that nodes.conf lists as open to be opened once this node is the primary.
    pub(super) fn reopen(&mut self, slot: Slot, command: SlotCommand<ShardId>) {
        self.reopened.insert(slot, command);
        self.note_changed(&span_of(slot).into());
    }

    /// Forgets the open slots from nodes.conf. Call this once the primary's log has provided them.
    pub(super) fn drop_reopened(&mut self) {
        if !take(&mut self.reopened).is_empty() {
            self.note_changed(&Slots::all());
        }
    }

    /// Executes a command from an operator or a migration.
    pub(super) fn execute(
        &mut self,
        command: SlotCommand<ShardId>,
        slots: &Slots,
        cx: &SlotMapContext<'_, ShardId>,
    ) -> Result<(), SlotRefusal> {
        self.change(|map| map.execute(command, slots, cx))
    }

    /// Starts asking the source for a slot that this primary is importing, until `until_ms`.
    pub(super) fn request_transfer(&mut self, slot: Slot, until_ms: u64) {
        let primary = self.primary.as_mut().expect("only a primary imports");
        primary.transfer_requests.insert(slot, until_ms);
    }

    /// Drops the transfer requests that have finished or expired, and returns the questions for the
    /// rest.
    pub(super) fn poll_transfer_requests(
        &mut self,
        now_ms: u64,
        cx: &SlotMapContext<'_, ShardId>,
    ) -> QuestionsByShard<ShardId> {
        let Some(Primary { transfer_requests, .. }) = &mut self.primary else {
            return QuestionsByShard::new();
        };

        let is_open = |slot: &Slot| {
            self.states.get(slot.0).is_some_and(|state| state.keys == KeyState::Importing)
        };
        transfer_requests.retain(|slot, until_ms| now_ms < *until_ms && is_open(slot));

        let slots: Slots = transfer_requests.keys().map(|&slot| (span_of(slot), ())).collect();
        self.map.transfer_requests(&slots, cx)
    }

    pub(super) fn set_imports(&mut self, imports: Vec<SlotImport>) {
        self.imports = imports;
        self.version += 1;
    }

    // ---- what a primary does on its own initiative

    /// Whether [`SlotStates::advance`] has work.
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Makes the next [`SlotStates::advance`] repeat the unanswered questions.
    pub(super) fn ask_again(&mut self) {
        if let Some(primary) = &mut self.primary {
            self.due.set_all(&primary.asking);
            primary.unasked.set_all(&primary.asking);
        }
    }

    /// Tells the map about the slots whose discarded keys have all been deleted by now.
    pub(super) fn note_trimmed(&mut self, cx: &SlotMapContext<'_, ShardId>) {
        let stale = self.states.select(|state| state.keys == KeyState::Stale);
        let trimmed = stale.within(&cx.with_keys(&stale).complement());
        if !trimmed.is_empty() {
            self.change(|map| map.on_trimmed(&trimmed, cx));
        }
    }

    /// Returns and clears the risks that [`SlotStates::advance`] has taken.
    pub(super) fn take_risks(&mut self) -> RangeMap<SlotRisk> {
        take(&mut self.risks)
    }

    /// Applies the rules that are due, and returns the questions to send.
    pub(super) fn advance(
        &mut self,
        now_ms: u64,
        cx: &SlotMapContext<'_, ShardId>,
    ) -> QuestionsByShard<ShardId> {
        let compared_epoch = cx.knows_foreign_node.then_some(cx.config_epoch);
        let Some(primary) = &mut self.primary else {
            let due = take(&mut self.due);
            self.change(|map| map.advance(&due, cx));
            return QuestionsByShard::new();
        };

        // Foreign nodes rank claims by config epoch, so after a change every slot may have to be
        // accepted again.
        if primary.compared_epoch != compared_epoch {
            primary.compared_epoch = compared_epoch;
            self.due = Slots::all();
        }
        let due = take(&mut self.due);
        let unasked = take(&mut primary.unasked);
        let unsettled = self.states.within(&due).select(SlotState::is_unsettled);
        self.risks.set_all(&self.map.risks(&unsettled, cx));
        self.change(|map| map.advance(&due, cx));
        self.repair_open_slots(&due, cx);

        // Track which slots and shards are waiting for an answer.
        let questions = self.map.questions(&unasked, cx);
        let primary = self.primary.as_mut().expect("a rule does not end the term");
        primary.asking = primary.asking.within(&unasked.complement());
        if primary.asking.is_empty() {
            primary.asked.retain(|shard, _| questions.contains_key(shard));
        }
        for (&shard, message) in &questions {
            primary.asking.set_all(&message.body.select(|_| true));
            primary.asked.entry(shard).or_insert(Asked { since_ms: now_ms, starting_until_ms: 0 });
        }
        questions
    }

    /// Opens the slots listed in nodes.conf and, as Redis does, closes open slots whose other side
    /// no longer exists.
    fn repair_open_slots(&mut self, due: &Slots, cx: &SlotMapContext<'_, ShardId>) {
        for (slot, command) in take(&mut self.reopened) {
            let slots = span_of(slot).into();
            match self.execute(command, &slots, cx) {
                Err(SlotRefusal { reason: RefusalReason::Unresolved, .. }) => {
                    self.reopen(slot, command)
                }
                _ => self.note_changed(&slots),
            }
        }

        let is_gone = |shard| shard == self.map.shard() || self.map.ended().contains_key(&shard);
        let orphans =
            self.map.statuses(due).select(|status| open_slot_peer(status).is_some_and(is_gone));
        if !orphans.is_empty() {
            self.execute(SlotCommand::SetStable, &orphans, cx).expect("an open slot can be closed");
        }
    }

    // ---- messages

    pub(super) fn on_gossip(&mut self, gossip: &SlotGossip<ShardId>) {
        self.change(|map| map.on_gossip(gossip));
    }

    /// Assigns `slots` to `shard` as if a Redis node had claimed them. This is used for a
    /// nodes.conf without a slot map, and for a new cluster.
    pub(super) fn assign(&mut self, shard: ShardId, config_epoch: u64, slots: &SlotSet) {
        let claim = SlotVersion::first(config_epoch, shard, slot_map::VersionKind::Claim);
        let versions = to_slots(slots).filter_map(|()| Some(claim));

        self.step_down();
        self.on_gossip(&SlotGossip { terms: self.map.terms().clone(), versions });
        self.change_count.note(SaveUrgency::Sync);
    }

    /// Answers the primary of shard `from`. `has_keys` tells whether any of the copies that it asks
    /// about has keys.
    pub(super) fn on_questions(
        &mut self,
        from: ShardId,
        mut questions: SlotMessage<ShardId, SlotQuestion<ShardId>>,
        has_keys: bool,
        cx: &SlotMapContext<'_, ShardId>,
    ) -> SlotMessage<ShardId, SlotAnswer<ShardId>> {
        if let Some(primary) = &mut self.primary {
            self.due.set_all(&questions.body.select(|_| true));
            if has_keys {
                // Do not release a copy before the accept is durable. A power failure could still
                // undo the accept, and that copy would then be the only one.
                let releases =
                    questions.body.select(|question| matches!(question, SlotQuestion::Release(_)));
                let premature = releases.within(&primary.commits.undurable_slots());
                questions.body = questions.body.within(&premature.complement());
            }
        }
        self.change(|map| map.on_questions(from, &questions, cx))
    }

    /// Records that the primary of `shard` is down or has not sent a packet yet. It may therefore
    /// still be starting when its first packet arrives.
    pub(super) fn note_unheard(&mut self, shard: ShardId, now_ms: u64) {
        if let Some(primary) = &mut self.primary
            && let Some(asked) = primary.asked.get_mut(&shard)
        {
            asked.starting_until_ms = now_ms + ANSWER_MS;
        }
    }

    /// Handles answers from shard `from`. `is_loading` tells whether its primary is still loading
    /// its data files.
    pub(super) fn on_answers(
        &mut self,
        from: ShardId,
        answers: &SlotMessage<ShardId, SlotAnswer<ShardId>>,
        is_loading: bool,
        now_ms: u64,
    ) {
        self.change(|map| map.on_answers(from, answers));

        let Some(primary) = &mut self.primary else { return };
        if !answers.body.is_empty() {
            self.due.set_all(&answers.body.select(|_| true));
            primary.asked.remove(&from);
        } else if let Some(asked) = primary.asked.get_mut(&from) {
            // An empty reply means that the shard cannot answer yet. It counts as starting while it
            // loads, and for up to `ANSWER_MS` afterwards.
            let after_load_ms = asked.starting_until_ms.min(now_ms + ANSWER_MS);
            asked.starting_until_ms = if is_loading { u64::MAX } else { after_load_ms };
        }
    }
}

/// The shard on the other side of an open slot.
fn open_slot_peer(status: &SlotStatus<ShardId>) -> Option<ShardId> {
    match status.route {
        ShardRoute::Migrating { to: shard } | ShardRoute::Importing { from: shard, .. } => {
            Some(shard)
        }
        ShardRoute::Unassigned
        | ShardRoute::Local
        | ShardRoute::Waiting
        | ShardRoute::Remote(_) => None,
    }
}

pub(super) fn span_of(slot: Slot) -> SlotSpan {
    SlotSpan::new(slot.0, slot.0).expect("a slot is in range")
}
