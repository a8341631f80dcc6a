//! Nodes join a cluster with CLUSTER MEET, and leave it with CLUSTER FORGET.

use base::io::simulated::{self, Crash, HostId};
use base::slots::Slot;

use super::{MAX_WAIT, Scenario, TIMEOUT};
use crate::simulation::{first_slot, for_each_seed, for_each_variant, ms};

/// The state of nodes before they meet.
#[derive(Clone, Copy, Debug)]
struct NewNodes {
    count: usize,
    has_epochs: bool,
    has_slots: bool,
}

const NEW_NODES: [NewNodes; 4] = [
    NewNodes { count: 4, has_epochs: false, has_slots: false },
    NewNodes { count: 5, has_epochs: true, has_slots: false },
    NewNodes { count: 6, has_epochs: false, has_slots: true },
    NewNodes { count: 8, has_epochs: true, has_slots: true },
];

/// Runs until node 0 and all other nodes know each other. Resets can make a handshake time
/// out, so the operator repeats the MEET.
pub fn complete_meetings(scenario: &Scenario) {
    let knows = |node, other| {
        let id = scenario.id(other);
        scenario.cluster(node, |cluster| cluster.nodes().find(&id).is_some())
    };
    let is_unknown = |&node: &HostId| !knows(0, node) || !knows(node, 0);
    let mut repeat_at = simulated::now() + 5 * TIMEOUT;
    scenario.run_until("all nodes meet", MAX_WAIT, || {
        let unknown_nodes: Vec<HostId> = (1..scenario.count()).filter(is_unknown).collect();
        if scenario.has_resets.get() && simulated::now() > repeat_at {
            for &node in &unknown_nodes {
                scenario.meet(0, node);
            }
            repeat_at += 5 * TIMEOUT;
        }
        unknown_nodes.is_empty()
    });
}

/// New nodes form a cluster. Each node meets the nodes for which `meets` returns true. The nodes
/// get their slots before or afterwards.
fn join(nodes: NewNodes, seed: u64, meets: fn(HostId, HostId) -> bool) {
    let NewNodes { count, has_epochs, has_slots } = nodes;
    let scenario = Scenario::new(seed, count, "");
    let share = |node| [first_slot(node, count), first_slot(node + 1, count) - 1];
    let add_slots = |node| {
        let [first, last] = share(node);
        scenario.order(node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"));
    };

    for node in 0..count {
        scenario.start_and_load(node);
        if has_epochs {
            scenario.order(node, &format!("CLUSTER SET-CONFIG-EPOCH {}", node + 1));
        }
        if has_slots {
            add_slots(node);
        }
    }

    scenario.disturb_network();
    for node in 0..count {
        let others = (0..count).filter(|&other| other != node && meets(node, other));
        for other in others {
            scenario.meet(node, other);
        }
    }

    complete_meetings(&scenario);
    if !has_slots {
        scenario.wait_for_agreement();
        for node in 0..count {
            add_slots(node);
        }
    }

    scenario.wait_for_agreement();
    for node in 0..count {
        assert_eq!(share(node).map(|slot| scenario.owner(Slot(slot))), [Some(node); 2]);
        assert_eq!(scenario.call(node, "CLUSTER INFO").field("cluster_size"), count.to_string());
    }
}

#[test]
fn nodes_join_in_a_chain() {
    for_each_variant(&NEW_NODES, 0..1, |nodes, seed| {
        join(nodes, seed, |node, other| node == other + 1)
    });
}

#[test]
fn nodes_join_as_a_star() {
    for_each_variant(&NEW_NODES, 0..1, |nodes, seed| join(nodes, seed, |node, _| node == 0));
}

#[test]
fn nodes_join_all_at_once() {
    for_each_variant(&NEW_NODES, 0..1, |nodes, seed| join(nodes, seed, |_, _| true));
}

#[test]
fn gossip_does_not_bring_a_forgotten_node_back() {
    for_each_variant(&[(3, false), (4, true)], 0..1, |(shards, is_killed), seed| {
        let scenario = Scenario::formed(seed, shards, 0, "");
        let leaver = scenario.add_host("");
        scenario.start(leaver);
        scenario.meet(0, leaver);
        scenario.wait_for_agreement();

        scenario.disturb_network();
        let id = scenario.id(leaver);

        // The forgotten node may still send packets.
        if is_killed {
            scenario.stop(leaver, Crash::Kill);
        }
        for node in 0..leaver {
            scenario.order(node, &format!("CLUSTER FORGET {id}"));
            scenario.run_up_to(3 * TIMEOUT);
        }

        scenario.stop(leaver, Crash::Kill);
        scenario.repair_network();
        scenario.wait_for_agreement();

        // A forgotten node is blacklisted for only a minute.
        scenario.run_for(ms(60_000));
        scenario.wait_for_agreement();
    });
}

#[test]
fn a_new_node_learns_the_slots_of_a_dead_primary_from_its_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 2, 1, "");
        let dead = scenario.id(0);
        scenario.stop(0, Crash::Kill);

        let new = scenario.add_host("");
        scenario.start(new);
        scenario.meet(new, 1);

        let owner = || {
            scenario
                .cluster(new, |cluster| Some(cluster.nodes()[cluster.slots().owner(Slot(0))?].id))
        };
        scenario.run_until("the owner is known", 10 * TIMEOUT, || owner() == Some(dead));
    });
}

#[test]
fn a_node_that_no_other_node_knows_still_follows_the_owners() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 2, 0, "");
        let unknown_node = scenario.add_host("");
        let target = scenario.id(1);
        scenario.start(unknown_node);
        scenario.meet(unknown_node, 0);
        scenario.wait_for_agreement();

        scenario.order(0, &format!("CLUSTER FORGET {}", scenario.id(unknown_node)));
        let has_forgotten = || scenario.cluster(1, |cluster| cluster.nodes().len() == 2);
        scenario.run_until("the node is forgotten", MAX_WAIT, has_forgotten);

        scenario.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {target}"));
        let knows = || {
            scenario.cluster(unknown_node, |cluster| {
                cluster.slots().owner(Slot(0)) == cluster.nodes().find(&target)
            })
        };
        scenario.run_until("the new owner is known", 10 * TIMEOUT, knows);
    });
}
