//! Every node reports every health issue in its status, timeline, server log and metrics.

use base::io::simulated::{self, Crash, HostId};
use cluster::wire::MessageKind;
use server::http::metrics;

use super::super::{MAX_WAIT, QUORUM, Scenario};
use super::SLOT;
use crate::simulation::{
    Connection, STANDALONE_PORT, for_each_seed, ms, sleep, standalone_address,
};

fn metric(scenario: &Scenario, node: HostId, name: &str) -> u64 {
    let text = scenario.inside(node, |server| metrics::text(&server.core, false, &|_| true));
    let text = String::from_utf8(text).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect(name).parse().unwrap()
}

fn warns(scenario: &Scenario, node: HostId, words: &str) -> bool {
    let warnings = scenario.inside(node, |server| server.core.autopilot_status().warnings);
    warnings.iter().any(|issue| issue.to_string().contains(words))
}

fn name(scenario: &Scenario, node: HostId) -> String {
    format!("({})", &scenario.id(node).as_str()[..8])
}

#[track_caller]
fn expect(scenario: &Scenario, kind: &str, words: &str) {
    let nodes = &scenario.running();
    scenario.run_until(words, MAX_WAIT, || nodes.iter().all(|&node| warns(scenario, node, words)));
    for &node in nodes {
        assert!(
            metric(scenario, node, &format!("redis_cluster_health_issues{{kind=\"{kind}\"}}")) > 0
        );
        assert!(scenario.server_log(node).iter().any(|line| line.contains(words)));
    }
    for &node in nodes {
        assert!(scenario.call(node, "CLUSTER AUTOPILOT TIMELINE").to_string().contains(words));
    }
}

#[track_caller]
fn expect_end(scenario: &Scenario, words: &str) {
    let is_over = || !scenario.running().into_iter().any(|node| warns(scenario, node, words));
    scenario.run_until("the end of the health issue", MAX_WAIT, is_over);
}

#[test]
fn a_failover_a_missing_node_and_a_pause_are_seen() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, QUORUM);
        assert!((0..3).all(|node| !warns(&scenario, node, "")), "{}", scenario.statuses());

        let old = scenario.primaries()[0];
        let name = name(&scenario, old);
        scenario.stop(old, Crash::Kill);
        expect(&scenario, "failover", &format!("{name} as primary"));
        expect(&scenario, "node_unreachable", &format!("{name} does not answer"));

        let new = scenario.primaries()[0];
        assert_eq!(metric(&scenario, new, "redis_cluster_failovers_total"), 1);
        scenario.order(new, "CLUSTER AUTOPILOT PAUSE");
        expect(&scenario, "autopilot_paused", "has paused");
        assert_eq!(metric(&scenario, new, "redis_cluster_autopilot_state{state=\"paused\"}"), 1);

        scenario.order(new, "CLUSTER AUTOPILOT RESUME");
        scenario.start(old);
        expect_end(&scenario, "does not answer");
        expect_end(&scenario, "has paused");
        assert!(scenario.has_logged("Cleared: An operator has paused"));
    });
}

#[test]
fn lost_slots_are_seen() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 0, "");
        let owner = scenario.owner(SLOT).unwrap();
        scenario.lose_volume(owner);
        expect(&scenario, "shard_unavailable", "has no working primary");
        scenario.start(owner);
        expect(&scenario, "lost_slots", "slots are lost (");
    });
}

#[test]
fn local_health_issues_are_seen_without_a_planner() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 0, "");
        let name = name(&scenario, 0);

        simulated::host(0, |host| host.disk.capacity = Some(host.disk.used_bytes()));
        scenario.call(0, "BGSAVE");
        expect(&scenario, "disk_failure", &format!("{name} has failed to save"));

        simulated::host(0, |host| host.disk.repair());
        scenario.order(0, "BGSAVE");
        expect_end(&scenario, "");

        scenario.order(0, "CONFIG SET min-replicas-to-ack 1");
        expect(&scenario, "durability_at_risk", &format!("{name} has too few members"));
        expect(&scenario, "shard_unavailable", &format!("{name} commits no writes"));
        assert_eq!(metric(&scenario, 0, "redis_shard_durability_ok"), 0);
        scenario.order(0, "CONFIG SET min-replicas-to-write 1");
        expect(&scenario, "shard_unavailable", &format!("{name} has too few replicas"));
        assert!(!scenario.call(1, "CLUSTER INFO").to_string().contains("autopilot_state"));
    });
}

/// Writes to the first shard through the standalone port of `node`, for ten seconds.
fn begin_proxied_writes(scenario: &Scenario, node: HostId) {
    let end = simulated::now() + ms(10_000);
    scenario.begin(async move {
        let mut connection = Connection::open(standalone_address(node), MAX_WAIT).await.unwrap();
        while simulated::now() < end {
            let _ = connection.call("SET {b}key value").await;
            sleep(ms(200)).await;
        }
    });
}

#[test]
fn refused_writes_unreachable_owners_and_a_filling_disk_are_seen() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 0, &format!("standalone-port {STANDALONE_PORT}"));
        let [owner, proxy] = [0, 1].map(|node| name(&scenario, node));

        scenario.order(1, "CONFIG SET masterauth wrong");
        begin_proxied_writes(&scenario, 1);
        expect(&scenario, "owner_unreachable", &format!("{proxy} cannot forward requests"));

        scenario.order(0, "CONFIG SET maxmemory 1");
        begin_proxied_writes(&scenario, 2);
        expect(&scenario, "requests_refused", &format!("{owner} refuses writes, because its mem"));
        expect(&scenario, "memory_low", &format!("{owner} uses over 90% of maxmemory"));
        scenario.order(0, "CONFIG SET maxmemory 0");

        simulated::host(0, |host| host.disk.capacity = Some(host.disk.used_bytes() + 1));
        expect(&scenario, "disk_space_low", &format!("{owner} is running out of disk space"));
        simulated::host(0, |host| host.disk.repair());
        scenario.order(1, "CONFIG SET masterauth ''");
        expect_end(&scenario, "");
    });
}

#[test]
fn a_standalone_server_reports_a_slow_disk() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 1, "cluster-enabled no\ncluster-node-timeout 5000");
        scenario.start(0);
        scenario.run_until("the first write", MAX_WAIT, || !scenario.call(0, "SET a b").is_error());
        let issues = || metric(&scenario, 0, "redis_standalone_health_issues{kind=\"slow_disk\"}");

        for (latency, count) in [(ms(400), 1), (ms(0), 0)] {
            simulated::host(0, |host| host.disk_latency = latency);
            scenario.run_until("the change of the health issue", MAX_WAIT, || {
                scenario.order(0, "SET a b");
                issues() == count
            });
        }
        assert!(scenario.has_logged("Health: Cleared: This node has a slow disk."));
    });
}

#[test]
fn a_forced_election_and_a_primary_without_a_lease_are_seen() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        scenario.order(3, "CLUSTER FAILOVER TAKEOVER");
        expect(
            &scenario,
            "possible_data_loss",
            &format!("{} became primary without proof", name(&scenario, 3)),
        );
        scenario.stop(4, Crash::Kill);
        expect(&scenario, "shard_unavailable", &format!("{} has no lease", name(&scenario, 1)));
    });
}

#[test]
fn metrics_are_collected_only_on_request() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 0, "");

        let sent = || {
            scenario
                .cluster(1, |cluster| cluster.peers().stats.sent[MessageKind::Autopilot as usize])
        };
        assert_eq!(sent(), 0);

        let has_key_in_both_lists = || {
            scenario.order(0, "SETRANGE {b}top 9999 x");
            scenario.call(1, "CLUSTER AUTOPILOT NODES").to_string().matches("{b}top").count() == 2
        };
        scenario.run_until("the top keys", MAX_WAIT, has_key_in_both_lists);

        scenario.run_for(ms(2000));
        let before = sent();
        scenario.run_for(ms(3000));
        assert_eq!(sent(), before);
    });
}
