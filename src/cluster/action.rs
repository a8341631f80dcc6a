//! The actions that the cluster needs from the event loop. The loop performs them in order, so
//! nodes.conf is on disk before later packets are sent.

use bytes::Bytes;

use super::link::LinkId;
use super::wire::MessageKind;
use super::{KeyNames, MigrationId, NodeId, ShardId};
use crate::keyspace::{Slot, SlotSet};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a link. The loop reports the result by `link_connected` or `link_closed`.
    Connect {
        link: LinkId,
        /// Address or host name.
        host: Box<str>,
        port: u16,
    },
    /// Queue a packet on a link. A packet for several nodes is stored only once.
    Send {
        link: LinkId,
        /// The kind of packet. Messages of PUBLISH wait until the cluster's own packets are sent.
        kind: MessageKind,
        /// The whole packet.
        packet: Bytes,
    },
    /// Close a link. The cluster has already removed it, so the loop does not call `link_closed`.
    Close(LinkId),
    /// Write nodes.conf. The loop reports the result by `note_saved`.
    Save {
        /// Whether the file must be on disk before any later packet is sent.
        fsync: bool,
    },
    /// Replicate from the primary at this address. `None` makes this node a primary, which keeps
    /// its keys.
    Follow(Option<(Box<str>, u16)>),
    /// Replicate from the same primary as before, at this address. Used after a restart, after
    /// `Leave`, and when the primary's address changes. The data of this node is still a copy of
    /// that primary.
    FollowAgain(Box<str>, u16),
    /// Be a replica without a link until the next `Follow` or `FollowAgain`. So the log and the
    /// keys stay as they are.
    Leave,
    /// This replica has left a shard. Its offset does not count until its next sync.
    DisownData(ShardId),
    /// This replica has left the shard of its data, and has forgotten the states of its slots. If
    /// it continued that log after a return, the rest of the log would not name them again.
    RequireFullSync,
    /// Close the sessions of the former term, and call `begin_term`. Follows `Follow(None)`.
    BeginTerm,
    /// Ask the replicas to confirm the whole log.
    RequestAcks,
    /// The answers of `is_governed` or `leads` have changed.
    UpdateGates,
    /// Pause client writes until this time, in ms since the Unix epoch, because a replica is about
    /// to take over. `None` ends the pause.
    PauseWrites(Option<u64>),
    /// Begin an atomic migration of slots to a node that has asked for them.
    Export { id: MigrationId, target: NodeId, slots: SlotSet },
    /// The slots that this node has asked for will not come.
    NoExport { id: MigrationId, reason: String },
    /// Call `send_libraries` for this node.
    SendLibraries(NodeId),
    /// Load the function libraries of another shard, and call `note_libraries_copied`.
    CopyLibraries(super::LibraryTexts),
    /// Delete the keys of a slot, because this replica has left its shard.
    DropSlotKeys(Slot),
    /// Delete all keys and function libraries, also from the files, because this node has left.
    DropData,
    /// Delete keys that a failed MIGRATE may have left on this node.
    DropKeys(KeyNames),
    /// End the subscriptions to shard channels of a slot that now belongs to another node (Redis:
    /// removeChannelsInSlot).
    DropSlotChannels(Slot),
    /// Deliver a message to the subscribers on this node.
    Deliver {
        /// Whether the message is from SPUBLISH, not from PUBLISH.
        sharded: bool,
        channel: Box<[u8]>,
        message: Box<[u8]>,
    },
}
