//! Random choice of members, for ZRANDMEMBER.

use std::collections::HashSet;

use super::{Repr, Zset};
use crate::base::rng::Rng;
use crate::data::listpack::Element;

/// With a small count, ZRANDMEMBER chooses random members until it has enough different ones. With
/// a larger count, it visits all members. A count is small if it is below the number of members
/// divided by this constant (Redis: ZRANDMEMBER_SUB_STRATEGY_MUL).
const SAMPLED_SHARE: usize = 3;

impl Zset {
    /// Chooses `count` random members. A member can be chosen several times. The sorted set must
    /// not be empty.
    pub fn pick<'a>(
        &'a self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, f64),
    ) {
        match &self.0 {
            Repr::Packed(packed) if count == 1 => {
                let rank = rng.below(self.len() as u64) as usize;
                packed.range(rank..rank + 1).for_each(|(member, score)| visit(member, score));
            }
            Repr::Packed(_) => {
                let all: Vec<_> = self.iter().collect();
                for _ in 0..count {
                    let (member, score) = all[rng.below(all.len() as u64) as usize];
                    visit(member, score);
                }
            }
            Repr::Scores(scores) => {
                for (member, score, _) in (0..count).map_while(|_| scores.random(rng)) {
                    visit(Element::Bytes(member), score);
                }
            }
        }
    }

    /// Chooses `count` different random members, or all members if there are fewer.
    pub fn sample<'a>(
        &'a self,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(Element<'a>, f64),
    ) {
        if let Repr::Scores(scores) = &self.0
            && count < scores.len() / SAMPLED_SHARE
        {
            let mut chosen = HashSet::with_capacity(count);
            while chosen.len() < count {
                let Some((member, score, number)) = scores.random(rng) else { return };
                if chosen.insert(number) {
                    visit(Element::Bytes(member), score);
                }
            }
            return;
        }
        // A member is chosen with the probability `wanted / left`.
        let mut wanted = count.min(self.len());
        for ((member, score), left) in self.iter().zip((1..=self.len()).rev()) {
            if wanted == 0 {
                return;
            }
            if rng.below(left as u64) < wanted as u64 {
                wanted -= 1;
                visit(member, score);
            }
        }
    }
}
