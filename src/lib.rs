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
//! The [`guide`] is the manual. [`architecture`] describes how the crate is built.
#![deny(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(feature = "internals"), warn(missing_docs))]

#[doc = include_str!("architecture.md")]
pub mod architecture {}
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod guide;

mod acl;
mod aof;
mod autopilot;
mod base;
mod bus;
mod cli;
mod clients;
mod cluster;
mod commands;
mod config;
mod core;
mod data;
mod dispatch;
mod durability;
mod forward;
mod http;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
mod io;
mod json;
mod keyspace;
mod log;
mod memory;
mod migration;
mod observe;
mod planner;
mod process;
mod program;
mod rdb;
mod replication;
mod resp;
mod scripting;
mod search;
mod sentinel;
mod server;
mod shard;
#[cfg(test)]
mod simulator;
mod slot_map;
mod snapshot;
#[doc(hidden)]
pub mod testing;
mod types;
mod value;

pub use config::{Config, SetError};
#[doc(hidden)]
pub use program::main;
pub use server::{Cluster, Handle, Server};

/// Compiles and runs the examples of README.md as tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
