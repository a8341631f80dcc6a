//! The commands of Redis 7.2 and its successors, apart from those of modules.
//!
//! The handlers are grouped into families, such as lists or streams. Each family declares its
//! commands in a table `COMMANDS`, and this file combines those tables.
//!
//! A handler gets a `Context` with the arguments, the client and the node's state (`core`). It
//! parses all arguments before it changes data or writes a reply. A command that increases
//! `keyspace.dirty` is propagated to the replicas and the AOF as it was received, unless its
//! handler uses one of the `Context::propagate` methods to send something else.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod acl;
mod backup;
mod bits;
mod blocking_lists;
mod changes;
mod client;
mod cluster;
mod command;
mod command_log;
mod computed;
pub mod config;
mod connection;
pub mod debug;
mod dump;
mod expire;
mod failover;
mod field_options;
pub mod functions;
mod geo;
mod hash_fields;
mod hash_import;
mod hashes;
mod hot_keys;
mod hyperloglog;
mod increx;
mod key_batches;
mod keys;
mod latency;
mod lcs;
mod list_moves;
mod lists;
mod lolwut;
mod memory;
mod migrate;
mod modules;
mod object;
mod persistence;
mod pubsub;
mod replicaof;
mod replication;
mod scan;
mod scripting;
mod sentinel;
mod server;
mod set_algebra;
mod sets;
mod sort;
mod streams;
mod string_options;
pub mod strings;
#[cfg(test)]
mod tests;
mod tracking;
mod transactions;
mod typed;
mod zset_algebra;
mod zset_blocking;
mod zset_moves;
mod zset_pops;
mod zset_ranges;
mod zsets;

use std::io;
use std::sync::LazyLock;

use ::config::{Config, LoadError};
use change_feed::ChangeFeedPlugin;
use engine::core::plugin::Plugin;
use engine::dispatch::command::Group;
use engine::dispatch::{Command, Table};

/// The plugins that a node must have for these commands.
pub static PLUGINS: &[&dyn Plugin] = &[&ChangeFeedPlugin];

/// Returns the tables of all families and of all modules. A node builds its command table from
/// them.
pub fn families() -> Vec<&'static [Command]> {
    let of_modules = engine::module::all().iter().map(|module| module.commands);
    BUILT_IN.iter().copied().chain(of_modules).collect()
}

const BUILT_IN: &[&[Command]] = &[
    acl::COMMANDS,
    backup::COMMANDS,
    blocking_lists::COMMANDS,
    bits::COMMANDS,
    changes::COMMANDS,
    client::COMMANDS,
    cluster::COMMANDS,
    command::COMMANDS,
    command_log::COMMANDS,
    config::COMMANDS,
    connection::COMMANDS,
    debug::COMMANDS,
    dump::COMMANDS,
    failover::COMMANDS,
    functions::COMMANDS,
    geo::COMMANDS,
    hash_fields::COMMANDS,
    hash_import::COMMANDS,
    hashes::COMMANDS,
    hot_keys::COMMANDS,
    hyperloglog::COMMANDS,
    keys::COMMANDS,
    keys::bless::COMMANDS,
    latency::COMMANDS,
    list_moves::COMMANDS,
    lists::COMMANDS,
    memory::COMMANDS,
    persistence::COMMANDS,
    pubsub::COMMANDS,
    migrate::COMMANDS,
    modules::COMMANDS,
    replicaof::COMMANDS,
    replication::COMMANDS,
    scripting::COMMANDS,
    server::COMMANDS,
    sets::COMMANDS,
    sets::expiry::COMMANDS,
    sort::COMMANDS,
    streams::COMMANDS,
    strings::COMMANDS,
    transactions::COMMANDS,
    zset_algebra::COMMANDS,
    zset_blocking::COMMANDS,
    zset_moves::COMMANDS,
    zset_pops::COMMANDS,
    zset_ranges::COMMANDS,
    zsets::COMMANDS,
];

/// Returns a table of all commands. The table of each port is filtered from this one, so that a
/// command has the same ID on every port.
fn all_commands() -> Table {
    Table::new(&[&families()[..], &[sentinel::COMMANDS]].concat())
}

/// Returns a table of all commands except those that exist only on `sentinel-port`.
fn data_commands() -> Table {
    all_commands().only(|command| command.group != Group::Sentinel)
}

/// Returns the table for the clients of `sentinel-port`.
pub fn sentinel_table() -> &'static Table {
    static TABLE: LazyLock<Table> = LazyLock::new(|| all_commands().only(sentinel::is_on_port));
    &TABLE
}

/// Returns the table for all other clients. `rename-command` can change its names.
pub fn table(config: &Config) -> io::Result<&'static Table> {
    static DEFAULT: LazyLock<Table> = LazyLock::new(data_commands);
    if config.startup.rename_commands.is_empty() {
        return Ok(&DEFAULT);
    }
    // The table is never freed, because requests use it until the process ends. A node with renamed
    // commands creates only one table.
    let mut table = data_commands();
    for renamed in &config.startup.rename_commands {
        table.rename(&renamed.from, &renamed.to).map_err(|message| {
            io::Error::new(io::ErrorKind::InvalidInput, LoadError::at(&renamed.line, message))
        })?;
    }
    Ok(table.leak())
}
