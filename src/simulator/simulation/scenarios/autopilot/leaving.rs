//! CLUSTER LEAVE always completes, and a node that has left does no harm afterwards.

use base::io::simulated::{self, Crash, HostId, Suspended};
use base::slots::Slot;
use cluster::autopilot::IssueCause;
use cluster::planner::PlanWarning;

use super::SLOT;
use crate::simulation::scenarios::{MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{NODES_CONF, address, for_each_seed, for_each_variant, ms, operator};

impl Scenario {
    fn leave(&self, node: HostId) {
        self.order(node, "CLUSTER LEAVE");
        self.run_until("the leave", MAX_WAIT, || !self.members().contains(&node));
    }

    fn replica_of_slot(&self) -> HostId {
        self.shard_of(SLOT).into_iter().find(|&node| !self.is_primary(node)).unwrap()
    }
}

#[test]
fn a_node_that_has_left_follows_moves_and_failovers() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, "cluster-announce-client-port 7777");
        let leaver = scenario.owner(SLOT).unwrap();
        let assert_redirect = || {
            let owner = scenario.owner(SLOT).unwrap();
            let reply = scenario.call(leaver, "GET b").to_string();
            let expected = format!("MOVED 3300 {}:7777", address(owner).ip());
            assert!(reply.ends_with(&expected), "{reply}");
            let slots = scenario.call(leaver, "CLUSTER SLOTS").to_string();
            assert!(slots.contains(scenario.id(owner).as_str()), "{slots}");
        };

        scenario.leave(leaver);
        assert_redirect();

        scenario.wait_until_settled(2);
        for node in scenario.shard_of(SLOT).into_iter().take(2) {
            scenario.order(node, "CLUSTER LEAVE");
        }
        scenario.wait_until_settled(1);
        assert_redirect();

        scenario.stop(scenario.owner(SLOT).unwrap(), Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.owner(SLOT).is_some());
        scenario.run_for(TIMEOUT);
        assert_redirect();
        assert_eq!(scenario.call(leaver, "CLUSTER SHARDS").elements().len(), 1);
        scenario.order(leaver, "CLUSTER LEAVE");
    });
}

#[test]
fn cluster_leave_outlasts_a_failover() {
    for_each_variant(&[true, false], 0..1, |is_primary, seed| {
        let scenario =
            Scenario::bootstrapped(seed, 1, 3, "cluster-enabled no\nfailover-group shop");
        let mut nodes = scenario.members();
        nodes.sort_by_key(|&node| !scenario.is_primary(node));
        let leaver = if is_primary { nodes[0] } else { nodes[1] };
        let successor = nodes[2];
        let slow = nodes[3];

        // The command waits for the report of this node.
        simulated::suspend(slow, Suspended::All);
        scenario.begin(async move { _ = operator::order(leaver, "CLUSTER LEAVE").await.unwrap() });
        scenario.run_for(ms(10));
        scenario.order(successor, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(successor));
        scenario.run_for(ms(50));

        scenario.repair();
        scenario.run_until("the leave", MAX_WAIT, || !scenario.members().contains(&leaver));
    });
}

/// A shard has lost its only replica, so it cannot commit a migration. All nodes that could replace
/// the replica are leaving.
#[test]
fn nodes_that_leave_help_a_shard_without_a_replica_to_end() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 4, 1, QUORUM);
        scenario.fill("key", 20);
        let primary = scenario.owner(SLOT).unwrap();
        let lost = scenario.replica_of_slot();

        let forget = format!("CLUSTER FORGET {}", scenario.id(lost));
        scenario.stop(lost, Crash::Kill);
        scenario.order(primary, &forget);
        scenario.run_for(2 * TIMEOUT);

        for node in [primary].into_iter().chain(scenario.shard_of(Slot(16_383))) {
            scenario.order(node, "CLUSTER LEAVE");
        }
        scenario.wait_until_settled(2);
        assert_eq!(scenario.count_keys("key"), 20);
    });
}

/// Because of a failing disk, the replica still has the nodes.conf from before it changed shards.
#[test]
fn a_replica_that_restarts_with_a_forgotten_primary_gets_a_new_role() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 1, mode);
        let replica = scenario.replica_of_slot();
        let text = simulated::host(replica, |host| host.disk.read(NODES_CONF).unwrap().to_vec());

        scenario.leave(scenario.owner(SLOT).unwrap());
        scenario.wait_until_settled(1);

        scenario.stop(replica, Crash::Kill);
        simulated::host(replica, |host| host.disk.write(NODES_CONF, &text));
        scenario.start(replica);
        scenario.wait_until_settled(1);
        assert!(scenario.shard_of(SLOT).contains(&replica));
    });
}

#[test]
fn a_step_that_fails_is_a_lasting_warning_and_is_tried_less_often() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 0, "");
        scenario.order(0, "CONFIG SET masterauth wrong");
        scenario.order(0, "CLUSTER LEAVE");

        let warnings = || scenario.inside(1, |server| server.core.autopilot_status().warnings);
        let warns = || {
            warnings().into_iter().any(|issue| match issue.cause {
                IssueCause::Plan(PlanWarning::FailingStep { error: Some(error), .. }) => {
                    error.contains("AUTH")
                }
                _ => false,
            })
        };
        scenario.run_until("the warning", MAX_WAIT, warns);

        let tries = || scenario.inside(0, |server| server.core.migration.slots.jobs().count());
        let before = tries();
        for _ in 0..100 {
            scenario.run_for(ms(250));
            assert!(warns(), "{}", scenario.statuses());
        }
        assert!((1..=4).contains(&(tries() - before)), "{} tries", tries() - before);

        scenario.order(0, "CONFIG SET masterauth \"\"");
        scenario.wait_until_settled(1);
        assert!(!warns());
    });
}
