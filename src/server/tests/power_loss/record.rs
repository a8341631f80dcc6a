//! Records the file operations of nodes in directories of tests, and builds the files that a power
//! loss can leave. As in POSIX, only synced data and names are certain to be kept.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::base::rng::Rng;
use crate::io::clock::Stopwatch;

/// The unit in which a disk writes.
const BLOCK: usize = 512;

/// All recorded directories. Each test has its own.
static DISKS: Mutex<Vec<Arc<Shared>>> = Mutex::new(Vec::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Shared {
    root: PathBuf,
    history: Mutex<History>,
}

struct History {
    operations: Vec<(u64, Operation)>,
    watch: Stopwatch,
    /// The current files by path, and the length of every file that ever existed.
    files: BTreeMap<PathBuf, usize>,
    lengths: Vec<usize>,
    written_back: u64,
}

#[derive(Debug)]
enum Operation {
    Write {
        file: usize,
        at: usize,
        bytes: Vec<u8>,
    },
    SetLength {
        file: usize,
        bytes: usize,
    },
    /// The disk has all operations on the file before the operation `until`.
    Synced {
        file: usize,
        until: usize,
    },
    Name(Change),
    /// The disk has all names in the directory from before the operation `until`.
    DirectorySynced {
        path: PathBuf,
        until: usize,
    },
    /// A client knows that this number of writes has succeeded.
    Acknowledged(u64),
}

#[derive(Debug)]
enum Change {
    Created { path: PathBuf, file: usize },
    Renamed { from: PathBuf, to: PathBuf, file: usize },
    Removed(PathBuf),
    Directory(PathBuf),
}

impl Change {
    fn directory(&self) -> &Path {
        let (Change::Created { path, .. }
        | Change::Renamed { to: path, .. }
        | Change::Removed(path)
        | Change::Directory(path)) = self;
        path.parent().expect("a file has a directory")
    }
}

impl History {
    fn push(&mut self, operation: Operation) {
        self.operations.push((self.watch.elapsed_us(), operation));
    }
}

impl Shared {
    fn of(path: &Path) -> Option<Arc<Shared>> {
        lock(&DISKS).iter().find(|disk| path.starts_with(&disk.root)).cloned()
    }

    fn push(&self, operation: Operation) {
        lock(&self.history).push(operation);
    }

    fn count(&self) -> usize {
        lock(&self.history).operations.len()
    }
}

/// A file in a recorded directory.
pub struct File {
    disk: Arc<Shared>,
    id: usize,
}

impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "File({})", self.id)
    }
}

/// Records the end of a sync when it is dropped.
pub struct Syncing {
    disk: Arc<Shared>,
    synced: Option<Operation>,
}

impl Drop for Syncing {
    fn drop(&mut self) {
        self.synced.take().into_iter().for_each(|synced| self.disk.push(synced));
    }
}

/// Records that a file was opened, and perhaps created or emptied by that.
pub fn open(path: &Path, file: &fs::File) -> Option<File> {
    let disk = Shared::of(path)?;
    let length = file.metadata().expect("metadata").len() as usize;
    let mut history = lock(&disk.history);
    let id = match history.files.get(path) {
        Some(&id) => id,
        None => {
            let id = history.lengths.len();
            history.lengths.push(0);
            history.files.insert(path.to_owned(), id);
            history.push(Operation::Name(Change::Created { path: path.to_owned(), file: id }));
            id
        }
    };
    if history.lengths[id] != length {
        history.lengths[id] = length;
        history.push(Operation::SetLength { file: id, bytes: length });
    }
    drop(history);
    Some(File { disk, id })
}

impl File {
    /// Records a write at the end of the file.
    pub fn write(&self, slices: &[IoSlice<'_>], written: usize) {
        let mut bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        bytes.truncate(written);
        let mut history = lock(&self.disk.history);
        let at = history.lengths[self.id];
        history.lengths[self.id] += written;
        history.push(Operation::Write { file: self.id, at, bytes });
    }

    /// Records that bytes went to the disk without a sync. A power loss can still lose them.
    pub fn write_back(&self, bytes: u64) {
        lock(&self.disk.history).written_back += bytes;
    }

    /// Records a new length.
    pub fn set_len(&self, bytes: u64) {
        let mut history = lock(&self.disk.history);
        history.lengths[self.id] = bytes as usize;
        history.push(Operation::SetLength { file: self.id, bytes: bytes as usize });
    }

    /// Begins a sync of the file, which ends when the returned value is dropped.
    pub fn begin_sync(&self) -> Syncing {
        let until = self.disk.count();
        let synced = Some(Operation::Synced { file: self.id, until });
        Syncing { disk: Arc::clone(&self.disk), synced }
    }
}

/// Begins a sync of a directory, which ends when the returned value is dropped.
pub fn begin_directory_sync(path: &Path) -> Option<Syncing> {
    let disk = Shared::of(path)?;
    let until = disk.count();
    let synced = Some(Operation::DirectorySynced { path: path.to_owned(), until });
    Some(Syncing { disk, synced })
}

/// Records a new directory.
pub fn create_directory(path: &Path) {
    if let Some(disk) = Shared::of(path) {
        disk.push(Operation::Name(Change::Directory(path.to_owned())));
    }
}

/// Records a new name.
pub fn rename(from: &Path, to: &Path) {
    let Some(disk) = Shared::of(from) else { return };
    let mut history = lock(&disk.history);
    let Some(file) = history.files.remove(from) else { return };
    history.files.insert(to.to_owned(), file);
    let (from, to) = (from.to_owned(), to.to_owned());
    history.push(Operation::Name(Change::Renamed { from, to, file }));
}

/// Records a removed file.
pub fn remove(path: &Path) {
    let Some(disk) = Shared::of(path) else { return };
    let mut history = lock(&disk.history);
    history.files.remove(path);
    history.push(Operation::Name(Change::Removed(path.to_owned())));
}

/// Which of the unsynced operations survive a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rest {
    Nothing,
    Everything,
    /// The first operations.
    Beginning,
    /// Any of them.
    Some,
}

impl Rest {
    fn random(rng: &mut Rng) -> Rest {
        [Rest::Nothing, Rest::Everything, Rest::Beginning, Rest::Some][rng.below(4) as usize]
    }
}

/// A recorded directory.
pub struct Disk(Arc<Shared>);

impl Disk {
    /// Records the operations below an empty directory from now on.
    pub fn record(root: &Path) -> Disk {
        let history = History {
            operations: Vec::new(),
            watch: Stopwatch::start(),
            files: BTreeMap::new(),
            lengths: Vec::new(),
            written_back: 0,
        };
        let disk = Arc::new(Shared { root: root.to_owned(), history: Mutex::new(history) });
        lock(&DISKS).push(Arc::clone(&disk));
        Disk(disk)
    }

    /// Records that a client knows of this number of writes.
    pub fn acknowledge(&self, writes: u64) {
        self.0.push(Operation::Acknowledged(writes));
    }

    /// The number of operations.
    pub fn operations(&self) -> usize {
        self.0.count()
    }

    /// The number of bytes that went to the disk before the sync of their file.
    pub fn written_back(&self) -> u64 {
        lock(&self.0.history).written_back
    }

    /// The number of writes that a client knew of before the operation `end`, without those of the
    /// last `grace_us` microseconds.
    pub fn acknowledged_before(&self, end: usize, grace_us: u64) -> u64 {
        let history = lock(&self.0.history);
        let acknowledged = history.operations[..end].iter().filter_map(|(at_us, operation)| {
            if let Operation::Acknowledged(writes) = operation {
                Some((*at_us, *writes))
            } else {
                None
            }
        });
        let last_us = acknowledged.clone().next_back().map_or(0, |(at_us, _)| at_us);
        let mut old = acknowledged.filter(|(at_us, _)| grace_us == 0 || at_us + grace_us < last_us);
        old.next_back().map_or(0, |(_, writes)| writes)
    }

    /// Simulates a power loss before the operation `end`. Writes the surviving files to `root`.
    pub fn lose_power(&self, end: usize, rng: &mut Rng, root: &Path) {
        let history = lock(&self.0.history);
        let operations = &history.operations[..end];
        let place = |path: &Path| root.join(path.strip_prefix(&self.0.root).expect("a path below"));
        let (directories, files) = surviving_names(operations, rng);
        directories.iter().for_each(|path| fs::create_dir(place(path)).expect("a directory"));
        for (path, file) in files {
            // A file is lost with its directory.
            if place(&path).parent().is_some_and(Path::exists) {
                fs::write(place(&path), surviving_bytes(operations, file, rng)).expect("a file");
            }
        }
    }
}

type Names = (BTreeSet<PathBuf>, BTreeMap<PathBuf, usize>);

fn surviving_names(operations: &[(u64, Operation)], rng: &mut Rng) -> Names {
    let mut synced = BTreeMap::new();
    for (_, operation) in operations {
        if let Operation::DirectorySynced { path, until } = operation {
            synced.insert(path.as_path(), *until);
        }
    }
    let (mut directories, mut files) = (BTreeSet::new(), BTreeMap::new());
    let (rest, mut beginning) = (Rest::random(rng), rng.below(4));
    for (index, (_, operation)) in operations.iter().enumerate() {
        let Operation::Name(change) = operation else { continue };
        let is_synced = synced.get(change.directory()).is_some_and(|&until| index < until);
        let survives = is_synced
            || match rest {
                Rest::Nothing => false,
                Rest::Everything => true,
                Rest::Beginning => {
                    beginning = beginning.saturating_sub(1);
                    beginning > 0
                }
                Rest::Some => rng.below(2) == 0,
            };
        match change {
            _ if !survives => {}
            Change::Created { path, file } => _ = files.insert(path.clone(), *file),
            Change::Removed(path) => _ = files.remove(path),
            Change::Directory(path) => _ = directories.insert(path.clone()),
            Change::Renamed { from, to, file } => {
                files.remove(from);
                files.insert(to.clone(), *file);
            }
        }
    }
    (directories, files)
}

fn surviving_bytes(operations: &[(u64, Operation)], id: usize, rng: &mut Rng) -> Vec<u8> {
    let synced = operations.iter().rev().find_map(|(_, operation)| match operation {
        Operation::Synced { file, until } if *file == id => Some(*until),
        _ => None,
    });
    let (old, new) = operations.split_at(synced.unwrap_or(0));
    let mut bytes = Vec::new();
    old.iter().for_each(|(_, operation)| apply(operation, id, &mut bytes));
    let kept = bytes.len();
    let mut all = bytes.clone();
    new.iter().for_each(|(_, operation)| apply(operation, id, &mut all));
    let rest = Rest::random(rng);
    if rest == Rest::Nothing || all.len() <= kept {
        return if rest == Rest::Everything { all } else { bytes };
    }
    if rest != Rest::Everything {
        all.truncate(kept + rng.below((all.len() - kept) as u64 + 1) as usize);
    }
    if rest == Rest::Some {
        // A lost block has zeros. A loss within a single value could not be found, because the
        // format has no checksums. So the lost blocks here are longer than all values.
        let first = kept.next_multiple_of(BLOCK).min(all.len());
        if rng.below(3) == 0 {
            // The synced bytes end in the middle of a block. The disk has lost the later bytes of
            // this block, but not the synced ones.
            all[kept..first].fill(0);
        }
        let lost = all[first..].chunks_mut(BLOCK).filter(|_| rng.below(3) == 0);
        lost.for_each(|block| block.fill(0));
    }
    all
}

fn apply(operation: &Operation, id: usize, bytes: &mut Vec<u8>) {
    match operation {
        Operation::Write { file, at, bytes: new } if *file == id => {
            bytes.resize(*at, 0);
            bytes.extend_from_slice(new);
        }
        Operation::SetLength { file, bytes: length } if *file == id => bytes.resize(*length, 0),
        _ => {}
    }
}
