//! A round of faults. All faults of a round strike one shard, because a write is in danger only if
//! several members of its shard have trouble. A reshard may move slots from or to this shard.

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use nix::sys::signal::Signal;

use crate::cluster::{
    BUS_PORT, Cluster, NODE_TIMEOUT_MS, NODES, PORT, ask, eventually, primary_of,
};
use crate::{Result, report};

const FAULTS_MAX: u64 = 3;
/// The first fault comes within this time, so that it meets a running reshard.
const FIRST_FAULT_MS: u64 = 300;

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.usize(..items.len())]
}

fn sleep_up_to(rng: &mut Rng, time_ms: u64) {
    thread::sleep(Duration::from_millis(rng.u64(..time_ms)));
}

fn all_but(nodes: &[usize]) -> Vec<usize> {
    (0..NODES).filter(|node| !nodes.contains(node)).collect()
}

/// The members of each shard, the primary first.
fn shards() -> Result<Vec<Vec<usize>>> {
    let followed = (0..NODES).map(primary_of).collect::<std::io::Result<Vec<_>>>()?;
    let members = |primary| {
        let replicas = (0..NODES).filter(|&node| followed[node] == Some(primary));
        std::iter::once(primary).chain(replicas).collect()
    };
    Ok((0..NODES).filter(|&node| followed[node].is_none()).map(members).collect())
}

pub fn run_round(cluster: &mut Cluster, rng: &mut Rng) -> Result<()> {
    let mut shards = eventually(shards)?;
    let shard = shards.swap_remove(rng.usize(..shards.len()));
    report(format_args!("a round begins in the shard {shard:?}"));
    if rng.u64(..2) == 0 {
        let other = shards[rng.usize(..shards.len())][0];
        let (from, to) = pick(rng, &[(shard[0], other), (other, shard[0])]);
        report(format_args!("slots move from node {from} to node {to}"));
        cluster.begin_reshard(from, to, 2)?;
    }
    sleep_up_to(rng, FIRST_FAULT_MS);
    for _ in 0..=rng.u64(..FAULTS_MAX) {
        strike(cluster, &shard, rng)?;
        sleep_up_to(rng, NODE_TIMEOUT_MS);
    }
    // Most rounds last long enough for a failover.
    thread::sleep(Duration::from_millis(pick(rng, &[0, 2, 3, 3]) * NODE_TIMEOUT_MS));
    report("all faults end");
    cluster.heal()
}

fn strike(cluster: &mut Cluster, shard: &[usize], rng: &mut Rng) -> Result<()> {
    let member = pick(rng, shard);
    let node = pick(rng, &[shard[0], shard[0], member]);
    match rng.u64(..8) {
        0..3 => {
            let signals = [Signal::SIGKILL, Signal::SIGKILL, Signal::SIGSTOP, Signal::SIGTERM];
            let signal = pick(rng, &signals);
            report(format_args!("node {node} gets {signal}"));
            cluster.signal(node, signal)
        }
        3..5 => {
            let mut side = vec![node, pick(rng, &[node, member])];
            side.dedup();
            report(format_args!("the nodes {side:?} are cut off"));
            cluster.network.cut(&side, &all_but(&side), None)?;
            cluster.network.cut(&all_but(&side), &side, None)
        }
        5..7 => {
            let (one, others) = (&[node][..], &all_but(&[node])[..]);
            let (from, to) = pick(rng, &[(one, others), (others, one)]);
            let port = pick(rng, &[None, Some(PORT), Some(BUS_PORT)]);
            let what = port.map_or("any port".into(), |port| format!("port {port}"));
            report(format_args!("the nodes {from:?} do not reach {what} of {to:?}"));
            cluster.network.cut(from, to, port)
        }
        _ => {
            let replica = shard[shard.len() - 1];
            let reply = ask(replica, "CLUSTER FAILOVER").unwrap_or_else(|error| error.to_string());
            report(format_args!("node {replica} gets CLUSTER FAILOVER: {reply}"));
            Ok(())
        }
    }
}
