//! Loads a cluster through a real client library, and checks every value. Writers increment the
//! version in the value of each key. Readers check that a key exists, and that its version is at
//! least the last acknowledged one. A missing or old value always counts as an error.
//! redis-tests/suite/cluster_load.tcl starts this program. To start it by hand: `cargo run
//! -p redis-rs-clients --bin cluster_load -- --help`.
//!
//! The program prints `ready` when all keys are written. It answers each line `count` on standard
//! input with `count N`, the number of operations so far. `stop`, or the end of the input, ends the
//! load. Then the program reads every key once more, and prints the result in one line.

use std::io::{self, BufRead, Write};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Cmd, FromRedisValue, RedisResult};

const USAGE: &str = "usage: cluster_load --ports PORT[,PORT ...] [options]";

/// The client library follows redirects and reconnects by itself. Commands for which it still
/// reports errors are retried for this time. After that they count as errors.
const RETRY_FOR: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits of the library's delay before a retry.
const RETRY_WAIT_MS: (u64, u64) = (10, 500);
/// A pass over all keys ends after this many failures.
const SWEEP_ERRORS_MAX: u64 = 5;
/// The number of errors that are printed in full. All errors are counted.
const ERRORS_SHOWN_MAX: u64 = 20;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

struct Options {
    nodes: Vec<String>,
    keys: u64,
    /// The number of hash tags that the keys share, and so the greatest number of slots. 0: no
    /// tags.
    tags: u64,
    writers: u64,
    readers: u64,
    value_bytes: usize,
    pause: Duration,
}

impl Options {
    /// Returns `None` if help was requested.
    fn from_arguments() -> Result<Option<Options>> {
        let mut known = getopts::Options::new();
        known.optopt("", "ports", "nodes to begin with, on 127.0.0.1", "PORTS");
        known.optopt("", "keys", "number of keys (200000)", "N");
        known.optopt("", "tags", "hash tags that the keys share; 0 for none (0)", "N");
        known.optopt("", "writers", "threads that write (2)", "N");
        known.optopt("", "readers", "threads that read (2)", "N");
        known.optopt("", "value-bytes", "length of a value, at least (32)", "N");
        known.optopt("", "pause-us", "microseconds between two commands of a thread (0)", "N");
        known.optflag("h", "help", "print this");
        let given = known.parse(std::env::args().skip(1))?;
        if given.opt_present("help") {
            println!("{}", known.usage(USAGE));
            return Ok(None);
        }
        let ports = given.opt_str("ports").ok_or(USAGE)?;
        Ok(Some(Options {
            nodes: ports.split(',').map(|port| format!("redis://127.0.0.1:{port}")).collect(),
            keys: given.opt_get_default("keys", 200_000)?,
            tags: given.opt_get_default("tags", 0)?,
            writers: given.opt_get_default("writers", 2)?.max(1),
            readers: given.opt_get_default("readers", 2)?,
            value_bytes: given.opt_get_default("value-bytes", 32)?,
            pause: Duration::from_micros(given.opt_get_default("pause-us", 0)?),
        }))
    }

    fn key(&self, index: u64) -> String {
        match self.tags {
            0 => format!("key:{index}"),
            tags => format!("{{tag:{}}}:{index}", index % tags),
        }
    }

    /// The value of a key: the version, the key, and padding.
    fn value(&self, index: u64, version: u64) -> String {
        format!("{:.<width$}", format!("{version}:{index}:"), width = self.value_bytes)
    }
}

/// Returns the version in a value, or `None` if the value does not belong to this key.
fn version_in(value: &str, index: u64) -> Option<u64> {
    let mut parts = value.split(':');
    let version = parts.next()?.parse().ok()?;
    (parts.next()?.parse() == Ok(index)).then_some(version)
}

/// The versions of one key. `acknowledged` is never greater than `attempted`. Only the writer that
/// owns the key changes them.
#[derive(Default)]
struct Versions {
    attempted: AtomicU64,
    acknowledged: AtomicU64,
}

#[derive(Default)]
struct Counts {
    writes: AtomicU64,
    reads: AtomicU64,
    /// Errors that the client library reported. Each command was retried.
    client_errors: AtomicU64,
    /// Commands that failed after all retries.
    errors: AtomicU64,
    lost: AtomicU64,
    stale: AtomicU64,
    /// Values that no writer has written to the key.
    foreign: AtomicU64,
    slowest_us: AtomicU64,
}

impl Counts {
    fn operations(&self) -> u64 {
        self.writes.load(Ordering::Relaxed) + self.reads.load(Ordering::Relaxed)
    }

    fn is_clean(&self) -> bool {
        let bad = [&self.errors, &self.lost, &self.stale, &self.foreign];
        bad.iter().all(|count| count.load(Ordering::Relaxed) == 0)
    }
}

/// The state that all threads share.
struct Load {
    options: Options,
    client: ClusterClient,
    keys: Vec<Versions>,
    counts: Counts,
    stop: AtomicBool,
    errors_shown: Mutex<u64>,
}

impl Load {
    fn new(options: Options) -> Result<Load> {
        let client = ClusterClient::builder(options.nodes.clone())
            .connection_timeout(CONNECT_TIMEOUT)
            .response_timeout(RESPONSE_TIMEOUT)
            .min_retry_wait(RETRY_WAIT_MS.0)
            .max_retry_wait(RETRY_WAIT_MS.1)
            .build()?;
        let keys = (0..options.keys).map(|_| Versions::default()).collect();
        Ok(Load {
            options,
            client,
            keys,
            counts: Counts::default(),
            stop: AtomicBool::new(false),
            errors_shown: Mutex::new(0),
        })
    }

    /// Adds 1 to `count`. Prints the error, unless many errors were printed before.
    fn count_error(&self, count: &AtomicU64, what: std::fmt::Arguments<'_>) {
        count.fetch_add(1, Ordering::Relaxed);
        let Ok(mut shown) = self.errors_shown.lock() else { return };
        if *shown < ERRORS_SHOWN_MAX {
            eprintln!("{what}");
            *shown += 1;
        }
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Runs a command, and retries it while the client library reports errors.
    fn ask<T: FromRedisValue>(&self, client: &mut Connection, command: &Cmd) -> RedisResult<T> {
        let started = Instant::now();
        loop {
            let reply = client.query(&self.client, command);
            let took = started.elapsed();
            self.counts.slowest_us.fetch_max(took.as_micros() as u64, Ordering::Relaxed);
            match reply {
                Err(error) if took < RETRY_FOR => {
                    self.count_error(
                        &self.counts.client_errors,
                        format_args!("the client reports: {error}"),
                    );
                    client.0 = None;
                    thread::sleep(RETRY_PAUSE);
                }
                reply => return reply,
            }
        }
    }

    fn write(&self, client: &mut Connection, index: u64) {
        let versions = &self.keys[index as usize];
        let version = versions.attempted.load(Ordering::Relaxed) + 1;
        versions.attempted.store(version, Ordering::Release);
        let key = self.options.key(index);
        let mut command = redis::cmd("SET");
        command.arg(&key).arg(self.options.value(index, version));
        match self.ask::<()>(client, &command) {
            Ok(()) => versions.acknowledged.store(version, Ordering::Release),
            Err(error) => {
                self.count_error(&self.counts.errors, format_args!("SET {key}: {error}"));
            }
        }
        self.counts.writes.fetch_add(1, Ordering::Relaxed);
    }

    fn read(&self, client: &mut Connection, index: u64) {
        let versions = &self.keys[index as usize];
        let least = versions.acknowledged.load(Ordering::Acquire);
        let key = self.options.key(index);
        let mut command = redis::cmd("GET");
        command.arg(&key);
        let value: RedisResult<Option<String>> = self.ask(client, &command);
        self.counts.reads.fetch_add(1, Ordering::Relaxed);
        let most = versions.attempted.load(Ordering::Acquire);
        let counts = &self.counts;
        match value {
            Err(error) => self.count_error(&counts.errors, format_args!("GET {key}: {error}")),
            Ok(None) if least == 0 => {}
            Ok(None) => self.count_error(&counts.lost, format_args!("{key} is lost")),
            Ok(Some(value)) => match version_in(&value, index) {
                Some(found) if found < least => self.count_error(
                    &counts.stale,
                    format_args!("{key} has version {found}, but {least} was acknowledged"),
                ),
                Some(found) if found <= most => {}
                _ => self.count_error(&counts.foreign, format_args!("{key} has the value {value}")),
            },
        }
    }

    /// Runs `step` once for each key that the thread owns. Ends early after too many errors.
    fn sweep(&self, thread: u64, threads: u64, step: fn(&Load, &mut Connection, u64)) {
        let mut client = Connection(None);
        for index in (thread..self.options.keys).step_by(threads as usize) {
            step(self, &mut client, index);
            if self.counts.errors.load(Ordering::Relaxed) > SWEEP_ERRORS_MAX {
                break;
            }
        }
    }

    fn sweep_all(&self, threads: u64, step: fn(&Load, &mut Connection, u64)) {
        thread::scope(|scope| {
            for thread in 0..threads {
                scope.spawn(move || self.sweep(thread, threads, step));
            }
        });
    }

    /// Writes the thread's own keys in pseudorandom order until the load stops.
    fn write_on(&self, thread: u64) {
        let mut client = Connection(None);
        let own = self.options.keys.saturating_sub(thread).div_ceil(self.options.writers);
        let mut numbers = Numbers(thread + 1);
        while !self.stopped() && own > 0 {
            self.write(&mut client, thread + numbers.below(own) * self.options.writers);
            thread::sleep(self.options.pause);
        }
    }

    fn read_on(&self, thread: u64) {
        let mut client = Connection(None);
        let mut numbers = Numbers(thread + 1_000_001);
        while !self.stopped() && self.options.keys > 0 {
            self.read(&mut client, numbers.below(self.options.keys));
            thread::sleep(self.options.pause);
        }
    }

    /// Reads commands from standard input until `stop` or its end.
    fn serve_input(&self) -> io::Result<()> {
        for line in io::stdin().lock().lines() {
            match line?.trim() {
                "stop" => break,
                "count" => print_line(&format!("count {}", self.counts.operations()))?,
                _ => {}
            }
        }
        Ok(())
    }

    fn result(&self) -> String {
        let counts = &self.counts;
        let fields = [
            ("writes", &counts.writes),
            ("reads", &counts.reads),
            ("client_errors", &counts.client_errors),
            ("errors", &counts.errors),
            ("lost", &counts.lost),
            ("stale", &counts.stale),
            ("foreign", &counts.foreign),
            ("slowest_us", &counts.slowest_us),
        ];
        let fields =
            fields.map(|(name, count)| format!("{name} {}", count.load(Ordering::Relaxed)));
        format!("result {}", fields.join(" "))
    }
}

/// A thread's connection to the cluster. It is opened for the first command, and again after an
/// error.
struct Connection(Option<ClusterConnection>);

impl Connection {
    fn query<T: FromRedisValue>(
        &mut self,
        client: &ClusterClient,
        command: &Cmd,
    ) -> RedisResult<T> {
        let connection = match &mut self.0 {
            Some(connection) => connection,
            none => none.insert(client.get_connection()?),
        };
        command.query(connection)
    }
}

/// Pseudorandom numbers, the same in every run (xorshift64*).
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 16) % bound
    }
}

fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}

fn run(options: Options) -> Result<bool> {
    let load = Load::new(options)?;
    let threads = load.options.writers;
    load.sweep_all(threads, Load::write);
    print_line("ready")?;
    let input = thread::scope(|scope| {
        let load = &load;
        for thread in 0..load.options.writers {
            scope.spawn(move || load.write_on(thread));
        }
        for thread in 0..load.options.readers {
            scope.spawn(move || load.read_on(thread));
        }
        let input = load.serve_input();
        load.stop.store(true, Ordering::Relaxed);
        input
    });
    load.sweep_all(threads, Load::read);
    input?;
    print_line(&load.result())?;
    Ok(load.counts.is_clean())
}

fn main() -> ExitCode {
    let clean = Options::from_arguments().and_then(|options| options.map_or(Ok(true), run));
    match clean {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cluster_load: {error}");
            ExitCode::from(2)
        }
    }
}
