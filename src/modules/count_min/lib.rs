//! Count-min sketches, which estimate how often each item has occurred. An item has one counter in
//! each row of a table. Other items may share these counters, so the smallest one is the estimate.
//!
//! - `file`: serialization for RDB files and as commands.
//! - `commands`, `table`: the handlers and their declarations.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod commands;
mod file;
mod table;

use base::alloc::Mover;
use engine::module::Module;
use sketch::{Grid, PAGE_BYTES, PagedBytes};
use storage::value::extension::{Extension, ModuleField, ModuleType};

/// The module's descriptor, which registers its commands and data type.
pub static MODULE: Module = Module {
    name: sketch::MODULE_NAME,
    version: sketch::MODULE_VERSION,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[],
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
const GROUP_NAME: &str = "cms";

const KIND: &ModuleType =
    &ModuleType { name: "CMSk-TYPE", versions: 0..=0, load: file::load, native: None };

/// The possible sizes of a counter in bytes.
const CELL_SIZES: [usize; 4] = [1, 2, 4, 8];
/// The only size before Redis 8.12.
const DEFAULT_CELL_BYTES: usize = 4;
/// Counters and their total must fit an integer reply.
const COUNT_MAX: u64 = i64::MAX as u64;

#[derive(Clone, Debug)]
struct CountMinSketch {
    grid: Grid,
    /// Unsigned little-endian integers.
    counters: PagedBytes,
    /// The sum of all increments.
    total: u64,
}

/// Returns `count` if it is from 0 to `max`.
fn within(count: i128, max: u64) -> Option<u64> {
    u64::try_from(count).ok().filter(|&count| count <= max)
}

/// Decodes a counter. A fixed length in each arm avoids a call of `memcpy`.
fn decode(cell: &[u8]) -> u64 {
    match *cell {
        [byte] => byte.into(),
        [low, high] => u16::from_le_bytes([low, high]).into(),
        [a, b, c, d] => u32::from_le_bytes([a, b, c, d]).into(),
        _ => u64::from_le_bytes(cell.try_into().expect("the size is one of CELL_SIZES")),
    }
}

impl CountMinSketch {
    /// Returns `None` if the grid is empty or takes more than `size_limit` bytes.
    fn new(grid: Grid, size_limit: u64) -> Option<CountMinSketch> {
        let counters = PagedBytes::zeroed(grid.size_within(size_limit)?);
        Some(CountMinSketch { grid, counters, total: 0 })
    }

    fn counter_max(&self) -> u64 {
        COUNT_MAX.min(u64::MAX >> (64 - 8 * self.grid.cell_bytes))
    }

    fn counter(&self, offset: usize) -> u64 {
        decode(&self.counters.at(offset)[..self.grid.cell_bytes])
    }

    fn set_counter(&mut self, offset: usize, count: u64) {
        let size = self.grid.cell_bytes;
        self.counters.at_mut(offset)[..size].copy_from_slice(&count.to_le_bytes()[..size]);
    }

    fn estimate(&self, item: &[u8]) -> u64 {
        self.grid.offsets(item).map(|offset| self.counter(offset)).min().unwrap_or(0)
    }

    /// Returns the new estimate. If a counter or the total would leave its range, it changes
    /// nothing and returns `None`.
    fn increment(&mut self, item: &[u8], amount: i64) -> Option<u64> {
        let add = |count: u64, max: u64| within(i128::from(count) + i128::from(amount), max);
        let total = add(self.total, COUNT_MAX)?;

        let mut estimate = u64::MAX;
        for (row, offset) in self.grid.offsets(item).enumerate() {
            let Some(count) = add(self.counter(offset), self.counter_max()) else {
                for changed in self.grid.offsets(item).take(row) {
                    self.set_counter(changed, self.counter(changed).wrapping_sub_signed(amount));
                }
                return None;
            };
            self.set_counter(offset, count);
            estimate = estimate.min(count);
        }

        self.total = total;
        Some(estimate)
    }

    /// Fills an empty sketch with the weighted sum of sketches that have the same grid. Returns
    /// `None` if a counter or the total is out of range.
    fn with_sum_of(mut self, sources: &[(&CountMinSketch, i64)]) -> Option<CountMinSketch> {
        let add = |sum: i128, count: u64, weight: i64| {
            sum.checked_add(i128::from(count) * i128::from(weight))
        };

        let mut total = 0;
        for &(source, weight) in sources {
            total = add(total, source.total, weight)?;
        }
        self.total = within(total, COUNT_MAX)?;

        let cell_bytes = self.grid.cell_bytes;
        let mut sums = Vec::new();
        for page_start in (0..self.counters.size()).step_by(PAGE_BYTES) {
            for &(source, weight) in sources {
                if !source.counters.is_allocated(page_start) {
                    continue;
                }
                let cells = source.counters.at(page_start).chunks_exact(cell_bytes);
                sums.resize(cells.len(), 0);
                for (sum, cell) in sums.iter_mut().zip(cells) {
                    *sum = add(*sum, decode(cell), weight)?;
                }
            }

            for (index, sum) in sums.drain(..).enumerate() {
                if sum != 0 {
                    let count = within(sum, self.counter_max())?;
                    self.set_counter(page_start + index * cell_bytes, count);
                }
            }
        }
        Some(self)
    }
}

impl Extension for CountMinSketch {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<CountMinSketch>() + self.counters.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        self.counters.page_count()
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(CountMinSketch { counters: self.counters.share(), ..*self })
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self, key, bytes_max, out);
    }

    fn relocate(&mut self, _: u64, mover: &mut Mover) -> u64 {
        self.counters.relocate(mover);
        0
    }
}
