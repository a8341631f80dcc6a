//! The forks of logs. A fork is an immutable fact about a random ID, so those of all shards can be
//! merged into one table, which all slots share.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use serde::{Deserialize, Serialize};

use super::FeedPosition;

/// How many forks are remembered before the end of a log or of a span.
pub const FORKS_MAX: usize = 32;

/// Maps an ID to the previous ID of its log, and to the final offset under that one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Forks(BTreeMap<u64, (u64, u64)>);

impl Forks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, id: u64, parent: FeedPosition) {
        self.0.insert(id, (parent.id, parent.offset));
    }

    /// Adds the forks of `other`, and returns whether any were new.
    pub fn merge(&mut self, other: &Forks) -> bool {
        let known = self.0.len();
        for (&id, &parent) in &other.0 {
            self.0.entry(id).or_insert(parent);
        }
        self.0.len() > known
    }

    /// The earlier IDs of a log with their final offsets, newest first. The limit also ends a cycle
    /// in untrusted input.
    pub fn before(&self, id: u64) -> impl Iterator<Item = (u64, u64)> {
        successors(self.0.get(&id), |(parent, _)| self.0.get(parent)).copied().take(FORKS_MAX)
    }

    /// The ID under which the byte before `offset` was written, in the log that has reached `id`.
    pub fn id_at(&self, id: u64, offset: u64) -> u64 {
        let candidates = self.before(id).take_while(|&(_, end)| offset <= end);
        candidates.last().map_or(id, |(earlier, _)| earlier)
    }

    /// Whether the log that ends at `end` passes through `position`.
    pub fn leads_to(&self, position: FeedPosition, end: FeedPosition) -> bool {
        position.shard == end.shard
            && position.offset <= end.offset
            && position.id == self.id_at(end.id, position.offset)
    }

    /// The forks that lead to any of `ids`.
    pub fn leading_to(&self, ids: &BTreeSet<u64>) -> Forks {
        let mut needed = Forks::default();
        for &id in ids {
            let mut child = id;
            for (parent, end) in self.before(id) {
                needed.0.insert(child, (parent, end));
                child = parent;
            }
        }
        needed
    }
}
