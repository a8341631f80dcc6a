//! Shards without a working primary, and nodes that are gone. Elections replace a failed primary
//! without the planner. This file handles what they cannot.

use super::layout::{Layout, Shard};
use super::{Action, Health, Index, LostShards, Node, Plan};
use crate::keyspace::{Slot, SlotSet, all_slots};
use crate::shard::VOTERS_MIN;

pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    if !layout.is_manual() {
        replace_lost_shards(layout, plan);
        layout.shards.iter().for_each(|shard| promote_last_copy(layout, shard, plan));
        forget_gone_nodes(layout, plan);
        layout.view.nodes.iter().find_map(trouble).into_iter().for_each(|it| plan.wait(it));
    }
}

/// Why a node may soon need a step.
fn trouble(node: &Node) -> Option<String> {
    let words = match node.health {
        Health::Down if node.replaced_by.is_none() => "is down, and may return",
        Health::Unsure => "has not reported",
        Health::Up if !node.is_ready && node.primary.is_some() => "is not in sync with its shard",
        _ => return None,
    };
    Some(format!("{} {words}", node.name))
}

/// Reports the slots whose keys are lost. Gives them to another primary if the policy allows it.
pub(super) fn replace_lost_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let policy = layout.view.policy.lost_shards;
    let is_lost = |node: &Node| match node.health {
        _ if node.replaced_by.is_some() => true,
        Health::Up => !node.has_data && node.primary.is_some(),
        Health::Unsure => false,
        Health::Down => policy == LostShards::ReplaceNow,
        Health::Overdue => policy != LostShards::Report,
    };
    let (mut slots, mut sources) = (unowned_slots(layout), Vec::new());
    sources.extend((!slots.is_empty()).then(|| "no owner".to_owned()));
    for shard in layout.shards.iter().filter(|shard| layout.has_slots(shard)) {
        let primary = &layout[shard.primary()];
        if shard.nodes.iter().all(|&node| is_lost(&layout[node])) {
            slots.extend(primary.slots.iter().map(|it| it.slot));
            sources.push(format!("no node of the shard of {} has them", primary.name));
        } else if matches!(primary.health, Health::Down | Health::Overdue) {
            plan.wait(format!("the shard of {} has no working primary", primary.name));
        }
    }
    plan.lost_slots = slots.len();
    if slots.is_empty() {
        return;
    }
    plan.wait("the keys of some slots are lost".into());
    let lost = format!("The keys of {} slots are lost ({})", slots.len(), sources.join(", "));
    match heir(layout).filter(|_| policy != LostShards::Report) {
        Some(heir) => {
            let reason = format!("{lost}. {} takes the slots without them.", layout[heir].name);
            plan.add(heir, Action::Claim { slots }, reason);
        }
        None => plan.warnings.push(format!(
            "{lost}. Restore a volume, or go on without them: CLUSTER AUTOPILOT REPLACE-LOST."
        )),
    }
}

/// A slot has no owner for a moment while it moves. So all nodes must be at rest.
fn unowned_slots(layout: &Layout<'_>) -> Vec<Slot> {
    let nodes = &layout.view.nodes;
    if nodes.iter().any(|it| {
        it.health == Health::Unsure || it.is_busy || it.is_orphan || !it.open_slots.is_empty()
    }) {
        return Vec::new();
    }
    let owned: SlotSet = nodes.iter().flat_map(|node| &node.slots).map(|it| it.slot).collect();
    all_slots().filter(|&slot| !owned.contains(slot)).collect()
}

/// A primary with slots has the function libraries, so it is better than a spare.
fn heir(layout: &Layout<'_>) -> Option<Index> {
    let primaries = layout.lasting().map(Shard::primary).chain(layout.spares.iter().copied());
    let able = primaries.filter(|&node| layout[node].is_up() && layout[node].stays());
    able.min_by_key(|&node| (!layout[node].has_slots(), layout[node].slots.len()))
}

/// A shard elects nobody if too many voters or members have lost their volumes, or if the age of a
/// copy is unknown. But if each node of the shard answers or will never return, no better copy
/// exists, and no other primary.
fn promote_last_copy(layout: &Layout<'_>, shard: &Shard, plan: &mut Plan) {
    let primary = &layout[shard.primary()];
    let is_stuck = primary.replaced_by.is_some() && primary.health == Health::Overdue;
    let is_settled = |node: Index| layout[node].is_up() || layout[node].replaced_by.is_some();
    if !(is_stuck && primary.has_slots() && shard.replicas().all(is_settled)) {
        return;
    }
    let copies = shard.replicas().filter(|&node| layout[node].has_data);
    if let Some(best) = copies.max_by_key(|&node| (layout[node].position, layout[node].may_lead))
        && layout[best].may_lead
        && !layout[best].is_busy
    {
        let (name, lost) = (&layout[best].name, &primary.name);
        let reason = format!("{name} takes over, because it has the last copy of {lost}.");
        plan.add(best, Action::Failover { is_forced: true }, reason);
    }
}

/// A node that may return with data is forgotten only when its shard is complete without it.
fn forget_gone_nodes(layout: &Layout<'_>, plan: &mut Plan) {
    // With fewer nodes, the shard of a small cluster could not fail over.
    let needed = layout.size.max(if layout.shards.len() < VOTERS_MIN { VOTERS_MIN } else { 0 });
    let mut gone = layout.spares.clone();
    for shard in &layout.shards {
        let is_empty = !layout.has_slots(shard);
        let is_needless = |&node: &Index| match layout[node].replaced_by {
            Some(_) => layout[shard.primary()].is_up(),
            None => layout.staying_in(shard).filter(|&it| layout[it].works()).count() >= needed,
        };
        gone.extend(shard.replicas().filter(|node| is_empty || is_needless(node)));
    }
    for index in gone.into_iter().filter(|&node| layout[node].is_gone()) {
        let why = match layout[index].replaced_by {
            Some(_) => "it has returned with an empty volume and a new ID",
            None => "it is down, and no shard needs it",
        };
        let reason = format!("{} is forgotten, because {why}.", layout[index].name);
        plan.add(index, Action::Forget {}, reason);
    }
}
