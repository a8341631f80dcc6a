//! The file format of an index's documents and postings.
//!
//! ```text
//! chunk = varint(number) varint(seed) item... checksum:u64
//! item  = varint(section) contents
//! ```
//!
//! The sections are those of the postings (`postings/saving.rs`), then the keys, then their order,
//! and finally an empty one that marks the end. The chunks are numbered from 0. The checksum is
//! XXH3, in little-endian order. Its seed is derived from the versions of the format and of the
//! tokenizer and from the index definition, so chunks that were written under other rules are
//! rejected, and the index is then built from its keys.
//!
//! Nothing here assumes that the index matches the keys in the same file. Each loaded document is
//! *unconfirmed* until the backfill has compared its fingerprint with its key.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::IndexLayout;
use super::documents::Documents;
use crate::compact::varint;
use crate::postings::{Postings, PostingsLoader, PostingsSaver};
use crate::schema::text::TOKENIZER_VERSION;

/// Increase this whenever the format changes, or the same content would be indexed differently.
const VERSION: u64 = 1;
/// A chunk ends after the item with which it reaches this length.
const CHUNK_BYTES: usize = if cfg!(test) { 256 } else { 64 << 10 };

// The sections that follow those of the postings.
const KEYS: usize = 0;
const KEY_ORDER: usize = 1;
const END: usize = 2;

pub(super) fn checksum_seed(layout: &IndexLayout) -> u64 {
    let parts = [VERSION, TOKENIZER_VERSION, layout.fingerprint as u64];
    xxh3_64(parts.map(u64::to_le_bytes).as_flattened())
}

/// A point-in-time copy of an index, which yields its chunks on any thread.
pub struct IndexSnapshot {
    checksum_seed: u64,
    postings: PostingsSaver,
    documents: Documents,
    chunks: u64,
    /// The place of the next item.
    section: usize,
    position: u32,
}

impl IndexSnapshot {
    pub(super) fn new(layout: &IndexLayout, postings: &Postings, documents: &Documents) -> Self {
        IndexSnapshot {
            checksum_seed: checksum_seed(layout),
            postings: PostingsSaver::new(postings),
            documents: documents.clone(),
            chunks: 0,
            section: 0,
            position: 0,
        }
    }

    fn is_finished(&self) -> bool {
        self.section > self.postings.section_count() + END
    }

    /// Returns the next chunk without its checksum. It ends once it has `bytes_min` bytes.
    pub(super) fn next_chunk(&mut self, bytes_min: usize) -> Vec<u8> {
        let mut chunk = Vec::new();
        varint::write(&mut chunk, self.chunks);
        varint::write(&mut chunk, self.postings.seed());
        self.chunks += 1;
        while chunk.len() < bytes_min && !self.is_finished() {
            self.write_item(&mut chunk);
        }
        chunk
    }

    /// Appends the next item of the current section, or else moves on to the next section.
    fn write_item(&mut self, chunk: &mut Vec<u8>) {
        let start = chunk.len();
        varint::write(chunk, self.section as u64);
        let next = match self.section.checked_sub(self.postings.section_count()) {
            None => self.postings.save_item(self.section, self.position, chunk),
            Some(KEYS) => self.documents.save_key(self.position, chunk),
            Some(KEY_ORDER) => self.documents.save_order(self.position, chunk),
            Some(_) => {
                self.section += 1;
                return;
            }
        };

        self.position = next.unwrap_or(0);
        if next.is_none() {
            chunk.truncate(start);
            self.section += 1;
        }
    }
}

impl Iterator for IndexSnapshot {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.is_finished() {
            return None;
        }

        let mut chunk = self.next_chunk(CHUNK_BYTES);
        chunk.extend(xxh3_64_with_seed(&chunk, self.checksum_seed).to_le_bytes());
        Some(chunk)
    }
}

/// Reads an index from its chunks, which must arrive in order.
#[derive(Default)]
pub(super) struct IndexLoader {
    /// `None` before the first chunk, and after one that was unusable.
    partial: Option<Box<PartialIndex>>,
}

struct PartialIndex {
    postings: PostingsLoader,
    documents: Documents,
    chunks: u64,
    section: usize,
}

pub(super) enum LoadOutcome {
    /// More chunks follow, or the chunk belongs to an index that has already been rejected.
    Pending,
    Complete(Box<(Postings, Documents)>),
    /// The index is corrupt, or has been saved under other rules.
    Rejected,
}

impl IndexLoader {
    pub fn read(&mut self, layout: &IndexLayout, chunk: &[u8]) -> LoadOutcome {
        let is_first = chunk.first() == Some(&0);
        if !is_first && self.partial.is_none() {
            return LoadOutcome::Pending;
        }

        let partial = if is_first { None } else { self.partial.take() };
        self.partial = None;
        self.try_read(layout, chunk, partial).unwrap_or(LoadOutcome::Rejected)
    }

    fn try_read(
        &mut self,
        layout: &IndexLayout,
        chunk: &[u8],
        partial: Option<Box<PartialIndex>>,
    ) -> Option<LoadOutcome> {
        let (mut input, checksum) = chunk.split_last_chunk()?;
        if xxh3_64_with_seed(input, checksum_seed(layout)) != u64::from_le_bytes(*checksum) {
            return None;
        }

        let number = varint::read(&mut input)?;
        let seed = varint::read(&mut input)?;
        let mut partial = partial.unwrap_or_else(|| {
            let postings = PostingsLoader::new(&layout.definition, seed);
            Box::new(PartialIndex {
                postings,
                documents: Documents::default(),
                chunks: 0,
                section: 0,
            })
        });
        if number != partial.chunks {
            return None;
        }
        partial.chunks += 1;

        while !input.is_empty() {
            let section = varint::read_as(&mut input).filter(|&next| next >= partial.section)?;
            partial.section = section;
            match section.checked_sub(partial.postings.section_count()) {
                None => partial.postings.load_item(section, &mut input)?,
                Some(KEYS) => {
                    let id = partial.documents.load_key(&mut input)?;
                    partial.postings.docs().contains(id).then_some(())?;
                }
                Some(KEY_ORDER) => partial.documents.load_order(&mut input)?,
                Some(END) => return partial.finish(),
                Some(_) => return None,
            }
        }

        self.partial = Some(partial);
        Some(LoadOutcome::Pending)
    }
}

impl PartialIndex {
    fn finish(self) -> Option<LoadOutcome> {
        let postings = self.postings.finish()?;
        if !self.documents.is_loaded() || self.documents.len() as u64 != postings.all().len() {
            return None;
        }
        Some(LoadOutcome::Complete(Box::new((postings, self.documents))))
    }
}
