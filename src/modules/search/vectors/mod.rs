//! The index of a VECTOR field.
//!
//! The exact vectors are stored only in the keys. The index has one *node* for each distinct
//! vector, which holds a quantized copy of it, called its *code*. A query gets candidates from a
//! [`VectorSearch`], skips those that [`QueryVector::lower_bound`] rules out, and ranks the rest by
//! their exact [`QueryVector::distance`].
//!
//! Invariants:
//!
//! - A vector can be found as soon as it is set, because queries also scan the nodes that are not
//!   in the HNSW graph yet.
//! - Only the thread of the [`HnswBuilder`] modifies a graph. The event loop reads a copy that the
//!   builder has published, and never waits for the builder.
//! - A node keeps its ID and its vector for as long as it is in the published graph.
//!
//! | file | contents |
//! |---|---|
//! | `spec.rs` | the definition of the field |
//! | `index.rs` | the lifecycle of a node, and the decision whether to have a graph |
//! | `nodes.rs` | the code and the documents of each node |
//! | `centers.rs` | the offsets that are subtracted from vectors before quantization |
//! | `live_graph.rs` | the event loop's side of a graph, with its pending changes |
//! | `builder.rs` | the thread that builds the graphs |
//! | `query_vector.rs`, `search.rs` | queries |
//! | `snapshot.rs` | saving and loading a graph |

mod builder;
mod centers;
mod index;
mod live_graph;
mod nodes;
mod query_vector;
mod search;
mod snapshot;
mod spec;
#[cfg(test)]
mod tests;

pub use builder::HnswBuilder;
pub use index::VectorIndex;
pub use query_vector::QueryVector;
pub use search::{SearchProgress, VectorSearch};
pub use spec::{InfoValue, VectorSpec};
#[cfg(testing)]
pub use {nodes::fingerprint, snapshot::seed as checksum_seed};

type NodeSet = roaring::RoaringBitmap;
