//! A large cluster: the traffic of the bus stays low, and all nodes restart one after the other.
//! `NODES=500` in the environment chooses the size.
//!
//! The limit is the traffic of Redis 7.2, derived from clusterCron and clusterSendPing. A node
//! pings another node when the last pong is older than half the node timeout, and also one random
//! node per second. So it sends at most `(n - 1) / (timeout / 2) + 1` pings per second. On average
//! it receives as many, and answers each with a pong. Pings and pongs have the header, the sender's
//! shard, and gossip about a tenth of all nodes, but at least three:
//!
//! ```text
//! bytes(n) = 2256 + 48 + 104 * max(3, n / 10)
//! bytes per second <= 2 * ((n - 1) / (timeout / 2) + 1) * bytes(n)
//! ```
//!
//! Redis sends fewer pings than this, because gossip about a recent pong makes a ping unnecessary.
//! Our nodes must stay below the limit, too.

use std::time::Duration;

use base::io::simulated::{self, Crash};

use super::Scenario;
use crate::simulation::{for_each_seed, ms};

/// The default of `cluster-node-timeout`.
const TIMEOUT: Duration = ms(15_000);
/// The size with which the traffic of the large cluster is compared.
const SMALL: usize = 5;

fn large() -> usize {
    std::env::var("NODES").map_or(20, |text| text.parse().expect("NODES is a number"))
}

fn start(seed: u64, nodes: usize) -> Scenario {
    let directives = format!("cluster-node-timeout {}\nappendonly no", TIMEOUT.as_millis());
    let scenario = Scenario::new(seed, nodes, &directives);
    scenario.start_cluster(nodes, |_| None);
    scenario
}

/// The most bytes per second that a Redis node sends in a cluster without failures.
fn traffic_of_redis(nodes: usize) -> f64 {
    let packet = 2256 + 48 + 104 * 3.max(nodes / 10);
    let pings = (nodes - 1) as f64 / (TIMEOUT / 2).as_secs_f64() + 1.0;
    2.0 * pings * packet as f64
}

/// The bytes per second that a node sends, on average.
fn traffic(scenario: &Scenario) -> f64 {
    let sent_by = |node| simulated::host(node, |host| host.sent_bytes);
    let sent = || (0..scenario.count()).map(sent_by).sum::<u64>();
    // All nodes ping each other when their links open.
    scenario.run_for(ms(2000));
    let before = sent();
    let began = simulated::now();
    scenario.wait_for_agreement();
    (sent() - before) as f64 / (simulated::now() - began).as_secs_f64() / scenario.count() as f64
}

#[test]
fn the_bus_has_less_traffic_than_in_redis() {
    for_each_seed(0..1, |seed| {
        let [small, large] = [SMALL, large()].map(|nodes| {
            let ours = traffic(&start(seed, nodes));
            let redis = traffic_of_redis(nodes);
            println!(
                "{nodes} nodes: {ours:.0} bytes per node and second, Redis at most {redis:.0}"
            );
            assert!(ours <= redis, "{nodes} nodes: {ours} is more than {redis}");
            (ours, redis)
        });

        let ours = large.0 - small.0;
        let redis = large.1 - small.1;
        assert!(ours <= redis, "the traffic grows by {ours}, and in Redis by {redis}");
    });
}

#[test]
fn the_nodes_agree_after_a_rolling_restart() {
    for_each_seed(0..1, |seed| {
        let scenario = start(seed, large());
        scenario.run_for(ms(500));

        for node in 0..scenario.count() {
            scenario.stop(node, Crash::Kill);
            scenario.run_for(ms(200));
            scenario.start(node);
            scenario.run_for(ms(100));
        }
        scenario.wait_for_agreement();
    });
}
