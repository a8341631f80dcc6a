//! The pipeline of FT.AGGREGATE. It knows neither indexes nor keys: the caller feeds it one [`Row`]
//! for each document, and polls it for the rows of the result.
//!
//! Invariants:
//! - The result does not depend on the allowances. Between two checks of the allowance, the work
//!   is in proportion to one row.
//! - Only SORTBY and GROUPBY keep rows. Their trees and tables grow and shrink in small steps.
//! - Rows with equal sort keys keep their order. The order of groups depends only on their keys.
//! - A merger that gets the rows of one shard after those of another gives the result of one
//!   pipeline with the documents in that order. Only random samples and rounding differ.
//!
//! | file | contents |
//! |---|---|
//! | `steps.rs` | the arguments of the request |
//! | `compile.rs` | from names to columns, and from steps to stages |
//! | `pipeline.rs` | moves rows through the stages; shards and mergers |
//! | `row.rs` | a row and its binary form |
//! | `sorter.rs`, `grouper.rs` | the stages that keep rows |
//! | `reducer.rs`, `statistics.rs` | what a group remembers of its rows |

mod compile;
mod grouper;
mod pipeline;
mod reducer;
mod row;
mod sorter;
mod statistics;
mod steps;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use base::resp::Error;
pub use pipeline::{Pipeline, Poll};
pub use row::Row;
pub use steps::Steps;

use super::expression::Params;

/// The name of a property without its `@`, or a JSON path.
pub type Name = Arc<[u8]>;

/// What the query and its index offer to the steps.
pub struct Source<'a> {
    /// The distances and `__score`. Rows show them first, even if no step names them.
    pub yielded: &'a [&'a [u8]],
    /// The name of each field of the schema, and whether the field is sortable.
    pub fields: &'a [(&'a [u8], bool)],
    pub params: &'a Params,
    /// The yielded distance and the K of a KNN query. The steps then get only the K nearest rows,
    /// in order. A cluster needs that, because each shard finds K documents.
    pub nearest: Option<(&'a [u8], usize)>,
    /// For RANDOM_SAMPLE. Each shard should have its own seed.
    pub seed: u64,
}

/// A value that the pipeline needs of each document.
#[derive(Debug)]
pub struct Input {
    /// A yielded name, `__key`, `__matched_terms`, a field of the schema or of a hash, or a JSON
    /// path.
    pub name: Name,
    /// The field is sortable, and no LOAD names it. Redis then uses the normalized value of the
    /// index, and does not read the key.
    pub from_index: bool,
}

fn malformed_row() -> Error {
    Error::err("a shard has sent a malformed row")
}

/// Estimates the memory of one entry of a B-tree, whose nodes may be half empty.
const fn tree_entry_bytes<T>() -> usize {
    2 * size_of::<T>()
}

/// Estimates the units of work for finding an entry in a B-tree. A big tree misses the caches.
fn tree_units(len: usize) -> usize {
    4 + (len + 1).ilog2().pow(2) as usize / 3
}
