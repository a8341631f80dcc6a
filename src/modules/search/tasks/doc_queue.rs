//! Hands out the documents of a set in ascending order, a batch at a time.

use crate::{DocId, DocSet};

/// The batch size of [`DocQueue::pop`].
const POPPED_BATCH_DOCS: usize = 64;

/// Decoding a whole range of a bitmap is several times faster than stepping an iterator through it.
pub struct DocQueue {
    docs: DocSet,
    /// The lowest document that has not been decoded yet.
    next: Option<DocId>,
    batch: Vec<DocId>,
    /// The number of documents of `batch` that have been consumed.
    consumed: usize,
}

impl DocQueue {
    pub fn new(docs: DocSet) -> DocQueue {
        DocQueue { next: docs.min(), docs, batch: Vec::new(), consumed: 0 }
    }

    /// Returns the next documents without consuming them, or nothing at the end. Unless they are
    /// the rest of an earlier batch, their IDs are less than `span` apart. There are at most
    /// `len_max` of them, which must be positive.
    pub fn peek(&mut self, span: DocId, len_max: usize) -> &[DocId] {
        if self.consumed == self.batch.len() {
            self.decode(span, len_max as u64);
        }
        let rest = &self.batch[self.consumed..];
        &rest[..rest.len().min(len_max)]
    }

    /// Consumes the first `count` documents that [`Self::peek`] has returned.
    pub fn consume(&mut self, count: usize) {
        self.consumed += count;
        assert!(self.consumed <= self.batch.len());
    }

    pub fn pop(&mut self) -> Option<DocId> {
        let id = *self.peek(1 << 16, POPPED_BATCH_DOCS).first()?;
        self.consume(1);
        Some(id)
    }

    fn decode(&mut self, mut span: DocId, len_max: u64) {
        self.batch.clear();
        self.consumed = 0;
        let Some(first) = self.next else { return };

        // Narrow the range until it has few enough documents.
        let (end, len) = loop {
            let end = first.saturating_add(span);
            let len = self.docs.range_cardinality(first..end);
            if len <= len_max {
                break (end, len);
            }
            span = (u64::from(span) * len_max / len).clamp(1, u64::from(span - span / 4)) as DocId;
        };

        if len == u64::from(end - first) {
            self.batch.extend(first..end);
        } else {
            self.batch.reserve(len as usize);
            self.docs.range(first..end).for_each(|id| self.batch.push(id));
        }
        self.next = self.docs.range(end..).next();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn batches_cover_the_set_within_their_limits(
            runs in proptest::collection::vec((0..200_000u32, 1..50u32), 0..20),
            span in 1..70_000u32,
            len_max in 1..100usize,
        ) {
            let docs: DocSet = runs.iter().flat_map(|&(start, len)| start..start + len).collect();
            let mut queue = DocQueue::new(docs.clone());
            let mut seen = Vec::new();
            while let batch @ [first, ..] = queue.peek(span, len_max) {
                prop_assert!(batch.len() <= len_max && batch.iter().all(|id| id - first < span));
                let count = batch.len().div_ceil(2);
                seen.extend_from_slice(&batch[..count]);
                queue.consume(count);
            }
            prop_assert!(docs.into_iter().eq(seen));
        }
    }
}
