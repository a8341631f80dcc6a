//! Bounds long-running work in two ways. The work *pauses* when the units of its step are spent,
//! and resumes in a later call. It *fails* when it exceeds the [`Budget`] of its request.
//!
//! A query can only pause between *items*: matching one document, loading one row, or passing a row
//! through one stage. If the query is able to yield to the event loop, each item therefore gets the
//! request's time anew. In a transaction or a script, all items share that time. Memory always
//! counts for the whole query.

use base::budget::{ALLOWANCE_PER_DATA_BYTE, Budget, OverBudget};

use crate::profile::{Activity, Profile};

/// The amount of work that the current call may still do. One unit is about 10 ns in an optimized
/// build. We count units because that is cheaper than reading a clock, and because it lets a test
/// interrupt the work at any step.
#[derive(Debug)]
pub struct WorkBudget {
    /// What is charged here counts toward the step as well.
    pub limit: Budget,
    /// The value of [`Budget::spent`] at which the step ends.
    pause_at: usize,
    /// The fixed part of the time of each item. `None` if the items share their time.
    item_units: Option<usize>,
    /// The size of the key that the current item has read.
    item_bytes: usize,
    /// The size of all data that the work has read.
    data_bytes: usize,
    /// Set for FT.PROFILE.
    pub(crate) profile: Option<Box<Profile>>,
}

impl WorkBudget {
    /// Creates a budget for one step of work that cannot fail.
    pub fn new(units: usize) -> Self {
        WorkBudget { pause_at: units, ..WorkBudget::within(Budget::unlimited()) }
    }

    /// Creates a budget for work that does not pause.
    pub fn within(limit: Budget) -> Self {
        WorkBudget {
            limit,
            pause_at: usize::MAX,
            item_units: None,
            item_bytes: 0,
            data_bytes: 0,
            profile: None,
        }
    }

    /// Starts the time of a request, which has `units` at a time if it `may_yield`, and else in
    /// total.
    pub fn begin_request(&mut self, units: usize, may_yield: bool) {
        self.item_units = may_yield.then_some(units);
        self.limit.renew_time(units);
        if !may_yield {
            // A cursor may still have to process all that it has read.
            self.limit.allow(self.data_bytes.saturating_mul(ALLOWANCE_PER_DATA_BYTE), 0);
        }
    }

    /// Tells FT.PROFILE what the following work is for.
    #[inline]
    pub(crate) fn enter(&mut self, activity: Activity) {
        if let Some(profile) = &mut self.profile {
            profile.enter(activity);
        }
    }

    pub fn begin_step(&mut self, units: usize) {
        self.pause_at = self.limit.spent().saturating_add(units);
    }

    /// Starts an item that works on `bytes` of the index, or of data that has already been read.
    #[inline]
    pub fn begin_item(&mut self, bytes: usize) {
        self.item_bytes = 0;
        self.limit.release(usize::MAX);
        if let Some(units) = self.item_units {
            let for_data = bytes.saturating_mul(ALLOWANCE_PER_DATA_BYTE);
            self.limit.renew_time(units.saturating_add(for_data).saturating_add(self.units_left()));
        }
    }

    /// Starts an item that works on a row of `bytes`. A pipeline can inflate its rows, so they
    /// count only as far as real data backs them.
    pub fn begin_row(&mut self, bytes: usize) {
        self.begin_item(bytes.min(self.data_bytes));
    }

    /// Notes that the current item reads a key of this size. Reading it again adds nothing.
    #[inline]
    pub fn read_key(&mut self, bytes: usize) {
        if bytes > self.item_bytes {
            self.add_data(bytes - self.item_bytes);
            self.item_bytes = bytes;
        }
    }

    /// Enlarges the budget for data that the work reads for the first time.
    pub fn add_data(&mut self, bytes: usize) {
        self.data_bytes = self.data_bytes.saturating_add(bytes);
        self.limit.allow_for_data(bytes);
    }

    pub fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// Charges work. If that exceeds the limit, the work must stop soon, and its result is void.
    #[inline]
    pub fn spend(&mut self, units: usize) {
        _ = self.limit.spend(units);
    }

    /// Lengthens the step.
    pub fn add(&mut self, units: usize) {
        self.begin_step(self.units_left().saturating_add(units));
    }

    /// Returns what is left of the step.
    #[inline]
    pub fn units_left(&self) -> usize {
        self.pause_at.saturating_sub(self.limit.spent())
    }

    /// Returns true if the work should pause, or has failed. A call that starts with at least one
    /// unit must make progress.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.units_left() == 0 || self.has_failed()
    }

    #[inline]
    pub fn has_failed(&self) -> bool {
        self.limit.check().is_err()
    }

    /// Charges work that is about to be done.
    #[inline]
    pub fn try_spend(&mut self, units: usize) -> Result<(), OverBudget> {
        self.limit.spend(units)
    }

    /// Charges memory that the current item is about to allocate.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.limit.hold(bytes)
    }
}
