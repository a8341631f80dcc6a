//! Cluster nodes over sockets. `tests/cluster_sim` simulates whole clusters.

#[path = "../common/mod.rs"]
mod common;

mod bus;
mod commands;
mod pubsub;
mod redirect;
mod replicas;
