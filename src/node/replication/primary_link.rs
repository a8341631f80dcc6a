//! The link of a replica to its primary: its states, its timeouts, and when it connects again.

use base::io::net::{Destination, Established, Source};
use base::resp::Outgoing;
use cluster::ShardId;
use storage::log::{Position, ReplicationId};

use super::command_stream::{AckReason, CommandStream};
use super::full_sync::FullSync;
use super::handshake::{Answer, Handshake};
use super::redial::Redial;
use super::{Action, DataState, Env, Replication, Role};
use crate::clients::ClientId;
use crate::config::{Config, ReplicaOf};

/// The time between two attempts to synchronize with a primary that has lost its data.
const REFUSED_MS: u64 = 10_000;
/// The longest delay of a full sync after repeated failures.
const RETRY_DELAY_S_MAX: u64 = 300;
/// The shortest delay after a snapshot with an unsupported key. The next snapshot has the key, too,
/// unless somebody has removed it.
const UNSUPPORTED_DELAY_S_MIN: u64 = 10;
/// A failure counts as the first one after this time without a failure.
const FAILURE_FORGOTTEN_MS: u64 = 15 * 60 * 1000;
const FAILURE_CHARS_MAX: usize = 256;

/// After the handshake, the connection is a `client` of the server, with the flag `PRIMARY`.
#[derive(Default)]
pub(super) enum State {
    #[default]
    Down,
    /// Connects, sends the options and the position of this replica, and waits for the answer.
    Handshake(Box<Handshake>),
    /// Receives a snapshot and loads it.
    FullSync { client: ClientId, sync: Box<FullSync> },
    /// Loads a snapshot that has arrived before the connection ended. The link connects again only
    /// after the load, because the snapshot decides from where this replica continues.
    Loading { sync: Box<FullSync>, is_from_former_primary: bool },
    /// Runs the commands of the primary.
    Up { client: ClientId, stream: Box<CommandStream> },
}

/// The address of the primary is `config.replicaof`.
#[derive(Default)]
pub(super) struct PrimaryLink {
    pub(super) state: State,
    /// When the primary last sent something, or when the link began to connect.
    pub(super) heard_ms: u64,
    /// The time of the last packet before the link was lost. `None` if it is up or was never up.
    pub(super) down_since_ms: Option<u64>,
    /// The database that the commands of the primary have selected.
    pub(super) db: usize,
    /// Whether this replica has had the data of this primary.
    pub(super) has_synced: bool,
    /// The shard that this replica has left, while it still has the data and the offset from there.
    pub(super) former_shard: Option<ShardId>,
    /// The new history of a primary that has lost its data (`keep_data.rs`).
    pub(super) refused: Option<ReplicationId>,
    pub(super) failure: Option<Failure>,
    pub(super) redial: Redial,
}

/// The last command or snapshot of the primary that this replica could not use. The cause may last,
/// for example if the primary has a newer version. So repeated failures delay the next attempt.
pub(super) struct Failure {
    /// The reason, as a value for INFO.
    pub(super) words: String,
    pub(super) at_ms: u64,
    /// Whether the replica has synchronized since the failure.
    pub(super) is_mended: bool,
    pub(super) delay_s: u64,
    /// Whether `skip-unsupported-keys` removes the cause.
    pub(super) is_unsupported: bool,
}

/// A connection whose handshake is complete. The server makes it a client, and then calls
/// [`Replication::on_primary_connected`].
pub struct Connected {
    pub connection: Established,
    /// The bytes that have arrived after the answer.
    pub input: Vec<u8>,
    pub answer: Answer,
}

impl PrimaryLink {
    pub(super) fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    /// The full sync with the current primary.
    pub(super) fn full_sync(&self) -> Option<&FullSync> {
        match &self.state {
            State::FullSync { sync, .. }
            | State::Loading { sync, is_from_former_primary: false } => Some(sync),
            _ => None,
        }
    }

    fn client(&self) -> Option<ClientId> {
        match self.state {
            State::FullSync { client, .. } | State::Up { client, .. } => Some(client),
            State::Down | State::Handshake(_) | State::Loading { .. } => None,
        }
    }

    /// Makes the link `Down`, and returns its state for [`Replication::close_link`].
    pub(super) fn take_state(&mut self, now_ms: u64) -> State {
        if self.is_up() {
            self.down_since_ms = Some(self.heard_ms.min(now_ms));
        }
        std::mem::take(&mut self.state)
    }

    pub(super) fn note_synced(&mut self) {
        (self.has_synced, self.former_shard, self.refused) = (true, None, None);
        self.redial.interruptions = 0;
        self.failure.iter_mut().for_each(|failure| failure.is_mended = true);
    }

    /// Whether the last failure still delays the next attempt.
    fn is_delayed(&self, config: &Config, now_ms: u64) -> bool {
        let delays = |it: &Failure| (it.at_ms..it.at_ms + 1000 * it.delay_s).contains(&now_ms);
        let is_over =
            |it: &Failure| it.is_mended || it.is_unsupported && config.skip_unsupported_keys;
        self.failure.as_ref().is_some_and(|failure| !is_over(failure) && delays(failure))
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

    /// The client that stands for the primary, after the handshake.
    pub fn primary_client(&self) -> Option<ClientId> {
        self.link()?.client()
    }

    /// Whether this node is a replica whose link is not up.
    #[inline]
    pub fn lacks_primary(&self) -> bool {
        self.link().is_some_and(|link| !link.is_up())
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

    /// Starts to connect if the link is down. A node that loads its own files does not know its
    /// position yet, so call this again after the load.
    pub fn connect(&mut self, env: &mut Env<'_>) {
        self.dial(false, env);
    }

    /// Like [`Replication::connect`]. Only a verbose server log shows an attempt that `is_quiet`.
    pub(super) fn dial(&mut self, is_quiet: bool, env: &mut Env<'_>) {
        let is_down = self.link().is_some_and(|link| matches!(link.state, State::Down));
        if !is_down || self.former_link.is_some() || env.snapshots.is_loading() {
            return;
        }
        let Some(ReplicaOf { host, port }) = env.config.replicaof.clone() else { return };
        let level = if is_quiet { log::Level::Debug } else { log::Level::Info };
        log::log!(level, "Connecting to MASTER {}:{port}", String::from_utf8_lossy(&host));
        let (source, tls) = (env.config.bind_source_addr.clone(), env.tls.cloned());
        let destination = Destination { host, port, source, tls };
        let connecting = env.connector.connect(destination, Some(Source::PrimaryLink.token()));
        let timeout = self.link_mut().and_then(|link| link.redial.begin(is_quiet, env));
        let connection = Outgoing::new(connecting.with_delivery_timeout(timeout));
        // Only data that the ID and the offset identify may continue. All other data needs a full
        // sync.
        let position = (self.data == DataState::Exact)
            .then(|| Position { id: self.history.id.clone(), offset: env.log.end() });
        let handshake = Handshake::new(connection, position, self.hands_over(), is_quiet, env);
        let link = self.link_mut().expect("the link is down");
        (link.state, link.heard_ms) = (State::Handshake(Box::new(handshake)), env.now.ms());
    }

    /// Call this for each event of [`Source::PrimaryLink`].
    pub fn on_handshake_event(&mut self) {
        if let Some(PrimaryLink { state: State::Handshake(handshake), .. }) = self.link_mut() {
            handshake.is_due = true;
        }
    }

    /// Whether the handshake or a full sync runs. They need a poll in each turn.
    #[inline]
    pub fn is_synchronizing(&self) -> bool {
        self.link().is_some_and(|link| !matches!(link.state, State::Down | State::Up { .. }))
    }

    /// Whether the link can continue without an event.
    #[inline]
    pub(super) fn link_has_work(&self) -> bool {
        self.link().is_some_and(|link| match &link.state {
            State::Handshake(handshake) => handshake.is_due,
            State::FullSync { sync, .. } | State::Loading { sync, .. } => sync.can_load(),
            State::Down | State::Up { .. } => false,
        })
    }

    /// Continues the handshake, if one runs.
    pub fn poll_handshake(&mut self, env: &mut Env<'_>) -> Option<Connected> {
        let PrimaryLink { state, heard_ms, redial, .. } = self.link_mut()?;
        let State::Handshake(handshake) = state else { return None };
        let ended = handshake.poll(heard_ms, env).transpose()?;
        let State::Handshake(handshake) = std::mem::take(state) else { unreachable!() };
        let answer = match ended {
            Ok(answer) => answer,
            Err(failure) => {
                log::log!(handshake.level(log::Level::Warn), "{}", failure.words);
                redial.is_urgent = failure.is_passing;
                if !failure.is_refusal && handshake.has_sent_psync() {
                    redial.note_interruption();
                }
                if failure.is_refusal && self.hands_over() {
                    self.abort_failover("Failover target rejected psync request", env);
                }
                return None;
            }
        };
        if let Answer::FullSync(offer) = &answer
            && self.refuses_offer(offer, env)
        {
            return None;
        }
        let (connection, input) = handshake.into_parts();
        Some(Connected { connection, input, answer })
    }

    /// `client` has the connection of [`Connected`] now.
    pub fn on_primary_connected(&mut self, client: ClientId, answer: Answer, env: &mut Env<'_>) {
        match answer {
            Answer::Continue(id) => self.continue_commands(client, id, env),
            Answer::FullSync(position) => {
                let link = self.link_mut().expect("only a replica has a primary");
                link.state = State::FullSync { client, sync: Box::new(FullSync::new(position)) };
                env.actions.push(Action::ServePrimary);
            }
        }
        if self.hands_over() {
            self.end_failover(env);
        }
    }

    fn continue_commands(
        &mut self,
        client: ClientId,
        id: Option<ReplicationId>,
        env: &mut Env<'_>,
    ) {
        log::info!("Successful partial resynchronization with master.");
        if let Some(id) = id.filter(|id| *id != self.history.id) {
            log::info!("Master replication ID changed to {id}");
            let previous = std::mem::replace(&mut self.history.id, id);
            self.history.previous = Some((previous, env.log.end()));
            // The replicas of this node learn the new ID when they connect again.
            self.close_sessions(env, |_| true);
        }
        log::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
        self.note_exact_copy(env);
        self.begin_commands(client, env);
    }

    /// Notes that the data is a copy of the primary's data at the end of the log.
    pub(super) fn note_exact_copy(&mut self, env: &mut Env<'_>) {
        self.data = DataState::Exact;
        if !env.log.has_backlog() {
            env.keep_backlog(true);
        }
        env.actions.push(Action::ResumeAof);
    }

    pub(super) fn begin_commands(&mut self, client: ClientId, env: &mut Env<'_>) {
        let link = self.link_mut().expect("only a replica has a primary");
        link.note_synced();
        link.state = State::Up { client, stream: Box::default() };
        (link.down_since_ms, link.heard_ms) = (None, env.now.ms());
        env.actions.push(Action::ServePrimary);
        // Clients of the primary may wait for changes that this replica already has.
        self.acknowledge(AckReason::Asked, env);
    }

    pub fn on_primary_input(&mut self, now_ms: u64) {
        self.link_mut().into_iter().for_each(|link| link.heard_ms = now_ms);
    }

    /// Call this when reading from the primary has failed. `error` is `None` at the end of the
    /// input.
    pub fn on_read_error(&mut self, error: Option<std::io::ErrorKind>, env: &mut Env<'_>) {
        if self.lacks_primary() {
            let words = error.map_or("connection lost".into(), |kind| kind.to_string());
            log::warn!("I/O error trying to sync with MASTER: {words}");
        } else {
            log::info!("Connection with master lost.");
        }
        self.reconnect(env);
    }

    /// Call this when CLIENT KILL, a limit or a failed write has closed a client of a primary.
    pub fn on_primary_closed(&mut self, client: ClientId, env: &mut Env<'_>) {
        let Some(link) = self.link_mut().filter(|link| link.client() == Some(client)) else {
            return;
        };
        match std::mem::take(&mut link.state) {
            State::FullSync { sync, .. } if sync.has_arrived() => {
                link.state = State::Loading { sync, is_from_former_primary: false };
            }
            state => {
                link.state = state;
                self.reconnect(env);
            }
        }
    }

    /// Closes the link. The cron connects again.
    pub fn disconnect(&mut self, env: &mut Env<'_>) {
        let Some(link) = self.link_mut() else { return };
        if link.is_up() {
            log::info!("Caching the disconnected master state.");
        }
        let state = link.take_state(env.now.ms());
        if matches!(state, State::FullSync { .. }) {
            link.redial.note_interruption();
        }
        self.close_link(state, env);
    }

    /// Closes the link, and connects again at once unless a failure or a refusal delays that.
    pub fn reconnect(&mut self, env: &mut Env<'_>) {
        self.disconnect(env);
        if self.link().is_some_and(|link| {
            link.refused.is_none() && !link.is_delayed(env.config, env.now.ms())
        }) && let Some(ReplicaOf { host, port }) = &env.config.replicaof
        {
            log::info!("Reconnecting to MASTER {}:{port}", String::from_utf8_lossy(host));
            self.connect(env);
        }
    }

    /// Closes the connection of a state that was taken from the link, and cancels its full sync.
    pub(super) fn close_link(&mut self, state: State, env: &mut Env<'_>) {
        if let State::FullSync { client, .. } | State::Up { client, .. } = state {
            env.actions.push(Action::Close(client));
        }
        if let State::FullSync { sync, .. } | State::Loading { sync, .. } = state {
            self.cancel_full_sync(*sync, env);
        }
    }

    /// Notes that a command or a snapshot of the primary is unusable. The next attempt begins after
    /// 0, 2, 4, 8 and more seconds.
    pub(super) fn note_failure(&mut self, words: &str, is_unsupported: bool, now_ms: u64) {
        let Some(link) = self.link_mut() else { return };
        let last = link.failure.take().filter(|last| now_ms < last.at_ms + FAILURE_FORGOTTEN_MS);
        let delay_s = last.map_or(0, |last| (2 * last.delay_s).clamp(2, RETRY_DELAY_S_MAX));
        let delay_s = delay_s.max(if is_unsupported { UNSUPPORTED_DELAY_S_MIN } else { 0 });
        // Parsers of INFO split a value that contains `=`.
        let printable = |c: char| if c.is_control() || c == '=' { '?' } else { c };
        let words = words.chars().take(FAILURE_CHARS_MAX).map(printable).collect();
        link.failure =
            Some(Failure { words, at_ms: now_ms, is_mended: false, delay_s, is_unsupported });
        log::warn!(
            "This replica lacks data of its primary. It asks for all data in {delay_s} seconds."
        );
    }

    /// Connects again, ends a silent link, and shows the primary that this node is alive. Runs once
    /// per second. `is_reading` is false while the commands of the primary wait for the disk.
    pub fn link_cron(&mut self, is_reading: bool, env: &mut Env<'_>) {
        let Some(link) = self.link() else { return };
        let silent_ms = env.now.ms().saturating_sub(link.heard_ms);
        let is_late = silent_ms > u64::from(env.config.repl_timeout) * 1000;
        let timeout = match &link.state {
            // The primary has lost its data, and an administrator must decide what happens.
            State::Down if link.refused.is_some() && silent_ms < REFUSED_MS => return,
            State::Down if link.is_delayed(env.config, env.now.ms()) => return,
            State::Down => return self.connect(env),
            State::Handshake(_) if is_late => "Timeout connecting to the MASTER...",
            State::FullSync { sync, .. } if sync.has_arrived() => {
                return env.actions.push(Action::SendToPrimary(b"\n".into()));
            }
            State::FullSync { .. } if is_late => {
                "Timeout receiving bulk data from MASTER... If the problem persists try to set the \
                 'repl-timeout' parameter in redis.conf to a larger value."
            }
            // A replica that does not read cannot know whether the primary is silent.
            State::Up { .. } if is_late && is_reading => {
                "MASTER timeout: no data nor PING received..."
            }
            State::Up { .. } => return self.acknowledge(AckReason::Heartbeat, env),
            State::Handshake(_) | State::FullSync { .. } | State::Loading { .. } => return,
        };
        log::warn!("{timeout}");
        self.reconnect(env);
    }
}
