//! A graph in a file. It has the fingerprints of the vectors, but no codes and no documents. So it
//! is useful even if the keys of the file are from another moment.
//!
//! ```text
//! chunk = total:u32 first:u32 node... checksum:u64
//! node  = fingerprint:u128 height:u8 list...          one list for each layer, from layer 0
//! list  = count:u16 destination:u32...
//! ```
//!
//! Numbers are little-endian. The `total` nodes are numbered in their order, and `first` is the
//! number of the first node in the chunk. The checksum is XXH3. Its seed has the version of the
//! format and the definition of the field, so the chunks of other versions and fields are refused.

use hnsw::{LAYERS_MAX, Links, Node, Pages};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Spec;
use super::nodes::{Nodes, Record};

const VERSION: usize = 1;
/// A chunk ends with the node that reaches this length.
const CHUNK_BYTES: usize = if cfg!(test) { 16 << 10 } else { 250 << 10 };

pub fn seed(spec: &Spec) -> u64 {
    let fields = [VERSION, spec.element as usize, spec.dimensions, spec.metric as usize, spec.m];
    xxh3_64(fields.map(|field| (field as u32).to_le_bytes()).as_flattened())
}

/// A graph at one moment. Any thread can write it out.
pub struct Image {
    seed: u64,
    links: Links,
    records: Pages<Record>,
    /// The number in the file for each node of `links`. The first chunk fills it.
    numbers: Vec<u32>,
    total: u32,
    next: Node,
}

impl Image {
    pub(super) fn new(spec: &Spec, links: Links, records: Pages<Record>) -> Image {
        Image { seed: seed(spec), links, records, numbers: Vec::new(), total: 0, next: 0 }
    }

    /// Returns `None` after the last chunk.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        for node in self.numbers.len() as Node..self.links.end() {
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

    fn write_node(&self, node: Node, chunk: &mut Vec<u8>) {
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

/// Reads chunks. Its checks make the links safe for searches. The worker checks the rest.
#[derive(Default)]
pub struct Loader {
    links: Links,
    total: Option<u32>,
    loaded: Node,
}

impl Loader {
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// The nodes below this number come from the file.
    pub fn loaded(&self) -> Node {
        self.loaded
    }

    pub fn is_complete(&self) -> bool {
        self.total == Some(self.loaded)
    }

    /// Adds the nodes of the chunk to `nodes`. Returns `None` if the chunk is damaged.
    pub fn read(&mut self, spec: &Spec, chunk: &[u8], nodes: &mut Nodes) -> Option<()> {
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
                let words = input.split_off(..count * size_of::<Node>())?.as_chunks().0;
                let list = Vec::from_iter(words.iter().copied().map(Node::from_le_bytes));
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
