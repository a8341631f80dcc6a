//! What tests, benchmarks and the programs of `redis-tests` need to drive a server from outside.
//! This crate has no code of our server, so it treats all servers alike.

mod client;
pub mod history;
pub mod process;
pub mod resp;
pub mod router;
pub mod wait;

pub use client::{Client, connect_stream};
