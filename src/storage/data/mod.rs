//! Data structures for values and for the keyspace. They do not depend on commands or on the
//! keyspace, and import only from `base`.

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
