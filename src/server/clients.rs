//! Accepts clients, counts the memory of their connections, and closes the connections.

use std::io::{self, ErrorKind};

use super::Node;
use super::connection::Connection;
use crate::base::limits::ACCEPTS_PER_TURN;
use crate::clients::Client;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::preauth::PreAuth;
use crate::io::net::{Established, Token};
use crate::io::tuning::{SocketBytes, socket_bytes};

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
    /// Accepts new connections. Runs after `serve_clients`, which may have closed other
    /// connections.
    #[inline]
    pub(crate) fn accept_waiting(&mut self) {
        if self.listeners.has_work() {
            self.accept_clients();
        }
    }

    fn accept_clients(&mut self) {
        for _ in 0..ACCEPTS_PER_TURN {
            let (keepalive_s, tls) =
                (self.core.config.tcp_keepalive as u64, self.core.certificates.for_clients());
            match self.listeners.accept(keepalive_s, |listener| listener.is_tls().then_some(tls)) {
                Some(Ok(new)) if new.socket.tls().is_some() => self.begin_tls(new),
                Some(Ok(new)) => self.admit_peer(new),
                Some(Err(error)) => log::warn!("Accepting client connection: {error}"),
                None => return,
            }
        }
    }

    /// Closes held clients that are gone, or else a connection without a login. This keeps peers
    /// without a password from using up `maxclients`. Returns false if there is nothing to close.
    fn make_room(&mut self) -> bool {
        if self.close_gone_clients() {
            return true;
        }
        let first = self.core.clients.preauth_mut().pop();
        first.map(|connection| self.close_preauth(connection)).is_some()
    }

    /// Closes connections without a login until they are within their budget.
    pub(crate) fn limit_preauth(&mut self) {
        let maxmemory_bytes = self.core.memory.limits().maxmemory_bytes;
        while let Some(preauth) = self.core.clients.preauth_mut().pop_excess(maxmemory_bytes) {
            self.core.stats.evicted_clients += 1;
            self.close_preauth(preauth);
        }
        let slots_bytes = self.connections.capacity() * SLOT_BYTES + self.handshakes.table_bytes();
        self.core.clients.preauth_mut().set_table_bytes(slots_bytes);
    }

    fn close_preauth(&mut self, preauth: PreAuth) {
        log::debug!("Closing a connection that has not logged in, to make room for others");
        match preauth {
            PreAuth::Client(token) => self.close(token),
            PreAuth::Handshake(slot) => drop(self.end_handshake(slot)),
        }
    }

    /// Updates the memory of a client in the budget before the login. May close any connection
    /// that has not logged in.
    #[cold]
    pub(crate) fn charge_preauth(&mut self, token: usize) {
        let state_bytes = self.core.memory.socket_state_bytes();
        let clients = &mut self.core.clients;
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Some(client) = clients.get(token) else { return };
        if client.is(ClientFlags::AUTHENTICATED) {
            // If this fails, the socket only needs more writes for its output.
            let _ = connection.preauth.map(|_| connection.throttle.loosen(&connection.socket));
            return clients.preauth_mut().release(&mut connection.preauth);
        }
        // The allocator rounds sizes up, and chunks of output have unused capacity.
        let heap_bytes = (client.memory() - size_of::<Client>()) * 3 / 2;
        let mut cost = connection.socket.cost();
        cost.fixed += CLIENT_BYTES + state_bytes;
        cost.buffered += heap_bytes + client.socket_bytes;
        clients.preauth_mut().charge(&mut connection.preauth, PreAuth::Client(token), cost);
        self.limit_preauth();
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
        self.core.memory.on_socket_measured(before, input + output);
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
            connection.socket.await_writable(&self.registry, Token(token))?;
            self.note_kernel_growth();
        }
        Ok(())
    }

    /// Accepts a connection, or replies with the reason for refusing it.
    pub(crate) fn admit_peer(&mut self, new: Established) {
        let others = self.handshakes.len()
            + self.core.memory.draining_sockets()
            + self.core.cluster_connections();
        let connections = self.core.clients.len() + others;
        if connections >= self.core.config.maxclients as usize && !self.make_room() {
            self.core.stats.connections_rejected += 1;
            let in_cluster = self.core.cluster.is_some();
            return turn_away(new, if in_cluster { MAX_CONNECTIONS } else { MAX_CLIENTS });
        }
        let config = &self.core.config;
        if config.protected_mode && self.core.acl.lacks_password() && !new.peer.is_loopback() {
            self.core.stats.connections_rejected += 1;
            return turn_away(new, PROTECTED);
        }
        self.core.stats.connections_received += 1;
        if let Some(token) = self.add_connection(new) {
            self.charge_preauth(token);
            self.note_kernel_growth();
        }
    }

    /// Adds a client for a connection. Returns its token, or `None` if the socket cannot be
    /// registered.
    pub(crate) fn add_connection(&mut self, new: Established) -> Option<usize> {
        let Established { mut socket, peer, local } = new;
        let token = self.core.clients.add(self.core.now.ms());
        if let Err(error) = socket.register(&self.registry, Token(token)) {
            log::warn!("Error registering fd event for the new client: {error}");
            self.core.clients.remove(token, &mut self.core.keyspace);
            return None;
        }
        if let Some(mut client) = self.core.clients.take(token) {
            client.fd = socket.stream().descriptor();
            client.peer = peer.to_string().into();
            client.local = local.to_string().into();
            client.flags.set(ClientFlags::UNIX_SOCKET, socket.tcp().is_none());
            client.flags.set(ClientFlags::TLS, socket.tls().is_some());
            client.flags.set(ClientFlags::LOOPBACK, peer.is_loopback());
            client.reset_user(&self.core.acl);
            if let (Some(tls), Some(field)) = (socket.tls(), self.core.config.tls_name_field()) {
                self.core.log_in_certified(&mut client, &field.read(tls.session()));
            }
            log::debug!("Accepted {}", client.peer);
            self.core.clients.put_back(client);
        }
        // A TLS handshake may have received the first requests, too.
        let has_input = socket.is_readable();
        // Clients and connections are added and removed together, so that both have the same token.
        let entry = self.connections.insert(Connection::new(socket));
        debug_assert_eq!(entry, token);
        if has_input {
            self.enqueue(token);
        }
        Some(token)
    }

    /// Closes a connection at once. Its unsent replies are lost. During a busy script, two clients
    /// are only marked: the script's client, and the primary. The end of its link may change data.
    pub(crate) fn close(&mut self, token: usize) {
        if !self.has_whole_data()
            && let Some(client) = self.core.clients.get_mut(token)
            && matches!(client.blocked, Some(Blocked::Script | Blocked::PrimaryLink))
        {
            client.flags |= ClientFlags::CLOSE_ASAP;
            return;
        }
        let connection = self.connections.try_remove(token);
        let client = self.core.clients.remove(token, &mut self.core.keyspace);
        if let Some(connection) = connection {
            self.close_socket(connection, client.as_deref());
        }
        if let Some(client) = client {
            self.core.replication.forget_client(client.id, self.core.now.ms());
            if client.is(ClientFlags::PRIMARY) {
                self.replicate(|it, env| it.on_primary_closed(client.id, env));
            }
        }
    }

    fn close_socket(&mut self, mut connection: Connection, client: Option<&Client>) {
        self.core.clients.preauth_mut().release(&mut connection.preauth);
        let Some(client) = client.filter(|client| client.socket_bytes > 0) else { return };
        let discards = client.is(ClientFlags::CLOSE_ASAP) || !client.is(ClientFlags::AUTHENTICATED);
        self.core.memory.close_socket(connection.socket, client.socket_bytes, discards);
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
fn turn_away(mut new: Established, line: &[u8]) {
    new.socket.flush(&mut [line], usize::MAX);
}
