//! Passwords and secrets: what a stranger gets from the bus, and how both change while the cluster
//! serves.

use base::io::simulated::HostId;
use base::slots::Slot;
use cluster::autopilot::Activity;
use cluster::{Cluster, NodeFlags, State};

use super::{PATIENCE, Scenario, TIMEOUT};
use crate::simulation::{Connection, Reply, address, for_each_seed, ms};

/// The key that the tests write. Its slot is the first one.
const KEY: &str = "k596";

/// Founds a cluster. A further node with the same directives joins it.
fn founded(seed: u64, shards: usize, replicas: usize, more: &str) -> Scenario {
    let nodes = shards * (1 + replicas);
    let seeds: String = (0..nodes).map(|node| format!(" host-{node}")).collect();
    let directives = format!(
        "cluster-seeds{seeds}\ncluster-bootstrap-nodes {nodes}\n\
         cluster-replicas-per-shard {replicas}\n{more}"
    );
    let scenario = Scenario::new(seed, nodes, &directives);
    (0..nodes).for_each(|node| scenario.start(node));
    wait_until_whole(&scenario);
    scenario
}

/// Waits until all nodes serve, have both links with each other, and have their copies.
#[track_caller]
fn wait_until_whole(scenario: &Scenario) {
    let is_linked = |cluster: &Cluster| {
        let is_open =
            |link| cluster.peers().links().get(link).is_some_and(|link| link.takes_messages);
        let mut others = cluster.nodes().iter().filter(|(_, node)| !node.is(NodeFlags::MYSELF));
        cluster.routing().state() == State::Ok
            && cluster.nodes().len() == scenario.count()
            && others.all(|(_, it)| it.link.is_some_and(is_open) && it.inbound.is_some_and(is_open))
    };
    let has_copy = |node| {
        scenario.is_primary(node)
            || scenario.inside(node, |it| !it.core.replication.lacks_primary())
    };
    scenario.run_until("the cluster is whole", PATIENCE, || {
        (0..scenario.count()).all(|node| scenario.cluster(node, is_linked) && has_copy(node))
    });
}

/// Logs in unless `password` is empty. Returns the reply to the request, or the first error.
fn call_with(scenario: &Scenario, node: HostId, password: &str, request: &str) -> Reply {
    let login = (!password.is_empty()).then(|| format!("AUTH {password}"));
    let requests: Vec<String> = login.into_iter().chain([request.to_owned()]).collect();
    let replies = scenario.block_on(async move {
        Connection::open(address(node), ms(3000)).await?.pipeline(&requests).await
    });
    let replies = replies.unwrap_or_else(|error| vec![Reply::Error(error.to_string())]);
    replies.iter().find(|it| it.is_error()).or(replies.last()).unwrap().clone()
}

fn has_logged(scenario: &Scenario, node: HostId, words: &str) -> bool {
    scenario.server_log(node).iter().any(|line| line.contains(words))
}

/// Restarts one node after the other with further directives. After each restart, the cluster is
/// whole and has each write, and each node accepts the clients with any of `passwords`.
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
        scenario.run_until("the end of the process", PATIENCE, || scenario.has_ended(node));
        scenario.configure(node, directives);
        scenario.start(node);
        wait_until_whole(scenario);
        assert_eq!(increment(), before + 1, "{directives}");
        for (other, password) in (0..scenario.count()).zip(passwords.iter().cycle()) {
            assert_eq!(call_with(scenario, other, password, "PING").to_string(), "PONG");
        }
    }
}

/// Starts a node that has the directives of the cluster, and then those of `own`.
fn add_stranger(scenario: &Scenario, own: &str) -> HostId {
    let stranger = scenario.add(&format!("{}\n{own}", scenario.directives(0)));
    scenario.start(stranger);
    stranger
}

/// The steps are those of the guide.
#[test]
fn a_secret_is_set_and_changed_by_rolling_updates() {
    for_each_seed(0..1, |seed| {
        let scenario = founded(seed, 1, 1, "");
        for (new, old) in [("the-first-secret", "none"), ("the-second-secret", "the-first-secret")]
        {
            roll(&scenario, &format!("cluster-secret {new}\ncluster-secret-old {old}"), &[""]);
            roll(&scenario, "cluster-secret-old ''", &[""]);
        }
        let stranger = add_stranger(&scenario, "cluster-secret the-first-secret");
        scenario.run_for(3 * TIMEOUT);
        assert!(scenario.cluster(stranger, Cluster::is_new));
        assert!(!(0..2).any(|node| has_logged(&scenario, node, "as failing")));
    });
}

/// The steps are those of the guide. The bus is open, so the autopilot needs the password.
#[test]
fn a_password_is_set_and_changed_by_rolling_updates() {
    for_each_seed(0..1, |seed| {
        let scenario = founded(seed, 1, 1, "cluster-allow-open-bus yes");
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
        let scenario = founded(seed, 2, 0, directives);
        let owner = scenario.owner(Slot(0)).expect("an owner");
        call_with(&scenario, owner, "word", &format!("SET {KEY} private"));
        let stranger = add_stranger(&scenario, "requirepass ''\nmasterauth guess");
        wait_until_whole(&scenario);
        scenario.order(stranger, "CLUSTER MIGRATION IMPORT 0 99");
        scenario.order(stranger, "CLUSTER AUTOPILOT PAUSE");
        scenario.run_for(10 * TIMEOUT);
        assert!(has_logged(&scenario, stranger, "needs a valid masterauth"));
        assert_ne!(
            scenario.inside(owner, |it| it.core.autopilot_status().activity),
            Activity::Paused
        );
        assert!(!(0..2).any(|node| has_logged(&scenario, node, "Slot migration")));

        scenario.order(stranger, "CONFIG SET requirepass word masterauth word");
        call_with(&scenario, stranger, "word", "CLUSTER MIGRATION IMPORT 0 99");
        scenario.run_until("the import", PATIENCE, || scenario.keys_in(stranger, Slot(0)) == 1);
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
        (0..4).for_each(|node| scenario.start(node));
        scenario.run_for(TIMEOUT);
        [open, half_open].into_iter().for_each(|node| scenario.meet(plain, node));
        scenario.meet(member, half_open);
        scenario.run_for(3 * TIMEOUT);
        let known = [open, half_open, plain].map(|it| scenario.cluster(it, |it| it.nodes().len()));
        assert_eq!(known, [1, 2, 1]);
        assert!(has_logged(&scenario, open, "because protected mode"));
    });
}
