//! The growth of a server's memory for each item that it holds.

use std::fs;
use std::process::Command;

use bench::measure::{rest, timed};
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::data::{element, key, noise};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "memory",
    about: "Bytes for each key, element, tracked key and connection, and an empty server.",
    options: &[
        rounds("1"),
        ("count N", "1000000", "keys, or elements of one value"),
        ("clients N", "10000", "idle connections"),
    ],
    run,
};

/// A name, and a text for each number.
type Case = (&'static str, fn(u64) -> String);

const ADDED: &[Case] = &[
    ("key with 16 bytes", |i| format!("SET {} {:x<16}", key(i), "")),
    ("key with 64 bytes", |i| format!("SET {} {:x<64}", key(i), "")),
    ("key with 64 bytes and expiry", |i| format!("SET {} {:x<64} EX 100000", key(i), "")),
    ("key with a counter", |i| format!("SET {} {}", key(i), 1_000_000 + i)),
    ("hash of 5", |i| format!("HSET {} f1 12345 f2 abcde f3 12345 f4 abcde f5 12345", key(i))),
    ("hash field", |i| format!("HSET v {} {:x<16}", element(i), "")),
    ("set member", |i| format!("SADD v {}", element(i))),
    ("zset member", |i| format!("ZADD v {} {}", i * 7919 % 1_000_000, element(i))),
    ("list element", |i| format!("RPUSH v {}", element(i))),
    ("stream entry", |i| format!("XADD v * field {}", element(i))),
];

const TRACKED: &[Case] = &[
    ("tracked key:N", key),
    ("tracked user:N:profile", |i| format!("user:{i}:profile")),
    ("tracked cache:HEX", |i| format!("cache:{:040x}", noise(i))),
];

fn run(options: &Options) -> Result {
    let (table, count) = (Table::new("bytes for each", options), options.get("count")?);
    for (case, line) in ADDED {
        table.measure(case, |spec| {
            let server = spec.start()?;
            growth(&server, count, || Ok(server.client()?.load_lines(count, line)?))
        })?;
    }
    for (case, name) in TRACKED {
        table.measure(case, |spec| {
            let server = spec.with("--tracking-table-max-keys 0").start()?;
            let mut client = server.client()?;
            client.load_lines(count, |i| format!("SET {} x", name(i)))?;
            client.query_line("CLIENT TRACKING ON")?;
            growth(&server, count, || Ok(client.load_lines(count, |i| format!("GET {}", name(i)))?))
        })?;
    }
    let (clients, most) = (options.get("clients")?, getrlimit(Resource::RLIMIT_NOFILE)?.1);
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    // The cron checks each connection in 3 s. Allocators keep freed memory for about 10 s.
    for (pings, seconds) in [(0, 3), (1, 3), (1, 23)] {
        table.measure(&format!("client, {seconds} s after {pings} PING"), |spec| {
            let server = spec.with(&format!("--maxclients {}", clients + 100)).start()?;
            growth(&server, clients as u64, || {
                let mut clients = server.clients(clients)?;
                clients.iter_mut().try_for_each(|it| it.load_lines(pings, |_| "PING".into()))?;
                rest(seconds * 1000).map(|()| clients)
            })
        })?;
    }
    Table::new("footprint", options).measure("", footprint)
}

fn growth<T>(server: &Server, count: u64, add: impl FnOnce() -> Result<T>) -> Result<Rows> {
    let (used, resident) = (server.settled_memory()?, server.rss());
    let _kept = add()?;
    Ok(vec![
        ("used_memory", (server.settled_memory()? - used) / count as f64),
        ("resident", (server.rss() - resident) / count as f64),
    ])
}

fn footprint(spec: &Spec) -> Result<Rows> {
    let (server, seconds) = timed(|| spec.launch())?;
    let (program, copy) = (format!("/proc/{}/exe", server.id()), server.dir().join("stripped"));
    Command::new("strip").arg("-o").arg(&copy).arg(program).status()?;
    Ok(vec![
        ("from the start to a reply, ms", seconds * 1e3),
        ("resident memory, MB", server.rss() / 1e6),
        ("stripped program, MB", fs::metadata(copy)?.len() as f64 / 1e6),
    ])
}
