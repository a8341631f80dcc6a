//! Users over sockets: their permissions, repeated checks of these permissions, and closed
//! connections.

use std::fs;
use std::path::Path;

use common::program::{Program, log_in as server_log};
use common::{Client, Node, Reply, wait_until};
use proptest::prelude::*;
use proptest::sample::select;
use redis_rust::testing::repr;
use redis_rust::{Config, Server};

fn node(lines: &str) -> Node {
    Node::with(Config::default().lines(lines).unwrap())
}

fn log_in(node: &Node, name: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.ask(&format!("AUTH {name} pw")), "OK");
    client
}

#[test]
fn users_of_the_configuration_authenticate() {
    let node = node("requirepass main\nuser alice on >pw ~a* +get +acl|whoami\nuser bob >pw +@all");
    let mut client = node.connect();
    let wrong = "(error) WRONGPASS invalid username-password pair or user is disabled.";
    client.expect(&[
        ("GET a", "(error) NOAUTH Authentication required."),
        ("AUTH alice main", wrong),
        ("AUTH nobody main", wrong),
        ("AUTH bob pw", wrong),
        ("AUTH alice pw", "OK"),
        ("GET a", "(nil)"),
        ("GET b", "(error) NOPERM No permissions to access a key"),
        ("SET a 1", "(error) NOPERM User alice has no permissions to run the 'set' command"),
        ("ACL WHOAMI", "\"alice\""),
        ("RESET", "RESET"),
        ("GET a", "(error) NOAUTH Authentication required."),
        ("AUTH main", "OK"),
        ("CONFIG SET requirepass ", "OK"),
    ]);
    assert!(
        client
            .run("INFO stats")
            .text()
            .contains("acl_access_denied_auth:3\r\nacl_access_denied_cmd:1")
    );
    assert_eq!(node.connect().ask("GET b"), "(nil)");
}

#[test]
fn a_start_refuses_invalid_users_without_showing_passwords() {
    let refused = [
        ("user alice >secret +nosuch", "Unknown command or category name in ACL"),
        ("user alice >secret\nuser alice", "Duplicate user found"),
        ("user alice >secret (+get", "Unmatched parenthesis"),
    ];
    for (lines, words) in refused {
        let config = Config::default().port(0).lines(lines).unwrap();
        let error = Server::bind(config).err().expect(lines).to_string();
        assert!(error.contains(words) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn permissions_are_checked_again_after_a_change() {
    let node = node("user alice on >pw allkeys allchannels +@all");
    let (mut admin, mut alice, mut waits) =
        (node.connect(), log_in(&node, "alice"), log_in(&node, "alice"));
    alice.expect(&[("MULTI", "OK"), ("SET k 1", "QUEUED"), ("GET k", "QUEUED")]);
    waits.send(&["BLPOP", "list", "0"]);
    wait_until("BLPOP waits", || admin.ask("INFO clients").contains("blocked_clients:1"));
    admin.expect(&[("ACL SETUSER alice -set -blpop", "OK"), ("RPUSH list x", "(integer) 1")]);
    assert!(waits.read().error().starts_with("NOPERM User alice has no permissions"));
    assert_eq!(admin.ask("LLEN list"), "(integer) 1");
    let replies = alice.run("EXEC");
    assert!(replies.items()[0].error().contains("no longer allowed"), "{replies}");
    assert!(!replies.items()[1].is_error(), "{replies}");
    let script = alice.call(&["EVAL", "return redis.call('set', 'k', 1)", "0"]);
    assert!(script.error().contains("ACL failure in script"), "{script}");
    let check = "return {redis.acl_check_cmd('set', 'k', 1), redis.acl_check_cmd('get', 'k')}";
    assert_eq!(alice.call(&["EVAL", check, "0"]).to_string(), "[(nil), (integer) 1]");
    admin.ask("ACL SETUSER alice resetkeys ~k");
    assert!(alice.ask("SORT k BY x*").contains("BY option of SORT denied"));
    let contexts: Vec<String> =
        admin.run("ACL LOG").items().iter().map(|entry| entry.items()[5].text()).collect();
    assert_eq!(contexts, ["lua", "multi", "toplevel"]);
}

#[test]
fn connections_without_permissions_are_closed() {
    let node = node("user alice on >pw +@all &a &b\nuser bob on >pw +@all");
    let mut admin = node.connect();
    let (mut listener, mut other) = (log_in(&node, "alice"), log_in(&node, "alice"));
    listener.ask("SUBSCRIBE a");
    other.ask("SUBSCRIBE b");
    admin.ask("ACL SETUSER alice resetchannels &b");
    assert!(listener.is_closed());
    assert_eq!(admin.ask("PUBLISH b x"), "(integer) 1");
    // A subscription from an earlier AUTH is kept unless the new user loses a channel.
    let mut moved = node.connect_resp3();
    moved.ask("SUBSCRIBE z");
    assert_eq!(moved.ask("AUTH alice pw"), "OK");
    admin.expect(&[("ACL SETUSER alice +get", "OK"), ("ACL SETUSER bob resetchannels", "OK")]);
    assert_eq!(moved.ask("PING"), "PONG");
    let mut bob = log_in(&node, "bob");
    admin.expect(&[("ACL DELUSER bob nobody", "(integer) 1")]);
    assert!(bob.is_closed());
    admin.expect(&[("CLIENT KILL USER bob", "(error) ERR No such user 'bob'")]);
    admin.expect(&[("CLIENT KILL USER alice", "(integer) 2")]);
    assert_eq!(log_in(&node, "alice").ask("ACL DELUSER alice"), "(integer) 1");
}

#[test]
fn loading_the_file_keeps_clients_with_unchanged_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    let user = |name: &str, rules: &str| format!("user {name} on >pw ~* &* {rules}\n");
    fs::write(&file, user("a", "+@all") + &user("b", "+@all") + &user("c", "+@all")).unwrap();
    let node = node(&format!("dir {}\naclfile users.acl", dir.path().display()));
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| log_in(&node, name));
    fs::write(&file, user("d", "+@all") + &user("a", "+@all") + &user("b", "+get")).unwrap();
    let mut admin = node.connect();
    assert_eq!(admin.ask("ACL LOAD"), "OK");
    assert_eq!(a.ask("ACL WHOAMI"), "\"a\"");
    assert!(b.is_closed() && c.is_closed());
    assert_eq!(admin.run("ACL USERS").texts(), ["a", "b", "d", "default"]);
    fs::write(&file, "user e +get\nuser f +nosuch >secret\nusr g\n").unwrap();
    let error = admin.ask("ACL LOAD");
    assert!(error.contains("users.acl:2: Error in applying operation '+nosuch'"), "{error}");
    assert!(error.contains("users.acl:3 should start with user"), "{error}");
    assert_eq!(admin.run("ACL USERS").texts(), ["a", "b", "d", "default"]);
    assert_eq!(admin.ask("ACL SAVE"), "OK");
    let listed = admin.run("ACL LIST").texts().join("\n") + "\n";
    assert_eq!(fs::read_to_string(&file).unwrap(), listed);
}

/// Short texts with the bytes that files, selectors and patterns treat in a special way.
fn odd_text() -> impl Strategy<Value = Vec<u8>> {
    let bytes = prop_oneof![
        12 => select(&b"ab0\"'\\()|*#~"[..]),
        1 => select(&b" \t\n\r\x0b\x0c\0"[..]),
        1 => any::<u8>(),
    ];
    prop::collection::vec(bytes, 0..4)
}

fn selector_rule() -> impl Strategy<Value = Vec<u8>> {
    let plain = "+@all -@all +@read -@slow +get -select +config|get %RW~* %R~* resetkeys allkeys \
                 allchannels resetchannels";
    let starts = select(vec!["~", "%R~", "%W~", "&", "+select|", "+get|"]);
    prop_oneof![
        select(plain.split(' ').map(Vec::from).collect::<Vec<_>>()),
        (starts, odd_text()).prop_map(|(start, text)| [start.as_bytes(), &text].concat()),
    ]
}

fn rule() -> impl Strategy<Value = Vec<u8>> {
    let plain = "on off nopass resetpass skip-sanitize-payload clearselectors reset";
    let selector = (prop::collection::vec(selector_rule(), 0..4), any::<bool>());
    let selector = selector.prop_map(|(rules, is_quoted)| {
        let word = |rule: &Vec<u8>| if is_quoted { repr(rule) } else { rule.clone() };
        [b"(", &rules.iter().map(word).collect::<Vec<_>>().join(&b' ')[..], b")"].concat()
    });
    prop_oneof![
        1 => select(plain.split(' ').map(Vec::from).collect::<Vec<_>>()),
        1 => odd_text().prop_map(|text| [b">", &text[..]].concat()),
        3 => selector_rule(),
        2 => selector,
    ]
}

/// Starts a node from `redis.conf` in a directory, with these lines as options.
fn start_from(dir: &Path, options: &str) -> Node {
    let dir = dir.display();
    let lines = format!("dir {dir}\nsave ''\n{options}");
    let options = lines.lines().filter(|line| !line.is_empty()).map(|line| format!("--{line}"));
    let args = [format!("{dir}/redis.conf")].into_iter().chain(options);
    Node::with(Config::from_args(args).unwrap())
}

/// The rules of all users, and some decisions that follow from the rules.
fn all_users(admin: &mut Client) -> Vec<Reply> {
    let mut seen = Vec::new();
    for name in admin.run("ACL USERS").items() {
        let Reply::Bulk(name) = name else { panic!("not a name: {name}") };
        seen.push(admin.call(&[&b"ACL"[..], b"GETUSER", name]));
        for (command, arg) in [("GET", ""), ("GET", "a"), ("SELECT", "0"), ("SUBSCRIBE", "a")] {
            let request = [b"ACL", &b"DRYRUN"[..], name, command.as_bytes(), arg.as_bytes()];
            seen.push(admin.call(&request));
        }
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 4,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_user_survives_saving_and_a_restart(
        users in prop::collection::vec((odd_text(), prop::collection::vec(rule(), 0..5)), 300),
    ) {
        for (options, save) in [("aclfile users.acl", "ACL SAVE"), ("", "CONFIG REWRITE")] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("redis.conf"), "").unwrap();
            fs::write(dir.path().join("users.acl"), "").unwrap();
            let before = start_from(dir.path(), options);
            let mut admin = before.connect();
            for (name, rules) in &users {
                let start = [b"ACL".into(), b"SETUSER".into(), name.clone()];
                admin.call(&[&start, &rules[..]].concat());
            }
            assert!(admin.run("ACL USERS").items().len() > 30, "most users are refused");
            assert_eq!(admin.ask(save), "OK");
            // The meaning of saved rules must not depend on this directive.
            let options = format!("{options}\nacl-pubsub-default allchannels");
            let after = start_from(dir.path(), &options);
            let (saved, loaded) = (all_users(&mut admin), all_users(&mut after.connect()));
            assert_eq!(saved.len(), loaded.len());
            saved.iter().zip(&loaded).for_each(|(saved, loaded)| assert_eq!(saved, loaded));
        }
    }
}

#[test]
fn users_of_included_files_and_options_survive_a_rewrite() {
    let dir = tempfile::tempdir().unwrap();
    let included = dir.path().join("users.conf");
    fs::write(&included, "user alice on >pw +get").unwrap();
    let text = format!("user carol\ninclude {}", included.display());
    fs::write(dir.path().join("redis.conf"), text).unwrap();
    let before = start_from(dir.path(), "user bob on >pw +set");
    let mut admin = before.connect();
    admin.expect(&[("ACL SETUSER alice -get", "OK"), ("CONFIG REWRITE", "OK")]);
    let after = start_from(dir.path(), "user bob on >pw +set");
    assert_eq!(after.connect().run("ACL LIST"), admin.run("ACL LIST"));
}

const NOAUTH: &str = "(error) NOAUTH Authentication required.";

#[test]
fn a_moment_without_a_password_logs_nobody_in() {
    let node = node("requirepass pw");
    let mut admin = log_in(&node, "default");
    for (opens, closes) in [
        ("ACL SETUSER default nopass", "ACL SETUSER default >pw"),
        ("CONFIG SET requirepass ", "CONFIG SET requirepass pw"),
    ] {
        let uses = ["PING", "SUBSCRIBE a", "MONITOR", "CLIENT TRACKING ON BCAST", "MULTI"];
        let mut strangers = uses.map(|_| node.connect());
        strangers.iter_mut().for_each(|stranger| stranger.expect(&[("GET a", NOAUTH)]));
        admin.expect(&[(opens, "OK")]);
        for (stranger, request) in strangers.iter_mut().zip(uses) {
            assert!(!stranger.run(request).is_error(), "{request}");
        }
        admin.expect(&[(closes, "OK")]);
        let [idle, listeners @ ..] = &mut strangers;
        idle.expect(&[("GET a", NOAUTH), ("AUTH pw", "OK")]);
        for listener in listeners {
            while !listener.is_closed() {
                listener.read();
            }
        }
    }
}

#[test]
fn config_set_opens_the_node_only_on_request() {
    let node = node("requirepass pw");
    let mut admin = log_in(&node, "default");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let failing = format!("CONFIG SET requirepass x port {}", taken.local_addr().unwrap().port());
    let steps: [&[&str]; 3] = [
        &["ACL SETUSER default nopass", "CONFIG SET requirepass pw"],
        &["MULTI", "CONFIG SET requirepass ", "ACL SETUSER default >pw", "EXEC"],
        &[&failing],
    ];
    for requests in steps {
        requests.iter().for_each(|request| drop(admin.run(request)));
        assert!(!admin.ask("ACL GETUSER default").contains("nopass"), "{requests:?}");
        assert_eq!(admin.ask("AUTH pw"), "OK", "{requests:?}");
    }
}

#[test]
fn requirepass_protects_a_default_user_that_the_file_lacks() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("users.acl"), "user app on >pw +@all").unwrap();
    let node = node(&format!("dir {}\naclfile users.acl\nrequirepass pw", dir.path().display()));
    node.connect().expect(&[("PING", NOAUTH), ("AUTH pw", "OK"), ("ACL LOAD", "OK")]);
    node.connect().expect(&[("PING", NOAUTH)]);
}

#[test]
fn the_log_warns_if_a_file_overrides_requirepass() {
    let dir = tempfile::tempdir().unwrap();
    let conf = dir.path().join("redis.conf");
    fs::write(&conf, "aclfile users.acl\nrequirepass pw").unwrap();
    fs::write(dir.path().join("users.acl"), "user default on nopass ~* +@all").unwrap();
    let program = Program::start_from(&conf, dir.path());
    let warnings = || server_log(dir.path()).matches("requirepass has no effect").count();
    wait_until("the start warns", || warnings() == 1);
    let mut admin = program.connect();
    admin.expect(&[("ACL LOAD", "OK")]);
    wait_until("ACL LOAD warns", || warnings() == 2);
    admin.expect(&[("CONFIG SET requirepass new", "OK"), ("CONFIG REWRITE", "OK")]);
    wait_until("CONFIG REWRITE warns", || warnings() == 3);
}

#[test]
fn the_log_warns_if_a_user_line_keeps_the_old_password() {
    let dir = tempfile::tempdir().unwrap();
    let conf = dir.path().join("redis.conf");
    fs::write(&conf, "").unwrap();
    let program = Program::start_from(&conf, dir.path());
    let mut admin = program.connect();
    admin.expect(&[("CONFIG SET requirepass new", "OK"), ("CONFIG REWRITE", "OK")]);
    admin.expect(&[("ACL SETUSER default >old", "OK"), ("CONFIG REWRITE", "OK")]);
    let count = |words| server_log(dir.path()).matches(words).count();
    wait_until("the log has both rewrites", || count("REWRITE executed") == 2);
    wait_until("the second one warns", || count("has other passwords") == 1);
}

#[test]
fn secrets_are_not_shown() {
    let node = node("slowlog-log-slower-than 0");
    let (mut client, mut monitor) = (node.connect(), node.connect());
    monitor.ask("MONITOR");
    client.ask("ACL SETUSER alice on >secret");
    client.ask("AUTH alice secret");
    client.ask("AUTH alice geheim");
    let log = node.connect().ask("SLOWLOG GET") + &monitor.read().to_string();
    assert!(
        log.contains("(redacted)") && !log.contains("secret") && !log.contains("geheim"),
        "{log}"
    );
}
