//! The statistics for INFO, MEMORY STATS and MEMORY DOCTOR.

use base::alloc;
use storage::keyspace::Keyspace;

use super::Memory;

/// Size in bytes of a bucket in the key table of a database, and its number of entries.
const BUCKET_BYTES: usize = 64;
const SLOTS_PER_BUCKET: usize = 7;
/// A cached table size stays valid until the number of entries changes by `1 / RECOUNT_DIVISOR`.
const RECOUNT_DIVISOR: usize = 64;

/// Memory of one database without its keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbOverhead {
    pub db: usize,
    pub keys_table_bytes: usize,
    pub expires_table_bytes: usize,
    /// The number of entries in both tables when they were counted.
    entries: usize,
}

/// A breakdown of `used_memory`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    pub used_bytes: usize,
    pub peak_bytes: usize,
    /// Memory in use before the first client connected.
    pub startup_bytes: usize,
    pub clients_bytes: usize,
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
        let fixed = self.startup_bytes + self.clients_bytes + self.cluster_links_bytes;
        fixed + self.scripts_bytes + self.libraries_bytes + self.tables_bytes()
    }

    /// Returns the memory of the hash tables of all databases.
    pub fn tables_bytes(&self) -> usize {
        self.dbs.iter().map(|db| db.keys_table_bytes + db.expires_table_bytes).sum()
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

impl Memory {
    /// Updates the peak memory. The first call also records the startup memory, so it must happen
    /// before the first client connects.
    pub fn update_peak(&mut self, now_s: u64) {
        let used = alloc::used_memory();
        if self.startup_bytes == 0 {
            self.startup_bytes = used;
        }
        if used > self.peak_bytes {
            self.peak_bytes = used;
            self.peak_s = now_s;
        }
    }

    /// When `update_peak` saw the peak, as Unix time in seconds.
    pub fn peak_s(&self) -> u64 {
        self.peak_s
    }

    /// Returns the statistics that this module knows. The caller fills in the others.
    pub fn usage(&self) -> MemoryUsage {
        let used_bytes = alloc::used_memory();
        let startup_bytes = self.startup_bytes;
        let peak_bytes = self.peak_bytes.max(used_bytes);
        MemoryUsage { used_bytes, peak_bytes, startup_bytes, ..MemoryUsage::default() }
    }

    pub fn bus_input_bytes(&self) -> usize {
        self.bus_input_bytes
    }

    /// Notes that the buffer for an incomplete cluster bus packet has changed from `before` to
    /// `now` bytes.
    pub fn on_bus_input(&mut self, before: usize, now: usize) {
        self.bus_input_bytes = self.bus_input_bytes + now - before;
    }

    /// Returns the overhead of each non-empty database. In a cluster, measuring it visits every
    /// slot with keys, so the last result is reused while a database keeps about the same size.
    pub fn dbs(&self, keyspace: &Keyspace) -> Vec<DbOverhead> {
        let last = self.dbs.take();
        let filled = (0..keyspace.databases()).filter(|&db| keyspace.dbsize(db) > 0);
        let dbs = filled.map(|db| {
            let entries = keyspace.dbsize(db) + keyspace.db(db).expires_len();
            if keyspace.is_cluster()
                && let Ok(at) = last.binary_search_by_key(&db, |overhead| overhead.db)
                && last[at].entries.abs_diff(entries) < entries / RECOUNT_DIVISOR
            {
                return last[at];
            }

            let [keys_table_bytes, expires_table_bytes] = keyspace.db(db).table_bytes();
            DbOverhead { db, keys_table_bytes, expires_table_bytes, entries }
        });

        let dbs: Vec<_> = dbs.collect();
        self.dbs.replace(dbs.clone());
        dbs
    }

    /// Logs the size of each non-empty database at debug level, in Redis's format.
    pub fn log_dbs(&self, keyspace: &Keyspace) {
        for DbOverhead { db, keys_table_bytes, .. } in self.dbs(keyspace) {
            let keys = keyspace.dbsize(db);
            let expires = keyspace.db(db).expires_len();
            // Counting the real buckets would block the event loop, so this is an estimate.
            let slots = keys_table_bytes / BUCKET_BYTES * SLOTS_PER_BUCKET;
            log::debug!("DB {db}: {keys} keys ({expires} volatile) in {slots} slots HT.");
        }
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
            dbs: vec![DbOverhead {
                db: 0,
                keys_table_bytes: 40_000,
                expires_table_bytes: 10_000,
                entries: 1000,
            }],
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
