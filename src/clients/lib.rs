//! The clients of a node, without their sockets. [`Clients`] owns every [`Client`], and all state
//! that refers to clients: subscriptions, tracked keys, deadlines, pauses and sums of memory.
//!
//! - A client has an ID, which is never reused, and a token, which is its index in the tables.
//! - The client whose command is running is taken out of the table, so that the handler can borrow
//!   the other clients. Functions receive it as `running`. Push messages for the running client are
//!   sent after its reply.
//! - This crate never closes a connection. It only reports which clients must be closed
//!   ([`Clients::take_closed`]).
//! - A client is in a write list if and only if it has that list's flag.
//!
//! | file | contents |
//! |---|---|
//! | `client` | the state of one client |
//! | `limits` | `client-output-buffer-limit`, `maxmemory-clients`, `timeout`, buffer sizes |
//! | `auth` | a client's user, and what happens when users change |
//! | `link` | a connection from a proxy node, which acts on behalf of that node's clients |
//! | `feeds`, `interests` | messages and invalidations for the standalone ports of all nodes |
//! | `feed_wire` | the format of these messages |
//! | `handshake` | how this node becomes a client of another node |
//! | `preauth` | the memory budget for unauthenticated connections |
//! | `pause` | CLIENT PAUSE, and pauses for a failover or a shutdown |
//! | `pubsub`, `tracking` | subscriptions and messages; client-side caching |
//! | `held_messages` | the output positions at which a message waits for a commit |
//! | `describe` | the CLIENT LIST line |
//!
//! Two directories account for the clients and their requests: [`observe`] has the statistics, and
//! [`memory`] has the memory limits and eviction.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]
#![allow(clippy::len_without_is_empty, reason = "an `is_empty` without a caller is dead code")]

mod auth;
pub mod client;
mod describe;
pub mod feed_wire;
pub mod feeds;
pub mod fieldsets;
pub mod handshake;
pub mod held_messages;
pub mod interests;
pub mod limits;
pub mod link;
pub mod memory;
pub mod observe;
pub mod pause;
pub mod preauth;
pub mod pubsub;
pub mod tracking;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use base::io::clock::Now;
use base::limits::{REPLY_CHUNK_BYTES, WAITING_PUSHES_BYTES_MAX};
use base::resp::ReplyLimits;
use base::rng::Rng;
use base::sort::CompactSort;
use config::Config;
use config::acl::Acl;
use slab::Slab;
use storage::keyspace::Keyspace;
use storage::keyspace::waiting::WaiterId;

use self::client::{Blocked, ClientFlags, Deadline, Transaction};
pub use self::client::{Client, ClientId};
use self::feeds::OutgoingFeeds;
use self::interests::Interests;
use self::pause::Pause;
use self::preauth::PreAuthBudget;
use self::pubsub::{Pubsub, SubscriptionKind};
use self::tracking::Tracking;

/// The least number of clients that a run of the cron visits (Redis: CLIENTS_CRON_MIN_ITERATIONS).
const VISITED_PER_RUN_MIN: usize = 5;
/// Up to this number of clients, [`Clients::memory`] measures all of them.
const MEASURED_MAX: usize = 32;
/// On a node with a standalone port, the client IDs start at a random number in this range. It is
/// so wide that the IDs of two processes practically never meet, and JavaScript can still count in
/// it.
const CLUSTER_WIDE_IDS: std::ops::Range<u64> = 1 << 44..1 << 49;

/// The parts of the node that operations on clients need to read.
#[derive(Clone, Copy)]
pub struct ClientsEnv<'a> {
    pub config: &'a Config,
    pub acl: &'a Acl,
    pub keyspace: &'a Keyspace,
    /// The index is the `CommandId`.
    pub command_names: &'a [&'static str],
    pub now: Now,
}

/// Why a client must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    OutputLimit,
    /// The node needs the client's memory.
    Evicted,
    /// The client's user was deleted or has lost permissions.
    PermissionsRevoked,
    /// The client is a subscriber on the standalone port, and may have missed messages.
    MissedMessages,
}

/// A list of clients whose output is flushed at the end of the event-loop iteration.
#[derive(Clone, Copy, Debug)]
pub enum WriteList {
    Replies,
    /// Clients that have only push messages. Their writes may be delayed for a few iterations.
    Pushes,
}

impl WriteList {
    /// The flag of the clients in the list.
    pub fn flag(self) -> ClientFlags {
        match self {
            WriteList::Replies => ClientFlags::PENDING_WRITE,
            WriteList::Pushes => ClientFlags::PENDING_PUSH,
        }
    }
}

/// The clients by token. `None` is a client that is taken out.
type Slots = Slab<Option<Box<Client>>>;

/// All clients of a node.
#[derive(Default)]
pub struct Clients {
    slots: Slots,
    /// The token of each client. IDs only grow, so this is also the order of connection.
    tokens: BTreeMap<ClientId, usize>,
    last_id: u64,
    /// The tokens in each [`WriteList`].
    write_lists: [Vec<usize>; 2],
    /// The clients that must be closed, until [`Clients::take_closed`] is called.
    closed: Vec<(ClientId, CloseReason)>,
    monitors: Vec<ClientId>,
    pub feeds: OutgoingFeeds,
    /// What the clients of this node's standalone port listen to.
    pub interests: Interests,
    /// The deadlines of waiting commands.
    deadlines: BTreeSet<(u64, ClientId)>,
    pubsub: Pubsub,
    /// The subscriptions on `sentinel-port`. No message passes between the two.
    sentinel_pubsub: Pubsub,
    /// The subscriptions on `standalone-port`, which get their messages from feeds.
    standalone_pubsub: Pubsub,
    tracking: Tracking,
    pause: Pause,
    preauth: PreAuthBudget,
    /// The sum of `Client::counted_bytes`. It is up to date only with `maxmemory-clients`.
    counted_bytes: usize,
    reply_limits: Arc<ReplyLimits>,
    /// An empty transaction that has kept its memory for the next MULTI.
    spare_transaction: Option<Box<Transaction>>,
    /// The client that the cron visited last, or 0 if the next run starts a new pass.
    last_visited: ClientId,
    /// The sum of `Client::visited_bytes`.
    visited_bytes: usize,
    /// The number of clients for which `Client::is_blocked` is true.
    blocked: usize,
}

/// The table of clients.
impl Clients {
    pub fn new(rng: &mut Rng) -> Clients {
        let mut clients = Clients::default();
        clients.feeds.position.run = rng.next_u64().max(1);
        clients
    }

    /// Makes the IDs of all later clients unique in the cluster, so that CLIENT KILL and
    /// client-side caching can name a client on any node.
    pub fn use_cluster_wide_ids(&mut self, rng: &mut Rng) {
        if self.last_id < CLUSTER_WIDE_IDS.start {
            let width = CLUSTER_WIDE_IDS.end - CLUSTER_WIDE_IDS.start;
            self.last_id = CLUSTER_WIDE_IDS.start + rng.below(width);
        }
    }

    /// Adds a new client and returns its token.
    pub fn add(&mut self, now_ms: u64) -> usize {
        self.last_id += 1;
        let entry = self.slots.vacant_entry();
        let id = ClientId(self.last_id);
        let token = entry.key();
        let mut client = Box::new(Client::new(id, token, now_ms));
        client.reply.limits = Some(Arc::clone(&self.reply_limits));
        entry.insert(Some(client));
        self.tokens.insert(id, token);
        token
    }

    /// Removes a client, and everything that refers to it. The client must not be taken out.
    pub fn remove(&mut self, token: usize, keyspace: &mut Keyspace) -> Option<Box<Client>> {
        let mut client = self.slots.try_remove(token)??;
        self.tokens.remove(&client.id);
        if let Some(Blocked::Waits(kept)) = &client.blocked {
            keyspace.effects.waiting.stop(WaiterId(client.id.0));
            self.remove_deadline(client.id, kept.alarm());
        }

        self.counted_bytes = self.counted_bytes.saturating_sub(client.counted_bytes);
        self.visited_bytes -= client.visited_bytes;
        self.blocked -= usize::from(client.is_blocked());
        self.reset(&mut client, keyspace);
        Some(client)
    }

    /// Ends WATCH, MONITOR, all subscriptions and tracking, without informing the client.
    pub fn reset(&mut self, client: &mut Client, keyspace: &mut Keyspace) {
        client.unwatch(keyspace);
        if client.is(ClientFlags::MONITOR) {
            client.flags -= ClientFlags::MONITOR;
            self.monitors.retain(|id| *id != client.id);
        }
        self.end_feed(client);
        self.unsubscribe_all(client);
        self.disable_tracking(client, keyspace);
    }

    /// Takes a client out while its command runs. Call `put_back` afterwards.
    #[inline]
    pub fn take(&mut self, token: usize) -> Option<Box<Client>> {
        self.slots.get_mut(token)?.take()
    }

    pub fn take_by_id(&mut self, id: ClientId) -> Option<Box<Client>> {
        self.take(self.token_of(id)?)
    }

    #[inline]
    pub fn put_back(&mut self, client: Box<Client>) {
        let token = client.token;
        self.slots[token] = Some(client);
    }

    /// Returns the client at `token`, unless it is taken out.
    pub fn get(&self, token: usize) -> Option<&Client> {
        self.slots.get(token)?.as_deref()
    }

    pub fn get_mut(&mut self, token: usize) -> Option<&mut Client> {
        self.slots.get_mut(token)?.as_deref_mut()
    }

    /// Returns the token of a connected client, even if the client is taken out.
    pub fn token_of(&self, id: ClientId) -> Option<usize> {
        self.tokens.get(&id).copied()
    }

    pub fn by_id(&self, id: ClientId) -> Option<&Client> {
        self.get(self.token_of(id)?)
    }

    pub fn by_id_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.get_mut(self.token_of(id)?)
    }

    /// Number of connected clients, including the running client.
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    /// Iterates over all clients, the oldest connection first.
    pub fn in_order<'a>(&'a self, running: Option<&'a Client>) -> impl Iterator<Item = &'a Client> {
        self.tokens.iter().filter_map(move |(id, &token)| match running {
            Some(client) if client.id == *id => Some(client),
            _ => self.get(token),
        })
    }

    /// Frees the unused end of the table. This changes the order in which tokens are reused.
    pub fn shrink_table(&mut self) {
        self.slots.shrink_to_fit();
    }

    /// Returns the memory of all clients in bytes. With many clients, this uses the value that the
    /// cron last measured for each, as Redis does.
    pub fn memory(&self, running: Option<&Client>) -> usize {
        match self.len() {
            ..=MEASURED_MAX => self.in_order(running).map(Client::memory).sum(),
            _ => self.visited_bytes,
        }
    }

    /// Blocks or unblocks a client that is taken out. Returns the former state.
    pub fn set_blocked(&mut self, client: &mut Client, state: Option<Blocked>) -> Option<Blocked> {
        let before = usize::from(client.is_blocked());
        let former = std::mem::replace(&mut client.blocked, state);
        if client.token != Client::UNCONNECTED {
            self.blocked = self.blocked + usize::from(client.is_blocked()) - before;
        }
        former
    }

    /// Like `set_blocked`, for a client in the table.
    pub fn set_blocked_by_id(&mut self, id: ClientId, state: Option<Blocked>) {
        if let Some(token) = self.token_of(id) {
            self.set_blocked_at(token, state);
        }
    }

    pub fn set_blocked_at(&mut self, token: usize, state: Option<Blocked>) {
        if let Some(mut client) = self.take(token) {
            self.set_blocked(&mut client, state);
            self.put_back(client);
        }
    }

    /// Number of clients that INFO shows as blocked.
    pub fn blocked(&self) -> usize {
        self.blocked
    }

    /// Number of clients with a subscription, on all ports.
    pub fn subscribers(&self) -> usize {
        self.pubsub.subscribers()
            + self.sentinel_pubsub.subscribers()
            + self.standalone_pubsub.subscribers()
    }

    /// Returns the clients that must be closed.
    #[inline]
    pub fn take_closed(&mut self) -> impl Iterator<Item = (ClientId, CloseReason)> {
        self.closed.drain(..)
    }

    #[inline]
    pub fn pause(&self) -> &Pause {
        &self.pause
    }

    pub fn pause_mut(&mut self) -> &mut Pause {
        &mut self.pause
    }

    #[inline]
    pub fn preauth(&self) -> &PreAuthBudget {
        &self.preauth
    }

    pub fn preauth_mut(&mut self) -> &mut PreAuthBudget {
        &mut self.preauth
    }

    pub fn pubsub(&self) -> &Pubsub {
        &self.pubsub
    }

    /// Iterates over the channels or patterns with subscribers on the regular or standalone port.
    /// If `pattern` is given, the name must match it.
    pub fn topics<'a>(
        &'a self,
        kind: SubscriptionKind,
        pattern: Option<&'a [u8]>,
    ) -> impl Iterator<Item = &'a [u8]> {
        let standalone = self.standalone_pubsub.names(kind, pattern);
        let only_standalone = standalone.filter(move |name| self.pubsub.receivers(kind, name) == 0);
        self.pubsub.names(kind, pattern).chain(only_standalone)
    }

    /// The number of [`Clients::topics`]. It takes constant time unless both ports have many.
    pub fn topic_count(&self, kind: SubscriptionKind) -> usize {
        let mut ports = [&self.pubsub, &self.standalone_pubsub];
        ports.compact_sort_by_key(|pubsub| pubsub.len(kind));
        let [fewer, more] = ports;
        more.len(kind)
            + fewer.names(kind, None).filter(|name| more.receivers(kind, name) == 0).count()
    }

    /// The number of subscribers to a channel on the regular and the standalone port.
    pub fn topic_subscribers(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.pubsub.receivers(kind, name) + self.standalone_pubsub.receivers(kind, name)
    }

    #[inline]
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    /// The limits for long replies, which all clients share.
    pub fn reply_limits(&self) -> &Arc<ReplyLimits> {
        &self.reply_limits
    }

    /// Returns an empty transaction.
    pub fn new_transaction(&mut self) -> Box<Transaction> {
        self.spare_transaction.take().unwrap_or_default()
    }

    /// Keeps the memory of an ended transaction for the next one.
    pub fn recycle_transaction(&mut self, mut ended: Box<Transaction>) {
        ended.queue.clear();
        ended.flags = 0;
        ended.db = None;
        self.spare_transaction = Some(ended);
    }
}

/// Output that is flushed at the end of the event-loop iteration.
impl Clients {
    /// Schedules a client for writing, if it has unsent output.
    #[inline]
    pub fn list_for_writing(&mut self, token: usize) {
        if let Some(Some(client)) = self.slots.get_mut(token)
            && client.reply.output.pending() > 0
        {
            list_replies(&mut self.write_lists, client);
        }
    }

    /// Call this after requests of a client have run. Returns whether the client has output that
    /// must be checked against its limits.
    #[inline]
    pub fn list_after_requests(&mut self, token: usize) -> bool {
        let Some(Some(client)) = self.slots.get_mut(token) else { return false };
        let pending = client.reply.output.pending();
        let is_listed = pending > 0
            || client.is(ClientFlags::CLOSE_AFTER_REPLY)
            || client.reply.overflow.is_some();
        if is_listed {
            client.output_peak = client.output_peak.max(pending.min(REPLY_CHUNK_BYTES));
            list_replies(&mut self.write_lists, client);
        }
        is_listed && client.may_exceed_output_limits()
    }

    #[inline]
    pub fn has_pending_writes(&self) -> bool {
        self.write_lists.iter().any(|list| !list.is_empty())
    }

    /// Returns true if push messages are pending, but no receiver has much unsent output.
    #[inline]
    pub fn has_few_pushes(&self) -> bool {
        let tokens = &self.write_lists[WriteList::Pushes as usize];
        let mut receivers = tokens.iter().filter_map(|&token| self.get(token));
        !tokens.is_empty()
            && receivers.all(|client| client.reply.output.pending() <= WAITING_PUSHES_BYTES_MAX)
    }

    /// Empties a list and returns its tokens. The caller removes the flag from each client.
    #[inline]
    pub fn take_write_list(&mut self, list: WriteList) -> Vec<usize> {
        std::mem::take(&mut self.write_lists[list as usize])
    }

    /// Reuses the memory of a list, unless a client was listed again meanwhile.
    #[inline]
    pub fn recycle_write_list(&mut self, list: WriteList, emptied: Vec<usize>) {
        if self.write_lists[list as usize].is_empty() {
            self.write_lists[list as usize] = emptied;
        }
    }

    pub fn start_monitor(&mut self, client: &mut Client) {
        client.flags |= ClientFlags::MONITOR;
        self.monitors.push(client.id);
    }

    #[inline]
    pub fn has_monitors(&self) -> bool {
        !self.monitors.is_empty()
    }

    /// Sends an encoded line to all clients that run MONITOR.
    pub fn show_to_monitors(&mut self, env: &ClientsEnv<'_>, running: &mut Client, line: &[u8]) {
        for index in 0..self.monitors.len() {
            let id = self.monitors[index];
            if id == running.id {
                // Nothing may follow the reply to QUIT.
                if !running.is(ClientFlags::CLOSE_AFTER_REPLY) {
                    running.reply.raw(line);
                }
            } else if let Some(client) = self.by_id_mut(id) {
                client.reply.raw(line);
                client.reply.output.seal_if_full();
                let token = client.token;
                self.list_for_writing(token);
                self.check_output_limits(env, token);
            }
        }
    }
}

/// Adds a client to [`WriteList::Replies`], unless it is already there.
#[inline]
fn list_replies(write_lists: &mut [Vec<usize>; 2], client: &mut Client) {
    if !client.is(ClientFlags::PENDING_WRITE) {
        client.flags |= ClientFlags::PENDING_WRITE;
        write_lists[WriteList::Replies as usize].push(client.token);
    }
}

/// The deadlines of commands that wait for keys or acknowledgements.
impl Clients {
    pub fn add_deadline(&mut self, client: ClientId, deadline: Deadline) {
        if let Deadline::At(ms) = deadline {
            self.deadlines.insert((ms, client));
        }
    }

    pub fn remove_deadline(&mut self, client: ClientId, deadline: Deadline) {
        if let Deadline::At(ms) = deadline {
            self.deadlines.remove(&(ms, client));
        }
    }

    #[inline]
    pub fn deadline_count(&self) -> usize {
        self.deadlines.len()
    }

    /// Removes the first deadline if it has passed, and returns its client.
    pub fn pop_timed_out(&mut self, now_ms: u64) -> Option<ClientId> {
        let is_over = self.deadlines.first().is_some_and(|&(ms, _)| ms < now_ms);
        if is_over { self.deadlines.pop_first().map(|(_, client)| client) } else { None }
    }
}

/// The client cron, which visits each client about once a second.
impl Clients {
    /// Returns the IDs and tokens for this run. Call `end_visits` after the visits.
    pub fn begin_visits(&mut self, hz: u32) -> Vec<(ClientId, usize)> {
        let count = (self.len() / hz as usize).max(VISITED_PER_RUN_MIN);
        let next = self.tokens.range((Excluded(self.last_visited), Unbounded)).take(count);
        let visited: Vec<_> = next.map(|(&id, &token)| (id, token)).collect();
        // Fewer than `count` clients means that the pass is complete, so the next run starts over.
        self.last_visited = visited.get(count - 1).map_or(ClientId(0), |&(id, _)| id);
        visited
    }

    /// Measures the visited clients for [`Clients::memory`].
    pub fn end_visits(&mut self, visited: &[(ClientId, usize)]) {
        for &(_, token) in visited {
            if let Some(Some(client)) = self.slots.get_mut(token) {
                self.visited_bytes -= client.visited_bytes;
                client.visited_bytes = client.memory();
                self.visited_bytes += client.visited_bytes;
            }
        }
        if self.last_visited == ClientId(0) {
            debug_assert_eq!(
                self.blocked,
                self.in_order(None).filter(|client| client.is_blocked()).count()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_totals_of_many_clients_follow_visits_and_removals() {
        let (mut clients, mut keyspace) = (Clients::default(), Keyspace::new(1, false));
        let tokens: Vec<_> = (0..100).map(|_| clients.add(0)).collect();
        for id in [1, 2, 2, 3] {
            clients.set_blocked_by_id(ClientId(id), Some(Blocked::Postponed));
        }
        clients.set_blocked_by_id(ClientId(3), Some(Blocked::Script));
        assert_eq!((clients.blocked(), clients.memory(None)), (2, 0));
        for _ in 0..25 {
            let visited = clients.begin_visits(10);
            clients.end_visits(&visited);
        }
        clients.remove(tokens[0], &mut keyspace);
        assert_eq!((clients.blocked(), clients.memory(None)), (1, 99 * size_of::<Client>()));
    }

    #[test]
    fn clients_are_taken_in_the_order_of_their_deadlines() {
        let mut clients = Clients::default();
        let (a, b, c) = (ClientId(1), ClientId(2), ClientId(3));
        clients.add_deadline(a, Deadline::At(20));
        clients.add_deadline(b, Deadline::At(10));
        clients.add_deadline(c, Deadline::Never);
        assert_eq!(clients.deadline_count(), 2);
        assert_eq!(clients.pop_timed_out(10), None);
        assert_eq!(clients.pop_timed_out(30), Some(b));
        assert_eq!(clients.pop_timed_out(30), Some(a));
        assert_eq!(clients.pop_timed_out(u64::MAX), None);
        clients.add_deadline(a, Deadline::At(5));
        clients.remove_deadline(a, Deadline::At(5));
        clients.remove_deadline(c, Deadline::Never);
        assert_eq!(clients.pop_timed_out(u64::MAX), None);
    }
}
