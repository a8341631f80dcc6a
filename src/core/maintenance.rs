//! Work on the keys outside of commands: expiry, eviction, and the settings that the keyspace gets
//! from the configuration.

use super::Core;
use crate::base::alloc;
use crate::clients::client::Client;
use crate::clients::pause::PauseMode;
use crate::config::{Config, MaxMemory, MaxmemoryPolicy};
use crate::io::clock;
use crate::keyspace::eviction::{Among, Evicted, EvictionConfig, EvictionPolicy};
use crate::keyspace::expiry::ExpireEffort;
use crate::keyspace::{AccessMode, Free, LazyFree};
use crate::memory::allowance::Pressure;

impl Core {
    /// Applies the configuration to the keyspace. Call this at the start and after each CONFIG SET.
    pub fn configure_keyspace(&mut self) {
        let config = &self.config;
        self.keyspace.set_access_mode(access_mode(config));
        self.keyspace.set_events(config.notify_keyspace_events);
        self.keyspace.set_lazy_free(LazyFree {
            expire: Free::lazily_if(config.lazyfree_lazy_expire),
            eviction: Free::lazily_if(config.lazyfree_lazy_eviction),
            server_del: Free::lazily_if(config.lazyfree_lazy_server_del),
        });
        let monitored = config.latency_monitor_threshold > 0;
        self.keyspace.time_removals(monitored.then_some(clock::monotonic_us));
        self.settle_expiry();
        self.settle_gates();
        self.settle_reply_limits();
    }

    /// Evicts keys until memory is within maxmemory. Returns whether this has freed enough memory.
    /// The time of one call is limited. The next command or the end of the next turn continues the
    /// work. `waiting` is the client whose request needs the memory.
    pub fn evict(&mut self, mut waiting: Option<&mut Client>) -> Evicted {
        self.evicting = false;
        self.watch_memory(waiting.as_deref_mut());
        let limit = self.memory.limits.evict_bytes;
        if limit == 0 || self.pause.mode().is_some() || self.leaves_eviction_to_primary() {
            return Evicted::Enough;
        }
        let settings = EvictionConfig {
            maxmemory: self.memory.limits.evict_bytes,
            policy: eviction_policy(self.config.maxmemory_policy),
            samples: self.config.maxmemory_samples as usize,
            tenacity: self.config.maxmemory_eviction_tenacity,
        };
        // Copies for a snapshot and unsent changes are freed soon. No key is evicted because of
        // them, unless maxmemory is a percentage of all memory.
        let copies = match self.config.maxmemory {
            MaxMemory::Bytes(_) => {
                let changes = self.log_surplus_bytes() + self.aof.buffered_bytes();
                (self.snapshots.progress().map_or(0, |it| it.copies_bytes) + changes) as usize
            }
            MaxMemory::Share(_) => 0,
        };
        let uncounted = copies + self.strangers_bytes();
        let outcome = self.run_own_unit("eviction-cycle", waiting, |core| {
            let used = alloc::used_memory().saturating_sub(uncounted);
            core.keyspace.perform_evictions(&settings, used, clock::monotonic_us)
        });
        self.evicting = outcome == Evicted::StillRunning;
        if self.memory.limits.pressure == Pressure::Full { Evicted::Failed } else { outcome }
    }

    /// Returns the memory that connections without a login can take: their own memory, and ACL LOG.
    /// No key is evicted because of this memory.
    #[inline]
    pub(crate) fn strangers_bytes(&self) -> usize {
        self.strangers.uncounted_bytes() + self.acl.log.heap_bytes()
    }

    fn leaves_eviction_to_primary(&self) -> bool {
        self.is_replica() && self.config.replica_ignore_maxmemory
    }

    /// Continues an eviction that reached its time limit.
    #[inline]
    pub fn evict_in_background(&mut self) {
        if self.evicting {
            self.evict(None);
        }
    }

    /// Starts a slow cycle of active expiry. At the end of each turn,
    /// [`Core::expire_between_turns`] continues the work.
    pub fn expire_cycle(&mut self) {
        if self.expires_actively() {
            let effort = ExpireEffort::new(self.config.active_expire_effort as u8);
            self.expiring = self.run_own_unit("expire-cycle", None, |core| {
                core.keyspace.expire_cycle(effort, core.hz, clock::monotonic_us)
            });
        }
    }

    fn expires_actively(&self) -> bool {
        self.debug.active_expire && self.pause.mode() < Some(PauseMode::Write)
    }

    /// Runs a short part of active expiry, if there is work to do.
    #[inline]
    pub fn expire_between_turns(&mut self) {
        // During a pause, expired keys stay. The event loop must not stay busy because of them.
        self.expiring = false;
        let effort = ExpireEffort::new(self.config.active_expire_effort as u8);
        if self.keyspace.is_expiry_behind(effort) && self.expires_actively() {
            self.expiring = self.run_own_unit("expire-cycle", None, |core| {
                core.keyspace.expire_between_turns(effort, clock::monotonic_us)
            });
        }
        if self.keyspace.has_local_keys() {
            self.expire_local_keys();
        }
    }

    /// Expires keys that clients have written while this node was a replica.
    #[cold]
    fn expire_local_keys(&mut self) {
        let written = self.keyspace.schedule_local_keys();
        if self.expires_actively() && !self.is_loading_any() {
            self.expiring |= self.run_own_unit("expire-cycle", None, |core| {
                core.keyspace.expire_local_keys(written, clock::monotonic_us)
            });
        }
    }

    /// Reports the slowest removals of expired and evicted keys since the last turn to the latency
    /// monitor. The event loop itself frees small and medium values. The helper thread frees large
    /// ones.
    #[inline]
    pub fn sample_removals(&mut self) {
        if self.config.latency_monitor_threshold > 0 {
            let slowest = self.keyspace.take_slowest_removals();
            self.latency_event("expire-del", slowest.expired_us / 1000);
            self.latency_event("eviction-del", slowest.evicted_us / 1000);
        }
    }
}

fn access_mode(config: &Config) -> AccessMode {
    match eviction_policy(config.maxmemory_policy) {
        EvictionPolicy::Lfu(_) => AccessMode::Lfu {
            log_factor: config.lfu_log_factor,
            decay_minutes: config.lfu_decay_time,
        },
        _ => AccessMode::Lru,
    }
}

fn eviction_policy(configured: MaxmemoryPolicy) -> EvictionPolicy {
    match configured {
        MaxmemoryPolicy::Noeviction => EvictionPolicy::NoEviction,
        MaxmemoryPolicy::AllkeysLru => EvictionPolicy::Lru(Among::AllKeys),
        MaxmemoryPolicy::AllkeysLfu => EvictionPolicy::Lfu(Among::AllKeys),
        MaxmemoryPolicy::AllkeysRandom => EvictionPolicy::Random(Among::AllKeys),
        MaxmemoryPolicy::VolatileLru => EvictionPolicy::Lru(Among::Volatile),
        MaxmemoryPolicy::VolatileLfu => EvictionPolicy::Lfu(Among::Volatile),
        MaxmemoryPolicy::VolatileRandom => EvictionPolicy::Random(Among::Volatile),
        MaxmemoryPolicy::VolatileTtl => EvictionPolicy::VolatileTtl,
    }
}
