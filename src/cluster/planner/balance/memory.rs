//! Evens out memory usage. The shard with the largest excess gives slots to the one with the
//! largest deficit, until each is close to its share. A cluster with hardly any data evens out the
//! number of slots instead.
//!
//! A [`Party`] is a shard that takes part in the rebalance. Its *weight* is what it has, in bytes
//! or in slots, and its *share* is the weight that it should have.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use base::numbers::bytes_to_human;
use base::sort::CompactSort;

use super::stock::{Request, Stock};
use super::{BalanceMode, Party, Transfer};
use crate::planner::{KeyOnNode, PlanWarning, SlotUse};

/// With less data than this in the cluster, its distribution is just noise.
const BYTES_MIN: u64 = 256 * 1024;
/// An automatic balance moves at least this much.
const WORTHWHILE_BYTES: i64 = 64 * 1024;
/// A rebalance ends when no shard deviates from its share by more than this percentage.
const GOAL_PERCENT: i64 = 1;

impl BalanceMode {
    /// A rebalance starts when a shard deviates from its share by more than this percentage.
    fn tolerance_percent(self) -> i64 {
        if self == BalanceMode::Automatic { 5 } else { 2 }
    }
}

/// What is evened out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Measure {
    Bytes,
    Slots,
}

impl Measure {
    fn weight(self, slot: &SlotUse) -> i64 {
        if self == Measure::Bytes { slot.bytes as i64 } else { 1 }
    }

    fn show(self, weight: i64) -> String {
        match self {
            Measure::Bytes => bytes_to_human(weight as u64),
            Measure::Slots => format!("{weight} slots"),
        }
    }
}

/// Returns the moves that bring every party close to its share, or none if all are within the
/// tolerance of `mode`.
pub(super) fn transfers(
    parties: &[Party<'_>],
    mode: BalanceMode,
    warnings: &mut Vec<PlanWarning>,
) -> Vec<Transfer> {
    let (mut shares, movable_bytes) = shares(parties, Measure::Bytes);
    warnings.extend(too_big_keys(parties));
    let measure = if movable_bytes < BYTES_MIN as i64 { Measure::Slots } else { Measure::Bytes };
    if measure == Measure::Slots {
        shares = self::shares(parties, measure).0;
    }

    let weights: Vec<i64> = parties.iter().map(|party| total(party, measure)).collect();
    let floor = if mode == BalanceMode::Automatic { WORTHWHILE_BYTES } else { 0 };
    let is_off = |index: usize| {
        let tolerance = (shares[index] * mode.tolerance_percent() / 100).max(floor);
        parties[index].is_dissolving || (weights[index] - shares[index]).abs() > tolerance
    };
    if !(0..parties.len()).any(is_off) {
        return Vec::new();
    }
    Exchange { parties, measure, shares, weights }.settle()
}

/// The weight of all slots of `party`.
fn total(party: &Party<'_>, measure: Measure) -> i64 {
    party.node.slots.iter().map(|slot| measure.weight(slot)).sum()
}

/// Returns each party's share, in proportion to its `maxmemory`. A party whose largest slot exceeds
/// that share gets just this slot. The second result is the sum of the other shares.
fn shares(parties: &[Party<'_>], measure: Measure) -> (Vec<i64>, i64) {
    let largest = parties.iter().map(|party| party.node.capacity_bytes).max().unwrap_or(0).max(1);
    // Give a shard without a limit so much capacity that no other shard gets more than half full.
    let unlimited = largest.max(2 * parties.iter().map(Party::bytes).sum::<u64>());
    let capacity = |party: &Party<'_>| match party.node.capacity_bytes {
        _ if party.is_dissolving => 0,
        0 => i128::from(unlimited),
        bytes => i128::from(bytes),
    };

    let heaviest =
        |party: &Party<'_>| party.node.slots.iter().map(|slot| measure.weight(slot)).max();
    let mut order: Vec<(usize, i128)> = (parties.iter().enumerate())
        .filter(|(_, party)| !party.is_dissolving)
        .map(|(index, party)| (index, heaviest(party).unwrap_or(0).into()))
        .collect();
    // Sort by the heaviest slot relative to the capacity, as a fixed-point number.
    order.compact_sort_by_key(|&(index, heaviest)| {
        Reverse((heaviest << 40) / capacity(&parties[index]))
    });

    // Hand out the shares in that order, so that what an oversized slot takes is deducted before
    // the rest is divided. `weight` and `room` are what remains for the parties still to come.
    let mut weight: i128 = parties.iter().map(|party| i128::from(total(party, measure))).sum();
    let mut room: i128 = parties.iter().map(capacity).sum();
    let mut shares = vec![0; parties.len()];
    let mut divided = 0;
    for (index, heaviest) in order {
        let fair = weight * capacity(&parties[index]) / room;
        divided += if heaviest > fair { 0 } else { fair };
        shares[index] = fair.max(heaviest) as i64;
        weight -= fair.max(heaviest);
        room -= capacity(&parties[index]);
    }
    (shares, divided as i64)
}

/// A warning for each shard whose biggest key alone exceeds the mean size of a shard.
fn too_big_keys(parties: &[Party<'_>]) -> impl Iterator<Item = PlanWarning> {
    let mean = parties.iter().map(Party::bytes).sum::<u64>() / parties.len().max(1) as u64;
    parties.iter().filter_map(move |party| {
        let (key, bytes) = party.node.usage.as_ref()?.biggest_key.as_ref()?;
        if *bytes <= mean.max(BYTES_MIN) {
            return None;
        }
        Some(PlanWarning::BigKey(KeyOnNode { key: key.clone(), node: party.node.name.clone() }))
    })
}

/// A rebalance being computed. All lists are indexed by party.
struct Exchange<'a> {
    parties: &'a [Party<'a>],
    measure: Measure,
    shares: Vec<i64>,
    weights: Vec<i64>,
}

impl Exchange<'_> {
    /// How far a party is above its share. Negative if it is below.
    fn excess(&self, party: usize) -> i64 {
        self.weights[party] - self.shares[party]
    }

    fn is_even(&self, party: usize) -> bool {
        self.excess(party).abs() <= self.shares[party] * GOAL_PERCENT / 100
    }

    /// Computes the transfers. Each party either gives or takes, so no slot moves twice.
    fn settle(mut self) -> Vec<Transfer> {
        let mut givers = BinaryHeap::new();
        let mut takers = BinaryHeap::new();
        for (index, party) in self.parties.iter().enumerate() {
            if party.is_dissolving || self.excess(index) > 0 {
                givers.push((party.is_dissolving, self.excess(index), index));
            } else {
                takers.push((-self.excess(index), index));
            }
        }

        let mut stocks: Vec<Option<Stock>> = self.parties.iter().map(|_| None).collect();
        let mut transfers = Vec::new();
        while let (Some((is_dissolving, _, source)), Some(&(_, target))) =
            (givers.pop(), takers.peek())
        {
            if !is_dissolving && self.is_even(source) && self.is_even(target) {
                break;
            }
            let stock = stocks[source].get_or_insert_with(|| self.stock(source));
            let Some(transfer) = self.transfer(stock, source, target) else { continue };
            transfers.push(transfer);
            if !stock.is_empty() && (is_dissolving || self.excess(source) > 0) {
                givers.push((is_dissolving, self.excess(source), source));
            }
            takers.pop();
            takers.push((-self.excess(target), target));
        }
        transfers
    }

    /// The slots that `party` can give away, with their weights.
    fn stock(&self, party: usize) -> Stock {
        let slots = self.parties[party].node.slots.iter();
        Stock::new(slots.map(|usage| (usage.slot, self.measure.weight(usage))).collect())
    }

    /// Picks slots from the source's `stock` for `target`, and updates the weights of both. Returns
    /// `None` if no slot is suitable.
    fn transfer(&mut self, stock: &mut Stock, source: usize, target: usize) -> Option<Transfer> {
        let from = &self.parties[source];
        let to = &self.parties[target];
        let excess = self.excess(source);
        let lack = -self.excess(target);

        // Do not send slots back to the shard that they have just come from.
        let barred: Vec<_> = (from.arrivals())
            .filter(|(origin, _)| *origin == to.primary && !from.is_dissolving)
            .collect();
        let owns =
            |slot: u16| to.node.slots.binary_search_by_key(&slot, |usage| usage.slot.0).is_ok();
        let request = Request {
            amount: excess.min(lack),
            gap: (!from.is_dissolving).then_some(excess + lack),
            may_move: &|slot| !barred.iter().any(|(_, slots)| slots.contains(slot)),
            from_front: stock.first().is_some_and(|slot| owns(slot.0.wrapping_sub(1))),
            is_first: !to.node.has_slots() && self.weights[target] == 0,
        };

        let before = stock.weight();
        // A dissolving shard gives all its remaining slots to a target that has room for them.
        let is_last =
            from.is_dissolving && excess - lack <= self.shares[target] * GOAL_PERCENT / 100;
        let slots = if is_last { stock.take_all() } else { stock.take(&request) };
        let why = self.reason(source, target);
        self.weights[source] -= before - stock.weight();
        self.weights[target] += before - stock.weight();
        (!slots.is_empty()).then_some(Transfer { source, target, slots, why })
    }

    fn reason(&self, source: usize, target: usize) -> String {
        if self.parties[source].is_dissolving {
            return "the shard of the source ends, so that nodes can leave".into();
        }
        let state = |party: usize| {
            let weight = self.measure.show(self.weights[party]);
            let share = self.measure.show(self.shares[party]);
            format!("{weight} for a share of {share}")
        };
        format!("the source has {}, and the target {}", state(source), state(target))
    }
}
