//! The replica's side of a full sync: receives a snapshot, checks its beginning, and loads it in
//! slices. A snapshot that has arrived is loaded even if the connection ends. The files of the node
//! change only after the load.

use std::io;

use base::limits::SYNC_FILE_BYTES_MAX;
use base::text::strerror;
use bytes::Bytes;
use scripting::Scripts;
use storage::keyspace::{Databases, Free};
use storage::log::{History, Position};
use storage::rdb::reader::HEADER_BYTES;

use super::primary_link::{PrimaryLink, State};
use super::receive_snapshot::{Buffer, FileWriter, Frame, Framing, Received};
use super::send_snapshot::keeps_sync_files;
use super::{Action, DataState, Env, Replication};
use crate::config::ReplDisklessLoad;
use crate::module::DerivedIndexes;
use crate::snapshot::{LoadError, LoadOptions, Loaded, Loader, Survey, announced_keys};

pub(super) struct FullSync {
    /// Where the commands continue after the snapshot.
    position: Position,
    framing: Framing,
    step: Step,
    /// Whether the step needs more bytes than have arrived.
    is_starved: bool,
    /// The length that the primary has announced, or 0.
    pub(super) total_bytes: u64,
    pub(super) received_bytes: u64,
}

#[derive(Default)]
enum Step {
    #[default]
    WaitsForSnapshot,
    WritesFile(FileWriter),
    /// The old data stays until the beginning of the snapshot is known to be usable.
    Checks(Received),
    /// The old data also stays until the rest of a file is known to be usable.
    Surveys(Box<Survey<Received>>),
    /// With `repl-diskless-load swapdb`, the loader fills `new_data`, and the old data stays.
    Loads {
        loader: Box<Loader<Received>>,
        new_data: Option<Box<DataSet>>,
    },
}

/// The keys, functions and indexes that are not in the node.
struct DataSet {
    databases: Databases,
    scripts: Scripts,
    indexes: DerivedIndexes,
}

impl DataSet {
    fn exchange(&mut self, env: &mut Env<'_>) {
        env.keyspace.exchange(&mut self.databases);
        std::mem::swap(env.scripts, &mut self.scripts);
        env.indexes.exchange(&mut self.indexes);
    }
}

/// The full sync must be cancelled. The reason is in the server log.
struct Failed;

fn failed(words: impl std::fmt::Display) -> Failed {
    log::warn!("{words}");
    Failed
}

fn rewind(source: &Received) -> Result<(), Failed> {
    source.rewind().map_err(|error| failed(strerror(&error)))
}

impl FullSync {
    pub(super) fn new(position: Position) -> FullSync {
        let (framing, step) = (Framing::Header, Step::WaitsForSnapshot);
        FullSync { position, framing, step, is_starved: false, total_bytes: 0, received_bytes: 0 }
    }

    pub(super) fn has_arrived(&self) -> bool {
        matches!(self.framing, Framing::Complete)
    }

    /// Whether the load has begun, and can end without the connection.
    pub(super) fn loads_whole_snapshot(&self) -> bool {
        self.has_arrived() && matches!(self.step, Step::Loads { .. })
    }

    /// Whether the next poll has work. The worker of a file wakes the loop itself.
    pub(super) fn can_load(&self) -> bool {
        !self.is_starved
            && matches!(self.step, Step::Checks(_) | Step::Surveys(_) | Step::Loads { .. })
    }

    fn buffer(&mut self) -> Option<&mut Buffer> {
        let source = match &mut self.step {
            Step::Checks(source) => source,
            Step::Loads { loader, .. } => loader.source(),
            Step::WaitsForSnapshot | Step::WritesFile(_) | Step::Surveys(_) => return None,
        };
        if let Received::Memory(buffer) = source { Some(buffer) } else { None }
    }

    fn wants_input(&mut self) -> bool {
        let waiting_bytes = match &self.step {
            Step::WritesFile(file) => file.unwritten_bytes(),
            _ => self.buffer().map_or(0, |buffer| buffer.bytes as u64),
        };
        // A loader that needs the rest of a long value gets it, even if many bytes already wait.
        !self.has_arrived() && (self.is_starved || waiting_bytes < SYNC_FILE_BYTES_MAX)
    }

    /// Takes the bytes of the snapshot from the start of `input`.
    fn receive(&mut self, input: &mut &[u8], env: &mut Env<'_>) -> Result<(), Failed> {
        while let Some(frame) = self.framing.next(input).map_err(failed)? {
            let piece = match frame {
                Frame::Begin(length) => {
                    self.total_bytes = length.unwrap_or(0);
                    self.step = choose_target(length, env).map_err(|error| {
                        failed(format_args!(
                            "Opening the temp file needed for MASTER <-> REPLICA synchronization: \
                             {}",
                            strerror(&error)
                        ))
                    })?;
                    continue;
                }
                Frame::Data(data) => Bytes::copy_from_slice(data),
                Frame::End => Bytes::new(),
            };
            self.received_bytes += piece.len() as u64;
            self.is_starved = false;
            match &mut self.step {
                Step::WritesFile(file) => file.push(piece),
                _ => self.buffer().expect("a file is complete only after the end").push(piece),
            }
        }
        Ok(())
    }

    /// Takes the complete file from its worker, if the worker has ended.
    fn poll_file(&mut self) -> Result<(), Failed> {
        self.step = match std::mem::take(&mut self.step) {
            Step::WritesFile(file) if file.worker.is_done() => {
                Step::Checks(file.worker.join().map_err(|error| {
                    failed(format_args!(
                        "Write error or short write writing to the DB dump file needed for MASTER \
                         <-> REPLICA synchronization: {}",
                        strerror(&error)
                    ))
                })?)
            }
            step => step,
        };
        Ok(())
    }
}

/// Decides whether a snapshot goes through a file, or directly into memory.
fn choose_target(length: Option<u64>, env: &mut Env<'_>) -> io::Result<Step> {
    let into_memory = match env.config.repl_diskless_load {
        ReplDisklessLoad::Swapdb
        | ReplDisklessLoad::Flushdb
        | ReplDisklessLoad::FlushBeforeLoad => true,
        ReplDisklessLoad::OnEmptyDb => env.keyspace.total_keys() == 0,
        // An embedded node may have no files.
        ReplDisklessLoad::Disabled => !env.config.startup.keeps_snapshots,
    };
    let target = if into_memory { "parser" } else { "disk" };
    let what = length.map_or("streamed RDB from master with EOF".into(), |bytes| {
        format!("{bytes} bytes from master")
    });
    log::info!("MASTER <-> REPLICA sync: receiving {what} to {target}");
    if into_memory {
        return Ok(Step::Checks(Received::Memory(Buffer::default())));
    }
    let paths = env.snapshots.next_rdb_paths(env.config);
    FileWriter::start(paths, keeps_sync_files(env.config), env.waker).map(Step::WritesFile)
}

impl Replication {
    fn arriving_sync(&mut self) -> Option<&mut FullSync> {
        match self.link_mut()? {
            PrimaryLink { state: State::FullSync { sync, .. }, .. } => Some(sync),
            _ => None,
        }
    }

    /// Whether the server must read more of the snapshot from the primary's socket.
    pub fn wants_snapshot_bytes(&mut self) -> bool {
        self.arriving_sync().is_some_and(FullSync::wants_input)
    }

    /// Returns the number of bytes at the start of `input` that are used.
    pub fn on_snapshot_bytes(&mut self, input: &[u8], env: &mut Env<'_>) -> usize {
        let (sync, mut rest) = (self.arriving_sync().expect("the bytes were wanted"), input);
        if sync.receive(&mut rest, env).is_err() {
            self.reconnect(env);
        }
        input.len() - rest.len()
    }

    /// Runs `work` on the full sync, if there is one. `work` returns whether the load has ended.
    fn with_full_sync(
        &mut self,
        env: &mut Env<'_>,
        work: impl FnOnce(&mut Self, &mut FullSync, &mut Env<'_>) -> Result<bool, Failed>,
    ) {
        let is_syncing = |it: &&mut PrimaryLink| {
            matches!(it.state, State::FullSync { .. } | State::Loading { .. })
        };
        let Some(link) = self.link_mut().filter(is_syncing) else { return };
        let mut state = std::mem::take(&mut link.state);
        let (State::FullSync { sync, .. } | State::Loading { sync, .. }) = &mut state else {
            unreachable!()
        };
        let has_ended = work(self, sync, env);
        let link = self.link_mut().expect("a full sync does not change the role");
        match (has_ended, state) {
            (Ok(false), state) => link.state = state,
            (Ok(true), State::FullSync { client, .. }) => self.begin_commands(client, env),
            (Ok(true), state) => {
                if matches!(state, State::Loading { is_from_former_primary: false, .. }) {
                    link.note_synced();
                    link.down_since_ms = Some(link.heard_ms);
                }
                // The replica asks for the commands after the snapshot.
                self.reconnect(env);
            }
            (Err(Failed), state) => {
                link.state = state;
                self.reconnect(env);
            }
        }
    }

    /// Does one step of the full sync, if one runs. `options` are those for a file.
    pub fn poll_full_sync(&mut self, options: LoadOptions, env: &mut Env<'_>) {
        self.with_full_sync(env, |replication, sync, env| {
            sync.poll_file()?;
            match sync.step {
                _ if !sync.can_load() => Ok(false),
                Step::Checks(_) => replication.check_beginning(sync, options, env).map(|()| false),
                Step::Surveys(_) => replication.survey_slice(sync, env).map(|()| false),
                _ => replication.load_slice(sync, env),
            }
        });
        if self.wants_snapshot_bytes() {
            env.actions.push(Action::ServePrimary);
        }
    }

    /// Begins the survey, or asks the server to begin the load, unless the snapshot is unreadable
    /// or refused.
    fn check_beginning(
        &mut self,
        sync: &mut FullSync,
        options: LoadOptions,
        env: &mut Env<'_>,
    ) -> Result<(), Failed> {
        let Step::Checks(source) = &mut sync.step else { unreachable!("the caller has checked") };
        rewind(source)?;
        let keys = match source {
            Received::Memory(buffer) if buffer.lacks(HEADER_BYTES) => Ok(None),
            Received::Memory(buffer) => announced_keys(&mut buffer.clone(), options),
            _ => announced_keys(source, options).map(|keys| keys.or(Some(u64::MAX))),
        };
        rewind(source)?;
        let has_data = env.with_snapshots(|_, data| data.has_data());
        let needs_survey = has_data && source.file().is_some();
        match keys.map_err(|error| self.unloadable(&error, env))? {
            None => sync.is_starved = true,
            Some(keys) if self.refuses_keys(&sync.position, keys, env) => return Err(Failed),
            Some(_) if needs_survey => {
                let survey = Survey::open(source.detach(), options);
                sync.step =
                    Step::Surveys(Box::new(survey.map_err(|it| self.unloadable(&it, env))?));
            }
            Some(_) => env.actions.push(Action::StopAofAndLoad),
        }
        Ok(())
    }

    /// Asks the server to begin the load when the survey has ended.
    fn survey_slice(&mut self, sync: &mut FullSync, env: &mut Env<'_>) -> Result<(), Failed> {
        let Step::Surveys(survey) = &mut sync.step else { unreachable!("the caller has checked") };
        let has_ended = survey.step(env.config, env.keyspace);
        if has_ended.map_err(|error| self.unloadable(&error, env))? {
            let source = survey.source().detach();
            rewind(&source)?;
            sync.step = Step::Checks(source);
            env.actions.push(Action::StopAofAndLoad);
        }
        Ok(())
    }

    /// The second half of [`Action::StopAofAndLoad`]. Removes the old data, unless
    /// `repl-diskless-load` is `swapdb`.
    pub fn begin_load(&mut self, options: LoadOptions, env: &mut Env<'_>) {
        self.with_full_sync(env, |replication, sync, env| {
            let Step::Checks(source) = std::mem::take(&mut sync.step) else {
                unreachable!("the action directly follows the check")
            };
            let bytes = source.file().map_or(sync.total_bytes, |it| it.bytes_now().unwrap_or(0));
            let arrives = source.file().is_none();
            let keeps_old = arrives && env.config.repl_diskless_load == ReplDisklessLoad::Swapdb;
            // Clients may read the old data during the load if it belongs to the same history.
            let serves_old = keeps_old && replication.history.id == sync.position.id;
            if keeps_old {
                // No snapshot can follow its keys through the swap. None begins during the load.
                env.snapshots.cancel(env.keyspace);
            } else {
                env.snapshots.cancel_save(env.keyspace);
                log::info!("MASTER <-> REPLICA sync: Flushing old data");
                replication.remove_data(env);
            }
            log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
            let loader = Loader::open(source, LoadOptions { arrives, ..options });
            let loader = Box::new(loader.map_err(|error| replication.unloadable(&error, env))?);
            env.with_snapshots(|it, mut env| it.begin_load(bytes, serves_old, &mut env));
            env.actions.push(Action::UpdateExpiry);
            let new_data = keeps_old.then(|| {
                Box::new(DataSet {
                    databases: env.keyspace.new_databases(),
                    scripts: Scripts::new(env.scripts.version()),
                    indexes: DerivedIndexes::default(),
                })
            });
            sync.step = Step::Loads { loader, new_data };
            replication.load_slice(sync, env)
        });
    }

    /// Returns whether the load has ended.
    fn load_slice(&mut self, sync: &mut FullSync, env: &mut Env<'_>) -> Result<bool, Failed> {
        let Step::Loads { loader, new_data } = &mut sync.step else {
            unreachable!("the load has begun")
        };
        let kept_bytes = loader.kept_bytes();
        sync.is_starved = matches!(loader.source(), Received::Memory(it) if it.lacks(kept_bytes));
        if sync.is_starved {
            return Ok(false);
        }
        new_data.iter_mut().for_each(|data| data.exchange(env));
        let loaded = env.with_snapshots(|it, mut env| it.load(loader, &mut env));
        new_data.iter_mut().for_each(|data| data.exchange(env));
        match loaded {
            Ok(Loaded::Part) => {}
            Ok(Loaded::Starved) => sync.is_starved = true,
            Ok(Loaded::All) => {
                self.finish_load(sync, env);
                return Ok(true);
            }
            Err(error) => {
                if let Some(words) = loader.describe(&error) {
                    log::warn!("{words}");
                }
                return Err(self.unloadable(&error, env));
            }
        }
        Ok(false)
    }

    /// Loads the rest of a snapshot that has arrived, because this node becomes a primary. The loop
    /// does no other work meanwhile.
    pub(super) fn load_rest_now(&mut self, mut sync: FullSync, env: &mut Env<'_>) {
        loop {
            match self.load_slice(&mut sync, env) {
                Ok(false) => {}
                Ok(true) => return,
                Err(Failed) => return self.cancel_full_sync(sync, env),
            }
        }
    }

    fn finish_load(&mut self, sync: &mut FullSync, env: &mut Env<'_>) {
        let Step::Loads { mut loader, new_data } = std::mem::take(&mut sync.step) else {
            unreachable!("the load has begun")
        };
        match loader.source().detach().install() {
            Ok(replaced) => env.reclaimer.drop_later(replaced),
            Err(error) => log::warn!(
                "Failed trying to rename the temp DB in MASTER <-> REPLICA synchronization: {}",
                strerror(&error)
            ),
        }
        if let Some(DataSet { databases, scripts, indexes }) = new_data.map(|data| *data) {
            log::info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
            env.keyspace.replace_all(databases);
            env.scripts.replace_libraries(scripts);
            env.indexes.replace(indexes);
            log::info!("MASTER <-> REPLICA sync: Discarding old DB in background");
        }
        env.end_load();
        self.close_sessions(env, |_| true);
        self.history = History { id: sync.position.id.clone(), previous: None };
        env.log.reset(sync.position.offset);
        if let Some(cluster) = &mut env.cluster {
            cluster.replace_entries(&loader.take_shard_entries(), env.now.ms());
        }
        env.actions.push(Action::ForgetChanges);
        self.link_mut().into_iter().for_each(|link| link.db = loader.selected_db());
        log::info!("MASTER <-> REPLICA sync: Finished with success");
        self.has_own_changes = false;
        self.note_exact_copy(env);
    }

    /// Removes what the full sync has loaded.
    pub(super) fn cancel_full_sync(&mut self, sync: FullSync, env: &mut Env<'_>) {
        let has_arrived = sync.has_arrived();
        let Step::Loads { loader, new_data } = sync.step else { return };
        if !has_arrived {
            let offset = loader.bytes_read();
            log::warn!("Internal error in RDB reading offset {offset} -> the link was lost");
        }
        env.end_load();
        match new_data {
            Some(data) => {
                env.keyspace.discard_databases(data.databases, Free::Lazily);
                log::info!("MASTER <-> REPLICA sync: Discarding temporary DB in background");
            }
            None => self.remove_data(env),
        }
    }

    fn unloadable(&mut self, error: &LoadError, env: &Env<'_>) -> Failed {
        let words = format!("The snapshot of the primary cannot be loaded: {error}");
        let is_unsupported = matches!(error, LoadError::Unsupported(_));
        self.note_failure(&words, is_unsupported, env.now.ms());
        failed(format_args!(
            "Failed trying to load the MASTER synchronization DB, check server logs: {error}"
        ))
    }

    /// Deletes all keys and functions of a replica. After this, only a full sync is possible.
    pub fn remove_data(&mut self, env: &mut Env<'_>) {
        self.close_sessions(env, |_| true);
        let free = Free::lazily_if(env.config.replica_lazy_flush);
        env.with_snapshots(|_, data| data.clear(free));
        env.cluster.iter_mut().for_each(|cluster| cluster.clear_entries());
        env.actions.push(Action::ForgetChanges);
        self.data = DataState::Removed;
        self.history.restart();
    }
}
