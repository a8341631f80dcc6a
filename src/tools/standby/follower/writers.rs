//! The follower's side of the standby. One thread per primary applies that primary's queue, and
//! ends when the node fails or no longer serves slots. Another thread looks for primaries whenever
//! some slots have none. No lock is held during I/O, and all threads end with the process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use base::io::clock;
use base::io::worker::Thread;
use change_feed::wire::{FeedCursor, Section, SlotCursor, SlotRole};
use consensus::slot_map::{RangeMap, Slots};

use super::queue::ShardQueue;
use crate::options::CliOptions;
use crate::standby::shard::{self, ApplyOutcome, CLEARING_PAUSE};
use crate::standby::slots;
use crate::tool::topology::AddressBook;
use crate::tool::{Address, NodeConnection, Progress, Result, ToolError, field, retry, signals};

const SILENCE_MAX: Duration = Duration::from_secs(10);
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a primary's state is read, and how often missing primaries are looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the addresses of a healthy standby are refreshed.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("another thread of the follower has panicked")
}

pub(super) fn spawn(name: &'static str, work: impl FnOnce() + Send + 'static) -> Result<()> {
    let started = Thread::named(name).run(work);
    started.map(drop).map_err(|error| ToolError::Fatal(format!("Cannot start a thread: {error}")))
}

struct ShardWriter {
    queue: Mutex<ShardQueue>,
    has_work: Condvar,
    run_id: OnceLock<String>,
    /// Whether the queue has been reconciled, so that it knows which slots to read.
    is_ready: AtomicBool,
}

pub(super) struct StandbyWriters {
    options: CliOptions,
    shards: Mutex<BTreeMap<Address, Arc<ShardWriter>>>,
    /// The slots that `--cluster-resync` may overwrite. A slot leaves the set with its first
    /// section, so a later divergence is held like any other. Lock this after a queue.
    pub(super) may_resync: Mutex<Slots>,
    /// Until this is set, the threads only read the state.
    has_begun: AtomicBool,
    applied_bytes: AtomicUsize,
    warnings: Mutex<Progress>,
}

impl StandbyWriters {
    /// Starts the threads, and gives all primaries a moment to report their state.
    pub(super) fn start(options: &CliOptions) -> Result<Arc<StandbyWriters>> {
        // Wrong credentials, or a server without CHANGES, end the job here.
        let mut addresses = AddressBook::new(options);
        retry(Duration::MAX, || {
            let mut reached = Err(ToolError::Transient("The standby has no primary".to_owned()));
            for address in addresses.primaries(DISCOVERY_TIMEOUT)? {
                reached = reached.or_else(|_| {
                    shard::state(&mut NodeConnection::with_timeout(
                        options,
                        address,
                        DISCOVERY_TIMEOUT,
                    )?)
                });
            }
            reached
        })?;
        addresses.prefer_first();

        let writers = Arc::new(StandbyWriters {
            options: options.clone(),
            shards: Mutex::default(),
            may_resync: Mutex::default(),
            has_begun: AtomicBool::new(false),
            applied_bytes: AtomicUsize::new(0),
            warnings: Mutex::default(),
        });
        let shared = writers.clone();
        spawn("discovery", move || shared.discover(addresses))?;
        wait_briefly(|| writers.roles().complement().is_empty());
        Ok(writers)
    }

    /// Lets the queues ask for sections. They should begin together, so that they share a snapshot.
    pub(super) fn begin(&self) {
        self.has_begun.store(true, Ordering::SeqCst);
        wait_briefly(|| self.shards().iter().all(|shard| shard.is_ready.load(Ordering::SeqCst)));
    }

    fn shards(&self) -> Vec<Arc<ShardWriter>> {
        lock(&self.shards).values().cloned().collect()
    }

    /// The recent role of each slot whose primary is reachable.
    pub(super) fn roles(&self) -> RangeMap<SlotRole> {
        let mut roles = RangeMap::default();
        for shard in self.shards() {
            roles.set_all(&lock(&shard.queue).report.slots);
        }
        roles
    }

    pub(super) fn applied_bytes(&self) -> usize {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// The cursor for the next read, and whether it omits slots because of a full queue.
    pub(super) fn wanted(&self) -> (FeedCursor, bool) {
        let mut wanted = RangeMap::default();
        let mut waiting_jobs = BTreeSet::new();
        let mut awaits_other_copy = false;
        let mut is_congested = false;
        for shard in self.shards() {
            let queue = lock(&shard.queue);
            awaits_other_copy |= queue.awaits_other_copy();
            if !queue.is_full() {
                wanted.set_all(&queue.wanted.0);
                continue;
            }

            is_congested = true;
            for (_, slot) in queue.wanted.0.iter() {
                if let SlotCursor::Copying { job, .. } = slot.cursor {
                    waiting_jobs.insert(job);
                }
            }
        }

        // The source keeps only the latest pieces of a snapshot, so its slots advance together. And
        // it would begin another snapshot if the cursor did not show the unfinished one.
        let readable = wanted.select(|slot| match slot.cursor {
            SlotCursor::Start => waiting_jobs.is_empty() && !awaits_other_copy,
            SlotCursor::Copying { job, .. } => !waiting_jobs.contains(&job),
            SlotCursor::At(_) => true,
        });
        (FeedCursor(wanted.within(&readable)), is_congested)
    }

    /// Fails if the standby cannot represent a section.
    pub(super) fn distribute(&self, sections: &[Section]) -> Result<()> {
        for shard in self.shards() {
            let mut queue = lock(&shard.queue);
            for section in sections {
                queue.push(section).map_err(ToolError::Fatal)?;
            }
            shard.has_work.notify_one();
        }
        Ok(())
    }

    fn discover(self: Arc<Self>, mut addresses: AddressBook) {
        let mut refresh_at = clock::instant();
        loop {
            let is_covered = self.roles().complement().is_empty();
            if !is_covered || clock::instant() >= refresh_at {
                refresh_at = clock::instant() + DISCOVERY_INTERVAL;
                match self.add_primaries(&mut addresses) {
                    Err(error) if !is_covered => lock(&self.warnings).waiting(error.message()),
                    _ => {}
                }
            }
            clock::sleep(POLL_INTERVAL);
        }
    }

    fn add_primaries(self: &Arc<Self>, addresses: &mut AddressBook) -> Result<()> {
        for address in addresses.primaries(DISCOVERY_TIMEOUT)? {
            let mut shards = lock(&self.shards);
            if shards.contains_key(&address) {
                continue;
            }

            let shard = Arc::new(ShardWriter {
                queue: Mutex::new(ShardQueue::new()),
                has_work: Condvar::new(),
                run_id: OnceLock::new(),
                is_ready: AtomicBool::new(false),
            });
            let entry = (address.clone(), shard.clone());
            let writers = self.clone();
            spawn("writer", move || {
                if let Err(error) = writers.write(&address, &shard) {
                    lock(&writers.warnings).waiting(error.message());
                }
                lock(&writers.shards).remove(&address);
            })?;
            shards.extend([entry]);
        }
        Ok(())
    }

    fn write(&self, address: &Address, shard: &ShardWriter) -> Result<()> {
        let mut node = NodeConnection::with_timeout(&self.options, address.clone(), SILENCE_MAX)?;
        // A group's primary can be known both by the user's address and by its own.
        let run_id = field(&node.ask("INFO server")?.text(), "run_id").to_owned();
        {
            let shards = lock(&self.shards);
            if shards.values().any(|other| other.run_id.get() == Some(&run_id)) {
                return Ok(());
            }
            shard.run_id.get_or_init(|| run_id);
        }

        loop {
            let has_begun = self.has_begun.load(Ordering::SeqCst);
            let report = shard::state(&mut node)?;
            if report.slots.is_empty() {
                return Err(node.transient("The node serves no slots"));
            }

            lock(&shard.queue).report = report;
            if has_begun {
                lock(&shard.queue).reconcile(&mut lock(&self.may_resync), clock::now_ms());
                shard.is_ready.store(true, Ordering::SeqCst);
            }

            let poll_at = clock::instant() + POLL_INTERVAL;
            while let Some(left) = poll_at.checked_duration_since(clock::instant()) {
                drop(
                    shard
                        .has_work
                        .wait_timeout_while(lock(&shard.queue), left, |queue| queue.is_empty()),
                );
                self.apply_batch(&mut node, shard)?;
            }
        }
    }

    fn apply_batch(&self, node: &mut NodeConnection, shard: &ShardWriter) -> Result<()> {
        let batch = lock(&shard.queue).batch();

        // Only the first section of a slot may use `--cluster-resync`, even within one batch.
        let mut protected = lock(&self.may_resync).complement();
        for section in &batch {
            let slots = &section.header.slots;
            shard::queue_apply(
                node,
                &section.encoded,
                section.is_reset && protected.within(slots).is_empty(),
            );
            protected.set_all(slots);
        }

        let mut outcomes = Vec::new();
        for section in &batch {
            let outcome = shard::receive_outcome(node)?;
            match &outcome {
                ApplyOutcome::Applied if section.header.to != SlotCursor::Start => {
                    slots::remove(&mut lock(&self.may_resync), &section.header.slots);
                    self.applied_bytes.fetch_add(section.encoded.len(), Ordering::Relaxed);
                }
                ApplyOutcome::Refused(text) => {
                    lock(&self.warnings).waiting(node.refusal(text).message())
                }
                _ => {}
            }
            outcomes.push(outcome);
        }

        lock(&shard.queue).finish(&outcomes, clock::now_ms());
        if outcomes.iter().any(|outcome| matches!(outcome, ApplyOutcome::TryAgain)) {
            clock::sleep(CLEARING_PAUSE);
        }
        Ok(())
    }
}

/// Waits for all primaries, but not so long that a failed one would hold up the others.
fn wait_briefly(is_done: impl Fn() -> bool) {
    const CHECK_INTERVAL: Duration = Duration::from_millis(5);

    let deadline = clock::instant() + DISCOVERY_TIMEOUT;
    while !is_done() && clock::instant() < deadline && !signals::is_interrupted() {
        clock::sleep(CHECK_INTERVAL);
    }
}
