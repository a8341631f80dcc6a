//! Frees memory by force. Keys are evicted for any `maxmemory`. Clients are evicted here only for a
//! percentage, because their unread replies can grow despite evicted keys and refused writes.

use base::alloc;
use base::io::clock;
use storage::keyspace::Keyspace;
use storage::keyspace::eviction::{Evicted, EvictionConfig, EvictionPolicy, EvictionScope};

use super::{Memory, Pressure};
use crate::clients::limits::{Size, Victims};
use crate::clients::{Client, Clients, Env};
use crate::config::{Config, MaxmemoryPolicy};

/// A client with at least this many bytes may always be evicted.
const LARGE_CLIENT_BYTES: usize = 64 << 10;
/// Smaller clients are evicted only while the backlog of all clients exceeds
/// `maxmemory / BACKLOG_PART` bytes.
const BACKLOG_PART: u64 = 32;
/// So many clients that do not read are a flood, and not some slow readers of large values.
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

    /// Evicts keys for a limited time, until `used_memory` is within the limit. No key is evicted
    /// because of `uncounted_bytes`.
    #[inline]
    pub fn evict_keys(
        &mut self,
        config: &Config,
        keyspace: &mut Keyspace,
        uncounted_bytes: usize,
    ) -> Evicted {
        let settings = EvictionConfig {
            maxmemory: self.limits.evict_bytes,
            // The source of an import expects all keys that it has written.
            policy: match config.import_mode && config.replicaof.is_none() {
                true => EvictionPolicy::NoEviction,
                false => eviction_policy(config.maxmemory_policy),
            },
            samples: config.maxmemory_samples as usize,
            tenacity: config.maxmemory_eviction_tenacity,
        };
        let used = counted_bytes(keyspace, uncounted_bytes);
        let outcome = keyspace.eviction().run(&settings, used, clock::monotonic_us);
        self.is_evicting = outcome == Evicted::StillRunning;
        if self.limits.pressure == Pressure::Full { Evicted::Failed } else { outcome }
    }

    /// While keys are being evicted, limits all clients to half of the memory. Otherwise unread
    /// replies could evict all keys. This function visits all clients, so it does not run for each
    /// command. Returns the memory of the evicted clients.
    pub fn limit_clients_share(
        &self,
        clients: &mut Clients,
        env: &Env<'_>,
        mut running: Option<&mut Client>,
    ) -> usize {
        if !self.limits.is_share() || alloc::used_memory() <= self.limits.evict_bytes {
            return 0;
        }
        let stalled = clients.in_order(running.as_deref()).filter(|it| stalled_bytes(it) > 0);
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

    /// Returns how much memory clients must free before the kernel ends the process.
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
        env: &Env<'_>,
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

    fn excess_backlog(&self, clients: &Clients, size: Size, running: Option<&Client>) -> usize {
        let backlog: usize = clients.in_order(running).map(size).sum();
        backlog.saturating_sub((self.limits.maxmemory_bytes / BACKLOG_PART) as usize)
    }
}

/// The memory that `maxmemory` limits. All simulated nodes share one thread, so the allocator
/// cannot tell them apart. Such a node counts only its keys.
#[inline]
#[cfg_attr(not(any(test, feature = "testing")), allow(unused_variables))]
pub fn counted_bytes(keyspace: &Keyspace, uncounted_bytes: usize) -> usize {
    #[cfg(any(test, feature = "testing"))]
    if base::io::simulated::is_active() {
        let records = (0..keyspace.databases()).flat_map(|db| keyspace.iter(db));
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

fn large_bytes(client: &Client) -> usize {
    Some(total_bytes(client)).filter(|&bytes| bytes >= LARGE_CLIENT_BYTES).unwrap_or(0)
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

pub fn eviction_policy(configured: MaxmemoryPolicy) -> EvictionPolicy {
    match configured {
        MaxmemoryPolicy::Noeviction => EvictionPolicy::NoEviction,
        // With LRM, the access time of a record is the time of its last change.
        MaxmemoryPolicy::AllkeysLru | MaxmemoryPolicy::AllkeysLrm => {
            EvictionPolicy::Lru(EvictionScope::AllKeys)
        }
        MaxmemoryPolicy::AllkeysLfu => EvictionPolicy::Lfu(EvictionScope::AllKeys),
        MaxmemoryPolicy::AllkeysRandom => EvictionPolicy::Random(EvictionScope::AllKeys),
        MaxmemoryPolicy::VolatileLru | MaxmemoryPolicy::VolatileLrm => {
            EvictionPolicy::Lru(EvictionScope::Volatile)
        }
        MaxmemoryPolicy::VolatileLfu => EvictionPolicy::Lfu(EvictionScope::Volatile),
        MaxmemoryPolicy::VolatileRandom => EvictionPolicy::Random(EvictionScope::Volatile),
        MaxmemoryPolicy::VolatileTtl => EvictionPolicy::VolatileTtl,
    }
}
