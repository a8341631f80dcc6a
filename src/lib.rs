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
#![warn(missing_docs)]

#[doc = include_str!("architecture.md")]
pub mod architecture {}
pub mod guide;

mod api;
mod modules;
mod program;
#[doc(hidden)]
pub mod testing;

pub use api::{Cluster, Config, Handle, Server};
pub use node::config::SetError;
#[doc(hidden)]
pub use program::main;

/// Compiles and runs the examples of README.md as tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
