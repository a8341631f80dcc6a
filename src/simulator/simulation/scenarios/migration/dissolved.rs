//! A former primary returns after its successor has given away the shard's last slot and joined
//! another shard.

use super::*;

impl Scenario {
    /// Adds a shard that imports the slot of the tag.
    fn add_shard_with_tag(&self, directives: &str) -> [HostId; 3] {
        let shard = self.add_shard(directives);
        self.hold_offer([slot_of(TAG).0; 2], shard[0]);
        self.release_offer();
        self.wait_for_state(0, "success");
        shard
    }

    /// Isolates the primary of a shard together with `companions` of its replicas, and returns that
    /// primary. Its successor migrates the tag's slot to the first shard, which the remaining nodes
    /// then join. As a result, no heartbeat mentions the newer term.
    fn dissolve_shard(&self, shard: [HostId; 3], companions: usize) -> HostId {
        let [target, replicas @ ..] = shard;
        self.run_for(ms(100));
        self.repair_network();
        self.isolate(&shard[..=companions]);

        let successor = || replicas.into_iter().find(|&node| self.is_primary(node));
        self.run_until("the failover", MAX_WAIT, || successor().is_some());
        self.begin_migration(TAG, 0);
        self.wait_for_tasks();
        self.run_until("the shard dissolves", MAX_WAIT, || successor().is_none());
        self.run_client(2 * TIMEOUT);
        target
    }

    /// Fails the first shard over to a newly added node, which knows only the current terms.
    fn fail_over_to_newcomer(&self, isolated: &[HostId]) -> HostId {
        let newcomer = self.add_replica(0, "");
        self.isolate(isolated);
        self.run_until("the copy", MAX_WAIT, || self.keys_of_tag(newcomer) > 0);
        self.run_for(2 * TIMEOUT);
        self.order(newcomer, "CLUSTER FAILOVER");
        self.run_until("the failover", MAX_WAIT, || self.is_primary(newcomer));
        newcomer
    }
}

#[test]
fn the_former_primary_of_a_dissolved_shard_gives_up_its_slot() {
    for_each_variant(&combinations(&[SHARDS, 1], &MODES), 0..1, |(shards, directives), seed| {
        let scenario = Scenario::formed(seed, shards, 2, directives);
        scenario.dissolve_shard(scenario.add_shard_with_tag(directives), 0);
        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(0));
    });
}

#[test]
fn a_greater_epoch_wins_no_slot_for_the_former_primary_of_a_dissolved_shard() {
    for_each_variant(&MODES, 0..1, |directives, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, directives);
        let former = scenario.dissolve_shard(scenario.add_shard_with_tag(directives), 0);

        scenario.order(former, "CONFIG SET cluster-allow-replica-migration no");
        for _ in 0..5 {
            scenario.inside(former, |node| node.core.cluster.as_mut().unwrap().take_new_epoch());
        }

        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(0));

        // It is an empty primary like any other now.
        if directives == ASYNC {
            scenario.hold_offer([slot_of(TAG).0; 2], former);
            scenario.release_offer();
            scenario.finish();
            assert_eq!(scenario.owner(slot_of(TAG)), Some(former));
        }
    });
}

#[test]
fn the_former_primary_of_a_dissolved_shard_gives_up_its_slot_without_hearing_the_owner() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, "");
        let former = scenario.dissolve_shard(scenario.add_shard_with_tag(""), 0);

        scenario.repair_network();
        scenario.cut(&[0], &[former]);
        scenario.cut(&[former], &[0]);
        scenario.run_for(2 * TIMEOUT);

        assert!(!scenario.would_claim_tag(former));
        scenario.finish();
    });
}

#[test]
fn a_replica_of_a_dissolved_shard_finds_the_owner_without_its_primary() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, "");
        let former = scenario.dissolve_shard(scenario.add_shard_with_tag(""), 1);
        scenario.stop(former, Crash::Kill);
        scenario.repair_network();

        let owner = |cluster: &Cluster| {
            cluster.slots().owner(slot_of(TAG)).map(|node| cluster.nodes()[node].id)
        };
        scenario.run_for(4 * TIMEOUT);
        assert_eq!(scenario.cluster(former + 1, owner), Some(scenario.id(0)));
    });
}

/// As in a Redis cluster, no node knows the newer term. Its winner may be gone too.
#[test]
fn the_former_primary_of_a_dissolved_shard_gives_up_its_slot_when_all_have_forgotten_it() {
    for_each_variant(&[true, false], 0..1, |winner_returns, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let former = scenario.dissolve_shard(scenario.add_shard_with_tag(""), 0);

        let others = Vec::from_iter((0..scenario.count()).filter(|&node| node != former));
        let forget = format!("CLUSTER FORGET {}", scenario.id(former));
        for &node in &others {
            scenario.call(node, &forget);
        }
        scenario.run_for(TIMEOUT);

        for &node in &others {
            scenario.stop(node, Crash::Kill);
        }
        let back = if winner_returns { &others[..] } else { &others[..SHARDS] };
        for &node in back {
            scenario.start_and_load(node);
        }

        scenario.repair_network();
        scenario.meet(0, former);
        scenario.run_for(6 * TIMEOUT);
        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(0));
    });
}

/// Like a Redis node, the owner cannot tell that the former primary has been replaced.
#[test]
fn the_former_primary_of_a_dissolved_shard_outbids_no_node_that_has_joined_later() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, "");
        let former = scenario.dissolve_shard(scenario.add_shard_with_tag(""), 0);
        let newcomer = scenario.fail_over_to_newcomer(&[former]);

        scenario.repair_network();
        let others = Vec::from_iter((0..newcomer).filter(|&node| node != former));
        scenario.cut(&others, &[former]);
        scenario.cut(&[former], &others);
        scenario.meet(former, newcomer);
        scenario.run_for(3 * TIMEOUT);

        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(newcomer));
    });
}

#[test]
fn the_former_primary_of_a_dissolved_shard_revokes_no_offer_that_its_successor_completed() {
    for_each_variant(&[0, 1], 0..2, |companions, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let shard = scenario.add_shard_with_tag("cluster-migration-barrier 2");
        scenario.run_for(4 * TIMEOUT);

        scenario.offer_to_isolated_shard(shard[0], &[1]);
        scenario.stop(1, Crash::Kill);
        scenario.start_and_load(1);

        scenario.dissolve_shard(shard, companions);
        let newcomer = scenario.fail_over_to_newcomer(&shard[..=companions]);
        scenario.finish();
        assert_eq!(scenario.owner(slot_of(TAG)), Some(newcomer));
    });
}

#[test]
fn the_former_primary_of_a_dissolved_shard_revokes_no_offer_to_a_forgotten_node() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let target = scenario.add_host("");
        scenario.start_and_load(target);
        scenario.meet(target, 0);
        let shard = scenario.add_shard_with_tag("");

        scenario.run_for(4 * TIMEOUT);
        scenario.offer_to_isolated_shard(shard[0], &[target]);
        scenario.run_for(ms(100));
        scenario.isolate(&shard[..1]);

        let forget = format!("CLUSTER FORGET {}", scenario.id(target));
        scenario.stop(target, Crash::Kill);
        for &node in &[0, 1, 2, shard[1], shard[2]] {
            scenario.call(node, &forget);
        }

        let former = scenario.dissolve_shard(shard, 0);
        let newcomer = scenario.fail_over_to_newcomer(&[former]);

        scenario.repair_network();
        scenario.run_for(6 * TIMEOUT);
        assert!(scenario.is_primary(newcomer) && scenario.keys_of_tag(newcomer) > 0);
        assert!(!scenario.is_primary(former) || !scenario.would_claim_tag(former));
    });
}

/// TAKEOVER does not collect votes, so a replica that has missed the migration undoes it. The
/// target has either no replica, one that is isolated along with it, or one that failed long
/// before.
#[test]
fn a_slot_has_one_owner_after_a_takeover_that_has_missed_its_move() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Replica {
        None,
        Isolated,
        Failed,
    }

    for_each_variant(
        &[Replica::None, Replica::Isolated, Replica::Failed],
        0..2,
        |replica, seed| {
            let replicas = usize::from(replica != Replica::None);
            let scenario = Scenario::formed(seed, SHARDS, replicas, "");
            // This replica must take over the source, so it must not leave for the orphaned target.
            let lagging = scenario.add_replica(0, "cluster-allow-replica-migration no");
            scenario.wait_for_agreement();
            scenario.converge();

            if replica == Replica::Failed {
                scenario.stop(4, Crash::Kill);
                scenario.run_for(4 * TIMEOUT);
            }

            scenario.isolate(&[lagging]);
            scenario.order_migration();
            scenario.wait_for_state(0, "success");

            scenario.isolate(&[1, 4][..=replicas]);
            scenario.stop(0, Crash::Kill);
            scenario.order(lagging, "CLUSTER FAILOVER TAKEOVER");
            scenario.run_for(3 * TIMEOUT);

            scenario.repair_network();
            scenario.run_for(6 * TIMEOUT);

            // The other replica of the source has the move. It may win an election before it hears
            // of the takeover.
            let is_undone = scenario.is_primary(lagging) || scenario.would_claim_tag(lagging);
            let [owner, other] = if is_undone { [lagging, 1] } else { [1, SHARDS] };
            assert!(scenario.would_claim_tag(owner) && !scenario.would_claim_tag(other));
            assert!(scenario.keys_of_tag(owner) > 0 && scenario.keys_of_tag(other) == 0);
        },
    );
}

/// The replica of the target lags, so the target does not release the copy.
#[test]
fn a_source_can_be_reset_while_it_keeps_a_copy() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "cluster-allow-replica-migration no");

        scenario.hold_offer(first_shard(), 1);
        scenario.cut_port(1, 1 + SHARDS, PORT);
        scenario.release_offer();
        scenario.wait_for_state(0, "success");
        assert!(scenario.keys_of_tag(0) > 0);

        scenario.order(0, "CLUSTER RESET SOFT");
        scenario.run_for(TIMEOUT);
        scenario.stop(0, Crash::Kill);
        scenario.start_and_load(0);
        assert_eq!(scenario.keys_of_tag(0), 0);
    });
}
