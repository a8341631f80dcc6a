//! The primary's side of the protocol: the commit point, the lease and membership changes.
//!
//! A write is committed once the primary and N other members have it (`min-replicas-to-ack`), but
//! nothing commits before the *no-op entry* with which the primary starts its term. A *lease* is a
//! period during which a member will not help to elect another primary. See the [parent
//! module](super) for the whole protocol and its numbered invariants.

use std::collections::BTreeMap;

use super::{
    MemberStatus, Membership, MembershipVersion, Quorum, Role, Shard, ShardPosition, Term,
};

/// A primary stops using a lease `1 / DRIFT_PART` of its duration early, which tolerates a clock
/// drift of almost that fraction between two members.
pub(super) const DRIFT_PART: u64 = 10;

/// The state that a member keeps only while it is the primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Primary<Id> {
    /// An offset at which the log contains the no-op entry of this term. `None` until that entry is
    /// written.
    noop_offset: Option<u64>,
    /// The end of the log when the last membership change began.
    change_offset: u64,
    /// The progress of each node, including the primary itself.
    progress: BTreeMap<Id, Progress<Id>>,
}

/// What a node has reported to the primary during this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Progress<Id> {
    /// The offset that the node has acknowledged.
    confirmed: u64,
    /// The end of the lease that the node has granted, on the primary's clock.
    lease_until_ms: u64,
    /// The newest membership that the node has persisted.
    version: Option<MembershipVersion<Id>>,
}

impl<Id> Default for Primary<Id> {
    fn default() -> Self {
        Primary { noop_offset: None, change_offset: 0, progress: BTreeMap::new() }
    }
}

impl<Id: Copy + Ord> Primary<Id> {
    /// The progress of `node`, which is all zero if it has not reported anything yet.
    fn progress(&self, node: Id) -> Progress<Id> {
        let nothing = Progress { confirmed: 0, lease_until_ms: 0, version: None };
        self.progress.get(&node).copied().unwrap_or(nothing)
    }

    /// Notes the offset at which the log first contains the no-op entry of `term`.
    pub(super) fn on_position(&mut self, position: ShardPosition<Id>, term: Option<Term<Id>>) {
        if position.term == term {
            self.noop_offset.get_or_insert(position.offset);
        }
    }

    /// Handles a status from a node whose highest promise is this term.
    pub(super) fn on_status(&mut self, from: Id, status: &MemberStatus<Id>) {
        let mut progress = self.progress(from);
        progress.version = progress.version.max(status.members.version);
        if let Some(grant) = status.grant.filter(|grant| Some(grant.term) == status.promised) {
            progress.lease_until_ms = progress.lease_until_ms.max(grant.primary_until_ms);
        }
        self.progress.insert(from, progress);
    }

    /// The offset that the primary `me` and every required quorum have acknowledged, or `None` if
    /// it does not include the no-op entry yet (invariant 3).
    fn replicated(&self, me: Id, members: &Membership<Id>) -> Option<u64> {
        let confirmed = |node| self.progress(node).confirmed;
        let offset = members.reached(confirmed).min(confirmed(me));
        (offset >= self.noop_offset?).then_some(offset)
    }
}

impl<Id: Copy + Ord> Shard<Id> {
    fn primary(&self) -> Option<&Primary<Id>> {
        if let Role::Primary(primary) = &self.role { Some(primary) } else { None }
    }

    /// Records that `node` has the log of `term` up to `offset`, as durably as its settings
    /// require. Call this for the primary itself too.
    pub fn on_confirmed(&mut self, node: Id, term: Term<Id>, offset: u64) {
        let Role::Primary(primary) = &mut self.role else { return };
        if Some(term) != self.term {
            return;
        }

        let old = primary.progress(node);
        primary.progress.insert(node, Progress { confirmed: old.confirmed.max(offset), ..old });

        let offset = primary.replicated(self.me, &self.saved.config.members);
        if let Some(offset) = offset
            && !self.is_dirty
        {
            self.commit = self.commit.max(Some(ShardPosition { term: self.term, offset }));
        }
    }

    /// Whether this member is the primary and has committed the no-op entry of its term. Only then
    /// does it know the commit point.
    pub fn has_committed_noop(&self) -> bool {
        self.is_primary() && self.commit.is_some_and(|commit| commit.term == self.term)
    }

    /// The time until which no other member can commit a write, or 0 if this member must not serve.
    pub fn lease_until_ms(&self) -> u64 {
        let Some(primary) = self.primary() else { return 0 };
        if !self.has_committed_noop() {
            return 0;
        }

        let until_ms = |node| primary.progress(node).lease_until_ms;
        self.members().reached(|node| if node == self.me { u64::MAX } else { until_ms(node) })
    }

    /// Whether `node` has acknowledged the no-op entry of this primary and currently grants it a
    /// lease.
    pub fn is_up_to_date(&self, node: Id, now_ms: u64) -> bool {
        self.primary().is_some_and(|primary| {
            let Progress { confirmed, lease_until_ms, .. } = primary.progress(node);
            primary.noop_offset.is_some_and(|noop_offset| confirmed >= noop_offset)
                && lease_until_ms > now_ms
        })
    }

    /// On the primary, takes the next step toward the quorum `wanted` once the previous step is
    /// committed. A change has two steps: first to the joint quorum, then to the new quorum alone.
    ///
    /// Removing a member or raising N requires an election instead. So does entering quorum mode,
    /// because until then any replica could replace the primary.
    pub fn change_members(&mut self, wanted: &Quorum<Id>) {
        let Membership { version: Some(version), current, former, .. } = self.members() else {
            return;
        };
        let is_done = former.is_empty() && (current == wanted || current.needs_votes_for(wanted));
        if is_done || !self.has_committed_members() {
            return;
        }

        debug_assert!(
            current.is_empty() || Some(version.term) == self.term,
            "a primary changes only a membership of its own term"
        );
        let starts_change = former.is_empty();
        let version = Some(MembershipVersion { number: version.number + 1, ..*version });
        let former = if starts_change { vec![current.clone()] } else { Vec::new() };
        let current = if starts_change { wanted.clone() } else { current.clone() };

        if !former.is_empty()
            && let Role::Primary(primary) = &mut self.role
            && let Some(position) = self.position
        {
            primary.change_offset = position.offset;
        }
        self.set_members(Membership { version, current, former, is_voted: false });
    }

    /// Whether every required quorum has persisted the newest membership and has all writes from
    /// before it. From then on, no candidate can win with an older membership.
    fn has_committed_members(&self) -> bool {
        let Some(primary) = self.primary() else { return false };
        if self.is_dirty {
            return false;
        }

        let members = self.members();
        let has_saved = |node| node == self.me || primary.progress(node).version == members.version;
        // With 1 for a member that has saved and 0 otherwise, the result is 1 if enough have.
        members.reached(|node| has_saved(node).into()) > 0
            && primary
                .replicated(self.me, members)
                .is_some_and(|offset| offset >= primary.change_offset)
    }
}
