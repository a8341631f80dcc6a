//! Evens out the bytes. The shard with the greatest excess gives to the one with the greatest lack,
//! until each is near its share. A cluster with hardly any data evens out the numbers of slots.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::{Party, Transfer, Urge};
use crate::base::numbers::bytes_to_human;
use crate::keyspace::Slot;
use crate::planner::{Plan, SlotUse};

/// With fewer bytes in the cluster, their distribution is chance.
const BYTES_MIN: u64 = 256 * 1024;
/// An automatic balance moves at least this much.
const WORTHWHILE_BYTES: i64 = 64 * 1024;
/// A balance ends when no shard deviates more from its share, in percent.
const GOAL_PERCENT: i64 = 1;
/// A slot is *heavy* if it has this many times the mean weight, and this percentage of its shard.
const HEAVY: (i64, i64) = (8, 2);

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
    Market { parties, measure, shares, weights }.clear()
}

fn total(party: &Party<'_>, measure: Measure) -> i64 {
    party.node.slots.iter().map(|slot| measure.weight(slot)).sum()
}

/// Returns the share of each party, in proportion to `maxmemory`. A party whose largest slot
/// exceeds that share gets this slot and no more. Also returns what the others divide.
fn shares(parties: &[Party<'_>], measure: Measure) -> (Vec<i64>, i64) {
    let largest = parties.iter().map(|party| party.node.capacity_bytes).max().unwrap_or(0).max(1);
    let capacity = |party: &Party<'_>| match party.node.capacity_bytes {
        _ if party.is_dissolving => 0,
        0 => i128::from(largest),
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

struct Market<'a> {
    parties: &'a [Party<'a>],
    measure: Measure,
    shares: Vec<i64>,
    weights: Vec<i64>,
}

impl Market<'_> {
    fn excess(&self, at: usize) -> i64 {
        self.weights[at] - self.shares[at]
    }

    fn is_even(&self, at: usize) -> bool {
        self.excess(at).abs() <= self.shares[at] * GOAL_PERCENT / 100
    }

    /// A party either gives or takes, so no slot moves twice.
    fn clear(mut self) -> Vec<Transfer> {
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
        let slots = self.parties[at].node.slots.iter().map(|it| (it.slot, self.measure.weight(it)));
        let total = self.weights[at];
        let limit = (total * HEAVY.0 / slots.len().max(1) as i64).max(total * HEAVY.1 / 100);
        let (mut heavy, light): (Vec<_>, Vec<_>) = slots.partition(|&(_, weight)| weight > limit);
        heavy.sort_by_key(|&(_, weight)| Reverse(weight));
        let light_weight = light.iter().map(|(_, weight)| weight).sum();
        Stock { heavy, light: light.into(), light_weight, weight: total }
    }

    fn transfer(&mut self, stock: &mut Stock, source: usize, target: usize) -> Option<Transfer> {
        let (from, to) = (&self.parties[source], &self.parties[target]);
        let (excess, lack) = (self.excess(source), -self.excess(target));
        let barred: Vec<_> = (from.arrivals())
            .filter(|(origin, _)| *origin == to.primary && !from.is_dissolving)
            .collect();
        let owns = |slot: u16| to.node.slots.binary_search_by_key(&slot, |it| it.slot.0).is_ok();
        let order = Order {
            amount: excess.min(lack),
            gap: if from.is_dissolving { i64::MAX } else { excess + lack },
            may_move: &|slot| !barred.iter().any(|(_, slots)| slots.contains(slot)),
            from_front: stock.light.front().is_some_and(|it| owns(it.0.0.wrapping_sub(1))),
            is_first: !to.node.has_slots() && self.weights[target] == 0,
        };
        let before = stock.weight;
        let is_last =
            from.is_dissolving && excess - lack <= self.shares[target] * GOAL_PERCENT / 100;
        let slots = if is_last { stock.take_all() } else { stock.take(&order) };
        let why = self.reason(source, target);
        self.weights[source] -= before - stock.weight;
        self.weights[target] += before - stock.weight;
        (!slots.is_empty()).then_some(Transfer { source, target, slots, why })
    }

    fn reason(&self, source: usize, target: usize) -> String {
        let state = |at: usize| {
            let (weight, share) = (self.weights[at], self.shares[at]);
            format!("{} for a share of {}", self.measure.show(weight), self.measure.show(share))
        };
        match self.parties[source].is_dissolving {
            true => "the first shard ends".into(),
            false => format!("the first has {}, and the second {}", state(source), state(target)),
        }
    }
}

/// What one taker needs from a giver.
struct Order<'a> {
    amount: i64,
    /// The difference between the deviations of both. A move must be smaller to be any good.
    gap: i64,
    may_move: &'a dyn Fn(Slot) -> bool,
    /// Whether the taker has the slot before the first one of the giver.
    from_front: bool,
    /// Whether the taker has no slots yet.
    is_first: bool,
}

impl Order<'_> {
    /// Whether a slot brings the weight nearer to `wanted`. The first slot may overshoot.
    fn accepts(&self, taken: i64, weight: i64, wanted: i64) -> bool {
        let is_nearer = 2 * taken + weight < 2 * wanted || taken == 0;
        is_nearer && 2 * taken + weight < self.gap
    }
}

/// The slots that a giver still has, with their weights.
struct Stock {
    /// These move singly. The heaviest is first.
    heavy: Vec<(Slot, i64)>,
    /// These move as a range, from either end.
    light: VecDeque<(Slot, i64)>,
    light_weight: i64,
    weight: i64,
}

impl Stock {
    fn is_empty(&self) -> bool {
        self.heavy.is_empty() && self.light.is_empty()
    }

    fn take_all(&mut self) -> Vec<Slot> {
        (self.weight, self.light_weight) = (0, 0);
        self.heavy.drain(..).chain(self.light.drain(..)).map(|(slot, _)| slot).collect()
    }

    /// Takes heavy and light slots in the proportion in which the giver has them. So the taker gets
    /// its part of the slots that are still empty.
    fn take(&mut self, order: &Order<'_>) -> Vec<Slot> {
        let part = |of: i64, amount: i64| {
            (i128::from(of) * i128::from(amount)) / i128::from(self.weight.max(1))
        };
        let is_lumpy = self.light_weight < self.weight / 10;
        let heavy_amount = part(self.weight - self.light_weight, order.amount) as i64;
        let (mut slots, mut taken) = (Vec::new(), 0);
        self.heavy.retain(|&(slot, weight)| {
            let fits = is_lumpy || 2 * taken + weight < 2 * heavy_amount;
            let moves =
                fits && order.accepts(taken, weight, order.amount) && (order.may_move)(slot);
            if moves {
                slots.push(slot);
                taken += weight;
            }
            !moves
        });
        let count = match is_lumpy {
            true if order.is_first => part(self.light.len() as i64, order.amount.max(taken)).max(1),
            true => part(self.light.len() as i64, taken),
            false => i128::MAX,
        };
        let heavy_weight = taken;
        let mut light = self.take_light(order, count.min(1 << 20) as usize, &mut taken);
        // Empty slots alone change nothing.
        if taken == 0 && !order.is_first && order.gap != i64::MAX {
            self.put_back(std::mem::take(&mut light), order.from_front);
        }
        self.light_weight -= taken - heavy_weight;
        self.weight -= taken;
        slots.extend(light.into_iter().map(|(slot, _)| slot));
        slots
    }

    fn take_light(&mut self, order: &Order<'_>, count: usize, taken: &mut i64) -> Vec<(Slot, i64)> {
        let (mut light, mut skipped) = (Vec::new(), Vec::new());
        while light.len() < count
            && let Some(next @ (slot, weight)) =
                if order.from_front { self.light.pop_front() } else { self.light.pop_back() }
        {
            let is_filler = count < 1 << 20 && weight == 0;
            if !(order.may_move)(slot) {
                skipped.push(next);
            } else if is_filler || order.accepts(*taken, weight, order.amount) {
                *taken += weight;
                light.push(next);
            } else {
                skipped.push(next);
                break;
            }
        }
        self.put_back(skipped, order.from_front);
        light
    }

    fn put_back(&mut self, slots: Vec<(Slot, i64)>, at_front: bool) {
        for slot in slots.into_iter().rev() {
            if at_front { self.light.push_front(slot) } else { self.light.push_back(slot) }
        }
    }
}
