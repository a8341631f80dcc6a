//! What a cursor of the change feed is worth after failovers, restarts and migrations.

use base::io::simulated::disk::Volume;
use base::io::simulated::{self, Crash, HostId, Suspended};

use super::{ASYNC, MAX_WAIT, MODES, QUORUM, Scenario, TAGS, TIMEOUT, slot_of};
use crate::simulation::client::Reply;
use crate::simulation::{PORT, address, combinations, for_each_seed, for_each_variant, ms};

const FEED: &str = "change-feed-size 1mb\nrepl-diskless-sync-delay 0";
const RDB_ONLY: &str = "appendonly no\nsave 3600 1";
/// The tag of all written keys. Its slot begins on node 0.
const TAG: &str = TAGS[0];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Deployment {
    Standalone,
    Cluster,
}

const DEPLOYMENTS: [Deployment; 2] = [Deployment::Standalone, Deployment::Cluster];

/// Follows the feed of all slots.
#[derive(Clone)]
struct Reader<'a> {
    scenario: &'a Scenario,
    cursor: String,
}

impl<'a> Reader<'a> {
    /// Starts a reader, and lets it see a write on `node`.
    fn start(scenario: &'a Scenario, node: HostId) -> Self {
        let mut reader = Reader { scenario, cursor: "$".into() };
        scenario.run_until("a cursor", MAX_WAIT, || reader.read(node).is_ok());
        reader.assert_continues(node, &[]);
        reader
    }

    /// Returns the names from [`Scenario::set_named`] in the next reply, or its error.
    fn read(&mut self, node: HostId) -> Result<Vec<String>, String> {
        match self.scenario.call(node, &format!("CHANGES READ {} BLOCK 50", self.cursor)) {
            Reply::Array(parts) => {
                self.cursor = parts[0].to_string();
                let records = parts[2].to_string();
                let words = records.split([' ', '[', ']']);
                Ok(words.filter_map(|word| word.strip_prefix("name=")).map(Into::into).collect())
            }
            error => Err(error.to_string()),
        }
    }

    /// Writes on `node`, and reads up to that write. Returns the earlier names, or HISTORYLOST.
    fn catch_up(&mut self, node: HostId) -> Result<Vec<String>, String> {
        let last = format!("last-{}", simulated::now().as_micros());
        self.scenario.set_named(node, &last);

        let mut names = Vec::new();
        let deadline = simulated::now() + MAX_WAIT;
        while !names.contains(&last) {
            let outcome = self.read(node);
            assert!(simulated::now() < deadline, "the feed is stuck: {outcome:?}");
            match outcome {
                Ok(new) => names.extend(new),
                Err(error) if error.starts_with("-HISTORYLOST") => return Err(error),
                Err(_) => self.scenario.run_for(ms(50)),
            }
        }
        names.retain(|name| !name.starts_with("last-"));
        Ok(names)
    }

    #[track_caller]
    fn assert_continues(&mut self, node: HostId, names: &[&str]) {
        assert_eq!(self.catch_up(node).expect("the cursor is valid"), names);
    }

    /// `expected` is the reason, and may be followed by the slots.
    #[track_caller]
    fn assert_lost(&mut self, node: HostId, expected: &str) {
        let error = self.catch_up(node).expect_err("the cursor is lost");
        assert!(error.starts_with(&format!("-HISTORYLOST {expected} ")), "{error}");
    }

    /// Like [`Reader::assert_lost`], but ignores all slots other than that of the tag.
    #[track_caller]
    fn assert_slot_lost(&mut self, node: HostId, reason: &str) {
        let slot = slot_of(TAG).0;
        self.cursor += &format!(" SLOTS {slot} {slot}");
        self.assert_lost(node, reason);
    }
}

impl Scenario {
    fn feed_cluster(seed: u64, replicas: usize, directives: &str) -> Scenario {
        let scenario = Scenario::formed(seed, 3, replicas, &format!("{FEED}\n{directives}"));

        // The workload leaves keys that are about to expire, which would put a reader behind.
        scenario.run_for(TIMEOUT);
        scenario
    }

    /// Starts node 0 outside a cluster, with replicas.
    fn feed_primary(seed: u64, replicas: usize, directives: &str) -> Scenario {
        let directives = format!("cluster-enabled no\n{FEED}\n{directives}");
        let scenario = Scenario::new(seed, 1 + replicas, &directives);
        scenario.start_and_load(0);
        for replica in 1..=replicas {
            scenario.start_and_load(replica);
            scenario.replicate_plainly(replica, 0);
        }
        scenario
    }

    fn feed_without_replicas(seed: u64, deployment: Deployment, directives: &str) -> Scenario {
        match deployment {
            Deployment::Standalone => Scenario::feed_primary(seed, 0, directives),
            Deployment::Cluster => Scenario::feed_cluster(seed, 0, directives),
        }
    }

    fn replicate_plainly(&self, replica: HostId, primary: HostId) {
        self.order(replica, &format!("REPLICAOF {} {PORT}", address(primary).ip()));
        self.run_until("the sync", MAX_WAIT, || {
            self.run_for(ms(50));
            self.call(replica, "INFO replication").field("master_link_status") == "up"
        });
        self.run_for(2 * TIMEOUT);
    }

    /// Repeats a request until the node accepts it.
    fn retry_order(&self, node: HostId, request: &str) {
        self.run_until(request, MAX_WAIT, || {
            self.run_up_to(ms(50));
            self.try_call(node, request).is_some()
        });
    }

    fn set_named(&self, node: HostId, name: &str) {
        self.retry_order(node, &format!("SET {{{TAG}}}{name} name={name}"));
    }

    /// Makes the log longer than any lost one, so that offsets alone cannot reveal the loss.
    fn outgrow_lost_log(&self, node: HostId) {
        self.retry_order(node, &format!("SET {{{TAG}}}padding {}", "x".repeat(20_000)));
    }

    fn restart_cleanly(&self, node: HostId) {
        self.terminate(node);
        self.run_until("the shutdown", 2 * MAX_WAIT, || self.has_ended(node));
        self.start_and_load(node);
    }

    fn restart_with_files(&self, node: HostId, files: Volume) {
        self.stop(node, Crash::Kill);
        self.restore_data_files(node, files);
        self.start_and_load(node);
    }

    /// Lets `reader` see a write on node 0 that `replica` lacks, and then kills node 0.
    fn lose_seen_write(&self, reader: &mut Reader<'_>, replica: HostId) {
        self.cut_port(0, replica, PORT);
        self.order(0, "CLIENT KILL TYPE replica");
        reader.assert_continues(0, &[]);
        self.stop(0, Crash::Kill);
    }

    fn set_tag_slot(&self, node: HostId, state: &str, other: HostId) {
        let slot = slot_of(TAG).0;
        self.retry_order(node, &format!("CLUSTER SETSLOT {slot} {state} {}", self.id(other)));
    }

    /// Opens the slot of the tag, and migrates up to `count` of its keys.
    fn move_tag_keys(&self, from: HostId, to: HostId, count: usize) {
        self.set_tag_slot(to, "IMPORTING", from);
        self.set_tag_slot(from, "MIGRATING", to);
        let keys = self.call(from, &format!("CLUSTER GETKEYSINSLOT {} {count}", slot_of(TAG).0));
        for key in keys.elements() {
            self.retry_order(from, &format!("MIGRATE {} {PORT} {key} 0 1000", address(to).ip()));
        }
    }

    /// Follows the steps of `redis-cli --cluster reshard`.
    fn move_tag_key_by_key(&self, from: HostId, to: HostId) {
        self.move_tag_keys(from, to, 1000);
        self.set_tag_slot(to, "NODE", to);
        self.set_tag_slot(from, "NODE", to);
    }

    fn move_tag_atomically(&self, from: HostId, to: HostId) {
        let slot = slot_of(TAG).0;
        let target = self.id(to);
        self.retry_order(
            from,
            &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"),
        );
        self.run_until("the trim", MAX_WAIT, || self.keys_in(from, slot_of(TAG)) == 0);
    }
}

/// No later migration may hide the loss.
#[test]
fn lost_asynchronous_writes_diverge_in_a_cluster() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Migration {
        None,
        Atomic,
        KeyByKey,
    }

    let variants = [Migration::None, Migration::Atomic, Migration::KeyByKey];
    for_each_variant(&variants, 0..1, |migration, seed| {
        let scenario = Scenario::feed_cluster(seed, 1, "");
        let mut reader = Reader::start(&scenario, 0);
        let mut earlier = reader.clone();
        scenario.lose_seen_write(&mut reader, 3);
        scenario.outgrow_lost_log(3);
        earlier.assert_continues(3, &[]);

        match migration {
            Migration::None => return reader.assert_lost(3, "diverged"),
            Migration::Atomic => scenario.move_tag_atomically(3, 1),
            Migration::KeyByKey => scenario.move_tag_key_by_key(3, 1),
        }
        reader.assert_slot_lost(1, "diverged");
    });
}

#[test]
fn lost_asynchronous_writes_diverge_in_a_pair() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::feed_primary(seed, 1, "");
        let mut reader = Reader::start(&scenario, 0);
        let mut earlier = reader.clone();
        scenario.lose_seen_write(&mut reader, 1);

        scenario.order(1, "REPLICAOF NO ONE");
        scenario.outgrow_lost_log(1);
        reader.assert_lost(1, "diverged");
        earlier.assert_continues(1, &[]);
    });
}

#[test]
fn an_empty_restart_diverges() {
    for_each_variant(&DEPLOYMENTS, 0..1, |deployment, seed| {
        let scenario = Scenario::feed_without_replicas(seed, deployment, "");
        let mut reader = Reader::start(&scenario, 0);
        scenario.restart_with_files(0, Volume::default());
        scenario.outgrow_lost_log(0);
        reader.assert_lost(0, "diverged");
    });
}

#[test]
fn an_old_rdb_file_diverges_each_time() {
    for_each_variant(&DEPLOYMENTS, 0..1, |deployment, seed| {
        let scenario = Scenario::feed_without_replicas(seed, deployment, RDB_ONLY);
        scenario.set_named(0, "saved");
        scenario.order(0, "SAVE");
        let files = simulated::host(0, |host| host.disk.clone());

        for _ in 0..2 {
            let mut reader = Reader::start(&scenario, 0);
            scenario.restart_with_files(0, files.clone());
            scenario.outgrow_lost_log(0);
            reader.assert_lost(0, "diverged");
        }
    });
}

#[test]
fn a_forced_takeover_diverges() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{FEED}\n{QUORUM}"));
        let mut reader = Reader::start(&scenario, 0);
        scenario.lose_seen_write(&mut reader, 2);
        scenario.stop(1, Crash::Kill);

        scenario.retry_order(2, "CLUSTER FAILOVER TAKEOVER");
        scenario.restore_data_files(1, Volume::default());
        scenario.start_and_load(1);
        scenario.outgrow_lost_log(2);
        reader.assert_lost(2, "diverged");
    });
}

/// In one variant, the operator cuts a key-by-key migration short.
#[test]
fn a_forced_assignment_diverges() {
    for_each_variant(&[false, true], 0..1, |has_moved_a_key, seed| {
        let scenario = Scenario::feed_cluster(seed, 0, "");
        scenario.set_named(0, "left-behind");
        let mut reader = Reader::start(&scenario, 0);
        if has_moved_a_key {
            scenario.move_tag_keys(0, 1, 1);
        }
        scenario.set_tag_slot(1, "NODE", 1);
        reader.assert_lost(1, &format!("diverged {0}-{0}", slot_of(TAG).0));
    });
}

#[test]
fn a_key_by_key_move_resets_only_its_slot() {
    let variants = combinations(&[(0, ASYNC), (1, QUORUM)], &[false, true]);
    for_each_variant(&variants, 0..1, |((replicas, mode), is_aborted), seed| {
        let scenario = Scenario::feed_cluster(seed, replicas, mode);
        let mut reader = Reader::start(&scenario, 0);
        let slot = slot_of(TAG).0;

        if is_aborted {
            scenario.move_tag_keys(0, 1, 1);
            scenario.retry_order(0, &format!("CLUSTER SETSLOT {slot} STABLE"));
        } else {
            scenario.move_tag_key_by_key(0, 1);
        }
        reader.assert_lost(if is_aborted { 0 } else { 1 }, &format!("moved {slot}-{slot}"));
    });
}

#[test]
fn keys_that_either_side_loses_during_a_move_diverge() {
    let [source, target] = [0, 1];
    for_each_variant(&[source, target], 0..1, |victim, seed| {
        let scenario = Scenario::feed_cluster(seed, 0, "");
        scenario.set_named(0, "second");
        let mut reader = Reader::start(&scenario, 0);

        scenario.move_tag_keys(source, target, 1);
        scenario.restart_with_files(victim, Volume::default());
        scenario.run_for(3 * TIMEOUT);
        scenario.move_tag_key_by_key(source, target);
        reader.assert_slot_lost(target, "diverged");
    });
}

#[test]
fn a_cursor_follows_failovers_and_atomic_moves() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::feed_cluster(seed, 1, mode);
        let mut reader = Reader::start(&scenario, 0);

        scenario.set_named(0, "one");
        scenario.move_tag_atomically(0, 1);
        scenario.set_named(1, "two");
        scenario.order(4, "CLUSTER FAILOVER");
        scenario.set_named(4, "three");
        scenario.wait_for_agreement();
        scenario.move_tag_atomically(4, 0);
        scenario.order(3, "CLUSTER FAILOVER");
        reader.assert_continues(3, &["one", "two", "three"]);
    });
}

#[test]
fn a_cursor_follows_a_failover_group() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 3, &format!("cluster-enabled no\n{FEED}"));
        scenario.start_group();
        let wait_for_primary = || {
            scenario.run_for(10 * TIMEOUT);
            scenario.owner(slot_of(TAG)).expect("the group has a primary")
        };

        let primary = wait_for_primary();
        let mut reader = Reader::start(&scenario, primary);
        scenario.set_named(primary, "before");
        scenario.stop(primary, Crash::Kill);
        reader.assert_continues(wait_for_primary(), &["before"]);
    });
}

#[test]
fn a_move_that_is_rolled_back_resumes_the_lineage() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::feed_cluster(seed, 0, "");
        let mut reader = Reader::start(&scenario, 0);
        scenario.set_named(0, "before");

        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        simulated::suspend(1, Suspended::All);
        scenario.release_offer();
        scenario.wait_for_offer(0);
        scenario.stop(1, Crash::Kill);
        scenario.repair();

        reader.cursor += &format!(" SLOTS 0 {}", slot_of(TAG).0);
        reader.assert_continues(0, &["before"]);
    });
}

#[test]
fn a_reader_is_behind_if_the_former_owner_has_lost_its_log() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::feed_cluster(seed, 0, "");
        let mut reader = Reader::start(&scenario, 0);
        scenario.set_named(0, "unread");
        scenario.move_tag_atomically(0, 1);
        scenario.restart_with_files(0, Volume::default());
        reader.assert_slot_lost(1, "behind");
    });
}

/// Each restart comes twice, so that the reader also misses an ID without any writes.
#[test]
fn a_restart_with_all_data_keeps_a_caught_up_cursor() {
    let variants = combinations(&DEPLOYMENTS, &["rdb", "aof", "crash", "rewrite"]);
    for_each_variant(&variants, 0..1, |(deployment, way), seed| {
        let files = if way == "rdb" { RDB_ONLY } else { "" };
        let scenario = match deployment {
            Deployment::Standalone => {
                Scenario::feed_primary(seed, 1, &format!("{files}\nrepl-ping-replica-period 1"))
            }
            Deployment::Cluster => Scenario::feed_cluster(seed, 0, files),
        };
        let mut older = Reader::start(&scenario, 0);
        let mut reader = Reader::start(&scenario, 0);
        let mut latest = reader.clone();

        for _ in 0..2 {
            scenario.run_up_to(3 * TIMEOUT);
            if way == "rewrite" {
                scenario.order(0, "BGREWRITEAOF");
                scenario.run_for(TIMEOUT);
            }
            let _ = latest.read(0);
            if way == "crash" {
                scenario.stop(0, Crash::Kill);
                scenario.start_and_load(0);
            } else {
                scenario.restart_cleanly(0);
            }
        }

        reader.assert_continues(0, &[]);
        latest.assert_continues(0, &[]);
        older.assert_lost(0, "behind");
    });
}

#[test]
fn a_time_without_the_feed_diverges() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::feed_primary(seed, 1, "");
        let mut reader = Reader::start(&scenario, 0);
        scenario.order(0, "CONFIG SET change-feed-size 0");
        scenario.restart_cleanly(0);
        reader.assert_lost(0, "diverged");

        // Only a primary's directive counts.
        scenario.order(1, "CONFIG SET change-feed-size 0");
        scenario.replicate_plainly(1, 0);
        let mut reader = Reader::start(&scenario, 0);
        scenario.order(1, "REPLICAOF NO ONE");
        scenario.order(1, "CONFIG SET change-feed-size 1mb");
        reader.assert_lost(1, "diverged");
    });
}

#[test]
fn no_change_bypasses_the_feed() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::feed_primary(seed, 1, "replica-read-only no");
        let mut reader = Reader::start(&scenario, 0);
        assert!(scenario.call(1, "SET local value").is_error());

        scenario.order(0, "EVAL redis.set_repl(0);redis.call(unpack(ARGV)) 0 SET key name=script");
        scenario.order(0, "DEBUG POPULATE 1");
        scenario.order(0, "DEBUG RELOAD");
        scenario.order(0, "DEBUG LOADAOF");
        reader.assert_continues(0, &["script"]);
        assert_eq!(scenario.call(1, "GET key:0").to_string(), "value:0");

        scenario.order(0, "DEBUG RELOAD NOSAVE");
        reader.assert_lost(0, "diverged");
    });
}

#[test]
fn a_replica_drops_its_local_writes_when_the_feed_starts() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::feed_primary(seed, 1, "replica-read-only no\nchange-feed-size 0");
        scenario.order(1, "SET local value");
        for node in [1, 0] {
            scenario.order(node, "CONFIG SET change-feed-size 1mb");
        }
        let mut reader = Reader::start(&scenario, 0);
        scenario.run_for(10 * TIMEOUT);

        scenario.order(1, "REPLICAOF NO ONE");
        assert_eq!(scenario.call(1, "GET local").to_string(), "nil");
        reader.assert_continues(1, &[]);
    });
}
