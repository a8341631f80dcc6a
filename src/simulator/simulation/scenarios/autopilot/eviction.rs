//! Eviction policies per database, as cluster-wide settings.

use base::io::simulated::{Crash, HostId};

use super::super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{Connection, STANDALONE_PORT, for_each_seed, standalone_address};

const JOBS: usize = 5;
const CACHED_KEYS: usize = 60;

/// Sends requests in proxy mode, all of which must succeed.
fn send(scenario: &Scenario, node: HostId, db: usize, requests: Vec<String>) {
    scenario.block_on(async move {
        let mut client = Connection::open(standalone_address(node), 10 * TIMEOUT).await.unwrap();
        for request in [format!("SELECT {db}")].iter().chain(&requests) {
            let reply = client.call(request).await.unwrap();
            assert!(!reply.is_error(), "{request}: {reply}");
        }
    });
}

fn writes(count: usize) -> Vec<String> {
    (0..count).map(|key| format!("SET {key} {}", "x".repeat(1000))).collect()
}

#[test]
fn a_cache_evicts_no_jobs_after_restarts_and_a_failover() {
    for_each_seed(0..1, |seed| {
        let directives = format!(
            "{QUORUM}\nstandalone-port {STANDALONE_PORT}\nmaxmemory 20000\n\
             maxmemory-policy allkeys-random"
        );
        let scenario = Scenario::bootstrapped(seed, 1, 2, &directives);
        let first = scenario.primaries()[0];
        send(&scenario, first, 0, vec!["CONFIG SET maxmemory-db-policy '1 noeviction'".into()]);
        send(&scenario, first, 1, writes(JOBS));

        let others = Vec::from_iter((0..scenario.count()).filter(|&node| node != first));
        for &node in &others {
            scenario.stop(node, Crash::Kill);
            scenario.repair();
            scenario.wait_until_settled(1);
        }
        scenario.stop(first, Crash::Kill);
        let successor = || others.iter().copied().find(|&node| scenario.is_primary(node));
        scenario.run_until("the failover", MAX_WAIT, || successor().is_some());

        send(&scenario, successor().unwrap(), 0, writes(CACHED_KEYS));
        for &node in &others {
            let keys = |db| scenario.inside(node, |server| server.core.keyspace.dbsize(db));
            assert!((1..CACHED_KEYS / 2).contains(&keys(0)));
            assert_eq!(keys(1), JOBS);
        }
    });
}
