//! The budget of time and memory for one request, or for indexing one document.
//!
//! Paths, patterns and queries let a few bytes ask for any amount of work. Code that evaluates them
//! charges a [`Budget`] as it goes, and gives up when that is exceeded. A budget has a fixed part,
//! and a part that grows with the data that the work covers. Large requests on large data therefore
//! succeed, whereas a request that multiplies the work on small data fails early.
//!
//! Time is counted in *units* of about 10 ns of an optimized build, so a verdict does not depend on
//! the machine or its load. Memory is counted before it is allocated ([`Budget::hold`]). That
//! misses what libraries allocate, so a budget can also *measure* at the allocator. Measurements
//! are not reproducible, and must not be used where the verdict affects data.
//!
//! Work that is linear in the size of the request, or in the size of data that is visited once,
//! need not be charged. `io/budget.rs` has the time slices of background work, which never fails.

use std::fmt;

use crate::alloc;
use crate::resp::Error;

/// The units in one millisecond.
pub const UNITS_PER_MS: usize = 100_000;
/// The units and the bytes of memory that each byte of data adds to a budget. Every value of a
/// document may take only one byte, and a path may visit it several times.
pub const ALLOWANCE_PER_DATA_BYTE: usize = 64;
/// Allocating and filling this many bytes costs one unit.
const BYTES_PER_UNIT: usize = 8;
/// The work between two measurements.
const MEASURE_INTERVAL_UNITS: usize = 8192;
/// Work that has allocated less than this is not blamed if the node is short of memory.
const EXEMPT_BYTES: usize = 1 << 20;

/// The part of a budget that was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverBudget {
    Time,
    Memory,
}

impl fmt::Display for OverBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OverBudget::Time => "The request exceeds its time budget (request-budget-ms)",
            OverBudget::Memory => "The request exceeds its memory budget (request-budget-memory)",
        })
    }
}

impl From<OverBudget> for Error {
    #[cold]
    fn from(over: OverBudget) -> Self {
        Error::err(over)
    }
}

#[derive(Clone, Copy, Debug)]
enum Meter {
    Off,
    /// The work has allocated what the thread's balance has gained since `origin`.
    Running {
        origin: i64,
    },
    /// The thread is doing other work, and this work has allocated `bytes` so far.
    Suspended {
        bytes: i64,
    },
}

/// The time and memory that a piece of work may use. Once it is exceeded, every later charge fails
/// too, so code that cannot return an error may stop early and leave [`Budget::check`] to its
/// caller.
#[derive(Clone, Debug)]
pub struct Budget {
    spent: usize,
    units_max: usize,
    /// The value of `spent` at which the limits are checked next. It is at most `units_max`.
    next_check: usize,
    /// How many more units the work could have cost. See [`Budget::spend_up_to`].
    spared: usize,
    held: usize,
    /// The greatest value that `held` had before a release.
    held_peak: usize,
    bytes_max: usize,
    meter: Meter,
    /// The `used_memory` at which a measured budget ends, whatever is left of it. 0 means no limit.
    used_memory_max: usize,
    verdict: Option<OverBudget>,
}

impl Budget {
    /// Creates a budget whose verdict depends only on what is charged to it.
    #[inline]
    pub fn new(units: usize, bytes: usize) -> Budget {
        Budget {
            spent: 0,
            units_max: units,
            next_check: units.min(MEASURE_INTERVAL_UNITS),
            spared: 0,
            held: 0,
            held_peak: 0,
            bytes_max: bytes,
            meter: Meter::Off,
            used_memory_max: 0,
            verdict: None,
        }
    }

    /// Creates a budget for work that must not fail, because it has already succeeded elsewhere.
    #[inline]
    pub fn unlimited() -> Budget {
        Budget::new(usize::MAX, usize::MAX)
    }

    /// Also counts all that this thread allocates from now on, and stops before `used_memory`
    /// passes `used_memory_max`, unless that is 0.
    pub fn measured(self, used_memory_max: usize) -> Budget {
        Budget { meter: Meter::Running { origin: balance() }, used_memory_max, ..self }
    }

    /// Enlarges the budget.
    #[inline]
    pub fn allow(&mut self, units: usize, bytes: usize) {
        self.units_max = self.units_max.saturating_add(units);
        self.bytes_max = self.bytes_max.saturating_add(bytes);
    }

    /// Enlarges the budget for work on this much data. The same data must count only once, however
    /// often a request names it.
    #[inline]
    pub fn allow_for_data(&mut self, bytes: usize) {
        let allowance = bytes.saturating_mul(ALLOWANCE_PER_DATA_BYTE);
        self.allow(allowance, allowance);
    }

    /// Charges time.
    #[inline]
    pub fn spend(&mut self, units: usize) -> Result<(), OverBudget> {
        self.spent = self.spent.saturating_add(units);
        if self.spent < self.next_check { Ok(()) } else { self.check_limits(0) }
    }

    /// Charges time that depends on data which the work only passes over, and which could raise the
    /// charge to `units_max`.
    #[inline]
    pub fn spend_up_to(&mut self, units: usize, units_max: usize) -> Result<(), OverBudget> {
        self.spared = self.spared.saturating_add(units_max - units);
        self.spend(units)
    }

    /// Returns the most units and bytes that the work so far could have needed, whatever the data
    /// that it has passed over.
    pub fn worst_case(&self) -> (usize, usize) {
        (self.spent.saturating_add(self.spared), self.held.max(self.held_peak))
    }

    /// Charges memory that is about to be allocated, and the time to fill it.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.held = self.held.saturating_add(bytes);
        self.spent = self.spent.saturating_add(bytes / BYTES_PER_UNIT);
        if self.spent < self.next_check && self.held <= self.bytes_max {
            return Ok(());
        }
        self.check_limits(bytes)
    }

    /// Takes back memory that was charged by [`Budget::hold`] and has been freed.
    #[inline]
    pub fn release(&mut self, bytes: usize) {
        self.held_peak = self.held_peak.max(self.held);
        self.held = self.held.saturating_sub(bytes);
    }

    /// Fails if an earlier charge has failed.
    #[inline]
    pub fn check(&self) -> Result<(), OverBudget> {
        self.verdict.map_or(Ok(()), Err)
    }

    /// `wanted` is memory that has been charged, but that the allocator has not seen yet.
    #[cold]
    fn check_limits(&mut self, wanted: usize) -> Result<(), OverBudget> {
        if self.verdict.is_none() {
            if self.held > self.bytes_max || self.lacks_measured_memory(wanted) {
                self.verdict = Some(OverBudget::Memory);
            } else if self.spent > self.units_max {
                self.verdict = Some(OverBudget::Time);
            }
        }

        self.next_check = match self.verdict {
            Some(_) => 0,
            None => self.units_max.min(self.spent.saturating_add(MEASURE_INTERVAL_UNITS)),
        };
        self.check()
    }

    fn lacks_measured_memory(&self, wanted: usize) -> bool {
        let Meter::Running { .. } = self.meter else { return false };
        let bytes = self.measured_bytes().saturating_add(wanted);
        let is_node_full = || {
            self.used_memory_max != 0
                && alloc::used_memory().saturating_add(wanted) > self.used_memory_max
        };
        bytes > self.bytes_max || (bytes > EXEMPT_BYTES && is_node_full())
    }

    /// Returns the units that have been charged so far.
    #[inline]
    pub fn spent(&self) -> usize {
        self.spent
    }

    pub fn units_left(&self) -> usize {
        self.units_max.saturating_sub(self.spent)
    }

    /// Returns the memory that has been charged and not released, in bytes.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    // ---- work that yields to the event loop

    /// Replaces the time that is left by `units`. The budget limits how long other clients wait, so
    /// work gets new time whenever it could have yielded to them.
    #[inline]
    pub fn renew_time(&mut self, units: usize) {
        self.units_max = self.spent.saturating_add(units);
        self.next_check = self.next_check.min(self.units_max);
    }

    /// Returns what the work has allocated and not freed, in bytes, or 0 if that is not measured.
    pub fn measured_bytes(&self) -> usize {
        let bytes = match self.meter {
            Meter::Off => 0,
            Meter::Running { origin } => balance() - origin,
            Meter::Suspended { bytes } => bytes,
        };
        usize::try_from(bytes).unwrap_or(0)
    }

    /// Stops measuring, because the thread turns to other work.
    pub fn suspend(&mut self) {
        if let Meter::Running { origin } = self.meter {
            self.meter = Meter::Suspended { bytes: balance() - origin };
        }
    }

    /// Undoes [`Budget::suspend`].
    pub fn resume(&mut self) {
        if let Meter::Suspended { bytes } = self.meter {
            self.meter = Meter::Running { origin: balance() - bytes };
        }
    }

    /// Corrects the measurement of a suspended budget, after memory has passed to another owner.
    pub fn set_measured_bytes(&mut self, bytes: usize) {
        if let Meter::Suspended { .. } = self.meter {
            self.meter = Meter::Suspended { bytes: bytes as i64 };
        }
    }
}

/// Other allocators have no counters for each thread, so only charged memory counts with them.
fn balance() -> i64 {
    if cfg!(any(feature = "jemalloc", fuzzing)) { alloc::thread_balance() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_exact_and_final() {
        let mut budget = Budget::new(20_000, 0);
        assert_eq!((0..).take_while(|_| budget.spend(1).is_ok()).count(), 20_000);
        budget.allow_for_data(1000);
        assert_eq!([budget.spend(0), budget.hold(0), budget.check()], [Err(OverBudget::Time); 3]);

        let mut budget = Budget::new(1000, 100);
        assert_eq!(budget.hold(100), Ok(()));
        budget.release(10);
        assert_eq!([budget.hold(10), budget.hold(1)], [Ok(()), Err(OverBudget::Memory)]);
    }

    #[test]
    #[cfg(feature = "jemalloc")]
    fn a_measured_budget_sees_only_the_allocations_of_its_work() {
        let _counted = alloc::Account::open().register_thread();
        let mut budget = Budget::new(usize::MAX, 1 << 20).measured(0);

        budget.suspend();
        let _other_work = std::hint::black_box(vec![1u8; 2 << 20]);
        budget.resume();
        assert_eq!(budget.spend(MEASURE_INTERVAL_UNITS), Ok(()));

        let _not_charged = std::hint::black_box(vec![1u8; 2 << 20]);
        assert_eq!(budget.spend(MEASURE_INTERVAL_UNITS), Err(OverBudget::Memory));
    }
}
