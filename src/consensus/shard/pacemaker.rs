//! When a member sends its status, and when it stands for election. A member stands only if the
//! last statuses show that it can win, so that it does not end a working term in vain ("pre-vote":
//! Ongaro, "Consensus: Bridging Theory and Practice", 9.6). The best member stands first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Claim, Demand, Members, Position, Quorum, Shard, Status};

/// The time between two statuses while the shard has no working primary.
const URGENT_MS: u64 = 90;
/// A member waits this long for each member that should stand before it.
const RANK_MS: u64 = 500;

/// No lease is longer, whatever the node timeout is. So a member can refuse a longer one, which
/// would keep the shard from electing.
pub const LEASE_MS_MAX: u64 = 60_000;

/// Times that follow from the node timeout.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Shorter than the node timeout, so that a lease does not delay a failover.
    pub lease_ms: u64,
    /// The time between two statuses of a primary.
    pub renewal_ms: u64,
    /// After this time, a status no longer shows what its sender would promise. A primary that
    /// makes no progress for this time stands again.
    pub patience_ms: u64,
}

impl Timing {
    pub fn new(node_timeout_ms: u64) -> Timing {
        Timing::of_lease(node_timeout_ms / 4 * 3)
    }

    /// The times for the possible lease that is nearest to `lease_ms`.
    pub fn of_lease(lease_ms: u64) -> Timing {
        let lease_ms = lease_ms.clamp(4 * URGENT_MS, LEASE_MS_MAX);
        let renewal_ms = (lease_ms / 4).min(1000);
        Timing { lease_ms, renewal_ms, patience_ms: (2 * renewal_ms).max(RANK_MS) }
    }
}

/// What the cluster knows about the shard at one moment.
pub struct Outlook<'a, Id: Ord> {
    /// Whether the shard's primary is down, or cannot commit writes. A primary that knows this of
    /// itself does not stand against another member.
    pub has_primary_failed: bool,
    /// Whether another member has got votes for a later term. It may never say so itself.
    pub may_be_replaced: bool,
    pub reaches_voters: bool,
    /// Whether a node may become the primary without an operator.
    pub may_stand: &'a dyn Fn(Id) -> bool,
    /// Whether a node is in another shard now.
    pub has_left: &'a dyn Fn(Id) -> bool,
    /// The members that the shard should have, with this member as its primary.
    pub wanted: &'a Quorum<Id>,
    pub timing: Timing,
    pub now_ms: u64,
}

#[derive(Debug)]
struct Peer<Id: Ord> {
    /// The last status, and when it has arrived.
    heard: Option<(Status<Id>, u64)>,
    /// The last status that was sent, without its times, and when it was sent.
    sent: Option<(Status<Id>, u64)>,
    wants_reply: bool,
    /// The offset for whose commit readers of the node wait.
    awaited: Option<u64>,
}

impl<Id: Ord> Default for Peer<Id> {
    fn default() -> Self {
        Peer { heard: None, sent: None, wants_reply: false, awaited: None }
    }
}

#[derive(Debug)]
pub struct Pacemaker<Id: Ord> {
    peers: BTreeMap<Id, Peer<Id>>,
    /// Since when the shard needs an election.
    needed_ms: Option<u64>,
}

impl<Id: Ord> Default for Pacemaker<Id> {
    fn default() -> Self {
        Pacemaker { peers: BTreeMap::new(), needed_ms: None }
    }
}

/// The parts of a status whose changes the other members must know at once.
fn essence<Id: Copy + Ord>(status: &Status<Id>) -> impl Eq + use<Id> {
    let role = std::mem::discriminant(&status.role);
    // Replicas serve no reads until they know the first commit point of a term.
    let progress = (status.position.is_some(), status.is_complete, status.has_commit());
    (status.term, status.promised, status.members.version, role, progress)
}

/// Whether commits need another quorum than `wanted`.
fn needs_old_members<Id: Ord>(members: &Members<Id>, wanted: &Quorum<Id>) -> bool {
    members.current != *wanted || !members.former.is_empty() && !members.is_voted
}

impl<Id: Copy + Ord> Pacemaker<Id> {
    /// `awaited` is an offset for whose commit the sender waits.
    pub fn on_status(&mut self, from: Id, status: Status<Id>, awaited: Option<u64>, now_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        (peer.heard, peer.awaited) = (Some((status, now_ms)), awaited);
    }

    pub fn request_reply(&mut self, to: Id) {
        self.peers.entry(to).or_default().wants_reply = true;
    }

    /// The nodes that wait for a reply.
    pub fn askers(&self) -> impl Iterator<Item = Id> {
        self.peers.iter().filter(|(_, peer)| peer.wants_reply).map(|(&node, _)| node)
    }

    /// Call this instead of [`Pacemaker::poll_election`] while the shard needs no members.
    pub fn rest(&mut self) {
        self.needed_ms = None;
    }

    pub fn forget(&mut self, node: Id) {
        self.peers.remove(&node);
    }

    /// Whether the last status of `node` has named the members of `quorum`.
    pub fn has_named(&self, node: Id, quorum: &Quorum<Id>) -> bool {
        let heard = self.peers.get(&node).and_then(|peer| peer.heard.as_ref());
        heard.is_some_and(|(status, _)| status.members.current.members == quorum.members)
    }

    /// Whether the members that `answers` accepts could elect a primary and commit, according to
    /// their last statuses. Only for operators: no step of the protocol depends on it.
    pub fn could_go_on(&self, shard: &Shard<Id>, answers: impl Fn(Id) -> bool) -> bool {
        let is_complete = |id| match self.peers.get(&id).and_then(|peer| peer.heard.as_ref()) {
            _ if id == shard.me => shard.is_complete(),
            heard => heard.is_some_and(|(status, _)| status.is_complete),
        };
        let promise = |id| answers(id).then(|| is_complete(id));
        shard.saved().lists.electing().all(|quorum| quorum.elects(promise))
            && shard.members().current.reached(|id| answers(id).into()) > 0
    }

    /// Whether a node waits for a commit that has happened.
    pub fn has_news(&self, commit: u64) -> bool {
        self.peers.values().any(|peer| peer.awaited.is_some_and(|offset| offset <= commit))
    }

    /// Decides whether `to` gets `status` now. If so, returns whether `to` must reply.
    pub fn poll_transmit(
        &mut self,
        to: Id,
        status: &Status<Id>,
        timing: Timing,
        now_ms: u64,
    ) -> Option<bool> {
        let peer = self.peers.entry(to).or_default();
        let (period_ms, commit) = match status.role {
            Claim::Primary { commit: Some(commit), .. } => (timing.renewal_ms, Some(commit)),
            Claim::Primary { .. } if status.members.is_empty() => (timing.renewal_ms, None),
            Claim::Replica if self.needed_ms.is_none() => (u64::MAX, None),
            _ => (URGENT_MS, None),
        };
        let asks = peer.sent.as_ref().is_none_or(|(sent, sent_ms)| {
            essence(sent) != essence(status) || now_ms - sent_ms >= period_ms
        });
        let is_awaited = peer.awaited.take_if(|offset| Some(*offset) <= commit).is_some();
        if asks {
            peer.sent = Some((status.clone(), now_ms));
        }
        (std::mem::take(&mut peer.wants_reply) || asks || is_awaited).then_some(asks)
    }

    /// The statuses that have arrived recently.
    fn recent(&self, timing: Timing, now_ms: u64) -> impl Iterator<Item = (Id, &Status<Id>)> {
        self.peers.iter().filter_map(move |(&node, peer)| {
            let (status, heard_ms) = peer.heard.as_ref()?;
            (now_ms - heard_ms < timing.patience_ms).then_some((node, status))
        })
    }

    /// Whether a primary of the newest term has recently sent its status.
    pub fn hears_primary(&self, shard: &Shard<Id>, timing: Timing, now_ms: u64) -> bool {
        let timing = Timing { patience_ms: timing.lease_ms, ..timing };
        self.recent(timing, now_ms).any(|(_, status)| {
            status.term == shard.term && matches!(status.role, Claim::Primary { .. })
        })
    }

    /// The members that do not answer or have more data than this member, if the shard has needed
    /// an election for `ms` or longer.
    pub fn obstacles(&self, shard: &Shard<Id>, outlook: &Outlook<'_, Id>, ms: u64) -> BTreeSet<Id> {
        let is_stuck = self.needed_ms.is_some_and(|needed_ms| outlook.now_ms - needed_ms >= ms);
        if !is_stuck {
            return BTreeSet::new();
        }
        let quorums = shard.saved.lists.electing();
        let members = quorums.flat_map(|quorum| &quorum.members).copied();
        members.filter(|&member| self.promise(member, shard, outlook).is_none()).collect()
    }

    /// Returns what this member should stand for now, if it should stand.
    pub fn poll_election(
        &mut self,
        shard: &Shard<Id>,
        outlook: &Outlook<'_, Id>,
    ) -> Option<Demand<Id>> {
        let &Outlook { timing, now_ms, wanted, .. } = outlook;
        if !self.needs_election(shard, outlook) {
            self.needed_ms = None;
            return None;
        }
        let waited_ms = now_ms - *self.needed_ms.get_or_insert(now_ms);
        let delay_ms = match shard.is_primary() {
            true if shard.members().current.needs_votes_for(wanted) => 0,
            true => timing.patience_ms,
            false if (outlook.may_stand)(shard.me) => self.rank(shard, outlook) * RANK_MS,
            // Another member may win without this one.
            false => RANK_MS,
        };
        let gives_way = shard.is_primary()
            && outlook.has_primary_failed
            && self.recent(timing, now_ms).any(|(_, status)| status.role == Claim::Candidate);
        let has_rival = gives_way || self.has_rival(shard, timing, now_ms);
        let promise = |member| self.promise(member, shard, outlook);
        let can_win = shard.position.is_some()
            && outlook.reaches_voters
            && ((outlook.may_stand)(shard.me) || self.is_last_resort(shard, outlook))
            && shard.saved.lists.electing().all(|quorum| quorum.elects(promise));
        let stands = waited_ms >= delay_ms && can_win && !has_rival && !shard.is_candidate();
        let was_primary = shard.term.is_none_or(|term| term.primary == shard.me);
        let proposes = was_primary && needs_old_members(shard.members(), wanted);
        stands.then(|| Demand { quorum: proposes.then(|| wanted.clone()), is_forced: false })
    }

    /// Whether another member stands, and has at least as much data. Two members that stand
    /// whenever they can would end each other's elections for ever.
    pub fn has_rival(&self, shard: &Shard<Id>, timing: Timing, now_ms: u64) -> bool {
        self.recent(timing, now_ms)
            .any(|(_, status)| status.role == Claim::Candidate && status.position >= shard.position)
    }

    /// Whether members with the right to stand answer, but each of them lacks data that this member
    /// has. Then this member wins, so that they get the data, and hands over.
    fn is_last_resort(&self, shard: &Shard<Id>, outlook: &Outlook<'_, Id>) -> bool {
        let mut positions = self.competitors(outlook).map(|(_, status)| status.position).peekable();
        positions.peek().is_some() && positions.all(|it| it.is_some() && it < shard.position)
    }

    /// The recent statuses of the members that may stand.
    fn competitors(&self, outlook: &Outlook<'_, Id>) -> impl Iterator<Item = (Id, &Status<Id>)> {
        self.recent(outlook.timing, outlook.now_ms).filter(|&(node, status)| {
            // The status of a primary that has just failed is still recent.
            (outlook.may_stand)(node) && !matches!(status.role, Claim::Primary { .. })
        })
    }

    fn needs_election(&self, shard: &Shard<Id>, outlook: &Outlook<'_, Id>) -> bool {
        let mut recent = self.recent(outlook.timing, outlook.now_ms);
        if !shard.is_primary() {
            let primary = shard.term.map(|term| term.primary);
            let has_resigned = |(node, status): (Id, &Status<Id>)| {
                let is_serving = matches!(status.role, Claim::Primary { .. });
                Some(node) == primary && status.term == shard.term && !is_serving
            };
            let is_former_primary = primary.is_none_or(|primary| primary == shard.me);
            return outlook.has_primary_failed || is_former_primary || recent.any(has_resigned);
        }
        if shard.members().current.needs_votes_for(outlook.wanted) {
            return true;
        }
        // The lease shows whether the present members can commit.
        let cannot_commit = shard.lease_until_ms() <= outlook.now_ms && !shard.members().is_empty();
        cannot_commit && needs_old_members(shard.members(), outlook.wanted)
            || outlook.may_be_replaced
            || recent.any(|(_, status)| status.promised > shard.term)
    }

    /// What a member would answer to this member's candidacy, for [`Quorum::elects`].
    fn promise(&self, member: Id, shard: &Shard<Id>, outlook: &Outlook<'_, Id>) -> Option<bool> {
        if member == shard.me {
            return Some(shard.is_complete());
        }
        let is_gone = shard.saved.departed.contains(&member) || (outlook.has_left)(member);
        match self.recent(outlook.timing, outlook.now_ms).find(|&(node, _)| node == member) {
            Some((_, status)) => (status.position.is_some() && status.position <= shard.position)
                .then_some(status.is_complete),
            None => is_gone.then_some(false),
        }
    }

    /// The number of members that should stand before this one. With equal data, the former
    /// primary comes first, because the clients know it.
    fn rank(&self, shard: &Shard<Id>, outlook: &Outlook<'_, Id>) -> u64 {
        let primary = shard.term.map(|term| term.primary);
        let merit = |node: Id, position: Option<Position<Id>>| {
            (position, Some(node) == primary, Reverse(node))
        };
        let own = merit(shard.me, shard.position);
        let merits = self.competitors(outlook).map(|(node, status)| merit(node, status.position));
        merits.filter(|&other| other > own).count() as u64
    }
}
