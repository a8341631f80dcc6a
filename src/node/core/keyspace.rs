//! Work on the keys outside of commands: expiry, saves and loads, and the settings that the
//! keyspace gets from the configuration.

use base::io::budget::Slice;
use base::io::clock;
use base::limits::EXPIRE_SLICE_US;
use storage::keyspace::eviction::EvictionPolicy;
use storage::keyspace::expiry::ExpireEffort;
use storage::keyspace::{AccessMode, Free, LazyFree};

use super::Core;
use crate::clients::pause::PauseMode;
use crate::config::Config;
use crate::config::MaxmemoryPolicy::{AllkeysLrm, VolatileLrm};
use crate::memory::eviction_policy;
use crate::snapshot::{Env, Snapshots};

/// With dynamic-hz, the rate of the cron doubles until each run visits at most this number of
/// clients (Redis: MAX_CLIENTS_PER_CLOCK_TICK).
const CLIENTS_PER_RUN: usize = 200;
const HZ_MAX: u32 = 500;

impl Core {
    /// Runs of the cron per second.
    pub fn hz(&self) -> u32 {
        let mut hz = self.config.hz;
        while self.config.dynamic_hz
            && self.clients.len() / hz as usize > CLIENTS_PER_RUN
            && hz < HZ_MAX
        {
            hz = (hz * 2).min(HZ_MAX);
        }
        hz
    }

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
        self.update_expire_mode();
        self.update_gates();
        self.clients.configure(&self.config);
        self.stats.renew_triggers();
    }

    /// Calls a method of [`Snapshots`] that needs an [`Env`].
    pub fn with_snapshots<R>(&mut self, call: impl FnOnce(&mut Snapshots, Env<'_>) -> R) -> R {
        let Core { snapshots, config, keyspace, scripts, indexes, cluster, log, now, .. } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        call(snapshots, Env { config, keyspace, scripts, indexes, cluster, now: *now })
    }

    /// Ends a load. Keys expire again.
    pub fn end_load(&mut self) {
        self.snapshots.end_load();
        self.update_expire_mode();
    }

    /// Starts a slow cycle of active expiry. At the end of each turn,
    /// [`Core::expire_between_turns`] continues the work.
    pub fn expire_cycle(&mut self) {
        if self.expires_actively() {
            let effort = ExpireEffort::new(self.config.active_expire_effort as u8);
            self.run_own_unit("expire-cycle", None, |core| {
                core.keyspace.expire_cycle(effort, core.hz(), clock::monotonic_us)
            });
        }
    }

    /// Removes idempotent IDs of streams that have expired, for a short time. XADD also removes
    /// some, so that a busy stream does not depend on the cron.
    pub fn expire_idempotent_ids(&mut self) {
        if self.debug.active_expire && self.keyspace.has_idempotent_streams() {
            let slice = Slice::begin(2 * EXPIRE_SLICE_US);
            self.keyspace.set_now(self.now.unix_ms());
            self.keyspace.expire_idempotent_ids(|| slice.is_over());
        }
    }

    /// Whether active expiry continues in the next turn. During a pause, expired keys stay, and the
    /// event loop must not stay busy because of them.
    #[inline]
    pub fn is_expiring(&self) -> bool {
        self.keyspace.has_expiry_work()
            && self.expires_actively()
            && !self.snapshots.is_loading_any()
    }

    fn expires_actively(&self) -> bool {
        self.debug.active_expire && self.clients.pause().mode() < Some(PauseMode::Write)
    }

    /// Runs a short part of active expiry, if there is work to do.
    #[inline]
    pub fn expire_between_turns(&mut self) {
        let effort = ExpireEffort::new(self.config.active_expire_effort as u8);
        if self.keyspace.is_expiry_behind(effort) && self.expires_actively() {
            self.run_own_unit("expire-cycle", None, |core| {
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
        if self.expires_actively() && !self.snapshots.is_loading_any() {
            self.run_own_unit("expire-cycle", None, |core| {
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
            self.stats.latency_event(
                &self.config,
                self.now,
                "expire-del",
                slowest.expired_us / 1000,
            );
            self.stats.latency_event(
                &self.config,
                self.now,
                "eviction-del",
                slowest.evicted_us / 1000,
            );
        }
    }
}

fn access_mode(config: &Config) -> AccessMode {
    match eviction_policy(config.maxmemory_policy) {
        EvictionPolicy::Lfu(_) => AccessMode::Lfu {
            log_factor: config.lfu_log_factor,
            decay_minutes: config.lfu_decay_time,
        },
        _ if matches!(config.maxmemory_policy, AllkeysLrm | VolatileLrm) => AccessMode::Lrm,
        _ => AccessMode::Lru,
    }
}
