//! A node that is compatible with Redis 7.2, inside a Rust program:
//!
//! ```
//! use redis_rust::{Config, Server};
//!
//! let node = Server::bind(Config::default().port(0))?.spawn();
//! println!("listening on {}", node.addresses()[0]);
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! The node runs on its own thread and listens on 127.0.0.1, at any free port in this example.
//! Every Redis client can connect to it. The node stops when its [`Handle`] is dropped.
//!
//! [`Config::set`] takes each directive of `redis.conf`:
//!
//! ```
//! use redis_rust::{Config, Server};
//!
//! let cache = Config::default()
//!     .port(0)
//!     .set("maxmemory", "100mb")?
//!     .set("maxmemory-policy", "allkeys-lru")?;
//! let node = Server::bind(cache)?.spawn();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! By default, a node keeps its keys only in memory. [`Config::dir`] sets a directory for
//! snapshots. A program can run several nodes, also as a cluster ([`Config::cluster`]). For tests,
//! [`Cluster`] starts a whole cluster.
//!
//! The [`guide`] is the manual. [`architecture`] describes how the crate is built. The other
//! modules are internal.
#![deny(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![warn(missing_docs)]

#[doc = include_str!("architecture.md")]
pub mod architecture {}
pub mod guide;

#[doc(hidden)]
pub mod acl;
#[doc(hidden)]
pub mod aof;
#[doc(hidden)]
pub mod autopilot;
#[doc(hidden)]
pub mod base;
#[doc(hidden)]
pub mod bus;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod clients;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod commands;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod core;
#[doc(hidden)]
pub mod data;
#[doc(hidden)]
pub mod dispatch;
#[doc(hidden)]
pub mod durability;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod io;
#[doc(hidden)]
pub mod keyspace;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod memory;
#[doc(hidden)]
pub mod migration;
#[doc(hidden)]
pub mod observe;
#[doc(hidden)]
pub mod planner;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod rdb;
#[doc(hidden)]
pub mod replication;
#[doc(hidden)]
pub mod resp;
#[doc(hidden)]
pub mod scripting;
#[doc(hidden)]
pub mod sentinel;
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod shard;
#[cfg(test)]
mod simulator;
#[doc(hidden)]
pub mod slot_map;
#[doc(hidden)]
pub mod snapshot;
#[doc(hidden)]
pub mod value;

pub use config::{Config, SetError};
pub use server::{Cluster, Handle, Server};

/// Compiles and runs the examples of README.md as tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
