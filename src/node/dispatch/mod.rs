//! Finds and runs the command of a request. This includes the command table, the checks before a
//! command runs (gates), transactions, blocking commands and scripts. The code does not depend on
//! command names: flags in the declaration of a command describe its special behaviour.
//!
//! The declaration of a command names its keys. So `gates.rs` decides about redirection and rights
//! before the command runs. `blocked.rs` has the commands that wait. `one_server/` comes before
//! the gates for the clients of the standalone port.

mod audit;
pub mod blocked;
pub mod command;
pub mod context;
pub mod debugging;
pub mod declare;
mod due_keys;
pub mod execute;
pub mod find_keys;
pub mod foreign;
pub mod gates;
mod group;
pub mod keyspec;
mod measure;
pub mod one_server;
mod overlay;
mod propagate;
pub mod registry;
pub mod rights;
mod saving;
pub mod scripts;
pub mod sharing;
pub mod syntax;
pub mod transaction;

pub use command::Command;
pub use context::{Context, EventLoop};
pub use registry::{Registered, Table};
