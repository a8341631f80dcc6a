//! The planner: a pure function from a [`View`] of the cluster to the next [`Step`]s. A step is
//! something that an operator could type. The planner has no memory. So any node can go on where
//! another one has stopped, and a step that has had no effect is simply planned again.
//! `crate::autopilot` builds the view and performs the steps.
//!
//! The planner only proposes. Its view is old and partial, so the node of a step checks the step
//! against its own state, and no step overrules the shard protocol. Silence proves nothing: the
//! keys of a silent shard are given up only by an operator, or by `cluster-replace-lost-shards`.
//!
//! A plan has the steps of the first of these stages that has any:
//!
//! | file | job |
//! |---|---|
//! | `healing.rs` | lost shards, and nodes that are gone |
//! | `members.rs` | gives each shard its replicas, forms new shards, and lets nodes leave |
//! | `open_slots.rs` | completes slots that somebody has left half-moved |
//! | `placement.rs` | keeps the nodes of a shard apart, and spreads the primaries |
//! | `balance/` | moves slots until memory and load are even |
//!
//! `layout.rs` groups the nodes into shards for all of them. `founding.rs` arranges a new cluster.

mod balance;
mod founding;
mod healing;
mod layout;
mod members;
mod open_slots;
mod placement;
#[cfg(test)]
mod tests;

use base::bounds;
use base::slots::{Slot, SlotSet};
use serde::{Deserialize, Serialize};

pub use self::balance::Urge;
pub use self::founding::{Seat, arrange};
use self::layout::Layout;

/// The position of a node in [`View::nodes`].
pub type Index = usize;

/// The cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// In the order of their IDs, so that all planners break ties in the same way.
    pub nodes: Vec<Node>,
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
    pub balance: Option<Urge>,
    pub lost_shards: LostShards,
}

/// Who decides about the roles of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// The operator. Only a node that leaves changes any role.
    #[default]
    Manual,
    /// As many shards as the nodes allow, each with this number of replicas.
    Shards { replicas: usize },
    /// All nodes are one shard.
    Group,
}

/// When the slots of a shard go on without their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LostShards {
    #[default]
    Report,
    /// When each node with data is replaced. In a shard without members, it may be overdue instead.
    ReplaceOverdue,
    /// When no node with data answers.
    ReplaceNow,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// The node has sent a report, which agrees with the view.
    #[default]
    Up,
    /// The node has not failed, but its report is missing or disagrees.
    Unsure,
    Down,
    /// The node has been down for longer than a restart takes.
    Overdue,
}

/// One node. The fields from `is_leaving` on come from its report.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// For the reasons of steps.
    pub name: String,
    /// The number of its zone, or else of its host. Nodes with the same number may fail together.
    pub domain: usize,
    pub health: Health,
    /// The node with an empty volume that has taken the name of this one.
    pub replaced_by: Option<Index>,
    /// The primary of its shard, if that is another node.
    pub primary: Option<Index>,
    /// In order.
    pub slots: Vec<SlotUse>,
    /// Whether the node may become a primary without an operator.
    pub may_lead: bool,
    /// Whether `min-replicas-to-ack` is in force in its shard, or may be if the node is silent.
    pub has_members: bool,
    pub is_leaving: bool,
    /// Whether the node is a replica of a node that the others have forgotten.
    pub is_orphan: bool,
    /// A primary can commit. A replica is in sync, and counts for commits.
    pub is_ready: bool,
    /// Whether slots move, or a manual failover runs.
    pub is_busy: bool,
    /// Whether the node has keys, or a copy of an empty primary.
    pub has_data: bool,
    /// The end of its log: the epoch of the term, and the offset. `None` while the node loads data.
    pub position: Option<(u64, u64)>,
    /// `maxmemory`. 0 means no limit.
    pub capacity_bytes: u64,
    /// `None` if `slots` lacks its figures.
    pub usage: Option<Usage>,
    pub open_slots: Vec<OpenSlot>,
}

impl Node {
    /// The bytes of some of its slots.
    pub fn bytes_of(&self, slots: &[Slot]) -> u64 {
        let position = |slot| self.slots.binary_search_by_key(slot, |it| it.slot).ok();
        slots.iter().filter_map(position).map(|at| self.slots[at].bytes).sum()
    }
}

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
    /// The keys that `maxmemory-policy` never evicts.
    #[serde(deserialize_with = "bounds::amount")]
    pub lasting_bytes: u64,
    /// The other keys.
    #[serde(deserialize_with = "bounds::amount")]
    pub evictable_bytes: u64,
    /// Clients, the log, and whatever else stays when the keys move.
    #[serde(deserialize_with = "bounds::amount")]
    pub other_bytes: u64,
}

/// What a primary has measured besides the figures of its slots.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub footprint: Footprint,
    /// The name of a key with its bytes.
    pub biggest_key: Option<(String, u64)>,
    /// The name of a key with its commands per second.
    pub hottest_key: Option<(String, u64)>,
    /// The slots that have arrived lately, each with a node of the shard that they came from.
    pub arrivals: Vec<(Index, SlotSet)>,
}

/// A slot that moves key by key.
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

/// What one node does. `N` names other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action<N> {
    /// CLUSTER REPLICATE
    Replicate { primary: N },
    /// CLUSTER REPLICATE NO ONE, also for a primary without slots.
    Detach {},
    /// CLUSTER FAILOVER. In a shard without members, also CLUSTER FAILOVER TAKEOVER.
    Failover { is_forced: bool },
    /// CLUSTER FORGET. Here the node of the step is forgotten by all others.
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

impl<N> Action<N> {
    /// Names the other nodes in another way.
    pub fn map<M>(self, name: impl Fn(N) -> M) -> Action<M> {
        match self {
            Action::Replicate { primary } => Action::Replicate { primary: name(primary) },
            Action::Detach {} => Action::Detach {},
            Action::Failover { is_forced } => Action::Failover { is_forced },
            Action::Forget {} => Action::Forget {},
            Action::ForgetReplica { replica } => Action::ForgetReplica { replica: name(replica) },
            Action::Migrate { target, slots } => Action::Migrate { target: name(target), slots },
            Action::Claim { slots } => Action::Claim { slots },
            Action::Import { slot, source } => Action::Import { slot, source: name(source) },
            Action::SendKeys { slot, target } => Action::SendKeys { slot, target: name(target) },
            Action::Take { slot } => Action::Take { slot },
            Action::Close { slot } => Action::Close { slot },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub node: Index,
    pub action: Action<Index>,
    /// A sentence that says what happens, and why.
    pub reason: String,
}

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Why work that is due cannot begin.
    pub obstacle: Option<String>,
    /// Problems that no step solves, each as a sentence.
    pub warnings: Vec<String>,
    /// A sentence if `maxmemory` prevents a move. Only a plan with the [`Usage`] can tell.
    pub lack_of_room: Option<String>,
    /// The number of slots whose keys are lost.
    pub lost_slots: usize,
    /// Whether the next view must have the [`Usage`] of the primaries.
    pub needs_usage: bool,
    /// Whether a shard gets its first slots. The balance must then go on to its end.
    pub is_growing: bool,
    /// `Some` if the plan has looked at the usage of the slots. Its steps are then all moves.
    pub urge: Option<Urge>,
}

impl Plan {
    /// The beginning of the warnings about single keys.
    pub const ABOUT_KEY: &str = "The key ";
    /// The beginning of the warning about lost slots.
    pub const ABOUT_LOSS: &str = "The keys of ";

    fn add(&mut self, node: Index, action: Action<Index>, reason: String) {
        self.steps.push(Step { node, action, reason });
    }

    fn wait(&mut self, obstacle: String) {
        self.obstacle.get_or_insert(obstacle);
    }
}

/// Returns the steps that can begin now.
pub fn plan(view: &View) -> Plan {
    let (layout, mut plan) = (Layout::new(view), Plan::default());
    healing::plan(&layout, &mut plan);
    members::plan(&layout, &mut plan);
    let stages = [open_slots::plan, placement::plan, balance::plan_next_moves];
    for stage in stages {
        if plan.steps.is_empty() {
            stage(&layout, &mut plan);
        }
    }
    plan
}

/// Returns all moves that would even out the shards (CLUSTER BALANCE DRYRUN).
pub fn plan_balance(view: &View) -> Plan {
    let mut plan = Plan::default();
    balance::plan_all_moves(&Layout::new(view), &mut plan);
    plan.warnings.extend(plan.lack_of_room.take());
    plan
}

/// Returns the steps that give the slots of lost shards to others (CLUSTER AUTOPILOT REPLACE-LOST).
pub fn plan_replacement(view: &View) -> Plan {
    let (layout, mut plan) = (Layout::new(view), Plan::default());
    healing::replace_lost_shards(&layout, &mut plan);
    if !plan.steps.is_empty() {
        healing::forget_lost_shards(&layout, &mut plan);
    }
    plan
}

/// Checks whether the nodes that are leaving can do so. The error is a sentence.
pub fn check_leaving(view: &View) -> Result<(), String> {
    let layout = Layout::new(view);
    members::check_remaining_nodes(&layout)?;
    balance::check_room(&layout)
}
