//! Atomic migration: whole slots move in the background, and change their owner in one step. The
//! connection between the two primaries speaks CLUSTER SYNCSLOTS of Valkey 9.
//!
//! ```text
//! source                                      target
//! ESTABLISH, a snapshot as commands      -->  hides the slots, runs the commands, logs them
//! SNAPSHOT-EOF, the changes since then   -->
//!                                        <--  REQUEST-PAUSE, when its replicas have the snapshot
//! pauses writes, PAUSED                  -->
//!                                        <--  REQUEST-FAILOVER, when all keys are committed
//! gives the slots, resumes writes
//! FAILOVER-GRANTED, with the committed give  -->  takes the slots
//! ```
//!
//! - Until the give, either end may stop at any moment. The source has changed nothing by then.
//! - A [`Job`] lives in one process. After the give, the slot map alone decides (`slot_map/`).
//! - Valkey knows no gives. As a target it claims the slots, and as a source it yields to a claim.
//! - Hidden keys that no migration needs are removed, whatever has left them behind (`trim.rs`).
//!
//! Invariants ([`SlotMigrations::check`]):
//! - A slot is in at most one export.
//! - The log has each change that an export has not read.
//! - A source gives only while writes are paused, and when it has sent each change of the slots.
//! - Clients see no key of an import until the import ends. Each open import has a running job.
//!
//! | file | job |
//! |---|---|
//! | `job.rs` | what both ends know about a migration, for the status commands |
//! | `export.rs`, `handshake.rs` | the source |
//! | `pieces.rs` | the unsent part of the snapshot |
//! | `changes.rs` | picks the changes of the slots from the log |
//! | `import.rs` | the target. The commands of the source run as those of a client. |
//! | `remainder.rs` | completes a slot that has begun to move key by key |
//! | `trim.rs` | removes stale keys in slices |

mod changes;
mod export;
mod handshake;
mod import;
mod job;
mod pieces;
mod remainder;
mod trim;

use std::collections::VecDeque;
use std::ops::ControlFlow;

use base::io::clock::Now;
use base::io::net::Connector;
use base::io::tls::Tls;
use base::resp::write_command;
use cluster::{Cluster, Copied, MigrationId, SlotSet};
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::log::Log;

pub use self::changes::FirstKey;
use self::export::{Bandwidth, Export};
use self::import::Import;
use self::job::State;
pub use self::job::{Facts, Job, Operation, Outcome};
use self::remainder::Remainder;
use self::trim::Trim;
use crate::clients::{ClientId, Clients};
use crate::config::Config;
use crate::module::DerivedIndexes;
use crate::snapshot::Snapshots;

/// Each end shows the other this often that it is alive.
const HEARTBEAT_MS: u64 = 1000;
/// The pause after a failed migration of the planner.
const RETRY_MS: u64 = 2000;

/// The parts of the node that migrations use.
pub struct Env<'a> {
    pub config: &'a Config,
    pub now: Now,
    pub cluster: &'a mut Cluster,
    pub copied: Copied,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub indexes: &'a mut DerivedIndexes,
    pub snapshots: &'a mut Snapshots,
    pub log: &'a mut Log,
    pub clients: &'a mut Clients,
    pub connector: &'a Connector,
    pub tls: Option<&'a Tls>,
    /// The offset up to which the replicas have the log.
    pub replicated: u64,
    /// The offset up to which the log is on the disk. `None` if no file is synced.
    pub synced: Option<u64>,
    pub holds: Holds,
    pub actions: Vec<Action>,
}

/// Lets a test stop migrations before the pause or before the handover (DEBUG SLOTMIGRATION).
#[derive(Clone, Copy, Debug, Default)]
pub struct Holds {
    pub pause: bool,
    pub failover: bool,
}

/// What migrations need from the node.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    Close(ClientId),
    /// Runs the requests of a client that is no longer blocked.
    Resume(ClientId),
    RequestAcks,
}

impl Env<'_> {
    fn cluster_and_env(&mut self) -> (&mut Cluster, cluster::Env<'_>) {
        let (now_ms, copied) = (self.now.ms(), self.copied);
        (self.cluster, cluster::Env { now_ms, keys: self.keyspace, copied })
    }

    fn may_move_slots(&mut self) -> bool {
        let (cluster, env) = self.cluster_and_env();
        cluster.may_move_slots(env)
    }

    /// Sends `CLUSTER SYNCSLOTS words` to the other end.
    fn tell(&mut self, link: ClientId, words: &[&[u8]]) {
        if let Some(client) = self.clients.by_id_mut(link) {
            let token = client.token;
            client.reply.output.append(&message(words));
            self.clients.list_for_writing(token);
        }
    }
}

/// Encodes `CLUSTER SYNCSLOTS words`.
fn message(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, [&[&b"CLUSTER"[..], b"SYNCSLOTS"], words].concat().into_iter());
    bytes
}

/// The result of a step: the job continues, or ends.
type Flow<T = ()> = ControlFlow<Outcome, T>;

fn fail<T>(reason: impl Into<String>) -> Flow<T> {
    Flow::Break(Outcome::Failed(reason.into()))
}

/// The atomic migrations from and to one node.
#[derive(Default)]
pub struct SlotMigrations {
    running: Vec<Job>,
    /// The newest is first.
    ended: VecDeque<Job>,
    bandwidth: Bandwidth,
    trim: Trim,
    remainder: Option<Remainder>,
    /// Why the last work for the planner has failed, and when, on the clock for timeouts.
    failure: Option<(String, u64)>,
    /// The bytes of all ended exports and imports.
    exported_bytes: u64,
    imported_bytes: u64,
}

impl SlotMigrations {
    /// The running jobs and then the ended ones, each with the newest first.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> + Clone {
        self.running().chain(&self.ended)
    }

    pub fn running(&self) -> impl Iterator<Item = &Job> + Clone {
        self.running.iter().rev()
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.remainder.is_none()
    }

    /// Why work for the planner has just failed. The planner does not try again meanwhile.
    pub fn recent_failure(&self, now_ms: u64) -> Option<&str> {
        self.failure.as_ref().filter(|it| now_ms - it.1 < RETRY_MS).map(|(reason, _)| &**reason)
    }

    /// The running job of this kind that has one of these slots.
    pub fn overlapping(&self, operation: Operation, slots: &SlotSet) -> Option<&Job> {
        self.running().find(|it| it.operation() == operation && it.facts.slots.intersects(slots))
    }

    /// The bytes that all migrations of this kind have sent or received.
    pub fn total_bytes(&self, operation: Operation) -> u64 {
        let running = self.running().filter(|job| job.operation() == operation);
        let ended =
            if operation == Operation::Export { self.exported_bytes } else { self.imported_bytes };
        ended + running.map(|job| job.facts.bytes).sum::<u64>()
    }

    fn add(&mut self, facts: Facts, state: State) {
        let job = Job { facts, state };
        log::info!("Slot migration {job} begins.");
        self.running.push(job);
    }

    /// Continues all jobs. Call this once per turn, before the cluster ends its turn.
    pub fn poll(&mut self, first_key: FirstKey<'_>, env: &mut Env<'_>) {
        self.poll_remainder(env);
        self.bandwidth.refill(env);
        let mut bandwidth = self.bandwidth;
        self.step(env, |job, env| match &mut job.state {
            State::Export(export) => export.poll(&mut job.facts, first_key, &mut bandwidth, env),
            State::Import(import) => import.poll(&mut job.facts, env),
            State::Ended(..) => unreachable!("the job runs"),
        });
        self.bandwidth = bandwidth;
    }

    /// Gives each running job to `step`, and ends the jobs for which it says so.
    fn step(&mut self, env: &mut Env<'_>, mut step: impl FnMut(&mut Job, &mut Env<'_>) -> Flow) {
        for mut job in std::mem::take(&mut self.running) {
            let state = job.state_name();
            let flow = step(&mut job, env);
            if flow.is_break() || job.state_name() != state {
                job.facts.updated_ms = env.now.ms();
            }
            match flow {
                Flow::Continue(()) => self.running.push(job),
                Flow::Break(outcome) => self.end(job, outcome, env),
            }
        }
    }

    fn end(&mut self, mut job: Job, outcome: Outcome, env: &mut Env<'_>) {
        match &mut job.state {
            State::Export(export) => {
                export.stop(&job.facts, &outcome, env);
                self.exported_bytes += job.facts.bytes;
            }
            State::Import(import) => {
                import.stop(&job.facts, env);
                self.imported_bytes += job.facts.bytes;
                self.trim.restart();
            }
            State::Ended(..) => unreachable!("the job runs"),
        }
        match &outcome {
            Outcome::Success => log::info!("Slot migration {job} has succeeded."),
            Outcome::Cancelled => log::info!("Slot migration {job} is cancelled."),
            Outcome::Failed(reason) => log::warn!("Slot migration {job} has failed: {reason}"),
        }
        if let (Outcome::Failed(reason), true) = (&outcome, job.facts.is_planned) {
            let reason = format!("Slots cannot move to node {}: {reason}", job.facts.target);
            self.failure = Some((reason, env.now.ms()));
        }
        job.state = State::Ended(job.operation(), outcome);
        self.ended.push_front(job);
    }

    /// Cancels the jobs that `is_chosen` selects, unless the owner of their slots is being decided.
    /// Returns their number.
    pub fn cancel(&mut self, is_chosen: impl Fn(&Job) -> bool, env: &mut Env<'_>) -> usize {
        let before = self.running.len();
        self.step(env, |job, env| match is_chosen(job) && job.may_cancel(env.cluster) {
            true => Flow::Break(Outcome::Cancelled),
            false => Flow::Continue(()),
        });
        before - self.running.len()
    }

    /// Ends the job that `is_chosen` selects.
    fn fail(&mut self, is_chosen: impl Fn(&Job) -> bool, reason: &str, env: &mut Env<'_>) {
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
            .any(|job| job.facts.id == id && job.outcome() == Some(&Outcome::Cancelled))
    }

    fn exports(&self) -> impl Iterator<Item = &Export> {
        self.running.iter().filter_map(|job| match &job.state {
            State::Export(export) => Some(&**export),
            _ => None,
        })
    }

    fn imports(&self) -> impl Iterator<Item = (&Facts, &Import)> {
        self.running.iter().filter_map(|job| match &job.state {
            State::Import(import) => Some((&job.facts, import)),
            _ => None,
        })
    }

    /// Asserts the invariants at the end of a turn.
    pub fn check(&self, cluster: &Cluster, log: &Log, clients: &Clients) {
        for (at, job) in self.running.iter().enumerate() {
            let State::Export(export) = &job.state else { continue };
            export.check(&job.facts, log, clients);
            let overlaps = |other: &Job| {
                other.operation() == Operation::Export
                    && other.facts.slots.intersects(&job.facts.slots)
            };
            assert!(!self.running[..at].iter().any(overlaps), "a slot has one export");
        }
        let states = cluster.slot_states();
        for open in states.imports().iter().filter(|open| states.is_receiving(open.id)) {
            let mut jobs = self.imports().filter(|(_, import)| matches!(import, Import::Open(_)));
            assert!(jobs.any(|(facts, _)| facts.id == open.id), "an open import has a job");
            assert!(states.all(&open.slots, |it| it.is_hidden()), "arriving keys are hidden");
        }
    }

    /// Whether the next turn has work that no event announces.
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
