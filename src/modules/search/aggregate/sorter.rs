//! The SORTBY stage. It keeps the top rows in a B-tree, so that no single step has to sort or move
//! all of them.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Row, tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::work::WorkBudget;

#[derive(Clone, Copy)]
pub struct SortKey {
    pub column: usize,
    pub descending: bool,
}

/// The order in which a SORTBY stage emits its rows.
pub struct RowOrder {
    keys: Arc<[SortKey]>,
    /// The number of columns of a row.
    width: usize,
}

impl RowOrder {
    /// Returns true if the row has the expected columns, as [`Self::compare`] requires.
    pub fn applies_to(&self, row: &Row) -> bool {
        row.values.len() == self.width
    }

    pub fn compare(&self, a: &Row, b: &Row) -> Ordering {
        order(&self.keys, a, b)
    }
}

pub struct Sorter {
    keys: Arc<[SortKey]>,
    /// The maximum number of rows. Beyond that, the worst row is dropped.
    keep: usize,
    /// Maps each row to the amount that it contributes to `bytes`.
    rows: BTreeMap<Ranked, usize>,
    /// Counts the inserted rows, to keep the sort stable.
    arrivals: u64,
    bytes: usize,
    /// True for a KNN stage until [`Self::take_total`] has been called.
    sets_total: bool,
}

impl Sorter {
    pub fn new(mut keys: Vec<SortKey>, keep: usize) -> Self {
        assert!(!keys.is_empty());
        // A repeated column never decides, but each comparison would read it again.
        let mut columns = BTreeSet::new();
        keys.retain(|key| columns.insert(key.column));

        let rows = BTreeMap::new();
        Sorter { keys: keys.into(), keep, rows, arrivals: 0, bytes: 0, sets_total: false }
    }

    /// Creates the stage that keeps the `keep` nearest rows of a KNN query. The other rows do not
    /// count toward the total.
    pub fn nearest(column: usize, keep: usize) -> Self {
        Sorter {
            sets_total: true,
            ..Sorter::new(vec![SortKey { column, descending: false }], keep)
        }
    }

    /// Returns the order for rows of `width` columns, and the number of rows that the stage keeps.
    /// Returns `None` for the stage of a KNN query, which does more than sorting.
    pub fn order(&self, width: usize) -> Option<(RowOrder, usize)> {
        if self.sets_total {
            return None;
        }
        Some((RowOrder { keys: self.keys.clone(), width }, self.keep))
    }

    pub fn add(&mut self, row: Row, budget: &mut WorkBudget) {
        let bytes = tree_entry_bytes::<(Ranked, usize)>() + row.heap_bytes();
        budget.spend(bytes / BYTES_PER_UNIT);

        // When full, a new row must displace the worst one.
        if self.rows.len() == self.keep {
            match self.rows.last_entry() {
                Some(worst) if order(&self.keys, &row, &worst.key().row).is_lt() => {
                    self.bytes -= worst.remove();
                }
                _ => return,
            }
        }

        budget.spend(2 * tree_units(self.rows.len()));
        let abbreviation = row.values[self.keys[0].column].abbreviation(self.keys[0].descending);
        let ranked = Ranked { abbreviation, row, keys: self.keys.clone(), arrival: self.arrivals };
        self.rows.insert(ranked, bytes);
        self.arrivals += 1;
        self.bytes += bytes;
    }

    /// For KNN, returns the new total of the pipeline on the first call. Otherwise returns `None`.
    pub fn take_total(&mut self) -> Option<usize> {
        std::mem::take(&mut self.sets_total).then_some(self.rows.len())
    }

    pub fn pop(&mut self, budget: &mut WorkBudget) -> Option<Row> {
        let (best, bytes) = self.rows.pop_first()?;
        budget.spend(30 + bytes / BYTES_PER_UNIT);
        self.bytes -= bytes;
        Some(best.row)
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }
}

fn order(keys: &[SortKey], a: &Row, b: &Row) -> Ordering {
    keys.iter()
        .map(|key| a.values[key.column].order(&b.values[key.column], key.descending))
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal)
}

/// A row as a key of the tree. It carries the sort keys because `Ord` has no other context.
struct Ranked {
    /// An abbreviation of the first sort key, which decides most comparisons without a cache miss.
    abbreviation: u64,
    row: Row,
    keys: Arc<[SortKey]>,
    arrival: u64,
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        self.abbreviation.cmp(&other.abbreviation).then_with(|| {
            order(&self.keys, &self.row, &other.row).then(self.arrival.cmp(&other.arrival))
        })
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}
