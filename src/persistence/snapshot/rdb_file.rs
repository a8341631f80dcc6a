//! Loads the node's RDB file, either in time slices at startup or all at once for DEBUG RELOAD.
//!
//! A corrupt file fails the load at startup (see `core/recovery.rs`). Any bytes that were not
//! loaded are copied elsewhere before a save can overwrite them.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use base::crc64::Digest;
use base::integrity::corrupt_file;
use base::io::clock::Stopwatch;
use base::io::disk::{File, disk, lost};
use base::text::strerror;
use storage::rdb::check;

use super::{
    LoadError, LoadOptions, LoadOutcome, LoadState, SnapshotEnv, SnapshotLoader, SnapshotOrigin,
    Snapshots,
};

/// The length of the checksum at the end of an RDB file.
const CHECKSUM_BYTES: u64 = 8;
/// The end of a file that was saved with `rdbchecksum no`: the opcode EOF, and the checksum 0.
const END_WITHOUT_CHECKSUM: [u8; 9] = *b"\xff\0\0\0\0\0\0\0\0";
/// The number of bytes that [`is_intact_file`] reads at once.
const READ_BYTES: usize = 64 * 1024;

/// The load at startup.
pub(super) struct FileLoad {
    loader: SnapshotLoader<File>,
    path: PathBuf,
    watch: Stopwatch,
}

/// What a slice of the RDB file has found. The caller handles the fields in this order.
pub struct FileSlice {
    /// The replication ID and offset stored in the file, from which the node can continue.
    pub origin: Option<SnapshotOrigin>,
    /// The cluster state that is stored in the file's `shard-entry` fields. It comes with the last
    /// slice, when the checksum has confirmed it.
    pub shard_entries: Vec<Box<[u8]>>,
    /// The databases and names of keys that were skipped because they had expired. Replicas may
    /// still have them.
    pub expired: Vec<(usize, Box<[u8]>)>,
    pub is_last: bool,
}

impl Snapshots {
    /// Begins to load the RDB file at startup. Returns false if there is none. An error is fatal.
    pub fn open_rdb_file(
        &mut self,
        options: LoadOptions,
        mut env: SnapshotEnv<'_>,
    ) -> io::Result<bool> {
        if !env.config.startup.keeps_snapshots {
            return Ok(false);
        }

        let path = env.config.path(&env.config.dbfilename);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            Err(error) => {
                let shown = path.display();
                let reason = strerror(&error);
                log::warn!("Fatal error: can't open the RDB file {shown} for reading: {reason}");
                return Err(fatal(&path, error.kind(), &reason));
            }
        };

        let bytes = file.bytes_now().unwrap_or(0);
        let loader =
            SnapshotLoader::open(file, options).map_err(|error| refused(&path, 0, &error))?;
        self.begin_load(bytes, false, &mut env);
        self.load =
            LoadState::RdbFile(Box::new(FileLoad { loader, path, watch: Stopwatch::start() }));
        Ok(true)
    }

    /// Whether the load of [`Snapshots::open_rdb_file`] runs.
    #[inline]
    pub fn is_loading_rdb_file(&self) -> bool {
        matches!(self.load, LoadState::RdbFile(_))
    }

    /// Loads the next slice of the RDB file. An error is fatal.
    pub fn load_rdb_file(&mut self, mut env: SnapshotEnv<'_>) -> io::Result<FileSlice> {
        let LoadState::RdbFile(load) = &mut self.load else { unreachable!("the RDB file is open") };
        let FileLoad { loader, path, watch } = &mut **load;
        let loaded = loader.step(&mut self.stats, &mut env).map_err(|error| {
            if let Some(reason) = loader.describe(&error) {
                log::warn!("{reason}");
                log_check(path, env.now.unix_ms());
            }
            refused(path, loader.bytes_read(), &error)
        })?;

        let is_last = loaded == LoadOutcome::All;
        if is_last {
            keep_unread_end(path, loader.bytes_read())?;
            log::info!("DB loaded from disk: {:.3} seconds", watch.elapsed_us() as f64 / 1e6);
        }
        Ok(FileSlice {
            origin: loader.take_origin(is_last, env.keyspace),
            shard_entries: if is_last { loader.take_shard_entries() } else { Vec::new() },
            expired: loader.take_expired(),
            is_last,
        })
    }

    /// Loads the whole RDB file, for DEBUG RELOAD. The caller must end the load, even after an
    /// error.
    pub fn reload(
        &mut self,
        options: LoadOptions,
        mut env: SnapshotEnv<'_>,
    ) -> io::Result<FileSlice> {
        let path = env.config.path(&env.config.dbfilename);
        let file = File::open(&path)?;
        let bytes = file.bytes_now().unwrap_or(0);
        self.begin_load(bytes, false, &mut env);

        let expired = SnapshotLoader::open(file, options).and_then(|mut loader| {
            while self.load(&mut loader, &mut env)? != LoadOutcome::All {}
            Ok(loader.take_expired())
        });
        let expired = expired.or_else(|error| {
            // The node keeps running with only some of the keys, and its next save replaces the
            // file.
            let copy = lost::copy_end(&path, 0)?;
            log::warn!("The file is copied to {}", copy.display());
            Err(refused(&path, bytes, &error))
        })?;

        log::info!("DB reloaded by DEBUG RELOAD");
        Ok(FileSlice { origin: None, shard_entries: Vec::new(), expired, is_last: true })
    }
}

/// Copies any bytes after the end of the snapshot, because the next save replaces the file. Such
/// bytes exist if an AOF was given the RDB file's name.
fn keep_unread_end(path: &Path, end: u64) -> io::Result<()> {
    let unread_bytes = disk().metadata(path).map_or(0, |file| file.bytes.saturating_sub(end));
    // A flipped bit in the header can name a version from before there were checksums.
    if unread_bytes == CHECKSUM_BYTES {
        return Err(corrupt_file(message(path, "the version in its header has no checksum")));
    }

    if unread_bytes > 0 {
        let copy = lost::copy_end(path, end).map_err(|error| {
            let reason = strerror(&error);
            fatal(path, error.kind(), &format!("Can't copy the bytes after byte {end}: {reason}"))
        })?;
        log::warn!("The bytes after the end of the snapshot are copied to {}", copy.display());
    }
    Ok(())
}

/// Logs the report of `redis-check-rdb` about a file that cannot be loaded.
fn log_check(path: &Path, now_ms: u64) {
    let mut report = Vec::new();
    let name = path.display().to_string();
    // If the check itself fails, the report contains the error.
    let _ = check::check(&name, File::open(path), now_ms as i64, &mut report);
    for line in report.split(|&byte| byte == b'\n').filter(|line| !line.is_empty()) {
        log::warn!("{}", String::from_utf8_lossy(line));
    }
    log::warn!("Terminating server after rdb file reading failure.");
}

/// Whether an RDB file is as its writer has left it, as far as its checksum tells. If the load of a
/// corrupt file fails before the end, the error can be any, even one about an unsupported type.
pub fn is_intact_file(path: &Path) -> bool {
    let check = || -> io::Result<bool> {
        let mut file = File::open(path)?;
        let mut end = END_WITHOUT_CHECKSUM;
        let at = file.bytes_now()?.saturating_sub(end.len() as u64);
        file.read_exact_at(&mut end, at)?;
        if end == END_WITHOUT_CHECKSUM {
            return Ok(true);
        }

        let mut digest = Digest::new();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match file.read(&mut buffer)? {
                // The checksum of a file that ends with its own checksum is 0.
                0 => return Ok(digest.checksum() == 0 && end != [0; 9]),
                count => digest.update(&buffer[..count]),
            }
        }
    };
    check().unwrap_or(false)
}

/// The error for a file that cannot be loaded.
fn refused(path: &Path, at: u64, error: &LoadError) -> io::Error {
    log::warn!("{error}");
    let why = format!("{error} (at byte {at})");
    if is_intact_file(path) {
        fatal(path, ErrorKind::InvalidData, &why)
    } else {
        corrupt_file(message(path, &why))
    }
}

fn fatal(path: &Path, kind: ErrorKind, why: &str) -> io::Error {
    io::Error::new(kind, message(path, why))
}

fn message(path: &Path, why: &str) -> String {
    let path = base::io::descriptors::absolute(path);
    format!("Fatal error loading the DB from {}: {why}. Exiting.", path.display())
}
