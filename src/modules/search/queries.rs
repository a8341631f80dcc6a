//! Holds the queries that outlive a single call of their command handler: paused queries, which
//! wait for their next time slice, and cursors.
//!
//! To *park* a command is to store its state under its client's ID until it is executed again; see
//! `scheduling.rs`.

use std::collections::{BTreeMap, VecDeque};

use super::index::{Index, IndexSerial};
use super::indexes::Garbage;
use super::pacing::Pacing;
use super::tasks::QueryTask;
use super::work::WorkBudget;
use super::{DocSet, Indexes};

/// Jobs above this size are freed on a background thread.
const SMALL_JOB_BYTES: usize = 256 * 1024;
/// The fixed overhead that is added to the memory estimate of each job, in bytes.
const JOB_BYTES: usize = 4096;

/// A query task, together with the state that its handler needs to resume it.
pub struct QueryJob {
    pub task: Box<dyn QueryTask>,
    /// The index on which the task runs.
    pub serial: IndexSerial,
    /// The [`Index::epoch`] when the task started; the task must restart if that changes. `None` if
    /// the task only merges the results of shards, and so does not depend on the local index.
    pub epoch: Option<u64>,
    /// Whether the task must restart once the fields that FT.ALTER has added are backfilled.
    pub awaits_new_fields: bool,
    /// The documents that have changed since the last step of the task.
    pub changed: DocSet,
    /// When the current command started, on the monotonic clock.
    pub began_ms: u64,
    /// The memory of the parsed request.
    pub request_bytes: usize,
    /// Measures the memory of the task while it runs, and is suspended in between.
    pub budget: WorkBudget,
}

impl QueryJob {
    /// Returns the measured memory, or the estimate if that is higher. The estimate counts shared
    /// values as often as the reply will contain them.
    pub fn heap_bytes(&self) -> usize {
        JOB_BYTES + self.estimated_bytes().max(self.budget.limit.measured_bytes())
    }

    pub fn estimated_bytes(&self) -> usize {
        self.request_bytes + self.task.heap_bytes()
    }

    /// Returns false if the index has changed in a way that invalidates the work done so far.
    pub fn is_valid_for(&self, index: &Index) -> bool {
        self.serial == index.serial && self.epoch.is_none_or(|epoch| epoch == index.epoch())
    }
}

/// The state that a paused command finds when it is executed again.
pub enum ParkedCommand {
    /// The command is running for the first time.
    Nothing,
    /// `FT.DROPINDEX ... DD` is deleting the keys of this index.
    Deletion(IndexSerial),
    Job(Box<QueryJob>),
}

impl ParkedCommand {
    fn heap_bytes(&self) -> usize {
        match self {
            ParkedCommand::Nothing | ParkedCommand::Deletion(_) => 0,
            ParkedCommand::Job(job) => job.heap_bytes(),
        }
    }
}

/// All paused queries and open cursors of a node.
#[derive(Default)]
pub struct Queries {
    /// The paused commands, by client ID.
    parked: BTreeMap<u64, ParkedCommand>,
    /// The clients in `parked`, in the order in which they get their next time slice.
    queue: VecDeque<u64>,
    /// The job and the expiry time (monotonic milliseconds) of each cursor, by cursor ID.
    cursors: BTreeMap<u64, (QueryJob, u64)>,
    /// The estimated memory of the jobs in `parked` and `cursors`.
    job_bytes: usize,
    /// The time spent on queries in the current phase of the event-loop iteration.
    pub spent_us: u64,
    pub pacing: Pacing,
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

    /// Returns the estimated memory of all paused jobs and cursors. The running job is not
    /// included.
    pub fn heap_bytes(&self) -> usize {
        self.job_bytes
    }

    pub fn park(&mut self, client: u64, parked: ParkedCommand) {
        self.job_bytes += parked.heap_bytes();
        assert!(self.parked.insert(client, parked).is_none(), "a handler takes what it has parked");
        self.queue.push_back(client);
    }

    /// Dequeues the next client whose command should be resumed.
    pub fn next_client(&mut self) -> Option<u64> {
        self.queue.pop_front()
    }

    /// Removes and returns what the command of this client has parked, if anything.
    pub fn take(&mut self, client: u64) -> ParkedCommand {
        let parked = self.parked.remove(&client).unwrap_or(ParkedCommand::Nothing);
        self.job_bytes -= parked.heap_bytes();
        parked
    }

    /// Drops the paused command of a client, for example because the client has disconnected.
    pub fn forget(&mut self, client: u64) {
        if let ParkedCommand::Job(job) = self.take(client) {
            self.discard(*job);
        }
    }

    /// Drops a job, or queues it to be freed in the background if it is large.
    pub fn discard(&mut self, job: QueryJob) {
        if job.heap_bytes() > SMALL_JOB_BYTES {
            self.garbage.push(Box::new(job));
        }
    }

    /// Takes the set of changed documents from the index, adds it to each paused job on that index,
    /// and returns it.
    pub fn distribute_changes(&mut self, index: &mut Index) -> DocSet {
        let changed = index.take_changed();
        if !changed.is_empty() {
            for parked in self.parked.values_mut() {
                if let ParkedCommand::Job(job) = parked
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

    pub fn cursors_of(&self, serial: IndexSerial) -> usize {
        self.cursors.values().filter(|(job, _)| job.serial == serial).count()
    }

    pub fn cursor(&self, id: u64) -> Option<&QueryJob> {
        self.cursors.get(&id).map(|(job, _)| job)
    }

    /// Stores a job as a cursor that expires at `until_ms`.
    pub fn keep_cursor(&mut self, id: u64, job: QueryJob, until_ms: u64) {
        self.take_cursor(id);
        self.job_bytes += job.heap_bytes();
        self.cursors.insert(id, (job, until_ms));
    }

    pub fn take_cursor(&mut self, id: u64) -> Option<QueryJob> {
        let (job, _) = self.cursors.remove(&id)?;
        self.job_bytes -= job.heap_bytes();
        Some(job)
    }

    /// Drops the cursors that have been idle for too long or whose index no longer exists.
    pub fn expire_cursors(&mut self, indexes: &Indexes, now_ms: u64) {
        let is_expired = |_: &u64, (job, until_ms): &mut (QueryJob, u64)| {
            now_ms > *until_ms || indexes.get(job.serial).is_none()
        };
        for (_, (job, _)) in self.cursors.extract_if(.., is_expired).collect::<Vec<_>>() {
            self.job_bytes -= job.heap_bytes();
            self.discard(job);
        }
    }
}
