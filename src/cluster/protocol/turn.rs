//! The work of the cluster in each turn of the event loop, and ten times a second.

use base::io::clock::Skew;
use consensus::shard::Term;

use super::peers::Outline;
use crate::protocol::leaders::{Held, Vote};
use crate::protocol::peers::Outgoing;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::{Body, Extra, Header, MessageFlags};
use crate::protocol::{
    Action, Address, ChangeCount, Cluster, Copied, Electorate, Env, LinkId, NodeFlags, NodeId,
    NodeIndex, Notice, Sender, State, Todo, Urgency, Writes,
};

impl Cluster {
    /// Call this at the start of each turn, before requests run.
    #[inline]
    pub fn wake(&mut self, now_ms: u64) {
        self.routing.wake(now_ms, &self.peers.nodes, &self.settings);
    }

    /// Sets the difference between wall-clock time and the time of timers.
    #[inline]
    pub fn set_clock_skew(&mut self, skew: Skew) {
        self.peers.nodes.skew = skew;
    }

    /// Converts a time of a timer to the time of day.
    pub fn unix_ms(&self, timer_ms: u64) -> u64 {
        self.peers.nodes.skew.to_unix_ms(timer_ms)
    }

    /// Runs the periodic work. Call this every 100 milliseconds (Redis: clusterCron).
    pub fn cron(&mut self, env: Env) {
        self.update_offset(env);
        let has_new_suspect =
            self.with_peers(|it, cx| it.tick(env.now_ms, env.copied.is_loading, cx));
        if let Some(orphan) = self.with_role(|role, cx| role.orphan_to_join(env.now_ms, cx)) {
            self.become_replica_of(orphan);
        }
        self.slots_cron(env);
        self.with_leaving(|leaving, cx| leaving.cron(env, cx));
        self.ask_for_libraries(env);
        self.shared.cron(&mut self.peers, env.now_ms);
        if self.routing.size() > 0 {
            let electorate = Electorate::new(&self.peers.nodes, &self.routing, self.role.shard());
            self.shared.compare_with_voters(&electorate, &self.peers.nodes);
        }
        self.leaders.share_records(&mut self.rng, &mut self.peers);
        self.with_role(|role, cx| role.on_tick(env.now_ms, cx));
        if has_new_suspect || self.routing.state() == State::Fail {
            self.update_state(env.now_ms);
        }
    }

    /// Does the work that this turn's events requested (Redis: clusterBeforeSleep). A save is
    /// performed before all queued packets are sent.
    pub fn before_sleep(&mut self, env: Env) {
        let is_checked =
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
        // A node must not win while it loads. The winner would rewrite its data files from an
        // incomplete set of keys.
        if self.out.todo.contains(Todo::FAILOVER)
            && self.ownership.is_loaded
            && let Some(term) = self.with_role(|role, cx| role.continue_failover(env, cx))
        {
            self.take_office(term, env);
        }
        if self.out.todo.contains(Todo::SHARD) {
            self.adopt_term();
            self.with_role(|role, cx| role.poll_shard(env, cx));
        }
        self.with_role(|role, cx| role.note_shard_change(cx));
        self.with_leaving(|leaving, cx| leaving.poll(env, cx));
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
            self.shared.poll(&mut self.peers);
        }
        if is_checked {
            self.check();
        }
        self.store.poll(self.change_count(), env.now_ms, &mut self.out);
    }

    /// Updates this node's replication offset, which is in the header of its packets.
    pub(super) fn update_offset(&mut self, env: Env) {
        self.with_role(|role, cx| role.update_position(env.copied, cx));
        let me = self.peers.nodes.me_mut();
        me.replication_offset = env.copied.offset;
        me.replication_offset_ms = env.now_ms;
    }

    pub(super) fn update_state(&mut self, now_ms: u64) {
        self.refresh_leaders();
        self.out.todo.remove(Todo::UPDATE_STATE);
        self.routing.update(now_ms, &self.peers, &self.role, &self.settings);
    }

    /// Requests work for [`Cluster::before_sleep`].
    pub(super) fn mark(&mut self, todo: Todo) {
        self.out.mark(todo);
    }

    /// Whether the next turn must not wait for an event.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.out.todo.intersects(Todo::SHARD | Todo::SLOTS | Todo::ANNOUNCE) || self.shared.is_due()
    }

    /// A number that changes when requests that wait for this shard should try again.
    pub fn progress(&self) -> u64 {
        self.peers.ticks() + self.entries.taken() + self.slot_states.version()
    }

    // ---- the progress of the log

    /// Moves the commit point. `own` is the offset up to which this node has the log as safely as
    /// its settings promise. `replicas` has the node, the term and the same offset of each replica.
    pub fn advance_commit_point(
        &mut self,
        own: u64,
        replicas: impl Iterator<Item = (NodeId, Term<NodeId>, u64)>,
        copied: Copied,
    ) {
        self.with_role(|role, cx| role.commit(own, replicas, copied, cx));
    }

    /// Shares the commit point among the members, at the end of a turn. On a replica, readers are
    /// waiting for the commit of the offset `awaited`.
    pub fn exchange_commit_point(&mut self, awaited: Option<u64>, env: Env) {
        self.with_role(|role, cx| role.exchange_commit_point(awaited, env, cx));
    }

    /// Reports whether writes can commit, so that a stalled primary is replaced. Call this at least
    /// ten times a second, also during a busy script.
    pub fn note_writes(&mut self, writes: Writes, env: Env) {
        self.with_role(|role, cx| role.note_writes(writes, env, cx));
    }

    /// Reports, before the end of a turn, whether changes of this primary still wait for the
    /// acknowledgements of replicas.
    #[inline]
    pub fn note_uncommitted_writes(&mut self, is_waiting: bool) {
        self.role.note_uncommitted_writes(is_waiting, &mut self.out);
    }

    // ---- actions and packets

    /// Removes and returns the queued actions, in order.
    pub fn take_actions(&mut self) -> Vec<Action> {
        let mut actions = std::mem::take(&mut self.out.actions);
        if self.peers.has_actions() {
            let header = self.header();
            let outline = Outline {
                hold_after_ms: self.hold_after_ms(&header),
                header,
                map_digest: self.slot_states.map_digest(),
                shared_digest: self.shared.digest(),
                slots: self.routing.slots(),
                gossip_percent: self.settings.gossip_percent,
            };
            self.peers.take_actions(&outline, &mut actions);
        }
        actions
    }

    /// A heartbeat for a foreign node waits for a whole claim, but not so long that this node would
    /// count as failed. Nothing is committed during a busy script, so then no heartbeat waits.
    fn hold_after_ms(&self, header: &Header) -> Option<u64> {
        let is_busy = self.out.todo.contains(Todo::POSTPONED);
        (!is_busy && self.redis_rules().is_partial_claim(&header.slots))
            .then(|| self.routing.awake_ms().saturating_sub(self.settings.node_timeout_ms / 4))
    }

    /// The header of every packet from this node (Redis: clusterBuildMessageHdr).
    pub fn header(&self) -> Header {
        let me = self.me();
        let primary = if me.is_replica() { me.replica_of } else { None };
        let source = primary.unwrap_or(self.myself());
        let address = Address {
            ip: self.settings.announce_ip.clone().unwrap_or_default(),
            port: self.settings.port,
            tls_port: self.settings.tls_port,
            bus_port: self.settings.bus_port,
        };
        Header {
            sender: me.id,
            current_epoch: self.leaders.current_epoch(),
            config_epoch: self.peers.nodes[source].config_epoch,
            offset: me.replication_offset,
            slots: self.redis_rules().claimed_slots(source),
            replica_of: primary.map(|primary| self.peers.nodes[primary].id),
            address,
            flags: me.flags & NodeFlags::ON_BUS,
            state_ok: self.routing.state() == State::Ok,
            message_flags: self.role.message_flags(),
            extra: Some(Extra {
                term_epoch: self.leaders.term_epoch_of(source, &self.peers.nodes),
                has_members: self.role.has_members(),
                cluster: self.peers.cluster_id(),
                deployment: self.settings.deployment,
                run: self.peers.run_number(),
                is_at_first_place: me.is_at_first_place,
                stall: me.stall,
            }),
        }
    }

    /// Tells all nodes of a change of this node.
    pub fn broadcast_pong(&mut self, now_ms: u64) {
        self.refresh_leaders();
        self.out.todo.remove(Todo::ANNOUNCE);
        self.peers.broadcast_pong(now_ms);
    }

    /// Sends a message to all nodes, or only to the nodes of this shard if it is `sharded` (Redis:
    /// clusterPropagatePublish). The message is encoded once for all receivers.
    pub fn publish(&mut self, sharded: bool, channel: &[u8], message: &[u8]) {
        let shard = self.me().shard;
        let body = Body::Publish { sharded, channel, message };
        let links = self.peers.links_to(|node| !sharded || node.shard == shard);
        if !links.is_empty() {
            self.peers.send_now(links, &self.header(), &body);
        }
    }

    // ---- the packets of the autopilot, which the cluster carries but does not read

    /// Sends a message to each node of `to` that has a link. This node may be among them.
    pub fn send_autopilot_message(&mut self, to: &[NodeId], text: &[u8]) {
        let header = self.header();
        let signed = self.peers.signing.sign(header.sender, text.to_vec());
        if to.contains(&header.sender) {
            self.out.notify(Notice::Message(Sender::of(&header), text.into()));
        }
        let link_to = |id| self.peers.link_for_messages(self.nodes().find(id)?);
        let links = to.iter().filter_map(link_to).collect();
        self.peers.send_now(links, &header, &Body::Autopilot(&signed));
    }

    pub fn send_greeting(&mut self, link: LinkId, text: &[u8]) {
        self.peers.send_now(vec![link], &self.header(), &Body::Greeting(text));
    }

    /// Asks a node for a heartbeat, unless a ping is on its way.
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
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        self.out.take_notices()
    }

    /// Whether a repeating warning may be logged now. All such warnings share one rate limit.
    pub(crate) fn is_warning_due(&mut self, now_ms: u64) -> bool {
        self.out.is_warning_due(now_ms)
    }

    // ---- nodes.conf

    /// Requests a save although nothing has changed, for example because the file has moved.
    pub fn request_save(&mut self, urgency: Urgency) {
        self.store.request_save(urgency);
    }

    /// Saves the state of the autopilot in nodes.conf at the end of this turn, if it has changed.
    pub(crate) fn set_autopilot_state(&mut self, state: String) {
        self.store.set_autopilot_state(state);
    }

    /// Whether nodes.conf lacks a change, so that [`Cluster::before_sleep`] must precede a reply.
    #[inline]
    pub fn wants_save(&self) -> bool {
        self.store.is_behind(self.change_count())
    }

    /// The changes of all parts that have state in nodes.conf.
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
            // A winner has just stopped recovering. The next request must find the cluster up.
            self.update_state(self.routing.awake_ms());
        }
    }

    /// Processes the result of a save. `ok` is whether nodes.conf was written. If not, the votes
    /// that wait for this save are not sent.
    pub fn note_saved(&mut self, ok: bool, now_ms: u64) {
        for held in self.store.on_saved(ok, now_ms) {
            match held {
                Held::Vote(vote) => self.send_vote(vote),
                Held::VoteOfMembers(shard, vote) => {
                    self.with_leaders(|leaders, cx| leaders.ask_to_save(shard, vote, cx))
                }
                Held::Receipt { primary, term } => {
                    if let Some(primary) = self.nodes().find(&primary) {
                        self.peers.send_message(primary, &Message::VoteSaved { term });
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
        // The winner must know the members and the moves that its voters know.
        let mut news = Vec::new();
        if !node.ignores_messages() {
            news.extend(self.leaders.records_message(&known));
            if node.map_digest != Some(digest) {
                news.push(self.slot_states.map_message(false, &self.leaders, self.nodes()));
            }
        }
        // The link to a candidate that has just restarted may not be open yet.
        let is_open = |link: &_| self.peers.links().get(*link).is_some_and(|link| link.connected);
        let link = if news.is_empty() {
            node.link.filter(is_open).or(node.inbound)
        } else {
            self.peers.link_for_messages(index)
        };
        let Some(link) = link else { return };
        // One link carries the records, the map and the vote. So the vote never arrives alone.
        news.iter().for_each(|message| self.peers.send([link], self.peers.packet_of(message)));
        let vote = Outgoing::from(Body::AuthAck).in_election(epoch, MessageFlags::empty());
        self.peers.send([link], vote);
    }
}
