//! Network partitions, and suspended processes.

use base::io::simulated::{self, HostId, Suspended};
use cluster::ClusterState;

use super::{Scenario, TIMEOUT};
use crate::simulation::{for_each_seed, for_each_variant};

/// Splits the running nodes into a random group of 1 to `most` nodes and the rest.
fn split(scenario: &Scenario, most: usize) -> (Vec<HostId>, Vec<HostId>) {
    let mut others = scenario.running();
    let some = (0..=scenario.below(most)).map(|_| others.remove(scenario.below(others.len())));
    (some.collect(), others)
}

#[test]
fn only_the_majority_serves_and_marks_nodes_as_failed() {
    let variants = [(4, "yes", ClusterState::Fail), (5, "no", ClusterState::Ok)];
    for_each_variant(&variants, 0..1, |(shards, coverage, state), seed| {
        let directives = format!("cluster-require-full-coverage {coverage}");
        let scenario = Scenario::formed(seed, shards, 0, &directives);
        let (minority, majority) = split(&scenario, (scenario.count() - 1) / 2);

        scenario.cut(&minority, &majority);
        scenario.cut(&majority, &minority);
        scenario.run_for(4 * TIMEOUT);

        let view = |node| {
            scenario.cluster(node, |cluster| {
                let failed = cluster.nodes().iter().filter(|(_, node)| node.has_failed());
                (cluster.routing().state(), failed.map(|(_, node)| node.id).collect::<Vec<_>>())
            })
        };

        for &node in &minority {
            assert_eq!(view(node), (ClusterState::Fail, Vec::new()), "node {node} of the minority");
        }
        for &node in &majority {
            let (found, failed) = view(node);
            assert_eq!(found, state, "node {node} of the majority");
            assert!(minority.iter().all(|&lost| failed.contains(&scenario.id(lost))));
        }

        scenario.finish();
    });
}

/// The first cut and some of the later ones are one-way.
#[test]
fn the_cluster_heals_after_repeated_cuts() {
    for_each_variant(&[3, 6], 0..1, |shards, seed| {
        let scenario = Scenario::formed(seed, shards, 0, "");

        for round in 0..4 {
            let (some, others) = split(&scenario, scenario.count() - 1);
            scenario.cut(&some, &others);
            if round > 0 && !scenario.one_in(3) {
                scenario.cut(&others, &some);
            }
            scenario.run_up_to(4 * TIMEOUT);
            if scenario.one_in(2) {
                scenario.repair_network();
                scenario.run_up_to(TIMEOUT);
            }
        }

        scenario.finish();
    });
}

#[test]
fn the_cluster_heals_after_pauses() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 5, 0, "");

        for _ in 0..3 {
            let (paused, _) = split(&scenario, scenario.count());
            for &node in &paused {
                simulated::suspend(node, Suspended::All);
            }
            scenario.run_up_to(4 * TIMEOUT);
            for node in paused {
                simulated::suspend(node, Suspended::Nothing);
                scenario.run_up_to(TIMEOUT / 4);
            }
        }

        scenario.finish();
    });
}
