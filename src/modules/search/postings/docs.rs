//! The documents of one term. Most terms are rare, and a bitmap takes over 100 bytes.

use arrayvec::ArrayVec;

use crate::{DocId, DocSet};

const INLINE_MAX: usize = 4;
const LIST_MAX: usize = 128;

/// The lists have no order.
pub enum Docs {
    Inline(ArrayVec<DocId, INLINE_MAX>),
    /// The first `len` places are in use.
    List {
        ids: Box<[DocId]>,
        len: u32,
    },
    /// A bitmap keeps the memory for its `peak` of documents.
    Bitmap {
        set: Box<DocSet>,
        len: u32,
        peak: u32,
    },
}

impl Docs {
    pub(super) fn of(ids: &[DocId]) -> Docs {
        let len = ids.len() as u32;
        if let Ok(inline) = ids.try_into() {
            Docs::Inline(inline)
        } else if ids.len() <= LIST_MAX {
            let mut places = vec![0; ids.len().next_power_of_two()];
            places[..ids.len()].copy_from_slice(ids);
            Docs::List { ids: places.into(), len }
        } else {
            Docs::Bitmap { set: Box::new(ids.iter().collect()), len, peak: len }
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Docs::Inline(ids) => ids.len(),
            Docs::List { len, .. } | Docs::Bitmap { len, .. } => *len as usize,
        }
    }

    /// The document must be absent.
    pub(super) fn insert(&mut self, id: DocId) {
        match self {
            Docs::Inline(ids) if ids.is_full() => *self = Docs::of(&[&ids[..], &[id]].concat()),
            Docs::Inline(ids) => ids.push(id),
            Docs::List { ids, len } if ids.len() == *len as usize => {
                *self = Docs::of(&[&ids[..], &[id]].concat());
            }
            Docs::List { ids, len } => {
                ids[*len as usize] = id;
                *len += 1;
            }
            Docs::Bitmap { set, len, peak } => {
                set.insert(id);
                *len += 1;
                *peak = (*peak).max(*len);
            }
        }
    }

    /// The document must be present.
    pub(super) fn remove(&mut self, id: DocId) {
        match self {
            Docs::Inline(ids) => ids.retain(|other| *other != id),
            Docs::List { ids, len } => {
                let place = ids.iter().position(|&other| other == id);
                *len -= 1;
                ids[place.expect("the document has the term")] = ids[*len as usize];
                if *len as usize <= ids.len() / 4 {
                    *self = Docs::of(&ids[..*len as usize]);
                }
            }
            Docs::Bitmap { set, len, peak } => {
                set.remove(id);
                *len -= 1;
                if *len as usize <= LIST_MAX / 2 {
                    *self = Docs::of(&Vec::from_iter(set.iter()));
                } else if *len <= *peak / 2 {
                    // A copy has no spare capacity.
                    (**set, *peak) = (DocSet::clone(set), *len);
                }
            }
        }
    }

    /// Adds the documents to `union`. Returns the cost, in the units of an allowance.
    pub fn add_to(&self, union: &mut DocSet) -> usize {
        let ids = match self {
            Docs::Inline(ids) => &ids[..],
            Docs::List { ids, len } => &ids[..*len as usize],
            Docs::Bitmap { set, .. } => {
                *union |= &**set;
                return union.serialized_size() / 16;
            }
        };
        union.extend(ids);
        6 * ids.len()
    }
}
