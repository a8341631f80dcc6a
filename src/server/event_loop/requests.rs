//! Reads requests from clients, runs them and sends the replies. In each turn, the node reads a
//! limited number of bytes from a client. The client's requests then run in small batches. A whole
//! batch is parsed before its first command runs, so that the keys can be prefetched. At the end of
//! the turn, the replies of each client are sent together.

use arrayvec::ArrayVec;
use base::io::net::{ReadOutcome, WriteOutcome};
use base::limits::{
    PIPELINE_BATCH, READ_BYTES_PER_TURN, REPLY_BYTES_PER_TURN, REQUESTS_PER_TURN,
    THROTTLED_WRITE_BYTES, UNAUTHENTICATED_QUERY_BYTES_MAX, WAITING_PUSHES_TURNS_MAX,
    WRITE_BYTES_PER_TURN,
};
use base::redact;
use base::resp::ProtocolError;
use base::resp::request::{Batch, Limits, Sender};
use base::text::repr;
use node::clients::client::{Blocked, ClientFlags};
use node::clients::{Client, Clients, WriteList};
use node::core::Core;
use node::dispatch::execute::{self, Outcome, Request};
use node::dispatch::{Table, one_server};
use node::forward::{self, Forwarding};
use storage::value::Place;

use super::clients::log_peer_closed;
use super::connection::{Connection, consume};
use super::{EventLoop, migration, replicas};

/// The reason why `run_requests` has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// The input holds no complete request.
    Starved,
    /// The limit for this turn is reached, or the client waits or closes. Input may be left.
    Yield,
    /// The connection is closed.
    Gone,
}

impl EventLoop {
    /// Reads from a client, if it may run requests and its input has no complete request.
    pub(super) fn receive(&mut self, core: &mut Core, token: usize) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        // An entry closes a link to withdraw its requests. That must precede the requests of other
        // links, or a BLPOP could take an element for a client that has gone.
        let is_link = |client: &Client| client.is(ClientFlags::FORWARDED);
        if connection.socket.is_peer_closed() && core.clients.get(token).is_some_and(is_link) {
            return self.close(core, token);
        }
        let durability = &core.durability;
        let accepts =
            |client: &Client| client.accepts_requests() && !durability.holds_requests(client);
        let accepts = core.clients.get(token).is_some_and(accepts);
        let reads = accepts && connection.wants_input();
        let outcome = if reads { connection.receive() } else { ReadOutcome::Nothing };
        let (has_more, is_preauth) =
            (connection.socket.is_readable(), connection.preauth.is_some());
        match outcome {
            ReadOutcome::Bytes(n) => self.on_input(core, token, n),
            ReadOutcome::Nothing => {}
            ReadOutcome::Closed(error) => {
                log_peer_closed(core, token, error);
                return self.close_after_held_replies(core, token);
            }
        }
        if is_preauth {
            self.charge_preauth(core, token);
        } else if core.memory.limits().is_share() {
            if has_more {
                self.connections.measure_socket(core, token);
            }
            // A turn reads from all clients before the first command checks the memory.
            if core.memory.is_check_due() {
                self.process.check_container(core, &self.cron);
                self.run_tasks(core);
            }
        }
    }

    /// Closes a client whose input has ended. Held replies (`durability/mod.rs`) are sent first,
    /// because the peer may still read.
    #[cold]
    fn close_after_held_replies(&mut self, core: &mut Core, token: usize) {
        match core.clients.get_mut(token).filter(|client| core.durability.holds_any_output(client))
        {
            Some(client) => {
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
                core.durability.hold(client);
            }
            None => self.close(core, token),
        }
    }

    /// Runs a limited number of requests of one client.
    pub(super) fn serve(&mut self, core: &mut Core, token: usize) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.queued = false;
        let Some(client) = core.clients.get_mut(token) else { return };
        if !client.accepts_requests() {
            if matches!(client.blocked, Some(Blocked::PrimaryLink)) {
                // The cron continues the link after a busy script.
                self.unless_busy(core, |it, core| it.serve_primary(core, token));
                return;
            }
            if client.is(ClientFlags::EXPORTER) {
                return self.serve_target(core, token);
            }
            if matches!(client.blocked, Some(Blocked::Draining)) {
                return self.keep_input(core, token);
            }
            // If the peer has closed the connection, the blocked command is no longer needed. But
            // a peer that has only closed its side expects the replies to ordinary requests.
            match client.blocked {
                _ if !connection.socket.is_peer_closed() => {}
                None | Some(Blocked::Forwarded) => core.forwarding.on_peer_closed(client),
                Some(_) if client.is_in_query() => {}
                Some(_) => self.close(core, token),
            }
            return;
        }
        if core.durability.holds_requests(client) {
            return core.durability.hold(client);
        }
        client.reply.output.ensure_tail();
        // The buffer is taken out of the connection, because the requests refer to it while their
        // commands and tasks change the connections.
        let mut buffer = std::mem::take(&mut connection.query);
        let stop = match buffer.is_empty() {
            true => Stop::Starved,
            false => self.run_requests(core, token, &mut buffer),
        };
        self.end_serving(core, token, buffer, stop);
    }

    /// Serves the connection of a slot migration to its target.
    #[cold]
    fn serve_target(&mut self, core: &mut Core, token: usize) {
        let Some(id) = core.clients.get(token).map(|client| client.id) else { return };
        let connection = &mut self.connections[token];

        if !migration::read_target(core, id, connection, self.batch.get_or_insert_default()) {
            self.close(core, token);
        } else if connection.socket.is_readable() {
            self.connections.enqueue(token);
        }
    }

    /// Many libraries write a whole pipeline before they read. So the input of a client that must
    /// read first goes on, up to `client-query-buffer-limit`.
    #[cold]
    fn keep_input(&mut self, core: &mut Core, token: usize) {
        if self.connections[token].socket.read_ahead(READ_BYTES_PER_TURN) {
            self.on_input(core, token, 0);
            core.clients.recount(&core.config, token);
            self.connections.enqueue(token);
        }
    }

    fn on_input(&mut self, core: &mut Core, token: usize, n: usize) {
        let now_ms = core.now.ms();
        let query_limit = core.config.client_query_buffer_limit;
        core.stats.reads_processed += 1;
        core.stats.net_input_bytes += n as u64;
        let Some(connection) = self.connections.get(token) else { return };
        let Some(client) = core.clients.get_mut(token) else { return };
        let (used, capacity) = connection.waiting();
        client.active_ms = now_ms;
        client.traffic.input_bytes += n as u64;
        client.query.note(used, capacity);
        // Queued commands of MULTI count as if they were still in the buffer.
        let queued = client.transaction.as_ref().map_or(0, |open| open.queue.heap_bytes());
        let limit = match client.is(ClientFlags::AUTHENTICATED) {
            true => query_limit,
            false => query_limit.min(UNAUTHENTICATED_QUERY_BYTES_MAX),
        };
        if used + queued > limit && !client.is(ClientFlags::IMPORTER) {
            self.close_over_query_limit(core, token);
        }
    }

    fn close_over_query_limit(&mut self, core: &mut Core, token: usize) {
        let Some(connection) = self.connections.get(token) else { return };
        let Some(client) = core.clients.get(token) else { return };
        let input = &connection.query;
        let shown = repr(redact::for_log(&input[..input.len().min(64)]));
        log::warn!(
            "Closing client that reached max query buffer length: {} (qbuf initial bytes: {})",
            core.client_for_log(client),
            String::from_utf8_lossy(&shown)
        );
        core.stats.query_limit_disconnections += 1;
        self.close(core, token);
    }

    /// Runs the requests of the input, up to the limits of one turn.
    fn run_requests(&mut self, core: &mut Core, token: usize, buffer: &mut Vec<u8>) -> Stop {
        let mut batch = self.batch.take().unwrap_or_default();
        let mut consumed = 0;
        let mut ran = 0;
        let waiting = core.clients.get(token).map_or(0, |c| c.reply.output.pending());
        let output_max = waiting + REPLY_BYTES_PER_TURN;
        let stop = loop {
            let input = &buffer[consumed..];
            let (bytes, stop) = self.run_batch(core, token, input, &mut batch, output_max);
            if batch.has_blobs() {
                self.end_blobs(token, &mut batch, bytes);
            }
            consumed += bytes;
            ran += batch.len();
            match stop {
                Some(stop) => break stop,
                None if ran >= REQUESTS_PER_TURN => break Stop::Yield,
                None => {}
            }
        };
        consume(buffer, consumed);
        self.batch = Some(batch);
        stop
    }

    /// Parses and runs one batch. Stops early if the client's output exceeds `output_max`. Returns
    /// the number of consumed bytes, and the reason to stop, if any.
    fn run_batch(
        &mut self,
        core: &mut Core,
        token: usize,
        input: &[u8],
        batch: &mut Batch,
        output_max: usize,
    ) -> (usize, Option<Stop>) {
        let Some(connection) = self.connections.get_mut(token) else {
            return (0, Some(Stop::Gone));
        };
        let Some(mut client) = core.clients.take(token) else { return (0, Some(Stop::Gone)) };
        let limits = Limits {
            bulk_bytes_max: core.config.proto_max_bulk_len as i64,
            authenticated: client.is(ClientFlags::AUTHENTICATED),
            sender: if client.is(ClientFlags::IMPORTER) { Sender::Primary } else { Sender::Client },
        };
        let progress = match connection.parser.parse(input, &limits, batch, PIPELINE_BATCH) {
            Ok(progress) => progress,
            Err(error) => {
                // The replies of the round come first. Then the error is found again.
                match core.forwarding.has_round(&client) {
                    true => connection.parser.reset(),
                    false => refuse_protocol(core, &mut client, input, &error),
                }
                core.clients.put_back(client);
                return (0, Some(Stop::Yield));
            }
        };
        if progress.empty_line {
            core.replication.on_empty_line(client.id, core.now.ms());
        }
        let mut requests = ArrayVec::new();
        self.resolve_batch(core, &client, input, batch, &mut requests);
        core.laps.pause();
        let table = self.table_of(&client);
        for (index, request) in requests.iter().enumerate() {
            let outcome = match client.sees_one_server() {
                false => execute::process(core, &mut client, table, Some(self), request),
                true => one_server::process(core, &mut client, table, self, request),
            };
            client.reply.output.seal_if_full();
            core.limit_clients(Some(&mut client));
            client = match self.after_request(core, client) {
                Some(client) => client,
                None => return (0, Some(Stop::Gone)),
            };
            if !client.accepts_requests() || client.reply.output.pending() > output_max {
                core.clients.put_back(client);
                return self.end_batch_early(token, batch, index, outcome);
            }
        }
        core.clients.put_back(client);
        (progress.consumed, progress.starved.then_some(Stop::Starved))
    }

    /// The commands that a client can call.
    #[inline]
    fn table_of(&self, client: &Client) -> &'static Table {
        if client.is(ClientFlags::SENTINEL) { commands::sentinel_table() } else { self.table }
    }

    /// Performs the tasks of a request. Then serves the blocked clients whose keys are ready.
    /// Returns `None` if the client is closed.
    #[inline(always)] // most requests leave no work
    pub(super) fn after_request(
        &mut self,
        core: &mut Core,
        client: Box<Client>,
    ) -> Option<Box<Client>> {
        let is_idle = core.tasks.is_empty() && !core.keyspace.has_ready_keys();
        if is_idle && !client.is(ClientFlags::CLOSE_ASAP) {
            return Some(client);
        }
        self.run_tasks_of_request(core, client)
    }

    /// Puts the client of the last request back into the list of clients, where tasks can find it.
    /// Then runs all tasks. Returns `None` if the client is closed.
    #[inline(never)]
    fn run_tasks_of_request(
        &mut self,
        core: &mut Core,
        client: Box<Client>,
    ) -> Option<Box<Client>> {
        let token = client.token;
        core.clients.put_back(client);
        self.run_tasks(core);
        if core.clients.get(token)?.is(ClientFlags::CLOSE_ASAP) {
            self.close(core, token);
            return None;
        }
        core.clients.take(token)
    }

    /// Ends a batch early, because the client waits, closes, or has much output. The rest of the
    /// batch is parsed again later.
    fn end_batch_early(
        &mut self,
        token: usize,
        batch: &Batch,
        index: usize,
        outcome: Outcome,
    ) -> (usize, Option<Stop>) {
        if let Some(connection) = self.connections.get_mut(token) {
            connection.parser.reset();
        }
        let done = match outcome {
            Outcome::Done => batch.end(index),
            Outcome::Postponed if index == 0 => 0,
            Outcome::Postponed => batch.end(index - 1),
        };
        (done, Some(Stop::Yield))
    }

    /// Releases the long arguments of a batch. If the first request of the batch was postponed, the
    /// long arguments go back to the parser instead.
    #[cold]
    fn end_blobs(&mut self, token: usize, batch: &mut Batch, consumed: usize) {
        if consumed == 0
            && let Some(connection) = self.connections.get_mut(token)
        {
            connection.parser.take_back(batch);
        }
        batch.release();
    }

    /// Adds the requests of a batch to `requests`, resolves their commands, and starts fetching
    /// keys from memory. The caller passes the array, because a returned array would be copied
    /// whole.
    #[inline]
    pub(super) fn resolve_batch<'a>(
        &self,
        core: &Core,
        client: &Client,
        input: &'a [u8],
        batch: &'a Batch,
        requests: &mut ArrayVec<Request<'a>, PIPELINE_BATCH>,
    ) {
        for index in 0..batch.len() {
            requests.push(Request::unresolved(batch.args(index, input)));
        }
        if core.log.is_wanted() || client.is(ClientFlags::STANDALONE) {
            for (index, request) in requests.iter_mut().enumerate() {
                request.verbatim = batch.verbatim(index, input);
            }
        }
        self.resolve_requests(core, client, requests);
    }

    /// Resolves the commands of requests, and starts fetching keys from memory.
    #[inline]
    pub(super) fn resolve_requests(
        &self,
        core: &Core,
        client: &Client,
        requests: &mut [Request<'_>],
    ) {
        let (keyspace, db, table) = (&core.keyspace, client.db, self.table_of(client));
        let (many, by_table) = (requests.len() > 1, keyspace.has_many_tables());
        for index in 0..requests.len() {
            let (done, rest) = requests.split_at_mut(index);
            rest[0].resolve(done.last(), core, table);
            if let Some(key) = rest[0].new_key() {
                if by_table {
                    keyspace.prefetch_table(db, key);
                } else {
                    keyspace.prefetch_bucket(db, key);
                }
            }
        }
        if many {
            let keys = || requests.iter().filter_map(Request::new_key);
            if by_table {
                keys().for_each(|key| keyspace.prefetch_bucket(db, key));
            }
            keys().for_each(|key| keyspace.prefetch_record(db, key));
            prefetch_elements(core, db, requests);
        }
    }

    /// Gives the buffer back to the connection. Adds the client to the list for writing. If there
    /// may be more requests, also adds the client to the list for `serve_clients`.
    fn end_serving(&mut self, core: &mut Core, token: usize, buffer: Vec<u8>, stop: Stop) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.query = buffer;
        connection.starved = stop == Stop::Starved;
        let more = stop == Stop::Yield || connection.socket.is_readable();
        let Some(client) = core.clients.get_mut(token) else { return };
        connection.report_input(client);
        if connection.socket.is_peer_closed() {
            core.forwarding.on_peer_closed(client);
        }
        // A blocked client runs no requests. But if it has disconnected, `serve` must see the
        // client to close it.
        let listed = more && (client.accepts_requests() || connection.socket.is_peer_closed());
        let is_preauth = !client.is(ClientFlags::AUTHENTICATED);
        let (was_preauth, has_more) =
            (connection.preauth.is_some(), connection.socket.is_readable());
        core.after_serving(token);
        if listed {
            self.connections.enqueue(token);
        }
        if is_preauth || was_preauth {
            // Input behind a successful login does not count, so it is measured only now.
            if is_preauth && has_more {
                self.connections.measure_socket(core, token);
            }
            self.charge_preauth(core, token);
        }
    }

    /// Sends the pending output of all clients. Push messages may wait for some turns, so that one
    /// write sends more messages.
    pub(super) fn flush_pending(&mut self, core: &mut Core) {
        self.flush_listed(core, WriteList::Replies);
        if self.pushes_may_wait(core) {
            self.pushes_waited += 1;
        } else {
            self.pushes_waited = 0;
            self.flush_listed(core, WriteList::Pushes);
        }
    }

    /// Whether push messages may wait for another turn. The wait ends when a receiver has much
    /// unsent output, or after a limited number of turns. If the loop is idle, the wait ends after
    /// one turn.
    fn pushes_may_wait(&self, core: &Core) -> bool {
        core.clients.has_few_pushes()
            && core.lifecycle.is_serving()
            && self.pushes_waited < WAITING_PUSHES_TURNS_MAX
            && (self.pushes_waited == 0 || !self.events.is_empty())
    }

    #[inline]
    fn flush_listed(&mut self, core: &mut Core, list: WriteList) {
        let mut tokens = core.clients.take_write_list(list);
        for token in tokens.drain(..) {
            if let Some(client) = core.clients.get_mut(token) {
                client.flags -= list.flag();
                self.flush(core, token);
            }
        }
        core.clients.recycle_write_list(list, tokens);
    }

    /// Writes the output of a client, except for held replies and messages (`durability/mod.rs`).
    pub(super) fn flush(&mut self, core: &mut Core, token: usize) {
        let Some(client) = core.clients.get_mut(token) else { return };
        if let bytes @ 1.. = core.durability.sendable_bytes(client) {
            self.write_output(core, token, bytes.min(WRITE_BYTES_PER_TURN));
        }
    }

    /// Writes at most `bytes_max` bytes of the output of a client.
    fn write_output(&mut self, core: &mut Core, token: usize, bytes_max: usize) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let is_preauth = connection.preauth.is_some();
        let room = if is_preauth { Some(0) } else { core.memory.socket_room() };
        let bytes_max = room.map_or(bytes_max, |room| bytes_max.min(room + THROTTLED_WRITE_BYTES));
        let Some(client) = core.clients.get_mut(token) else { return };
        if client.is(ClientFlags::REPLICA) && client.reply.output.pending() > 0 {
            replicas::log_rogue_replica(core, token);
            return self.close(core, token);
        }
        // The kernel would keep the output of a client that is being closed to free memory.
        let is_evicted = room.is_some() && client.is(ClientFlags::CLOSE_ASAP);
        if !connection.socket.is_writable() || client.reply.output.pending() == 0 || is_evicted {
            return self.after_write(core, token);
        }
        let (mut outcome, sent) = connection.socket.flush(&mut client.reply.output, bytes_max);
        if matches!(outcome, WriteOutcome::Closed(_)) && outlives_peer(client, connection) {
            client.reply.output.clear();
            outcome = WriteOutcome::Drained;
        }
        if sent > 0 {
            client.traffic.output_bytes += sent as u64;
            client.held_messages.note_sent(sent);
            client.active_ms = core.now.ms();
        }
        core.stats.writes_processed += 1;
        core.stats.net_output_bytes += sent as u64;
        if let Some(room) = room
            && let Err(error) = self.throttle_socket(core, token, sent, room)
        {
            log::debug!("Error limiting the socket of a client: {error}");
            return self.close(core, token);
        }
        match outcome {
            WriteOutcome::Drained => self.after_write(core, token),
            WriteOutcome::Blocked => {}
            WriteOutcome::Budget => core.clients.list_for_writing(token),
            WriteOutcome::Closed(kind) => {
                log::debug!("Error writing to client: {kind}");
                self.close(core, token);
            }
        }
        if is_preauth {
            self.charge_preauth(core, token);
        }
    }

    fn after_write(&mut self, core: &mut Core, token: usize) {
        let is_drained = |client: &&Client| client.reply.output.pending() == 0;
        let Some(client) = core.clients.get(token).filter(is_drained) else { return };
        if client.is(ClientFlags::CLOSE_AFTER_REPLY) {
            self.close(core, token);
        } else if matches!(client.blocked, Some(Blocked::Draining)) {
            if client.is(ClientFlags::STANDALONE) {
                return core.forwarding.on_drained(token);
            }
            core.clients.set_blocked_at(token, None);
            self.connections.enqueue(token);
        }
    }

    /// Sends the replies that are committed now. Their clients may then run further requests.
    #[inline]
    pub(super) fn release_held(&mut self, core: &mut Core) {
        core.commit();
        if core.durability.has_held_clients() {
            self.send_committed_replies(core);
        }
    }

    fn send_committed_replies(&mut self, core: &mut Core) {
        let count =
            if core.lifecycle.is_serving() { self.connections.ready().len() } else { usize::MAX };
        core.durability.release(&mut core.clients, count, |token| self.connections[token].queued);
        while let Some(token) = core.durability.pop_released() {
            let connection = self.connections.get(token);
            let may_have_requests =
                connection.is_some_and(|it| it.socket.is_readable() || !it.starved);
            self.flush(core, token);
            if may_have_requests {
                self.connections.enqueue(token);
            }
        }
    }

    /// Runs a step of forwarding. Then sends the replies that it has brought, and goes on with the
    /// clients that it has unblocked.
    #[inline]
    pub(super) fn forward(
        &mut self,
        core: &mut Core,
        step: fn(&mut Forwarding, &mut Clients, &forward::Env<'_>),
    ) {
        if !core.forwarding.is_used() {
            return;
        }
        core.forward(step);
        while let Some(token) = core.forwarding.pop_served() {
            core.after_serving(token);
            let Some(connection) = self.connections.get(token) else { continue };
            let may_have_requests = connection.socket.is_readable() || !connection.starved;
            // The next read would close the connection.
            if connection.socket.is_peer_closed() {
                self.flush(core, token);
            }
            if may_have_requests {
                self.connections.enqueue(token);
            }
        }
    }
}

/// Whether the requests of a peer that has sent them and gone must still run. One server would have
/// run them before its first reply, but an entry replies after each round.
#[cold]
fn outlives_peer(client: &Client, connection: &Connection) -> bool {
    client.is(ClientFlags::STANDALONE)
        && !client.is(ClientFlags::TLS | ClientFlags::PUBSUB)
        && connection.socket.is_peer_closed()
}

/// Prefetches the elements that commands look up inside values.
#[inline]
fn prefetch_elements(core: &Core, db: usize, batch: &[Request<'_>]) {
    let mut places = ArrayVec::<Place<'_>, PIPELINE_BATCH>::new();
    for request in batch {
        if let Some(place) = place_of_element(core, db, request) {
            places.push(place);
        }
    }
    places.iter().for_each(Place::prefetch_entry);
}

#[inline(always)] // most requests name no element
fn place_of_element<'a>(core: &'a Core, db: usize, request: &Request<'_>) -> Option<Place<'a>> {
    let at @ 1.. = request.entry?.command.element else { return None };
    let element = request.args.get(at)?;
    let record = core.keyspace.peek_stored(db, &request.key.as_ref()?.1)?;
    Place::prefetch_bucket(record.value(), element)
}

/// Replies with a protocol error and closes the connection.
fn refuse_protocol(core: &mut Core, client: &mut Client, input: &[u8], error: &ProtocolError) {
    log::debug!(
        "Protocol error ({}) from client: {}. Query buffer during protocol error: {}",
        error.log_reason(),
        core.client_for_log(client),
        String::from_utf8_lossy(&repr(redact::for_log(&input[..input.len().min(128)])))
    );
    core.stats.count_protocol_error();
    client.reply.protocol_error(error);
    client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
}
