//! The connections to the client ports of all nodes, and the sections that wait for one.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use base::io::net::{Event, ReadOutcome, Socket, Source, WriteOutcome};
use base::limits::{READ_BYTES_PER_TURN, REPLY_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use base::resp::{Outgoing, Scanner};
use cluster::{Address, NodeId, NodeIndex};
use slab::Slab;

use super::round::Section;
use super::wire::{Header, Receipt};
use super::{Env, Ticket, is_reachable};
use crate::acl::DEFAULT_USER;
use crate::migration::handshake::{self, Failure, Handshake};

/// The most links to one node that carry the requests of several clients at the same time.
const SHARED_MAX: usize = 4;
/// The most links to one node that are being opened at the same time.
const OPENING_MAX: usize = 16;
/// Idle links beyond [`SHARED_MAX`] are closed after this time.
const IDLE_MS: u64 = 2000;

pub(super) type LinkId = usize;

/// What a link is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Idle,
    Shared,
    /// Only for this client.
    Own(Ticket),
    /// Keyspace events.
    Feed,
}

pub(super) struct Link {
    pub node: NodeIndex,
    pub duty: Duty,
    /// The ID that the link has as a client of the other node.
    pub remote_id: u64,
    /// Whether the link closes instead of becoming idle.
    pub is_retired: bool,
    /// The sections that await replies, in order.
    pub sections: VecDeque<(Ticket, Section)>,
    /// The requests. Their first `sent` bytes are sent.
    pub output: Vec<u8>,
    sent: usize,
    socket: Socket,
    scanner: Scanner,
    /// The beginning of a reply.
    pub begun: Vec<u8>,
    idle_since_ms: u64,
}

/// The connection has ended, or has brought bytes that are no reply.
pub(super) struct Broken;

impl Link {
    /// Replaces `input` with the next bytes from the socket.
    pub fn read(&mut self, input: &mut Vec<u8>) -> Result<(), Broken> {
        input.clear();
        if !self.socket.is_readable() {
            return Ok(());
        }
        input.reserve(READ_BYTES_PER_TURN);
        match self.socket.read(input, READ_BYTES_PER_TURN) {
            ReadOutcome::Closed(_) => Err(Broken),
            ReadOutcome::Bytes(_) | ReadOutcome::Nothing => Ok(()),
        }
    }

    /// Takes the next reply from `input`. Keeps the bytes of an incomplete reply.
    #[inline]
    pub fn next_reply<'a>(
        &mut self,
        input: &mut &'a [u8],
    ) -> Result<Option<Cow<'a, [u8]>>, Broken> {
        let end = self.scanner.scan(input).map_err(|_| Broken)?;
        let bytes;
        (bytes, *input) = input.split_at(end.unwrap_or(input.len()));
        if end.is_some() && self.begun.is_empty() {
            return Ok(Some(bytes.into()));
        }
        self.begun.extend_from_slice(bytes);
        Ok(end.map(|_| std::mem::take(&mut self.begun).into()))
    }

    /// Returns whether the link must write again without a further event. A failed write is
    /// ignored, because replies may still be unread. The read finds the end of the connection.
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
        }
        outcome == WriteOutcome::Budget
    }
}

enum Connection {
    Opening { node: NodeIndex, handshake: Box<Handshake>, since_ms: u64 },
    Open(Box<Link>),
}

/// The links to one process.
pub(super) struct Pool {
    id: NodeId,
    run: Option<u16>,
    /// The most recently used link is last.
    idle: Vec<LinkId>,
    opening: usize,
    shared: usize,
    /// The clients whose sections can share a link.
    pub sharers: VecDeque<Ticket>,
    /// Those who need a link of their own.
    pub claimants: VecDeque<Duty>,
}

impl Pool {
    fn can_share(&self) -> bool {
        !self.sharers.is_empty() && self.shared < SHARED_MAX
    }

    /// Whether sections wait because all shared links await replies.
    pub fn is_stuck(&self) -> bool {
        self.shared == SHARED_MAX && !self.sharers.is_empty()
    }

    /// Takes out all who wait.
    pub fn take_waiting(&mut self) -> Vec<Duty> {
        let sharers = std::mem::take(&mut self.sharers).into_iter().map(Duty::Own);
        sharers.chain(std::mem::take(&mut self.claimants)).collect()
    }
}

#[derive(Default)]
pub(super) struct Links {
    all: Slab<Connection>,
    pools: BTreeMap<NodeIndex, Pool>,
    /// The connections that must be polled, perhaps more than once.
    pub ready: Vec<LinkId>,
    /// The connections that wait for the lookup of a name, which has no event.
    pub resolving: Vec<LinkId>,
    /// An address at which a client has reached this node. The announced address may not lead here.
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

    /// The node must be known.
    #[inline]
    pub fn pool(&mut self, node: NodeIndex, env: &Env<'_>) -> &mut Pool {
        self.pools.entry(node).or_insert_with(|| Pool {
            id: env.cluster.nodes()[node].id,
            run: env.cluster.nodes()[node].run,
            idle: Vec::new(),
            opening: 0,
            shared: 0,
            sharers: VecDeque::new(),
            claimants: VecDeque::new(),
        })
    }

    fn pool_of_link(&mut self, node: NodeIndex) -> &mut Pool {
        self.pools.get_mut(&node).expect("a pool outlives its links")
    }

    pub fn pools(&mut self) -> impl Iterator<Item = (NodeIndex, &mut Pool)> {
        self.pools.iter_mut().map(|(node, pool)| (*node, pool))
    }

    pub fn on_event(&mut self, id: LinkId, event: &Event) {
        self.get(id).into_iter().for_each(|link| link.socket.on_event(event));
        self.ready.push(id);
    }

    /// Sends what a link has, and lists the link if it has more to read or to write.
    pub fn flush(&mut self, id: LinkId) {
        if self.get(id).is_some_and(|link| link.write() || link.socket.is_readable()) {
            self.ready.push(id);
        }
    }

    /// Gives an idle link to the next who waits for one.
    pub fn assign(&mut self, node: NodeIndex) -> Option<(LinkId, Duty)> {
        let pool = self.pool_of_link(node);
        let id = *pool.idle.last()?;
        let duty = match pool.can_share() {
            true => Duty::Shared,
            // One link stays for ordinary requests, in case the node accepts no further one.
            false if pool.idle.len() + pool.shared == 1 => return None,
            false => pool.claimants.pop_front()?,
        };
        pool.shared += usize::from(duty == Duty::Shared);
        pool.idle.pop();
        self.get(id).expect("an idle link is open").duty = duty;
        Some((id, duty))
    }

    /// Makes a link idle that awaits no reply.
    pub fn release(&mut self, id: LinkId, now_ms: u64) {
        let link = self.get(id).expect("a link in use is open");
        assert!(link.sections.is_empty(), "a reply must not reach the next client");
        if link.is_retired {
            return drop(self.close(id));
        }
        let (node, duty) = (link.node, std::mem::replace(&mut link.duty, Duty::Idle));
        link.idle_since_ms = now_ms;
        let pool = self.pool_of_link(node);
        pool.shared -= usize::from(duty == Duty::Shared);
        pool.idle.push(id);
    }

    /// Returns the link if it was open.
    pub fn close(&mut self, id: LinkId) -> Option<Box<Link>> {
        match self.all.remove(id) {
            Connection::Opening { node, .. } => {
                self.pool_of_link(node).opening -= 1;
                None
            }
            Connection::Open(link) => {
                let pool = self.pool_of_link(link.node);
                pool.shared -= usize::from(link.duty == Duty::Shared);
                if link.duty == Duty::Idle {
                    pool.idle.retain(|&idle| idle != id);
                }
                Some(link)
            }
        }
    }

    /// Begins to open a link for each who still waits.
    pub fn open_missing(&mut self, node: NodeIndex, env: &Env<'_>) {
        let pool = self.pool_of_link(node);
        let wanted = OPENING_MAX.min(pool.claimants.len() + usize::from(pool.can_share()));
        if wanted <= pool.opening || !is_reachable(env.cluster, node) {
            return;
        }
        for _ in std::mem::replace(&mut pool.opening, wanted)..wanted {
            let handshake = Box::new(self.connect(node, env));
            let opening = Connection::Opening { node, handshake, since_ms: env.now_ms };
            self.ready.push(self.all.insert(opening));
        }
    }

    fn connect(&self, node: NodeIndex, env: &Env<'_>) -> Handshake {
        let (cluster, [port, tls_port]) = (env.cluster, env.ports);
        let own = Address { ip: self.own_ip.clone(), port, tls_port, bus_port: 0 };
        let address = if node == cluster.myself() { &own } else { &cluster.nodes()[node].address };
        let destination = handshake::destination(address, env.config, env.tls);
        let token = Source::Forward(self.all.vacant_key()).token();
        let connection = Outgoing::new(env.connector.connect(destination, Some(token)));
        let mut header = Vec::new();
        Header { user: DEFAULT_USER, ..Header::default() }.write(&mut header);
        let check = cluster.peers().identity_check(node, cluster.settings());
        Handshake::begin(connection, check, env.config, header)
    }

    /// Continues to open a link. After a failure, the link is gone.
    pub fn poll_opening(&mut self, id: LinkId, now_ms: u64) -> Result<(), (NodeIndex, Failure)> {
        let Some(Connection::Opening { node, handshake, .. }) = self.all.get_mut(id) else {
            return Ok(());
        };
        let node = *node;
        let polled = match handshake.poll().transpose() {
            Some(polled) => polled,
            None => {
                self.resolving.extend(handshake.is_resolving().then_some(id));
                return Ok(());
            }
        };
        self.pool_of_link(node).opening -= 1;
        let Connection::Opening { handshake, .. } = self.all.remove(id) else { unreachable!() };
        let line = polled.map_err(|failure| (node, failure))?;
        let invalid = || (node, Failure::Last(String::from_utf8_lossy(&line).into_owned()));
        let link = Link {
            node,
            duty: Duty::Idle,
            remote_id: Receipt::parse(&line).ok_or_else(invalid)?.client,
            is_retired: false,
            sections: VecDeque::new(),
            output: Vec::new(),
            sent: 0,
            socket: handshake.finish().0.socket,
            scanner: Scanner::default(),
            begun: Vec::new(),
            idle_since_ms: now_ms,
        };
        let reused = self.all.insert(Connection::Open(Box::new(link)));
        assert_eq!(reused, id, "the socket keeps its token");
        self.pool_of_link(node).idle.push(id);
        Ok(())
    }

    /// Closes the links that are idle or connecting for too long. Returns the nodes of the latter.
    /// A login has no timeout, because CLIENT PAUSE delays it.
    pub fn close_old(&mut self, env: &Env<'_>) -> Vec<NodeIndex> {
        let is_older = |since_ms, age_ms| env.now_ms.saturating_sub(since_ms) > age_ms;
        for pool in self.pools.values_mut() {
            let is_old = |&id: &LinkId| match &self.all[id] {
                Connection::Open(link) => is_older(link.idle_since_ms, IDLE_MS),
                Connection::Opening { .. } => unreachable!("an idle link is open"),
            };
            let count =
                pool.idle[..pool.idle.len().saturating_sub(SHARED_MAX)].partition_point(is_old);
            pool.idle.drain(..count).for_each(|id| drop(self.all.remove(id)));
        }
        let timeout_ms = env.cluster.settings().node_timeout_ms;
        let late = |(id, connection): (LinkId, &Connection)| match *connection {
            Connection::Opening { node, since_ms, ref handshake }
                if handshake.is_connecting() && is_older(since_ms, timeout_ms) =>
            {
                Some((id, node))
            }
            _ => None,
        };
        let (ids, nodes): (Vec<_>, _) = self.all.iter().filter_map(late).unzip();
        ids.into_iter().for_each(|id| drop(self.close(id)));
        nodes
    }

    /// The nodes that the bus has found failing, restarted or forgotten (rule 5).
    pub fn lost_nodes(&mut self, env: &Env<'_>) -> Vec<NodeIndex> {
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
        self.all.iter().filter(|(_, it)| leads_there(it)).map(|(id, _)| id).collect()
    }

    /// The pool must have no links, and nobody may wait in it.
    pub fn remove_pool(&mut self, node: NodeIndex) {
        self.pools.remove(&node);
    }

    pub fn contains(&self, id: LinkId) -> bool {
        self.all.contains(id)
    }
}
