//! The FT.AGGREGATE pipeline. It knows nothing about indexes or keys: the caller pushes one [`Row`]
//! per document and polls for the result rows.
//!
//! In a sharded database, the pipeline is split in two. Each shard runs the first half, and a
//! *merger* on the coordinator runs the second half on the rows of all shards.
//!
//! Invariants:
//!
//! - The result does not depend on the work budgets. The work between two budget checks is
//!   proportional to the size of one row.
//! - Only SORTBY and GROUPBY buffer rows, and their trees and tables grow and shrink incrementally.
//! - Sorting is stable. The order of groups depends only on their keys.
//! - If a merger gets the rows of the shards one shard after another, its result equals that of a
//!   single pipeline over the documents in that order, except for random samples and rounding.
//!   Interleaving the shards changes only what depends on the order of the documents.
//!
//! | file | contents |
//! |---|---|
//! | `steps.rs` | parsing the request |
//! | `compile.rs` | resolving names to columns, and steps to stages |
//! | `pipeline.rs` | moving rows through the stages; splitting for shards and mergers |
//! | `row.rs` | a row and its binary encoding |
//! | `sorter.rs`, `grouper.rs` | the stages that buffer rows |
//! | `reducer.rs`, `statistics.rs`, `collect.rs` | the state of the REDUCE functions |

mod collect;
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
pub use grouper::GroupColumns;
pub use pipeline::{Pipeline, PipelinePoll};
pub use row::Row;
pub use sorter::RowOrder;
pub use steps::Steps;

use super::expression::Params;

/// The name of a property without its `@`, or a JSON path.
pub type PropertyName = Arc<[u8]>;

/// The properties and parameters that the query and its index make available to the steps.
pub struct PipelineSource<'a> {
    /// The names of the vector distances and `__score`. They come first in each row, even if no
    /// step refers to them.
    pub yielded: &'a [&'a [u8]],
    /// The name of each field of the schema, and whether the field is sortable.
    pub fields: &'a [(&'a [u8], bool)],
    pub params: &'a Params,
    /// The distance name and the `k` of a KNN query. The steps then receive only the `k` nearest
    /// rows, in order. This is needed in a cluster, because each shard finds `k` documents of its
    /// own.
    pub nearest: Option<(&'a [u8], usize)>,
    /// The seed for RANDOM_SAMPLE. Each shard should use a different one.
    pub seed: u64,
}

/// A value that the pipeline needs from each document.
#[derive(Debug)]
pub struct PipelineInput {
    /// A yielded name, `__key`, `__matched_terms`, a field of the schema or of a hash, or a JSON
    /// path.
    pub name: PropertyName,
    /// True if the field is SORTABLE and no LOAD names it. Redis then uses the normalized value
    /// from its index instead of reading the key, so the caller must normalize it too.
    pub from_index: bool,
}

fn malformed_row() -> Error {
    Error::err("a shard has sent a malformed row")
}

/// Estimates the memory of one entry of a B-tree, whose nodes may be half empty.
const fn tree_entry_bytes<T>() -> usize {
    2 * size_of::<T>()
}

/// Estimates the cost of a B-tree lookup. It grows faster than the depth because a large tree
/// misses the CPU caches.
fn tree_units(len: usize) -> usize {
    4 + (len + 1).ilog2().pow(2) as usize / 3
}
