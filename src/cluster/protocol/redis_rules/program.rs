//! Which software a peer runs, and what follows from that. Only the `redis_rules` module can
//! inspect a [`PeerSoftware`]. All other code asks what a node is capable of, or lets a rule in
//! this file decide.
//!
//! A *foreign* node runs Redis or Valkey. It has no slot map (`consensus::slot_map`), and takes no
//! part in *quorum mode*, in which the *members* of a shard acknowledge each write
//! (`min-replicas-to-ack`).

use consensus::shard::Term;
use consensus::slot_map::PeerShard;

use crate::protocol::wire::PacketHeader;
use crate::protocol::{ClusterNode, NodeId, Nodes};

/// What a node's last packet has revealed about the software that it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerSoftware(Kind);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    /// No packet has arrived since this process started.
    #[default]
    Unheard,
    /// redis-rust. The flag tells whether the node's shard is in quorum mode.
    Ours { has_members: bool },
    /// Redis or Valkey.
    Foreign,
}

impl PeerSoftware {
    #[cfg(testing)]
    pub const FOREIGN: PeerSoftware = PeerSoftware(Kind::Foreign);

    /// The software of a packet's sender.
    pub fn of(header: &PacketHeader) -> PeerSoftware {
        match header.extra {
            Some(extra) => PeerSoftware(Kind::Ours { has_members: extra.has_members }),
            None => PeerSoftware(Kind::Foreign),
        }
    }
}

impl ClusterNode {
    pub(super) fn is_foreign(&self) -> bool {
        self.software.0 == Kind::Foreign
    }

    // ---- what a node can do

    /// Whether any packet from the node has arrived since this process started.
    pub fn is_heard(&self) -> bool {
        self.software.0 != Kind::Unheard
    }

    /// Whether the node's last packet said that its shard is in quorum mode. `None` if no packet
    /// has arrived.
    #[inline]
    pub(crate) fn reports_members(&self) -> Option<bool> {
        self.is_heard().then_some(self.software.0 == Kind::Ours { has_members: true })
    }

    /// Whether the node is known to have a slot map.
    pub(crate) fn has_slot_map(&self) -> bool {
        matches!(self.software.0, Kind::Ours { .. })
    }

    /// Whether the node is known to ignore all of our own bus messages. Such a node sends no
    /// statuses or reports, cannot roll back a MIGRATE, and never counts as a member.
    pub fn ignores_messages(&self) -> bool {
        self.is_foreign()
    }

    /// Whether the node is known to put no cluster metadata in its replication stream
    /// (`entries.rs`).
    pub(crate) fn writes_no_entries(&self) -> bool {
        self.is_foreign()
    }

    /// Whether the node is known to ignore `cluster-name` and the cluster ID. Such a node has no
    /// CLUSTER INTRODUCE, and may have met any other cluster.
    pub(crate) fn ignores_identities(&self) -> bool {
        self.is_foreign()
    }

    // ---- elections and claims

    /// Whether this voter never answers `candidate`, which may then win without its vote. Foreign
    /// nodes only vote for replicas, and they do not notice when a primary wins, because it keeps
    /// its config epoch.
    pub(crate) fn abstains_for(&self, candidate: &ClusterNode) -> bool {
        self.is_foreign() && candidate.is_primary()
    }

    /// Whether `candidate` must send this voter a Redis vote request instead of a ballot.
    pub(crate) fn needs_plain_request_of(&self, candidate: &ClusterNode) -> bool {
        self.is_foreign() && candidate.is_replica()
    }

    /// Whether this node became the primary later than `other`, or `None` if their terms must
    /// decide. A foreign node has no term, so the higher config epoch wins if either node is
    /// foreign.
    pub(crate) fn is_newer_by_epoch(&self, other: &ClusterNode) -> Option<bool> {
        if self.is_foreign() || other.is_foreign() {
            Some(self.config_epoch > other.config_epoch)
        } else {
            None
        }
    }

    /// Whether this primary has ended `term` without starting a term of its own.
    pub(crate) fn has_ended_by_epoch(&self, term: Term<NodeId>) -> bool {
        self.is_foreign() && self.config_epoch.0 > term.epoch
    }

    /// How the slot map should treat this primary, if it is one that claims slots by config epoch.
    pub(crate) fn as_claimant(&self) -> Option<PeerShard> {
        self.is_foreign().then_some(PeerShard::Foreign { config_epoch: self.config_epoch.0 })
    }
}

impl Nodes {
    /// Whether any node is foreign. In that case only primaries vote, each of them votes once per
    /// epoch, and every accepted slot must also be claimed.
    pub fn need_redis_rules(&self) -> bool {
        self.iter().any(|(_, node)| node.is_foreign())
    }

    /// Whether a node does not understand transfer offers, and so ends an atomic migration with a
    /// claim.
    pub fn lacks_transfer_offers(&self, node: &NodeId) -> bool {
        self.find(node).is_some_and(|node| self[node].is_foreign())
    }
}
