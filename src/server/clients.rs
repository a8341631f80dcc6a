//! Accepts clients, counts the memory of their connections, and closes the connections.

use std::io::{self, ErrorKind};

use crate::io::net::Token;

use super::Node;
use super::connection::Connection;
use super::listeners::{self, Accepted, Listener};
use super::tokens::Source;
use crate::base::limits::ACCEPTS_PER_TURN;
use crate::clients::Client;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::strangers::Stranger;
use crate::core::Core;
use crate::io::net::socket::Socket;
use crate::io::tls;
use crate::io::tuning::{SocketBytes, socket_bytes};
use crate::resp::Output;

/// The memory of a client without its buffers: its state, its addresses and its entries in maps.
const CLIENT_BYTES: usize = size_of::<Client>() + 384;
/// The memory of one token in the tables of connections and clients, and in the lists of tokens.
const SLOT_BYTES: usize = size_of::<Connection>() + 64;

const MAX_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
const MAX_CONNECTIONS: &[u8] = b"-ERR max number of clients + cluster connections reached\r\n";
const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is \
    enabled and no password is set for the default user. In this mode connections are only \
    accepted from the loopback interface. If you want to connect from external computers to Redis \
    you may adopt one of the following solutions: 1) Just disable protected mode sending the \
    command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis \
    from the same host the server is running, however MAKE SURE Redis is not publicly accessible \
    from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) \
    Alternatively you can just disable the protected mode by editing the Redis configuration \
    file, and setting the protected mode option to 'no', and then restarting the server. 3) If \
    you started the server manually just for testing, restart it with the '--protected-mode no' \
    option. 4) Set up an authentication password for the default user. NOTE: You only need to do \
    one of the above things in order for the server to start accepting connections from the \
    outside.\r\n";

impl Node {
    /// Registers bound listeners with the event loop.
    pub(crate) fn listen(&mut self, bound: Vec<Listener>) -> io::Result<()> {
        for mut listener in bound {
            let token = Source::Listener(self.listeners.len()).token();
            listener.register(&self.registry, token)?;
            self.listeners.push(listener);
        }
        Ok(())
    }

    /// Replaces all listeners, because port, bind or unixsocket has changed.
    pub(crate) fn relisten(&mut self) -> io::Result<()> {
        // The old listeners must be closed before the same address can be bound again.
        let old = std::mem::take(&mut self.listeners);
        for mut listener in old {
            let _ = listener.deregister(&self.registry);
        }
        let bound = listeners::bind_all(&self.core.config)?;
        self.use_listeners(bound)
    }

    /// Replaces the listeners for TLS, because tls-port has changed.
    pub(crate) fn relisten_tls(&mut self) -> io::Result<()> {
        let mut kept = Vec::new();
        for mut listener in std::mem::take(&mut self.listeners) {
            // The listeners that stay get new tokens.
            let _ = listener.deregister(&self.registry);
            if !matches!(listener, Listener::Tls(_)) {
                kept.push(listener);
            }
        }
        let bound = listeners::bind_tls(&self.core.config);
        let failure = bound.map(|mut bound| kept.append(&mut bound)).err();
        self.use_listeners(kept)?;
        failure.map_or(Ok(()), Err)
    }

    fn use_listeners(&mut self, bound: Vec<Listener>) -> io::Result<()> {
        self.core.identity.listeners = listeners::describe(&bound);
        let ports = &mut self.core.cluster_ports;
        (ports.client, ports.tls) = listeners::ports(&bound);
        self.listen(bound)?;
        self.relisten_http()
    }

    /// Accepts new connections. Runs after `serve_clients`, which may have closed other
    /// connections.
    pub(crate) fn accept_waiting(&mut self) {
        while let Some(index) = self.accepting.pop() {
            self.accept_from(index);
        }
    }

    fn accept_from(&mut self, index: usize) {
        for _ in 0..ACCEPTS_PER_TURN {
            let Some(listener) = self.listeners.get(index) else { return };
            match listener.accept(&self.core.config) {
                Ok(Some(peer)) if matches!(listener, Listener::Tls(_)) => {
                    self.accept_tls(peer);
                }
                Ok(Some(peer)) => self.admit_peer(peer),
                Ok(None) => return,
                Err(error) => {
                    log::warn!("Accepting client connection: {error}");
                    if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) {
                        // There is no further event for connections that already wait, so the next
                        // cron run tries again.
                        self.cron.accept_again(index);
                        return;
                    }
                }
            }
        }
        self.cron.accept_again(index);
    }

    /// Accepts connections that earlier turns have not accepted.
    pub(crate) fn accept_left(&mut self) {
        for index in self.cron.take_accepts() {
            self.accept_from(index);
        }
    }

    /// Closes held clients that are gone, or else a stranger. This keeps peers without a password
    /// from using up `maxclients`. Returns false if there is nothing to close.
    fn make_room(&mut self) -> bool {
        self.close_gone_clients()
            || self.core.strangers.pop().map(|stranger| self.close_stranger(stranger)).is_some()
    }

    /// Closes strangers until they are within their budget.
    pub(crate) fn limit_strangers(&mut self) {
        let maxmemory_bytes = self.core.memory.limits.maxmemory_bytes;
        while let Some(stranger) = self.core.strangers.pop_excess(maxmemory_bytes) {
            self.core.stats.evicted_clients += 1;
            self.close_stranger(stranger);
        }
        let slots_bytes = self.connections.capacity() * SLOT_BYTES + self.handshakes.table_bytes();
        self.core.strangers.set_table_bytes(slots_bytes);
    }

    fn close_stranger(&mut self, stranger: Stranger) {
        log::debug!("Closing a connection that has not logged in, to make room for others");
        match stranger {
            Stranger::Client(token) => self.close(token),
            Stranger::Handshake(slot) => self.fail_handshake(slot),
        }
    }

    /// Updates the memory of a client in the budget of strangers. May close any stranger.
    #[cold]
    pub(crate) fn charge_stranger(&mut self, token: usize) {
        let state_bytes = self.core.socket_state_bytes();
        let Core { clients, strangers, .. } = &mut *self.core;
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Some(client) = clients.get(token) else { return };
        if client.is(ClientFlags::AUTHENTICATED) {
            // If this fails, the socket only needs more writes for its output.
            let _ = connection.stranger.map(|_| connection.throttle.loosen(&connection.socket));
            return strangers.release(&mut connection.stranger);
        }
        // The allocator rounds sizes up, and chunks of output have unused capacity.
        let heap_bytes = (client.memory() - size_of::<Client>()) * 3 / 2;
        let mut cost = connection.socket.cost();
        cost.fixed += CLIENT_BYTES + state_bytes;
        cost.buffered += heap_bytes + client.socket_bytes;
        strangers.charge(&mut connection.stranger, Stranger::Client(token), cost);
        self.limit_strangers();
    }

    /// Frees all buffers of clients that hold neither input nor output.
    pub(crate) fn free_empty_buffers(&mut self) {
        for (token, connection) in &mut self.connections {
            let Some(client) = self.core.clients.get_mut(token) else { continue };
            if client.reply.output.pending() == 0 {
                client.reply.output.clear();
            }
            if connection.query.is_empty() {
                connection.query.shrink(0);
                let (used, capacity) = connection.waiting();
                client.query.keep(connection.parser.parsed(), used, capacity);
            }
        }
    }

    /// Measures the kernel's memory for the socket of a client. Returns its unread output in bytes.
    pub(crate) fn measure_socket(&mut self, token: usize) -> usize {
        let Some(connection) = self.connections.get(token) else { return 0 };
        let Some(client) = self.core.clients.get_mut(token) else { return 0 };
        let SocketBytes { input, output } =
            connection.socket.stream().system().map(socket_bytes).unwrap_or_default();
        let before = std::mem::replace(&mut client.socket_bytes, input + output);
        self.core.note_socket_bytes(before, input + output);
        output
    }

    /// Counts a write to a socket whose memory is limited. If the socket has no `room` and its
    /// output is unread, further writes wait until the peer has taken the output.
    pub(crate) fn throttle_socket(
        &mut self,
        token: usize,
        sent: usize,
        room: usize,
    ) -> io::Result<()> {
        let Some(Connection { throttle, socket, .. }) = self.connections.get_mut(token) else {
            return Ok(());
        };
        if room > 0 {
            throttle.loosen(socket)?;
        }
        let throttles =
            throttle.note_write(socket, sent) && self.measure_socket(token) > 0 && room == 0;
        if let Some(client) = self.core.clients.get_mut(token) {
            client.is_throttled = throttles;
        }
        if throttles {
            let connection = &mut self.connections[token];
            connection.throttle.tighten(&connection.socket)?;
            connection.socket.reregister(&self.registry, Token(token))?;
            connection.writable = false;
            self.note_kernel_growth();
        }
        Ok(())
    }

    /// Accepts a connection, or replies with the reason for refusing it.
    pub(crate) fn admit_peer(&mut self, peer: Accepted) {
        let others = self.handshakes.len() + self.draining.len() + self.core.cluster_connections();
        let connections = self.core.clients.len() + others;
        if connections >= self.core.config.maxclients as usize && !self.make_room() {
            self.core.stats.connections_rejected += 1;
            let in_cluster = self.core.cluster.is_some();
            return turn_away(peer, if in_cluster { MAX_CONNECTIONS } else { MAX_CLIENTS });
        }
        let config = &self.core.config;
        if config.protected_mode && self.core.acl.lacks_password() && !peer.is_loopback {
            self.core.stats.connections_rejected += 1;
            return turn_away(peer, PROTECTED);
        }
        self.core.stats.connections_received += 1;
        if let Some(token) = self.add_connection(peer) {
            self.charge_stranger(token);
            self.note_kernel_growth();
        }
    }

    /// Adds a client for a connection. Returns its token, or `None` if the socket cannot be
    /// registered.
    pub(crate) fn add_connection(&mut self, peer: Accepted) -> Option<usize> {
        let token = self.core.clients.add(self.core.now.ms());
        let mut connection = Connection::new(peer.socket);
        if let Err(error) = connection.socket.register(&self.registry, Token(token)) {
            log::warn!("Error registering fd event for the new client: {error}");
            self.core.clients.remove(token);
            return None;
        }
        let is_unix = matches!(connection.socket, Socket::Unix(_));
        let is_tls = matches!(connection.socket, Socket::Tls(_));
        // The handshake may have received the first requests, too.
        connection.readable = is_tls;
        if let Some(mut client) = self.core.clients.take(token) {
            client.fd = peer.fd;
            client.peer = peer.peer.into();
            client.local = peer.local.into();
            client.flags.set(ClientFlags::UNIX_SOCKET, is_unix);
            client.flags.set(ClientFlags::TLS, is_tls);
            client.flags.set(ClientFlags::LOOPBACK, peer.is_loopback);
            self.core.reset_user(&mut client);
            if let Socket::Tls(socket) = &connection.socket {
                let wanted = self.core.config.tls_auth_clients_user;
                let names = tls::names_of_client(socket.session(), wanted);
                self.core.log_in_certified(&mut client, &names);
            }
            log::debug!("Accepted {}", client.peer);
            self.core.clients.put_back(client);
        }
        // Clients and connections are added and removed together, so that both have the same token.
        let entry = self.connections.insert(connection);
        debug_assert_eq!(entry, token);
        if is_tls {
            self.enqueue(token);
        }
        Some(token)
    }

    /// Closes a connection at once. Its unsent replies are lost. During a busy script, two clients
    /// are only marked: the script's client, and the primary. The end of its link may change data.
    pub(crate) fn close(&mut self, token: usize) {
        if !self.has_whole_data()
            && let Some(client) = self.core.clients.get_mut(token)
            && matches!(client.blocked, Some(Blocked::Script | Blocked::Upstream))
        {
            client.flags |= ClientFlags::CLOSE_ASAP;
            return;
        }
        let connection = self.connections.try_remove(token);
        let client = self.core.clients.remove(token);
        if let Some(connection) = connection {
            self.close_socket(connection, client.as_deref());
        }
        if let Some(mut client) = client {
            self.core.forget_client(&mut client);
            if client.is(ClientFlags::PRIMARY) {
                self.link_was_closed();
            }
        }
    }

    fn close_socket(&mut self, mut connection: Connection, client: Option<&Client>) {
        let _ = connection.socket.deregister(&self.registry);
        self.core.strangers.release(&mut connection.stranger);
        let Some(client) = client.filter(|client| client.socket_bytes > 0) else { return };
        let discards = client.is(ClientFlags::CLOSE_ASAP) || !client.is(ClientFlags::AUTHENTICATED);
        // After an error, the socket is closed in the normal way.
        let left = self.draining.close(connection.socket, discards).unwrap_or(0);
        self.core.note_socket_bytes(client.socket_bytes, left);
    }

    /// Logs at level verbose why a connection ends.
    pub(crate) fn log_peer_closed(&self, token: usize, error: Option<ErrorKind>) {
        let Some(client) = self.core.clients.get(token) else { return };
        match error {
            None => log::debug!("Client closed connection {}", self.core.describe_client(client)),
            Some(kind) => log::debug!("Reading from client: {kind}"),
        }
    }
}

/// Replies with one write and closes the connection, whether the write succeeds or not.
fn turn_away(peer: Accepted, line: &[u8]) {
    let mut output = Output::default();
    output.tail().extend_from_slice(line);
    Connection::new(peer.socket).flush(&mut output, usize::MAX);
}
