//! The handlers of all commands, grouped into families. Each family declares its commands in a
//! table `COMMANDS`. A handler parses all arguments before it changes data or writes a reply.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod acl;
pub mod bits;
pub mod blocking_lists;
pub mod client;
pub mod cluster;
pub mod command;
pub mod command_log;
mod computed;
pub mod config;
pub mod connection;
pub mod debug;
pub mod dump;
mod expire;
pub mod failover;
mod field_options;
pub mod functions;
pub mod geo;
pub mod hash_fields;
pub mod hashes;
pub mod hot_keys;
pub mod hyperloglog;
mod increx;
mod key_batches;
pub mod keys;
pub mod latency;
mod lcs;
pub mod lists;
pub mod lolwut;
pub mod memory;
pub mod migrate;
pub mod modules;
mod object;
pub mod persistence;
pub mod pubsub;
pub mod replicaof;
pub mod replication;
mod scan;
pub mod scripting;
mod search;
mod sentinel;
pub mod server;
mod set_algebra;
pub mod sets;
pub mod sort;
pub mod streams;
mod string_options;
pub mod strings;
#[cfg(test)]
mod tests;
mod tracking;
pub mod transactions;
mod typed;
pub mod zset_algebra;
pub mod zset_blocking;
pub mod zset_pops;
pub mod zset_ranges;
pub mod zsets;

use std::io;
use std::sync::LazyLock;

use node::config::{Config, LoadError};
use node::dispatch::command::Group;
use node::dispatch::{Command, Table};
use node::types;

/// The tables of all families. A node builds its command table from them.
pub const FAMILIES: &[&[Command]] = &{
    let mut all = [BUILT_IN[0]; BUILT_IN.len() + types::ALL.len()];
    let mut at = 0;
    while at < all.len() {
        all[at] =
            if at < BUILT_IN.len() { BUILT_IN[at] } else { types::ALL[at - BUILT_IN.len()].1 };
        at += 1;
    }
    all
};

const BUILT_IN: &[&[Command]] = &[
    acl::COMMANDS,
    blocking_lists::COMMANDS,
    bits::COMMANDS,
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
    hashes::COMMANDS,
    hot_keys::COMMANDS,
    hyperloglog::COMMANDS,
    keys::COMMANDS,
    latency::COMMANDS,
    lists::COMMANDS,
    memory::COMMANDS,
    persistence::COMMANDS,
    pubsub::COMMANDS,
    migrate::COMMANDS,
    modules::COMMANDS,
    replicaof::COMMANDS,
    replication::COMMANDS,
    scripting::COMMANDS,
    search::COMMANDS,
    server::COMMANDS,
    sets::COMMANDS,
    sort::COMMANDS,
    streams::COMMANDS,
    strings::COMMANDS,
    transactions::COMMANDS,
    zset_algebra::COMMANDS,
    zset_blocking::COMMANDS,
    zset_pops::COMMANDS,
    zset_ranges::COMMANDS,
    zsets::COMMANDS,
];

/// All ports number the commands alike, but no port lets its clients call all of them.
fn all_commands() -> Table {
    storage::value::extension::register(types::ALL.iter().map(|&(kind, _)| kind));
    Table::new(&[FAMILIES, &[sentinel::COMMANDS]].concat())
}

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
