//! A node as the primary of replicas: snapshots, the stream of changes, and partial
//! synchronization.

use std::fs;

use common::replica::Replica;
use common::{Client, Node, config_in, configure, field, wait_until};
use redis_rust::Config;
use tempfile::TempDir;

const DEBUG: (&str, &str) = ("enable-debug-command", "yes");

/// Starts a node that begins snapshots at once.
fn node(directives: &[(&str, &str)]) -> (Node, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let fixed = [("repl-diskless-sync-delay", "0"), ("save", ""), DEBUG];
    (Node::with(configure(config_in(dir.path(), &fixed), directives)), dir)
}

/// Loads a snapshot into a new node. Returns the digest of its keys.
fn digest_of(snapshot: &[u8]) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("dump.rdb"), snapshot).unwrap();
    let config = Config::default().dir(dir.path()).expect("a directory");
    let loaded = Node::with(config.set(DEBUG.0, DEBUG.1).expect("a directive"));
    let mut client = loaded.connect_loaded();
    client.ask("DEBUG DIGEST")
}

/// Adds some long strings, and returns their digest.
fn fill(client: &mut Client) -> String {
    let value: String =
        (0..20_000u32).map(|n| char::from(b'a' + ((n * n) >> 7) as u8 % 26)).collect();
    for number in 0..30 {
        client.call(&["SET", &format!("key:{number}"), &format!("{number}{value}")]);
    }
    client.ask("DEBUG DIGEST")
}

#[test]
fn replicas_get_a_snapshot_and_all_changes_after_it() {
    for diskless in ["yes", "no"] {
        let (node, _dir) = node(&[("repl-diskless-sync", diskless)]);
        let mut client = node.connect();
        let digest = fill(&mut client);
        let mut replica = Replica::begin(node.address());
        client.expect(&[
            ("SET key:0 new", "OK"),
            ("SELECT 3", "OK"),
            ("DEL nothing", "(integer) 0"),
        ]);
        replica.finish();
        assert_eq!(digest_of(&replica.snapshot), digest);
        client.expect(&[
            ("SADD set a", "(integer) 1"),
            ("SPOP set", "\"a\""),
            ("MULTI", "OK"),
            ("INCR n", "QUEUED"),
            ("PUBLISH channel hello", "QUEUED"),
            ("EXEC", "[(integer) 1, (integer) 0]"),
            ("PUBLISH channel bye", "(integer) 0"),
            ("DEBUG REPLICATE SET only there", "OK"),
        ]);
        replica.expect(&["SELECT 0", "SET key:0 new", "SELECT 3", "SADD set a", "SREM set a"]);
        replica.expect(&["MULTI", "INCR n", "PUBLISH channel hello", "EXEC"]);
        replica.expect(&["PUBLISH channel bye", "SET only there"]);
        assert_eq!(field(&mut client, "master_repl_offset"), replica.offset.to_string());
        replica.acknowledge();
        let line = format!("ip=127.0.0.1,port=6399,state=online,offset={},lag=0", replica.offset);
        wait_until("the offset is known", || field(&mut client, "slave0") == line);
        let role = format!(
            "[\"master\", (integer) {0}, [[\"127.0.0.1\", \"6399\", \"{0}\"]]]",
            replica.offset
        );
        assert_eq!(client.ask("ROLE"), role);
        assert_eq!(field(&mut client, "sync_full"), "1");
        drop(replica);
        wait_until("the replica is gone", || field(&mut client, "connected_slaves") == "0");
    }
}

#[test]
fn a_replica_that_comes_back_gets_the_missing_changes() {
    let (node, _dir) = node(&[]);
    let mut client = node.connect();
    let mut replica = Replica::sync(node.address());
    client.run("SET a 1");
    replica.expect(&["SELECT 0", "SET a 1"]);
    let (id, offset) = (replica.id.clone(), replica.offset);
    drop(replica);
    client.expect(&[("SET b 2", "OK"), ("DEL a", "(integer) 1")]);
    let mut replica = Replica::resume(node.address(), &id, offset).ok().expect("it continues");
    assert_eq!(replica.id, id);
    replica.expect(&["SET b 2", "DEL a"]);
    client.run("SET c 3");
    replica.expect(&["SET c 3"]);
    assert_eq!(field(&mut client, "sync_partial_ok"), "1");
    for (id, offset) in [(&*id, 100_000), (&"0".repeat(40), 0)] {
        assert!(Replica::resume(node.address(), id, offset).is_err(), "{id} {offset}");
    }
    assert_eq!(field(&mut client, "sync_partial_err"), "2");
}

#[test]
fn the_backlog_has_the_last_changes() {
    let (node, _dir) = node(&[("repl-backlog-size", "200000")]);
    let mut client = node.connect();
    let replica = Replica::sync(node.address());
    let (id, offset) = (replica.id.clone(), replica.offset);
    drop(replica);
    let value = "x".repeat(50_000);
    for _ in 0..20 {
        client.call(&["SET", "key", &value]);
    }
    assert!(Replica::resume(node.address(), &id, offset).is_err(), "the changes are forgotten");
    let kept: u64 = field(&mut client, "repl_backlog_histlen").parse().unwrap();
    assert!((200_000..400_000).contains(&kept), "{kept}");
    let end: u64 = field(&mut client, "master_repl_offset").parse().unwrap();
    assert!(Replica::resume(node.address(), &id, end - 200_000).is_ok());
}

#[test]
fn replicas_that_come_together_share_a_snapshot() {
    let (node, _dir) =
        node(&[("repl-diskless-sync-delay", "1000"), ("repl-diskless-sync-max-replicas", "3")]);
    let mut client = node.connect();
    let digest = fill(&mut client);
    let replicas: Vec<_> = (0..3)
        .map(|_| {
            let address = node.address();
            std::thread::spawn(move || Replica::sync(address))
        })
        .collect();
    for replica in replicas {
        let mut replica = replica.join().expect("a replica");
        assert_eq!(digest_of(&replica.snapshot), digest);
        client.run("SET last 1");
        while replica.command() != "SET last 1" {}
    }
    assert_eq!(field(&mut client, "sync_full"), "3");
}

#[test]
fn a_script_may_edit_a_value_that_a_slow_replica_has_not_received() {
    let (node, _dir) = node(&[("rdbcompression", "no")]);
    let mut client = node.connect();
    let part = "x".repeat(400_000);
    for field in 0..100 {
        client.call(&["HSET", "big", &field.to_string(), &part]);
    }
    // The replica does not read yet, so the node can send only a part of the value.
    let mut replica = Replica::begin(node.address());
    wait_until("the stream begins", || field(&mut client, "rdb_bgsave_in_progress") == "1");
    let edit = "return redis.call('HSET', 'big', 'new', 'v')";
    assert_eq!(client.call(&["EVAL", edit, "0"]).int(), 1);
    replica.finish();
}

#[test]
fn a_snapshot_can_be_all_that_a_client_wants() {
    let (node, dir) = node(&[("repl-diskless-sync", "no"), ("rdb-del-sync-files", "yes")]);
    let mut client = node.connect();
    let digest = fill(&mut client);
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    client.call(&["FUNCTION", "LOAD", library]);
    let mut reader = node.connect();
    reader.expect(&[("REPLCONF rdb-only 1", "OK")]);
    reader.send(&["SYNC"]);
    assert_eq!(digest_of(&reader.read_snapshot()), digest);
    assert!(reader.is_closed());
    assert!(!dir.path().join("dump.rdb").exists(), "the file was only for the client");
    let mut reader = node.connect();
    reader.expect(&[("REPLCONF rdb-filter-only functions", "OK")]);
    let words = "(error) ERR Filtered replica requires EOF capability";
    reader.expect(&[("SYNC", words), ("REPLCONF capa eof rdb-only 1", "OK")]);
    reader.send(&["SYNC"]);
    let snapshot = reader.read_snapshot();
    assert!(snapshot.len() < 500, "the snapshot has no keys");
    assert!(snapshot.windows(8).any(|part| part == b"name=lib"));
}

#[test]
fn requests_of_replicas_are_checked() {
    let (node, _dir) = node(&[]);
    let mut client = node.connect();
    client.expect(&[
        ("REPLCONF listening-port x", "(error) ERR value is not an integer or out of range"),
        ("REPLCONF listening-port", "(error) ERR syntax error"),
        ("REPLCONF bogus x", "(error) ERR Unrecognized REPLCONF option: bogus"),
        ("REPLCONF rdb-filter-only x", "(error) ERR Unsupported rdb-filter-only option: x"),
        ("REPLCONF rdb-only 2", "(error) ERR value is out of range, value must between 0 and 1"),
        ("PSYNC ? x", "(error) ERR value is not an integer or out of range"),
        ("PSYNC ? 1 FAILOVER", "(error) ERR PSYNC FAILOVER can't be sent to a master."),
    ]);
    let mut piped = node.connect();
    piped.send_raw(b"PING\r\nSYNC\r\n");
    assert_eq!(piped.read().to_string(), "PONG");
    let words = "(error) ERR SYNC and PSYNC are invalid with pending output";
    assert_eq!(piped.read().to_string(), words);
    // A reply would corrupt the replication stream, so the node closes the replica instead.
    for request in ["PING", "GET key"] {
        let mut replica = Replica::sync(node.address());
        replica.send(request);
        assert!(replica.is_closed(), "{request}");
    }
}

#[test]
fn writes_can_require_replicas() {
    let (node, _dir) = node(&[("min-replicas-to-write", "1")]);
    let mut client = node.connect();
    let refused = "(error) NOREPLICAS Not enough good replicas to write.";
    client.expect(&[("SET a 1", refused), ("GET a", "(nil)")]);
    let _replica = Replica::sync(node.address());
    wait_until("the replica counts", || client.ask("SET a 1") == "OK");
    assert_eq!(field(&mut client, "min_slaves_good_slaves"), "1");
}

#[test]
fn replicas_can_have_replicas() {
    let (primary, _dir) = node(&[]);
    let (middle, _other_dir) = node(&[]);
    let (mut client, mut between) = (primary.connect(), middle.connect());
    client.expect(&[("SELECT 5", "OK"), ("SET before 1", "OK")]);
    let port = primary.address().port();
    between.expect(&[(&format!("REPLICAOF 127.0.0.1 {port}"), "OK")]);
    wait_until("the link is up", || field(&mut between, "master_link_status") == "up");
    client.run("SET a 1");
    wait_until("the change arrives", || {
        between.ask("DBSIZE") == "(integer) 0" && {
            field(&mut between, "db5").starts_with("keys=2")
        }
    });
    let mut last = Replica::sync(middle.address());
    assert_eq!(digest_of(&last.snapshot), client.ask("DEBUG DIGEST"));
    client.expect(&[("SET b 2", "OK"), ("SELECT 1", "OK"), ("SET c 3", "OK")]);
    last.expect(&["SET b 2", "SELECT 1", "SET c 3"]);
    assert_eq!(field(&mut client, "master_repl_offset"), last.offset.to_string());
    assert_eq!(field(&mut client, "master_replid"), last.id);
    // After a failover, the replicas of the new primary continue with it.
    between.expect(&[("REPLICAOF NO ONE", "OK"), ("SET d 4", "OK")]);
    assert!(last.is_closed());
    let mut last =
        Replica::resume(middle.address(), &last.id, last.offset).ok().expect("it goes on");
    last.expect(&["SELECT 0", "SET d 4"]);
    assert_eq!(field(&mut between, "master_replid"), last.id);
}

#[test]
fn clients_can_wait_for_replicas() {
    let (node, _dir) = node(&[]);
    let (mut client, mut other) = (node.connect(), node.connect());
    client.expect(&[("SET a 1", "OK"), ("WAIT 0 0", "(integer) 0"), ("WAIT 1 10", "(integer) 0")]);
    let mut replica = Replica::sync(node.address());
    client.run("SET a 2");
    client.send(&["WAIT", "1", "0"]);
    replica.expect(&["SELECT 0", "SET a 2", "REPLCONF GETACK *"]);
    assert_eq!(field(&mut other, "blocked_clients"), "1");
    replica.acknowledge();
    assert_eq!(client.read().to_string(), "(integer) 1");
    // WAIT ignores the writes of other clients.
    other.run("SET b 1");
    client.expect(&[
        ("WAIT 1 0", "(integer) 1"),
        ("WAIT 2 10", "(integer) 1"),
        ("WAITAOF 0 1 10", "[(integer) 0, (integer) 0]"),
        (
            "WAITAOF 1 0 0",
            "(error) ERR WAITAOF cannot be used when numlocal is set but appendonly is \
          disabled.",
        ),
    ]);
    replica.send(&format!("REPLCONF ACK {0} FACK {0}", replica.offset));
    client.expect(&[("WAITAOF 0 1 0", "[(integer) 0, (integer) 1]")]);
    client.expect(&[("MULTI", "OK"), ("SET a 3", "QUEUED"), ("WAIT 1 0", "QUEUED")]);
    assert_eq!(client.ask("EXEC"), "[OK, (integer) 1]");
}

#[test]
fn a_shutdown_waits_for_replicas() {
    let (node, _dir) = node(&[("shutdown-timeout", "1000")]);
    let (mut client, mut other, mut last) = (node.connect(), node.connect(), node.connect());
    let mut replica = Replica::sync(node.address());
    client.expect(&[("SET a 1", "OK"), ("SHUTDOWN ABORT", "(error) ERR No shutdown in progress.")]);
    client.send(&["SHUTDOWN"]);
    wait_until("the shutdown begins", || {
        last.run("INFO server").text().contains("shutdown_in_milliseconds")
    });
    other.send(&["SET", "a", "2"]);
    last.expect(&[("GET a", "\"1\""), ("SHUTDOWN ABORT", "OK")]);
    let words = "(error) ERR Errors trying to SHUTDOWN. Check logs.";
    assert_eq!(client.read().to_string(), words);
    assert_eq!(other.read().to_string(), "OK");
    client.send(&["SHUTDOWN"]);
    replica.expect(&["SELECT 0", "SET a 1", "REPLCONF GETACK *", "SET a 2", "REPLCONF GETACK *"]);
    assert_eq!(last.ask("PING"), "PONG");
    replica.acknowledge();
    assert!(client.is_closed() && last.is_closed());
}

#[test]
fn replies_can_wait_for_replicas() {
    let (node, _dir) = node(&[("min-replicas-to-ack", "1"), ("min-replicas-max-lag", "1")]);
    let (mut client, mut reader) = (node.connect(), node.connect());
    let refused = "(error) NOREPLICAS Writes need 1 replicas (min-replicas-to-ack), and 0 answer.";
    client.expect(&[("SET a 1", refused), ("GET a", "(nil)")]);
    let mut replica = Replica::sync(node.address());
    wait_until("the replica counts", || field(&mut client, "slave0").contains("state=online"));
    replica.expect(&["REPLCONF GETACK *"]);
    client.send(&["SET", "a", "2"]);
    replica.expect(&["SELECT 0", "SET a 2", "REPLCONF GETACK *"]);
    // The change is not shown before a replica has it. Other keys can be read.
    reader.send(&["GET", "a"]);
    node.connect().expect(&[("GET b", "(nil)"), ("XREAD STREAMS c 0", "(nil array)")]);
    replica.acknowledge();
    assert_eq!(client.read().to_string(), "OK");
    assert_eq!(reader.read().to_string(), "\"2\"");
    client.send(&["SET", "a", "3"]);
    replica.expect(&["SET a 3"]);
    drop(replica);
    // No replica is left, so the change may be lost.
    let words = "(error) NOREPLICAS Too few replicas have a change that this command made or read";
    assert_eq!(client.read().to_string(), words);
    assert!(client.is_closed());
    reader.expect(&[("SET b 1", refused), ("CONFIG SET min-replicas-to-ack 0", "OK")]);
    reader.expect(&[("SET b 1", "OK"), ("GET a", "\"3\"")]);
}

#[test]
fn the_log_for_a_slow_synchronization_is_in_a_file() {
    let slow = [("repl-diskless-sync", "no"), ("rdb-key-save-delay", "150000")];
    let (node, dir) = node(&slow);
    let mut client = node.connect();
    fill(&mut client);
    let mut replica = Replica::begin(node.address());
    let value = "x".repeat(100_000);
    for number in 0..600 {
        client.call(&["SET", &format!("new:{}", number % 10), &format!("{number}{value}")]);
    }
    client.run("SET last 1");
    let kept = |client: &mut Client| -> u64 {
        field(client, "mem_total_replication_buffers").parse().unwrap()
    };
    wait_until("most of the log is in the file", || kept(&mut client) < 40_000_000);
    client.run("CONFIG SET rdb-key-save-delay 0");
    replica.finish();
    let mut count = 0;
    while replica.command() != "SET last 1" {
        count += 1;
    }
    assert_eq!(count, 601);
    wait_until("the memory is free", || kept(&mut client) < 2_000_000);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_primary_hands_over_to_its_replica() {
    let ((old, _old_dir), (new, _new_dir)) = (node(&[]), node(&[]));
    let (mut client, mut other) = (old.connect(), new.connect());
    client.expect(&[
        ("FAILOVER", "(error) ERR FAILOVER requires connected replicas."),
        ("FAILOVER ABORT", "(error) ERR No failover in progress."),
        ("FAILOVER TIMEOUT 0", "(error) ERR FAILOVER timeout must be greater than 0"),
        ("FAILOVER NOW", "(error) ERR syntax error"),
    ]);
    let port = old.address().port();
    other.expect(&[(&format!("REPLICAOF 127.0.0.1 {port}"), "OK")]);
    wait_until("the link is up", || field(&mut other, "master_link_status") == "up");
    client.expect(&[("SELECT 2", "OK"), ("SET a 1", "OK"), ("FAILOVER", "OK")]);
    // This write waits for the end of the failover.
    client.send(&["SET", "a", "2"]);
    let words = "(error) READONLY You can't write against a read only replica.";
    assert_eq!(client.read().to_string(), words);
    assert_eq!(field(&mut other, "role"), "master");
    wait_until("the old primary follows", || field(&mut client, "master_link_status") == "up");
    assert_eq!(field(&mut other, "sync_full"), "0");
    other.expect(&[("SELECT 2", "OK"), ("GET a", "\"1\""), ("SET a 3", "OK")]);
    wait_until("the change arrives", || client.ask("GET a") == "\"3\"");
    assert_eq!(field(&mut client, "master_failover_state"), "no-failover");
}

#[test]
fn only_the_directive_selects_the_format_of_redis_7_0() {
    let (node, _dir) = node(&[]);
    let mut client = node.connect();
    client.expect(&[
        ("SADD small a b c", "(integer) 3"),
        ("SADD numbers 1 2 3", "(integer) 3"),
        ("XADD stream 1-1 field value", "\"1-1\""),
        ("XGROUP CREATE stream group 0", "OK"),
    ]);
    client.run("XREADGROUP GROUP group reader STREAMS stream >");
    let digest = client.ask("DEBUG DIGEST");
    let mut replica = Replica::begin(node.address());
    replica.receive();
    assert!(replica.snapshot.starts_with(b"REDIS0011"));
    drop(replica);
    wait_until("the replica is gone", || field(&mut client, "connected_slaves") == "0");
    assert!(Replica::sync(node.address()).snapshot.starts_with(b"REDIS0011"));
    client.expect(&[("CONFIG SET repl-rdb-version 10", "OK")]);
    let replica = Replica::sync(node.address());
    assert!(replica.snapshot.starts_with(b"REDIS0010"));
    assert_eq!(digest_of(&replica.snapshot), digest);
}

#[test]
fn a_script_chooses_who_gets_its_changes() {
    let (node, _dir) = node(&[("appendonly", "yes")]);
    let mut client = node.connect();
    let mut replica = Replica::sync(node.address());
    let script = "for _, to in ipairs(ARGV) do \
                  redis.set_repl(redis['REPL_' .. to]) redis.call('INCR', to) end";
    client.run("SELECT 2");
    client.run("MULTI");
    client.call(&["EVAL", script, "0", "ALL", "AOF", "REPLICA", "AOF", "NONE"]);
    client.run("INCR after");
    client.run("EXEC");
    client.call(&["EVAL", script, "0", "AOF"]);
    client.run("INCR after");
    replica.expect(&["MULTI", "SELECT 2", "INCR ALL", "INCR REPLICA", "INCR after", "EXEC"]);
    replica.expect(&["SELECT 2", "INCR after"]);
    client.expect(&[
        ("DEBUG LOADAOF", "OK"),
        ("MGET ALL AOF after", r#"["1", "3", "2"]"#),
        ("EXISTS REPLICA NONE", "(integer) 0"),
    ]);
}

/// Adds more data than the buffers for one replica can hold. Returns the digest.
fn fill_beyond_buffers(client: &mut Client) -> String {
    client.expect(&[("CONFIG SET rdbcompression no", "OK"), ("DEBUG POPULATE 400 k 100000", "OK")]);
    client.ask("DEBUG DIGEST")
}

#[test]
fn a_slow_replica_does_not_delay_another_replica_of_its_snapshot() {
    let (node, dir) =
        node(&[("repl-diskless-sync-delay", "1000"), ("repl-diskless-sync-max-replicas", "2")]);
    let (mut client, address) = (node.connect(), node.address());
    let digest = fill_beyond_buffers(&mut client);
    let slow = std::thread::spawn(move || Replica::begin(address));
    let mut fast = Replica::sync(address);
    assert_eq!(digest_of(&fast.snapshot), digest);
    client.run("SET last 1");
    fast.expect(&["SELECT 0", "SET last 1"]);
    let mut slow = slow.join().expect("a replica");
    slow.finish();
    assert!(slow.snapshot == fast.snapshot);
    slow.expect(&["SELECT 0", "SET last 1"]);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_slow_replica_does_not_delay_the_next_snapshot() {
    let (node, _dir) = node(&[]);
    let digest = fill_beyond_buffers(&mut node.connect());
    let mut slow = Replica::begin(node.address());
    let later = Replica::sync(node.address());
    slow.finish();
    assert_eq!(digest_of(&slow.snapshot), digest);
    assert_eq!(later.snapshot.len(), slow.snapshot.len());
}

#[test]
fn a_value_beyond_the_output_limit_closes_only_a_replica_that_does_not_read() {
    let (node, _dir) = node(&[]);
    let mut client = node.connect();
    client.call(&["CONFIG", "SET", "client-output-buffer-limit", "replica 2mb 0 0"]);
    let value = "x".repeat(20_000_000);
    let mut replica = Replica::begin(node.address());
    client.call(&["SET", "during", &value]);
    replica.finish();
    replica.expect(&["SELECT 0"]);
    assert!(replica.command().starts_with("SET during"));
    client.call(&["SET", "after", &value]);
    assert!(replica.command().starts_with("SET after"));
    // The replica stops reading. The buffers of the sockets may take a whole value.
    for _ in 0..3 {
        client.call(&["SET", "after", &value]);
    }
    wait_until("the replica is closed", || field(&mut client, "connected_slaves") == "0");
}

/// Writes `megabytes` to one key, while the replica reads one megabyte after every `pace` writes.
/// Returns the number of writes that the replica has not read.
fn outrun(client: &mut Client, replica: &mut Replica, megabytes: usize, pace: usize) -> usize {
    let (value, mut unread) = ("x".repeat(1 << 20), 0);
    for written in 1..=megabytes {
        assert_eq!(client.call(&["SET", "key", &value]), common::Reply::ok());
        unread += 1;
        if field(client, "connected_slaves") == "0" {
            break;
        }
        if written % pace == 0 {
            replica.command();
            unread -= 1;
        }
    }
    unread
}

#[test]
fn no_client_waits_for_a_slow_replica() {
    let (node, _dir) = node(&[("client-output-buffer-limit", "replica 2mb 0 0")]);
    let (mut client, mut replica) = (node.connect(), Replica::sync(node.address()));
    client.run("SET first 1");
    replica.expect(&["SELECT 0", "SET first 1"]);
    // A file keeps the log, so the replica misses nothing.
    let unread = outrun(&mut client, &mut replica, 60, 2);
    let kept = |client: &mut Client| field(client, "mem_total_replication_buffers");
    wait_until("the log is in the file", || kept(&mut client).parse::<u64>().unwrap() < 8 << 20);
    client.run("SET last 1");
    (0..unread).for_each(|_| assert!(replica.command().starts_with("SET key xxx")));
    replica.expect(&["SET last 1"]);
    // At some point, a new snapshot is shorter than the log.
    outrun(&mut client, &mut replica, 150, 3);
    assert_eq!(field(&mut client, "connected_slaves"), "0");
}

#[test]
fn full_synchronizations_leave_no_memory_behind() {
    let (primary, _dir) = node(&[("rdbcompression", "no")]);
    let (replica, _dir) = node(&[]);
    primary.connect().run("DEBUG POPULATE 40 key 100000");
    let mut client = replica.connect();
    let mut promoted_bytes = || {
        client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
        wait_until("the link is up", || field(&mut client, "master_link_status") == "up");
        client.expect(&[("REPLICAOF NO ONE", "OK"), ("SET diverges 1", "OK")]);
        field(&mut client, "used_memory").parse::<u64>().unwrap()
    };
    let first = promoted_bytes();
    let last = [(); 4].map(|()| promoted_bytes())[3];
    assert!(last < first + 6_000_000, "{first} bytes have grown to {last}");
}

#[test]
fn a_paused_replica_receives_changes_without_applying_them() {
    let ((primary, _dir), (replica, _other_dir)) = (node(&[]), node(&[]));
    let (mut writer, mut reader) = (primary.connect(), replica.connect());
    reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the link is up", || field(&mut reader, "master_link_status") == "up");
    reader.run("CLIENT PAUSE 100000 WRITE");
    writer.run("SET key value");
    wait_until("the change has arrived", || {
        field(&mut reader, "slave_read_repl_offset") == field(&mut writer, "master_repl_offset")
    });
    reader.expect(&[("EXISTS key", "(integer) 0"), ("CLIENT UNPAUSE", "OK")]);
    wait_until("the change is applied", || reader.run("EXISTS key").int() == 1);
}

#[test]
fn loading_the_aof_again_replaces_the_functions() {
    let (node, _dir) = node(&[("appendonly", "yes")]);
    let mut client = node.connect();
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    client.call(&["FUNCTION", "LOAD", library]);
    client.expect(&[("DEBUG LOADAOF", "OK"), ("FCALL f 0", "(integer) 1")]);
    assert_eq!(field(&mut client, "unexpected_error_replies"), "0");
}

#[test]
fn loading_the_aof_again_sends_no_change_twice() {
    let (node, _dir) = node(&[("appendonly", "yes")]);
    let (mut client, mut replica) = (node.connect(), Replica::sync(node.address()));
    client.expect(&[("INCR n", "(integer) 1"), ("DEBUG LOADAOF", "OK"), ("SET after 1", "OK")]);
    replica.expect(&["SELECT 0", "INCR n", "SELECT 0", "SET after 1"]);
}

#[test]
fn an_older_snapshot_begins_a_new_history() {
    let (node, _dir) = node(&[]);
    let (mut client, replica) = (node.connect(), Replica::sync(node.address()));
    client.expect(&[("SAVE", "OK"), ("SET a 1", "OK"), ("DEBUG RELOAD NOSAVE", "OK")]);
    assert!(Replica::resume(node.address(), &replica.id, replica.offset).is_err());
}
