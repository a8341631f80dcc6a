//! The interface between a running script and the node. For the duration of a script, the node is
//! stored as a [`Host`] in a scoped thread-local. The Rust functions that scripts call borrow it
//! from there and must not keep it.

use base::resp::{Args, Output, Protocol};
use storage::log::Targets;

use super::debugger::Console;

/// The result of `Host::tick`: whether the running script may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tick {
    Continue,
    /// The script ends with this error.
    Kill(&'static str),
}

/// The error message for a command that the script may not run. If it starts with `-`, the first
/// word is the error code.
pub type Refusal = String;

/// The node as scripts see it.
pub trait Host {
    /// Runs a command and writes its reply to `reply`, which must be empty.
    fn call(&mut self, args: Args<'_>, reply: &mut Output) -> Result<(), Refusal>;

    /// Whether the ACL allows the client to run a command. Returns None if the command does not
    /// exist.
    fn may_run(&self, args: Args<'_>) -> Option<bool>;

    /// Selects RESP3 or RESP2 for replies to the script.
    fn set_resp3(&mut self, resp3: bool);

    /// The protocol of replies to the script.
    fn protocol(&self) -> Protocol;

    /// Selects where the next commands of the script are propagated (`redis.set_repl`).
    fn set_targets(&mut self, targets: Targets);

    /// A running script calls this about once per SCRIPT_TICK_NS.
    fn tick(&mut self) -> Tick;

    /// The client that debugs the script, if any.
    fn console(&mut self) -> Option<&mut dyn Console> {
        None
    }
}

scoped_tls_hkt::scoped_thread_local!(static mut HOST: for<'a> &'a mut (dyn Host + 'a));

/// Calls `run` with `host` installed as the host of any script that runs during the call.
pub(super) fn with_scoped_host<R>(host: &mut dyn Host, run: impl FnOnce() -> R) -> R {
    HOST.set(host, run)
}

/// Calls `f` with the host of the running script. Returns None if no script runs, or if the host
/// is running a command.
#[inline(always)]
pub(super) fn with_host<R>(f: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    HOST.is_set().then(|| HOST.with(|host| f(host)))
}
