//! The sockets of `http-port` and `http-tls-port`. Each connection sends requests one at a time,
//! which `crate::http` answers.
//!
//! HTTP may use only a fraction of the loop's time (`HTTP_TIME_PERCENT`), so each slice of work is
//! followed by a pause. The number of connections is limited, and slow connections are closed.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use base::io::budget::TimeSlice;
use base::io::clock;
use base::io::net::{
    AcceptedConnection, Established, Event, Listener, Listeners, PollSource, ReadOutcome, Registry,
    Socket, WriteOutcome,
};
use base::limits::{
    HTTP_CONNECTIONS_MAX, HTTP_HEAD_BYTES_MAX, HTTP_IDLE_MS, HTTP_TIME_PERCENT, HTTP_TRANSFER_MS,
};
use engine::core::Core;
use engine::dispatch::Table;
use slab::Slab;

use crate::http::{self, HttpAnswer, HttpPeer, HttpResponse};

/// The time spent serving connections between two pauses. In an idle loop a pause lasts at least a
/// millisecond, so pausing after every connection would slow down a burst of requests.
const SLICE_US: u64 = 100;
/// The maximum number of connections accepted before a slice.
const ACCEPTS_PER_SLICE: usize = 16;
/// The maximum size of one read.
const READ_BYTES: usize = 4096;

/// How far a connection was served. If room is needed, connections are closed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Served {
    /// The last response was sent completely.
    Answered,
    /// The first request is incomplete, or a response is being sent.
    Partly,
    /// The connection has not been served yet. It is never closed to make room.
    NotYet,
}

/// One connection. It alternates between reading a request and sending the response.
struct HttpConnection {
    socket: Socket,
    peer: HttpPeer,
    ip: Option<IpAddr>,
    /// Whether the TLS handshake is incomplete.
    needs_handshake: bool,
    served: Served,
    input: Vec<u8>,
    /// The response that is being sent, and how many bytes are sent.
    output: Option<(HttpResponse, usize)>,
    /// When the connection was opened or last made progress. Progress is the start of a request, or
    /// the start or end of a response.
    since: Instant,
    /// Whether the connection is in the list of ready connections.
    ready: bool,
    /// Whether the other side has finished sending.
    ended: bool,
    /// Whether the last response was sent. The connection then only reads until the other side
    /// closes it. If this node closed it with unread input, the kernel would send a reset, and the
    /// other side could lose the response.
    lingers: bool,
}

/// What happens to a connection after it has been served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// The connection waits for the other side.
    Wait,
    /// The connection has more work for the next iteration.
    More,
    /// The connection must be closed.
    Close,
}

/// All connections of http-port.
pub struct HttpServer {
    listeners: Listeners,
    connections: Slab<HttpConnection>,
    /// Connections with something to do.
    ready: VecDeque<usize>,
    /// No connection is served before this time.
    rests_until_us: u64,
}

impl HttpServer {
    /// Registers the bound listeners with the event loop.
    pub fn listen(bound: Vec<Listener>, registry: &Registry) -> io::Result<HttpServer> {
        let listeners = Listeners::new(bound, registry, PollSource::HttpListener)?;
        Ok(HttpServer {
            listeners,
            connections: Slab::new(),
            ready: VecDeque::new(),
            rests_until_us: 0,
        })
    }

    pub fn listeners(&mut self) -> &mut Listeners {
        &mut self.listeners
    }

    /// The address of the first listener without TLS.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listeners
            .all()
            .iter()
            .filter(|listener| !listener.is_tls())
            .find_map(Listener::address)
    }

    /// Closes the listeners and all connections.
    pub fn stop(&mut self) {
        self.listeners.take();
        self.connections.clear();
        self.ready.clear();
    }

    /// How long the loop may wait before HTTP has work.
    #[inline]
    pub fn wait(&self) -> Duration {
        if self.ready.is_empty() && !self.listeners.has_work() {
            return Duration::MAX;
        }
        Duration::from_micros(self.rests_until_us.saturating_sub(clock::monotonic_us()))
    }

    /// Lists the listener or the connection of an event as ready.
    pub fn on_event(&mut self, event: &Event) {
        match PollSource::of(event.token) {
            PollSource::HttpListener(index) => self.listeners.on_event(index),
            PollSource::Http(index) => self.mark_ready(index),
            _ => {}
        }
    }

    fn mark_ready(&mut self, index: usize) {
        if let Some(connection) = self.connections.get_mut(index)
            && !std::mem::replace(&mut connection.ready, true)
        {
            self.ready.push_back(index);
        }
    }

    /// Accepts HTTP connections, and serves some of them.
    #[inline]
    pub fn serve(&mut self, core: &mut Core, table: &Table, registry: &Registry) {
        if self.wait() == Duration::ZERO {
            self.serve_slice(core, table, registry);
        }
    }

    #[cold]
    fn serve_slice(&mut self, core: &mut Core, table: &Table, registry: &Registry) {
        self.accept(core, registry);

        let slice = TimeSlice::begin(SLICE_US);
        while let Some(index) = self.ready.pop_front() {
            let Some(connection) = self.connections.get_mut(index) else { continue };
            connection.ready = false;
            match connection.turn(core, table).unwrap_or(Next::Close) {
                Next::Wait => {}
                Next::More => self.mark_ready(index),
                Next::Close => self.close(index),
            }
            if slice.is_over() {
                break;
            }
        }

        self.rests_until_us = slice.rest_until_us(HTTP_TIME_PERCENT);
    }

    /// Closes connections that are slow, or unused for a long time. Runs once a second.
    pub fn cron(&mut self) {
        self.listeners.retry();
        let now = clock::instant();
        let is_timed_out = |connection: &HttpConnection| {
            let HttpConnection { input, output, lingers, needs_handshake, .. } = connection;
            let is_idle = input.is_empty() && output.is_none() && !lingers && !needs_handshake;
            let timeout =
                Duration::from_millis(if is_idle { HTTP_IDLE_MS } else { HTTP_TRANSFER_MS });
            now.saturating_duration_since(connection.since) > timeout
        };
        let timed_out = self.connections.iter().filter(|(_, connection)| is_timed_out(connection));
        let timed_out: Vec<usize> = timed_out.map(|(index, _)| index).collect();
        for index in timed_out {
            self.close(index);
        }
    }

    fn close(&mut self, index: usize) {
        self.connections.remove(index);
        self.ready.retain(|&ready| ready != index);
    }

    /// Returns the connection that may be closed to make room for a new one: the first in the order
    /// of [`Served`], and among those the one with the oldest progress. Only the hosts with the
    /// most connections lose one, so that a flood cannot break the handshake of a readiness probe.
    fn least_needed(&self) -> Option<usize> {
        let mut counts: BTreeMap<Option<IpAddr>, usize> = BTreeMap::new();
        for (_, connection) in &self.connections {
            *counts.entry(connection.ip).or_default() += 1;
        }
        let most = *counts.values().max()?;

        let ranks = self
            .connections
            .iter()
            .filter(|(_, connection)| counts[&connection.ip] == most)
            .map(|(index, connection)| (connection.served, connection.since, index));
        let (served, _, index) = ranks.min()?;
        if served == Served::NotYet { None } else { Some(index) }
    }

    fn accept(&mut self, core: &Core, registry: &Registry) {
        for _ in 0..ACCEPTS_PER_SLICE {
            if self.connections.len() >= HTTP_CONNECTIONS_MAX && self.least_needed().is_none() {
                // Further connections wait in the kernel's accept backlog.
                return;
            }
            let accepted = self.listeners.accept(core.config.tcp_keepalive as u64);
            let establish = |new: AcceptedConnection| {
                let tls = new.is_on_tls_port.then_some(core.certificates().for_http());
                new.establish(tls)
            };
            match accepted.map(|new| establish(new?)) {
                Some(Ok(new)) => self.admit(new, core, registry),
                Some(Err(error)) => log::debug!("Accepting an HTTP connection: {error}"),
                None => return,
            }
        }
    }

    /// Adds a connection, closing another one if the table is full. In protected mode, a remote
    /// peer only gets an error response.
    fn admit(&mut self, new: Established, core: &Core, registry: &Registry) {
        let Established { mut socket, peer, .. } = new;
        let is_protected = core.config.protected_mode && core.acl.lacks_password();
        let needs_handshake = socket.tls().is_some();
        let mut output = None;
        if is_protected && !peer.is_loopback() {
            let refusal = http::protected(core);
            if !needs_handshake {
                socket.flush(&mut refusal.rest(0), usize::MAX);
                return;
            }
            output = Some((refusal, 0));
        }

        if self.connections.len() >= HTTP_CONNECTIONS_MAX
            && let Some(index) = self.least_needed()
        {
            self.close(index);
        }

        let entry = self.connections.vacant_entry();
        let token = PollSource::Http(entry.key()).token();
        if let Err(error) = socket.register(registry, token) {
            log::warn!("Error registering an HTTP connection: {error}");
            return;
        }
        entry.insert(HttpConnection {
            socket,
            peer: HttpPeer { address: peer.to_string(), certificate_names: None },
            ip: peer.ip(),
            needs_handshake,
            served: Served::NotYet,
            input: Vec::new(),
            output,
            since: clock::instant(),
            ready: false,
            ended: false,
            lingers: false,
        });
    }
}

impl HttpConnection {
    /// Reads, answers one request, and writes, as far as possible without waiting.
    fn turn(&mut self, core: &mut Core, table: &Table) -> io::Result<Next> {
        self.served = self.served.min(Served::Partly);
        if self.needs_handshake && !self.shake_hands(core)? {
            return Ok(Next::Wait);
        }

        if self.output.is_none() {
            let more = self.read()?;
            let answer = if self.lingers {
                self.input.clear();
                HttpAnswer::Incomplete
            } else {
                http::answer(core, table, &self.peer, &self.input)
            };
            let HttpAnswer::Ready { consumed, response } = answer else {
                if self.ended {
                    return Ok(Next::Close);
                }
                return Ok(if more { Next::More } else { Next::Wait });
            };

            self.input.drain(..consumed);
            self.output = Some((response, 0));
            self.served = Served::Partly;
            self.since = clock::instant();
        }
        self.write()
    }

    /// Advances the TLS handshake. Returns whether it is complete.
    fn shake_hands(&mut self, core: &Core) -> io::Result<bool> {
        self.needs_handshake = !self.socket.poll_handshake()?;
        if !self.needs_handshake
            && let Some(tls) = self.socket.tls()
            && tls.session().peer_certificates().is_some()
        {
            let names = core.config.tls_name_field().map(|field| field.read(tls.session()));
            self.peer.certificate_names = Some(names.unwrap_or_default());
        }
        Ok(!self.needs_handshake)
    }

    /// Reads once. Returns whether there may be more to read.
    fn read(&mut self) -> io::Result<bool> {
        let room = READ_BYTES.min(HTTP_HEAD_BYTES_MAX - self.input.len());
        if room == 0 || self.ended {
            return Ok(false);
        }

        let was_idle = self.input.is_empty() && !self.lingers;
        self.input.reserve(room);
        match self.socket.read(&mut self.input, room) {
            ReadOutcome::Bytes(_) => {}
            ReadOutcome::Nothing => return Ok(self.socket.is_readable()),
            ReadOutcome::Closed(None) => self.ended = true,
            ReadOutcome::Closed(Some(kind)) => return Err(kind.into()),
        }
        if was_idle {
            self.since = clock::instant();
        }
        Ok(true)
    }

    /// Sends as much of the response as the socket accepts.
    fn write(&mut self) -> io::Result<Next> {
        let Some((response, sent)) = &mut self.output else { return Ok(Next::Wait) };
        let (outcome, bytes) = self.socket.flush(&mut response.rest(*sent), usize::MAX);
        *sent += bytes;
        match outcome {
            WriteOutcome::Drained => {}
            WriteOutcome::Blocked | WriteOutcome::Budget => return Ok(Next::Wait),
            WriteOutcome::Closed(kind) => return Err(kind.into()),
        }

        if response.closes() {
            self.lingers = true;
            self.socket.shutdown_write()?;
        }
        self.output = None;
        self.served = Served::Answered;
        self.since = clock::instant();
        // The socket may have more input that no event will report.
        Ok(Next::More)
    }
}
