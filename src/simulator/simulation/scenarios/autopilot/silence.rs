//! The autopilot must not assume that a node has lost its data merely because it is slow,
//! unreachable or at a new address.

use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId};
use cluster::Cluster;
use cluster::autopilot;

use super::SLOT;
use crate::simulation::scenarios::{ASYNC, MAX_WAIT, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{PORT, address, for_each_seed, for_each_variant, ms};

impl Scenario {
    /// The primary of the shard with [`SLOT`], and its two replicas.
    fn three_nodes(&self) -> [HostId; 3] {
        let primary = self.owner(SLOT).unwrap();
        let mut nodes = self.shard_of(SLOT);
        nodes.sort_by_key(|&node| node != primary);
        nodes.try_into().unwrap()
    }

    /// Writes 20 keys that the replica `behind` does not get.
    fn write_without(&self, primary: HostId, behind: HostId) {
        net::impair(Link { from: primary, to: behind, port: Some(PORT) }, Defect::Cut);
        self.fill("{b}late", 20);
        self.run_for(ms(100));
    }

    fn separate(&self, some: &[HostId]) {
        let others: Vec<HostId> = (0..self.count()).filter(|node| !some.contains(node)).collect();
        self.cut(some, &others);
        self.cut(&others, some);
    }
}

#[test]
fn a_shard_waits_for_a_replica_that_loads() {
    for_each_variant(&[1, 3], 0..1, |shards, seed| {
        let scenario = Scenario::bootstrapped(seed, shards, 2, QUORUM);
        let [primary, holder, behind] = scenario.three_nodes();
        scenario.fill("{b}old", 100);
        scenario.order(holder, "BGREWRITEAOF");
        scenario.write_without(primary, behind);

        scenario.stop(holder, Crash::Kill);
        scenario.lose_volume(primary);
        scenario
            .configure(holder, "key-load-delay 80000\nloading-process-events-interval-bytes 1024");
        scenario.start(holder);
        scenario.start(primary);

        scenario.run_for(6 * TIMEOUT);
        assert_eq!(scenario.call(holder, "INFO persistence").field("loading"), "1");
        assert!(!scenario.is_primary(behind));

        scenario.order(holder, "CONFIG SET key-load-delay 0");
        scenario.repair_network();
        scenario.wait_until_settled(shards);
        assert_eq!(scenario.count_keys("{b}late"), 20);
    });
}

/// The nodes of the only shard vote on each other's failures, but the spare is not one of them.
#[test]
fn the_only_shard_forgets_a_dead_spare() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, "");
        scenario.grow(1);
        scenario.wait_until_settled(1);
        assert!(scenario.is_primary(3) && !scenario.cluster(3, Cluster::has_slots));

        scenario.stop(3, Crash::Kill);
        scenario.wait_until_settled(1);
    });
}

/// While a replica is down, its shard elects another primary and is then dissolved. The old primary
/// leaves, and the new one becomes a spare.
#[test]
fn a_replica_gets_a_new_role_if_its_shard_has_ended_meanwhile() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 2, QUORUM);
        let [primary, successor, absent] = scenario.three_nodes();

        scenario.stop(absent, Crash::Kill);
        scenario.order(successor, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(successor));
        scenario.run_for(TIMEOUT);

        scenario.order(primary, "CLUSTER LEAVE");
        let has_left = || scenario.cluster(primary, |cluster| cluster.peers().has_left_cluster());
        scenario.run_until("the end of the shard", MAX_WAIT, has_left);
        scenario.wait_until_settled(1);

        scenario.start(absent);
        scenario.wait_until_settled(1);
    });
}

/// A spare becomes a replica and dies. The planner hears of its new role, but its primary does not.
#[test]
fn a_primary_forgets_a_replica_that_has_never_reached_it() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 2, "");
        scenario.grow(1);
        scenario.wait_until_settled(2);

        let plans = |node| {
            scenario.cluster(node, |cluster| autopilot::planner(cluster) == Some(cluster.myself()))
        };
        let primary = scenario.primaries().into_iter().find(|&node| !plans(node)).unwrap();

        scenario.cut(&[6], &[primary]);
        scenario.order(6, &format!("CLUSTER REPLICATE {}", scenario.id(primary)));
        scenario.run_for(TIMEOUT / 2);
        scenario.stop(6, Crash::PowerLoss);
        scenario.run_for(3 * TIMEOUT);

        scenario.repair_network();
        scenario.wait_until_settled(2);
    });
}

/// The two members that have the latest writes are down, and a new node starts under their host
/// name. The third member either shares that name too, or has its own.
#[test]
fn a_node_with_a_shared_host_name_answers_for_nobody() {
    for_each_variant(&[false, true], 0..1, |has_own_name, seed| {
        let shared = "cluster-announce-hostname balancer";
        let scenario = Scenario::bootstrapped(seed, 1, 2, &format!("{QUORUM}\n{shared}"));
        let [primary, holder, behind] = scenario.three_nodes();
        if has_own_name {
            scenario.order(behind, "CONFIG SET cluster-announce-hostname other");
        }

        scenario.write_without(primary, behind);
        for node in [primary, holder] {
            scenario.stop(node, Crash::PowerLoss);
        }

        scenario.run_for(3 * TIMEOUT);
        scenario.launch(&scenario.directives(0));
        scenario.run_for(5 * TIMEOUT);

        scenario.repair();
        scenario.wait_until_settled(1);
        assert_eq!(scenario.count_keys("{b}late"), 20);
    });
}

/// A primary leaves, which dissolves its shard. As soon as the shard has given away its last slot,
/// one node is isolated for ten node timeouts: a replica of that shard if it has any, otherwise the
/// primary of another shard.
#[test]
fn a_node_that_has_missed_a_leave_does_not_undo_it() {
    for_each_variant(&[(2, 2, QUORUM), (4, 0, ASYNC)], 0..1, |(shards, replicas, more), seed| {
        let scenario = Scenario::bootstrapped(seed, shards, replicas, more);
        let leaver = scenario.owner(SLOT).unwrap();
        let nodes = if replicas > 0 { scenario.shard_of(SLOT) } else { scenario.primaries() };
        let absent = nodes.into_iter().rfind(|&node| node != leaver).unwrap();

        scenario.order(leaver, "CLUSTER LEAVE");
        let is_due = || match replicas {
            0 => !scenario.cluster(leaver, Cluster::has_slots),
            _ => scenario.cluster(absent, |cluster| !cluster.slot_states().kept_slots().is_empty()),
        };
        assert!(simulated::run_until(simulated::now() + MAX_WAIT, is_due));

        scenario.separate(&[absent]);
        scenario.run_for(10 * TIMEOUT);

        scenario.repair_network();
        scenario.wait_until_settled(shards - 1);
        assert!(scenario.cluster(leaver, |cluster| cluster.peers().has_left_cluster()));
    });
}

/// An application loads its library on the primary, which has just started with an empty volume.
#[test]
fn a_library_does_not_keep_a_new_node_outside() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, QUORUM);
        let [primary, ..] = scenario.three_nodes();

        scenario.lose_volume(primary);
        scenario.separate(&[primary]);
        scenario.start_and_load(primary);

        let library = "\"#!lua name=l\\nredis.register_function('f', function() end)\"";
        assert!(scenario.call(primary, &format!("FUNCTION LOAD {library}")).is_error());

        scenario.repair_network();
        scenario.wait_until_settled(1);
    });
}

/// Nodes of another shard restart at the addresses of two members that are down.
#[test]
fn a_node_at_the_address_of_a_member_does_not_answer_for_it() {
    // A host name that all nodes share identifies a node no better than having none.
    for_each_variant(&["''", "balancer"], 0..1, |hostname, seed| {
        let more = format!("{QUORUM}\ncluster-announce-hostname {hostname}");
        let scenario = Scenario::bootstrapped(seed, 3, 2, &more);
        let [primary, holder, behind] = scenario.three_nodes();
        scenario.write_without(primary, behind);

        let others =
            (0..9).filter(|&node| !scenario.is_primary(node) && ![holder, behind].contains(&node));
        for (node, other) in [primary, holder].into_iter().zip(others.collect::<Vec<_>>()) {
            let ip = address(node).ip();
            let other_ip = address(other).ip();
            scenario.stop(node, Crash::PowerLoss);
            scenario.stop(other, Crash::Kill);
            net::set_ip(other, ip);
            net::set_ip(node, other_ip);
            net::update_dns(node);
            net::update_dns(other);
            scenario.start(other);
        }

        scenario.run_for(10 * TIMEOUT);
        scenario.repair();
        let repaired = simulated::now();
        scenario.wait_until_settled(3);
        assert!(simulated::now() - repaired < 10 * TIMEOUT, "the links keep closing");
        assert!(!scenario.has_logged("empty volume"));
    });
}

/// The other shards get new primaries first. These must learn the members of the first shard from
/// its nodes, because all voters that knew them are gone.
#[test]
fn the_survivors_elect_the_member_with_the_writes() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 2, QUORUM);
        let [primary, _, behind] = scenario.three_nodes();
        scenario.write_without(primary, behind);

        let lost = scenario.primaries();
        for &node in &lost {
            scenario.lose_volume(node);
        }

        scenario.repair();
        scenario.wait_until_settled(3);
        assert_eq!(scenario.count_keys("{b}late"), 20);
        assert!(!scenario.has_logged("does not ask the members"));
    });
}

/// The new shard is lost for good between the transfer offer and its accept, so only the source has
/// the keys.
#[test]
fn a_slot_offered_to_a_lost_shard_returns_to_the_migration_source() {
    for_each_variant(&[0, 1, 2], 0..1, |asked_node, seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 0, "");
        let old = scenario.running();
        for &node in &old {
            scenario.order(node, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        }

        scenario.grow(1);
        let is_ready = |node: &HostId| {
            scenario.call(*node, "CLUSTER GETSLOTMIGRATIONS").to_string().contains("over-granted")
        };
        scenario.run_until("a migration", MAX_WAIT, || old.iter().any(is_ready));
        let source = old.iter().copied().find(is_ready).unwrap();

        let count =
            || scenario.cluster(source, |cluster| cluster.slots().count_of(cluster.myself()));
        let before = count();

        scenario.separate(&[old.len()]);
        scenario.order(source, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
        scenario.run_for(10 * TIMEOUT);
        assert!(count() < before);

        scenario.call(old[asked_node], "CLUSTER AUTOPILOT REPLACE-LOST");
        scenario.run_until("the return", 2 * TIMEOUT, || count() == before);
    });
}

#[test]
fn a_new_shard_that_is_cut_off_with_a_pending_offer_is_not_forgotten() {
    for_each_variant(&[(2, QUORUM), (0, ASYNC)], 0..1, |(replicas, mode), seed| {
        let scenario = Scenario::bootstrapped(seed, 3, replicas, mode);
        let old = scenario.running();
        let planner = |cluster: &Cluster| autopilot::planner(cluster) == Some(cluster.myself());
        for &node in &old {
            scenario.order(node, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        }

        scenario.grow(1 + replicas);
        let is_ready = |node: &HostId| {
            let jobs = scenario.call(*node, "CLUSTER GETSLOTMIGRATIONS").to_string();
            jobs.contains("failover-granted") && !scenario.cluster(*node, planner)
        };
        scenario.run_until("a migration", MAX_WAIT, || old.iter().any(is_ready));
        let source = old.iter().copied().find(is_ready).unwrap();

        let new = Vec::from_iter(old.len()..scenario.count());
        scenario.cut(&new, &old);
        scenario.order(source, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
        let has_slots = || new.iter().any(|&node| scenario.cluster(node, Cluster::has_slots));
        scenario.run_until("the target takes the slots", MAX_WAIT, has_slots);

        scenario.cut(&old, &new);
        scenario.run_for(10 * TIMEOUT);
        assert!(scenario.cluster(source, |cluster| cluster.moves().has_pending_moves()));
        assert_eq!(scenario.cluster(source, |cluster| cluster.nodes().len()), scenario.count());

        scenario.repair();
        for &node in &old {
            scenario.order(node, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
        }
        scenario.wait_until_settled(4);
    });
}

#[test]
fn a_silent_shard_in_quorum_mode_is_not_replaced() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(
            seed,
            3,
            1,
            &format!("{QUORUM}\ncluster-replace-lost-shards yes"),
        );
        scenario.fill("{b}", 10);

        scenario.separate(&scenario.shard_of(SLOT));
        scenario.run_for(10 * TIMEOUT);

        scenario.repair();
        scenario.wait_until_settled(3);
        assert_eq!(scenario.count_keys("{b}"), 10);
    });
}

#[test]
fn a_forgotten_spare_joins_again_although_no_seed_names_it() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, "");
        scenario.grow(1);
        scenario.wait_until_settled(3);

        simulated::host(6, |host| host.is_in_service = false);
        scenario.separate(&[6]);
        scenario
            .run_until("the node is forgotten", MAX_WAIT, || scenario.has_logged("is forgotten"));
        scenario.run_for(5 * TIMEOUT);

        scenario.repair();
        scenario.wait_until_settled(3);
    });
}
