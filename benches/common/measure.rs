//! Watches a server while some work runs: its delays, its memory, and the pauses of the machine.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Once, mpsc};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{panic, thread};

use crate::{Core, Result, Rows, Server, proc_bytes};

const PROBE_EVERY: Duration = Duration::from_micros(200);
/// Each look for a pause interrupts the server, so more of them would change its delays.
const WATCH_EVERY: Duration = Duration::from_millis(2);
/// A phase continues this long after its work, because the delays of a last sync may come late.
const AFTERMATH_MS: u64 = 100;

/// The durations of requests.
pub struct Delays(Vec<Duration>);

impl Delays {
    /// The percentile `share`, which is between 0 and 1, in milliseconds.
    pub fn ms(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let found = sorted.get((sorted.len() as f64 * share) as usize).or(sorted.last());
        found.map_or(f64::NAN, Duration::as_secs_f64) * 1e3
    }
}

/// The work that only waits.
pub fn rest(time_ms: u64) -> Result {
    thread::sleep(Duration::from_millis(time_ms));
    Ok(())
}

/// Returns the result of `work`, and its seconds.
pub fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let started = Instant::now();
    Ok((work()?, started.elapsed().as_secs_f64()))
}

/// Repeats `step` for each of `actors`, each in a thread, while `work` runs. The work begins when
/// all have made their first step.
pub fn beside<A: Send, T>(
    actors: impl IntoIterator<Item = A>,
    step: impl Fn(&mut A) -> Result + Sync,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (stop, (starting, started)) = (AtomicBool::new(false), mpsc::channel::<()>());
    let act = &|mut actor, starting| -> Result {
        step(&mut actor)?;
        drop(starting);
        while !stop.load(Relaxed) {
            step(&mut actor)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let spawn = |(actor, starting)| scope.spawn(move || act(actor, starting));
        let threads =
            Vec::from_iter(actors.into_iter().zip(std::iter::repeat(starting)).map(spawn));
        // This returns when all senders are dropped.
        let _ = started.recv();
        let result = panic::catch_unwind(panic::AssertUnwindSafe(work));
        stop.store(true, Relaxed);
        threads.into_iter().try_for_each(|it| it.join().map_err(|_| "a thread has panicked")?)?;
        result.map_err(|_| "the work has panicked")?
    })
}

/// Collects durations while `work` runs. The thread has priority over all usual threads, so that
/// the durations include no wait for a processor.
fn sampled<T>(
    core: Core,
    sample: impl FnMut() -> Result<Duration> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Delays)> {
    let mut samples = Vec::new();
    let result = beside(
        [(sample, &mut samples)],
        |(sample, samples)| {
            if samples.is_empty() {
                core.enter()?;
                raise_priority();
            }
            sample().map(|time| samples.push(time))
        },
        work,
    )?;
    Ok((result, Delays(samples)))
}

fn raise_priority() {
    static WARNING: Once = Once::new();
    let priority = libc::sched_param { sched_priority: 1 };
    // SAFETY: the call only reads `priority`.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &priority) } != 0 {
        WARNING.call_once(|| eprintln!("Without real-time priority, delays may be too long."));
    }
}

/// Repeats a command on a new connection while `work` runs.
pub fn probed<T>(
    server: &Server,
    line: &str,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Delays)> {
    Watch::new(server).probed(line, work)
}

/// Returns the memory of the machine's processes in bytes, without this process and `ignored`. If a
/// server shares pages with its child process, each page counts once. The file `smaps_rollup` would
/// be more exact, but reading it delays a process by 50 ms for each gigabyte.
pub fn memory(ignored: Option<&Server>) -> f64 {
    let of = |id: u32| proc_bytes(&format!("{id}/status"), "RssAnon:");
    proc_bytes("meminfo", "AnonPages:")
        - of(std::process::id())
        - ignored.map_or(0.0, |it| of(it.id()))
}

/// Returns the most [`memory`] while `work` runs.
pub fn memory_peak<T>(
    ignored: Option<&Server>,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, f64)> {
    let mut peak = f64::MIN;
    let look = |peak: &mut &mut f64| {
        **peak = peak.max(memory(ignored));
        rest(10)
    };
    Ok((beside([&mut peak], look, work)?, peak))
}

/// How to watch a server under load.
pub struct Watch<'a> {
    pub server: &'a Server,
    /// Another server, whose memory does not count.
    pub ignored: Option<&'a Server>,
    /// All clients take a break of this length in every 100 ms.
    pub break_ms: u64,
}

/// What a [`Watch`] has seen.
pub struct Phase {
    pub seconds: f64,
    pub pings: Delays,
    /// The steps of the load.
    pub steps: Delays,
    pub longest_turn_ms: f64,
    per_second: f64,
    memory_peak: f64,
    resident_peak: f64,
    /// Pauses of the machine, measured as the delays of a priority thread on the server's core.
    pauses: Delays,
}

impl<'a> Watch<'a> {
    /// For a single server, whose clients take no breaks.
    pub fn new(server: &'a Server) -> Self {
        Watch { server, ignored: None, break_ms: 0 }
    }

    fn take_break(&self) -> Result {
        rest(self.break_ms.saturating_sub(UNIX_EPOCH.elapsed()?.as_millis() as u64 % 100))
    }

    fn probed<T>(&self, line: &str, work: impl FnOnce() -> Result<T>) -> Result<(T, Delays)> {
        let mut client = self.server.client()?;
        let probe = || {
            thread::sleep(PROBE_EVERY);
            self.take_break()?;
            let started = Instant::now();
            client.query_line(line)?;
            Ok(started.elapsed())
        };
        sampled(Core::Any, probe, work)
    }

    /// Runs `work` [`beside`] a load. `step` returns the number of requests that it has made.
    pub fn phase<A: Send>(
        &self,
        loaders: &mut [A],
        step: impl Fn(&mut A) -> Result<u64> + Sync,
        work: impl FnOnce() -> Result,
    ) -> Result<Phase> {
        let (mut observer, requests) = (self.server.client()?, AtomicU64::new(0));
        let mut steps = vec![Vec::new(); loaders.len()];
        let load = |(loader, steps): &mut (&mut A, &mut Vec<Duration>)| {
            self.take_break()?;
            let started = Instant::now();
            requests.fetch_add(step(loader)?, Relaxed);
            steps.push(started.elapsed());
            Ok(())
        };
        let pause = || {
            let started = Instant::now();
            thread::sleep(WATCH_EVERY);
            Ok(started.elapsed() - WATCH_EVERY)
        };
        let work = || {
            self.server.take_peak_rss()?;
            observer.query_line("CONFIG RESETSTAT")?;
            requests.store(0, Relaxed);
            let seconds = timed(work)?.1;
            let per_second = requests.load(Relaxed) as f64 / seconds;
            rest(AFTERMATH_MS).map(|()| (seconds, per_second))
        };
        let work = || memory_peak(self.ignored, work);
        let work = || self.probed("PING", work);
        let work = || sampled(Core::Server, pause, work);
        let ((((seconds, per_second), memory_peak), pings), pauses) =
            beside(loaders.iter_mut().zip(&mut steps), load, work)?;
        // Redis 7.0 does not measure its event-loop iterations.
        let turn_us = observer.info("debug", "eventloop_duration_max");
        let longest_turn_ms = turn_us.map_or(Ok(f64::NAN), |us| us.parse())? / 1e3;
        let (steps, resident_peak) = (Delays(steps.concat()), self.server.take_peak_rss()?);
        Ok(Phase {
            seconds,
            pings,
            steps,
            longest_turn_ms,
            per_second,
            memory_peak,
            resident_peak,
            pauses,
        })
    }
}

impl Phase {
    /// Compares this phase with the same load at `rest`.
    pub fn against(&self, rest: &Phase) -> Rows {
        vec![
            ("duration, s", self.seconds),
            ("memory at rest, MB", rest.resident_peak / 1e6),
            ("memory growth, MB", (self.memory_peak - rest.memory_peak) / 1e6),
            ("growth without a child process, MB", (self.resident_peak - rest.resident_peak) / 1e6),
            ("requests per second at rest", rest.per_second),
            ("requests per second meanwhile", self.per_second),
            ("PING p99 at rest, ms", rest.pings.ms(0.99)),
            ("PING p99 meanwhile, ms", self.pings.ms(0.99)),
            ("PING p99.9 at rest, ms", rest.pings.ms(0.999)),
            ("PING p99.9 meanwhile, ms", self.pings.ms(0.999)),
            ("longest PING meanwhile, ms", self.pings.ms(1.0)),
            ("longest turn at rest, ms", rest.longest_turn_ms),
            ("longest turn meanwhile, ms", self.longest_turn_ms),
            ("longest pause of the core, ms", self.pauses.ms(1.0)),
        ]
    }
}
