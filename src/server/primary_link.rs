//! Connects a replica's link with the socket of the primary, and runs the commands of the primary.
//! After the handshake, the connection is a client with the flag `PRIMARY`.

use arrayvec::ArrayVec;

use super::Node;
use crate::base::limits::{PIPELINE_BATCH, READ_BYTES_PER_TURN, REQUESTS_PER_TURN};
use crate::clients::client::{Blocked, ClientFlags};
use crate::io::net::ReadOutcome;
use crate::keyspace::ExpireMode;
use crate::replication::{Connected, Replication};
use crate::resp::Args;
use crate::resp::request::Batch;

/// Why the commands of the primary do not continue in this turn.
enum Stop {
    Starved,
    Yield,
    ProtocolError,
    /// A command has failed for this reason.
    Diverged(String),
    /// The connection was closed while a command ran.
    Closed,
}

impl Node {
    /// Continues the handshake or a full sync.
    #[inline]
    pub(crate) fn poll_primary_link(&mut self) {
        if self.core.replication.is_synchronizing() {
            if let Some(connected) = self.replicate(Replication::poll_handshake) {
                self.add_primary(connected);
            }
            let options = self.core.load_options();
            self.replicate(|it, env| it.poll_full_sync(options, env));
        }
    }

    fn add_primary(&mut self, Connected { connection, input, answer }: Connected) {
        let Some(token) = self.add_connection(connection) else { return };
        // This input must be used before the next read, which may find the end of the connection.
        let connection = &mut self.connections[token];
        (connection.query, connection.starved) = (input.into(), false);
        let client = self.core.clients.get_mut(token).expect("the connection has a client");
        client.flags |= ClientFlags::PRIMARY
            | ClientFlags::AUTHENTICATED
            | ClientFlags::ALL_RIGHTS
            | ClientFlags::REPLY_OFF;
        client.update_mute();
        client.blocked = Some(Blocked::PrimaryLink);
        let id = client.id;
        self.replicate(|it, env| it.on_primary_connected(id, answer, env));
    }

    fn primary_token(&self) -> Option<usize> {
        self.core.clients.token_of(self.core.replication.primary_client()?)
    }

    /// Lets the link continue without an event, for example after a pause or a busy script.
    pub(crate) fn resume_primary_link(&mut self) {
        self.primary_token().into_iter().for_each(|token| self.enqueue(token));
    }

    pub(super) fn send_to_primary(&mut self, bytes: &[u8]) {
        let Some(token) = self.primary_token() else { return };
        // Replies to the primary are muted, so the bytes go directly to the output.
        if let Some(client) = self.core.clients.get_mut(token) {
            client.reply.output.append(bytes);
        }
        self.core.clients.list_for_writing(token);
    }

    pub(crate) fn primary_link_cron(&mut self) {
        let is_reading = !self.primary_waits_for_disk();
        self.replicate(|it, env| it.link_cron(is_reading, env));
    }

    /// Serves the client of a primary.
    pub(crate) fn serve_primary(&mut self, token: usize) {
        let replication = &mut self.core.replication;
        let is_current = self.core.clients.get(token).is_some_and(|client| {
            replication.primary_client() == Some(client.id) && !client.is(ClientFlags::CLOSE_ASAP)
        });
        if !is_current {
            self.close(token);
        } else if replication.wants_snapshot_bytes() {
            self.receive_snapshot(token);
        } else if !replication.lacks_primary() {
            if self.primary_must_wait() { self.read_ahead(token) } else { self.run_commands(token) }
        }
    }

    /// Reads once. Returns false if the connection has ended.
    fn read_primary(&mut self, token: usize) -> bool {
        let connection = &mut self.connections[token];
        if !connection.socket.is_readable() {
            return true;
        }
        if connection.query.capacity() < READ_BYTES_PER_TURN {
            connection.query.reserve(READ_BYTES_PER_TURN - connection.query.input().len());
        }
        match connection.receive() {
            ReadOutcome::Bytes(bytes) => {
                let core = &mut *self.core;
                core.stats.net_input_bytes += bytes as u64;
                core.stats.net_repl_input_bytes += bytes as u64;
                core.replication.on_primary_input(core.now.ms());
                if let Some(client) = core.clients.get_mut(token) {
                    client.active_ms = core.now.ms();
                }
            }
            ReadOutcome::Nothing => {}
            ReadOutcome::Closed(error) => {
                self.replicate(|it, env| it.on_read_error(error, env));
                return false;
            }
        }
        true
    }

    fn receive_snapshot(&mut self, token: usize) {
        let is_starved = std::mem::replace(&mut self.connections[token].starved, true);
        if is_starved && !self.read_primary(token) {
            return;
        }
        let mut input = std::mem::take(&mut self.connections[token].query);
        input.consume(self.replicate(|it, env| it.on_snapshot_bytes(input.input(), env)));
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.query = input;
        if connection.socket.is_readable() && self.core.replication.wants_snapshot_bytes() {
            self.enqueue(token);
        }
    }

    /// Whether the commands of the primary wait. The cron continues them.
    fn primary_must_wait(&self) -> bool {
        let core = &self.core;
        core.clients.pause().mode().is_some()
            || core.is_loading()
            || core.aof.is_behind()
            || self.primary_waits_for_disk()
    }

    /// Whether the commands of the primary wait because the append-only file cannot be written.
    fn primary_waits_for_disk(&self) -> bool {
        let core = &self.core;
        core.aof.error().is_some()
            && (!core.config.replica_ignore_disk_write_errors || core.aof.is_behind())
    }

    /// During CLIENT PAUSE, a replica still receives commands until its buffer is full.
    fn read_ahead(&mut self, token: usize) {
        let connection = &self.connections[token];
        let has_room = !connection.socket.is_peer_closed()
            && connection.query.input().len() < READ_BYTES_PER_TURN;
        if self.core.clients.pause().mode().is_some() && has_room && self.read_primary(token) {
            let connection = &mut self.connections[token];
            connection.starved = false;
            self.core.replication.set_unparsed_bytes(connection.query.input().len());
        }
    }

    /// Runs commands of the primary, up to the limit of one turn.
    fn run_commands(&mut self, token: usize) {
        if self.connections[token].starved && !self.read_primary(token) {
            return;
        }
        let mut input = std::mem::take(&mut self.connections[token].query);
        let mut batch = self.batch.take().unwrap_or_default();
        let (mut rest, mut count, mut wants_ack) = (input.input(), 0, false);
        let stop = loop {
            if let Err(stop) = self.run_primary_batch(token, &mut rest, &mut batch, &mut wants_ack)
            {
                break stop;
            }
            count += batch.len();
            if count >= REQUESTS_PER_TURN {
                break Stop::Yield;
            }
        };
        self.batch = Some(batch);
        if wants_ack {
            self.replicate(Replication::acknowledge);
        }
        match stop {
            Stop::Starved | Stop::Yield => {
                self.core.replication.set_unparsed_bytes(rest.len());
                input.consume(input.input().len() - rest.len());
                let connection = &mut self.connections[token];
                (connection.query, connection.starved) = (input, matches!(stop, Stop::Starved));
                if !connection.starved || connection.socket.is_readable() {
                    self.enqueue(token);
                }
            }
            Stop::ProtocolError => self.replicate(Replication::reconnect),
            Stop::Diverged(reason) => self.replicate(|it, env| it.leave_history(&reason, env)),
            Stop::Closed => {}
        }
    }

    /// Runs one batch from the start of `input`, and gives its bytes to the log.
    fn run_primary_batch(
        &mut self,
        token: usize,
        input: &mut &[u8],
        batch: &mut Batch,
        wants_ack: &mut bool,
    ) -> Result<(), Stop> {
        let parsed = self.core.replication.parse_commands(input, batch, PIPELINE_BATCH);
        let progress = parsed.map_err(|error| {
            log::warn!("Protocol error ({}) from the primary", error.log_reason());
            Stop::ProtocolError
        })?;
        let bytes;
        (bytes, *input) = input.split_at(progress.consumed);
        let mut client = self.core.clients.take(token).ok_or(Stop::Closed)?;
        client.db = self.core.replication.stream_db().unwrap_or(0);
        let mut requests = ArrayVec::new();
        self.resolve_batch(client.db, bytes, batch, &mut requests);
        let (mut applied, mut divergence) = (0, None);
        for (index, request) in requests.iter().enumerate() {
            if asks_for_ack(request.args) {
                *wants_ack = true;
            } else {
                // Expired keys exist for this command, because the primary decides when they go.
                self.core.log.set_applying(true);
                self.core.keyspace.set_expire_mode(ExpireMode::Ignore);
                self.run_from_primary(&mut client, request);
                self.core.settle_expiry();
                self.core.log.set_applying(false);
                divergence = self.core.replication.take_divergence(&self.core.config);
                if divergence.is_some() {
                    break;
                }
                client = self.after_request(client).ok_or(Stop::Closed)?;
            }
            if !client.is(ClientFlags::MULTI) {
                applied = batch.end(index);
            }
        }
        if divergence.is_none() && !client.is(ClientFlags::MULTI) {
            applied = bytes.len();
        }
        let (core, db, id) = (&mut *self.core, client.db, client.id);
        core.clients.put_back(client);
        // A transaction that has failed may also have changed the primary.
        if core.replication.primary_client() == Some(id) {
            core.replication.on_commands(&bytes[..applied], &bytes[applied..], db, &mut core.log);
        }
        match divergence {
            Some(reason) => Err(Stop::Diverged(reason)),
            None if progress.starved => Err(Stop::Starved),
            None => Ok(()),
        }
    }
}

/// Whether a command is REPLCONF GETACK.
fn asks_for_ack(args: Args<'_>) -> bool {
    args.len() > 1
        && args.at(0).eq_ignore_ascii_case(b"REPLCONF")
        && args.at(1).eq_ignore_ascii_case(b"GETACK")
}
