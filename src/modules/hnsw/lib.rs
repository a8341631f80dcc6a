//! Vectors, and a graph that finds the nearest ones: HNSW (Malkov and Yashunin, 2016).
//!
//! - All processors compute the same distances, bit for bit, and so build the same graph.
//! - The graph knows only the numbers of its nodes. Its owner stores the vectors in any form, and
//!   supplies the distances as a [`Space`] or a [`Target`].
//! - A clone of a graph shares its memory with the original, until one of them changes.
//!
//! | file | contents |
//! |---|---|
//! | `element.rs` | the types of numbers in a vector |
//! | `distance.rs` | the metrics, and the loops that compute them |
//! | `code.rs` | small copies of vectors, with a known error |
//! | `pages.rs` | the sparse array whose clones share memory |
//! | `links.rs` | the part of a graph that searches and files need |
//! | `search.rs` | a search in steps |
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

pub use code::{Code, Source};
pub use distance::{BLOCK_BYTES, Exact, Metric, dot_bytes, sum};
pub use element::Element;
pub use graph::{Graph, Shape, Space};
pub use links::{LAYERS_MAX, Links};
pub use pages::Pages;
pub use search::{Search, Target};

/// The number of a node in a graph. The owner chooses the numbers, and keeps them dense.
pub type Node = u32;

/// The bounds of rounding errors rely on this limit.
pub const DIMENSIONS_MAX: usize = 32_768;
