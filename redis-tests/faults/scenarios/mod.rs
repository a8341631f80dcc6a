//! One module for each subcommand. Its function `run` parses the command line and runs the test.

pub mod applications;
pub mod autopilot;
pub mod cluster;
pub mod failover_time;
pub mod full_container;
pub mod group;
pub mod reshard_time;
pub mod sentinel_clients;
pub mod unread_replies;
pub mod upgrade;
