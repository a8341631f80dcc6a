//! Slot ownership: which shard owns each slot, and when a copy of a slot's keys may be deleted.
//!
//! [`SlotMap`] is the state machine of one node. It performs no I/O and reads no clock. The caller
//! feeds it gossip, log entries and commands, and then carries out its [`SlotMapOutput`]. In the
//! server, the caller is `cluster/protocol/slot_states/`.
//!
//! Slots are owned by shards rather than by nodes, so a failover never changes an owner and a
//! migration never changes a primary. Ownership is recorded in the shard's log, in order with the
//! writes to the keys. A primary that is missing a slot's keys is therefore also missing the record
//! that would let it serve them.
//!
//! # Concepts
//!
//! - The history of a slot is a sequence of [versions](SlotVersion), each of which names an
//!   *owner*. A node's *map* holds the newest version of each slot and the newest term of each
//!   shard that the node knows.
//! - Moving a slot takes two versions. A *transfer offer* names the new owner, and nobody serves
//!   the slot until that owner writes a *transfer accept*, which states that it has the keys.
//! - The *migration source* keeps its copy of the keys, hidden, until the new owner releases it.
//! - A *versioned copy* is a copy that remembers its `last_served_version`, which is the accept
//!   under which the shard last served it. Comparing these tells which of two copies is newer.
//! - A *forced assignment* is an accept without the owner's consent. It is a *merge* if it comes
//!   from ADDSLOTS on a node that has keys in the slot, while other nodes may have the rest.
//! - A slot is *open* while it is migrating or importing key by key.
//! - A *foreign* node runs Redis or Valkey. It has no map, and follows the rules of Redis.
//!
//! # Examples
//!
//! A successful migration: shard A serves a slot under accept 5. It copies the keys to B, pauses
//! writes, and commits offer 6 (owner B, source A). B receives the offer and commits accept 7. A
//! asks B whether it may delete its copy, and does so when B agrees.
//!
//! The same migration with a failure: B's primary dies before accepting. Its successor sees offer 6
//! but no accept, so it deletes the imported keys, repeats the offer in its own term and starts
//! ownership recovery. A has the newest copy, last served under version 5, so B offers the slot
//! back to A. A runs recovery too, finds no newer copy, and accepts.
//!
//! # Invariants
//!
//! 1. **Map.** The higher version wins, so a slot's version never decreases on a node. A version is
//!    always sent together with the terms that the sender knows, so a replaced primary steps down
//!    before it can build on a version written by its successor. A node persists its own versions
//!    before it sends them. Versions that it has only heard of may be lost in a restart.
//! 2. **Versions.** Only the owner's primary writes the next version, with an epoch no lower than
//!    its term. The version goes into the log first, and enters the map once it is committed. A
//!    primary acts on whichever of the two is newer. Invariants 9 to 11 describe the other writers.
//! 3. **Service.** A primary serves a slot only while the newest version is an accept in its own
//!    log. The accept becomes the copy's `last_served_version`, unless the keys are being migrated
//!    away one by one.
//! 4. **Election.** A newly elected primary accepts again every slot that it could serve. This
//!    prevents a migration that neither it nor its voters knew about from taking the slot away
//!    later.
//! 5. **Migration.** A migration ends with an offer that names the source, which keeps its
//!    versioned copy. The target accepts immediately only if the offer arrives on the connection
//!    that carried the keys. An import never starts on top of a versioned copy.
//! 6. **Ownership recovery.** A shard can own a slot without having accepted it, typically because
//!    its primary failed during an import. It cannot tell who has the latest data, so it asks every
//!    shard for its `last_served_version`, under a version from its own term. It always waits for
//!    the migration source and for the source of an open import. While the cluster is up it may
//!    skip other unavailable shards, and also shards that are still starting once it has found some
//!    versioned copy. If another shard has the newest copy (non-empty, or left by an atomic
//!    migration), the owner offers the slot to that shard. Otherwise it accepts. A newer but empty
//!    copy shows that the owner's own keys are outdated; the owner then deletes them before
//!    accepting, but only if a migration has copied them.
//! 7. **Deletion.** A shard that has a versioned copy of another shard's slot keeps asking the
//!    owner about it. A serving owner offers the slot to a copy that is newer than its own, and
//!    otherwise answers "delete". Only invariants 6, 7 and 11 discard a versioned copy, and none of
//!    them discards importing keys. A flush can delete both kinds (invariant 10). In a steady
//!    state, only the owner has a versioned copy.
//! 8. **Answers.** A primary answers questions only while it holds a lease and its entries for the
//!    slot are committed. An answer is valid only for one version and for the process that asked.
//! 9. **End of a shard.** A migration source fails over even if it owns no slots, and does not
//!    dissolve. If the map still names a dissolved shard, that shard's last primary offers the slot
//!    to the shard that it has joined. If the owner is forgotten, every shard with a versioned copy
//!    runs recovery, without skipping anyone.
//! 10. **Operators.** A forced assignment raises [`SlotVersion::force_epoch`], so it overrides all
//!     elections and migrations of the former owner. As in Redis, the former owner then deletes its
//!     keys. The exception is a *split* slot: one that is open, or where a merge lies between the
//!     copy and the owner's version. Keys of a split slot that were never migrated become importing
//!     keys instead. A [`LocalView`] never leaves its node, and ends with the next version or a
//!     heartbeat from the owner. FLUSHALL spares a migration source's copy until the source has
//!     learned of the accept.
//! 11. **Foreign nodes.** A claim by a Redis or Valkey primary becomes a version whose
//!     `force_epoch` is the claimant's config epoch, and it releases all other copies. While a
//!     primary knows a foreign node, it claims only the accepts whose `force_epoch` equals its own
//!     config epoch, and raises whichever of the two is lower. The map therefore ranks claims
//!     exactly as Redis does. Invariants 1 to 10 hold throughout, so nothing has to change when the
//!     last foreign node is forgotten.
//! 12. **Leftovers.** A node that changes shards may still have keys from the former one. It
//!     discards these [`Leftovers`] before it becomes a primary, because they would otherwise
//!     reappear when their slot migrates here. It never discards keys that a record of its current
//!     shard accounts for, nor keys in a slot that this shard owns, because they may be the only
//!     copy.
//!
//! # Requirements on the caller
//!
//! - Carry out each [`SlotMapOutput`] before making the next call.
//! - In quorum mode, hold every reply to a client until all earlier entries are committed, because
//!   a slot is routed to this node as soon as its accept is in the log.
//! - Keep the current epoch at or above every term, `epoch` and `force_epoch` in the map, so that a
//!   new term exceeds all of them.
//! - Report the [end](SlotMap::set_end) of every shard that the map names, even on a node that has
//!   never met that shard, because recovery waits for an unknown migration source.
//! - Before [`SlotMap::advance`], look at its [risks](SlotMap::risks), and preserve and report what
//!   may be lost.
//! - Check that the counters received from peers are plausible.
//!
//! # Guarantees
//!
//! If all shards are in quorum mode, at most one primary serves a slot and no acknowledged write is
//! lost. A forced assignment voids this guarantee for its slots. So do FORGET or RESET of a shard
//! that is still needed, a migration to or from a foreign primary, and a fault in a shard that is
//! not in quorum mode.
//!
//! Without quorum mode, each slot eventually has one serving owner, which has the newest surviving
//! copy. A failover may lose the latest writes, including those of MIGRATE, and may undo a
//! migration that no voter knew about. Recovery misses a copy only if it skips that shard, if a
//! replaced primary takes part, or if it asks before the copy reappears.
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `mod.rs` | the inputs and outputs, which operate on ranges of slots |
//! | `rules.rs` | the decisions that a primary makes about one slot |
//! | `slot.rs` | the state of one slot, and where its requests go |
//! | `commands.rs` | commands, and the reasons for refusing them |
//! | `formats.rs` | the types that are stored on disk or sent to peers |
//! | `ranges.rs` | a range map, so that costs depend on the number of ranges rather than slots |

mod commands;
mod formats;
mod ranges;
mod rules;
mod slot;

use std::collections::BTreeMap;
use std::mem::take;

use base::sort::CollectByInserting;

pub use self::commands::{Leftovers, RefusalReason, SlotCommand, SlotRefusal};
pub use self::formats::{
    CopyState, LocalView, MoveKind, SavedSlotMap, ShardEnd, ShardTerms, SlotAnswer, SlotGossip,
    SlotMapEntry, SlotMessage, SlotQuestion, SlotRecord, SlotVersion, VersionKind,
};
pub use self::ranges::{RangeMap, SlotSpan, Slots};
use self::rules::Decision;
pub use self::slot::{MigrationRole, ShardRoute, SlotStatus};
use self::slot::{Slot, Work};

/// The facts that the slot map needs from the rest of the node. They are valid for one call.
pub struct SlotMapContext<'a, Id> {
    /// The other shards that this node knows, with or without slots.
    pub peers: &'a BTreeMap<Id, PeerShard>,
    /// Returns the slots in a span that have keys on this node, whether hidden or not. An in-flight
    /// key that MIGRATE may still roll back counts too.
    pub occupied: &'a dyn Fn(SlotSpan) -> Slots,
    /// Whether this primary holds a lease. Always true outside quorum mode.
    pub has_lease: bool,
    /// Whether this node can reach a majority of the primaries, and the cluster would serve
    /// requests without the shards that are down. If not, waiting for them costs no service.
    pub is_cluster_up: bool,
    /// Whether this node knows any Redis or Valkey node, primary or replica.
    pub knows_foreign_node: bool,
    /// The config epoch of this node.
    pub config_epoch: u64,
    /// The highest epoch that another node may be using. A forced assignment must exceed it.
    pub others_epoch: u64,
}

impl<Id> SlotMapContext<'_, Id> {
    /// Returns the subset of `slots` that is [occupied](SlotMapContext::occupied).
    pub fn with_keys(&self, slots: &Slots) -> Slots {
        let mut found = Slots::default();
        for (span, ()) in slots.iter() {
            let occupied = (self.occupied)(span).within(&span.into());
            for (span, ()) in occupied.iter() {
                found.push(span, ());
            }
        }
        found
    }
}

/// Whether another shard can be expected to answer questions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PeerShard {
    /// The primary is expected to answer.
    Working,
    /// The primary will answer once it has loaded its data, which can take minutes.
    Starting,
    /// The primary has failed or holds no lease.
    Unavailable,
    /// The primary runs Redis or Valkey, so it never answers.
    Foreign {
        /// That primary's config epoch. If the shard has a higher term, the primary has been
        /// replaced.
        config_epoch: u64,
    },
}

/// A step of [`SlotMap::advance`] that may lose keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotRisk {
    /// Ownership recovery ends without the answer of a shard that may have the newest copy.
    SkipsShard,
    /// Ownership recovery ends because no shard has any copy.
    FindsNoCopy,
    /// This shard discards keys that, as far as its log shows, no migration has copied.
    DiscardsKeys,
}

/// What the caller must do after a call, in field order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SlotMapOutput<Id> {
    /// Whether to write [`SlotMap::saved`] to nodes.conf.
    pub save: SaveRequest,
    /// Entries to append to the log before any further change to the keys. Pass each one to
    /// [`SlotMap::on_commit`] once it is committed.
    pub entries: Vec<SlotMapEntry<Id>>,
    /// Slots for which this node has created a version. Send their [gossip](SlotMap::gossip) to all
    /// nodes. A migration source also sends its offer on the migration's connection.
    pub announced: Slots,
    /// Slots that may have a new route, new [questions](SlotMap::questions) or discarded keys, or
    /// whose atomic migration may have ended.
    pub changed: Slots,
}

/// How urgently a change must be written to nodes.conf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SaveRequest {
    /// Nothing has changed.
    #[default]
    No,
    /// The change may be lost in a restart, because the node will hear these versions again.
    Later,
    /// No gossip, question or answer may be sent until the file is fsynced.
    Now,
}

impl<Id> Default for SlotMapOutput<Id> {
    fn default() -> Self {
        SlotMapOutput {
            save: SaveRequest::No,
            entries: Vec::new(),
            announced: Slots::default(),
            changed: Slots::default(),
        }
    }
}

/// The questions to send to the primaries of other shards, by shard.
pub type QuestionsByShard<Id> = BTreeMap<Id, SlotMessage<Id, SlotQuestion<Id>>>;

/// Whether this node writes versions. A primary puts `nonce` in its questions, so that it can
/// recognize and ignore the answers meant for an earlier process or term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Replica,
    Primary { nonce: u64 },
}

/// What one node knows about slot ownership. `Id` identifies a shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SlotMap<Id> {
    /// The shard of this node.
    me: Id,
    role: Role,
    terms: ShardTerms<Id>,
    /// The shards that no longer exist.
    ended: BTreeMap<Id, ShardEnd>,
    /// The state of every slot. There are no gaps.
    slots: RangeMap<Slot<Id>>,
    /// What the caller has to do, collected until [`SlotMap::take_output`].
    output: SlotMapOutput<Id>,
}

impl<Id: Copy + Ord> SlotMap<Id> {
    /// Creates the map of a node in shard `me` that has just started, as a replica with an empty
    /// log. After CLUSTER RESET, pass a new `me` and `SavedSlotMap::default()`.
    pub fn start(me: Id, saved: &SavedSlotMap<Id>) -> Self {
        let mut map = SlotMap {
            me,
            role: Role::Replica,
            terms: saved.map.terms.clone(),
            ended: saved.ended.clone(),
            slots: RangeMap::of(SlotSpan::ALL, Slot::EMPTY),
            output: SlotMapOutput::default(),
        };

        map.update(&saved.map.versions, |slot, &version| slot.known = Some(version));
        map.update(&saved.views, |slot, &view| slot.view = Some(view));
        map.output.save = SaveRequest::No;
        map
    }

    // ---- queries

    /// The shard of this node.
    pub fn shard(&self) -> Id {
        self.me
    }

    /// Whether this node acts as the primary. It [steps down](SlotMap::step_down) as soon as the
    /// map learns of a newer term for its shard.
    pub fn is_primary(&self) -> bool {
        self.role != Role::Replica
    }

    /// The status of each of `slots`. The result stays valid until a slot is reported as
    /// [changed](SlotMapOutput::changed).
    pub fn statuses(&self, slots: &Slots) -> RangeMap<SlotStatus<Id>> {
        let status = |slot: &Slot<Id>| {
            let route = match slot.route(self.me, &self.ended) {
                // A foreign primary writes no accepts, so its replicas rely on the claim instead.
                ShardRoute::Waiting if !self.is_primary() && slot.is_claimed_by(self.me) => {
                    ShardRoute::Local
                }
                route => route,
            };
            let Slot { view, record: SlotRecord { keys, .. }, .. } = *slot;
            SlotStatus { route, newest: slot.newest(), keys, view, migration: slot.work.migration }
        };
        slots.zip_map(&self.slots, |(), slot| Some(status(slot)))
    }

    /// The newest term of each shard.
    pub fn terms(&self) -> &ShardTerms<Id> {
        &self.terms
    }

    /// The shards that no longer exist.
    pub fn ended(&self) -> &BTreeMap<Id, ShardEnd> {
        &self.ended
    }

    /// The slots that this primary claims in the header of its heartbeats.
    pub fn claimed(&self, cx: &SlotMapContext<'_, Id>) -> Slots {
        // If foreign nodes ranked a claim differently from how the map ranks its accept, two shards
        // could each yield to the other, and both would delete their keys (invariant 11).
        self.announced_accepts()
            .select(|accept| !cx.knows_foreign_node || accept.force_epoch == cx.config_epoch)
    }

    /// The slots that this shard has previously claimed under `config_epoch`. A restarted primary
    /// puts these in its heartbeats until it leads again, because [`SlotMap::claimed`] needs the
    /// log to be loaded.
    pub fn claimed_before(&self, config_epoch: u64) -> Slots {
        let is_claim = |version: SlotVersion<Id>| {
            version.owner == self.me && version.force_epoch == config_epoch && !version.is_offer()
        };
        self.slots.select(|slot| {
            slot.view.is_none()
                && slot.known.is_some_and(is_claim)
                && slot.newest().is_some_and(is_claim)
        })
    }

    /// Whether this primary needs a new config epoch before it can claim its slots. The new epoch
    /// must exceed every [`SlotVersion::force_epoch`] in the map.
    pub fn lacks_config_epoch(&self, cx: &SlotMapContext<'_, Id>) -> bool {
        let is_ahead =
            |(_, accept): (SlotSpan, &SlotVersion<Id>)| accept.force_epoch > cx.config_epoch;
        cx.knows_foreign_node && self.announced_accepts().iter().any(is_ahead)
    }

    /// The committed versions of the slots that this shard serves and shows as its own.
    fn announced_accepts(&self) -> RangeMap<SlotVersion<Id>> {
        self.slots.filter_map(|slot| {
            let known = slot.known?;
            let is_announced = known.owner == self.me && !known.is_offer();
            (is_announced && slot.view.is_none() && slot.is_accepted_by(self.me)).then_some(known)
        })
    }

    /// The slots that this shard has offered to another shard without having seen the accept yet. A
    /// flush must wait for them, because the new owner may not have the keys (invariant 10).
    pub fn offered_slots(&self) -> Slots {
        self.slots.select(|slot| {
            let source = slot.newest().and_then(|newest| newest.migration_source());
            slot.record.last_served_version().is_some() && source == Some(self.me)
        })
    }

    /// Whether this shard has a versioned copy of any slot. If so, it fails over even if it owns no
    /// slots (invariant 9).
    pub fn has_versioned_copy(&self) -> bool {
        self.slots.iter().any(|(_, slot)| slot.record.last_served_version().is_some())
    }

    /// The state to store in nodes.conf.
    pub fn saved(&self) -> SavedSlotMap<Id> {
        let views = self.slots.filter_map(|slot| slot.view);
        SavedSlotMap { map: self.gossip(&Slots::all()), views, ended: self.ended.clone() }
    }

    /// Returns and clears the pending output. Call this after every method that takes `&mut self`.
    pub fn take_output(&mut self) -> SlotMapOutput<Id> {
        take(&mut self.output)
    }

    /// Asserts the invariants that can be checked on a single node.
    pub fn check(&self) {
        assert!(self.slots.select(|_| true) == Slots::all(), "each slot has a state");
        assert!(!self.ended.contains_key(&self.me), "the shard of a node exists");
        for (_, slot) in self.slots.iter() {
            slot.check(self.me, self.is_primary());
        }
    }

    // ---- the log

    /// The records of all slots, to be stored with a snapshot of the keys.
    pub fn snapshot(&self) -> SlotMapEntry<Id> {
        let records = self.slots.filter_map(|slot| Some(slot.record));
        SlotMapEntry { terms: self.terms.clone(), records }
    }

    /// Applies a log entry or a snapshot of this shard, read from the data files or received from
    /// the primary.
    pub fn on_entry(&mut self, entry: &SlotMapEntry<Id>) {
        assert!(!self.is_primary(), "a primary writes its own entries");
        self.learn_terms(&entry.terms);
        self.update(&entry.records, |slot, &record| slot.record = record);
    }

    /// Call this when the replica drops its keys and its log, for example before a full sync.
    pub fn on_log_dropped(&mut self) {
        assert!(!self.is_primary(), "a primary keeps its log");
        self.update(&Slots::all(), |slot, ()| slot.record = SlotRecord::EMPTY);
    }

    /// Call this when an entry from this term's [`SlotMapOutput`] is committed. Outside quorum
    /// mode, that means that the working replicas have it, or that a short wait for them has timed
    /// out.
    pub fn on_commit(&mut self, entry: &SlotMapEntry<Id>) {
        assert!(self.is_primary(), "the entries of a primary end with its role");
        self.update(&entry.records, |slot, _| {
            assert!(!slot.is_committed(), "an entry commits once, in the term that wrote it");
            slot.work.uncommitted -= 1;
        });
        self.announce(&entry.records.filter_map(|record| record.version));
    }

    /// Call this when the primary has deleted all keys in some [discarded](CopyState::Discarded)
    /// slots.
    pub fn on_trimmed(&mut self, slots: &Slots, cx: &SlotMapContext<'_, Id>) {
        let trimmed = self.slots.within(slots).select(Slot::is_discarded);
        self.decide(&trimmed, cx, |decision, ()| {
            decision.slot.record.keys = CopyState::Unversioned
        });
    }

    // ---- roles and shards

    /// Makes this node the primary, because it has won `term` or has started as a primary outside
    /// quorum mode. It must have loaded its data and merged the maps that came with its votes.
    /// `nonce` must be a fresh random number.
    ///
    /// The node remains a replica if the map already has a newer term.
    pub fn lead(&mut self, term: u64, nonce: u64, cx: &SlotMapContext<'_, Id>) {
        self.step_down();
        if term < self.terms.of(self.me) {
            return;
        }

        self.learn_terms(&ShardTerms([(self.me, term)].into()));
        self.role = Role::Primary { nonce };

        // The log may end with entries that were never committed. Repeating all records makes them
        // take effect when this entry commits.
        self.append(self.snapshot().records);
        self.decide(&Slots::all(), cx, |decision, ()| decision.begin_term());
    }

    /// Makes this node a replica, which aborts its recoveries and atomic migrations. Earlier
    /// entries must not be passed to [`SlotMap::on_commit`] afterwards.
    pub fn step_down(&mut self) {
        self.role = Role::Replica;
        self.output.changed = Slots::all();
        self.update(&Slots::all(), |slot, ()| slot.work = Work::NONE);
    }

    /// Checks that this primary may dissolve its shard by [joining](SlotMap::join) another one
    /// (invariant 9).
    pub fn may_end(&self, cx: &SlotMapContext<'_, Id>) -> Result<(), SlotRefusal> {
        self.check_rule(&Slots::all(), cx, |decision| decision.expect_unneeded())
    }

    /// Makes this node a replica of another shard, with an empty log. If the node is a primary,
    /// this dissolves its shard, so check [`SlotMap::may_end`] first unless an operator has chosen
    /// to give up the data.
    pub fn join(&mut self, shard: Id) {
        assert!(shard != self.me, "a primary that stays in its shard steps down");
        if self.is_primary() {
            self.ended.insert(self.me, ShardEnd::Left);
        }

        self.step_down();
        self.update(&Slots::all(), |slot, ()| {
            slot.view = None;
            slot.record = SlotRecord::EMPTY;
        });
        self.me = shard;
        self.set_end(shard, None);
    }

    /// Discards the keys that this node has brought from another shard (invariant 12), and returns
    /// their slots. Call this before [`SlotMap::lead`], whose first entry logs the change.
    pub fn discard_leftovers(
        &mut self,
        leftovers: Leftovers<Id>,
        cx: &SlotMapContext<'_, Id>,
    ) -> Slots {
        assert!(!self.is_primary(), "the log of a primary explains all of its keys");

        let verdicts = self.evaluate(&Slots::all(), cx, |slot, ()| slot.has_leftovers(leftovers));
        let discarded = verdicts.select(|&has_leftovers| has_leftovers);
        self.update(&discarded, |slot, ()| slot.record.keys = CopyState::Discarded);
        discarded
    }

    /// Records that another shard no longer exists. `None` means that it has a primary again, for
    /// example after FORGET followed by MEET.
    pub fn set_end(&mut self, shard: Id, end: Option<ShardEnd>) {
        match end {
            // Keep `Left`, because only this node can pass on the slots of a shard that it left.
            Some(_) if self.ended.get(&shard) == Some(&ShardEnd::Left) => return,
            Some(end) => self.ended.insert(shard, end),
            None => self.ended.remove(&shard),
        };

        self.output.save = SaveRequest::Now;
        self.output.changed = Slots::all();
    }

    // ---- gossip and heartbeats

    /// The part of the map that covers `slots`. Heartbeats and votes carry the whole map.
    pub fn gossip<T>(&self, slots: &RangeMap<T>) -> SlotGossip<Id> {
        let versions = slots.zip_map(&self.slots, |_, slot| slot.known);
        SlotGossip { terms: self.terms.clone(), versions }
    }

    /// Merges the newer terms and versions from another node's map.
    pub fn on_gossip(&mut self, gossip: &SlotGossip<Id>) {
        self.learn_terms(&gossip.terms);
        self.learn(&gossip.versions);
    }

    /// Adds to the map those of `versions` that are newer than the known ones.
    fn learn(&mut self, versions: &RangeMap<SlotVersion<Id>>) {
        self.update(versions, |slot, &version| slot.learn(version));
    }

    /// Merges the terms that are newer than the known ones.
    pub fn learn_terms(&mut self, terms: &ShardTerms<Id>) {
        for (&shard, &term) in &terms.0 {
            if term > self.terms.of(shard) {
                self.terms.0.insert(shard, term);
                self.output.save = SaveRequest::Now;
                // A replaced primary must not build on the versions of its successor.
                if shard == self.me {
                    self.step_down();
                }
            }
        }
    }

    /// Handles a heartbeat in which the primary of `shard` claims `slots`. This clears the local
    /// views of those that the shard owns.
    pub fn on_claim(&mut self, shard: Id, slots: &Slots) {
        self.update(slots, |slot, ()| {
            if slot.owner() == Some(shard) {
                slot.view = None;
            }
        });
    }

    /// Handles a heartbeat or an UPDATE according to which the foreign primary of `shard` claims
    /// exactly `slots` (invariant 11).
    pub fn on_foreign_claim(
        &mut self,
        shard: Id,
        config_epoch: u64,
        slots: &Slots,
        cx: &SlotMapContext<'_, Id>,
    ) {
        let is_native =
            cx.peers.get(&shard).is_some_and(|peer| !matches!(peer, PeerShard::Foreign { .. }));
        let is_replaced = is_native || config_epoch < self.terms.of(shard);
        if is_replaced || self.ended.contains_key(&shard) {
            return;
        }

        let claim = SlotVersion::first(config_epoch, shard, VersionKind::Claim);
        self.update(slots, |slot, ()| slot.learn(claim));

        // As in Redis 7.2, a claim for a vacant slot wins even with a lower config epoch.
        let vacant = self.slots.within(slots).filter_map(|slot| {
            let known = slot.known?;
            let is_vacant =
                slot.newest() == slot.known && self.is_vacant_for(shard, known, slot.view);
            is_vacant.then(|| known.next(0, shard, VersionKind::Claim))
        });
        self.update(&vacant, |slot, &claim| slot.learn(claim));

        self.on_claim(shard, slots);
        self.update(&slots.complement(), |slot, ()| {
            if slot.owner() == Some(shard) {
                slot.view.get_or_insert(LocalView::Unclaimed);
            }
        });
    }

    /// Whether a slot has no owner that could contest the claim of the foreign shard `claimant`.
    fn is_vacant_for(
        &self,
        claimant: Id,
        known: SlotVersion<Id>,
        view: Option<LocalView<Id>>,
    ) -> bool {
        let SlotVersion { owner, kind, .. } = known;
        if owner == claimant {
            return matches!(kind, VersionKind::TransferOffer { .. });
        }

        // A local view on a third node must not take a slot away from a shard that writes
        // versions.
        let is_own = owner == self.me && self.is_primary();
        match view {
            Some(LocalView::Unclaimed) => true,
            Some(_) if is_own || kind == VersionKind::Claim => true,
            _ => self.ended.get(&owner) == Some(&ShardEnd::Forgotten),
        }
    }

    // ---- ownership recovery, questions and answers

    /// Applies the rules that are due for `slots`. Call this for slots that have changed or
    /// received answers, and for all slots when the [`SlotMapContext`] has changed.
    pub fn advance(&mut self, slots: &Slots, cx: &SlotMapContext<'_, Id>) {
        self.pass_on(slots);
        self.decide(slots, cx, |decision, ()| decision.advance());
    }

    /// The risks that [`SlotMap::advance`] would take with the same arguments.
    pub fn risks(&self, slots: &Slots, cx: &SlotMapContext<'_, Id>) -> RangeMap<SlotRisk> {
        if !self.is_primary() {
            return RangeMap::default();
        }
        let risks = self.evaluate(slots, cx, |decision, ()| decision.advance_with_risk());
        risks.filter_map(|&risk| risk)
    }

    /// Offers the slots of the shards that this node has left to its current shard (invariant 9). A
    /// dissolved shard has no log, so these versions enter the map immediately.
    fn pass_on(&mut self, slots: &Slots) {
        if !self.ended.values().any(|&end| end == ShardEnd::Left) {
            return;
        }

        let offers = self.gossip(slots).versions.filter_map(|known| {
            if self.ended.get(&known.owner) != Some(&ShardEnd::Left) {
                return None;
            }
            let offer = VersionKind::TransferOffer { source: known.migration_source() };
            Some(known.next(self.terms.of(known.owner), self.me, offer))
        });
        self.announce(&offers);
    }

    /// The unanswered questions about `slots`. Resend the questions for all slots on every tick,
    /// because a question or its answer can be lost.
    pub fn questions(&self, slots: &Slots, cx: &SlotMapContext<'_, Id>) -> QuestionsByShard<Id> {
        self.by_shard(&self.evaluate(slots, cx, |decision, ()| decision.questions()))
    }

    /// The requests to send after SETSLOT NODE was refused with [`RefusalReason::AwaitsOffer`].
    pub fn transfer_requests(
        &self,
        slots: &Slots,
        cx: &SlotMapContext<'_, Id>,
    ) -> QuestionsByShard<Id> {
        self.by_shard(&self.evaluate(slots, cx, |decision, ()| decision.transfer_request()))
    }

    /// Groups per-slot questions into one message per shard.
    fn by_shard(&self, questions: &RangeMap<Vec<(Id, SlotQuestion<Id>)>>) -> QuestionsByShard<Id> {
        let Role::Primary { nonce } = self.role else { return QuestionsByShard::new() };

        let mut bodies: BTreeMap<Id, RangeMap<SlotQuestion<Id>>> = BTreeMap::new();
        for (span, questions) in questions.iter() {
            for &(shard, question) in questions {
                bodies.entry(shard).or_default().push(span, question);
            }
        }

        let message = |body| SlotMessage { gossip: self.gossip(&body), nonce, body };
        bodies.into_iter().map(|(shard, body)| (shard, message(body))).collect_by_inserting()
    }

    /// Answers the questions from the primary of shard `from`. Send the result even if its body is
    /// empty, because its gossip may contain newer versions.
    pub fn on_questions(
        &mut self,
        from: Id,
        questions: &SlotMessage<Id, SlotQuestion<Id>>,
        cx: &SlotMapContext<'_, Id>,
    ) -> SlotMessage<Id, SlotAnswer<Id>> {
        debug_assert!(from != self.me, "a shard does not ask itself");
        let current = self.receive(questions);
        let answers =
            self.decide(&current, cx, |decision, &question| decision.on_question(from, question));
        let body = answers.filter_map(|&answer| answer);
        SlotMessage { gossip: self.gossip(&questions.body), nonce: questions.nonce, body }
    }

    /// Stores the answers from shard `from` for the next [`SlotMap::advance`]. Returns the slots
    /// for which that shard has refused a transfer request.
    pub fn on_answers(&mut self, from: Id, answers: &SlotMessage<Id, SlotAnswer<Id>>) -> Slots {
        let current = self.receive(answers);
        if self.role != (Role::Primary { nonce: answers.nonce }) {
            return Slots::default();
        }

        self.update(&current, |slot, &answer| {
            if answer != SlotAnswer::Refused {
                slot.work.answers.insert(from, answer);
            }
        });
        current.select(|&answer| answer == SlotAnswer::Refused)
    }

    /// Merges the gossip in a message, and returns the part of its body that refers to the newest
    /// versions (invariant 8).
    fn receive<T: Copy + Eq>(&mut self, message: &SlotMessage<Id, T>) -> RangeMap<T> {
        self.on_gossip(&message.gossip);
        let versions = message.gossip.versions.zip(&self.slots);
        let same = versions.filter(|&(_, &version, slot)| slot.newest() == Some(version));
        message.body.within(&same.map(|(span, ..)| (span, ())).collect())
    }

    // ---- operators and atomic migrations

    /// Executes a command for all of `slots` or, on an error, for none of them. Reply to the client
    /// only once the resulting entries are committed.
    pub fn execute(
        &mut self,
        command: SlotCommand<Id>,
        slots: &Slots,
        cx: &SlotMapContext<'_, Id>,
    ) -> Result<(), SlotRefusal> {
        if self.is_primary() {
            self.check_rule(slots, cx, |decision| decision.execute(command))?;
            self.decide(slots, cx, |decision, ()| decision.execute(command));
        } else if command == SlotCommand::DelSlots {
            self.update(slots, |slot, ()| slot.view = Some(LocalView::Unassigned));
        } else if let Some((span, ())) = slots.iter().next() {
            return Err(SlotRefusal { slot: span.first(), reason: RefusalReason::NotPrimary });
        }

        if command == SlotCommand::DelSlots {
            self.output.save = SaveRequest::Now;
        }
        Ok(())
    }

    /// Handles the source's offer when it arrives on the connection that carried the keys of
    /// `slots`. This ends the import, and the primary accepts every slot for which the offer is the
    /// newest version.
    pub fn on_offer(&mut self, slots: &Slots, offer: &SlotGossip<Id>, cx: &SlotMapContext<'_, Id>) {
        self.on_gossip(offer);
        self.decide(&offer.versions.within(slots), cx, |decision, &offer| decision.on_offer(offer));
    }

    /// Call this on either side when the connection of an atomic migration closes. Imported keys
    /// are discarded, but an offer that was already made remains in effect.
    pub fn on_disconnected(&mut self, slots: &Slots) {
        self.update(slots, |slot, ()| slot.work.migration = None);
    }

    // ---- applying the per-slot rules to ranges

    /// Evaluates a rule for each slot in `items`, without changing anything.
    ///
    /// The rule runs twice for each range, once assuming that the slots have keys and once assuming
    /// that they are empty. Each slot then gets the result that matches its real state.
    fn evaluate<T, R: Clone + Eq>(
        &self,
        items: &RangeMap<T>,
        cx: &SlotMapContext<'_, Id>,
        rule: impl Fn(&mut Decision<'_, Id>, &T) -> R,
    ) -> RangeMap<R> {
        let evaluate_with = |has_keys| {
            items.zip_map(&self.slots, |item, slot| {
                let mut decision = Decision {
                    me: self.me,
                    terms: &self.terms,
                    ended: &self.ended,
                    cx,
                    has_keys,
                    slot: slot.clone(),
                };
                Some(rule(&mut decision, item))
            })
        };
        let mut results = evaluate_with(false);
        let with_keys = evaluate_with(true);

        // Checking for keys costs time per slot rather than per range, so it is only done where
        // the two results differ.
        let keys_matter =
            with_keys.zip_map(&results, |with, without| (with != without).then_some(()));
        results.set_all(&with_keys.within(&cx.with_keys(&keys_matter)));
        results
    }

    /// Applies a rule to each slot in `items`, logs the changed records, and returns the rule's
    /// results. Does nothing on a replica.
    fn decide<T, R: Clone + Eq>(
        &mut self,
        items: &RangeMap<T>,
        cx: &SlotMapContext<'_, Id>,
        rule: impl Fn(&mut Decision<'_, Id>, &T) -> R,
    ) -> RangeMap<R> {
        if !self.is_primary() {
            return RangeMap::default();
        }

        let decided = self
            .evaluate(items, cx, |decision, item| (rule(decision, item), decision.slot.clone()));
        let records = decided
            .zip_map(&self.slots, |(_, new), old| (new.record != old.record).then_some(new.record));

        self.update(&decided, |slot, (_, new)| slot.clone_from(new));
        self.append(records);
        decided.filter_map(|(result, _)| Some(result.clone()))
    }

    /// Checks that a rule succeeds for all of `slots`, without changing anything.
    fn check_rule(
        &self,
        slots: &Slots,
        cx: &SlotMapContext<'_, Id>,
        rule: impl Fn(&mut Decision<'_, Id>) -> Result<(), RefusalReason>,
    ) -> Result<(), SlotRefusal> {
        for (span, result) in self.evaluate(slots, cx, |decision, ()| rule(decision)).iter() {
            result.map_err(|reason| SlotRefusal { slot: span.first(), reason })?;
        }
        Ok(())
    }

    /// Outputs a log entry with `records`, and counts it as uncommitted in each of its slots.
    fn append(&mut self, records: RangeMap<SlotRecord<Id>>) {
        assert!(self.is_primary(), "only a primary extends the log");
        if !records.is_empty() {
            self.update(&records, |slot, _| slot.work.uncommitted += 1);
            self.output.entries.push(SlotMapEntry { terms: self.terms.clone(), records });
        }
    }

    /// Adds versions created by this node to the map, and reports them for broadcast.
    fn announce(&mut self, versions: &RangeMap<SlotVersion<Id>>) {
        let announced = versions.zip_map(&self.slots, |&version, slot| {
            if Some(version) <= slot.known {
                return None;
            }
            self.output.save = SaveRequest::Now;

            // As in Redis, a merge spreads only through heartbeats, because `redis-cli --cluster
            // fix` gives up if a node learns of the new owner between two of its commands.
            slot.known.is_none_or(|known| known.merged == version.merged).then_some(())
        });

        self.output.announced.set_all(&announced);
        self.learn(versions);
    }

    /// Changes the slots in `items`. Every change goes through here, so that no rule can forget to
    /// save or report it.
    fn update<T>(&mut self, items: &RangeMap<T>, change: impl Fn(&mut Slot<Id>, &T)) {
        let changed = items.zip_map(&self.slots, |item, old| {
            let mut new = old.clone();
            change(&mut new, item);
            assert!(new.known >= old.known, "the version of a slot never falls");
            if new.known != old.known || new.view != old.view {
                self.output.save = self.output.save.max(SaveRequest::Later);
            }
            (new != *old).then_some(new)
        });

        let visible =
            changed.zip_map(&self.slots, |new, old| new.differs_for_caller(old).then_some(()));
        self.output.changed.set_all(&visible);
        self.slots.set_all(&changed);
    }
}
