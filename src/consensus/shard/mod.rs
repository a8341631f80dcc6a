//! The shard protocol: a primary and its replicas keep one log, and no election loses a committed
//! write. [`Shard`] is the state machine of one member. It has no I/O and reads no clock. `cluster`
//! gives it messages, positions and the time, and sends its [`Status`]. `replication` carries the
//! log itself.
//!
//! A shard has M members, and a write needs N of them besides the primary (`min-replicas-to-ack`).
//! The promise holds while at most N members lack their data at the same time.
//!
//! Sources: \[VR\] Liskov and Cowling, "Viewstamped Replication Revisited". \[Raft\] Ongaro,
//! "Consensus: Bridging Theory and Practice". \[FPaxos\] Howard, Malkhi and Spiegelman, "Flexible
//! Paxos". \[Mongo\] Schultz, Zhou, Dardik and Tripakis, "Design and Analysis of a Logless Dynamic
//! Reconfiguration Protocol". \[VPaxos\] Lamport, Malkhi and Zhou, "Vertical Paxos".
//!
//! # Invariants
//!
//! 1. **Terms.** A [`Term`] has one primary, and ends when the process of this primary ends. A
//!    member confirms writes and grants leases only in the greatest term that it has promised
//!    (\[Raft\] 3.3). A node that moves to another shard [keeps](Saved::for_next_shard) a promise.
//! 2. **Positions.** A primary begins its term with a mark in the log. So a log with a greater
//!    [`Position`] has all committed writes of a log with a smaller one (\[Raft\] 3.6.1).
//! 3. **Commit.** A position is committed when the primary and N members have it, and have the mark
//!    of the primary's term (\[Raft\] 3.6.2).
//! 4. **Election.** A candidate needs the promises of M − N members whose positions are not ahead
//!    of its own. Each such group shares a member with each group of N + 1 (\[FPaxos\] 4.2). A
//!    promise is on the disk before it is sent.
//! 5. **Recovery.** A member may have lost data in a restart or a full synchronization. Its promise
//!    counts only when it is *complete* again: it has all that it may have confirmed (\[VR\] 4.3).
//!    If too few members are complete, a candidate needs the promises of all members.
//!    A restarted member learns from a primary what it needs, or its last run has vouched that its
//!    files have all that it has confirmed. Only a member that has all of that vouches.
//! 6. **Members.** While the members change, commits and elections need the old and the new quorum
//!    (\[Raft\] 4.3). The lists are in nodes.conf and not in the log, so that a member without data
//!    still knows whom to ask (\[Mongo\]). If the old quorum cannot commit, a candidate proposes
//!    the new list to the [`Voter`]s. They refuse later candidates that ignore the list
//!    (\[VPaxos\]). A list that drops a member or raises N takes this way, too. Otherwise the
//!    former members could leave, and an old list would elect a candidate without data.
//! 7. **Lease.** A primary serves only while N members have granted it a lease. The promise of
//!    such a member counts only after the lease has ended, or after that primary has promised, too
//!    (\[Raft\] 6.4.1). A restart forgets a grant, but a restarted member counts only after it has
//!    made a new grant, or together with all other members. A primary is always one of these.
//!    Files make a member count only after the length of its last lease, which is on the disk.
//! 8. **Voters.** A candidate needs the votes of the majority of each list with three or more
//!    members. For a shorter list, it needs the majority of the cluster's primaries. So two
//!    candidates with the same list share a voter. A list gets its third member in an election.
//!
//! With N = 0, the list of members is empty. Then an election needs only the votes, as in Redis.
//!
//! ```text
//! Replica --stand--> Candidate --promises, votes, win--> Primary --stand--> Candidate
//! Candidate, Primary --a newer term, promise or list of members--> Replica
//! ```
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | what each member does with a status |
//! | `position.rs`, `members.rs` | terms, positions and quorums |
//! | `candidate.rs` | counts promises |
//! | `primary.rs` | the commit point, the lease, and changes of the members |
//! | `restart.rs` | files make a restarted member complete |
//! | `voter.rs` | who votes, and what a voter checks |
//! | `pacemaker.rs` | when a member sends its status, and when it stands. Not needed for safety. |

mod candidate;
mod members;
mod pacemaker;
mod position;
mod primary;
mod restart;
mod voter;

use std::collections::BTreeSet;

use base::bounds;
use serde::{Deserialize, Deserializer, Serialize, de};

use self::candidate::Candidate;
pub use self::candidate::Demand;
pub use self::members::{Acks, Lists, Members, Proposal, Quorum, Version};
pub use self::pacemaker::{LEASE_MS_MAX, Outlook, Pacemaker, Timing};
pub use self::position::{Position, Term};
use self::primary::Primary;
use self::restart::Restored;
pub use self::voter::{Ballot, Refusal, VOTERS_MIN, Voter, is_majority};

/// The state that a member keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Saved<Id: Ord> {
    /// The member refuses all terms before this one.
    pub promised: Option<Term<Id>>,
    pub lists: Lists<Id>,
    /// Nodes that will never answer again. They count as members that have lost their data.
    pub departed: BTreeSet<Id>,
    /// Each lease that this member has granted ends within this time.
    #[serde(default, deserialize_with = "lease")]
    pub lease_ms: u64,
}

impl<Id: Ord> Default for Saved<Id> {
    fn default() -> Self {
        Saved { promised: None, lists: Lists::default(), departed: BTreeSet::new(), lease_ms: 0 }
    }
}

impl<Id: Ord> Saved<Id> {
    /// What the node `me` keeps when it moves to another shard. `epoch` must be at least the epoch
    /// of each term that the node has promised, or has answered as a
    /// [stranger](Shard::on_stranger).
    ///
    /// The node may return to a shard whose candidates still count on its answers. So it takes part
    /// only in later terms. A node that joins its first shard has given no answers.
    pub fn for_next_shard(&self, me: Id, epoch: u64) -> Saved<Id> {
        let epoch = if self.promised.is_some() { epoch.saturating_add(1) } else { 0 };
        Saved { promised: Some(Term { epoch, primary: me }), ..Saved::default() }
    }
}

/// The only message between members. A status may be lost, repeated or late. It never reaches a
/// process that has started after the status was sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Status<Id: Ord> {
    /// The newest term that has had a primary, as far as the sender knows.
    pub term: Option<Term<Id>>,
    /// For a candidate, the term for which it stands. For all others, their promise.
    pub promised: Option<Term<Id>>,
    /// `None` while the sender loads data.
    pub position: Option<Position<Id>>,
    pub is_complete: bool,
    pub members: Members<Id>,
    /// The lease that the sender has granted, if it has not ended.
    pub grant: Option<Grant<Id>>,
    pub role: Claim,
}

impl<Id: Ord> Status<Id> {
    /// Whether the sender is a primary that has committed the mark of its term.
    pub fn has_commit(&self) -> bool {
        matches!(self.role, Claim::Primary { commit: Some(_), .. })
    }
}

/// The role of the sender of a [`Status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claim {
    Replica,
    Candidate,
    /// Asks for a lease of `lease_ms`. `commit` is an offset in the primary's term.
    Primary {
        commit: Option<u64>,
        #[serde(deserialize_with = "lease")]
        lease_ms: u64,
        #[serde(deserialize_with = "bounds::counter")]
        lease_until_ms: u64,
    },
}

/// A lease as the granting member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant<Id> {
    pub term: Term<Id>,
    /// The `lease_until_ms` of the primary's request, which is a time on the primary's clock.
    #[serde(deserialize_with = "bounds::counter")]
    pub primary_until_ms: u64,
    /// In a [`Status`], the time that is left. Inside a member, the end on the member's clock.
    #[serde(deserialize_with = "lease")]
    pub ms: u64,
}

/// Reads the length of a lease. The length has a limit, because an election waits for the end.
fn lease<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    match u64::deserialize(input)? {
        ms @ ..=LEASE_MS_MAX => Ok(ms),
        _ => Err(de::Error::custom("a lease is too long")),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role<Id: Ord> {
    Replica,
    Candidate(Candidate<Id>),
    Primary(Primary<Id>),
}

/// One member of a shard. `Id` names a node. All times are milliseconds on a clock that never goes
/// back, and that counts the pauses of the process and of the machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shard<Id: Ord> {
    me: Id,
    saved: Saved<Id>,
    /// Whether `saved` has changed since it was written. Nothing leaves the member meanwhile.
    is_dirty: bool,
    term: Option<Term<Id>>,
    role: Role<Id>,
    position: Option<Position<Id>>,
    /// This member has confirmed nothing beyond this position. `None` after a restart.
    confirmed_max: Option<Position<Id>>,
    restored: Option<Restored<Id>>,
    commit: Option<Position<Id>>,
    grant: Option<Grant<Id>>,
}

impl<Id: Copy + Ord> Shard<Id> {
    /// A member that has just started, or has just joined the shard. `term` is the newest term
    /// that it knows. A former primary goes on only in a shard without members.
    pub fn start(me: Id, saved: Saved<Id>, term: Option<Term<Id>>, was_primary: bool) -> Self {
        let goes_on = was_primary && saved.lists.members.is_empty();
        let role = if goes_on { Role::Primary(Primary::default()) } else { Role::Replica };
        // A member saves the members before it confirms a write.
        let is_new =
            saved.lists == Lists::default() && saved.promised.is_none_or(|it| it.epoch == 0);
        let confirmed_max = is_new.then_some(Position { term: None, offset: 0 });
        let (position, restored, commit, grant) = (None, None, None, None);
        let is_dirty = term > saved.promised;
        let saved = Saved { promised: saved.promised.max(term), ..saved };
        Shard { me, saved, is_dirty, term, role, position, confirmed_max, restored, commit, grant }
    }

    // ---- the disk

    /// Whether commits and elections in this shard need members.
    #[inline]
    pub fn has_members(&self) -> bool {
        !self.saved().lists.is_empty()
    }

    pub fn saved(&self) -> &Saved<Id> {
        &self.saved
    }

    /// Whether [`Shard::saved`] must be written and synced. Then call [`Shard::on_saved`].
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub fn on_saved(&mut self) {
        self.is_dirty = false;
    }

    fn change(&mut self) -> &mut Saved<Id> {
        self.is_dirty = true;
        &mut self.saved
    }

    // ---- what the node asks

    pub fn term(&self) -> Option<Term<Id>> {
        self.term
    }

    pub fn members(&self) -> &Members<Id> {
        &self.saved.lists.members
    }

    pub fn position(&self) -> Option<Position<Id>> {
        self.position
    }

    pub fn is_primary(&self) -> bool {
        matches!(self.role, Role::Primary(_))
    }

    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Whether this member has all writes that it may have confirmed.
    pub fn is_complete(&self) -> bool {
        self.confirmed_max.is_some() && self.position >= self.confirmed_max
    }

    /// Whether the promise of this member counts like that of a complete member. If other members
    /// have committed the mark of a later term without this one, they have all that it has
    /// confirmed. So a former primary counts while it waits for a full copy.
    fn counts_as_complete(&self) -> bool {
        let committed = self.commit.and_then(|commit| commit.term);
        self.is_complete() || self.confirmed_max.is_some_and(|confirmed| confirmed.term < committed)
    }

    /// Whether this member may copy the log of [`Shard::term`]'s primary.
    pub fn may_follow(&self) -> bool {
        self.saved.lists.is_empty() || self.may_confirm()
    }

    /// Whether this member may confirm writes to [`Shard::term`]'s primary, if that primary has
    /// members.
    pub fn may_confirm(&self) -> bool {
        let is_current = self.saved.promised == self.term && self.role == Role::Replica;
        is_current && !self.is_dirty && self.members().version.is_some()
    }

    /// The offset up to which this member's log is known to be committed.
    pub fn commit_offset(&self) -> Option<u64> {
        let (commit, position) = (self.commit?, self.position?);
        // Offsets of different terms may belong to different logs.
        (commit.term == position.term).then_some(commit.offset)
    }

    // ---- events

    /// Call this before any other event if the log has changed. `None` while data is loaded.
    pub fn set_position(&mut self, position: Option<Position<Id>>) {
        if position < self.position && !self.is_primary() {
            // The promises for a candidate depend on its position.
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

    /// Another node has become the primary in `term`. An older term changes nothing.
    pub fn on_term(&mut self, term: Term<Id>) {
        if Some(term) <= self.term {
            return;
        }
        (self.term, self.role) = (Some(term), Role::Replica);
        if self.term > self.saved.promised {
            self.change().promised = self.term;
        }
    }

    /// Ends the role of a primary or of a candidate.
    pub fn step_down(&mut self) {
        self.role = Role::Replica;
    }

    /// A node of the shard is gone for good, and its data with it. It need not be in the lists yet,
    /// because only the voters keep the proposals of this member.
    pub fn on_departure(&mut self, node: Id) {
        if !self.saved.lists.is_empty() && !self.saved.departed.contains(&node) {
            self.change().departed.insert(node);
        }
    }

    /// The status for the other members. `lease_ms` is the length of the lease that a primary asks
    /// for. `None` while the member [is dirty](Shard::is_dirty).
    pub fn status(&self, now_ms: u64, lease_ms: u64) -> Option<Status<Id>> {
        let role = match &self.role {
            Role::Replica => Claim::Replica,
            Role::Candidate(_) => Claim::Candidate,
            Role::Primary(_) => Claim::Primary {
                commit: if self.has_committed_mark() { self.commit_offset() } else { None },
                lease_ms,
                lease_until_ms: now_ms + lease_ms - lease_ms / primary::DRIFT_PART,
            },
        };
        (!self.is_dirty).then(|| Status {
            term: self.term,
            promised: self.saved.promised,
            position: self.position,
            is_complete: self.counts_as_complete(),
            members: self.members().clone(),
            grant: self.grant_left(now_ms),
            role,
        })
    }

    fn grant_left(&self, now_ms: u64) -> Option<Grant<Id>> {
        let grant = self.grant.filter(|grant| grant.ms > now_ms)?;
        Some(Grant { ms: grant.ms - now_ms, ..grant })
    }

    /// Processes the status of another node of the shard.
    pub fn on_status(&mut self, from: Id, status: &Status<Id>, now_ms: u64) {
        status.term.into_iter().for_each(|term| self.on_term(term));
        self.learn_members(&status.members);
        if self.saved.departed.contains(&from) {
            self.change().departed.remove(&from);
        }
        match status.role {
            Claim::Replica => {}
            Claim::Candidate => self.on_candidate(status),
            Claim::Primary { commit, lease_ms, lease_until_ms } => {
                let Some(term) = status.term else { return };
                if Some(term) != self.term {
                    return;
                }
                let ms = now_ms.saturating_add(lease_ms);
                self.on_primary(
                    status,
                    commit,
                    Grant { term, primary_until_ms: lease_until_ms, ms },
                    now_ms,
                );
            }
        }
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

    /// Takes a newer list of members. An election or a term with the older list ends.
    fn learn_members(&mut self, members: &Members<Id>) {
        if members.version > self.members().version {
            self.set_members(members.clone());
            self.step_down();
        }
    }

    fn set_members(&mut self, members: Members<Id>) {
        let Saved { lists, departed, .. } = self.change();
        // A node that is new in the lists may have returned since its departure.
        departed.retain(|&member| lists.contains(member));
        lists.set_members(members);
        departed.retain(|&member| lists.contains(member));
    }

    /// Promises the term of a candidate, if the candidate has all that this member has.
    fn on_candidate(&mut self, status: &Status<Id>) {
        let has_all = self.position.is_some() && status.position >= self.position;
        let is_informed = status.members.version == self.members().version;
        if status.promised > self.saved.promised && has_all && is_informed {
            self.change().promised = status.promised;
            self.step_down();
        }
    }

    /// Processes a status of the primary of the newest term.
    fn on_primary(
        &mut self,
        status: &Status<Id>,
        commit: Option<u64>,
        asked: Grant<Id>,
        now_ms: u64,
    ) {
        self.commit = self.commit.max(commit.map(|offset| Position { term: self.term, offset }));
        if self.saved.promised != self.term {
            return;
        }
        // The status was sent after this member's start. So the primary then had all that this
        // member has confirmed in earlier runs, as far as it can ever be committed.
        if self.confirmed_max.is_none() && status.position.is_some_and(|it| it.term == self.term) {
            self.confirmed_max = status.position.max(self.position);
        }
        let earlier = self.grant.filter(|old| old.term == asked.term);
        let old = earlier.unwrap_or(asked);
        let primary_until_ms = old.primary_until_ms.max(asked.primary_until_ms);
        let ms = old.ms.max(asked.ms);
        self.grant = Some(Grant { primary_until_ms, ms, ..asked });
        self.save_lease(ms - now_ms, earlier.is_none());
    }
}
