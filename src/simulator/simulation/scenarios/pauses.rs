//! A hypervisor pauses the primary's machine together with its clocks. When the machine resumes,
//! the primary has been replaced, but its lease seems to be valid.

use base::io::simulated::{self, Suspended};

use super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{for_each_seed, for_each_variant, ms};

/// Returns whether the former primary answers a request after the pause.
fn answers_after_pause(seed: u64, directives: &str, sets_wall_clock: bool, request: &str) -> bool {
    let scenario = Scenario::new(seed, 3, &format!("{QUORUM}\n{directives}"));
    // A head start, which the pause takes away again.
    simulated::host(0, |host| host.skipped_ms = MAX_WAIT.as_millis() as u64);
    scenario.start_cluster(1, |_| Some(0));
    scenario.converge();
    scenario.wait_for_members(0, 3);
    scenario.order(0, "SET owner old");
    assert_eq!(scenario.call(0, "GET owner").to_string(), "old");

    scenario.isolate(&[0]);
    simulated::suspend(0, Suspended::All);
    let began = simulated::now();
    let writes = |node| scenario.try_call(node, "SET owner new").is_some();
    scenario.run_until("the failover", MAX_WAIT, || (1..3).any(writes));

    let paused = simulated::now() - began;
    simulated::host(0, |host| {
        host.skipped_ms -= paused.as_millis() as u64;
        if sets_wall_clock {
            host.clock_offset_us += paused.as_micros() as i64;
        }
    });
    simulated::suspend(0, Suspended::Nothing);
    scenario.try_call(0, request).is_some()
}

#[test]
fn a_primary_distrusts_its_lease_when_the_wall_clock_reveals_a_pause() {
    for_each_seed(0..1, |seed| assert!(!answers_after_pause(seed, "", true, "GET owner")));
}

#[test]
fn only_quorum_reads_are_safe_if_all_clocks_stand_still() {
    for_each_variant(&["GET owner", "SET owner other NX GET"], 0..1, |request, seed| {
        assert!(answers_after_pause(seed, "", false, request));
        assert!(!answers_after_pause(seed, "cluster-quorum-reads yes", false, request));
    });
}

#[test]
fn a_leap_of_the_wall_clock_costs_a_primary_one_round_trip() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.wait_for_members(0, 3);
        simulated::host(0, |host| host.clock_offset_us += 60_000_000);

        let began = simulated::now();
        scenario.order(0, "GET key");
        assert!(simulated::now() - began < ms(100));
    });
}

#[test]
fn quorum_reads_go_on_through_a_manual_failover() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{QUORUM}\ncluster-quorum-reads yes"));
        scenario.wait_for_members(0, 3);
        scenario.begin_client(2 * TIMEOUT);
        scenario.run_up_to(TIMEOUT);
        scenario.order(1, "CLUSTER FAILOVER");
        scenario.run_until("the failover", TIMEOUT, || scenario.is_primary(1));
        scenario.finish();
    });
}
