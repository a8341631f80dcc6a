//! Every request runs as one unit. While the request runs, no key expires, and other clients do not
//! see its changes, even if they are served meanwhile.

use common::values::debug_node;
use common::{Client, Node, wait_until};
use redis_rust::Config;

/// Sends a script that takes longer than busy-reply-threshold, and waits until it is busy.
fn begin_busy(admin: &mut Client, runner: &mut Client, script: &str) {
    admin.run("CONFIG SET busy-reply-threshold 10");
    runner.send(&["EVAL", script, "0"]);
    wait_until("the script is busy", || admin.run("PING").is_error());
}

/// Returns Lua code that waits for `ms` milliseconds. The inner loop is long, because the node
/// serves other clients only after a number of instructions.
fn wait_ms(ms: u32) -> String {
    format!(
        "local function us() local t = redis.call('time') return t[1] * 1000000 + t[2] end \
         local first = us() repeat for i = 1, 10000 do end until us() - first > {ms}000 "
    )
}

#[test]
fn a_client_gets_the_messages_of_its_own_busy_script() {
    let node = Node::start();
    for mut admin in [node.connect(), node.connect_resp3()] {
        let mut runner = node.connect_resp3();
        runner.run("SUBSCRIBE news");
        let script = "redis.call('publish', 'news', 'mine') while true do end";
        begin_busy(&mut admin, &mut runner, script);
        admin.expect(&[("SCRIPT KILL", "OK"), ("PING", "PONG"), ("PING", "PONG")]);
        assert!(runner.read().is_error());
        assert_eq!(runner.read().texts(), ["message", "news", "mine"]);
    }
}

#[test]
fn a_client_that_disconnects_during_its_busy_script_is_closed_after_it() {
    let node = Node::start();
    let mut admin = node.connect();
    let mut runner = node.connect();
    begin_busy(&mut admin, &mut runner, "while true do end");
    drop(runner);
    for _ in 0..10 {
        assert!(admin.run("PING").is_error());
    }
    admin.expect(&[("SCRIPT KILL", "OK"), ("PING", "PONG")]);
    wait_until("the client is gone", || admin.run("CLIENT LIST").text().lines().count() == 1);
}

#[test]
fn a_script_can_wait_with_time() {
    let node = Node::start();
    let (mut admin, mut runner) = (node.connect(), node.connect());
    let script = format!(
        "redis.call('set', 'k', 'v', 'px', 1) {} return redis.call('exists', 'k')",
        wait_ms(100)
    );
    begin_busy(&mut admin, &mut runner, &script);
    // TIME advances in a long script, but no key expires before the script ends.
    assert_eq!(runner.read().int(), 1);
    admin.expect(&[("GET k", "(nil)")]);
    // BUSY replies to other clients do not count as failures of the script.
    let stats = admin.run("INFO commandstats").text();
    let line = stats.lines().find(|line| line.starts_with("cmdstat_eval:")).expect("a line");
    assert!(line.ends_with("rejected_calls=0,failed_calls=0"), "{line}");
}

#[test]
fn time_is_fixed_in_exec() {
    let node = debug_node();
    let mut client = node.connect();
    client.run("SET k 5 PX 10");
    client.run("MULTI");
    for line in ["TIME", "PTTL k", "DEBUG SLEEP 0.02", "TIME", "PTTL k", "INCR k"] {
        client.run(line);
    }
    let replies = client.run("EXEC");
    let replies = replies.items();
    // On a busy machine, the key may expire before EXEC.
    let expected = if replies[1].int() < 0 { 1 } else { 6 };
    assert_eq!((&replies[0], &replies[1]), (&replies[3], &replies[4]));
    assert_eq!(replies[5].int(), expected);
    client.expect(&[("GET k", if expected == 6 { "(nil)" } else { "\"1\"" })]);
}

#[test]
fn monitor_shows_the_time_of_each_command_of_a_script() {
    let node = Node::start();
    let (mut monitor, mut client) = (node.connect(), node.connect());
    monitor.run("MONITOR");
    let script = "redis.call('get', 'a') for i = 1, 1000000 do end redis.call('get', 'b')";
    client.call(&["EVAL", script, "0"]);
    let times: Vec<String> = (0..3)
        .map(|_| monitor.read().text().split(' ').next().expect("a time").to_owned())
        .collect();
    assert!(times.is_sorted() && times[1] < times[2], "{times:?}");
}

#[test]
fn changes_of_a_busy_script_reach_the_aof_as_a_whole() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = Config::default().dir(dir.path()).expect("a directory");
    let node = Node::with(config.set("appendonly", "yes").expect("a directive"));
    let (mut admin, mut runner) = (node.connect(), node.connect());
    let script = format!(
        "redis.call('set', 'first', 1) {} redis.call('set', 'last', 2) return 'done'",
        wait_ms(500)
    );
    begin_busy(&mut admin, &mut runner, &script);
    // Other clients run commands during the script.
    admin.expect(&[("WATCH k", "OK"), ("UNWATCH", "OK")]);
    assert!(admin.run("PING").is_error());
    assert_eq!(runner.read().text(), "done");
    node.stop();
    let path = dir.path().join("appendonlydir/appendonly.aof.1.incr.aof");
    let text = std::fs::read_to_string(path).expect("a file");
    let words: Vec<&str> = text.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
    assert_eq!(words.join(" "), "MULTI SELECT 0 set first 1 set last 2 EXEC");
}
