//! The nodes of a view as shards and spares, and the shards that must go.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use base::limits::SLOTS;
use consensus::shard::VOTERS_MIN;

use super::{Health, Index, Node, Shape, View};

#[derive(Debug)]
pub(super) struct Shard {
    /// The primary is first.
    pub(super) nodes: Vec<Index>,
    /// Whether the nodes that stay are too few for this shard, too.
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

pub(super) struct Layout<'a> {
    pub(super) view: &'a View,
    /// The primaries that have slots or replicas.
    pub(super) shards: Vec<Shard>,
    /// The primaries that have neither.
    pub(super) spares: Vec<Index>,
    /// The number of nodes that a shard should have.
    pub(super) size: usize,
    /// The number of shards that the nodes allow.
    pub(super) wanted_shards: usize,
    /// The number of nodes that [stay](Node::stays).
    pub(super) staying: usize,
}

impl Node {
    pub(super) fn is_up(&self) -> bool {
        self.health == Health::Up
    }

    /// Whether nobody should wait for the node any longer.
    pub(super) fn is_gone(&self) -> bool {
        self.health == Health::Overdue || self.replaced_by.is_some()
    }

    pub(super) fn stays(&self) -> bool {
        !self.is_leaving && !self.is_gone()
    }

    /// Whether the node does its part in its shard.
    pub(super) fn works(&self) -> bool {
        self.is_up() && self.is_ready
    }

    pub(super) fn has_slots(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(super) fn moves_slots(&self) -> bool {
        self.is_busy || !self.open_slots.is_empty()
    }
}

impl std::ops::Index<Index> for Layout<'_> {
    type Output = Node;

    fn index(&self, index: Index) -> &Node {
        &self.view.nodes[index]
    }
}

impl<'a> Layout<'a> {
    pub(super) fn new(view: &'a View) -> Layout<'a> {
        let mut lists: Vec<Vec<Index>> = (0..view.nodes.len()).map(|index| vec![index]).collect();
        for (index, node) in view.nodes.iter().enumerate() {
            if let Some(primary) = node.primary {
                lists[primary].push(index);
            }
        }
        let (mut shards, mut spares) = (Vec::new(), Vec::new());
        for nodes in lists.into_iter().filter(|nodes| view.nodes[nodes[0]].primary.is_none()) {
            match nodes.len() > 1 || view.nodes[nodes[0]].has_slots() {
                true => shards.push(Shard { nodes, is_dissolving: false }),
                false => spares.push(nodes[0]),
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

    /// The number of nodes that a shard may have now. In a cluster of one or two shards, a shard
    /// needs a third node to fail over. So a node that no other shard needs becomes one.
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

    /// Whether each slot has an owner.
    pub(super) fn has_all_slots(&self) -> bool {
        self.view.nodes.iter().map(|node| node.slots.len()).sum::<usize>() == SLOTS
    }

    /// Whether each slot has an owner that serves it, and moves no slots. That proves that no other
    /// node has any.
    pub(super) fn knows_all_owners(&self) -> bool {
        let mut owners = self.view.nodes.iter().filter(|node| node.has_slots());
        self.has_all_slots() && owners.all(|node| node.works() && !node.moves_slots())
    }

    pub(super) fn staying_in(&self, shard: &Shard) -> impl Iterator<Item = Index> + Clone {
        shard.nodes.iter().copied().filter(|&node| self[node].stays())
    }

    /// The number of nodes that a shard lacks to commit a change.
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

    /// The shards that go on, and have a primary that answers.
    pub(super) fn lasting(&self) -> impl Iterator<Item = &Shard> + Clone {
        self.shards.iter().filter(|shard| !shard.is_dissolving && self[shard.primary()].is_up())
    }

    /// The shards that end, but have too few nodes to commit the moves of their slots.
    pub(super) fn unable_to_end(&self) -> impl Iterator<Item = &Shard> + Clone {
        let ending = self.shards.iter().filter(|it| it.is_dissolving && self.has_slots(it));
        ending.filter(|it| self[it.primary()].is_up() && self.missing_to_commit(it) > 0)
    }

    /// Whether a shard has enough working nodes that stay, without `other`.
    pub(super) fn is_complete_without(&self, shard: &Shard, other: Option<Index>) -> bool {
        let works = |&node: &Index| self[node].works() && Some(node) != other;
        let needed = self.size.min(self.staying).max(self.view.policy.acks + 1);
        self.staying_in(shard).filter(works).count() >= needed
    }

    /// For each domain, the number of primaries of the shards that go on.
    pub(super) fn primaries_by_domain(&self) -> Vec<usize> {
        let mut counts = vec![0; self.view.nodes.len()];
        self.lasting().for_each(|shard| counts[self[shard.primary()].domain] += 1);
        counts
    }

    /// A shard with slots ends only if one of its nodes leaves. A shard that is being emptied has
    /// the fewest slots, so later plans choose it again.
    fn choose_dissolving(&mut self) {
        let has_leaver = |shard: &Shard| shard.nodes.iter().any(|&node| self[node].is_leaving);
        let merit = |shard: &Shard| {
            let slots = self[shard.primary()].slots.len();
            (slots > 0, !has_leaver(shard), self.staying_in(shard).count(), slots)
        };
        let mut order: Vec<&Shard> = self.shards.iter().collect();
        order.sort_by_cached_key(|shard| Reverse(merit(shard)));
        let ends = |&(rank, shard): &(usize, &Shard)| match self.has_slots(shard) {
            _ if self.is_manual() => has_leaver(shard) && merit(shard).2 < self.size,
            true => has_leaver(shard) && rank >= self.wanted_shards,
            false => rank >= self.wanted_shards || !self[shard.primary()].stays(),
        };
        let ending = order.into_iter().enumerate().filter(ends);
        let primaries: BTreeSet<Index> = ending.map(|(_, shard)| shard.primary()).collect();
        for shard in &mut self.shards {
            shard.is_dissolving = primaries.contains(&shard.primary());
        }
    }
}
