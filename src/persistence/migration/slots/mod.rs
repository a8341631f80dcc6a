//! Atomic slot migration: whole slots are copied in the background, and then change their owner in
//! one step. The two primaries speak the CLUSTER SYNCSLOTS protocol of Valkey 9.
//!
//! ```text
//! source                                      target
//! ESTABLISH, a snapshot as commands      -->  hides the slots, runs the commands, logs them
//! SNAPSHOT-EOF, the changes since then   -->
//!                                        <--  REQUEST-PAUSE, when its replicas have the snapshot
//! pauses writes, PAUSED                  -->
//!                                        <--  REQUEST-FAILOVER, when all keys are committed
//! offers the slots, resumes writes
//! FAILOVER-GRANTED with committed offer  -->  accepts the slots
//! ```
//!
//! - Until the transfer offer, either side may abort at any time, because the source has not
//!   changed anything yet.
//! - A [`MigrationJob`] does not outlive its process. After the offer, only the slot map decides
//!   what happens (`slot_map/`).
//! - Valkey has no transfer offers. As a target it claims the slots, and as a source it yields to a
//!   claim.
//! - Hidden keys that no migration needs are deleted, whatever left them behind (`trim.rs`).
//!
//! Invariants ([`SlotMigrations::check`]):
//! - A slot is part of at most one export.
//! - The log retains every change that an export has not read yet.
//! - A source offers its slots only while writes are paused, and only after it has sent all their
//!   changes.
//! - Clients see no key of an import until the import ends. Every open import has a running job.
//!
//! | file | purpose |
//! |---|---|
//! | `job.rs` | what both ends know about a migration, for the status commands |
//! | `export.rs`, `handshake.rs` | the source |
//! | `changes.rs` | picks the changes of the slots from the log |
//! | `import.rs` | the target. The commands of the source run as those of a client. |
//! | `remainder.rs` | finishes a slot whose key-by-key migration was abandoned |
//! | `trim.rs` | removes stale keys in slices |
//!
//! A *transfer offer* is the record with which the source's shard gives up the slots. *Hidden* keys
//! are stored on a node but invisible to clients. The *planner* is the part of the cluster that
//! orders migrations to rebalance it.

mod changes;
mod export;
mod handshake;
mod import;
mod job;
mod remainder;
mod trim;

use std::collections::VecDeque;
use std::ops::ControlFlow;

use base::io::clock::Now;
use base::io::net::Connector;
use base::io::tls::Tls;
use base::resp::write_command;
use clients::{ClientId, Clients};
use cluster::{Cluster, MigrationId, ReplicationProgress, SlotSet};
use config::Config;
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::log::Log;

pub use self::changes::FirstKey;
use self::export::{Bandwidth, Export};
use self::import::Import;
use self::job::JobState;
pub use self::job::{MigrationJob, MigrationOperation, MigrationOutcome, MigrationSummary};
use self::remainder::Remainder;
use self::trim::Trim;
use crate::snapshot::Snapshots;
use crate::snapshot::section::Sections;

/// The interval at which each side shows the other that it is alive.
const HEARTBEAT_MS: u64 = 1000;
/// How long the planner waits after one of its migrations has failed.
const RETRY_MS: u64 = 2000;

/// The parts of the node that migrations use.
pub struct MigrationEnv<'a> {
    pub config: &'a Config,
    pub now: Now,
    pub cluster: &'a mut Cluster,
    /// This node's replication offset and state, which calls into the cluster need.
    pub copied: ReplicationProgress,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub sections: Sections<'a>,
    pub snapshots: &'a mut Snapshots,
    pub log: &'a mut Log,
    pub clients: &'a mut Clients,
    pub connector: &'a Connector,
    pub tls: Option<&'a Tls>,
    /// The offset up to which the replicas have the log.
    pub replicated: u64,
    /// The offset up to which the AOF is fsynced, or `None` if no file is being synced.
    pub synced: Option<u64>,
    pub holds: DebugHolds,
    pub actions: Vec<MigrationAction>,
}

/// Lets a test stop migrations before the pause or before the handover (DEBUG SLOTMIGRATION).
#[derive(Clone, Copy, Debug, Default)]
pub struct DebugHolds {
    pub pause: bool,
    pub failover: bool,
}

/// What migrations need from the node.
#[derive(Clone, Copy, Debug)]
pub enum MigrationAction {
    Close(ClientId),
    /// Runs the requests of a client that is no longer blocked.
    Resume(ClientId),
    RequestAcks,
}

impl MigrationEnv<'_> {
    fn cluster_and_env(&mut self) -> (&mut Cluster, cluster::Env<'_>) {
        let now_ms = self.now.ms();
        (self.cluster, cluster::Env { now_ms, keys: self.keyspace, copied: self.copied })
    }

    fn may_move_slots(&mut self) -> bool {
        let (cluster, env) = self.cluster_and_env();
        cluster.moves().may_move_slots(env)
    }

    /// Sends `CLUSTER SYNCSLOTS` with the arguments `words` to the other side.
    fn tell(&mut self, link: ClientId, words: &[&[u8]]) {
        if let Some(client) = self.clients.by_id_mut(link) {
            let token = client.token;
            client.reply.output.append(&message(words));
            self.clients.list_for_writing(token);
        }
    }
}

/// Encodes `CLUSTER SYNCSLOTS` with the arguments `words`.
fn message(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, [&[&b"CLUSTER"[..], b"SYNCSLOTS"], words].concat().into_iter());
    bytes
}

/// The result of a step: the job continues, or ends.
type Flow<T = ()> = ControlFlow<MigrationOutcome, T>;

fn fail<T>(reason: impl Into<String>) -> Flow<T> {
    Flow::Break(MigrationOutcome::Failed(reason.into()))
}

/// The atomic migrations from and to one node.
#[derive(Default)]
pub struct SlotMigrations {
    running: Vec<MigrationJob>,
    /// Finished jobs, newest first.
    ended: VecDeque<MigrationJob>,
    bandwidth: Bandwidth,
    trim: Trim,
    remainder: Option<Remainder>,
    /// Why the last step for the planner failed, and when, on the monotonic clock.
    failure: Option<(String, u64)>,
    /// The bytes of all ended exports and imports.
    exported_bytes: u64,
    imported_bytes: u64,
}

impl SlotMigrations {
    /// The running jobs and then the ended ones, each with the newest first.
    pub fn jobs(&self) -> impl Iterator<Item = &MigrationJob> + Clone {
        self.running().chain(&self.ended)
    }

    pub fn running(&self) -> impl Iterator<Item = &MigrationJob> + Clone {
        self.running.iter().rev()
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.remainder.is_none()
    }

    /// The reason if a step for the planner has failed recently. The planner holds off meanwhile.
    pub fn recent_failure(&self, now_ms: u64) -> Option<&str> {
        let (reason, failed_ms) = self.failure.as_ref()?;
        (now_ms - failed_ms < RETRY_MS).then_some(reason.as_str())
    }

    /// The running job of this kind that has one of these slots.
    pub fn overlapping(
        &self,
        operation: MigrationOperation,
        slots: &SlotSet,
    ) -> Option<&MigrationJob> {
        self.running()
            .find(|job| job.operation() == operation && job.summary.slots.intersects(slots))
    }

    /// The bytes that all migrations of this kind have sent or received.
    pub fn total_bytes(&self, operation: MigrationOperation) -> u64 {
        let running = self.running().filter(|job| job.operation() == operation);
        let ended = if operation == MigrationOperation::Export {
            self.exported_bytes
        } else {
            self.imported_bytes
        };
        ended + running.map(|job| job.summary.bytes).sum::<u64>()
    }

    fn add(&mut self, summary: MigrationSummary, state: JobState) {
        let job = MigrationJob { summary, state };
        log::info!("Slot migration {job} begins.");
        self.running.push(job);
    }

    /// Continues all jobs. Call this once per turn, before the cluster ends its turn.
    pub fn poll(&mut self, first_key: FirstKey<'_>, env: &mut MigrationEnv<'_>) {
        self.poll_remainder(env);
        self.bandwidth.refill(env);
        let mut bandwidth = self.bandwidth;
        self.step(env, |job, env| match &mut job.state {
            JobState::Export(export) => {
                export.poll(&mut job.summary, first_key, &mut bandwidth, env)
            }
            JobState::Import(import) => import.poll(&mut job.summary, env),
            JobState::Ended(..) => unreachable!("the job runs"),
        });
        self.bandwidth = bandwidth;
    }

    /// Calls `step` for each running job, and ends the jobs for which it breaks.
    fn step(
        &mut self,
        env: &mut MigrationEnv<'_>,
        mut step: impl FnMut(&mut MigrationJob, &mut MigrationEnv<'_>) -> Flow,
    ) {
        for mut job in std::mem::take(&mut self.running) {
            let state = job.state_name();
            let flow = step(&mut job, env);
            if flow.is_break() || job.state_name() != state {
                job.summary.updated_ms = env.now.ms();
            }
            match flow {
                Flow::Continue(()) => self.running.push(job),
                Flow::Break(outcome) => self.end(job, outcome, env),
            }
        }
    }

    /// Releases the resources of a job, logs its outcome, and moves it to the history.
    fn end(
        &mut self,
        mut job: MigrationJob,
        outcome: MigrationOutcome,
        env: &mut MigrationEnv<'_>,
    ) {
        match &mut job.state {
            JobState::Export(export) => {
                export.stop(&job.summary, &outcome, env);
                self.exported_bytes += job.summary.bytes;
            }
            JobState::Import(import) => {
                import.stop(&job.summary, env);
                self.imported_bytes += job.summary.bytes;
                self.trim.restart();
            }
            JobState::Ended(..) => unreachable!("the job runs"),
        }

        match &outcome {
            MigrationOutcome::Success => log::info!("Slot migration {job} has succeeded."),
            MigrationOutcome::Cancelled => log::info!("Slot migration {job} is cancelled."),
            MigrationOutcome::Failed(reason) => {
                log::warn!("Slot migration {job} has failed: {reason}")
            }
        }
        if let MigrationOutcome::Failed(reason) = &outcome
            && job.summary.is_planned
        {
            let reason = format!("Slots cannot move to node {}: {reason}", job.summary.target);
            self.failure = Some((reason, env.now.ms()));
        }

        job.state = JobState::Ended(job.operation(), outcome);
        self.ended.push_front(job);
    }

    /// Cancels the jobs that `is_chosen` selects, except those whose ownership transfer is already
    /// under way. Returns the number of cancelled jobs.
    pub fn cancel(
        &mut self,
        is_chosen: impl Fn(&MigrationJob) -> bool,
        env: &mut MigrationEnv<'_>,
    ) -> usize {
        let before = self.running.len();
        self.step(env, |job, env| {
            if is_chosen(job) && job.may_cancel(env.cluster) {
                Flow::Break(MigrationOutcome::Cancelled)
            } else {
                Flow::Continue(())
            }
        });
        before - self.running.len()
    }

    /// Fails the jobs that `is_chosen` selects.
    fn fail(
        &mut self,
        is_chosen: impl Fn(&MigrationJob) -> bool,
        reason: &str,
        env: &mut MigrationEnv<'_>,
    ) {
        self.step(env, |job, _| if is_chosen(job) { fail(reason) } else { Flow::Continue(()) });
    }

    /// Forgets the oldest ended jobs (`cluster-slot-migration-log-max-len`).
    pub fn limit_history(&mut self, config: &Config) {
        let jobs_max = config.cluster_slot_migration_log_max_len as usize;
        self.ended.truncate(jobs_max.saturating_sub(self.running.len()));
    }

    pub fn was_cancelled(&self, id: MigrationId) -> bool {
        self.ended
            .iter()
            .any(|job| job.summary.id == id && job.outcome() == Some(&MigrationOutcome::Cancelled))
    }

    fn exports(&self) -> impl Iterator<Item = &Export> {
        self.running.iter().filter_map(|job| match &job.state {
            JobState::Export(export) => Some(&**export),
            _ => None,
        })
    }

    fn imports(&self) -> impl Iterator<Item = (&MigrationSummary, &Import)> {
        self.running.iter().filter_map(|job| match &job.state {
            JobState::Import(import) => Some((&job.summary, import)),
            _ => None,
        })
    }

    /// Asserts the invariants at the end of a turn.
    pub fn check(&self, cluster: &Cluster, log: &Log, clients: &Clients) {
        for (index, job) in self.running.iter().enumerate() {
            let JobState::Export(export) = &job.state else { continue };
            export.check(&job.summary, log, clients);
            let overlaps = |other: &MigrationJob| {
                other.operation() == MigrationOperation::Export
                    && other.summary.slots.intersects(&job.summary.slots)
            };
            assert!(!self.running[..index].iter().any(overlaps), "a slot has one export");
        }

        let states = cluster.slot_states();
        for open in states.imports().iter().filter(|open| states.is_receiving(open.id)) {
            let mut jobs = self.imports().filter(|(_, import)| matches!(import, Import::Open(_)));
            assert!(jobs.any(|(summary, _)| summary.id == open.id), "an open import has a job");
            assert!(states.all(&open.slots, |keys| keys.is_hidden()), "arriving keys are hidden");
        }
    }

    /// Whether there is work for the next turn that no I/O event will announce.
    #[inline]
    pub fn has_work(&self, clients: &Clients, snapshots: &Snapshots) -> bool {
        self.is_trimming()
            || self.exports().any(|export| export.has_work(self.bandwidth, clients, snapshots))
    }
}

/// Checks whether this node may begin an atomic migration. The errors are those of Valkey.
pub fn check_start(cluster: &Cluster) -> Result<(), &'static str> {
    if cluster.settings().is_group() {
        Err("The slots of a failover group never move.")
    } else if cluster.me().is_replica() {
        Err("Slot migration can only be used on primary nodes.")
    } else if cluster.slots().importing().len() > 0 {
        Err("Slots are being manually imported")
    } else if cluster.slots().migrating().len() > 0 {
        Err("Slots are being manually migrated")
    } else if !cluster.role().leads() {
        Err("The shard is electing its primary. Try again later.")
    } else {
        Ok(())
    }
}
