//! Client-side caching over sockets: invalidation messages, their order among replies, the options
//! of CLIENT TRACKING, and the tracking table.

use common::{Client, Node, Reply, wait_until};
use redis_rust::Config;

/// The invalidation message for keys.
fn stale(keys: &[&str]) -> String {
    let keys: Vec<String> = keys.iter().map(|key| format!("\"{key}\"")).collect();
    format!("push[\"invalidate\", [{}]]", keys.join(", "))
}

/// The invalidation message for all keys.
const ALL_STALE: &str = "push[\"invalidate\", (nil)]";

fn read(client: &mut Client) -> String {
    client.read().to_string()
}

/// A RESP3 client with tracking enabled.
fn tracking(node: &Node, options: &str) -> Client {
    let mut client = node.connect_resp3();
    assert_eq!(client.run(format!("CLIENT TRACKING ON {options}").trim_end()), Reply::ok());
    client
}

/// Checks that no message arrives before the reply to PING.
#[track_caller]
fn assert_no_message(client: &mut Client) {
    assert_eq!(client.ask("PING"), "PONG");
}

fn id(client: &mut Client) -> i64 {
    client.run("CLIENT ID").int()
}

#[test]
fn a_key_that_was_read_is_invalidated_once() {
    let node = Node::start();
    let (mut cache, mut writer) = (tracking(&node, ""), node.connect());
    cache.expect(&[("MGET a b", "[(nil), (nil)]"), ("LRANGE l 0 -1", "[]")]);
    writer.run("MSET b 1 c 2 a 3");
    assert_eq!((read(&mut cache), read(&mut cache)), (stale(&["b"]), stale(&["a"])));
    writer.run("MSET b 1 c 2 a 3");
    assert_no_message(&mut cache);
    // Databases are not distinguished: a change in another database invalidates the key, too.
    writer.expect(&[("SELECT 3", "OK"), ("RPUSH l x", "(integer) 1")]);
    assert_eq!(read(&mut cache), stale(&["l"]));
    for (reads, changes) in [
        ("GET a", "EXPIRE a 100"),
        ("GET a", "PERSIST a"),
        ("GET a", "RENAME a z"),
        ("GET z", "DEL z"),
        ("SINTER z s", "SADD z m"),
        ("XREAD STREAMS z 0", "DEL z"),
        ("SORT_RO z", "SETRANGE z 0 x"),
    ] {
        writer.expect(&[("SELECT 0", "OK")]);
        cache.run(reads);
        writer.run(changes);
        let key = changes.split(' ').nth(1).unwrap();
        assert_eq!(read(&mut cache), stale(&[key]), "{changes}");
    }
    // A client that only writes a key does not track it.
    cache.expect(&[("SET w 1", "OK"), ("INCR w", "(integer) 2")]);
    writer.run("SET w 3");
    assert_no_message(&mut cache);
}

#[test]
fn messages_about_own_changes_come_after_the_reply() {
    let node = Node::start();
    let mut cache = tracking(&node, "");
    cache.expect(&[("GET k", "(nil)"), ("SET k 1", "OK")]);
    assert_eq!(read(&mut cache), stale(&["k"]));
    cache.expect(&[
        ("MULTI", "OK"),
        ("GET k", "QUEUED"),
        ("INCR k", "QUEUED"),
        ("GET k", "QUEUED"),
        ("EXEC", "[\"1\", (integer) 2, \"2\"]"),
    ]);
    assert_eq!(read(&mut cache), stale(&["k"]));
    // The second GET has read the key after the change, so the key is tracked again.
    cache.expect(&[("DEL k", "(integer) 1")]);
    assert_eq!(read(&mut cache), stale(&["k"]));
    cache.expect(&[("GET k", "(nil)"), ("FLUSHALL", "OK")]);
    assert_eq!(read(&mut cache), ALL_STALE);

    let mut writer = node.connect();
    cache.expect(&[("LRANGE l 0 -1", "[]")]);
    cache.send(&["BLPOP", "l", "0"]);
    wait_until("the client waits", || writer.ask("CLIENT LIST").contains("cmd=blpop"));
    writer.run("RPUSH l a");
    assert_eq!(read(&mut cache), stale(&["l"]));
    assert_eq!(read(&mut cache), "[\"l\", \"a\"]");
    // CLIENT REPLY OFF does not suppress invalidation messages.
    cache.send(&["GET", "k"]);
    cache.send(&["CLIENT", "REPLY", "OFF"]);
    cache.send(&["SET", "k", "1"]);
    assert_eq!((read(&mut cache), read(&mut cache)), ("(nil)".into(), stale(&["k"])));
}

#[test]
fn noloop() {
    let node = Node::start();
    let (mut quiet, mut other) = (tracking(&node, "NOLOOP"), tracking(&node, ""));
    quiet.run("GET k");
    other.run("GET k");
    assert_eq!(quiet.run("SET k 1"), Reply::ok());
    assert_eq!(read(&mut other), stale(&["k"]));
    assert_no_message(&mut quiet);
    quiet.run("GET k");
    other.run("SET k 2");
    assert_eq!(read(&mut quiet), stale(&["k"]));
}

#[test]
fn optin_and_optout() {
    let node = Node::start();
    let (mut cache, mut writer) = (tracking(&node, "OPTIN"), node.connect());
    let change = |writer: &mut Client| writer.run("MSET a 1 b 1 c 1");
    cache.run("GET a");
    change(&mut writer);
    assert_no_message(&mut cache);
    cache.expect(&[("CLIENT CACHING YES", "OK"), ("CLIENT GETNAME", "(nil)")]);
    cache.expect(&[("GET a", "\"1\""), ("GET b", "\"1\"")]);
    change(&mut writer);
    assert_eq!(read(&mut cache), stale(&["a"]));
    assert_no_message(&mut cache);
    cache.expect(&[
        ("CLIENT CACHING YES", "OK"),
        ("MULTI", "OK"),
        ("GET a", "QUEUED"),
        ("GET b", "QUEUED"),
        ("EXEC", "[\"1\", \"1\"]"),
        ("GET c", "\"1\""),
    ]);
    change(&mut writer);
    assert_eq!((read(&mut cache), read(&mut cache)), (stale(&["a"]), stale(&["b"])));
    assert_no_message(&mut cache);

    cache.expect(&[("CLIENT TRACKING OFF", "OK"), ("CLIENT TRACKING ON OPTOUT", "OK")]);
    cache.expect(&[("CLIENT CACHING NO", "OK"), ("GET a", "\"1\""), ("GET b", "\"1\"")]);
    change(&mut writer);
    assert_eq!(read(&mut cache), stale(&["b"]));
    assert_no_message(&mut cache);
}

#[test]
fn prefixes() {
    let node = Node::start();
    let (mut all, mut some) =
        (tracking(&node, "BCAST"), tracking(&node, "BCAST PREFIX a PREFIX b"));
    let mut quiet = tracking(&node, "BCAST PREFIX a NOLOOP");
    // One message for each prefix and event-loop iteration, with sorted keys.
    assert_eq!(quiet.run("MSET b1 1 a2 1 c3 1 a1 1"), Reply::ok());
    assert_eq!(read(&mut all), stale(&["a1", "a2", "b1", "c3"]));
    assert_eq!((read(&mut some), read(&mut some)), (stale(&["a1", "a2"]), stale(&["b1"])));
    assert_no_message(&mut quiet);
    // A client with NOLOOP still gets the message if another client changed the key last.
    assert_eq!(all.run("SET a1 2"), Reply::ok());
    assert_eq!(read(&mut all), stale(&["a1"]));
    assert_eq!(read(&mut quiet), stale(&["a1"]));
    assert_eq!(read(&mut some), stale(&["a1"]));
    assert_eq!(all.run("FLUSHDB"), Reply::ok());
    for client in [&mut all, &mut some, &mut quiet] {
        assert_eq!(read(client), ALL_STALE);
    }
    some.run("CLIENT TRACKING OFF");
    drop(quiet);
    let stats = |client: &mut Client| client.run("INFO stats").text();
    wait_until("one prefix is left", || stats(&mut some).contains("tracking_total_prefixes:1\r"));
    some.run("SET a1 1");
    assert_no_message(&mut some);
}

#[test]
fn redirect_sends_messages_to_another_client() {
    let node = Node::start();
    let (mut listener, mut cache, mut writer) = (node.connect(), node.connect(), node.connect());
    let listener_id = id(&mut listener);
    listener.run("SUBSCRIBE __redis__:invalidate");
    cache.expect(&[
        (&format!("CLIENT TRACKING ON REDIRECT {listener_id}"), "OK"),
        ("CLIENT GETREDIR", &format!("(integer) {listener_id}")),
        ("GET k", "(nil)"),
    ]);
    writer.run("SET k 1");
    let message = |what: &str| format!("[\"message\", \"__redis__:invalidate\", {what}]");
    assert_eq!(read(&mut listener), message("[\"k\"]"));
    writer.run("FLUSHALL");
    assert_eq!(read(&mut listener), message("(nil)"));
    // A RESP2 client gets invalidation messages only while it is subscribed.
    listener.expect(&[("UNSUBSCRIBE", "[\"unsubscribe\", \"__redis__:invalidate\", (integer) 0]")]);
    cache.run("GET k");
    writer.run("SET k 1");
    assert_no_message(&mut listener);
    // A RESP3 client needs no subscription. Messages about its own changes follow its replies.
    listener.run("HELLO 3");
    cache.run("GET k");
    listener.expect(&[("MULTI", "OK"), ("SET k 2", "QUEUED"), ("EXEC", "[OK]")]);
    assert_eq!(read(&mut listener), stale(&["k"]));
}

#[test]
fn a_broken_redirection_is_reported() {
    let node = Node::start();
    let (listener, mut cache, mut writer) =
        (&mut node.connect(), node.connect_resp3(), node.connect());
    let listener_id = id(listener);
    cache.run(&format!("CLIENT TRACKING ON REDIRECT {listener_id}"));
    cache.run("GET k");
    assert_eq!(writer.ask(&format!("CLIENT KILL ID {listener_id}")), "(integer) 1");
    writer.run("SET k 1");
    let broken = format!("push[\"tracking-redir-broken\", (integer) {listener_id}]");
    assert_eq!(read(&mut cache), broken);
    assert!(cache.ask("CLIENT TRACKINGINFO").contains("\"broken_redirect\""));
    assert!(cache.run("CLIENT INFO").text().contains(" flags=tR "));
    cache.run("GET k");
    assert_eq!(cache.run("SET k 2"), Reply::ok());
    assert_eq!(read(&mut cache), broken);
    cache.expect(&[("CLIENT TRACKING ON", "OK"), ("CLIENT GETREDIR", "(integer) 0")]);
    assert!(!cache.ask("CLIENT TRACKINGINFO").contains("broken"));
}

#[test]
fn incompatible_options() {
    let node = Node::start();
    let mut client = node.connect();
    let err = |words: &str| format!("(error) ERR {words}");
    let switch = |what: &str| {
        err(&format!(
            "You can't switch {what} before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        ))
    };
    let overlap = |prefix: &str, which: &str, other: &str| {
        err(&format!(
            "Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single \
             client must not overlap."
        ))
    };
    let own = id(&mut client);
    client.expect(&[
        ("CLIENT TRACKING maybe", &err("syntax error")),
        ("CLIENT TRACKING on PREFIX", &err("syntax error")),
        ("CLIENT TRACKING on REDIRECT x", &err("value is not an integer or out of range")),
        (
            "CLIENT TRACKING off REDIRECT 999",
            &err("The client ID you want redirect to does not exist"),
        ),
        (
            &format!("CLIENT TRACKING on REDIRECT {own} REDIRECT {own}"),
            &err("A client can only redirect to a single other client"),
        ),
        ("CLIENT TRACKING on PREFIX a", &err("PREFIX option requires BCAST mode to be enabled")),
        ("CLIENT TRACKING on BCAST OPTIN", &err("OPTIN and OPTOUT are not compatible with BCAST")),
        (
            "CLIENT TRACKING on OPTIN OPTOUT",
            &err("You can't specify both OPTIN mode and OPTOUT mode"),
        ),
        (
            "CLIENT CACHING YES",
            &err("CLIENT CACHING can be called only when the client is in tracking mode with \
                  OPTIN or OPTOUT mode enabled"),
        ),
        ("CLIENT TRACKING on OPTIN", "OK"),
        ("CLIENT TRACKING on OPTOUT", &switch("OPTIN/OPTOUT mode")),
        ("CLIENT TRACKING on BCAST", &switch("BCAST mode on/off")),
        (
            "CLIENT CACHING NO",
            &err("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        ),
        ("CLIENT TRACKING off", "OK"),
        (
            "CLIENT TRACKING on BCAST PREFIX x PREFIX foo PREFIX foobar",
            &overlap("foo", "another provided", "foobar"),
        ),
        ("CLIENT TRACKING on BCAST PREFIX foo", "OK"),
        ("CLIENT TRACKING on BCAST PREFIX foobar", &overlap("foobar", "an existing", "foo")),
        ("CLIENT TRACKING on BCAST", "OK"),
        ("CLIENT TRACKING on BCAST PREFIX bar", &overlap("bar", "an existing", "")),
        ("CLIENT TRACKING on", &switch("BCAST mode on/off")),
    ]);
}

#[test]
fn the_state_of_tracking() {
    let node = Node::start();
    let mut client = node.connect();
    let info = |flags: &str, redirect: i64, prefixes: &str| {
        format!(
            "[\"flags\", [{flags}], \"redirect\", (integer) {redirect}, \"prefixes\", [{prefixes}]]"
        )
    };
    client.expect(&[
        ("CLIENT TRACKINGINFO", &info("\"off\"", -1, "")),
        ("CLIENT GETREDIR", "(integer) -1"),
        ("CLIENT TRACKING ON OPTIN NOLOOP", "OK"),
        ("CLIENT TRACKINGINFO", &info("\"on\", \"optin\", \"noloop\"", 0, "")),
        ("CLIENT CACHING YES", "OK"),
        ("CLIENT TRACKINGINFO", &info("\"on\", \"optin\", \"caching-yes\", \"noloop\"", 0, "")),
        ("PING", "PONG"),
        ("CLIENT TRACKINGINFO", &info("\"on\", \"optin\", \"noloop\"", 0, "")),
        ("CLIENT TRACKING OFF", "OK"),
        ("CLIENT TRACKING ON BCAST PREFIX b PREFIX a", "OK"),
        ("CLIENT TRACKINGINFO", &info("\"on\", \"bcast\"", 0, "\"a\", \"b\"")),
    ]);
    let line = client.run("CLIENT INFO").text();
    assert!(line.contains(" flags=tB ") && line.contains(" redir=0 "), "{line}");
    assert!(client.run("INFO clients").text().contains("tracking_clients:1\r"));
    client.expect(&[("RESET", "RESET"), ("CLIENT TRACKINGINFO", &info("\"off\"", -1, ""))]);
    assert!(client.run("INFO clients").text().contains("tracking_clients:0\r"));
    assert!(client.run("CLIENT INFO").text().contains(" redir=-1 "));
}

#[test]
fn the_tracking_table_has_a_limit() {
    let node = Node::start();
    let (mut cache, mut other) = (tracking(&node, ""), node.connect());
    let field = |client: &mut Client, field: &str| -> usize {
        let text = client.run("INFO stats").text();
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.unwrap().parse().unwrap()
    };
    for n in 0..50 {
        cache.run(&format!("GET key:{n}"));
    }
    assert_eq!(field(&mut other, "tracking_total_keys"), 50);
    assert_eq!(field(&mut other, "tracking_total_items"), 50);
    other.run("CONFIG SET tracking-table-max-keys 20");
    // Keys that are evicted from the tracking table are reported as changed.
    let mut keys: Vec<String> = (0..30).map(|_| read(&mut cache)).collect();
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), 30);
    assert_no_message(&mut cache);
    assert_eq!(field(&mut other, "tracking_total_keys"), 20);
    other.run("FLUSHALL");
    assert_eq!(read(&mut cache), ALL_STALE);
    assert_eq!(field(&mut other, "tracking_total_items"), 0);
}

#[test]
fn expired_and_evicted_keys_are_invalidated() {
    let node = Node::start();
    let (mut cache, mut writer) = (tracking(&node, "NOLOOP"), node.connect());
    let mut all = tracking(&node, "BCAST NOLOOP");
    writer.run("SET k 1 PX 300");
    cache.run("GET k");
    assert_eq!(read(&mut all), stale(&["k"]));
    // The key has expired, so its deletion is not attributed to any client. So all clients get a
    // message, in spite of NOLOOP.
    assert_eq!((read(&mut cache), read(&mut all)), (stale(&["k"]), stale(&["k"])));

    cache.run("SETRANGE big 1000000 x");
    cache.run("GETRANGE big 0 1");
    assert_eq!(read(&mut all), stale(&["big"]));
    writer.run("CONFIG SET maxmemory-policy allkeys-lru");
    writer.run("CONFIG SET maxmemory 1");
    assert_eq!((read(&mut cache), read(&mut all)), (stale(&["big"]), stale(&["big"])));
}

#[test]
fn keys_of_a_closed_client_leave_the_table_when_they_change() {
    let node = Node::with(Config::default());
    let (mut cache, mut writer) = (tracking(&node, ""), node.connect());
    cache.run("GET k");
    drop(cache);
    let has = |client: &mut Client, section: &str, field: &str| {
        client.run(&format!("INFO {section}")).text().contains(field)
    };
    wait_until("the client is removed", || has(&mut writer, "clients", "tracking_clients:0\r"));
    assert!(has(&mut writer, "stats", "tracking_total_keys:1\r"));
    writer.run("SET k 1");
    assert!(has(&mut writer, "stats", "tracking_total_keys:0\r"));
}

/// A RESP3 client of a new user with all commands and these permissions on keys.
fn with_keys(node: &Node, name: &str, rules: &str) -> Client {
    let mut client = node.connect_resp3();
    client.expect(&[(&format!("ACL SETUSER {name} on nopass +@all {rules}"), "OK")]);
    client.expect(&[(&format!("AUTH {name} x"), "OK")]);
    client
}

#[test]
fn broadcasts_name_only_keys_that_the_user_may_read() {
    let node = Node::start();
    let (mut admin, mut all) = (node.connect(), tracking(&node, "BCAST"));
    let mut cache = with_keys(&node, "low", "~a* %W~w* (+get %R~s*)");
    cache.expect(&[("CLIENT TRACKING ON BCAST", "OK")]);
    admin.run("MSET a 1 private 1 s 1 w 1");
    assert_eq!(read(&mut cache), stale(&["a", "s"]));
    assert_eq!(read(&mut all), stale(&["a", "private", "s", "w"]));
    admin.expect(&[("ACL SETUSER low resetkeys", "OK"), ("MSET a 2 private 2", "OK")]);
    assert_no_message(&mut cache);
}

#[test]
fn a_message_with_a_forbidden_name_invalidates_all_keys_instead() {
    let node = Node::start();
    let (mut admin, mut low) = (node.connect(), with_keys(&node, "low", "~a*"));
    let mut redirected = tracking(&node, &format!("BCAST REDIRECT {}", id(&mut low)));
    admin.run("SET private 1");
    assert_eq!(read(&mut low), ALL_STALE);
    admin.run("SET a 1");
    assert_eq!(read(&mut low), stale(&["a"]));
    redirected.expect(&[("CLIENT TRACKING OFF", "OK")]);
    low.expect(&[("CLIENT TRACKING ON", "OK"), ("GET a", "\"1\"")]);
    admin.expect(&[("ACL SETUSER low resetkeys", "OK"), ("SET a 2", "OK")]);
    assert_eq!(read(&mut low), ALL_STALE);
}

#[test]
fn prefixes_and_long_names_are_limited() {
    let node = Node::start();
    let mut cache = node.connect_resp3();
    let on = |prefixes: &mut dyn Iterator<Item = String>| {
        let words = prefixes.flat_map(|prefix| ["PREFIX".to_owned(), prefix]);
        "CLIENT TRACKING ON BCAST".split(' ').map(String::from).chain(words).collect::<Vec<_>>()
    };
    let long = on(&mut std::iter::once("x".repeat(2 << 20)));
    assert!(cache.call(&long).error().contains("at most"));
    assert_eq!(cache.call(&on(&mut (0..16_384).map(|n| format!("{n}:")))), Reply::ok());
    assert!(cache.run("CLIENT TRACKING ON BCAST PREFIX more").error().contains("at most"));
    let mut reader = tracking(&node, "");
    for n in 0..20 {
        reader.send(&["GET", &format!("{n:02}").repeat(1 << 19)]);
        while reader.read() != Reply::Null {}
    }
    wait_until("names are dropped", || common::field(&mut cache, "tracking_total_keys") == "16");
}
