//! The replication state of a node: its primary and its replicas. Commands, gates and INFO read it.
//! The node updates it, because it has the sockets. All offsets are offsets of the log
//! (`log`). A replica's log has the same bytes as the log of its primary at the same
//! offsets.

pub mod apply;
pub mod failover;
pub mod feed;
pub mod full_sync;
pub mod handshake;
pub mod incoming;
pub mod link_state;
pub mod primary_link;
pub mod psync;
pub mod sessions;
pub mod spool;
pub mod swapdb;

use self::link_state::Upstream;
use self::sessions::Replicas;
use crate::clients::ClientId;
use crate::config::ReplicaOf;
use crate::core::Core;
use crate::log::{Follower, History, Position};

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

/// How the data of a node relates to its replication ID and to the end offset of its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataState {
    /// The node has started with this data, and has not synchronized yet.
    #[default]
    Unrelated,
    /// The ID and the offset identify the data. Only this state allows a partial synchronization.
    Exact,
    /// A command of the primary has failed, so the data differs from the primary's data.
    Diverged,
    /// A full synchronization has removed the data, and has not loaded the new data. The files of
    /// the node still have the old data.
    Removed,
}

/// A command from the primary or from the append-only file that has failed.
#[derive(Debug)]
pub struct FailedCommand {
    /// The command's name and its error, without keys and values.
    pub words: String,
    /// Whether the command is valid, so that the data has caused the error.
    pub is_understood: bool,
}

/// The replication state of a node.
#[derive(Debug, Default)]
pub struct Replication {
    /// The replication IDs of the data set.
    pub history: History,
    /// Whether `history` and the end offset of the log identify this node's data.
    pub data: DataState,
    /// The failure of the last request from the primary or from the append-only file. The code that
    /// runs these requests takes the failure after each request.
    pub failed_command: Option<FailedCommand>,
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

impl Replication {
    /// Notes a failed command. In a transaction, the first of the worst failures counts.
    pub fn note_failed_command(&mut self, failed: FailedCommand) {
        let known = self.failed_command.as_ref();
        if known.is_none_or(|known| known.is_understood && !failed.is_understood) {
            self.failed_command = Some(failed);
        }
    }
}

impl Core {
    /// Whether other nodes and files may continue from the replication ID and the end of the log.
    #[inline]
    pub fn has_history(&self) -> bool {
        self.log.has_backlog() && (!self.is_replica() || self.replication.data == DataState::Exact)
    }

    /// The position of the data in its history, if the data has a history.
    pub fn position(&self) -> Option<Position> {
        let (id, offset) = (&self.replication.history.id, self.log.end());
        self.has_history().then(|| Position { id: id.clone(), offset })
    }

    /// The replication offset that INFO shows. Sentinel promotes the replica with the greatest one.
    pub fn shown_offset(&self) -> u64 {
        if self.replication.data == DataState::Removed { 0 } else { self.log.end() }
    }

    /// Continues the replication history of a loaded file. Call this when the node starts. `db` is
    /// the database that the stream had selected. A primary gets a new replication ID, because it
    /// may have lost later changes.
    pub fn continue_history(&mut self, position: Position, db: usize) {
        let Position { id, offset } = position;
        self.log.reset(offset);
        let replication = &mut self.replication;
        match &mut replication.upstream {
            Some(upstream) => {
                (upstream.db, upstream.has_synced) = (db, true);
                replication.history = History { id, previous: None };
                replication.data = DataState::Exact;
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
