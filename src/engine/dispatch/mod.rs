//! Looks up and executes the command for a request.
//!
//! This module has the command table, the checks that precede execution (called *gates*),
//! transactions, blocking commands and scripts. It never tests command names; flags in a command's
//! declaration describe any special behaviour.
//!
//! Because the declaration also says which arguments are keys, `gates.rs` can decide on
//! redirections and ACL permissions before the handler runs. `blocked.rs` manages blocked commands.
//! `paused.rs` resumes those that work in slices. Requests on the standalone port go through
//! `proxy/` before they reach the gates.

mod audit;
pub mod audit_log;
pub mod blocked;
mod budget;
pub mod command;
pub mod context;
pub mod declare;
mod due_keys;
pub mod execute;
pub mod find_keys;
pub mod foreign;
pub mod gates;
mod group;
pub(crate) mod index_requests;
pub mod keyspec;
pub mod linked_keys;
mod measure;
pub mod paused;
pub mod permissions;
mod propagate;
pub mod proxy;
pub mod registry;
mod room;
pub mod saving;
pub mod scripts;
pub mod sharing;
pub mod standby;
pub mod syntax;
pub mod transaction;

pub use command::Command;
pub use context::{Context, EventLoop};
pub use registry::{Registered, Table};
