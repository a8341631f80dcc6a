//! Connects the append-only file with clients and held replies, and runs the commands of a load.

use std::io;
use std::time::Duration;

use arrayvec::ArrayVec;
use base::io::budget::Slice;
use base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use base::resp::Error;
use node::aof::commands::Commands;
use node::aof::{Aof, Env, Load, Next, Reload, Replayed};
use node::clients::{Client, ClientId};
use node::core::{Core, Lifecycle};
use node::dispatch::execute::{self, Request};
use node::dispatch::foreign;
use node::durability::Loaded;
use storage::keyspace::Free;

use super::EventLoop;
use super::tasks::{answer, reply};

impl EventLoop {
    /// Calls a method of [`Aof`] that needs an [`Env`]. Such a method may change whether replies
    /// wait.
    pub(super) fn with_aof<R>(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Aof, &mut Env<'_>) -> R,
    ) -> R {
        let replication = &core.replication;
        let mut env = Env {
            history: replication.has_history(&core.log).then_some(&replication.history().id),
            stream_db: replication.stream_db(),
            config: &core.config,
            log: &mut core.log,
            keyspace: &mut core.keyspace,
            scripts: &mut core.scripts,
            indexes: &mut core.indexes,
            snapshots: &mut core.snapshots,
            cluster: core.cluster.as_deref_mut(),
            reclaimer: &core.reclaimer,
            waker: &self.waker,
            now: core.now,
            flush_sleep_us: core.debug.aof_flush_sleep_us,
        };
        let result = call(&mut core.aof, &mut env);
        core.configure_durability();
        result
    }

    /// Runs at the beginning of a turn.
    #[inline]
    pub(super) fn poll_aof(&mut self, core: &mut Core) {
        if !core.aof.needs_poll() {
            return;
        }
        let has_held_replies = core.durability.has_uncommitted_turns();
        if self.with_aof(core, |aof, env| aof.poll(has_held_replies, env)) {
            self.resume_postponed(core);
        }
        for (event, ms) in core.aof.take_latencies(core.snapshots.purpose().is_some()) {
            core.latency_event(event, ms);
        }
    }

    /// Runs at the end of a turn, before replies are sent.
    #[inline]
    pub(super) fn feed_aof(&mut self, core: &mut Core) {
        if !core.aof.is_writing() {
            return;
        }
        let has_requests = !self.ready.is_empty() || core.durability.has_releasable_clients();
        if !(has_requests && core.aof.collects(&core.log)) {
            let writers = core.durability.take_writers();
            self.with_aof(core, |aof, env| aof.feed(writers, env));
        }
    }

    pub(super) fn aof_cron(&mut self, core: &mut Core) {
        if self.cron.every(Duration::from_secs(1)) {
            core.aof.tick(&core.config, core.is_replica());
        }
        self.with_aof(core, Aof::rewrite_if_due);
    }

    /// Writes and syncs everything while the loop waits, and sends the replies that are safe then.
    pub(super) fn finish_aof(&mut self, core: &mut Core) {
        self.with_aof(core, Aof::finish);
        self.release_held(core);
    }

    /// BGREWRITEAOF
    pub(super) fn bgrewriteaof_command(&mut self, core: &mut Core, client: ClientId) {
        let outcome = match self.with_aof(core, Aof::begin_rewrite) {
            true => Ok("Background append only file rewriting started"),
            false => Err(Error::err(
                "Can't execute an AOF background rewriting. Please check the server logs for more \
                 information.",
            )),
        };
        reply(core, Some(client), outcome);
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
    pub(super) fn begin_aof_load(
        &mut self,
        core: &mut Core,
        reload: Option<Reload>,
    ) -> io::Result<bool> {
        let options = core.load_options();
        let has_begun = self.with_aof(core, |aof, env| aof.begin_load(options, reload, env))?;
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
            match self.with_aof(core, |_, env| load.step(env))? {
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
            self.with_aof(core, |aof, env| aof.end_load(loaded, env))?;
            self.on_loaded(core, Loaded::Aof);
            return Ok(());
        };
        if old_position.is_some() && old_position != loaded.position {
            self.replicate(core, |it, env| {
                it.leave_history("DEBUG LOADAOF has loaded other data", env)
            });
        }
        self.with_aof(core, |aof, env| aof.end_load(loaded, env))?;
        // After a start, the loaded commands count as changes, because the RDB file may lack them.
        // Only DEBUG LOADAOF resets the count, as in Redis.
        core.keyspace.dirty = 0;
        log::info!("Append Only File loaded by DEBUG LOADAOF");
        answer(core, Some(client), Ok(()));
        Ok(())
    }
}

/// After CONFIG SET. The reply to `aof-disable-auto-gc no` waits until the old parts are
/// removed.
pub(super) fn hold_reply_for_history(core: &mut Core, client: Option<ClientId>) {
    if core.aof.removes_history()
        && let Some(client) = client.and_then(|id| core.clients.by_id_mut(id))
    {
        core.durability.note_change(client, false);
    }
}
