//! Decisions that can lose acknowledged writes are reported, and keep the old files. Those that
//! involve the autopilot are in `autopilot/volumes.rs`.

use base::io::simulated::disk::Volume;
use base::io::simulated::{self, Crash, HostId};
use cluster::PossibleLoss;
use memchr::memmem;

use super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::losses::files_set_aside;
use crate::simulation::{PORT, Reply, for_each_seed, for_each_variant, ms};

const VALUE: &str = "the-only-copy";
const SNAPSHOTS: &str = "appendonly no\nrdbcompression no";

impl Scenario {
    /// Whether a node shows a health issue with these words.
    pub(super) fn warns(&self, node: HostId, words: &str) -> bool {
        let warnings = self.inside(node, |server| server.core.autopilot_status().warnings);
        warnings.iter().any(|issue| issue.to_string().contains(words))
    }

    #[track_caller]
    pub(super) fn wait_for_loss(&self, words: &str) {
        self.run_until(words, MAX_WAIT, || {
            self.running().iter().all(|&node| self.warns(node, words))
        });
    }

    #[track_caller]
    pub(super) fn assert_no_loss_reported(&self) {
        for node in self.running() {
            assert_eq!(self.cluster(node, |cluster| PossibleLoss::all(cluster).next()), None);
        }
    }

    /// Checks that a report survives a power loss of all nodes, and so does its acknowledgement.
    pub(super) fn acknowledge_after_restarts(&self, words: &str) {
        let restart_all = || {
            for node in 0..self.count() {
                self.stop(node, Crash::PowerLoss);
            }
            self.repair();
            self.wait_for_write();
        };

        restart_all();
        self.wait_for_loss(words);
        assert_ne!(self.call(0, "CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS"), Reply::Integer(0));
        self.run_for(2 * TIMEOUT);
        self.assert_no_loss_reported();

        restart_all();
        self.assert_no_loss_reported();
    }

    /// Whether a node has set aside a file with this text, and without a later deletion.
    pub(super) fn has_set_aside(&self, node: HostId, text: &str) -> bool {
        files_set_aside(node).iter().any(|file| {
            // An earlier UNLINK is a part of the clients' workload.
            memmem::find(file, text.as_bytes())
                .is_some_and(|at| memmem::find(&file[at..], b"UNLINK").is_none())
        })
    }

    /// Moves the slot of `{b}` from node 0 to node 1, after the last snapshot. All nodes lose
    /// power, and all but node 0 start again.
    fn start_without_the_source(seed: u64, directives: &str) -> Scenario {
        let scenario = Scenario::formed(seed, 3, 0, &format!("{SNAPSHOTS}\n{directives}"));
        scenario.order(0, &format!("SET {{b}}key {VALUE}"));
        for node in 0..3 {
            scenario.order(node, "SAVE");
        }

        let slot = slot_of("b").0;
        let target = scenario.id(1);
        scenario.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
        scenario.run_for(2 * TIMEOUT);
        assert_eq!(scenario.owner(slot_of("b")), Some(1));

        for node in 0..3 {
            scenario.stop(node, Crash::PowerLoss);
        }
        for node in 1..3 {
            scenario.start(node);
        }
        scenario.run_for(8 * TIMEOUT);
        scenario
    }

    #[track_caller]
    fn wait_for_value(&self, node: HostId) {
        let has_value =
            || self.try_call(node, "GET {b}key").is_some_and(|reply| reply.to_string() == VALUE);
        self.run_until("the key is served", MAX_WAIT, has_value);
    }
}

#[test]
fn ownership_recovery_waits_while_the_cluster_is_down_anyway() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::start_without_the_source(seed, "");
        scenario.start(0);
        scenario.wait_for_value(0);
        scenario.assert_no_loss_reported();
    });
}

/// The operator either gives the slot back to the source, or acknowledges the loss.
#[test]
fn a_source_that_recovery_has_skipped_keeps_its_copy_until_an_operator_decides() {
    for_each_variant(&[true, false], 0..1, |returns_slot, seed| {
        let scenario = Scenario::start_without_the_source(seed, "cluster-require-full-coverage no");
        scenario.order(1, "SET {b}later 1");
        scenario.start(0);
        scenario.wait_for_loss("may be on a shard that was down");
        scenario.run_for(4 * TIMEOUT);
        let slot = slot_of("b");
        assert!(scenario.keys_in(0, slot) > 0);

        if returns_slot {
            scenario.order(0, &format!("CLUSTER SETSLOT {} NODE {}", slot.0, scenario.id(0)));
            scenario.wait_for_value(0);
            scenario.wait_for_loss("another shard took by force");
        } else {
            scenario.order(2, "CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS");
            scenario.run_until("the deletion", MAX_WAIT, || scenario.keys_in(0, slot) == 0);
            assert!(scenario.has_set_aside(0, VALUE));
        }
    });
}

#[test]
fn a_slot_that_is_taken_by_force_leaves_its_keys_in_a_file() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 0, "");
        let slot = slot_of("b");
        scenario.order(0, &format!("SET {{b}}key {VALUE}"));
        scenario.order(1, &format!("CLUSTER SETSLOT {} NODE {}", slot.0, scenario.id(1)));

        scenario.wait_for_loss("another shard took by force");
        scenario.run_for(TIMEOUT);
        assert!(scenario.keys_in(0, slot) == 0 && scenario.has_set_aside(0, VALUE));
    });
}

#[test]
fn a_primary_that_starts_without_its_aof_says_so() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 0, "");
        scenario.stop(0, Crash::Kill);
        scenario.restore_data_files(0, Volume::default());
        scenario.start(0);
        scenario.wait_for_loss("started without its AOF");
    });
}

/// The replica may not take over, so it keeps its data until an operator tells it to follow.
#[test]
fn a_replica_that_follows_its_primary_back_in_time_says_so() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "cluster-replica-no-failover yes");
        let backup = simulated::host(0, |host| host.disk.clone());
        scenario.order(0, &format!("SET {{b}}key {VALUE}"));
        scenario.order(0, &format!("SET {{b}}long {}", "x".repeat(5000)));
        scenario.run_for(ms(200));

        scenario.stop(0, Crash::Kill);
        scenario.restore_data_files(0, backup);
        scenario.start(0);
        scenario.wait_for_write();
        scenario.order(3, "CONFIG SET replica-keep-data no");

        scenario.wait_for_loss("older data of its restarted primary");
        assert!(scenario.has_set_aside(3, VALUE));
    });
}

#[test]
fn an_asynchronous_failover_keeps_the_files_of_the_former_primary_and_reports_nothing() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "");
        scenario.cut_port(0, 3, PORT);
        scenario.order(0, &format!("SET {{b}}key {VALUE}"));
        scenario.stop(0, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));

        scenario.repair();
        scenario.run_until("the full sync", MAX_WAIT, || scenario.has_set_aside(0, VALUE));
        scenario.converge();
        scenario.assert_no_loss_reported();

        // These files give way when the disk is full.
        simulated::host(0, |host| host.disk.capacity = Some(host.disk.used_bytes()));
        scenario.wait_for_write();
        scenario.run_until("the deletion", MAX_WAIT, || files_set_aside(0).is_empty());
    });
}

#[test]
fn failovers_and_power_cuts_within_the_guarantee_report_nothing() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.wait_for_members(0, 3);
        for stopped in [&[0][..], &[1], &[1, 2], &[0, 1, 2]] {
            scenario.begin_client(TIMEOUT);
            scenario.run_up_to(TIMEOUT);
            for &node in stopped {
                simulated::crash(node, Crash::PowerLoss);
            }
            scenario.run_up_to(3 * TIMEOUT);
            scenario.repair();
            scenario.converge();
            scenario.run_for(2 * TIMEOUT);
        }
        scenario.finish();
        scenario.assert_no_loss_reported();
    });
}

/// All members lose power with `appendfsync everysec`, so none of them can vouch for its files.
#[test]
fn a_loss_that_the_settings_permit_is_reported_without_waiting() {
    for_each_variant(&["auto", "no"], 0..1, |policy, seed| {
        let directives =
            format!("{QUORUM}\nappendfsync everysec\ncluster-allow-unproven-election {policy}");
        let scenario = Scenario::formed(seed, 1, 2, &directives);
        scenario.wait_for_members(0, 3);
        // Before its first fsync, a member can lose its whole log, as if its files were missing.
        scenario.run_for(ms(1500));
        for node in 0..3 {
            scenario.stop(node, Crash::PowerLoss);
        }
        scenario.repair();

        if policy == "no" {
            let waiting =
                || (0..3).find(|&node| scenario.cluster(node, |c| c.role().awaits_operator()));
            scenario.run_for(4 * TIMEOUT);
            assert!(!scenario.write("b"));
            scenario.order(waiting().expect("a node waits"), "CLUSTER FAILOVER FORCE");
        }
        scenario.wait_for_write();
        scenario.wait_for_loss("became primary without proof");
    });
}

#[test]
fn diverged_files_are_deleted_before_the_disk_is_full() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 0, "");
        scenario.wait_for_write();
        scenario.inside(0, |server| server.core.set_files_aside());
        simulated::host(0, |host| {
            host.disk.write("/data/other", &vec![0; 1 << 20]);
            host.disk.capacity = Some(host.disk.used_bytes() + 50_000);
        });

        // A report about the files may still arrive.
        scenario.run_for(ms(20_000));
        assert!(!files_set_aside(0).is_empty());

        scenario.run_for(ms(110_000));
        assert!(files_set_aside(0).is_empty());
    });
}
