//! Decides when snapshots are made: for SAVE, BGSAVE, SYNC and FLUSHALL, at save points, and at
//! shutdown. One background save runs at a time. In each turn, the loop sends some keys to the
//! thread that writes the file.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::Contents;
use super::file::{Ended, Outbox, Places, Stream, Writing};
use crate::base::alloc;
use crate::base::limits::SNAPSHOT_STEP_BYTES;
use crate::clients::ClientId;
use crate::io::budget::{Share, Slice};
use crate::io::clock;
use crate::keyspace::snapshot::{Recorder, Step};
use crate::rdb::writer::{Collector, FileOptions, Form};
use crate::resp::Error;
use crate::server::Node;

/// The interval at which the loop checks a snapshot while nothing else runs.
const LOOK: Duration = Duration::from_micros(100);

/// The running background save, and the clients that wait for it.
#[derive(Default)]
pub struct Saver {
    /// The bytes of a snapshot that is streamed to replicas.
    pub(crate) stream: Option<Stream>,
    /// Whether the thread has written the whole stream. The last bytes may still be in `stream`.
    pub(crate) stream_is_complete: bool,
    /// The snapshot that is being written.
    pub(crate) writing: Option<Writing>,
    /// Whether the next turn has work for a snapshot, so that the loop must not sleep.
    pub(crate) has_work: bool,
    /// Whether the snapshot made no progress in the last turn, because its thread is behind.
    is_stuck: bool,
    /// The time for copying keys.
    share: Share,
}

impl Saver {
    /// Whether a snapshot is being made in the background.
    pub(crate) fn is_saving(&self) -> bool {
        self.writing.is_some()
    }
}

impl Node {
    /// Returns the paths for a new RDB file.
    fn next_places(&mut self) -> Places {
        Places::of_snapshot(&self.core.config, self.core.snapshots.next_number())
    }

    /// Begins a snapshot of the current keyspace. Starts the thread that writes it.
    fn begin_snapshot(&mut self, places: Places) -> io::Result<Writing> {
        self.begin_file(places, Form::Rdb { is_base: false })
    }

    /// Begins a snapshot that becomes a base of the append-only file.
    pub(crate) fn begin_base(&mut self) -> io::Result<Writing> {
        let places = Places::of_base(&self.core.config, self.core.snapshots.next_number());
        let config = &self.core.config;
        let stamp_s = config.aof_timestamp_enabled.then(|| self.core.now.seconds());
        let form = match config.aof_use_rdb_preamble {
            true => Form::Rdb { is_base: true },
            false => Form::Commands { stamp_s },
        };
        self.begin_file(places, form)
    }

    fn begin_file(&mut self, places: Places, form: Form) -> io::Result<Writing> {
        let options = self.core.snapshot_options(form, Contents::ALL, alloc::used_memory());
        let waker = self.waker.clone();
        let (writing, outbox) = Writing::start(&self.core.config, places, options.clone(), waker)?;
        self.begin_walk(&options, outbox);
        Ok(writing)
    }

    fn begin_walk(&mut self, options: &FileOptions, outbox: Outbox) {
        assert!(self.has_whole_data(), "a snapshot must not begin inside a script");
        let mut collector = Collector::begin(&self.core.keyspace, options, outbox);
        if options.has_keys {
            let accesses = self.core.snapshot_accesses();
            self.core.keyspace.begin_snapshot(Box::new(collector), accesses);
        } else {
            collector.end();
        }
        self.saver.share = Share::default();
        self.saver.has_work = true;
    }

    /// Begins a snapshot that is streamed to replicas. Returns whether that succeeded.
    pub(crate) fn start_stream(&mut self, contents: Contents) -> bool {
        let form = Form::Rdb { is_base: false };
        let options = self.core.snapshot_options(form, contents, alloc::used_memory());
        let waker = self.waker.clone();
        let loop_waits = self.core.keyspace.snapshot_is_awaited();
        match Writing::stream(&self.core.config, options.clone(), waker, loop_waits) {
            Ok((writing, outbox, stream)) => {
                self.begin_walk(&options, outbox);
                log::info!("Background RDB transfer started by pid {}", std::process::id());
                (self.saver.writing, self.saver.stream) = (Some(writing), Some(stream));
                self.core.note_saving();
                true
            }
            Err(error) => {
                log::warn!("Can't save in background: {}", crate::config::strerror(&error));
                false
            }
        }
    }

    /// Cancels the running background save, and waits until its thread has ended.
    pub(crate) fn end_save(&mut self) {
        self.give_up_save();
        if let Some(writing) = self.saver.writing.take() {
            log::warn!("A background save is running. It is cancelled for the final save.");
            writing.wait();
            self.core.note_saving_ended(None, self.core.now.seconds());
        }
    }

    /// Cancels the snapshot that is being made in the background, if there is one.
    pub(crate) fn give_up_save(&mut self) {
        if let Some(writing) = &self.saver.writing {
            self.saver.stream = None;
            writing.give_up();
            self.core.keyspace.cancel_snapshot();
        }
    }

    /// Saves all keys. The loop does no other work until the file is complete. Returns whether that
    /// succeeded.
    pub(crate) fn save(&mut self) -> bool {
        let places = self.next_places();
        self.save_unless(places, None)
    }

    /// Saves the final snapshot at shutdown. Setting `stop` cancels the snapshot.
    pub(crate) fn save_last(&mut self, stop: &AtomicBool) -> bool {
        self.save_unless(Places::of_last_snapshot(&self.core.config), Some(stop))
    }

    fn save_unless(&mut self, places: Places, stop: Option<&AtomicBool>) -> bool {
        self.core.snapshots.saves += 1;
        if self.is_rewriting() {
            self.finish_walk();
        }
        let saved = match self.begin_snapshot(places) {
            Ok(writing) => self.finish_file(writing, stop).is_some(),
            Err(error) => {
                log::warn!("Can't save: {}", crate::config::strerror(&error));
                false
            }
        };
        if saved {
            log::info!("DB saved on disk");
        }
        self.core.note_saved(saved, clock::unix_us() / 1_000_000);
        saved
    }

    /// Sends the remaining keys of an earlier snapshot.
    fn finish_walk(&mut self) {
        while self.core.keyspace.is_walking() {
            if self.core.keyspace.snapshot_step(SNAPSHOT_STEP_BYTES) != Step::More {
                clock::sleep(LOOK);
            }
        }
    }

    /// Sends all keys to the thread and waits for the file. Returns the value of [`Ended::Saved`],
    /// if the file was saved.
    pub(crate) fn finish_file(
        &mut self,
        writing: Writing,
        stop: Option<&AtomicBool>,
    ) -> Option<u32> {
        let places = writing.places.clone();
        let mut step = Step::More;
        while step != Step::Done || !writing.has_finished() {
            if stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
                writing.give_up();
            }
            step = self.core.keyspace.snapshot_step(SNAPSHOT_STEP_BYTES);
            if step != Step::More {
                clock::sleep(LOOK);
            }
        }
        match writing.wait() {
            Ended::Saved(checksum) => Some(checksum),
            Ended::GivenUp => None,
            Ended::Failed(error) => {
                error.log(&places);
                None
            }
        }
    }

    /// SAVE
    pub(crate) fn save_for(&mut self, client: ClientId) {
        // Redis also replies only `ERR`. The reason is in the server log.
        let outcome = if self.save() { Ok(()) } else { Err(Error::Custom("ERR".into())) };
        self.answer(Some(client), outcome);
    }

    /// BGSAVE
    pub(crate) fn background_save_for(&mut self, client: ClientId) {
        let started = self.start_background_save();
        let Some(mut client) = self.core.clients.take_by_id(client) else { return };
        if started {
            client.reply.simple("Background saving started");
        } else {
            let error = Error::Custom("ERR".into());
            crate::dispatch::execute::reply_error(&mut self.core, &mut client, &error);
        }
        let token = client.token;
        self.core.clients.put_back(client);
        self.core.list_for_writing(token);
    }

    /// DEBUG STOP-SAVING
    pub(crate) fn stop_saving(&self) {
        self.saver.writing.iter().chain(self.rewriter.writing()).for_each(Writing::fail);
    }

    /// Begins a background save. Returns whether that succeeded. No other save may run.
    pub(crate) fn start_background_save(&mut self) -> bool {
        self.core.snapshots.saves += 1;
        self.core.snapshots.last_try_s = self.core.now.seconds();
        let places = self.next_places();
        match self.begin_snapshot(places) {
            Ok(writing) => {
                log::info!("Background saving started by pid {}", std::process::id());
                self.saver.writing = Some(writing);
                self.core.note_saving();
                true
            }
            Err(error) => {
                self.core.snapshots.last_ok = false;
                let words = crate::config::strerror(&error);
                log::warn!("Can't save in background: {words}");
                false
            }
        }
    }

    /// Sends some keys to the thread of the running snapshot. Runs once per turn.
    pub(crate) fn copy_keys_for_snapshot(&mut self) {
        if !self.core.keyspace.is_in_snapshot() {
            return;
        }
        let (core, saver) = (&mut *self.core, &mut self.saver);
        let lent = core.keyspace.lent_values();
        let cpu_us = clock::thread_cpu_ns() / 1000;
        let slice = Slice::begin(saver.share.next_slice_us(cpu_us).max(10));
        let mut step = core.keyspace.snapshot_step(SNAPSHOT_STEP_BYTES);
        while step == Step::More && !slice.is_over() {
            step = core.keyspace.snapshot_step(SNAPSHOT_STEP_BYTES);
        }
        saver.share.wait_from(cpu_us + slice.elapsed_us());
        saver.is_stuck = step == Step::Waits && core.keyspace.lent_values() >= lent;
        let frees_clients = core.snapshots.holds_clients && !saver.is_stuck;
        saver.has_work |= step == Step::More || frees_clients;
    }

    /// Resumes the clients that a snapshot has delayed. Also checks whether the snapshot is
    /// complete. Runs once per turn.
    pub(crate) fn look_after_saving(&mut self) {
        self.saver.has_work = false;
        let is_stuck =
            std::mem::take(&mut self.saver.is_stuck) && self.core.keyspace.is_in_snapshot();
        if !is_stuck && std::mem::take(&mut self.core.snapshots.holds_clients) {
            self.resume_postponed();
        }
        self.look_after_rewrite();
        let files = self.saver.writing.iter().chain(self.rewriter.writing());
        self.core.snapshots.copies_bytes = files.map(Writing::held_bytes).sum();
        let Some(writing) = &self.saver.writing else { return };
        if let Some(saving) = &mut self.core.snapshots.saving {
            saving.update(writing.keys_written(), writing.held_bytes());
        }
        if !writing.has_finished() {
            return;
        }
        // A thread may need some milliseconds to end after its last file operation.
        self.saver.has_work |= !writing.has_ended();
        if writing.has_ended()
            && let Some(writing) = self.saver.writing.take()
        {
            self.background_save_ended(writing);
        }
    }

    fn background_save_ended(&mut self, writing: Writing) {
        let places = writing.places.clone();
        let ended = writing.wait();
        if places.target.as_os_str().is_empty() {
            return self.stream_ended(&ended);
        }
        let ok = match ended {
            Ended::Saved(_) => {
                log::info!("DB saved on disk");
                log::info!("Background saving terminated with success");
                Some(true)
            }
            Ended::GivenUp => {
                log::warn!("Background saving was cancelled");
                None
            }
            Ended::Failed(error) => {
                // The save has failed, so stop copying keys for it.
                self.core.keyspace.cancel_snapshot();
                error.log(&places);
                log::warn!("Background saving error");
                Some(false)
            }
        };
        self.core.note_saving_ended(ok, clock::unix_us() / 1_000_000);
        let saved = (ok == Some(true)).then_some(&*places.target);
        self.replicate(|replication, env| replication.on_file_end(saved, env));
        self.start_wanted_save();
    }

    /// Call this when the thread of a streamed snapshot has ended. The stream may still contain
    /// bytes.
    fn stream_ended(&mut self, ended: &Ended) {
        self.saver.stream_is_complete = matches!(ended, Ended::Saved(_));
        if !self.saver.stream_is_complete {
            self.core.keyspace.cancel_snapshot();
            log::warn!("Background transfer error");
        }
        if self.saver.stream.is_none() || !self.saver.stream_is_complete {
            self.end_stream(false);
        }
    }

    /// Begins a save that clients wait for: first for SYNC, then for BGSAVE SCHEDULE.
    pub(crate) fn start_wanted_save(&mut self) {
        let is_busy = self.saver.writing.is_some() || self.saver.stream.is_some();
        if is_busy || self.is_rewriting() || self.core.is_loading_any() {
            return;
        }
        let core = &self.core;
        if let Some(wanted) = core.replication.wanted_snapshot(&core.config, core.now.ms()) {
            self.start_snapshot_for_replicas(wanted);
        } else if self.core.snapshots.schedule_is_due(self.core.now.seconds())
            && self.start_background_save()
        {
            self.core.snapshots.scheduled = false;
        }
    }

    /// Begins a save if a save point is reached. Runs in each cron.
    pub(crate) fn saving_cron(&mut self) {
        if self.saver.writing.is_none()
            && !self.is_rewriting()
            && let Some(point) = self.core.save_due()
        {
            log::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            self.start_background_save();
        }
        self.start_wanted_save();
        if self.cron.every(Duration::from_secs(1)) {
            self.held_cron();
            self.replicate(|replication, env| replication.sessions_cron(env));
        }
    }

    /// FLUSHALL: cancels the running background save and saves the empty keyspace.
    pub(crate) fn all_flushed(&mut self) {
        self.give_up_save();
        if !self.core.config.save.is_empty() {
            self.save();
        }
    }
}
