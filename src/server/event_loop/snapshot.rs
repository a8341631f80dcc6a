//! Connects snapshots with clients, replicas, the append-only file and the start of the node.

use std::io;
use std::sync::atomic::AtomicBool;

use base::resp::Error;
use node::aof::Aof;
use node::clients::ClientId;
use node::core::Core;
use node::core::tasks::Reload;
use node::durability::Loaded;
use node::replication::Replication;
use node::snapshot::{Ended, FileSlice, LoadOptions, Outcome, Purpose, remove_leftovers};
use storage::keyspace::Free;

use super::EventLoop;
use super::tasks::{answer, reply};

/// The reply to a failed save, as in Redis. The reason is in the server log.
fn save_error() -> Error {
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
                self.with_aof(core, |aof, env| aof.on_base_ended(ended, is_serving, env));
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
        let origin = core.snapshot_origin();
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
            let _ = core.start_snapshot(Purpose::Save);
        }
        self.start_wanted_save(core);
        let is_awaited = core.replication.awaits_snapshot()
            || core.aof.awaits_snapshot()
            || core.snapshots.is_reserved(core.now.seconds());
        core.snapshots.set_awaited(is_awaited);
    }

    /// Begins the load at the start, and loads the first slice. An append-only file is newer than
    /// the RDB file, so it comes first.
    pub(super) fn begin_load(&mut self, core: &mut Core) -> io::Result<()> {
        if core.config.appendonly && self.begin_aof_load(core, None)? {
            return Ok(());
        }
        let options = core.load_options();
        match core.with_snapshots(|snapshots, env| snapshots.open_rdb_file(options, env))? {
            true => self.poll_load(core),
            false => self.on_rdb_file_loaded(core),
        }
    }

    /// Loads a slice of the RDB file, if the node is still starting.
    pub(super) fn poll_load(&mut self, core: &mut Core) -> io::Result<()> {
        if !core.snapshots.is_loading_rdb_file() {
            return Ok(());
        }
        let slice = core.with_snapshots(|snapshots, env| snapshots.load_rdb_file(env))?;
        if on_file_slice(core, slice) { self.on_rdb_file_loaded(core) } else { Ok(()) }
    }

    /// If the append-only file is switched on, makes the loaded keys its first base.
    fn on_rdb_file_loaded(&mut self, core: &mut Core) -> io::Result<()> {
        if core.config.appendonly || core.config.startup.keeps_snapshots {
            remove_leftovers(&core.config);
        }
        if core.config.appendonly {
            self.with_aof(core, Aof::create)?;
        }
        self.on_loaded(core, Loaded::Snapshot);
        Ok(())
    }

    /// Runs after the load: tells the cluster which slots have keys, connects to the primary, and
    /// begins to serve clients.
    pub(super) fn on_loaded(&mut self, core: &mut Core, loaded: Loaded) {
        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.on_loaded(env);
        }
        core.redeem_voucher(loaded);
        core.update_gates();
        core.distrust_data();
        self.replicate(core, Replication::connect);
        self.announce_ready(core);
    }

    /// DEBUG RELOAD: saves all keys and loads them again. No client is served meanwhile.
    pub(super) fn reload(&mut self, core: &mut Core, client: Option<ClientId>, how: Reload) {
        let outcome = match how.nosave || save(core, None) {
            true => load_again(core, how).map_err(|error| {
                log::warn!("{error}");
                core.end_load();
                Error::err("Error trying to load the RDB dump, check server logs.")
            }),
            false => Err(save_error()),
        };
        if how.nosave {
            let reason = "DEBUG RELOAD NOSAVE has loaded other data";
            self.replicate(core, |it, env| it.leave_history(reason, env));
        }
        answer(core, client, outcome);
    }
}

/// Writes the RDB file while the loop waits. See [`node::snapshot::Snapshots::save`].
pub(super) fn save(core: &mut Core, stop: Option<&AtomicBool>) -> bool {
    let origin = core.snapshot_origin();
    core.with_snapshots(|snapshots, env| snapshots.save(origin, stop, env))
}

/// SAVE
pub(super) fn save_command(core: &mut Core, client: ClientId) {
    let outcome = save(core, None).then_some(()).ok_or_else(save_error);
    answer(core, Some(client), outcome);
}

/// BGSAVE
pub(super) fn bgsave_command(core: &mut Core, client: ClientId) {
    let started = core.start_snapshot(Purpose::Save);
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

/// Returns whether the load has ended.
fn on_file_slice(core: &mut Core, slice: FileSlice) -> bool {
    if let Some((position, db)) = slice.origin {
        core.continue_history(position, db);
    }
    core.cluster.iter_mut().for_each(|cluster| cluster.load_entries(&slice.shard_entries));
    slice.expired.iter().for_each(|(db, key)| core.log_expired(*db, key));
    if slice.is_last {
        core.end_load();
    }
    slice.is_last
}

fn load_again(core: &mut Core, how: Reload) -> io::Result<()> {
    if !how.noflush {
        core.with_snapshots(|_, data| data.clear(Free::Now));
    }
    // The journal does not list the keys of a file.
    for index in core.indexes.iter_mut() {
        index.restart_backfill();
    }
    let options = LoadOptions { replaces: how.merge, ..core.load_options() };
    let slice = core.with_snapshots(|snapshots, env| snapshots.reload(options, env))?;
    on_file_slice(core, slice);
    Ok(())
}
