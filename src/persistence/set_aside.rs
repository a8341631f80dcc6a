//! Keeps data files that the node is about to replace, if they may contain writes that no other
//! node has. Each occasion gets a directory `set-aside/<Unix time in ms>-<reason>` in `dir`, which
//! the node never reads again.
//!
//! Files are set aside as hard links. That is fast, and the node can still restart from them until
//! their replacements are complete.
//!
//! The service has priority over these files. All of them together stay within
//! `set-aside-max-size`, and they must leave room on the volume for their replacements. Older
//! directories are deleted to make room, but never for a less important [reason](SetAsideReason).

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use base::io::clock;
use base::io::disk::{File, OpenMode, Replacement, disk, parent};
use base::io::reclaimer::Reclaimer;
use base::sort::CompactSort;
use base::text::strerror;
use cluster::{Cluster, PossibleLoss};
use config::Config;

/// The name of the directory in `dir`.
pub const DIRECTORY: &str = "set-aside";

/// The free space must be this multiple of the files' size, which is room for the snapshot of a
/// full sync and for a new AOF base file.
const ROOM_FACTOR: u64 = 2;
/// A volume with less free space counts as full, however small the files are.
const ROOM_BYTES_MIN: u64 = 64 << 20;

/// How long after setting files aside a node expects that a report about them may still arrive.
const LATE_REPORT_MS: u64 = 120_000;

/// Why files are set aside, in ascending order of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetAsideReason {
    /// Asynchronous replication continues from another history. This follows most failovers, so
    /// only the newest such directory is kept.
    Diverged,
    /// The files have failed an integrity check.
    Corrupt,
    /// The files may have acknowledged writes that the cluster has given up.
    PossibleLoss,
}

impl SetAsideReason {
    const ALL: [SetAsideReason; 3] = [Self::Diverged, Self::Corrupt, Self::PossibleLoss];

    fn word(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::Corrupt => "corrupt",
            Self::PossibleLoss => "possible-loss",
        }
    }
}

/// The directory of an earlier occasion. The field order is the order of deletion.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Occasion {
    reason: SetAsideReason,
    unix_ms: u64,
    path: PathBuf,
    bytes: u64,
}

impl Occasion {
    fn has_links_to(&self, files: &[PathBuf]) -> bool {
        let id = |path: &Path| disk().metadata(path).ok().map(|metadata| metadata.id);
        files
            .iter()
            .all(|path| id(path) == id(&self.path.join(path.file_name().unwrap_or_default())))
    }
}

/// The RDB file and all files of the AOF, as far as they exist. The manifest comes last, so that an
/// interrupted [`move_files`] leaves an AOF that fails to load, rather than older data.
pub fn data_files(config: &Config) -> Vec<PathBuf> {
    // An embedded node without files must not touch those in its working directory.
    if !config.startup.keeps_snapshots && !config.appendonly {
        return Vec::new();
    }

    let mut aof = files_in(&config.path(&config.appenddirname));
    aof.compact_sort_by_key(|path| {
        path.extension().is_some_and(|extension| extension == "manifest")
    });

    let single = [config.path(&config.dbfilename), config.path(&config.appendfilename)];
    single.into_iter().filter(|path| is_file(path)).chain(aof).collect()
}

/// Sets `files` aside and leaves them in place. Call this before replacing them.
///
/// Returns the new directory, or `None` if there are no files or they cannot be kept. The outcome
/// is logged.
pub fn keep_files(
    files: &[PathBuf],
    reason: SetAsideReason,
    config: &Config,
    reclaimer: &Reclaimer,
) -> Option<PathBuf> {
    if files.is_empty() || config.set_aside_max_size == 0 {
        return None;
    }

    let word = reason.word();
    match try_keep(files, reason, config, reclaimer) {
        Ok(directory) => {
            log::warn!("The old files ({word}) are set aside in {}", directory.display());
            Some(directory)
        }
        Err(error) => {
            log::warn!("The old files ({word}) cannot be set aside: {}", strerror(&error));
            None
        }
    }
}

/// Like [`keep_files`], but then durably removes `files` in order, even if they could not be kept.
pub fn move_files(
    files: &[PathBuf],
    reason: SetAsideReason,
    config: &Config,
    reclaimer: &Reclaimer,
) -> io::Result<Option<PathBuf>> {
    let directory = keep_files(files, reason, config, reclaimer);
    for path in files {
        remove(path, reclaimer)?;
        disk().sync_directory(parent(path))?;
    }
    Ok(directory)
}

/// Sets aside data that the cluster or the primary no longer wants.
///
/// A node that returns after a long time may replace its data before it has heard that this data
/// was reported as lost. Its `diverged` directory can therefore still become a `possible-loss` one.
#[derive(Debug, Default)]
pub struct OldHistory {
    recent: Option<RecentFiles>,
}

#[derive(Debug)]
struct RecentFiles {
    directory: PathBuf,
    /// The epoch of the last term in these files.
    epoch: Option<u64>,
    kept_ms: u64,
}

impl OldHistory {
    /// Like [`keep_files`], for all data files.
    pub fn keep(
        &mut self,
        cluster: Option<&Cluster>,
        config: &Config,
        reclaimer: &Reclaimer,
    ) -> Option<PathBuf> {
        let files = data_files(config);
        let epoch = cluster.and_then(PossibleLoss::epoch_of_own_data);
        if cluster.is_some_and(|cluster| PossibleLoss::may_concern(epoch, cluster)) {
            return keep_files(&files, SetAsideReason::PossibleLoss, config, reclaimer);
        }

        let directory = keep_files(&files, SetAsideReason::Diverged, config, reclaimer)?;
        let kept_ms = clock::now_ms();
        self.recent = Some(RecentFiles { directory: directory.clone(), epoch, kept_ms });
        Some(directory)
    }

    /// Whether the newest `diverged` directory may still become a `possible-loss` one.
    pub fn may_be_reported(&self) -> bool {
        self.recent.as_ref().is_some_and(|recent| clock::now_ms() - recent.kept_ms < LATE_REPORT_MS)
    }

    /// Looks for a report that has arrived late. Call this every second.
    pub fn cron(&mut self, cluster: &Cluster, reclaimer: &Reclaimer) {
        let Some(recent) = self.recent.take() else { return };
        if PossibleLoss::may_concern(recent.epoch, cluster) {
            reclaimer.run_later(move || {
                if let Err(error) = mark_as_possible_loss(&recent.directory) {
                    log::warn!("Can't rename {}: {}", recent.directory.display(), strerror(&error));
                }
            });
        } else if clock::now_ms() - recent.kept_ms < LATE_REPORT_MS {
            self.recent = Some(recent);
        }
    }
}

fn mark_as_possible_loss(directory: &Path) -> io::Result<()> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let Some(time) = name.strip_suffix(SetAsideReason::Diverged.word()) else { return Ok(()) };
    let word = SetAsideReason::PossibleLoss.word();
    let renamed = directory.with_file_name(format!("{time}{word}"));

    disk().create_directory(&renamed)?;
    fill(&renamed, &files_in(directory))?;
    log::warn!("The old files ({word}) are set aside in {}", renamed.display());
    remove_directory(directory, &Reclaimer::default())
}

/// Call this after [`keep_files`] if the node goes on appending to its AOF. The links to the
/// incremental files in `directory` are replaced, in the background, by copies that end here.
pub fn detach_from_aof(directory: &Path, reclaimer: &Reclaimer) {
    for path in files_in(directory) {
        if !path.to_string_lossy().ends_with(".incr.aof") {
            continue;
        }

        let bytes = total_bytes(std::slice::from_ref(&path));
        reclaimer.run_later(move || {
            if let Err(error) = replace_with_copy(&path, bytes) {
                let reason = strerror(&error);
                log::warn!("{} also has changes after byte {bytes}: {reason}", path.display());
            }
        });
    }
}

fn replace_with_copy(path: &Path, bytes: u64) -> io::Result<()> {
    let copy = Replacement::create(path.with_extension("tmp"))?;
    io::copy(&mut File::open(path)?.take(bytes), &mut copy.file())?;
    copy.commit(path)?;
    Ok(())
}

/// Call this while the node fails to write its files, or soon may. If space is short, the files
/// that are not connected with any reported problem are deleted, in the background.
pub fn make_room(config: &Config, reclaimer: &Reclaimer) {
    let root = config.path(DIRECTORY.as_bytes());
    reclaimer.run_later(move || {
        for Occasion { reason, path, bytes, .. } in occasions(&root) {
            let file = files_in(&path).first().and_then(|file| File::open(file).ok());
            let free_bytes = file.and_then(|file| file.free_bytes());
            let needed_bytes = (ROOM_FACTOR * bytes).max(ROOM_BYTES_MIN);
            if reason == SetAsideReason::Diverged
                && free_bytes.is_some_and(|free_bytes| free_bytes < needed_bytes)
                && remove_directory(&path, &Reclaimer::default()).is_ok()
            {
                log::warn!("Deleted {}, because the disk is almost full", path.display());
            }
        }
    });
}

fn try_keep(
    files: &[PathBuf],
    reason: SetAsideReason,
    config: &Config,
    reclaimer: &Reclaimer,
) -> io::Result<PathBuf> {
    let root = config.path(DIRECTORY.as_bytes());
    let earlier = occasions(&root);
    // A full sync may fail and start over many times before it replaces the files.
    if let Some(same) = earlier.iter().find(|old| old.reason >= reason && old.has_links_to(files)) {
        return Ok(same.path.clone());
    }

    let free_bytes = File::open(&files[0])?.free_bytes().unwrap_or(u64::MAX);
    let obsolete =
        count_obsolete(&earlier, reason, total_bytes(files), config.set_aside_max_size, free_bytes)
            .ok_or_else(|| io::Error::other("they exceed set-aside-max-size or the free space"))?;

    // The wall clock may have been set back.
    let newest_ms = earlier.iter().map(|occasion| occasion.unix_ms).max().unwrap_or(0);
    let unix_ms = clock::unix_ms().max(newest_ms.saturating_add(1));
    let directory = root.join(format!("{unix_ms}-{}", reason.word()));
    if !disk().exists(&root) {
        disk().create_directory(&root)?;
    }
    disk().create_directory(&directory)?;

    if let Err(error) = fill(&directory, files) {
        // Otherwise each failed attempt would leave another incomplete directory.
        let _ = remove_directory(&directory, reclaimer);
        return Err(error);
    }

    for Occasion { path, .. } in &earlier[..obsolete] {
        match remove_directory(path, reclaimer) {
            Ok(()) => log::info!("Deleted the older files in {}", path.display()),
            Err(error) => log::warn!("Can't delete {}: {}", path.display(), strerror(&error)),
        }
    }
    Ok(directory)
}

/// How many of the sorted `earlier` occasions must be deleted for new files of `bytes`. Returns
/// `None` if the new files cannot be kept.
fn count_obsolete(
    earlier: &[Occasion],
    reason: SetAsideReason,
    bytes: u64,
    bytes_max: u64,
    free_bytes: u64,
) -> Option<usize> {
    let sum = |occasions: &[Occasion]| occasions.iter().map(|old| old.bytes).sum::<u64>();
    let fits = |&count: &usize| {
        let (deleted, kept) = earlier.split_at(count);
        sum(kept) + bytes <= bytes_max
            && free_bytes.saturating_add(sum(deleted)) >= ROOM_FACTOR * bytes
    };

    let count_max = earlier.partition_point(|old| old.reason <= reason);
    let count_min = if reason == SetAsideReason::Diverged { count_max } else { 0 };
    (count_min..=count_max).find(fits)
}

/// Durably links `files` into `directory`. Copies them on a file system without hard links.
fn fill(directory: &Path, files: &[PathBuf]) -> io::Result<()> {
    for path in files {
        let kept = directory.join(path.file_name().unwrap_or_default());
        match disk().link(path, &kept) {
            Ok(()) => {}
            // A worker has removed a temporary or replaced file in the meantime.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(_) => {
                let copy = disk().open(&kept, OpenMode::CreateNew)?;
                io::copy(&mut File::open(path)?, &mut &copy)?;
                copy.sync_all()?;
            }
        }
    }

    for synced in directory.ancestors().take(2).chain([parent(parent(directory))]) {
        disk().sync_directory(synced)?;
    }
    Ok(())
}

/// The directories that this module has created in `root`, in the order of deletion. Any other
/// entry belongs to the operator.
fn occasions(root: &Path) -> Vec<Occasion> {
    let parse = |name: &str| {
        let (time, word) = name.split_once('-')?;
        let reason = SetAsideReason::ALL.into_iter().find(|reason| reason.word() == word)?;
        let path = root.join(name);
        let bytes = total_bytes(&files_in(&path));
        Some(Occasion { reason, unix_ms: time.parse().ok()?, path, bytes })
    };

    let names = disk().list(root).unwrap_or_default();
    let mut found: Vec<Occasion> = names.iter().filter_map(|name| parse(name.to_str()?)).collect();
    found.compact_sort();
    found
}

fn is_file(path: &Path) -> bool {
    disk().metadata(path).is_ok_and(|metadata| metadata.is_file)
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut names = disk().list(directory).unwrap_or_default();
    names.compact_sort();
    names.into_iter().map(|name| directory.join(name)).filter(|path| is_file(path)).collect()
}

fn total_bytes(files: &[PathBuf]) -> u64 {
    files.iter().filter_map(|path| disk().metadata(path).ok()).map(|file| file.bytes).sum()
}

/// Removes a file. Its blocks are freed in the background, when the last descriptor is closed.
fn remove(path: &Path, reclaimer: &Reclaimer) -> io::Result<()> {
    let file = File::open(path).ok();
    let removed = disk().remove(path);
    reclaimer.drop_later(file);
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn remove_directory(directory: &Path, reclaimer: &Reclaimer) -> io::Result<()> {
    for path in files_in(directory) {
        remove(&path, reclaimer)?;
    }
    disk().remove_directory(directory)
}

#[cfg(test)]
mod tests {
    use super::SetAsideReason::*;
    use super::*;

    /// Replaces the RDB file with one of 10 bytes, and sets that aside.
    fn keep_new_file(reason: SetAsideReason, config: &Config) -> Option<PathBuf> {
        let path = config.path(&config.dbfilename);
        let _ = std::fs::remove_file(&path);
        std::fs::write(&path, [0; 10]).unwrap();
        keep_files(&data_files(config), reason, config, &Reclaimer::default())
    }

    #[test]
    fn older_files_make_room_unless_they_are_more_important() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::default().dir(dir.path()).unwrap();
        let config = config.set("set-aside-max-size", "25").unwrap();

        let diverged = [(); 2].map(|()| keep_new_file(Diverged, &config).unwrap());
        assert_eq!(diverged.each_ref().map(|path| path.exists()), [false, true]);

        let lost = [(); 3].map(|()| keep_new_file(PossibleLoss, &config).unwrap());
        assert_eq!(lost.each_ref().map(|path| path.exists()), [false, true, true]);
        assert!(!diverged[1].exists());

        let again = keep_files(&data_files(&config), PossibleLoss, &config, &Reclaimer::default());
        assert_eq!(again.as_ref(), Some(&lost[2]));
        assert_eq!(keep_new_file(Diverged, &config), None);
        assert!(lost[1].exists());
    }
}
