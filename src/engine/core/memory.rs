//! Enforces the memory limits across the subsystems that use or can free memory.
//!
//! `maxmemory` is either a number of bytes or a *share*, a percentage of the memory of the
//! container or machine (the *budget*). [`clients::memory`] derives the limits from it. A `running`
//! parameter is the client whose command is running, which is taken out of the client table.

use base::alloc;
use base::limits::DEBUGGER_EXTRA_BYTES_MIN;
use clients::Client;
use clients::client::ClientFlags;
use clients::memory::{DbOverhead, MemoryBudget, MemoryUsage, counted_bytes};
use cluster::planner::Footprint;
use config::MaxMemory;
use storage::keyspace::eviction::EvictionOutcome;

use super::clients::clients_env;
use super::{Core, Task};

/// A SCRIPT DEBUG YES session may use `maxmemory / DEBUGGER_PART` bytes on top of `maxmemory`.
const DEBUGGER_PART: usize = 16;
/// Memory is running out if less than `limit / LOW_MEMORY_PART` bytes are left.
const LOW_MEMORY_PART: usize = 10;
/// A new value may take the node above `maxmemory` by `maxmemory / EXCESS_DIVISOR` bytes, or by
/// `EXCESS_BYTES_MIN` if that is more. As in Redis, the last write thus crosses the limit.
const EXCESS_DIVISOR: usize = 10;
const EXCESS_BYTES_MIN: usize = 1 << 20;

impl Core {
    /// Evicts keys until memory usage is within `maxmemory`. Each call has a time limit; the next
    /// command or event-loop iteration continues the work. `running` is the client whose request
    /// needs the memory.
    pub fn evict(&mut self, mut running: Option<&mut Client>) -> EvictionOutcome {
        if self.memory.is_check_due() {
            self.check_memory(running.as_deref_mut());
        }

        // Nothing is evicted without a limit, or while this node must not delete keys on its own:
        // during a pause, as a primary that has not been elected yet, or as a replica that leaves
        // eviction to its primary.
        if self.memory.limits().evict_bytes == 0
            || self.clients.pause().mode().is_some()
            || self.lacks_term()
            || (self.is_replica()
                && (self.config.replica_ignore_maxmemory || self.must_match_log()))
        {
            self.memory.cancel_eviction();
            return EvictionOutcome::Enough;
        }

        if self.migration.slots.is_trimming() && self.exceeds_maxmemory() {
            // Delete the keys of slots that a migration has left behind before evicting live ones.
            self.trim_slice(running);
            return EvictionOutcome::StillRunning;
        }

        let uncounted = self.uncounted_bytes();
        // A sync tool or a follower is copying data to this node, and expects every key that it has
        // written to stay.
        let keeps_all_keys =
            (self.config.import_mode && self.config.replicaof.is_none()) || self.is_standby();
        let evicted_before = self.keyspace.stats().evicted_keys;
        let outcome = self.run_own_unit("eviction-cycle", running, |core| {
            let index = &mut core.indexes.follower(&core.config);
            core.memory.evict_keys(
                &core.config,
                &mut core.keyspace,
                uncounted,
                keeps_all_keys,
                index,
            )
        });
        if self.keyspace.stats().evicted_keys != evicted_before {
            self.replication.note_own_change();
        }
        outcome
    }

    /// Returns the memory that does not trigger eviction. Snapshot copies, unsent changes and query
    /// state will be freed soon, so they are exempt unless `maxmemory` is a percentage of the
    /// available memory.
    fn uncounted_bytes(&self) -> usize {
        let temporary_bytes = match self.config.maxmemory {
            MaxMemory::Bytes(_) => {
                let changes = self.log_surplus_bytes() + self.aof.buffered_bytes();
                (self.snapshots.progress().map_or(0, |progress| progress.copies_bytes) + changes)
                    as usize
                    + self.migration.slots.unsent_bytes(&self.clients)
                    + self.log_reader_bytes()
                    + self.gathered.heap_bytes()
                    + self.indexes.iter().map(|index| index.query_bytes()).sum::<usize>()
            }
            MaxMemory::Share(_) => 0,
        };
        temporary_bytes + self.preauth_bytes() + self.scripts.overlay_bytes.unwrap_or(0)
    }

    /// Records the memory of a SCRIPT DEBUG YES session before other clients are served. A session
    /// can last indefinitely, so no keys are evicted for it. Instead, its client is evicted if the
    /// session takes the node too far beyond `maxmemory`. The client memory limits also apply.
    pub fn count_debugger(&mut self, client: &mut Client, bytes: usize) {
        self.scripts.overlay_bytes = Some(bytes);
        client.script_bytes = bytes;

        let limit = self.memory.limits().evict_bytes;
        let extra = (limit / DEBUGGER_PART).max(DEBUGGER_EXTRA_BYTES_MIN);
        let is_too_large = limit > 0 && bytes > extra && alloc::used_memory() > limit;
        if is_too_large && !client.is(ClientFlags::CLOSE_ASAP) {
            self.with_clients(|clients, env| clients.evict_client(env, client));
        }
        self.limit_clients(Some(client));
    }

    /// Whether the next request would evict keys or be refused.
    fn exceeds_maxmemory(&self) -> bool {
        let limit = self.memory.limits().evict_bytes;
        limit > 0 && counted_bytes(&self.keyspace, self.uncounted_bytes()) > limit
    }

    /// Whether memory is above `maxmemory`, and no key may be evicted.
    pub fn is_out_of_memory(&self) -> bool {
        self.exceeds_maxmemory() && (self.keyspace.evictable().is_empty() || self.is_standby())
    }

    /// Whether memory is close to `maxmemory` or above it, and eviction cannot change that.
    pub fn is_near_maxmemory(&self) -> bool {
        let limit = self.memory.limits().evict_bytes;
        if limit == 0 {
            return false;
        }

        let used = counted_bytes(&self.keyspace, self.uncounted_bytes());
        let excess = used.saturating_sub(limit - limit / LOW_MEMORY_PART);
        let evictable = self.keyspace.evictable();

        // A cache next to a growing `noeviction` database has some keys until writes fail, which
        // is too late for a warning. A sample can be far off, so two estimates must agree.
        let is_crowded_out = || {
            evictable.estimated_protected_bytes() > limit / 2
                && evictable.estimated_bytes() < excess
        };
        excess > 0 && (evictable.is_empty() || self.is_standby() || is_crowded_out())
    }

    /// Whether the process is close to being OOM-killed. A percentage in `maxmemory` prevents that,
    /// and may legitimately be this high.
    pub fn is_near_memory_limit(&self) -> bool {
        let MemoryBudget { limit_bytes, used_bytes, .. } = self.memory.budget();
        !self.memory.limits().is_share()
            && limit_bytes > 0
            && used_bytes > limit_bytes - limit_bytes / LOW_MEMORY_PART as u64
    }

    /// Returns how many more bytes the node can hold without ending up far above `maxmemory`, or
    /// close to the limit of its container. Without `counts_keys`, it assumes that all of
    /// `maxmemory` is free.
    pub(crate) fn room_bytes(&self, counts_keys: bool) -> usize {
        // Memory that the background thread is about to free already counts as free. Flushed keys
        // have no known size, so they are assumed to be all that the node was allowed to hold.
        let is_flushing = self.keyspace.effects.bin.has_pending_tables();
        let pending = self.keyspace.effects.bin.pending_bytes();
        let limits = self.memory.limits();
        let process_room = match limits.script_bytes {
            0 => usize::MAX,
            limit if is_flushing => limit,
            limit => (limit + pending).saturating_sub(alloc::used_memory()),
        };

        let limit = limits.evict_bytes;
        if limit == 0 || (self.is_replica() && self.config.replica_ignore_maxmemory) {
            return process_room;
        }

        // The next request evicts keys to make up for the new value. If only some keys may be
        // evicted, we cannot rely on that, because their size is not known.
        let can_evict = self.keyspace.evictable().is_everything() && !self.config.import_mode;
        let leaving =
            if can_evict || is_flushing { limit.saturating_add(pending) } else { pending };
        let used =
            if counts_keys { counted_bytes(&self.keyspace, self.uncounted_bytes()) } else { 0 };
        let kept = used.saturating_sub(leaving);

        let excess = (limit / EXCESS_DIVISOR).max(EXCESS_BYTES_MIN);
        limit.saturating_add(excess).saturating_sub(kept).min(process_room)
    }

    /// Estimates the memory of the keys and their tables as everything that has no other known use.
    pub(super) fn keyspace_bytes(&self) -> u64 {
        let usage = self.memory_usage(self.clients.memory(None), Vec::new());
        let copies = self.snapshots.progress().map_or(0, |progress| progress.copies_bytes);
        let changes = self.log.memory() + self.aof.buffered_bytes();
        (usage.dataset_bytes() as u64).saturating_sub(copies + changes)
    }

    /// Breaks down the memory that counts toward `maxmemory`, for the planner that balances the
    /// slots. The keys use `key_bytes`, of which the fraction `evictable` may be evicted.
    pub(super) fn footprint(&self, key_bytes: u64, evictable: f64) -> Footprint {
        let limits = self.memory.limits();
        let used = counted_bytes(&self.keyspace, self.uncounted_bytes()) as u64;
        let with_overhead = used + limits.maxmemory_bytes.saturating_sub(limits.evict_bytes as u64);

        // Include fragmentation, because the same keys would fragment another node just as much.
        let with_fragmentation =
            key_bytes as f64 * (1.0 + limits.gap_bytes as f64 / used.max(1) as f64);
        let evictable = with_fragmentation * evictable;

        Footprint {
            lasting_bytes: (with_fragmentation - evictable) as u64,
            evictable_bytes: evictable as u64,
            other_bytes: with_overhead.saturating_sub(with_fragmentation as u64),
        }
    }

    /// Continues an eviction that reached its time limit.
    #[inline]
    pub fn evict_in_background(&mut self) {
        if self.memory.is_evicting() {
            self.evict(None);
        }
    }

    /// Returns the memory that unauthenticated connections can consume: their own, and the ACL log.
    #[inline]
    pub(super) fn preauth_bytes(&self) -> usize {
        self.clients.preauth().uncounted_bytes() + self.acl.log.heap_bytes()
    }

    /// Call this after the system metrics were sampled. `budget` must be from the same moment.
    pub fn on_memory_sample(&mut self, budget: Option<MemoryBudget>) {
        self.memory.on_sample(&self.config, &self.stats.system.allocator, budget);
        self.limit_clients_share(None);
    }

    /// Checks memory in the middle of an event-loop iteration, because the replies of a single
    /// iteration can be enough to exhaust a container's memory.
    #[cold]
    fn check_memory(&mut self, mut running: Option<&mut Client>) {
        self.memory.refresh(&self.config, &mut self.stats.system.allocator);
        let freed = self.limit_clients_share(running.as_deref_mut());
        self.relieve_memory(freed, running);
    }

    /// While keys are being evicted, limits all clients together to half of the memory. Returns the
    /// memory of the evicted clients.
    fn limit_clients_share(&mut self, running: Option<&mut Client>) -> usize {
        let freed = self.memory.limit_clients_share(&mut self.clients, clients_env!(self), running);
        self.schedule_closes();
        freed
    }

    /// Disconnects clients if the process is about to be OOM-killed. `freed` is the memory of
    /// clients that are already being closed.
    #[inline]
    pub fn relieve_memory(&mut self, freed: usize, running: Option<&mut Client>) {
        let excess = self.memory.critical_excess().saturating_sub(freed);
        if excess > 0 {
            self.shed_clients(excess, running);
        }
    }

    /// Evicts clients to free `excess` bytes, and may schedule the release of unused buffers.
    #[cold]
    fn shed_clients(&mut self, excess: usize, running: Option<&mut Client>) {
        let env = clients_env!(self);
        let frees_buffers = self.memory.shed_clients(&mut self.clients, env, excess, running);
        self.schedule_closes();
        if frees_buffers {
            self.tasks.push(Task::FreeEmptyBuffers);
        }
    }

    /// Runs a slice of defragmentation, if its time has come.
    #[inline]
    pub fn poll_defrag(&mut self) {
        if self.memory.defrag().wait().is_zero() {
            let is_loading = self.is_loading();
            let pages = &mut self.stats.system.allocator;
            let us = self.memory.step_defrag(&self.config, pages, &mut self.keyspace, is_loading);
            self.stats.latency_event(&self.config, self.now, "active-defrag-cycle", us / 1000);
        }
    }

    /// Returns the memory of the log that the backlog needs, and the rest, which replicas have not
    /// read yet.
    pub fn backlog_and_replicas_bytes(&self) -> (u64, u64) {
        let has_replicas = !self.replication.sessions().is_empty();
        let replicas_bytes = if has_replicas { self.log_surplus_bytes() } else { 0 };
        (self.log_bytes() - replicas_bytes, replicas_bytes)
    }

    /// `clients_bytes` is the memory of all clients.
    pub fn memory_usage(&self, clients_bytes: usize, dbs: Vec<DbOverhead>) -> MemoryUsage {
        let scripts = self.scripts.stats();
        MemoryUsage {
            scripts_bytes: scripts.scripts_bytes,
            libraries_bytes: scripts.libraries_bytes,
            clients_bytes,
            cluster_links_bytes: self.cluster_links_bytes(),
            dbs,
            keys: self.keyspace.total_keys() as usize,
            ..self.memory.usage()
        }
    }

    /// Logs the numbers of keys and clients. The cron calls this every five seconds.
    pub fn log_verbose_summary(&self) {
        if log::log_enabled!(log::Level::Debug) {
            self.memory.log_dbs(&self.keyspace);
            let replicas = self.replication.sessions().len();
            let used = self.memory.usage().used_bytes;
            let clients = self.clients.len() - replicas;
            log::trace!("{clients} clients connected ({replicas} replicas), {used} bytes in use");
        }
    }
}
