//! Replication: the role of this node, its replicas, and its link to a primary.
//!
//! A new replica gets a snapshot, and then the log. It runs the commands, and adds their bytes to
//! its own log. So a byte has the same offset in the logs of a primary and of its replicas, and a
//! replica can have replicas itself. PING, PUBLISH, SPUBLISH and REPLCONF GETACK are in the log,
//! but not in the append-only file of the primary.
//!
//! The connections of replicas and of the primary are clients of the server. [`Replication`] says
//! what to send, takes what has arrived, and asks for everything else with an [`Action`].
//!
//! Invariants ([`Replication::check`] asserts what one node can see of them):
//! - The log of a replica has exactly the commands of its primary that have taken effect.
//! - PSYNC, the files and the cluster use a replica's ID and offset only in [`DataState::Exact`].
//! - The log has each byte that a session still needs, in memory or in a temporary file. All
//!   sessions end before the log begins at another offset.
//! - A session waits only for a snapshot that is being made.
//! - A replica confirms no more than its log has.
//! - A snapshot of the primary gets the name of the RDB file only after its load.
//!
//! | file | job |
//! |---|---|
//! | `role.rs` | changes of the role, and of the replication ID |
//! | `failover.rs` | FAILOVER without a cluster |
//! | `info.rs` | INFO, ROLE and the health check |
//! | **on a primary** | |
//! | `partial_or_full_sync.rs` | decides whether a replica needs a full synchronization |
//! | `session.rs` | the state of one replica, what it gets next, acknowledgements, timeouts |
//! | `send_snapshot.rs` | when a snapshot begins, and which replicas share it |
//! | `backlog.rs` | how much of the log is kept, and when a slow replica is closed |
//! | `spool.rs` | temporary files for slow replicas |
//! | **on a replica** | |
//! | `primary_link.rs` | the state of the link, timeouts, connecting again |
//! | `redial.rs` | in a cluster: notices a dead connection, and connects again soon |
//! | `handshake.rs` | the requests from PING to PSYNC |
//! | `receive_snapshot.rs` | the bytes of a snapshot, in a file or in memory |
//! | `full_sync.rs` | replaces the data with the snapshot |
//! | `keep_data.rs` | without members: refuses the snapshot of a primary that lost its data |
//! | `command_stream.rs` | the commands of the primary, and their way into the log |

mod backlog;
mod command_stream;
mod failover;
mod full_sync;
mod handshake;
mod info;
mod keep_data;
mod partial_or_full_sync;
mod primary_link;
mod receive_snapshot;
mod redial;
mod role;
mod send_snapshot;
mod session;
mod spool;

use std::collections::BTreeMap;
use std::time::Duration;

use base::io::clock::Now;
use base::io::net::{Connector, Waker};
use base::io::reclaimer::Reclaimer;
use base::io::tls::Tls;
use cluster::{Cluster, Copied};
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::log::{Follower, History, Log, Position};

use self::backlog::Backlog;
pub use self::backlog::{log_block_bytes, replica_output_limit};
pub use self::command_stream::{AckReason, FailedCommand};
use self::failover::Failover;
pub use self::failover::FailoverRequest;
pub use self::handshake::{OWN_CAPABILITY, VALKEY_VERSION};
pub use self::partial_or_full_sync::PsyncRequest;
pub use self::primary_link::Connected;
use self::primary_link::PrimaryLink;
pub use self::receive_snapshot::{Frame, Framing};
pub use self::role::NewRole;
use self::send_snapshot::SharedSnapshot;
pub use self::session::{Ack, Options, Round, Session, Unsent};
pub use self::spool::Spool;
use self::spool::Spools;
use crate::clients::ClientId;
use crate::clients::pause::Pause;
use crate::config::{Config, ReplicaOf};
use crate::module::DerivedIndexes;
use crate::observe::stats::Stats;
use crate::snapshot::{self, Origin, Snapshots};

/// The parts of the node that replication uses.
pub struct Env<'a> {
    pub config: &'a Config,
    pub now: Now,
    pub log: &'a mut Log,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub indexes: &'a mut DerivedIndexes,
    pub snapshots: &'a mut Snapshots,
    pub cluster: Option<&'a mut Cluster>,
    pub stats: &'a mut Stats,
    pub pause: &'a Pause,
    /// The offset up to which the append-only file is on the disk, if the file is in use.
    pub aof_synced: Option<u64>,
    /// The offset up to which this node has the log as safely as its settings promise.
    pub aof_kept: u64,
    /// The ports that this node listens on, or 0.
    pub port: u16,
    pub tls_port: u16,
    pub connector: &'a Connector,
    /// The TLS of the link to the primary.
    pub tls: Option<&'a Tls>,
    pub reclaimer: &'a Reclaimer,
    pub waker: &'a Waker,
    /// The server performs the actions in order, directly after the call.
    pub actions: Vec<Action>,
}

impl Env<'_> {
    fn keep_backlog(&mut self, keeps: bool) {
        self.log.set_follower(Follower::Replicas, keeps);
        self.keyspace.note_deletions(self.log.is_wanted());
    }

    fn with_snapshots<R>(
        &mut self,
        call: impl FnOnce(&mut Snapshots, snapshot::Env<'_>) -> R,
    ) -> R {
        let Env { snapshots, config, keyspace, scripts, indexes, cluster, log, now, .. } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        call(snapshots, snapshot::Env { config, keyspace, scripts, indexes, cluster, now: *now })
    }

    fn end_load(&mut self) {
        self.snapshots.end_load();
        self.actions.push(Action::UpdateExpiry);
    }
}

/// What replication asks of the server.
pub enum Action {
    Close(ClientId),
    /// Tells a client that it gets no snapshot, and closes it.
    RefuseSync(ClientId),
    /// Lets the kernel combine small packets to a replica.
    DelaySmallPackets(ClientId),
    /// See [`base::io::net::Transport::set_delivery_timeout`].
    SetDeliveryTimeout(ClientId, Duration),
    SendToPrimary(Vec<u8>),
    /// Serves the connection of the primary, even without an event.
    ServePrimary,
    /// Like REPLICAOF.
    Follow(Option<ReplicaOf>),
    /// Ends the pause of a failover.
    ResumeWrites,
    /// A load has begun or ended, which changes whether keys expire.
    UpdateExpiry,
    /// Ends the append-only file while the old data and its position still exist. Then calls
    /// [`Replication::begin_load`].
    StopAofAndLoad,
    /// The keys are removed or replaced. Replies that wait may show changes that are gone.
    ForgetChanges,
    /// Switches the append-only file on again, if a full sync has ended it.
    ResumeAof,
    /// Schedules a rewrite, if the append-only file is in use.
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
    /// The ID and the offset identify the data. Only this state allows a partial synchronization.
    Exact,
    /// The node cannot continue its log. For example, a command of the primary has failed, or the
    /// node has forgotten the states of its slots in a change of its shard.
    Diverged,
    /// A full synchronization or an aborted script has removed the data, and the new data is not
    /// loaded. The files of the node still have the old data.
    Removed,
}

#[derive(Default)]
pub struct Replication {
    role: Role,
    /// The link from before a change of the role, until the server has handled the change.
    former_link: Option<primary_link::State>,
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
    /// The time of day that this request tells the replicas (`durability/due_keys.rs`).
    told_time_ms: Option<u64>,
    /// Whether this replica has changed its data by itself since its last full synchronization.
    has_own_changes: bool,
    /// Whether a replica can take more bytes now.
    wants_turn: bool,
    /// Clients that wait in WAIT or WAITAOF.
    ack_waiters: Vec<ClientId>,
}

impl Replication {
    /// Whether the gates must check the rules of replication.
    #[inline]
    pub fn restricts(&self) -> bool {
        self.restricts
    }

    /// Call this after the role or the configuration has changed.
    /// `is_governed` is whether the shard protocol decides what this node may show.
    pub fn update_gates(&mut self, config: &Config, is_governed: bool) {
        let needs_replicas = config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0;
        self.restricts = self.is_replica()
            || needs_replicas
            || config.min_replicas_to_ack.is_on()
            || is_governed;
        // The offset of a member must say which data the member has.
        if is_governed && std::mem::take(&mut self.has_own_changes) && self.is_replica() {
            log::warn!("This replica has changes of its own, so it needs a full copy as a member.");
            self.require_full_sync();
        }
    }

    /// Notes a change of the data that has not come from a primary.
    pub fn note_own_change(&mut self) {
        self.has_own_changes |= self.is_replica();
    }

    /// The replicas that can take part in a handover, the one with the greatest offset first. Only
    /// replicas that run this program send their node ID.
    pub fn nodes_by_offset(&self) -> Vec<cluster::NodeId> {
        let mut sessions: Vec<_> = self.online_sessions().collect();
        sessions.sort_by_key(|session| std::cmp::Reverse(session.acked()));
        sessions.iter().filter_map(|session| session.options().node).collect()
    }

    /// Whether the loop must not sleep.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.wants_turn || self.link_has_work()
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

    /// What a snapshot that begins now records about its place in the history.
    pub fn snapshot_origin(&self, log: &Log) -> Option<Origin> {
        Some((self.position(log)?, self.stream_db().or(log.selected_db()).unwrap_or(0)))
    }

    /// Whether a full sync has removed the data, and has not loaded the new data.
    pub fn lacks_data(&self) -> bool {
        self.data == DataState::Removed
    }

    /// Continues the history of a file that a starting node loads. `db` is the database that the
    /// stream had selected. A primary gets a new replication ID, because it may have lost changes.
    pub fn continue_history(&mut self, Position { id, offset }: Position, db: usize, now_ms: u64) {
        match self.link_mut() {
            Some(link) => {
                (link.db, link.has_synced) = (db, true);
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
        let is_damaged = matches!(self.data, DataState::Diverged | DataState::Removed);
        let log_end = (!is_loading).then_some(if is_damaged { 0 } else { log.end() });
        let Some(link) = self.link() else {
            return Copied {
                offset: log.end(),
                age_ms: None,
                is_loading,
                log_end,
                is_copy: log.is_copy(),
                former_shard: None,
            };
        };
        if self.is_in_full_sync() || self.data != DataState::Exact || link.former_shard.is_some() {
            // CLUSTER SLOTS does not list a replica with the offset 0.
            return Copied {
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
        Copied { offset: log.end(), age_ms, is_loading, log_end, is_copy: true, former_shard: None }
    }

    /// Lists a client that waits for replicas.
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
            // The second half of a change of the role follows in the next turn.
            return;
        }
        assert_eq!(log.is_copy(), self.is_replica(), "only a primary adds to its log");
        assert!(self.restricts || !self.is_replica(), "the gates guard a replica");
        match self.link().map(|link| &link.state) {
            None => {
                let is_whole = matches!(self.data, DataState::Unrelated | DataState::Exact);
                assert!(is_whole, "the ID of a primary names its data");
            }
            Some(primary_link::State::Up { stream, .. }) => {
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
