//! Waits for a condition.

use std::time::{Duration, Instant};

/// The longest wait for a reply or a condition. Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Repeats `attempt` until it returns a value. Returns `None` after `patience`. The pauses grow
/// with the wait: a short wait ends on time, and a long wait leaves the processor to other tests.
pub fn poll<T>(patience: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let started = Instant::now();
    loop {
        let value = attempt();
        if value.is_some() || started.elapsed() > patience {
            return value;
        }
        let pause = started.elapsed() / 20;
        std::thread::sleep(pause.clamp(Duration::from_micros(200), Duration::from_millis(10)));
    }
}

/// Repeats `attempt` until it returns a value. After `PATIENCE` the test fails with the message
/// `what`.
#[track_caller]
pub fn wait_for<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    let Some(value) = poll(PATIENCE, attempt) else { panic!("waited too long: {what}") };
    value
}

/// Like `wait_for`, until `condition` is true.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}
