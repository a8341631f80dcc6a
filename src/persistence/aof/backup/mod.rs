//! The backup of one node, which the BACKUP commands control. It has the format of an AOF: a
//! snapshot as its base, an incremental file with all later changes, and a manifest.
//!
//! ```text
//! Idle --START--> Pending --> Recording --SEAL--> Sealing --> Sealed --CLEANUP--> Idle
//! ```
//!
//! An error or BACKUP ABORT removes the files and leads to `Failed`, which is like `Idle`.
//!
//! Redis links the files of its live AOF into the backup. Ours has files of its own, and reads the
//! log next to the AOF. That writes each change twice, but rewrites and `appendonly` cannot affect
//! a backup, and a failed backup cannot affect the files on which acknowledged writes depend.

mod files;

use std::io::{self, ErrorKind};
use std::path::Path;

use base::io::clock::Now;
use base::io::disk::disk;
use base::io::reclaimer::Reclaimer;
use base::resp::Error;
use base::text::strerror;
use config::Config;
use storage::log::LogConsumer;

use self::files::{BackupFiles, BackupWriter};
use super::AofEnv;
use super::annotations::Annotator;
use crate::snapshot::{EndedSnapshot, SnapshotOutcome, SnapshotPurpose};

#[derive(Default)]
enum BackupState {
    #[default]
    Idle,
    /// Another snapshot may have to end first.
    Pending(BackupFiles),
    Recording(BackupFiles, Recording),
    /// The worker has all changes, and is making the files durable.
    Sealing(BackupFiles, BackupWriter),
    Sealed(BackupFiles, Now),
    Failed(String),
}

struct Recording {
    writer: BackupWriter,
    annotator: Annotator,
    stage: RecordingStage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordingStage {
    Snapshotting,
    Incrementing {
        base_crc32c: u32,
    },
    /// The changes end at the next [`Backup::poll`].
    SealRequested {
        base_crc32c: u32,
    },
}

/// The reply to BACKUP STATUS. The times are Unix times in seconds, or 0.
pub struct BackupStatus<'a> {
    pub state: &'static str,
    pub error: &'a str,
    pub start_time: u64,
    pub end_time: u64,
}

/// The current or last backup.
#[derive(Default)]
pub struct Backup {
    state: BackupState,
    started_unix_s: u64,
    /// Whether the log and the snapshot job work for a backup. After a failure, they go on until
    /// the next [`Backup::poll`].
    is_attached: bool,
}

/// Queries.
impl Backup {
    pub fn status(&self) -> BackupStatus<'_> {
        let (state, error, end_time) = match &self.state {
            BackupState::Idle => ("idle", "", 0),
            BackupState::Pending(_) => ("pending", "", 0),
            _ if self.stage() == Some(RecordingStage::Snapshotting) => ("snapshotting", "", 0),
            BackupState::Recording(..) | BackupState::Sealing(..) => ("incrementing", "", 0),
            BackupState::Sealed(_, at) => ("sealed", "", at.unix_s()),
            BackupState::Failed(error) => ("failed", error.as_str(), 0),
        };
        BackupStatus { state, error, start_time: self.started_unix_s, end_time }
    }

    /// Returns the absolute paths of the files that will not change anymore.
    pub fn complete_files(&self) -> Vec<&Path> {
        match &self.state {
            BackupState::Idle | BackupState::Pending(_) | BackupState::Failed(_) => Vec::new(),
            _ if self.stage() == Some(RecordingStage::Snapshotting) => Vec::new(),
            BackupState::Recording(files, _) | BackupState::Sealing(files, _) => vec![&files.base],
            BackupState::Sealed(files, _) => vec![&files.base, &files.incr_file, &files.manifest],
        }
    }

    fn stage(&self) -> Option<RecordingStage> {
        let BackupState::Recording(_, recording) = &self.state else { return None };
        Some(recording.stage)
    }

    /// Whether a backup has started, and is neither sealed nor failed.
    #[inline]
    pub fn is_in_progress(&self) -> bool {
        !matches!(self.state, BackupState::Idle | BackupState::Sealed(..) | BackupState::Failed(_))
    }

    pub fn awaits_snapshot(&self) -> bool {
        matches!(self.state, BackupState::Pending(_))
    }

    /// Whether [`Backup::poll`] may have something to do.
    #[inline]
    pub fn needs_poll(&self) -> bool {
        self.is_attached || self.is_in_progress()
    }

    /// Whether the next [`Backup::poll`] may begin or end the recording. The AOF must then be fed
    /// first, so that this happens at the end of the log.
    pub fn is_at_boundary(&self) -> bool {
        self.awaits_snapshot() || matches!(self.stage(), Some(RecordingStage::SealRequested { .. }))
    }

    /// The size of the recorded changes that wait in memory.
    pub(super) fn buffered_bytes(&self) -> u64 {
        let BackupState::Recording(_, recording) = &self.state else { return 0 };
        recording.writer.unwritten_bytes()
    }

    /// Returns the reply to the BACKUP SEAL that was accepted last, once it is known.
    pub fn seal_outcome(&self) -> Option<Result<(), Error>> {
        match &self.state {
            _ if self.is_sealing() => None,
            BackupState::Sealed(..) => Some(Ok(())),
            BackupState::Failed(error) => {
                Some(Err(Error::err(format_args!("Can't seal the backup: {error}"))))
            }
            _ => Some(Err(Error::err("Can't seal the backup"))),
        }
    }

    fn is_sealing(&self) -> bool {
        matches!(self.state, BackupState::Sealing(..))
            || matches!(self.stage(), Some(RecordingStage::SealRequested { .. }))
    }
}

/// The commands. They create and remove names on the disk, but never write or fsync.
impl Backup {
    pub fn start(&mut self, config: &Config, now: Now) -> Result<(), Error> {
        if self.is_in_progress() {
            return Err(Error::err("A backup is already in progress"));
        }
        if matches!(self.state, BackupState::Sealed(..)) {
            return Err(Error::err("A sealed backup exists. Use BACKUP CLEANUP first"));
        }

        let files = BackupFiles::in_empty_directory(config).map_err(directory_error)?;
        self.state = BackupState::Pending(files);
        self.started_unix_s = now.unix_s();
        Ok(())
    }

    /// Begins to seal. The caller must wait for [`Backup::seal_outcome`].
    pub fn request_seal(&mut self) -> Result<(), Error> {
        if let BackupState::Recording(_, recording) = &mut self.state
            && let RecordingStage::Incrementing { base_crc32c } = recording.stage
        {
            recording.stage = RecordingStage::SealRequested { base_crc32c };
            return Ok(());
        }
        Err(Error::err("No backup ready to seal"))
    }

    pub fn abort(&mut self, reclaimer: &Reclaimer) -> Result<(), Error> {
        if !self.is_in_progress() {
            return Err(Error::err("No backup in progress"));
        }
        if self.is_sealing() {
            return Err(Error::err("The backup is being sealed"));
        }
        self.fail("aborted by user".to_owned(), reclaimer);
        Ok(())
    }

    /// Removes the files of the last backup, even if an earlier process has made it.
    pub fn clean_up(&mut self, config: &Config, reclaimer: &Reclaimer) -> Result<(), Error> {
        if self.is_in_progress() {
            return Err(Error::err("A backup is in progress. Use BACKUP ABORT first"));
        }

        let removed = match &self.state {
            BackupState::Sealed(files, _) => files.remove(reclaimer),
            _ => BackupFiles::locate(config).and_then(|files| files.remove(reclaimer)),
        };
        if let Err(error) = removed
            && error.kind() != ErrorKind::NotFound
        {
            return Err(directory_error(error));
        }

        self.state = BackupState::Idle;
        self.started_unix_s = 0;
        Ok(())
    }
}

/// The work of the event loop.
impl Backup {
    /// Advances the backup. Call this once per turn, but not inside a script.
    pub fn poll(&mut self, env: &mut AofEnv<'_>) {
        self.detach_unless_recording(env);
        if let Err(error) = self.advance(env) {
            self.fail(strerror(&error), env.reclaimer);
        }
        self.detach_unless_recording(env);
    }

    fn advance(&mut self, env: &mut AofEnv<'_>) -> io::Result<()> {
        match &mut self.state {
            BackupState::Pending(files) if env.snapshots.is_idle() => {
                let writer = BackupWriter::start(files, env.waker)?;
                let (snapshots, snapshot_env) = env.for_snapshot();
                snapshots.start(SnapshotPurpose::Backup, None, snapshot_env)?;
                env.follow_log(LogConsumer::Backup, true);
                self.is_attached = true;

                let annotator = Annotator::new(env.stream_db);
                let recording =
                    Recording { writer, annotator, stage: RecordingStage::Snapshotting };
                self.state = BackupState::Recording(files.clone(), recording);
            }
            BackupState::Recording(_, recording) => {
                recording.writer.take_outcome().transpose()?;
                for piece in recording.annotator.collect_for_backup(env.log) {
                    recording.writer.append(piece);
                }

                if let RecordingStage::SealRequested { base_crc32c } = recording.stage
                    && let BackupState::Recording(files, recording) =
                        std::mem::take(&mut self.state)
                {
                    recording.writer.seal(base_crc32c);
                    self.state = BackupState::Sealing(files, recording.writer);
                }
            }
            BackupState::Sealing(files, writer) => {
                if let Some(outcome) = writer.take_outcome() {
                    outcome?;
                    log::info!("The backup is sealed: {}", files.manifest.display());
                    self.state = BackupState::Sealed(files.clone(), env.now);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn detach_unless_recording(&mut self, env: &mut AofEnv<'_>) {
        if self.stage().is_some() || !std::mem::take(&mut self.is_attached) {
            return;
        }

        env.follow_log(LogConsumer::Backup, false);
        if env.snapshots.purpose() == Some(SnapshotPurpose::Backup) {
            env.snapshots.cancel(env.keyspace);
        }
    }

    /// Handles the end of a snapshot with [`SnapshotPurpose::Backup`].
    pub fn on_base_ended(&mut self, base: EndedSnapshot, reclaimer: &Reclaimer) {
        if let BackupState::Recording(files, recording) = &mut self.state {
            let installed = match base.outcome {
                SnapshotOutcome::Complete { crc32c } => {
                    recording.stage = RecordingStage::Incrementing { base_crc32c: crc32c };
                    disk().rename(&base.path, &files.base)
                }
                SnapshotOutcome::Cancelled => Err(ErrorKind::Interrupted.into()),
                SnapshotOutcome::Failed(kind) => Err(kind.into()),
            };
            let Err(error) = installed else { return };
            self.fail(format!("can't write the base file: {}", strerror(&error)), reclaimer);
        }
        reclaimer.remove_file(base.path);
    }

    /// Fails a backup that still needs the data. Call this before the data changes in a way that
    /// the log does not record.
    pub fn interrupt(&mut self, reason: &str, env: &mut AofEnv<'_>) {
        if matches!(self.state, BackupState::Pending(_) | BackupState::Recording(..)) {
            self.fail(reason.to_owned(), env.reclaimer);
        }
        self.detach_unless_recording(env);
    }

    /// Applies `backup-sealed-ttl`. Call this once per second.
    pub fn tick(&mut self, config: &Config, now: Now, reclaimer: &Reclaimer) {
        let ttl_ms = u64::from(config.backup_sealed_ttl) * 1000;
        if let BackupState::Sealed(_, at) = &self.state
            && ttl_ms > 0
            && now.ms() >= at.ms() + ttl_ms
            && let Err(error) = self.clean_up(config, reclaimer)
        {
            self.fail(error.to_string(), reclaimer);
        }
    }

    fn fail(&mut self, reason: String, reclaimer: &Reclaimer) {
        log::warn!("The backup has failed: {reason}");
        if let BackupState::Pending(files)
        | BackupState::Recording(files, _)
        | BackupState::Sealing(files, _) = &self.state
            && let Err(error) = files.remove(reclaimer)
        {
            log::warn!("Can't remove the files of the backup: {}", strerror(&error));
        }
        self.state = BackupState::Failed(reason);
    }
}

fn directory_error(error: io::Error) -> Error {
    Error::err(format_args!("Can't use the backup directory: {}", strerror(&error)))
}
