//! The decisions that a primary makes about one slot. No rule looks at any other slot, so applying
//! a rule to a range is the same as applying it to each slot in turn.
//!
//! The rules fall into three groups: what the primary does unprompted ([`Decision::advance`]), how
//! it answers other shards ([`Decision::on_question`]), and commands ([`Decision::execute`]). They
//! change `Decision::slot`, and the caller logs the difference.
//!
//! A slot changes hands when its owner writes an *offer* and the new owner writes an *accept*. A
//! shard's *copy* is its keys in the slot, and is *versioned* if the shard has served it. In
//! *ownership recovery*, an owner without an accept asks all shards who has the newest copy. A
//! *foreign* node runs Redis or Valkey. The [parent module](super) defines the other terms and the
//! numbered invariants.

use std::collections::BTreeMap;

use super::commands::{Leftovers, RefusalReason, SlotCommand};
use super::formats::{
    CopyState, LocalView, MoveKind, ShardEnd, ShardTerms, SlotAnswer, SlotQuestion, SlotVersion,
    VersionKind,
};
use super::slot::{MigrationRole, Slot};
use super::{PeerShard, SlotMapContext, SlotRisk};

/// A decision about one slot in progress. It works on a copy of the slot's state, so that a refused
/// command changes nothing.
pub(super) struct Decision<'a, Id> {
    /// The shard of this node.
    pub me: Id,
    pub terms: &'a ShardTerms<Id>,
    pub ended: &'a BTreeMap<Id, ShardEnd>,
    pub cx: &'a SlotMapContext<'a, Id>,
    /// Whether the slot has keys on this node.
    pub has_keys: bool,
    /// The working copy of the slot's state.
    pub slot: Slot<Id>,
}

/// What a primary has to do about a slot on its own initiative.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// Keep serving the slot, which this shard has accepted.
    Serve,
    /// Offer the slot to this shard again, so that recovery runs under a version from this term.
    Renew,
    /// Run ownership recovery (invariant 6).
    Recover,
    /// Ask the owner whether this shard's copy may be deleted (invariant 7).
    AskOwner,
    /// Give up the copy without asking. Either the owner is foreign and cannot answer, or the slot
    /// is split, in which case the keys become importing keys and none are lost.
    Release,
}

impl<Id: Copy + Ord> Decision<'_, Id> {
    fn newest(&self) -> SlotVersion<Id> {
        self.slot.newest().expect("the slot has a version")
    }

    fn term(&self) -> u64 {
        self.terms.of(self.me)
    }

    fn last_served_version(&self) -> Option<SlotVersion<Id>> {
        self.slot.record.last_served_version()
    }

    fn is_accepted(&self) -> bool {
        self.slot.is_accepted_by(self.me)
    }

    /// Whether `shard` has a Redis or Valkey primary that no later term has replaced.
    fn is_foreign(&self, shard: Id) -> bool {
        match self.cx.peers.get(&shard) {
            Some(&PeerShard::Foreign { config_epoch }) => config_epoch >= self.terms.of(shard),
            _ => false,
        }
    }

    fn is_forgotten(&self, shard: Id) -> bool {
        self.ended.get(&shard) == Some(&ShardEnd::Forgotten)
    }

    // ---- writing versions

    /// Builds the version that follows the newest one, without writing it.
    fn next(&self, owner: Id, kind: VersionKind<Id>) -> SlotVersion<Id> {
        let next = self.newest().next(self.term(), owner, kind);
        // Preserve the merge recorded in this shard's copy. A merge can lose to another forced
        // assignment, and the shard can later get the slot back because of that copy.
        let merged = self.last_served_version().map_or(0, |served| served.merged);
        SlotVersion { merged: next.merged.max(merged), ..next }
    }

    /// Offers the slot to shard `to`. `source` is the shard that keeps a copy meanwhile, if any.
    fn offer(&mut self, to: Id, source: Option<Id>) {
        debug_assert!(
            self.slot.owner() == Some(self.me) || self.duty() == Some(Duty::Recover),
            "only the owner offers a slot, or a shard that recovers it from a vanished owner"
        );
        let offer = self.next(to, VersionKind::TransferOffer { source });
        self.slot.write(offer, self.slot.record.keys);
    }

    /// Ends a migration after the target has received all keys. This shard keeps its copy as the
    /// migration source (invariant 5).
    fn end_migration(&mut self, to: Id, how: MoveKind) {
        debug_assert!(self.is_accepted(), "the source has served the keys that it has sent");
        let last_served_version = self.last_served_version().expect("only a served slot moves");
        self.slot.record.keys =
            CopyState::Versioned { last_served_version, migrating_to: None, moved: Some(how) };
        self.offer(to, Some(self.me));
    }

    fn accept(&mut self) {
        self.write_accept(self.next(self.me, VersionKind::TransferAccept));
    }

    /// Writes `accept`, which normally also becomes the version of this shard's copy.
    fn write_accept(&mut self, accept: SlotVersion<Id>) {
        debug_assert!(!self.slot.is_arriving(), "a slot is served only after its import has ended");
        // A copy that is migrating key by key may be missing keys. It keeps its old version, so
        // that it cannot look newer than the target's later accept.
        let is_partial = self.slot.record.migrating_to().is_some();
        let whole =
            CopyState::Versioned { last_served_version: accept, migrating_to: None, moved: None };
        self.slot.write(accept, if is_partial { self.slot.record.keys } else { whole });
    }

    /// Assigns the slot to this shard without the owner's consent (invariant 10).
    fn force(&mut self, is_merge: bool) {
        debug_assert!(self.slot.work.migration.is_none(), "no migration runs on a forced slot");
        let accept = match self.slot.newest() {
            Some(newest) => {
                let force_epoch = newest.force_epoch.max(self.cx.others_epoch).saturating_add(1);
                let next = self.next(self.me, VersionKind::TransferAccept);
                let merged = if is_merge { force_epoch } else { next.merged };
                SlotVersion { force_epoch, merged, ..next }
            }
            None => {
                let first =
                    SlotVersion::first(self.cx.config_epoch, self.me, VersionKind::TransferAccept);
                SlotVersion { epoch: self.term(), ..first }
            }
        };

        // Even a migrating copy gets the new version here. Otherwise a newer copy elsewhere could
        // undo the forced assignment.
        let migrating_to = self.slot.record.migrating_to();
        let keys = CopyState::Versioned { last_served_version: accept, migrating_to, moved: None };
        self.slot.write(accept, keys);
    }

    /// Replaces this shard's copy with `keys`. The newest version is logged as well, because a
    /// successor could otherwise act on an older version for which it no longer has the keys.
    fn give_up_copy(&mut self, keys: CopyState<Id>) {
        debug_assert!(!self.is_accepted(), "a shard keeps the keys that it serves");
        debug_assert!(self.slot.is_committed(), "keys are given up only for committed versions");
        self.slot.write(self.newest(), keys);
    }

    /// Whether the slot has keys from another shard that nobody needs (invariant 12).
    pub fn has_leftovers(&self, leftovers: Leftovers<Id>) -> bool {
        let owner = self.slot.shown_owner(self.ended);
        let is_explained = self.slot.record.keys != CopyState::Unversioned;
        if !self.has_keys || is_explained || owner == Some(self.me) {
            return false;
        }

        match leftovers {
            // Any other key may exist nowhere else, so it stays until an operator moves it.
            Leftovers::ReplicatedFrom(shard) => {
                owner == Some(shard) && self.cx.peers.contains_key(&shard)
            }
            Leftovers::Abandoned => true,
        }
    }

    // ---- what a primary does on its own initiative

    /// Runs when this node becomes the primary, through an election or at startup (invariant 4).
    pub fn begin_term(&mut self) {
        if self.slot.is_claimed_by(self.me) {
            // The previous primary was foreign and wrote no records, so this one is outdated.
            self.slot.record.keys = CopyState::Unversioned;
            self.accept();
        } else if self.is_accepted() && self.newest().epoch < self.term() {
            self.accept();
        }
    }

    /// What this primary has to do about the slot. `None` if there is nothing, or if it must first
    /// wait for a commit or for the deletion of discarded keys.
    fn duty(&self) -> Option<Duty> {
        let newest = self.slot.newest()?;
        if !self.slot.is_committed() || self.slot.record.keys == CopyState::Discarded {
            None
        } else if self.is_accepted() {
            Some(Duty::Serve)
        } else if newest.owner == self.me {
            Some(if newest.epoch < self.term() { Duty::Renew } else { Duty::Recover })
        } else if self.last_served_version().is_none() {
            None
        } else if self.is_forgotten(newest.owner) {
            Some(Duty::Recover)
        } else if newest.kind == VersionKind::Claim || self.is_split() {
            Some(Duty::Release)
        } else if self.slot.view == Some(LocalView::Unclaimed) && self.wants_slot() {
            // A foreign replica has replaced the owner's primary, and will never accept the slot.
            Some(Duty::Recover)
        } else {
            Some(Duty::AskOwner)
        }
    }

    /// Performs the slot's current [`Duty`], unless that is still waiting for answers.
    pub fn advance(&mut self) {
        match self.duty() {
            Some(Duty::Serve) => self.serve(),
            Some(Duty::Renew) => self.offer(self.me, self.newest().migration_source()),
            Some(Duty::Recover) if !self.awaits_answers() => self.finish_recovery(),
            Some(Duty::AskOwner) if self.owner_answer().is_some() => self.release(),
            Some(Duty::Release) => self.release(),
            Some(Duty::Recover | Duty::AskOwner) | None => {}
        }
    }

    /// Performs the slot's duty, and returns whether that may have lost keys.
    pub fn advance_with_risk(&mut self) -> Option<SlotRisk> {
        let is_rollback =
            matches!(self.slot.record.keys, CopyState::Versioned { moved: Some(_), .. });
        let relies_on_own_data =
            self.duty() == Some(Duty::Recover) && self.newer_copy().is_none() && !is_rollback;
        let risk_of_accept = if !relies_on_own_data {
            None
        } else if self.unanswered().next().is_some() {
            Some(SlotRisk::SkipsShard)
        } else {
            self.last_served_version().is_none().then_some(SlotRisk::FindsNoCopy)
        };
        let had_unmoved_keys = self.has_unmoved_keys();

        self.advance();
        if had_unmoved_keys && self.slot.record.keys == CopyState::Discarded {
            Some(SlotRisk::DiscardsKeys)
        } else if self.is_accepted() {
            risk_of_accept
        } else {
            None
        }
    }

    /// Maintains a served slot: hands it to a shard that has reported a newer copy, and keeps its
    /// force epoch in step with the config epoch while there are foreign nodes.
    fn serve(&mut self) {
        let is_compared = self.cx.knows_foreign_node && self.slot.view.is_none();
        if let Some((shard, _)) = self.newer_copy() {
            self.offer(shard, None);
        } else if is_compared && self.newest().force_epoch < self.cx.config_epoch {
            // Foreign nodes rank claims by config epoch. Accept the slot again under that epoch,
            // so that the map ranks them the same way (invariant 11).
            let next = self.next(self.me, VersionKind::TransferAccept);
            self.write_accept(SlotVersion { force_epoch: self.cx.config_epoch, ..next });
        }
    }

    /// The shards that have not answered this recovery yet.
    fn unanswered(&self) -> impl Iterator<Item = Id> {
        // The migration source must be asked even if this node has not met it yet.
        let source = self.newest().migration_source();
        let unknown = source.filter(|source| !self.cx.peers.contains_key(source));
        self.cx.peers.keys().copied().chain(unknown).filter(|&shard| {
            let can_answer = !self.ended.contains_key(&shard) && !self.is_foreign(shard);
            shard != self.me && can_answer && !self.slot.work.answers.contains_key(&shard)
        })
    }

    /// Whether recovery is still missing an answer that it must not skip (invariant 6).
    fn awaits_answers(&self) -> bool {
        // If the owner is forgotten, no version tells which shard has the newest copy, so no
        // shard may be skipped.
        let may_skip = self.cx.is_cluster_up && self.newest().owner == self.me;
        let has_found = self.last_served_version().is_some() || self.newer_copy().is_some();

        self.unanswered().any(|shard| {
            let is_migration_source = self.newest().migration_source() == Some(shard);
            // Imported keys must not be served under a version older than their source's copy.
            let is_import_source = self.slot.record.keys == CopyState::Importing { from: shard };
            let is_available = match self.cx.peers.get(&shard) {
                Some(PeerShard::Unavailable) => false,
                // After the whole cluster restarts, the slowest node may have the only copy.
                Some(PeerShard::Starting) => !has_found,
                Some(PeerShard::Working | PeerShard::Foreign { .. }) | None => true,
            };
            is_migration_source || is_import_source || is_available || !may_skip
        })
    }

    /// The shard that has reported the newest copy, and whether it wants the slot. `None` if no
    /// reported copy is newer than this shard's own.
    fn newer_copy(&self) -> Option<(Id, bool)> {
        let copies = self.slot.work.answers.iter().filter_map(|(&shard, answer)| match *answer {
            SlotAnswer::Found { last_served_version, wants_slot } => {
                Some((last_served_version, shard, wants_slot))
            }
            SlotAnswer::Delete | SlotAnswer::Split | SlotAnswer::Refused => None,
        });
        let newer = copies.filter(|&(version, ..)| version > self.last_served_version());
        newer.max().map(|(_, shard, wants_slot)| (shard, wants_slot))
    }

    /// Ends ownership recovery once the answers are in (invariant 6). If the newest copy is
    /// elsewhere and wanted, its shard is offered the slot. Otherwise this shard accepts, after
    /// giving up its own copy if that is outdated.
    fn finish_recovery(&mut self) {
        debug_assert!(!self.is_accepted(), "a served slot needs no recovery");
        let has_copy = self.last_served_version().is_some();
        match self.newer_copy() {
            Some((shard, true)) => self.offer(shard, None),
            // The next two cases write no new version, so the answers remain valid and the accept
            // follows in a later step.
            Some((from, false)) if self.has_unmoved_keys() => {
                self.give_up_copy(CopyState::Importing { from });
            }
            Some((_, false)) if has_copy => self.give_up_copy(CopyState::Discarded),
            Some((_, false)) | None => self.accept(),
        }
    }

    /// The owner's answer to [`SlotQuestion::Release`].
    fn owner_answer(&self) -> Option<SlotAnswer<Id>> {
        let answer = self.slot.work.answers.get(&self.newest().owner).copied();
        answer.filter(|answer| matches!(answer, SlotAnswer::Delete | SlotAnswer::Split))
    }

    /// Whether this shard's copy should be served again if there is no newer one.
    ///
    /// An atomic migration is rolled back as a whole, including its empty slots. Any other empty
    /// copy may just be what MIGRATE left behind.
    fn wants_slot(&self) -> bool {
        match self.slot.record.keys {
            CopyState::Versioned { moved, .. } => self.has_keys || moved == Some(MoveKind::Atomic),
            CopyState::Unversioned | CopyState::Discarded | CopyState::Importing { .. } => false,
        }
    }

    /// Whether this shard has a versioned copy with keys that may not exist anywhere else.
    fn has_unmoved_keys(&self) -> bool {
        self.has_keys && matches!(self.slot.record.keys, CopyState::Versioned { moved: None, .. })
    }

    /// Whether another shard serves the slot without this shard's keys, even though no operator has
    /// chosen to give those keys up (invariant 10).
    fn is_split(&self) -> bool {
        let newest = self.newest();
        let is_merged = newest.kind == VersionKind::TransferAccept
            && self.last_served_version().is_some_and(|served| served.is_split_from(&newest));
        self.has_unmoved_keys() && (is_merged || self.owner_answer() == Some(SlotAnswer::Split))
    }

    /// Gives up the copy of a slot that another shard serves (invariant 7).
    fn release(&mut self) {
        let newest = self.newest();
        let record = self.slot.record;
        debug_assert!(newest.owner != self.me, "an owner runs recovery instead");

        // A claim always counts as forced, because claiming a vacant slot does not raise the
        // force epoch.
        let is_forced = matches!(newest.kind, VersionKind::Claim)
            || record.version.is_some_and(|own| own.force_epoch < newest.force_epoch);

        if self.is_split() || is_forced && record.migrating_to().is_some() && self.has_keys {
            // The new owner did not wait for these keys. Keep them, so that `redis-cli --cluster
            // fix` can move them.
            self.give_up_copy(CopyState::Importing { from: newest.owner });
        } else {
            self.give_up_copy(CopyState::Discarded);
        }
        self.slot.work.answers.clear();
    }

    // ---- questions about the newest version

    /// The questions about the slot, each with the shard to ask.
    pub fn questions(&self) -> Vec<(Id, SlotQuestion<Id>)> {
        match (self.duty(), self.last_served_version()) {
            (Some(Duty::Recover), _) => {
                self.unanswered().map(|shard| (shard, SlotQuestion::FindCopy)).collect()
            }
            (Some(Duty::AskOwner), Some(last_served_version)) if self.owner_answer().is_none() => {
                vec![(self.newest().owner, SlotQuestion::Release(last_served_version))]
            }
            _ => Vec::new(),
        }
    }

    /// The transfer request that SETSLOT NODE causes on an importing shard, with the shard to ask.
    pub fn transfer_request(&self) -> Vec<(Id, SlotQuestion<Id>)> {
        match (self.slot.owner(), self.slot.record.keys) {
            (Some(owner), CopyState::Importing { .. }) if owner != self.me => {
                vec![(owner, SlotQuestion::TransferRequest)]
            }
            _ => Vec::new(),
        }
    }

    /// Answers a question from shard `from`. Returns `None` if there is no answer to send, either
    /// because this primary may not answer yet or because a new version will serve as the reply.
    pub fn on_question(&mut self, from: Id, question: SlotQuestion<Id>) -> Option<SlotAnswer<Id>> {
        if !self.slot.is_committed() || !self.cx.has_lease || self.is_forgotten(from) {
            return None;
        }

        let own = self.last_served_version();
        match question {
            SlotQuestion::FindCopy => {
                Some(SlotAnswer::Found { last_served_version: own, wants_slot: self.wants_slot() })
            }
            SlotQuestion::Release(_) | SlotQuestion::TransferRequest if !self.is_accepted() => None,
            SlotQuestion::Release(theirs) if Some(theirs) > own => {
                // Remember the newer copy, so that `serve` offers the slot to that shard.
                let newer =
                    SlotAnswer::Found { last_served_version: Some(theirs), wants_slot: true };
                self.slot.work.answers.insert(from, newer);
                None
            }
            SlotQuestion::Release(_) if self.slot.record.migrating_to() == Some(from) => {
                Some(SlotAnswer::Split)
            }
            SlotQuestion::Release(_) => Some(SlotAnswer::Delete),
            SlotQuestion::TransferRequest => {
                let is_for_other = self.slot.record.migrating_to().is_some_and(|to| to != from);
                let is_refused = is_for_other || self.offer_empty(from).is_err();
                is_refused.then_some(SlotAnswer::Refused)
            }
        }
    }

    // ---- commands

    /// Applies a command to the slot. During an atomic migration, only the command that completes
    /// it is allowed.
    pub fn execute(&mut self, command: SlotCommand<Id>) -> Result<(), RefusalReason> {
        match (command, self.slot.work.migration) {
            (SlotCommand::OfferTransfer, Some(MigrationRole::Export(to))) => {
                self.end_migration(to, MoveKind::Atomic)
            }
            (SlotCommand::AcceptFromForeign, Some(MigrationRole::Import(_))) => {
                self.slot.work.migration = None;
                self.force(false);
            }
            (SlotCommand::OfferTransfer | SlotCommand::AcceptFromForeign, _) => {
                return Err(RefusalReason::NotMoving);
            }
            (_, Some(_)) => return Err(RefusalReason::Moving),
            (SlotCommand::Export(to), None) => self.begin_export(to)?,
            (SlotCommand::Import(from), None) => self.begin_import(from)?,
            (SlotCommand::AddSlots, None) => self.close_and_force(self.has_keys)?,
            (SlotCommand::ForceAssign, None) => self.close_and_force(false)?,
            (SlotCommand::DelSlots, None) => self.unassign()?,
            (SlotCommand::SetMigrating(to), None) => self.set_migrating(to)?,
            (SlotCommand::SetImporting(from), None) => self.set_importing(from)?,
            (SlotCommand::SetStable, None) => self.set_stable(),
            (SlotCommand::SetNode(owner), None) if owner == self.me => self.assign_to_me()?,
            (SlotCommand::SetNode(owner), None) => self.assign_to_other(owner)?,
        }
        Ok(())
    }

    /// Checks that this shard shows the slot as its own and has accepted it.
    fn expect_served(&self) -> Result<(), RefusalReason> {
        require(self.slot.shown_owner(self.ended) == Some(self.me), RefusalReason::NotOwner)?;
        require(self.is_accepted(), RefusalReason::Unresolved)
    }

    /// Checks that this shard may import keys for the slot.
    fn expect_vacant(&self) -> Result<(), RefusalReason> {
        require(self.slot.owner() != Some(self.me), RefusalReason::AlreadyOwner)?;
        require(self.last_served_version().is_none(), RefusalReason::Unresolved)?;
        self.expect_trimmed()
    }

    /// Checks that the slot has no discarded keys that are still waiting to be deleted.
    fn expect_trimmed(&self) -> Result<(), RefusalReason> {
        require(self.slot.record.keys != CopyState::Discarded, RefusalReason::Unresolved)
    }

    fn begin_export(&mut self, to: Id) -> Result<(), RefusalReason> {
        self.expect_served()?;
        require(self.slot.record.migrating_to().is_none(), RefusalReason::Open)?;
        self.slot.work.migration = Some(MigrationRole::Export(to));
        Ok(())
    }

    fn begin_import(&mut self, from: Id) -> Result<(), RefusalReason> {
        self.expect_vacant()?;
        let is_importing = matches!(self.slot.record.keys, CopyState::Importing { .. });
        require(!is_importing, RefusalReason::Open)?;
        require(!self.has_keys, RefusalReason::HasKeys)?;

        // The keys are logged as discarded, so that a successor without the accept deletes them.
        self.slot.record.keys = CopyState::Discarded;
        self.slot.work.migration = Some(MigrationRole::Import(from));
        Ok(())
    }

    /// Handles an offer that has arrived on the connection that carried the keys (invariant 5).
    pub fn on_offer(&mut self, offer: SlotVersion<Id>) {
        let Some(MigrationRole::Import(from)) = self.slot.work.migration else { return };
        self.slot.work.migration = None;
        if offer == self.newest()
            && offer.owner == self.me
            && offer.migration_source() == Some(from)
        {
            self.accept();
        }
    }

    /// Clears the slot's MIGRATING or IMPORTING state, and assigns it to this shard by force.
    fn close_and_force(&mut self, is_merge: bool) -> Result<(), RefusalReason> {
        self.expect_trimmed()?;
        self.set_stable();
        self.force(is_merge);
        Ok(())
    }

    /// DELSLOTS: shows the slot as unassigned on this node, without writing a new version.
    fn unassign(&mut self) -> Result<(), RefusalReason> {
        require(self.slot.shown_owner(self.ended).is_some(), RefusalReason::Unassigned)?;
        if self.is_accepted() && self.has_keys && self.slot.record.migrating_to().is_none() {
            // As in Redis, the keys of an unassigned slot survive a claim by another node. Marking
            // the slot as migrating to this shard itself has that effect.
            self.set_target(Some(self.me));
        }
        self.slot.view = Some(LocalView::Unassigned);
        Ok(())
    }

    fn set_migrating(&mut self, to: Id) -> Result<(), RefusalReason> {
        self.expect_served()?;
        self.set_target(Some(to));
        Ok(())
    }

    /// Sets or clears the shard to which a versioned copy is migrating key by key.
    fn set_target(&mut self, to: Option<Id>) {
        if let CopyState::Versioned { migrating_to, .. } = &mut self.slot.record.keys {
            *migrating_to = to;
        }
    }

    fn set_importing(&mut self, from: Id) -> Result<(), RefusalReason> {
        self.expect_vacant()?;
        self.slot.record.keys = CopyState::Importing { from };
        Ok(())
    }

    fn set_stable(&mut self) {
        match self.slot.record.keys {
            CopyState::Importing { .. } => self.slot.record.keys = CopyState::Unversioned,
            _ => self.set_target(None),
        }
    }

    /// SETSLOT NODE that names this shard. An importing shard waits for the offer if the owner is
    /// able to make one. Any other shard that does not serve the slot takes it by force.
    fn assign_to_me(&mut self) -> Result<(), RefusalReason> {
        if matches!(self.slot.record.keys, CopyState::Importing { .. })
            && let Some(owner) = self.slot.owner()
        {
            let cannot_offer = self.is_forgotten(owner) || self.is_foreign(owner);
            require(cannot_offer, RefusalReason::AwaitsOffer)?;
        }
        self.expect_trimmed()?;

        if self.expect_served().is_err() {
            self.force(false);
        } else if !self.has_keys {
            self.set_target(None);
        }
        Ok(())
    }

    /// SETSLOT NODE that names another shard. The owner offers the slot, while any other shard only
    /// changes what it shows to its clients.
    fn assign_to_other(&mut self, to: Id) -> Result<(), RefusalReason> {
        let is_unassigned = self.slot.view == Some(LocalView::Unassigned);
        match self.slot.owner() {
            // Keep the keys, because `redis-cli --cluster fix` is about to move them.
            _ if self.is_accepted() && self.has_keys && is_unassigned => {
                let offer = self.next(to, VersionKind::TransferOffer { source: None });
                self.slot.write(offer, CopyState::Importing { from: to });
            }
            Some(owner) if owner == self.me => self.offer_empty(to)?,
            Some(owner) if owner == to => self.slot.view = None,
            _ => self.slot.view = Some(LocalView::Assigned(to)),
        }
        Ok(())
    }

    /// Ends a key-by-key migration by offering the slot, which must have no keys left here.
    fn offer_empty(&mut self, to: Id) -> Result<(), RefusalReason> {
        require(self.is_accepted(), RefusalReason::Unresolved)?;
        require(self.slot.work.migration.is_none(), RefusalReason::Moving)?;
        require(!self.has_keys, RefusalReason::HasKeys)?;
        self.end_migration(to, MoveKind::KeyByKey);
        Ok(())
    }

    /// Checks that this slot does not prevent the shard from being dissolved (invariant 9).
    pub fn expect_unneeded(&self) -> Result<(), RefusalReason> {
        require(self.slot.shown_owner(self.ended) != Some(self.me), RefusalReason::AlreadyOwner)?;
        require(self.slot.work.migration.is_none(), RefusalReason::Moving)?;

        // A copy that this shard has accepted itself is no obstacle, because Redis lets an empty
        // primary become a replica after FLUSHSLOTS.
        let is_migration_source = self.last_served_version().is_some() && !self.is_accepted();
        require(self.slot.is_committed() && !is_migration_source, RefusalReason::Unresolved)?;

        let has_live_keys = self.has_keys && self.slot.record.keys != CopyState::Discarded;
        require(!has_live_keys, RefusalReason::HasKeys)
    }
}

fn require(condition: bool, otherwise: RefusalReason) -> Result<(), RefusalReason> {
    if condition { Ok(()) } else { Err(otherwise) }
}
