//! Compares the positions of the operands of an intersection. All lists of positions are sorted.

use crate::query::Nearness;

/// The shortest stretches of a document that contain all operands so far. Operands are added one
/// by one, so the memory does not grow with their number.
pub struct Windows {
    nearness: Nearness,
    operands: u32,
    /// First and last positions. Both ascend.
    spans: Vec<(u32, u32)>,
}

impl Windows {
    pub fn new(nearness: Nearness) -> Windows {
        Windows { nearness, operands: 0, spans: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn add(&mut self, positions: &[u32]) {
        self.operands += 1;
        if self.operands == 1 {
            self.spans.extend(positions.iter().map(|&position| (position, position)));
        } else if self.nearness.in_order {
            let mut rest = positions.iter().copied().peekable();
            self.spans.retain_mut(|(_, last)| {
                while rest.next_if(|position| position <= last).is_some() {}
                let Some(&next) = rest.peek() else { return false };
                *last = next;
                true
            });
        } else {
            self.add_in_any_order(positions);
        }
    }

    fn add_in_any_order(&mut self, positions: &[u32]) {
        let old = std::mem::take(&mut self.spans);
        let mut starts = Vec::from_iter(old.iter().map(|span| span.0));
        merge(&mut starts, positions);
        self.spans.extend(starts.into_iter().map_while(|first| {
            let (_, last) = old.get(old.partition_point(|span| span.0 < first))?;
            let next = positions.get(positions.partition_point(|&position| position < first))?;
            Some((first, *last.max(next)))
        }));
    }

    pub fn are_near(&self) -> bool {
        let width = self.nearness.slop.unwrap_or(u32::MAX).saturating_add(self.operands);
        self.operands == 0 || self.spans.iter().any(|(first, last)| last - first < width)
    }
}

pub fn merge(positions: &mut Vec<u32>, more: &[u32]) {
    positions.extend(more);
    tidy(positions);
}

/// Sorts and removes duplicates. The stable sort is fast for a few sorted runs.
pub fn tidy(numbers: &mut Vec<u32>) {
    numbers.sort();
    numbers.dedup();
}

/// Returns the least distance between two lists, or `None` if one is empty.
pub fn distance(a: &[u32], b: &[u32]) -> Option<u32> {
    let nearest = |&position: &u32| {
        let before = b.partition_point(|&other| other < position).saturating_sub(1);
        b[before..].iter().take(2).map(|other| other.abs_diff(position)).min()
    };
    a.iter().filter_map(nearest).min()
}
