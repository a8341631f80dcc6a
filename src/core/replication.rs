//! The replication state of a node: its primary and its replicas. Commands, gates and INFO read it.
//! The node updates it, because it has the sockets. All offsets are offsets of the log
//! (`propagation.log`). A replica's log has the same bytes as the log of its primary at the same
//! offsets.

use super::replicas::Replicas;
use super::upstream::Upstream;
use super::{ClientId, Core};
use crate::config::ReplicaOf;
use crate::replication::{Follower, History, Log, Place};

/// A failover that this primary prepares for one of its replicas (FAILOVER).
#[derive(Clone, Debug)]
pub struct Failover {
    /// The replica that becomes the primary. `None` until a replica has all changes.
    pub target: Option<ReplicaOf>,
    /// The deadline for the replica to catch up, in ms since the epoch.
    pub until_ms: Option<u64>,
    /// Whether the target becomes the primary at `until_ms` even if it lacks changes. If false, the
    /// failover is aborted at `until_ms`.
    pub is_forced: bool,
    /// Whether this node has asked the target to take over.
    pub has_begun: bool,
}

/// The replication state of a node.
#[derive(Debug, Default)]
pub struct Replication {
    /// The replication IDs of the data set.
    pub history: History,
    /// Whether `history` and the end offset of the log identify this node's data. If not, only a
    /// full synchronization is possible.
    pub has_position: bool,
    /// The primary. `None` if this node is a primary itself.
    pub upstream: Option<Upstream>,
    /// Whether the gates must check the rules of replication ([`Core::settle_gates`]).
    pub restricts: bool,
    /// The replicas of this node.
    pub replicas: Replicas,
    /// The failover that runs.
    pub failover: Option<Failover>,
    /// Whether the append-only file is so far behind that write commands must wait.
    pub is_log_full: bool,
    /// Clients that wait in WAIT or WAITAOF.
    pub waiting: Vec<ClientId>,
    /// Whether to ask the replicas for acknowledgements at the end of this turn.
    pub wants_acks: bool,
}

impl Core {
    /// Continues the replication history of a loaded file. Call this when the node starts. `db` is
    /// the database that the stream had selected. A primary gets a new replication ID, because it
    /// may have lost later changes.
    pub fn continue_history(&mut self, place: Place, db: usize) {
        let Place { id, offset } = place;
        self.propagation.log = Log::new(offset);
        let replication = &mut self.replication;
        match &mut replication.upstream {
            Some(upstream) => {
                (upstream.db, upstream.has_synced) = (db, true);
                replication.history = History { id, previous: None };
                replication.has_position = true;
            }
            None => {
                replication.history =
                    History { previous: Some((id, offset)), ..History::default() };
                replication.replicas.none_since_ms = self.now.ms();
            }
        }
        self.follow_changes(Follower::Replicas, true);
    }
}
