//! Users over sockets: their rights, repeated checks of these rights, and closed connections.

mod common;

use std::fs;

use common::{Client, Node, wait_until};
use redis_rust::{Config, Server};

fn node(lines: &str) -> Node {
    let mut config = Config::default();
    config.load_text(lines.as_bytes()).unwrap();
    Node::with(config)
}

fn log_in(node: &Node, name: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.ask(&format!("AUTH {name} pw")), "OK");
    client
}

#[test]
fn users_of_the_configuration_log_in() {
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
        let mut config = Config::default().port(0);
        config.load_text(lines.as_bytes()).unwrap();
        let error = Server::bind(config).err().expect(lines).to_string();
        assert!(error.contains(words) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn rights_are_checked_again_after_a_change() {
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
fn connections_without_rights_are_closed() {
    let node = node("user alice on >pw +@all &a &b\nuser bob on >pw +@all");
    let mut admin = node.connect();
    let (mut listener, mut other) = (log_in(&node, "alice"), log_in(&node, "alice"));
    listener.ask("SUBSCRIBE a");
    other.ask("SUBSCRIBE b");
    admin.ask("ACL SETUSER alice resetchannels &b");
    assert!(listener.is_closed());
    assert_eq!(admin.ask("PUBLISH b x"), "(integer) 1");
    // A subscription from an earlier login is kept unless the new user loses a channel.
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
fn loading_the_file_keeps_clients_with_unchanged_rights() {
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

#[test]
fn users_survive_a_rewrite_of_the_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.conf");
    let mut config = Config::default();
    config.startup.config_file = Some(path.clone());
    let before = Node::with(config);
    let mut admin = before.connect();
    let rules = [r#"~a"b"#, r#"(%R~"'x" +get)"#, ">pw", "on", "-@all", "+select|1"];
    let call = [&["ACL", "SETUSER", "alice"][..], &rules].concat();
    assert_eq!(admin.call(&call).to_string(), "OK");
    assert_eq!(admin.ask("CONFIG REWRITE"), "OK");
    let text = fs::read_to_string(&path).unwrap();
    let users: Vec<&str> = text.lines().filter(|line| line.starts_with("user ")).collect();
    let after = node(&users.join("\n"));
    assert_eq!(after.connect().run("ACL LIST"), admin.run("ACL LIST"));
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
