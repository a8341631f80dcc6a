//! Accepts clients, counts the memory of their connections, and closes the connections.

use std::io::{self, ErrorKind};

use base::io::budget::Slice;
use base::io::net::{Address, Established, Token};
use base::limits::TLS_HANDSHAKE_SLICE_US;
use node::clients::client::{Blocked, ClientFlags};
use node::clients::preauth::PreAuth;
use node::clients::{Client, ClientId};
use node::core::Core;
use node::core::group::asker;

use super::EventLoop;
use super::connection::Connection;

/// The memory of a client without its buffers: its state, its addresses and its entries in maps.
const CLIENT_BYTES: usize = size_of::<Client>() + 384;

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
                Ok(new) if is_tls => match self.handshakes.begin(core, &self.registry, new) {
                    Ok(()) => self.limit_preauth(core),
                    Err(error) => {
                        log::warn!("Error registering the socket of a new client: {error}")
                    }
                },
                Ok(new) => self.admit_peer(core, new),
                Err(error) => log::warn!("Accepting client connection: {error}"),
            }
        }
    }

    /// Continues TLS handshakes for a limited time, because their signatures take long.
    pub(super) fn serve_handshakes(&mut self, core: &mut Core) {
        if !self.handshakes.has_work() {
            return;
        }

        let slice = Slice::begin(TLS_HANDSHAKE_SLICE_US);
        while let Some(slot) = self.handshakes.pop_ready() {
            match self.handshakes.advance(core, slot) {
                Ok(Some(new)) => self.admit_peer(core, new),
                Ok(None) => self.limit_preauth(core),
                Err(error) => log::debug!("Error accepting a client connection: {error}"),
            }
            if slice.is_over() {
                return;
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

    /// Closes held clients that have probably given up. Returns whether there were any.
    pub(super) fn close_gone_clients(&mut self, core: &mut Core) -> bool {
        let is_closed =
            |token| self.connections.get(token).is_some_and(|it| it.socket.is_peer_closed());
        let gone =
            core.durability.take_gone_clients(&core.clients, &core.aof, core.now.ms(), is_closed);

        for &token in &gone {
            self.close(core, token);
        }
        !gone.is_empty()
    }

    /// Closes connections without a login until they are within their budget.
    pub(super) fn limit_preauth(&mut self, core: &mut Core) {
        let maxmemory_bytes = core.memory.limits().maxmemory_bytes;
        while let Some(preauth) = core.clients.preauth_mut().pop_excess(maxmemory_bytes) {
            core.stats.evicted_clients += 1;
            self.close_preauth(core, preauth);
        }
        let slots_bytes = self.connections.table_bytes() + self.handshakes.table_bytes();
        core.clients.preauth_mut().set_table_bytes(slots_bytes);
    }

    fn close_preauth(&mut self, core: &mut Core, preauth: PreAuth) {
        log::debug!("Closing a connection that has not logged in, to make room for others");
        match preauth {
            PreAuth::Client(token) => self.close(core, token),
            PreAuth::Handshake(slot) => drop(self.handshakes.end(core, slot)),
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
        if self.connections.shrink_table() {
            core.clients.shrink_table();
            self.limit_preauth(core);
        }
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
        let throttles = throttle.note_write(socket, sent)
            && self.connections.measure_socket(core, token) > 0
            && room == 0;
        if let Some(client) = core.clients.get_mut(token) {
            client.is_throttled = throttles;
        }
        if throttles {
            let connection = &mut self.connections[token];
            connection.throttle.tighten(&connection.socket)?;
            connection.socket.await_writable(&self.registry, Token(token))?;
            self.process.note_kernel_growth(core, &self.cron);
        }
        Ok(())
    }

    /// Accepts a connection, or replies with the reason for refusing it.
    fn admit_peer(&mut self, core: &mut Core, new: Established) {
        let others =
            self.handshakes.len() + core.memory.draining_sockets() + core.cluster_connections();
        let connections = core.clients.len() + core.forwarding.links() + others;
        if connections >= core.config.maxclients as usize && !self.make_room(core) {
            core.stats.connections_rejected += 1;
            let in_cluster = core.config.cluster_enabled;
            return refuse(new, if in_cluster { MAX_CONNECTIONS } else { MAX_CLIENTS });
        }
        if core.acl.is_protected_from(&core.config, &new.peer) {
            core.stats.connections_rejected += 1;
            return refuse(new, PROTECTED);
        }
        core.stats.connections_received += 1;
        let port = match new.local {
            Address::Tcp(at) if core.ports.is_sentinel(at) => ClientFlags::SENTINEL,
            Address::Tcp(at) if core.ports.is_standalone(at) => ClientFlags::STANDALONE,
            _ => ClientFlags::empty(),
        };
        if let Some(token) = self.connections.add(core, &self.registry, new) {
            if let Some(client) = core.clients.get_mut(token) {
                client.flags |= port;
                if port == ClientFlags::STANDALONE {
                    core.forwarding.note_own_ip(asker(client).local_ip);
                }
            }
            self.charge_preauth(core, token);
            self.process.note_kernel_growth(core, &self.cron);
        }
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
        let connection = self.connections.remove(token);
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
