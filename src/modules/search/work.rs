//! Bounds long-running work, which pauses when its [`WorkBudget`] is spent and resumes in a later
//! call.

/// The amount of work that the current call may still do. One unit is about 10 ns in an optimized
/// build. We count units because that is cheaper than reading a clock, and because it lets a test
/// interrupt the work at any step.
#[derive(Debug)]
pub struct WorkBudget(usize);

impl WorkBudget {
    pub fn new(units: usize) -> Self {
        WorkBudget(units)
    }

    #[inline]
    pub fn spend(&mut self, units: usize) {
        self.0 = self.0.saturating_sub(units);
    }

    pub fn add(&mut self, units: usize) {
        self.0 = self.0.saturating_add(units);
    }

    /// Returns true if the work should pause. A call that starts with at least one unit must make
    /// progress.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.0 == 0
    }
}
