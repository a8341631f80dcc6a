//! The results that README.md quotes.

use bench::measure::{beside, memory, memory_peak, timed};
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::resp::encode_into;

use crate::data::{key, noise};
use crate::snapshot::save;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "overview",
    about: "The table of the README.",
    options: &[rounds("3"), ("keys N", "3000000", "keys of 16 bytes with values of 64 bytes")],
    run,
};

fn run(options: &Options) -> Result {
    Table::new("", options).measure("", |spec| measure(spec, options.get("keys")?))
}

/// Encodes a SET whose value compresses about as well as text.
fn set(number: u64, out: &mut Vec<u8>) {
    encode_into(out, &["SET", &key(number), &format!("{:064x}", noise(number))]);
}

fn measure(spec: &Spec, keys: u64) -> Result<Rows> {
    let server = spec.start()?;
    server.settled_memory()?;
    let idle = server.rss();
    server.client()?.load(keys, set)?;
    server.settled_memory()?;
    let per_key = (server.rss() - idle) / keys as f64;
    let growth = growth_during_bgsave(&server, keys)?;
    let load = |test| server.benchmark(keys / 2, &format!("-t {test} -P 16 -d 64 -r {keys}"));
    let (gets, sets) = (load("get")?, load("set")?);
    let dir = server.into_dir();
    let (server, restart_s) = timed(|| spec.launch_in(dir))?;
    assert_eq!(server.client()?.query(&["DBSIZE"])?.int(), keys as i64);
    Ok(vec![
        ("processor time per GET, µs", gets.cpu_us),
        ("processor time per SET, µs", sets.cpu_us),
        ("memory per key, bytes", per_key),
        ("extra memory for BGSAVE under writes, MB", growth / 1e6),
        ("restart with all keys, s", restart_s),
        ("memory of an idle node, MB", idle / 1e6),
    ])
}

/// Returns the peak of the additional memory in bytes, with that of child processes, while a client
/// overwrites keys as fast as it can.
fn growth_during_bgsave(server: &Server, keys: u64) -> Result<f64> {
    const BATCH: u64 = 512;
    let overwrite = |(client, written): &mut (Client, u64)| {
        *written += BATCH;
        // The factor scatters consecutive writes over all keys.
        Ok(client.load(BATCH, |index, out| set((*written + index) * 7919 % keys, out))?)
    };
    let before = memory(None);
    Ok(beside([(server.client()?, 0)], overwrite, || memory_peak(None, || save(server)))?.1
        - before)
}
