//! What the keys of each slot are on this node. [`SlotStates`] runs the node's [`SlotMap`], and
//! connects the map with the log of the shard. `slot_map/mod.rs` has the rules and their words.
//!
//! An entry of the primary passes three points:
//!
//! 1. *Logged*: the entry is in the log. A take is served from here on.
//! 2. *Committed*: other shards may hear of the entry. `commits.rs` says when.
//! 3. *Durable*: the entry is committed, and the append-only file has it, if there is one.
//!    Without members, all working replicas must have it, too. Only then does this shard allow
//!    another shard to delete a copy that has keys.
//!
//! Invariants:
//! - The records in the map belong to the keys in memory. Both come from the same log.
//! - A log belongs to one shard. While that is not the node's shard, the map has no records, and
//!   the records of the log wait as a *stray*.
//! - Each change of the map passes [`SlotStates::change`], so no change misses the log, nodes.conf
//!   or the slot table.

mod commits;
mod gossip;
mod queries;
mod state;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use base::slots::Slot;
use consensus::slot_map::{
    self, Answer, Command, Context, End, Gossip, Keys, Message, Question, Questions, Ranges,
    Reason, Record, Refusal, Route, Save, Saved, SlotMap, Slots, Span, Status, Version,
};
use serde::{Deserialize, Serialize};

use self::commits::Commits;
pub use self::commits::LogProgress;
use self::gossip::Digest;
pub use self::queries::{GiveOutcome, Moves, OpenSlot};
pub use self::state::{KeyState, Service, SlotState, to_set, to_slots};
use super::{ChangeCount, MigrationId, NodeId, ShardId, SlotSet, Urgency};

/// An entry of the log with the records of some slots.
pub(super) type SlotEntry = slot_map::Entry<ShardId>;

/// A search goes on without a shard that has not answered for this time (invariant 6 of the map).
/// The primary of such a shard lacks a lease, or has forgotten this node.
const ANSWER_MS: u64 = 2000;
/// The node remembers this many ended shards that the map does not name yet.
const UNNAMED_ENDS_MAX: usize = 256;

/// An atomic migration to this shard. Replicas list it, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub id: MigrationId,
    /// The primary that sends the keys.
    pub source: NodeId,
    pub slots: SlotSet,
}

/// What the cluster must do after changes of the map.
#[derive(Default)]
pub(super) struct Changes {
    /// Whether the map has a new term, version, view or end of a shard.
    has_new_map: bool,
    /// The slots whose rows in the slot table may be out of date.
    pub slots: Slots,
    /// The slots with a version of this node that other nodes do not know yet.
    pub announced: Slots,
    /// This primary has taken slots whose keys have come from another shard.
    pub has_gained: bool,
}

/// The slot map of this node, and what it means for the keys here.
pub struct SlotStates {
    /// The changes of the map and of the open slots that nodes.conf must get.
    pub(super) change_count: ChangeCount,
    /// The keys of a failover group belong to no slot, so none is ever hidden.
    is_group: bool,
    /// Grows with each change of a slot.
    version: u64,
    digest: Digest,
    map: SlotMap<ShardId>,
    /// A summary of the map for each slot, for frequent questions.
    states: Ranges<SlotState>,
    changes: Changes,
    /// The slots for which a rule may be due.
    due: Slots,
    /// The records of a log that belongs to another shard.
    stray: Option<(ShardId, SlotEntry)>,
    /// Open slots from nodes.conf, which the data files may lack. Redis keeps them only there.
    reopened: BTreeMap<Slot, Command<ShardId>>,
    imports: Vec<Import>,
    /// A late give may still name one of these shards. The oldest is first.
    unnamed_ends: VecDeque<(ShardId, End)>,
    /// `None` unless the map is that of a primary.
    primary: Option<Primary>,
}

/// The state that ends with the term of a primary.
#[derive(Default)]
struct Primary {
    /// The epoch of the term.
    term: u64,
    commits: Commits,
    /// The slots whose questions are new.
    unasked: Slots,
    /// The slots with questions that lack an answer.
    asking: Slots,
    /// The shards that owe an answer.
    asked: BTreeMap<ShardId, Asked>,
    /// The slots that an operator wants from their source, each with a time limit.
    demands: BTreeMap<Slot, u64>,
    /// The config epoch that foreign nodes compare with the takes of this primary.
    compared_epoch: Option<u64>,
}

struct Asked {
    /// The time of the first question.
    since_ms: u64,
    /// Until when the primary counts as starting. `u64::MAX` while it loads its data files.
    starting_until_ms: u64,
}

impl SlotStates {
    /// The states of a node of `shard` that has not loaded any data yet.
    pub(super) fn start(shard: ShardId, saved: &Saved<ShardId>, is_group: bool) -> SlotStates {
        let mut started = SlotStates {
            change_count: ChangeCount::default(),
            is_group,
            version: 0,
            digest: Digest::of(&saved.map),
            map: SlotMap::start(shard, saved),
            states: Ranges::of(Span::ALL, SlotState::EMPTY),
            changes: Changes::default(),
            due: Slots::all(),
            stray: None,
            reopened: BTreeMap::new(),
            imports: Vec::new(),
            unnamed_ends: VecDeque::new(),
            primary: None,
        };
        started.note_changed(&Slots::all());
        started
    }

    // ---- what the node asks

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

    /// Forgets the map and the log (CLUSTER RESET).
    pub(super) fn reset(&mut self, shard: ShardId) {
        let started = SlotStates::start(shard, &Saved::default(), self.is_group);
        *self = SlotStates { version: self.version, change_count: self.change_count, ..started };
    }

    /// The statuses in the map, with the open slots of nodes.conf.
    pub(super) fn statuses(&self, slots: &Slots) -> Ranges<Status<ShardId>> {
        let mut statuses = self.map.statuses(slots);
        for (slot, &command) in &self.reopened {
            let Some(&(mut status)) = statuses.get(slot.0) else { continue };
            status.route = match (command, status.route) {
                (Command::SetMigrating(to), Route::Local | Route::Waiting) => {
                    Route::Migrating { to }
                }
                (Command::SetImporting(from), Route::Remote(owner)) => {
                    Route::Importing { from, owner: Some(owner) }
                }
                (Command::SetImporting(from), Route::Unassigned) => {
                    Route::Importing { from, owner: None }
                }
                (_, route) => route,
            };
            statuses.set(span_of(*slot), status);
        }
        statuses
    }

    /// The epoch of the term in which this node decides for its shard.
    pub(super) fn led_term(&self) -> Option<u64> {
        self.primary.as_ref().map(|primary| primary.term)
    }

    pub fn imports(&self) -> &[Import] {
        &self.imports
    }

    /// Whether this primary waits for the source to give a slot.
    pub fn demands(&self, slot: Slot) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.demands.contains_key(&slot))
            && self.state(slot).keys == KeyState::Importing
    }

    fn asked(&self, shard: ShardId) -> Option<&Asked> {
        self.primary.as_ref()?.asked.get(&shard)
    }

    /// How long a shard has owed an answer. 0 if it owes none.
    pub(super) fn unanswered_ms(&self, shard: ShardId, now_ms: u64) -> u64 {
        self.asked(shard).map_or(0, |asked| now_ms - asked.since_ms)
    }

    /// Whether the map has each version that this node has written for `slots`.
    pub(super) fn has_committed(&self, slots: &Slots) -> bool {
        self.map.gossip(slots).versions == self.map.statuses(slots).filter_map(|it| it.newest)
    }

    // ---- changes

    /// Calls the map, and obeys its output.
    pub(super) fn change<R>(&mut self, call: impl FnOnce(&mut SlotMap<ShardId>) -> R) -> R {
        let result = call(&mut self.map);
        let output = self.map.take_output();
        if !self.map.is_primary() && self.primary.take().is_some() {
            self.imports.clear();
        }
        if let Some(primary) = &mut self.primary {
            output.entries.into_iter().for_each(|entry| primary.commits.push(entry));
            primary.unasked.set_all(&output.changed);
        }
        if output.save != Save::No {
            let urgency = if output.save == Save::Now { Urgency::Sync } else { Urgency::Later };
            self.change_count.note(urgency);
            self.changes.has_new_map = true;
            self.digest.update(&self.map.gossip(&output.changed));
        }
        self.changes.announced.set_all(&output.announced);
        self.due.set_all(&output.changed);
        self.note_changed(&output.changed);
        result
    }

    fn note_changed(&mut self, slots: &Slots) {
        let shard = self.map.shard();
        let states = self.statuses(slots).filter_map(|status| Some(SlotState::of(status, shard)));
        let is_gained = |(_, new, old): (Span, &SlotState, &SlotState)| {
            let has_come = old.service != Service::Served && old.keys != KeyState::Plain;
            has_come && new.service == Service::Served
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

    pub(super) fn take_changes(&mut self) -> Changes {
        self.version += 1;
        take(&mut self.changes)
    }

    /// Asserts the invariants that one node can check.
    pub(super) fn check(&self) {
        self.map.check();
        assert_eq!(self.primary.is_some(), self.map.is_primary(), "only a primary has a term");
        if let Some((shard, _)) = self.stray {
            assert!(shard != self.map.shard(), "the records of the own shard are in the map");
            assert!(self.primary.is_none(), "a primary writes the log of its own shard");
        }
    }

    // ---- the log

    /// Applies an entry that the log of `shard` has, in the data files or on the primary.
    pub(super) fn on_entry(&mut self, shard: ShardId, entry: SlotEntry) {
        if !entry.records.iter().all(|(_, record)| record.is_possible_in(shard)) {
            return log::warn!("Ignoring an entry of the shard's log: it has an invalid stamp");
        }
        self.step_down();
        match &mut self.stray {
            _ if shard == self.map.shard() => {
                self.stray = None;
                self.change(|map| map.on_entry(&entry));
            }
            Some((of, stray)) if *of == shard => {
                stray.records.set_all(&entry.records);
                stray.terms = entry.terms;
            }
            _ => {
                self.change(SlotMap::on_log_dropped);
                self.stray = Some((shard, entry));
            }
        }
    }

    /// Call this when the keys are removed for a full synchronization, and when the new primary
    /// writes no entries.
    pub(super) fn on_log_dropped(&mut self) {
        self.step_down();
        self.drop_reopened();
        (self.stray, self.imports) = (None, Vec::new());
        self.change(SlotMap::on_log_dropped);
    }

    /// The shard of the log, if that is not the shard of this node.
    pub(super) fn shard_of_foreign_log(&self) -> Option<ShardId> {
        self.stray.as_ref().map(|&(shard, _)| shard)
    }

    /// The entry for a snapshot of the keys, and the shard whose log it is.
    pub(super) fn snapshot(&self) -> (ShardId, SlotEntry) {
        self.stray.clone().unwrap_or_else(|| (self.map.shard(), self.map.snapshot()))
    }

    /// Changes what the keys of `slots` are on a replica of Valkey, whose primary announces imports
    /// with commands instead of entries. If this node takes over, its first entry logs the change.
    pub(super) fn relabel(&mut self, slots: &SlotSet, keys: Keys<ShardId>) {
        assert!(self.primary.is_none(), "a primary changes records only by the rules of the map");
        let records = to_slots(slots).filter_map(|()| Some(Record { version: None, keys }));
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

    /// Whether entries wait for [`SlotStates::note_progress`].
    #[inline]
    pub fn awaits_log(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| !primary.commits.is_empty())
    }

    /// Commits the entries that have come far enough.
    pub(super) fn note_progress(&mut self, progress: LogProgress, now_ms: u64) {
        let Some(primary) = &mut self.primary else { return };
        for entry in primary.commits.advance(progress, now_ms) {
            self.change(|map| map.on_commit(&entry));
        }
    }

    // ---- roles and shards

    /// Begins a term of this primary. Its keys must be loaded. `nonce` is a random number.
    pub(super) fn lead(&mut self, term: u64, nonce: u64, cx: &Context<'_, ShardId>) {
        self.step_down();
        if term >= self.map.terms().of(self.map.shard()) {
            (self.stray, self.imports) = (None, Vec::new());
            self.primary = Some(Primary { term, ..Primary::default() });
            self.change(|map| map.lead(term, nonce, cx));
        }
    }

    pub(super) fn step_down(&mut self) {
        if self.primary.is_some() {
            self.change(SlotMap::step_down);
        }
    }

    /// Moves this node to another shard. The log stays as it is until the next synchronization.
    pub(super) fn join(&mut self, shard: ShardId) {
        let (former, log) = (self.map.shard(), self.snapshot());
        // After FLUSHSLOTS the shard still owns slots. They must not follow this node.
        let is_owned =
            |status: &Status<ShardId>| status.newest.is_some_and(|it| it.owner == former);
        if !self.map.statuses(&Slots::all()).select(is_owned).is_empty() {
            self.step_down();
        }
        self.drop_reopened();
        self.unnamed_ends.retain(|&(ended, _)| ended != shard);
        self.change(|map| map.join(shard));
        (self.stray, self.imports) = (None, Vec::new());
        self.on_entry(log.0, log.1);
    }

    /// Notes that no known node belongs to `shard` any more.
    pub(super) fn on_shard_end(&mut self, shard: ShardId, end: End) {
        if self.unnamed_ends.len() == UNNAMED_ENDS_MAX {
            self.unnamed_ends.pop_front();
        }
        self.unnamed_ends.push_back((shard, end));
    }

    /// Tells the map of the ended shards that `statuses` name, and returns whether there are any.
    /// Most ended shards never had a slot, and would only make nodes.conf longer.
    pub(super) fn name_ends(&mut self, statuses: &Ranges<Status<ShardId>>) -> bool {
        let unnamed = self.unnamed_ends.len();
        for (_, status) in statuses.iter() {
            let newest = status.newest;
            let named =
                [newest.map(|it| it.owner), newest.and_then(|it| it.keeper()), peer(status)];
            while let Some(at) = self.unnamed_ends.iter().position(|it| named.contains(&Some(it.0)))
            {
                let (shard, end) = self.unnamed_ends.remove(at).expect("the position exists");
                self.change(|map| map.set_end(shard, Some(end)));
            }
        }
        self.unnamed_ends.len() < unnamed
    }

    /// Call this when any shard has a new leader. A shard that has a primary has not ended.
    pub(super) fn on_new_leaders(&mut self, has_primary: impl Fn(ShardId) -> bool) {
        self.unnamed_ends.retain(|&(shard, _)| !has_primary(shard));
        let ended = self.map.ended().keys().copied();
        for shard in ended.filter(|&shard| has_primary(shard)).collect::<Vec<_>>() {
            self.change(|map| map.set_end(shard, None));
        }
    }

    /// Call this after FORGET. The forgotten node may have been the last primary of a dissolved
    /// shard. Then nobody passes the slots of that shard on.
    pub(super) fn give_up_dissolved(&mut self) {
        self.unnamed_ends.iter_mut().for_each(|(_, end)| *end = End::Forgotten);
        for (shard, end) in self.map.ended().clone() {
            if end == End::Dissolved {
                self.change(|map| map.set_end(shard, Some(End::Forgotten)));
            }
        }
    }

    // ---- open slots and imports

    /// Opens a slot as nodes.conf says, as soon as this node leads.
    pub(super) fn reopen(&mut self, slot: Slot, command: Command<ShardId>) {
        self.reopened.insert(slot, command);
        self.note_changed(&span_of(slot).into());
    }

    /// Call this when the primary has named the open slots.
    pub(super) fn drop_reopened(&mut self) {
        if !take(&mut self.reopened).is_empty() {
            self.note_changed(&Slots::all());
        }
    }

    /// Executes a command of an operator or of a migration.
    pub(super) fn execute(
        &mut self,
        command: Command<ShardId>,
        slots: &Slots,
        cx: &Context<'_, ShardId>,
    ) -> Result<(), Refusal> {
        self.change(|map| map.execute(command, slots, cx))
    }

    /// Asks the source for a slot that this primary imports, until `until_ms`.
    pub(super) fn demand(&mut self, slot: Slot, until_ms: u64) {
        let primary = self.primary.as_mut().expect("only a primary imports");
        primary.demands.insert(slot, until_ms);
    }

    /// The questions for the open demands.
    pub(super) fn demand_slots(
        &mut self,
        now_ms: u64,
        cx: &Context<'_, ShardId>,
    ) -> Questions<ShardId> {
        let Some(Primary { demands, .. }) = &mut self.primary else { return Questions::new() };
        let is_open = |slot: &Slot| {
            self.states.get(slot.0).is_some_and(|state| state.keys == KeyState::Importing)
        };
        demands.retain(|slot, until_ms| now_ms < *until_ms && is_open(slot));
        self.map.demands(&demands.keys().map(|&slot| (span_of(slot), ())).collect(), cx)
    }

    pub(super) fn set_imports(&mut self, imports: Vec<Import>) {
        self.imports = imports;
        self.version += 1;
    }

    // ---- what a primary does by itself

    /// Whether [`SlotStates::advance`] has work.
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Lets the next [`SlotStates::advance`] repeat the questions that lack an answer.
    pub(super) fn ask_again(&mut self) {
        if let Some(primary) = &mut self.primary {
            self.due.set_all(&primary.asking);
            primary.unasked.set_all(&primary.asking);
        }
    }

    /// Ends the deletion of the stale slots that have no keys left.
    pub(super) fn note_trimmed(&mut self, cx: &Context<'_, ShardId>) {
        let stale = self.states.select(|state| state.keys == KeyState::Stale);
        let trimmed = stale.within(&cx.with_keys(&stale).complement());
        if !trimmed.is_empty() {
            self.change(|map| map.on_trimmed(&trimmed, cx));
        }
    }

    /// Applies the rules that are due. Returns the questions to send.
    pub(super) fn advance(&mut self, now_ms: u64, cx: &Context<'_, ShardId>) -> Questions<ShardId> {
        let compared_epoch = cx.knows_foreign_node.then_some(cx.config_epoch);
        let Some(primary) = &mut self.primary else {
            let due = take(&mut self.due);
            self.change(|map| map.advance(&due, cx));
            return Questions::new();
        };
        if std::mem::replace(&mut primary.compared_epoch, compared_epoch) != compared_epoch {
            self.due = Slots::all();
        }
        let (due, unasked) = (take(&mut self.due), take(&mut primary.unasked));
        self.change(|map| map.advance(&due, cx));
        self.repair_open_slots(&due, cx);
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

    /// Opens the slots of nodes.conf, and closes the slots whose other end is gone, as Redis does.
    fn repair_open_slots(&mut self, due: &Slots, cx: &Context<'_, ShardId>) {
        for (slot, command) in take(&mut self.reopened) {
            let slots = span_of(slot).into();
            match self.execute(command, &slots, cx) {
                Err(Refusal { reason: Reason::Unresolved, .. }) => self.reopen(slot, command),
                _ => self.note_changed(&slots),
            }
        }
        let is_gone = |shard| shard == self.map.shard() || self.map.ended().contains_key(&shard);
        let orphans = self.map.statuses(due).select(|status| peer(status).is_some_and(is_gone));
        if !orphans.is_empty() {
            self.execute(Command::SetStable, &orphans, cx).expect("an open slot can be closed");
        }
    }

    // ---- messages

    pub(super) fn on_gossip(&mut self, gossip: &Gossip<ShardId>) {
        self.change(|map| map.on_gossip(gossip));
    }

    /// Gives `shard` its slots as Redis would, from a file without a map or for a new cluster.
    pub(super) fn assign(&mut self, shard: ShardId, config_epoch: u64, slots: &SlotSet) {
        let claim = Version::first(config_epoch, shard, slot_map::Kind::Claim);
        let versions = to_slots(slots).filter_map(|()| Some(claim));
        self.step_down();
        self.on_gossip(&Gossip { terms: self.map.terms().clone(), versions });
        self.change_count.note(Urgency::Sync);
    }

    /// Answers the primary of the shard `from`. `has_keys` is whether the copies that `from` asks
    /// about have any keys.
    pub(super) fn on_questions(
        &mut self,
        from: ShardId,
        mut questions: Message<ShardId, Question<ShardId>>,
        has_keys: bool,
        cx: &Context<'_, ShardId>,
    ) -> Message<ShardId, Answer<ShardId>> {
        if let Some(primary) = &mut self.primary {
            self.due.set_all(&questions.body.select(|_| true));
            if has_keys {
                // A power failure could still undo the take. The copy would then be the only one.
                let releases = questions.body.select(|it| matches!(it, Question::Release(_)));
                let early = releases.within(&primary.commits.undurable_slots());
                questions.body = questions.body.within(&early.complement());
            }
        }
        self.change(|map| map.on_questions(from, &questions, cx))
    }

    /// No packet of the asked primary of `shard` has arrived yet, so it may still be starting.
    pub(super) fn note_unheard(&mut self, shard: ShardId, now_ms: u64) {
        if let Some(asked) = self.primary.as_mut().and_then(|it| it.asked.get_mut(&shard)) {
            asked.starting_until_ms = now_ms + ANSWER_MS;
        }
    }

    pub(super) fn on_answers(
        &mut self,
        from: ShardId,
        answers: &Message<ShardId, Answer<ShardId>>,
        is_loading: bool,
        now_ms: u64,
    ) {
        self.change(|map| map.on_answers(from, answers));
        let Some(primary) = &mut self.primary else { return };
        if !answers.body.is_empty() {
            self.due.set_all(&answers.body.select(|_| true));
            primary.asked.remove(&from);
        } else if let Some(asked) = primary.asked.get_mut(&from) {
            let after_load_ms = asked.starting_until_ms.min(now_ms + ANSWER_MS);
            asked.starting_until_ms = if is_loading { u64::MAX } else { after_load_ms };
        }
    }
}

/// The shard at the other end of an open slot.
fn peer(status: &Status<ShardId>) -> Option<ShardId> {
    match status.route {
        Route::Migrating { to: shard } | Route::Importing { from: shard, .. } => Some(shard),
        Route::Unassigned | Route::Local | Route::Waiting | Route::Remote(_) => None,
    }
}

pub(super) fn span_of(slot: Slot) -> Span {
    Span::new(slot.0, slot.0).expect("a slot is in range")
}
