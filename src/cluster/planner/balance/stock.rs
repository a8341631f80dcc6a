//! Picks the slots that a shard gives away. Most slots are *light*, and are taken as a range from
//! one end. A few *heavy* slots would make such a range too coarse, so they are taken individually.
//!
//! A slot's *weight* is its size in bytes, or 1 if only the number of slots is evened out. The
//! *giver* is the shard above its fair share, and the *taker* the one below.

use std::cmp::Reverse;
use std::collections::VecDeque;

use base::slots::Slot;
use base::sort::CompactSort;

/// A slot is heavy if it exceeds both this multiple of the mean weight and `HEAVY_PERCENT` of its
/// shard's weight.
const HEAVY_FACTOR: i64 = 8;
const HEAVY_PERCENT: i64 = 2;
/// Light slots do not help to even out the weight if they have less than the total divided by this.
const FILLER_DIVISOR: i64 = 10;

type Weighted = (Slot, i64);

/// What one taker needs from the giver.
pub(super) struct Request<'a> {
    /// The weight that should move.
    pub(super) amount: i64,
    /// The difference between the two parties' deviations. A move must be smaller than this to be
    /// an improvement. `None` if the giver must lose all its slots.
    pub(super) gap: Option<i64>,
    pub(super) may_move: &'a dyn Fn(Slot) -> bool,
    /// Whether the taker has the slot before [`Stock::first`]. Light slots are then taken from the
    /// front, so that the taker's range stays contiguous.
    pub(super) from_front: bool,
    /// Whether the taker has no slots yet.
    pub(super) is_first: bool,
}

impl Request<'_> {
    /// Whether one more slot brings `taken` closer to the amount. The first slot may overshoot.
    fn accepts(&self, taken: i64, weight: i64) -> bool {
        // A slot gets closer if its midpoint, `taken + weight / 2`, is below the amount. Both sides
        // are doubled to avoid rounding.
        let middle = 2 * taken + weight;
        (middle < 2 * self.amount || taken == 0) && self.gap.is_none_or(|gap| middle < gap)
    }
}

/// The slots that a giver still has.
pub(super) struct Stock {
    /// The heaviest is first.
    heavy: Vec<Weighted>,
    /// In the order of the slots.
    light: VecDeque<Weighted>,
    light_weight: i64,
}

fn sum(slots: &[Weighted]) -> i64 {
    slots.iter().map(|(_, weight)| weight).sum()
}

impl Stock {
    pub(super) fn new(slots: Vec<Weighted>) -> Stock {
        let total = sum(&slots);
        let limit =
            (total / slots.len().max(1) as i64 * HEAVY_FACTOR).max(total / 100 * HEAVY_PERCENT);
        let (mut heavy, light): (Vec<_>, Vec<_>) =
            slots.into_iter().partition(|&(_, weight)| weight > limit);
        heavy.compact_sort_by_key(|&(_, weight)| Reverse(weight));
        Stock { heavy, light_weight: sum(&light), light: light.into() }
    }

    pub(super) fn weight(&self) -> i64 {
        sum(&self.heavy) + self.light_weight
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heavy.is_empty() && self.light.is_empty()
    }

    /// The first light slot.
    pub(super) fn first(&self) -> Option<Slot> {
        self.light.front().map(|&(slot, _)| slot)
    }

    pub(super) fn take_all(&mut self) -> Vec<Slot> {
        self.light_weight = 0;
        self.heavy.drain(..).chain(self.light.drain(..)).map(|(slot, _)| slot).collect()
    }

    /// Takes heavy and light slots in the proportion in which the giver has them, so that the taker
    /// also gets its share of the slots that are still empty.
    pub(super) fn take(&mut self, request: &Request<'_>) -> Vec<Slot> {
        let whole = i128::from(self.weight().max(1));
        // `part` scales `of` by the fraction that `amount` is of the whole stock.
        let part = |of: i64, amount: i64| (i128::from(of) * i128::from(amount) / whole) as i64;
        let is_filler = self.light_weight < self.weight() / FILLER_DIVISOR;

        let mut slots = self.take_heavy(request, part(sum(&self.heavy), request.amount));
        if slots.is_empty() && is_filler {
            let helps =
                |&(slot, weight): &Weighted| request.accepts(0, weight) && (request.may_move)(slot);
            if let Some(lightest) = self.heavy.iter().rposition(helps) {
                slots.push(self.heavy.remove(lightest));
            }
        }

        let mut taken = sum(&slots);
        // If the light slots weigh too little to matter, take them by count instead of by weight.
        let light = if is_filler {
            let amount = if request.is_first { request.amount.max(taken) } else { taken };
            let mut left = part(self.light.len() as i64, amount).max(request.is_first.into());
            self.take_light(request, |_| {
                left -= 1;
                left >= 0
            })
        } else {
            self.take_light(request, |weight| {
                let is_accepted = request.accepts(taken, weight);
                taken += if is_accepted { weight } else { 0 };
                is_accepted
            })
        };

        // Moving only empty slots would not even anything out.
        if sum(&slots) + sum(&light) == 0 && !request.is_first && request.gap.is_some() {
            self.put_back(light, request);
        } else {
            self.light_weight -= sum(&light);
            slots.extend(light);
        }
        slots.into_iter().map(|(slot, _)| slot).collect()
    }

    /// Takes heavy slots, heaviest first, whose weights add up to about `amount`.
    fn take_heavy(&mut self, request: &Request<'_>, amount: i64) -> Vec<Weighted> {
        let mut taken = 0;
        let moves = |&mut (slot, weight): &mut Weighted| {
            let fits = taken + weight / 2 < amount && request.accepts(taken, weight);
            let moves = fits && (request.may_move)(slot);
            taken += if moves { weight } else { 0 };
            moves
        };
        self.heavy.extract_if(.., moves).collect()
    }

    /// Takes slots from one end, as long as `accepts` accepts their weights.
    fn take_light(
        &mut self,
        request: &Request<'_>,
        mut accepts: impl FnMut(i64) -> bool,
    ) -> Vec<Weighted> {
        let mut taken = Vec::new();
        let mut kept = Vec::new();
        while let Some(next @ (slot, weight)) =
            if request.from_front { self.light.pop_front() } else { self.light.pop_back() }
        {
            if !(request.may_move)(slot) {
                kept.push(next);
            } else if accepts(weight) {
                taken.push(next);
            } else {
                kept.push(next);
                break;
            }
        }
        self.put_back(kept, request);
        taken
    }

    /// Returns light slots to the end from which they were taken, in their original order.
    fn put_back(&mut self, slots: Vec<Weighted>, request: &Request<'_>) {
        for slot in slots.into_iter().rev() {
            if request.from_front {
                self.light.push_front(slot)
            } else {
                self.light.push_back(slot)
            }
        }
    }
}
