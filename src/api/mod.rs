//! The public API of the library: a configuration, one embedded node, and an embedded cluster.

pub mod cluster;
mod config;
mod server;

pub use self::cluster::Cluster;
pub use self::config::Config;
pub use self::server::{Handle, Server};
