//! Memory statistics for INFO, MEMORY STATS and MEMORY DOCTOR. The cron updates the peak. No
//! function here runs for every command.

pub mod allowance;
pub mod defrag;
pub mod sockets;

use self::allowance::{Allowance, MemoryLimits, Watch};
use crate::base::alloc;
use crate::core::Core;

/// Size in bytes of a bucket in the key table of a database, and its number of entries.
const BUCKET_BYTES: usize = 64;
const SLOTS_PER_BUCKET: usize = 7;

/// The memory statistics that must be stored.
#[derive(Clone, Debug, Default)]
pub struct MemoryMarks {
    /// Memory in use before the first client connected, in bytes. 0 before the first sample.
    pub startup_bytes: usize,
    /// The most memory that was in use.
    pub peak_bytes: usize,
    /// Memory of incomplete packets from the cluster bus.
    pub bus_input_bytes: usize,
    /// The databases with keys when the cron last counted them.
    pub dbs: Vec<DbOverhead>,
    /// The memory that the process may have, and the memory that it has.
    pub allowance: Allowance,
    /// The limits that follow from `maxmemory`.
    pub limits: MemoryLimits,
    /// What the next computation of the limits needs.
    pub(crate) watch: Watch,
}

/// Memory of one database without its keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbOverhead {
    /// The number of the database.
    pub db: usize,
    /// Size of the table of all keys.
    pub keys_table_bytes: usize,
    /// Size of the table of keys with an expiry.
    pub expires_table_bytes: usize,
}

/// The current memory usage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Memory in use.
    pub used_bytes: usize,
    /// The most memory that was in use.
    pub peak_bytes: usize,
    /// Memory in use before the first client connected.
    pub startup_bytes: usize,
    /// Memory of all clients.
    pub clients_bytes: usize,
    /// Memory of the links of the cluster bus.
    pub cluster_links_bytes: usize,
    /// Memory of the source texts of scripts.
    pub scripts_bytes: usize,
    /// Memory of the source texts of function libraries.
    pub libraries_bytes: usize,
    /// The databases that have keys.
    pub dbs: Vec<DbOverhead>,
    /// Number of keys in all databases.
    pub keys: usize,
}

impl MemoryUsage {
    /// Returns the memory that is not used for keys and values.
    pub fn overhead_bytes(&self) -> usize {
        let tables = self.dbs.iter().map(|db| db.keys_table_bytes + db.expires_table_bytes);
        let held = self.startup_bytes + self.clients_bytes + self.cluster_links_bytes;
        held + self.scripts_bytes + self.libraries_bytes + tables.sum::<usize>()
    }

    /// Returns the memory of keys and values.
    pub fn dataset_bytes(&self) -> usize {
        self.used_bytes.saturating_sub(self.overhead_bytes())
    }

    /// Returns the growth since the start. Never 0, because other values are divided by it.
    fn net_bytes(&self) -> usize {
        self.used_bytes.saturating_sub(self.startup_bytes).max(1)
    }

    /// Returns the memory of keys and values as a percentage of the growth since the start.
    pub fn dataset_percent(&self) -> f64 {
        self.dataset_bytes() as f64 * 100.0 / self.net_bytes() as f64
    }

    /// Returns the current memory as a percentage of the peak.
    pub fn peak_percent(&self) -> f64 {
        self.used_bytes as f64 * 100.0 / self.peak_bytes.max(1) as f64
    }

    /// Returns the growth since the start divided by the number of keys.
    pub fn bytes_per_key(&self) -> usize {
        self.net_bytes().checked_div(self.keys).unwrap_or(0)
    }
}

impl Core {
    /// Updates the peak. The first call must come before the first client connects, because it also
    /// sets the memory at the start.
    pub fn note_memory_peak(&mut self) {
        let used = alloc::used_memory();
        if self.memory.startup_bytes == 0 {
            self.memory.startup_bytes = used;
        }
        self.memory.peak_bytes = self.memory.peak_bytes.max(used);
    }

    /// Returns the databases with keys. In a cluster, this visits all slots with keys.
    pub fn count_dbs(&self) -> Vec<DbOverhead> {
        let keyspace = &self.keyspace;
        let filled = (0..keyspace.databases()).filter(|&db| keyspace.dbsize(db) > 0);
        let dbs = filled.map(|db| {
            let [keys_table_bytes, expires_table_bytes] = keyspace.table_bytes(db);
            DbOverhead { db, keys_table_bytes, expires_table_bytes }
        });
        dbs.collect()
    }

    /// Returns the current memory usage. `clients_bytes` is the memory of all clients, and `dbs`
    /// the result of [`Core::count_dbs`].
    pub fn memory_usage(&self, clients_bytes: usize, dbs: Vec<DbOverhead>) -> MemoryUsage {
        let used_bytes = alloc::used_memory();
        let scripts = self.scripts.figures();
        MemoryUsage {
            used_bytes,
            scripts_bytes: scripts.scripts_bytes,
            libraries_bytes: scripts.libraries_bytes,
            peak_bytes: self.memory.peak_bytes.max(used_bytes),
            startup_bytes: self.memory.startup_bytes,
            clients_bytes,
            cluster_links_bytes: self.cluster_links_bytes(),
            dbs,
            keys: self.keyspace.total_keys() as usize,
        }
    }

    /// Logs the numbers of keys and clients. The cron calls this every five seconds.
    pub fn log_verbose_summary(&self) {
        if !log::log_enabled!(log::Level::Debug) {
            return;
        }
        let keyspace = &self.keyspace;
        for db in 0..keyspace.databases() {
            let (keys, expires) = (keyspace.dbsize(db), keyspace.expires_len(db));
            if keys > 0 {
                // Counting the real buckets would block the event loop, so this is an estimate.
                let slots = keyspace.table_bytes(db)[0] / BUCKET_BYTES * SLOTS_PER_BUCKET;
                log::debug!("DB {db}: {keys} keys ({expires} volatile) in {slots} slots HT.");
            }
        }
        let replicas = self.replication.sessions().len();
        log::trace!(
            "{} clients connected ({replicas} replicas), {} bytes in use",
            self.clients.len() - replicas,
            alloc::used_memory()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_and_percentages_are_correct() {
        let usage = MemoryUsage {
            used_bytes: 1_000_000,
            peak_bytes: 2_000_000,
            startup_bytes: 400_000,
            clients_bytes: 30_000,
            cluster_links_bytes: 20_000,
            scripts_bytes: 0,
            libraries_bytes: 0,
            dbs: vec![DbOverhead { db: 0, keys_table_bytes: 40_000, expires_table_bytes: 10_000 }],
            keys: 1000,
        };
        assert_eq!(usage.overhead_bytes(), 500_000);
        assert_eq!(usage.dataset_bytes(), 500_000);
        assert_eq!(usage.bytes_per_key(), 600);
        assert_eq!(usage.peak_percent(), 50.0);
        assert!((usage.dataset_percent() - 83.333).abs() < 0.001);
    }

    #[test]
    fn nothing_divides_by_zero() {
        let usage = MemoryUsage::default();
        assert_eq!((usage.bytes_per_key(), usage.dataset_bytes()), (0, 0));
        assert_eq!((usage.peak_percent(), usage.dataset_percent()), (0.0, 0.0));
    }
}
