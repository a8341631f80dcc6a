//! Indexes on hashes and JSON documents, and the queries that use them.

pub mod value;
pub mod work;

/// The number of a document in its index. It stays while the key is indexed, and is used again
/// afterwards. So the numbers are dense.
pub type DocId = u32;
pub type DocSet = roaring::RoaringBitmap;
