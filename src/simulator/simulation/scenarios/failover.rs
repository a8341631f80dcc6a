//! Primaries fail, and their replicas take over.

use std::time::Duration;

use base::io::simulated::disk::Volume;
use base::io::simulated::{self, Crash, HostId, Suspended};

use super::{MAX_WAIT, QUORUM, Scenario, TAGS, TIMEOUT, slot_of};
use crate::simulation::history::Anomaly;
use crate::simulation::{ask, combinations, for_each_seed, for_each_variant, ms};

/// The longest time that a slot may be without a primary if nothing else fails. A ping is due
/// within one node timeout and is considered lost after another; the election adds a little more.
const OUTAGE_MAX: Duration = TIMEOUT.saturating_mul(2).saturating_add(ms(1000));
/// Without `min-replicas-to-ack`, a failover may lose the latest writes.
const LOSSES: &[Anomaly] = &[Anomaly::LostWrite, Anomaly::VanishedWrite, Anomaly::StaleRead];

fn backup(node: HostId) -> Volume {
    simulated::host(node, |host| host.disk.clone())
}

/// Simulates a power loss in which the node loses all writes made after `backup`.
fn lose_writes(scenario: &Scenario, node: HostId, backup: Volume) {
    scenario.stop(node, Crash::PowerLoss);
    scenario.restore_data_files(node, backup);
}

fn write_to_all_tags(scenario: &Scenario) {
    for tag in TAGS {
        scenario.run_until("a write", MAX_WAIT, || scenario.write(tag));
    }
}

/// One of three primaries dies, or two of five at the same time.
#[test]
fn replicas_replace_dead_primaries_in_time() {
    #[derive(Clone, Copy, Debug)]
    struct Failure {
        shards: usize,
        replicas: usize,
        dead: usize,
        how: Crash,
        is_quiet: bool,
    }

    let variants = [
        Failure { shards: 3, replicas: 2, dead: 1, how: Crash::Kill, is_quiet: false },
        Failure { shards: 3, replicas: 3, dead: 1, how: Crash::PowerLoss, is_quiet: true },
        Failure { shards: 5, replicas: 1, dead: 2, how: Crash::PowerLoss, is_quiet: false },
        Failure { shards: 5, replicas: 1, dead: 2, how: Crash::Kill, is_quiet: true },
    ];
    for_each_variant(&variants, 0..1, |Failure { shards, replicas, dead, how, is_quiet }, seed| {
        let scenario = Scenario::formed(seed, shards, replicas, "");

        if !is_quiet {
            scenario.begin_client(ms(400));
        }
        scenario.run_for(ms(200));

        for node in 0..dead {
            simulated::crash(node, how);
        }

        let is_served = |tag| {
            let Some(owner) = scenario.owner(slot_of(tag)) else { return false };
            let write = async move { ask(owner, &format!("SET {{{tag}}}probe 1")).await };
            scenario.block_on(write).is_ok_and(|reply| !reply.is_error())
        };
        scenario.run_until("the failover", OUTAGE_MAX, || TAGS.into_iter().all(is_served));
        scenario.finish_with(if is_quiet { &[] } else { LOSSES });
    });
}

/// All clocks are ten minutes ahead for a moment. Then they are corrected, and a primary dies.
#[test]
fn wall_clock_jumps_do_not_affect_timers() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "");

        scenario.order(0, "CLIENT PAUSE 500 WRITE");
        for offset_us in [600_000_000, 0] {
            for node in 0..6 {
                simulated::host(node, |host| host.clock_offset_us = offset_us);
            }
            scenario.run_for(ms(200));
            let pause = scenario.look(0, |server| server.core.clients.pause().until_ms());
            assert!(pause.flatten().is_some(), "the pause goes on");
        }

        scenario.stop(1, Crash::Kill);
        scenario.run_until("the failover", OUTAGE_MAX, || scenario.is_primary(4));
        scenario.finish();
    });
}

#[test]
fn a_manual_failover_loses_no_write() {
    for_each_variant(&[1, 2], 0..1, |replicas, seed| {
        let scenario = Scenario::formed(seed, 3, replicas, "");

        for replica in [3, 0] {
            scenario.begin_client(TIMEOUT);
            scenario.run_up_to(TIMEOUT / 2);
            scenario.order(replica, "CLUSTER FAILOVER");
            scenario.run_until("the failover", TIMEOUT, || scenario.is_primary(replica));
            scenario.wait_for_agreement();
            scenario.converge();
        }

        scenario.finish();
    });
}

/// Otherwise the winner would rewrite its files from partially loaded data.
#[test]
fn a_replica_takes_over_only_after_it_has_loaded_its_files() {
    for_each_seed(0..1, |seed| {
        let directives = "appendonly yes\ncluster-replica-validity-factor 0";
        let scenario = Scenario::formed(seed, 3, 1, directives);
        for key in 0..100 {
            scenario.order(0, &format!("SET {{b}}{key} {key:0100}"));
        }
        scenario.order(3, "BGREWRITEAOF");
        scenario.run_for(2 * TIMEOUT);
        let keys = scenario.keys_in(0, slot_of("b"));

        for node in [3, 0] {
            scenario.stop(node, Crash::Kill);
        }
        scenario.configure(3, "key-load-delay 80000\nloading-process-events-interval-bytes 1024");
        scenario.start(3);
        scenario.run_for(4 * TIMEOUT);

        assert_eq!(scenario.call(3, "INFO persistence").field("loading"), "1");
        assert!(!scenario.is_primary(3));

        scenario.order(3, "CONFIG SET key-load-delay 0");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        assert_eq!(scenario.keys_in(3, slot_of("b")), keys);
    });
}

/// The primary may start again before the other nodes mark it as failed.
#[test]
fn a_primary_returns_without_its_latest_writes() {
    for_each_variant(&[1, 2], 0..1, |replicas, seed| {
        let scenario = Scenario::formed(seed, 3, replicas, QUORUM);
        let old = backup(0);
        write_to_all_tags(&scenario);

        lose_writes(&scenario, 0, old);
        scenario.run_up_to(2 * TIMEOUT);
        scenario.finish();
    });
}

/// The only member of a shard that keeps all writes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Holder {
    Primary,
    Replica,
}

/// What is left of the data files of the other members.
#[derive(Clone, Copy, Debug, PartialEq)]
enum OtherFiles {
    Outdated,
    /// At least one member has none.
    Missing,
}

/// All nodes of a shard but one lose writes. That one is either suspended for a while or restarted
/// with all its data.
///
/// If more than `acks` members have lost writes, a replica cannot prove that it has all of them. If
/// files are missing too, they may still turn up, so the shard must wait for an operator.
#[test]
fn one_complete_copy_keeps_all_writes() {
    let shards = [
        // Replicas, acks, the complete copy, and the other copies.
        (1, 1, Holder::Primary, OtherFiles::Outdated),
        (1, 1, Holder::Replica, OtherFiles::Missing),
        (2, 1, Holder::Primary, OtherFiles::Missing),
        (2, 1, Holder::Replica, OtherFiles::Outdated),
        (2, 2, Holder::Replica, OtherFiles::Missing),
        (3, 1, Holder::Replica, OtherFiles::Missing),
        (3, 2, Holder::Replica, OtherFiles::Missing),
        (3, 3, Holder::Replica, OtherFiles::Outdated),
    ];
    let variants = combinations(&shards, &[false, true]);
    for_each_variant(&variants, 0..1, |((replicas, acks, role, files), holder_restarts), seed| {
        let scenario = Scenario::formed(seed, 3, replicas, &format!("min-replicas-to-ack {acks}"));
        let shard: Vec<HostId> = (0..=replicas).map(|member| 3 * member).collect();
        let holder = match role {
            Holder::Primary => shard[0],
            Holder::Replica => shard[1 + scenario.below(replicas)],
        };

        let others = shard.iter().filter(|&&node| node != holder);
        let mut backups: Vec<_> = others.map(|&node| (node, backup(node))).collect();
        if files == OtherFiles::Missing {
            backups.rotate_left(scenario.below(replicas));
            for (_, volume) in &mut backups[..=scenario.below(replicas)] {
                *volume = Volume::default();
            }
        }

        write_to_all_tags(&scenario);
        scenario.converge();
        for (node, old) in backups {
            lose_writes(&scenario, node, old);
        }

        if holder_restarts {
            scenario.stop(holder, Crash::Kill);
        } else {
            simulated::suspend(holder, Suspended::All);
        }
        let restarts = |&node: &HostId| scenario.has_ended(node) && !scenario.one_in(4);
        for node in shard.into_iter().filter(restarts) {
            scenario.start(node);
        }

        scenario.begin_client(5 * TIMEOUT);
        scenario.run_for(4 * TIMEOUT);

        if replicas > acks && role == Holder::Replica && files == OtherFiles::Missing {
            scenario.repair();
            let is_named = || scenario.warns(holder, "send CLUSTER FAILOVER FORCE to this node");
            let waits = || scenario.cluster(holder, |cluster| cluster.role().awaits_operator());
            scenario.run_until("the health issue", MAX_WAIT, || waits() && is_named());
            assert!(!scenario.write("b"));
            scenario.order(holder, "CLUSTER FAILOVER FORCE");
        }
        scenario.finish();
    });
}

/// A replica takes over, and then loses a part of its data. Only the former primary has all writes.
#[test]
fn a_successor_that_has_lost_writes_waits() {
    for_each_seed(0..4, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let old = backup(3);
        write_to_all_tags(&scenario);

        scenario.stop(0, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.run_for(TIMEOUT / 2);

        lose_writes(&scenario, 3, old);
        scenario.start(3);
        scenario.run_for(3 * TIMEOUT);

        assert!(
            scenario.cluster(3, |cluster| cluster.role().is_recovering()),
            "node 3 lacks writes and serves"
        );
        scenario.finish();
    });
}

/// `random` has more faults, but no forced failovers, and it does not compare the nodes' views.
#[test]
fn the_nodes_agree_after_many_failovers() {
    for_each_variant(&[1, 2], 0..1, |replicas, seed| {
        let scenario = Scenario::formed(seed, 3, replicas, "");
        scenario.disturb_network();
        scenario.begin_client(6 * TIMEOUT);

        for _ in 0..12 {
            let [node, other] = [(); 2].map(|()| scenario.below(scenario.count()));
            match scenario.below(6) {
                0 => scenario.crash_within(node, 5, scenario.any_crash()),
                1 => scenario.cut(&[node], &[other]),
                2 => simulated::suspend(node, Suspended::All),
                3 => scenario.repair(),
                _ => scenario.begin(async move { _ = ask(node, "CLUSTER FAILOVER FORCE").await }),
            }
            scenario.run_up_to(TIMEOUT);
        }

        scenario.finish_with(LOSSES);
    });
}

#[test]
fn a_replica_does_not_take_over_a_shard_that_its_nodes_conf_lacks() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "appendonly no\nrepl-diskless-load swapdb");

        simulated::host(3, |host| host.disk.capacity = Some(0));
        scenario.order(3, &format!("CLUSTER REPLICATE {}", scenario.id(1)));
        scenario.run_for(5 * TIMEOUT);
        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_for(2 * TIMEOUT);

        assert!(!scenario.is_primary(3));

        simulated::host(3, |host| host.disk.repair());
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.finish();
    });
}
