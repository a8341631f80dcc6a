//! Changes of this node's role, term or shard. They live in one place because each must update the
//! role, the slot states, the log and nodes.conf together.
//!
//! A *term* is the reign of one primary in a shard. In *quorum mode* (`min-replicas-to-ack`), the
//! *members* of a shard are the nodes whose acknowledgements commit its writes. The *slot map* is
//! the versioned record of which shard owns each slot, and the *log* is the replication stream.

use base::slots::all_slots;
use consensus::shard::Term;
use consensus::slot_map::Leftovers;

use crate::protocol::{
    AutopilotNotice, Cluster, ClusterAction, Env, Epoch, KeyState, LocalData, LossCause, NodeFlags,
    NodeId, NodeIndex, NodeProfile, PossibleLoss, ResetKind, ServiceState, ShardId, SlotStates,
    Todo,
};

/// How many former shards to remember. Data files are rarely older than this many shard changes.
const FORMER_SHARDS_MAX: usize = 8;

impl Cluster {
    // ---- this node becomes a primary

    /// Begins the term that this node has won (Redis: clusterFailoverReplaceYourMaster).
    pub(super) fn assume_leadership(&mut self, term: Term<NodeId>, env: Env) {
        let shard = self.role.shard();
        assert!(shard.is_primary() && shard.term() == Some(term), "only the winner begins a term");
        debug_assert_eq!(term.primary, self.me().id, "a node campaigns under its current ID");

        self.set_term(self.me().shard, term);
        if self.role.take_unproven_win() {
            let cause = match self.role.local_data() {
                LocalData::Forced => LossCause::DeclaredRepair,
                LocalData::Ordinary | LocalData::Corrupt => LossCause::UnprovenElection,
            };
            cause.report(self, env.now_ms);
        }

        if let Some(primary) = self.me().replica_of {
            log::info!("Failover election won: I'm the new master.");
            self.peers.nodes.edit_me(|me| me.config_epoch = Epoch(term.epoch));
            log::info!("configEpoch set to {} after successful failover", term.epoch);
            if self.peers.nodes[primary].config_epoch >= Epoch(term.epoch) {
                self.leaders.take_new_epoch(&mut self.peers.nodes, &mut self.out);
            }

            self.with_role(|role, cx| role.become_primary(cx));
            self.role.end_manual_failover(&mut self.out);
            if let Some(former) = env.copied.former_shard
                && self.slot_context().discard_leftovers(Leftovers::ReplicatedFrom(former), env)
            {
                log::warn!("Deleting the keys that this node has copied in its former shard");
            }
            self.update_state(env.now_ms);
        } else {
            log::info!("This primary begins the term of epoch {}.", term.epoch);
        }

        self.out.mark(Todo::UPDATE_STATE);
        self.with_role(|role, cx| role.note_shard_change(cx));
        self.with_role(|role, cx| role.follow_primary(cx));
        self.broadcast_pong(env.now_ms);
    }

    /// Queues the no-op entry that opens this primary's term.
    pub fn begin_term(&mut self) {
        if !self.role.shard().is_primary() {
            return;
        }
        let Some(term) = self.role.shard().term() else { return };

        self.entries.begin_term(self.me().shard, term);
        self.slot_context().change_slots(SlotStates::step_down);
        self.role.end_term();
        self.in_flight.abandon_all();
        self.role.restart_manual_failover();
        self.out.mark(Todo::SHARD | Todo::SLOTS);
    }

    /// Begins a term without an election. Used outside quorum mode when this primary was replaced,
    /// but its successor has since gone.
    pub(super) fn begin_own_term(&mut self) {
        let epoch = self.leaders.max_epoch(&self.peers.nodes).next().0;
        let term = Term { epoch, primary: self.me().id };
        log::warn!("The successor of this primary is gone. It begins the term {}.", term.epoch);
        self.set_term(self.me().shard, term);
        self.with_role(|role, cx| role.reload_protocol(cx));
    }

    // ---- another node has won a term

    /// Makes `term` the newest term of `shard`.
    pub(super) fn set_term(&mut self, shard: ShardId, term: Term<NodeId>) {
        self.leaders.set_term(shard, term, &mut self.out);
        self.slot_states.learn_term(shard, term.epoch);
    }

    /// Adopts a term that the shard protocol has learned, since a status message can announce a new
    /// term before any heartbeat does.
    pub(super) fn adopt_term(&mut self) {
        let shard = self.me().shard;
        if let Some(term) =
            self.role.shard().term().filter(|&term| Some(term) > self.leaders.term_of(shard))
        {
            self.on_new_term(shard, term);
        }
    }

    /// Handles learning that `term` has begun in `shard`.
    pub(super) fn on_term(&mut self, shard: ShardId, term: Term<NodeId>, env: Env) {
        if Some(term) <= self.leaders.term_of(shard) {
            return;
        }
        if term.primary != self.me().id {
            self.on_new_term(shard, term);
        } else if shard == self.me().shard
            && self.ownership.is_loaded
            && self.with_role(|role, cx| role.resume_term(term, cx))
        {
            self.assume_leadership(term, env);
        }
    }

    /// Notes that another node has won a term of `shard` that is newer than the known one.
    pub(super) fn on_new_term(&mut self, shard: ShardId, term: Term<NodeId>) {
        assert!(Some(term) > self.leaders.term_of(shard), "an old term must not depose a primary");
        let Some(new) = self.nodes().find_other(&term.primary) else {
            return;
        };
        self.set_term(shard, term);

        // If the winner is this replica's primary and has moved to another shard, this replica
        // moves with it. Only a heartbeat from the primary itself may trigger that, not a third
        // node's packet.
        if self.me().replica_of != Some(new) || shard == self.me().shard {
            self.peers.nodes.set_as_primary(new, &mut self.out);
            self.peers.nodes.set_shard(new, shard);
        }

        if shard == self.me().shard {
            self.follow_successor();
            if self.me().replica_of == Some(new) {
                self.role.on_term_of_primary(term);
            }
        }
    }

    /// Follows the node that has replaced this node or its primary, if there is one.
    pub(super) fn follow_successor(&mut self) {
        if let Some(successor) = self.leaders.successor(&self.peers.nodes, &self.routing) {
            self.reconfigure_as_replica_of(successor);
        }
    }

    /// Handles learning that this primary was replaced in `epoch` by a node that has since left the
    /// shard or been forgotten. The sender's slot map arrived first, so this node already knows
    /// which slots the shard has transferred in the meantime.
    pub(super) fn on_replaced(&mut self, shard: ShardId, Epoch(epoch): Epoch, env: Env) {
        let is_newest = self.slot_states.map().terms().of(shard) == epoch;
        let is_news =
            is_newest && epoch > self.leaders.term_epoch_of(self.myself(), &self.peers.nodes);
        if shard != self.me().shard || !is_news || self.me().is_replica() {
            return;
        }
        if !self.role.has_members() {
            // If this node has just been away, a replica may have won an election since the message
            // was sent, and a new term would depose that replica. Ignoring the message is safe,
            // because the sender repeats it for as long as it is true.
            if !self.routing.was_recently_away(env.now_ms, &self.settings) {
                self.begin_own_term();
            }
        } else if !self.has_slots()
            && !self.slot_states.any(|state| state.keys == KeyState::Offered)
        {
            // The members have left, too, so this node would never win an election.
            log::info!("This primary was replaced in epoch {epoch}. It leaves its shard.");
            self.leave_shard_with_keys(env);
        }
    }

    // ---- this node becomes a replica

    fn reconfigure_as_replica_of(&mut self, primary: NodeIndex) {
        let NodeProfile { id, human_name, .. } = &*self.peers.nodes[primary];
        log::info!(
            "Configuration change detected. Reconfiguring myself as a replica of {id} \
             ({human_name})"
        );
        self.become_replica_of(primary);
    }

    /// Makes this node a replica of another node (Redis: clusterSetMaster).
    pub(super) fn become_replica_of(&mut self, primary: NodeIndex) {
        if self.entries.has_noop_of_other_shard(&self.peers.nodes) {
            self.entries.note_left_shard();
        }
        let former_shard = self.me().shard;
        let changes_shard = former_shard != self.peers.nodes[primary].shard;
        let has_data_of_other_shard = changes_shard && self.me().replica_of != Some(primary);

        self.with_role(|role, cx| role.become_replica(primary, cx));
        if changes_shard {
            self.join_shard(self.peers.nodes[primary].shard);
        }

        if self.peers.nodes[primary].writes_no_entries() {
            // This primary logs no cluster entries, so the slot records would go stale.
            self.slot_context().change_slots(SlotStates::on_log_dropped);
        } else {
            self.slot_context().change_slots(SlotStates::step_down);
        }

        self.with_role(|role, cx| role.follow_primary(cx));
        if has_data_of_other_shard {
            self.out.actions.push(ClusterAction::DisownData(former_shard));
        }
    }

    /// Joins the shard that received this shard's last slots, as soon as no migration needs this
    /// node where it is.
    pub(super) fn join_shard_when_ready(&mut self, env: Env) {
        let Some(shard_to_join) = self.ownership.shard_to_join else { return };
        if self.slot_states.any(|state| state.service != ServiceState::Elsewhere) {
            self.ownership.shard_to_join = None;
            return;
        }

        let has_keys = |(slot, _)| env.keys.keys_in_slot(slot) > 0;
        if self.routing.slots().importing().any(has_keys) || !self.slot_states.imports().is_empty()
        {
            log::warn!("This node has no slots, but stays in its shard: slots are moving to it");
            self.ownership.shard_to_join = None;
            return;
        }

        let is_source = self.slot_states.any(|state| state.is_kept());
        let may_leave = match self.me().replica_of.map(|primary| &self.peers.nodes[primary]) {
            // The primary needs its members for its final commit, so they leave after it.
            Some(primary) => {
                !is_source && (!self.role.has_members() || primary.is(NodeFlags::FAILING))
            }
            None if self.slot_states.led_term().is_none() => !is_source && self.ownership.is_loaded,
            None => self
                .slot_context()
                .with_slot_map(env, |states, cx| states.map().may_end(cx).is_ok()),
        };

        if may_leave
            && !self.moves().awaits_feed_readers()
            && let Some(primary) = self.leaders.primary(shard_to_join)
        {
            self.reconfigure_as_replica_of(primary);
        }
    }

    // ---- this node changes its shard

    /// Sets the shard of a node. If the node is this node's primary, also sets the shard of this
    /// node (Redis: updateShardId).
    pub(super) fn set_shard(&mut self, index: NodeIndex, shard: ShardId) {
        if self.peers.nodes.set_shard(index, shard) {
            self.out.mark(Todo::LEADERS);
        }
        if self.me().replica_of == Some(index) && self.me().shard != shard {
            let former_shard = self.me().shard;
            self.join_shard(shard);
            // If `index` is still a primary, this replica has merely learned its shard's ID, and
            // its data remains valid.
            if self.peers.nodes[index].is_replica() {
                self.out.actions.push(ClusterAction::DisownData(former_shard));
            }
        }
    }

    /// Moves this node to another shard. This node forgets the members of its former shard.
    pub(super) fn join_shard(&mut self, shard: ShardId) {
        self.ownership.former_shards.insert(0, self.peers.nodes.me().shard);
        self.ownership.former_shards.truncate(FORMER_SHARDS_MAX);
        self.with_role(|role, cx| role.enter_shard(shard, cx));
        self.store.note_new_shard();
        self.out.mark(Todo::LEADERS);
        self.slot_context().change_slots(|states| states.join(shard));
        // The former shard keeps its slots, so discard any `shard_to_join` set by the change above.
        self.ownership.shard_to_join = None;
    }

    /// Makes this node, which has no slots, the primary of a shard of its own. With `was_replica`,
    /// the keys that it has copied are deleted.
    pub(super) fn create_empty_shard(&mut self, was_replica: bool, env: Env<'_>) {
        self.with_role(|role, cx| role.become_primary(cx));
        let shard = ShardId::random(&mut self.rng);
        self.join_shard(shard);
        self.role.end_manual_failover(&mut self.out);
        self.with_role(|role, cx| role.follow_primary(cx));
        if was_replica {
            // The keys belong to the former primary.
            let with_keys = all_slots().filter(|&slot| env.keys.keys_in_slot(slot) > 0);
            self.out.actions.extend(with_keys.map(ClusterAction::DropSlotKeys));
        }
        self.out.mark(Todo::UPDATE_STATE);
    }

    /// Moves this node to a shard of its own, and deletes its keys incrementally.
    pub(super) fn leave_shard_with_keys(&mut self, env: Env) {
        let epoch = PossibleLoss::epoch_of_own_data(self);
        if !env.keys.is_empty() && PossibleLoss::may_concern(epoch, self) {
            self.out.actions.push(ClusterAction::SetFilesAside);
        }
        self.create_empty_shard(false, env);
        self.slot_context().discard_leftovers(Leftovers::Abandoned, env);
    }

    // ---- nodes are forgotten

    /// Removes a node and all references to the node. A shard ends with its last node.
    pub(crate) fn remove_node(&mut self, index: NodeIndex) {
        let gone = self.peers.remove(index, &mut self.out);
        self.role.on_node_removed(&gone, &self.peers.nodes);
        self.out.mark(Todo::UPDATE_STATE);
        if !gone.in_handshake() {
            self.slot_context().change_slots(SlotStates::mark_dissolved_as_forgotten);
        }
    }

    /// Makes this node an empty primary that knows no other node (CLUSTER RESET).
    pub(super) fn forget_everything(&mut self, kind: ResetKind, env: Env<'_>) {
        let was_replica = self.me().is_replica();
        self.with_role(|role, cx| role.become_primary(cx));

        for node in self.peers.nodes.indexes() {
            if node != self.myself() {
                self.remove_node(node);
            }
        }
        self.peers.reset();

        if kind == ResetKind::Hard {
            self.reset_identity();
        }

        self.leaders.forget_terms();
        self.store.reset(&mut self.out);
        self.shared.reset();
        self.create_empty_shard(was_replica, env);

        // An operator may now bring back the data files of any shard.
        self.ownership.former_shards.clear();
        let shard = self.me().shard;
        self.slot_context().change_slots(|states| states.reset(shard));
        if kind == ResetKind::Hard {
            self.leaders.forget_epochs();
        }
    }

    /// Sets the epochs to 0 and takes a new id (RESET HARD).
    pub fn reset_identity(&mut self) {
        // The file of cluster-wide items contains the node ID.
        self.shared.request_save();
        self.leaders.forget_epochs();
        self.peers.nodes.me_mut().voted_epoch = Epoch(0);
        let id = NodeId::random(&mut self.rng);
        self.peers.nodes.rename(self.myself(), id);
        self.out.mark(Todo::LEADERS);
        self.peers.nodes.edit_me(|me| me.config_epoch = Epoch(0));
        log::info!("configEpoch set to 0 via CLUSTER RESET HARD");
        log::info!("Node hard reset, now I'm {id}");
        self.with_role(|role, cx| role.restart_protocol(Default::default(), cx));
        self.peers.note_first_place(&self.settings);
    }

    /// Handles learning that another node has forgotten this node, which completes CLUSTER LEAVE.
    /// The node and slot tables are kept, because clients with a stale slot map still need
    /// redirects.
    pub(super) fn on_forgotten(&mut self, env: Env) {
        // A replica that was down when its shard ended still counts as a replica of this node.
        let is_up = |replica| !self.nodes()[replica].is(NodeFlags::FAILING);
        let is_followed = self.nodes().replicas_of(self.myself()).any(is_up);
        let is_empty =
            self.me().is_primary() && !self.has_slots() && !self.slot_states.is_migration_source();

        if self.peers.is_leaving_cluster() && is_empty && !is_followed {
            let epoch = self.leaders.current_epoch();
            self.reset_identity();
            self.leaders.note_epoch(epoch);
            self.store.reset(&mut self.out);
            self.shared.reset();
            self.create_empty_shard(false, env);
            self.peers.note_left();
            self.out.actions.push(ClusterAction::DropData);
            self.out.notify(AutopilotNotice::HasLeft);
        }
    }
}
