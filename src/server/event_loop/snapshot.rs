//! Starts RDB saves, and reports the end of each snapshot to the subsystem that requested it.

use std::io;
use std::sync::atomic::AtomicBool;

use base::resp::Error;
use change_feed::{FEED, reader};
use clients::ClientId;
use engine::core::Core;
use persistence::replication::Replication;
use persistence::snapshot::{EndedSnapshot, SnapshotOutcome, SnapshotPurpose};

use super::EventLoop;
use super::tasks::{answer, reply};

/// The reply to a failed save, as in Redis. The reason is in the server log.
pub(super) fn save_error() -> Error {
    Error::Custom("ERR".into())
}

impl EventLoop {
    /// Cancels a background save or an export's snapshot at shutdown, and waits for its thread.
    pub(super) fn cancel_save(&mut self, core: &mut Core) {
        let is_saving = core.snapshots.is_saving();
        if is_saving {
            log::warn!("A background save is running. It is cancelled for the final save.");
        }
        // A lost AOF needs a final rewrite, which cannot run at the same time as an export.
        if is_saving || core.snapshots.is_exporting() {
            core.snapshots.cancel(&mut core.keyspace);
            if let Some(ended) = core.snapshots.wait(&mut core.keyspace) {
                self.on_snapshot_end(core, ended);
            }
        }
    }

    /// Runs once per iteration. Resumes the clients that a snapshot has postponed, and handles the
    /// end of a snapshot.
    #[inline]
    pub(super) fn poll_snapshot(&mut self, core: &mut Core) {
        if core.snapshots.release_clients() {
            self.resume_postponed(core);
        }
        if let Some(ended) = core.snapshots.poll(&mut core.keyspace) {
            self.on_snapshot_end(core, ended);
            self.start_wanted_save(core);
        }
    }

    /// Reports the outcome to the subsystem that the snapshot was for.
    fn on_snapshot_end(&mut self, core: &mut Core, ended: EndedSnapshot) {
        let is_complete = matches!(ended.outcome, SnapshotOutcome::Complete { .. });
        if ended.purpose.is_save()
            && core.aof.end_background_save()
            && ended.purpose.replaces_rdb_file()
            && is_complete
        {
            supersede_aof(core, ended.changes);
        }

        match ended.purpose {
            SnapshotPurpose::Base => {
                let is_serving = core.lifecycle().is_serving();
                core.with_aof(&self.waker, |aof, env| aof.on_base_ended(ended, is_serving, env));
            }
            SnapshotPurpose::Backup => {
                core.with_backup(|backup, _, reclaimer| backup.on_base_ended(ended, reclaimer))
            }
            SnapshotPurpose::ReplicaStream(..) => {
                self.replicate(core, |replication, env| replication.on_stream_end(is_complete, env))
            }
            SnapshotPurpose::Slots if core.plugins[FEED].reader.is_snapshotting() => {
                let hz = core.hz();
                let now_ms = core.now().ms();
                core.plugins[FEED].reader.on_snapshot_end(is_complete, hz, now_ms);
            }
            SnapshotPurpose::Slots => {
                core.with_migrations(|migrations, env| migrations.on_snapshot_end(is_complete, env))
            }
            SnapshotPurpose::Save | SnapshotPurpose::ReplicaFile(_) => {
                let saved = is_complete.then_some(&*ended.path);
                self.replicate(core, |replication, env| replication.on_file_end(saved, env));
            }
        }
    }

    /// Starts a pending save. A replica's SYNC takes precedence over BGSAVE SCHEDULE.
    fn start_wanted_save(&mut self, core: &mut Core) {
        if !core.snapshots.is_idle() || core.replication.lacks_data() {
            return;
        }
        self.replicate(core, Replication::start_wanted_snapshot);
        let origin = core.replication.snapshot_origin(&core.log);
        core.with_snapshots(|snapshots, env| snapshots.start_scheduled(origin, env));
    }

    /// Starts a save if a save point is due or one was requested, and records whether another
    /// subsystem is waiting to take a snapshot.
    pub(super) fn snapshot_cron(&mut self, core: &mut Core) {
        core.keyspace.mark_revealed_keys_dirty();
        let due =
            core.snapshots.due_save_point(&core.config, core.keyspace.dirty, core.now().seconds());
        if let Some(point) = due
            && !core.lacks_data()
        {
            log::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            // On failure, a later cron run tries again.
            let _ = start_save(core);
        }

        self.start_wanted_save(core);
        let is_awaited = core.replication.awaits_snapshot()
            || core.aof.awaits_snapshot()
            || core.aof.backup.awaits_snapshot()
            || core.snapshots.is_reserved(core.now().seconds());
        core.snapshots.set_awaited(is_awaited);
    }
}

/// Writes the RDB file, blocking the loop. See `persistence::snapshot::Snapshots::save`.
pub(super) fn save(core: &mut Core, stop: Option<&AtomicBool>) -> bool {
    let origin = core.replication.snapshot_origin(&core.log);
    let changes = core.keyspace.dirty;
    core.with_snapshots(|snapshots, env| snapshots.save(origin, stop, env))
        && supersede_aof(core, changes)
}

/// Makes sure that no start prefers a disabled AOF to the new RDB file. If that is impossible, the
/// save counts as failed, and the result is false.
fn supersede_aof(core: &mut Core, changes: u64) -> bool {
    let waker = core.snapshots.waker().clone();
    let marked = core.with_aof(&waker, |aof, env| aof.on_snapshot_saved(changes, env));
    let Err(error) = marked else { return true };

    log::warn!("{error}");
    core.snapshots.revoke_save(&mut core.keyspace, changes);
    false
}

/// Starts a background save. See `persistence::snapshot::Snapshots::start`.
fn start_save(core: &mut Core) -> io::Result<()> {
    let origin = core.replication.snapshot_origin(&core.log);
    core.with_snapshots(|snapshots, env| snapshots.start(SnapshotPurpose::Save, origin, env))
}

/// SAVE
pub(super) fn save_command(core: &mut Core, client: ClientId) {
    reader::make_way_for_save(core);
    let outcome = if save(core, None) { Ok(()) } else { Err(save_error()) };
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
