//! The replica's side of a full sync: it receives a snapshot, validates it, and loads it in time
//! slices.
//!
//! A snapshot that has fully arrived is loaded even if the connection drops. The node's own files
//! change only after the load.
//!
//! A sync passes through the stages of [`SyncStage`]. A snapshot that goes to disk is written
//! completely, its header is checked, and, if there is old data to protect, the whole file is
//! validated before the load. With `repl-diskless-load`, the load starts after the header check,
//! while the rest is still arriving.

use std::io;

use base::limits::SYNC_FILE_BYTES_MAX;
use base::text::strerror;
use bytes::Bytes;
use config::ReplDisklessLoad;
use storage::keyspace::{Databases, FreeMode};
use storage::log::{LogPosition, ReplicationHistory};
use storage::rdb::reader::HEADER_BYTES;

use super::primary_link::{LinkState, PrimaryLink};
use super::receive_snapshot::{
    FileWriter, ReceiveBuffer, ReceivedSnapshot, SnapshotFrame, SnapshotFraming,
};
use super::send_snapshot::keeps_sync_files;
use super::{DataState, Replication, ReplicationAction, ReplicationEnv};
use crate::snapshot::section::{DataEvent, SnapshotSection};
use crate::snapshot::{
    LoadError, LoadOptions, LoadOutcome, SnapshotLoader, SnapshotValidator, announced_keys,
};

/// A full sync in progress, from the reply `+FULLRESYNC` to the end of the load.
pub(super) struct FullSync {
    /// Where the commands continue after the snapshot.
    position: LogPosition,
    framing: SnapshotFraming,
    step: SyncStage,
    /// Whether the step needs more bytes than have arrived.
    is_starved: bool,
    /// The length that the primary has announced, or 0.
    pub(super) total_bytes: u64,
    pub(super) received_bytes: u64,
}

#[derive(Default)]
enum SyncStage {
    #[default]
    WaitingForSnapshot,
    WritingFile(FileWriter),
    /// Checks that the start of the snapshot is usable. The old data is still in place.
    CheckingHeader(ReceivedSnapshot),
    /// Validates the rest of a snapshot file. The old data is still in place.
    Validating(Box<SnapshotValidator<ReceivedSnapshot>>),
    /// With `repl-diskless-load swapdb`, the loader fills `new_data`, and the old data stays.
    Loading {
        loader: Box<SnapshotLoader<ReceivedSnapshot>>,
        new_data: Option<Box<DataSet>>,
    },
}

/// Keys and sections that are loaded alongside the node's current ones.
struct DataSet {
    databases: Databases,
    sections: Vec<Box<dyn SnapshotSection>>,
}

impl DataSet {
    fn new_empty(env: &mut ReplicationEnv<'_>) -> DataSet {
        let databases = env.keyspace.dbs().new_alike();
        let current = env.sections.with_libraries(env.scripts);
        DataSet { databases, sections: current.map(|section| section.new_empty()).into() }
    }

    /// Swaps this data set with the one that the node is using. A second call undoes the swap.
    fn exchange(&mut self, env: &mut ReplicationEnv<'_>) {
        env.keyspace.bulk().exchange(&mut self.databases);
        let current = env.sections.with_libraries(env.scripts);
        for (section, other) in current.into_iter().zip(&mut self.sections) {
            section.exchange(&mut **other);
        }
    }
}

/// The full sync must be cancelled. The reason has already been logged.
struct Aborted;

type SyncResult<T> = Result<T, Aborted>;

/// Logs why the sync is aborted.
fn failed(message: impl std::fmt::Display) -> Aborted {
    log::warn!("{message}");
    Aborted
}

fn rewind(source: &ReceivedSnapshot) -> SyncResult<()> {
    source.rewind().map_err(|error| failed(strerror(&error)))
}

impl FullSync {
    pub(super) fn new(position: LogPosition) -> FullSync {
        FullSync {
            position,
            framing: SnapshotFraming::Header,
            step: SyncStage::WaitingForSnapshot,
            is_starved: false,
            total_bytes: 0,
            received_bytes: 0,
        }
    }

    pub(super) fn has_arrived(&self) -> bool {
        matches!(self.framing, SnapshotFraming::Complete)
    }

    /// Whether the load has begun, and can end without the connection.
    pub(super) fn loads_whole_snapshot(&self) -> bool {
        self.has_arrived() && matches!(self.step, SyncStage::Loading { .. })
    }

    /// Whether the next poll has work to do. The file's worker wakes the event loop by itself.
    pub(super) fn can_load(&self) -> bool {
        !self.is_starved
            && matches!(
                self.step,
                SyncStage::CheckingHeader(_) | SyncStage::Validating(_) | SyncStage::Loading { .. }
            )
    }

    /// The received bytes, if the snapshot is loaded directly from memory.
    fn buffer(&mut self) -> Option<&mut ReceiveBuffer> {
        let source = match &mut self.step {
            SyncStage::CheckingHeader(source) => source,
            SyncStage::Loading { loader, .. } => loader.source(),
            SyncStage::WaitingForSnapshot
            | SyncStage::WritingFile(_)
            | SyncStage::Validating(_) => {
                return None;
            }
        };
        if let ReceivedSnapshot::Memory(buffer) = source { Some(buffer) } else { None }
    }

    /// Whether to read from the socket. Reading pauses while too many bytes wait for the disk or
    /// the loader.
    fn wants_input(&mut self) -> bool {
        let waiting_bytes = match &self.step {
            SyncStage::WritingFile(file) => file.unwritten_bytes(),
            _ => self.buffer().map_or(0, |buffer| buffer.bytes as u64),
        };
        // A starved loader needs the rest of a large value, however many bytes are already
        // buffered.
        !self.has_arrived() && (self.is_starved || waiting_bytes < SYNC_FILE_BYTES_MAX)
    }

    /// Takes the bytes of the snapshot from the start of `input`.
    fn receive(&mut self, input: &mut &[u8], env: &mut ReplicationEnv<'_>) -> SyncResult<()> {
        while let Some(frame) = self.framing.next(input).map_err(failed)? {
            let piece = match frame {
                SnapshotFrame::Begin(length) => {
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
                SnapshotFrame::Data(data) => Bytes::copy_from_slice(data),
                SnapshotFrame::End => Bytes::new(),
            };

            self.received_bytes += piece.len() as u64;
            self.is_starved = false;
            match &mut self.step {
                SyncStage::WritingFile(file) => file.push(piece),
                _ => self.buffer().expect("a file is complete only after the end").push(piece),
            }
        }
        Ok(())
    }

    /// Takes the complete file from its worker, if the worker has ended.
    fn poll_file(&mut self) -> SyncResult<()> {
        self.step = match std::mem::take(&mut self.step) {
            SyncStage::WritingFile(file) if file.worker.is_done() => {
                SyncStage::CheckingHeader(file.worker.join().map_err(|error| {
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
fn choose_target(length: Option<u64>, env: &mut ReplicationEnv<'_>) -> io::Result<SyncStage> {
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
        return Ok(SyncStage::CheckingHeader(ReceivedSnapshot::Memory(ReceiveBuffer::default())));
    }
    let paths = env.snapshots.next_rdb_paths(env.config);
    FileWriter::start(paths, keeps_sync_files(env.config), env.waker).map(SyncStage::WritingFile)
}

impl Replication {
    fn arriving_sync(&mut self) -> Option<&mut FullSync> {
        match self.link_mut()? {
            PrimaryLink { state: LinkState::FullSync { sync, .. }, .. } => Some(sync),
            _ => None,
        }
    }

    /// Whether the server must read more of the snapshot from the primary's socket.
    pub fn wants_snapshot_bytes(&mut self) -> bool {
        self.arriving_sync().is_some_and(FullSync::wants_input)
    }

    /// Consumes snapshot bytes from the start of `input`, and returns how many.
    pub fn on_snapshot_bytes(&mut self, input: &[u8], env: &mut ReplicationEnv<'_>) -> usize {
        let sync = self.arriving_sync().expect("the bytes were wanted");
        let mut rest = input;
        if sync.receive(&mut rest, env).is_err() {
            self.reconnect(env);
        }
        input.len() - rest.len()
    }

    /// Runs `work` on the full sync, if there is one, and then moves the link to its next state.
    /// `work` returns whether the load has ended.
    fn with_full_sync(
        &mut self,
        env: &mut ReplicationEnv<'_>,
        work: impl FnOnce(&mut Self, &mut FullSync, &mut ReplicationEnv<'_>) -> SyncResult<bool>,
    ) {
        let is_syncing = |link: &&mut PrimaryLink| {
            matches!(link.state, LinkState::FullSync { .. } | LinkState::Loading { .. })
        };
        let Some(link) = self.link_mut().filter(is_syncing) else { return };

        // Take the state out of the link, so that `work` can borrow both it and `self`.
        let mut state = std::mem::take(&mut link.state);
        let (LinkState::FullSync { sync, .. } | LinkState::Loading { sync, .. }) = &mut state
        else {
            unreachable!()
        };

        let has_ended = work(self, sync, env);
        let link = self.link_mut().expect("a full sync does not change the role");
        match (has_ended, state) {
            (Ok(false), state) => link.state = state,
            (Ok(true), LinkState::FullSync { client, .. }) => self.begin_commands(client, env),
            (Ok(true), state) => {
                if matches!(state, LinkState::Loading { is_from_former_primary: false, .. }) {
                    link.note_synced();
                    link.down_since_ms = Some(link.heard_ms);
                }
                // Reconnect to request the commands that follow the snapshot.
                self.reconnect(env);
            }
            (Err(Aborted), state) => {
                link.state = state;
                self.reconnect(env);
            }
        }
    }

    /// Advances the full sync by one step, if one is running. `options` are those for loading a
    /// file.
    pub fn poll_full_sync(&mut self, options: LoadOptions, env: &mut ReplicationEnv<'_>) {
        self.with_full_sync(env, |replication, sync, env| {
            sync.poll_file()?;
            if !sync.can_load() {
                return Ok(false);
            }
            match sync.step {
                SyncStage::CheckingHeader(_) => {
                    replication.check_beginning(sync, options, env).map(|()| false)
                }
                SyncStage::Validating(_) => replication.validate_slice(sync, env).map(|()| false),
                _ => replication.load_slice(sync, env),
            }
        });
        if self.wants_snapshot_bytes() {
            env.actions.push(ReplicationAction::ServePrimary);
        }
    }

    /// Checks the start of the snapshot. Unless it is unreadable or refused, this starts validating
    /// the rest, or asks the server to begin the load.
    fn check_beginning(
        &mut self,
        sync: &mut FullSync,
        options: LoadOptions,
        env: &mut ReplicationEnv<'_>,
    ) -> SyncResult<()> {
        let SyncStage::CheckingHeader(source) = &mut sync.step else {
            unreachable!("the caller has checked")
        };
        rewind(source)?;
        // The number of keys that the header announces, or `None` if more bytes are needed. A
        // complete file without that number counts as huge, so that it is not refused.
        let keys = match source {
            ReceivedSnapshot::Memory(buffer) if buffer.lacks(HEADER_BYTES) => Ok(None),
            ReceivedSnapshot::Memory(buffer) => announced_keys(&mut buffer.clone(), options),
            _ => announced_keys(source, options).map(|keys| keys.or(Some(u64::MAX))),
        };
        rewind(source)?;

        let has_data = env.with_snapshots(|_, data| data.has_data());
        let needs_validation = has_data && source.file().is_some();
        match keys.map_err(|error| self.unloadable(&error, env))? {
            None => sync.is_starved = true,
            Some(keys) if self.refuses_keys(&sync.position, keys, env) => return Err(Aborted),
            Some(_) if needs_validation => {
                let validator = SnapshotValidator::open(source.detach(), options);
                let validator = validator.map_err(|error| self.unloadable(&error, env))?;
                sync.step = SyncStage::Validating(Box::new(validator));
            }
            Some(_) => env.actions.push(ReplicationAction::StopAofAndLoad),
        }
        Ok(())
    }

    /// Validates the next slice of the file. At its end, asks the server to begin the load.
    fn validate_slice(
        &mut self,
        sync: &mut FullSync,
        env: &mut ReplicationEnv<'_>,
    ) -> SyncResult<()> {
        let SyncStage::Validating(validator) = &mut sync.step else {
            unreachable!("the caller has checked")
        };
        let has_ended = validator.step(env.config, env.keyspace);
        if has_ended.map_err(|error| self.unloadable(&error, env))? {
            let source = validator.source().detach();
            rewind(&source)?;
            sync.step = SyncStage::CheckingHeader(source);
            env.actions.push(ReplicationAction::StopAofAndLoad);
        }
        Ok(())
    }

    /// The second half of [`ReplicationAction::StopAofAndLoad`]. Removes the old data, unless
    /// `repl-diskless-load` is `swapdb`.
    pub fn begin_load(&mut self, options: LoadOptions, env: &mut ReplicationEnv<'_>) {
        self.with_full_sync(env, |replication, sync, env| {
            let SyncStage::CheckingHeader(source) = std::mem::take(&mut sync.step) else {
                unreachable!("the action directly follows the check")
            };
            let bytes =
                source.file().map_or(sync.total_bytes, |file| file.bytes_now().unwrap_or(0));
            let arrives = source.file().is_none();
            let keeps_old = arrives && env.config.repl_diskless_load == ReplDisklessLoad::Swapdb;
            // Clients may read the old data during the load if it belongs to the same history.
            let serves_old = keeps_old && replication.history.id == sync.position.id;

            replication.preserve_old_history(&sync.position, env);
            if keeps_old {
                // A running snapshot cannot survive the swap, and no new one starts during the
                // load.
                env.snapshots.cancel(env.keyspace);
            } else {
                env.snapshots.cancel_save(env.keyspace);
                log::info!("MASTER <-> REPLICA sync: Flushing old data");
                replication.remove_data(env);
            }

            log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
            let loader = SnapshotLoader::open(source, LoadOptions { arrives, ..options });
            let loader = Box::new(loader.map_err(|error| replication.unloadable(&error, env))?);
            env.with_snapshots(|snapshots, mut env| {
                snapshots.begin_load(bytes, serves_old, &mut env)
            });
            env.actions.push(ReplicationAction::UpdateExpiry);

            let new_data = if keeps_old { Some(Box::new(DataSet::new_empty(env))) } else { None };
            sync.step = SyncStage::Loading { loader, new_data };
            replication.load_slice(sync, env)
        });
    }

    /// Loads for one time slice, and returns whether the load has finished.
    fn load_slice(
        &mut self,
        sync: &mut FullSync,
        env: &mut ReplicationEnv<'_>,
    ) -> SyncResult<bool> {
        let SyncStage::Loading { loader, new_data } = &mut sync.step else {
            unreachable!("the load has begun")
        };
        let kept_bytes = loader.kept_bytes();
        sync.is_starved =
            matches!(loader.source(), ReceivedSnapshot::Memory(buffer) if buffer.lacks(kept_bytes));
        if sync.is_starved {
            return Ok(false);
        }

        // With `swapdb`, the new data set is swapped in only while the loader runs.
        if let Some(data) = new_data {
            data.exchange(env);
        }
        let loaded = env.with_snapshots(|snapshots, mut env| snapshots.load(loader, &mut env));
        if let Some(data) = new_data {
            data.exchange(env);
        }

        match loaded {
            Ok(LoadOutcome::Part) => {}
            Ok(LoadOutcome::Starved) => sync.is_starved = true,
            Ok(LoadOutcome::All) => {
                self.finish_load(sync, env);
                return Ok(true);
            }
            Err(error) => {
                if let Some(message) = loader.describe(&error) {
                    log::warn!("{message}");
                }
                return Err(self.unloadable(&error, env));
            }
        }
        Ok(false)
    }

    /// Loads the rest of a fully received snapshot when this node is promoted. Blocks the event
    /// loop.
    pub(super) fn load_rest_now(&mut self, mut sync: FullSync, env: &mut ReplicationEnv<'_>) {
        loop {
            match self.load_slice(&mut sync, env) {
                Ok(false) => {}
                Ok(true) => return,
                Err(Aborted) => return self.cancel_full_sync(sync, env),
            }
        }
    }

    /// Installs the loaded data and its file, and adopts the primary's replication ID and offset.
    fn finish_load(&mut self, sync: &mut FullSync, env: &mut ReplicationEnv<'_>) {
        let SyncStage::Loading { mut loader, new_data } = std::mem::take(&mut sync.step) else {
            unreachable!("the load has begun")
        };

        let snapshot = loader.source().detach();
        let is_rdb_file = matches!(snapshot, ReceivedSnapshot::File { .. });
        let installed = snapshot.install();
        let has_new_rdb_file = is_rdb_file && installed.is_ok();
        match installed {
            Ok(replaced) => env.reclaimer.drop_later(replaced),
            Err(error) => log::warn!(
                "Failed trying to rename the temp DB in MASTER <-> REPLICA synchronization: {}",
                strerror(&error)
            ),
        }

        if let Some(DataSet { databases, sections }) = new_data.map(|data| *data) {
            log::info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
            env.keyspace.bulk().replace_all(databases);
            let current = env.sections.with_libraries(env.scripts);
            for (section, loaded) in current.into_iter().zip(sections) {
                section.replace(loaded);
            }
            log::info!("MASTER <-> REPLICA sync: Discarding old DB in background");
        }

        env.end_load();
        self.close_sessions(env, |_| true);
        self.history = ReplicationHistory { id: sync.position.id.clone(), previous: None };
        env.log.reset(sync.position.offset);
        env.sections.notify(DataEvent::LogReset(sync.position.offset));
        if let Some(cluster) = &mut env.cluster {
            cluster.shard_log().replace_entries(&loader.take_shard_entries(), env.now.ms());
        }
        env.actions.push(ReplicationAction::ForgetChanges);
        if let Some(link) = self.link_mut() {
            link.db = loader.selected_db();
        }

        log::info!("MASTER <-> REPLICA sync: Finished with success");
        self.has_own_changes = false;
        self.note_exact_copy(env);
        env.actions.push(ReplicationAction::EndFullSync { has_new_rdb_file });
    }

    /// Removes what the full sync has loaded.
    pub(super) fn cancel_full_sync(&mut self, sync: FullSync, env: &mut ReplicationEnv<'_>) {
        let has_arrived = sync.has_arrived();
        let SyncStage::Loading { loader, new_data } = sync.step else { return };
        if !has_arrived {
            let offset = loader.bytes_read();
            log::warn!("Internal error in RDB reading offset {offset} -> the link was lost");
        }

        env.end_load();
        match new_data {
            Some(data) => {
                env.keyspace.effects.bin.discard_databases(data.databases, FreeMode::Lazily);
                log::info!("MASTER <-> REPLICA sync: Discarding temporary DB in background");
            }
            None => self.remove_data(env),
        }
    }

    /// Records and logs that the snapshot cannot be loaded, which delays the next attempt.
    fn unloadable(&mut self, error: &LoadError, env: &ReplicationEnv<'_>) -> Aborted {
        let message = format!("The snapshot of the primary cannot be loaded: {error}");
        let is_unsupported = matches!(error, LoadError::Unsupported(_));
        self.note_failure(&message, is_unsupported, env.now.ms());
        failed(format_args!(
            "Failed trying to load the MASTER synchronization DB, check server logs: {error}"
        ))
    }

    /// Deletes all keys and functions of a replica. After this, only a full sync is possible.
    pub fn remove_data(&mut self, env: &mut ReplicationEnv<'_>) {
        self.close_sessions(env, |_| true);
        let free = FreeMode::lazily_if(env.config.replica_lazy_flush);
        env.with_snapshots(|_, data| data.clear(free));
        if let Some(cluster) = &mut env.cluster {
            cluster.shard_log().clear();
        }
        env.actions.push(ReplicationAction::ForgetChanges);
        self.data = DataState::Removed;
        self.history.restart();
    }
}
