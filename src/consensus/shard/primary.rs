//! A term, as its primary sees it: the commit point, the lease, and changes of the members.

use std::collections::BTreeMap;

use super::{Members, Position, Quorum, Role, Shard, Status, Term, Version};

/// A primary does not use the last `1 / DRIFT_PART` of a lease. So the clocks of two members may
/// differ in their speed by almost this part.
pub(super) const DRIFT_PART: u64 = 10;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Primary<Id> {
    /// An offset at which the log has the mark of the term. `None` before the mark is written.
    mark: Option<u64>,
    /// The end of the log when the last change of the members began.
    change: u64,
    /// The other nodes, and the primary itself.
    progress: BTreeMap<Id, Progress<Id>>,
}

/// What a node has told the primary in this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Progress<Id> {
    confirmed: u64,
    lease_until_ms: u64,
    /// The newest members on the node's disk.
    version: Option<Version<Id>>,
}

impl<Id> Default for Primary<Id> {
    fn default() -> Self {
        Primary { mark: None, change: 0, progress: BTreeMap::new() }
    }
}

impl<Id: Copy + Ord> Primary<Id> {
    fn progress(&self, node: Id) -> Progress<Id> {
        let nothing = Progress { confirmed: 0, lease_until_ms: 0, version: None };
        self.progress.get(&node).copied().unwrap_or(nothing)
    }

    pub(super) fn on_position(&mut self, position: Position<Id>, term: Option<Term<Id>>) {
        if position.term == term {
            self.mark.get_or_insert(position.offset);
        }
    }

    /// Processes the status of a node that has promised this term and no later one.
    pub(super) fn on_status(&mut self, from: Id, status: &Status<Id>) {
        let mut progress = self.progress(from);
        progress.version = progress.version.max(status.members.version);
        if let Some(grant) = status.grant.filter(|grant| Some(grant.term) == status.promised) {
            progress.lease_until_ms = progress.lease_until_ms.max(grant.primary_until_ms);
        }
        self.progress.insert(from, progress);
    }

    /// The offset that the primary `me` and all quorums have, if it includes the mark.
    fn replicated(&self, me: Id, members: &Members<Id>) -> Option<u64> {
        let confirmed = |node| self.progress(node).confirmed;
        let offset = members.reached(confirmed).min(confirmed(me));
        (offset >= self.mark?).then_some(offset)
    }
}

impl<Id: Copy + Ord> Shard<Id> {
    fn primary(&self) -> Option<&Primary<Id>> {
        if let Role::Primary(primary) = &self.role { Some(primary) } else { None }
    }

    /// `node` has the log of `term` up to `offset`, as safely as its settings promise. Call this
    /// for the primary itself, too.
    pub fn on_confirmed(&mut self, node: Id, term: Term<Id>, offset: u64) {
        let Role::Primary(primary) = &mut self.role else { return };
        if Some(term) != self.term {
            return;
        }
        let old = primary.progress(node);
        primary.progress.insert(node, Progress { confirmed: old.confirmed.max(offset), ..old });
        let offset = primary.replicated(self.me, &self.saved.lists.members);
        if let Some(offset) = offset
            && !self.is_dirty
        {
            self.commit = self.commit.max(Some(Position { term: self.term, offset }));
        }
    }

    /// Whether this member is the primary, and knows the commit point.
    pub fn has_committed_mark(&self) -> bool {
        self.is_primary() && self.commit.is_some_and(|commit| commit.term == self.term)
    }

    /// Until this time, no other member commits a write. 0 if this member may not serve.
    pub fn lease_until_ms(&self) -> u64 {
        let Some(primary) = self.primary() else { return 0 };
        if !self.has_committed_mark() {
            return 0;
        }
        let until_ms = |node| primary.progress(node).lease_until_ms;
        self.members().reached(|node| if node == self.me { u64::MAX } else { until_ms(node) })
    }

    /// Whether `node` has received the log of this primary, and has granted it a lease.
    pub fn is_up_to_date(&self, node: Id, now_ms: u64) -> bool {
        self.primary().is_some_and(|primary| {
            let Progress { confirmed, lease_until_ms, .. } = primary.progress(node);
            primary.mark.is_some_and(|mark| confirmed >= mark) && lease_until_ms > now_ms
        })
    }

    /// On the primary: does the next step toward the quorum `wanted`, if the last step is
    /// committed. Only an election drops a member or raises N. A shard without members gets its
    /// first ones in this way, too, because any replica could replace its primary.
    pub fn change_members(&mut self, wanted: &Quorum<Id>) {
        let Members { version: Some(version), current, former, .. } = self.members() else {
            return;
        };
        let is_done = former.is_empty() && (current == wanted || current.needs_votes_for(wanted));
        if is_done || !self.has_committed_members() {
            return;
        }
        let (current, former) = match former.is_empty() {
            true => (wanted.clone(), vec![current.clone()]),
            false => (current.clone(), Vec::new()),
        };
        let version = Some(Version { number: version.number + 1, ..*version });
        if let (Role::Primary(primary), Some(position)) = (&mut self.role, self.position) {
            primary.change = if former.is_empty() { primary.change } else { position.offset };
        }
        self.set_members(Members { version, current, former, is_voted: false });
    }

    /// Whether all quorums have saved the newest members, and have all earlier writes. Then no
    /// candidate can win with older members.
    fn has_committed_members(&self) -> bool {
        let Some(primary) = self.primary() else { return false };
        if self.is_dirty {
            return false;
        }
        let members = self.members();
        let has_saved = |node| node == self.me || primary.progress(node).version == members.version;
        members.reached(|node| has_saved(node).into()) > 0
            && primary.replicated(self.me, members).is_some_and(|offset| offset >= primary.change)
    }
}
