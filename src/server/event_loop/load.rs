//! Loads the data at the start, from the AOF or the RDB file, and again for DEBUG RELOAD and DEBUG
//! LOADAOF. A load runs in slices, so that the loop can answer LOADING in between. The commands of
//! an AOF run like those of a client.

use std::io;

use arrayvec::ArrayVec;
use base::io::budget::Slice;
use base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use base::resp::Error;
use node::aof::commands::Commands;
use node::aof::{Aof, Load, Next, Reload, Replayed};
use node::clients::{Client, ClientId};
use node::core::value_limits::load_options;
use node::core::{Core, Lifecycle, tasks};
use node::dispatch::execute::{self, Request};
use node::dispatch::foreign;
use node::durability::Loaded;
use node::replication::Replication;
use node::snapshot::{FileSlice, LoadOptions, remove_leftovers};
use storage::keyspace::Free;

use super::EventLoop;
use super::aof::with_aof;
use super::snapshot::{save, save_error};
use super::tasks::answer;

impl EventLoop {
    /// Begins the load at the start, and loads the first slice. An append-only file is newer than
    /// the RDB file, so it comes first.
    pub(super) fn begin_load(&mut self, core: &mut Core) -> io::Result<()> {
        if core.config.appendonly && self.begin_aof_load(core, None)? {
            return Ok(());
        }
        let options = load_options(core);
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
            with_aof(core, &self.waker, Aof::create)?;
        }
        self.on_loaded(core, Loaded::Snapshot);
        Ok(())
    }

    /// Runs after the load: tells the cluster which slots have keys, connects to the primary, and
    /// begins to serve clients.
    fn on_loaded(&mut self, core: &mut Core, loaded: Loaded) {
        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.on_loaded(env);
        }
        core.redeem_voucher(loaded);
        core.update_gates();
        core.distrust_data();
        self.replicate(core, Replication::connect);
        self.process.announce_ready(core);
    }

    /// DEBUG RELOAD: saves all keys and loads them again. No client is served meanwhile.
    pub(super) fn reload(&mut self, core: &mut Core, client: Option<ClientId>, how: tasks::Reload) {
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

    /// DEBUG LOADAOF: replaces all keys and functions with the content of the append-only file.
    pub(super) fn reload_aof(&mut self, core: &mut Core, client: ClientId) {
        let failure = || Err(Error::err("Error trying to load the AOF files, check server logs."));
        if !Aof::can_load(&core.config) {
            return answer(core, Some(client), failure());
        }
        let old_position = core.replication.position(&core.log);
        self.finish_aof(core);
        core.with_snapshots(|_, data| data.clear(Free::Now));
        let begun = self.begin_aof_load(core, Some(Reload { client, old_position }));
        if !begun.inspect_err(|error| log::warn!("{error}")).unwrap_or(false) {
            // The node has only a part of its data, which must not replace the files.
            answer(core, Some(client), failure());
            core.lifecycle = Lifecycle::Exiting(1);
        }
    }

    /// Begins a load, and loads the first slice. Returns false if there are no files.
    fn begin_aof_load(&mut self, core: &mut Core, reload: Option<Reload>) -> io::Result<bool> {
        let options = load_options(core);
        let has_begun =
            with_aof(core, &self.waker, |aof, env| aof.begin_load(options, reload, env))?;
        self.poll_aof_load(core).map(|()| has_begun)
    }

    /// Continues a running load for about the time of one slice.
    #[inline]
    pub(super) fn poll_aof_load(&mut self, core: &mut Core) -> io::Result<()> {
        core.aof.take_load().map_or(Ok(()), |load| self.continue_aof_load(core, load))
    }

    #[cold]
    fn continue_aof_load(&mut self, core: &mut Core, mut load: Box<Load>) -> io::Result<()> {
        let slice = Slice::begin(LOAD_SLICE_US / 2);
        let bytes_max = core.config.loading_process_events_interval_bytes;
        loop {
            match with_aof(core, &self.waker, |_, env| load.step(env))? {
                Next::Step => {}
                Next::Replay => {
                    load.replay(bytes_max, |client, it| self.replay_all(core, client, it))?
                }
                Next::Finish => return self.on_aof_loaded(core, *load),
            }
            if slice.is_over() {
                core.aof.put_back(load, &mut core.snapshots);
                return Ok(());
            }
        }
    }

    fn replay_all(
        &mut self,
        core: &mut Core,
        client: &mut Client,
        commands: Commands<'_>,
    ) -> Replayed {
        let mut requests: ArrayVec<Request<'_>, PIPELINE_BATCH> =
            commands.iter().map(Request::unresolved).collect();
        self.resolve_requests(core, client, &mut requests);
        let mut replayed = Replayed::All;
        for (index, request) in requests.iter().enumerate() {
            let Request { entry, args, .. } = request;
            if entry.is_none() {
                match foreign::skips(core, client.db, *args) {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(found) => return Replayed::Unsupported(found),
                }
            }
            if !entry.is_some_and(|entry| entry.command.arity_fits(args.len())) {
                let fault = entry.map_or("Unknown", |_| "Wrong number of arguments for");
                let name = String::from_utf8_lossy(args.at(0));
                return Replayed::Rejected(index, format!("{fault} command '{name}'"));
            }
            // At DEBUG LOADAOF, the replicas have these changes already.
            core.log.set_applying(true);
            execute::replay(core, client, self.table, self, request);
            core.log.set_applying(false);
            match core.replication.take_failed_command() {
                None => {}
                Some(failed) if failed.is_understood => replayed = Replayed::WithFailures,
                Some(failed) => return Replayed::Rejected(index, failed.words),
            }
        }
        replayed
    }

    fn on_aof_loaded(&mut self, core: &mut Core, load: Load) -> io::Result<()> {
        let mut loaded = load.finish(&core.config);
        core.end_load();
        let Some(Reload { client, old_position }) = loaded.reload.take() else {
            core.cluster.iter_mut().for_each(|cluster| cluster.note_loaded_offset(loaded.offset));
            if let Some(position) = loaded.position.take() {
                core.continue_history(position, loaded.selected_db);
            }
            with_aof(core, &self.waker, |aof, env| aof.end_load(loaded, env))?;
            self.on_loaded(core, Loaded::Aof);
            return Ok(());
        };
        if old_position.is_some() && old_position != loaded.position {
            self.replicate(core, |it, env| {
                it.leave_history("DEBUG LOADAOF has loaded other data", env)
            });
        }
        with_aof(core, &self.waker, |aof, env| aof.end_load(loaded, env))?;
        // After a start, the loaded commands count as changes, because the RDB file may lack them.
        // Only DEBUG LOADAOF resets the count, as in Redis.
        core.keyspace.dirty = 0;
        log::info!("Append Only File loaded by DEBUG LOADAOF");
        answer(core, Some(client), Ok(()));
        Ok(())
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

fn load_again(core: &mut Core, how: tasks::Reload) -> io::Result<()> {
    if !how.noflush {
        core.with_snapshots(|_, data| data.clear(Free::Now));
    }
    // The journal does not list the keys of a file.
    for index in core.indexes.iter_mut() {
        index.restart_backfill();
    }
    let options = LoadOptions { replaces: how.merge, ..load_options(core) };
    let slice = core.with_snapshots(|snapshots, env| snapshots.reload(options, env))?;
    on_file_slice(core, slice);
    Ok(())
}
