//! The stream commands of Redis 8: deletion with regard to groups, released entries, CLAIM and
//! idempotent XADD. Also their propagation, and their payloads.

use common::replica::Replica;
use common::values::{assert_reply, check_payloads, debug_node, payloads, until_blocked, waiter};
use common::{Client, Node, Reply, config_in, encode, wait_until};

/// Payloads of Redis 8.8, and of Redis 8.6 if the name says so. Their IDs lie far in the future.
const PAYLOADS: &str = include_str!("../data/dump-streams-8.tsv");

/// Creates the stream `s` with the entries 1 to 5. The entries 1 to 3 are pending in the group `g`.
fn fill(client: &mut Client) {
    for ms in 1..=5 {
        client.run(&format!("XADD s {ms} f v"));
    }
    client.run("XGROUP CREATE s g 0");
    client.run("XREADGROUP GROUP g alice COUNT 3 STREAMS s >");
}

fn info(client: &mut Client, name: &str) -> Option<i64> {
    let reply = client.run("XINFO STREAM s");
    let mut pairs = reply.items().chunks(2);
    pairs.find(|pair| pair[0] == Reply::from(name)).map(|pair| pair[1].int())
}

/// Returns the first item of each item.
fn ids(entries: &Reply) -> Vec<String> {
    entries.items().iter().map(|entry| entry.items()[0].text()).collect()
}

/// Returns the entries in a reply of XREADGROUP for one stream.
fn delivered(reply: &Reply) -> &Reply {
    &reply.items()[0].items()[1]
}

fn restore(client: &mut Client, name: &str) {
    let payload = payloads(PAYLOADS).find(|payload| payload.name == name).expect("a payload");
    let reply = client.call(&[&b"RESTORE"[..], b"s", b"0", &payload.bytes, b"REPLACE"]);
    assert_eq!(reply, Reply::ok());
}

/// Returns the signature and the version of a snapshot.
fn header(client: &mut Client, dir: &std::path::Path) -> String {
    client.expect(&[("SAVE", "OK")]);
    let file = std::fs::read(dir.join("dump.rdb")).expect("a snapshot");
    String::from_utf8_lossy(&file[..9]).into()
}

#[test]
fn deletions_regard_the_groups_and_are_logged_for_redis_7() {
    let node = Node::configured(&[("repl-diskless-sync-delay", "0")]);
    let mut client = node.connect();
    fill(&mut client);
    let mut replica = Replica::sync(node.address());
    client.expect(&[
        ("XDELEX s ACKED IDS 3 1 4 0-5", "[(integer) 2, (integer) 2, (integer) -1]"),
        ("XACKDEL s g ACKED IDS 2 2 4", "[(integer) 1, (integer) -1]"),
        ("XDELEX s KEEPREF IDS 1 3", "[(integer) 1]"),
        ("XDELEX s DELREF IDS 1 3", "[(integer) -1]"),
        ("XADD s DELREF MAXLEN 2 6 f v", "\"6-0\""),
        ("XPENDING s g - + 9", "[]"),
        ("XACKDEL s other IDS 1 5", "[(integer) -1]"),
        (
            "XDELEX s IDS 2 1",
            "(error) ERR The `numids` parameter must match the number of arguments",
        ),
    ]);
    replica.expect(&["MULTI", "SELECT 0", "XACK s g 2-0", "XDEL s 2-0", "EXEC"]);
    replica.expect(&["XDEL s 3-0", "XACK s g 3-0"]);
    replica.expect(&["MULTI", "XADD s 6-0 f v", "XACK s g 1-0", "XTRIM s MINID 5-0", "EXEC"]);
}

#[test]
fn a_trim_with_acked_skips_pending_entries_and_stops_at_unread_ones() {
    let node = Node::configured(&[("stream-node-max-entries", "2")]);
    let mut client = node.connect();
    fill(&mut client);
    client.expect(&[
        ("XACK s g 2 3", "(integer) 2"),
        ("XTRIM s MAXLEN ~ 0 LIMIT 2 ACKED", "(integer) 1"),
        ("XTRIM s MAXLEN 0 ACKED", "(integer) 1"),
    ]);
    assert_eq!(ids(&client.run("XRANGE s - +")), ["1-0", "4-0", "5-0"]);
}

#[test]
fn a_trim_with_acked_ends_in_a_node_and_is_logged_for_any_size_of_nodes() {
    let directives = [("stream-node-max-entries", "2"), ("repl-diskless-sync-delay", "0")];
    let node = Node::configured(&directives);
    let mut client = node.connect();
    fill(&mut client);
    client.run("XACK s g 3");
    let mut replica = Replica::sync(node.address());
    client.expect(&[
        // Without its first node, the stream would be too short.
        ("XTRIM s MAXLEN 4 ACKED", "(integer) 0"),
        ("XTRIM s MAXLEN 3 ACKED", "(integer) 1"),
    ]);
    replica.expect(&["SELECT 0", "XTRIM s MINID 3-1 ACKED"]);
}

#[test]
fn claim_takes_released_entries_first_in_the_order_of_their_release() {
    let node = debug_node();
    let mut client = node.connect();
    fill(&mut client);
    client.expect(&[
        ("XNACK s g FATAL IDS 2 3 4", "(integer) 1"),
        ("XNACK s g SILENT IDS 1 2", "(integer) 1"),
        ("XPENDING s g 2 2 1", r#"[["2-0", "", (integer) -1, (integer) 0]]"#),
        ("XPENDING s g", r#"[(integer) 3, "1-0", "3-0", [["alice", "1"]]]"#),
        ("COPY s copy", "(integer) 1"),
    ]);
    let payload = client.run("DUMP s").into_bytes();
    client.call(&[&b"RESTORE"[..], b"restored", b"0", &payload]);
    for key in ["s", "copy", "restored"] {
        let reply = client.run(&format!("XREADGROUP GROUP g bob COUNT 4 CLAIM 0 STREAMS {key} >"));
        assert_eq!(ids(delivered(&reply)), ["3-0", "2-0", "1-0", "4-0"], "{key}");
        let counts = delivered(&reply).items().iter().map(|entry| entry.items()[3].int());
        assert_eq!(Vec::from_iter(counts), [i64::MAX, 0, 1, 0], "{key}");
    }
}

#[test]
fn a_client_that_waits_with_claim_gets_entries_when_they_are_released_or_idle() {
    let node = Node::start();
    let mut control = node.connect();
    control.run("XGROUP CREATE s g $ MKSTREAM");
    let read = |options: &str| format!("XREADGROUP GROUP g {options} STREAMS s >");
    let mut alice = waiter(&node, &mut control, 1, &read("alice BLOCK 0"));
    let mut bob = waiter(&node, &mut control, 2, &read("bob BLOCK 0 CLAIM 50"));
    // The entry becomes pending only after the wait has begun.
    control.run("XADD s 1 f v");
    assert_eq!(ids(delivered(&alice.read())), ["1-0"]);
    assert!(delivered(&bob.read()).items()[0].items()[2].int() >= 50);
    for wake in ["XNACK s g FAIL IDS 1 1", "XCLAIM s g alice 0 1 IDLE 10000000"] {
        until_blocked(&mut control, 0);
        let mut carol = waiter(&node, &mut control, 1, &read("carol BLOCK 0 CLAIM 10000000"));
        control.run(wake);
        assert_eq!(ids(delivered(&carol.read())), ["1-0"], "{wake}");
    }
    assert_eq!(control.run(&read("dave BLOCK 20 CLAIM 10000000")), control.run(&read("dave")));
    assert_eq!(control.info("clients", "clients_in_timeout_table").expect("a field"), "0");
}

#[test]
fn plus_reads_the_last_entry() {
    let node = Node::start();
    let mut control = node.connect();
    let mut client = waiter(&node, &mut control, 1, "XREAD BLOCK 0 COUNT 5 STREAMS s +");
    for line in ["MULTI", "XADD s 1 f v", "XADD s 2 f w", "EXEC"] {
        control.run(line);
    }
    assert_reply(&mut client, r#"[["s", [["2-0", ["f", "w"]]]]]"#);
    control.run("XDEL s 2");
    control.expect(&[("XREAD STREAMS s +", r#"[["s", [["1-0", ["f", "v"]]]]]"#)]);
}

#[test]
fn a_repeated_message_adds_no_entry_while_its_record_exists() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("XADD s 9000000000000-0 f v");
    assert_eq!(info(&mut client, "iids-added"), None);
    client.expect(&[
        ("XCFGSET s IDMP-MAXSIZE 2", "OK"),
        ("XADD s IDMP p a * f v", "\"9000000000000-1\""),
        ("XADD s IDMP p a * other content", "\"9000000000000-1\""),
        ("XADD s IDMP q a * f v", "\"9000000000000-2\""),
        ("XADD s IDMPAUTO p * a 1 b 2", "\"9000000000000-3\""),
        ("XADD s IDMPAUTO p * b 2 a 1", "\"9000000000000-3\""),
        ("XADD s IDMP p b * f v", "\"9000000000000-4\""),
        ("XADD s IDMP p a * f v", "\"9000000000000-5\""),
    ]);
    let names = ["pids-tracked", "iids-tracked", "iids-added", "iids-duplicates"];
    assert_eq!(names.map(|name| info(&mut client, name)), [2, 3, 5, 2].map(Some));
}

#[test]
fn records_count_as_memory_until_they_expire() {
    let node = Node::configured(&[("stream-idmp-duration", "1")]);
    let mut client = node.connect();
    let line = format!("XADD s IDMP p {} * f v", "x".repeat(10_000));
    let first = client.run(&line);
    client.run("RENAME s other");
    assert!(client.run("MEMORY USAGE other").int() > 10_000);
    wait_until("the record expires", || client.run("MEMORY USAGE other").int() < 10_000);
    client.run("RENAME other s");
    assert_eq!(info(&mut client, "pids-tracked"), Some(0));
    assert_ne!(client.run(&line), first);
}

#[test]
fn the_log_decides_which_messages_are_duplicates() {
    let dir = tempfile::tempdir().expect("a directory");
    let commands = [
        "XADD s IDMP p a 1-0 f v",
        // The record has expired on the node that has written the log.
        "XADD s IDMP p a 2-0 f v",
        // The records of these duplicates have expired here. Redis logs the first form.
        "XADD s IDMP p b * f v",
        "XADD s IDMP p c 1-0 f v",
    ];
    let encoded = |line: &str| encode(&line.split(' ').collect::<Vec<_>>());
    std::fs::write(dir.path().join("appendonly.aof"), commands.map(encoded).concat())
        .expect("a file");
    let node = Node::with(config_in(dir.path(), &[("appendonly", "yes")]));
    let mut client = node.connect();
    wait_until("the data is loaded", || !client.run("DBSIZE").is_error());
    assert_eq!(ids(&client.run("XRANGE s - +")), ["1-0", "2-0"]);
    assert_eq!(info(&mut client, "iids-duplicates"), Some(2));
}

#[test]
fn payloads_of_redis_8_are_read_and_get_the_lowest_type() {
    check_payloads(PAYLOADS, |payload, ours| {
        let (kind, version) = match payload.name {
            "plain" | "plain-8.6" => (21, 11),
            "released" | "both" => (27, 14),
            _ => (26, 13),
        };
        assert_eq!((ours[0], ours[ours.len() - 10]), (kind, version), "{}", payload.name);
    });
    let node = Node::configured(&[("rdbcompression", "no")]);
    let mut client = node.connect();
    for payload in payloads(PAYLOADS) {
        restore(&mut client, payload.name);
        if ["idempotent-8.6", "released", "both"].contains(&payload.name) {
            assert_eq!(client.run("DUMP s").into_bytes(), payload.bytes, "{}", payload.name);
        }
    }
    restore(&mut client, "idempotent");
    client.expect(&[
        ("XADD s IDMP p 2 * f v", "\"9000000000000-4\""),
        ("XADD s IDMPAUTO q * cde 12345 a b", "\"9000000000000-6\""),
    ]);
}

#[test]
fn a_snapshot_has_the_lowest_version_that_its_streams_need() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config_in(dir.path(), &[]));
    let mut client = node.connect();
    fill(&mut client);
    for (line, version) in [
        ("XNACK s g FAIL IDS 1 1", 14),
        ("XACK s g 1", 11),
        ("XNACK s g FAIL IDS 1 2", 14),
        ("XREADGROUP GROUP g bob COUNT 1 CLAIM 0 STREAMS s >", 11),
        ("XNACK s g FAIL IDS 1 2", 14),
        ("XTRIM s MINID 3 DELREF", 11),
        ("XCFGSET s IDMP-MAXSIZE 5", 13),
        ("XCFGSET s IDMP-MAXSIZE 100", 11),
        ("XADD s IDMP p a * f v", 13),
        ("COPY s copy", 13),
        ("SET s text", 13),
        ("DEL copy", 11),
    ] {
        assert!(!client.run(line).is_error(), "{line}");
        assert_eq!(header(&mut client, dir.path()), format!("REDIS00{version}"), "{line}");
    }
}
