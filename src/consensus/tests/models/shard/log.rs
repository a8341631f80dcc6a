//! A short log of no-op entries and writes, packed into one integer.

use std::fmt::{self, Debug};

use redis_rust_consensus::shard::{ShardPosition, Term};

use super::Id;

const NOOP: u8 = 0x80;

/// Each entry is one non-zero byte, and advances the offset by one. A write is stored as its
/// number. A no-op entry has the `NOOP` bit, five bits for the epoch and two for the primary.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Log(u128);

fn term_of(entry: u8) -> Option<Term<Id>> {
    if entry < NOOP {
        return None;
    }
    Some(Term { epoch: u64::from((entry - NOOP) >> 2), primary: entry & 3 })
}

impl Log {
    pub fn len(self) -> u64 {
        (128 - self.0.leading_zeros() as u64).div_ceil(8)
    }

    pub fn with_write(self, number: u8) -> Log {
        assert!(self.len() < 15, "the bounds are too large for the log");
        Log(self.0 | u128::from(number) << (8 * self.len()))
    }

    pub fn with_noop(self, term: Term<Id>) -> Log {
        assert!(term.epoch < 32, "the bounds are too large for the log");
        self.with_write(NOOP | (term.epoch as u8) << 2 | term.primary)
    }

    pub fn prefix(self, len: u64) -> Log {
        Log(self.0 & ((1 << (8 * len)) - 1))
    }

    /// All prefixes, from the empty log to the whole log.
    pub fn prefixes(self) -> impl Iterator<Item = Log> {
        (0..=self.len()).map(move |len| self.prefix(len))
    }

    pub fn starts_with(self, prefix: Log) -> bool {
        self.prefix(prefix.len()) == prefix
    }

    pub fn has_write(self) -> bool {
        self.entries().any(|entry| entry < NOOP)
    }

    pub fn position(self) -> ShardPosition<Id> {
        ShardPosition { term: self.entries().rev().find_map(term_of), offset: self.len() }
    }

    fn entries(self) -> impl DoubleEndedIterator<Item = u8> {
        (0..self.len()).map(move |at| (self.0 >> (8 * at)) as u8)
    }
}

impl Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |entry| match term_of(entry) {
            Some(term) => format!("noop{}", term.epoch),
            None => format!("write{entry}"),
        };
        write!(f, "[{}]", self.entries().map(name).collect::<Vec<_>>().join(" "))
    }
}
