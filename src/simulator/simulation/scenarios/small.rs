//! Clusters of one or two shards, in which the nodes of a shard vote.

use base::io::simulated::net::{self, Conditions};
use base::io::simulated::{Crash, HostId};
use cluster::ClusterState;

use super::{ASYNC, Anomaly, MAX_WAIT, MODES, QUORUM, Scenario, TAGS, TIMEOUT, slot_of};
use crate::simulation::{combinations, for_each_seed, for_each_variant, ms};

const WITHOUT_QUORUM: &[Anomaly] =
    &[Anomaly::LostWrite, Anomaly::VanishedWrite, Anomaly::StaleRead];

impl Scenario {
    fn first_primary(&self) -> Option<HostId> {
        self.owner(slot_of(TAGS[0]))
    }

    fn state(&self, node: HostId) -> ClusterState {
        self.cluster(node, |cluster| cluster.routing().state())
    }
}

#[test]
fn three_nodes_replace_their_primary_again_and_again() {
    for_each_variant(&combinations(&[1, 2], &MODES), 0..1, |(shards, mode), seed| {
        let scenario = Scenario::formed(seed, shards, 2, mode);

        for _ in 0..2 {
            let primary = scenario.first_primary().unwrap();
            scenario.begin_client(ms(500));
            scenario.run_up_to(ms(500));
            scenario.stop(primary, scenario.any_crash());
            scenario.run_until("a failover", 3 * TIMEOUT, || scenario.first_primary().is_some());
            scenario.start(primary);
            scenario.converge();
            scenario.wait_for_agreement();
        }

        scenario.finish_with(if mode == QUORUM { &[] } else { WITHOUT_QUORUM });
    });
}

#[test]
fn a_primary_without_quorum_stops_and_is_replaced() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, 1, 4, mode);

        scenario.cut(&[0, 1], &[2, 3, 4]);
        scenario.cut(&[2, 3, 4], &[0, 1]);
        scenario.run_for(2 * TIMEOUT);

        assert_eq!(scenario.state(0), ClusterState::Fail);
        assert!(!scenario.is_primary(1));
        if mode == ASYNC {
            scenario
                .run_until("a failover", MAX_WAIT, || (2..5).any(|node| scenario.is_primary(node)));
        }

        scenario.finish();
    });
}

#[test]
fn one_of_two_nodes_never_takes_over() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, 1, 1, mode);
        let has_warned = || scenario.server_log(1).iter().any(|line| line.contains("a third node"));
        scenario.run_until("the warning", MAX_WAIT, has_warned);

        scenario.stop(0, Crash::Kill);
        scenario.run_for(10 * TIMEOUT);
        assert!(!scenario.is_primary(1));
        scenario.finish();
    });
}

/// Node 0 votes for node 1 but does not learn the result, so each believes that it is the only
/// primary. Node 0 starts another term. Meanwhile, node 1 must not commit with the help of a newly
/// added member.
#[test]
fn one_of_two_members_adds_no_member_alone() {
    for_each_seed(0..4, |seed| {
        let scenario = Scenario::formed(seed, 1, 1, QUORUM);

        net::set_conditions(Conditions { delay: ms(60), ..Conditions::default() });
        scenario.order(1, "CLUSTER FAILOVER");
        let has_voted = || scenario.server_log(0).iter().any(|line| line.contains("Vote granted"));
        scenario.run_until("the vote", MAX_WAIT, has_voted);
        scenario.cut(&[1], &[0]);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(1));

        let third = scenario.add_host(QUORUM);
        scenario.cut(&[0], &[1, third]);
        scenario.cut(&[third], &[0]);
        scenario.start(third);
        scenario.meet(third, 1);
        scenario.run_for(2 * TIMEOUT);

        scenario.order(third, &format!("CLUSTER REPLICATE {}", scenario.id(1)));
        scenario.run_for(10 * TIMEOUT);

        scenario.run_client(2 * TIMEOUT);
        scenario.finish();
    });
}

/// 1. Node 2 is down. Node 3 joins the shard, becomes its primary, and is lost.
/// 2. Node 2 returns. It learns from node 0 that node 0 has no slots any more, but not who has
///    them. Node 3 may have returned with a new ID, so that no gossip names its former ID.
/// 3. Nodes 0 and 1 are only half of the shard, so they need the vote of node 2.
#[test]
fn a_node_votes_although_it_has_never_met_the_lost_primary() {
    for_each_variant(&[false, true], 0..1, |lost_node_returns, seed| {
        let scenario = Scenario::formed(seed, 1, 2, "");
        scenario.stop(2, Crash::Kill);

        let lost = scenario.add_host("cluster-announce-hostname host-3");
        scenario.start(lost);
        scenario.meet(lost, 0);
        scenario.run_for(2 * TIMEOUT);
        scenario.order(lost, &format!("CLUSTER REPLICATE {}", scenario.id(0)));
        scenario.run_for(8 * TIMEOUT);

        scenario.order(lost, "CLUSTER FAILOVER");
        scenario.run_until("the manual failover", MAX_WAIT, || scenario.is_primary(lost));
        scenario.run_for(2 * TIMEOUT);

        scenario.lose_volume(lost);
        if lost_node_returns {
            scenario.start(lost);
            scenario.meet(lost, 0);
            scenario.run_for(2 * TIMEOUT);
        }

        scenario.cut(&[1], &[2]);
        scenario.cut(&[2], &[1]);
        scenario.start(2);
        scenario.run_for(TIMEOUT / 2);
        scenario.repair_network();

        scenario.run_until("a failover", MAX_WAIT, || scenario.first_primary().is_some());
        scenario.run_until("a write", MAX_WAIT, || scenario.write(TAGS[0]));
        let knows_owner = || scenario.state(2) == ClusterState::Ok;
        scenario.run_until("node 2 knows the new primary", MAX_WAIT, knows_owner);
    });
}

/// 1. A spare loses its volume, and returns with a new ID. Its former ID stays in all tables.
/// 2. Node 2 leaves the shard of node 0, and the spare joins that shard.
/// 3. Node 0 is no majority of the old members, so it must hear each node that can still answer.
#[test]
fn an_election_does_not_wait_for_a_spare_that_has_lost_its_volume() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 2, 1, QUORUM);
        let spare = scenario.add_host(&format!("{QUORUM}\ncluster-announce-hostname host-4"));
        let join = || {
            scenario.start(spare);
            scenario.meet(spare, 0);
            scenario.run_for(4 * TIMEOUT);
        };

        join();
        scenario.lose_volume(spare);
        join();

        scenario.order(2, &format!("CLUSTER REPLICATE {}", scenario.id(1)));
        scenario.run_for(2 * TIMEOUT);
        scenario.order(spare, &format!("CLUSTER REPLICATE {}", scenario.id(0)));
        scenario.converge();
    });
}
