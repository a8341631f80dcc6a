//! What a replica costs its primary. Both are the same program, on two processor cores.

use std::time::Instant;

use bench::measure::{Watch, rest};
use bench::{Core, Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use rustix::process::setpriority_process;

use crate::data::{key, text};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "replication",
    about: "Writes with a replica, and a full synchronization under writes.",
    options: &[
        rounds("5"),
        ("requests N", "2000000", "in each run of redis-benchmark"),
        ("mb N", "1000", "keys and values in the synchronization"),
        ("writes N", "20000", "per second during the synchronization"),
    ],
    run,
};

const VALUE_BYTES: usize = 200;
const PIPELINE: u64 = 16;

fn run(options: &Options) -> Result {
    let (table, requests) = (Table::new("writes", options), options.get("requests")?);
    let args = format!("-t set -P {PIPELINE} -r 100000 -d 64");
    for (case, has_replica) in [("no replica", false), ("one replica", true)] {
        let start = |spec: &Spec| {
            let [primary, replica] = start_both(spec)?;
            if has_replica {
                synchronize(&primary, &replica)?;
            }
            primary.benchmark(requests, &args)?;
            Ok([primary, replica])
        };
        table.measure_started(case, start, |_, [primary, _]| {
            Ok(vec![("processor time, µs", primary.benchmark(requests, &args)?.cpu_us)])
        })?;
    }
    let (mb, writes) = (options.get("mb")?, options.get("writes")?);
    Table::new("full synchronization", options).measure("", |spec| full_sync(spec, mb, writes))
}

/// A primary and an empty server that can become its replica.
fn start_both(spec: &Spec) -> Result<[Server; 2]> {
    let spec = spec.with("--repl-diskless-sync-delay 0");
    let replica = spec.on(Core::Client).launch()?;
    // The replica shares its core with the clients, which must see only the primary's delays.
    setpriority_process(Some(replica.child.pid()), 19)?;
    Ok([spec.launch()?, replica])
}

/// Sends REPLICAOF. Waits until the replica reaches the offset that the primary had at the end of
/// the full synchronization.
fn synchronize(primary: &Server, replica: &Server) -> Result {
    let mut replica = replica.client()?;
    replica.query_line(&format!("REPLICAOF 127.0.0.1 {}", primary.port))?;
    while replica.info("replication", "master_link_status")? != "up" {
        rest(50)?;
    }
    let end: u64 = primary.client()?.info("replication", "master_repl_offset")?.parse()?;
    while replica.info("replication", "slave_repl_offset")?.parse::<u64>()? < end {
        rest(50)?;
    }
    Ok(())
}

fn full_sync(spec: &Spec, mb: u64, per_second: u64) -> Result<Rows> {
    let [primary, replica] = start_both(spec)?;
    let keys = mb * 1_000_000 / (key(0).len() + VALUE_BYTES) as u64;
    let set = |number| format!("SET {} {}", key(number % keys), text(number, VALUE_BYTES));
    primary.client()?.load_lines(keys, set)?;
    primary.settled_memory()?;
    let (writers, started) = (&mut [(primary.client()?, 0)], Instant::now());
    let step = |(client, written): &mut (Client, u64)| {
        rest((*written * 1000 / per_second).saturating_sub(started.elapsed().as_millis() as u64))?;
        client.load_lines(PIPELINE, |_| set(fastrand::u64(..)))?;
        *written += PIPELINE;
        Ok(PIPELINE)
    };
    let watch = Watch { ignored: Some(&replica), ..Watch::new(&primary) };
    let resting = watch.phase(writers, step, || rest(5 * mb))?;
    Ok(watch.phase(writers, step, || synchronize(&primary, &replica))?.against(&resting))
}
