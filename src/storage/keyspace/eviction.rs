//! Evicts keys while used memory is above maxmemory (Redis: performEvictions).
//!
//! Eviction runs before commands and at the end of each event-loop iteration, with a time limit on
//! each call. As in Redis, it approximates the policy by sampling keys into a small pool of
//! candidates. With `noeviction`, nothing is evicted. Blessed keys are never candidates
//! (`tables/blessed.rs`).
//!
//! Each database has its own policy (`policy.rs`). Databases with the same [`EvictionOrder`] share
//! a pool, so their keys compete directly. An idle time cannot be compared with a frequency or a
//! TTL, so each eviction first draws an order, weighted by the number of keys that it may evict.

use base::io::budget::TimeSlice;
use base::rng::Rng;

use super::access::Access;
use super::effects::Effects;
use super::hidden::HiddenSlots;
use super::policy::{EvictionOrder, EvictionPolicies, EvictionPolicy, EvictionScope};
use super::snapshot::Snapshot;
use super::tables::db::Db;
use super::tables::slot_table::TableKind;
use super::{Key, Keyspace, Sharding};
use crate::value::Record;

/// The number of candidates that are kept between calls (Redis: EVPOOL_SIZE).
const POOL_SIZE: usize = 16;
/// The number of evictions between two checks of the time.
const KEYS_PER_TIME_CHECK: usize = 16;
/// If this many sampling rounds find no candidate that still exists, a random key is evicted.
const SAMPLING_ROUNDS: usize = 16;
/// The number of keys from which the size of a database is estimated.
const SIZE_SAMPLES: usize = 64;

/// Tells which keys the policies allow to be evicted. Hidden and blessed keys are left out.
#[derive(Clone, Copy)]
pub struct EvictableKeys<'a> {
    pub(super) dbs: &'a [Db],
    pub(super) policies: &'a EvictionPolicies,
}

impl EvictableKeys<'_> {
    pub fn contains(self, db: usize, record: &Record) -> bool {
        self.policies.of(db).may_evict(record)
    }

    pub fn is_empty(self) -> bool {
        self.counts().iter().all(|&count| count == 0)
    }

    /// Whether every database with keys has an `allkeys-` policy, and no key is blessed.
    pub fn is_everything(self) -> bool {
        if self.dbs.iter().any(|db| db.blessed_len(TableKind::Keys) > 0) {
            return false;
        }

        let is_allkeys = |policy: EvictionPolicy| policy.scope() == Some(EvictionScope::AllKeys);
        self.policies.common(is_allkeys).unwrap_or_else(|| {
            self.dbs.iter().enumerate().all(|(index, db)| {
                is_allkeys(self.policies.of(index)) || db.counts(TableKind::Keys).total() == 0
            })
        })
    }

    /// Estimates the memory of the evictable keys. Rare large keys are likely to be missed.
    pub fn estimated_bytes(self) -> usize {
        self.estimate(|policy, db| policy.victim_table().map(|of| (of, db.unblessed_len(of))))
    }

    /// Estimates the memory of blessed keys and of the databases with `noeviction` in the same way.
    pub fn estimated_protected_bytes(self) -> usize {
        self.estimate(|policy, db| {
            let count = match policy {
                EvictionPolicy::NoEviction => db.counts(TableKind::Keys).total(),
                EvictionPolicy::Evict(..) => db.blessed_len(TableKind::Keys),
            };
            Some((TableKind::Keys, count))
        })
    }

    /// `keys_of` returns the table to sample, and the number of its keys that count.
    fn estimate(self, keys_of: fn(EvictionPolicy, &Db) -> Option<(TableKind, usize)>) -> usize {
        // With a fixed seed, the estimate only changes if the keys do.
        let mut rng = Rng::seeded(0);
        let mut total = 0usize;
        for (index, db) in self.dbs.iter().enumerate() {
            let Some((of, count @ 1..)) = keys_of(self.policies.of(index), db) else { continue };
            let mut sampled = 0;
            let mut bytes = 0;
            db.sample(of, &mut rng, SIZE_SAMPLES, |record| {
                sampled += 1;
                bytes += record.total_bytes();
            });
            total = total.saturating_add((bytes / sampled.max(1)).saturating_mul(count));
        }
        total
    }

    /// Returns the number of evictable keys for each [`EvictionOrder`].
    fn counts(self) -> [usize; EvictionOrder::ALL.len()] {
        let mut counts = [0; EvictionOrder::ALL.len()];
        for (index, db) in self.dbs.iter().enumerate() {
            let policy = self.policies.of(index);
            if let (Some(order), Some(of)) = (policy.order(), policy.victim_table()) {
                counts[order as usize] += db.unblessed_len(of);
            }
        }
        counts
    }
}

/// The maxmemory settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionConfig {
    /// The limit for used memory in bytes. 0 means no limit.
    pub maxmemory: usize,
    /// Whether all databases are treated as if they had `noeviction`.
    pub keeps_all_keys: bool,
    /// maxmemory-samples: the number of keys that are compared for each eviction.
    pub samples: usize,
    /// maxmemory-eviction-tenacity, 0 to 100: a greater value allows more time per call.
    pub tenacity: u32,
}

/// The result of [`Eviction::run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionOutcome {
    /// Memory is below the limit.
    Enough,
    /// Memory is still above the limit, but more keys can be evicted or the background thread is
    /// freeing memory. The caller must call again soon.
    StillRunning,
    /// Memory is above the limit and no key can be evicted.
    Failed,
}

/// A sampled key in the eviction pool.
#[derive(Debug)]
struct Candidate {
    /// The candidate with the highest score is evicted first.
    score: u64,
    db: usize,
    key: Box<[u8]>,
}

/// The eviction state that persists between calls, for each [`EvictionOrder`].
pub(super) type Evictors = [Evictor; EvictionOrder::ALL.len()];

#[derive(Debug, Default)]
pub(super) struct Evictor {
    /// At most `POOL_SIZE` candidates in ascending order of their scores. Their keys may have been
    /// removed since, and the policies of their databases may have changed.
    pool: Vec<Candidate>,
    /// The round-robin position of `Eviction::random_victim`.
    next_db: usize,
}

/// Returns the time limit of a call in microseconds, which grows linearly up to a tenacity of 10
/// and by 15% per step after that (Redis: evictionTimeLimitUs). `None` means no limit.
fn time_limit_us(tenacity: u32) -> Option<u64> {
    match tenacity {
        0..=10 => Some(50 * u64::from(tenacity)),
        11..=99 => Some((500.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64),
        _ => None,
    }
}

impl EvictionConfig {
    /// Begins the time that one call may take.
    pub fn time_slice<C: Fn() -> u64>(&self, clock_us: C) -> TimeSlice<C> {
        TimeSlice::with_clock(clock_us, time_limit_us(self.tenacity).unwrap_or(u64::MAX))
    }
}

/// Runs eviction. Borrows the parts of the keyspace needed to choose and remove keys.
pub struct Eviction<'a> {
    evictors: &'a mut Evictors,
    dbs: &'a mut [Db],
    effects: &'a mut Effects,
    snapshot: &'a mut Snapshot,
    access: &'a Access,
    rng: &'a mut Rng,
    /// The slots that are stored here but not served (`hidden.rs`). Their keys are never evicted.
    hidden: &'a HiddenSlots,
    cluster: bool,
    sharding: &'a Sharding,
}

impl<'a> Eviction<'a> {
    #[inline]
    pub(super) fn new(keyspace: &'a mut Keyspace) -> Self {
        Eviction {
            evictors: &mut keyspace.evictors,
            dbs: &mut keyspace.dbs,
            effects: &mut keyspace.effects,
            snapshot: &mut keyspace.snapshot,
            access: &keyspace.access,
            rng: &mut keyspace.rng,
            hidden: &keyspace.hidden,
            cluster: keyspace.cluster,
            sharding: &keyspace.sharding,
        }
    }

    /// Evicts keys until `used_memory` (in bytes) is below the limit, or until the time limit given
    /// by `config.tenacity` is reached. The caller must already have subtracted memory that does
    /// not count, such as replica output buffers. `clock_us` reads the monotonic clock.
    ///
    /// If indexes read the journal, this stops after one batch of keys, because removing their
    /// documents takes time and frees memory too.
    #[inline]
    pub fn run(
        self,
        config: &EvictionConfig,
        used_memory: usize,
        clock_us: impl Fn() -> u64,
    ) -> EvictionOutcome {
        // Memory that the background thread is about to free already counts as free.
        let used = used_memory.saturating_sub(self.effects.bin.pending_bytes());
        let excess = if config.maxmemory == 0 { 0 } else { used.saturating_sub(config.maxmemory) };

        // With maxmemory, every command gets here, and most have nothing to do.
        if excess == 0 && self.effects.stats.eviction_exceeded_since_us.is_none() {
            return EvictionOutcome::Enough;
        }
        self.evict_and_record(config, excess, clock_us)
    }

    /// Frees `excess` bytes, and records how long memory has been above the limit.
    #[inline(never)]
    fn evict_and_record(
        mut self,
        config: &EvictionConfig,
        excess: usize,
        clock_us: impl Fn() -> u64,
    ) -> EvictionOutcome {
        let result = self.evict(config, excess, &clock_us);

        let stats = &mut self.effects.stats;
        match (result, stats.eviction_exceeded_since_us) {
            (EvictionOutcome::Enough, Some(since)) => {
                stats.eviction_exceeded_us += clock_us().saturating_sub(since);
                stats.eviction_exceeded_since_us = None;
            }
            (EvictionOutcome::StillRunning | EvictionOutcome::Failed, None) => {
                stats.eviction_exceeded_since_us = Some(clock_us());
            }
            _ => {}
        }
        result
    }

    /// Evicts keys until `excess` bytes are freed, the time is up, or no key can be evicted.
    fn evict(
        &mut self,
        config: &EvictionConfig,
        excess: usize,
        clock_us: &impl Fn() -> u64,
    ) -> EvictionOutcome {
        if excess == 0 {
            return EvictionOutcome::Enough;
        }

        let slice = config.time_slice(clock_us);
        let mut freed = 0;
        let mut keys = 0usize;
        while freed < excess {
            match self.evict_one(config) {
                Some(bytes) => freed += bytes,
                None if self.effects.bin.is_pending() => return EvictionOutcome::StillRunning,
                None => return EvictionOutcome::Failed,
            }
            keys += 1;
            if keys.is_multiple_of(KEYS_PER_TIME_CHECK)
                && freed < excess
                && self.effects.journal.has_indexes()
            {
                return EvictionOutcome::StillRunning;
            }
            if keys.is_multiple_of(KEYS_PER_TIME_CHECK) && slice.is_over() {
                return EvictionOutcome::StillRunning;
            }
        }
        EvictionOutcome::Enough
    }

    /// Evicts one key. Returns the bytes that are freed, now or later, or `None` if no key may be
    /// evicted. Returns 0 if the search among blessed keys needs another call.
    fn evict_one(&mut self, config: &EvictionConfig) -> Option<usize> {
        if config.keeps_all_keys {
            return None;
        }

        let order = self.choose_order()?;
        let Some((db, bytes)) = self.choose_victim(order, config.samples) else { return Some(0) };
        let key = Key::new(&bytes, self.cluster);
        let removable = self.dbs[db].removable(&key, self.snapshot)?;
        let freed = removable.heap_bytes();
        self.effects.evicted(db, &key, removable.remove());
        Some(freed)
    }

    /// Returns the database and the name of the next key to evict.
    fn choose_victim(
        &mut self,
        order: EvictionOrder,
        samples: usize,
    ) -> Option<(usize, Box<[u8]>)> {
        if order != EvictionOrder::Random {
            for _ in 0..SAMPLING_ROUNDS {
                self.fill_pool(order, samples);
                if let Some(best) = self.best_of_pool(order) {
                    return Some(best);
                }
            }
        }
        self.random_victim(order)
    }

    /// Returns the order that applies to a random evictable key, or `None` if there is no such key.
    fn choose_order(&mut self) -> Option<EvictionOrder> {
        let policies = self.access.policies();
        if let Some(order) = policies.common(EvictionPolicy::order) {
            let has_victims = |&order: &EvictionOrder| {
                (0..self.dbs.len()).any(|db| self.victim_table(db, order).is_some())
            };
            return order.filter(has_victims);
        }

        let counts = EvictableKeys { dbs: self.dbs, policies }.counts();
        let total: usize = counts.iter().sum();
        let mut position = self.rng.below(total.max(1) as u64) as usize;
        for order in EvictionOrder::ALL {
            match position.checked_sub(counts[order as usize]) {
                Some(rest) => position = rest,
                None => return Some(order),
            }
        }
        None
    }

    /// Returns the table with the evictable keys of a database, if it has any and uses `order`.
    fn victim_table(&self, db: usize, order: EvictionOrder) -> Option<TableKind> {
        let keys = &self.dbs[db];
        if keys.counts(TableKind::Keys).total() == 0 {
            return None;
        }

        let policy = self.access.policies().of(db);
        let of = policy.victim_table()?;
        if policy.order() == Some(order) && keys.unblessed_len(of) > 0 { Some(of) } else { None }
    }

    /// Offers some random keys of every database that uses `order` to the pool of that order.
    fn fill_pool(&mut self, order: EvictionOrder, samples: usize) {
        for db in 0..self.dbs.len() {
            let Some(of) = self.victim_table(db, order) else { continue };
            let evictor = &mut self.evictors[order as usize];
            self.dbs[db].sample_unblessed(of, self.rng, samples, |record| {
                evictor.offer(score(order, record, self.access), db, record.key());
            });
        }
    }

    /// Removes and returns the best candidate that may still be evicted.
    fn best_of_pool(&mut self, order: EvictionOrder) -> Option<(usize, Box<[u8]>)> {
        while let Some(Candidate { db, key, .. }) = self.evictors[order as usize].pool.pop() {
            let name = Key::new(&key, self.cluster);
            let slot = self.sharding.slot_of_db(db).unwrap_or(name.slot);
            let policy = self.access.policies().of(db);
            if let Some(record) = self.dbs[db].get(&name)
                && !self.hidden.contains(slot)
                && policy.order() == Some(order)
                && policy.may_evict(record)
            {
                return Some((db, key));
            }
        }
        None
    }

    /// Returns a random key. Visits the databases that use `order` round-robin.
    fn random_victim(&mut self, order: EvictionOrder) -> Option<(usize, Box<[u8]>)> {
        let db_count = self.dbs.len();
        for _ in 0..db_count {
            let evictor = &mut self.evictors[order as usize];
            evictor.next_db = (evictor.next_db + 1) % db_count;
            let db = evictor.next_db;
            let Some(of) = self.victim_table(db, order) else { continue };
            let record = self.dbs[db].random(of, self.rng)?;
            if !record.is_blessed() {
                return Some((db, record.key().into()));
            }

            let mut victim = None;
            self.dbs[db].sample_unblessed(of, self.rng, 1, |record| {
                victim = Some((db, record.key().into()));
            });
            return victim;
        }
        None
    }
}

impl Evictor {
    /// Adds a candidate if the pool has room or if its score is above the lowest one.
    fn offer(&mut self, score: u64, db: usize, key: &[u8]) {
        let at = self.pool.partition_point(|candidate| candidate.score < score);
        let full = self.pool.len() == POOL_SIZE;
        if full && at == 0 {
            return;
        }

        let key = key.into();
        if full {
            // Make room by dropping the candidate with the lowest score.
            self.pool[..at].rotate_left(1);
            self.pool[at - 1] = Candidate { score, db, key };
        } else {
            self.pool.insert(at, Candidate { score, db, key });
        }
    }
}

/// Rates a record. The higher the score, the sooner it is evicted.
fn score(order: EvictionOrder, record: &Record, access: &Access) -> u64 {
    match order {
        EvictionOrder::Lru | EvictionOrder::Lrm => access.idle_ms(record),
        EvictionOrder::Lfu => u64::from(u8::MAX) - u64::from(access.frequency(record)),
        EvictionOrder::Ttl => {
            // Maps the expiry to an unsigned number, preserving the order. The earliest expiry gets
            // the highest score.
            u64::MAX - record.expire_at().unwrap_or(i64::MAX).cast_unsigned().wrapping_add(1 << 63)
        }
        EvictionOrder::Random => 0,
    }
}
