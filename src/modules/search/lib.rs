//! The search module: indexes on hashes and JSON documents, and the FT.* commands that define and
//! query them. It performs no I/O.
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
//! | `state.rs`, `shared_items.rs`, `metrics.rs` | the node's interface for a derived index |
//! | `commands/`, `scheduling.rs` | the handlers, and the time slices of their tasks |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod aggregate;
pub mod catalog;
mod commands;
pub mod directives;
mod expression;
mod highlight;
pub mod index;
mod indexes;
mod matcher;
mod metrics;
mod postings;
mod queries;
mod query;
mod saving;
mod scheduling;
mod schema;
mod shared_items;
mod state;
mod tasks;
mod value;
pub mod vectors;
pub mod work;

pub use indexes::Indexes;
use node::module::{IndexHooks, Module};
use queries::{Job, Parked, Queries};
pub use state::SearchAccess;

/// What the module adds to a node.
pub static MODULE: Module = Module {
    name: "search",
    version: 80_000,
    groups: &[GROUP_NAME],
    types: &[],
    commands: commands::COMMANDS,
    directives: directives::ALL,
    index: Some(IndexHooks {
        create: || Box::<state::SearchState>::default(),
        poll: scheduling::poll,
        sleep_limit: scheduling::sleep_limit,
        write_must_wait: scheduling::write_must_wait,
        follow_shared_items: shared_items::follow_items,
        read_definition: saving::read_definition,
        list_command: "FT._LIST",
    }),
};

/// The group of the module's commands, which is also their ACL category.
const GROUP_NAME: &str = "search";

/// The number of a document in its index. It stays while the key is indexed, and is used again
/// afterwards. So the numbers are dense.
pub type DocId = u32;
pub type DocSet = roaring::RoaringBitmap;
