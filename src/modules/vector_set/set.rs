//! The elements of a set, and their graph.

use std::fmt;
use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

use base::alloc::usable_size;
use base::rng::Rng;
use hnsw::{EarlierLinks, Graph, GraphParams, Links, NodeId, PagedArray, VectorSpace};
use storage::data::prefetch::prefetch;

use super::order::{NameOrder, OrderPosition};
use super::vector::{Projection, Vector, VectorFormat};

pub const M_RANGE: RangeInclusive<usize> = 4..=4096;
pub const EF_CONSTRUCTION: usize = 200;
/// Link lists from outside have at most M times this many entries, because validating a list takes
/// quadratic time.
pub const LINKS_PER_M_MAX: usize = 4;
/// Beyond this length, the CPU's hardware prefetcher detects the sequential read by itself.
const PREFETCH_BYTES_MAX: usize = 256;
const CACHE_LINE_BYTES: usize = 64;

/// The parameters of a set, which are fixed by the first VADD.
#[derive(Clone)]
pub struct SetSettings {
    pub format: VectorFormat,
    /// The HNSW parameter M: the maximum number of links that a new node gets in each layer.
    pub m: usize,
    pub projection: Option<Projection>,
}

#[derive(Clone, Copy)]
pub struct Element<'a> {
    pub name: &'a [u8],
    pub vector: Vector<'a>,
    /// Any bytes, usually a JSON object. Empty if the element has no attributes.
    pub attributes: &'a [u8],
}

/// The elements of a set, accessible by node ID and by name.
#[derive(Clone)]
pub struct Elements {
    format: VectorFormat,
    /// One allocation per element: the vector, the length of the name, the name and the attributes.
    packed: PagedArray<Arc<[u8]>>,
    packed_bytes: usize,
    by_name: NameOrder,
    len: NodeId,
    /// The number of elements that have attributes.
    with_attributes: usize,
}

impl Elements {
    pub fn new(format: VectorFormat) -> Elements {
        Elements {
            format,
            packed: PagedArray::default(),
            packed_bytes: 0,
            by_name: NameOrder::default(),
            len: 0,
            with_attributes: 0,
        }
    }

    pub fn nodes(&self) -> Range<NodeId> {
        0..self.len
    }

    pub fn with_attributes(&self) -> usize {
        self.with_attributes
    }

    fn packed(&self, node: NodeId) -> &Arc<[u8]> {
        self.packed.get(node).expect("the nodes have no gaps")
    }

    fn vector(&self, node: NodeId) -> Vector<'_> {
        Vector(&self.packed(node)[..self.format.vector_bytes()])
    }

    pub fn at(&self, node: NodeId) -> Element<'_> {
        let (vector, rest) = self.packed(node).split_at(self.format.vector_bytes());
        let (name_len, rest) = rest.split_first_chunk().expect("a length follows the vector");
        let (name, attributes) = rest.split_at(usize::from_le_bytes(*name_len));
        Element { name, vector: Vector(vector), attributes }
    }

    pub fn find(&self, name: &[u8]) -> Option<NodeId> {
        self.locate(name).1
    }

    /// Returns the position where `name` belongs, and its node if the element exists.
    fn locate(&self, name: &[u8]) -> (OrderPosition, Option<NodeId>) {
        let position = self.by_name.find(|node| self.at(node).name < name);
        (
            position,
            self.by_name.iter_from(position).next().filter(|&node| self.at(node).name == name),
        )
    }

    /// The elements in the order of their names.
    pub fn sorted_from(&self, start: Bound<&[u8]>) -> impl Iterator<Item = Element<'_>> {
        let position = self.by_name.find(|node| match start {
            Bound::Included(start) => self.at(node).name < start,
            Bound::Excluded(start) => self.at(node).name <= start,
            Bound::Unbounded => false,
        });
        self.by_name.iter_from(position).map(|node| self.at(node))
    }

    /// Starts loading what follows the vector of an element, if the element exists.
    pub fn prefetch_attributes(&self, node: NodeId) {
        if let Some(packed) = self.packed.get(node) {
            let name = packed.as_ptr().wrapping_add(self.format.vector_bytes());
            prefetch(name);
            prefetch(name.wrapping_add(CACHE_LINE_BYTES));
        }
    }

    /// Appends the distance of each node from `vector`.
    pub fn measure_from(&self, vector: Vector<'_>, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.packed.prefetch(nodes);
        for &node in nodes {
            let lines = self.vector(node).0.chunks(CACHE_LINE_BYTES);
            for line in lines.take(PREFETCH_BYTES_MAX / CACHE_LINE_BYTES) {
                prefetch(line.as_ptr());
            }
        }
        distances.extend(nodes.iter().map(|&node| self.format.distance(vector, self.vector(node))));
    }

    /// Adds an element under the next node ID. Returns `None` if its name is already in use.
    pub fn push(&mut self, element: Element<'_>) -> Option<NodeId> {
        let (position, None) = self.locate(element.name) else { return None };
        let node = self.len;
        self.put(node, self.pack(element));
        self.by_name.splice(position, 0, &[node]);
        self.len += 1;
        Some(node)
    }

    /// Removes an element. The last element takes over its node ID, so that the IDs stay dense.
    fn swap_remove(&mut self, node: NodeId) {
        self.by_name.splice(self.locate(self.at(node).name).0, 1, &[]);
        self.take(node);
        self.len -= 1;
        if node != self.len {
            self.by_name.splice(self.locate(self.at(self.len).name).0, 1, &[node]);
            let last = self.take(self.len);
            self.put(node, last);
        }
    }

    /// Replaces the vector and the attributes of an element. `None` leaves that part unchanged.
    fn update(&mut self, node: NodeId, vector: Option<Vector<'_>>, attributes: Option<&[u8]>) {
        let old = self.at(node);
        let packed = self.pack(Element {
            name: old.name,
            vector: vector.unwrap_or(old.vector),
            attributes: attributes.unwrap_or(old.attributes),
        });
        self.take(node);
        self.put(node, packed);
    }

    fn pack(&self, Element { name, vector, attributes }: Element<'_>) -> Arc<[u8]> {
        assert_eq!(vector.0.len(), self.format.vector_bytes());
        [vector.0, &name.len().to_le_bytes(), name, attributes].concat().into()
    }

    fn put(&mut self, node: NodeId, packed: Arc<[u8]>) {
        self.packed_bytes += shared_bytes(&packed);
        assert!(self.packed.insert(node, packed).is_none());
        self.with_attributes += usize::from(!self.at(node).attributes.is_empty());
    }

    fn take(&mut self, node: NodeId) -> Arc<[u8]> {
        self.with_attributes -= usize::from(!self.at(node).attributes.is_empty());
        self.packed_bytes -= shared_bytes(self.packed(node));
        self.packed.remove(node).expect("the node was just read")
    }
}

/// Returns the allocation size of an `Arc` of these bytes, including its two reference counts.
fn shared_bytes(bytes: &[u8]) -> usize {
    usable_size(2 * size_of::<usize>() + bytes.len())
}

impl VectorSpace for Elements {
    fn distance(&self, a: NodeId, b: NodeId) -> f64 {
        self.format.distance(self.vector(a), self.vector(b))
    }

    fn measure(&self, from: NodeId, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.measure_from(self.vector(from), nodes, distances);
    }
}

/// The value of a key: its elements, and an HNSW graph with one node for each of them.
#[derive(Clone)]
pub struct VectorSet {
    settings: SetSettings,
    elements: Elements,
    graph: Graph,
    /// The number of insertions into the graph. It seeds the height of the next node.
    insertions: u64,
}

impl VectorSet {
    pub fn new(settings: SetSettings) -> VectorSet {
        let elements = Elements::new(settings.format);
        VectorSet::of_parts(settings, elements, Links::default()).expect("there are no links")
    }

    /// `links` must have the same nodes as `elements`. Returns `None` if a link is invalid.
    pub fn of_parts(settings: SetSettings, elements: Elements, links: Links) -> Option<VectorSet> {
        let params = GraphParams { m: settings.m, ef_construction: EF_CONSTRUCTION };
        let mut graph = Graph::new(params, links);
        let insertions = elements.len.into();
        let is_valid = elements.nodes().all(|node| graph.adopt(node));
        is_valid.then_some(VectorSet { settings, elements, graph, insertions })
    }

    /// Returns a copy that, unlike a clone, shares no memory with this set.
    pub fn deep_copy(&self) -> VectorSet {
        let mut settings = self.settings.clone();
        if let Some(projection) = &mut settings.projection {
            projection.matrix = projection.matrix[..].into();
        }

        let elements = Elements {
            packed: self.elements.packed.copy_with(|packed| packed[..].into()),
            by_name: self.elements.by_name.deep_copy(),
            ..self.elements
        };
        VectorSet { settings, elements, graph: self.graph.deep_copy(), insertions: self.insertions }
    }

    pub fn settings(&self) -> &SetSettings {
        &self.settings
    }

    pub fn elements(&self) -> &Elements {
        &self.elements
    }

    pub fn graph(&self) -> &Graph {
        &self.graph
    }

    pub fn insertions(&self) -> u64 {
        self.insertions
    }

    pub fn len(&self) -> usize {
        self.elements.len as usize
    }

    pub fn heap_bytes(&self) -> usize {
        let Elements { packed, packed_bytes, by_name, .. } = &self.elements;
        let matrix = self
            .settings
            .projection
            .as_ref()
            .map_or(0, |projection| shared_bytes(&projection.matrix));
        packed.heap_bytes() + packed_bytes + by_name.heap_bytes() + self.graph.heap_bytes() + matrix
    }

    /// Adds or updates an element, and returns whether it is new. If `attributes` is `None`, an
    /// existing element keeps its attributes.
    pub fn add(
        &mut self,
        name: &[u8],
        vector: Vector<'_>,
        attributes: Option<&[u8]>,
        ef: usize,
    ) -> bool {
        let element = Element { name, vector, attributes: attributes.unwrap_or_default() };
        if let Some(node) = self.elements.push(element) {
            self.link(node, ef);
            return true;
        }

        let node = self.elements.find(name).expect("the name is in use");
        let has_moved = self.elements.vector(node).body() != vector.body();
        self.elements.update(node, Some(vector), attributes);
        if has_moved {
            self.graph.remove(&self.elements, node);
            self.link(node, ef);
        }
        false
    }

    /// Works like [`VectorSet::add`], but uses `links` for the last element if they fit the graph.
    pub fn add_linked(
        &mut self,
        name: &[u8],
        vector: Vector<'_>,
        attributes: Option<&[u8]>,
        ef: usize,
        links: &[EarlierLinks],
    ) -> bool {
        let element = Element { name, vector, attributes: attributes.unwrap_or_default() };
        let pushed = self.elements.push(element);
        let node = match pushed {
            Some(node) => node,
            None if self.len() == 1 => {
                self.elements.update(0, Some(vector), attributes);
                self.graph.remove(&self.elements, 0);
                0
            }
            None => return self.add(name, vector, attributes, ef),
        };

        if self.graph.insert_linked(node, links, self.settings.m * LINKS_PER_M_MAX) {
            self.insertions += 1;
        } else {
            self.link(node, ef);
        }
        pushed.is_some()
    }

    /// Inserts an element into the graph, choosing its links from `ef` candidates.
    fn link(&mut self, node: NodeId, ef: usize) {
        self.insertions += 1;
        self.graph.set_ef_construction(ef);
        self.graph.insert(&self.elements, node, Rng::seeded(self.insertions).next_u64());
    }

    /// Returns whether the element exists.
    pub fn set_attributes(&mut self, name: &[u8], attributes: &[u8]) -> bool {
        let Some(node) = self.elements.find(name) else { return false };
        self.elements.update(node, None, Some(attributes));
        true
    }

    /// Returns whether the element existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(node) = self.elements.find(name) else { return false };
        self.graph.remove(&self.elements, node);
        self.elements.swap_remove(node);
        if node != self.elements.len {
            self.graph.renumber(self.elements.len, node);
        }
        true
    }
}

impl fmt::Debug for VectorSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} vectors in {:?}", self.len(), self.settings.format)
    }
}
