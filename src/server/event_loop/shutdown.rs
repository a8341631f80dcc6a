//! Shutdown, triggered by SHUTDOWN or by a signal, and DEBUG RESTART.
//!
//! A primary first waits until its replicas have caught up, or until one of them has taken over its
//! slots (`protocol/role/handover.rs`). Without a successor, it also waits for active readers of
//! the change feed. It then saves the final snapshot. [`Lifecycle`] tracks the progress.
//!
//! A shutdown never saves a partially executed script. If the dataset must be saved, it waits for
//! the script to finish. Otherwise the node exits without the script's changes.
//!
//! A *handover* is a planned failover to a replica. A *busy script* is a script that has run for so
//! long that the loop runs from inside it, which is how a shutdown can begin in its middle.

use std::convert::Infallible;
use std::io;
use std::os::unix::process::CommandExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::io::clock;
use base::resp::Error;
use change_feed::FEED;
use change_feed::command::READER_WAIT_MS;
use clients::client::Blocked;
use clients::pause::{PauseBy, PauseMode};
use clients::{Client, ClientId};
use cluster::Handover;
use engine::core::{Core, Lifecycle, ShutdownOptions};
use engine::dispatch::proxy::say_goodbye;
use persistence::aof::{Aof, AofStatus};

use super::aof::interrupt_backup;
use super::snapshot::save;
use super::tasks::answer;
use super::{EventLoop, listeners};
use crate::process::Signals;

/// The poll interval during a handover, whose timeouts are too short to wait for the next cron run.
const HANDOVER_POLL: Duration = Duration::from_millis(10);

impl EventLoop {
    /// Handles SHUTDOWN. The client is blocked, and gets a reply only if the shutdown fails.
    pub(super) fn shutdown_command(&mut self, core: &mut Core, id: ClientId, how: ShutdownOptions) {
        core.clients.set_blocked_by_id(id, Some(Blocked::Shutdown));
        self.shutdown(core, how);
    }

    /// Shuts down if the owner of the [`NodeThread`](super::NodeThread) has asked for that. The
    /// owner is waiting, so the node does not wait for replicas, and exits even if saving fails.
    pub(super) fn poll_stop(&mut self, core: &mut Core) {
        if !self.stop.load(Ordering::Acquire) {
            return;
        }

        let mut asked = ShutdownOptions::default();
        if let Lifecycle::WaitingForReplicas { options, .. } = *core.lifecycle() {
            asked = options;
            core.set_lifecycle(Lifecycle::Running);
        }
        self.shutdown(core, ShutdownOptions { force: true, now: true, failover: false, ..asked });
    }

    /// Schedules a shutdown if SIGTERM or SIGINT has arrived.
    pub(super) fn on_signal(&mut self, core: &mut Core) {
        let received = self.process.signals().and_then(|signals| signals.receive(&core.config));
        // The simulator sends only this signal.
        #[cfg(testing)]
        let received = if base::io::simulated::is_active() {
            Some(Signals::shutdown_for("SIGTERM", core.config.shutdown_on_sigterm))
        } else {
            received
        };
        let Some(options) = received else { return };
        self.shutdown_for_signal(core, options);
    }

    /// Repeats the shutdown that the first AOF rewrite has prevented, once that has ended. Redis
    /// keeps running instead, until its supervisor loses patience and kills it.
    pub(super) fn repeat_postponed_shutdown(&mut self, core: &mut Core) {
        if core.aof.status() != AofStatus::WaitingForBase
            && let Some(options) = core.take_postponed_shutdown()
        {
            self.shutdown_for_signal(core, options);
        }
    }

    fn shutdown_for_signal(&mut self, core: &mut Core, options: ShutdownOptions) {
        core.schedule_shutdown(options);
        self.poll_shutdown(core);
        if matches!(core.lifecycle(), Lifecycle::ShutdownScheduled(_))
            && !core.has_consistent_data()
        {
            log::warn!("The shutdown waits for a busy script. SHUTDOWN NOSAVE does not wait.");
        }
    }

    /// Shuts down after this iteration, or once the replicas have caught up. If the shutdown fails,
    /// the node keeps running.
    fn shutdown(&mut self, core: &mut Core, options: ShutdownOptions) {
        if core.lifecycle().is_shutting_down() {
            return;
        }
        if waits_for_script(core, options) {
            core.schedule_shutdown(options);
            return;
        }

        log::info!("User requested shutdown...");
        self.process.notify_supervisor(core, "STOPPING=1\n");
        let timeout_ms = u64::from(core.config.shutdown_timeout) * 1000;
        let offset = core.log.end();
        if let Some(cluster) = &mut core.cluster {
            cluster.with_role(|role, cx| role.begin_shutdown(cx));
        }
        let hands_over = begin_handover(core, options);

        // Waiting for replicas pauses writes, and a busy script cannot be paused.
        let is_urgent = options.now || !core.has_consistent_data();
        let has_readers = core.plugins[FEED].reads.readers.any_behind(offset);
        let is_drained = core.replication.all_have(offset) && !has_readers;
        if !hands_over && (is_urgent || timeout_ms == 0 || is_drained) {
            self.finish_shutdown(core, options, offset);
            return;
        }

        let until_ms = core.now().ms() + timeout_ms;
        core.set_lifecycle(Lifecycle::WaitingForReplicas { options, offset, until_ms });
        core.replication.request_acks();
        core.clients.pause_mut().start(PauseBy::Shutdown, PauseMode::Write, u64::MAX);
        core.update_expire_mode();
        log::info!("Waiting for replicas before shutting down.");
        if has_readers && !hands_over {
            log::info!("Also waiting for readers of the change feed. SHUTDOWN NOW does not wait.");
        }
    }

    /// Begins a scheduled shutdown, and finishes a shutdown that waits for replicas.
    #[inline]
    pub(super) fn poll_shutdown(&mut self, core: &mut Core) {
        // Tests pause the cron to get time for SHUTDOWN ABORT.
        if core.debug.cron_paused {
            return;
        }
        if let Some(options) = core.take_scheduled_shutdown() {
            self.shutdown(core, options);
        }
        if let Lifecycle::WaitingForReplicas { options, offset, until_ms } = *core.lifecycle()
            && has_waited(core, options, offset, until_ms)
            && !waits_for_readers(core, options, offset, until_ms)
            && !waits_for_script(core, options)
        {
            self.finish_shutdown(core, options, offset);
        }
    }

    /// Saves and marks the node as exiting, or cancels the shutdown if saving fails. Replicas that
    /// have not reached `offset` are logged.
    fn finish_shutdown(&mut self, core: &mut Core, options: ShutdownOptions, offset: u64) {
        core.replication.log_lagging(offset, core.now().ms());
        if self.save_before_exit(core, options) {
            core.set_lifecycle(Lifecycle::Exiting(0));
            return;
        }
        log::warn!("Errors trying to shut down the server. Check the logs for more information.");
        self.cancel_shutdown(core);
    }

    /// Cancels the shutdown. Clients blocked in SHUTDOWN get an error.
    pub(super) fn cancel_shutdown(&mut self, core: &mut Core) {
        if let Some(signals) = self.process.signals() {
            signals.reset();
        }
        if let Some(cluster) = &mut core.cluster {
            cluster.with_role(|role, _| role.cancel_shutdown());
        }
        if let Lifecycle::WaitingForReplicas { .. } = *core.lifecycle() {
            core.set_lifecycle(Lifecycle::Running);
            self.end_pause(core, PauseBy::Shutdown);
        }

        let waits = |client: &&Client| matches!(client.blocked, Some(Blocked::Shutdown));
        let clients = core.clients.in_order(None).filter(waits);
        let clients: Vec<_> = clients.map(|client| (client.id, client.token)).collect();
        for (id, token) in clients {
            core.clients.set_blocked_by_id(id, None);
            let error = Error::err("Errors trying to SHUTDOWN. Check logs.");
            answer(core, Some(id), Err(error));
            self.connections.enqueue(token);
        }
    }

    /// Persists the dataset and cleans up before exiting (Redis: finishShutdown). Returns false if
    /// that fails and `options` does not force the exit.
    fn save_before_exit(&mut self, core: &mut Core, options: ShutdownOptions) -> bool {
        let problem = "This is a voting primary. Shutting down may cause the cluster to go down";
        if options.safe
            && core.cluster.as_ref().is_some_and(|cluster| cluster.has_slots())
            && !self.exits_despite(core, problem, options.force)
        {
            return false;
        }
        if core.aof.status() == AofStatus::WaitingForBase {
            // The rewrite cannot finish during a busy script, and SHUTDOWN NOSAVE is the only way
            // to end a script that has written.
            let ends_script = options.nosave && !core.has_consistent_data();
            if !self.exits_despite(core, "Writing initial AOF", options.force || ends_script) {
                if options.is_from_signal {
                    log::warn!("The server will shut down when the AOF has been written.");
                    core.postpone_shutdown(options);
                }
                return false;
            }
        }

        self.cancel_save(core);
        let has_consistent_data = core.has_consistent_data();
        let is_hurried = options.force && options.nosave;
        let may_lose_aof = options.force || options.nosave;
        if !is_hurried
            && !core.with_aof(&self.waker, |aof, env| aof.repair(has_consistent_data, env))
            && !self.exits_despite(core, "Error trying to rewrite the lost AOF", may_lose_aof)
        {
            return false;
        }

        core.with_aof(&self.waker, Aof::cancel_rewrite);
        self.save_final_snapshot(core, options)
            || self.exits_despite(core, "Error trying to save the DB", options.force)
    }

    /// Writes and fsyncs the AOF, sends the last replies, and closes the listeners.
    pub(super) fn finish(&mut self, core: &mut Core) {
        interrupt_backup(core, &self.waker, "the server is shutting down");
        self.finish_aof(core);
        say_goodbye(core);
        self.flush_pending(core);
        core.finish_durability_marker();
        self.listeners.take();
        self.http.stop();
        log::warn!("Redis is now ready to exit, bye bye...");
    }

    /// Writes and fsyncs the AOF synchronously, then sends the held replies that this commits.
    pub(super) fn finish_aof(&mut self, core: &mut Core) {
        core.with_aof(&self.waker, Aof::finish);
        self.release_held(core);
    }

    /// Logs a problem during shutdown. Returns whether the node exits anyway.
    fn exits_despite(&self, core: &Core, problem: &str, is_forced: bool) -> bool {
        if is_forced {
            log::warn!("{problem}. Exit anyway.");
        } else {
            log::warn!("{problem}, can't exit.");
            self.process.notify_supervisor(core, &format!("STATUS={problem}, can't exit.\n"));
        }
        is_forced
    }

    /// Saves the final snapshot, if one is required. Returns false if that fails.
    fn save_final_snapshot(&mut self, core: &mut Core, options: ShutdownOptions) -> bool {
        if !saves_snapshot(core, options) {
            return true;
        }
        log::info!("Saving the final RDB snapshot before exiting.");
        let stop = self.process.signals().map(Signals::begin_last_save);
        let saved = save(core, stop.as_deref());
        if saved {
            core.write_snapshot_durability_marker();
        } else if stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
            log::warn!("You insist... exiting now.");
            std::process::exit(1);
        }
        saved
    }

    /// Re-executes the server binary in this process. Returns only if that fails.
    pub(super) fn restart(
        &mut self,
        core: &mut Core,
        client: ClientId,
        graceful: bool,
        delay_ms: u64,
    ) {
        let Err(error) = self.try_restart(core, graceful, delay_ms);
        log::warn!("Can't restart: {error}");
        let refusal = Error::err("failed to restart the server. Check server logs.");
        answer(core, Some(client), Err(refusal));
    }

    fn try_restart(
        &mut self,
        core: &mut Core,
        graceful: bool,
        delay_ms: u64,
    ) -> io::Result<Infallible> {
        if graceful {
            // This iteration will never finish, so save nodes.conf now.
            self.apply_cluster_changes(core);
            if !self.save_before_exit(core, ShutdownOptions::default()) {
                return Err(io::Error::other("the keys cannot be saved"));
            }
        }

        let config = &core.config;
        let Some(mut program) = self.process.get().and_then(|process| process.command(config))
        else {
            return Err(io::Error::other("this process was not started as a server"));
        };
        if graceful {
            log::info!("User requested restart...");
            if let Some(file) = &config.startup.config_file {
                config.rewrite_file(file, &core.acl.config_lines())?;
            }
        }

        clock::sleep(Duration::from_millis(delay_ms));
        // Close the listeners, so that clients expecting the new process cannot reach the old one.
        // All other descriptors except the standard streams are close-on-exec.
        self.listeners.take();
        self.process.stop_watchdog();
        let error = program.exec();
        listeners::rebind_all(&mut self.listeners, &mut self.http, core)?;
        Err(error)
    }
}

/// Starts handing the slots over to a replica, if that is wanted and possible. Returns whether a
/// handover is in progress.
fn begin_handover(core: &mut Core, options: ShutdownOptions) -> bool {
    let now_ms = core.now().ms();
    // Nodes with quorum replication or with `cluster-seeds` hand over without being asked to.
    let is_default = core.quorum().replicas_to_ack() > 0 || !core.config.cluster_seeds.is_empty();
    let is_wanted = options.failover || (is_default && !options.now);
    let is_busy = !core.has_consistent_data();
    let Some(cluster) = core.cluster.as_mut().filter(|cluster| is_wanted && cluster.has_slots())
    else {
        return false;
    };

    if is_busy {
        warn_of_no_handover("a script is busy");
    } else if core.config.shutdown_timeout == 0 {
        warn_of_no_handover("shutdown-timeout is 0");
    } else {
        cluster.with_role(|role, _| role.begin_handover(now_ms));
    }
    cluster.role().is_handing_over()
}

/// Advances the handover, if any, and returns whether the wait for the replicas is over.
#[cold]
fn has_waited(core: &mut Core, options: ShutdownOptions, offset: u64, until_ms: u64) -> bool {
    let replicas = core.replication.nodes_by_offset();
    let now_ms = core.now().ms();
    let is_late = now_ms >= until_ms;
    let Some(cluster) = &mut core.cluster else {
        return is_late || core.replication.all_have(offset);
    };

    match cluster.with_role(|role, cx| role.poll_handover(&replicas, now_ms, cx)) {
        Some(Handover::Running) if !is_late => return false,
        Some(Handover::Running) if cluster.has_slots() => {
            cluster.with_role(|role, cx| role.begin_shutdown(cx));
            warn_of_no_handover("shutdown-timeout has passed");
        }
        Some(Handover::Running | Handover::Done) => log::info!("The slots are handed over."),
        Some(Handover::Failed(reason)) => warn_of_no_handover(reason),
        None => {}
    }
    is_late || options.now || cluster.me().is_replica() || core.replication.all_have(offset)
}

/// Whether a primary without a successor still waits for readers of the change feed to reach
/// `offset`. The wait for the replicas, which ends at `until_ms`, counts toward its limit.
#[cold]
fn waits_for_readers(core: &Core, options: ShutdownOptions, offset: u64, until_ms: u64) -> bool {
    let started_ms = until_ms.saturating_sub(u64::from(core.config.shutdown_timeout) * 1000);
    !options.now
        && !core.is_replica()
        && core.now().ms() < started_ms + READER_WAIT_MS
        && core.plugins[FEED].reads.readers.any_behind(offset)
}

fn warn_of_no_handover(reason: &str) {
    log::warn!("Shutting down without handing the slots over: {reason}.");
}

/// Returns how long the loop may sleep before a shutdown needs the next iteration.
#[inline]
pub(super) fn wait(core: &Core) -> Duration {
    let hands_over = core.cluster.as_ref().is_some_and(|cluster| cluster.role().is_handing_over());
    if hands_over { HANDOVER_POLL } else { Duration::MAX }
}

/// Returns whether the shutdown must wait for a busy script to finish. If so, the script is killed
/// provided that it has not written anything.
fn waits_for_script(core: &mut Core, options: ShutdownOptions) -> bool {
    let lacks_aof = core.aof.is_lost() || core.aof.status() == AofStatus::WaitingForBase;
    let needs_keys = saves_snapshot(core, options) || (lacks_aof && !options.nosave);
    if needs_keys && let Some(script) = &mut core.scripts.running {
        script.kill_if_harmless();
        return true;
    }
    false
}

/// Whether `options` or the configured save points require a final snapshot.
fn saves_snapshot(core: &Core, options: ShutdownOptions) -> bool {
    // A partially loaded dataset must not overwrite the file that it is being loaded from.
    (options.save || (!core.config.save.is_empty() && !options.nosave)) && !core.lacks_data()
}
