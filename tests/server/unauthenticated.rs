//! Connections that have not authenticated share one small budget. They never cause an eviction,
//! and they do not keep other clients from authenticating.

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};

use common::program::free_port;
use common::tls::{Authority, ask};
use common::{Client, Node, configure, encode, number, wait_until};
use redis_rust::Config;

const BUDGET_BYTES: u64 = 4 << 20;

/// A cache with a password, which has room for only a few more bytes. Without jemalloc, the nodes
/// of a process have no counters of their own, so the cache gets more room.
fn full_cache(config: Config) -> (Node, Client) {
    let config = config.set("requirepass", "pw").unwrap();
    let node = Node::with(config.set("maxmemory-policy", "allkeys-lru").unwrap());
    let mut admin = node.connect();
    admin.expect(&[("AUTH pw", "OK")]);
    if !admin.run("CLUSTER ADDSLOTSRANGE 0 16383").is_error() {
        wait_until("the cluster serves", || !admin.run("GET probe").is_error());
    }
    (0..100).for_each(|n| drop(admin.call(&["SET", &n.to_string(), &"x".repeat(10_000)])));
    let room = if cfg!(feature = "jemalloc") { 200_000 } else { 1 << 30 };
    let limit = number(&mut admin, "used_memory") + room;
    admin.expect(&[(&format!("CONFIG SET maxmemory {limit}"), "OK")]);
    (node, admin)
}

/// Opens connections that send `input` and never read.
fn flood(address: SocketAddr, count: usize, input: &[u8]) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = common::connect_stream(address);
        // The node may close the connection at any time.
        let _ = stream.write_all(input);
        stream
    };
    (0..count).map(connect).collect()
}

/// Waits until the node closes unauthenticated connections. Then checks that they have done no
/// harm.
#[track_caller]
fn assert_harmless(admin: &mut Client, mut attack: impl FnMut()) {
    let limit = number(admin, "maxmemory");
    wait_until("strangers are closed", || {
        attack();
        admin.expect(&[("SET probe 1", "OK")]);
        assert!(number(admin, "used_memory") < limit + BUDGET_BYTES || !cfg!(feature = "jemalloc"));
        number(admin, "evicted_clients") > 20
    });
    admin.expect(&[("DBSIZE", "(integer) 101")]);
}

#[test]
fn incomplete_requests_share_the_budget() {
    let (node, mut admin) = full_cache(Config::default());
    let mut early = node.connect();
    let request = encode(&vec!["x".repeat(16_000); 4]);
    let _strangers = flood(node.address(), 200, &request[..60_000]);
    assert_harmless(&mut admin, || {});
    early.expect(&[("AUTH pw", "OK")]);
    node.connect().expect(&[("AUTH pw", "OK")]);
}

#[test]
fn unread_replies_and_failed_authentications_share_the_budget() {
    let (node, mut admin) = full_cache(Config::default());
    let mut guesser = node.connect();
    (0..200).for_each(|n| drop(guesser.call(&["AUTH", &format!("{n:01000}"), "guess"])));
    let mut strangers = flood(node.address(), 60, b"");
    strangers.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    // The reply repeats the option.
    let request = encode(&["HELLO", "2", &"x".repeat(16_000)]);
    assert_harmless(&mut admin, || {
        strangers.retain_mut(|stream| match stream.write_all(&request) {
            Ok(()) => true,
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        });
    });
    node.connect().expect(&[("AUTH pw", "OK")]);
}

/// Three records with the beginning of a ClientHello of 60,000 bytes.
fn half_a_handshake() -> Vec<u8> {
    let mut hello = vec![0; 3 * 16_000];
    hello[..4].copy_from_slice(&[1, 0, 0xea, 0x60]);
    let records = hello.chunks(16_000).map(|part| [&[22, 3, 1, 0x3e, 0x80], part].concat());
    records.collect::<Vec<_>>().concat()
}

#[test]
fn unknown_nodes_on_the_bus_share_the_budget() {
    let half_a_packet = [&b"RCmb"[..], &200_000u32.to_be_bytes(), &[0; 60_000]].concat();
    for (secret, input) in [("", half_a_packet), ("0123456789abcdef", half_a_handshake())] {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
        let directives = [("cluster-port", &*port.to_string()), ("cluster-secret", secret)];
        let config = configure(Config::default().cluster(dir.path()).unwrap(), &directives);
        let (_node, mut admin) = full_cache(config);
        let _strangers = flood(([127, 0, 0, 1], port).into(), 200, &input);
        assert_harmless(&mut admin, || {});
    }
}

#[test]
fn handshakes_share_the_budget() {
    let (authority, port) = (Authority::new(), free_port());
    let (_node, mut admin) = full_cache(authority.config(port));
    let _strangers = flood(([127, 0, 0, 1], port).into(), 200, &half_a_handshake());
    assert_harmless(&mut admin, || {});
    let mut honest = authority.connect(port, Some("client"));
    assert_eq!(ask(&mut honest, "AUTH pw\r\n", "+OK\r\n").unwrap(), "+OK\r\n");
}

#[test]
fn many_clients_authenticate_at_once() {
    let (node, mut admin) = full_cache(Config::default());
    admin.expect(&[("CONFIG SET maxmemory 60mb", "OK")]);
    let mut clients: Vec<Client> = (0..300).map(|_| node.connect()).collect();
    let requests = [encode(&["AUTH", "pw"]), encode(&["ECHO", &"x".repeat(20_000)])].concat();
    clients.iter_mut().for_each(|client| client.send_raw(&requests));
    for client in &mut clients {
        assert_eq!((client.read().text().as_str(), client.read().text().len()), ("OK", 20_000));
    }
}
