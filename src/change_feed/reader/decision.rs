//! Decides where a reader continues, from the lineage and from the state of a standby.

use consensus::lineage::{FeedPosition, LogExtent, ReadDecision, ResetReason, ShardLineage};
use consensus::slot_map::{RangeMap, Slots};
use engine::core::Core;

use crate::FEED;
use crate::lineage::current;
use crate::standby::own_feed::paused_slots;

/// The slots in which a reader can start at `offset`, once that offset is visible.
pub fn readable_at(core: &Core, offset: u64) -> Slots {
    let readable = current(core).map(|lineage| lineage.readable_at(offset)).unwrap_or_default();
    readable.within(&paused_slots(core).complement())
}

/// Decides how a reader at `position` continues in each of `slots`, which this node must serve.
/// Readers may see the log up to `visible`.
pub fn decide(
    core: &Core,
    slots: &Slots,
    position: FeedPosition,
    visible: u64,
) -> RangeMap<ReadDecision> {
    let Some(lineage) = current(core) else {
        return slots.filter_map(|()| Some(ReadDecision::Paused));
    };
    let mut decisions = lineage.decide(slots, position, LogExtent { visible, end: core.log.end() });
    decisions.set_all(&slots.zip_map(&paused_slots(core), |(), ()| Some(ReadDecision::Paused)));
    decisions.filter_map(|&decision| Some(skip_gap(core, lineage, position, decision)))
}

/// Decides how a reader finishes a span that this shard has written, after the slot's owner has
/// answered [`ReadDecision::Elsewhere`].
pub fn decide_span(
    core: &Core,
    position: FeedPosition,
    end: FeedPosition,
    visible: u64,
) -> ReadDecision {
    match current(core) {
        Some(lineage) => {
            let log = LogExtent { visible, end: core.log.end() };
            skip_gap(core, lineage, position, lineage.decide_span(position, end, log))
        }
        None if core.config.change_feed_size == 0 => ReadDecision::Lost(ResetReason::Behind),
        None => ReadDecision::Paused,
    }
}

/// A restart or a full sync discards the log. A reader that had all changes by then is usually
/// still short of the end, because of heartbeats and entries, and may skip those.
fn skip_gap(
    core: &Core,
    lineage: &ShardLineage,
    position: FeedPosition,
    decision: ReadDecision,
) -> ReadDecision {
    let ReadDecision::Here { end } = decision else { return decision };
    let gap = core.plugins[FEED].logged.lineage.quiet_before_log();
    let target = end.map_or(gap.end, |end| end.offset.min(gap.end));

    if (gap.start..target).contains(&position.offset) {
        ReadDecision::Jump(lineage.position_at(target))
    } else {
        decision
    }
}
