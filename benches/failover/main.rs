//! Compares what safe writes and restarts cost in a cluster: our release binary and a real
//! redis-server. The first part restarts all nodes in turn while clients write. The second part
//! counts the writes that a replica must confirm. `redis-tests/programs/failover_time.py` measures
//! the failover after SIGKILL.
//!
//! Run by hand: `cargo bench --bench failover -- --help`. Not part of `cargo test`.

#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
#[path = "../common/measure.rs"]
#[allow(dead_code)] // other benches use the other functions
mod measure;
mod restart;
mod writes;

use common::{Result, Spec};
use measure::{in_turns, print_table};

const USAGE: &str = "\
usage: cargo bench --bench failover -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --rounds N         measurements of each server; the table shows the medians (3)
  --seconds N        seconds of each measurement of writes (5)
  --only PART        parts whose name contains PART: restart, writes
  Only the first server gets min-replicas-to-ack and shutdown-on-sigterm failover. In the part
  writes, the clients of the second server send WAIT 1 0 together with each write.";

const CLUSTER: &str = "--cluster-enabled yes --repl-diskless-sync-delay 0";

/// Puts options before those of the command line, so that the command line wins.
fn with_options(specs: &[Spec; 2], of_both: &str, of_ours: &str) -> [Spec; 2] {
    let mut specs = specs.clone();
    for (spec, own) in specs.iter_mut().zip([of_ours, ""]) {
        let words = [CLUSTER, of_both, own].into_iter().flat_map(str::split_whitespace);
        spec.options.splice(..0, words.map(String::from));
    }
    specs
}

fn main() -> Result<()> {
    let keys = ["--rounds", "--seconds", "--only"];
    let given = common::arguments(env!("CARGO_BIN_EXE_redis-rust"), &keys, USAGE)?;
    let (mut rounds, mut seconds, mut only) = (3, 5, String::new());
    for (key, value) in given.own {
        match key.as_str() {
            "--rounds" => rounds = value.parse()?,
            "--seconds" => seconds = value.parse()?,
            _ => only = value,
        }
    }
    let turns = (&*std::env::temp_dir(), rounds);
    if "restart".contains(&only) {
        for (nodes, acks) in [(9, 1), (6, 0)] {
            let of_ours = format!("--shutdown-on-sigterm failover --min-replicas-to-ack {acks}");
            let specs = with_options(&given.specs, "--appendonly yes", &of_ours);
            let [ours, theirs] = in_turns(&specs, turns, |spec, _| restart::measure(spec, nodes))?;
            print_table(&format!("restart of {nodes} nodes, N = {acks}"), &ours, &theirs);
        }
    }
    if "writes".contains(&only) {
        let specs = with_options(&given.specs, "", "--min-replicas-to-ack 1");
        for replicas in [1, 2] {
            let measure = |spec: &Spec, _: &_| writes::measure(spec, replicas, seconds);
            let [ours, theirs] = in_turns(&specs, turns, measure)?;
            print_table(&format!("confirmed by 1 of {replicas} replicas"), &ours, &theirs);
        }
    }
    Ok(())
}
