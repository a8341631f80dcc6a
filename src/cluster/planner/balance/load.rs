//! Spreads hot slots once memory is even, by moving single slots from the busiest shard to the
//! least busy one.
//!
//! A [`Party`] is a shard that takes part in the rebalance. *Load* is in commands per second.

use std::cmp::Reverse;

use base::sort::CompactSort;

use super::{Party, Transfer};
use crate::planner::{KeyOnNode, PlanWarning, SlotUse};

/// A shard is hot if it runs more than this many commands per second, and 1.5 times the mean.
const LOAD_MIN: u64 = 500;
/// A slot is hot if its load exceeds that of its shard divided by this.
const HOT_DIVISOR: u64 = 50;
/// A hot slot is not moved if its size exceeds that of its shard divided by this, because that
/// would unbalance the memory.
const BYTES_DIVISOR: u64 = 4;
/// Slots up to this size may always move.
const SMALL_BYTES: u64 = 64 * 1024;

/// Returns the moves that relieve the busiest shard, or none if no shard is hot.
pub(super) fn transfers(parties: &[Party<'_>], warnings: &mut Vec<PlanWarning>) -> Vec<Transfer> {
    let load_of = |party: &Party<'_>| party.node.slots.iter().map(|usage| usage.load).sum();
    let mut loads: Vec<u64> = parties.iter().map(load_of).collect();
    let mean = loads.iter().sum::<u64>() / loads.len().max(1) as u64;
    let limit = LOAD_MIN.max(mean + mean / 2);
    let Some(source) =
        (0..loads.len()).max_by_key(|&index| loads[index]).filter(|&index| loads[index] > limit)
    else {
        return Vec::new();
    };

    let party = &parties[source];
    warnings.extend(too_hot_key(party, limit));
    let mut transfers: Vec<Transfer> = Vec::new();
    let why =
        format!("the source runs {} commands per second, and the mean is {mean}", loads[source]);

    for hot in hot_slots(party, loads[source]) {
        let target = (0..loads.len()).min_by_key(|&index| loads[index]).unwrap_or(source);
        // The loads are sampled, so only move a slot for a clear gain: its load must be at most two
        // thirds of the gap. A slot above `limit` would just make the target hot.
        let gap = loads[source] - loads[target];
        if loads[source] <= mean || hot.load > gap / 3 * 2 || hot.load > limit {
            continue;
        }

        loads[source] -= hot.load;
        loads[target] += hot.load;
        match transfers.iter_mut().find(|transfer| transfer.target == target) {
            Some(transfer) => transfer.slots.push(hot.slot),
            None => {
                transfers.push(Transfer { source, target, slots: vec![hot.slot], why: why.clone() })
            }
        }
    }
    transfers
}

/// The hot slots that may move, hottest first. `load` is that of the whole shard. Slots that have
/// only just arrived are excluded.
fn hot_slots<'a>(party: &Party<'a>, load: u64) -> Vec<&'a SlotUse> {
    let bytes_max = SMALL_BYTES.max(party.bytes() / BYTES_DIVISOR);
    let may_move = |usage: &&SlotUse| {
        let is_new = party.arrivals().any(|(_, slots)| slots.contains(usage.slot));
        usage.load > load / HOT_DIVISOR && usage.bytes <= bytes_max && !is_new
    };
    let mut slots: Vec<&SlotUse> = party.node.slots.iter().filter(may_move).collect();
    slots.compact_sort_by_key(|usage| Reverse(usage.load));
    slots
}

/// A warning if a single key has more load than `limit`, the most that a shard should have.
fn too_hot_key(party: &Party<'_>, limit: u64) -> Option<PlanWarning> {
    let (key, load) = party.node.usage.as_ref()?.hottest_key.as_ref()?;
    if *load <= limit {
        return None;
    }
    Some(PlanWarning::HotKey(KeyOnNode { key: key.clone(), node: party.node.name.clone() }))
}
