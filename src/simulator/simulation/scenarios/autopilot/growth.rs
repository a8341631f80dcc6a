//! A cluster grows from three nodes to many and then shrinks to six. The shards must end up
//! balanced with few keys moved. `NODES=30` in the environment sets the peak size.
//! `simulation::random` covers adding and removing nodes under faults.

use base::slots::Slot;
use cluster::ClusterState;

use super::directives;
use crate::simulation::scenarios::{MAX_WAIT, MODES, Scenario, TIMEOUT};
use crate::simulation::{for_each_seed, for_each_variant, ms};

const KEYS: usize = 3000;
const FIRST: usize = 3;
const LAST: usize = 6;

/// The layout of the cluster.
#[derive(Clone, Copy, Debug)]
struct Shape {
    replicas: usize,
    acks: usize,
    zones: usize,
}

impl Scenario {
    fn launch_in_zones(&self, count: usize, shape: Shape) {
        for _ in 0..count {
            let mut lines =
                directives(FIRST, shape.replicas, shape.acks) + "cluster-auto-balance yes\n";
            if shape.zones > 0 {
                lines += &format!("availability-zone zone-{}\n", self.count() % shape.zones);
            }
            self.launch(&lines);
            self.run_up_to(ms(100));
        }
    }

    /// Asserts that no node has left the `ok` state, even for one event-loop iteration.
    #[track_caller]
    fn assert_no_outage(&self) {
        for node in 0..self.count() {
            let log = self.server_log(node).join("\n");
            assert!(!log.contains("Cluster state changed: fail"), "node {node}:\n{log}");
        }
    }

    /// Waits until the cluster has settled with `shards` shards, and checks that it is balanced.
    /// Returns the total number of keys moved so far.
    fn check_rest(&self, shards: usize) -> usize {
        self.wait_until_settled(shards);
        self.run_for(4 * TIMEOUT);
        self.wait_until_settled(shards);
        self.assert_one_cluster();
        self.assert_even();

        let moved = self.moved_slots();
        self.run_for(5 * TIMEOUT);
        assert_eq!(self.moved_slots().len(), moved.len(), "slots move after the end");

        let mut keys = vec![0; base::limits::SLOTS];
        for number in 0..KEYS {
            keys[usize::from(Slot::of_key(format!("key{number}").as_bytes()).0)] += 1;
        }
        moved.into_iter().map(|slot| keys[usize::from(slot)]).sum()
    }
}

#[test]
fn three_nodes_become_many_and_then_six() {
    let most: usize = std::env::var("NODES").map_or(9, |text| text.parse().expect("a number"));
    let variants = [
        Shape { replicas: 2, acks: 1, zones: 3 },
        Shape { replicas: 2, acks: 0, zones: 0 },
        Shape { replicas: 1, acks: 1, zones: 2 },
    ];
    for_each_variant(&variants, 0..1, |shape, seed| {
        let scenario = Scenario::new(seed, 0, "");
        let shards = |nodes: usize| nodes / (1 + shape.replicas);

        scenario.launch_in_zones(FIRST, shape);
        scenario.wait_until_settled(1);
        scenario.fill("key", KEYS);
        // Outside quorum mode, a replica needs a moment to receive the keys.
        scenario.run_for(TIMEOUT);

        scenario.launch_in_zones(most - FIRST, shape);
        scenario.check_rest(shards(most));

        for node in LAST..most {
            scenario.order(node, "CLUSTER LEAVE");
        }
        let moved = scenario.check_rest(shards(LAST));
        assert_eq!(scenario.members(), Vec::from_iter(0..LAST));

        let least = KEYS * (2 * shards(most) - shards(FIRST) - shards(LAST)) / shards(most);
        println!("{shape:?} moves {:.2} of the least bytes", moved as f64 / least as f64);
        assert!(moved * 5 <= least * 6, "{moved} keys have moved, and {least} had to");
        assert_eq!(scenario.count_keys("key"), KEYS);
        scenario.assert_no_outage();
    });
}

#[test]
fn a_new_cluster_stays_up() {
    for_each_variant(&MODES, 0..2, |mode, seed| {
        Scenario::bootstrapped(seed, 3, 1, mode).assert_no_outage();
    });
}

#[test]
fn bootstrap_nodes_serve_at_once_however_long_they_have_waited() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        for _ in 0..3 {
            scenario.run_for(ms(3000));
            scenario.launch(&directives(3, 0, 0));
        }

        let has_bootstrapped = |node| !scenario.cluster(node, |cluster| cluster.is_new());
        scenario.run_until("the bootstrap", MAX_WAIT, || (0..3).all(has_bootstrapped));
        scenario.run_for(ms(200));
        for node in 0..3 {
            assert_eq!(
                scenario.cluster(node, |cluster| cluster.routing().state()),
                ClusterState::Ok,
                "node {node}"
            );
        }
    });
}
