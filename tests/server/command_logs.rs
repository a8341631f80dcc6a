//! COMMANDLOG and HOTKEYS. `redis-tests/suite/slowlog.tcl` covers the log of slow commands.

use common::{Client, Node, Reply, encode, wait_until};

/// Returns the measured value and the arguments of each entry.
fn entries(client: &mut Client, log: &str) -> Vec<(i64, String)> {
    let reply = client.run(&format!("COMMANDLOG GET -1 {log}"));
    let entry = |entry: &Reply| (entry.items()[2].int(), entry.items()[3].texts().join(" "));
    reply.items().iter().map(entry).collect()
}

#[test]
fn large_requests_and_replies_are_logged_by_default() {
    let node = Node::configured(&[("slowlog-entry-max-string-len", "4")]);
    let mut client = node.connect();
    let value = "v".repeat(1 << 20);
    let set = ["SET", "k", &value];
    client.call(&set);
    client.expect(&[("STRLEN k", "(integer) 1048576"), ("MULTI", "OK"), ("GET k", "QUEUED")]);
    client.run("EXEC");
    let shown = "SET k vvvv... (1048572 more bytes)".to_owned();
    assert_eq!(entries(&mut client, "large-request"), [(encode(&set).len() as i64, shown)]);
    assert_eq!(entries(&mut client, "LARGE-REPLY"), [((1 << 20) + 12, "GET k".to_owned())]);
    client.expect(&[
        ("COMMANDLOG RESET large-reply", "OK"),
        ("COMMANDLOG LEN large-reply", "(integer) 0"),
        ("COMMANDLOG LEN large-request", "(integer) 1"),
    ]);
    assert!(client.run("COMMANDLOG LEN large").error().starts_with("ERR type should be one of"));
}

#[test]
fn a_new_threshold_applies_at_once_and_secrets_stay_hidden() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("PING");
    client.run("CONFIG SET commandlog-request-larger-than 33 commandlog-large-request-max-len 2");
    for line in ["AUTH default secret", "SET key value", "SET key four"] {
        client.run(line);
    }
    let logged = [(33, "SET key value".to_owned()), (39, "AUTH (redacted) (redacted)".to_owned())];
    assert_eq!(entries(&mut client, "large-request"), logged);
    client.run("CONFIG SET commandlog-execution-slower-than 0 slowlog-entry-max-argc 2");
    client.run("MGET a b");
    assert_eq!(entries(&mut client, "slow")[0].1, "MGET ... (2 more arguments)");
}

/// Returns a field of HOTKEYS GET.
fn result(client: &mut Client, name: &str) -> String {
    let reply = client.run("HOTKEYS GET");
    let mut pairs = reply.items()[0].items().chunks(2);
    pairs.find(|pair| pair[0].text() == name).expect("the field")[1].to_string()
}

#[test]
fn the_keys_of_a_command_share_its_traffic() {
    let node = Node::start();
    let mut client = node.connect();
    client.expect(&[("HOTKEYS GET", "(nil)"), ("HOTKEYS START METRICS 2 NET CPU COUNT 2", "OK")]);
    for line in ["SET a bbbb", "MSET a 1 b 2 c 3", "GET nokey", "PING"] {
        client.run(line);
    }
    assert!(client.run("HOTKEYS RESET").is_error());
    client.expect(&[("HOTKEYS STOP", "OK"), ("HOTKEYS STOP", "(nil)"), ("GET b", "\"2\"")]);
    let ranking = r#"["a", (integer) 55, "nokey", (integer) 29]"#;
    assert_eq!(result(&mut client, "by-net-bytes"), ranking);
    assert_eq!(result(&mut client, "net-bytes-all-commands-all-slots"), "(integer) 125");
    client.expect(&[("HOTKEYS RESET", "OK"), ("HOTKEYS GET", "(nil)")]);
    assert_eq!(client.ask("HOTKEYS START METRICS 1 CPU DURATION 1"), "OK");
    wait_until("the recording ends", || result(&mut client, "tracking-active") == "(integer) 0");
}

#[test]
fn a_key_that_becomes_hot_late_is_found_among_many() {
    let node = Node::start();
    let mut client = node.connect();
    assert_eq!(client.ask("HOTKEYS START METRICS 1 NET COUNT 1"), "OK");
    let key = |i: u64| match i {
        ..10_000 => format!("old{}", i % 2000),
        _ if i.is_multiple_of(100) => "hot".to_owned(),
        _ => format!("cold{i}"),
    };
    client.load(20_000, |i, out| out.extend(encode(&["GET", &key(i)]))).unwrap();
    assert!(result(&mut client, "by-net-bytes").starts_with("[\"hot\""));
}
