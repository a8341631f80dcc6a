//! The event loop's side of a graph. A change is first *unsent*, and can still be cancelled. Then
//! it is *sent* to the worker. It is finished when the loop has links that show it.

use std::collections::VecDeque;
use std::mem::{replace, take};

use hnsw::{Links, Node};

use super::index::CHANGE_UNITS;
use super::linker::{Change, Channel, Damaged, Linker, Message};
use super::nodes::Nodes;
use super::{NodeSet, Spec};
use crate::work::Allowance;

/// So many changes keep the worker busy for much longer than the time between two polls.
const SENT_MAX: usize = 2048;

pub struct Linking {
    links: Links,
    /// `None` until the first poll.
    channel: Option<Channel>,
    /// `None` until the first report.
    worker_bytes: Option<usize>,
    to_insert: NodeSet,
    to_remove: NodeSet,
    sent: VecDeque<Change>,
    /// So many of the first changes in `sent` are in `links`.
    done: usize,
    /// The nodes whose insertion is unsent or sent.
    fresh: NodeSet,
}

impl Linking {
    pub fn new(links: Links, to_insert: NodeSet, to_remove: NodeSet) -> Linking {
        Linking {
            links,
            channel: None,
            worker_bytes: None,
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

    /// The nodes that `links` may lack.
    pub fn fresh(&self) -> &NodeSet {
        &self.fresh
    }

    pub fn heap_bytes(&self) -> usize {
        self.worker_bytes.unwrap_or(0) + self.sent.capacity() * size_of::<Change>()
    }

    /// The worker's check of loaded links counts as one change.
    pub fn backlog(&self) -> u64 {
        let unsent = self.to_insert.len() + self.to_remove.len();
        unsent + self.sent.len() as u64 + u64::from(self.worker_bytes.is_none())
    }

    pub fn unsent_removals(&self) -> u64 {
        self.to_remove.len()
    }

    /// The nodes that exist only for this graph.
    pub fn removals(&self) -> NodeSet {
        let sent = self.sent.iter().filter_map(|change| match change {
            Change::Insert { .. } => None,
            Change::Remove(node) => Some(*node),
        });
        NodeSet::from_iter(sent) | &self.to_remove
    }

    pub fn insert(&mut self, node: Node) {
        if !self.to_remove.remove(node) {
            self.to_insert.insert(node);
            self.fresh.insert(node);
        }
    }

    /// Removes the node from `nodes` as soon as the graph does not need it.
    pub fn remove(&mut self, node: Node, nodes: &mut Nodes) {
        if self.to_insert.remove(node) {
            self.fresh.remove(node);
            nodes.remove(node);
        } else {
            self.to_remove.insert(node);
        }
    }

    pub fn poll(
        &mut self,
        linker: &mut Linker,
        spec: &Spec,
        nodes: &mut Nodes,
        allowance: &mut Allowance,
    ) -> Result<(), Damaged> {
        if self.channel.is_none() {
            self.channel = linker.open(spec, &self.links, nodes.records());
        }
        let Some(channel) = &self.channel else { return Ok(()) };
        if let Some(report) = channel.take_report().transpose()? {
            let old = replace(&mut self.links, report.links);
            self.drop_later(Box::new(old));
            self.done += report.done;
            self.worker_bytes = Some(report.heap_bytes);
        }
        // Finishing and sending take turns, so that a small allowance starves neither.
        let mut changes = Vec::new();
        while !allowance.is_spent() {
            let has_finished = self.finish_one(nodes);
            match self.next_change(nodes) {
                Some(change) => changes.push(change),
                None if has_finished => {}
                None => break,
            }
            allowance.spend(CHANGE_UNITS);
        }
        if !changes.is_empty() {
            self.send(Message::Changes(changes));
        } else if self.sent.is_empty() {
            self.sent.shrink_to_fit();
        }
        Ok(())
    }

    fn finish_one(&mut self, nodes: &mut Nodes) -> bool {
        if self.done == 0 {
            return false;
        }
        self.done -= 1;
        match self.sent.pop_front().expect("the worker does only what was sent") {
            Change::Insert { node, .. } => _ = self.fresh.remove(node),
            Change::Remove(node) => nodes.remove(node),
        }
        true
    }

    /// Removals go first, so that a graph never has two nodes with one fingerprint.
    fn next_change(&mut self, nodes: &mut Nodes) -> Option<Change> {
        if self.sent.len() == SENT_MAX {
            return None;
        }
        let change = if let Some(node) = self.to_remove.min() {
            self.to_remove.remove(node);
            nodes.retire(node);
            Change::Remove(node)
        } else {
            let node = self.to_insert.min()?;
            self.to_insert.remove(node);
            let code = nodes.code(node).expect("only regular nodes are linked").clone();
            Change::Insert { node, code, random: nodes.record(node).fingerprint[0] }
        };
        self.sent.push_back(change.clone());
        Some(change)
    }

    pub fn drop_later(&self, value: Box<dyn Send>) {
        self.send(Message::Drop(value));
    }

    fn send(&self, message: Message) {
        if let Some(channel) = &self.channel {
            channel.send(message);
        }
    }
}

impl Drop for Linking {
    fn drop(&mut self) {
        let links = take(&mut self.links);
        self.drop_later(Box::new(links));
        self.send(Message::Close);
    }
}
