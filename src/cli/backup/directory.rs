//! The directory of one backup, and a directory that holds a series of backups. Only files and
//! directories with the names that this module creates are ever deleted.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base::io::clock;
use base::io::disk::{Replacement, disk, parent};
use base::text::hex;
use sha2::{Digest, Sha256};
use tz::UtcDateTime;

use super::manifest::{Manifest, SharedItem};
use super::snapshot::check_coverage;
use super::{Result, at};

const MANIFEST: &str = "manifest";
const NEW_MANIFEST: &str = "manifest.new";
/// The name of a backup in a series, with 0 for each digit.
const TIME_PATTERN: &str = "0000-00-00T00-00-00.000Z";

pub(super) fn snapshot_path(directory: &Path, shard: usize) -> PathBuf {
    directory.join(format!("shard-{shard}.rdb"))
}

/// Verifies that a backup is complete and unmodified. Returns its snapshots and cluster-wide items.
pub(super) fn verify(directory: &Path) -> Result<(Vec<PathBuf>, Vec<SharedItem>)> {
    if !is_complete(directory)? {
        let mut error =
            at(directory)("The directory has no manifest, so it is not a complete backup");
        for backup in list(directory, is_time)? {
            if is_complete(&backup)? {
                error = error.with(&format!("It contains the backup {}", backup.display()));
            }
        }
        return Err(error);
    }

    let path = directory.join(MANIFEST);
    let manifest = Manifest::decode(&fs::read(&path).map_err(at(&path))?).map_err(at(&path))?;
    let mut paths = Vec::new();
    for (shard, expected) in manifest.sha256.iter().enumerate() {
        let path = snapshot_path(directory, shard);
        let mut digest = Sha256::new();
        let mut file = File::open(&path).map_err(at(&path))?;
        io::copy(&mut file, &mut digest).map_err(at(&path))?;
        if hex(&digest.finalize()) != *expected {
            return Err(at(&path)("The checksum differs from that in the manifest"));
        }
        paths.push(path);
    }

    check_coverage(&paths)?;
    Ok((paths, manifest.items))
}

/// The directory of a backup in progress. If the backup fails, dropping this deletes its files.
pub(super) struct BackupDraft<'a> {
    pub(super) directory: &'a Path,
    _lock: File,
}

impl BackupDraft<'_> {
    pub(super) fn create(directory: &Path) -> Result<BackupDraft<'_>> {
        let lock = create_and_lock(directory)?;
        if !list(directory, |name| name != "lost+found")?.is_empty() {
            return Err(at(directory)("The directory is not empty"));
        }
        Ok(BackupDraft { directory, _lock: lock })
    }

    /// Deletes the files of an earlier attempt.
    pub(super) fn clear(&self) -> Result<()> {
        clear(self.directory)
    }

    /// Completes the backup by writing its manifest. The directory is fsynced first, so that a
    /// crash cannot leave a manifest without its snapshots.
    pub(super) fn commit(self, manifest: &Manifest) -> Result<()> {
        let commit = || {
            disk().sync_directory(self.directory)?;
            let new = Replacement::with(self.directory.join(NEW_MANIFEST), &manifest.encode())?;
            new.commit(&self.directory.join(MANIFEST))?;
            disk().sync_directory(parent(self.directory))
        };
        commit().map_err(at(self.directory))
    }
}

impl Drop for BackupDraft<'_> {
    fn drop(&mut self) {
        if matches!(is_complete(self.directory), Ok(false)) {
            // Ignore a failure, because the user needs to see the error that aborted the backup.
            let _ = self.clear();
        }
    }
}

/// A directory of backups that are named after their timestamps (`--cluster-keep`).
pub(super) struct BackupSeries<'a> {
    directory: &'a Path,
    /// The old backups to delete once the next one is complete.
    surplus: Vec<PathBuf>,
    _lock: File,
}

impl BackupSeries<'_> {
    /// Opens the series and deletes the remains of interrupted backups, because the next backup may
    /// need the space.
    pub(super) fn open(directory: &Path, keep: NonZeroUsize) -> Result<BackupSeries<'_>> {
        let lock = create_and_lock(directory)?;
        let mut surplus = Vec::new();
        for backup in list(directory, is_time)? {
            if is_complete(&backup)? { surplus.push(backup) } else { remove(&backup)? }
        }

        // The list is sorted from oldest to newest. The next backup counts toward `keep`, so only
        // the newest `keep - 1` of the existing ones stay.
        surplus.truncate(surplus.len().saturating_sub(keep.get() - 1));
        Ok(BackupSeries { directory, surplus, _lock: lock })
    }

    /// Returns the path for a new backup, named after the current UTC time.
    pub(super) fn next_directory(&self) -> PathBuf {
        let now_ms = clock::unix_ms();
        let now = UtcDateTime::from_timespec((now_ms / 1000) as i64, 0).expect("a valid year");
        let day = format!("{}-{:02}-{:02}", now.year(), now.month(), now.month_day());
        let time = format!("{:02}-{:02}-{:02}", now.hour(), now.minute(), now.second());
        self.directory.join(format!("{day}T{time}.{:03}Z", now_ms % 1000))
    }

    /// Deletes the surplus backups. Call this only when the next backup is complete.
    pub(super) fn prune(self) -> Result<()> {
        self.surplus.iter().try_for_each(|backup| remove(backup))
    }
}

/// Creates and locks a directory. Only the user can read it, because a backup contains all data and
/// password hashes.
fn create_and_lock(directory: &Path) -> Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(at(directory))?;
    let lock = File::open(directory).map_err(at(directory))?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(at(directory)("Another backup is writing to the directory"))
        }
        // Some file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(lock),
    }
}

fn is_complete(directory: &Path) -> Result<bool> {
    directory.join(MANIFEST).try_exists().map_err(at(directory))
}

/// Whether `name` is a timestamp, and so the name of a backup in a series.
fn is_time(name: &str) -> bool {
    name.replace(|c: char| c.is_ascii_digit(), "0") == TIME_PATTERN
}

/// Returns the entries of a directory whose names pass `test`, sorted by name.
fn list(directory: &Path, test: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let mut names = disk().list(directory).map_err(at(directory))?;
    names.retain(|name| test(&name.to_string_lossy()));
    names.sort();
    Ok(names.iter().map(|name| directory.join(name)).collect())
}

/// Deletes the files of a backup. The manifest sorts first, so an interruption cannot leave
/// something that looks like a complete backup.
fn clear(directory: &Path) -> Result<()> {
    let is_own = |name: &str| {
        let number = name.strip_prefix("shard-").and_then(|rest| rest.strip_suffix(".rdb"));
        [MANIFEST, NEW_MANIFEST].contains(&name)
            || number.is_some_and(|number| number.parse::<u16>().is_ok())
    };
    list(directory, is_own)?.iter().try_for_each(|path| fs::remove_file(path).map_err(at(path)))
}

fn remove(directory: &Path) -> Result<()> {
    clear(directory)?;
    // This fails, and the directory stays, if the user has put other files into it.
    let _ = fs::remove_dir(directory);
    Ok(())
}
