//! The commands, one module for each family, and the command table.

#[path = "../common/mod.rs"]
mod common;

mod big_values;
mod bits;
mod blocking;
mod bloom;
mod busy_scripts;
mod debugger;
mod dump;
mod geo;
mod hash_fields;
mod hashes;
mod hyperloglog;
mod json;
mod keys;
mod keyspace_events;
mod lists;
mod migrate;
mod newer_commands;
mod pubsub;
mod sandbox;
mod scripting;
mod search;
mod sets;
mod sort;
mod stream_blocking;
mod stream_delivery;
mod stream_groups;
mod streams;
mod strings;
mod tracking;
mod units;
mod vector_sets;
mod zsets;
