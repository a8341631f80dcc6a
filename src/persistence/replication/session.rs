//! The primary's state for one replica: what to send it next, what it has acknowledged, and when to
//! disconnect it.
//!
//! A replica receives a snapshot, from a file or streamed, followed by the log (the replication
//! stream). All replicas read the same log, each at its own pace.
//!
//! A [`ReplicaSession`] goes through these states ([`SessionState`]):
//!
//! ```text
//!                    ┌─▶ WaitingForFile ─▶ SendingFile ───┐
//! WaitingForSnapshot ┼─▶ SendingStream ──▶ WaitingForAck ─┼─▶ SendingLog
//!                    └─────────── partial sync ───────────┘
//! ```
//!
//! A session does no I/O on its socket. In each iteration, the event loop calls
//! [`Replication::begin_send_phase`] to learn which replicas to write to, and then
//! [`Replication::poll_transmit`] for each of them until its socket is full. Bytes come from the
//! session's `output` first, and then directly from the shared log. If the replica is so far behind
//! that its part of the log has left memory, they come from a *spool*, a temporary file.

use std::io::{self, Read};
use std::ops::RangeInclusive;

use base::io::disk::File;
use base::io::net::SendQueue;
use base::limits::SYNC_CHUNK_BYTES;
use base::resp::Output;
use base::text::strerror;
use bytes::Bytes;
use clients::ClientId;
use cluster::NodeId;
use config::ReplicaOf;
use consensus::shard::Term;
use storage::log::Log;

use super::send_snapshot::{Pace, SharedSnapshot};
use super::{Replication, ReplicationAction, ReplicationEnv};
use crate::snapshot::{SnapshotContents, Snapshots};
use crate::spool::Spool;

/// How long a replica may be inactive and still count as making progress. The second limit applies
/// until it has caught up, because a replica reports less regularly while it loads its snapshot.
const INACTIVE_MS_MAX: u64 = 3000;
const INACTIVE_WHILE_SYNCING_MS_MAX: u64 = 8000;
/// A streamed snapshot counts as progress only in steps of this size. A slow snapshot trickles out
/// in pieces so small that the kernel of a stopped replica would accept them for hours.
const STREAM_PROGRESS_BYTES: usize = 64 << 10;

/// The options that a client sets with REPLCONF.
#[derive(Clone, Debug, Default)]
pub struct ReplconfOptions {
    /// The port that the replica listens on, or 0.
    pub port: i64,
    /// The address that the replica announces, if it differs from its real address.
    pub address: Option<Box<str>>,
    /// Only in cluster mode. Replicas that run Redis do not send their node ID.
    pub node: Option<NodeId>,
    /// Whether PSYNC has found that the replica authenticated as the nodes of a cluster do. No
    /// other replica counts as one of them, whatever it claims.
    pub is_node_user: bool,
    /// In a shard with `min-replicas-to-ack`, the election term whose log the replica wants.
    pub term: Option<Term<NodeId>>,
    /// Whether the replica accepts a snapshot of unknown length with an EOF mark (`capa eof`).
    pub takes_streams: bool,
    /// Whether the reply to PSYNC may contain a new replication ID (`capa psync2`).
    pub takes_new_id: bool,
    /// Whether the replica has sent its version. Valkey 8 and later do so, but Redis does not.
    pub has_version: bool,
    /// Whether the replica runs redis-rust (`capa redis-rust`), which sends a Valkey version too.
    pub is_redis_rust: bool,
    /// Whether the client wants no changes after the snapshot.
    pub snapshot_only: bool,
    /// `None` for the whole data set.
    pub filter: Option<SnapshotContents>,
}

/// The offsets of one REPLCONF ACK.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaAck {
    /// See [`ReplicaSession::acked`].
    pub processed: u64,
    /// The offset up to which the replica has fsynced its AOF.
    pub synced: u64,
    /// See [`ReplicaSession::confirmed`].
    pub confirmed: u64,
}

/// The source of the bytes that a replica gets after its `output`.
pub(super) enum SessionState {
    /// The snapshot has not begun (Redis: WAIT_BGSAVE_START).
    WaitingForSnapshot,
    /// The snapshot is being written to a file (Redis: WAIT_BGSAVE_END).
    WaitingForFile,
    /// `left` bytes of the file are not read yet.
    SendingFile { file: File, left: u64 },
    /// The snapshot is streamed while it is written. A slow replica may still be reading a
    /// completed stream when the next snapshot starts.
    SendingStream { pace: Pace, is_complete: bool },
    /// The log follows as soon as the replica has loaded the streamed snapshot.
    WaitingForAck,
    /// The replica has its snapshot, and gets each change.
    SendingLog,
}

/// One replica. All offsets are offsets in the log.
pub struct ReplicaSession {
    /// The client whose connection carries the replication stream.
    pub(super) client: ClientId,
    pub(super) options: ReplconfOptions,
    /// The IP address from which the replica has connected.
    ip: Box<str>,
    pub(super) state: SessionState,
    /// Protocol lines and pieces of the snapshot that wait to be sent.
    pub(super) output: Output,
    /// Whether the replica used SYNC instead of PSYNC, in which case it sends no acknowledgements.
    pub(super) uses_sync: bool,
    /// The offset of the next byte to send. `None` before the snapshot begins, and for clients that
    /// want only a snapshot.
    pub(super) next: Option<u64>,
    /// The offset up to which the replica has processed the log.
    acked: u64,
    /// The offset up to which the replica has fsynced its AOF. WAITAOF waits for it.
    synced: u64,
    /// The offset that counts toward a commit; see [`ReplicaSession::confirmed`].
    confirmed: u64,
    /// When the replica last showed that it is alive, with an acknowledgement or an empty line.
    heard_ms: u64,
    /// Whether the replica needs no snapshot, or has shown by an acknowledgement that it has loaded
    /// it.
    has_loaded: bool,
    /// Whether the replica was sent the whole log at least once.
    pub(super) has_caught_up: bool,
    /// The number of unsent bytes of the log when the replica finished loading its snapshot.
    /// `None` before that, and 0 after the replica has caught up.
    pub(super) first_gap_bytes: Option<u64>,
    /// When the replica last accepted bytes or had nothing left to accept.
    pub(super) sent_ms: u64,
    /// Like `sent_ms`, but subject to [`STREAM_PROGRESS_BYTES`].
    progress_ms: u64,
    /// The bytes that were sent after `progress_ms`.
    bytes_since_progress: usize,
}

/// The replica's connection must be closed. The reason has already been logged.
pub struct SessionEnded;

/// Returns an error handler that logs a failed read, prefixed with `what`.
fn log_read_error(what: &str) -> impl FnOnce(io::Error) -> SessionEnded {
    move |error| {
        log::warn!("{what}: {}", strerror(&error));
        SessionEnded
    }
}

impl ReplicaSession {
    /// `peer` is the address of the connection, with its port.
    pub(super) fn new(
        client: ClientId,
        peer: &str,
        options: ReplconfOptions,
        now_ms: u64,
    ) -> ReplicaSession {
        let ip = peer.rsplit_once(':').map_or("", |(ip, _)| ip);
        ReplicaSession {
            client,
            options,
            ip: ip.trim_matches(['[', ']']).into(),
            state: SessionState::WaitingForSnapshot,
            output: Output::default(),
            uses_sync: false,
            next: None,
            acked: 0,
            synced: 0,
            confirmed: 0,
            heard_ms: now_ms,
            has_loaded: false,
            has_caught_up: false,
            first_gap_bytes: None,
            sent_ms: now_ms,
            progress_ms: now_ms,
            bytes_since_progress: 0,
        }
    }

    /// Sends the log from the offset `next` on, without a snapshot.
    pub(super) fn resume(&mut self, next: u64, log: &Log) {
        assert!(next <= log.end(), "a replica that is ahead needs a snapshot");
        self.state = SessionState::SendingLog;
        self.next = Some(next);
        self.has_loaded = true;
        self.has_caught_up = next >= log.start();
    }

    pub fn options(&self) -> &ReplconfOptions {
        &self.options
    }

    /// The announced address of the replica, or else its real address.
    pub fn address(&self) -> &str {
        self.options.address.as_deref().unwrap_or(&self.ip)
    }

    /// The address at which the replica accepts connections, as REPLICAOF would name it.
    pub(super) fn listens_at(&self) -> ReplicaOf {
        let port = u16::try_from(self.options.port).unwrap_or(0);
        ReplicaOf { host: self.address().as_bytes().to_vec(), port }
    }

    /// The name in the server log (Redis: replicationGetSlaveName).
    pub(super) fn name(&self) -> String {
        match self.options.port {
            0 => format!("{}:<unknown-replica-port>", self.address()),
            port => format!("{}:{port}", self.address()),
        }
    }

    /// Whether the whole snapshot is sent, so that the replica gets the log.
    pub fn is_online(&self) -> bool {
        matches!(self.state, SessionState::WaitingForAck | SessionState::SendingLog)
    }

    /// The state as INFO shows it.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            SessionState::WaitingForSnapshot
            | SessionState::WaitingForFile
            | SessionState::SendingStream { is_complete: false, .. } => "wait_bgsave",
            SessionState::SendingFile { .. } | SessionState::SendingStream { .. } => "send_bulk",
            SessionState::WaitingForAck | SessionState::SendingLog => "online",
        }
    }

    /// The offset up to which the replica has processed the log.
    pub fn acked(&self) -> u64 {
        self.acked
    }

    /// The offset up to which the replica has stored the log as durably as its own settings
    /// guarantee: in its AOF, or in memory if it has none. A Redis replica confirms everything that
    /// it has processed.
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Whether the replica has come close to the end of the log since it connected.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// When the replica last showed that it is alive.
    pub fn heard_ms(&self) -> u64 {
        self.heard_ms
    }

    /// The seconds since [`ReplicaSession::heard_ms`].
    pub(super) fn silent_s(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.heard_ms) / 1000
    }

    /// The seconds since an online replica last showed that it is alive. 0 for other replicas.
    pub fn lag_s(&self, now_ms: u64) -> u64 {
        if self.is_online() { self.silent_s(now_ms) } else { 0 }
    }

    /// Whether the replica has recently accepted bytes, or has reported that it loads its snapshot.
    pub(super) fn makes_progress(&self, now_ms: u64) -> bool {
        let silence_ms_max =
            if self.has_caught_up { INACTIVE_MS_MAX } else { INACTIVE_WHILE_SYNCING_MS_MAX };
        let last_ms =
            if self.has_loaded { self.progress_ms } else { self.progress_ms.max(self.heard_ms) };
        now_ms.abs_diff(last_ms) < silence_ms_max
    }

    /// The number of bytes in the log that the replica has yet to be sent.
    pub(super) fn unsent_bytes(&self, log: &Log) -> u64 {
        self.next.map_or(0, |next| log.end() - next)
    }

    /// Returns whether there are bytes to send, moving on to the next state whenever a source is
    /// exhausted. `log_spool` holds the part of the log that is no longer in memory.
    fn poll(
        &mut self,
        log: &Log,
        log_spool: Option<&Spool>,
        now_ms: u64,
    ) -> Result<bool, SessionEnded> {
        let failed = || log_read_error("Read error sending DB to replica");
        while self.output.pending() == 0 {
            match &mut self.state {
                SessionState::SendingFile { left: 0, .. } => {
                    log::info!("Synchronization with replica {} succeeded", self.name());
                    self.state = SessionState::SendingLog;
                    self.heard_ms = now_ms;
                }
                SessionState::SendingFile { file, left } => {
                    let piece = read_piece(file, *left).map_err(failed())?;
                    *left -= piece.len() as u64;
                    self.output.push_shared(piece);
                }
                SessionState::SendingStream { pace: pace @ Pace::Behind { .. }, .. } => {
                    pace.catch_up(&mut self.output).map_err(failed())?;
                    if matches!(pace, Pace::Behind { .. }) && self.output.pending() == 0 {
                        return Ok(false);
                    }
                }
                SessionState::SendingStream { is_complete: true, .. } => {
                    log::info!(
                        "Streamed RDB transfer with replica {} succeeded (socket). Waiting for \
                         REPLCONF ACK from replica to enable streaming",
                        self.name()
                    );
                    self.state = SessionState::WaitingForAck;
                    self.heard_ms = now_ms;
                    self.has_loaded = false;
                }
                SessionState::WaitingForAck | SessionState::SendingLog if self.next.is_none() => {
                    log::info!(
                        "RDB transfer completed, rdb only replica ({}) should be disconnected asap",
                        self.name()
                    );
                    return Err(SessionEnded);
                }
                SessionState::WaitingForAck if self.has_loaded => {
                    self.state = SessionState::SendingLog
                }
                SessionState::SendingLog => return self.poll_log(log, log_spool, now_ms),
                SessionState::WaitingForSnapshot
                | SessionState::WaitingForFile
                | SessionState::SendingStream { .. }
                | SessionState::WaitingForAck => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Returns whether the log has bytes for the replica. Bytes that are no longer in memory are
    /// read from `log_spool` into `output`.
    fn poll_log(
        &mut self,
        log: &Log,
        log_spool: Option<&Spool>,
        now_ms: u64,
    ) -> Result<bool, SessionEnded> {
        let next = self.next.expect("a replica that gets the log has an offset");

        // The first gap is measured when the replica has loaded its snapshot, because it reads no
        // log before that. A SYNC client never reports when it has.
        if self.has_loaded || self.uses_sync {
            self.first_gap_bytes.get_or_insert(log.end() - next);
        }

        if next == log.end() {
            if self.first_gap_bytes.is_some() {
                self.first_gap_bytes = Some(0);
                self.has_caught_up = true;
            }
            self.sent_ms = now_ms;
            self.progress_ms = now_ms;
            return Ok(false);
        }

        if next < log.start() {
            let piece = log_spool.ok_or(SessionEnded)?.read(next);
            let piece = piece.map_err(log_read_error("Can't read the log for a replica"))?;
            self.next = Some(next + piece.len() as u64);
            self.output.push_shared(piece);
        }
        Ok(true)
    }

    /// Asserts that the replica's next bytes exist or are being produced. `kept` is the range of
    /// log offsets that can still be sent.
    pub(super) fn check(&self, kept: &RangeInclusive<u64>, snapshot: Option<&SharedSnapshot>) {
        assert!(self.next.is_none_or(|next| kept.contains(&next)), "the log has the next byte");
        match (&self.state, snapshot) {
            (SessionState::WaitingForSnapshot, _) => {
                assert_eq!(self.next, None, "no snapshot has begun")
            }
            (SessionState::WaitingForFile, Some(&SharedSnapshot::File { offset, .. })) => {
                assert!(self.next.is_none_or(|next| next == offset), "the log follows the file");
            }
            (SessionState::SendingStream { .. }, Some(SharedSnapshot::Stream { .. })) => {}
            (
                SessionState::WaitingForFile
                | SessionState::SendingStream { is_complete: false, .. },
                _,
            ) => {
                panic!("a replica waits for a snapshot that nobody makes");
            }
            _ => {}
        }
    }

    /// If the replica has exceeded `repl-timeout`, returns the kind of sync for the log message.
    fn timed_out_in(&self, timeout_s: u64, now_ms: u64) -> Option<&'static str> {
        if self.is_online() && !self.uses_sync && self.silent_s(now_ms) > timeout_s {
            return Some("streaming");
        }

        // A replica that stops reading its snapshot or stops catching up makes the log grow.
        let must_read = match self.state {
            SessionState::SendingLog => !self.has_caught_up && (self.has_loaded || self.uses_sync),
            SessionState::SendingFile { .. } | SessionState::SendingStream { .. } => {
                self.output.pending() > 0
            }
            SessionState::WaitingForSnapshot
            | SessionState::WaitingForFile
            | SessionState::WaitingForAck => false,
        };
        let is_stalled = must_read && now_ms.saturating_sub(self.sent_ms) / 1000 > timeout_s;
        is_stalled.then_some("full")
    }
}

/// Reads the next piece of a file that has `left` more bytes.
fn read_piece(file: &mut File, left: u64) -> io::Result<Bytes> {
    let mut piece = Vec::with_capacity(left.min(SYNC_CHUNK_BYTES as u64) as usize);
    file.take(piece.capacity() as u64).read_to_end(&mut piece)?;
    if piece.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(piece.into())
}

/// Bytes that wait for the socket of a replica.
pub enum UnsentBytes<'a> {
    Output(&'a mut Output),
    /// The log in memory, from the offset `next` on.
    Log {
        log: &'a Log,
        next: &'a mut u64,
    },
}

impl SendQueue for UnsentBytes<'_> {
    fn is_sent(&self) -> bool {
        match self {
            UnsentBytes::Output(output) => output.is_sent(),
            UnsentBytes::Log { log, next } => **next == log.end(),
        }
    }

    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        match self {
            UnsentBytes::Output(output) => output.slices(out),
            UnsentBytes::Log { log, next } => log.slices(**next, out),
        }
    }

    fn advance(&mut self, count: usize) {
        match self {
            UnsentBytes::Output(output) => output.advance(count),
            UnsentBytes::Log { next, .. } => **next += count as u64,
        }
    }
}

/// The point in an event-loop iteration at which bytes are sent to a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SendPhase {
    /// For new changes, so that they go to replicas before clients get the replies.
    BeforeReplies,
    /// For snapshots, and for changes that come from a file.
    AfterReplies,
}

impl Replication {
    /// All replicas, in the order in which they have asked to synchronize.
    #[inline]
    pub fn sessions(&self) -> &[ReplicaSession] {
        &self.sessions
    }

    pub fn online_sessions(&self) -> impl Iterator<Item = &ReplicaSession> {
        self.sessions.iter().filter(|session| session.is_online())
    }

    pub(super) fn session_mut(&mut self, client: ClientId) -> Option<&mut ReplicaSession> {
        self.sessions.iter_mut().find(|session| session.client == client)
    }

    /// The REPLCONF options of a client, which need not be a replica yet.
    pub fn options_mut(&mut self, client: ClientId) -> &mut ReplconfOptions {
        match self.sessions.iter_mut().find(|session| session.client == client) {
            Some(session) => &mut session.options,
            None => self.announced.entry(client).or_default(),
        }
    }

    /// Handles REPLCONF ACK.
    pub fn on_ack(&mut self, client: ClientId, ack: ReplicaAck, now_ms: u64) {
        if let Some(session) = self.session_mut(client) {
            session.acked = session.acked.max(ack.processed);
            session.synced = session.synced.max(ack.synced);
            session.confirmed = session.confirmed.max(ack.confirmed);
            session.heard_ms = now_ms;
            session.has_loaded = true;
        }
    }

    /// A replica that loads its snapshot sends only empty lines (Redis: processInlineBuffer).
    pub fn on_empty_line(&mut self, client: ClientId, now_ms: u64) {
        if let Some(session) = self.session_mut(client) {
            session.heard_ms = now_ms;
        }
    }

    /// The number of replicas that have the log up to `offset`, in memory or `on_disk`.
    pub fn copies_of(&self, offset: u64, on_disk: bool) -> usize {
        let has_copy = |session: &&ReplicaSession| {
            let reached = if on_disk { session.synced } else { session.acked };
            offset <= reached
        };
        self.online_sessions().filter(has_copy).count()
    }

    /// Whether all replicas have acknowledged the log up to `offset`.
    pub fn all_have(&self, offset: u64) -> bool {
        self.sessions.iter().all(|session| session.acked >= offset)
    }

    /// At shutdown, logs the replicas that have not acknowledged the log up to `offset`.
    pub fn log_lagging(&self, offset: u64, now_ms: u64) {
        let count = self.sessions.len();
        let mut in_sync = count;
        for session in self.sessions.iter().filter(|session| session.acked < offset) {
            in_sync -= 1;
            log::info!(
                "Lagging replica {} reported offset {} behind master, lag={}, state={}.",
                session.name(),
                offset - session.acked,
                session.lag_s(now_ms),
                session.state_name(),
            );
        }

        if count > 0 {
            log::info!("{in_sync} of {count} replicas are in sync when shutting down.");
        }
    }

    /// Asks the replicas for acknowledgements at the end of this turn.
    #[inline]
    pub fn request_acks(&mut self) {
        self.wants_acks = true;
    }

    /// Like [`Replication::request_acks`], but includes this primary's wall-clock time.
    pub fn tell_time(&mut self, unix_ms: u64) {
        self.wants_acks = true;
        self.told_time_ms = Some(unix_ms);
    }

    /// Begins a send phase, and returns the replicas to write to in it.
    pub fn begin_send_phase(
        &mut self,
        phase: SendPhase,
        env: &mut ReplicationEnv<'_>,
    ) -> Vec<ClientId> {
        match phase {
            SendPhase::BeforeReplies => {
                self.wants_turn = false;
                self.cancel_unused_file(env);

                let wants_acks = std::mem::take(&mut self.wants_acks);
                let time_ms = self.told_time_ms.take();
                if wants_acks && !self.sessions.is_empty() && self.extends_log(env) {
                    let mut digits = itoa::Buffer::new();
                    let time = time_ms.map_or("*", |ms| digits.format(ms));
                    env.send_heartbeat(&[b"REPLCONF", b"GETACK", time.as_bytes()]);
                }
            }
            SendPhase::AfterReplies => {
                self.pump_stream(env);
                self.spool_log(env);
                self.close_failed_streams(env);
            }
        }

        // Replicas that read from memory are served before the replies, and all others after them,
        // so that clients never wait for a read from disk.
        let log_start = Some(env.log.start());
        let is_due = |session: &&ReplicaSession| {
            let reads_from_memory = session.is_online() && session.next >= log_start;
            reads_from_memory == (phase == SendPhase::BeforeReplies)
        };
        self.sessions.iter().filter(is_due).map(|session| session.client).collect()
    }

    /// Whether [`Replication::begin_send_phase`] has anything to do.
    #[inline]
    pub fn has_send_work(&self) -> bool {
        !self.sessions.is_empty()
            || self.wants_acks
            || self.wants_turn
            || self.snapshot.is_some()
            || self.backlog.spool().is_some()
    }

    /// Call this after the last send phase of a turn. It requests another turn if snapshot pieces
    /// are still queued, because the snapshot's worker does not wake the event loop again for
    /// those.
    pub fn end_send_phases(&mut self, snapshots: &Snapshots) {
        self.wants_turn |= snapshots.has_pieces() && self.stream_has_room();
    }

    /// Requests another event-loop iteration right away, because a replica can accept more bytes.
    pub fn request_turn(&mut self) {
        self.wants_turn = true;
    }

    /// Returns the next bytes for a replica. Call [`Replication::on_sent`] if its socket takes any.
    pub fn poll_transmit<'a>(
        &'a mut self,
        client: ClientId,
        log: &'a Log,
        now_ms: u64,
    ) -> Result<Option<UnsentBytes<'a>>, SessionEnded> {
        let session = self
            .sessions
            .iter_mut()
            .find(|session| session.client == client)
            .ok_or(SessionEnded)?;
        if !session.poll(log, self.backlog.spool(), now_ms)? {
            return Ok(None);
        }

        Ok(Some(match &mut session.next {
            Some(next) if session.output.pending() == 0 => UnsentBytes::Log { log, next },
            _ => UnsentBytes::Output(&mut session.output),
        }))
    }

    /// Notes that the replica's socket has accepted bytes, which resets its timeout for reading.
    pub fn on_sent(&mut self, client: ClientId, bytes: usize, now_ms: u64) {
        let Some(session) = self.session_mut(client) else { return };
        session.sent_ms = now_ms;

        session.bytes_since_progress += bytes;
        let is_stream = matches!(session.state, SessionState::SendingStream { .. });
        if !is_stream || session.bytes_since_progress >= STREAM_PROGRESS_BYTES {
            session.progress_ms = now_ms;
            session.bytes_since_progress = 0;
        }
    }

    /// Ends the sessions that `ends` selects, and has their connections closed.
    pub(super) fn close_sessions(
        &mut self,
        env: &mut ReplicationEnv<'_>,
        ends: impl FnMut(&ReplicaSession) -> bool,
    ) {
        let ended = self.end_sessions(env.now.ms(), ends);
        env.actions.extend(ended.into_iter().map(ReplicationAction::Close));
    }

    /// Removes the sessions that `ends` selects, and returns their clients, which are still
    /// connected.
    pub(super) fn end_sessions(
        &mut self,
        now_ms: u64,
        mut ends: impl FnMut(&ReplicaSession) -> bool,
    ) -> Vec<ClientId> {
        let mut ended = Vec::new();
        for session in self.sessions.extract_if(.., |session| ends(session)) {
            log::info!("Connection with replica {} lost.", session.name());
            self.backlog.used_ms = now_ms;
            ended.push(session.client);
        }
        ended
    }

    /// Sends pings, closes silent replicas, and frees an unused backlog. Runs once per second
    /// (Redis: replicationCron).
    pub fn sessions_cron(&mut self, env: &mut ReplicationEnv<'_>) {
        self.cron_runs += 1;
        if self.sessions.is_empty() {
            return self.close_unused_backlog(env);
        }

        let period_s = u64::from(env.config.repl_ping_replica_period);
        if self.cron_runs.is_multiple_of(period_s) && self.extends_log(env) {
            env.send_heartbeat(&[b"PING"]);
        }

        for session in &mut self.sessions {
            if matches!(
                session.state,
                SessionState::WaitingForSnapshot | SessionState::WaitingForFile
            ) {
                // An empty line shows a waiting replica that this node is alive.
                session.output.append(b"\n");
            }
        }

        let timeout_s = u64::from(env.config.repl_timeout);
        let now_ms = env.now.ms();
        self.close_sessions(env, |session| {
            let Some(kind) = session.timed_out_in(timeout_s, now_ms) else { return false };
            log::warn!("Disconnecting timedout replica ({kind} sync): {}", session.name());
            true
        });
    }

    /// Whether this node may append PING or GETACK to the log. Only a primary may. During a manual
    /// failover it must not either, because its successor waits until it has the whole log. The
    /// exception is the phase in which the primary still collects the last acknowledgements.
    fn extends_log(&self, env: &ReplicationEnv<'_>) -> bool {
        let is_committing = env
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.role().is_committing_before_failover());
        let is_paused = env.pause.is_for_failover() && !is_committing;
        let leads =
            !self.is_replica() && env.cluster.as_ref().is_none_or(|cluster| cluster.role().leads());
        leads && self.failover.is_none() && !is_paused
    }
}
