//! CLIENT PAUSE together with messages, client-side caching, expiry and MONITOR.

use common::values::debug_node;
use common::{Client, Node, wait_until};

fn blocked(client: &mut Client) -> usize {
    client.run("CLIENT LIST").text().matches(" flags=b ").count()
}

#[test]
fn a_write_pause_delays_commands_that_may_be_replicated() {
    let node = Node::start();
    let (mut admin, mut reader) = (node.connect(), node.connect());
    let mut listener = node.connect();
    admin.run("CLIENT PAUSE 100000 WRITE");
    // Reads and subscriptions are not paused.
    assert!(!listener.run("SUBSCRIBE c").is_error());
    reader.expect(&[
        ("GET k", "(nil)"),
        ("MULTI", "OK"),
        ("GET k", "QUEUED"),
        ("EXEC", "[(nil)]"),
        ("PUBSUB NUMSUB c", "[\"c\", (integer) 1]"),
    ]);
    let held = ["PUBLISH c 1", "SPUBLISH s 1", "PFCOUNT k", "SET k 1", "FLUSHALL", "BLPOP l 0"];
    let mut writers: Vec<Client> = held.iter().map(|_| node.connect()).collect();
    for (writer, line) in writers.iter_mut().zip(held) {
        writer.send_line(line);
    }
    wait_until("all are delayed", || blocked(&mut admin) == held.len());
    assert_eq!(reader.ask("GET k"), "(nil)");
    admin.run("CLIENT UNPAUSE");
    let replies = ["(integer) 1", "(integer) 0", "(integer) 0", "OK", "OK"];
    for (writer, reply) in writers.iter_mut().zip(replies) {
        assert_eq!(writer.read().to_string(), reply);
    }
    assert_eq!(listener.read().to_string(), "[\"message\", \"c\", \"1\"]");
    wait_until("only BLPOP waits", || blocked(&mut admin) == 1);
}

#[test]
fn a_key_that_expires_in_a_pause_is_invalidated_after_it() {
    let node = Node::start();
    let (mut cache, mut admin) = (node.connect_resp3(), node.connect());
    cache.expect(&[("CLIENT TRACKING ON", "OK")]);
    admin.expect(&[("SET k v PX 1000", "OK"), ("CLIENT PAUSE 100000 WRITE", "OK")]);
    assert_eq!(cache.ask("GET k"), "\"v\"");
    wait_until("the key expires", || admin.ask("GET k") == "(nil)");
    // During the pause an expired key is hidden, not deleted.
    assert_eq!(cache.ask("DBSIZE"), "(integer) 1");
    admin.run("CLIENT UNPAUSE");
    assert_eq!(cache.read().to_string(), "push[\"invalidate\", [\"k\"]]");
    assert_eq!(cache.ask("DBSIZE"), "(integer) 0");
}

/// A transaction can start a pause and still write.
#[test]
fn an_expired_key_is_overwritten_in_a_pause() {
    let node = debug_node();
    let mut client = node.connect();
    client.expect(&[("DEBUG SET-ACTIVE-EXPIRE 0", "OK"), ("SET x 1", "OK")]);
    for write in ["LPUSH k a", "SADD k a", "HSET k a 1", "ZADD k 1 a", "SETRANGE k 0 a"] {
        client.run("SET k v PX 1");
        let milliseconds = |client: &mut Client| {
            let time = client.run("TIME").texts();
            time[0].parse::<u64>().unwrap() * 1000 + time[1].parse::<u64>().unwrap() / 1000
        };
        let begin_ms = milliseconds(&mut client);
        wait_until("the key has expired", || milliseconds(&mut client) > begin_ms + 1);
        client.expect(&[
            ("MULTI", "OK"),
            ("CLIENT PAUSE 1 WRITE", "QUEUED"),
            (write, "QUEUED"),
            ("DBSIZE", "QUEUED"),
            ("EXPIRE k 1000", "QUEUED"),
            ("DEL k", "QUEUED"),
            ("EXEC", "[OK, (integer) 1, (integer) 2, (integer) 1, (integer) 1]"),
        ]);
        assert_eq!(client.ask("DBSIZE"), "(integer) 1");
    }
}

#[test]
fn a_monitoring_client_cannot_use_keys_and_is_not_paused() {
    let node = Node::start();
    let (mut monitor, mut other) = (node.connect(), node.connect());
    monitor.run("MONITOR");
    let refused = "(error) ERR Replica can't interact with the keyspace";
    monitor.expect(&[("GET k", refused), ("SET k 1", refused), ("PUBLISH c 1", refused)]);
    other.run("CLIENT PAUSE 100000 ALL");
    assert_eq!(monitor.ask("PING"), "PONG");
    let line = monitor.read().text();
    assert!(line.ends_with(" \"PING\""), "{line}");
    assert_eq!(monitor.ask("CLIENT UNPAUSE"), "OK");
    assert_eq!(other.ask("PING"), "PONG");
    assert!(monitor.read().text().ends_with(" \"PING\""));
    // MONITOR does not show QUIT to the client that sends it. So OK is the last reply.
    assert_eq!(monitor.ask("QUIT"), "OK");
    assert!(monitor.is_closed());
}
