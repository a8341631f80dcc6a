//! Accepts clients, counts the memory of their connections, and closes the connections.

use std::io::{self, ErrorKind};

use base::alloc::fitted_capacity;
use base::io::net::{Address, Established, Token};
use base::io::tuning::{SocketBytes, socket_bytes};
use node::clients::client::{Blocked, ClientFlags};
use node::clients::preauth::PreAuth;
use node::clients::{Client, ClientId};
use node::core::Core;
use node::core::group::asker;

use super::EventLoop;
use super::connection::Connection;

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

impl EventLoop {
    /// Accepts new connections. Runs after `serve_clients`, which may have closed other
    /// connections.
    #[inline]
    pub(super) fn accept_waiting(&mut self, core: &mut Core) {
        if self.listeners.has_work() {
            self.accept_clients(core);
        }
    }

    /// Accepts connections until those with TLS or those without TLS have reached their limit.
    fn accept_clients(&mut self, core: &mut Core) {
        let mut plain_left = core.config.max_new_connections_per_cycle;
        let mut tls_left = core.config.max_new_tls_connections_per_cycle;
        while plain_left > 0 && tls_left > 0 {
            let (keepalive_s, tls) =
                (core.config.tcp_keepalive as u64, core.certificates.for_clients());
            let Some(accepted) = self.listeners.accept(keepalive_s) else { return };
            let is_tls = accepted.as_ref().is_ok_and(|new| new.is_on_tls_port);
            *(if is_tls { &mut tls_left } else { &mut plain_left }) -= 1;
            match accepted.and_then(|new| new.establish(is_tls.then_some(tls))) {
                Ok(new) if is_tls => self.begin_tls(core, new),
                Ok(new) => self.admit_peer(core, new),
                Err(error) => log::warn!("Accepting client connection: {error}"),
            }
        }
    }

    /// Closes held clients that are gone, or else a connection without a login. This keeps peers
    /// without a password from using up `maxclients`. Returns false if there is nothing to close.
    fn make_room(&mut self, core: &mut Core) -> bool {
        if self.close_gone_clients(core) {
            return true;
        }
        let first = core.clients.preauth_mut().pop_client();
        first.map(|connection| self.close_preauth(core, connection)).is_some()
    }

    /// Closes connections without a login until they are within their budget.
    pub(super) fn limit_preauth(&mut self, core: &mut Core) {
        let maxmemory_bytes = core.memory.limits().maxmemory_bytes;
        while let Some(preauth) = core.clients.preauth_mut().pop_excess(maxmemory_bytes) {
            core.stats.evicted_clients += 1;
            self.close_preauth(core, preauth);
        }
        let slots_bytes = self.connections.capacity() * SLOT_BYTES + self.handshakes.table_bytes();
        core.clients.preauth_mut().set_table_bytes(slots_bytes);
    }

    fn close_preauth(&mut self, core: &mut Core, preauth: PreAuth) {
        log::debug!("Closing a connection that has not logged in, to make room for others");
        match preauth {
            PreAuth::Client(token) => self.close(core, token),
            PreAuth::Handshake(slot) => drop(self.end_handshake(core, slot)),
            PreAuth::Link(id) => self.bus.iter_mut().for_each(|bus| bus.lose(id, core)),
        }
    }

    /// Updates the memory of a client in the budget before the login. May close any connection
    /// that has not logged in.
    #[cold]
    pub(super) fn charge_preauth(&mut self, core: &mut Core, token: usize) {
        let state_bytes = core.memory.socket_state_bytes();
        let clients = &mut core.clients;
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
        self.limit_preauth(core);
    }

    /// After a peak of clients, frees the tables behind the highest token in use.
    pub(super) fn shrink_tables(&mut self, core: &mut Core) {
        let capacity = self.connections.capacity();
        if fitted_capacity(self.connections.len(), capacity) < capacity {
            self.connections.shrink_to_fit();
            core.clients.shrink_table();
            self.limit_preauth(core);
        }
    }

    /// Frees all buffers of clients that hold neither input nor output.
    pub(super) fn free_empty_buffers(&mut self, core: &mut Core) {
        for (token, connection) in &mut self.connections {
            let Some(client) = core.clients.get_mut(token) else { continue };
            if client.reply.output.pending() == 0 {
                client.reply.output.clear();
            }
            if connection.query.is_empty() {
                connection.query.shrink_to(0);
                connection.report_input(client);
            }
        }
    }

    /// Measures the kernel's memory for the socket of a client. Returns its unread output in bytes.
    pub(super) fn measure_socket(&mut self, core: &mut Core, token: usize) -> usize {
        let Some(connection) = self.connections.get(token) else { return 0 };
        let Some(client) = core.clients.get_mut(token) else { return 0 };
        let SocketBytes { input, output } =
            connection.socket.stream().system().map(socket_bytes).unwrap_or_default();
        let before = std::mem::replace(&mut client.socket_bytes, input + output);
        core.memory.on_socket_measured(before, input + output);
        output
    }

    /// Counts a write to a socket whose memory is limited. If the socket has no `room` and its
    /// output is unread, further writes wait until the peer has taken the output.
    pub(super) fn throttle_socket(
        &mut self,
        core: &mut Core,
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
            throttle.note_write(socket, sent) && self.measure_socket(core, token) > 0 && room == 0;
        if let Some(client) = core.clients.get_mut(token) {
            client.is_throttled = throttles;
        }
        if throttles {
            let connection = &mut self.connections[token];
            connection.throttle.tighten(&connection.socket)?;
            connection.socket.await_writable(&self.registry, Token(token))?;
            self.note_kernel_growth(core);
        }
        Ok(())
    }

    /// Accepts a connection, or replies with the reason for refusing it.
    pub(super) fn admit_peer(&mut self, core: &mut Core, new: Established) {
        let others =
            self.handshakes.len() + core.memory.draining_sockets() + core.cluster_connections();
        let connections = core.clients.len() + core.forwarding.links() + others;
        if connections >= core.config.maxclients as usize && !self.make_room(core) {
            core.stats.connections_rejected += 1;
            let in_cluster = core.config.cluster_enabled;
            return refuse(new, if in_cluster { MAX_CONNECTIONS } else { MAX_CLIENTS });
        }
        if core.is_protected_from(&new.peer) {
            core.stats.connections_rejected += 1;
            return refuse(new, PROTECTED);
        }
        core.stats.connections_received += 1;
        let port = match new.local {
            Address::Tcp(at) if core.ports.is_sentinel(at) => ClientFlags::SENTINEL,
            Address::Tcp(at) if core.ports.is_standalone(at) => ClientFlags::STANDALONE,
            _ => ClientFlags::empty(),
        };
        if let Some(token) = self.add_connection(core, new) {
            if let Some(client) = core.clients.get_mut(token) {
                client.flags |= port;
                if port == ClientFlags::STANDALONE {
                    core.forwarding.note_own_ip(asker(client).local_ip);
                }
            }
            self.charge_preauth(core, token);
            self.note_kernel_growth(core);
        }
    }

    /// Adds a client for a connection. Returns its token, or `None` if the socket cannot be
    /// registered.
    pub(super) fn add_connection(&mut self, core: &mut Core, new: Established) -> Option<usize> {
        let Established { mut socket, peer, local } = new;
        let token = self.connections.vacant_key();
        if let Err(error) = socket.register(&self.registry, Token(token)) {
            log::warn!("Error registering fd event for the new client: {error}");
            return None;
        }
        // Both tables get the same operations, so a client and its connection have the same token.
        assert_eq!(core.clients.add(core.now.ms()), token);
        if let Some(mut client) = core.clients.take(token) {
            client.fd = socket.stream().descriptor();
            client.peer = peer.to_string().into();
            client.local = local.to_string().into();
            client.flags.set(ClientFlags::UNIX_SOCKET, socket.tcp().is_none());
            client.flags.set(ClientFlags::TLS, socket.tls().is_some());
            client.flags.set(ClientFlags::LOOPBACK, peer.is_loopback());
            client.reset_user(&core.acl);
            if let (Some(tls), Some(field)) = (socket.tls(), core.config.tls_name_field()) {
                core.log_in_certified(&mut client, &field.read(tls.session()));
            }
            log::debug!("Accepted {}", client.peer);
            core.clients.put_back(client);
        }
        // A TLS handshake may have received the first requests, too.
        let has_input = socket.is_readable();
        self.connections.insert(Connection::new(socket));
        if has_input {
            self.enqueue(token);
        }
        Some(token)
    }

    /// Closes a connection at once. Its unsent replies are lost. The client of a running script is
    /// only marked. During a busy script, so is the primary: the end of its link may change data.
    pub(super) fn close(&mut self, core: &mut Core, token: usize) {
        let is_busy = !core.has_whole_data();
        if let Some(client) = core.clients.get_mut(token)
            && (matches!(client.blocked, Some(Blocked::Script))
                || is_busy && matches!(client.blocked, Some(Blocked::PrimaryLink)))
        {
            client.flags |= ClientFlags::CLOSE_ASAP;
            return;
        }
        let connection = self.connections.try_remove(token);
        let client = core.clients.remove(token, &mut core.keyspace);
        if let Some(connection) = connection {
            close_socket(core, connection, client.as_deref());
        }
        if let Some(client) = client {
            core.forwarding.forget(&client);
            core.forget_query(client.id);
            core.replication.forget_client(client.id, core.now.ms());
            if client.is(ClientFlags::PRIMARY) {
                self.replicate(core, |it, env| it.on_primary_closed(client.id, env));
            }
        }
    }

    pub(super) fn close_by_id(&mut self, core: &mut Core, id: ClientId) {
        if let Some(token) = core.clients.token_of(id) {
            self.close(core, token);
        }
    }
}

fn close_socket(core: &mut Core, mut connection: Connection, client: Option<&Client>) {
    core.clients.preauth_mut().release(&mut connection.preauth);
    let Some(client) = client.filter(|client| client.socket_bytes > 0) else { return };
    let discards = client.is(ClientFlags::CLOSE_ASAP) || !client.is(ClientFlags::AUTHENTICATED);
    core.memory.close_socket(connection.socket, client.socket_bytes, discards);
}

/// Logs at level verbose why a connection ends.
pub(super) fn log_peer_closed(core: &Core, token: usize, error: Option<ErrorKind>) {
    let Some(client) = core.clients.get(token) else { return };
    match error {
        None => log::debug!("Client closed connection {}", core.client_for_log(client)),
        Some(kind) => log::debug!("Reading from client: {kind}"),
    }
}

/// Replies with one write and closes the connection, whether the write succeeds or not.
fn refuse(mut new: Established, line: &[u8]) {
    new.socket.flush(&mut [line], usize::MAX);
}
