//! Slots move whole, and nodes crash or fail over at any step.

mod dissolved;
mod files;
mod old_data;
mod service;

use base::io::simulated::disk::Volume;
use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};
use cluster::entries::EntrySource;
use cluster::wire::{Body, Extension, Header, Heartbeat, encode};
use cluster::{Cluster, Service};

use super::{PATIENCE, QUORUM, Scenario, TAGS, TIMEOUT, slot_of};
use crate::simulation::client::ask;
use crate::simulation::{BUS_PORT, NODES_CONF, PORT, first_slot, for_each_seed, ms, operator};

const SHARDS: usize = 3;
/// The tag whose slot moves. It begins in the first shard.
const TAG: &str = TAGS[0];
/// A node has about this many writes to sockets and to the disk during a migration.
const EFFECTS: usize = 40;

/// The first and the last slot of the first shard.
fn first_shard() -> [u16; 2] {
    [0, first_slot(1, SHARDS) - 1]
}

impl Scenario {
    /// Begins to move the slot of a tag until it is in one of the first shards.
    fn begin_migration(&self, tag: &'static str, shard: usize) {
        let (nodes, mut rng, anchor) =
            (self.nodes.clone(), self.new_rng(), first_slot(shard, SHARDS));
        self.begin(async move { operator::migrate(&nodes, &mut rng, tag, anchor).await });
    }

    /// Begins one attempt, from the node 0 to the node 1.
    fn order_migration(&self) {
        let (slot, target) = (slot_of(TAG).0, self.id(1));
        self.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
    }

    /// Runs a migration of a range from the node 0 up to its last step.
    fn hold_give(&self, [first, last]: [u16; 2], target: HostId) {
        let target = self.id(target);
        self.order(0, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        self.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {target}"));
        self.wait_for_state(0, "failover-granted");
    }

    /// Lets `source` give the slot of the tag to a shard that is cut off just before. The first
    /// node of `shard` is its primary.
    fn give_to_isolated_shard(&self, source: HostId, shard: &[HostId]) {
        let (slot, target) = (slot_of(TAG).0, self.id(shard[0]));
        self.order(source, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        self.order(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
        self.wait_for_state(source, "failover-granted");
        self.isolate(shard);
        self.order(source, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
        self.wait_for_give(source);
    }

    fn release_give(&self) {
        self.order(0, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    }

    /// Gives a node a greater epoch than all that another node knows.
    fn outbid(&self, node: HostId, other: HostId) {
        let epoch = self.cluster(other, |it| it.leaders().current_epoch()).0 + 10;
        self.inside(node, |node| {
            let (cluster, env) = node.core.cluster_and_env().expect("a cluster node");
            let me = cluster.myself();
            cluster.peers_mut().nodes[me].config_epoch.0 = epoch;
            cluster.broadcast_pong(env.now_ms);
        });
    }

    fn wait_for_give(&self, node: HostId) {
        self.run_until("the give", TIMEOUT, || {
            self.cluster(node, |it| !it.slot_states().kept_slots().is_empty())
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
        self.run_until(state, PATIENCE, || self.migration_field(node, "state") == state);
    }

    fn keys_of_tag(&self, node: HostId) -> usize {
        self.keys_in(node, slot_of(TAG))
    }

    /// Whether a node would own the slot after a win.
    fn would_claim_tag(&self, node: HostId) -> bool {
        let slot = slot_of(TAG);
        self.cluster(node, |it| it.slot_states().state(slot).service == Service::Served)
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

/// Nobody repeats the migration. So the nodes themselves must find one owner with all keys.
fn crash_during_one_attempt(scenario: &Scenario, victims: &[HostId]) {
    scenario.order_migration();
    let how = scenario.any_crash();
    victims.iter().for_each(|&node| scenario.crash_within(node, EFFECTS, how));
    scenario.begin_client(ms(100));
    scenario.run_up_to(4 * TIMEOUT);
    scenario.finish();
}

#[test]
fn crashes_of_either_end_leave_one_owner() {
    for_each_seed(0..24, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        crash_during_one_attempt(&scenario, [&[0][..], &[1], &[0, 1]][seed as usize % 3]);
    });
}

#[test]
fn failovers_at_either_end_lose_no_write() {
    for_each_seed(0..6, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        crash_during_one_attempt(&scenario, [&[0][..], &[1], &[0, 1]][seed as usize % 3]);
    });
}

#[test]
fn the_source_takes_back_what_a_restarted_target_has_lost() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.hold_give([slot_of(TAG).0; 2], 1);
        simulated::suspend(1, Suspended::All);
        scenario.release_give();
        scenario.wait_for_give(0);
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
        scenario.hold_give([0, 16383], target);
        simulated::suspend(target, Suspended::All);
        scenario.release_give();
        scenario.wait_for_give(0);
        scenario.run_for(4 * TIMEOUT);
        scenario.order(0, &format!("CLUSTER FORGET {}", scenario.id(target)));
        scenario.run_until("the slots return", PATIENCE, || scenario.write(TAG));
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

/// A snapshot names only the slots that the shard has, and it may have the keys of an import.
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
        scenario.run_until("the copy", PATIENCE, || {
            scenario.call(3, "KEYS {f}long").elements().len() == 1
        });
        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(3));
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
        [0, 1, 4].into_iter().for_each(|node| scenario.wait_for_state(node, "failed"));
        scenario.run_until("the copies are gone", PATIENCE, || scenario.keys_of_tag(1) == 0);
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
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(3));
        scenario.finish();
    });
}

/// The give waits in the socket of the target, while its successor refuses it.
#[test]
fn a_replaced_target_that_takes_an_old_give_passes_the_slot_back() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, [QUORUM, ""][seed as usize % 2]);
        scenario.hold_give([slot_of(TAG).0; 2], 1);
        simulated::suspend(1, Suspended::All);
        scenario.release_give();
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
        (0..500).for_each(|key| scenario.order(0, &format!("SETRANGE {{{TAG}}}{key} 999 x")));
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
        let (delay, window_bytes) = (ms(5), 20_000);
        net::set_conditions(Conditions { delay, window_bytes, ..Conditions::default() });
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
    });
}

/// Nobody claims the slot for a long time, but the successor has its keys. Depending on the seed,
/// the third shard is down, or takes the slot while the source cannot hear it.
#[test]
fn the_source_does_not_take_back_a_slot_that_the_target_passes_on() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "cluster-require-full-coverage no");
        let (successor, third) = (1 + SHARDS, [2, 2 + SHARDS]);
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        scenario.converge();
        scenario.give_to_isolated_shard(1, &third);
        scenario.wait_for_give(successor);
        scenario.stop(1, Crash::Kill);
        scenario.order(successor, "CLUSTER FAILOVER TAKEOVER");
        if seed % 2 == 1 {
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
        scenario.give_to_isolated_shard(2, &fourth);
        scenario.stop(1, Crash::Kill);
        scenario.order(1 + SHARDS, "CLUSTER FAILOVER TAKEOVER");
        scenario.run_for(6 * TIMEOUT);
        assert!(!scenario.would_claim_tag(0) && !scenario.would_claim_tag(1 + SHARDS));
        scenario.finish();
    });
}

/// The replica knows its primary only from gossip, so it does not know the name of its shard.
#[test]
fn a_new_replica_hides_the_copies_in_a_snapshot_that_comes_before_the_first_heartbeat() {
    for_each_seed(0..2, |seed| {
        let directives = "repl-diskless-sync-delay 0\ncluster-slot-migration-max-bandwidth 1000";
        let directives = format!("{directives}\n{}", ["", QUORUM][seed as usize % 2]);
        let scenario = Scenario::formed(seed, SHARDS, 1, &directives);
        (0..100).for_each(|key| scenario.order(0, &format!("SETRANGE {{{TAG}}}{key} 999 x")));
        scenario.order_migration();
        scenario.run_until("a copy", PATIENCE, || scenario.keys_of_tag(1) > 0);
        let new = scenario.add_host(&directives);
        scenario.cut_port(1, new, BUS_PORT);
        scenario.start_and_load(new);
        scenario.meet(new, 2);
        let request = format!("CLUSTER REPLICATE {}", scenario.id(1));
        scenario.run_until("the node joins", PATIENCE, || !scenario.call(new, &request).is_error());
        scenario.run_until("the snapshot", PATIENCE, || scenario.keys_of_tag(new) > 0);
        scenario.repair_network();
        let hides =
            || scenario.cluster(new, |it| it.slot_states().hidden_slots().contains(slot_of(TAG)));
        scenario.run_until("the keys are hidden", 3 * TIMEOUT, hides);
        assert_ne!(scenario.migration_field(1, "state"), "failed");
    });
}

/// The replica lacks the give and the last epoch of the target, so its primary sends it an UPDATE.
#[test]
fn a_give_that_is_not_committed_takes_no_slot_from_a_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);
        [1, 2, 4, 5].into_iter().for_each(|node| scenario.cut_port(3, node, BUS_PORT));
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

/// The target is a new shard of three nodes. Its primary stays down, or returns with odd seeds.
#[test]
fn a_shard_fails_over_while_it_gets_its_first_slot() {
    for_each_seed(0..4, |seed| {
        let directives = [QUORUM, ""][seed as usize / 2 % 2];
        let scenario = Scenario::formed(seed, SHARDS, 1, directives);
        let [target, replicas @ ..] = scenario.add_shard(directives);
        scenario.hold_give([slot_of(TAG).0; 2], target);
        scenario.crash_within(target, 12, Crash::Kill);
        scenario.release_give();
        scenario.run_until("the crash", PATIENCE, || scenario.has_ended(target));
        let has_successor = || replicas.iter().any(|&node| scenario.is_primary(node));
        scenario.run_until("the failover", PATIENCE, has_successor);
        if seed % 2 == 1 {
            scenario.start_and_load(target);
        }
        scenario.run_until("a write", PATIENCE, || scenario.write(TAG));
        scenario.finish();
    });
}

#[test]
fn a_shard_fails_over_while_it_gets_its_first_slot_key_by_key() {
    for_each_seed(0..2, |seed| {
        let directives = [QUORUM, ""][seed as usize % 2];
        let scenario = Scenario::formed(seed, SHARDS, 1, directives);
        let ([target, replicas @ ..], slot) = (scenario.add_shard(directives), slot_of(TAG).0);
        scenario.order(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", scenario.id(0)));
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", scenario.id(target)));
        assert_eq!(scenario.migrate_keys(target, 500).to_string(), "OK");
        scenario.run_for(ms(20));
        scenario.stop(target, Crash::Kill);
        let successor = || replicas.into_iter().find(|&node| scenario.is_primary(node));
        scenario
            .run_until("the failover", PATIENCE, || successor().is_some() && scenario.write(TAG));
        let successor = successor().unwrap();
        scenario
            .order(successor, &format!("CLUSTER SETSLOT {slot} NODE {}", scenario.id(successor)));
        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(successor));
    });
}

/// The source gives a new shard its first slot, or an old shard all its own. Only the replica of
/// the source learns of that, so it must count the voters as the others do.
#[test]
fn a_source_fails_over_during_a_give_that_changes_the_voters() {
    for_each_seed(0..4, |seed| {
        let directives = [QUORUM, ""][seed as usize / 2 % 2];
        let scenario = Scenario::formed(seed, SHARDS, 1, directives);
        let (slots, target) = match seed % 2 {
            0 => ([slot_of(TAG).0; 2], scenario.add_shard(directives)[0]),
            _ => (first_shard(), 1),
        };
        scenario.hold_give(slots, target);
        scenario.cut_port(0, target, BUS_PORT);
        scenario.release_give();
        scenario.wait_for_give(3);
        scenario.stop(0, Crash::Kill);
        // A winner without slots leaves its shard as soon as its copy is released.
        let has_won = || scenario.server_log(3).iter().any(|it| it.contains("election won"));
        scenario.run_until("the failover", PATIENCE, has_won);
        scenario.finish();
    });
}

/// The replica has the give, but not the outcome. It needs the vote of the new third primary.
#[test]
fn a_source_fails_over_after_its_give_has_made_a_third_voter() {
    for_each_seed(0..2, |seed| {
        let directives = [QUORUM, ""][seed as usize % 2];
        let scenario = Scenario::formed(seed, 2, 1, directives);
        let [target, ..] = scenario.add_shard(directives);
        scenario.hold_give([slot_of(TAG).0; 2], target);
        simulated::suspend(target, Suspended::All);
        scenario.release_give();
        scenario.wait_for_give(2);
        scenario.run_for(ms(20));
        scenario.cut_port(0, 2, PORT);
        simulated::suspend(target, Suspended::Nothing);
        scenario
            .run_until("the new owner", TIMEOUT, || scenario.owner(slot_of(TAG)) == Some(target));
        scenario.run_for(ms(20));
        scenario.stop(0, Crash::Kill);
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(2));
        scenario.finish();
    });
}

/// The new primary of the source lacks the move, and learns of it from its voters.
#[test]
fn a_forced_failover_of_the_source_takes_no_slot_from_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        scenario.isolate(&[3]);
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        assert!(scenario.write(TAG));
        scenario.stop(0, Crash::Kill);
        scenario.stop(6, Crash::Kill);
        scenario.order(3, "CLUSTER FAILOVER FORCE");
        scenario.repair_network();
        scenario.run_for(6 * TIMEOUT);
        assert!(scenario.is_primary(3));
        let has_slot = |node| scenario.cluster(node, |it| it.router().is_in_shard(slot_of(TAG)));
        assert_eq!([1, 3].map(has_slot), [true, false]);
        assert!(scenario.keys_of_tag(1) > 0);
    });
}

/// The replaced primary does not hear its shard, and has taken a greater epoch than the target.
#[test]
fn a_replaced_primary_takes_no_slot_that_its_successor_has_given_away() {
    for_each_seed(0..2, |seed| {
        let directives = ["", QUORUM][seed as usize % 2];
        let directives = format!("{directives}\ncluster-allow-replica-migration no");
        let scenario = Scenario::formed(seed, SHARDS, 2, &directives);
        scenario.isolate(&[0]);
        let successor = || [3, 6].into_iter().find(|&node| scenario.is_primary(node));
        scenario
            .run_until("the failover", PATIENCE, || successor().is_some() && scenario.write(TAG));
        let ([_, last], target) = (first_shard(), scenario.id(1));
        let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last} NODE {target}");
        scenario.order(successor().unwrap(), &request);
        scenario.wait_for_state(1, "success");
        scenario.run_client(4 * TIMEOUT);
        scenario.outbid(0, 1);
        scenario.repair_network();
        scenario.cut(&[3, 6], &[0]);
        scenario.cut(&[0], &[3, 6]);
        scenario.run_for(4 * TIMEOUT);
        assert!(scenario.keys_of_tag(1) > 0);
        scenario.finish();
    });
}

/// The replica gets the slot in a snapshot. Then the heartbeats of the source arrive, from before
/// the move and with a greater epoch than the replica knows of its primary.
#[test]
fn a_late_heartbeat_of_the_source_takes_no_slot_from_a_replica_of_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        let others = Vec::from_iter((0..scenario.count()).filter(|&node| node != 4));
        others.iter().for_each(|&node| scenario.cut_port(4, node, BUS_PORT));
        scenario.outbid(0, 1);
        let heartbeat = scenario.cluster(0, |cluster| {
            let (gossip, extensions) = (Vec::new(), vec![Extension::Shard(cluster.me().shard)]);
            encode(
                &cluster.header(),
                &Body::Heartbeat { kind: Heartbeat::Pong, gossip, extensions },
            )
        });
        scenario.run_for(TIMEOUT);
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(3 * TIMEOUT);
        let entries = scenario.cluster(1, |cluster| cluster.snapshot_entries(0));
        let entries = Vec::from_iter(entries.into_iter().map(Vec::into_boxed_slice));
        scenario.inside(4, |node| {
            let (cluster, env) = node.core.cluster_and_env().expect("a cluster node");
            cluster.replace_entries(&entries, env.now_ms);
            let link = cluster.link_accepted("10.0.0.1", "10.0.0.5", env.now_ms);
            cluster.receive(link, &heartbeat, env);
            assert!(cluster.router().is_in_shard(slot_of(TAG)));
        });
    });
}

/// Redis has the source's slots from before the move, and its epoch from after it.
#[test]
fn an_update_from_redis_takes_no_slot_from_the_members_of_the_target() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);
        let member = [4, 1][seed as usize % 2];
        let slots = scenario.cluster(0, |cluster| cluster.header().slots);
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);
        let header = Header { extra: None, ..scenario.cluster(2, Cluster::header) };
        let (node, config_epoch) = (scenario.id(0), header.current_epoch.next());
        let update = encode(&header, &Body::Update { node, config_epoch, slots });
        scenario.inside(member, |node| {
            let (cluster, env) = node.core.cluster_and_env().expect("a cluster node");
            let link = cluster.link_accepted("10.0.0.3", "10.0.0.5", env.now_ms);
            cluster.receive(link, &update, env);
            assert!(cluster.router().is_in_shard(slot_of(TAG)));
        });
    });
}

/// The replica has the new epoch of its primary, but not the move. The target has only the move.
#[test]
fn a_lagging_replica_of_the_source_takes_no_slot_from_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        scenario.cut_port(0, 3, PORT);
        [1, 2, 4, 5, 6, 7, 8].into_iter().for_each(|node| scenario.cut_port(3, node, BUS_PORT));
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        scenario.run_for(ms(20));
        scenario.cut_port(0, 1, BUS_PORT);
        scenario.outbid(0, 1);
        scenario.run_for(TIMEOUT);
        scenario.repair_network();
        scenario.cut_port(0, 1, BUS_PORT);
        scenario.cut_port(0, 3, PORT);
        scenario.run_for(3 * TIMEOUT);
        assert!(scenario.keys_of_tag(1) > 0);
    });
}

/// The replica was down during the move, and no node has heard the claim of its primary.
#[test]
fn a_replica_that_has_the_moved_keys_from_a_snapshot_takes_over_their_slot() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "repl-diskless-sync-delay 0");
        scenario.stop(4, Crash::Kill);
        scenario.run_for(3 * TIMEOUT);
        scenario.hold_give([slot_of(TAG).0; 2], 1);
        for to in [0, 2, 3, 4, 5] {
            net::impair(Link { from: 1, to, port: Some(BUS_PORT) }, Defect::Cut);
        }
        scenario.release_give();
        scenario.wait_for_state(1, "success");
        scenario.restore_data_files(4, Volume::default());
        scenario.start_and_load(4);
        scenario.run_until("the snapshot", PATIENCE, || scenario.keys_of_tag(4) > 0);
        scenario.stop(1, Crash::Kill);
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(4));
        assert!(scenario.cluster(4, |it| it.router().is_in_shard(slot_of(TAG))));
        scenario.finish();
    });
}

/// The slot comes and goes again, and only the snapshot shows the replica that it was there.
#[test]
fn a_winner_drops_the_keys_of_a_slot_that_it_has_never_heard_its_primary_claim() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "repl-diskless-sync-delay 0");
        scenario.stop(4, Crash::Kill);
        scenario.restore_data_files(4, Volume::default());
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(5 * TIMEOUT);
        [0, 1, 2, 3, 5].into_iter().for_each(|node| scenario.cut_port(4, node, BUS_PORT));
        scenario.start_and_load(4);
        scenario.run_until("the snapshot", PATIENCE, || scenario.keys_of_tag(4) > 0);
        scenario.cut_port(4, 1, PORT);
        scenario.begin_migration(TAG, 0);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);
        scenario.stop(1, Crash::Kill);
        scenario.repair_network();
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(4));
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(0));
    });
}

/// The replica learns the later epoch of its primary, but hears neither the log nor the target.
#[test]
fn the_voters_tell_a_lagging_replica_of_the_source_who_has_its_slot() {
    for_each_seed(0..1, |seed| {
        // Three of five primaries are left to vote. The slot begins in the second shard.
        let (scenario, [source, target, replica]) = (Scenario::formed(seed, 5, 1, ""), [1, 2, 6]);
        scenario.isolate(&[replica]);
        scenario.run_for(3 * TIMEOUT);
        let (slot, id) = (slot_of(TAG).0, scenario.id(target));
        scenario.order(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}"));
        scenario.wait_for_state(source, "success");
        scenario.run_for(3 * TIMEOUT);
        scenario.outbid(source, target);
        scenario.run_for(TIMEOUT);
        scenario.stop(source, Crash::Kill);
        scenario.repair_network();
        scenario.cut_port(replica, target, BUS_PORT);
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(replica));
        assert!(!scenario.would_claim_tag(replica));
        scenario.finish();
    });
}

#[test]
fn a_replica_that_returns_to_its_shard_learns_of_a_running_import_again() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, [QUORUM, ""][seed as usize % 2]);
        scenario.order(0, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        scenario.order_migration();
        scenario.wait_for_state(0, "waiting-to-pause");
        scenario.cut_port(4, 2, PORT);
        // A primary that heard of the change would begin a new term, which names all states.
        (0..scenario.count()).for_each(|node| scenario.cut_port(4, node, BUS_PORT));
        for primary in [2, 1] {
            scenario.order(4, &format!("CLUSTER REPLICATE {}", scenario.id(primary)));
        }
        scenario.run_until("the states of the slots", PATIENCE, || {
            scenario.cluster(4, |it| it.slot_states().hidden_slots().contains(slot_of(TAG)))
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
        scenario.run_until("the heartbeat", PATIENCE, || !scenario.would_claim_tag(3));
        simulated::host(0, |host| host.disk = old.without_open_files());
        (1..scenario.count()).for_each(|node| scenario.cut_port(0, node, BUS_PORT));
        scenario.start_and_load(0);
        scenario.run_until("the snapshot", PATIENCE, || scenario.keys_of_tag(3) > 0);
        scenario.run_for(TIMEOUT);
        scenario.stop(0, Crash::Kill);
        scenario.order(3, "CONFIG SET cluster-replica-no-failover no");
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(3));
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
        scenario.hold_give([slot_of(TAG).0; 2], target);
        let old = simulated::host(winner, |host| host.disk.read(NODES_CONF).unwrap().to_vec());
        scenario.stop(target, Crash::Kill);
        scenario.run_until("the failover", PATIENCE, || scenario.is_primary(winner));
        scenario.release_give();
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
fn a_flush_of_the_source_spares_the_only_copy_of_a_given_slot() {
    for_each_seed(0..3, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let keys = scenario.keys_of_tag(0);
        scenario.give_to_isolated_shard(0, &[1]);
        let flush_slot = format!("CLUSTER FLUSHSLOT {}", slot_of(TAG).0);
        let flush = ["FLUSHALL", "FLUSHDB", &flush_slot][seed as usize % 3];
        assert!(scenario.call(0, flush).to_string().contains("has not ended yet"));
        scenario.stop(1, Crash::Kill);
        scenario.repair_network();
        scenario.start_and_load(1);
        scenario.run_until("the return", PATIENCE, || scenario.would_claim_tag(0));
        assert!(keys > 0 && scenario.keys_of_tag(0) == keys);
        scenario.finish();
    });
}

/// The restarted target takes the empty slot, and gives the other one back.
#[test]
fn a_migration_fails_if_only_its_empty_slots_have_moved() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.hold_give([slot_of(TAG).0, slot_of(TAG).0 + 1], 1);
        scenario.isolate(&[1]);
        scenario.release_give();
        scenario.wait_for_give(0);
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
        scenario.hold_give([slot_of(TAG).0; 2], 1);
        scenario.run_for(TIMEOUT / 4);
        scenario.stop(4, Crash::Kill);
        scenario.start_and_load(4);
        assert!(scenario.cluster(4, |it| it.slot_states().is_in_move(slot_of(TAG))));
        scenario.release_give();
        scenario.finish();
    });
}

/// One broken link or one slow replica never takes a slot out of service for long.
#[test]
fn a_move_ends_despite_a_cut_bus_link_or_a_lagging_replica_of_the_source() {
    for_each_seed(0..3, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, ["", QUORUM, ""][seed as usize % 3]);
        if seed % 3 == 2 {
            scenario.order(3, "CLIENT PAUSE 20000 WRITE");
        } else {
            scenario.cut_port(0, 1, BUS_PORT);
            scenario.cut_port(1, 0, BUS_PORT);
        }
        scenario.order_migration();
        let is_served = || scenario.cluster(1, |it| it.slots().is_served(slot_of(TAG)));
        scenario.run_until("the take", ms(500), is_served);
        scenario.wait_for_state(0, "success");
        scenario.order(3, "CLIENT UNPAUSE");
        scenario.finish();
    });
}

/// The target's disk fills after it has got the keys. Its take needs no nodes.conf.
#[test]
fn a_source_keeps_its_copy_while_the_target_cannot_store_its_take() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.hold_give([slot_of(TAG).0; 2], 1);
        simulated::host(1, |host| host.disk.capacity = Some(0));
        scenario.release_give();
        scenario.wait_for_state(0, "success");
        scenario.run_for(2 * TIMEOUT);
        assert!(scenario.would_claim_tag(1) && scenario.keys_of_tag(0) > 0);
        simulated::host(1, |host| host.disk.repair());
        scenario.finish();
        assert_eq!(scenario.keys_of_tag(0), 0);
    });
}
