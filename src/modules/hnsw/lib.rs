//! Approximate nearest neighbour search with Hierarchical Navigable Small World (HNSW) graphs
//! (Malkov and Yashunin, 2016). Both the search module and vector sets build on this crate.
//!
//! Start with [`Graph`] to build an index, and with [`GraphSearch`] to query it.
//!
//! - Distances are bit-for-bit identical on all CPUs, so the same input builds the same graph.
//! - The graph knows only node IDs. Its owner stores the vectors in any form, and supplies the
//!   distances through a [`VectorSpace`] or a [`SearchTarget`].
//! - Graphs are copy-on-write: a clone shares memory with the original until either changes.
//!
//! | file | contents |
//! |---|---|
//! | `element.rs` | the numeric types of vector elements |
//! | `distance.rs` | distance metrics and their SIMD kernels |
//! | `code.rs` | quantized vectors ("codes") with a known error bound |
//! | `pages.rs` | a sparse copy-on-write array |
//! | `links.rs` | the adjacency lists, which are all that searches and snapshots need |
//! | `search.rs` | an incremental graph search |
//! | `visited.rs` | the nodes that a search has seen |
//! | `graph.rs` | insertion and removal |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod code;
mod distance;
mod element;
mod graph;
mod links;
mod pages;
mod search;
mod visited;

pub use code::{Center, QuantizedVector, Quantizer};
pub use distance::{BLOCK_BYTES, ExactVector, Metric, dot_bytes, sum};
pub use element::ElementType;
pub use graph::{EarlierLinks, Graph, GraphParams, VectorSpace};
pub use links::{LAYERS_MAX, Links};
pub use pages::PagedArray;
pub use search::{GraphSearch, SearchTarget};

/// Identifies a node in a graph. The graph's owner assigns the IDs and must keep them dense (small,
/// with few gaps), because they serve as array indices.
pub type NodeId = u32;

/// The maximum number of dimensions. The rounding error bounds in `code.rs` rely on this limit.
pub const DIMENSIONS_MAX: usize = 32_768;
