//! Tracks which times a generation can restore. All times are the source's Unix milliseconds.
//!
//! A slot is known from the time of its snapshot up to its resolved time. A reset leaves a *gap*
//! between that resolved time and the next snapshot. A time can be restored if all slots are known.

use std::ops::RangeInclusive;

use change_feed::wire::{FeedCursor, FeedRecord, ResetReason, Section, SlotCursor};
use consensus::slot_map::Slots;
use serde::{Deserialize, Serialize};

/// Every chunk repeats the gaps. Beyond this number, the two closest ones become one.
const GAPS_MAX: usize = 256;

/// The times from `from_ms` up to, but not including, `until_ms`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
    /// The most serious reason among its resets.
    pub(super) reason: ResetReason,
}

impl Gap {
    fn extend(&mut self, other: Gap) {
        self.from_ms = self.from_ms.min(other.from_ms);
        self.until_ms = self.until_ms.max(other.until_ms);
        self.reason = self.reason.max(other.reason);
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Timeline {
    pub(super) cursor: FeedCursor,
    /// Sorted and disjoint. The first gap is the time before the generation's snapshot.
    pub(super) gaps: Vec<Gap>,
    /// The gap that lasts until all slots have a snapshot again.
    pub(super) open_gap: Option<Gap>,
    /// The greatest time of a change or a flush.
    pub(super) last_change_ms: u64,
}

impl Default for Timeline {
    fn default() -> Timeline {
        Timeline {
            cursor: FeedCursor::start(&Slots::all()),
            gaps: Vec::new(),
            open_gap: Some(Gap { from_ms: 0, until_ms: 0, reason: ResetReason::Start }),
            last_change_ms: 0,
        }
    }
}

impl Timeline {
    /// Adds a section. Fails, and changes nothing, unless it begins where its slots are.
    pub(super) fn advance(&mut self, section: &Section) -> Result<(), &'static str> {
        let before = FeedCursor(self.cursor.0.within(&section.header.slots));
        if before.0.iter().any(|(_, progress)| progress.cursor != section.header.from) {
            return Err("A section of the change feed does not continue the previous one");
        }

        for record in &section.records {
            match *record {
                // A reset of an unfinished snapshot lies within the open gap.
                FeedRecord::Reset { reason } if has_position(section.header.from) => {
                    let from_ms = before.resolved_ms().saturating_add(1);
                    let gap = Gap { from_ms, until_ms: from_ms, reason };
                    self.open_gap.get_or_insert(gap).extend(gap);
                }
                FeedRecord::Copied { time_ms, .. } => {
                    if let Some(gap) = &mut self.open_gap {
                        gap.until_ms = gap.until_ms.max(time_ms);
                    }
                }
                FeedRecord::Change { time_ms, .. } | FeedRecord::Flush { time_ms, .. } => {
                    self.last_change_ms = self.last_change_ms.max(time_ms);
                }
                FeedRecord::Reset { .. } | FeedRecord::Copy { .. } => {}
            }
        }

        self.cursor.advance(&section.header);
        if let Some(gap) = self.open_gap
            && self.copying_slots().is_empty()
        {
            self.open_gap = None;
            self.insert(gap);
        }
        Ok(())
    }

    fn insert(&mut self, mut gap: Gap) {
        while let Some(overlapping) = self.gaps.pop_if(|last| last.until_ms >= gap.from_ms) {
            gap.extend(overlapping);
        }
        self.gaps.push(gap);

        let distance =
            |&index: &usize| self.gaps[index].from_ms.saturating_sub(self.gaps[index - 1].until_ms);
        if self.gaps.len() > GAPS_MAX
            && let Some(index) = (1..self.gaps.len()).min_by_key(distance)
        {
            let later = self.gaps.remove(index);
            self.gaps[index - 1].extend(later);
        }
    }

    /// The slots that lack a complete snapshot.
    pub(super) fn copying_slots(&self) -> Slots {
        self.cursor.0.select(|progress| !has_position(progress.cursor))
    }

    /// The resolved time of the slots that have a snapshot, if there are any.
    pub(super) fn resolved_ms(&self) -> Option<u64> {
        let streaming = self.cursor.0.iter().filter(|(_, progress)| has_position(progress.cursor));
        streaming.map(|(_, progress)| progress.resolved_ms).min()
    }

    /// The times that can be restored, in ascending order.
    pub(super) fn windows(&self) -> Vec<RangeInclusive<u64>> {
        let before = |gap: Option<&Gap>| gap.map_or(u64::MAX, |gap| gap.from_ms.saturating_sub(1));
        let end_ms = self.resolved_ms().unwrap_or(u64::MAX).min(before(self.open_gap.as_ref()));

        let mut windows = Vec::new();
        for (index, gap) in self.gaps.iter().enumerate() {
            let window = gap.until_ms..=end_ms.min(before(self.gaps.get(index + 1)));
            if !window.is_empty() {
                windows.push(window);
            }
        }
        windows
    }

    pub(super) fn earliest_ms(&self) -> Option<u64> {
        self.windows().first().map(|window| *window.start())
    }

    pub(super) fn latest_ms(&self) -> Option<u64> {
        self.windows().last().map(|window| *window.end())
    }

    /// Whether the source has lost data that this generation may have.
    pub(super) fn has_diverged(&self) -> bool {
        self.gaps.iter().chain(&self.open_gap).any(|gap| gap.reason == ResetReason::Diverged)
    }
}

pub(super) fn has_position(cursor: SlotCursor) -> bool {
    matches!(cursor, SlotCursor::At(_))
}
