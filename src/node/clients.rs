//! Accepts clients and closes their connections.

use std::io::{self, ErrorKind};

use mio::Token;

use super::Node;
use super::connection::Connection;
use super::listeners::{self, Accepted, Listener};
use super::socket::Socket;
use super::tls;
use super::tokens::Source;
use crate::base::limits::ACCEPTS_PER_TURN;
use crate::core::Client;
use crate::core::client::{Blocked, ClientFlags};
use crate::resp::Output;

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
    pub(super) fn listen(&mut self, bound: Vec<Listener>) -> io::Result<()> {
        for mut listener in bound {
            let token = Source::Listener(self.listeners.len()).token();
            listener.register(self.poll.registry(), token)?;
            self.listeners.push(listener);
        }
        Ok(())
    }

    /// Replaces all listeners, because port, bind or unixsocket has changed.
    pub(super) fn relisten(&mut self) -> io::Result<()> {
        // The old listeners must be closed before the same address can be bound again.
        let old = std::mem::take(&mut self.listeners);
        for mut listener in old {
            let _ = listener.deregister(self.poll.registry());
        }
        let bound = listeners::bind_all(&self.core.config)?;
        self.use_listeners(bound)
    }

    /// Replaces the listeners for TLS, because tls-port has changed.
    pub(super) fn relisten_tls(&mut self) -> io::Result<()> {
        let mut kept = Vec::new();
        for mut listener in std::mem::take(&mut self.listeners) {
            // The listeners that stay get new tokens.
            let _ = listener.deregister(self.poll.registry());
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
    pub(super) fn accept_waiting(&mut self) {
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
    pub(super) fn accept_left(&mut self) {
        for index in self.cron.take_accepts() {
            self.accept_from(index);
        }
    }

    /// Closes held clients that are gone, or else the oldest TLS handshake, or else the oldest
    /// client that has not logged in. This keeps peers without a password from using up
    /// `maxclients`. Returns false if there is nothing to close.
    fn make_room(&mut self) -> bool {
        if self.close_gone_clients() || self.end_oldest_handshake() {
            return true;
        }
        let now_ms = self.core.now.ms();
        if self.core.acl.is_open() || self.handshakes.no_strangers_ms == now_ms {
            return false;
        }
        let is_stranger = |client: &&Client| !client.is(ClientFlags::AUTHENTICATED);
        let clients = &self.core.clients;
        let stranger = clients.in_order(None).find(is_stranger).map(|client| client.token);
        match stranger {
            Some(token) => self.close(token),
            None => self.handshakes.no_strangers_ms = now_ms,
        }
        stranger.is_some()
    }

    /// Accepts a connection, or replies with the reason for refusing it.
    pub(super) fn admit_peer(&mut self, peer: Accepted) {
        let connections =
            self.core.clients.len() + self.handshakes.len() + self.core.cluster_connections();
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
        self.add_connection(peer);
    }

    /// Adds a client for a connection. Returns its token, or `None` if the socket cannot be
    /// registered.
    pub(super) fn add_connection(&mut self, peer: Accepted) -> Option<usize> {
        let token = self.core.clients.add(self.core.now.ms());
        let mut connection = Connection::new(peer.socket);
        if let Err(error) = connection.socket.register(self.poll.registry(), Token(token)) {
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
    pub(super) fn close(&mut self, token: usize) {
        if !self.has_whole_data()
            && let Some(client) = self.core.clients.get_mut(token)
            && matches!(client.blocked, Some(Blocked::Script | Blocked::Upstream))
        {
            client.flags |= ClientFlags::CLOSE_ASAP;
            return;
        }
        if let Some(mut connection) = self.connections.try_remove(token) {
            let _ = connection.socket.deregister(self.poll.registry());
        }
        if let Some(mut client) = self.core.clients.remove(token) {
            self.core.forget_client(&mut client);
            if client.is(ClientFlags::PRIMARY) {
                self.link_was_closed();
            }
        }
    }

    /// Logs at level verbose why a connection ends.
    pub(super) fn log_peer_closed(&self, token: usize, error: Option<ErrorKind>) {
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
