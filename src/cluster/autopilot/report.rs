//! The report that a node sends to the planner about itself. Its role and slots come from the
//! packet header.
//!
//! The *planner* is the node that plans changes for the cluster, based on the reports of all nodes.
//! An *open slot* is one in the MIGRATING or IMPORTING state.

use std::hash::Hasher;

use base::format;
use serde::{Deserialize, Serialize};

use super::{AutopilotSettings, ConfigSummary, NodeMetrics, checks};
use crate::planner::{Footprint, SlotUse};
use crate::protocol::{Cluster, Env, NodeId, OpenSlot, SlotSet};

/// Open slots count as abandoned after this long without progress, or after the node timeout if
/// that is longer.
const ABANDONED_MS: u64 = 3000;
/// A report names at most this many open slots.
const OPEN_SLOTS_MAX: usize = 64;

/// A request for a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRequest {
    /// A random number. The report repeats it, and so do the orders that follow from the report.
    pub(super) nonce: u64,
    /// Asks a primary for a measurement of its slots that began at most this long ago. A primary
    /// that has none starts one. `None` if no measurement is wanted.
    pub measured_within_ms: Option<u64>,
    /// Whether a command or a running plan waits for the measurement.
    pub is_urgent: bool,
    /// Whether somebody is viewing the metrics of all nodes.
    #[serde(default, rename = "wants_figures")]
    pub wants_metrics: bool,
}

/// The part of a report that comes from outside the cluster module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Whether this node is a replica that receives the log of its primary.
    pub is_linked: bool,
    /// Whether a migration runs, or has just failed.
    pub is_migrating: bool,
    /// Why the planner's last migration failed, if it did so just now.
    #[serde(default, deserialize_with = "format::optional_line")]
    pub failure: Option<String>,
    pub maxmemory_bytes: u64,
    /// The size and load of the slots, if they were requested and have been measured.
    pub measured: Option<SlotMeasurement>,
    /// The settings that should be equal on all nodes.
    pub setup: ConfigSummary,
    /// Only present if the request has `wants_metrics`.
    #[serde(rename = "figures", default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<NodeMetrics>,
}

/// The measured size and load of a primary's slots. See [`crate::planner::Usage`] for the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMeasurement {
    /// The slots that have keys or commands, in order.
    pub slots: Vec<SlotUse>,
    pub footprint: Footprint,
    #[serde(default, deserialize_with = "checks::key_with_amount")]
    pub biggest_key: Option<(String, u64)>,
    #[serde(default, deserialize_with = "checks::key_with_amount")]
    pub hottest_key: Option<(String, u64)>,
    #[serde(deserialize_with = "checks::arrivals")]
    pub arrivals: Vec<(NodeId, SlotSet)>,
}

/// A node's report. See [`crate::planner::PlannerNode`] for the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) facts: NodeFacts,
    pub(super) is_leaving: bool,
    pub(super) is_ready: bool,
    pub(super) is_busy: bool,
    pub(super) has_data: bool,
    pub(super) position: Option<(u64, u64)>,
    /// `cluster-auto-balance`
    pub(super) auto_balance: bool,
    pub(super) open_slots: Vec<OpenSlot>,
    /// Whether nobody works on `open_slots` any more.
    pub(super) is_abandoned: bool,
    /// Why the node has refused an order since its last report.
    #[serde(default, deserialize_with = "format::optional_line")]
    pub(super) refusal: Option<String>,
}

impl Report {
    pub(super) fn new(
        facts: NodeFacts,
        settings: AutopilotSettings,
        open_slots: OpenSlots,
        cluster: &Cluster,
        env: Env,
    ) -> Report {
        let term = cluster.role().shard().position().and_then(|position| position.term);
        let has_copy = cluster.me().is_replica() && (term.is_some() || env.copied.age_ms.is_some());
        let position = if env.copied.is_loading {
            None
        } else {
            Some((term.map_or(0, |term| term.epoch), env.copied.log_end.unwrap_or(0)))
        };

        Report {
            is_leaving: cluster.peers().is_leaving_cluster(),
            is_ready: !env.copied.is_loading && is_ready(&facts, cluster, env.now_ms),
            is_busy: facts.is_migrating
                || cluster.moves().has_pending_moves()
                || cluster.moves().awaits_feed_readers()
                || cluster.role().is_in_manual_failover()
                || cluster.role().is_stopping(),
            has_data: has_copy || env.copied.is_loading || !env.keys.is_empty(),
            position,
            auto_balance: settings.auto_balance,
            open_slots: cluster.moves().open_slots(env).take(OPEN_SLOTS_MAX).collect(),
            is_abandoned: open_slots == OpenSlots::Abandoned,
            refusal: None,
            facts,
        }
    }
}

/// A primary is ready if it can commit. A replica is ready if it is in sync and counts for commits.
fn is_ready(facts: &NodeFacts, cluster: &Cluster, now_ms: u64) -> bool {
    let shard = cluster.role().shard();
    let me = cluster.me();
    if !me.health().can_commit() || cluster.shared().is_behind(cluster.nodes()) {
        return false;
    }

    if me.is_primary() {
        let is_changing_members = !shard.members().former.is_empty();
        return cluster.role().has_lease(now_ms)
            && !cluster.members().lacks_members()
            && !is_changing_members;
    }

    let counts_for_commits =
        shard.members().current.members.contains(&me.id) && shard.is_complete();
    facts.is_linked
        && (counts_for_commits
            || (!cluster.settings().replicas_to_ack.is_on() && !cluster.members().is_quorum_mode()))
}

/// Whether anyone, such as redis-cli, is still working on this node's open (migrating or importing)
/// slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OpenSlots {
    #[default]
    None,
    /// `progress` is a hash of the open slots and their keys. It is unchanged since `since_ms`.
    Moving { progress: u64, since_ms: u64 },
    /// Lasts until all slots are closed, since the planner's own cleanup would look like progress.
    Abandoned,
}

impl OpenSlots {
    /// Checks the open slots for progress, once per cron run. Only the source's key count is a sign
    /// of progress, because clients also add keys to the target.
    pub(super) fn watch(&mut self, cluster: &Cluster, env: Env) {
        let mut hasher = rustc_hash::FxHasher::default();
        let mut count = 0;
        for open in cluster.moves().open_slots(env).take(OPEN_SLOTS_MAX) {
            let keys = if open.is_importing { 0 } else { env.keys.keys_in_slot(open.slot) };
            count += 1;
            hasher.write_u16(open.slot.0);
            hasher.write_usize(keys);
        }
        let progress = hasher.finish();

        let patience_ms = ABANDONED_MS.max(cluster.settings().node_timeout_ms);
        *self = match *self {
            _ if count == 0 => OpenSlots::None,
            OpenSlots::Moving { progress: old, since_ms } if old == progress => {
                if env.now_ms - since_ms < patience_ms { *self } else { OpenSlots::Abandoned }
            }
            OpenSlots::Abandoned => OpenSlots::Abandoned,
            _ => OpenSlots::Moving { progress, since_ms: env.now_ms },
        };
    }
}
