//! Finds the first matches in the order of a field by walking its values, instead of reading the
//! value of every match.
//!
//! The walk only proposes documents, which the ranking treats like any others. It ends when it
//! reaches a value that can no longer make it into the top hits. A document may be proposed for a
//! value by which it is not sorted, such as its second tag, and that does no harm.

use std::borrow::Cow;

use super::best::TopHits;
use crate::compact::{Pair, Position, SortedPairs};
use crate::postings::{FieldIndex, TermDictionary, number_of_key};
use crate::value::Value;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// The most entries that one call visits.
const STEP_ENTRIES: u64 = 1024;
/// Moving to the next text costs as much as visiting this many entries.
const ENTRIES_PER_TEXT: u64 = 8;
/// The cost of finding the place at which the walk continues.
const SEEK_UNITS: usize = 50;

pub enum WalkOutcome {
    /// These matches must be ranked before the walk continues. There may be none.
    Docs(Vec<DocId>),
    /// No other match that is in the column can be among the top hits.
    Complete,
    /// All matches must be ranked after all.
    GaveUp,
}

/// The sorted structures of a field. Each document in the column has its value in one of them.
#[derive(Clone, Copy)]
enum Source {
    Numbers,
    SortTexts,
    Tags,
}

/// A resumable walk. It remembers its place by value, so the index may change between steps.
pub struct SortedWalk {
    /// The position of the field in the schema.
    pub field: usize,
    is_descending: bool,
    /// The sources that have not been finished.
    sources: &'static [Source],
    /// The next entry of the current source, unless the walk is at its start.
    next_number: Option<Pair>,
    next_text: Option<(Box<[u8]>, DocId)>,
    /// The walk gives up when it has cost about as much as ranking all matches.
    entries_left: u64,
}

/// The state of one call of [`SortedWalk::step`].
struct Step<'a> {
    matches: &'a DocSet,
    best: &'a TopHits,
    docs: Vec<DocId>,
    entries: u64,
}

enum Visit {
    Continue,
    /// The entry has not been visited, and the next step starts with it.
    Pause,
    /// Neither this entry nor a later one can be among the top hits.
    End,
}

impl Step<'_> {
    fn visit(&mut self, value: &Value, id: DocId) -> Visit {
        if self.best.excludes_from(value, id) {
            return Visit::End;
        }
        // One more than the capacity is enough to set the cutoff of the top hits.
        if self.docs.len() > self.best.capacity() || self.entries >= STEP_ENTRIES {
            return Visit::Pause;
        }

        self.entries += 1;
        if self.matches.contains(id) {
            self.docs.push(id);
        }
        Visit::Continue
    }
}

impl SortedWalk {
    /// Returns `None` if ranking all `matches` is likely to be cheaper than finding the first
    /// `wanted` of them among `all_docs` documents.
    pub fn new(
        (position, field): (usize, &FieldIndex),
        is_descending: bool,
        wanted: usize,
        matches: u64,
        all_docs: u64,
    ) -> Option<SortedWalk> {
        let entries_per_doc = if field.is_numeric() { 1 } else { ENTRIES_PER_TEXT };
        let expected_docs = (wanted as u64).saturating_mul(all_docs) / matches.max(1);
        if expected_docs.saturating_mul(entries_per_doc) >= matches {
            return None;
        }

        Some(SortedWalk {
            field: position,
            is_descending,
            sources: if field.is_numeric() {
                &[Source::Numbers]
            } else {
                &[Source::SortTexts, Source::Tags]
            },
            next_number: None,
            next_text: None,
            entries_left: 2 * matches,
        })
    }

    pub fn step(
        &mut self,
        field: &FieldIndex,
        matches: &DocSet,
        best: &TopHits,
        budget: &mut WorkBudget,
    ) -> WalkOutcome {
        let Some(&source) = self.sources.first() else {
            // The documents without a value come last, and no source has them.
            let has_enough = best.excludes(&Value::Missing);
            return if has_enough { WalkOutcome::Complete } else { WalkOutcome::GaveUp };
        };
        if self.entries_left == 0 {
            return WalkOutcome::GaveUp;
        }

        let mut step = Step { matches, best, docs: Vec::new(), entries: 0 };
        let is_paused = match source {
            Source::Numbers => {
                field.ordered().is_some_and(|pairs| self.walk_numbers(pairs, &mut step))
            }
            Source::SortTexts => {
                field.sort_texts().is_some_and(|texts| self.walk_texts(texts, &mut step))
            }
            Source::Tags => field.tags().is_some_and(|tags| self.walk_texts(tags, &mut step)),
        };
        if !is_paused {
            self.sources = &self.sources[1..];
        }

        budget.spend(SEEK_UNITS + 3 * step.entries as usize);
        self.entries_left = self.entries_left.saturating_sub(step.entries);
        WalkOutcome::Docs(step.docs)
    }

    /// Returns true if the walk has paused, and false if it has finished with this source.
    fn walk_numbers(&mut self, pairs: &SortedPairs, step: &mut Step<'_>) -> bool {
        let resume = self.next_number.take().map(|pair| {
            let position = pairs.lower_bound(pair);
            (position, pairs.get(position) == Some(pair))
        });

        for (key, id) in self.entries(pairs, resume) {
            match step.visit(&Value::Number(number_of_key(key)), id as DocId) {
                Visit::Continue => {}
                Visit::Pause => {
                    self.next_number = Some((key, id));
                    return true;
                }
                Visit::End => break,
            }
        }
        false
    }

    /// Like [`Self::walk_numbers`].
    fn walk_texts(&mut self, dictionary: &TermDictionary, step: &mut Step<'_>) -> bool {
        let texts = dictionary.texts();
        let next_text = self.next_text.take();
        let resume = next_text.as_ref().map(|(text, _)| {
            let position = texts.lower_bound(text);
            (position, texts.at(position).is_some_and(|(_, found)| found == &text[..]))
        });

        for (_, term) in self.entries(texts.order(), resume) {
            let term = dictionary.term(term as u32);
            let value = Value::text(term.text);
            let docs =
                term.docs.bitmap().map_or_else(|| Cow::Owned(term.docs.to_set()), Cow::Borrowed);
            let mut ids = match &next_text {
                Some((text, id)) if **text == *term.text && self.is_descending => {
                    docs.range(..=*id)
                }
                Some((text, id)) if **text == *term.text => docs.range(*id..),
                _ => docs.iter(),
            };

            while let Some(id) = if self.is_descending { ids.next_back() } else { ids.next() } {
                match step.visit(&value, id) {
                    Visit::Continue => {}
                    Visit::Pause => {
                        self.next_text = Some((term.text.into(), id));
                        return true;
                    }
                    Visit::End => return false,
                }
            }
            step.entries += ENTRIES_PER_TEXT - 1;
        }
        false
    }

    /// Iterates over a list in the direction of the walk. `resume` has the lower bound of the next
    /// entry, and tells whether that entry still exists.
    fn entries<'a>(
        &self,
        list: &'a SortedPairs,
        resume: Option<(Position, bool)>,
    ) -> impl Iterator<Item = Pair> + use<'a> {
        let is_descending = self.is_descending;
        let first = match resume {
            Some((position, exists)) if exists || !is_descending => Some(position),
            Some((position, _)) => list.before(position),
            None if is_descending => list.before(list.end()),
            None => Some(Position::default()),
        };

        let following = move |&position: &Position| {
            list.get(position)?;
            if is_descending { list.before(position) } else { Some(list.after(position)) }
        };
        std::iter::successors(first, following).map_while(|position| list.get(position))
    }
}
