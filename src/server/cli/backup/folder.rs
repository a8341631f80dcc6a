//! The folder of one backup, and a folder with a series of them. Only files and folders with the
//! names that this file gives are ever deleted.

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

use super::manifest::{Item, Manifest};
use super::snapshot::check_coverage;
use super::{Result, at};

const MANIFEST: &str = "manifest";
const NEW_MANIFEST: &str = "manifest.new";
/// The name of a backup in a series, with 0 for each digit.
const TIME_PATTERN: &str = "0000-00-00T00-00-00.000Z";

pub(super) fn snapshot_path(folder: &Path, shard: usize) -> PathBuf {
    folder.join(format!("shard-{shard}.rdb"))
}

/// Checks that a backup is complete and unchanged. Returns its snapshots and its shared items.
pub(super) fn verify(folder: &Path) -> Result<(Vec<PathBuf>, Vec<Item>)> {
    if !is_complete(folder)? {
        let mut error = at(folder)("The folder has no manifest, so it is no complete backup");
        for backup in list(folder, is_time)? {
            if is_complete(&backup)? {
                error = error.with(&format!("It contains the backup {}", backup.display()));
            }
        }
        return Err(error);
    }
    let path = folder.join(MANIFEST);
    let manifest = Manifest::decode(&fs::read(&path).map_err(at(&path))?).map_err(at(&path))?;
    let mut paths = Vec::new();
    for (shard, expected) in manifest.sha256.iter().enumerate() {
        let (path, mut digest) = (snapshot_path(folder, shard), Sha256::new());
        File::open(&path).and_then(|mut it| io::copy(&mut it, &mut digest)).map_err(at(&path))?;
        if hex(&digest.finalize()) != *expected {
            return Err(at(&path)("The checksum differs from that in the manifest"));
        }
        paths.push(path);
    }
    check_coverage(&paths)?;
    Ok((paths, manifest.items))
}

/// The folder of a running backup. Dropping this value deletes the files of a failed backup.
pub(super) struct Draft<'a> {
    pub(super) folder: &'a Path,
    _lock: File,
}

impl Draft<'_> {
    pub(super) fn create(folder: &Path) -> Result<Draft<'_>> {
        let lock = create_and_lock(folder)?;
        if !list(folder, |name| name != "lost+found")?.is_empty() {
            return Err(at(folder)("The folder is not empty"));
        }
        Ok(Draft { folder, _lock: lock })
    }

    /// Deletes the files of an earlier attempt.
    pub(super) fn clear(&self) -> Result<()> {
        clear(self.folder)
    }

    pub(super) fn commit(self, manifest: &Manifest) -> Result<()> {
        let commit = || {
            disk().sync_directory(self.folder)?;
            let new = Replacement::with(self.folder.join(NEW_MANIFEST), &manifest.encode())?;
            new.commit(&self.folder.join(MANIFEST))?;
            disk().sync_directory(parent(self.folder))
        };
        commit().map_err(at(self.folder))
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        if matches!(is_complete(self.folder), Ok(false)) {
            // The user gets the error that has ended the backup.
            let _ = self.clear();
        }
    }
}

/// A folder with backups that are named after their times (`--cluster-keep`).
pub(super) struct Series<'a> {
    folder: &'a Path,
    /// The backups that the next one replaces.
    surplus: Vec<PathBuf>,
    _lock: File,
}

impl Series<'_> {
    /// Deletes what killed backups have left, because the next backup may need the space.
    pub(super) fn open(folder: &Path, keep: NonZeroUsize) -> Result<Series<'_>> {
        let (lock, mut surplus) = (create_and_lock(folder)?, Vec::new());
        for backup in list(folder, is_time)? {
            if is_complete(&backup)? { surplus.push(backup) } else { remove(&backup)? }
        }
        surplus.truncate(surplus.len().saturating_sub(keep.get() - 1));
        Ok(Series { folder, surplus, _lock: lock })
    }

    pub(super) fn next_folder(&self) -> PathBuf {
        let now_ms = clock::unix_ms();
        let now = UtcDateTime::from_timespec((now_ms / 1000) as i64, 0).expect("a valid year");
        let day = format!("{}-{:02}-{:02}", now.year(), now.month(), now.month_day());
        let time = format!("{:02}-{:02}-{:02}", now.hour(), now.minute(), now.second());
        self.folder.join(format!("{day}T{time}.{:03}Z", now_ms % 1000))
    }

    /// Call this only when the next backup is complete.
    pub(super) fn prune(self) -> Result<()> {
        self.surplus.iter().try_for_each(|backup| remove(backup))
    }
}

/// Only the user can read a new folder, because a backup has all data and hashes of passwords.
fn create_and_lock(folder: &Path) -> Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(at(folder))?;
    let lock = File::open(folder).map_err(at(folder))?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => Err(at(folder)("Another backup writes to the folder")),
        // Some file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(lock),
    }
}

fn is_complete(folder: &Path) -> Result<bool> {
    folder.join(MANIFEST).try_exists().map_err(at(folder))
}

fn is_time(name: &str) -> bool {
    name.replace(|it: char| it.is_ascii_digit(), "0") == TIME_PATTERN
}

/// The paths in a folder whose names pass `test`, in the order of their names.
fn list(folder: &Path, test: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let mut names = disk().list(folder).map_err(at(folder))?;
    names.retain(|name| test(&name.to_string_lossy()));
    names.sort();
    Ok(names.iter().map(|name| folder.join(name)).collect())
}

/// The manifest is first in the order of names, so an interruption leaves no apparent backup.
fn clear(folder: &Path) -> Result<()> {
    let is_own = |name: &str| {
        let number = name.strip_prefix("shard-").and_then(|rest| rest.strip_suffix(".rdb"));
        [MANIFEST, NEW_MANIFEST].contains(&name)
            || number.is_some_and(|it| it.parse::<u16>().is_ok())
    };
    list(folder, is_own)?.iter().try_for_each(|path| fs::remove_file(path).map_err(at(path)))
}

fn remove(folder: &Path) -> Result<()> {
    clear(folder)?;
    // The folder stays if the user has put a file into it.
    let _ = fs::remove_dir(folder);
    Ok(())
}
