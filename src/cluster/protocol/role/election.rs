//! Elections: a node becomes the primary of its shard if the majority of voters votes for it
//! (Redis: clusterHandleSlaveFailover). In a shard with members, the node needs their promises
//! first, and `shard::Pacemaker` says when to stand. `leaders/vote.rs` has the voters' rules.

use std::collections::BTreeSet;

use base::slots::all_slots;
use consensus::shard::{Ballot, Demand, Lists, Term};

use super::candidates::Start;
use super::{Context, Kind};
use crate::protocol::leaders::Candidacy;
use crate::protocol::peers::Outgoing;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::{Body, Header, Heartbeat, MessageFlags};
use crate::protocol::{
    Env, Epoch, Node, NodeId, NodeIndex, Notice, Outbox, Role, Routing, ShardId, Todo,
};

/// Longest random delay of an attempt.
const SPREAD_MS: u64 = 500;

/// After this time, the vote request is sent again to nodes that have not answered. The time
/// doubles with each request.
const ASK_AGAIN_MS: u64 = 200;

/// An attempt to become the primary.
#[derive(Debug)]
pub(super) struct Election {
    start: Start,
    /// `None` while this node waits for its turn, or for promises.
    request: Option<Request>,
}

/// A vote request.
#[derive(Debug)]
struct Request {
    epoch: Epoch,
    is_forced: bool,
    /// Whether all survivors vote instead of the usual voters (`leaders/electorate.rs`).
    asks_survivors: bool,
    /// The nodes that have voted for this node.
    voters: BTreeSet<NodeId>,
    sent_ms: u64,
    /// How long after `sent_ms` the request is sent again.
    again_ms: u64,
}

impl Role {
    /// Does the next step of a failover, if there is one. Returns the term that this node has won.
    pub(crate) fn continue_failover(&mut self, env: Env, cx: &mut Context) -> Option<Term<NodeId>> {
        cx.out.todo.remove(Todo::FAILOVER);
        self.cancel_late_election(env.now_ms, cx);
        self.check_manual_failover(env.now_ms, cx);
        self.end_election_with_candidacy();
        let manual = self.advance_manual_failover(env.copied, cx.out);
        let demand = if self.members(cx).is_governed() || cx.me().is_primary() {
            self.poll_members(manual, env, cx)
        } else {
            self.poll_failover(manual, env, cx)
        };
        self.end_election_with_candidacy();
        if let Some(demand) = demand
            && !self.shard.is_candidate()
        {
            self.stand(demand, env, cx);
        }
        if !self.collect_votes(env, cx) {
            return None;
        }
        if !self.has_own_log() && cx.settings.replica_no_failover && !manual {
            self.hand_back_ms = Some(env.now_ms);
        }
        Some(self.win())
    }

    /// The election and the candidacy end together, whichever ends first. An epoch is never used
    /// again, because its votes may be split.
    fn end_election_with_candidacy(&mut self) {
        match (&self.election, self.shard.is_candidate()) {
            (None, true) => self.shard.step_down(),
            (Some(Election { request: Some(_), .. }), false) => self.election = None,
            _ => {}
        }
    }

    /// The demand with which this node should stand now, in a shard that has or gets members.
    fn poll_members(&mut self, manual: bool, env: Env, cx: &mut Context) -> Option<Demand<NodeId>> {
        let demand = self.poll_pacemaker(env, cx);
        if self.is_forced() {
            return Some(Demand { quorum: None, is_forced: true });
        }
        if self.is_recovering() && !cx.settings.replica_keeps_data {
            let quorum = Some(self.members(cx).wanted_quorum(env.now_ms));
            return Some(Demand { quorum, is_forced: true });
        }
        let has_rival = self.pacemaker.has_rival(&self.shard, cx.settings.timing(), env.now_ms);
        demand.or_else(|| (manual && self.has_members() && !has_rival).then(Demand::default))
    }

    /// Returns whether this replica should stand now, in a shard without members.
    fn poll_failover(
        &mut self,
        manual: bool,
        env: Env,
        cx: &mut Context,
    ) -> Option<Demand<NodeId>> {
        let rescue = self.is_rescuing(env.now_ms);
        // A stalled primary still has all writes, so a replica that lacks some must not win.
        let has_all = |primary: &Node| env.copied.offset >= primary.replication_offset;
        let is_stalled = self.replaces_stalled(env.now_ms, cx)
            && (self.election.is_some() || cx.peers.nodes.my_primary().is_some_and(has_all));
        let Some(primary) = Self::replaceable(manual, rescue || is_stalled, cx) else {
            (self.election, self.late_elections) = (None, 0);
            return None;
        };
        // Data from a file has no known age. A rescue accepts such data: the primary has even less.
        // So does a group, like Sentinel, as soon as its replicas can compare their offsets.
        let is_loaded = env.copied.age_ms.is_none()
            && (rescue && Self::has_data_of(primary, env, cx.routing)
                || cx.settings.is_group() && cx.candidates().have_offsets(primary));
        let is_within = |limit_ms| env.copied.age_ms.is_some_and(|age_ms| age_ms <= limit_ms);
        if !(manual || is_loaded || cx.settings.replica_age_ms_max.is_none_or(is_within)) {
            Self::warn_of_old_data(env.now_ms, cx.out);
            self.election = None;
            return None;
        }
        if self.election.is_none() {
            self.begin_election(primary, env, cx);
        }
        let mut start = self.election.as_ref()?.start;
        start.note_shards(cx.candidates().shards_before(primary, env.now_ms), env.now_ms);
        self.election.as_mut()?.start = start;
        let waited_ms = env.now_ms.saturating_sub(start.turn_ms);
        let has_turn = env.now_ms >= self.rival_until_ms()
            && waited_ms >= cx.candidates().delay_ms(primary, start, env.copied);
        (manual || has_turn).then(Demand::default)
    }

    /// Ends the current election if this node does not get the majority in time. For example, two
    /// replicas may have asked at the same time and got half of the votes each. After a pause, the
    /// primaries can vote again.
    ///
    /// Each primary saves its vote to the disk before it sends the vote. With slow disks, the votes
    /// arrive late. So the third election in a row gets twice the time, and the fourth three times
    /// the time.
    fn cancel_late_election(&mut self, now_ms: u64, cx: &Context) {
        let has_won = self.has_votes(cx);
        let pause_ms = cx.settings.vote_pause_ms() * self.late_elections.max(1);
        let cancelled = self.election.take_if(|Election { start, request }| {
            let since = |ms: u64| now_ms.saturating_sub(ms);
            let is_late = since(start.at_ms) > cx.settings.election_ms() + start.spread_ms;
            !has_won
                && (is_late || request.as_ref().is_some_and(|it| since(it.sent_ms) >= pause_ms))
        });
        self.late_elections += u64::from(cancelled.is_some());
    }

    fn warn_of_old_data(now_ms: u64, out: &mut Outbox) {
        if out.is_warning_due(now_ms) {
            log::warn!(
                "Currently unable to failover: the data of this replica is too old or may be \
                 incomplete (cluster-replica-validity-factor). Start the missing nodes of the \
                 shard. Or send CLUSTER FAILOVER FORCE to the replica with the greatest offset, \
                 which may lose writes."
            );
        }
    }

    /// Whether this replica tries to replace a working primary that has lost data.
    fn is_rescuing(&self, now_ms: u64) -> bool {
        matches!(self.kind, Kind::Replica { rescue_until_ms, .. } if now_ms < rescue_until_ms)
    }

    fn rival_until_ms(&self) -> u64 {
        if let Kind::Replica { rival_until_ms, .. } = self.kind { rival_until_ms } else { 0 }
    }

    /// Tries to replace the working primary, which has lost data in a restart. This replica still
    /// has the data. Without a takeover, all replicas would resynchronize and lose it, too.
    pub fn rescue_data(&mut self, now_ms: u64, cx: &mut Context) {
        let until_ms = now_ms.saturating_add(cx.settings.election_ms());
        if let Kind::Replica { rescue_until_ms, .. } = &mut self.kind {
            *rescue_until_ms = until_ms;
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// Whether this replica's data came from `primary`, even if the data is out of date. Old files
    /// may contain the keys of another shard.
    fn has_data_of(primary: NodeIndex, env: Env, routing: &Routing) -> bool {
        let is_copied =
            |slot| routing.slots().owner(slot) == Some(primary) && env.keys.keys_in_slot(slot) > 0;
        !env.copied.is_loading && (env.keys.is_empty() || all_slots().any(is_copied))
    }

    /// Processes a vote request of the replica `rival`. If `rival` has the same primary as this
    /// replica, and at least as much data, this replica waits before it asks for votes itself.
    /// Otherwise each replica could get a part of the votes, and none the majority. This replica
    /// does not wait twice in a row, because `rival` may never win. After the wait, the replicas
    /// take turns as at the start. Otherwise all waiting replicas would ask at once.
    pub(crate) fn let_rival_ask(
        &mut self,
        rival: NodeIndex,
        header: &Header,
        env: Env,
        cx: &Context,
    ) {
        let pause_ms = cx.settings.vote_pause_ms();
        let Kind::Replica { rival_until_ms, .. } = &mut self.kind else { return };
        let is_rival = cx.peers.nodes[rival].replica_of == cx.me().replica_of;
        let has_waited = env.now_ms < rival_until_ms.saturating_add(pause_ms);
        if is_rival && !has_waited && header.offset >= env.copied.offset {
            *rival_until_ms = env.now_ms.saturating_add(pause_ms);
            if let Some(election) = &mut self.election {
                election.start.turn_ms = *rival_until_ms;
            }
        }
    }

    /// This node's primary, if this node may replace it now. `is_useless` is true of a primary that
    /// answers, but has lost its data or is stalled.
    fn replaceable(manual: bool, is_useless: bool, cx: &Context) -> Option<NodeIndex> {
        let primary = cx.me().replica_of?;
        let wanted = (is_useless || cx.peers.nodes[primary].has_failed())
            && !cx.settings.replica_no_failover;
        // Slots that are on their way in or out would wait for the failed primary, too.
        let serves = Self::has_or_moves_slots(primary, cx);
        // nodes.conf must name this shard. Otherwise a restart would take the winner back to its
        // former shard, and leave this shard without a primary.
        let may_return = cx.store.has_former_shard();
        (serves && (wanted || manual) && !may_return).then_some(primary)
    }

    /// Whether `primary`, the primary of this shard, owns slots or has some on their way in or out.
    fn has_or_moves_slots(primary: NodeIndex, cx: &Context) -> bool {
        let is_moving =
            cx.routing.slots().importing().len() > 0 || !cx.slot_states.imports().is_empty();
        cx.routing.owns_slots(primary) || cx.slot_states.map().has_stamp() || is_moving
    }

    fn begin_election(&mut self, primary: NodeIndex, env: Env, cx: &mut Context) {
        let (at_ms, spread_ms) = (env.now_ms, cx.rng.below(SPREAD_MS));
        let shards = cx.candidates().shards_before(primary, at_ms);
        let start = Start { at_ms, spread_ms, shards, turn_ms: at_ms };
        self.election = Some(Election { start, request: None });
        // The ping and its answer carry the offsets of both replicas.
        for rival in cx.candidates().rivals(primary) {
            if let Some(link) = cx.peers.nodes[rival].link {
                cx.peers.send_heartbeat(link, Heartbeat::Ping, env.now_ms);
            }
        }
        let delay_ms = cx.candidates().delay_ms(primary, start, env.copied);
        log::info!(
            "Start of election delayed for about {delay_ms} milliseconds (rank #{}, offset {}).",
            cx.candidates().rank(primary, env.copied),
            env.copied.offset
        );
    }

    /// Makes this node a candidate in a new epoch. Returns false if it cannot be one now.
    fn stand(&mut self, demand: Demand<NodeId>, env: Env, cx: &mut Context) -> bool {
        let known = self.shard.saved().promised.max(self.shard.term()).map_or(0, |term| term.epoch);
        let Some(epoch) = cx.leaders.current_epoch().0.max(known).checked_add(1) else {
            return false;
        };
        if self.shard.position().is_none() {
            return false;
        }
        cx.leaders.save_epoch(Epoch(epoch));
        log::info!("Starting a failover election for epoch {epoch}.");
        if let Some(obstacle) = cx.peers.nodes.my_primary().and_then(|primary| primary.stall) {
            log::warn!("The primary commits no writes, because {}.", obstacle.reason());
        }
        if demand.is_forced && self.members(cx).is_governed() {
            log::warn!(
                "This node does not ask the members of its shard. Acknowledged writes that it \
                 lacks are lost, and the former primary may answer reads for one more lease."
            );
            cx.out.notify(Notice::ForcedCandidacy(epoch));
        }
        self.shard.stand(epoch, demand, env.now_ms);
        let start = match self.election.take() {
            Some(election) if !self.has_members() => election.start,
            _ => Start { at_ms: env.now_ms, spread_ms: 0, shards: 0, turn_ms: env.now_ms },
        };
        self.election = Some(Election { start, request: None });
        cx.out.mark(Todo::UPDATE_STATE | Todo::SHARD);
        true
    }

    /// Asks for votes as soon as the members have promised. Returns whether the majority has voted.
    fn collect_votes(&mut self, env: Env, cx: &mut Context) -> bool {
        self.note_shard_change(cx);
        let Some(ballot) = self.shard.ballot(env.now_ms) else { return false };
        let asks_survivors = self.electorate(cx).needs_survivors();
        let Some(Election { request, .. }) = &mut self.election else { return false };
        let request = request.get_or_insert(Request {
            epoch: Epoch(ballot.term.epoch),
            is_forced: ballot.demand.is_forced,
            asks_survivors,
            voters: BTreeSet::new(),
            sent_ms: env.now_ms,
            again_ms: 0,
        });
        if env.now_ms.saturating_sub(request.sent_ms) >= request.again_ms {
            request.again_ms = (2 * request.again_ms).max(ASK_AGAIN_MS);
            let voters = request.voters.clone();
            self.request_votes(&ballot, &voters, env, cx);
        }
        // This node's own vote may have ended the candidacy.
        self.shard.is_candidate() && self.has_votes(cx)
    }

    /// Whether the majority has voted for this candidate.
    fn has_votes(&self, cx: &Context) -> bool {
        let Some(request) = self.request() else { return false };
        let electorate = self.electorate(cx);
        let has_voted = |voter| request.voters.contains(&cx.peers.nodes[voter].id);
        if request.asks_survivors {
            return electorate.survivors_agree(has_voted);
        }
        let shard_votes = electorate.shard_votes();
        let counts = |voter: NodeIndex| {
            cx.peers.nodes[voter].abstains_for(cx.me())
                || has_voted(voter) && (shard_votes || self.trusts_vote(voter, cx))
        };
        let has_voters = electorate.has_majority(counts);
        has_voters && request.is_forced
            || (has_voters || electorate.members_elect()) && electorate.lists_agree(has_voted)
    }

    /// Whether the vote of `voter` counts, by rule 2 of `leaders/records.rs`. With two voters, each
    /// election needs both votes, so no voter is replaced without knowing it.
    fn trusts_vote(&self, voter: NodeIndex, cx: &Context) -> bool {
        !self.shard.relies_on_voters()
            || cx.routing.size() <= 2
            || !cx.leaders.may_be_replaced(voter, &cx.peers.nodes)
    }

    fn request(&self) -> Option<&Request> {
        self.election.as_ref()?.request.as_ref()
    }

    fn asks_survivors(&self) -> bool {
        self.request().is_some_and(|request| request.asks_survivors)
    }

    /// Whether this node may need the vote of a node.
    fn asks_for_vote(&self, node: NodeIndex, cx: &Context) -> bool {
        let electorate = self.electorate(cx);
        let is_forced = self.request().is_some_and(|request| request.is_forced);
        self.asks_survivors()
            || electorate.is_voter(node) && (is_forced || !electorate.members_elect())
            || electorate.votes_beside(node, cx.myself())
    }

    /// Sends the vote request to all nodes except `voters`, who have voted. All requests of an
    /// election have the same epoch, so that votes of different epochs are never counted together.
    fn request_votes(
        &mut self,
        ballot: &Ballot<NodeId>,
        voters: &BTreeSet<NodeId>,
        env: Env,
        cx: &mut Context,
    ) {
        Self::spread_failure_of_primary(env.now_ms, cx);
        let epoch = Epoch(ballot.term.epoch);
        let is_forced = self.is_successor()
            || self.is_rescuing(env.now_ms)
            || self.replaces_stalled(env.now_ms, cx)
            || ballot.has_members();
        let flags = if is_forced { MessageFlags::FORCE_ACK } else { MessageFlags::empty() };
        let is_plain = ballot.lists == Lists::default() && ballot.demand == Demand::default();
        let candidacy = Candidacy {
            shard: cx.me().shard,
            ballot: ballot.clone(),
            known: cx.leaders.known_records(),
            asks_survivors: self.asks_survivors(),
        };
        let (mut plain_links, mut ballot_links) = (Vec::new(), Vec::new());
        for index in cx.peers.nodes.indexes() {
            let node = &cx.peers.nodes[index];
            let wants_plain = is_plain || node.needs_plain_request_of(cx.me());
            match node.link {
                _ if voters.contains(&node.id) || node.in_handshake() => {}
                Some(link) if wants_plain => plain_links.push(link),
                _ if !self.asks_for_vote(index, cx) => {}
                _ if index == cx.myself() => {
                    match cx.leaders.vote_for_myself(ballot, &mut cx.peers.nodes) {
                        Ok(()) => self.on_vote(index, epoch, cx),
                        Err(lists) => self.shard.on_refusal(&lists),
                    }
                }
                _ => ballot_links.extend(cx.peers.link_for_messages(index)),
            }
        }
        let packet = cx.peers.packet_of(&Message::Ballot { candidacy });
        cx.peers.send(ballot_links, packet.in_election(epoch, flags));
        cx.peers.send(plain_links, Outgoing::from(Body::AuthRequest).in_election(epoch, flags));
    }

    /// Sends FAIL about this node's primary. A voter that lacks this news would refuse to vote.
    fn spread_failure_of_primary(now_ms: u64, cx: &mut Context) {
        if let Some(primary) = cx.peers.nodes.my_primary()
            && primary.has_failed()
            && now_ms.saturating_sub(primary.fail_ms) < cx.settings.node_timeout_ms
        {
            cx.peers.send_to_all(Body::Fail(primary.id));
        }
    }

    /// Counts a vote for the election of `epoch`.
    pub(crate) fn on_vote(&mut self, voter: NodeIndex, epoch: Epoch, cx: &mut Context) {
        let is_asked = self.asks_for_vote(voter, cx);
        let Some(Election { request: Some(request), .. }) = &mut self.election else { return };
        if is_asked && epoch == request.epoch && request.voters.insert(cx.peers.nodes[voter].id) {
            cx.out.mark(Todo::FAILOVER);
        }
    }

    pub fn on_refusal(&mut self, shard: ShardId, lists: &Lists<NodeId>, cx: &mut Context) {
        if shard == cx.me().shard {
            self.shard.on_refusal(lists);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    /// Call this when this node, as a survivor, has voted for another node of its shard.
    pub(crate) fn end_candidacy(&mut self) {
        self.shard.end_candidacy();
    }

    /// Call this with each header of a known node.
    pub(crate) fn on_header(&mut self, sender: NodeIndex, header: &Header, cx: &mut Context) {
        self.note_paused_offset(sender, header, cx);
        if self.election.is_some() {
            // The packet may have the offset of another replica.
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// CLUSTER FAILOVER TAKEOVER: this replica needs neither promises nor votes.
    pub fn take_over(&mut self, env: Env, cx: &mut Context) -> Option<Term<NodeId>> {
        log::info!("Taking over the master (user request).");
        self.end_manual_failover(cx.out);
        let max_epoch = cx.leaders.max_epoch(&cx.peers.nodes);
        cx.leaders.note_epoch(max_epoch);
        let position = cx.entries.position_at(env.copied.log_end.or(Some(0)), &cx.peers.nodes);
        self.shard.set_position(position);
        self.stand(Demand { quorum: None, is_forced: true }, env, cx).then(|| self.win())
    }

    /// CLUSTER FAILOVER FORCE on a primary without a lease. The primary continues with its own
    /// data.
    pub(crate) fn stand_without_promises(&mut self, env: Env, cx: &mut Context) {
        self.update_position(env.copied, cx);
        let quorum = Some(self.members(cx).wanted_quorum(env.now_ms));
        self.stand(Demand { quorum, is_forced: true }, env, cx);
        cx.out.mark(Todo::FAILOVER);
    }

    /// Continues `term` after this order of events. Returns whether the term continues.
    ///
    /// 1. This node A wins `term`, and tells B.
    /// 2. A crashes before nodes.conf has the term, and restarts.
    /// 3. B names A as the primary of `term`. A works, so no election would replace A.
    ///
    /// A shard with members elects again instead.
    pub(crate) fn resume_term(&mut self, term: Term<NodeId>, cx: &Context) -> bool {
        let primary = cx.peers.nodes.primary_of(cx.myself()).map(|it| &cx.peers.nodes[it]);
        let is_later = |primary: &Node| primary.has_ended_by_epoch(term);
        if self.members(cx).is_governed() || primary.is_none_or(is_later) {
            return false;
        }
        log::warn!("This node has won the election of epoch {} before its restart.", term.epoch);
        self.shard.resume(term);
        (self.election, self.late_elections) = (None, 0);
        true
    }

    fn win(&mut self) -> Term<NodeId> {
        self.shard.win();
        (self.election, self.late_elections) = (None, 0);
        self.shard.term().expect("the winner has a term")
    }
}
