//! The cluster bus of a big cluster, in simulated time: its traffic at rest, and the time without
//! service after a third of the primaries have died together. The exit code is 1 if the slots
//! are not served within three node timeouts.

use bench::{Options, Result, Subcommand};
use cluster::wire::MessageKind;

use crate::founding::NODE_TIMEOUT_MS;
use crate::network::{Death, Network, Shape, Traffic};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "bus",
    about: "The bus of a big cluster that loses a third of its primaries, in simulated time.",
    options: &[
        ("shards N", "50", "of the cluster"),
        ("acks N", "0", "min-replicas-to-ack; a shard has one replica more"),
        ("seed N", "1", "chooses the IDs and the delays"),
        ("kill", "", "processes die, and not their machines: links close at once"),
    ],
    run,
};

const LIMIT_MS: u64 = 3 * NODE_TIMEOUT_MS;
/// A run that takes longer than this has failed.
const PATIENCE_MS: u64 = 4 * LIMIT_MS;
/// After a node timeout, the pings of a new cluster have spread.
const SETTLE_MS: u64 = NODE_TIMEOUT_MS;
const REST_MS: u64 = NODE_TIMEOUT_MS / 2;

/// Runs until all slots are served, and returns how long that has taken.
fn await_service(network: &mut Network) -> Option<u64> {
    let began_ms = network.now_ms;
    while !network.is_served() {
        if network.now_ms - began_ms > PATIENCE_MS {
            return None;
        }
        network.run(100);
    }
    Some(network.now_ms - began_ms)
}

fn show(phase: &str, traffic: &Traffic, nodes: usize, time_ms: u64) {
    let rate = |count: u64| count as f64 / nodes as f64 / time_ms.max(1) as f64 * 1000.0;
    println!(
        "{phase}: a node sends {:.0} kB/s in {:.1} packets, and saves nodes.conf {:.1} times a \
         second. The most that one node has sent in a second is {} kB.",
        rate(traffic.bytes.iter().sum()) / 1000.0,
        rate(traffic.packets),
        rate(traffic.saves),
        traffic.peak_bytes / 1000,
    );
    let kinds = MessageKind::ALL.iter().map(|&kind| (kind, traffic.bytes[kind as usize]));
    let show = |(kind, bytes)| format!("{kind:?} {:.1}", rate(bytes) / 1000.0);
    println!("    kB/s: {}", kinds.filter(|it| it.1 > 0).map(show).collect::<Vec<_>>().join(", "));
}

fn run(options: &Options) -> Result {
    let shape = Shape { shards: options.get("shards")?, acks: options.get("acks")? };
    let death = if options.has("kill") { Death::Process } else { Death::Machine };
    let (nodes, victims) = (shape.nodes(), shape.shards / 3);
    println!("{nodes} nodes in {} shards, min-replicas-to-ack {}", shape.shards, shape.acks);
    let mut network = Network::new(shape, options.get("seed")?);
    await_service(&mut network).ok_or("the new cluster does not serve")?;
    network.run(SETTLE_MS);
    network.take_traffic();
    network.run(REST_MS);
    show("at rest", &network.take_traffic(), nodes, REST_MS);
    (0..victims).for_each(|primary| network.kill(primary, death));
    let time_ms = await_service(&mut network);
    show("failover", &network.take_traffic(), nodes - victims, time_ms.unwrap_or(PATIENCE_MS));
    let time_ms = time_ms.ok_or("the slots are not served again")?;
    println!(
        "{victims} primaries die. All slots are served after {:.1} s, or {:.2} node timeouts.",
        time_ms as f64 / 1000.0,
        time_ms as f64 / NODE_TIMEOUT_MS as f64
    );
    if time_ms <= LIMIT_MS { Ok(()) } else { Err("that is too late".into()) }
}
