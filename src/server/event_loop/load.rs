//! Loads the dataset from the AOF or the RDB file, at startup and for DEBUG RELOAD and DEBUG
//! LOADAOF. Loading runs in time slices, so that the loop can reply with LOADING in between. The
//! commands in an AOF are executed like those of a client.

use std::io;

use arrayvec::ArrayVec;
use base::io::budget::TimeSlice;
use base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use base::resp::Error;
use change_feed::{lineage, standby};
use clients::{Client, ClientId};
use engine::core::value_limits::load_options;
use engine::core::{Core, Lifecycle, recovery, tasks};
use engine::dispatch::execute::{self, Request};
use engine::dispatch::foreign;
use persistence::aof::commands::AofCommands;
use persistence::aof::{Aof, AofLoad, AofLoadStep, AofReload, EditPolicy, ReplayOutcome};
use persistence::durability::LoadedFrom;
use persistence::replication::Replication;
use persistence::snapshot::section::DataEvent;
use persistence::snapshot::{FileSlice, LoadOptions, remove_leftovers};
use storage::keyspace::{Conversion, FreeMode};

use super::EventLoop;
use super::aof::interrupt_backup;
use super::snapshot::{save, save_error};
use super::tasks::answer;

impl EventLoop {
    /// Starts the initial load and runs its first slice. The AOF takes precedence, unless the RDB
    /// file is known to be newer.
    pub(super) fn begin_load(&mut self, core: &mut Core) -> io::Result<()> {
        if !core.config.build_indexes {
            log::warn!("Search indexes are not built, and queries fail ('build-indexes no').");
        }

        if let Some(cluster) = &core.cluster
            && cluster.nodes().len() == 1
            && cluster.slots().assigned() == 0
        {
            core.keyspace.conversion = Conversion::Allowed;
        }

        let opened = recovery::begin(core).and_then(|policy| self.open_files(core, policy));
        opened.or_else(|error| self.on_load_error(core, error))
    }

    fn open_files(&mut self, core: &mut Core, policy: EditPolicy) -> io::Result<()> {
        let loads_aof =
            !core.config.preload_file.is_empty() || core.aof.is_preferred(&core.config)?;
        if loads_aof && self.begin_aof_load(core, policy, None)? {
            return Ok(());
        }

        let options = load_options(core);
        if core.with_snapshots(|snapshots, env| snapshots.open_rdb_file(options, env))? {
            self.continue_rdb_load(core)
        } else {
            self.on_rdb_file_loaded(core)
        }
    }

    /// Loads a slice of the RDB file, if the node is still starting.
    pub(super) fn poll_load(&mut self, core: &mut Core) -> io::Result<()> {
        if !core.snapshots.is_loading_rdb_file() {
            return Ok(());
        }
        self.continue_rdb_load(core).or_else(|error| self.on_load_error(core, error))
    }

    fn continue_rdb_load(&mut self, core: &mut Core) -> io::Result<()> {
        let slice = core.with_snapshots(|snapshots, env| snapshots.load_rdb_file(env))?;
        if on_file_slice(core, slice) { self.on_rdb_file_loaded(core) } else { Ok(()) }
    }

    /// Returns the error unless the node can go on without its files.
    #[cold]
    fn on_load_error(&mut self, core: &mut Core, error: io::Error) -> io::Result<()> {
        recovery::on_load_error(core, error)?;
        self.poll_recovery(core);
        Ok(())
    }

    /// Advances the recovery from corrupt or edited files.
    pub(super) fn poll_recovery(&mut self, core: &mut Core) {
        if recovery::poll(core) {
            core.end_load();
            self.replicate(core, Replication::remove_data);
            self.on_loaded(core, LoadedFrom::Snapshot);
        }
    }

    /// Finishes loading from RDB. If AOF is enabled, the loaded dataset becomes its first base
    /// file.
    fn on_rdb_file_loaded(&mut self, core: &mut Core) -> io::Result<()> {
        if !recovery::accept_loaded_data(core)? {
            return Ok(());
        }

        if core.config.appendonly || core.config.startup.keeps_snapshots {
            remove_leftovers(&core.config);
        }
        if end_conversion(core) && !save(core, None) {
            return Err(io::Error::other(
                "Can't save the RDB file in the format of a cluster node",
            ));
        }
        if core.config.appendonly {
            core.with_aof(&self.waker, Aof::create)?;
        }
        self.on_loaded(core, LoadedFrom::Snapshot);
        Ok(())
    }

    /// Runs after loading: tells the cluster which slots have keys, connects to the primary, and
    /// starts serving clients.
    fn on_loaded(&mut self, core: &mut Core, loaded: LoadedFrom) {
        if core.replication.has_history(&core.log) {
            core.note_data_event(DataEvent::LogReset(core.log.end()));
        } else {
            core.note_data_event(DataEvent::Diverged);
        }

        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.on_loaded(env);
        }
        core.restore_durability_marker(loaded);
        core.update_gates();
        core.mark_loaded_data_uncommitted();
        lineage::take_over(core);
        standby::on_loaded(core);
        self.replicate(core, Replication::connect);
        self.process.announce_ready(core);
    }

    /// DEBUG RELOAD: saves the dataset and loads it again. No client is served in the meantime.
    pub(super) fn reload(&mut self, core: &mut Core, client: Option<ClientId>, how: tasks::Reload) {
        interrupt_backup(core, &self.waker, "the data was reloaded");
        let outcome = if how.nosave || save(core, None) {
            load_again(core, how).map_err(|error| {
                log::warn!("{error}");
                core.end_load();
                core.note_data_event(DataEvent::Diverged);
                Error::err("Error trying to load the RDB dump, check server logs.")
            })
        } else {
            Err(save_error())
        };

        if how.nosave {
            let reason = "DEBUG RELOAD NOSAVE has loaded other data";
            self.replicate(core, |replication, env| replication.leave_history(reason, env));
        }
        lineage::take_over(core);
        answer(core, client, outcome);
    }

    /// DEBUG LOADAOF: replaces all keys and functions with the contents of the AOF.
    pub(super) fn reload_aof(&mut self, core: &mut Core, client: ClientId) {
        let failure = || Err(Error::err("Error trying to load the AOF files, check server logs."));
        if !Aof::can_load(&core.config) {
            answer(core, Some(client), failure());
            return;
        }

        interrupt_backup(core, &self.waker, "the data was reloaded");
        let old_position = core.replication.position(&core.log);
        self.finish_aof(core);
        core.with_snapshots(|_, data| data.clear(FreeMode::Now));

        // The command itself declares that the files are to be loaded as they are.
        let reload = Some(AofReload { client, old_position });
        let begun = self.begin_aof_load(core, EditPolicy::Accept, reload);
        if !begun.inspect_err(|error| log::warn!("{error}")).unwrap_or(false) {
            // The node now has only part of its data, which must not overwrite the files.
            answer(core, Some(client), failure());
            core.set_lifecycle(Lifecycle::Exiting(1));
        }
    }

    /// Begins a load, and loads the first slice. Returns false if there are no files.
    fn begin_aof_load(
        &mut self,
        core: &mut Core,
        policy: EditPolicy,
        reload: Option<AofReload>,
    ) -> io::Result<bool> {
        let options = load_options(core);
        let has_begun =
            core.with_aof(&self.waker, |aof, env| aof.begin_load(options, policy, reload, env))?;
        self.poll_aof_load(core).map(|()| has_begun)
    }

    /// Continues a running load for about the time of one slice.
    #[inline]
    pub(super) fn poll_aof_load(&mut self, core: &mut Core) -> io::Result<()> {
        let Some(load) = core.aof.take_load() else { return Ok(()) };
        self.continue_aof_load(core, load).or_else(|error| self.on_load_error(core, error))
    }

    #[cold]
    fn continue_aof_load(&mut self, core: &mut Core, mut load: Box<AofLoad>) -> io::Result<()> {
        let slice = TimeSlice::begin(LOAD_SLICE_US / 2);
        let bytes_max = core.config.loading_process_events_interval_bytes;
        loop {
            match core.with_aof(&self.waker, |_, env| load.step(env))? {
                AofLoadStep::Step => {}
                AofLoadStep::Replay => load.replay(bytes_max, |client, commands| {
                    self.replay_all(core, client, commands)
                })?,
                AofLoadStep::Finish => return self.on_aof_loaded(core, *load),
            }
            if slice.is_over() {
                core.aof.put_back(load, &mut core.snapshots);
                return Ok(());
            }
        }
    }

    /// Executes a batch of commands from the AOF as `client`. Stops at the first command that makes
    /// the file unusable.
    fn replay_all(
        &mut self,
        core: &mut Core,
        client: &mut Client,
        commands: AofCommands<'_>,
    ) -> ReplayOutcome {
        let mut requests: ArrayVec<Request<'_>, PIPELINE_BATCH> =
            commands.iter().map(Request::unresolved).collect();
        self.resolve_requests(core, client, &mut requests);
        for request in &mut requests {
            request.resolve_logged(core, self.table);
        }

        let mut replayed = ReplayOutcome::All;
        for (index, request) in requests.iter().enumerate() {
            let Request { entry, args, .. } = request;

            // An unknown command may belong to a feature of another server, and may be skippable.
            if entry.is_none() {
                match foreign::skips(core, client.db, *args) {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(found) => return ReplayOutcome::Unsupported(found),
                }
            }
            if !entry.is_some_and(|entry| entry.command.arity_fits(args.len())) {
                let fault = entry.map_or("Unknown", |_| "Wrong number of arguments for");
                let name = String::from_utf8_lossy(args.at(0));
                return ReplayOutcome::Rejected(index, format!("{fault} command '{name}'"));
            }

            // During DEBUG LOADAOF, the replicas already have these changes.
            core.log.set_applying(true);
            execute::replay(core, client, self.table, self, request);
            core.log.set_applying(false);
            match core.replication.take_failed_command() {
                None => {}
                Some(failed) if failed.is_understood => replayed = ReplayOutcome::WithFailures,
                Some(failed) => return ReplayOutcome::Rejected(index, failed.words),
            }
        }
        replayed
    }

    /// Finishes an AOF load. At startup, the node then begins to serve. After DEBUG LOADAOF, the
    /// client gets its reply.
    fn on_aof_loaded(&mut self, core: &mut Core, load: AofLoad) -> io::Result<()> {
        let mut loaded = load.finish(&core.config);
        core.end_load();
        let Some(AofReload { client, old_position }) = loaded.reload.take() else {
            if !recovery::accept_loaded_data(core)? {
                return Ok(());
            }

            let needs_conversion = end_conversion(core);
            if !core.config.preload_file.is_empty() {
                core.with_aof(&self.waker, |_, env| loaded.adopt_preloaded(env))?;
                core.aof.on_preloaded(&core.config);
                save_preloaded(core)?;
            } else if needs_conversion {
                core.with_aof(&self.waker, |_, env| loaded.rewrite(env))?;
            }
            if let Some(cluster) = &mut core.cluster {
                cluster.shard_log().note_loaded_offset(loaded.offset);
            }
            if let Some(position) = loaded.position.take() {
                core.continue_history(position, loaded.selected_db);
                core.note_data_event(DataEvent::Quiet(loaded.quiet_from..loaded.offset));
            }
            core.with_aof(&self.waker, |aof, env| aof.end_load(loaded, env))?;
            self.on_loaded(core, LoadedFrom::Aof);
            return Ok(());
        };

        if old_position.is_some() && old_position != loaded.position {
            self.replicate(core, |replication, env| {
                replication.leave_history("DEBUG LOADAOF has loaded other data", env)
            });
        }
        core.with_aof(&self.waker, |aof, env| aof.end_load(loaded, env))?;
        lineage::take_over(core);

        // At startup, the loaded commands count as unsaved changes, because the RDB file may lack
        // them. As in Redis, only DEBUG LOADAOF resets the counter.
        core.keyspace.dirty = 0;
        log::info!("Append Only File loaded by DEBUG LOADAOF");
        answer(core, Some(client), Ok(()));
        Ok(())
    }
}

/// Replaces the RDB file if the node relies on it, so that a crash cannot undo the restore.
fn save_preloaded(core: &mut Core) -> io::Result<()> {
    if !core.config.appendonly && !core.config.save.is_empty() && !save(core, None) {
        return Err(io::Error::other("Can't save the data of preload-file"));
    }
    log::warn!(
        "The data is loaded from preload-file. Remove this directive, or the next start will \
         discard all later writes."
    );
    Ok(())
}

/// Call this after the load at startup. Returns whether the loaded files must be rewritten.
fn end_conversion(core: &mut Core) -> bool {
    let conversion = std::mem::replace(&mut core.keyspace.conversion, Conversion::Forbidden);
    if conversion == Conversion::Needed {
        log::info!("Converting the data files of a standalone server for cluster mode");
    }
    conversion == Conversion::Needed
}

/// Applies the side effects of one slice of an RDB load. Returns whether the load is complete.
fn on_file_slice(core: &mut Core, slice: FileSlice) -> bool {
    if let Some((position, db)) = slice.origin {
        core.continue_history(position, db);
    }
    if let Some(cluster) = &mut core.cluster {
        cluster.shard_log().load_entries(&slice.shard_entries);
    }
    for (db, key) in &slice.expired {
        core.log_expired(*db, key);
    }
    if slice.is_last {
        core.end_load();
    }
    slice.is_last
}

/// Loads the whole RDB file synchronously, for DEBUG RELOAD.
fn load_again(core: &mut Core, how: tasks::Reload) -> io::Result<()> {
    if !how.noflush {
        core.with_snapshots(|_, data| data.clear(FreeMode::Now));
    }
    // Keys loaded from a file do not appear in the change journal, so indexes must backfill them.
    core.restart_backfills();
    let options = LoadOptions { replaces: how.merge, ..load_options(core) };
    let slice = core.with_snapshots(|snapshots, env| snapshots.reload(options, env))?;
    on_file_slice(core, slice);
    Ok(())
}
