//! Who is the primary of each shard. Config epochs decide between shards, as in Redis. Inside a
//! shard only the term decides, so a replaced primary cannot win its slots back with a new config
//! epoch, and a late packet cannot undo a failover. This holds even when the successor has passed
//! on all slots and has left the shard. Then the other nodes tell the replaced primary.
//!
//! Nodes of other programs have no terms, and a shard has none before its first election. The rules
//! of Redis apply to them.

use super::message::Message;
use super::wire::{Extra, Header};
use super::{Cluster, Env, Node, NodeId, NodeIndex, ShardId, SlotSet, Todo};
use crate::shard::{Term, Voter};

impl Cluster {
    pub(super) fn term_of(&self, shard: ShardId) -> Option<Term<NodeId>> {
        self.shards.get(&shard)?.term
    }

    /// The epoch of the term in which a node is the primary of its shard, or 0.
    pub(super) fn term_epoch_of(&self, node: NodeIndex) -> u64 {
        let node = &self.nodes[node];
        self.term_of(node.shard).filter(|term| term.primary == node.id).map_or(0, |term| term.epoch)
    }

    /// The present primary of the shard of a node, as far as this node knows.
    pub fn leader_of(&self, node: NodeIndex) -> NodeIndex {
        let primary = self.primary_of(node).unwrap_or(node);
        let elected =
            self.term_of(self.nodes[node].shard).and_then(|it| self.nodes.find(&it.primary));
        let is_replaced = |elected: &NodeIndex| {
            self.slots.count_of(primary) == 0 && self.nodes[*elected].is_primary()
        };
        elected.filter(is_replaced).unwrap_or(primary)
    }

    /// Processes the term of a heartbeat from a node of `shard`. Returns false if the role and the
    /// slots in the heartbeat belong to an older term.
    pub(super) fn process_term(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        shard: ShardId,
        env: Env,
    ) -> bool {
        let Some(extra) = header.extra else {
            if header.replica_of.is_none()
                && let Some(record) = self.shards.get_mut(&shard)
            {
                // A primary of another program has no members.
                (record.voter, record.candidates) = (Voter::default(), Vec::new());
            }
            return true;
        };
        let primary = header.replica_of.unwrap_or(header.sender);
        let term = (extra.term_epoch > 0).then_some(Term { epoch: extra.term_epoch, primary });
        let is_my_replica = primary == self.me().id && shard == self.me().shard;
        if is_my_replica && let Some(term) = term {
            self.resume_term(term, header.config_epoch, &header.slots, env);
        }
        let claimant = self.nodes.find(&primary);
        if let Some(term) = claimant.and_then(|it| self.abandoned_term(shard, term, it)) {
            if !self.run.may_have_successor {
                self.send_message(sender, &Message::Replaced { shard, term });
                self.update_stale_sender(sender, header);
            }
            // Slots that no other node wants may stay with the replaced primary.
            return !self.is_any_claimed(&header.slots);
        }
        let Some(newer) = self.note_term(shard, term, claimant, &header.slots) else {
            return true;
        };
        // The sender is a replaced primary, or a winner that has forgotten its term.
        if header.replica_of.is_none() != (newer == sender) {
            self.send_update_about(newer, sender);
        }
        false
    }

    /// The term that has replaced `claimant`, the primary of `term`, if the winner has left `shard`
    /// since. No heartbeat names that term any more.
    pub(super) fn abandoned_term(
        &self,
        shard: ShardId,
        term: Option<Term<NodeId>>,
        claimant: NodeIndex,
    ) -> Option<Term<NodeId>> {
        let newer = self.term_of(shard).filter(|&known| Some(known) > term)?;
        let has_left = |winner| winner != claimant && self.nodes[winner].shard != shard;
        let is_abandoned = self.nodes.find(&newer.primary).is_none_or(has_left);
        // An unrelated primary with the same shard ID has slots of its own.
        (is_abandoned && self.slots.count_of(claimant) == 0).then_some(newer)
    }

    /// Processes the news that `term` has replaced this node or its primary, and that there is no
    /// successor to follow. The sender has the newer keys of all slots that it claims. When no slot
    /// is left, a primary leaves the shard, so that it can get slots again.
    pub(super) fn on_replaced(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        shard: ShardId,
        term: Term<NodeId>,
        env: Env,
    ) {
        let primary = self.primary_of(self.myself).unwrap_or(self.myself);
        if shard != self.me().shard || term.epoch <= self.term_epoch_of(primary) {
            return;
        }
        self.slots.forget_all_taken();
        self.concede_slots(sender, header, env);
        self.withdraw_outdated_offers();
        if self.me().is_primary() && !self.has_or_moves_slots(self.myself) {
            log::info!("This primary was replaced in epoch {}. It leaves its shard.", term.epoch);
            let hidden = self.hidden_slots();
            self.found_empty_shard(false, env);
            self.discard_slots(&hidden);
        }
    }

    /// Notes that an update names the winner of a term of `shard`. This node may not know that the
    /// winner has joined that shard, or may know that it has left since. Returns the winner if it
    /// is in that shard.
    pub(super) fn note_winner(
        &mut self,
        winner: NodeId,
        shard: ShardId,
        extra: Option<Extra>,
    ) -> Option<NodeIndex> {
        let (about, known) = self.nodes.find(&winner).zip(extra)?;
        let term = Term { epoch: known.term_epoch, primary: winner };
        let is_new = Some(term) > self.term_of(shard) && term.epoch > self.term_epoch_of(about);
        // A node and its primary change their shard only together, and not on hearsay.
        if is_new && ![Some(self.myself), self.me().replica_of].contains(&Some(about)) {
            self.nodes[about].shard = shard;
        }
        (self.nodes[about].shard == shard).then_some(about)
    }

    /// Processes the claim that `term` is the term of `shard`, and that its primary `claimant` owns
    /// `slots`. Returns the primary of a newer term, if that node has replaced the claimant.
    pub(super) fn note_term(
        &mut self,
        shard: ShardId,
        term: Option<Term<NodeId>>,
        claimant: Option<NodeIndex>,
        slots: &SlotSet,
    ) -> Option<NodeIndex> {
        let known = self.term_of(shard);
        if term > known
            && let Some(term) = term
        {
            self.on_new_term(shard, term, Some(slots));
        }
        if term >= known {
            return None;
        }
        let primary = self.nodes.find(&known?.primary)?;
        // An unrelated primary with the same shard ID has slots of its own. A replaced one has lost
        // them all to its successor, which may have passed them on to other shards.
        let is_in_office = self.nodes[primary].is_primary() && self.nodes[primary].shard == shard;
        let has_lost_all = is_in_office && claimant.is_some_and(|it| self.slots.count_of(it) == 0);
        let mut owners = slots.iter().filter_map(|slot| self.slots.owner(slot));
        owners.any(|owner| owner == primary || has_lost_all).then_some(primary)
    }

    /// Makes the primary of a new term the successor of the earlier primaries of its shard. `slots`
    /// are the slots that the new primary claims, if they are known.
    pub(super) fn on_new_term(
        &mut self,
        shard: ShardId,
        term: Term<NodeId>,
        slots: Option<&SlotSet>,
    ) {
        let Some(new) = self.nodes.find(&term.primary).filter(|&new| new != self.myself) else {
            return;
        };
        let is_replaced = |&old: &NodeIndex| old != new && self.succeeds(new, shard, old, slots);
        let replaced: Vec<NodeIndex> =
            self.nodes.indexes().into_iter().filter(is_replaced).collect();
        self.shards.entry(shard).or_default().term = Some(term);
        self.current_epoch.0 = self.current_epoch.0.max(term.epoch);
        self.set_as_primary(new);
        self.nodes[new].shard = shard;
        for &old in &replaced {
            self.inherit_slots(old, new);
        }
        self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE | Todo::SHARD);
        let mine = self.primary_of(self.myself).unwrap_or(self.myself);
        if replaced.contains(&mine) {
            self.reconfigure_as_replica_of(new);
        }
        if self.me().replica_of == Some(new) {
            self.shard.on_term(term);
            self.restart_manual_failover();
        }
    }

    /// Whether `new`, which has won a term of `shard` and claims `slots`, takes the place of `old`.
    ///
    /// Files of Redis 7.2 can give unrelated primaries the same shard ID, so the ID is not enough.
    /// Common slots prove the relation. But a shard that is getting its first slots has none that
    /// the winner must know. Then its former role or its members prove it. The former role proves
    /// nothing if the winner has moved to another known shard since.
    fn succeeds(
        &self,
        new: NodeIndex,
        shard: ShardId,
        old: NodeIndex,
        slots: Option<&SlotSet>,
    ) -> bool {
        let node = &self.nodes[old];
        let is_owner_there = |(it, other): (_, &Node)| {
            it != new && other.shard == shard && self.slots.count_of(it) > 0
        };
        let has_moved = || node.shard != shard && self.nodes.iter().any(is_owner_there);
        let was_replica = self.nodes[new].replica_of == Some(old) && !has_moved();
        let has_members = self.shards.get(&shard).is_some_and(|it| it.voter.knows_members());
        match self.slots.owned_by(old).zip(slots).map(|(owned, slots)| owned.intersects(slots)) {
            Some(true) => node.shard == shard || was_replica,
            Some(false) => {
                node.shard == shard && (was_replica || has_members && self.term_epoch_of(old) > 0)
            }
            // The winner may have been a replica in another shard before it joined this one.
            None => node.shard == shard,
        }
    }

    /// Gives `new` the slots of `old`, and its part in migrations. `new` may not know that it has
    /// some of these slots. It gets them from their source then (`slot_transfer.rs`).
    fn inherit_slots(&mut self, old: NodeIndex, new: NodeIndex) {
        for slot in self.slots.owned_by(old).cloned().unwrap_or_default().iter() {
            let is_unclaimed = self.slots.unclaimed.contains(slot);
            self.assign_slot(slot, Some(new));
            if is_unclaimed {
                self.slots.unclaimed.insert(slot);
            }
        }
        self.slots.replace_peer(old, new);
    }
}
