//! What the parts of the cluster ask for: actions of the event loop, work at the end of the turn,
//! and notices for the autopilot. The loop performs the actions in order, so nodes.conf is on disk
//! before later packets are sent.

use base::slots::Slot;
use bitflags::bitflags;
use bytes::Bytes;

use crate::protocol::wire::{Header, MessageKind};
use crate::protocol::{
    Address, ClusterId, KeyNames, LinkId, MigrationId, NodeId, ShardId, SlotSet,
};

/// Shortest time between two warnings that repeat.
const WARNING_MS: u64 = 10_000;

/// Collects the requests of all parts until the cluster or the event loop takes them.
#[derive(Debug, Default)]
pub struct Outbox {
    pub(super) todo: Todo,
    pub(super) actions: Vec<Action>,
    notices: Vec<Notice>,
    warned_ms: u64,
}

impl Outbox {
    /// Requests work for [`super::Cluster::before_sleep`].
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

    pub fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    #[inline]
    pub fn has_notices(&self) -> bool {
        !self.notices.is_empty()
    }

    /// Removes and returns the notices, in order.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }
}

bitflags! {
    /// Work for the end of the turn (Redis: CLUSTER_TODO_*).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Todo: u16 {
        const UPDATE_STATE = 1;
        const FAILOVER = 1 << 1;
        /// Send a heartbeat to the new primary, so that this replica can confirm writes at once.
        const GREET_PRIMARY = 1 << 2;
        /// Process the heartbeats that arrived during a busy script.
        const POSTPONED = 1 << 3;
        /// Continue the shard protocol.
        const SHARD = 1 << 4;
        /// Apply the rules of the slot map.
        const SLOTS = 1 << 5;
        /// Find the primary of each shard again.
        const LEADERS = 1 << 6;
        /// Send a heartbeat to all nodes.
        const ANNOUNCE = 1 << 7;
    }
}

/// Work that the event loop does for the cluster.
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
    /// Close the sessions of the former term, and call `begin_term`. Follows `Follow(None)`.
    BeginTerm,
    /// Ask the replicas to confirm the whole log.
    RequestAcks,
    /// The answers of `is_governed` or `leads` have changed.
    UpdateGates,
    /// Pause client writes until this time, because a replica is about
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

/// An event for the autopilot.
#[derive(Debug)]
pub enum Notice {
    /// A known node has sent a message, and has signed it if that is required.
    Message(Sender, Box<[u8]>),
    /// A greeting has arrived. Its sender may be unknown.
    Greeting(Greeter, Box<[u8]>),
    /// A link from [`super::Peers::open_probe`] is connected.
    ProbeConnected(LinkId),
    /// This node is new, and has refused a packet from the cluster with this ID.
    CalledBy(ClusterId),
    /// The text from [`super::Store::set_autopilot_state`] has reached the disk.
    StateSynced,
    /// This node has forgotten its cluster and the state of the autopilot.
    Reset,
    /// CLUSTER LEAVE is complete.
    HasLeft,
    /// This node stands in this epoch without the promises of its members.
    ForcedCandidacy(u64),
    /// A sentence for the operator.
    Warning(String),
}

/// The sender of a message, as the header of the packet describes it.
#[derive(Debug)]
pub struct Sender {
    pub id: NodeId,
    pub replica_of: Option<NodeId>,
    /// The slots that the sender claims. `None` if the sender is a replica or claims no slots.
    pub slots: Option<SlotSet>,
}

/// The sender of a greeting.
#[derive(Debug)]
pub struct Greeter {
    pub link: LinkId,
    pub id: NodeId,
    pub address: Address,
    pub cluster: Option<ClusterId>,
    /// Whether the sender has another `cluster-name` than this node.
    pub has_other_name: bool,
    /// Whether the sender has the same `cluster-name`, and this name is not empty.
    pub is_vouched_for: bool,
}

impl Sender {
    pub(super) fn of(header: &Header) -> Sender {
        let has_slots = header.replica_of.is_none() && !header.slots.is_empty();
        let slots = has_slots.then(|| header.slots.clone());
        Sender { id: header.sender, replica_of: header.replica_of, slots }
    }
}
