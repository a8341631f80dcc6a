//! Shard membership in quorum mode.
//!
//! [`Members`] decides which members the shard should have. The [`Role`] methods here feed events
//! to the shard protocol (`consensus::shard`) and send its status messages.
//!
//! A shard is in *quorum mode* while `min-replicas-to-ack` is in effect. Its *members* are the
//! nodes whose acknowledgements commit a write, and whose *promises* a candidate needs in order to
//! show that it has every committed write. A member also grants the primary a *lease*, a period in
//! which it helps to elect no other node. A *foreign* node runs Redis or Valkey.

use std::collections::BTreeSet;

use base::sort::CollectByInserting;
use consensus::shard::{
    Acks, CampaignOptions, ElectionProof, LEASE_MS_MAX, LossPolicy, MemberStatus, ProofRules,
    Quorum, ReportedRole, ShardConditions, Term,
};

use super::{LocalData, RoleContext, RoleKind};
use crate::protocol::leaders::RecordFingerprints;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    ClusterAction, ClusterNode, ClusterSettings, ClusterState, Env, Epoch, Leaders, NodeFlags,
    NodeId, NodeIndex, Nodes, Outbox, ReplicationProgress, Role, Routing, Todo,
};

/// A replica repeats its request for the commit point after this long.
const ASK_AGAIN_MS: u64 = 200;

/// After this long without a primary, a member logs what is blocking the election.
const QUIET_MS: u64 = 2000;

/// Why an acknowledged write may be lost, although `min-replicas-to-ack` is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityGap {
    /// The shard has not agreed on its members yet.
    NoMembers,
    /// The given node of this shard does not support quorum mode (it runs Redis or Valkey).
    ForeignMember(NodeId),
    /// The given primary of another shard does not support quorum mode.
    ForeignVoter(NodeId),
}

/// A read-only view of the membership of this node's shard.
#[derive(Clone, Copy)]
pub struct Members<'a> {
    pub settings: &'a ClusterSettings,
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub role: &'a Role,
}

impl Members<'_> {
    /// Whether the shard protocol governs what this node may serve and when it may take over.
    /// Unlike [`Role::has_members`], this is also true on a new replica that does not know the
    /// members yet, but whose primary reports having some.
    #[inline]
    pub fn is_quorum_mode(&self) -> bool {
        let expects_members = |primary: &ClusterNode| {
            primary.reports_members().unwrap_or(self.settings.replicas_to_ack.is_on())
        };
        self.role.has_members()
            || (self.role.shard.members().version.is_none()
                && self.nodes.my_primary().is_some_and(expects_members))
    }

    /// Whether this replica may acknowledge writes to its primary.
    pub fn may_confirm(&self) -> bool {
        !self.is_quorum_mode() || self.role.shard.may_confirm()
    }

    /// Whether this replica is receiving the commit point from its primary regularly.
    pub fn hears_primary(&self, now_ms: u64) -> bool {
        self.role.pacemaker.hears_primary(&self.role.shard, self.settings.timing(), now_ms)
    }

    /// The term that a replica sends when it requests the log. The primary rejects any other term.
    pub fn followed_term(&self) -> Option<Term<NodeId>> {
        let term = self.role.shard.term()?;
        self.is_quorum_mode().then_some(term)
    }

    /// Whether a node's acks count toward `min-replicas-to-ack`, which requires that it could take
    /// over. A primary that has just been demoted still counts the nodes of its shard.
    pub fn confirms_writes(&self, node: NodeIndex) -> bool {
        let me = self.nodes.me();
        let node = &self.nodes[node];
        node.replica_of == Some(self.nodes.myself()) || (me.is_replica() && node.shard == me.shard)
    }

    /// The `min-replicas-to-ack` in effect for this shard. The primary's own setting can raise it,
    /// but only CONFIG SET lowers it, so that a failover or restart never weakens the durability
    /// guarantee.
    pub fn acks(&self) -> Acks {
        let own = self.settings.replicas_to_ack;
        if self.role.allowed_acks == Some(own) {
            return own;
        }
        own.union(self.role.shard.members().current.wanted)
    }

    /// The number of replica acks that a commit needs in this shard.
    pub fn replicas_to_ack(&self) -> usize {
        self.acks().for_members(self.role.shard.members().current.members.len())
    }

    /// Whether there are too few members for `min-replicas-to-ack`, and more could still join.
    pub fn lacks_members(&self) -> bool {
        let acks = self.role.shard.members().current.acks;
        acks < self.replicas_to_ack() && self.foreign_member().is_none() && !self.is_spare()
    }

    /// Whether this node is a *spare*: a primary without slots, replicas, members or importing
    /// slots. A spare commits alone, so that `redis-cli --cluster add-node` can load the function
    /// libraries.
    pub fn is_spare(&self) -> bool {
        !self.role.has_members()
            && self.routing.slots().importing().len() == 0
            && self.nodes.me().is_primary()
            && !self.routing.has_slots(self.nodes)
            && self.nodes.replicas_of(self.nodes.myself()).next().is_none()
    }

    /// Why an acknowledged write may be lost. `None` if `min-replicas-to-ack` fully protects
    /// writes.
    pub fn gap(&self) -> Option<DurabilityGap> {
        let is_foreign_voter = |&(index, node): &(NodeIndex, &ClusterNode)| {
            node.ignores_messages() && node.is_primary() && self.routing.owns_slots(index)
        };

        if let Some(id) = self.foreign_member() {
            return Some(DurabilityGap::ForeignMember(id));
        }
        if self.role.shard.members().current.is_empty() {
            return Some(DurabilityGap::NoMembers);
        }
        let (_, voter) = self.nodes.iter().find(is_foreign_voter)?;
        Some(DurabilityGap::ForeignVoter(voter.id))
    }

    /// A node of this shard that runs Redis or Valkey, which rules out quorum mode.
    fn foreign_member(&self) -> Option<NodeId> {
        let is_foreign = |node: &&ClusterNode| node.ignores_messages();
        self.shard_nodes().map(|index| &self.nodes[index]).find(is_foreign).map(|node| node.id)
    }

    /// The other nodes of this node's shard.
    fn shard_nodes(&self) -> impl Iterator<Item = NodeIndex> + '_ {
        let shard = self.nodes.me().shard;
        let primary = self.nodes.primary_of(self.nodes.myself());
        let belongs = move |&(index, node): &(NodeIndex, &ClusterNode)| {
            let has_own_slots = Some(index) != primary && self.routing.owns_slots(index);
            node.shard == shard
                && index != self.nodes.myself()
                && !node.in_handshake()
                && !has_own_slots
        };
        self.nodes.iter().filter(belongs).map(|(index, _)| index)
    }

    /// Whether the shard of `node` is in quorum mode. If `node` is unreachable, this errs toward
    /// true.
    pub fn may_have_members(&self, node: &ClusterNode) -> bool {
        let is_expected = || {
            let record = self.leaders.records().get(&node.shard);
            self.settings.replicas_to_ack.is_on()
                || record.is_some_and(|record| !record.voter.config.is_empty())
        };
        match node.reports_members() {
            _ if node.is(NodeFlags::MYSELF) => self.role.has_members(),
            _ if node.ignores_messages() => false,
            Some(has_members) => has_members || (node.is(NodeFlags::FAILING) && is_expected()),
            None => is_expected(),
        }
    }

    /// The members that the shard should have, with this node as its primary.
    pub(super) fn wanted_quorum(&self, now_ms: u64) -> Quorum<NodeId> {
        if self.replicas_to_ack() == 0 || self.foreign_member().is_some() {
            return Quorum::default();
        }

        let current = &self.role.shard.members().current;
        let departed = &self.role.shard.saved().departed;
        let nodes = self.shard_nodes().map(|index| &self.nodes[index]);
        let mut members = BTreeSet::from([self.nodes.me().id]);

        if current.is_empty() {
            // Give replicas time to reject a primary that has lost its data in a restart.
            let working: Vec<&ClusterNode> =
                nodes.filter(|node| !node.is(NodeFlags::FAILING)).collect();
            let is_known =
                |node: &&ClusterNode| node.is_heard() && self.routing.state() == ClusterState::Ok;
            // An empty node may become a replica, which is simpler without a term of its own.
            let is_unused = working.is_empty() && !self.routing.has_slots(self.nodes);
            if is_unused || !working.iter().all(is_known) {
                return Quorum::default();
            }
            members.extend(working.iter().map(|node| node.id));
        } else {
            let stays = |id: &&NodeId| !departed.contains(id) && !self.has_left(**id);
            members.extend(current.members.iter().filter(stays));
            // A node that is still syncing would enlarge the election quorum without helping
            // commits.
            let is_up_to_date = |&id: &NodeId| self.role.shard.is_up_to_date(id, now_ms);
            members.extend(nodes.map(|node| node.id).filter(is_up_to_date));
            members.retain(|id| !self.role.is_released(id));
        }
        Quorum::new(members, self.acks())
    }

    /// Whether a node is in another shard now.
    pub fn has_left(&self, node: NodeId) -> bool {
        let has_left = |node: &ClusterNode| node.shard != self.nodes.me().shard && node.is_heard();
        self.nodes.with_id(&node).is_some_and(has_left)
    }
}

/// Logs a new quorum, with a warning if a majority would tolerate more failures.
fn log_members(quorum @ Quorum { members, acks, .. }: &Quorum<NodeId>) {
    log::info!("The shard has new members: {members:?}. Replicas for a commit: {acks}.");

    let best = Quorum::new(members.clone(), Acks::MAJORITY);
    if quorum.tolerated_failures() < best.tolerated_failures() {
        log::warn!(
            "With min-replicas-to-ack {acks}, these {} members survive the loss of {}. With \
             min-replicas-to-ack majority ({}), they would survive the loss of {}.",
            members.len(),
            quorum.tolerated_failures(),
            best.acks,
            best.tolerated_failures()
        );
    }
}

impl Role {
    // ---- events

    /// Call this after CONFIG SET `min-replicas-to-ack`. On a primary, it permits lowering the
    /// shard's value.
    pub fn allow_fewer_acks(&mut self, cx: &mut RoleContext) {
        self.allowed_acks = Some(cx.settings.replicas_to_ack);
        self.clear_allowed_acks();
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// Withdraws the permission to lower the shard's `min-replicas-to-ack` once it has been
    /// lowered, or when this node is a replica.
    fn clear_allowed_acks(&mut self) {
        let present = self.shard.members().current.wanted;
        let is_met = self.allowed_acks.is_some_and(|allowed| allowed.union(present) == allowed);
        if is_met || matches!(self.kind, RoleKind::Replica { .. }) {
            self.allowed_acks = None;
        }
    }

    /// Excludes `replica` from this primary's members for `ms` milliseconds, provided that enough
    /// other replicas are up to date.
    pub(crate) fn release_member(
        &mut self,
        replica: NodeId,
        ms: u64,
        now_ms: u64,
        cx: &mut RoleContext,
    ) {
        let members = self.shard.members().current.members.iter();
        let staying = members.filter(|&member| *member != replica && !self.is_released(member));
        let confirms = |&&id: &&NodeId| id != cx.me().id && self.shard.is_up_to_date(id, now_ms);
        let needed = self.members(cx).acks().for_members(staying.clone().count());

        if staying.filter(confirms).count() >= needed
            && self.leads()
            && let RoleKind::Primary(primary) = &mut self.kind
        {
            primary.released.insert(replica, now_ms + ms);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    /// Gives the shard protocol the position of the log.
    pub(crate) fn update_position(&mut self, copied: ReplicationProgress, cx: &RoleContext) {
        let mut position = cx.entries.position_at(copied.log_end, &cx.peers.nodes);
        // Outside quorum mode, a replica may take over during a load, as in Redis.
        if position.is_none() && !self.has_members() {
            position = cx.entries.position_at(Some(0), &cx.peers.nodes);
        }
        self.shard.set_position(position);
    }

    /// Advances the commit point. `own` is the offset up to which this node has stored the log as
    /// durably as its settings require. `replicas` yields the node, term and corresponding offset
    /// of each replication session.
    pub fn advance_commit_point(
        &mut self,
        own: u64,
        replicas: impl Iterator<Item = (NodeId, Term<NodeId>, u64)>,
        copied: ReplicationProgress,
        cx: &RoleContext,
    ) {
        self.update_position(copied, cx);
        if self.shard.is_primary()
            && let Some(term) = self.shard.term()
        {
            // Nothing commits beyond `own`, so this keeps the commit point within the log.
            debug_assert!(copied.is_copy || own <= copied.offset, "the log has what is stored");
            let me = (cx.me().id, term, own);
            for (node, term, offset) in replicas.chain([me]) {
                self.shard.on_confirmed(node, term, offset);
            }
            // From now on, every later primary has this node's data.
            if self.local_data == LocalData::Forced && self.shard.has_committed_noop() {
                self.local_data = LocalData::Ordinary;
            }
        }
    }

    /// Call this at the end of each iteration. On a replica, `awaited` is the offset whose commit
    /// readers are waiting for.
    pub fn exchange_commit_point(&mut self, awaited: Option<u64>, env: Env, cx: &mut RoleContext) {
        let commit = self.shard.commit_offset();
        if self.shard.is_primary() {
            if commit.is_some_and(|commit| self.pacemaker.has_news(commit)) {
                self.send_statuses(env.now_ms, cx);
            }
            return;
        }

        self.awaited.take_if(|&mut (offset, asked_ms)| {
            commit >= Some(offset) || env.now_ms - asked_ms >= ASK_AGAIN_MS
        });
        if let (None, Some(offset), Some(term)) = (self.awaited, awaited, self.shard.term()) {
            self.awaited = Some((offset, env.now_ms));
            self.pacemaker.request_reply(term.primary);
            self.send_statuses(env.now_ms, cx);
        }
    }

    /// Handles a status message from another node of this shard. `awaited` is an offset that the
    /// sender wants to see committed.
    pub(crate) fn on_status(
        &mut self,
        from: NodeIndex,
        mut status: MemberStatus<NodeId>,
        awaited: Option<u64>,
        now_ms: u64,
        cx: &mut RoleContext,
    ) {
        let id = cx.peers.nodes[from].id;
        let shard = cx.me().shard;
        if cx.peers.nodes.set_shard(from, shard) {
            cx.out.mark(Todo::LEADERS);
        }

        let epoch = status.promised.map_or(0, |term| term.epoch);
        cx.leaders.note_epoch(Epoch(epoch));
        if let Some(grant) = &mut status.grant {
            // No correct member grants a longer lease, because this node never asks for one.
            grant.primary_until_ms = grant.primary_until_ms.min(now_ms + LEASE_MS_MAX);
        }

        self.given_up.remove(&id);
        self.shard.on_status(id, &status, now_ms);
        self.pacemaker.on_status(id, status, awaited, now_ms);
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// Call this when the node `to` has asked for this node's status.
    pub(crate) fn request_reply(&mut self, to: NodeId) {
        self.pacemaker.request_reply(to);
    }

    /// Tells a candidate that this node is not in the candidate's shard, so that it does not wait.
    pub(crate) fn answer_as_non_member(
        &mut self,
        to: NodeIndex,
        status: &MemberStatus<NodeId>,
        cx: &mut RoleContext,
    ) {
        if let (ReportedRole::Candidate, Some(term)) = (status.role, status.promised) {
            // The epoch is saved first, because this node may return to that shard.
            cx.leaders.save_epoch(Epoch(term.epoch));
            cx.peers.send_message(to, &BusMessage::NotInShard { term });
        }
    }

    /// Handles the reply that [`Role::answer_as_non_member`] sends.
    pub(crate) fn on_non_member(&mut self, node: NodeId, term: Term<NodeId>, out: &mut Outbox) {
        self.shard.on_former_member(node, term);
        out.mark(Todo::FAILOVER);
    }

    /// Forgets a member that is not in the node table, which happens if it failed before this node
    /// joined. Returns whether elections were waiting for that member.
    pub(crate) fn forget_unknown_member(
        &mut self,
        id: NodeId,
        seconds: u64,
        now_ms: u64,
        cx: &mut RoleContext,
    ) -> bool {
        let saved = self.shard.saved();
        let is_awaited = saved.config.contains(id) && !saved.departed.contains(&id);
        if is_awaited {
            cx.peers.forbid(id, seconds, now_ms, cx.settings);
            self.shard.on_departure(id);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
        is_awaited
    }

    /// Handles CLUSTER FORGET for this replica's failed primary. Elections stop waiting for it, but
    /// it stays in the node table until it has a successor. Returns false if the primary is up or
    /// the shard is not in quorum mode.
    pub(crate) fn give_up_failed_primary(
        &mut self,
        primary: NodeIndex,
        cx: &mut RoleContext,
    ) -> bool {
        let node = &cx.peers.nodes[primary];
        let is_gone = self.has_members() && node.is(NodeFlags::FAIL | NodeFlags::NOADDR);
        if is_gone {
            self.shard.on_departure(node.id);
            self.given_up.insert(node.id);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
        is_gone
    }

    // ---- work

    /// Does the work of [`Todo::SHARD`]: brings the shard protocol up to date with the node table
    /// and the log, lets a primary change its members, and sends the statuses that are due.
    pub(crate) fn poll_shard(&mut self, env: Env, cx: &mut RoleContext) {
        cx.out.todo.remove(Todo::SHARD);

        let follows_foreign =
            cx.peers.nodes.my_primary().is_some_and(ClusterNode::ignores_messages);
        // Outside quorum mode the node table determines the primary, and the protocol follows it.
        let has_other_role =
            cx.me().is_primary() != self.shard.is_primary() && !self.shard.is_candidate();
        if self.has_members() && follows_foreign {
            let next = self.shard.saved().for_next_shard(cx.me().id, cx.leaders.current_epoch().0);
            self.restart_protocol(next, cx);
        } else if !self.has_members() && has_other_role {
            self.reload_protocol(cx);
        }

        self.update_position(env.copied, cx);
        self.clear_allowed_acks();
        if self.has_members() {
            self.note_departures(cx);
            if self.shard.is_primary() {
                let wanted = self.members(cx).wanted_quorum(env.now_ms);
                self.shard.change_members(&wanted);
                self.hand_back(env.now_ms, cx);
            }
        }

        self.announce_changes(env, cx);
        self.send_statuses(env.now_ms, cx);
    }

    /// Finds the members that will never promise again: those that now run Redis or Valkey, and
    /// those that came back with an empty volume and a new ID.
    fn note_departures(&mut self, cx: &RoleContext) {
        let is_gone = |node: &&ClusterNode| node.ignores_messages() || node.replaced_by.is_some();
        let members = self.members(cx);
        let gone = members.shard_nodes().map(|index| &cx.peers.nodes[index]).filter(is_gone);
        for id in gone.map(|node| node.id).collect::<Vec<_>>() {
            self.shard.on_departure(id);
        }
    }

    /// Tells the event loop and the server log what has changed since the last call.
    fn announce_changes(&mut self, env: Env, cx: &mut RoleContext) {
        // The event loop gates client requests on these two facts, so it must hear of a change.
        let gates = (self.members(cx).is_quorum_mode(), self.leads());
        if std::mem::replace(&mut self.announced.gates, gates) != gates {
            cx.out.actions.push(ClusterAction::UpdateGates);
            cx.out.mark(Todo::SLOTS);
            let acks = self.members(cx).acks();
            let own = cx.settings.replicas_to_ack;
            if self.leads() && acks != own {
                log::warn!(
                    "The shard keeps min-replicas-to-ack {acks}, although this primary has {own}. \
                     Only CONFIG SET on the primary lowers it."
                );
            }
        }

        let members = self.shard.members();
        if members.former.is_empty()
            && self.announced.quorum != members.current
            && !self.shard.is_dirty()
        {
            self.announced.quorum = members.current.clone();
            log_members(&self.announced.quorum);
            // Replicas learn from the header whether their primary is in quorum mode.
            let myself = cx.myself();
            cx.peers.inform_replicas(myself, env.now_ms);
        }

        let members = self.members(cx);
        let gap = if members.replicas_to_ack() > 0 { members.gap() } else { None };
        if std::mem::replace(&mut self.announced.gap, gap) != gap
            && let Some(DurabilityGap::ForeignMember(id) | DurabilityGap::ForeignVoter(id)) = gap
        {
            log::warn!(
                "A failover can lose acknowledged writes despite min-replicas-to-ack, because \
                 node {id} runs Redis, Valkey or an older version."
            );
        }
    }

    /// Sends this node's status to each node for which the pacemaker says that one is due.
    pub(super) fn send_statuses(&mut self, now_ms: u64, cx: &mut RoleContext) {
        let timing = self.stalls.timing(now_ms, cx.settings);
        // A member that has restarted must not grant less than this primary already relies on.
        self.lease_end_ms = self.lease_end_ms.max(now_ms.saturating_add(timing.lease_ms));
        let lease_ms = self.lease_end_ms - now_ms;
        let Some(status) = self.shard.status(now_ms, lease_ms) else { return };
        if let ReportedRole::Primary { lease_until_ms, .. } = status.role {
            self.requested_until_ms = self.requested_until_ms.max(lease_until_ms);
        }

        let config = &self.shard.saved().config;
        let members = config.electing().flat_map(|quorum| &quorum.members);
        let mut peers: BTreeSet<NodeIndex> =
            members.filter_map(|id| cx.peers.nodes.find(id)).collect_by_inserting();
        if self.has_members() || config.members.version.is_some() {
            peers.extend(self.members(cx).shard_nodes());
        }
        peers.extend(self.pacemaker.askers().filter_map(|id| cx.peers.nodes.find(&id)));

        let shard = cx.me().shard;
        let awaited = self.awaited.map(|(offset, _)| offset);
        for peer in peers {
            let id = cx.peers.nodes[peer].id;
            if cx.peers.takes_messages(peer)
                && let Some(wants_reply) = self.pacemaker.poll_transmit(id, &status, timing, now_ms)
            {
                // A new member must get this node's vote records before it learns that it is a
                // member, because it may have to vote from then on (rule 4 of
                // `leaders/records.rs`).
                if !self.pacemaker.has_named(id, &status.members.current)
                    && let Some(records) =
                        cx.leaders.records_message(&RecordFingerprints::default())
                {
                    cx.peers.send_message(peer, &records);
                }
                let message =
                    BusMessage::Status { shard, status: status.clone(), wants_reply, awaited };
                cx.peers.send_message(peer, &message);
            }
        }
    }

    /// Whether this node's shard has data that an election could lose.
    pub(super) fn has_data_at_stake(cx: &RoleContext) -> bool {
        let primary = cx.peers.nodes.primary_of(cx.myself());
        primary.is_none_or(|primary| Self::has_or_moves_slots(primary, cx))
    }

    fn loss_policy(&self, cx: &RoleContext) -> LossPolicy {
        if Self::has_data_at_stake(cx) { cx.settings.loss_policy } else { LossPolicy::Allow }
    }

    /// Whether an operator has decided to go on without the data of a member: by forgetting it, by
    /// moving it to another shard or another server program, or by a forced election.
    fn is_given_up(&self, member: NodeId, cx: &RoleContext) -> bool {
        self.given_up.contains(&member)
            || self.members(cx).has_left(member)
            || cx.peers.nodes.with_id(&member).is_none_or(ClusterNode::ignores_messages)
    }

    /// What a win of this candidate would mean for committed writes.
    pub(super) fn proof(&self, cx: &RoleContext) -> ElectionProof {
        let policy = self.loss_policy(cx);
        self.shard.proof(ProofRules { policy, is_given_up: &|id| self.is_given_up(id, cx) })
    }

    /// Returns the options to campaign with if the pacemaker wants an election now. An operator's
    /// command overrides this.
    pub(super) fn poll_pacemaker(
        &mut self,
        env: Env,
        cx: &mut RoleContext,
    ) -> Option<CampaignOptions<NodeId>> {
        if !self.has_members() && (!cx.settings.replicas_to_ack.is_on() || cx.me().is_replica()) {
            self.pacemaker.rest();
            return None;
        }

        let wanted = self.members(cx).wanted_quorum(env.now_ms);
        let primary = cx.peers.nodes.my_primary();
        // A shard's first membership includes replicas that are still waiting for their first
        // snapshot. Such a replica has no data, so it must not replace a failed primary.
        let has_noop = self.shard.position().is_some_and(|position| position.term.is_some());
        let has_copy = has_noop || env.copied.age_ms.is_some();
        let may_campaign = |id: NodeId| {
            let node = cx.peers.nodes.with_id(&id);
            node.is_some_and(|node| node.is_primary() || !node.is(NodeFlags::NOFAILOVER))
        };
        // A primary whose address another node has taken may not be marked as failed yet.
        let is_heard = self.members(cx).hears_primary(env.now_ms);
        let is_gone =
            |node: &ClusterNode| node.has_failed() || (node.is(NodeFlags::NOADDR) && !is_heard);
        let has_primary_failed = match primary {
            Some(node) => (is_gone(node) || self.replaces_stalled(env.now_ms, cx)) && has_copy,
            None => cx.me().is_primary() && cx.me().stall.is_some(),
        };

        // The pacemaker is moved out because `conditions` borrows the rest of `self`.
        let mut pacemaker = std::mem::take(&mut self.pacemaker);
        let conditions = ShardConditions {
            has_primary_failed,
            may_be_replaced: cx.leaders.may_be_replaced(cx.myself(), &cx.peers.nodes),
            reaches_voters: self.electorate(cx).reaches_voters(),
            may_campaign: &may_campaign,
            has_left: &|id| self.members(cx).has_left(id),
            wanted: &wanted,
            rules: ProofRules {
                policy: self.loss_policy(cx),
                is_given_up: &|id| self.is_given_up(id, cx),
            },
            timing: cx.settings.timing(),
            now_ms: env.now_ms,
        };
        let options = pacemaker.poll_election(&self.shard, &conditions);
        let obstacles = pacemaker.obstacles(&self.shard, &conditions, QUIET_MS);
        self.pacemaker = pacemaker;

        if !obstacles.is_empty() && cx.out.is_warning_due(env.now_ms) {
            log::warn!(
                "The shard waits for an election, because the members {obstacles:?} do not answer \
                 or have more data (min-replicas-to-ack). Start them. Send CLUSTER FORGET for a \
                 member that is gone for good. CLUSTER FAILOVER FORCE makes this node the primary \
                 at once, and may lose acknowledged writes."
            );
        }
        options
    }
}
