//! Indexes on hashes and JSON documents, and the queries that use them. This folder does no I/O.
//!
//! 1. An index is derived from the keys. Only its definition goes to the log, and a replica keeps
//!    its own index. [`Indexes`] reads the journal after each command, so a search finds each
//!    write.
//! 2. One function decides whether a document matches (`matcher/`). Postings and graphs only
//!    propose candidates. So a document that changes during a query is simply judged again.
//! 3. All long work goes in steps (`work.rs`). It ends with the whole answer or with an error.
//!
//! | part | job |
//! |---|---|
//! | `catalog.rs`, `schema/` | what clients have defined |
//! | `indexes.rs`, `index/` | keeps each index equal to its keys |
//! | `postings/`, `vectors/` | the words, tags, numbers and vectors of the documents |
//! | `query/`, `matcher/`, `highlight.rs` | the query language, and its meaning |
//! | `aggregate/`, `expression/`, `value.rs` | the pipeline of FT.AGGREGATE |
//! | `tasks/`, `queries.rs` | the commands in steps, and their state between two turns |
//! | `saving.rs` | definitions and graphs in snapshots |
//!
//! `dispatch/searching.rs` gives the tasks their time, and asks the other shards.

mod aggregate;
pub mod catalog;
mod expression;
mod highlight;
pub mod index;
mod indexes;
mod matcher;
mod postings;
mod queries;
mod query;
pub mod saving;
pub mod schema;
pub mod tasks;
mod value;
pub mod vectors;
pub mod work;

pub use indexes::Indexes;
pub use queries::{Job, Parked, Queries};

/// The number of a document in its index. It stays while the key is indexed, and is used again
/// afterwards. So the numbers are dense.
pub type DocId = u32;
pub type DocSet = roaring::RoaringBitmap;
