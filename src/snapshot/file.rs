//! Writes snapshots to files, or to a stream for replicas. A file has a temporary name until it is
//! complete and on the disk. Then it replaces the last snapshot, so a complete file exists at every
//! moment. Each snapshot has its own thread, which compresses, writes and syncs. The loop sends the
//! parts of the snapshot to this thread and checks its progress.

use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::io::net::Waker;
use bytes::Bytes;

use crate::aof::checksum::Checksum;
use crate::base::alloc;
use crate::base::limits::{
    SNAPSHOT_BYTES_MAX, SNAPSHOT_BYTES_NONE, SNAPSHOT_BYTES_SCARCE, SYNC_CHUNK_BYTES,
    SYNC_PIECES_MAX,
};
use crate::config::{Config, strerror};
use crate::io::clock;
use crate::io::disk::space::Space;
use crate::io::disk::writeback::Writeback;
use crate::io::disk::{Advice, File, Mode, disk};
use crate::io::worker::Thread;
use crate::io::yielding::{Stretch, WRITE_BYTES_MAX, Yielding};
use crate::keyspace::snapshot::Room;
use crate::rdb::writer::{FileOptions, FileWriter, Form, Part, Parts};

/// The polling interval while the loop waits for the thread.
const LOOK: Duration = Duration::from_micros(100);
/// The longest sleep of the thread before it checks whether the snapshot was cancelled.
const NAP_US: u64 = 10_000;

/// The step at which a save has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Creating the temporary file.
    Open,
    /// Writing to the file.
    Write,
    /// Syncing the file.
    Sync,
    /// Renaming the file.
    Rename,
    /// Syncing the directory.
    SyncDirectory,
}

/// Why a snapshot was not saved.
#[derive(Debug)]
pub struct SaveError {
    stage: Stage,
    error: io::Error,
}

impl SaveError {
    fn at(stage: Stage) -> impl FnOnce(io::Error) -> SaveError {
        move |error| SaveError { stage, error }
    }

    /// Logs the error.
    pub fn log(&self, places: &Places) {
        let words = strerror(&self.error);
        let (temporary, target) = (places.temporary.display(), places.target.display());
        match self.stage {
            Stage::Open => {
                log::warn!("Failed opening the temp RDB file {temporary} for saving: {words}");
            }
            Stage::Write | Stage::Sync => {
                log::warn!("Write error while saving DB to the disk({:?}): {words}", self.stage);
            }
            Stage::Rename => log::warn!(
                "Error moving temp DB file {temporary} on the final destination {target}: {words}"
            ),
            Stage::SyncDirectory => {
                log::warn!("Failed to fsync directory while saving DB: {words}");
            }
        }
    }
}

/// The two paths of a snapshot. Both are empty for a stream.
#[derive(Clone, Debug, Default)]
pub struct Places {
    /// The path while the file is written.
    pub temporary: PathBuf,
    /// The path of the complete file.
    pub target: PathBuf,
}

impl Places {
    /// The paths of an RDB file.
    pub fn of_snapshot(config: &Config, number: u64) -> Places {
        let temporary = format!("temp-{}-{number}.rdb", std::process::id());
        Places {
            temporary: config.path(temporary.as_bytes()),
            target: config.path(&config.dbfilename),
        }
    }

    /// The paths of the RDB file that a process saves at its end. The temporary name is the same as
    /// in Redis. A process saves only one such file at a time, so the name needs no number.
    pub fn of_last_snapshot(config: &Config) -> Places {
        let temporary = format!("temp-{}.rdb", std::process::id());
        Places { temporary: config.path(temporary.as_bytes()), ..Places::of_snapshot(config, 0) }
    }

    /// The paths of a base of the append-only file. The manifest does not name `target` yet.
    pub fn of_base(config: &Config, number: u64) -> Places {
        let process = std::process::id();
        let path = |kind: &str| {
            config.path(format!("temp-rewriteaof{kind}-{process}-{number}.aof").as_bytes())
        };
        Places { temporary: path(""), target: path("-bg") }
    }

    /// Creates the temporary file. It is locked until it is closed, so that [`remove_leftovers`]
    /// does not remove it. Some file systems do not support locks.
    pub(crate) fn create(&self) -> io::Result<File> {
        let file = disk().open(&self.temporary, Mode::Truncate)?;
        let _ = file.try_lock();
        Ok(file)
    }

    fn directory(&self) -> &Path {
        self.target.parent().unwrap_or(Path::new("/"))
    }
}

/// Whether a file has a name of `Places::temporary`, or of the target of a base.
fn is_temporary(name: &str) -> bool {
    let middle = name.strip_prefix("temp-").and_then(|rest| match rest.strip_suffix(".rdb") {
        Some(numbers) => Some(numbers),
        None => {
            let rest = rest.strip_prefix("rewriteaof-")?.strip_suffix(".aof")?;
            Some(rest.strip_prefix("bg-").unwrap_or(rest))
        }
    });
    let numbers = middle.and_then(|middle| middle.split_once('-'));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    numbers.is_some_and(|(process, number)| is_number(process) && is_number(number))
}

/// Removes the temporary files of nodes that were killed while they saved. A running node has a
/// lock on its files.
pub fn remove_leftovers(config: &Config) {
    let places = Places::of_last_snapshot(config);
    // A directory that cannot be read is reported by the load.
    for name in disk().list(places.directory()).unwrap_or_default() {
        let path = places.directory().join(&name);
        // In a container, the process has the same ID after each start. A file `temp-ID.rdb` with
        // another ID stays, because it may belong to Redis or to a user.
        let is_last = places.temporary.file_name() == Some(&name);
        let is_ours = is_last || name.to_str().is_some_and(is_temporary);
        let is_target = places.target.file_name() == Some(&name);
        if is_ours && !is_target && File::open(&path).is_ok_and(|file| file.try_lock().is_ok()) {
            log::info!("Removing {}, which an interrupted save has left", path.display());
            // The next start tries it again.
            let _ = disk().remove(&path);
        }
    }
}

/// The result of writing a snapshot.
#[derive(Debug)]
pub enum Ended {
    /// The snapshot is complete. If it is a file, it is at `Places::target`. The value is the
    /// [`Checksum`] of a file.
    Saved(u32),
    /// The snapshot was cancelled.
    GivenUp,
    /// Writing has failed.
    Failed(SaveError),
}

/// The values of `Shared::fate`. A snapshot is open until it is either cancelled or about to be
/// renamed.
const OPEN: u8 = 0;
const GIVEN_UP: u8 = 1;
const COMMITTED: u8 = 2;

/// The state that the loop and the thread share.
#[derive(Default)]
struct Shared {
    /// `OPEN` first, then `GIVEN_UP` or `COMMITTED`. It changes only once.
    fate: AtomicU8,
    /// The size of the parts that are not written yet.
    waiting: AtomicUsize,
    /// The number of keys that were written.
    keys: AtomicU64,
    /// Whether the thread has finished writing.
    finished: AtomicBool,
    /// Whether DEBUG STOP-SAVING has cancelled the snapshot, which must count as a failure.
    broken: AtomicBool,
    /// The number of pieces in the stream that the loop has not taken yet.
    pieces: AtomicUsize,
    /// Whether the loop waits for the thread. Then the thread must not wait for the loop.
    loop_waits: Arc<AtomicBool>,
    /// Whether the file stays in the page cache, because replicas will get it soon.
    keeps_cached: AtomicBool,
}

impl Shared {
    fn is_given_up(&self) -> bool {
        self.fate.load(Relaxed) == GIVEN_UP
    }
}

/// A snapshot that a thread writes. Dropping this value cancels the snapshot and waits for the
/// thread.
pub struct Writing {
    /// The paths of the file.
    pub places: Places,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Ended>>,
}

impl Writing {
    /// Starts a thread that writes the file. The thread wakes the loop when it needs more parts and
    /// when it has finished. The returned [`Outbox`] takes the parts.
    pub fn start(
        config: &Config,
        places: Places,
        options: FileOptions,
        waker: Waker,
    ) -> io::Result<(Writing, Outbox)> {
        Writing::start_to(config, Target::File(places), options, waker, Arc::default())
    }

    /// Like [`Writing::start`], but the thread sends the bytes to the returned stream instead of a
    /// file. To end the snapshot early, drop the stream and call [`Writing::give_up`]. `loop_waits`
    /// is true while the event loop waits for the thread.
    pub fn stream(
        config: &Config,
        options: FileOptions,
        waker: Waker,
        loop_waits: Arc<AtomicBool>,
    ) -> io::Result<(Writing, Outbox, Stream)> {
        let shared = Arc::new(Shared { loop_waits, ..Shared::default() });
        let (sender, pieces) = channel();
        let stream = Stream { pieces, shared: Arc::clone(&shared) };
        let pipe = Pipe { pieces: sender, shared: Arc::clone(&shared), waker: waker.clone() };
        let target = Target::Stream(pipe);
        let (writing, outbox) = Writing::start_to(config, target, options, waker, shared)?;
        Ok((writing, outbox, stream))
    }

    fn start_to(
        config: &Config,
        target: Target,
        options: FileOptions,
        waker: Waker,
        shared: Arc<Shared>,
    ) -> io::Result<(Writing, Outbox)> {
        let (cpulist, incremental) = match options.form {
            Form::Rdb { is_base: false } | Form::OlderRdb => {
                (config.bgsave_cpulist.clone(), config.rdb_save_incremental_fsync)
            }
            Form::Rdb { is_base: true } | Form::Commands { .. } => {
                (config.aof_rewrite_cpulist.clone(), config.aof_rewrite_incremental_fsync)
            }
        };
        let (parts, inbox) = channel();
        let places = match &target {
            Target::File(places) => places.clone(),
            Target::Stream(_) => Places::default(),
        };
        let thread_state = WriteThread {
            target,
            options,
            incremental,
            delay: config.rdb_key_save_delay,
            inbox,
            shared: Arc::clone(&shared),
            waker,
        };
        let thread = Thread::named("snapshot").pinned(cpulist).low_priority();
        let thread = thread.spawn(move || thread_state.run())?;
        let outbox = Outbox { parts, shared: Arc::clone(&shared) };
        Ok((Writing { places, shared, thread: Some(thread) }, outbox))
    }

    /// The number of keys that were written.
    pub fn keys_written(&self) -> u64 {
        self.shared.keys.load(Relaxed)
    }

    /// Keeps the file in the page cache.
    pub fn keep_cached(&self) {
        self.shared.keeps_cached.store(true, Relaxed);
    }

    /// The memory of the parts that are not written yet.
    pub fn held_bytes(&self) -> u64 {
        self.shared.waiting.load(Relaxed) as u64
    }

    /// Whether the thread has finished writing.
    pub fn has_finished(&self) -> bool {
        self.shared.finished.load(Acquire)
    }

    /// Whether the thread has ended, so that [`Writing::wait`] returns at once.
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Cancels the snapshot. If the thread has already begun to rename the file, waits until the
    /// thread has finished. So this file cannot replace a later one.
    pub fn give_up(&self) {
        while !self.try_give_up() && !self.has_finished() {
            clock::sleep(LOOK);
        }
    }

    /// Cancels the snapshot without waiting. Returns false if it is too late for that.
    pub fn try_give_up(&self) -> bool {
        self.shared.fate.compare_exchange(OPEN, GIVEN_UP, AcqRel, Acquire) != Err(COMMITTED)
    }

    /// Makes the snapshot fail.
    pub fn fail(&self) {
        self.shared.broken.store(true, Relaxed);
        self.give_up();
    }

    /// Waits until the thread has ended. Returns the result.
    pub fn wait(mut self) -> Ended {
        self.join()
    }

    fn join(&mut self) -> Ended {
        let ended = self.thread.take().map(JoinHandle::join);
        let panicked = || SaveError::at(Stage::Write)(io::Error::other("the thread panicked"));
        match ended {
            Some(Ok(ended)) => ended,
            Some(Err(_)) => Ended::Failed(panicked()),
            None => Ended::GivenUp,
        }
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.give_up();
        self.join();
    }
}

/// Sends the parts of a file to the thread.
pub struct Outbox {
    parts: Sender<Part>,
    shared: Arc<Shared>,
}

impl Outbox {
    fn waiting(&self) -> usize {
        // If the thread has ended, nobody writes the remaining parts.
        if self.shared.finished.load(Acquire) { 0 } else { self.shared.waiting.load(Relaxed) }
    }
}

impl Parts for Outbox {
    fn send(&mut self, part: Part) {
        while self.waiting() > SNAPSHOT_BYTES_MAX {
            self.shared.loop_waits.store(true, Relaxed);
            clock::sleep(LOOK);
            self.shared.loop_waits.store(false, Relaxed);
        }
        self.shared.waiting.fetch_add(part.weight(), Relaxed);
        // If the thread has ended, it needs no more parts.
        let _ = self.parts.send(part);
    }

    fn room(&self) -> Room {
        match self.waiting() {
            0..SNAPSHOT_BYTES_SCARCE => Room::Free,
            SNAPSHOT_BYTES_SCARCE..SNAPSHOT_BYTES_NONE => Room::Scarce,
            _ => Room::None,
        }
    }
}

/// Where the thread writes to.
enum Target {
    /// A file.
    File(Places),
    /// Replicas.
    Stream(Pipe),
}

/// The state of the writing thread.
struct WriteThread {
    target: Target,
    options: FileOptions,
    incremental: bool,
    delay: i32,
    inbox: Receiver<Part>,
    shared: Arc<Shared>,
    waker: Waker,
}

impl WriteThread {
    fn run(self) -> Ended {
        let mut checksum = Checksum::default();
        let saved = self.save(&mut checksum);
        if let Target::File(places) = &self.target
            && !matches!(saved, Ok(true))
        {
            // The file may not exist.
            let _ = disk().remove(&places.temporary);
        }
        let WriteThread { inbox, shared, waker, .. } = self;
        // Drops the values that were lent to the thread.
        drop(inbox);
        alloc::publish_thread();
        shared.finished.store(true, Release);
        waker.wake();
        match saved {
            Ok(true) => Ended::Saved(checksum.value()),
            _ if shared.broken.load(Relaxed) => {
                let error = io::Error::from_raw_os_error(libc::EINTR);
                Ended::Failed(SaveError::at(Stage::Write)(error))
            }
            Ok(false) => Ended::GivenUp,
            Err(_) if shared.is_given_up() => Ended::GivenUp,
            Err(error) => Ended::Failed(error),
        }
    }

    /// Writes the snapshot. Returns false if it was cancelled.
    fn save(&self, checksum: &mut Checksum) -> Result<bool, SaveError> {
        match &self.target {
            Target::File(places) => self.save_file(places, checksum),
            Target::Stream(pipe) => self.write(&mut &*pipe).map_err(SaveError::at(Stage::Write)),
        }
    }

    /// Writes the file. Returns false if the snapshot was cancelled.
    fn save_file(&self, places: &Places, checksum: &mut Checksum) -> Result<bool, SaveError> {
        let file = places.create().map_err(SaveError::at(Stage::Open))?;
        let writeback = self.incremental.then(Writeback::default);
        let mut file =
            Paced { file, space: Space::default(), writeback, checksum, shared: &self.shared };
        if !self.write(&mut file).map_err(SaveError::at(Stage::Write))? {
            return Ok(false);
        }
        file.file.sync_all().map_err(SaveError::at(Stage::Sync))?;
        file.release_pages(0..file.file.bytes_now().unwrap_or(0));
        if self.shared.fate.compare_exchange(OPEN, COMMITTED, AcqRel, Acquire).is_err() {
            return Ok(false);
        }
        let Places { temporary, target } = places;
        disk().rename(temporary, target).map_err(SaveError::at(Stage::Rename))?;
        // The file stays open until the rename, because its lock protects the temporary name.
        // Closing it now frees a descriptor for syncing the directory.
        drop(file);
        let synced = disk().sync_directory(places.directory());
        synced.map_err(SaveError::at(Stage::SyncDirectory))?;
        Ok(true)
    }

    /// Writes all parts. Returns false if the snapshot was cancelled.
    fn write(&self, file: &mut dyn Write) -> io::Result<bool> {
        let mut buffered = BufWriter::with_capacity(WRITE_BYTES_MAX, file);
        let written = self.write_parts(&mut buffered);
        // A complete snapshot is flushed already. The rest of an incomplete one is discarded.
        drop(buffered.into_parts());
        written
    }

    fn write_parts(&self, file: impl Write) -> io::Result<bool> {
        let stretch = Stretch::begin();
        let mut writer = FileWriter::new(Yielding::new(&stretch, file), &self.options);
        while let Ok(part) = self.inbox.recv() {
            if self.shared.is_given_up() {
                return Ok(false);
            }
            let (weight, is_end) = (part.weight(), matches!(part, Part::End));
            let was_lent = matches!(part, Part::Lent(..));
            let keys = writer.write(part)?;
            self.note_keys(keys);
            alloc::publish_thread();
            let before = self.shared.waiting.fetch_sub(weight, Relaxed);
            let after = before - weight;
            let made_room = before >= SNAPSHOT_BYTES_SCARCE && after < SNAPSHOT_BYTES_SCARCE;
            if made_room || was_lent {
                // The loop may have ended.
                self.waker.wake();
            }
            if is_end {
                return Ok(true);
            }
            stretch.yield_if_over();
        }
        Ok(false)
    }

    /// Counts keys and applies `rdb-key-save-delay`. A positive value is the sleep for each key in
    /// microseconds. A negative value is the number of keys for one microsecond of sleep.
    fn note_keys(&self, keys: u64) {
        let delay_us = u64::from(self.delay.unsigned_abs());
        if self.delay <= 0 {
            self.shared.keys.fetch_add(keys, Relaxed);
            let us = keys.checked_div(delay_us).unwrap_or(0);
            return self.nap(us);
        }
        for _ in 0..keys {
            self.nap(delay_us);
            self.shared.keys.fetch_add(1, Relaxed);
        }
    }

    fn nap(&self, us: u64) {
        let mut left_us = us;
        while left_us > 0 && !self.shared.is_given_up() {
            clock::sleep(Duration::from_micros(left_us.min(NAP_US)));
            left_us = left_us.saturating_sub(NAP_US);
        }
    }
}

/// The bytes of a streamed snapshot, for the loop.
pub struct Stream {
    pieces: Receiver<Bytes>,
    shared: Arc<Shared>,
}

impl Stream {
    /// Whether bytes wait for the loop.
    pub fn has_pieces(&self) -> bool {
        self.shared.pieces.load(Relaxed) > 0
    }

    /// Returns the next bytes. The error is `Disconnected` after the last bytes.
    pub fn take(&self) -> Result<Bytes, TryRecvError> {
        let piece = self.pieces.try_recv()?;
        self.shared.pieces.fetch_sub(1, Relaxed);
        Ok(piece)
    }
}

/// Passes the bytes of a snapshot from its thread to the loop, which sends them to replicas.
struct Pipe {
    pieces: Sender<Bytes>,
    shared: Arc<Shared>,
    waker: Waker,
}

impl Pipe {
    /// Waits while the loop has enough bytes, unless the loop itself waits for this thread.
    fn wait_for_loop(&self) {
        let shared = &self.shared;
        while shared.pieces.load(Relaxed) >= SYNC_PIECES_MAX
            && !shared.loop_waits.load(Relaxed)
            && !shared.is_given_up()
        {
            clock::sleep(LOOK);
        }
    }
}

impl Write for &Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = Bytes::copy_from_slice(&bytes[..bytes.len().min(SYNC_CHUNK_BYTES)]);
        let count = piece.len();
        self.wait_for_loop();
        self.shared.pieces.fetch_add(1, Relaxed);
        // The loop has dropped the other end if no replica needs the snapshot.
        self.pieces.send(piece).map_err(|_| io::ErrorKind::BrokenPipe)?;
        // The loop may have ended.
        self.waker.wake();
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that goes to the disk while it grows, and then leaves the page cache.
struct Paced<'a> {
    file: File,
    space: Space,
    /// `None` without `rdb-save-incremental-fsync` or `aof-rewrite-incremental-fsync`.
    writeback: Option<Writeback>,
    checksum: &'a mut Checksum,
    shared: &'a Shared,
}

impl Paced<'_> {
    /// Removes a range from the page cache. Pages that the system is still writing stay there.
    fn release_pages(&self, range: Range<u64>) {
        if !self.shared.keeps_cached.load(Relaxed) {
            // Some file systems do not support `fadvise`.
            let _ = self.file.advise(Advice::Uncache, range);
        }
    }
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.space.claim(&self.file, bytes.len())?;
        let count = (&self.file).write(bytes)?;
        self.checksum.update(&bytes[..count]);
        if let Some(writeback) = &mut self.writeback {
            let on_disk = writeback.advance(&self.file, count)?;
            self.release_pages(on_disk);
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_removes_only_its_own_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::default().dir(dir.path()).unwrap();
        let config = config.set("dbfilename", "temp-2024-01.rdb").unwrap();
        let last = format!("temp-{}.rdb", std::process::id());
        let names = [&last, "temp-7-1.rdb", "temp-20240101.rdb", "temp-2024-01.rdb"];
        let paths = names.map(|name| dir.path().join(name));
        paths.iter().for_each(|path| std::fs::write(path, "REDIS").unwrap());
        remove_leftovers(&config);
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true]);
    }
}
