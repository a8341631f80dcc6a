//! Members restart while one of three is missing. Whether the shard can serve depends on what their
//! files prove.

use base::io::simulated::Suspended;
use base::io::simulated::disk::Volume;

use super::*;

const EVERYSEC: &str = "appendfsync everysec";
const SNAPSHOTS: &str = "appendonly no\nsave 900 1";

impl Scenario {
    /// A cluster of one shard, whose primary is node 0.
    fn of_three(seed: u64, directives: &str) -> Scenario {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{QUORUM}\n{directives}"));
        scenario.wait_for_members(0, 3);
        scenario
    }

    /// Stops a node with the given crash, or with a clean shutdown if `how` is `None`.
    fn end(&self, node: HostId, how: Option<Crash>) {
        match how {
            Some(how) => simulated::crash(node, how),
            None => _ = self.try_call(node, "SHUTDOWN NOW"),
        }
        self.run_until("the end of the process", MAX_WAIT, || self.has_ended(node));
    }

    fn is_complete(&self, node: HostId) -> bool {
        self.cluster(node, |cluster| cluster.role().shard().is_complete())
    }

    /// Commits a write that node 2 misses, then kills node 0 and stops node 1. The callers arrange
    /// for node 1 to lose the write.
    fn write_with_node_1(&self, how: Option<Crash>) {
        self.cut_port(0, 2, PORT);
        self.wait_for_write();
        self.stop(0, Crash::Kill);
        self.end(1, how);
    }

    #[track_caller]
    fn assert_waits_for_node_0(&self) {
        self.start(1);
        self.run_for(4 * TIMEOUT);
        assert!(!self.is_complete(1) && !self.is_primary(1) && !self.is_primary(2));
        self.finish();
    }
}

#[test]
fn two_of_three_members_serve_from_complete_files() {
    let ends = [
        ("", Some(Crash::PowerLoss)),
        (EVERYSEC, Some(Crash::Kill)),
        (EVERYSEC, None),
        (SNAPSHOTS, None),
    ];
    for_each_variant(&ends, 0..1, |(directives, how), seed| {
        let scenario = Scenario::of_three(seed, directives);
        for node in 0..3 {
            scenario.order(node, "BGREWRITEAOF");
        }
        scenario.run_client(ms(300));

        let missing = scenario.below(3);
        let others = (0..3).filter(|&node| node != missing);
        scenario.stop(missing, Crash::Kill);

        // The second restart comes before the members count as complete.
        for _ in 0..2 {
            scenario.run_for(TIMEOUT / 4);
            for node in others.clone() {
                scenario.end(node, how);
                simulated::crash(node, how.unwrap_or(Crash::PowerLoss));
            }
            for node in others.clone() {
                scenario.start_and_load(node);
            }
        }

        scenario.run_for(TIMEOUT / 2);
        assert!(!others.clone().any(|node| scenario.is_complete(node)));
        scenario.run_until("a write is acknowledged", 4 * TIMEOUT, || scenario.write("b"));
        scenario.finish();
    });
}

#[test]
fn a_member_revokes_its_durability_marker_before_it_acks_with_weaker_persistence() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Change {
        NoFsync,
        NoAofOnFullDisk,
        RestartWithoutAof,
    }

    let variants = [Change::NoFsync, Change::NoAofOnFullDisk, Change::RestartWithoutAof];
    for_each_variant(&variants, 0..1, |change, seed| {
        let scenario = Scenario::of_three(seed, "");

        scenario.cut_port(0, 2, PORT);
        match change {
            Change::NoFsync => scenario.order(1, "CONFIG SET appendfsync no"),
            Change::NoAofOnFullDisk => {
                simulated::suspend(1, Suspended::Workers);
                simulated::host(1, |host| host.disk.capacity = Some(0));
                scenario.order(1, "CONFIG SET appendonly no");
                assert_eq!(scenario.read(0, &["SET {b}early 1"]), None);
                simulated::suspend(1, Suspended::Nothing);
            }
            Change::RestartWithoutAof => {
                scenario.end(1, None);
                scenario.configure(1, "appendonly no");
                scenario.start(1);
                scenario.configure(1, "appendonly yes");
            }
        }

        scenario.write_with_node_1(Some(Crash::PowerLoss));
        simulated::host(1, |host| host.disk.repair());
        scenario.assert_waits_for_node_0();
    });
}

#[test]
fn a_final_snapshot_counts_only_for_the_next_start() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::of_three(seed, "");

        scenario.order(1, "CONFIG SET appendonly no save '900 1'");
        scenario.configure(1, SNAPSHOTS);
        scenario.end(1, None);
        scenario.start(1);

        scenario.write_with_node_1(Some(Crash::Kill));
        scenario.assert_waits_for_node_0();
    });
}

/// An operator either restores a backup, or overwrites the AOF in place.
#[test]
fn older_files_make_no_member_complete() {
    for_each_variant(&[true, false], 0..1, |is_restored, seed| {
        let scenario = Scenario::of_three(seed, "");
        scenario.run_for(ms(100));
        let backup: Volume = simulated::host(1, |host| host.disk.clone());

        if is_restored {
            scenario.write_with_node_1(Some(Crash::Kill));
            scenario.restore_data_files(1, backup);
        } else {
            scenario.write_with_node_1(None);
            simulated::host(1, |host| {
                let new = std::mem::replace(&mut host.disk, backup.without_open_files());
                for path in [NODES_CONF, "/data/nodes.conf.voucher"] {
                    host.disk.write(path, new.read(path).expect("a file"));
                }
            });
        }

        scenario.assert_waits_for_node_0();
    });
}

#[test]
fn a_restarted_member_waits_for_the_lease_of_a_primary_with_a_longer_timeout() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::of_three(seed, "");
        scenario.order(0, "CONFIG SET cluster-node-timeout 8000");
        scenario.run_for(2 * TIMEOUT);

        scenario.isolate(&[0]);
        for node in [1, 2] {
            scenario.stop(node, Crash::Kill);
            scenario.start(node);
        }

        scenario.run_until("a successor", MAX_WAIT, || {
            scenario.is_primary(1) || scenario.is_primary(2)
        });
        assert_eq!(scenario.shard_field(0, "shard_lease"), "0");
    });
}

/// Node 1 has its files, and the added node has none.
#[test]
fn members_start_on_full_volumes() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::of_three(seed, "");

        scenario.stop(1, Crash::Kill);
        let nodes = [1, scenario.add_host(QUORUM)];
        for node in nodes {
            simulated::host(node, |host| host.disk.capacity = Some(0));
            scenario.start_and_load(node);
        }

        scenario.wait_for_write();
        for &node in &nodes {
            simulated::host(node, |host| host.disk.repair());
        }
        scenario.meet(nodes[1], 0);
        scenario.finish();
    });
}
