//! A sorted list of nodes. Unlike a B-tree of the standard library, it needs no copy of the names,
//! and its clones share their memory.

use std::sync::Arc;

use base::alloc::{fitted_capacity, usable_size};
use hnsw::Node;

/// A change copies one run.
const RUN_LEN_MAX: usize = if cfg!(test) { 8 } else { 512 };

#[derive(Clone, Default)]
pub struct Order {
    /// No run is empty.
    runs: Vec<Arc<[Node]>>,
    run_bytes: usize,
}

/// A position in an order, until its next change. The default is the start.
#[derive(Clone, Copy, Default)]
pub struct Place {
    run: usize,
    offset: usize,
}

impl Order {
    pub fn heap_bytes(&self) -> usize {
        self.runs.capacity() * size_of::<Arc<[Node]>>() + self.run_bytes
    }

    /// The place of the first node for which `is_before` is false, or the end.
    pub fn find(&self, is_before: impl Fn(Node) -> bool) -> Place {
        let Some((_, others)) = self.runs.split_last() else { return Place::default() };
        let run = others.partition_point(|run| is_before(run[run.len() - 1]));
        Place { run, offset: self.runs[run].partition_point(|&node| is_before(node)) }
    }

    pub fn iter_from(&self, place: Place) -> impl Iterator<Item = Node> {
        self.runs[place.run..].iter().flat_map(|run| run.iter()).skip(place.offset).copied()
    }

    /// Replaces `removed` nodes at `place` by `added`. Both are at most one node.
    pub fn splice(&mut self, place: Place, removed: usize, added: &[Node]) {
        let old = self.runs.get(place.run).map_or(&[][..], |run| run);
        let nodes = [&old[..place.offset], added, &old[place.offset + removed..]].concat();
        let parts =
            nodes.chunks(if nodes.len() < RUN_LEN_MAX { RUN_LEN_MAX } else { RUN_LEN_MAX / 2 });
        let bytes = |run: &[Node]| usable_size(2 * size_of::<usize>() + size_of_val(run));
        self.run_bytes += parts.clone().map(bytes).sum::<usize>();
        let replaced = place.run..self.runs.len().min(place.run + 1);
        for run in self.runs.splice(replaced, parts.map(Arc::from)) {
            self.run_bytes -= bytes(&run);
        }
        self.runs.shrink_to(fitted_capacity(self.runs.len(), self.runs.capacity()));
    }
}
