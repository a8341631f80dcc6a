//! Slot ownership. Nodes claim slots in their packets, and the claim with the greater config epoch
//! wins. A node that claims slots with an old epoch gets an update. If two primaries have the same
//! epoch, one of them takes a new epoch. Called by `receive` and `admin`.

use super::message::Message;
use super::node::Program;
use super::wire::{Body, Extra, Header, encode};
use super::{
    Action, Cluster, Env, Epoch, Node, NodeFlags, NodeIndex, SlotKeys, SlotSet, Todo, all_slots,
};
use crate::keyspace::Slot;
use crate::shard::Term;

enum Verdict {
    Granted,
    Refused,
    /// This node keeps the slot. The slot was moved here from the claimant, which may not know of
    /// the move yet.
    Contested,
}

impl Cluster {
    /// Sets or removes the owner of a slot. Also ends subscriptions that this node can no longer
    /// serve. When a primary gets its first slot in a cluster with replicas, it becomes a target
    /// for replica migration (Redis: clusterAddSlot, clusterDelSlot).
    pub fn assign_slot(&mut self, slot: Slot, owner: Option<NodeIndex>) {
        let before = self.slots.set_owner(slot, owner);
        if before == owner {
            return;
        }
        let is_in_shard = |node: NodeIndex| self.nodes[node].shard == self.me().shard;
        if !owner.is_some_and(is_in_shard) {
            self.slots.forget_taken_slot(slot);
        }
        if self.has_members() && [before, owner].contains(&Some(self.myself)) {
            self.slots.note_change(slot);
        }
        // Subscribers may be connected to the owner of the slot or to its replicas.
        if before.is_some_and(|node| node == self.myself || self.me().replica_of == before) {
            self.actions.push(Action::DropSlotChannels(slot));
        }
        if let Some(owner) = owner
            && self.slots.count_of(owner) == 1
            && self.any_replicas()
        {
            self.nodes[owner].flags.insert(NodeFlags::MIGRATE_TO);
        }
    }

    /// Removes a node as the owner of all its slots (Redis: clusterDelNodeSlots).
    pub(super) fn release_slots(&mut self, node: NodeIndex) {
        if let Some(owned) = self.slots.owned_by(node).cloned() {
            owned.iter().for_each(|slot| self.assign_slot(slot, None));
        }
    }

    /// Compares the slot table with the keys of this primary, at its start (Redis:
    /// verifyClusterConfigWithData) and after it has taken over. If another node owns a slot that
    /// has keys here, the slot is marked as importing from that node. Then redis-cli can move the
    /// keys.
    ///
    /// `is_start` is true at the start of the node. In that case, this node also claims unassigned
    /// slots that have keys here. After a failover, this would be unsafe: such a slot may have an
    /// owner that this node does not know yet. That owner has a smaller epoch than the new primary,
    /// and would lose the slot.
    pub fn account_for_keys(&mut self, is_start: bool, env: Env) {
        self.account_for_copies(is_start, env);
        // A primary that must win an election first does this after it has won. The keys of a
        // group belong to no slot, and a new node with seeds gets its slots from the founders.
        let waits = self.is_recovering() && is_start;
        if self.me().is_replica() || waits || self.is_group() || self.is_new() {
            return;
        }
        if is_start && self.has_keys_of_unknown_age(env.keys) {
            return log::warn!(
                "The data files have keys, but nodes.conf gives this node no slots. Another node \
                 may have newer data, so this node serves none of the keys, and deletes none. If \
                 nodes.conf was lost, use FLUSHALL, CLUSTER MEET and CLUSTER REPLICATE. To serve \
                 the keys as they are, use CLUSTER ADDSLOTSRANGE."
            );
        }
        self.discard_keys_of_former_shard(env);
        let hidden = self.hidden_slots();
        for slot in all_slots().filter(|&slot| !hidden.contains(slot)) {
            let owner = self.slots.owner(slot);
            let is_local = owner == Some(self.myself) || self.slots.importing_from(slot).is_some();
            if is_local || env.keys.keys_in_slot(slot) == 0 {
                continue;
            }
            if owner.is_some() {
                log::info!("I have keys for slot {}, which another node owns: importing", slot.0);
                self.slots.set_importing(slot, owner);
            } else if is_start {
                log::info!("I have keys for unassigned slot {}: taking it", slot.0);
                self.assign_slot(slot, Some(self.myself));
            }
            self.mark(Todo::SAVE | Todo::UPDATE_STATE | Todo::FSYNC);
        }
    }

    /// Whether this primary has keys that `min-replicas-to-ack` forbids it to show. The node has no
    /// slots and no log of its own shard, typically because it has started without nodes.conf. So
    /// the shard that the keys come from may have gone on without this node.
    pub fn has_keys_of_unknown_age(&self, keys: &dyn SlotKeys) -> bool {
        let has_role = self.me().is_replica() || self.has_slots();
        if has_role || self.slots.importing().len() > 0 || keys.is_empty() {
            return false;
        }
        match self.shard_of_log() {
            Some(shard) => shard != self.me().shard,
            // A founder may have the files of a standalone server.
            None => self.settings.replicas_to_ack > 0 && !self.is_new(),
        }
    }

    /// A replica may win in a new shard before it has synchronized there. Its keys in the slots of
    /// its former shard are only copies. Any other key may exist nowhere else.
    fn discard_keys_of_former_shard(&mut self, env: Env) {
        let Some(former) = env.copied.former_shard.filter(|&it| it != self.me().shard) else {
            return;
        };
        let is_copy = |&slot: &Slot| {
            self.slots.owner(slot).is_some_and(|owner| self.nodes[owner].shard == former)
                && env.keys.keys_in_slot(slot) > 0
        };
        let slots: SlotSet = all_slots().filter(is_copy).collect();
        if !slots.is_empty() {
            log::warn!("Deleting the keys that this node has copied in its former shard");
            self.discard_slots(&slots);
        }
    }

    /// Whether no node claims a slot, as far as this node knows (Redis: isSlotUnclaimed).
    pub(super) fn is_unclaimed(&self, slot: Slot) -> bool {
        self.slots.owner(slot).is_none() || self.slots.unclaimed.contains(slot)
    }

    pub(super) fn is_any_claimed(&self, slots: &SlotSet) -> bool {
        slots.iter().any(|slot| !self.is_unclaimed(slot))
    }

    /// Processes the slots in the answer to the last ping. `node` may be the former owner of slots
    /// that were moved here. If the node no longer claims such a slot, it knows of the move. But
    /// the answer may be older than the move. So the answer counts only for slots that were moved
    /// at least one node timeout before the ping was sent.
    pub(super) fn process_answer(&mut self, node: NodeIndex, header: &Header) {
        let asked_ms = self.nodes[node].ping_sent_ms;
        let before_ms = asked_ms.saturating_sub(self.settings.node_timeout_ms);
        let (nodes, sender) = (&self.nodes, &self.nodes[node]);
        // After a failover in the former owner's shard, the new primary's answer counts, too.
        let answers_for = |from: NodeIndex| {
            from == node || sender.is_primary() && nodes[from].shard == sender.shard
        };
        self.slots.forget_taken(answers_for, &header.slots, before_ms);
    }

    /// Whether this shard and that of `node` both have members. Then only a forced failover gives
    /// either a primary that does not know a move between them.
    fn commits_moves_with(&self, node: NodeIndex) -> bool {
        let has_none = [Program::Other, Program::Ours { has_members: false }];
        self.has_members() && !has_none.contains(&self.nodes[node].program)
    }

    /// Call this when this primary gives up its term. It may have been replaced, and its successor
    /// may have moved slots back. So it stops defending the moves that both shards have committed.
    pub(super) fn forget_committed_moves(&mut self) {
        let is_committed = |&slot: &Slot| {
            self.slots.taken(slot).is_some_and(|taken| self.commits_moves_with(taken.from))
        };
        let slots: SlotSet = all_slots().filter(is_committed).collect();
        slots.iter().for_each(|slot| self.slots.forget_taken_slot(slot));
    }

    /// Processes the slots in a heartbeat's header.
    pub(super) fn process_claims(&mut self, sender: NodeIndex, header: &Header, env: Env) {
        let Some(primary) = self.primary_of(sender) else { return };
        if self.me().replica_of == Some(primary) && self.has_members() {
            // The log says which slots the shard has. A heartbeat may be older than the log.
            return;
        }
        // The source of a migration claims the slot until the end, so its claim closes nothing.
        if primary == sender && self.nodes[sender].shard != self.me().shard {
            self.note_claimed_slots(sender, &header.slots);
        }
        let same = match self.slots.owned_by(primary) {
            Some(owned) => *owned == header.slots,
            None => header.slots.is_empty(),
        };
        if same {
            if primary == sender {
                // The sender may reclaim slots that it gave up earlier. Redis notices this only
                // when the sender's slots change again.
                self.slots.unclaimed.subtract(&header.slots);
            } else if self.nodes[primary].has_failed() {
                // A slot may have come and gone. Without the new epoch, the replica gets no votes.
                self.update_stale_sender(sender, header);
            }
            return;
        }
        if self.nodes[sender].is_primary() {
            self.update_slots(sender, header.config_epoch, &header.slots, env);
        }
        self.update_stale_sender(sender, header);
    }

    /// Applies the claims of a node. The node gets the slots that no other node claims, and the
    /// slots whose owner has a smaller epoch (Redis: clusterUpdateSlotsConfigWith).
    fn update_slots(&mut self, claimant: NodeIndex, epoch: Epoch, slots: &SlotSet, env: Env<'_>) {
        if claimant == self.myself {
            log::info!("Discarding UPDATE message about myself.");
            return;
        }
        let shard_primary = self.primary_of(self.myself);
        let mut dirty = Vec::new();
        let (mut lost, mut contested) = (0, false);
        for slot in all_slots() {
            let owner = self.slots.owner(slot);
            if !slots.contains(slot) {
                if owner == Some(claimant) {
                    // The claimant no longer claims the slot, and no other node claims it yet. The
                    // claimant stays the owner for now, so that clients get a redirect instead of
                    // an error.
                    self.slots.unclaimed.insert(slot);
                }
                continue;
            }
            if owner == Some(claimant) {
                self.slots.unclaimed.remove(slot);
                continue;
            }
            match self.judge(slot, claimant, epoch, env) {
                Verdict::Refused => continue,
                Verdict::Contested => contested = true,
                Verdict::Granted => {
                    lost += usize::from(owner.is_some() && owner == shard_primary);
                    dirty.extend(self.yield_slot(slot, claimant, env));
                }
            }
        }
        let emptied = shard_primary.is_some_and(|primary| self.slots.count_of(primary) == 0);
        // Without replica migration, this node follows only a new primary of its own shard. Such a
        // primary claims exactly the slots that the shard had.
        let succeeded =
            self.migrates_replicas() || slots.len() == lost || self.successor(claimant).is_some();
        let joined = lost > 0 && emptied && succeeded && self.join_new_owner(claimant, env);
        if !joined {
            // The new owner has the keys. This node must never serve its old copies.
            self.drop_lost_keys(&dirty, claimant);
        }
        if lost > 0 && emptied && self.me().is_primary() {
            log::info!("My last slot belongs to another node. I am now an empty primary.");
        }
        if contested && self.me().is_primary() && self.may_outbid(claimant, env) {
            self.keep_moved_slots(epoch, env);
        }
    }

    /// Whether this primary may defend slots against their former owner with a new epoch. It must
    /// not if it is replaced, because its successor may have given them back. So it waits until it
    /// would have heard of a successor. The claimant repeats its claim.
    fn may_outbid(&self, claimant: NodeIndex, env: Env) -> bool {
        self.has_members() && self.has_lease(env.boot_ms)
            || !self.commits_moves_with(claimant) && !self.run.may_have_successor
    }

    /// Gives `claimant` the slots that both it and this replaced primary claim, whatever their
    /// epochs are.
    pub(super) fn concede_slots(&mut self, claimant: NodeIndex, header: &Header, env: Env) {
        let is_mine = |&slot: &Slot| self.slots.owner(slot) == Some(self.myself);
        let common: SlotSet = header.slots.iter().filter(is_mine).collect();
        if !common.is_empty() && header.replica_of.is_none() && self.nodes[claimant].is_primary() {
            self.slots.unclaimed.add(&common);
            self.update_slots(claimant, header.config_epoch, &header.slots, env);
        }
    }

    fn drop_lost_keys(&mut self, slots: &[Slot], owner: NodeIndex) {
        if let Some(first) = slots.first() {
            let (others, owner) = (slots.len() - 1, self.nodes[owner].id);
            let may_delete = self.me().is_primary() && !self.is_recovering();
            let verb = if may_delete { "Deleting" } else { "Hiding" };
            log::warn!(
                "{verb} keys in dirty slot {} and {others} more: {owner} owns them",
                first.0
            );
            self.discard_slots(&slots.iter().copied().collect());
        }
    }

    /// Decides whether a claimant gets a slot that it does not own in this node's table.
    fn judge(&self, slot: Slot, claimant: NodeIndex, epoch: Epoch, env: Env<'_>) -> Verdict {
        // After a failover, another node of the same shard makes the claim.
        let shard = self.nodes[claimant].shard;
        let in_shard = |node: NodeIndex| self.nodes[node].shard == shard;
        let is_target = self.slots.migrating_to(slot).is_some_and(in_shard);
        // `taken` protects moved keys against stale claims from the former owner's shard. If the
        // former owner has joined this node's shard, it has the keys, so they need no protection.
        let is_other = shard != self.me().shard;
        // A replica defends no slot that its primary has given up. It may have missed a move back.
        let is_given_up = self.me().is_replica() && self.slots.unclaimed.contains(slot);
        let taken =
            self.slots.taken(slot).filter(|it| is_other && !is_given_up && in_shard(it.from));
        let ahead = self.slots.owner(slot).is_some_and(|owner| {
            let epoch_here = self.nodes[owner].config_epoch;
            // The target of the migration may have taken the same epoch as this node. If this node
            // kept the slot, the keys at the target would be lost.
            epoch > epoch_here || (is_target && epoch == epoch_here)
        });
        let foreign = self.slots.importing_from(slot).is_some_and(|from| !in_shard(from));
        let succeeds = self.slots.owner(slot).is_some_and(in_shard);
        if foreign && !succeeds && !self.is_unclaimed(slot) {
            // While this node imports a slot, only the administrator gives the slot to another
            // shard. A failover inside the shard of the owner or of the source is different: this
            // node must accept the new primary. Otherwise the slot would have no owner here, and
            // this node would reply CLUSTERDOWN to all clients.
            return Verdict::Refused;
        }
        if !ahead && !self.is_unclaimed(slot) {
            return Verdict::Refused;
        }
        match taken {
            None => Verdict::Granted,
            Some(_) if !is_target => Verdict::Contested,
            // The slot was moved here from the claimant, and is now moving back. If keys are left
            // here, the claim may be older than the first move. So it is refused until one node
            // timeout after the first move. If the claimant really has the slot again, it repeats
            // the claim and gets the slot then.
            Some(taken) => {
                let recent =
                    env.now_ms.saturating_sub(taken.at_ms) <= self.settings.node_timeout_ms;
                match recent && env.keys.keys_in_slot(slot) > 0 {
                    true => Verdict::Refused,
                    false => Verdict::Granted,
                }
            }
        }
    }

    /// Assigns a slot to the node that has won it. Returns the slot if this node must delete the
    /// slot's keys.
    fn yield_slot(&mut self, slot: Slot, to: NodeIndex, env: Env) -> Option<Slot> {
        let owner = self.slots.owner(slot);
        let has_keys = !self.is_group()
            && env.keys.keys_in_slot(slot) > 0
            && !self.hidden_slots().contains(slot);
        let (is_primary, shard) = (self.me().is_primary(), self.nodes[to].shard);
        // A replica may take over before it has the deletions of its primary. So may a primary
        // that has restarted.
        let keys = has_keys
            && owner.is_some()
            && owner == self.primary_of(self.myself)
            && (is_primary && !self.is_recovering() || shard != self.me().shard);
        let target = self.slots.migrating_to(slot);
        let moving = target.is_some_and(|target| self.nodes[target].shard == shard);
        self.assign_slot(slot, Some(to));
        self.slots.set_migrating(slot, None);
        if self.slots.importing_from(slot).is_some() {
            self.slots.set_importing(slot, Some(to));
        }
        self.mark(Todo::SAVE | Todo::UPDATE_STATE | Todo::FSYNC);
        if is_primary && keys && moving {
            // The target took the slot before all keys had moved. Redis deletes the remaining keys,
            // which exist nowhere else. This node keeps them and marks the slot as importing, so
            // that redis-cli can find and move them.
            log::warn!("Slot {} was taken by its target before all of its keys were moved", slot.0);
            self.slots.set_importing(slot, Some(to));
        }
        if is_primary && has_keys && owner.is_none() && !self.has_keys_of_unknown_age(env.keys) {
            // The keys may exist nowhere else.
            self.slots.set_importing(slot, Some(to));
        }
        (keys && !moving).then_some(slot)
    }

    /// Keeps the slots that were moved here, even though their former owner still claims them with
    /// the greater epoch `epoch`. Redis gives such slots back, and deletes the only copy of the
    /// moved keys. This node takes an even greater epoch instead, which the former owner accepts.
    fn keep_moved_slots(&mut self, epoch: Epoch, env: Env) {
        self.current_epoch = self.current_epoch.max(epoch);
        if self.bump_epoch() {
            self.broadcast_pong(env.now_ms);
        }
    }

    /// Makes this node a replica, because its shard has lost the last slot to `new_owner`. Usually
    /// this node replicates `new_owner`. But if another node has become the primary of the shard in
    /// a failover, this node replicates the new primary of the shard.
    ///
    /// This node may be importing slots, and may have the only copy of their keys. Then it stays a
    /// primary, unless the shard has another primary. Returns whether this node is a replica now.
    pub(super) fn join_new_owner(&mut self, new_owner: NodeIndex, env: Env) -> bool {
        let successor = self.successor(new_owner);
        let has_copy = successor.is_some();
        let new_owner = successor.unwrap_or(new_owner);
        let has_keys = |(slot, _)| env.keys.keys_in_slot(slot) > 0;
        if !has_copy && (self.slots.importing().any(has_keys) || !self.offers().is_empty()) {
            log::warn!("This node has no slots, but stays a primary: slots are moving to it");
            return false;
        }
        self.reconfigure_as_replica_of(new_owner);
        true
    }

    pub(super) fn reconfigure_as_replica_of(&mut self, primary: NodeIndex) {
        let node = &self.nodes[primary];
        log::info!(
            "Configuration change detected. Reconfiguring myself as a replica of {} ({})",
            node.id,
            node.human_name
        );
        self.become_replica_of(primary);
    }

    /// Makes this primary a replica of `sender` if `sender` has replaced it in its shard. Usually
    /// this node steps down when it loses its last slot. But at that moment, this node may not know
    /// the new primary yet.
    pub(super) fn step_down_if_replaced(&mut self, sender: NodeIndex, env: Env) {
        let (me, other) = (self.me(), &self.nodes[sender]);
        let is_newer = other.shard == me.shard && other.config_epoch > me.config_epoch;
        if is_newer
            && me.is_primary()
            && self.slots.count_of(self.myself) == 0
            && self.slots.count_of(sender) > 0
        {
            self.join_new_owner(sender, env);
        }
    }

    /// The new primary of this node's shard, after a failover. `taker` has taken the last slot of
    /// the shard. If `taker` belongs to the shard, it is the new primary.
    fn successor(&self, taker: NodeIndex) -> Option<NodeIndex> {
        let shard = self.me().shard;
        let others = self.nodes.iter().map(|(index, _)| index).filter(|&at| at != self.myself);
        std::iter::once(taker).chain(others).find(|&index| {
            let node = &self.nodes[index];
            node.shard == shard && node.is_primary() && self.slots.count_of(index) > 0
        })
    }

    /// Sends an update if the sender's claim is stale: the slot has an owner with a greater epoch.
    pub(super) fn update_stale_sender(&mut self, sender: NodeIndex, header: &Header) {
        let newer = header.slots.iter().filter(|&slot| !self.slots.unclaimed.contains(slot));
        let newer = newer
            .filter_map(|slot| self.slots.owner(slot))
            .find(|&owner| owner != sender && self.nodes[owner].config_epoch > header.config_epoch);
        // With members, a replica has its primary's epoch from heartbeats, but its slots from the
        // log. The log may lag, and the sender may have got a slot since.
        let may_lag =
            |&owner: &NodeIndex| self.me().replica_of == Some(owner) && self.has_members();
        let Some(owner) = newer.filter(|owner| !may_lag(owner)) else { return };
        log::debug!(
            "Node {} has old slots configuration, sending an UPDATE message about {}",
            header.sender,
            self.nodes[owner].id
        );
        self.send_update_about(owner, sender);
    }

    /// Sends the slots and the epoch of a node (Redis: clusterSendUpdate).
    pub(super) fn send_update_about(&mut self, about: NodeIndex, to: NodeIndex) {
        let Some(link) = self.nodes[to].link else { return };
        let mut slots = self.slots.owned_by(about).cloned().unwrap_or_default();
        slots.subtract(&self.slots.unclaimed);
        // Only the target may announce slots that this shard has offered or given to it. The change
        // may not be committed yet, and the target may still refuse an offer.
        self.offers().iter().for_each(|offer| slots.subtract(&offer.slots));
        let given = self.slots.migrating().filter(|&(_, to)| self.leader_of(to) == about);
        slots.subtract(&given.map(|(slot, _)| slot).collect());
        let Node { id: node, shard, config_epoch, .. } = self.nodes[about];
        let header = Header { extra: Some(self.extra(about)), ..self.header() };
        if self.term_epoch_of(about) > 0 && self.nodes[to].program != Program::Other {
            let update = Message::Update { node, shard, epoch: config_epoch.0, slots };
            return self.send_message_on(link, &header, &update);
        }
        let body = Body::Update { node, config_epoch, slots };
        self.send(link, body.kind(), encode(&header, &body));
    }

    /// Processes an update: a known node sends the slots and the epoch of another node.
    pub(super) fn on_update(
        &mut self,
        about: NodeIndex,
        epoch: Epoch,
        extra: Option<Extra>,
        slots: &SlotSet,
        env: Env,
    ) {
        let node = &self.nodes[about];
        let term_epoch = extra.map_or(self.term_epoch_of(about), |extra| extra.term_epoch);
        let term = (term_epoch > 0).then_some(Term { epoch: term_epoch, primary: node.id });
        if about == self.myself
            && extra.is_some()
            && let Some(term) = term
        {
            self.resume_term(term, epoch, slots, env);
        }
        let node = &self.nodes[about];
        // Another program names no term. It may know of a replica that has won a newer one.
        let has_terms = node.program != Program::Other && (extra.is_some() || node.is_primary());
        let shard = has_terms.then_some(node.shard);
        if shard.and_then(|it| self.abandoned_term(it, term, about)).is_some() {
            if self.is_any_claimed(slots) {
                return;
            }
        } else if let Some(newer) =
            shard.and_then(|it| self.note_term(it, term, Some(about), slots))
        {
            // Other programs decide by the config epoch alone.
            if newer == self.myself && extra.is_none() {
                self.keep_moved_slots(epoch, env);
            }
            return;
        }
        let is_in_log = self.me().replica_of == Some(about) && self.has_members();
        if about == self.myself || self.nodes[about].config_epoch >= epoch || is_in_log {
            return;
        }
        if extra.is_none() && self.contradicts_log(about, slots) {
            return;
        }
        if self.nodes[about].is_replica() {
            self.set_as_primary(about);
        }
        self.nodes[about].config_epoch = epoch;
        self.mark(Todo::SAVE | Todo::FSYNC);
        self.update_slots(about, epoch, slots, env);
    }

    /// Whether an update would undo a committed move from the shard of `about` to this one. Redis
    /// can name the old slots of a node with its new epoch, so only that node itself is believed.
    fn contradicts_log(&self, about: NodeIndex, slots: &SlotSet) -> bool {
        self.nodes[about].shard != self.me().shard
            && self.commits_moves_with(about)
            && slots.iter().any(|slot| self.is_in_shard(slot) && !self.is_unclaimed(slot))
    }

    /// Resolves a config epoch collision of two primaries: the primary with the smaller id takes a
    /// new epoch (Redis: clusterHandleConfigEpochCollision). The node with the greatest id never
    /// changes its epoch, so the collisions end.
    pub(super) fn resolve_epoch_collision(&mut self, sender: NodeIndex) {
        let (theirs, mine) = (&self.nodes[sender], self.me());
        let alike = theirs.config_epoch == mine.config_epoch;
        if !alike || theirs.id <= mine.id {
            return;
        }
        let next = self.current_epoch.next();
        if next == self.current_epoch {
            log::warn!("No config epoch is left to resolve a collision with node {}", theirs.id);
            return;
        }
        log::debug!(
            "WARNING: configEpoch collision with node {} ({}). configEpoch set to {next}",
            theirs.id,
            theirs.human_name
        );
        self.current_epoch = next;
        self.me_mut().config_epoch = next;
        self.mark(Todo::SAVE | Todo::FSYNC);
    }
}
