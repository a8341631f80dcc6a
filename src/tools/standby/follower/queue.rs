//! The sections on their way to one primary of the standby, and the cursor that follows them.
//!
//! When a section fails, its slots leave the cursor. The sections behind it then fail too, and once
//! they are gone, the slots start again from what the primary reports.
//!
//! Two followers cannot corrupt a standby, but they would read everything twice, and could restart
//! each other's snapshots forever. A follower therefore leaves a slot alone while somebody else is
//! changing its cursor. Of two competing sections exactly one is applied, so they never both yield.

use std::collections::VecDeque;

use bytes::Bytes;
use change_feed::wire::{
    FeedCursor, IncompleteReason, Section, SectionHeader, SlotCursor, StandbyReport,
};
use consensus::slot_map::{RangeMap, Slots};

use crate::standby::shard::ApplyOutcome;
use crate::standby::{narrow, slots};

/// Reading pauses while a queue has more bytes or sections than this.
const QUEUE_BYTES: usize = 8 << 20;
const QUEUE_SECTIONS: usize = 4096;
/// A pipeline ends after this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// How long another follower's slots must stand still before this one takes them over.
const TAKEOVER_MS: u64 = 1000;
/// The same during a snapshot. It doubles whenever the other follower turns out to be alive.
const COPY_TAKEOVER_MS: u64 = 3000;
const COPY_TAKEOVER_MAX_MS: u64 = 600_000;
/// Held slots are tried again, because the source may get its history back.
const HELD_RETRY_MS: u64 = 10_000;
const REFUSED_RETRY_MS: u64 = 1000;

#[derive(Clone)]
pub(super) struct QueuedSection {
    pub(super) header: SectionHeader,
    pub(super) is_reset: bool,
    pub(super) encoded: Bytes,
}

/// Why some slots are not read, and until when on the timer clock.
#[derive(Clone, Copy, PartialEq)]
struct Pause {
    until_ms: u64,
    is_for_other_copy: bool,
}

pub(super) struct ShardQueue {
    /// The primary's last report.
    pub(super) report: StandbyReport,
    /// Where the slots will be after all queued sections. It lacks those that are not to be read.
    pub(super) wanted: FeedCursor,
    /// Where the slots are, unless somebody else has changed them.
    confirmed: FeedCursor,
    paused: RangeMap<Pause>,
    copy_takeover_ms: u64,
    /// Includes those that await their reply.
    sections: VecDeque<QueuedSection>,
}

impl ShardQueue {
    pub(super) fn new() -> ShardQueue {
        ShardQueue {
            report: StandbyReport { sharded_databases: None, slots: RangeMap::default() },
            wanted: FeedCursor::default(),
            confirmed: FeedCursor::default(),
            paused: RangeMap::default(),
            copy_takeover_ms: COPY_TAKEOVER_MS,
            sections: VecDeque::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    /// A queued reset also counts, because the source should not begin a snapshot that the standby
    /// may refuse.
    pub(super) fn is_full(&self) -> bool {
        self.sections.len() > QUEUE_SECTIONS
            || self.sections.iter().any(|section| section.is_reset)
            || self.sections.iter().map(|section| section.encoded.len()).sum::<usize>()
                > QUEUE_BYTES
    }

    pub(super) fn awaits_other_copy(&self) -> bool {
        self.paused.iter().any(|(_, pause)| pause.is_for_other_copy)
    }

    /// Queues the part of `section` that continues `wanted`. Fails like [`narrow`].
    pub(super) fn push(&mut self, section: &Section) -> Result<(), String> {
        let slots = slots::continued_by(&self.wanted, section);
        let Some(part) = narrow(section, &slots, self.report.sharded_databases)? else {
            return Ok(());
        };

        let mut encoded = Vec::new();
        part.encode(&mut encoded);
        self.wanted.advance(&part.header);
        let is_reset = slots::reset_reason(&part).is_some();
        self.sections.push_back(QueuedSection {
            header: part.header,
            is_reset,
            encoded: encoded.into(),
        });
        Ok(())
    }

    /// The sections to send next. They stay queued until [`ShardQueue::finish`].
    pub(super) fn batch(&self) -> Vec<QueuedSection> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for section in &self.sections {
            batch.push(section.clone());
            bytes += section.encoded.len();
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        batch
    }

    /// Takes the replies to a batch.
    pub(super) fn finish(&mut self, outcomes: &[ApplyOutcome], now_ms: u64) {
        let batch = Vec::from_iter(self.sections.drain(..outcomes.len()));
        let mut postponed = Vec::new();
        for (section, outcome) in batch.into_iter().zip(outcomes) {
            let slots = &section.header.slots;
            match outcome {
                ApplyOutcome::Applied => self.confirmed.advance(&section.header),
                ApplyOutcome::TryAgain => postponed.push(section),
                // The sections behind a postponed one cannot match yet.
                ApplyOutcome::Conflict if !postponed.is_empty() => postponed.push(section),
                ApplyOutcome::Conflict | ApplyOutcome::NotStandby => {
                    slots::remove(&mut self.wanted.0, slots)
                }
                ApplyOutcome::NeedsResync => self.pause(slots, now_ms + HELD_RETRY_MS, false),
                ApplyOutcome::Refused(_) => self.pause(slots, now_ms + REFUSED_RETRY_MS, false),
            }
        }

        for section in postponed.into_iter().rev() {
            self.sections.push_front(section);
        }
    }

    fn pause(&mut self, slots: &Slots, until_ms: u64, is_for_other_copy: bool) {
        slots::remove(&mut self.wanted.0, slots);
        self.paused.set_all(&slots.filter_map(|()| Some(Pause { until_ms, is_for_other_copy })));
    }

    /// Brings the slots without queued sections in line with `report`. No batch may be in flight.
    pub(super) fn reconcile(&mut self, may_resync: &mut Slots, now_ms: u64) {
        let mut busy = Slots::default();
        for section in &self.sections {
            busy.set_all(&section.header.slots);
        }
        let idle = slots::standby_slots(&self.report.slots).within(&busy.complement());
        let actual = slots::cursor_of(&idle);
        let failed = idle.select(|slot| slot.incomplete == Some(IncompleteReason::Failed));

        // A cursor that is not where this follower has left it reveals another follower. So does a
        // snapshot that this follower knows nothing about.
        let differs = actual
            .0
            .zip_map(&self.confirmed.0, |actual, known| Some(actual.cursor != known.cursor));
        let changed = differs.select(|&differs| differs);
        let repairable = failed.within(may_resync);
        let mut other_copy = idle.select(|slot| matches!(slot.cursor, SlotCursor::Copying { .. }));
        slots::remove(&mut other_copy, &differs.select(|&differs| !differs));

        // Losing a snapshot that this follower had taken over means that it did not wait long
        // enough, so it waits longer next time.
        let mut lost = self
            .confirmed
            .0
            .within(&other_copy)
            .select(|known| matches!(known.cursor, SlotCursor::Copying { .. }));
        slots::remove(&mut lost, &self.paused);
        if !lost.is_empty() {
            self.copy_takeover_ms = (self.copy_takeover_ms * 2).min(COPY_TAKEOVER_MAX_MS);
        } else if busy.is_empty()
            && idle.iter().all(|(_, slot)| matches!(slot.cursor, SlotCursor::At(_)))
        {
            self.copy_takeover_ms = COPY_TAKEOVER_MS;
        }

        // Another follower keeps advancing a failed slot, but only this one can repair it.
        let yielded = changed.within(&repairable.complement());
        slots::remove(may_resync, &yielded);
        self.pause(&yielded, now_ms + TAKEOVER_MS, false);
        self.pause(&other_copy, now_ms + self.copy_takeover_ms, true);
        self.paused = self.paused.within(&self.paused.select(|pause| pause.until_ms > now_ms));

        // Idle slots continue from the report, except that a repair starts over.
        self.confirmed.0 = self.confirmed.0.within(&busy);
        self.confirmed.0.set_all(&actual.0);
        self.wanted.0 = self.wanted.0.within(&busy);
        self.wanted.0.set_all(&actual.0);
        self.wanted.0.set_all(&FeedCursor::start(&repairable).0);
        slots::remove(&mut self.wanted.0, &self.paused);
    }
}

#[cfg(test)]
mod tests {
    use change_feed::wire::{SlotRole, StandbySlot};
    use consensus::slot_map::SlotSpan;

    use super::*;

    fn piece(job: u64, piece: u64) -> SlotCursor {
        SlotCursor::Copying { job, piece }
    }

    /// Lets the primary report `cursor`, and returns from where the follower then reads.
    fn observe(queue: &mut ShardQueue, cursor: SlotCursor, now_ms: u64) -> Option<SlotCursor> {
        let slot = StandbySlot { cursor, resolved_ms: 0, incomplete: None, is_held: false };
        queue.report.slots = RangeMap::of(SlotSpan::ALL, SlotRole::Standby(slot));
        queue.reconcile(&mut Slots::default(), now_ms);
        queue.wanted.0.get(0).map(|slot| slot.cursor)
    }

    fn push(queue: &mut ShardQueue, from: SlotCursor, to: SlotCursor) {
        let header = SectionHeader {
            slots: Slots::all(),
            sharded_databases: None,
            from,
            to,
            resolved_ms: 0,
            is_at_end: false,
        };
        queue.push(&Section { header, records: Vec::new() }).unwrap();
    }

    #[test]
    fn another_followers_copy_is_taken_over_only_when_it_stalls() {
        let mut queue = ShardQueue::new();
        for second in 0..10 {
            assert_eq!(observe(&mut queue, piece(1, second), second * 1000), None);
        }
        assert_eq!(observe(&mut queue, piece(1, 9), 12_000), Some(piece(1, 9)));

        // The other follower was only slow, so it gets twice the time.
        push(&mut queue, piece(1, 9), piece(2, 0));
        queue.finish(&[ApplyOutcome::Conflict], 12_000);
        assert_eq!(observe(&mut queue, piece(1, 10), 12_000), None);
        assert_eq!(observe(&mut queue, piece(1, 10), 17_000), None);
        assert_eq!(observe(&mut queue, piece(1, 10), 18_000), Some(piece(1, 10)));
    }

    #[test]
    fn sections_wait_in_order_while_the_slots_are_cleared() {
        let mut queue = ShardQueue::new();
        observe(&mut queue, SlotCursor::Start, 0);
        push(&mut queue, SlotCursor::Start, piece(1, 0));
        push(&mut queue, piece(1, 0), piece(1, 1));
        push(&mut queue, piece(1, 1), piece(1, 2));
        queue.finish(&[ApplyOutcome::Applied, ApplyOutcome::TryAgain, ApplyOutcome::Conflict], 0);

        assert_eq!(observe(&mut queue, piece(1, 0), 0), Some(piece(1, 2)));
        let ends = Vec::from_iter(queue.batch().iter().map(|section| section.header.to));
        assert_eq!(ends, [piece(1, 1), piece(1, 2)]);
    }
}
