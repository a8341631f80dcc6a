//! Notices a slow or hanging disk by its effect: how long changes wait for the AOF.
//!
//! The monitor follows one log offset at a time until the AOF has stored it as durably as
//! `appendfsync` requires. It therefore needs no measurement in the path of a write, works the same
//! on a primary and on a replica, and ignores an fsync that is slow but delays nobody.

use cluster::DiskHealth;

/// A change that waits for the disk this long is *late*. This is two cron runs, less some jitter.
const LATE_MS: u64 = 190;
/// A disk is judged after this much waiting at the earliest, however short the node timeout is.
const PATIENCE_MS_MIN: u64 = 2000;
/// The number of late changes that it takes to call a disk slow.
const LATE_CHANGES_MIN: u64 = 3;
/// An idle disk proves little, so it recovers this many times more slowly than a fast one.
const IDLE_DIVISOR: u64 = 10;
/// One interval between two samples counts for at most this long, since the process may have been
/// suspended. It allows for `hz 1`.
const INTERVAL_MS_MAX: u64 = 1000;
/// The limit of [`DiskMonitor::lingering`], so that a disk that has recovered soon counts as fast.
const LINGERING_MAX: u8 = 4;

/// The progress of the AOF, as log offsets.
#[derive(Clone, Copy, Debug)]
pub struct AofProgress {
    /// The end of the changes that the AOF has been given.
    pub given: u64,
    /// The end of the changes whose replies no longer wait for the AOF.
    pub stored: u64,
}

/// A change that the AOF has not stored yet.
#[derive(Debug)]
struct Awaited {
    offset: u64,
    waited_ms: u64,
    /// How much of the wait has been added to [`DiskMonitor::delay_ms`].
    counted_ms: u64,
}

/// Judges the speed of the disk that has the AOF.
#[derive(Debug, Default)]
pub struct DiskMonitor {
    awaited: Option<Awaited>,
    /// [`AofProgress::given`] and the time of the last sample.
    sampled: (u64, u64),
    /// The recent waits of late changes, less the time in which the disk was fast.
    delay_ms: u64,
    /// How many more of the recent changes have outlasted a whole interval than have not.
    lingering: u8,
    health: DiskHealth,
}

impl DiskMonitor {
    /// Whether the disk is slow or hangs. Errors are not included.
    pub fn health(&self) -> DiskHealth {
        self.health
    }

    /// Whether most recent changes were stored within one interval between samples, which is half
    /// of the wait that counts toward a slow disk.
    pub fn is_fast(&self) -> bool {
        self.lingering == 0 && self.health == DiskHealth::Ok
    }

    /// Call this ten times a second. `progress` is `None` unless the AOF is complete and in use.
    pub fn sample(&mut self, progress: Option<AofProgress>, node_timeout_ms: u64, now_ms: u64) {
        let Some(AofProgress { given, stored }) = progress else {
            *self = DiskMonitor::default();
            return;
        };
        let patience_ms = node_timeout_ms.max(PATIENCE_MS_MIN);
        let (old_given, old_ms) = std::mem::replace(&mut self.sampled, (given, now_ms));
        let elapsed_ms = now_ms.saturating_sub(old_ms).min(INTERVAL_MS_MAX);

        // A full sync may have restarted the log at a lower offset.
        let ended = self.awaited.take_if(|change| change.offset <= stored || change.offset > given);
        if let Some(change) = &mut self.awaited {
            if change.waited_ms == 0 {
                self.lingering = LINGERING_MAX.min(self.lingering + 1);
            }
            change.waited_ms += elapsed_ms;
            if change.waited_ms >= LATE_MS {
                let counted_ms = change.waited_ms.min(patience_ms / LATE_CHANGES_MIN + 1);
                self.delay_ms += counted_ms.saturating_sub(change.counted_ms);
                change.counted_ms = counted_ms;
            }
        } else {
            let was_fast = match ended {
                Some(change) => change.waited_ms == 0,
                None => given != old_given && given <= stored,
            };
            self.lingering = self.lingering.saturating_sub(was_fast.into());
            let relief_ms = if was_fast { elapsed_ms } else { elapsed_ms / IDLE_DIVISOR };
            self.delay_ms = self.delay_ms.saturating_sub(relief_ms);
            if given > stored {
                self.awaited = Some(Awaited { offset: given, waited_ms: 0, counted_ms: 0 });
            }
        }
        self.delay_ms = self.delay_ms.min(patience_ms);

        let hangs = self.awaited.as_ref().is_some_and(|change| change.waited_ms >= patience_ms);
        let stays_slow = self.health == DiskHealth::Slow && self.delay_ms > 0;
        self.health = if hangs {
            DiskHealth::Failing
        } else if stays_slow || self.delay_ms == patience_ms {
            DiskHealth::Slow
        } else {
            DiskHealth::Ok
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One client that writes again as soon as the disk has stored its last write.
    #[derive(Default)]
    struct Bench {
        monitor: DiskMonitor,
        now_ms: u64,
        stored: u64,
    }

    impl Bench {
        /// Makes `count` writes, each of which is unfinished in `samples` samples.
        fn write(&mut self, count: u64, samples: u64) -> DiskHealth {
            for _ in 0..count {
                for _ in 0..samples {
                    self.now_ms += 100;
                    let progress = AofProgress { given: self.stored + 1, stored: self.stored };
                    self.monitor.sample(Some(progress), 5000, self.now_ms);
                }
                self.stored += 1;
            }
            self.monitor.health()
        }
    }

    #[test]
    fn a_disk_is_slow_only_while_it_keeps_delaying_writes() {
        let mut bench = Bench::default();
        assert_eq!(bench.write(1000, 1), DiskHealth::Ok);
        assert_eq!(bench.write(2, 40), DiskHealth::Ok, "two pauses are no pattern");
        assert_eq!(bench.write(50, 1), DiskHealth::Ok);

        assert!(bench.monitor.is_fast());
        assert_eq!(bench.write(1000, 2), DiskHealth::Ok);
        assert!(!bench.monitor.is_fast());

        assert_eq!(bench.write(30, 3), DiskHealth::Slow);
        assert_eq!(bench.write(10, 1), DiskHealth::Slow);
        assert_eq!(bench.write(50, 1), DiskHealth::Ok);
    }

    #[test]
    fn a_disk_that_hangs_fails_until_it_answers() {
        let mut bench = Bench::default();
        assert_eq!(bench.write(1, 51), DiskHealth::Failing);
        assert_eq!(bench.write(1, 1), DiskHealth::Ok);
    }
}
