//! Starts saves, and reports the end of a snapshot to the subject that has asked for it.

use std::io;
use std::sync::atomic::AtomicBool;

use base::resp::Error;
use node::clients::ClientId;
use node::core::Core;
use node::replication::Replication;
use node::snapshot::{Ended, Outcome, Purpose};

use super::EventLoop;
use super::aof::with_aof;
use super::tasks::{answer, reply};

/// The reply to a failed save, as in Redis. The reason is in the server log.
pub(super) fn save_error() -> Error {
    Error::Custom("ERR".into())
}

impl EventLoop {
    /// Cancels the background save or the snapshot of a migration at a shutdown, and waits for its
    /// worker.
    pub(super) fn cancel_save(&mut self, core: &mut Core) {
        let is_saving = core.snapshots.is_saving();
        if is_saving {
            log::warn!("A background save is running. It is cancelled for the final save.");
        }
        // A lost append-only file needs a last rewrite, which cannot run beside a migration.
        if is_saving || core.snapshots.purpose() == Some(Purpose::Slots) {
            core.snapshots.cancel(&mut core.keyspace);
            let ended = core.snapshots.wait(&mut core.keyspace);
            ended.into_iter().for_each(|ended| self.on_snapshot_end(core, ended));
        }
    }

    /// Runs once per turn.
    pub(super) fn poll_snapshot(&mut self, core: &mut Core) {
        if core.snapshots.release_clients() {
            self.resume_postponed(core);
        }
        if let Some(ended) = core.snapshots.poll(&mut core.keyspace) {
            self.on_snapshot_end(core, ended);
            self.start_wanted_save(core);
        }
    }

    fn on_snapshot_end(&mut self, core: &mut Core, ended: Ended) {
        let is_complete = matches!(ended.outcome, Outcome::Complete { .. });
        match ended.purpose {
            Purpose::Base => {
                let is_serving = core.lifecycle.is_serving();
                with_aof(core, &self.waker, |aof, env| aof.on_base_ended(ended, is_serving, env));
            }
            Purpose::ReplicaStream(..) => {
                self.replicate(core, |it, env| it.on_stream_end(is_complete, env))
            }
            Purpose::Slots => core.with_migrations(|it, env| it.on_snapshot_end(is_complete, env)),
            Purpose::Save | Purpose::ReplicaFile(_) => {
                let saved = is_complete.then_some(&*ended.path);
                self.replicate(core, |it, env| it.on_file_end(saved, env));
            }
        }
    }

    /// Begins a save that clients wait for: first for SYNC, then for BGSAVE SCHEDULE.
    fn start_wanted_save(&mut self, core: &mut Core) {
        if !core.snapshots.is_idle() || core.replication.lacks_data() {
            return;
        }
        self.replicate(core, Replication::start_wanted_snapshot);
        let origin = core.replication.snapshot_origin(&core.log);
        core.with_snapshots(|snapshots, env| snapshots.start_scheduled(origin, env));
    }

    pub(super) fn snapshot_cron(&mut self, core: &mut Core) {
        let due =
            core.snapshots.due_save_point(&core.config, core.keyspace.dirty, core.now.seconds());
        if let Some(point) = due
            && !core.lacks_data()
        {
            log::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            // A later cron tries again.
            let _ = start_save(core);
        }
        self.start_wanted_save(core);
        let is_awaited = core.replication.awaits_snapshot()
            || core.aof.awaits_snapshot()
            || core.snapshots.is_reserved(core.now.seconds());
        core.snapshots.set_awaited(is_awaited);
    }
}

/// Writes the RDB file while the loop waits. See [`node::snapshot::Snapshots::save`].
pub(super) fn save(core: &mut Core, stop: Option<&AtomicBool>) -> bool {
    let origin = core.replication.snapshot_origin(&core.log);
    core.with_snapshots(|snapshots, env| snapshots.save(origin, stop, env))
}

/// Starts a background save. See [`node::snapshot::Snapshots::start`].
fn start_save(core: &mut Core) -> io::Result<()> {
    let origin = core.replication.snapshot_origin(&core.log);
    core.with_snapshots(|snapshots, env| snapshots.start(Purpose::Save, origin, env))
}

/// SAVE
pub(super) fn save_command(core: &mut Core, client: ClientId) {
    let outcome = save(core, None).then_some(()).ok_or_else(save_error);
    answer(core, Some(client), outcome);
}

/// BGSAVE
pub(super) fn bgsave_command(core: &mut Core, client: ClientId) {
    let started = start_save(core);
    let outcome = started.map(|()| "Background saving started").map_err(|_| save_error());
    reply(core, Some(client), outcome);
}

/// FLUSHALL: cancels the background save and saves the empty keyspace.
pub(super) fn on_flushall(core: &mut Core) {
    core.snapshots.cancel_save(&mut core.keyspace);
    if !core.config.save.is_empty() {
        save(core, None);
    }
}
