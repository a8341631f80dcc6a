//! The VECTOR fields of an index, and the pace of their writers.
//!
//! Each query scans the vectors that are not in the graph yet. So writers must not outrun the
//! linker. They run up a *debt*, which the linker pays, and wait while the debt is high. The first
//! scan of the keys makes no debt, so writers never wait for a whole graph.

use super::source::Blobs;
use crate::DocId;
use crate::schema::{Definition, Kind};
use crate::vectors::{Linker, VectorIndex};
use crate::work::Allowance;

/// In changes of the graph. A query scans so many vectors in about 100 µs.
const DEBT_MAX: usize = 2000;
/// The work of the loop for one field in one turn.
const POLL_UNITS: usize = 50_000;

#[derive(Default)]
pub struct VectorFields {
    /// Each has its position in the schema.
    fields: Vec<(usize, VectorIndex)>,
    debt: usize,
}

impl VectorFields {
    /// Adds the new fields of a definition.
    pub(super) fn grow(&mut self, definition: &Definition) {
        let known = self.fields.last().map_or(0, |(at, _)| at + 1);
        for (at, field) in definition.fields.iter().enumerate().skip(known) {
            if let Kind::Vector(spec) = &field.kind {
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

    pub(super) fn set(&mut self, id: DocId, of_each_field: &[Blobs<'_>]) {
        for (vectors, blobs) in self.iter_mut().zip(of_each_field) {
            vectors.set(id, &Vec::from_iter(blobs.iter().map(AsRef::as_ref)));
        }
    }

    /// The changes that the graphs lack.
    pub fn backlog(&self) -> usize {
        self.iter().map(VectorIndex::backlog).sum()
    }

    /// Notes a write. A replica cannot slow its primary down, so the debt has a limit.
    pub(super) fn charge(&mut self, backlog_before: usize) {
        self.debt = DEBT_MAX.min(self.debt + self.backlog().saturating_sub(backlog_before));
    }

    pub fn is_behind(&self) -> bool {
        self.debt >= DEBT_MAX
    }

    /// Returns whether the writers may go on again.
    pub fn poll(&mut self, linker: &mut Linker) -> bool {
        let (before, was_behind) = (self.backlog(), self.is_behind());
        self.iter_mut().for_each(|vectors| vectors.poll(linker, &mut Allowance::new(POLL_UNITS)));
        let (left, done) = (self.backlog(), before.saturating_sub(self.backlog()));
        // Half of the linker's work goes to an older backlog.
        let paid = if left > DEBT_MAX { done.div_ceil(2) } else { done };
        self.debt = self.debt.saturating_sub(paid).min(left);
        was_behind && !self.is_behind()
    }
}
