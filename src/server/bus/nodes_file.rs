//! The file nodes.conf. It is locked while the node runs, and each save replaces the whole file.
//! This module does not interpret the text.

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use base::io::disk::{self, File, Mode, ReplaceError, Replacement, Stage, TryLockError, disk};
use base::limits::NODES_CONF_BYTES_MAX;
use base::text::strerror;

/// Number of attempts to lock the file. An attempt fails if another node replaces the file after it
/// was opened and before it is locked.
const LOCK_ATTEMPTS: usize = 100;

/// The nodes.conf of this node.
///
/// The file at `path` is locked while the node runs. A new file is locked before it is renamed to
/// `path`, so `path` is always locked. Another process may still open and lock the old file. It
/// then notices that `path` is a different file.
#[derive(Debug)]
pub struct NodesFile {
    path: PathBuf,
    locked: File,
    /// Whether [`NodesFile::open`] has created the file.
    is_new: bool,
}

impl Drop for NodesFile {
    fn drop(&mut self) {
        // A forked child process shares the lock until it closes its copy of the file. If unlocking
        // fails, the lock ends when the last copy is closed.
        let _ = self.locked.unlock();
    }
}

impl NodesFile {
    /// Opens and locks the file, and returns it with its text. Creates an empty file if there is
    /// none.
    pub fn open(path: PathBuf) -> io::Result<(NodesFile, Vec<u8>)> {
        let is_new = !disk().exists(&path);
        let locked = lock(&path)?;
        let mut text = Vec::new();
        let failed = |error: io::Error| {
            let path = path.display();
            let words = strerror(&error);
            io::Error::new(
                error.kind(),
                format!("Loading the cluster node config from {path}: {words}"),
            )
        };
        let limit = NODES_CONF_BYTES_MAX as u64;
        (&locked).take(limit + 1).read_to_end(&mut text).map_err(failed)?;
        if text.len() as u64 > limit {
            let words = format!("it is longer than {limit} bytes");
            return Err(failed(io::Error::new(io::ErrorKind::FileTooLarge, words)));
        }
        // A killed process may have renamed the file without syncing the directory. This node will
        // act on the text, so a power loss must not bring back an older one.
        if !text.is_empty() {
            disk().sync_directory(disk::parent(&path)).map_err(failed)?;
        }
        Ok((NodesFile { path, locked, is_new }, text))
    }

    /// Removes the file if this process has created it.
    pub fn remove_if_new(&self) {
        if self.is_new {
            // A file that stays only gives the next start the same node ID.
            let _ = disk().remove(&self.path);
        }
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the text of the file. After an error the old file is unchanged, unless only syncing
    /// the directory failed.
    ///
    /// The new text is synced to disk before it replaces the old file. So the file is complete even
    /// after a crash. With `durable`, a crash after this call cannot bring back the old text.
    pub fn save(&mut self, text: &str, durable: bool) -> io::Result<()> {
        self.replace(text, durable).map_err(|ReplaceError { stage, error }| {
            let words = match stage {
                Stage::Open => "Could not open temp cluster config file",
                Stage::Write => "Failed writing to tmp cluster config file",
                Stage::Sync => "Could not sync tmp cluster config file",
                Stage::Rename => "Could not rename tmp cluster config file",
                Stage::SyncDirectory => "Could not sync cluster config file dir",
            };
            log::warn!("{words}: {}", strerror(&error));
            error
        })
    }

    fn replace(&mut self, text: &str, durable: bool) -> Result<(), ReplaceError> {
        let new = Replacement::with(self.temporary_path(), text.as_bytes())?;
        // A replacement goes on without its lock. This file must have it.
        new.file().try_lock().map_err(io::Error::from).map_err(Stage::Open.failed())?;
        let old = std::mem::replace(&mut self.locked, new.sync()?.rename(&self.path)?);
        // As in `drop`: a child process may share the lock.
        let _ = old.unlock();
        if !durable {
            return Ok(());
        }
        disk().sync_directory(disk::parent(&self.path)).map_err(Stage::SyncDirectory.failed())
    }

    /// The path of the new file while it is written. Only the node that holds the lock writes to
    /// it.
    fn temporary_path(&self) -> PathBuf {
        let mut name = OsString::from(&self.path);
        name.push(".tmp");
        name.into()
    }

    /// Uses a file at another path from now on. That file must be new, or belong to this node.
    /// `mine` is the id of this node.
    pub fn relocate(&mut self, path: PathBuf, mine: &str) -> io::Result<()> {
        if is_at(&self.locked, &path) {
            self.path = path;
            return Ok(());
        }
        let (new, text) = NodesFile::open(path)?;
        if !text.is_empty() && !is_file_of(&text, mine) {
            let words = format!("{} belongs to another cluster node", new.path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, words));
        }
        *self = new;
        Ok(())
    }
}

/// Whether the node with this ID has written `text`.
pub(super) fn is_file_of(text: &[u8], id: &str) -> bool {
    text.split(|&byte| byte == b'\n').any(|line| {
        line.starts_with(id.as_bytes()) && memchr::memmem::find(line, b" myself,").is_some()
    })
}

fn explain(words: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{words}: {}", strerror(&error)))
}

/// Opens the file and locks it (Redis: clusterLockConfig).
fn lock(path: &Path) -> io::Result<File> {
    let shown = path.display();
    for _ in 0..LOCK_ATTEMPTS {
        let file = disk().open(path, Mode::EditOrCreate).map_err(|e| {
            let words = strerror(&e);
            io::Error::new(
                e.kind(),
                format!("Can't open {shown} in order to acquire a lock: {words}"),
            )
        })?;
        match file.try_lock() {
            Ok(()) if is_at(&file, path) => return Ok(file),
            // The file was replaced after it was opened, so the lock is on a deleted file.
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => break,
            Err(TryLockError::Error(e)) => {
                return Err(explain(&format!("Impossible to lock {shown}"), e));
            }
        }
    }
    Err(io::Error::new(
        io::ErrorKind::WouldBlock,
        format!(
            "Sorry, the cluster configuration file {shown} is already used by a different Redis \
             Cluster node. Please make sure that different nodes use different cluster \
             configuration files."
        ),
    ))
}

fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), disk().metadata(path)) {
        (Ok(opened), Ok(there)) => opened.id == there.id,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn open(directory: &Path) -> io::Result<(NodesFile, Vec<u8>)> {
        NodesFile::open(directory.join("nodes.conf"))
    }

    #[test]
    fn a_new_file_is_empty_and_locked() {
        let directory = tempfile::tempdir().unwrap();
        let (file, text) = open(directory.path()).unwrap();
        assert!(text.is_empty());
        let refused = open(directory.path()).unwrap_err();
        assert!(refused.to_string().starts_with("Sorry, the cluster configuration file "));
        assert!(refused.to_string().contains("is already used by a different Redis Cluster node."));
        drop(file);
        open(directory.path()).unwrap();
    }

    #[test]
    fn the_lock_survives_replacement() {
        let directory = tempfile::tempdir().unwrap();
        let (mut file, _) = open(directory.path()).unwrap();
        // A process that opened the old file must not get the lock.
        let before = File::open(file.path()).unwrap();
        for durable in [true, false] {
            file.save("one\n", durable).unwrap();
            assert!(open(directory.path()).is_err());
        }
        before.try_lock().unwrap();
        assert!(!is_at(&before, file.path()));
        drop(file);
        assert_eq!(open(directory.path()).unwrap().1, b"one\n");
    }

    #[test]
    fn a_failed_save_leaves_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let (mut file, _) = open(directory.path()).unwrap();
        file.save("old\n", true).unwrap();
        fs::create_dir(directory.path().join("nodes.conf.tmp")).unwrap();
        assert!(file.save("new\n", true).is_err());
        assert_eq!(fs::read(file.path()).unwrap(), b"old\n");
        fs::remove_dir(directory.path().join("nodes.conf.tmp")).unwrap();
        file.save("new\n", true).unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), b"new\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn saving_works_again_after_a_removed_directory_is_created_again() {
        let directory = tempfile::tempdir().unwrap();
        let inside = directory.path().join("inside");
        fs::create_dir(&inside).unwrap();
        let (mut file, _) = open(&inside).unwrap();
        fs::remove_dir_all(&inside).unwrap();
        assert!(file.save("lost\n", true).is_err());
        fs::create_dir(&inside).unwrap();
        file.save("kept\n", true).unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), b"kept\n");
        assert!(open(&inside).is_err());
    }

    #[test]
    fn relocate_refuses_files_of_other_nodes() {
        let directory = tempfile::tempdir().unwrap();
        let (mut file, _) = open(directory.path()).unwrap();
        let other = directory.path().join("other.conf");
        fs::write(&other, "somebody\n").unwrap();
        assert!(file.relocate(other.clone(), "id").is_err());
        assert_eq!(fs::read(&other).unwrap(), b"somebody\n");
        let first = file.path().to_path_buf();
        file.save("id address myself,master\n", true).unwrap();
        file.relocate(directory.path().join("third.conf"), "id").unwrap();
        let (second, _) = open(directory.path()).unwrap();
        assert!(file.relocate(first.clone(), "id").is_err());
        drop(second);
        assert!(file.relocate(first.clone(), "di").is_err());
        file.relocate(first, "id").unwrap();
    }
}
