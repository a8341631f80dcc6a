//! The distinct vectors of an index, by number and by fingerprint.

use std::collections::BTreeMap;

use hnsw::{Code, Node, Pages, Source};
use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_128;

use super::{NodeSet, Spec};

/// The average sizes of an entry in `Nodes::numbers` and in `Nodes::samples`.
const NUMBER_BYTES: usize = 36;
const SAMPLE_BYTES: usize = 12;
/// A sample can be from another cluster. So with this many bits in `Nodes::crowded`, all new codes
/// are wide.
const CROWDED_MIN: u32 = 12;

/// The hash of a blob. Unlike `u128`, it needs no padding.
pub type Fingerprint = [u64; 2];

pub fn fingerprint(blob: &[u8]) -> Fingerprint {
    let hash = xxh3_128(blob);
    [hash as u64, (hash >> 64) as u64]
}

/// What the index knows of a vector.
#[derive(Clone)]
pub enum Vector {
    Coded(Code),
    /// The vector cannot have a code, and stays out of the graph.
    Irregular {
        distance_min: f32,
    },
    /// The node comes from a file, and no document has had its vector yet.
    Unclaimed,
}

#[derive(Clone)]
pub struct Record {
    pub fingerprint: Fingerprint,
    pub vector: Vector,
}

impl Record {
    #[inline]
    pub fn code(&self) -> Option<&Code> {
        if let Vector::Coded(code) = &self.vector { Some(code) } else { None }
    }
}

#[derive(Default)]
pub struct Nodes {
    records: Pages<Record>,
    numbers: BTreeMap<Fingerprint, Node>,
    /// The unused numbers below `end`. The least is used first, so that high pages become empty.
    free: NodeSet,
    end: Node,
    /// The latest node for each [`Code::sketch`]. It may have been removed since.
    samples: BTreeMap<u16, Node>,
    /// A bit for each of the latest vectors: whether it was too close to its sample.
    crowded: u32,
    code_bytes: usize,
}

impl Nodes {
    pub fn records(&self) -> &Pages<Record> {
        &self.records
    }

    /// The number after the greatest that was ever used.
    pub fn end(&self) -> Node {
        self.end
    }

    pub fn heap_bytes(&self) -> usize {
        let maps = self.numbers.len() * NUMBER_BYTES + self.samples.len() * SAMPLE_BYTES;
        self.records.heap_bytes() + self.free.serialized_size() + self.code_bytes + maps
    }

    pub fn record(&self, node: Node) -> &Record {
        self.records.get(node).expect("the node exists")
    }

    #[inline]
    pub fn code(&self, node: Node) -> Option<&Code> {
        self.records.get(node)?.code()
    }

    pub fn find(&self, fingerprint: Fingerprint) -> Option<Node> {
        self.numbers.get(&fingerprint).copied()
    }

    /// Adds an unclaimed node. It takes the fingerprint over from any other node.
    pub fn add(&mut self, fingerprint: Fingerprint) -> Node {
        let node = self.free.min().unwrap_or(self.end);
        if !self.free.remove(node) {
            self.end += 1;
        }
        self.numbers.insert(fingerprint, node);
        self.records.insert(node, Record { fingerprint, vector: Vector::Unclaimed });
        node
    }

    /// Gives an unclaimed node its vector, and returns the node.
    pub fn claim(&mut self, node: Node, spec: &Spec, blob: &[u8]) -> Node {
        let vector = match Source::new(spec.element.floats(blob), spec.metric) {
            Some(source) => {
                let code = self.choose_code(node, &source);
                self.code_bytes += code.heap_bytes();
                Vector::Coded(code)
            }
            None => Vector::Irregular { distance_min: distance_min(&spec.element.doubles(blob)) },
        };
        self.records.get_mut(node).expect("the node exists").vector = vector;
        node
    }

    /// Narrow codes cannot tell vectors apart that have a large common offset, or lie in tight
    /// clusters. A comparison with one similar vector reveals such data. The first vector has
    /// nothing to compare with, so its code is wide.
    fn choose_code(&mut self, node: Node, source: &Source) -> Code {
        let Some(narrow) = source.narrow() else { return source.wide() };
        let sketch = narrow.sketch();
        let same = self.samples.insert(sketch, node).and_then(|other| self.code(other));
        let sample = same.or_else(|| {
            let others = self.samples.range(sketch..).chain(&self.samples);
            others.take(8).find_map(|(_, &other)| self.code(other))
        });
        let is_crowded = sample.is_none_or(|sample| !narrow.resolves(sample));
        self.crowded = self.crowded << 1 | u32::from(is_crowded);
        if !is_crowded && self.crowded.count_ones() < CROWDED_MIN { narrow } else { source.wide() }
    }

    /// Hides the node from `find`.
    pub fn retire(&mut self, node: Node) {
        let fingerprint = self.record(node).fingerprint;
        if self.find(fingerprint) == Some(node) {
            self.numbers.remove(&fingerprint);
        }
    }

    pub fn remove(&mut self, node: Node) {
        self.retire(node);
        self.code_bytes -= self.code(node).map_or(0, Code::heap_bytes);
        self.records.remove(node);
        self.free.insert(node);
        if self.records.end() == 0 {
            *self = Nodes::default();
        }
    }
}

/// No query is nearer to this irregular vector. Zeros are irregular only for the cosine.
fn distance_min(numbers: &[f64]) -> f32 {
    if numbers.iter().all(|&x| x == 0.0) {
        1.0
    } else if numbers.iter().all(|x| x.is_finite()) {
        f32::NEG_INFINITY
    } else {
        f32::INFINITY
    }
}

/// A set of numbers for each key. Nearly all sets have one member.
#[derive(Default)]
pub struct Relation {
    single: Pages<u32>,
    /// The sets with at least two members.
    multiple: BTreeMap<u32, RoaringBitmap>,
}

impl Relation {
    /// An estimate, which takes all sets for small.
    pub fn heap_bytes(&self) -> usize {
        self.single.heap_bytes() + self.multiple.len() * 128
    }

    pub fn has(&self, key: u32) -> bool {
        self.single.get(key).is_some() || self.multiple.contains_key(&key)
    }

    /// Visits the members in ascending order.
    pub fn for_each(&self, key: u32, mut visit: impl FnMut(u32)) {
        match self.single.get(key) {
            Some(&member) => visit(member),
            None => self.multiple.get(&key).into_iter().flatten().for_each(visit),
        }
    }

    pub fn intersects(&self, key: u32, other: &RoaringBitmap) -> bool {
        match self.single.get(key) {
            Some(&member) => other.contains(member),
            None => self.multiple.get(&key).is_some_and(|set| !set.is_disjoint(other)),
        }
    }

    pub fn add_to(&self, key: u32, union: &mut RoaringBitmap) {
        if let Some(&member) = self.single.get(key) {
            union.insert(member);
        } else if let Some(set) = self.multiple.get(&key) {
            *union |= set;
        }
    }

    /// The set must not have `member`.
    pub fn insert(&mut self, key: u32, member: u32) {
        if let Some(set) = self.multiple.get_mut(&key) {
            set.insert(member);
        } else if let Some(first) = self.single.insert(key, member) {
            self.single.remove(key);
            self.multiple.insert(key, RoaringBitmap::from([first, member]));
        }
    }

    /// The set must have `member`.
    pub fn remove(&mut self, key: u32, member: u32) {
        let Some(set) = self.multiple.get_mut(&key) else {
            return assert_eq!(self.single.remove(key), Some(member));
        };
        assert!(set.remove(member));
        if set.len() == 1 {
            self.single.insert(key, set.min().expect("one member is left"));
            self.multiple.remove(&key);
        }
    }
}
