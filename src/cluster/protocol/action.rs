//! The outputs of the cluster state machine: actions for the event loop, deferred work for the end
//! of the iteration, and notices for the autopilot.
//!
//! The event loop performs actions in order, which guarantees that nodes.conf is on disk before any
//! packet queued after the save is sent.

use base::slots::Slot;
use bitflags::bitflags;
use bytes::Bytes;

use crate::protocol::wire::{MessageKind, PacketHeader};
use crate::protocol::{
    ClusterId, KeyNames, LinkId, MigrationId, NodeAddress, NodeId, ShardId, SlotSet,
};

/// Minimum interval between repeated warnings.
const WARNING_MS: u64 = 10_000;

/// Buffers the outputs of all components until the cluster or the event loop drains them.
#[derive(Debug, Default)]
pub struct Outbox {
    pub(super) todo: Todo,
    pub(super) actions: Vec<ClusterAction>,
    notices: Vec<AutopilotNotice>,
    warned_ms: u64,
}

impl Outbox {
    /// Schedules work for [`super::Cluster::before_sleep`].
    pub fn mark(&mut self, todo: Todo) {
        self.todo |= todo;
    }

    /// Whether a repeating warning may be logged now. All such warnings share one rate limit.
    pub fn is_warning_due(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms.abs_diff(self.warned_ms) >= WARNING_MS;
        if is_due {
            self.warned_ms = now_ms;
        }
        is_due
    }

    pub fn notify(&mut self, notice: AutopilotNotice) {
        self.notices.push(notice);
    }

    #[inline]
    pub fn has_notices(&self) -> bool {
        !self.notices.is_empty()
    }

    /// Removes and returns the notices, in order.
    pub fn take_notices(&mut self) -> Vec<AutopilotNotice> {
        std::mem::take(&mut self.notices)
    }
}

bitflags! {
    /// Work deferred to the end of the event-loop iteration (Redis: CLUSTER_TODO_*).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Todo: u16 {
        /// Recompute whether the cluster is up (`cluster_state`).
        const UPDATE_STATE = 1;
        /// Take the next step of a failover.
        const FAILOVER = 1 << 1;
        /// Send a heartbeat to the new primary, so that it accepts this replica's acks at once.
        const GREET_PRIMARY = 1 << 2;
        /// Process the heartbeats that arrived during a busy script.
        const POSTPONED = 1 << 3;
        /// Continue the shard protocol.
        const SHARD = 1 << 4;
        /// Apply the rules of the slot map.
        const SLOTS = 1 << 5;
        /// Recompute the primary of each shard.
        const LEADERS = 1 << 6;
        /// Send a heartbeat to all nodes.
        const ANNOUNCE = 1 << 7;
    }
}

/// A side effect that the event loop performs on behalf of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterAction {
    /// Open a link. The event loop reports the result through `on_connected` or `link_closed`.
    Connect {
        link: LinkId,
        /// Address or host name.
        host: Box<str>,
        port: u16,
    },
    /// Queue a packet on a link. The buffer is shared if the packet goes to several nodes.
    Send {
        link: LinkId,
        /// Used for prioritization: the cluster's own packets are sent before Pub/Sub messages.
        kind: MessageKind,
        /// The whole packet.
        packet: Bytes,
    },
    /// Close a link. The cluster has already removed it, so the loop does not call `link_closed`.
    Close(LinkId),
    /// Open a TCP connection to the client port of a node, and close it again. The event loop
    /// reports the result through `Role::on_port_probed`.
    ProbePort { node: NodeId, host: Box<str>, port: u16 },
    /// Write nodes.conf. The event loop reports the result through `note_saved`.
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
    /// Stay a replica, but disconnect until the next `Follow` or `FollowAgain`. This freezes the
    /// log and the keyspace.
    Leave,
    /// This replica has left the given shard, so its offset is meaningless until the next sync.
    DisownData(ShardId),
    /// Close the previous term's sessions and call `begin_term`. Comes after `Follow(None)`.
    BeginTerm,
    /// Ask the replicas to acknowledge the whole log.
    RequestAcks,
    /// Recompute the conditions that hold back requests and replies, because the result of
    /// `is_quorum_mode` or `leads` has changed.
    UpdateGates,
    /// Pause client writes until this time, because a replica is about
    /// to take over. `None` ends the pause.
    PauseWrites(Option<u64>),
    /// Begin an atomic migration of slots to a node that has asked for them.
    Export { id: MigrationId, target: NodeId, slots: SlotSet },
    /// The source has refused to export the slots that this node requested.
    NoExport { id: MigrationId, reason: String },
    /// Call `send_libraries` for this node.
    SendLibraries(NodeId),
    /// Load the function libraries of another shard, and call `note_libraries_copied`.
    CopyLibraries(super::LibraryTexts),
    /// Renew or free the cursors that this node keeps for another node's queries.
    ShardCursors(super::CursorNotice),
    /// Pass the notice of a migration's source to the change feed.
    KeyByKeyMove(consensus::lineage::MoveNotice),
    /// Set the data files aside, because keys are about to be deleted that may exist nowhere else.
    SetFilesAside,
    /// Delete the keys of a slot, because this replica has left its shard.
    DropSlotKeys(Slot),
    /// Delete all keys and function libraries, on disk too, because this node left the cluster.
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
        /// Whether the sender runs Redis or Valkey.
        is_foreign: bool,
    },
}

/// An event for the autopilot.
#[derive(Debug)]
pub enum AutopilotNotice {
    /// A message from a known node. Its signature, if one is required, has been verified.
    Message(MessageSender, Box<[u8]>),
    /// A greeting has arrived, in which a node describes itself to one of its seeds. Its sender may
    /// be unknown.
    Greeting(GreetingSender, Box<[u8]>),
    /// A link from [`super::Peers::open_probe`] is connected.
    ProbeConnected(LinkId),
    /// This node is new, and has rejected a packet from the cluster with this ID.
    CalledBy(ClusterId),
    /// The text from [`super::Store::set_autopilot_state`] has reached the disk.
    StateSynced,
    /// This node has forgotten its cluster and the state of the autopilot.
    Reset,
    /// CLUSTER LEAVE is complete.
    HasLeft,
    /// A warning to show to the operator.
    Warning(String),
}

/// The sender of a message, as the header of the packet describes it.
#[derive(Debug)]
pub struct MessageSender {
    pub id: NodeId,
    pub replica_of: Option<NodeId>,
    /// The slots that the sender claims. `None` if the sender is a replica or claims no slots.
    pub slots: Option<SlotSet>,
}

/// The sender of a greeting.
#[derive(Debug)]
pub struct GreetingSender {
    pub link: LinkId,
    pub id: NodeId,
    pub address: NodeAddress,
    pub cluster: Option<ClusterId>,
    /// Whether the sender's `cluster-name` differs from this node's.
    pub has_other_name: bool,
    /// Whether the sender has the same `cluster-name`, and this name is not empty.
    pub has_same_name: bool,
}

impl MessageSender {
    pub(super) fn of(header: &PacketHeader) -> MessageSender {
        let has_slots = header.replica_of.is_none() && !header.slots.is_empty();
        let slots = has_slots.then(|| header.slots.clone());
        MessageSender { id: header.sender, replica_of: header.replica_of, slots }
    }
}
