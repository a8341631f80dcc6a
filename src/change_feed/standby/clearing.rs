//! Deletes the keys of some slots, for a reset or a flush.
//!
//! APPLY runs the first time slice. If keys remain, it logs that the slots are being cleared, and
//! whichever primary serves them continues in the background. The deletions are logged as UNLINK,
//! which replicas, slot migrations and the readers of this node's own feed all understand.

use base::io::budget::{TimeShare, TimeSlice};
use base::io::clock;
use base::slots::{Slot, SlotSet};
use cluster::to_set;
use consensus::slot_map::Slots;
use engine::core::Core;
use storage::keyspace::{ExpireMode, FreeMode, Keyspace, Sharding};

use super::roles::{ClearingScope, Following};
use super::{ownership, set_following};
use crate::FEED;

/// The minimum duration of a time slice, in microseconds.
pub(super) const SLICE_US_MIN: u64 = 1000;
/// Outside a cluster, the number of keys that are visited between two checks of the clock.
const KEYS_PER_STEP: usize = 32;

/// The progress of one pass over the keys. Another primary simply starts a new pass.
#[derive(Debug)]
pub(super) struct ClearingJob {
    pub slots: Slots,
    slot_set: SlotSet,
    scope: ClearingScope,
    /// Assigns keys to slots outside a cluster.
    sharding: Sharding,
    db: usize,
    /// In a cluster, the slot to whose table `cursor` belongs.
    slot: Slot,
    cursor: u64,
    share: TimeShare,
}

impl ClearingJob {
    pub fn new(slots: Slots, scope: ClearingScope, sharding: Sharding) -> ClearingJob {
        ClearingJob {
            slot_set: to_set(&slots),
            slots,
            scope,
            sharding,
            db: scope.db.unwrap_or(0),
            slot: Slot(0),
            cursor: 0,
            share: TimeShare::default(),
        }
    }

    /// Deletes keys as part of the running execution unit. Returns true if none are left.
    pub fn run(&mut self, core: &mut Core, slice: &TimeSlice) -> bool {
        while self.db < core.keyspace.databases() && self.scope.db.is_none_or(|db| db == self.db) {
            if core.keyspace.dbsize(self.db) == 0 {
                self.next_db();
                continue;
            }

            let db = self.db;
            let names = if core.keyspace.is_cluster() {
                self.remove_from_slot(&mut core.keyspace)
            } else {
                self.remove_by_scan(&mut core.keyspace)
            };
            if !names.is_empty() && core.log.is_wanted() {
                let mut args: Vec<&[u8]> = vec![b"UNLINK"];
                args.extend(names.iter().map(|name| &**name));
                core.log.push(db, args.into_iter());
            }
            core.follow_journal();

            if slice.is_over() {
                return false;
            }
        }
        true
    }

    fn next_db(&mut self) {
        self.db += 1;
        self.slot = Slot(0);
        self.cursor = 0;
    }

    /// Removes a batch of keys of one slot, and returns their names.
    fn remove_from_slot(&mut self, keyspace: &mut Keyspace) -> Vec<Box<[u8]>> {
        while let Some(slot) = self.slot_set.next_from(self.slot) {
            if keyspace.db(self.db).count_in_slot(slot) > 0 {
                let (names, cursor) = keyspace.bulk().trim(self.db, slot, self.cursor);
                self.cursor = cursor;
                return names;
            }
            self.slot = Slot(slot.0 + 1);
            self.cursor = 0;
        }

        self.next_db();
        Vec::new()
    }

    /// Like [`ClearingJob::remove_from_slot`], for a keyspace that has no table per slot.
    fn remove_by_scan(&mut self, keyspace: &mut Keyspace) -> Vec<Box<[u8]>> {
        let mut names: Vec<Box<[u8]>> = Vec::new();
        self.cursor = keyspace.db(self.db).scan(self.cursor, KEYS_PER_STEP, |record| {
            if self.slot_set.contains(self.sharding.slot_of(self.db, record.key())) {
                names.push(record.key().into());
            }
        });

        let mode = keyspace.expire_mode();
        keyspace.set_expire_mode(ExpireMode::Ignore);
        for name in &names {
            let key = keyspace.key(name);
            keyspace.remove(self.db, &key, FreeMode::Lazily);
        }
        keyspace.set_expire_mode(mode);
        keyspace.dirty += names.len() as u64;

        if self.cursor == 0 {
            self.next_db();
        }
        names
    }
}

/// Clears slots for one time slice. Returns false if there was nothing that this node could do.
pub(super) fn run_slice(core: &mut Core) -> bool {
    // A migration sends the roles when its pause begins. Neither they nor the keys may change then.
    let is_paused = core.clients.pause().mode().is_some();
    if is_paused || core.aof.is_behind() || !ownership::may_log(core) {
        return false;
    }

    let served = ownership::served_slots(core);
    let roles = &mut core.plugins[FEED].logged.roles;
    let following = roles.following().within(&served);
    let mut job = match roles.clearing_job.take() {
        Some(job) if job.slots.within(&served) == job.slots => job,
        _ => {
            let Some(scope) = following.iter().find_map(|(_, slot)| slot.clearing) else {
                return false;
            };
            let slots = following.select(|slot| slot.clearing == Some(scope));
            ClearingJob::new(slots, scope, roles.source_sharding())
        }
    };

    let slice_us = job.share.next_slice_us(clock::monotonic_us());
    let slice = TimeSlice::begin(slice_us.max(SLICE_US_MIN));
    core.run_own_unit("slot-del", None, |core| {
        if job.run(core, &slice) {
            let cleared = job
                .slots
                .zip_map(&following, |(), slot| Some(Following { clearing: None, ..*slot }));
            set_following(core, &cleared);
            core.durability.note_own_change();
        } else {
            job.share.wait_from(clock::monotonic_us());
            core.plugins[FEED].logged.roles.clearing_job = Some(job);
        }
    });

    // Readers on replicas wait for the commit of these deletions.
    if core.quorum().is_required() {
        core.replication.request_acks();
    }
    true
}
