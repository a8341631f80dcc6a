//! Runs the commands that the primary sends, and keeps their bytes in the log. So the log of a
//! replica has the same bytes as the log of its primary, at the same offsets. A command that
//! fails ends the link before its bytes reach the log. So the replica never confirms that command.

use arrayvec::ArrayVec;

use super::DataState;
use super::primary_link::{Stage, Turn};
use crate::base::limits::{PIPELINE_BATCH, READ_BYTES_PER_TURN, REQUESTS_PER_TURN};
use crate::clients::Client;
use crate::clients::client::ClientFlags;
use crate::dispatch::execute::Request;
use crate::keyspace::ExpireMode;
use crate::log::ReplicationId;
use crate::resp::request::{Batch, Limits, Parser, Sender};
use crate::resp::{Args, write_command};
use crate::server::Node;

/// The stream of commands from the primary.
#[derive(Default)]
pub struct Stream {
    parser: Parser,
    /// The bytes of a transaction whose EXEC has not arrived. The log gets only complete
    /// transactions.
    open: Vec<u8>,
    /// Whether the input may have more complete commands.
    has_more: bool,
    /// Whether the primary has asked for the offset (REPLCONF GETACK).
    is_asked: bool,
}

/// Why a turn of the stream has ended.
enum Stop {
    Starved,
    Yield,
    /// The stream is invalid.
    Broken,
    /// A command has failed for this reason.
    Failed(String),
    /// The connection to the primary was closed. The link has been replaced.
    Closed,
}

impl Node {
    /// Runs commands from the stream, up to the limit of one turn.
    pub(crate) fn stream_on(&mut self, token: usize, mut stream: Box<Stream>) -> (Stage, Turn) {
        if self.holds_stream() {
            return self.hold_stream(token, stream);
        }
        if !stream.has_more && !self.receive_upstream(token) {
            return (Stage::Idle, Turn::Lost { retries: true });
        }
        let Some(connection) = self.connections.get_mut(token) else {
            return (Stage::Idle, Turn::Lost { retries: true });
        };
        let mut input = std::mem::take(&mut connection.query);
        let mut batch = self.batch.take().unwrap_or_default();
        let (consumed, stop) = self.run_stream(token, input.input(), &mut batch, &mut stream);
        input.consume(consumed);
        self.batch = Some(batch);
        if let Some(connection) = self.connections.get_mut(token) {
            connection.query = input;
        }
        stream.has_more = matches!(stop, Stop::Yield);
        self.note_unapplied(token, &stream);
        if std::mem::take(&mut stream.is_asked) {
            self.acknowledge();
        }
        let turn = match stop {
            Stop::Starved => self.wait_for_input(token),
            Stop::Yield => Turn::Continues,
            Stop::Broken => Turn::Lost { retries: true },
            Stop::Failed(words) => {
                self.leave_history(words);
                Turn::Replaced
            }
            Stop::Closed => Turn::Replaced,
        };
        (Stage::Stream(stream), turn)
    }

    /// Lets the commands of the primary wait until the cron continues the stream. During CLIENT
    /// PAUSE, the replica still receives them until its buffer is full.
    fn hold_stream(&mut self, token: usize, mut stream: Box<Stream>) -> (Stage, Turn) {
        let is_paused = self.core.clients.pause().mode().is_some();
        let has_room = self.connections.get(token).is_some_and(|connection| {
            !connection.socket.is_peer_closed()
                && connection.query.input().len() < READ_BYTES_PER_TURN
        });
        if is_paused && has_room {
            if !self.receive_upstream(token) {
                return (Stage::Idle, Turn::Lost { retries: true });
            }
            stream.has_more = true;
            self.note_unapplied(token, &stream);
        }
        (Stage::Stream(stream), Turn::Waits)
    }

    fn note_unapplied(&mut self, token: usize, stream: &Stream) {
        if let Some(upstream) = &mut self.core.replication.upstream
            && let Some(connection) = self.connections.get(token)
        {
            upstream.unapplied_bytes = (stream.open.len() + connection.query.input().len()) as u64;
        }
    }

    /// Whether the commands of the primary must wait.
    fn holds_stream(&self) -> bool {
        let core = &self.core;
        core.clients.pause().mode().is_some()
            || core.is_loading()
            || core.aof.is_behind()
            || self.stream_waits_for_disk()
    }

    /// Whether the commands of the primary wait because the append-only file cannot be written.
    pub(crate) fn stream_waits_for_disk(&self) -> bool {
        let core = &self.core;
        core.aof.error().is_some()
            && (!core.config.replica_ignore_disk_write_errors || core.aof.is_behind())
    }

    /// Runs the commands of the input, up to the limit of one turn. Returns the number of processed
    /// bytes, and the reason to stop.
    fn run_stream(
        &mut self,
        token: usize,
        input: &[u8],
        batch: &mut Batch,
        stream: &mut Stream,
    ) -> (usize, Stop) {
        let limits =
            Limits { bulk_bytes_max: i64::MAX, authenticated: true, sender: Sender::Primary };
        let (mut done, mut count) = (0, 0);
        loop {
            let rest = &input[done..];
            let progress = match stream.parser.parse(rest, &limits, batch, PIPELINE_BATCH) {
                Ok(progress) => progress,
                Err(error) => {
                    log::warn!("Protocol error ({}) from the primary", error.log_reason());
                    return (done, Stop::Broken);
                }
            };
            let bytes = &rest[..progress.consumed];
            let Some((whole, failure)) = self.apply_batch(token, bytes, batch, stream) else {
                return (done, Stop::Closed);
            };
            self.keep_in_log(token, &bytes[..whole], stream);
            if let Some(words) = failure {
                return (done, Stop::Failed(words));
            }
            stream.open.extend_from_slice(&bytes[whole..]);
            done += progress.consumed;
            count += batch.len();
            if progress.starved {
                return (done, Stop::Starved);
            }
            if count >= REQUESTS_PER_TURN {
                return (done, Stop::Yield);
            }
        }
    }

    /// Runs the commands of a batch, until a command fails. Returns the number of bytes of `input`
    /// that have taken effect, and the failure. Without a failure, the other bytes belong to an
    /// open transaction. Returns `None` if the connection to the primary was closed.
    fn apply_batch(
        &mut self,
        token: usize,
        input: &[u8],
        batch: &Batch,
        stream: &mut Stream,
    ) -> Option<(usize, Option<String>)> {
        let mut client = self.core.clients.take(token)?;
        let mut requests = ArrayVec::new();
        self.resolve_batch(client.db, input, batch, &mut requests);
        let mut before_multi = 0;
        for (index, request) in requests.iter().enumerate() {
            if asks_for_offset(request.args) {
                stream.is_asked = true;
            } else {
                self.apply_as_replica(&mut client, request);
                if let Some(words) = self.take_divergence() {
                    self.core.clients.put_back(client);
                    return Some((before_multi, Some(words)));
                }
                client = self.after_request(client)?;
            }
            if !client.is(ClientFlags::MULTI) {
                before_multi = batch.end(index);
            }
        }
        let whole = if client.is(ClientFlags::MULTI) { before_multi } else { input.len() };
        self.core.clients.put_back(client);
        Some((whole, None))
    }

    /// Returns why the last command of the primary has left this replica with other data. On a
    /// writable replica, errors about the data are expected, because clients change the data.
    #[inline]
    fn take_divergence(&mut self) -> Option<String> {
        let failed = self.core.replication.failed_command.take()?;
        (self.core.config.replica_read_only || !failed.is_understood).then_some(failed.words)
    }

    /// Call this when the data no longer follows from the log. The replicas of this node need a
    /// full synchronization. If this node is a replica, it needs one, too.
    pub(crate) fn leave_history(&mut self, words: String) {
        self.close_replicas();
        if !self.core.is_replica() {
            return self.core.replication.history.restart();
        }
        self.core.replication.data = DataState::Diverged;
        self.note_sync_failure(&words);
        self.lose_link(true);
    }

    /// Runs a command of the primary. Expired keys still exist for this command, because the
    /// primary decides when they are deleted.
    fn apply_as_replica(&mut self, client: &mut Client, request: &Request<'_>) {
        self.core.log.set_applying(true);
        self.core.keyspace.set_expire_mode(ExpireMode::Ignore);
        self.run_from_primary(client, request);
        self.core.settle_expiry();
        self.core.log.set_applying(false);
    }

    /// Appends the bytes of executed commands to the log. These bytes complete the transaction in
    /// `stream.open`, if there is one. The log must have every command that has run. Otherwise
    /// the command would run again after a lost link, or after the base of a rewrite.
    fn keep_in_log(&mut self, token: usize, bytes: &[u8], stream: &mut Stream) {
        let Some(client) = self.core.clients.get(token).filter(|_| !bytes.is_empty()) else {
            return;
        };
        stream.open.extend_from_slice(bytes);
        if let Some(upstream) = &mut self.core.replication.upstream {
            upstream.db = client.db;
        }
        self.core.log.append(&mut stream.open);
    }

    /// Sends the offset of this replica to the primary (REPLCONF ACK).
    pub(crate) fn acknowledge(&mut self) {
        let offset = self.core.log.end().to_string();
        let synced = self.core.aof.synced_offset().map(|offset| offset.to_string());
        let mut args: Vec<&[u8]> = vec![b"REPLCONF", b"ACK", offset.as_bytes()];
        if let Some(synced) = &synced {
            args.extend([&b"FACK"[..], synced.as_bytes()]);
        }
        let mut bytes = Vec::new();
        write_command(&mut bytes, args.into_iter());
        self.tell_primary(&bytes);
    }

    /// Continues the stream at this replica's position, without a snapshot. `id` is the replication
    /// ID that the primary has sent, if any.
    pub(crate) fn continue_stream(&mut self, id: Option<ReplicationId>) -> Stage {
        log::info!("Successful partial resynchronization with master.");
        let offset = self.core.log.end();
        let history = &mut self.core.replication.history;
        if let Some(id) = id.filter(|id| *id != history.id) {
            log::info!("Master replication ID changed to {id}");
            history.previous = Some((std::mem::replace(&mut history.id, id), offset));
            // The replicas of this node learn the new ID when they connect again.
            self.close_replicas();
        }
        log::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
        let db = self.core.replication.upstream.as_ref().map_or(0, |upstream| upstream.db);
        self.begin_stream(db)
    }
}

/// Whether a command is REPLCONF GETACK.
fn asks_for_offset(args: Args<'_>) -> bool {
    args.len() > 1
        && args.at(0).eq_ignore_ascii_case(b"REPLCONF")
        && args.at(1).eq_ignore_ascii_case(b"GETACK")
}
