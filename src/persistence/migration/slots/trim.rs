//! Deletes hidden keys that no migration needs: on a source after its slots have moved, and on a
//! target after a failed import. The primary does this in time slices, and logs the deletions for
//! its replicas and its AOF.
//!
//! Keys are *hidden* if this node still stores them but clients cannot see them. They become
//! *stale* once no migration needs them. *Trimming* is the deletion of stale keys.

use base::io::budget::{TimeShare, TimeSlice};
use base::io::clock;
use base::slots::Slot;
use cluster::SlotSet;

use super::{MigrationEnv, SlotMigrations};

/// The minimum duration of a time slice, in microseconds.
const SLICE_US_MIN: u64 = 500;

/// The progress of a pass over the stale slots.
#[derive(Debug, Default)]
pub(super) struct Trim {
    /// The slot to continue with, and the cursor in its table. `None` if nothing is left.
    position: Option<(Slot, u64)>,
    /// Sizes the slices so that trimming gets a fixed share of the event loop's time.
    share: TimeShare,
}

impl Trim {
    /// Starts a new pass at the first slot.
    pub(super) fn restart(&mut self) {
        self.position = Some((Slot(0), 0));
        self.share = TimeShare::default();
    }
}

impl SlotMigrations {
    /// Whether stale keys are about to be deleted, which makes evicting other keys unnecessary.
    #[inline]
    pub fn is_trimming(&self) -> bool {
        self.trim.position.is_some()
    }

    /// Schedules a new pass. Call this when hidden keys may have become stale.
    pub fn look_for_stale_keys(&mut self) {
        self.trim.restart();
    }

    /// Deletes keys for one time slice, and logs them as UNLINK commands. The caller must then end
    /// the execution unit, the group of commands that is propagated together.
    ///
    /// If this node may not write now, the pass is abandoned until the next restart of trimming.
    pub fn trim(&mut self, env: &mut MigrationEnv<'_>) {
        let may_write = env.may_move_slots() && !env.clients.pause().freezes_log();
        // The position is only put back if the slice ends before the work does.
        let Some(mut position) = self.trim.position.take() else { return };
        if !may_write {
            return;
        }

        let mut stale = env.cluster.slot_states().stale_slots();
        // An import waits for its slots to be empty, so their old keys are deleted too.
        for slots in self.clearing_slots() {
            stale.add(slots);
        }
        // Even for an import, never delete keys that this shard serves, imports or keeps for their
        // owner: they may exist nowhere else.
        stale.subtract(&env.cluster.slot_states().needed_slots());

        let slice_us = self.trim.share.next_slice_us(clock::monotonic_us());
        let slice = TimeSlice::begin(slice_us.max(SLICE_US_MIN));
        while let Some((db, slot)) = next_table(&stale, position.0, env) {
            let (keys, next_cursor) = env.keyspace.bulk().trim(db, slot, position.1);
            if !keys.is_empty() && env.log.is_wanted() {
                let args: Vec<&[u8]> =
                    [&b"UNLINK"[..]].into_iter().chain(keys.iter().map(|key| &**key)).collect();
                env.log.push(db, args.into_iter());
            }

            for section in env.sections.iter_mut() {
                section.follow_deletions(env.keyspace, env.config);
            }

            position = (slot, next_cursor);
            if slice.is_over() {
                self.trim.position = Some(position);
                self.trim.share.wait_from(clock::monotonic_us());
                return;
            }
        }
    }
}

/// Finds the first stale slot at or after `from` that still has keys. Returns a database that has
/// some of these keys, and the slot.
fn next_table(stale: &SlotSet, from: Slot, env: &MigrationEnv<'_>) -> Option<(usize, Slot)> {
    let mut slots =
        std::iter::successors(stale.next_from(from), |slot| stale.next_from(Slot(slot.0 + 1)));
    let keyspace = &*env.keyspace;
    let db_of =
        |slot| (0..keyspace.databases()).find(|&db| keyspace.db(db).count_in_slot(slot) > 0);
    slots.find_map(|slot| Some((db_of(slot)?, slot)))
}
