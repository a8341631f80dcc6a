//! The file format of an HNSW graph.
//!
//! Nodes are identified by the fingerprints of their vectors; the file contains neither codes nor
//! document IDs. A saved graph therefore remains useful even if the keys in the file were captured
//! at a different moment.
//!
//! ```text
//! chunk = total:u32 first:u32 node... checksum:u64
//! node  = fingerprint:u128 height:u8 list...          one list for each layer, from layer 0
//! list  = count:u16 destination:u32...
//! ```
//!
//! Integers are little-endian. The `total` nodes are numbered consecutively in file order, and
//! `first` is the number of the first node in the chunk. The checksum is XXH3. Its seed is derived
//! from the format version and the field's definition, so chunks from another version or a
//! differently defined field are rejected.

use hnsw::{LAYERS_MAX, Links, NodeId, PagedArray};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::VectorSpec;
use super::nodes::{NodeRecord, NodeTable};

const VERSION: usize = 1;
/// A chunk ends after the node with which it reaches this length.
const CHUNK_BYTES: usize = if cfg!(test) { 16 << 10 } else { 250 << 10 };

/// Returns the seed for the checksums of a field's chunks.
pub fn seed(spec: &VectorSpec) -> u64 {
    let fields = [VERSION, spec.element as usize, spec.dimensions, spec.metric as usize, spec.m];
    xxh3_64(fields.map(|field| (field as u32).to_le_bytes()).as_flattened())
}

/// A point-in-time copy of a graph, which can be serialized on any thread.
pub struct GraphSnapshot {
    seed: u64,
    links: Links,
    records: PagedArray<NodeRecord>,
    /// Maps each node of `links` to its number in the file. It is computed with the first chunk.
    numbers: Vec<u32>,
    total: u32,
    next: NodeId,
}

impl GraphSnapshot {
    pub(super) fn new(
        spec: &VectorSpec,
        links: Links,
        records: PagedArray<NodeRecord>,
    ) -> GraphSnapshot {
        GraphSnapshot { seed: seed(spec), links, records, numbers: Vec::new(), total: 0, next: 0 }
    }

    /// Serializes the next chunk, or returns `None` after the last one.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        // Number the nodes without gaps. This loop does nothing after the first call.
        for node in self.numbers.len() as NodeId..self.links.end() {
            self.numbers.push(self.total);
            self.total += u32::from(self.links.contains(0, node));
        }

        let first = *self.numbers.get(self.next as usize).filter(|&&first| first < self.total)?;
        let mut chunk = [self.total, first].map(u32::to_le_bytes).concat();
        while chunk.len() < CHUNK_BYTES && self.next < self.links.end() {
            if self.links.contains(0, self.next) {
                self.write_node(self.next, &mut chunk);
            }
            self.next += 1;
        }
        chunk.extend(xxh3_64_with_seed(&chunk, self.seed).to_le_bytes());
        Some(chunk)
    }

    fn write_node(&self, node: NodeId, chunk: &mut Vec<u8>) {
        let record = self.records.get(node).expect("a linked node has a record");
        chunk.extend(record.fingerprint.map(u64::to_le_bytes).as_flattened());
        let height = self.links.height(node);
        chunk.push(height as u8);
        for layer in 0..height {
            let list = self.links.of(layer, node);
            chunk.extend((list.len() as u16).to_le_bytes());
            chunk.extend(list.iter().flat_map(|&to| self.numbers[to as usize].to_le_bytes()));
        }
    }
}

/// Reads a graph from its chunks. It validates only what is needed to search the links safely; the
/// HNSW builder checks the rest when it adopts the graph.
#[derive(Default)]
pub struct GraphLoader {
    links: Links,
    total: Option<u32>,
    loaded: NodeId,
}

impl GraphLoader {
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the number of nodes read so far. They have the IDs below this number.
    pub fn loaded(&self) -> NodeId {
        self.loaded
    }

    pub fn is_complete(&self) -> bool {
        self.total == Some(self.loaded)
    }

    /// Adds the nodes of a chunk to `nodes`. Returns `None` if the chunk is corrupt.
    pub fn read(&mut self, spec: &VectorSpec, chunk: &[u8], nodes: &mut NodeTable) -> Option<()> {
        let (mut input, checksum) = chunk.split_last_chunk()?;
        require(xxh3_64_with_seed(input, seed(spec)) == u64::from_le_bytes(*checksum))?;

        let [total, first] = [bytes(&mut input)?, bytes(&mut input)?].map(u32::from_le_bytes);
        require(*self.total.get_or_insert(total) == total)?;
        require(first == self.loaded && first == nodes.end())?;

        while !input.is_empty() {
            let fingerprint = [bytes(&mut input)?, bytes(&mut input)?].map(u64::from_le_bytes);
            let [height] = bytes(&mut input)?.map(usize::from);
            require(self.loaded < total && (1..=LAYERS_MAX).contains(&height))?;

            let node = nodes.add(fingerprint);
            for layer in 0..height {
                let count = usize::from(u16::from_le_bytes(bytes(&mut input)?));
                require(count <= spec.shape().links_max(layer))?;
                let words = input.split_off(..count * size_of::<NodeId>())?.as_chunks().0;
                let list = Vec::from_iter(words.iter().copied().map(NodeId::from_le_bytes));
                require(list.iter().all(|&to| to < total))?;
                self.links.set(layer, node, Some(&list));
            }
            self.loaded += 1;
        }
        Some(())
    }
}

fn bytes<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
