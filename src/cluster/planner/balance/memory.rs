//! Evens out the bytes. The shard with the greatest excess gives to the one with the greatest lack,
//! until each is near its share. A cluster with hardly any data evens out the numbers of slots.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use base::numbers::bytes_to_human;

use super::stock::{Request, Stock};
use super::{Party, Transfer, Urge};
use crate::planner::{Plan, SlotUse};

/// With fewer bytes in the cluster, their distribution is chance.
const BYTES_MIN: u64 = 256 * 1024;
/// An automatic balance moves at least this much.
const WORTHWHILE_BYTES: i64 = 64 * 1024;
/// A balance ends when no shard deviates more from its share, in percent.
const GOAL_PERCENT: i64 = 1;

impl Urge {
    /// A balance begins when a shard deviates more from its share, in percent.
    fn tolerance_percent(self) -> i64 {
        if self == Urge::Automatic { 5 } else { 2 }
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

pub(super) fn transfers(
    parties: &[Party<'_>],
    urge: Urge,
    warnings: &mut Vec<String>,
) -> Vec<Transfer> {
    let (mut shares, movable_bytes) = shares(parties, Measure::Bytes);
    warnings.extend(too_big_keys(parties));
    let measure = if movable_bytes < BYTES_MIN as i64 { Measure::Slots } else { Measure::Bytes };
    if measure == Measure::Slots {
        shares = self::shares(parties, measure).0;
    }
    let weights: Vec<i64> = parties.iter().map(|party| total(party, measure)).collect();
    let floor = if urge == Urge::Automatic { WORTHWHILE_BYTES } else { 0 };
    let is_off = |at: usize| {
        let tolerance = (shares[at] * urge.tolerance_percent() / 100).max(floor);
        parties[at].is_dissolving || (weights[at] - shares[at]).abs() > tolerance
    };
    if !(0..parties.len()).any(is_off) {
        return Vec::new();
    }
    Exchange { parties, measure, shares, weights }.settle()
}

fn total(party: &Party<'_>, measure: Measure) -> i64 {
    party.node.slots.iter().map(|slot| measure.weight(slot)).sum()
}

/// Returns the share of each party, in proportion to `maxmemory`. A party whose largest slot
/// exceeds that share gets this slot and no more. Also returns the sum of the other shares.
fn shares(parties: &[Party<'_>], measure: Measure) -> (Vec<i64>, i64) {
    let largest = parties.iter().map(|party| party.node.capacity_bytes).max().unwrap_or(0).max(1);
    // Beside a shard without a limit, no other shard gets more than half full.
    let unlimited = largest.max(2 * parties.iter().map(Party::bytes).sum::<u64>());
    let capacity = |party: &Party<'_>| match party.node.capacity_bytes {
        _ if party.is_dissolving => 0,
        0 => i128::from(unlimited),
        bytes => i128::from(bytes),
    };
    let heaviest = |party: &Party<'_>| party.node.slots.iter().map(|it| measure.weight(it)).max();
    let mut order: Vec<(usize, i128)> = (parties.iter().enumerate())
        .filter(|(_, party)| !party.is_dissolving)
        .map(|(at, party)| (at, heaviest(party).unwrap_or(0).into()))
        .collect();
    order.sort_by_key(|&(at, heaviest)| Reverse((heaviest << 40) / capacity(&parties[at])));
    let mut weight: i128 = parties.iter().map(|party| i128::from(total(party, measure))).sum();
    let mut room: i128 = parties.iter().map(capacity).sum();
    let (mut shares, mut divided) = (vec![0; parties.len()], 0);
    for (at, heaviest) in order {
        let fair = weight * capacity(&parties[at]) / room;
        divided += if heaviest > fair { 0 } else { fair };
        shares[at] = fair.max(heaviest) as i64;
        (weight, room) = (weight - fair.max(heaviest), room - capacity(&parties[at]));
    }
    (shares, divided as i64)
}

fn too_big_keys(parties: &[Party<'_>]) -> impl Iterator<Item = String> {
    let mean = parties.iter().map(Party::bytes).sum::<u64>() / parties.len().max(1) as u64;
    parties.iter().filter_map(move |party| {
        let (key, bytes) = party.node.usage.as_ref()?.biggest_key.as_ref()?;
        (*bytes > mean.max(BYTES_MIN)).then(|| {
            let name = &party.node.name;
            let verdict = "is bigger than the share of a shard. No move evens that out.";
            format!("{}{key} on {name} {verdict}", Plan::ABOUT_KEY)
        })
    })
}

/// A balance in progress. The index of all lists is the party.
struct Exchange<'a> {
    parties: &'a [Party<'a>],
    measure: Measure,
    shares: Vec<i64>,
    weights: Vec<i64>,
}

impl Exchange<'_> {
    fn excess(&self, at: usize) -> i64 {
        self.weights[at] - self.shares[at]
    }

    fn is_even(&self, at: usize) -> bool {
        self.excess(at).abs() <= self.shares[at] * GOAL_PERCENT / 100
    }

    /// A party either gives or takes, so no slot moves twice.
    fn settle(mut self) -> Vec<Transfer> {
        let (mut givers, mut takers) = (BinaryHeap::new(), BinaryHeap::new());
        for (at, party) in self.parties.iter().enumerate() {
            match party.is_dissolving || self.excess(at) > 0 {
                true => givers.push((party.is_dissolving, self.excess(at), at)),
                false => takers.push((-self.excess(at), at)),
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

    fn stock(&self, at: usize) -> Stock {
        let slots = self.parties[at].node.slots.iter();
        Stock::new(slots.map(|it| (it.slot, self.measure.weight(it))).collect())
    }

    fn transfer(&mut self, stock: &mut Stock, source: usize, target: usize) -> Option<Transfer> {
        let (from, to) = (&self.parties[source], &self.parties[target]);
        let (excess, lack) = (self.excess(source), -self.excess(target));
        let barred: Vec<_> = (from.arrivals())
            .filter(|(origin, _)| *origin == to.primary && !from.is_dissolving)
            .collect();
        let owns = |slot: u16| to.node.slots.binary_search_by_key(&slot, |it| it.slot.0).is_ok();
        let request = Request {
            amount: excess.min(lack),
            gap: (!from.is_dissolving).then_some(excess + lack),
            may_move: &|slot| !barred.iter().any(|(_, slots)| slots.contains(slot)),
            from_front: stock.first().is_some_and(|slot| owns(slot.0.wrapping_sub(1))),
            is_first: !to.node.has_slots() && self.weights[target] == 0,
        };
        let before = stock.weight();
        let is_last =
            from.is_dissolving && excess - lack <= self.shares[target] * GOAL_PERCENT / 100;
        let slots = if is_last { stock.take_all() } else { stock.take(&request) };
        let why = self.reason(source, target);
        self.weights[source] -= before - stock.weight();
        self.weights[target] += before - stock.weight();
        (!slots.is_empty()).then_some(Transfer { source, target, slots, why })
    }

    fn reason(&self, source: usize, target: usize) -> String {
        let state = |at: usize| {
            let (weight, share) = (self.weights[at], self.shares[at]);
            format!("{} for a share of {}", self.measure.show(weight), self.measure.show(share))
        };
        match self.parties[source].is_dissolving {
            true => "the shard of the source ends, so that nodes can leave".into(),
            false => format!("the source has {}, and the target {}", state(source), state(target)),
        }
    }
}
