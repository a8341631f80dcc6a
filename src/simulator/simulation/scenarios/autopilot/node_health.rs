//! What follows from the health of a node: which roles it gets, and whether it is ready.

use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};
use cluster::{Impairment, NodeHealth};
use server::http::health::readiness;

use super::super::{MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT};
use super::{SLOT, directives};
use crate::simulation::{Connection, PORT, address, for_each_seed, for_each_variant, ms};

impl Scenario {
    fn health(&self, node: HostId) -> NodeHealth {
        self.cluster(node, |cluster| cluster.me().health())
    }

    fn is_ready(&self, node: HostId) -> bool {
        self.inside(node, |server| readiness(&server.core).status()) == 200
    }

    fn block_client_port(&self, node: HostId) {
        simulated::host(node, |host| host.blocked_port = Some(PORT));
    }
}

#[test]
fn a_spare_replaces_a_replica_whose_disk_fails() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, mode);
        scenario.grow(1);
        scenario.wait_until_settled(1);
        let primary = scenario.primaries()[0];
        let broken = (primary + 1) % 3;
        let is_member = |node| scenario.cluster(node, |cluster| cluster.me().is_replica());
        assert!(!is_member(3));

        simulated::host(broken, |host| host.disk.capacity = Some(0));
        scenario.fill("key", 3);
        scenario.run_until("the exchange", MAX_WAIT, || is_member(3) && !is_member(broken));

        scenario.stop(primary, Crash::Kill);
        scenario.run_until("a successor", 5 * TIMEOUT, || scenario.write("b"));
        assert_eq!(scenario.count_keys("key"), 3);
    });
}

#[test]
fn a_node_that_must_not_lead_is_not_the_first_primary() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        for _ in 0..3 {
            scenario.launch(&(directives(3, 2, 0) + "cluster-replica-no-failover yes"));
        }
        scenario.run_until("the reason", MAX_WAIT, || scenario.has_logged("may become a primary"));

        scenario.order(1, "CONFIG SET cluster-replica-no-failover no");
        scenario.wait_until_settled(1);
        assert_eq!(scenario.primaries(), [1]);
    });
}

#[test]
fn a_full_disk_makes_a_node_unready_only_if_another_has_room() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, "");
        for node in 0..3 {
            simulated::host(node, |host| host.disk.capacity = Some(0));
        }
        scenario.try_call(0, "SET {b}other 1");
        scenario.run_for(3 * TIMEOUT);

        assert!(scenario.call(0, "SET {b}other 2").to_string().contains("MISCONF"));
        assert!((0..3).all(|node| scenario.is_ready(node)) && scenario.is_primary(0));

        simulated::host(0, |host| host.disk.repair());
        scenario.run_until("two unready replicas", TIMEOUT, || {
            scenario.is_ready(0) && !scenario.is_ready(1) && !scenario.is_ready(2)
        });
    });
}

/// With the lower latency, only some of the nodes count as slow.
#[test]
fn equally_slow_disks_cause_no_failover() {
    for_each_variant(&[ms(250), ms(500)], 0..1, |latency, seed| {
        let scenario = Scenario::formed(seed, 1, 2, "cluster-node-timeout 5000");
        for node in 0..3 {
            simulated::host(node, |host| host.disk_latency = latency);
        }
        scenario.begin_measurement(5 * TIMEOUT, 30 * TIMEOUT);
        scenario.run_for(29 * TIMEOUT);

        let slow = NodeHealth::Impaired(Impairment::SlowDisk);
        assert_eq!(scenario.health(0), slow);
        if latency == ms(500) {
            assert!((0..3).all(|node| scenario.health(node) == slow && scenario.is_ready(node)));
        }
        assert!(!scenario.has_logged("Manual failover"));
    });
}

/// The primary needs longer to save its promise than a manual failover may take, and its lease is
/// longer still.
#[test]
fn a_handover_outlasts_the_slow_promise_of_the_primary() {
    for_each_seed(0..1, |seed| {
        let directives = format!("{QUORUM}\ncluster-node-timeout 15000");
        let scenario = Scenario::formed(seed, 1, 2, &directives);
        simulated::host(0, |host| host.disk_latency = ms(2000));
        scenario.begin_measurement(ms(90_000), ms(90_000));
        scenario.run_until("the election", ms(60_000), || {
            scenario.has_logged("manual failover can start")
        });

        scenario.run_until("the successor", ms(12_000), || {
            scenario.is_primary(1) || scenario.is_primary(2)
        });
    });
}

#[test]
fn a_primary_that_is_often_paused_for_less_than_the_node_timeout_hands_over() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, "");
        for pauses in 0..4 {
            assert!(scenario.is_primary(0), "after {pauses} pauses");
            simulated::suspend(0, Suspended::All);
            scenario.run_for(TIMEOUT * 7 / 10);
            simulated::suspend(0, Suspended::Nothing);
            scenario.run_for(TIMEOUT * 3 / 10);
        }

        scenario.run_until("the handover", TIMEOUT, || !scenario.is_primary(0));
        assert_eq!(scenario.health(0), NodeHealth::Impaired(Impairment::Unsteady));
        scenario.finish();
    });
}

#[test]
fn no_voluntary_failover_goes_to_a_replica_behind_a_firewall() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, "");
        scenario.block_client_port(1);

        scenario.terminate(0);
        scenario.run_until("the end of the primary", 3 * TIMEOUT, || scenario.has_ended(0));
        assert!(scenario.is_primary(2));

        scenario.start(0);
        scenario.repair_machines();
        scenario.converge();
        scenario.run_for(3 * TIMEOUT);

        scenario.inside(1, |server| {
            let (cluster, env) = server.core.cluster_and_env().unwrap();
            cluster.failover(cluster::FailoverKind::Plain, env).unwrap();
        });
        scenario.block_client_port(1);
        scenario.run_for(3 * TIMEOUT);
        assert!(scenario.is_primary(2) && scenario.has_logged("Refusing the manual failover"));
    });
}

/// A replica gives up a connection attempt and begins the next one in the same cron run, if its own
/// timeout is earlier than the kernel's. It must not take that moment for a working link.
#[test]
fn a_primary_behind_a_firewall_stays_impaired_while_its_replica_redials() {
    // The simulated kernel gives up on time, so only a fast clock makes the replica's timeout win.
    const FAST_CLOCK_PPM: i64 = 300_000;

    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 1, "cluster-replica-no-failover yes");
        simulated::host(1, |host| host.drift_ppm = FAST_CLOCK_PPM);
        scenario.run_for(3 * TIMEOUT);

        scenario.block_client_port(0);
        let is_impaired = || scenario.health(0) == NodeHealth::Impaired(Impairment::ClientPort);
        scenario.run_until("the impairment", 8 * TIMEOUT, is_impaired);
        scenario.run_for(8 * TIMEOUT);
        assert!(is_impaired() && !scenario.has_logged("no longer impaired"));
    });
}

/// Without a quorum, only the primary has what it has accepted since the link broke.
#[test]
fn a_primary_behind_a_firewall_hands_over_only_if_no_write_is_lost() {
    for_each_variant(&[false, true], 0..1, |has_own_write, seed| {
        let scenario = Scenario::formed(seed, 3, 1, "repl-ping-replica-period 1");
        scenario.order(0, "SET {b}other 1");
        scenario.run_for(TIMEOUT);

        for (from, to) in [(0, 3), (3, 0)] {
            net::impair(Link { from, to, port: Some(PORT) }, Defect::Cut);
        }
        if has_own_write {
            scenario.order(0, "SET {b}other 2");
        }
        scenario.run_for(2 * TIMEOUT);
        scenario.block_client_port(0);
        net::repair_all();
        scenario.run_for(8 * TIMEOUT);
        assert_eq!(scenario.is_primary(0), has_own_write);

        scenario.repair_machines();
        scenario.finish();
        let primary = scenario.owner(SLOT).unwrap();
        assert_eq!(
            scenario.call(primary, "GET {b}other").to_string(),
            if has_own_write { "2" } else { "1" }
        );
    });
}

/// Without a quorum, the successor could lack the write.
#[test]
fn a_replaced_primary_does_not_acknowledge_what_waited_for_its_disk() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "");
        simulated::suspend(0, Suspended::Workers);

        let reply = scenario.block_on(async {
            Connection::open(address(0), 3 * TIMEOUT).await?.call("SET {b}other 1").await
        });
        assert!(reply.is_ok_and(|reply| reply.is_error()) && scenario.is_primary(3));
        scenario.finish();
    });
}
