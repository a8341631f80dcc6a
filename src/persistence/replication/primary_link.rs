//! A replica's link to its primary: its states, its timeouts, and when it reconnects.
//!
//! The link goes from `Down` through `Handshake` to `Up`, with `FullSync` in between unless the
//! primary accepts a partial sync ([`LinkState`]). After an error it returns to `Down` and
//! reconnects. If the primary sent something that could not be applied, it backs off first
//! ([`SyncFailure`]).

use base::io::net::{Destination, Established, PollSource};
use base::resp::Outgoing;
use clients::ClientId;
use cluster::ShardId;
use config::{Config, ReplicaOf};
use storage::log::{LogPosition, ReplicationId};

use super::command_stream::{AckReason, CommandStream};
use super::full_sync::FullSync;
use super::handshake::{Handshake, PsyncReply};
use super::redial::Redial;
use super::{DataState, Replication, ReplicationAction, ReplicationEnv, Role};

/// The time between two attempts to synchronize with a primary that has lost its data.
const REFUSED_RETRY_MS: u64 = 10_000;
/// The longest delay of a full sync after repeated failures.
const RETRY_DELAY_S_MAX: u64 = 300;
/// The shortest delay after a snapshot with an unsupported key, since the next snapshot will
/// contain the same key unless someone deletes it.
const UNSUPPORTED_DELAY_S_MIN: u64 = 10;
/// The backoff starts over after this long without a failure.
const FAILURE_FORGOTTEN_MS: u64 = 15 * 60 * 1000;
const FAILURE_CHARS_MAX: usize = 256;

/// The state of the connection to the primary. After the handshake, it is a `client` of the server,
/// with the flag `PRIMARY`.
#[derive(Default)]
pub(super) enum LinkState {
    #[default]
    Down,
    /// Connects, sends the options and the position of this replica, and waits for the answer.
    Handshake(Box<Handshake>),
    /// Receives a snapshot and loads it.
    FullSync { client: ClientId, sync: Box<FullSync> },
    /// Loads a snapshot that had fully arrived when the connection ended. The link reconnects only
    /// after the load, because the snapshot determines where this replica continues.
    Loading { sync: Box<FullSync>, is_from_former_primary: bool },
    /// Runs the commands of the primary.
    Up { client: ClientId, stream: Box<CommandStream> },
}

/// What a replica knows about its primary, across reconnects. The address is `config.replicaof`.
#[derive(Default)]
pub(super) struct PrimaryLink {
    pub(super) state: LinkState,
    /// When the primary last sent something, or when the link began to connect.
    pub(super) heard_ms: u64,
    /// The time of the last packet before the link was lost. `None` if it is up or was never up.
    pub(super) down_since_ms: Option<u64>,
    /// The database that the commands of the primary have selected.
    pub(super) db: usize,
    /// Whether this replica has had the data of this primary.
    pub(super) has_synced: bool,
    /// The shard that this replica has left, as long as it still has that shard's data and offset.
    pub(super) former_shard: Option<ShardId>,
    /// The new replication ID of a primary that has lost its data. This replica refuses snapshots
    /// with that ID (`keep_data.rs`).
    pub(super) refused: Option<ReplicationId>,
    /// Whether this replica has refused a snapshot since it was last in sync.
    pub(super) has_kept_data: bool,
    pub(super) failure: Option<SyncFailure>,
    pub(super) redial: Redial,
}

/// The last command or snapshot from the primary that this replica could not apply. The cause may
/// persist, for example if the primary is newer, so repeated failures delay the next attempt.
pub(super) struct SyncFailure {
    /// The reason, as a value for INFO.
    pub(super) reason: String,
    pub(super) at_ms: u64,
    /// Whether the replica has synchronized since the failure.
    pub(super) is_resolved: bool,
    /// How long after `at_ms` the next attempt may begin.
    pub(super) delay_s: u64,
    /// Whether `skip-unsupported-keys` removes the cause.
    pub(super) is_unsupported: bool,
}

/// A connection whose handshake is complete. The server makes it a client, and then calls
/// [`Replication::on_primary_connected`].
pub struct PrimaryConnection {
    pub connection: Established,
    /// The bytes that have arrived after the answer.
    pub input: Vec<u8>,
    pub answer: PsyncReply,
}

impl PrimaryLink {
    pub(super) fn is_up(&self) -> bool {
        matches!(self.state, LinkState::Up { .. })
    }

    /// The full sync with the current primary.
    pub(super) fn full_sync(&self) -> Option<&FullSync> {
        match &self.state {
            LinkState::FullSync { sync, .. }
            | LinkState::Loading { sync, is_from_former_primary: false } => Some(sync),
            _ => None,
        }
    }

    fn client(&self) -> Option<ClientId> {
        match self.state {
            LinkState::FullSync { client, .. } | LinkState::Up { client, .. } => Some(client),
            LinkState::Down | LinkState::Handshake(_) | LinkState::Loading { .. } => None,
        }
    }

    /// Makes the link `Down`, and returns its state for [`Replication::close_link`].
    pub(super) fn take_state(&mut self, now_ms: u64) -> LinkState {
        if self.is_up() {
            self.down_since_ms = Some(self.heard_ms.min(now_ms));
        }
        std::mem::take(&mut self.state)
    }

    pub(super) fn note_synced(&mut self) {
        self.has_synced = true;
        self.former_shard = None;
        self.refused = None;
        self.has_kept_data = false;
        self.redial.interruptions = 0;
        if let Some(failure) = &mut self.failure {
            failure.is_resolved = true;
        }
    }

    /// Whether the last failure still delays the next attempt.
    fn is_delayed(&self, config: &Config, now_ms: u64) -> bool {
        let Some(failure) = &self.failure else { return false };
        if failure.is_resolved || (failure.is_unsupported && config.skip_unsupported_keys) {
            return false;
        }
        (failure.at_ms..failure.at_ms + 1000 * failure.delay_s).contains(&now_ms)
    }
}

impl Replication {
    #[inline]
    pub(super) fn link(&self) -> Option<&PrimaryLink> {
        match &self.role {
            Role::Primary => None,
            Role::Replica(link) => Some(link),
        }
    }

    #[inline]
    pub(super) fn link_mut(&mut self) -> Option<&mut PrimaryLink> {
        match &mut self.role {
            Role::Primary => None,
            Role::Replica(link) => Some(link),
        }
    }

    /// The client that represents the primary, once the handshake is complete.
    pub fn primary_client(&self) -> Option<ClientId> {
        self.link()?.client()
    }

    /// Whether this node is a replica whose link is not up.
    #[inline]
    pub fn lacks_primary(&self) -> bool {
        self.link().is_some_and(|link| !link.is_up())
    }

    /// Whether this replica has no connection to its primary. That includes an attempt that has not
    /// sent its first packet yet.
    pub fn is_dialing_primary(&self) -> bool {
        self.link().is_some_and(|link| match &link.state {
            LinkState::Down => true,
            LinkState::Handshake(handshake) => handshake.is_connecting(),
            LinkState::FullSync { .. } | LinkState::Loading { .. } | LinkState::Up { .. } => false,
        })
    }

    /// Whether this node receives or loads a snapshot of its primary.
    pub fn is_in_full_sync(&self) -> bool {
        self.link().and_then(PrimaryLink::full_sync).is_some()
    }

    /// On a replica, the database that the commands of the primary have selected.
    #[inline]
    pub fn stream_db(&self) -> Option<usize> {
        self.link().map(|link| link.db)
    }

    /// Starts connecting if the link is down. A node that is loading its own files does not know
    /// its position yet, so call this again after the load.
    pub fn connect(&mut self, env: &mut ReplicationEnv<'_>) {
        self.dial(false, env);
    }

    /// Like [`Replication::connect`], but with `is_quiet` the attempt is only logged at debug
    /// level.
    pub(super) fn dial(&mut self, is_quiet: bool, env: &mut ReplicationEnv<'_>) {
        let is_down = self.link().is_some_and(|link| matches!(link.state, LinkState::Down));
        if !is_down || self.former_link.is_some() || env.snapshots.is_loading() {
            return;
        }
        let Some(ReplicaOf { host, port }) = env.config.replicaof.clone() else { return };

        let level = if is_quiet { log::Level::Debug } else { log::Level::Info };
        log::log!(level, "Connecting to MASTER {}:{port}", String::from_utf8_lossy(&host));

        let source = env.config.bind_source_addr.clone();
        let tls = env.tls.cloned();
        let destination = Destination { host, port, source, tls };
        let connecting = env.connector.connect(destination, Some(PollSource::PrimaryLink.token()));
        let timeout = self.link_mut().and_then(|link| link.redial.begin(is_quiet, env));
        let connection = Outgoing::new(connecting.with_delivery_timeout(timeout));

        // A partial sync is only possible if the ID and the offset identify the data.
        let position = (self.data == DataState::Exact)
            .then(|| LogPosition { id: self.history.id.clone(), offset: env.log.end() });
        let handshake = Handshake::new(connection, position, self.hands_over(), is_quiet, env);
        let link = self.link_mut().expect("the link is down");
        link.state = LinkState::Handshake(Box::new(handshake));
        link.heard_ms = env.now.ms();
    }

    /// Call this for each event of [`PollSource::PrimaryLink`].
    pub fn on_handshake_event(&mut self) {
        if let Some(PrimaryLink { state: LinkState::Handshake(handshake), .. }) = self.link_mut() {
            handshake.is_due = true;
        }
    }

    /// Whether the handshake or a full sync is running. Both must be polled in every turn.
    #[inline]
    pub fn is_synchronizing(&self) -> bool {
        self.link()
            .is_some_and(|link| !matches!(link.state, LinkState::Down | LinkState::Up { .. }))
    }

    /// Whether the link can continue without an event.
    #[inline]
    pub(super) fn link_has_work(&self) -> bool {
        self.link().is_some_and(|link| match &link.state {
            LinkState::Handshake(handshake) => handshake.is_due,
            LinkState::FullSync { sync, .. } | LinkState::Loading { sync, .. } => sync.can_load(),
            LinkState::Down | LinkState::Up { .. } => false,
        })
    }

    /// Continues the handshake, if one runs.
    pub fn poll_handshake(&mut self, env: &mut ReplicationEnv<'_>) -> Option<PrimaryConnection> {
        let PrimaryLink { state, heard_ms, redial, .. } = self.link_mut()?;
        let LinkState::Handshake(handshake) = state else { return None };
        let ended = handshake.poll(heard_ms, env).transpose()?;
        let LinkState::Handshake(handshake) = std::mem::take(state) else { unreachable!() };

        let answer = match ended {
            Ok(answer) => answer,
            Err(failure) => {
                log::log!(handshake.level(log::Level::Warn), "{}", failure.message);
                redial.is_urgent = failure.is_transient;
                if !failure.is_refusal && handshake.has_sent_psync() {
                    redial.note_interruption();
                }
                if failure.is_refusal && self.hands_over() {
                    self.abort_failover("Failover target rejected psync request", env);
                }
                return None;
            }
        };

        if let PsyncReply::FullSync(offer) = &answer
            && self.refuses_offer(offer, env)
        {
            return None;
        }
        let (connection, input) = handshake.into_parts();
        Some(PrimaryConnection { connection, input, answer })
    }

    /// Call this once the server has turned the [`PrimaryConnection`] into `client`.
    pub fn on_primary_connected(
        &mut self,
        client: ClientId,
        answer: PsyncReply,
        env: &mut ReplicationEnv<'_>,
    ) {
        match answer {
            PsyncReply::Continue(id) => self.continue_commands(client, id, env),
            PsyncReply::FullSync(position) => {
                let link = self.link_mut().expect("only a replica has a primary");
                link.state =
                    LinkState::FullSync { client, sync: Box::new(FullSync::new(position)) };
                env.actions.push(ReplicationAction::ServePrimary);
            }
        }
        if self.hands_over() {
            self.end_failover(env);
        }
    }

    /// Completes a partial sync. `id` is the primary's replication ID, if `+CONTINUE` carried one.
    fn continue_commands(
        &mut self,
        client: ClientId,
        id: Option<ReplicationId>,
        env: &mut ReplicationEnv<'_>,
    ) {
        log::info!("Successful partial resynchronization with master.");
        if let Some(id) = id.filter(|id| *id != self.history.id) {
            log::info!("Master replication ID changed to {id}");
            let previous = std::mem::replace(&mut self.history.id, id);
            self.history.previous = Some((previous, env.log.end()));
            // This node's own replicas learn the new ID when they reconnect.
            self.close_sessions(env, |_| true);
        }

        log::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
        self.note_exact_copy(env);
        self.begin_commands(client, env);
    }

    /// Notes that the data is a copy of the primary's data at the end of the log.
    pub(super) fn note_exact_copy(&mut self, env: &mut ReplicationEnv<'_>) {
        self.data = DataState::Exact;
        if !env.log.has_backlog() {
            env.keep_backlog(true);
        }
        env.actions.push(ReplicationAction::ResumeAof);
    }

    /// Puts the link in the state `Up`, after a partial or a full sync.
    pub(super) fn begin_commands(&mut self, client: ClientId, env: &mut ReplicationEnv<'_>) {
        let link = self.link_mut().expect("only a replica has a primary");
        link.note_synced();
        link.state = LinkState::Up { client, stream: Box::default() };
        link.down_since_ms = None;
        link.heard_ms = env.now.ms();
        env.actions.push(ReplicationAction::ServePrimary);
        // Clients of the primary may wait for changes that this replica already has.
        self.acknowledge(AckReason::Asked, env);
    }

    pub fn on_primary_input(&mut self, now_ms: u64) {
        if let Some(link) = self.link_mut() {
            link.heard_ms = now_ms;
        }
    }

    /// Call this when reading from the primary has failed. `error` is `None` at the end of the
    /// input.
    pub fn on_read_error(
        &mut self,
        error: Option<std::io::ErrorKind>,
        env: &mut ReplicationEnv<'_>,
    ) {
        if self.lacks_primary() {
            let reason = error.map_or("connection lost".into(), |kind| kind.to_string());
            log::warn!("I/O error trying to sync with MASTER: {reason}");
        } else {
            log::info!("Connection with master lost.");
        }
        self.reconnect(env);
    }

    /// Call this when CLIENT KILL, a limit or a failed write has closed a client of a primary.
    pub fn on_primary_closed(&mut self, client: ClientId, env: &mut ReplicationEnv<'_>) {
        let Some(link) = self.link_mut().filter(|link| link.client() == Some(client)) else {
            return;
        };
        match std::mem::take(&mut link.state) {
            LinkState::FullSync { sync, .. } if sync.has_arrived() => {
                link.state = LinkState::Loading { sync, is_from_former_primary: false };
            }
            state => {
                link.state = state;
                self.reconnect(env);
            }
        }
    }

    /// Closes the link. The cron reconnects later.
    pub fn disconnect(&mut self, env: &mut ReplicationEnv<'_>) {
        let Some(link) = self.link_mut() else { return };
        if link.is_up() {
            log::info!("Caching the disconnected master state.");
        }
        let state = link.take_state(env.now.ms());
        if matches!(state, LinkState::FullSync { .. }) {
            link.redial.note_interruption();
        }
        self.close_link(state, env);
    }

    /// Closes the link, and reconnects immediately unless a failure or a refusal delays that.
    pub fn reconnect(&mut self, env: &mut ReplicationEnv<'_>) {
        self.disconnect(env);
        let may_retry = self.link().is_some_and(|link| {
            link.refused.is_none() && !link.is_delayed(env.config, env.now.ms())
        });
        if may_retry && let Some(ReplicaOf { host, port }) = &env.config.replicaof {
            log::info!("Reconnecting to MASTER {}:{port}", String::from_utf8_lossy(host));
            self.connect(env);
        }
    }

    /// Closes the connection of a state that was taken from the link, and cancels its full sync.
    pub(super) fn close_link(&mut self, state: LinkState, env: &mut ReplicationEnv<'_>) {
        if let LinkState::FullSync { client, .. } | LinkState::Up { client, .. } = state {
            env.actions.push(ReplicationAction::Close(client));
        }
        if let LinkState::FullSync { sync, .. } | LinkState::Loading { sync, .. } = state {
            self.cancel_full_sync(*sync, env);
        }
    }

    /// Notes that a command or a snapshot from the primary is unusable. Attempts back off
    /// exponentially: 0, 2, 4, 8 seconds and so on.
    pub(super) fn note_failure(&mut self, reason: &str, is_unsupported: bool, now_ms: u64) {
        let Some(link) = self.link_mut() else { return };

        let last = link.failure.take().filter(|last| now_ms < last.at_ms + FAILURE_FORGOTTEN_MS);
        let delay_s = last.map_or(0, |last| (2 * last.delay_s).clamp(2, RETRY_DELAY_S_MAX));
        let delay_s = delay_s.max(if is_unsupported { UNSUPPORTED_DELAY_S_MIN } else { 0 });

        // Parsers of INFO split a value that contains `=`.
        let printable = |c: char| if c.is_control() || c == '=' { '?' } else { c };
        let reason = reason.chars().take(FAILURE_CHARS_MAX).map(printable).collect();
        link.failure = Some(SyncFailure {
            reason,
            at_ms: now_ms,
            is_resolved: false,
            delay_s,
            is_unsupported,
        });
        log::warn!(
            "This replica lacks data of its primary. It asks for all data in {delay_s} seconds."
        );
    }

    /// Reconnects, times out a silent link, and sends the primary a heartbeat. Runs once per
    /// second. `is_reading` is false while the primary's commands are waiting for the disk.
    pub fn link_cron(&mut self, is_reading: bool, env: &mut ReplicationEnv<'_>) {
        let Some(link) = self.link() else { return };
        let silent_ms = env.now.ms().saturating_sub(link.heard_ms);
        let is_late = silent_ms > u64::from(env.config.repl_timeout) * 1000;

        let timeout_message = match &link.state {
            // The primary has lost its data, and an administrator must decide what happens.
            LinkState::Down if link.refused.is_some() && silent_ms < REFUSED_RETRY_MS => return,
            LinkState::Down if link.is_delayed(env.config, env.now.ms()) => return,
            LinkState::Down => return self.connect(env),
            LinkState::Handshake(_) if is_late => "Timeout connecting to the MASTER...",
            LinkState::FullSync { sync, .. } if sync.has_arrived() => {
                // An empty line shows the primary that this replica is alive while it loads.
                env.actions.push(ReplicationAction::SendToPrimary(b"\n".into()));
                return;
            }
            LinkState::FullSync { .. } if is_late => {
                "Timeout receiving bulk data from MASTER... If the problem persists try to set the \
                 'repl-timeout' parameter in redis.conf to a larger value."
            }
            // A replica that does not read cannot know whether the primary is silent.
            LinkState::Up { .. } if is_late && is_reading => {
                "MASTER timeout: no data nor PING received..."
            }
            LinkState::Up { .. } => return self.acknowledge(AckReason::Heartbeat, env),
            LinkState::Handshake(_) | LinkState::FullSync { .. } | LinkState::Loading { .. } => {
                return;
            }
        };

        log::warn!("{timeout_message}");
        self.reconnect(env);
    }
}
