//! Copies the data to files and to other nodes, and decides when a change is safe.
//!
//! Nothing here has the whole node. Each part is given the state that it needs, in a struct such as
//! [`aof::AofEnv`]. State from the crates above travels with the keys as a [`snapshot::section`].
//!
//! | module | subject |
//! |---|---|
//! | [`migration`] | Moving keys and slots to other shards. |
//! | [`durability`] | Replies that wait until the AOF and enough replicas have a change. |
//! | [`replication`] | The link to the primary, and the sessions of replicas. |
//! | [`aof`] | The append-only file. |
//! | [`snapshot`] | Writing and loading RDB files, AOF base files and full syncs. |
//! | [`set_aside`] | Keeping data files that would otherwise be overwritten. |
//! | [`spool`], [`marker_file`] | Temporary files for slow receivers; files that record a fact. |
//!
//! A module uses only those in the rows below it.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod aof;
pub mod durability;
pub mod marker_file;
pub mod migration;
pub mod replication;
pub mod set_aside;
pub mod snapshot;
pub mod spool;
