//! What the clients of a failover group see while its nodes fail. `tests/cluster/group.rs` has the
//! replies of a healthy group.

use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};

use super::applications::Applications;
use super::operator::node_at;
use super::{
    Connection, GROUP, Simulation, address, ask_sentinel, combinations, for_each_variant, ms,
};

const TIMEOUT_MS: u64 = 1000;
const MAX_WAIT_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Replication {
    Async,
    Quorum,
}

const MODES: [Replication; 2] = [Replication::Async, Replication::Quorum];

/// Starts three nodes. Node 0 is the primary.
fn start(seed: u64, mode: Replication) -> Simulation {
    let group = Simulation::new(seed);
    let directives = format!(
        "cluster-node-timeout {TIMEOUT_MS}\nappendonly yes\nmin-replicas-to-ack {}",
        u8::from(mode == Replication::Quorum)
    );
    for _ in 0..3 {
        group.add(&directives);
    }
    group.start_group();

    group.run_until("a write", ms(MAX_WAIT_MS), || !group.call(0, "SET key 1").is_error());
    group.run_for(ms(3 * TIMEOUT_MS));
    assert_eq!([0, 1, 2].map(|node| reported_primary(&group, node)), [Some(0); 3]);
    group
}

fn sentinel(group: &Simulation, node: HostId, subcommand: &str) -> super::Reply {
    let request = format!("SENTINEL {subcommand} {GROUP}");
    group.block_on(async move { ask_sentinel(node, &request).await }).expect("a reply")
}

/// The primary that the Sentinel of a node names.
fn reported_primary(group: &Simulation, node: HostId) -> Option<HostId> {
    node_at(
        group,
        &sentinel(group, node, "GET-MASTER-ADDR-BY-NAME").elements().first()?.to_string(),
    )
}

fn isolate(node: HostId) {
    for other in (0..3).filter(|&other| other != node) {
        net::impair(Link { from: node, to: other, port: None }, Defect::Cut);
        net::impair(Link { from: other, to: node, port: None }, Defect::Cut);
    }
}

fn wait_for_successor(group: &Simulation, asked: HostId) -> HostId {
    let has_successor = || reported_primary(group, asked).is_some_and(|primary| primary != 0);
    group.run_until("a new primary", ms(MAX_WAIT_MS), has_successor);
    reported_primary(group, asked).expect("the primary stays")
}

#[test]
fn a_primary_without_quorum_disconnects_its_clients() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let group = start(seed, mode);
        let blocked = group.block_on(async {
            let mut client = Connection::open(address(0), ms(MAX_WAIT_MS)).await?;
            isolate(0);
            client.call("BLPOP list 0").await
        });
        assert_eq!(blocked.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);

        for (request, code) in [
            ("SET key 2", "READONLY"),
            ("FLUSHALL", "READONLY"),
            ("PUBLISH channel message", "READONLY"),
            ("EVAL 'return 1' 0", "READONLY"),
            ("GET key", "MASTERDOWN"),
            ("KEYS *", "MASTERDOWN"),
        ] {
            let reply = group.call(0, request).to_string();
            assert!(reply.starts_with(&format!("-{code} ")), "{request}: {reply}");
        }
        assert_eq!(reported_primary(&group, 0), None);
        assert!(sentinel(&group, 0, "MASTER").to_string().contains("flags s_down,master"));
        assert!(sentinel(&group, 0, "CKQUORUM").to_string().starts_with("-NOQUORUM 1 usable"));

        let successor = wait_for_successor(&group, 1);
        net::repair_all();
        assert_eq!(wait_for_successor(&group, 0), successor);
        assert_eq!(group.call(successor, "GET key").to_string(), "1");
    });
}

#[test]
fn a_write_that_waits_for_replicas_fails_when_quorum_is_lost() {
    let group = start(1, Replication::Quorum);
    let reply = group.block_on(async {
        let mut client = Connection::open(address(0), ms(3 * TIMEOUT_MS)).await?;
        isolate(0);
        client.call("SET key 2").await
    });
    assert!(reply.expect("a reply").to_string().starts_with("-NOREPLICAS Too few replicas have"));
}

/// In quorum mode, the successor still waits for the lease to expire.
#[test]
fn a_killed_primary_is_replaced_within_the_node_timeout() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let group = start(seed, mode);
        simulated::crash(0, Crash::Kill);
        let has_successor = || {
            [1, 2].iter().any(|&node| group.cluster(node, |cluster| cluster.group().is_in_office()))
        };
        group.run_until("a new primary", ms(TIMEOUT_MS), has_successor);
    });
}

#[test]
fn a_replica_without_quorum_reports_no_primary() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let group = start(seed, mode);
        isolate(2);
        group.run_for(ms(TIMEOUT_MS + 100));
        assert_eq!([0, 1, 2].map(|node| reported_primary(&group, node)), [Some(0), Some(0), None]);
    });
}

/// The node has missed the failover, and has had no time to suspect any other node.
#[test]
fn a_node_that_was_away_does_not_name_the_replaced_primary() {
    for_each_variant(&combinations(&MODES, &[true, false]), 0..1, |(mode, restarts), seed| {
        let group = start(seed, mode);

        if restarts {
            simulated::crash(2, Crash::Kill);
        } else {
            simulated::suspend(2, Suspended::All);
        }
        isolate(2);
        assert_eq!(sentinel(&group, 1, "FAILOVER").to_string(), "OK");
        assert_eq!(wait_for_successor(&group, 1), 1);
        group.run_for(ms(TIMEOUT_MS));

        if restarts {
            group.start(2);
        } else {
            simulated::suspend(2, Suspended::Nothing);
        }
        assert_eq!(reported_primary(&group, 2), None);

        net::repair_all();
        group.run_until("the node hears of the failover", ms(MAX_WAIT_MS), || {
            let Some(primary) = reported_primary(&group, 2) else { return false };
            assert_eq!(primary, 1);
            true
        });
    });
}

#[test]
fn two_restarted_replicas_go_on_without_their_primary() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let group = start(seed, mode);

        for node in 0..3 {
            simulated::crash(node, Crash::Kill);
        }
        group.run_until("the end", ms(MAX_WAIT_MS), || (0..3).all(|node| group.has_ended(node)));
        for node in 1..3 {
            group.start_and_load(node);
        }

        let serves = |node| {
            group.block_on(super::ask(node, "INCR key")).is_ok_and(|reply| reply.to_string() == "2")
        };
        group.run_until("a write", ms(3 * TIMEOUT_MS), || (1..3).any(serves));
    });
}

/// The first Sentinel of each application is on the node that is cut off.
#[test]
fn each_library_finds_the_primary_beside_a_node_that_is_cut_off() {
    let [primary, replica] = [0, 2];
    let variants = [(Replication::Async, replica), (Replication::Quorum, primary)];
    for_each_variant(&variants, 0..1, |(mode, node), seed| {
        let group = start(seed, mode);
        let applications = Applications::start(vec![node, 1, 2 - node], ms(TIMEOUT_MS));

        isolate(node);
        group.run_for(ms(5 * TIMEOUT_MS));
        applications.check(ms(TIMEOUT_MS)).unwrap();
        assert!(sentinel(&group, 1, "CKQUORUM").to_string().starts_with("-NOQUORUM 2 usable"));
    });
}

/// A client that only reads never gets an error that would make it reconnect.
#[test]
fn a_former_primary_closes_the_clients_that_came_before_it_knew_the_primary() {
    let group = start(1, Replication::Quorum);
    assert_eq!(sentinel(&group, 1, "FAILOVER").to_string(), "OK");
    group.run_for(ms(TIMEOUT_MS));

    let (early, late) = group.block_on(async {
        let connect = async || Connection::open(address(0), ms(5 * TIMEOUT_MS)).await.unwrap();
        let mut early = connect().await;
        isolate(0);
        super::sleep(ms(2 * TIMEOUT_MS)).await;
        let mut late = connect().await;
        late.call("SUBSCRIBE channel").await.unwrap();
        net::repair_all();
        let late = late.receive().await;
        (early.call("PING").await, late)
    });

    assert_eq!(late.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    assert!(early.is_ok(), "a client that has chosen a replica stays");
}

#[test]
fn a_replica_closes_a_writer_after_its_last_reply() {
    let group = start(0, Replication::Async);
    let script = r#"EVAL "return redis.call('del', 'key')" 0"#;
    for requests in [vec!["DEL key"], vec!["MULTI", "DEL key", "PING", "EXEC"], vec![script]] {
        group.block_on(async move {
            let mut client = Connection::open(address(1), ms(TIMEOUT_MS)).await.unwrap();
            assert!(client.pipeline(&requests).await.unwrap().last().unwrap().is_error());
            assert!(client.call("PING").await.is_err(), "{requests:?}");
        });
    }
}

#[test]
fn a_node_in_a_busy_script_sends_clients_to_the_next_sentinel() {
    let group = start(0, Replication::Async);

    group.call(2, "CONFIG SET busy-reply-threshold 1");
    let script = r#"EVAL "for _ = 1, 1e6 do redis.call('ping') end" 0"#;
    super::spawn(async move { _ = super::ask(2, script).await });
    let reply = group.block_on(async {
        super::sleep(ms(20)).await;
        let reply = ask_sentinel(2, &format!("SENTINEL GET-MASTER-ADDR-BY-NAME {GROUP}")).await;
        super::ask(2, "SCRIPT KILL").await.and(reply)
    });

    assert!(reply.unwrap().to_string().starts_with("-IDONTKNOW"));
    group.run_until("an answer", ms(TIMEOUT_MS), || reported_primary(&group, 2) == Some(0));
}

#[test]
fn ckquorum_counts_no_node_with_a_full_disk() {
    let group = start(1, Replication::Quorum);
    simulated::host(2, |host| host.disk.capacity = Some(0));
    group.call(0, "SET key 2");
    group.run_for(ms(2 * TIMEOUT_MS));
    assert!(sentinel(&group, 1, "CKQUORUM").is_error());
}

#[test]
fn ckquorum_counts_the_members_that_a_successor_needs() {
    let group = start(1, Replication::Quorum);
    assert!(sentinel(&group, 1, "CKQUORUM").to_string().starts_with("OK 3 usable"));
    group.call(0, "CONFIG SET min-replicas-to-ack 2");
    group.run_for(ms(TIMEOUT_MS));
    assert!(sentinel(&group, 1, "CKQUORUM").to_string().contains("Too few members"));
}
