//! The one way to replace a file: write a temporary file, sync it, rename it, and sync the
//! directory. After a crash at any moment, the name has either the old or the new contents.

use std::io::{self, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::{File, Mode, disk, parent};
use crate::rng;

/// A step of a replacement. Messages for the operator name the step that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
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
    /// Before [`Stage::SyncDirectory`], the target is unchanged.
    pub stage: Stage,
    /// The error of the system.
    pub error: io::Error,
}

impl Stage {
    /// For `map_err`.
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

/// A name that is removed when this value is dropped.
#[derive(Debug)]
struct Temporary(Option<PathBuf>);

impl Drop for Temporary {
    fn drop(&mut self) {
        // A file that stays is overwritten or removed by the next start.
        self.0.iter().for_each(|path| _ = disk().remove(path));
    }
}

impl Replacement {
    /// Creates an empty file at `temporary`, which must be on the volume of the target. The file is
    /// locked while it is open, so other nodes can tell it from the leftover of a crash.
    pub fn create(temporary: PathBuf) -> Result<Replacement, ReplaceError> {
        Replacement::open(temporary, Mode::Truncate)
    }

    fn open(temporary: PathBuf, mode: Mode) -> Result<Replacement, ReplaceError> {
        let file = disk().open(&temporary, mode).map_err(Stage::Open.failed())?;
        // Some file systems have no locks.
        let _ = file.try_lock();
        Ok(Replacement { temporary: Temporary(Some(temporary)), file })
    }

    /// Like [`Replacement::create`], for contents that are known.
    pub fn with(temporary: PathBuf, contents: &[u8]) -> Result<Replacement, ReplaceError> {
        Replacement::create(temporary)?.filled(contents)
    }

    /// Like [`Replacement::with`], for a file that only its owner may read.
    pub fn private(temporary: PathBuf, contents: &[u8]) -> Result<Replacement, ReplaceError> {
        Replacement::open(temporary, Mode::Private)?.filled(contents)
    }

    fn filled(self, contents: &[u8]) -> Result<Replacement, ReplaceError> {
        self.file().write_all(contents).map_err(Stage::Write.failed())?;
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

    /// Writes the contents to the disk. This is the slow step, so a caller may still change its
    /// mind afterwards.
    pub fn sync(self) -> Result<Synced, ReplaceError> {
        self.file.sync_all().map_err(Stage::Sync.failed())?;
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
        disk().rename(self.path(), target).map_err(Stage::Rename.failed())?;
        self.0.temporary.0 = None;
        Ok(self.0.file)
    }

    /// Renames the file and syncs the directory.
    pub fn commit(self, target: &Path) -> Result<File, ReplaceError> {
        let file = self.rename(target)?;
        disk().sync_directory(parent(target)).map_err(Stage::SyncDirectory.failed())?;
        Ok(file)
    }
}

/// Replaces the text of a file that the operator owns, and keeps its permissions. A file that is a
/// mount point, as in containers, cannot be replaced. It is overwritten in place.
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

/// A file that must grow is first padded with blank lines, so that a full disk is noticed while the
/// old text is intact. Then one write puts the new text in place. A shorter new text is padded to
/// the old length, and the file is truncated afterwards. After an error, the old text is written
/// back.
fn write_in_place(path: &Path, text: &[u8]) -> io::Result<()> {
    let old = disk().read(path)?;
    let file = disk().open(path, Mode::Edit)?;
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
            log::warn!("{} is damaged: {error}", path.display());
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
        assert_eq!(refused.stage, Stage::Rename);
        assert_eq!(disk().list(dir.path()).unwrap(), ["file"]);
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"kept");
    }
}
