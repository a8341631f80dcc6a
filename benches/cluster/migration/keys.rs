//! Moves many keys while two clients write: one to the slots that move, and one to slots that stay.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use bench::measure::beside;
use bench::{Result, Rows, Server, proc_bytes};
use harness::Client;
use harness::resp::{Reply, encode_into};

use super::pair::{MOVING, Pair, STAYING, names};

const KEYS: usize = 1_000_000;
const STAYING_KEYS: usize = 10_000;
const VALUE_BYTES: usize = 200;
/// A client sends this many writes at once, waits for their replies, and pauses.
const PIPELINE: usize = 10;
const WRITE_PAUSE: Duration = Duration::from_millis(1);
/// A write that takes longer ends the measurement.
const RETRY_FOR: Duration = Duration::from_secs(120);
const WARM_UP: Duration = Duration::from_millis(300);
const SAMPLE_EVERY: Duration = Duration::from_millis(5);
/// A sample of a child process takes 50 ms for each gigabyte, and would slow the move down.
const SAMPLE_CHILDREN_EVERY: Duration = Duration::from_millis(200);

/// Indexes of `Writer::nodes`.
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Hexadecimal digits that differ for each key and version.
fn value(key: usize, version: u32) -> [u8; VALUE_BYTES] {
    let mut state = (key as u64) << 32 | u64::from(version);
    std::array::from_fn(|_| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        b"0123456789abcdef"[(state >> 60) as usize]
    })
}

/// A cluster client for slots that have the same owner.
struct Writer {
    nodes: [Client; 2],
    owner: usize,
    names: Vec<String>,
    /// The last acknowledged version of each key, or 0 if the key does not exist yet.
    versions: Vec<u32>,
    writes: usize,
    /// The number of error replies of each kind, without MOVED.
    errors: BTreeMap<String, usize>,
    /// How often MOVED has sent the client to the other node.
    redirections: usize,
    longest: Duration,
}

impl Writer {
    /// Stores `keys` keys. One of eleven later writes adds a key.
    fn load(pair: &Pair, slots: Range<u16>, keys: usize) -> Result<Writer> {
        let names: Vec<String> = names("key", slots).take(keys + keys / 10).collect();
        let mut nodes = [pair.source.client()?, pair.target.client()?];
        nodes[SOURCE].load(keys as u64, |key, out| {
            encode_into(out, &[b"SET", names[key as usize].as_bytes(), &value(key as usize, 1)]);
        })?;
        Ok(Writer {
            nodes,
            owner: SOURCE,
            versions: (0..names.len()).map(|key| u32::from(key < keys)).collect(),
            names,
            writes: 0,
            errors: BTreeMap::new(),
            redirections: 0,
            longest: Duration::ZERO,
        })
    }

    fn step(&mut self) -> Result {
        // The factor scatters consecutive writes over all keys.
        let scattered = |write: usize| write * 7919 % self.names.len();
        let mut keys: Vec<_> = (self.writes..self.writes + PIPELINE).map(scattered).collect();
        let started = Instant::now();
        while !keys.is_empty() {
            if started.elapsed() > RETRY_FOR {
                return Err(format!("writes keep failing: {:?}", self.errors).into());
            }
            keys = self.write(&keys)?;
            self.longest = self.longest.max(started.elapsed());
            if keys.is_empty() || self.redirections > 1 || !self.errors.is_empty() {
                thread::sleep(WRITE_PAUSE);
            }
        }
        self.writes += PIPELINE;
        Ok(())
    }

    /// Returns the keys whose write was refused.
    fn write(&mut self, keys: &[usize]) -> io::Result<Vec<usize>> {
        let (asked, mut requests, mut refused) = (self.owner, Vec::new(), Vec::new());
        for &key in keys {
            let value = value(key, self.versions[key] + 1);
            encode_into(&mut requests, &[b"SET", self.names[key].as_bytes(), &value]);
        }
        self.nodes[asked].try_send(&requests)?;
        for &key in keys {
            let Reply::Error(error) = self.nodes[asked].try_read()? else {
                self.versions[key] += 1;
                continue;
            };
            refused.push(key);
            match error.split(' ').next().unwrap_or_default() {
                "MOVED" => self.owner = if asked == SOURCE { TARGET } else { SOURCE },
                kind => *self.errors.entry(kind.into()).or_default() += 1,
            }
        }
        self.redirections += usize::from(self.owner != asked);
        Ok(refused)
    }

    /// Checks that `node` has the last acknowledged value of each key, and no other keys.
    fn check(&mut self, node: usize) -> Result<()> {
        let (client, mut wrong) = (&mut self.nodes[node], Vec::new());
        let keys: Vec<usize> = (0..self.names.len()).collect();
        for keys in keys.chunks(512) {
            let mut requests = Vec::new();
            keys.iter().for_each(|&key| encode_into(&mut requests, &["GET", &self.names[key]]));
            client.try_send(&requests)?;
            for &key in keys {
                let expected = match self.versions[key] {
                    0 => Reply::Null,
                    version => Reply::Bulk(value(key, version).into()),
                };
                if client.try_read()? != expected {
                    wrong.push(&self.names[key]);
                }
            }
        }
        if let Some(first) = wrong.first() {
            return Err(format!("{} keys are lost or stale, such as {first}", wrong.len()).into());
        }
        let expected = self.versions.iter().filter(|&&version| version > 0).count();
        match client.query(&["DBSIZE"])?.int() {
            found if found == expected as i64 => Ok(()),
            found => {
                let name = if node == SOURCE { "source" } else { "target" };
                Err(format!("the {name} has {found} keys instead of {expected}").into())
            }
        }
    }
}

/// Returns the peak growth of a server's memory in bytes. The memory is the resident set, and the
/// pages that child processes do not share with the server.
fn growth<T>(server: &Server, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let (pid, before, mut peak) = (server.id(), server.rss(), 0.0);
    let look = |(peak, of_children, sampled): &mut (&mut f64, f64, Instant)| {
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        if children.is_empty() || sampled.elapsed() >= SAMPLE_CHILDREN_EVERY {
            let private = |child| proc_bytes(&format!("{child}/smaps_rollup"), "Private_");
            *of_children = children.split_whitespace().map(private).sum();
            *sampled = Instant::now();
        }
        **peak = peak.max(server.rss() + *of_children - before);
        thread::sleep(SAMPLE_EVERY);
        Ok(())
    };
    Ok((beside([(&mut peak, 0.0, Instant::now())], look, work)?, peak))
}

pub fn measure(pair: &Pair, percent: usize) -> Result<Rows> {
    let mut moving = Writer::load(pair, MOVING, KEYS * percent / 100)?;
    let mut staying = Writer::load(pair, STAYING, STAYING_KEYS)?;
    pair.source.settled_memory()?;
    let started = Instant::now();
    let work = || {
        thread::sleep(WARM_UP);
        growth(&pair.source, || {
            let time = pair.move_slots()?;
            pair.wait_until_freed().map(|()| time)
        })
    };
    let (time, growth) = beside([&mut moving, &mut staying], |writer| writer.step(), work)?;
    let writes_per_s = (moving.writes + staying.writes) as f64 / started.elapsed().as_secs_f64();
    moving.check(TARGET)?;
    staying.check(SOURCE)?;
    let errors: Vec<_> = moving.errors.iter().chain(&staying.errors).collect();
    if !errors.is_empty() {
        eprintln!("errors: {errors:?}");
    }
    Ok(vec![
        ("until the target serves, s", time.as_secs_f64()),
        ("errors", errors.iter().map(|(_, count)| *count).sum::<usize>() as f64),
        ("redirections", (moving.redirections + staying.redirections) as f64),
        ("longest write to a slot that moves, ms", moving.longest.as_secs_f64() * 1e3),
        ("longest write to a slot that stays, ms", staying.longest.as_secs_f64() * 1e3),
        ("growth of the source's memory, MB", growth / 1e6),
        ("writes per second", writes_per_s),
    ])
}
