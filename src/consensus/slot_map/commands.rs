//! What operators and atomic migrations ask of a primary, and why a primary refuses.

/// A request for some slots. An `Id` names another shard, except in [`Command::SetNode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command<Id> {
    /// The source of an atomic migration names its target, and goes on serving the keys. The
    /// server sends this after it has copied the keys, right before [`Command::Give`].
    Export(Id),
    /// The source gives the slots away. Writes must be paused, and the target must have all keys.
    /// A foreign target needs no give, because its claim ends the export.
    Give,
    /// The target of an atomic migration is about to get the keys.
    Import(Id),
    /// The target forces the slots of an import, because the foreign source has told it to.
    TakeFromForeign,
    /// ADDSLOTS closes and forces slots. For a slot with keys here, the force is a merge. The
    /// caller checks that this node shows no owner.
    AddSlots,
    /// Closes and forces slots: those of a lost shard, and an imported slot in a shard without
    /// members, as SETSLOT NODE does in Redis.
    Force,
    /// DELSLOTS, or FLUSHSLOTS for the own slots. Only this node shows them without an owner.
    DelSlots,
    /// SETSLOT MIGRATING.
    SetMigrating(Id),
    /// SETSLOT IMPORTING.
    SetImporting(Id),
    /// SETSLOT STABLE.
    SetStable,
    /// SETSLOT NODE. The named shard forces, unless it is importing. The owner gives. Each other
    /// shard changes only its view.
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

/// A command has changed nothing, because of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Refusal {
    /// The lowest slot that stands in the way.
    pub slot: u16,
    /// What is the matter with the slot.
    pub reason: Reason,
}

/// The reason of a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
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
    /// This shard searches, keeps a copy, or deletes one. All three end without an operator, so
    /// try again.
    Unresolved,
    /// The importing shard has not got the slot yet. Send the
    /// [demands](super::SlotMap::demands), and try again.
    AwaitsGive,
}
