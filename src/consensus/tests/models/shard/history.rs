//! What has happened in each term, and the safety properties that are checked against it. A no-op
//! entry is treated like a write, which is stricter than the durability guarantee and gives shorter
//! traces.

use redis_rust_consensus::shard::{Quorum, Term};

use super::Id;
use super::log::Log;
use super::node::Node;

pub use crate::explore::Violation;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TermRecord {
    pub term: Term<Id>,
    /// The latest log of the term's primary.
    pub log: Log,
    pub committed: Log,
    /// Whether the durability guarantee applies. It no longer does once the primary of this or a
    /// later term has had the empty quorum.
    is_guaranteed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    /// The terms that have been won, oldest first.
    pub records: Vec<TermRecord>,
    /// The quorums of the newest primary. In each of them, up to N members may lack their data.
    pub quorums: Vec<Quorum<Id>>,
}

impl History {
    pub fn record(&self, term: Option<Term<Id>>) -> Option<&TermRecord> {
        self.records.iter().find(|record| Some(record.term) == term)
    }

    /// Records the log and the commit point of a primary, and checks that no committed entry is
    /// lost.
    pub fn observe(&mut self, primary: &Node) -> Result<(), Violation> {
        let term = primary.shard.term().unwrap();
        let members = primary.shard.members();
        let at = self.records.partition_point(|record| record.term < term);
        if self.record(Some(term)).is_none() {
            let is_guaranteed = self.records.get(at).is_none_or(|later| later.is_guaranteed);
            let record =
                TermRecord { term, log: Log::default(), committed: Log::default(), is_guaranteed };
            self.records.insert(at, record);
        }
        if at + 1 == self.records.len() {
            self.quorums =
                members.electing().filter(|quorum| !quorum.is_empty()).cloned().collect();
        }

        let record = &mut self.records[at];
        record.log = primary.log;
        record.is_guaranteed &= !members.current.is_empty();
        if record.is_guaranteed
            && let Some(offset) = primary.shard.commit_offset()
        {
            record.committed = primary.log.prefix(offset.max(record.committed.len()));
        }
        self.check_later_primaries()?;

        if members.current.is_empty() {
            for record in &mut self.records[..=at] {
                record.committed = Log::default();
                record.is_guaranteed = false;
            }
        }
        Ok(())
    }

    fn check_later_primaries(&self) -> Result<(), Violation> {
        for (at, record) in self.records.iter().enumerate() {
            if !self.records[at..].iter().all(|later| later.log.starts_with(record.committed)) {
                return Err("a later primary lacks a committed entry");
            }
        }
        Ok(())
    }

    /// Checks the data that a node would show to its clients.
    pub fn check_reads(&self, node: &Node, now: u64) -> Result<(), Violation> {
        let lacks = |record: &TermRecord| !node.log.starts_with(record.committed);
        let has_lease = node.is_serving(now) && !node.shard.members().current.is_empty();
        if has_lease && self.records.iter().any(lacks) {
            return Err("a primary serves a stale read");
        }

        let Some(offset) = node.shard.commit_offset() else { return Ok(()) };
        let shown = node.log.prefix(offset.min(node.log.len()));
        match self.record(node.shard.position().unwrap().term) {
            Some(record) if record.is_guaranteed && !record.committed.starts_with(shown) => {
                Err("a member shows an entry that is not committed")
            }
            _ => Ok(()),
        }
    }
}
