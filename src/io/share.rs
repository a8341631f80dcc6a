//! Gives background work a fifth of the event loop's time. Such work runs in slices, about one in
//! each turn. With slices of a fixed length, the work would starve whenever turns are long.

/// A slice lasts for `average time of the other work in a turn / WORK_PER_SLICE`.
const WORK_PER_SLICE: u64 = 4;
/// The average covers about this many turns. So one long turn does not cause a long slice, which
/// would delay the same clients again.
const AVERAGED_TURNS: u64 = 64;
/// The longest slice.
const SLICE_NS_MAX: u64 = 25_000_000;

/// The share of one background job. The caller chooses the clock, and the shortest slice.
#[derive(Debug, Default)]
pub struct Share {
    /// The time since which the job waits for its next slice.
    due_ns: Option<u64>,
    /// The moving average of these waits.
    average_wait_ns: u64,
}

impl Share {
    /// Notes that the job could continue at `due_ns`. The time from then until the next slice
    /// counts as other work of the loop.
    pub fn wait_from(&mut self, due_ns: u64) {
        self.due_ns = Some(due_ns);
    }

    /// Returns the length of a slice that begins at `now_ns`, in nanoseconds.
    pub fn begin_slice(&mut self, now_ns: u64) -> u64 {
        if let Some(due_ns) = self.due_ns.take() {
            let wait_ns = now_ns.saturating_sub(due_ns).min(SLICE_NS_MAX * WORK_PER_SLICE);
            self.average_wait_ns =
                (self.average_wait_ns * (AVERAGED_TURNS - 1) + wait_ns) / AVERAGED_TURNS;
        }
        self.average_wait_ns / WORK_PER_SLICE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length of the slice after turns of these lengths, in microseconds.
    fn slice_us(turns_us: &[u64]) -> u64 {
        let (mut share, mut slice_ns) = (Share::default(), 0);
        for turn_us in turns_us {
            share.wait_from(0);
            slice_ns = share.begin_slice(turn_us * 1000);
        }
        slice_ns.div_ceil(1000)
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
        assert_eq!(Share::default().begin_slice(u64::MAX), 0);
    }
}
