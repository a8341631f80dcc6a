//! The node as a server: the binary, its configuration, connections, users, TLS and HTTP.

mod acl;
mod acl_databases;
mod audit_log;
mod certificates;
mod cli;
mod client_library;
mod clients;
mod command_logs;
mod connections;
mod crash;
mod embedding;
mod eviction;
mod health;
mod http;
mod https;
mod limits;
mod logs;
mod pause;
#[cfg(feature = "jemalloc")]
mod peaks;
mod process;
mod program;
mod protocol;
#[cfg(feature = "modules")]
mod reference;
mod removed_shards;
mod renewal;
mod tls;
mod unauthenticated;
