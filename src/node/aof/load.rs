//! Loads the append-only file. The parts are loaded one after the other, in slices. Between slices,
//! clients get the error `LOADING`. Commands run as if a client had sent them, but without gates. A
//! part that is missing, damaged or not understood ends the node, and no file changes. The
//! exception is a damaged end of the last increment, which a power loss can cause. That end moves
//! to a `.lost` file.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Take};
use std::path::Path;

use base::io::budget::Slice;
use base::io::clock::Stopwatch;
use base::io::descriptors::shell_word;
use base::io::disk::space::is_full;
use base::io::disk::{File, Mode, disk, lost};
use base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use base::text::strerror;
use storage::log::Position;
use storage::rdb::Unsupported;

use super::checksum::Checksum;
use super::commands::{CommandReader, Commands, Mistake, ReadError};
use super::files::{AofFiles, PartFile};
use super::{Env, HEAD_BYTES, annotations, begins_with_snapshot, synced_length};
use crate::clients::client::ClientFlags;
use crate::clients::{Client, ClientId};
use crate::config::Config;
use crate::snapshot::{LoadError, LoadOptions, Loaded, Loader, remove_leftovers};

/// A running load.
pub struct Load {
    files: AofFiles,
    parts: Vec<PartFile>,
    /// The index of the current part.
    index: usize,
    stage: Stage,
    /// The client that runs the commands.
    client: Client,
    /// The position that the loaded commands have reached.
    position: Option<Position>,
    /// The offset of the last position, which stays known when a history ends.
    offset: u64,
    /// Whether a command has failed, or a damaged end was cut off. Then `position` may count
    /// commands that have had no effect.
    lacks_commands: bool,
    checksum: Checksum,
    /// The database that is selected at the end of the last part with data.
    selected_db: usize,
    options: LoadOptions,
    reload: Option<Reload>,
    watch: Stopwatch,
}

/// The request of DEBUG LOADAOF.
pub struct Reload {
    /// The client that waits for its reply.
    pub client: ClientId,
    /// The position of the data that the load replaces.
    pub old_position: Option<Position>,
}

/// The progress in the current part.
enum Stage {
    Unopened,
    /// The part begins with a snapshot. Commands may follow.
    Snapshot(Box<Loader<File>>),
    Commands(CommandReader<File>),
    /// The commands have run up to a mistake.
    Damaged(Damage),
    /// The part is loaded, and is read again for the checksum.
    Checksum(Take<File>),
}

/// A mistake among the commands of a part.
#[derive(Clone, Copy)]
struct Damage {
    mistake: Mistake,
    at: u64,
    /// The end of the last complete command or transaction.
    whole: u64,
    is_in_lost_block: bool,
    has_later_command: bool,
}

/// What follows [`Load::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Another step.
    Step,
    /// A call of [`Load::replay`], and then another step.
    Replay,
    /// A call of [`Load::finish`].
    Finish,
}

/// The result of running a batch of commands.
pub enum Replayed {
    /// Each command has succeeded.
    All,
    /// Each command was understood, but the data has made one of them fail.
    WithFailures,
    /// The command with this index in the batch is not understood, for this reason.
    Rejected(usize, String),
    /// A command changes this data, which must not be skipped.
    Unsupported(Unsupported),
}

/// What a complete load has found.
pub struct LoadedFiles {
    pub(super) files: AofFiles,
    pub(super) checksum: Checksum,
    /// The position of the data, if the files are exactly as the node has written them.
    pub position: Option<Position>,
    /// The offset that the data has reached, even if `position` is not certain enough to continue.
    pub offset: u64,
    /// The database that is selected at `position`.
    pub selected_db: usize,
    /// `None` at the start of the node.
    pub reload: Option<Reload>,
}

impl Load {
    /// Fails if a part is missing.
    pub(super) fn begin(
        files: AofFiles,
        options: LoadOptions,
        reload: Option<Reload>,
        env: &mut Env<'_>,
    ) -> io::Result<Load> {
        let parts = files.parts()?;
        let (snapshots, mut snapshot_env) = env.for_snapshot();
        snapshots.begin_load(parts.iter().map(|part| part.bytes).sum(), false, &mut snapshot_env);
        let mut client = Client::new(ClientId(u64::MAX), Client::UNCONNECTED, env.now.ms());
        client.flags |=
            ClientFlags::AUTHENTICATED | ClientFlags::ALL_RIGHTS | ClientFlags::REPLY_OFF;
        client.update_mute();
        Ok(Load {
            parts,
            files,
            index: 0,
            stage: Stage::Unopened,
            client,
            position: None,
            offset: 0,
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
            Stage::Unopened => 0,
            Stage::Snapshot(loader) => loader.bytes_read(),
            Stage::Commands(reader) => reader.position(),
            Stage::Damaged(_) | Stage::Checksum(_) => self.part().bytes,
        };
        self.parts[..self.index].iter().map(|part| part.bytes).sum::<u64>() + current
    }

    fn part(&self) -> &PartFile {
        &self.parts[self.index]
    }

    /// Does at most one slice of the work that runs no commands. An error ends the node.
    pub fn step(&mut self, env: &mut Env<'_>) -> io::Result<Next> {
        let Some(part) = self.parts.get(self.index) else { return Ok(Next::Finish) };
        match &mut self.stage {
            Stage::Unopened => self.open(0)?,
            Stage::Snapshot(loader) => {
                let (snapshots, mut snapshot_env) = env.for_snapshot();
                let loaded = snapshots.load(loader, &mut snapshot_env);
                let at = loader.bytes_read();
                if let Some(cluster) = &mut env.cluster {
                    cluster.load_entries(&loader.take_shard_entries());
                }
                if loaded.map_err(|error| damaged_base(part, at, &error))? == Loaded::All {
                    self.open(at)?;
                }
            }
            Stage::Commands(_) => return Ok(Next::Replay),
            &mut Stage::Damaged(damage) => {
                self.cut_damaged_end(damage, env.config)?;
                self.lacks_commands = true;
                self.open_for_checksum()?;
            }
            Stage::Checksum(file) => {
                self.checksum.read_slice(file).map_err(|error| unreadable(part, &error))?;
                if file.limit() == 0 {
                    self.end_part();
                }
            }
        }
        Ok(Next::Step)
    }

    /// Gives batches of commands to `run`, for one slice or until about `bytes_max` bytes are read.
    pub fn replay(
        &mut self,
        bytes_max: u64,
        mut run: impl FnMut(&mut Client, Commands<'_>) -> Replayed,
    ) -> io::Result<()> {
        let Stage::Commands(reader) = &mut self.stage else { unreachable!("no commands are due") };
        let (part, slice) = (&self.parts[self.index], Slice::begin(LOAD_SLICE_US));
        let end = reader.position() + bytes_max;
        while reader.position() < end && !slice.is_over() {
            let start = reader.position();
            let commands = match reader.next_commands(PIPELINE_BATCH) {
                Ok(commands) if commands.is_end() => return self.open_for_checksum(),
                Ok(commands) => commands,
                Err(ReadError::Io(error)) => return Err(unreadable(part, &error)),
                Err(ReadError::Mistake { mistake, at, wrong }) => {
                    self.stage = Stage::Damaged(Damage {
                        mistake,
                        at,
                        whole: reader.whole_up_to(),
                        is_in_lost_block: is_in_lost_block(&part.path, wrong)?,
                        has_later_command: mistake != Mistake::OpenTransaction
                            && reader.has_later_command()?,
                    });
                    return Ok(());
                }
            };
            match run(&mut self.client, commands) {
                Replayed::All => {}
                Replayed::WithFailures => self.lacks_commands = true,
                Replayed::Unsupported(found) => return Err(unsupported(part, &found)),
                Replayed::Rejected(index, words) => {
                    let at = start + commands.bytes_before(index) as u64;
                    return Err(not_understood(part, at, &words));
                }
            }
            if let Some(position) = &mut self.position {
                position.offset += commands.bytes() as u64;
            }
            if let Some(position) = commands.annotation().and_then(annotations::parse) {
                self.position = position;
            }
            self.offset = self.position.as_ref().map_or(self.offset, |position| position.offset);
        }
        Ok(())
    }

    /// Ends a complete load.
    pub fn finish(self, config: &Config) -> LoadedFiles {
        let seconds = self.watch.elapsed_us() as f64 / 1e6;
        log::info!("DB loaded from append only file: {seconds:.3} seconds");
        let Load { files, checksum, position, offset, selected_db, lacks_commands, reload, .. } =
            self;
        let is_unchanged = checksum.is_sealed() && !lacks_commands;
        if position.is_some() && !is_unchanged {
            log::info!("The AOF does not end with its checksum. A new replication history begins");
        }
        if reload.is_none() {
            remove_leftovers(config);
        }
        let position = if is_unchanged { position } else { None };
        LoadedFiles { files, checksum, position, offset, selected_db, reload }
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
            let words = strerror(&error);
            fatal(format!(
                "Fatal error: can't open the append log file {name} for reading: {words}"
            ))
        })?;
        self.stage = match at == 0 && begins_with_snapshot(&head) {
            true => {
                let loader = Loader::open(file, self.options)
                    .map_err(|error| damaged_base(self.part(), 0, &error))?;
                log::info!("Reading RDB base file on AOF loading...");
                Stage::Snapshot(Box::new(loader))
            }
            false => Stage::Commands(CommandReader::new(file, at)),
        };
        Ok(())
    }

    fn open_for_checksum(&mut self) -> io::Result<()> {
        // The part may have been cut.
        let file = File::open(&self.part().path)
            .and_then(|file| file.bytes_now().map(|bytes| file.take(bytes)));
        self.stage = Stage::Checksum(file.map_err(|error| unreadable(self.part(), &error))?);
        self.checksum.begin_part();
        Ok(())
    }

    fn end_part(&mut self) {
        if self.part().bytes > 0 {
            self.selected_db = self.client.db;
        }
        (self.index, self.stage) = (self.index + 1, Stage::Unopened);
        // Each part begins with database 0 and outside of MULTI.
        self.client.db = 0;
        self.client.flags -= ClientFlags::MULTI | ClientFlags::DIRTY_EXEC;
        self.client.transaction = None;
    }

    /// Cuts off a damaged end, or returns the error that ends the node. Only the end of the last
    /// increment with data may be cut off. Valid commands may follow the damage only if a power
    /// loss has kept a block from being written. A crash cannot damage synced bytes. So the node
    /// also ends if the damaged bytes are known to have been synced, unless
    /// `aof-load-corrupt-tail-max-size` allows the loss.
    fn cut_damaged_end(&self, damage: Damage, config: &Config) -> io::Result<()> {
        let Damage { mistake, at, whole, is_in_lost_block, has_later_command } = damage;
        let (part, name) = (self.part(), &self.part().name);
        let is_last = self.parts[self.index + 1..].iter().all(|part| part.bytes == 0);
        // If the file ends inside a command, text that looks like a command may be part of a value.
        let is_torn =
            matches!(mistake, Mistake::End | Mistake::ShortLine(_) | Mistake::ShortArgument { .. });
        let is_from_crash = !synced_length::covers(&File::open(&part.path)?, at)
            && (is_torn || is_last && is_in_lost_block || !has_later_command);
        log::warn!(
            "{mistake}, at byte {at} of the AOF file {name}, which is valid up to byte {whole}"
        );
        let is_corrupt = !is_torn && mistake != Mistake::OpenTransaction;
        let max_bytes = config.aof_load_corrupt_tail_max_size;
        if is_corrupt && is_last && !part.is_base && part.bytes.saturating_sub(at) <= max_bytes {
            return cut(part, damage, "aof-load-corrupt-tail-max-size", config);
        }
        if (mistake, at) == (Mistake::Start, 0) && !is_in_lost_block {
            return Err(self.unknown_format());
        }
        if !is_from_crash {
            return Err(fatal(format!(
                "Bad file format reading the append only file {name}: make a backup of your AOF \
                 file, then use ./redis-check-aof --fix <filename.manifest>"
            )));
        }
        if !is_last {
            return Err(fatal(format!(
                "Fatal error: the truncated file is not the last file: {name} is valid up to byte \
                 {whole}. Restore the file from a backup. {}",
                self.files.how_to_drop_parts(self.index)
            )));
        }
        if part.is_base {
            return Err(short_base(part, whole));
        }
        if !config.aof_load_truncated {
            return Err(fatal(format!(
                "Unexpected end of file reading the append only file {name}. You can: 1) Make a \
                 backup of your AOF file, then use ./redis-check-aof --fix <filename.manifest>. 2) \
                 Alternatively you can set the 'aof-load-truncated' configuration option to yes \
                 and restart the server."
            )));
        }
        if mistake == Mistake::OpenTransaction {
            log::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {name}");
        }
        cut(part, damage, "aof-load-truncated", config)
    }

    /// The error for a part that begins neither with a snapshot nor with a command.
    fn unknown_format(&self) -> io::Error {
        fatal(format!(
            "Bad file format reading the append only file {}: it begins neither with an RDB file \
             nor with a command. Check which server has written the file, or restore it \
             from a backup. {}",
            self.part().name,
            self.files.how_to_drop_parts(self.index)
        ))
    }
}

/// Whether the invalid byte at `at` is in a block that was not written because of a power loss.
/// Such a block has only zeros from `at` to its end. An earlier write may have filled the beginning
/// of the block. The blocks after it may have data.
fn is_in_lost_block(path: &Path, at: u64) -> io::Result<bool> {
    const BLOCK_BYTES: u64 = 512;
    let (mut file, mut rest) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(at))?;
    (&file).take(BLOCK_BYTES - at % BLOCK_BYTES).read_to_end(&mut rest)?;
    Ok(!rest.is_empty() && rest.iter().all(|&byte| byte == 0))
}

/// Moves the damaged end of an increment to a `.lost` file, as `directive` allows. On a full disk,
/// the end is dropped, unless commands follow the damage.
fn cut(part: &PartFile, damage: Damage, directive: &str, config: &Config) -> io::Result<()> {
    assert!(!part.is_base, "a base is never cut");
    // The copy may need the space of these files.
    remove_leftovers(config);
    let (name, at) = (&part.name, damage.whole);
    match lost::copy_end(&part.path, at) {
        Ok(copy) => log::warn!("The damaged end of {name} is copied to {}", copy.display()),
        Err(error) if is_full(&error) && !damage.has_later_command => {
            log::warn!("The volume has no room for a copy of the damaged end of {name}");
        }
        Err(error) => return Err(end_not_kept(part, at, &error)),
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
    let file = disk().open(path, Mode::Edit)?;
    file.set_len(at)?;
    file.sync_all()
}

fn unreadable(part: &PartFile, error: &io::Error) -> io::Error {
    let (name, words) = (&part.name, strerror(error));
    fatal(format!("Unrecoverable error reading the append only file {name}: {words}"))
}

/// The error for a base that is valid only up to the byte `whole`.
fn short_base(part: &PartFile, whole: u64) -> io::Error {
    let (name, path) = (&part.name, shell_word(&part.path));
    fatal(format!(
        "Unexpected end of file reading the append only file {name}. This file is the base, which \
         the node never cuts. Restore the file from a backup. To drop the bytes after the last \
         complete command, make a backup, then use: truncate -s {whole} {path}"
    ))
}

/// The error for a damaged end that cannot be copied. The end begins at the byte `at`.
fn end_not_kept(part: &PartFile, at: u64, error: &io::Error) -> io::Error {
    let (name, path, bytes) = (&part.name, shell_word(&part.path), part.bytes.saturating_sub(at));
    fatal(format!(
        "Can't copy the damaged end of {name} to a .lost file: {}. The copy needs {bytes} bytes. \
         To drop the end without a copy, use: truncate -s {at} {path}",
        strerror(error)
    ))
}

fn unsupported(part: &PartFile, found: &Unsupported) -> io::Error {
    fatal(format!("Can't load the append only file {}: {}", part.name, found.refusal()))
}

/// The error for a snapshot that cannot be read at the byte `at`.
fn damaged_base(part: &PartFile, at: u64, error: &LoadError) -> io::Error {
    if let LoadError::Unsupported(found) = error {
        return unsupported(part, found);
    }
    let (name, path) = (&part.name, shell_word(&part.path));
    fatal(format!(
        "Error reading the RDB base file {name}, AOF loading aborted at byte {at}: {error}. \
         Restore the file from a backup. For details, use ./redis-check-rdb {path}"
    ))
}

/// The error for a command at the byte `at` that another server may be able to run.
#[cold]
fn not_understood(part: &PartFile, at: u64, words: &str) -> io::Error {
    let (name, path) = (&part.name, shell_word(&part.path));
    fatal(format!(
        "{words} reading the append only file {name}, at byte {at}. Check rename-command, \
         databases and cluster-databases, and which server has written the file. To drop the rest \
         of the file, make a backup, then use: truncate -s {at} {path}"
    ))
}

/// The error that ends the node.
fn fatal(words: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, words)
}
