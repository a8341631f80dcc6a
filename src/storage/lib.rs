//! The storage engine: a node's data in memory and in its serialized forms. This crate knows
//! nothing about clients, commands or other nodes.
//!
//! | module | owns |
//! |---|---|
//! | [`data`] | Data structures: hash tables, listpacks, quicklists, streams, HyperLogLogs. |
//! | [`value`] | The Redis types built from them, and the trait that module types implement. |
//! | [`keyspace`] | All databases, with expiry, eviction, events and the journal of changes. |
//! | [`log`] | The replication log, which replicas and the AOF both read. |
//! | [`rdb`] | The RDB format of snapshots and of DUMP payloads. |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]
#![allow(clippy::len_without_is_empty, reason = "an `is_empty` without a caller is dead code")]

pub mod data;
pub mod keyspace;
pub mod log;
pub mod rdb;
pub mod value;
