//! Measures BGSAVE under load. The same load runs in three phases: at rest, during the snapshot,
//! and beside a plain file.
//!
//! In the third phase, the server does not save. Instead, this program writes the bytes of the
//! snapshot to a file, at the same speed. So this phase shows the delays that writing such a file
//! causes on this machine. For example, the host of a virtual machine may count the work of the
//! disk toward a processor quota. With all cores busy, the virtual machine then exceeds the quota,
//! and the host pauses it. `--break-ms` avoids these pauses. Use it only for delays: a server saves
//! faster during the breaks, which improves the other figures.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::common::resp::encode_into;
use crate::common::{Client, Result, SERVER_CORE, Server, Spec};
use crate::measure::{Rows, memory, pauses, percentile, probe, start};
use crate::{Options, VALUE, key_name, next, set};

/// Requests in one pipeline of a loader.
const PIPELINE: usize = 16;
/// The threads of a phase get this much time to start. They run `chrt` and `taskset`, which would
/// delay the first requests.
const PREPARATION: Duration = Duration::from_millis(200);
/// The duration of the phase at rest. The snapshot takes about as long.
const REST: Duration = Duration::from_secs(10);
/// A phase continues this long after its work, because the delays of the last sync may come late.
const AFTERMATH: Duration = Duration::from_millis(100);
/// The pause between two checks of the memory, or of the snapshot's progress.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The time from the start of one break of the clients to the start of the next.
const BREAK_EVERY_US: u128 = 100_000;

/// Tells the clients of a phase when they send requests.
struct Schedule {
    start: Instant,
    break_time: Duration,
    stop: AtomicBool,
    /// The number of requests that the loaders have completed.
    requests: AtomicUsize,
}

impl Schedule {
    fn wait_for_start(&self) {
        thread::sleep(self.start.saturating_duration_since(Instant::now()));
    }

    /// Sleeps before the start, and while the clients take a break (`--break-ms`). Returns false
    /// when the measurement is over.
    fn goes_on(&self) -> bool {
        self.wait_for_start();
        let since_us = self.start.elapsed().as_micros() % BREAK_EVERY_US;
        thread::sleep(self.break_time.saturating_sub(Duration::from_micros(since_us as u64)));
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Sends as many writes as reads. Only the digits of the keys change between two pipelines, so that
/// the loaders are faster than the server.
fn load(mut client: Client, keys: u64, mut seed: u64, schedule: &Schedule) -> io::Result<()> {
    let (name, mut pair) = (key_name(0), Vec::new());
    set(&mut pair, 0);
    encode_into(&mut pair, &["GET", &name]);
    let mut requests = pair.repeat(PIPELINE / 2);
    let replies = format!("+OK\r\n${}\r\n{VALUE}\r\n", VALUE.len()).repeat(PIPELINE / 2);
    let ends_key = |&at: &usize| requests[..at].ends_with(name.as_bytes());
    let key_ends: Vec<usize> = (0..requests.len()).filter(ends_key).collect();
    while schedule.goes_on() {
        for &end in &key_ends {
            let mut key = next(&mut seed) % keys;
            for digit in requests[..end].iter_mut().rev().take_while(|it| it.is_ascii_digit()) {
                (*digit, key) = (b'0' + (key % 10) as u8, key / 10);
            }
        }
        client.try_send(&requests)?;
        client.receive_exactly(replies.as_bytes())?;
        schedule.requests.fetch_add(PIPELINE, Ordering::Relaxed);
    }
    Ok(())
}

/// The figures of a phase under load.
struct Phase {
    duration: Duration,
    per_second: f64,
    memory_peak: u64,
    ping_p99_ms: f64,
    ping_p999_ms: f64,
    longest_ping_ms: f64,
    longest_turn_ms: f64,
    longest_pause_ms: f64,
}

/// Measures under load while `work` runs.
fn phase(server: &Server, options: &Options, work: impl FnOnce() -> Result<()>) -> Result<Phase> {
    let loaders: Vec<Client> =
        (0..options.clients).map(|_| server.client()).collect::<Result<_>>()?;
    let (pinger, mut observer) = (server.client()?, server.client()?);
    let (start, break_time) =
        (Instant::now() + PREPARATION, Duration::from_millis(options.break_ms));
    let schedule = &Schedule { start, break_time, stop: false.into(), requests: 0.into() };
    thread::scope(|scope| {
        let spawn =
            |(client, seed)| scope.spawn(move || load(client, options.keys, seed, schedule));
        let loaders: Vec<_> = loaders.into_iter().zip(1..).map(spawn).collect();
        let pings = scope.spawn(|| probe(pinger, &["PING"], || schedule.goes_on()));
        let pauses = scope.spawn(|| pauses(SERVER_CORE, &schedule.stop));
        let memory_peak = scope.spawn(|| memory_peak(&schedule.stop));
        schedule.wait_for_start();
        let worked = take_longest_turn(&mut observer).and_then(|_| work());
        let duration = start.elapsed();
        let requests = schedule.requests.load(Ordering::Relaxed);
        thread::sleep(AFTERMATH);
        schedule.stop.store(true, Ordering::Relaxed);
        worked?;
        let mut pings = result_of(pings)?;
        loaders.into_iter().try_for_each(result_of)?;
        Ok(Phase {
            duration,
            per_second: requests as f64 / duration.as_secs_f64(),
            memory_peak: result_of(memory_peak),
            ping_p99_ms: percentile(&mut pings, 0.99),
            ping_p999_ms: percentile(&mut pings, 0.999),
            longest_ping_ms: percentile(&mut pings, 1.0),
            longest_turn_ms: take_longest_turn(&mut observer)?,
            longest_pause_ms: percentile(&mut result_of(pauses), 1.0),
        })
    })
}

pub fn result_of<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The most memory that the server has used until `stop` is set, in bytes.
pub fn memory_peak(stop: &AtomicBool) -> u64 {
    let mut peak = memory(&[]);
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(LOOK_EVERY);
        peak = peak.max(memory(&[]));
    }
    peak
}

/// Returns the longest turn of the server's event loop since the last call, in milliseconds. Redis
/// 7.0 does not measure its turns.
fn take_longest_turn(client: &mut Client) -> Result<f64> {
    let us =
        client.info("debug", "eventloop_duration_max").map_or(Ok(f64::NAN), |us| us.parse())?;
    client.query(&["CONFIG", "RESETSTAT"])?;
    Ok(us / 1e3)
}

fn fill(client: &mut Client, options: &Options) -> io::Result<()> {
    client.load(options.keys, |key, out| set(out, key))?;
    client.load(options.members, |member, out| {
        encode_into(out, &["ZADD", "zset", &member.to_string(), &format!("member:{member}")]);
    })
}

pub fn save(client: &mut Client) -> Result<()> {
    client.query(&["BGSAVE"])?;
    while client.info("persistence", "rdb_bgsave_in_progress")? != "0" {
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Writes `bytes` to the disk, evenly over `duration`. Like our server, uses few large steps and
/// syncs only at the end.
fn write_evenly(mut file: &fs::File, bytes: &[u8], duration: Duration) -> Result<()> {
    const STEP_BYTES: usize = 2 << 20;
    const WRITE_BYTES: usize = 64 << 10;
    let (started, steps) = (Instant::now(), bytes.len().div_ceil(STEP_BYTES) as u32);
    for (bytes, step) in bytes.chunks(STEP_BYTES).zip(1..) {
        bytes.chunks(WRITE_BYTES).try_for_each(|piece| file.write_all(piece))?;
        // DONTNEED starts the writeback of dirty pages. It also drops clean pages from the cache.
        posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        thread::sleep((duration * step / steps).saturating_sub(started.elapsed()));
    }
    Ok(file.sync_all()?)
}

/// Measures the three phases with a new server.
pub fn measure(spec: &Spec, dir: &Path, options: &Options) -> Result<Rows> {
    let server = start(spec, dir, &[])?;
    let mut client = server.client()?;
    fill(&mut client, options)?;
    server.settled_memory()?;
    let before = server.rss()?;
    let rest = phase(&server, options, || {
        thread::sleep(REST);
        Ok(())
    })?;
    let saving = phase(&server, options, || save(&mut client))?;
    let (file, bytes) = (tempfile::tempfile_in(dir)?, fs::read(dir.join("dump.rdb"))?);
    let plain = phase(&server, options, || write_evenly(&file, &bytes, saving.duration))?;
    Ok(vec![
        ("duration", saving.duration.as_secs_f64(), "s"),
        ("memory before", before as f64 / 1e6, "MB"),
        ("memory growth", saving.memory_peak.saturating_sub(rest.memory_peak) as f64 / 1e6, "MB"),
        ("requests per second at rest", rest.per_second, ""),
        ("requests per second meanwhile", saving.per_second, ""),
        ("meanwhile / at rest", saving.per_second / rest.per_second, ""),
        ("PING p99 at rest", rest.ping_p99_ms, "ms"),
        ("PING p99 meanwhile", saving.ping_p99_ms, "ms"),
        ("PING p99.9 at rest", rest.ping_p999_ms, "ms"),
        ("PING p99.9 meanwhile", saving.ping_p999_ms, "ms"),
        ("PING p99.9 beside a plain file", plain.ping_p999_ms, "ms"),
        ("PING p99.9 meanwhile / at rest", saving.ping_p999_ms / rest.ping_p999_ms, ""),
        ("PING p99.9 meanwhile / plain file", saving.ping_p999_ms / plain.ping_p999_ms, ""),
        ("longest PING meanwhile", saving.longest_ping_ms, "ms"),
        ("longest turn at rest", rest.longest_turn_ms, "ms"),
        ("longest turn meanwhile", saving.longest_turn_ms, "ms"),
        ("longest turn beside a plain file", plain.longest_turn_ms, "ms"),
        ("longest pause of the core", saving.longest_pause_ms, "ms"),
    ])
}
