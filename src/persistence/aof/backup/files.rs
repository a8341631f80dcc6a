//! The three files of a backup, and the worker that writes the incremental file and the manifest.
//!
//! Until it is asked to seal, the worker uses only an open file and no names. An aborted backup
//! therefore need not wait for it before the next one starts.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use base::integrity::with_checksum_line;
use base::io::disk::writeback::Writeback;
use base::io::disk::{File, OpenMode, Replacement, disk, parent};
use base::io::net::Waker;
use base::io::reclaimer::Reclaimer;
use base::io::worker::{Handle, Step, Thread, Unparker, Worker};
use base::limits::LOG_BEHIND_BYTES_MAX;
use bytes::Bytes;
use config::Config;

use crate::aof::checksum::Checksum;
use crate::aof::files::{CHECKSUM_LABEL, SEALED_BACKUP_LINE};
use crate::aof::manifest::{BaseFormat, Manifest};

/// The absolute paths of a backup's files.
#[derive(Clone)]
pub(super) struct BackupFiles {
    pub base: PathBuf,
    pub incr_file: PathBuf,
    pub manifest: PathBuf,
    manifest_text: Vec<u8>,
}

impl BackupFiles {
    /// Creates the directory if it is missing. Fails if it has any entry.
    pub fn in_empty_directory(config: &Config) -> io::Result<BackupFiles> {
        let directory = config.path(&config.backupdirname);
        if !disk().exists(&directory) {
            disk().create_directory(&directory)?;
        }

        let files = BackupFiles::locate(config)?;
        if !disk().list(&directory)?.is_empty() {
            return Err(io::Error::other("it is not empty"));
        }
        Ok(files)
    }

    /// Fails if the directory is missing, or is that of the AOF, whose files have the same names.
    pub fn locate(config: &Config) -> io::Result<BackupFiles> {
        let directory = disk().canonicalize(&config.path(&config.backupdirname))?;
        let aof_directory = disk().canonicalize(&config.path(&config.appenddirname));
        if aof_directory.is_ok_and(|path| path == directory) {
            return Err(io::Error::other("it is the directory of the AOF"));
        }

        let path = |name: &[u8]| directory.join(OsStr::from_bytes(name));
        let prefix = &config.appendfilename[..];
        let mut manifest = Manifest::default();
        let base = path(&manifest.replace_base(prefix, BaseFormat::Rdb).name);
        let incr_file = path(&manifest.add_incr_file(prefix).name);
        let text = [&manifest.to_text()[..], SEALED_BACKUP_LINE].concat();
        Ok(BackupFiles {
            base,
            incr_file,
            manifest: path(&[prefix, b".manifest"].concat()),
            manifest_text: with_checksum_line(&text, CHECKSUM_LABEL),
        })
    }

    fn temporary_manifest(&self) -> PathBuf {
        self.manifest.with_extension("tmp")
    }

    /// Removes the files that exist. Their space is freed in the background.
    pub fn remove(&self, reclaimer: &Reclaimer) -> io::Result<()> {
        for path in [&self.manifest, &self.temporary_manifest(), &self.incr_file, &self.base] {
            let open = File::open(path);
            match disk().remove(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => reclaimer.drop_later(open),
            }
        }
        Ok(())
    }
}

enum Job {
    Append(Bytes),
    Seal { base_crc32c: u32 },
}

/// The event loop's side of the worker. Dropping it ends the worker after its queued jobs.
pub(super) struct BackupWriter {
    // Fields are dropped in order, so the worker wakes up to a closed channel.
    jobs: Sender<Job>,
    unparker: UnparkOnDrop,
    worker: Option<Handle<io::Result<()>>>,
    unwritten_bytes: Arc<AtomicU64>,
}

struct UnparkOnDrop(Unparker);

impl Drop for UnparkOnDrop {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl BackupWriter {
    /// Creates the incremental file.
    pub fn start(files: &BackupFiles, waker: &Waker) -> io::Result<BackupWriter> {
        let (jobs, inbox) = channel();
        let unwritten_bytes = Arc::new(AtomicU64::new(0));
        let worker = Thread::named("backup").waking(waker.clone()).start(BackupWorker {
            inbox,
            incr_file: disk().open(&files.incr_file, OpenMode::CreateNew)?,
            files: files.clone(),
            checksum: Checksum::default(),
            writeback: Writeback::default(),
            unwritten_bytes: Arc::clone(&unwritten_bytes),
            waker: waker.clone(),
        })?;

        let unparker = UnparkOnDrop(worker.unparker().clone());
        Ok(BackupWriter { jobs, unparker, worker: Some(worker), unwritten_bytes })
    }

    pub fn append(&self, bytes: Bytes) {
        self.unwritten_bytes.fetch_add(bytes.len() as u64, Relaxed);
        self.send(Job::Append(bytes));
    }

    /// Completes the files. The base must have its final name.
    pub fn seal(&self, base_crc32c: u32) {
        self.send(Job::Seal { base_crc32c });
    }

    fn send(&self, job: Job) {
        // If the worker has failed, `take_outcome` reports that.
        let _ = self.jobs.send(job);
        self.unparker.0.unpark();
    }

    pub fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes.load(Relaxed)
    }

    /// Returns an error, or success once all files are complete and durable.
    pub fn take_outcome(&mut self) -> Option<io::Result<()>> {
        self.worker.take_if(|worker| worker.is_done()).map(Handle::join)
    }
}

struct BackupWorker {
    inbox: Receiver<Job>,
    files: BackupFiles,
    incr_file: File,
    checksum: Checksum,
    writeback: Writeback,
    unwritten_bytes: Arc<AtomicU64>,
    waker: Waker,
}

impl Worker for BackupWorker {
    type Output = io::Result<()>;

    fn step(&mut self) -> Step<io::Result<()>> {
        match self.inbox.try_recv() {
            Ok(Job::Append(bytes)) => match self.append(&bytes) {
                Ok(()) => Step::Again,
                Err(error) => Step::Done(Err(error)),
            },
            Ok(Job::Seal { base_crc32c }) => Step::Done(self.seal(base_crc32c)),
            Err(TryRecvError::Empty) => Step::Park,
            Err(TryRecvError::Disconnected) => Step::Done(Err(ErrorKind::Interrupted.into())),
        }
    }
}

impl BackupWorker {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        (&self.incr_file).write_all(bytes)?;
        self.checksum.update(bytes);
        self.writeback.advance(&self.incr_file, bytes.len())?;

        // Clients may be waiting for the buffer to drain (`Aof::is_behind`).
        if self.unwritten_bytes.fetch_sub(bytes.len() as u64, Relaxed) > LOG_BEHIND_BYTES_MAX / 2 {
            self.waker.wake();
        }
        Ok(())
    }

    fn seal(&mut self, base_crc32c: u32) -> io::Result<()> {
        self.checksum.replace_base(base_crc32c);
        (&self.incr_file).write_all(self.checksum.seal().as_bytes())?;
        self.incr_file.sync_all()?;

        let files = &self.files;
        disk().metadata(&files.base)?;
        if disk().metadata(&files.incr_file)?.id != self.incr_file.metadata()?.id {
            return Err(io::Error::other("another program has replaced the incremental file"));
        }

        // A manifest on the disk proves that the other files are there, and complete.
        let directory = parent(&files.manifest);
        disk().sync_directory(directory)?;
        disk().sync_directory(parent(directory))?;
        Replacement::with(files.temporary_manifest(), &files.manifest_text)?
            .commit(&files.manifest)?;
        Ok(())
    }
}
