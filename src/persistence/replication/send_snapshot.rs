//! The primary's side of a full sync: when a snapshot begins, and which replicas share it.
//!
//! A snapshot is either written to a file first, or streamed (`repl-diskless-sync`). When it is
//! streamed, each replica has a buffer in memory, and the snapshot pauses while any buffer is full.
//! If that pause delays other replicas or clients, the slow replica's remaining pieces are spooled
//! to a temporary file.

use std::io;
use std::path::Path;

use base::io::disk::{File, disk};
use base::limits::SYNC_STREAM_BYTES_MAX;
use base::resp::Output;
use base::rng;
use base::text::strerror;
use bytes::Bytes;
use config::Config;
use storage::log::ReplicationId;
use storage::rdb::{RdbDialect, VERSION_OLDER};

use super::session::{ReplconfOptions, ReplicaSession, SessionState};
use super::{Replication, ReplicationAction, ReplicationEnv};
use crate::snapshot::{SnapshotContents, SnapshotPurpose, file_dialect};
use crate::spool::Spool;

/// How long other replicas wait for a slow replica before the node uses a temporary file.
const SPOOL_DELAY_MS: u64 = 1000;

/// The snapshot that is currently being written for replicas.
pub(super) enum SharedSnapshot {
    /// The snapshot has begun at this offset of the log.
    File { offset: u64, dialect: RdbDialect },
    /// A streamed snapshot, terminated by this EOF mark.
    Stream { mark: String },
}

/// Whether a replica reads a streamed snapshot fast enough.
pub(super) enum Pace {
    /// The replica has caused no delay so far, or has read its whole temporary file.
    KeepsUp,
    /// The replica's full buffer has delayed other replicas or clients, first at `since_ms`.
    Delays { since_ms: u64 },
    /// New pieces go to a temporary file. `next` is the offset of the first unread byte.
    Behind { spool: Spool, next: u64 },
}

impl Pace {
    /// Moves the next piece from the file to `output`, if the piece is written. Closes the file
    /// after its last piece.
    pub(super) fn catch_up(&mut self, output: &mut Output) -> io::Result<()> {
        let Pace::Behind { spool, next } = self else { return Ok(()) };
        if *next < spool.written() {
            let piece = spool.read(*next)?;
            *next += piece.len() as u64;
            output.push_shared(piece);
        }
        if *next == spool.end() {
            *self = Pace::KeepsUp;
        }
        Ok(())
    }
}

impl ReplicaSession {
    /// What the snapshot for this replica must contain, and its format.
    fn wants(&self, config: &Config) -> (SnapshotContents, RdbDialect) {
        let ReplconfOptions { has_version, is_redis_rust, snapshot_only, filter, .. } =
            self.options;
        let dialect = if has_version && !is_redis_rust {
            RdbDialect::Valkey
        } else if config.repl_rdb_version == u32::from(VERSION_OLDER) {
            RdbDialect::OlderRedis
        } else if snapshot_only || self.uses_sync {
            // The client makes a backup, such as `redis-cli --rdb`.
            file_dialect(config)
        } else {
            RdbDialect::Redis
        };
        (filter.unwrap_or(SnapshotContents::ALL), dialect)
    }

    fn waits_for_snapshot(&self) -> bool {
        matches!(self.state, SessionState::WaitingForSnapshot)
    }

    fn waits_for_file(&self) -> bool {
        matches!(self.state, SessionState::WaitingForFile)
    }

    /// Whether the replica gets the stream that is being made.
    fn reads_stream(&self) -> bool {
        matches!(self.state, SessionState::SendingStream { is_complete: false, .. })
    }

    fn stream_spool(&self) -> Option<&Spool> {
        match &self.state {
            SessionState::SendingStream { pace: Pace::Behind { spool, .. }, .. } => Some(spool),
            _ => None,
        }
    }

    /// Whether the replica's buffer in memory can take another piece of the stream.
    fn has_room(&self) -> bool {
        let buffered = self.stream_spool().map_or(self.output.pending(), Spool::unwritten_bytes);
        buffered < SYNC_STREAM_BYTES_MAX
    }

    fn push_piece(&mut self, piece: Bytes) {
        match &mut self.state {
            SessionState::SendingStream { pace: Pace::Behind { spool, .. }, .. } => {
                spool.push(piece)
            }
            _ => self.output.push_shared(piece),
        }
    }

    /// Tells the replica that its snapshot has begun at this offset of the log.
    fn join(&mut self, snapshot: &SharedSnapshot, id: &ReplicationId, offset: u64) {
        self.next = (!self.options.snapshot_only).then_some(offset);
        if !self.uses_sync {
            self.output.append(format!("+FULLRESYNC {id} {offset}\r\n").as_bytes());
        }
        self.state = match snapshot {
            SharedSnapshot::File { .. } => SessionState::WaitingForFile,
            SharedSnapshot::Stream { mark } => {
                self.output.append(format!("$EOF:{mark}\r\n").as_bytes());
                SessionState::SendingStream { pace: Pace::KeepsUp, is_complete: false }
            }
        };
    }

    /// Opens the finished RDB file, and queues its length header for the replica.
    fn send_file(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let left = file.bytes_now()?;
        self.output.append(format!("${left}\r\n").as_bytes());
        self.state = SessionState::SendingFile { file, left };
        Ok(())
    }
}

impl Replication {
    /// Lets a new replica share the file that is being written for other replicas, if possible.
    pub(super) fn join_running_snapshot(
        &self,
        session: &mut ReplicaSession,
        env: &ReplicationEnv<'_>,
    ) {
        // The log must still have all changes since the start of the file. That is certain if
        // another replica waits for this file and for the changes.
        let has_changes = |other: &ReplicaSession| {
            other.waits_for_file() && (session.options.snapshot_only || other.next.is_some())
        };
        let may_share = self.sessions.iter().any(has_changes);
        let wanted = session.wants(env.config);
        match &self.snapshot {
            Some(SharedSnapshot::Stream { .. }) => {
                log::info!("Current BGSAVE has socket target. Waiting for next BGSAVE for SYNC");
            }
            Some(file @ SharedSnapshot::File { offset, dialect })
                if may_share && wanted == (SnapshotContents::ALL, *dialect) =>
            {
                log::info!("Waiting for end of BGSAVE for SYNC");
                session.join(file, &self.history.id, *offset);
            }
            _ if env.snapshots.is_saving() => log::info!(
                "Can't attach the replica to the current BGSAVE. Waiting for next BGSAVE for SYNC"
            ),
            _ => {}
        }
    }

    /// Returns the snapshot that must begin now, and whether it is streamed. All replicas that want
    /// the same snapshot share it (Redis: shouldStartChildReplication).
    fn wanted_snapshot(
        &self,
        env: &ReplicationEnv<'_>,
    ) -> Option<((SnapshotContents, RdbDialect), bool)> {
        let config = env.config;
        let now_ms = env.now.ms();
        let waiting = || self.sessions.iter().filter(|session| session.waits_for_snapshot());
        let wanted = waiting().next()?.wants(config);
        let group = || waiting().filter(|session| session.wants(config) == wanted);

        let takes_streams = group().all(|session| session.options.takes_streams);
        // A snapshot that goes through the disk replaces the node's own RDB file, so one with other
        // contents or another format is streamed if possible.
        let fits_file = wanted == (SnapshotContents::ALL, file_dialect(config));
        let is_streamed = (config.repl_diskless_sync || !fits_file) && takes_streams;

        let max_replicas = config.repl_diskless_sync_max_replicas as usize;
        let delay_s = u64::from(config.repl_diskless_sync_delay);
        // Only a diskless sync waits for more replicas (`repl-diskless-sync-delay`).
        let is_due = !(config.repl_diskless_sync && takes_streams)
            || (max_replicas > 0 && group().count() >= max_replicas)
            || group().any(|session| session.silent_s(now_ms) >= delay_s)
            || group().any(|session| session.options.snapshot_only)
            || self.awaits_no_replica(env);
        is_due.then_some((wanted, is_streamed))
    }

    /// Whether `repl-diskless-sync-delay` can be skipped. A node with `cluster-seeds` knows its
    /// replicas, so it need not wait for more once they are all here. Nor is an empty snapshot
    /// worth waiting for.
    fn awaits_no_replica(&self, env: &ReplicationEnv<'_>) -> bool {
        let Some(cluster) = env.cluster.as_deref() else { return false };
        if !cluster.settings().has_seeds() {
            return false;
        }

        let replicas = cluster.nodes().replicas_of(cluster.myself());
        let working = replicas.filter(|&replica| !cluster.nodes()[replica].has_failed());
        env.keyspace.total_keys() == 0 || self.sessions.len() >= working.count()
    }

    /// Whether a replica waits for the beginning of its snapshot.
    pub fn awaits_snapshot(&self) -> bool {
        self.sessions.iter().any(ReplicaSession::waits_for_snapshot)
    }

    /// Begins the next snapshot that replicas wait for, if it is due and nothing prevents it.
    pub fn start_wanted_snapshot(&mut self, env: &mut ReplicationEnv<'_>) {
        let Some(((contents, dialect), is_streamed)) = self.wanted_snapshot(env) else { return };
        if !env.snapshots.is_idle() {
            return;
        }

        let (purpose, target) = if is_streamed {
            (SnapshotPurpose::ReplicaStream(contents, dialect), "replicas sockets")
        } else {
            (SnapshotPurpose::ReplicaFile(dialect), "disk")
        };
        log::info!("Starting BGSAVE for SYNC with target: {target}");

        let config = env.config;
        let wants = |session: &ReplicaSession| {
            session.waits_for_snapshot() && session.wants(config) == (contents, dialect)
        };
        let origin = self.snapshot_origin(env.log);
        if env.with_snapshots(|snapshots, env| snapshots.start(purpose, origin, env)).is_err() {
            log::warn!("BGSAVE for replication failed");
            let refused = self.end_sessions(env.now.ms(), wants);
            env.actions.extend(refused.into_iter().map(ReplicationAction::RefuseSync));
            return;
        }

        // The new replicas do not know which database is selected, so log another SELECT.
        env.log.force_select();
        let offset = env.log.end();
        let snapshot = self.snapshot.insert(if is_streamed {
            SharedSnapshot::Stream { mark: rng::hex_id() }
        } else {
            SharedSnapshot::File { offset, dialect }
        });

        for session in self.sessions.iter_mut().filter(|session| wants(session)) {
            session.join(snapshot, &self.history.id, offset);
        }
    }

    /// Call this when a background save has ended. `saved` is the path of the complete file.
    pub fn on_file_end(&mut self, saved: Option<&Path>, env: &mut ReplicationEnv<'_>) {
        self.snapshot = None;
        let mut is_sent = false;
        for session in self.sessions.iter_mut().filter(|session| session.waits_for_file()) {
            is_sent = true;
            match saved.map(|path| session.send_file(path)) {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    log::warn!(
                        "SYNC failed. Can't open/stat DB after BGSAVE: {}",
                        strerror(&error)
                    );
                }
                None => log::warn!("SYNC failed. BGSAVE child returned an error"),
            }
        }
        self.close_sessions(env, ReplicaSession::waits_for_file);

        if let Some(path) = saved
            && is_sent
            && !keeps_sync_files(env.config)
        {
            log::info!(
                "Removing the RDB file {} used to feed replicas in a persistence-less instance",
                path.display()
            );
            // The file stays open until it is sent.
            let _ = disk().remove(path);
        }
    }

    /// Cancels a save that was started only for replicas, if none of these replicas is left.
    pub(super) fn cancel_unused_file(&mut self, env: &mut ReplicationEnv<'_>) {
        if matches!(self.snapshot, Some(SharedSnapshot::File { .. }))
            && !self.sessions.iter().any(ReplicaSession::waits_for_file)
        {
            self.snapshot = None;
            if env.config.save.is_empty() {
                log::info!("No replica needs the snapshot that is being saved. It is cancelled.");
                env.snapshots.cancel_save(env.keyspace);
            }
        }
    }

    fn stream_readers(&self) -> impl Iterator<Item = &ReplicaSession> {
        self.sessions.iter().filter(|session| session.reads_stream())
    }

    /// Whether all readers of the stream can take another piece.
    pub(super) fn stream_has_room(&self) -> bool {
        self.stream_readers().all(ReplicaSession::has_room)
    }

    /// Queues a piece for every reader of the stream. The readers share its memory.
    fn share_piece(&mut self, piece: &Bytes) {
        for session in self.sessions.iter_mut().filter(|session| session.reads_stream()) {
            session.push_piece(piece.clone());
        }
    }

    /// Passes pieces of a streamed snapshot to its readers, while all of them have room.
    pub(super) fn pump_stream(&mut self, env: &mut ReplicationEnv<'_>) {
        if !matches!(self.snapshot, Some(SharedSnapshot::Stream { .. })) {
            return;
        }
        if self.stream_readers().next().is_none() {
            if env.snapshots.cancel(env.keyspace) {
                log::info!("Diskless rdb transfer, last replica dropped, killing fork child.");
            }
            return;
        }

        self.spool_slow_readers(env);
        while self.stream_has_room()
            && let Some(piece) = env.snapshots.next_piece()
        {
            self.share_piece(&piece);
        }
    }

    /// Call this after the last piece of the stream, or when the stream has failed.
    pub fn on_stream_end(&mut self, is_ok: bool, env: &mut ReplicationEnv<'_>) {
        let Some(SharedSnapshot::Stream { mark }) = self.snapshot.take() else {
            unreachable!("only replicas get a stream")
        };

        if !is_ok {
            for _ in self.stream_readers() {
                log::warn!("SYNC failed. BGSAVE child returned an error");
            }
            return self.close_sessions(env, ReplicaSession::reads_stream);
        }

        log::info!(
            "Diskless rdb transfer, done reading from pipe, {} replicas still up, {} bytes \
             waiting.",
            self.stream_readers().count(),
            self.stream_readers().map(|session| session.output.pending()).sum::<usize>()
        );

        self.share_piece(&mark.into());
        for session in &mut self.sessions {
            if let SessionState::SendingStream { is_complete, .. } = &mut session.state {
                *is_complete = true;
            }
        }
    }

    /// Gives each reader with a full buffer a temporary file. This happens immediately if clients
    /// are waiting for the snapshot, and after [`SPOOL_DELAY_MS`] if other readers or snapshots
    /// are.
    ///
    /// If the file cannot be created, the snapshot proceeds at this reader's pace. A reader that
    /// reads nothing at all while clients are waiting is disconnected.
    fn spool_slow_readers(&mut self, env: &mut ReplicationEnv<'_>) {
        let clients_wait = env.snapshots.delays_clients();
        let others_wait = self.stream_readers().any(|session| session.output.pending() == 0)
            || env.snapshots.is_awaited();
        if !clients_wait && !others_wait {
            return;
        }

        let now_ms = env.now.ms();
        let mut stuck = Vec::new();
        for session in self.sessions.iter_mut().filter(|session| !session.has_room()) {
            let SessionState::SendingStream { pace, is_complete: false } = &mut session.state
            else {
                continue;
            };

            if matches!(pace, Pace::KeepsUp) {
                *pace = Pace::Delays { since_ms: now_ms };
            }
            let Pace::Delays { since_ms } = *pace else { continue };
            if !clients_wait && now_ms.abs_diff(since_ms) < SPOOL_DELAY_MS {
                continue;
            }

            if let Some(spool) = self.spools.create(0, env.config, env.waker, env.now.ms()) {
                log::info!("A replica reads slowly. A temporary file keeps its snapshot.");
                *pace = Pace::Behind { spool, next: 0 };
            } else if clients_wait && now_ms.abs_diff(session.sent_ms) >= SPOOL_DELAY_MS {
                log::warn!("Disconnecting replica {}: clients wait for it.", session.name());
                stuck.push(session.client);
            }
        }
        self.close_sessions(env, |session| stuck.contains(&session.client));
    }

    /// Closes the readers whose temporary file could not be written, because they have lost bytes.
    pub(super) fn close_failed_streams(&mut self, env: &mut ReplicationEnv<'_>) {
        let has_failed =
            |session: &ReplicaSession| session.stream_spool().is_some_and(Spool::has_failed);
        if self.sessions.iter().any(has_failed) {
            self.spools.note_failure(env.now.ms());
            self.close_sessions(env, has_failed);
        }
    }
}

/// False if an RDB file that only serves a full sync must be removed (`rdb-del-sync-files`).
pub(super) fn keeps_sync_files(config: &Config) -> bool {
    !config.rdb_del_sync_files || !config.save.is_empty() || config.appendonly
}
