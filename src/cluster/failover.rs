//! Elections: a replica replaces its primary if the majority of primaries votes for the replica
//! (Redis: clusterHandleSlaveFailover). Called at the end of a turn. `vote` has the voters' rules.

use super::candidates::Start;
use super::consent::Consent;
use super::wire::{Body, Header, MessageFlags, encode};
use super::{Cluster, Copied, Env, Epoch, Node, NodeId, NodeIndex, Todo};

/// The time limit of an election is at least this long.
const ELECTION_MS_MIN: u64 = 2000;
/// The time limit of an election, as a number of node timeouts.
const ELECTION_TIMEOUTS: u64 = 2;
/// Longest random delay of an attempt.
const SPREAD_MS: u64 = 500;
/// After this time, the vote request is sent again to nodes that have not answered. The time
/// doubles with each request.
const ASK_AGAIN_MS: u64 = 200;

/// An attempt to replace the primary.
#[derive(Debug)]
pub(super) struct Election {
    start: Start,
    /// The vote request. `None` before it is sent.
    request: Option<Request>,
}

#[derive(Debug)]
struct Request {
    epoch: Epoch,
    /// The other replicas of the primary that have agreed to this election.
    agreed: Vec<NodeId>,
    /// The primaries that have voted for this replica.
    voters: Vec<NodeId>,
    /// When the primaries were first asked for votes: after enough replicas had agreed.
    open_ms: Option<u64>,
    sent_ms: u64,
    /// How long after `sent_ms` the request is sent again.
    again_ms: u64,
}

impl Election {
    /// The epoch of the vote request. `None` before it is sent.
    pub(super) fn epoch(&self) -> Option<Epoch> {
        self.request.as_ref().map(|request| request.epoch)
    }
}

impl Cluster {
    /// Does the next step of a failover, if there is one.
    pub(super) fn continue_failover(&mut self, env: Env) {
        self.todo.remove(Todo::FAILOVER);
        self.cancel_late_election(env.now_ms);
        self.check_manual_failover(env.now_ms);
        let manual = self.advance_manual_failover(env.copied);
        self.set_ahead_until(self.run.ahead_until_ms.filter(|&until_ms| env.now_ms < until_ms));
        let rescue = self.is_rescuing(env.now_ms);
        let Some(primary) = self.replaceable(manual, rescue) else {
            // Replicas that have agreed to the election may follow the primary again.
            (self.run.election, self.run.late_elections) = (None, 0);
            return;
        };
        // Data from a file has no known age. A rescue accepts it, since the primary has less data.
        let is_loaded = rescue && env.copied.age_ms.is_none() && self.has_data_of(primary, env);
        let is_candidate = (is_loaded || self.is_recent(env.copied)) && self.may_be_candidate(env);
        if !(manual || is_candidate || self.is_ahead()) {
            let why = "the data of this replica is too old or may be incomplete \
                       (cluster-replica-validity-factor, min-replicas-to-ack)";
            self.warn_of_blocked_election(why, env.now_ms);
            self.run.election = None;
            return;
        }
        if self.run.election.is_none() {
            self.begin_election(primary, env);
        }
        let Some(Election { start, request }) = &self.run.election else { return };
        match request {
            None => {
                let mut start = *start;
                start.note_shards(self.shards_before(primary, env.now_ms), env.now_ms);
                let delay_ms = if manual { 0 } else { self.delay_ms(primary, start, env.copied) };
                if let Some(election) = &mut self.run.election {
                    election.start = start;
                }
                let has_turn = manual || env.now_ms >= self.run.rival_until_ms;
                if has_turn && env.now_ms.saturating_sub(start.turn_ms) >= delay_ms {
                    self.request_votes(primary, env.now_ms);
                }
            }
            Some(request) if request.voters.len() >= self.majority() => {
                self.win(request.epoch, env);
            }
            Some(request) => {
                let late = env.now_ms.saturating_sub(request.sent_ms) >= request.again_ms;
                let agreed = request.agreed.len() >= self.agreements_needed(primary);
                if late || agreed && request.open_ms.is_none() {
                    self.request_votes(primary, env.now_ms);
                }
            }
        }
    }

    /// Ends the current election if this replica does not get the majority in time. For example,
    /// two replicas may have asked at the same time and got half of the votes each. After a pause,
    /// the primaries can vote again.
    ///
    /// Each primary saves its vote to the disk before it sends the vote. With slow disks, the votes
    /// arrive late. So the third election in a row gets twice the time, and the fourth three times
    /// the time.
    fn cancel_late_election(&mut self, now_ms: u64) {
        let (limit_ms, majority) = (self.election_ms(), self.majority());
        let pause_ms = self.vote_pause_ms() * self.run.late_elections.max(1);
        let cancelled = self.run.election.take_if(|Election { start, request }| {
            let since = |ms: u64| now_ms.saturating_sub(ms);
            let has_won = request.as_ref().is_some_and(|it| it.voters.len() >= majority);
            let open_ms = request.as_ref().and_then(|request| request.open_ms);
            let is_late = since(start.at_ms) > limit_ms + start.spread_ms;
            !has_won && (is_late || open_ms.is_some_and(|ms| since(ms) >= pause_ms))
        });
        self.run.late_elections += u64::from(cancelled.is_some());
        if cancelled.and_then(|election| election.request).is_some_and(|it| it.open_ms.is_none()) {
            let why = "too few other replicas agree, because they are down, have restarted or \
                       have more data (min-replicas-to-ack)";
            self.warn_of_blocked_election(why, now_ms);
        }
    }

    fn warn_of_blocked_election(&mut self, why: &str, now_ms: u64) {
        if self.is_warning_due(now_ms) {
            log::warn!(
                "Currently unable to failover: {why}. Start the missing nodes of the shard. Or \
                 send CLUSTER FAILOVER FORCE to the replica with the greatest offset, which may \
                 lose writes."
            );
        }
    }

    /// Whether this replica may replace a working primary. The primary offers a snapshot at
    /// `offset`, which is less than this replica's offset. A takeover is unsafe if other replicas
    /// may have confirmed new writes.
    pub fn may_rescue_data(&self, offset: u64) -> bool {
        let primary = self.me().replica_of;
        primary.is_some_and(|primary| offset == 0 || self.agreements_needed(primary) == 0)
    }

    /// Whether this replica tries to replace a working primary that has lost data.
    fn is_rescuing(&self, now_ms: u64) -> bool {
        now_ms < self.run.rescue_until_ms || self.is_ahead()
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

    /// Tries to replace the working primary, which has lost data in a restart. This replica still
    /// has the data. Without a takeover, all replicas would resynchronize and lose it, too.
    pub fn rescue_data(&mut self, now_ms: u64) {
        self.run.rescue_until_ms = now_ms.saturating_add(self.election_ms());
        self.mark(Todo::FAILOVER);
    }

    /// This node's primary, if this node may replace it now.
    fn replaceable(&self, manual: bool, rescue: bool) -> Option<NodeIndex> {
        let primary = self.me().replica_of.filter(|_| self.me().is_replica())?;
        let useless = self.nodes[primary].has_failed() || rescue;
        let wanted = useless && !self.settings.replica_no_failover;
        let serves = self.slots.count_of(primary) > 0;
        (serves && (wanted || manual)).then_some(primary)
    }

    /// Whether this node's data is recent enough to replace its primary.
    fn is_recent(&self, copied: Copied) -> bool {
        match self.settings.replica_age_ms_max {
            None => true,
            Some(limit_ms) => copied.age_ms.is_some_and(|age_ms| age_ms <= limit_ms),
        }
    }

    pub(super) fn election_ms(&self) -> u64 {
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
            "Start of election delayed for about {delay_ms} milliseconds (offset {}).",
            env.copied.offset
        );
    }

    /// Sends the vote request to all nodes that have not answered yet. With `min-replicas-to-ack`,
    /// only the other replicas of the primary get the request at first, until enough of them have
    /// agreed (`consent`). All requests of an election have the same epoch, so that votes of
    /// different epochs are never counted together.
    fn request_votes(&mut self, primary: NodeIndex, now_ms: u64) {
        let needed = self.agreements_needed(primary);
        let Some(Election { request, .. }) = &mut self.run.election else { return };
        let request = request.get_or_insert_with(|| {
            self.current_epoch = self.current_epoch.next();
            log::info!("Starting a failover election for epoch {}.", self.current_epoch);
            self.todo |= Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE;
            let epoch = self.current_epoch;
            let (agreed, voters) = (Vec::new(), Vec::new());
            let again_ms = ASK_AGAIN_MS / 2;
            Request { epoch, agreed, voters, open_ms: None, sent_ms: now_ms, again_ms }
        });
        request.again_ms *= 2;
        if request.open_ms.is_none() && request.agreed.len() >= needed {
            request.open_ms = Some(now_ms);
            request.again_ms = now_ms.saturating_sub(request.sent_ms) + ASK_AGAIN_MS;
        }
        let (epoch, is_open) = (request.epoch, request.open_ms.is_some());
        let answered = [&request.agreed[..], &request.voters[..]].concat();
        let failed = &self.nodes[primary];
        // A primary that does not know of the failure yet would refuse to vote.
        let news = failed.has_failed()
            && now_ms.saturating_sub(failed.fail_ms) < self.settings.node_timeout_ms;
        if news {
            let id = failed.id;
            self.send_to_all(&Body::Fail(id), |_| true);
        }
        let mut header = self.header();
        header.current_epoch = epoch;
        header.message_flags.set(MessageFlags::RECOVERY, self.is_ahead());
        if self.is_successor() || self.is_rescuing(now_ms) {
            header.message_flags |= MessageFlags::FORCE_ACK;
        }
        let body = Body::AuthRequest;
        let packet = encode(&header, &body);
        let asked = |node: &Node| is_open || node.replica_of == Some(primary);
        for link in self.links_to(|node| asked(node) && !answered.contains(&node.id)) {
            self.send(link, body.kind(), packet.clone());
        }
    }

    /// Processes the vote of a primary, or the agreement of another replica. Votes of primaries
    /// without slots do not count.
    pub(super) fn on_vote(&mut self, voter: NodeIndex, header: &Header) {
        let agrees = self.nodes[voter].is_replica() && self.on_consent(voter, header);
        let votes = self.nodes[voter].is_primary() && self.slots.count_of(voter) > 0;
        let Some(Election { request: Some(request), .. }) = &mut self.run.election else { return };
        if agrees && !request.agreed.contains(&header.sender) {
            request.agreed.push(header.sender);
            self.todo |= Todo::FAILOVER;
        } else if votes
            && header.current_epoch >= request.epoch
            && !request.voters.contains(&header.sender)
        {
            request.voters.push(header.sender);
            self.mark(Todo::FAILOVER);
        }
    }

    fn win(&mut self, epoch: Epoch, env: Env) {
        log::info!("Failover election won: I'm the new master.");
        let me = self.me_mut();
        if me.config_epoch < epoch {
            me.config_epoch = epoch;
            log::info!("configEpoch set to {epoch} after successful failover");
        }
        self.replace_primary(env);
    }

    /// Makes this replica the primary of its shard (Redis: clusterFailoverReplaceYourMaster). The
    /// caller has given this node a new config epoch.
    pub(super) fn replace_primary(&mut self, env: Env) {
        let Some(primary) = self.me().replica_of else { return };
        let slots = self.slots.owned_by(primary).cloned().unwrap_or_default();
        self.set_as_primary(self.myself);
        self.consent = Consent { takeover_offset: env.copied.offset, ..Consent::default() };
        slots.iter().for_each(|slot| self.assign_slot(slot, Some(self.myself)));
        self.account_for_keys(false, env);
        self.end_manual_failover();
        self.follow_primary();
        self.update_state(env.now_ms);
        self.mark(Todo::SAVE | Todo::FSYNC);
        self.broadcast_pong(env.now_ms);
    }
}
