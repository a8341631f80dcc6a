//! A standby outside a cluster.

use change_feed::wire::IncompleteReason;
use change_feed::wire::SlotCursor::Start;
use common::values::waiter;
use common::{Node, config_in, field, number, wait_for_rewrite, wait_until};

use super::*;

#[test]
fn clients_cannot_change_keys_by_any_route() {
    let node = Node::configured(&[("enable-debug-command", "yes")]);
    let mut client = node.connect();
    client.run("PFADD sketch a b");
    let mut blocked = waiter(&node, &mut client, 1, "BLPOP list 0");
    let mut queued = node.connect();
    queued.expect(&[("MULTI", "OK"), ("SET a 1", "QUEUED")]);

    let mut follower = Follower::of_single_node(node.connect()).adopt();
    assert!(blocked.read().error().starts_with("READONLY"));
    assert_refused(&mut queued, "READONLY", &["EXEC"]);
    let writes = [
        "SET a 1",
        "FLUSHALL",
        "SWAPDB 0 1",
        "GETEX a",
        "DEBUG POPULATE 1",
        "MIGRATE 127.0.0.1 1 sketch 0 1",
    ];
    assert_refused(&mut client, "READONLY", &writes);
    assert!(client.call(&["EVAL", "redis.call('set', 'a', 1)", "0"]).error().contains("READONLY"));

    let sketch = client.run("GET sketch");
    assert_eq!(client.run("PFCOUNT sketch").int(), 2);
    assert_eq!(client.run("GET sketch"), sketch);

    client.call(&["PING", r#"feed-entry 1 {"roles":[{"slots":[[0,16383]],"value":null}]}"#]);
    assert_refused(&mut client, "READONLY", &["SET a 1"]);

    assert_eq!(client.ask("FUNCTION FLUSH"), "OK");
    if cfg!(feature = "search") {
        assert_eq!(client.ask("FT.CREATE index SCHEMA name TEXT"), "OK");
        follower.insist(at(1), &[change(&["HSET doc name x"])], at(1));
        assert_eq!(client.run("FT.SEARCH index x").items()[0].int(), 1);
        assert_refused(&mut client, "READONLY", &["FT.DROPINDEX index DD"]);
        assert_eq!(client.ask("FT.DROPINDEX index"), "OK");
    }

    client.expect(&[("CHANGES PROMOTE", "OK"), ("CHANGES PROMOTE", "OK"), ("SET a 1", "OK")]);
    assert_eq!(follower.apply(at(1), &[], at(2)), "NOTSTANDBY");
}

#[test]
fn a_refused_section_changes_nothing() {
    let node = Node::configured(&[("maxmemory-policy", "allkeys-lru")]);
    let mut client = node.connect();
    let mut follower = Follower::of_cluster(node.connect(), 0, 8191);
    assert_eq!(follower.apply(Start, &[], at(1)), "NOTSTANDBY");
    let mut follower = follower.adopt();
    let increment = [change(&["INCR b"])];
    follower.insist(at(1), &increment, at(2));
    assert_eq!(follower.apply(at(1), &increment, at(2)), "CONFLICT");

    let forbidden = [
        "CONFIG SET maxmemory 1",
        "FLUSHALL",
        "SWAPDB 0 1",
        "EVAL return 1 b",
        "PING x",
        "CHANGES PROMOTE",
        "MIGRATE 127.0.0.1 1 b 0 1",
        "SET a 1",
        "RENAME b a",
        "MOVE b 1",
        "MOVE b 99",
        "SET b",
        "UNKNOWN b",
    ];
    for line in forbidden {
        assert_eq!(follower.apply(at(2), &[change(&["INCR b", line])], at(3)), "ERR", "{line}");
    }
    assert_eq!(follower.apply(at(2), &[change_in(99, &["INCR b"])], at(3)), "ERR");
    assert_eq!(follower.apply(at(2), &[copied()], at(3)), "ERR");
    assert_refused(&mut client, "Invalid section", &["CHANGES APPLY nonsense"]);

    client.run("CONFIG SET maxmemory 1");
    assert_eq!(follower.apply(at(2), &increment, at(3)), "OOM");
    client.run("CONFIG SET maxmemory 0");

    for rules in ["+@all ~b*", "+@all %R~*", "+@write +@read ~*", "+@all ~* db=0"] {
        assert_eq!(client.ask(&format!("ACL SETUSER limited reset on >secret {rules}")), "OK");
        assert_eq!(follower.client.ask("AUTH limited secret"), "OK");
        assert_eq!(follower.apply(at(2), &increment, at(3)), "NOPERM", "{rules}");
    }

    assert_eq!(client.ask("CHANGES DEMOTE"), "OK");
    assert_eq!(client.run("GET b").text(), "1");
    assert_eq!(standby_slot(&mut client, SLOT_B).cursor, at(2));
}

#[test]
fn expired_data_and_the_cursor_survive_restarts_and_failovers() {
    let aof = ("appendonly", "yes");
    let commands = ("aof-use-rdb-preamble", "no");
    for (settings, rewrites) in [
        (&[("save", "900 1")][..], false),
        (&[aof], false),
        (&[aof], true),
        (&[aof, commands], true),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::with(config_in(directory.path(), settings));
        let mut follower = Follower::of_single_node(node.connect_loaded()).adopt();
        follower.insist(at(1), &[change(&EXPIRED)], at(2));
        assert_eq!(follower.client.run("EXISTS b").int(), 0);
        if rewrites {
            follower.client.run("BGREWRITEAOF");
            wait_for_rewrite(&mut follower.client);
        }
        node.stop();

        let node = Node::with(config_in(directory.path(), settings));
        node.connect_loaded().run("CONFIG SET repl-diskless-sync-delay 0");
        let replica = Node::configured(&[("repl-diskless-load", "swapdb")]);
        let mut client = replica.connect();
        client.run(&format!("REPLICAOF 127.0.0.1 {}", node.address().port()));
        wait_until("the replica has synced", || field(&mut client, "master_link_status") == "up");
        client.run("REPLICAOF NO ONE");

        revive(&mut Follower::of_single_node(client), at(2));
    }
}

#[test]
fn a_snapshot_from_before_the_demotion_does_not_undo_it() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Node::with(config_in(directory.path(), &[("save", "")]));
    start().connect_loaded().expect(&[("SET a 1", "OK"), ("SAVE", "OK"), ("CHANGES DEMOTE", "OK")]);

    let node = start();
    let mut follower = Follower::of_single_node(node.connect_loaded());
    assert_refused(&mut follower.client, "READONLY", &["SET a 2"]);
    assert_eq!(follower.apply(Start, &[reset(ResetReason::Start)], COPYING), "NEEDRESYNC");
    assert_eq!(follower.client.run("GET a").text(), "1");
}

#[test]
fn a_group_without_data_files_stays_a_standby_until_the_promotion() {
    let directory = tempfile::tempdir().unwrap();
    let settings = [("failover-group", "jobs"), ("cluster-seeds", "127.0.0.1:1@1"), ("save", "")];
    let run_and_stop = |line: &str| {
        let config = config_in(directory.path(), &settings).port(0).bind(["127.0.0.1"]);
        let node = redis_rust::Server::bind(config).unwrap().spawn();
        let seed = format!("{}@{}", node.addresses()[0], node.bus_port().unwrap());

        // A node disconnects its clients while it does not lead.
        let mut client = wait_for("the node leads", || {
            let mut client = Client::connect(node.addresses()[0]);
            let bootstrap = format!("CONFIG SET cluster-seeds {seed} cluster-bootstrap-nodes 1");
            client.query_line(&bootstrap).ok()?;
            let state = client.query_line("CHANGES STATE").ok()?;
            if state.is_error() { None } else { Some(client) }
        });
        client.ask(line)
    };

    assert_eq!(run_and_stop("CHANGES DEMOTE"), "OK");
    assert!(run_and_stop("SET a 1").contains("against a standby"));
    assert_eq!(run_and_stop("CHANGES PROMOTE FORCE"), "OK");
    assert_eq!(run_and_stop("SET a 1"), "OK");
}

#[test]
fn a_directive_makes_an_empty_directory_a_standby_until_the_promotion() {
    let directory = tempfile::tempdir().unwrap();
    let settings = [("standby-if-empty", "yes"), ("appendonly", "yes")];
    let start = || Node::with(config_in(directory.path(), &settings));
    assert_refused(&mut start().connect_loaded(), "READONLY", &["SET a 1"]);
    start().connect_loaded().expect(&[("CHANGES PROMOTE FORCE", "OK")]);
    start().connect_loaded().expect(&[("SET a 1", "OK")]);
}

#[test]
fn a_flush_inside_a_unit_continues_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Node::with(config_in(directory.path(), &[("appendonly", "yes")]));
    let node = start();
    let mut client = node.connect_loaded();
    fill(&mut client, "{b}");
    client.run("SET a kept");

    // Database 2 is unsharded, and belongs to slot 4096.
    let unit = [change_in(2, &["INCR before"]), flush(Some(0)), change(&["INCR b"])];
    let mut follower = Follower::of_cluster(client, 0, 8191).adopt();
    assert_eq!(follower.apply(at(1), &unit, at(9)), "TRYAGAIN");
    assert_refused(&mut follower.client, "LOADING", &["GET b"]);
    node.stop();

    let node = start();
    follower.client = node.connect_loaded();
    follower.insist(at(1), &unit, at(9));
    assert_eq!(follower.client.run("MGET a b").texts(), ["kept", "1"]);
    assert_eq!(follower.client.run("DBSIZE").int(), 2);
    follower.client.run("SELECT 2");
    assert_eq!(follower.client.run("GET before").text(), "1");
}

#[test]
fn a_reset_that_could_lose_data_needs_consent() {
    let node = Node::start();
    let mut client = node.connect();
    client.expect(&[("SET a 1", "OK"), ("CHANGES DEMOTE", "OK")]);
    let mut follower = Follower::of_single_node(node.connect());
    assert_eq!(follower.apply(Start, &[reset(ResetReason::Start)], COPYING), "NEEDRESYNC");

    follower.insist(Start, &[], at(1));
    assert_eq!(number(&mut client, "standby_held_slots"), 0);
    assert_eq!(follower.apply(at(1), &[reset(ResetReason::Diverged)], COPYING), "NEEDRESYNC");
    assert_eq!(number(&mut client, "standby_held_slots"), 16384);
    assert_eq!(client.run("GET a").text(), "1");
    wait_until("both issues are reported", || {
        let health = client.run("INFO health").text();
        health.contains("issue_standby_held:") && health.contains("issue_standby_lagging:")
    });

    follower.may_resync = true;
    follower.insist(at(1), &[reset(ResetReason::Diverged)], COPYING);
    follower.insist(COPYING, &[copied()], at(1));
    assert_eq!(client.run("DBSIZE").int(), 0);
}

#[test]
fn incomplete_slots_cannot_be_read_or_promoted() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("CHANGES DEMOTE");
    let mut lower = Follower::of_cluster(node.connect(), 0, 8191);
    lower.insist(Start, &[reset(ResetReason::Start)], COPYING);
    lower.insist(COPYING, &[copied()], at(1));
    lower.insist(at(1), &[change(&["SET b text"])], at(2));

    // The snapshot of the upper half has not even begun.
    assert_eq!(client.run("GET b").text(), "text");
    assert_refused(
        &mut client,
        "LOADING",
        &["MGET b a", "SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY"],
    );
    if cfg!(feature = "search") {
        assert_refused(&mut client, "LOADING", &["FT.SEARCH index *"]);
    }
    assert!(client.call(&["EVAL", "redis.call('get', 'a')", "0"]).error().contains("LOADING"));

    assert_eq!(lower.apply(at(2), &[change(&["INCR b", "SET c 1"])], at(3)), "ERR");
    assert_eq!(standby_slot(&mut client, SLOT_B).incomplete, Some(IncompleteReason::Failed));
    assert_eq!(client.run("GET c").text(), "1");
    assert_refused(&mut client, "8193 slots are incomplete", &["CHANGES PROMOTE"]);

    assert_eq!(client.ask("CHANGES PROMOTE FORCE"), "OK");
    for (slot, source) in [(0, Some(position(3))), (SLOT_B, None), (SLOT_A, None)] {
        let role = role(&mut client, slot);
        assert!(matches!(role, Some(SlotRole::Promoted(slot)) if slot.source == source));
    }
}

#[test]
fn an_idle_standby_rarely_logs_its_resolved_time() {
    let node = Node::configured(&[("change-feed-size", "1mb")]);
    let mut follower = Follower::of_single_node(node.connect()).adopt();
    let before = number(&mut follower.client, "master_repl_offset");
    for tick in 1..=200 {
        follower.resolved_ms = tick * 100;
        follower.insist(at(1), &[], at(1));
        assert_eq!(standby_slot(&mut follower.client, 0).resolved_ms, follower.resolved_ms);
    }
    assert!((1..1000).contains(&(number(&mut follower.client, "master_repl_offset") - before)));
}

#[test]
fn readers_of_a_standby_never_see_a_partial_copy() {
    let node = Node::configured(&[("change-feed-size", "1mb")]);
    let mut client = node.connect();
    let mut follower = Follower::of_cluster(node.connect(), 0, 16383).adopt();
    let cursor = client.run("CHANGES READ $").items()[0].text();
    follower.insist(at(1), &[change(&["SET b 1"])], at(2));
    follower.insist(at(2), &[flush(None)], at(9));
    follower.insist(at(9), &[], at(9));
    let read = format!("CHANGES READ {cursor}");
    wait_until("both changes are visible", || {
        let records = client.ask(&read);
        records.contains("SET") && records.contains("UNLINK")
    });

    // There are more copies than a lineage has spans.
    for _ in 0..10 {
        follower.insist(at(9), &[reset(ResetReason::Behind)], COPYING);
        assert!(client.run(&read).items()[2].items().is_empty());
        follower.insist(COPYING, &[copied()], at(9));
    }
    wait_until("the new copy is visible", || client.run(&read).is_error());
    assert_refused(&mut client, "moved", &[&read]);
}

#[test]
fn a_backup_of_an_incomplete_standby_fails() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::with(config_in(data.path(), &[]));
    node.connect().expect(&[("CHANGES DEMOTE", "OK")]);
    let mut follower = Follower::of_single_node(node.connect());
    follower.insist(Start, &[reset(ResetReason::Start)], COPYING);

    let directory = tempfile::tempdir().unwrap();
    let address = node.address().to_string();
    let path = directory.path().to_str().unwrap();
    let args = ["--cluster", "backup", &address, path, "--cluster-wait", "1"];
    let (code, _, error) = common::program::cli(0, &args);
    assert!(code != 0 && error.contains("does not have all keys"), "{error}");
}

#[test]
fn a_file_cannot_be_merged_into_a_standby() {
    let node = Node::configured(&[("enable-debug-command", "yes")]);
    let mut client = node.connect();
    client.expect(&[("CHANGES DEMOTE", "OK")]);
    assert!(client.ask("DEBUG RELOAD NOSAVE MERGE NOFLUSH").contains("READONLY"));
}
