//! Nodes restart from their nodes.conf, some with another address.

use std::net::IpAddr;

use base::io::simulated::{self, HostId, Suspended, net};

use super::{MAX_WAIT, Scenario, TIMEOUT};
use crate::simulation::client::ask;
use crate::simulation::{
    BUS_PORT, PORT, address, combinations, for_each_seed, for_each_variant, ms,
};

/// The addresses that the nodes get when all of them move.
#[derive(Clone, Copy, Debug)]
enum NewAddresses {
    /// Each node gets the address of the next node.
    Rotated,
    Unused,
}

fn formed(seed: u64, shards: usize) -> Scenario {
    Scenario::formed(seed, shards, 0, "")
}

fn old_ip(node: HostId) -> IpAddr {
    address(node).ip()
}

fn unused_ip(node: HostId) -> IpAddr {
    [10, 1, 0, node as u8 + 1].into()
}

/// Stops the first nodes together, and starts them one after the other at these addresses.
fn restart_at(scenario: &Scenario, ips: &[IpAddr]) {
    for node in 0..ips.len() {
        scenario.stop(node, scenario.any_crash());
    }
    for (node, &ip) in ips.iter().enumerate() {
        net::set_ip(node, ip);
    }
    for node in 0..ips.len() {
        scenario.run_up_to(TIMEOUT);
        scenario.start(node);
    }
}

fn restart_all_elsewhere(scenario: &Scenario, addresses: NewAddresses) {
    let ip = match addresses {
        NewAddresses::Rotated => old_ip,
        NewAddresses::Unused => unused_ip,
    };
    let mut ips: Vec<IpAddr> = (0..scenario.count()).map(ip).collect();
    ips.rotate_left(1);
    restart_at(scenario, &ips);
}

#[test]
fn nodes_restart_one_after_the_other() {
    for_each_variant(&[3, 5], 0..1, |shards, seed| {
        let scenario = formed(seed, shards);
        scenario.disturb_network();
        for node in 0..scenario.count() {
            scenario.restart(node);
            scenario.run_up_to(TIMEOUT);
        }
        scenario.finish();
    });
}

#[test]
fn all_nodes_restart_together() {
    for_each_variant(&[3, 6], 0..1, |shards, seed| {
        let scenario = formed(seed, shards);
        restart_at(&scenario, &Vec::from_iter((0..scenario.count()).map(old_ip)));
        scenario.finish();
    });
}

#[test]
fn nodes_restart_with_a_new_address_or_port() {
    for_each_variant(&[4, 5], 0..1, |shards, seed| {
        let scenario = formed(seed, shards);
        scenario.configure(1, &format!("cluster-port {}", BUS_PORT + 1));
        restart_at(&scenario, &[unused_ip(0), old_ip(1)]);
        scenario.finish();
    });
}

#[test]
fn a_node_restarts_with_the_address_of_another() {
    for_each_variant(&[(3, true), (4, false)], 0..1, |(shards, swaps_addresses), seed| {
        let scenario = formed(seed, shards);
        let first = if swaps_addresses { old_ip(1) } else { unused_ip(0) };
        restart_at(&scenario, &[first, old_ip(0)]);
        scenario.finish();
    });
}

/// This happens to the pods of a Kubernetes StatefulSet. DNS returns the old addresses for a while.
#[test]
fn nodes_that_all_move_find_each_other_by_name() {
    let directives = ["cluster-announce-ip", "cluster-announce-hostname"];
    let variants = combinations(&directives, &[NewAddresses::Rotated, NewAddresses::Unused]);
    for_each_variant(&variants, 0..1, |(directive, addresses), seed| {
        let scenario = formed(seed, 3);

        for node in 0..scenario.count() {
            scenario.order(node, &format!("CONFIG SET {directive} host-{node}"));
            scenario.configure(node, &format!("{directive} host-{node}"));
        }
        scenario.wait_for_agreement();

        restart_all_elsewhere(&scenario, addresses);
        for node in 0..scenario.count() {
            scenario.run_up_to(TIMEOUT);
            net::update_dns(node);
        }
        scenario.finish();
    });
}

#[test]
fn nodes_that_all_move_find_each_other_after_a_meet() {
    let variants = [(3, NewAddresses::Rotated), (4, NewAddresses::Unused)];
    for_each_variant(&variants, 0..1, |(shards, addresses), seed| {
        let scenario = formed(seed, shards);

        restart_all_elsewhere(&scenario, addresses);
        scenario.run_for(TIMEOUT / 10);
        scenario.run_up_to(4 * TIMEOUT);

        for other in 1..scenario.count() {
            scenario.meet(0, other);
        }
        scenario.finish();
    });
}

/// The reply to a write is still waiting for the disk when a full sync resets the replication log
/// to a smaller offset.
#[test]
fn a_node_answers_writes_after_its_log_is_reset() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        let directives = "appendonly yes\nappendfsync always\nrepl-diskless-load swapdb";
        let [node, primary] = [(); 2].map(|()| scenario.add(directives));
        for node in [node, primary] {
            scenario.start_and_load(node);
        }

        scenario.order(node, &format!("SET long {}", "x".repeat(50_000)));
        scenario.order(primary, "SET copied 1");

        simulated::suspend(node, Suspended::Workers);
        scenario.begin(async move { _ = ask(node, "SET held 1").await });
        scenario.run_for(ms(10));

        scenario.order(node, &format!("REPLICAOF {} {PORT}", address(primary).ip()));
        let has_synced = || scenario.inside(node, |server| server.core.log.end() < 50_000);
        scenario.run_until("the snapshot", MAX_WAIT, has_synced);

        simulated::suspend(node, Suspended::Nothing);
        scenario.run_for(TIMEOUT);
        scenario.order(node, "REPLICAOF NO ONE");
        scenario.order(node, "SET later 1");
    });
}
