//! Walks over the terms that may match a pattern, and finds the keys that may pass a filter.

use std::ops::{Bound, Range};

use storage::data::geohash::{Outline, Shape};

use crate::postings::{Dictionary, TermId, number_key};
use crate::query::{Circle, Interval, Pattern};
use crate::work::Allowance;

/// A search in a dictionary, which may change between the steps. It finds each matching term that
/// exists all the time, and none twice.
#[derive(Default)]
pub struct TermScan {
    next: Vec<u8>,
    pub(super) visited: u64,
}

impl TermScan {
    /// Bounds a step, so that the caller can give up early.
    const STEP_TERMS: usize = 128;

    /// Passes the next matches to `found`, which returns the cost of its work. Returns whether the
    /// search is complete.
    pub fn step(
        &mut self,
        terms: &Dictionary,
        pattern: &Pattern,
        allowance: &mut Allowance,
        found: &mut dyn FnMut(TermId) -> usize,
    ) -> bool {
        let prefix = pattern.prefix();
        let rest = terms.iter_from(prefix.max(&self.next));
        allowance.spend(50);
        for (nth, (text, id)) in rest.take_while(|term| term.0.starts_with(prefix)).enumerate() {
            if nth == Self::STEP_TERMS || nth > 0 && allowance.is_spent() {
                self.next = text.into();
                return false;
            }
            self.visited += 1;
            if pattern.matches(text, allowance) {
                allowance.spend(found(id));
            }
        }
        true
    }
}

/// Returns exactly the keys of the numbers in an interval.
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

/// Returns at least the geohashes in a circle.
pub fn geohashes(Circle { center, radius_m }: Circle) -> Vec<Range<u64>> {
    const DEGREE_M: f64 = 111_000.0;
    // The cells of GEOSEARCH can miss a part of a circle that comes near a pole.
    if center.latitude.abs() + 2.0 * radius_m / DEGREE_M > 80.0 {
        return Vec::from_iter(Some(0..u64::MAX));
    }
    let outline = Outline::Circle { radius: 1.1 * radius_m + 1.0 };
    let cells = Shape { center: center.in_cells(), unit_m: 1.0, outline }.cells();
    cells.iter().map(|cell| cell.scores()).map(|(start, end)| start as u64..end as u64).collect()
}
