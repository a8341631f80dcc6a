//! SIGINT and SIGTERM. The first signal asks the job to stop at its next safe point, and a second
//! one ends the process immediately.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::io::clock;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::{Result, ToolError};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

static INTERRUPTED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Installs the handlers, unless that has already happened.
pub(crate) fn install() -> Result<()> {
    let interrupted = Arc::new(AtomicBool::new(false));
    if INTERRUPTED.set(interrupted.clone()).is_err() {
        return Ok(());
    }

    for signal in [SIGINT, SIGTERM] {
        // Handlers run in this order, so the first signal finds the flag unset.
        flag::register_conditional_shutdown(signal, 1, interrupted.clone())
            .and_then(|_| flag::register(signal, interrupted.clone()))
            .map_err(|error| ToolError::Fatal(format!("Cannot handle signals: {error}")))?;
    }
    Ok(())
}

pub(crate) fn is_interrupted() -> bool {
    INTERRUPTED.get().is_some_and(|flag| flag.load(Ordering::Relaxed))
}

/// Returns a fatal error once a signal has arrived.
pub(crate) fn check() -> Result<()> {
    if is_interrupted() { Err(ToolError::Fatal("Interrupted.".to_owned())) } else { Ok(()) }
}

/// Sleeps for `duration`, or until a signal arrives.
pub(crate) fn sleep(mut duration: Duration) {
    while !duration.is_zero() && !is_interrupted() {
        let step = duration.min(CHECK_INTERVAL);
        clock::sleep(step);
        duration -= step;
    }
}
