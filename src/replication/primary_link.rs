//! The link of a replica to its primary: changes of the role, connecting, the handshake, and
//! timeouts. `transfer` receives snapshots, and `applying` runs the commands of the primary. The
//! connection is stored like the connection of a client. Its client has the flag `PRIMARY`.

use super::DataState;
use super::apply::Stream;
use super::full_sync::Transfer;
use super::handshake::{Event, Introduction, Link};
use super::link_state::LinkState;
use crate::base::limits::READ_BYTES_PER_TURN;
use crate::clients::ClientId;
use crate::clients::client::{Blocked, ClientFlags};
use crate::config::{ReplicaOf, strerror};
use crate::dispatch::blocked::{self, End};
use crate::io::net::{Connecting, Destination, Established, ReadOutcome, Source};
use crate::log::Position;
use crate::resp::Error;
use crate::server::Node;

/// The time between two attempts to synchronize with a primary that has lost its data.
const REFUSED_MS: u64 = 10_000;

/// The I/O state of the link.
pub struct UpstreamLink {
    connecting: Option<Connecting>,
    /// The client that represents the primary, while there is a connection.
    client: Option<ClientId>,
    pub(crate) stage: Stage,
}

/// The phase of the link.
pub(crate) enum Stage {
    /// There is no connection.
    Idle,
    Handshake(Box<Link>),
    Transfer(Box<Transfer>),
    Stream(Box<Stream>),
}

/// The result of serving the link once.
pub(crate) enum Turn {
    /// The link waits for input.
    Waits,
    /// The link can continue at once, without new input.
    Continues,
    /// The link is unusable. The node connects again, at once or with the next cron run.
    Lost {
        /// Whether to connect at once.
        retries: bool,
    },
    /// The connection was closed while the link was served, and the node connects again.
    Replaced,
}

impl Node {
    /// Makes this node a replica of `primary`, or a primary itself.
    pub(crate) fn follow(&mut self, primary: Option<ReplicaOf>) {
        let was_replica = self.core.is_replica();
        if was_replica || primary.is_some() {
            self.core.note_primary(primary);
            self.role_changed(was_replica);
        }
    }

    /// Adapts the connections, the history and the settings to a new role or primary. Runs after
    /// [`crate::core::Core::note_primary`].
    pub(crate) fn role_changed(&mut self, was_replica: bool) {
        let follows = self.core.is_replica();
        // A load that has replaced the old data must end, or this node would have no data.
        match self.has_begun_complete_load() {
            true if follows => self.disconnect(),
            true => self.finish_load_now(),
            false => self.drop_link(),
        }
        if follows && !was_replica {
            self.refuse_unconfirmed();
        }
        if follows {
            self.end_all_waits();
        } else {
            // The replicas learn the new ID when they connect again.
            self.close_replicas();
        }
        self.core.copy_primary(follows);
        self.core.settle_expiry();
        self.core.settle_gates();
        self.process.iter().for_each(|process| process.on_role_change(&self.core.config, follows));
        if !follows {
            return self.become_primary();
        }
        if !was_replica {
            log::info!(
                "Before turning into a replica, using my own master parameters to synthesize a \
                 cached master: I may be able to synchronize with the new master with just a \
                 partial transfer."
            );
            let core = &mut self.core;
            core.replication.data = DataState::Exact;
            // `rejoin` restores the previous replication ID. Skip it if this node has had replicas:
            // the new primary may be one of them, and would know only the current ID. Also skip it
            // outside a cluster, where the database selected by the earlier log is unknown.
            if core.cluster.is_some() && !core.replication.has_had_replica {
                core.replication.history.rejoin(core.log.end());
            }
        }
        // A starting node knows its data only after the load. Then `loaded` connects.
        if !self.core.snapshots.is_loading_rdb_file() && !self.core.aof.is_loading() {
            self.connect_upstream();
        }
    }

    pub(crate) fn close_replicas(&mut self) {
        self.replicate(|replication, env| replication.close_sessions(env, |_| true));
    }

    fn become_primary(&mut self) {
        self.upstream = None;
        // The time of `repl-backlog-ttl` begins now. The old primary may become a replica of this
        // node, and then needs the backlog.
        self.core.replication.backlog.used_ms = self.core.now.ms();
        self.core.replication.has_had_replica = false;
        let offset = self.core.log.end();
        let history = &mut self.core.replication.history;
        match std::mem::replace(&mut self.core.replication.data, DataState::Exact) {
            DataState::Unrelated | DataState::Exact | DataState::Removed => history.fork(offset),
            DataState::Diverged => {
                history.restart();
                // The append-only file lacks the effects of a transaction that has failed halfway.
                if self.core.aof.is_writing() {
                    self.core.aof.schedule_rewrite();
                }
            }
        }
        if let Some((old, end)) = &history.previous {
            log::info!(
                "Setting secondary replication ID to {old}, valid up to offset: {}. New \
                 replication ID is {}",
                end + 1,
                history.id
            );
        }
        self.resume_aof();
    }

    /// Switches the append-only file on again after a full sync has ended it.
    pub(crate) fn resume_aof(&mut self) {
        if self.core.config.appendonly && !self.with_aof(crate::aof::Aof::apply_appendonly) {
            log::warn!("Failed enabling the AOF after successful master synchronization!");
        }
    }

    /// Ends all waits of clients, because this node becomes a replica.
    fn end_all_waits(&mut self) {
        let waiting = self.core.clients.in_order(None);
        let waiting: Vec<_> = waiting
            .filter(|client| matches!(client.blocked, Some(Blocked::Waits(_))))
            .map(|client| client.id)
            .collect();
        let error = Error::Custom(
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> \
             replica?)"
                .into(),
        );
        for id in waiting {
            blocked::unblock(&mut self.core, self.table, id, End::Failed(&error));
            if let Some(client) = self.core.clients.by_id_mut(id) {
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            }
        }
    }

    /// Connects to the primary in the configuration. Runs at the start.
    pub(crate) fn follow_configured(&mut self) {
        if self.core.config.replicaof.is_some() && self.link_state() == LinkState::Down {
            self.connect_upstream();
        }
    }

    /// Starts to connect to the primary. Does nothing while a snapshot is loaded, because the
    /// snapshot decides from where this replica continues.
    fn connect_upstream(&mut self) {
        if self.is_loading_transfer() {
            return;
        }
        let Some(ReplicaOf { host, port }) = self.core.config.replicaof.clone() else { return };
        log::info!("Connecting to MASTER {}:{port}", String::from_utf8_lossy(&host));
        let link = self.upstream.get_or_insert_with(|| {
            Box::new(UpstreamLink { connecting: None, client: None, stage: Stage::Idle })
        });
        let now_ms = self.core.now.ms();
        if let Some(upstream) = &mut self.core.replication.upstream {
            upstream.link = LinkState::Connecting;
            upstream.heard_ms = now_ms;
        }
        let source = self.core.config.bind_source_addr.clone();
        let tls = self.core.certificates.for_primary().cloned();
        let destination = Destination { host, port, source, tls };
        link.connecting =
            Some(self.core.connector.connect(destination, Some(Source::PrimaryLink.token())));
        self.poll_connecting();
    }

    /// Handles the results of other threads. Runs once per turn on a replica.
    pub(crate) fn look_after_upstream(&mut self) {
        if self.is_loading_transfer() && self.upstream_token().is_none() {
            return self.load_without_link();
        }
        let Some(link) = &mut self.upstream else { return };
        if let Stage::Transfer(transfer) = &mut link.stage
            && transfer.is_woken()
        {
            return self.resume_upstream();
        }
        self.poll_connecting();
    }

    fn poll_connecting(&mut self) {
        let Some(link) = &mut self.upstream else { return };
        let Some(mut connecting) = link.connecting.take() else { return };
        match connecting.poll() {
            Ok(None) => link.connecting = Some(connecting),
            Ok(Some(established)) => self.begin_handshake(established),
            Err(error) if connecting.peer().is_none() => self.fail_to_connect(&strerror(&error)),
            Err(error) => {
                log::warn!("Error condition on socket for SYNC: {}", strerror(&error));
                self.set_link_state(LinkState::Down);
            }
        }
    }

    fn fail_to_connect(&mut self, words: &str) {
        log::warn!("Unable to connect to MASTER: {words}");
        if let Some(upstream) = &mut self.core.replication.upstream {
            upstream.link = LinkState::Down;
        }
    }

    fn begin_handshake(&mut self, established: Established) {
        let Some(token) = self.add_connection(established) else {
            return self.fail_to_connect("the socket cannot be polled");
        };
        let introduction = self.introduction();
        let Some(client) = self.core.clients.get_mut(token) else { return };
        client.flags |= ClientFlags::PRIMARY
            | ClientFlags::AUTHENTICATED
            | ClientFlags::ALL_RIGHTS
            | ClientFlags::REPLY_OFF;
        client.update_mute();
        client.blocked = Some(Blocked::Upstream);
        let id = client.id;
        let mut link = Box::new(Link::new(introduction));
        let hello = link.take_output();
        if let Some(upstream) = &mut self.upstream {
            upstream.client = Some(id);
            upstream.stage = Stage::Handshake(link);
        }
        log::info!("MASTER <-> REPLICA sync started");
        self.tell_primary(&hello);
    }

    fn introduction(&self) -> Introduction {
        let (config, core) = (&self.core.config, &self.core);
        let login = config.masterauth.clone().map(|password| (config.masteruser.clone(), password));
        let position = (core.replication.data == DataState::Exact).then(|| {
            let id = core.replication.history.id.clone();
            Position { id, offset: core.log.end() }
        });
        Introduction {
            login,
            port: match config.replica_announce_port {
                0 if config.tls_replication && core.cluster_ports.tls != 0 => {
                    core.cluster_ports.tls
                }
                0 => core.cluster_ports.client,
                port => port,
            },
            address: config.replica_announce_ip.clone(),
            node: core.cluster.as_ref().map(|cluster| cluster.me().id.to_string()),
            position,
            takes_over: core.replication.upstream.as_ref().is_some_and(|it| it.hands_over),
        }
    }

    /// The token of the connection to the primary.
    pub(crate) fn upstream_token(&self) -> Option<usize> {
        self.core.clients.token_of(self.upstream.as_ref()?.client?)
    }

    /// Sends bytes to the primary.
    pub(crate) fn tell_primary(&mut self, bytes: &[u8]) {
        let Some(token) = self.upstream_token() else { return };
        // Replies to commands of the primary are muted. These bytes go directly to the output, so
        // they are sent.
        if let Some(client) = self.core.clients.get_mut(token) {
            client.reply.output.append(bytes);
        }
        self.core.clients.list_for_writing(token);
    }

    /// Continues the current phase of the link.
    pub(crate) fn serve_upstream(&mut self, token: usize) {
        let Some(link) = &mut self.upstream else { return self.close(token) };
        let stage = std::mem::replace(&mut link.stage, Stage::Idle);
        let (stage, turn) = match stage {
            Stage::Idle => (Stage::Idle, Turn::Lost { retries: false }),
            Stage::Handshake(link) => self.shake_hands(token, link),
            Stage::Transfer(transfer) => self.transfer_on(token, transfer),
            Stage::Stream(stream) => self.stream_on(token, stream),
        };
        if let Some(link) = &mut self.upstream
            && !matches!(turn, Turn::Replaced)
        {
            link.stage = stage;
        }
        match turn {
            Turn::Waits | Turn::Replaced => {}
            Turn::Continues => self.enqueue(token),
            Turn::Lost { retries } => self.lose_link(retries),
        }
    }

    /// Reads once from the primary. Returns false if the connection has ended.
    pub(crate) fn receive_upstream(&mut self, token: usize) -> bool {
        let Some(connection) = self.connections.get_mut(token) else { return false };
        if !connection.socket.is_readable() {
            return true;
        }
        if connection.query.capacity() < READ_BYTES_PER_TURN {
            connection.query.reserve(READ_BYTES_PER_TURN - connection.query.input().len());
        }
        let error = match connection.receive() {
            ReadOutcome::Bytes(bytes) => {
                let now_ms = self.core.now.ms();
                self.core.stats.net_input_bytes += bytes as u64;
                self.core.stats.net_repl_input_bytes += bytes as u64;
                if let Some(client) = self.core.clients.get_mut(token) {
                    client.active_ms = now_ms;
                }
                if let Some(upstream) = &mut self.core.replication.upstream {
                    upstream.heard_ms = now_ms;
                }
                return true;
            }
            ReadOutcome::Nothing => return true,
            ReadOutcome::Closed(error) => error,
        };
        let words = error.map_or("connection lost".to_owned(), |kind| kind.to_string());
        match self.link_state() {
            LinkState::Connecting => log::warn!("Error condition on socket for SYNC: {words}"),
            LinkState::Up => log::info!("Connection with master lost."),
            _ => log::warn!("I/O error trying to sync with MASTER: {words}"),
        }
        false
    }

    pub(crate) fn link_state(&self) -> LinkState {
        let upstream = self.core.replication.upstream.as_ref();
        upstream.map_or(LinkState::Down, |upstream| upstream.link)
    }

    pub(crate) fn set_link_state(&mut self, state: LinkState) {
        if let Some(upstream) = &mut self.core.replication.upstream {
            upstream.link = state;
        }
    }

    fn shake_hands(&mut self, token: usize, mut link: Box<Link>) -> (Stage, Turn) {
        if !self.receive_upstream(token) {
            return (Stage::Idle, Turn::Lost { retries: false });
        }
        let Some(connection) = self.connections.get_mut(token) else {
            return (Stage::Idle, Turn::Lost { retries: false });
        };
        let mut input = std::mem::take(&mut connection.query);
        let mut done = 0;
        let (stage, turn) = loop {
            let (bytes, event) = match link.receive(&input.input()[done..]) {
                Ok(received) => received,
                Err(refusal) => {
                    log::warn!("{refusal}");
                    if self.takeover_answered(false) {
                        return (Stage::Idle, Turn::Replaced);
                    }
                    return (Stage::Idle, Turn::Lost { retries: false });
                }
            };
            done += bytes;
            match event {
                Event::Alive => {
                    self.set_link_state(LinkState::Handshake);
                    let output = link.take_output();
                    self.tell_primary(&output);
                }
                Event::Continues(id) => {
                    self.takeover_answered(true);
                    break (self.continue_stream(id), Turn::Continues);
                }
                Event::Restarts(Position { id, offset }) if self.core.note_offer(&id, offset) => {
                    log::warn!(
                        "The primary has restarted without data that this replica has. This \
                         replica keeps its data. If it does not take over, use REPLICAOF NO ONE \
                         or CLUSTER FAILOVER FORCE, or set replica-keep-data to no."
                    );
                    self.core.keep_data(&id, false);
                    return (Stage::Idle, Turn::Lost { retries: false });
                }
                Event::Restarts(position) => {
                    self.takeover_answered(true);
                    self.set_link_state(LinkState::Transfer);
                    let transfer = Transfer::new(link, position);
                    break (Stage::Transfer(Box::new(transfer)), Turn::Continues);
                }
                // The handshake ends before the other events can occur.
                Event::Starved | Event::Snapshot(_) | Event::Data(_) | Event::End => {
                    break (Stage::Handshake(link), self.wait_for_input(token));
                }
            }
        };
        input.consume(done);
        if let Some(connection) = self.connections.get_mut(token) {
            connection.query = input;
        }
        (stage, turn)
    }

    /// Handles the answer to PSYNC FAILOVER. If the other node has refused to take over, this node
    /// becomes a primary again. Returns false if this node has not sent PSYNC FAILOVER.
    fn takeover_answered(&mut self, is_accepted: bool) -> bool {
        let upstream = self.core.replication.upstream.as_mut();
        let hands_over = upstream.is_some_and(|it| std::mem::take(&mut it.hands_over));
        if hands_over && !is_accepted {
            self.abort_failover("Failover target rejected psync request");
        } else if hands_over {
            self.end_failover();
        }
        hands_over
    }

    /// Returns `Continues` if the socket may have more input, otherwise `Waits`.
    pub(crate) fn wait_for_input(&self, token: usize) -> Turn {
        let readable =
            self.connections.get(token).is_some_and(|connection| connection.socket.is_readable());
        if readable { Turn::Continues } else { Turn::Waits }
    }

    /// Closes the link. Connects again at once if `retries` is set or if the link was up.
    pub(crate) fn lose_link(&mut self, retries: bool) {
        let state = self.link_state();
        let was_up = state == LinkState::Up;
        self.drop_link();
        let now_ms = self.core.now.ms();
        let Some(upstream) = &mut self.core.replication.upstream else { return };
        upstream.link = LinkState::Down;
        if was_up {
            // The data is as old as the last packet.
            upstream.down_since_ms = Some(upstream.heard_ms.min(now_ms));
            log::info!("Caching the disconnected master state.");
        }
        let must_wait = upstream.refused.is_some() || upstream.is_delayed(now_ms);
        if (retries || was_up)
            && !must_wait
            && let Some(ReplicaOf { host, port }) = &self.core.config.replicaof
        {
            log::info!("Reconnecting to MASTER {}:{port}", String::from_utf8_lossy(host));
            self.connect_upstream();
        }
    }

    /// Notes that a command or a snapshot of the primary is unusable. Call this before `lose_link`.
    pub(crate) fn note_sync_failure(&mut self, words: &str) {
        let Some(upstream) = &mut self.core.replication.upstream else { return };
        let delay_s = upstream.note_failure(words, self.core.now.ms());
        log::warn!(
            "This replica lacks data of its primary. It asks for all data in {delay_s} seconds."
        );
    }

    /// Closes the connection to the primary, and ends a transfer.
    fn drop_link(&mut self) {
        if let Some(transfer) = self.take_transfer() {
            self.give_up_transfer(*transfer);
        }
        self.disconnect();
    }

    /// Makes the link idle. Returns its full sync, if it has one.
    pub(crate) fn take_transfer(&mut self) -> Option<Box<Transfer>> {
        match std::mem::replace(&mut self.upstream.as_mut()?.stage, Stage::Idle) {
            Stage::Transfer(transfer) => Some(transfer),
            Stage::Idle | Stage::Handshake(_) | Stage::Stream(_) => None,
        }
    }

    /// Closes the connection to the primary.
    pub(crate) fn disconnect(&mut self) {
        let token = self.upstream_token();
        if let Some(link) = &mut self.upstream {
            link.connecting = None;
            link.client = None;
        }
        if let Some(token) = token {
            self.close(token);
        }
    }

    /// Call this when CLIENT KILL, a limit or a failed write has closed the link to the primary.
    #[cold]
    pub(crate) fn link_was_closed(&mut self) {
        let link = self.upstream.as_mut();
        // A complete snapshot needs no link (`load_without_link`).
        if link.is_some_and(|link| link.client.take().is_some()) && !self.is_loading_transfer() {
            // A primary that refuses connections would keep this node busy, so the cron retries.
            self.lose_link(self.link_state() != LinkState::Connecting);
        }
    }

    /// Connects again after a failure, ends a silent link, and shows the primary that this node is
    /// alive. Runs once per second on a replica.
    pub(crate) fn upstream_cron(&mut self) {
        let Some(upstream) = &self.core.replication.upstream else { return };
        let silent_ms = self.core.now.ms().saturating_sub(upstream.heard_ms);
        let is_late = silent_ms > u64::from(self.core.config.repl_timeout) * 1000;
        match upstream.link {
            // The node is starting, and loads its own files first.
            LinkState::Down if self.core.is_loading() => {}
            // The primary has lost its data, and an administrator must decide what happens.
            LinkState::Down if upstream.refused.is_some() && silent_ms < REFUSED_MS => {}
            LinkState::Down if upstream.is_delayed(self.core.now.ms()) => {}
            LinkState::Down => self.connect_upstream(),
            LinkState::Connecting if !is_late => self.note_connected(),
            LinkState::Connecting | LinkState::Handshake if is_late => {
                log::warn!("Timeout connecting to the MASTER...");
                self.lose_link(true);
            }
            LinkState::Transfer if self.is_loading_transfer() => self.tell_primary(b"\n"),
            LinkState::Transfer if is_late => {
                log::warn!(
                    "Timeout receiving bulk data from MASTER... If the problem persists try to set \
                     the 'repl-timeout' parameter in redis.conf to a larger value."
                );
                self.lose_link(true);
            }
            // A replica that does not read cannot know whether the primary is silent.
            LinkState::Up if is_late && !self.stream_waits_for_disk() => {
                log::warn!("MASTER timeout: no data nor PING received...");
                self.lose_link(true);
            }
            LinkState::Up => self.acknowledge(),
            LinkState::Connecting | LinkState::Handshake | LinkState::Transfer => {}
        }
    }

    /// Once the first bytes are sent, the connection is established.
    fn note_connected(&mut self) {
        let client = self.upstream_token().and_then(|token| self.core.clients.get(token));
        if client.is_some_and(|client| client.reply.output.pending() == 0) {
            self.set_link_state(LinkState::Handshake);
        }
    }

    /// Lets the link continue after a pause or a busy script.
    pub(crate) fn resume_upstream(&mut self) {
        if let Some(token) = self.upstream_token() {
            self.enqueue(token);
        }
    }
}
