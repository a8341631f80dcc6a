//! Passwords and the cluster secret: what an unknown node can get from the bus, and how both are
//! rotated without downtime.

use base::io::simulated::HostId;
use base::slots::Slot;
use cluster::autopilot::AutopilotActivity;
use cluster::{Cluster, ClusterState, NodeFlags};

use super::{MAX_WAIT, Scenario, TIMEOUT};
use crate::simulation::{Connection, Reply, address, for_each_seed, ms};

/// The key that the tests write. It hashes to slot 0.
const KEY: &str = "k596";

/// Bootstraps a cluster. Any further node with the same directives joins it.
fn bootstrapped(seed: u64, shards: usize, replicas: usize, more: &str) -> Scenario {
    let nodes = shards * (1 + replicas);
    let seeds: String = (0..nodes).map(|node| format!(" host-{node}")).collect();
    let directives = format!(
        "cluster-seeds{seeds}\ncluster-bootstrap-nodes {nodes}\n\
         cluster-replicas-per-shard {replicas}\n{more}"
    );

    let scenario = Scenario::new(seed, nodes, &directives);
    for node in 0..nodes {
        scenario.start(node);
    }
    wait_until_healthy(&scenario);
    scenario
}

/// Waits until all nodes serve, are linked to each other in both directions, and have synced.
#[track_caller]
fn wait_until_healthy(scenario: &Scenario) {
    let is_linked = |cluster: &Cluster| {
        let is_open =
            |link| cluster.peers().links().get(link).is_some_and(|link| link.takes_messages);
        let mut others = cluster.nodes().iter().filter(|(_, node)| !node.is(NodeFlags::MYSELF));
        cluster.routing().state() == ClusterState::Ok
            && cluster.nodes().len() == scenario.count()
            && others.all(|(_, peer)| {
                peer.link.is_some_and(is_open) && peer.inbound.is_some_and(is_open)
            })
    };
    let has_synced = |node| {
        scenario.is_primary(node)
            || scenario.inside(node, |server| !server.core.replication.lacks_primary())
    };
    scenario.run_until("the cluster is healthy", MAX_WAIT, || {
        (0..scenario.count()).all(|node| scenario.cluster(node, is_linked) && has_synced(node))
    });
}

/// Sends a request, after authenticating unless `password` is empty. Returns the reply or the first
/// error.
fn call_with(scenario: &Scenario, node: HostId, password: &str, request: &str) -> Reply {
    let auth = (!password.is_empty()).then(|| format!("AUTH {password}"));
    let requests: Vec<String> = auth.into_iter().chain([request.to_owned()]).collect();
    let replies = scenario.block_on(async move {
        Connection::open(address(node), ms(3000)).await?.pipeline(&requests).await
    });
    let replies = replies.unwrap_or_else(|error| vec![Reply::Error(error.to_string())]);
    replies.iter().find(|reply| reply.is_error()).or(replies.last()).unwrap().clone()
}

fn has_logged(scenario: &Scenario, node: HostId, words: &str) -> bool {
    scenario.server_log(node).iter().any(|line| line.contains(words))
}

/// Performs a rolling restart with additional directives. After each restart, the cluster must be
/// healthy and have every write, and every node must accept each of `passwords`.
fn roll(scenario: &Scenario, directives: &str, passwords: &[&str]) {
    let increment = || {
        let owner = scenario.owner(Slot(0)).expect("an owner");
        match call_with(scenario, owner, passwords[0], &format!("INCR {KEY}")) {
            Reply::Integer(number) => number,
            other => panic!("{directives}: {other}"),
        }
    };

    for node in 0..scenario.count() {
        let before = increment();
        call_with(scenario, node, passwords[0], "SHUTDOWN");
        scenario.run_until("the end of the process", MAX_WAIT, || scenario.has_ended(node));
        scenario.configure(node, directives);
        scenario.start(node);

        wait_until_healthy(scenario);
        assert_eq!(increment(), before + 1, "{directives}");
        for (other, password) in (0..scenario.count()).zip(passwords.iter().cycle()) {
            assert_eq!(call_with(scenario, other, password, "PING").to_string(), "PONG");
        }
    }
}

/// Starts a node with the cluster's directives, overridden by `own`.
fn add_unknown_node(scenario: &Scenario, own: &str) -> HostId {
    let unknown_node = scenario.add(&format!("{}\n{own}", scenario.directives(0)));
    scenario.start(unknown_node);
    unknown_node
}

/// Follows the rotation procedure in the guide.
#[test]
fn a_secret_is_set_and_changed_by_rolling_updates() {
    for_each_seed(0..1, |seed| {
        let scenario = bootstrapped(seed, 1, 1, "");
        for (new, old) in [("the-first-secret", "none"), ("the-second-secret", "the-first-secret")]
        {
            roll(&scenario, &format!("cluster-secret {new}\ncluster-secret-old {old}"), &[""]);
            roll(&scenario, "cluster-secret-old ''", &[""]);
        }

        let unknown_node = add_unknown_node(&scenario, "cluster-secret the-first-secret");
        scenario.run_for(3 * TIMEOUT);
        assert!(scenario.cluster(unknown_node, Cluster::is_new));
        assert!(!(0..2).any(|node| has_logged(&scenario, node, "as failing")));
    });
}

/// Follows the rotation procedure in the guide. The bus is open, so the autopilot depends on the
/// password.
#[test]
fn a_password_is_set_and_changed_by_rolling_updates() {
    for_each_seed(0..1, |seed| {
        let scenario = bootstrapped(seed, 1, 1, "cluster-allow-open-bus yes");
        for (new, old, word) in [("first", "", "none"), ("second", "first", "first")] {
            roll(&scenario, &format!("requirepass {new}\nrequirepass-old {word}"), &[old]);
            roll(&scenario, &format!("masterauth {new}"), &[old, new]);
            roll(&scenario, "requirepass-old ''", &[new]);
            for node in 0..scenario.count() {
                assert!(call_with(&scenario, node, old, "PING").is_error());
                assert!(!has_logged(&scenario, node, "valid masterauth"));
            }
        }
    });
}

#[test]
fn an_open_bus_gives_slots_only_to_nodes_with_the_password() {
    for_each_seed(0..1, |seed| {
        let directives = "cluster-allow-open-bus yes\nrequirepass word\nmasterauth word";
        let scenario = bootstrapped(seed, 2, 0, directives);
        let owner = scenario.owner(Slot(0)).expect("an owner");
        call_with(&scenario, owner, "word", &format!("SET {KEY} private"));

        let unknown_node = add_unknown_node(&scenario, "requirepass ''\nmasterauth guess");
        wait_until_healthy(&scenario);
        scenario.order(unknown_node, "CLUSTER MIGRATION IMPORT 0 99");
        scenario.order(unknown_node, "CLUSTER AUTOPILOT PAUSE");
        scenario.run_for(10 * TIMEOUT);
        assert!(has_logged(&scenario, unknown_node, "needs a valid masterauth"));
        assert_ne!(
            scenario.inside(owner, |server| server.core.autopilot_status().activity),
            AutopilotActivity::Paused
        );
        assert!(!(0..2).any(|node| has_logged(&scenario, node, "Slot migration")));

        scenario.order(unknown_node, "CONFIG SET requirepass word masterauth word");
        call_with(&scenario, unknown_node, "word", "CLUSTER MIGRATION IMPORT 0 99");
        scenario.run_until("the import", MAX_WAIT, || scenario.keys_in(unknown_node, Slot(0)) == 1);
    });
}

#[test]
fn protected_mode_lets_only_peers_with_the_secret_use_the_bus() {
    for_each_seed(0..1, |seed| {
        let secret = "cluster-secret a-secret-of-some-nodes";
        let scenario = Scenario::new(seed, 0, "");
        let both = format!("protected-mode yes\n{secret}\ncluster-secret-old none");
        let [open, half_open, plain, member] = ["protected-mode yes", &both, "", secret]
            .map(|directives| scenario.add_host(directives));
        for node in 0..4 {
            scenario.start(node);
        }

        scenario.run_for(TIMEOUT);
        for node in [open, half_open] {
            scenario.meet(plain, node);
        }
        scenario.meet(member, half_open);
        scenario.run_for(3 * TIMEOUT);

        let known = [open, half_open, plain]
            .map(|node| scenario.cluster(node, |cluster| cluster.nodes().len()));
        assert_eq!(known, [1, 2, 1]);
        assert!(has_logged(&scenario, open, "because protected mode"));
    });
}
