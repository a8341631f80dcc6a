//! Limits one request, so that a reader that catches up does not delay other clients.

/// The work of one request, in bytes of the log. This also bounds the size of its reply. It amounts
/// to a few hundred small records, which stay in the CPU cache from parsing to formatting.
pub(super) const REQUEST_COST_MAX: usize = 1024 * 1024;
/// What parsing, holding and sending an argument costs beyond its bytes.
pub(super) const ARG_COST: usize = 384;
/// What building and formatting a record costs beyond its arguments.
const RECORD_COST: usize = 1024;

/// What a request may still read, and why it has stopped.
#[derive(Debug)]
pub struct ReadBudget {
    cost_left: usize,
    records_left: usize,
    pub(super) has_more: bool,
    pub(super) awaits_data: bool,
}

impl ReadBudget {
    /// `count` limits the number of records. Only a unit with a flush can exceed it.
    pub fn new(count: Option<usize>) -> ReadBudget {
        ReadBudget {
            cost_left: REQUEST_COST_MAX,
            records_left: count.unwrap_or(usize::MAX),
            has_more: false,
            awaits_data: false,
        }
    }

    pub fn is_spent(&self) -> bool {
        self.cost_left == 0 || self.records_left == 0
    }

    /// Whether a read has stopped because of this budget, so that the next can follow at once.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Whether a read has stopped at data that exists, but waits for a worker or for its commit.
    pub fn awaits_data(&self) -> bool {
        self.awaits_data
    }

    pub(super) fn charge(&mut self, cost: usize) {
        self.cost_left = self.cost_left.saturating_sub(cost);
    }

    pub fn charge_records(&mut self, count: usize) {
        self.charge(count * RECORD_COST);
        self.records_left = self.records_left.saturating_sub(count);
    }
}
