//! The connections of replicas. A replica gets a snapshot, as a file or as a stream, and then the
//! log. All replicas read the same log, each at its own speed. The state that commands need is in
//! `replication/sessions.rs`.

mod stream;

use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;

use self::stream::Pace;
use super::psync::{self, PsyncRequest, Refusal};
use super::sessions::{Capabilities, Contents, Replica, Stage};
use super::spool::Spool;
use crate::base::limits::{SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use crate::base::rng;
use crate::clients::ClientId;
use crate::clients::client::ClientFlags;
use crate::config::strerror;
use crate::io::disk::{File, disk};
use crate::log::{Follower, History};
use crate::resp::{Error, Output};
use crate::server::Node;
use crate::server::connection::{LogReader, WriteOutcome};
use crate::snapshot::file::Writing;

/// The state for sending data to replicas.
#[derive(Default)]
pub struct Feeds {
    list: Vec<Feed>,
    /// Whether a replica can take more data now.
    pub(crate) have_work: bool,
    /// The file with the part of the log that only slow replicas need.
    pub(crate) spool: Option<Spool>,
    /// The offset of the log at which the last snapshot for replicas began.
    snapshot_offset: u64,
    /// The mark at the end of the last streamed snapshot.
    mark: String,
    /// The number of runs of the replication cron.
    seconds: u64,
}

/// The data for one replica.
struct Feed {
    client: ClientId,
    /// Protocol lines and pieces of the snapshot that wait to be sent.
    output: Output,
    source: Source,
    pace: Pace,
}

/// The source of the data that a replica gets after `output`.
enum Source {
    /// None. The replica waits for a snapshot.
    Nothing,
    /// The file of a snapshot. `left` bytes are not read yet.
    File { file: File, left: u64 },
    /// The snapshot that is being streamed.
    Stream,
    /// The streamed snapshot is complete.
    StreamEnd,
    /// The log, as soon as the replica has loaded the streamed snapshot.
    LogAfterAck,
    /// The log.
    Log,
}

/// Whether a replica stays connected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    Closes,
}

/// The point in a turn at which a replica gets data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    BeforeReplies,
    AfterReplies,
}

impl Round {
    /// `log_start` is the offset of the oldest byte of the log that is in memory.
    fn of(replica: &Replica, log_start: u64) -> Round {
        let reads_log = replica.stage == Stage::Online && replica.next >= Some(log_start);
        if reads_log { Round::BeforeReplies } else { Round::AfterReplies }
    }
}

/// A snapshot that replicas wait for.
#[derive(Clone, Copy)]
pub(crate) struct WantedSync {
    contents: Contents,
    is_streamed: bool,
    /// Whether a replica may need a format that Redis 7.0 can read.
    needs_older_format: bool,
}

// ---- the beginning of a synchronization

impl Node {
    /// Makes a client a replica (SYNC, PSYNC). The replica continues with the log, or waits for a
    /// snapshot.
    pub(crate) fn sync(&mut self, client: ClientId, position: Option<PsyncRequest>) {
        let now_ms = self.core.now.ms();
        let Some(mut client) = self.core.clients.take_by_id(client) else { return };
        client.flags |= ClientFlags::REPLICA;
        let replica = Replica::new(&mut client, position.is_none(), now_ms);
        let (id, token) = (client.id, client.token);
        self.core.clients.put_back(client);
        log::info!("Replica {} asks for synchronization", replica.name());
        let mut feed = Feed {
            client: id,
            output: Output::default(),
            source: Source::Nothing,
            pace: Pace::KeepsUp,
        };
        if let Some(next) = position.as_ref().and_then(|at| self.resume_from(&replica, at)) {
            feed.output.append(&continue_line(&replica, &self.core.replication.history));
            feed.source = Source::Log;
            let stage = Stage::Online;
            let has_caught_up = next >= self.core.log.start();
            let next = Some(next);
            let replica = Replica { stage, next, answers: true, has_caught_up, ..replica };
            self.core.replication.replicas.add(replica);
            self.feeds.list.push(feed);
            return;
        }
        self.core.stats.full_syncs += 1;
        if self.core.config.repl_disable_tcp_nodelay
            && let Some(connection) = self.connections.get(token)
        {
            // An error is ignored, because this option only saves bandwidth.
            let _ = connection.socket.set_nodelay(false);
        }
        self.core.open_backlog();
        self.core.replication.replicas.add(replica);
        self.feeds.list.push(feed);
        self.join_snapshot(id);
    }

    /// Returns the offset in the log from which a replica can continue. If a full synchronization
    /// is necessary, logs the reason and returns `None`.
    fn resume_from(&mut self, replica: &Replica, position: &PsyncRequest) -> Option<u64> {
        let (core, name) = (&mut self.core, replica.name());
        let (history, kept) = (&core.replication.history, core.kept_log());
        let resumed = psync::resume(history, &kept, position)
            .and_then(|next| core.log.has_backlog().then_some(next).ok_or(Refusal::NotInLog));
        let (asked, next) = (String::from_utf8_lossy(&position.id), position.next);
        match &resumed {
            Ok(offset) => log::info!(
                "Partial resynchronization request from {name} accepted. Sending {} bytes of \
                 backlog starting from offset {next}.",
                kept.end() - offset
            ),
            Err(Refusal::Requested) => log::info!("Full resync requested by replica {name}"),
            Err(Refusal::OtherHistory) => log::info!(
                "Partial resynchronization not accepted: Replication ID mismatch (Replica asked \
                 for '{asked}', my replication IDs are '{}' and '{}')",
                history.id,
                history.previous_id()
            ),
            Err(Refusal::Diverged { end }) => log::info!(
                "Partial resynchronization not accepted: Requested offset for second ID was \
                 {next}, but I can reply up to {end}"
            ),
            Err(Refusal::NotInLog) => log::info!(
                "Unable to partial resync with replica {name} for lack of backlog (Replica \
                 request was: {next})."
            ),
        }
        match resumed {
            Ok(_) => core.stats.partial_syncs += 1,
            Err(Refusal::Requested) => {}
            Err(_) => core.stats.partial_syncs_refused += 1,
        }
        resumed.ok()
    }

    /// Lets a replica wait for the file that is being written for other replicas, or for a new
    /// snapshot.
    fn join_snapshot(&mut self, id: ClientId) {
        if self.saver.stream.is_some() {
            log::info!("Current BGSAVE has socket target. Waiting for next BGSAVE for SYNC");
        } else if self.saver.is_saving() {
            if self.may_share_file(id) {
                log::info!("Waiting for end of BGSAVE for SYNC");
                self.begin_full_sync(id, self.feeds.snapshot_offset, false);
            } else {
                log::info!(
                    "Can't attach the replica to the current BGSAVE. Waiting for next BGSAVE for \
                     SYNC"
                );
            }
        } else {
            self.start_wanted_save();
        }
    }

    /// Whether a replica can use the file that is being written. The log must still have all
    /// changes since the start of the file. That is certain if another replica waits for this file
    /// and the changes. A replica that wants only the snapshot does not need the changes.
    fn may_share_file(&self, id: ClientId) -> bool {
        let replicas = &self.core.replication.replicas;
        let joined = || replicas.iter().filter(|other| other.stage == Stage::Joined);
        replicas.get(id).is_some_and(|replica| {
            let wanted = &replica.introduction;
            wanted.contents == Contents::ALL
                && joined().any(|other| wanted.snapshot_only || other.next.is_some())
        })
    }

    /// Returns the next snapshot that replicas wait for, if it must begin now. All replicas that
    /// want the same contents share it (Redis: shouldStartChildReplication).
    pub(crate) fn wanted_sync(&self) -> Option<WantedSync> {
        let (config, now_ms) = (&self.core.config, self.core.now.ms());
        let waiting = || {
            self.core.replication.replicas.iter().filter(|replica| replica.stage == Stage::Waits)
        };
        let contents = waiting().next()?.introduction.contents;
        let group = || waiting().filter(|replica| replica.introduction.contents == contents);
        let takes_streams =
            group().all(|it| it.introduction.capabilities.contains(Capabilities::EOF));
        let is_streamed = (config.repl_diskless_sync || contents != Contents::ALL) && takes_streams;
        let enough = config.repl_diskless_sync_max_replicas as usize;
        let delay_s = u64::from(config.repl_diskless_sync_delay);
        let is_due = !(config.repl_diskless_sync && takes_streams)
            || enough > 0 && group().count() >= enough
            || group().any(|replica| replica.lag_s(now_ms) >= delay_s);
        let needs_older_format =
            group().any(|it| self.core.replication.replicas.needs_older_format(it));
        is_due.then_some(WantedSync { contents, is_streamed, needs_older_format })
    }

    /// Begins a snapshot for the replicas that wait for one.
    pub(crate) fn start_sync(&mut self, wanted: WantedSync) {
        let WantedSync { contents, is_streamed, needs_older_format } = wanted;
        self.core.snapshots.is_for_older = needs_older_format;
        let target = if is_streamed { "replicas sockets" } else { "disk" };
        log::info!("Starting BGSAVE for SYNC with target: {target}");
        let has_started = match is_streamed {
            true => self.start_stream(contents),
            false => self.start_background_save(),
        };
        self.core.snapshots.is_for_older = false;
        let members: Vec<ClientId> = self
            .core
            .replication
            .replicas
            .iter()
            .filter(|it| it.stage == Stage::Waits && it.introduction.contents == contents)
            .map(|replica| replica.client)
            .collect();
        if !has_started {
            log::warn!("BGSAVE for replication failed");
            members.into_iter().for_each(|id| self.refuse_sync(id));
            return;
        }
        self.saver.is_for_replicas = !is_streamed;
        self.saver.writing.iter().for_each(Writing::keep_cached);
        // The replicas do not know which database is selected.
        self.core.log.select_again();
        self.feeds.snapshot_offset = self.core.log.end();
        self.feeds.mark = rng::hex_id();
        for id in members {
            self.begin_full_sync(id, self.feeds.snapshot_offset, is_streamed);
        }
    }

    /// Tells a replica that its snapshot has begun at this offset of the log.
    fn begin_full_sync(&mut self, id: ClientId, offset: u64, is_streamed: bool) {
        let Some(replica) = self.core.replication.replicas.get_mut(id) else { return };
        let Some(feed) = self.feeds.list.iter_mut().find(|feed| feed.client == id) else { return };
        replica.stage = Stage::Joined;
        replica.next = (!replica.introduction.snapshot_only).then_some(offset);
        if !replica.uses_sync {
            let history = &self.core.replication.history.id;
            feed.output.append(format!("+FULLRESYNC {history} {offset}\r\n").as_bytes());
        }
        if is_streamed {
            feed.output.append(format!("$EOF:{}\r\n", self.feeds.mark).as_bytes());
            feed.source = Source::Stream;
        }
    }

    /// Replies that there will be no snapshot, and closes the connection.
    fn refuse_sync(&mut self, id: ClientId) {
        self.core.replication.replicas.remove(id, self.core.now.ms());
        self.feeds.list.retain(|feed| feed.client != id);
        let Some(mut client) = self.core.clients.take_by_id(id) else { return };
        client.flags -= ClientFlags::REPLICA;
        client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        self.core.clients.put_back(client);
        self.answer(Some(id), Err(Error::err("BGSAVE failed, replication can't continue")));
    }
}

fn continue_line(replica: &Replica, history: &History) -> Vec<u8> {
    if replica.introduction.capabilities.contains(Capabilities::PSYNC2) {
        format!("+CONTINUE {}\r\n", history.id).into_bytes()
    } else {
        b"+CONTINUE\r\n".to_vec()
    }
}

// ---- snapshots

impl Node {
    /// Call this when the file of a snapshot is complete or has failed. Starts to send the file to
    /// the replicas that wait for it. If the snapshot has failed, closes these replicas.
    pub(crate) fn serve_snapshot(&mut self, is_saved: bool, path: &Path) {
        let replicas = self.core.replication.replicas.iter();
        let members: Vec<ClientId> = replicas
            .filter(|replica| replica.stage == Stage::Joined)
            .map(|replica| replica.client)
            .collect();
        if members.is_empty() {
            return;
        }
        for id in members {
            let served = if is_saved { self.serve_file(id, path) } else { Ok(()) };
            if let Err(error) = &served {
                log::warn!("SYNC failed. Can't open/stat DB after BGSAVE: {}", strerror(error));
            } else if !is_saved {
                log::warn!("SYNC failed. BGSAVE child returned an error");
            }
            if served.is_err() || !is_saved {
                self.close_by_id(id);
            }
        }
        if is_saved {
            self.drop_sync_file(path);
        }
    }

    /// Closes the connections of all replicas, because the history of the log changes.
    pub(crate) fn close_replicas(&mut self) {
        let replicas = self.core.replication.replicas.iter();
        let ids: Vec<ClientId> = replicas.map(|replica| replica.client).collect();
        ids.into_iter().for_each(|id| self.close_by_id(id));
    }

    pub(crate) fn close_by_id(&mut self, id: ClientId) {
        if let Some(token) = self.core.clients.token_of(id) {
            self.close(token);
        }
    }

    fn serve_file(&mut self, id: ClientId, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let left = file.bytes_now()?;
        if let Some(replica) = self.core.replication.replicas.get_mut(id)
            && let Some(feed) = self.feeds.list.iter_mut().find(|feed| feed.client == id)
        {
            replica.stage = Stage::Receives;
            feed.output.append(format!("${left}\r\n").as_bytes());
            feed.source = Source::File { file, left };
        }
        Ok(())
    }

    /// Removes the file if only replicas need it (rdb-del-sync-files). The file stays open until it
    /// is sent.
    fn drop_sync_file(&self, path: &Path) {
        let config = &self.core.config;
        if config.rdb_del_sync_files && config.save.is_empty() && !config.appendonly {
            log::info!(
                "Removing the RDB file {} used to feed replicas in a persistence-less instance",
                path.display()
            );
            let _ = disk().remove(&path);
        }
    }

    /// Cancels a save that was started only for replicas, if none of these replicas is left.
    fn give_up_useless_save(&mut self) {
        if !self.saver.is_for_replicas {
            return;
        }
        let is_useful = self.core.replication.replicas.iter().any(|it| it.stage == Stage::Joined);
        if !is_useful {
            self.saver.is_for_replicas = false;
            if self.core.config.save.is_empty() {
                log::info!("No replica needs the snapshot that is being saved. It is cancelled.");
                self.give_up_save();
            }
        }
    }
}

// ---- sending

impl Node {
    /// Sends new changes to the replicas that read the log from memory. Runs once per turn, before
    /// clients get their replies.
    pub(crate) fn feed_replicas(&mut self) {
        let wants_acks = std::mem::take(&mut self.core.replication.wants_acks);
        self.give_up_useless_save();
        self.feeds.have_work = false;
        if self.feeds.list.is_empty() {
            return;
        }
        if wants_acks && self.extends_log() {
            self.core.log.tell_replicas(&[b"REPLCONF", b"GETACK", b"*"]);
        }
        self.feed_each(Round::BeforeReplies);
        self.run_tasks();
    }

    /// Sends snapshots and older changes to the other replicas. Runs once per turn, after clients
    /// have got their replies.
    pub(crate) fn feed_syncing_replicas(&mut self) {
        if self.feeds.list.is_empty() && self.saver.stream.is_none() && self.feeds.spool.is_none() {
            return;
        }
        self.pump_stream();
        self.spool_log();
        self.feed_each(Round::AfterReplies);
        self.feeds.have_work |= self.can_pump_stream() || !self.core.tasks.is_empty();
    }

    /// Sends data to the replicas that belong to this round.
    #[inline(never)] // keeps the turns of a node without replicas short
    fn feed_each(&mut self, round: Round) {
        let log_start = self.core.log.start();
        let is_due = |replica: &Replica| Round::of(replica, log_start) == round;
        let clients = &self.core.clients;
        self.feeds.list.retain(|feed| clients.token_of(feed.client).is_some());
        let bytes_max = self.feed_bytes_max();
        let mut feeds = std::mem::take(&mut self.feeds.list);
        for feed in &mut feeds {
            if self.core.replication.replicas.get(feed.client).is_none_or(is_due)
                && let Some(token) = self.core.clients.token_of(feed.client)
                && self.feed(token, feed, bytes_max) == Fate::Closes
            {
                self.close(token);
            }
        }
        self.feeds.list = feeds;
    }

    /// Returns how many bytes each replica may get in this turn. The limit is low after a short
    /// turn, so that the next requests do not wait long. A long turn can add many bytes to the log,
    /// so the limit grows with the duration of the turn.
    fn feed_bytes_max(&self) -> usize {
        const BYTES_PER_NS: usize = 2;
        let turn_ns = self.turn_started.elapsed_ns() as usize;
        (turn_ns * BYTES_PER_NS).clamp(SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN)
    }

    /// Sends data to one replica: as much as its socket accepts, up to `bytes_max`. A higher limit
    /// applies to bytes from the in-memory log, so that changes go to replicas before clients get
    /// the replies.
    fn feed(&mut self, token: usize, feed: &mut Feed, bytes_max: usize) -> Fate {
        if feed.has_lost_bytes() {
            self.note_spool_failure();
            return Fate::Closes;
        }
        let mut total = 0;
        while self.connections.get(token).is_some_and(|connection| connection.writable) {
            if total >= bytes_max {
                self.feeds.have_work = true;
                return Fate::Stays;
            }
            let next = match feed.output.pending() {
                0 if feed.is_behind() => self.next_of_slow(feed),
                0 => self.next_of(feed),
                _ => Next::Output,
            };
            let Some(connection) = self.connections.get_mut(token) else { return Fate::Stays };
            let (outcome, sent) = match next {
                Next::Output => connection.flush(&mut feed.output, bytes_max - total),
                Next::Log(next) => {
                    let mut reader = LogReader { log: &self.core.log, next };
                    let flushed = connection.flush(&mut reader, WRITE_BYTES_PER_TURN - total);
                    if let Some(it) = self.core.replication.replicas.get_mut(feed.client) {
                        it.next = Some(reader.next);
                    }
                    flushed
                }
                Next::Nothing => return Fate::Stays,
                Next::End => return Fate::Closes,
            };
            if let WriteOutcome::Closed(kind) = outcome {
                log::debug!("Error writing to replica: {kind}");
                return Fate::Closes;
            }
            if sent > 0 {
                if let Some(replica) = self.core.replication.replicas.get_mut(feed.client) {
                    replica.fed_ms = self.core.now.ms();
                }
                self.core.stats.net_output_bytes += sent as u64;
                self.core.stats.net_repl_output_bytes += sent as u64;
                total += sent;
            }
        }
        self.core.check_output_limits(token);
        Fate::Stays
    }

    /// Returns the data that a replica gets when its output is empty.
    fn next_of(&mut self, feed: &mut Feed) -> Next {
        let Some(replica) = self.core.replication.replicas.get_mut(feed.client) else {
            return Next::End;
        };
        match &mut feed.source {
            Source::Nothing | Source::Stream => return Next::Nothing,
            Source::File { left: 0, .. } => {
                log::info!("Synchronization with replica {} succeeded", replica.name());
                feed.source = Source::Log;
            }
            Source::File { file, left } => {
                return match read_piece(file, *left) {
                    Ok(piece) => {
                        *left -= piece.len() as u64;
                        feed.output.push_shared(piece);
                        Next::Output
                    }
                    Err(error) => {
                        log::warn!("Read error sending DB to replica: {}", strerror(&error));
                        Next::End
                    }
                };
            }
            Source::StreamEnd => {
                log::info!(
                    "Streamed RDB transfer with replica {} succeeded (socket). Waiting for \
                     REPLCONF ACK from replica to enable streaming",
                    replica.name()
                );
                replica.answers = false;
                feed.source = Source::LogAfterAck;
            }
            Source::LogAfterAck if replica.answers => feed.source = Source::Log,
            Source::LogAfterAck => return Next::Nothing,
            Source::Log => {
                let log = &self.core.log;
                // A replica reads the log only after it has loaded its snapshot.
                if replica.first_gap_bytes.is_none() && (replica.answers || replica.uses_sync) {
                    replica.first_gap_bytes = replica.next.map(|next| log.end() - next);
                }
                return match replica.next {
                    Some(next) if next < log.start() => self.next_of_spool(feed, next),
                    Some(next) if next < log.end() => Next::Log(next),
                    _ => {
                        if let Some(gap_bytes) = &mut replica.first_gap_bytes {
                            (*gap_bytes, replica.has_caught_up) = (0, true);
                        }
                        replica.fed_ms = self.core.now.ms();
                        Next::Nothing
                    }
                };
            }
        }
        if replica.introduction.snapshot_only {
            log::info!(
                "RDB transfer completed, rdb only replica ({}) should be disconnected asap",
                replica.name()
            );
            return Next::End;
        }
        if replica.stage != Stage::Online {
            replica.stage = Stage::Online;
            replica.acked_ms = self.core.now.ms();
        }
        self.next_of(feed)
    }

    /// Returns the next data for a replica whose streamed snapshot is in a temporary file.
    fn next_of_slow(&mut self, feed: &mut Feed) -> Next {
        match feed.catch_up() {
            Ok(()) if feed.output.pending() > 0 => Next::Output,
            Ok(()) if feed.is_behind() => Next::Nothing,
            Ok(()) => self.next_of(feed),
            Err(error) => {
                log::warn!("Read error sending DB to replica: {}", strerror(&error));
                Next::End
            }
        }
    }

    /// Adds the next piece of the log to the output of a replica. This part of the log is only in
    /// the file `spool`.
    fn next_of_spool(&mut self, feed: &mut Feed, next: u64) -> Next {
        match self.feeds.spool.as_ref().map(|spool| spool.read(next)) {
            Some(Ok(piece)) => {
                if let Some(replica) = self.core.replication.replicas.get_mut(feed.client) {
                    replica.next = Some(next + piece.len() as u64);
                }
                feed.output.push_shared(piece);
                Next::Output
            }
            Some(Err(error)) => {
                log::warn!("Can't read the log for a replica: {}", strerror(&error));
                Next::End
            }
            None => Next::End,
        }
    }

    /// Closes a replica that has sent a command to which this node replies. Replies are not
    /// allowed, because the connection carries only the snapshot and the log.
    #[cold]
    pub(crate) fn close_rogue_replica(&mut self, token: usize) {
        let Some(client) = self.core.clients.get_mut(token) else { return };
        let reply = client.reply.output.iter().next().unwrap_or_default();
        let error = reply.first().filter(|&&kind| kind == b'-').map(|_| {
            let line = reply.split(|&byte| byte == b'\r').next().unwrap_or_default();
            String::from_utf8_lossy(&line[1..]).into_owned()
        });
        let Some(client) = self.core.clients.get(token) else { return };
        let command = client.last_command.map_or("NULL", |id| self.core.command_name(id));
        if let Some(error) = error {
            log::warn!(
                "== CRITICAL == This master is sending an error to its replica: '{error}' after \
                 processing the command '{command}'"
            );
        }
        log::warn!(
            "Replica generated a reply to command '{command}', disconnecting it: {}",
            self.core.describe_client(client)
        );
        self.close(token);
    }
}

/// The next data for a replica.
enum Next {
    /// The output of its feed.
    Output,
    /// The log from this offset on.
    Log(u64),
    /// Nothing now.
    Nothing,
    /// Nothing. The connection must be closed.
    End,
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

// ---- the cron

impl Node {
    /// Sends pings, closes silent replicas, and frees an unused backlog. Runs once per second
    /// (Redis: replicationCron).
    pub(crate) fn replication_cron(&mut self) {
        self.feeds.seconds += 1;
        let period_s = u64::from(self.core.config.repl_ping_replica_period);
        let is_ping_due = self.feeds.seconds.is_multiple_of(period_s);
        self.held_cron();
        if self.core.replication.replicas.is_empty() {
            return self.close_unused_backlog();
        }
        if is_ping_due && self.extends_log() {
            self.core.log.tell_replicas(&[b"PING"]);
        }
        // An empty line shows a waiting replica that this node is alive.
        for feed in self.feeds.list.iter_mut().filter(|it| matches!(it.source, Source::Nothing)) {
            feed.output.append(b"\n");
        }
        self.close_silent_replicas();
    }

    /// Whether this node may add commands to the log. In a failover, the log must stay as it is
    /// until the new primary has all of it.
    fn extends_log(&self) -> bool {
        !self.core.is_replica()
            && self.core.replication.failover.is_none()
            && !self.core.pause.is_for_failover()
    }

    fn close_silent_replicas(&mut self) {
        let now_ms = self.core.now.ms();
        let timeout_s = u64::from(self.core.config.repl_timeout);
        let mut silent = Vec::new();
        for feed in &self.feeds.list {
            let Some(replica) = self.core.replication.replicas.get(feed.client) else { continue };
            let is_stuck = now_ms.saturating_sub(replica.fed_ms) / 1000 > timeout_s;
            let stage = match feed.source {
                Source::Log | Source::LogAfterAck
                    if !replica.uses_sync && replica.lag_s(now_ms) > timeout_s =>
                {
                    "streaming"
                }
                // A replica that stops reading while it catches up makes the log grow.
                Source::Log
                    if is_stuck
                        && !replica.has_caught_up
                        && (replica.answers || replica.uses_sync) =>
                {
                    "full"
                }
                // While a replica does not read its snapshot, the log grows.
                Source::File { .. } | Source::Stream | Source::StreamEnd
                    if feed.output.pending() > 0 && is_stuck =>
                {
                    "full"
                }
                _ => continue,
            };
            log::warn!("Disconnecting timedout replica ({stage} sync): {}", replica.name());
            silent.push(feed.client);
        }
        silent.into_iter().for_each(|id| self.close_by_id(id));
    }

    /// Frees the backlog if the node has had no replicas for `repl-backlog-ttl` seconds. Later
    /// changes are missing in the log, so a new history begins.
    fn close_unused_backlog(&mut self) {
        let ttl_s = self.core.config.repl_backlog_ttl;
        let none_since_ms = self.core.replication.replicas.none_since_ms;
        let idle_s = self.core.now.ms().saturating_sub(none_since_ms) / 1000;
        let is_used = self.core.is_replica() || !self.core.log.has_backlog();
        if !is_used && ttl_s > 0 && idle_s > ttl_s {
            self.core.replication.history.restart();
            self.core.follow_changes(Follower::Replicas, false);
            log::info!(
                "Replication backlog freed after {ttl_s} seconds without connected replicas."
            );
        }
    }
}
