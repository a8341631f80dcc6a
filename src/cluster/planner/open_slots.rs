//! Completes a key-by-key migration that an operator or a tool has left half done. It follows the
//! steps of `redis-cli --cluster reshard` from wherever that stopped.
//!
//! An *open slot* is one in the MIGRATING or IMPORTING state. It is *abandoned* if its migration
//! has made no progress for a while.

use base::slots::Slot;

use super::layout::Layout;
use super::{Index, OpenSlot, Plan, PlanAction};

/// Plans one step for the first abandoned slot, unless the operator manages the cluster by hand.
pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    let nodes = layout.view.nodes.iter().enumerate();
    let mut open =
        nodes.flat_map(|(index, node)| node.open_slots.iter().map(move |open| (index, open)));
    let Some((index, open)) = open.find(|(_, open)| open.is_abandoned && !layout.is_manual())
    else {
        return;
    };

    let has_slot = |&node: &Index| layout[node].slots.iter().any(|usage| usage.slot == open.slot);
    let step = match (0..layout.view.nodes.len()).find(has_slot) {
        Some(owner) => next_step(layout, owner, index, open),
        // No node owns the slot, so the source has already given it away. The target must take it.
        None if open.is_importing => Some((index, PlanAction::Take { slot: open.slot })),
        None => Some((open.peer, PlanAction::Take { slot: open.slot })),
    };

    let Slot(slot) = open.slot;
    match step.filter(|&(node, _)| layout[node].works() && !layout[node].is_busy) {
        Some((node, action)) => {
            let what = match action {
                PlanAction::Import { .. } => "imports it",
                PlanAction::SendKeys { .. } => "sends the remaining keys",
                PlanAction::Take { .. } => "takes it",
                _ => "closes it",
            };
            let reason =
                format!("Slot {slot} is left half-moved, so {} {what}.", layout[node].name);
            plan.add(node, action, reason);
        }
        None => plan.wait(format!("slot {slot} is half-moved")),
    }
}

/// The next step for `open`, which is the state of a slot on the node `index`. Returns the node
/// that must act and its action, or `None` if the owner or the target is not ready.
fn next_step(
    layout: &Layout<'_>,
    owner: Index,
    index: Index,
    open: &OpenSlot,
) -> Option<(Index, PlanAction<Index>)> {
    let slot = open.slot;
    let state = |node: Index, is_importing: bool| {
        layout[node]
            .open_slots
            .iter()
            .find(|other| other.slot == slot && other.is_importing == is_importing)
    };
    let sending = state(owner, false);
    let target = if open.is_importing { index } else { open.peer };
    let is_intended = sending.is_some_and(|sending| sending.peer == target);

    // Close a leftover state that belongs to no migration by the owner. But a target that has keys
    // may hold their only copy, so its import is completed even if the owner is not sending.
    let has_only_copy = open.is_importing && open.has_keys;
    if target == owner || !(is_intended || has_only_copy) || (!open.is_importing && index != owner)
    {
        return Some((index, PlanAction::Close { slot }));
    }
    if !(layout[owner].works() && layout[target].works()) {
        return None;
    }

    Some(match sending {
        _ if state(target, true).is_none() => (target, PlanAction::Import { slot, source: owner }),
        Some(sending) if is_intended && !sending.has_keys => (target, PlanAction::Take { slot }),
        _ => (owner, PlanAction::SendKeys { slot, target }),
    })
}
