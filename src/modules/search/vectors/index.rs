//! Connects documents with nodes, and decides whether the nodes need a graph.

use std::mem::take;

use base::resp::Error;
use hnsw::{Links, Node};

use super::image::{Image, Loader};
use super::linking::Linking;
use super::nodes::{Nodes, Relation, Vector, fingerprint};
use super::spec::Algorithm;
use super::{Linker, NodeSet, Spec};
use crate::work::Allowance;
use crate::{DocId, DocSet};

/// A scan of fewer vectors is about as fast as a walk, and exact. A graph is built from this size
/// on, and dropped below half of it. The inputs of the fuzzer have few vectors.
pub const GRAPH_NODES_MIN: u64 = if cfg!(fuzzing) { 8 } else { 1024 };
/// An insertion takes about as long as so many removals.
const REMOVALS_PER_INSERTION: u64 = 3;
/// The work of the loop for one change of a node.
pub const CHANGE_UNITS: usize = 100;

enum Stage {
    /// There is no graph.
    Scanning,
    /// A graph comes from a file. Its nodes are `unused` until documents claim them.
    Loading(Box<Loader>),
    Linking(Box<Linking>),
}

/// The vectors of one field. If the index has a graph, the worker frees its memory after a drop.
pub struct VectorIndex {
    pub(super) spec: Spec,
    pub(super) nodes: Nodes,
    pub(super) nodes_of_doc: Relation,
    pub(super) docs_of_node: Relation,
    docs: DocSet,
    /// The nodes with a document and a code.
    pub(super) regular: NodeSet,
    /// The other nodes with a document.
    pub(super) irregular: NodeSet,
    /// Nodes that neither a document nor the worker has. `poll` removes them.
    unused: NodeSet,
    stage: Stage,
    /// Tells a walk that its graph is gone.
    pub(super) dropped_graphs: u64,
}

impl VectorIndex {
    pub fn new(spec: &Spec) -> VectorIndex {
        VectorIndex {
            spec: spec.clone(),
            nodes: Nodes::default(),
            nodes_of_doc: Relation::default(),
            docs_of_node: Relation::default(),
            docs: DocSet::new(),
            regular: NodeSet::new(),
            irregular: NodeSet::new(),
            unused: NodeSet::new(),
            stage: Stage::Scanning,
            dropped_graphs: 0,
        }
    }

    /// The documents with at least one vector.
    pub fn docs(&self) -> &DocSet {
        &self.docs
    }

    /// An estimate, with the memory of the worker.
    pub fn heap_bytes(&self) -> usize {
        let sets = [&self.docs, &self.regular, &self.irregular, &self.unused];
        sets.map(NodeSet::serialized_size).iter().sum::<usize>()
            + self.nodes.heap_bytes()
            + self.nodes_of_doc.heap_bytes()
            + self.docs_of_node.heap_bytes()
            + self.linking().map_or(0, Linking::heap_bytes)
    }

    pub(super) fn linking(&self) -> Option<&Linking> {
        if let Stage::Linking(linking) = &self.stage { Some(linking) } else { None }
    }

    /// Replaces the vectors of a document. Each blob has passed [`Spec::check`]. Returns whether
    /// the set of its vectors has changed.
    pub fn set(&mut self, id: DocId, blobs: &[&[u8]]) -> bool {
        let mut new = Vec::from_iter(blobs.iter().map(|blob| self.acquire(blob)));
        new.sort_unstable();
        new.dedup();
        let mut old = Vec::new();
        self.nodes_of_doc.for_each(id, |node| old.push(node));
        for &node in old.iter().filter(|node| new.binary_search(node).is_err()) {
            self.nodes_of_doc.remove(id, node);
            self.docs_of_node.remove(node, id);
            if !self.docs_of_node.has(node) {
                self.release(node);
            }
        }
        for &node in new.iter().filter(|node| old.binary_search(node).is_err()) {
            self.nodes_of_doc.insert(id, node);
            self.docs_of_node.insert(node, id);
        }
        if new.is_empty() {
            self.docs.remove(id);
        } else {
            self.docs.insert(id);
        }
        old != new
    }

    /// The vectors stay in the graph if any document gets them before the next `poll`.
    pub fn remove(&mut self, id: DocId) {
        self.set(id, &[]);
    }

    /// Finds or makes the node of a vector that a document is about to get.
    fn acquire(&mut self, blob: &[u8]) -> Node {
        assert_eq!(blob.len(), self.spec.blob_bytes());
        let fingerprint = fingerprint(blob);
        let node = match (self.nodes.find(fingerprint), &self.stage) {
            (Some(node), _) if !matches!(self.nodes.record(node).vector, Vector::Unclaimed) => node,
            (Some(node), Stage::Loading(_)) => self.nodes.claim(node, &self.spec, blob),
            // After the load, the worker would not get the code of an unclaimed node.
            _ => {
                let node = self.nodes.add(fingerprint);
                self.nodes.claim(node, &self.spec, blob)
            }
        };
        self.unused.remove(node);
        if self.nodes.code(node).is_none() {
            self.irregular.insert(node);
        } else if self.regular.insert(node)
            && let Stage::Linking(linking) = &mut self.stage
        {
            linking.insert(node);
        }
        node
    }

    /// Handles a node that has lost its last document.
    fn release(&mut self, node: Node) {
        self.irregular.remove(node);
        match (self.regular.remove(node), &mut self.stage) {
            (_, Stage::Loading(loader)) if node < loader.loaded() => _ = self.unused.insert(node),
            (true, Stage::Linking(linking)) => linking.remove(node, &mut self.nodes),
            _ => self.nodes.remove(node),
        }
    }

    fn needs_graph(&self) -> bool {
        self.spec.algorithm == Algorithm::Hnsw && self.regular.len() >= GRAPH_NODES_MIN
    }

    /// The number of insertions and removals that are not finished. It is 0 during a load.
    pub fn backlog(&self) -> usize {
        let changes = match &self.stage {
            Stage::Loading(_) => return 0,
            Stage::Scanning if self.needs_graph() => self.regular.len(),
            Stage::Scanning => 0,
            Stage::Linking(linking) => linking.backlog(),
        };
        (changes + self.unused.len()) as usize
    }

    /// Takes the results of the worker, and gives it more work. Call this every few milliseconds
    /// while there is a backlog, always with the same linker.
    pub fn poll(&mut self, linker: &mut Linker, allowance: &mut Allowance) {
        if matches!(self.stage, Stage::Scanning) && self.needs_graph() {
            let linking = Linking::new(Links::default(), self.regular.clone(), NodeSet::new());
            self.stage = Stage::Linking(Box::new(linking));
        }
        match &mut self.stage {
            Stage::Loading(_) => return,
            Stage::Scanning => {}
            Stage::Linking(linking) => {
                let is_useful = self.regular.len() >= GRAPH_NODES_MIN / 2
                    && self.regular.len() * REMOVALS_PER_INSERTION >= linking.unsent_removals();
                if !is_useful
                    || linking.poll(linker, &self.spec, &mut self.nodes, allowance).is_err()
                {
                    self.unused |= linking.removals();
                    self.dropped_graphs += 1;
                    self.stage = Stage::Scanning;
                }
            }
        }
        while !allowance.is_spent()
            && let Some(node) = self.unused.max()
        {
            self.unused.remove(node);
            self.nodes.remove(node);
            allowance.spend(CHANGE_UNITS);
        }
    }

    /// The graph as it is now, if there is one. Copies a pointer for each 32 nodes.
    pub fn image(&self) -> Option<Image> {
        let links = match &self.stage {
            Stage::Loading(loader) if loader.is_complete() => loader.links(),
            Stage::Linking(linking) => linking.links(),
            Stage::Loading(_) | Stage::Scanning => return None,
        };
        Some(Image::new(&self.spec, links.clone(), self.nodes.records().clone()))
    }

    /// Takes the next chunk of an [`Image`], before the first `set`. After an error, the index
    /// works as if it had got no chunk.
    pub fn load_chunk(&mut self, chunk: &[u8]) -> Result<(), Error> {
        if self.nodes.end() == 0 && self.spec.algorithm == Algorithm::Hnsw {
            self.stage = Stage::Loading(Box::default());
        }
        if let Stage::Loading(loader) = &mut self.stage
            && self.docs.is_empty()
        {
            let first = self.nodes.end();
            let outcome = loader.read(&self.spec, chunk, &mut self.nodes);
            self.unused.insert_range(first..self.nodes.end());
            if outcome.is_some() {
                return Ok(());
            }
            self.stage = Stage::Scanning;
        }
        Err(Error::err("the saved graph of a vector field is damaged"))
    }

    /// Call this when all documents are set. Does nothing if no chunk was loaded.
    pub fn end_load(&mut self) {
        let Stage::Loading(loader) = &self.stage else { return };
        let loaded = loader.loaded();
        // A saved node is removed if no key has its vector. Many such removals would leave the
        // graph badly connected, so it is built again.
        let is_usable = loader.is_complete()
            && self.unused.len() <= u64::from(loaded / 4)
            && self.irregular.min().is_none_or(|node| node >= loaded);
        self.stage = if is_usable {
            let mut unknown = self.regular.clone();
            unknown.remove_range(..loaded);
            let linking = Linking::new(loader.links().clone(), unknown, take(&mut self.unused));
            Stage::Linking(Box::new(linking))
        } else {
            Stage::Scanning
        };
    }
}

impl Drop for VectorIndex {
    fn drop(&mut self) {
        if let Stage::Linking(linking) = &self.stage {
            let relations = [take(&mut self.nodes_of_doc), take(&mut self.docs_of_node)];
            linking.drop_later(Box::new((take(&mut self.nodes), relations)));
        }
    }
}
