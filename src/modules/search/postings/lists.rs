//! Posting lists.
//!
//! Each list has a *tail*, a small block with its highest documents that is stored in the
//! dictionary next to the term. For most terms, the tail is the whole list. When it grows too
//! large, it is *sealed*: its postings move to the list's [`LongList`], and a new tail begins.
//! Sealed blocks can still be edited, so a list never contains deleted documents, and there are no
//! segments to merge.
//!
//! Tags have no frequencies, and a frequent tag is mostly intersected with other sets. Its long
//! list is therefore a bitmap, which takes all of its documents.

use std::sync::Arc;

use super::block::{self, BlockReader, Occurrences, Posting};
use crate::compact::{ByteTable, IdPool, Page, Paged};
use crate::{DocId, DocSet};

/// A tail that exceeds this size is sealed. Tests use small blocks, so that their lists have many.
pub(super) const TAIL_BYTES_MAX: usize = if cfg!(test) { 6 } else { 128 };
/// A sealed block that exceeds this size is split.
const BLOCK_BYTES_MAX: usize = 2 * TAIL_BYTES_MAX;
/// The estimated memory of a long list without its documents, and of one document in a bitmap.
const LONG_LIST_BYTES: usize = 64;
const BITMAP_DOC_BYTES: usize = 2;

/// The part of a posting list that is not in its tail. It is never empty.
#[derive(Clone)]
struct LongList {
    docs: LongDocs,
    len: u32,
}

#[derive(Clone)]
enum LongDocs {
    /// In ascending order of their documents.
    Blocks(Vec<SealedBlock>),
    /// A bitmap does not shrink by itself, so `peak` tracks the length for which it has allocated.
    Bitmap { set: DocSet, peak: u32 },
}

#[derive(Clone, Copy)]
struct SealedBlock {
    /// The block is responsible for the documents above the limit of its predecessor, up to and
    /// including this one.
    limit: DocId,
    /// The ID of its bytes in [`LongLists::blocks`].
    id: u32,
}

impl Page for Option<Arc<LongList>> {
    fn is_empty(&self) -> bool {
        self.is_none()
    }

    fn heap_bytes(&self) -> usize {
        let Some(list) = self else { return 0 };
        LONG_LIST_BYTES
            + match &list.docs {
                LongDocs::Blocks(blocks) => size_of_val(&blocks[..]),
                LongDocs::Bitmap { peak, .. } => *peak as usize * BITMAP_DOC_BYTES,
            }
    }
}

/// A read-only view of the documents of one term.
#[derive(Clone, Copy)]
pub struct PostingList<'a> {
    tail: &'a [u8],
    long: Option<&'a LongList>,
    blocks: &'a ByteTable,
}

impl<'a> PostingList<'a> {
    pub fn len(&self) -> usize {
        self.sealed_len() + BlockReader::new(self.tail).count()
    }

    /// Returns the length without the tail, which is cheaper to compute.
    pub fn sealed_len(&self) -> usize {
        self.long.map_or(0, |long| long.len as usize)
    }

    /// Returns the documents of a frequent tag. Such a list has no blocks.
    pub fn bitmap(&self) -> Option<&'a DocSet> {
        match &self.long?.docs {
            LongDocs::Bitmap { set, .. } => Some(set),
            LongDocs::Blocks(_) => None,
        }
    }

    fn sealed(&self) -> &'a [SealedBlock] {
        match self.long.map(|long| &long.docs) {
            Some(LongDocs::Blocks(blocks)) => blocks,
            _ => &[],
        }
    }

    /// Seeks to the block that would contain `doc`. Also returns the highest ID for which an
    /// earlier block is responsible, or `None` if this is the first block.
    #[inline]
    pub fn block_of(&self, doc: DocId) -> (BlockReader<'a>, Option<DocId>) {
        debug_assert!(self.bitmap().is_none());
        let sealed = self.sealed();
        let number = sealed.partition_point(|block| block.limit < doc);
        let bytes = sealed.get(number).map_or(self.tail, |block| self.blocks.get(block.id));
        (BlockReader::new(bytes), sealed[..number].last().map(|block| block.limit))
    }

    /// Returns the number of documents that are not in `excluded`, and the cost of counting them in
    /// work units.
    pub fn count_except(self, excluded: &DocSet) -> (usize, usize) {
        if excluded.is_empty() {
            return (self.len(), 0);
        }

        let docs = self.to_set();
        (docs.difference_len(excluded) as usize, docs.len() as usize)
    }

    /// Returns the documents as a set.
    pub fn to_set(self) -> DocSet {
        if let Some(bitmap) = self.bitmap() {
            return bitmap.clone();
        }

        let mut set = DocSet::new();
        for block in self.encoded_blocks() {
            let docs = Vec::from_iter(BlockReader::new(block).map(|posting| posting.doc));
            set.append(docs.into_iter().rev()).expect("the blocks are in ascending order");
        }
        set
    }

    /// Iterates over the sealed blocks in ascending order, and then the tail.
    pub(super) fn encoded_blocks(self) -> impl Iterator<Item = &'a [u8]> {
        self.sealed().iter().map(|block| self.blocks.get(block.id)).chain([self.tail])
    }
}

/// The long lists of one dictionary, which refers to them by ID.
#[derive(Clone, Default)]
pub(super) struct LongLists {
    lists: Paged<Option<Arc<LongList>>>,
    list_ids: IdPool,
    blocks: ByteTable,
    block_ids: IdPool,
}

impl LongLists {
    pub fn heap_bytes(&self) -> usize {
        self.lists.heap_bytes() + self.blocks.heap_bytes()
    }

    #[inline]
    fn get(&self, id: u32) -> Option<&LongList> {
        self.lists.get(id as usize)?.as_deref()
    }

    pub fn contains(&self, id: u32) -> bool {
        self.get(id).is_some()
    }

    #[inline]
    pub fn view<'a>(&'a self, id: Option<u32>, tail: &'a [u8]) -> PostingList<'a> {
        PostingList { tail, long: id.and_then(|id| self.get(id)), blocks: &self.blocks }
    }

    /// Returns true if a posting of `doc` belongs in the long list rather than in the tail.
    pub fn is_responsible(&self, id: u32, doc: DocId) -> bool {
        match &self.get(id).expect("the list exists").docs {
            LongDocs::Blocks(blocks) => blocks.last().is_some_and(|block| doc <= block.limit),
            LongDocs::Bitmap { .. } => true,
        }
    }

    /// Appends a non-empty block to a list, which is created if `id` is `None`. The documents must
    /// be higher than those of the list. Returns the ID of the list.
    pub fn seal(&mut self, id: Option<u32>, block: &[u8], as_bitmap: bool) -> u32 {
        let id = id.unwrap_or_else(|| self.list_ids.allocate());
        let postings = BlockReader::new(block);
        let empty_list = || {
            let docs = if as_bitmap {
                LongDocs::Bitmap { set: DocSet::new(), peak: 0 }
            } else {
                LongDocs::Blocks(Vec::new())
            };
            Arc::new(LongList { docs, len: 0 })
        };

        self.lists.edit(id as usize, |slot| {
            let list = Arc::make_mut(slot.get_or_insert_with(empty_list));
            list.len += postings.clone().count() as u32;
            match &mut list.docs {
                LongDocs::Blocks(blocks) => {
                    let limit = postings.clone().next().expect("the block is not empty").doc;
                    let id = self.block_ids.allocate();
                    self.blocks.set(id, block);
                    blocks.push(SealedBlock { limit, id });
                }
                LongDocs::Bitmap { set, peak } => {
                    let docs = Vec::from_iter(postings.map(|posting| posting.doc));
                    set.extend(docs.into_iter().rev());
                    *peak = list.len;
                }
            }
        });
        id
    }

    /// Sets or removes a posting for which the list is responsible, and returns whether the list
    /// had one for this document. A list that becomes empty is freed.
    pub fn set(
        &mut self,
        id: u32,
        doc: DocId,
        occurrences: Option<Occurrences<'_>>,
        buffer: &mut Vec<u8>,
    ) -> bool {
        self.lists.edit(id as usize, |slot| {
            let list = Arc::make_mut(slot.as_mut().expect("the list exists"));
            let had_posting = match &mut list.docs {
                LongDocs::Bitmap { set, .. } if occurrences.is_some() => !set.insert(doc),
                LongDocs::Bitmap { set, .. } => set.remove(doc),
                LongDocs::Blocks(sealed) => {
                    let number = sealed.partition_point(|block| block.limit < doc);
                    let block_id = sealed[number].id;
                    let (range, had_posting) =
                        block::edit(self.blocks.get(block_id), doc, occurrences, buffer);
                    self.blocks.splice(block_id, range, buffer);
                    rebalance(sealed, number, &mut self.blocks, &mut self.block_ids);
                    had_posting
                }
            };
            list.len = list.len + u32::from(occurrences.is_some()) - u32::from(had_posting);

            if let LongDocs::Bitmap { set, peak } = &mut list.docs {
                if list.len <= *peak / 2 {
                    // Cloning releases the spare capacity.
                    *set = set.clone();
                    *peak = list.len;
                }
                *peak = list.len.max(*peak);
            }
            if list.len == 0 {
                *slot = None;
                self.list_ids.release(id);
            }
            had_posting
        })
    }
}

/// Frees the block at position `number` if it is empty, and splits it if it is too large.
fn rebalance(
    sealed: &mut Vec<SealedBlock>,
    number: usize,
    table: &mut ByteTable,
    ids: &mut IdPool,
) {
    let id = sealed[number].id;
    let bytes = table.get(id);
    if bytes.is_empty() {
        ids.release(id);
        sealed.remove(number);
        sealed.shrink_to(base::alloc::fitted_capacity(sealed.len(), sealed.capacity()));
        return;
    }
    if bytes.len() <= BLOCK_BYTES_MAX {
        return;
    }

    // A single posting can be large if its term occurs in many fields.
    let postings: Vec<Posting<'_>> = BlockReader::new(bytes).collect();
    let (upper, lower) = postings.split_at(postings.len() / 2);
    if upper.is_empty() {
        return;
    }

    let lower_block = SealedBlock { limit: lower[0].doc, id: ids.allocate() };
    let lower_bytes = block::encode(lower.iter().copied());
    let upper_bytes = block::encode(upper.iter().copied());
    table.set(id, &upper_bytes);
    table.set(lower_block.id, &lower_bytes);
    sealed.insert(number, lower_block);
}
