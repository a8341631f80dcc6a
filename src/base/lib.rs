//! The foundation that every other crate builds on. It holds no node state and knows nothing about
//! keys or commands.
//!
//! - [`io`] wraps every use of sockets, files, threads and clocks, so that the simulator can
//!   replace all of them.
//! - [`resp`] parses requests, and encodes and decodes replies in RESP2 and RESP3.
//! - [`slots`] maps keys to hash slots, for both the keyspace and the cluster.
//! - [`alloc`] installs the allocator and accounts for memory.
//! - [`budget`] limits the time and memory of a request.
//! - The remaining modules are small building blocks: numbers, hashing, glob patterns, checksums,
//!   compression, sorting and random numbers.
//!
//! The simulated I/O and the helpers for the tests of other crates are behind `cfg(testing)`, which
//! `src/build.rs` sets for all builds but releases.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

#[cfg(all(test, not(testing)))]
compile_error!("release builds leave out the test helpers; use `--profile release-tests` instead");

pub mod alloc;
pub mod bounds;
pub mod budget;
mod command_id;
pub mod crc64;
pub mod format;
pub mod glob;
mod grisu;
pub mod hash;
pub mod integrity;
pub mod io;
pub mod limits;
pub mod log_limit;
pub mod long_double;
pub mod lzf;
pub mod numbers;
pub mod redact;
pub mod resp;
pub mod rng;
pub mod slots;
pub mod sort;
pub mod text;
pub mod vectors;

pub use command_id::CommandId;
