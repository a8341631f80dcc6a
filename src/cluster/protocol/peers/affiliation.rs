//! Which cluster this node belongs to, and whose packets this node therefore admits.
//!
//! ```text
//! new --founds or finds a cluster--> in a cluster --CLUSTER LEAVE--> leaving --forgotten--> left
//! left --a start with seeds, or CLUSTER RESET--> new
//! ```
//!
//! A cluster that has formed from `cluster-seeds` has an ID. A node stores this ID once, and names
//! it in each packet. Nodes with different IDs do not talk, so two clusters never merge. A cluster
//! that an operator has created or restored has no ID.
//!
//! A node that has left has a new node ID, which no other node knows. It still pings the others,
//! and learns from their answers where to redirect clients. It accepts no link of theirs, so no
//! handshake brings it back.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::Context;
use crate::protocol::wire::{Body, Header};
use crate::protocol::{Ends, LinkId, NodeId, NodeIndex, Notice, Peers, Routing, Settings, Urgency};

/// The random ID of a cluster that has formed from `cluster-seeds`.
pub type ClusterId = NonZeroU64;

/// The cluster of this node, and the progress of CLUSTER LEAVE. nodes.conf keeps both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Affiliation {
    id: Option<ClusterId>,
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

    /// Whether this node has seeds, and has never been in a cluster.
    pub fn is_new(&self, settings: &Settings, routing: &Routing) -> bool {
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
        self.affiliation.change(Urgency::Sync).id = Some(id);
    }

    /// Stores whether this node wants to leave. The autopilot does the work.
    pub fn set_leaving_cluster(&mut self, is_leaving: bool) {
        assert!(!self.has_left_cluster());
        self.affiliation.change(Urgency::Sync).course =
            if is_leaving { Course::Leaves } else { Course::Stays };
    }

    /// Whether nodes change their shard by the rules of Redis. The planner has its own rules.
    pub(crate) fn migrates_replicas(&self, settings: &Settings) -> bool {
        settings.allow_replica_migration && !settings.has_seeds() && !self.is_leaving_cluster()
    }

    /// Whether the replica `id` may copy this node. This node may have an empty volume and the
    /// address of the replica's primary. A copy would then delete the data of the replica.
    pub fn serves_replica(&self, id: &NodeId, settings: &Settings) -> bool {
        let is_in_shard = |node: NodeIndex| self.nodes[node].shard == self.nodes.me().shard;
        !settings.has_seeds() || self.nodes.find(id).is_some_and(is_in_shard)
    }

    /// Decides whether a packet belongs to the cluster of this node. If not, closes the link.
    pub(crate) fn admits_packet(
        &mut self,
        link: LinkId,
        header: &Header,
        body: &Body<'_>,
        now_ms: u64,
        cx: &mut Context,
    ) -> bool {
        let gossip = if let Body::Heartbeat { gossip, .. } = body { &gossip[..] } else { &[] };
        let theirs = header.extra.and_then(|extra| extra.cluster);
        let is_known = || self.nodes.find(&header.sender).is_some();
        let is_other = match (self.cluster_id(), theirs) {
            (Some(mine), Some(theirs)) => mine != theirs,
            // A sender without an ID may join, unless it has slots or gossips about unknown nodes.
            (Some(_), None) => {
                let knows_others = || gossip.iter().any(|it| self.nodes.find(&it.node).is_none());
                !is_known() && (!header.slots.is_empty() || knows_others())
            }
            (None, Some(_)) => cx.routing.has_assigned_slots() && !is_known(),
            (None, None) => false,
        };
        if is_other {
            let why = "is in another cluster. Clusters never merge";
            self.warn_of_peer(link, header.sender, why, now_ms, cx.out);
        }
        let is_inbound = || self.links.get(link).is_some_and(|link| link.inbound);
        let is_outside = self.has_left_cluster() && is_inbound();
        // A new node joins only where its own seeds lead, whoever calls it.
        if is_other || self.is_new(cx.settings, cx.routing) || is_outside {
            if self.is_new(cx.settings, cx.routing)
                && let Some(id) = theirs
            {
                cx.out.notify(Notice::CalledBy(id));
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

    /// Call this at the end of CLUSTER LEAVE. The links end, because they belong to the former ID.
    pub(crate) fn note_left(&mut self) {
        self.affiliation.change(Urgency::Sync).course = Course::HasLeft;
        for node in self.nodes.indexes() {
            self.kill_links(node, Ends::All);
        }
    }
}
