//! Repeats an operation that fails transiently, for example during a failover.

use std::time::Duration;

use base::io::clock;

use super::{Progress, Result, ToolError, signals};

const PAUSE: Duration = Duration::from_millis(100);

/// Repeats `operation` until it succeeds or fails fatally, `wait` has passed, or a signal arrives.
pub(crate) fn retry<T>(wait: Duration, mut operation: impl FnMut() -> Result<T>) -> Result<T> {
    retry_uninterrupted(wait, || signals::check().and_then(|()| operation()))
}

/// Like [`retry`], for a step that should be completed even after a signal.
pub(crate) fn retry_uninterrupted<T>(
    wait: Duration,
    mut operation: impl FnMut() -> Result<T>,
) -> Result<T> {
    let started = clock::instant();
    let mut progress = Progress::default();
    loop {
        match operation() {
            Err(ToolError::Transient(reason)) if clock::instant() - started < wait => {
                progress.waiting(&reason);
                clock::sleep(PAUSE);
            }
            ended => return ended,
        }
    }
}
