//! A node's view of its cluster, and every decision about it. The crate performs no I/O and never
//! sees a key: packets and the time go in, and [`ClusterAction`]s come out for the event loop to
//! perform.
//!
//! | module | owns |
//! |---|---|
//! | `protocol` | [`Cluster`]: gossip, failure detection, elections, slot ownership and routing. |
//! | [`planner`] | A pure function from a view of the cluster to the steps that would improve it. |
//! | [`autopilot`] | Bootstraps or joins a cluster, and carries out the planner's steps. |
//! | [`sentinel`] | Describes a failover group in the terms of Redis Sentinel. |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]
#![allow(clippy::len_without_is_empty, reason = "an `is_empty` without a caller is dead code")]

pub mod autopilot;
pub mod planner;
mod protocol;
pub mod sentinel;

pub use protocol::*;
