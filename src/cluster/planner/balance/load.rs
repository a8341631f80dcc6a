//! Spreads hot slots, when the memory is even. The busiest shard gives single slots to the calmest.

use std::cmp::Reverse;

use super::{Party, Transfer};
use crate::planner::{Plan, SlotUse};

/// A shard is hot with this many commands per second, if that is half more than the mean.
const LOAD_MIN: u64 = 500;
/// A slot is hot with this part of the load of its shard.
const HOT_PART: u64 = 50;
/// A hot slot that has more than this part of the bytes of its shard would upset the memory.
const BYTES_PART: u64 = 4;
/// Slots of this size upset nothing.
const SMALL_BYTES: u64 = 64 * 1024;

pub(super) fn transfers(parties: &[Party<'_>], warnings: &mut Vec<String>) -> Vec<Transfer> {
    let load_of = |party: &Party<'_>| party.node.slots.iter().map(|it| it.load).sum();
    let mut loads: Vec<u64> = parties.iter().map(load_of).collect();
    let mean = loads.iter().sum::<u64>() / loads.len().max(1) as u64;
    let limit = LOAD_MIN.max(mean + mean / 2);
    let Some(source) = (0..loads.len()).max_by_key(|&at| loads[at]).filter(|&at| loads[at] > limit)
    else {
        return Vec::new();
    };
    let party = &parties[source];
    warnings.extend(too_hot_key(party, limit));
    let mut transfers: Vec<Transfer> = Vec::new();
    let why =
        format!("the source runs {} commands per second, and the mean is {mean}", loads[source]);
    for hot in hot_slots(party, loads[source]) {
        let target = (0..loads.len()).min_by_key(|&at| loads[at]).unwrap_or(source);
        // The figures are samples, so a move must promise a clear gain.
        let gap = loads[source] - loads[target];
        if loads[source] <= mean || hot.load > gap / 3 * 2 || hot.load > limit {
            continue;
        }
        (loads[source], loads[target]) = (loads[source] - hot.load, loads[target] + hot.load);
        match transfers.iter_mut().find(|transfer| transfer.target == target) {
            Some(transfer) => transfer.slots.push(hot.slot),
            None => {
                transfers.push(Transfer { source, target, slots: vec![hot.slot], why: why.clone() })
            }
        }
    }
    transfers
}

/// The hottest is first.
fn hot_slots<'a>(party: &Party<'a>, load: u64) -> Vec<&'a SlotUse> {
    let bytes_max = SMALL_BYTES.max(party.bytes() / BYTES_PART);
    let may_move = |it: &&SlotUse| {
        let is_new = party.arrivals().any(|(_, slots)| slots.contains(it.slot));
        it.load > load / HOT_PART && it.bytes <= bytes_max && !is_new
    };
    let mut slots: Vec<&SlotUse> = party.node.slots.iter().filter(may_move).collect();
    slots.sort_by_key(|it| Reverse(it.load));
    slots
}

fn too_hot_key(party: &Party<'_>, limit: u64) -> Option<String> {
    let (key, load) = party.node.usage.as_ref()?.hottest_key.as_ref()?;
    (*load > limit).then(|| {
        let name = &party.node.name;
        let verdict = "is busier than a shard should be. No move evens that out.";
        format!("{}{key} on {name} {verdict}", Plan::ABOUT_KEY)
    })
}
