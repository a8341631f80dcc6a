//! The sort order of results, and a top-k collector that tolerates documents changing during the
//! query.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::DocId;
use crate::value::Value;

/// The estimated size of an entry of [`TopHits`], excluding the text of its sort value.
const ENTRY_BYTES: usize = 200;

/// The position of a result in the sort order. Smaller ranks come first.
#[derive(Clone, Debug)]
pub struct Rank {
    pub value: Value,
    pub is_descending: bool,
    pub tie: TieBreaker,
}

/// Orders results with equal values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TieBreaker {
    /// Used if the database is not sharded. IDs mostly follow the insertion order, which is what
    /// Redis uses.
    DocId(DocId),
    /// Used in a sharded database, so that pagination stays stable while slots migrate.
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

/// Keeps the best `capacity` hits.
///
/// Invariant: it contains every hit that was offered, has not been removed, and ranks before the
/// cutoff. After removals, it can therefore hold fewer hits than its capacity even though more
/// documents match; see [`Self::widen`].
#[derive(Default)]
pub struct TopHits {
    capacity: usize,
    hits: BTreeMap<Rank, Hit>,
    /// The key of each document in `hits`, so that a changed document can be removed.
    ranks: BTreeMap<DocId, Rank>,
    /// The best rank that was ever evicted for lack of room.
    cutoff: Option<Rank>,
    text_bytes: usize,
}

impl TopHits {
    pub fn new(capacity: usize) -> TopHits {
        TopHits { capacity, ..TopHits::default() }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Increases the capacity and clears the cutoff. The caller must then offer all hits again.
    pub fn widen(&mut self) {
        self.capacity = self.capacity.saturating_add(16).saturating_mul(4);
        self.cutoff = None;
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

    /// Returns true if a hit with this sort value, or a worse one, would be rejected.
    pub fn excludes(&self, value: &Value) -> bool {
        self.cutoff
            .as_ref()
            .is_some_and(|cutoff| value.order(&cutoff.value, cutoff.is_descending).is_gt())
    }

    /// Like [`Self::excludes`], but if ties are broken by document ID, also takes that into
    /// account.
    pub fn excludes_from(&self, value: &Value, id: DocId) -> bool {
        let Some(cutoff) = &self.cutoff else { return false };
        match (value.order(&cutoff.value, cutoff.is_descending), &cutoff.tie) {
            (Ordering::Equal, &TieBreaker::DocId(last)) if cutoff.is_descending => id <= last,
            (Ordering::Equal, &TieBreaker::DocId(last)) => id >= last,
            (order, _) => order.is_gt(),
        }
    }

    /// Returns the worst sort value that can still be accepted, once there is a limit.
    pub fn cutoff_value(&self) -> Option<&Value> {
        self.cutoff.as_ref().map(|cutoff| &cutoff.value)
    }

    /// Adds a hit unless it ranks at or after the cutoff, and evicts the worst one if there are
    /// then too many.
    pub fn offer(&mut self, rank: Rank, hit: Hit) {
        if self.cutoff.as_ref().is_some_and(|cutoff| rank >= *cutoff) {
            return;
        }

        self.remove(hit.id);
        self.text_bytes += rank.value.heap_bytes();
        self.ranks.insert(hit.id, rank.clone());
        // The same rank can already be present if a key was deleted and recreated under another ID.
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
