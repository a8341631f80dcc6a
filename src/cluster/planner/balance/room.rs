//! Limits moves to what `maxmemory` allows. A full target evicts its own keys to make room if its
//! policy permits, but it cannot evict the arriving keys, so it gets those in small portions.
//!
//! A [`Party`] is a shard that takes part in the rebalance. It is *dissolving* if it must give away
//! all its slots.

use base::sort::CompactSort;

use super::{Party, Transfer};
use crate::planner::{Footprint, Plan, PlanWarning};

/// Maximum number of concurrent migrations into a shard. A shard only sends one at a time.
const IMPORTS_MAX: usize = 4;
/// Moves keep a reserve for clients and replication: `maxmemory` divided by this number. That is
/// also the size of a portion for a full target.
const RESERVE_DIVISOR: u64 = 10;

impl Party<'_> {
    fn footprint(&self) -> Footprint {
        self.node.usage.as_ref().map(|usage| usage.footprint).unwrap_or_default()
    }

    fn limit_bytes(&self) -> u64 {
        if self.node.capacity_bytes == 0 { u64::MAX } else { self.node.capacity_bytes }
    }

    fn reserve_bytes(&self) -> u64 {
        self.limit_bytes() / RESERVE_DIVISOR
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

/// Fails if a shard is being dissolved, and the keys that cannot be evicted do not fit into
/// the others.
pub(super) fn check(parties: &[Party<'_>]) -> Result<(), PlanWarning> {
    let staying = parties.iter().filter(|party| !party.is_dissolving);
    let room = staying.map(Party::room_bytes).fold(0, u64::saturating_add);
    let needed = parties.iter().map(|party| party.footprint().lasting_bytes).sum();
    if needed <= room || parties.iter().all(|party| !party.is_dissolving) {
        return Ok(());
    }
    Err(PlanWarning::NoRoom { needed_bytes: needed, room_bytes: room })
}

/// Records in `plan` that `maxmemory` prevents a move.
pub(super) fn note_lack(warning: PlanWarning, plan: &mut Plan) {
    plan.lack_of_room.get_or_insert(warning);
    plan.wait("the other shards have no room".into());
}

/// Whether a transfer goes to a full cache. That evicts as much as it receives, so moves meant to
/// even out memory would never end.
pub(super) fn is_futile(parties: &[Party<'_>], transfer: &Transfer) -> bool {
    let target = &parties[transfer.target];
    let is_full_cache = target.free_bytes() == 0 && target.footprint().evictable_bytes > 0;
    is_full_cache && !parties[transfer.source].is_dissolving
}

/// The parts of `transfers` that can run concurrently now.
pub(super) fn next_transfers(
    parties: &[Party<'_>],
    mut transfers: Vec<Transfer>,
    plan: &mut Plan,
) -> Vec<Transfer> {
    // The memory usage of full caches does not show which of them has already received slots, so
    // order them by slots per byte of capacity, as a fixed-point number.
    transfers.compact_sort_by_key(|transfer| {
        let target = &parties[transfer.target];
        let slots = target.node.slots.len() as u64;
        (target.free_bytes() == 0).then(|| (slots << 48) / target.limit_bytes())
    });

    // For each party: the number of migrations that it is in, and the bytes planned to arrive.
    let mut migrations = vec![0; parties.len()];
    let mut arriving = vec![0; parties.len()];
    transfers.retain_mut(|Transfer { source, target, slots, .. }| {
        if migrations[*source] > 0 || migrations[*target] >= IMPORTS_MAX {
            return false;
        }

        let from = parties[*source].node;
        let to = &parties[*target];
        // Take slots until the portion is full. The first slot may exceed it, but must fit into the
        // target at all.
        let portion = to.free_bytes().max(to.reserve_bytes());
        let bytes_max = to.import_bytes_max();
        let mut count = 0;
        for &slot in slots.iter() {
            let sum = arriving[*target] + from.bytes_of(&[slot]);
            let is_first = arriving[*target] == 0;
            if sum > bytes_max && is_first {
                let node = to.node.name.clone();
                note_lack(PlanWarning::NoRoomForSlot { node, slot }, plan);
                return false;
            }
            if sum > portion.min(bytes_max) && !is_first {
                break;
            }
            arriving[*target] = sum;
            count += 1;
        }

        slots.truncate(count);
        if count > 0 {
            // A source takes part in no other migration.
            migrations[*source] = IMPORTS_MAX;
            migrations[*target] += 1;
        }
        count > 0
    });
    transfers
}
