//! Time series that are compatible with Redis 8: keys that map timestamps to numbers, with
//! retention, compaction rules and queries by label.
//!
//! - `series`: the value of a key, which consists of `samples`, `labels` and `settings`.
//! - `create`, `write` and `info`: the commands that manage a series and change its samples.
//! - `rules`: compaction rules, and the keys that they link.
//! - `query`: the commands that read samples, from one series or from a whole cluster.
//! - `aggregate`: the buckets and aggregators of both rules and queries.
//! - `index`: the label index.
//! - `file` and `rewrite`: a series as an RDB value, and as commands.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod aggregate;
mod create;
mod directives;
mod errors;
mod file;
mod index;
mod info;
mod labels;
mod number;
mod query;
mod reply;
mod rewrite;
mod rules;
mod samples;
mod series;
mod settings;
mod table;
mod write;

use engine::module::Module;
use storage::value::extension::ModuleType;

/// The module's descriptor, which registers its commands, data type and directives.
pub static MODULE: Module = Module {
    name: "timeseries",
    version: 81_200,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: directives::ALL,
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "timeseries";

const KIND: &ModuleType = &ModuleType {
    name: "TSDB-TYPE",
    versions: file::VERSION..=file::VERSION,
    load: file::load,
    native: None,
};
