//! The interface between the event loop and the subsystems that it runs.
//!
//! A [`Subsystem`] says when it next needs the loop, and what it does in each [`Phase`] of an
//! iteration. The loop has one list of subsystems, from which it derives its steps and its timeout.
//! All calls are static, so a phase in which a subsystem does nothing costs nothing.
//!
//! A subsystem above the engine also implements [`Plugin`](crate::core::plugin::Plugin), which
//! gives it its state, the engine's events, and a place in INFO, the metrics and the health issues.

use std::time::Duration;

use persistence::replication::{Replication, ReplicationEnv};

use crate::core::Core;
use crate::dispatch::Table;

/// The parts of one event-loop iteration, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Collects the results of worker threads and of other nodes, before any request runs.
    Receive,
    /// Runs requests, and the timers that are due.
    Serve,
    /// Applies changes of the node's role, its slots and its configuration.
    Reconfigure,
    /// Continues commands and jobs that have waited. It may change keys and write replies.
    Resume,
    /// Does a slice of background work. It is the last phase that may change keys.
    Background,
    /// Sends the messages that depend on all changes of the iteration, such as invalidations.
    Notify,
    /// Hands the changes to the AOF and the replicas, and then sends the replies that may be sent.
    Commit,
    /// Does the work on which no reply depends.
    Cleanup,
}

/// When a subsystem next needs an iteration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// It has work left, so the loop must not sleep.
    Now,
    /// The loop may sleep for at most this long.
    Within(Duration),
    /// A socket or a worker thread will wake the loop, or the next cron run is early enough.
    OnEvent,
}

impl Wake {
    /// Returns [`Wake::Now`] if there is work, and [`Wake::OnEvent`] otherwise.
    #[inline]
    pub fn now_if(has_work: bool) -> Wake {
        if has_work { Wake::Now } else { Wake::OnEvent }
    }
}

/// A part of the node that the event loop `L` runs. Both functions are called in every iteration,
/// so implementations are `#[inline(always)]`, and return quickly if there is nothing to do.
pub trait Subsystem<L> {
    /// Says how long the loop may sleep.
    fn next_wake(event_loop: &L, core: &Core) -> Wake;

    /// Runs the steps that belong to `phase`.
    fn run(phase: Phase, turn: &mut Turn<'_, L>);
}

/// What the event loop offers to subsystems in other crates.
pub trait LoopServices {
    /// The command table, which is needed to resume a blocked command.
    fn table(&self) -> &'static Table;

    /// Calls a method of [`Replication`], then performs the actions that it has requested.
    fn with_replication(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Replication, &mut ReplicationEnv<'_>),
    );
}

/// The node during one iteration of its event loop.
///
/// A long-running (*busy*) script yields regularly, and the node then runs the same iteration from
/// inside the script. At that point the keyspace may contain some of the script's changes while the
/// log contains none. A step therefore gets the node only by declaring whether it runs
/// [`Turn::always`] or only [`Turn::unless_busy`]. No step runs after the node has exited.
pub struct Turn<'a, L> {
    event_loop: &'a mut L,
    core: &'a mut Core,
}

impl<'a, L> Turn<'a, L> {
    #[inline(always)]
    pub fn new(event_loop: &'a mut L, core: &'a mut Core) -> Self {
        Turn { event_loop, core }
    }

    /// Runs a step that may also run inside a busy script. It must use neither keys nor functions,
    /// and change neither the node's role nor its slots.
    #[inline(always)]
    pub fn always(&mut self, step: impl FnOnce(&mut L, &mut Core)) {
        if !self.core.lifecycle.has_ended() {
            step(self.event_loop, self.core);
        }
    }

    /// Runs a step that needs a consistent dataset.
    #[inline(always)]
    pub fn unless_busy(&mut self, step: impl FnOnce(&mut L, &mut Core)) {
        if self.core.has_consistent_data() {
            step(self.event_loop, self.core);
        }
    }
}
