//! The operations for `crate::autopilot` that no command of an operator has. The planner's view may
//! be old, so each operation checks the present state, and does nothing if it is not safe.

use super::node::Program;
use super::{Cluster, Env, Node, NodeFlags, NodeId, NodeIndex, SlotSet, State, Todo, all_slots};
use crate::keyspace::Slot;

/// How long the planner has to forget a node without an address, before each node does so itself.
const NO_ADDRESS_MS: u64 = 60_000;

impl Cluster {
    pub fn is_stopping(&self) -> bool {
        self.run.shutdown.is_some()
    }

    pub fn is_in_manual_failover(&self) -> bool {
        self.run.manual.is_some()
    }

    /// Whether the shard of `node` has members. If `node` is silent, the answer errs toward yes.
    pub fn may_have_members(&self, node: &Node) -> bool {
        let is_expected = || {
            let record = self.shards.get(&node.shard);
            self.settings.replicas_to_ack > 0 || record.is_some_and(|it| !it.voter.lists.is_empty())
        };
        match node.program {
            _ if node.is(NodeFlags::MYSELF) => self.has_members(),
            Program::Ours { has_members } => {
                has_members || node.is(NodeFlags::FAILING) && is_expected()
            }
            Program::Unknown => is_expected(),
            Program::Other => false,
        }
    }

    /// Makes this primary leave `replica` out of its members for `ms` milliseconds, if enough
    /// other replicas are up to date.
    pub fn release_member(&mut self, replica: NodeId, ms: u64, boot_ms: u64) {
        let stays = |&&member: &&NodeId| {
            ![replica, self.me().id].contains(&member)
                && !self.run.released.contains_key(&member)
                && self.shard.is_up_to_date(member, boot_ms)
        };
        let staying = self.shard.members().current.members.iter().filter(stays).count();
        if staying >= self.replicas_to_ack() && self.leads() {
            self.run.released.insert(replica, boot_ms + ms);
            self.mark(Todo::SHARD | Todo::FAILOVER);
        }
    }

    /// Makes this node a primary without slots and keys, in a shard of its own.
    pub fn become_spare(&mut self, env: Env) {
        assert!(!self.has_slots());
        self.drop_channels_of_primary();
        self.set_as_primary(self.myself);
        self.found_empty_shard(self.is_group(), env);
        if !self.is_group() {
            // Hidden keys are removed in slices, and stay hidden if old files bring them back.
            self.discard_slots(&all_slots().collect());
        }
        self.broadcast_pong(env.now_ms);
    }

    /// Makes this primary the owner of those `slots` that have no working owner.
    pub fn claim_lost_slots(&mut self, slots: &[Slot], env: Env) {
        let is_failing = |owner: NodeIndex| self.nodes[owner].is(NodeFlags::FAILING);
        let is_lost = |&slot: &Slot| {
            self.is_unclaimed(slot) || self.slots.owner(slot).is_some_and(is_failing)
        };
        let slots: SlotSet = slots.iter().copied().filter(is_lost).collect();
        // Old copies of the keys must be removed first, or clients would see them.
        let has_copies = slots.iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
        if !slots.is_empty() && !has_copies && self.may_move_slots(env) {
            log::warn!("Taking {} slots whose keys are lost.", slots.len());
            self.claim_slots(&slots, None, env);
        }
    }

    /// Forgets a node, and bans its ID for `seconds`. Returns whether that has worked.
    pub fn forget_for(&mut self, id: NodeId, seconds: u64, now_ms: u64) -> bool {
        let is_forgotten = self.forget(id.as_bytes(), now_ms).is_ok();
        if is_forgotten {
            self.forbid(id, seconds, now_ms);
        }
        is_forgotten
    }

    /// Forgets one failed node that has lost its address, and that nobody needs. Nobody gossips
    /// about a node without an address. If this node was away when the planner forgot such a
    /// node, this node would otherwise keep it for ever.
    pub fn forget_node_without_address(&mut self, now_ms: u64) {
        if self.state != State::Ok {
            return;
        }
        let needs_successor =
            |it: NodeIndex| self.nodes[it].is(NodeFlags::FAILING) && self.is_voter(it);
        let is_needless = |(index, node): &(NodeIndex, &Node)| {
            node.is(NodeFlags::NOADDR)
                && node.has_failed()
                && node.silent_ms(now_ms) > NO_ADDRESS_MS + self.settings.node_timeout_ms
                && !self.owns_slots(*index)
                && self.replicas_of(*index).next().is_none()
                && !node.replica_of.is_some_and(needs_successor)
                && !self.shard.saved().lists.contains(node.id)
                && self.me().replica_of != Some(*index)
        };
        let needless = self.nodes.iter().find(is_needless).map(|(index, node)| (index, node.id));
        if let Some((index, id)) = needless {
            log::info!("Forgetting node {id}: another node has its address.");
            self.remove_node(index);
            self.mark(Todo::SAVE);
        }
    }
}
