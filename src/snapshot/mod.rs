//! The state of a node's snapshots: the last one, the progress of the current one, and whether
//! writes are refused because snapshots fail. Commands and INFO read this state. The node updates
//! it, because it does the I/O.

pub mod file;
pub mod loader;
pub mod loading;
pub mod saving;

use self::loader::LoadFigures;
use crate::config::{MaxmemoryPolicy, SavePoint};
use crate::core::Core;
use crate::keyspace::snapshot::Accesses;
use crate::log::Position;
use crate::rdb::writer::{FileOptions, Form};

/// The delay between a failed snapshot and the next automatic one (Redis:
/// CONFIG_BGSAVE_RETRY_DELAY).
const RETRY_SECONDS: u64 = 5;

/// A snapshot that is being written in the background.
#[derive(Clone, Copy, Debug)]
pub struct Saving {
    /// The start time, in seconds since the epoch.
    pub started_s: u64,
    /// The value of `Keyspace::dirty` when the snapshot began (Redis: dirty_before_bgsave).
    pub dirty_before: u64,
    /// The number of keys in the snapshot.
    pub keys_total: u64,
    /// The number of keys that were written.
    pub keys_written: u64,
    /// The memory of the copies for this snapshot, in bytes.
    pub held_bytes: u64,
    /// The maximum of `held_bytes` so far.
    pub held_peak_bytes: u64,
}

impl Saving {
    /// Updates the progress.
    pub fn update(&mut self, keys_written: u64, held_bytes: u64) {
        self.keys_written = keys_written;
        self.held_bytes = held_bytes;
        self.held_peak_bytes = self.held_peak_bytes.max(held_bytes);
    }
}

/// The state of a node's snapshots.
#[derive(Debug)]
pub struct Snapshots {
    /// The snapshot that is being written in the background.
    pub saving: Option<Saving>,
    /// The time of the last successful snapshot, in seconds since the epoch. At first, the start
    /// time of the node.
    pub last_save_s: u64,
    /// The start time of the last background snapshot, in seconds since the epoch.
    pub last_try_s: u64,
    /// False after a background snapshot has failed, until the next successful snapshot.
    pub last_ok: bool,
    /// Duration of the last background snapshot in seconds.
    pub last_seconds: Option<u64>,
    /// Whether a background snapshot must start as soon as possible (BGSAVE SCHEDULE).
    pub scheduled: bool,
    /// The number of snapshot files that were begun since the statistics were reset.
    pub saves: u64,
    /// The number of background snapshots and rewrites that were begun since the statistics were
    /// reset. Redis forks for each of them.
    pub in_background: u64,
    /// The last result of `next_number`.
    number: u64,
    /// The memory of copies that are not written yet, in bytes.
    pub copies_bytes: u64,
    /// Whether the snapshot that begins now must have a format that Redis 7.0 can read.
    pub is_for_older: bool,
    /// Whether clients wait for the snapshot before they may change a key.
    pub holds_clients: bool,
    /// The maximum memory of the copies for the last snapshot, in bytes.
    pub last_held_bytes: u64,
    /// The progress of a running load.
    pub loading: Option<LoadFigures>,
    /// The load of a new data set while clients read the old one ([`crate::replication::swapdb`]).
    pub loading_aside: Option<LoadFigures>,
    /// Number of keys that the last load skipped because they had expired.
    pub load_keys_expired: u64,
    /// Number of keys that were loaded by the last load.
    pub load_keys_loaded: u64,
}

impl Snapshots {
    /// Creates the state for a node that starts.
    pub fn new(now_s: u64) -> Self {
        Snapshots {
            saving: None,
            last_save_s: now_s,
            last_try_s: 0,
            last_ok: true,
            last_seconds: None,
            scheduled: false,
            saves: 0,
            in_background: 0,
            number: 0,
            is_for_older: false,
            copies_bytes: 0,
            holds_clients: false,
            last_held_bytes: 0,
            loading: None,
            loading_aside: None,
            load_keys_expired: 0,
            load_keys_loaded: 0,
        }
    }

    /// Returns a new number for a file name.
    pub fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Whether an automatic snapshot may start. After a failure, some seconds must pass.
    fn may_try(&self, now_s: u64) -> bool {
        self.saving.is_none()
            && (self.last_ok || now_s.saturating_sub(self.last_try_s) > RETRY_SECONDS)
    }

    /// Whether the snapshot of BGSAVE SCHEDULE must start now.
    pub fn schedule_is_due(&self, now_s: u64) -> bool {
        self.scheduled && self.may_try(now_s)
    }
}

/// The parts of the data set that a snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    pub keys: bool,
    pub functions: bool,
}

impl Contents {
    pub const ALL: Contents = Contents { keys: true, functions: true };
}

impl Core {
    /// Records the result of a snapshot in the foreground. After a success, all changes are on
    /// disk.
    pub fn note_saved(&mut self, ok: bool, now_s: u64) {
        if ok {
            self.keyspace.dirty = 0;
            self.snapshots.last_save_s = now_s;
            self.snapshots.last_ok = true;
        }
    }

    /// Records that a background snapshot has begun.
    pub fn note_saving(&mut self) {
        self.snapshots.saving = Some(self.begin_saving());
    }

    /// Counts a background snapshot or rewrite. Returns its initial progress.
    pub fn begin_saving(&mut self) -> Saving {
        self.snapshots.in_background += 1;
        Saving {
            started_s: self.now.seconds(),
            dirty_before: self.keyspace.dirty,
            keys_total: self.keyspace.total_keys(),
            keys_written: 0,
            held_bytes: 0,
            held_peak_bytes: 0,
        }
    }

    /// Records the end of a background snapshot. `ok` is `None` if it was cancelled.
    pub fn note_saving_ended(&mut self, ok: Option<bool>, now_s: u64) {
        let Some(saving) = self.snapshots.saving.take() else { return };
        self.snapshots.last_seconds = Some(now_s.saturating_sub(saving.started_s));
        match ok {
            Some(true) => {
                self.snapshots.last_held_bytes = saving.held_peak_bytes;
                // FLUSHALL may have saved and reset the counter in between.
                self.keyspace.dirty = self.keyspace.dirty.saturating_sub(saving.dirty_before);
                self.snapshots.last_save_s = now_s;
                self.snapshots.last_ok = true;
            }
            Some(false) => self.snapshots.last_ok = false,
            None => {}
        }
    }

    /// Returns a save point whose conditions are met, so that a snapshot must start now.
    pub fn save_due(&self) -> Option<SavePoint> {
        let (now_s, snapshots) = (self.now.seconds(), &self.snapshots);
        if !snapshots.may_try(now_s) || self.is_loading_any() || self.lacks_data() {
            return None;
        }
        let since_s = now_s.saturating_sub(snapshots.last_save_s);
        let dirty = self.keyspace.dirty;
        let reached = |point: &&SavePoint| {
            dirty >= u64::try_from(point.changes).unwrap_or(0)
                && since_s > u64::try_from(point.seconds).unwrap_or(0)
        };
        self.config.save.iter().find(reached).copied()
    }

    /// Whether writes are refused because snapshots fail (Redis: writeCommandsDeniedByDiskError).
    #[inline]
    pub fn writes_cannot_be_saved(&self) -> bool {
        !self.snapshots.last_ok
            && self.config.stop_writes_on_bgsave_error
            && !self.config.save.is_empty()
    }

    /// Returns the options of a snapshot that begins now. They include the values for the header of
    /// the file.
    pub fn snapshot_options(
        &self,
        form: Form,
        contents: Contents,
        used_memory: usize,
    ) -> FileOptions {
        let is_snapshot = form == Form::Rdb { is_base: false };
        let form = if is_snapshot && self.snapshots.is_for_older { Form::OlderRdb } else { form };
        let libraries = if contents.functions { self.scripts.library_texts() } else { Vec::new() };
        FileOptions {
            form,
            compress: self.config.rdbcompression,
            checksum: self.config.rdbchecksum,
            redis_version: crate::config::version::REDIS_VERSION,
            created_s: self.now.seconds(),
            used_memory,
            position: self.snapshot_position().filter(|_| is_snapshot),
            has_keys: contents.keys,
            functions: libraries,
        }
    }

    /// Returns the end of the log, if replicas may continue from there.
    fn snapshot_position(&self) -> Option<(Position, usize)> {
        let selected = self.replication.stream_db().or(self.log.selected_db());
        Some((self.replication.position(&self.log)?, selected.unwrap_or(0)))
    }

    /// Returns which access data a snapshot contains.
    pub fn snapshot_accesses(&self) -> Accesses {
        match self.config.maxmemory_policy {
            MaxmemoryPolicy::AllkeysLru | MaxmemoryPolicy::VolatileLru => Accesses::Idle,
            MaxmemoryPolicy::AllkeysLfu | MaxmemoryPolicy::VolatileLfu => Accesses::Frequency,
            MaxmemoryPolicy::AllkeysRandom
            | MaxmemoryPolicy::VolatileRandom
            | MaxmemoryPolicy::VolatileTtl
            | MaxmemoryPolicy::Noeviction => Accesses::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::core::Now;

    fn core(now_s: u64) -> Core {
        Core::new(Config::default(), Vec::new(), Now { unix_us: now_s * 1_000_000 })
    }

    fn at(core: &mut Core, now_s: u64) -> Option<(i64, i32)> {
        core.set_now(Now { unix_us: now_s * 1_000_000 });
        core.save_due().map(|point| (point.seconds, point.changes))
    }

    #[test]
    fn save_points_require_changes_and_time() {
        let mut core = core(1000);
        assert_eq!(at(&mut core, 9000), None);
        core.keyspace.dirty = 1;
        assert_eq!(at(&mut core, 4600), None);
        assert_eq!(at(&mut core, 4601), Some((3600, 1)));
        core.keyspace.dirty = 100;
        assert_eq!(at(&mut core, 1301), Some((300, 100)));
        core.keyspace.dirty = 10_000;
        assert_eq!(at(&mut core, 1061), Some((60, 10_000)));
        core.note_saved(true, 1061);
        assert_eq!(at(&mut core, 9000), None);
    }

    #[test]
    fn after_a_failure_writes_stop_and_the_next_try_waits() {
        let mut core = core(1000);
        core.keyspace.dirty = 10_000;
        at(&mut core, 2000);
        core.note_saving();
        core.snapshots.last_try_s = 2000;
        assert_eq!(at(&mut core, 2000), None, "a snapshot is being written");
        core.note_saving_ended(Some(false), 2001);
        assert!(core.writes_cannot_be_saved());
        assert_eq!(at(&mut core, 2005), None);
        assert_eq!(at(&mut core, 2006), Some((300, 100)));
        core.config.stop_writes_on_bgsave_error = false;
        assert!(!core.writes_cannot_be_saved());
        core.config.stop_writes_on_bgsave_error = true;
        core.config.save.clear();
        assert!(!core.writes_cannot_be_saved());
    }

    #[test]
    fn changes_during_a_snapshot_still_count_afterwards() {
        let mut core = core(1000);
        core.keyspace.dirty = 5;
        core.note_saving();
        core.keyspace.dirty += 3;
        core.note_saving_ended(Some(true), 1010);
        assert_eq!((core.keyspace.dirty, core.snapshots.last_save_s), (3, 1010));
        assert_eq!(core.snapshots.last_seconds, Some(10));
        core.note_saving();
        core.note_saving_ended(None, 1020);
        assert!(core.snapshots.last_ok && core.snapshots.last_save_s == 1010);
    }
}
