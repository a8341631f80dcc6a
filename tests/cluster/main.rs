//! Cluster nodes over sockets. `src/simulator` simulates whole clusters.

mod access;
mod authority;
mod backup;
mod blessed_keys;
mod bus;
mod commands;
mod compaction;
mod databases;
mod group;
mod handover;
mod migration;
mod module_migration;
mod proxy_mode;
mod pubsub;
mod redirect;
mod replicas;
mod script_rollback;
mod search;
mod shared;
mod slot_stats;
mod time_series;
mod unsharded;
