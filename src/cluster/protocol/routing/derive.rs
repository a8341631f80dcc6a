//! The one place that derives the slot table. The table has two inputs:
//!
//! - **The slot map.** It is kept in a [`SlotSource`], which only this file can change. Each change
//!   goes through [`SlotContext::change_slots`] or [`SlotContext::with_slot_map`], and both
//!   update the table before they return, so a caller cannot forget to.
//! - **The primary of each shard.** [`Leaders`] computes it from the node table, which is
//!   inconsistent while a heartbeat or a failover is half processed. Code that changes a role
//!   therefore only sets [`Todo::LEADERS`]. The flag is honored by the next change of the slot map,
//!   and by [`SlotContext::refresh_leaders`], which runs after each packet and at the end of
//!   each event-loop iteration.
//!
//! [`Leaders`]: crate::Leaders
//!
//! The *slot map* says which shard owns each slot (`consensus::slot_map`). The *slot table* says
//! which node handles its requests (`table.rs`).

use std::ops::Deref;

use base::slots::Slot;
use consensus::slot_map::{RangeMap, ShardTerms, SlotMapContext, SlotSpan, SlotStatus, Slots};

use crate::protocol::ownership::SlotContext;
use crate::protocol::slot_states::span_of;
use crate::protocol::{Env, Epoch, NodeFlags, Router, SaveUrgency, ShardId, SlotStates, Todo};

/// The slot states from which the slot table is derived. Other files can read them, but can change
/// them only through the methods in this file.
pub(in crate::protocol) struct SlotSource(SlotStates);

impl Deref for SlotSource {
    type Target = SlotStates;

    #[inline]
    fn deref(&self) -> &SlotStates {
        &self.0
    }
}

impl SlotSource {
    /// Wraps the states of a starting node. [`SlotContext::refresh_leaders`] derives its table.
    pub fn new(states: SlotStates) -> SlotSource {
        SlotSource(states)
    }

    /// Records a new term, so that a replaced primary stops writing versions at once. The table
    /// follows with the next refresh, because a new term also sets [`Todo::LEADERS`].
    pub fn learn_term(&mut self, shard: ShardId, epoch: u64) {
        self.0.change(|map| map.learn_terms(&ShardTerms([(shard, epoch)].into())));
    }

    /// Notes that nodes.conf, which also shows the slot table, is out of date.
    pub fn note_unsaved_change(&mut self, urgency: SaveUrgency) {
        self.0.change_count.note(urgency);
    }
}

impl SlotContext<'_> {
    /// Changes the slot states, and brings the slot table up to date.
    pub(in crate::protocol) fn change_slots<R>(
        &mut self,
        change: impl FnOnce(&mut SlotStates) -> R,
    ) -> R {
        let result = change(&mut self.slot_states.0);
        self.refresh_leaders();
        result
    }

    /// Like [`SlotContext::change_slots`], for the rules that depend on the rest of the node.
    pub(in crate::protocol) fn with_slot_map<R>(
        &mut self,
        env: Env,
        change: impl FnOnce(&mut SlotStates, &SlotMapContext<'_, ShardId>) -> R,
    ) -> R {
        self.refresh_leaders();

        let config_epoch = self.me().config_epoch.0;
        let max_epoch = self.leaders.max_epoch(self.nodes()).0;
        let peers = self.slot_states.peer_shards(env.now_ms, self.leaders, self.nodes());
        let has_lease = self.role.has_lease(env.now_ms) && self.moves().may_write_versions();
        let is_cluster_up = self.routing.size() > 0
            && self.electorate().reaches_majority()
            && !(self.settings.require_full_coverage && self.has_failing_owner());

        let is_group = self.settings.is_group();
        let in_flight = &*self.in_flight;
        let is_occupied = |&slot: &Slot| {
            (!is_group && env.keys.keys_in_slot(slot) > 0) || in_flight.has_batch(slot)
        };
        let occupied = |span: SlotSpan| {
            let slots = (span.first()..=span.last()).map(Slot).filter(is_occupied);
            slots.map(|slot| (span_of(slot), ())).collect()
        };

        let cx = SlotMapContext {
            peers: &peers,
            occupied: &occupied,
            has_lease,
            is_cluster_up,
            knows_foreign_node: self.leaders.is_mixed(),
            config_epoch,
            // Exclude this node's own epoch, so that all slots of one resharding get the same
            // version and remain a single range in the map.
            others_epoch: max_epoch - u64::from(config_epoch == max_epoch && max_epoch > 0),
        };
        let result = change(&mut self.slot_states.0, &cx);
        self.refresh_leaders();
        result
    }

    /// Whether some slots belong to a node that does not answer.
    fn has_failing_owner(&self) -> bool {
        let mut nodes = self.nodes().iter();
        nodes.any(|(index, node)| node.is(NodeFlags::FAILING) && self.routing.owns_slots(index))
    }

    /// Applies pending changes of roles to the leaders, and recomputes the rows of the changed
    /// slots, or all rows if any shard has a new primary. The node table must be consistent. This
    /// costs almost nothing if nothing has changed.
    pub(in crate::protocol) fn refresh_leaders(&mut self) {
        // One pass can change the inputs again, for example when it finds that a shard has ended.
        loop {
            let has_new_leaders = self.out.todo.contains(Todo::LEADERS) && self.update_leaders();
            if !has_new_leaders && !self.slot_states.has_changes() {
                return;
            }

            let changes = self.slot_states.0.take_changes();
            let slots = if has_new_leaders { &Slots::all() } else { &changes.slots };
            let mut statuses = self.slot_states.statuses(slots);
            if self.slot_states.0.name_ends(&statuses) {
                statuses = self.slot_states.statuses(slots);
            }
            self.raise_current_epoch(&statuses);

            let SlotContext { settings, leaders, role, slot_states, routing, .. } = &*self;
            let router =
                Router { settings, nodes: self.nodes(), leaders, role, slot_states, routing };
            let is_replaced = router.is_replaced();
            let rows = statuses.filter_map(|status| Some(router.row_of(status, is_replaced)));
            let changed_rows = self.routing.slots.update(&rows);
            self.on_routing_change(&changes, &changed_rows, &statuses);
        }
    }

    /// Finds the primary of each shard again. Returns whether any shard has a new one.
    fn update_leaders(&mut self) -> bool {
        self.out.todo.remove(Todo::LEADERS);
        let table = self.routing.slots();
        let Some(ends) = self.leaders.update(&self.peers.nodes, |node| table.count_of(node) > 0)
        else {
            return false;
        };

        let states = &mut self.slot_states.0;
        for (shard, end) in ends {
            states.on_shard_end(shard, end);
        }
        states.on_new_leaders(|shard| self.leaders.primary(shard).is_some());
        true
    }

    /// Keeps the current epoch at or above all epochs in the map, because a new term or forced
    /// assignment must exceed them.
    fn raise_current_epoch(&mut self, statuses: &RangeMap<SlotStatus<ShardId>>) {
        let versions = statuses.iter().filter_map(|(_, status)| status.newest);
        let in_versions = versions.map(|version| version.force_epoch.max(version.epoch));
        let in_terms = self.slot_states.map().terms().0.values().copied();
        let greatest = in_versions.chain(in_terms).max().unwrap_or(0);
        self.leaders.note_epoch(Epoch(greatest));
    }
}
