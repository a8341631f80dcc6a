//! One round of faults. All of them hit the same shard, because a write is at risk only if several
//! members of its shard fail. A reshard may move slots from or to that shard at the same time.

use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;

use super::{FaultyCluster, HEAL_TIMEOUT, NODE_TIMEOUT_MS, NODES};
use crate::support::cli_cluster::CliCluster;
use crate::support::server::PORT;
use crate::support::wait::{log_event, retry, sleep};

const BUS_PORT: u16 = PORT + 10_000;
const MAX_FAULTS: u64 = 3;
const SLOTS_PER_RESHARD: usize = 2;
/// The first fault comes within this time, so that it meets a running reshard.
const FIRST_FAULT_MS: u64 = 300;

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.usize(..items.len())]
}

fn sleep_up_to(rng: &mut Rng, limit_ms: u64) -> Result<()> {
    sleep(Duration::from_millis(rng.u64(..limit_ms)))
}

/// Returns the members of each shard, with the primary first.
fn list_shards(cluster: &CliCluster) -> Result<Vec<Vec<usize>>> {
    let primaries = (0..NODES).map(|node| cluster.primary_of(node)).collect::<Result<Vec<_>>>()?;

    let mut shards = Vec::new();
    for primary in (0..NODES).filter(|&node| primaries[node] == node) {
        let mut members = vec![primary];
        members.extend((0..NODES).filter(|&node| node != primary && primaries[node] == primary));
        shards.push(members);
    }
    Ok(shards)
}

/// Injects a few faults, and then lets the cluster heal.
pub fn run(faulty: &mut FaultyCluster, rng: &mut Rng) -> Result<()> {
    let mut shards = retry(HEAL_TIMEOUT, || list_shards(&faulty.cluster))?;
    let shard = shards.swap_remove(rng.usize(..shards.len()));
    log_event(format_args!("a round begins in the shard {shard:?}"));

    if rng.u64(..2) == 0 {
        let other = shards[rng.usize(..shards.len())][0];
        let (source, target) = pick(rng, &[(shard[0], other), (other, shard[0])]);
        log_event(format_args!("slots move from node {source} to node {target}"));
        faulty.begin_reshard(source, target, SLOTS_PER_RESHARD)?;
    }

    sleep_up_to(rng, FIRST_FAULT_MS)?;
    for _ in 0..=rng.u64(..MAX_FAULTS) {
        inject_fault(faulty, &shard, rng)?;
        sleep_up_to(rng, NODE_TIMEOUT_MS)?;
    }

    // Most rounds last long enough for a failover.
    sleep(Duration::from_millis(pick(rng, &[0, 2, 3, 3]) * NODE_TIMEOUT_MS))?;
    log_event("all faults end");
    faulty.heal()
}

fn inject_fault(faulty: &mut FaultyCluster, shard: &[usize], rng: &mut Rng) -> Result<()> {
    let member = pick(rng, shard);
    let victim = pick(rng, &[shard[0], shard[0], member]);

    match rng.u64(..8) {
        0..3 => {
            let signal = pick(rng, &[Signal::KILL, Signal::KILL, Signal::STOP, Signal::TERM]);
            log_event(format_args!("node {victim} gets {signal:?}"));
            faulty.signal(victim, signal)
        }
        3..5 => {
            let mut minority = vec![victim, pick(rng, &[victim, member])];
            minority.dedup();
            log_event(format_args!("the nodes {minority:?} are cut off"));

            let all: Vec<_> = faulty.hosts.iter().map(|host| host.ip).collect();
            faulty.partitions.isolate(&faulty.ips(&minority), &all)
        }
        5..7 => {
            let one = &[victim][..];
            let others = &(0..NODES).filter(|&node| node != victim).collect::<Vec<_>>()[..];
            let (senders, receivers) = pick(rng, &[(one, others), (others, one)]);
            let port = pick(rng, &[None, Some(PORT), Some(BUS_PORT)]);

            let ports = port.map_or("any port".into(), |port| format!("port {port}"));
            log_event(format_args!("the nodes {senders:?} cannot reach {ports} of {receivers:?}"));
            faulty.partitions.block(&faulty.ips(senders), &faulty.ips(receivers), port)
        }
        _ => {
            let replica = shard[shard.len() - 1];
            let reply = faulty.cluster.nodes[replica].query_text("CLUSTER FAILOVER");
            let reply = reply.unwrap_or_else(|error| format!("{error:#}"));
            log_event(format_args!("node {replica} gets CLUSTER FAILOVER: {reply}"));
            Ok(())
        }
    }
}
