//! A node performs a step of the planner. It checks the step against its own state, which may be
//! newer than the view of the planner. A refusal needs no answer: the next report shows the truth.

use super::Message;
use super::outbox::Letter;
use crate::cluster::words::enum_words;
use crate::cluster::{
    Action, AdminError, Cluster, Env, FailoverKind, Node, NodeFlags, NodeId, NodeIndex, SlotChange,
    SlotSet, Todo, all_slots,
};
use crate::keyspace::Slot;
use crate::planner::Action as Order;

/// An order comes at most this long after its report. A release lasts as long.
const VALID_MS: u64 = 3000;

enum_words!(Order<NodeId> {
    "replicate" => Replicate { primary },
    "detach" => Detach {},
    "failover" => Failover { is_forced },
    "forget" => Forget {},
    "forget-replica" => ForgetReplica { replica },
    "migrate" => Migrate { target, slots },
    "claim" => Claim { slots },
    "import" => Import { slot, source },
    "send-keys" => SendKeys { slot, target },
    "take" => Take { slot },
    "close" => Close { slot },
});

impl Cluster {
    pub(super) fn on_order(&mut self, from: NodeId, nonce: u64, order: Order<NodeId>, env: Env) {
        let reported = self.autopilot.reported.get(&from);
        let is_valid = reported.is_some_and(|it| it.0 == nonce && env.boot_ms - it.1 < VALID_MS);
        // An operator may send REPLACE-LOST to any node. A claim takes only slots that are lost.
        let may_order = matches!(order, Order::Claim { .. })
            || self.nodes.find(&from).is_some_and(|sender| self.may_plan(sender));
        if !is_valid
            || !may_order
            || self.is_paused()
            || self.run.shutdown.is_some()
            || env.copied.is_loading
        {
            return;
        }
        self.autopilot.reported.clear();
        if let Err(error) = self.perform(order, env) {
            log::debug!("Refusing an order of the planner {from}: {error}");
        }
    }

    fn perform(&mut self, order: Order<NodeId>, env: Env) -> Result<(), AdminError> {
        let (me, until_ms) = (self.me().id, env.now_ms + VALID_MS);
        let mut set_slot = |slot, change| self.set_slot(slot, change, until_ms, env);
        match order {
            Order::Import { slot, source } => {
                set_slot(slot, SlotChange::Importing(source.as_bytes()))?
            }
            Order::Take { slot } => set_slot(slot, SlotChange::Node(me.as_bytes()))?,
            Order::Close { slot } => set_slot(slot, SlotChange::Stable)?,
            Order::SendKeys { slot, target } => {
                set_slot(slot, SlotChange::Migrating(target.as_bytes()))?;
                self.actions.push(Action::SendKeys { slot, target });
            }
            Order::Replicate { primary } => {
                let has_replicas = self.replicas_of(self.myself).next().is_some();
                if !has_replicas && !self.is_leaving_cluster() && self.may_leave_shard(env) {
                    self.replicate(primary.as_bytes(), env)?;
                    self.broadcast_pong(env.now_ms);
                }
            }
            Order::Detach {} if self.may_leave_shard(env) => self.become_spare(env),
            Order::Failover { is_forced } if self.may_take_over(is_forced) => {
                self.failover(
                    if is_forced { FailoverKind::Takeover } else { FailoverKind::Plain },
                    env,
                )?;
            }
            Order::Migrate { target, slots } => {
                self.actions.push(Action::MoveSlots { target, slots: slots.into_iter().collect() });
            }
            Order::ForgetReplica { replica } => self.forget_replica(replica, env),
            Order::Claim { slots } => self.claim_lost_slots(slots, env),
            // The planner forgets a node itself.
            Order::Detach {} | Order::Failover { .. } | Order::Forget {} => {}
        }
        Ok(())
    }

    fn may_take_over(&self, is_forced: bool) -> bool {
        let primary = self.me().replica_of.map(|primary| &self.nodes[primary]);
        let may_force = |primary: &Node| primary.replaced_by.is_some() && !self.has_members();
        primary.is_some_and(|primary| !is_forced || may_force(primary))
    }

    /// To the shard protocol, a forgotten member is one that has lost its data. So this primary
    /// first commits a list of members without the replica.
    fn forget_replica(&mut self, id: NodeId, env: Env) {
        let Some(replica) = self.nodes.find(&id) else { return };
        let node = &self.nodes[replica];
        let is_own = node.shard == self.me().shard || node.replica_of == Some(self.myself);
        // The node may have died before this primary heard of its role. It is no member then.
        let in_its_shard = self.nodes.iter().filter(|(_, it)| it.shard == node.shard).count();
        let is_alone = node.replica_of.is_none() && in_its_shard == 1;
        let is_gone = node.is(NodeFlags::FAILING) && self.slots.count_of(replica) == 0;
        if !(is_gone && (is_own || is_alone)) {
            return;
        }
        if self.shard.saved().lists.contains(id) {
            self.on_release(replica, env);
        } else if self.has_lease(env.boot_ms) && self.forget_briefly(id, env.now_ms) {
            self.post_to_others(Letter::Pong);
        }
    }

    /// Whether the shard of this node loses nothing with it. A member of a shard with slots first
    /// asks to be released, or it would count as a member that has lost its data.
    fn may_leave_shard(&mut self, env: Env) -> bool {
        let primary = self.primary_of(self.myself).unwrap_or(self.myself);
        let has_slots = self.claimed_by(primary).is_some_and(|slots| !slots.is_empty());
        if self.me().is_primary() {
            let has_moves = !self.offers().is_empty() || !self.imports().is_empty();
            return !self.has_slots() && !has_moves && self.slots.importing().len() == 0;
        }
        let is_member = self.shard.saved().lists.contains(self.me().id);
        if has_slots && is_member {
            self.tell(primary, Message::Release {}, env);
        }
        // A replica that has lost its primary never hears the end of a move from its log. The move
        // is over when other shards claim its slots.
        let is_alone = self.nodes[primary].is(NodeFlags::FAILING | NodeFlags::NOADDR);
        let is_over = |slot| is_alone && !self.is_unclaimed(slot);
        let mut moves = self.offers().iter().chain(self.imports());
        if has_slots { !is_member } else { moves.all(|it| it.slots.iter().all(is_over)) }
    }

    pub(super) fn on_release(&mut self, replica: NodeIndex, env: Env) {
        let (id, released) = (self.nodes[replica].id, &self.autopilot.released);
        let stays = |&&member: &&NodeId| {
            member != id
                && !released.contains_key(&member)
                && self.shard.is_up_to_date(member, env.boot_ms)
        };
        let members = self.shard.members().current.members.iter().filter(|&&it| it != self.me().id);
        if members.filter(stays).count() >= self.replicas_to_ack() && self.leads() {
            self.autopilot.released.insert(id, env.boot_ms + VALID_MS);
            self.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    fn become_spare(&mut self, env: Env) {
        self.drop_channels_of_primary();
        self.set_as_primary(self.myself);
        self.found_empty_shard(self.is_group(), env);
        if !self.is_group() {
            // Hidden keys are removed in slices, and stay hidden if old files bring them back.
            self.discard_slots(&all_slots().collect());
        }
        self.broadcast_pong(env.now_ms);
    }

    fn claim_lost_slots(&mut self, slots: Vec<Slot>, env: Env) {
        let is_failing = |owner: NodeIndex| self.nodes[owner].is(NodeFlags::FAILING);
        let is_lost = |&slot: &Slot| {
            self.is_unclaimed(slot) || self.slots.owner(slot).is_some_and(is_failing)
        };
        let slots: SlotSet = slots.into_iter().filter(is_lost).collect();
        // Old copies of the keys must be removed first.
        let has_copies = slots.iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
        if !slots.is_empty() && !has_copies && self.may_move_slots(env) {
            log::warn!("Taking {} slots whose keys are lost.", slots.len());
            self.claim_slots(&slots, None, env);
        }
    }
}
