//! Access to the system clocks. No other module reads them, so that the simulator can control time.
//!
//! Wall-clock time can jump in either direction, so it is only used for key expiry, for logs, and
//! for timestamps that are visible to clients, files or peers. All timers use the monotonic *timer
//! clock*, [`now_ms`].

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::platform::since_boot_us;
#[cfg(testing)]
use super::simulated;

/// A point in time, as read from both the wall clock and the timer clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Wall-clock time, in microseconds since the Unix epoch.
    pub unix_us: u64,
    timers_ms: u64,
}

impl Now {
    /// Reads both clocks.
    pub fn read() -> Now {
        Now { unix_us: unix_us(), timers_ms: now_ms() }
    }

    /// A point at which both clocks show the same time.
    pub const fn at(unix_us: u64) -> Now {
        Now { unix_us, timers_ms: unix_us / 1000 }
    }

    /// Refreshes the timer clock but keeps the wall-clock time, so that no additional keys expire.
    pub fn with_fresh_timers(self) -> Now {
        Now { timers_ms: now_ms(), ..self }
    }

    /// Milliseconds on the timer clock ([`now_ms`]).
    #[inline]
    pub fn ms(self) -> u64 {
        self.timers_ms
    }

    /// Seconds on the timer clock.
    pub fn seconds(self) -> u64 {
        self.timers_ms / 1000
    }

    /// Milliseconds since the Unix epoch.
    #[inline]
    pub fn unix_ms(self) -> u64 {
        self.unix_us / 1000
    }

    /// Seconds since the Unix epoch.
    pub fn unix_s(self) -> u64 {
        self.unix_us / 1_000_000
    }

    /// Returns the offset between the two clocks. Because they are not read at the same instant,
    /// the offset is rounded; otherwise the reported time of a past event would jitter.
    pub fn skew(self) -> ClockSkew {
        const STEP_MS: i64 = 100;
        let exact_ms = self.unix_ms() as i64 - self.timers_ms as i64;
        ClockSkew((exact_ms + STEP_MS / 2).div_euclid(STEP_MS) * STEP_MS)
    }
}

/// How far the wall clock is ahead of the timer clock, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockSkew(i64);

impl ClockSkew {
    /// Converts a timer-clock timestamp to wall-clock time. 0 means "never" on both clocks.
    pub fn to_unix_ms(self, timer_ms: u64) -> u64 {
        if timer_ms == 0 { 0 } else { timer_ms.saturating_add_signed(self.0) }
    }

    /// The reverse of [`ClockSkew::to_unix_ms`].
    pub fn to_timer_ms(self, unix_ms: u64) -> u64 {
        ClockSkew(-self.0).to_unix_ms(unix_ms)
    }
}

/// Returns the wall clock time, in microseconds since the Unix epoch.
pub fn unix_us() -> u64 {
    #[cfg(testing)]
    if let Some(unix_us) = simulated::unix_us() {
        return unix_us;
    }
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64)
}

/// Returns the wall clock time, in milliseconds since the Unix epoch.
pub fn unix_ms() -> u64 {
    unix_us() / 1000
}

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the time of the monotonic clock, in microseconds since the first call of this function.
pub fn monotonic_us() -> u64 {
    let start = *START;
    (instant() - start).as_micros() as u64
}

/// Returns the CPU time that the process has used, in microseconds.
pub fn cpu_time_us() -> u64 {
    #[cfg(testing)]
    if let Some(ns) = simulated::monotonic_ns() {
        return ns / 1000;
    }
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Returns the CPU time that the calling thread has used, in microseconds. It is never simulated.
#[cfg(testing)]
pub fn thread_cpu_time_us() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Reads the timer clock, in milliseconds. It is monotonic and, as leases require, keeps running
/// while the machine is suspended. It starts at the wall-clock time, so 0 is always in the distant
/// past.
pub fn now_ms() -> u64 {
    static ORIGIN_US: LazyLock<u64> = LazyLock::new(|| unix_us().saturating_sub(since_boot_us()));
    #[cfg(testing)]
    if let Some(ns) = simulated::monotonic_ns() {
        // Deliberately years away from wall-clock time, so that code that confuses the two clocks
        // fails in tests.
        return 1_000_000_000_000 + ns / 1_000_000;
    }
    (*ORIGIN_US + since_boot_us()) / 1000
}

/// Returns the time of the monotonic clock, for deadlines.
pub fn instant() -> Instant {
    #[cfg(testing)]
    if let Some(ns) = simulated::monotonic_ns() {
        return *START + Duration::from_nanos(ns);
    }
    Instant::now()
}

/// A reading of the CPU's time stamp counter (TSC). This is so much cheaper than reading a clock
/// that every command can be timed.
#[derive(Clone, Copy, Debug)]
pub struct CycleClock(u64);

static CYCLES: LazyLock<quanta::Clock> = LazyLock::new(quanta::Clock::new);

impl CycleClock {
    /// Reads the counter.
    #[inline]
    pub fn now() -> Self {
        #[cfg(testing)]
        if let Some(ns) = simulated::monotonic_ns() {
            return CycleClock(ns);
        }
        CycleClock(CYCLES.raw())
    }

    /// Returns the nanoseconds from this point to now.
    #[inline]
    pub fn elapsed_ns(self) -> u64 {
        CycleClock::now().ns_since(self)
    }

    /// Returns the nanoseconds from `earlier` to this point.
    #[inline]
    pub fn ns_since(self, earlier: CycleClock) -> u64 {
        #[cfg(testing)]
        if simulated::is_active() {
            return self.0.saturating_sub(earlier.0);
        }
        CYCLES.delta_as_nanos(earlier.0, self.0)
    }
}

/// Detects that the timer clock has stood still, by comparing it with the other clocks.
///
/// A hypervisor that pauses a virtual machine may stop the timer clock too. Often the TSC runs on,
/// or the wall clock is set when the machine resumes. If neither happens, the pause leaves no
/// trace.
#[derive(Debug, Default)]
pub struct PauseDetector(Option<(Now, CycleClock)>);

impl PauseDetector {
    /// Smaller differences are put down to drift, or to a delay between reading the clocks.
    const TOLERANCE_MS: u64 = 100;

    /// Whether another clock has advanced much further than the timer clock since the last call.
    /// `now` and `cycles` must have been read together.
    #[inline]
    pub fn has_missed_time(&mut self, now: Now, cycles: CycleClock) -> bool {
        let Some((before, cycles_before)) = self.0.replace((now, cycles)) else { return false };
        let wall_ms = now.unix_ms().saturating_sub(before.unix_ms());
        let cycles_ms = cycles.ns_since(cycles_before) / 1_000_000;
        wall_ms.max(cycles_ms) > now.ms().saturating_sub(before.ms()) + Self::TOLERANCE_MS
    }
}

/// Measures commands that run one after another. The end of one command is also the start of the
/// next, so each command needs only one read of the counter.
#[derive(Debug, Default)]
pub struct LapClock(Option<CycleClock>);

impl LapClock {
    /// Starts a command. Returns its start time: the end of the previous command, or the current
    /// time after [`LapClock::pause`].
    #[inline]
    pub fn start(&mut self) -> CycleClock {
        self.0.take().unwrap_or_else(CycleClock::now)
    }

    /// Ends a command at `ended`. The next command starts at the same time.
    #[inline]
    pub fn lap(&mut self, ended: CycleClock) {
        self.0 = Some(ended);
    }

    /// Call this after other work between two commands. Otherwise that work counts as part of the
    /// next command.
    #[inline]
    pub fn pause(&mut self) {
        self.0 = None;
    }
}

/// A start time on the monotonic clock, for measuring durations.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts measuring now.
    pub fn start() -> Self {
        Stopwatch(instant())
    }

    /// Returns the microseconds since the start.
    pub fn elapsed_us(&self) -> u64 {
        self.elapsed_ns() / 1000
    }

    /// Returns the nanoseconds since the start.
    pub fn elapsed_ns(&self) -> u64 {
        (instant() - self.0).as_nanos() as u64
    }
}

/// Blocks the calling thread for this time.
pub fn sleep(duration: Duration) {
    #[cfg(testing)]
    if simulated::is_active() {
        return simulated::sleep(duration);
    }
    std::thread::sleep(duration);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_starts_where_the_previous_step_ended_unless_there_was_a_pause() {
        let mut laps = LapClock::default();
        let ended = CycleClock::now();
        laps.lap(ended);
        assert_eq!(laps.start().ns_since(ended), 0);
        laps.lap(ended);
        laps.pause();
        while ended.elapsed_ns() == 0 {}
        assert!(laps.start().ns_since(ended) > 0);
    }
}
