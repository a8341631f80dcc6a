//! Loads the AOF, one part after another, in time slices. Between slices, clients get the error
//! `LOADING`.
//!
//! Commands run as if a client had sent them, but without the usual checks (`dispatch/gates.rs`).
//! If a part is missing, corrupt or not understood, the load fails without modifying any file, and
//! `core/recovery.rs` decides whether the node exits. The exception is a corrupt tail of the last
//! incremental file, which a power loss can cause. That tail is moved to a `.lost` file.
//!
//! The *parts* are the base file and the incremental files. They are first checked against their
//! checksums (`verify.rs`), and then each passes through the stages of [`PartStage`]. The caller
//! drives the load with [`AofLoad::step`], and runs the commands when asked to. Along the way, the
//! load follows the replication ID and offset in the `#REPL:` annotations, so that a partial sync
//! is possible after the restart.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Take};
use std::path::Path;

use base::integrity::corrupt_file;
use base::io::budget::TimeSlice;
use base::io::clock::Stopwatch;
use base::io::descriptors::shell_word;
use base::io::disk::space::is_full;
use base::io::disk::{File, OpenMode, disk, lost};
use base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use base::text::strerror;
use clients::client::{ClientFlags, ClientKind};
use clients::{Client, ClientId};
use config::Config;
use storage::log::LogPosition;
use storage::rdb::UnsupportedData;

use super::checksum::Checksum;
use super::commands::{AofCommands, AofFormatError, CommandReader, ReadError};
use super::files::{AofFiles, AofSource, PartFile};
use super::verify::{Verdict, Verifier, is_in_lost_block, is_unfinished_write};
use super::{AofEnv, HEAD_BYTES, annotations, begins_with_snapshot, synced_length};
use crate::set_aside::{self, SetAsideReason};
use crate::snapshot::section::may_change_keys;
use crate::snapshot::{
    LoadError, LoadOptions, LoadOutcome, SnapshotLoader, is_intact_file, remove_leftovers,
};

/// The advice for files that contradict their checksums.
const MISMATCH_REMEDY: &str = "If you have edited the AOF on purpose, or accept it as it is, start \
                               once with --force-local-data. Otherwise restore it from a backup";

/// How a load treats bytes that the checksums do not confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditPolicy {
    /// A wrong checksum fails the load.
    Refuse,
    /// In addition, a last write without its checksum is cut off. A member of a quorum has not
    /// acknowledged such a write, but could win an election with it. If only a crash explains the
    /// write, the files keep their history, and the member can still prove that it is complete.
    RefuseUnsealed,
    /// The files are loaded as they are, and get new checksums.
    Accept,
    /// The files are loaded as they are, but no tail is cut off.
    Inspect,
}

/// A tail of the last part with data that is not loaded.
#[derive(Clone, Copy)]
struct Cut {
    at: u64,
    /// Whether the tail may only be dropped if there is room for a copy.
    needs_copy: bool,
    /// The setting that allows the cut.
    directive: &'static str,
}

/// A running load.
pub struct AofLoad {
    files: AofFiles,
    parts: Vec<PartFile>,
    policy: EditPolicy,
    /// Runs before the first part is loaded, and again after the last one if that was truncated.
    verifier: Option<Box<Verifier>>,
    /// The tail that the checksums have ruled out, until it is cut off.
    cut: Option<Cut>,
    /// Whether the files contradict their checksums.
    is_edited: bool,
    /// The index of the current part.
    index: usize,
    stage: PartStage,
    /// The client that runs the commands.
    client: Client,
    /// The position that the loaded commands have reached.
    position: Option<LogPosition>,
    /// The offset of the last position, which stays known when a history ends.
    offset: u64,
    /// The offset after which no command has changed keys.
    quiet_from: Option<u64>,
    /// Whether a command has failed or a corrupt tail was truncated, in which case `position` may
    /// include commands that had no effect.
    lacks_commands: bool,
    checksum: Checksum,
    /// The database that is selected at the end of the last part with data.
    selected_db: usize,
    options: LoadOptions,
    reload: Option<AofReload>,
    watch: Stopwatch,
}

/// The request of DEBUG LOADAOF.
pub struct AofReload {
    /// The client that waits for its reply.
    pub client: ClientId,
    /// The position of the data that the load replaces.
    pub old_position: Option<LogPosition>,
}

/// The progress in the current part.
enum PartStage {
    Unopened,
    /// The part begins with a snapshot. Commands may follow.
    Snapshot(Box<SnapshotLoader<File>>),
    Commands(CommandReader<Take<File>>),
    /// The commands have run up to a format error.
    Corrupt(Corruption),
    Loaded,
}

/// A format error among the commands of a part.
#[derive(Clone, Copy)]
struct Corruption {
    problem: AofFormatError,
    at: u64,
    /// The end of the last complete command or transaction.
    valid_bytes: u64,
    /// Whether the error is in a disk block that a power loss has left zeroed.
    is_in_lost_block: bool,
    /// Whether something that looks like a command follows the error.
    has_later_command: bool,
}

/// What the caller must do after [`AofLoad::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofLoadStep {
    /// Another step.
    Step,
    /// A call of [`AofLoad::replay`], and then another step.
    Replay,
    /// A call of [`AofLoad::finish`].
    Finish,
}

/// The result of running a batch of commands.
pub enum ReplayOutcome {
    /// Each command has succeeded.
    All,
    /// Every command was understood, but one of them failed because of the data.
    WithFailures,
    /// The command with this index in the batch is not understood, for this reason.
    Rejected(usize, String),
    /// A command changes this data, which must not be skipped.
    Unsupported(UnsupportedData),
}

/// What a complete load has found.
pub struct LoadedFiles {
    pub(super) files: AofFiles,
    pub(super) checksum: Checksum,
    /// Whether the files end with a position or a checksum that no longer applies.
    pub(super) needs_seal: bool,
    /// The position of the data, if the files are exactly as the node has written them.
    pub position: Option<LogPosition>,
    /// The offset that the data has reached, even if `position` is not certain enough to continue.
    pub offset: u64,
    /// No command between this offset and `offset` has changed keys.
    pub quiet_from: u64,
    /// The database that is selected at `position`.
    pub selected_db: usize,
    /// `None` at startup.
    pub reload: Option<AofReload>,
}

impl LoadedFiles {
    /// Makes the data of `preload-file` the node's own: sets its old files aside, and replaces its
    /// AOF if that is enabled. The data continues no replication history.
    pub fn adopt_preloaded(&mut self, env: &mut AofEnv<'_>) -> io::Result<()> {
        let config = env.config;
        let old_files = set_aside::data_files(config);
        let reason = SetAsideReason::PossibleLoss;
        set_aside::keep_files(&old_files, reason, config, env.reclaimer);

        self.position = None;
        self.offset = 0;
        // The old manifest may be corrupt, which is a common reason for a restore.
        self.files = AofFiles::open(config).unwrap_or_else(|_| AofFiles::unread(config));
        if config.appendonly { self.rewrite(env) } else { Ok(()) }
    }

    /// Atomically replaces all parts with a base of the loaded data, blocking the event loop.
    pub fn rewrite(&mut self, env: &mut AofEnv<'_>) -> io::Result<()> {
        self.files.make_directory()?;
        self.files.finish_upgrade()?;
        self.files.forget_checksums();
        self.checksum = super::write_only_base(&mut self.files, env)?;
        if !env.config.aof_disable_auto_gc {
            self.files.remove_history();
        }

        self.position = None;
        self.needs_seal = false;
        Ok(())
    }
}

impl AofLoad {
    /// Fails if a part is missing.
    pub(super) fn begin(
        files: AofFiles,
        options: LoadOptions,
        policy: EditPolicy,
        reload: Option<AofReload>,
        env: &mut AofEnv<'_>,
    ) -> io::Result<AofLoad> {
        let edited_manifest = files.edited_manifest();
        if let (Some(path), EditPolicy::Refuse | EditPolicy::RefuseUnsealed) =
            (&edited_manifest, policy)
        {
            return Err(corrupt_file(format!(
                "The AOF manifest {} does not match its checksum. {MISMATCH_REMEDY}",
                path.display()
            )));
        }

        let parts = files.parts()?;
        let (snapshots, mut snapshot_env) = env.for_snapshot();
        snapshots.begin_load(parts.iter().map(|part| part.bytes).sum(), false, &mut snapshot_env);

        let mut client = Client::new(ClientId(u64::MAX), Client::UNCONNECTED, env.now.ms());
        client.kind = ClientKind::Aof;
        client.flags |=
            ClientFlags::AUTHENTICATED | ClientFlags::UNRESTRICTED | ClientFlags::REPLY_OFF;
        client.update_mute();

        Ok(AofLoad {
            verifier: Some(Box::new(Verifier::new(&files, parts.clone()))),
            policy,
            cut: None,
            is_edited: edited_manifest.is_some(),
            parts,
            files,
            index: 0,
            stage: PartStage::Unopened,
            client,
            position: None,
            offset: 0,
            quiet_from: None,
            lacks_commands: false,
            checksum: Checksum::default(),
            selected_db: 0,
            // Later commands may change keys that have expired by now.
            options: LoadOptions { keeps_expired: true, ..options },
            reload,
            watch: Stopwatch::start(),
        })
    }

    pub(super) fn loaded_bytes(&self) -> u64 {
        let current = match &self.stage {
            PartStage::Unopened => 0,
            PartStage::Snapshot(loader) => loader.bytes_read(),
            PartStage::Commands(reader) => reader.position(),
            PartStage::Corrupt(_) | PartStage::Loaded => self.part().bytes,
        };
        self.parts[..self.index].iter().map(|part| part.bytes).sum::<u64>() + current
    }

    fn part(&self) -> &PartFile {
        &self.parts[self.index]
    }

    /// Does up to one time slice of the work that involves no commands. An error is fatal.
    pub fn step(&mut self, env: &mut AofEnv<'_>) -> io::Result<AofLoadStep> {
        if self.verifier.is_some() {
            return self.verify(env.config).map(|()| AofLoadStep::Step);
        }

        let Some(part) = self.parts.get(self.index) else { return Ok(AofLoadStep::Finish) };
        match &mut self.stage {
            PartStage::Unopened => self.open(0)?,
            PartStage::Snapshot(loader) => {
                let (snapshots, mut snapshot_env) = env.for_snapshot();
                let loaded = snapshots.load(loader, &mut snapshot_env);
                let at = loader.bytes_read();
                if loaded.map_err(|error| corrupt_base(part, at, &error))? == LoadOutcome::All {
                    // Only now has the checksum of the snapshot confirmed the entries.
                    if let Some(cluster) = &mut env.cluster {
                        cluster.shard_log().load_entries(&loader.take_shard_entries());
                    }
                    self.open(at)?;
                }
            }
            PartStage::Commands(_) => return Ok(AofLoadStep::Replay),
            &mut PartStage::Corrupt(corruption) => {
                self.truncate_corrupt_tail(corruption, env.config)?;
                self.lacks_commands = true;
                self.end_truncated_part();
            }
            PartStage::Loaded => match self.current_cut() {
                Some(cut) => {
                    discard_tail(part, cut, env.config)?;
                    self.end_truncated_part();
                }
                None => self.end_part(),
            },
        }
        Ok(AofLoadStep::Step)
    }

    /// Takes a step of the verifier, and acts on its verdict.
    fn verify(&mut self, config: &Config) -> io::Result<()> {
        let mut verifier = self.verifier.take().expect("the caller has checked");
        let Some(verdict) = verifier.step().map_err(|error| unreadable(verifier.part(), &error))?
        else {
            self.verifier = Some(verifier);
            return Ok(());
        };

        self.checksum = verifier.into_checksum();
        // After a truncation, only the new checksum matters.
        if self.index > 0 {
            return Ok(());
        }
        self.apply_verdict(verdict, config)?;

        if let AofSource::Preload { is_sealed_backup } = self.files.source
            && (self.is_edited || (is_sealed_backup && !self.checksum.is_sealed()))
        {
            let message =
                "The files of preload-file are incomplete, or do not match their checksums";
            return Err(fatal(message.to_owned()));
        }
        Ok(())
    }

    fn apply_verdict(&mut self, verdict: Verdict, config: &Config) -> io::Result<()> {
        let last = self.last_with_data();
        let may_truncate = config.aof_load_truncated && self.policy != EditPolicy::Inspect;
        let (part, at) = match verdict {
            Verdict::Plausible => return Ok(()),
            Verdict::UnsealedTail { at } => {
                if may_truncate && self.policy == EditPolicy::RefuseUnsealed {
                    self.cut = Some(Cut { at, needs_copy: false, directive: "aof-load-truncated" });
                    let part = &self.parts[last];
                    let is_unfinished = is_unfinished_write(&part.path, at);
                    self.lacks_commands =
                        !is_unfinished.map_err(|error| unreadable(part, &error))?;
                }
                return Ok(());
            }
            Verdict::ZeroedTail { at } if may_truncate && self.policy != EditPolicy::Accept => {
                self.cut = Some(Cut { at, needs_copy: true, directive: "aof-load-truncated" });
                self.lacks_commands = true;
                return Ok(());
            }
            Verdict::ZeroedTail { at } => (last, at),
            Verdict::Mismatch { part, at } => (part, at),
        };

        let PartFile { name, path, bytes, is_base } = &self.parts[part];
        if matches!(self.policy, EditPolicy::Accept | EditPolicy::Inspect) {
            self.is_edited = true;
        } else if part == last && !is_base && bytes - at <= config.aof_load_corrupt_tail_max_size {
            let directive = "aof-load-corrupt-tail-max-size";
            self.cut = Some(Cut { at, needs_copy: true, directive });
            self.lacks_commands = true;
        } else {
            let mut message = format!(
                "The append only file does not match its checksum after byte {at} of {name}. \
                 {MISMATCH_REMEDY}"
            );
            if part == last && !is_base {
                let path = shell_word(path);
                message += &format!(
                    ". To drop the rest of the file, make a backup, then use: truncate -s {at} \
                     {path}"
                );
            }
            return Err(corrupt_file(message));
        }
        Ok(())
    }

    fn last_with_data(&self) -> usize {
        self.parts.iter().rposition(|part| part.bytes > 0).unwrap_or(0)
    }

    /// The cut, if it is in the current part.
    fn current_cut(&self) -> Option<Cut> {
        if self.index == self.last_with_data() { self.cut } else { None }
    }

    /// Passes batches of commands to `run`, for one time slice or until about `bytes_max` bytes
    /// have been read.
    pub fn replay(
        &mut self,
        bytes_max: u64,
        mut run: impl FnMut(&mut Client, AofCommands<'_>) -> ReplayOutcome,
    ) -> io::Result<()> {
        let PartStage::Commands(reader) = &mut self.stage else {
            unreachable!("no commands are due")
        };
        let part = &self.parts[self.index];
        let slice = TimeSlice::begin(LOAD_SLICE_US);
        let stop_at = reader.position() + bytes_max;
        while reader.position() < stop_at && !slice.is_over() {
            let start = reader.position();
            let commands = match reader.next_commands(PIPELINE_BATCH) {
                Ok(commands) if commands.is_end() => {
                    self.stage = PartStage::Loaded;
                    return Ok(());
                }
                Ok(commands) => commands,
                Err(ReadError::Io(error)) => return Err(unreadable(part, &error)),
                Err(ReadError::Format { problem, at, wrong }) => {
                    self.stage = PartStage::Corrupt(Corruption {
                        problem,
                        at,
                        valid_bytes: reader.valid_up_to(),
                        is_in_lost_block: is_in_lost_block(&part.path, wrong)?,
                        has_later_command: problem != AofFormatError::OpenTransaction
                            && reader.has_later_command()?,
                    });
                    return Ok(());
                }
            };

            match run(&mut self.client, commands) {
                ReplayOutcome::All => {}
                ReplayOutcome::WithFailures => self.lacks_commands = true,
                ReplayOutcome::Unsupported(found) => return Err(unsupported(part, &found)),
                ReplayOutcome::Rejected(index, reason) => {
                    let at = start + commands.bytes_before(index) as u64;
                    return Err(not_understood(part, at, &reason));
                }
            }

            if let Some(last) = commands.iter().rposition(may_change_keys) {
                let bytes = commands.bytes_before(last + 1) as u64;
                self.quiet_from = self.position.as_ref().map(|position| position.offset + bytes);
            }
            if let Some(position) = &mut self.position {
                position.offset += commands.bytes() as u64;
            }
            if let Some(position) = commands.annotation().and_then(annotations::parse) {
                self.position = position;
            }
            if let Some(position) = &self.position {
                // The offsets start over if the history has.
                if self.quiet_from.is_none_or(|from| from > position.offset) {
                    self.quiet_from = Some(position.offset);
                }
                self.offset = position.offset;
            }
        }
        Ok(())
    }

    /// Ends a complete load.
    pub fn finish(self, config: &Config) -> LoadedFiles {
        let seconds = self.watch.elapsed_us() as f64 / 1e6;
        log::info!("DB loaded from append only file: {seconds:.3} seconds");
        let AofLoad { mut files, checksum, position, offset, selected_db, reload, .. } = self;
        let is_unchanged = checksum.is_sealed() && !self.lacks_commands && !self.is_edited;
        let needs_seal = self.is_edited || (position.is_some() && !is_unchanged);
        if self.is_edited {
            files.forget_checksums();
        }
        if position.is_some() && !is_unchanged {
            log::info!("The AOF does not end with its checksum. A new replication history begins");
        }
        if reload.is_none() {
            remove_leftovers(config);
        }
        let position = if is_unchanged { position } else { None };
        let quiet_from = self.quiet_from.unwrap_or(offset);
        LoadedFiles {
            files,
            checksum,
            needs_seal,
            position,
            offset,
            quiet_from,
            selected_db,
            reload,
        }
    }

    /// Opens the current part at the byte `at`.
    fn open(&mut self, at: u64) -> io::Result<()> {
        let PartFile { name, path, bytes, .. } = self.part();
        if *bytes == 0 && name.ends_with(".base.rdb") {
            return Err(self.unknown_format());
        }

        let mut head = Vec::new();
        let opened = File::open(path).and_then(|mut file| {
            (&file).take(HEAD_BYTES).read_to_end(&mut head)?;
            file.seek(SeekFrom::Start(at))?;
            Ok(file)
        });
        let file = opened.map_err(|error| {
            let reason = strerror(&error);
            fatal(format!(
                "Fatal error: can't open the append log file {name} for reading: {reason}"
            ))
        })?;

        self.stage = if at == 0 && begins_with_snapshot(&head) {
            let loader = SnapshotLoader::open(file, self.options)
                .map_err(|error| corrupt_base(self.part(), 0, &error))?;
            log::info!("Reading RDB base file on AOF loading...");
            PartStage::Snapshot(Box::new(loader))
        } else {
            let limit = self.current_cut().map_or(u64::MAX, |cut| cut.at.saturating_sub(at));
            PartStage::Commands(CommandReader::new(file.take(limit), at))
        };
        Ok(())
    }

    /// Ends a part that has lost its tail, and with it the checksum that the verifier has computed.
    fn end_truncated_part(&mut self) {
        self.cut = None;
        self.verifier = Some(Box::new(Verifier::new(&self.files, self.parts.clone())));
        self.end_part();
    }

    fn end_part(&mut self) {
        if self.part().bytes > 0 {
            self.selected_db = self.client.db;
        }
        self.index += 1;
        self.stage = PartStage::Unopened;

        // Each part begins with database 0 and outside of MULTI.
        self.client.db = 0;
        self.client.flags -= ClientFlags::MULTI | ClientFlags::DIRTY_EXEC;
        self.client.transaction = None;
    }

    /// Truncates a corrupt tail, or returns a fatal error.
    ///
    /// Only the last non-empty incremental file may be truncated, and only if a crash explains the
    /// corruption. Valid commands may follow it only if a power loss has left a block unwritten.
    /// Since a crash cannot corrupt fsynced bytes, corruption in bytes that are known to have been
    /// fsynced is fatal too, unless `aof-load-corrupt-tail-max-size` allows the loss.
    fn truncate_corrupt_tail(&self, corruption: Corruption, config: &Config) -> io::Result<()> {
        let Corruption { problem, at, valid_bytes, is_in_lost_block, has_later_command } =
            corruption;
        let part = self.part();
        let name = &part.name;
        let cut = |directive| Cut { at: valid_bytes, needs_copy: has_later_command, directive };

        let is_last = self.parts[self.index + 1..].iter().all(|part| part.bytes == 0);
        // If the file ends inside a command, text that looks like a command may be part of a value.
        let is_torn = matches!(
            problem,
            AofFormatError::End
                | AofFormatError::ShortLine(_)
                | AofFormatError::ShortArgument { .. }
        );
        let is_from_crash = !synced_length::covers(&File::open(&part.path)?, at)
            && (is_torn || (is_last && is_in_lost_block) || !has_later_command);

        log::warn!(
            "{problem}, at byte {at} of the AOF file {name}, which is valid up to byte \
             {valid_bytes}"
        );

        if self.policy == EditPolicy::Inspect {
            return Err(corrupt_file(format!("The AOF {name} was cut in the middle of a command")));
        }

        let is_corrupt = !is_torn && problem != AofFormatError::OpenTransaction;
        let max_bytes = config.aof_load_corrupt_tail_max_size;
        if is_corrupt && is_last && !part.is_base && part.bytes.saturating_sub(at) <= max_bytes {
            return discard_tail(part, cut("aof-load-corrupt-tail-max-size"), config);
        }
        if (problem, at) == (AofFormatError::Start, 0) && !is_in_lost_block {
            return Err(self.unknown_format());
        }
        if !is_from_crash {
            return Err(corrupt_file(format!(
                "Bad file format reading the append only file {name}: make a backup of your AOF \
                 file, then use ./redis-check-aof --fix <filename.manifest>"
            )));
        }
        if !is_last {
            return Err(corrupt_file(format!(
                "Fatal error: the truncated file is not the last file: {name} is valid up to byte \
                 {valid_bytes}. Restore the file from a backup. {}",
                self.files.how_to_drop_parts(self.index)
            )));
        }
        if part.is_base {
            return Err(short_base(part, valid_bytes));
        }
        if !config.aof_load_truncated {
            return Err(fatal(format!(
                "Unexpected end of file reading the append only file {name}. You can: 1) Make a \
                 backup of your AOF file, then use ./redis-check-aof --fix <filename.manifest>. 2) \
                 Alternatively you can set the 'aof-load-truncated' configuration option to yes \
                 and restart the server."
            )));
        }
        if problem == AofFormatError::OpenTransaction {
            log::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {name}");
        }
        discard_tail(part, cut("aof-load-truncated"), config)
    }

    /// The error for a part that begins neither with a snapshot nor with a command.
    fn unknown_format(&self) -> io::Error {
        corrupt_file(format!(
            "Bad file format reading the append only file {}: it begins neither with an RDB file \
             nor with a command. Check which server has written the file, or restore it \
             from a backup. {}",
            self.part().name,
            self.files.how_to_drop_parts(self.index)
        ))
    }
}

/// Moves the corrupt tail of an incremental file to a `.lost` file. If the disk is full, the tail
/// is dropped instead, unless it needs the copy.
fn discard_tail(part: &PartFile, cut: Cut, config: &Config) -> io::Result<()> {
    let Cut { at, needs_copy, directive } = cut;
    assert!(!part.is_base, "a base is never cut");
    // The copy may need the space of these files.
    remove_leftovers(config);

    let name = &part.name;
    match lost::copy_end(&part.path, at) {
        Ok(copy) => log::warn!("The corrupt tail of {name} is copied to {}", copy.display()),
        Err(error) if is_full(&error) && !needs_copy => {
            log::warn!("The volume has no room for a copy of the corrupt tail of {name}");
        }
        Err(error) => return Err(tail_not_saved(part, at, &error)),
    }

    log::warn!("!!! Warning: short read while loading the AOF file {name}!!!");
    log::warn!("!!! Truncating the AOF {name} at offset {at} !!!");
    truncate(&part.path, at).map_err(|error| {
        fatal(format!("Error truncating the AOF file {name}: {}", strerror(&error)))
    })?;
    log::warn!("AOF {name} loaded anyway because {directive} is enabled");
    Ok(())
}

fn truncate(path: &Path, at: u64) -> io::Result<()> {
    let file = disk().open(path, OpenMode::Edit)?;
    // In this order, a crash cannot make the truncation look like an operator's.
    synced_length::limit(&file, at);
    file.set_len(at)?;
    file.sync_all()
}

fn unreadable(part: &PartFile, error: &io::Error) -> io::Error {
    let name = &part.name;
    let reason = strerror(error);
    let message = format!("Unrecoverable error reading the append only file {name}: {reason}");
    if error.raw_os_error() == Some(libc::EIO) { corrupt_file(message) } else { fatal(message) }
}

/// The error for a base that is valid only up to the byte `valid_bytes`.
fn short_base(part: &PartFile, valid_bytes: u64) -> io::Error {
    let name = &part.name;
    let path = shell_word(&part.path);
    corrupt_file(format!(
        "Unexpected end of file reading the append only file {name}. This file is the base, which \
         the node never cuts. Restore the file from a backup. To drop the bytes after the last \
         complete command, make a backup, then use: truncate -s {valid_bytes} {path}"
    ))
}

/// The error for a corrupt tail, starting at byte `at`, that cannot be copied.
fn tail_not_saved(part: &PartFile, at: u64, error: &io::Error) -> io::Error {
    let name = &part.name;
    let path = shell_word(&part.path);
    let bytes = part.bytes.saturating_sub(at);
    fatal(format!(
        "Can't copy the corrupt tail of {name} to a .lost file: {}. The copy needs {bytes} bytes. \
         To drop the end without a copy, use: truncate -s {at} {path}",
        strerror(error)
    ))
}

fn unsupported(part: &PartFile, found: &UnsupportedData) -> io::Error {
    fatal(format!("Can't load the append only file {}: {}", part.name, found.refusal()))
}

/// The error for a snapshot that cannot be read at the byte `at`.
fn corrupt_base(part: &PartFile, at: u64, error: &LoadError) -> io::Error {
    if let LoadError::Unsupported(found) = error {
        return unsupported(part, found);
    }

    let name = &part.name;
    let path = shell_word(&part.path);
    let is_corrupt = matches!(error, LoadError::Rdb(_)) && !is_intact_file(&part.path);
    let to_error = if is_corrupt { corrupt_file } else { fatal };
    to_error(format!(
        "Error reading the RDB base file {name}, AOF loading aborted at byte {at}: {error}. \
         Restore the file from a backup. For details, use ./redis-check-rdb {path}"
    ))
}

/// The error for a command at the byte `at` that another server may be able to run.
#[cold]
fn not_understood(part: &PartFile, at: u64, reason: &str) -> io::Error {
    let name = &part.name;
    let path = shell_word(&part.path);
    fatal(format!(
        "{reason} reading the append only file {name}, at byte {at}. If the file was written \
         with a rename-command line that has since changed, restore that line, and run \
         BGREWRITEAOF before you change it again. Otherwise check databases and \
         cluster-databases, and which server has written the file. To drop the rest of the file, \
         make a backup, then use: truncate -s {at} {path}"
    ))
}

/// Builds an error that makes the node exit.
fn fatal(reason: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}
