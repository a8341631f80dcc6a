//! Finds the biggest and hottest keys for display to operators. Nothing here runs unless somebody
//! is viewing them.
//!
//! A [`BigKeySearch`] scans the keyspace in time slices. A [`KeyWatch`] repeats that search, and
//! takes the hottest keys from the command samples of a [`SlotUsage`] measurement.

use base::io::budget::TimeSlice;
use cluster::autopilot::{TOP_KEYS, TopKey, TopKeys};
use storage::keyspace::Keyspace;
use storage::value::Record;

use super::slot_usage::SlotUsage;

/// A search keeps this many keys.
const BIGGEST_MAX: usize = 20;
/// Number of keys between two checks of the clock.
const KEYS_PER_CHECK: usize = 64;
/// Longer key names are truncated.
const NAME_BYTES_MAX: usize = 200;
/// A watch searches this long in each cron run.
const SLICE_US: u64 = 1000;
/// A watch refreshes results that are this old.
const RENEW_MS: u64 = 10_000;
/// A watch ends this long after the last request for its results.
const WATCH_MS: u64 = 60_000;

/// A large key.
#[derive(Debug)]
pub struct BigKey {
    pub bytes: usize,
    pub name: Vec<u8>,
    pub kind: &'static str,
}

/// A search for the biggest keys.
#[derive(Debug, Default)]
pub struct BigKeySearch {
    pub db: usize,
    /// The cursor of SCAN in `db`.
    pub cursor: u64,
    /// The number of compared keys.
    pub seen: u64,
    /// The biggest key is first.
    pub found: Vec<BigKey>,
}

impl BigKeySearch {
    /// Continues the search for about `us` microseconds, or until the cursor returns to 0.
    pub fn step(&mut self, keyspace: &Keyspace, us: u64) {
        let slice = TimeSlice::begin(us);
        while self.db < keyspace.databases() {
            self.cursor = keyspace.db(self.db).scan(self.cursor, KEYS_PER_CHECK, |record| {
                self.seen += 1;
                if !keyspace.is_expired(record) {
                    keep_biggest(&mut self.found, record);
                }
            });
            if self.cursor == 0 || slice.is_over() {
                break;
            }
        }
    }
}

/// Adds a record to the list if it is one of the largest. The list is sorted by size.
fn keep_biggest(found: &mut Vec<BigKey>, record: &Record) {
    let bytes = record.total_bytes();
    if found.len() == BIGGEST_MAX && found.last().is_some_and(|least| least.bytes >= bytes) {
        return;
    }

    let key = record.key();
    let name = key[..key.len().min(NAME_BYTES_MAX)].to_vec();
    let place = found.partition_point(|other| other.bytes >= bytes);
    found.insert(place, BigKey { bytes, name, kind: record.kind().name() });
    found.truncate(BIGGEST_MAX);
}

/// Keeps the top keys of a primary up to date while other nodes keep requesting them.
#[derive(Debug, Default)]
pub struct KeyWatch {
    /// When the results were last requested.
    asked_ms: u64,
    search: Option<BigKeySearch>,
    /// When the last search has ended.
    searched_ms: Option<u64>,
    /// When a request last found the measurement incomplete.
    measuring_ms: u64,
    keys: TopKeys,
}

fn top_key((name, amount): (&[u8], u64)) -> TopKey {
    TopKey { name: String::from_utf8_lossy(name).into(), amount }
}

impl KeyWatch {
    /// Returns the latest results, and starts refreshing those that are old. The hot keys come from
    /// the slot measurement `usage`. `commands` is the number of commands that the node has run.
    pub fn ask(&mut self, usage: &mut Option<SlotUsage>, commands: u64, now_ms: u64) -> TopKeys {
        self.asked_ms = now_ms;
        if self.searched_ms.is_none_or(|at_ms| now_ms - at_ms >= RENEW_MS) {
            self.search.get_or_insert_default();
        }

        if let Some(last) = usage.as_ref().filter(|usage| usage.is_complete())
            && now_ms - last.began_ms < WATCH_MS
        {
            self.keys.hottest = last.hottest_keys().take(TOP_KEYS).map(top_key).collect();
        }

        // Keep a finished measurement for a while, because the planner, which balances the slots,
        // needs complete measurements from all primaries at the same time.
        usage.take_if(|usage| {
            usage.is_complete() && now_ms - usage.began_ms.max(self.measuring_ms) >= RENEW_MS
        });
        if !usage.get_or_insert_with(|| SlotUsage::begin(commands, now_ms)).is_complete() {
            self.measuring_ms = now_ms;
        }
        self.keys.clone()
    }

    /// Returns true if nobody has asked for so long that the watch should be dropped.
    pub fn is_over(&self, now_ms: u64) -> bool {
        now_ms - self.asked_ms >= WATCH_MS
    }

    /// Call this in each cron run.
    pub fn step(&mut self, keyspace: &Keyspace, now_ms: u64) {
        let Some(search) = &mut self.search else { return };
        search.step(keyspace, SLICE_US);

        let count = keyspace.databases();
        if search.cursor == 0 {
            search.db = (search.db + 1..count).find(|&db| keyspace.dbsize(db) > 0).unwrap_or(count);
        }

        let has_ended = search.db == count;
        // A search may take minutes, so the first one shows what it has found so far.
        if has_ended || self.searched_ms.is_none() {
            let keys = search.found.iter().map(|key| (&key.name[..], key.bytes as u64));
            self.keys.biggest = keys.take(TOP_KEYS).map(top_key).collect();
        }
        if has_ended {
            self.search = None;
            self.searched_ms = Some(now_ms);
        }
    }
}
