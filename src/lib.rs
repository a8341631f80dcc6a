//! Embeds a Redis 7.2-compatible server in a Rust program:
//!
//! ```
//! use redis_rust::{Config, Server};
//!
//! let node = Server::bind(Config::default().port(0))?.spawn();
//! println!("listening on {}", node.addresses()[0]);
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! The node runs on its own thread and listens on 127.0.0.1, on any free port in this example.
//! Any Redis client can connect to it. The node stops when its [`Handle`] is dropped.
//!
//! [`Config::set`] accepts any directive of `redis.conf`:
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
//! By default, an embedded node keeps its data only in memory; [`Config::dir`] enables RDB
//! snapshots. One process can run several nodes, including cluster nodes ([`Config::cluster`]).
//! For tests, [`Cluster`] starts a whole cluster in one call.
//!
//! The manual is the mdBook in `src/guide`; its chapter "Embedding in a Rust program" covers this
//! library in more detail. [`architecture`] explains how the code is organized.
#![deny(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![warn(missing_docs)]

#[doc = include_str!("architecture.md")]
pub mod architecture {}

mod api;
mod modules;
mod program;
#[doc(hidden)]
pub mod testing;

pub use api::{Cluster, Config, Handle, Server};
pub use config::SetError;
#[doc(hidden)]
pub use program::main;

/// Compiles and runs the examples of README.md as tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Compiles and runs the examples of the manual's chapter on embedding as tests.
#[cfg(doctest)]
#[doc = include_str!("guide/embedding.md")]
struct EmbeddingChapter;
