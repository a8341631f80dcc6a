//! What has happened in each term, and the properties that the search checks against it. A mark
//! counts like a write. This is stricter than the promise, and makes traces shorter.

use redis_rust_consensus::shard::{Quorum, Term};

use super::Id;
use super::log::Log;
use super::node::Node;

pub type Violation = &'static str;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    pub term: Term<Id>,
    /// The last log of the term's primary.
    pub log: Log,
    pub committed: Log,
    /// False after the primary of this term, or of a later one, has had the empty quorum.
    has_promise: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    /// The terms that have been won, the oldest first.
    pub records: Vec<Record>,
    /// The quorums of the newest primary. Each one may have N members that lack their data.
    pub quorums: Vec<Quorum<Id>>,
}

impl History {
    pub fn record(&self, term: Option<Term<Id>>) -> Option<&Record> {
        self.records.iter().find(|record| Some(record.term) == term)
    }

    /// Takes note of the log and the commit point of a primary.
    pub fn observe(&mut self, primary: &Node) -> Result<(), Violation> {
        let (term, members) = (primary.shard.term().unwrap(), primary.shard.members());
        let at = self.records.partition_point(|record| record.term < term);
        if self.record(Some(term)).is_none() {
            let (log, committed) = (Log::default(), Log::default());
            let has_promise = self.records.get(at).is_none_or(|later| later.has_promise);
            self.records.insert(at, Record { term, log, committed, has_promise });
        }
        if at + 1 == self.records.len() {
            self.quorums = members.electing().filter(|it| !it.is_empty()).cloned().collect();
        }
        let record = &mut self.records[at];
        record.log = primary.log;
        record.has_promise &= !members.current.is_empty();
        if let Some(offset) = primary.shard.commit_offset().filter(|_| record.has_promise) {
            record.committed = primary.log.prefix(offset.max(record.committed.len()));
        }
        self.check_later_primaries()?;
        if members.current.is_empty() {
            for record in &mut self.records[..=at] {
                (record.committed, record.has_promise) = (Log::default(), false);
            }
        }
        Ok(())
    }

    fn check_later_primaries(&self) -> Result<(), Violation> {
        let is_kept = |(at, record): (usize, &Record)| {
            self.records[at..].iter().all(|later| later.log.starts_with(record.committed))
        };
        match self.records.iter().enumerate().all(is_kept) {
            true => Ok(()),
            false => Err("a later primary lacks a committed entry"),
        }
    }

    /// Checks what a node would show to its clients.
    pub fn check_reads(&self, node: &Node, now: u64) -> Result<(), Violation> {
        let lacks = |record: &Record| !node.log.starts_with(record.committed);
        let has_lease = node.is_serving(now) && !node.shard.members().current.is_empty();
        if has_lease && self.records.iter().any(lacks) {
            return Err("a primary serves a stale read");
        }
        let Some(offset) = node.shard.commit_offset() else { return Ok(()) };
        let shown = node.log.prefix(offset.min(node.log.len()));
        match self.record(node.shard.position().unwrap().term) {
            Some(record) if record.has_promise && !record.committed.starts_with(shown) => {
                Err("a member shows an entry that is not committed")
            }
            _ => Ok(()),
        }
    }
}
