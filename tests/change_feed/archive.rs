//! `--cluster archive`, `--cluster list`, and `--cluster restore` of an archive in a directory.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use common::cluster::start_cluster;
use common::program::{Program, binary, cli, loopback};
use common::values::{converse, debug_node, edit_module_types, fill_module_types};
use common::{Client, Node, configure, number, wait_until};
use redis_rust::{Cluster, Config};
use tempfile::{TempDir, tempdir};

const FEED: [(&str, &str); 2] = [("change-feed-size", "64mb"), ("enable-debug-command", "yes")];
const LIBRARY: &str = "#!lua name=orders\nredis.register_function('one', function() return 1 end)";

/// Returns all that the tool has printed.
fn tool(line: &str) -> Result<String, String> {
    match cli(0, &Vec::from_iter(["--cluster"].into_iter().chain(line.split_whitespace()))) {
        (0, out, error) => Ok(error + &out),
        (_, _, error) => Err(error),
    }
}

#[track_caller]
fn assert_fails(ended: Result<String, String>, words: &str) {
    assert!(ended.as_ref().is_err_and(|error| error.contains(words)), "{ended:?}");
}

fn time_ms(client: &mut Client) -> u64 {
    let time = client.run("TIME").texts();
    time[0].parse::<u64>().unwrap() * 1000 + time[1].parse::<u64>().unwrap() / 1000
}

/// Returns the cluster and its proxy mode port.
fn two_shards() -> (Cluster, SocketAddr) {
    let cluster =
        Cluster::with(2, 0, &configure(Config::default().standalone_port(0), &FEED)).unwrap();
    let address = cluster.nodes()[0].standalone_address().unwrap();
    (cluster, address)
}

struct Archive {
    archiver: Option<Program>,
    directory: TempDir,
    source: Client,
}

impl Archive {
    /// Returns once the snapshot is stored.
    fn start(source: SocketAddr) -> Archive {
        let directory = tempdir().unwrap();
        let mut command = Command::new(binary());
        command.arg0("redis-cli").args(["--cluster", "archive", &source.to_string()]);
        command.arg(directory.path()).env_clear().stderr(Stdio::null());
        let archiver = Some(Program::spawn(&mut command, 0).unwrap());

        let mut source = Client::connect(source);
        wait_until("the snapshot", || number(&mut source, "archive_last_time") > 0);
        Archive { archiver, directory, source }
    }

    /// Makes the mistake, and returns the option that undoes it according to the listing.
    fn flush_all(&mut self) -> String {
        let last_write_ms = time_ms(&mut self.source);
        wait_until("time passes", || time_ms(&mut self.source) > last_write_ms + 2);
        self.source.expect(&[("FLUSHALL", "OK")]);

        let mut time = String::new();
        wait_until("the flush is archived", || {
            let listing = tool(&format!("list {}", self.directory.path().display())).unwrap();
            let last_word =
                |text: &str| listing.lines().find(|line| line.contains(text))?.rsplit(' ').next();
            time = last_word("FLUSHALL").unwrap_or_default().to_owned();
            !time.is_empty() && last_word("restorable") >= Some(time.as_str())
        });
        self.archiver = None;
        format!("--cluster-at {time}")
    }

    fn restore(&self, target: SocketAddr, options: &str) -> Result<String, String> {
        tool(&format!("restore {target} {} {options}", self.directory.path().display()))
    }

    fn restored(&self, options: &str) -> Node {
        let node = debug_node();
        self.restore(node.address(), options).unwrap();
        node
    }
}

fn keys_in(client: &mut Client, db: usize) -> Vec<String> {
    client.run(&format!("SELECT {db}"));
    let mut keys = client.run("KEYS *").texts();
    keys.sort();
    keys
}

#[test]
fn a_backup_refuses_the_directory_of_an_archive() {
    let source = Node::configured(&FEED);
    let archive = Archive::start(source.address());
    let backup = format!("backup {} {}", source.address(), archive.directory.path().display());

    assert_fails(tool(&backup), "not empty");
    assert_fails(tool(&format!("{backup} --cluster-keep 1")), "has an archive");
}

#[test]
fn an_unreachable_store_is_reported_before_the_last_attempt() {
    let mut command = Command::new(binary());
    command.arg0("redis-cli").args(["--cluster", "list", "s3://bucket/prefix"]);
    command.env_clear().envs([
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ("AWS_MAX_ATTEMPTS", "2"),
    ]);

    let error = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(error.contains("Retrying: s3://bucket/prefix"), "{error}");
}

#[test]
fn a_flushall_is_undone_with_all_types_and_items() {
    let source = Node::configured(&FEED);
    let mut client = source.connect();
    fill_module_types(&mut client);
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    converse(&mut client, "FT.CREATE books SCHEMA title TEXT\nACL SETUSER app on +get");

    let mut archive = Archive::start(source.address());
    edit_module_types(&mut client);
    converse(
        &mut client,
        "HSET book title dune\nSELECT 2\nMSET kept 1 lost 2\nMOVE kept 3\nFLUSHDB\nSWAPDB 3 4",
    );
    let digest = client.ask("DEBUG DIGEST");
    let at = archive.flush_all();

    let target = debug_node();
    let mut restored = target.connect();
    restored.run("ACL SETUSER own on");
    archive.restore(target.address(), &format!("{at} --cluster-users")).unwrap();
    assert_eq!(restored.ask("DEBUG DIGEST"), digest);
    assert_eq!(restored.run("ACL USERS").texts(), ["app", "default", "own"]);
    assert!(restored.ask("FT.SEARCH books dune").contains("book"));
    restored.expect(&[("FCALL one 0", "(integer) 1"), ("SET writable 1", "OK")]);
    assert_fails(archive.restore(target.address(), &at), "not empty");
    archive.restored("").connect().expect(&[("DBSIZE", "(integer) 0")]);

    let untouched = Node::configured(&[("databases", "4")]);
    let refuse =
        |options: &str, words| assert_fails(archive.restore(untouched.address(), options), words);
    refuse(&at, "database 4");
    refuse("--cluster-at 2001-01-01T00:00:00Z", "nearest later time");
    refuse("--cluster-at 2999-01-01T00:00:00Z", "nearest earlier time");
    refuse("--cluster-merge keep", "temporary server");
    fs::write(archive.directory.path().join("generation-00000001/000000000000.chunk"), [0; 99])
        .unwrap();
    refuse(&at, "checksum is wrong");
    assert_eq!(number(&mut untouched.connect(), "rdb_changes_since_last_save"), 0);
}

#[test]
fn a_selection_is_exact_or_refused() {
    let source = Node::configured(&FEED);
    let mut client = source.connect();
    converse(
        &mut client,
        "TS.CREATE raw\nTS.CREATE user:sum\nTS.CREATERULE raw user:sum AGGREGATION sum 10",
    );
    let mut archive = Archive::start(source.address());
    converse(
        &mut client,
        "TS.MADD raw 1 5 raw 2 6 raw 20 1
        MSET user:1 a other b user:gone c
        RPUSH first x y
        RENAME first second
        LMOVE second user:list LEFT LEFT
        RENAME user:gone away
        SELECT 1
        SET user:moved d
        MOVE user:moved 0
        SET user:2 e
        COPY user:2 copy DB 0",
    );
    let at = archive.flush_all();

    let target = archive.restored(&format!("{at} --cluster-pattern user:* --cluster-db-map 0:5"));
    let mut restored = target.connect();
    assert_eq!(keys_in(&mut restored, 1), ["user:2"]);
    assert_eq!(keys_in(&mut restored, 5), ["user:1", "user:list", "user:moved", "user:sum"]);
    assert_eq!(restored.run("LRANGE user:list 0 -1").texts(), ["x"]);
    assert!(restored.ask("TS.GET user:sum").contains("11"));

    let target = archive.restored(&format!("{at} --cluster-db-map 0:none,1:0"));
    assert_eq!(keys_in(&mut target.connect(), 0), ["user:2"]);

    let (_cluster, address) = two_shards();
    assert_fails(archive.restore(address, &at), "different slots");
    let options = format!("{at} --cluster-pattern user:list");
    assert_fails(archive.restore(address, &options), "several slots");
    let options = format!("{at} --cluster-db-map 0:2,1:none");
    assert_fails(archive.restore(address, &options), "database that is left out");
    Client::connect(address).expect(&[("DBSIZE", "(integer) 0"), ("SET writable 1", "OK")]);
}

#[test]
fn a_compaction_into_another_slot_is_refused_before_any_write() {
    let source = Node::configured(&FEED);
    let mut client = source.connect();
    let create = "TS.CREATE a\nTS.CREATE b\nTS.CREATERULE a b AGGREGATION sum 10";
    converse(&mut client, &format!("SELECT 2\n{create}\nSELECT 0\n{create}"));
    let payload = client.run("DUMP a").into_bytes();

    // Database 0 has the rule from the snapshot, and 1 from a payload. Database 2 does not use it.
    let mut archive = Archive::start(source.address());
    converse(&mut client, "TS.ADD a 1 1\nTS.ADD a 11 1\nSELECT 1");
    client.call(&[&b"RESTORE"[..], b"a", b"0", &payload]);
    converse(&mut client, "TS.ADD a 1 1");
    let at = archive.flush_all();

    let (_cluster, target) = two_shards();
    let restore = |map| archive.restore(target, &format!("{at} --cluster-db-map {map}"));
    for map in ["0:0", "0:1,1:0"] {
        assert_fails(restore(map), "Nothing was written");
        assert_fails(restore(map), r#""a" is linked to "b""#);
    }

    assert!(restore("0:2,2:0").unwrap().contains("linked to other slots"));
    let mut restored = Client::connect(target);
    restored.run("SELECT 2");
    assert_eq!(restored.run("TS.RANGE b - +").items().len(), 1);
}

#[test]
fn a_listing_ends_the_restorable_times_at_a_corrupt_chunk() {
    let source = Node::configured(&FEED);
    converse(&mut source.connect(), "SET a 1");
    let mut archive = Archive::start(source.address());
    let path = archive.directory.path().to_owned();
    let chunk = |number: usize| path.join(format!("generation-00000001/{number:012}.chunk"));
    let list = |options| tool(&format!("list {} {options}", path.display())).unwrap();

    let middle = (0..).take_while(|&number| chunk(number).exists()).count();
    wait_until("two more chunks", || {
        archive.source.run("INCR count");
        chunk(middle + 1).exists()
    });
    archive.archiver = None;

    fs::write(chunk(middle), [0; 99]).unwrap();
    let listing = list("");
    assert!(listing.contains(&format!("{middle}.chunk: The checksum is wrong")), "{listing}");
    let window = listing.lines().find(|line| line.contains("restorable")).unwrap();
    let target = archive.restored(&format!("--cluster-at {}", window.rsplit(' ').next().unwrap()));
    assert_eq!(target.connect().run("GET a").text(), "1");

    fs::write(chunk(0), [0; 99]).unwrap();
    assert!(!list("").contains("restorable"));
    assert!(list("--cluster-quick").contains("unverified"));
}

#[test]
fn a_cluster_is_restored_in_place_with_swapped_databases() {
    let (cluster, address) = two_shards();
    let mut client = Client::connect(address);
    converse(&mut client, "MSET old 1 b 1\nSELECT 1\nFT.CREATE books SCHEMA title TEXT");
    let mut archive = Archive::start(address);
    converse(&mut client, "MSET a 1 b 1 c 1\nSELECT 0\nFLUSHDB\nINCR a\nINCR b");
    let at = archive.flush_all();

    let regular_port = cluster.nodes()[1].addresses()[0];
    assert_fails(archive.restore(regular_port, &at), "standalone-port");
    archive.restore(address, &format!("{at} --cluster-db-map 0:1,1:0")).unwrap();
    assert_eq!(keys_in(&mut client, 0), ["a", "b", "c"]);
    assert_eq!(client.run("FT._LIST").texts(), ["books"]);
    assert_eq!(keys_in(&mut client, 1), ["a", "b"]);
    client.expect(&[("INCR b", "(integer) 2")]);
}

/// Without jemalloc, `used_memory` lags behind, so the limit would not stop the restore.
#[cfg(feature = "jemalloc")]
#[test]
fn a_restore_continues_only_with_the_same_arguments() {
    let source = Node::configured(&FEED);
    let mut client = source.connect();
    client.load_lines(30, |index| format!("RPUSH {index} {}", "x".repeat(100_000))).unwrap();
    let digest = client.ask("DEBUG DIGEST");
    let mut archive = Archive::start(source.address());

    let data = tempdir().unwrap();
    let target = Node::with(common::config_in(data.path(), &[("enable-debug-command", "yes")]));
    let mut restored = target.connect();
    let limit = number(&mut restored, "used_memory") + 2_000_000;
    restored.run(&format!("CONFIG SET maxmemory {limit}"));
    assert_fails(archive.restore(target.address(), ""), "OOM");
    assert!(restored.ask("LLEN 0").contains("LOADING"));

    // The restore keeps the time that was the latest when it began.
    let at = archive.flush_all();
    restored.expect(&[("CONFIG SET maxmemory 0", "OK"), ("DEBUG RELOAD", "OK")]);
    for options in [&at, "--cluster-pattern 1*", "--cluster-db-map 0:1"] {
        assert_fails(archive.restore(target.address(), options), "another archive, time");
    }
    assert!(archive.restore(target.address(), "").unwrap().contains("Continuing"));
    assert_eq!(restored.ask("DEBUG DIGEST"), digest);
}

#[test]
fn the_time_of_a_backup_reaches_all_nodes_and_survives_a_restart() {
    let mut members = start_cluster(2, &[]);
    let directory = tempdir().unwrap();
    let address = loopback(members[0].port());
    assert_fails(tool(&format!("backup {address} gs://bucket/nightly")), "Unsupported URL");
    assert_fails(tool(&format!("backup {address} s3://bucket/nightly")), "No S3 credentials");
    assert_fails(
        tool(&format!("archive {address} {}", directory.path().display())),
        "change-feed-size",
    );
    assert_eq!(members[0].info("backup_age_seconds"), "-1");

    tool(&format!("backup {address} {}", directory.path().display())).unwrap();
    let time = members[0].info("backup_last_time");
    assert_ne!(time, "0");
    wait_until("the other node knows", || members[1].info("backup_last_time") == time);

    members[1].stop();
    members[0].stop();
    members[0].start_again().unwrap();
    assert_eq!(members[0].info("backup_last_time"), time);
}
