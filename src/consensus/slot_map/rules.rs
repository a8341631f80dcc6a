//! What a primary decides about one slot. No function here sees another slot, so a range behaves
//! like its slots one by one.

use std::collections::BTreeMap;

use super::commands::{Command, Leftovers, Reason};
use super::formats::{Answer, End, Keys, Kind, Move, Question, Terms, Version, View};
use super::slot::{Migration, Slot};
use super::{Context, Peer};

/// The decision about one slot. It works on a copy of the state, so a refusal changes nothing.
pub(super) struct Decision<'a, Id> {
    pub me: Id,
    pub terms: &'a Terms<Id>,
    pub ended: &'a BTreeMap<Id, End>,
    pub cx: &'a Context<'a, Id>,
    pub has_keys: bool,
    pub slot: Slot<Id>,
}

/// What a primary does for a slot without being told.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    Serve,
    /// Give the slot to the own shard again, so that the search has a version of this term.
    Renew,
    Search,
    AskOwner,
    /// Give up the copy without a question. A foreign owner cannot answer. The keys of a split
    /// slot become importing, so none is lost.
    Release,
}

impl<Id: Copy + Ord> Decision<'_, Id> {
    fn newest(&self) -> Version<Id> {
        self.slot.newest().expect("the slot has a version")
    }

    fn term(&self) -> u64 {
        self.terms.of(self.me)
    }

    fn is_taken(&self) -> bool {
        self.slot.is_taken_by(self.me)
    }

    fn is_foreign(&self, shard: Id) -> bool {
        match self.cx.peers.get(&shard) {
            Some(&Peer::Foreign { config_epoch }) => config_epoch >= self.terms.of(shard),
            _ => false,
        }
    }

    fn is_forgotten(&self, shard: Id) -> bool {
        self.ended.get(&shard) == Some(&End::Forgotten)
    }

    // ---- writing versions

    fn next(&self, owner: Id, kind: Kind<Id>) -> Version<Id> {
        let next = self.newest().next(self.term(), owner, kind);
        // A merge may lose against another force, and then get the slot back with its stamp.
        let merged = self.slot.record.stamp().map_or(0, |stamp| stamp.merged);
        Version { merged: next.merged.max(merged), ..next }
    }

    fn give(&mut self, to: Id, keeper: Option<Id>) {
        self.slot.write(self.next(to, Kind::Give { keeper }), self.slot.record.keys);
    }

    /// Ends a move. The target has all keys, and this shard becomes the keeper (invariant 5).
    fn end_move(&mut self, to: Id, how: Move) {
        let stamp = self.slot.record.stamp().expect("only a served slot moves");
        self.slot.record.keys = Keys::Stamped { stamp, migrating_to: None, moved: Some(how) };
        self.give(to, Some(self.me));
    }

    fn take(&mut self) {
        self.write_take(self.next(self.me, Kind::Take));
    }

    fn write_take(&mut self, take: Version<Id>) {
        // A migrating copy may lack keys. It must not look newer than the target's later take.
        let is_partial = self.slot.record.migrating_to().is_some();
        let whole = Keys::Stamped { stamp: take, migrating_to: None, moved: None };
        self.slot.write(take, if is_partial { self.slot.record.keys } else { whole });
    }

    /// Takes the slot without the consent of its owner (invariant 10).
    fn force(&mut self, is_merge: bool) {
        let take = match self.slot.newest() {
            Some(newest) => {
                let forces = newest.forces.max(self.cx.others_epoch).saturating_add(1);
                let next = self.next(self.me, Kind::Take);
                Version { forces, merged: if is_merge { forces } else { next.merged }, ..next }
            }
            None => {
                let first = Version::first(self.cx.config_epoch, self.me, Kind::Take);
                Version { epoch: self.term(), ..first }
            }
        };
        // Even a migrating copy gets the stamp. Otherwise a newer copy could undo the force.
        let migrating_to = self.slot.record.migrating_to();
        self.slot.write(take, Keys::Stamped { stamp: take, migrating_to, moved: None });
    }

    /// Logs the version, too. Otherwise a successor could obey an older version without the keys.
    fn give_up_copy(&mut self, keys: Keys<Id>) {
        self.slot.write(self.newest(), keys);
    }

    /// Whether the slot has keys from another shard that nobody needs (invariant 12).
    pub fn has_leftovers(&self, leftovers: Leftovers<Id>) -> bool {
        let owner = self.slot.shown_owner(self.ended);
        let is_explained = self.slot.record.keys != Keys::Unstamped;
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

    // ---- what a primary does by itself

    /// The node has become the primary, by an election or by its start (invariant 4).
    pub fn begin_term(&mut self) {
        if self.slot.is_claimed_by(self.me) {
            // The foreign predecessor has written no records, so the record is outdated.
            self.slot.record.keys = Keys::Unstamped;
            self.take();
        } else if self.is_taken() && self.newest().epoch < self.term() {
            self.take();
        }
    }

    fn duty(&self) -> Option<Duty> {
        let newest = self.slot.newest()?;
        if !self.slot.is_committed() || self.slot.record.keys == Keys::Discarded {
            None
        } else if self.is_taken() {
            Some(Duty::Serve)
        } else if newest.owner == self.me {
            Some(if newest.epoch < self.term() { Duty::Renew } else { Duty::Search })
        } else if self.slot.record.stamp().is_none() {
            None
        } else if self.is_forgotten(newest.owner) {
            Some(Duty::Search)
        } else if newest.kind == Kind::Claim || self.is_split() {
            Some(Duty::Release)
        } else if self.slot.view == Some(View::Unclaimed) && self.wants_slot() {
            // A foreign replica has replaced the owner's primary, and will never take the slot.
            Some(Duty::Search)
        } else {
            Some(Duty::AskOwner)
        }
    }

    pub fn advance(&mut self) {
        match self.duty() {
            Some(Duty::Serve) => self.serve(),
            Some(Duty::Renew) => self.give(self.me, self.newest().keeper()),
            Some(Duty::Search) if !self.awaits_answers() => self.end_search(),
            Some(Duty::AskOwner) if self.owner_answer().is_some() => self.release(),
            Some(Duty::Release) => self.release(),
            Some(Duty::Search | Duty::AskOwner) | None => {}
        }
    }

    fn serve(&mut self) {
        let is_compared = self.cx.knows_foreign_node && self.slot.view.is_none();
        if let Some((shard, _)) = self.newer_copy() {
            self.give(shard, None);
        } else if is_compared && self.newest().forces < self.cx.config_epoch {
            // Foreign nodes compare config epochs. This take makes the map agree (invariant 11).
            let forces = self.cx.config_epoch;
            self.write_take(Version { forces, ..self.next(self.me, Kind::Take) });
        }
    }

    /// The shards whose answers a search still lacks.
    fn unanswered(&self) -> impl Iterator<Item = Id> {
        // This node may not have met the keeper yet.
        let unknown = self.newest().keeper().filter(|it| !self.cx.peers.contains_key(it));
        self.cx.peers.keys().copied().chain(unknown).filter(|&shard| {
            let can_answer = !self.ended.contains_key(&shard) && !self.is_foreign(shard);
            shard != self.me && can_answer && !self.slot.work.answers.contains_key(&shard)
        })
    }

    fn awaits_answers(&self) -> bool {
        // Without an owner, no version says which shard must have the newest copy.
        let may_skip = self.cx.is_cluster_up && self.newest().owner == self.me;
        let has_found = self.slot.record.stamp().is_some() || self.newer_copy().is_some();
        self.unanswered().any(|shard| {
            let is_keeper = self.newest().keeper() == Some(shard);
            // Imported keys must not get a stamp that is older than their source's.
            let is_source = self.slot.record.keys == Keys::Importing { from: shard };
            let is_available = match self.cx.peers.get(&shard) {
                Some(Peer::Unavailable) => false,
                // After a restart of all nodes, the slowest one may have the only copy.
                Some(Peer::Starting) => !has_found,
                Some(Peer::Working | Peer::Foreign { .. }) | None => true,
            };
            is_keeper || is_source || is_available || !may_skip
        })
    }

    /// The shard with the newest stamp, and whether it wants the slot. `None` for this shard.
    fn newer_copy(&self) -> Option<(Id, bool)> {
        let copies = self.slot.work.answers.iter().filter_map(|(&shard, answer)| match *answer {
            Answer::Found { stamp, wants_slot } => Some((stamp, shard, wants_slot)),
            Answer::Delete | Answer::Split | Answer::Refused => None,
        });
        let newer = copies.filter(|&(stamp, ..)| stamp > self.slot.record.stamp());
        newer.max().map(|(_, shard, wants_slot)| (shard, wants_slot))
    }

    fn end_search(&mut self) {
        let has_copy = self.slot.record.stamp().is_some();
        match self.newer_copy() {
            Some((shard, true)) => self.give(shard, None),
            // In the next two cases, the answers stay valid. So the take follows.
            Some((from, false)) if self.has_unmoved_keys() => {
                self.give_up_copy(Keys::Importing { from });
            }
            Some((_, false)) if has_copy => self.give_up_copy(Keys::Discarded),
            Some((_, false)) | None => self.take(),
        }
    }

    /// The owner's answer to [`Question::Release`].
    fn owner_answer(&self) -> Option<Answer<Id>> {
        let answer = self.slot.work.answers.get(&self.newest().owner).copied();
        answer.filter(|it| matches!(it, Answer::Delete | Answer::Split))
    }

    /// Whether this shard's copy should be served again if no newer one exists. An atomic move
    /// fails as a whole, with its empty slots. Another empty copy may be what MIGRATE has left.
    fn wants_slot(&self) -> bool {
        match self.slot.record.keys {
            Keys::Stamped { moved, .. } => self.has_keys || moved == Some(Move::Atomic),
            Keys::Unstamped | Keys::Discarded | Keys::Importing { .. } => false,
        }
    }

    /// Whether this shard has stamped keys that may exist nowhere else.
    fn has_unmoved_keys(&self) -> bool {
        self.has_keys && matches!(self.slot.record.keys, Keys::Stamped { moved: None, .. })
    }

    /// Whether another shard serves the slot without the keys of this shard, although no operator
    /// has given these keys up (invariant 10).
    fn is_split(&self) -> bool {
        let newest = self.newest();
        let is_merged = newest.kind == Kind::Take
            && self.slot.record.stamp().is_some_and(|stamp| stamp.is_split_from(&newest));
        self.has_unmoved_keys() && (is_merged || self.owner_answer() == Some(Answer::Split))
    }

    /// Gives up the copy of a slot that another shard serves (invariant 7).
    fn release(&mut self) {
        let (newest, record) = (self.newest(), self.slot.record);
        // The claim for a vacant slot has no more forces than the version before it.
        let is_forced = matches!(newest.kind, Kind::Claim)
            || record.version.is_some_and(|own| own.forces < newest.forces);
        if self.is_split() || is_forced && record.migrating_to().is_some() && self.has_keys {
            // The new owner has not waited for these keys. `redis-cli --cluster fix` moves them.
            self.give_up_copy(Keys::Importing { from: newest.owner });
        } else {
            self.give_up_copy(Keys::Discarded);
        }
        self.slot.work.answers.clear();
    }

    // ---- questions about the newest version

    /// The questions about the slot, each with the shard to ask.
    pub fn questions(&self) -> Vec<(Id, Question<Id>)> {
        match (self.duty(), self.slot.record.stamp()) {
            (Some(Duty::Search), _) => self.unanswered().map(|it| (it, Question::Search)).collect(),
            (Some(Duty::AskOwner), Some(stamp)) if self.owner_answer().is_none() => {
                vec![(self.newest().owner, Question::Release(stamp))]
            }
            _ => Vec::new(),
        }
    }

    /// The question for SETSLOT NODE on an importing shard.
    pub fn demand(&self) -> Vec<(Id, Question<Id>)> {
        match (self.slot.owner(), self.slot.record.keys) {
            (Some(owner), Keys::Importing { .. }) if owner != self.me => {
                vec![(owner, Question::Demand)]
            }
            _ => Vec::new(),
        }
    }

    pub fn on_question(&mut self, from: Id, question: Question<Id>) -> Option<Answer<Id>> {
        if !self.slot.is_committed() || !self.cx.has_lease || self.is_forgotten(from) {
            return None;
        }
        let own = self.slot.record.stamp();
        match question {
            Question::Search => Some(Answer::Found { stamp: own, wants_slot: self.wants_slot() }),
            Question::Release(_) | Question::Demand if !self.is_taken() => None,
            Question::Release(stamp) if Some(stamp) > own => {
                let newer = Answer::Found { stamp: Some(stamp), wants_slot: true };
                self.slot.work.answers.insert(from, newer);
                None
            }
            Question::Release(_) if self.slot.record.migrating_to() == Some(from) => {
                Some(Answer::Split)
            }
            Question::Release(_) => Some(Answer::Delete),
            Question::Demand => {
                let is_for_other = self.slot.record.migrating_to().is_some_and(|to| to != from);
                let is_refused = is_for_other || self.give_empty(from).is_err();
                is_refused.then_some(Answer::Refused)
            }
        }
    }

    // ---- commands

    pub fn execute(&mut self, command: Command<Id>) -> Result<(), Reason> {
        match (command, self.slot.work.migration) {
            (Command::Give, Some(Migration::Export(to))) => self.end_move(to, Move::Atomic),
            (Command::TakeFromForeign, Some(Migration::Import(_))) => {
                self.slot.work.migration = None;
                self.force(false);
            }
            (Command::Give | Command::TakeFromForeign, _) => return Err(Reason::NotMoving),
            (_, Some(_)) => return Err(Reason::Moving),
            (Command::Export(to), None) => self.begin_export(to)?,
            (Command::Import(from), None) => self.begin_import(from)?,
            (Command::AddSlots, None) => self.close_and_force(self.has_keys)?,
            (Command::Force, None) => self.close_and_force(false)?,
            (Command::DelSlots, None) => self.unassign()?,
            (Command::SetMigrating(to), None) => self.set_migrating(to)?,
            (Command::SetImporting(from), None) => self.set_importing(from)?,
            (Command::SetStable, None) => self.set_stable(),
            (Command::SetNode(owner), None) if owner == self.me => self.assign_to_me()?,
            (Command::SetNode(owner), None) => self.assign_to_other(owner)?,
        }
        Ok(())
    }

    fn expect_served(&self) -> Result<(), Reason> {
        require(self.slot.shown_owner(self.ended) == Some(self.me), Reason::NotOwner)?;
        require(self.is_taken(), Reason::Unresolved)
    }

    /// Checks that keys of another shard may come here.
    fn expect_vacant(&self) -> Result<(), Reason> {
        require(self.slot.owner() != Some(self.me), Reason::AlreadyOwner)?;
        require(self.slot.record.stamp().is_none(), Reason::Unresolved)?;
        self.expect_trimmed()
    }

    fn expect_trimmed(&self) -> Result<(), Reason> {
        require(self.slot.record.keys != Keys::Discarded, Reason::Unresolved)
    }

    fn begin_export(&mut self, to: Id) -> Result<(), Reason> {
        self.expect_served()?;
        require(self.slot.record.migrating_to().is_none(), Reason::Open)?;
        self.slot.work.migration = Some(Migration::Export(to));
        Ok(())
    }

    fn begin_import(&mut self, from: Id) -> Result<(), Reason> {
        self.expect_vacant()?;
        require(!matches!(self.slot.record.keys, Keys::Importing { .. }), Reason::Open)?;
        require(!self.has_keys, Reason::HasKeys)?;
        self.slot.record.keys = Keys::Discarded;
        self.slot.work.migration = Some(Migration::Import(from));
        Ok(())
    }

    /// `give` has come on the connection that has brought the keys (invariant 5).
    pub fn on_give(&mut self, give: Version<Id>) {
        let Some(Migration::Import(from)) = self.slot.work.migration else { return };
        self.slot.work.migration = None;
        if give == self.newest() && give.owner == self.me && give.keeper() == Some(from) {
            self.take();
        }
    }

    fn close_and_force(&mut self, is_merge: bool) -> Result<(), Reason> {
        self.expect_trimmed()?;
        self.set_stable();
        self.force(is_merge);
        Ok(())
    }

    fn unassign(&mut self) -> Result<(), Reason> {
        require(self.slot.shown_owner(self.ended).is_some(), Reason::Unassigned)?;
        if self.is_taken() && self.has_keys && self.slot.record.migrating_to().is_none() {
            // As in Redis, the claim of another node spares the keys of an unassigned slot.
            self.set_target(Some(self.me));
        }
        self.slot.view = Some(View::Unassigned);
        Ok(())
    }

    fn set_migrating(&mut self, to: Id) -> Result<(), Reason> {
        self.expect_served()?;
        self.set_target(Some(to));
        Ok(())
    }

    fn set_target(&mut self, to: Option<Id>) {
        if let Keys::Stamped { migrating_to, .. } = &mut self.slot.record.keys {
            *migrating_to = to;
        }
    }

    fn set_importing(&mut self, from: Id) -> Result<(), Reason> {
        self.expect_vacant()?;
        self.slot.record.keys = Keys::Importing { from };
        Ok(())
    }

    fn set_stable(&mut self) {
        match self.slot.record.keys {
            Keys::Importing { .. } => self.slot.record.keys = Keys::Unstamped,
            _ => self.set_target(None),
        }
    }

    fn assign_to_me(&mut self) -> Result<(), Reason> {
        if let (Keys::Importing { .. }, Some(owner)) = (self.slot.record.keys, self.slot.owner()) {
            require(self.is_forgotten(owner) || self.is_foreign(owner), Reason::AwaitsGive)?;
        }
        self.expect_trimmed()?;
        if self.expect_served().is_err() {
            self.force(false);
        } else if !self.has_keys {
            self.set_target(None);
        }
        Ok(())
    }

    fn assign_to_other(&mut self, to: Id) -> Result<(), Reason> {
        match self.slot.owner() {
            // `redis-cli --cluster fix` moves these keys next.
            _ if self.is_taken() && self.has_keys && self.slot.view == Some(View::Unassigned) => {
                let give = self.next(to, Kind::Give { keeper: None });
                self.slot.write(give, Keys::Importing { from: to });
            }
            Some(owner) if owner == self.me => self.give_empty(to)?,
            Some(owner) if owner == to => self.slot.view = None,
            _ => self.slot.view = Some(View::Assigned(to)),
        }
        Ok(())
    }

    fn give_empty(&mut self, to: Id) -> Result<(), Reason> {
        require(self.is_taken(), Reason::Unresolved)?;
        require(self.slot.work.migration.is_none(), Reason::Moving)?;
        require(!self.has_keys, Reason::HasKeys)?;
        self.end_move(to, Move::KeyByKey);
        Ok(())
    }

    /// Checks that the shard may end, as far as this slot is concerned (invariant 9).
    pub fn expect_unneeded(&self) -> Result<(), Reason> {
        require(self.slot.shown_owner(self.ended) != Some(self.me), Reason::AlreadyOwner)?;
        require(self.slot.work.migration.is_none(), Reason::Moving)?;
        // After FLUSHSLOTS, Redis lets an empty primary become a replica.
        let is_keeper = self.slot.record.stamp().is_some() && !self.is_taken();
        require(self.slot.is_committed() && !is_keeper, Reason::Unresolved)?;
        require(!self.has_keys || self.slot.record.keys == Keys::Discarded, Reason::HasKeys)
    }
}

fn require(condition: bool, otherwise: Reason) -> Result<(), Reason> {
    if condition { Ok(()) } else { Err(otherwise) }
}
