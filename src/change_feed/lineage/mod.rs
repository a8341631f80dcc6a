//! Connects the rules of [`consensus::lineage`] to the node. This file looks up positions,
//! `logged.rs` holds the state that belongs to the data, and `writer.rs` changes it on a primary.
//!
//! Only the primary's `change-feed-size` decides whether a shard has a lineage. Replicas follow the
//! log whatever their own setting is. While there is a lineage, no change may bypass the log, so
//! replicas are read-only, `redis.set_repl` is ignored, and the backlog is never freed.

mod logged;
mod writer;

use cluster::{Cluster, ShardId};
use consensus::lineage::{FeedPosition, ShardLineage};
use engine::core::Core;

pub use self::logged::{LineageLogEntry, LoggedLineage};
pub use self::writer::{
    LineageWriter, before_flush, follow_records, forget_hidden, interrupt, is_due, may_write,
    on_notice, poll, take_over,
};
use crate::FEED;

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
    let lineage = core.plugins[FEED].logged.lineage.get()?;
    (!core.is_replica() && !core.is_loading() && !writer::needs_new_id(core)).then_some(lineage)
}

/// The position of an offset in this primary's log. `None` if it does not write the feed.
pub fn position_at(core: &Core, offset: u64) -> Option<FeedPosition> {
    Some(current(core)?.position_at(offset))
}

/// The cluster, unless all slots share one lineage because the keys are not sharded.
fn sharded_cluster(core: &Core) -> Option<&Cluster> {
    core.cluster.as_deref().filter(|cluster| !cluster.settings().is_group())
}
