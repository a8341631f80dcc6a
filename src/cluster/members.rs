//! This node as a member of its shard: gives the shard protocol (`crate::shard`) its events, sends
//! its statuses, and decides which members the shard should have.
//!
//! A shard *has members* when `min-replicas-to-ack` is in force in it. Then "primary" has degrees:
//!
//! | true on a node that | `me().is_primary()` | `is_recovering` | `leads` | `has_lease` |
//! |---|---|---|---|---|
//! | owns the slots in the table, and has restarted | yes | yes | no | no |
//! | owns them, and has given up its term | yes | no | no | no |
//! | has won its term, and has written the mark | yes | no | yes | no |
//! | has committed the mark, and hears from N members | yes | no | yes | yes |
//!
//! Without members, the first and the last two columns are the same.

use std::collections::BTreeSet;

use super::message::Message;
use super::node::Program;
use super::{
    Action, Cluster, Copied, Env, Node, NodeFlags, NodeId, NodeIndex, ShardId, State, Todo,
};
use crate::shard::{
    Claim, Demand, LEASE_MS_MAX, Outlook, Pacemaker, Quorum, Saved, Shard, Status, Term, Timing,
};

/// A replica repeats its question for the commit point after this time.
const ASK_AGAIN_MS: u64 = 200;
/// A shard that has had no primary for this time says why.
const QUIET_MS: u64 = 2000;

/// Why an acknowledged write may be lost, although `min-replicas-to-ack` is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The shard has not agreed on its members yet.
    NoMembers,
    /// With `replica-keep-data no`, this node wins after a restart, whatever data it has.
    RestartWins,
    /// This node of the shard runs another program.
    ForeignMember(NodeId),
    /// This primary of another shard runs another program.
    ForeignVoter(NodeId),
}

impl Cluster {
    // ---- what the node asks

    pub fn shard(&self) -> &Shard<NodeId> {
        &self.shard
    }

    /// Whether commits and elections in this node's shard need members.
    #[inline]
    pub fn has_members(&self) -> bool {
        !self.shard.saved().lists.is_empty()
    }

    /// Whether the shard protocol decides what this node may show, and when it may take over. A new
    /// replica does not know the members yet, but its primary says whether there are any.
    #[inline]
    pub fn is_governed(&self) -> bool {
        let expects_members = |primary: NodeIndex| match self.nodes[primary].program {
            Program::Unknown => self.settings.replicas_to_ack > 0,
            Program::Ours { has_members } => has_members,
            Program::Other => false,
        };
        self.has_members()
            || self.shard.members().version.is_none()
                && self.me().replica_of.is_some_and(expects_members)
    }

    /// Whether this node is the primary of its shard, and may add to the log.
    pub fn leads(&self) -> bool {
        let has_mark = || self.shard.position().is_some_and(|it| it.term == self.shard.term());
        self.me().is_primary() && (!self.has_members() || self.shard.is_primary() && has_mark())
    }

    /// Whether this node is a primary whose keys lack no committed write.
    pub fn has_lease(&self, boot_ms: u64) -> bool {
        self.leads() && (!self.has_members() || self.shard.lease_until_ms() > boot_ms)
    }

    /// Whether this replica may confirm writes to its primary.
    pub fn may_confirm(&self) -> bool {
        !self.is_governed() || self.shard.may_confirm() && !self.entries.is_unsaved
    }

    /// Whether the primary keeps telling this replica the commit point.
    pub fn hears_primary(&self, boot_ms: u64) -> bool {
        self.pacemaker.hears_primary(&self.shard, self.timing(), boot_ms)
    }

    /// The term that a replica names when it asks for the log. The primary refuses all other terms.
    pub fn followed_term(&self) -> Option<Term<NodeId>> {
        let term = self.shard.term()?;
        self.is_governed().then_some(term)
    }

    /// The term in which this node [leads](Cluster::leads).
    pub fn led_term(&self) -> Option<Term<NodeId>> {
        let term = self.shard.term()?;
        self.leads().then_some(term)
    }

    /// Whether the acknowledgements of a node count for `min-replicas-to-ack`. Other nodes cannot
    /// take over. A primary that has just become a replica still counts those of its shard.
    pub fn confirms_writes(&self, node: NodeIndex) -> bool {
        let (me, node) = (self.me(), &self.nodes[node]);
        node.replica_of == Some(self.myself) || me.is_replica() && node.shard == me.shard
    }

    /// N for this node's shard. The directive of a primary raises N. It lowers N only after
    /// [`Cluster::allow_fewer_acks`], so no failover and no restart weakens the promise.
    pub fn replicas_to_ack(&self) -> usize {
        let own = self.settings.replicas_to_ack;
        if self.run.allowed_acks == Some(own) {
            return own;
        }
        own.max(self.shard.members().current.wanted_acks)
    }

    /// Whether the members are too few for `min-replicas-to-ack`, and more can still come.
    pub fn lacks_members(&self) -> bool {
        let acks = self.shard.members().current.acks;
        acks < self.replicas_to_ack() && self.foreign_member().is_none() && !self.is_spare()
    }

    /// Whether a node is a primary without slots and without replicas.
    pub(super) fn is_unused(&self, node: NodeIndex) -> bool {
        self.slots.count_of(node) == 0
            && self.nodes[node].is_primary()
            && self.replicas_of(node).next().is_none()
    }

    /// Whether this node has no part in the cluster yet. It commits alone, so that `redis-cli
    /// --cluster add-node` can give it the function libraries.
    pub fn is_spare(&self) -> bool {
        !self.has_members() && self.slots.importing().len() == 0 && self.is_unused(self.myself)
    }

    /// `None` if the promise of `min-replicas-to-ack` holds.
    pub fn gap(&self) -> Option<Gap> {
        let votes = |&(index, node): &(NodeIndex, &Node)| {
            node.program == Program::Other && node.is_primary() && self.slots.count_of(index) > 0
        };
        let voter = || self.nodes.iter().find(votes).map(|(_, node)| Gap::ForeignVoter(node.id));
        let is_empty = self.shard.members().current.is_empty();
        self.foreign_member()
            .map(Gap::ForeignMember)
            .or(is_empty.then_some(Gap::NoMembers))
            .or((!self.settings.replica_keeps_data).then_some(Gap::RestartWins))
            .or_else(voter)
    }

    fn foreign_member(&self) -> Option<NodeId> {
        let is_foreign = |node: &&Node| node.program == Program::Other;
        self.shard_nodes().map(|index| &self.nodes[index]).find(is_foreign).map(|node| node.id)
    }

    /// The other nodes of this node's shard.
    fn shard_nodes(&self) -> impl Iterator<Item = NodeIndex> + '_ {
        let (shard, primary) = (self.me().shard, self.primary_of(self.myself));
        let belongs = move |&(index, node): &(NodeIndex, &Node)| {
            let has_own_slots = Some(index) != primary && self.slots.count_of(index) > 0;
            node.shard == shard && index != self.myself && !node.in_handshake() && !has_own_slots
        };
        self.nodes.iter().filter(belongs).map(|(index, _)| index)
    }

    pub(super) fn timing(&self) -> Timing {
        Timing::new(self.settings.node_timeout_ms)
    }

    // ---- events

    /// An operator has set `min-replicas-to-ack` on this node. On a primary, that may lower N.
    pub fn allow_fewer_acks(&mut self) {
        self.run.allowed_acks = Some(self.settings.replicas_to_ack);
        self.end_allowance();
        self.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// The operator's word counts once, and only until another node is the primary.
    fn end_allowance(&mut self) {
        let is_met = self.run.allowed_acks >= Some(self.shard.members().current.wanted_acks);
        if is_met || self.me().is_replica() {
            self.run.allowed_acks = None;
        }
    }

    /// Gives the shard protocol the position of the log.
    pub(super) fn update_position(&mut self, copied: Copied) {
        let mut position = self.position_at(copied.log_end);
        // Without members, a replica may take over during a load, as in Redis.
        if position.is_none() && !self.has_members() {
            position = self.position_at(Some(0));
        }
        self.shard.set_position(position);
    }

    /// Moves the commit point. `own` is the offset up to which this node has the log as safely as
    /// its settings promise. `replicas` has the node, the term and the same offset for each
    /// session.
    pub fn commit(
        &mut self,
        own: u64,
        replicas: impl Iterator<Item = (NodeId, Term<NodeId>, u64)>,
        copied: Copied,
    ) {
        self.update_position(copied);
        if self.shard.is_primary()
            && let Some(term) = self.shard.term()
        {
            let me = (self.me().id, term, if self.entries.is_unsaved { 0 } else { own });
            for (node, term, offset) in replicas.chain([me]) {
                self.shard.on_confirmed(node, term, offset);
            }
        }
    }

    /// Call this at the end of a turn. Readers of a replica wait for the commit of `awaited`.
    pub fn exchange_commit_point(&mut self, awaited: Option<u64>, env: Env) {
        let commit = self.shard.commit_offset();
        if self.shard.is_primary() {
            if commit.is_some_and(|commit| self.pacemaker.has_news(commit)) {
                self.send_statuses(env.boot_ms);
            }
            return;
        }
        self.run.awaited.take_if(|&mut (offset, asked_ms)| {
            commit >= Some(offset) || env.boot_ms - asked_ms >= ASK_AGAIN_MS
        });
        if let (None, Some(offset), Some(term)) = (self.run.awaited, awaited, self.shard.term()) {
            self.run.awaited = Some((offset, env.boot_ms));
            self.pacemaker.request_reply(term.primary);
            self.send_statuses(env.boot_ms);
        }
    }

    pub(super) fn on_status(
        &mut self,
        from: NodeIndex,
        mut status: Status<NodeId>,
        awaited: Option<u64>,
        env: Env,
    ) {
        let (id, shard) = (self.nodes[from].id, self.me().shard);
        self.nodes[from].shard = shard;
        let epoch = status.promised.map_or(0, |term| term.epoch);
        self.current_epoch.0 = self.current_epoch.0.max(epoch);
        if let Some(grant) = &mut status.grant {
            // This node has never asked for a lease that ends later.
            grant.primary_until_ms = grant.primary_until_ms.min(env.boot_ms + LEASE_MS_MAX);
        }
        self.shard.on_status(id, &status, env.boot_ms);
        self.pacemaker.on_status(id, status, awaited, env.boot_ms);
        self.adopt_term();
        self.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// A status may name a newer term before a heartbeat does.
    fn adopt_term(&mut self) {
        let shard = self.me().shard;
        if let Some(term) = self.shard.term().filter(|&term| Some(term) > self.term_of(shard)) {
            self.on_new_term(shard, term, None);
        }
    }

    pub(super) fn answer_as_stranger(&mut self, to: NodeIndex, status: &Status<NodeId>) {
        if let (Claim::Candidate, Some(term)) = (status.role, status.promised) {
            // The epoch is saved first, because this node may return to that shard.
            self.current_epoch.0 = self.current_epoch.0.max(term.epoch);
            self.mark(Todo::SAVE | Todo::FSYNC);
            self.send_message(to, &Message::Stranger { term });
        }
    }

    pub(super) fn on_stranger(&mut self, node: NodeId, term: Term<NodeId>) {
        self.shard.on_stranger(node, term);
        self.mark(Todo::FAILOVER);
    }

    /// Makes this node a part of another shard. It forgets all that it knows about the former one.
    pub(super) fn join_shard(&mut self, shard: ShardId) {
        (self.me_mut().shard, self.run.is_shard_unsaved) = (shard, true);
        self.slots.close_all();
        self.leaving.clear();
        self.replace_moves(Default::default());
        self.run.transfers = Default::default();
        // Gossip names no shard. So a new replica may learn its shard only after it has joined. Its
        // promise still has the epoch 0 then, and no candidate counts on it.
        let saved = self.shard.saved();
        let is_new = saved.lists.is_empty() && saved.promised.is_some_and(|term| term.epoch == 0);
        let next = saved.for_next_shard(self.me().id, self.current_epoch.0);
        self.restart_protocol(if is_new { saved.clone() } else { next });
        self.apply_early_entries();
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    pub(super) fn restart_protocol(&mut self, saved: Saved<NodeId>) {
        let (me, term) = (self.me(), self.term_of(self.me().shard));
        self.shard = Shard::start(me.id, saved, term, me.is_primary());
        (self.pacemaker, self.run.election) = (Pacemaker::default(), None);
        self.mark(Todo::SHARD | Todo::FAILOVER);
    }

    // ---- work

    /// Does the work of [`Todo::SHARD`].
    pub(super) fn poll_shard(&mut self, env: Env) {
        self.todo.remove(Todo::SHARD);
        self.adopt_term();
        let follows_other =
            self.me().replica_of.is_some_and(|it| self.nodes[it].program == Program::Other);
        // Without members, the slot table alone says who is the primary.
        let has_other_role =
            self.me().is_primary() != self.shard.is_primary() && !self.shard.is_candidate();
        if self.has_members() && follows_other {
            let next = self.shard.saved().for_next_shard(self.me().id, self.current_epoch.0);
            self.restart_protocol(next);
            self.mark(Todo::SAVE);
        } else if !self.has_members() && has_other_role {
            self.restart_protocol(self.shard.saved().clone());
        }
        self.update_position(env.copied);
        self.end_allowance();
        if self.has_members() {
            self.note_departures();
            if self.shard.is_primary() {
                self.shard.change_members(&self.wanted_quorum(env.boot_ms));
            }
        }
        self.announce_changes(env);
        self.send_statuses(env.boot_ms);
    }

    /// Files of Redis 7.2 can give unrelated primaries the same shard ID. Their terms and members
    /// must not mix.
    pub(super) fn leave_shared_shard_id(&mut self) {
        if self.settings.replicas_to_ack == 0 || self.has_members() || !self.has_slots() {
            return;
        }
        let is_twin = |(index, node): (NodeIndex, &Node)| {
            index != self.myself && node.shard == self.me().shard && self.is_voter(index)
        };
        if self.nodes.iter().any(is_twin) {
            self.me_mut().shard = ShardId::random(&mut self.rng);
            self.restart_protocol(Saved::default());
            self.mark(Todo::SAVE | Todo::FSYNC);
        }
    }

    /// Finds the members that will give no promise again: they run another program now, or have
    /// returned with an empty folder and a new ID.
    fn note_departures(&mut self) {
        let is_gone = |node: &&Node| node.program == Program::Other || node.replaced_by.is_some();
        let gone = self.shard_nodes().map(|index| &self.nodes[index]).filter(is_gone);
        for id in gone.map(|node| node.id).collect::<Vec<_>>() {
            self.shard.on_departure(id);
        }
    }

    /// Forgets a node that only the lists of members name. It may have gone before this node came.
    /// Returns whether the shard has waited for it.
    pub(super) fn forget_unknown_member(&mut self, id: NodeId, seconds: u64, now_ms: u64) -> bool {
        let saved = self.shard.saved();
        let is_awaited = saved.lists.contains(id) && !saved.departed.contains(&id);
        if is_awaited {
            self.forbid(id, seconds, now_ms);
            self.shard.on_departure(id);
            self.mark(Todo::SHARD | Todo::FAILOVER);
        }
        is_awaited
    }

    /// A replica needs its primary in the table until the shard has another one. But the election
    /// must not wait for a primary that is gone for good. Returns false if the primary works, or if
    /// the shard has no members.
    pub(super) fn give_up_failed_primary(&mut self, primary: NodeIndex) -> bool {
        let node = &self.nodes[primary];
        let is_gone = self.has_members() && node.is(NodeFlags::FAIL | NodeFlags::NOADDR);
        if is_gone {
            self.shard.on_departure(node.id);
            self.mark(Todo::SHARD | Todo::FAILOVER);
        }
        is_gone
    }

    /// Tells the event loop and the server log what has changed since the last call.
    fn announce_changes(&mut self, env: Env) {
        let gates = (self.is_governed(), self.leads());
        if std::mem::replace(&mut self.run.gates, gates) != gates {
            self.actions.push(Action::UpdateGates);
            let (acks, own) = (self.replicas_to_ack(), self.settings.replicas_to_ack);
            if self.leads() && acks > own {
                log::warn!(
                    "The shard keeps min-replicas-to-ack {acks}, although this primary has {own}. \
                     Only CONFIG SET on the primary lowers it."
                );
            }
        }
        let members = self.shard.members();
        if members.former.is_empty() && self.run.quorum != members.current && !self.shard.is_dirty()
        {
            self.run.quorum = members.current.clone();
            let Quorum { members, acks, .. } = &self.run.quorum;
            log::info!("The shard has new members: {members:?}. Replicas for a commit: {acks}.");
            // Replicas learn from the header whether their primary has members.
            self.inform_replicas(self.myself, env.now_ms);
        }
        let gap = (self.replicas_to_ack() > 0).then(|| self.gap()).flatten();
        if std::mem::replace(&mut self.run.gap, gap) != gap
            && let Some(Gap::ForeignMember(id) | Gap::ForeignVoter(id)) = gap
        {
            log::warn!(
                "A failover can lose acknowledged writes despite min-replicas-to-ack, because \
                 node {id} runs another program or an older version."
            );
        }
    }

    fn send_statuses(&mut self, boot_ms: u64) {
        let timing = self.timing();
        // A member that has restarted must not grant less than this primary already relies on.
        self.run.lease_end_ms = self.run.lease_end_ms.max(boot_ms.saturating_add(timing.lease_ms));
        let lease_ms = self.run.lease_end_ms - boot_ms;
        let Some(status) = self.shard.status(boot_ms, lease_ms) else { return };
        let lists = &self.shard.saved().lists;
        let members = lists.electing().flat_map(|quorum| &quorum.members);
        let mut peers: BTreeSet<NodeIndex> = members.filter_map(|id| self.nodes.find(id)).collect();
        if self.has_members() || lists.members.version.is_some() {
            peers.extend(self.shard_nodes());
        }
        peers.extend(self.pacemaker.askers().filter_map(|id| self.nodes.find(&id)));
        let (shard, awaited) = (self.me().shard, self.run.awaited.map(|(offset, _)| offset));
        for peer in peers {
            let id = self.nodes[peer].id;
            if self.link_for_messages(peer).is_some()
                && let Some(wants_reply) =
                    self.pacemaker.poll_transmit(id, &status, timing, boot_ms)
            {
                let status = status.clone();
                self.send_message(peer, &Message::Status { shard, status, wants_reply, awaited });
            }
        }
    }

    /// The members that the shard should have, with this node as its primary.
    pub(super) fn wanted_quorum(&self, boot_ms: u64) -> Quorum<NodeId> {
        if self.replicas_to_ack() == 0 || self.foreign_member().is_some() {
            return Quorum::default();
        }
        let (current, departed) = (&self.shard.members().current, &self.shard.saved().departed);
        let nodes = self.shard_nodes().map(|index| &self.nodes[index]);
        let mut members = BTreeSet::from([self.me().id]);
        if current.is_empty() {
            // Replicas get some time to refuse a primary that has lost its data in a restart.
            let working: Vec<&Node> = nodes.filter(|node| !node.is(NodeFlags::FAILING)).collect();
            let is_known =
                |node: &&Node| node.program != Program::Unknown && self.state == State::Ok;
            // An empty node may become a replica, which is simpler without a term of its own.
            let is_unused = working.is_empty() && !self.has_slots();
            if is_unused || !working.iter().all(is_known) {
                return Quorum::default();
            }
            members.extend(working.iter().map(|node| node.id));
        } else {
            let stays = |id: &&NodeId| !departed.contains(id) && !self.has_left(**id);
            members.extend(current.members.iter().filter(stays));
            // A node that still copies the data would make elections harder, and not help commits.
            members
                .extend(nodes.map(|it| it.id).filter(|&id| self.shard.is_up_to_date(id, boot_ms)));
            members.retain(|id| !self.run.released.contains_key(id));
        }
        Quorum::new(members, self.replicas_to_ack())
    }

    /// Whether a node is in another shard now.
    fn has_left(&self, node: NodeId) -> bool {
        let has_left =
            |node: &Node| node.shard != self.me().shard && node.program != Program::Unknown;
        self.nodes.find(&node).is_some_and(|index| has_left(&self.nodes[index]))
    }

    /// Returns what this node should stand for now, without an operator.
    pub(super) fn poll_pacemaker(&mut self, env: Env) -> Option<Demand<NodeId>> {
        if !self.has_members() && (self.settings.replicas_to_ack == 0 || self.me().is_replica()) {
            self.pacemaker.rest();
            return None;
        }
        let (wanted, timing) = (self.wanted_quorum(env.boot_ms), self.timing());
        let primary = self.me().replica_of.map(|primary| &self.nodes[primary]);
        // The first members include replicas that still wait for their first snapshot.
        let has_mark = self.shard.position().is_some_and(|position| position.term.is_some());
        let has_copy = has_mark || env.copied.age_ms.is_some();
        let may_stand = |id: NodeId| {
            let node = self.nodes.find(&id).map(|index| &self.nodes[index]);
            node.is_some_and(|node| node.is_primary() || !node.is(NodeFlags::NOFAILOVER))
        };
        // As in Redis, a node whose address another node has taken is never marked as failing.
        let is_heard = self.hears_primary(env.boot_ms);
        let is_gone = |node: &Node| node.has_failed() || node.is(NodeFlags::NOADDR) && !is_heard;
        let mut pacemaker = std::mem::take(&mut self.pacemaker);
        let outlook = Outlook {
            has_primary_failed: primary.is_some_and(is_gone) && has_copy,
            may_be_replaced: self.may_be_replaced(self.myself),
            reaches_voters: self.reaches_voters(),
            may_stand: &may_stand,
            has_left: &|id| self.has_left(id),
            wanted: &wanted,
            timing,
            now_ms: env.boot_ms,
        };
        let demand = pacemaker.poll_election(&self.shard, &outlook);
        let obstacles = pacemaker.obstacles(&self.shard, &outlook, QUIET_MS);
        self.pacemaker = pacemaker;
        if !obstacles.is_empty() && self.is_warning_due(env.now_ms) {
            log::warn!(
                "The shard waits for an election, because the members {obstacles:?} do not answer \
                 or have more data (min-replicas-to-ack). Start them. Send CLUSTER FORGET for a \
                 member that is gone for good. CLUSTER FAILOVER FORCE makes this node the primary \
                 at once, and may lose acknowledged writes."
            );
        }
        demand
    }
}
