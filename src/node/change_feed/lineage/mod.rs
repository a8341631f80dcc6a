//! Connects the rules of [`consensus::change_feed`] to the node. This file answers readers,
//! `logged.rs` holds the state that belongs to the data, and `writer.rs` changes it on a primary.
//!
//! Only the primary's `change-feed-size` decides whether a shard has a lineage. Replicas follow the
//! log whatever their own setting is. While there is a lineage, no change may bypass the log, so
//! replicas are read-only, `redis.set_repl` is ignored, and the backlog is never freed.

mod logged;
mod writer;

use cluster::{Cluster, ShardId};
pub use consensus::change_feed::ReadDecision;
use consensus::change_feed::{FeedPosition, LogExtent, ResetReason, ShardLineage};
use consensus::slot_map::{RangeMap, Slots};

pub use self::logged::{LineageLogEntry, LoggedLineage, may_change_keys};
pub use self::writer::{
    LineageWriter, before_flush, follow_records, forget_hidden, interrupt, is_due, may_write, poll,
    take_over,
};
use super::standby::own_feed::paused_slots;
use crate::core::Core;

/// The number by which positions name a shard of a cluster. Single nodes and failover groups use 0.
pub fn shard_number(shard: ShardId) -> u64 {
    base::crc64::checksum(shard.as_bytes()).max(1)
}

/// The inverse of [`shard_number`]. Returns `None` if no known node belongs to that shard.
pub(super) fn find_shard(core: &Core, number: u64) -> Option<ShardId> {
    let mut shards = sharded_cluster(core)?.nodes().iter().map(|(_, node)| node.shard);
    shards.find(|&shard| shard_number(shard) == number)
}

/// The lineage, if this node is a primary that writes the feed.
pub fn current(core: &Core) -> Option<&ShardLineage> {
    let lineage = core.change_feed.logged.lineage.get()?;
    (!core.is_replica() && !core.is_loading() && !writer::needs_new_id(core)).then_some(lineage)
}

/// The position of an offset in this primary's log. `None` if it does not write the feed.
pub fn position_at(core: &Core, offset: u64) -> Option<FeedPosition> {
    Some(current(core)?.position_at(offset))
}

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
    let gap = core.change_feed.logged.lineage.quiet_before_log();
    let target = end.map_or(gap.end, |end| end.offset.min(gap.end));

    if (gap.start..target).contains(&position.offset) {
        ReadDecision::Jump(lineage.position_at(target))
    } else {
        decision
    }
}

/// The cluster, unless all slots share one lineage because the keys are not sharded.
fn sharded_cluster(core: &Core) -> Option<&Cluster> {
    core.cluster.as_deref().filter(|cluster| !cluster.settings().is_group())
}
