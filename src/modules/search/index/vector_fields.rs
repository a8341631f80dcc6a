//! The VECTOR fields of an index, and backpressure on the clients that write to them.
//!
//! Every query has to scan the vectors that are not in the HNSW graph yet, so writers must not
//! outrun the HNSW builder. Each write adds to a *debt*, which the builder pays off, and writers
//! wait while the debt is at its limit. A backfill adds no debt, so writers never have to wait for
//! a whole graph to be built.

use super::source::Blobs;
use crate::DocId;
use crate::schema::{FieldType, IndexDefinition};
use crate::vectors::{HnswBuilder, VectorIndex};
use crate::work::WorkBudget;

/// The debt, in graph changes, at which writers must wait. A query scans this many vectors in about
/// 100 µs.
const DEBT_MAX: usize = 2000;
/// The work budget for polling one field in one event-loop iteration.
const POLL_UNITS: usize = 50_000;

#[derive(Default)]
pub struct VectorFields {
    /// The position in the schema and the index of each VECTOR field.
    fields: Vec<(usize, VectorIndex)>,
    debt: usize,
}

impl VectorFields {
    /// Creates indexes for the VECTOR fields that have been appended to the definition.
    pub(super) fn grow(&mut self, definition: &IndexDefinition) {
        let known = self.fields.last().map_or(0, |(at, _)| at + 1);
        for (at, field) in definition.fields.iter().enumerate().skip(known) {
            if let FieldType::Vector(spec) = &field.kind {
                self.fields.push((at, VectorIndex::new(spec)));
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &VectorIndex> {
        self.fields.iter().map(|(_, vectors)| vectors)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut VectorIndex> {
        self.fields.iter_mut().map(|(_, vectors)| vectors)
    }

    /// `field` is the position of a VECTOR field in the schema.
    pub fn of(&self, field: usize) -> &VectorIndex {
        &self.fields.iter().find(|(at, _)| *at == field).expect("a VECTOR field").1
    }

    pub(super) fn set(&mut self, id: DocId, blobs_by_field: &[Blobs<'_>]) {
        for (vectors, blobs) in self.iter_mut().zip(blobs_by_field) {
            vectors.set(id, &Vec::from_iter(blobs.iter().map(AsRef::as_ref)));
        }
    }

    /// Returns the number of changes that have not been applied to the graphs yet.
    pub fn backlog(&self) -> usize {
        self.iter().map(VectorIndex::backlog).sum()
    }

    /// Adds the backlog that a write has caused to the debt. The debt is capped because a replica
    /// cannot slow down its primary, so it would otherwise grow without bound there.
    pub(super) fn charge(&mut self, backlog_before: usize) {
        self.debt = DEBT_MAX.min(self.debt + self.backlog().saturating_sub(backlog_before));
    }

    pub fn is_behind(&self) -> bool {
        self.debt >= DEBT_MAX
    }

    /// Exchanges work with the HNSW builder. Returns true if writers had to wait and may now
    /// continue.
    pub fn poll(&mut self, builder: &mut HnswBuilder) -> bool {
        let backlog_before = self.backlog();
        let was_behind = self.is_behind();
        for vectors in self.iter_mut() {
            vectors.poll(builder, &mut WorkBudget::new(POLL_UNITS));
        }

        let remaining = self.backlog();
        let done = backlog_before.saturating_sub(remaining);
        // If the backlog exceeds what writers can have caused (during a backfill, for example),
        // credit them with only half of the work, so that the older backlog shrinks too.
        let paid = if remaining > DEBT_MAX { done.div_ceil(2) } else { done };
        self.debt = self.debt.saturating_sub(paid).min(remaining);
        was_behind && !self.is_behind()
    }
}
