//! `ARINFO key [FULL]`.
//!
//! Most of the reply describes Redis's storage, which divides the indexes into *slices* of a fixed
//! size. We have no slices, so we report those that Redis, with its default settings, would have
//! after loading the array. They still tell a user how the elements are distributed.

use base::budget::{Budget, OverBudget};
use base::resp::{Error, Reply};
use engine::module::Context;
use storage::data::listpack::Element;

use super::{Scan, ScanStep};
use crate::protocol::reply_unsigned;
use crate::tree::Span;
use crate::{Array, INDEX_MAX};

const SLICE_SIZE: u64 = 4096;
/// The indexes that one directory of slices covers. Longer arrays have a directory of directories.
const DIRECTORY_SPAN: u64 = 2048 * SLICE_SIZE;
/// The smallest capacity of that upper directory, and of a sparse slice.
const CAPACITY_MIN: u64 = 4;
/// A slice with more elements is dense.
const SPARSE_ELEMENTS_MAX: u64 = 10;
const UNITS_PER_SLICE: usize = 50;

#[derive(Default)]
struct Statistics {
    is_full: bool,
    directories: u64,
    last_directory: Option<u64>,
    dense_slices: u64,
    dense_capacity: u64,
    dense_elements: u64,
    sparse_slices: u64,
    sparse_capacity: u64,
}

pub fn parse(ctx: &Context<'_>, _: &mut Budget) -> Result<Box<dyn Scan>, Error> {
    let mut cursor = ctx.cursor(2);
    let is_full = cursor.take_word("FULL");
    cursor.end()?;
    Ok(Box::new(Statistics { is_full, ..Statistics::default() }))
}

impl Scan for Statistics {
    fn span(&self, _: &Array) -> Option<Span> {
        Some(Span::ALL)
    }

    /// Receives the first element of each slice.
    fn examine(
        &mut self,
        array: &Array,
        first: u64,
        _: Element<'_>,
        budget: &mut Budget,
    ) -> Result<ScanStep, OverBudget> {
        budget.spend(UNITS_PER_SLICE)?;
        let directory = first / DIRECTORY_SPAN;
        if self.last_directory.replace(directory) != Some(directory) {
            self.directories += 1;
        }

        let high = (first | (SLICE_SIZE - 1)).min(INDEX_MAX);
        let count = array.elements.count_in(Span::new(first, high));
        if count > SPARSE_ELEMENTS_MAX {
            let last = array.elements.first_in(Span::new(high, first)).unwrap_or(first);
            self.dense_slices += 1;
            self.dense_capacity += (last - first + 1).next_power_of_two();
            self.dense_elements += count;
        } else {
            self.sparse_slices += 1;
            self.sparse_capacity +=
                count.next_power_of_two().clamp(CAPACITY_MIN, SPARSE_ELEMENTS_MAX);
        }

        Ok(if high == INDEX_MAX { ScanStep::Stop } else { ScanStep::SkipTo(high + 1) })
    }

    fn reply(&self, array: Option<&Array>, reply: &mut Reply) -> Result<(), Error> {
        let array = array.ok_or(Error::NoSuchKey)?;
        let len = array.elements.end();
        let has_two_levels = len > DIRECTORY_SPAN;
        let entries = if has_two_levels {
            self.directories.max(CAPACITY_MIN)
        } else {
            len.div_ceil(SLICE_SIZE)
        };

        let mut counts = vec![
            ("count", array.elements.count()),
            ("len", len),
            ("next-insert-index", array.next_index().unwrap_or(0)),
            ("slices", self.dense_slices + self.sparse_slices),
            ("directory-size", entries.next_power_of_two()),
            ("super-dir-entries", if has_two_levels { self.directories } else { 0 }),
            ("slice-size", SLICE_SIZE),
        ];
        let mut ratios = Vec::new();
        if self.is_full {
            counts.push(("dense-slices", self.dense_slices));
            counts.push(("sparse-slices", self.sparse_slices));
            ratios.push(("avg-dense-size", self.dense_capacity, self.dense_slices));
            ratios.push(("avg-dense-fill", self.dense_elements, self.dense_capacity));
            ratios.push(("avg-sparse-size", self.sparse_capacity, self.sparse_slices));
        }

        reply.map(counts.len() + ratios.len());
        for (name, count) in counts {
            reply.bulk(name.as_bytes());
            reply_unsigned(reply, count);
        }
        for (name, dividend, divisor) in ratios {
            reply.bulk(name.as_bytes());
            reply.double(dividend as f64 / divisor.max(1) as f64);
        }
        Ok(())
    }
}
