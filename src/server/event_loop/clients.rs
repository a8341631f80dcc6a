//! Accepts and closes client connections, and accounts for their memory.
//!
//! Connections that have not authenticated yet (*preauth*) share one memory budget, and are closed
//! when they exceed it or when `maxclients` is reached. A *held* client is one whose replies wait
//! until its writes are committed to the AOF or to replicas.

use std::io::{self, ErrorKind};

use base::io::budget::TimeSlice;
use base::io::net::{Address, Established, Token};
use base::limits::TLS_HANDSHAKE_SLICE_US;
use clients::client::{Blocked, ClientFlags, ClientKind};
use clients::preauth::PreAuth;
use clients::{Client, ClientId};
use cluster::autopilot::ServiceIssue;
use engine::core::group::sentinel_caller;
use engine::core::{Core, health};

use super::EventLoop;
use super::connection::Connection;

/// The memory of a client excluding its buffers: its state, its addresses and its map entries.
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
    /// Accepts new connections. This runs after `serve_clients`, which may have made room by
    /// closing others.
    #[inline]
    pub(super) fn accept_waiting(&mut self, core: &mut Core) {
        if self.listeners.has_work() {
            self.accept_clients(core);
        }
    }

    /// Accepts connections until either the TLS or the plaintext limit per iteration is reached.
    fn accept_clients(&mut self, core: &mut Core) {
        let mut plain_left = core.config.max_new_connections_per_cycle;
        let mut tls_left = core.config.max_new_tls_connections_per_cycle;
        while plain_left > 0 && tls_left > 0 {
            let keepalive_s = core.config.tcp_keepalive as u64;
            let tls = core.certificates().for_clients();
            let Some(accepted) = self.listeners.accept(keepalive_s) else { return };
            let is_tls = accepted.as_ref().is_ok_and(|new| new.is_on_tls_port);
            if is_tls {
                tls_left -= 1;
            } else {
                plain_left -= 1;
            }

            match accepted.and_then(|new| new.establish(is_tls.then_some(tls))) {
                Ok(new) if is_tls => match self.handshakes.begin(core, &self.registry, new) {
                    Ok(()) => self.limit_preauth(core),
                    Err(error) => {
                        log::warn!("Error registering the socket of a new client: {error}")
                    }
                },
                Ok(new) => self.admit_peer(core, new),
                Err(error) => {
                    if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) {
                        health::note(core, ServiceIssue::RefusesConnections);
                    }
                    log::warn!("Accepting client connection: {error}");
                }
            }
        }
    }

    /// Advances TLS handshakes for a limited time, because computing their signatures is slow.
    pub(super) fn serve_handshakes(&mut self, core: &mut Core) {
        let slice = TimeSlice::begin(TLS_HANDSHAKE_SLICE_US);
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

    /// Closes held clients that have disconnected or, failing that, one unauthenticated connection.
    /// This keeps peers without a password from exhausting `maxclients`. Returns false if there was
    /// nothing to close.
    fn make_room(&mut self, core: &mut Core) -> bool {
        if self.close_gone_clients(core) {
            return true;
        }
        let Some(connection) = core.clients.preauth_mut().pop_client() else { return false };
        self.close_preauth(core, connection);
        true
    }

    /// Closes held clients that have probably given up. Returns whether there were any.
    pub(super) fn close_gone_clients(&mut self, core: &mut Core) -> bool {
        let is_closed = |token| {
            self.connections.get(token).is_some_and(|connection| connection.socket.is_peer_closed())
        };
        let gone =
            core.durability.take_gone_clients(&core.clients, &core.aof, core.now().ms(), is_closed);

        for &token in &gone {
            self.close(core, token);
        }
        !gone.is_empty()
    }

    /// Closes unauthenticated connections until they fit within their memory budget.
    pub(super) fn limit_preauth(&mut self, core: &mut Core) {
        let maxmemory_bytes = core.memory.limits().maxmemory_bytes;
        while let Some(preauth) = core.clients.preauth_mut().pop_excess(maxmemory_bytes) {
            core.stats.evicted_clients += 1;
            self.close_preauth(core, preauth);
        }
        let slots_bytes = self.connections.table_bytes() + self.handshakes.table_bytes();
        core.clients.preauth_mut().set_table_bytes(slots_bytes);
    }

    /// Closes an unauthenticated client, TLS handshake or cluster bus link.
    fn close_preauth(&mut self, core: &mut Core, preauth: PreAuth) {
        log::debug!("Closing an unauthenticated connection to make room for others");
        match preauth {
            PreAuth::Client(token) => self.close(core, token),
            PreAuth::Handshake(slot) => drop(self.handshakes.end(core, slot)),
            PreAuth::Link(id) => {
                if let Some(bus) = &mut self.bus {
                    bus.lose(id, core);
                }
            }
        }
    }

    /// Updates a client's share of the memory budget for unauthenticated connections. This may
    /// close any unauthenticated connection.
    #[cold]
    pub(super) fn charge_preauth(&mut self, core: &mut Core, token: usize) {
        let state_bytes = core.memory.socket_state_bytes();
        let clients = &mut core.clients;
        let Some(connection) = self.connections.get_mut(token) else { return };
        let Some(client) = clients.get(token) else { return };

        if client.is(ClientFlags::AUTHENTICATED) {
            if connection.preauth.is_some() {
                // A failure only means that the socket needs more writes for its output.
                let _ = connection.throttle.loosen(&connection.socket);
            }
            clients.preauth_mut().release(&mut connection.preauth);
            return;
        }

        // The allocator rounds sizes up, and chunks of output have unused capacity.
        let heap_bytes = (client.memory() - size_of::<Client>()) * 3 / 2;
        let mut cost = connection.socket.cost();
        cost.fixed += CLIENT_BYTES + state_bytes;
        cost.buffered += heap_bytes + client.socket_bytes;
        clients.preauth_mut().charge(&mut connection.preauth, PreAuth::Client(token), cost);
        self.limit_preauth(core);
    }

    /// Shrinks the client tables to the highest token in use, after a spike in connections.
    pub(super) fn shrink_tables(&mut self, core: &mut Core) {
        if self.connections.shrink_table() {
            core.clients.shrink_table();
            self.limit_preauth(core);
        }
    }

    /// Accounts for a write of `sent` bytes to a socket whose kernel memory is limited. `room` is
    /// how many bytes the write was allowed to add to the kernel's queues. If it is 0 and earlier
    /// output is still unread, further writes wait until the peer has read it.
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
        let non_clients =
            self.handshakes.len() + core.memory.draining_sockets() + core.cluster_connections();
        let connections = core.clients.len() + core.proxy.links() + non_clients;
        if connections >= core.config.maxclients as usize && !self.make_room(core) {
            core.stats.connections_rejected += 1;
            health::note(core, ServiceIssue::RefusesConnections);
            let in_cluster = core.config.cluster_enabled;
            refuse(new, if in_cluster { MAX_CONNECTIONS } else { MAX_CLIENTS });
            return;
        }
        if core.acl.is_protected_from(&core.config, &new.peer) {
            core.stats.connections_rejected += 1;
            refuse(new, PROTECTED);
            return;
        }

        core.stats.connections_received += 1;
        let kind = match new.local {
            Address::Tcp(at) if core.ports().is_sentinel(at) => ClientKind::Sentinel,
            Address::Tcp(at) if core.ports().is_standalone(at) => ClientKind::Standalone,
            _ => ClientKind::Regular,
        };
        if let Some(token) = self.connections.add(core, &self.registry, new) {
            if let Some(client) = core.clients.get_mut(token) {
                client.kind = kind;
                if client.is_standalone() {
                    core.proxy.note_own_ip(sentinel_caller(client).local_ip);
                }
            }
            self.charge_preauth(core, token);
            self.process.note_kernel_growth(core, &self.cron);
        }
    }

    /// Closes a connection immediately, discarding unsent replies. The client of a running script
    /// is only marked for closing. So is the primary during a busy script, because losing its link
    /// may change data.
    pub(super) fn close(&mut self, core: &mut Core, token: usize) {
        let is_busy = !core.has_consistent_data();
        if let Some(client) = core.clients.get_mut(token)
            && (matches!(client.blocked, Some(Blocked::Script))
                || (is_busy && matches!(client.blocked, Some(Blocked::PrimaryLink))))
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
            core.proxy.forget(&client);
            core.forget_query(client.id);
            core.replication.forget_client(client.id, core.now().ms());
            if client.is_primary() {
                self.replicate(core, |replication, env| {
                    replication.on_primary_closed(client.id, env)
                });
            }
        }
    }

    pub(super) fn close_by_id(&mut self, core: &mut Core, id: ClientId) {
        if let Some(token) = core.clients.token_of(id) {
            self.close(core, token);
        }
    }
}

/// Closes a client's socket. If the kernel still holds data for it, the socket is handed to the
/// memory accounting, along with whether its unsent output may be discarded.
fn close_socket(core: &mut Core, mut connection: Connection, client: Option<&Client>) {
    core.clients.preauth_mut().release(&mut connection.preauth);
    let Some(client) = client.filter(|client| client.socket_bytes > 0) else { return };
    let discards = client.is(ClientFlags::CLOSE_ASAP) || !client.is(ClientFlags::AUTHENTICATED);
    core.memory.close_socket(connection.socket, client.socket_bytes, discards);
}

/// Logs why a connection ended, at the `verbose` level.
pub(super) fn log_peer_closed(core: &Core, token: usize, error: Option<ErrorKind>) {
    let Some(client) = core.clients.get(token) else { return };
    match error {
        None => log::debug!("Client closed connection {}", core.client_for_log(client)),
        Some(kind) => log::debug!("Reading from client: {kind}"),
    }
}

/// Makes a single attempt to send `line`, and closes the connection.
fn refuse(mut new: Established, line: &[u8]) {
    new.socket.flush(&mut [line], usize::MAX);
}
