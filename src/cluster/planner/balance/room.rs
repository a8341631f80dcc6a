//! Fits the moves to `maxmemory`. A full target evicts its own keys for the arriving ones, if its
//! policy allows that. It cannot evict the arriving keys, so it gets them in small portions.

use base::numbers::bytes_to_human;

use super::{Party, Transfer};
use crate::planner::{Footprint, Plan};

/// A shard receives at most this many migrations at once. It sends one.
const IMPORTS_MAX: usize = 4;
/// Moves leave this part of `maxmemory` for clients and replication. It is also the size of a
/// portion for a full target.
const RESERVE_PART: u64 = 10;

impl Party<'_> {
    fn footprint(&self) -> Footprint {
        self.node.usage.as_ref().map(|usage| usage.footprint).unwrap_or_default()
    }

    fn limit_bytes(&self) -> u64 {
        if self.node.capacity_bytes == 0 { u64::MAX } else { self.node.capacity_bytes }
    }

    fn reserve_bytes(&self) -> u64 {
        self.limit_bytes() / RESERVE_PART
    }

    /// The memory for all keys.
    fn room_bytes(&self) -> u64 {
        (self.limit_bytes() - self.reserve_bytes()).saturating_sub(self.footprint().other_bytes)
    }

    /// The memory for further keys, without evictions.
    fn free_bytes(&self) -> u64 {
        let Footprint { lasting_bytes, evictable_bytes, .. } = self.footprint();
        self.room_bytes().saturating_sub(lasting_bytes + evictable_bytes)
    }

    /// The size of the greatest migration that can succeed, with all evictions and the reserve.
    fn import_bytes_max(&self) -> u64 {
        let Footprint { lasting_bytes, other_bytes, .. } = self.footprint();
        self.limit_bytes().saturating_sub(lasting_bytes + other_bytes)
    }
}

/// Returns a sentence if a shard ends, and the keys that must stay do not fit into the others.
pub(super) fn check(parties: &[Party<'_>]) -> Result<(), String> {
    let staying = parties.iter().filter(|party| !party.is_dissolving);
    let room = staying.map(Party::room_bytes).fold(0, u64::saturating_add);
    let needed = parties.iter().map(|party| party.footprint().lasting_bytes).sum();
    if needed <= room || parties.iter().all(|party| !party.is_dissolving) {
        return Ok(());
    }
    let (needed, room) = (bytes_to_human(needed), bytes_to_human(room));
    Err(format!(
        "The other shards have no room: the keys need {needed}, and maxmemory leaves {room}."
    ))
}

pub(super) fn note_lack(sentence: String, plan: &mut Plan) {
    plan.lack_of_room.get_or_insert(sentence);
    plan.wait("the other shards have no room".into());
}

/// A full cache evicts as much as it gets. So moves that should even out the memory would not end.
pub(super) fn is_futile(parties: &[Party<'_>], transfer: &Transfer) -> bool {
    let target = &parties[transfer.target];
    let is_full_cache = target.free_bytes() == 0 && target.footprint().evictable_bytes > 0;
    is_full_cache && !parties[transfer.source].is_dissolving
}

/// The parts of `transfers` that can run now, beside each other.
pub(super) fn next_transfers(
    parties: &[Party<'_>],
    mut transfers: Vec<Transfer>,
    plan: &mut Plan,
) -> Vec<Transfer> {
    // The bytes of full caches do not show which of them has got slots already.
    transfers.sort_by_key(|transfer| {
        let target = &parties[transfer.target];
        let slots = target.node.slots.len() as u64;
        (target.free_bytes() == 0).then(|| (slots << 48) / target.limit_bytes())
    });
    let (mut uses, mut arriving) = (vec![0; parties.len()], vec![0; parties.len()]);
    transfers.retain_mut(|Transfer { source, target, slots, .. }| {
        if uses[*source] > 0 || uses[*target] >= IMPORTS_MAX {
            return false;
        }
        let (from, to) = (parties[*source].node, &parties[*target]);
        let (portion, most) = (to.free_bytes().max(to.reserve_bytes()), to.import_bytes_max());
        let mut count = 0;
        for &slot in slots.iter() {
            let sum = arriving[*target] + from.bytes_of(&[slot]);
            let is_first = arriving[*target] == 0;
            if sum > most && is_first {
                let name = &to.node.name;
                note_lack(
                    format!("The maxmemory of {name} has no room for slot {}.", slot.0),
                    plan,
                );
                return false;
            }
            if sum > portion.min(most) && !is_first {
                break;
            }
            (arriving[*target], count) = (sum, count + 1);
        }
        slots.truncate(count);
        if count > 0 {
            (uses[*source], uses[*target]) = (IMPORTS_MAX, uses[*target] + 1);
        }
        count > 0
    });
    transfers
}
