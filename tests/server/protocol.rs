//! The state of a connection: its handshake, its transaction, and what ends it.

use common::Node;
use common::program::exchange;

#[test]
fn errors_have_the_texts_of_redis() {
    let node = Node::start();
    let mut client = node.connect();
    for (line, error) in [
        ("nope", "ERR unknown command 'nope', with args beginning with: "),
        ("a\nb c\rd e", "ERR unknown command 'a b', with args beginning with: 'c d' 'e' "),
        ("CONFIG nope", "ERR unknown subcommand 'nope'. Try CONFIG HELP."),
        ("CONFIG REWRITE", "ERR The server is running without a config file"),
        ("HELLO 1", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 3 nope", "ERR Syntax error in HELLO option 'nope'"),
        ("HELLO 3 AUTH default", "ERR Syntax error in HELLO option 'AUTH'"),
        ("SELECT -1", "ERR DB index is out of range"),
        ("CLIENT KILL 127.0.0.1:1", "ERR No such client"),
        ("CLIENT PAUSE -1", "ERR timeout is negative"),
        ("CLIENT PAUSE 10 NOPE", "ERR CLIENT PAUSE mode must be WRITE or ALL"),
        ("COMMAND GETKEYS nothing", "ERR Invalid command specified"),
        ("COMMAND GETKEYS PING", "ERR The command has no key arguments"),
        ("DISCARD", "ERR DISCARD without MULTI"),
    ] {
        assert_eq!(client.run(line).error(), error);
    }
    assert_eq!(client.run_raw("GET none"), "$-1\r\n", "a refused HELLO changes nothing");
}

#[test]
fn hello_needs_the_password_and_reset_forgets_it() {
    let node = Node::configured(&[("requirepass", "secret")]);
    let mut client = node.connect();
    assert!(client.run("HELLO 3").error().starts_with("NOAUTH HELLO must be called with"));
    let about = client.ask("HELLO 3 AUTH default secret SETNAME me");
    assert!(about.contains(r#""mode": "standalone", "role": "master""#), "{about}");
    client.expect(&[
        ("CLIENT GETNAME", "\"me\""),
        ("RESET", "RESET"),
        ("GET key", "(error) NOAUTH Authentication required."),
        ("AUTH secret", "OK"),
    ]);
    assert_eq!(client.run_raw("CLIENT GETNAME"), "$-1\r\n");
}

#[test]
fn a_transaction_goes_on_after_errors_but_not_after_a_watched_change() {
    let node = Node::start();
    let mut client = node.connect_resp3();
    client.expect(&[
        ("MULTI", "OK"),
        ("MULTI", "(error) ERR MULTI calls can not be nested"),
        ("WATCH key", "(error) ERR WATCH inside MULTI is not allowed"),
        ("RENAME none key", "QUEUED"),
        ("SET key 1", "QUEUED"),
        ("EXEC", "[(error) ERR no such key, OK]"),
    ]);
    for (line, reply) in [
        ("SETNX key 2", "*0\r\n"),
        ("PERSIST key", "*0\r\n"),
        ("TOUCH key", "*0\r\n"),
        ("INCR key", "_\r\n"),
    ] {
        for line in ["WATCH key", line, "MULTI"] {
            client.run(line);
        }
        assert_eq!(client.run_raw("EXEC"), reply, "{line}");
    }
}

#[test]
fn no_request_runs_after_a_protocol_error_or_a_line_of_a_web_browser() {
    let node = Node::start();
    for (requests, replies) in [
        ("PING\r\n*x", "+PONG\r\n-ERR Protocol error: invalid multibulk length\r\n"),
        ("POST / HTTP/1.1", ""),
        ("Host: localhost:6379", ""),
    ] {
        let requests = format!("{requests}\r\nSET key 1\r\nQUIT\r\n");
        assert_eq!(exchange(node.address(), &requests).unwrap(), replies);
    }
    assert_eq!(node.connect().run("DBSIZE").int(), 0);
}
