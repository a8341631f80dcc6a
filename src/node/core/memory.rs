//! Connects the limits of memory with the subjects that use or free memory.

use base::alloc;
use base::limits::DEBUGGER_EXTRA_BYTES_MIN;
use cluster::planner::Footprint;
use storage::keyspace::eviction::{Evicted, EvictionScope};

use super::clients::clients_env;
use super::{Core, Task};
use crate::clients::Client;
use crate::clients::client::ClientFlags;
use crate::config::MaxMemory;
use crate::memory::{Budget, DbOverhead, MemoryUsage, counted_bytes, eviction_policy};

/// A session of SCRIPT DEBUG YES may have `maxmemory / DEBUGGER_PART` bytes on top of `maxmemory`.
const DEBUGGER_PART: usize = 16;

impl Core {
    /// Evicts keys until memory is within maxmemory. The time of one call is limited. The next
    /// command or the end of the next turn continues the work. `running` is the client whose
    /// request needs the memory.
    pub fn evict(&mut self, mut running: Option<&mut Client>) -> Evicted {
        if self.memory.is_check_due() {
            self.check_memory(running.as_deref_mut());
        }
        if self.memory.limits().evict_bytes == 0
            || self.clients.pause().mode().is_some()
            || self.lacks_term()
            || self.is_replica() && (self.config.replica_ignore_maxmemory || self.is_governed())
        {
            self.memory.cancel_eviction();
            return Evicted::Enough;
        }
        if self.migration.slots.is_trimming() && self.exceeds_maxmemory() {
            // The keys that a slot migration has left behind go first.
            self.trim_slice(running);
            return Evicted::StillRunning;
        }
        let uncounted = self.uncounted_bytes();
        let evicted_before = self.keyspace.stats().evicted_keys;
        let outcome = self.run_own_unit("eviction-cycle", running, |core| {
            core.memory.evict_keys(&core.config, &mut core.keyspace, uncounted)
        });
        if self.keyspace.stats().evicted_keys != evicted_before {
            self.replication.note_own_change();
        }
        outcome
    }

    /// Copies for a snapshot, unsent changes and queries are freed soon. No key is evicted
    /// because of them, unless maxmemory is a percentage of all memory.
    fn uncounted_bytes(&self) -> usize {
        let copies = match self.config.maxmemory {
            MaxMemory::Bytes(_) => {
                let changes = self.log_surplus_bytes() + self.aof.buffered_bytes();
                (self.snapshots.progress().map_or(0, |it| it.copies_bytes) + changes) as usize
                    + self.migration.slots.unsent_bytes(&self.clients)
                    + self.gathered.heap_bytes()
                    + self.indexes.iter().map(|index| index.query_bytes()).sum::<usize>()
            }
            MaxMemory::Share(_) => 0,
        };
        copies + self.preauth_bytes() + self.scripts.overlay_bytes.unwrap_or(0)
    }

    /// Notes the memory of a session of SCRIPT DEBUG YES, before other clients are served. The
    /// session may last for ever, so no key is evicted for it. Instead, its client is evicted if
    /// the session takes the node too far beyond `maxmemory`. The limits of clients apply, too.
    pub fn count_debugger(&mut self, client: &mut Client, bytes: usize) {
        (self.scripts.overlay_bytes, client.script_bytes) = (Some(bytes), bytes);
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
        self.exceeds_maxmemory()
            && !self.keyspace.can_evict(eviction_policy(self.config.maxmemory_policy))
    }

    /// The memory of the keys and their tables: all that has no other known use.
    pub(super) fn keyspace_bytes(&self) -> u64 {
        let usage = self.memory_usage(self.clients.memory(None), Vec::new());
        let copies = self.snapshots.progress().map_or(0, |it| it.copies_bytes);
        let changes = self.log.memory() + self.aof.buffered_bytes();
        (usage.dataset_bytes() as u64).saturating_sub(copies + changes)
    }

    /// Divides the memory that counts toward `maxmemory`. The keys have `key_bytes`, and the
    /// fraction `expiring` of these bytes belongs to keys with an expiry.
    pub(super) fn footprint(&self, key_bytes: u64, expiring: f64) -> Footprint {
        let limits = self.memory.limits();
        let used = counted_bytes(&self.keyspace, self.uncounted_bytes()) as u64;
        let all = used + limits.maxmemory_bytes.saturating_sub(limits.evict_bytes as u64);
        // The same keys cause the same gaps on another node.
        let with_gaps = key_bytes as f64 * (1.0 + limits.gap_bytes as f64 / used.max(1) as f64);
        let evictable = match eviction_policy(self.config.maxmemory_policy).scope() {
            None => 0.0,
            Some(EvictionScope::Volatile) => with_gaps * expiring,
            Some(EvictionScope::AllKeys) => with_gaps,
        };
        Footprint {
            lasting_bytes: (with_gaps - evictable) as u64,
            evictable_bytes: evictable as u64,
            other_bytes: all.saturating_sub(with_gaps as u64),
        }
    }

    /// Continues an eviction that reached its time limit.
    #[inline]
    pub fn evict_in_background(&mut self) {
        if self.memory.is_evicting() {
            self.evict(None);
        }
    }

    /// Returns the memory that connections without a login can take: their own memory, and ACL LOG.
    #[inline]
    pub(super) fn preauth_bytes(&self) -> usize {
        self.clients.preauth().uncounted_bytes() + self.acl.log.heap_bytes()
    }

    /// Call this after `system` was sampled. `budget` is a sample of the same moment.
    pub fn on_memory_sample(&mut self, budget: Option<Budget>) {
        self.memory.on_sample(&self.config, &self.stats.system.allocator, budget);
        self.limit_clients_share(None);
    }

    /// The replies of one turn can fill a container, so clients are closed within the turn.
    #[cold]
    fn check_memory(&mut self, mut running: Option<&mut Client>) {
        self.memory.refresh(&self.config, &mut self.stats.system.allocator);
        let freed = self.limit_clients_share(running.as_deref_mut());
        self.relieve_memory(freed, running);
    }

    fn limit_clients_share(&mut self, running: Option<&mut Client>) -> usize {
        let freed = self.memory.limit_clients_share(&mut self.clients, clients_env!(self), running);
        self.schedule_closes();
        freed
    }

    /// Closes clients before the kernel ends the process. `freed` bytes belong to clients that are
    /// about to be closed.
    #[inline]
    pub fn relieve_memory(&mut self, freed: usize, running: Option<&mut Client>) {
        if let excess @ 1.. = self.memory.critical_excess().saturating_sub(freed) {
            self.shed_clients(excess, running);
        }
    }

    #[cold]
    fn shed_clients(&mut self, excess: usize, running: Option<&mut Client>) {
        let env = clients_env!(self);
        let frees_buffers = self.memory.shed_clients(&mut self.clients, env, excess, running);
        self.schedule_closes();
        self.tasks.extend(frees_buffers.then_some(Task::FreeEmptyBuffers));
    }

    /// Runs a slice of defragmentation, if its time has come.
    #[inline]
    pub fn poll_defrag(&mut self) {
        if self.memory.defrag().wait().is_zero() {
            let (is_loading, pages) = (self.is_loading(), &mut self.stats.system.allocator);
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
        let scripts = self.scripts.figures();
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
            let (replicas, used) =
                (self.replication.sessions().len(), self.memory.usage().used_bytes);
            let clients = self.clients.len() - replicas;
            log::trace!("{clients} clients connected ({replicas} replicas), {used} bytes in use");
        }
    }
}
