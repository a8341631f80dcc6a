//! The limits of clients: `client-output-buffer-limit`, `maxmemory-clients`, `timeout`, and the
//! size of the reply buffer. `memory/` also evicts clients here, when the whole process is full.
//!
//! A client's output consists of the *reply buffer*, which is being filled, and of the full
//! (*sealed*) chunks before it. These correspond to Redis's static buffer and reply list. A client
//! that is *taken out* has been removed from [`Clients`] temporarily, as the running client is.

use base::alloc;
use base::limits::{
    CLIENT_IDLE_MS, REPLY_CHUNK_BYTES, REPLY_MIN_BYTES, UNAUTHENTICATED_OUTPUT_BYTES_MAX,
};
use base::resp::Overflow;
use config::{Config, OutputClass, OutputLimit};

use super::client::{Blocked, ClientFlags, ClientKind};
use super::link::BatchVerdict;
use super::{Client, Clients, ClientsEnv, CloseReason};

/// Below this `maxmemory-clients`, no client could connect to raise the limit (Redis:
/// getClientEvictionLimit).
const CLIENTS_BYTES_MIN: usize = 128 * 1024;

/// Measures a client, in bytes. 0 protects the client from eviction.
pub type ClientSizeFn = fn(&Client) -> usize;

/// Which clients are evicted first.
#[derive(Clone, Copy)]
pub enum Victims {
    Largest(ClientSizeFn),
    /// For floods, in which all clients have similar sizes and the old ones are probably not
    /// involved.
    Newest(ClientSizeFn),
}

/// The result of [`Client::fit_reply_buffer`].
pub enum BufferFit {
    Kept,
    Shrunk,
    Grown,
}

impl Client {
    /// A cheap check that rules out most clients before the output limits are evaluated.
    #[inline]
    pub fn may_exceed_output_limits(&self) -> bool {
        let is_ordinary = self.is(ClientFlags::AUTHENTICATED) && !self.is_replica();
        let has_little = self.reply.output.sealed_bytes() == 0 && self.reply.overflow.is_none();
        !(is_ordinary && has_little && self.soft_limit_since_s.is_none())
    }

    /// Whether `unsent` bytes exceed the hard limit, or have exceeded the soft limit for too long.
    pub fn exceeds(&mut self, limit: OutputLimit, unsent: u64, now_s: u64) -> bool {
        if limit.hard_bytes > 0 && unsent >= limit.hard_bytes {
            return true;
        }
        if limit.soft_bytes == 0 || unsent < limit.soft_bytes {
            self.soft_limit_since_s = None;
            return false;
        }
        let since_s = *self.soft_limit_since_s.get_or_insert(now_s);
        now_s.saturating_sub(since_s) as i64 > limit.soft_seconds
    }

    /// Whether the output exceeds the limit of the client's class. As in Redis, the reply buffer
    /// does not count.
    pub(super) fn exceeds_class_limit(&mut self, env: &ClientsEnv<'_>) -> bool {
        let class = match self.link() {
            // A feed serves all subscribers of a node, so one subscriber's limit would be too low.
            Some(link) if matches!(link.verdict, BatchVerdict::Feed) => OutputClass::Replica,
            // Any other link carries the replies of many clients, and the proxy node enforces the
            // limit on each of them.
            Some(_) => return false,
            None => self.output_class(),
        };
        let limit = env.config.client_output_buffer_limit[class];
        let unsent = self.reply.output.sealed_bytes() + self.pushes.len();
        self.exceeds(limit, unsent as u64, env.now.seconds())
    }

    /// Returns the limit of the output in bytes. A handler may stop writing a reply that reaches
    /// the limit, because the client is then closed.
    pub fn output_bytes_max(&self, config: &Config) -> Option<u64> {
        let hard_bytes = config.client_output_buffer_limit[self.output_class()].hard_bytes;
        // A limit below the size of the reply buffer has no effect.
        if hard_bytes > 0 { Some(hard_bytes.max(REPLY_CHUNK_BYTES as u64)) } else { None }
    }

    /// The class of output buffer limits (Redis: getClientType).
    pub fn output_class(&self) -> OutputClass {
        if self.is_replica() {
            OutputClass::Replica
        } else if self.is(ClientFlags::PUBSUB) || self.reply.is_subscriber {
            OutputClass::Pubsub
        } else {
            OutputClass::Normal
        }
    }

    /// The memory that counts for `maxmemory-clients`, in bytes. 0 if the client may not be
    /// evicted, or is about to be closed.
    pub fn evictable_bytes(&self) -> usize {
        let is_node =
            matches!(self.kind, ClientKind::Primary | ClientKind::Importer | ClientKind::Exporter);
        let exempt = ClientFlags::NO_EVICT | ClientFlags::FOLLOWER | ClientFlags::CLOSE_ASAP;
        if is_node || self.is(exempt) { 0 } else { self.memory() }
    }

    /// Whether the client has been idle for longer than the directive `timeout` allows.
    pub fn is_timed_out(&self, config: &Config, now_ms: u64) -> bool {
        let timeout_ms = config.timeout as u64 * 1000;
        let is_exempt = self.is(ClientFlags::MONITOR | ClientFlags::PUBSUB)
            || matches!(
                self.kind,
                ClientKind::Replica | ClientKind::Importer | ClientKind::Link(_)
            )
            || !matches!(self.blocked, None | Some(Blocked::Draining));
        timeout_ms > 0 && !is_exempt && now_ms.saturating_sub(self.active_ms) > timeout_ms
    }

    /// Whether the client has been silent for so long that its buffers should be freed.
    pub fn is_idle(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.active_ms) > CLIENT_IDLE_MS
    }

    /// Halves the reply buffer if less than half was used, and doubles it if it was full (Redis:
    /// clientsCronResizeOutputBuffer). An idle client also loses the smallest buffer.
    pub fn fit_reply_buffer(&mut self, now_ms: u64, peak_reset_ms: Option<u64>) -> BufferFit {
        let (used, capacity) = self.reply.output.tail_size();
        if capacity <= REPLY_MIN_BYTES && self.is_idle(now_ms) && self.reply.output.pending() == 0 {
            self.reply.output.clear();
            self.output_peak = 0;
            return BufferFit::Kept;
        }

        self.reply.output.fit_queue();
        let smaller = (capacity / 2).max(REPLY_MIN_BYTES);
        let larger = (capacity * 2).min(REPLY_CHUNK_BYTES);
        let fit = if used == 0 && self.output_peak < smaller && smaller < capacity {
            self.reply.output.resize_tail(smaller);
            BufferFit::Shrunk
        } else if used == 0 && self.output_peak >= capacity && capacity < larger {
            self.reply.output.resize_tail(larger);
            BufferFit::Grown
        } else {
            BufferFit::Kept
        };

        if peak_reset_ms.is_some_and(|ms| now_ms.saturating_sub(self.output_peak_ms) > ms) {
            self.output_peak = used;
            self.output_peak_ms = now_ms;
        }
        fit
    }

    /// Updates the client's share of the sum `total`.
    fn recount(&mut self, total: &mut usize) {
        let bytes = self.evictable_bytes();
        *total = *total + bytes - std::mem::replace(&mut self.counted_bytes, bytes);
    }
}

/// Limits of output.
impl Clients {
    /// Applies `client-output-buffer-limit` to replies that are being written.
    pub fn configure(&self, config: &Config) {
        let hard = |class| config.client_output_buffer_limit[class].hard_bytes as usize;
        self.reply_limits.set_output_max(hard(OutputClass::Normal), hard(OutputClass::Pubsub));
    }

    /// Closes a client whose output is over its limit (Redis:
    /// `closeClientOnOutputBufferLimitReached`).
    ///
    /// A replica's output is in the log, so the replication code checks replicas itself and calls
    /// [`Clients::close_over_output_limit`]. A slot migration applies the replica limit to its own
    /// link.
    pub fn check_output_limits(&mut self, env: &ClientsEnv<'_>, token: usize) {
        if let Some(mut client) = self.take(token) {
            self.check_output(env, &mut client);
            self.put_back(client);
        }
    }

    /// Like [`Clients::check_output_limits`], for a client that is taken out.
    fn check_output(&mut self, env: &ClientsEnv<'_>, client: &mut Client) {
        let is_over_before_auth = !client.is(ClientFlags::AUTHENTICATED)
            && client.reply.output.pending() > UNAUTHENTICATED_OUTPUT_BYTES_MAX;
        if client.reply.overflow.is_some()
            || (!matches!(client.kind, ClientKind::Replica | ClientKind::Exporter)
                && (client.exceeds_class_limit(env) || is_over_before_auth))
        {
            self.close_over_output_limit(env, client);
        }
    }

    /// Schedules `client`, which must be taken out of the table, to be closed.
    #[cold]
    pub fn close_over_output_limit(&mut self, env: &ClientsEnv<'_>, client: &mut Client) {
        if client.is(ClientFlags::CLOSE_ASAP) {
            return;
        }
        client.flags |= ClientFlags::CLOSE_ASAP;
        if client.reply.overflow == Some(Overflow::Memory) {
            self.evict_client(env, client);
            // Free the memory now, because the next request in this iteration may need it.
            client.reply.output.clear();
            let _unmapped = alloc::take_freed();
        } else {
            log::warn!(
                "Client {} scheduled to be closed ASAP for overcoming of output buffer limits.",
                self.describe_for_log(env, client)
            );
            self.closed.push((client.id, CloseReason::OutputLimit));
        }
    }
}

/// Limits of memory.
impl Clients {
    /// Counts the memory of a client that has changed. Does nothing without `maxmemory-clients`.
    #[inline]
    pub fn recount(&mut self, config: &Config, token: usize) {
        if config.maxmemory_clients != 0 {
            self.recount_now(token);
        }
    }

    #[cold]
    fn recount_now(&mut self, token: usize) {
        if let Some(Some(client)) = self.slots.get_mut(token) {
            client.recount(&mut self.counted_bytes);
        }
    }

    /// Counts the memory of all clients, because `maxmemory-clients` has changed.
    pub fn recount_all(&mut self) {
        for client in self.slots.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            client.recount(&mut self.counted_bytes);
        }
    }

    /// Evicts the largest clients until the others are within `maxmemory-clients`. If the running
    /// client has too much output, it is closed first.
    pub fn enforce_maxmemory_clients(
        &mut self,
        env: &ClientsEnv<'_>,
        maxmemory_bytes: u64,
        mut running: Option<&mut Client>,
    ) {
        if let Some(client) = &mut running {
            self.check_output(env, client);
            client.recount(&mut self.counted_bytes);
        }

        let limit = match env.config.maxmemory_clients {
            // A negative value is a percentage of `maxmemory`.
            percent @ ..0 => {
                (u128::from(maxmemory_bytes) * u128::from(percent.unsigned_abs()) / 100) as usize
            }
            bytes => bytes as usize,
        };
        if limit > 0 {
            let excess = self.counted_bytes.saturating_sub(limit.max(CLIENTS_BYTES_MIN));
            self.evict(env, excess, Victims::Largest(Client::evictable_bytes), running);
        }
    }

    /// Evicts clients until they free `excess` bytes together. Returns their size.
    pub fn evict(
        &mut self,
        env: &ClientsEnv<'_>,
        excess: usize,
        victims: Victims,
        mut running: Option<&mut Client>,
    ) -> usize {
        if excess == 0 {
            return 0;
        }

        let (Victims::Largest(size) | Victims::Newest(size)) = victims;
        let sizes = self.in_order(running.as_deref()).map(|client| (size(client), client.token));
        let mut candidates: Vec<_> = sizes.filter(|&(bytes, _)| bytes > 0).collect();
        if let Victims::Largest(_) = victims {
            candidates.sort_unstable();
        }

        // Victims are popped from the end, which has the largest or, if unsorted, the newest
        // client.
        let mut freed = 0;
        while freed < excess
            && let Some((bytes, token)) = candidates.pop()
        {
            freed += bytes;
            if let Some(mut client) = self.take(token) {
                self.evict_client(env, &mut client);
                self.put_back(client);
            } else {
                let client = running.as_deref_mut().expect("only the running client is taken out");
                self.evict_client(env, client);
            }
        }
        freed
    }

    /// Evicts `client`, which must be taken out of the table.
    pub fn evict_client(&mut self, env: &ClientsEnv<'_>, client: &mut Client) {
        log::info!("Evicting client: {}", self.describe_for_log(env, client));
        client.flags |= ClientFlags::CLOSE_ASAP;
        self.closed.push((client.id, CloseReason::Evicted));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_client_has_a_reply_buffer_only_for_unsent_bytes() {
        let mut client = Client::default();
        client.reply.output.append(b"+OK");
        client.fit_reply_buffer(CLIENT_IDLE_MS + 1, None);
        assert_eq!(client.reply.output.pending(), 3);
        client.reply.output.advance(3);
        for (now_ms, bytes) in [(CLIENT_IDLE_MS, REPLY_MIN_BYTES), (CLIENT_IDLE_MS + 1, 0)] {
            client.fit_reply_buffer(now_ms, None);
            assert_eq!(client.reply.output.heap_bytes(), bytes);
        }
    }
}
