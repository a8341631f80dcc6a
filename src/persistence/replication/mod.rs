//! Replication: the role of this node, its replicas, and its link to a primary.
//!
//! A new replica receives a snapshot, followed by the log (the replication stream). It executes the
//! commands and appends their bytes to its own log. Each byte therefore has the same offset on a
//! primary and on its replicas, and a replica can have replicas of its own. PING, PUBLISH, SPUBLISH
//! and REPLCONF GETACK are in the log, but not in the primary's AOF.
//!
//! The server treats the connections of replicas and of the primary as clients. [`Replication`]
//! provides the bytes to send, consumes the bytes that arrive, and requests everything else through
//! a [`ReplicationAction`].
//!
//! Invariants ([`Replication::check`] asserts those that a single node can verify):
//! - A replica's log contains exactly those commands of its primary that have taken effect.
//! - PSYNC, the data files and the cluster use a replica's ID and offset only in
//!   [`DataState::Exact`].
//! - Every byte that a session still needs is available, in memory or in a temporary file. All
//!   sessions end before the log restarts at another offset.
//! - A session only waits for a snapshot that is actually being written.
//! - A replica never confirms an offset beyond the end of its log.
//! - A snapshot from the primary replaces the RDB file only after it has been loaded.
//!
//! | file | purpose |
//! |---|---|
//! | `role.rs` | changes of the role, and of the replication ID |
//! | `failover.rs` | FAILOVER without a cluster |
//! | `info.rs` | INFO, ROLE and the health check |
//! | `log_parser.rs` | splits the log into commands, for migrations and the change feed |
//! | **on a primary** | |
//! | `partial_or_full_sync.rs` | decides whether a replica needs a full sync |
//! | `session.rs` | the state of one replica, what it gets next, acknowledgements, timeouts |
//! | `send_snapshot.rs` | when a snapshot begins, and which replicas share it |
//! | `backlog.rs` | how much of the log is kept, and when a slow replica is closed |
//! | **on a replica** | |
//! | `primary_link.rs` | the state of the link, timeouts, reconnecting |
//! | `redial.rs` | in a cluster: detects a dead connection and reconnects quickly |
//! | `handshake.rs` | the requests from PING to PSYNC |
//! | `receive_snapshot.rs` | the bytes of a snapshot, in a file or in memory |
//! | `full_sync.rs` | replaces the data with the snapshot |
//! | `keep_data.rs` | outside quorum mode: refuses the snapshot of a primary that lost its data |
//! | `command_stream.rs` | parses the primary's commands and appends them to the log |
//!
//! Two terms recur. A *turn* is one iteration of the event loop. *Quorum mode* is the mode of a
//! cluster shard with `min-replicas-to-ack`, whose *members* commit writes and elect their primary
//! by consensus.

mod backlog;
mod command_stream;
mod failover;
mod full_sync;
mod handshake;
mod info;
mod keep_data;
mod log_parser;
mod partial_or_full_sync;
mod primary_link;
mod receive_snapshot;
mod redial;
mod role;
mod send_snapshot;
mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use base::io::clock::Now;
use base::io::net::{Connector, Waker};
use base::io::reclaimer::Reclaimer;
use base::io::tls::Tls;
use base::sort::CompactSort;
use clients::ClientId;
use clients::observe::stats::Stats;
use clients::pause::Pause;
use cluster::{Cluster, ReplicationProgress};
use config::{Config, ReplicaOf};
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::log::{Log, LogConsumer, LogPosition, ReplicationHistory};

use self::backlog::Backlog;
pub use self::backlog::{log_block_bytes, replica_output_limit};
pub use self::command_stream::{AckReason, FailedCommand};
use self::failover::Failover;
pub use self::failover::FailoverRequest;
pub use self::handshake::{OWN_CAPABILITY, VALKEY_VERSION};
pub use self::log_parser::{LogParser, LoggedCommand};
pub use self::partial_or_full_sync::PsyncRequest;
pub use self::primary_link::PrimaryConnection;
use self::primary_link::PrimaryLink;
pub use self::receive_snapshot::{SnapshotFrame, SnapshotFraming};
pub use self::role::NewRole;
use self::send_snapshot::SharedSnapshot;
pub use self::session::{ReplconfOptions, ReplicaAck, ReplicaSession, SendPhase, UnsentBytes};
use crate::set_aside::OldHistory;
use crate::snapshot::section::{DataEvent, Sections};
use crate::snapshot::{self, SnapshotOrigin, Snapshots};
use crate::spool::Spools;

/// The parts of the node that replication uses.
pub struct ReplicationEnv<'a> {
    pub config: &'a Config,
    pub now: Now,
    pub log: &'a mut Log,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub sections: Sections<'a>,
    pub snapshots: &'a mut Snapshots,
    pub cluster: Option<&'a mut Cluster>,
    pub stats: &'a mut Stats,
    pub pause: &'a Pause,
    /// The offset up to which the AOF is fsynced, if the AOF is in use.
    pub aof_synced: Option<u64>,
    /// The offset up to which this node has stored the log as durably as its settings guarantee.
    pub aof_kept: u64,
    /// The ports that this node listens on, or 0.
    pub port: u16,
    pub tls_port: u16,
    pub connector: &'a Connector,
    /// The TLS configuration for the link to the primary.
    pub tls: Option<&'a Tls>,
    pub reclaimer: &'a Reclaimer,
    pub waker: &'a Waker,
    /// The server performs the actions in order, directly after the call.
    pub actions: Vec<ReplicationAction>,
}

impl ReplicationEnv<'_> {
    /// Starts or stops keeping the log for replicas.
    fn keep_backlog(&mut self, keeps: bool) {
        self.log.set_consumer(LogConsumer::Replicas, keeps);
        self.keyspace.effects.deletions.enabled = self.log.is_wanted();
    }

    /// Appends a command that only replicas get, and that changes no keys.
    fn send_heartbeat(&mut self, args: &[&[u8]]) {
        let start = self.log.end();
        self.log.send_to_replicas(args);
        self.sections.notify(DataEvent::Quiet(start..self.log.end()));
    }

    /// Calls `call` with the snapshot state and the parts of the node that snapshots use.
    fn with_snapshots<R>(
        &mut self,
        call: impl FnOnce(&mut Snapshots, snapshot::SnapshotEnv<'_>) -> R,
    ) -> R {
        let ReplicationEnv {
            snapshots,
            config,
            keyspace,
            scripts,
            sections,
            cluster,
            log,
            now,
            ..
        } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        call(
            snapshots,
            snapshot::SnapshotEnv {
                config,
                keyspace,
                scripts,
                sections: sections.reborrow(),
                cluster,
                now: *now,
            },
        )
    }

    fn end_load(&mut self) {
        self.snapshots.end_load();
        self.actions.push(ReplicationAction::UpdateExpiry);
    }
}

/// What replication asks of the server.
pub enum ReplicationAction {
    Close(ClientId),
    /// Tells a client that its SYNC has failed, and closes it.
    RefuseSync(ClientId),
    /// Disables `TCP_NODELAY`, so that the kernel combines small packets to a replica.
    DelaySmallPackets(ClientId),
    /// See [`base::io::net::Transport::set_delivery_timeout`].
    SetDeliveryTimeout(ClientId, Duration),
    SendToPrimary(Vec<u8>),
    /// Serves the connection of the primary, even without an event.
    ServePrimary,
    /// Changes the primary, like REPLICAOF.
    Follow(Option<ReplicaOf>),
    /// Ends the pause of a failover.
    ResumeWrites,
    /// A load has begun or ended, which changes whether keys expire.
    UpdateExpiry,
    /// Stops the AOF while the old data and its position still exist, and then calls
    /// [`Replication::begin_load`].
    StopAofAndLoad,
    /// The data set was removed or replaced, so held replies may reveal changes that are gone.
    ForgetChanges,
    /// A full sync has been loaded.
    EndFullSync {
        has_new_rdb_file: bool,
    },
    /// Enables the AOF again if a full sync has stopped it.
    ResumeAof,
    /// Schedules an AOF rewrite if the AOF is in use.
    RewriteAof,
}

#[derive(Default)]
enum Role {
    #[default]
    Primary,
    Replica(Box<PrimaryLink>),
}

/// How the data of a node relates to its replication ID and to the end offset of its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DataState {
    /// The node has started with this data, and has not synchronized yet.
    #[default]
    Unrelated,
    /// The ID and the offset identify the data. Only this state allows a partial sync.
    Exact,
    /// The node cannot continue its log, for example because a command from the primary has failed,
    /// or because it discarded its slot states when it changed shards.
    Diverged,
    /// A full sync or an aborted script has removed the data, and no new data is loaded yet. The
    /// node's files still contain the old data.
    Removed,
}

/// The replication state of a node, both as a primary and as a replica.
#[derive(Default)]
pub struct Replication {
    role: Role,
    /// The link from before a change of the role, until the server has handled the change.
    former_link: Option<primary_link::LinkState>,
    /// The current and the previous replication ID.
    history: ReplicationHistory,
    data: DataState,
    failover: Option<Failover>,
    /// Set if the last command from the primary or from the AOF has failed.
    failed_command: Option<FailedCommand>,
    /// Whether requests must be checked against the rules of replication (`dispatch/gates.rs`).
    restricts: bool,
    pub old_history: OldHistory,

    /// One session for each replica of this node.
    sessions: Vec<ReplicaSession>,
    /// The REPLCONF options of clients that have no session yet.
    announced: BTreeMap<ClientId, ReplconfOptions>,
    /// Whether this node has had a replica since it became a primary.
    has_had_replica: bool,
    snapshot: Option<SharedSnapshot>,
    backlog: Backlog,
    spools: Spools,
    /// Counts the runs of the once-per-second cron, for `repl-ping-replica-period`.
    cron_runs: u64,
    /// Whether to ask the replicas for acknowledgements at the end of this turn.
    wants_acks: bool,
    /// The wall-clock time to include in that request (`durability/due_keys.rs`).
    told_time_ms: Option<u64>,
    /// Whether this replica's data has changed locally since its last full sync.
    has_own_changes: bool,
    /// Whether a replica can accept more bytes now, so that the event loop must not sleep.
    wants_turn: bool,
    /// Clients that wait in WAIT or WAITAOF.
    ack_waiters: Vec<ClientId>,
}

impl Replication {
    /// Whether requests must be checked against the rules of replication.
    #[inline]
    pub fn restricts(&self) -> bool {
        self.restricts
    }

    /// Recomputes [`Replication::restricts`]. Call this after the role or the configuration has
    /// changed. In quorum mode, the shard protocol decides what this node may serve.
    pub fn update_gates(&mut self, config: &Config, is_quorum_mode: bool) {
        let needs_replicas = config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0;
        self.restricts = self.is_replica()
            || needs_replicas
            || config.min_replicas_to_ack.is_on()
            || is_quorum_mode;

        // A member's offset must identify its data, which local changes would break.
        if is_quorum_mode && std::mem::take(&mut self.has_own_changes) && self.is_replica() {
            log::warn!("This replica has local changes, so it needs a full sync as a member.");
            self.require_full_sync();
        }
    }

    /// Notes a change of the data that has not come from a primary.
    #[inline]
    pub fn note_own_change(&mut self) {
        self.has_own_changes |= self.is_replica();
    }

    /// Returns true once if this replica has changes that have not come from a primary.
    pub fn take_own_changes(&mut self) -> bool {
        self.is_replica() && std::mem::take(&mut self.has_own_changes)
    }

    /// Returns the replicas that can take part in a handover, greatest offset first. Redis and
    /// Valkey replicas are left out, because they send no node ID.
    pub fn nodes_by_offset(&self) -> Vec<cluster::NodeId> {
        let mut sessions: Vec<_> = self.online_sessions().collect();
        sessions.compact_sort_by_key(|session| std::cmp::Reverse(session.acked()));
        sessions.iter().filter_map(|session| session.options().node).collect()
    }

    /// Whether there is pending work, so that the event loop must not sleep.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.wants_turn || self.link_has_work()
    }

    pub fn history(&self) -> &ReplicationHistory {
        &self.history
    }

    /// Generates a new replication ID. Call this when the log no longer describes the data.
    pub fn restart_history(&mut self) {
        self.history.restart();
    }

    /// Whether other nodes and files may continue from the replication ID and the end of the log.
    #[inline]
    pub fn has_history(&self, log: &Log) -> bool {
        log.has_backlog() && (!self.is_replica() || self.data == DataState::Exact)
    }

    /// The position of the data in its history, if the data has a history.
    pub fn position(&self, log: &Log) -> Option<LogPosition> {
        self.has_history(log)
            .then(|| LogPosition { id: self.history.id.clone(), offset: log.end() })
    }

    /// The position and the selected database to record in a snapshot that starts now.
    pub fn snapshot_origin(&self, log: &Log) -> Option<SnapshotOrigin> {
        Some((self.position(log)?, self.stream_db().or(log.selected_db()).unwrap_or(0)))
    }

    /// Whether a full sync has removed the data, and has not loaded the new data.
    pub fn lacks_data(&self) -> bool {
        self.data == DataState::Removed
    }

    /// Continues the history of a file that is loaded at startup. `db` is the database that the
    /// stream had selected. A primary gets a new replication ID, because it may have lost changes.
    pub fn continue_history(
        &mut self,
        LogPosition { id, offset }: LogPosition,
        db: usize,
        now_ms: u64,
    ) {
        match self.link_mut() {
            Some(link) => {
                link.db = db;
                link.has_synced = true;
                self.history = ReplicationHistory { id, previous: None };
                self.data = DataState::Exact;
            }
            None => {
                self.history = ReplicationHistory {
                    previous: Some((id, offset)),
                    ..ReplicationHistory::default()
                };
                self.backlog.used_ms = now_ms;
            }
        }
    }

    /// The state of this node's copy of the data, for the cluster.
    pub fn copy_state(&self, log: &Log, is_loading: bool, now_ms: u64) -> ReplicationProgress {
        let is_unusable = matches!(self.data, DataState::Diverged | DataState::Removed);
        let log_end = (!is_loading).then_some(if is_unusable { 0 } else { log.end() });

        let Some(link) = self.link() else {
            return ReplicationProgress {
                offset: log.end(),
                age_ms: None,
                is_loading,
                log_end,
                is_copy: log.is_mirroring(),
                former_shard: None,
            };
        };

        if self.is_in_full_sync() || self.data != DataState::Exact || link.former_shard.is_some() {
            // CLUSTER SLOTS does not list a replica with the offset 0.
            return ReplicationProgress {
                offset: 0,
                age_ms: None,
                is_loading: is_loading || self.is_in_full_sync(),
                log_end,
                is_copy: true,
                former_shard: link.former_shard,
            };
        }

        let heard_ms = if link.is_up() { Some(link.heard_ms) } else { link.down_since_ms };
        let age_ms = heard_ms.map(|heard_ms| now_ms.saturating_sub(heard_ms));
        ReplicationProgress {
            offset: log.end(),
            age_ms,
            is_loading,
            log_end,
            is_copy: true,
            former_shard: None,
        }
    }

    /// Registers a client that is blocked in WAIT or WAITAOF.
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

    /// Asserts the invariants at the end of a turn.
    pub fn check(&self, log: &Log) {
        for session in &self.sessions {
            assert!(log.has_backlog(), "the log is kept while there are replicas");
            assert!(!self.lacks_data(), "a node without its data has no replicas");
            session.check(&self.kept_log(log), self.snapshot.as_ref());
        }

        if self.former_link.is_some() {
            // A role change is half done. It completes in the next turn.
            return;
        }

        assert_eq!(log.is_mirroring(), self.is_replica(), "only a primary adds to its log");
        assert!(self.restricts || !self.is_replica(), "the gates guard a replica");
        match self.link().map(|link| &link.state) {
            None => {
                let is_whole = matches!(self.data, DataState::Unrelated | DataState::Exact);
                assert!(is_whole, "the ID of a primary names its data");
            }
            Some(primary_link::LinkState::Up { stream, .. }) => {
                let is_copy = matches!(self.data, DataState::Exact | DataState::Diverged);
                assert!(is_copy && log.has_backlog(), "commands follow a synchronization");
                assert!(stream.confirmed <= log.end(), "the log has all that is confirmed");
            }
            Some(_) => {}
        }
    }

    /// Call this when the connection of any client has ended.
    pub fn forget_client(&mut self, client: ClientId, now_ms: u64) {
        self.announced.remove(&client);
        self.end_sessions(now_ms, |session| session.client == client);
    }
}
