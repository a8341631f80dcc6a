//! Measures how long the event loop needs to create the text of `/metrics`. The node has 10,000
//! clients, a cluster of 2,000 nodes, keys in a third of the slots, and statistics of 30 commands.
//! On an idle node, the data is in the processor's caches. On a busy node, other work has displaced
//! the data from the caches.

use std::hint::black_box;
use std::time::{Duration, Instant};

use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;
use bench::{Options, Result, Subcommand, figure, print_head, print_row};
use cluster::{BootstrapNode, Cluster, ClusterSettings, NodeAddress, NodeId, ShardId};
use config::Config;
use engine::core::{Core, Now};
use server::http;
use storage::value::NewValue;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "http",
    about: "The text of /metrics, with many clients and nodes.",
    options: &[],
    run,
};

const CLIENTS: usize = 10_000;
const NODES: usize = 2000;
const COMMANDS: usize = 30;
const KEYS: u32 = 100_000;
const REQUESTS: usize = 300;
/// More than the caches of a processor hold.
const OTHER_DATA_BYTES: usize = 64 << 20;

fn core() -> Core {
    let config = Config::default().set("cluster-enabled", "yes").expect("a directive");
    let names = commands::table(&config).expect("a table of commands").full_names();
    let now = Now::at(1_700_000_000_000_000);
    let mut core = Core::new(config, names, commands::PLUGINS, now);
    for _ in 0..CLIENTS {
        core.clients.add(now.ms());
    }
    let mut rng = Rng::seeded(1);
    let mut cluster = Cluster::new(ClusterSettings::default(), Rng::seeded(2), now.ms());
    let founder = |at: usize| {
        let (id, shard) = match at {
            0 => (cluster.me().id, cluster.me().shard),
            _ => (NodeId::random(&mut rng), ShardId::random(&mut rng)),
        };
        let address =
            NodeAddress { ip: "10.0.0.1".into(), port: 6379, tls_port: 0, bus_port: 16379 };
        let slots = (at * SLOTS / NODES) as u16..((at + 1) * SLOTS / NODES) as u16;
        BootstrapNode { id, shard, address, slots, replica_of: None }
    };
    let founders: Vec<BootstrapNode> = (0..NODES).map(founder).collect();
    cluster.bootstrap(&founders, now.ms());
    for _ in 1..NODES {
        cluster.peers_mut().link_accepted("10.0.0.1", "10.0.0.2", now.ms());
    }
    core.cluster = Some(Box::new(cluster));
    for number in 0..KEYS {
        let name = number.to_string();
        let key = core.keyspace.key(name.as_bytes());
        if usize::from(Slot::of_key(key.bytes()).0) < SLOTS / 3 {
            core.keyspace.insert(0, &key, NewValue::Int(7), None);
        }
    }
    for stats in core.stats.commands.iter_mut().step_by(7).take(COMMANDS) {
        for _ in 0..10_000 {
            stats.calls += 1;
            let magnitude = 8 + rng.below(10);
            let nanos = 300 + rng.below(1 << magnitude);
            stats.durations.get_or_insert_default().add(nanos);
        }
    }
    core
}

fn run(options: &Options) -> Result {
    print_head("/metrics", &["median, µs", "p99, µs", "bytes"]);
    let core = core();
    let mut other = vec![0u8; OTHER_DATA_BYTES];
    for (what, cold) in [("busy node", true), ("idle node", false)] {
        if !options.wants(what) {
            continue;
        }
        let mut times: Vec<Duration> = Vec::with_capacity(REQUESTS);
        let mut bytes = 0;
        for round in 0..REQUESTS {
            if cold {
                other.iter_mut().step_by(64).for_each(|byte| *byte = round as u8);
                black_box(&mut other);
            }
            let started = Instant::now();
            bytes = black_box(http::metrics::text(&core, false, &|_| true)).len();
            times.push(started.elapsed());
        }
        times.sort_unstable();
        let us = |percent: usize| times[REQUESTS * percent / 100].as_secs_f64() * 1e6;
        print_row(what, &[us(50), us(99), bytes as f64].map(figure));
    }
    Ok(())
}
