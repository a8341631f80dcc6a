//! A Levenshtein automaton, with which a fuzzy search skips the parts of a sorted dictionary that
//! cannot match.
//!
//! The automaton is nondeterministic, and is simulated with one bit set for each number of edits
//! (Wu and Manber, "Fast text searching allowing errors", 1992). Bit `n` of set `e` means that the
//! text read so far is at most `e` edits away from the first `n` letters of the word.

use crate::query::Pattern;

/// The largest distance that a query can ask for, which is that of FT.SPELLCHECK.
const DISTANCE_MAX: usize = 4;

type State = [u128; DISTANCE_MAX + 1];

#[derive(PartialEq)]
pub enum Verdict {
    Match,
    NoMatch,
    /// Neither this text nor any later one before [`LevenshteinAutomaton::next_text`] matches.
    Skip,
}

pub struct LevenshteinAutomaton<'a> {
    word: &'a [char],
    distance: usize,
    /// Has a bit for each position in the word, including its end.
    positions: u128,
    next_text: Vec<u8>,
}

impl<'a> LevenshteinAutomaton<'a> {
    /// Returns `None` unless the pattern is fuzzy. A word with U+FFFD has no automaton either,
    /// because that character matches invalid UTF-8, which can be anywhere in the order.
    pub fn of(pattern: &'a Pattern) -> Option<Self> {
        let Pattern::Fuzzy { word, distance } = pattern else { return None };
        if word.contains(&char::REPLACEMENT_CHARACTER) {
            return None;
        }

        let distance = usize::from(*distance);
        assert!(distance <= DISTANCE_MAX && word.len() < u128::BITS as usize);
        let positions = u128::MAX >> (u128::BITS as usize - 1 - word.len());
        Some(LevenshteinAutomaton { word, distance, positions, next_text: Vec::new() })
    }

    /// Returns the cost of [`Self::run`] in work units. No text survives more letters than this.
    pub fn units(&self) -> usize {
        10 + (self.word.len() + self.distance) * self.word.len().div_ceil(16)
    }

    pub fn run(&mut self, text: &str) -> Verdict {
        // Before the first letter, `e` edits can delete the first `e` letters of the word.
        let mut state: State = std::array::from_fn(|edits| ((2 << edits) - 1) & self.positions);
        for (offset, letter) in text.char_indices() {
            let next = self.step(&state, letter);
            if next[self.distance] == 0 {
                self.set_next_text(&text[..offset], state[self.distance], letter);
                return Verdict::Skip;
            }
            state = next;
        }

        let is_at_end = state[self.distance] >> self.word.len() != 0;
        if is_at_end && !text.is_empty() { Verdict::Match } else { Verdict::NoMatch }
    }

    /// After [`Verdict::Skip`], returns a lower bound for the next match.
    pub fn next_text(&self) -> &[u8] {
        &self.next_text
    }

    fn step(&self, state: &State, letter: char) -> State {
        let mut equal: u128 = 0;
        for &wanted in self.word.iter().rev() {
            equal = (equal << 1) | u128::from(wanted == letter);
        }

        let mut next = State::default();
        next[0] = (state[0] & equal) << 1;
        for edits in 1..=self.distance {
            let matched = (state[edits] & equal) << 1;
            let inserted = state[edits - 1];
            let replaced_or_deleted = (state[edits - 1] | next[edits - 1]) << 1;
            next[edits] = (matched | inserted | replaced_or_deleted) & self.positions;
        }
        next
    }

    /// `rejected` could not follow `prefix`, so no edits are left. Only the letters at the `active`
    /// positions of the word can follow.
    fn set_next_text(&mut self, prefix: &str, active: u128, rejected: char) {
        let letters = self.word.iter().enumerate();
        let viable = letters.filter(|&(at, &letter)| (active >> at) & 1 != 0 && letter > rejected);

        self.next_text.clear();
        self.next_text.extend_from_slice(prefix.as_bytes());
        match viable.map(|(_, letter)| letter).min() {
            Some(letter) => self.next_text.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
            // This byte is above all those of UTF-8.
            None => self.next_text.push(0xff),
        }
    }
}
