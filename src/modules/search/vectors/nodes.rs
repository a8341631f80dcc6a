//! The distinct vectors of an index, which can be looked up by node ID or by fingerprint.
//!
//! Each *node* stores a *code*, a quantized copy of its vector. A *narrow* code has 8 bits per
//! element, and a *wide* one has 32. A vector is *crowded* if it is so close to another that a
//! narrow code cannot tell them apart reliably, even after subtracting a center (`centers.rs`).

use std::collections::BTreeMap;

use hnsw::{NodeId, PagedArray, QuantizedVector, Quantizer};
use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_128;

use super::centers::Centers;
use super::{NodeSet, VectorSpec};

/// The average sizes of an entry of `NodeTable::numbers` and of `NodeTable::samples`.
const NUMBER_BYTES: usize = 36;
const SAMPLE_BYTES: usize = 12;
/// If this many of the last 32 vectors were crowded, all new codes are wide. A single comparison is
/// not enough, because the sample may belong to a different cluster.
const CROWDED_MIN: u32 = 12;
/// The number of bits of a [`QuantizedVector::sketch`].
const SKETCH_BITS: u32 = 10;

/// The 128-bit hash of a vector's bytes. Unlike `u128`, this type causes no padding.
pub type Fingerprint = [u64; 2];

pub fn fingerprint(blob: &[u8]) -> Fingerprint {
    let hash = xxh3_128(blob);
    [hash as u64, (hash >> 64) as u64]
}

/// What the index stores of a vector.
#[derive(Clone)]
pub enum StoredVector {
    Coded(QuantizedVector),
    /// The vector cannot be quantized, so it stays out of the graph.
    Irregular {
        distance_min: f32,
    },
    /// The node was loaded from a file, and no document with its vector has been indexed yet.
    Unclaimed,
}

#[derive(Clone)]
pub struct NodeRecord {
    pub fingerprint: Fingerprint,
    pub vector: StoredVector,
}

impl NodeRecord {
    #[inline]
    pub fn code(&self) -> Option<&QuantizedVector> {
        if let StoredVector::Coded(code) = &self.vector { Some(code) } else { None }
    }
}

/// Allocates node IDs, and stores the fingerprint and the code of each node.
#[derive(Default)]
pub struct NodeTable {
    records: PagedArray<NodeRecord>,
    /// The ID of the node for each fingerprint.
    numbers: BTreeMap<Fingerprint, NodeId>,
    /// The unused IDs below `end`. The lowest is reused first, so that the pages for high IDs empty
    /// out.
    free: NodeSet,
    end: NodeId,
    pub(super) centers: Centers,
    /// The most recent node for each [`QuantizedVector::sketch`] and center. The key has the low
    /// bits of the center's number above the sketch. The node may have been removed since.
    samples: BTreeMap<u16, NodeId>,
    /// One bit for each of the last 32 vectors, set if a narrow code could not distinguish it from
    /// its sample.
    crowded: u32,
    code_bytes: usize,
}

impl NodeTable {
    pub fn records(&self) -> &PagedArray<NodeRecord> {
        &self.records
    }

    /// Returns one more than the highest ID that has been used.
    pub fn end(&self) -> NodeId {
        self.end
    }

    pub fn heap_bytes(&self) -> usize {
        let maps = self.numbers.len() * NUMBER_BYTES + self.samples.len() * SAMPLE_BYTES;
        self.records.heap_bytes()
            + self.free.serialized_size()
            + self.code_bytes
            + maps
            + self.centers.heap_bytes()
    }

    pub fn record(&self, node: NodeId) -> &NodeRecord {
        self.records.get(node).expect("the node exists")
    }

    #[inline]
    pub fn code(&self, node: NodeId) -> Option<&QuantizedVector> {
        self.records.get(node)?.code()
    }

    pub fn find(&self, fingerprint: Fingerprint) -> Option<NodeId> {
        self.numbers.get(&fingerprint).copied()
    }

    /// Adds an unclaimed node. If another node has the same fingerprint, [`Self::find`] returns the
    /// new one from now on.
    pub fn add(&mut self, fingerprint: Fingerprint) -> NodeId {
        let node = self.free.min().unwrap_or(self.end);
        if !self.free.remove(node) {
            self.end += 1;
        }
        self.numbers.insert(fingerprint, node);
        self.records.insert(node, NodeRecord { fingerprint, vector: StoredVector::Unclaimed });
        node
    }

    /// Gives an unclaimed node its vector, and returns the node.
    pub fn claim(&mut self, node: NodeId, spec: &VectorSpec, blob: &[u8]) -> NodeId {
        let vector = match Quantizer::new(spec.element.floats(blob), spec.metric) {
            Some(quantizer) => {
                let code = self.choose_code(node, &quantizer);
                self.code_bytes += code.heap_bytes();
                StoredVector::Coded(code)
            }
            None => {
                StoredVector::Irregular { distance_min: distance_min(&spec.element.doubles(blob)) }
            }
        };
        self.records.get_mut(node).expect("the node exists").vector = vector;
        node
    }

    /// Chooses between a narrow and a wide code for a vector.
    ///
    /// Narrow codes cannot distinguish vectors that lie in tight clusters without a center. We
    /// detect such data by comparing the vector with one similar vector, its sample. The first
    /// vector has no sample, so it gets a wide code.
    fn choose_code(&mut self, node: NodeId, quantizer: &Quantizer) -> QuantizedVector {
        let plain = quantizer.narrow();
        let Some(coarse) = plain.clone().or_else(|| quantizer.coarse()) else {
            return quantizer.wide();
        };

        let center = self.centers.choose(quantizer, &coarse, self.numbers.len());
        if let Some((center, number)) = center
            && let Some(centered) = quantizer.narrow_around(&center)
        {
            if self.is_crowded(node, &centered, number) {
                return quantizer.wide();
            }
            self.centers.retain(center, number);
            return centered;
        }

        plain.filter(|narrow| !self.is_crowded(node, narrow, 0)).unwrap_or_else(|| quantizer.wide())
    }

    /// Returns true if this vector or many recent ones need wide codes, and makes it a sample.
    fn is_crowded(&mut self, node: NodeId, narrow: &QuantizedVector, center_number: u32) -> bool {
        // Prefer a sample with the same sketch, and otherwise try the next few sketches.
        let sketch = (center_number << SKETCH_BITS) as u16 | narrow.sketch();
        let same_sketch = self.samples.insert(sketch, node).and_then(|other| self.code(other));
        let sample = same_sketch.or_else(|| {
            let following_samples = self.samples.range(sketch..).chain(&self.samples);
            following_samples.take(8).find_map(|(_, &other)| self.code(other))
        });

        let is_crowded = sample.is_none_or(|sample| !narrow.resolves(sample));
        self.crowded = (self.crowded << 1) | u32::from(is_crowded);
        is_crowded || self.crowded.count_ones() >= CROWDED_MIN
    }

    /// Hides the node from [`Self::find`], so that no document can start using it while its removal
    /// from the graph is under way.
    pub fn retire(&mut self, node: NodeId) {
        let fingerprint = self.record(node).fingerprint;
        if self.find(fingerprint) == Some(node) {
            self.numbers.remove(&fingerprint);
        }
    }

    pub fn remove(&mut self, node: NodeId) {
        self.retire(node);
        let record = self.records.remove(node).expect("the node exists");
        if let Some(code) = record.code() {
            self.code_bytes -= code.heap_bytes();
            if let Some(center) = code.center() {
                self.centers.release(center);
            }
        }

        self.free.insert(node);
        if self.records.end() == 0 {
            *self = NodeTable::default();
        }
    }
}

/// Returns a lower bound on the distance between an irregular vector and any query. The zero vector
/// is irregular only under the cosine metric.
fn distance_min(numbers: &[f64]) -> f32 {
    if numbers.iter().all(|&x| x == 0.0) {
        1.0
    } else if numbers.iter().all(|x| x.is_finite()) {
        f32::NEG_INFINITY
    } else {
        f32::INFINITY
    }
}

/// Maps each key to a set of IDs. It is optimized for sets with one member, which nearly all are.
#[derive(Default)]
pub struct MultiMap {
    single: PagedArray<u32>,
    /// The sets with at least two members.
    multiple: BTreeMap<u32, RoaringBitmap>,
}

impl MultiMap {
    /// Estimates the memory, assuming that all sets are small.
    pub fn heap_bytes(&self) -> usize {
        const SMALL_SET_BYTES: usize = 128;
        self.single.heap_bytes() + self.multiple.len() * SMALL_SET_BYTES
    }

    pub fn has(&self, key: u32) -> bool {
        self.single.get(key).is_some() || self.multiple.contains_key(&key)
    }

    /// Visits the members in ascending order.
    pub fn for_each(&self, key: u32, mut visit: impl FnMut(u32)) {
        if let Some(&member) = self.single.get(key) {
            visit(member);
        } else if let Some(set) = self.multiple.get(&key) {
            for member in set {
                visit(member);
            }
        }
    }

    /// Returns the lowest member that is at least `from`.
    pub fn first_from(&self, key: u32, from: u32) -> Option<u32> {
        match self.single.get(key) {
            Some(&member) => Some(member).filter(|&member| member >= from),
            None => self.multiple.get(&key)?.range(from..).next(),
        }
    }

    pub fn add_to(&self, key: u32, union: &mut RoaringBitmap) {
        if let Some(&member) = self.single.get(key) {
            union.insert(member);
        } else if let Some(set) = self.multiple.get(&key) {
            *union |= set;
        }
    }

    /// Adds a member that must not be in the set yet.
    pub fn insert(&mut self, key: u32, member: u32) {
        if let Some(set) = self.multiple.get_mut(&key) {
            set.insert(member);
        } else if let Some(first) = self.single.insert(key, member) {
            self.single.remove(key);
            self.multiple.insert(key, RoaringBitmap::from([first, member]));
        }
    }

    /// Removes a member that must be in the set.
    pub fn remove(&mut self, key: u32, member: u32) {
        let Some(set) = self.multiple.get_mut(&key) else {
            assert_eq!(self.single.remove(key), Some(member));
            return;
        };

        assert!(set.remove(member));
        if set.len() == 1 {
            self.single.insert(key, set.min().expect("one member is left"));
            self.multiple.remove(&key);
        }
    }
}
