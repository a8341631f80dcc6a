//! Mergeable summaries of numbers. To add a single number, merge the summary of just that number.

/// A compensated sum (Neumaier's algorithm). It tracks its rounding error, so the order of the
/// terms hardly affects the result.
#[derive(Clone, Copy, Default)]
pub struct Sum {
    pub count: f64,
    pub rounded: f64,
    pub error: f64,
}

impl Sum {
    pub fn merge(&mut self, other: Sum) {
        let a = self.rounded;
        let b = other.rounded;
        self.count += other.count;
        self.rounded = a + b;
        if self.rounded.is_finite() {
            let (big, small) = if a.abs() >= b.abs() { (a, b) } else { (b, a) };
            self.error += (big - self.rounded) + small + other.error;
        }
    }

    /// Returns NaN if there are no terms.
    pub fn total(self) -> f64 {
        if self.count == 0.0 { f64::NAN } else { self.rounded + self.error }
    }
}

/// The state of the parallel algorithm for the variance by Chan, Golub and LeVeque.
#[derive(Clone, Copy, Default)]
pub struct Variance {
    pub count: f64,
    pub mean: f64,
    /// The sum of the squared distances from the mean.
    pub squares: f64,
}

impl Variance {
    pub fn merge(&mut self, other: Variance) {
        if self.count == 0.0 {
            *self = other;
        } else if other.count > 0.0 {
            let share = other.count / (self.count + other.count);
            let distance = other.mean - self.mean;
            self.squares += other.squares + distance * distance * self.count * share;
            self.mean += distance * share;
            self.count += other.count;
        }
    }

    /// Returns the sample standard deviation, or 0 for fewer than two numbers.
    pub fn deviation(self) -> f64 {
        match self.count {
            ..2.0 => 0.0,
            _ if !self.mean.is_finite() => f64::NAN,
            count => (self.squares / (count - 1.0)).sqrt(),
        }
    }
}
