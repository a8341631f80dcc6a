//! The containers in which an index is stored. They know nothing about documents or terms.
//!
//! An index consists of a very large number of very small items, so an allocation or a pointer for
//! each would take more memory than the items themselves. These containers pack items into pages
//! instead. They also share two properties on which the rest of the crate relies:
//!
//! - No operation moves more than a page of items, so growing and shrinking never stalls the event
//!   loop.
//! - Pages are copied on write. A clone is therefore cheap, and another thread can write it to a
//!   snapshot while the original keeps changing.
//!
//! | file | contents |
//! |---|---|
//! | `varint.rs` | the LEB128 encoding of integers |
//! | `paged.rs` | the copy-on-write array of pages that the other containers are built on |
//! | `packed_ints.rs` | a short list of integers with frame-of-reference compression |
//! | `column.rs` | an integer for each ID |
//! | `byte_table.rs` | a byte string for each ID |
//! | `sorted_pairs.rs` | an ordered list of integer pairs, in buckets |
//! | `id_pool.rs` | the allocation of dense IDs |
//! | `string_table.rs`, `id_table.rs` | strings that can be found by ID, by text and in order |

mod byte_table;
mod column;
mod id_pool;
mod id_table;
mod packed_ints;
mod paged;
mod sorted_pairs;
mod string_table;
#[cfg(test)]
mod tests;
pub mod varint;

use std::ops::Range;

use base::alloc::size_class;
pub use byte_table::ByteTable;
pub use column::Column;
pub use id_pool::{IdPool, is_dense_enough};
pub use paged::{Page, Paged};
pub use sorted_pairs::{Pair, Position, SortedPairs};
pub use string_table::{PREFETCHED_STRINGS, StringTable};

/// The size of the two reference counts of an `Arc`.
const ARC_BYTES: usize = 16;

/// Replaces a range of `bytes`. Unlike `Vec::splice`, this keeps the capacity within a size class
/// or two of the length, instead of doubling it.
fn splice(bytes: &mut Vec<u8>, range: Range<usize>, replacement: &[u8]) {
    let old_len = bytes.len();
    let new_len = old_len - range.len() + replacement.len();
    let replacement_end = range.start + replacement.len();

    if new_len > bytes.capacity() {
        bytes.reserve_exact(size_class(new_len) - old_len);
    }
    if new_len > old_len {
        bytes.resize(new_len, 0);
    }
    bytes.copy_within(range.end..old_len, replacement_end);
    bytes[range.start..replacement_end].copy_from_slice(replacement);

    if new_len < old_len {
        bytes.truncate(new_len);
        if new_len == 0 {
            *bytes = Vec::new();
        } else if size_class(new_len + new_len / 8) < bytes.capacity() {
            bytes.shrink_to(size_class(new_len));
        }
    }
}
