//! Computes the `radix-tree-nodes` value of XINFO STREAM without building a radix tree.
//!
//! In Redis's tree the number of nodes depends only on the keys: there is one node wherever keys
//! diverge or end, and one for each run of bytes between two such points. Used only by
//! `stream::StreamLog`.

use super::{Id, IdMap};

const KEY_BYTES: u32 = u128::BITS / 8;

/// Returns how many nodes the tree of `keys` gains with `key`, which must be new. An empty tree has
/// one node.
pub(super) fn nodes_for<V: Clone>(key: Id, keys: &IdMap<V>) -> usize {
    let from = |id| keys.iter_from(id).next().map(|(id, _)| id);
    let upto = |id| keys.last_upto(id).map(|(id, _)| id);
    let nearest =
        |ids: [Option<Id>; 2]| ids.into_iter().flatten().map(|id| common_prefix_len(id, key)).max();

    // The index of the byte at which the key leaves the tree.
    let Some(fork) = nearest([upto(key), from(key)]) else { return 1 };
    // The key needs a leaf, and a node for the run of its remaining bytes if there are any.
    let for_leaf = 1 + usize::from(fork + 1 < KEY_BYTES);

    // Find the first and the last key that share the bytes before the fork. If they diverge at the
    // same byte, the tree already has a fork there.
    let suffix_mask = u128::MAX >> (8 * fork);
    let [low, high] = [key.as_u128() & !suffix_mask, key.as_u128() | suffix_mask]
        .map(|id| Id::from_bytes(id.to_be_bytes()));
    let (first, last) = from(low).zip(upto(high)).expect("a neighbor has this prefix");
    let run_end = common_prefix_len(first, last);
    if run_end == fork {
        return for_leaf;
    }

    // The node of a run becomes the fork. The parts of the run before and after it need nodes.
    let outside = [low.prev().and_then(upto), high.next().and_then(from)];
    let run_start = nearest(outside).map_or(0, |earlier_fork| earlier_fork + 1);
    for_leaf + usize::from(run_start < fork) + usize::from(fork + 1 < run_end)
}

/// The length of the common prefix in bytes.
fn common_prefix_len(a: Id, b: Id) -> u32 {
    (a.as_u128() ^ b.as_u128()).leading_zeros() / 8
}
