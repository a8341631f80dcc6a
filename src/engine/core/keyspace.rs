//! Keyspace work that happens outside commands: active expiry, saving and loading, and applying the
//! configuration.
//!
//! Background deletions run as an execution *unit* of their own ([`super::unit`]), so that they are
//! propagated and announced like those of a command. A *turn* is one event-loop iteration.

use base::io::budget::TimeSlice;
use base::io::clock;
use base::limits::EXPIRE_SLICE_US;
use clients::memory::eviction_policies;
use clients::pause::PauseMode;
use persistence::snapshot::section::Sections;
use persistence::snapshot::{SnapshotEnv, Snapshots};
use storage::keyspace::expiry::{self, ExpireEffort};
use storage::keyspace::{FreeMode, LazyFree, LfuSettings};

use super::Core;
use super::plugin::EngineEvent;

/// With dynamic-hz, the rate of the cron doubles until each run visits at most this number of
/// clients (Redis: MAX_CLIENTS_PER_CLOCK_TICK).
const CLIENTS_PER_RUN: usize = 200;
const HZ_MAX: u32 = 500;

impl Core {
    /// Returns the number of cron runs per second.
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

    /// Records the expiries of the members that SPOP has replied with, in that order, in case its
    /// script is rolled back.
    pub fn note_popped_expiries(&mut self, expiries: Vec<Option<i64>>) {
        if let Some(recorded) = &mut self.popped_expiries {
            recorded.extend(expiries);
        }
    }

    /// Applies the configuration to the keyspace. Call this at the start and after each CONFIG SET.
    pub fn configure_keyspace(&mut self) {
        self.notify_plugins(EngineEvent::Configured);

        let config = &self.config;
        let lfu =
            LfuSettings { log_factor: config.lfu_log_factor, decay_minutes: config.lfu_decay_time };
        self.keyspace.access.configure(eviction_policies(config), lfu);
        self.keyspace.effects.events.set_classes(config.notify_keyspace_events);
        self.keyspace.effects.lazy = LazyFree {
            expire: FreeMode::lazily_if(config.lazyfree_lazy_expire),
            eviction: FreeMode::lazily_if(config.lazyfree_lazy_eviction),
            server_del: FreeMode::lazily_if(config.lazyfree_lazy_server_del),
        };

        let monitored = config.latency_monitor_threshold > 0;
        self.keyspace.effects.removals.set_clock(monitored.then_some(clock::monotonic_us));

        self.update_expire_mode();
        self.update_gates();
        self.clients.configure(&self.config);
        self.stats.renew_triggers();
    }

    /// Calls a method of [`Snapshots`] that needs a [`SnapshotEnv`].
    pub fn with_snapshots<R>(
        &mut self,
        call: impl FnOnce(&mut Snapshots, SnapshotEnv<'_>) -> R,
    ) -> R {
        let Core {
            snapshots, config, keyspace, scripts, indexes, plugins, cluster, log, now, ..
        } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        let sections = Sections([indexes, plugins]);
        call(snapshots, SnapshotEnv { config, keyspace, scripts, sections, cluster, now: *now })
    }

    /// Ends a load. Keys expire again.
    pub fn end_load(&mut self) {
        self.snapshots.end_load();
        self.update_expire_mode();
    }

    /// Starts a slow active-expiry cycle. [`Core::expire_between_turns`] continues the work at the
    /// end of each event-loop iteration.
    pub fn expire_cycle(&mut self) {
        if self.expires_actively() {
            let effort = ExpireEffort::new(self.config.active_expire_effort as u8);
            self.run_own_unit("expire-cycle", None, |core| {
                let hz = core.hz();
                let index = &mut core.indexes.follower(&core.config);
                core.active_expiry.begin_cycle(
                    &mut core.keyspace,
                    effort,
                    hz,
                    clock::monotonic_us,
                    index,
                )
            });
        }
    }

    /// Spends a short time slice removing expired idempotency IDs from streams. XADD also removes
    /// some, so that a busy stream does not depend on the cron.
    pub fn expire_idempotent_ids(&mut self) {
        if self.debug.active_expire && self.keyspace.dbs().has_idempotent_streams() {
            let slice = TimeSlice::begin(2 * EXPIRE_SLICE_US);
            self.keyspace.set_now(self.now.unix_ms());
            expiry::expire_idempotent_ids(&mut self.keyspace, || slice.is_over());
        }
    }

    /// Returns true if active expiry has work for the next event-loop iteration. Expired keys
    /// cannot be deleted during a pause, and must not keep the event loop spinning.
    #[inline]
    pub fn is_expiring(&self) -> bool {
        self.active_expiry.has_work(&self.keyspace)
            && self.expires_actively()
            && !self.snapshots.is_loading_any()
    }

    /// Whether active expiry may run: DEBUG has not disabled it, clients are not paused, and the
    /// node is not a standby.
    fn expires_actively(&self) -> bool {
        self.debug.active_expire
            && self.clients.pause().mode() < Some(PauseMode::Write)
            && !self.is_standby()
    }

    /// Runs a short part of active expiry, if there is work to do.
    #[inline]
    pub fn expire_between_turns(&mut self) {
        let effort = ExpireEffort::new(self.config.active_expire_effort as u8);
        if self.active_expiry.is_behind(&self.keyspace, effort) && self.expires_actively() {
            self.run_own_unit("expire-cycle", None, |core| {
                let index = &mut core.indexes.follower(&core.config);
                core.active_expiry.continue_cycle(
                    &mut core.keyspace,
                    effort,
                    clock::monotonic_us,
                    index,
                )
            });
        }
        if self.keyspace.effects.local.is_in_use() {
            self.expire_local_keys();
        }
    }

    /// Expires keys that clients have written while this node was a replica.
    #[cold]
    fn expire_local_keys(&mut self) {
        let written = expiry::schedule_local_keys(&mut self.keyspace);
        if self.expires_actively() && !self.snapshots.is_loading_any() {
            self.run_own_unit("expire-cycle", None, |core| {
                let index = &mut core.indexes.follower(&core.config);
                expiry::expire_local_keys(&mut core.keyspace, written, clock::monotonic_us, index)
            });
        }
    }

    /// Reports the slowest deletions of expired and evicted keys since the last iteration to the
    /// latency monitor. Small and medium values are freed on the event loop, and large ones on a
    /// background thread.
    #[inline]
    pub fn sample_removals(&mut self) {
        if self.config.latency_monitor_threshold > 0 {
            let slowest = self.keyspace.effects.removals.take_slowest();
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
