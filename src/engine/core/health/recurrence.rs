//! Decides whether repeated events, such as refused requests, amount to a health issue.
//!
//! A brief burst is no issue, because every failover causes one. An issue also outlasts the pauses
//! between its events, so that it does not flap for an application that retries only now and then.
//! Together, these rules bound how often an issue is logged and broadcast.

/// Events count only if they are this far apart, so an issue needs twice this time to begin.
const SPACING_MS: u64 = 1500;
/// Events that are further apart than this are unrelated.
const GAP_MS_MAX: u64 = 90_000;
/// An issue lasts at least this long after the last event that has counted.
const HOLD_MS_MIN: u64 = 10_000;

/// The recent history of one kind of event.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recurrence {
    /// When the last event that has counted happened.
    last_ms: Option<u64>,
    /// The time between that event and the one before it, if they were related.
    gap_ms: Option<u64>,
    /// When the issue ends, unless the event happens again.
    until_ms: u64,
}

impl Recurrence {
    pub(super) fn note(&mut self, now_ms: u64) {
        let gap_ms = self.last_ms.map(|last_ms| now_ms.saturating_sub(last_ms));
        if gap_ms.is_some_and(|gap_ms| gap_ms < SPACING_MS) {
            return;
        }

        let gap_ms = gap_ms.filter(|&gap_ms| gap_ms <= GAP_MS_MAX);
        if let (Some(earlier_ms), Some(gap_ms)) = (self.gap_ms, gap_ms) {
            self.until_ms = now_ms + HOLD_MS_MIN.max(2 * earlier_ms.min(gap_ms));
        }
        self.last_ms = Some(now_ms);
        self.gap_ms = gap_ms;
    }

    pub(super) fn is_issue(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the first ten minutes in which the events of `happens` are an issue.
    fn issue_seconds(happens: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut recurrence = Recurrence::default();
        let mut seconds = Vec::new();
        for second in 0..600 {
            if happens(second) {
                recurrence.note(second * 1000);
            }
            if recurrence.is_issue(second * 1000) {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn brief_and_rare_bursts_are_no_issue() {
        assert_eq!(issue_seconds(|second| second % 120 < 3), [0; 0]);
    }

    #[test]
    fn an_issue_ends_soon_after_frequent_events() {
        assert_eq!(issue_seconds(|second| second <= 100), Vec::from_iter(4..110));
    }

    #[test]
    fn an_issue_does_not_flap_between_sparse_events() {
        assert_eq!(issue_seconds(|second| second % 60 == 0), Vec::from_iter(120..600));
    }
}
