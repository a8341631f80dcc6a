//! Chooses which slots to move so that each shard has its share of the memory and no shard has all
//! the load.
//!
//! - Slots only move from a shard above its share to one below it, so no data moves in vain.
//! - Each move lowers the sum of the squared deviations. The process therefore terminates, and a
//!   slot that is too big for any share is not passed around.
//! - A slot does not return to the shard that it has just come from, unless its shard is being
//!   dissolved.
//!
//! `memory.rs` evens out memory, using the slots that `stock.rs` picks. `load.rs` then spreads hot
//! slots, and `room.rs` limits the moves to what `maxmemory` allows.
//!
//! To *dissolve* a shard is to move all its slots away, so that its nodes can leave.

mod load;
mod memory;
mod room;
mod stock;

use std::collections::BTreeSet;

use base::numbers::bytes_to_human;
use base::slots::{Slot, SlotSet};

use super::layout::{Layout, Shard};
use super::{Index, Plan, PlanAction, PlanWarning, PlannerNode, Shape};

/// Why a rebalance is being considered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceMode {
    /// Only if it is worth it (`cluster-auto-balance`).
    Automatic,
    /// An operator has asked for it, or shards come or go.
    Requested,
}

/// A shard that takes part in the rebalance.
struct Party<'a> {
    primary: Index,
    node: &'a PlannerNode,
    is_dissolving: bool,
}

impl Party<'_> {
    fn bytes(&self) -> u64 {
        self.node.slots.iter().map(|usage| usage.bytes).sum()
    }

    /// The slots that this shard has recently imported, each set with the shard that it came from.
    fn arrivals(&self) -> impl Iterator<Item = &(Index, SlotSet)> {
        self.node.usage.iter().flat_map(|usage| &usage.arrivals)
    }
}

/// Slots that go from one [`Party`] to another. `source` and `target` index the list of parties.
struct Transfer {
    source: usize,
    target: usize,
    slots: Vec<Slot>,
    why: String,
}

/// Plans the next moves: as many as can run concurrently.
pub(super) fn plan_next_moves(layout: &Layout<'_>, plan: &mut Plan) {
    if layout.view.policy.shape == Shape::Group {
        return;
    }

    let parties = parties(layout);
    let is_shrinking = parties.iter().any(|party| party.is_dissolving);
    plan.is_growing = !layout.is_manual() && parties.iter().any(|party| !party.node.has_slots());
    let mode = if is_shrinking || plan.is_growing {
        Some(BalanceMode::Requested)
    } else {
        layout.view.policy.balance
    };
    let Some(mode) = mode else { return };

    let obstacle = obstacle(layout, is_shrinking);
    plan.needs_usage = obstacle.is_none() && unmeasured(&parties).is_some();
    match obstacle.or_else(|| unmeasured(&parties)) {
        Some(obstacle) if mode == BalanceMode::Requested => return plan.wait(obstacle),
        Some(_) => return,
        None => {}
    }

    let next = room::next_transfers(&parties, transfers(&parties, mode, plan), plan);
    add_moves(&parties, next, plan);
}

/// Plans every move of a complete rebalance at once, for a dry run.
pub(super) fn plan_all_moves(layout: &Layout<'_>, plan: &mut Plan) {
    let parties = parties(layout);
    plan.obstacle = obstacle(layout, false);
    match unmeasured(&parties) {
        Some(obstacle) => plan.wait(obstacle),
        None => add_moves(&parties, transfers(&parties, BalanceMode::Requested, plan), plan),
    }
}

/// Returns an error message if the keys do not fit into the remaining shards.
pub(super) fn check_room(layout: &Layout<'_>) -> Result<(), PlanWarning> {
    room::check(&parties(layout))
}

/// The shards with slots, and the new shards that are complete.
fn parties<'a>(layout: &'a Layout<'_>) -> Vec<Party<'a>> {
    let party = |primary, is_dissolving| Party { primary, node: &layout[primary], is_dissolving };
    let takes_part = |shard: &&Shard| {
        layout.has_slots(shard)
            || (!shard.is_dissolving && layout.staying_in(shard).count() >= layout.size)
    };
    let bystanders = bystanders(layout);
    let shards = layout.shards.iter().filter(takes_part);
    let shards = shards.filter(|shard| !bystanders.contains(&shard.primary()));
    // If shards have no replicas, each idle primary without slots is a complete new shard.
    let spares = if layout.size == 1 { super::members::free_spares(layout) } else { Vec::new() };
    let spares = spares.into_iter().filter(|&spare| layout[spare].may_lead);
    let spares = spares.map(|spare| party(spare, false));
    shards.map(|shard| party(shard.primary(), shard.is_dissolving)).chain(spares).collect()
}

/// The primaries that sit out while another shard is being dissolved, because they cannot commit
/// without another replica. Dissolving that shard frees a replica, so its slots go to the others.
fn bystanders(layout: &Layout<'_>) -> BTreeSet<Index> {
    let mut ending =
        layout.shards.iter().filter(|shard| shard.is_dissolving && layout.has_slots(shard));
    let is_shrinking = ending.any(|shard| layout.missing_to_commit(shard) == 0);
    let (able, short): (Vec<&Shard>, Vec<&Shard>) = layout
        .lasting()
        .filter(|shard| layout.has_slots(shard))
        .partition(|shard| layout.missing_to_commit(shard) == 0);
    if !is_shrinking || able.is_empty() {
        return BTreeSet::new();
    }
    short.into_iter().chain(layout.unable_to_end()).map(Shard::primary).collect()
}

/// Why no slot may move now. Dissolving a shard does not wait for the replicas of other shards.
fn obstacle(layout: &Layout<'_>, is_shrinking: bool) -> Option<String> {
    // If all primaries are unhealthy, for example with slow disks, more shards may be the remedy.
    let has_healthy_primary = layout
        .lasting()
        .any(|shard| layout.has_slots(shard) && layout[shard.primary()].is_healthy());
    let node_obstacle = |node: &PlannerNode| {
        let may_get_slots = node.primary.is_none() && !node.is_leaving;
        let problem = if is_shrinking && !node.has_slots() {
            return None;
        } else if !node.is_up() {
            "does not answer"
        } else if node.is_busy {
            "moves slots or fails over"
        } else if !node.open_slots.is_empty() {
            "has open slots"
        } else if !node.is_ready {
            "is not in sync with its shard"
        } else if may_get_slots && !node.is_healthy() && has_healthy_primary {
            "is not healthy"
        } else {
            return None;
        };
        Some(format!("{} {problem}", node.name))
    };

    let bystanders = bystanders(layout);
    let matters = |node: &Index| !bystanders.contains(node) && !layout.is_unusable_spare(*node);
    let nodes = (0..layout.view.nodes.len()).filter(matters);
    let obstacle = nodes.map(|node| &layout[node]).find_map(node_obstacle);
    if obstacle.is_none() && !layout.view.is_calm && !is_shrinking {
        return Some("nodes are joining or failing".to_owned());
    }
    obstacle
}

/// A reason to wait, if some primary has not yet measured the size and load of its slots.
fn unmeasured(parties: &[Party<'_>]) -> Option<String> {
    let party =
        parties.iter().find(|party| party.node.has_slots() && party.node.usage.is_none())?;
    Some(format!("{} measures its slots", party.node.name))
}

/// All moves that the shards need.
fn transfers(parties: &[Party<'_>], mode: BalanceMode, plan: &mut Plan) -> Vec<Transfer> {
    if let Err(warning) = room::check(parties) {
        room::note_lack(warning, plan);
        return Vec::new();
    }
    plan.balance_mode = Some(mode);
    let mut transfers = memory::transfers(parties, mode, &mut plan.warnings);
    transfers.retain(|transfer| !room::is_futile(parties, transfer));
    if transfers.is_empty() { load::transfers(parties, &mut plan.warnings) } else { transfers }
}

/// Adds a migration step to `plan` for each transfer.
fn add_moves(parties: &[Party<'_>], transfers: Vec<Transfer>, plan: &mut Plan) {
    for Transfer { source, target, mut slots, why } in transfers {
        slots.sort_unstable();
        let source = &parties[source];
        let target = &parties[target];
        let from = &source.node.name;
        let to = &target.node.name;
        let reason = format!("{} from {from} to {to}, because {why}.", describe(source, &slots));
        plan.add(source.primary, PlanAction::Migrate { target: target.primary, slots }, reason);
    }
}

/// Describes a move, such as "40 slots (0-37 90-91) with 1.50M move". `slots` must be sorted.
fn describe(source: &Party<'_>, slots: &[Slot]) -> String {
    const RANGES_MAX: usize = 4;
    let bytes = bytes_to_human(source.node.bytes_of(slots));
    let mut ranges = slots.chunk_by(|a, b| a.0 + 1 == b.0);
    let show = |range: &[Slot]| format!("{}-{}", range[0].0, range[range.len() - 1].0);
    let mut shown: Vec<String> = ranges.by_ref().take(RANGES_MAX).map(show).collect();
    if ranges.next().is_some() {
        shown.push("...".to_owned());
    }
    match slots {
        [Slot(slot)] => format!("Slot {slot} with {bytes} moves"),
        _ => format!("{} slots ({}) with {bytes} move", slots.len(), shown.join(" ")),
    }
}
