//! Atomic file replacement: write a temporary file, fsync it, rename it over the target, and fsync
//! the directory. Whenever a crash happens, the target has either the old or the new contents.

use std::io::{self, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::{File, OpenMode, disk, parent};
use crate::rng;

/// A step of a replacement. Messages for the operator name the step that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceStage {
    /// Creating the temporary file.
    Open,
    /// Writing to it.
    Write,
    /// Syncing it.
    Sync,
    /// Giving it the name of the target.
    Rename,
    /// Syncing the directory. The target has the new contents, but a power loss may undo that.
    SyncDirectory,
}

/// Why a file was not replaced.
#[derive(Debug)]
pub struct ReplaceError {
    /// Before [`ReplaceStage::SyncDirectory`], the target is unchanged.
    pub stage: ReplaceStage,
    /// The error of the system.
    pub error: io::Error,
}

impl ReplaceStage {
    /// Returns a closure for `map_err` that attributes an I/O error to this stage.
    pub fn failed(self) -> impl FnOnce(io::Error) -> ReplaceError {
        move |error| ReplaceError { stage: self, error }
    }
}

impl From<ReplaceError> for io::Error {
    fn from(failure: ReplaceError) -> io::Error {
        failure.error
    }
}

/// The new contents of a file, under a temporary name. Dropping this value before the rename
/// removes the temporary file.
#[derive(Debug)]
pub struct Replacement {
    temporary: Temporary,
    file: File,
}

/// The path of a temporary file, which is deleted on drop unless the path has been taken.
#[derive(Debug)]
struct Temporary(Option<PathBuf>);

impl Drop for Temporary {
    fn drop(&mut self) {
        // Errors are ignored, because the next startup overwrites or removes a leftover file.
        if let Some(path) = &self.0 {
            let _ = disk().remove(path);
        }
    }
}

impl Replacement {
    /// Creates an empty file at `temporary`, which must be on the volume of the target. The file is
    /// locked while it is open, so other nodes can tell it from the leftover of a crash.
    pub fn create(temporary: PathBuf) -> Result<Replacement, ReplaceError> {
        Replacement::open(temporary, OpenMode::Truncate)
    }

    fn open(temporary: PathBuf, mode: OpenMode) -> Result<Replacement, ReplaceError> {
        let file = disk().open(&temporary, mode).map_err(ReplaceStage::Open.failed())?;
        // Some file systems have no locks.
        let _ = file.try_lock();
        Ok(Replacement { temporary: Temporary(Some(temporary)), file })
    }

    /// Like [`Replacement::create`], but also writes `contents`.
    pub fn with(temporary: PathBuf, contents: &[u8]) -> Result<Replacement, ReplaceError> {
        Replacement::create(temporary)?.filled(contents)
    }

    /// Like [`Replacement::with`], for a file that only its owner may read.
    pub fn private(temporary: PathBuf, contents: &[u8]) -> Result<Replacement, ReplaceError> {
        Replacement::open(temporary, OpenMode::Private)?.filled(contents)
    }

    fn filled(self, contents: &[u8]) -> Result<Replacement, ReplaceError> {
        self.file().write_all(contents).map_err(ReplaceStage::Write.failed())?;
        Ok(self)
    }

    /// The temporary file, for writing and reading.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        self.temporary.0.as_deref().expect("only the rename takes the name")
    }

    /// Fsyncs the contents. This slow step is separate from the rename so that the caller can still
    /// abort afterwards.
    pub fn sync(self) -> Result<Synced, ReplaceError> {
        self.file.sync_all().map_err(ReplaceStage::Sync.failed())?;
        Ok(Synced(self))
    }

    /// Performs all remaining steps. Returns the open file, which now has the name `target`.
    pub fn commit(self, target: &Path) -> Result<File, ReplaceError> {
        self.sync()?.commit(target)
    }
}

/// A [`Replacement`] whose contents are on the disk.
#[derive(Debug)]
pub struct Synced(Replacement);

impl Synced {
    /// The temporary file, for reading.
    pub fn file(&self) -> &File {
        self.0.file()
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Gives the file the name `target`. Until the directory is synced, a power loss may bring back
    /// the old contents.
    pub fn rename(mut self, target: &Path) -> Result<File, ReplaceError> {
        disk().rename(self.path(), target).map_err(ReplaceStage::Rename.failed())?;
        self.0.temporary.0 = None;
        Ok(self.0.file)
    }

    /// Renames the file and syncs the directory.
    pub fn commit(self, target: &Path) -> Result<File, ReplaceError> {
        let file = self.rename(target)?;
        disk().sync_directory(parent(target)).map_err(ReplaceStage::SyncDirectory.failed())?;
        Ok(file)
    }
}

/// Replaces the contents of an operator-owned file, preserving its permissions. A file that is
/// itself a mount point, as is common in containers, cannot be renamed over and is overwritten in
/// place instead.
pub fn overwrite(path: &Path, text: &[u8]) -> io::Result<()> {
    let new = Replacement::create(parent(path).join(format!(".tmp{}", &rng::hex_id()[..12])))?;
    if let Ok(old) = disk().metadata(path) {
        new.file().set_permissions(old.permissions)?;
    }
    new.file().write_all(text)?;

    match new.commit(path) {
        Err(refused) if refused.error.raw_os_error() == Some(libc::EBUSY) => {
            write_in_place(path, text)
        }
        committed => Ok(committed.map(drop)?),
    }
}

/// Overwrites a file in place, as safely as that is possible:
///
/// - If the file must grow, it is first padded with newlines, so that a full disk is detected while
///   the old text is still intact.
/// - A single write then stores the new text, padded to the old length if it is shorter.
/// - Finally the file is truncated to the new length.
///
/// If any step fails, the old text is written back.
fn write_in_place(path: &Path, text: &[u8]) -> io::Result<()> {
    let old = disk().read(path)?;
    let file = disk().open(path, OpenMode::Edit)?;
    let write_at = |bytes: &[u8], offset: usize| {
        file.set_position(SeekFrom::Start(offset as u64))?;
        (&file).write_all(bytes)
    };

    let mut padded = text.to_vec();
    padded.resize(text.len().max(old.len()), b'\n');
    let replace = || {
        write_at(&vec![b'\n'; padded.len() - old.len()], old.len())?;
        file.sync_all()?;
        write_at(&padded, 0)?;
        file.sync_all()?;
        file.set_len(text.len() as u64)?;
        file.sync_all()
    };

    replace().inspect_err(|_| {
        if let Err(error) = write_at(&old, 0).and_then(|()| file.set_len(old.len() as u64)) {
            log::warn!("{} is corrupt: {error}", path.display());
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_written_in_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.acl");
        fs::write(&path, "old\n").unwrap();
        for text in ["a longer text\n", "short\n", ""] {
            write_in_place(&path, text.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn only_a_renamed_file_stays() {
        let dir = tempfile::tempdir().unwrap();
        let new = |text: &[u8]| Replacement::with(dir.path().join("new"), text).unwrap();
        new(b"kept").commit(&dir.path().join("file")).unwrap();
        drop(new(b"dropped").sync());
        let refused = new(b"refused").commit(&dir.path().join("missing/file")).unwrap_err();
        assert_eq!(refused.stage, ReplaceStage::Rename);
        assert_eq!(disk().list(dir.path()).unwrap(), ["file"]);
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"kept");
    }
}
