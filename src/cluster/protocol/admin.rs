//! Administrative operations, requested by an operator (mostly CLUSTER subcommands) or by the
//! autopilot.
//!
//! Each operation validates everything before it changes anything. The error messages for all
//! refused operations are defined here, in Redis's wording. The operations on slots are in
//! `slots.rs`.
//!
//! A *term* is the reign of one primary in a shard. In *quorum mode* (`min-replicas-to-ack`), the
//! *members* of a shard are the nodes whose acknowledgements commit its writes.

mod slots;

use std::fmt;

use base::slots::{Slot, all_slots};
use base::text::error_text;
use consensus::slot_map::{Leftovers, RefusalReason, SlotRefusal};

pub use self::slots::SlotAdmin;
use crate::protocol::{Cluster, Env, Epoch, KeyState, NodeId, SlotSet, SlotState, Todo};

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
    /// The slot's previous move is about to finish on its own. The caller may wait and retry.
    Unsettled(Slot),
    /// ADDSLOTS on a replica.
    AddSlotsOnReplica,
    NotOwner(Slot),
    OwnerAlready(Slot),
    /// The source or target of a slot migration is unknown. Holds the id as the user wrote it.
    UnknownPeer(Box<[u8]>),
    /// The target node is a replica, which cannot own slots.
    TargetNotPrimary,
    /// The other end of a slot migration is this node, which would redirect clients in a loop.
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
    /// FORGET names this replica's failed primary. It is not forgotten yet, but the election stops
    /// waiting for it.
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
                write!(f, "start slot number {start} is greater than end slot number {end}")
            }
            Self::SlotBusy(Slot(slot)) => write!(f, "Slot {slot} is already busy"),
            Self::SlotUnassigned(Slot(slot)) => write!(f, "Slot {slot} is already unassigned"),
            Self::SlotTwice(Slot(slot)) => write!(f, "Slot {slot} specified multiple times"),
            Self::SlotServed(Slot(slot)) => write!(f, "the slot {slot} is served by this node"),
            Self::MovingWhole(Slot(slot)) => {
                write!(f, "An atomic migration of slot {slot} is still in progress")
            }
            Self::Unsettled(Slot(slot)) => {
                write!(f, "The last move of slot {slot} has not ended yet. Try again later.")
            }
            Self::AddSlotsOnReplica => f.write_str("Please use ADDSLOTS only with masters."),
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
                write!(f, "Invalid node address specified: {}:{}", error_text(ip), error_text(port))
            }
            Self::InvalidEpoch(epoch) => write!(f, "Invalid config epoch specified: {epoch}"),
        }
    }
}

impl std::error::Error for AdminError {}

impl From<SlotRefusal> for AdminError {
    fn from(SlotRefusal { slot, reason }: SlotRefusal) -> AdminError {
        let slot = Slot(slot);
        match reason {
            RefusalReason::NotPrimary => AdminError::NoTerm,
            RefusalReason::Unassigned => AdminError::SlotUnassigned(slot),
            RefusalReason::NotOwner => AdminError::NotOwner(slot),
            RefusalReason::AlreadyOwner => AdminError::OwnerAlready(slot),
            RefusalReason::HasKeys => AdminError::HoldsKeys(slot),
            RefusalReason::Open | RefusalReason::Moving | RefusalReason::NotMoving => {
                AdminError::MovingWhole(slot)
            }
            RefusalReason::Unresolved | RefusalReason::AwaitsOffer => AdminError::Unsettled(slot),
        }
    }
}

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
    /// Like NODE with this node's ID, but never without the consent of the source.
    RequestTransfer,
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

/// Returns the slots of some ranges. For `ranges`, see [`SlotAdmin::add_slots`].
pub fn slots_of_ranges(
    ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
) -> Result<SlotSet, AdminError> {
    checked_slots(ranges, |_| Ok(()))
}

/// Collects the slots of `ranges`. Fails if a range is reversed, a slot appears twice, or `check`
/// refuses a slot.
fn checked_slots(
    ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
    check: impl Fn(Slot) -> Result<(), AdminError>,
) -> Result<SlotSet, AdminError> {
    let mut chosen = SlotSet::default();
    for range in ranges {
        let (start, end) = range?;
        if start > end {
            return Err(AdminError::EndBeforeStart(start, end));
        }
        for slot in (start.0..=end.0).map(Slot) {
            check(slot)?;
            if !chosen.insert(slot) {
                return Err(AdminError::SlotTwice(slot));
            }
        }
    }
    Ok(chosen)
}

impl Cluster {
    // ---- nodes

    /// Removes a node, and keeps gossip from adding it again for a while (FORGET). Also succeeds
    /// if the node was already forgotten at another node's request, or is only known as a member.
    pub fn forget(&mut self, id: &[u8], now_ms: u64) -> Result<(), AdminError> {
        let Some(node) = self.peers.nodes.find_node(id) else {
            let seconds = self.settings.forget_seconds;
            let known = NodeId::parse(id).is_ok_and(|id| {
                self.with_role(|role, cx| role.forget_unknown_member(id, seconds, now_ms, cx))
                    || self.peers.is_forbidden(&id, now_ms)
            });
            return if known { Ok(()) } else { Err(AdminError::UnknownNode(id.into())) };
        };
        if node == self.myself() {
            return Err(AdminError::ForgetMyself);
        }
        if self.me().is_replica() && self.me().replica_of == Some(node) {
            return Err(if self.with_role(|role, cx| role.give_up_failed_primary(node, cx)) {
                AdminError::ForgetAfterElection
            } else {
                AdminError::ForgetMyPrimary
            });
        }

        let id = self.peers.nodes[node].id;
        self.peers.forbid(id, self.settings.forget_seconds, now_ms, &self.settings);
        self.remove_node(node);
        Ok(())
    }

    /// Makes this node forget all other nodes and own no slots (RESET).
    pub fn reset(&mut self, kind: ResetKind, env: Env<'_>) -> Result<(), AdminError> {
        let is_primary = self.me().is_primary();
        let has_own_keys = |&slot: &Slot| is_primary && env.keys.keys_in_slot(slot) > 0;
        let with_keys: SlotSet = all_slots().filter(has_own_keys).collect();
        // `redis-cli --cluster del-node` may come before a source has deleted the moved keys.
        let is_copy = |state: &SlotState| matches!(state.keys, KeyState::Kept | KeyState::Stale);
        if !self.slot_states.all(&with_keys, is_copy) {
            return Err(AdminError::ResetNeedsEmpty);
        }

        self.forget_everything(kind, env);
        if !with_keys.is_empty() {
            self.slot_context().discard_leftovers(Leftovers::Abandoned, env);
        }
        Ok(())
    }

    /// Makes a replica a primary without slots and keys, which stays in the cluster (REPLICATE NO
    /// ONE). Does nothing on a primary.
    pub fn detach_from_primary(&mut self, env: Env<'_>) {
        if self.me().is_replica() {
            log::info!("Leaving the shard, to be a primary without slots (user request).");
            self.create_empty_shard(true, env);
            self.broadcast_pong(env.now_ms);
        }
    }

    /// Makes this node a primary without slots and keys, in a shard of its own.
    pub fn become_spare(&mut self, env: Env) {
        assert!(!self.has_slots());
        self.leave_shard_with_keys(env);
        self.broadcast_pong(env.now_ms);
    }

    /// Makes this node a replica (REPLICATE).
    pub fn replicate(&mut self, id: &[u8], env: Env<'_>) -> Result<(), AdminError> {
        let primary = self.peers.nodes.expect_node(id)?;
        if primary == self.myself() {
            return Err(AdminError::ReplicateMyself);
        }
        if self.peers.nodes[primary].is_replica() {
            return Err(AdminError::ReplicateReplica);
        }

        // A migration source without keys may leave, because no data depends on it. In quorum mode,
        // however, the target's ownership recovery needs an answer from every source.
        let has_keys =
            self.slot_states.kept_slots().iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
        let is_source = has_keys || (self.role.has_members() && self.moves().has_pending_moves());
        if self.me().is_primary() && (self.has_slots() || is_source || !env.keys.is_empty()) {
            return Err(AdminError::ReplicateNeedsEmpty);
        }

        self.become_replica_of(primary);
        Ok(())
    }

    /// Starts a manual failover, in which this replica becomes the primary of its shard (FAILOVER).
    /// With FORCE, a primary that is waiting for its members proceeds without them.
    pub fn failover(&mut self, kind: FailoverKind, env: Env<'_>) -> Result<(), AdminError> {
        if self.me().is_primary() {
            if kind == FailoverKind::Force && self.router().is_replaced() {
                self.begin_own_term();
                return Ok(());
            }
            // A script that stops a primary and then promotes its replica may find that the primary
            // has already handed over.
            if kind != FailoverKind::Plain
                && !self.role.awaits_operator()
                && self.role.has_just_taken_over(env.now_ms, &self.settings)
            {
                return Ok(());
            }
            let is_stuck = !self.role.has_lease(env.now_ms) || self.role.awaits_operator();
            if kind != FailoverKind::Force || !is_stuck {
                return Err(AdminError::FailoverOnPrimary);
            }
            self.with_role(|role, cx| role.campaign_without_promises(env, cx));
            return Ok(());
        }

        let primary = self.nodes().my_primary().ok_or(AdminError::FailoverOfUnknown)?;
        let is_up = !primary.has_failed() && primary.link.is_some();
        if kind == FailoverKind::Plain && !is_up {
            return Err(AdminError::FailoverOfFailed);
        }

        if kind != FailoverKind::Takeover {
            let is_forced = kind == FailoverKind::Force;
            self.with_role(|role, cx| role.start_manual_failover(is_forced, env.now_ms, cx));
        } else if let Some(term) = self.with_role(|role, cx| role.take_over(env, cx)) {
            self.assume_leadership(term, env);
        }
        Ok(())
    }

    // ---- epochs

    /// BUMPEPOCH. Returns whether the config epoch has changed.
    pub fn bump_epoch(&mut self) -> bool {
        self.leaders.bump_epoch(&mut self.peers.nodes, &mut self.out)
    }

    /// Sets the first config epoch of a node that knows no other nodes (SET-CONFIG-EPOCH), so that
    /// the nodes of a new cluster start with distinct epochs.
    pub fn set_config_epoch(&mut self, epoch: i64) -> Result<(), AdminError> {
        let given = u64::try_from(epoch).map_err(|_| AdminError::InvalidEpoch(epoch))?;
        if self.peers.nodes.len() > 1 {
            return Err(AdminError::EpochNeedsSingleNode);
        }
        if self.me().config_epoch != Epoch(0) {
            return Err(AdminError::EpochAlreadySet);
        }

        self.peers.nodes.edit_me(|me| me.config_epoch = Epoch(given));
        self.leaders.note_epoch(Epoch(given));
        log::info!("configEpoch set to {given} via CLUSTER SET-CONFIG-EPOCH");
        self.out.mark(Todo::UPDATE_STATE);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
