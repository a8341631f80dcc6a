//! The building blocks of all scenarios. RESP and the history checker are in the `harness` crate.

pub mod arguments;
pub mod cgroup;
pub mod cli_cluster;
pub mod list_workload;
pub mod network;
pub mod process;
pub mod sentinel;
pub mod sequence_writer;
pub mod server;
pub mod slow_client;
pub mod stats;
pub mod wait;
