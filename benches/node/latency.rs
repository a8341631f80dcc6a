//! How long a PING waits while another connection causes much work.

use std::time::UNIX_EPOCH;

use bench::measure::{probed, rest};
use bench::{Options, Result, Subcommand, Table, rounds};
use harness::Client;

use crate::data::key;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "latency",
    about: "Delays of PING while tables grow, huge values are freed and keys expire.",
    options: &[
        rounds("1"),
        ("keys N", "5000000", "of the growing table; other sizes are proportional"),
    ],
    run,
};

/// PINGs continue for this time after the event, because the server may delay work.
const AFTER_EVENT_MS: u64 = 1000;
/// A short pipeline, so that a PING does not wait for queued commands.
const GROW_BATCH: u64 = 16;

/// Gets the value of `--keys`.
type Step = fn(&mut Client, u64) -> Result;

/// A name, the preparation, and the measured event.
const CASES: &[(&str, Step, Step)] = &[
    ("nothing", |_, _| Ok(()), |_, _| rest(2000)),
    ("growing table", |_, _| Ok(()), grow),
    ("UNLINK of one", |it, keys| strings(it, 1, keys * 80), |it, _| unlink(it, 1)),
    (
        "UNLINK of many",
        |it, keys| strings(it, keys.div_ceil(5000), 1 << 20),
        |it, keys| unlink(it, keys.div_ceil(5000)),
    ),
    ("FLUSHALL", |it, keys| fill(it, keys, ""), |it, _| ask(it, "FLUSHALL")),
    ("FLUSHALL ASYNC", |it, keys| fill(it, keys, ""), |it, _| ask(it, "FLUSHALL ASYNC")),
    ("mass expiry", fill_expiring, wait_until_empty),
];

fn run(options: &Options) -> Result {
    let (table, keys) = (Table::new("PING, ms", options), options.get("keys")?);
    for (case, prepare, event) in CASES {
        table.measure(case, |spec| {
            let server = spec.start()?;
            let mut client = server.client()?;
            prepare(&mut client, keys)?;
            let work = || event(&mut client, keys).and_then(|()| rest(AFTER_EVENT_MS));
            let ((), pings) = probed(&server, "PING", work)?;
            let shares = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("longest", 1.0)];
            Ok(shares.map(|(name, share)| (name, pings.ms(share))).into())
        })?;
    }
    Ok(())
}

fn ask(client: &mut Client, line: &str) -> Result {
    Ok(client.query_line(line).map(drop)?)
}

fn grow(client: &mut Client, keys: u64) -> Result {
    for first in (0..keys).step_by(GROW_BATCH as usize) {
        client.load_lines(GROW_BATCH, |i| format!("SET {} value", key(first + i)))?;
    }
    Ok(())
}

fn strings(client: &mut Client, count: u64, bytes: u64) -> Result {
    Ok(client.load_lines(count, |i| format!("SETRANGE {} {} x", key(i), bytes - 1))?)
}

fn unlink(client: &mut Client, count: u64) -> Result {
    ask(client, &format!("UNLINK {}", Vec::from_iter((0..count).map(key)).join(" ")))
}

fn fill(client: &mut Client, keys: u64, expiry: &str) -> Result {
    Ok(client.load_lines(keys / 5, |i| format!("SET {} value{expiry}", key(i)))?)
}

/// Fills a table whose keys all expire at the same moment. Returns shortly before this moment.
fn fill_expiring(client: &mut Client, keys: u64) -> Result {
    let now_ms = || UNIX_EPOCH.elapsed().map(|time| time.as_millis() as u64);
    let at = now_ms()? + 2000 + keys / 500;
    fill(client, keys, &format!(" PXAT {at}"))?;
    rest(at.saturating_sub(now_ms()? + 200))
}

fn wait_until_empty(client: &mut Client, _: u64) -> Result {
    while client.query(&["DBSIZE"])?.int() != 0 {
        rest(50)?;
    }
    Ok(())
}
