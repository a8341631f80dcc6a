//! The filters of CLIENT LIST and CLIENT KILL, REDIRECT, and the source of an import.

use common::{Client, Node, field, wait_until};

/// Returns the names of the clients that pass a filter.
fn listed(client: &mut Client, filter: &str) -> String {
    let text = client.run(&format!("CLIENT LIST {filter}")).text();
    let names = text.split(' ').filter_map(|field| field.strip_prefix("name="));
    names.collect::<Vec<_>>().join(" ")
}

#[test]
fn filters_select_the_same_clients_for_list_and_kill() {
    let node = Node::start();
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| {
        let mut client = node.connect();
        assert_eq!(client.ask(&format!("CLIENT SETNAME {name}")), "OK");
        client
    });
    b.expect(&[
        ("SELECT 2", "OK"),
        ("CLIENT CAPA other REDIRECT", "OK"),
        ("CLIENT NO-TOUCH on", "OK"),
    ]);
    c.expect(&[
        ("CLIENT SETINFO lib-name py", "OK"),
        ("CLIENT NO-TOUCH on", "OK"),
        ("MULTI", "OK"),
    ]);
    for (filter, names) in [
        ("ID 3 1 99", "c a"),
        ("ID 1 2 NOT-ID 2 3", "a"),
        ("SKIPME yes TYPE normal", "b c"),
        ("NOT-TYPE primary NOT-NAME a NOT-NAME b", "a c"),
        ("DB 2", "b"),
        ("not-db 2 USER default", "a c"),
        ("FLAGS T", "b c"),
        ("FLAGS xT", "c"),
        ("NOT-FLAGS N CAPA r", "b"),
        ("LIB-NAME py", "c"),
        ("NOT-LIB-VER 1 IP 127.0.0.1", "a b c"),
        ("IP 127.0.0", ""),
        ("MAXAGE 1000", ""),
        ("IDLE 1000", ""),
    ] {
        assert_eq!(listed(&mut a, filter), names, "{filter}");
    }
    a.expect(&[
        ("CLIENT LIST NOT-SKIPME yes", "(error) ERR syntax error"),
        ("CLIENT LIST ID 1 x", "(error) ERR Invalid client ID"),
        ("CLIENT KILL ID 2 0", "(error) ERR client-id should be greater than 0"),
        ("CLIENT KILL MAXAGE 0", "(error) ERR maxage should be greater than 0"),
        ("CLIENT KILL NOT-DB 16", "(error) ERR NOT-DB number should be between 0 and 15"),
        ("CLIENT KILL FLAGS Q", "(error) ERR Unknown flags found in the provided filter: Q"),
        ("CLIENT KILL ID 1 2 2 3 NOT-LIB-NAME py", "(integer) 1"),
    ]);
    assert!(b.is_closed());
    wait_until("the other client is old enough", || listed(&mut a, "IDLE 1") == "c");
    assert_eq!(a.ask("CLIENT KILL MAXAGE 1"), "(integer) 1");
}

#[test]
fn a_client_has_counters_and_info_counts_watches_and_pauses() {
    let node = Node::start();
    let mut client = node.connect();
    client.expect(&[("WATCH a b", "OK"), ("CLIENT PAUSE 100000 WRITE", "OK")]);
    let line = client.run("CLIENT INFO").text();
    assert!(line.ends_with(" tot-net-in=105 tot-net-out=10 tot-cmds=2 watch=2 capa=\n"), "{line}");
    let names = ["watching_clients", "total_watched_keys", "paused_reason", "paused_actions"];
    assert_eq!(names.map(|name| field(&mut client, name)), ["1", "2", "client_pause", "write"]);
}

#[test]
fn a_replica_redirects_clients_that_understand_it() {
    let (primary, node) = (Node::start(), Node::start());
    let port = primary.address().port();
    let (mut client, mut plain) = (node.connect(), node.connect());
    let redirect = &format!("(error) REDIRECT 127.0.0.1:{port}");
    assert_eq!(client.ask("CLIENT CAPA redirect"), "OK");
    client.send_line("BLPOP list 0");
    wait_until("the client waits", || field(&mut plain, "blocked_clients") == "1");
    assert_eq!(plain.ask(&format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    assert_eq!(&client.read().to_string(), redirect);
    client.expect(&[("PING", "PONG"), ("SET k v", redirect), ("GET k", redirect)]);
    client.expect(&[("READONLY", "OK"), ("GET k", "(nil)"), ("SET k v", redirect)]);
    assert!(plain.run("SET k v").error().starts_with("READONLY"));

    assert_eq!(plain.ask("REPLICAOF NO ONE"), "OK");
    client.expect(&[("MULTI", "OK"), ("SET k v", "QUEUED")]);
    assert_eq!(plain.ask(&format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    client.expect(&[("EXEC", redirect), ("EXEC", "(error) ERR EXEC without MULTI")]);
}

#[test]
fn only_the_source_of_an_import_sees_expired_keys() {
    let node = Node::configured(&[("maxmemory-policy", "allkeys-random")]);
    let (mut source, mut other) = (node.connect(), node.connect());
    source.expect(&[
        ("CLIENT IMPORT-SOURCE on", "(error) ERR Server is not in import mode"),
        ("CONFIG SET import-mode yes", "OK"),
        ("CLIENT IMPORT-SOURCE on", "OK"),
        ("SET k 1", "OK"),
        ("PEXPIREAT k 1", "(integer) 1"),
    ]);
    other.expect(&[("GET k", "(nil)"), ("DBSIZE", "(integer) 1")]);
    source.expect(&[("INCR k", "(integer) 2"), ("CONFIG SET maxmemory 1", "OK")]);
    assert!(source.run("SET l 1").error().starts_with("OOM"));
    source.expect(&[("GET k", "\"2\""), ("CONFIG SET maxmemory 0 import-mode no", "OK")]);
    wait_until("the key expires", || other.run("DBSIZE").int() == 0);
}
