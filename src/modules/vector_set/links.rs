//! Carries the graph in the VADD commands that recreate a set, so that the receiver of a slot
//! migration, its replicas and its AOF need not search for neighbours again.
//!
//! Each command has the links between its element and the elements before it. The set is therefore
//! valid after every command, and a snapshot or a full sync can begin at any point.
//!
//! ```text
//! links: "links1", layer...
//! layer: number of targets, node ID..., number of sources, node ID...
//! ```
//!
//! All numbers are little-endian 32-bit integers. The links are the value of the option MATRIX,
//! because earlier releases ignore that option on an existing set, but reject unknown ones. For the
//! same reason they are only a hint: if they do not fit the graph, the element is linked as usual.

use hnsw::{EarlierLinks, LAYERS_MAX, NodeId};

const MAGIC: &[u8] = b"links1";
/// Adding a link copies lists whose length grows with M. Above this M, that can cost more than a
/// search for neighbours, whose effort is limited.
pub const M_MAX: usize = 128;
/// The cost of each byte of the links.
pub const UNITS_PER_BYTE: usize = 10;

pub fn encode(layers: &[EarlierLinks]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for list in layers.iter().flat_map(|layer| [&layer.targets, &layer.sources]) {
        bytes.extend((list.len() as u32).to_le_bytes());
        bytes.extend(list.iter().flat_map(|node| node.to_le_bytes()));
    }
    bytes
}

pub fn is_encoding(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

/// Returns `None` if the bytes are not in the format above.
pub fn decode(bytes: &[u8]) -> Option<Vec<EarlierLinks>> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    let mut layers = Vec::new();
    while !rest.is_empty() && layers.len() < LAYERS_MAX {
        layers
            .push(EarlierLinks { targets: take_list(&mut rest)?, sources: take_list(&mut rest)? });
    }
    rest.is_empty().then_some(layers)
}

fn take_list(input: &mut &[u8]) -> Option<Vec<NodeId>> {
    let (len, rest) = input.split_first_chunk()?;
    *input = rest;
    let bytes = (u32::from_le_bytes(*len) as usize).checked_mul(size_of::<NodeId>())?;
    let (nodes, _) = input.split_off(..bytes)?.as_chunks();
    Some(nodes.iter().copied().map(NodeId::from_le_bytes).collect())
}
