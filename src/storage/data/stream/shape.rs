//! Redis keeps a stream in a radix tree, and XINFO shows the number of tree nodes. That number
//! depends only on the keys. There is one node where keys differ or end, and one node for each run
//! of bytes between two such places. Used only by `stream::Log`.

use super::{Id, IdMap};

const KEY_BYTES: u32 = u128::BITS / 8;

/// Returns how many nodes the tree of `keys` gains with `key`, which must be new. An empty tree has
/// one node.
pub(super) fn nodes_for<V: Clone>(key: Id, keys: &IdMap<V>) -> usize {
    let from = |id| keys.iter_from(id).next().map(|(id, _)| id);
    let upto = |id| keys.last_upto(id).map(|(id, _)| id);
    let nearest = |ids: [Option<Id>; 2]| ids.into_iter().flatten().map(|id| shared(id, key)).max();
    // The index of the byte at which the key leaves the tree.
    let Some(fork) = nearest([upto(key), from(key)]) else { return 1 };
    let for_leaf = 1 + usize::from(fork + 1 < KEY_BYTES);

    let tail = u128::MAX >> (8 * fork);
    let [low, high] =
        [key.as_u128() & !tail, key.as_u128() | tail].map(|id| Id::from_bytes(id.to_be_bytes()));
    let (first, last) = from(low).zip(upto(high)).expect("a neighbor has this prefix");
    let run_end = shared(first, last);
    if run_end == fork {
        return for_leaf;
    }
    // The node of a run becomes the fork. The parts of the run before and after it need nodes.
    let outside = [low.prev().and_then(upto), high.next().and_then(from)];
    let run_start = nearest(outside).map_or(0, |earlier_fork| earlier_fork + 1);
    for_leaf + usize::from(run_start < fork) + usize::from(fork + 1 < run_end)
}

/// The length of the common prefix in bytes.
fn shared(a: Id, b: Id) -> u32 {
    (a.as_u128() ^ b.as_u128()).leading_zeros() / 8
}
