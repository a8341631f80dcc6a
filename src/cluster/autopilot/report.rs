//! What a node tells the planner about itself. The header of the packet adds the role and the slots
//! of the node.

use std::hash::Hasher;

use serde::{Deserialize, Serialize};

use super::{Figures, Settings, Setup, checks};
use crate::planner::{Footprint, SlotUse};
use crate::protocol::{Cluster, Env, NodeId, OpenSlot, SlotSet};

/// Open slots are abandoned after this time without progress, or after a longer node timeout.
const ABANDONED_MS: u64 = 3000;
/// A report names at most this many open slots.
const OPEN_SLOTS_MAX: usize = 64;

/// A request for a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// A random number. The report repeats it, and so do the orders that follow from the report.
    pub(super) nonce: u64,
    /// A primary reports a measurement of its slots that has begun at most this long ago. A primary
    /// without such a measurement begins one. `None` if no measurement is wanted.
    pub measured_within_ms: Option<u64>,
    /// Whether a command or a running plan waits for the measurement.
    pub is_urgent: bool,
    /// Whether somebody looks at the figures of all nodes.
    #[serde(default)]
    pub wants_figures: bool,
}

/// The part of a report that comes from other subjects than the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// Whether this node is a replica that receives the log of its primary.
    pub is_linked: bool,
    /// Whether a migration runs, or has just failed.
    pub is_migrating: bool,
    /// Why the last migration of the planner has failed, if that was just now.
    #[serde(default, deserialize_with = "checks::optional_line")]
    pub failure: Option<String>,
    pub maxmemory_bytes: u64,
    pub measured: Option<Measured>,
    pub setup: Setup,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub figures: Option<Figures>,
}

/// [`crate::planner::Usage`] explains the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measured {
    /// The slots that have keys or commands, in order.
    pub slots: Vec<SlotUse>,
    pub footprint: Footprint,
    #[serde(default, deserialize_with = "checks::key_with_figure")]
    pub biggest_key: Option<(String, u64)>,
    #[serde(default, deserialize_with = "checks::key_with_figure")]
    pub hottest_key: Option<(String, u64)>,
    #[serde(deserialize_with = "checks::arrivals")]
    pub arrivals: Vec<(NodeId, SlotSet)>,
}

/// [`crate::planner::Node`] explains the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) facts: Facts,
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
    #[serde(default, deserialize_with = "checks::optional_line")]
    pub(super) refusal: Option<String>,
}

impl Report {
    pub(super) fn new(
        facts: Facts,
        settings: Settings,
        open_slots: OpenSlots,
        cluster: &Cluster,
        env: Env,
    ) -> Report {
        let term = cluster.role().shard().position().and_then(|position| position.term);
        let has_copy = cluster.me().is_replica() && (term.is_some() || env.copied.age_ms.is_some());
        Report {
            is_leaving: cluster.peers().is_leaving_cluster(),
            is_ready: !env.copied.is_loading && is_ready(&facts, cluster, env.now_ms),
            is_busy: facts.is_migrating
                || cluster.moves().has_pending_moves()
                || cluster.role().is_in_manual_failover()
                || cluster.role().is_stopping(),
            has_data: has_copy || env.copied.is_loading || !env.keys.is_empty(),
            position: (!env.copied.is_loading)
                .then(|| (term.map_or(0, |term| term.epoch), env.copied.log_end.unwrap_or(0))),
            auto_balance: settings.auto_balance,
            open_slots: cluster.moves().open_slots(env).take(OPEN_SLOTS_MAX).collect(),
            is_abandoned: open_slots == OpenSlots::Abandoned,
            refusal: None,
            facts,
        }
    }
}

/// A primary is ready if it can commit. A replica is ready if it is in sync and counts for commits.
fn is_ready(facts: &Facts, cluster: &Cluster, now_ms: u64) -> bool {
    let (shard, me) = (cluster.role().shard(), cluster.me());
    if me.stall.is_some() || cluster.shared().is_behind(cluster.nodes()) {
        return false;
    }
    if me.is_primary() {
        let is_changing_members = !shard.members().former.is_empty();
        return cluster.role().has_lease(now_ms)
            && !cluster.members().lacks_members()
            && !is_changing_members;
    }
    let counts = shard.members().current.members.contains(&me.id) && shard.is_complete();
    facts.is_linked
        && (counts
            || !cluster.settings().replicas_to_ack.is_on() && !cluster.members().is_governed())
}

/// Whether anybody, such as redis-cli, still works on the open slots of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OpenSlots {
    #[default]
    None,
    /// `progress` is a hash of the open slots and their keys. It is unchanged since `since_ms`.
    Moving { progress: u64, since_ms: u64 },
    /// This state lasts until all slots are closed, because the planner's work is progress, too.
    Abandoned,
}

impl OpenSlots {
    /// Runs in the cron. Only the keys of the source show progress, because clients also add keys
    /// to the target.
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
