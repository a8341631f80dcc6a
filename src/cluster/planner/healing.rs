//! Handles shards without a live primary, and nodes that are gone. Elections replace a failed
//! primary without the planner; this file covers the cases that they cannot.
//!
//! A node is *replaced* if it has come back with an empty volume and a new ID, and *overdue* if it
//! has been down for longer than a restart takes. In both cases it is *gone*. A *spare* is a
//! primary with neither slots nor replicas.

use base::slots::{Slot, SlotSet, all_slots};
use consensus::shard::VOTERS_MIN;

use super::layout::{Layout, Shard};
use super::{Index, Liveness, LostShards, Plan, PlanAction, PlanWarning, PlannerNode, SlotLoss};

/// Adds the healing steps to `plan`, unless the operator manages the roles by hand.
pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    if layout.is_manual() {
        return;
    }

    replace_lost_shards(layout, plan);
    for shard in &layout.shards {
        promote_last_copy(layout, shard, plan);
    }
    forget_gone_replicas(layout, plan);
    forget_gone_shards(layout, plan);
    if let Some(reason) = layout.view.nodes.iter().find_map(reason_to_wait) {
        plan.wait(reason);
    }
}

/// Why a node may soon need a step.
fn reason_to_wait(node: &PlannerNode) -> Option<String> {
    let problem = match node.liveness {
        Liveness::Down if node.replaced_by.is_none() => "is down, and may return",
        Liveness::Unsure => "has not reported",
        Liveness::Up if !node.is_ready && node.primary.is_some() => "is not in sync with its shard",
        _ => return None,
    };
    Some(format!("{} {problem}", node.name))
}

/// Whether a node has no data, or the policy gives its data up.
fn is_lost(node: &PlannerNode, policy: LostShards) -> bool {
    match (node.liveness, policy) {
        _ if node.replaced_by.is_some() => true,
        (Liveness::Up, _) => !node.has_data && node.primary.is_some(),
        (Liveness::Unsure, _) | (_, LostShards::Report) => false,
        (Liveness::Down | Liveness::Overdue, LostShards::ReplaceNow) => true,
        (state, LostShards::ReplaceOverdue) => state == Liveness::Overdue && !node.has_members,
    }
}

/// Reports the slots whose keys are lost. Gives them to another primary if the policy allows it.
pub(super) fn replace_lost_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let policy = layout.view.policy.lost_shards;
    let mut slots = unowned_slots(layout);
    let has_unowned = !slots.is_empty();
    let mut primaries = Vec::new();
    for shard in layout.shards.iter().filter(|shard| layout.has_slots(shard)) {
        let primary = &layout[shard.primary()];
        if shard.nodes.iter().all(|&node| is_lost(&layout[node], policy)) {
            slots.extend(primary.slots.iter().map(|usage| usage.slot));
            primaries.push(primary.name.clone());
        } else if matches!(primary.liveness, Liveness::Down | Liveness::Overdue) {
            plan.wait(format!("the shard of {} has no working primary", primary.name));
        }
    }

    plan.lost_slots = slots.len();
    if slots.is_empty() {
        return;
    }

    plan.wait("the keys of some slots are lost".into());
    let lost = SlotLoss { count: slots.len(), has_unowned, primaries };
    match new_owner(layout) {
        Some(owner) if policy != LostShards::Report => {
            let reason = format!("{lost}. {} takes the slots without them.", layout[owner].name);
            plan.add(owner, PlanAction::Claim { slots }, reason);
        }
        _ => plan.warnings.push(PlanWarning::LostSlots(lost)),
    }
}

/// The slots that have no owner. A slot is briefly unowned while it moves, and an unreachable or
/// new node may own it. This is therefore empty unless no node is moving slots, and all have
/// reported or had their data given up.
fn unowned_slots(layout: &Layout<'_>) -> Vec<Slot> {
    let nodes = &layout.view.nodes;
    let policy = layout.view.policy.lost_shards;
    let may_own = |node: &PlannerNode| !(node.is_up() || is_lost(node, policy)) || node.is_orphan;
    let expects_nodes = !layout.view.is_calm && policy != LostShards::ReplaceNow;
    if expects_nodes || nodes.iter().any(|node| may_own(node) || node.moves_slots()) {
        return Vec::new();
    }

    let owned: SlotSet =
        nodes.iter().flat_map(|node| &node.slots).map(|usage| usage.slot).collect();
    all_slots().filter(|&slot| !owned.contains(slot)).collect()
}

/// The node that should take over lost slots. A primary with slots is preferred to a spare,
/// because it has the function libraries.
fn new_owner(layout: &Layout<'_>) -> Option<Index> {
    let primaries = layout.lasting().map(Shard::primary).chain(layout.spares.iter().copied());
    let able = primaries.filter(|&node| layout[node].is_up() && layout[node].stays());
    able.min_by_key(|&index| {
        let node = &layout[index];
        (!node.health.can_commit(), !node.has_slots(), !node.may_lead, node.slots.len())
    })
}

/// Forces a failover to the last remaining copy of a shard's data.
///
/// Outside quorum mode, a shard cannot elect a primary if too many voters have lost their volumes,
/// or if the age of a copy is unknown. But once each of its nodes has either loaded its data or
/// been replaced, neither a better copy nor another primary can exist. A shard in quorum mode
/// decides by itself.
fn promote_last_copy(layout: &Layout<'_>, shard: &Shard, plan: &mut Plan) {
    let primary = &layout[shard.primary()];
    let is_stuck = primary.replaced_by.is_some() && primary.liveness == Liveness::Overdue;
    let has_answered =
        |node: &PlannerNode| node.is_up() && node.position.is_some() && !node.has_members;
    let is_settled =
        |node: Index| has_answered(&layout[node]) || layout[node].replaced_by.is_some();
    if !(is_stuck && primary.has_slots() && shard.replicas().all(is_settled)) {
        return;
    }

    let copies = shard.replicas().filter(|&node| layout[node].has_data);
    if let Some(best) = copies.max_by_key(|&node| (layout[node].position, layout[node].may_lead))
        && layout[best].may_lead
        && !layout[best].is_busy
    {
        let name = &layout[best].name;
        let lost = &primary.name;
        let reason = format!("{name} takes over, because it has the last copy of {lost}.");
        plan.add(best, PlanAction::Failover { is_forced: true }, reason);
    }
}

/// Asks each primary to forget the replicas that are gone. A replica that may return with data is
/// forgotten only when its shard is complete without it.
fn forget_gone_replicas(layout: &Layout<'_>, plan: &mut Plan) {
    // With fewer than `VOTERS_MIN` shards, a shard needs that many nodes to fail over by itself.
    let needed = layout.size.max(if layout.shards.len() < VOTERS_MIN { VOTERS_MIN } else { 0 });
    for shard in layout.shards.iter().filter(|shard| layout[shard.primary()].is_up()) {
        let is_complete = !layout.has_slots(shard)
            || layout.staying_in(shard).filter(|&node| layout[node].works()).count() >= needed;
        let is_needless = |&replica: &Index| {
            layout[replica].replaced_by.is_some() || (layout[replica].is_gone() && is_complete)
        };
        // Only one per plan, because a node performs one step per report.
        if let Some(replica) = shard.replicas().find(is_needless) {
            let reason = reason_to_forget(&layout[replica]);
            plan.add(shard.primary(), PlanAction::ForgetReplica { replica }, reason);
        }
    }
}

/// Forgets spares that are gone, and shards that have lost all their volumes and slots.
///
/// A silent shard may have taken slots that the view lacks. If it were forgotten, their source
/// would take them back with old keys. So only an operator or the policy gives such a shard up.
fn forget_gone_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let policy = layout.view.policy.lost_shards;
    let empty = layout.shards.iter().filter(|shard| !layout.has_slots(shard));
    let groups = empty.map(|shard| &shard.nodes[..]).chain(layout.spares.chunks(1));
    for nodes in groups.filter(|nodes| nodes.iter().all(|&node| layout[node].is_gone())) {
        let all_nodes_are =
            |test: &dyn Fn(&PlannerNode) -> bool| nodes.iter().all(|&node| test(&layout[node]));
        let is_spare = nodes.len() == 1 && layout.size > 1;
        let is_given_up = is_spare || all_nodes_are(&|node| is_lost(node, policy));
        if all_nodes_are(&|node| node.replaced_by.is_some())
            || (is_given_up && layout.knows_all_owners())
        {
            for &node in nodes {
                plan.add(node, PlanAction::Forget {}, reason_to_forget(&layout[node]));
            }
        } else if !is_given_up {
            plan.warnings.push(PlanWarning::SilentShard { node: layout[nodes[0]].name.clone() });
        }
    }
}

/// Forgets the nodes of lost shards, since an operator who gives up a shard's keys does not expect
/// its nodes back.
pub(super) fn forget_lost_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let policy = layout.view.policy.lost_shards;
    let is_given_up =
        |shard: &&Shard| shard.nodes.iter().all(|&node| is_lost(&layout[node], policy));
    let nodes = layout.shards.iter().filter(is_given_up).flat_map(|shard| &shard.nodes);
    for &node in nodes.filter(|&&node| !layout[node].is_up()) {
        plan.add(node, PlanAction::Forget {}, reason_to_forget(&layout[node]));
    }
}

fn reason_to_forget(node: &PlannerNode) -> String {
    let why = match node.replaced_by {
        Some(_) => "it has returned with an empty volume and a new ID",
        None => "it is down, and no shard needs it",
    };
    format!("{} is forgotten, because {why}.", node.name)
}
