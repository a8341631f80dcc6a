//! `redis-cli --cluster backup` and `--cluster restore`.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use common::cluster::{Member, start_cluster};
use common::program::{cli, free_port, loopback};
use common::tls::Authority;
use common::values::debug_node;
use common::{Client, Node, PATIENCE, configure, field, find_field, number, wait_until};
use harness::router::Router;
use redis_rust::{Cluster, Config};
use tempfile::tempdir;

const COUNTERS: usize = 24;
const LISTS: usize = 200;
const SECRET: &str = "a secret that is long enough for the bus";
const LIBRARY: &str = "#!lua name=orders\nredis.register_function('one', function() return 1 end)";
/// The permissions that the guide names.
const BACKUP_RIGHTS: &str = "+info +dbsize +replconf +replconf|backup +psync \
    +cluster|info +cluster|nodes +cluster|slots +cluster|shared";

/// Returns all that the client has printed.
pub fn run(mode: &str, port: u16, path: &Path, options: &str) -> Result<String, String> {
    let address = loopback(port).to_string();
    let mut args = vec!["--cluster", mode, &address, path.to_str().unwrap()];
    if mode == "backup" && !options.contains("--cluster-wait") {
        args.extend(["--cluster-wait", "20"]);
    }
    args.extend(options.split_whitespace());
    match cli(0, &args) {
        (0, out, error) => Ok(error + &out),
        (code, _, error) => {
            assert_eq!(code, 1, "{error}");
            Err(error)
        }
    }
}

/// A new server with the data of a backup.
pub fn restored(path: &Path) -> Node {
    let node = debug_node();
    run("restore", node.address().port(), path, "").unwrap();
    node
}

#[track_caller]
fn assert_fails(ended: Result<String, String>, words: &str) {
    assert!(ended.as_ref().is_err_and(|error| error.contains(words)), "{ended:?}");
}

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)
}

fn paths_in(folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()));
    paths.sort();
    paths
}

/// Runs `work` while a client counts up all counters in turn.
fn while_counting(node: SocketAddr, work: impl FnOnce() + Send) {
    let mut router = Router::new(vec![node], PATIENCE);
    let mut count = |round: u64| {
        for counter in 0..COUNTERS {
            let request = ["SET", &format!("counter:{counter}"), &round.to_string()];
            wait_until("a write", || router.call(&request).1.is_ok_and(|it| !it.is_error()));
        }
    };
    count(0);
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        (1..).take_while(|_| !worker.is_finished()).for_each(count);
    });
}

#[track_caller]
fn assert_one_moment(client: &mut Client) {
    let read = |counter| client.run(&format!("GET counter:{counter}")).text().parse().unwrap();
    let counts: Vec<u64> = (0..COUNTERS).map(read).collect();
    assert!(counts.iter().rev().is_sorted() && counts[0] - counts[COUNTERS - 1] <= 1, "{counts:?}");
}

fn start_shards(count: usize, directives: &[(&str, &str)]) -> Cluster {
    Cluster::with(count, 0, &configure(Config::default().standalone_port(0), directives)).unwrap()
}

fn standalone(cluster: &Cluster) -> SocketAddr {
    cluster.nodes()[0].standalone_address().unwrap()
}

fn cluster_number(node: SocketAddr, name: &str) -> u64 {
    let info = Client::connect(node).run("CLUSTER INFO").text();
    find_field(&info, name).unwrap().parse().unwrap()
}

#[test]
fn a_growing_cluster_is_saved_at_one_moment_and_restored_into_other_shapes() {
    let speed = "cluster-slot-migration-max-bandwidth";
    let (mut cluster, series) = (start_shards(3, &[(speed, "2kb")]), tempdir().unwrap());
    let nodes = Vec::from_iter(cluster.nodes().iter().map(|node| node.addresses()[0]));
    let (mut router, element) = (Router::new(nodes.clone(), PATIENCE), "x".repeat(5000));
    for list in 0..LISTS {
        assert!(router.call(&["RPUSH", &format!("list:{list}"), &element]).1.is_ok());
    }
    let back_up = || run("backup", nodes[0].port(), series.path(), "--cluster-keep 9").unwrap();
    while_counting(nodes[0], || {
        thread::scope(|scope| {
            scope.spawn(|| cluster.add(1).unwrap());
            let moves = |&node| cluster_number(node, "cluster_slot_migration_active_tasks") > 0;
            wait_until("slots move", || nodes.iter().any(moves));
            assert!(back_up().contains("shards: 3"));
            for &node in &nodes {
                assert_eq!(Client::connect(node).ask(&format!("CONFIG SET {speed} 0")), "OK");
                back_up();
            }
        });
        assert!(back_up().contains("shards: 4"));
    });
    drop(cluster);
    let check = |mut client: Client| {
        assert_one_moment(&mut client);
        assert_eq!(client.run("DBSIZE").int(), (LISTS + COUNTERS) as i64);
        for list in 0..LISTS {
            assert!(client.run(&format!("LRANGE list:{list} 0 -1")).texts() == [&*element]);
        }
    };
    let backups = paths_in(series.path());
    backups.iter().for_each(|backup| check(restored(backup).connect()));
    let five = start_shards(5, &[]);
    run("restore", standalone(&five).port(), &backups[0], "").unwrap();
    check(Client::connect(standalone(&five)));
}

#[test]
fn keys_that_a_migration_is_bringing_are_restored_once() {
    let members = start_cluster(2, &[("cluster-slot-migration-max-bandwidth", "100kb")]);
    let (mut source, folder) = (members[0].connect(), tempdir().unwrap());
    // The migration does not end in time, and its snapshot does not fit into buffers.
    source.load_lines(400, |it| format!("RPUSH {{b}}{it} {}", "x".repeat(50_000))).unwrap();
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", members[1].id());
    source.expect(&[("CONFIG SET rdbcompression no", "OK"), (&migrate, "OK")]);
    let keys_arrive = || members[1].cluster_info("cluster_slot_migration_hidden_keys") != "0";
    wait_until("keys arrive", keys_arrive);
    run("backup", members[0].port(), folder.path(), "").unwrap();
    assert!(keys_arrive());
    let node = restored(folder.path());
    let mut client = node.connect();
    (0..400).for_each(|it| assert_eq!(client.run(&format!("LLEN {{b}}{it}")).int(), 1));
}

/// Lets a node announce the port of a proxy. The proxy delays the first PSYNC until the node has
/// taken writes again.
fn delay_first_snapshot(member: &Member) {
    static HAS_DELAYED: AtomicBool = AtomicBool::new(false);
    let (listener, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), loopback(member.port()));
    let port = listener.local_addr().unwrap().port();
    assert_eq!(member.connect().ask(&format!("CONFIG SET cluster-announce-port {port}")), "OK");
    let relay = move |mut client: TcpStream| -> io::Result<()> {
        let (mut server, mut bytes) = (TcpStream::connect(node)?, [0; 1024]);
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        while let count @ 1.. = client.read(&mut bytes)? {
            let is_sync = bytes[..count].windows(5).any(|it| it == b"PSYNC");
            if is_sync && !HAS_DELAYED.swap(true, Ordering::Relaxed) {
                let changes = || number(&mut Client::connect(node), "rdb_changes_since_last_save");
                let before = changes();
                wait_until("further writes", || changes() > before + 2 * COUNTERS as u64);
            }
            server.write_all(&bytes[..count])?;
        }
        server.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|it| _ = thread::spawn(move || relay(it)));
    });
}

#[test]
fn a_snapshot_that_begins_after_the_pause_is_not_used() {
    let (members, folder) = (start_cluster(2, &[]), tempdir().unwrap());
    delay_first_snapshot(&members[1]);
    let (port, mut output) = (members[1].port(), String::new());
    while_counting(loopback(port), || output = run("backup", port, folder.path(), "").unwrap());
    assert_one_moment(&mut restored(folder.path()).connect());
    assert!(output.contains("ended too early"), "{output}");
}

#[test]
fn each_pause_belongs_to_its_origin() {
    let (members, folder) = (start_cluster(2, &[]), tempdir().unwrap());
    let (mut operator, mut backup) = (members[0].connect(), members[0].connect());
    operator.expect(&[("CLIENT PAUSE 100000 WRITE", "OK")]);
    run("backup", members[0].port(), folder.path(), "").unwrap();
    assert!(number(&mut operator, "paused_timeout_milliseconds") > 50_000);
    assert_eq!(members[1].info("paused_reason"), "none");
    // A slow machine may need more than the second that the pause lasts.
    wait_until("a pause outlasts the commands of others", || {
        backup.run("REPLCONF BACKUP PAUSE");
        operator.run("CLIENT UNPAUSE");
        operator.run("REPLCONF BACKUP RESUME").is_error()
            && operator.run("REPLCONF BACKUP PAUSE").is_error()
            && backup.ask("REPLCONF BACKUP RESUME") == "OK"
    });
}

#[test]
fn an_open_slot_prevents_a_backup() {
    let (members, folder) = (start_cluster(2, &[]), tempdir().unwrap());
    members[1].connect().run(&format!("CLUSTER SETSLOT 0 IMPORTING {}", members[0].id()));
    assert_fails(run("backup", members[0].port(), folder.path(), "--cluster-wait 0"), "is open");
}

#[test]
fn a_write_that_is_not_committed_is_not_saved() {
    let primary =
        Node::configured(&[("min-replicas-to-ack", "1"), ("repl-diskless-sync-delay", "0")]);
    let (replica, port, folder) = (Node::start(), primary.address().port(), tempdir().unwrap());
    let (mut writer, mut admin) = (primary.connect(), primary.connect());
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {port}"));
    wait_until("a commit", || writer.ask("SET committed 1") == "OK");
    replica.connect().run("CLIENT PAUSE 100000 WRITE");
    writer.send_line("SET doubtful 1");
    wait_until("the write has run", || field(&mut admin, "db0").starts_with("keys=2"));
    admin.run("CONFIG SET min-replicas-max-lag 1");
    assert_fails(run("backup", port, folder.path(), "--cluster-wait 0"), "NOREPLICAS");
    assert!(paths_in(folder.path()).is_empty());
    replica.connect().run("CLIENT UNPAUSE");
    run("backup", port, folder.path(), "").unwrap();
}

#[test]
fn snapshots_of_redis_and_valkey_survive_a_restore_and_a_backup() {
    let describe = fs::read_to_string(data("moving/describe.lua")).unwrap();
    let contents = |node: &Node| {
        let mut client = node.connect();
        wait_until("the load ends", || field(&mut client, "loading") == "0");
        let keys = client.call(&["EVAL", &describe, "0"]).texts();
        (keys, client.ask("DEBUG DIGEST"), client.ask("FUNCTION LIST WITHCODE"))
    };
    for name in [
        "rdb/strings-7.2.rdb",
        "fixtures/redis-7.2/all-types.rdb",
        "moving/redis-8.8/dump.rdb",
        "moving/valkey-9.1/dump.rdb",
    ] {
        let (dir, folder) = (tempdir().unwrap(), tempdir().unwrap());
        fs::copy(data(name), dir.path().join("dump.rdb")).unwrap();
        let directives = [("save", "3600 1"), ("enable-debug-command", "yes")];
        let loaded = Node::with(common::config_in(dir.path(), &directives));
        let first = restored(&data(name));
        run("backup", first.address().port(), folder.path(), "").unwrap();
        assert_eq!(contents(&restored(folder.path())), contents(&loaded), "{name}");
    }
}

#[test]
fn a_corrupt_backup_is_refused_before_anything_is_written() {
    let (members, folder) = (start_cluster(2, &[]), tempdir().unwrap());
    members[0].connect().call(&["FUNCTION", "LOAD", LIBRARY]);
    members[0].connect().expect(&[("SET b 1", "OK")]);
    run("backup", members[0].port(), folder.path(), "").unwrap();
    let target = Node::start();
    let refuse = |path: &Path| {
        assert_fails(run("restore", target.address().port(), path, ""), "Nothing was written");
        assert_eq!(number(&mut target.connect(), "rdb_changes_since_last_save"), 0);
    };
    let other = fs::read(data("rdb/strings-7.2.rdb")).unwrap();
    for path in paths_in(folder.path()) {
        let whole = fs::read(&path).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for damaged in [&flipped, &whole[..whole.len() - 1], &[]] {
            fs::write(&path, damaged).unwrap();
            refuse(folder.path());
            refuse(&path);
        }
        fs::write(&path, &other).unwrap();
        refuse(folder.path());
        fs::remove_file(&path).unwrap();
        refuse(folder.path());
        fs::write(&path, whole).unwrap();
    }
    refuse(&data("moving/unsupported/dump.rdb"));
    let (address, file) = (target.address().to_string(), folder.path().join("shard-0.rdb"));
    let file = file.to_str().unwrap();
    assert!(cli(0, &["--cluster", "restore", &address, file, file]).2.contains("Two files"));
    restored(folder.path()).connect().expect(&[("FCALL one 0", "(integer) 1"), ("GET b", "\"1\"")]);
}

#[test]
fn an_unsuitable_target_is_an_error() {
    let restore = |port| run("restore", port, &data("rdb/strings-7.2.rdb"), "");
    assert_fails(restore(Member::start(&[]).port()), "needs its standalone-port");
    let node = Node::configured(&[("databases", "7")]);
    assert_fails(restore(node.address().port()), "keys in database 7.\nNothing was written");
    let (mut client, folder) = (node.connect(), tempdir().unwrap());
    client.run("SELECT 3");
    client.load_lines(50, |it| format!("SETEX {it} 3600 {}", "x".repeat(50_000))).unwrap();
    assert_fails(restore(node.address().port()), "not empty");
    run("backup", node.address().port(), folder.path(), "").unwrap();
    // Without jemalloc, `used_memory` lags behind, so this short restore would not hit the limit.
    let policies = [("noeviction", "OOM"), ("volatile-lru", "of 50 keys")];
    for (policy, words) in if cfg!(feature = "jemalloc") { &policies[..] } else { &[] } {
        let small = Node::configured(&[("maxmemory-policy", policy)]);
        let limit = number(&mut small.connect(), "used_memory") + 1_500_000;
        small.connect().run(&format!("CONFIG SET maxmemory {limit}"));
        assert_fails(run("restore", small.address().port(), folder.path(), ""), words);
    }
}

#[test]
fn a_series_keeps_its_newest_backups_and_all_other_files() {
    let (node, series) = (Node::start(), tempdir().unwrap());
    let (port, series) = (node.address().port(), series.path());
    for name in ["2020-01-01T00-00-00.000Z", "other"] {
        fs::create_dir(series.join(name)).unwrap();
        fs::write(series.join(name).join("shard-0.rdb"), "REDIS").unwrap();
    }
    assert_fails(run("backup", port, &series.join("other"), ""), "not empty");
    for _ in 0..3 {
        node.connect().run("INCR backups");
        run("backup", port, series, "--cluster-keep 2").unwrap();
    }
    let [older, newer, other] = &paths_in(series)[..] else { panic!("{:?}", paths_in(series)) };
    node.connect().run("ACL SETUSER default -psync");
    assert_fails(run("backup", port, series, "--cluster-keep 1"), "NOPERM");
    assert_eq!(
        [older, newer].map(|it| restored(it).connect().run("GET backups").text()),
        ["2", "3"]
    );
    assert!(other.join("shard-0.rdb").exists());
    assert_fails(
        run("restore", Node::start().address().port(), series, ""),
        newer.to_str().unwrap(),
    );
}

#[test]
fn all_connections_use_the_credentials_and_tls() {
    let (authority, folder) = (Authority::new(), tempdir().unwrap());
    let files = authority.directives();
    let mut directives = Vec::from_iter(files.iter().map(|(name, path)| (*name, &**path)));
    directives.push(("cluster-secret", SECRET));
    let (members, target) = (start_cluster(2, &directives), Node::configured(&directives[..3]));
    let protect = |mut admin: Client, rights: &str| {
        let port = free_port();
        admin.expect(&[
            (&format!("CONFIG SET tls-port {port}"), "OK"),
            (&format!("ACL SETUSER saver on >secret {rights}"), "OK"),
            ("ACL SETUSER default off", "OK"),
        ]);
        port
    };
    members[1].connect().expect(&[("SET a 1", "OK")]);
    let ports = Vec::from_iter(members.iter().map(|it| protect(it.connect(), BACKUP_RIGHTS)));
    let [certificate, key, ca] =
        ["client.crt", "client.key", "ca.crt"].map(|it| authority.path(it));
    let tls = format!("--tls --cert {certificate} --key {key} --cacert {ca}");
    assert_fails(run("backup", ports[0], folder.path(), &tls), "NOAUTH");
    let login = format!("{tls} --user saver --pass secret");
    run("backup", ports[0], folder.path(), &login).unwrap();
    let report = run("restore", protect(target.connect(), "+@all ~*"), folder.path(), &login);
    assert!(report.unwrap().contains("keys: 1,"));
}

#[test]
fn unsharded_databases_are_saved_and_restored() {
    let (cluster, folder) = (start_shards(2, &[]), tempdir().unwrap());
    let (mut client, port) = (Client::connect(standalone(&cluster)), standalone(&cluster).port());
    for db in 0..4 {
        client.expect(&[(&format!("SELECT {db}"), "OK"), (&format!("MSET a {db} b {db}"), "OK")]);
    }
    assert_fails(run("backup", port, folder.path(), ""), "needs the ordinary port");
    run("backup", cluster.nodes()[0].addresses()[0].port(), folder.path(), "").unwrap();
    client.expect(&[("FLUSHALL", "OK"), ("SET a 0", "OK")]);
    assert_fails(run("restore", port, folder.path(), ""), "not empty");
    client.expect(&[("FLUSHALL", "OK")]);
    run("restore", port, folder.path(), "").unwrap();
    for db in ["0", "1", "2", "3"] {
        client.call(&["SELECT", db]);
        assert_eq!(client.run("MGET a b").texts(), [db, db]);
    }
}

#[test]
fn users_and_directives_are_restored_only_on_request() {
    let (cluster, folder) = (start_shards(2, &[("cluster-secret", SECRET)]), tempdir().unwrap());
    let mut source = Client::connect(standalone(&cluster));
    assert_eq!(source.call(&["FUNCTION", "LOAD", LIBRARY]).text(), "orders");
    source.expect(&[
        ("ACL SETUSER app on >secret ~app:* +@read (+set ~log:*)", "OK"),
        ("ACL SETUSER former on", "OK"),
        ("ACL DELUSER former", "(integer) 1"),
        ("CONFIG SET maxmemory-policy volatile-lru", "OK"),
    ]);
    run("backup", cluster.nodes()[1].addresses()[0].port(), folder.path(), "").unwrap();
    let other = start_shards(1, &[("cluster-secret", SECRET)]);
    let mut target = Client::connect(standalone(&other));
    target.expect(&[("ACL SETUSER former on", "OK"), ("ACL SETUSER app >other +@all", "OK")]);
    let state = |it: &mut Client| (it.ask("ACL LIST"), it.ask("CONFIG GET maxmemory-policy"));
    let restore = |options| run("restore", standalone(&other).port(), folder.path(), options);
    let before = state(&mut target);
    assert!(restore("").unwrap().contains("users were left out"));
    assert_eq!((state(&mut target), target.run("FCALL one 0").int()), (before, 1));
    restore("--cluster-users --cluster-directives").unwrap();
    assert_eq!(state(&mut target), state(&mut source));
}

/// A backup with a library, and with keys in the databases 0 and 1.
fn backup_of_two_databases() -> tempfile::TempDir {
    let source = debug_node();
    source.connect().call(&["FUNCTION", "LOAD", LIBRARY]);
    source.connect().expect(&[
        ("FT.CREATE index SCHEMA title TEXT", "OK"),
        ("RPUSH job:todo a b", "(integer) 2"),
        ("SET job:count 2 PXAT 9999999999999", "OK"),
        ("SET page saved", "OK"),
        ("SELECT 1", "OK"),
        ("SET other 1", "OK"),
    ]);

    let folder = tempdir().unwrap();
    run("backup", source.address().port(), folder.path(), "").unwrap();
    folder
}

#[test]
fn a_restore_maps_databases_selects_keys_and_merges() {
    let folder = backup_of_two_databases();
    let cluster = start_shards(2, &[]);
    let mut client = Client::connect(standalone(&cluster));
    let restore = |options: &str| {
        let options = format!("--cluster-db-map 0:1,1:0 {options}");
        run("restore", standalone(&cluster).port(), folder.path(), &options).unwrap()
    };

    restore("");
    client.expect(&[("KEYS *", r#"["other"]"#), ("SELECT 1", "OK"), ("DBSIZE", "(integer) 3")]);
    assert_eq!(client.run("FT._LIST").texts(), ["index"]);

    client.call(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace("return 1", "return 2")]);
    client.expect(&[
        ("LPOP job:todo", "\"a\""),
        ("DEL job:count", "(integer) 1"),
        ("MSET page new own 1", "OK"),
    ]);
    let report = restore("--cluster-merge keep");
    assert!(report.contains("keys: 1,") && report.contains("kept: 3"), "{report}");
    client.expect(&[
        ("LLEN job:todo", "(integer) 1"),
        ("PEXPIRETIME job:count", "(integer) 9999999999999"),
    ]);

    assert!(restore("--cluster-merge replace --cluster-pattern job:*").contains("keys: 2,"));
    client.expect(&[
        ("LRANGE job:todo 0 -1", r#"["a", "b"]"#),
        ("MGET page own", r#"["new", "1"]"#),
        ("FCALL one 0", "(integer) 2"),
    ]);
}

#[test]
fn options_without_an_effect_are_refused() {
    let folder = backup_of_two_databases();
    let target = debug_node();
    let port = target.address().port();
    for (mode, options, words) in [
        ("restore", "-n 1", "--cluster-db-map"),
        ("restore", "-p 1", "does not apply"),
        ("restore", "--cluster-keep 1", "does not apply"),
        ("restore", "--insecure", "needs --tls"),
        ("restore", "--cluster-merge keep --cluster-merge replace", "twice"),
        ("restore", "--cluster-db-map 0", "Invalid database mapping"),
        ("restore", "--cluster-db-map 5:6", "has only"),
        ("restore", "--cluster-db-map 0:1", "Two databases"),
        ("restore", "--cluster-db-map 1:16", "out of range"),
        ("restore", "--cluster-db-map 1:none --cluster-pattern other", "no key"),
        ("backup", "-n 0", "all databases"),
        ("backup", "--cluster-pattern a", "does not apply"),
    ] {
        assert_fails(run(mode, port, folder.path(), options), words);
    }

    let file = folder.path().join("shard-0.rdb");
    assert_fails(run("restore", port, &file, "--cluster-users"), "no users");
    target.connect().expect(&[("DBSIZE", "(integer) 0")]);
}
