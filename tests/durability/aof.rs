//! The AOF: its commands, loading after a kill and after corruption, rewrites, and
//! switching it on and off at run time.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use common::program::{Program, binary};
use common::{
    Client, Node, Reply, config_in, configure, encode, field, wait_for_rewrite, wait_until,
};
use redis_rust::{Config, Server};

/// The commands that Redis 7.2.6 writes to its AOF. `<ms>` is a time. XREADGROUP also
/// has the XGROUP SETID that later versions write.
const PROPAGATED: &str = include_str!("../data/propagated-7.2.tsv");

fn config(dir: &Path, directives: &[(&str, &str)]) -> Config {
    configure(config_in(dir, &[("appendonly", "yes"), ("enable-debug-command", "yes")]), directives)
}

/// Returns the error of a node that cannot start with this directory.
fn refusal(dir: &Path, directives: &[(&str, &str)]) -> String {
    let config = config(dir, directives).port(0).bind(["127.0.0.1"]);
    Server::bind(config).expect("a port").run().expect_err("the start fails").to_string()
}

fn part(dir: &Path, name: &str) -> PathBuf {
    dir.join("appendonlydir").join(format!("appendonly.aof.{name}"))
}

fn manifest(dir: &Path) -> String {
    fs::read_to_string(part(dir, "manifest")).expect("a manifest")
}

fn append(path: &Path, bytes: &[u8]) {
    let file = OpenOptions::new().append(true).open(path);
    file.and_then(|mut file| file.write_all(bytes)).expect("a file");
}

/// The commands in `bytes`, as lines with blanks between the arguments.
fn commands(mut bytes: &[u8]) -> Vec<String> {
    let hide_time = |arg: String| {
        let is_time = arg.len() == 13 && arg.starts_with('1') && arg.parse::<u64>().is_ok();
        if is_time { "<ms>".to_string() } else { arg }
    };
    let mut commands = Vec::new();
    while !bytes.is_empty() {
        let args = Reply::read(&mut bytes).expect("a command").texts();
        commands.push(args.into_iter().map(hide_time).collect::<Vec<_>>().join(" "));
    }
    commands
}

fn time_us(client: &mut Client) -> u64 {
    let number = |text: &String| text.parse::<u64>().expect("a number");
    let parts = client.run("TIME").texts();
    number(&parts[0]) * 1_000_000 + number(&parts[1])
}

#[test]
fn rename_command_does_not_apply_to_the_aof_or_the_primary() {
    let dir = tempfile::tempdir().expect("a directory");
    let renaming = |dir: &Path, lines: &str| config(dir, &[]).lines(lines).expect("valid lines");
    let before = "rename-command PEXPIREAT \"\"\nrename-command INCR bump";
    let after = format!("{before}\nrename-command FLUSHDB \"\"\nrename-command XGROUP groups");

    let primary = Node::with(renaming(dir.path(), before));
    let mut client = primary.connect_loaded();
    let replica_dir = tempfile::tempdir().expect("a directory");
    let replica = Node::with(renaming(replica_dir.path(), &after));
    let mut replica_client = replica.connect_loaded();
    client.run("CONFIG SET repl-diskless-sync-delay 0");
    replica_client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the link is up", || field(&mut replica_client, "master_link_status") == "up");

    // EXPIRE is logged as PEXPIREAT, which was disabled all along.
    let writes = "SET old 1|MULTI|FLUSHDB|XGROUP CREATE s g 0 MKSTREAM|EXEC|EXPIRE s 10000|bump n";
    for line in writes.split('|') {
        assert!(!client.run(line).is_error(), "{line}");
    }
    let check = |client: &mut Client| {
        wait_until("the last write has arrived", || client.run("EXISTS n").int() == 1);
        assert_eq!(client.run("EXISTS old").int(), 0);
        assert!(client.run("TTL s").int() > 0);
        assert!(client.run("FLUSHDB").error().starts_with("ERR unknown command"));
    };
    check(&mut replica_client);
    assert_eq!(field(&mut client, "sync_full"), "1");

    primary.stop();
    let restarted = Node::with(renaming(dir.path(), &after));
    check(&mut restarted.connect_loaded());
    restarted.stop();

    // Only the line that defined `bump` can say what it means.
    assert!(refusal(dir.path(), &[]).contains("restore that line"));
}

#[test]
fn commands_are_written_as_by_redis() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    let mut client = node.connect_loaded();
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    let file = part(dir.path(), "1.incr.aof");
    let mut seen = 0;
    for line in PROPAGATED.lines() {
        let (command, expected) = line.split_once('\t').expect("two columns");
        if command == "SLEEP" {
            let started_us = time_us(&mut client);
            wait_until("keys expire", || time_us(&mut client) > started_us + 3000);
            continue;
        }
        client.run(command);
        let bytes = fs::read(&file).expect("a file");
        let mut found = commands(&bytes[seen..]);
        seen = bytes.len();
        if command == "mget e1 e2" {
            found.sort();
        }
        assert_eq!(found.join("|"), expected, "{command}");
    }
    assert!(PROPAGATED.lines().count() > 120);
}

#[test]
fn a_killed_process_loses_no_acknowledged_write() {
    for policy in ["always", "everysec", "no"] {
        let dir = tempfile::tempdir().expect("a directory");
        let directives = ["--appendonly", "yes", "--appendfsync", policy, "--save", ""];
        let mut program = Program::start(dir.path(), &directives);
        let mut clients = [program.connect(), program.connect()];
        for round in 0..50 {
            for (index, client) in clients.iter_mut().enumerate() {
                let key = format!("{index}:{}", round % 7);
                client.call(&["SET", &key, &round.to_string()]);
            }
        }
        program.kill();
        let program = Program::start(dir.path(), &directives);
        let mut client = program.connect();
        wait_until("the load ends", || !client.run("DBSIZE").is_error());
        for round in 43..50 {
            for index in 0..2 {
                let key = format!("{index}:{}", round % 7);
                assert_eq!(client.call(&["GET", &key]).text(), round.to_string(), "{policy}");
            }
        }
    }
}

#[test]
fn replies_arrive_while_the_client_keeps_writing() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("appendfsync", "always")]));
    let mut sender = TcpStream::connect(node.address()).expect("a connection");
    let mut reader = sender.try_clone().expect("a second handle");
    let answered = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&answered);
    let reading = thread::spawn(move || {
        let read = reader.read(&mut [0; 5]);
        seen.store(true, Ordering::Relaxed);
        read.expect("a reply")
    });
    let requests = encode(&["SET", "k", "v"]).repeat(100);
    let watch = Instant::now();
    while !answered.load(Ordering::Relaxed) {
        assert!(watch.elapsed() < Duration::from_secs(20), "no reply during the writes");
        sender.write_all(&requests).expect("a node that reads");
    }
    assert_eq!(reading.join().expect("a reader"), 5);
}

/// The event loop allocates the buffers, but the writer thread frees them.
#[cfg(feature = "jemalloc")]
#[test]
fn written_changes_do_not_count_as_used_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    let mut client = node.connect_loaded();
    let value = "x".repeat(20_000);
    for _ in 0..1000 {
        client.call(&["SET", "key", &value]);
    }
    let used =
        |client: &mut Client| common::field(client, "used_memory").parse::<u64>().expect("bytes");
    wait_until("the memory is free", || used(&mut client) < 5_000_000);
}

#[test]
fn a_corrupt_end_is_cut_off_and_corruption_elsewhere_stops_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = part(dir.path(), "1.incr.aof");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("SET a 1", "OK"), ("SET b 2", "OK")]);
    node.stop();
    let whole = fs::read(&file).expect("a file");
    let set = encode(&["SET", "a", "3"]);
    let cut = &set[..set.len() - 4];
    let open = [encode(&["MULTI"]), set.clone()].concat();
    for tail in [cut, &open, &[0; 5000], b"garbage", b"#TS:17"] {
        append(&file, tail);
        let error = refusal(dir.path(), &[("aof-load-truncated", "no")]);
        assert!(error.starts_with("Unexpected end of file reading the append only"), "{error}");
        let node = Node::with(config(dir.path(), &[]));
        node.connect_loaded().expect(&[("GET a", "\"1\""), ("GET b", "\"2\"")]);
        node.stop();
        assert_eq!(fs::read(&file).expect("a file"), whole);
    }
    append(&file, &[b"garbage", &set[..]].concat());
    let error = refusal(dir.path(), &[]);
    assert!(error.starts_with("Bad file format reading the append only file"), "{error}");
    fs::write(&file, encode(&["SETT", "a", "3"])).expect("a file");
    let error = refusal(dir.path(), &[]);
    assert!(error.starts_with("Unknown command 'SETT' reading the append only"), "{error}");
    fs::remove_file(&file).expect("a file");
    let error = refusal(dir.path(), &[]);
    assert!(error.contains("1.incr.aof length. stat: No such file"), "{error}");
}

/// After a power loss, a 512-byte block may be missing although later blocks are on disk.
#[test]
fn a_lost_block_is_found_behind_a_long_value() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = part(dir.path(), "1.incr.aof");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("SET a 1", "OK")]);
    node.stop();
    let whole = fs::read(&file).expect("a file");
    let write = |value: &str, wrong: std::ops::Range<usize>| {
        let mut bytes = [&whole[..], &encode(&["SET", "b", value])].concat();
        let end = bytes.len() - 2;
        bytes.extend(encode(&["SET", "c", "3"]).repeat(100));
        bytes[end..][wrong].fill(0);
        fs::write(&file, bytes).expect("a file");
    };
    // The value ends at the end of a block. The next block is lost.
    let head = encode(&["SET", "b", &"x".repeat(100_000)]).len() - 100_000 - 2;
    let long = "x".repeat(100_000_usize.next_multiple_of(512) - head - whole.len());
    write(&long, 0..512);
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("GET a", "\"1\""), ("EXISTS b c", "(integer) 0")]);
    node.stop();
    assert_eq!(fs::read(&file).expect("a file"), whole);
    let kept = fs::read(part(dir.path(), "1.incr.aof.lost")).expect("a copy");
    assert!(kept.ends_with(&encode(&["SET", "c", "3"])));
    // A value may contain zeros. Here, another byte is wrong.
    write(&"\0".repeat(2000), 1..2);
    let error = refusal(dir.path(), &[]);
    assert!(error.starts_with("Bad file format reading the append only file"), "{error}");
    // An earlier sync may have written the beginning of a block. Then the lost part begins in the
    // middle of this block.
    let mut bytes = [&whole[..], &encode(&["SET", "c", "3"]).repeat(100)].concat();
    bytes[whole.len()..1024].fill(0);
    fs::write(&file, bytes).expect("a file");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("GET a", "\"1\""), ("EXISTS c", "(integer) 0")]);
}

#[test]
fn the_file_is_not_synced_while_a_snapshot_is_written() {
    let dir = tempfile::tempdir().expect("a directory");
    let directives = [("appendfsync", "always"), ("save", ""), ("rdb-key-save-delay", "100000000")];
    let node = Node::with(config(dir.path(), &directives));
    let mut client = node.connect_loaded();
    client.run("CONFIG SET no-appendfsync-on-rewrite yes");
    client.expect(&[("SET a 1", "OK"), ("WAITAOF 1 0 0", "[(integer) 1, (integer) 0]")]);
    client.run("BGSAVE");
    client.expect(&[("SET a 2", "OK"), ("WAITAOF 1 0 50", "[(integer) 0, (integer) 0]")]);
    client.run("CONFIG SET no-appendfsync-on-rewrite no");
    client.expect(&[("WAITAOF 1 0 0", "[(integer) 1, (integer) 0]")]);
    client.run("CONFIG SET no-appendfsync-on-rewrite yes");
    client.expect(&[("SET a 3", "OK"), ("DEBUG STOP-SAVING", "OK")]);
    client.expect(&[("WAITAOF 1 0 0", "[(integer) 1, (integer) 0]")]);
}

#[test]
fn a_command_that_fails_in_the_file_is_counted_or_ends_the_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("SET text x", "OK")]);
    node.stop();
    append(&part(dir.path(), "1.incr.aof"), &encode(&["INCR", "text"]));
    let node =
        Node::with(config(dir.path(), &[("propagation-error-behavior", "panic-on-replicas")]));
    let mut client = node.connect();
    client.expect(&[("GET text", "\"x\"")]);
    assert!(client.run("INFO stats").text().contains("unexpected_error_replies:1"));
    node.stop();
    let config = config(dir.path(), &[("propagation-error-behavior", "panic")]);
    Server::bind(config.port(0).bind(["127.0.0.1"])).expect("a port").run().expect("it ends");
}

#[test]
fn a_rewrite_keeps_all_data_in_both_formats() {
    for (preamble, suffix) in [("yes", "rdb"), ("no", "aof")] {
        let dir = tempfile::tempdir().expect("a directory");
        let directives = [("aof-use-rdb-preamble", preamble)];
        let node = Node::with(config(dir.path(), &directives));
        let mut client = node.connect_loaded();
        for line in [
            "SET string a\\x00b",
            "SET number 17 PXAT 9999999999999",
            "RPUSH list a b 3",
            "SADD set a b 3",
            "ZADD zset 1.5 a -inf b",
            "HSET hash f v g 2",
            "HPEXPIREAT hash 9999999999999 FIELDS 1 g",
            "XADD stream 1-1 f v",
            "XADD stream 2-1 f v",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group me COUNT 1 STREAMS stream >",
            "XADD empty 5-5 f v",
            "XDEL empty 5-5",
            "SELECT 3",
            "SET other 1",
        ] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        let started = "Background append only file rewriting started";
        assert_eq!(client.run("BGREWRITEAOF").text(), started);
        client.run("SET later 1");
        wait_for_rewrite(&mut client);
        let names = format!(
            "file appendonly.aof.2.base.{suffix} seq 2 type b\n\
             file appendonly.aof.2.incr.aof seq 2 type i\n"
        );
        assert_eq!(manifest(dir.path()), names);
        wait_until("old parts go", || !part(dir.path(), "1.incr.aof").exists());
        let digest = client.run("DEBUG DIGEST").text();
        client.expect(&[("DEBUG LOADAOF", "OK")]);
        assert_eq!(client.run("DEBUG DIGEST").text(), digest);
        node.stop();
        let node = Node::with(config(dir.path(), &directives));
        let mut client = node.connect_loaded();
        assert_eq!(client.run("DEBUG DIGEST").text(), digest);
        assert_eq!(client.run("XPENDING stream group").items()[0].int(), 1);
    }
}

#[test]
fn the_file_can_be_switched_on_and_off_at_run_time() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("appendonly", "no")]));
    let mut client = node.connect_loaded();
    client.expect(&[("SET before 1", "OK"), ("CONFIG SET appendonly yes", "OK")]);
    client.expect(&[("SET meanwhile 1", "OK")]);
    wait_for_rewrite(&mut client);
    client.expect(&[("SET after 1", "OK"), ("CONFIG SET appendonly no", "OK")]);
    client.expect(&[("SET off 1", "OK")]);
    assert_eq!(field(&mut client, "aof_enabled"), "0");
    node.stop();
    let node = Node::with(config(dir.path(), &[]));
    let mut client = node.connect_loaded();
    assert_eq!(client.run("EXISTS before meanwhile after").int(), 3);
    assert_eq!(client.run("EXISTS off").int(), 1, "the final snapshot is newer than the AOF");
}

#[test]
fn a_client_that_waits_for_the_removal_of_old_parts_is_served_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let directives =
        [("appendonly", "no"), ("aof-disable-auto-gc", "yes"), ("rdb-key-save-delay", "2000000")];
    let node = Node::with(config(dir.path(), &directives));
    let mut client = node.connect_loaded();
    client.expect(&[("SET a 1", "OK"), ("CONFIG SET appendonly yes", "OK")]);
    // The first base is not complete yet, so replies do not wait for the file.
    client.expect(&[("DEBUG AOF-FLUSH-SLEEP 300000", "OK"), ("SET b 1", "OK")]);
    client.expect(&[("CONFIG SET aof-disable-auto-gc no", "OK"), ("PING", "PONG")]);
}

#[test]
fn older_files_become_the_first_base() {
    let dir = tempfile::tempdir().expect("a directory");
    // A file in the format of Redis 6.
    fs::write(dir.path().join("appendonly.aof"), encode(&["SET", "old", "1"])).expect("a file");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("GET old", "\"1\"")]);
    node.stop();
    assert!(manifest(dir.path()).starts_with("file appendonly.aof seq 1 type b\n"));
    // Unlike Redis, the node loads the snapshot if there is no AOF.
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("appendonly", "no"), ("save", "3600 1")]));
    node.connect_loaded().expect(&[("SET saved 1", "OK"), ("SAVE", "OK")]);
    node.stop();
    for _ in 0..2 {
        let node = Node::with(config(dir.path(), &[]));
        node.connect_loaded().expect(&[("GET saved", "\"1\"")]);
        node.stop();
        let _ = fs::remove_file(dir.path().join("dump.rdb"));
    }
}

#[test]
fn messages_wait_until_their_changes_are_in_the_file() {
    const SLEEP: Duration = Duration::from_millis(300);
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("notify-keyspace-events", "KEA")]));
    let (mut client, mut subscriber) = (node.connect(), node.connect());
    subscriber.run("PSUBSCRIBE *");
    client.run(&format!("DEBUG AOF-FLUSH-SLEEP {}", SLEEP.as_micros()));
    let started = Instant::now();
    client.send(&["SET", "key", "value"]);
    client.send(&["PUBLISH", "news", "key"]);
    // Two of the messages are keyspace events of the change.
    for _ in 0..3 {
        subscriber.read();
        assert!(started.elapsed() >= SLEEP);
    }
}

#[test]
fn a_rewrite_that_fails_leaves_everything_as_it_was() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("rdb-key-save-delay", "10000000")]));
    let mut client = node.connect_loaded();
    client.expect(&[("SET key value", "OK")]);
    client.run("BGREWRITEAOF");
    client.expect(&[("DEBUG STOP-SAVING", "OK")]);
    wait_for_rewrite(&mut client);
    assert_eq!(field(&mut client, "aof_last_bgrewrite_status"), "err");
    assert_eq!(field(&mut client, "aof_rewrites_consecutive_failures"), "1");
    let names = "file appendonly.aof.1.base.rdb seq 1 type b\n\
                 file appendonly.aof.1.incr.aof seq 1 type i\n\
                 file appendonly.aof.2.incr.aof seq 2 type i\n";
    wait_until("the manifest has the second increment", || manifest(dir.path()) == names);
    client.expect(&[("CONFIG SET rdb-key-save-delay 0", "OK"), ("DEBUG LOADAOF", "OK")]);
    client.expect(&[("GET key", "\"value\"")]);
}

#[test]
fn scripts_in_the_file_write_on_a_read_only_replica() {
    let dir = tempfile::tempdir().expect("a directory");
    let script = |text| encode(&["EVAL", text, "1", "key"]);
    let set = script("redis.call('set', KEYS[1], 100)");
    let increment = script("redis.call('incr', KEYS[1])");
    fs::write(dir.path().join("appendonly.aof"), [set, increment].concat()).expect("a file");
    let node = Node::with(config(dir.path(), &[("replicaof", "127.0.0.1 1")]));
    let mut client = node.connect_loaded();
    client.expect(&[("GET key", "\"101\""), ("DEBUG LOADAOF", "OK"), ("GET key", "\"101\"")]);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
}

#[test]
fn scripts_in_the_file_write_on_a_cluster_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = "#!lua\nredis.call('set', KEYS[1], 1) redis.call('set', 'other', 2)";
    let script = encode(&["EVAL", text, "1", "key"]);
    fs::write(dir.path().join("appendonly.aof"), script).expect("a file");
    let node = Node::with(config(dir.path(), &[("cluster-enabled", "yes")]));
    node.connect_loaded().expect(&[("DBSIZE", "(integer) 2")]);
}

#[test]
fn switching_off_and_on_with_a_slow_disk_keeps_each_write_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    let (mut client, mut writer) = (node.connect(), node.connect());
    client.run("DEBUG AOF-FLUSH-SLEEP 500000");
    writer.send(&["INCR", "n"]);
    wait_until("the write runs", || field(&mut client, "rdb_changes_since_last_save") == "1");
    client.run("BGREWRITEAOF");
    client.expect(&[("CONFIG SET appendonly no", "OK"), ("DEBUG AOF-FLUSH-SLEEP 0", "OK")]);
    client.expect(&[("CONFIG SET appendonly yes", "OK")]);
    wait_for_rewrite(&mut client);
    // The old writer threads have created `2.incr.aof`, so the new file has the number 3.
    assert!(manifest(dir.path()).ends_with("3.incr.aof seq 3 type i\n"));
    client.expect(&[("INCR n", "(integer) 2"), ("DEBUG LOADAOF", "OK"), ("GET n", "\"2\"")]);
}

#[test]
fn switching_off_ends_the_rewrite_and_acknowledges_only_written_changes() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("aof-disable-auto-gc", "yes")]));
    let (mut client, mut writer) = (node.connect(), node.connect());
    client.run("DEBUG AOF-FLUSH-SLEEP 500000");
    writer.send(&["INCR", "n"]);
    wait_until("the write runs", || field(&mut client, "rdb_changes_since_last_save") == "1");
    client.run("BGREWRITEAOF");
    wait_until("the base is complete", || {
        let mut files = fs::read_dir(dir.path()).expect("a directory").flatten();
        files.any(|file| file.file_name().to_string_lossy().contains("-bg-"))
            || part(dir.path(), "2.base.rdb").exists()
    });
    client.expect(&[("CONFIG SET appendonly no", "OK")]);
    assert_eq!(writer.read().int(), 1);
    let bytes = fs::read(part(dir.path(), "1.incr.aof")).expect("a file");
    assert_eq!(commands(&bytes), ["SELECT 0", "INCR n"]);
    wait_for_rewrite(&mut client);
    assert_eq!(common::field(&mut client, "mem_aof_buffer"), "0");
}

#[test]
fn switching_on_does_not_use_the_base_of_an_earlier_rewrite() {
    let dir = tempfile::tempdir().expect("a directory");
    let directives = [("appendonly", "no"), ("rdb-key-save-delay", "300000")];
    let node = Node::with(config(dir.path(), &directives));
    let mut client = node.connect_loaded();
    client.run("SET before 1");
    client.run("BGREWRITEAOF");
    client.expect(&[("SET gap 1", "OK"), ("CONFIG SET appendonly yes", "OK")]);
    client.expect(&[("SET after 1", "OK"), ("WAITAOF 1 0 0", "[(integer) 1, (integer) 0]")]);
    client.expect(&[("DEBUG LOADAOF", "OK"), ("DBSIZE", "(integer) 3")]);
}

#[test]
fn removed_files_are_written_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("appendfsync", "no")]));
    let mut client = node.connect_loaded();
    client.expect(&[("SET a 1", "OK")]);
    for (name, next) in [("manifest", 2), ("2.base.rdb", 3), ("3.incr.aof", 4)] {
        fs::remove_file(part(dir.path(), name)).expect("a file");
        wait_until("the repair", || part(dir.path(), &format!("{next}.base.rdb")).exists());
        wait_for_rewrite(&mut client);
    }
    // The node notices the missing directory at shutdown.
    fs::remove_dir_all(dir.path().join("appendonlydir")).expect("a directory");
    node.stop();
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("GET a", "\"1\"")]);
}

/// Replaces the directory of the parts with a file, so that repairs fail. Returns the path.
fn block_directory(dir: &Path, client: &mut Client) -> PathBuf {
    let path = dir.join("appendonlydir");
    wait_until("the directory is replaced", || {
        fs::remove_dir_all(&path).and_then(|()| fs::write(&path, "")).is_ok()
    });
    wait_until("three repairs fail", || {
        field(client, "aof_rewrites_consecutive_failures").parse::<u32>().expect("a number") >= 3
    });
    path
}

#[test]
fn a_lost_file_prevents_the_end_and_is_repaired_soon_after_failures() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    let mut client = node.connect_loaded();
    client.expect(&[("SET a 1", "OK")]);
    let obstacle = block_directory(dir.path(), &mut client);
    assert!(client.run("SET b 1").error().starts_with("MISCONF"));
    assert!(client.run("SHUTDOWN").is_error());
    fs::remove_file(obstacle).expect("a file");
    wait_until("writes work", || !client.run("SET b 1").is_error());
    client.expect(&[("DEBUG LOADAOF", "OK"), ("DBSIZE", "(integer) 2")]);
}

#[test]
fn a_replica_waits_for_its_disk_unless_it_ignores_errors() {
    let dir = tempfile::tempdir().expect("a directory");
    let (primary, replica) = (Node::start(), Node::with(config(dir.path(), &[])));
    let (mut writer, mut client) = (primary.connect(), replica.connect());
    writer.run("CONFIG SET repl-diskless-sync-delay 0");
    client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the link is up", || common::field(&mut client, "master_link_status") == "up");
    wait_for_rewrite(&mut client);
    let obstacle = block_directory(dir.path(), &mut client);
    writer.expect(&[("SET a 1", "OK"), ("WAIT 1 100", "(integer) 0")]);
    client.expect(&[("CONFIG SET replica-ignore-disk-write-errors yes", "OK")]);
    writer.expect(&[("WAIT 1 0", "(integer) 1")]);
    client.expect(&[("GET a", "\"1\"")]);
    fs::remove_file(obstacle).expect("a file");
    writer.expect(&[("WAITAOF 0 1 0", "[(integer) 0, (integer) 1]")]);
}

#[test]
fn a_refused_start_names_the_file_the_position_and_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    Node::with(config(dir.path(), &[])).stop();
    let expect = |words: &[&str]| {
        let error = refusal(dir.path(), &[]);
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    };
    for wrong in ["SET", "SETT"] {
        let bytes = [encode(&["SET", "a", "1"]), encode(&[wrong, "a"])].concat();
        fs::write(part(dir.path(), "1.incr.aof"), bytes).expect("a file");
        expect(&["1.incr.aof, at byte 27", "truncate -s 27"]);
    }
    fs::write(part(dir.path(), "1.base.rdb"), "REDIS0011").expect("a file");
    expect(&["1.base.rdb", "at byte", "redis-check-rdb"]);
    fs::write(part(dir.path(), "manifest"), "").expect("a file");
    expect(&["Found an empty AOF manifest", "appendonly.aof.manifest", "Restore the manifest"]);
    fs::remove_file(part(dir.path(), "manifest")).expect("a file");
    expect(&["appendonly.aof.manifest is missing"]);
    // A crash before the first manifest leaves this file.
    fs::write(dir.path().join("appendonlydir/temp-appendonly.aof.new"), "").expect("a file");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("DEBUG LOADAOF", "OK"), ("DBSIZE", "(integer) 0")]);
}

#[test]
fn damage_to_synced_commands_stops_the_start() {
    // The temporary directory of the system may lack extended attributes.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let file = part(dir.path(), "1.incr.aof");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("SET a 1", "OK"); 100]);
    node.stop();
    let whole = fs::read(&file).expect("a file");
    let with = |at: usize, wrong: &[u8]| [&whole[..at], wrong, &whole[at + wrong.len()..]].concat();
    let zeros_at_end = with(whole.len() - 600, &[0; 600]);
    let length_beyond_end = with(b"*2\r\n".len(), b"$9999\r\n");
    let damaged = with(512, &[0; 512]);
    for bytes in [&zeros_at_end, &length_beyond_end, &damaged] {
        fs::write(&file, bytes).expect("a file");
        let error = refusal(dir.path(), &[]);
        assert!(error.starts_with("Bad file format reading the append only file"), "{error}");
        assert_eq!(&fs::read(&file).expect("a file"), bytes);
    }
    // After a repair, the same positions get new bytes, which a power loss may damage.
    for bytes in [&damaged[..512], &damaged] {
        fs::write(&file, bytes).expect("a file");
        let node = Node::with(config(dir.path(), &[]));
        let mut client = node.connect_loaded();
        client.expect(&[("GET a", "\"1\"")]);
        node.stop();
    }
}

#[test]
fn loaded_commands_count_toward_the_next_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("SET a 1", "OK"), ("SET b 1", "OK")]);
    node.stop();
    let node = Node::with(config(dir.path(), &[]));
    let mut client = node.connect_loaded();
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "2");
    client.expect(&[("DEBUG LOADAOF", "OK")]);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
    client.run("BGREWRITEAOF");
    wait_for_rewrite(&mut client);
    node.stop();
    let node = Node::with(config(dir.path(), &[]));
    assert_eq!(field(&mut node.connect(), "rdb_changes_since_last_save"), "0");
}

#[test]
fn a_new_incremental_file_does_not_take_the_name_of_a_history_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[("aof-disable-auto-gc", "yes")]));
    let mut client = node.connect_loaded();
    for request in
        ["SET a 1", "CONFIG SET appendonly no", "BGREWRITEAOF", "CONFIG SET appendonly yes"]
    {
        assert!(!client.run(request).is_error());
        wait_for_rewrite(&mut client);
    }
    assert!(manifest(dir.path()).ends_with("2.incr.aof seq 2 type i\n"));
    let history = fs::read(part(dir.path(), "1.incr.aof")).expect("a file");
    assert_eq!(commands(&history), ["SELECT 0", "SET a 1"]);
}

#[test]
fn a_torn_value_may_contain_commands() {
    let dir = tempfile::tempdir().expect("a directory");
    Node::with(config(dir.path(), &[])).stop();
    let set = encode(&["SET", "a", "1"]);
    let outer = encode(&[&b"SET"[..], b"b", &set.repeat(3)]);
    let torn = &outer[..outer.len() - 9];
    append(&part(dir.path(), "1.incr.aof"), &[&set, torn].concat());
    let node = Node::with(config(dir.path(), &[]));
    node.connect_loaded().expect(&[("DBSIZE", "(integer) 1")]);
    assert_eq!(fs::read(part(dir.path(), "1.incr.aof.lost")).expect("a copy"), torn);
}

/// Runs the shell command at the end of an error message.
fn follow_advice(error: &str) {
    let (_, command) = error.rsplit_once(", use: ").unwrap_or_else(|| panic!("no advice: {error}"));
    assert!(Command::new("sh").args(["-c", command]).status().expect("a shell").success());
}

#[test]
fn the_advice_for_a_missing_or_short_base_works() {
    let damages: [fn(PathBuf) -> std::io::Result<()>; 2] =
        [fs::remove_file, |base| fs::write(base, "*2\r\n")];
    for damage in damages {
        let dir = tempfile::tempdir().expect("a directory");
        let node = Node::with(config(dir.path(), &[("save", "")]));
        node.connect_loaded().expect(&[("SET a 1", "OK")]);
        node.stop();
        damage(part(dir.path(), "1.base.rdb")).expect("a file");
        follow_advice(&refusal(dir.path(), &[]));
        Node::with(config(dir.path(), &[])).connect_loaded().expect(&[("DBSIZE", "(integer) 0")]);
    }
}

#[test]
fn the_advice_for_a_corrupt_end_on_a_full_disk_works() {
    let dir = tempfile::tempdir().expect("a directory");
    Node::with(config(dir.path(), &[])).stop();
    let set = encode(&["SET", "a", "1"]);
    let torn = [&set[..], b"*1\r\n$99999\r\n", &set.repeat(100)].concat();
    append(&part(dir.path(), "1.incr.aof"), &torn);
    // With this limit, no file can grow.
    let start = ["-c", r#"ulimit -f 0 && exec "$0" "$@""#, binary(), "--port", "0", "--unixsocket"];
    let mut shell = Command::new("sh");
    shell.args(start).args(["socket", "--appendonly", "yes"]).current_dir(dir.path());
    let log = String::from_utf8(shell.output().expect("a shell").stdout).expect("text");
    let error = log.lines().find(|line| line.contains("to a .lost file: File too large"));
    follow_advice(error.unwrap_or_else(|| panic!("another error: {log}")));
    assert!(!part(dir.path(), "1.incr.aof.lost").exists());
    Node::with(config(dir.path(), &[])).connect_loaded().expect(&[("GET a", "\"1\"")]);
}

#[test]
fn the_file_repeats_ties_of_sort_and_refused_writes_of_bitfield() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::with(config(dir.path(), &[]));
    let mut client = node.connect_loaded();
    client.call(&["EVAL", "for n = 1, 300 do redis.call('SADD', 'set', 'm' .. n) end", "0"]);
    client.expect(&[
        ("SORT set BY weight:* ALPHA LIMIT 0 3 STORE list", "(integer) 3"),
        ("LRANGE list 0 -1", r#"["m1", "m10", "m100"]"#),
        ("BITFIELD bits OVERFLOW FAIL INCRBY u2 800 7", "[(nil)]"),
    ]);
    let digest = client.ask("DEBUG DIGEST");
    client.expect(&[("DEBUG LOADAOF", "OK"), ("DEBUG DIGEST", &digest)]);
}
