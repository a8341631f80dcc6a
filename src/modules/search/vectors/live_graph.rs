//! The event loop's side of an HNSW graph: the published links, and the changes that they do not
//! reflect yet.
//!
//! A change starts out *unsent*, and can still be cancelled by the opposite change. It is then
//! *sent* to the builder, and is finished once the event loop has received links that include it.
//!
//! The *builder* is the background thread that modifies the graph; see `builder.rs`.

use std::collections::VecDeque;
use std::mem::{replace, take};

use hnsw::{Links, NodeId};

use super::builder::{BuilderChannel, BuilderMessage, CorruptGraph, GraphChange, HnswBuilder};
use super::index::CHANGE_UNITS;
use super::nodes::NodeTable;
use super::{NodeSet, VectorSpec};
use crate::work::WorkBudget;

/// The maximum number of changes in flight. It keeps the builder busy for much longer than the
/// interval between two polls.
const SENT_MAX: usize = 2048;

pub struct LiveGraph {
    /// The latest published version of the graph, which queries search.
    links: Links,
    /// `None` until the first poll.
    channel: Option<BuilderChannel>,
    /// The memory that the builder uses for this graph. `None` until the first report.
    builder_bytes: Option<usize>,
    /// The unsent insertions.
    to_insert: NodeSet,
    /// The unsent removals.
    to_remove: NodeSet,
    /// The sent changes, in the order in which the builder applies them.
    sent: VecDeque<GraphChange>,
    /// The number of changes at the front of `sent` that `links` already includes.
    done: usize,
    /// The nodes whose insertion is unsent or sent.
    fresh: NodeSet,
}

impl LiveGraph {
    pub fn new(links: Links, to_insert: NodeSet, to_remove: NodeSet) -> LiveGraph {
        LiveGraph {
            links,
            channel: None,
            builder_bytes: None,
            fresh: to_insert.clone(),
            to_insert,
            to_remove,
            sent: VecDeque::new(),
            done: 0,
        }
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the nodes that may be missing from `links`, which queries must therefore scan.
    pub fn fresh(&self) -> &NodeSet {
        &self.fresh
    }

    pub fn heap_bytes(&self) -> usize {
        self.builder_bytes.unwrap_or(0) + self.sent.capacity() * size_of::<GraphChange>()
    }

    /// Returns the number of unfinished changes. The builder's validation of the initial links
    /// counts as one.
    pub fn backlog(&self) -> u64 {
        let unsent = self.to_insert.len() + self.to_remove.len();
        unsent + self.sent.len() as u64 + u64::from(self.builder_bytes.is_none())
    }

    pub fn unsent_removals(&self) -> u64 {
        self.to_remove.len()
    }

    /// Returns the nodes that no document needs, and that are kept only until the graph releases
    /// them.
    pub fn removals(&self) -> NodeSet {
        let sent = self.sent.iter().filter_map(|change| match change {
            GraphChange::Insert { .. } => None,
            GraphChange::Remove(node) => Some(*node),
        });
        NodeSet::from_iter(sent) | &self.to_remove
    }

    pub fn insert(&mut self, node: NodeId) {
        if !self.to_remove.remove(node) {
            self.to_insert.insert(node);
            self.fresh.insert(node);
        }
    }

    /// Schedules a node for removal. It is removed from `nodes` as soon as the graph no longer
    /// needs it.
    pub fn remove(&mut self, node: NodeId, nodes: &mut NodeTable) {
        if self.to_insert.remove(node) {
            self.fresh.remove(node);
            nodes.remove(node);
        } else {
            self.to_remove.insert(node);
        }
    }

    /// Takes the builder's latest report and sends it more changes. Fails if the builder has found
    /// the loaded links to be corrupt.
    pub fn poll(
        &mut self,
        builder: &mut HnswBuilder,
        spec: &VectorSpec,
        nodes: &mut NodeTable,
        budget: &mut WorkBudget,
    ) -> Result<(), CorruptGraph> {
        if self.channel.is_none() {
            self.channel = builder.open(spec, &self.links, nodes.records());
        }
        let Some(channel) = &self.channel else { return Ok(()) };

        if let Some(report) = channel.take_report().transpose()? {
            let old = replace(&mut self.links, report.links);
            self.drop_later(Box::new(old));
            self.done += report.done;
            self.builder_bytes = Some(report.heap_bytes);
        }

        // Alternate between finishing and sending, so that a small budget starves neither.
        let mut changes = Vec::new();
        while !budget.is_spent() {
            let has_finished = self.finish_one(nodes);
            match self.next_change(nodes) {
                Some(change) => changes.push(change),
                None if has_finished => {}
                None => break,
            }
            budget.spend(CHANGE_UNITS);
        }

        if !changes.is_empty() {
            self.send(BuilderMessage::Changes(changes));
        } else if self.sent.is_empty() {
            self.sent.shrink_to_fit();
        }
        Ok(())
    }

    /// Finishes the oldest sent change if `links` includes it. Returns false if there is no such
    /// change.
    fn finish_one(&mut self, nodes: &mut NodeTable) -> bool {
        if self.done == 0 {
            return false;
        }

        self.done -= 1;
        match self.sent.pop_front().expect("the builder does only what was sent") {
            GraphChange::Insert { node, .. } => {
                self.fresh.remove(node);
            }
            GraphChange::Remove(node) => nodes.remove(node),
        }
        true
    }

    /// Marks the next change as sent and returns it. Removals go first, so that a graph never
    /// contains two nodes with the same fingerprint.
    fn next_change(&mut self, nodes: &mut NodeTable) -> Option<GraphChange> {
        if self.sent.len() == SENT_MAX {
            return None;
        }

        let change = if let Some(node) = self.to_remove.min() {
            self.to_remove.remove(node);
            nodes.retire(node);
            GraphChange::Remove(node)
        } else {
            let node = self.to_insert.min()?;
            self.to_insert.remove(node);
            let code = nodes.code(node).expect("only regular nodes are linked").clone();
            GraphChange::Insert { node, code, random: nodes.record(node).fingerprint[0] }
        };
        self.sent.push_back(change.clone());
        Some(change)
    }

    /// Hands a value to the builder thread to be freed there.
    pub fn drop_later(&self, value: Box<dyn Send>) {
        self.send(BuilderMessage::Drop(value));
    }

    fn send(&self, message: BuilderMessage) {
        if let Some(channel) = &self.channel {
            channel.send(message);
        }
    }
}

impl Drop for LiveGraph {
    fn drop(&mut self) {
        let links = take(&mut self.links);
        self.drop_later(Box::new(links));
        self.send(BuilderMessage::Close);
    }
}
