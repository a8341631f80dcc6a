//! Measures BGSAVE under load. The same load runs in three phases: at rest, during the snapshot,
//! and beside a plain file.
//!
//! In the third phase, the server does not save. Instead, this program writes the bytes of the
//! snapshot to a file, at the same speed. So this phase shows the delays that writing such a file
//! causes on this machine. For example, the host of a virtual machine may count the work of the
//! disk toward a processor quota. With all cores busy, the virtual machine then exceeds the quota,
//! and the host pauses it. `--break-ms` avoids these pauses. Use it only for delays: a server saves
//! faster during the breaks, which improves the other results.

use std::io::Write;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bench::measure::{Watch, rest};
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use fastrand::Rng;
use harness::Client;
use harness::resp::encode;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::data::{VALUE, key};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "snapshot",
    about: "BGSAVE under load, of many keys and of five large collections.",
    options: &[
        rounds("5"),
        ("keys N", "5000000", "strings"),
        ("members N", "5000000", "of one sorted set among these keys"),
        ("clients N", "4", "clients that send pipelines of 8 SET and 8 GET"),
        ("break-ms N", "0", "these clients take a break of N ms in every 100 ms"),
        ("elements N", "2000000", "of each of the five collections"),
    ],
    run,
};

const PIPELINE: usize = 16;
/// A client sends the commands of its collection this many times in one pipeline.
const REPEATS: usize = 4;

/// For each collection, the command that adds the element `#`, and the commands of its client. In
/// these, `#` is a random element, and `%` is a random number. The number of elements, `$`, stays.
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

fn run(options: &Options) -> Result {
    Table::new("keys", options).measure("", |spec| of_keys(spec, options))?;
    Table::new("collections", options)
        .measure("", |it| of_collections(it, options.get("elements")?))
}

/// Runs BGSAVE to its end.
pub fn save(server: &Server) -> Result {
    let mut client = server.client()?;
    client.query(&["BGSAVE"])?;
    while client.info("persistence", "rdb_bgsave_in_progress")? != "0" {
        rest(20)?;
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

fn of_keys(spec: &Spec, options: &Options) -> Result<Rows> {
    let (server, keys) = (spec.start()?, options.get("keys")?);
    server.client()?.load_lines(keys, |i| format!("SET {} {VALUE}", key(i)))?;
    server
        .client()?
        .load_lines(options.get("members")?, |i| format!("ZADD zset {i} member:{i}"))?;
    server.settled_memory()?;
    // Only the digits of the keys change between two pipelines, so that the clients are faster
    // than the server.
    let name = key(0);
    let requests =
        [encode(&["SET", &name, VALUE]), encode(&["GET", &name])].concat().repeat(PIPELINE / 2);
    let replies = format!("+OK\r\n${}\r\n{VALUE}\r\n", VALUE.len()).repeat(PIPELINE / 2);
    let ends_key = |&at: &usize| requests[..at].ends_with(name.as_bytes());
    let key_ends = Vec::from_iter((0..requests.len()).filter(ends_key));
    let step = |(client, rng, requests): &mut (Client, Rng, Vec<u8>)| {
        for &end in &key_ends {
            let mut key = rng.u64(..keys);
            for digit in requests[..end].iter_mut().rev().take_while(|it| it.is_ascii_digit()) {
                (*digit, key) = (b'0' + (key % 10) as u8, key / 10);
            }
        }
        client.try_send(requests)?;
        client.receive_exactly(replies.as_bytes())?;
        Ok(PIPELINE as u64)
    };
    let loader = |seed| (server.connect(), Rng::with_seed(seed), requests.clone());
    let loaders = &mut Vec::from_iter((0..options.get("clients")?).map(loader));
    let watch = Watch { break_ms: options.get("break-ms")?, ..Watch::new(&server) };
    // The snapshot takes about as long as the rest.
    let resting = watch.phase(loaders, step, || rest(keys / 500))?;
    let saving = watch.phase(loaders, step, || save(&server))?;
    let (file, time) =
        (tempfile::tempfile_in(server.dir())?, Duration::from_secs_f64(saving.seconds));
    let bytes = fs::read(server.dir().join("dump.rdb"))?;
    let plain = watch.phase(loaders, step, || write_evenly(&file, &bytes, time))?;
    let mut rows = saving.against(&resting);
    rows.push(("PING p99.9 beside a plain file, ms", plain.pings.ms(0.999)));
    rows.push(("longest turn beside a plain file, ms", plain.longest_turn_ms));
    Ok(rows)
}

/// Each collection has a client that writes to it without a pause. There is no third phase.
fn of_collections(spec: &Spec, elements: u64) -> Result<Rows> {
    let expand = |command: &str, [element, number]: [u64; 2]| {
        let marks = [('#', element), ('%', number), ('$', elements)];
        marks.iter().fold(command.to_owned(), |line, (mark, n)| line.replace(*mark, &n.to_string()))
    };
    let server = spec.start()?;
    let mut client = server.client()?;
    for (add, _) in COLLECTIONS {
        client.load_lines(elements, |element| expand(add, [element, 0]))?;
    }
    client.query_line("XGROUP CREATE stream group 0")?;
    server.settled_memory()?;
    let step = |(client, rng, commands): &mut (Client, Rng, &[&str])| {
        let numbers = [(); REPEATS].map(|()| [rng.u64(..elements), rng.u64(..elements)]);
        let line = |i: usize| expand(commands[i % commands.len()], numbers[i / commands.len()]);
        let count = (REPEATS * commands.len()) as u64;
        client.load_lines(count, |i| line(i as usize))?;
        Ok(count)
    };
    let writers = &mut COLLECTIONS.map(|(_, lines)| (server.connect(), Rng::with_seed(1), lines));
    let resting = Watch::new(&server).phase(writers, step, || rest(elements / 1000))?;
    let saving = Watch::new(&server).phase(writers, step, || save(&server))?;
    let copies: f64 = client.info("persistence", "rdb_last_cow_size")?.parse()?;
    let mut rows = saving.against(&resting);
    rows.extend([
        ("rdb_last_cow_size, MB", copies / 1e6),
        ("write p99.9 at rest, ms", resting.steps.ms(0.999)),
        ("write p99.9 meanwhile, ms", saving.steps.ms(0.999)),
        ("longest write at rest, ms", resting.steps.ms(1.0)),
        ("longest write meanwhile, ms", saving.steps.ms(1.0)),
    ]);
    Ok(rows)
}
