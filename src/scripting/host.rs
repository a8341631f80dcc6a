//! The interface between a running script and the node. While a script runs, the node is available
//! as a `Host`. The functions that scripts call get the host here, and must not keep it.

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

/// The error of a refused command. If it starts with `-`, the first word is the error code.
pub type Refusal = String;

/// The node as scripts see it.
pub trait Host {
    /// Runs a command. `reply` is empty, and gets the command's reply.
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

/// Calls `run`. Scripts that run during the call use this host.
pub(super) fn lend<R>(host: &mut dyn Host, run: impl FnOnce() -> R) -> R {
    HOST.set(host, run)
}

/// Calls `ask` with the host of the running script. Returns None if no script runs, or if the host
/// is running a command.
#[inline(always)]
pub(super) fn with_host<R>(ask: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    HOST.is_set().then(|| HOST.with(|host| ask(host)))
}
