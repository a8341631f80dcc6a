//! Example tests for what the model checker cannot show, because all of its slots move together:
//! ranges, their cost, and answers that are withheld or refused.

use std::cell::Cell;
use std::collections::BTreeMap;

use redis_rust_consensus::slot_map::{
    PeerShard, RangeMap, RefusalReason, SavedSlotMap, ShardRoute, SlotCommand, SlotMap,
    SlotMapContext, SlotRefusal, SlotSpan, Slots,
};

use super::Id;
use crate::shared::fingerprint;

fn slots(first: u16, last: u16) -> Slots {
    SlotSpan::new(first, last).unwrap().into()
}

/// A primary of shard 0 or 1, whose entries are committed at once. Shard 2 has failed.
struct Primary {
    map: SlotMap<Id>,
    occupied: Slots,
    has_lease: bool,
    is_cluster_up: bool,
    /// The number of slots that the map has checked for keys.
    looks: Cell<usize>,
}

impl Primary {
    fn new(shard: Id) -> Primary {
        let map = SlotMap::start(shard, &SavedSlotMap::default());
        let mut primary = Primary {
            map,
            occupied: Slots::default(),
            has_lease: true,
            is_cluster_up: true,
            looks: Cell::new(0),
        };
        primary.call(|map, cx| map.lead(0, 0, cx));
        primary
    }

    fn call<R>(&mut self, call: impl FnOnce(&mut SlotMap<Id>, &SlotMapContext<'_, Id>) -> R) -> R {
        let occupied = |span: SlotSpan| {
            self.looks.set(self.looks.get() + usize::from(span.last() - span.first()) + 1);
            self.occupied.within(&span.into())
        };
        let cx = SlotMapContext {
            peers: &BTreeMap::from([
                (1 - self.map.shard(), PeerShard::Working),
                (2, PeerShard::Unavailable),
            ]),
            occupied: &occupied,
            has_lease: self.has_lease,
            is_cluster_up: self.is_cluster_up,
            knows_foreign_node: false,
            config_epoch: 0,
            others_epoch: 0,
        };
        let result = call(&mut self.map, &cx);

        for entry in self.map.take_output().entries {
            self.map.on_commit(&entry);
        }
        self.map.check();
        result
    }

    fn execute(&mut self, command: SlotCommand<Id>, slots: &Slots) -> Result<(), SlotRefusal> {
        self.call(|map, cx| map.execute(command, slots, cx))
    }

    /// Asks the other primary all open questions, and acts on the answers.
    fn ask(&mut self, other: &mut Primary) {
        let me = self.map.shard();
        let peer = other.map.shard();
        self.map.on_gossip(&other.map.gossip(&Slots::all()));
        if let Some(questions) = self.call(|map, cx| map.questions(&Slots::all(), cx)).get(&peer) {
            let answers = other.call(|map, cx| map.on_questions(me, questions, cx));
            self.map.on_answers(peer, &answers);
        }
        self.call(|map, cx| map.advance(&Slots::all(), cx));
        self.call(|map, cx| map.on_trimmed(&Slots::all(), cx));
    }

    fn routed(&self, route: ShardRoute<Id>) -> Slots {
        self.map.statuses(&Slots::all()).select(|status| status.route == route)
    }
}

/// The first primary serves all slots.
fn cluster() -> (Primary, Primary) {
    let mut source = Primary::new(0);
    let mut target = Primary::new(1);
    source.execute(SlotCommand::AddSlots, &Slots::all()).unwrap();
    target.ask(&mut source);
    (source, target)
}

#[test]
fn ranges_behave_like_an_array() {
    // The edges of the spans lie close together, and at both ends of the slots.
    let edges = [0, 1, 2, 3, 4, 5, 6, 16_381, 16_382, 16_383];
    let pick = |seed: (u32, u32), count: usize| fingerprint(&seed) as usize % count;
    for round in 0..200 {
        let mut ranges = RangeMap::default();
        let mut array = [None; 10];
        for step in (0..120).step_by(30) {
            let mut change = RangeMap::default();
            for at in (step..).step_by(3).take(1 + round as usize % 10) {
                let first = pick((round, at), 10);
                let (last, value) = (
                    9.min(first + pick((round, at + 1), 3)),
                    pick((round, at + 2), 2 + round as usize % 3 * 20),
                );
                change.set(SlotSpan::new(edges[first], edges[last]).unwrap(), value);
                array[first..=last].fill(Some(value));
            }
            ranges.set_all(&change);
            assert_eq!(edges.map(|slot| ranges.get(slot).copied()), array);
            assert_eq!(ranges.within(&change.select(|_| true)), change);
            let gaps = ranges.complement();
            assert_eq!(
                edges.map(|slot| gaps.get(slot).is_some()),
                array.map(|value| value.is_none())
            );
            let merged = RangeMap::parse(ranges.iter().map(|(span, &value)| (span, value)));
            assert_eq!(merged.as_ref(), Some(&ranges));
        }
    }
    assert_eq!(RangeMap::parse([(SlotSpan::ALL, 1), (SlotSpan::ALL, 2)]), None);
}

#[test]
fn a_refusal_names_the_lowest_slot_and_changes_nothing() {
    let (mut source, _) = cluster();
    source.occupied = slots(70, 80);
    let before = source.map.clone();
    let refusal = source.execute(SlotCommand::SetNode(1), &slots(0, 99));
    assert_eq!(refusal, Err(SlotRefusal { slot: 70, reason: RefusalReason::HasKeys }));
    assert!(source.map.saved() == before.saved() && source.map.snapshot() == before.snapshot());
}

#[test]
fn a_failed_atomic_move_returns_its_empty_slots_too() {
    let (mut source, mut target) = cluster();
    source.occupied = slots(10, 19);
    source.execute(SlotCommand::Export(1), &slots(0, 99)).unwrap();
    source.execute(SlotCommand::OfferTransfer, &slots(0, 99)).unwrap();
    target.ask(&mut source);
    source.ask(&mut target);
    assert_eq!(source.routed(ShardRoute::Local), Slots::all());
    assert_eq!(target.routed(ShardRoute::Local), Slots::default());
}

#[test]
fn a_whole_move_needs_no_look_at_the_keys_of_the_source() {
    let (mut source, mut target) = cluster();
    let moved = slots(0, 4999);
    source.execute(SlotCommand::Export(1), &moved).unwrap();
    target.execute(SlotCommand::Import(0), &moved).unwrap();
    source.execute(SlotCommand::OfferTransfer, &moved).unwrap();
    target.call(|map, cx| map.on_offer(&moved, &source.map.gossip(&moved), cx));
    assert_eq!(source.map.offered_slots(), moved);
    source.ask(&mut target);
    assert!(source.map.offered_slots().is_empty() && target.map.has_versioned_copy());
    assert_eq!((target.routed(ShardRoute::Local), source.looks.get()), (moved, 0));
}

#[test]
fn slots_that_move_one_by_one_form_one_range_again() {
    let (mut source, mut target) = cluster();
    for slot in (0..20).map(|slot| slots(slot, slot)) {
        target.execute(SlotCommand::SetImporting(0), &slot).unwrap();
        source.execute(SlotCommand::SetMigrating(1), &slot).unwrap();
        source.execute(SlotCommand::SetNode(1), &slot).unwrap();
        target.ask(&mut source);
        source.ask(&mut target);
    }
    assert_eq!(target.routed(ShardRoute::Local), slots(0, 19));
    for map in [source.map, target.map] {
        assert_eq!(map.saved().map.versions.iter().count(), 2);
        assert_eq!(map.snapshot().records.iter().count(), 2);
    }
}

#[test]
fn an_owner_refuses_a_transfer_request_while_keys_are_left() {
    let (mut source, mut target) = cluster();
    source.occupied = slots(1, 1);
    target.execute(SlotCommand::SetImporting(0), &slots(0, 1)).unwrap();
    let refusal = target.execute(SlotCommand::SetNode(1), &slots(0, 1));
    assert_eq!(refusal, Err(SlotRefusal { slot: 0, reason: RefusalReason::AwaitsOffer }));
    let transfer_requests = target.call(|map, cx| map.transfer_requests(&slots(0, 1), cx));
    let answers = source.call(|map, cx| map.on_questions(1, &transfer_requests[&0], cx));
    assert_eq!(target.map.on_answers(0, &answers), slots(1, 1));
    target.ask(&mut source);
    assert_eq!(target.execute(SlotCommand::SetNode(1), &slots(0, 0)), Ok(()));
    assert_eq!(target.routed(ShardRoute::Local), slots(0, 0));
}

#[test]
fn a_primary_without_a_lease_does_not_answer() {
    let (mut source, mut target) = cluster();
    source.execute(SlotCommand::SetNode(1), &slots(7, 7)).unwrap();
    for (has_lease, route) in [(false, ShardRoute::Waiting), (true, ShardRoute::Local)] {
        source.has_lease = has_lease;
        target.ask(&mut source);
        assert_eq!(target.routed(route), slots(7, 7));
    }
}

#[test]
fn recovery_skips_a_failed_shard_only_while_the_cluster_is_up() {
    let (mut source, mut target) = cluster();
    source.execute(SlotCommand::SetNode(1), &slots(7, 7)).unwrap();
    for (is_cluster_up, route) in [(false, ShardRoute::Waiting), (true, ShardRoute::Local)] {
        target.is_cluster_up = is_cluster_up;
        target.ask(&mut source);
        assert_eq!(target.routed(route), slots(7, 7));
    }
}
