//! The event loop, and everything else that connects a node to the outside world.
//!
//! | module | owns |
//! |---|---|
//! | `event_loop` | [`Node`]: the mio loop with all client connections, cron, startup, shutdown. |
//! | [`bus`] | The connections of the cluster bus, and nodes.conf. |
//! | [`http`] | The dashboard, health checks and Prometheus metrics. |
//! | [`process`] | Signals, the server log, crash reports and daemonization. |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod bus;
mod event_loop;
pub mod http;
pub mod process;

pub use event_loop::{ListenAddresses, Node, NodeThread};
