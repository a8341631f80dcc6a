//! Lua scripting for EVAL and FUNCTION: the interpreter, the globals that scripts see, the
//! conversions between RESP and Lua values, and the caches of scripts and libraries.
//!
//! The node keeps all of this in [`Scripts`]. Scripts are run by `dispatch::scripts`, which acts as
//! their [`Host`]. The host is a script's only way to reach commands, clients and keys.
//!
//! EVAL and functions each have their own state of an unmodified Lua 5.1.5, from which
//! `sandbox.lua` removes the dangerous functions. To keep scripts killable, Lua's hook and every
//! library function with a long loop ask the host whether the script may continue
//! (`stack/hook.rs`). Memory is limited by the allocator in `stack/heap.rs`.
//!
//! Scripts see their globals through a read-only proxy table. As an optimization, a script that
//! never assigns to a global bypasses the proxy (`bytecode.rs`).
//!
//! [`debugger`] lets a client step through a script. It is driven by
//! `dispatch/scripts/debugging.rs`, and `dispatch/scripts/overlay.rs` keeps the writes of a SCRIPT
//! DEBUG YES session out of the real keyspace.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod api;
mod arguments;
mod bit;
mod bytecode;
mod cjson;
mod cmsgpack;
pub mod debugger;
pub mod digest;
mod engine;
mod from_reply;
pub mod header;
mod host;
pub mod libraries;
mod math;
mod pattern;
mod raise;
mod run;
mod stack;
mod state;
mod structs;
#[cfg(test)]
mod tests;
mod to_reply;

pub use engine::{Engine, EngineKind, RedisVersion, Script, mentions_publish};
pub use header::ScriptFlags;
pub use host::{Host, Refusal, Tick};
pub use raise::NO_MEMORY;
pub use run::{Finished, ScriptArgs, ScriptFailure};
pub use state::{BusyScript, KillReason, RunningScript, Scripts};
