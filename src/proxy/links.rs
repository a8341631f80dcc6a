//! Pools of connections to the client ports of all nodes, and the queues of work waiting for one.
//!
//! A *link* is such a connection. It is first opened (connect, authenticate, CLIENT FORWARD), and
//! then waits idle in its node's [`Pool`]. [`Links::assign`] hands it out either as a *shared*
//! link, which carries the requests of several clients, or as an *exclusive* one, for a single
//! client or a feed ([`super::feeds`]). [`Links::release`] returns it once all replies have
//! arrived.
//!
//! The *upstream* is the node at the other end, and a *per-node batch* holds the requests of one
//! client for that node. See [`crate`].

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;

use base::io::net::{Event, PollSource, ReadOutcome, Socket, WriteOutcome};
use base::limits::{READ_BYTES_PER_TURN, REPLY_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use base::resp::{Outgoing, Scanner};
use clients::handshake::{self, Handshake, HandshakeFailure};
use cluster::{NodeAddress, NodeId, NodeIndex};
use config::acl::DEFAULT_USER;
use slab::Slab;

use super::batch::NodeBatch;
use super::wire::{ForwardHeader, HeaderAck};
use super::{CallId, ClientHandle, ProxyEnv, delivery_timeout, is_reachable};

/// The maximum number of shared links per node. A shared link multiplexes several clients.
const SHARED_MAX: usize = 4;
/// The maximum number of concurrent connection attempts per node.
const OPENING_MAX: usize = 16;
/// Idle links beyond [`SHARED_MAX`] are closed after this time.
const IDLE_MS: u64 = 2000;
/// More output than this may not fit into the upstream's receive buffer.
const BULK_BYTES: usize = 64 * 1024;

pub(super) type LinkId = usize;

/// What a link is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkUse {
    Idle,
    Shared,
    /// Reserved for one client.
    Exclusive(ClientHandle),
    /// Messages, keyspace events and invalidations.
    Feed,
    /// Reserved for one call.
    Call(CallId),
}

/// An open, authenticated connection to a node.
pub(super) struct Link {
    pub node: NodeIndex,
    pub usage: LinkUse,
    /// The link's client ID on the upstream.
    pub remote_id: u64,
    /// Whether the link must be closed after use instead of returning to the pool.
    pub is_retired: bool,
    /// The per-node batches that are awaiting replies, oldest first.
    pub node_batches: VecDeque<(ClientHandle, NodeBatch)>,
    /// The encoded requests, of which the first `sent` bytes have been written to the socket.
    pub output: Vec<u8>,
    sent: usize,
    socket: Socket,
    /// Finds the end of each reply in the input.
    scanner: Scanner,
    /// The bytes received so far of an incomplete reply.
    pub partial_reply: Vec<u8>,
    /// Whether the connection has failed because its packets were not acknowledged.
    pub has_timed_out: bool,
    /// The argument of [`delivery_timeout`] that the socket was last configured with.
    is_bulk: bool,
    /// When the link was last assigned or released.
    since_ms: u64,
}

/// The connection was closed, or delivered bytes that are not a valid reply.
pub(super) struct Broken;

impl Link {
    /// Chooses the delivery timeout for the pending output.
    pub fn fit_timeout(&mut self, env: &ProxyEnv<'_>) {
        let is_bulk = self.output.len() > BULK_BYTES;
        if std::mem::replace(&mut self.is_bulk, is_bulk) != is_bulk {
            // After an error, the previous timeout stays in effect.
            let _ =
                self.socket.stream().set_delivery_timeout(delivery_timeout(env.cluster, is_bulk));
        }
    }

    /// Replaces `input` with the next bytes from the socket.
    pub fn read(&mut self, input: &mut Vec<u8>) -> Result<(), Broken> {
        input.clear();
        if !self.socket.is_readable() {
            return Ok(());
        }
        input.reserve(READ_BYTES_PER_TURN);
        match self.socket.read(input, READ_BYTES_PER_TURN) {
            ReadOutcome::Closed(error) => {
                self.has_timed_out = error == Some(ErrorKind::TimedOut);
                Err(Broken)
            }
            ReadOutcome::Bytes(_) | ReadOutcome::Nothing => Ok(()),
        }
    }

    /// Consumes the next reply from `input`. An incomplete reply is buffered for the next call.
    #[inline]
    pub fn next_reply<'a>(
        &mut self,
        input: &mut &'a [u8],
    ) -> Result<Option<Cow<'a, [u8]>>, Broken> {
        let reply_end = self.scanner.scan(input).map_err(|_| Broken)?;
        let (bytes, rest) = input.split_at(reply_end.unwrap_or(input.len()));
        *input = rest;

        if reply_end.is_some() && self.partial_reply.is_empty() {
            return Ok(Some(bytes.into()));
        }
        self.partial_reply.extend_from_slice(bytes);
        Ok(reply_end.map(|_| std::mem::take(&mut self.partial_reply).into()))
    }

    /// Writes pending output. Returns true if it must be called again without waiting for an event.
    ///
    /// Write errors are ignored, because there may still be replies to read. The read side will
    /// detect that the connection is closed.
    fn write(&mut self) -> bool {
        if self.output.is_empty() || !self.socket.is_writable() {
            return false;
        }

        let unsent = &mut [&self.output[self.sent..]];
        let (outcome, sent) = self.socket.flush(unsent, WRITE_BYTES_PER_TURN);
        self.sent += sent;
        if outcome == WriteOutcome::Drained {
            self.output.clear();
            self.output.shrink_to(2 * REPLY_CHUNK_BYTES);
            self.sent = 0;
        } else if self.sent > self.output.len() / 2 {
            // A busy feed may never be drained.
            self.output.drain(..std::mem::take(&mut self.sent));
        }
        outcome == WriteOutcome::Budget
    }
}

/// A link, or a connection that will become one when its handshake has finished.
enum Connection {
    Opening { node: NodeIndex, handshake: Box<Handshake>, since_ms: u64 },
    Open(Box<Link>),
}

/// The links to one process.
pub(super) struct Pool {
    id: NodeId,
    /// The node's run number, which changes when it restarts.
    run: Option<u16>,
    /// The most recently used link is last.
    idle: Vec<LinkId>,
    /// The number of connections that are still being opened.
    opening: usize,
    /// The number of links that are in shared use.
    shared: usize,
    /// Clients waiting for a shared link.
    pub shared_queue: VecDeque<ClientHandle>,
    /// Clients, calls and feeds waiting for an exclusive link.
    pub exclusive_queue: VecDeque<LinkUse>,
}

impl Pool {
    /// Returns true if a client is waiting for a shared link, and the limit allows another one.
    fn can_share(&self) -> bool {
        !self.shared_queue.is_empty() && self.shared < SHARED_MAX
    }

    /// Returns true if batches are queued because all shared links are awaiting replies.
    pub fn is_stuck(&self) -> bool {
        self.shared == SHARED_MAX && !self.shared_queue.is_empty()
    }

    /// Whether a request that may share a link can be sent without a new connection.
    pub fn has_shared_links(&self) -> bool {
        self.idle.len() + self.shared > 0
    }

    /// Empties both wait queues and returns their contents. Every client is returned as
    /// [`LinkUse::Exclusive`], whichever queue it was in.
    pub fn take_waiting(&mut self) -> Vec<LinkUse> {
        let shared_queue =
            std::mem::take(&mut self.shared_queue).into_iter().map(LinkUse::Exclusive);
        shared_queue.chain(std::mem::take(&mut self.exclusive_queue)).collect()
    }
}

/// The connections and pools for all nodes.
#[derive(Default)]
pub(super) struct Links {
    /// All connections, indexed by [`LinkId`].
    all: Slab<Connection>,
    pools: BTreeMap<NodeIndex, Pool>,
    /// The connections that must be polled. May contain duplicates.
    pub ready: Vec<LinkId>,
    /// The connections that are waiting for a DNS lookup. They are polled in every iteration,
    /// because a finished lookup raises no event.
    pub resolving: Vec<LinkId>,
    /// An address on which a client has reached this node. The node uses it to connect to itself,
    /// because its announced address may not be reachable from here.
    pub own_ip: Box<str>,
}

impl Links {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns `None` unless the link is open.
    #[inline]
    pub fn get(&mut self, id: LinkId) -> Option<&mut Link> {
        match self.all.get_mut(id)? {
            Connection::Open(link) => Some(link),
            Connection::Opening { .. } => None,
        }
    }

    /// Returns the pool for `node`, creating it if necessary. Panics if the node is unknown.
    #[inline]
    pub fn pool(&mut self, node: NodeIndex, env: &ProxyEnv<'_>) -> &mut Pool {
        self.pools.entry(node).or_insert_with(|| Pool {
            id: env.cluster.nodes()[node].id,
            run: env.cluster.nodes()[node].run,
            idle: Vec::new(),
            opening: 0,
            shared: 0,
            shared_queue: VecDeque::new(),
            exclusive_queue: VecDeque::new(),
        })
    }

    pub fn existing_pool(&self, node: NodeIndex) -> Option<&Pool> {
        self.pools.get(&node)
    }

    fn pool_of_link(&mut self, node: NodeIndex) -> &mut Pool {
        self.pools.get_mut(&node).expect("a pool outlives its links")
    }

    pub fn pools(&mut self) -> impl Iterator<Item = (NodeIndex, &mut Pool)> {
        self.pools.iter_mut().map(|(node, pool)| (*node, pool))
    }

    pub fn on_event(&mut self, id: LinkId, event: &Event) {
        if let Some(link) = self.get(id) {
            link.socket.on_event(event);
        }
        self.ready.push(id);
    }

    /// Writes a link's pending output, and marks the link ready if it has more to read or write.
    pub fn flush(&mut self, id: LinkId) {
        if self.get(id).is_some_and(|link| link.write() || link.socket.is_readable()) {
            self.ready.push(id);
        }
    }

    /// Assigns an idle link to the next waiter. Shared use has priority.
    pub fn assign(&mut self, node: NodeIndex, now_ms: u64) -> Option<(LinkId, LinkUse)> {
        let pool = self.pool_of_link(node);
        let id = *pool.idle.last()?;
        let usage = if pool.can_share() {
            LinkUse::Shared
        } else if pool.idle.len() + pool.shared == 1 {
            // Keep the last link for ordinary requests, in case the node accepts no more.
            return None;
        } else {
            pool.exclusive_queue.pop_front()?
        };

        pool.shared += usize::from(usage == LinkUse::Shared);
        pool.idle.pop();
        let link = self.get(id).expect("an idle link is open");
        link.usage = usage;
        link.since_ms = now_ms;
        Some((id, usage))
    }

    /// Returns a link to its pool, or closes it if it is retired. No replies may be outstanding.
    pub fn release(&mut self, id: LinkId, now_ms: u64) {
        let link = self.get(id).expect("a link in use is open");
        assert!(link.node_batches.is_empty(), "a reply must not reach the next client");
        if link.is_retired {
            self.close(id);
            return;
        }

        let node = link.node;
        let usage = std::mem::replace(&mut link.usage, LinkUse::Idle);
        link.since_ms = now_ms;
        let pool = self.pool_of_link(node);
        pool.shared -= usize::from(usage == LinkUse::Shared);
        pool.idle.push(id);
    }

    /// Removes a connection. Returns the link unless it was still being opened.
    pub fn close(&mut self, id: LinkId) -> Option<Box<Link>> {
        match self.all.remove(id) {
            Connection::Opening { node, .. } => {
                self.pool_of_link(node).opening -= 1;
                None
            }
            Connection::Open(link) => {
                let pool = self.pool_of_link(link.node);
                pool.shared -= usize::from(link.usage == LinkUse::Shared);
                if link.usage == LinkUse::Idle {
                    pool.idle.retain(|&idle| idle != id);
                }
                Some(link)
            }
        }
    }

    /// Starts opening links for the waiters that are still queued.
    pub fn open_missing(&mut self, node: NodeIndex, env: &ProxyEnv<'_>) {
        let pool = self.pool_of_link(node);
        let wanted = OPENING_MAX.min(pool.exclusive_queue.len() + usize::from(pool.can_share()));
        self.open(node, wanted, env);
    }

    /// Ensures that at least `wanted` connections to `node` are being opened.
    pub fn open(&mut self, node: NodeIndex, wanted: usize, env: &ProxyEnv<'_>) {
        if !is_reachable(env.cluster, node) {
            return;
        }
        let pool = self.pool(node, env);
        if wanted <= pool.opening {
            return;
        }

        for _ in std::mem::replace(&mut pool.opening, wanted)..wanted {
            let handshake = Box::new(self.connect(node, env));
            let opening = Connection::Opening { node, handshake, since_ms: env.now_ms };
            self.ready.push(self.all.insert(opening));
        }
    }

    /// Starts a connection to `node`. The caller must insert it into `all` next, because its poll
    /// token is derived from the next free key.
    fn connect(&self, node: NodeIndex, env: &ProxyEnv<'_>) -> Handshake {
        let cluster = env.cluster;
        let [port, tls_port] = env.ports;
        let own_address = NodeAddress { ip: self.own_ip.clone(), port, tls_port, bus_port: 0 };
        let address =
            if node == cluster.myself() { &own_address } else { &cluster.nodes()[node].address };
        let destination = handshake::destination(address, env.config, env.tls);
        let token = PollSource::Forward(self.all.vacant_key()).token();
        let connection = Outgoing::new(env.connector.connect(destination, Some(token)));

        // A user with all permissions need not prove `cluster-secret`. The proof is then left out,
        // because the previous release rejects the option PROOF.
        let user = env.acl.by_name(env.config.node_user());
        let is_unrestricted = user.is_some_and(|(_, user)| user.is_unrestricted());
        let secrets = if is_unrestricted { &[] } else { env.bus_security };
        let receiver = cluster.nodes()[node].id;
        let proofs = secrets.iter().filter_map(|secret| secret.proof(receiver.as_bytes()));
        let proofs = Vec::from_iter(proofs);
        let proofs = proofs.iter().map(|proof| &proof[..]).collect();

        let mut header = Vec::new();
        ForwardHeader { user: DEFAULT_USER, proofs, ..ForwardHeader::default() }.write(&mut header);
        let check = cluster.peers().identity_check(node, cluster.settings());
        Handshake::begin(connection, check, env.config, header)
    }

    /// Advances the handshake of a link that is being opened. Returns its node if it has just
    /// finished. On failure, the link is removed.
    pub fn poll_opening(
        &mut self,
        id: LinkId,
        env: &ProxyEnv<'_>,
    ) -> Result<Option<NodeIndex>, (NodeIndex, HandshakeFailure)> {
        let Some(Connection::Opening { node, handshake, .. }) = self.all.get_mut(id) else {
            return Ok(None);
        };
        let node = *node;
        let was_connecting = handshake.is_connecting();
        let polled = handshake.poll().transpose();
        if was_connecting && let Some(established) = handshake.established() {
            // After an error, the cluster bus still detects a dead node.
            let _ = established
                .socket
                .stream()
                .set_delivery_timeout(delivery_timeout(env.cluster, false));
        }

        let Some(polled) = polled else {
            if handshake.is_resolving() {
                self.resolving.push(id);
            }
            return Ok(None);
        };

        self.pool_of_link(node).opening -= 1;
        let Connection::Opening { handshake, .. } = self.all.remove(id) else { unreachable!() };
        let line = polled.map_err(|failure| (node, failure))?;
        let invalid =
            || (node, HandshakeFailure::Last(String::from_utf8_lossy(&line).into_owned()));
        let link = Link {
            node,
            usage: LinkUse::Idle,
            remote_id: HeaderAck::parse(&line).ok_or_else(invalid)?.client,
            is_retired: false,
            node_batches: VecDeque::new(),
            output: Vec::new(),
            sent: 0,
            socket: handshake.finish().0.socket,
            scanner: Scanner::default(),
            partial_reply: Vec::new(),
            has_timed_out: false,
            is_bulk: false,
            since_ms: env.now_ms,
        };

        let reused = self.all.insert(Connection::Open(Box::new(link)));
        assert_eq!(reused, id, "the socket keeps its token");
        self.pool_of_link(node).idle.push(id);
        Ok(Some(node))
    }

    /// Closes the idle links to `node`.
    pub fn close_idle(&mut self, node: NodeIndex) {
        for id in std::mem::take(&mut self.pool_of_link(node).idle) {
            self.all.remove(id);
        }
    }

    /// Closes the links that have been idle or connecting for too long, and returns the nodes of
    /// the latter. Authentication has no timeout, because CLIENT PAUSE can delay it.
    pub fn close_old(&mut self, env: &ProxyEnv<'_>) -> Vec<NodeIndex> {
        let is_older = |since_ms, age_ms| env.now_ms.saturating_sub(since_ms) > age_ms;
        for pool in self.pools.values_mut() {
            let is_old = |&id: &LinkId| match &self.all[id] {
                Connection::Open(link) => is_older(link.since_ms, IDLE_MS),
                Connection::Opening { .. } => unreachable!("an idle link is open"),
            };
            let surplus = pool.idle.len().saturating_sub(SHARED_MAX);
            let expired = pool.idle[..surplus].partition_point(is_old);
            for id in pool.idle.drain(..expired) {
                self.all.remove(id);
            }
        }

        let timeout_ms = delivery_timeout(env.cluster, false).as_millis() as u64;
        let timed_out = |(id, connection): (LinkId, &Connection)| match *connection {
            Connection::Opening { node, since_ms, ref handshake }
                if handshake.is_connecting() && is_older(since_ms, timeout_ms) =>
            {
                Some((id, node))
            }
            _ => None,
        };
        let (ids, nodes): (Vec<_>, _) = self.all.iter().filter_map(timed_out).unzip();
        for id in ids {
            self.close(id);
        }
        nodes
    }

    /// Whether a shared link has awaited its replies, or a connection its handshake, for over
    /// `timeout_ms`.
    pub fn has_overdue(&self, timeout_ms: u64, now_ms: u64) -> bool {
        let is_overdue = |since_ms: u64| now_ms.saturating_sub(since_ms) > timeout_ms;
        self.all.iter().any(|(_, connection)| match connection {
            Connection::Opening { since_ms, .. } => is_overdue(*since_ms),
            Connection::Open(link) => link.usage == LinkUse::Shared && is_overdue(link.since_ms),
        })
    }

    /// Returns the nodes that the cluster bus reports as failing, restarted or forgotten.
    pub fn lost_nodes(&mut self, env: &ProxyEnv<'_>) -> Vec<NodeIndex> {
        let is_lost = |index, pool: &mut Pool| {
            let Some(node) = env.cluster.nodes().get(index) else { return true };
            pool.run = pool.run.or(node.run);
            !is_reachable(env.cluster, index) || (node.id, node.run) != (pool.id, pool.run)
        };
        self.pools().filter_map(|(node, pool)| is_lost(node, pool).then_some(node)).collect()
    }

    pub fn links_to(&self, node: NodeIndex) -> Vec<LinkId> {
        let leads_there = |connection: &Connection| match connection {
            Connection::Opening { node: other, .. } => *other == node,
            Connection::Open(link) => link.node == node,
        };
        self.all
            .iter()
            .filter(|(_, connection)| leads_there(connection))
            .map(|(id, _)| id)
            .collect()
    }

    /// Forgets a node. Its pool must have no links and no waiters.
    pub fn remove_pool(&mut self, node: NodeIndex) {
        self.pools.remove(&node);
    }

    pub fn contains(&self, id: LinkId) -> bool {
        self.all.contains(id)
    }
}
