//! Requests that arrive while a shard cannot serve them: its primary has no lease or too few
//! replicas, or a replica does not know whether its data is committed. An election or a handover
//! takes only milliseconds. So such requests wait at first, and get an error later.

use base::io::clock;
use base::resp::Error;

use super::{Durability, Quorum};

/// Requests wait this long after the first request that the shard could not serve.
const PATIENCE_MS: u64 = 1000;

const NO_LEASE: &str =
    "CLUSTERDOWN This primary has no lease from its replicas (min-replicas-to-ack)";
const NO_COMMIT: &str =
    "CLUSTERDOWN This replica does not know whether its data is committed (min-replicas-to-ack)";

/// The errors of a failover group. After READONLY, the clients of Sentinel ask for the primary.
pub const NOT_SERVING_WRITES: &str =
    "READONLY You can't write against a node that is not the serving primary of its group.";
pub const NOT_SERVING_READS: &str =
    "MASTERDOWN This node does not know whether its data is the current data of its group.";

/// What a cluster node can do at one moment. Requests that wait try again when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    reads: bool,
    writes: bool,
    is_replica: bool,
    progress: u64,
}

impl Durability {
    fn readiness(&self, quorum: &Quorum<'_>) -> Readiness {
        let Some(cluster) = quorum.cluster else { unreachable!("only a cluster node has a shard") };
        let is_replica = cluster.me().is_replica();
        let progress = cluster.progress() + self.due_keys.progress();
        let is_committed = !self.has_uncommitted_changes();
        if is_replica {
            let learns = || cluster.role().shard().commit_offset().is_some() && quorum.is_reached();
            let reads = quorum.shard().is_none() || is_committed || learns();
            return Readiness { reads, writes: reads, is_replica, progress };
        }
        // The clock is read after the request has arrived. So a pause cannot hide the lease's end.
        let has_lease = cluster.role().has_lease(clock::now_ms());
        let reads = has_lease || cluster.settings().allow_reads_when_down && is_committed;
        Readiness { reads, writes: has_lease && quorum.can_commit(), is_replica, progress }
    }

    /// Decides about a request to a cluster node that uses keys. Returns false if it must wait.
    pub fn admit(&mut self, quorum: &Quorum<'_>, writes: bool) -> Result<bool, Error> {
        let readiness = self.readiness(quorum);
        if if writes { readiness.writes } else { readiness.reads } {
            return Ok(true);
        }
        let now_ms = clock::now_ms();
        if now_ms - *self.unready_since_ms.get_or_insert(now_ms) < PATIENCE_MS {
            self.postponed.get_or_insert(readiness);
            return Ok(false);
        }
        let is_write = writes && !readiness.is_replica;
        if quorum.cluster.is_some_and(|it| it.settings().is_group() && !it.role().has_lease(now_ms))
        {
            return Err(Error::Custom(
                if writes { NOT_SERVING_WRITES } else { NOT_SERVING_READS }.into(),
            ));
        }
        let words = if readiness.is_replica { NO_COMMIT } else { NO_LEASE };
        match quorum.ack_error() {
            Some(error) if is_write => Err(error),
            _ => Err(Error::Custom(words.into())),
        }
    }

    /// Notes a request that waits for keys that MIGRATE is sending, or for due keys.
    pub fn postpone(&mut self, quorum: &Quorum<'_>) {
        self.postponed = self.postponed.or(Some(self.readiness(quorum)));
    }

    /// Requests may wait again, because the node has a new role.
    pub fn renew_patience(&mut self) {
        self.unready_since_ms = None;
    }

    #[inline]
    pub fn is_unready(&self) -> bool {
        self.unready_since_ms.is_some() || self.postponed.is_some()
    }

    /// Returns whether the requests that wait must try again.
    pub fn poll_readiness(&mut self, quorum: &Quorum<'_>) -> bool {
        let readiness = self.readiness(quorum);
        self.unready_since_ms.take_if(|_| readiness.writes);
        self.postponed.take_if(|before| *before != readiness).is_some()
    }
}
