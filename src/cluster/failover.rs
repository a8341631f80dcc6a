//! Elections: a node becomes the primary of its shard if the majority of primaries votes for it
//! (Redis: clusterHandleSlaveFailover). In a shard with members, the node needs their promises
//! first, and `shard::Pacemaker` says when to stand. Called at the end of a turn. `vote` has the
//! voters' rules.

use std::collections::BTreeSet;

use super::candidates::Start;
use super::message::Message;
use super::node::Program;
use super::vote::Candidacy;
use super::wire::{Body, Header, MessageFlags, MessageKind, encode};
use super::{Cluster, Copied, Env, Epoch, NodeId, NodeIndex, ShardId, SlotSet, Todo, all_slots};
use crate::shard::{Ballot, Demand, Lists, Term};

/// The time limit of an election is at least this long.
const ELECTION_MS_MIN: u64 = 2000;
/// The time limit of an election, as a number of node timeouts.
const ELECTION_TIMEOUTS: u64 = 2;
/// Longest random delay of an attempt.
const SPREAD_MS: u64 = 500;
/// After this time, the vote request is sent again to nodes that have not answered. The time
/// doubles with each request.
const ASK_AGAIN_MS: u64 = 200;
/// Shortest time between two warnings about a shard that cannot serve.
const WARNING_MS: u64 = 10_000;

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
    /// Whether all survivors vote instead of the usual voters (`electorate.rs`).
    asks_survivors: bool,
    /// The nodes that have voted for this node.
    voters: BTreeSet<NodeId>,
    sent_ms: u64,
    /// How long after `sent_ms` the request is sent again.
    again_ms: u64,
}

impl Cluster {
    /// Does the next step of a failover, if there is one.
    pub(super) fn continue_failover(&mut self, env: Env) {
        self.todo.remove(Todo::FAILOVER);
        self.cancel_late_election(env.now_ms);
        self.check_manual_failover(env.now_ms);
        self.end_election_with_candidacy();
        let manual = self.advance_manual_failover(env.copied);
        let demand = match self.is_governed() || self.me().is_primary() {
            true => self.poll_members(manual, env),
            false => self.poll_failover(manual, env),
        };
        self.end_election_with_candidacy();
        if env.copied.loads_own_files {
            return;
        }
        if let Some(demand) = demand
            && !self.shard.is_candidate()
        {
            self.stand(demand, env);
        }
        self.collect_votes(env);
    }

    /// The election and the candidacy end together, whichever ends first. An epoch is never used
    /// again, because its votes may be split.
    fn end_election_with_candidacy(&mut self) {
        match (&self.run.election, self.shard.is_candidate()) {
            (None, true) => self.shard.step_down(),
            (Some(Election { request: Some(_), .. }), false) => self.run.election = None,
            _ => {}
        }
    }

    /// Returns what this node should stand for now, in a shard that has members or gets them.
    fn poll_members(&mut self, manual: bool, env: Env) -> Option<Demand<NodeId>> {
        let demand = self.poll_pacemaker(env);
        if self.is_forced() {
            return Some(Demand { quorum: None, is_forced: true });
        }
        if self.is_recovering() && !self.settings.replica_keeps_data {
            return Some(Demand { quorum: Some(self.wanted_quorum(env.boot_ms)), is_forced: true });
        }
        let has_rival = self.pacemaker.has_rival(&self.shard, self.timing(), env.boot_ms);
        demand.or_else(|| (manual && self.has_members() && !has_rival).then(Demand::default))
    }

    /// Returns whether this replica should stand now, in a shard without members.
    fn poll_failover(&mut self, manual: bool, env: Env) -> Option<Demand<NodeId>> {
        let rescue = self.is_rescuing(env.now_ms);
        let Some(primary) = self.replaceable(manual, rescue) else {
            (self.run.election, self.run.late_elections) = (None, 0);
            return None;
        };
        // Data from a file has no known age. A rescue accepts it, since the primary has less data.
        let is_loaded = rescue && env.copied.age_ms.is_none() && self.has_data_of(primary, env);
        if !(manual || is_loaded || self.is_recent(env.copied)) {
            self.warn_of_old_data(env.now_ms);
            self.run.election = None;
            return None;
        }
        if self.run.election.is_none() {
            self.begin_election(primary, env);
        }
        let mut start = self.run.election.as_ref()?.start;
        start.note_shards(self.shards_before(primary, env.now_ms), env.now_ms);
        self.run.election.as_mut()?.start = start;
        let waited_ms = env.now_ms.saturating_sub(start.turn_ms);
        let has_turn = env.now_ms >= self.run.rival_until_ms
            && waited_ms >= self.delay_ms(primary, start, env.copied);
        (manual || has_turn).then(Demand::default)
    }

    /// Ends the current election if this node does not get the majority in time. For example, two
    /// replicas may have asked at the same time and got half of the votes each. After a pause, the
    /// primaries can vote again.
    ///
    /// Each primary saves its vote to the disk before it sends the vote. With slow disks, the votes
    /// arrive late. So the third election in a row gets twice the time, and the fourth three times
    /// the time.
    fn cancel_late_election(&mut self, now_ms: u64) {
        let (limit_ms, has_won) = (self.election_ms(), self.has_votes());
        let pause_ms = self.vote_pause_ms() * self.run.late_elections.max(1);
        let cancelled = self.run.election.take_if(|Election { start, request }| {
            let since = |ms: u64| now_ms.saturating_sub(ms);
            let is_late = since(start.at_ms) > limit_ms + start.spread_ms;
            !has_won
                && (is_late || request.as_ref().is_some_and(|it| since(it.sent_ms) >= pause_ms))
        });
        self.run.late_elections += u64::from(cancelled.is_some());
    }

    fn warn_of_old_data(&mut self, now_ms: u64) {
        if self.is_warning_due(now_ms) {
            log::warn!(
                "Currently unable to failover: the data of this replica is too old or may be \
                 incomplete (cluster-replica-validity-factor). Start the missing nodes of the \
                 shard. Or send CLUSTER FAILOVER FORCE to the replica with the greatest offset, \
                 which may lose writes."
            );
        }
    }

    /// Rate-limits the warning that the shard cannot serve. Returns true if a warning is due.
    pub fn is_warning_due(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms.abs_diff(self.run.warned_ms) >= WARNING_MS;
        if is_due {
            self.run.warned_ms = now_ms;
        }
        is_due
    }

    /// Whether this replica tries to replace a working primary that has lost data.
    fn is_rescuing(&self, now_ms: u64) -> bool {
        now_ms < self.run.rescue_until_ms
    }

    /// Tries to replace the working primary, which has lost data in a restart. This replica still
    /// has the data. Without a takeover, all replicas would resynchronize and lose it, too.
    pub fn rescue_data(&mut self, now_ms: u64) {
        self.run.rescue_until_ms = now_ms.saturating_add(self.election_ms());
        self.mark(Todo::FAILOVER);
    }

    /// Whether this replica's data came from `primary`, even if the data is out of date. Old files
    /// may contain the keys of another shard.
    fn has_data_of(&self, primary: NodeIndex, env: Env) -> bool {
        let is_copied =
            |slot| self.slots.owner(slot) == Some(primary) && env.keys.keys_in_slot(slot) > 0;
        !env.copied.is_loading && (env.keys.is_empty() || all_slots().any(is_copied))
    }

    /// Processes a vote request of the replica `rival`. If `rival` has the same primary as this
    /// replica, and at least as much data, this replica waits before it asks for votes itself.
    /// Otherwise each replica could get a part of the votes, and none the majority. This replica
    /// does not wait twice in a row, because `rival` may never win. After the wait, the replicas
    /// take turns as at the start. Otherwise all waiting replicas would ask at once.
    pub(super) fn let_rival_ask(&mut self, rival: NodeIndex, header: &Header, env: Env) {
        let pause_ms = self.vote_pause_ms();
        let is_rival = self.nodes[rival].replica_of == self.me().replica_of;
        let has_waited = env.now_ms < self.run.rival_until_ms.saturating_add(pause_ms);
        if is_rival && !has_waited && header.offset >= env.copied.offset {
            self.run.rival_until_ms = env.now_ms.saturating_add(pause_ms);
            if let Some(election) = &mut self.run.election {
                election.start.turn_ms = self.run.rival_until_ms;
            }
        }
    }

    /// This node's primary, if this node may replace it now.
    fn replaceable(&self, manual: bool, rescue: bool) -> Option<NodeIndex> {
        if !self.me().is_replica() {
            return None;
        }
        let primary = self.me().replica_of?;
        let useless = self.nodes[primary].has_failed() || rescue;
        let wanted = useless && !self.settings.replica_no_failover;
        // Slots that are on their way in or out would wait for the failed primary, too.
        let serves = self.has_or_moves_slots(primary);
        // A winner that restarted in its former shard would leave this one without a primary.
        let may_return = self.unsaved && self.run.is_shard_unsaved;
        (serves && (wanted || manual) && !may_return).then_some(primary)
    }

    /// Whether `primary`, the primary of this shard, owns slots or has some on their way in or out.
    pub(super) fn has_or_moves_slots(&self, primary: NodeIndex) -> bool {
        let is_open = self.slots.importing().len() + self.slots.migrating().len() > 0;
        let is_moving = is_open || !self.imports().is_empty() || !self.offers().is_empty();
        self.slots.count_of(primary) > 0 || is_moving
    }

    /// Whether this node's data is recent enough to replace its primary.
    fn is_recent(&self, copied: Copied) -> bool {
        match self.settings.replica_age_ms_max {
            None => true,
            Some(limit_ms) => copied.age_ms.is_some_and(|age_ms| age_ms <= limit_ms),
        }
    }

    fn election_ms(&self) -> u64 {
        self.settings.node_timeout_ms.saturating_mul(ELECTION_TIMEOUTS).max(ELECTION_MS_MIN)
    }

    fn begin_election(&mut self, primary: NodeIndex, env: Env) {
        let (at_ms, spread_ms) = (env.now_ms, self.rng.below(SPREAD_MS));
        let shards = self.shards_before(primary, at_ms);
        let start = Start { at_ms, spread_ms, shards, turn_ms: at_ms };
        self.run.election = Some(Election { start, request: None });
        self.compare_offsets(primary, env.now_ms);
        let delay_ms = self.delay_ms(primary, start, env.copied);
        log::info!(
            "Start of election delayed for about {delay_ms} milliseconds (rank #{}, offset {}).",
            self.rank(primary, env.copied),
            env.copied.offset
        );
    }

    /// Makes this node a candidate in a new epoch. Returns false if it cannot be one now.
    fn stand(&mut self, demand: Demand<NodeId>, env: Env) -> bool {
        let known = self.shard.saved().promised.max(self.shard.term()).map_or(0, |term| term.epoch);
        let Some(epoch) = self.current_epoch.0.max(known).checked_add(1) else { return false };
        if self.shard.position().is_none() {
            return false;
        }
        self.current_epoch = Epoch(epoch);
        log::info!("Starting a failover election for epoch {epoch}.");
        if demand.is_forced && self.is_governed() {
            log::warn!(
                "This node does not ask the members of its shard. Acknowledged writes that it \
                 lacks are lost, and the former primary may answer reads for one more lease."
            );
        }
        if self.me().is_primary() {
            self.forget_committed_moves();
        }
        self.shard.stand(epoch, demand, env.boot_ms);
        let start = match self.run.election.take() {
            Some(election) if !self.has_members() => election.start,
            _ => Start { at_ms: env.now_ms, spread_ms: 0, shards: 0, turn_ms: env.now_ms },
        };
        self.run.election = Some(Election { start, request: None });
        self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE | Todo::SHARD);
        true
    }

    /// Asks for votes as soon as the members have promised, and wins with the majority.
    fn collect_votes(&mut self, env: Env) {
        self.note_shard_change();
        let Some(ballot) = self.shard.ballot(env.boot_ms) else { return };
        let asks_survivors = self.needs_survivors();
        let Some(Election { request, .. }) = &mut self.run.election else { return };
        let (epoch, sent_ms) = (Epoch(ballot.term.epoch), env.now_ms);
        let (is_forced, voters) = (ballot.demand.is_forced, BTreeSet::new());
        let request = request.get_or_insert(Request {
            epoch,
            is_forced,
            asks_survivors,
            voters,
            sent_ms,
            again_ms: 0,
        });
        if env.now_ms.saturating_sub(request.sent_ms) >= request.again_ms {
            request.again_ms = (2 * request.again_ms).max(ASK_AGAIN_MS);
            let voters = request.voters.clone();
            self.request_votes(&ballot, &voters, env);
        }
        // This node's own vote may have ended the candidacy.
        if self.shard.is_candidate() && self.has_votes() {
            self.win(env);
        }
    }

    /// Whether the majority has voted for this candidate.
    fn has_votes(&self) -> bool {
        let Some(Election { request: Some(request), .. }) = &self.run.election else {
            return false;
        };
        if request.asks_survivors {
            return self.survivors_agree(|node| request.voters.contains(&self.nodes[node].id));
        }
        let shard_votes = self.shard_votes();
        let counts = |voter: NodeIndex| {
            let node = &self.nodes[voter];
            // Redis and Valkey never vote for a primary. A primary does not need the votes of
            // their nodes, because it keeps its config epoch.
            let is_excused = self.me().is_primary() && node.program == Program::Other;
            is_excused
                || request.voters.contains(&node.id) && (shard_votes || self.trusts_vote(voter))
        };
        if request.is_forced { self.has_majority(counts) } else { self.elects(counts) }
    }

    fn asks_survivors(&self) -> bool {
        let request = self.run.election.as_ref().and_then(|election| election.request.as_ref());
        request.is_some_and(|request| request.asks_survivors)
    }

    /// Whether this node may need the vote of a node.
    fn asks_for_vote(&self, node: NodeIndex) -> bool {
        self.asks_survivors() || self.is_voter(node) || self.votes_beside(node, self.myself)
    }

    /// Sends the vote request to all nodes except `voters`, who have voted. All requests of an
    /// election have the same epoch, so that votes of different epochs are never counted together.
    fn request_votes(&mut self, ballot: &Ballot<NodeId>, voters: &BTreeSet<NodeId>, env: Env) {
        self.spread_failure_of_primary(env.now_ms);
        let mut header = Header { current_epoch: Epoch(ballot.term.epoch), ..self.header() };
        if self.is_successor() || self.is_rescuing(env.now_ms) || ballot.has_members() {
            header.message_flags |= MessageFlags::FORCE_ACK;
        }
        let plain = encode(&header, &Body::AuthRequest);
        let is_plain = ballot.lists == Lists::default() && ballot.demand == Demand::default();
        let (shard, known) = (self.me().shard, self.known_records());
        let candidacy = Candidacy {
            shard,
            ballot: ballot.clone(),
            known,
            asks_survivors: self.asks_survivors(),
        };
        let text = self.text_of(&Message::Ballot { candidacy });
        let packet = encode(&header, &Body::Shard(&text));
        for index in self.nodes.indexes() {
            let node = &self.nodes[index];
            let wants_plain = is_plain || node.program == Program::Other && self.me().is_replica();
            match node.link {
                _ if voters.contains(&node.id) || node.in_handshake() => {}
                Some(link) if wants_plain => {
                    self.send(link, Body::AuthRequest.kind(), plain.clone())
                }
                _ if !self.asks_for_vote(index) => {}
                _ if index == self.myself => self.vote_for_myself(ballot),
                _ => {
                    if let Some(link) = self.link_for_messages(index) {
                        self.send(link, MessageKind::Shard, packet.clone());
                    }
                }
            }
        }
    }

    /// A primary that does not know of the failure yet would refuse to vote.
    fn spread_failure_of_primary(&mut self, now_ms: u64) {
        let Some(primary) = self.me().replica_of.map(|primary| &self.nodes[primary]) else {
            return;
        };
        if primary.has_failed()
            && now_ms.saturating_sub(primary.fail_ms) < self.settings.node_timeout_ms
        {
            self.send_to_all(&Body::Fail(primary.id), |_| true);
        }
    }

    /// Counts a vote for the election of `epoch`.
    pub(super) fn on_vote(&mut self, voter: NodeIndex, epoch: Epoch) {
        let (id, votes) = (self.nodes[voter].id, self.asks_for_vote(voter));
        let Some(Election { request: Some(request), .. }) = &mut self.run.election else { return };
        if votes && epoch == request.epoch && request.voters.insert(id) {
            self.mark(Todo::FAILOVER);
        }
    }

    pub(super) fn on_refusal(&mut self, shard: ShardId, lists: &Lists<NodeId>) {
        if shard == self.me().shard {
            self.shard.on_refusal(lists);
            self.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    /// CLUSTER FAILOVER TAKEOVER: this replica needs neither promises nor votes.
    pub(super) fn take_over(&mut self, env: Env) {
        self.current_epoch = self.max_epoch();
        self.shard.set_position(self.position_at(env.copied.log_end.or(Some(0))));
        if self.stand(Demand { quorum: None, is_forced: true }, env) {
            self.win(env);
        }
    }

    /// CLUSTER FAILOVER FORCE on a primary without a lease: it goes on with its own data.
    pub(super) fn stand_without_promises(&mut self, env: Env) {
        self.update_position(env.copied);
        let quorum = Some(self.wanted_quorum(env.boot_ms));
        self.stand(Demand { quorum, is_forced: true }, env);
        self.mark(Todo::FAILOVER);
    }

    /// Another node says that this node is the primary of `slots` in `term`. If this node is a
    /// replica in an older term, it has won and then crashed before it could write nodes.conf. No
    /// other node would replace it, so it continues its term. A shard with members elects instead.
    pub(super) fn resume_term(
        &mut self,
        term: Term<NodeId>,
        epoch: Epoch,
        slots: &SlotSet,
        env: Env,
    ) {
        let is_new = Some(term) > self.term_of(self.me().shard) && !self.is_governed();
        if !is_new || env.copied.loads_own_files {
            return;
        }
        let Some(primary) = self.me().replica_of else { return };
        // A late message may describe a shard that this node has left since.
        let is_here = |slot| self.is_unclaimed(slot) || self.slots.owner(slot) == Some(primary);
        if self.nodes[primary].config_epoch > epoch || !slots.iter().all(is_here) {
            return;
        }
        log::warn!("This node has won the election of epoch {} before its restart.", term.epoch);
        // The former primary may have given up its slots already.
        slots.iter().for_each(|slot| self.assign_slot(slot, Some(primary)));
        self.shard.resume(term);
        self.take_office(env);
    }

    fn win(&mut self, env: Env) {
        self.shard.win();
        self.take_office(env);
    }

    fn take_office(&mut self, env: Env) {
        // A new primary rewrites its files. During a load, they would lose the keys not loaded yet.
        debug_assert!(!env.copied.loads_own_files, "a node wins only with all its data");
        let term = self.shard.term().expect("the winner has a term");
        let shard = self.me().shard;
        self.shards.entry(shard).or_default().term = Some(term);
        (self.run.election, self.run.late_elections) = (None, 0);
        match self.me().replica_of {
            Some(primary) => self.replace_primary(primary, Epoch(term.epoch), env),
            None => log::info!("This primary begins the term of epoch {}.", term.epoch),
        }
        self.account_for_keys(false, env);
        self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE | Todo::SHARD);
        self.note_shard_change();
        self.follow_primary();
        self.broadcast_pong(env.now_ms);
    }

    /// Makes this replica the primary of its shard (Redis: clusterFailoverReplaceYourMaster).
    fn replace_primary(&mut self, primary: NodeIndex, epoch: Epoch, env: Env) {
        log::info!("Failover election won: I'm the new master.");
        self.me_mut().config_epoch = epoch;
        log::info!("configEpoch set to {epoch} after successful failover");
        if self.nodes[primary].config_epoch >= epoch {
            self.take_new_epoch();
        }
        let slots = self.slots.owned_by(primary).cloned().unwrap_or_default();
        let slots: Vec<_> =
            slots.iter().filter(|&slot| !self.is_dropped_by_log(slot, env)).collect();
        self.set_as_primary(self.myself);
        slots.into_iter().for_each(|slot| self.assign_slot(slot, Some(self.myself)));
        self.run.transfers = Default::default();
        self.moves_entry().into_iter().for_each(|entry| self.queue_entry(entry));
        self.end_manual_failover();
        self.update_state(env.now_ms);
    }
}
