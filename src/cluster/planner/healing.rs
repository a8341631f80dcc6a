//! Shards without a working primary, and nodes that are gone. Elections replace a failed primary
//! without the planner. This file handles what they cannot.

use base::slots::{Slot, SlotSet, all_slots};
use consensus::shard::VOTERS_MIN;

use super::layout::{Layout, Shard};
use super::{Action, Health, Index, LostShards, Node, Plan};

pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    if !layout.is_manual() {
        replace_lost_shards(layout, plan);
        layout.shards.iter().for_each(|shard| promote_last_copy(layout, shard, plan));
        forget_gone_replicas(layout, plan);
        forget_gone_shards(layout, plan);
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

/// Whether a node has no data, or the policy gives its data up.
fn is_lost(node: &Node, policy: LostShards) -> bool {
    match (node.health, policy) {
        _ if node.replaced_by.is_some() => true,
        (Health::Up, _) => !node.has_data && node.primary.is_some(),
        (Health::Unsure, _) | (_, LostShards::Report) => false,
        (Health::Down | Health::Overdue, LostShards::ReplaceNow) => true,
        (health, LostShards::ReplaceOverdue) => health == Health::Overdue && !node.has_members,
    }
}

/// Reports the slots whose keys are lost. Gives them to another primary if the policy allows it.
pub(super) fn replace_lost_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let policy = layout.view.policy.lost_shards;
    let (mut slots, mut sources) = (unowned_slots(layout), Vec::new());
    sources.extend((!slots.is_empty()).then(|| "no owner".to_owned()));
    for shard in layout.shards.iter().filter(|shard| layout.has_slots(shard)) {
        let primary = &layout[shard.primary()];
        if shard.nodes.iter().all(|&node| is_lost(&layout[node], policy)) {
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
    let lost =
        format!("{}{} slots are lost ({})", Plan::ABOUT_LOSS, slots.len(), sources.join(", "));
    match heir(layout) {
        Some(heir) if policy != LostShards::Report => {
            let reason = format!("{lost}. {} takes the slots without them.", layout[heir].name);
            plan.add(heir, Action::Claim { slots }, reason);
        }
        _ => plan.warnings.push(format!(
            "{lost}. Restore a volume, or go on without them: CLUSTER AUTOPILOT REPLACE-LOST."
        )),
    }
}

/// A slot has no owner for a moment while it moves, and a silent or new node may own it. So all
/// nodes must be at rest, and must have reported unless their data is given up.
fn unowned_slots(layout: &Layout<'_>) -> Vec<Slot> {
    let (nodes, policy) = (&layout.view.nodes, layout.view.policy.lost_shards);
    let may_own = |node: &Node| !(node.is_up() || is_lost(node, policy)) || node.is_orphan;
    let expects_nodes = !layout.view.is_calm && policy != LostShards::ReplaceNow;
    if expects_nodes || nodes.iter().any(|node| may_own(node) || node.moves_slots()) {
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

/// A shard without members elects nobody if too many voters have lost their volumes, or if the age
/// of a copy is unknown. But if each node of the shard has loaded its data or is replaced, no
/// better copy exists, and no other primary. A shard with members decides by itself.
fn promote_last_copy(layout: &Layout<'_>, shard: &Shard, plan: &mut Plan) {
    let primary = &layout[shard.primary()];
    let is_stuck = primary.replaced_by.is_some() && primary.health == Health::Overdue;
    let has_answered = |node: &Node| node.is_up() && node.position.is_some() && !node.has_members;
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
        let (name, lost) = (&layout[best].name, &primary.name);
        let reason = format!("{name} takes over, because it has the last copy of {lost}.");
        plan.add(best, Action::Failover { is_forced: true }, reason);
    }
}

/// Asks each primary to forget the replicas that are gone. A replica that may return with data is
/// forgotten only when its shard is complete without it.
fn forget_gone_replicas(layout: &Layout<'_>, plan: &mut Plan) {
    // With fewer nodes, the shard of a small cluster could not fail over.
    let needed = layout.size.max(if layout.shards.len() < VOTERS_MIN { VOTERS_MIN } else { 0 });
    for shard in layout.shards.iter().filter(|shard| layout[shard.primary()].is_up()) {
        let is_complete = !layout.has_slots(shard)
            || layout.staying_in(shard).filter(|&it| layout[it].works()).count() >= needed;
        let is_needless = |&replica: &Index| {
            layout[replica].replaced_by.is_some() || layout[replica].is_gone() && is_complete
        };
        // A node performs one step for each of its reports.
        if let Some(replica) = shard.replicas().find(is_needless) {
            let reason = reason_to_forget(&layout[replica]);
            plan.add(shard.primary(), Action::ForgetReplica { replica }, reason);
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
        let all = |test: &dyn Fn(&Node) -> bool| nodes.iter().all(|&node| test(&layout[node]));
        let is_spare = nodes.len() == 1 && layout.size > 1;
        let is_given_up = is_spare || all(&|node| is_lost(node, policy));
        if all(&|node| node.replaced_by.is_some()) || is_given_up && layout.knows_all_owners() {
            nodes
                .iter()
                .for_each(|&it| plan.add(it, Action::Forget {}, reason_to_forget(&layout[it])));
        } else if !is_given_up {
            plan.warnings.push(format!(
                "The shard of {} is down, and may have taken slots. Start it. If it is gone for \
                 good, send CLUSTER FORGET for its nodes.",
                layout[nodes[0]].name
            ));
        }
    }
}

/// An operator who gives up the keys of a shard does not expect its nodes back.
pub(super) fn forget_lost_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let policy = layout.view.policy.lost_shards;
    let is_given_up = |shard: &&Shard| shard.nodes.iter().all(|&it| is_lost(&layout[it], policy));
    let nodes = layout.shards.iter().filter(is_given_up).flat_map(|shard| &shard.nodes);
    for &node in nodes.filter(|&&node| !layout[node].is_up()) {
        plan.add(node, Action::Forget {}, reason_to_forget(&layout[node]));
    }
}

fn reason_to_forget(node: &Node) -> String {
    let why = match node.replaced_by {
        Some(_) => "it has returned with an empty volume and a new ID",
        None => "it is down, and no shard needs it",
    };
    format!("{} is forgotten, because {why}.", node.name)
}
