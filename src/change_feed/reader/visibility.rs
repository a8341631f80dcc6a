//! Decides how much of the log readers may see. A change that a reader has seen, and that a
//! failover or a restart then loses, costs that reader a reset.
//!
//! With `min-replicas-to-ack`, readers see what is committed, so this cannot happen. Otherwise they
//! see what the AOF and all working replicas have, which makes it rare.

use base::io::clock;
use engine::core::Core;
use persistence::durability::commit_point;

use crate::FEED;

/// A replica that has been silent for longer no longer holds back the feed. In a cluster, it also
/// gets the node timeout, because this primary may be the one that is cut off.
const REPLICA_SILENCE_MS_MAX: u64 = 3000;
/// How often the replicas are asked about new changes while no reader waits for them. This keeps
/// the starting point of a new reader recent.
const ACK_INTERVAL_MS: u64 = 10;

/// When, and at which end of the log, the feed has asked the replicas for their offsets.
#[derive(Default)]
pub(super) struct AckRequest {
    offset: u64,
    at_ms: u64,
}

/// The offset up to which readers may see the log. It can decrease when a replica returns.
///
/// Returns `None` if this node must report nothing, not even the time, because another node may be
/// accepting writes for its slots.
pub fn visible_offset(core: &Core) -> Option<u64> {
    let log = &core.log;
    let is_primary = !core.is_replica() && !log.is_mirroring();
    if !log.index().is_enabled() || !log.has_backlog() || !is_primary || core.lacks_data() {
        return None;
    }

    let mut silence_ms_max = REPLICA_SILENCE_MS_MAX;
    if let Some(cluster) = &core.cluster {
        // The clock is read again, because the process may have been paused during this iteration.
        let role = cluster.role();
        let lacks_commit = role.has_members() && role.committed_offset().is_none();
        if !role.has_lease(clock::now_ms()) || lacks_commit {
            return None;
        }
        silence_ms_max = silence_ms_max.max(core.config.cluster_node_timeout);
    }

    let quorum = core.quorum();
    let mut visible = commit_point(&core.aof, &quorum)?.min(log.end());
    if !quorum.is_required() {
        for replica in core.replication.online_sessions() {
            let is_responsive = core.now().ms() <= replica.heard_ms() + silence_ms_max;
            if replica.has_caught_up() && is_responsive {
                visible = visible.min(replica.acked());
            }
        }
    }
    Some(visible)
}

/// Asks the replicas to acknowledge `offset`. Unasked, they do so only once per second.
pub(super) fn request_acks(core: &mut Core, offset: u64) {
    let now_ms = core.now().ms();
    let last = &mut core.plugins[FEED].reader.last_ack_request;
    if !(offset..=core.log.end()).contains(&last.offset) {
        *last = AckRequest { offset: core.log.end(), at_ms: now_ms };
        core.replication.request_acks();
    }
}

pub(super) fn request_acks_if_due(core: &mut Core) {
    let is_due =
        core.now().ms() >= core.plugins[FEED].reader.last_ack_request.at_ms + ACK_INTERVAL_MS;
    if is_due && !core.is_replica() && !core.replication.sessions().is_empty() {
        request_acks(core, core.log.last_unit_end());
    }
}
