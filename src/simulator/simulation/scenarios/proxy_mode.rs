//! Proxy mode: cluster-unaware clients use `standalone-port` while primaries fail and slots move.
//! `redis-tests/programs/forward_mutations.py` verifies that these tests fail if any rule of
//! `proxy/` is removed.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};
use base::slots::Slot;
use server::http::health::readiness;

use super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::listeners::Listeners;
use crate::simulation::workload::{Client, History};
use crate::simulation::{
    Connection, PORT, Reply, STANDALONE_PORT, for_each_seed, for_each_variant, healing, ms, sleep,
    standalone_address,
};

const SHARDS: usize = 3;
/// The slot that holds database 1. It initially belongs to the second shard.
const UNSHARDED: Slot = Slot(8192);

async fn connect(proxy_node: HostId, db: usize) -> Connection {
    let connection = Connection::open(standalone_address(proxy_node), MAX_WAIT).await;
    connection.expect("the proxy node runs").select(db).await.expect("the database exists")
}

impl Scenario {
    fn in_proxy_mode(seed: u64) -> Scenario {
        Scenario::with_standalone_ports(seed, SHARDS, 1)
    }

    fn with_standalone_ports(seed: u64, shards: usize, replicas: usize) -> Scenario {
        Scenario::formed(
            seed,
            shards,
            replicas,
            &format!("{QUORUM}\nstandalone-port {STANDALONE_PORT}"),
        )
    }

    /// Begins clients that send pipelines without a pause, mostly to the first shard.
    fn begin_pipelines(&self, count: usize, time: Duration) {
        let end = simulated::now() + time;
        for _ in 0..count {
            let mut client = self.client().plain();
            self.begin(async move {
                while simulated::now() < end {
                    client.send_pipeline("b").await;
                    sleep(ms(20)).await;
                }
            });
        }
    }

    fn begin_move(&self, slot: Slot, target: HostId) {
        let request =
            format!("CLUSTER MIGRATESLOTS SLOTSRANGE {0} {0} NODE {1}", slot.0, self.id(target));
        self.order(self.owner(slot).expect("an owner"), &request);
    }

    fn migrate_atomically(&self, slot: Slot, target: HostId) {
        self.begin_move(slot, target);
        self.run_until("the move", MAX_WAIT, || self.owner(slot) == Some(target));
        self.run_for(TIMEOUT / 2);
    }
}

#[test]
fn broken_links_do_not_duplicate_writes() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::in_proxy_mode(seed);
        net::set_conditions(Conditions { delay: ms(5), ..Conditions::default() });
        scenario.begin_pipelines(3, TIMEOUT);

        while scenario.has_tasks() {
            scenario.run_up_to(ms(200));
            for from in [1, 2, 4, 5] {
                net::reset(Link { from, to: 0, port: Some(PORT) });
            }
        }

        scenario.finish();
    });
}

/// Per-node batches arrive in small pieces, so a node may start serving a slot in the middle of
/// one.
#[test]
fn pipelines_keep_their_order_while_the_owner_changes() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Change {
        Reshard,
        Failover,
        AtomicMigration,
    }

    let variants = [Change::Reshard, Change::Failover, Change::AtomicMigration];
    for_each_variant(&variants, 0..1, |change, seed| {
        let scenario = Scenario::in_proxy_mode(seed);
        net::set_conditions(Conditions { delay: ms(5), segment_bytes: 200, ..<_>::default() });
        scenario.begin_pipelines(3, 2 * TIMEOUT);

        scenario.run_up_to(TIMEOUT / 4);
        match change {
            Change::Reshard => scenario.begin_reshard("b", SHARDS, [0, 1]),
            Change::Failover => scenario.order(SHARDS, "CLUSTER FAILOVER"),
            Change::AtomicMigration => scenario.begin_move(slot_of("b"), 1),
        }

        scenario.wait_for_tasks();
        scenario.finish();
    });
}

/// The upstream freezes: its kernel still answers, so only the cluster bus detects the failure.
#[test]
fn a_read_outlasts_its_upstream_and_a_write_ends_with_it() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::with_standalone_ports(seed, 1, 2);
        for (proxy_node, request) in [(1, "GET {b}key"), (2, "SET {b}other 1")] {
            scenario.begin(async move {
                let mut client = connect(proxy_node, 0).await;
                client.call("SET {b}key 1").await.unwrap();
                sleep(TIMEOUT).await;
                let started = simulated::now();
                let reply = client.call(request).await.map(|reply| reply.to_string());
                assert_eq!(reply.ok().as_deref(), (proxy_node == 1).then_some("1"));
                assert!(simulated::now() < started + 4 * TIMEOUT);
            });
        }

        scenario.run_for(TIMEOUT / 2);
        simulated::suspend(0, Suspended::All);
        scenario.wait_for_tasks();
    });
}

/// One worker starts on the slot's owner, and the others on proxy nodes.
#[test]
fn a_move_and_a_handover_close_no_client() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::with_standalone_ports(seed, 2, 2);
        let end = simulated::now() + 3 * TIMEOUT;

        for proxy_node in [1, 2, 4] {
            for request in ["BRPOP high low 0", "XREAD BLOCK 0 STREAMS log $"] {
                scenario.begin(async move {
                    let reply = connect(proxy_node, 1).await.call(request).await.unwrap();
                    assert!(reply.to_string().contains("job"), "{request}: {reply}");
                });
            }
        }

        scenario.begin(async move {
            let mut client = connect(3, 1).await;
            for count in (1..).take_while(|_| simulated::now() < end) {
                let replies =
                    client.pipeline(&["MULTI", "INCR a", "INCR b", "EXEC"]).await.unwrap();
                assert_eq!(replies[3].to_string(), format!("[{count} {count}]"));
                sleep(ms(10)).await;
            }
            client.pipeline(&["LPUSH low job job job", "XADD log * job 1"]).await.unwrap();
        });

        scenario.run_for(TIMEOUT / 2);
        scenario.migrate_atomically(UNSHARDED, 0);
        scenario.run_up_to(TIMEOUT / 2);
        scenario.terminate(0);

        scenario.wait_for_tasks();
        assert!(matches!(scenario.owner(UNSHARDED), Some(2 | 4)));
    });
}

#[test]
fn an_unsharded_database_loses_no_write_if_its_move_breaks() {
    let [source, target] = [1, 2];
    for_each_variant(&[source, target], 0..1, |victim, seed| {
        let scenario = Scenario::in_proxy_mode(seed);
        let history = History::default();
        let client = |number| {
            Client::new(number, scenario.new_rng(), scenario.running(), history.clone())
                .plain()
                .in_db(1)
        };

        scenario.begin(client(1).run(simulated::now() + 3 * TIMEOUT, ms(60)));
        scenario.run_for(TIMEOUT);

        scenario.begin_move(UNSHARDED, target);
        scenario.crash_within(victim, 60, Crash::PowerLoss);
        scenario.wait_for_tasks();
        scenario.finish();

        let mut reader = client(2);
        let history = history.clone();
        let findings =
            scenario.block_on(async move { healing::check_history(&mut reader, &history).await });
        assert!(findings.is_empty(), "{findings:#?}");
    });
}

async fn scan_all(client: &mut Connection) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = client.call(&format!("SCAN {cursor} COUNT 3")).await.unwrap();
        keys.extend(reply.elements()[1].elements().iter().map(Reply::to_string));
        cursor = reply.elements()[0].to_string();
        if cursor == "0" {
            return keys;
        }
    }
}

#[test]
fn each_slot_counts_once_while_slots_move() {
    for_each_variant(&[true, false], 0..1, |is_atomic, seed| {
        let scenario = Scenario::in_proxy_mode(seed);
        net::set_conditions(Conditions { delay: ms(8), ..Conditions::default() });
        let pairs: String =
            (0..12).map(|number| format!(" {{b}}{number} 1 other{number} 1")).collect();
        let fill = ["FLUSHALL".into(), format!("MSET{pairs}")];
        scenario.block_on(async move { connect(0, 0).await.pipeline(&fill).await.unwrap() });

        let end = simulated::now() + 2 * TIMEOUT;
        for proxy_node in 0..4 {
            scenario.begin(async move {
                let mut client = connect(proxy_node, 0).await;
                while simulated::now() < end {
                    match proxy_node {
                        0 => assert_eq!(scan_all(&mut client).await.len(), 24),
                        1 => assert_eq!(client.call("KEYS *").await.unwrap().elements().len(), 24),
                        _ => assert_eq!(client.call("DBSIZE").await.unwrap(), Reply::Integer(24)),
                    }
                }
            });
        }

        scenario.run_up_to(TIMEOUT / 4);
        if is_atomic {
            for target in [1, 2] {
                scenario.migrate_atomically(slot_of("b"), target);
            }
        } else {
            scenario.begin_reshard("b", SHARDS, [0, 1]);
        }
        scenario.wait_for_tasks();

        scenario.begin_move(slot_of("b"), 0);
        scenario.run_up_to(ms(200));
        scenario.block_on(async {
            let mut client = connect(5, 0).await;
            assert_eq!(client.call("FLUSHALL").await.unwrap().to_string(), "OK");
            sleep(TIMEOUT).await;
            assert_eq!(client.call("KEYS *").await.unwrap().to_string(), "[]");
        });
    });
}

/// Lets a firewall forget all connections to client ports that lead from one node to another.
fn drop_links(from: HostId, to: HostId) {
    simulated::trace(format_args!("!! the connections from node {from} to {to} are dropped"));
    net::drop_silently(Link { from, to, port: Some(PORT) });
}

/// Sends a request on a new connection. Returns the reply and the time that it took.
fn timed(scenario: &Scenario, proxy_node: HostId, request: &'static str) -> (Reply, Duration) {
    scenario.block_on(async move {
        let mut client = connect(proxy_node, 0).await;
        let started = simulated::now();
        (client.call(request).await.unwrap(), simulated::now() - started)
    })
}

fn without_replicas(seed: u64) -> Scenario {
    let directives = format!("standalone-port {STANDALONE_PORT}\ncluster-require-full-coverage no");
    Scenario::formed(seed, SHARDS, 0, &directives)
}

#[test]
fn dropped_links_delay_a_request_for_less_than_a_node_timeout() {
    for_each_seed(0..1, |seed| {
        let scenario = without_replicas(seed);
        scenario.begin_pipelines(6, TIMEOUT / 4);
        scenario.wait_for_tasks();
        timed(&scenario, 1, "SET {b}key 1");
        scenario
            .begin(async { assert!(connect(1, 0).await.call("BRPOP {b}jobs 0").await.is_err()) });
        scenario.run_for(TIMEOUT / 4);

        drop_links(1, 0);
        let (reply, time) = timed(&scenario, 1, "GET {b}key");
        assert!(reply.to_string() == "1" && time < TIMEOUT, "{reply} after {time:?}");
        assert!(scenario.has_logged("has timed out"));

        // The owner has noticed too, so the lost worker takes no job.
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT / 2);
        timed(&scenario, 1, "LPUSH {b}jobs job");
        assert_eq!(timed(&scenario, 1, "LLEN {b}jobs").0, Reply::Integer(1));
    });
}

#[test]
fn requests_for_a_lost_shard_fail_at_once() {
    for_each_seed(0..1, |seed| {
        let scenario = without_replicas(seed);
        scenario.stop(0, Crash::PowerLoss);
        scenario.run_for(5 * TIMEOUT);

        for request in ["GET b", "SET f 1", "MGET a b", "DBSIZE", "BRPOP b 0", "BGSAVE"] {
            let (reply, time) = timed(&scenario, 1, request);
            assert!(reply.is_error() && time < TIMEOUT / 10, "{request}: {reply} after {time:?}");
        }
        for request in ["GET a", "PUBLISH news 1", "SUBSCRIBE news", "CLIENT LIST"] {
            let (reply, time) = timed(&scenario, 1, request);
            assert!(!reply.is_error() && time < TIMEOUT / 10, "{request}: {reply} after {time:?}");
        }

        scenario.start(0);
        scenario.converge();
        assert_eq!(timed(&scenario, 1, "GET b").0, Reply::Nil);
    });
}

#[test]
fn a_blocked_path_makes_its_node_unready_unless_most_nodes_have_one() {
    for_each_seed(0..1, |seed| {
        let scenario = without_replicas(seed);
        let is_ready =
            |node| scenario.inside(node, |server| readiness(&server.core).status() == 200);
        let block = |from| {
            net::impair(Link { from, to: 0, port: Some(PORT) }, Defect::Cut);
            assert!(timed(&scenario, from, "GET b").0.is_error());
        };

        block(1);
        scenario.run_until("an unready node", MAX_WAIT, || !is_ready(1));
        assert!(scenario.has_logged("connection attempts time out"));
        assert!(timed(&scenario, 1, "GET f").1 < TIMEOUT / 10);

        block(2);
        scenario.run_until("ready nodes", MAX_WAIT, || is_ready(1) && is_ready(2));

        // No request is needed to find out that the path works again.
        net::repair_all();
        scenario.run_for(2 * TIMEOUT);
        assert_eq!(scenario.call(1, "INFO").field("forwarding_paths_failing"), "0");
    });
}

#[test]
fn a_silent_node_delays_only_the_first_request_to_all_nodes() {
    for_each_seed(0..1, |seed| {
        let scenario = without_replicas(seed);
        scenario.order(0, "CLIENT PAUSE 20000 ALL");

        let (info, time) = timed(&scenario, 1, "INFO");
        assert!(info.field("missing_primaries") == "1" && time < ms(1000), "{time:?}");
        for request in ["INFO", "SCRIPT LOAD 'return 1'", "PUBSUB CHANNELS"] {
            let (reply, time) = timed(&scenario, 1, request);
            assert!(!reply.is_error() && time < ms(100), "{request}: {reply} after {time:?}");
        }

        scenario.run_for(ms(21_000));
        assert_eq!(timed(&scenario, 1, "INFO").0.field("missing_primaries"), "");
    });
}

#[test]
fn a_request_is_not_retried_for_a_client_that_has_gone() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::with_standalone_ports(seed, 1, 2);
        scenario.stop(0, Crash::Kill);
        scenario.run_for(TIMEOUT / 2);
        scenario.block_on(async {
            for _ in 0..3 {
                let mut client = Connection::open(standalone_address(1), ms(100)).await.unwrap();
                assert!(client.call("INCR attempts").await.is_err());
            }
        });

        scenario.run_for(5 * TIMEOUT);
        assert_eq!(timed(&scenario, 1, "GET attempts").0, Reply::Nil);
    });
}

#[test]
fn transactions_scripts_and_messages_share_their_round_trips() {
    for_each_seed(0..1, |seed| {
        const DELAY: Duration = ms(20);
        let scenario = without_replicas(seed);
        net::set_conditions(Conditions { delay: DELAY, ..Conditions::default() });
        let step = ["MULTI", "INCR a", "EXEC", "INCR b", "PUBLISH news 1", "EVAL 'return 1' 0"];

        for db in [0, 1] {
            scenario.block_on(async move {
                let mut client = connect(2, db).await;
                let started = simulated::now();
                let replies = client.pipeline(&step.repeat(100)).await.unwrap();
                assert_eq!(
                    Reply::Array(replies[594..].into()).to_string(),
                    "[OK QUEUED [100] 100 0 1]"
                );
                assert!(simulated::now() - started < 30 * DELAY);
            });
        }
    });
}

/// Each round has one event, after which all caches and subscribers must be up to date.
#[test]
fn listeners_miss_nothing_unnoticed() {
    let variants = [(0, slot_of("b"), Crash::PowerLoss), (1, UNSHARDED, Crash::Kill)];
    for_each_variant(&variants, 0..1, |(db, slot, how), seed| {
        let scenario = Scenario::with_standalone_ports(seed, 2, 2);
        net::set_conditions(Conditions { delay: ms(15), ..Conditions::default() });
        let listeners = Listeners::start(&scenario.nodes, db, ms(20), &mut scenario.new_rng());
        let owner = || scenario.owner(slot).expect("an owner");
        let round = |settling, event: &dyn Fn()| {
            for _ in 0..2 {
                listeners.begin_writer(simulated::now() + TIMEOUT, scenario.new_rng());
            }
            scenario.run_up_to(TIMEOUT / 2);
            event();
            let listeners = Rc::clone(&listeners);
            let findings = scenario.block_on(async move { listeners.verify(settling).await });
            assert!(findings.is_empty(), "{findings:#?}");
        };

        round(TIMEOUT / 4, &|| {});
        round(TIMEOUT / 4, &|| scenario.migrate_atomically(slot, 1 - owner()));
        round(TIMEOUT, &|| scenario.order(owner() + 2, "CLUSTER FAILOVER"));
        assert_eq!(listeners.disconnections.get(), 0);
        assert!(listeners.verified.get() > 100);

        round(TIMEOUT, &|| {
            for from in (0..scenario.count()).filter(|&node| node % 2 != owner() % 2) {
                drop_links(from, owner());
            }
        });
        round(4 * TIMEOUT, &|| scenario.stop(owner(), how));
    });
}

/// A client caches the absence of a key. The source of a migration invalidates only the keys that
/// it deletes, and the target has no record of the read. So the slot move must flush the cache.
#[test]
fn a_cached_miss_is_invalidated_when_its_slot_has_moved() {
    let [source, target, bystander] = [0, 1, 2];
    for_each_variant(&[source, target, bystander], 0..1, |proxy_node, seed| {
        let scenario = Scenario::in_proxy_mode(seed);
        let mut reader = scenario.block_on(async move {
            let mut reader = connect(proxy_node, 0).await;
            reader.pipeline(&["HELLO 3", "CLIENT TRACKING ON"]).await.unwrap();

            // Opening the feeds may flush the cache too, so discard those invalidations first.
            sleep(TIMEOUT).await;
            reader.call("GET {b}absent").await.unwrap();
            sleep(TIMEOUT).await;
            while reader.poll().unwrap().is_some() {}

            assert_eq!(reader.call("GET {b}absent").await.unwrap(), Reply::Nil);
            reader
        });

        scenario.migrate_atomically(slot_of("b"), 1);
        scenario.order(1, "SET {b}absent 1");
        scenario.block_on(async move {
            let push = reader.receive().await.expect("an invalidation");
            assert_eq!(push.elements()[0].to_string(), "invalidate");
        });
    });
}

#[test]
fn a_subscriber_is_closed_if_its_node_has_missed_a_whole_term() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::with_standalone_ports(seed, 1, 4);
        scenario.stop(1, Crash::Kill);
        scenario.run_for(2 * TIMEOUT);
        scenario.begin(async {
            let mut subscriber = connect(2, 0).await;
            subscriber.call("SUBSCRIBE news").await.unwrap();
            assert_ne!(subscriber.receive().await.unwrap_err().kind(), ErrorKind::TimedOut);
        });
        scenario.run_for(TIMEOUT / 4);

        // Node 2 keeps its feeds, but hears nothing of node 1 until that has failed again.
        simulated::suspend(2, Suspended::All);
        scenario.cut(&[1], &[2]);
        scenario.start(1);
        for primary in [1, 0] {
            scenario.run_for(3 * TIMEOUT);
            scenario.order(primary, "CLUSTER FAILOVER TAKEOVER");
            scenario.run_for(TIMEOUT);
            scenario.order(1, "PUBLISH news lost");
        }
        scenario.stop(1, Crash::Kill);

        simulated::suspend(2, Suspended::Nothing);
        scenario.wait_for_tasks();
    });
}
