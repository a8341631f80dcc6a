//! The planner: a pure function from a [`ClusterView`] to the next [`Step`]s. `crate::autopilot`
//! builds the view and carries out the steps.
//!
//! Each step is something that an operator could type. The planner is stateless, so any node can
//! continue where another one stopped, and a step that had no effect is simply planned again.
//!
//! The planner only proposes. Its view is stale and partial, so the node that performs a step
//! validates it against its own state, and no step overrules the shard protocol. An unreachable
//! shard may still be running, so its keys are only given up by an operator, or by
//! `cluster-replace-lost-shards`.
//!
//! The view includes the health and the recent failures of each node (`protocol/node_health.rs`).
//! No step that is only an improvement gives a role to an unhealthy or quarantined node.
//!
//! A plan consists of the steps of the first stage that produces any:
//!
//! | file | stage |
//! |---|---|
//! | `healing.rs` | handle lost shards and nodes that are gone |
//! | `members.rs` | give each shard its replicas, form new shards, and let nodes leave |
//! | `open_slots.rs` | complete half-finished slot migrations |
//! | `placement.rs` | spread each shard's nodes, and the primaries, over failure domains |
//! | `balance/` | move slots until memory and load are even |
//!
//! `layout.rs` groups the nodes into shards for all stages. `bootstrap.rs` lays out a new cluster.
//! `warning.rs` lists the problems that no step solves.
//!
//! A *spare* is a primary with neither slots nor replicas. In *quorum mode*
//! (`min-replicas-to-ack`), a shard only commits a write once enough of its replicas have
//! acknowledged it.

mod balance;
mod bootstrap;
mod healing;
mod layout;
mod members;
mod open_slots;
mod placement;
#[cfg(test)]
mod tests;
mod warning;

use base::bounds;
use base::slots::{Slot, SlotSet};
use serde::{Deserialize, Serialize};

pub use self::balance::BalanceMode;
pub use self::bootstrap::{BootstrapRole, arrange};
use self::layout::Layout;
pub use self::warning::{KeyOnNode, PlanWarning, SettingValue, SlotLoss, WarningTopic, ZoneShare};
use crate::protocol::{NodeHealth, QuarantineCause};

/// The position of a node in [`ClusterView::nodes`].
pub type Index = usize;

/// The cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// Ordered by node ID, so that all planners break ties in the same way.
    pub nodes: Vec<PlannerNode>,
    pub policy: Policy,
    /// Whether no node has joined or failed lately, and none is about to join.
    pub is_calm: bool,
}

/// What the operator wants.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    pub shape: Shape,
    /// `min-replicas-to-ack`
    pub acks: usize,
    /// `None` if slots move only for shards that come or go.
    pub balance: Option<BalanceMode>,
    pub lost_shards: LostShards,
}

/// How the roles of the nodes are decided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// By the operator. Roles only change when a node leaves.
    #[default]
    Manual,
    /// As many shards as the nodes allow, each with this number of replicas.
    Shards { replicas: usize },
    /// All nodes are one shard.
    Group,
}

/// When the slots of a lost shard are reassigned without their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LostShards {
    /// Never; only report the loss.
    #[default]
    Report,
    /// When every node with data has been replaced or, outside quorum mode, is overdue.
    ReplaceOverdue,
    /// When no node with data answers.
    ReplaceNow,
}

/// What the planner knows about a node's liveness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Liveness {
    /// The node has sent a report, which agrees with the view.
    #[default]
    Up,
    /// The node has not failed, but its report is missing or disagrees.
    Unsure,
    Down,
    /// The node has been down for longer than a restart takes.
    Overdue,
}

/// A node as the planner sees it. The fields from `is_leaving` on come from its report.
#[derive(Clone, Debug, Default)]
pub struct PlannerNode {
    /// The name used in step descriptions.
    pub name: String,
    /// The failure domain: a number for its zone, or else its host. Nodes in one domain may fail
    /// together.
    pub domain: usize,
    /// Its `availability-zone`, which may be empty.
    pub zone: String,
    pub liveness: Liveness,
    pub health: NodeHealth,
    /// Why the node should get no role that another node can take.
    pub quarantine: Option<QuarantineCause>,
    /// Whether its disk has been failing or slow for so long that a spare should replace the node.
    pub has_bad_disk: bool,
    /// The node with an empty volume that has taken this one's place.
    pub replaced_by: Option<Index>,
    /// The primary of its shard, if that is another node.
    pub primary: Option<Index>,
    /// The slots that it owns, in ascending order.
    pub slots: Vec<SlotUse>,
    /// Whether the node may become a primary without an operator.
    pub may_lead: bool,
    /// Whether its shard is in quorum mode, or may be if the node is unreachable.
    pub has_members: bool,
    /// Whether the node has been told to leave the cluster (CLUSTER LEAVE).
    pub is_leaving: bool,
    /// Whether the node is a replica of a node that the others have forgotten.
    pub is_orphan: bool,
    /// For a primary, whether it can commit. For a replica, whether it is in sync and counts for
    /// commits.
    pub is_ready: bool,
    /// Whether slots move, or a manual failover runs.
    pub is_busy: bool,
    /// Whether the node has keys, or a copy of an empty primary.
    pub has_data: bool,
    /// The end of its log: the epoch of the term, and the offset. `None` while the node loads data.
    pub position: Option<(u64, u64)>,
    /// `maxmemory`. 0 means no limit.
    pub capacity_bytes: u64,
    /// `None` if the sizes and loads in `slots` have not been measured.
    pub usage: Option<Usage>,
    pub open_slots: Vec<OpenSlot>,
}

impl PlannerNode {
    /// The total size of the given slots of this node.
    pub fn bytes_of(&self, slots: &[Slot]) -> u64 {
        let position = |slot| self.slots.binary_search_by_key(slot, |usage| usage.slot).ok();
        slots.iter().filter_map(position).map(|index| self.slots[index].bytes).sum()
    }
}

/// The size and load of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotUse {
    pub slot: Slot,
    #[serde(deserialize_with = "bounds::amount")]
    pub bytes: u64,
    /// Commands per second.
    #[serde(deserialize_with = "bounds::amount")]
    pub load: u64,
}

/// The memory of a node, as `maxmemory` counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// The keys that their eviction policy never evicts.
    #[serde(deserialize_with = "bounds::amount")]
    pub lasting_bytes: u64,
    /// The other keys.
    #[serde(deserialize_with = "bounds::amount")]
    pub evictable_bytes: u64,
    /// Clients, the log, and whatever else stays when the keys move.
    #[serde(deserialize_with = "bounds::amount")]
    pub other_bytes: u64,
}

/// What a primary has measured in addition to the size and load of each slot.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub footprint: Footprint,
    /// The name of a key with its bytes.
    pub biggest_key: Option<(String, u64)>,
    /// The name of a key with its commands per second.
    pub hottest_key: Option<(String, u64)>,
    /// Slots that arrived recently, each with a node of the shard that they came from.
    pub arrivals: Vec<(Index, SlotSet)>,
}

/// A slot that is being migrated key by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSlot {
    pub slot: Slot,
    /// The primary at the other end.
    pub peer: Index,
    pub is_importing: bool,
    pub has_keys: bool,
    /// Whether nobody has worked on the open slots of the node for a while.
    pub is_abandoned: bool,
}

/// What one node should do. `N` is the type by which other nodes are identified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanAction<N> {
    /// CLUSTER REPLICATE
    Replicate { primary: N },
    /// CLUSTER REPLICATE NO ONE, also for a primary without slots.
    Detach {},
    /// CLUSTER FAILOVER. Outside quorum mode, also CLUSTER FAILOVER TAKEOVER.
    Failover { is_forced: bool },
    /// CLUSTER FORGET. Unlike in other actions, the step's node is the one that all others forget.
    Forget {},
    /// A primary removes a replica that is gone from its members, and then sends CLUSTER FORGET.
    ForgetReplica { replica: N },
    /// CLUSTER MIGRATESLOTS
    Migrate { target: N, slots: Vec<Slot> },
    /// Takes slots whose keys are lost.
    Claim { slots: Vec<Slot> },
    /// CLUSTER SETSLOT IMPORTING
    Import { slot: Slot, source: N },
    /// CLUSTER SETSLOT MIGRATING, and MIGRATE for all keys of the slot.
    SendKeys { slot: Slot, target: N },
    /// CLUSTER SETSLOT NODE with the node itself.
    Take { slot: Slot },
    /// CLUSTER SETSLOT STABLE
    Close { slot: Slot },
}

impl<N> PlanAction<N> {
    /// Converts the node identifiers with `name`.
    pub fn map<M>(self, name: impl Fn(N) -> M) -> PlanAction<M> {
        match self {
            PlanAction::Replicate { primary } => PlanAction::Replicate { primary: name(primary) },
            PlanAction::Detach {} => PlanAction::Detach {},
            PlanAction::Failover { is_forced } => PlanAction::Failover { is_forced },
            PlanAction::Forget {} => PlanAction::Forget {},
            PlanAction::ForgetReplica { replica } => {
                PlanAction::ForgetReplica { replica: name(replica) }
            }
            PlanAction::Migrate { target, slots } => {
                PlanAction::Migrate { target: name(target), slots }
            }
            PlanAction::Claim { slots } => PlanAction::Claim { slots },
            PlanAction::Import { slot, source } => {
                PlanAction::Import { slot, source: name(source) }
            }
            PlanAction::SendKeys { slot, target } => {
                PlanAction::SendKeys { slot, target: name(target) }
            }
            PlanAction::Take { slot } => PlanAction::Take { slot },
            PlanAction::Close { slot } => PlanAction::Close { slot },
        }
    }
}

/// An action, and the node that should perform it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub node: Index,
    pub action: PlanAction<Index>,
    /// A sentence that says what happens, and why.
    pub reason: String,
}

/// The planner's result: the steps that can start now, and what it could not resolve.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Why work that is due cannot begin.
    pub obstacle: Option<String>,
    /// Problems that no step solves.
    pub warnings: Vec<PlanWarning>,
    /// A warning if `maxmemory` prevents a move. Only a plan with the [`Usage`] can tell.
    pub lack_of_room: Option<PlanWarning>,
    /// The number of slots whose keys are lost.
    pub lost_slots: usize,
    /// Whether the next view must have the [`Usage`] of the primaries.
    pub needs_usage: bool,
    /// Whether a shard is getting its first slots, in which case the rebalance must run to
    /// completion.
    pub is_growing: bool,
    /// `Some` if the plan has examined the slots' usage. Its steps are then all slot moves.
    pub balance_mode: Option<BalanceMode>,
}

impl Plan {
    fn add(&mut self, node: Index, action: PlanAction<Index>, reason: String) {
        self.steps.push(Step { node, action, reason });
    }

    /// Records why work cannot begin. Only the first obstacle is kept.
    fn wait(&mut self, obstacle: String) {
        self.obstacle.get_or_insert(obstacle);
    }
}

/// Returns the steps that can begin now.
pub fn plan(view: &ClusterView) -> Plan {
    let layout = Layout::new(view);
    let mut plan = Plan::default();
    healing::plan(&layout, &mut plan);
    members::plan(&layout, &mut plan);

    let stages = [open_slots::plan, placement::plan, balance::plan_next_moves];
    for stage in stages {
        if plan.steps.is_empty() {
            stage(&layout, &mut plan);
        }
    }

    plan.warnings.extend(placement::zone_warning(&layout));
    plan
}

/// Returns all moves that would even out the shards (CLUSTER BALANCE DRYRUN).
pub fn plan_balance(view: &ClusterView) -> Plan {
    let mut plan = Plan::default();
    balance::plan_all_moves(&Layout::new(view), &mut plan);
    plan.warnings.extend(plan.lack_of_room.take());
    plan
}

/// Returns the steps that give the slots of lost shards to others (CLUSTER AUTOPILOT REPLACE-LOST).
pub fn plan_replacement(view: &ClusterView) -> Plan {
    let layout = Layout::new(view);
    let mut plan = Plan::default();
    healing::replace_lost_shards(&layout, &mut plan);
    if !plan.steps.is_empty() {
        healing::forget_lost_shards(&layout, &mut plan);
    }
    plan
}

/// Checks whether the nodes that are leaving can do so. The error is a complete sentence.
pub fn check_leaving(view: &ClusterView) -> Result<(), String> {
    let layout = Layout::new(view);
    members::check_remaining_nodes(&layout)?;
    balance::check_room(&layout).map_err(|warning| warning.to_string())
}
