//! The history of a shard and the lineages of its slots. Each transition of a primary applies an
//! entry and returns it, so the state is always a function of the log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::FeedPosition;
use super::history::Forks;
use super::slot::{CopyRole, Phase, SlotLineage};
use crate::slot_map::{RangeMap, SlotSpan, Slots};

/// `None` marks a slot without a lineage, so that a map can describe deletions.
type Lineages = RangeMap<Option<SlotLineage>>;

/// What a shard knows about the origin of its data. A shard without a feed has no such value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardLineage {
    shard: u64,
    /// The ID under which the log is being written.
    pub(super) id: u64,
    pub(super) forks: Forks,
    /// Covers all slots.
    pub(super) slots: Lineages,
}

/// The lineages of some slots, with the forks that are needed to interpret them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LineageTransfer {
    #[serde(default, skip_serializing_if = "Forks::is_empty")]
    forks: Forks,
    slots: Lineages,
}

/// A change of a [`ShardLineage`], as it appears in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LineageEntry {
    /// A new history or a snapshot. `None` means that the feed has been disabled.
    Replace(Option<ShardLineage>),
    /// The log continues from `parent` under a new ID.
    Fork { id: u64, parent: FeedPosition, may_have_lost_writes: bool },
    /// Replaces the lineages of some slots.
    Slots(LineageTransfer),
}

/// What the source of a key-by-key migration tells the target. It must be sent at most once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveNotice {
    /// The source has opened the slots at this position.
    Opened { slots: Slots, at: FeedPosition },
    /// The source has given up the slots, and had no keys left in them.
    Drained(LineageTransfer),
}

/// The input of [`ShardLineage::follow_records`].
pub struct RecordChange<'a> {
    /// The new roles of the slots whose records are being logged.
    pub roles: &'a RangeMap<CopyRole>,
    /// The offset before the execution unit that logs them.
    pub offset: u64,
    /// What came with the transfer offer, if the records accept an atomic import.
    pub offered: Option<&'a LineageTransfer>,
    /// Returns those of the given slots that have keys on this node.
    pub with_keys: &'a dyn Fn(&Slots) -> Slots,
}

impl LineageEntry {
    /// Applies the entry on a replica, or while loading.
    pub fn apply(&self, state: &mut Option<ShardLineage>) {
        match (self, state.as_mut()) {
            (LineageEntry::Replace(new), _) => {
                *state = new.clone().filter(|new| new.slots.complement().is_empty());
            }
            (&LineageEntry::Fork { id, parent, may_have_lost_writes }, Some(lineage))
                if lineage.id == parent.id =>
            {
                lineage.fork(id, parent.offset, may_have_lost_writes);
            }
            (LineageEntry::Slots(changes), Some(lineage)) => lineage.set_slots(changes),
            // This node has missed an entry, so it can prove nothing.
            (LineageEntry::Fork { .. } | LineageEntry::Slots(_), _) => *state = None,
        }
    }
}

impl ShardLineage {
    /// Starts a history under the random `id`. Log it as [`LineageEntry::Replace`], and then
    /// [follow the records](ShardLineage::follow_records) of all slots.
    pub fn new(shard: u64, id: u64) -> ShardLineage {
        let slots = RangeMap::of(SlotSpan::ALL, None);
        ShardLineage { shard, id, forks: Forks::default(), slots }
    }

    /// The shard's number in positions.
    pub fn shard(&self) -> u64 {
        self.shard
    }

    /// The position of an offset in this shard's log.
    pub fn position_at(&self, offset: u64) -> FeedPosition {
        FeedPosition { shard: self.shard, id: self.forks.id_at(self.id, offset), offset }
    }

    /// Continues the log from `offset` under the random `id`. `may_have_lost_writes` is false only
    /// if this primary is known to have everything that its shard has acknowledged.
    pub fn fork(&mut self, id: u64, offset: u64, may_have_lost_writes: bool) -> LineageEntry {
        let parent = FeedPosition { shard: self.shard, id: self.id, offset };
        self.forks.insert(id, parent);
        self.id = id;

        if may_have_lost_writes {
            // The lost writes may include imported keys that the source has already deleted.
            let imports = self.select(|phase| matches!(phase, Phase::Importing { .. }));
            self.slots.set_all(&imports.filter_map(|()| Some(Some(SlotLineage::importing(None)))));
            self.stop_waiting(&Slots::all());
        }
        self.drop_unused_forks();
        LineageEntry::Fork { id, parent, may_have_lost_writes }
    }

    /// Starts and ends spans as the slot records require. Returns the entry to log in the same
    /// unit, and the notices to send, each with the number of the receiving shard.
    pub fn follow_records(
        &mut self,
        change: &RecordChange<'_>,
    ) -> (Option<LineageEntry>, Vec<(u64, MoveNotice)>) {
        let at = self.position_at(change.offset);
        let old = change.roles.zip_map(&self.slots, |_, old| Some(old.clone()));

        // An offered copy takes the place of a hidden one, which the accept then resumes.
        let mut base = old.clone();
        let mut forks = Forks::default();
        if let Some(offered) = change.offered {
            base.set_all(&offered.slots.zip_map(change.roles, |lineage, &role| {
                let is_intact = lineage.as_ref()?.phase == Phase::Hidden;
                (is_intact && role == CopyRole::Whole).then(|| lineage.clone())
            }));
            forks = offered.forks.clone();
        }

        let new = base.zip_map(change.roles, |old, &role| {
            Some(SlotLineage::with_role(old.as_ref(), role, at))
        });
        let slots = new.zip_map(&old, |new, old| (new != old).then(|| new.clone()));

        let mut notices = Vec::new();
        for (to, slots) in by_target(&slots) {
            notices.push((to, MoveNotice::Opened { slots, at }));
        }
        let given_up = change.roles.select(|&role| role == CopyRole::Absent);
        for (to, slots) in by_target(&old.within(&given_up)) {
            let drained = slots.within(&(change.with_keys)(&slots).complement());
            if !drained.is_empty() {
                notices.push((to, MoveNotice::Drained(self.transfer(&drained))));
            }
        }

        (self.write(forks, slots), notices)
    }

    /// The lineages to send with the transfer offer for `slots`, once that is logged.
    pub fn transfer(&self, slots: &Slots) -> LineageTransfer {
        let slots = self.slots.within(slots);
        LineageTransfer { forks: self.forks.leading_to(&final_ids(&slots)), slots }
    }

    /// Handles a notice from the source of a key-by-key migration.
    pub fn on_notice(&mut self, notice: &MoveNotice) -> Option<LineageEntry> {
        match notice {
            MoveNotice::Opened { slots, at } => {
                let slots = slots.zip_map(&self.slots, |(), old| {
                    SlotLineage::on_opened(old.as_ref(), *at).map(Some)
                });
                self.write(Forks::default(), slots)
            }
            MoveNotice::Drained(source) => {
                let slots = source.slots.zip_map(&self.slots, |source, old| {
                    old.as_ref()?.on_drained(source.as_ref()?).map(Some)
                });
                self.write(source.forks.clone(), slots)
            }
        }
    }

    /// The imported slots whose readers are paused until a notice arrives.
    pub fn awaiting_notice(&self) -> Slots {
        self.select(|phase| matches!(phase, Phase::AwaitingNotice { .. }))
    }

    /// Stops waiting for notices about `slots`, so that their earlier positions have diverged.
    pub fn stop_waiting(&mut self, slots: &Slots) -> Option<LineageEntry> {
        let slots = self.awaiting_notice().within(slots).zip_map(&self.slots, |(), old| {
            Some(Some(SlotLineage { phase: Phase::Serving, ..old.clone()? }))
        });
        self.write(Forks::default(), slots)
    }

    /// The slots whose hidden copy would continue its lineage if this shard served it again.
    pub fn hidden(&self) -> Slots {
        self.select(|phase| phase == Phase::Hidden)
    }

    /// Those of `slots` that are being migrated key by key, by the number of their target.
    pub fn draining(&self, slots: &Slots) -> BTreeMap<u64, Slots> {
        by_target(&self.slots.within(slots))
    }

    /// Deletes the lineages of those `slots` that are outside a span. Call this when they lose
    /// keys, for example by a flush, because no reader will see that.
    pub fn forget(&mut self, slots: &Slots) -> Option<LineageEntry> {
        let slots =
            slots.zip_map(&self.slots, |(), old| (!old.as_ref()?.is_serving()).then_some(None));
        self.write(Forks::default(), slots)
    }

    /// Resets the readers of served `slots` as moved, because the keys have been replaced. `offset`
    /// precedes the execution unit that logs this.
    pub fn interrupt(&mut self, slots: &Slots, offset: u64) -> Option<LineageEntry> {
        let at = self.position_at(offset);
        let slots = slots.zip_map(&self.slots, |(), old| old.as_ref()?.interrupted(at).map(Some));
        self.write(Forks::default(), slots)
    }

    fn select(&self, test: fn(Phase) -> bool) -> Slots {
        self.slots.select(|lineage| lineage.as_ref().is_some_and(|lineage| test(lineage.phase)))
    }

    fn write(&mut self, forks: Forks, slots: Lineages) -> Option<LineageEntry> {
        if slots.is_empty() {
            return None;
        }
        let changes = LineageTransfer { forks, slots };
        self.set_slots(&changes);
        Some(LineageEntry::Slots(changes))
    }

    fn set_slots(&mut self, changes: &LineageTransfer) {
        self.slots.set_all(&changes.slots);
        if self.forks.merge(&changes.forks) {
            self.drop_unused_forks();
        }
    }

    fn drop_unused_forks(&mut self) {
        let mut ids = final_ids(&self.slots);
        ids.insert(self.id);
        self.forks = self.forks.leading_to(&ids);
    }
}

/// The IDs under which spans have ended.
fn final_ids(slots: &Lineages) -> BTreeSet<u64> {
    let mut ids = BTreeSet::new();
    for lineage in slots.iter().filter_map(|(_, lineage)| lineage.as_ref()) {
        ids.extend(lineage.spans.iter().filter_map(|span| Some(span.end?.id)));
    }
    ids
}

/// Groups the draining slots by their target.
fn by_target(slots: &Lineages) -> BTreeMap<u64, Slots> {
    let mut targets: BTreeMap<u64, Slots> = BTreeMap::new();
    for (range, lineage) in slots.iter() {
        if let Some(SlotLineage { phase: Phase::Draining { to }, .. }) = lineage {
            targets.entry(*to).or_default().push(range, ());
        }
    }
    targets
}
