//! Evicts keys while used memory is above maxmemory (Redis: performEvictions).
//!
//! Eviction runs before commands and at the end of each event-loop iteration, with a time limit on
//! each call. As in Redis, it approximates the policy by sampling keys into a small pool of
//! candidates. With `noeviction`, nothing is evicted.

use base::io::budget::TimeSlice;
use base::rng::Rng;
use base::slots::SlotSet;

use super::access::Access;
use super::effects::Effects;
use super::snapshot::Snapshot;
use super::tables::db::Db;
use super::tables::slot_table::TableKind;
use super::{Key, Keyspace};
use crate::value::Record;

/// The number of candidates that are kept between calls (Redis: EVPOOL_SIZE).
const POOL_SIZE: usize = 16;
/// The number of evictions between two checks of the time.
const KEYS_PER_TIME_CHECK: usize = 16;
/// If this many sampling rounds find no candidate that still exists, a random key is evicted.
const SAMPLING_ROUNDS: usize = 16;

/// Which keys may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionScope {
    AllKeys,
    /// Keys with an expiry.
    Volatile,
}

/// maxmemory-policy: the order in which keys are evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// `noeviction`: nothing is evicted.
    #[default]
    NoEviction,
    /// The least recently used key is evicted first.
    Lru(EvictionScope),
    /// The least frequently used key is evicted first.
    Lfu(EvictionScope),
    Random(EvictionScope),
    /// `volatile-ttl`: the key that expires next is evicted first.
    VolatileTtl,
}

impl EvictionPolicy {
    /// `None` if no key may be evicted.
    pub fn scope(self) -> Option<EvictionScope> {
        match self {
            EvictionPolicy::NoEviction => None,
            EvictionPolicy::Lru(scope)
            | EvictionPolicy::Lfu(scope)
            | EvictionPolicy::Random(scope) => Some(scope),
            EvictionPolicy::VolatileTtl => Some(EvictionScope::Volatile),
        }
    }

    /// Whether the policy allows the eviction of any key of these databases.
    pub(super) fn has_victims(self, dbs: &[Db]) -> bool {
        self.victim_table().is_some_and(|of| dbs.iter().any(|db| db.counts(of).total() > 0))
    }

    /// Returns the table from which victims are drawn.
    fn victim_table(self) -> Option<TableKind> {
        self.scope().map(|scope| match scope {
            EvictionScope::AllKeys => TableKind::Keys,
            EvictionScope::Volatile => TableKind::Expires,
        })
    }
}

/// The maxmemory settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionConfig {
    /// The limit for used memory in bytes. 0 means no limit.
    pub maxmemory: usize,
    pub policy: EvictionPolicy,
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

/// The eviction state that persists between calls.
#[derive(Debug, Default)]
pub(super) struct Evictor {
    /// At most `POOL_SIZE` candidates in ascending order of their scores. Their keys may have been
    /// removed since.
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

/// Runs eviction. Borrows the parts of the keyspace needed to choose and remove keys.
pub struct Eviction<'a> {
    evictor: &'a mut Evictor,
    dbs: &'a mut [Db],
    effects: &'a mut Effects,
    snapshot: &'a mut Snapshot,
    access: &'a Access,
    rng: &'a mut Rng,
    /// The slots that are stored here but not served (`hidden.rs`). Their keys are never evicted.
    hidden: Option<&'a SlotSet>,
    cluster: bool,
}

impl<'a> Eviction<'a> {
    #[inline]
    pub(super) fn new(keyspace: &'a mut Keyspace) -> Self {
        Eviction {
            evictor: &mut keyspace.evictor,
            dbs: &mut keyspace.dbs,
            effects: &mut keyspace.effects,
            snapshot: &mut keyspace.snapshot,
            access: &keyspace.access,
            rng: &mut keyspace.rng,
            hidden: keyspace.hidden.as_deref(),
            cluster: keyspace.cluster,
        }
    }

    /// Evicts keys until `used_memory` (in bytes) is below the limit, or until the time limit given
    /// by `config.tenacity` is reached. The caller must already have subtracted memory that does
    /// not count, such as replica output buffers. `clock_us` reads the monotonic clock.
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

        let slice =
            TimeSlice::with_clock(clock_us, time_limit_us(config.tenacity).unwrap_or(u64::MAX));
        let mut freed = 0;
        let mut keys = 0usize;
        while freed < excess {
            match self.evict_one(config) {
                Some(bytes) => freed += bytes,
                None if self.effects.bin.is_pending() => return EvictionOutcome::StillRunning,
                None => return EvictionOutcome::Failed,
            }
            keys += 1;
            if keys.is_multiple_of(KEYS_PER_TIME_CHECK) && slice.is_over() {
                return EvictionOutcome::StillRunning;
            }
        }
        EvictionOutcome::Enough
    }

    /// Evicts one key. Returns the bytes that are freed, now or later.
    fn evict_one(&mut self, config: &EvictionConfig) -> Option<usize> {
        let (db, bytes) = self.choose_victim(config)?;
        let key = Key::new(&bytes, self.cluster);
        let removable = self.dbs[db].removable(&key, self.snapshot)?;
        let freed = removable.heap_bytes();
        self.effects.evicted(db, &key, removable.remove());
        Some(freed)
    }

    /// Returns the database and the name of the next key to evict.
    fn choose_victim(&mut self, config: &EvictionConfig) -> Option<(usize, Box<[u8]>)> {
        let of = config.policy.victim_table()?;
        if !config.policy.has_victims(self.dbs) {
            return None;
        }

        if !matches!(config.policy, EvictionPolicy::Random(_)) {
            for _ in 0..SAMPLING_ROUNDS {
                self.fill_pool(config, of);
                if let Some(best) = self.best_of_pool(of) {
                    return Some(best);
                }
            }
        }
        self.random_victim(of)
    }

    /// Samples keys from every database that has any in the table `of`.
    fn fill_pool(&mut self, config: &EvictionConfig, of: TableKind) {
        let Eviction { dbs, evictor, access, rng, .. } = self;
        for (index, db) in dbs.iter().enumerate() {
            if db.counts(of).total() > 0 {
                evictor.sample(config, db, index, access, rng);
            }
        }
    }

    /// Removes and returns the best candidate whose key still exists.
    fn best_of_pool(&mut self, of: TableKind) -> Option<(usize, Box<[u8]>)> {
        while let Some(Candidate { db, key, .. }) = self.evictor.pool.pop() {
            let name = Key::new(&key, self.cluster);
            let stored = self.dbs.get(db).and_then(|keys| keys.get(&name));
            if let Some(record) = stored
                && !self.hidden.is_some_and(|hidden| hidden.contains(name.slot))
                && (of == TableKind::Keys || record.has_expire())
            {
                return Some((db, key));
            }
        }
        None
    }

    /// Returns a random key. Visits the databases round-robin, skipping empty ones.
    fn random_victim(&mut self, of: TableKind) -> Option<(usize, Box<[u8]>)> {
        let db_count = self.dbs.len();
        for _ in 0..db_count {
            self.evictor.next_db = (self.evictor.next_db + 1) % db_count;
            let db = self.evictor.next_db;
            if let Some(record) = self.dbs[db].random(of, self.rng) {
                return Some((db, record.key().into()));
            }
        }
        None
    }
}

impl Evictor {
    /// Offers some random keys of `db` to the pool. `index` is the number of that database.
    fn sample(
        &mut self,
        config: &EvictionConfig,
        db: &Db,
        index: usize,
        access: &Access,
        rng: &mut Rng,
    ) {
        let Some(of) = config.policy.victim_table() else { return };
        db.sample(of, rng, config.samples, |record| {
            self.offer(score(config.policy, record, access), index, record.key());
        });
    }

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
fn score(policy: EvictionPolicy, record: &Record, access: &Access) -> u64 {
    match policy {
        EvictionPolicy::Lru(_) => access.idle_ms(record),
        EvictionPolicy::Lfu(_) => u64::from(u8::MAX) - u64::from(access.frequency(record)),
        EvictionPolicy::VolatileTtl => {
            // Maps the expiry to an unsigned number, preserving the order. The earliest expiry gets
            // the highest score.
            u64::MAX - record.expire_at().unwrap_or(i64::MAX).cast_unsigned().wrapping_add(1 << 63)
        }
        EvictionPolicy::NoEviction | EvictionPolicy::Random(_) => 0,
    }
}
