//! The protocols on which the cluster's guarantees rest, as pure state machines.
//!
//! - [`shard`] decides which node leads a shard and when a write is committed.
//! - [`slot_map`] decides which shard owns a slot, and who may delete a copy of its keys.
//! - [`lineage`] decides whether a reader of the change feed can continue from its position.
//!
//! They perform no I/O and are generic over the IDs of nodes and shards, so that the model checkers
//! in `tests/` can explore the states of the very code that runs in a node. The `cluster` crate
//! connects them to the cluster bus.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod lineage;
pub mod shard;
pub mod slot_map;
