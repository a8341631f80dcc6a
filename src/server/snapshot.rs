//! Connects snapshots with clients, replicas, the append-only file and the start of the node.

use std::io;
use std::sync::atomic::AtomicBool;

use super::Node;
use crate::aof::Aof;
use crate::clients::ClientId;
use crate::cluster::Env;
use crate::core::tasks::Reload;
use crate::dispatch::execute::reply_error;
use crate::keyspace::Free;
use crate::replication::Replication;
use crate::resp::Error;
use crate::snapshot::{Ended, FileSlice, LoadOptions, Outcome, Purpose, remove_leftovers};

/// The reply to a failed save, as in Redis. The reason is in the server log.
fn save_error() -> Error {
    Error::Custom("ERR".into())
}

// ---- writing

impl Node {
    /// Writes the RDB file while the loop waits. See [`crate::snapshot::Snapshots::save`].
    pub(crate) fn save(&mut self, stop: Option<&AtomicBool>) -> bool {
        let origin = self.core.snapshot_origin();
        self.core.with_snapshots(|snapshots, env| snapshots.save(origin, stop, env))
    }

    /// SAVE
    pub(crate) fn save_for(&mut self, client: ClientId) {
        let outcome = self.save(None).then_some(()).ok_or_else(save_error);
        self.answer(Some(client), outcome);
    }

    /// BGSAVE
    pub(crate) fn background_save_for(&mut self, client: ClientId) {
        let started = self.core.start_snapshot(Purpose::Save);
        let Some(mut client) = self.core.clients.take_by_id(client) else { return };
        match started {
            Ok(()) => client.reply.simple("Background saving started"),
            Err(_) => reply_error(&mut self.core, &mut client, &save_error()),
        }
        let token = client.token;
        self.core.clients.put_back(client);
        self.core.clients.list_for_writing(token);
    }

    /// FLUSHALL: cancels the background save and saves the empty keyspace.
    pub(crate) fn all_flushed(&mut self) {
        self.core.snapshots.cancel_save(&mut self.core.keyspace);
        if !self.core.config.save.is_empty() {
            self.save(None);
        }
    }

    /// Cancels the background save at a shutdown, and waits for its worker.
    pub(crate) fn end_save(&mut self) {
        if self.core.snapshots.is_saving() {
            log::warn!("A background save is running. It is cancelled for the final save.");
            self.core.snapshots.cancel(&mut self.core.keyspace);
            let ended = self.core.snapshots.wait(&mut self.core.keyspace);
            ended.into_iter().for_each(|ended| self.on_snapshot_end(ended));
        }
    }

    /// Runs once per turn.
    pub(crate) fn poll_snapshot(&mut self) {
        if self.core.snapshots.release_clients() {
            self.resume_postponed();
        }
        if let Some(ended) = self.core.snapshots.poll(&mut self.core.keyspace) {
            self.on_snapshot_end(ended);
            self.start_wanted_save();
        }
    }

    pub(crate) fn on_snapshot_end(&mut self, ended: Ended) {
        let is_complete = matches!(ended.outcome, Outcome::Complete { .. });
        match ended.purpose {
            Purpose::Base => {
                let is_serving = self.core.lifecycle.is_serving();
                self.with_aof(|aof, env| aof.on_base_ended(ended, is_serving, env));
            }
            Purpose::ReplicaStream(_) => {
                self.replicate(|it, env| it.on_stream_end(is_complete, env))
            }
            Purpose::Save | Purpose::ReplicaFile => {
                let saved = is_complete.then_some(&*ended.path);
                self.replicate(|it, env| it.on_file_end(saved, env));
            }
        }
    }

    /// Begins a save that clients wait for: first for SYNC, then for BGSAVE SCHEDULE.
    pub(crate) fn start_wanted_save(&mut self) {
        if self.core.snapshots.purpose().is_some() || self.core.is_loading_any() {
            return;
        }
        self.replicate(Replication::start_wanted_snapshot);
        let origin = self.core.snapshot_origin();
        self.core.with_snapshots(|snapshots, env| snapshots.start_scheduled(origin, env));
    }

    pub(crate) fn snapshot_cron(&mut self) {
        let core = &mut *self.core;
        let due =
            core.snapshots.due_save_point(&core.config, core.keyspace.dirty, core.now.seconds());
        if let Some(point) = due.filter(|_| !core.is_loading_any() && !core.lacks_data()) {
            log::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            // A later cron tries again.
            let _ = core.start_snapshot(Purpose::Save);
        }
        self.start_wanted_save();
    }
}

// ---- loading

impl Node {
    /// Begins the load at the start, and loads the first slice. An append-only file is newer than
    /// the RDB file, so it comes first.
    pub(crate) fn begin_load(&mut self) -> io::Result<()> {
        if self.core.config.appendonly && self.begin_aof_load(None)? {
            return Ok(());
        }
        let options = self.core.load_options();
        match self.core.with_snapshots(|snapshots, env| snapshots.open_rdb_file(options, env))? {
            true => self.poll_load(),
            false => self.on_rdb_file_loaded(),
        }
    }

    /// Loads a slice of the RDB file, if the node is still starting.
    pub(crate) fn poll_load(&mut self) -> io::Result<()> {
        if !self.core.snapshots.is_loading_rdb_file() {
            return Ok(());
        }
        let slice = self.core.with_snapshots(|snapshots, env| snapshots.load_rdb_file(env))?;
        if self.on_file_slice(slice) { self.on_rdb_file_loaded() } else { Ok(()) }
    }

    /// Returns whether the load has ended.
    fn on_file_slice(&mut self, slice: FileSlice) -> bool {
        slice
            .origin
            .into_iter()
            .for_each(|(position, db)| self.core.continue_history(position, db));
        slice.expired.iter().for_each(|(db, key)| self.core.log_expired(*db, key));
        if slice.is_last {
            self.core.end_load();
        }
        slice.is_last
    }

    /// If the append-only file is switched on, makes the loaded keys its first base.
    fn on_rdb_file_loaded(&mut self) -> io::Result<()> {
        if self.core.config.appendonly || self.core.config.startup.keeps_snapshots {
            remove_leftovers(&self.core.config);
        }
        if self.core.config.appendonly {
            self.with_aof(Aof::create)?;
        }
        self.loaded();
        Ok(())
    }

    /// Runs after the load: tells the cluster which slots have keys, connects to the primary, and
    /// begins to serve clients.
    pub(crate) fn loaded(&mut self) {
        let copied = self.core.copied();
        let env = Env { now_ms: self.core.now.ms(), keys: &self.core.keyspace, copied };
        if let Some(cluster) = &mut self.core.cluster {
            cluster.account_for_keys(true, env);
            let loaded = self.core.replication.history().previous.as_ref();
            cluster.note_loaded(loaded.map_or(0, |&(_, offset)| offset));
        }
        self.replicate(Replication::connect);
        self.announce_ready();
    }

    /// DEBUG RELOAD: saves all keys and loads them again. No client is served meanwhile.
    pub(crate) fn reload(&mut self, client: Option<ClientId>, how: Reload) {
        let outcome = match how.nosave || self.save(None) {
            true => self.load_again(how).map_err(|error| {
                log::warn!("{error}");
                self.core.end_load();
                Error::err("Error trying to load the RDB dump, check server logs.")
            }),
            false => Err(save_error()),
        };
        if how.nosave {
            let reason = "DEBUG RELOAD NOSAVE has loaded other data";
            self.replicate(|it, env| it.leave_history(reason, env));
        }
        self.answer(client, outcome);
    }

    fn load_again(&mut self, how: Reload) -> io::Result<()> {
        if !how.noflush {
            self.core.keyspace.flush(None, Free::Now);
            self.core.scripts.flush_libraries();
        }
        let options = LoadOptions { replaces: how.merge, ..self.core.load_options() };
        let slice = self.core.with_snapshots(|snapshots, env| snapshots.reload(options, env))?;
        self.on_file_slice(slice);
        Ok(())
    }
}
