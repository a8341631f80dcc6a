//! How a reader continues from a position. Only the current owner of a slot decides that, so the
//! caller must check that its node serves the slot, and holds a lease if it needs one.

use super::slot::{Phase, SlotLineage, Span};
use super::{FeedPosition, ResetReason, ShardLineage};
use crate::slot_map::{RangeMap, Slots};

/// How far the log of a primary has come. Both offsets lie between execution units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogExtent {
    /// Readers may see the log up to this offset.
    pub visible: u64,
    pub end: u64,
}

/// The next step of a reader in one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ReadDecision {
    /// Read this shard's log, but not beyond `end` or the visible offset. Every command on the slot
    /// in that stretch affects it, and so does every flush. If the log is no longer retained, the
    /// reader is [behind](ResetReason::Behind).
    Here { end: Option<FeedPosition> },
    /// Ask the shard `end.shard` to [finish the span](ShardLineage::decide_span). The position is a
    /// proven ancestor, so the reader is behind if that shard no longer exists or has no feed.
    Elsewhere { end: FeedPosition },
    /// The slot has the same contents at this later position. Decide again from there.
    Jump(FeedPosition),
    /// Ask again later. The slot is open or changing owners, or its state is not visible yet.
    Paused,
    /// The reader needs a snapshot.
    Lost(ResetReason),
}

impl ShardLineage {
    /// Decides how a reader at the untrusted `position` continues in each of `slots`.
    pub fn decide(
        &self,
        slots: &Slots,
        position: FeedPosition,
        log: LogExtent,
    ) -> RangeMap<ReadDecision> {
        debug_assert!(log.visible <= log.end, "readers see no more than the log has");
        debug_assert!(self.slots.complement().is_empty(), "each slot gets a decision");
        let decisions = slots.zip(&self.slots).map(|(range, (), lineage)| match lineage {
            Some(lineage) if self.is_readable(lineage, log.visible) => {
                (range, self.decide_slot(lineage, position, log))
            }
            _ => (range, ReadDecision::Paused),
        });
        decisions.collect()
    }

    /// Decides on the shard that wrote a span, after the owner has answered
    /// [`ReadDecision::Elsewhere`]. The result is `Here`, `Paused` or `Lost(Behind)`.
    pub fn decide_span(
        &self,
        position: FeedPosition,
        end: FeedPosition,
        log: LogExtent,
    ) -> ReadDecision {
        debug_assert!(log.visible <= log.end, "readers see no more than the log has");
        if !self.is_fork_visible(log.visible) {
            return ReadDecision::Paused;
        }
        self.read_here(position, Some(end), log)
    }

    /// The slots whose current span contains `offset`. A reader can start there, with or without a
    /// snapshot, once that offset is visible.
    pub fn readable_at(&self, offset: u64) -> Slots {
        self.slots.select(|slot| slot.as_ref().is_some_and(|slot| self.is_readable(slot, offset)))
    }

    fn is_readable(&self, lineage: &SlotLineage, visible: u64) -> bool {
        lineage.is_serving()
            && lineage.spans.last().is_some_and(|span| span.start.offset < visible)
            && self.is_fork_visible(visible)
    }

    /// Until its fork is visible, a primary can still be replaced by one with a longer log.
    fn is_fork_visible(&self, visible: u64) -> bool {
        self.position_at(visible).id == self.id
    }

    fn decide_slot(
        &self,
        lineage: &SlotLineage,
        position: FeedPosition,
        log: LogExtent,
    ) -> ReadDecision {
        let found = lineage.spans.iter().rposition(|span| self.contains(span, position, log));
        let Some(index) = found else {
            return match lineage.phase {
                Phase::AwaitingNotice { .. } => ReadDecision::Paused,
                _ => ReadDecision::Lost(ResetReason::Diverged),
            };
        };

        let later = &lineage.spans[index + 1..];
        if later.iter().any(|span| !span.continues) {
            return ReadDecision::Lost(ResetReason::Moved);
        }

        match (lineage.spans[index].end, later.first()) {
            (Some(end), Some(next)) if end == position => ReadDecision::Jump(next.start),
            (Some(end), _) if end.shard != self.shard() => ReadDecision::Elsewhere { end },
            (end, _) => self.read_here(position, end, log),
        }
    }

    fn contains(&self, span: &Span, position: FeedPosition, log: LogExtent) -> bool {
        if position.offset <= span.start.offset {
            return span.continues && position == span.start;
        }
        self.forks.leads_to(position, span.end.unwrap_or_else(|| self.position_at(log.end)))
    }

    /// Checks that this log has the changes after a proven ancestor. A shard can lose the end of a
    /// span in a failover, although the slot's next owner has received those writes.
    fn read_here(
        &self,
        position: FeedPosition,
        end: Option<FeedPosition>,
        log: LogExtent,
    ) -> ReadDecision {
        let is_in_log = |position| self.forks.leads_to(position, self.position_at(log.end));
        let has_end = end.is_none_or(|end| is_in_log(end) && position.offset <= end.offset);
        if !is_in_log(position) || !has_end {
            ReadDecision::Lost(ResetReason::Behind)
        } else if position.offset > log.visible {
            ReadDecision::Paused
        } else {
            ReadDecision::Here { end }
        }
    }
}
