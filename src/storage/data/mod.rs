//! The data structures from which values and the keyspace are built. They know nothing about
//! commands or the keyspace, and depend only on `base`.
//!
//! Most of them have a `relocate` method for active defragmentation (`activedefrag`), which moves
//! their allocations out of sparsely used allocator pages so that those pages can be released.

pub mod bits;
pub mod deadlines;
pub mod geohash;
pub mod hashtable;
pub mod hyperloglog;
pub mod intset;
pub mod listpack;
pub mod prefetch;
pub mod quicklist;
pub mod shareable;
pub mod sorted_index;
pub mod stream;
pub mod thin;
