//! The order of results, and the best results among documents that may change.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::DocId;
use crate::value::Value;

/// The memory of an entry of [`Best`] in bytes, without a text that it is sorted by.
const ENTRY_BYTES: usize = 200;

/// The place of a result. The least rank comes first.
#[derive(Clone, Debug)]
pub struct Rank {
    pub value: Value,
    pub is_descending: bool,
    pub tie: Tie,
}

/// Orders results with equal values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tie {
    /// On one node. This is mostly the order of insertion, as in Redis.
    Number(DocId),
    /// In a sharded database, so that pages stay the same while slots move.
    Key(Arc<[u8]>),
}

impl Ord for Rank {
    fn cmp(&self, other: &Rank) -> Ordering {
        self.value.order(&other.value, self.is_descending).then_with(|| {
            if self.is_descending { other.tie.cmp(&self.tie) } else { self.tie.cmp(&other.tie) }
        })
    }
}

impl PartialOrd for Rank {
    fn partial_cmp(&self, other: &Rank) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Rank {
    fn eq(&self, other: &Rank) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Rank {}

/// A matching document.
#[derive(Clone, Copy, Debug)]
pub struct Hit {
    pub id: DocId,
    pub score: f64,
}

/// Invariant: of all hits that were offered and not removed, it has those before the cutoff.
#[derive(Default)]
pub struct Best {
    capacity: usize,
    hits: BTreeMap<Rank, Hit>,
    ranks: BTreeMap<DocId, Rank>,
    /// The best rank for which there was no room.
    cutoff: Option<Rank>,
    text_bytes: usize,
}

impl Best {
    pub fn new(capacity: usize) -> Best {
        Best { capacity, ..Best::default() }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Makes room for more hits. The caller must offer all hits again.
    pub fn widen(&mut self) {
        (self.capacity, self.cutoff) = (self.capacity.saturating_add(16).saturating_mul(4), None);
    }

    pub fn heap_bytes(&self) -> usize {
        self.hits.len() * ENTRY_BYTES + self.text_bytes
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Rank, &Hit)> {
        self.hits.iter()
    }

    pub fn get(&self, id: DocId) -> Option<(&Rank, Hit)> {
        self.ranks.get(&id).map(|rank| (rank, self.hits[rank]))
    }

    /// Whether a hit with this value, or a worse one, has no chance.
    pub fn excludes(&self, value: &Value) -> bool {
        self.cutoff.as_ref().is_some_and(|it| value.order(&it.value, it.is_descending).is_gt())
    }

    pub fn offer(&mut self, rank: Rank, hit: Hit) {
        if self.cutoff.as_ref().is_some_and(|cutoff| rank >= *cutoff) {
            return;
        }
        self.remove(hit.id);
        self.text_bytes += rank.value.heap_bytes();
        self.ranks.insert(hit.id, rank.clone());
        // A key may have been deleted, and have come back with another number.
        if let Some(former) = self.hits.insert(rank, hit) {
            self.forget_rank(former.id);
        }
        if self.hits.len() > self.capacity {
            self.cutoff = self.hits.pop_last().and_then(|(_, last)| self.forget_rank(last.id));
        }
    }

    pub fn remove(&mut self, id: DocId) {
        if let Some(rank) = self.forget_rank(id) {
            self.hits.remove(&rank);
        }
    }

    fn forget_rank(&mut self, id: DocId) -> Option<Rank> {
        let rank = self.ranks.remove(&id)?;
        self.text_bytes -= rank.value.heap_bytes();
        Some(rank)
    }
}
