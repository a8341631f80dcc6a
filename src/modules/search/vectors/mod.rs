//! The index of a VECTOR field.
//!
//! The true vectors stay in the keys. The index has a *node* for each distinct vector, with a small
//! copy of it. A query gets candidates from a [`Walk`], skips those that [`Probe::lower_bound`]
//! rules out, and ranks the others by [`Probe::distance`].
//!
//! - A vector can be found as soon as it is set. Queries scan the nodes that are not linked yet.
//! - Only the worker of the [`Linker`] changes a graph. The event loop reads a published clone,
//!   and never waits for the worker.
//! - A node keeps its number and its vector while the published graph has it.
//!
//! | file | contents |
//! |---|---|
//! | `spec.rs` | the definition of the field |
//! | `index.rs` | the life of a node, and when an index has a graph |
//! | `nodes.rs` | the vector and the documents of each node |
//! | `linking.rs` | the loop's side of a graph: what the worker has yet to do |
//! | `linker.rs` | the worker |
//! | `probe.rs`, `walk.rs` | queries |
//! | `image.rs` | a graph in a file |

mod image;
mod index;
mod linker;
mod linking;
mod nodes;
mod probe;
mod spec;
#[cfg(test)]
mod tests;
mod walk;

pub use index::VectorIndex;
pub use linker::Linker;
pub use probe::Probe;
pub use spec::{InfoValue, Spec};
pub use walk::Walk;
#[cfg(any(test, feature = "testing"))]
pub use {image::seed as checksum_seed, nodes::fingerprint};

type NodeSet = roaring::RoaringBitmap;
