//! The log of one shard, and the calls into [`ShardLineage`] with which a primary writes it.

use std::cell::RefCell;
use std::fmt::{self, Debug};

use redis_rust_consensus::lineage::{
    CopyRole, FeedPosition, LineageEntry, LineageTransfer, LogExtent, MoveNotice, ReadDecision,
    RecordChange, ShardLineage,
};
use redis_rust_consensus::slot_map::{RangeMap, SlotSpan, Slots};

use crate::shared::{Pool, Shared};

/// The contents of the slot, as one bit for each write that has led to them. A later write has a
/// higher bit. A flush of a served slot is a write like any other.
pub type Data = u16;

/// The contents before the first step.
pub const FIRST_WRITE: Data = 1;
/// Each log takes its IDs from a range of this size.
const IDS_PER_LOG: u64 = 100;

thread_local! {
    static LINEAGES: RefCell<Pool<ShardLineage>> = RefCell::default();
}

/// Whether `data` has all the writes of `earlier`.
pub fn includes(data: Data, earlier: Data) -> bool {
    data & earlier == earlier
}

/// The commands on the slot that a reader finds in a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Commands {
    None,
    Write(Data),
    /// An import, a trim, or a flush that is no change of the slot. A reader must never get these.
    Internal,
}

/// An execution unit, and the state of the shard after it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Unit {
    pub commands: Commands,
    pub data: Data,
    pub role: CopyRole,
    /// The number of the accept under which the shard last served the slot.
    pub version: u8,
    pub lineage: Shared<ShardLineage>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Log {
    /// The unit with index `n` ends at offset `n + 1`.
    pub units: Vec<Unit>,
    pub visible: usize,
    last_id: u64,
}

fn share(lineage: ShardLineage) -> Shared<ShardLineage> {
    LINEAGES.with_borrow_mut(|pool| pool.share(lineage))
}

impl Log {
    /// A log that has no copy of the slot. No two logs may have the same `number`.
    pub fn new(shard: u64, number: usize) -> Log {
        Log::with_new_history(shard, number as u64 * IDS_PER_LOG)
    }

    fn with_new_history(shard: u64, id: u64) -> Log {
        let lineage = share(ShardLineage::new(shard, id));
        let first =
            Unit { commands: Commands::None, data: 0, role: CopyRole::Absent, version: 0, lineage };
        Log { units: vec![first], visible: 1, last_id: id }
    }

    pub fn last(&self) -> &Unit {
        self.units.last().expect("a log begins with its history")
    }

    pub fn last_mut(&mut self) -> &mut Unit {
        self.units.last_mut().expect("a log begins with its history")
    }

    pub fn is_committed(&self) -> bool {
        self.visible == self.units.len()
    }

    pub fn commit(&mut self) {
        self.visible = self.units.len();
    }

    pub fn extent(&self) -> LogExtent {
        LogExtent { visible: self.visible as u64, end: self.units.len() as u64 }
    }

    pub fn position_at(&self, offset: usize) -> FeedPosition {
        self.last().lineage.position_at(offset as u64)
    }

    pub fn decide(&self, position: FeedPosition) -> ReadDecision {
        let decisions = self.last().lineage.decide(&Slots::all(), position, self.extent());
        *decisions.get(0).expect("each slot gets a decision")
    }

    /// Appends a unit after which the slot has `data`.
    pub fn push(&mut self, commands: Commands, data: Data) {
        self.units.push(Unit { commands, data, ..*self.last() });
    }

    pub fn write(&mut self, write: Data) {
        self.push(Commands::Write(write), self.last().data | write);
    }

    /// Changes the lineage within the last unit, and checks that a replica gets the same result.
    pub fn amend(&mut self, change: impl FnOnce(&mut ShardLineage) -> Option<LineageEntry>) {
        let mut primary = ShardLineage::clone(&self.last().lineage);
        let mut replica = Some(primary.clone());
        if let Some(entry) = change(&mut primary) {
            entry.apply(&mut replica);
        }
        assert_eq!(replica.as_ref(), Some(&primary), "the entry does not describe the change");
        self.last_mut().lineage = share(primary);
    }

    /// Changes the lineage in a unit of its own.
    pub fn log_entry(&mut self, change: impl FnOnce(&mut ShardLineage) -> Option<LineageEntry>) {
        self.push(Commands::None, self.last().data);
        self.amend(change);
    }

    /// Logs a slot record, and returns the notices to send.
    pub fn set_role(
        &mut self,
        role: CopyRole,
        offered: Option<&LineageTransfer>,
    ) -> Vec<(u64, MoveNotice)> {
        let has_keys = self.last().data != 0;
        let change = RecordChange {
            roles: &RangeMap::of(SlotSpan::ALL, role),
            offset: self.units.len() as u64,
            offered,
            with_keys: &|slots| if has_keys { slots.clone() } else { Slots::default() },
        };

        let mut notices = Vec::new();
        self.log_entry(|lineage| {
            let entry;
            (entry, notices) = lineage.follow_records(&change);
            entry
        });
        self.last_mut().role = role;
        notices
    }

    /// A node that has the first `kept` units becomes the primary.
    pub fn fail_over(&mut self, kept: usize, may_have_lost_writes: bool) {
        let id = self.last_id + 1;
        if kept == 0 {
            *self = Log::with_new_history(self.last().lineage.shard(), id);
            return;
        }

        self.last_id = id;
        self.units.truncate(kept);
        self.visible = self.visible.min(kept);
        self.log_entry(|lineage| Some(lineage.fork(id, kept as u64, may_have_lost_writes)));
    }
}

impl Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unit { data, role, lineage, .. } = self.last();
        write!(f, "{role:?} with data {data:b}, {:?}, {lineage:?}", self.extent())
    }
}
