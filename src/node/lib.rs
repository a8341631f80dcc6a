//! The state of a node and the path of a request from its arguments to its handler.
//!
//! [`core::Core`] holds the state, and [`dispatch`] runs commands against it. The handlers
//! themselves are in the `commands` crate and in the modules. The event loop, which owns the client
//! sockets, is in `server`.
//!
//! | modules | subject |
//! |---|---|
//! | [`config`], [`acl`] | Configuration directives and ACL users. |
//! | [`clients`] | Connected clients, with their subscriptions, pauses and tracked keys. |
//! | [`memory`], [`observe`], [`health`] | Memory limits and eviction; statistics; health issues. |
//! | [`snapshot`], [`aof`], [`durability`] | Persistence, and replies that wait for a commit. |
//! | [`recovery`] | Starting from data files that are corrupt or edited. |
//! | [`set_aside`] | Keeping data files that would otherwise be overwritten. |
//! | [`replication`], [`migration`] | Copying data to replicas and to other shards. |
//! | [`change_feed`] | The resumable feed of changes, and the standby that applies one. |
//! | [`proxy`] | The proxy behind the standalone port. |
//! | [`module`] | The interface through which modules, such as JSON and search, plug in. |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]
#![allow(clippy::len_without_is_empty, reason = "an `is_empty` without a caller is dead code")]

pub mod acl;
pub mod aof;
pub mod change_feed;
pub mod clients;
pub mod config;
pub mod core;
pub mod dispatch;
pub mod durability;
pub mod health;
pub mod memory;
pub mod migration;
pub mod module;
pub mod observe;
pub mod proxy;
pub mod recovery;
pub mod replication;
pub mod set_aside;
pub mod snapshot;
