//! Keeps an index in service while the fields that FT.ALTER has added are backfilled.
//!
//! Until the backfill ends, a query that uses only the old fields gets exactly the answer of the
//! old definition. A document that a new field makes fail therefore keeps its old fields for that
//! long. Every other query waits, and gets the answer of the new definition.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::resp::Args;

use super::extraction::extract;
use super::{DocumentSource, Index, IndexLayout};
use crate::DocId;
use crate::schema::{Field, FieldType, IndexFlags};
use crate::work::WorkBudget;

/// A request is not searched for field names if its size times their number exceeds this.
const SEARCHED_BYTES_MAX: usize = 1 << 20;

pub(super) struct SchemaExtension {
    /// The last layout for which the index was complete.
    old: Arc<IndexLayout>,
    /// The keys that are indexed by `old` only, because the new layout rejects them.
    pub(super) rejected: BTreeSet<Box<[u8]>>,
}

impl Index {
    /// Starts the backfill for `new`, which has more fields than the current layout.
    pub(super) fn begin_extension(&mut self, new: &IndexLayout) {
        let extension = match self.extension.take() {
            None if !self.is_backfilling => {
                Some(SchemaExtension { old: self.layout.clone(), rejected: BTreeSet::new() })
            }
            earlier => earlier,
        };
        self.begin_backfill();

        // The backfill must not change which documents there are, or their scores. It does if it
        // finds the keys that SKIPINITIALSCAN has left out, or if a name in the FILTER or a similar
        // option now refers to a new field.
        let finds_keys = new.definition.flags.contains(IndexFlags::SKIPINITIALSCAN);
        if !finds_keys && new.option_fields == self.layout.option_fields {
            self.extension = extension;
        }
    }

    /// Whether the backfill is running, but only for new fields.
    pub fn is_extending(&self) -> bool {
        self.extension.is_some()
    }

    /// Returns true if the answer to a request could depend on a field that is being backfilled.
    /// `reads_all_text` says whether it depends on the TEXT fields that it does not name.
    ///
    /// A request can name a field in a query, an option or an expression. We look for the name in
    /// all arguments, because a false alarm only makes the request wait.
    pub fn needs_new_fields(&self, args: Args<'_>, reads_all_text: bool) -> bool {
        let Some(extension) = &self.extension else { return false };
        let new_fields = &self.layout.definition.fields[extension.old.definition.fields.len()..];

        let is_text = |field: &Field| matches!(field.kind, FieldType::Text { .. });
        let bytes: usize = args.iter_from(2).map(|arg| 1 + arg.len()).sum();
        if (reads_all_text && new_fields.iter().any(is_text))
            || bytes.saturating_mul(new_fields.len()) > SEARCHED_BYTES_MAX
        {
            return true;
        }

        let names = Vec::from_iter(new_fields.iter().map(|field| unescaped(&field.name)));
        args.iter_from(2).map(unescaped).any(|arg| names.iter().any(|name| has_word(&arg, name)))
    }

    /// Indexes a document that has failed by the old layout instead, if that is still in service.
    /// Returns true if that has succeeded.
    pub(super) fn keep_old_fields(
        &mut self,
        id: DocId,
        source: DocumentSource<'_>,
        budget: &mut WorkBudget,
    ) -> bool {
        let Some(extension) = &mut self.extension else { return false };
        let mut units = 0;
        let extracted = extract(source, &extension.old, &mut units);
        budget.spend(units);
        let Ok(Some(extracted)) = extracted else { return false };

        extension.rejected.insert(source.key.into());
        self.stable.remove(id);
        self.index_fields(id, extracted).is_ok()
    }
}

fn unescaped(text: &[u8]) -> Vec<u8> {
    text.iter().copied().filter(|&byte| byte != b'\\').collect()
}

/// Whether `word` occurs in `text`, other than as a part of a longer name.
fn has_word(text: &[u8], word: &[u8]) -> bool {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    for start in memchr::memmem::find_iter(text, word) {
        let end = start + word.len();
        let is_bounded =
            !text[..start].last().is_some_and(is_in_name) && !text.get(end).is_some_and(is_in_name);
        // The search skips overlapping occurrences, which matter only if the word has punctuation.
        if is_bounded || !word.iter().all(is_in_name) {
            return true;
        }
    }
    false
}
