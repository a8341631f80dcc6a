//! The set of nodes that a search has visited.
//!
//! A bitmap is the fastest such set, but clearing it takes time in proportion to the graph. A
//! search of a large graph therefore starts with a hash table, and changes to a bitmap only when
//! the table has grown to a similar size.

use std::mem::replace;

use super::NodeId;

/// The initial number of slots of a table. It must be a power of two.
const SLOTS_MIN: usize = 4096;
/// A table is used while it has at least this many times fewer slots than the graph has nodes. It
/// then takes at most a quarter of the memory of a bitmap.
const NODES_PER_SLOT_MIN: usize = 128;
const EMPTY: NodeId = NodeId::MAX;
/// 2^32 divided by the golden ratio, for Fibonacci hashing.
const HASH_FACTOR: u32 = 0x9e37_79b9;

pub(super) struct VisitedSet {
    /// Nodes from this ID on were added during the search, and count as visited.
    end: NodeId,
    storage: Storage,
}

enum Storage {
    /// Uses linear probing, and is at most half full.
    Table {
        slots: Vec<NodeId>,
        len: usize,
    },
    Bitmap(Vec<u64>),
}

impl VisitedSet {
    /// Creates an empty set for the nodes below `end`, which must be a multiple of 64.
    pub fn new(end: NodeId) -> VisitedSet {
        debug_assert!(end.is_multiple_of(64));
        VisitedSet { end, storage: Storage::new(end, SLOTS_MIN) }
    }

    /// Adds `nodes`, and copies those that are new to the start of `new`, which must be at least as
    /// long. Returns their number.
    #[inline]
    pub fn add_all(&mut self, nodes: &[NodeId], new: &mut [NodeId]) -> usize {
        if let Storage::Table { slots, len } = &self.storage
            && 2 * (len + nodes.len()) > slots.len()
        {
            self.grow(4 * (len + nodes.len()));
        }

        let mut count = 0;
        match &mut self.storage {
            Storage::Table { slots, len } => {
                for &node in nodes.iter().filter(|&&node| node < self.end) {
                    new[count] = node;
                    count += usize::from(insert(slots, node));
                }
                *len += count;
            }
            Storage::Bitmap(words) => {
                for &node in nodes {
                    // This is branchless, because a branch on the bit would often be mispredicted.
                    if let Some(word) = words.get_mut(node as usize / 64) {
                        new[count] = node;
                        count += ((!*word >> (node % 64)) & 1) as usize;
                        *word |= 1 << (node % 64);
                    }
                }
            }
        }
        count
    }

    #[cold]
    fn grow(&mut self, slots_min: usize) {
        let larger = Storage::new(self.end, slots_min.next_power_of_two());
        if let Storage::Table { slots: mut nodes, .. } = replace(&mut self.storage, larger) {
            nodes.retain(|&node| node != EMPTY);
            self.add_all(&nodes, &mut vec![0; nodes.len()]);
        }
    }
}

impl Storage {
    fn new(end: NodeId, slots: usize) -> Storage {
        if slots * NODES_PER_SLOT_MIN <= end as usize {
            Storage::Table { slots: vec![EMPTY; slots], len: 0 }
        } else {
            Storage::Bitmap(vec![0; end as usize / 64])
        }
    }
}

/// Returns true if the node was not in the table.
#[inline]
fn insert(slots: &mut [NodeId], node: NodeId) -> bool {
    let mut at = (node.wrapping_mul(HASH_FACTOR) >> (u32::BITS - slots.len().ilog2())) as usize;
    while slots[at] != EMPTY && slots[at] != node {
        at = (at + 1) & (slots.len() - 1);
    }
    replace(&mut slots[at], node) == EMPTY
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use base::rng::Rng;

    use super::*;

    #[test]
    fn each_node_is_new_once_while_the_table_grows_into_a_bitmap() {
        const END: NodeId = 1 << 22;
        let mut visited = VisitedSet::new(END);
        let mut expected = BTreeSet::new();
        let mut rng = Rng::seeded(1);
        assert!(matches!(visited.storage, Storage::Table { .. }));

        for _ in 0..2000 {
            // Some nodes repeat, and some are beyond the end.
            let nodes = [(); 20].map(|()| rng.below(45_000) as NodeId * 100);
            let mut new = [0; 20];
            let count = visited.add_all(&nodes, &mut new);

            let unseen = nodes.into_iter().filter(|&node| node < END && expected.insert(node));
            assert_eq!(new[..count], Vec::from_iter(unseen));
        }
        assert!(matches!(visited.storage, Storage::Bitmap(_)));
    }
}
