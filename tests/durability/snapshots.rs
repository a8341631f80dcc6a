//! Snapshots: saving, restarts, failures and loading.

use std::fs;
use std::path::{Path, PathBuf};

use common::cluster::Member;
use common::program::{Program, log_in};
use common::{Client, Node, config_in, configure, encode_line, field, wait_until};
use redis_rust::{Config, Server};
use tempfile::TempDir;

/// A file of Redis 7.0.
const OLDER: &[u8] = include_bytes!("../data/rdb/strings-7.0.rdb");

/// A directory for snapshots, and the configuration of a node that uses it.
struct Home {
    dir: TempDir,
    directives: Vec<(&'static str, String)>,
}

impl Home {
    fn new() -> Home {
        Home { dir: tempfile::tempdir().expect("a directory"), directives: Vec::new() }
    }

    fn with(mut self, name: &'static str, value: &str) -> Home {
        self.directives.push((name, value.to_string()));
        self
    }

    fn config(&self) -> Config {
        configure(config_in(self.dir.path(), &[]), &self.directives)
    }

    fn node(&self) -> Node {
        Node::with(self.config())
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("dump.rdb")
    }

    /// Starts a node that must fail. Returns the error.
    fn refusal(&self) -> String {
        let config = self.config().port(0).bind(["127.0.0.1"]);
        Server::bind(config).expect("a port").run().expect_err("the start fails").to_string()
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path()).expect("a directory");
        let name = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name();
        entries.map(|entry| name(entry).to_string_lossy().into_owned()).collect()
    }
}

fn wait_for_save(client: &mut Client) {
    wait_until("the save ends", || field(client, "rdb_bgsave_in_progress") == "0");
}

/// Adds keys so that the next background save takes one second.
fn fill_slowly(client: &mut Client) {
    client.run("CONFIG SET rdb-key-save-delay 10000");
    for number in 0..100 {
        client.call(&["SET", &format!("slow:{number}"), "x"]);
    }
}

#[test]
fn keys_are_kept_over_a_restart() {
    let home = Home::new();
    let node = home.node();
    let mut client = node.connect();
    let long = "long ".repeat(1000);
    client.call(&["SET", "long", &long]);
    client.call(&["SET".as_bytes(), b"bin\r\n\0\xff", b"\0\r\n"]);
    client.expect(&[
        ("SET int 12345", "OK"),
        ("SET expires soon PXAT 4102444800123", "OK"),
        ("SELECT 9", "OK"),
        ("SET other db", "OK"),
    ]);
    node.stop();
    assert_eq!(home.names(), ["dump.rdb"]);
    let node = home.node();
    let mut client = node.connect();
    assert_eq!(client.run("GET long").text(), long);
    assert_eq!(client.call(&["GET".as_bytes(), b"bin\r\n\0\xff"]), "\0\r\n".into());
    client.expect(&[
        ("GET int", "\"12345\""),
        ("OBJECT ENCODING int", "\"int\""),
        ("PEXPIRETIME expires", "(integer) 4102444800123"),
        ("PTTL int", "(integer) -1"),
        ("DBSIZE", "(integer) 4"),
        ("SELECT 9", "OK"),
        ("GET other", "\"db\""),
    ]);
    assert_eq!(field(&mut client, "rdb_last_load_keys_loaded"), "5");
    assert_eq!(field(&mut client, "rdb_last_load_keys_expired"), "0");
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
    assert_eq!(field(&mut client, "loading"), "0");
}

#[test]
fn files_of_redis_are_loaded() {
    let home = Home::new();
    fs::write(home.file(), OLDER).unwrap();
    let node = home.node();
    let mut client = node.connect();
    client.expect(&[
        ("DBSIZE", "(integer) 12"),
        ("GET int32", "\"-2000000000\""),
        ("GET 12345", "\"integer key\""),
        ("PEXPIRETIME expiring", "(integer) 4102444800000"),
    ]);
}

/// By default an embedded node neither saves nor loads files.
#[test]
fn nodes_without_a_directory_save_no_file() {
    let stray = Path::new("dump.rdb");
    assert!(!stray.exists(), "the file existed before the test");
    let node = Node::start();
    let mut client = node.connect();
    client.expect(&[
        ("SET k v", "OK"),
        ("FLUSHALL", "OK"),
        ("CONFIG GET save", "[\"save\", \"\"]"),
    ]);
    node.stop();
    assert!(!stray.exists());
}

#[test]
fn saving_in_foreground_and_background() {
    let home = Home::new();
    let node = home.node();
    let mut client = node.connect();
    let started = client.run("LASTSAVE").int();
    client.expect(&[("SET a 1", "OK"), ("SAVE", "OK"), ("SAVE now", ARITY), ("SET b 2", "OK")]);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "1");
    assert!(client.run("LASTSAVE").int() >= started);
    fill_slowly(&mut client);
    client.expect(&[
        ("BGSAVE", "Background saving started"),
        ("BGSAVE", "(error) ERR Background save already in progress"),
        ("BGSAVE SCHEDULE", "(error) ERR Background save already in progress"),
        ("SAVE", "(error) ERR Background save already in progress"),
        ("BGSAVE x", "(error) ERR syntax error"),
        ("SET c 3", "OK"),
    ]);
    assert_eq!(field(&mut client, "rdb_bgsave_in_progress"), "1");
    assert_eq!(field(&mut client, "current_save_keys_total"), "102");
    // The snapshot has the keys from the moment when it began.
    client.run("FLUSHDB");
    client.run("SET after v");
    client.run("CONFIG SET rdb-key-save-delay 0");
    wait_for_save(&mut client);
    assert_eq!(field(&mut client, "rdb_last_bgsave_status"), "ok");
    assert_eq!(field(&mut client, "rdb_saves"), "2");
    assert!(field(&mut client, "rdb_last_cow_size").parse::<u64>().unwrap() > 0);
    let again = Home::new();
    fs::copy(home.file(), again.file()).unwrap();
    let other = again.node();
    assert_eq!(other.connect().ask("DBSIZE"), "(integer) 102");
    // In a transaction BGSAVE is scheduled, and starts after EXEC.
    client.expect(&[("MULTI", "OK"), ("BGSAVE", "QUEUED")]);
    assert_eq!(client.ask("EXEC"), "[Background saving scheduled]");
    wait_until("the scheduled save starts", || field(&mut client, "rdb_saves") == "3");
    wait_for_save(&mut client);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
    client.expect(&[("MULTI", "OK"), ("SAVE", NO_MULTI)]);
}

const ARITY: &str = "(error) ERR wrong number of arguments for 'save' command";
const NO_MULTI: &str = "(error) ERR Command not allowed inside a transaction";

#[test]
fn large_values_change_while_they_are_saved() {
    let home = Home::new();
    let node = home.node();
    let mut client = node.connect();
    let pairs: Vec<String> = (0..20_000).map(|n| n.to_string()).collect();
    for (command, key) in [("ZADD", "z"), ("HSET", "h"), ("ZADD", "replaced"), ("HSET", "moved")] {
        let request = [command, key].into_iter().chain(pairs.iter().map(String::as_str));
        assert_eq!(client.call(&request.collect::<Vec<_>>()).int(), 10_000);
    }
    fill_slowly(&mut client);
    client.expect(&[
        ("BGSAVE", "Background saving started"),
        ("ZADD z 5 new", "(integer) 1"),
        ("DEL replaced", "(integer) 1"),
        ("SET replaced x", "OK"),
        ("RENAME moved other", "OK"),
        ("HLEN other", "(integer) 10000"),
        ("ZCARD z", "(integer) 10001"),
    ]);
    // A script that does not declare its keys.
    let script = "redis.call('HSET', 'h', 'new', '1') return redis.call('HLEN', 'h')";
    assert_eq!(client.call(&["EVAL", script, "0"]).int(), 10_001);
    wait_for_save(&mut client);
    let again = Home::new();
    fs::copy(home.file(), again.file()).unwrap();
    again.node().connect().expect(&[
        ("DBSIZE", "(integer) 104"),
        ("ZCARD z", "(integer) 10000"),
        ("HLEN h", "(integer) 10000"),
        ("ZCARD replaced", "(integer) 10000"),
        ("HLEN moved", "(integer) 10000"),
    ]);
}

#[test]
fn writes_to_large_values_do_not_wait_for_a_snapshot_that_is_stuck() {
    let home = Home::new().with("enable-debug-command", "yes").with("save", "");
    let home = home.with("snapshot-limits-divisor", "1024");
    let node = home.node();
    let [mut client, mut other] = [(); 2].map(|()| node.connect());
    let write = "for n = 1, 500 do local name = ARGV[1] .. string.rep('x', 70) .. n \
                 redis.call('HSET', 'h', name, n) \
                 redis.call('HEXPIRE', 'h', 999, 'FIELDS', 1, name) \
                 redis.call('SADD', 's', name) redis.call('ZADD', 'z', n, name) \
                 redis.call('RPUSH', 'l', name) redis.call('XADD', 'x', '*', 'f', name) end";
    // The thread of the snapshot sleeps after the first key, before it gets to the database 1.
    client.expect(&[("SET first 1", "OK"), ("CONFIG SET rdb-key-save-delay 100000000", "OK")]);
    client.run("SELECT 1");
    assert!(!client.call(&["EVAL", write, "0", "old"]).is_error());
    client.expect(&[("XGROUP CREATE x g 0", "OK")]);
    client.expect(&[("BGSAVE", "Background saving started"), ("SELECT 1", "OK")]);
    assert!(!client.call(&["EVAL", write, "0", "new"]).is_error());
    assert_eq!(client.run("XREADGROUP GROUP g c COUNT 1 STREAMS x >").items().len(), 1);
    client.expect(&[
        ("HSET h f v", "(integer) 1"),
        ("RENAME h moved", "OK"),
        ("HLEN moved", "(integer) 1001"),
        ("DEL s l", "(integer) 2"),
        ("ZCARD z", "(integer) 1000"),
        ("FLUSHDB", "OK"),
    ]);
    assert_eq!(field(&mut other, "rdb_bgsave_in_progress"), "1");
    assert!(field(&mut other, "current_cow_size").parse::<u64>().unwrap() > 100_000);
    other.expect(&[("DEBUG STOP-SAVING", "OK")]);
    wait_for_save(&mut other);
}

/// The loop must not stay awake when no keys are left to copy.
#[test]
fn an_idle_node_sleeps_after_a_save() {
    let home = Home::new();
    let node = home.node();
    let mut client = node.connect();
    client.run("SET k v");
    for _ in 0..20 {
        assert_eq!(client.ask("BGSAVE"), "Background saving started");
        wait_for_save(&mut client);
    }
    let cycles = |client: &mut Client| field(client, "eventloop_cycles").parse::<u64>().unwrap();
    let begin = cycles(&mut client);
    client.run("BLPOP none 0.5");
    assert!(cycles(&mut client) - begin < 100);
}

#[test]
fn save_points() {
    let home = Home::new().with("save", "1 2").with("enable-protected-configs", "yes");
    let node = home.node();
    let mut client = node.connect();
    client.run("SET a 1");
    assert_eq!(field(&mut client, "rdb_saves"), "0");
    client.run("SET b 2");
    wait_until("a snapshot is saved", || home.file().exists());
    wait_for_save(&mut client);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
    // A new file name applies to the next save.
    assert!(client.ask("CONFIG SET dbfilename a/b").contains("can't be a path, just a filename"));
    client.run("SAVE");
    assert_eq!(home.names(), ["dump.rdb"]);
}

#[test]
fn flushing_stops_a_save_and_empties_the_file() {
    let home = Home::new().with("save", "3600 1");
    let node = home.node();
    let mut client = node.connect();
    fill_slowly(&mut client);
    client.expect(&[("SAVE", "OK"), ("BGSAVE", "Background saving started")]);
    let full = fs::metadata(home.file()).unwrap().len();
    client.run("CONFIG SET rdb-key-save-delay 0");
    assert_eq!(client.ask("FLUSHALL"), "OK");
    let empty = fs::metadata(home.file()).unwrap().len();
    assert!(empty < full, "{empty} {full}");
    wait_for_save(&mut client);
    // A snapshot that was cancelled on purpose does not count as a failure.
    assert_eq!(field(&mut client, "rdb_last_bgsave_status"), "ok");
    assert_eq!(home.names(), ["dump.rdb"]);
    assert_eq!(fs::metadata(home.file()).unwrap().len(), empty);
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "0");
}

#[test]
fn writes_are_refused_after_a_failed_background_save() {
    let home = Home::new().with("save", "3600 1");
    let node = home.node();
    let mut client = node.connect();
    client.run("SET k v");
    fs::remove_dir_all(home.dir.path()).unwrap();
    assert_eq!(client.ask("SAVE"), "(error) ERR");
    // As in Redis, only a failed background save changes `rdb_last_bgsave_status`.
    assert_eq!(client.ask("SET k w"), "OK");
    assert_eq!(client.ask("BGSAVE"), "Background saving started");
    wait_until("the save fails", || field(&mut client, "rdb_last_bgsave_status") == "err");
    assert_eq!(field(&mut client, "rdb_saves_consecutive_failures"), "1");
    for command in ["SET k v", "DEL k", "FLUSHALL", "PING"] {
        let refused = client.ask(command);
        assert!(refused.starts_with("(error) MISCONF Redis is configured to save RDB snapshots, "));
        assert!(refused.ends_with("Please check the Redis logs for details about the RDB error."));
    }
    client.expect(&[("GET k", "\"w\""), ("MULTI", "OK"), ("GET k", "QUEUED")]);
    assert!(client.ask("SET k v").starts_with("(error) MISCONF "));
    assert!(client.ask("EXEC").starts_with("(error) EXECABORT "));
    client.expect(&[("CONFIG SET stop-writes-on-bgsave-error no", "OK"), ("SET k x", "OK")]);
    client.expect(&[("CONFIG SET stop-writes-on-bgsave-error yes", "OK")]);
    assert!(client.run("SET k y").is_error());
    client.expect(&[(
        "CONFIG SET save \"\"",
        "(error) ERR CONFIG SET failed (possibly related to \
        argument 'save') - Invalid save parameters",
    )]);
    assert_eq!(client.call(&["CONFIG", "SET", "save", ""]).to_string(), "OK");
    assert_eq!(client.ask("SET k y"), "OK");
    assert_eq!(client.call(&["CONFIG", "SET", "save", "3600 1"]).to_string(), "OK");
    assert!(client.run("SET k z").is_error());
    // SHUTDOWN fails, too, because keys would be lost.
    assert_eq!(client.ask("SHUTDOWN"), "(error) ERR Errors trying to SHUTDOWN. Check logs.");
    fs::create_dir(home.dir.path()).unwrap();
    assert_eq!(client.ask("BGSAVE"), "Background saving started");
    wait_for_save(&mut client);
    client.expect(&[("SET k z", "OK"), ("PING", "PONG")]);
}

#[test]
fn shutdown_options_decide_about_saving() {
    let saves = |save: &str, command: &str| {
        let home = Home::new().with("save", save);
        let node = home.node();
        let mut client = node.connect();
        client.run("SET k v");
        client.send_line(command);
        assert!(client.is_closed());
        node.stop();
        home.file().exists()
    };
    assert!(saves("3600 1", "SHUTDOWN"));
    assert!(!saves("", "SHUTDOWN"));
    assert!(!saves("3600 1", "SHUTDOWN NOSAVE"));
    assert!(saves("", "SHUTDOWN SAVE"));
    // SHUTDOWN FORCE ends the node even if keys are lost.
    let home = Home::new();
    let node = home.node();
    let mut client = node.connect();
    fs::remove_dir_all(home.dir.path()).unwrap();
    client.send(&["SHUTDOWN", "FORCE"]);
    assert!(client.is_closed());
}

#[test]
fn an_expired_key_is_not_loaded() {
    let home = Home::new();
    let expire = [&[0xfc][..], &1u64.to_le_bytes()].concat();
    let key = b"\x00\x05short\x01x";
    let end = [&[0xff][..], &[0; 8]].concat();
    fs::write(home.file(), [&b"REDIS0011"[..], &expire, key, &end].concat()).unwrap();
    let node = home.node();
    let mut client = node.connect();
    client.expect(&[("DBSIZE", "(integer) 0")]);
    assert_eq!(field(&mut client, "rdb_last_load_keys_loaded"), "0");
    assert_eq!(field(&mut client, "rdb_last_load_keys_expired"), "1");
}

#[test]
fn a_corrupt_file_prevents_the_start_and_is_kept() {
    let home = Home::new();
    let mut file = OLDER.to_vec();
    let cases: [(usize, u8, &str); 4] = [
        (0, b'r', "Wrong signature trying to load DB from file"),
        (8, b'x', "Can't handle RDB format version 001x"),
        (OLDER.len() - 20, 0, "RDB CRC error: "),
        (OLDER.len() - 1, !OLDER[OLDER.len() - 1], "RDB CRC error: "),
    ];
    for (at, byte, words) in cases {
        file[at] = byte;
        fs::write(home.file(), &file).unwrap();
        let refusal = home.refusal();
        let path = home.file().canonicalize().expect("a file");
        let expected = format!("Fatal error loading the DB from {}: ", path.display());
        assert!(refusal.starts_with(&expected) && refusal.contains(words), "{refusal}");
        assert_eq!(fs::read(home.file()).unwrap(), file, "the file is unchanged");
        file[at] = OLDER[at];
    }
    fs::write(home.file(), &OLDER[..100]).unwrap();
    assert!(home.refusal().contains("Unexpected EOF reading RDB file (at byte "));
    fs::write(home.file(), b"REDIS0011\x07\x05thing\x01\x01\x05\0").unwrap();
    let words = "the key \"thing\" of the type AAAAAAAAA in database 0 is not supported";
    assert!(home.refusal().contains(words));
    fs::remove_file(home.file()).unwrap();
    fs::create_dir(home.file()).unwrap();
    assert!(home.refusal().contains("Is a directory"), "{}", home.refusal());
    fs::remove_dir(home.file()).unwrap();
    home.node();
}

#[test]
fn clients_get_errors_while_a_file_is_loaded() {
    let home = Home::new()
        .with("key-load-delay", "10000")
        .with("enable-protected-configs", "yes")
        .with("enable-debug-command", "yes");
    let mut file = b"REDIS0004".to_vec();
    for number in 100..600 {
        file.extend_from_slice(format!("\0\x03{number}\x05value").as_bytes());
    }
    file.push(0xff);
    fs::write(home.file(), &file).unwrap();
    let node = home.node();
    let mut client = node.connect();
    let loading = "(error) LOADING Redis is loading the dataset in memory";
    client.expect(&[
        ("GET 100", loading),
        ("PING", loading),
        ("SET x y", loading),
        ("SAVE", loading),
        ("SYNC", loading),
        ("CONFIG SET dir /", loading),
        ("CONFIG SET hz 20", "OK"),
    ]);
    assert_eq!(field(&mut client, "loading"), "1");
    assert_eq!(field(&mut client, "loading_total_bytes"), file.len().to_string());
    client.run("CONFIG SET key-load-delay 0");
    wait_until("the file is loaded", || field(&mut client, "loading") == "0");
    client.expect(&[("DBSIZE", "(integer) 500"), ("GET 599", "\"value\""), ("PING", "PONG")]);
    node.stop();
    // SHUTDOWN while loading does not overwrite the file with incomplete data.
    let saved = fs::read(home.file()).unwrap();
    let node = home.node();
    node.connect().expect(&[
        ("GET 100", loading),
        ("DEBUG RELOAD", loading),
        ("DEBUG RELOAD NOSAVE", loading),
        ("DEBUG POPULATE 1", loading),
    ]);
    node.stop();
    assert_eq!(fs::read(home.file()).unwrap(), saved);
}

#[test]
fn reloading() {
    let home = Home::new().with("enable-debug-command", "yes");
    let node = home.node();
    let mut client = node.connect();
    let failed = "(error) ERR Error trying to load the RDB dump, check server logs.";
    client.expect(&[
        ("SET k v PXAT 4102444800123", "OK"),
        ("DEBUG RELOAD", "OK"),
        ("PEXPIRETIME k", "(integer) 4102444800123"),
        ("SET k changed", "OK"),
        ("SET other o", "OK"),
        ("DEBUG RELOAD NOSAVE NOFLUSH", failed),
        ("DEBUG RELOAD NOSAVE NOFLUSH MERGE", "OK"),
        ("GET k", "\"v\""),
        ("GET other", "\"o\""),
        ("DEBUG RELOAD NOSAVE", "OK"),
        ("DBSIZE", "(integer) 1"),
        (
            "DEBUG RELOAD x",
            "(error) ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
        ),
        ("SET k w", "OK"),
        ("MULTI", "OK"),
        ("DEBUG RELOAD NOSAVE", "QUEUED"),
        ("EXEC", "[OK]"),
        ("GET k", "\"v\""),
    ]);
    fs::remove_file(home.file()).unwrap();
    client.expect(&[("DEBUG RELOAD NOSAVE", failed), ("PING", "PONG"), ("DBSIZE", "(integer) 0")]);
}

// ---- the server

/// Starts the server with its snapshots in this directory.
fn start_program(home: &Home) -> Program {
    Program::start(home.dir.path(), &["--save", "3600 1"])
}

#[test]
fn a_killed_node_does_not_change_the_file() {
    let home = Home::new();
    let mut program = start_program(&home);
    let mut client = program.connect();
    client.expect(&[("SET k v", "OK"), ("SAVE", "OK")]);
    let before = fs::read(home.file()).unwrap();
    fill_slowly(&mut client);
    assert_eq!(client.ask("BGSAVE"), "Background saving started");
    let is_begun = || home.names().iter().any(|name| name.starts_with("temp-"));
    wait_until("a file is begun", is_begun);
    program.kill();
    assert_eq!(fs::read(home.file()).unwrap(), before);
    let program = start_program(&home);
    program.connect().expect(&[("DBSIZE", "(integer) 1"), ("GET k", "\"v\"")]);
}

#[test]
fn sigterm_saves_or_is_refused() {
    let home = Home::new();
    let mut program = start_program(&home);
    let mut client = program.connect();
    client.run("SET k v");
    // Saving fails, because a file cannot replace a directory.
    fs::create_dir(home.file()).unwrap();
    program.signal("TERM");
    wait_until("the node tries to save", || field(&mut client, "rdb_saves") == "1");
    assert_eq!(field(&mut client, "rdb_changes_since_last_save"), "1");
    assert!(program.is_running(), "the program still runs");
    fs::remove_dir(home.file()).unwrap();
    // On SHUTDOWN a running background save is stopped, and the final save replaces it.
    fill_slowly(&mut client);
    assert_eq!(client.ask("BGSAVE"), "Background saving started");
    client.run("CONFIG SET rdb-key-save-delay 0");
    program.signal("TERM");
    assert_eq!(program.end().code(), Some(0));
    let log = log_in(home.dir.path());
    for line in ["A background save is running.", "DB saved on disk"] {
        assert!(log.contains(line), "{line} is missing in {log}");
    }
    let names = home.names();
    assert!(names.iter().all(|name| name == "dump.rdb" || name == "log"), "{names:?}");
    let program = start_program(&home);
    assert_eq!(program.connect().ask("DBSIZE"), "(integer) 101");
}

// ---- in a cluster

/// When nodes.conf is lost, the node takes the slots of the keys that it loads.
#[test]
fn a_node_takes_the_slots_of_loaded_keys() {
    let mut member = Member::start(&[]);
    let mut client = member.connect();
    client.expect(&[("CLUSTER ADDSLOTSRANGE 0 16383", "OK")]);
    wait_until("the cluster serves", || client.ask("SET foo v") == "OK");
    member.stop();
    fs::remove_file(member.nodes_conf()).unwrap();
    member.start_again().unwrap();
    let mut client = member.connect();
    client.expect(&[
        ("CLUSTER COUNTKEYSINSLOT 12182", "(integer) 1"),
        ("CONFIG SET cluster-require-full-coverage no", "OK"),
    ]);
    wait_until("the slot is served", || client.ask("GET foo") == "\"v\"");
    assert!(client.run("CLUSTER NODES").text().trim_end().ends_with(" connected 12182"));
}

#[test]
fn the_threads_of_snapshots_leave_no_memory_behind() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::with(Config::default().dir(dir.path()).unwrap());
    let mut client = node.connect();
    client.run("CONFIG SET latency-tracking no slowlog-log-slower-than -1");
    let mut used_after = |saves: usize| {
        (0..saves).for_each(|_| assert_eq!(client.ask("SAVE"), "OK"));
        common::field(&mut client, "used_memory").parse::<i64>().unwrap()
    };
    let (_, before, after) = (used_after(5), used_after(5), used_after(200));
    assert!(after - before < 30_000, "{before} bytes have grown to {after}");
}

#[test]
fn a_cancelled_save_leaves_no_file() {
    let home = Home::new().with("save", "").with("rdb-key-save-delay", "100000");
    let node = home.node();
    let mut client = node.connect();
    client.load(1000, |i, out| out.extend(encode_line(&format!("SET k{i} v")))).unwrap();
    client.expect(&[("MULTI", "OK"), ("BGSAVE", "QUEUED"), ("BGSAVE CANCEL", "QUEUED")]);
    assert!(client.ask("EXEC").ends_with("Scheduled background saving cancelled]"));
    assert!(client.run("BGSAVE CANCEL").error().contains("not in progress or scheduled"));
    client.expect(&[
        ("BGSAVE", "Background saving started"),
        ("BGSAVE CANCEL", "Background saving cancelled"),
    ]);
    wait_until("the save ends", || field(&mut client, "rdb_bgsave_in_progress") == "0");
    assert_eq!(field(&mut client, "rdb_last_bgsave_status"), "ok");
    assert!(!home.file().exists());
}

#[test]
fn only_blessed_keys_and_expiring_members_need_version_17() {
    for family in ["redis", "valkey"] {
        let dir = tempfile::tempdir().unwrap();
        let directives = [("enable-debug-command", "yes"), ("rdb-family", family)];
        let node = Node::with(config_in(dir.path(), &directives));
        let mut client = node.connect_loaded();

        for (line, header) in [
            ("SADDEX s EX 9000 MEMBERS 1 a", "REDIS0017"),
            ("SADD s b", "REDIS0017"),
            ("SREM s a", "REDIS0011"),
            ("BLESS SET s NO-EVICT", "REDIS0017"),
            ("HSETEX h EX 9000 FIELDS 1 f v", "REDIS0017"),
            ("DEL h", "REDIS0017"),
            ("BLESS CLEAR s NO-EVICT", "REDIS0011"),
        ] {
            assert_eq!(client.run(line).int(), 1);
            let digest = client.ask("DEBUG DIGEST");
            client.expect(&[("DEBUG RELOAD", "OK"), ("DEBUG DIGEST", &digest)]);
            let file = std::fs::read(dir.path().join("dump.rdb")).unwrap();
            assert!(file.starts_with(header.as_bytes()), "{family}: {line}");
        }
    }
}
