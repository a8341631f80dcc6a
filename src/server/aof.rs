//! Connects the append-only file with clients and held replies, and runs the commands of a load.

use std::io;
use std::time::Duration;

use arrayvec::ArrayVec;

use super::Node;
use crate::aof::commands::Commands;
use crate::aof::{Aof, Env, Load, Next, Reload, Replayed};
use crate::base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use crate::clients::{Client, ClientId};
use crate::core::Lifecycle;
use crate::dispatch::execute::{self, Request};
use crate::io::budget::Slice;
use crate::keyspace::Free;
use crate::resp::Error;

impl Node {
    /// Calls a method of [`Aof`] that needs an [`Env`]. Such a method may change whether replies
    /// wait.
    pub(crate) fn with_aof<R>(&mut self, call: impl FnOnce(&mut Aof, &mut Env<'_>) -> R) -> R {
        let core = &mut *self.core;
        let replication = &core.replication;
        let mut env = Env {
            history: replication.has_history(&core.log).then_some(&replication.history().id),
            stream_db: replication.stream_db(),
            config: &core.config,
            log: &mut core.log,
            keyspace: &mut core.keyspace,
            scripts: &mut core.scripts,
            snapshots: &mut core.snapshots,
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
    pub(crate) fn poll_aof(&mut self) {
        if !self.core.aof.needs_poll() {
            return;
        }
        let has_held_replies = self.core.durability.has_uncommitted_turns();
        if self.with_aof(|aof, env| aof.poll(has_held_replies, env)) {
            self.resume_postponed();
        }
        for (event, ms) in self.core.aof.take_latencies(self.core.snapshots.purpose().is_some()) {
            self.core.latency_event(event, ms);
        }
    }

    /// Runs at the end of a turn, before replies are sent.
    #[inline]
    pub(crate) fn feed_aof(&mut self) {
        if !self.core.aof.is_writing() {
            return;
        }
        let has_requests = !self.ready.is_empty() || self.core.durability.has_releasable_clients();
        if !(has_requests && self.core.aof.collects(&self.core.log)) {
            let writers = self.core.durability.take_writers();
            self.with_aof(|aof, env| aof.feed(writers, env));
        }
    }

    pub(crate) fn aof_cron(&mut self) {
        if self.cron.every(Duration::from_secs(1)) {
            self.core.aof.tick(&self.core.config, self.core.is_replica());
        }
        self.with_aof(Aof::rewrite_if_due);
    }

    /// Writes and syncs everything while the loop waits, and sends the replies that are safe then.
    pub(crate) fn finish_aof(&mut self) {
        self.with_aof(Aof::finish);
        self.release_held();
    }

    /// BGREWRITEAOF
    pub(crate) fn rewrite_aof_for(&mut self, client: ClientId) {
        let has_begun = self.with_aof(Aof::begin_rewrite);
        let Some(mut client) = self.core.clients.take_by_id(client) else { return };
        if has_begun {
            client.reply.simple("Background append only file rewriting started");
        } else {
            let error = Error::err(
                "Can't execute an AOF background rewriting. Please check the server logs for more \
                 information.",
            );
            execute::reply_error(&mut self.core, &mut client, &error);
        }
        let token = client.token;
        self.core.clients.put_back(client);
        self.core.clients.list_for_writing(token);
    }

    /// After CONFIG SET. The reply to `aof-disable-auto-gc no` waits until the old parts are
    /// removed.
    pub(crate) fn hold_reply_for_history(&mut self, client: Option<ClientId>) {
        if self.core.aof.removes_history()
            && let Some(client) = client.and_then(|id| self.core.clients.by_id_mut(id))
        {
            self.core.durability.note_change(client, false);
        }
    }

    /// DEBUG LOADAOF: replaces all keys and functions with the content of the append-only file.
    pub(crate) fn reload_aof(&mut self, client: ClientId) {
        let failure = || Err(Error::err("Error trying to load the AOF files, check server logs."));
        if !Aof::can_load(&self.core.config) {
            return self.answer(Some(client), failure());
        }
        let old_position = self.core.replication.position(&self.core.log);
        self.finish_aof();
        self.core.keyspace.flush(None, Free::Now);
        self.core.scripts.flush_libraries();
        let begun = self.begin_aof_load(Some(Reload { client, old_position }));
        if !begun.inspect_err(|error| log::warn!("{error}")).unwrap_or(false) {
            // The node has only a part of its data, which must not replace the files.
            self.answer(Some(client), failure());
            self.core.lifecycle = Lifecycle::Exiting(1);
        }
    }

    /// Begins a load, and loads the first slice. Returns false if there are no files.
    pub(crate) fn begin_aof_load(&mut self, reload: Option<Reload>) -> io::Result<bool> {
        let options = self.core.load_options();
        let has_begun = self.with_aof(|aof, env| aof.begin_load(options, reload, env))?;
        self.poll_aof_load().map(|()| has_begun)
    }

    /// Continues a running load for about the time of one slice.
    #[inline]
    pub(crate) fn poll_aof_load(&mut self) -> io::Result<()> {
        self.core.aof.take_load().map_or(Ok(()), |load| self.continue_aof_load(load))
    }

    #[cold]
    fn continue_aof_load(&mut self, mut load: Box<Load>) -> io::Result<()> {
        let slice = Slice::begin(LOAD_SLICE_US / 2);
        let bytes_max = self.core.config.loading_process_events_interval_bytes;
        loop {
            match self.with_aof(|_, env| load.step(env))? {
                Next::Step => {}
                Next::Replay => load.replay(bytes_max, |client, it| self.replay_all(client, it))?,
                Next::Finish => return self.on_aof_loaded(*load),
            }
            if slice.is_over() {
                self.core.aof.put_back(load, &mut self.core.snapshots);
                return Ok(());
            }
        }
    }

    fn replay_all(&mut self, client: &mut Client, commands: Commands<'_>) -> Replayed {
        let mut requests: ArrayVec<Request<'_>, PIPELINE_BATCH> =
            commands.iter().map(Request::unresolved).collect();
        self.resolve_requests(client.db, &mut requests);
        let mut replayed = Replayed::All;
        for (index, request) in requests.iter().enumerate() {
            let Request { entry, args, .. } = request;
            if !entry.is_some_and(|entry| entry.command.arity_fits(args.len())) {
                let fault = entry.map_or("Unknown", |_| "Wrong number of arguments for");
                let name = String::from_utf8_lossy(args.at(0));
                return Replayed::Rejected(index, format!("{fault} command '{name}'"));
            }
            self.replay(client, request);
            match self.core.replication.take_failed_command() {
                None => {}
                Some(failed) if failed.is_understood => replayed = Replayed::WithFailures,
                Some(failed) => return Replayed::Rejected(index, failed.words),
            }
        }
        replayed
    }

    fn on_aof_loaded(&mut self, load: Load) -> io::Result<()> {
        let mut loaded = load.finish(&self.core.config);
        self.core.end_load();
        let Some(Reload { client, old_position }) = loaded.reload.take() else {
            if let Some(position) = loaded.position.take() {
                self.core.continue_history(position, loaded.selected_db);
            }
            self.with_aof(|aof, env| aof.end_load(loaded, env))?;
            self.loaded();
            return Ok(());
        };
        if old_position.is_some() && old_position != loaded.position {
            self.replicate(|it, env| it.leave_history("DEBUG LOADAOF has loaded other data", env));
        }
        self.with_aof(|aof, env| aof.end_load(loaded, env))?;
        // After a start, the loaded commands count as changes, because the RDB file may lack them.
        // Only DEBUG LOADAOF resets the count, as in Redis.
        self.core.keyspace.dirty = 0;
        log::info!("Append Only File loaded by DEBUG LOADAOF");
        self.answer(Some(client), Ok(()));
        Ok(())
    }
}
