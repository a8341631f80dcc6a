//! Builds a JSON array or object, either packed or as a tree. Nested builders append to one
//! buffer, so a small document needs no allocation for its parts.

use std::sync::Arc;

use super::packed::{self, HEADER_BYTES, Item, OBJECT};
use super::tree::{Part, Run, Tree};
use super::values::{Borrowed, Document, Node, Owned};

/// The limits of a packed value. A lookup may skip all its entries, and an edit copies them.
pub const PACKED_BYTES_MAX: usize = 8 * 1024;
pub const ENTRIES_MAX: usize = 256;
/// An array of floats may be packed up to this length, so that an embedding is in one piece.
pub const FLOATS_MAX: usize = 4096;
/// A run has at most this many bytes, or one entry.
const RUN_BYTES_MAX: usize = 2 * 1024;
/// More entries cannot become one packed value.
const PENDING_BYTES_MAX: usize = FLOATS_MAX * (1 + size_of::<f64>());

/// Where a finished value is.
#[must_use]
pub enum Built {
    /// At the end of the buffer.
    Packed,
    Apart(Document),
}

impl Built {
    pub fn string(bytes: &mut Vec<u8>, text: &[u8]) -> Built {
        if text.len() > PACKED_BYTES_MAX {
            return Built::Apart(Document(Owned::LongString(Arc::new(text.to_vec()))));
        }
        Item::string(text).write(bytes);
        Built::Packed
    }

    #[inline]
    pub fn node(bytes: &mut Vec<u8>, node: Node<'_>) -> Built {
        let Borrowed::Packed(item) = node.0 else { return Built::Apart(node.share()) };
        item.write(bytes);
        Built::Packed
    }

    /// `bytes` is the buffer, from where the value began.
    pub fn into_document(self, mut bytes: &[u8]) -> Document {
        match self {
            Built::Packed => Node::from(Item::read(&mut bytes)).share(),
            Built::Apart(document) => document,
        }
    }
}

pub fn collect(tag: u8, entries: &mut dyn Iterator<Item = (&[u8], Document)>) -> Document {
    let mut bytes = Vec::new();
    let mut out = Builder::new(&mut bytes, tag);
    entries.for_each(|(name, value)| out.push(name, value.root()));
    out.finish(FLOATS_MAX).into_document(&bytes)
}

pub struct Builder<'b> {
    pub bytes: &'b mut Vec<u8>,
    tag: u8,
    /// The entries after those of `runs` are *pending*. They are in `bytes[start..end]`.
    start: usize,
    end: usize,
    pending: usize,
    runs: Vec<Run>,
}

impl<'b> Builder<'b> {
    /// `tag` is `ARRAY` or `OBJECT`.
    pub fn new(bytes: &'b mut Vec<u8>, tag: u8) -> Self {
        bytes.extend_from_slice(&[0; HEADER_BYTES]);
        let start = bytes.len();
        Builder { bytes, tag, start, end: start, pending: 0, runs: Vec::new() }
    }

    /// Adds an entry. An array ignores the name.
    #[inline]
    pub fn push(&mut self, name: &[u8], value: Node<'_>) {
        if self.tag == OBJECT {
            packed::write_name(self.bytes, name);
        }
        let value = Built::node(self.bytes, value);
        self.end_entry(name, value);
    }

    /// Adds an entry that the caller has appended to the buffer.
    #[inline]
    pub fn end_entry(&mut self, name: &[u8], value: Built) {
        if let Built::Apart(value) = value {
            self.flush();
            return self.runs.push(Run::new(1, Part::Single { name: name.into(), value }));
        }
        (self.end, self.pending) = (self.bytes.len(), self.pending + 1);
        if self.end - self.start > PENDING_BYTES_MAX {
            self.flush();
        }
    }

    /// Adds the entries of a run. A short run is joined with its neighbours.
    pub fn push_run(&mut self, run: Run) {
        match run.part.item() {
            Some(item) if run.len <= ENTRIES_MAX / 4 && item.body.len() <= RUN_BYTES_MAX / 4 => {
                item.entries().for_each(|(name, item)| self.push(name, item.into()));
            }
            _ => {
                self.flush();
                self.runs.push(run);
            }
        }
    }

    /// An array of more than `floats_max` floats becomes a tree.
    pub fn finish(mut self, floats_max: usize) -> Built {
        if self.runs.is_empty() && self.pending <= floats_max {
            let item = Item { tag: self.tag, body: &self.bytes[self.start..] };
            if let Some((tag, body)) = packed::pack_floats(item) {
                self.bytes.truncate(self.start - HEADER_BYTES);
                return Built::node(self.bytes, Item { tag, body: &body }.into());
            }
            if self.pending <= ENTRIES_MAX && item.body.len() <= PACKED_BYTES_MAX {
                let header = packed::header(self.tag, item.body.len());
                self.bytes[self.start - HEADER_BYTES..self.start].copy_from_slice(&header);
                return Built::Packed;
            }
        }
        self.flush();
        self.bytes.truncate(self.start - HEADER_BYTES);
        Built::Apart(Document(Owned::Tree(Arc::new(Tree::new(self.tag, self.runs)))))
    }

    pub fn into_runs(mut self) -> Vec<Run> {
        self.flush();
        self.runs
    }

    /// Turns the pending entries into runs.
    fn flush(&mut self) {
        let (tag, mut rest) = (self.tag, &self.bytes[self.start..self.end]);
        while !rest.is_empty() {
            let (len, bytes) = match self.pending <= ENTRIES_MAX && rest.len() <= RUN_BYTES_MAX {
                true => (self.pending, rest.len()),
                false => first_run(Item { tag, body: rest }),
            };
            let body = &rest[..bytes];
            let (tag, body) =
                packed::pack_floats(Item { tag, body }).unwrap_or_else(|| (tag, body.to_vec()));
            self.runs.push(Run::new(len, Part::Packed { tag, body: body.into() }));
            (rest, self.pending) = (&rest[bytes..], self.pending - len);
        }
        self.bytes.truncate(self.start);
        self.end = self.start;
    }
}

/// Returns how many entries fit into a run, and their bytes.
fn first_run(container: Item<'_>) -> (usize, usize) {
    let (mut entries, mut len, mut bytes) = (container.entries(), 0, 0);
    while len < ENTRIES_MAX && entries.next().is_some() {
        let end = container.body.len() - entries.rest.len();
        if len > 0 && end > RUN_BYTES_MAX {
            break;
        }
        (len, bytes) = (len + 1, end);
    }
    (len, bytes)
}
