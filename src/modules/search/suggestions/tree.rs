//! A copy-on-write B+ tree of suggestions, ordered by their normalized text.
//!
//! Nodes and entries are reference-counted, so a snapshot shares the whole tree, and a later write
//! copies only one path. For each subtree, the parent knows the best scores in it, so that a lookup
//! can skip the subtrees that cannot reach the results (`lookup.rs`).

use std::sync::Arc;

use base::alloc::usable_size;

use crate::schema::text::normalize;

/// The limits on the entries of a leaf, and on the children of an inner node. The root may have
/// fewer.
const FANOUT_MAX: usize = if cfg!(test) { 8 } else { 48 };
const FANOUT_MIN: usize = FANOUT_MAX / 4;
/// The counters that precede the content of an `Arc`.
const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();
/// The last class also holds all greater lengths.
pub const LENGTH_CLASSES: usize = 64;

#[derive(Clone, Debug)]
pub struct Entry {
    /// The key, the text unless it equals the key, and the payload.
    bytes: Arc<[u8]>,
    key_end: u16,
    text_start: u16,
    text_end: u16,
    /// The number of characters in the key.
    pub length: u16,
    /// Never NaN.
    pub score: f32,
}

impl Entry {
    /// `text` must have at most [`super::TEXT_BYTES_MAX`] bytes. An empty payload means none.
    pub fn new(text: &[u8], score: f32, payload: &[u8]) -> Entry {
        let offset = |bytes: usize| u16::try_from(bytes).expect("the length of a text is limited");
        let key = normalize(text);
        let text_start = if key == text { 0 } else { key.len() };
        Entry {
            bytes: [&key[..text_start], text, payload].concat().into(),
            key_end: offset(key.len()),
            text_start: offset(text_start),
            text_end: offset(text_start + text.len()),
            length: offset(characters(&key).count()),
            // This turns -0 into 0, which is the only zero that commands can produce.
            score: score + 0.0,
        }
    }

    pub fn with_score(&self, score: f32) -> Entry {
        Entry { score, ..self.clone() }
    }

    /// The normalized text, with which prefixes are compared.
    pub fn key(&self) -> &[u8] {
        &self.bytes[..self.key_end.into()]
    }

    pub fn text(&self) -> &[u8] {
        &self.bytes[self.text_start.into()..self.text_end.into()]
    }

    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.text_end.into()..]
    }

    /// Identifies the entry, and determines its place in the tree.
    pub fn order(&self) -> (&[u8], &[u8]) {
        (self.key(), self.text())
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Entry>() + usable_size(ARC_HEADER_BYTES + self.bytes.len())
    }
}

/// Splits UTF-8 into its characters. Invalid text is split in some consistent way.
pub fn characters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|_, next| next.leading_ones() == 1)
}

#[derive(Clone, Debug)]
pub enum Node {
    Leaf(Vec<Entry>),
    Inner(Vec<Child>),
}

/// A subtree that is not empty, with its summary.
#[derive(Clone, Debug)]
pub struct Child {
    pub node: Arc<Node>,
    pub first: Entry,
    /// The highest score for each [`Entry::length`], or NaN if no entry has that length. It is kept
    /// by length because a lookup ranks shorter entries higher.
    pub best_scores: [f32; LENGTH_CLASSES],
}

impl Child {
    fn of(node: Arc<Node>) -> Child {
        // `f32::max` ignores NaN.
        let mut best_scores = [f32::NAN; LENGTH_CLASSES];
        let first = match &*node {
            Node::Leaf(entries) => {
                for entry in entries {
                    let class = usize::from(entry.length).min(LENGTH_CLASSES - 1);
                    best_scores[class] = best_scores[class].max(entry.score);
                }
                entries[0].clone()
            }
            Node::Inner(children) => {
                for child in children {
                    for (best, score) in best_scores.iter_mut().zip(child.best_scores) {
                        *best = best.max(score);
                    }
                }
                children[0].first.clone()
            }
        };
        Child { node, first, best_scores }
    }
}

/// Returns the position of the child in which an entry with this order belongs.
fn child_for(children: &[Child], order: (&[u8], &[u8])) -> usize {
    children.partition_point(|child| child.first.order() <= order).saturating_sub(1)
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => children.len(),
        }
    }

    /// Returns the first entry that is not before `order`.
    pub fn seek(&self, order: (&[u8], &[u8])) -> Option<&Entry> {
        match self {
            Node::Leaf(entries) => entries.get(entries.partition_point(|e| e.order() < order)),
            Node::Inner(children) => {
                let nth = child_for(children, order);
                children[nth].node.seek(order).or(children.get(nth + 1).map(|next| &next.first))
            }
        }
    }

    pub fn for_each(&self, visit: &mut dyn FnMut(&Entry)) {
        match self {
            Node::Leaf(entries) => entries.iter().for_each(visit),
            Node::Inner(children) => {
                for child in children {
                    child.node.for_each(visit);
                }
            }
        }
    }

    /// Stores `new` in the place of `order`, or removes the entry there. Returns the old entry.
    /// Afterwards this node may be too large or too small, which its parent must repair.
    fn replace(
        &mut self,
        order: (&[u8], &[u8]),
        new: Option<Entry>,
        subtrees: &mut usize,
    ) -> Option<Entry> {
        match self {
            Node::Leaf(entries) => {
                match (entries.binary_search_by(|entry| entry.order().cmp(&order)), new) {
                    (Ok(nth), Some(new)) => Some(std::mem::replace(&mut entries[nth], new)),
                    (Ok(nth), None) => {
                        let old = entries.remove(nth);
                        entries.shrink_to_fit();
                        Some(old)
                    }
                    (Err(nth), Some(new)) => {
                        entries.reserve_exact(1);
                        entries.insert(nth, new);
                        None
                    }
                    (Err(_), None) => None,
                }
            }
            Node::Inner(children) => {
                let nth = child_for(children, order);
                let old = Arc::make_mut(&mut children[nth].node).replace(order, new, subtrees);
                *subtrees -= children.len();
                rebalance(children, nth);
                *subtrees += children.len();
                old
            }
        }
    }

    fn split_off_half(&mut self) -> Node {
        fn half<T>(items: &mut Vec<T>) -> Vec<T> {
            let upper = items.split_off(items.len() / 2);
            items.shrink_to_fit();
            upper
        }
        match self {
            Node::Leaf(entries) => Node::Leaf(half(entries)),
            Node::Inner(children) => Node::Inner(half(children)),
        }
    }

    fn append(&mut self, next: Node) {
        fn join<T>(items: &mut Vec<T>, more: Vec<T>) {
            items.reserve_exact(more.len());
            items.extend(more);
        }
        match (self, next) {
            (Node::Leaf(entries), Node::Leaf(more)) => join(entries, more),
            (Node::Inner(children), Node::Inner(more)) => join(children, more),
            _ => unreachable!("all leaves have the same depth"),
        }
    }

    fn deep_copy(&self) -> Node {
        match self {
            Node::Leaf(entries) => {
                let copy = |entry: &Entry| Entry { bytes: entry.bytes[..].into(), ..*entry };
                Node::Leaf(entries.iter().map(copy).collect())
            }
            Node::Inner(children) => {
                let copy = |child: &Child| Child::of(Arc::new(child.node.deep_copy()));
                Node::Inner(children.iter().map(copy).collect())
            }
        }
    }
}

/// Merges or splits a child that has changed, if its size requires that, and updates its summary.
fn rebalance(children: &mut Vec<Child>, mut nth: usize) {
    if children[nth].node.len() < FANOUT_MIN {
        nth = nth.min(children.len() - 2);
        let next = Arc::unwrap_or_clone(children.remove(nth + 1).node);
        Arc::make_mut(&mut children[nth].node).append(next);
        children.shrink_to_fit();
    }
    if children[nth].node.len() > FANOUT_MAX {
        let upper = Arc::make_mut(&mut children[nth].node).split_off_half();
        children.reserve_exact(1);
        children.insert(nth + 1, Child::of(Arc::new(upper)));
    }
    children[nth] = Child::of(children[nth].node.clone());
}

/// A set of entries with distinct texts. A clone shares all memory with the original.
#[derive(Clone, Debug)]
pub struct SuggestionTree {
    root: Arc<Node>,
    len: usize,
    /// The number of nodes below the root.
    subtrees: usize,
    entry_bytes: usize,
}

impl Default for SuggestionTree {
    fn default() -> Self {
        let root = Arc::new(Node::Leaf(Vec::new()));
        SuggestionTree { root, len: 0, subtrees: 0, entry_bytes: 0 }
    }
}

impl SuggestionTree {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn root(&self) -> &Node {
        &self.root
    }

    pub fn get(&self, text: &[u8]) -> Option<&Entry> {
        self.root.seek((&normalize(text), text)).filter(|entry| entry.text() == text)
    }

    /// Adds an entry, or replaces the one with the same text.
    pub fn insert(&mut self, entry: Entry) {
        self.len += 1;
        self.entry_bytes += entry.heap_bytes();
        self.replace(entry.order(), Some(entry.clone()));
    }

    /// Returns false if there is no such entry.
    pub fn remove(&mut self, text: &[u8]) -> bool {
        let Some(entry) = self.get(text).cloned() else { return false };
        self.replace(entry.order(), None);
        true
    }

    fn replace(&mut self, order: (&[u8], &[u8]), new: Option<Entry>) {
        if let Some(old) = Arc::make_mut(&mut self.root).replace(order, new, &mut self.subtrees) {
            self.len -= 1;
            self.entry_bytes -= old.heap_bytes();
        }

        if self.root.len() > FANOUT_MAX {
            let upper = Arc::new(Arc::make_mut(&mut self.root).split_off_half());
            self.root = Arc::new(Node::Inner(vec![Child::of(self.root.clone()), Child::of(upper)]));
            self.subtrees += 2;
        } else if let Node::Inner(children) = &*self.root
            && let [only] = &children[..]
        {
            self.root = only.node.clone();
            self.subtrees -= 1;
        }
    }

    pub fn deep_copy(&self) -> SuggestionTree {
        SuggestionTree { root: Arc::new(self.root.deep_copy()), ..*self }
    }

    pub fn heap_bytes(&self) -> usize {
        let node_bytes = usable_size(ARC_HEADER_BYTES + size_of::<Node>());
        self.entry_bytes + node_bytes + self.subtrees * (node_bytes + size_of::<Child>())
    }
}
