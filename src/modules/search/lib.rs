//! The search module: secondary indexes on hashes and JSON documents, and the FT.* commands that
//! define and query them. The crate performs no I/O.
//!
//! Three decisions shape the design:
//!
//! 1. **Indexes are derived data.** Only the definition of an index is written to the AOF and
//!    replicated; every node maintains its own index. [`Indexes`] reads the keyspace
//!    journal after each command, so a search sees every write that preceded it.
//! 2. **Queries are answered from the inverted index and the columns.** Because a query yields to
//!    the event loop, documents can change while it runs. Only those are evaluated on the forward
//!    index (`matcher/`), so we need no index snapshot.
//! 3. **Long work is incremental.** It runs in steps that are bounded by a work budget (`work.rs`).
//!    A query ends with either the complete result or an error, never a partial result. What
//!    cannot be split is limited by the budget of the request, or of the indexed document.
//!
//! | module | responsibility |
//! |---|---|
//! | `catalog.rs`, `schema/` | the indexes, aliases and dictionaries that clients have defined |
//! | `indexes.rs`, `index/` | keeping each index in sync with its keys |
//! | `postings/`, `vectors/` | the inverted, forward and vector indexes |
//! | `shapes/` | the geometry and the index of GEOSHAPE fields |
//! | `compact/` | the packed, copy-on-write containers in which they are stored |
//! | `query/`, `matcher/`, `highlight.rs` | parsing and evaluating queries |
//! | `aggregate/`, `expression/`, `value.rs` | the FT.AGGREGATE pipeline |
//! | `tasks/`, `queries.rs` | resumable query commands, and their state while they are paused |
//! | `profile.rs` | the measurements of FT.PROFILE |
//! | `suggestions/` | the value type of the FT.SUG* commands |
//! | `saving.rs` | definitions, postings and HNSW graphs in RDB files |
//! | `state.rs`, `shared_items.rs`, `metrics.rs` | the interface to the node and the cluster |
//! | `commands/`, `scheduling.rs`, `pacing.rs` | the command handlers, and time slicing |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod aggregate;
pub mod catalog;
mod commands;
mod compact;
pub mod directives;
mod expression;
mod highlight;
pub mod index;
mod indexes;
mod matcher;
mod metrics;
mod pacing;
mod postings;
mod profile;
mod queries;
mod query;
mod saving;
mod scheduling;
mod schema;
mod shapes;
mod shared_items;
mod state;
mod suggestions;
mod tasks;
#[cfg(testing)]
pub mod testing;
mod value;
pub mod vectors;
pub mod work;

use engine::module::{IndexHooks, Module};
pub use indexes::Indexes;
use queries::{ParkedCommand, Queries, QueryJob};
pub use schema::text::TOKENIZER_VERSION;
pub use state::SearchAccess;

/// The commands, directives and hooks that this module registers with a node.
pub static MODULE: Module = Module {
    name: "search",
    version: 81_200,
    groups: &[GROUP_NAME],
    types: &[suggestions::KIND],
    commands: commands::COMMANDS,
    directives: directives::ALL,
    index: Some(IndexHooks {
        create: || Box::<state::SearchState>::default(),
        poll: scheduling::poll,
        sleep_limit: scheduling::sleep_limit,
        write_must_wait: scheduling::write_must_wait,
        follow_shared_items: shared_items::follow_items,
        read_definition: saving::read_definition,
        parse_definition: saving::parse_definition,
        adapt_request: commands::adapt_request,
        list_command: "FT._LIST",
    }),
};

/// The group of the module's commands, which is also their ACL category.
const GROUP_NAME: &str = "search";

/// Identifies a document within its index. The ID is stable while the key is indexed and is reused
/// afterwards, which keeps the IDs dense.
pub type DocId = u32;
pub type DocSet = roaring::RoaringBitmap;
