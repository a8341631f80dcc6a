//! The queries that outlast a call of their handler: those that wait for a turn, and cursors.

use std::collections::{BTreeMap, VecDeque};

use super::index::{Index, Serial};
use super::indexes::Garbage;
use super::tasks::Task;
use super::{DocSet, Indexes};

/// A larger job is freed by another thread.
const SMALL_JOB_BYTES: usize = 256 * 1024;
/// What a job counts besides its results, in bytes.
const JOB_BYTES: usize = 4096;

/// A task with all that its handler needs to continue it.
pub struct Job {
    pub task: Box<dyn Task>,
    pub serial: Serial,
    /// The epoch of the index. `None` if the task only merges the results of shards.
    pub epoch: Option<u64>,
    /// The documents that have changed since the last step of the task.
    pub changed: DocSet,
    /// When the present command has begun, on the clock for timers.
    pub began_ms: u64,
    /// An estimate of the memory for the parsed request.
    pub request_bytes: usize,
}

impl Job {
    pub fn heap_bytes(&self) -> usize {
        JOB_BYTES + self.request_bytes + self.task.heap_bytes()
    }

    /// Whether the work so far is still valid.
    pub fn fits(&self, index: &Index) -> bool {
        self.serial == index.serial && self.epoch.is_none_or(|epoch| epoch == index.epoch())
    }
}

/// What a command finds when it runs again.
pub enum Parked {
    /// The command begins.
    Nothing,
    /// FT.DROPINDEX deletes the keys of this index.
    Deletion(Serial),
    Job(Job),
}

impl Parked {
    fn heap_bytes(&self) -> usize {
        match self {
            Parked::Nothing | Parked::Deletion(_) => 0,
            Parked::Job(job) => job.heap_bytes(),
        }
    }
}

#[derive(Default)]
pub struct Queries {
    /// By the ID of the client.
    parked: BTreeMap<u64, Parked>,
    /// The clients of `parked`, in the order of their next slices.
    queue: VecDeque<u64>,
    /// By the ID of the cursor. Each has the time at which it expires.
    cursors: BTreeMap<u64, (Job, u64)>,
    job_bytes: usize,
    /// The time that queries have taken in this phase of the turn.
    pub spent_us: u64,
    pub garbage: Garbage,
}

impl Queries {
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// The memory of all jobs but the running one.
    pub fn heap_bytes(&self) -> usize {
        self.job_bytes
    }

    pub fn park(&mut self, client: u64, parked: Parked) {
        self.job_bytes += parked.heap_bytes();
        assert!(self.parked.insert(client, parked).is_none(), "a handler takes what it has parked");
        self.queue.push_back(client);
    }

    /// The client whose command must run again next.
    pub fn next_client(&mut self) -> Option<u64> {
        self.queue.pop_front()
    }

    pub fn take(&mut self, client: u64) -> Parked {
        let parked = self.parked.remove(&client).unwrap_or(Parked::Nothing);
        self.job_bytes -= parked.heap_bytes();
        parked
    }

    /// Call this if the command of a client will not run again.
    pub fn forget(&mut self, client: u64) {
        if let Parked::Job(job) = self.take(client) {
            self.discard(job);
        }
    }

    pub fn discard(&mut self, job: Job) {
        if job.heap_bytes() > SMALL_JOB_BYTES {
            self.garbage.push(Box::new(job));
        }
    }

    /// Tells the parked jobs which documents have changed. Returns these documents.
    pub fn spread_changes(&mut self, index: &mut Index) -> DocSet {
        let changed = index.take_changed();
        if !changed.is_empty() {
            for parked in self.parked.values_mut() {
                if let Parked::Job(job) = parked
                    && job.serial == index.serial
                {
                    job.changed |= &changed;
                }
            }
        }
        changed
    }
}

/// Cursors.
impl Queries {
    pub fn cursor_count(&self) -> usize {
        self.cursors.len()
    }

    pub fn cursors_of(&self, serial: Serial) -> usize {
        self.cursors.values().filter(|(job, _)| job.serial == serial).count()
    }

    pub fn cursor(&self, id: u64) -> Option<&Job> {
        self.cursors.get(&id).map(|(job, _)| job)
    }

    /// Keeps a job until `until_ms`.
    pub fn keep_cursor(&mut self, id: u64, job: Job, until_ms: u64) {
        self.take_cursor(id);
        self.job_bytes += job.heap_bytes();
        self.cursors.insert(id, (job, until_ms));
    }

    pub fn take_cursor(&mut self, id: u64) -> Option<Job> {
        let (job, _) = self.cursors.remove(&id)?;
        self.job_bytes -= job.heap_bytes();
        Some(job)
    }

    /// Drops the cursors that are idle for too long, or have lost their index.
    pub fn expire_cursors(&mut self, indexes: &Indexes, now_ms: u64) {
        let is_over = |_: &u64, (job, until_ms): &mut (Job, u64)| {
            now_ms > *until_ms || indexes.get(job.serial).is_none()
        };
        for (_, (job, _)) in self.cursors.extract_if(.., is_over).collect::<Vec<_>>() {
            self.job_bytes -= job.heap_bytes();
            self.discard(job);
        }
    }
}
