//! The administrative operations on slots: ADDSLOTS, DELSLOTS, SETSLOT and taking over lost slots.
//!
//! A slot changes hands when its owner *offers* it and the new owner *accepts* it. *Quorum mode*
//! means that `min-replicas-to-ack` is in effect.

use std::collections::BTreeMap;

use base::slots::Slot;
use consensus::slot_map::{RefusalReason, SlotCommand, SlotRefusal, Slots};

use super::{AdminError, SlotChange, checked_slots};
use crate::protocol::shared::SharedItems;
use crate::protocol::slot_states::{span_of, to_set, to_slots};
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    Env, KeyState, Libraries, LossCause, NodeFlags, NodeIndex, SlotSet, SlotState, SlotWriter,
    Todo, slot_exchange,
};

/// Validates and performs the slot operations of an operator or the autopilot.
pub struct SlotAdmin<'a> {
    pub(in crate::protocol) writer: SlotWriter<'a>,
    /// A shard that gets its first slots needs the function libraries.
    pub(in crate::protocol) libraries: &'a mut Libraries,
    /// Taking lost slots leaves a report there.
    pub(in crate::protocol) shared: &'a mut SharedItems,
}

impl SlotAdmin<'_> {
    /// Assigns slots without an owner to this node (ADDSLOTS, ADDSLOTSRANGE). Each range has a
    /// first and a last slot. If a range is invalid or a slot has an owner, no slot changes.
    pub fn add_slots(
        &mut self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
        env: Env<'_>,
    ) -> Result<(), AdminError> {
        let cx = &self.writer.cx;
        let slots = checked_slots(ranges, |slot| match cx.routing.slots().owner(slot) {
            Some(_) => Err(AdminError::SlotBusy(slot)),
            None => Ok(()),
        })?;
        if cx.me().is_replica() {
            return Err(AdminError::AddSlotsOnReplica);
        }
        Ok(self.writer.execute(SlotCommand::AddSlots, &to_slots(&slots), env)?)
    }

    /// Makes this node forget the owners of slots (DELSLOTS, DELSLOTSRANGE). For `ranges`, see
    /// [`SlotAdmin::add_slots`].
    pub fn del_slots(
        &mut self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
        env: Env<'_>,
    ) -> Result<(), AdminError> {
        let slots = checked_slots(ranges, |slot| {
            let owned = self.writer.cx.routing.slots().owner(slot).is_some();
            if owned { Ok(()) } else { Err(AdminError::SlotUnassigned(slot)) }
        })?;
        Ok(self.writer.execute(SlotCommand::DelSlots, &to_slots(&slots), env)?)
    }

    /// Removes this node as the owner of all its slots (FLUSHSLOTS).
    pub fn flush_slots(&mut self, env: Env<'_>) -> Result<(), AdminError> {
        if !env.keys.is_empty() {
            return Err(AdminError::FlushNeedsEmpty);
        }
        let cx = &self.writer.cx;
        let owned = cx.routing.slots().owned_by(cx.myself()).cloned().unwrap_or_default();
        Ok(self.writer.execute(SlotCommand::DelSlots, &to_slots(&owned), env)?)
    }

    /// Changes the state of one slot (SETSLOT). If the source must agree first, this node keeps
    /// asking it until `until_ms`.
    pub fn set_slot(
        &mut self,
        slot: Slot,
        change: SlotChange<'_>,
        until_ms: u64,
        env: Env<'_>,
    ) -> Result<(), AdminError> {
        let cx = &self.writer.cx;
        cx.moves().check_set_slot()?;

        let is_mine = cx.routing.slots().owner(slot) == Some(cx.myself());
        let command = match change {
            SlotChange::Migrating(_) if !is_mine => return Err(AdminError::NotOwner(slot)),
            SlotChange::Migrating(to) => SlotCommand::SetMigrating(cx.nodes().shard_of_peer(to)?),
            SlotChange::Importing(_) if is_mine => return Err(AdminError::OwnerAlready(slot)),
            SlotChange::Importing(from) => {
                SlotCommand::SetImporting(cx.nodes().shard_of_peer(from)?)
            }
            SlotChange::Stable => SlotCommand::SetStable,
            SlotChange::Node(id) => match cx.peers.nodes.expect_node(id)? {
                node if node == cx.myself() => {
                    return self.take_slot(slot, true, until_ms, env);
                }
                node if cx.peers.nodes[node].is_replica() => {
                    return Err(AdminError::TargetNotPrimary);
                }
                _ => SlotCommand::SetNode(cx.nodes().shard_of_peer(id)?),
            },
            SlotChange::RequestTransfer => return self.take_slot(slot, false, until_ms, env),
        };

        match self.writer.execute(command, &span_of(slot).into(), env) {
            // After DELSLOTS, the map still names this shard until the new owner's forced
            // assignment arrives.
            Err(SlotRefusal { reason: RefusalReason::AlreadyOwner, .. }) if !is_mine => {
                return Err(AdminError::Unsettled(slot));
            }
            result => result?,
        }

        if matches!(command, SlotCommand::SetImporting(_))
            && self.writer.cx.routing.slots().importing().len() == 1
        {
            self.ask_for_libraries(env);
        }
        Ok(())
    }

    /// Makes this shard the owner of a slot.
    ///
    /// In quorum mode, an imported slot is only accepted after the source has offered it, and this
    /// node requests that offer until `until_ms`. Outside quorum mode, `may_force` takes the slot
    /// without asking, as Redis does.
    fn take_slot(
        &mut self,
        slot: Slot,
        may_force: bool,
        until_ms: u64,
        env: Env<'_>,
    ) -> Result<(), AdminError> {
        let slots = span_of(slot).into();
        let shard = self.writer.cx.me().shard;
        let is_importing = self.writer.cx.slot_states.state(slot).keys == KeyState::Importing;
        if !is_importing && !may_force {
            return Ok(());
        }

        if is_importing {
            log::info!("configEpoch updated after importing slot {}", slot.0);
            if self.writer.cx.bump_epoch() {
                self.writer.cx.out.mark(Todo::ANNOUNCE);
            }
            if may_force && !self.writer.cx.role.has_members() {
                return Ok(self.writer.execute(SlotCommand::ForceAssign, &slots, env)?);
            }
        }

        match self.writer.execute(SlotCommand::SetNode(shard), &slots, env) {
            Err(SlotRefusal { reason: RefusalReason::AwaitsOffer, .. }) => {
                self.writer.cx.change_slots(|states| states.request_transfer(slot, until_ms));
                slot_exchange::send_transfer_requests(&mut self.writer.cx, self.writer.rng, env);
                Ok(())
            }
            result => Ok(result?),
        }
    }

    /// Makes this primary the owner of those `slots` that have no live owner. A slot that was lost
    /// between the transfer's offer and its acceptance returns to the migration source instead,
    /// because that still has the keys.
    pub fn claim_lost_slots(&mut self, slots: &[Slot], env: Env) {
        let cx = &self.writer.cx;
        let is_failing = |owner: NodeIndex| cx.peers.nodes[owner].is(NodeFlags::FAILING);
        let is_lost = |&slot: &Slot| {
            cx.slot_states.state(slot).is_unclaimed
                || cx.routing.slots().owner(slot).is_none_or(is_failing)
        };
        let lost = to_slots(&slots.iter().copied().filter(is_lost).collect());

        let mut takers: BTreeMap<NodeIndex, SlotSet> = BTreeMap::new();
        for (span, status) in cx.slot_states.statuses(&lost).iter() {
            let source =
                status.newest.and_then(|version| cx.leaders.primary(version.migration_source()?));
            let taker =
                source.filter(|&source| !is_failing(source)).unwrap_or(cx.peers.nodes.myself());
            takers.entry(taker).or_default().add(&to_set(&Slots::from(span)));
        }

        for (taker, slots) in takers {
            if taker == self.writer.cx.myself() {
                self.take_lost_slots(&slots, env);
            } else {
                self.writer.cx.peers.send_message(taker, &BusMessage::ClaimLost { slots });
            }
        }
    }

    /// Assigns `slots` to this shard by force. Does nothing while it cannot do so safely.
    fn take_lost_slots(&mut self, slots: &SlotSet, env: Env) {
        // Keys left over from an earlier migration must be removed first, or clients would see
        // them.
        let is_ready =
            |state: &SlotState| !matches!(state.keys, KeyState::Stale | KeyState::Arriving);
        if self.writer.cx.slot_states.all(slots, is_ready)
            && self.writer.cx.moves().may_move_slots(env)
        {
            log::warn!("Taking {} slots whose owner is lost.", slots.len());
            self.writer.cx.bump_epoch();
            let forced = self.writer.execute(SlotCommand::ForceAssign, &to_slots(slots), env);
            forced.expect("the slots have no migration and no stale keys");
            LossCause::LostShard.report_slots(
                SlotSet::default(),
                self.shared,
                &self.writer.cx,
                env.now_ms,
            );
            self.writer.cx.out.mark(Todo::ANNOUNCE);
        }
    }

    /// Requests the function libraries if this node needs them and can store them now. The cron
    /// repeats the request.
    pub(in crate::protocol) fn ask_for_libraries(&mut self, env: Env) {
        let cx = &mut self.writer.cx;
        let may_write = cx.moves().may_move_slots(env);
        self.libraries.ask(may_write, cx.settings, cx.peers, cx.leaders, cx.routing);
    }

    /// Call this after performing a
    /// [`ClusterAction::CopyLibraries`](crate::ClusterAction::CopyLibraries). Returns true if no
    /// further copy will follow.
    pub fn note_libraries_copied(&mut self) -> bool {
        let cx = &self.writer.cx;
        self.libraries.note_libraries_copied(&cx.peers.nodes, cx.routing)
    }
}
