//! Random choice of members, for ZRANDMEMBER.

use base::rng::{Rng, Selection};

use super::{Repr, Zset};
use crate::data::listpack::Element;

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
                for (member, score) in packed.range(rank..rank + 1) {
                    visit(member, score);
                }
            }
            Repr::Packed(_) => {
                let decoded: Vec<_> = self.iter().collect();
                for _ in 0..count {
                    let (member, score) = decoded[rng.below(decoded.len() as u64) as usize];
                    visit(member, score);
                }
            }
            Repr::Scores(scores) => {
                scores.pick(rng, count, |member, score| visit(Element::Bytes(member), score));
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
        match &self.0 {
            Repr::Packed(_) => {
                let visit = |(member, score)| visit(member, score);
                Selection::new(count, self.len()).visit(rng, self.iter(), visit);
            }
            Repr::Scores(scores) => {
                scores.sample(rng, count, |member, score| visit(Element::Bytes(member), score));
            }
        }
    }
}
