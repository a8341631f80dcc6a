//! The stages of a shutdown. `event_loop/shutdown.rs` moves the node through them.

use super::Core;

/// The options of SHUTDOWN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownOptions {
    /// Whether all keys are saved even without a save point.
    pub save: bool,
    /// Whether no keys are saved even with a save point.
    pub nosave: bool,
    /// Whether to exit without waiting for replicas.
    pub now: bool,
    /// Whether to exit even if saving fails.
    pub force: bool,
    /// Whether a primary in a cluster first hands its slots to a replica.
    pub failover: bool,
    /// Whether a cluster primary refuses to exit while it owns slots. `force` overrides this.
    pub safe: bool,
    /// Whether a signal has asked for the shutdown. Its sender cannot be told to try again later.
    pub is_from_signal: bool,
}

/// The states follow each other in this order, but some may be skipped. A shutdown that fails or is
/// aborted returns to `Running`. There is no way back from `Exiting`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)] // Checked at every step of the event loop, so the tag must be cheap to read.
pub enum Lifecycle {
    Running,
    /// A signal or a failed replicated command has requested a shutdown, or a shutdown is waiting
    /// for a busy script. Every event-loop iteration tries to start it.
    ShutdownScheduled(ShutdownOptions),
    /// Writes are paused until the replicas have the log up to `offset`, or until the time
    /// `until_ms`. A handover of the slots runs in this state, too.
    WaitingForReplicas {
        options: ShutdownOptions,
        offset: u64,
        until_ms: u64,
    },
    /// The data has been saved and no more requests run. The current event-loop iteration sends the
    /// last replies. Holds the exit code.
    Exiting(i32),
    /// The files are closed, and no step runs. A script that was busy may still have to unwind. Its
    /// changes reach no file, replica or client.
    Exited(i32),
}

impl Lifecycle {
    /// Whether requests run.
    #[inline]
    pub fn is_serving(&self) -> bool {
        !matches!(self, Lifecycle::Exiting(_) | Lifecycle::Exited(_))
    }

    #[inline]
    pub fn has_ended(&self) -> bool {
        matches!(self, Lifecycle::Exited(_))
    }

    /// Whether a shutdown has begun, and is not only scheduled.
    pub fn is_shutting_down(&self) -> bool {
        !matches!(self, Lifecycle::Running | Lifecycle::ShutdownScheduled(_))
    }
}

impl Core {
    #[inline]
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    pub fn set_lifecycle(&mut self, next: Lifecycle) {
        assert!(self.lifecycle.is_serving() || !next.is_serving(), "an exit cannot be cancelled");
        self.lifecycle = next;
    }

    /// Schedules a shutdown, unless one has begun.
    pub fn schedule_shutdown(&mut self, options: ShutdownOptions) {
        if !self.lifecycle.is_shutting_down() {
            self.lifecycle = Lifecycle::ShutdownScheduled(options);
        }
    }

    /// Removes a scheduled shutdown and returns its options.
    #[inline]
    pub fn take_scheduled_shutdown(&mut self) -> Option<ShutdownOptions> {
        let Lifecycle::ShutdownScheduled(options) = self.lifecycle else { return None };
        self.lifecycle = Lifecycle::Running;
        Some(options)
    }

    /// Remembers a shutdown that must wait until the first AOF rewrite has ended.
    pub fn postpone_shutdown(&mut self, options: ShutdownOptions) {
        self.postponed_shutdown = Some(options);
    }

    pub fn take_postponed_shutdown(&mut self) -> Option<ShutdownOptions> {
        self.postponed_shutdown.take()
    }
}
