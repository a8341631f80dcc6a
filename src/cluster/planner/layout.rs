//! Groups the nodes of a view into shards and spares, and decides which shards must be dissolved.
//!
//! A *spare* is a primary with neither slots nor replicas. To *dissolve* a shard is to move its
//! slots away and turn its nodes into spares.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use base::limits::SLOTS;
use base::sort::CompactSort;
use consensus::shard::VOTERS_MIN;

use super::{ClusterView, Index, Liveness, PlannerNode, Shape};
use crate::protocol::NodeHealth;

#[derive(Debug)]
pub(super) struct Shard {
    /// The primary is first.
    pub(super) nodes: Vec<Index>,
    /// Whether the shard must be dissolved, because too few nodes stay to keep it.
    pub(super) is_dissolving: bool,
}

impl Shard {
    pub(super) fn primary(&self) -> Index {
        self.nodes[0]
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = Index> + Clone {
        self.nodes[1..].iter().copied()
    }
}

/// A view with its nodes grouped into shards. Indexing it with a node's index yields that node.
pub(super) struct Layout<'a> {
    pub(super) view: &'a ClusterView,
    /// The primaries that have slots or replicas.
    pub(super) shards: Vec<Shard>,
    /// The primaries that have neither.
    pub(super) spares: Vec<Index>,
    /// The number of nodes that a shard should have.
    pub(super) size: usize,
    /// The number of shards that the nodes allow.
    pub(super) wanted_shards: usize,
    /// The number of nodes that [stay](PlannerNode::stays).
    pub(super) staying: usize,
}

impl PlannerNode {
    pub(super) fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    /// Whether nobody should wait for the node any longer.
    pub(super) fn is_gone(&self) -> bool {
        self.liveness == Liveness::Overdue || self.replaced_by.is_some()
    }

    /// Whether the node will remain in the cluster: it is neither leaving (CLUSTER LEAVE) nor gone.
    pub(super) fn stays(&self) -> bool {
        !self.is_leaving && !self.is_gone()
    }

    /// Whether the node is up and doing its job in its shard.
    pub(super) fn works(&self) -> bool {
        self.is_up() && self.is_ready
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.is_up() && self.health == NodeHealth::Healthy
    }

    pub(super) fn has_slots(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(super) fn moves_slots(&self) -> bool {
        self.is_busy || !self.open_slots.is_empty()
    }
}

impl std::ops::Index<Index> for Layout<'_> {
    type Output = PlannerNode;

    fn index(&self, index: Index) -> &PlannerNode {
        &self.view.nodes[index]
    }
}

impl<'a> Layout<'a> {
    pub(super) fn new(view: &'a ClusterView) -> Layout<'a> {
        let mut groups: Vec<Vec<Index>> = (0..view.nodes.len()).map(|index| vec![index]).collect();
        for (index, node) in view.nodes.iter().enumerate() {
            if let Some(primary) = node.primary {
                groups[primary].push(index);
            }
        }

        let mut shards = Vec::new();
        let mut spares = Vec::new();
        for nodes in groups.into_iter().filter(|nodes| view.nodes[nodes[0]].primary.is_none()) {
            if nodes.len() > 1 || view.nodes[nodes[0]].has_slots() {
                shards.push(Shard { nodes, is_dissolving: false });
            } else {
                spares.push(nodes[0]);
            }
        }

        let staying = view.nodes.iter().filter(|node| node.stays()).count();
        let size = match view.policy.shape {
            Shape::Manual => 1,
            Shape::Shards { replicas } => replicas + 1,
            Shape::Group => staying,
        };
        let size = size.max(view.policy.acks + 1);
        let wanted_shards = (staying / size).max(1);

        let mut layout = Layout { view, shards, spares, size, wanted_shards, staying };
        layout.choose_dissolving();
        layout
    }

    pub(super) fn is_manual(&self) -> bool {
        self.view.policy.shape == Shape::Manual
    }

    /// The maximum number of nodes that a shard may have now. In a cluster of one or two shards, a
    /// shard needs a third node to fail over, so it may take one that no other shard needs.
    pub(super) fn size_max(&self) -> usize {
        let is_full =
            |shard: &Shard| !shard.is_dissolving && self.staying_in(shard).count() >= self.size;
        let is_small = self.wanted_shards < VOTERS_MIN && self.shards.len() == self.wanted_shards;
        let has_pairs = self.view.policy.shape == Shape::Shards { replicas: 1 };
        if is_small && has_pairs && self.shards.iter().all(is_full) {
            VOTERS_MIN
        } else {
            self.size
        }
    }

    /// Whether a node is an unhealthy spare. It has no role, so no step waits for it.
    pub(super) fn is_unusable_spare(&self, node: Index) -> bool {
        self[node].is_up() && !self[node].is_healthy() && self.spares.contains(&node)
    }

    /// Whether each slot has an owner.
    pub(super) fn has_all_slots(&self) -> bool {
        self.view.nodes.iter().map(|node| node.slots.len()).sum::<usize>() == SLOTS
    }

    /// Whether every slot has an owner that serves it and is not moving slots, which proves that no
    /// other node owns any.
    pub(super) fn knows_all_owners(&self) -> bool {
        let mut owners = self.view.nodes.iter().filter(|node| node.has_slots());
        self.has_all_slots() && owners.all(|node| node.works() && !node.moves_slots())
    }

    pub(super) fn staying_in(&self, shard: &Shard) -> impl Iterator<Item = Index> + Clone {
        shard.nodes.iter().copied().filter(|&node| self[node].stays())
    }

    /// How many more nodes a shard needs to be able to commit.
    pub(super) fn missing_to_commit(&self, shard: &Shard) -> usize {
        let count = shard.nodes.iter().filter(|&&node| !self[node].is_gone()).count();
        (self.view.policy.acks + 1).saturating_sub(count)
    }

    pub(super) fn has_slots(&self, shard: &Shard) -> bool {
        self[shard.primary()].has_slots()
    }

    /// The number of nodes of a shard that stay in a domain.
    pub(super) fn count_in(&self, shard: &Shard, domain: usize) -> usize {
        self.staying_in(shard).filter(|&node| self[node].domain == domain).count()
    }

    /// The shards that are not being dissolved and have a live primary.
    pub(super) fn lasting(&self) -> impl Iterator<Item = &Shard> + Clone {
        self.shards.iter().filter(|shard| !shard.is_dissolving && self[shard.primary()].is_up())
    }

    /// The shards that are being dissolved, but have too few nodes to commit their slot moves.
    pub(super) fn unable_to_end(&self) -> impl Iterator<Item = &Shard> + Clone {
        let ending =
            self.shards.iter().filter(|shard| shard.is_dissolving && self.has_slots(shard));
        ending.filter(|shard| self[shard.primary()].is_up() && self.missing_to_commit(shard) > 0)
    }

    /// Whether a shard has enough working nodes that stay, without `other`.
    pub(super) fn is_complete_without(&self, shard: &Shard, other: Option<Index>) -> bool {
        let works = |&node: &Index| self[node].works() && Some(node) != other;
        let needed = self.size.min(self.staying).max(self.view.policy.acks + 1);
        self.staying_in(shard).filter(works).count() >= needed
    }

    /// The number of primaries in each failure domain, among the shards that remain.
    pub(super) fn primaries_by_domain(&self) -> Vec<usize> {
        let mut counts = vec![0; self.view.nodes.len()];
        for shard in self.lasting() {
            counts[self[shard.primary()].domain] += 1;
        }
        counts
    }

    /// Chooses the shards to dissolve. A shard with slots is only dissolved if one of its nodes
    /// leaves. One that is being drained has the fewest slots, so later plans choose it again.
    fn choose_dissolving(&mut self) {
        let has_leaver = |shard: &Shard| shard.nodes.iter().any(|&node| self[node].is_leaving);
        // Rank the shards by how much they are worth keeping, best first.
        let merit = |shard: &Shard| {
            let slots = self[shard.primary()].slots.len();
            (slots > 0, !has_leaver(shard), self.staying_in(shard).count(), slots)
        };
        let mut order: Vec<&Shard> = self.shards.iter().collect();
        order.compact_sort_by_cached_key(|shard| Reverse(merit(shard)));

        let must_dissolve = |&(rank, shard): &(usize, &Shard)| {
            if self.is_manual() {
                has_leaver(shard) && self.staying_in(shard).count() < self.size
            } else if self.has_slots(shard) {
                has_leaver(shard) && rank >= self.wanted_shards
            } else {
                rank >= self.wanted_shards || !self[shard.primary()].stays()
            }
        };
        let ending = order.into_iter().enumerate().filter(must_dissolve);
        let primaries: BTreeSet<Index> = ending.map(|(_, shard)| shard.primary()).collect();
        for shard in &mut self.shards {
            shard.is_dissolving = primaries.contains(&shard.primary());
        }
    }
}
