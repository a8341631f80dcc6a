//! Clocks, retries, and stopping.
//!
//! SIGINT, SIGTERM and SIGHUP make [`sleep`] and [`retry`] return an error. An interrupted scenario
//! therefore unwinds like a failed one, and removes its processes, mounts and cgroups.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// The longest wait for a condition, unless a scenario has a limit of its own.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Installs the signal handlers. A second signal ends the program without cleaning up.
pub fn catch_interrupts() -> Result<()> {
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register_conditional_default(signal, INTERRUPTED.clone())?;
        signal_hook::flag::register(signal, INTERRUPTED.clone())?;
    }
    Ok(())
}

/// Returns an error if the program has been told to end.
pub fn check_interrupt() -> Result<()> {
    ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted by a signal");
    Ok(())
}

/// Returns the time since the first call of this function.
pub fn now() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Prints an event with a timestamp. The history of the clients uses the same clock.
pub fn log_event(event: impl Display) {
    println!("{:10.6} {event}", now().as_secs_f64());
}

/// Sleeps, unless the program is interrupted.
pub fn sleep(duration: Duration) -> Result<()> {
    sleep_unless(&INTERRUPTED, duration);
    check_interrupt()
}

fn sleep_unless(flag: &AtomicBool, duration: Duration) {
    let deadline = now() + duration;
    while !flag.load(Ordering::Relaxed) && now() < deadline {
        thread::sleep(deadline.saturating_sub(now()).min(POLL_INTERVAL));
    }
}

/// Repeats `attempt` until it succeeds. After `timeout`, returns its last error.
pub fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = now() + timeout;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(_) if now() < deadline => sleep(POLL_INTERVAL)?,
            Err(error) => return Err(error.context(format!("gave up after {timeout:?}"))),
        }
    }
}

/// Like [`retry`], with the default timeout.
pub fn eventually<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry(DEFAULT_TIMEOUT, attempt)
}

/// Tells background threads to finish.
#[derive(Default)]
pub struct StopFlag(AtomicBool);

impl StopFlag {
    /// Asks the threads to finish.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns true if the threads should finish.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sleeps, but wakes up early if the flag is set.
    pub fn sleep(&self, duration: Duration) {
        sleep_unless(&self.0, duration);
    }

    /// Runs `work` and then sets the flag. It does so even if `work` panics, since the enclosing
    /// `thread::scope` would otherwise wait for its threads forever.
    pub fn set_after<T>(&self, work: impl FnOnce() -> T) -> T {
        struct SetOnDrop<'a>(&'a StopFlag);

        impl Drop for SetOnDrop<'_> {
            fn drop(&mut self) {
                self.0.set();
            }
        }

        let _guard = SetOnDrop(self);
        work()
    }
}
