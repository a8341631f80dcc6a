//! What the log records for the change feed: the time and the cause of changes, and an index of the
//! offsets at which a reader can start to parse.
//!
//! A *mark* is the argument of a PING, which every other reader of the log or the AOF ignores.

use std::collections::VecDeque;

use base::numbers::parse_i64;
use base::resp::write_command;

/// A replica adopts its primary's clock if that is at most this far ahead, so that time does not
/// run backward at a failover. Without a limit, a clock that was once set to next year would freeze
/// the timestamps of the shard until then.
const ADOPTED_SKEW_MS_MAX: u64 = 60_000;

/// Describes the commands that follow it in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogMark {
    /// The Unix time in milliseconds of all units up to the next such mark.
    Clock(u64),
    /// The next command deletes what has expired.
    Expired,
    /// The next command deletes an evicted key.
    Evicted,
}

impl LogMark {
    /// Parses the argument of a logged PING.
    pub fn parse(text: &[u8]) -> Option<LogMark> {
        match text {
            b"expired" => Some(LogMark::Expired),
            b"evicted" => Some(LogMark::Evicted),
            [b't', digits @ ..] => u64::try_from(parse_i64(digits)?).ok().map(LogMark::Clock),
            _ => None,
        }
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        let text = match self {
            LogMark::Clock(unix_ms) => &format!("t{unix_ms}"),
            LogMark::Expired => "expired",
            LogMark::Evicted => "evicted",
        };
        write_command(out, [b"PING", text.as_bytes()].into_iter());
    }
}

/// An offset between two execution units, with the state that a parser has there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnitBoundary {
    pub offset: u64,
    /// The selected database.
    pub db: usize,
    /// The last [`LogMark::Clock`], or 0.
    pub time_ms: u64,
}

/// The clock and the index of a log.
#[derive(Debug)]
pub struct LogIndex {
    /// The distance between indexed boundaries. `None` while the change feed is off.
    interval_bytes: Option<u64>,
    /// A unit that starts at or after this offset needs a clock mark or an index entry. Both
    /// conditions share one field, so that a write pays for a single comparison.
    due_offset: u64,
    boundaries: VecDeque<UnitBoundary>,
    generation: u64,
    wall_clock_ms: u64,
    clock_ms: u64,
    /// The last clock mark in the log.
    logged_ms: u64,
    /// The last clock mark that a replica has executed. It is logged after the rest of its batch.
    replayed_ms: Option<u64>,
    /// Whether the next unit needs a clock mark even if the time is the same.
    is_clock_forced: bool,
}

impl Default for LogIndex {
    fn default() -> LogIndex {
        LogIndex {
            interval_bytes: None,
            due_offset: u64::MAX,
            boundaries: VecDeque::new(),
            generation: 0,

            wall_clock_ms: 0,
            clock_ms: 0,
            logged_ms: 0,
            replayed_ms: None,
            is_clock_forced: false,
        }
    }
}

impl LogIndex {
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.interval_bytes.is_some()
    }

    /// Sets the distance between indexed boundaries. `None` disables the marks and the index.
    pub fn set_interval(&mut self, interval_bytes: Option<u64>) {
        let was_enabled = self.is_enabled();
        self.interval_bytes = interval_bytes;
        if was_enabled != self.is_enabled() {
            self.clock_ms = self.wall_clock_ms;
            self.clear();
        }
    }

    /// A number that changes whenever the offsets that were indexed so far lose their meaning.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The Unix time of the next unit. If the wall clock steps back, this one stands still.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    #[inline]
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.wall_clock_ms = unix_ms;
        if self.is_enabled() && unix_ms > self.clock_ms {
            self.clock_ms = unix_ms;
            self.due_offset = 0;
        }
    }

    /// Notes a clock mark from this node's primary.
    pub fn note_replayed_clock(&mut self, unix_ms: u64) {
        self.fill_unknown_times(unix_ms);
        self.replayed_ms = Some(unix_ms);
        if unix_ms <= self.wall_clock_ms + ADOPTED_SKEW_MS_MAX {
            self.clock_ms = self.clock_ms.max(unix_ms);
        }
    }

    /// A restarted replica can resume in the middle of a millisecond, whose mark it has lost. Those
    /// units get the time of the first mark that follows.
    fn fill_unknown_times(&mut self, unix_ms: u64) {
        if self.logged_ms == 0 {
            self.logged_ms = unix_ms;
            for boundary in &mut self.boundaries {
                boundary.time_ms = unix_ms;
            }
        }
    }

    /// The indexed boundaries, oldest first.
    pub fn boundaries(&self) -> &VecDeque<UnitBoundary> {
        &self.boundaries
    }

    /// How far the first indexed boundary lies in the past.
    pub fn age_ms(&self) -> u64 {
        let Some(first) = self.boundaries.front() else { return 0 };
        if first.time_ms == 0 { 0 } else { self.clock_ms.saturating_sub(first.time_ms) }
    }

    /// The last indexed boundary that is not after `offset`.
    pub fn boundary_up_to(&self, offset: u64) -> Option<UnitBoundary> {
        let count = self.boundaries.partition_point(|boundary| boundary.offset <= offset);
        Some(self.boundaries[count.checked_sub(1)?])
    }

    /// Forgets the boundaries before `offset`.
    pub fn release(&mut self, offset: u64) {
        while self.boundaries.front().is_some_and(|boundary| boundary.offset < offset) {
            self.boundaries.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.boundaries = VecDeque::new();
        self.generation += 1;
        self.replayed_ms = None;
        self.logged_ms = 0;
        self.force_clock();
    }

    /// Makes the next unit start with a clock mark, for a new reader of the log.
    pub(super) fn force_clock(&mut self) {
        self.is_clock_forced = true;
        self.due_offset = if self.is_enabled() { 0 } else { u64::MAX };
    }

    #[inline]
    pub(super) fn is_due(&self, offset: u64) -> bool {
        offset >= self.due_offset
    }

    /// Indexes a boundary, unless the previous one is near.
    #[inline]
    pub(super) fn note_boundary(&mut self, offset: u64, db: usize) {
        if offset >= self.next_indexed_offset() {
            self.boundaries.push_back(UnitBoundary { offset, db, time_ms: self.logged_ms });
        }
    }

    /// Notes that units from the primary start at `offset`.
    pub(super) fn begin_replayed_units(&mut self, offset: u64, db: usize) {
        self.note_boundary(offset, db);
        if let Some(unix_ms) = self.replayed_ms.take() {
            self.logged_ms = unix_ms;
        }
    }

    #[inline]
    fn next_indexed_offset(&self) -> u64 {
        let Some(interval_bytes) = self.interval_bytes else { return u64::MAX };
        self.boundaries.back().map_or(0, |last| last.offset + interval_bytes)
    }

    /// Notes that a unit starts at `offset`, and returns the mark that must precede it.
    pub(super) fn begin_unit(&mut self, offset: u64, db: usize) -> Option<LogMark> {
        self.note_boundary(offset, db);
        self.due_offset = self.next_indexed_offset();

        let is_forced = std::mem::take(&mut self.is_clock_forced);
        if self.logged_ms == self.clock_ms && !is_forced {
            return None;
        }
        self.fill_unknown_times(self.clock_ms);
        self.logged_ms = self.clock_ms;
        Some(LogMark::Clock(self.clock_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_is_logged_once_per_millisecond_and_never_steps_back() {
        let mut index = LogIndex::default();
        index.set_wall_clock(1000);
        assert!(!index.is_due(0));

        index.set_interval(Some(100));
        assert_eq!(index.begin_unit(0, 0), Some(LogMark::Clock(1000)));
        index.set_wall_clock(900);
        assert!(!index.is_due(99) && index.is_due(100));
        assert_eq!(index.begin_unit(100, 3), None);
        let expected = UnitBoundary { offset: 100, db: 3, time_ms: 1000 };
        assert_eq!(index.boundary_up_to(150), Some(expected));

        index.note_replayed_clock(2000);
        index.note_replayed_clock(2000 + ADOPTED_SKEW_MS_MAX);
        assert_eq!(index.clock_ms(), 2000);
    }
}
