//! The shard protocol: quorum replication and leader election within one shard.
//!
//! A primary and its replicas share one log, and no election loses a committed write. [`Shard`] is
//! the state machine of one member. It performs no I/O and reads no clock: the `cluster` crate
//! feeds it messages, log positions and the time, and sends the [`MemberStatus`] that it produces.
//! The log itself travels over ordinary Redis replication.
//!
//! A shard has M members, and a write must reach N of them besides the primary
//! (`min-replicas-to-ack`). The durability guarantee holds as long as at most N members have lost
//! their data at the same time. With N = 0 the shard is not in *quorum mode*: it has no members,
//! and an election needs only the votes, as in Redis.
//!
//! An election has two phases. The candidate first collects *promises* from the members, which
//! proves that it has every committed write. It then collects *votes*, which proves that it has not
//! missed a change of the membership.
//!
//! ```text
//! Replica --campaign--> Candidate --promises, votes, win--> Primary --campaign--> Candidate
//! Candidate, Primary --a newer term, promise or membership--> Replica
//! ```
//!
//! # Invariants
//!
//! 1. **Terms.** A [`Term`] has one primary, and ends when that primary's process exits. A member
//!    acknowledges writes and grants leases only in the highest term that it has promised (\[Raft\]
//!    3.3). A node that moves to another shard [keeps](SavedShard::for_next_shard) a promise, in
//!    case it comes back.
//! 2. **Positions.** A primary starts its term by appending a no-op entry to the log. A log with a
//!    higher [`ShardPosition`] therefore contains every committed write of a log with a lower one
//!    (\[Raft\] 3.6.1).
//! 3. **Commit.** A position is committed once the primary and N other members have it, and also
//!    have the no-op entry of the primary's term (\[Raft\] 3.6.2).
//! 4. **Election.** A candidate needs promises from M − N members whose positions are not ahead of
//!    its own. Any such set intersects every commit quorum of N + 1 members (\[FPaxos\] 4.2). A
//!    promise is persisted before it is sent.
//! 5. **Recovery.** A member can lose data in a restart or a full sync. Its promise counts only
//!    once it is *complete* again, meaning that it has every write that it may have acknowledged
//!    (\[VR\] 4.3). If too few members are complete, a candidate needs promises from all of them. A
//!    restarted member either learns from a primary how far it has to catch up, or finds a
//!    durability marker from its previous run, which states that its files contain everything it
//!    acknowledged. A member writes that marker only if it really has all of those writes.
//! 6. **Membership.** During a membership change, commits and elections need both the old and the
//!    new quorum (\[Raft\] 4.3). The configuration is stored in nodes.conf rather than in the log,
//!    so that a member that has lost its data still knows whom to ask (\[Mongo\]). If the old
//!    quorum cannot commit, a candidate proposes the new configuration to the [`Voter`]s, which
//!    then reject later candidates that ignore it (\[VPaxos\]). A change that removes a member or
//!    raises N takes this path too. Otherwise the former members could leave, and an outdated
//!    configuration would elect a candidate without data.
//! 7. **Lease.** A primary serves requests only while N members have granted it a lease. The
//!    promise of such a member counts only after the lease has expired, or after the lease holder
//!    has promised as well (\[Raft\] 6.4.1). A restart forgets the grant. That is safe because a
//!    restarted member counts only after it has made a new grant, or together with all other
//!    members, which always include the primary. A member that recovers from its own files first
//!    waits out the duration of its last lease, which it has persisted.
//! 8. **Voters.** A candidate needs a majority of the votes in every quorum with three or more
//!    members. For a smaller quorum, it needs a majority of the cluster's primaries instead. Two
//!    candidates with the same configuration therefore always share a voter. Growing to three
//!    members changes the voters, so it requires an election.
//! 9. **Proof.** An election by all members can lose committed writes if more than N of them have
//!    lost data. The candidate always knows when that is possible ([`ElectionProof`]). It then
//!    either waits for an operator, or wins and has the caller report a possible loss.
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `mod.rs` | the state of a member, and how it handles status messages |
//! | `position.rs`, `members.rs` | terms, log positions, quorums and configurations |
//! | `candidate.rs` | collecting promises and winning an election |
//! | `proof.rs` | whether an election can lose writes, and whether it then waits |
//! | `primary.rs` | the commit point, the lease and membership changes |
//! | `restart.rs` | recovering from the member's own data files |
//! | `voter.rs` | who votes, and what a voter checks |
//! | `pacemaker.rs` | when to send a status and when to campaign; needed only for liveness |
//!
//! # References
//!
//! - \[VR\] Liskov and Cowling, "Viewstamped Replication Revisited".
//! - \[Raft\] Ongaro, "Consensus: Bridging Theory and Practice".
//! - \[FPaxos\] Howard, Malkhi and Spiegelman, "Flexible Paxos".
//! - \[Mongo\] Schultz, Zhou, Dardik and Tripakis, "Design and Analysis of a Logless Dynamic
//!   Reconfiguration Protocol".
//! - \[VPaxos\] Lamport, Malkhi and Zhou, "Vertical Paxos".

mod candidate;
mod members;
mod pacemaker;
mod position;
mod primary;
mod proof;
mod restart;
mod voter;

use std::collections::BTreeSet;

use base::bounds;
use serde::{Deserialize, Deserializer, Serialize, de};

pub use self::candidate::CampaignOptions;
use self::candidate::Candidate;
pub use self::members::{Acks, JointConfig, Membership, MembershipVersion, Quorum, QuorumProposal};
pub use self::pacemaker::{LEASE_MS_MAX, LeaseTiming, Pacemaker, ShardConditions};
pub use self::position::{ShardPosition, Term};
use self::primary::Primary;
pub use self::proof::{ElectionProof, LossPolicy, ProofRules};
use self::restart::Restored;
pub use self::voter::{Ballot, VOTERS_MIN, VoteRefusal, Voter, is_majority};

/// The persistent state of a member, stored in nodes.conf.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SavedShard<Id: Ord> {
    /// The highest term that the member has promised. It rejects all earlier terms.
    pub promised: Option<Term<Id>>,
    /// Every quorum that may have committed writes, as far as this member knows.
    #[serde(rename = "lists")]
    pub config: JointConfig<Id>,
    /// Nodes that are permanently gone. They count as members that have lost their data.
    pub departed: BTreeSet<Id>,
    /// An upper bound on the remaining duration of any lease that this member has granted.
    #[serde(default, deserialize_with = "lease")]
    pub lease_ms: u64,
}

impl<Id: Ord> Default for SavedShard<Id> {
    fn default() -> Self {
        SavedShard {
            promised: None,
            config: JointConfig::default(),
            departed: BTreeSet::new(),
            lease_ms: 0,
        }
    }
}

impl<Id: Ord> SavedShard<Id> {
    /// Returns the state that the node `me` carries over when it moves to another shard. `epoch`
    /// must be at least the epoch of every term that the node has promised, or has answered as a
    /// [former member](Shard::on_former_member).
    ///
    /// The node may later return to a shard whose candidates still rely on its earlier answers, so
    /// it only takes part in later terms. A node that joins its first shard has never answered, and
    /// needs no such restriction.
    pub fn for_next_shard(&self, me: Id, epoch: u64) -> SavedShard<Id> {
        let epoch = if self.promised.is_some() { epoch.saturating_add(1) } else { 0 };
        SavedShard { promised: Some(Term { epoch, primary: me }), ..SavedShard::default() }
    }
}

/// The only message that members exchange. It may be lost, duplicated or delayed, but it is never
/// delivered to a process that started after it was sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberStatus<Id: Ord> {
    /// The newest term known to the sender whose election was won.
    pub term: Option<Term<Id>>,
    /// The term for which the sender campaigns if it is a candidate, and otherwise the highest term
    /// that it has promised.
    pub promised: Option<Term<Id>>,
    /// The end of the sender's log, or `None` while it is loading data.
    pub position: Option<ShardPosition<Id>>,
    /// Whether the sender's promise counts toward an election quorum (invariant 5).
    pub is_complete: bool,
    /// Whether the sender's files have proved it complete, although it does not count yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
    /// The newest membership that the sender has persisted.
    pub members: Membership<Id>,
    /// The lease that the sender has granted, unless it has expired.
    pub grant: Option<LeaseGrant<Id>>,
    pub role: ReportedRole,
}

impl<Id: Ord> MemberStatus<Id> {
    /// Whether the sender is a primary that has committed the no-op entry of its term.
    pub fn has_commit(&self) -> bool {
        matches!(self.role, ReportedRole::Primary { commit: Some(_), .. })
    }
}

/// The role of the sender of a [`MemberStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportedRole {
    Replica,
    Candidate,
    /// A primary's status also requests a lease of `lease_ms`, which the primary will use until
    /// `lease_until_ms` on its own clock. `commit` is the committed offset, once the no-op entry of
    /// the term is committed.
    Primary {
        commit: Option<u64>,
        #[serde(deserialize_with = "lease")]
        lease_ms: u64,
        #[serde(deserialize_with = "bounds::counter")]
        lease_until_ms: u64,
    },
}

/// A lease, from the point of view of the member that granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseGrant<Id> {
    pub term: Term<Id>,
    /// The `lease_until_ms` of the primary's request, which is a time on the primary's clock.
    #[serde(deserialize_with = "bounds::counter")]
    pub primary_until_ms: u64,
    /// In a [`MemberStatus`], the remaining duration. In a [`Shard`], the expiry time on the
    /// member's own clock.
    #[serde(deserialize_with = "lease")]
    pub ms: u64,
}

/// Deserializes a lease duration. It is limited because elections wait for leases to expire.
fn lease<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    match u64::deserialize(input)? {
        ms @ ..=LEASE_MS_MAX => Ok(ms),
        _ => Err(de::Error::custom("a lease is too long")),
    }
}

/// The member's current role, with the state that ends together with it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role<Id: Ord> {
    Replica,
    Candidate(Candidate<Id>),
    Primary(Primary<Id>),
}

/// The state machine of one member of a shard. `Id` identifies a node.
///
/// All times are in milliseconds, on a monotonic clock that keeps running while the process or the
/// machine is suspended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shard<Id: Ord> {
    me: Id,
    saved: SavedShard<Id>,
    /// Whether `saved` has changes that are not on disk yet. While it does, the member sends
    /// nothing.
    is_dirty: bool,
    term: Option<Term<Id>>,
    role: Role<Id>,
    position: Option<ShardPosition<Id>>,
    /// An upper bound on the positions that this member has acknowledged. The member is complete
    /// while `position` is at least this. `None` after a restart, until the member has learned a
    /// new bound.
    confirmed_max: Option<ShardPosition<Id>>,
    /// Set while a member that has recovered from its own files waits to count as complete.
    restored: Option<Restored<Id>>,
    /// The highest position that this member knows to be committed.
    commit: Option<ShardPosition<Id>>,
    grant: Option<LeaseGrant<Id>>,
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Creates the state of a member that has just started or just joined the shard. `term` is the
    /// newest term that it knows. A former primary keeps its role only outside quorum mode.
    pub fn start(me: Id, saved: SavedShard<Id>, term: Option<Term<Id>>, was_primary: bool) -> Self {
        let stays_primary = was_primary && saved.config.members.is_empty();
        let role = if stays_primary { Role::Primary(Primary::default()) } else { Role::Replica };

        // A member persists the configuration before it acknowledges any write, so a node
        // without one cannot have acknowledged anything.
        let is_new = saved.config == JointConfig::default()
            && saved.promised.is_none_or(|promised| promised.epoch == 0);
        let confirmed_max = is_new.then_some(ShardPosition { term: None, offset: 0 });

        let is_dirty = term > saved.promised;
        let saved = SavedShard { promised: saved.promised.max(term), ..saved };
        Shard {
            me,
            saved,
            is_dirty,
            term,
            role,
            position: None,
            confirmed_max,
            restored: None,
            commit: None,
            grant: None,
        }
    }

    // ---- persistent state

    /// Whether commits and elections in this shard need a quorum of members.
    #[inline]
    pub fn is_quorum_mode(&self) -> bool {
        !self.saved().config.is_empty()
    }

    pub fn saved(&self) -> &SavedShard<Id> {
        &self.saved
    }

    /// Whether [`Shard::saved`] must be written and fsynced. Call [`Shard::on_saved`] afterwards.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub fn on_saved(&mut self) {
        self.is_dirty = false;
    }

    /// Gives write access to the persistent state, and marks it as unsaved.
    fn change(&mut self) -> &mut SavedShard<Id> {
        self.is_dirty = true;
        &mut self.saved
    }

    /// Rejects all terms before `term` from now on.
    fn promise(&mut self, term: Option<Term<Id>>) {
        assert!(term > self.saved.promised, "a member never takes a promise back");
        self.change().promised = term;
    }

    /// With debug assertions, checks the invariants that concern this member alone. They hold
    /// whatever its peers send.
    pub fn check(&self) {
        let promised = self.saved.promised;
        debug_assert!(promised >= self.term, "a member rejects the terms before a known one");

        match &self.role {
            Role::Candidate(candidate) => {
                let term = Some(candidate.term());
                debug_assert!(term == promised, "a later promise ends a campaign");
                debug_assert!(term > self.term, "a campaign is for a new term");
                debug_assert!(self.position.is_some(), "a load ends a campaign");
            }
            Role::Primary(_) if !self.members().is_empty() => {
                let is_own = self.term.is_some_and(|term| term.primary == self.me);
                let installed = self.members().version.map(|version| version.term);
                debug_assert!(is_own, "only an election makes a primary with members");
                debug_assert!(self.term == promised, "a later promise ends a term");
                debug_assert!(self.term == installed, "a primary installs its own membership");
            }
            Role::Primary(_) | Role::Replica => {}
        }
    }

    // ---- queries

    pub fn term(&self) -> Option<Term<Id>> {
        self.term
    }

    pub fn members(&self) -> &Membership<Id> {
        &self.saved.config.members
    }

    pub fn position(&self) -> Option<ShardPosition<Id>> {
        self.position
    }

    pub fn is_primary(&self) -> bool {
        matches!(self.role, Role::Primary(_))
    }

    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Whether this member has every write that it may have acknowledged.
    pub fn is_complete(&self) -> bool {
        self.confirmed_max.is_some() && self.position >= self.confirmed_max
    }

    /// Whether this member's promise counts as that of a complete member.
    ///
    /// If other members have committed the no-op entry of a later term without this member, they
    /// already have everything that it acknowledged. This lets a former primary count while it is
    /// still waiting for a full sync.
    fn counts_as_complete(&self) -> bool {
        let committed = self.commit.and_then(|commit| commit.term);
        self.is_complete() || self.confirmed_max.is_some_and(|confirmed| confirmed.term < committed)
    }

    /// Whether this member may replicate from the primary of [`Shard::term`].
    pub fn may_follow(&self) -> bool {
        self.saved.config.is_empty() || self.may_confirm()
    }

    /// Whether this member may acknowledge writes to the primary of [`Shard::term`], assuming that
    /// primary is in quorum mode.
    pub fn may_confirm(&self) -> bool {
        let is_current = self.saved.promised == self.term && self.role == Role::Replica;
        is_current && !self.is_dirty && self.members().version.is_some()
    }

    /// The offset up to which this member's log is known to be committed.
    pub fn commit_offset(&self) -> Option<u64> {
        let commit = self.commit?;
        let position = self.position?;
        // Offsets of different terms may belong to different logs.
        (commit.term == position.term).then_some(commit.offset)
    }

    // ---- events

    /// Reports the end of the log, or `None` while data is being loaded. If the log has changed,
    /// call this before delivering any other event.
    pub fn set_position(&mut self, position: Option<ShardPosition<Id>>) {
        if position < self.position && !self.is_primary() {
            // The promises that a candidate has collected are only valid for its old position.
            self.role = Role::Replica;
        }

        self.position = position;
        if self.confirmed_max.is_some() {
            self.confirmed_max = self.confirmed_max.max(position);
        }
        if let Some(restored) = &mut self.restored {
            restored.confirmed_max = restored.confirmed_max.max(position);
        }
        if let (Role::Primary(primary), Some(position)) = (&mut self.role, position) {
            primary.on_position(position, self.term);
        }
    }

    /// Records that another node has won `term`. Older terms are ignored.
    pub fn on_term(&mut self, term: Term<Id>) {
        if Some(term) <= self.term {
            return;
        }

        self.term = Some(term);
        self.role = Role::Replica;
        if self.term > self.saved.promised {
            self.promise(self.term);
        }
    }

    /// Turns a primary or a candidate into a replica.
    pub fn step_down(&mut self) {
        self.role = Role::Replica;
    }

    /// Records that a node of the shard is permanently gone, along with its data. The node need not
    /// be in the configuration yet, because this member's own proposals are stored only by the
    /// voters.
    pub fn on_departure(&mut self, node: Id) {
        if !self.saved.config.is_empty() && !self.saved.departed.contains(&node) {
            self.change().departed.insert(node);
        }
    }

    /// Returns the status to send to the other members, or `None` while this member [has unsaved
    /// changes](Shard::is_dirty). A primary requests a lease of `lease_ms`.
    pub fn status(&self, now_ms: u64, lease_ms: u64) -> Option<MemberStatus<Id>> {
        let role = match &self.role {
            Role::Replica => ReportedRole::Replica,
            Role::Candidate(_) => ReportedRole::Candidate,
            Role::Primary(_) => ReportedRole::Primary {
                commit: if self.has_committed_noop() { self.commit_offset() } else { None },
                lease_ms,
                lease_until_ms: now_ms + lease_ms - lease_ms / primary::DRIFT_PART,
            },
        };
        if self.is_dirty {
            return None;
        }

        Some(MemberStatus {
            term: self.term,
            promised: self.saved.promised,
            position: self.position,
            is_complete: self.counts_as_complete(),
            is_restored: !self.is_complete() && self.may_write_durability_marker(),
            members: self.members().clone(),
            grant: self.grant_left(now_ms),
            role,
        })
    }

    /// The unexpired lease of this member, with `ms` converted to the remaining duration.
    fn grant_left(&self, now_ms: u64) -> Option<LeaseGrant<Id>> {
        let grant = self.grant.filter(|grant| grant.ms > now_ms)?;
        Some(LeaseGrant { ms: grant.ms - now_ms, ..grant })
    }

    /// Handles a status from another node of the shard.
    pub fn on_status(&mut self, from: Id, status: &MemberStatus<Id>, now_ms: u64) {
        debug_assert!(from != self.me, "a member neither promises nor grants a lease to itself");
        if let Some(term) = status.term {
            self.on_term(term);
        }
        self.learn_members(&status.members);
        if self.saved.departed.contains(&from) {
            self.change().departed.remove(&from);
        }

        match status.role {
            ReportedRole::Replica => {}
            ReportedRole::Candidate => self.on_candidate(status),
            ReportedRole::Primary { commit, lease_ms, lease_until_ms } => {
                let Some(term) = status.term else { return };
                if Some(term) != self.term {
                    return;
                }
                // The member measures the lease from now, on its own clock.
                let ms = now_ms.saturating_add(lease_ms);
                let requested = LeaseGrant { term, primary_until_ms: lease_until_ms, ms };
                self.on_primary(status, commit, requested, now_ms);
            }
        }

        // A candidate collects the sender's promise, and a primary collects its lease grant.
        let promised = self.saved.promised;
        match &mut self.role {
            Role::Replica => {}
            Role::Candidate(_) if status.promised > promised => self.step_down(),
            Role::Candidate(candidate) => candidate.on_status(from, status, self.position, now_ms),
            Role::Primary(primary) if status.promised == promised => {
                primary.on_status(from, status)
            }
            Role::Primary(_) => {}
        }
    }

    /// Adopts a newer membership. This ends any campaign or term that was based on the older one.
    fn learn_members(&mut self, members: &Membership<Id>) {
        if members.version > self.members().version {
            self.set_members(members.clone());
            self.step_down();
        }
    }

    /// Installs a membership, and forgets the departures that no longer apply.
    fn set_members(&mut self, members: Membership<Id>) {
        let SavedShard { config, departed, .. } = self.change();
        // A node that the new membership adds may have come back since it departed, so keep
        // only the departures of nodes that are in both the old and the new configuration.
        departed.retain(|&member| config.contains(member));
        config.set_members(members);
        departed.retain(|&member| config.contains(member));
    }

    /// Promises the candidate's term, provided that the candidate's log and membership are at least
    /// as recent as this member's.
    fn on_candidate(&mut self, status: &MemberStatus<Id>) {
        let has_all = self.position.is_some() && status.position >= self.position;
        let is_informed = status.members.version == self.members().version;
        if status.promised > self.saved.promised && has_all && is_informed {
            self.promise(status.promised);
            self.step_down();
        }
    }

    /// Handles a status from the primary of the newest term: learns the commit point and grants the
    /// requested lease.
    fn on_primary(
        &mut self,
        status: &MemberStatus<Id>,
        commit: Option<u64>,
        requested: LeaseGrant<Id>,
        now_ms: u64,
    ) {
        assert!(Some(requested.term) == self.term, "only the newest term commits or gets a lease");
        self.commit =
            self.commit.max(commit.map(|offset| ShardPosition { term: self.term, offset }));
        if self.saved.promised != self.term {
            return;
        }

        // The status was sent after this process started. At that point the primary already had
        // everything that this member acknowledged in earlier runs and that can still commit.
        let has_noop = status.position.is_some_and(|position| position.term == self.term);
        if self.confirmed_max.is_none() && has_noop {
            self.confirmed_max = status.position.max(self.position);
        }

        // Statuses can be reordered, so a grant within one term is only ever extended.
        let earlier = self.grant.filter(|old| old.term == requested.term);
        let old = earlier.unwrap_or(requested);
        let primary_until_ms = old.primary_until_ms.max(requested.primary_until_ms);
        let ms = old.ms.max(requested.ms);
        self.grant = Some(LeaseGrant { primary_until_ms, ms, ..requested });
        self.save_lease(ms - now_ms, earlier.is_none());
    }
}
