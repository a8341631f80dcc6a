//! Holds the queries that outlive a single call of their command handler: paused queries, which
//! wait for their next time slice or for the shards, and cursors. A *shard cursor* is a job that a
//! shard keeps between two rounds of a coordinator; see `engine::module::scatter_gather`.
//!
//! To *park* a command is to store its state under its client's ID until it is executed again; see
//! `scheduling.rs`.

use std::collections::{BTreeMap, VecDeque};

use cluster::CursorNotice;

use super::index::{Index, IndexSerial};
use super::indexes::Garbage;
use super::pacing::Pacing;
use super::profile::Profile;
use super::tasks::QueryTask;
use super::work::WorkBudget;
use super::{DocSet, Indexes};

/// Jobs above this size are freed on a background thread.
const SMALL_JOB_BYTES: usize = 256 * 1024;
/// The fixed overhead that is added to the memory estimate of each job, in bytes.
const JOB_BYTES: usize = 4096;

/// How often a coordinator renews its shard cursors.
const RENEWAL_INTERVAL_MS: u64 = 1000;
/// A shard keeps a cursor for at least this long after each renewal.
pub const LEASE_MS_MIN: u64 = 4 * RENEWAL_INTERVAL_MS;

/// How a coordinator gets the results of the shards. If one way fails before the client has seen
/// any row, the command starts again with a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// In as many rounds as the task wants.
    #[default]
    Rounds,
    /// The same, after a shard cursor was lost.
    RoundsAgain,
    /// After the statistics, each shard sends its whole result, so that there is nothing to lose.
    WholeResults,
    /// In one round without a message, because a shard runs an older release.
    WithoutMessages,
}

/// What a coordinator's job remembers between its rounds.
#[derive(Clone, Copy)]
pub struct Coordination {
    pub strategy: Strategy,
    /// The definition of the index for which the request was parsed.
    pub fingerprint: i64,
    /// Whether the replies to the current round are whole results, for a new task.
    pub awaits_whole_results: bool,
    /// Whether the current round only continues the work of an earlier one.
    pub awaits_next_batch: bool,
}

/// A query task, together with the state that its handler needs to resume it.
pub struct QueryJob {
    pub task: Box<dyn QueryTask>,
    /// The user who has sent the query. No other user can read or delete its cursor.
    pub user: Box<[u8]>,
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
    /// When the node has first seen the request. Unlike `began_ms`, this is not reset by rounds.
    pub arrival_us: u64,
    /// The memory of the parsed request.
    pub request_bytes: usize,
    /// Measures the memory of the task while it runs, and is suspended in between.
    pub budget: WorkBudget,
    /// Set if the task can start rounds.
    pub coordination: Option<Coordination>,
    /// Whether a shard has already kept the job as a cursor.
    pub is_shard_cursor: bool,
}

impl QueryJob {
    /// Takes over the measurements of the coordinator's job that this one replaces.
    pub fn continue_from(&mut self, arrival_us: u64, profile: Option<Box<Profile>>) {
        self.arrival_us = arrival_us;
        self.task.set_arrival_us(arrival_us);
        if let (Some(own), Some(earlier)) = (&mut self.budget.profile, profile) {
            own.continue_from(*earlier);
        }
    }

    /// Returns the measured memory, or the estimate if that is higher. The estimate counts shared
    /// values as often as the reply will contain them.
    pub fn heap_bytes(&self) -> usize {
        JOB_BYTES + self.estimated_bytes().max(self.budget.limit.measured_bytes())
    }

    pub fn estimated_bytes(&self) -> usize {
        self.request_bytes + self.task.heap_bytes()
    }

    /// Returns the ID of the cursors that the shards may be keeping for this job.
    pub fn remote_cursor(&self) -> Option<u64> {
        self.coordination.and(self.task.shard_cursor())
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

struct ShardCursor {
    job: QueryJob,
    /// When the coordinator last used or renewed the cursor, on the monotonic clock.
    renewed_ms: u64,
    /// How long the cursor is kept after that.
    lease_ms: u64,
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
    /// The jobs that this node keeps for coordinators, by the random IDs that those have chosen.
    shard_cursors: BTreeMap<u64, ShardCursor>,
    /// The shard cursors of discarded jobs, until the shards are told.
    closed_cursors: Vec<u64>,
    /// When the shard cursors of this node's jobs must be renewed, on the monotonic clock.
    next_renewal_ms: u64,
    /// The estimated memory of the jobs in `parked`, `cursors` and `shard_cursors`.
    job_bytes: usize,
    /// The time spent on queries in the current phase of the event-loop iteration.
    pub spent_us: u64,
    pub pacing: Pacing,
    pub garbage: Garbage,
}

impl Queries {
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() || !self.closed_cursors.is_empty()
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
        self.park_for_round(client, parked);
        self.queue.push_back(client);
    }

    /// Parks a command without giving it time slices. It runs again when the shards have replied.
    pub fn park_for_round(&mut self, client: u64, parked: ParkedCommand) {
        self.job_bytes += parked.heap_bytes();
        assert!(self.parked.insert(client, parked).is_none(), "a handler takes what it has parked");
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
        self.closed_cursors.extend(job.remote_cursor());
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

    pub fn cursors_of_user(&self, serial: IndexSerial, user: &[u8]) -> usize {
        self.cursors.values().filter(|(job, _)| job.serial == serial && *job.user == *user).count()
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

        let is_abandoned = |cursor: &ShardCursor| {
            now_ms > cursor.renewed_ms + cursor.lease_ms || indexes.get(cursor.job.serial).is_none()
        };
        let abandoned = self.shard_cursors.iter().filter(|(_, cursor)| is_abandoned(cursor));
        for id in abandoned.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.drop_shard_cursor(id);
        }
    }
}

/// Shard cursors.
impl Queries {
    pub fn shard_cursor_count(&self) -> usize {
        self.shard_cursors.len()
    }

    pub fn shard_cursor(&self, id: u64) -> Option<&QueryJob> {
        self.shard_cursors.get(&id).map(|cursor| &cursor.job)
    }

    /// Stores a job for its coordinator, which must renew it within `lease_ms`.
    pub fn keep_shard_cursor(&mut self, id: u64, job: QueryJob, now_ms: u64, lease_ms: u64) {
        // The coordinator repeats a request whose reply is lost.
        self.drop_shard_cursor(id);
        self.job_bytes += job.heap_bytes();
        self.shard_cursors.insert(id, ShardCursor { job, renewed_ms: now_ms, lease_ms });
    }

    pub fn take_shard_cursor(&mut self, id: u64) -> Option<QueryJob> {
        let job = self.shard_cursors.remove(&id)?.job;
        self.job_bytes -= job.heap_bytes();
        Some(job)
    }

    fn drop_shard_cursor(&mut self, id: u64) {
        if let Some(job) = self.take_shard_cursor(id) {
            self.discard(job);
        }
    }

    pub fn on_cursor_notice(&mut self, notice: &CursorNotice, now_ms: u64) {
        for id in &notice.open {
            if let Some(cursor) = self.shard_cursors.get_mut(id) {
                cursor.renewed_ms = now_ms;
            }
        }
        for &id in &notice.closed {
            self.drop_shard_cursor(id);
        }
    }

    /// Returns what this node must now tell the shards about the cursors of its jobs, if anything.
    pub fn take_cursor_notice(&mut self, now_ms: u64) -> Option<CursorNotice> {
        let mut open = Vec::new();
        if now_ms >= self.next_renewal_ms {
            self.next_renewal_ms = now_ms + RENEWAL_INTERVAL_MS;
            for parked in self.parked.values() {
                if let ParkedCommand::Job(job) = parked {
                    open.extend(job.remote_cursor());
                }
            }
            open.extend(self.cursors.values().filter_map(|(job, _)| job.remote_cursor()));
        }

        let closed = std::mem::take(&mut self.closed_cursors);
        if open.is_empty() && closed.is_empty() {
            None
        } else {
            Some(CursorNotice { open, closed })
        }
    }
}
