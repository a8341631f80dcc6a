//! Checks the SLOP and INORDER conditions of an intersection, given the word positions of its
//! operands. All position lists are sorted.

use crate::query::Proximity;

/// The shortest spans of a document that contain every operand added so far. Operands are added one
/// at a time, so that memory use does not grow with their number.
pub struct Windows {
    proximity: Proximity,
    operands: u32,
    /// The first and last position of each span. Both are in ascending order.
    spans: Vec<(u32, u32)>,
}

impl Windows {
    pub fn new(proximity: Proximity) -> Windows {
        Windows { proximity, operands: 0, spans: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Extends the spans to cover one more operand, and drops those that cannot be extended.
    pub fn add(&mut self, positions: &[u32]) {
        self.operands += 1;
        if self.operands == 1 {
            self.spans.extend(positions.iter().map(|&position| (position, position)));
        } else if self.proximity.in_order {
            // Extend each span to the first position after its end.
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

        // For each possible start, the shortest span ends at the later of two positions: the end of
        // the next old span, and the next occurrence of the new operand.
        self.spans.extend(starts.into_iter().map_while(|first| {
            let (_, last) = old.get(old.partition_point(|span| span.0 < first))?;
            let next = positions.get(positions.partition_point(|&position| position < first))?;
            Some((first, *last.max(next)))
        }));
    }

    /// Returns true if some span satisfies the slop.
    pub fn are_near(&self) -> bool {
        // A span may contain one word for each operand, plus `slop` other words.
        let width = self.proximity.slop.unwrap_or(u32::MAX).saturating_add(self.operands);
        self.operands == 0 || self.spans.iter().any(|(first, last)| last - first < width)
    }
}

pub fn merge(positions: &mut Vec<u32>, more: &[u32]) {
    positions.extend(more);
    sort_and_dedup(positions);
}

/// Uses the stable sort because it is fast on input that consists of a few sorted runs.
pub fn sort_and_dedup(numbers: &mut Vec<u32>) {
    numbers.sort();
    numbers.dedup();
}

/// Returns the minimum distance between a position in `a` and one in `b`, or `None` if either list
/// is empty.
pub fn distance(a: &[u32], b: &[u32]) -> Option<u32> {
    let nearest = |&position: &u32| {
        let before = b.partition_point(|&other| other < position).saturating_sub(1);
        b[before..].iter().take(2).map(|other| other.abs_diff(position)).min()
    };
    a.iter().filter_map(nearest).min()
}
