//! A store in the local file system.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use base::io::disk::{disk, parent};

use super::{ObjectStore, PutMode, Upload};
use crate::tool::{Result, at};

/// The start of the temporary name of a file. A crash can leave such a file behind.
pub(crate) const PARTIAL_PREFIX: &str = ".partial-";

/// Only the user can read new directories, because a backup has all data and password hashes.
const DIRECTORY_MODE: u32 = 0o700;
/// The usual mode of new files, which the umask restricts.
const FILE_MODE: u32 = 0o666;

pub(super) struct LocalStore;

impl ObjectStore for LocalStore {
    fn describe(&self, path: &Path) -> String {
        path.display().to_string()
    }

    fn list(&self, path: &Path) -> Result<Vec<String>> {
        let names = if_present(disk().list(path)).map_err(at(path))?.unwrap_or_default();
        Ok(names.iter().map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn open(&self, path: &Path) -> Result<Option<Box<dyn Read>>> {
        let file = if_present(File::open(path)).map_err(at(path))?;
        Ok(file.map(|file| Box::new(file) as Box<dyn Read>))
    }

    fn put(&self, path: &Path, bytes: &[u8], mode: PutMode) -> Result<bool> {
        write_atomically(path, bytes, mode).map_err(at(path))
    }

    fn upload(&self, path: &Path) -> Result<Box<dyn Upload>> {
        let file = File::create_new(path).map_err(at(path))?;
        Ok(Box::new(LocalUpload { file, path: path.to_owned() }))
    }

    fn delete(&self, path: &Path) -> Result<()> {
        if_present(fs::remove_file(path)).map(drop).map_err(at(path))
    }

    fn is_directory(&self, path: &Path) -> Result<bool> {
        Ok(path.is_dir())
    }

    fn remove_directory(&self, path: &Path) {
        // This fails, and the directory stays, if the user has put other files into it.
        let _ = fs::remove_dir(path);
    }

    fn lock(&self, path: &Path) -> Result<Option<File>> {
        create_directory(path).map_err(at(path))?;
        let lock = File::open(path).map_err(at(path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(lock)),
            Err(TryLockError::WouldBlock) => {
                Err(at(path)("Another backup is writing to the directory"))
            }
            // Some file systems have no locks.
            Err(TryLockError::Error(_)) => Ok(None),
        }
    }
}

struct LocalUpload {
    file: File,
    path: PathBuf,
}

impl Upload for LocalUpload {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.file.write_all(bytes).map_err(at(&self.path))
    }

    fn finish(self: Box<Self>) -> Result<()> {
        self.file.sync_all().map_err(at(&self.path))?;
        disk().sync_directory(parent(&self.path)).map_err(at(&self.path))
    }
}

/// Works like a node's `Replacement`, whose rename cannot be exclusive.
fn write_atomically(path: &Path, bytes: &[u8], mode: PutMode) -> io::Result<bool> {
    let directory = parent(path);
    create_directory(directory)?;

    let mut file = tempfile::Builder::new()
        .prefix(PARTIAL_PREFIX)
        .permissions(Permissions::from_mode(FILE_MODE))
        .tempfile_in(directory)?;
    file.as_file_mut().write_all(bytes)?;
    file.as_file().sync_all()?;

    let renamed = match mode {
        PutMode::Exclusive => file.persist_noclobber(path),
        PutMode::Replace => file.persist(path),
    };
    let is_written = match renamed {
        Ok(_) => true,
        Err(failure) if failure.error.kind() == ErrorKind::AlreadyExists => false,
        Err(failure) => return Err(failure.error),
    };

    // An existing file may be that of an earlier attempt, which failed at this step.
    disk().sync_directory(directory)?;
    Ok(is_written)
}

/// Creates a directory and its ancestors, such that they survive a power loss.
fn create_directory(path: &Path) -> io::Result<()> {
    let is_missing = |ancestor: &&Path| !ancestor.as_os_str().is_empty() && !ancestor.exists();
    let missing = Vec::from_iter(path.ancestors().take_while(is_missing));

    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
    for directory in missing {
        disk().sync_directory(parent(directory))?;
    }
    Ok(())
}

/// Turns the error for a path that does not exist into `None`.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}
