//! Which slots move, so that each shard has its share of the memory and no shard has all the load.
//!
//! - Slots move only from a shard above its share to a shard below it, so no byte moves in vain.
//! - Each move lowers the sum of the squared deviations. So the moves end, and a slot that is too
//!   big for any share is not passed around.
//! - A slot does not return to the shard that it has just come from, unless its shard ends.
//!
//! `memory.rs` evens out the bytes with the slots that `stock.rs` picks. `load.rs` then spreads the
//! slots that are hot. `room.rs` fits the moves to `maxmemory`.

mod load;
mod memory;
mod room;
mod stock;

use std::collections::BTreeSet;

use base::numbers::bytes_to_human;
use base::slots::{Slot, SlotSet};

use super::layout::{Layout, Shard};
use super::{Action, Index, Node, Plan, Shape};

/// How much a balance is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urge {
    /// Only if it is worth it (`cluster-auto-balance`).
    Automatic,
    /// An operator has asked for it, or shards come or go.
    Requested,
}

/// A shard that takes part.
struct Party<'a> {
    primary: Index,
    node: &'a Node,
    is_dissolving: bool,
}

impl Party<'_> {
    fn bytes(&self) -> u64 {
        self.node.slots.iter().map(|it| it.bytes).sum()
    }

    fn arrivals(&self) -> impl Iterator<Item = &(Index, SlotSet)> {
        self.node.usage.iter().flat_map(|usage| &usage.arrivals)
    }
}

/// Slots that go from one [`Party`] to another.
struct Transfer {
    source: usize,
    target: usize,
    slots: Vec<Slot>,
    why: String,
}

/// Plans the first of all moves: as many as can run beside each other.
pub(super) fn plan_next_moves(layout: &Layout<'_>, plan: &mut Plan) {
    if layout.view.policy.shape == Shape::Group {
        return;
    }
    let parties = parties(layout);
    let is_shrinking = parties.iter().any(|party| party.is_dissolving);
    plan.is_growing = !layout.is_manual() && parties.iter().any(|it| !it.node.has_slots());
    let urge = (is_shrinking || plan.is_growing).then_some(Urge::Requested);
    let Some(urge) = urge.or(layout.view.policy.balance) else { return };
    let obstacle = obstacle(layout, is_shrinking);
    plan.needs_usage = obstacle.is_none() && unmeasured(&parties).is_some();
    match obstacle.or_else(|| unmeasured(&parties)) {
        Some(obstacle) if urge == Urge::Requested => return plan.wait(obstacle),
        Some(_) => return,
        None => {}
    }
    let next = room::next_transfers(&parties, transfers(&parties, urge, plan), plan);
    add_moves(&parties, next, plan);
}

pub(super) fn plan_all_moves(layout: &Layout<'_>, plan: &mut Plan) {
    let parties = parties(layout);
    plan.obstacle = obstacle(layout, false);
    match unmeasured(&parties) {
        Some(obstacle) => plan.wait(obstacle),
        None => add_moves(&parties, transfers(&parties, Urge::Requested, plan), plan),
    }
}

/// Returns a sentence if the keys do not fit into the shards that go on.
pub(super) fn check_room(layout: &Layout<'_>) -> Result<(), String> {
    room::check(&parties(layout))
}

/// The shards with slots, and the new shards that are complete.
fn parties<'a>(layout: &'a Layout<'_>) -> Vec<Party<'a>> {
    let party = |primary, is_dissolving| Party { primary, node: &layout[primary], is_dissolving };
    let takes_part = |shard: &&Shard| {
        layout.has_slots(shard)
            || !shard.is_dissolving && layout.staying_in(shard).count() >= layout.size
    };
    let bystanders = bystanders(layout);
    let shards = layout.shards.iter().filter(takes_part);
    let shards = shards.filter(|shard| !bystanders.contains(&shard.primary()));
    let spares = if layout.size == 1 { super::members::free_spares(layout) } else { Vec::new() };
    let spares = spares.into_iter().map(|spare| party(spare, false));
    shards.map(|shard| party(shard.primary(), shard.is_dissolving)).chain(spares).collect()
}

/// The primaries that cannot commit without a further replica, while another shard ends. The end of
/// that shard frees the replica, so its slots go to the others.
fn bystanders(layout: &Layout<'_>) -> BTreeSet<Index> {
    let mut ending = layout.shards.iter().filter(|it| it.is_dissolving && layout.has_slots(it));
    let is_shrinking = ending.any(|shard| layout.missing_to_commit(shard) == 0);
    let (able, short): (Vec<&Shard>, Vec<&Shard>) = layout
        .lasting()
        .filter(|shard| layout.has_slots(shard))
        .partition(|shard| layout.missing_to_commit(shard) == 0);
    match is_shrinking && !able.is_empty() {
        true => short.into_iter().chain(layout.unable_to_end()).map(Shard::primary).collect(),
        false => BTreeSet::new(),
    }
}

/// Why no slot may move now. A shard that ends does not wait for replicas of other shards.
fn obstacle(layout: &Layout<'_>, is_shrinking: bool) -> Option<String> {
    let trouble = |node: &Node| match node {
        _ if is_shrinking && !node.has_slots() => None,
        _ if !node.is_up() => Some(format!("{} does not answer", node.name)),
        _ if node.is_busy => Some(format!("{} moves slots or fails over", node.name)),
        _ if !node.open_slots.is_empty() => Some(format!("{} has open slots", node.name)),
        _ if !node.is_ready => Some(format!("{} is not in sync with its shard", node.name)),
        _ => None,
    };
    let is_restless = !layout.view.is_calm && !is_shrinking;
    let restless = || is_restless.then(|| "nodes are joining or failing".to_owned());
    let bystanders = bystanders(layout);
    let nodes = (0..layout.view.nodes.len()).filter(|node| !bystanders.contains(node));
    nodes.map(|node| &layout[node]).find_map(trouble).or_else(restless)
}

fn unmeasured(parties: &[Party<'_>]) -> Option<String> {
    let party = parties.iter().find(|it| it.node.has_slots() && it.node.usage.is_none())?;
    Some(format!("{} measures its slots", party.node.name))
}

/// All moves that the shards need.
fn transfers(parties: &[Party<'_>], urge: Urge, plan: &mut Plan) -> Vec<Transfer> {
    if let Err(sentence) = room::check(parties) {
        room::note_lack(sentence, plan);
        return Vec::new();
    }
    plan.urge = Some(urge);
    let mut transfers = memory::transfers(parties, urge, &mut plan.warnings);
    transfers.retain(|transfer| !room::is_futile(parties, transfer));
    if transfers.is_empty() { load::transfers(parties, &mut plan.warnings) } else { transfers }
}

fn add_moves(parties: &[Party<'_>], transfers: Vec<Transfer>, plan: &mut Plan) {
    for Transfer { source, target, mut slots, why } in transfers {
        slots.sort_unstable();
        let (source, target) = (&parties[source], &parties[target]);
        let (from, to) = (&source.node.name, &target.node.name);
        let reason = format!("{} from {from} to {to}, because {why}.", describe(source, &slots));
        plan.add(source.primary, Action::Migrate { target: target.primary, slots }, reason);
    }
}

/// Such as "40 slots (0-37 90-91) with 1.50M move". `slots` is in order.
fn describe(source: &Party<'_>, slots: &[Slot]) -> String {
    const RANGES_MAX: usize = 4;
    let bytes = bytes_to_human(source.node.bytes_of(slots));
    let mut ranges = slots.chunk_by(|a, b| a.0 + 1 == b.0);
    let show = |range: &[Slot]| format!("{}-{}", range[0].0, range[range.len() - 1].0);
    let mut shown: Vec<String> = ranges.by_ref().take(RANGES_MAX).map(show).collect();
    shown.extend(ranges.next().map(|_| "...".to_owned()));
    match slots {
        [Slot(slot)] => format!("Slot {slot} with {bytes} moves"),
        _ => format!("{} slots ({}) with {bytes} move", slots.len(), shown.join(" ")),
    }
}
