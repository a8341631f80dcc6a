//! The commands that operators and atomic migrations send to a primary, and the reasons for
//! refusing them.
//!
//! A slot changes hands in two steps: the owner *offers* it, and the new owner *accepts* it. A
//! *forced assignment* takes a slot without an offer. To *close* a slot is to clear its MIGRATING
//! or IMPORTING state, and a *foreign* node runs Redis or Valkey. The [parent module](super) has
//! the details and the numbered invariants.

/// A command that applies to a set of slots. Each `Id` is another shard, except in
/// [`SlotCommand::SetNode`], where it may be this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SlotCommand<Id> {
    /// Starts an atomic migration to the given shard. The source keeps serving the keys. The server
    /// issues this after it has copied them, immediately before [`SlotCommand::OfferTransfer`].
    Export(Id),
    /// Offers the exported slots to the target. Writes must be paused, and the target must have all
    /// keys. A foreign target needs no offer, because its claim ends the export.
    OfferTransfer,
    /// Prepares the target of an atomic migration to receive the keys from the given shard.
    Import(Id),
    /// Ends an import with a forced assignment, because the foreign source has told the target to
    /// take over.
    AcceptFromForeign,
    /// ADDSLOTS: closes the slots and forces their assignment, which is a merge for a slot that has
    /// keys here. The caller must check that this node shows no owner for them.
    AddSlots,
    /// Closes the slots and forces their assignment. This is used for the slots of a lost shard
    /// and, outside quorum mode, for an imported slot, as SETSLOT NODE does in Redis.
    ForceAssign,
    /// DELSLOTS, or FLUSHSLOTS for this shard's slots. They appear unassigned on this node only.
    DelSlots,
    /// SETSLOT MIGRATING.
    SetMigrating(Id),
    /// SETSLOT IMPORTING.
    SetImporting(Id),
    /// SETSLOT STABLE.
    SetStable,
    /// SETSLOT NODE. On the named shard, this is a forced assignment unless the shard is importing
    /// the slot. On the owner, it is an offer. Any other shard only changes its local view.
    SetNode(Id),
}

/// Why a node has keys that the log of its present shard does not explain (invariant 12).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Leftovers<Id> {
    /// The node was a replica in that shard, and has won an election in its present shard before it
    /// could synchronize there. Only the keys in the slots of that shard are known to be copies.
    ReplicatedFrom(Id),
    /// The node has given up its keys by leaving a shard or by CLUSTER RESET, but they are still in
    /// memory, or have come back from data files that are older than nodes.conf.
    Abandoned,
}

/// A command was refused because of one slot, and has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SlotRefusal {
    /// The lowest slot for which the command was refused.
    pub slot: u16,
    /// Why it was refused for that slot.
    pub reason: RefusalReason,
}

/// The reason for a [`SlotRefusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RefusalReason {
    /// This node is a replica.
    NotPrimary,
    /// The slot has no owner.
    Unassigned,
    /// This shard does not own the slot.
    NotOwner,
    /// This shard owns the slot.
    AlreadyOwner,
    /// The slot has keys here.
    HasKeys,
    /// The slot is migrating or importing key by key.
    Open,
    /// The slot is in an atomic migration.
    Moving,
    /// The atomic migration of the slot has ended.
    NotMoving,
    /// This shard is recovering the slot, keeping a copy of it, or deleting one. All three finish
    /// without an operator, so retry later.
    Unresolved,
    /// The importing shard has not been offered the slot yet. Send the [transfer
    /// requests](super::SlotMap::transfer_requests) and retry.
    AwaitsOffer,
}
