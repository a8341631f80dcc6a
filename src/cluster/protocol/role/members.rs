//! This node as a member of its shard. [`Members`] decides which members the shard should have.
//! [`Role`] gives the shard protocol (`consensus::shard`) its events, and sends its statuses.

use std::collections::BTreeSet;

use consensus::shard::{Acks, Claim, Demand, LEASE_MS_MAX, Outlook, Quorum, Status, Term};

use super::{Context, Kind};
use crate::protocol::leaders::Known;
use crate::protocol::wire::message::Message;
use crate::protocol::{
    Action, Copied, Env, Epoch, Leaders, Node, NodeFlags, NodeId, NodeIndex, Nodes, Outbox, Role,
    Routing, Settings, State, Todo,
};

/// A replica repeats its question for the commit point after this time.
const ASK_AGAIN_MS: u64 = 200;

/// After this time without a primary, a member logs what the election waits for.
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

/// The members of this node's shard, as this node sees them at one moment.
#[derive(Clone, Copy)]
pub struct Members<'a> {
    pub settings: &'a Settings,
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub role: &'a Role,
}

impl Members<'_> {
    /// Whether the shard protocol decides what this node may show, and when it may take over. A new
    /// replica does not know the members yet, but its primary says whether there are any.
    #[inline]
    pub fn is_governed(&self) -> bool {
        let expects_members = |primary: &Node| {
            primary.reports_members().unwrap_or(self.settings.replicas_to_ack.is_on())
        };
        self.role.has_members()
            || self.role.shard.members().version.is_none()
                && self.nodes.my_primary().is_some_and(expects_members)
    }

    /// Whether this replica may confirm writes to its primary.
    pub fn may_confirm(&self) -> bool {
        !self.is_governed() || self.role.shard.may_confirm()
    }

    /// Whether the primary keeps telling this replica the commit point.
    pub fn hears_primary(&self, now_ms: u64) -> bool {
        self.role.pacemaker.hears_primary(&self.role.shard, self.settings.timing(), now_ms)
    }

    /// The term that a replica names when it asks for the log. The primary refuses all other terms.
    pub fn followed_term(&self) -> Option<Term<NodeId>> {
        let term = self.role.shard.term()?;
        self.is_governed().then_some(term)
    }

    /// Whether the acknowledgements of a node count for `min-replicas-to-ack`. Other nodes cannot
    /// take over. A primary that has just become a replica still counts those of its shard.
    pub fn confirms_writes(&self, node: NodeIndex) -> bool {
        let (me, node) = (self.nodes.me(), &self.nodes[node]);
        node.replica_of == Some(self.nodes.myself()) || me.is_replica() && node.shard == me.shard
    }

    /// The `min-replicas-to-ack` of this shard. The directive of the primary raises it. Only CONFIG
    /// SET lowers it, so no failover and no restart weakens the guarantee.
    pub fn acks(&self) -> Acks {
        let own = self.settings.replicas_to_ack;
        if self.role.allowed_acks == Some(own) {
            return own;
        }
        own.union(self.role.shard.members().current.wanted)
    }

    /// N: the number of replicas that a commit needs in this shard.
    pub fn replicas_to_ack(&self) -> usize {
        self.acks().for_members(self.role.shard.members().current.members.len())
    }

    /// Whether the members are too few for `min-replicas-to-ack`, and more can still come.
    pub fn lacks_members(&self) -> bool {
        let acks = self.role.shard.members().current.acks;
        acks < self.replicas_to_ack() && self.foreign_member().is_none() && !self.is_spare()
    }

    /// Whether this node is a spare without members and imports. A spare commits alone, so that
    /// `redis-cli --cluster add-node` can load the function libraries.
    pub fn is_spare(&self) -> bool {
        !self.role.has_members()
            && self.routing.slots().importing().len() == 0
            && self.nodes.me().is_primary()
            && !self.routing.has_slots(self.nodes)
            && self.nodes.replicas_of(self.nodes.myself()).next().is_none()
    }

    /// Why an acknowledged write may be lost. `None` if `min-replicas-to-ack` fully protects
    /// writes.
    pub fn gap(&self) -> Option<Gap> {
        let votes = |&(index, node): &(NodeIndex, &Node)| {
            node.ignores_messages() && node.is_primary() && self.routing.owns_slots(index)
        };
        let voter = || self.nodes.iter().find(votes).map(|(_, node)| Gap::ForeignVoter(node.id));
        let is_empty = self.role.shard.members().current.is_empty();
        self.foreign_member()
            .map(Gap::ForeignMember)
            .or(is_empty.then_some(Gap::NoMembers))
            .or((!self.settings.replica_keeps_data).then_some(Gap::RestartWins))
            .or_else(voter)
    }

    fn foreign_member(&self) -> Option<NodeId> {
        let is_foreign = |node: &&Node| node.ignores_messages();
        self.shard_nodes().map(|index| &self.nodes[index]).find(is_foreign).map(|node| node.id)
    }

    /// The other nodes of this node's shard.
    fn shard_nodes(&self) -> impl Iterator<Item = NodeIndex> + '_ {
        let (shard, primary) = (self.nodes.me().shard, self.nodes.primary_of(self.nodes.myself()));
        let belongs = move |&(index, node): &(NodeIndex, &Node)| {
            let has_own_slots = Some(index) != primary && self.routing.owns_slots(index);
            node.shard == shard
                && index != self.nodes.myself()
                && !node.in_handshake()
                && !has_own_slots
        };
        self.nodes.iter().filter(belongs).map(|(index, _)| index)
    }

    /// Whether the shard of `node` has members. If `node` is silent, the answer errs toward yes.
    pub fn may_have_members(&self, node: &Node) -> bool {
        let is_expected = || {
            let record = self.leaders.records().get(&node.shard);
            self.settings.replicas_to_ack.is_on()
                || record.is_some_and(|it| !it.voter.lists.is_empty())
        };
        match node.reports_members() {
            _ if node.is(NodeFlags::MYSELF) => self.role.has_members(),
            _ if node.ignores_messages() => false,
            Some(has_members) => has_members || node.is(NodeFlags::FAILING) && is_expected(),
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
            // Replicas get some time to refuse a primary that has lost its data in a restart.
            let working: Vec<&Node> = nodes.filter(|node| !node.is(NodeFlags::FAILING)).collect();
            let is_known = |node: &&Node| node.is_heard() && self.routing.state() == State::Ok;
            // An empty node may become a replica, which is simpler without a term of its own.
            let is_unused = working.is_empty() && !self.routing.has_slots(self.nodes);
            if is_unused || !working.iter().all(is_known) {
                return Quorum::default();
            }
            members.extend(working.iter().map(|node| node.id));
        } else {
            let stays = |id: &&NodeId| !departed.contains(id) && !self.has_left(**id);
            members.extend(current.members.iter().filter(stays));
            // A node that still copies the data would make elections harder, and not help commits.
            let is_up_to_date = |&id: &NodeId| self.role.shard.is_up_to_date(id, now_ms);
            members.extend(nodes.map(|it| it.id).filter(is_up_to_date));
            members.retain(|id| !self.role.is_released(id));
        }
        Quorum::new(members, self.acks())
    }

    /// Whether a node is in another shard now.
    pub fn has_left(&self, node: NodeId) -> bool {
        let has_left = |node: &Node| node.shard != self.nodes.me().shard && node.is_heard();
        self.nodes.with_id(&node).is_some_and(has_left)
    }
}

fn log_members(quorum @ Quorum { members, acks, .. }: &Quorum<NodeId>) {
    log::info!("The shard has new members: {members:?}. Replicas for a commit: {acks}.");
    let best = Quorum::new(members.clone(), Acks::MAJORITY);
    if quorum.spare_members() < best.spare_members() {
        log::warn!(
            "With min-replicas-to-ack {acks}, these {} members survive the loss of {}. With \
             min-replicas-to-ack majority ({}), they would survive the loss of {}.",
            members.len(),
            quorum.spare_members(),
            best.acks,
            best.spare_members()
        );
    }
}

impl Role {
    // ---- events

    /// Call this after CONFIG SET `min-replicas-to-ack`. On a primary, the new value may lower N.
    pub fn allow_fewer_acks(&mut self, cx: &mut Context) {
        self.allowed_acks = Some(cx.settings.replicas_to_ack);
        self.end_allowance();
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// Ends the permission to lower N when N is lowered, or when this node is a replica.
    fn end_allowance(&mut self) {
        let present = self.shard.members().current.wanted;
        let is_met = self.allowed_acks.is_some_and(|allowed| allowed.union(present) == allowed);
        if is_met || matches!(self.kind, Kind::Replica { .. }) {
            self.allowed_acks = None;
        }
    }

    /// Makes this primary leave `replica` out of its members for `ms` milliseconds, if enough
    /// other replicas are up to date.
    pub(crate) fn release_member(
        &mut self,
        replica: NodeId,
        ms: u64,
        now_ms: u64,
        cx: &mut Context,
    ) {
        let members = self.shard.members().current.members.iter();
        let staying = members.filter(|&member| *member != replica && !self.is_released(member));
        let confirms = |&&id: &&NodeId| id != cx.me().id && self.shard.is_up_to_date(id, now_ms);
        let needed = self.members(cx).acks().for_members(staying.clone().count());
        if staying.filter(confirms).count() >= needed
            && self.leads()
            && let Kind::Primary(primary) = &mut self.kind
        {
            primary.released.insert(replica, now_ms + ms);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    /// Gives the shard protocol the position of the log.
    pub(crate) fn update_position(&mut self, copied: Copied, cx: &Context) {
        let mut position = cx.entries.position_at(copied.log_end, &cx.peers.nodes);
        // Without members, a replica may take over during a load, as in Redis.
        if position.is_none() && !self.has_members() {
            position = cx.entries.position_at(Some(0), &cx.peers.nodes);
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
        cx: &Context,
    ) {
        self.update_position(copied, cx);
        if self.shard.is_primary()
            && let Some(term) = self.shard.term()
        {
            let me = (cx.me().id, term, own);
            for (node, term, offset) in replicas.chain([me]) {
                self.shard.on_confirmed(node, term, offset);
            }
        }
    }

    /// Call this at the end of a turn. Readers of a replica wait for the commit of `awaited`.
    pub fn exchange_commit_point(&mut self, awaited: Option<u64>, env: Env, cx: &mut Context) {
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

    pub(crate) fn on_status(
        &mut self,
        from: NodeIndex,
        mut status: Status<NodeId>,
        awaited: Option<u64>,
        now_ms: u64,
        cx: &mut Context,
    ) {
        let (id, shard) = (cx.peers.nodes[from].id, cx.me().shard);
        if cx.peers.nodes.set_shard(from, shard) {
            cx.out.mark(Todo::LEADERS);
        }
        let epoch = status.promised.map_or(0, |term| term.epoch);
        cx.leaders.note_epoch(Epoch(epoch));
        if let Some(grant) = &mut status.grant {
            // No correct member grants a longer lease, because this node never asks for one.
            grant.primary_until_ms = grant.primary_until_ms.min(now_ms + LEASE_MS_MAX);
        }
        self.shard.on_status(id, &status, now_ms);
        self.pacemaker.on_status(id, status, awaited, now_ms);
        cx.out.mark(Todo::SHARD | Todo::FAILOVER);
    }

    /// Call this when the node `to` has asked for this node's status.
    pub(crate) fn request_reply(&mut self, to: NodeId) {
        self.pacemaker.request_reply(to);
    }

    /// Tells a candidate that this node is not in the candidate's shard, so that it does not wait.
    pub(crate) fn answer_as_stranger(
        &mut self,
        to: NodeIndex,
        status: &Status<NodeId>,
        cx: &mut Context,
    ) {
        if let (Claim::Candidate, Some(term)) = (status.role, status.promised) {
            // The epoch is saved first, because this node may return to that shard.
            cx.leaders.save_epoch(Epoch(term.epoch));
            cx.peers.send_message(to, &Message::Stranger { term });
        }
    }

    pub(crate) fn on_stranger(&mut self, node: NodeId, term: Term<NodeId>, out: &mut Outbox) {
        self.shard.on_stranger(node, term);
        out.mark(Todo::FAILOVER);
    }

    /// Forgets a member that is not in the table of nodes. The member may have failed before this
    /// node joined. Returns whether elections have waited for that member.
    pub(crate) fn forget_unknown_member(
        &mut self,
        id: NodeId,
        seconds: u64,
        now_ms: u64,
        cx: &mut Context,
    ) -> bool {
        let saved = self.shard.saved();
        let is_awaited = saved.lists.contains(id) && !saved.departed.contains(&id);
        if is_awaited {
            cx.peers.forbid(id, seconds, now_ms, cx.settings);
            self.shard.on_departure(id);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
        is_awaited
    }

    /// CLUSTER FORGET for this replica's failed primary. Elections stop waiting for the primary,
    /// which stays in the table until it has a successor. Returns false if the primary works, or if
    /// the shard has no members.
    pub(crate) fn give_up_failed_primary(&mut self, primary: NodeIndex, cx: &mut Context) -> bool {
        let node = &cx.peers.nodes[primary];
        let is_gone = self.has_members() && node.is(NodeFlags::FAIL | NodeFlags::NOADDR);
        if is_gone {
            self.shard.on_departure(node.id);
            cx.out.mark(Todo::SHARD | Todo::FAILOVER);
        }
        is_gone
    }

    // ---- work

    /// Does the work of [`Todo::SHARD`].
    pub(crate) fn poll_shard(&mut self, env: Env, cx: &mut Context) {
        cx.out.todo.remove(Todo::SHARD);
        let follows_other = cx.peers.nodes.my_primary().is_some_and(Node::ignores_messages);
        // Without members, the table of nodes names the primary, and the protocol follows.
        let has_other_role =
            cx.me().is_primary() != self.shard.is_primary() && !self.shard.is_candidate();
        if self.has_members() && follows_other {
            let next = self.shard.saved().for_next_shard(cx.me().id, cx.leaders.current_epoch().0);
            self.restart_protocol(next, cx);
        } else if !self.has_members() && has_other_role {
            self.reload_protocol(cx);
        }
        self.update_position(env.copied, cx);
        self.end_allowance();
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

    /// Finds the members that will never promise again. Such a member is foreign now, or has
    /// returned with an empty volume and a new ID.
    fn note_departures(&mut self, cx: &Context) {
        let is_gone = |node: &&Node| node.ignores_messages() || node.replaced_by.is_some();
        let members = self.members(cx);
        let gone = members.shard_nodes().map(|index| &cx.peers.nodes[index]).filter(is_gone);
        for id in gone.map(|node| node.id).collect::<Vec<_>>() {
            self.shard.on_departure(id);
        }
    }

    /// Tells the event loop and the server log what has changed since the last call.
    fn announce_changes(&mut self, env: Env, cx: &mut Context) {
        let gates = (self.members(cx).is_governed(), self.leads());
        if std::mem::replace(&mut self.announced.gates, gates) != gates {
            cx.out.actions.push(Action::UpdateGates);
            cx.out.mark(Todo::SLOTS);
            let (acks, own) = (self.members(cx).acks(), cx.settings.replicas_to_ack);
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
            // Replicas learn from the header whether their primary has members.
            let myself = cx.myself();
            cx.peers.inform_replicas(myself, env.now_ms);
        }
        let gap =
            (self.members(cx).replicas_to_ack() > 0).then(|| self.members(cx).gap()).flatten();
        if std::mem::replace(&mut self.announced.gap, gap) != gap
            && let Some(Gap::ForeignMember(id) | Gap::ForeignVoter(id)) = gap
        {
            log::warn!(
                "A failover can lose acknowledged writes despite min-replicas-to-ack, because \
                 node {id} runs another program or an older version."
            );
        }
    }

    pub(super) fn send_statuses(&mut self, now_ms: u64, cx: &mut Context) {
        let timing = self.stalls.timing(now_ms, cx.settings);
        // A member that has restarted must not grant less than this primary already relies on.
        self.lease_end_ms = self.lease_end_ms.max(now_ms.saturating_add(timing.lease_ms));
        let lease_ms = self.lease_end_ms - now_ms;
        let Some(status) = self.shard.status(now_ms, lease_ms) else { return };
        let lists = &self.shard.saved().lists;
        let members = lists.electing().flat_map(|quorum| &quorum.members);
        let mut peers: BTreeSet<NodeIndex> =
            members.filter_map(|id| cx.peers.nodes.find(id)).collect();
        if self.has_members() || lists.members.version.is_some() {
            peers.extend(self.members(cx).shard_nodes());
        }
        peers.extend(self.pacemaker.askers().filter_map(|id| cx.peers.nodes.find(&id)));
        let (shard, awaited) = (cx.me().shard, self.awaited.map(|(offset, _)| offset));
        for peer in peers {
            let id = cx.peers.nodes[peer].id;
            if cx.peers.takes_messages(peer)
                && let Some(wants_reply) = self.pacemaker.poll_transmit(id, &status, timing, now_ms)
            {
                // Rule 4 of `leaders/records.rs`.
                if !self.pacemaker.has_named(id, &status.members.current)
                    && let Some(records) = cx.leaders.records_message(&Known::default())
                {
                    cx.peers.send_message(peer, &records);
                }
                let message =
                    Message::Status { shard, status: status.clone(), wants_reply, awaited };
                cx.peers.send_message(peer, &message);
            }
        }
    }

    /// The demand with which this node should stand now, unless an operator decides.
    pub(super) fn poll_pacemaker(&mut self, env: Env, cx: &mut Context) -> Option<Demand<NodeId>> {
        if !self.has_members() && (!cx.settings.replicas_to_ack.is_on() || cx.me().is_replica()) {
            self.pacemaker.rest();
            return None;
        }
        let wanted = self.members(cx).wanted_quorum(env.now_ms);
        let primary = cx.peers.nodes.my_primary();
        // The first members include replicas that still wait for their first snapshot.
        let has_mark = self.shard.position().is_some_and(|position| position.term.is_some());
        let has_copy = has_mark || env.copied.age_ms.is_some();
        let may_stand = |id: NodeId| {
            let node = cx.peers.nodes.with_id(&id);
            node.is_some_and(|node| node.is_primary() || !node.is(NodeFlags::NOFAILOVER))
        };
        // A primary whose address another node has taken may not be marked as failed yet.
        let is_heard = self.members(cx).hears_primary(env.now_ms);
        let is_gone = |node: &Node| node.has_failed() || node.is(NodeFlags::NOADDR) && !is_heard;
        let has_primary_failed = match primary {
            Some(node) => (is_gone(node) || self.replaces_stalled(env.now_ms, cx)) && has_copy,
            None => cx.me().is_primary() && cx.me().stall.is_some(),
        };
        let mut pacemaker = std::mem::take(&mut self.pacemaker);
        let outlook = Outlook {
            has_primary_failed,
            may_be_replaced: cx.leaders.may_be_replaced(cx.myself(), &cx.peers.nodes),
            reaches_voters: self.electorate(cx).reaches_voters(),
            may_stand: &may_stand,
            has_left: &|id| self.members(cx).has_left(id),
            wanted: &wanted,
            timing: cx.settings.timing(),
            now_ms: env.now_ms,
        };
        let demand = pacemaker.poll_election(&self.shard, &outlook);
        let obstacles = pacemaker.obstacles(&self.shard, &outlook, QUIET_MS);
        self.pacemaker = pacemaker;
        if !obstacles.is_empty() && cx.out.is_warning_due(env.now_ms) {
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
