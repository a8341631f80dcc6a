//! Removes the hidden keys that no migration needs: on a source after the slots have left, and on a
//! target after a failure. The primary does so in slices, and logs the deletions for its replicas
//! and its files.

use base::io::budget::{Share, Slice};
use base::io::clock;
use base::slots::Slot;
use cluster::SlotSet;

use super::{Env, SlotMigrations};

/// The shortest slice.
const SLICE_US_MIN: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct Trim {
    /// The slot to continue with, and the cursor in its table. `None` if nothing is left.
    position: Option<(Slot, u64)>,
    share: Share,
}

impl Trim {
    pub(super) fn restart(&mut self) {
        (self.position, self.share) = (Some((Slot(0), 0)), Share::default());
    }
}

impl SlotMigrations {
    /// Whether keys are about to be removed, so that no other key needs to be evicted.
    #[inline]
    pub fn is_trimming(&self) -> bool {
        self.trim.position.is_some()
    }

    /// Call this when hidden keys may have become stale.
    pub fn look_for_stale_keys(&mut self) {
        self.trim.restart();
    }

    /// Removes keys for one slice. The caller ends the unit of the log.
    pub fn trim(&mut self, env: &mut Env<'_>) {
        let may_write = env.may_move_slots() && !env.clients.pause().freezes_log();
        let Some(mut position) = self.trim.position.take() else { return };
        if !may_write {
            return;
        }
        let mut stale = env.cluster.slot_states().stale_slots();
        self.clearing_slots().for_each(|slots| stale.add(slots));
        // An import must not overwrite keys that may exist nowhere else.
        stale.subtract(&env.cluster.slot_states().needed_slots());
        let slice_us = self.trim.share.next_slice_us(clock::monotonic_us());
        let slice = Slice::begin(slice_us.max(SLICE_US_MIN));
        while let Some((db, slot)) = next_table(&stale, position.0, env) {
            let (keys, cursor) = env.keyspace.trim(db, slot, position.1);
            if !keys.is_empty() && env.log.is_wanted() {
                let args: Vec<&[u8]> =
                    [&b"UNLINK"[..]].into_iter().chain(keys.iter().map(|it| &**it)).collect();
                env.log.push(db, args.into_iter());
            }
            position = (slot, cursor);
            if slice.is_over() {
                self.trim.position = Some(position);
                return self.trim.share.wait_from(clock::monotonic_us());
            }
        }
    }
}

/// The first stale slot with keys at or after `from`, and a database in which it has them.
fn next_table(stale: &SlotSet, from: Slot, env: &Env<'_>) -> Option<(usize, Slot)> {
    let mut slots =
        std::iter::successors(stale.next_from(from), |slot| stale.next_from(Slot(slot.0 + 1)));
    let keyspace = &*env.keyspace;
    let db_of = |slot| (0..keyspace.databases()).find(|&db| keyspace.count_in_slot(db, slot) > 0);
    slots.find_map(|slot| Some((db_of(slot)?, slot)))
}
