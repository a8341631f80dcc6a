//! Proxy mode: forwards the requests that arrive on the standalone port.
//!
//! The node that holds a client's connection is the *proxy node*. It sends each request to the
//! primary that has its keys, the *upstream*, and relays the reply unchanged. This module is the
//! transport. `dispatch/proxy/` decides where a request goes, and implements the upstream's side.
//!
//! - A *batch* holds the requests that one client has pipelined. The client stays blocked until all
//!   of them are answered. A batch also pauses while its client is not reading replies.
//! - A request becomes one *sub-request*, or one for each slot or node that it involves.
//! - A *per-node batch* holds the sub-requests of a batch that go to the same node.
//! - A *link* is a connection to a node's client port. At the end of an event-loop iteration, an
//!   idle link sends the per-node batches of all clients in one write. Sub-requests for the proxy
//!   node itself also use a link.
//!
//! The upstream treats a link like any client: it holds a reply until the changes that it reveals
//! are committed, and checks that its lease as the primary is still valid. A *refusal* is its
//! answer to a request that it has not run, for example because the slot has moved. Five rules
//! ensure that the proxy does not weaken those guarantees:
//!
//! 1. A write that may have been executed is never resent. If its link breaks, the client is
//!    disconnected.
//! 2. The upstream signals a refusal with a push message, never with an error reply, because a
//!    script can write and then return `-MOVED`.
//! 3. After one refusal, the upstream refuses the rest of the per-node batch, so that later
//!    requests cannot overtake the refused one.
//! 4. A client has at most one open batch, and a batch has at most one attempt in flight.
//! 5. A slow reply is no failure. A link is closed when the cluster bus flags its node, or when TCP
//!    gets no acknowledgement for half the node timeout. Refused sub-requests are retried whenever
//!    the slot table changes and on every cron run, until their client has gone or their slot has
//!    been unserved for two node timeouts.
//!
//! | file | contents |
//! |---|---|
//! | `batch` | sub-requests, attempts and reply ordering, without I/O |
//! | `join`, `info` | combining the replies to several sub-requests |
//! | `links` | connection pools and their wait queues |
//! | `traffic` | the event-loop steps that move data between batches and links |
//! | `wire` | the format of CLIENT FORWARD and of refusals |
//! | `sessions` | per-client state |
//! | `failures` | what happens when a link breaks, cannot be opened, or misses a deadline |
//! | `paths`, `outages` | which nodes cannot be reached, and since when slots are unserved |
//! | `calls` | single requests that belong to no batch |
//! | `feeds` | messages, keyspace events and invalidations from all nodes |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod batch;
mod calls;
mod failures;
pub mod feeds;
mod info;
mod join;
mod links;
mod outages;
mod paths;
mod sessions;
mod traffic;
pub mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::io::net::{Connector, Event};
use base::io::tls::{LinkSecurity, Tls};
use base::rng::Rng;
use base::slots::Slot;
use clients::client::ClientFlags;
use clients::feed_wire::{Delivery, FeedPosition};
use clients::tracking::EarlyInvalidations;
use clients::{Client, ClientId};
use cluster::{Cluster, NodeFlags, NodeIndex};
use config::Config;
use config::acl::Acl;
use scripting::Scripts;
use storage::keyspace::Sharding;

pub use self::batch::{Batch, BatchMode, PollRule, RequestTraits, Target};
use self::calls::Calls;
pub use self::calls::{CallId, CallOutcome};
use self::feeds::Feeds;
pub use self::join::{Join, Merge, ScanState};
use self::links::Links;
use self::outages::Outages;
pub use self::paths::Paths;
use self::sessions::{ClientHandle, Sessions};
use self::wire::RoleIncarnation;

/// The proxy stops forwarding a client's requests while it has more than this many bytes of unread
/// replies, and an upstream cuts a per-node batch short at the same size. The limit is needed
/// because forwarded replies are copies, whereas local replies can share memory with the value.
pub const UNREAD_BYTES_MAX: usize = 1024 * 1024;

/// How long a request that merely informs or asks all nodes waits for a slow one.
const ALL_NODES_WAIT_MS: u64 = 750;
/// The shortest [`delivery_timeout`]. It leaves TCP the time for a retransmission.
const DELIVERY_TIMEOUT_MS_MIN: u64 = 500;

/// The parts of the node that the proxy needs to read.
pub struct ProxyEnv<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub acl: &'a Acl,
    pub scripts: &'a Scripts,
    pub sharding: Sharding,
    pub connector: &'a Connector,
    pub tls: Option<&'a Tls>,
    /// The modes of the cluster bus, whose secrets a link proves.
    pub bus_security: &'a [LinkSecurity],
    /// This node's `port` and `tls-port`.
    pub ports: [u16; 2],
    pub now_ms: u64,
}

/// The forwarding state of a proxy node.
pub struct Proxy {
    sessions: Sessions,
    links: Links,
    calls: Calls,
    feeds: Feeds,
    paths: Paths,
    outages: Outages,
    /// The deadlines of brief polls, earliest first. Some of them have finished already.
    deadlines: VecDeque<(u64, ClientHandle)>,
    /// Invalidations that must be repeated, because replies have followed them.
    early_invalidations: Vec<(ClientId, EarlyInvalidations)>,
    /// The number of links that have timed out, or have broken with requests on them.
    broken_links: u64,
    /// Clients whose next attempt starts at the end of this event-loop iteration.
    due: Vec<ClientHandle>,
    /// Clients whose next attempt waits for a slot table change or the next cron run.
    refused: Vec<ClientHandle>,
    /// Clients that must read their pending replies first, keyed by token.
    draining: BTreeMap<usize, ClientHandle>,
    /// Tokens of clients that have new output or have been unblocked.
    served: Vec<usize>,
    /// The results of finished [`Join::Gather`] requests.
    gathered: Vec<(ClientId, Vec<Vec<u8>>)>,
    /// The last seen version of the slot table, used to detect changes.
    table_version: u64,
    next_cron_ms: u64,
    next_warning_ms: u64,
    /// Whether a request has failed to reach its upstream since [`Proxy::check_health`].
    has_failed: bool,
    /// Scratch space for socket reads, kept to reuse the allocation.
    read_buffer: Vec<u8>,
    /// Scratch space for node lists. Empty between uses.
    node_buffer: Vec<NodeIndex>,
    /// This node's own incarnation, which it reports as an upstream.
    role_incarnation: RoleIncarnation,
    rng: Rng,
}

/// Returns true if the node is known, has completed its handshake, and is not flagged as failing.
pub fn is_reachable(cluster: &Cluster, node: NodeIndex) -> bool {
    let node = cluster.nodes().get(node);
    node.is_some_and(|node| {
        !(node.has_failed() || node.is(NodeFlags::PFAIL) || node.in_handshake())
    })
}

/// Returns how long the packets of a link may remain unacknowledged. It is half the node timeout,
/// so that a request can detect a dead link and still succeed on a new one within that timeout.
///
/// A link also times out if it fills the receive buffer of a node that is merely stalled. One that
/// `is_bulk` enough to do so gets the whole node timeout, like the cluster bus.
pub fn delivery_timeout(cluster: &Cluster, is_bulk: bool) -> Duration {
    let node_timeout_ms = cluster.settings().node_timeout_ms;
    let timeout_ms = if is_bulk { node_timeout_ms } else { node_timeout_ms / 2 };
    Duration::from_millis(timeout_ms.max(DELIVERY_TIMEOUT_MS_MIN))
}

/// Names a node in the log and in errors.
pub fn node_name(cluster: &Cluster, node: NodeIndex) -> String {
    let Some(node) = cluster.nodes().get(node) else { return "a removed node".into() };
    let address = &node.address;
    let port = if address.port != 0 { address.port } else { address.tls_port };
    format!("node {}:{port}", address.ip)
}

impl Proxy {
    pub fn new(seed: u64) -> Proxy {
        let mut rng = Rng::seeded(seed);
        Proxy {
            sessions: Sessions::default(),
            links: Links::default(),
            calls: Calls::default(),
            feeds: Feeds::default(),
            paths: Paths::default(),
            outages: Outages::default(),
            deadlines: VecDeque::new(),
            early_invalidations: Vec::new(),
            broken_links: 0,
            due: Vec::new(),
            refused: Vec::new(),
            draining: BTreeMap::new(),
            served: Vec::new(),
            gathered: Vec::new(),
            table_version: 0,
            next_cron_ms: 0,
            next_warning_ms: 0,
            has_failed: false,
            read_buffer: Vec::new(),
            node_buffer: Vec::new(),
            role_incarnation: rng.next_u64() as RoleIncarnation,
            rng,
        }
    }

    pub fn role_incarnation(&self) -> RoleIncarnation {
        self.role_incarnation
    }

    pub fn on_role_change(&mut self) {
        self.role_incarnation = self.role_incarnation.wrapping_add(1);
    }

    /// The number of connections that this node has opened.
    pub fn links(&self) -> usize {
        self.links.len()
    }

    pub fn broken_links(&self) -> u64 {
        self.broken_links
    }

    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    /// Updates the outage clocks and logs failing paths. Call this every 100 milliseconds.
    ///
    /// Returns true if an owner is unreachable, if a request has failed to reach its upstream since
    /// the last call, or if one that cannot block has been waiting for over a node timeout.
    pub fn check_health(&mut self, cluster: &Cluster, now_ms: u64) -> bool {
        self.paths.report(cluster, now_ms);
        self.outages.observe(cluster, &self.paths, now_ms);

        std::mem::take(&mut self.has_failed)
            || self.paths.unreachable_owner(cluster).is_some()
            || self.links.has_overdue(cluster.settings().node_timeout_ms, now_ms)
    }

    /// Returns the node that runs PUBLISH for sharded databases: the working primary with the
    /// lowest slot. All nodes usually agree on it, so all subscribers see the messages in the same
    /// order.
    pub fn publisher(&self, cluster: &Cluster) -> NodeIndex {
        let works = |&node: &NodeIndex| {
            is_reachable(cluster, node)
                && !cluster.nodes()[node].ignores_messages()
                && !self.paths.is_down(node)
        };
        if let Some(owner) = cluster.slots().owner(Slot(0)).filter(works) {
            return owner;
        }

        let first_slot = |node| cluster.slots().owned_by(node)?.next_from(Slot(0));
        let working = cluster.nodes().iter().map(|(node, _)| node).filter(works);
        let lowest = working.filter_map(|node| Some((first_slot(node)?, node))).min();
        lowest.map_or(cluster.myself(), |(_, node)| node)
    }

    /// Returns true if a link is ready or an attempt is due, so that the event loop must not sleep.
    #[inline]
    pub fn has_work(&self) -> bool {
        !(self.links.ready.is_empty() && self.due.is_empty())
    }

    pub fn on_event(&mut self, link: usize, event: &Event) {
        self.links.on_event(link, event);
    }

    /// Records the local address on which a client reached this node, for use by the node's link to
    /// itself. Must be called before the client's first batch.
    pub fn note_own_ip(&mut self, local_ip: &str) {
        if *self.links.own_ip != *local_ip {
            self.links.own_ip = local_ip.into();
        }
    }

    /// Returns false until the proxy is first used, so that the event loop can skip its steps.
    #[inline]
    pub fn is_used(&self) -> bool {
        !self.links.own_ip.is_empty()
    }

    #[inline]
    pub fn has_open_batch(&mut self, client: &Client) -> bool {
        self.sessions.get(ClientHandle::of(client)).is_some_and(|session| session.batch.is_open())
    }

    /// Returns the client's batch, opening one if necessary. The caller must add a request to it.
    /// The batch is sent at the end of the event-loop iteration.
    #[inline]
    pub fn batch(&mut self, client: &Client, mode: BatchMode) -> &mut Batch {
        let batch = &mut self.sessions.of(client).batch;
        if batch.is_open() {
            assert!(mode == BatchMode::Pipeline && batch.mode == mode, "other requests go alone");
        } else {
            batch.mode = mode;
            batch.is_cached = client.remembers_keys();
            self.due.push(ClientHandle::of(client));
        }
        batch
    }

    /// Resumes a batch that was waiting for its client's output to be flushed.
    pub fn on_drained(&mut self, token: usize) {
        self.due.extend(self.draining.remove(&token));
    }

    /// Stops retrying for a client that may have given up and sent its request again elsewhere.
    /// Also cancels a blocking command, because it would pop an element that nobody receives.
    #[cold]
    pub fn on_peer_closed(&mut self, client: &mut Client) {
        let Some(session) = self.sessions.get(ClientHandle::of(client)) else { return };
        session.is_abandoned = true;
        if session.batch.is_open() && session.batch.mode == BatchMode::Blocking {
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
    }

    pub fn close_after_batch(&mut self, client: &Client) {
        self.sessions.of(client).batch.closes_client = true;
    }

    /// Records, for WAIT, a write that was executed directly on this node (`myself`).
    #[inline]
    pub fn note_local_write(&mut self, client: &Client, myself: NodeIndex) {
        self.sessions.of(client).writes.note(myself, self.role_incarnation);
    }

    /// Returns the nodes that WAIT must ask.
    pub fn begin_wait(&mut self, client: &Client) -> Vec<Target> {
        self.sessions.of(client).writes.begin_wait()
    }

    /// For CLIENT UNBLOCK: returns the node on which `client` is blocked, and the link's client ID
    /// on that node. The link is never reused, so that a late CLIENT UNBLOCK cannot hit another
    /// client.
    pub fn retire_link_of(&mut self, client: &Client) -> Option<(NodeIndex, u64)> {
        let session = self.sessions.get(ClientHandle::of(client))?;
        let id = session.links.iter().find(|&&id| Some(id) != session.watch)?;
        let link = self.links.get(*id)?;
        link.is_retired = true;
        Some((link.node, link.remote_id))
    }

    /// Holds back the client's output and its next requests until all nodes know the interests of
    /// this node's clients. `is_filtered` says that it has asked for events or key prefixes.
    pub fn await_feeds(&mut self, client: &mut Client, is_filtered: bool) {
        client.awaits_feeds = true;
        let sync = self.feeds.add_waiter(ClientHandle::of(client), is_filtered);

        let session = self.sessions.of(client);
        session.tracking_sync = client.tracking.as_ref().and(session.tracking_sync.or(Some(sync)));
    }

    /// Whether some subscriptions have not reached all nodes yet.
    #[inline]
    pub fn has_pending_subscriptions(&self) -> bool {
        self.feeds.has_waiters()
    }

    /// Lets a publisher wait for the pending subscriptions, because many libraries do not wait for
    /// their confirmation. Returns false if there are none, or if the request has waited already.
    pub fn await_subscribers(&mut self, client: &mut Client) -> bool {
        let session = self.sessions.of(client);
        let must_wait = !session.has_awaited_subscribers && self.feeds.has_waiters();
        session.has_awaited_subscribers = must_wait;
        if must_wait {
            self.await_feeds(client, false);
        }
        must_wait
    }

    /// Lets a client wait until its own messages have arrived, so that they meet the subscriptions
    /// that it had when it published them. Returns false if they have.
    pub fn await_own_messages(&mut self, client: &mut Client) -> bool {
        let session = self.sessions.of(client);
        let must_wait =
            std::mem::replace(&mut session.delivered, session.published) != session.published;
        if must_wait {
            self.await_feeds(client, false);
        }
        must_wait
    }

    /// The end of the client's last published message.
    #[inline]
    pub fn published(&mut self, client: &Client) -> &mut Option<FeedPosition> {
        &mut self.sessions.of(client).published
    }

    /// Releases the client's WATCH link if its last command made it unnecessary.
    #[inline]
    pub fn follow_client(&mut self, client: &Client, now_ms: u64) {
        if client.watched_slot.is_none() {
            self.end_watch(ClientHandle::of(client), now_ms);
        }
    }

    /// Returns the link that holds the client's WATCH, if any, to its pool.
    fn end_watch(&mut self, handle: ClientHandle, now_ms: u64) {
        if let Some(session) = self.sessions.get(handle)
            && let Some(id) = session.watch.take()
        {
            session.links.retain(|&other| other != id);
            self.links.release(id, now_ms);
        }
    }

    /// Drops a client's pending requests and closes its exclusive links. Closing a link makes the
    /// upstream cancel any blocking command on it.
    pub fn forget(&mut self, client: &Client) {
        if let Some(session) = self.sessions.remove(client.token) {
            for id in session.links {
                self.links.close(id);
            }
        }
    }

    /// Returns the token of a client that has new output or has been unblocked.
    #[inline]
    pub fn pop_served(&mut self) -> Option<usize> {
        self.served.pop()
    }

    /// Returns the clients whose [`Join::Gather`] has finished, each with the encoded shard
    /// replies.
    #[inline]
    pub fn take_gathered(&mut self) -> Vec<(ClientId, Vec<Vec<u8>>)> {
        std::mem::take(&mut self.gathered)
    }

    /// Returns what has arrived for subscribers and tracking clients.
    #[inline]
    pub fn take_deliveries(&mut self) -> Vec<Delivery> {
        std::mem::take(&mut self.feeds.deliveries)
    }

    #[inline]
    pub fn take_early_invalidations(&mut self) -> Vec<(ClientId, EarlyInvalidations)> {
        std::mem::take(&mut self.early_invalidations)
    }
}
