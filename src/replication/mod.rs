//! The replication state of a node: its primary and its replicas. Commands, gates and INFO read it.
//! The node updates it, because it has the sockets. All offsets are offsets of the log
//! (`log`). A replica's log has the same bytes as the log of its primary at the same
//! offsets.

mod apply;
mod backlog;
mod failover;
mod full_sync;
mod handshake;
mod incoming;
mod info;
mod link_state;
mod partial_or_full_sync;
pub mod primary_link;
mod send_snapshot;
mod session;
mod spool;
mod swapdb;

use std::collections::BTreeMap;

use self::backlog::Backlog;
pub use self::backlog::log_block_bytes;
pub use self::link_state::LinkState;
use self::link_state::Upstream;
pub use self::partial_or_full_sync::PsyncRequest;
use self::send_snapshot::SharedSnapshot;
pub use self::send_snapshot::WantedSnapshot;
pub use self::session::{Options, Round, Session, Unsent};
use self::spool::Spools;
use crate::clients::ClientId;
use crate::clients::pause::Pause;
use crate::cluster::Copied;
use crate::config::{Config, ReplicaOf};
use crate::io::net::Waker;
use crate::keyspace::Keyspace;
use crate::log::{Follower, History, Log, Position};
use crate::observe::stats::Stats;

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
enum DataState {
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

/// The parts of the node that replication uses.
pub struct Env<'a> {
    pub config: &'a Config,
    pub now_ms: u64,
    pub log: &'a mut Log,
    pub keyspace: &'a mut Keyspace,
    pub stats: &'a mut Stats,
    pub pause: &'a Pause,
    pub waker: &'a Waker,
    /// Whether a snapshot is being made in the background.
    pub is_saving: bool,
    /// The server performs the actions in order, directly after the call.
    pub actions: Vec<Action>,
}

impl Env<'_> {
    fn keep_backlog(&mut self, keeps: bool) {
        self.log.set_follower(Follower::Replicas, keeps);
        self.keyspace.note_deletions(self.log.is_wanted());
    }
}

/// What replication asks of the server.
pub enum Action {
    Close(ClientId),
    /// Tells a client that it gets no snapshot, and closes it.
    RefuseSync(ClientId),
    /// Lets the kernel combine small packets to a replica.
    DelaySmallPackets(ClientId),
    /// Begins [`Replication::wanted_snapshot`], unless other work prevents that.
    StartWantedSnapshot,
    /// Cancels the background save, if one is running.
    CancelSnapshot,
}

#[derive(Default)]
pub struct Replication {
    upstream: Option<Upstream>,
    history: History,
    data: DataState,
    failover: Option<Failover>,
    /// The failure of the last request from the primary or from the append-only file.
    failed_command: Option<FailedCommand>,
    /// Whether the gates must check the rules of replication.
    restricts: bool,

    sessions: Vec<Session>,
    /// The REPLCONF options of clients that have no session yet.
    announced: BTreeMap<ClientId, Options>,
    /// Whether this node has had a replica since it became a primary.
    has_had_replica: bool,
    snapshot: Option<SharedSnapshot>,
    backlog: Backlog,
    spools: Spools,
    cron_runs: u64,
    /// Whether to ask the replicas for acknowledgements at the end of this turn.
    wants_acks: bool,
    /// Whether a replica can take more bytes now.
    wants_turn: bool,
    /// Clients that wait in WAIT or WAITAOF.
    ack_waiters: Vec<ClientId>,
}

impl Replication {
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.upstream.is_some()
    }

    /// Makes a starting node a replica, before it loads its files.
    pub fn start_as_replica(&mut self) {
        self.upstream = Some(Upstream::default());
    }

    /// `None` on a primary.
    pub fn link_state(&self) -> Option<LinkState> {
        self.upstream.as_ref().map(|upstream| upstream.link)
    }

    /// On a replica, the database that the commands of the primary have selected.
    #[inline]
    pub fn stream_db(&self) -> Option<usize> {
        self.upstream.as_ref().map(|upstream| upstream.db)
    }

    /// Whether the gates must check the rules of replication.
    #[inline]
    pub fn restricts(&self) -> bool {
        self.restricts
    }

    /// Whether the loop must not sleep.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.wants_turn
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// Takes a new replication ID, because the log no longer describes the data.
    pub fn restart_history(&mut self) {
        self.history.restart();
    }

    /// Whether other nodes and files may continue from the replication ID and the end of the log.
    #[inline]
    pub fn has_history(&self, log: &Log) -> bool {
        log.has_backlog() && (!self.is_replica() || self.data == DataState::Exact)
    }

    /// The position of the data in its history, if the data has a history.
    pub fn position(&self, log: &Log) -> Option<Position> {
        self.has_history(log).then(|| Position { id: self.history.id.clone(), offset: log.end() })
    }

    /// Whether a full sync has removed the data, and has not loaded the new data.
    pub fn lacks_data(&self) -> bool {
        self.data == DataState::Removed
    }

    /// Continues the history of a file that a starting node loads. `db` is the database that the
    /// stream had selected. A primary gets a new replication ID, because it may have lost changes.
    pub fn continue_history(&mut self, Position { id, offset }: Position, db: usize, now_ms: u64) {
        match &mut self.upstream {
            Some(upstream) => {
                (upstream.db, upstream.has_synced) = (db, true);
                (self.history, self.data) = (History { id, previous: None }, DataState::Exact);
            }
            None => {
                self.history = History { previous: Some((id, offset)), ..History::default() };
                self.backlog.used_ms = now_ms;
            }
        }
    }

    /// The state of this node's copy of the data, for the cluster.
    pub fn copy_state(&self, log: &Log, is_loading: bool, now_ms: u64) -> Copied {
        let Some(link) = &self.upstream else {
            return Copied { offset: log.end(), age_ms: None, is_loading };
        };
        let receives = link.link == LinkState::Transfer;
        if receives || self.data != DataState::Exact {
            // CLUSTER SLOTS does not list a replica with the offset 0.
            return Copied { offset: 0, age_ms: None, is_loading: is_loading || receives };
        }
        let heard_ms =
            if link.link == LinkState::Up { Some(link.heard_ms) } else { link.down_since_ms };
        Copied {
            offset: log.end(),
            age_ms: heard_ms.map(|ms| now_ms.saturating_sub(ms)),
            is_loading,
        }
    }

    /// In a transaction, the first of the worst failures counts.
    pub fn note_failed_command(&mut self, failed: FailedCommand) {
        let known = self.failed_command.as_ref();
        if known.is_none_or(|known| known.is_understood && !failed.is_understood) {
            self.failed_command = Some(failed);
        }
    }

    /// Call this after each request from the primary or from the append-only file.
    #[inline]
    pub fn take_failed_command(&mut self) -> Option<FailedCommand> {
        self.failed_command.take()
    }

    /// Lists a client of WAIT or WAITAOF.
    pub fn add_ack_waiter(&mut self, client: ClientId) {
        self.ack_waiters.push(client);
    }

    #[inline]
    pub fn has_ack_waiters(&self) -> bool {
        !self.ack_waiters.is_empty()
    }

    pub fn take_ack_waiters(&mut self) -> Vec<ClientId> {
        std::mem::take(&mut self.ack_waiters)
    }

    /// Call this when the connection of any client has ended.
    pub fn forget_client(&mut self, client: ClientId, now_ms: u64) {
        self.announced.remove(&client);
        self.end_sessions(now_ms, |session| session.client == client);
    }
}
