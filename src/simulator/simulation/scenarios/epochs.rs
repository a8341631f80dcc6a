//! Nodes with the same config epoch, nodes that claim the same slots, and terms without a winner.

use base::io::simulated::{self, Crash, HostId, Suspended};
use base::limits::SLOTS;
use base::slots::Slot;

use super::membership::complete_meetings;
use super::{MAX_WAIT, Scenario, TIMEOUT};
use crate::simulation::{NODES_CONF, combinations, for_each_seed, for_each_variant, ms};

/// The position of the config epoch in a line of nodes.conf.
const EPOCH_FIELD: usize = 6;

fn nodes_conf(node: HostId) -> String {
    let bytes = simulated::host(node, |host| host.disk.read(NODES_CONF).map(<[u8]>::to_vec));
    String::from_utf8(bytes.expect("the file exists")).expect("text")
}

/// Creates a stopped cluster in which all nodes have the same config epoch.
fn with_equal_epochs(seed: u64, shards: usize, epoch: u64) -> Scenario {
    let scenario = Scenario::formed(seed, shards, 0, "");
    let epoch = epoch.to_string();
    let change = |line: &str| {
        let mut fields: Vec<&str> = line.split(' ').collect();
        match fields[..2] {
            ["vars", "redisRustChecksum"] => return String::new(),
            ["vars", "currentEpoch"] => fields[2] = &epoch,
            ["vars", _] => {}
            _ => fields[EPOCH_FIELD] = &epoch,
        }
        fields.join(" ") + "\n"
    };

    for node in 0..scenario.count() {
        scenario.stop(node, Crash::Kill);
        let text: String = nodes_conf(node).lines().map(change).collect();
        simulated::host(node, |host| host.disk.write(NODES_CONF, text.as_bytes()));
    }
    scenario
}

#[test]
fn equal_epochs_become_different() {
    let variants = [(3, 0), (4, u32::MAX.into()), (5, 1), (8, 7)];
    for_each_variant(&variants, 0..1, |(shards, epoch), seed| {
        let scenario = with_equal_epochs(seed, shards, epoch);

        scenario.repair();
        scenario.disturb_network();
        scenario.run_up_to(3 * TIMEOUT);
        scenario.finish();
    });
}

#[test]
fn equal_epochs_become_different_in_spite_of_crashes() {
    for_each_variant(&[3, 6], 0..1, |shards, seed| {
        let scenario = with_equal_epochs(seed, shards, 3);

        for _ in 0..6 {
            scenario.repair();
            scenario.crash_within(scenario.below(scenario.count()), 12, scenario.any_crash());
            scenario.run_up_to(TIMEOUT / 2);
        }
        scenario.finish();
    });
}

/// The node cannot save the epochs that it learns or takes. After its restart, it learns them
/// again.
#[test]
fn equal_epochs_become_different_in_spite_of_a_full_disk() {
    let variants = combinations(&[false, true], &[false, true]);
    for_each_variant(&variants, 0..1, |(peer_restarts, disk_recovers), seed| {
        let scenario = with_equal_epochs(seed, 3, 5);

        scenario.start_and_load(0);
        simulated::host(0, |host| host.disk.capacity = Some(0));
        scenario.repair();
        scenario.wait_for_agreement();
        assert!(scenario.server_log(0).iter().any(|line| line.contains("Cannot write nodes.conf")));

        if peer_restarts {
            scenario.restart(1);
        }
        if disk_recovers {
            simulated::host(0, |host| host.disk.repair());
            scenario.run_up_to(ms(1500));
        }

        scenario.stop(0, scenario.any_crash());
        simulated::host(0, |host| host.disk.repair());
        scenario.finish();

        let text = nodes_conf(0);
        let epoch = scenario.cluster(0, |c| c.me().config_epoch);
        let line = text.lines().find(|line| line.contains("myself")).expect("its own line");
        assert_eq!(line.split(' ').nth(EPOCH_FIELD), Some(&epoch.to_string()[..]));
    });
}

/// Several nodes own the same slots before they meet.
#[test]
fn a_contested_slot_goes_to_one_of_its_owners() {
    for_each_variant(&[2, 3, 4, 5, 6, 7], 0..1, |nodes, seed| {
        let scenario = Scenario::new(seed, nodes, "");
        let claim = |node| {
            let first = scenario.below(SLOTS);
            let last = first + scenario.below(SLOTS - first);
            scenario.start_and_load(node);
            scenario.order(node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"));
            first as u16..=last as u16
        };
        let claims: Vec<_> = (0..scenario.count()).map(claim).collect();

        scenario.disturb_network();
        for node in 1..scenario.count() {
            scenario.meet(node, scenario.below(node));
        }
        complete_meetings(&scenario);
        scenario.repair_network();
        scenario.wait_for_agreement();

        let ids: Vec<_> = (0..scenario.count()).map(|node| scenario.id(node)).collect();
        scenario.cluster(0, |cluster| {
            for slot in claims.iter().cloned().flatten() {
                let owner =
                    cluster.slots().owner(Slot(slot)).map(|owner| cluster.nodes()[owner].id);
                let owner = ids.iter().position(|&id| Some(id) == owner);
                assert!(owner.is_some_and(|owner| claims[owner].contains(&slot)), "slot {slot}");
            }
        });
    });
}

/// Makes the slot map in nodes.conf name a later term for `shard`, whose winner nobody knows.
fn add_term_without_winner(node: HostId, shard: &str) {
    let text = nodes_conf(node);
    let terms_at = text.find(r#"\"terms\":{"#).expect("a slot map");
    let label = format!(r#"\"{shard}\":"#);
    let start = terms_at + text[terms_at..].find(&label).expect("a term") + label.len();
    let digits = text[start..].bytes().take_while(u8::is_ascii_digit).count();
    let term: u64 = text[start..start + digits].parse().expect("a number");

    let text = format!("{}{}{}", &text[..start], term + 1, &text[start + digits..]);
    let lines = text.lines().filter(|line| !line.starts_with("vars redisRustChecksum"));
    let text: String = lines.map(|line| format!("{line}\n")).collect();
    simulated::host(node, |host| host.disk.write(NODES_CONF, text.as_bytes()));
}

/// Restarts all nodes except `absent`, with a slot map that names a later term for the first shard.
/// This happens if the winner and its voters lose their volumes after their slot map has spread.
/// Returns the former primary, which must not serve while `absent` could be that winner.
fn lose_successor(scenario: &Scenario, shards: usize, absent: HostId) -> HostId {
    let primary = shards;
    scenario.order(primary, "CLUSTER FAILOVER TAKEOVER");
    scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(primary));
    scenario.converge();

    let shard = scenario.call(primary, "CLUSTER MYSHARDID").to_string();
    for node in scenario.hosts() {
        scenario.stop(node, Crash::Kill);
    }
    add_term_without_winner(primary, &shard);
    for node in scenario.hosts().filter(|&node| node != absent) {
        scenario.start(node);
    }

    scenario.run_for(10 * TIMEOUT);
    assert!(scenario.cluster(primary, |cluster| cluster.router().is_replaced()));
    for node in scenario.running() {
        let status = scenario.call(node, "CLUSTER AUTOPILOT STATUS").to_string();
        assert!(status.contains("by a node that it does not know"), "{status}");
    }
    primary
}

/// The absent node is a replica of the primary, or was last seen in another shard. It may have
/// changed shards since.
#[test]
fn a_primary_serves_again_if_its_successor_is_gone_but_its_replicas_are_not() {
    for_each_variant(&[(1, 2), (3, 6), (3, 7)], 0..1, |(shards, absent), seed| {
        let scenario = Scenario::formed(seed, shards, 2, "cluster-allow-replica-migration no");
        lose_successor(&scenario, shards, absent);

        scenario.start(absent);
        scenario.run_until("a write", MAX_WAIT, || scenario.write("b"));
        scenario.finish();
    });
}

/// The news that its successor is gone waits in the sockets of a suspended primary, while one of
/// its replicas is elected and accepts writes.
#[test]
fn old_news_of_a_lost_successor_deposes_no_elected_replica() {
    for_each_seed(0..4, |seed| {
        let (shards, replicas) = (3, [0, 6]);
        let scenario = Scenario::formed(seed, shards, 2, "cluster-allow-replica-migration no");
        let primary = lose_successor(&scenario, shards, replicas[1]);

        // The other nodes answer the primary's delayed pings when they have heard from all nodes.
        let others: Vec<_> = scenario.hosts().filter(|&node| node != primary).collect();
        scenario.cut(&[primary], &others);
        scenario.start(replicas[1]);
        scenario.run_for(TIMEOUT * 3 / 4);
        simulated::suspend(primary, Suspended::All);
        scenario.repair_network();

        let successor = || replicas.into_iter().find(|&node| scenario.is_primary(node));
        scenario.run_until("the failover", MAX_WAIT, || successor().is_some());
        scenario.run_until("a write", MAX_WAIT, || scenario.write("b"));
        let winner = successor();
        scenario.run_for(TIMEOUT);

        simulated::suspend(primary, Suspended::Nothing);
        scenario.run_for(5 * TIMEOUT);
        assert_eq!(successor(), winner);
        scenario.finish();
    });
}
