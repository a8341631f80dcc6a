//! Operations that change the cluster: the subcommands of CLUSTER. Each operation checks everything
//! before it changes anything. This file defines all error messages for refused operations, with
//! Redis's wording.

use std::fmt;

use super::{Action, Cluster, Env, Epoch, NodeId, NodeIndex, ShardId, SlotSet, Todo, all_slots};
use crate::base::text::error_text;
use crate::keyspace::Slot;

/// The reason for refusing an operation. `Display` gives Redis's message, without the error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminError {
    InvalidSlot,
    EndBeforeStart(Slot, Slot),
    /// The slot already has an owner.
    SlotBusy(Slot),
    SlotUnassigned(Slot),
    SlotTwice(Slot),
    /// TRIMSLOTS names a slot whose keys are in use.
    SlotServed(Slot),
    /// SETSLOT on a replica.
    SetSlotOnReplica,
    /// SETSLOT on a primary that has no term.
    NoTerm,
    /// SETSLOT for a slot of an atomic migration.
    MovingWhole(Slot),
    NotOwner(Slot),
    OwnerAlready(Slot),
    /// The source or target of a slot migration is unknown. Holds the id as the user wrote it.
    UnknownPeer(Box<[u8]>),
    /// The target node is a replica, which cannot own slots.
    TargetNotPrimary,
    /// The other end of a slot migration is this node. Clients would be sent here again and again.
    TargetIsMyself,
    /// The slot still has keys on this node, so it cannot be given to another node.
    HoldsKeys(Slot),
    /// The node is unknown. Holds the id as the user wrote it.
    UnknownNode(Box<[u8]>),
    /// MEET with an invalid address. Holds the address as the user wrote it.
    InvalidAddress {
        ip: Box<[u8]>,
        port: Box<[u8]>,
    },
    FlushNeedsEmpty,
    ResetNeedsEmpty,
    ForgetMyself,
    ForgetMyPrimary,
    ForgetAfterElection,
    NotAPrimary,
    ReplicateMyself,
    ReplicateReplica,
    ReplicateNeedsEmpty,
    FailoverOnPrimary,
    FailoverOfUnknown,
    FailoverOfFailed,
    InvalidEpoch(i64),
    EpochNeedsSingleNode,
    EpochAlreadySet,
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidSlot => f.write_str("Invalid or out of range slot"),
            Self::SetSlotOnReplica => f.write_str("Please use SETSLOT only with masters."),
            Self::NoTerm => f.write_str("The shard is electing its primary. Try again later."),
            Self::TargetNotPrimary => f.write_str("Target node is not a master"),
            Self::TargetIsMyself => f.write_str("Target node is myself"),
            Self::FlushNeedsEmpty => f.write_str("DB must be empty to perform CLUSTER FLUSHSLOTS."),
            Self::ResetNeedsEmpty => {
                f.write_str("CLUSTER RESET can't be called with master nodes containing keys")
            }
            Self::ForgetMyself => f.write_str("I tried hard but I can't forget myself..."),
            Self::ForgetMyPrimary => f.write_str("Can't forget my master!"),
            Self::ForgetAfterElection => f.write_str(
                "Can't forget my master! The election no longer waits for it. Try again later.",
            ),
            Self::NotAPrimary => f.write_str("The specified node is not a master"),
            Self::ReplicateMyself => f.write_str("Can't replicate myself"),
            Self::ReplicateReplica => f.write_str("I can only replicate a master, not a replica."),
            Self::ReplicateNeedsEmpty => {
                f.write_str("To set a master the node must be empty and without assigned slots.")
            }
            Self::FailoverOnPrimary => f.write_str("You should send CLUSTER FAILOVER to a replica"),
            Self::FailoverOfUnknown => f.write_str("I'm a replica but my master is unknown to me"),
            Self::FailoverOfFailed => {
                f.write_str("Master is down or failed, please use CLUSTER FAILOVER FORCE")
            }
            Self::EpochNeedsSingleNode => f.write_str(
                "The user can assign a config epoch only when the node does not know any other \
                 node.",
            ),
            Self::EpochAlreadySet => f.write_str("Node config epoch is already non-zero"),
            Self::EndBeforeStart(Slot(start), Slot(end)) => {
                let words = "is greater than end slot number";
                write!(f, "start slot number {start} {words} {end}")
            }
            Self::SlotBusy(Slot(slot)) => write!(f, "Slot {slot} is already busy"),
            Self::SlotUnassigned(Slot(slot)) => write!(f, "Slot {slot} is already unassigned"),
            Self::SlotTwice(Slot(slot)) => write!(f, "Slot {slot} specified multiple times"),
            Self::SlotServed(Slot(slot)) => write!(f, "the slot {slot} is served by this node"),
            Self::MovingWhole(Slot(slot)) => {
                write!(f, "An atomic migration of slot {slot} is still in progress")
            }
            Self::NotOwner(Slot(slot)) => write!(f, "I'm not the owner of hash slot {slot}"),
            Self::OwnerAlready(Slot(slot)) => {
                write!(f, "I'm already the owner of hash slot {slot}")
            }
            Self::HoldsKeys(Slot(slot)) => write!(
                f,
                "Can't assign hashslot {slot} to a different node while I still hold keys for \
                     this hash slot."
            ),
            Self::UnknownPeer(id) => write!(f, "I don't know about node {}", error_text(id)),
            Self::UnknownNode(id) => write!(f, "Unknown node {}", error_text(id)),
            Self::InvalidAddress { ip, port } => {
                let (ip, port) = (error_text(ip), error_text(port));
                write!(f, "Invalid node address specified: {ip}:{port}")
            }
            Self::InvalidEpoch(epoch) => write!(f, "Invalid config epoch specified: {epoch}"),
        }
    }
}

impl std::error::Error for AdminError {}

/// The action of SETSLOT. Node ids are as the user wrote them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotChange<'a> {
    /// MIGRATING: the slot moves from this node to the given node.
    Migrating(&'a [u8]),
    /// IMPORTING: the slot moves from the given node to this node.
    Importing(&'a [u8]),
    /// STABLE: the slot does not move.
    Stable,
    /// NODE: the given node owns the slot.
    Node(&'a [u8]),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResetKind {
    /// Forgets slots, slot migrations and other nodes.
    #[default]
    Soft,
    /// Also resets the epochs, and gives the node a new id.
    Hard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverKind {
    /// Needs the primary and the votes of the other primaries.
    Plain,
    /// FORCE: does not need the primary.
    Force,
    /// TAKEOVER: needs neither the primary nor votes.
    Takeover,
}

impl Cluster {
    // ---- finding nodes

    /// Finds a node by the id that a user wrote.
    pub fn find_node(&self, id: &[u8]) -> Option<NodeIndex> {
        NodeId::parse(id).ok().and_then(|id| self.nodes.find(&id))
    }

    /// Finds a node by the id that a user wrote, or returns Redis's error.
    pub fn expect_node(&self, id: &[u8]) -> Result<NodeIndex, AdminError> {
        self.find_node(id).ok_or_else(|| AdminError::UnknownNode(id.into()))
    }

    /// Finds a primary by the id that a user wrote, to list its replicas.
    pub fn expect_primary(&self, id: &[u8]) -> Result<NodeIndex, AdminError> {
        let node = self.expect_node(id)?;
        if self.nodes[node].is_replica() { Err(AdminError::NotAPrimary) } else { Ok(node) }
    }

    // ---- slots

    /// Assigns slots without an owner to this node (ADDSLOTS, ADDSLOTSRANGE). Each range has a
    /// first and a last slot. If a range is invalid or a slot has an owner, no slot changes.
    pub fn add_slots(
        &mut self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
    ) -> Result<(), AdminError> {
        let busy = |cluster: &Cluster, slot| cluster.slots.owner(slot).is_some();
        let slots = self.chosen(ranges, |cluster, slot| {
            if busy(cluster, slot) { Err(AdminError::SlotBusy(slot)) } else { Ok(()) }
        })?;
        self.reassign(&slots, Some(self.myself()));
        Ok(())
    }

    /// Makes this node forget the owners of slots (DELSLOTS, DELSLOTSRANGE). For `ranges`, see
    /// [`Cluster::add_slots`].
    pub fn del_slots(
        &mut self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
    ) -> Result<(), AdminError> {
        let slots = self.chosen(ranges, |cluster, slot| {
            let owned = cluster.slots.owner(slot).is_some();
            if owned { Ok(()) } else { Err(AdminError::SlotUnassigned(slot)) }
        })?;
        self.reassign(&slots, None);
        Ok(())
    }

    /// Returns the slots whose keys TRIMSLOTS removes. For `ranges`, see [`Cluster::add_slots`].
    /// Unless `is_obeyed`, the shard of this node must neither own nor import any of them.
    pub fn slots_to_trim(
        &self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
        is_obeyed: bool,
    ) -> Result<SlotSet, AdminError> {
        let slots = self.slots_of_ranges(ranges)?;
        let primary = self.primary_of(self.myself);
        let is_served = |&slot: &Slot| {
            primary.is_some() && self.slots.owner(slot) == primary
                || self.slots.importing_from(slot).is_some()
                || self.offers().iter().chain(self.imports()).any(|it| it.slots.contains(slot))
        };
        if !is_obeyed && let Some(slot) = slots.iter().find(is_served) {
            return Err(AdminError::SlotServed(slot));
        }
        Ok(slots)
    }

    /// Returns the slots of some ranges. For `ranges`, see [`Cluster::add_slots`].
    pub fn slots_of_ranges(
        &self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
    ) -> Result<SlotSet, AdminError> {
        self.chosen(ranges, |_, _| Ok(()))
    }

    fn chosen(
        &self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
        check: impl Fn(&Cluster, Slot) -> Result<(), AdminError>,
    ) -> Result<SlotSet, AdminError> {
        let mut chosen = SlotSet::default();
        for range in ranges {
            let (start, end) = range?;
            if start > end {
                return Err(AdminError::EndBeforeStart(start, end));
            }
            for slot in (start.0..=end.0).map(Slot) {
                check(self, slot)?;
                if !chosen.insert(slot) {
                    return Err(AdminError::SlotTwice(slot));
                }
            }
        }
        Ok(chosen)
    }

    /// Sets the owner of slots and ends their import.
    fn reassign(&mut self, slots: &SlotSet, owner: Option<NodeIndex>) {
        for slot in slots.iter() {
            self.slots.set_importing(slot, None);
            self.assign_slot(slot, owner);
        }
        self.mark(Todo::UPDATE_STATE | Todo::SAVE | Todo::FSYNC);
    }

    /// Removes this node as the owner of all its slots (FLUSHSLOTS).
    pub fn flush_slots(&mut self, env: Env<'_>) -> Result<(), AdminError> {
        if !env.keys.is_empty() {
            return Err(AdminError::FlushNeedsEmpty);
        }
        self.release_slots(self.myself());
        self.mark(Todo::UPDATE_STATE | Todo::SAVE);
        Ok(())
    }

    /// Returns an error if this node is a replica, which must not run SETSLOT. The command calls
    /// this before it parses its arguments.
    pub fn check_set_slot(&self) -> Result<(), AdminError> {
        if self.me().is_replica() {
            return Err(AdminError::SetSlotOnReplica);
        }
        if self.leads() { Ok(()) } else { Err(AdminError::NoTerm) }
    }

    /// Changes the state of one slot (SETSLOT). If the source must agree first, this node asks it
    /// until `until_ms`.
    pub fn set_slot(
        &mut self,
        slot: Slot,
        change: SlotChange<'_>,
        until_ms: u64,
        env: Env<'_>,
    ) -> Result<(), AdminError> {
        self.check_set_slot()?;
        if self.is_moving_whole(slot, env) {
            return Err(AdminError::MovingWhole(slot));
        }
        let mine = self.slots.owner(slot) == Some(self.myself());
        match change {
            SlotChange::Migrating(_) if !mine => return Err(AdminError::NotOwner(slot)),
            SlotChange::Migrating(to) => {
                let to = self.peer(to)?;
                self.slots.set_migrating(slot, Some(to));
                // Save this at once. After a power failure, only nodes.conf shows that both nodes
                // may have keys of the slot.
                self.mark(Todo::FSYNC);
            }
            SlotChange::Importing(_) if mine => return Err(AdminError::OwnerAlready(slot)),
            SlotChange::Importing(from) => {
                let from = self.peer(from)?;
                self.begin_import(slot, from);
                if self.slots.importing().len() == 1 {
                    self.ask_for_libraries(env);
                }
            }
            SlotChange::Stable => {
                self.slots.set_importing(slot, None);
                self.slots.set_migrating(slot, None);
            }
            SlotChange::Node(id) => {
                let node = self.expect_node(id)?;
                self.check_owner(slot, node, env)?;
                if node != self.myself {
                    self.give_slot(slot, node, false, env);
                } else {
                    if env.keys.keys_in_slot(slot) == 0 {
                        self.slots.set_migrating(slot, None);
                    }
                    self.take_or_demand(slot, until_ms, env);
                }
            }
        }
        self.mark(Todo::SAVE | Todo::UPDATE_STATE);
        Ok(())
    }

    /// Finds the other node of a slot migration.
    fn peer(&self, id: &[u8]) -> Result<NodeIndex, AdminError> {
        let node = self.find_node(id).ok_or_else(|| AdminError::UnknownPeer(id.into()))?;
        if node == self.myself {
            return Err(AdminError::TargetIsMyself);
        }
        if self.nodes[node].is_replica() { Err(AdminError::TargetNotPrimary) } else { Ok(node) }
    }

    fn check_owner(&self, slot: Slot, node: NodeIndex, env: Env<'_>) -> Result<(), AdminError> {
        if self.nodes[node].is_replica() {
            return Err(AdminError::TargetNotPrimary);
        }
        let given_away = self.slots.owner(slot) == Some(self.myself()) && node != self.myself();
        if given_away && self.holds_keys(slot, env) {
            return Err(AdminError::HoldsKeys(slot));
        }
        Ok(())
    }

    // ---- nodes

    /// Removes a node, and keeps gossip from adding it again for a while (FORGET). Also succeeds
    /// if the node was already forgotten at another node's request, or is only known as a member.
    pub fn forget(&mut self, id: &[u8], now_ms: u64) -> Result<(), AdminError> {
        let Some(node) = self.find_node(id) else {
            let seconds = self.settings.forget_seconds;
            let known = NodeId::parse(id).is_ok_and(|id| {
                self.forget_unknown_member(id, seconds, now_ms) || self.is_forbidden(&id, now_ms)
            });
            return if known { Ok(()) } else { Err(AdminError::UnknownNode(id.into())) };
        };
        if node == self.myself() {
            return Err(AdminError::ForgetMyself);
        }
        if self.me().is_replica() && self.me().replica_of == Some(node) {
            return Err(match self.give_up_failed_primary(node) {
                true => AdminError::ForgetAfterElection,
                false => AdminError::ForgetMyPrimary,
            });
        }
        let id = self.nodes[node].id;
        self.forbid(id, self.settings.forget_seconds, now_ms);
        self.remove_node(node);
        self.mark(Todo::UPDATE_STATE | Todo::SAVE);
        Ok(())
    }

    /// Makes this node forget all other nodes and own no slots (RESET).
    pub fn reset(&mut self, kind: ResetKind, env: Env<'_>) -> Result<(), AdminError> {
        let has_keys = || all_slots().any(|slot| env.keys.keys_in_slot(slot) > 0);
        if self.me().is_primary() && has_keys() {
            return Err(AdminError::ResetNeedsEmpty);
        }
        self.forget_everything(kind, env);
        Ok(())
    }

    pub(super) fn forget_everything(&mut self, kind: ResetKind, env: Env<'_>) {
        let was_replica = self.me().is_replica();
        self.set_as_primary(self.myself());
        all_slots().for_each(|slot| self.assign_slot(slot, None));
        for node in self.nodes.indexes() {
            if node != self.myself() {
                self.remove_node(node);
            }
        }
        self.forgotten.clear();
        if kind == ResetKind::Hard {
            self.reset_identity();
        }
        self.shards.clear();
        self.affiliation = Default::default();
        self.relay.reset();
        self.found_empty_shard(was_replica, env);
    }

    /// Makes a replica a primary without slots and keys, which stays in the cluster (REPLICATE NO
    /// ONE). Does nothing on a primary.
    pub fn detach_from_primary(&mut self, env: Env<'_>) {
        if self.me().is_replica() {
            log::info!("Leaving the shard, to be a primary without slots (user request).");
            self.drop_channels_of_primary();
            self.set_as_primary(self.myself());
            self.found_empty_shard(true, env);
            self.broadcast_pong(env.now_ms);
        }
    }

    /// Moves this primary, which has no slots, to a shard of its own.
    pub(super) fn found_empty_shard(&mut self, was_replica: bool, env: Env<'_>) {
        let shard = ShardId::random(&mut self.rng);
        self.join_shard(shard);
        self.end_manual_failover();
        self.follow_primary();
        if was_replica {
            // The keys belong to the former primary.
            let with_keys = all_slots().filter(|&slot| env.keys.keys_in_slot(slot) > 0);
            self.actions.extend(with_keys.map(Action::DropSlotKeys));
        }
        self.mark(Todo::SAVE | Todo::UPDATE_STATE | Todo::FSYNC);
    }

    /// Sets the epochs to 0 and takes a new id (RESET HARD).
    pub fn reset_identity(&mut self) {
        self.current_epoch = Epoch(0);
        (self.last_vote_epoch, self.run.old_vote_epoch) = (Epoch(0), Epoch(0));
        self.me_mut().voted_epoch = Epoch(0);
        let id = NodeId::random(&mut self.rng);
        self.nodes.rename(self.myself, id);
        self.me_mut().config_epoch = Epoch(0);
        log::info!("configEpoch set to 0 via CLUSTER RESET HARD");
        log::info!("Node hard reset, now I'm {id}");
        self.restart_protocol(Default::default());
        self.note_first_place();
    }

    /// Makes this node a replica (REPLICATE).
    pub fn replicate(&mut self, id: &[u8], env: Env<'_>) -> Result<(), AdminError> {
        let primary = self.expect_node(id)?;
        if primary == self.myself() {
            return Err(AdminError::ReplicateMyself);
        }
        if self.nodes[primary].is_replica() {
            return Err(AdminError::ReplicateReplica);
        }
        let owns = self.slots.count_of(self.myself()) > 0 || !self.offers().is_empty();
        if self.me().is_primary() && (owns || !env.keys.is_empty()) {
            return Err(AdminError::ReplicateNeedsEmpty);
        }
        self.become_replica_of(primary);
        Ok(())
    }

    /// Starts a manual failover, in which this replica becomes the primary of its shard (FAILOVER).
    /// With FORCE, a primary that waits for its members goes on without them.
    pub fn failover(&mut self, kind: FailoverKind, env: Env<'_>) -> Result<(), AdminError> {
        if self.me().is_primary() {
            if kind != FailoverKind::Force || self.has_lease(env.boot_ms) {
                return Err(AdminError::FailoverOnPrimary);
            }
            self.stand_without_promises(env);
            return Ok(());
        }
        let Some(primary) = self.me().replica_of.and_then(|primary| self.nodes.get(primary)) else {
            return Err(AdminError::FailoverOfUnknown);
        };
        let works = !primary.has_failed() && primary.link.is_some();
        if kind == FailoverKind::Plain && !works {
            return Err(AdminError::FailoverOfFailed);
        }
        self.start_manual_failover(kind, env);
        Ok(())
    }

    // ---- epochs

    /// Sets the first config epoch of a node that knows no other nodes (SET-CONFIG-EPOCH). So the
    /// nodes of a new cluster have different epochs from the start.
    pub fn set_config_epoch(&mut self, epoch: i64) -> Result<(), AdminError> {
        let given = u64::try_from(epoch).map_err(|_| AdminError::InvalidEpoch(epoch))?;
        if self.nodes.len() > 1 {
            return Err(AdminError::EpochNeedsSingleNode);
        }
        if self.me().config_epoch != Epoch(0) {
            return Err(AdminError::EpochAlreadySet);
        }
        self.me_mut().config_epoch = Epoch(given);
        self.current_epoch = self.current_epoch.max(Epoch(given));
        log::info!("configEpoch set to {given} via CLUSTER SET-CONFIG-EPOCH");
        self.mark(Todo::UPDATE_STATE | Todo::SAVE);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
