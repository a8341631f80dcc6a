//! Replicas in a cluster, over sockets: they copy their primary, redirect clients, and take over.
//! `src/simulator/simulation/scenarios` tests the rules of failovers.

use common::cluster::{Member, start_cluster, wait_for_cluster, wait_for_failover};
use common::replica::Replica;
use common::wait_until;

/// A key of slot 0, which belongs to the first node.
const KEY: &str = "{la2}";

/// Starts three primaries and a replica of the first one.
fn with_replica() -> Vec<Member> {
    with_replicas(1)
}

/// Starts three primaries and some replicas of the first one.
fn with_replicas(count: usize) -> Vec<Member> {
    with_settings(count, &[])
}

/// Like `with_replicas`, with more directives for all nodes.
fn with_settings(count: usize, settings: &[(&str, &str)]) -> Vec<Member> {
    let settings = &[&[("repl-diskless-sync-delay", "0")], settings].concat();
    let mut members = start_cluster(3, settings);
    for _ in 0..count {
        let replica = Member::start(settings);
        members[0].meet(&replica);
        members.push(replica);
    }
    wait_for_cluster(&members);
    let primary = members[0].id();
    for replica in &members[3..] {
        assert_eq!(replica.connect().ask(&format!("CLUSTER REPLICATE {primary}")), "OK");
        wait_until("the replica has the data", || replica.info("master_link_status") == "up");
    }
    members
}

fn is_primary(member: &Member) -> bool {
    member.nodes().iter().any(|line| line[2].contains("myself,master"))
}

#[test]
fn a_replica_copies_and_redirects() {
    let members = with_replica();
    let moved = format!("(error) MOVED 0 127.0.0.1:{}", members[0].port());
    let mut primary = members[0].connect();
    primary.expect(&[(&format!("SET {KEY} 1"), "OK")]);
    let mut reader = members[3].connect();
    reader.expect(&[(&format!("GET {KEY}"), &moved), ("READONLY", "OK")]);
    wait_until("the key arrives", || reader.run(&format!("GET {KEY}")).text() == "1");
    reader.expect(&[
        (&format!("SET {KEY} 2"), &moved),
        ("READWRITE", "OK"),
        (&format!("GET {KEY}"), &moved),
    ]);
    let owners = || members[1].connect().run("CLUSTER SLOTS");
    wait_until("the replica is listed", || owners().items()[0].items().len() == 4);
    let listed = owners().items()[0].items()[3].items()[2].text();
    assert_eq!(listed, members[3].id());
    // Subscribers may be connected to the replica. The primary must know that it is in its shard.
    let replicas = format!("CLUSTER REPLICAS {}", members[0].id());
    wait_until("the primary knows its replica", || primary.run(&replicas).items().len() == 1);
    let mut subscriber = members[3].connect();
    subscriber.run(&format!("SSUBSCRIBE {KEY}"));
    primary.run(&format!("SPUBLISH {KEY} news"));
    assert_eq!(subscriber.read().texts(), ["smessage", KEY, "news"]);
    let publish = format!("SPUBLISH {KEY} again");
    reader.expect(&[("MULTI", "OK"), (&publish, "QUEUED"), ("EXEC", "[(integer) 1]")]);
    assert_eq!(subscriber.read().texts(), ["smessage", KEY, "again"]);
    reader.expect(&[(&format!("CLUSTER REPLICATE {}", members[1].id()), "OK")]);
    assert_eq!(subscriber.read().items()[0].text(), "sunsubscribe");
}

#[test]
fn a_manual_failover_loses_no_write() {
    let members = with_replica();
    let mut client = members[0].connect();
    assert_eq!(members[3].connect().ask("CLUSTER FAILOVER"), "OK");
    let mut written = 0;
    let end = loop {
        let reply = client.ask(&format!("INCR {KEY}"));
        if reply.starts_with("(error)") {
            break reply;
        }
        written += 1;
        assert_eq!(reply, format!("(integer) {written}"));
    };
    assert_eq!(end, format!("(error) MOVED 0 127.0.0.1:{}", members[3].port()));
    assert_eq!(
        members[3].connect().ask(&format!("INCRBY {KEY} 0")),
        format!("(integer) {written}")
    );
    wait_until("the old primary follows", || members[0].info("master_link_status") == "up");
}

#[test]
fn a_replica_takes_over_when_its_primary_stops() {
    let mut members = with_replica();
    members[0].connect().expect(&[(&format!("SET {KEY} kept"), "OK"), ("WAIT 1 0", "(integer) 1")]);
    members[0].stop();
    wait_for_failover(|| is_primary(&members[3]));
    assert_eq!(members[3].connect().run(&format!("GET {KEY}")).text(), "kept");
    members[0].start_again().expect("it starts again");
    wait_until("the old primary follows", || {
        !is_primary(&members[0]) && members[0].info("master_link_status") == "up"
    });
}

#[test]
fn a_replica_that_was_reset_copies_everything_again() {
    let members = with_replica();
    members[0].connect().expect(&[(&format!("SET {KEY} kept"), "OK"), ("WAIT 1 0", "(integer) 1")]);
    let mut replica = members[3].connect();
    assert_eq!(replica.ask("CLUSTER RESET"), "OK");
    wait_until("the replica is empty", || replica.ask("DBSIZE") == "(integer) 0");
    let shard = members[0].connect().ask("CLUSTER MYSHARDID");
    assert_ne!(replica.ask("CLUSTER MYSHARDID"), shard);
    let primary = members[0].id();
    wait_until("the replica knows its primary again", || {
        replica.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[0].port()));
        replica.ask(&format!("CLUSTER REPLICATE {primary}")) == "OK"
    });
    replica.expect(&[("READONLY", "OK")]);
    wait_until("the key is there", || replica.ask(&format!("GET {KEY}")) == "\"kept\"");
}

#[test]
fn a_confirmed_write_survives_an_election_among_replicas() {
    let mut members = with_replicas(2);
    for member in &members {
        assert_eq!(member.connect().ask("CONFIG SET min-replicas-to-ack 1"), "OK");
    }
    wait_until("a replica confirms writes", || {
        members[0].connect().ask(&format!("SET {KEY} kept")) == "OK"
    });
    members[0].stop();
    // One replica must promise before the other one asks for votes.
    wait_for_failover(|| members[3..].iter().any(is_primary));
    let winner = members[3..].iter().find(|member| is_primary(member)).expect("a primary");
    assert_eq!(winner.connect().run(&format!("GET {KEY}")).text(), "kept");
    wait_until("the other replica follows the new primary", || {
        winner.connect().ask(&format!("SET {KEY} again")) == "OK"
    });
}

/// A primary deletes a key after moving it to another node. If the replica misses this deletion, a
/// failover brings the old value back. So with `min-replicas-to-ack`, the ASK redirect waits until
/// the replica has deleted the key, too.
#[test]
fn a_redirect_to_a_moved_key_waits_for_replicas() {
    let members = with_settings(1, &[("min-replicas-max-lag", "1"), ("min-replicas-to-ack", "1")]);
    let (mut client, mut reader) = (members[0].connect(), members[0].connect());
    wait_until("the write is accepted", || client.ask(&format!("SET {KEY} 1")) == "OK");
    client.expect(&[(&format!("CLUSTER SETSLOT 0 MIGRATING {}", members[1].id()), "OK")]);
    // The paused replica runs no commands of its primary, but it still grants the lease.
    let mut replica = members[3].connect();
    replica.expect(&[("CLIENT PAUSE 60000 WRITE", "OK")]);
    client.send(&["DEL", KEY]);
    wait_until("the key is deleted", || !members[0].connect().ask("INFO keyspace").contains("db0"));
    reader.send(&["GET", KEY]);
    replica.expect(&[("CONFIG SET masterauth wrong", "OK")]);
    members[0].connect().expect(&[("CLIENT KILL TYPE replica", "(integer) 1")]);
    let words = "(error) NOREPLICAS Too few replicas have a change that this command made or read";
    assert_eq!(client.read().to_string(), words);
    assert_eq!(reader.read().to_string(), words);
}

#[test]
fn a_replica_outside_the_cluster_confirms_no_write() {
    let members = start_cluster(1, &[("min-replicas-to-ack", "1")]);
    let _replica = Replica::sync(([127, 0, 0, 1], members[0].port()).into());
    wait_until("the replica is online", || members[0].info("slave0").contains("state=online"));
    assert_eq!(members[0].info("min_replicas_to_ack_good"), "0");
    assert!(members[0].connect().run("SET a 1").error().starts_with("NOREPLICAS"));
}

/// Writes a key to the primary and its replica.
fn write_copied(members: &[Member]) {
    let mut client = members[0].connect();
    wait_until("the write is accepted", || client.ask(&format!("SET {KEY} kept")) == "OK");
    client.expect(&[("WAIT 1 0", "(integer) 1")]);
}

/// Stops the primary, saves the data of its replica, and restarts both nodes.
fn restart_shard(members: &mut [Member]) {
    members[0].stop();
    members[3].connect().expect(&[("SAVE", "OK")]);
    members[3].stop();
    members[3].start_again().expect("the replica starts");
    members[0].start_again().expect("the primary starts");
}

#[test]
fn a_restarted_replica_replaces_an_empty_primary() {
    let mut members = with_settings(1, &[("save", "")]);
    write_copied(&members);
    restart_shard(&mut members);
    wait_for_failover(|| is_primary(&members[3]));
    members[3].connect().expect(&[("DBSIZE", "(integer) 1")]);
}

#[test]
fn an_old_snapshot_of_the_primary_undoes_no_confirmed_deletion() {
    let mut members = with_settings(1, &[("save", ""), ("min-replicas-to-ack", "1")]);
    write_copied(&members);
    members[0].connect().expect(&[("SAVE", "OK"), ("FLUSHDB", "OK")]);
    restart_shard(&mut members);
    wait_for_failover(|| is_primary(&members[3]));
    wait_until("the key is gone", || members[0].connect().ask("DBSIZE") == "(integer) 0");
}
