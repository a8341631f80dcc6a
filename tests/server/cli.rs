//! The binary under the name `redis-cli`. `redis-tests/suite/own_cli.tcl` compares its output with
//! that of the real client.

use std::io::{Read, Write};
use std::net::TcpListener;

use common::Node;
use common::program::{cli, free_port};
use common::tls::Authority;

#[test]
fn ping_is_a_health_check() {
    let node = Node::start();
    let port = node.address().port();
    assert_eq!(cli(port, &["ping"]), (0, "PONG\n".into(), String::new()));
    node.stop();
    let refused = format!("Could not connect to Redis at 127.0.0.1:{port}: Connection refused\n");
    assert_eq!(cli(port, &["ping"]), (1, String::new(), refused));
}

#[test]
fn readyz_is_a_health_check_without_a_password() {
    let (node, port) = (Node::start(), free_port());
    let mut client = node.connect();
    client.run(&format!("CONFIG SET http-port {port}"));
    assert_eq!(cli(port, &["--readyz"]), (0, "ok: data: loaded\n".into(), String::new()));
    client.run("CONFIG SET requirepass secret");
    assert_eq!(cli(port, &["--readyz"]).0, 0);
    client.run(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    assert_eq!(cli(port, &["--readyz"]).0, 1);
    let wrong_port = "Error: This port is not the http-port\n";
    assert_eq!(cli(node.address().port(), &["--readyz"]), (1, String::new(), wrong_port.into()));
}

#[test]
fn a_command_does_not_run_in_another_database_than_the_chosen_one() {
    let node = Node::start();
    node.connect().run("SET key value");
    let (code, _, error) = cli(node.address().port(), &["-n", "99", "flushdb"]);
    assert_eq!((code, &*error), (1, "SELECT 99 failed: ERR DB index is out of range\n"));
    assert_eq!(node.connect().run("DBSIZE").int(), 1);
}

#[test]
fn the_certificate_of_the_server_is_checked() {
    let (authority, port) = (Authority::new(), free_port());
    let _node = Node::with(authority.config(port));
    let [certificate, key, trusted] =
        ["client.crt", "client.key", "ca.crt"].map(|it| authority.path(it));
    let ping = |more: &[&str]| {
        cli(port, &[&["--tls", "--cert", &certificate, "--key", &key], more, &["ping"]].concat())
    };
    assert_eq!(ping(&["--cacert", &trusted, "--sni", "localhost"]).1, "PONG\n");
    assert_eq!(ping(&["--insecure"]).1, "PONG\n");
    assert_eq!(ping(&["--cacert", &Authority::new().path("ca.crt")]).0, 1);
    assert_eq!(ping(&[]).0, 1);
    assert_eq!(cli(port, &["--tls", "--cacert", &trusted, "ping"]).0, 1);

    // The certificate is only for the name localhost.
    assert_eq!(ping(&["--cacert", &trusted]).1, "PONG\n");
    assert_eq!(ping(&["--cacert", &trusted, "-u", "rediss://localhost"]).1, "PONG\n");
    for other_name in [["--sni", "other.example"], ["-u", "rediss://127.0.0.1"]] {
        let (code, _, error) = ping(&[&["--cacert", &trusted], &other_name[..]].concat());
        assert!(code == 1 && error.contains("not valid for the name"), "{error}");
    }
}

/// The message of the client for a server that answers each connection with `reply`.
fn failure_after(reply: impl Fn(u16) -> String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let reply = reply(port);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            stream.read_exact(&mut [0; 14]).unwrap();
            // The client may stop reading.
            let _ = stream.write_all(reply.as_bytes());
        }
    });
    let (code, _, error) = cli(port, &["-c", "ping"]);
    assert_eq!(code, 1, "{error}");
    error
}

#[test]
fn a_broken_server_causes_an_error() {
    let closed = "Error: Server closed the connection\n";
    assert_eq!(failure_after(|_| "$9999999999999\r\nab".into()), closed);
    assert_eq!(failure_after(|_| "*9999999999999\r\n:1\r\n".into()), closed);
    assert!(failure_after(|_| "*1\r\n".repeat(100_000)).contains("nested too deeply"));
    assert!(failure_after(|_| "HTTP/1.1 400\r\n".into()).contains("got \"H\" as reply type"));
    assert!(
        failure_after(|port| format!("-MOVED 1 :{port}\r\n")).contains("Too many redirections")
    );
}
