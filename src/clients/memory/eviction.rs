//! Frees memory by evicting keys and clients.
//!
//! Keys are evicted under any `maxmemory`. This file evicts clients only if `maxmemory` is a
//! percentage, because their unread replies can keep growing even while keys are evicted and writes
//! are refused.
//!
//! A client's *backlog* is its unsent output and unprocessed input, and has nothing to do with the
//! replication backlog. A client is *stalled* if it does not read its replies. `running` is the
//! client whose command is being executed, if any.

use base::alloc;
use base::io::clock;
use config::{Config, MaxmemoryPolicy};
use storage::keyspace::Keyspace;
use storage::keyspace::eviction::{EvictionConfig, EvictionOutcome};
use storage::keyspace::journal::IndexBatch;
use storage::keyspace::policy::{EvictionOrder, EvictionPolicies, EvictionPolicy, EvictionScope};

use super::{Memory, MemoryPressure};
use crate::limits::{ClientSizeFn, Victims};
use crate::{Client, Clients, ClientsEnv};

/// A client with at least this many bytes may always be evicted.
const LARGE_CLIENT_BYTES: usize = 64 << 10;
/// Smaller clients are evicted only while the backlog of all clients exceeds `maxmemory /
/// BACKLOG_DIVISOR` bytes.
const BACKLOG_DIVISOR: u64 = 32;
/// More stalled clients than this are a flood, rather than a few slow readers of large values.
const STALLED_CLIENTS_MAX: usize = 64;

impl Memory {
    /// Whether eviction must continue in the next turn.
    #[inline]
    pub fn is_evicting(&self) -> bool {
        self.is_evicting
    }

    /// Call this if keys may not be evicted now.
    #[inline]
    pub fn cancel_eviction(&mut self) {
        self.is_evicting = false;
    }

    /// Evicts keys for a limited time, until `used_memory` minus `uncounted_bytes` is within the
    /// limit.
    #[inline]
    pub fn evict_keys(
        &mut self,
        config: &Config,
        keyspace: &mut Keyspace,
        uncounted_bytes: usize,
        keeps_all_keys: bool,
        index: IndexBatch<'_>,
    ) -> EvictionOutcome {
        let settings = EvictionConfig {
            maxmemory: self.limits.evict_bytes,
            keeps_all_keys,
            samples: config.maxmemory_samples as usize,
            tenacity: config.maxmemory_eviction_tenacity,
        };

        let used = counted_bytes(keyspace, uncounted_bytes);
        let mut outcome = keyspace.eviction().run(&settings, used, clock::monotonic_us);
        if outcome == EvictionOutcome::StillRunning && keyspace.effects.journal.has_indexes() {
            outcome = evict_indexed_keys(&settings, keyspace, uncounted_bytes, index);
        }

        self.is_evicting = outcome == EvictionOutcome::StillRunning;
        if self.limits.pressure == MemoryPressure::Full { EvictionOutcome::Failed } else { outcome }
    }

    /// While keys are being evicted, limits all clients together to half of the memory, so that
    /// unread replies cannot push out every key. Returns the memory of the evicted clients.
    ///
    /// This visits all clients, so it is too expensive to call for every command.
    pub fn limit_clients_share(
        &self,
        clients: &mut Clients,
        env: &ClientsEnv<'_>,
        mut running: Option<&mut Client>,
    ) -> usize {
        if !self.limits.is_share() || alloc::used_memory() <= self.limits.evict_bytes {
            return 0;
        }

        let stalled =
            clients.in_order(running.as_deref()).filter(|client| stalled_bytes(client) > 0);
        let mut freed = 0;
        if stalled.count() > STALLED_CLIENTS_MAX {
            let excess = self.excess_backlog(clients, stalled_bytes, running.as_deref());
            freed =
                clients.evict(env, excess, Victims::Newest(stalled_bytes), running.as_deref_mut());
        }

        let total: usize = clients.in_order(running.as_deref()).map(total_bytes).sum();
        let excess = total.saturating_sub(self.limits.evict_bytes / 2);
        freed + clients.evict(env, excess, Victims::Largest(large_bytes), running)
    }

    /// Returns how much memory must be freed from clients to keep the process from being
    /// OOM-killed.
    #[inline]
    pub fn critical_excess(&self) -> usize {
        match self.limits.critical_bytes {
            0 => 0,
            critical => alloc::used_memory().saturating_sub(critical),
        }
    }

    /// Evicts large clients, and then small clients with a backlog, to free `excess` bytes. Returns
    /// whether the large clients were not enough. The other clients must then free their empty
    /// buffers, because many small clients can fill a container, too.
    pub fn shed_clients(
        &self,
        clients: &mut Clients,
        env: &ClientsEnv<'_>,
        excess: usize,
        mut running: Option<&mut Client>,
    ) -> bool {
        let freed =
            clients.evict(env, excess, Victims::Largest(large_bytes), running.as_deref_mut());
        let Some(excess) = excess.checked_sub(freed) else { return false };

        let excess = excess.min(self.excess_backlog(clients, backlog_bytes, running.as_deref()));
        clients.evict(env, excess, Victims::Newest(backlog_bytes), running);
        true
    }

    /// By how many bytes the sum of `size` over all clients exceeds `maxmemory / BACKLOG_DIVISOR`.
    fn excess_backlog(
        &self,
        clients: &Clients,
        size: ClientSizeFn,
        running: Option<&Client>,
    ) -> usize {
        let backlog: usize = clients.in_order(running).map(size).sum();
        backlog.saturating_sub((self.limits.maxmemory_bytes / BACKLOG_DIVISOR) as usize)
    }
}

/// Continues an eviction batch by batch, and updates the indexes in between.
#[cold]
fn evict_indexed_keys(
    settings: &EvictionConfig,
    keyspace: &mut Keyspace,
    uncounted_bytes: usize,
    index: IndexBatch<'_>,
) -> EvictionOutcome {
    let slice = settings.time_slice(clock::monotonic_us);
    loop {
        index(keyspace);
        if slice.is_over() {
            return EvictionOutcome::StillRunning;
        }

        let evicted_before = keyspace.stats().evicted_keys;
        let used = counted_bytes(keyspace, uncounted_bytes);
        let outcome = keyspace.eviction().run(settings, used, clock::monotonic_us);
        let has_evicted = keyspace.stats().evicted_keys != evicted_before;
        if outcome != EvictionOutcome::StillRunning || !has_evicted {
            return outcome;
        }
    }
}

/// The memory that counts toward `maxmemory`. Simulated nodes count only their keys, because they
/// share one thread and the allocator cannot tell them apart.
#[inline]
#[cfg_attr(not(testing), allow(unused_variables))]
pub fn counted_bytes(keyspace: &Keyspace, uncounted_bytes: usize) -> usize {
    #[cfg(testing)]
    if base::io::simulated::is_active() {
        // A handler may ask how much room there is.
        let _scope = storage::keyspace::audit::AuditScope::unlimited();
        let records = (0..keyspace.databases()).flat_map(|db| keyspace.db(db).iter());
        return records.map(|record| record.total_bytes()).sum();
    }
    alloc::used_memory().saturating_sub(uncounted_bytes)
}

/// The memory of a client in the node and in the kernel. 0 if the client may not be evicted.
fn total_bytes(client: &Client) -> usize {
    match client.evictable_bytes() {
        0 => 0,
        bytes => bytes + client.socket_bytes,
    }
}

/// The `total_bytes` of a large client, or 0 for a small one.
fn large_bytes(client: &Client) -> usize {
    let bytes = total_bytes(client);
    if bytes >= LARGE_CLIENT_BYTES { bytes } else { 0 }
}

/// The `total_bytes` of a client that does not read its replies.
fn stalled_bytes(client: &Client) -> usize {
    if client.is_throttled && client.reply.output.pending() > 0 { total_bytes(client) } else { 0 }
}

/// The part of `total_bytes` that is unsent output or unprocessed input.
fn backlog_bytes(client: &Client) -> usize {
    let waiting = client.reply.output.pending() + client.query.used + client.query.args;
    if client.evictable_bytes() == 0 { 0 } else { waiting + client.socket_bytes }
}

/// Translates `maxmemory-policy` and `maxmemory-db-policy` for the keyspace.
pub fn eviction_policies(config: &Config) -> EvictionPolicies {
    let overrides = config.maxmemory_db_policy.iter().map(|(&db, &policy)| (db, translate(policy)));
    EvictionPolicies::new(translate(config.maxmemory_policy), overrides)
}

fn translate(configured: MaxmemoryPolicy) -> EvictionPolicy {
    use EvictionScope::{AllKeys, Volatile};
    let (scope, order) = match configured {
        MaxmemoryPolicy::Noeviction => return EvictionPolicy::NoEviction,
        MaxmemoryPolicy::AllkeysLru => (AllKeys, EvictionOrder::Lru),
        MaxmemoryPolicy::AllkeysLrm => (AllKeys, EvictionOrder::Lrm),
        MaxmemoryPolicy::AllkeysLfu => (AllKeys, EvictionOrder::Lfu),
        MaxmemoryPolicy::AllkeysRandom => (AllKeys, EvictionOrder::Random),
        MaxmemoryPolicy::VolatileLru => (Volatile, EvictionOrder::Lru),
        MaxmemoryPolicy::VolatileLrm => (Volatile, EvictionOrder::Lrm),
        MaxmemoryPolicy::VolatileLfu => (Volatile, EvictionOrder::Lfu),
        MaxmemoryPolicy::VolatileRandom => (Volatile, EvictionOrder::Random),
        MaxmemoryPolicy::VolatileTtl => (Volatile, EvictionOrder::Ttl),
    };
    EvictionPolicy::Evict(scope, order)
}
