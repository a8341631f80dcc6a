//! The end of a node: SHUTDOWN and signals. A primary first waits until its replicas have all
//! changes. Then the last snapshot is saved. A shutdown never saves half of a busy script: it waits
//! for the script if it must save the keys. Otherwise the node ends without the script's changes.
//! [`Lifecycle`] has the states.

use std::sync::atomic::Ordering;

use super::Node;
use crate::aof::{Aof, Status};
use crate::clients::ClientId;
use crate::clients::client::Blocked;
use crate::clients::pause::{PauseBy, PauseMode};
use crate::core::{Lifecycle, ShutdownOptions};
use crate::process::Signals;
use crate::resp::Error;
use crate::scripting::RunningScript;

impl Node {
    /// SHUTDOWN. The client waits, and gets a reply only if the node continues.
    pub(crate) fn shutdown_for(&mut self, client: ClientId, options: ShutdownOptions) {
        if let Some(client) = self.core.clients.by_id_mut(client) {
            client.blocked = Some(Blocked::Shutdown);
        }
        self.shutdown(options);
    }

    /// Ends the node after this turn, or when its replicas have all changes. If that fails, the
    /// node continues.
    pub(crate) fn shutdown(&mut self, options: ShutdownOptions) {
        if self.core.lifecycle.is_shutting_down() {
            return;
        }
        if self.waits_for_script(options) {
            return self.core.lifecycle.schedule_shutdown(options);
        }
        log::info!("User requested shutdown...");
        self.notify_supervisor("STOPPING=1\n");
        let timeout_ms = u64::from(self.core.config.shutdown_timeout) * 1000;
        let offset = self.core.log.end();
        // Waiting for replicas pauses writes, and a busy script cannot be paused.
        let is_urgent = options.now || !self.has_whole_data();
        if is_urgent || timeout_ms == 0 || self.core.replication.all_have(offset) {
            return self.finish_shutdown(options, offset);
        }
        let until_ms = self.core.now.ms() + timeout_ms;
        self.core.lifecycle = Lifecycle::WaitingForReplicas { options, offset, until_ms };
        self.core.replication.request_acks();
        self.core.clients.pause_mut().start(PauseBy::Shutdown, PauseMode::Write, u64::MAX);
        self.core.settle_expiry();
        log::info!("Waiting for replicas before shutting down.");
    }

    /// Begins a scheduled shutdown, and finishes a shutdown that waits for replicas.
    #[inline]
    pub(crate) fn poll_shutdown(&mut self) {
        // Tests pause the cron to get time for SHUTDOWN ABORT.
        if self.core.debug.cron_paused {
            return;
        }
        if let Some(options) = self.core.lifecycle.take_scheduled() {
            self.shutdown(options);
        }
        if let Lifecycle::WaitingForReplicas { options, offset, until_ms } = self.core.lifecycle
            && (self.core.now.ms() >= until_ms || self.core.replication.all_have(offset))
            && !self.waits_for_script(options)
        {
            self.finish_shutdown(options, offset);
        }
    }

    /// Whether a shutdown must wait for the end of a busy script. If so, a script that has changed
    /// nothing is killed.
    fn waits_for_script(&mut self, options: ShutdownOptions) -> bool {
        let lacks_aof = self.core.aof.is_lost() || self.core.aof.status() == Status::WaitsForBase;
        let needs_keys = self.saves_snapshot(options) || lacks_aof && !options.nosave;
        let script = self.core.scripts.running.as_mut().filter(|_| needs_keys);
        script.map(RunningScript::kill_if_harmless).is_some()
    }

    fn finish_shutdown(&mut self, options: ShutdownOptions, offset: u64) {
        self.core.replication.log_lagging(offset, self.core.now.ms());
        if self.save_before_exit(options) {
            self.core.lifecycle = Lifecycle::Exiting(0);
            return;
        }
        log::warn!("Errors trying to shut down the server. Check the logs for more information.");
        self.cancel_shutdown();
    }

    /// Cancels the shutdown. Clients of SHUTDOWN get an error.
    pub(crate) fn cancel_shutdown(&mut self) {
        if let Some(signals) = self.signals() {
            signals.reset();
        }
        if let Lifecycle::WaitingForReplicas { .. } = self.core.lifecycle {
            self.core.lifecycle = Lifecycle::Running;
            if self.core.clients.pause_mut().end(PauseBy::Shutdown) {
                self.core.settle_expiry();
                self.resume_postponed();
            }
        }
        let waits =
            |client: &&crate::clients::Client| matches!(client.blocked, Some(Blocked::Shutdown));
        let clients = self.core.clients.in_order(None).filter(waits);
        let clients: Vec<(ClientId, usize)> =
            clients.map(|client| (client.id, client.token)).collect();
        for (id, token) in clients {
            if let Some(client) = self.core.clients.get_mut(token) {
                client.blocked = None;
            }
            let error = Error::err("Errors trying to SHUTDOWN. Check logs.");
            self.answer(Some(id), Err(error));
            self.enqueue(token);
        }
    }

    /// Saves and cleans up before the node ends (Redis: finishShutdown). Returns false if that
    /// fails and `options` does not force the end.
    pub(crate) fn save_before_exit(&mut self, options: ShutdownOptions) -> bool {
        if self.core.aof.status() == Status::WaitsForBase {
            // The rewrite cannot finish during a busy script, and SHUTDOWN NOSAVE is the only way
            // to end a script that has written.
            let ends_script = options.nosave && !self.has_whole_data();
            if !self.ends_despite("Writing initial AOF", options.force || ends_script) {
                return false;
            }
        }
        self.end_save();
        let has_whole_data = self.has_whole_data();
        let is_hurried = options.force && options.nosave;
        if !is_hurried
            && !self.with_aof(|aof, env| aof.repair(has_whole_data, env))
            && !self.ends_despite(
                "Error trying to rewrite the lost AOF",
                options.force || options.nosave,
            )
        {
            return false;
        }
        self.with_aof(Aof::cancel_rewrite);
        self.save_at_end(options) || self.ends_despite("Error trying to save the DB", options.force)
    }

    /// Reports a problem during a shutdown. Returns whether the node ends anyway.
    fn ends_despite(&self, problem: &str, is_forced: bool) -> bool {
        if is_forced {
            log::warn!("{problem}. Exit anyway.");
        } else {
            log::warn!("{problem}, can't exit.");
            self.notify_supervisor(&format!("STATUS={problem}, can't exit.\n"));
        }
        is_forced
    }

    /// Whether `options` or the save points demand a final snapshot.
    fn saves_snapshot(&self, options: ShutdownOptions) -> bool {
        // A partly loaded keyspace must not replace the file from which it is loaded.
        (options.save || !self.core.config.save.is_empty() && !options.nosave)
            && !self.core.lacks_data()
    }

    /// Saves the final snapshot, if one is demanded. Returns false if that fails.
    fn save_at_end(&mut self, options: ShutdownOptions) -> bool {
        if !self.saves_snapshot(options) {
            return true;
        }
        log::info!("Saving the final RDB snapshot before exiting.");
        let Some(stop) = self.signals().map(Signals::begin_last_save) else {
            return self.save(None);
        };
        let saved = self.save(Some(&stop));
        if !saved && stop.load(Ordering::Relaxed) {
            log::warn!("You insist... exiting now.");
            std::process::exit(1);
        }
        saved
    }
}
