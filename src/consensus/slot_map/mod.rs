//! Which shard owns a slot. [`SlotMap`] is the state machine of one node. It has no I/O and reads
//! no clock. The caller hands it gossip, log entries and commands, and obeys its [`Output`]. In
//! the server, that caller is `protocol/slot_states/`.
//!
//! A failover changes no owner, and a move changes no primary. The owner is written in the log of
//! the shard, beside the keys. So a primary that lacks the keys also knows that it lacks them.
//!
//! | word | meaning |
//! |---|---|
//! | [version](Version) | One step in the history of a slot. It names a shard, the *owner*. |
//! | map | The newest term of each shard, and the newest version of each slot, that a node knows. |
//! | give | A version that says: this shard is to have the slot. Nobody serves the slot yet. |
//! | take | A version that says: this shard has the keys, and serves them. |
//! | force | A take without the consent of the owner. |
//! | merge | A force by ADDSLOTS on a node that has keys of the slot. Others may have the rest. |
//! | keeper | The source of a move. It keeps its keys, hidden, until the owner releases them. |
//! | stamp | The take under which a shard last served its keys. It shows which copy is newer. |
//! | search | An owner without the take asks all shards for their stamps. |
//! | open | A slot is open while it is migrating or importing key by key. |
//! | foreign | A node of another program. It has no map, and follows the rules of Redis. |
//!
//! A move: shard A serves a slot under take 5. A copies the keys to B, pauses writes, and commits
//! give 6 (owner B, keeper A). B gets the give, and commits take 7. A asks B, hears "delete", and
//! deletes its keys.
//!
//! The same move with a failure: B's primary dies before the take. Its successor sees give 6
//! without a take. It deletes the imported keys, repeats the give in its own term, and searches.
//! A has the newest stamp, 5. So B gives the slot back. A searches, too, finds no newer stamp, and
//! takes the slot.
//!
//! # Invariants
//!
//! 1. **Map.** The greater version wins, so the version of a slot never falls on a node. A version
//!    travels with the terms that its sender knows. So a replaced primary steps down before it can
//!    build on a version of its successor. A node saves its own versions before it sends them. A
//!    restart may lose the versions that the node has only heard.
//! 2. **Versions.** Only the owner's primary writes the next version, with an epoch that is at
//!    least its term. The version goes into the log, and enters the map when it is committed. A
//!    primary obeys the newer of log and map. Invariants 9 to 11 name the other writers.
//! 3. **Service.** A primary serves a slot only while the newest version is a take in its own log.
//!    A take stamps the keys, unless they are leaving one by one.
//! 4. **Election.** A winner takes again each slot that it could serve. So a move that neither the
//!    winner nor its voters knew cannot take the slot away later.
//! 5. **Moves.** A move ends with a give that names the source as the keeper. The keeper keeps its
//!    keys and its stamp. The target takes at once only if the give arrives on the connection that
//!    has brought the keys. No import begins over a stamp.
//! 6. **Search.** An owner without the take searches, under a version of its own term. While the
//!    cluster is up, the search skips unavailable shards, but never the keeper or the source of an
//!    open import. It skips a starting shard only if it has found a stamp. If the newest stamp is
//!    elsewhere, and has keys or belongs to an atomic move, the owner gives the slot there.
//!    Otherwise the owner takes. A newer, empty copy shows that the owner's own keys are outdated.
//!    The owner then deletes its keys before the take, but only if a move has copied them.
//! 7. **Deletion.** A shard with a stamp for the slot of another shard keeps asking the owner. A
//!    serving owner gives the slot to a stamp that is newer than its own, and otherwise answers
//!    "delete". Only invariants 6, 7 and 11 discard stamped keys, and none discards importing
//!    keys. A flush can delete both kinds (invariant 10). At rest, only the owner has a stamp.
//! 8. **Answers.** A primary answers only with a lease, and when its entries for the slot are
//!    committed. An answer counts for one version and for one process.
//! 9. **End of a shard.** A keeper fails over even without slots, and does not dissolve. If the map
//!    names a dissolved shard, its last primary gives the slot to its new shard. If the owner is
//!    forgotten, each shard with a stamp searches, and skips nobody.
//! 10. **Operators.** A force has more [`Version::forces`] than the version before it, so it beats
//!     all elections and moves of the former owner. As in Redis, the former owner deletes its
//!     keys. But a slot is *split* if it is open, or if a merge lies between copy and owner. Keys
//!     of a split slot that have never moved become importing instead. A [`View`] stays on its
//!     node, and ends with the next version or with a heartbeat of the owner. FLUSHALL spares the
//!     copy of a keeper until the keeper knows of the take.
//! 11. **Foreign nodes.** The claim of a primary of Redis or Valkey is a version whose `forces` is
//!     the config epoch. It releases all copies. While a primary knows a foreign node, it claims
//!     only takes whose `forces` is its own config epoch, and raises the smaller of the two
//!     numbers. So the map ranks all claims as Redis does. Invariants 1 to 10 hold all the time,
//!     and nothing has to change when the last foreign node is forgotten.
//! 12. **Leftovers.** A node that changes its shard may still have keys of the former one. It
//!     discards such [`Leftovers`] before it leads, because they would otherwise reappear when
//!     their slot moves here. It never discards keys that a record of its present shard explains,
//!     nor keys in a slot of that shard, because these may be the only copy.
//!
//! # What the caller guarantees
//!
//! - The caller obeys each [`Output`] before the next call.
//! - With members, a reply to a client waits for the commit of all earlier entries. A slot is
//!   routed here as soon as its take is in the log.
//! - The current epoch is at least each term, `epoch` and `forces` in the map. So a new term is
//!   greater than all of them.
//! - The caller reports the [end](SlotMap::set_end) of each shard that the map names, even to a
//!   node that has never met that shard. A search waits for an unknown keeper.
//! - The caller checks that the counters from a peer are plausible.
//!
//! # Promises
//!
//! If all shards have members, at most one primary serves a slot, and no acknowledged write is
//! lost. A force ends this promise for its slots. So do FORGET and RESET of a shard that is still
//! needed, a move to or from a foreign primary, and a fault in a shard without members.
//!
//! Without members, each slot ends with one serving owner, which has the newest surviving copy. A
//! failover may lose the latest writes, also those of MIGRATE, and may undo a move that no voter
//! knew. A search overlooks a copy only if the search skips that shard, involves a replaced
//! primary, or asks before the copy returns.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the inputs and outputs, for ranges of slots |
//! | `rules.rs` | what a primary decides about one slot |
//! | `slot.rs` | the state of one slot, and its route |
//! | `commands.rs`, `formats.rs` | commands and refusals; what goes to the disk and to peers |
//! | `ranges.rs` | values for ranges, so that the cost depends on their number |

mod commands;
mod formats;
mod ranges;
mod rules;
mod slot;

use std::collections::BTreeMap;
use std::mem::take;

pub use self::commands::{Command, Leftovers, Reason, Refusal};
pub use self::formats::{
    Answer, End, Entry, Gossip, Keys, Kind, Message, Question, Record, Saved, Terms, Version, View,
};
pub use self::ranges::{Ranges, Slots, Span};
use self::rules::Decision;
pub use self::slot::{Migration, Route, Status};
use self::slot::{Slot, Work};

/// The facts that other parts of the node own. They are valid for one call.
pub struct Context<'a, Id> {
    /// The other shards that this node knows, with or without slots.
    pub peers: &'a BTreeMap<Id, Peer>,
    /// Returns the slots of a span that have keys here, hidden or not. A key that MIGRATE may still
    /// get back counts, too.
    pub occupied: &'a dyn Fn(Span) -> Slots,
    /// Whether this primary has a lease. A primary without members always has one.
    pub has_lease: bool,
    /// Whether this node reaches the majority of the primaries.
    pub is_cluster_up: bool,
    /// Whether this node knows a primary or a replica of another program.
    pub knows_foreign_node: bool,
    /// The config epoch of this node.
    pub config_epoch: u64,
    /// The greatest epoch that another node may use. A force exceeds it.
    pub others_epoch: u64,
}

impl<Id> Context<'_, Id> {
    /// Those of `slots` that are [occupied](Context::occupied).
    pub fn with_keys(&self, slots: &Slots) -> Slots {
        let mut found = Slots::default();
        for (span, ()) in slots.iter() {
            let occupied = (self.occupied)(span).within(&span.into());
            occupied.iter().for_each(|(span, ())| found.push(span, ()));
        }
        found
    }
}

/// The condition of another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Peer {
    /// The primary is expected to answer.
    Working,
    /// The primary will answer when it has loaded its data, which may take minutes.
    Starting,
    /// The primary has failed, or lacks a lease.
    Unavailable,
    /// The primary runs another program, so it never answers.
    Foreign {
        /// The config epoch of that primary. A greater term of the shard shows a successor.
        config_epoch: u64,
    },
}

/// What the caller must do after a call, in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Output<Id> {
    /// Write [`SlotMap::saved`] to nodes.conf.
    pub save: Save,
    /// Append these entries before any further change of keys. Hand each to
    /// [`SlotMap::on_commit`] later.
    pub entries: Vec<Entry<Id>>,
    /// The slots with a version that this node has made. Send their [gossip](SlotMap::gossip) to
    /// all nodes. A source also sends its give on the connection of the migration.
    pub announced: Slots,
    /// The slots that may have a new route, new [questions](SlotMap::questions) or discarded keys.
    /// Their atomic migrations may have ended.
    pub changed: Slots,
}

/// How soon nodes.conf needs a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Save {
    /// Nothing has changed.
    #[default]
    No,
    /// A restart may undo the change. The node then hears the versions again.
    Later,
    /// No gossip, question or answer may leave the node until the file is synced.
    Now,
}

impl<Id> Default for Output<Id> {
    fn default() -> Self {
        let (announced, changed) = Default::default();
        Output { save: Save::No, entries: Vec::new(), announced, changed }
    }
}

/// Questions for the primaries of other shards.
pub type Questions<Id> = BTreeMap<Id, Message<Id, Question<Id>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Replica,
    Primary { nonce: u64 },
}

/// What one node knows about the owners of the slots. `Id` names a shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SlotMap<Id> {
    /// The shard of this node.
    me: Id,
    role: Role,
    terms: Terms<Id>,
    ended: BTreeMap<Id, End>,
    /// Has a value for each slot.
    slots: Ranges<Slot<Id>>,
    output: Output<Id>,
}

impl<Id: Copy + Ord> SlotMap<Id> {
    /// A node of the shard `me` that has just started. The node is a replica with an empty log.
    /// After CLUSTER RESET, a node starts with `Saved::default()` and with a new `me`.
    pub fn start(me: Id, saved: &Saved<Id>) -> Self {
        let (terms, ended) = (saved.map.terms.clone(), saved.ended.clone());
        let (slots, output) = (Ranges::of(Span::ALL, Slot::EMPTY), Output::default());
        let mut map = SlotMap { me, role: Role::Replica, terms, ended, slots, output };
        map.update(&saved.map.versions, |slot, &version| slot.known = Some(version));
        map.update(&saved.views, |slot, &view| slot.view = Some(view));
        map.output.save = Save::No;
        map
    }

    // ---- what the node asks

    /// The shard of this node.
    pub fn shard(&self) -> Id {
        self.me
    }

    /// False as soon as the map has a newer term of this shard. The node has then
    /// [stepped down](SlotMap::step_down).
    pub fn is_primary(&self) -> bool {
        self.role != Role::Replica
    }

    /// The states of some slots. Keep the result until a slot has [changed](Output::changed).
    pub fn statuses(&self, slots: &Slots) -> Ranges<Status<Id>> {
        let status = |slot: &Slot<Id>| {
            let route = match slot.route(self.me, &self.ended) {
                // A foreign primary writes no takes, so its replica goes by the claim.
                Route::Waiting if !self.is_primary() && slot.is_claimed_by(self.me) => Route::Local,
                route => route,
            };
            let Slot { view, record: Record { keys, .. }, .. } = *slot;
            Status { route, newest: slot.newest(), keys, view, migration: slot.work.migration }
        };
        slots.zip_map(&self.slots, |(), slot| Some(status(slot)))
    }

    /// The newest term of each shard.
    pub fn terms(&self) -> &Terms<Id> {
        &self.terms
    }

    /// The shards that no longer exist.
    pub fn ended(&self) -> &BTreeMap<Id, End> {
        &self.ended
    }

    /// The slots for the header of this primary's heartbeats.
    pub fn claimed(&self, cx: &Context<'_, Id>) -> Slots {
        // If foreign nodes ranked a claim otherwise than the map ranks the take, two shards could
        // each yield to the other. Then both would delete their keys (invariant 11).
        self.announced_takes()
            .select(|take| !cx.knows_foreign_node || take.forces == cx.config_epoch)
    }

    /// The slots that this shard has already claimed with `config_epoch`. A restarted primary puts
    /// them into its heartbeats until it leads, because [`SlotMap::claimed`] needs the loaded log.
    pub fn claimed_before(&self, config_epoch: u64) -> Slots {
        let is_claim = |it: Version<Id>| {
            it.owner == self.me
                && it.forces == config_epoch
                && !matches!(it.kind, Kind::Give { .. })
        };
        self.slots.select(|slot| {
            let versions = [slot.known, slot.newest()];
            slot.view.is_none() && versions.iter().all(|it| it.is_some_and(is_claim))
        })
    }

    /// Whether this primary needs a new config epoch for its claims. The new one must be greater
    /// than the [`Version::forces`] in the map.
    pub fn lacks_config_epoch(&self, cx: &Context<'_, Id>) -> bool {
        let is_ahead = |(_, take): (Span, &Version<Id>)| take.forces > cx.config_epoch;
        cx.knows_foreign_node && self.announced_takes().iter().any(is_ahead)
    }

    fn announced_takes(&self) -> Ranges<Version<Id>> {
        self.slots.filter_map(|slot| {
            let known = slot.known?;
            let is_announced = known.owner == self.me && !matches!(known.kind, Kind::Give { .. });
            (is_announced && slot.view.is_none() && slot.is_taken_by(self.me)).then_some(known)
        })
    }

    /// The slots that this shard has given away, and whose take it does not know. A flush must
    /// wait, because the owner may lack the keys (invariant 10).
    pub fn spared(&self) -> Slots {
        self.slots.select(|slot| {
            let keeper = slot.newest().and_then(|newest| newest.keeper());
            slot.record.stamp().is_some() && keeper == Some(self.me)
        })
    }

    /// Whether this shard has a stamp. Then it fails over even without slots (invariant 9).
    pub fn has_stamp(&self) -> bool {
        self.slots.iter().any(|(_, slot)| slot.record.stamp().is_some())
    }

    /// What nodes.conf must have.
    pub fn saved(&self) -> Saved<Id> {
        let views = self.slots.filter_map(|slot| slot.view);
        Saved { map: self.gossip(&Slots::all()), views, ended: self.ended.clone() }
    }

    /// Call this after each call that takes `&mut self`.
    pub fn take_output(&mut self) -> Output<Id> {
        take(&mut self.output)
    }

    /// Asserts the invariants that one node can check.
    pub fn check(&self) {
        assert!(self.slots.select(|_| true) == Slots::all(), "each slot has a state");
        assert!(!self.ended.contains_key(&self.me), "the shard of a node exists");
        self.slots.iter().for_each(|(_, slot)| slot.check(self.me, self.is_primary()));
    }

    // ---- the log

    /// The records of all slots, for a snapshot of the keys.
    pub fn snapshot(&self) -> Entry<Id> {
        let records = self.slots.filter_map(|slot| Some(slot.record));
        Entry { terms: self.terms.clone(), records }
    }

    /// Applies an entry or a snapshot of this shard, from the data files or from the primary.
    pub fn on_entry(&mut self, entry: &Entry<Id>) {
        assert!(!self.is_primary(), "a primary writes its own entries");
        self.learn_terms(&entry.terms);
        self.update(&entry.records, |slot, &record| slot.record = record);
    }

    /// The replica drops its keys and its log, for example before a full synchronization.
    pub fn on_log_dropped(&mut self) {
        assert!(!self.is_primary(), "a primary keeps its log");
        self.update(&Slots::all(), |slot, ()| slot.record = Record::EMPTY);
    }

    /// An entry from this term's [`Output`] is committed. Without members, this means that the
    /// working replicas have the entry, or that a short wait for them has ended.
    pub fn on_commit(&mut self, entry: &Entry<Id>) {
        assert!(self.is_primary(), "the entries of a primary end with its role");
        self.update(&entry.records, |slot, _| slot.work.uncommitted -= 1);
        self.announce(&entry.records.filter_map(|record| record.version));
    }

    /// The primary has deleted all keys of some [discarded](Keys::Discarded) slots.
    pub fn on_trimmed(&mut self, slots: &Slots, cx: &Context<'_, Id>) {
        let trimmed = self.slots.within(slots).select(Slot::is_discarded);
        self.decide(&trimmed, cx, |it, ()| it.slot.record.keys = Keys::Unstamped);
    }

    // ---- roles and shards

    /// This node has won `term`, or has started as a primary without members. The node must have
    /// loaded its data, and learned the maps in its votes. `nonce` is a new random number. The node
    /// stays a replica if the map has a newer term.
    pub fn lead(&mut self, term: u64, nonce: u64, cx: &Context<'_, Id>) {
        self.step_down();
        if term < self.terms.of(self.me) {
            return;
        }
        self.learn_terms(&Terms([(self.me, term)].into()));
        self.role = Role::Primary { nonce };
        // The log may end with entries that were never committed. They count after this entry.
        self.append(self.snapshot().records);
        self.decide(&Slots::all(), cx, |it, ()| it.begin_term());
    }

    /// Ends the role of a primary, with its searches and atomic migrations. No earlier entry may
    /// reach [`SlotMap::on_commit`] afterwards.
    pub fn step_down(&mut self) {
        (self.role, self.output.changed) = (Role::Replica, Slots::all());
        self.update(&Slots::all(), |slot, ()| slot.work = Work::NONE);
    }

    /// Checks that this primary may end its shard by a [join](SlotMap::join) (invariant 9).
    pub fn may_end(&self, cx: &Context<'_, Id>) -> Result<(), Refusal> {
        self.check_rule(&Slots::all(), cx, |it| it.expect_unneeded())
    }

    /// Makes this node a replica in another shard, with an empty log. The shard of a primary ends
    /// by that. So a primary asks [`SlotMap::may_end`] first, unless an operator gives data up.
    pub fn join(&mut self, shard: Id) {
        assert!(shard != self.me, "a primary that stays in its shard steps down");
        if self.is_primary() {
            self.ended.insert(self.me, End::Left);
        }
        self.step_down();
        self.update(&Slots::all(), |slot, ()| (slot.view, slot.record) = (None, Record::EMPTY));
        self.me = shard;
        self.set_end(shard, None);
    }

    /// Discards the keys that this node has brought from another shard (invariant 12), and returns
    /// their slots. Call this before [`SlotMap::lead`], whose first entry logs the change.
    pub fn discard_leftovers(&mut self, leftovers: Leftovers<Id>, cx: &Context<'_, Id>) -> Slots {
        assert!(!self.is_primary(), "the log of a primary explains all of its keys");

        let verdicts = self.evaluate(&Slots::all(), cx, |slot, ()| slot.has_leftovers(leftovers));
        let discarded = verdicts.select(|&has_leftovers| has_leftovers);
        self.update(&discarded, |slot, ()| slot.record.keys = Keys::Discarded);
        discarded
    }

    /// Another shard has ended. With `None`, the shard has a primary again, for example after
    /// FORGET and MEET.
    pub fn set_end(&mut self, shard: Id, end: Option<End>) {
        match end {
            // Only this node can pass on the slots of a shard that it has left.
            Some(_) if self.ended.get(&shard) == Some(&End::Left) => return,
            Some(end) => self.ended.insert(shard, end),
            None => self.ended.remove(&shard),
        };
        (self.output.save, self.output.changed) = (Save::Now, Slots::all());
    }

    // ---- gossip and heartbeats

    /// The map for some slots. Heartbeats and votes carry it for all slots.
    pub fn gossip<T>(&self, slots: &Ranges<T>) -> Gossip<Id> {
        let versions = slots.zip_map(&self.slots, |_, slot| slot.known);
        Gossip { terms: self.terms.clone(), versions }
    }

    /// Learns the newer terms and versions in the map of another node.
    pub fn on_gossip(&mut self, gossip: &Gossip<Id>) {
        self.learn_terms(&gossip.terms);
        self.learn(&gossip.versions);
    }

    fn learn(&mut self, versions: &Ranges<Version<Id>>) {
        self.update(versions, |slot, &version| slot.learn(version));
    }

    /// Learns the newer ones of some terms.
    pub fn learn_terms(&mut self, terms: &Terms<Id>) {
        for (&shard, &term) in &terms.0 {
            if term > self.terms.of(shard) {
                self.terms.0.insert(shard, term);
                self.output.save = Save::Now;
                // A replaced primary must not build on the versions of its successor.
                if shard == self.me {
                    self.step_down();
                }
            }
        }
    }

    /// The primary of `shard` claims `slots` in a heartbeat. This ends the views of its slots.
    pub fn on_claim(&mut self, shard: Id, slots: &Slots) {
        self.update(slots, |slot, ()| {
            if slot.owner() == Some(shard) {
                slot.view = None;
            }
        });
    }

    /// The foreign primary of `shard` claims `slots` and no others, in a heartbeat or in an UPDATE
    /// about it (invariant 11).
    pub fn on_foreign_claim(
        &mut self,
        shard: Id,
        config_epoch: u64,
        slots: &Slots,
        cx: &Context<'_, Id>,
    ) {
        let is_native = cx.peers.get(&shard).is_some_and(|it| !matches!(it, Peer::Foreign { .. }));
        let is_replaced = is_native || config_epoch < self.terms.of(shard);
        if is_replaced || self.ended.contains_key(&shard) {
            return;
        }
        let claim = Version::first(config_epoch, shard, Kind::Claim);
        self.update(slots, |slot, ()| slot.learn(claim));
        // As in Redis 7.2, a claim for a vacant slot wins even with a smaller config epoch.
        let vacant = self.slots.within(slots).filter_map(|slot| {
            let known = slot.known?;
            let is_vacant =
                slot.newest() == slot.known && self.is_vacant_for(shard, known, slot.view);
            is_vacant.then(|| known.next(0, shard, Kind::Claim))
        });
        self.update(&vacant, |slot, &claim| slot.learn(claim));
        self.on_claim(shard, slots);
        self.update(&slots.complement(), |slot, ()| {
            if slot.owner() == Some(shard) {
                slot.view.get_or_insert(View::Unclaimed);
            }
        });
    }

    /// Whether a slot has no owner that could object to the claim of a foreign `claimant`.
    fn is_vacant_for(&self, claimant: Id, known: Version<Id>, view: Option<View<Id>>) -> bool {
        let Version { owner, kind, .. } = known;
        if owner == claimant {
            return matches!(kind, Kind::Give { .. });
        }
        // A view on a third node must not take a slot away from a shard that writes versions.
        let is_own = owner == self.me && self.is_primary();
        match view {
            Some(View::Unclaimed) => true,
            Some(_) if is_own || kind == Kind::Claim => true,
            _ => self.ended.get(&owner) == Some(&End::Forgotten),
        }
    }

    // ---- searches, questions and answers

    /// Does all that is due for some slots. Call this for the slots that have changed or got
    /// answers, and for all slots when the [`Context`] has changed.
    pub fn advance(&mut self, slots: &Slots, cx: &Context<'_, Id>) {
        self.pass_on(slots);
        self.decide(slots, cx, |it, ()| it.advance());
    }

    /// Gives the slots of shards that this node has left to its present shard (invariant 9). An
    /// ended shard has no log, so these versions enter the map at once.
    fn pass_on(&mut self, slots: &Slots) {
        if !self.ended.values().any(|&end| end == End::Left) {
            return;
        }
        self.announce(&self.gossip(slots).versions.filter_map(|known| {
            let give = Kind::Give { keeper: known.keeper() };
            let has_left = self.ended.get(&known.owner) == Some(&End::Left);
            has_left.then(|| known.next(self.terms.of(known.owner), self.me, give))
        }));
    }

    /// The open questions about some slots. Send those about all slots on each tick, because a
    /// question or its answer may be lost.
    pub fn questions(&self, slots: &Slots, cx: &Context<'_, Id>) -> Questions<Id> {
        self.by_shard(&self.evaluate(slots, cx, |it, ()| it.questions()))
    }

    /// The questions for a SETSLOT NODE that was refused with [`Reason::AwaitsGive`].
    pub fn demands(&self, slots: &Slots, cx: &Context<'_, Id>) -> Questions<Id> {
        self.by_shard(&self.evaluate(slots, cx, |it, ()| it.demand()))
    }

    fn by_shard(&self, questions: &Ranges<Vec<(Id, Question<Id>)>>) -> Questions<Id> {
        let Role::Primary { nonce } = self.role else { return Questions::new() };
        let mut bodies: BTreeMap<Id, Ranges<Question<Id>>> = BTreeMap::new();
        for (span, questions) in questions.iter() {
            for &(shard, question) in questions {
                bodies.entry(shard).or_default().push(span, question);
            }
        }
        let message = |body| Message { gossip: self.gossip(&body), nonce, body };
        bodies.into_iter().map(|(shard, body)| (shard, message(body))).collect()
    }

    /// Answers the primary of the shard `from`. Send even an empty answer, because its gossip may
    /// have newer versions.
    pub fn on_questions(
        &mut self,
        from: Id,
        questions: &Message<Id, Question<Id>>,
        cx: &Context<'_, Id>,
    ) -> Message<Id, Answer<Id>> {
        let current = self.receive(questions);
        let answers = self.decide(&current, cx, |it, &question| it.on_question(from, question));
        let body = answers.filter_map(|&answer| answer);
        Message { gossip: self.gossip(&questions.body), nonce: questions.nonce, body }
    }

    /// Keeps the answers of the shard `from` for [`SlotMap::advance`]. Returns the slots for which
    /// that shard has refused a demand.
    pub fn on_answers(&mut self, from: Id, answers: &Message<Id, Answer<Id>>) -> Slots {
        let current = self.receive(answers);
        if self.role != (Role::Primary { nonce: answers.nonce }) {
            return Slots::default();
        }
        self.update(&current, |slot, &answer| {
            if answer != Answer::Refused {
                slot.work.answers.insert(from, answer);
            }
        });
        current.select(|&answer| answer == Answer::Refused)
    }

    /// Learns the gossip of a message. Returns the part of the body that is about the newest
    /// versions (invariant 8).
    fn receive<T: Copy + Eq>(&mut self, message: &Message<Id, T>) -> Ranges<T> {
        self.on_gossip(&message.gossip);
        let versions = message.gossip.versions.zip(&self.slots);
        let same = versions.filter(|&(_, &version, slot)| slot.newest() == Some(version));
        message.body.within(&same.map(|(span, ..)| (span, ())).collect())
    }

    // ---- operators and atomic migrations

    /// Executes a command for all of `slots`, or for none. Reply when the entries are committed.
    pub fn execute(
        &mut self,
        command: Command<Id>,
        slots: &Slots,
        cx: &Context<'_, Id>,
    ) -> Result<(), Refusal> {
        if !self.is_primary() && command == Command::DelSlots {
            self.update(slots, |slot, ()| slot.view = Some(View::Unassigned));
        } else if let Some((span, ())) = slots.iter().next()
            && !self.is_primary()
        {
            return Err(Refusal { slot: span.first(), reason: Reason::NotPrimary });
        }
        if self.is_primary() {
            self.check_rule(slots, cx, |it| it.execute(command))?;
            self.decide(slots, cx, |it, ()| it.execute(command));
        }
        if command == Command::DelSlots {
            self.output.save = Save::Now;
        }
        Ok(())
    }

    /// The source's give has come on the connection that has brought the keys of `slots`. The
    /// import ends: this primary takes each slot whose newest version is that give.
    pub fn on_give(&mut self, slots: &Slots, give: &Gossip<Id>, cx: &Context<'_, Id>) {
        self.on_gossip(give);
        self.decide(&give.versions.within(slots), cx, |it, &give| it.on_give(give));
    }

    /// The connection of an atomic migration has ended, at either end. Keys that have arrived are
    /// discarded. A give stays in force.
    pub fn on_disconnected(&mut self, slots: &Slots) {
        self.update(slots, |slot, ()| slot.work.migration = None);
    }

    // ---- from ranges to the rules for one slot

    /// The result of a rule for each slot of `items`. Nothing changes.
    fn evaluate<T, R: Clone + Eq>(
        &self,
        items: &Ranges<T>,
        cx: &Context<'_, Id>,
        rule: impl Fn(&mut Decision<'_, Id>, &T) -> R,
    ) -> Ranges<R> {
        let (me, terms, ended) = (self.me, &self.terms, &self.ended);
        let [mut results, with_keys] = [false, true].map(|has_keys| {
            items.zip_map(&self.slots, |item, slot| {
                Some(rule(
                    &mut Decision { me, terms, ended, cx, has_keys, slot: slot.clone() },
                    item,
                ))
            })
        });
        // A look at the keys costs time for each slot, so it happens only if the keys matter.
        let keys_matter =
            with_keys.zip_map(&results, |with, without| (with != without).then_some(()));
        results.set_all(&with_keys.within(&cx.with_keys(&keys_matter)));
        results
    }

    /// Applies a rule, and returns its results. A replica applies no rules.
    fn decide<T, R: Clone + Eq>(
        &mut self,
        items: &Ranges<T>,
        cx: &Context<'_, Id>,
        rule: impl Fn(&mut Decision<'_, Id>, &T) -> R,
    ) -> Ranges<R> {
        if !self.is_primary() {
            return Ranges::default();
        }
        let decided = self.evaluate(items, cx, |it, item| (rule(it, item), it.slot.clone()));
        let records = decided
            .zip_map(&self.slots, |(_, new), old| (new.record != old.record).then_some(new.record));
        self.update(&decided, |slot, (_, new)| slot.clone_from(new));
        self.append(records);
        decided.filter_map(|(result, _)| Some(result.clone()))
    }

    /// Checks that a rule accepts all slots. Nothing changes.
    fn check_rule(
        &self,
        slots: &Slots,
        cx: &Context<'_, Id>,
        rule: impl Fn(&mut Decision<'_, Id>) -> Result<(), Reason>,
    ) -> Result<(), Refusal> {
        for (span, result) in self.evaluate(slots, cx, |it, ()| rule(it)).iter() {
            result.map_err(|reason| Refusal { slot: span.first(), reason })?;
        }
        Ok(())
    }

    fn append(&mut self, records: Ranges<Record<Id>>) {
        if !records.is_empty() {
            self.update(&records, |slot, _| slot.work.uncommitted += 1);
            self.output.entries.push(Entry { terms: self.terms.clone(), records });
        }
    }

    /// Puts versions that this node has made into the map.
    fn announce(&mut self, versions: &Ranges<Version<Id>>) {
        let announced = versions.zip_map(&self.slots, |&version, slot| {
            if Some(version) <= slot.known {
                return None;
            }
            self.output.save = Save::Now;
            // Only heartbeats spread a merge, as in Redis. `redis-cli --cluster fix` gives up if
            // a node learns of the new owner between two of its commands.
            slot.known.is_none_or(|known| known.merged == version.merged).then_some(())
        });
        self.output.announced.set_all(&announced);
        self.learn(versions);
    }

    /// Each change of a slot passes here, so no rule can forget to save or to report it.
    fn update<T>(&mut self, items: &Ranges<T>, change: impl Fn(&mut Slot<Id>, &T)) {
        let changed = items.zip_map(&self.slots, |item, old| {
            let mut new = old.clone();
            change(&mut new, item);
            assert!(new.known >= old.known, "the version of a slot never falls");
            if new.known != old.known || new.view != old.view {
                self.output.save = self.output.save.max(Save::Later);
            }
            (new != *old).then_some(new)
        });
        let shown =
            changed.zip_map(&self.slots, |new, old| new.differs_for_caller(old).then_some(()));
        self.output.changed.set_all(&shown);
        self.slots.set_all(&changed);
    }
}
