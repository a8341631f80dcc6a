//! Node identity when addresses are reused and volumes are copied.

use std::ops::Range;

use base::io::simulated::disk::Volume;
use base::io::simulated::net::{self, Link};
use base::io::simulated::{self, Crash, HostId};
use base::slots::Slot;
use cluster::Cluster;

use super::{SLOT, directives};
use crate::simulation::scenarios::{MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{
    NODES_CONF, PORT, address, combinations, for_each_seed, for_each_variant, ms,
};

const PASSWORD: &str = "only-for-our-nodes";

impl Scenario {
    /// Kills `node` and gives its address to `unknown_node`. The killed node gets a new address for
    /// its next start.
    fn take_address(&self, unknown_node: HostId, node: HostId) {
        let ip = address(node).ip();
        self.stop(node, Crash::Kill);
        net::set_ip(node, [10, 9, 9, node as u8].into());
        net::set_ip(unknown_node, ip);
    }

    /// Starts a standalone server whose replication offset is ahead of the cluster's nodes.
    fn add_busy_unknown_node(&self) -> HostId {
        let unknown_node = self.add("appendonly yes");
        self.start_and_load(unknown_node);
        self.order(unknown_node, &format!("SET foreign {}", "x".repeat(300_000)));
        unknown_node
    }

    /// Adds a host with a copy of a node's volume.
    fn copy_volume(&self, node: HostId, directives: &str) -> HostId {
        let name = format!("\ncluster-announce-hostname host-{}\n", self.count());
        let copy = self.add(&(self.directives(node) + &name + directives));
        let disk = simulated::host(node, |host| host.disk.clone().without_open_files());
        simulated::host(copy, |host| host.disk = disk);
        copy
    }

    /// Returns the node among `hosts` that owns a slot.
    fn owner_among(&self, mut hosts: Range<HostId>, slot: Slot) -> HostId {
        let owns = |cluster: &Cluster| cluster.slots().owner(slot) == Some(cluster.myself());
        hosts.find(|&node| self.is_running(node) && self.cluster(node, owns)).expect("an owner")
    }

    fn replica_of(&self, slot: Slot) -> HostId {
        self.shard_of(slot).into_iter().find(|&node| !self.is_primary(node)).expect("a replica")
    }

    /// Whether a node has the address of another host in its table.
    fn names(&self, node: HostId, other: HostId) -> bool {
        let ip = address(other).ip().to_string();
        self.cluster(node, |cluster| cluster.nodes().iter().any(|(_, peer)| *peer.address.ip == ip))
    }

    fn has_sent(&self, from: HostId, to: HostId, words: &str) -> bool {
        let bytes = net::tapped(Link { from, to, port: None });
        memchr::memmem::find(&bytes, words.as_bytes()).is_some()
    }
}

fn seeds(hosts: Range<HostId>) -> String {
    hosts.fold("\ncluster-seeds".to_owned(), |line, host| format!("{line} host-{host}"))
}

#[test]
fn a_replica_does_not_sync_from_an_unknown_node_at_the_address_of_its_primary() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let login =
            format!("masteruser node\nmasterauth {PASSWORD}\nuser node on >{PASSWORD} +@all");
        let more = format!("{login}\n{mode}");
        let scenario = Scenario::bootstrapped(seed, 3, 1, &more);
        scenario.fill("{b}", 10);
        let primary = scenario.owner_among(0..6, SLOT);
        let replica = scenario.replica_of(SLOT);

        let unknown_node = scenario.add_busy_unknown_node();
        scenario.order(unknown_node, &format!("ACL SETUSER node on >{PASSWORD} +@all"));
        net::start_tap();
        scenario.take_address(unknown_node, primary);

        scenario.run_until("a failover", MAX_WAIT, || scenario.is_primary(replica));
        assert_eq!(scenario.keys_in(replica, SLOT), 10);
        assert!(scenario.has_sent(replica, unknown_node, "PING"));
        assert!(!scenario.has_sent(replica, unknown_node, PASSWORD));
    });
}

#[test]
fn no_keys_move_to_an_unknown_node_at_the_address_of_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 0, "cluster-require-full-coverage no");
        let target = scenario.id(1);
        let ip = address(1).ip();
        scenario.order(0, "SET {b}key precious");
        scenario.order(0, &format!("CLUSTER SETSLOT 3300 MIGRATING {target}"));

        let unknown_node = scenario.add_busy_unknown_node();
        net::start_tap();
        scenario.take_address(unknown_node, 1);

        let reply = scenario.call(0, &format!("MIGRATE {ip} {PORT} {{b}}key 0 500"));
        assert!(reply.to_string().contains("does not answer as node"), "{reply}");

        scenario.order(0, "CLUSTER SETSLOT 3300 STABLE");
        scenario.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {target}"));
        scenario.run_for(ms(200));
        let jobs = scenario.call(0, "CLUSTER GETSLOTMIGRATIONS").to_string();
        assert!(jobs.contains("does not answer as node"), "{jobs}");
        assert!(!scenario.has_sent(0, unknown_node, "precious"));
        assert_eq!(scenario.call(0, "GET {b}key").to_string(), "precious");
    });
}

#[test]
fn copied_volumes_under_another_name_are_another_cluster() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let more = format!("cluster-name live\n{mode}");
        let scenario = Scenario::bootstrapped(seed, 3, 1, &more);
        scenario.fill("{b}", 10);
        scenario.run_for(ms(100));

        let lines = "cluster-name drill".to_owned() + &seeds(6..12);
        for node in 0..6 {
            scenario.start(scenario.copy_volume(node, &lines));
        }
        scenario.run_for(10 * TIMEOUT);

        let live = scenario.owner_among(0..6, SLOT);
        let copy = scenario.owner_among(6..12, SLOT);
        assert_eq!(scenario.call(copy, "GET {b}1").to_string().len(), super::VALUE_BYTES);
        scenario.order(copy, "FLUSHALL");
        scenario.order(live, "SET {b}new 1");
        scenario.run_for(2 * TIMEOUT);

        for node in 0..12 {
            let (others, keys) = if node < 6 { (6..12, 11) } else { (0..6, 0) };
            assert!(others.into_iter().all(|other| !scenario.names(node, other)), "node {node}");
            if scenario.cluster(node, |cluster| cluster.router().is_in_shard(SLOT)) {
                assert_eq!(scenario.keys_in(node, SLOT), keys, "node {node}");
            }
        }
    });
}

#[test]
fn a_duplicate_is_reported_and_replaces_nobody() {
    for_each_variant(&[true, false], 0..1, |copies_primary, seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, "");
        let primary = scenario.owner_among(0..6, SLOT);
        let original = if copies_primary { primary } else { scenario.replica_of(SLOT) };
        let copy = scenario.copy_volume(original, "");
        let syncs = || scenario.call(primary, "INFO stats").field("sync_partial_ok").to_owned();
        let syncs_before = syncs();

        scenario.start(copy);
        for _ in 0..40 {
            scenario.run_for(TIMEOUT / 10);
            assert!((0..6).all(|node| !scenario.names(node, copy)));
        }
        assert!(scenario.has_logged("has the ID of another running node"));
        assert_eq!(syncs(), syncs_before);
    });
}

/// DNS still returns the address of a deleted pod, and has no address for the new deployment.
#[test]
fn a_new_node_joins_no_caller() {
    for_each_variant(&[false, true], 0..1, |has_names, seed| {
        let name = |name| if has_names { format!("cluster-name {name}") } else { String::new() };
        let scenario = Scenario::bootstrapped(seed, 2, 1, &name("shop"));

        let new =
            scenario.add_host(&(directives(1, 0, 0) + &name("blog") + "\ncluster-seeds none"));
        scenario.take_address(new, scenario.replica_of(SLOT));
        scenario.start(new);
        scenario.meet(scenario.owner_among(0..4, SLOT), new);
        scenario.run_for(10 * TIMEOUT);
        assert!(scenario.cluster(new, Cluster::is_new), "{}", scenario.views());
    });
}

#[test]
fn rolling_updates_give_a_name_and_change_it() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, QUORUM);
        for names in ["a ''", "a", "b a", "b"] {
            for node in 0..3 {
                scenario.configure(node, &format!("cluster-name {names}"));
                scenario.restart(node);
                scenario.wait_until_settled(1);
                assert!(scenario.write("b"));
            }
        }

        scenario.order(2, "CONFIG SET cluster-name c");
        scenario.run_until("the warning", MAX_WAIT, || scenario.has_logged("another cluster-name"));
    });
}

/// A backup consists of each primary's keys and its own line of CLUSTER NODES.
#[test]
fn restored_primaries_meet_through_their_seeds() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, mode);
        scenario.fill("key", 100);

        let backup = |node| {
            let nodes = scenario.call(node, "CLUSTER NODES").to_string();
            let line = nodes.lines().find(|line| line.contains("myself")).unwrap();
            scenario.order(node, "SAVE");
            let mut volume = Volume::default();
            volume.write(NODES_CONF, format!("{line}\n").as_bytes());
            simulated::host(node, |host| {
                volume.write("/data/dump.rdb", host.disk.read("/data/dump.rdb").unwrap())
            });
            volume
        };
        let backups: Vec<Volume> = scenario.primaries().into_iter().map(backup).collect();

        for node in 0..6 {
            scenario.lose_volume(node);
        }
        for (node, volume) in backups.into_iter().enumerate() {
            simulated::host(node, |host| host.disk = volume);
        }

        for node in (0..6).rev() {
            scenario.start(node);
            scenario.run_up_to(TIMEOUT);
        }

        scenario.wait_until_settled(3);
        assert_eq!(scenario.count_keys("key"), 100);
        assert!(!scenario.has_logged("REPLACE-LOST"));
    });
}

#[test]
fn a_node_that_has_left_joins_again_at_its_next_start() {
    let variants = combinations(&[false, true], &[true, false]);
    for_each_variant(&variants, 0..1, |(is_group, has_aof), seed| {
        let mode = if is_group { "cluster-enabled no\nfailover-group g\n" } else { "" };
        let files = if has_aof { "" } else { "appendonly no\nsave 3600 1" };
        let scenario = Scenario::bootstrapped(seed, 1, 3, &format!("{mode}{QUORUM}\n{files}"));
        let library = "\"#!lua name=l\\nredis.register_function('f', function() return 7 end)\"";
        scenario.order(scenario.primaries()[0], &format!("FUNCTION LOAD {library}"));
        scenario.fill("key", 10);
        scenario.run_for(ms(100));

        scenario.order(3, "SAVE");
        scenario.order(3, "CLUSTER LEAVE");
        scenario.run_until("the end", MAX_WAIT, || {
            scenario.cluster(3, |cluster| cluster.peers().has_left_cluster())
        });
        scenario.run_for(3 * TIMEOUT);
        assert_eq!(scenario.members(), [0, 1, 2]);

        scenario.restart(3);
        scenario.wait_until_settled(1);
        assert_eq!(scenario.call(3, "DBSIZE").to_string(), "10");
        let is_complete = || scenario.cluster(3, |cluster| cluster.role().shard().is_complete());
        scenario.run_until("a complete member", MAX_WAIT, is_complete);
    });
}
