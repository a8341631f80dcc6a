//! SORTBY keeps the best rows in a B-tree, so no single step sorts or moves all rows.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Row, tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::work::Allowance;

#[derive(Clone, Copy)]
pub struct SortKey {
    pub column: usize,
    pub descending: bool,
}

pub struct Sorter {
    keys: Arc<[SortKey]>,
    keep: usize,
    /// Each row with the bytes that it adds to `bytes`.
    rows: BTreeMap<Ranked, usize>,
    arrivals: u64,
    bytes: usize,
    sets_total: bool,
}

impl Sorter {
    pub fn new(keys: Vec<SortKey>, keep: usize) -> Self {
        assert!(!keys.is_empty());
        let rows = BTreeMap::new();
        Sorter { keys: keys.into(), keep, rows, arrivals: 0, bytes: 0, sets_total: false }
    }

    /// Keeps the rows with the least distances. The other rows do not count as results.
    pub fn nearest(column: usize, keep: usize) -> Self {
        Sorter {
            sets_total: true,
            ..Sorter::new(vec![SortKey { column, descending: false }], keep)
        }
    }

    pub fn add(&mut self, row: Row, allowance: &mut Allowance) {
        let bytes = tree_entry_bytes::<(Ranked, usize)>() + row.heap_bytes();
        allowance.spend(bytes / BYTES_PER_UNIT);
        if self.rows.len() == self.keep {
            match self.rows.last_entry() {
                Some(worst) if order(&self.keys, &row, &worst.key().row).is_lt() => {
                    self.bytes -= worst.remove();
                }
                _ => return,
            }
        }
        allowance.spend(2 * tree_units(self.rows.len()));
        let abbreviation = row.values[self.keys[0].column].abbreviation(self.keys[0].descending);
        let ranked = Ranked { abbreviation, row, keys: self.keys.clone(), arrival: self.arrivals };
        self.rows.insert(ranked, bytes);
        self.arrivals += 1;
        self.bytes += bytes;
    }

    /// Returns the new total of the pipeline, at most once.
    pub fn take_total(&mut self) -> Option<usize> {
        std::mem::take(&mut self.sets_total).then_some(self.rows.len())
    }

    pub fn pop(&mut self, allowance: &mut Allowance) -> Option<Row> {
        let (best, bytes) = self.rows.pop_first()?;
        allowance.spend(30 + bytes / BYTES_PER_UNIT);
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

struct Ranked {
    /// Decides most comparisons without a cache miss.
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
