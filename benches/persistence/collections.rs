//! Measures BGSAVE of five large collections, one of each type. Each has a client that writes to it
//! without a pause. Hash, set and sorted set are changed at random places. The list and the stream
//! are queues, and a consumer group reads the stream. So the size of the data stays the same.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::resp::{Reply, encode_into};
use crate::common::{Client, Result, SERVER_CORE, Server, Spec};
use crate::measure::{Rows, pauses, percentile, start};
use crate::snapshot::{memory_peak, result_of, save};
use crate::{Options, next};

/// The duration of the phase at rest.
const REST: Duration = Duration::from_secs(2);
/// A client sends the commands of its collection this many times in one pipeline.
const REPEATS: usize = 4;

/// For each collection, the command that adds the element `#`, and the commands of its client. In
/// these, `#` is a random element, and `%` is a random number.
const COLLECTIONS: [(&str, &[&str]); 5] = [
    ("HSET hash field:# value:#", &["HSET hash field:# value:%"]),
    ("SADD set member:#", &["SREM set member:#", "SADD set member:#"]),
    ("ZADD zset # member:#", &["ZADD zset % member:#"]),
    ("RPUSH list element:#", &["RPUSH list element:#", "LPOP list"]),
    (
        "XADD stream * field value:#",
        &[
            "XADD stream MAXLEN ~ $ * field value:#",
            "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >",
        ],
    ),
];

/// `$` in a command stands for the number of elements.
fn encode(out: &mut Vec<u8>, command: &str, numbers: [u64; 3]) {
    let fill = |line: String, (mark, number)| line.replace(mark, &format!("{number}"));
    let line = ['#', '%', '$'].into_iter().zip(numbers).fold(command.to_owned(), fill);
    encode_into(out, &line.split(' ').collect::<Vec<_>>());
}

/// Returns the duration of each pipeline.
fn write(
    mut client: Client,
    commands: &[&str],
    (elements, mut seed): (u64, u64),
    stop: &AtomicBool,
) -> io::Result<Vec<Duration>> {
    let (mut requests, mut durations) = (Vec::new(), Vec::new());
    while !stop.load(Relaxed) {
        requests.clear();
        for _ in 0..REPEATS {
            let numbers = [next(&mut seed) % elements, next(&mut seed) % elements, elements];
            commands.iter().for_each(|command| encode(&mut requests, command, numbers));
        }
        let started = Instant::now();
        client.try_send(&requests)?;
        for _ in 0..REPEATS * commands.len() {
            if let reply @ Reply::Error(_) = client.try_read()? {
                return Err(io::Error::other(reply.to_string()));
            }
        }
        durations.push(started.elapsed());
    }
    Ok(durations)
}

struct Phase {
    seconds: f64,
    writes_per_second: f64,
    /// The durations of all pipelines.
    durations: Vec<Duration>,
    memory_peak: u64,
    /// The most resident memory of the server, without a child process.
    resident_peak: u64,
    longest_pause_ms: f64,
}

/// Writes to all collections while `work` runs.
fn phase(
    server: &Server,
    (elements, seed): (u64, u64),
    work: impl FnOnce() -> Result<()>,
) -> Result<Phase> {
    let clients: Vec<Client> =
        COLLECTIONS.iter().map(|_| server.client()).collect::<Result<_>>()?;
    let stop = &AtomicBool::new(false);
    server.reset_peak_rss()?;
    thread::scope(|scope| {
        let pauses = scope.spawn(|| pauses(SERVER_CORE, stop));
        let memory_peak = scope.spawn(|| memory_peak(stop));
        let spawn = |(client, (_, commands))| {
            scope.spawn(move || write(client, commands, (elements, seed), stop))
        };
        let writers: Vec<_> = clients.into_iter().zip(COLLECTIONS).map(spawn).collect();
        let started = Instant::now();
        let worked = work();
        let seconds = started.elapsed().as_secs_f64();
        stop.store(true, Relaxed);
        worked?;
        let (mut durations, mut writes) = (Vec::new(), 0);
        for (writer, (_, commands)) in writers.into_iter().zip(COLLECTIONS) {
            let own = result_of(writer)?;
            writes += own.len() * REPEATS * commands.len();
            durations.extend(own);
        }
        Ok(Phase {
            seconds,
            writes_per_second: writes as f64 / seconds,
            durations,
            memory_peak: result_of(memory_peak),
            resident_peak: server.peak_rss()?,
            longest_pause_ms: percentile(&mut result_of(pauses), 1.0),
        })
    })
}

pub fn measure(spec: &Spec, dir: &Path, options: &Options) -> Result<Rows> {
    let (server, elements) = (start(spec, dir, &[])?, options.elements);
    let mut client = server.client()?;
    for (add, _) in COLLECTIONS {
        client.load(elements, |element, out| encode(out, add, [element, 0, 0]))?;
    }
    client.query(&["XGROUP", "CREATE", "stream", "group", "0"])?;
    server.settled_memory()?;
    let before = server.rss()?;
    let mut rest = phase(&server, (elements, 1), || {
        thread::sleep(REST);
        Ok(())
    })?;
    let mut saving = phase(&server, (elements, 2), || save(&mut client))?;
    let copies: f64 = client.info("persistence", "rdb_last_cow_size")?.parse()?;
    Ok(vec![
        ("duration", saving.seconds, "s"),
        ("memory before", before as f64 / 1e6, "MB"),
        ("memory growth", saving.memory_peak.saturating_sub(rest.memory_peak) as f64 / 1e6, "MB"),
        (
            "growth without a child process",
            (saving.resident_peak as f64 - rest.resident_peak as f64) / 1e6,
            "MB",
        ),
        ("rdb_last_cow_size", copies / 1e6, "MB"),
        ("writes per second at rest", rest.writes_per_second, ""),
        ("writes per second meanwhile", saving.writes_per_second, ""),
        ("write p99.9 at rest", percentile(&mut rest.durations, 0.999), "ms"),
        ("write p99.9 meanwhile", percentile(&mut saving.durations, 0.999), "ms"),
        ("longest write at rest", percentile(&mut rest.durations, 1.0), "ms"),
        ("longest write meanwhile", percentile(&mut saving.durations, 1.0), "ms"),
        ("longest pause of the core", saving.longest_pause_ms, "ms"),
    ])
}
