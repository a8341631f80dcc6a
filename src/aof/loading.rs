//! Loads the append-only file. The parts are loaded one after the other, in slices. Between slices,
//! clients get the error `LOADING`. Commands run as if a client had sent them, but without gates. A
//! part that is missing, damaged or not understood ends the node, and no file changes. The
//! exception is a damaged end of the last increment, which a power loss can cause. That end moves
//! to a `.lost` file.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Take};
use std::path::Path;

use arrayvec::ArrayVec;

use super::checksum::Checksum;
use super::commands::{CommandReader, Commands, Mistake, ReadError};
use super::files::{AofFiles, PartFile};
use super::status::AofState;
use super::{begins_with_snapshot, synced_length};
use crate::base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use crate::clients::client::ClientFlags;
use crate::clients::{Client, ClientId};
use crate::config::strerror;
use crate::core::Core;
use crate::core::Lifecycle;
use crate::dispatch::execute::Request;
use crate::io::budget;
use crate::io::clock::Stopwatch;
use crate::io::descriptors::shell_word;
use crate::io::disk::{File, Mode, disk, lost};
use crate::keyspace::Free;
use crate::log::{Follower, Position};
use crate::resp::Error;
use crate::server::Node;
use crate::snapshot::{LoadError, LoadOptions, Loaded, Loader, remove_leftovers};

/// A running load.
pub struct AofLoading {
    files: AofFiles,
    parts: Vec<PartFile>,
    /// The index of the current part.
    index: usize,
    /// The size of the parts before the current one.
    bytes_before: u64,
    source: Option<Source>,
    /// The client that runs the commands.
    client: Box<Client>,
    /// The place in the history that the loaded commands have reached.
    place: Option<Position>,
    /// Whether a command has failed, or a damaged end was cut off. Then `place` may count commands
    /// that have had no effect.
    lacks_commands: bool,
    checksum: Checksum,
    /// The place of the data that DEBUG LOADAOF replaces.
    old_place: Option<Position>,
    /// The database that is selected at the end of the last part with data.
    selected_db: usize,
    /// The client of DEBUG LOADAOF, which waits for its reply.
    waiting: Option<ClientId>,
    watch: Stopwatch,
}

/// A reader for the current part.
enum Source {
    Snapshot(Box<Loader<File>>),
    Commands(CommandReader<File>),
    /// The part is loaded, and is read again for the checksum.
    Checksum(Take<File>),
}

/// The result of loading one slice.
enum Slice {
    /// The part has more data.
    Part,
    /// The commands of the part have run.
    CommandsEnd,
    /// The part is finished.
    End,
    /// The snapshot at the beginning of the part is finished. Commands may follow at this offset.
    SnapshotEnd(u64),
}

impl Node {
    /// Opens the parts of the append-only file and loads the first slice. `waiting` is the client
    /// of DEBUG LOADAOF.
    pub(crate) fn begin_aof_load(
        &mut self,
        files: AofFiles,
        waiting: Option<ClientId>,
    ) -> io::Result<()> {
        let parts = files.parts()?;
        let total_bytes = parts.iter().map(|part| part.bytes).sum();
        self.core.with_snapshots(|it, mut env| it.begin_load(total_bytes, false, &mut env));
        let mut client = Client::new(ClientId(u64::MAX), Client::UNCONNECTED, self.core.now.ms());
        client.flags |=
            ClientFlags::AUTHENTICATED | ClientFlags::ALL_RIGHTS | ClientFlags::REPLY_OFF;
        client.update_mute();
        let mut loading = AofLoading {
            files,
            parts,
            index: 0,
            bytes_before: 0,
            source: None,
            client: Box::new(client),
            place: None,
            lacks_commands: false,
            checksum: Checksum::default(),
            old_place: self.core.replication.position(&self.core.log),
            selected_db: 0,
            waiting,
            watch: Stopwatch::start(),
        };
        loading.open(&self.core, 0)?;
        self.aof_loading = Some(Box::new(loading));
        self.load_aof_on()
    }

    /// Continues the load for about the time of one slice. Does nothing if no load runs.
    pub(crate) fn load_aof_on(&mut self) -> io::Result<()> {
        if self.aof_loading.is_none() {
            return Ok(());
        }
        let slice = budget::Slice::begin(LOAD_SLICE_US / 2);
        while self.aof_loading.is_some() {
            self.load_aof_slice()?;
            if slice.is_over() {
                break;
            }
        }
        Ok(())
    }

    fn load_aof_slice(&mut self) -> io::Result<()> {
        let Some(mut loading) = self.aof_loading.take() else { return Ok(()) };
        let Some(mut source) = loading.source.take() else { return self.aof_loaded(*loading) };
        let slice = match &mut source {
            Source::Snapshot(loader) => self.load_snapshot(loader, &loading),
            Source::Commands(reader) => self.load_commands(reader, &mut loading),
            Source::Checksum(file) => loading.read_for_checksum(file),
        };
        match slice? {
            Slice::Part => loading.source = Some(source),
            Slice::SnapshotEnd(at) => loading.open(&self.core, at)?,
            Slice::CommandsEnd => loading.open_for_checksum()?,
            Slice::End => loading.open_next(&self.core)?,
        }
        self.aof_loading = Some(loading);
        Ok(())
    }

    /// DEBUG LOADAOF: replaces all keys and functions with the content of the append-only file.
    pub(crate) fn load_aof_again(&mut self, client: ClientId) {
        let words = "Error trying to load the AOF files, check server logs.";
        let parts = AofFiles::for_load(&self.core.config).and_then(|files| files.parts());
        if !parts.inspect_err(|error| log::warn!("{error}")).is_ok_and(|parts| !parts.is_empty()) {
            return self.answer(Some(client), Err(Error::err(words)));
        }
        self.finish_aof();
        self.core.follow_changes(Follower::File, false);
        self.core.keyspace.flush(None, Free::Now);
        self.core.scripts.flush_libraries();
        // The threads of the file may have changed the manifest before their end.
        let files = AofFiles::for_load(&self.core.config);
        if let Err(error) = files.and_then(|files| self.begin_aof_load(files, Some(client))) {
            // The node has only a part of its data, which must not replace the files.
            log::warn!("{error}");
            self.answer(Some(client), Err(Error::err(words)));
            self.core.lifecycle = Lifecycle::Exiting(1);
        }
    }

    fn load_snapshot(
        &mut self,
        loader: &mut Loader<File>,
        loading: &AofLoading,
    ) -> io::Result<Slice> {
        let slice = self
            .core
            .with_snapshots(|snapshots, mut env| snapshots.load(loader, &mut env))
            .map_err(|error| damaged_base(loading.part(), loader.bytes_read(), &error))?;
        self.core.snapshots.set_loaded_bytes(loading.bytes_before + loader.bytes_read());
        Ok(match slice {
            Loaded::Part | Loaded::Starved => Slice::Part,
            Loaded::All => Slice::SnapshotEnd(loader.bytes_read()),
        })
    }

    fn load_commands(
        &mut self,
        reader: &mut CommandReader<File>,
        loading: &mut AofLoading,
    ) -> io::Result<Slice> {
        let slice = budget::Slice::begin(LOAD_SLICE_US);
        let end = reader.position() + self.core.config.loading_process_events_interval_bytes;
        while reader.position() < end && !slice.is_over() {
            let start = reader.position();
            match reader.next_commands(PIPELINE_BATCH) {
                Ok(commands) if commands.is_end() => return Ok(Slice::CommandsEnd),
                Ok(commands) => {
                    self.run_loaded(commands, start, loading)?;
                    if let Some(place) = &mut loading.place {
                        place.offset += commands.bytes() as u64;
                    }
                    if let Some(place) = commands.annotation().and_then(super::annotations::parse) {
                        loading.place = place;
                    }
                }
                Err(ReadError::Io(error)) => return Err(unreadable(loading.part(), &error)),
                Err(ReadError::Mistake { mistake, at, wrong }) => {
                    let is_lost = is_in_lost_block(&loading.part().path, wrong)?;
                    self.settle_damage(reader, loading, (mistake, at, is_lost))?;
                    loading.lacks_commands = true;
                    return Ok(Slice::CommandsEnd);
                }
            }
        }
        self.core.snapshots.set_loaded_bytes(loading.bytes_before + reader.position());
        Ok(Slice::Part)
    }

    /// Runs commands that begin at the position `start` of the current part.
    fn run_loaded(
        &mut self,
        commands: Commands<'_>,
        start: u64,
        loading: &mut AofLoading,
    ) -> io::Result<()> {
        let mut requests: ArrayVec<Request<'_>, PIPELINE_BATCH> =
            commands.iter().map(Request::unresolved).collect();
        self.resolve_requests(loading.client.db, &mut requests);
        for (index, request) in requests.iter().enumerate() {
            let at = || start + commands.bytes_before(index) as u64;
            if !request.entry.is_some_and(|entry| entry.command.arity_fits(request.args.len())) {
                return Err(wrong_command(loading.part(), at(), request));
            }
            self.replay(&mut loading.client, request);
            match self.core.replication.take_failed_command() {
                None => {}
                Some(failed) if failed.is_understood => loading.lacks_commands = true,
                Some(failed) => return Err(not_understood(loading.part(), at(), &failed.words)),
            }
        }
        Ok(())
    }

    /// Cuts off a damaged end, or returns the error that ends the node. Only the end of the last
    /// increment with data may be cut off. Valid commands may follow the damage only if a power
    /// loss has kept a block from being written. A crash cannot damage synced bytes. So the node
    /// also ends if the damaged bytes are known to have been synced.
    fn settle_damage(
        &mut self,
        reader: &mut CommandReader<File>,
        loading: &mut AofLoading,
        (mistake, at, is_in_lost_block): (Mistake, u64, bool),
    ) -> io::Result<()> {
        let (name, whole) = (loading.part().name.clone(), reader.whole_up_to());
        let is_last = loading.parts[loading.index + 1..].iter().all(|part| part.bytes == 0);
        let is_lost = is_last && is_in_lost_block;
        // If the file ends inside a command, text that looks like a command may be part of a value.
        let is_torn =
            matches!(mistake, Mistake::End | Mistake::ShortLine(_) | Mistake::ShortArgument { .. });
        let has_commands = mistake != Mistake::OpenTransaction && reader.has_later_command()?;
        let was_synced = synced_length::covers(&File::open(&loading.part().path)?, at);
        let is_cut = !was_synced && (is_torn || is_lost || !has_commands);
        log::warn!(
            "{mistake}, at byte {at} of the AOF file {name}, which is valid up to byte {whole}"
        );
        if (mistake, at) == (Mistake::Start, 0) && !is_in_lost_block {
            return Err(unknown_format(loading));
        }
        if !is_cut {
            return Err(fatal(format!(
                "Bad file format reading the append only file {name}: make a backup of your AOF \
                 file, then use ./redis-check-aof --fix <filename.manifest>"
            )));
        }
        if !is_last {
            return Err(fatal(format!(
                "Fatal error: the truncated file is not the last file: {name} is valid up to byte \
                 {whole}. Restore the file from a backup. {}",
                loading.files.how_to_drop_parts(loading.index)
            )));
        }
        if loading.part().is_base {
            return Err(short_base(loading, whole));
        }
        if !self.core.config.aof_load_truncated {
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
        // The copy may need the space of these files.
        remove_leftovers(&self.core.config);
        cut(loading.part(), whole)
    }

    fn aof_loaded(&mut self, loading: AofLoading) -> io::Result<()> {
        let seconds = loading.watch.elapsed_us() as f64 / 1e6;
        log::info!("DB loaded from append only file: {seconds:.3} seconds");
        self.core.end_load();
        let is_unchanged = loading.checksum.is_sealed() && !loading.lacks_commands;
        if loading.place.is_some() && !is_unchanged {
            log::info!("The AOF does not end with its checksum. A new replication history begins");
        }
        let place = loading.place.filter(|_| is_unchanged);
        if loading.waiting.is_none() {
            remove_leftovers(&self.core.config);
            place.into_iter().for_each(|it| self.core.continue_history(it, loading.selected_db));
        } else if loading.old_place.is_some() && loading.old_place != place {
            self.leave_history("DEBUG LOADAOF has loaded other data".into());
        }
        match self.core.append_only.state {
            // DEBUG LOADAOF ran before the first base was complete.
            AofState::WaitsForBase => _ = self.start_append_only(),
            // DEBUG LOADAOF also works while the append-only file is off.
            AofState::Off if !self.core.config.appendonly => {}
            AofState::Off | AofState::On => self.open_aof(loading.files, loading.checksum)?,
        }
        if loading.waiting.is_some() {
            // After a start, the loaded commands count as changes, because the RDB file may lack
            // them. Only DEBUG LOADAOF resets the count, as in Redis.
            self.core.keyspace.dirty = 0;
            log::info!("Append Only File loaded by DEBUG LOADAOF");
            self.answer(loading.waiting, Ok(()));
            return Ok(());
        }
        self.loaded();
        Ok(())
    }
}

impl AofLoading {
    fn part(&self) -> &PartFile {
        &self.parts[self.index]
    }

    /// Opens the current part at offset `at`. A part may begin with a snapshot.
    fn open(&mut self, core: &Core, at: u64) -> io::Result<()> {
        let Some(PartFile { name, path, bytes, .. }) = self.parts.get(self.index) else {
            return Ok(());
        };
        if *bytes == 0 && name.ends_with(".base.rdb") {
            return Err(unknown_format(self));
        }
        let mut head = Vec::new();
        let opened = File::open(path).and_then(|mut file| {
            (&file).take(16).read_to_end(&mut head)?;
            file.seek(SeekFrom::Start(at))?;
            Ok(file)
        });
        let file = opened.map_err(|error| {
            let words = strerror(&error);
            fatal(format!(
                "Fatal error: can't open the append log file {name} for reading: {words}"
            ))
        })?;
        self.source = Some(match at == 0 && begins_with_snapshot(&head) {
            true => {
                let options = LoadOptions { keeps_expired: true, ..core.load_options() };
                let loader = Loader::open(file, options)
                    .map_err(|error| damaged_base(self.part(), 0, &error))?;
                log::info!("Reading RDB base file on AOF loading...");
                Source::Snapshot(Box::new(loader))
            }
            false => Source::Commands(CommandReader::new(file, at)),
        });
        Ok(())
    }

    fn open_for_checksum(&mut self) -> io::Result<()> {
        // The part may have been cut.
        let file = File::open(&self.part().path)
            .and_then(|file| file.bytes_now().map(|bytes| file.take(bytes)));
        self.source =
            Some(Source::Checksum(file.map_err(|error| unreadable(self.part(), &error))?));
        self.checksum.begin_part();
        Ok(())
    }

    fn read_for_checksum(&mut self, file: &mut Take<File>) -> io::Result<Slice> {
        self.checksum.read_slice(file).map_err(|error| unreadable(self.part(), &error))?;
        Ok(if file.limit() == 0 { Slice::End } else { Slice::Part })
    }

    fn open_next(&mut self, core: &Core) -> io::Result<()> {
        if self.part().bytes > 0 {
            self.selected_db = self.client.db;
        }
        self.bytes_before += self.part().bytes;
        self.index += 1;
        // Each part begins with database 0 and outside of MULTI.
        self.client.db = 0;
        self.client.flags -= ClientFlags::MULTI | ClientFlags::DIRTY_EXEC;
        self.client.transaction = None;
        self.open(core, 0)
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

/// Moves the end of an increment, from the position `at` on, to a `.lost` file.
fn cut(part: &PartFile, at: u64) -> io::Result<()> {
    assert!(!part.is_base, "a base is never cut");
    let name = &part.name;
    let copy = lost::copy_end(&part.path, at).map_err(|error| end_not_kept(part, at, &error))?;
    log::warn!("The damaged end of {name} is copied to {}", copy.display());
    log::warn!("!!! Warning: short read while loading the AOF file {name}!!!");
    log::warn!("!!! Truncating the AOF {name} at offset {at} !!!");
    truncate(&part.path, at).map_err(|error| {
        fatal(format!("Error truncating the AOF file {name}: {}", strerror(&error)))
    })?;
    log::warn!("AOF {name} loaded anyway because aof-load-truncated is enabled");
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

/// The error for a part that begins neither with a snapshot nor with a command.
fn unknown_format(loading: &AofLoading) -> io::Error {
    fatal(format!(
        "Bad file format reading the append only file {}: it begins neither with an RDB file of \
         Redis nor with a command. Check which server has written the file, or restore it from a \
         backup. {}",
        loading.part().name,
        loading.files.how_to_drop_parts(loading.index)
    ))
}

/// The error for a base that is valid only up to the position `whole`.
fn short_base(loading: &AofLoading, whole: u64) -> io::Error {
    let (name, path) = (&loading.part().name, shell_word(&loading.part().path));
    fatal(format!(
        "Unexpected end of file reading the append only file {name}. This file is the base, which \
         the node never cuts. Restore the file from a backup. To drop the bytes after the last \
         complete command, make a backup, then use: truncate -s {whole} {path}"
    ))
}

/// The error for a damaged end that cannot be copied. The end begins at the position `at`.
fn end_not_kept(part: &PartFile, at: u64, error: &io::Error) -> io::Error {
    let (name, path, bytes) = (&part.name, shell_word(&part.path), part.bytes.saturating_sub(at));
    fatal(format!(
        "Can't copy the damaged end of {name} to a .lost file: {}. The copy needs {bytes} bytes. \
         To drop the end without a copy, use: truncate -s {at} {path}",
        strerror(error)
    ))
}

/// The error for a snapshot that cannot be read at the position `at`.
fn damaged_base(part: &PartFile, at: u64, error: &LoadError) -> io::Error {
    let (name, path) = (&part.name, shell_word(&part.path));
    fatal(format!(
        "Error reading the RDB base file {name}, AOF loading aborted at byte {at}: {error}. \
         Restore the file from a backup. For details, use ./redis-check-rdb {path}"
    ))
}

/// The error for a command at the position `at` that this node cannot run.
#[cold]
fn wrong_command(part: &PartFile, at: u64, request: &Request<'_>) -> io::Error {
    let command = String::from_utf8_lossy(request.args.at(0));
    let fault = if request.entry.is_some() { "Wrong number of arguments for" } else { "Unknown" };
    not_understood(part, at, &format!("{fault} command '{command}'"))
}

/// The error for a command at the position `at` that another server may be able to run.
#[cold]
fn not_understood(part: &PartFile, at: u64, words: &str) -> io::Error {
    let (name, path) = (&part.name, shell_word(&part.path));
    fatal(format!(
        "{words} reading the append only file {name}, at byte {at}. Check rename-command and \
         databases, and which server has written the file. To drop the rest of the file, make a \
         backup, then use: truncate -s {at} {path}"
    ))
}

/// The error that ends the node.
fn fatal(words: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, words)
}
