//! Loads the snapshot at the start. The file is opened before the node accepts clients. It is
//! loaded in slices, and between slices clients get the error `LOADING`. A damaged file ends the
//! node. No file changes before the load has succeeded.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::file::remove_leftovers;
use super::loader::{Duplicates, LoadError, Loaded, Loader};
use crate::aof::checksum::Checksum;
use crate::aof::files::AofFiles;
use crate::aof::lost;
use crate::clients::ClientId;
use crate::cluster::Env;
use crate::config::strerror;
use crate::core::tasks::Reload;
use crate::io::clock::Stopwatch;
use crate::io::disk::{File, disk};
use crate::keyspace::Free;
use crate::rdb::check;
use crate::resp::Error;
use crate::server::Node;

/// A running load.
pub struct Loading {
    loader: Loader<File>,
    path: PathBuf,
    watch: Stopwatch,
}

impl Node {
    /// Opens the snapshot, if it exists, and loads the first slice. A small snapshot needs only one
    /// slice. If `appendonly` is set and an append-only file exists, that file is loaded instead,
    /// because it is newer.
    pub(crate) fn begin_load(&mut self) -> io::Result<()> {
        if self.core.config.appendonly {
            let files = AofFiles::for_load(&self.core.config)?;
            if !files.manifest().is_empty() {
                return self.begin_aof_load(files, None);
            }
        }
        let config = &self.core.config;
        let path = config.path(&config.dbfilename);
        let opened = match config.startup.keeps_snapshots {
            true => File::open(&path),
            false => Err(ErrorKind::NotFound.into()),
        };
        let file = match opened {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return self.snapshot_loaded(),
            Err(error) => {
                let (shown, words) = (path.display(), strerror(&error));
                log::warn!("Fatal error: can't open the RDB file {shown} for reading: {words}");
                return Err(fatal(&path, error.kind(), &words));
            }
        };
        let bytes = file.bytes_now().unwrap_or(0);
        let loader = Loader::begin(&mut self.core, file, bytes, Duplicates::Refused);
        let mut loader = loader.map_err(|error| refused(&path, 0, &error))?;
        loader.continues_history = true;
        self.loading = Some(Box::new(Loading { loader, path, watch: Stopwatch::start() }));
        self.load_on()
    }

    /// Loads a slice if a load is running.
    pub(crate) fn load_on(&mut self) -> io::Result<()> {
        let Some(mut loading) = self.loading.take() else { return Ok(()) };
        match loading.loader.slice(&mut self.core, false) {
            Ok(Loaded::Part | Loaded::Starved) => self.loading = Some(loading),
            Ok(Loaded::All) => {
                let seconds = loading.watch.elapsed_us() as f64 / 1e6;
                keep_unread_end(&loading.path, loading.loader.bytes_read())?;
                log::info!("DB loaded from disk: {seconds:.3} seconds");
                self.core.end_load();
                self.snapshot_loaded()?;
            }
            Err(error) => {
                if let Some(words) = loading.loader.describe(&error) {
                    log::warn!("{words}");
                    log_check(&loading.path, self.core.now.ms());
                }
                return Err(refused(&loading.path, loading.loader.bytes_read(), &error));
            }
        }
        Ok(())
    }

    /// If the append-only file is switched on, makes the loaded keys its first base.
    fn snapshot_loaded(&mut self) -> io::Result<()> {
        if self.core.config.appendonly || self.core.config.startup.keeps_snapshots {
            remove_leftovers(&self.core.config);
        }
        if self.core.config.appendonly {
            let files = AofFiles::open(&self.core.config)?;
            self.open_aof(files, Checksum::default())?;
        }
        self.loaded();
        Ok(())
    }

    /// DEBUG RELOAD: saves all keys and loads them again. No client is served meanwhile.
    pub(crate) fn reload(&mut self, client: Option<ClientId>, how: Reload) {
        let outcome = match how.nosave || self.save() {
            true => self.load_again(how).map_err(|error| {
                log::warn!("{error}");
                self.core.end_load();
                Error::err("Error trying to load the RDB dump, check server logs.")
            }),
            false => Err(Error::Custom("ERR".into())),
        };
        if how.nosave {
            self.leave_history("DEBUG RELOAD NOSAVE has loaded other data".into());
        }
        self.answer(client, outcome);
    }

    fn load_again(&mut self, how: Reload) -> io::Result<()> {
        if !how.noflush {
            self.core.keyspace.flush(None, Free::Now);
            self.core.scripts.flush_libraries();
        }
        let path = self.core.config.path(&self.core.config.dbfilename);
        let file = File::open(&path)?;
        let bytes = file.bytes_now().unwrap_or(0);
        let duplicates = if how.merge { Duplicates::Replaced } else { Duplicates::Refused };
        let loaded = Loader::begin(&mut self.core, file, bytes, duplicates)
            .and_then(|mut loader| loader.slice(&mut self.core, true));
        if let Err(error) = loaded {
            // The node continues with a part of the keys. Its next save replaces the file.
            let copy = lost::copy_end(&path, 0)?;
            log::warn!("The file is copied to {}", copy.display());
            return Err(refused(&path, bytes, &error));
        }
        self.core.end_load();
        log::info!("DB reloaded by DEBUG RELOAD");
        Ok(())
    }

    /// Runs after the load: tells the cluster which slots have keys, connects to the primary, and
    /// begins to serve clients.
    pub(crate) fn loaded(&mut self) {
        let copied = self.core.copied();
        let env = Env { now_ms: self.core.now.ms(), keys: &self.core.keyspace, copied };
        if let Some(cluster) = &mut self.core.cluster {
            cluster.account_for_keys(true, env);
            let loaded = self.core.replication.history().previous.as_ref();
            cluster.note_loaded(loaded.map_or(0, |&(_, offset)| offset));
        }
        self.follow_configured();
        self.announce_ready();
    }
}

/// Copies the bytes after the end of a snapshot, because the next save replaces the file. An
/// append-only file under the name of a snapshot has such bytes.
fn keep_unread_end(path: &Path, end: u64) -> io::Result<()> {
    if disk().metadata(path).is_ok_and(|metadata| metadata.bytes > end) {
        let copy = lost::copy_end(path, end).map_err(|error| {
            let words = strerror(&error);
            fatal(path, error.kind(), &format!("Can't copy the bytes after byte {end}: {words}"))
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

/// The fatal error for a damaged file.
fn refused(path: &Path, at: u64, error: &LoadError) -> io::Error {
    log::warn!("{error}");
    fatal(path, ErrorKind::InvalidData, &format!("{error} (at byte {at})"))
}

fn fatal(path: &Path, kind: ErrorKind, why: &str) -> io::Error {
    let path = crate::io::descriptors::absolute(path);
    let path = path.display();
    io::Error::new(kind, format!("Fatal error loading the DB from {path}: {why}. Exiting."))
}
