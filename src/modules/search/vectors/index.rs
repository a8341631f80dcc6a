//! Maps documents to nodes, and decides whether the nodes need an HNSW graph.
//!
//! A *node* is one distinct vector, which several documents can share. Its *code* is a quantized
//! copy of the vector. The graph is modified only by the *builder*, a background thread.

use std::mem::take;

use base::resp::Error;
use hnsw::{Links, NodeId};

use super::live_graph::LiveGraph;
use super::nodes::{MultiMap, NodeTable, StoredVector, fingerprint};
use super::snapshot::{GraphLoader, GraphSnapshot};
use super::{HnswBuilder, NodeSet, VectorSpec};
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// The number of nodes at which a graph is built. With fewer, a linear scan is about as fast as a
/// graph search, and exact. The graph is dropped again below half of this size. Fuzzing uses a low
/// threshold because its inputs have few vectors.
pub const GRAPH_NODES_MIN: u64 = if cfg!(fuzzing) { 8 } else { 1024 };
/// Inserting a node into a graph takes about as long as removing this many.
const REMOVALS_PER_INSERTION: u64 = 3;
/// The cost to the event loop of inserting or removing one node.
pub const CHANGE_UNITS: usize = 100;

enum Stage {
    /// There is no graph, so queries scan all vectors.
    NoGraph,
    /// A graph is being loaded from a file. Its nodes are `unused` until documents claim them.
    Loading(Box<GraphLoader>),
    Live(Box<LiveGraph>),
}

/// The vectors of one field. If the index has a graph, dropping it hands its memory to the builder
/// thread to be freed.
pub struct VectorIndex {
    pub(super) spec: VectorSpec,
    pub(super) nodes: NodeTable,
    pub(super) nodes_of_doc: MultiMap,
    pub(super) docs_of_node: MultiMap,
    docs: DocSet,
    /// The nodes that belong to a document and have a code.
    pub(super) regular: NodeSet,
    /// The nodes that belong to a document but cannot be quantized, and so stay out of the graph.
    pub(super) irregular: NodeSet,
    /// The nodes that neither a document nor the builder needs. [`Self::poll`] removes them.
    unused: NodeSet,
    stage: Stage,
    /// Counts the dropped graphs, so that a paused search can detect that its graph is gone.
    pub(super) dropped_graphs: u64,
}

impl VectorIndex {
    pub fn new(spec: &VectorSpec) -> VectorIndex {
        VectorIndex {
            spec: spec.clone(),
            nodes: NodeTable::default(),
            nodes_of_doc: MultiMap::default(),
            docs_of_node: MultiMap::default(),
            docs: DocSet::new(),
            regular: NodeSet::new(),
            irregular: NodeSet::new(),
            unused: NodeSet::new(),
            stage: Stage::NoGraph,
            dropped_graphs: 0,
        }
    }

    /// The documents with at least one vector.
    pub fn docs(&self) -> &DocSet {
        &self.docs
    }

    /// Estimates the memory of the index, including what the builder holds for it.
    pub fn heap_bytes(&self) -> usize {
        let sets = [&self.docs, &self.regular, &self.irregular, &self.unused];
        sets.map(NodeSet::serialized_size).iter().sum::<usize>()
            + self.nodes.heap_bytes()
            + self.nodes_of_doc.heap_bytes()
            + self.docs_of_node.heap_bytes()
            + self.live_graph().map_or(0, LiveGraph::heap_bytes)
    }

    pub fn has_graph(&self) -> bool {
        self.live_graph().is_some()
    }

    pub(super) fn live_graph(&self) -> Option<&LiveGraph> {
        if let Stage::Live(live_graph) = &self.stage { Some(live_graph) } else { None }
    }

    /// Replaces the vectors of a document, and returns true if they have changed. Each blob must
    /// have passed [`VectorSpec::check`].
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

    /// Removes the vectors of a document. If any document gets the same vectors before the next
    /// [`Self::poll`], they stay in the graph.
    pub fn remove(&mut self, id: DocId) {
        self.set(id, &[]);
    }

    /// Finds or creates the node for a vector that is about to be assigned to a document.
    fn acquire(&mut self, blob: &[u8]) -> NodeId {
        assert_eq!(blob.len(), self.spec.blob_bytes());
        let fingerprint = fingerprint(blob);
        let node = match (self.nodes.find(fingerprint), &self.stage) {
            (Some(node), _)
                if !matches!(self.nodes.record(node).vector, StoredVector::Unclaimed) =>
            {
                node
            }
            (Some(node), Stage::Loading(_)) => self.nodes.claim(node, &self.spec, blob),
            // Once loading has finished, an unclaimed node cannot be reused, because the builder
            // would never receive its code.
            _ => {
                let node = self.nodes.add(fingerprint);
                self.nodes.claim(node, &self.spec, blob)
            }
        };

        self.unused.remove(node);
        if self.nodes.code(node).is_none() {
            self.irregular.insert(node);
        } else if self.regular.insert(node)
            && let Stage::Live(live_graph) = &mut self.stage
        {
            live_graph.insert(node);
        }
        node
    }

    /// Handles a node that has lost its last document. It is freed at once unless a graph may still
    /// refer to it.
    fn release(&mut self, node: NodeId) {
        self.irregular.remove(node);
        match (self.regular.remove(node), &mut self.stage) {
            (_, Stage::Loading(loader)) if node < loader.loaded() => {
                self.unused.insert(node);
            }
            (true, Stage::Live(live_graph)) => live_graph.remove(node, &mut self.nodes),
            _ => self.nodes.remove(node),
        }
    }

    fn needs_graph(&self) -> bool {
        self.spec.has_graph() && self.regular.len() >= GRAPH_NODES_MIN
    }

    /// Returns the number of unfinished insertions and removals. It is 0 while a graph is loading.
    pub fn backlog(&self) -> usize {
        let changes = match &self.stage {
            Stage::Loading(_) => return 0,
            Stage::NoGraph if self.needs_graph() => self.regular.len(),
            Stage::NoGraph => 0,
            Stage::Live(live_graph) => live_graph.backlog(),
        };
        (changes + self.unused.len()) as usize
    }

    /// Collects the builder's results and sends it more work. Call this every few milliseconds
    /// while there is a backlog, always with the same builder.
    pub fn poll(&mut self, builder: &mut HnswBuilder, budget: &mut WorkBudget) {
        if matches!(self.stage, Stage::NoGraph) && self.needs_graph() {
            let live_graph = LiveGraph::new(Links::default(), self.regular.clone(), NodeSet::new());
            self.stage = Stage::Live(Box::new(live_graph));
        }

        match &mut self.stage {
            Stage::Loading(_) => return,
            Stage::NoGraph => {}
            Stage::Live(live_graph) => {
                // Drop the graph if it has become too small, or if building a new one is cheaper
                // than applying the pending removals.
                let is_useful = self.regular.len() >= GRAPH_NODES_MIN / 2
                    && self.regular.len() * REMOVALS_PER_INSERTION >= live_graph.unsent_removals();
                if !is_useful
                    || live_graph.poll(builder, &self.spec, &mut self.nodes, budget).is_err()
                {
                    self.unused |= live_graph.removals();
                    self.dropped_graphs += 1;
                    self.stage = Stage::NoGraph;
                }
            }
        }

        while !budget.is_spent()
            && let Some(node) = self.unused.max()
        {
            self.unused.remove(node);
            self.nodes.remove(node);
            budget.spend(CHANGE_UNITS);
        }
    }

    /// Takes a snapshot of the graph, if there is one. This is cheap: it copies one pointer per 32
    /// nodes.
    pub fn snapshot(&self) -> Option<GraphSnapshot> {
        let links = match &self.stage {
            Stage::Loading(loader) if loader.is_complete() => loader.links(),
            Stage::Live(live_graph) => live_graph.links(),
            Stage::Loading(_) | Stage::NoGraph => return None,
        };
        Some(GraphSnapshot::new(&self.spec, links.clone(), self.nodes.records().clone()))
    }

    /// Loads the next chunk of a [`GraphSnapshot`]. All chunks must be loaded before the first call
    /// of [`Self::set`]. After an error, the index behaves as if no chunk had been loaded.
    pub fn load_chunk(&mut self, chunk: &[u8]) -> Result<(), Error> {
        if self.nodes.end() == 0 && self.spec.has_graph() {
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
            self.stage = Stage::NoGraph;
        }
        Err(Error::err("the saved graph of a vector field is corrupt"))
    }

    /// Starts using the loaded graph, or discards it. Call this after all documents have been set.
    /// Does nothing if no chunk was loaded.
    pub fn end_load(&mut self) {
        let Stage::Loading(loader) = &self.stage else { return };
        let loaded = loader.loaded();

        // A saved node must be removed if no key has its vector. Many such removals would leave the
        // graph poorly connected, so in that case we rebuild it.
        let is_usable = loader.is_complete()
            && self.unused.len() <= u64::from(loaded / 4)
            // A saved node is in the graph, so its vector must have a code.
            && self.irregular.min().is_none_or(|node| node >= loaded);
        self.stage = if is_usable {
            let mut not_in_file = self.regular.clone();
            not_in_file.remove_range(..loaded);
            let live_graph =
                LiveGraph::new(loader.links().clone(), not_in_file, take(&mut self.unused));
            Stage::Live(Box::new(live_graph))
        } else {
            Stage::NoGraph
        };
    }
}

impl Drop for VectorIndex {
    fn drop(&mut self) {
        if let Stage::Live(live_graph) = &self.stage {
            let relations = [take(&mut self.nodes_of_doc), take(&mut self.docs_of_node)];
            live_graph.drop_later(Box::new((take(&mut self.nodes), relations)));
        }
    }
}
