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

/// The state of the active expiry between two slices.
#[derive(Debug, Default)]
pub(super) struct Expirer {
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

/// What one pass over the databases has found.
#[derive(Clone, Copy, Debug, Default)]
struct CycleStats {
    sampled: usize,
    expired: usize,
    time_is_up: bool,
}

impl Keyspace {
    /// Begins a period of the slow cycle and runs its first slice. Called `hz` times per second.
    /// `clock_us` is the monotonic clock. Returns true if the cycle has more to do. Then
    /// [`Keyspace::expire_between_turns`] should run soon.
    pub fn expire_cycle(
        &mut self,
        effort: ExpireEffort,
        hz: u32,
        clock_us: impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> bool {
        if !self.expires_actively() {
            return false;
        }
        self.expirer.slow_left_us = effort.slow_us(hz);
        self.slow_slice(effort, &clock_us, index)
    }

    /// Continues the slow cycle. If that has ended, runs a fast cycle provided that the last cycle
    /// reached its time limit or many of the sampled keys were expired. Called once per event-loop
    /// iteration. Returns the same as [`Keyspace::expire_cycle`].
    pub fn expire_between_turns(
        &mut self,
        effort: ExpireEffort,
        clock_us: impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> bool {
        if !self.expires_actively() || !self.is_expiry_behind(effort) {
            return false;
        }
        if self.expirer.slow_left_us > 0 {
            return self.slow_slice(effort, &clock_us, index);
        }
        self.fast_cycle(effort, &clock_us, index);
        false
    }

    /// Whether [`Keyspace::expire_between_turns`] may have work to do.
    #[inline]
    pub fn is_expiry_behind(&self, effort: ExpireEffort) -> bool {
        let stale_percent = self.effects.stats.expired_stale_share * 100.0;
        self.expirer.slow_left_us > 0
            || self.expirer.time_capped
            || stale_percent >= effort.acceptable_percent() as f64
    }

    /// Whether active expiry has work for the next event-loop iteration.
    #[inline]
    pub fn has_expiry_work(&self) -> bool {
        (self.expirer.slow_left_us > 0 && self.expires_actively())
            || (self.has_local_keys() && self.has_due_local_keys())
    }

    /// Whether active expiry may remove keys. It pauses while a snapshot has no room, because a
    /// removal may make the snapshot copy the key.
    fn expires_actively(&self) -> bool {
        self.expire_mode == ExpireMode::Remove && !self.snapshot.is_full()
    }

    /// Runs one time slice of the slow cycle. Returns whether the cycle has more to do.
    fn slow_slice(
        &mut self,
        effort: ExpireEffort,
        clock_us: &impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> bool {
        let began_us = clock_us();
        let slice_us = self.expirer.share.next_slice_us(began_us).max(EXPIRE_SLICE_US);
        let limit_us = self.expirer.slow_left_us.min(slice_us);
        let (cycle, elapsed_us) = self.timed_cycle(effort, limit_us, clock_us, index);

        let left_us = self.expirer.slow_left_us.saturating_sub(elapsed_us.max(1));
        self.expirer.slow_left_us = if cycle.time_is_up { left_us } else { 0 };
        self.expirer.time_capped = cycle.time_is_up;
        if !cycle.time_is_up {
            self.expirer.share = TimeShare::default();
        } else if left_us == 0 {
            self.effects.stats.expired_time_cap_reached += 1;
        } else {
            self.expirer.share.wait_from(began_us + elapsed_us);
        }
        self.expirer.slow_left_us > 0
    }

    /// Runs a fast cycle, unless the last one began less than twice its duration ago.
    fn fast_cycle(
        &mut self,
        effort: ExpireEffort,
        clock_us: &impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) {
        let now_us = clock_us();
        let pause_us = 2 * effort.fast_us();
        if self.expirer.last_fast_us.is_some_and(|last| now_us < last + pause_us) {
            return;
        }

        self.expirer.last_fast_us = Some(now_us);
        let (cycle, _) =
            self.timed_cycle(effort, effort.fast_us().min(EXPIRE_SLICE_US), clock_us, index);
        self.expirer.time_capped = cycle.time_is_up;
        if cycle.time_is_up {
            self.effects.stats.expired_time_cap_reached += 1;
        }
    }

    /// Runs one cycle over the databases for at most `limit_us`. Returns its result and its
    /// duration.
    fn timed_cycle(
        &mut self,
        effort: ExpireEffort,
        limit_us: u64,
        clock_us: &impl Fn() -> u64,
        index: IndexBatch<'_>,
    ) -> (CycleStats, u64) {
        let slice = TimeSlice::with_clock(clock_us, limit_us);
        let db_count = self.dbs.len();
        let dbs_to_visit =
            if self.expirer.time_capped { db_count } else { db_count.min(DBS_PER_CYCLE) };
        let mut cycle = CycleStats::default();

        for _ in 0..dbs_to_visit {
            // The next cycle begins with the next database, so that all databases get the same
            // share of time.
            let db = self.expirer.next_db % db_count;
            self.expirer.next_db = db + 1;
            // Fields get half of the time, so that neither fields nor keys can use all of it.
            let has_due_fields =
                self.expire_fields_in_db(db, || slice.elapsed_us() >= limit_us / 2, index);
            self.expire_in_db(db, effort, &mut cycle, || slice.is_over(), index);
            cycle.time_is_up |= has_due_fields;
            if cycle.time_is_up {
                break;
            }
        }

        let share = match cycle.sampled {
            0 => 0.0,
            sampled => cycle.expired as f64 / sampled as f64,
        };

        let elapsed_us = slice.elapsed_us();
        let stats = &mut self.effects.stats;
        stats.expire_cycle_us += elapsed_us;
        // An exponential moving average, with the same weights as in Redis.
        stats.expired_stale_share = share * 0.05 + stats.expired_stale_share * 0.95;
        (cycle, elapsed_us)
    }

    /// Repeats rounds in one database until few of the sampled keys are expired.
    fn expire_in_db(
        &mut self,
        db: usize,
        effort: ExpireEffort,
        cycle: &mut CycleStats,
        time_is_up: impl Fn() -> bool,
        index: IndexBatch<'_>,
    ) {
        loop {
            let expiring = self.expires_len(db);
            if expiring == 0 {
                self.dbs[db].avg_ttl = 0;
                return;
            }

            let (sampled, expired) = self.expire_round(db, expiring.min(effort.keys_per_round()));
            cycle.sampled += sampled;
            cycle.expired += expired;
            index(self);
            if time_is_up() {
                cycle.time_is_up = true;
                return;
            }
            if sampled > 0 && expired * 100 / sampled <= effort.acceptable_percent() {
                return;
            }
        }
    }

    /// Samples about `keys` keys and removes the expired ones. Returns the number of sampled keys
    /// and of removed keys.
    fn expire_round(&mut self, db: usize, keys: usize) -> (usize, usize) {
        let now_ms = self.now_ms;
        let Keyspace { dbs, expirer, .. } = self;
        let (sampled, ttl) = expirer.collect(&mut dbs[db], keys, now_ms);
        if let Some(average) = ttl {
            // A moving average in which the new sample has a weight of 2%, as in Redis.
            let before = dbs[db].avg_ttl;
            let before = if before == 0 { average } else { before };
            dbs[db].avg_ttl = before / 50 * 49 + average / 50;
        }

        let expired = self.expirer.ends.len();
        let batch = std::mem::take(&mut self.expirer.batch);
        let ends = std::mem::take(&mut self.expirer.ends);
        let mut start = 0;
        for &end in &ends {
            let key = self.key(&batch[start..end]);
            start = end;
            if let Some(removable) = self.dbs[db].removable(&key, &mut self.snapshot) {
                self.effects.expired(db, &key, removable.remove());
                self.effects.stats.expired_keys_active += 1;
            }
        }
        self.expirer.batch = batch;
        self.expirer.ends = ends;
        (sampled, expired)
    }

    /// Returns the moving average of the time to live of a database's keys, in milliseconds (INFO:
    /// avg_ttl).
    pub fn avg_ttl_ms(&self, db: usize) -> i64 {
        self.dbs[db].avg_ttl
    }
}

impl Expirer {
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
