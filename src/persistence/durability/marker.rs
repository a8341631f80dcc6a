//! The *durability marker*, `nodes.conf.voucher`, with which a member of a shard in quorum mode
//! (`min-replicas-to-ack`) proves to its next run that a data file contains every write that it has
//! confirmed. After a restart, the member then counts toward elections without first catching up
//! from a primary (`shard/restart.rs`).
//!
//! Invariants:
//! 1. A marker reaches the disk only after its data file has all previously confirmed writes.
//! 2. The member confirms nothing beyond what is covered by any marker that may be on disk
//!    ([`DurabilityMarker::limit`]).
//!
//! Because of these, code that changes directives or files does not need to know about the marker.
//! A worker thread replaces or removes a marker that no longer applies, and confirmations wait
//! until it has done so. The marker is separate from nodes.conf because removing a file works even
//! when the disk is full.
//!
//! A marker records the inode of its data file, so that it does not cover a copy. It also records
//! the file's length and progress, so that it does not cover a file that was truncated or
//! overwritten in place. A marker that fails its own checksum covers nothing.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base::format;
use base::io::clock;
use base::io::disk::{File, FileId, Replacement, disk, parent};
use base::io::net::Waker;
use base::io::worker::{Handle, Thread};
use base::text::strerror;
use cluster::NodeId;
use config::Config;
use serde::{Deserialize, Serialize};

use crate::aof::{Aof, IncrFile};

/// The interval between markers for a growing file, and between attempts after an error.
const RENEWAL_MS: u64 = 1000;

/// The contents of a marker: which file it covers, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoveredFile {
    node: NodeId,
    file: FileId,
    kind: Coverage,
    /// The file has at least this length.
    bytes: u64,
}

/// The kind of data file, and how durably it holds the confirmed writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Coverage {
    /// The final snapshot of a run, which contains the log up to this offset.
    Snapshot { offset: u64 },
    /// The last incremental AOF file, in which every confirmed write is fsynced.
    Synced,
    /// The last incremental AOF file, but confirmed writes may exist only in this mount's page
    /// cache.
    Cached { mount: u64 },
}

impl CoveredFile {
    /// Describes the RDB file, which has the log up to `offset`.
    pub fn of_snapshot(node: NodeId, config: &Config, offset: u64) -> Option<CoveredFile> {
        let file = File::open(config.path(&config.dbfilename)).ok()?;
        let kind = Coverage::Snapshot { offset };
        let bytes = file.bytes_now().ok()?;
        Some(CoveredFile { node, file: file.origin()?.file, kind, bytes })
    }

    /// Describes the AOF. Returns `None` if the next run could not tell whether it is complete.
    pub fn of_aof(node: NodeId, aof: &Aof) -> Option<CoveredFile> {
        let IncrFile { origin, bytes, is_synced } = aof.last_incr_file()?;
        let kind =
            if is_synced { Coverage::Synced } else { Coverage::Cached { mount: origin.mount? } };
        Some(CoveredFile { node, file: origin.file, kind, bytes })
    }

    /// Whether only the length of the file differs.
    fn equals_except_length(self, other: CoveredFile) -> bool {
        self == CoveredFile { bytes: self.bytes, ..other }
    }

    /// The offset up to which the next run would find the log.
    fn offset(self, aof: &Aof) -> u64 {
        match self.kind {
            Coverage::Snapshot { offset } => offset,
            Coverage::Synced => aof.synced_offset().unwrap_or(0),
            Coverage::Cached { .. } => aof.written_offset().unwrap_or(0),
        }
    }
}

/// The kind of file from which the data was loaded at startup.
#[derive(Clone, Copy)]
pub enum LoadedFrom {
    Snapshot,
    Aof,
}

/// What this node knows about the marker file that is currently on disk.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OnDisk {
    #[default]
    Nothing,
    Known(CoveredFile),
    /// The marker is from an earlier run, or an error has left its state unknown.
    Unknown,
}

/// The progress of replacing or removing the marker file.
#[derive(Default)]
enum MarkerUpdate {
    #[default]
    Idle,
    /// The marker can be written once the data file has the log up to this offset.
    Waiting(CoveredFile, u64),
    /// The worker is writing this marker or, for `None`, removing the old one.
    Running(Option<CoveredFile>, Handle<OnDisk>),
}

/// Keeps this node's marker file in step with its data files.
#[derive(Default)]
pub struct DurabilityMarker {
    path: PathBuf,
    on_disk: OnDisk,
    update: MarkerUpdate,
    /// When the process started, on the monotonic clock.
    started_ms: u64,
    /// What the last worker was asked to store, and when.
    attempt: Option<(Option<CoveredFile>, u64)>,
}

impl DurabilityMarker {
    /// Call this after nodes.conf is locked and its directory is synced.
    pub fn open(config: &Config) -> io::Result<DurabilityMarker> {
        let path = config.path(&[&config.cluster_config_file[..], b".voucher"].concat());
        // Use an absolute path, so that the file is still found after CONFIG SET dir.
        let path = disk().canonicalize(parent(&path))?.join(path.file_name().unwrap_or_default());

        let is_absent =
            disk().metadata(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let on_disk = if is_absent { OnDisk::Nothing } else { OnDisk::Unknown };
        Ok(DurabilityMarker {
            path,
            on_disk,
            started_ms: clock::now_ms(),
            ..DurabilityMarker::default()
        })
    }

    pub fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Given that the previous run's marker does not cover the loaded files: whether that is
    /// because they are other files, and not because a crash has lost their end.
    pub fn describes_other_files(&self, aof: &Aof) -> bool {
        self.read().is_some_and(|cover| {
            aof.last_incr_file().is_none_or(|found| {
                cover.file != found.origin.file
                    || (cover.kind == Coverage::Synced && cover.bytes > found.bytes)
            })
        })
    }

    fn read(&self) -> Option<CoveredFile> {
        format::decode_file(&disk().read(&self.path).ok()?).ok()
    }

    /// Whether the previous run's marker covers the RDB file, which has the log up to `offset`.
    pub fn covers_snapshot(&self, node: NodeId, config: &Config, offset: u64) -> bool {
        self.read()
            .is_some_and(|cover| Some(cover) == CoveredFile::of_snapshot(node, config, offset))
    }

    /// Whether the previous run's marker covers the AOF that has just been loaded.
    pub fn covers_aof(&self, node: NodeId, aof: &Aof) -> bool {
        let Some((cover, found)) = self.read().zip(aof.last_incr_file()) else { return false };
        let has_survived = match cover.kind {
            Coverage::Snapshot { .. } => false,
            Coverage::Synced => true,
            Coverage::Cached { mount } => found.origin.mount == Some(mount),
        };
        has_survived
            && (cover.node, cover.file) == (node, found.origin.file)
            && cover.bytes <= found.bytes
    }

    /// The log offset beyond which this node must not confirm anything.
    #[inline]
    pub fn limit(&self, aof: &Aof) -> u64 {
        let old = match self.on_disk {
            OnDisk::Nothing => u64::MAX,
            OnDisk::Known(cover) => cover.offset(aof),
            OnDisk::Unknown => 0,
        };
        match self.update {
            MarkerUpdate::Waiting(new, _) | MarkerUpdate::Running(Some(new), _) => {
                old.min(new.offset(aof))
            }
            MarkerUpdate::Idle | MarkerUpdate::Running(None, _) => old,
        }
    }

    /// Takes the next step toward having `wanted` on disk. Call this once per turn.
    pub fn poll(&mut self, wanted: Option<CoveredFile>, aof: &Aof, log_end: u64, waker: &Waker) {
        if let MarkerUpdate::Running(_, worker) = &self.update {
            if !worker.is_done() {
                return;
            }
            self.end_update();
        }

        // A waiting update keeps its offset while the file merely grows. Otherwise, it would chase
        // the end of the log forever.
        if !matches!(self.update, MarkerUpdate::Waiting(cover, _) if are_alike(Some(cover), wanted))
        {
            self.update = MarkerUpdate::Idle;
            if self.is_due(wanted) {
                match wanted {
                    Some(cover) => self.update = MarkerUpdate::Waiting(cover, log_end),
                    None => self.begin(None, waker),
                }
            }
        }

        if let MarkerUpdate::Waiting(cover, offset) = self.update
            && cover.offset(aof) >= offset
        {
            self.begin(Some(cover), waker);
        }
    }

    /// Whether the marker on disk differs from `wanted`, and no similar update was tried within
    /// [`RENEWAL_MS`].
    fn is_due(&self, wanted: Option<CoveredFile>) -> bool {
        let is_recent = |(tried, at_ms): (_, u64)| {
            are_alike(tried, wanted) && clock::now_ms() < at_ms + RENEWAL_MS
        };
        self.on_disk != wanted.map_or(OnDisk::Nothing, OnDisk::Known)
            && !self.attempt.is_some_and(is_recent)
    }

    /// Starts a worker that writes a marker for `cover`, or removes the marker for `None`.
    fn begin(&mut self, cover: Option<CoveredFile>, waker: &Waker) {
        let thread = Thread::named("voucher").waking(waker.clone());
        let path = self.path.clone();
        let worker = thread.run(move || store(&path, cover));
        self.update =
            worker.map_or(MarkerUpdate::Idle, |worker| MarkerUpdate::Running(cover, worker));
        self.attempt = Some((cover, clock::now_ms()));
    }

    /// Waits for the worker, if one is running, and records what it has left on disk.
    fn end_update(&mut self) {
        if let MarkerUpdate::Running(_, worker) = std::mem::take(&mut self.update) {
            self.on_disk = worker.join();
        }
    }

    /// At shutdown, waits for the worker and then writes a marker for `last`, which must contain
    /// the whole log.
    pub fn finish(&mut self, last: Option<CoveredFile>) {
        self.end_update();
        if last.is_some() {
            self.on_disk = store(&self.path, last);
        }
    }
}

/// Whether two markers are both absent, or differ at most in the length of the file.
fn are_alike(one: Option<CoveredFile>, other: Option<CoveredFile>) -> bool {
    one.zip(other).map_or(one == other, |(one, other)| one.equals_except_length(other))
}

/// Writes a marker. If there is none to write, or if writing fails, removes the old marker instead.
fn store(path: &Path, cover: Option<CoveredFile>) -> OnDisk {
    if let Some(cover) = cover {
        let new =
            Replacement::with(path.with_extension("voucher.tmp"), &format::encode_file(&cover));
        if new.and_then(|new| new.commit(path)).is_ok() {
            return OnDisk::Known(cover);
        }
    }

    let results = [disk().remove(path), disk().sync_directory(parent(path))];
    let mut errors = results.into_iter().filter_map(Result::err);
    let Some(error) = errors.find(|error| error.kind() != ErrorKind::NotFound) else {
        return OnDisk::Nothing;
    };
    let path = path.display();
    let reason = strerror(&error);
    log::warn!("Can't remove {path}: {reason}. Until this works, this node confirms no writes.");
    OnDisk::Unknown
}
