//! The cluster's work in each event-loop iteration and in the cron, and its outgoing packets.
//!
//! Handlers of packets and commands mostly just set [`Todo`] flags. [`Cluster::before_sleep`] does
//! that work once per iteration, and [`Cluster::take_actions`] then hands the resulting packets and
//! saves to the event loop.

use base::io::clock::ClockSkew;
use consensus::shard::Term;

use super::peers::PacketTemplate;
use crate::protocol::leaders::{HeldMessage, Vote};
use crate::protocol::peers::OutgoingPacket;
use crate::protocol::shared::{ItemContext, WRITER_SLOT};
use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{HeaderExtra, MessageFlags, PacketBody, PacketHeader};
use crate::protocol::{
    AutopilotNotice, ChangeCount, Cluster, ClusterAction, ClusterState, Electorate, Env,
    HealthFacts, LinkId, MessageSender, NodeAddress, NodeFlags, NodeId, NodeIndex,
    ReplicationProgress, SaveUrgency, Todo, WriteProgress,
};

impl Cluster {
    /// Call this at the start of each event-loop iteration, before executing requests.
    #[inline]
    pub fn wake(&mut self, now_ms: u64) {
        self.role.note_wake(now_ms);
        self.routing.wake(now_ms, &self.peers.nodes, &self.settings);
        let knows_owners = self.routing.size() > 0;
        self.shared.wake(knows_owners, self.settings.node_timeout_ms, &self.peers, now_ms);
    }

    /// Call this if the timer clock may have stood still, as in a paused virtual machine. A primary
    /// then serves only after its members have granted a new lease.
    pub fn distrust_lease(&mut self) {
        self.role.distrust_lease(&mut self.out);
    }

    /// Sets the offset between wall-clock time and the timer clock.
    #[inline]
    pub fn set_clock_skew(&mut self, skew: ClockSkew) {
        self.peers.nodes.skew = skew;
    }

    /// Converts a reading of the timer clock to wall-clock time.
    pub fn unix_ms(&self, timer_ms: u64) -> u64 {
        self.peers.nodes.skew.to_unix_ms(timer_ms)
    }

    fn poll_shared(&mut self, now_ms: u64) {
        let cx = ItemContext {
            routing: &self.routing,
            shard: self.role.shard(),
            writer: self.slots().owner(WRITER_SLOT),
            node_timeout_ms: self.settings.node_timeout_ms,
            now_ms,
        };
        self.shared.poll(&mut self.peers, cx);
    }

    /// Runs the periodic work. Call this every 100 milliseconds (Redis: clusterCron).
    pub fn cron(&mut self, env: Env) {
        self.update_offset(env);
        let has_new_suspect =
            self.with_peers(|peers, cx| peers.tick(env.now_ms, env.copied.is_loading, cx));
        if let Some(orphan) = self.with_role(|role, cx| role.orphan_to_join(env.now_ms, cx)) {
            self.become_replica_of(orphan);
        }

        self.slots_cron(env);
        self.with_in_flight(|in_flight, cx| in_flight.cron(env, cx));
        self.ask_for_libraries(env);
        self.shared.cron(&mut self.peers, env.now_ms);
        if self.routing.size() > 0 {
            let electorate = Electorate::new(&self.peers.nodes, &self.routing, self.role.shard());
            self.shared.compare_with_voters(&electorate, &self.peers.nodes);
        }

        self.leaders.share_records(&mut self.rng, &mut self.peers);
        self.with_role(|role, cx| role.on_tick(env.now_ms, cx));
        if has_new_suspect || self.routing.state() == ClusterState::Fail {
            self.update_state(env.now_ms);
        }
    }

    /// Performs the work deferred during this iteration (Redis: clusterBeforeSleep). If nodes.conf
    /// must be saved, the save precedes all queued packets.
    pub fn before_sleep(&mut self, env: Env) {
        let should_check =
            cfg!(debug_assertions) && (self.wants_save() || self.out.todo.contains(Todo::SLOTS));

        if self.out.todo.contains(Todo::POSTPONED) {
            self.out.todo.remove(Todo::POSTPONED);
            if let Some(term) = self.role.take_successor() {
                self.on_term(self.me().shard, term, env);
            }
            for (link, packet) in self.peers.take_postponed() {
                self.receive(link, &packet, env);
            }
        }

        self.update_offset(env);
        self.log_left_shard(env);
        if self.out.todo.contains(Todo::UPDATE_STATE) {
            self.update_state(env.now_ms);
        }

        // A node must not win an election while loading, because it would then rewrite its data
        // files from an incomplete keyspace.
        if self.out.todo.contains(Todo::FAILOVER)
            && self.ownership.is_loaded
            && let Some(term) = self.with_role(|role, cx| role.continue_failover(env, cx))
        {
            self.assume_leadership(term, env);
        }

        if self.out.todo.contains(Todo::SHARD) {
            self.adopt_term();
            self.with_role(|role, cx| role.poll_shard(env, cx));
        }
        self.with_role(|role, cx| role.note_shard_change(cx));
        self.with_in_flight(|in_flight, cx| in_flight.poll(env, cx));
        self.with_role(|role, cx| role.follow_primary(cx));

        if self.out.todo.intersects(Todo::SLOTS | Todo::LEADERS) {
            self.poll_slots(env);
        }

        if self.out.todo.contains(Todo::ANNOUNCE) {
            self.broadcast_pong(env.now_ms);
        }
        if self.out.todo.contains(Todo::GREET_PRIMARY) {
            self.out.todo.remove(Todo::GREET_PRIMARY);
            if let Some(primary) = self.nodes().my_primary().map(|primary| primary.id) {
                self.peers.pong(&primary, env.now_ms);
            }
        }

        if self.out.todo.contains(Todo::UPDATE_STATE) {
            self.update_state(env.now_ms);
        }
        if self.shared.is_due() {
            self.poll_shared(env.now_ms);
        }

        if should_check {
            self.check();
        }
        self.store.poll(self.change_count(), env.now_ms, &mut self.out);
        self.role.note_sleep(env.now_ms);
    }

    /// Updates this node's replication offset, which is in the header of its packets.
    pub(super) fn update_offset(&mut self, env: Env) {
        self.with_role(|role, cx| role.update_position(env.copied, cx));
        let me = self.peers.nodes.me_mut();
        me.replication_offset = env.copied.offset;
        me.replication_offset_ms = env.now_ms;
    }

    /// Recomputes whether the cluster is up (Redis: clusterUpdateState).
    pub(super) fn update_state(&mut self, now_ms: u64) {
        self.refresh_leaders();
        self.out.todo.remove(Todo::UPDATE_STATE);
        self.routing.update(now_ms, &self.peers, &self.role, &self.settings);
    }

    /// Schedules work for [`Cluster::before_sleep`].
    pub(super) fn mark(&mut self, todo: Todo) {
        self.out.mark(todo);
    }

    /// Whether work is pending, in which case the event loop must not block.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.out.todo.intersects(Todo::SHARD | Todo::SLOTS | Todo::ANNOUNCE) || self.shared.is_due()
    }

    /// A counter that changes whenever requests blocked on this shard should be retried.
    pub fn progress(&self) -> u64 {
        self.peers.ticks() + self.entries.taken() + self.slot_states.version()
    }

    // ---- log progress

    /// Advances the commit point, the log offset up to which enough nodes have stored the writes.
    /// `own` is the offset up to which this node has stored the log as durably as its settings
    /// require. `replicas` yields each replica's ID, term and corresponding offset.
    pub fn advance_commit_point(
        &mut self,
        own: u64,
        replicas: impl Iterator<Item = (NodeId, Term<NodeId>, u64)>,
        copied: ReplicationProgress,
    ) {
        self.with_role(|role, cx| role.commit(own, replicas, copied, cx));
    }

    /// Propagates the commit point among the members at the end of an iteration. On a replica,
    /// `awaited` is the offset whose commit readers are waiting for.
    pub fn exchange_commit_point(&mut self, awaited: Option<u64>, env: Env) {
        self.with_role(|role, cx| role.exchange_commit_point(awaited, env, cx));
    }

    /// Reports whether writes can commit, so that a stalled primary is replaced. Call this at least
    /// ten times a second, also during a busy script.
    pub fn note_writes(&mut self, writes: WriteProgress, env: Env) {
        self.with_role(|role, cx| role.note_writes(writes, env, cx));
    }

    /// Reports the state of the disk and of replication. Call this before each [`Cluster::cron`].
    pub fn note_health(&mut self, facts: HealthFacts, env: Env) {
        self.with_role(|role, cx| role.watch_health(facts, env, cx));
    }

    /// Handles the result of [`ClusterAction::ProbePort`].
    pub fn note_port_probed(&mut self, node: NodeId, is_open: bool, now_ms: u64) {
        if let Some(index) = self.nodes().find_other(&node) {
            self.peers.on_port_probed(index, is_open, now_ms);
            self.with_role(|role, cx| role.on_port_probed(index, now_ms, cx));
        }
    }

    /// Reports whether this primary has writes that replicas have yet to acknowledge. Call this
    /// before the end of each iteration.
    #[inline]
    pub fn note_uncommitted_writes(&mut self, is_waiting: bool) {
        self.role.note_uncommitted_writes(is_waiting, &mut self.out);
    }

    // ---- actions and packets

    /// Removes and returns the queued actions, in order.
    pub fn take_actions(&mut self) -> Vec<ClusterAction> {
        let mut actions = std::mem::take(&mut self.out.actions);
        if self.peers.has_actions() {
            let header = self.header();
            let template = PacketTemplate {
                hold_after_ms: self.hold_after_ms(&header),
                header,
                map_digest: self.slot_states.map_digest(),
                shared_digest: self.shared.digest(),
                slots: self.routing.slots(),
                gossip_percent: self.settings.gossip_percent,
            };
            self.peers.take_actions(&template, &mut actions);
        }
        actions
    }

    /// Heartbeats to a Redis or Valkey node are held back while this node's slot claim is only
    /// partial, but not for so long that this node would be marked as failing. Nothing can commit
    /// during a busy script, so heartbeats are not held then.
    fn hold_after_ms(&self, header: &PacketHeader) -> Option<u64> {
        let is_busy = self.out.todo.contains(Todo::POSTPONED);
        if is_busy || !self.redis_rules().is_partial_claim(&header.slots) {
            return None;
        }
        Some(self.routing.awake_ms().saturating_sub(self.settings.node_timeout_ms / 4))
    }

    /// The header of every packet from this node (Redis: clusterBuildMessageHdr).
    pub fn header(&self) -> PacketHeader {
        let me = self.me();
        let primary = if me.is_replica() { me.replica_of } else { None };
        let source = primary.unwrap_or(self.myself());
        let address = NodeAddress {
            ip: self.settings.announce_ip.clone().unwrap_or_default(),
            port: self.settings.port,
            tls_port: self.settings.tls_port,
            bus_port: self.settings.bus_port,
        };

        PacketHeader {
            sender: me.id,
            current_epoch: self.leaders.current_epoch(),
            config_epoch: self.peers.nodes[source].config_epoch,
            offset: self.role.offset_for_successor().unwrap_or(me.replication_offset),
            slots: self.redis_rules().claimed_slots(source),
            replica_of: primary.map(|primary| self.peers.nodes[primary].id),
            address,
            flags: me.flags & NodeFlags::ON_BUS,
            state_ok: self.routing.state() == ClusterState::Ok,
            message_flags: self.role.message_flags(),
            extra: Some(HeaderExtra {
                term_epoch: self.leaders.term_epoch_of(source, &self.peers.nodes),
                has_members: self.role.has_members(),
                cluster: self.peers.cluster_id(),
                deployment: self.settings.deployment,
                run: self.peers.run_number(),
                is_at_first_place: me.is_at_first_place,
                stall: me.stall,
                impairment: me.impairment,
            }),
        }
    }

    /// Announces a change in this node's state to all nodes.
    pub fn broadcast_pong(&mut self, now_ms: u64) {
        self.refresh_leaders();
        self.out.todo.remove(Todo::ANNOUNCE);
        self.peers.broadcast_pong(now_ms);
    }

    /// Sends a message to all nodes, or only to the nodes of this shard if it is `sharded` (Redis:
    /// clusterPropagatePublish). The message is encoded once for all receivers.
    pub fn publish(&mut self, sharded: bool, channel: &[u8], message: &[u8]) {
        // In proxy mode, a shard channel's messages can also be published outside of its shard.
        let owner = self.slots().owner(base::slots::Slot::of_key(channel)).unwrap_or(self.myself());
        let shards = [self.me().shard, self.nodes()[owner].shard];

        let body = PacketBody::Publish { sharded, channel, message };
        let links = self.peers.links_to(|node| !sharded || shards.contains(&node.shard));
        if !links.is_empty() {
            self.peers.send_now(links, &self.header(), &body);
        }
    }

    // ---- autopilot packets, which the cluster transports without parsing

    /// Sends a message to each node of `to` that has a link. This node may be among them.
    pub fn send_autopilot_message(&mut self, to: &[NodeId], text: &[u8]) {
        let header = self.header();
        let signed = self.peers.signing.sign(header.sender, text.to_vec());
        if to.contains(&header.sender) {
            self.out.notify(AutopilotNotice::Message(MessageSender::of(&header), text.into()));
        }

        let link_to = |id| self.peers.link_for_messages(self.nodes().find(id)?);
        let links = to.iter().filter_map(link_to).collect();
        self.peers.send_now(links, &header, &PacketBody::Autopilot(&signed));
    }

    /// Sends the message in which this node describes itself to a seed, or answers such a message.
    pub fn send_greeting(&mut self, link: LinkId, text: &[u8]) {
        self.peers.send_now(vec![link], &self.header(), &PacketBody::Greeting(text));
    }

    /// Pings a node, unless a ping is already outstanding.
    pub(crate) fn ping(&mut self, node: NodeIndex, now_ms: u64) {
        self.peers.ping(node, now_ms);
    }

    /// Sends a heartbeat to a node, if that node is known and has a link.
    pub(crate) fn pong(&mut self, id: &NodeId, now_ms: u64) {
        self.peers.pong(id, now_ms);
    }

    /// Whether events are waiting for the autopilot.
    #[inline]
    pub fn has_notices(&self) -> bool {
        self.out.has_notices()
    }

    /// Removes and returns the events for the autopilot, in order.
    pub(crate) fn take_notices(&mut self) -> Vec<AutopilotNotice> {
        self.out.take_notices()
    }

    /// Whether a repeating warning may be logged now. All such warnings share one rate limit.
    pub(crate) fn is_warning_due(&mut self, now_ms: u64) -> bool {
        self.out.is_warning_due(now_ms)
    }

    // ---- nodes.conf

    /// Requests a save although nothing has changed, for example because the file has moved.
    pub fn request_save(&mut self, urgency: SaveUrgency) {
        self.store.request_save(urgency);
    }

    /// Saves the state of the autopilot in nodes.conf after this iteration, if it has changed.
    pub(crate) fn set_autopilot_state(&mut self, state: String) {
        self.store.set_autopilot_state(state);
    }

    /// Whether nodes.conf is out of date, in which case [`Cluster::before_sleep`] must run before
    /// any reply is sent.
    #[inline]
    pub fn wants_save(&self) -> bool {
        self.store.is_behind(self.change_count())
    }

    /// The sum of the change counters of all components that persist state in nodes.conf.
    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.peers.change_count()
            + self.leaders.change_count()
            + self.role.change_count()
            + self.slot_states.change_count
            + self.store.change_count()
    }

    /// Call this right after the text of [`Cluster::to_nodes_conf`] has reached the disk.
    pub fn note_synced(&mut self) {
        self.store.on_synced(&mut self.out);
        if self.with_role(|role, cx| role.on_synced(cx)) {
            // An election winner has just finished recovering. The next request must find the
            // cluster up.
            self.update_state(self.routing.awake_ms());
        }
    }

    /// Handles the result of a save. If it succeeded, this sends the votes that were waiting for
    /// it; otherwise it drops them.
    pub fn note_saved(&mut self, ok: bool, now_ms: u64) {
        for held in self.store.on_saved(ok, now_ms) {
            match held {
                HeldMessage::Vote(vote) => self.send_vote(vote),
                HeldMessage::VoteOfMembers(shard, vote) => {
                    self.with_leaders(|leaders, cx| leaders.ask_to_save(shard, vote, cx))
                }
                HeldMessage::Receipt { primary, term } => {
                    if let Some(primary) = self.nodes().find(&primary) {
                        self.peers.send_message(primary, &BusMessage::VoteSaved { term });
                    }
                }
            }
        }
    }

    /// Sends a vote (Redis: clusterSendFailoverAuth). The vote names the epoch of the request, even
    /// if this node knows a later epoch by now.
    pub(super) fn send_vote(&mut self, Vote { candidate, epoch, known }: Vote) {
        let Some(index) = self.peers.nodes.find(&candidate) else { return };
        let digest = self.slot_states.map_digest();
        let node = &self.peers.nodes[index];

        // The winner must learn the memberships and slot moves that its voters know about.
        let mut updates = Vec::new();
        if !node.ignores_messages() {
            updates.extend(self.leaders.records_message(&known));
            if node.map_digest != Some(digest) {
                updates.push(self.slot_states.map_message(false, &self.leaders, self.nodes()));
            }
        }

        // The link to a candidate that has just restarted may not be open yet.
        let is_open = |link: &_| self.peers.links().get(*link).is_some_and(|link| link.connected);
        let link = if updates.is_empty() {
            node.link.filter(is_open).or(node.inbound)
        } else {
            self.peers.link_for_messages(index)
        };
        let Some(link) = link else { return };

        // The updates and the vote share one link, so the vote cannot arrive without them.
        for message in &updates {
            self.peers.send([link], self.peers.packet_of(message));
        }
        let vote =
            OutgoingPacket::from(PacketBody::AuthAck).in_election(epoch, MessageFlags::empty());
        self.peers.send([link], vote);
    }
}
