//! The replica's side of replication: reads from the primary's socket and applies its commands.
//! After the handshake, the connection is a client with the `PRIMARY` flag.
//!
//! `serve_primary` passes the input either to the snapshot loader, during a full sync, or to
//! `run_commands`. Applied commands are appended verbatim to this node's write log, from which its
//! own AOF and replicas are fed.

use arrayvec::ArrayVec;
use base::io::clock;
use base::io::net::ReadOutcome;
use base::limits::{
    INDEXING_UNITS_PER_TURN, PIPELINE_BATCH, READ_BYTES_PER_TURN, REQUESTS_PER_TURN,
};
use base::numbers::parse_i64;
use base::resp::request::RequestBatch;
use base::resp::{Args, ProtocolError};
use clients::client::{Blocked, Client, ClientFlags, ClientKind};
use engine::core::Core;
use engine::core::value_limits::load_options;
use engine::dispatch::execute;
use persistence::replication::{AckReason, PrimaryConnection, Replication};
use persistence::snapshot::section::{DataEvent, may_change_keys};
use storage::keyspace::ExpireMode;

use super::EventLoop;
use super::connection::consume;
use super::connections::Connections;

/// Why no more commands from the primary are applied in this iteration.
enum Stop {
    /// The input holds no complete command.
    Starved,
    /// The limit for this iteration was reached.
    Yield,
    ProtocolError,
    /// A command failed for this reason, so the dataset has diverged from the primary's.
    Diverged(String),
    /// The connection is closed, or must be closed.
    Closing,
}

impl EventLoop {
    /// Advances the handshake or a full sync, or acknowledges the changes that have become durable.
    /// The AOF threads wake the loop after each write and each fsync.
    #[inline]
    pub(super) fn poll_primary_link(&mut self, core: &mut Core) {
        if core.replication.is_synchronizing() {
            if let Some(connected) = self.replicate(core, Replication::poll_handshake) {
                self.add_primary(core, connected);
            }
            let options = load_options(core);
            self.replicate(core, |replication, env| replication.poll_full_sync(options, env));
        } else if core.replication.owes_confirmation() {
            self.replicate(core, |replication, env| {
                replication.acknowledge(AckReason::Progress, env)
            });
        }
    }

    /// Turns the connection into a client once the handshake is complete.
    fn add_primary(&mut self, core: &mut Core, primary: PrimaryConnection) {
        let PrimaryConnection { connection, input, answer } = primary;
        let Some(token) = self.connections.add(core, &self.registry, connection) else { return };

        // This input must be processed before the next read, which might hit EOF.
        let connection = &mut self.connections[token];
        connection.query = input;
        connection.starved = false;

        let client = core.clients.get_mut(token).expect("the connection has a client");
        client.kind = ClientKind::Primary;
        client.flags |=
            ClientFlags::AUTHENTICATED | ClientFlags::UNRESTRICTED | ClientFlags::REPLY_OFF;
        client.update_mute();
        client.blocked = Some(Blocked::PrimaryLink);
        let id = client.id;
        self.replicate(core, |replication, env| replication.on_primary_connected(id, answer, env));
    }

    pub(super) fn primary_link_cron(&mut self, core: &mut Core) {
        let is_reading = !primary_waits_for_disk(core);
        self.replicate(core, |replication, env| replication.link_cron(is_reading, env));
    }

    /// Serves the connection to the primary.
    pub(super) fn serve_primary(&mut self, core: &mut Core, token: usize) {
        let replication = &mut core.replication;
        let is_current = core.clients.get(token).is_some_and(|client| {
            replication.primary_client() == Some(client.id) && !client.is(ClientFlags::CLOSE_ASAP)
        });

        if !is_current {
            self.close(core, token);
        } else if replication.wants_snapshot_bytes() {
            self.receive_snapshot(core, token);
        } else if !replication.lacks_primary() {
            if primary_must_wait(core) {
                self.read_ahead(core, token);
            } else {
                self.run_commands(core, token);
            }
        }
    }

    /// Reads once. Returns false if the connection has ended.
    fn read_primary(&mut self, core: &mut Core, token: usize) -> bool {
        let connection = &mut self.connections[token];
        if !connection.socket.is_readable() {
            return true;
        }

        if connection.query.capacity() < READ_BYTES_PER_TURN {
            connection.query.reserve_exact(READ_BYTES_PER_TURN - connection.query.len());
        }
        match connection.receive() {
            ReadOutcome::Bytes(bytes) => {
                core.stats.net_input_bytes += bytes as u64;
                core.stats.net_repl_input_bytes += bytes as u64;
                let now_ms = core.now().ms();
                core.replication.on_primary_input(now_ms);
                if let Some(client) = core.clients.get_mut(token) {
                    client.active_ms = now_ms;
                    client.traffic.input_bytes += bytes as u64;
                }
            }
            ReadOutcome::Nothing => {}
            ReadOutcome::Closed(error) => {
                self.replicate(core, |replication, env| replication.on_read_error(error, env));
                return false;
            }
        }
        true
    }

    /// Passes the input to the full sync. Reads first, unless input from the handshake is waiting.
    fn receive_snapshot(&mut self, core: &mut Core, token: usize) {
        let is_starved = std::mem::replace(&mut self.connections[token].starved, true);
        if is_starved && !self.read_primary(core, token) {
            return;
        }

        let mut input = std::mem::take(&mut self.connections[token].query);
        let count =
            self.replicate(core, |replication, env| replication.on_snapshot_bytes(&input, env));
        consume(&mut input, count);
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.query = input;
        if connection.socket.is_readable() && core.replication.wants_snapshot_bytes() {
            self.connections.enqueue(token);
        }
    }

    /// During CLIENT PAUSE, a replica still receives commands until its buffer is full.
    fn read_ahead(&mut self, core: &mut Core, token: usize) {
        let connection = &self.connections[token];
        let has_room =
            !connection.socket.is_peer_closed() && connection.query.len() < READ_BYTES_PER_TURN;
        if core.clients.pause().mode().is_some() && has_room && self.read_primary(core, token) {
            let connection = &mut self.connections[token];
            connection.starved = false;
            core.replication.set_unparsed_bytes(connection.query.len());
        }
    }

    /// Applies commands from the primary, up to the limit of one iteration.
    fn run_commands(&mut self, core: &mut Core, token: usize) {
        if self.connections[token].starved && !self.read_primary(core, token) {
            return;
        }

        let mut input = std::mem::take(&mut self.connections[token].query);
        let mut batch = self.batch.take().unwrap_or_default();
        let mut rest = &input[..];
        let mut count = 0;
        let mut wants_ack = false;
        let indexing_max = core.indexes().spent_units() + INDEXING_UNITS_PER_TURN;
        let stop = loop {
            if let Err(stop) =
                self.run_primary_batch(core, token, &mut rest, &mut batch, &mut wants_ack)
            {
                break stop;
            }
            count += batch.len();
            if count >= REQUESTS_PER_TURN || core.indexes().spent_units() >= indexing_max {
                break Stop::Yield;
            }
        };
        self.batch = Some(batch);

        if wants_ack {
            self.replicate(core, |replication, env| replication.acknowledge(AckReason::Asked, env));
        }
        match stop {
            Stop::Starved | Stop::Yield => {
                core.replication.set_unparsed_bytes(rest.len());
                let count = input.len() - rest.len();
                consume(&mut input, count);
                let connection = &mut self.connections[token];
                connection.query = input;
                connection.starved = matches!(stop, Stop::Starved);
                if !connection.starved || connection.socket.is_readable() {
                    self.connections.enqueue(token);
                }
            }
            Stop::ProtocolError => self.replicate(core, Replication::reconnect),
            Stop::Diverged(reason) => {
                self.replicate(core, |replication, env| replication.leave_history(&reason, env))
            }
            Stop::Closing => {
                self.run_tasks(core);
                self.close(core, token);
            }
        }
    }

    /// Applies one batch from the start of `input`, and appends its bytes to the write log. Sets
    /// `wants_ack` if the batch contains REPLCONF GETACK. `Ok` means that another batch may follow.
    fn run_primary_batch(
        &mut self,
        core: &mut Core,
        token: usize,
        input: &mut &[u8],
        batch: &mut RequestBatch,
        wants_ack: &mut bool,
    ) -> Result<(), Stop> {
        let parsed = core.replication.parse_commands(input, batch, PIPELINE_BATCH);
        let progress = parsed.map_err(report_protocol_error)?;
        let (bytes, rest) = input.split_at(progress.consumed);
        *input = rest;

        let mut client = core.clients.take(token).ok_or(Stop::Closing)?;
        client.db = core.replication.stream_db().unwrap_or(0);
        let mut requests = ArrayVec::new();
        self.resolve_batch(core, &client, bytes, batch, &mut requests);
        for request in &mut requests {
            request.resolve_logged(core, self.table);
        }

        // Both are positions in `bytes`. `applied` excludes a transaction that is still open, and
        // `changed` is the end of the last command that may have changed data.
        let mut applied = 0;
        let mut changed = None;
        let mut stop = None;
        for (index, request) in requests.iter().enumerate() {
            if asks_for_ack(request.args) {
                *wants_ack = true;
                note_primary_time(core, request.args);
            } else {
                self.apply_from_primary(core, &mut client, request);
                if !is_heartbeat(request.args) {
                    changed = Some(batch.end(index));
                }

                let is_read_only = core.is_read_only_replica();
                if let Some(reason) = core.replication.take_divergence(is_read_only) {
                    stop = Some(Stop::Diverged(reason));
                    break;
                }
            }

            if !client.is(ClientFlags::MULTI) {
                applied = batch.end(index);
            }
            // The link may drop during a busy script, but what has run must still reach the log.
            if client.is(ClientFlags::CLOSE_ASAP) {
                stop = Some(Stop::Closing);
                break;
            }
            client = self.after_request(core, client).ok_or(Stop::Closing)?;
        }

        if stop.is_none() && !client.is(ClientFlags::MULTI) {
            applied = bytes.len();
        }
        if log_batch(core, client, bytes, applied) {
            note_quiet_end(core, &requests, batch, applied);
        }
        note_last_change(core, changed, applied);

        match stop {
            Some(stop) => Err(stop),
            None if progress.starved => Err(Stop::Starved),
            None => Ok(()),
        }
    }

    /// Runs one command. It still sees expired keys, because only the primary may delete them.
    #[inline(always)] // every replicated command runs this
    fn apply_from_primary(
        &mut self,
        core: &mut Core,
        client: &mut Client,
        request: &execute::Request<'_>,
    ) {
        core.log.set_applying(true);
        core.keyspace.set_expire_mode(ExpireMode::Ignore);
        execute::apply(core, client, self.table, self, request);
        core.update_expire_mode();
        core.log.set_applying(false);

        // Unblocked clients will read this change before the batch ends.
        if core.keyspace.effects.waiting.has_ready() && core.quorum().is_required() {
            core.durability.note_own_change();
        }
    }
}

#[cold]
fn report_protocol_error(error: ProtocolError) -> Stop {
    log::warn!("Protocol error ({}) from the primary", error.log_reason());
    Stop::ProtocolError
}

/// Puts the client back, and appends the `applied` bytes of its batch to the log. Returns false,
/// and logs nothing, if it is no longer the primary. Even a failed transaction can cause that.
#[inline]
fn log_batch(core: &mut Core, client: Box<Client>, bytes: &[u8], applied: usize) -> bool {
    let db = client.db;
    let id = client.id;
    core.clients.put_back(client);

    let is_primary = core.replication.primary_client() == Some(id);
    if is_primary {
        core.replication.on_commands(&bytes[..applied], &bytes[applied..], db, &mut core.log);
    }
    is_primary
}

/// Makes readers wait for the commit of a logged batch, whose last change ends at byte `changed`.
#[inline]
fn note_last_change(core: &mut Core, changed: Option<usize>, applied: usize) {
    if let Some(changed) = changed
        && applied > 0
        && core.quorum().is_required()
    {
        let unchanged_bytes = applied.saturating_sub(changed) as u64;
        core.durability.note_copied_change(core.log.end().saturating_sub(unchanged_bytes));
    }
}

/// Tells the change feed how many of the `applied` bytes of a batch follow its last change.
fn note_quiet_end(
    core: &mut Core,
    requests: &[execute::Request<'_>],
    batch: &RequestBatch,
    applied: usize,
) {
    if core.data_rules().needs_complete_log {
        let last = requests.iter().rposition(|request| may_change_keys(request.args));
        let quiet_bytes = applied.saturating_sub(last.map_or(0, |last| batch.end(last))) as u64;
        core.note_data_event(DataEvent::Quiet(core.log.end() - quiet_bytes..core.log.end()));
    }
}

/// Resumes the link without waiting for a socket event, for example after a pause or a busy script.
pub(super) fn resume(core: &Core, connections: &mut Connections) {
    if let Some(token) = primary_token(core) {
        connections.enqueue(token);
    }
}

fn primary_token(core: &Core) -> Option<usize> {
    core.clients.token_of(core.replication.primary_client()?)
}

pub(super) fn send_to_primary(core: &mut Core, bytes: &[u8]) {
    let Some(token) = primary_token(core) else { return };
    // Replies to the primary are muted, so the bytes go directly to the output.
    if let Some(client) = core.clients.get_mut(token) {
        client.reply.output.append(bytes);
    }
    core.clients.list_for_writing(token);
}

/// Whether commands from the primary must wait. The cron resumes them.
fn primary_must_wait(core: &Core) -> bool {
    core.clients.pause().mode().is_some()
        || core.is_loading()
        || core.aof.is_behind()
        || primary_waits_for_disk(core)
}

/// Whether commands from the primary must wait because the AOF cannot be written.
fn primary_waits_for_disk(core: &Core) -> bool {
    core.aof.error().is_some()
        && (!core.config.replica_ignore_disk_write_errors || core.aof.is_behind())
}

/// Whether a command is REPLCONF GETACK.
fn asks_for_ack(args: Args<'_>) -> bool {
    args.len() > 1
        && args.at(0).eq_ignore_ascii_case(b"REPLCONF")
        && args.at(1).eq_ignore_ascii_case(b"GETACK")
}

/// Records the primary's clock. A replica that finds a key expired by its own clock asks the
/// primary about it (REPLCONF EXPIRE), which answers with its time in REPLCONF GETACK.
fn note_primary_time(core: &mut Core, args: Args<'_>) {
    if let Some(primary_ms) = args.get(2).and_then(parse_i64) {
        core.durability.due_keys.on_answer(primary_ms, clock::now_ms());
    }
}

/// Whether a command is the periodic PING. A PING with an argument is not, because it carries
/// replicated cluster metadata (a shard log entry).
fn is_heartbeat(args: Args<'_>) -> bool {
    args.len() == 1 && args.at(0).eq_ignore_ascii_case(b"PING")
}
