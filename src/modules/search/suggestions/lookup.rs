//! Finds the best suggestions for a prefix, by a best-first search of the tree.
//!
//! A queue holds entries with their scores, and subtrees with an upper bound on theirs. When an
//! entry reaches its front, nothing else can beat it. So the cost depends on the number of results,
//! and hardly on how many entries have the prefix.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use base::budget::{Budget, OverBudget};

use super::tree::{Child, Entry, LENGTH_CLASSES, Node, SuggestionTree, characters};
use crate::schema::text::normalize;

/// The score that Redis gives an entry which the user has typed completely.
const EXACT_SCORE: f32 = i32::MAX as f32;
/// One edit multiplies the score by this, which is e to the power of -2.
const EDIT_FACTOR: f64 = 0.135_335_283_236_612_7;

const SEEK_UNITS: usize = 100;
const CHILD_UNITS: usize = 40;
const ENTRY_UNITS: usize = 15;

pub struct Lookup<'a> {
    /// The normalized prefix.
    typed: Vec<u8>,
    typed_length: usize,
    /// Redis compares the characters of an entry with the bytes of the prefix.
    typed_bytes: usize,
    /// An entry matches if its key starts with one of these. They are sorted, and none starts with
    /// another.
    prefixes: Vec<Vec<u8>>,
    queue: BinaryHeap<Candidate<'a>>,
}

/// An entry, or a subtree that starts with `entry`.
struct Candidate<'a> {
    score: f32,
    entry: &'a Entry,
    subtree: Option<&'a Child>,
    /// The key that follows the subtree, if any.
    next_key: Option<&'a [u8]>,
}

impl<'a> Lookup<'a> {
    /// With `is_fuzzy`, entries also match if one of their prefixes is one edit away.
    pub fn new(
        tree: &'a SuggestionTree,
        prefix: &[u8],
        is_fuzzy: bool,
        budget: &mut Budget,
    ) -> Result<Lookup<'a>, OverBudget> {
        let typed = normalize(prefix);
        let mut prefixes = vec![typed.clone()];
        if is_fuzzy {
            add_edits(tree.root(), &typed, &mut prefixes, budget)?;
            prefixes.sort_unstable();
            prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        }

        let mut lookup = Lookup {
            typed_length: characters(&typed).count(),
            typed_bytes: prefix.len(),
            typed,
            prefixes,
            queue: BinaryHeap::new(),
        };
        lookup.expand(tree.root(), None, budget)?;
        Ok(lookup)
    }

    /// Returns the next best entry with its score. Ties are in the order of the tree.
    pub fn next(&mut self, budget: &mut Budget) -> Result<Option<(&'a Entry, f32)>, OverBudget> {
        while let Some(candidate) = self.queue.pop() {
            budget.release(size_of::<Candidate<'_>>());
            match candidate.subtree {
                Some(child) => self.expand(&child.node, candidate.next_key, budget)?,
                None => return Ok(Some((candidate.entry, candidate.score))),
            }
        }
        Ok(None)
    }

    /// Queues those entries or children of a node that may match.
    fn expand(
        &mut self,
        node: &'a Node,
        next_key: Option<&'a [u8]>,
        budget: &mut Budget,
    ) -> Result<(), OverBudget> {
        let queued = self.queue.len();
        let comparison_units = self.typed.len() / 16;
        match node {
            Node::Leaf(entries) => {
                budget.spend(entries.len() * (ENTRY_UNITS + comparison_units))?;
                for entry in entries {
                    if overlaps(&self.prefixes, entry.key(), Some(entry.key())) {
                        let score = self.score(entry);
                        self.queue.push(Candidate { score, entry, subtree: None, next_key: None });
                    }
                }
            }
            Node::Inner(children) => {
                budget.spend(children.len() * (CHILD_UNITS + comparison_units))?;
                for (nth, child) in children.iter().enumerate() {
                    let next_key = children.get(nth + 1).map(|next| next.first.key()).or(next_key);
                    if overlaps(&self.prefixes, child.first.key(), next_key) {
                        let score = self.bound(child, next_key);
                        let entry = &child.first;
                        self.queue.push(Candidate { score, entry, subtree: Some(child), next_key });
                    }
                }
            }
        }
        budget.hold((self.queue.len() - queued) * size_of::<Candidate<'_>>())
    }

    /// Computes the score of a matching entry as Redis does.
    fn score(&self, entry: &Entry) -> f32 {
        // To count as exact, an entry needs only the right length and first half. Among fuzzy
        // matches, this favors the correction of a typo over a longer word.
        let length = usize::from(entry.length);
        let half = length.div_ceil(2);
        let is_exact = length == self.typed_length
            && characters(entry.text()).take(half).eq(characters(&self.typed).take(half));

        let score = if is_exact { EXACT_SCORE } else { entry.score };
        discount(score, !entry.key().starts_with(&self.typed), length.abs_diff(self.typed_bytes))
    }

    /// Returns an upper bound on the scores of the matching entries in a subtree.
    fn bound(&self, child: &Child, next_key: Option<&[u8]>) -> f32 {
        const LAST_CLASS: usize = LENGTH_CLASSES - 1;

        let all_need_edit =
            !overlaps(std::slice::from_ref(&self.typed), child.first.key(), next_key);
        let may_need_edit = self.prefixes[..] != *std::slice::from_ref(&self.typed);
        let mut bound = f32::NEG_INFINITY;
        for (class, mut score) in child.best_scores.into_iter().enumerate() {
            if score.is_nan() {
                continue;
            }
            if class == self.typed_length.min(LAST_CLASS) {
                score = score.max(EXACT_SCORE);
            }

            // A discount lowers a positive score, but raises a negative one.
            bound = bound.max(match (class == LAST_CLASS, score < 0.0) {
                (false, false) => discount(score, all_need_edit, class.abs_diff(self.typed_bytes)),
                (false, true) => discount(score, may_need_edit, class.abs_diff(self.typed_bytes)),
                (true, false) => {
                    discount(score, all_need_edit, class.saturating_sub(self.typed_bytes))
                }
                (true, true) => 0.0,
            });
        }
        bound
    }
}

fn discount(mut score: f32, needs_edit: bool, length_difference: usize) -> f32 {
    if needs_edit {
        score = (f64::from(score) * EDIT_FACTOR) as f32;
    }
    (f64::from(score) / (1.0 + length_difference as f64).sqrt()) as f32
}

/// Returns true if some key from `first` to `last` starts with one of the sorted, disjoint
/// prefixes.
fn overlaps(prefixes: &[Vec<u8>], first: &[u8], last: Option<&[u8]>) -> bool {
    let passed =
        prefixes.partition_point(|prefix| &prefix[..] < first && !first.starts_with(prefix));
    prefixes.get(passed).is_some_and(|prefix| last.is_none_or(|last| &prefix[..] <= last))
}

/// Adds the texts that are one edit away from `typed`, and with which some key starts. The
/// characters to insert or substitute are taken from the keys.
fn add_edits(
    root: &Node,
    typed: &[u8],
    prefixes: &mut Vec<Vec<u8>>,
    budget: &mut Budget,
) -> Result<(), OverBudget> {
    let seek_units = SEEK_UNITS + typed.len();
    let seek = |key: &[u8]| root.seek((key, b"")).map(Entry::key);
    let mut add = |prefix: Vec<u8>, budget: &mut Budget| {
        budget.spend(seek_units)?;
        if seek(&prefix).is_some_and(|key| key.starts_with(&prefix)) {
            budget.hold(size_of_val(&prefix) + prefix.len())?;
            prefixes.push(prefix);
        }
        Ok(())
    };

    let mut offset = 0;
    for character in characters(typed) {
        let (before, rest) = typed.split_at(offset);
        let after = &rest[character.len()..];
        offset += character.len();
        add([before, after].concat(), budget)?;
        // Deleting the last character covers all other edits there.
        if after.is_empty() {
            break;
        }

        // Visit each character that follows `before` in some key. UTF-8 has no byte 0xff, so
        // appending that skips the other keys with the same character.
        let mut from = [before, b"\0"].concat();
        while let Some(tail) = seek(&from).and_then(|key| key.strip_prefix(before)) {
            let other = characters(tail).next().expect("the key is longer than `before`");
            add([before, other, after].concat(), budget)?;
            add([before, other, rest].concat(), budget)?;

            budget.spend(seek_units)?;
            from = [before, other, b"\xff"].concat().max([before, tail, b"\0"].concat());
        }
    }
    Ok(())
}

impl Ord for Candidate<'_> {
    /// The greatest candidate has the highest score, and then the first place in the tree.
    fn cmp(&self, other: &Self) -> Ordering {
        let by_score = self.score.partial_cmp(&other.score).expect("no score is NaN");
        by_score.then_with(|| other.entry.order().cmp(&self.entry.order()))
    }
}

impl PartialOrd for Candidate<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate<'_> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::query::Pattern;
    use crate::work::WorkBudget;

    fn all_entries(tree: &SuggestionTree) -> BTreeMap<Vec<u8>, f32> {
        let mut entries = BTreeMap::new();
        tree.root().for_each(&mut |entry| _ = entries.insert(entry.text().to_vec(), entry.score));
        entries
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]
        /// A score of 0 stands for a removal.
        #[test]
        fn lookups_equal_a_scan(
            edits in prop::collection::vec(("[abÉé猫]{1,4}(x{60,66})?", -3..6i8), 0..300),
            typed in "[abÉ猫]{0,4}",
            is_fuzzy: bool,
        ) {
            let mut tree = SuggestionTree::default();
            let mut model = BTreeMap::new();
            let mut snapshot = (tree.clone(), model.clone());
            for (nth, (text, score)) in edits.iter().enumerate() {
                let text = text.as_bytes();
                if *score == 0 {
                    prop_assert_eq!(tree.remove(text), model.remove(text).is_some());
                } else {
                    tree.insert(Entry::new(text, f32::from(*score), b""));
                    model.insert(text.to_vec(), f32::from(*score));
                }
                if nth == edits.len() / 2 {
                    snapshot = (tree.clone(), model.clone());
                }
            }
            prop_assert_eq!(&all_entries(&tree.deep_copy()), &model);

            let budget = &mut Budget::unlimited();
            let mut lookup = Lookup::new(&tree, typed.as_bytes(), is_fuzzy, budget).unwrap();
            let near = Pattern::fuzzy(&lookup.typed, u8::from(is_fuzzy)).unwrap();
            let mut expected = Vec::new();
            tree.root().for_each(&mut |entry| {
                let key = str::from_utf8(entry.key()).unwrap();
                let mut prefixes = (1..=key.len().min(16)).filter_map(|end| key.get(..end));
                if typed.is_empty()
                    || prefixes.any(|start| near.matches(start.as_bytes(), &mut WorkBudget::new(0)))
                {
                    expected.push((entry.text().to_vec(), lookup.score(entry)));
                }
            });
            expected.sort_by(|a, b| b.1.total_cmp(&a.1));
            let found = std::iter::from_fn(|| lookup.next(budget).unwrap());
            let found = found.map(|(entry, score)| (entry.text().to_vec(), score));
            prop_assert_eq!(Vec::from_iter(found), expected);

            for text in model.keys() {
                prop_assert!(tree.remove(text));
            }
            prop_assert_eq!(tree.heap_bytes(), SuggestionTree::default().heap_bytes());
            prop_assert_eq!(all_entries(&snapshot.0), snapshot.1);
        }
    }

    #[test]
    fn a_short_prefix_visits_few_entries() {
        // Ties, and scores that grow with the length, are the hard cases for the bounds.
        for score_of in [|_| 1.0, |length: usize| length as f32] {
            let mut tree = SuggestionTree::default();
            for n in 0..5000 {
                let text = format!("a{n}{}", "x".repeat(n % 20));
                tree.insert(Entry::new(text.as_bytes(), score_of(text.len()), b""));
            }

            let budget = &mut Budget::new(2 * tree.len(), usize::MAX);
            let mut lookup = Lookup::new(&tree, b"a", false, budget).unwrap();
            for _ in 0..5 {
                lookup.next(budget).unwrap().unwrap();
            }
        }
    }
}
