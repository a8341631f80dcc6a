//! Long work stops when its [`Allowance`] is spent, and goes on in a later call.

/// The work that one call may still do. A unit is about 10 ns of an optimized build. Counting is
/// cheaper than reading a clock, and lets a test stop the work at any step.
#[derive(Debug)]
pub struct Allowance(usize);

impl Allowance {
    pub fn new(units: usize) -> Self {
        Allowance(units)
    }

    #[inline]
    pub fn spend(&mut self, units: usize) {
        self.0 = self.0.saturating_sub(units);
    }

    pub fn add(&mut self, units: usize) {
        self.0 = self.0.saturating_add(units);
    }

    /// A call that begins with at least one unit must make progress.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.0 == 0
    }
}
