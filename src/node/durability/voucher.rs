//! The *voucher* of a member: a file beside nodes.conf. It tells the next run that a data file
//! has all writes that the member has confirmed. That run is then complete without a primary
//! (`shard/restart.rs`).
//!
//! Invariants:
//! 1. A voucher reaches the disk only after its data file has all earlier confirmed writes.
//! 2. The member confirms nothing beyond a voucher that may be on the disk ([`Voucher::limit`]).
//!
//! So no change of directives or files needs to know of the voucher. A worker replaces or removes
//! a voucher that no longer fits, and confirmations wait for that. A removal needs no space, which
//! is why the voucher is not in nodes.conf.
//!
//! A voucher names the inode of its file, so it does not cover a copy. It also names how far the
//! file has come, so it does not cover a file that was cut or overwritten in place.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base::format;
use base::io::clock;
use base::io::disk::{File, FileId, Replacement, disk, parent};
use base::io::net::Waker;
use base::io::worker::{Handle, Thread};
use base::text::strerror;
use cluster::NodeId;
use serde::{Deserialize, Serialize};

use crate::aof::{Aof, Increment};
use crate::config::Config;

/// The time between two vouchers for a growing file, and between two attempts after an error.
const RENEWAL_MS: u64 = 1000;

/// What a voucher says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cover {
    node: NodeId,
    file: FileId,
    kind: Kind,
    /// The file has at least this length.
    bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    /// The final snapshot of a run, which has the log up to this offset.
    Snapshot { offset: u64 },
    /// The last increment of the append-only file. Each confirmed write is synced.
    Synced,
    /// The same, but confirmed writes may be only in the page cache of this mount.
    Cached { mount: u64 },
}

impl Cover {
    /// Describes the RDB file, which has the log up to `offset`.
    pub fn of_snapshot(node: NodeId, config: &Config, offset: u64) -> Option<Cover> {
        let file = File::open(config.path(&config.dbfilename)).ok()?;
        let (kind, bytes) = (Kind::Snapshot { offset }, file.bytes_now().ok()?);
        Some(Cover { node, file: file.origin()?.file, kind, bytes })
    }

    /// Describes the append-only file. `None` if the next run could not tell whether it is whole.
    pub fn of_aof(node: NodeId, aof: &Aof) -> Option<Cover> {
        let Increment { origin, bytes, is_synced } = aof.last_increment()?;
        let kind = if is_synced { Kind::Synced } else { Kind::Cached { mount: origin.mount? } };
        Some(Cover { node, file: origin.file, kind, bytes })
    }

    /// Whether only the length of the file differs.
    fn is_like(self, other: Cover) -> bool {
        self == Cover { bytes: self.bytes, ..other }
    }

    /// The offset up to which the next run would find the log.
    fn offset(self, aof: &Aof) -> u64 {
        match self.kind {
            Kind::Snapshot { offset } => offset,
            Kind::Synced => aof.synced_offset().unwrap_or(0),
            Kind::Cached { .. } => aof.written_offset().unwrap_or(0),
        }
    }
}

/// The file from which a start has loaded the data.
#[derive(Clone, Copy)]
pub enum Loaded {
    Snapshot,
    Aof,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OnDisk {
    #[default]
    Nothing,
    Known(Cover),
    /// The voucher is of an earlier run, or an error has left its state open.
    Unknown,
}

#[derive(Default)]
enum Work {
    #[default]
    Idle,
    /// The data file must have the log up to this offset first.
    Waits(Cover, u64),
    /// The worker writes this voucher, or removes the old one.
    Runs(Option<Cover>, Handle<OnDisk>),
}

/// The voucher of this node.
#[derive(Default)]
pub struct Voucher {
    path: PathBuf,
    on_disk: OnDisk,
    work: Work,
    /// The start of the process, on the clock for timers.
    started_ms: u64,
    /// What the last worker was asked for, and when.
    attempt: Option<(Option<Cover>, u64)>,
}

impl Voucher {
    /// Call this after nodes.conf is locked and its directory is synced.
    pub fn open(config: &Config) -> io::Result<Voucher> {
        let path = config.path(&[&config.cluster_config_file[..], b".voucher"].concat());
        // CONFIG SET dir must not hide the file.
        let path = disk().canonicalize(parent(&path))?.join(path.file_name().unwrap_or_default());
        let is_absent = disk().metadata(&path).is_err_and(|it| it.kind() == ErrorKind::NotFound);
        let on_disk = if is_absent { OnDisk::Nothing } else { OnDisk::Unknown };
        Ok(Voucher { path, on_disk, started_ms: clock::now_ms(), ..Voucher::default() })
    }

    pub fn started_ms(&self) -> u64 {
        self.started_ms
    }

    fn read(&self) -> Option<Cover> {
        format::decode(&disk().read(&self.path).ok()?).ok()
    }

    /// Whether the last run has vouched for the RDB file, which has the log up to `offset`.
    pub fn covers_snapshot(&self, node: NodeId, config: &Config, offset: u64) -> bool {
        self.read().is_some_and(|cover| Some(cover) == Cover::of_snapshot(node, config, offset))
    }

    /// Whether the last run has vouched for the append-only file that this run has just loaded.
    pub fn covers_aof(&self, node: NodeId, aof: &Aof) -> bool {
        let Some((cover, found)) = self.read().zip(aof.last_increment()) else { return false };
        let has_survived = match cover.kind {
            Kind::Snapshot { .. } => false,
            Kind::Synced => true,
            Kind::Cached { mount } => found.origin.mount == Some(mount),
        };
        has_survived
            && (cover.node, cover.file) == (node, found.origin.file)
            && cover.bytes <= found.bytes
    }

    /// The offset of the log beyond which this node must confirm nothing.
    pub fn limit(&self, aof: &Aof) -> u64 {
        let old = match self.on_disk {
            OnDisk::Nothing => u64::MAX,
            OnDisk::Known(cover) => cover.offset(aof),
            OnDisk::Unknown => 0,
        };
        match self.work {
            Work::Waits(new, _) | Work::Runs(Some(new), _) => old.min(new.offset(aof)),
            Work::Idle | Work::Runs(None, _) => old,
        }
    }

    /// Does the next step toward the voucher `wanted`. Call this once per turn.
    pub fn poll(&mut self, wanted: Option<Cover>, aof: &Aof, log_end: u64, waker: &Waker) {
        if let Work::Runs(_, worker) = &self.work {
            if !worker.is_done() {
                return;
            }
            self.end_work();
        }
        if !matches!(self.work, Work::Waits(cover, _) if are_alike(Some(cover), wanted)) {
            self.work = Work::Idle;
            match wanted {
                _ if !self.is_due(wanted) => {}
                Some(cover) => self.work = Work::Waits(cover, log_end),
                None => self.begin(None, waker),
            }
        }
        if let Work::Waits(cover, offset) = self.work
            && cover.offset(aof) >= offset
        {
            self.begin(Some(cover), waker);
        }
    }

    fn is_due(&self, wanted: Option<Cover>) -> bool {
        let is_recent = |(tried, at_ms): (_, u64)| {
            are_alike(tried, wanted) && clock::now_ms() < at_ms + RENEWAL_MS
        };
        self.on_disk != wanted.map_or(OnDisk::Nothing, OnDisk::Known)
            && !self.attempt.is_some_and(is_recent)
    }

    fn begin(&mut self, cover: Option<Cover>, waker: &Waker) {
        let (thread, path) = (Thread::named("voucher").waking(waker.clone()), self.path.clone());
        let worker = thread.run(move || store(&path, cover));
        self.work = worker.map_or(Work::Idle, |worker| Work::Runs(cover, worker));
        self.attempt = Some((cover, clock::now_ms()));
    }

    fn end_work(&mut self) {
        if let Work::Runs(_, worker) = std::mem::take(&mut self.work) {
            self.on_disk = worker.join();
        }
    }

    /// Waits for the worker at the end of a run. Then vouches for `last`, which has the whole log.
    pub fn finish(&mut self, last: Option<Cover>) {
        self.end_work();
        if last.is_some() {
            self.on_disk = store(&self.path, last);
        }
    }
}

fn are_alike(one: Option<Cover>, other: Option<Cover>) -> bool {
    one.zip(other).map_or(one == other, |(one, other)| one.is_like(other))
}

/// Writes a voucher. Without a `cover` or after an error, removes the old voucher.
fn store(path: &Path, cover: Option<Cover>) -> OnDisk {
    if let Some(cover) = cover {
        let new = Replacement::with(path.with_extension("voucher.tmp"), &format::encode(&cover));
        if new.and_then(|new| new.commit(path)).is_ok() {
            return OnDisk::Known(cover);
        }
    }
    let results = [disk().remove(path), disk().sync_directory(parent(path))];
    let mut errors = results.into_iter().filter_map(Result::err);
    let Some(error) = errors.find(|it| it.kind() != ErrorKind::NotFound) else {
        return OnDisk::Nothing;
    };
    let (path, words) = (path.display(), strerror(&error));
    log::warn!("Can't remove {path}: {words}. Until this works, this node confirms no writes.");
    OnDisk::Unknown
}
