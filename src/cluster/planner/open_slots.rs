//! Completes a key-by-key migration that an operator or a tool has left half done. The steps are
//! those of `redis-cli --cluster reshard`, from wherever it has stopped.

use base::slots::Slot;

use super::layout::Layout;
use super::{Action, Index, OpenSlot, Plan};

pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    let nodes = layout.view.nodes.iter().enumerate();
    let mut open =
        nodes.flat_map(|(index, node)| node.open_slots.iter().map(move |it| (index, it)));
    let Some((index, open)) = open.find(|(_, open)| open.is_abandoned && !layout.is_manual())
    else {
        return;
    };
    let has_slot = |&node: &Index| layout[node].slots.iter().any(|it| it.slot == open.slot);
    let step = match (0..layout.view.nodes.len()).find(has_slot) {
        Some(owner) => next_step(layout, owner, index, open),
        // The source has given the slot away.
        None if open.is_importing => Some((index, Action::Take { slot: open.slot })),
        None => Some((open.peer, Action::Take { slot: open.slot })),
    };
    let Slot(slot) = open.slot;
    match step.filter(|&(node, _)| layout[node].works() && !layout[node].is_busy) {
        Some((node, action)) => {
            let what = match action {
                Action::Import { .. } => "imports it",
                Action::SendKeys { .. } => "sends the remaining keys",
                Action::Take { .. } => "takes it",
                _ => "closes it",
            };
            let reason =
                format!("Slot {slot} is left half-moved, so {} {what}.", layout[node].name);
            plan.add(node, action, reason);
        }
        None => plan.wait(format!("slot {slot} is half-moved")),
    }
}

/// `open` is the state of a slot on the node `index`.
fn next_step(
    layout: &Layout<'_>,
    owner: Index,
    index: Index,
    open: &OpenSlot,
) -> Option<(Index, Action<Index>)> {
    let slot = open.slot;
    let state = |node: Index, is_importing: bool| {
        layout[node].open_slots.iter().find(|it| it.slot == slot && it.is_importing == is_importing)
    };
    let sending = state(owner, false);
    let target = if open.is_importing { index } else { open.peer };
    let is_intended = sending.is_some_and(|it| it.peer == target);
    // A target with keys may have their only copy.
    let has_only_copy = open.is_importing && open.has_keys;
    if target == owner || !(is_intended || has_only_copy) || !open.is_importing && index != owner {
        return Some((index, Action::Close { slot }));
    }
    if !(layout[owner].works() && layout[target].works()) {
        return None;
    }
    Some(match sending {
        _ if state(target, true).is_none() => (target, Action::Import { slot, source: owner }),
        Some(sending) if is_intended && !sending.has_keys => (target, Action::Take { slot }),
        _ => (owner, Action::SendKeys { slot, target }),
    })
}
