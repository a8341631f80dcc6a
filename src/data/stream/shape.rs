//! Redis keeps a stream in a radix tree, and XINFO shows the number of tree nodes. This module
//! computes that number, which depends only on the keys of the tree. Used only by `stream::Log`.

const KEY_BYTES: u32 = u128::BITS / 8;

/// Returns the number of tree nodes for `keys`, which must ascend.
pub(super) fn radix_nodes(keys: &[u128]) -> usize {
    if keys.is_empty() { 1 } else { nodes_below(keys, 0) }
}

/// Returns the number of tree nodes below a common prefix of `depth` bytes. There is one node for
/// the next bytes that all keys share, and one node where the keys differ or end.
fn nodes_below(keys: &[u128], depth: u32) -> usize {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return 0 };
    let common = (first ^ last).leading_zeros() / 8;
    let mut nodes = 1 + usize::from(common > depth);
    if common < KEY_BYTES {
        let shift = u128::BITS - 8 * (common + 1);
        let children = keys.chunk_by(|a, b| (a >> shift) == (b >> shift));
        nodes += children.map(|child| nodes_below(child, common + 1)).sum::<usize>();
    }
    nodes
}
