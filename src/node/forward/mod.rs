//! Forwarding for the standalone port. The node with a client's connection is the *entry*. It sends
//! requests to the primary that has their keys, the *owner*, and passes the replies on unchanged.
//! `dispatch/one_server/` decides where a request goes, and is the owner's end.
//!
//! - A *round* is the requests that one client has sent together. The client is blocked until all
//!   have their replies. A round also waits while its client does not read.
//! - A request has one *part*, or one for each of its slots or nodes.
//! - A *section* is the parts of one round for one node.
//! - A *link* is a connection to the client port of a node. At the end of a turn, an idle link
//!   takes the sections of all clients in one write. Parts for the entry itself use a link, too.
//!
//! The owner holds replies and checks its lease as for any client. Five rules keep the entry from
//! adding a fault:
//!
//! 1. A write that may have run is never sent again. If its link breaks, its client is closed.
//! 2. A refusal is a push, and not an error text. A script can write and then return `-MOVED`.
//! 3. After a refusal, the owner refuses the rest of the section. Otherwise the rest could
//!    overtake.
//! 4. A client has one round at a time, and a round has one attempt at a time.
//! 5. The bus decides about time. An open link has no timeout, and closes when its node is failing.
//!    Refused parts go again when the slot table changes, and in each cron, for two node timeouts.
//!
//! | file | contents |
//! |---|---|
//! | `round` | parts, attempts, and the order of replies. No I/O |
//! | `join` | one reply from the replies to several parts |
//! | `links` | sockets, and the queues for them |
//! | `traffic` | the steps of a turn, which connect rounds and links |
//! | `wire` | CLIENT FORWARD and refusals |
//! | `sessions`, `feeds` | the state of each client; keyspace events |

mod feeds;
mod join;
mod links;
mod round;
mod sessions;
mod traffic;
pub mod wire;

use std::collections::BTreeMap;

use base::io::net::{Connector, Event};
use base::io::tls::Tls;
use base::rng::Rng;
use cluster::{Cluster, NodeFlags, NodeIndex};
use scripting::Scripts;
use storage::keyspace::Sharding;

use self::feeds::Feeds;
pub use self::join::{Join, Merge, Scan};
use self::links::Links;
pub use self::round::{Mode, Round, Target};
use self::sessions::{Sessions, Ticket};
use self::wire::Tenure;
use crate::acl::Acl;
use crate::clients::client::ClientFlags;
use crate::clients::{Client, ClientId};
use crate::config::Config;

/// With more unread replies than this, in bytes, the requests of a client wait. For the same
/// reason, an owner ends a section early. Unlike local replies, forwarded ones share no value with
/// a key.
pub const UNREAD_BYTES_MAX: usize = 1024 * 1024;

/// What forwarding reads from the rest of the node.
pub struct Env<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub acl: &'a Acl,
    pub scripts: &'a Scripts,
    pub sharding: Sharding,
    pub connector: &'a Connector,
    pub tls: Option<&'a Tls>,
    /// This node's `port` and `tls-port`.
    pub ports: [u16; 2],
    pub now_ms: u64,
}

pub struct Forwarding {
    sessions: Sessions,
    links: Links,
    feeds: Feeds,
    /// The clients whose next attempt begins at the end of this turn.
    due: Vec<Ticket>,
    /// The clients whose next attempt waits for a new slot table, or for the cron.
    refused: Vec<Ticket>,
    /// The clients that must read their replies first, by their tokens.
    draining: BTreeMap<usize, Ticket>,
    /// The tokens of clients that have got output, or are no longer blocked.
    served: Vec<usize>,
    /// The results of rounds with [`Join::Gather`].
    gathered: Vec<(ClientId, Vec<Vec<u8>>)>,
    table_version: u64,
    next_cron_ms: u64,
    next_warning_ms: u64,
    /// The bytes of one read, and the nodes of one attempt. Only their memory is kept.
    scratch: (Vec<u8>, Vec<NodeIndex>),
    tenure: Tenure,
    rng: Rng,
}

/// Whether the bus has nothing against a node.
pub fn is_reachable(cluster: &Cluster, node: NodeIndex) -> bool {
    let node = cluster.nodes().get(node);
    node.is_some_and(|it| !(it.has_failed() || it.is(NodeFlags::PFAIL) || it.in_handshake()))
}

impl Forwarding {
    pub fn new(seed: u64) -> Forwarding {
        let mut rng = Rng::seeded(seed);
        Forwarding {
            sessions: Sessions::default(),
            links: Links::default(),
            feeds: Feeds::default(),
            due: Vec::new(),
            refused: Vec::new(),
            draining: BTreeMap::new(),
            served: Vec::new(),
            gathered: Vec::new(),
            table_version: 0,
            next_cron_ms: 0,
            next_warning_ms: 0,
            scratch: Default::default(),
            tenure: rng.next_u64() as Tenure,
            rng,
        }
    }

    pub fn tenure(&self) -> Tenure {
        self.tenure
    }

    pub fn on_role_change(&mut self) {
        self.tenure = self.tenure.wrapping_add(1);
    }

    /// The number of connections that this node has opened.
    pub fn links(&self) -> usize {
        self.links.len()
    }

    #[inline]
    pub fn has_work(&self) -> bool {
        !(self.links.ready.is_empty() && self.due.is_empty())
    }

    pub fn on_event(&mut self, link: usize, event: &Event) {
        self.links.on_event(link, event);
    }

    /// Takes the address at which a client has reached this node. Call this before the first round
    /// of a client.
    pub fn note_own_ip(&mut self, local_ip: &str) {
        if *self.links.own_ip != *local_ip {
            self.links.own_ip = local_ip.into();
        }
    }

    /// Whether the steps of a turn may have work.
    #[inline]
    pub fn is_used(&self) -> bool {
        !self.links.own_ip.is_empty()
    }

    #[inline]
    pub fn has_round(&mut self, client: &Client) -> bool {
        self.sessions.get(Ticket::of(client)).is_some_and(|session| session.round.is_open())
    }

    /// Returns the client's round, and opens one if needed. The caller must add a request to it.
    /// The round is sent at the end of the turn.
    #[inline]
    pub fn round(&mut self, client: &Client, mode: Mode) -> &mut Round {
        let round = &mut self.sessions.of(client).round;
        if round.is_open() {
            assert!(mode == Mode::Pipeline && round.mode == mode, "other requests go alone");
        } else {
            round.mode = mode;
            self.due.push(Ticket::of(client));
        }
        round
    }

    /// Goes on with the round of a client whose output is sent.
    pub fn on_drained(&mut self, token: usize) {
        self.due.extend(self.draining.remove(&token));
    }

    /// Withdraws a blocking command that is not yet sent. It would take an element for nobody.
    #[cold]
    pub fn on_peer_closed(&mut self, client: &mut Client) {
        let round = self.sessions.get(Ticket::of(client)).map(|session| &session.round);
        if round.is_some_and(|round| round.is_open() && round.mode == Mode::Blocking) {
            client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
        }
    }

    /// Notes a write that has run without a link. `myself` is this node.
    pub fn note_local_write(&mut self, client: &Client, myself: NodeIndex) {
        self.sessions.of(client).writes.note(myself, self.tenure);
    }

    /// Returns the nodes that WAIT must ask.
    pub fn begin_wait(&mut self, client: &Client) -> Vec<Target> {
        self.sessions.of(client).writes.begin_wait()
    }

    /// For CLIENT UNBLOCK: returns the node on which a client waits, and the ID of its link there.
    /// That link serves nobody afterwards, so a late CLIENT UNBLOCK hits no other client.
    pub fn retire_link_of(&mut self, client: &Client) -> Option<(NodeIndex, u64)> {
        let session = self.sessions.get(Ticket::of(client))?;
        let id = session.links.iter().find(|&&id| Some(id) != session.watch)?;
        let link = self.links.get(*id)?;
        link.is_retired = true;
        Some((link.node, link.remote_id))
    }

    /// Notes a subscriber of keyspace events. Returns true for a new one, which the caller must
    /// block. It is unblocked when the events of all nodes arrive.
    pub fn await_feeds(&mut self, client: &Client) -> bool {
        let is_new = self.feeds.subscribers.insert(client.id);
        if is_new {
            self.feeds.waiting.push(Ticket::of(client));
            self.next_cron_ms = 0;
        }
        is_new
    }

    /// Ends the watch and the feeds of a client whose last command has no more use for them.
    pub fn follow_client(&mut self, client: &Client, now_ms: u64) {
        if client.watched_slot.is_none() {
            self.end_watch(Ticket::of(client), now_ms);
        }
        if !client.is(ClientFlags::PUBSUB) {
            self.feeds.subscribers.remove(&client.id);
        }
    }

    fn end_watch(&mut self, ticket: Ticket, now_ms: u64) {
        if let Some(session) = self.sessions.get(ticket)
            && let Some(id) = session.watch.take()
        {
            session.links.retain(|&other| other != id);
            self.links.release(id, now_ms);
        }
    }

    /// Drops the pending requests of a client, and closes the links that only this client uses.
    /// An owner cancels a blocking command when its link closes.
    pub fn forget(&mut self, client: &Client) {
        self.feeds.subscribers.remove(&client.id);
        if let Some(session) = self.sessions.remove(client.token) {
            session.links.into_iter().for_each(|id| drop(self.links.close(id)));
        }
    }

    /// Returns the token of a client that the loop must look at.
    #[inline]
    pub fn pop_served(&mut self) -> Option<usize> {
        self.served.pop()
    }

    /// Returns each client whose [`Join::Gather`] has ended, with the encoded replies of the
    /// shards.
    pub fn take_gathered(&mut self) -> Vec<(ClientId, Vec<Vec<u8>>)> {
        std::mem::take(&mut self.gathered)
    }

    /// Returns the keyspace events of other nodes, each as the push `[db, channel, message]`.
    pub fn take_events(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.feeds.events)
    }
}
