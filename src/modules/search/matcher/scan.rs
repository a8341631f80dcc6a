//! Scans the dictionary for terms that match a pattern, and converts numeric and geographic filters
//! to ranges of keys.

use std::ops::{Bound, Range};

use storage::data::geohash::{Outline, Shape};

use super::fuzzy::{LevenshteinAutomaton, Verdict};
use crate::compact::PREFETCHED_STRINGS;
use crate::postings::{TermDictionary, TermId, number_key};
use crate::query::{Circle, Interval, Pattern};
use crate::work::WorkBudget;

/// A resumable scan of a dictionary, which may change between steps. Every matching term that
/// exists throughout the scan is found, and no term is found twice.
#[derive(Default)]
pub struct TermScan {
    /// The term at which the next step starts.
    next: Vec<u8>,
    pub(super) visited: u64,
}

impl TermScan {
    /// The maximum number of terms per step, so that the caller has a chance to give up early.
    const STEP_TERMS: usize = 128;

    /// Passes the next matching terms to `found`, which returns the cost of its own work. Returns
    /// true when the scan is complete.
    pub fn step(
        &mut self,
        terms: &TermDictionary,
        pattern: &Pattern,
        budget: &mut WorkBudget,
        found: &mut dyn FnMut(TermId) -> usize,
    ) -> bool {
        let texts = terms.texts();
        let prefix = pattern.prefix();
        let mut automaton = LevenshteinAutomaton::of(pattern);
        let mut position = texts.lower_bound(prefix.max(&self.next));
        budget.spend(50);

        let mut visited = 0;
        while let Some((id, text)) = texts.at(position).filter(|(_, text)| text.starts_with(prefix))
        {
            if visited == Self::STEP_TERMS || (visited > 0 && budget.is_spent()) {
                self.next = text.into();
                return false;
            }
            if automaton.is_none() && visited % PREFETCHED_STRINGS == 0 {
                let following = texts.order().iter_from(position).take(PREFETCHED_STRINGS);
                texts.prefetch(following.map(|(_, id)| id as TermId));
            }
            visited += 1;
            self.visited += 1;
            budget.begin_item(text.len());
            position = texts.order().after(position);

            let is_match = if let Some(automaton) = &mut automaton
                && let Ok(text) = str::from_utf8(text)
            {
                budget.spend(automaton.units() + text.len() / 64);
                let verdict = automaton.run(text);
                if verdict == Verdict::Skip {
                    position = texts.lower_bound_from(position, automaton.next_text());
                }
                verdict == Verdict::Match
            } else {
                pattern.matches(text, budget)
            };
            if is_match {
                budget.spend(found(id));
            }
        }
        true
    }

    /// Prepares the scan for another pattern. The count of visited terms continues.
    pub(super) fn rewind(&mut self) {
        self.next.clear();
    }
}

/// Returns the range of keys that corresponds exactly to the numbers in an interval.
pub fn number_keys((min, max): Interval) -> Range<u64> {
    let start = match min {
        Bound::Included(number) => number_key(number),
        Bound::Excluded(number) => number_key(number) + 1,
        Bound::Unbounded => 0,
    };
    match max {
        Bound::Included(number) => start..number_key(number) + 1,
        Bound::Excluded(number) => start..number_key(number),
        Bound::Unbounded => start..u64::MAX,
    }
}

/// Returns geohash ranges that cover a circle. They may also cover points outside of it.
pub fn geohashes(Circle { center, radius_m }: Circle) -> Vec<Range<u64>> {
    const METERS_PER_DEGREE: f64 = 111_000.0;
    const SAFE_LATITUDE_MAX: f64 = 80.0;

    // The cells that GEOSEARCH computes can miss part of a circle near a pole, so scan everything.
    if center.latitude.abs() + 2.0 * radius_m / METERS_PER_DEGREE > SAFE_LATITUDE_MAX {
        return Vec::from_iter(Some(0..u64::MAX));
    }

    let outline = Outline::Circle { radius: 1.1 * radius_m + 1.0 };
    let cells = Shape { center: center.in_cells(), unit_m: 1.0, outline }.cells();
    cells.iter().map(|cell| cell.scores()).map(|(start, end)| start as u64..end as u64).collect()
}
