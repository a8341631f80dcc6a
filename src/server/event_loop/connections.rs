//! The table of all client connections, and the queue of those that are ready to be served. Closing
//! a connection involves other subsystems too, so that is done in `clients.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Index, IndexMut};
use std::time::Duration;

use base::alloc::fitted_capacity;
use base::io::net::{Established, Registry, Token};
use base::io::platform::{SocketBytes, socket_bytes};
use base::limits::QUERY_SHRINK_BYTES;
use clients::client::{ClientFlags, ClientKind};
use clients::limits::BufferFit;
use clients::{Client, ClientId};
use engine::core::Core;
use slab::Slab;

use super::connection::Connection;

/// The memory per token in the connection table, the client table and the token lists.
const SLOT_BYTES: usize = size_of::<Connection>() + 64;

/// The connections of clients, indexed by the client's token.
#[derive(Default)]
pub struct Connections {
    /// The connections that would be in `ready`, but wait because of [`Core::awaits_users`].
    parked: BTreeSet<usize>,
    /// A connection's *token* is its index here, in the client table, and in poll events.
    open: Slab<Connection>,
    /// The tokens of the clients that the loop serves next.
    ready: VecDeque<usize>,
}

impl Index<usize> for Connections {
    type Output = Connection;

    #[inline]
    fn index(&self, token: usize) -> &Connection {
        &self.open[token]
    }
}

impl IndexMut<usize> for Connections {
    #[inline]
    fn index_mut(&mut self, token: usize) -> &mut Connection {
        &mut self.open[token]
    }
}

impl Connections {
    /// See [`base::io::net::Transport::set_delivery_timeout`].
    pub(super) fn set_delivery_timeout(&self, core: &Core, id: ClientId, timeout: Duration) {
        if let Some(token) = core.clients.token_of(id) {
            // After an error, the connection still works, but a dead peer is detected later.
            let _ = self[token].socket.stream().set_delivery_timeout(timeout);
        }
    }

    #[inline]
    pub fn get(&self, token: usize) -> Option<&Connection> {
        self.open.get(token)
    }

    #[inline]
    pub fn get_mut(&mut self, token: usize) -> Option<&mut Connection> {
        self.open.get_mut(token)
    }

    /// Adds a client for a connection. Returns its token, or `None` if the socket cannot be
    /// registered.
    pub fn add(&mut self, core: &mut Core, registry: &Registry, new: Established) -> Option<usize> {
        let Established { mut socket, peer, local } = new;
        let token = self.open.vacant_key();
        if let Err(error) = socket.register(registry, Token(token)) {
            log::warn!("Error registering fd event for the new client: {error}");
            return None;
        }

        // Both tables see the same inserts and removals, so they assign the same token.
        assert_eq!(core.clients.add(core.now().ms()), token);
        if let Some(mut client) = core.clients.take(token) {
            client.fd = socket.stream().descriptor();
            client.peer = peer.to_string().into();
            client.local = local.to_string().into();
            client.flags.set(ClientFlags::UNIX_SOCKET, socket.tcp().is_none());
            client.flags.set(ClientFlags::TLS, socket.tls().is_some());
            client.flags.set(ClientFlags::LOOPBACK, peer.is_loopback());
            client.reset_user(&core.acl);
            if let (Some(tls), Some(field)) = (socket.tls(), core.config.tls_name_field()) {
                core.authenticate_by_certificate(&mut client, &field.read(tls.session()));
            }
            log::debug!("Accepted {}", client.peer);
            core.clients.put_back(client);
        }

        // A TLS handshake may have received the first requests, too.
        let has_input = socket.is_readable();
        self.open.insert(Connection::new(socket));
        if has_input {
            self.enqueue(token);
        }
        Some(token)
    }

    /// Removes a connection. The caller must remove its client, too.
    pub fn remove(&mut self, token: usize) -> Option<Connection> {
        self.open.try_remove(token)
    }

    // ---- the ready queue

    /// Takes the clients that would run requests out of `ready`. Running replication streams and
    /// slot migrations go on.
    #[cold]
    pub fn park_clients(&mut self, core: &Core) {
        self.ready.retain(|&token| {
            let client = core.clients.get(token);
            let waits = client.is_some_and(|client| {
                client.accepts_requests()
                    && !matches!(client.kind, ClientKind::Replica | ClientKind::Importer)
            });
            if waits {
                self.open[token].queued = false;
                self.parked.insert(token);
            }
            !waits
        });
    }

    #[inline]
    pub fn unpark_clients(&mut self) {
        while let Some(token) = self.parked.pop_first() {
            self.enqueue(token);
        }
    }

    /// Adds a connection to `ready`, unless it is there already.
    #[inline]
    pub fn enqueue(&mut self, token: usize) {
        if let Some(connection) = self.open.get_mut(token)
            && !std::mem::replace(&mut connection.queued, true)
        {
            self.ready.push_back(token);
        }
    }

    /// The tokens of the ready connections, in the order in which they are served.
    #[inline]
    pub fn ready(&self) -> &VecDeque<usize> {
        &self.ready
    }

    #[inline]
    pub fn pop_ready(&mut self) -> Option<usize> {
        self.ready.pop_front()
    }

    // ---- memory

    /// The memory of the tables that are indexed by token, in bytes.
    pub fn table_bytes(&self) -> usize {
        self.open.capacity() * SLOT_BYTES
    }

    /// Shrinks the table to the highest token in use, after a spike in connections. Returns false
    /// if the table is too full for that.
    pub fn shrink_table(&mut self) -> bool {
        let capacity = self.open.capacity();
        let is_sparse = fitted_capacity(self.open.len(), capacity) < capacity;
        if is_sparse {
            self.open.shrink_to_fit();
        }
        is_sparse
    }

    /// Measures the kernel memory of a client's socket. Returns the bytes of unread output.
    pub fn measure_socket(&mut self, core: &mut Core, token: usize) -> usize {
        let Some(connection) = self.open.get(token) else { return 0 };
        let Some(client) = core.clients.get_mut(token) else { return 0 };
        let SocketBytes { input, output } =
            connection.socket.stream().system().map(socket_bytes).unwrap_or_default();
        let before = std::mem::replace(&mut client.socket_bytes, input + output);
        core.memory.on_socket_measured(before, input + output);
        output
    }

    /// Frees all buffers of clients that hold neither input nor output.
    pub fn free_empty_buffers(&mut self, core: &mut Core) {
        for (token, connection) in &mut self.open {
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

    /// Adapts the query buffer and the reply buffer of a client to their recent use.
    pub fn fit_buffers(&mut self, core: &mut Core, token: usize) {
        let now_ms = core.now().ms();
        let debug = core.debug;
        let Some(client) = core.clients.get_mut(token) else { return };
        if let Some(connection) = self.open.get_mut(token) {
            fit_query_buffer(client, connection, now_ms);
        }

        if !debug.reply_resizing {
            return;
        }
        let stats = &mut core.stats;
        match client.fit_reply_buffer(now_ms, debug.reply_peak_reset_ms) {
            BufferFit::Shrunk => stats.reply_buffer_shrinks += 1,
            BufferFit::Grown => stats.reply_buffer_expands += 1,
            BufferFit::Kept => {}
        }
    }
}

/// Frees the query buffer of an idle client, and shrinks a large one to its recent maximum (Redis:
/// clientsCronResizeQueryBuffer).
fn fit_query_buffer(client: &mut Client, connection: &mut Connection, now_ms: u64) {
    let buffer = &mut connection.query;
    let used = buffer.len();
    let capacity = buffer.capacity();
    let wanted = client.query.peak.max(used);
    if client.is_idle(now_ms) {
        buffer.shrink_to(used);
    } else if capacity > QUERY_SHRINK_BYTES && wanted < capacity / 2 {
        buffer.shrink_to(wanted);
    }
    client.query.peak = used;
    connection.report_input(client);
}
