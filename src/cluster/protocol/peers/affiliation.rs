//! Tracks which cluster this node belongs to, and rejects packets from other clusters.
//!
//! ```text
//! new --bootstraps or joins--> in a cluster --CLUSTER LEAVE--> leaving --forgotten--> left
//! left --a start with seeds, or CLUSTER RESET--> new
//! ```
//!
//! A cluster formed from `cluster-seeds` has an ID, which each node stores once and includes in
//! every packet. Nodes with different IDs refuse to talk, so two clusters never merge. A cluster
//! that an operator created or restored has no ID.
//!
//! A node that has left takes a new node ID that nobody knows. It keeps pinging the others to learn
//! where to redirect clients, but refuses their links so that no handshake can bring it back.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::PeersContext;
use crate::protocol::wire::{PacketBody, PacketHeader};
use crate::protocol::{
    AutopilotNotice, ClusterSettings, LinkDirection, LinkId, NodeId, NodeIndex, Peers, Routing,
    SaveUrgency,
};

/// The random ID of a cluster that has formed from `cluster-seeds`.
pub type ClusterId = NonZeroU64;

/// This node's cluster ID and the progress of CLUSTER LEAVE, as persisted in nodes.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Affiliation {
    id: Option<ClusterId>,
    /// The progress of CLUSTER LEAVE.
    course: Course,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Course {
    #[default]
    Stays,
    Leaves,
    HasLeft,
}

impl Affiliation {
    pub fn has_left(&self) -> bool {
        self.course == Course::HasLeft
    }
}

impl Peers {
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.affiliation.id
    }

    /// Whether this node has `cluster-seeds`, and has never been in a cluster.
    pub fn is_new(&self, settings: &ClusterSettings, routing: &Routing) -> bool {
        let is_alone = self.nodes.len() == 1 && !routing.has_assigned_slots();
        settings.has_seeds() && is_alone && self.cluster_id().is_none() && !self.has_left_cluster()
    }

    pub fn is_leaving_cluster(&self) -> bool {
        self.affiliation.course == Course::Leaves
    }

    pub fn has_left_cluster(&self) -> bool {
        self.affiliation.has_left()
    }

    /// Stores the ID of the cluster that this node joins.
    pub(crate) fn set_cluster_id(&mut self, id: ClusterId) {
        assert!(self.cluster_id().is_none(), "only a reset changes the cluster of a node");
        self.affiliation.change(SaveUrgency::Sync).id = Some(id);
    }

    /// Stores whether this node wants to leave. The autopilot does the work.
    pub fn set_leaving_cluster(&mut self, is_leaving: bool) {
        assert!(!self.has_left_cluster());
        self.affiliation.change(SaveUrgency::Sync).course =
            if is_leaving { Course::Leaves } else { Course::Stays };
    }

    /// Whether replica migration follows Redis's rules. Otherwise it is off, or left to the
    /// autopilot.
    pub(crate) fn migrates_replicas(&self, settings: &ClusterSettings) -> bool {
        settings.allow_replica_migration && !settings.has_seeds() && !self.is_leaving_cluster()
    }

    /// Whether the replica `id` may sync from this node. This node may have started with an empty
    /// volume at the address of the replica's primary, and a sync would then wipe the replica.
    pub fn serves_replica(&self, id: &NodeId, settings: &ClusterSettings) -> bool {
        let is_in_shard = |node: NodeIndex| self.nodes[node].shard == self.nodes.me().shard;
        !settings.has_seeds() || self.nodes.find(id).is_some_and(is_in_shard)
    }

    /// Returns whether a packet may be processed, which requires that it belongs to this node's
    /// cluster. If not, closes the link. A node without a cluster ID adopts that of a known sender.
    pub(crate) fn admits_packet(
        &mut self,
        link: LinkId,
        header: &PacketHeader,
        body: &PacketBody<'_>,
        now_ms: u64,
        cx: &mut PeersContext,
    ) -> bool {
        let gossip =
            if let PacketBody::Heartbeat { gossip, .. } = body { &gossip[..] } else { &[] };
        let theirs = header.extra.and_then(|extra| extra.cluster);
        let is_known = || self.nodes.find(&header.sender).is_some();
        let is_other_cluster = match (self.cluster_id(), theirs) {
            (Some(mine), Some(theirs)) => mine != theirs,
            // A sender without an ID may join, unless it has slots or gossips about unknown nodes.
            (Some(_), None) => {
                let knows_others =
                    || gossip.iter().any(|entry| self.nodes.find(&entry.node).is_none());
                !is_known() && (!header.slots.is_empty() || knows_others())
            }
            (None, Some(_)) => cx.routing.has_assigned_slots() && !is_known(),
            (None, None) => false,
        };
        if is_other_cluster {
            let why = "is in another cluster. Clusters never merge";
            self.warn_of_peer(link, header.sender, why, now_ms, cx.out);
        }

        let is_inbound = || self.links.get(link).is_some_and(|link| link.inbound);
        let is_outside = self.has_left_cluster() && is_inbound();
        // A new node joins only the cluster that its own seeds lead to, whoever contacts it.
        if is_other_cluster || self.is_new(cx.settings, cx.routing) || is_outside {
            if self.is_new(cx.settings, cx.routing)
                && let Some(id) = theirs
            {
                cx.out.notify(AutopilotNotice::CalledBy(id));
            }
            self.close_link(link);
            return false;
        }

        if let (None, Some(id)) = (self.cluster_id(), theirs)
            && self.nodes.find(&header.sender).is_some()
        {
            self.set_cluster_id(id);
        }
        true
    }

    /// Call this at the end of CLUSTER LEAVE. Closes all links, which belong to the former node ID.
    pub(crate) fn note_left(&mut self) {
        self.affiliation.change(SaveUrgency::Sync).course = Course::HasLeft;
        for node in self.nodes.indexes() {
            self.kill_links(node, LinkDirection::All);
        }
    }
}
