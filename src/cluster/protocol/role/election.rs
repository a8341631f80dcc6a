//! Elections. A node becomes the primary of its shard when a majority of the voters votes for it
//! (Redis: clusterHandleSlaveFailover).
//!
//! In quorum mode the candidate must first collect promises from the members, and
//! `shard::Pacemaker` decides when to campaign. The voters' side is in `leaders/vote.rs`.
//!
//! [`Role::continue_failover`] drives an election: a `poll_*` method decides from the
//! [`CampaignReason`] whether to start, `campaign` picks the epoch, and `collect_votes` requests
//! and counts the votes.
//!
//! *Quorum mode* means that `min-replicas-to-ack` is in effect. A *promise* from a member shows
//! that the candidate has all of that member's writes (`consensus::shard`). A primary is *stalled*
//! if it answers pings but cannot commit (`stall.rs`).

use std::collections::BTreeSet;

use base::slots::all_slots;
use consensus::shard::{Ballot, CampaignOptions, ElectionProof, JointConfig, Term};

use super::candidates::ElectionStart;
use super::{LocalData, RoleContext, RoleKind};
use crate::protocol::leaders::Candidacy;
use crate::protocol::peers::OutgoingPacket;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{Heartbeat, MessageFlags, PacketBody, PacketHeader};
use crate::protocol::{
    ClusterNode, Env, Epoch, NodeFlags, NodeId, NodeIndex, Outbox, Role, Routing, ShardId, Todo,
};

/// Maximum random jitter before an election.
const SPREAD_MS: u64 = 500;

/// Initial interval for resending the vote request to nodes that have not answered. It doubles with
/// each retry.
const ASK_AGAIN_MS: u64 = 200;

/// How long an unhealthy replica lets healthy ones campaign first. It is shorter than their wait
/// for a replica with more data, so that health never decides which writes survive.
const DEFER_MS: u64 = 1000;

/// Why this node would campaign now. Several reasons can apply at once, for example if an operator
/// forces a failover during a rescue. The first one in this list then counts, because it permits
/// everything that the later ones do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CampaignReason {
    /// CLUSTER FAILOVER FORCE. It needs no promises, and even elects a node with corrupt files.
    ForcedFailover,
    /// This node's data must replace the shard's ([`LocalData::Forced`]). It needs no promises.
    ForcedData,
    /// A manual failover or a handover, in which this replica has caught up with its primary.
    ManualFailover,
    /// The primary is up, but has lost its data in a restart ([`Role::rescue_data`]).
    Rescue,
    /// The primary is up, but cannot commit. Its log ends at `offset`.
    StalledPrimary { offset: u64 },
    /// Only a failure of the primary or, in quorum mode, the pacemaker starts a campaign.
    Ordinary,
}

impl CampaignReason {
    /// Whether somebody has asked for this node in particular. It then neither waits for its turn,
    /// nor obeys `cluster-replica-no-failover` and `cluster-replica-validity-factor`.
    fn is_requested(self) -> bool {
        match self {
            Self::ForcedFailover | Self::ForcedData | Self::ManualFailover => true,
            Self::Rescue | Self::StalledPrimary { .. } | Self::Ordinary => false,
        }
    }
}

/// An attempt to become the primary.
#[derive(Debug)]
pub(super) struct Election {
    start: ElectionStart,
    /// `None` while this node waits for its turn, or for promises.
    request: Option<Request>,
}

/// A vote request.
#[derive(Debug)]
struct Request {
    epoch: Epoch,
    /// Whether the candidate may win without the promises of the members.
    is_forced: bool,
    /// Whether all surviving nodes vote instead of the usual voters (see `leaders/electorate.rs`).
    asks_survivors: bool,
    /// The nodes that have voted for this node.
    voters: BTreeSet<NodeId>,
    /// When the request was first sent.
    sent_ms: u64,
    /// How long after `sent_ms` the request is sent again.
    again_ms: u64,
}

impl Role {
    /// Advances the failover, if one is due or in progress. Returns the new term if this node has
    /// won.
    pub(crate) fn continue_failover(
        &mut self,
        env: Env,
        cx: &mut RoleContext,
    ) -> Option<Term<NodeId>> {
        cx.out.todo.remove(Todo::FAILOVER);
        self.cancel_late_election(env.now_ms, cx);
        self.check_manual_failover(env.now_ms, cx);
        self.end_election_with_candidacy();

        self.advance_manual_failover(env.copied, cx.out);
        let reason = self.campaign_reason(env.now_ms, cx);
        let options = if self.members(cx).is_quorum_mode() || cx.me().is_primary() {
            self.poll_members(reason, env, cx)
        } else {
            self.poll_failover(reason, env, cx)
        };
        self.end_election_with_candidacy();

        let may_defer = options.is_some() && !reason.is_requested();
        let defers = self.defers_to_healthy_rivals(may_defer, env.now_ms, cx);
        if let Some(options) = options
            && !defers
            && !self.shard.is_candidate()
            && (self.local_data != LocalData::Corrupt || reason == CampaignReason::ForcedFailover)
        {
            self.campaign(options, env, cx);
        }

        if !self.collect_votes(env, cx) {
            return None;
        }
        // This replica must not stay the primary, so it hands over as soon as it can.
        if !self.has_own_log() && cx.settings.replica_no_failover && !reason.is_requested() {
            self.hand_back_ms = Some(env.now_ms);
        }
        Some(self.win(cx))
    }

    /// The reason is not stored with the election, because it can change while votes are pending.
    fn campaign_reason(&self, now_ms: u64, cx: &RoleContext) -> CampaignReason {
        if self.is_forced() {
            CampaignReason::ForcedFailover
        } else if self.local_data == LocalData::Forced && !self.shard.is_primary() {
            CampaignReason::ForcedData
        } else if self.is_successor() {
            CampaignReason::ManualFailover
        } else if self.is_rescuing(now_ms) {
            CampaignReason::Rescue
        } else if let Some(primary) = cx.peers.nodes.my_primary()
            && self.replaces_stalled(now_ms, cx)
        {
            CampaignReason::StalledPrimary { offset: primary.replication_offset }
        } else {
            CampaignReason::Ordinary
        }
    }

    /// Whether this node should postpone a campaign that `is_due`, because it is unhealthy and a
    /// replica is not. This includes a primary that has given up its term, which would otherwise be
    /// the first to campaign.
    fn defers_to_healthy_rivals(&mut self, is_due: bool, now_ms: u64, cx: &RoleContext) -> bool {
        let has_healthy_rival = |primary| {
            let rivals = cx.candidates().rivals(primary);
            rivals.into_iter().any(|rival| cx.peers.nodes[rival].is_healthy())
        };
        let has_resigned = cx.me().is_primary() && self.has_members() && !self.shard.is_primary();
        let primary = if has_resigned { Some(cx.myself()) } else { cx.me().replica_of };
        if !is_due || cx.me().is_healthy() || !primary.is_some_and(has_healthy_rival) {
            self.deferred_ms = None;
            return false;
        }
        now_ms - *self.deferred_ms.get_or_insert(now_ms) < DEFER_MS
    }

    /// Keeps the election and the shard protocol's candidacy in step: when one ends, so does the
    /// other. The epoch is not reused, because its votes may be split.
    fn end_election_with_candidacy(&mut self) {
        match (&self.election, self.shard.is_candidate()) {
            (None, true) => self.shard.step_down(),
            (Some(Election { request: Some(_), .. }), false) => self.election = None,
            _ => {}
        }
    }

    /// Returns the options to campaign with if this node should campaign now. For a shard that is
    /// in quorum mode or about to enter it.
    fn poll_members(
        &mut self,
        reason: CampaignReason,
        env: Env,
        cx: &mut RoleContext,
    ) -> Option<CampaignOptions<NodeId>> {
        let options = self.poll_pacemaker(env, cx);
        match reason {
            CampaignReason::ForcedFailover | CampaignReason::ForcedData => {
                Some(CampaignOptions { quorum: None, is_forced: true })
            }
            CampaignReason::ManualFailover if options.is_none() => {
                let timing = cx.settings.timing();
                let has_rival = self.pacemaker.has_rival(&self.shard, timing, env.now_ms);
                (self.has_members() && !has_rival).then(CampaignOptions::default)
            }
            CampaignReason::ManualFailover
            | CampaignReason::Rescue
            | CampaignReason::StalledPrimary { .. }
            | CampaignReason::Ordinary => options,
        }
    }

    /// Like `poll_members`, but for a shard that is not in quorum mode.
    fn poll_failover(
        &mut self,
        reason: CampaignReason,
        env: Env,
        cx: &mut RoleContext,
    ) -> Option<CampaignOptions<NodeId>> {
        let Some(primary) = self.replaceable(reason, env, cx) else {
            self.reset_election();
            return None;
        };

        // Data loaded from a file has no known age. That is acceptable in a rescue, where the
        // primary has even less data. A failover group accepts it too, as Sentinel does, once its
        // replicas can compare offsets.
        let accepts_loaded_data = env.copied.age_ms.is_none()
            && ((reason == CampaignReason::Rescue && Self::has_data_of(primary, env, cx.routing))
                || (cx.settings.is_group() && cx.candidates().have_offsets(primary)));
        let is_within = |limit_ms| env.copied.age_ms.is_some_and(|age_ms| age_ms <= limit_ms);
        let is_recent = cx.settings.replica_age_ms_max.is_none_or(is_within);
        if !(reason.is_requested() || accepts_loaded_data || is_recent) {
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
        (reason.is_requested() || has_turn).then(CampaignOptions::default)
    }

    /// Cancels the current election if this node has not won a majority in time, for example
    /// because two replicas split the vote. After a pause, the primaries can vote again.
    ///
    /// Each primary fsyncs its vote before sending it, so slow disks delay the votes. To allow for
    /// that, the third consecutive election gets twice the time, the fourth three times, and so on.
    fn cancel_late_election(&mut self, now_ms: u64, cx: &RoleContext) {
        let has_won = self.has_votes(cx);
        let pause_ms = cx.settings.vote_pause_ms() * self.late_elections.max(1);
        let cancelled = self.election.take_if(|Election { start, request }| {
            let since = |ms: u64| now_ms.saturating_sub(ms);
            let is_late = since(start.at_ms) > cx.settings.election_ms() + start.spread_ms;
            !has_won
                && (is_late
                    || request.as_ref().is_some_and(|request| since(request.sent_ms) >= pause_ms))
        });
        if cancelled.is_some() {
            self.late_elections += 1;
        }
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

    /// Whether this replica is trying to replace a live primary that has lost its data.
    fn is_rescuing(&self, now_ms: u64) -> bool {
        matches!(self.kind, RoleKind::Replica { rescue_until_ms, .. } if now_ms < rescue_until_ms)
    }

    /// Until when this replica holds back its vote request in favor of another replica's.
    fn rival_until_ms(&self) -> u64 {
        if let RoleKind::Replica { rival_until_ms, .. } = self.kind { rival_until_ms } else { 0 }
    }

    /// Tries to replace a live primary that lost its data in a restart while this replica still has
    /// it. Without this *rescue*, all replicas would resync from the primary and lose the data too.
    pub fn rescue_data(&mut self, now_ms: u64, cx: &mut RoleContext) {
        let until_ms = now_ms.saturating_add(cx.settings.election_ms());
        if let RoleKind::Replica { rescue_until_ms, .. } = &mut self.kind {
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

    /// Handles a vote request from the replica `rival`. If it has the same primary as this replica
    /// and at least as much data, this replica postpones its own request to avoid a split vote.
    ///
    /// It does not yield twice in a row, because `rival` may never win. After the wait the replicas
    /// go in their original order again, so that they do not all request votes at once.
    pub(crate) fn let_rival_ask(
        &mut self,
        rival: NodeIndex,
        header: &PacketHeader,
        env: Env,
        cx: &RoleContext,
    ) {
        let pause_ms = cx.settings.vote_pause_ms();
        let RoleKind::Replica { rival_until_ms, .. } = &mut self.kind else { return };
        let is_rival = cx.peers.nodes[rival].replica_of == cx.me().replica_of;
        let has_just_yielded = env.now_ms < rival_until_ms.saturating_add(pause_ms);
        if is_rival && !has_just_yielded && header.offset >= env.copied.offset {
            *rival_until_ms = env.now_ms.saturating_add(pause_ms);
            if let Some(election) = &mut self.election {
                election.start.turn_ms = *rival_until_ms;
            }
        }
    }

    /// Returns this node's primary if this node may replace it now.
    fn replaceable(&self, reason: CampaignReason, env: Env, cx: &RoleContext) -> Option<NodeIndex> {
        let primary = cx.me().replica_of?;
        let has_failed = cx.peers.nodes[primary].has_failed();
        let is_needed = match reason {
            CampaignReason::ForcedFailover
            | CampaignReason::ForcedData
            | CampaignReason::ManualFailover
            | CampaignReason::Rescue => true,
            // A stalled primary still has all writes, so a replica that lacks some must not win.
            CampaignReason::StalledPrimary { offset } => {
                has_failed || self.election.is_some() || env.copied.offset >= offset
            }
            CampaignReason::Ordinary => has_failed,
        };
        let is_wanted = is_needed && (reason.is_requested() || !cx.settings.replica_no_failover);

        // Slots that are being imported or exported would be stuck on the failed primary too.
        let serves = Self::has_or_moves_slots(primary, cx);
        // nodes.conf must already name this shard. Otherwise a restart would return the winner to
        // its former shard and leave this one without a primary.
        let could_return_to_former_shard = cx.store.has_former_shard();
        (serves && is_wanted && !could_return_to_former_shard).then_some(primary)
    }

    /// Whether `primary`, the primary of this shard, owns, imports or exports any slots.
    pub(super) fn has_or_moves_slots(primary: NodeIndex, cx: &RoleContext) -> bool {
        let is_moving =
            cx.routing.slots().importing().len() > 0 || !cx.slot_states.imports().is_empty();
        cx.routing.owns_slots(primary) || cx.slot_states.map().has_versioned_copy() || is_moving
    }

    /// Starts the wait that precedes a vote request outside quorum mode.
    fn begin_election(&mut self, primary: NodeIndex, env: Env, cx: &mut RoleContext) {
        let at_ms = env.now_ms;
        let spread_ms = cx.rng.below(SPREAD_MS);
        let shards = cx.candidates().shards_before(primary, at_ms);
        let start = ElectionStart { at_ms, spread_ms, shards, turn_ms: at_ms };
        self.election = Some(Election { start, request: None });

        // The ping and its pong exchange the offsets of the two replicas.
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
    fn campaign(
        &mut self,
        options: CampaignOptions<NodeId>,
        env: Env,
        cx: &mut RoleContext,
    ) -> bool {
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
        if options.is_forced && self.members(cx).is_quorum_mode() {
            log::warn!(
                "This node does not ask the members of its shard. Acknowledged writes that it \
                 lacks are lost, and the former primary may answer reads for one more lease."
            );
        }

        self.shard.campaign(epoch, options, env.now_ms);
        let start = match self.election.take() {
            Some(election) if !self.has_members() => election.start,
            _ => ElectionStart { at_ms: env.now_ms, spread_ms: 0, shards: 0, turn_ms: env.now_ms },
        };
        self.election = Some(Election { start, request: None });
        cx.out.mark(Todo::UPDATE_STATE | Todo::SHARD);
        true
    }

    /// Requests votes once the members have promised. Returns whether a majority has voted for this
    /// node.
    fn collect_votes(&mut self, env: Env, cx: &mut RoleContext) -> bool {
        self.note_shard_change(cx);
        let Some(ballot) = self.shard.ballot(env.now_ms) else { return false };
        if self.proof(cx) == ElectionProof::Refused {
            return false;
        }
        let asks_survivors = self.electorate(cx).needs_survivors();

        let Some(Election { request, .. }) = &mut self.election else { return false };
        let request = request.get_or_insert(Request {
            epoch: Epoch(ballot.term.epoch),
            is_forced: ballot.options.is_forced,
            asks_survivors,
            voters: BTreeSet::new(),
            sent_ms: env.now_ms,
            again_ms: 0,
        });
        assert_eq!(request.epoch.0, ballot.term.epoch, "votes count only for their own epoch");

        if env.now_ms.saturating_sub(request.sent_ms) >= request.again_ms {
            request.again_ms = (2 * request.again_ms).max(ASK_AGAIN_MS);
            let voters = request.voters.clone();
            self.request_votes(&ballot, &voters, env, cx);
        }
        // This node's own vote may have ended the candidacy.
        self.shard.is_candidate() && self.has_votes(cx)
    }

    /// Whether the majority has voted for this candidate.
    fn has_votes(&self, cx: &RoleContext) -> bool {
        let Some(request) = self.request() else { return false };
        let electorate = self.electorate(cx);
        let has_voted = |voter| request.voters.contains(&cx.peers.nodes[voter].id);
        if request.asks_survivors {
            return electorate.survivors_agree(has_voted);
        }

        let shard_votes = electorate.shard_votes();
        let counts = |voter: NodeIndex| {
            cx.peers.nodes[voter].abstains_for(cx.me())
                || (has_voted(voter) && (shard_votes || self.trusts_vote(voter, cx)))
        };
        // A forced election needs only the usual voters. Any other also needs a majority of each
        // member configuration, which is enough by itself if the members elect on their own.
        let has_voters = electorate.has_majority(counts);
        (has_voters && request.is_forced)
            || ((has_voters || electorate.members_elect()) && electorate.configs_agree(has_voted))
    }

    /// Whether the vote of the primary `voter` counts. It does not if that primary may have been
    /// replaced, because it could then have missed a membership change (rule 2 of
    /// `leaders/records.rs`). With two voters, every election needs both votes, so neither can be
    /// replaced without knowing it.
    fn trusts_vote(&self, voter: NodeIndex, cx: &RoleContext) -> bool {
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
    fn asks_for_vote(&self, node: NodeIndex, cx: &RoleContext) -> bool {
        let electorate = self.electorate(cx);
        let is_forced = self.request().is_some_and(|request| request.is_forced);
        self.asks_survivors()
            || (electorate.is_voter(node) && (is_forced || !electorate.members_elect()))
            || electorate.votes_beside(node, cx.myself())
    }

    /// Sends the vote request to all nodes except `voters`, which have already voted. All requests
    /// of one election carry the same epoch, so votes from different epochs are never counted
    /// together.
    fn request_votes(
        &mut self,
        ballot: &Ballot<NodeId>,
        voters: &BTreeSet<NodeId>,
        env: Env,
        cx: &mut RoleContext,
    ) {
        Self::spread_failure_of_primary(env.now_ms, cx);
        let epoch = Epoch(ballot.term.epoch);
        // FORCE_ACK asks for the vote even though the primary is not marked as failed.
        let replaces_live_primary = ballot.is_quorum_mode()
            || self.campaign_reason(env.now_ms, cx) != CampaignReason::Ordinary;
        let flags =
            if replaces_live_primary { MessageFlags::FORCE_ACK } else { MessageFlags::empty() };

        // A *plain* request is Redis's FAILOVER_AUTH_REQUEST. It is sent if the ballot would add
        // nothing to it, and to voters that run Redis or Valkey.
        let is_plain =
            ballot.config == JointConfig::default() && ballot.options == CampaignOptions::default();
        let candidacy = Candidacy {
            shard: cx.me().shard,
            ballot: ballot.clone(),
            known: cx.leaders.known_records(),
            asks_survivors: self.asks_survivors(),
        };

        let mut plain_links = Vec::new();
        let mut ballot_links = Vec::new();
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
                        Err(config) => self.shard.on_refusal(&config),
                    }
                }
                _ => ballot_links.extend(cx.peers.link_for_messages(index)),
            }
        }

        let packet = cx.peers.packet_of(&BusMessage::Ballot { candidacy });
        cx.peers.send(ballot_links, packet.in_election(epoch, flags));
        cx.peers.send(
            plain_links,
            OutgoingPacket::from(PacketBody::AuthRequest).in_election(epoch, flags),
        );
    }

    /// Broadcasts FAIL for this node's primary, because a voter that has not heard of the failure
    /// would refuse to vote.
    fn spread_failure_of_primary(now_ms: u64, cx: &mut RoleContext) {
        if let Some(primary) = cx.peers.nodes.my_primary()
            && primary.has_failed()
            && now_ms.saturating_sub(primary.fail_ms) < cx.settings.node_timeout_ms
        {
            cx.peers.send_to_all(PacketBody::Fail(primary.id));
        }
    }

    /// Counts a vote for the election of `epoch`.
    pub(crate) fn on_vote(&mut self, voter: NodeIndex, epoch: Epoch, cx: &mut RoleContext) {
        let is_asked = self.asks_for_vote(voter, cx);
        let Some(Election { request: Some(request), .. }) = &mut self.election else { return };
        if is_asked && epoch == request.epoch && request.voters.insert(cx.peers.nodes[voter].id) {
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// Handles a voter's refusal, which carries the member configuration that the voter knows.
    pub(crate) fn on_refusal(
        &mut self,
        shard: ShardId,
        config: &JointConfig<NodeId>,
        cx: &mut RoleContext,
    ) {
        if shard == cx.me().shard {
            self.shard.on_refusal(config);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    /// Call this when this node has voted for another node of its shard in an election that asks
    /// all surviving nodes (`leaders/electorate.rs`).
    pub(crate) fn end_candidacy(&mut self) {
        self.shard.end_candidacy();
    }

    /// Call this with the header of every packet from a known node.
    pub(crate) fn on_header(
        &mut self,
        sender: NodeIndex,
        header: &PacketHeader,
        cx: &mut RoleContext,
    ) {
        self.note_paused_offset(sender, header, cx);
        if self.election.is_some() {
            // The header may carry the offset of a competing replica.
            cx.out.mark(Todo::FAILOVER);
        }
    }

    /// CLUSTER FAILOVER TAKEOVER: this replica needs neither promises nor votes.
    pub(crate) fn take_over(&mut self, env: Env, cx: &mut RoleContext) -> Option<Term<NodeId>> {
        log::info!("Taking over the master (user request).");
        self.end_manual_failover(cx.out);
        let max_epoch = cx.leaders.max_epoch(&cx.peers.nodes);
        cx.leaders.note_epoch(max_epoch);
        let position = cx.entries.position_at(env.copied.log_end.or(Some(0)), &cx.peers.nodes);
        self.shard.set_position(position);
        self.campaign(CampaignOptions { quorum: None, is_forced: true }, env, cx)
            .then(|| self.win(cx))
    }

    /// CLUSTER FAILOVER FORCE on a primary that has no lease: it carries on with its own data.
    pub(crate) fn campaign_without_promises(&mut self, env: Env, cx: &mut RoleContext) {
        self.update_position(env.copied, cx);
        let quorum = Some(self.members(cx).wanted_quorum(env.now_ms));
        self.campaign(CampaignOptions { quorum, is_forced: true }, env, cx);
        cx.out.mark(Todo::FAILOVER);
    }

    /// Resumes a term that this node won but forgot in a crash, and returns whether it did so:
    ///
    /// 1. This node A wins `term`, and tells B.
    /// 2. A crashes before nodes.conf has the term, and restarts.
    /// 3. B names A as the primary of `term`. Since A is up, no election would ever replace it.
    ///
    /// In quorum mode, the shard holds a new election instead.
    pub(crate) fn resume_term(&mut self, term: Term<NodeId>, cx: &RoleContext) -> bool {
        let primary = cx.peers.nodes.primary_of(cx.myself()).map(|index| &cx.peers.nodes[index]);
        let is_later = |primary: &ClusterNode| primary.has_ended_by_epoch(term);
        if self.members(cx).is_quorum_mode() || primary.is_none_or(is_later) {
            return false;
        }

        log::warn!("This node has won the election of epoch {} before its restart.", term.epoch);
        self.shard.resume(term);
        self.reset_election();
        true
    }

    /// Returns true once after each win that may have lost acknowledged writes.
    pub(crate) fn take_unproven_win(&mut self) -> bool {
        std::mem::take(&mut self.has_unproven_win)
    }

    fn win(&mut self, cx: &RoleContext) -> Term<NodeId> {
        if self.proof(cx) != ElectionProof::Proven {
            self.has_unproven_win = Self::has_data_at_stake(cx);

            // Removing the missing members takes another election, which must not wait for them.
            let is_missing = |node: &&ClusterNode| {
                node.is(NodeFlags::FAILING | NodeFlags::NOADDR)
                    && self.shard.saved().config.contains(node.id)
            };
            self.given_up =
                cx.peers.nodes.values().filter(is_missing).map(|node| node.id).collect();
        }

        self.shard.win();
        self.reset_election();
        self.shard.term().expect("the winner has a term")
    }

    fn reset_election(&mut self) {
        self.election = None;
        self.late_elections = 0;
    }
}
