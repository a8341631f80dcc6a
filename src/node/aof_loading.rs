//! Loads the append-only file. The parts are loaded one after the other, in slices. Between slices,
//! clients get the error `LOADING`. Commands run as if a client had sent them, but without gates. A
//! missing or damaged part ends the node. The exception is a damaged end of the file, which a power
//! loss can cause. That end is cut off.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use arrayvec::ArrayVec;

use super::Node;
use super::aof_files::{AofFiles, PartFile};
use super::disk::{self, DiskFile};
use super::files::shell_word;
use crate::base::clock::Stopwatch;
use crate::base::limits::{LOAD_SLICE_US, PIPELINE_BATCH};
use crate::config::strerror;
use crate::core::append_only::AofState;
use crate::core::client::ClientFlags;
use crate::core::loading::{LoadError, LoadFigures, Loaded, Loader};
use crate::core::{Client, ClientId, Core};
use crate::dispatch::execute::Request;
use crate::keyspace::{ExpireMode, Free};
use crate::persistence::aof::commands::{CommandReader, Commands, Mistake, ReadError};
use crate::persistence::aof::{begins_with_snapshot, synced_length};
use crate::replication::{Follower, Place};
use crate::resp::Error;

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
    place: Option<Place>,
    /// Whether a damaged end was cut off. Then `place` may count commands that were dropped.
    is_cut: bool,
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
}

/// The result of loading one slice.
enum Slice {
    /// The part has more data.
    Part,
    /// The part is finished.
    End,
    /// The snapshot at the beginning of the part is finished. Commands may follow at this offset.
    SnapshotEnd(u64),
}

impl Node {
    /// Opens the parts of the append-only file and loads the first slice. `waiting` is the client
    /// of DEBUG LOADAOF.
    pub(super) fn begin_aof_load(
        &mut self,
        files: AofFiles,
        waiting: Option<ClientId>,
    ) -> io::Result<()> {
        let parts = files.parts()?;
        let total_bytes = parts.iter().map(|part| part.bytes).sum();
        self.core.keyspace.set_expire_mode(ExpireMode::Ignore);
        self.core.snapshots.loading = Some(LoadFigures {
            started_s: self.core.now.seconds(),
            total_bytes,
            loaded_bytes: 0,
            file_used_memory: 0,
        });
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
            is_cut: false,
            selected_db: 0,
            waiting,
            watch: Stopwatch::start(),
        };
        loading.open(&self.core, 0)?;
        self.aof_loading = Some(Box::new(loading));
        self.load_aof_on()
    }

    /// Continues the load for about the time of one slice. Does nothing if no load runs.
    pub(super) fn load_aof_on(&mut self) -> io::Result<()> {
        if self.aof_loading.is_none() {
            return Ok(());
        }
        let watch = Stopwatch::start();
        while self.aof_loading.is_some() {
            self.load_aof_slice()?;
            if watch.elapsed_us() >= LOAD_SLICE_US / 2 {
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
        };
        match slice? {
            Slice::Part => loading.source = Some(source),
            Slice::SnapshotEnd(at) => loading.open(&self.core, at)?,
            Slice::End => loading.open_next(&self.core)?,
        }
        self.aof_loading = Some(loading);
        Ok(())
    }

    /// DEBUG LOADAOF: replaces all keys and functions with the content of the append-only file.
    pub(super) fn load_aof_again(&mut self, client: ClientId) {
        self.finish_aof();
        self.core.follow_changes(Follower::File, false);
        self.core.keyspace.flush(None, Free::Now);
        self.core.scripts.flush_libraries();
        let files = AofFiles::open(&self.core.config);
        if let Err(error) = files.and_then(|files| self.begin_aof_load(files, Some(client))) {
            log::warn!("{error}");
            self.core.end_load();
            let words = "Error trying to load the AOF files, check server logs.";
            self.answer(Some(client), Err(Error::err(words)));
        }
    }

    fn load_snapshot(
        &mut self,
        loader: &mut Loader<File>,
        loading: &AofLoading,
    ) -> io::Result<Slice> {
        let slice = loader
            .slice(&mut self.core, false)
            .map_err(|error| damaged_base(loading.part(), loader.bytes_read(), &error))?;
        self.note_loaded(loading.bytes_before + loader.bytes_read());
        Ok(match slice {
            Loaded::Part | Loaded::Starved => Slice::Part,
            Loaded::All => Slice::SnapshotEnd(loader.bytes_read()),
        })
    }

    fn note_loaded(&mut self, bytes: u64) {
        if let Some(figures) = &mut self.core.snapshots.loading {
            figures.loaded_bytes = bytes;
        }
    }

    fn load_commands(
        &mut self,
        reader: &mut CommandReader<File>,
        loading: &mut AofLoading,
    ) -> io::Result<Slice> {
        let watch = Stopwatch::start();
        let end = reader.position() + self.core.config.loading_process_events_interval_bytes;
        while reader.position() < end && watch.elapsed_us() < LOAD_SLICE_US {
            let start = reader.position();
            match reader.next_commands(PIPELINE_BATCH) {
                Ok(commands) if commands.is_end() => return Ok(Slice::End),
                Ok(commands) => {
                    self.run_loaded(commands, start, loading)?;
                    if let Some(place) = &mut loading.place {
                        place.offset += commands.bytes() as u64;
                    }
                    if let Some(place) = commands.annotation().and_then(Place::parse) {
                        loading.place = place;
                    }
                }
                Err(ReadError::Io(error)) => {
                    let (name, words) = (&loading.part().name, strerror(&error));
                    return Err(fatal(format!(
                        "Unrecoverable error reading the append only file {name}: {words}"
                    )));
                }
                Err(ReadError::Mistake { mistake, at, wrong }) => {
                    let is_lost = is_in_lost_block(&loading.part().path, wrong)?;
                    self.settle_damage(reader, loading, (mistake, at, is_lost))?;
                    loading.is_cut = true;
                    return Ok(Slice::End);
                }
            }
        }
        self.note_loaded(loading.bytes_before + reader.position());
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
            if !request.entry.is_some_and(|entry| entry.command.arity_fits(request.args.len())) {
                let at = start + commands.bytes_before(index) as u64;
                return Err(wrong_command(loading.part(), at, request));
            }
            self.replay(&mut loading.client, request);
        }
        Ok(())
    }

    /// Cuts off a damaged end, or returns the error that ends the node. Only the end of the last
    /// part with data may be cut off. Valid commands may follow the damage only if a power loss has
    /// kept a block from being written. A crash cannot damage synced bytes. So the node also ends
    /// if the damaged bytes are known to have been synced.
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
        if has_commands {
            let copy = keep_end(&loading.part().path, whole)
                .map_err(|error| end_not_kept(loading.part(), whole, &error))?;
            log::warn!("The damaged end of {name} may contain commands. It is copied to {copy}");
        }
        log::warn!("!!! Warning: short read while loading the AOF file {name}!!!");
        log::warn!("!!! Truncating the AOF {name} at offset {whole} !!!");
        truncate(&loading.part().path, whole).map_err(|error| {
            fatal(format!("Error truncating the AOF file {name}: {}", strerror(&error)))
        })?;
        log::warn!("AOF {name} loaded anyway because aof-load-truncated is enabled");
        Ok(())
    }

    fn aof_loaded(&mut self, loading: AofLoading) -> io::Result<()> {
        let seconds = loading.watch.elapsed_us() as f64 / 1e6;
        log::info!("DB loaded from append only file: {seconds:.3} seconds");
        self.core.end_load();
        let names_history = loading.place.is_some();
        if let Some(place) = loading.place.filter(|_| loading.waiting.is_none() && !loading.is_cut)
        {
            self.core.continue_history(place, loading.selected_db);
        }
        match self.core.append_only.state {
            // DEBUG LOADAOF ran before the first base was complete.
            AofState::WaitsForBase => _ = self.start_append_only(),
            // DEBUG LOADAOF also works while the append-only file is off.
            AofState::Off if !self.core.config.appendonly => {}
            AofState::Off | AofState::On => self.open_aof(loading.files)?,
        }
        if names_history && let Some(aof) = &mut self.aof {
            aof.filing.note_old_history();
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
        let Some(PartFile { name, path, .. }) = self.parts.get(self.index) else {
            return Ok(());
        };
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
                let loader = Loader::within_aof(core, file)
                    .map_err(|error| damaged_base(self.part(), 0, &error))?;
                log::info!("Reading RDB base file on AOF loading...");
                Source::Snapshot(Box::new(loader))
            }
            false => Source::Commands(CommandReader::new(file, at)),
        });
        Ok(())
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

/// Copies the end of a file, from this offset on, to a new file. Returns the path of the copy.
fn keep_end(path: &Path, at: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(at))?;
    let (copy, end) = create_lost(path)?;
    io::copy(&mut file, &mut &end).and_then(|_| end.sync_all()).inspect_err(|_| {
        // Otherwise each failed start would leave another incomplete copy.
        let _ = disk::remove(&copy);
    })?;
    disk::sync_directory(copy.parent().unwrap_or(Path::new("/")))?;
    Ok(copy.display().to_string())
}

/// Creates a file with the first free name: `PATH.lost`, `PATH.lost.1`, `PATH.lost.2` and so on.
fn create_lost(path: &Path) -> io::Result<(PathBuf, DiskFile)> {
    let name = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 0 { ".lost".into() } else { format!(".lost.{number}") });
        PathBuf::from(name)
    };
    let (mut number, mut options) = (0, OpenOptions::new());
    options.write(true).create_new(true);
    loop {
        match DiskFile::open(&name(number), &options) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|file| (name(number), file)),
        }
    }
}

fn truncate(path: &Path, at: u64) -> io::Result<()> {
    let file = DiskFile::open(path, OpenOptions::new().write(true))?;
    file.set_len(at)?;
    file.sync_all()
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
    let (name, path) = (&part.name, shell_word(&part.path));
    let command = String::from_utf8_lossy(request.args.at(0));
    let fault = if request.entry.is_some() { "Wrong number of arguments for" } else { "Unknown" };
    fatal(format!(
        "{fault} command '{command}' reading the append only file {name}, at byte {at}. Check \
         rename-command, and which server has written the file. To drop the rest of the file, \
         make a backup, then use: truncate -s {at} {path}"
    ))
}

/// The error that ends the node.
fn fatal(words: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, words)
}
