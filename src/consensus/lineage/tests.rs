//! The limits and sizes that are beyond the bounds of the model checker.

use base::format;

use super::*;
use crate::slot_map::{SlotSpan, Slots};

const DIVERGED: ReadDecision = ReadDecision::Lost(ResetReason::Diverged);

/// A primary whose entries are applied to a replica.
struct Shard {
    lineage: ShardLineage,
    replica: Option<ShardLineage>,
    end: u64,
}

impl Shard {
    fn new(number: u64, role: CopyRole) -> Shard {
        let lineage = ShardLineage::new(number, number << 32);
        let mut shard = Shard { replica: Some(lineage.clone()), lineage, end: 0 };
        shard.record(&Slots::all(), role, None);
        shard
    }

    /// Returns the size of the entry.
    fn log(&mut self, entry: Option<LineageEntry>) -> usize {
        self.end += 10;
        let Some(entry) = entry else { return 0 };
        let text = format::encode(&entry);
        format::decode::<LineageEntry>(&text).unwrap().apply(&mut self.replica);
        text.len()
    }

    fn record(
        &mut self,
        slots: &Slots,
        role: CopyRole,
        offered: Option<&LineageTransfer>,
    ) -> usize {
        let roles = &slots.filter_map(|()| Some(role));
        let change = RecordChange { roles, offset: self.end, offered, with_keys: &Slots::clone };
        let (entry, _) = self.lineage.follow_records(&change);
        self.log(entry)
    }

    fn move_to(&mut self, target: &mut Shard, slots: &Slots) -> usize {
        self.record(slots, CopyRole::Hidden, None);
        let bytes = target.record(slots, CopyRole::Whole, Some(&self.lineage.transfer(slots)));
        self.record(slots, CopyRole::Absent, None);
        bytes
    }

    fn position(&self) -> FeedPosition {
        self.lineage.position_at(self.end)
    }

    /// The decision for slot 0.
    fn decide(&self, position: FeedPosition) -> ReadDecision {
        assert!(self.replica.as_ref() == Some(&self.lineage));
        let log = LogExtent { visible: self.end, end: self.end };
        *self.lineage.decide(&Slots::all(), position, log).get(0).unwrap()
    }
}

#[test]
fn a_forgotten_id_has_diverged() {
    let mut shard = Shard::new(1, CopyRole::Whole);
    let position = shard.position();
    for id in 0..=FORKS_MAX as u64 {
        assert_eq!(shard.decide(position), ReadDecision::Here { end: None });
        let fork = shard.lineage.fork(id, shard.end, false);
        shard.log(Some(fork));
    }
    assert_eq!(shard.decide(position), DIVERGED);
    assert_eq!(shard.decide(shard.position()), ReadDecision::Here { end: None });
}

#[test]
fn a_forgotten_span_has_diverged() {
    let mut owner = Shard::new(1, CopyRole::Whole);
    let mut other = Shard::new(2, CopyRole::Absent);
    let position = owner.position();
    for _ in 0..SPANS_MAX {
        assert!(!matches!(owner.decide(position), ReadDecision::Lost(_)));
        owner.move_to(&mut other, &Slots::all());
        std::mem::swap(&mut owner, &mut other);
    }
    assert_eq!(owner.decide(position), DIVERGED);
}

#[test]
fn a_flushed_hidden_copy_is_not_resumed() {
    let mut shard = Shard::new(1, CopyRole::Whole);
    let position = shard.position();
    shard.record(&Slots::all(), CopyRole::Hidden, None);
    let entry = shard.lineage.forget(&shard.lineage.hidden());
    shard.log(entry);
    shard.record(&Slots::all(), CopyRole::Whole, None);
    assert_eq!(shard.decide(position), DIVERGED);
}

#[test]
fn an_entry_does_not_grow_with_the_number_of_ranges() {
    let mut source = Shard::new(1, CopyRole::Whole);
    let mut target = Shard::new(2, CopyRole::Absent);
    let position = source.position();
    for slot in (0..8000).step_by(2) {
        let slots = SlotSpan::new(slot, slot).unwrap().into();
        assert!(source.move_to(&mut target, &slots) < 500);
    }
    assert!(matches!(target.decide(position), ReadDecision::Jump(_)));
}
