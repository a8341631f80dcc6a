//! The state of a node, and the path of a request from its arguments to its handler.
//!
//! [`core::Core`] holds the state, and [`dispatch`] runs commands against it. The handlers
//! themselves are in the `commands` crate and in the modules. The event loop, which owns the client
//! sockets, is in `server`.
//!
//! The engine does not know the code above it by name. Data types and indexes, such as JSON and
//! search, use the interface in [`module`], and subsystems use that in [`subsystem`].
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod core;
pub mod dispatch;
pub mod module;
pub mod subsystem;
