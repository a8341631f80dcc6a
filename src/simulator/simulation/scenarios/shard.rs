//! Quorum replication (`min-replicas-to-ack`) in the situations that put its durability guarantee
//! at risk. The first shard consists of nodes 0, 3 and 6, where those exist.

use std::cell::Cell;
use std::rc::Rc;

use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, Crash, HostId};

use super::{MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::{
    BUS_PORT, Connection, PORT, Reply, address, ask, combinations, first_slot, for_each_seed,
    for_each_variant, ms,
};

/// The list to which `Scenario::write("b")` appends. It belongs to the first shard.
const KEY: &str = "{b}last";

impl Scenario {
    /// Cuts both directions between two nodes, for one port.
    pub(super) fn cut_port(&self, a: HostId, b: HostId, port: u16) {
        for (from, to) in [(a, b), (b, a)] {
            net::impair(Link { from, to, port: Some(port) }, Defect::Cut);
        }
    }

    pub(super) fn isolate(&self, some: &[HostId]) {
        let others: Vec<HostId> = (0..self.count()).filter(|node| !some.contains(node)).collect();
        self.cut(some, &others);
        self.cut(&others, some);
    }

    /// Sends a request. Returns `None` if the node does not reply or replies with an error.
    pub(super) fn try_call(&self, node: HostId, request: &str) -> Option<Reply> {
        let request = request.to_owned();
        self.block_on(async move { ask(node, &request).await })
            .ok()
            .filter(|reply| !reply.is_error())
    }

    pub(super) fn wait_for_write(&self) {
        self.run_until("a write is acknowledged", MAX_WAIT, || self.write("b"));
    }

    pub(super) fn shard_field(&self, node: HostId, name: &str) -> String {
        self.call(node, "INFO replication").field(name).to_owned()
    }

    pub(super) fn wait_for_members(&self, node: HostId, count: usize) {
        self.run_until("the members are committed", MAX_WAIT, || {
            self.shard_field(node, "shard_members") == count.to_string()
                && self.shard_field(node, "shard_members_changing") == "0"
        });
    }

    /// Adds a node to the cluster, and makes it a replica of `primary`.
    pub(super) fn add_replica(&self, primary: HostId, directives: &str) -> HostId {
        let node = self.add_host(directives);
        self.start_and_load(node);
        self.meet(node, primary);
        let request = format!("CLUSTER REPLICATE {}", self.id(primary));
        self.run_until("the node joins", MAX_WAIT, || self.try_call(node, &request).is_some());
        node
    }

    /// Opens the slot of [`KEY`] for a migration from node 0 to node 1.
    pub(super) fn open_slot(&self) -> u16 {
        let slot = slot_of("b").0;
        self.order(1, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", self.id(0)));
        self.order(0, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", self.id(1)));
        slot
    }

    /// Sends all keys of the open slot from node 0 to `target`.
    pub(super) fn migrate_keys(&self, target: HostId, timeout_ms: u64) -> Reply {
        let keys = self.call(0, &format!("CLUSTER GETKEYSINSLOT {} 1000", slot_of("b").0));
        let keys: Vec<String> = keys.elements().iter().map(Reply::to_string).collect();
        let ip = address(target).ip();
        let keys = keys.join(" ");
        self.call(0, &format!("MIGRATE {ip} {PORT} '' 0 {timeout_ms} REPLACE KEYS {keys}"))
    }
}

#[test]
fn an_isolated_primary_stops_reading_before_its_successor_writes() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);

        // The node does not notice that it is in a minority.
        scenario.order(0, "CONFIG SET cluster-require-full-coverage no");
        scenario.cut(&[0], &[1, 2, 3, 4, 5, 6, 7, 8]);

        let has_written = |node| scenario.try_call(node, "SET {b}other 1").is_some();
        scenario.run_until("the failover", MAX_WAIT, || has_written(3) || has_written(6));
        assert_eq!(scenario.try_call(0, "GET {b}other"), None);
        scenario.finish();
    });
}

#[test]
fn a_write_that_only_the_primary_has_is_never_shown() {
    for_each_variant(&[false, true], 0..1, |restarts, seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);

        scenario.cut_port(0, 3, PORT);
        scenario.begin(async { _ = ask(0, "SET {b}other 1").await });
        scenario.run_for(ms(200));
        if restarts {
            scenario.stop(0, Crash::Kill);
            scenario.start_and_load(0);
        }

        let count = format!("CLUSTER COUNTKEYSINSLOT {}", slot_of("b").0);
        for request in ["GET {b}other", "DBSIZE", &count] {
            assert_eq!(scenario.try_call(0, request), None, "{request}");
        }
        scenario.finish();
    });
}

#[test]
fn a_replica_shows_only_committed_writes() {
    for_each_variant(&["yes", "no"], 0..1, |appendonly, seed| {
        let scenario = Scenario::formed(seed, 3, 2, "min-replicas-to-ack 2");

        scenario.order(3, &format!("CONFIG SET appendonly {appendonly}"));
        scenario.cut_port(0, 6, PORT);
        scenario.begin(async { _ = ask(0, "SET {b}other 1").await });
        scenario.run_for(ms(200));

        for request in ["KEYS *other", "DBSIZE", r#"EVAL_RO "return redis.call('dbsize')" 0"#] {
            assert_eq!(scenario.try_call(3, request), None, "{request}");
        }

        scenario.repair();
        let is_shown =
            || scenario.try_call(3, "KEYS *other").is_some_and(|keys| keys.elements().len() == 1);
        scenario.run_until("the commit", MAX_WAIT, is_shown);
        scenario.finish();
    });
}

#[test]
fn a_replica_wakes_a_blocked_reader_only_with_committed_writes() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, "min-replicas-to-ack 2");

        let has_read = Rc::new(Cell::new(false));
        let flag = Rc::clone(&has_read);
        scenario.begin(async move {
            let mut client = Connection::open(address(3), MAX_WAIT).await.unwrap();
            client.call("READONLY").await.unwrap();
            flag.set(!client.call("XREAD BLOCK 0 STREAMS {b}events 0").await.unwrap().is_error());
        });
        scenario.run_for(ms(100));

        // After this read, the replica knows that all earlier changes are committed.
        scenario.order(3, "DBSIZE");
        scenario.cut_port(0, 6, PORT);
        scenario.begin(async { _ = ask(0, "XADD {b}events * field value").await });
        scenario.run_for(ms(200));

        assert!(!has_read.get());
        scenario.repair();
        scenario.run_until("the commit", MAX_WAIT, || has_read.get());
    });
}

/// The old replica does not know about the new one, which is the only replica with the latest
/// writes.
#[test]
fn a_member_with_an_old_configuration_is_not_elected() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);

        scenario.isolate(&[3]);
        let new = scenario.add_replica(0, QUORUM);
        scenario.wait_for_write();

        scenario.repair_network();
        scenario.isolate(&[0, new]);
        scenario.run_for(8 * TIMEOUT);

        assert!(!scenario.is_primary(3));
        scenario.finish();
    });
}

#[test]
fn a_shard_goes_on_when_all_its_replicas_are_gone_for_good() {
    for_each_variant(&[1, 2], 0..1, |replicas, seed| {
        let scenario = Scenario::formed(seed, 3, replicas, QUORUM);

        for gone in (1..=replicas).map(|member| 3 * member) {
            let id = scenario.id(gone);
            scenario.stop(gone, Crash::Kill);
            scenario.order(0, &format!("CLUSTER FORGET {id}"));
        }

        scenario.wait_for_members(0, 1);
        assert!(scenario.try_call(0, &format!("LLEN {KEY}")).is_some());
        assert!(!scenario.write("b"), "a write has no replica");

        scenario.add_replica(0, QUORUM);
        scenario.wait_for_write();
        scenario.wait_for_members(0, 2);
    });
}

/// A replica has lost its files, so the shard waits for the primary. The variants differ in the
/// order in which the nodes forget the primary.
#[test]
fn a_shard_goes_on_when_its_primary_is_gone_for_good() {
    let own_shard_first = [3, 6, 1, 2, 4, 5, 7, 8];
    let other_shards_first = [1, 2, 4, 5, 7, 8, 3, 6];
    for_each_variant(&[own_shard_first, other_shards_first], 0..1, |nodes, seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        scenario.wait_for_write();

        let forget = format!("CLUSTER FORGET {}", scenario.id(0));
        scenario.call(3, &forget);
        assert!(scenario.cluster(3, |cluster| cluster.role().shard().saved().departed.is_empty()));

        for node in [0, 3] {
            scenario.stop(node, Crash::Kill);
        }
        scenario.restore_data_files(3, Default::default());
        scenario.start_and_load(3);
        scenario.run_for(5 * TIMEOUT);

        assert!(!scenario.write("b"));

        let forgets = |node: &&HostId| !scenario.call(**node, &forget).is_error();
        scenario.run_until("all forget", MAX_WAIT, || nodes.iter().filter(forgets).count() == 8);
        scenario.wait_for_write();
    });
}

/// Configures the node's IP explicitly. Without a host name, a node replaces its old ID only at a
/// configured address.
fn announce_own_address(scenario: &Scenario, node: HostId) {
    let ip = crate::simulation::address(node).ip();
    scenario.configure(node, &format!("cluster-announce-ip {ip}"));
}

#[test]
fn a_node_with_an_empty_directory_replaces_its_old_id() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let old = scenario.id(0);
        let length = scenario.call(0, &format!("LLEN {KEY}"));

        announce_own_address(&scenario, 0);
        scenario.stop(0, Crash::Kill);
        simulated::host(0, |host| host.disk = Default::default());

        scenario.start_and_load(0);
        scenario.meet(0, 1);
        let request = format!("CLUSTER REPLICATE {}", scenario.id(3));
        scenario.run_until("the node joins", MAX_WAIT, || scenario.try_call(0, &request).is_some());

        let has_left = || !scenario.shard_field(3, "shard_member_ids").contains(old.as_str());
        scenario.run_until("the former self leaves", MAX_WAIT, has_left);
        scenario.wait_for_members(3, 2);
        assert_eq!(scenario.call(3, &format!("LLEN {KEY}")), length);
    });
}

#[test]
fn all_nodes_lose_their_power_at_once() {
    for_each_variant(&["yes", "no"], 0..1, |preamble, seed| {
        let scenario =
            Scenario::formed(seed, 3, 1, &format!("{QUORUM}\naof-use-rdb-preamble {preamble}"));

        scenario.begin_client(TIMEOUT);
        for node in [0, 3] {
            scenario.order(node, "BGREWRITEAOF");
        }
        scenario.run_up_to(TIMEOUT);

        for node in 0..scenario.count() {
            simulated::crash(node, Crash::PowerLoss);
        }
        scenario.finish();
    });
}

#[test]
fn a_backup_wins_only_on_purpose() {
    for_each_variant(&[true, false], 0..1, |on_purpose, seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let length = || {
            scenario
                .owner(slot_of("b"))
                .and_then(|node| scenario.try_call(node, &format!("LLEN {KEY}")))
        };

        let backup = simulated::host(0, |host| host.disk.clone());
        let old = length();
        scenario.wait_for_write();
        let new = length();

        if on_purpose {
            scenario.configure(0, &format!("force-local-data {}", scenario.id(0)));
        }
        for node in [3, 0] {
            scenario.stop(node, Crash::Kill);
        }
        scenario.restore_data_files(0, backup);

        scenario.start(0);
        scenario.run_for(TIMEOUT);
        scenario.start(3);

        scenario.run_until("the shard serves", MAX_WAIT, || length().is_some());
        assert_eq!(length(), if on_purpose { old } else { new });
    });
}

#[test]
fn replies_do_not_wait_for_ever_for_a_replica_that_confirms_nothing() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, &format!("{QUORUM}\nmin-replicas-max-lag 1"));
        scenario.order(3, "CLIENT PAUSE 10000 WRITE");
        let reply = scenario.call(0, "SET {b}other 1").to_string();
        assert!(reply.starts_with("-NOREPLICAS"), "{reply}");
    });
}

/// The RESTORE arrives after the source has served the key again, and after it has moved.
#[test]
fn a_migrate_that_times_out_is_rolled_back() {
    for_each_variant(&[false, true], 0..1, |source_restarts, seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        scenario.open_slot();

        // The first MIGRATE leaves a cached connection, so the next one sends immediately.
        let to = address(1).ip();
        scenario.order(0, &format!("MIGRATE {to} {PORT} {KEY} 0 500 COPY"));
        let link = Link { from: 0, to: 1, port: Some(PORT) };
        let delay = Defect::Delay(3 * TIMEOUT);
        net::impair(link, delay);
        assert!(scenario.migrate_keys(1, 100).is_error());
        net::repair(link, delay);

        if source_restarts {
            scenario.restart(0);
        }

        scenario.wait_for_write();
        scenario.begin_reshard("b", 3, [0, 1]);
        scenario.begin_client(4 * TIMEOUT);
        scenario.finish();
    });
}

#[test]
fn the_successor_of_a_source_knows_that_keys_have_moved() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, 3, 1, mode);

        scenario.cut_port(0, 3, BUS_PORT);
        scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");
        scenario.run_for(ms(20));

        scenario.stop(0, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));

        scenario.repair();
        scenario.wait_for_write();
        scenario.begin_reshard("b", 3, [0, 1]);
        scenario.finish();
    });
}

/// Only the source hears of the end of the migration.
#[test]
fn the_successor_of_a_target_takes_the_slot() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, 3, 1, mode);

        let slot = scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");
        scenario.run_for(ms(20));

        let finish = format!("CLUSTER SETSLOT {slot} NODE {}", scenario.id(1));
        scenario.stop(1, Crash::Kill);
        scenario.order(0, &finish);

        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(4));
        // In quorum mode, the successor needs a replica for its lease.
        scenario.start(1);
        scenario.run_until("the new owner", MAX_WAIT, || scenario.owner(slot_of("b")) == Some(4));
        scenario.finish();
    });
}

/// The target needs a reply from the source, but is down until after the failover.
#[test]
fn a_new_replica_of_the_source_answers_for_an_offered_slot() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let slot = scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 1000).to_string(), "OK");
        let target = scenario.id(1);

        for node in [4, 1] {
            scenario.stop(node, Crash::Kill);
        }
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} NODE {target}"));

        let replica = scenario.add_replica(0, QUORUM);
        scenario.wait_for_members(0, 3);
        scenario.run_for(2 * TIMEOUT);

        scenario.order(replica, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(replica));

        scenario.repair();
        scenario.wait_for_write();
        scenario.finish();
    });
}

#[test]
fn a_target_takes_no_slot_whose_source_has_keys() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let finish =
            format!("CLUSTER SETSLOT {} NODE {} TIMEOUT 500", scenario.open_slot(), scenario.id(1));

        assert!(scenario.call(1, &finish).to_string().contains("still has keys"));

        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");
        scenario.order(1, &finish);
        assert_eq!(scenario.owner(slot_of("b")), Some(1));
        scenario.finish();
    });
}

/// Both replicas request votes in the same epoch.
#[test]
fn two_shards_elect_at_the_same_time() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "");
        for node in [3, 4] {
            scenario.begin(async move { _ = ask(node, "CLUSTER FAILOVER FORCE").await });
        }
        let have_won = || scenario.is_primary(3) && scenario.is_primary(4);
        scenario.run_until("both failovers", 4 * TIMEOUT, have_won);
    });
}

/// The voters that know the new configuration are replaced by nodes that have never voted.
#[test]
fn the_member_configuration_outlives_the_voters() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);

        scenario.isolate(&[3]);
        let new = scenario.add_replica(0, QUORUM);
        scenario.wait_for_write();

        for successor in [4, 5] {
            scenario.order(successor, "CLUSTER FAILOVER");
            scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(successor));
        }

        scenario.repair_network();
        scenario.isolate(&[0, new]);
        scenario.run_for(8 * TIMEOUT);

        assert!(!scenario.is_primary(3));
        scenario.finish();
    });
}

#[test]
fn a_manual_failover_succeeds_while_slots_are_opened_and_closed() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let term = |node| scenario.shard_field(node, "shard_term").parse::<u64>().unwrap();
        let before = (0..3).map(term).max().unwrap();
        let target = scenario.id(1);

        for slot in 0..8 {
            let open = format!("CLUSTER SETSLOT {slot} MIGRATING {target}");
            let close = format!("CLUSTER SETSLOT {slot} STABLE");
            scenario.begin(async move {
                while ask(0, &open).await.is_ok_and(|reply| !reply.is_error()) {
                    _ = ask(0, &close).await;
                }
            });
        }

        scenario.run_for(ms(50));
        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_until("the failover", ms(500), || scenario.is_primary(3));
        assert!(term(3) <= before + 2, "{} elections", term(3) - before);

        for slot in 0..8 {
            scenario.order(3, &format!("CLUSTER SETSLOT {slot} STABLE"));
        }
        scenario.finish();
    });
}

#[test]
fn two_manual_failovers_in_one_shard_do_not_outbid_each_other() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        for primary in 0..3 {
            scenario.wait_for_members(primary, 3);
        }

        let epoch = || scenario.cluster(1, |cluster| cluster.leaders().current_epoch().0);
        let before = epoch();
        net::set_conditions(Conditions { delay: ms(20), ..Conditions::default() });
        for replica in [3, 6] {
            scenario.begin(async move { _ = ask(replica, "CLUSTER FAILOVER").await });
        }

        scenario.run_until("the failover", 2 * TIMEOUT, || !scenario.is_primary(0));
        scenario.finish();
        assert!(epoch() <= before + 6, "{} elections", epoch() - before);
    });
}

#[test]
fn a_replica_that_may_not_fail_over_saves_a_primary_without_data() {
    for_each_seed(0..1, |seed| {
        let directives = format!("{QUORUM}\nappendonly no\ncluster-replica-no-failover yes");
        let scenario = Scenario::formed(seed, 3, 1, &directives);

        scenario.stop(0, Crash::Kill);
        scenario.run_for(4 * TIMEOUT);
        assert!(!scenario.is_primary(3));

        scenario.start_and_load(0);
        scenario.wait_for_write();
        scenario.finish();
    });
}

/// The replica may restart again after it has met the new node at the old address. That node may
/// lose its directory too, before it has joined.
#[test]
fn a_restarted_replica_takes_over_from_a_primary_with_an_empty_directory() {
    let variants = combinations(&[false, true], &[false, true]);
    for_each_variant(&variants, 0..1, |(restarts_again, loses_directory_again), seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let length = scenario.call(0, &format!("LLEN {KEY}"));

        announce_own_address(&scenario, 0);
        for node in [0, 3] {
            scenario.stop(node, Crash::Kill);
        }
        simulated::host(0, |host| host.disk = Default::default());
        for node in [0, 3] {
            scenario.start_and_load(node);
        }

        if restarts_again {
            scenario.run_for(TIMEOUT);
            scenario.stop(3, Crash::Kill);
            scenario.start_and_load(3);
        }
        if loses_directory_again {
            scenario.run_for(TIMEOUT);
            scenario.stop(0, Crash::Kill);
            simulated::host(0, |host| host.disk = Default::default());
            scenario.start_and_load(0);
        }

        scenario.meet(0, 1);
        let request = format!("CLUSTER REPLICATE {}", scenario.id(3));
        scenario.run_until("the node joins", MAX_WAIT, || scenario.try_call(0, &request).is_some());

        let read = || scenario.try_call(3, &format!("LLEN {KEY}"));
        scenario.run_until("the shard serves", MAX_WAIT, || read().is_some());
        assert_eq!(read(), Some(length));
    });
}

#[test]
fn keys_stay_in_service_if_migrate_cannot_connect() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let slot = scenario.open_slot();

        scenario.cut_port(0, 1, PORT);
        scenario.cut_port(0, 1, BUS_PORT);
        assert!(scenario.migrate_keys(1, 100).is_error());
        assert!(scenario.try_call(0, &format!("LLEN {KEY}")).is_some());

        scenario.repair_network();
        for node in [0, 1] {
            scenario.order(node, &format!("CLUSTER SETSLOT {slot} STABLE"));
        }
        scenario.finish();
    });
}

#[test]
fn a_node_without_slots_takes_functions_alone() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let node = scenario.add_host(QUORUM);
        scenario.start_and_load(node);
        scenario.order(node, "FUNCTION FLUSH");
    });
}

#[test]
fn setslot_does_not_wait_for_a_heartbeat() {
    for_each_variant(&["always", "everysec"], 0..1, |policy, seed| {
        let directives = format!("{QUORUM}\nappendonly yes\nappendfsync {policy}");
        let scenario = Scenario::formed(seed, 3, 1, &directives);
        let source = scenario.id(0);
        let target = scenario.id(1);

        for slot in 0..3 {
            let set = |node, state: String| {
                scenario.order(node, &format!("CLUSTER SETSLOT {slot} {state} TIMEOUT 200"));
            };
            set(1, format!("IMPORTING {source}"));
            set(0, format!("MIGRATING {target}"));
            for node in [1, 0, 2] {
                set(node, format!("NODE {target}"));
            }
        }

        scenario.finish();
    });
}

#[test]
fn a_new_primary_does_not_wait_for_a_heartbeat() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        for successor in [3, 6] {
            let started = simulated::now();
            scenario.order(successor, "CLUSTER FAILOVER");
            scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(successor));
            assert!(scenario.try_call(successor, "SET {b}other 1").is_some());
            assert!(simulated::now() - started < ms(300), "{:?}", simulated::now() - started);
            scenario.converge();
        }
    });
}

#[test]
fn the_replicas_of_a_new_primary_do_not_wait_for_a_heartbeat() {
    for_each_seed(0..3, |seed| {
        let directives = format!("{QUORUM}\ncluster-node-timeout 15000");
        let scenario = Scenario::formed(seed, 3, 2, &directives);

        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.order(3, "SET {b}other 1");

        let started = simulated::now();
        let shows = |node| {
            scenario.try_call(node, "KEYS *other").is_some_and(|keys| keys.elements().len() == 1)
        };
        scenario.run_until("the reads", MAX_WAIT, || shows(0) && shows(6));
        assert!(simulated::now() - started < ms(300), "{:?}", simulated::now() - started);
    });
}

/// The replica hears nothing from the new owner. Only its primary's log tells it of the move.
#[test]
fn a_replica_that_has_missed_a_reshard_does_not_claim_the_slot_after_a_restart() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        scenario.wait_for_write();

        scenario.stop(3, Crash::Kill);
        scenario.begin_reshard("b", 3, [0, 1]);
        scenario.wait_for_tasks();

        // The shard gets a greater epoch than the new owner, and the replica needs a snapshot.
        scenario.order(6, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(6));
        scenario.order(6, "CONFIG SET repl-backlog-size 16kb");
        for _ in 0..50 {
            scenario.call(6, &format!("SET {{f}}x {}", "x".repeat(4000)));
        }

        scenario.cut(&[3], &[1, 4, 7]);
        scenario.cut(&[1, 4, 7], &[3]);
        let is_linked = || scenario.shard_field(3, "master_link_status") == "up";
        for _ in 0..2 {
            scenario.start(3);
            scenario.run_for(TIMEOUT);
            scenario.run_until("the link", MAX_WAIT, is_linked);
            scenario.run_for(TIMEOUT);
            scenario.stop(3, Crash::Kill);
        }

        scenario.start(3);
        scenario.run_for(2 * TIMEOUT);
        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));

        scenario.finish();
        assert_eq!(scenario.owner(slot_of("b")), Some(1));
    });
}

/// If the node kept the keys, it would open their slot for an import. Keys that the new owner has
/// deleted could then return.
#[test]
fn a_restarted_primary_removes_the_keys_of_a_slot_that_has_left_its_shard() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        scenario.wait_for_write();
        scenario.order(0, "SET {b}old copy");

        scenario.cut(&[0], &[3]);
        // With the longer log, the former primary wins the election.
        scenario.begin(async { _ = ask(0, "SET {f}new key").await });
        scenario.run_for(ms(50));

        scenario.stop(3, Crash::Kill);
        scenario.stop(0, Crash::Kill);
        net::repair_all();

        scenario.order(1, &format!("CLUSTER SETSLOT {} NODE {}", slot_of("b").0, scenario.id(1)));
        scenario.order(1, "CLUSTER BUMPEPOCH");
        scenario.run_for(TIMEOUT);

        scenario.start(0);
        scenario.run_for(TIMEOUT / 2);
        scenario.start(3);
        scenario.run_for(5 * TIMEOUT);

        assert!(scenario.is_primary(0));
        assert_eq!(scenario.owner(slot_of("b")), Some(1));
        for node in [0, 3] {
            assert_eq!(scenario.cluster(node, |cluster| cluster.slots().importing().len()), 0);
            assert!(scenario.call(node, "KEYS {b}old").elements().is_empty());
        }
    });
}

#[test]
fn a_winner_that_could_not_save_its_role_wins_all_slots_again() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, 3, 1, mode);
        scenario.wait_for_write();

        scenario.order(3, "CLUSTER FAILOVER");
        let vote = format!("granted to {}", scenario.id(3));
        let has_vote = |node| scenario.server_log(node).iter().any(|line| line.contains(&vote));
        while !(0..3).any(has_vote) {
            scenario.run_for(ms(1) / 50);
        }

        simulated::host(3, |host| host.disk.is_failing = true);
        scenario.run_until("the old primary follows", MAX_WAIT, || !scenario.is_primary(0));

        scenario.stop(3, Crash::Kill);
        simulated::host(3, |host| host.disk.repair());
        scenario.start(3);
        scenario.finish();
    });
}

/// The replica lacks the last epoch of the target, so its primary sends it an UPDATE.
#[test]
fn a_setslot_that_is_not_committed_takes_no_slot_from_a_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let slot = scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");

        for node in [1, 2, 4, 5] {
            scenario.cut_port(3, node, BUS_PORT);
        }
        for node in [2, 1] {
            scenario.order(node, "CLUSTER BUMPEPOCH");
            scenario.run_for(TIMEOUT);
        }

        scenario.cut_port(0, 3, PORT);
        scenario.try_call(0, &format!("CLUSTER SETSLOT {slot} NODE {}", scenario.id(1)));
        scenario.run_for(2 * TIMEOUT);

        let has_slot =
            |node| scenario.cluster(node, |cluster| cluster.router().is_in_shard(slot_of("b")));
        assert_eq!([0, 1, 3].map(has_slot), [false, false, true]);

        scenario.stop(0, Crash::Kill);
        scenario.repair();
        scenario.begin_reshard("b", 3, [0, 1]);
        scenario.finish();
    });
}

#[test]
fn a_primary_without_a_lease_takes_no_new_epoch() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        // Of two primaries with the same epoch, the one with the smaller ID takes a new one.
        let mut pair = [0, 1];
        pair.sort_by_key(|&node| scenario.id(node));
        let epoch = |node| scenario.cluster(node, |cluster| cluster.me().config_epoch);

        scenario.stop(pair[0] + 3, Crash::Kill);
        scenario.run_for(2 * TIMEOUT);

        let shared = epoch(0).max(epoch(1));
        for node in pair {
            scenario.inside(node, |node| {
                let cluster = node.core.cluster.as_mut().expect("a cluster node");
                let me = cluster.myself();
                cluster.peers_mut().nodes[me].config_epoch = shared;
            });
        }

        scenario.run_for(2 * TIMEOUT);
        assert_eq!(pair.map(epoch), [shared; 2]);

        scenario.finish();
        assert_ne!(epoch(0), epoch(1));
    });
}

/// The primary counts two shards, so it needs the vote of its replica. The replica counts three.
#[test]
fn a_shard_elects_although_only_its_primary_knows_that_its_last_slots_have_left() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let last = first_slot(1, 3) - 1;

        scenario.cut_port(0, 3, PORT);
        scenario.try_call(0, &format!("CLUSTER DELSLOTSRANGE 0 {last}"));
        scenario.run_for(ms(100));

        scenario.stop(0, Crash::Kill);
        scenario.start_and_load(0);
        scenario.repair_network();

        assert_eq!(
            [0, 3].map(|node| scenario.cluster(node, |cluster| cluster.routing().size())),
            [2, 3]
        );
        scenario.run_until("the election", MAX_WAIT, || {
            scenario.cluster(0, |cluster| cluster.role().leads())
        });
    });
}

/// Node 0 still knows the winner as a replica of the second shard. It hears only other shards.
#[test]
fn the_term_of_a_winner_changes_nothing_in_its_former_shard() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        let mover = scenario.add_replica(1, QUORUM);
        scenario.wait_for_members(1, 4);
        scenario.wait_for_agreement();

        scenario.stop(0, Crash::Kill);
        scenario.wait_for_write();
        let primary = scenario.owner(slot_of("b")).unwrap();

        scenario.order(mover, &format!("CLUSTER REPLICATE {}", scenario.id(primary)));
        scenario.wait_for_members(primary, 4);
        scenario.order(mover, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(mover));
        scenario.run_for(TIMEOUT);

        for node in [3, 6, mover] {
            scenario.cut_port(0, node, BUS_PORT);
        }
        scenario.start_and_load(0);
        scenario.run_for(3 * TIMEOUT);

        let shard = |node| scenario.cluster(node, |cluster| cluster.me().shard);
        assert!(shard(0) == shard(mover) && scenario.is_primary(1));
        scenario.finish();
    });
}
