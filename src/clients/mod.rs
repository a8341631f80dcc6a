//! The connected clients, by token and by ID. This module also handles deadlines of waiting
//! commands, watched keys, and limits of output and memory. The client of the running command is
//! taken out of the list, so that the command handler can borrow the other clients.

pub mod client;
pub mod describe;
pub mod pause;
pub mod pubsub;
pub mod strangers;
pub mod tracking;

pub use self::client::{Client, ClientId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slab::Slab;

use self::client::{Blocked, ClientFlags, Deadline, Transaction};
use crate::base::alloc;
use crate::base::limits::{REPLY_CHUNK_BYTES, UNAUTHENTICATED_OUTPUT_BYTES_MAX};
use crate::config::{OutputClass, OutputLimit, OutputLimits};
use crate::core::{Core, Task};
use crate::keyspace::Key;
use crate::keyspace::waiting::WaiterId;
use crate::keyspace::watched::WatcherId;
use crate::resp::{Overflow, ReplyLimits};

/// All connected clients.
#[derive(Default)]
pub struct Clients {
    slots: Slab<Option<Box<Client>>>,
    tokens: BTreeMap<ClientId, usize>,
    last_id: u64,
    /// Clients that run MONITOR.
    pub monitors: Vec<ClientId>,
    /// The deadlines of commands that wait for keys or acknowledgements.
    pub timeouts: Timeouts,
    /// Tokens of the clients that have replies to send. The replies are sent at the end of the
    /// turn.
    pub pending_writes: Vec<usize>,
    /// Tokens of the clients that only have push messages to send. These messages are sent after
    /// all replies. If there are only few messages, they may wait for some turns, so that one write
    /// sends more of them.
    pub pending_pushes: Vec<usize>,
    /// An empty transaction that has kept its memory. The next MULTI uses it.
    pub spare_transaction: Option<Box<Transaction>>,
    /// The client that the cron checked last.
    pub seen_by_cron: ClientId,
    /// The memory that counts for maxmemory-clients, in bytes. Only counted if this directive is
    /// set.
    pub bytes: usize,
    /// The figures of the cron's current round over all clients, and of its last one.
    rounds: [ClientTotals; 2],
    /// The limits for long replies, which each client refers to.
    pub(crate) reply_limits: Arc<ReplyLimits>,
}

/// Figures of all clients together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientTotals {
    /// Number of blocked clients.
    pub blocked: usize,
    /// Memory in bytes.
    pub bytes: usize,
}

impl ClientTotals {
    fn add(&mut self, client: &Client) {
        self.blocked += usize::from(client.is_blocked());
        self.bytes += client.memory();
    }
}

impl Core {
    /// Adds up the figures of all clients. This takes long if there are many clients. `running` is
    /// the client that is taken out.
    pub fn client_totals(&self, running: Option<&Client>) -> ClientTotals {
        let mut totals = ClientTotals::default();
        self.clients.in_order(running).for_each(|client| totals.add(client));
        totals
    }
}

impl Clients {
    /// Adds a new client and returns its token.
    pub fn add(&mut self, now_ms: u64) -> usize {
        self.last_id += 1;
        let entry = self.slots.vacant_entry();
        let token = entry.key();
        let id = ClientId(self.last_id);
        let mut client = Box::new(Client::new(id, token, now_ms));
        client.reply.limits = Some(Arc::clone(&self.reply_limits));
        entry.insert(Some(client));
        self.tokens.insert(id, token);
        token
    }

    /// Removes a client. The client must not be taken out.
    pub fn remove(&mut self, token: usize) -> Option<Box<Client>> {
        let client = self.slots.try_remove(token)??;
        self.tokens.remove(&client.id);
        Some(client)
    }

    /// Takes a client out while its command runs. Call `put_back` afterwards.
    #[inline]
    pub fn take(&mut self, token: usize) -> Option<Box<Client>> {
        self.slots.get_mut(token)?.take()
    }

    /// Takes out the client with this ID. Call `put_back` afterwards.
    pub fn take_by_id(&mut self, id: ClientId) -> Option<Box<Client>> {
        self.take(self.token_of(id)?)
    }

    /// Puts a client back.
    #[inline]
    pub fn put_back(&mut self, client: Box<Client>) {
        let token = client.token;
        self.slots[token] = Some(client);
    }

    /// Returns the client at `token`, unless it is taken out.
    pub fn get(&self, token: usize) -> Option<&Client> {
        self.slots.get(token)?.as_deref()
    }

    /// Returns the client at `token`, unless it is taken out.
    pub fn get_mut(&mut self, token: usize) -> Option<&mut Client> {
        self.slots.get_mut(token)?.as_deref_mut()
    }

    /// Returns the token of a connected client, even if the client is taken out.
    pub fn token_of(&self, id: ClientId) -> Option<usize> {
        self.tokens.get(&id).copied()
    }

    /// Returns the client with this ID, unless it is taken out.
    pub fn by_id(&self, id: ClientId) -> Option<&Client> {
        self.get(self.token_of(id)?)
    }

    /// Returns the client with this ID, unless it is taken out.
    pub fn by_id_mut(&mut self, id: ClientId) -> Option<&mut Client> {
        self.get_mut(self.token_of(id)?)
    }

    /// Number of connected clients, including the running client.
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    /// Whether there are no clients.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Iterates over all clients in the order of their connection. `running` is the client that is
    /// taken out.
    pub fn in_order<'a>(&'a self, running: Option<&'a Client>) -> impl Iterator<Item = &'a Client> {
        self.tokens.iter().filter_map(move |(id, &token)| match running {
            Some(client) if client.id == *id => Some(client),
            _ => self.get(token),
        })
    }

    /// Calls `change` for every client that is not taken out.
    pub fn for_each_mut(&mut self, mut change: impl FnMut(&mut Client)) {
        self.slots.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()).for_each(&mut change);
    }

    /// Iterates over the clients with an ID greater than `after`, in the order of their connection.
    /// Returns their IDs and tokens.
    pub fn ids_after(&self, after: ClientId) -> impl Iterator<Item = (ClientId, usize)> + '_ {
        use std::ops::Bound::{Excluded, Unbounded};
        self.tokens.range((Excluded(after), Unbounded)).map(|(&id, &token)| (id, token))
    }

    /// Returns the figures of all clients in the last complete round of the cron.
    pub fn totals(&self) -> ClientTotals {
        self.rounds[1]
    }

    /// Adds a client to the figures of the cron's current round.
    pub fn count_in_round(&mut self, token: usize) {
        if let Some(client) = self.slots.get(token).and_then(Option::as_deref) {
            self.rounds[0].add(client);
        }
    }

    /// Ends the cron's current round over all clients.
    pub fn end_round(&mut self) {
        self.rounds = [ClientTotals::default(), self.rounds[0]];
    }

    /// Returns the ID that the next client will get.
    pub fn next_id(&self) -> u64 {
        self.last_id + 1
    }
}

/// The deadlines of waiting commands, sorted by time.
#[derive(Debug, Default)]
pub struct Timeouts {
    deadlines: BTreeSet<(u64, ClientId)>,
}

impl Timeouts {
    /// Adds a deadline.
    pub fn add(&mut self, client: ClientId, deadline: Deadline) {
        if let Deadline::At(ms) = deadline {
            self.deadlines.insert((ms, client));
        }
    }

    /// Removes a deadline.
    pub fn remove(&mut self, client: ClientId, deadline: Deadline) {
        if let Deadline::At(ms) = deadline {
            self.deadlines.remove(&(ms, client));
        }
    }

    /// Number of deadlines (INFO: clients_in_timeout_table).
    pub fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// Whether there are no deadlines.
    pub fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Removes the first deadline if it has passed, and returns its client.
    pub fn pop_passed(&mut self, now_ms: u64) -> Option<ClientId> {
        let is_over = self.deadlines.first().is_some_and(|&(ms, _)| ms < now_ms);
        if is_over { self.deadlines.pop_first().map(|(_, client)| client) } else { None }
    }
}

/// The memory overhead of one watched key in bytes, excluding the key's name.
const WATCHED_KEY_BYTES: usize = 64;

impl Core {
    /// Watches a key for a client. The client's next EXEC fails if the key has changed by then.
    pub fn watch(&mut self, client: &mut Client, key: &Key<'_>) {
        // If EXEC fails anyway, there is no need to watch more keys.
        let watcher = watcher(client);
        if self.keyspace.is_watch_dirty(watcher) {
            return;
        }
        let before = self.keyspace.watched_keys(watcher);
        self.keyspace.watch(client.db, key, watcher);
        if self.keyspace.watched_keys(watcher) > before {
            client.watched_bytes += WATCHED_KEY_BYTES + key.bytes().len();
        }
    }

    /// Whether a watched key has changed or expired.
    pub fn watched_was_touched(&self, client: &Client) -> bool {
        self.keyspace.is_watch_broken(watcher(client))
    }

    /// Ends MONITOR for a client.
    pub fn stop_monitor(&mut self, client: &mut Client) {
        if client.is(ClientFlags::MONITOR) {
            client.flags -= ClientFlags::MONITOR;
            self.clients.monitors.retain(|id| *id != client.id);
        }
    }

    /// Ends all watches of a client.
    pub fn unwatch(&mut self, client: &mut Client) {
        client.watched_bytes = 0;
        self.keyspace.unwatch_all(watcher(client));
    }

    /// Removes everything that refers to a client whose connection has ended.
    pub fn forget_client(&mut self, client: &mut Client) {
        self.unwatch(client);
        if let Some(Blocked::Waits(kept)) = &client.blocked {
            self.keyspace.stop_waiting(WaiterId(client.id.0));
            self.clients.timeouts.remove(client.id, kept.deadline);
        }
        self.uncount_client(client);
        self.stop_monitor(client);
        self.forget_subscriptions(client);
        self.disable_tracking(client);
        self.replication.forget_client(client.id, self.now.ms());
    }
}

fn watcher(client: &Client) -> WatcherId {
    WatcherId(client.id.0)
}

impl Core {
    /// If a client has unsent output, lists it for the write at the end of the turn.
    #[inline]
    pub fn list_for_writing(&mut self, token: usize) {
        if let Some(client) = self.clients.get_mut(token)
            && !client.is(ClientFlags::PENDING_WRITE)
            && client.reply.output.pending() > 0
        {
            client.flags |= ClientFlags::PENDING_WRITE;
            self.clients.pending_writes.push(token);
        }
    }

    /// Appends encoded bytes to another client's output.
    pub fn send_to(&mut self, id: ClientId, encoded: &[u8]) {
        let Some(token) = self.clients.token_of(id) else { return };
        if let Some(client) = self.clients.get_mut(token) {
            client.reply.raw(encoded);
            client.reply.output.seal_if_full();
        }
        self.list_for_writing(token);
        self.check_output_limits(token);
    }

    /// Call this after requests of a client have run. Lists the client for writing if it has
    /// output, and closes it if too much output waits.
    #[inline]
    pub fn after_serving(&mut self, token: usize) {
        let Some(client) = self.clients.get_mut(token) else { return };
        let waiting = client.reply.output.pending();
        if waiting > 0
            || client.is(ClientFlags::CLOSE_AFTER_REPLY)
            || client.reply.overflow.is_some()
        {
            client.output_peak = client.output_peak.max(waiting.min(REPLY_CHUNK_BYTES));
            if !client.is(ClientFlags::PENDING_WRITE) {
                client.flags |= ClientFlags::PENDING_WRITE;
                self.clients.pending_writes.push(token);
            }
            self.check_output_limits(token);
        }
    }

    /// Applies client-output-buffer-limit to replies that are being written.
    pub(crate) fn settle_reply_limits(&self) {
        let hard = |class| self.config.client_output_buffer_limit[class].hard_bytes as usize;
        let limits = &self.clients.reply_limits;
        limits.set_output_max(hard(OutputClass::Normal), hard(OutputClass::Pubsub));
    }

    /// Returns the maximum output of a client in bytes. `None` means no limit. A handler may stop
    /// writing a reply that reaches the limit, because the client is then closed.
    pub fn output_bytes_max(&self, client: &Client) -> Option<u64> {
        let hard_bytes = self.config.client_output_buffer_limit[client.output_class()].hard_bytes;
        // A limit below the size of the reply buffer has no effect.
        (hard_bytes > 0).then(|| hard_bytes.max(REPLY_CHUNK_BYTES as u64))
    }

    /// Closes a client if its output is over the limit of its class (Redis:
    /// closeClientOnOutputBufferLimitReached).
    #[inline]
    pub fn check_output_limits(&mut self, token: usize) {
        let Some(client) = self.clients.get(token) else { return };
        let is_ordinary = client.is(ClientFlags::AUTHENTICATED) && !client.is(ClientFlags::REPLICA);
        let has_little = client.reply.output.sealed_bytes() == 0 && client.reply.overflow.is_none();
        if !(is_ordinary && has_little && client.soft_limit_since_s.is_none()) {
            self.close_if_over_limits(token);
        }
    }

    fn close_if_over_limits(&mut self, token: usize) {
        let Some(mut client) = self.clients.take(token) else { return };
        if self.mark_if_over_limits(&mut client) {
            self.tasks.push(Task::Close(client.id));
        }
        self.clients.put_back(client);
    }

    /// If the output of a client exceeds its limit, marks the client as about to be closed. Returns
    /// whether the client was marked.
    pub(crate) fn mark_if_over_limits(&mut self, client: &mut Client) -> bool {
        if client.is(ClientFlags::CLOSE_ASAP) {
            return false;
        }
        let is_over = if client.is(ClientFlags::REPLICA) {
            self.is_replica_over_limit(client)
        } else {
            is_over_limit(client, &self.config.client_output_buffer_limit, self.now.seconds())
                || is_over_limit_before_login(client)
        };
        if !is_over && client.reply.overflow.is_none() {
            return false;
        }
        self.mark_over_limits(client);
        true
    }

    #[cold]
    fn mark_over_limits(&mut self, client: &mut Client) {
        client.flags |= ClientFlags::CLOSE_ASAP;
        if client.reply.overflow == Some(Overflow::Memory) {
            self.note_eviction(client);
            // The memory is freed at once, because the next request of this turn may need it.
            client.reply.output.clear();
            let _unmapped = alloc::take_freed();
            return;
        }
        log::warn!(
            "Client {} scheduled to be closed ASAP for overcoming of output buffer limits.",
            self.describe_client(client)
        );
        self.stats.output_limit_disconnections += 1;
    }
}

/// Whether a client that has not logged in leaves too many replies unread.
fn is_over_limit_before_login(client: &Client) -> bool {
    !client.is(ClientFlags::AUTHENTICATED)
        && client.reply.output.pending() > UNAUTHENTICATED_OUTPUT_BYTES_MAX
}

impl Core {
    /// Whether too much of the log waits to be sent to a replica. The unsent bytes count as the
    /// replica's output.
    fn is_replica_over_limit(&self, client: &mut Client) -> bool {
        let (limits, now) = (self.memory.limits, self.now);
        let memory_max = (limits.critical_bytes > 0).then_some(limits.evict_bytes as u64 / 2);
        let budget = self.replication.output_budget(
            client.id,
            &self.log,
            &self.config,
            memory_max,
            now.ms(),
        );
        budget.is_some_and(|it| {
            exceeds(client, it.limit, it.unsent_bytes, now.seconds()) || it.is_too_far_behind
        })
    }
}

/// Whether the output of a client exceeds the hard limit, or the soft limit for too long.
pub(crate) fn is_over_limit(client: &mut Client, limits: &OutputLimits, now_s: u64) -> bool {
    // As in Redis, the reply buffer itself does not count.
    let waiting = client.reply.output.sealed_bytes() as u64;
    exceeds(client, limits[client.output_class()], waiting, now_s)
}

fn exceeds(client: &mut Client, limit: OutputLimit, waiting: u64, now_s: u64) -> bool {
    if limit.hard_bytes > 0 && waiting >= limit.hard_bytes {
        return true;
    }
    if limit.soft_bytes == 0 || waiting < limit.soft_bytes {
        client.soft_limit_since_s = None;
        return false;
    }
    let since_s = *client.soft_limit_since_s.get_or_insert(now_s);
    now_s.saturating_sub(since_s) as i64 > limit.soft_seconds
}

impl Core {
    /// Returns the limit of maxmemory-clients in bytes. 0 means no limit. A negative setting is a
    /// percentage of maxmemory.
    fn clients_bytes_max(&self) -> usize {
        /// Below this limit, no client could connect to raise it (Redis: getClientEvictionLimit).
        const BYTES_MIN: usize = 128 * 1024;
        let bytes = match self.config.maxmemory_clients {
            percent @ ..0 => {
                let bytes = u128::from(self.memory.limits.maxmemory_bytes)
                    * u128::from(percent.unsigned_abs());
                (bytes / 100) as usize
            }
            bytes => bytes as usize,
        };
        if bytes == 0 { 0 } else { bytes.max(BYTES_MIN) }
    }

    /// Updates the memory of a client that has changed. Does nothing without a limit.
    #[inline]
    pub fn recount_client(&mut self, token: usize) {
        if self.config.maxmemory_clients != 0 {
            self.recount_limited_client(token);
        }
    }

    #[cold]
    fn recount_limited_client(&mut self, token: usize) {
        if let Some(client) = self.clients.get_mut(token) {
            let bytes = client.limited_bytes();
            let before = std::mem::replace(&mut client.counted_bytes, bytes);
            self.clients.bytes = self.clients.bytes + bytes - before;
        }
    }

    /// Counts the memory of all clients again, because maxmemory-clients has changed.
    pub fn recount_clients(&mut self) {
        let mut total = 0;
        self.clients.for_each_mut(|client| {
            client.counted_bytes = client.limited_bytes();
            total += client.counted_bytes;
        });
        self.clients.bytes = total;
    }

    /// Subtracts the memory of a client from the sum.
    pub fn uncount_client(&mut self, client: &Client) {
        self.clients.bytes = self.clients.bytes.saturating_sub(client.counted_bytes);
    }

    /// Counts the memory of a client after its command. If the sum is over the limit, closes the
    /// largest clients. If the client itself has too much output, it is closed first. Does nothing
    /// without a limit.
    #[inline]
    pub fn limit_clients(&mut self, running: &mut Client) {
        if self.config.maxmemory_clients != 0 {
            self.mark_if_over_limits(running);
            let bytes = running.limited_bytes();
            self.clients.bytes += bytes;
            self.clients.bytes -= std::mem::replace(&mut running.counted_bytes, bytes);
            self.evict_clients(Some(running));
        }
    }

    /// Closes the largest clients until the memory of the remaining clients is within the limit.
    pub fn evict_clients(&mut self, running: Option<&mut Client>) {
        let limit = self.clients_bytes_max();
        if limit > 0 && self.clients.bytes > limit {
            let excess = self.clients.bytes - limit;
            self.close_largest_clients(excess, (Client::limited_bytes, 1), running);
        }
    }

    /// Closes the largest clients, until they free `excess` bytes together. `size` measures a
    /// client. Clients with less than `least` bytes stay. Returns the size of the closed clients.
    pub(crate) fn close_largest_clients(
        &mut self,
        excess: usize,
        (size, least): (fn(&Client) -> usize, usize),
        running: Option<&mut Client>,
    ) -> usize {
        if excess == 0 {
            return 0;
        }
        let mut by_size: Vec<_> = self
            .clients
            .in_order(running.as_deref())
            .map(|client| (size(client), client.token))
            .filter(|(bytes, _)| *bytes >= least)
            .collect();
        by_size.sort_unstable();
        self.close_from_end(by_size, excess, running)
    }

    /// Like [`Core::close_largest_clients`], but closes the newest clients first. In a flood, all
    /// clients have similar sizes, and the old ones are most likely not a part of it.
    pub(crate) fn close_newest_clients(
        &mut self,
        excess: usize,
        size: fn(&Client) -> usize,
        running: Option<&mut Client>,
    ) -> usize {
        let by_age = self.clients.in_order(running.as_deref()).map(|it| (size(it), it.token));
        let by_age = by_age.filter(|&(bytes, _)| bytes > 0).collect();
        self.close_from_end(by_age, excess, running)
    }

    /// Closes clients from the end of a list of sizes and tokens, until they free `excess` bytes.
    fn close_from_end(
        &mut self,
        mut candidates: Vec<(usize, usize)>,
        excess: usize,
        mut running: Option<&mut Client>,
    ) -> usize {
        let mut freed = 0;
        while freed < excess
            && let Some((bytes, token)) = candidates.pop()
        {
            freed += bytes;
            match &mut running {
                Some(running) if running.token == token => {
                    self.note_eviction(running);
                    running.flags |= ClientFlags::CLOSE_ASAP;
                }
                _ => self.evict_client(token),
            }
        }
        freed
    }

    fn evict_client(&mut self, token: usize) {
        let Some(mut client) = self.clients.take(token) else { return };
        self.note_eviction(&client);
        client.flags |= ClientFlags::CLOSE_ASAP;
        self.tasks.push(Task::Close(client.id));
        self.clients.put_back(client);
    }

    fn note_eviction(&mut self, client: &Client) {
        log::info!("Evicting client: {}", self.describe_client(client));
        self.stats.evicted_clients += 1;
    }
}

impl Client {
    /// Returns the memory that counts for maxmemory-clients, in bytes. Returns 0 if the client may
    /// not be evicted, or is about to be closed.
    fn limited_bytes(&self) -> usize {
        let exempt = ClientFlags::NO_EVICT | ClientFlags::PRIMARY | ClientFlags::CLOSE_ASAP;
        if self.is(exempt) { 0 } else { self.memory() }
    }

    /// Like `limited_bytes`, but with the kernel's memory for the socket.
    pub(crate) fn held_bytes(&self) -> usize {
        if self.limited_bytes() == 0 { 0 } else { self.memory() + self.socket_bytes }
    }

    /// The `held_bytes` of a client that does not read its replies. 0 for other clients.
    pub(crate) fn stalled_bytes(&self) -> usize {
        if self.is_throttled && self.reply.output.pending() > 0 { self.held_bytes() } else { 0 }
    }

    /// The part of `held_bytes` that is unsent output or unprocessed input.
    pub(crate) fn backlog_bytes(&self) -> usize {
        let waiting = self.reply.output.pending() + self.query.used + self.query.args;
        if self.limited_bytes() == 0 { 0 } else { waiting + self.socket_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_taken_in_the_order_of_their_deadlines() {
        let mut timeouts = Timeouts::default();
        let (a, b, c) = (ClientId(1), ClientId(2), ClientId(3));
        timeouts.add(a, Deadline::At(20));
        timeouts.add(b, Deadline::At(10));
        timeouts.add(c, Deadline::Never);
        assert_eq!(timeouts.len(), 2);
        assert_eq!(timeouts.pop_passed(10), None);
        assert_eq!(timeouts.pop_passed(30), Some(b));
        assert_eq!(timeouts.pop_passed(30), Some(a));
        assert_eq!(timeouts.pop_passed(u64::MAX), None);
        timeouts.add(a, Deadline::At(5));
        timeouts.remove(a, Deadline::At(5));
        timeouts.remove(c, Deadline::Never);
        assert!(timeouts.is_empty());
        assert_eq!(timeouts.pop_passed(u64::MAX), None);
    }
}
