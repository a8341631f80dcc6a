//! The posting list of one term. Most terms are rare and a bitmap takes over 100 bytes, so short
//! lists use more compact representations.

use arrayvec::ArrayVec;

use crate::{DocId, DocSet};

const INLINE_MAX: usize = 4;
const LIST_MAX: usize = 128;

/// A set of documents. `Inline` and `List` are unordered.
pub enum PostingList {
    Inline(ArrayVec<DocId, INLINE_MAX>),
    /// Only the first `len` elements of `ids` are in use.
    List {
        ids: Box<[DocId]>,
        len: u32,
    },
    /// A bitmap does not shrink by itself, so `peak` tracks the size for which it has allocated
    /// memory.
    Bitmap {
        set: Box<DocSet>,
        len: u32,
        peak: u32,
    },
}

impl PostingList {
    pub(super) fn of(ids: &[DocId]) -> PostingList {
        let len = ids.len() as u32;
        if let Ok(inline) = ids.try_into() {
            PostingList::Inline(inline)
        } else if ids.len() <= LIST_MAX {
            let mut padded = vec![0; ids.len().next_power_of_two()];
            padded[..ids.len()].copy_from_slice(ids);
            PostingList::List { ids: padded.into(), len }
        } else {
            PostingList::Bitmap { set: Box::new(ids.iter().collect()), len, peak: len }
        }
    }

    pub fn len(&self) -> usize {
        match self {
            PostingList::Inline(ids) => ids.len(),
            PostingList::List { len, .. } | PostingList::Bitmap { len, .. } => *len as usize,
        }
    }

    /// Adds a document that must not be in the list yet.
    pub(super) fn insert(&mut self, id: DocId) {
        match self {
            PostingList::Inline(ids) if ids.is_full() => {
                *self = PostingList::of(&[&ids[..], &[id]].concat())
            }
            PostingList::Inline(ids) => ids.push(id),
            PostingList::List { ids, len } if ids.len() == *len as usize => {
                *self = PostingList::of(&[&ids[..], &[id]].concat());
            }
            PostingList::List { ids, len } => {
                ids[*len as usize] = id;
                *len += 1;
            }
            PostingList::Bitmap { set, len, peak } => {
                set.insert(id);
                *len += 1;
                *peak = (*peak).max(*len);
            }
        }
    }

    /// Removes a document that must be in the list.
    pub(super) fn remove(&mut self, id: DocId) {
        match self {
            PostingList::Inline(ids) => ids.retain(|other| *other != id),
            PostingList::List { ids, len } => {
                let position = ids.iter().position(|&other| other == id);
                *len -= 1;
                ids[position.expect("the document has the term")] = ids[*len as usize];
                if *len as usize <= ids.len() / 4 {
                    *self = PostingList::of(&ids[..*len as usize]);
                }
            }
            PostingList::Bitmap { set, len, peak } => {
                set.remove(id);
                *len -= 1;
                if *len as usize <= LIST_MAX / 2 {
                    *self = PostingList::of(&Vec::from_iter(set.iter()));
                } else if *len <= *peak / 2 {
                    // Cloning releases the spare capacity.
                    **set = DocSet::clone(set);
                    *peak = *len;
                }
            }
        }
    }

    /// Adds the documents to `union`, and returns the cost in work units.
    pub fn add_to(&self, union: &mut DocSet) -> usize {
        let ids = match self {
            PostingList::Inline(ids) => &ids[..],
            PostingList::List { ids, len } => &ids[..*len as usize],
            PostingList::Bitmap { set, .. } => {
                *union |= &**set;
                return union.serialized_size() / 16;
            }
        };
        union.extend(ids);
        6 * ids.len()
    }
}
