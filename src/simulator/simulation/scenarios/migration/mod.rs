//! Atomic slot migration, with nodes crashing or failing over at any step.

mod dissolved;
mod files;
mod old_data;
mod service;
mod stale_claims;

use base::io::simulated::disk::Volume;
use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};
use cluster::entries::EntrySource;
use cluster::wire::{Extension, Heartbeat, PacketBody, PacketHeader, encode};
use cluster::{Cluster, ServiceState};

use super::reshard::Victims;
use super::{ASYNC, MAX_WAIT, MODES, QUORUM, Scenario, TAGS, TIMEOUT, slot_of};
use crate::simulation::client::ask;
use crate::simulation::{
    BUS_PORT, NODES_CONF, PORT, combinations, first_slot, for_each_seed, for_each_variant, ms,
    operator,
};

const SHARDS: usize = 3;
/// The tag whose slot moves. It begins in the first shard.
const TAG: &str = TAGS[0];
/// A node has about this many writes to sockets and to the disk during a migration.
const EFFECTS: usize = 40;
/// The primary and the first replica of the source shard.
const SOURCE_NODES: [HostId; 2] = [0, SHARDS];
/// The primary and the first replica of the target shard.
const TARGET_NODES: [HostId; 2] = [1, 1 + SHARDS];

/// The first and the last slot of the first shard.
fn first_shard() -> [u16; 2] {
    [0, first_slot(1, SHARDS) - 1]
}

impl Scenario {
    /// Starts a task that retries migrating the slot of `tag` until it belongs to `shard`.
    fn begin_migration(&self, tag: &'static str, shard: usize) {
        let nodes = self.nodes.clone();
        let mut rng = self.new_rng();
        let anchor = first_slot(shard, SHARDS);
        self.begin(async move { operator::migrate(&nodes, &mut rng, tag, anchor).await });
    }

    /// Starts a single attempt to migrate the tag's slot from node 0 to node 1.
    fn order_migration(&self) {
        let slot = slot_of(TAG).0;
        let target = self.id(1);
        self.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
    }

    /// Runs a migration of a slot range from node 0, and holds it just before the transfer offer.
    pub(super) fn hold_offer(&self, [first, last]: [u16; 2], target: HostId) {
        let target = self.id(target);
        self.order(0, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        self.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {target}"));
        self.wait_for_state(0, "failover-granted");
    }

    /// Makes `source` offer the tag's slot to a shard that is isolated just beforehand. The first
    /// node of `shard` is its primary.
    fn offer_to_isolated_shard(&self, source: HostId, shard: &[HostId]) {
        let slot = slot_of(TAG).0;
        let target = self.id(shard[0]);
        self.order(source, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        self.order(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
        self.wait_for_state(source, "failover-granted");
        self.isolate(shard);
        self.order(source, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
        self.wait_for_offer(source);
    }

    pub(super) fn release_offer(&self) {
        self.order(0, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    }

    /// Gives `node` a config epoch higher than any that `other` knows.
    fn outbid(&self, node: HostId, other: HostId) {
        let epoch = self.cluster(other, |cluster| cluster.leaders().current_epoch()).0 + 10;
        self.inside(node, |node| {
            let (cluster, env) = node.core.cluster_and_env().expect("a cluster node");
            let me = cluster.myself();
            cluster.peers_mut().nodes[me].config_epoch.0 = epoch;
            cluster.broadcast_pong(env.now_ms);
        });
    }

    pub(super) fn wait_for_offer(&self, node: HostId) {
        self.run_until("the transfer offer", TIMEOUT, || {
            self.cluster(node, |cluster| !cluster.slot_states().kept_slots().is_empty())
        });
    }

    /// Adds a primary without slots, and its two replicas.
    fn add_shard(&self, directives: &str) -> [HostId; 3] {
        let primary = self.add_host(directives);
        self.start_and_load(primary);
        self.meet(primary, 0);
        let [first, second] = [(); 2].map(|_| self.add_replica(primary, directives));
        self.wait_for_agreement();
        self.converge();
        [primary, first, second]
    }

    fn migration_field(&self, node: HostId, name: &str) -> String {
        let jobs = self.call(node, "CLUSTER GETSLOTMIGRATIONS");
        let fields = jobs.elements().first().map_or(&[][..], |job| job.elements());
        let pair = fields.chunks(2).find(|pair| pair[0].to_string() == name);
        pair.map_or(String::new(), |pair| pair[1].to_string())
    }

    fn wait_for_state(&self, node: HostId, state: &str) {
        self.run_until(state, MAX_WAIT, || self.migration_field(node, "state") == state);
    }

    fn keys_of_tag(&self, node: HostId) -> usize {
        self.keys_in(node, slot_of(TAG))
    }

    /// Whether the node would own the tag's slot if it won an election.
    fn would_claim_tag(&self, node: HostId) -> bool {
        let slot = slot_of(TAG);
        self.cluster(node, |cluster| {
            cluster.slot_states().state(slot).service == ServiceState::Served
        })
    }

    fn shard_of_tag(&self) -> Option<usize> {
        self.owner(slot_of(TAG)).map(|owner| owner % SHARDS)
    }
}

#[test]
fn a_slot_moves_again_before_all_nodes_know_its_owner() {
    for_each_seed(0..4, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.disturb_network();

        let mut owner = 0;
        for _ in 0..4 {
            owner = (owner + 1 + scenario.below(SHARDS - 1)) % SHARDS;
            scenario.begin_client(ms(200));
            scenario.begin_migration(TAG, owner);
            scenario.wait_for_tasks();
        }

        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(owner));
    });
}

/// The migration is not retried, so the nodes must agree on their own on one owner that has all
/// keys.
fn crash_during_one_attempt(scenario: &Scenario, victims: Victims) {
    scenario.order_migration();

    let how = scenario.any_crash();
    for node in victims.among([0, 1]) {
        scenario.crash_within(node, EFFECTS, how);
    }
    scenario.begin_client(ms(100));

    scenario.run_up_to(4 * TIMEOUT);
    scenario.finish();
}

#[test]
fn crashes_of_either_end_leave_one_owner() {
    for_each_variant(&Victims::ALL, 0..8, |victims, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        crash_during_one_attempt(&scenario, victims);
    });
}

#[test]
fn failovers_at_either_end_lose_no_write() {
    for_each_variant(&Victims::ALL, 0..2, |victims, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        crash_during_one_attempt(&scenario, victims);
    });
}

#[test]
fn the_source_takes_back_what_a_restarted_target_has_lost() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");

        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        simulated::suspend(1, Suspended::All);
        scenario.release_offer();
        scenario.wait_for_offer(0);

        // The source must not guess the outcome, however long the target is silent.
        scenario.restart(0);
        scenario.run_for(10 * TIMEOUT);
        assert!(!scenario.write(TAG) && scenario.keys_of_tag(0) > 0);

        scenario.stop(1, Crash::Kill);
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(0));
    });
}

/// The source is in a minority until the target is forgotten, and then no node has a slot.
#[test]
fn the_only_shard_takes_back_all_slots_from_a_forgotten_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 1, "");
        let target = scenario.add_host("");
        scenario.start_and_load(target);
        scenario.meet(target, 0);
        scenario.wait_for_agreement();

        scenario.hold_offer([0, 16383], target);
        simulated::suspend(target, Suspended::All);
        scenario.release_offer();
        scenario.wait_for_offer(0);
        scenario.run_for(4 * TIMEOUT);

        scenario.order(0, &format!("CLUSTER FORGET {}", scenario.id(target)));
        scenario.run_until("the slots return", MAX_WAIT, || scenario.write(TAG));
    });
}

#[test]
fn a_cancelled_migration_leaves_no_key_in_the_files_and_replicas_of_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        scenario.order(0, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        scenario.order_migration();
        scenario.wait_for_state(0, "waiting-to-pause");

        for node in [1, 4] {
            assert_eq!(scenario.keys_of_tag(node), scenario.keys_of_tag(0));
            assert!(scenario.call(node, &format!("KEYS {{{TAG}}}*")).elements().is_empty());
        }
        assert_eq!(scenario.migration_field(4, "state"), "occurring-on-primary");

        scenario.order(0, "CLUSTER CANCELSLOTMIGRATIONS");
        scenario.wait_for_state(4, "failed");
        scenario.run_for(TIMEOUT);

        for node in [4, 1] {
            assert_eq!(scenario.keys_of_tag(node), 0);
            scenario.stop(node, Crash::PowerLoss);
            scenario.start(node);
        }
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(0));
    });
}

/// A snapshot lists only the slots that the shard owns, but it may also contain the keys of an
/// import.
#[test]
fn a_winner_takes_no_slot_that_has_left_while_it_was_cut_off() {
    for_each_seed(0..1, |seed| {
        let scenario =
            Scenario::formed(seed, SHARDS, 2, &format!("{QUORUM}\nrepl-backlog-size 16kb"));
        scenario.order_migration();
        scenario.wait_for_state(0, "success");

        let slot = slot_of(TAG).0;
        let import = format!("CLUSTER MIGRATION IMPORT {slot} {slot}");
        scenario.run_for(TIMEOUT);
        scenario.call(0, &import);
        scenario.wait_for_state(3, "success");

        scenario.cut_port(0, 3, PORT);
        scenario.call(0, "CLIENT KILL TYPE replica");
        scenario.run_for(TIMEOUT / 4);
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        scenario.order(0, &format!("SET {{f}}long {}", "x".repeat(50_000)));

        // With a later epoch than the owner, a wrong claim would win.
        scenario.order(0, "CLUSTER BUMPEPOCH");
        scenario.order(1, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        scenario.run_for(TIMEOUT);
        scenario.call(0, &import);
        scenario.wait_for_state(1, "waiting-to-pause");

        net::repair_all();
        scenario.run_until("the copy", MAX_WAIT, || {
            scenario.call(3, "KEYS {f}long").elements().len() == 1
        });

        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(1));
    });
}

#[test]
fn a_replaced_target_learns_that_its_import_has_ended() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");

        scenario.order(0, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        scenario.order_migration();
        scenario.wait_for_state(0, "waiting-to-pause");

        scenario.order(4, "CLUSTER FAILOVER");
        for node in [0, 1, 4] {
            scenario.wait_for_state(node, "failed");
        }

        scenario.run_until("the copies are gone", MAX_WAIT, || scenario.keys_of_tag(1) == 0);
        scenario.finish();
    });
}

#[test]
fn a_replica_that_has_missed_a_move_drops_the_keys_when_it_takes_over() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "repl-timeout 3");
        scenario.cut(&[3], &[0]);
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);

        scenario.stop(0, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.finish();
    });
}

/// The transfer offer waits in the target's socket while the target's successor refuses it.
#[test]
fn a_replaced_target_that_accepts_an_old_offer_passes_the_slot_back() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, mode);

        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        simulated::suspend(1, Suspended::All);
        scenario.release_offer();

        scenario.wait_for_state(0, "failed");
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(0));
    });
}

#[test]
fn the_bandwidth_is_limited_and_the_status_estimates_the_time() {
    for_each_seed(0..1, |seed| {
        let scenario =
            Scenario::formed(seed, SHARDS, 0, "cluster-slot-migration-max-bandwidth 100000");
        for key in 0..500 {
            scenario.order(0, &format!("SETRANGE {{{TAG}}}{key} 999 x"));
        }

        let began = simulated::now();
        scenario.order_migration();
        scenario.run_for(ms(2500));
        for node in [0, 1] {
            let left_ms: u64 = scenario.migration_field(node, "remaining_ms").parse().unwrap();
            assert!((1500..4000).contains(&left_ms), "{left_ms} ms on node {node}");
        }

        scenario.wait_for_state(0, "success");
        assert!((ms(4800)..ms(6000)).contains(&(simulated::now() - began)));
    });
}

#[test]
fn the_snapshot_does_not_count_for_the_limit_of_changes() {
    for_each_seed(0..1, |seed| {
        let scenario =
            Scenario::formed(seed, SHARDS, 0, "client-output-buffer-limit replica 32kb 0 0");
        scenario.order(0, &format!("SETRANGE {{{TAG}}}long 300000 x"));
        let delay = ms(5);
        let window_bytes = 20_000;
        net::set_conditions(Conditions { delay, window_bytes, ..Conditions::default() });

        scenario.order_migration();
        scenario.wait_for_state(0, "success");
    });
}

/// Nobody claims the slot for a long time, but the successor has its keys. The third shard either
/// is down, or takes the slot while the source cannot hear it.
#[test]
fn the_source_does_not_take_back_a_slot_that_the_target_passes_on() {
    for_each_variant(&[false, true], 0..1, |third_shard_takes_slot, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "cluster-require-full-coverage no");
        let successor = 1 + SHARDS;
        let third = [2, 2 + SHARDS];
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        scenario.converge();

        scenario.offer_to_isolated_shard(1, &third);
        scenario.wait_for_offer(successor);

        scenario.stop(1, Crash::Kill);
        scenario.order(successor, "CLUSTER FAILOVER TAKEOVER");
        if third_shard_takes_slot {
            scenario.repair_network();
            scenario.cut(&third, &[0, SHARDS]);
            scenario.cut(&[0, SHARDS], &third);
        }

        scenario.run_for(6 * TIMEOUT);
        assert!(!scenario.would_claim_tag(0));
        scenario.finish();
    });
}

/// The third shard gives the slot to a fourth, of which the successor of the target knows nothing.
#[test]
fn the_source_does_not_take_back_a_slot_that_a_later_owner_passes_on() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "cluster-require-full-coverage no");
        let fourth = scenario.add_shard("");
        for shard in [1, 2] {
            scenario.begin_migration(TAG, shard);
            scenario.wait_for_tasks();
            scenario.wait_for_agreement();
        }

        scenario.offer_to_isolated_shard(2, &fourth);
        scenario.stop(1, Crash::Kill);
        scenario.order(1 + SHARDS, "CLUSTER FAILOVER TAKEOVER");

        scenario.run_for(6 * TIMEOUT);
        assert!(!scenario.would_claim_tag(0) && !scenario.would_claim_tag(1 + SHARDS));
        scenario.finish();
    });
}

/// The replica knows its primary only from gossip, so it does not know its shard ID yet.
#[test]
fn a_new_replica_hides_the_copies_in_a_snapshot_that_comes_before_the_first_heartbeat() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let directives = "repl-diskless-sync-delay 0\ncluster-slot-migration-max-bandwidth 1000";
        let directives = format!("{directives}\n{mode}");
        let scenario = Scenario::formed(seed, SHARDS, 1, &directives);
        for key in 0..100 {
            scenario.order(0, &format!("SETRANGE {{{TAG}}}{key} 999 x"));
        }

        scenario.order_migration();
        scenario.run_until("a copy", MAX_WAIT, || scenario.keys_of_tag(1) > 0);

        let new = scenario.add_host(&directives);
        scenario.cut_port(1, new, BUS_PORT);
        scenario.start_and_load(new);
        scenario.meet(new, 2);
        let request = format!("CLUSTER REPLICATE {}", scenario.id(1));
        scenario.run_until("the node joins", MAX_WAIT, || !scenario.call(new, &request).is_error());
        scenario.run_until("the snapshot", MAX_WAIT, || scenario.keys_of_tag(new) > 0);

        scenario.repair_network();
        let hides = || {
            scenario
                .cluster(new, |cluster| cluster.slot_states().hidden_slots().contains(slot_of(TAG)))
        };
        scenario.run_until("the keys are hidden", 3 * TIMEOUT, hides);
        assert_ne!(scenario.migration_field(1, "state"), "failed");
    });
}

/// The replica lacks the transfer offer and the target's latest epoch, so its primary sends it an
/// UPDATE.
#[test]
fn an_uncommitted_offer_takes_no_slot_from_a_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);

        for node in [1, 2, 4, 5] {
            scenario.cut_port(3, node, BUS_PORT);
        }
        for node in [2, 1] {
            scenario.order(node, "CLUSTER BUMPEPOCH");
            scenario.run_for(TIMEOUT);
        }

        scenario.cut_port(0, 3, PORT);
        scenario.order_migration();
        scenario.run_for(2 * TIMEOUT);

        assert!(scenario.cluster(0, |cluster| !cluster.slot_states().kept_slots().is_empty()));
        assert!(scenario.cluster(3, |cluster| cluster.slot_states().hidden_slots().is_empty()));
        scenario.finish();
    });
}

/// The target is a new shard of three nodes. Its primary either stays down or returns.
#[test]
fn a_shard_fails_over_while_it_gets_its_first_slot() {
    let variants = combinations(&[false, true], &MODES);
    for_each_variant(&variants, 0..1, |(target_returns, directives), seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, directives);
        let [target, replicas @ ..] = scenario.add_shard(directives);

        scenario.hold_offer([slot_of(TAG).0; 2], target);
        scenario.crash_within(target, 12, Crash::Kill);
        scenario.release_offer();
        scenario.run_until("the crash", MAX_WAIT, || scenario.has_ended(target));

        let has_successor = || replicas.iter().any(|&node| scenario.is_primary(node));
        scenario.run_until("the failover", MAX_WAIT, has_successor);
        if target_returns {
            scenario.start_and_load(target);
        }

        scenario.run_until("a write", MAX_WAIT, || scenario.write(TAG));
        scenario.finish();
    });
}

#[test]
fn a_shard_fails_over_while_it_gets_its_first_slot_key_by_key() {
    for_each_variant(&MODES, 0..1, |directives, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, directives);
        let [target, replicas @ ..] = scenario.add_shard(directives);

        let slot = slot_of(TAG).0;
        scenario.order(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", scenario.id(0)));
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", scenario.id(target)));
        assert_eq!(scenario.migrate_keys(target, 500).to_string(), "OK");
        scenario.run_for(ms(20));

        scenario.stop(target, Crash::Kill);
        let successor = || replicas.into_iter().find(|&node| scenario.is_primary(node));
        scenario
            .run_until("the failover", MAX_WAIT, || successor().is_some() && scenario.write(TAG));

        let successor = successor().unwrap();
        scenario
            .order(successor, &format!("CLUSTER SETSLOT {slot} NODE {}", scenario.id(successor)));
        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(successor));
    });
}

/// The source either gives a new shard its first slot, or gives an existing shard all its slots.
/// Only the source's replica learns of this, so it must count the voters the same way as the other
/// nodes.
#[test]
fn a_source_fails_over_during_an_offer_that_changes_the_voters() {
    let variants = combinations(&[true, false], &MODES);
    for_each_variant(&variants, 0..1, |(is_new_shard, directives), seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, directives);
        let (slots, target) = if is_new_shard {
            ([slot_of(TAG).0; 2], scenario.add_shard(directives)[0])
        } else {
            (first_shard(), 1)
        };

        scenario.hold_offer(slots, target);
        scenario.cut_port(0, target, BUS_PORT);
        scenario.release_offer();
        scenario.wait_for_offer(3);

        scenario.stop(0, Crash::Kill);
        // A winner without slots leaves its shard as soon as its copy is released.
        let has_won = || scenario.server_log(3).iter().any(|line| line.contains("election won"));
        scenario.run_until("the failover", MAX_WAIT, has_won);

        scenario.finish();
    });
}

/// The replica has the transfer offer but not its outcome. It needs the vote of the new third
/// primary.
#[test]
fn a_source_fails_over_after_its_offer_has_made_a_third_voter() {
    for_each_variant(&MODES, 0..1, |directives, seed| {
        let scenario = Scenario::formed(seed, 2, 1, directives);
        let [target, ..] = scenario.add_shard(directives);

        scenario.hold_offer([slot_of(TAG).0; 2], target);
        simulated::suspend(target, Suspended::All);
        scenario.release_offer();
        scenario.wait_for_offer(2);
        scenario.run_for(ms(20));

        scenario.cut_port(0, 2, PORT);
        simulated::suspend(target, Suspended::Nothing);
        scenario
            .run_until("the new owner", TIMEOUT, || scenario.owner(slot_of(TAG)) == Some(target));
        scenario.run_for(ms(20));

        scenario.stop(0, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(2));
        scenario.finish();
    });
}

#[test]
fn a_replica_that_returns_to_its_shard_learns_of_a_running_import_again() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, mode);

        scenario.order(0, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        scenario.order_migration();
        scenario.wait_for_state(0, "waiting-to-pause");

        scenario.cut_port(4, 2, PORT);
        // If the primary heard of the change, it would start a new term, which lists all slot
        // states.
        for node in 0..scenario.count() {
            scenario.cut_port(4, node, BUS_PORT);
        }

        for primary in [2, 1] {
            scenario.order(4, &format!("CLUSTER REPLICATE {}", scenario.id(primary)));
        }
        scenario.run_until("the states of the slots", MAX_WAIT, || {
            scenario
                .cluster(4, |cluster| cluster.slot_states().hidden_slots().contains(slot_of(TAG)))
        });
    });
}

/// The primary returns with files from before the move, and hears nothing of it.
#[test]
fn a_replica_hides_the_keys_of_a_snapshot_that_is_older_than_its_heartbeats() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "repl-diskless-sync-delay 0");
        let old = simulated::host(0, |host| host.disk.clone());
        scenario.stop(3, Crash::Kill);
        scenario.restore_data_files(3, Volume::default());

        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();

        scenario.stop(0, Crash::Kill);
        scenario.start_and_load(3);
        scenario.order(3, "CONFIG SET cluster-replica-no-failover yes");
        scenario.run_until("the heartbeat", MAX_WAIT, || !scenario.would_claim_tag(3));

        simulated::host(0, |host| host.disk = old.without_open_files());
        for node in 1..scenario.count() {
            scenario.cut_port(0, node, BUS_PORT);
        }
        scenario.start_and_load(0);
        scenario.run_until("the snapshot", MAX_WAIT, || scenario.keys_of_tag(3) > 0);
        scenario.run_for(TIMEOUT);

        scenario.stop(0, Crash::Kill);
        scenario.order(3, "CONFIG SET cluster-replica-no-failover no");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(1));
    });
}

/// The winner could not write nodes.conf, so it returns as a replica of its own replica.
#[test]
fn a_winner_without_slots_that_forgets_its_role_resumes_its_term() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        let [target, winner, other] = scenario.add_shard("");
        scenario.order(other, "CONFIG SET cluster-replica-no-failover yes");

        scenario.hold_offer([slot_of(TAG).0; 2], target);
        let old = simulated::host(winner, |host| host.disk.read(NODES_CONF).unwrap().to_vec());
        scenario.stop(target, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(winner));

        scenario.release_offer();
        scenario.start_and_load(target);
        scenario.wait_for_agreement();

        scenario.stop(winner, Crash::Kill);
        simulated::host(winner, |host| host.disk.write(NODES_CONF, &old));
        scenario.start_and_load(winner);
        scenario.finish();
        assert!(scenario.is_primary(winner));
    });
}

#[test]
fn a_flush_of_the_source_spares_the_only_copy_of_an_offered_slot() {
    let flush_slot = format!("CLUSTER FLUSHSLOT {}", slot_of(TAG).0);
    for_each_variant(&["FLUSHALL", "FLUSHDB", &flush_slot], 0..1, |flush, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let keys = scenario.keys_of_tag(0);
        scenario.offer_to_isolated_shard(0, &[1]);

        assert!(scenario.call(0, flush).to_string().contains("has not ended yet"));

        scenario.stop(1, Crash::Kill);
        scenario.repair_network();
        scenario.start_and_load(1);
        scenario.run_until("the return", MAX_WAIT, || scenario.would_claim_tag(0));
        assert!(keys > 0 && scenario.keys_of_tag(0) == keys);
        scenario.finish();
    });
}

/// The restarted target accepts the empty slot and returns the other one.
#[test]
fn a_migration_fails_if_only_its_empty_slots_have_moved() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");

        scenario.hold_offer([slot_of(TAG).0, slot_of(TAG).0 + 1], 1);
        scenario.isolate(&[1]);
        scenario.release_offer();
        scenario.wait_for_offer(0);

        scenario.stop(1, Crash::Kill);
        scenario.repair_network();
        scenario.start_and_load(1);
        scenario.wait_for_state(0, "failed");
        assert!(scenario.would_claim_tag(0));
        scenario.finish();
    });
}

#[test]
fn a_restarted_replica_still_knows_the_import_of_its_primary() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "appendonly yes");
        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        scenario.run_for(TIMEOUT / 4);

        scenario.stop(4, Crash::Kill);
        scenario.start_and_load(4);
        assert!(scenario.cluster(4, |cluster| cluster.slot_states().is_in_move(slot_of(TAG))));
        scenario.release_offer();
        scenario.finish();
    });
}

/// One broken link or one slow replica never takes a slot out of service for long.
#[test]
fn a_move_ends_despite_a_cut_bus_link_or_a_lagging_replica_of_the_source() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Fault {
        CutBusLink,
        LaggingReplica,
    }

    let variants =
        [(ASYNC, Fault::CutBusLink), (QUORUM, Fault::CutBusLink), (ASYNC, Fault::LaggingReplica)];
    for_each_variant(&variants, 0..1, |(mode, fault), seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, mode);
        if fault == Fault::LaggingReplica {
            scenario.order(3, "CLIENT PAUSE 20000 WRITE");
        } else {
            scenario.cut_port(0, 1, BUS_PORT);
            scenario.cut_port(1, 0, BUS_PORT);
        }

        scenario.order_migration();
        let is_served = || scenario.cluster(1, |cluster| cluster.slots().is_served(slot_of(TAG)));
        scenario.run_until("the transfer accept", ms(500), is_served);
        scenario.wait_for_state(0, "success");

        scenario.order(3, "CLIENT UNPAUSE");
        scenario.finish();
    });
}

/// The target's disk fills up after it has received the keys. Accepting the transfer does not
/// require writing nodes.conf.
#[test]
fn a_source_keeps_its_copy_while_the_target_cannot_persist_its_accept() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");

        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        simulated::host(1, |host| host.disk.capacity = Some(0));
        scenario.release_offer();
        scenario.wait_for_state(0, "success");

        scenario.run_for(2 * TIMEOUT);
        assert!(scenario.would_claim_tag(1) && scenario.keys_of_tag(0) > 0);

        simulated::host(1, |host| host.disk.repair());
        scenario.finish();
        assert_eq!(scenario.keys_of_tag(0), 0);
    });
}
