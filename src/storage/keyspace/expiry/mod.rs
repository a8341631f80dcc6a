//! Active expiry removes expired keys that no command looks up (Redis: activeExpireCycle).
//!
//! It works in short time slices, so that the event loop is not blocked when many keys expire at
//! once. As in Redis, there are two kinds of cycle. The cron starts a *slow cycle*, whose time
//! budget is spent in slices over several event-loop iterations. If expired keys are still piling
//! up after that, short *fast cycles* run between iterations. A cycle visits the databases in turn,
//! and samples each in *rounds* until few of the sampled keys are expired.
//!
//! Three other things expire: hash fields (`fields.rs`), keys that clients write to a replica
//! (`local.rs`), and the idempotent IDs of streams (`streams.rs`). The last two are scheduled in an
//! `ExpiryIndex` (`index.rs`).

pub(super) mod fields;
mod index;
pub(super) mod local;
pub(super) mod mode;
pub(super) mod streams;

use base::io::budget::{TimeShare, TimeSlice};
use base::limits::EXPIRE_SLICE_US;

use self::fields::expire_fields_in_db;
pub use self::local::{LocalKeys, expire_local_keys, schedule_local_keys};
pub use self::streams::expire_idempotent_ids;
use super::journal::IndexBatch;
use super::tables::db::Db;
use super::{ExpireMode, Keyspace};

/// The number of sampled keys in one round with active-expire-effort 1 (Redis:
/// ACTIVE_EXPIRE_CYCLE_KEYS_PER_LOOP).
const KEYS_PER_ROUND: usize = 20;
/// The largest number of buckets to visit for each sampled key.
const BUCKETS_PER_KEY: usize = 20;
/// The largest share of time for the slow cycle with active-expire-effort 1, in percent (Redis:
/// ACTIVE_EXPIRE_CYCLE_SLOW_TIME_PERC).
const SLOW_TIME_PERCENT: u64 = 25;
/// The longest duration of a fast cycle with active-expire-effort 1, in microseconds (Redis:
/// ACTIVE_EXPIRE_CYCLE_FAST_DURATION).
const FAST_US: u64 = 1000;
/// The accepted share of expired keys with active-expire-effort 1, in percent (Redis:
/// ACTIVE_EXPIRE_CYCLE_ACCEPTABLE_STALE).
const ACCEPTABLE_PERCENT: usize = 10;
/// The number of databases in one cycle. After a cycle that reached its time limit, the next cycle
/// may visit all databases (Redis: CRON_DBS_PER_CALL).
const DBS_PER_CYCLE: usize = 16;

/// active-expire-effort, from 1 to 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpireEffort(u8);

impl ExpireEffort {
    /// Creates the setting. Limits `effort` to the range from 1 to 10.
    pub fn new(effort: u8) -> Self {
        ExpireEffort(effort.clamp(1, 10))
    }

    /// The effort above the minimum, from 0 to 9.
    fn extra(self) -> u64 {
        u64::from(self.0) - 1
    }

    fn keys_per_round(self) -> usize {
        KEYS_PER_ROUND + KEYS_PER_ROUND / 4 * self.extra() as usize
    }

    fn fast_us(self) -> u64 {
        FAST_US + FAST_US / 4 * self.extra()
    }

    /// The time budget of one slow cycle, of which there are `hz` per second.
    fn slow_us(self, hz: u32) -> u64 {
        let percent = SLOW_TIME_PERCENT + 2 * self.extra();
        (percent * 1_000_000 / u64::from(hz.max(1)) / 100).max(1)
    }

    fn acceptable_percent(self) -> usize {
        ACCEPTABLE_PERCENT - self.extra() as usize
    }
}

/// The active expiry of one keyspace, with its state between two slices.
#[derive(Debug, Default)]
pub struct ActiveExpiry {
    next_db: usize,
    /// The time budget left for the slow cycle in this period; 0 if the cycle has ended.
    slow_left_us: u64,
    /// Lengthens the slices of the slow cycle while event-loop iterations are long.
    share: TimeShare,
    /// Whether the last cycle ended at its time limit.
    time_capped: bool,
    /// The start of the last fast cycle on the monotonic clock.
    last_fast_us: Option<u64>,
    /// The bytes of all keys that must be removed, without separators.
    batch: Vec<u8>,
    /// The end of each key in `batch`.
    ends: Vec<usize>,
}

/// What a cycle has found, in one database or in all.
#[derive(Clone, Copy, Debug, Default)]
struct CycleStats {
    sampled: usize,
    expired: usize,
    time_is_up: bool,
}

impl ActiveExpiry {
    /// Begins a period of the slow cycle and runs its first slice. Called `hz` times per second.
    /// `clock_us` is the monotonic clock. Returns true if the cycle has more to do. Then
    /// [`ActiveExpiry::continue_cycle`] should run soon.
    pub fn begin_cycle(
        &mut self,
        keyspace: &mut Keyspace,
        effort: ExpireEffort,
        hz: u32,
        clock_us: impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> bool {
        if !may_remove_keys(keyspace) {
            return false;
        }
        self.slow_left_us = effort.slow_us(hz);
        self.slow_slice(keyspace, effort, &clock_us, index)
    }

    /// Continues the slow cycle. If that has ended, runs a fast cycle provided that the last cycle
    /// reached its time limit or many of the sampled keys were expired. Called once per event-loop
    /// iteration. Returns the same as [`ActiveExpiry::begin_cycle`].
    pub fn continue_cycle(
        &mut self,
        keyspace: &mut Keyspace,
        effort: ExpireEffort,
        clock_us: impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> bool {
        if !may_remove_keys(keyspace) || !self.is_behind(keyspace, effort) {
            return false;
        }
        if self.slow_left_us > 0 {
            return self.slow_slice(keyspace, effort, &clock_us, index);
        }
        self.fast_cycle(keyspace, effort, &clock_us, index);
        false
    }

    /// Whether [`ActiveExpiry::continue_cycle`] may have work to do.
    #[inline]
    pub fn is_behind(&self, keyspace: &Keyspace, effort: ExpireEffort) -> bool {
        let stale_percent = keyspace.effects.stats.expired_stale_share * 100.0;
        self.slow_left_us > 0
            || self.time_capped
            || stale_percent >= effort.acceptable_percent() as f64
    }

    /// Whether there is work for the next event-loop iteration, here or in [`expire_local_keys`].
    #[inline]
    pub fn has_work(&self, keyspace: &Keyspace) -> bool {
        let local = &keyspace.effects.local;
        (self.slow_left_us > 0 && may_remove_keys(keyspace))
            || (local.is_in_use() && !keyspace.snapshot.is_full() && local.has_due(keyspace.now_ms))
    }

    /// Runs one time slice of the slow cycle. Returns whether the cycle has more to do.
    fn slow_slice(
        &mut self,
        keyspace: &mut Keyspace,
        effort: ExpireEffort,
        clock_us: &impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> bool {
        let began_us = clock_us();
        let slice_us = self.share.next_slice_us(began_us).max(EXPIRE_SLICE_US);
        let limit_us = self.slow_left_us.min(slice_us);
        let (cycle, elapsed_us) = self.timed_cycle(keyspace, effort, limit_us, clock_us, index);

        let left_us = self.slow_left_us.saturating_sub(elapsed_us.max(1));
        self.slow_left_us = if cycle.time_is_up { left_us } else { 0 };
        self.time_capped = cycle.time_is_up;
        if !cycle.time_is_up {
            self.share = TimeShare::default();
        } else if left_us == 0 {
            keyspace.effects.stats.expired_time_cap_reached += 1;
        } else {
            self.share.wait_from(began_us + elapsed_us);
        }
        self.slow_left_us > 0
    }

    /// Runs a fast cycle, unless the last one began less than twice its duration ago.
    fn fast_cycle(
        &mut self,
        keyspace: &mut Keyspace,
        effort: ExpireEffort,
        clock_us: &impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) {
        let now_us = clock_us();
        let pause_us = 2 * effort.fast_us();
        if self.last_fast_us.is_some_and(|last| now_us < last + pause_us) {
            return;
        }

        self.last_fast_us = Some(now_us);
        let (cycle, _) = self.timed_cycle(
            keyspace,
            effort,
            effort.fast_us().min(EXPIRE_SLICE_US),
            clock_us,
            index,
        );
        self.time_capped = cycle.time_is_up;
        if cycle.time_is_up {
            keyspace.effects.stats.expired_time_cap_reached += 1;
        }
    }

    /// Runs one cycle over the databases for at most `limit_us`. Returns its result and its
    /// duration.
    fn timed_cycle(
        &mut self,
        keyspace: &mut Keyspace,
        effort: ExpireEffort,
        limit_us: u64,
        clock_us: &impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> (CycleStats, u64) {
        let slice = TimeSlice::with_clock(clock_us, limit_us);
        let db_count = keyspace.dbs.len();
        let dbs_to_visit = if self.time_capped { db_count } else { db_count.min(DBS_PER_CYCLE) };
        let mut cycle = CycleStats::default();

        for _ in 0..dbs_to_visit {
            // The next cycle begins with the next database, so that all databases get the same
            // share of time.
            let db = self.next_db % db_count;
            self.next_db = db + 1;
            // Fields get half of the time, so that neither fields nor keys can use all of it.
            let has_due_fields =
                expire_fields_in_db(keyspace, db, || slice.elapsed_us() >= limit_us / 2, index);
            let in_db = self.expire_in_db(keyspace, db, effort, || slice.is_over(), index);
            cycle.sampled += in_db.sampled;
            cycle.expired += in_db.expired;
            cycle.time_is_up = in_db.time_is_up || has_due_fields;
            if cycle.time_is_up {
                break;
            }
        }

        let share = match cycle.sampled {
            0 => 0.0,
            sampled => cycle.expired as f64 / sampled as f64,
        };

        let elapsed_us = slice.elapsed_us();
        let stats = &mut keyspace.effects.stats;
        stats.expire_cycle_us += elapsed_us;
        // An exponential moving average, with the same weights as in Redis.
        stats.expired_stale_share = share * 0.05 + stats.expired_stale_share * 0.95;
        (cycle, elapsed_us)
    }

    /// Repeats rounds in one database until few of the sampled keys are expired.
    fn expire_in_db(
        &mut self,
        keyspace: &mut Keyspace,
        db: usize,
        effort: ExpireEffort,
        time_is_up: impl Fn() -> bool,
        index: IndexBatch<'_>,
    ) -> CycleStats {
        let mut cycle = CycleStats::default();
        loop {
            let expiring = keyspace.dbs[db].expires_len();
            if expiring == 0 {
                keyspace.dbs[db].avg_ttl = 0;
                return cycle;
            }

            let (sampled, expired) =
                self.expire_round(keyspace, db, expiring.min(effort.keys_per_round()));
            cycle.sampled += sampled;
            cycle.expired += expired;
            index(keyspace);
            if time_is_up() {
                cycle.time_is_up = true;
                return cycle;
            }
            if sampled > 0 && expired * 100 / sampled <= effort.acceptable_percent() {
                return cycle;
            }
        }
    }

    /// Samples about `keys` keys and removes the expired ones. Returns the number of sampled keys
    /// and of removed keys.
    fn expire_round(&mut self, keyspace: &mut Keyspace, db: usize, keys: usize) -> (usize, usize) {
        let now_ms = keyspace.now_ms;
        let dbs = &mut keyspace.dbs;
        let (sampled, ttl) = self.collect(&mut dbs[db], keys, now_ms);
        if let Some(average) = ttl {
            // A moving average in which the new sample has a weight of 2%, as in Redis.
            let before = dbs[db].avg_ttl;
            let before = if before == 0 { average } else { before };
            dbs[db].avg_ttl = before / 50 * 49 + average / 50;
        }

        let expired = self.ends.len();
        let batch = std::mem::take(&mut self.batch);
        let ends = std::mem::take(&mut self.ends);
        let mut start = 0;
        for &end in &ends {
            let key = keyspace.key(&batch[start..end]);
            start = end;
            if let Some(removable) = keyspace.dbs[db].removable(&key, &mut keyspace.snapshot) {
                keyspace.effects.expired(db, &key, removable.remove());
                keyspace.effects.stats.expired_keys_active += 1;
            }
        }
        self.batch = batch;
        self.ends = ends;
        (sampled, expired)
    }

    /// Collects expired keys from the next buckets into `batch`. Returns the number of sampled keys
    /// and the average time to live of those that have not expired.
    fn collect(&mut self, db: &mut Db, keys: usize, now_ms: i64) -> (usize, Option<i64>) {
        self.batch.clear();
        self.ends.clear();

        let mut sampled = 0;
        let mut ttl_sum = 0i64;
        let mut ttl_samples = 0;
        for _ in 0..keys * BUCKETS_PER_KEY {
            db.visit_expiring(|record| {
                sampled += 1;
                let ttl = record.expire_at().map_or(0, |at| at.saturating_sub(now_ms));
                if record.is_expired(now_ms) {
                    self.batch.extend_from_slice(record.key());
                    self.ends.push(self.batch.len());
                } else if ttl > 0 {
                    ttl_sum = ttl_sum.saturating_add(ttl);
                    ttl_samples += 1;
                }
            });

            if sampled >= keys {
                break;
            }
        }
        (sampled, ttl_sum.checked_div(ttl_samples))
    }
}

/// Whether active expiry may remove keys. It pauses while a snapshot has no room, because a removal
/// may make the snapshot copy the key.
fn may_remove_keys(keyspace: &Keyspace) -> bool {
    keyspace.expire_mode == ExpireMode::Remove && !keyspace.snapshot.is_full()
}
