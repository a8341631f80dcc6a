//! What happens around a busy script. A script is all or nothing, and nothing runs inside it.

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::program::{Program, free_port};
use common::replica::Replica;
use common::tls::{self, Authority};
use common::{Client, Node, config_in, configure, field, wait_until};
use redis_rust::Config;

const BUSY_SOON: [&str; 4] = ["--busy-reply-threshold", "1", "--repl-diskless-sync-delay", "0"];

/// Lua code that loops until [`release`] is called.
const WAIT: &str =
    "while not redis.call('INFO', 'errorstats'):find('NOPROTO') do for _ = 1, 1e5 do end end";

/// Ends the loop of [`WAIT`]. HELLO is one of the few commands that run during a busy script.
fn release(client: &mut Client) {
    assert!(client.ask("HELLO 9").contains("NOPROTO"));
}

fn wait_until_busy(client: &mut Client) {
    wait_until("the script is busy", || client.ask("PING").contains("BUSY"));
}

/// A script that moves 100 from one key to another, and waits between the two writes.
fn transfer() -> String {
    format!("redis.call('DECRBY', '{{la2}}a', 100) {WAIT} redis.call('INCRBY', '{{la2}}b', 100)")
}

fn accounts(client: &mut Client) -> Vec<String> {
    wait_until("the data is loaded", || field(client, "loading") == "0");
    client.run("MGET {la2}a {la2}b").texts()
}

/// Starts the server, and a transfer that is busy after its first write.
fn busy_transfer(dir: &tempfile::TempDir, directives: &[&str]) -> (Program, Client, Replica) {
    let program = Program::start(dir.path(), &[&BUSY_SOON, directives].concat());
    let mut caller = program.connect();
    caller.expect(&[("MSET {la2}a 100 {la2}b 0", "OK"), ("SAVE", "OK")]);
    let replica = Replica::sync(program.address());
    caller.send(&["EVAL", &transfer(), "0"]);
    wait_until_busy(&mut program.connect());
    (program, caller, replica)
}

#[test]
fn a_shutdown_that_saves_no_snapshot_drops_the_whole_script() {
    let directives = ["--appendonly", "yes", "--save", ""];
    for by_signal in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (mut program, mut caller, replica) = busy_transfer(&dir, &directives);
        caller.send(&["SET", "{la2}a", "pipelined"]);
        match by_signal {
            true => program.signal("TERM"),
            false => program.connect().send(&["SHUTDOWN", "NOSAVE"]),
        }
        assert_eq!(program.end().code(), Some(0));
        assert!(caller.try_read().is_err(), "the script has a reply");
        assert!(!replica.rest().contains("la2"));
        let program = Program::start(dir.path(), &directives);
        assert_eq!(accounts(&mut program.connect()), ["100", "0"]);
    }
}

#[test]
fn shutdown_nosave_drops_the_transaction_around_the_script() {
    let dir = tempfile::tempdir().unwrap();
    let directives = [&BUSY_SOON[..], &["--appendonly", "yes", "--save", "3600 1"]].concat();
    let mut program = Program::start(dir.path(), &directives);
    let mut caller = program.connect();
    caller.expect(&[("MSET {la2}a 100 {la2}b 0", "OK"), ("SAVE", "OK"), ("MULTI", "OK")]);
    caller.run("DECRBY {la2}a 100");
    caller.call(&["EVAL", WAIT, "0"]);
    caller.run("FLUSHALL");
    caller.send(&["EXEC"]);
    wait_until_busy(&mut program.connect());
    program.connect().send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(program.end().code(), Some(0));
    for appendonly in ["yes", "no"] {
        let program = Program::start(dir.path(), &["--appendonly", appendonly]);
        assert_eq!(accounts(&mut program.connect()), ["100", "0"]);
    }
}

#[test]
fn a_shutdown_that_saves_waits_for_a_script_that_has_written() {
    let dir = tempfile::tempdir().unwrap();
    let (mut program, _caller, mut replica) = busy_transfer(&dir, &["--shutdown-timeout", "0"]);
    program.signal("TERM");
    let log = || common::program::log_in(dir.path());
    wait_until("the signal has arrived", || log().contains("Received SIGTERM"));
    release(&mut program.connect());
    assert_eq!(program.end().code(), Some(0));
    replica.expect(&["MULTI", "SELECT 0", "DECRBY {la2}a 100", "INCRBY {la2}b 100", "EXEC"]);
    assert_eq!(accounts(&mut Program::start(dir.path(), &[]).connect()), ["0", "100"]);
}

fn library() -> String {
    format!(
        "#!lua name=l\nredis.register_function{{function_name='f', flags={{'no-writes'}}, \
         callback=function() local before = redis.call('GET', 'k') {WAIT} \
         return {{before, redis.call('GET', 'k')}} end}}"
    )
}

#[test]
fn a_signal_during_a_function_keeps_the_libraries() {
    let dir = tempfile::tempdir().unwrap();
    let mut program = Program::start(dir.path(), &BUSY_SOON);
    let mut caller = program.connect();
    caller.call(&["FUNCTION", "LOAD", &library()]);
    caller.send(&["FCALL_RO", "f", "0"]);
    wait_until_busy(&mut program.connect());
    program.signal("TERM");
    assert_eq!(program.end().code(), Some(0));
    let program = Program::start(dir.path(), &[]);
    assert_eq!(program.connect().run("FUNCTION LIST").items().len(), 1);
}

#[test]
fn no_write_is_acknowledged_after_the_final_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut program = Program::start(dir.path(), &[]);
    let (mut closer, mut writer) = (program.connect(), program.connect());
    closer.run("PING");
    writer.run("PING");
    // Both requests arrive in one event-loop iteration.
    program.signal("STOP");
    closer.send(&["SHUTDOWN"]);
    writer.send(&["SET", "late", "1"]);
    program.signal("CONT");
    program.end();
    let is_acknowledged = writer.try_read().is_ok();
    let is_saved = Program::start(dir.path(), &[]).connect().run("EXISTS late").int() == 1;
    assert!(is_saved || !is_acknowledged);
}

#[test]
fn a_new_tls_connection_can_kill_a_script() {
    let (authority, port) = (Authority::new(), free_port());
    let node = Node::with(authority.config(port).set("busy-reply-threshold", "1").unwrap());
    let mut caller = node.connect();
    caller.send(&["EVAL", "while true do end", "0"]);
    wait_until_busy(&mut node.connect());
    let mut killer = authority.connect(port, Some("client"));
    assert_eq!(tls::ask(&mut killer, "SCRIPT KILL\r\n", "+OK\r\n").unwrap(), "+OK\r\n");
    assert!(caller.read().error().contains("killed by user"));
}

fn node(directives: &[(&str, &str)]) -> (Node, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let fixed = [("busy-reply-threshold", "1"), ("repl-diskless-sync-delay", "0"), ("save", "")];
    (Node::with(configure(config_in(dir.path(), &fixed), directives)), dir)
}

#[test]
fn a_full_synchronization_waits_for_a_function() {
    let (primary, _dir) = node(&[("repl-diskless-sync-delay", "1000")]);
    let (replica, _dir) = node(&[("repl-diskless-load", "swapdb")]);
    let (mut writer, mut caller, mut other) =
        (primary.connect(), replica.connect(), replica.connect());
    writer.run("SET k new");
    caller.run("SET k old");
    caller.call(&["FUNCTION", "LOAD", &library()]);
    caller.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the replica asks", || field(&mut writer, "connected_slaves") == "1");
    caller.send(&["FCALL_RO", "f", "0"]);
    wait_until_busy(&mut other);
    writer.run("CONFIG SET repl-diskless-sync-delay 0");
    wait_until("the snapshot is sent", || field(&mut writer, "slave0").contains("online"));
    // Each reply takes an event-loop iteration on the replica.
    (0..200).for_each(|_| wait_until_busy(&mut other));
    release(&mut other);
    assert_eq!(caller.read().texts(), ["old", "old"]);
    wait_until("the replica has the data", || other.ask("GET k") == "\"new\"");
    assert!(other.run("FUNCTION LIST").items().is_empty());
}

#[test]
fn writes_before_a_script_reach_the_replicas_while_it_is_busy() {
    let (node, _dir) = node(&[]);
    let mut replica = Replica::sync(node.address());
    let mut caller = node.connect();
    let requests = [common::encode(&["SET", "k", "v"]), common::encode(&["EVAL", WAIT, "0"])];
    caller.send_raw(&requests.concat());
    replica.expect(&["SELECT 0", "SET k v"]);
    wait_until_busy(&mut node.connect());
}

#[test]
fn the_slots_do_not_change_inside_a_script() {
    let settings = [("busy-reply-threshold", "1")];
    let members = start_cluster(2, &settings);
    wait_for_cluster(&members);
    let (mut caller, mut other) = (members[0].connect(), members[0].connect());
    caller.run("MSET {la2}a 100 {la2}b 0");
    caller.send(&["EVAL", &transfer(), "0"]);
    wait_until_busy(&mut other);
    let mut taker = members[1].connect();
    taker.expect(&[(&format!("CLUSTER SETSLOT 0 NODE {}", members[1].id()), "OK")]);
    // The second answer shows that the busy node has got the claim.
    let pongs = |member: &Member| member.cluster_info("cluster_stats_messages_pong_received");
    let pongs = || pongs(&members[1]).parse::<u64>().unwrap();
    let before = pongs();
    wait_until("the busy node answers pings", || pongs() >= before + 2);
    release(&mut other);
    assert!(!caller.read().is_error());
    wait_until("the slot has moved", || other.ask("GET {la2}a").contains("MOVED"));
}

#[test]
fn an_embedded_node_stops_during_an_endless_script() {
    let node = Node::with(Config::default().set("busy-reply-threshold", "1").unwrap());
    let mut caller = node.connect();
    caller.send(&["EVAL", &transfer(), "0"]);
    wait_until_busy(&mut node.connect());
    node.stop();
}
