//! Links that go silent without an error. As on Linux, TCP backs off for a long time before it
//! retransmits.

use std::time::Duration;

use base::io::clock;
use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};

use super::{QUORUM, Scenario, TIMEOUT};
use crate::simulation::{BUS_PORT, PORT, ask, for_each_seed, for_each_variant, ms, spawn};

const PRIMARY: HostId = 0;
const REPLICA: HostId = 3;
/// The key of this request is in a slot of [`PRIMARY`].
const WRITE: &str = "SET b value";
/// After a cut of this length, TCP's backoff keeps the link silent for about as long again.
const CUT: Duration = ms(14_000);
const STREAM: Link = Link { from: PRIMARY, to: REPLICA, port: Some(PORT) };
const ACKS: Link = Link { from: REPLICA, to: PRIMARY, port: Some(PORT) };

fn formed(seed: u64, directives: &str) -> Scenario {
    let scenario = Scenario::formed(seed, 3, 1, directives);
    net::set_conditions(Conditions { retry_max: ms(120_000), ..Conditions::default() });
    scenario.run_up_to(TIMEOUT);
    scenario
}

fn info(scenario: &Scenario, node: HostId, field: &str) -> String {
    scenario.call(node, "INFO").field(field).to_owned()
}

#[track_caller]
fn assert_linked_within(scenario: &Scenario, time: Duration) {
    let is_up = || info(scenario, REPLICA, "master_link_status") == "up";
    scenario.run_until("the link is up", time, is_up);
}

#[test]
fn writes_continue_within_the_node_timeout_after_a_cut() {
    for_each_variant(&[&[STREAM, ACKS][..], &[STREAM], &[ACKS]], 0..1, |links, seed| {
        let scenario = formed(seed, QUORUM);

        for &link in links {
            net::impair(link, Defect::Cut);
        }
        spawn(async { _ = ask(PRIMARY, WRITE).await });
        scenario.run_for(CUT);
        net::repair_all();

        let began = simulated::now();
        let is_accepted = || !scenario.call(PRIMARY, WRITE).is_error();
        scenario.run_until("a write is acknowledged", TIMEOUT, is_accepted);
        assert!(simulated::now() - began < TIMEOUT);
        assert_eq!(info(&scenario, PRIMARY, "connected_slaves"), "1");
    });
}

#[test]
fn a_stalled_handshake_is_restarted() {
    let scenario = formed(0, "");
    simulated::suspend(PRIMARY, Suspended::All);
    scenario.order(REPLICA, "CLIENT KILL TYPE master");
    scenario.run_for(ms(100));

    net::impair(STREAM, Defect::Cut);
    simulated::suspend(PRIMARY, Suspended::Nothing);
    scenario.run_for(CUT);

    net::repair_all();
    assert_linked_within(&scenario, TIMEOUT);
}

/// Begins a full sync whose snapshot hangs until the workers of the primary run again.
fn begin_slow_full_sync(scenario: &Scenario) {
    simulated::suspend(PRIMARY, Suspended::Workers);
    scenario.inside(PRIMARY, |node| node.core.replication.restart_history());
    scenario.order(REPLICA, "CLIENT KILL TYPE master");
    scenario.run_for(ms(100));
    assert_eq!(info(scenario, REPLICA, "master_sync_in_progress"), "1");
}

#[test]
fn a_stalled_full_sync_is_restarted() {
    let scenario = formed(0, "");
    begin_slow_full_sync(&scenario);

    net::impair(STREAM, Defect::Cut);
    simulated::suspend(PRIMARY, Suspended::Nothing);
    scenario.run_for(CUT);

    net::repair_all();
    assert_linked_within(&scenario, TIMEOUT);
}

#[test]
fn a_full_sync_survives_repeated_cuts() {
    let scenario = formed(0, "");
    begin_slow_full_sync(&scenario);
    let syncs_after_cuts = |count| {
        for _ in 0..count {
            net::impair(STREAM, Defect::Cut);
            scenario.run_for(2 * TIMEOUT);
            net::repair_all();
            scenario.run_for(2 * TIMEOUT);
        }
        info(&scenario, PRIMARY, "sync_full")
    };
    assert_eq!(syncs_after_cuts(4), syncs_after_cuts(2));
}

#[test]
fn the_link_of_an_idle_paused_or_slow_node_stays() {
    let scenario = formed(0, "cluster-replica-no-failover yes");
    let syncs = || ["sync_full", "sync_partial_ok"].map(|field| info(&scenario, PRIMARY, field));
    let before = syncs();

    for node in [PRIMARY, REPLICA] {
        scenario.order(node, "CLIENT PAUSE 3000 ALL");
        scenario.run_for(4 * TIMEOUT);
        for tasks in [Suspended::Workers, Suspended::All] {
            simulated::suspend(node, tasks);
            spawn(async { _ = ask(PRIMARY, WRITE).await });
            scenario.run_for(3 * TIMEOUT);
            simulated::suspend(node, Suspended::Nothing);
        }
    }

    scenario.run_for(TIMEOUT);
    assert_eq!(syncs(), before);
}

#[test]
fn a_replica_soon_finds_its_restarted_primary() {
    for_each_seed(0..4, |seed| {
        let scenario = formed(seed, "");
        let lines_before = scenario.server_log(REPLICA).len();
        scenario.stop(PRIMARY, Crash::Kill);
        scenario.run_for(TIMEOUT / 2);
        let lines = scenario.server_log(REPLICA).split_off(lines_before);
        assert!(lines.iter().filter(|line| line.starts_with("Connecting to")).count() <= 2);

        scenario.start(PRIMARY);
        assert_linked_within(&scenario, ms(400));
    });
}

/// The other node opens a new link, so its own packets keep arriving.
#[test]
fn a_bus_link_is_replaced_if_only_this_link_is_stuck() {
    let scenario = Scenario::formed(0, 3, 0, "");
    let other = scenario.id(1);
    let ping_age = || {
        scenario.cluster(0, |cluster| {
            let sent_ms = cluster.nodes()[cluster.nodes().find(&other).unwrap()].ping_sent_ms;
            ms(if sent_ms == 0 { 0 } else { clock::now_ms() - sent_ms })
        })
    };

    scenario.order(1, "CONFIG SET cluster-ping-interval 100");
    net::impair(Link { from: 0, to: 1, port: Some(BUS_PORT) }, Defect::Delay(ms(60_000)));
    scenario.run_until("a ping is stuck", 2 * TIMEOUT, || ping_age() > ms(10));
    net::repair_all();
    scenario.order(1, &format!("DEBUG CLUSTERLINK KILL TO {}", scenario.id(0)));

    scenario.run_for(2 * TIMEOUT);
    assert!(ping_age() < TIMEOUT / 2);
}
