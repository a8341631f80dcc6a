//! `redis-cli --cluster demote`, `follow` and `promote`.

use std::fs::{self, File};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;

use common::program::{Program, binary, cli, free_port, log_in, loopback};
use common::tls::Authority;
use common::values::{converse, edit_module_types, fill_module_types};
use common::{Client, Node, PATIENCE, config_in, configure, poll, wait_until};
use redis_rust::{Cluster, Config, Server};
use tempfile::{TempDir, tempdir};

const FEED: [(&str, &str); 2] = [("change-feed-size", "16mb"), ("enable-debug-command", "yes")];
const LIBRARY: &str = "#!lua name=orders\nredis.register_function('one', function() return 1 end)";
/// The permissions that the guide names.
const SOURCE_PERMISSIONS: &str =
    "%R~* +changes|read +changes|items +changes|state +info +cluster|slots +cluster|myid";

/// Runs `redis-cli --cluster`, and checks its exit code and a part of its output.
#[track_caller]
fn tool(line: &str, expected_code: i32, expected: &str) {
    let (code, out, error) =
        cli(0, &Vec::from_iter(["--cluster"].into_iter().chain(line.split(' '))));
    let output = error + &out;
    assert!(code == expected_code && output.contains(expected), "{line}: {code}: {output}");
}

#[track_caller]
fn demote(address: SocketAddr) {
    tool(&format!("demote {address}"), 0, "Demoted");
}

struct Follower {
    program: Program,
    directory: TempDir,
}

impl Follower {
    fn start(standby: SocketAddr, source: SocketAddr, options: &str) -> Follower {
        let directory = tempdir().unwrap();
        let log = File::create(directory.path().join("log")).unwrap();
        let line = format!("--cluster follow {standby} --cluster-from {source} {options}");

        let mut command = Command::new(binary());
        command.arg0("redis-cli").args(line.split_whitespace()).current_dir(&directory);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        Follower { program: Program::spawn(&mut command, 0).unwrap(), directory }
    }

    #[track_caller]
    fn wait_for(&self, text: &str) {
        let log = || log_in(self.directory.path());
        assert!(poll(PATIENCE, || log().find(text)).is_some(), "no {text:?} in:\n{}", log());
    }

    #[track_caller]
    fn wait_until_complete(&self) {
        self.wait_for("Complete slots: 16384");
    }
}

#[track_caller]
fn wait_for_reply(client: &mut Client, line: &str, expected: &str) {
    wait_until(line, || client.ask(line).contains(expected));
}

/// Returns a cluster and its proxy mode address.
fn start_cluster(shards: usize) -> (Cluster, SocketAddr) {
    let cluster =
        Cluster::with(shards, 0, &configure(Config::default().standalone_port(0), &FEED)).unwrap();
    let address = cluster.nodes()[0].standalone_address().unwrap();
    (cluster, address)
}

#[test]
fn automation_demotes_only_a_new_deployment() {
    let node = Node::start();
    let mut client = node.connect();
    let demote_if_new = format!("demote {} --cluster-if-new", node.address());

    converse(&mut client, "SET key value");
    tool(&demote_if_new, 0, "was not demoted");
    client.expect(&[("FLUSHALL", "OK")]);
    tool(&demote_if_new, 0, "Demoted");

    tool(&format!("promote {}", node.address()), 0, "Promoted");
    tool(&demote_if_new, 0, "was not demoted");
    client.expect(&[("SET key value", "OK")]);
}

#[test]
fn two_followers_copy_and_follow_all_types_until_the_promotion() {
    let source = Node::configured(&FEED);
    let standby = Node::configured(&FEED);
    let mut writer = source.connect();
    let mut reader = standby.connect();
    fill_module_types(&mut writer);

    demote(standby.address());
    let followers = [(); 2].map(|()| Follower::start(standby.address(), source.address(), ""));
    followers[0].wait_until_complete();
    edit_module_types(&mut writer);
    converse(&mut writer, "SET moved 1\nMOVE moved 2\nSWAPDB 2 3\nSET last done");
    wait_for_reply(&mut reader, "GET last", "done");
    assert_eq!(reader.ask("DEBUG DIGEST"), writer.ask("DEBUG DIGEST"));

    tool(&format!("promote {}", standby.address()), 0, "may lack what the source wrote");
    tool(&format!("promote {}", standby.address()), 0, "already accepts writes");
    for mut follower in followers {
        assert!(follower.program.end().success());
    }
    tool(
        &format!("promote {} --cluster-from {}", standby.address(), source.address()),
        1,
        "Both sides accept writes",
    );
}

#[test]
fn a_unit_may_exceed_the_standbys_limits_for_clients() {
    let limits = ["proto-max-bulk-len", "client-query-buffer-limit", "maxmemory-clients"];
    let source = Node::configured(&FEED);
    let standby = Node::configured(&[&FEED[..], &limits.map(|name| (name, "1mb"))].concat());
    let mut writer = source.connect();
    let mut reader = standby.connect();
    let value = "x".repeat(2 * 1024 * 1024);
    writer.call(&["SET", "copied", &value]);

    demote(standby.address());
    let follower = Follower::start(standby.address(), source.address(), "");
    follower.wait_until_complete();
    writer.run("APPEND copied more");
    writer.call(&["MSET", "a", &value, "b", &value]);
    wait_until("the change", || reader.run("DBSIZE").int() == 3);
    assert_eq!(reader.ask("DEBUG DIGEST"), writer.ask("DEBUG DIGEST"));

    // A user without the permission for CHANGES APPLY can neither get nor inherit the exemption.
    converse(&mut reader, "ACL SETUSER app on nopass ~* +@all -changes|apply");
    converse(&mut reader, "CONFIG SET maxmemory-clients 0 proto-max-bulk-len 4mb");
    let state = "CHANGES STATE PACKED\r\n";
    let requests = format!("{state}AUTH app any\r\n{state}*1\r\n$3000000\r\n{value}");
    let mut socket = TcpStream::connect(standby.address()).unwrap();
    _ = socket.write_all(requests.as_bytes());
    wait_for_reply(&mut reader, "INFO stats", "client_query_buffer_limit_disconnections:1");
}

#[test]
fn a_standby_that_restarts_without_its_data_is_copied_again() {
    let source = Node::configured(&FEED);
    converse(&mut source.connect(), "SET a copied");
    let directory = tempdir().unwrap();
    let start = || Node::with(config_in(directory.path(), &[("save", "")]));
    demote(start().address());

    let standby = start();
    let mut client = standby.connect_loaded();
    assert!(client.ask("SET a 1").contains("READONLY"));
    assert!(client.ask("GET a").contains("LOADING"));
    tool(&format!("promote {}", standby.address()), 1, "--cluster-force");

    Follower::start(standby.address(), source.address(), "").wait_until_complete();
    assert_eq!(client.run("GET a").text(), "copied");
    tool(&format!("promote {}", standby.address()), 0, "Promoted");
    standby.stop();
    start().connect_loaded().expect(&[("SET a 1", "OK")]);
}

#[test]
fn a_standby_without_a_feed_gets_a_warning_about_the_failback() {
    let source = Node::configured(&FEED);
    let standby = Node::start();
    let warning = "has no change-feed-size";
    tool(&format!("demote {}", standby.address()), 0, warning);
    Follower::start(standby.address(), source.address(), "").wait_until_complete();
    tool(&format!("promote {} --cluster-from {}", standby.address(), source.address()), 0, warning);
}

#[test]
fn a_resync_overwrites_nothing_without_the_check_for_a_failback() {
    let settings = [FEED[0], ("cluster-node-timeout", "60000")];
    let mut members = common::cluster::start_cluster(2, &settings);
    let source = loopback(members[0].port());
    let standby = Node::configured(&FEED);
    converse(&mut standby.connect(), "SET b unreplicated");
    demote(standby.address());
    let assert_refused = |options: &str, reason| {
        let mut follower = Follower::start(standby.address(), source, options);
        follower.wait_for("Nothing was overwritten");
        follower.wait_for(reason);
        assert!(!follower.program.end().success());
        assert_eq!(standby.connect().run("GET b").text(), "unreplicated");
    };

    converse(&mut members[0].connect(), "ACL SETUSER default -changes|state");
    assert_refused("--cluster-resync", "NOPERM");

    converse(&mut members[0].connect(), "ACL SETUSER default +@all");
    let stopped = loopback(members[1].port()).to_string();
    members[1].stop();
    assert_refused("--cluster-resync --cluster-wait 0", &stopped);
}

#[test]
fn a_switchover_between_shapes_returns_without_a_copy() {
    let node = Node::configured(&FEED);
    let single = node.address();
    let (_cluster, sharded) = start_cluster(2);
    let mut first = node.connect();
    let mut second = Client::connect(sharded);

    demote(sharded);
    let switch = format!("promote {sharded} --cluster-from {single}");
    tool(&switch, 1, "No role was changed");
    Follower::start(sharded, single, "").wait_until_complete();
    converse(&mut first, "MSET a 1 b 2 c 3 d 4\nDEL c d\nFT.CREATE books SCHEMA title TEXT");

    // This is what a switchover leaves behind when it is killed halfway.
    demote(single);
    tool(&switch, 0, "with all changes");
    tool(&switch, 0, "already accepts writes");
    assert!(first.ask("SET a 9").contains("READONLY"));
    assert_eq!(second.run("FT._LIST").texts(), ["books"]);
    assert_eq!(second.run("INCR a").int(), 2);

    first.expect(&[("WATCH b", "OK")]);
    let follower = Follower::start(single, sharded, "");
    follower.wait_for("continuing 16384 slots");
    tool(&format!("promote {single} --cluster-from {sharded}"), 0, "with all changes");
    converse(&mut first, "MULTI\nINCR a\nDBSIZE");
    assert_eq!(first.run("EXEC"), [3, 2].into());

    // Proxy mode must not wait for a failover, which would exceed the client's timeout.
    for line in ["SET a 9", "SET b 9"] {
        assert!(second.ask(line).contains("READONLY"));
    }
}

#[test]
fn a_failback_saves_unreplicated_changes_and_holds_only_their_slots() {
    let (_old_cluster, old) = start_cluster(2);
    let node = Node::configured(&FEED);
    let new = node.address();
    let mut client = Client::connect(old);
    converse(&mut client, "MSET a 1 b 1");
    demote(new);
    Follower::start(new, old, "").wait_until_complete();

    tool(&format!("promote {new}"), 0, "Promoted");
    client.call(&["SET", "a", "only\nhere"]);
    converse(&mut node.connect(), "MSET a newer b newer");
    demote(old);
    tool(&format!("promote {new} --cluster-from {old}"), 1, "A failback saves them");

    let follower = Follower::start(old, new, "");
    follower.wait_for("Holding slot 15495");
    wait_for_reply(&mut client, "GET b", "newer");
    assert_eq!(client.run("GET a").text(), "only\nhere");
    let saved = fs::read_to_string(follower.directory.path().join("unreplicated-changes.txt"));
    assert_eq!(saved.unwrap(), "SELECT 0\n\"SET\" \"a\" \"only\\nhere\"\n");
    tool(&format!("promote {old}"), 1, "--cluster-force");

    converse(&mut client, "ACL SETUSER blind on nopass ~* +@all -changes|read");
    Follower::start(old, new, "--cluster-resync --user blind --pass any")
        .wait_for("Nothing was overwritten");

    let _repair = Follower::start(old, new, "--cluster-resync");
    wait_for_reply(&mut client, "GET a", "newer");
}

#[test]
fn a_source_that_restarts_empty_deletes_nothing_even_after_a_resync() {
    let port = free_port();
    let start_source = || {
        let config = configure(Config::default(), &FEED).port(port).bind(["127.0.0.1"]);
        Server::bind(config).unwrap().spawn()
    };
    let source = start_source();
    let standby = Node::start();
    let mut reader = standby.connect();
    converse(&mut Client::connect(loopback(port)), "SET a kept\nFT.CREATE books SCHEMA title TEXT");
    converse(&mut reader, "SET stale 1");

    tool(&format!("demote {}", standby.address()), 0, "keys: 1");
    let follower = Follower::start(standby.address(), loopback(port), "--cluster-resync");
    follower.wait_until_complete();
    drop(source);
    let _restarted = start_source();
    follower.wait_for("Holding 16384 slots");

    // The new library shows that the follower has seen the list without the index.
    Client::connect(loopback(port)).call(&["FUNCTION", "LOAD", LIBRARY]);
    wait_for_reply(&mut reader, "FUNCTION LIST", "orders");
    tool(
        &format!("promote {} --cluster-from {}", standby.address(), loopback(port)),
        1,
        "diverged",
    );
    assert_eq!(reader.run("FT._LIST").texts(), ["books"]);
    assert_eq!(reader.run("KEYS *").texts(), ["a"]);
}

#[test]
fn items_are_added_replaced_and_deleted() {
    let source = Node::configured(&FEED);
    let standby = Node::start();
    let mut reader = standby.connect();
    let index = |field| format!("FT.CREATE books SCHEMA {field} TEXT\nFT.ALIASADD shelf books");
    converse(
        &mut source.connect(),
        &(index("title") + "\nACL SETUSER app\nCONFIG SET timeout 777"),
    );
    converse(&mut reader, &(index("author") + "\nACL SETUSER former"));
    reader.call(&["FUNCTION", "LOAD", LIBRARY]);

    demote(standby.address());
    let mut follower = Follower::start(
        standby.address(),
        source.address(),
        "--cluster-users --cluster-directives",
    );
    wait_for_reply(&mut reader, "FT.INFO shelf", "title");
    wait_for_reply(&mut reader, "CONFIG GET timeout", "777");
    assert_eq!(reader.run("ACL USERS").texts(), ["app", "default"]);
    assert!(reader.run("FUNCTION LIST").items().is_empty());

    follower.program.signal("TERM");
    assert!(follower.program.end().success());
}

#[test]
fn a_follower_refuses_an_ordinary_target_itself_and_cross_slot_commands() {
    let source = Node::configured(&FEED);
    let (cluster, standby) = start_cluster(2);
    let peer = cluster.nodes()[1].addresses()[0];
    tool(&format!("follow {standby}"), 1, "--cluster-from");
    tool(&format!("follow {standby} --cluster-from {}", source.address()), 1, "not a standby");
    demote(standby);
    tool(&format!("follow {} --cluster-from {standby}", source.address()), 1, "first address");
    tool(&format!("follow {standby} --cluster-from {peer}"), 1, "same deployment");

    let mut follower = Follower::start(standby, source.address(), "");
    follower.wait_until_complete();
    converse(&mut source.connect(), "SET a 1\nRENAME a b");
    follower.wait_for("RENAME \"a\" \"b\" in database 0 spans several slots");
    assert!(!follower.program.end().success());
}

#[test]
fn the_source_has_its_own_credentials_and_certificates() {
    let authority = Authority::new();
    let source =
        Node::with(configure(configure(Config::default(), &FEED), &authority.directives()[..3]));
    let port = free_port();
    source.connect().expect(&[
        ("SET a copied", "OK"),
        (&format!("CONFIG SET tls-port {port}"), "OK"),
        (&format!("ACL SETUSER follower on >secret {SOURCE_PERMISSIONS}"), "OK"),
        ("ACL SETUSER default off", "OK"),
    ]);
    let standby = Node::start();
    demote(standby.address());

    let [certificate, key, ca, password] =
        ["client.crt", "client.key", "ca.crt", "password"].map(|name| authority.path(name));
    fs::write(&password, "secret\n").unwrap();
    let tls = format!(
        "--cluster-from-tls --cluster-from-cert {certificate} --cluster-from-key {key} \
         --cluster-from-cacert {ca}"
    );
    Follower::start(standby.address(), loopback(port), &tls).wait_for("REDISCLI_FROM_AUTH");

    let options = format!("{tls} --cluster-from-user follower --cluster-from-pass-file {password}");
    let _follower = Follower::start(standby.address(), loopback(port), &options);
    wait_for_reply(&mut standby.connect(), "GET a", "copied");
}
