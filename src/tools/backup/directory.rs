//! The directory of one backup, and a directory that holds a series of backups, in any store. Only
//! objects with the names that this module creates are ever deleted.

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;

use base::io::clock;
use base::rng;
use base::text::hex;
use sha2::{Digest, Sha256};

use super::Result;
use super::manifest::{Manifest, SharedItem};
use super::snapshot::check_coverage;
use crate::archive::is_archive;
use crate::store::{Location, PARTIAL_PREFIX, PROBE_PREFIX};
use crate::tool::time::format_time;

const MANIFEST: &str = "manifest";
/// Reserves the directory for one backup, in a store that has no locks.
const CLAIM: &str = "manifest.new";
/// The name of a backup in a series, with 0 for each digit.
const TIME_PATTERN: &str = "0000-00-00T00-00-00.000Z";
/// Without locks, only its age shows that an incomplete backup is no longer running.
const ABANDONED_AFTER_MS: u64 = 24 * 3600 * 1000;

pub(super) fn snapshot_path(directory: &Location, shard: usize) -> Location {
    directory.join(&format!("shard-{shard}.rdb"))
}

/// The complete backups in a series from oldest to newest, or the directory itself if it is one.
pub(crate) fn backups_in(directory: &Location) -> Result<Vec<Location>> {
    let mut backups = Vec::new();
    let series = list(directory, is_time)?.into_iter().map(|name| directory.join(&name));
    for candidate in series.chain([directory.clone()]) {
        if is_complete(&candidate)? {
            backups.push(candidate);
        }
    }
    Ok(backups)
}

/// Verifies that a backup is complete and unmodified. Returns its snapshots and cluster-wide items.
pub(super) fn verify(directory: &Location) -> Result<(Vec<Location>, Vec<SharedItem>)> {
    let path = directory.join(MANIFEST);
    let Some(file) = path.read()? else {
        let mut error =
            directory.error("The directory has no manifest, so it is not a complete backup");
        for backup in backups_in(directory)? {
            error = error.with(&format!("It contains the backup {backup}"));
        }
        return Err(error);
    };

    let manifest = Manifest::decode(&file).map_err(path.failed())?;
    let mut paths = Vec::new();
    for (shard, expected) in manifest.sha256.iter().enumerate() {
        let path = snapshot_path(directory, shard);
        let mut digest = Sha256::new();
        io::copy(&mut path.open()?, &mut digest).map_err(path.failed())?;
        if hex(&digest.finalize()) != *expected {
            return Err(path.error("The checksum differs from that in the manifest"));
        }
        paths.push(path);
    }

    check_coverage(&paths)?;
    Ok((paths, manifest.items))
}

/// The directory of a backup in progress. If the backup fails, dropping this deletes its files.
pub(super) struct BackupDraft<'a> {
    pub(super) directory: &'a Location,
    lock: Option<File>,
}

impl BackupDraft<'_> {
    pub(super) fn create(directory: &Location) -> Result<BackupDraft<'_>> {
        let lock = directory.lock()?;
        let not_empty = || directory.error("The directory is not empty");
        if !list(directory, |name| name != "lost+found")?.is_empty() {
            return Err(not_empty());
        }

        if lock.is_none() {
            directory.check_exclusive_creation()?;
            // Another backup may have come and gone since the list.
            if !directory.join(CLAIM).create(rng::hex_id().as_bytes())? || is_complete(directory)? {
                return Err(not_empty());
            }
        }
        Ok(BackupDraft { directory, lock })
    }

    /// Deletes the snapshots of an earlier attempt.
    pub(super) fn clear(&self) -> Result<()> {
        delete(self.directory, is_snapshot)
    }

    /// Completes the backup by writing its manifest. The snapshots must be durable by now.
    pub(super) fn commit(self, manifest: &Manifest) -> Result<()> {
        if self.lock.is_none() && !self.directory.join(CLAIM).exists()? {
            return Err(self.directory.error("The backup was deleted while it was running"));
        }
        self.directory.join(MANIFEST).replace(&manifest.encode())
    }
}

impl Drop for BackupDraft<'_> {
    fn drop(&mut self) {
        // Ignore failures, because the user needs to see the error that aborted the backup.
        if matches!(is_complete(self.directory), Ok(false)) {
            let _ = self.clear();
        }
        let _ = self.directory.join(CLAIM).delete();
    }
}

/// A directory of backups that are named after their timestamps (`--cluster-keep`).
pub(super) struct BackupSeries<'a> {
    directory: &'a Location,
    /// The old backups to delete once the next one is complete.
    surplus: Vec<Location>,
    _lock: Option<File>,
}

impl BackupSeries<'_> {
    /// Opens the series and deletes the remains of interrupted backups, because the next backup may
    /// need the space.
    pub(super) fn open(directory: &Location, keep: NonZeroUsize) -> Result<BackupSeries<'_>> {
        let lock = directory.lock()?;
        // An archiver refuses to start in a directory that has backups.
        if is_archive(directory)? {
            return Err(directory.error("The directory has an archive, and backups need their own"));
        }

        let abandoned_before = name_at(clock::unix_ms().saturating_sub(ABANDONED_AFTER_MS));
        let mut surplus = Vec::new();
        for name in list(directory, is_time)? {
            let backup = directory.join(&name);
            if is_complete(&backup)? {
                surplus.push(backup);
            } else if lock.is_some() || name < abandoned_before {
                remove(&backup)?;
            }
        }

        // The list is sorted from oldest to newest. The next backup counts toward `keep`, so only
        // the newest `keep - 1` of the existing ones stay.
        surplus.truncate(surplus.len().saturating_sub(keep.get() - 1));
        Ok(BackupSeries { directory, surplus, _lock: lock })
    }

    /// Returns the path for a new backup, named after the current UTC time.
    pub(super) fn next_directory(&self) -> Location {
        self.directory.join(&name_at(clock::unix_ms()))
    }

    /// Deletes the surplus backups. Call this only when the next backup is complete.
    pub(super) fn prune(self) -> Result<()> {
        self.surplus.iter().try_for_each(remove)
    }
}

fn is_complete(directory: &Location) -> Result<bool> {
    directory.join(MANIFEST).exists()
}

fn name_at(unix_ms: u64) -> String {
    format_time(unix_ms).replace(':', "-")
}

/// Whether `name` is a timestamp, and so the name of a backup in a series.
fn is_time(name: &str) -> bool {
    name.replace(|letter: char| letter.is_ascii_digit(), "0") == TIME_PATTERN
}

fn is_snapshot(name: &str) -> bool {
    let number = name.strip_prefix("shard-").and_then(|rest| rest.strip_suffix(".rdb"));
    number.is_some_and(|number| number.parse::<u16>().is_ok())
}

/// Returns the sorted names in a directory that pass `test`.
fn list(directory: &Location, test: fn(&str) -> bool) -> Result<Vec<String>> {
    let mut names = directory.list()?;
    names.retain(|name| test(name));
    Ok(names)
}

fn delete(directory: &Location, test: fn(&str) -> bool) -> Result<()> {
    list(directory, test)?.iter().try_for_each(|name| directory.join(name).delete())
}

/// Deletes a backup. The manifest sorts before the snapshots, so an interruption cannot leave
/// something that looks like a complete backup.
fn remove(directory: &Location) -> Result<()> {
    delete(directory, |name| {
        let is_leftover = name.starts_with(PARTIAL_PREFIX) || name.starts_with(PROBE_PREFIX);
        is_leftover || [MANIFEST, CLAIM].contains(&name) || is_snapshot(name)
    })?;
    directory.remove_directory();
    Ok(())
}
