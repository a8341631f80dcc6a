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

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::wire::{Body, Header};
use super::{Action, Cluster, Env, LinkId, NodeFlags, NodeId, NodeIndex, Notice, ResetKind, Todo};

pub type ClusterId = NonZeroU64;

/// nodes.conf keeps this state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Affiliation {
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

impl Cluster {
    pub fn id(&self) -> Option<ClusterId> {
        self.affiliation.id
    }

    /// Whether `cluster-seeds` is set. The autopilot then decides the roles of the nodes.
    pub fn has_seeds(&self) -> bool {
        !self.settings.seeds.is_empty()
    }

    /// Whether this node has seeds, and has never been in a cluster.
    pub fn is_new(&self) -> bool {
        let is_alone = self.nodes.len() == 1 && !self.has_assigned_slots();
        self.has_seeds() && is_alone && self.id().is_none() && !self.has_left_cluster()
    }

    pub fn is_leaving_cluster(&self) -> bool {
        self.affiliation.course == Course::Leaves
    }

    pub fn has_left_cluster(&self) -> bool {
        self.affiliation.course == Course::HasLeft
    }

    /// Stores the ID of the cluster that this node joins.
    pub fn set_id(&mut self, id: ClusterId) {
        assert!(self.id().is_none(), "only a reset changes the cluster of a node");
        self.affiliation.id = Some(id);
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    /// Stores whether this node wants to leave. The autopilot does the work.
    pub fn set_leaving_cluster(&mut self, is_leaving: bool) {
        assert!(!self.has_left_cluster());
        self.affiliation.course = if is_leaving { Course::Leaves } else { Course::Stays };
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    /// Whether nodes change their shard by the rules of Redis. The planner has its own rules.
    pub(super) fn migrates_replicas(&self) -> bool {
        self.settings.allow_replica_migration && !self.has_seeds() && !self.is_leaving_cluster()
    }

    /// Whether the replica `id` may copy this node. This node may have an empty volume and the
    /// address of the replica's primary. A copy would then delete the data of the replica.
    pub fn serves_replica(&self, id: &NodeId) -> bool {
        let is_mate = |node: NodeIndex| self.nodes[node].shard == self.me().shard;
        !self.has_seeds() || self.nodes.find(id).is_some_and(is_mate)
    }

    /// Decides whether a packet belongs to the cluster of this node. If not, closes the link.
    pub(super) fn admits_packet(
        &mut self,
        link: LinkId,
        header: &Header,
        body: &Body<'_>,
        env: Env,
    ) -> bool {
        let gossip = if let Body::Heartbeat { gossip, .. } = body { &gossip[..] } else { &[] };
        let theirs = header.extra.and_then(|extra| extra.cluster);
        let is_known = || self.nodes.find(&header.sender).is_some();
        let is_other = match (self.id(), theirs) {
            (Some(mine), Some(theirs)) => mine != theirs,
            // A sender without an ID may join, unless the sender has slots or knows strangers.
            (Some(_), None) => {
                let knows_stranger = || gossip.iter().any(|it| self.nodes.find(&it.node).is_none());
                !is_known() && (!header.slots.is_empty() || knows_stranger())
            }
            (None, Some(_)) => self.has_assigned_slots() && !is_known(),
            (None, None) => false,
        };
        if is_other {
            let why = "is in another cluster. Clusters never merge";
            self.warn_of_peer(link, header.sender, why, env.now_ms);
        }
        // A new node joins only where its own seeds lead, whoever calls it.
        if is_other || self.is_new() || self.has_left_cluster() {
            if self.is_new()
                && let Some(id) = theirs
            {
                self.relay.notify(Notice::CalledBy(id));
            }
            self.close_link(link);
            return false;
        }
        if let (None, Some(id)) = (self.id(), theirs)
            && self.nodes.find(&header.sender).is_some()
        {
            self.set_id(id);
        }
        true
    }

    /// Another node has forgotten this node. For a leaving node, that is the last step.
    pub(super) fn on_forgotten(&mut self, env: Env) {
        // A replica that was down when its shard ended still counts as a replica of this node.
        let is_followed =
            self.replicas_of(self.myself).any(|it| !self.nodes[it].is(NodeFlags::FAILING));
        let is_empty = self.me().is_primary() && !self.has_slots() && !self.has_offers();
        if self.is_leaving_cluster() && is_empty && !is_followed {
            self.forget_everything(ResetKind::Hard, env);
            self.affiliation.course = Course::HasLeft;
            self.actions.push(Action::DropData);
            self.relay.notify(Notice::HasLeft);
        }
    }

    /// Call this at the start. A node that has left, and that starts again with seeds, is wanted
    /// again. For example, a StatefulSet grows on its old volumes.
    pub(super) fn end_absence(&mut self) {
        if self.has_left_cluster() && self.has_seeds() {
            self.affiliation.course = Course::Stays;
        }
    }
}
