//! Reads requests from clients, runs them and sends the replies.
//!
//! Each event-loop iteration reads a limited number of bytes per client and runs the requests in
//! small batches. A whole batch is parsed before its first command runs, so that its keys can be
//! prefetched. Each client's replies are sent together at the end of the iteration.
//!
//! A client passes through `receive` (read from the socket), `serve` (parse and run) and `flush`
//! (write). Its replies may be *held* before the last step, until the writes that they reveal are
//! committed to the AOF and to enough replicas.
//!
//! In proxy mode (`standalone-port`), the *proxy node* that a client connects to forwards its
//! requests over a *link* to the node that owns the keys. There, the link is a client of the
//! kind `Link`.

use ::proxy::{Proxy, ProxyEnv};
use arrayvec::ArrayVec;
use base::io::net::{ReadOutcome, WriteOutcome};
use base::limits::{
    INDEXING_UNITS_PER_TURN, PIPELINE_BATCH, READ_BYTES_PER_TURN, REPLY_BYTES_PER_TURN,
    REQUESTS_PER_TURN, THROTTLED_WRITE_BYTES, UNAUTHENTICATED_QUERY_BYTES_MAX,
    WAITING_PUSHES_TURNS_MAX, WRITE_BYTES_PER_TURN,
};
use base::redact;
use base::resp::ProtocolError;
use base::resp::request::{RequestBatch, RequestLimits, RequestSender};
use base::text::repr;
use clients::client::{Blocked, ClientFlags};
use clients::{Client, Clients, WriteList};
use engine::core::Core;
use engine::dispatch::execute::{self, Request, RequestOutcome};
use engine::dispatch::{Table, proxy};
use storage::value::ElementPrefetch;

use super::clients::log_peer_closed;
use super::connection::{Connection, consume};
use super::{EventLoop, migration, replicas};

/// How many bytes of a client's input are logged when it exceeds the query buffer limit.
const QUERY_LIMIT_LOG_BYTES: usize = 64;
/// How many bytes of a client's input are logged after a protocol error.
const PROTOCOL_ERROR_LOG_BYTES: usize = 128;

/// The reason why `run_requests` returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// The input holds no complete request.
    Starved,
    /// The limit for this iteration was reached, or the client is blocked or closing. There may be
    /// input left.
    Yield,
    /// The connection is closed.
    Gone,
}

impl EventLoop {
    /// Reads from a client if it may run requests and has no complete request buffered.
    pub(super) fn receive(&mut self, core: &mut Core, token: usize) {
        let Some(connection) = self.connections.get_mut(token) else { return };

        // A proxy node cancels its forwarded requests by closing the link. Handle that before the
        // requests of other links, or a BLPOP could pop an element for a client that is gone.
        if connection.socket.is_peer_closed()
            && core.clients.get(token).is_some_and(Client::is_link)
        {
            self.close(core, token);
            return;
        }

        let durability = &core.durability;
        let accepts =
            |client: &Client| client.accepts_requests() && !durability.holds_requests(client);
        let accepts = core.clients.get(token).is_some_and(accepts);
        let reads = accepts && connection.wants_input();
        let outcome = if reads { connection.receive() } else { ReadOutcome::Nothing };
        let has_more = connection.socket.is_readable();
        let is_preauth = connection.preauth.is_some();
        match outcome {
            ReadOutcome::Bytes(n) => self.on_input(core, token, n),
            ReadOutcome::Nothing => {}
            ReadOutcome::Closed(error) => {
                log_peer_closed(core, token, error);
                self.close_after_held_replies(core, token);
                return;
            }
        }

        if is_preauth {
            self.charge_preauth(core, token);
        } else if core.memory.limits().is_share() {
            if has_more {
                self.connections.measure_socket(core, token);
            }
            // An iteration reads from all clients before the first command checks memory usage, so
            // check it here too.
            if core.memory.is_check_due() {
                self.process.check_container(core, &self.cron);
                self.run_tasks(core);
            }
        }
    }

    /// Closes a client after EOF. Held replies (see `durability/mod.rs`) are sent first, because
    /// the peer may have closed only its sending side.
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
                // If this is skipped, the cron resumes the link after the busy script.
                if core.has_consistent_data() {
                    self.serve_primary(core, token);
                }
                return;
            }
            if client.is_exporter() {
                self.serve_target(core, token);
                return;
            }
            // A proxy node would take a link whose receive buffer stays full for dead.
            let is_paused_link = client.is_link() && client.is_postponed();
            if is_paused_link || matches!(client.blocked, Some(Blocked::Draining)) {
                self.keep_input(core, token);
                return;
            }

            // If the peer has disconnected, a blocked command can be dropped. However, a peer that
            // has only half-closed the connection still expects replies to ordinary requests.
            match client.blocked {
                _ if !connection.socket.is_peer_closed() => {}
                None | Some(Blocked::Forwarded) => core.proxy.on_peer_closed(client),
                Some(_) if client.is_in_query() => {}
                Some(_) => self.close(core, token),
            }
            return;
        }

        if core.durability.holds_requests(client) {
            core.durability.hold(client);
            return;
        }

        client.reply.output.ensure_tail();
        // Take the buffer out of the connection, because the requests borrow from it while their
        // commands and tasks modify the connection table.
        let mut buffer = std::mem::take(&mut connection.query);
        let stop = if buffer.is_empty() {
            Stop::Starved
        } else {
            self.run_requests(core, token, &mut buffer)
        };
        self.end_serving(core, token, buffer, stop);
    }

    /// Serves the outgoing connection to the target of a slot migration.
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

    /// Keeps reading from a client that is paused until it consumes its replies, up to
    /// `client-query-buffer-limit`. Many libraries write a whole pipeline before they read, so they
    /// would deadlock otherwise.
    #[cold]
    fn keep_input(&mut self, core: &mut Core, token: usize) {
        if self.connections[token].socket.read_ahead(READ_BYTES_PER_TURN) {
            self.on_input(core, token, 0);
            core.clients.recount(&core.config, token);
            self.connections.enqueue(token);
        }
    }

    /// Accounts for `n` newly read bytes, and closes the client if its input exceeds the limit.
    fn on_input(&mut self, core: &mut Core, token: usize, n: usize) {
        let now_ms = core.now().ms();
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
        let limit = if client.is(ClientFlags::AUTHENTICATED) {
            query_limit
        } else {
            query_limit.min(UNAUTHENTICATED_QUERY_BYTES_MAX)
        };
        if used + queued > limit && !client.is_importer() && !client.is(ClientFlags::FOLLOWER) {
            self.close_over_query_limit(core, token);
        }
    }

    fn close_over_query_limit(&mut self, core: &mut Core, token: usize) {
        let Some(connection) = self.connections.get(token) else { return };
        let Some(client) = core.clients.get(token) else { return };
        let input = &connection.query;
        let shown = repr(redact::for_log(&input[..input.len().min(QUERY_LIMIT_LOG_BYTES)]));
        log::warn!(
            "Closing client that reached max query buffer length: {} (qbuf initial bytes: {})",
            core.client_for_log(client),
            String::from_utf8_lossy(&shown)
        );
        core.stats.query_limit_disconnections += 1;
        self.close(core, token);
    }

    /// Runs the requests in `buffer`, up to the limits of one iteration.
    fn run_requests(&mut self, core: &mut Core, token: usize, buffer: &mut Vec<u8>) -> Stop {
        let mut batch = self.batch.take().unwrap_or_default();
        let mut consumed = 0;
        let mut request_count = 0;
        let unsent_bytes =
            core.clients.get(token).map_or(0, |client| client.reply.output.pending());
        let output_max = unsent_bytes + REPLY_BYTES_PER_TURN;
        let indexing_max = core.indexes().spent_units() + INDEXING_UNITS_PER_TURN;

        let stop = loop {
            let input = &buffer[consumed..];
            let (bytes, stop) = self.run_batch(core, token, input, &mut batch, output_max);
            if batch.has_blobs() {
                self.end_blobs(token, &mut batch, bytes);
            }
            consumed += bytes;
            request_count += batch.len();
            match stop {
                Some(stop) => break stop,
                None if request_count >= REQUESTS_PER_TURN => break Stop::Yield,
                None if core.indexes().spent_units() >= indexing_max => break Stop::Yield,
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
        batch: &mut RequestBatch,
        output_max: usize,
    ) -> (usize, Option<Stop>) {
        let Some(connection) = self.connections.get_mut(token) else {
            return (0, Some(Stop::Gone));
        };
        let Some(mut client) = core.clients.take(token) else { return (0, Some(Stop::Gone)) };

        let limits = RequestLimits {
            bulk_bytes_max: core.config.proto_max_bulk_len as i64,
            authenticated: client.is(ClientFlags::AUTHENTICATED),
            sender: if client.is_importer() {
                RequestSender::Primary
            } else {
                RequestSender::Client
            },
        };
        let progress = match connection.parser.parse(input, &limits, batch, PIPELINE_BATCH) {
            Ok(progress) => progress,
            Err(error) => {
                // The replies to forwarded requests must come first. The error will be found again
                // when the input is parsed after that.
                if core.proxy.has_open_batch(&client) {
                    connection.parser.reset();
                } else {
                    refuse_protocol(core, &mut client, input, &error);
                }
                core.clients.put_back(client);
                return (0, Some(Stop::Yield));
            }
        };

        if progress.empty_line {
            core.replication.on_empty_line(client.id, core.now().ms());
        }
        let mut requests = ArrayVec::new();
        self.resolve_batch(core, &client, input, batch, &mut requests);

        core.pause_command_timer();
        let table = self.table_of(&client);
        for (index, request) in requests.iter().enumerate() {
            let outcome = if client.is_proxy_client() {
                proxy::process(core, &mut client, table, self, request)
            } else {
                execute::process(core, &mut client, table, Some(self), request)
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

    /// Returns the command table that applies to `client`.
    #[inline]
    fn table_of(&self, client: &Client) -> &'static Table {
        if client.is_sentinel() { commands::sentinel_table() } else { self.table }
    }

    /// Runs the tasks that a request has queued, then serves blocked clients whose keys are ready.
    /// Returns `None` if the client was closed.
    #[inline(always)] // most requests leave no work
    pub(super) fn after_request(
        &mut self,
        core: &mut Core,
        client: Box<Client>,
    ) -> Option<Box<Client>> {
        let is_idle = !core.has_tasks() && !core.keyspace.effects.waiting.has_ready();
        if is_idle && !client.is(ClientFlags::CLOSE_ASAP) {
            return Some(client);
        }
        self.run_tasks_of_request(core, client)
    }

    /// Returns the client to the client table, where tasks can find it, and runs all tasks. Returns
    /// `None` if the client was closed.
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

    /// Ends a batch early because the client is blocked, is closing, or has too much output. The
    /// rest of the batch will be parsed again later.
    fn end_batch_early(
        &mut self,
        token: usize,
        batch: &RequestBatch,
        index: usize,
        outcome: RequestOutcome,
    ) -> (usize, Option<Stop>) {
        if let Some(connection) = self.connections.get_mut(token) {
            connection.parser.reset();
        }
        let done = match outcome {
            RequestOutcome::Done => batch.end(index),
            RequestOutcome::Postponed if index == 0 => 0,
            RequestOutcome::Postponed => batch.end(index - 1),
        };
        (done, Some(Stop::Yield))
    }

    /// Releases the separately allocated large arguments of a batch. If its first request was
    /// postponed, they are returned to the parser instead.
    #[cold]
    fn end_blobs(&mut self, token: usize, batch: &mut RequestBatch, consumed: usize) {
        if consumed == 0
            && let Some(connection) = self.connections.get_mut(token)
        {
            connection.parser.take_back(batch);
        }
        batch.release();
    }

    /// Appends the requests of a batch to `requests`, looks up their commands, and prefetches their
    /// keys. The array is an out parameter because returning it would copy all of it.
    #[inline]
    pub(super) fn resolve_batch<'a>(
        &self,
        core: &Core,
        client: &Client,
        input: &'a [u8],
        batch: &'a RequestBatch,
        requests: &mut ArrayVec<Request<'a>, PIPELINE_BATCH>,
    ) {
        for index in 0..batch.len() {
            requests.push(Request::unresolved(batch.args(index, input)));
        }
        if core.log.is_wanted() || client.is_standalone() {
            for (index, request) in requests.iter_mut().enumerate() {
                request.verbatim = batch.verbatim(index, input);
            }
        }
        self.resolve_requests(core, client, requests);
    }

    /// Looks up the commands of `requests` and prefetches their keys.
    #[inline]
    pub(super) fn resolve_requests(
        &self,
        core: &Core,
        client: &Client,
        requests: &mut [Request<'_>],
    ) {
        let keyspace = &core.keyspace;
        let db = client.db;
        let table = self.table_of(client);
        let is_pipeline = requests.len() > 1;

        // With many hash tables, the table itself is probably not in the CPU cache, so it needs a
        // prefetch pass of its own before its bucket can be located.
        let by_table = keyspace.is_cluster();

        for index in 0..requests.len() {
            let (done, rest) = requests.split_at_mut(index);
            rest[0].resolve(done.last(), core, table);
            if let Some(key) = rest[0].new_key() {
                if by_table {
                    keyspace.db(db).prefetch_table(key);
                } else {
                    keyspace.db(db).prefetch_bucket(key);
                }
            }
        }

        // Each pass follows one more pointer, whose target the previous pass has prefetched.
        if is_pipeline {
            let keys = || requests.iter().filter_map(Request::new_key);
            if by_table {
                for key in keys() {
                    keyspace.db(db).prefetch_bucket(key);
                }
            }
            for key in keys() {
                keyspace.db(db).prefetch_record(key);
            }
            prefetch_elements(core, db, requests);
        }
    }

    /// Returns the buffer to the connection and schedules the client's output. If it may have more
    /// requests, also queues it for `serve_clients`.
    fn end_serving(&mut self, core: &mut Core, token: usize, buffer: Vec<u8>, stop: Stop) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.query = buffer;
        connection.starved = stop == Stop::Starved;
        let may_have_requests = stop == Stop::Yield || connection.socket.is_readable();

        let Some(client) = core.clients.get_mut(token) else { return };
        connection.report_input(client);
        if connection.socket.is_peer_closed() {
            core.proxy.on_peer_closed(client);
        }

        // A blocked client runs no requests, but if it has disconnected, `serve` must see it in
        // order to close it.
        let needs_serving =
            may_have_requests && (client.accepts_requests() || connection.socket.is_peer_closed());
        let is_preauth = !client.is(ClientFlags::AUTHENTICATED);
        let was_preauth = connection.preauth.is_some();
        let is_readable = connection.socket.is_readable();

        core.after_serving(token);
        if needs_serving {
            self.connections.enqueue(token);
        }
        if is_preauth || was_preauth {
            // Input pipelined after a successful AUTH must not count, so measure it only now.
            if is_preauth && is_readable {
                self.connections.measure_socket(core, token);
            }
            self.charge_preauth(core, token);
        }
    }

    /// Sends the pending output of all clients. Push messages may be delayed for a few iterations,
    /// so that each write carries more of them.
    pub(super) fn flush_pending(&mut self, core: &mut Core) {
        self.flush_listed(core, WriteList::Replies);
        if self.pushes_may_wait(core) {
            self.pushes_waited += 1;
        } else {
            self.pushes_waited = 0;
            self.flush_listed(core, WriteList::Pushes);
        }
    }

    /// Whether push messages may wait for another iteration. The wait ends when a receiver has a
    /// lot of unsent output, after a limited number of iterations, or after one if the loop is
    /// idle.
    fn pushes_may_wait(&self, core: &Core) -> bool {
        core.clients.has_few_pushes()
            && core.lifecycle().is_serving()
            && self.pushes_waited < WAITING_PUSHES_TURNS_MAX
            && (self.pushes_waited == 0 || !self.events.is_empty())
    }

    /// Sends the output of the clients in one of the lists of clients with pending output.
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
        if !client.awaits_feeds
            && let bytes @ 1.. = core.durability.sendable_bytes(client)
        {
            self.write_output(core, token, bytes.min(WRITE_BYTES_PER_TURN));
        }
    }

    /// Writes at most `bytes_max` bytes of the output of a client.
    fn write_output(&mut self, core: &mut Core, token: usize, bytes_max: usize) {
        let now_ms = core.now().ms();
        let Some(connection) = self.connections.get_mut(token) else { return };
        let is_preauth = connection.preauth.is_some();

        // `room` limits how much this write may add to the kernel's socket buffers. `None` means no
        // limit. A small write is always allowed, so that the client makes progress.
        let room = if is_preauth { Some(0) } else { core.memory.socket_room() };
        let bytes_max = room.map_or(bytes_max, |room| bytes_max.min(room + THROTTLED_WRITE_BYTES));
        let Some(client) = core.clients.get_mut(token) else { return };

        if client.is_replica() && client.reply.output.pending() > 0 {
            replicas::log_rogue_replica(core, token);
            self.close(core, token);
            return;
        }
        // Do not write to a client that is being evicted, because the kernel would keep its output
        // in memory after the close.
        let is_evicted = room.is_some() && client.is(ClientFlags::CLOSE_ASAP);
        if !connection.socket.is_writable() || client.reply.output.pending() == 0 || is_evicted {
            self.after_write(core, token);
            return;
        }

        let (mut outcome, sent) = connection.socket.flush(&mut client.reply.output, bytes_max);
        if matches!(outcome, WriteOutcome::Closed(_)) && outlives_peer(client, connection) {
            client.reply.output.clear();
            outcome = WriteOutcome::Drained;
        }

        if sent > 0 {
            client.traffic.output_bytes += sent as u64;
            client.held_messages.note_sent(sent);
            client.active_ms = now_ms;
        }
        core.stats.writes_processed += 1;
        core.stats.net_output_bytes += sent as u64;

        if let Some(room) = room
            && let Err(error) = self.throttle_socket(core, token, sent, room)
        {
            log::debug!("Error limiting the socket of a client: {error}");
            self.close(core, token);
            return;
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

    /// If all output is sent, closes a client that was waiting for that, or resumes one that was
    /// paused because of its unread replies.
    fn after_write(&mut self, core: &mut Core, token: usize) {
        let is_drained = |client: &&Client| client.reply.output.pending() == 0;
        let Some(client) = core.clients.get(token).filter(is_drained) else { return };
        if client.is(ClientFlags::CLOSE_AFTER_REPLY) {
            self.close(core, token);
        } else if matches!(client.blocked, Some(Blocked::Draining)) {
            if client.is_standalone() {
                core.proxy.on_drained(token);
                return;
            }
            core.clients.set_blocked_at(token, None);
            self.connections.enqueue(token);
        }
    }

    /// Sends the held replies whose writes are now committed, which lets their clients continue.
    #[inline]
    pub(super) fn release_held(&mut self, core: &mut Core) {
        core.commit();
        if core.durability.has_held_clients() {
            self.send_committed_replies(core);
        }
    }

    fn send_committed_replies(&mut self, core: &mut Core) {
        let count =
            if core.lifecycle().is_serving() { self.connections.ready().len() } else { usize::MAX };
        core.durability.release(&mut core.clients, count, |token| self.connections[token].queued);
        while let Some(token) = core.durability.pop_released() {
            let connection = self.connections.get(token);
            let may_have_requests = connection
                .is_some_and(|connection| connection.socket.is_readable() || !connection.starved);
            self.flush(core, token);
            if may_have_requests {
                self.connections.enqueue(token);
            }
        }
    }

    /// Runs one step of proxy mode, then schedules the replies that it produced and resumes the
    /// clients that it unblocked.
    #[inline]
    pub(super) fn forward(
        &mut self,
        core: &mut Core,
        step: fn(&mut Proxy, &mut Clients, &ProxyEnv<'_>),
    ) {
        if !core.proxy.is_used() {
            return;
        }

        core.forward(step);
        while let Some(token) = core.proxy.pop_served() {
            core.after_serving(token);
            let Some(connection) = self.connections.get(token) else { continue };
            let may_have_requests = connection.socket.is_readable() || !connection.starved;
            // Flush now, because the next read would close the connection.
            if connection.socket.is_peer_closed() {
                self.flush(core, token);
            }
            if may_have_requests {
                self.connections.enqueue(token);
            }
        }
    }
}

/// Whether the remaining requests of a disconnected peer must still run. A standalone server would
/// have run them all before its first reply, but a proxy node replies after each batch.
#[cold]
fn outlives_peer(client: &Client, connection: &Connection) -> bool {
    client.is_standalone()
        && !client.is(ClientFlags::TLS | ClientFlags::PUBSUB)
        && connection.socket.is_peer_closed()
}

/// Prefetches the elements that commands look up inside values.
#[inline]
fn prefetch_elements(core: &Core, db: usize, batch: &[Request<'_>]) {
    let mut prefetches = ArrayVec::<ElementPrefetch<'_>, PIPELINE_BATCH>::new();
    for request in batch {
        if let Some(prefetch) = start_element_prefetch(core, db, request) {
            prefetches.push(prefetch);
        }
    }
    for prefetch in &prefetches {
        prefetch.prefetch_entry();
    }
}

/// Starts prefetching the element that a request names, such as the field of HGET. Returns `None`
/// if there is nothing to prefetch.
#[inline(always)] // most requests name no element
fn start_element_prefetch<'a>(
    core: &'a Core,
    db: usize,
    request: &Request<'_>,
) -> Option<ElementPrefetch<'a>> {
    // `element` is the position of that argument, or 0 if the command has none.
    let at @ 1.. = request.entry?.command.element else { return None };
    let element = request.args.get(at)?;
    let record = core.keyspace.peek_stored(db, &request.key.as_ref()?.1)?;
    ElementPrefetch::prefetch_bucket(record.value(), element)
}

/// Replies with a protocol error and closes the connection.
fn refuse_protocol(core: &mut Core, client: &mut Client, input: &[u8], error: &ProtocolError) {
    log::debug!(
        "Protocol error ({}) from client: {}. Query buffer during protocol error: {}",
        error.log_reason(),
        core.client_for_log(client),
        String::from_utf8_lossy(&repr(redact::for_log(
            &input[..input.len().min(PROTOCOL_ERROR_LOG_BYTES)]
        )))
    );
    core.stats.count_protocol_error();
    client.reply.protocol_error(error);
    client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
}
