//! Locking and saving of nodes.conf. The file is locked while the node runs, and each save replaces
//! it atomically. The last line is a checksum, in the form of a variable that Redis and Valkey
//! skip. Of the other lines, this module knows only where the IP addresses are.

use std::ffi::OsString;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use base::integrity::{ChecksumMismatch, verify_checksum_line, with_checksum_line};
use base::io::disk::{
    self, File, OpenMode, ReplaceError, ReplaceStage, Replacement, Synced, TryLockError, disk,
};
use base::limits::NODES_CONF_BYTES_MAX;
use base::text::strerror;
use config::Config;

use super::second_copy;

/// Begins the last line of the file.
const CHECKSUM_LABEL: &str = "vars redisRustChecksum ";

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
    /// The open file at `path`, which holds the lock.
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
            let message = strerror(&error);
            io::Error::new(
                error.kind(),
                format!("Loading the cluster node config from {path}: {message}"),
            )
        };

        let limit = NODES_CONF_BYTES_MAX as u64;
        (&locked).take(limit + 1).read_to_end(&mut text).map_err(failed)?;
        if text.len() as u64 > limit {
            let message = format!("it is longer than {limit} bytes");
            return Err(failed(io::Error::new(io::ErrorKind::FileTooLarge, message)));
        }

        // A killed process may have renamed the file without an fsync of the directory. This node
        // will act on the contents, so a power loss must not bring back an older version.
        if !text.is_empty() {
            disk().sync_directory(disk::parent(&path)).map_err(failed)?;
        }
        Ok((NodesFile { path, locked, is_new }, text))
    }

    /// Checks the `contents` that [`NodesFile::open`] has returned, and replaces a corrupt file by
    /// its second copy. Returns the text without its checksum, and whether the file was corrupt.
    pub fn verify(
        &mut self,
        contents: &[u8],
        config: &Config,
    ) -> Result<(Vec<u8>, bool), ChecksumMismatch> {
        let verified = verify_checksum_line(contents, CHECKSUM_LABEL);
        if let Ok(Some(text)) = verified {
            return Ok((text.to_vec(), false));
        }

        let copy = second_copy::read(&self.path).unwrap_or_default();
        if let Some(text) = with_edited_ips(contents, &copy) {
            log::info!("The IP addresses in {} have been edited.", self.path.display());
            return Ok((text.into(), false));
        }

        // A file without a checksum is usually from another server or release, and newer than the
        // copy. But it may also have lost its end.
        let is_cut = !contents.is_empty() && copy.starts_with(contents);
        let is_garbage = contents.contains(&0) || str::from_utf8(contents).is_err();
        if (verified.is_err() || is_cut || is_garbage)
            && let Ok(Some(text)) = verify_checksum_line(&copy, CHECKSUM_LABEL)
        {
            second_copy::set_original_aside(&self.path, config);
            // If this fails, the next save replaces the file.
            let _ = self.prepare(&copy).and_then(|new| self.install(new, true));
            return Ok((text.to_vec(), true));
        }
        verified.map(|_| (contents.to_vec(), false))
    }

    /// Removes the file if this process has created it.
    pub fn remove_if_new(&self) {
        if self.is_new {
            // If this fails, the only effect is that the next start reuses the node ID.
            let _ = disk().remove(&self.path);
            let _ = second_copy::remove(&self.path);
        }
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the contents of the file. On error the old file is unchanged, unless only the fsync
    /// of the directory failed.
    ///
    /// The new file is fsynced before it replaces the old one, so it is complete even after a
    /// crash. If `durable` is set, a crash after this call also cannot bring back the old contents.
    pub fn save(&mut self, text: &str, durable: bool) -> io::Result<()> {
        self.replace(text, durable).map_err(|ReplaceError { stage, error }| {
            let message = match stage {
                ReplaceStage::Open => "Could not open temp cluster config file",
                ReplaceStage::Write => "Failed writing to tmp cluster config file",
                ReplaceStage::Sync => "Could not sync tmp cluster config file",
                ReplaceStage::Rename => "Could not rename tmp cluster config file",
                ReplaceStage::SyncDirectory => "Could not sync cluster config file dir",
            };
            log::warn!("{message}: {}", strerror(&error));
            error
        })
    }

    fn replace(&mut self, text: &str, durable: bool) -> Result<(), ReplaceError> {
        let contents = with_checksum_line(text.as_bytes(), CHECKSUM_LABEL);
        let new = self.prepare(&contents)?;
        second_copy::write(&self.path, &contents, durable).map_err(ReplaceStage::Write.failed())?;
        self.install(new, durable)
    }

    fn prepare(&self, contents: &[u8]) -> Result<Synced, ReplaceError> {
        let new = Replacement::with(self.temporary_path(), contents)?;
        // `Replacement` tolerates a failure to lock, but nodes.conf must always be locked.
        new.file().try_lock().map_err(io::Error::from).map_err(ReplaceStage::Open.failed())?;
        new.sync()
    }

    fn install(&mut self, new: Synced, durable: bool) -> Result<(), ReplaceError> {
        let old = std::mem::replace(&mut self.locked, new.rename(&self.path)?);
        // As in `drop`: a child process may share the lock.
        let _ = old.unlock();
        if !durable {
            return Ok(());
        }
        disk()
            .sync_directory(disk::parent(&self.path))
            .map_err(ReplaceStage::SyncDirectory.failed())
    }

    /// The path of the new file while it is written. Only the node that holds the lock writes to
    /// it.
    fn temporary_path(&self) -> PathBuf {
        let mut name = OsString::from(&self.path);
        name.push(".tmp");
        name.into()
    }

    /// Switches to a file at another path, which must be new or belong to this node. `mine` is this
    /// node's ID.
    pub fn relocate(&mut self, path: PathBuf, mine: &str) -> io::Result<()> {
        if is_at(&self.locked, &path) {
            self.path = path;
            return Ok(());
        }
        let (new, text) = NodesFile::open(path)?;
        if !text.is_empty() && !is_file_of(&text, mine) {
            let message = format!("{} belongs to another cluster node", new.path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        *self = new;
        Ok(())
    }
}

/// Whether `text` is the nodes.conf of the node with this ID.
pub(super) fn is_file_of(text: &[u8], id: &str) -> bool {
    text.split(|&byte| byte == b'\n').any(|line| {
        line.starts_with(id.as_bytes()) && memchr::memmem::find(line, b" myself,").is_some()
    })
}

/// Prefixes an error with `message`, keeping its kind.
fn explain(message: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{message}: {}", strerror(&error)))
}

/// Opens the file and locks it (Redis: clusterLockConfig).
fn lock(path: &Path) -> io::Result<File> {
    let shown = path.display();
    for _ in 0..LOCK_ATTEMPTS {
        let file = disk().open(path, OpenMode::EditOrCreate).map_err(|error| {
            let message = strerror(&error);
            io::Error::new(
                error.kind(),
                format!("Can't open {shown} in order to acquire a lock: {message}"),
            )
        })?;
        match file.try_lock() {
            Ok(()) if is_at(&file, path) => return Ok(file),
            // The file was replaced after it was opened, so the lock is on a deleted file.
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => break,
            Err(TryLockError::Error(error)) => {
                return Err(explain(&format!("Impossible to lock {shown}"), error));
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

/// Whether `path` currently names the open `file`.
fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), disk().metadata(path)) {
        (Ok(opened), Ok(there)) => opened.id == there.id,
        _ => false,
    }
}

/// Returns `contents` without its checksum, if it differs from the intact `copy` only in the IP
/// addresses of nodes.
///
/// Start scripts in containers write the new addresses into the file, and a cluster in which all of
/// them have changed cannot form again otherwise. It is safe to accept a corrupt address this way,
/// because nodes verify who answers on a link, and correct an address with the next ping.
fn with_edited_ips<'a>(contents: &'a [u8], copy: &[u8]) -> Option<&'a str> {
    let Ok(Some(_)) = verify_checksum_line(copy, CHECKSUM_LABEL) else { return None };
    let contents = str::from_utf8(contents).ok()?;
    let copy = str::from_utf8(copy).ok()?;

    let edited_lines = contents.split('\n').map(around_ip);
    if !edited_lines.eq(copy.split('\n').map(around_ip)) {
        return None;
    }
    contents.rfind(CHECKSUM_LABEL).map(|checksum_start| &contents[..checksum_start])
}

/// The text before and after the IP address in a line of the form `id ip:port@bus-port ...`. Any
/// other line is returned whole.
fn around_ip(line: &str) -> (&str, &str) {
    if let Some((id, rest)) = line.split_once(' ')
        && let Some((address, _)) = rest.split_once('@')
        && let Some((ip, _)) = address.rsplit_once(':')
        && ip.parse::<IpAddr>().is_ok()
    {
        return (id, &rest[ip.len()..]);
    }
    (line, "")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn open(directory: &Path) -> io::Result<(NodesFile, Vec<u8>)> {
        NodesFile::open(directory.join("nodes.conf"))
    }

    fn saved(text: &str) -> Vec<u8> {
        with_checksum_line(text.as_bytes(), CHECKSUM_LABEL)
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
    fn only_edits_of_ip_addresses_are_accepted() {
        let original = "a1 10.0.0.4:6379@16379 myself,master - 0 0 1 connected 0-99\n";
        let copy = saved(original);
        let edit = |old: &str, new: &str| {
            let contents = String::from_utf8_lossy(&copy).replacen(old, new, 1);
            with_edited_ips(contents.as_bytes(), &copy).map(str::to_owned)
        };

        for ip in ["10.1.22.5", "fd00::5"] {
            assert_eq!(edit("10.0.0.4", ip), Some(original.replace("10.0.0.4", ip)));
        }
        for (old, new) in [("0.4", "0.t"), ("a1", "a3"), (":6379", ":6378"), ("0-99", "0-98")] {
            assert_eq!(edit(old, new), None, "{new}");
        }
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
        assert_eq!(open(directory.path()).unwrap().1, saved("one\n"));
    }

    #[test]
    fn a_failed_save_leaves_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let (mut file, _) = open(directory.path()).unwrap();
        file.save("old\n", true).unwrap();
        fs::create_dir(directory.path().join("nodes.conf.tmp")).unwrap();
        assert!(file.save("new\n", true).is_err());
        assert_eq!(fs::read(file.path()).unwrap(), saved("old\n"));
        fs::remove_dir(directory.path().join("nodes.conf.tmp")).unwrap();
        file.save("new\n", true).unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), saved("new\n"));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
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
        assert_eq!(fs::read(file.path()).unwrap(), saved("kept\n"));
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
