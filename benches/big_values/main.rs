//! Compares our release binary with a real redis-server on values of hundreds of megabytes. For
//! each command, prints the peak memory and the slowest PING of another client. Also prints the
//! memory one second after the value was deleted. Run by hand: `cargo bench --bench big_values --
//! --help`. Not part of `cargo test`.

#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use common::resp::Reply;
use common::{Client, Result, Server, Spec};

const USAGE: &str = "\
usage: cargo bench --bench big_values -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --only PART        cases whose name contains PART
  --mb N             megabytes of the value (400)";

const MB: usize = 1 << 20;
/// Time between two probes.
const PROBE_EVERY: Duration = Duration::from_millis(1);

/// The client and the data that the commands of a case use.
struct Setting<'a> {
    client: Client,
    /// Random bytes, which cannot be compressed.
    value: &'a [u8],
    /// One byte, repeated to the length of `value`.
    equal: &'a [u8],
    /// The port of an empty server, the target of MIGRATE.
    target: String,
    /// The reply of DUMP. Empty if the preparation does not run DUMP.
    payload: Vec<u8>,
}

impl Setting<'_> {
    /// Runs a command. Each word is an argument. `V` stands for the random value, `E` for the value
    /// of equal bytes, `P` for the payload and `T` for the port of the target. `M` stands for the
    /// first megabyte of the random value. A command that ends with `M` runs once for each megabyte
    /// of the random value.
    fn run(&mut self, command: &str) -> Result<Vec<u8>> {
        let argument = |word| match word {
            "V" => self.value,
            "E" => self.equal,
            "M" => &self.value[..MB],
            "P" => &self.payload,
            "T" => self.target.as_bytes(),
            word => word.as_bytes(),
        };
        let args: Vec<&[u8]> = command.split(' ').map(argument).collect();
        let times = if command.ends_with(" M") { self.value.len() / MB } else { 1 };
        let mut reply = Vec::new();
        for _ in 0..times {
            if let Reply::Bulk(bytes) = self.client.query(&args)? {
                reply = bytes;
            }
        }
        Ok(reply)
    }
}

/// A name, the commands that prepare the data, and the measured command.
type Case = (&'static str, &'static [&'static str], &'static str);

const CASES: &[Case] = &[
    ("SET", &[], "SET k V"),
    ("SET, overwriting", &["SET k V"], "SET k V"),
    ("GETSET", &["SET k V"], "GETSET k V"),
    ("MSET", &[], "MSET k V l v"),
    ("SET in EXEC", &["MULTI", "SET k V"], "EXEC"),
    ("SETRANGE", &[], "SETRANGE k 0 V"),
    ("APPEND by 1 MB", &[], "APPEND k M"),
    ("APPEND to 1 byte", &["SET k v"], "APPEND k V"),
    ("RPUSH", &[], "RPUSH k V"),
    ("LSET", &["RPUSH k v"], "LSET k 0 V"),
    ("HSET", &[], "HSET k f V"),
    ("SADD", &[], "SADD k V"),
    ("ZADD", &[], "ZADD k 1 V"),
    ("XADD", &[], "XADD k * f V"),
    ("SET in EVAL", &[], "EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 k V"),
    ("GET", &["SET k V"], "GET k"),
    ("GET in EVAL", &["SET k V"], "EVAL return(redis.call('get',KEYS[1])) 1 k"),
    ("GETRANGE", &["SET k V"], "GETRANGE k 1 -1"),
    ("LRANGE", &["RPUSH k V"], "LRANGE k 0 -1"),
    ("LPOP", &["RPUSH k V"], "LPOP k"),
    ("HGET", &["HSET k f V"], "HGET k f"),
    ("SMEMBERS", &["SADD k V"], "SMEMBERS k"),
    ("ZRANGE", &["ZADD k 1 V"], "ZRANGE k 0 -1"),
    ("XRANGE", &["XADD k * f V"], "XRANGE k - +"),
    ("DUMP", &["SET k V"], "DUMP k"),
    ("DUMP, compressible", &["SET k E"], "DUMP k"),
    ("DUMP of a hash", &["HSET k f V"], "DUMP k"),
    ("RESTORE", &["SET k V", "DUMP k", "DEL k"], "RESTORE k 0 P"),
    ("RESTORE of a hash", &["HSET k f V", "DUMP k", "DEL k"], "RESTORE k 0 P"),
    ("MIGRATE", &["SET k V"], "MIGRATE 127.0.0.1 T k 0 60000"),
    ("COPY", &["SET k V"], "COPY k l"),
    ("DEL", &["SET k V"], "DEL k"),
];

/// The memory and time of one case.
struct Cost {
    /// Largest resident memory in bytes, minus the memory of the empty server.
    peak: u64,
    /// Longest time until a PING was answered.
    stall: Duration,
    /// Resident memory one second after the key was deleted, minus the memory of the empty server.
    left: u64,
}

/// Returns the longest time of a PING while `run` runs.
fn probed(server: &Server, run: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let mut probe = server.client()?;
    let ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let longest = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            while !ended.load(Ordering::Relaxed) {
                let asked = Instant::now();
                if probe.query(&["PING"]).is_ok() {
                    longest = longest.max(asked.elapsed());
                }
                thread::sleep(PROBE_EVERY);
            }
            longest
        });
        let ran = run();
        ended.store(true, Ordering::Relaxed);
        let longest = longest.join().map_err(|_| "the probe failed")?;
        ran.map(|()| longest)
    })
}

fn measure(spec: &Spec, (_, prepare, command): &Case, values: [&[u8]; 2]) -> Result<Cost> {
    let (server, target) = (spec.start()?, spec.start()?);
    let (client, target) = (server.client()?, target.port.to_string());
    let [value, equal] = values;
    let mut setting = Setting { client, value, equal, target, payload: Vec::new() };
    let empty = server.rss()?;
    for command in *prepare {
        let reply = setting.run(command)?;
        if command.starts_with("DUMP") {
            setting.payload = reply;
        }
    }
    server.reset_peak_rss()?;
    let stall = probed(&server, || setting.run(command).map(drop))?;
    let peak = server.peak_rss()?.saturating_sub(empty);
    setting.run("FLUSHALL")?;
    thread::sleep(Duration::from_secs(1));
    Ok(Cost { peak, stall, left: server.rss()?.saturating_sub(empty) })
}

/// Returns `bytes` random bytes.
fn random(bytes: usize) -> Vec<u8> {
    let mut state = 1u64;
    let next = || {
        // The generator xorshift64.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    std::iter::repeat_with(next).flatten().take(bytes).collect()
}

fn main() -> Result<()> {
    let ours = env!("CARGO_BIN_EXE_redis-rust");
    let given = common::arguments(ours, &["--only", "--mb"], USAGE)?;
    let (mut only, mut megabytes) = (String::new(), 400);
    for (key, value) in given.own {
        match key.as_str() {
            "--mb" => megabytes = value.parse()?,
            _ => only = value,
        }
    }
    let (value, equal) = (random(megabytes * MB), vec![b'v'; megabytes * MB]);
    println!("values of {megabytes} MB; memory in MB, longest PING in ms");
    println!("{:<20}{:>8}{:>8}{:>8}{:>8}{:>8}", "", "", "peak", "ratio", "PING", "left");
    for case in CASES.iter().filter(|case| case.0.contains(&only)) {
        for spec in &given.specs {
            let cost = measure(spec, case, [&value, &equal])?;
            println!(
                "{:<20}{:>8}{:>8}{:>8.2}{:>8.1}{:>8}",
                case.0,
                spec.name,
                cost.peak >> 20,
                cost.peak as f64 / value.len() as f64,
                cost.stall.as_secs_f64() * 1000.0,
                cost.left >> 20
            );
        }
    }
    Ok(())
}
