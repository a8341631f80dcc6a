//! Builds a JSON array or object, either packed or as a tree. Nested builders append to the same
//! buffer, so the values inside a small document need no allocations of their own.
//!
//! A *packed* value is one contiguous byte string (`packed.rs`). A *tree* is a sequence of *runs*,
//! each of which holds several packed entries or one large value (`tree.rs`).

use std::sync::Arc;

use super::packed::{self, HEADER_BYTES, OBJECT, PackedItem};
use super::tree::{Run, RunContent, Tree};
use super::values::{Borrowed, Document, JsonRef, Owned};

/// The size limits of a packed value. They are small because a lookup may have to skip over all of
/// its entries, and an edit copies them all.
pub const PACKED_BYTES_MAX: usize = 8 * 1024;
pub const ENTRIES_MAX: usize = 256;
/// Arrays of floats may be packed up to this length, so that an embedding is stored contiguously.
pub const FLOATS_MAX: usize = 4096;
/// The size limit of a run, unless it consists of a single entry.
const RUN_BYTES_MAX: usize = 2 * 1024;
/// Pending entries beyond this size can no longer become one packed value, so they are flushed.
const PENDING_BYTES_MAX: usize = FLOATS_MAX * (1 + size_of::<f64>());

/// Where a finished value is stored.
#[must_use]
pub enum Built {
    /// At the end of the builder's buffer.
    Packed,
    /// In its own allocation, because it is too large to be packed.
    Apart(Document),
}

impl Built {
    pub fn string(bytes: &mut Vec<u8>, text: &[u8]) -> Built {
        if text.len() > PACKED_BYTES_MAX {
            return Built::Apart(Document(Owned::LongString(Arc::new(text.to_vec()))));
        }
        PackedItem::string(text).write(bytes);
        Built::Packed
    }

    #[inline]
    pub fn node(bytes: &mut Vec<u8>, node: JsonRef<'_>) -> Built {
        let Borrowed::Packed(item) = node.0 else { return Built::Apart(node.share()) };
        item.write(bytes);
        Built::Packed
    }

    /// `bytes` is the builder's buffer, starting at the offset where this value begins.
    pub fn into_document(self, mut bytes: &[u8]) -> Document {
        match self {
            Built::Packed => JsonRef::from(PackedItem::read(&mut bytes)).share(),
            Built::Apart(document) => document,
        }
    }
}

/// Builds an array or object (depending on `tag`) from name-value pairs.
pub fn collect(tag: u8, entries: &mut dyn Iterator<Item = (&[u8], Document)>) -> Document {
    let mut bytes = Vec::new();
    let mut out = ContainerBuilder::new(&mut bytes, tag);
    for (name, value) in entries {
        out.push(name, value.root());
    }
    out.finish(FLOATS_MAX).into_document(&bytes)
}

/// Collects the entries of one container. They are packed into `bytes`, and are moved into `runs`
/// only if the container turns out to be too large for that.
pub struct ContainerBuilder<'b> {
    pub bytes: &'b mut Vec<u8>,
    tag: u8,
    /// Entries that have not been moved into `runs` yet are *pending*. They occupy
    /// `bytes[start..end]`.
    start: usize,
    end: usize,
    /// The number of pending entries.
    pending: usize,
    runs: Vec<Run>,
}

impl<'b> ContainerBuilder<'b> {
    /// `tag` is `ARRAY` or `OBJECT`.
    pub fn new(bytes: &'b mut Vec<u8>, tag: u8) -> Self {
        // Reserve room for the header, which `finish` fills in once the length is known.
        bytes.extend_from_slice(&[0; HEADER_BYTES]);
        let start = bytes.len();
        ContainerBuilder { bytes, tag, start, end: start, pending: 0, runs: Vec::new() }
    }

    /// Adds an entry. An array ignores the name.
    #[inline]
    pub fn push(&mut self, name: &[u8], value: JsonRef<'_>) {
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
            self.runs.push(Run::new(1, RunContent::Single { name: name.into(), value }));
            return;
        }

        self.end = self.bytes.len();
        self.pending += 1;
        if self.end - self.start > PENDING_BYTES_MAX {
            self.flush();
        }
    }

    /// Adds the entries of a run. A short run is merged with its neighbours.
    pub fn push_run(&mut self, run: Run) {
        match run.part.item() {
            Some(item) if run.len <= ENTRIES_MAX / 4 && item.body.len() <= RUN_BYTES_MAX / 4 => {
                for (name, item) in item.entries() {
                    self.push(name, item.into());
                }
            }
            _ => {
                self.flush();
                self.runs.push(run);
            }
        }
    }

    /// Packs the container if it is small enough, and builds a tree otherwise. An array of floats
    /// is packed if it has at most `floats_max` elements.
    pub fn finish(mut self, floats_max: usize) -> Built {
        if self.runs.is_empty() && self.pending <= floats_max {
            let item = PackedItem { tag: self.tag, body: &self.bytes[self.start..] };
            if let Some((tag, body)) = packed::pack_floats(item) {
                self.bytes.truncate(self.start - HEADER_BYTES);
                return Built::node(self.bytes, PackedItem { tag, body: &body }.into());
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
        let tag = self.tag;
        let mut rest = &self.bytes[self.start..self.end];
        while !rest.is_empty() {
            let (len, bytes) = if self.pending <= ENTRIES_MAX && rest.len() <= RUN_BYTES_MAX {
                (self.pending, rest.len())
            } else {
                first_run(PackedItem { tag, body: rest })
            };

            let body = &rest[..bytes];
            let (tag, body) = packed::pack_floats(PackedItem { tag, body })
                .unwrap_or_else(|| (tag, body.to_vec()));
            self.runs.push(Run::new(len, RunContent::Packed { tag, body: body.into() }));

            rest = &rest[bytes..];
            self.pending -= len;
        }

        self.bytes.truncate(self.start);
        self.end = self.start;
    }
}

/// Returns how many of the leading entries fit into one run, and their size in bytes.
fn first_run(container: PackedItem<'_>) -> (usize, usize) {
    let mut entries = container.entries();
    let mut len = 0;
    let mut bytes = 0;
    while len < ENTRIES_MAX && entries.next().is_some() {
        let end = container.body.len() - entries.rest.len();
        if len > 0 && end > RUN_BYTES_MAX {
            break;
        }
        len += 1;
        bytes = end;
    }
    (len, bytes)
}
