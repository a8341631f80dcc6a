//! The cluster's work in each event-loop iteration and in the cron.
//!
//! Handlers of packets and commands mostly just set [`Todo`] flags. [`Cluster::before_sleep`] does
//! that work once per iteration, and [`Cluster::take_actions`] then hands the resulting packets and
//! saves to the event loop.

use consensus::slot_map::Slots;

use crate::protocol::leaders::HeldMessage;
use crate::protocol::shared::{ItemContext, WRITER_SLOT};
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    ChangeCount, Cluster, ClusterAction, ClusterState, Electorate, Env, FeedReaders, SlotAdmin,
    SlotStates, SlotWriter, Todo, slot_exchange,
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
        self.slot_admin().ask_for_libraries(env);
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
        self.shard_log().log_left_shard(env);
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
        self.slot_context().refresh_leaders();
        self.out.todo.remove(Todo::UPDATE_STATE);
        self.routing.update(now_ms, &self.peers, &self.role, &self.settings);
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

    // ---- slots and the log

    /// Call this when the node has loaded its data files.
    pub fn on_loaded(&mut self, env: Env) {
        self.ownership.is_loaded = true;
        self.update_offset(env);
        self.slot_writer().follow_role(env);
        self.out.mark(Todo::SHARD | Todo::FAILOVER | Todo::SLOTS);
    }

    /// Reports what readers of the change feed still need from the log of this node.
    pub fn set_feed_readers(&mut self, readers: FeedReaders) {
        self.ownership.feed_readers = readers;
    }

    /// The periodic work for slots, which above all repeats unanswered questions.
    fn slots_cron(&mut self, env: Env) {
        slot_exchange::on_tick(&mut self.slot_context());
        if self.me().is_primary() {
            self.slot_context().settle_channels(&Slots::all());
        }

        self.follow_successor();
        if self.router().is_replaced() && self.peers.nodes.len() == 1 {
            self.begin_own_term();
        }

        self.slot_context().change_slots(SlotStates::ask_again);
        self.out.mark(Todo::LEADERS | Todo::SLOTS);
        let SlotWriter { mut cx, rng, .. } = self.slot_writer();
        slot_exchange::send_transfer_requests(&mut cx, rng, env);
    }

    /// Performs the work requested by [`Todo::SLOTS`].
    pub(super) fn poll_slots(&mut self, env: Env) {
        self.slot_writer().follow_role(env);
        self.slot_context().refresh_leaders();
        self.out.todo.remove(Todo::SLOTS);

        let mut questions = Default::default();
        if self.moves().may_write_versions() || self.slot_states.led_term().is_none() {
            if self.redis_rules().lacks_config_epoch() {
                self.leaders.take_new_epoch(&mut self.peers.nodes, &mut self.out);
            }
            let risks;
            (questions, risks) = self.slot_context().with_slot_map(env, |states, cx| {
                states.note_trimmed(cx);
                (states.advance(env.now_ms, cx), states.take_risks())
            });
            let SlotAdmin { mut writer, shared, .. } = self.slot_admin();
            writer.cx.on_risks(&risks, shared, env);
        }

        let SlotWriter { mut cx, rng, .. } = self.slot_writer();
        slot_exchange::announce_versions(&mut cx);
        slot_exchange::send_questions(&mut cx, questions, rng, env);

        self.join_shard_when_ready(env);
        self.ownership.time_new_offer(env.now_ms);

        // The log only switches to a new role after this event-loop iteration, so run again then.
        let awaits_own_log = self.role.has_own_log() && env.copied.is_copy;
        if awaits_own_log || (self.moves().may_write_versions() && self.slot_states.is_due()) {
            self.out.mark(Todo::SLOTS);
        }
    }

    /// Whether any entries are waiting for [`crate::ShardLog::take_entries`].
    #[inline]
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty() || self.slot_states.has_entries()
    }

    /// The entries for a snapshot of a log that ends at `log_end`.
    pub fn snapshot_entries(&self, log_end: u64) -> Vec<Vec<u8>> {
        self.entries.snapshot(log_end, &self.slot_states, &self.in_flight)
    }

    // ---- actions and packets

    /// Removes and returns the queued actions, in order.
    pub fn take_actions(&mut self) -> Vec<ClusterAction> {
        let mut actions = std::mem::take(&mut self.out.actions);
        if self.peers.has_actions() {
            let shared_digest = self.shared.digest();
            self.messenger().flush(shared_digest, &mut actions);
        }
        actions
    }

    /// Announces a change in this node's state to all nodes.
    pub fn broadcast_pong(&mut self, now_ms: u64) {
        self.slot_context().refresh_leaders();
        self.out.todo.remove(Todo::ANNOUNCE);
        self.peers.broadcast_pong(now_ms);
    }

    // ---- nodes.conf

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
                HeldMessage::Vote(vote) => self.messenger().send_vote(vote),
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
}
