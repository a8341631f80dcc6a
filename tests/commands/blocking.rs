//! Blocking commands over a socket: the order in which clients are served, the ways in which a wait
//! ends, and the statistics.

use std::time::{Duration, Instant};

use common::cluster::start_cluster;
use common::values::{assert_reply, debug_node as node, until_blocked, waiter};
use common::{Client, number, wait_until};

const WRONG_TYPE: &str =
    "(error) WRONGTYPE Operation against a key holding the wrong kind of value";

#[test]
fn existing_elements_are_returned_at_once() {
    let node = node();
    let mut client = node.connect();
    client.expect(&[
        ("RPUSH a 1 2 3 4 5 6", "(integer) 6"),
        ("BLPOP none a 0", r#"["a", "1"]"#),
        ("BRPOP none a 0.5", r#"["a", "6"]"#),
        ("BLMOVE a b LEFT RIGHT 0", "\"2\""),
        ("BRPOPLPUSH a b 0", "\"5\""),
        ("LRANGE b 0 -1", r#"["5", "2"]"#),
        ("BLMPOP 0 2 none a RIGHT COUNT 9", r#"["a", ["4", "3"]]"#),
        ("BLMPOP 0 1 b LEFT", r#"["b", ["5"]]"#),
        ("EXISTS a", "(integer) 0"),
    ]);
}

#[test]
fn invalid_arguments_give_the_errors_of_redis() {
    let node = node();
    let mut client = node.connect();
    client.run("SET s v");
    let float = "(error) ERR timeout is not a float or out of range";
    client.expect(&[
        ("BLPOP k", "(error) ERR wrong number of arguments for 'blpop' command"),
        ("BLPOP k x", float),
        ("BLPOP k nan", float),
        ("BRPOP k -1", "(error) ERR timeout is negative"),
        ("BLPOP k 0x7FFFFFFFFFFFFFFF", "(error) ERR timeout is out of range"),
        ("BRPOPLPUSH k l foo", float),
        ("BLMOVE k l LEFT UP 0", "(error) ERR syntax error"),
        ("BLMOVE k l UP LEFT x", "(error) ERR syntax error"),
        ("BLMOVE k l LEFT LEFT x", float),
        ("BLMPOP x 1 k LEFT", float),
        ("BLMPOP x 0 k LEFT", "(error) ERR numkeys should be greater than 0"),
        ("BLMPOP 0 2 k LEFT", "(error) ERR syntax error"),
        ("BLMPOP 0 1 k LEFT COUNT 0", "(error) ERR count should be greater than 0"),
        ("BLMPOP 0 1 k LEFT COUNT", "(error) ERR syntax error"),
        ("BLPOP k s 0", WRONG_TYPE),
        ("BLMOVE s l LEFT LEFT 0", WRONG_TYPE),
        ("BLMPOP 0 2 k s LEFT", WRONG_TYPE),
    ]);
    assert_eq!(number(&mut client, "blocked_clients"), 0);
}

#[test]
fn clients_are_served_in_the_order_of_their_requests() {
    let node = node();
    let mut control = node.connect();
    let mut first = waiter(&node, &mut control, 1, "BLPOP k l 0");
    let mut second = waiter(&node, &mut control, 2, "BRPOP l k k 0");
    let mut third = waiter(&node, &mut control, 3, "BLMPOP 0 1 k LEFT COUNT 5");
    assert_eq!(number(&mut control, "total_blocking_keys"), 2);
    control.expect(&[("RPUSH k a b c d", "(integer) 4"), ("EXISTS k", "(integer) 0")]);
    assert_reply(&mut first, r#"["k", "a"]"#);
    assert_reply(&mut second, r#"["k", "d"]"#);
    assert_reply(&mut third, r#"["k", ["b", "c"]]"#);
    assert_eq!(number(&mut control, "total_blocking_keys"), 0);
}

#[test]
fn one_push_serves_one_client_per_element() {
    let node = node();
    let mut control = node.connect();
    let mut waiters: Vec<_> =
        (1..=4).map(|nth| waiter(&node, &mut control, nth, "BLPOP k 0")).collect();
    control.expect(&[("RPUSH k a b", "(integer) 2"), ("LLEN k", "(integer) 0")]);
    assert_reply(&mut waiters[0], r#"["k", "a"]"#);
    assert_reply(&mut waiters[1], r#"["k", "b"]"#);
    assert_eq!(number(&mut control, "blocked_clients"), 2);
    // A client that blocks again is served after the clients that still wait.
    waiters[0].send_line("BLPOP k 0");
    until_blocked(&mut control, 3);
    control.expect(&[("RPUSH k c d e f", "(integer) 4"), ("LLEN k", "(integer) 1")]);
    assert_reply(&mut waiters[2], r#"["k", "c"]"#);
    assert_reply(&mut waiters[3], r#"["k", "d"]"#);
    assert_reply(&mut waiters[0], r#"["k", "e"]"#);
}

#[test]
fn clients_are_served_after_the_whole_transaction() {
    let node = node();
    let mut control = node.connect();
    let mut waiter = waiter(&node, &mut control, 1, "BLPOP k l 0");
    // A key that the same transaction deletes again wakes no client.
    control.expect(&[
        ("MULTI", "OK"),
        ("LPUSH k a", "QUEUED"),
        ("DEL k", "QUEUED"),
        ("EXEC", "[(integer) 1, (integer) 1]"),
    ]);
    assert_eq!(number(&mut control, "blocked_clients"), 1);
    control.expect(&[
        ("MULTI", "OK"),
        ("RPUSH l x", "QUEUED"),
        ("RPUSH k a", "QUEUED"),
        ("LPUSH k b", "QUEUED"),
        ("LLEN k", "QUEUED"),
        ("EXEC", "[(integer) 1, (integer) 1, (integer) 2, (integer) 2]"),
    ]);
    // The command runs again from its beginning. So it uses its first key, not the key that woke
    // it.
    assert_reply(&mut waiter, r#"["k", "b"]"#);
    control.expect(&[("LLEN k", "(integer) 1"), ("LLEN l", "(integer) 1")]);
}

#[test]
fn commands_do_not_block_in_a_transaction() {
    let node = node();
    let mut client = node.connect();
    client.expect(&[
        ("MULTI", "OK"),
        ("BLPOP k 0", "QUEUED"),
        ("BRPOP k 0", "QUEUED"),
        ("BLMOVE k l LEFT LEFT 0", "QUEUED"),
        ("BRPOPLPUSH k l 0", "QUEUED"),
        ("BLMPOP 0 1 k LEFT", "QUEUED"),
        ("LPUSH k a", "QUEUED"),
        ("BLPOP k 0", "QUEUED"),
        (
            "EXEC",
            "[(nil array), (nil array), (nil), (nil), (nil array), (integer) 1, [\"k\", \"a\"]]",
        ),
    ]);
}

#[test]
fn a_move_wakes_the_next_move() {
    let node = node();
    let mut control = node.connect();
    let mut last = waiter(&node, &mut control, 1, "BLPOP c 0");
    let mut second = waiter(&node, &mut control, 2, "BLMOVE b c LEFT RIGHT 0");
    let mut first = waiter(&node, &mut control, 3, "BRPOPLPUSH a b 0");
    control.expect(&[("RPUSH a x", "(integer) 1"), ("EXISTS a b c", "(integer) 0")]);
    assert_reply(&mut first, "\"x\"");
    assert_reply(&mut second, "\"x\"");
    assert_reply(&mut last, r#"["c", "x"]"#);
    // A circle of moves ends when no client waits.
    let mut there = waiter(&node, &mut control, 1, "BLMOVE a b LEFT LEFT 0");
    let mut back = waiter(&node, &mut control, 2, "BLMOVE b a LEFT LEFT 0");
    control.expect(&[("RPUSH a x", "(integer) 1"), ("LRANGE a 0 -1", r#"["x"]"#)]);
    assert_reply(&mut there, "\"x\"");
    assert_reply(&mut back, "\"x\"");
}

#[test]
fn a_move_to_a_key_of_another_type_fails_and_the_next_client_is_served() {
    let node = node();
    let mut control = node.connect();
    control.run("SADD set x");
    let mut fails = waiter(&node, &mut control, 1, "BLMOVE a set LEFT LEFT 0");
    let mut gets = waiter(&node, &mut control, 2, "BLPOP a 0");
    control.expect(&[("RPUSH a x", "(integer) 1")]);
    assert_reply(&mut fails, WRONG_TYPE);
    assert_reply(&mut gets, r#"["a", "x"]"#);
    let stats = control.run("INFO commandstats").text();
    assert!(stats.contains("cmdstat_blmove:calls=1,"), "{stats}");
    let line = stats.lines().find(|line| line.starts_with("cmdstat_blmove")).expect("a line");
    assert!(line.ends_with("rejected_calls=0,failed_calls=1"), "{line}");
}

#[test]
fn every_command_that_creates_a_list_wakes_clients() {
    let node = node();
    let mut control = node.connect();
    control.expect(&[("RPUSH src 2 1", "(integer) 2"), ("SELECT 1", "OK")]);
    control.expect(&[("RPUSH k 9", "(integer) 1"), ("SELECT 0", "OK")]);
    let dump = control.call(&["DUMP", "src"]).clone();
    let common::Reply::Bulk(dump) = dump else { panic!("no dump") };
    let head = r#"["k", "2"]"#;
    for how in ["COPY src k", "RESTORE", "RENAME tmp k", "SWAPDB 0 1", "MOVE k 0"] {
        control.run("COPY src tmp REPLACE");
        let mut waiter = waiter(&node, &mut control, 1, "BLPOP k 0");
        match how {
            "RESTORE" => {
                control.call(&[&b"RESTORE"[..], b"k", b"0", &dump]);
                assert_reply(&mut waiter, head);
            }
            "SWAPDB 0 1" => {
                control.run(how);
                assert_reply(&mut waiter, r#"["k", "9"]"#);
                control.expect(&[("SWAPDB 0 1", "OK")]);
            }
            "MOVE k 0" => {
                control.expect(&[("SELECT 1", "OK"), ("RPUSH k 9", "(integer) 1")]);
                control.expect(&[("MOVE k 0", "(integer) 1"), ("SELECT 0", "OK")]);
                assert_reply(&mut waiter, r#"["k", "9"]"#);
            }
            _ => {
                control.run(how);
                assert_reply(&mut waiter, head);
            }
        }
        control.run("DEL k");
    }
}

#[test]
fn keys_of_other_types_and_databases_wake_no_client() {
    let node = node();
    let mut control = node.connect();
    let mut waiter = waiter(&node, &mut control, 1, "BLPOP k 0");
    control.expect(&[
        ("SET k v", "OK"),
        ("DEL k", "(integer) 1"),
        ("SADD k v", "(integer) 1"),
        ("DEL k", "(integer) 1"),
        ("SELECT 1", "OK"),
        ("RPUSH k other", "(integer) 1"),
        ("SELECT 0", "OK"),
        ("FLUSHDB", "OK"),
    ]);
    assert_eq!(number(&mut control, "blocked_clients"), 1);
    control.expect(&[("RPUSH k v", "(integer) 1")]);
    assert_reply(&mut waiter, r#"["k", "v"]"#);
}

#[test]
fn waits_last_at_least_as_long_as_their_timeout() {
    let node = node();
    let mut client = node.connect();
    let mut resp3 = node.connect_resp3();
    for (line, ms) in [
        ("BLPOP k 0.01", 10),
        ("BRPOP k l 0.13", 130),
        ("BLMPOP 0.001 1 k LEFT", 1),
        ("BLMOVE k l LEFT LEFT 0.0001", 1),
        ("BRPOPLPUSH k l 0.05", 50),
    ] {
        let started = Instant::now();
        assert_eq!(client.ask(line), "(nil array)", "{line}");
        let took = started.elapsed();
        assert!(took >= Duration::from_millis(ms), "{line}: {took:?}");
        assert_eq!(resp3.ask(line), "(nil)", "{line}");
    }
    assert_eq!(number(&mut client, "clients_in_timeout_table"), 0);
    let stats = client.run("INFO commandstats").text();
    assert!(stats.contains("cmdstat_blpop:calls=2,"), "{stats}");
}

/// A timeout does not wake an idle node: the wait ends when the cron runs next. So two waits, one
/// after the other, take at least one period of the cron.
#[test]
fn an_idle_node_ends_waits_when_the_cron_runs() {
    let node = node();
    let mut client = node.connect();
    client.run("CONFIG SET hz 1 dynamic-hz no");
    client.run("BLPOP k 0.3");
    let started = Instant::now();
    client.run("BLPOP k 0.3");
    client.run("XREAD BLOCK 300 STREAMS s 0");
    let took = started.elapsed();
    assert!(took >= Duration::from_secs(1), "{took:?}");
}

#[test]
fn unblock_ends_a_wait_like_its_timeout_or_with_an_error() {
    let node = node();
    let mut control = node.connect();
    for (reason, expected) in [
        ("", "(nil array)"),
        (" TIMEOUT", "(nil array)"),
        (" error", "(error) UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        let mut client = node.connect();
        let id = client.run("CLIENT ID").int();
        client.send_line("BLPOP k 0");
        until_blocked(&mut control, 1);
        let line = format!("CLIENT UNBLOCK {id}{reason}");
        assert_eq!(control.ask(&line), "(integer) 1");
        assert_reply(&mut client, expected);
        assert_eq!(control.ask(&line), "(integer) 0");
        client.expect(&[("PING", "PONG")]);
    }
    control.expect(&[
        ("CLIENT UNBLOCK 99999", "(integer) 0"),
        ("CLIENT UNBLOCK x", "(error) ERR value is not an integer or out of range"),
        ("CLIENT UNBLOCK 1 why", "(error) ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        ("RPUSH k a", "(integer) 1"),
        ("LLEN k", "(integer) 1"),
    ]);
    // In a transaction the client is unblocked at once. So it does not get an element that the
    // transaction pushes later.
    control.run("DEL k");
    let mut client = node.connect();
    let id = client.run("CLIENT ID").int();
    client.send_line("BLPOP k 0");
    until_blocked(&mut control, 1);
    control.expect(&[
        ("MULTI", "OK"),
        (&format!("CLIENT UNBLOCK {id}"), "QUEUED"),
        ("RPUSH k a", "QUEUED"),
        ("EXEC", "[(integer) 1, (integer) 1]"),
        ("LLEN k", "(integer) 1"),
    ]);
    assert_reply(&mut client, "(nil array)");
}

#[test]
fn requests_after_a_blocking_command_run_when_it_ends() {
    let node = node();
    let mut control = node.connect();
    let mut client = node.connect();
    // Some requests are in the same packet, one request comes later.
    client.send_raw(b"SET s 1\r\nBLPOP k 0\r\nINCR s\r\nBLPOP l 0\r\nINCR s\r\n");
    until_blocked(&mut control, 1);
    client.send_raw(b"INCR s\r\n");
    control.expect(&[("GET s", "\"1\""), ("RPUSH k a", "(integer) 1")]);
    wait_until("the client's next request runs", || control.ask("GET s") == "\"2\"");
    until_blocked(&mut control, 1);
    control.expect(&[("RPUSH l b", "(integer) 1")]);
    for expected in
        ["OK", r#"["k", "a"]"#, "(integer) 2", r#"["l", "b"]"#, "(integer) 3", "(integer) 4"]
    {
        assert_reply(&mut client, expected);
    }
}

#[test]
fn a_closed_connection_ends_the_wait() {
    let node = node();
    let mut control = node.connect();
    drop(waiter(&node, &mut control, 1, "BLPOP k 0"));
    until_blocked(&mut control, 0);
    // The client closes the connection directly after the command.
    let mut client = node.connect();
    client.send_line("BLPOP k 0");
    drop(client);
    wait_until("the client is removed", || number(&mut control, "connected_clients") == 1);
    let mut killed = waiter(&node, &mut control, 1, "BLPOP k 5");
    control.run("CLIENT KILL TYPE normal");
    assert!(killed.is_closed());
    until_blocked(&mut control, 0);
    assert_eq!(number(&mut control, "total_blocking_keys"), 0);
    assert_eq!(number(&mut control, "clients_in_timeout_table"), 0);
    control.expect(&[("RPUSH k a", "(integer) 1"), ("LLEN k", "(integer) 1")]);
}

#[test]
fn a_pause_delays_woken_commands() {
    let node = node();
    let mut control = node.connect();
    let mut client = waiter(&node, &mut control, 1, "BLPOP k 0");
    let mut patient = waiter(&node, &mut control, 2, "BLPOP k 0.01");
    assert_reply(&mut patient, "(nil array)");
    control.expect(&[
        ("MULTI", "OK"),
        ("RPUSH k a", "QUEUED"),
        ("CLIENT PAUSE 100000 WRITE", "QUEUED"),
        ("EXEC", "[(integer) 1, OK]"),
        ("LLEN k", "(integer) 1"),
    ]);
    until_blocked(&mut control, 1);
    control.expect(&[("CLIENT UNPAUSE", "OK"), ("LLEN k", "(integer) 0")]);
    assert_reply(&mut client, r#"["k", "a"]"#);
    client.expect(&[("PING", "PONG")]);
}

#[test]
fn a_blocked_command_is_logged_and_counted_once() {
    let node = node();
    let mut control = node.connect();
    control.run("CONFIG SET slowlog-log-slower-than 0");
    let mut monitor = node.connect();
    monitor.expect(&[("MONITOR", "OK")]);
    let mut client = waiter(&node, &mut control, 1, "BLPOP k 0");
    let list = control.run("CLIENT LIST").text();
    let line = list.lines().find(|line| line.contains("cmd=blpop")).expect("a listed client");
    assert!(line.contains(" flags=b "), "{line}");
    control.run("RPUSH k a");
    client.read();
    let stats = control.run("INFO commandstats").text();
    assert!(stats.contains("cmdstat_blpop:calls=1,"), "{stats}");
    let slow = control.run("SLOWLOG GET -1").to_string();
    assert_eq!(slow.matches("BLPOP").count(), 1, "{slow}");
    control.run("ECHO end");
    let mut shown = Vec::new();
    while !shown.last().is_some_and(|line: &String| line.contains("end")) {
        shown.push(monitor.read().text());
    }
    assert_eq!(shown.iter().filter(|line| line.contains("BLPOP")).count(), 1, "{shown:?}");
}

#[test]
fn reply_skip_applies_to_a_blocked_command() {
    let node = node();
    let mut control = node.connect();
    let mut client = node.connect();
    client.send_raw(b"CLIENT REPLY SKIP\r\nBLPOP k 0\r\nPING\r\n");
    until_blocked(&mut control, 1);
    control.run("RPUSH k a");
    assert_reply(&mut client, "PONG");
}

#[test]
fn a_killed_client_gets_no_element() {
    let node = node();
    let mut control = node.connect();
    let mut first = waiter(&node, &mut control, 1, "BLPOP k 0");
    let mut second = waiter(&node, &mut control, 2, "BLPOP k 0");
    let id = first_waiting(&mut control);
    control.expect(&[
        ("MULTI", "OK"),
        (&format!("CLIENT KILL ID {id}"), "QUEUED"),
        ("RPUSH k a", "QUEUED"),
        ("EXEC", "[(integer) 1, (integer) 1]"),
    ]);
    assert!(first.is_closed());
    assert_reply(&mut second, r#"["k", "a"]"#);
}

/// The smallest id of all clients that wait in BLPOP.
#[track_caller]
fn first_waiting(control: &mut Client) -> u64 {
    let list = control.run("CLIENT LIST").text();
    let waits = list.lines().filter(|line| line.contains("cmd=blpop"));
    let ids = waits.filter_map(|line| line.strip_prefix("id=")?.split(' ').next()?.parse().ok());
    ids.min().expect("a client waits")
}

#[test]
fn many_clients_at_one_key_are_served_in_order() {
    const CLIENTS: usize = 400;
    let node = node();
    let mut control = node.connect();
    let mut waiters: Vec<Client> = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = node.connect();
        client.send_line("BLPOP k other k 0");
        waiters.push(client);
        // The node reads new connections in any order, so only the groups of 20 have an order.
        if waiters.len().is_multiple_of(20) {
            until_blocked(&mut control, waiters.len() as u64);
        }
    }
    let mut served = Vec::new();
    for n in 0..CLIENTS {
        control.run(&format!("RPUSH k {n}"));
    }
    for client in &mut waiters {
        served.push(client.read().texts()[1].parse::<usize>().expect("a number"));
    }
    // Within a group, the order is not fixed.
    for (group, numbers) in served.chunks(20).enumerate() {
        let mut numbers = numbers.to_vec();
        numbers.sort_unstable();
        assert_eq!(numbers, (group * 20..group * 20 + 20).collect::<Vec<_>>());
    }
    assert_eq!(number(&mut control, "total_blocking_keys"), 0);
}

#[test]
fn a_waiting_client_is_redirected_when_its_slot_moves() {
    let members = start_cluster(2, &[]);
    let (mut control, mut waiter) = (members[1].connect(), members[1].connect());
    // The second node owns the slot of `foo`.
    waiter.send_line("BLPOP foo 0");
    until_blocked(&mut control, 1);
    control.expect(&[(&format!("CLUSTER SETSLOT 12182 NODE {}", members[0].id()), "OK")]);
    let moved = format!("(error) MOVED 12182 127.0.0.1:{}", members[0].port());
    assert_reply(&mut waiter, &moved);
    until_blocked(&mut control, 0);
    let stats = control.run("INFO commandstats").text();
    let line = stats.lines().find(|line| line.starts_with("cmdstat_blpop")).expect("a line");
    assert!(line.contains("calls=1,") && line.ends_with("failed_calls=1"), "{line}");
}

#[test]
fn a_client_waits_while_its_slot_migrates_until_the_cluster_is_down() {
    let members = start_cluster(2, &[("enable-debug-command", "yes")]);
    let (mut source, mut target) = (members[1].connect(), members[0].connect());
    let (mut stays, mut asks) = (members[1].connect(), members[0].connect());
    stays.send_line("BLPOP foo 0");
    until_blocked(&mut source, 1);
    source.expect(&[(&format!("CLUSTER SETSLOT 12182 MIGRATING {}", members[0].id()), "OK")]);
    target.expect(&[(&format!("CLUSTER SETSLOT 12182 IMPORTING {}", members[1].id()), "OK")]);
    asks.expect(&[("ASKING", "OK")]);
    asks.send_line("BLPOP foo 0");
    until_blocked(&mut target, 1);
    // The node checks waiting clients in order. When a later client is redirected, the first client
    // was checked, too.
    let mut leaves = members[1].connect();
    leaves.send_line("BLPOP a 0");
    until_blocked(&mut source, 2);
    source.expect(&[(&format!("CLUSTER SETSLOT 15495 NODE {}", members[0].id()), "OK")]);
    assert!(leaves.read().error().starts_with("MOVED 15495 "));
    until_blocked(&mut source, 1);
    target.expect(&[("ASKING", "OK"), ("RPUSH foo a", "(integer) 1")]);
    assert_reply(&mut asks, r#"["foo", "a"]"#);
    // The sleep makes the cron run in the event-loop iteration that removes the slot.
    source.send_raw(b"DEBUG SLEEP 0.1\r\nCLUSTER DELSLOTS 12182\r\n");
    (0..2).for_each(|_| assert_reply(&mut source, "OK"));
    assert_reply(&mut stays, "(error) CLUSTERDOWN The cluster is down");
    until_blocked(&mut source, 0);
}
