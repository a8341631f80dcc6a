//! Time budgets for background work that shares the event loop with clients.
//!
//! Such work runs for about one [`TimeSlice`] per event-loop iteration. Fixed-length slices would
//! starve it when iterations are long, so recurring work uses a [`TimeShare`], which scales the
//! slices with the length of the iterations.

use super::clock;

/// The rest of the loop gets this many times as much time as a slice, so a slice gets a fifth.
const WORK_PER_SLICE: u64 = 4;
/// The approximate window of the moving average, in iterations. Averaging keeps a single long
/// iteration from causing a long slice, which would delay the same clients a second time.
const AVERAGED_TURNS: u64 = 64;
/// The longest slice of a [`TimeShare`].
const SLICE_US_MAX: u64 = 25_000;

/// A bounded period of work. Callers check [`TimeSlice::is_over`] after each step rather than
/// before it, so that every slice makes progress.
#[derive(Clone, Copy, Debug)]
pub struct TimeSlice<C = fn() -> u64> {
    clock_us: C,
    began_us: u64,
    length_us: u64,
}

impl TimeSlice {
    /// Begins a slice on [`clock::monotonic_us`].
    pub fn begin(length_us: u64) -> TimeSlice {
        TimeSlice::with_clock(clock::monotonic_us, length_us)
    }
}

impl<C: Fn() -> u64> TimeSlice<C> {
    /// Begins a slice on the caller's monotonic clock.
    pub fn with_clock(clock_us: C, length_us: u64) -> Self {
        TimeSlice { began_us: clock_us(), clock_us, length_us }
    }

    /// Returns true once the slice is used up. Each call reads the clock.
    pub fn is_over(&self) -> bool {
        self.elapsed_us() >= self.length_us
    }

    /// Returns the time since the slice began, which may exceed its length.
    pub fn elapsed_us(&self) -> u64 {
        (self.clock_us)().saturating_sub(self.began_us)
    }

    /// Returns the earliest time at which the next slice may begin if the work is limited to
    /// `percent` of the total time. `percent` must not be 0.
    pub fn rest_until_us(&self, percent: u64) -> u64 {
        self.began_us + self.elapsed_us() * 100 / percent
    }
}

/// Gives recurring work a fifth of the event loop's time. The caller chooses the clock.
#[derive(Debug, Default)]
pub struct TimeShare {
    /// When the work became ready for its next slice.
    due_us: Option<u64>,
    /// The moving average of the time from `due_us` until the next slice began, which is the time
    /// that the loop spends on other work.
    average_wait_ns: u64,
}

impl TimeShare {
    /// Notes that the work could continue at `due_us`. The time from then until the next slice
    /// counts as other work of the loop.
    pub fn wait_from(&mut self, due_us: u64) {
        self.due_us = Some(due_us);
    }

    /// Ends the wait. Returns the length of a slice that begins at `now_us`.
    pub fn next_slice_us(&mut self, now_us: u64) -> u64 {
        if let Some(due_us) = self.due_us.take() {
            let wait_us = now_us.saturating_sub(due_us).min(SLICE_US_MAX * WORK_PER_SLICE);
            self.average_wait_ns =
                (self.average_wait_ns * (AVERAGED_TURNS - 1) + wait_us * 1000) / AVERAGED_TURNS;
        }
        (self.average_wait_ns / WORK_PER_SLICE).div_ceil(1000)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// The length of the slice after turns of these lengths.
    fn slice_us(turns_us: &[u64]) -> u64 {
        let (mut share, mut slice_us) = (TimeShare::default(), 0);
        for &turn_us in turns_us {
            share.wait_from(0);
            slice_us = share.next_slice_us(turn_us);
        }
        slice_us
    }

    #[test]
    fn slices_grow_with_the_turns() {
        let lengths_us = [0, 200, 40_000, 5_000_000].map(|us| slice_us(&[us; 2000]));
        assert_eq!(lengths_us, [0, 50, 10_000, 25_000]);
    }

    #[test]
    fn one_long_turn_does_not_cause_a_long_slice() {
        assert!(slice_us(&[100, 100, 4000]) < 20);
        assert!(slice_us(&[100, 100, 5_000_000]) < 500);
        assert_eq!(TimeShare::default().next_slice_us(u64::MAX), 0);
    }

    #[test]
    fn the_rest_follows_the_time_that_a_slice_has_taken() {
        let now_us = Cell::new(1000);
        let slice = TimeSlice::with_clock(|| now_us.get(), 100);
        now_us.set(1099);
        assert!(!slice.is_over());
        now_us.set(1300);
        assert!(slice.is_over());
        assert_eq!((slice.rest_until_us(10), slice.rest_until_us(100)), (4000, 1300));
    }
}
