//! Handles requests that arrive while a shard cannot serve them, because its primary has no lease
//! or too few replicas, or because a replica does not know whether its data is committed.
//!
//! An election or a handover takes only milliseconds, so such requests are postponed at first. They
//! get an error only if the condition persists.
//!
//! The *lease* is the period in which a primary knows that no other node can have been elected. A
//! *failover group* is a primary with its replicas that fails over without Sentinel, and that
//! clients see as standalone servers.

use base::io::clock;
use base::resp::Error;

use super::{Durability, Quorum};

/// How long requests are postponed, counted from the first one that the shard could not serve.
const POSTPONE_MS_MAX: u64 = 1000;

const NO_LEASE: &str =
    "CLUSTERDOWN This primary has no lease from its replicas (min-replicas-to-ack)";
const NO_COMMIT: &str =
    "CLUSTERDOWN This replica does not know whether its data is committed (min-replicas-to-ack)";

/// The errors for a failover group. READONLY makes Sentinel clients look up the primary again.
pub const NOT_SERVING_WRITES: &str =
    "READONLY You can't write against a node that is not the serving primary of its group.";
pub const NOT_SERVING_READS: &str =
    "MASTERDOWN This node does not know whether its data is the current data of its group.";

/// What a cluster node can serve at one moment. Postponed requests are retried when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    reads: bool,
    writes: bool,
    is_replica: bool,
    /// A counter that grows whenever something happens that a postponed request may be waiting for.
    progress: u64,
}

impl Durability {
    /// Works out whether this node can serve reads and writes right now.
    fn readiness(&self, quorum: &Quorum<'_>) -> Readiness {
        let Some(cluster) = quorum.cluster else { unreachable!("only a cluster node has a shard") };
        let is_replica = cluster.me().is_replica();
        let progress = cluster.progress() + self.due_keys.progress();
        let is_committed = !self.has_uncommitted_changes();

        if is_replica {
            let learns_commits =
                || cluster.role().shard().commit_offset().is_some() && quorum.is_reached();
            let reads = quorum.shard().is_none() || is_committed || learns_commits();
            return Readiness { reads, writes: reads, is_replica, progress };
        }

        // Read the clock after the request has arrived, so that the end of the lease is noticed
        // even if the process was paused in between.
        let has_lease = cluster.role().has_lease(clock::now_ms());
        let reads = has_lease || (cluster.settings().allow_reads_when_down && is_committed);
        Readiness { reads, writes: has_lease && quorum.can_commit(), is_replica, progress }
    }

    /// Decides whether a cluster node may run a request that uses keys. Returns `Ok(false)` if the
    /// request must be postponed, and the error reply once the shard has been unready for too long.
    pub fn admit(&mut self, quorum: &Quorum<'_>, writes: bool) -> Result<bool, Error> {
        let readiness = self.readiness(quorum);
        let can_serve = if writes { readiness.writes } else { readiness.reads };
        if can_serve {
            return Ok(true);
        }

        let now_ms = clock::now_ms();
        let unready_since_ms = *self.unready_since_ms.get_or_insert(now_ms);
        if now_ms - unready_since_ms < POSTPONE_MS_MAX {
            self.postponed.get_or_insert(readiness);
            return Ok(false);
        }

        let is_group_without_lease = quorum.cluster.is_some_and(|cluster| {
            cluster.settings().is_group() && !cluster.role().has_lease(now_ms)
        });
        if is_group_without_lease {
            let message = if writes { NOT_SERVING_WRITES } else { NOT_SERVING_READS };
            return Err(Error::Custom(message.into()));
        }

        let is_write = writes && !readiness.is_replica;
        let message = if readiness.is_replica { NO_COMMIT } else { NO_LEASE };
        match quorum.ack_error() {
            Some(error) if is_write => Err(error),
            _ => Err(Error::Custom(message.into())),
        }
    }

    /// Notes a request that waits for keys that MIGRATE is sending, or for the primary to say
    /// whether a key has expired (`due_keys`).
    pub fn postpone(&mut self, quorum: &Quorum<'_>) {
        self.postponed = self.postponed.or(Some(self.readiness(quorum)));
    }

    /// Lets requests be postponed again. Call this when the node has a new role.
    pub fn reset_unready_timer(&mut self) {
        self.unready_since_ms = None;
    }

    /// Whether [`Durability::poll_readiness`] has anything to do.
    #[inline]
    pub fn is_unready(&self) -> bool {
        self.unready_since_ms.is_some() || self.postponed.is_some()
    }

    /// Returns whether the postponed requests must be retried.
    pub fn poll_readiness(&mut self, quorum: &Quorum<'_>) -> bool {
        let readiness = self.readiness(quorum);
        if readiness.writes {
            self.unready_since_ms = None;
        }
        self.postponed.take_if(|before| *before != readiness).is_some()
    }
}
