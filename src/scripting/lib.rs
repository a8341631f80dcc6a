//! Lua scripts and functions: the interpreter, the globals of scripts, the conversion of replies,
//! and the caches of scripts and libraries. `core` stores them in [`Scripts`]. `dispatch::scripts`
//! runs scripts and is their [`Host`]. Scripts can use commands, clients and keys only through the
//! host.
//!
//! EVAL and functions have separate states of an unchanged Lua 5.1.5. `sandbox.lua` removes its
//! dangerous functions. Lua's hook and every library function with a long loop ask the host whether
//! the script may continue (`stack/hook.rs`), and `stack/heap.rs` limits its memory. A client
//! steps through a script with `debugger`.
//!
//! Only a script that assigns to no global gets around the proxy of the globals (`bytecode.rs`).
//! `dispatch/debugging.rs` runs the debugger for a client, and `dispatch/overlay.rs` keeps the
//! changes of SCRIPT DEBUG YES from the node.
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

pub use engine::{Engine, Kind, Script, Version};
pub use header::ScriptFlags;
pub use host::{Host, Refusal, Tick};
pub use raise::NO_MEMORY;
pub use run::{Failure, Finished, ScriptArgs};
pub use state::{Busy, Kill, RunningScript, Scripts};
