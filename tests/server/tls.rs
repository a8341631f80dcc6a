//! TLS over sockets: certificates, directives, broken input, and connections between nodes.

use std::fs;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::path::Path;
use std::thread;

use common::cluster::{Member, wait_for_cluster};
use common::program::{Program, free_port, log_in};
use common::tls::{Authority, TlsStream, answers, ask, connect_plain};
use common::{Node, number, wait_until};
use proptest::prelude::*;
use redis_rust::Config;
use rustls::HandshakeKind;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::pki_types::CertificateDer;

/// A node with a port for TLS.
struct Secured {
    node: Node,
    port: u16,
    authority: Authority,
}

impl Secured {
    fn start() -> Secured {
        Secured::with(|config| config)
    }

    fn with(change: impl Fn(Config) -> Config) -> Secured {
        let (authority, port) = (Authority::new(), free_port());
        let node = Node::with(change(authority.config(port)));
        Secured { node, port, authority }
    }

    fn client(&self) -> TlsStream {
        self.authority.connect(self.port, Some("client"))
    }

    /// Whether a client gets in with the certificate of this name, or without one.
    fn admits(&self, name: Option<&str>) -> bool {
        answers(&mut self.authority.connect(self.port, name))
    }

    fn set(&self, directive: &str, value: &str) -> String {
        self.node.connect().call(&["CONFIG", "SET", directive, value]).to_string()
    }

    fn clients(&self) -> u64 {
        number(&mut self.node.connect(), "connected_clients")
    }
}

#[test]
fn a_handshake_uses_the_slow_group_only_if_it_must() {
    let node = Secured::start();
    for (groups, chosen) in [
        (&[X25519, SECP384R1][..], X25519),
        (&[SECP256R1, X25519, SECP384R1], SECP256R1),
        (&[SECP384R1, X25519], X25519),
        (&[SECP384R1], SECP384R1),
    ] {
        let config = node.authority.client_with_groups(Some("client"), groups);
        for resumes in [false, true] {
            let mut stream = common::tls::connect(config.clone(), node.port);
            assert!(answers(&mut stream));
            let group = stream.conn.negotiated_key_exchange_group().expect("a group");
            let has_resumed = stream.conn.handshake_kind() == Some(HandshakeKind::Resumed);
            assert_eq!((group.name(), has_resumed), (chosen.name(), resumes));
        }
        let anonymous = node.authority.client_with_groups(None, groups);
        assert!(!answers(&mut common::tls::connect(anonymous, node.port)));
    }
}

#[test]
fn the_groups_can_be_restricted() {
    let node = Secured::start();
    assert_eq!(node.set("tls-groups", "X25519MLKEM768:P-384"), "OK");
    assert_ne!(node.set("tls-groups", "unknown"), "OK");
    for (groups, is_accepted) in [([X25519, SECP384R1], true), ([X25519, SECP256R1], false)] {
        let config = node.authority.client_with_groups(Some("client"), &groups);
        assert_eq!(answers(&mut common::tls::connect(config, node.port)), is_accepted);
    }
}

#[test]
fn clients_need_a_certificate_as_configured() {
    let node = Secured::start();
    let other = Authority::new();
    assert!(node.admits(Some("client")) && !node.admits(None));
    let mut foreign = node.authority.client(None);
    foreign.client_auth_cert_resolver = other.client(Some("client")).client_auth_cert_resolver;
    assert!(!answers(&mut common::tls::connect(foreign.clone(), node.port)));
    assert_eq!(node.set("tls-auth-clients", "optional"), "OK");
    assert!(node.admits(Some("client")) && node.admits(None));
    assert!(!answers(&mut common::tls::connect(foreign, node.port)));
    assert_eq!(node.set("tls-auth-clients", "no"), "OK");
    assert!(node.admits(None));
    let mut plain = connect_plain(node.port);
    plain.write_all(b"PING\r\n").unwrap();
    assert!(!matches!(plain.read(&mut [0]), Ok(1..)), "a client without TLS gets no reply");
}

#[test]
fn a_self_signed_certificate_can_be_trusted_itself() {
    let node = Secured::start();
    let other = Authority::new();
    assert_eq!(node.set("tls-ca-cert-file", &other.path("client.crt")), "OK");
    let mut client = node.authority.client(None);
    client.client_auth_cert_resolver = other.client(Some("client")).client_auth_cert_resolver;
    assert!(answers(&mut common::tls::connect(client, node.port)));
    assert!(!node.admits(Some("client")));
}

#[test]
fn the_port_changes_while_clients_are_connected() {
    let node = Secured::start();
    let mut client = node.client();
    assert!(answers(&mut client));
    let port = free_port().to_string();
    assert_eq!(node.set("tls-port", &port), "OK");
    assert!(answers(&mut client));
    assert!(answers(&mut node.authority.connect(port.parse().unwrap(), Some("client"))));
    let refused = node.set("tls-cert-file", &node.authority.path("none.crt"));
    assert!(refused.contains("Unable to update TLS configuration"), "{refused}");
    assert!(answers(&mut node.authority.connect(port.parse().unwrap(), Some("client"))));
}

fn certificate(node: &Secured) -> CertificateDer<'static> {
    let mut client = node.client();
    assert!(answers(&mut client));
    client.conn.peer_certificates().expect("a certificate")[0].clone()
}

#[test]
fn changed_certificates_are_read_again() {
    let node = Secured::start();
    let first = certificate(&node);
    let key = fs::read(node.authority.path("server.key")).unwrap();
    fs::write(node.authority.path("server.key"), "broken").unwrap();
    assert_eq!(certificate(&node), first);
    fs::write(node.authority.path("server.key"), key).unwrap();
    node.authority.issue("server", None);
    wait_until("the new certificate is used", || certificate(&node) != first);
}

#[test]
fn certificates_are_read_again_at_the_configured_interval() {
    let node = Secured::with(|config| config.set("tls-auto-reload-interval", "2").unwrap());
    let first = certificate(&node);
    node.authority.issue("server", None);
    wait_until("the new certificate is used", || certificate(&node) != first);
    assert!(node.set("tls-auto-reload-interval", "3600").contains("OK"));
    let second = certificate(&node);
    node.authority.issue("server", None);
    let uptime = || node.node.connect().info("server", "uptime_in_seconds").unwrap();
    let changed_s: u64 = uptime().parse().unwrap();
    wait_until("a shorter interval would be over", || {
        uptime().parse::<u64>().unwrap() > changed_s + 2
    });
    assert_eq!(certificate(&node), second);
}

#[test]
fn long_values_arrive_whole() {
    let node = Secured::start();
    let mut client = node.client();
    let value = "0123456789".repeat(100_000);
    let header = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len());
    let reply = ask(&mut client, &(header + &value + "\r\n"), "+OK\r\n").unwrap();
    assert_eq!(reply, "+OK\r\n");
    // The replies are much longer than the socket's buffers.
    client.write_all(&b"GET k\r\n".repeat(30)).unwrap();
    let expected = format!("${}\r\n{value}\r\n", value.len());
    let mut reply = vec![0; expected.len()];
    for _ in 0..30 {
        client.read_exact(&mut reply).unwrap();
        assert!(reply == expected.as_bytes());
    }
}

#[test]
fn requests_may_end_the_connection() {
    let node = Secured::start();
    let mut client = node.client();
    assert!(answers(&mut client));
    client.write_all(b"SET last 1\r\n").unwrap();
    client.conn.send_close_notify();
    client.flush().unwrap();
    let mut reply = Vec::new();
    client.read_to_end(&mut reply).unwrap();
    assert_eq!(reply, b"+OK\r\n");
    assert_eq!(node.node.connect().ask("GET last"), "\"1\"");
}

#[test]
fn handshakes_do_not_count_as_clients() {
    let node = Secured::start();
    let waiting: Vec<_> = (0..20).map(|_| connect_plain(node.port)).collect();
    assert!(node.admits(Some("client")));
    wait_until("only one client is left", || node.clients() == 1);
    drop(waiting);
}

/// Sends the records of a client in pieces of random size, and changes one byte.
fn send_in_pieces(node: &Secured, sizes: &[usize], broken_at: Option<usize>) -> bool {
    let mut client = node.client();
    client.conn.writer().write_all(b"PING\r\n").unwrap();
    let (mut sizes, mut sent) = (sizes.iter().cycle(), 0);
    let mut reply = Vec::new();
    while reply.len() < 7 {
        let mut records = Vec::new();
        while client.conn.wants_write() {
            client.conn.write_tls(&mut records).unwrap();
        }
        if let Some(byte) = broken_at.and_then(|at| records.get_mut(at.checked_sub(sent)?)) {
            *byte ^= 0x11;
        }
        sent += records.len();
        let mut rest = &records[..];
        while !rest.is_empty() {
            let (piece, more) = rest.split_at((*sizes.next().unwrap()).min(rest.len()));
            if client.sock.write_all(piece).is_err() {
                return false;
            }
            rest = more;
        }
        if !matches!(client.conn.read_tls(&mut client.sock), Ok(1..))
            || client.conn.process_new_packets().is_err()
        {
            return false;
        }
        let mut part = [0; 7];
        if let Ok(n) = client.conn.reader().read(&mut part) {
            reply.extend_from_slice(&part[..n]);
        }
    }
    reply == b"+PONG\r\n"
}

#[test]
fn records_may_arrive_in_pieces_and_broken() {
    let node = Secured::start();
    let pieces = proptest::collection::vec(1..400usize, 1..20);
    let cases = ProptestConfig::with_cases(24);
    proptest!(cases, |(sizes in pieces, broken in proptest::option::of(0..3000usize))| {
        let answered = send_in_pieces(&node, &sizes, broken);
        prop_assert!(answered || broken.is_some());
    });
    assert!(send_in_pieces(&node, &[1], None));
    wait_until("all clients are gone", || node.clients() == 1);
}

#[test]
fn connections_may_close_at_any_point() {
    let node = Secured::start();
    for length in (0..600).step_by(40) {
        let mut client = node.client();
        client.conn.writer().write_all(b"PING\r\n").unwrap();
        let mut records = Vec::new();
        client.conn.write_tls(&mut records).unwrap();
        client.sock.write_all(&records[..length.min(records.len())]).unwrap();
        // The node may have closed the connection first.
        let _ = client.sock.shutdown(Shutdown::Both);
    }
    let garbage: Vec<u8> = (0..100_000u32).map(|n| ((n * 7919) >> 3) as u8).collect();
    let _ = connect_plain(node.port).write_all(&garbage);
    assert!(node.admits(Some("client")));
    wait_until("all clients are gone", || node.clients() == 1);
}

#[test]
fn many_clients_at_once() {
    let node = Secured::start();
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert!((0..5).all(|_| node.admits(Some("client")))));
        }
    });
}

#[test]
fn a_cluster_uses_tls_between_its_nodes() {
    let authority = Authority::new();
    let start = || {
        let port = free_port().to_string();
        let mut settings = authority.directives();
        settings.extend([("tls-cluster", "yes".into()), ("tls-port", port)]);
        settings.push(("tls-replication", "yes".into()));
        let settings: Vec<(&str, &str)> = settings.iter().map(|(n, v)| (*n, &**v)).collect();
        Member::start(&settings)
    };
    let members = [start(), start()];
    members[0].connect().run("CLUSTER ADDSLOTSRANGE 0 8191");
    members[1].connect().run("CLUSTER ADDSLOTSRANGE 8192 16383");
    members[0].connect().expect(&[("CLUSTER SET-CONFIG-EPOCH 1", "OK")]);
    members[1].connect().expect(&[("CLUSTER SET-CONFIG-EPOCH 2", "OK")]);
    members[0].meet(&members[1]);
    wait_for_cluster(&members);
    let tls_port = |member: &Member| {
        let port = member.connect().run("CONFIG GET tls-port").texts()[1].clone();
        port.parse::<u16>().unwrap()
    };
    let other = tls_port(&members[1]);
    // The key belongs to slot 15495. Redirects have the TLS port for clients with TLS, and the
    // plain port for other clients.
    let moved = format!("-MOVED 15495 127.0.0.1:{other}\r\n");
    let mut client = authority.connect(tls_port(&members[0]), Some("client"));
    assert_eq!(ask(&mut client, "GET a\r\n", &moved).unwrap(), moved);
    let plain = format!("(error) MOVED 15495 127.0.0.1:{}", members[1].port());
    assert_eq!(members[0].connect().ask("GET a"), plain);
    let id = members[0].id();
    assert_eq!(members[1].connect().ask("SET a v"), "OK");
    members[1].connect().run(&format!("CLUSTER SETSLOT 15495 MIGRATING {id}"));
    members[0].connect().run(&format!("CLUSTER SETSLOT 15495 IMPORTING {}", members[1].id()));
    let migrate = format!("MIGRATE 127.0.0.1 {} a 0 5000", tls_port(&members[0]));
    assert_eq!(members[1].connect().ask(&migrate), "OK");
    members[0].connect().expect(&[("ASKING", "OK"), ("GET a", "\"v\"")]);
    for member in &members {
        member.connect().expect(&[(&format!("CLUSTER SETSLOT 15495 NODE {id}"), "OK")]);
    }
    // The key belongs to slot 12182, which moves whole. The target has no plain port then.
    let (mut source, mut target) = (members[1].connect(), members[0].connect());
    target.expect(&[("CONFIG SET port 0", "OK")]);
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 12182 12182 NODE {id}");
    source.expect(&[("SET foo v", "OK"), (&migrate, "OK")]);
    wait_until("the end of the migration", || target.ask("GET foo") == "\"v\"");
}

#[test]
fn the_bus_needs_a_certificate_even_if_clients_do_not() {
    let (dir, authority, bus_port) = (tempfile::tempdir().unwrap(), Authority::new(), free_port());
    let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus_port.to_string()];
    let tls = ["--tls-cluster", "yes", "--tls-auth-clients", "no"];
    let (_node, port) = start_program(dir.path(), &authority, &[cluster, tls].concat());
    let stranger = authority.client(None);
    assert!(answers(&mut common::tls::connect(stranger.clone(), port)));
    // The untrusted peer tries to resume its session of the client port.
    let _ = ask(&mut common::tls::connect(stranger, bus_port), "no packet of the bus", "-");
    wait_for_failure(dir.path(), "a cluster node", "no certificates");
}

#[test]
fn a_certificate_names_its_user() {
    let node = Secured::with(|config| config.set("tls-auth-clients-user", "CN").unwrap());
    let whoami = |name: &str, expected: &str| {
        let mut client = node.authority.connect(node.port, Some(name));
        ask(&mut client, "ACL WHOAMI\r\n", expected).unwrap()
    };
    // This user has no password, so only a certificate can log the user in.
    assert_eq!(node.node.connect().ask("ACL SETUSER reader on ~* +get +acl|whoami"), "OK");
    node.authority.issue("reader", Some("spiffe://example/writer"));
    assert_eq!(whoami("reader", "$6\r\nreader\r\n"), "$6\r\nreader\r\n");
    assert_eq!(whoami("client", "$7\r\ndefault\r\n"), "$7\r\ndefault\r\n");
    let login = node.node.connect().ask("AUTH reader secret");
    assert!(login.contains("WRONGPASS"), "{login}");
    assert_eq!(node.set("tls-auth-clients-user", "URI"), "OK");
    let name = "spiffe://example/writer";
    node.node.connect().run(&format!("ACL SETUSER {name} on +acl"));
    let expected = format!("${}\r\n{name}\r\n", name.len());
    assert_eq!(whoami("reader", &expected), expected);
    node.node.connect().run(&format!("ACL SETUSER {name} off"));
    assert_eq!(whoami("reader", "$7\r\ndefault\r\n"), "$7\r\ndefault\r\n");
}

#[test]
fn nodes_with_a_secret_accept_only_each_other() {
    let secret = ("cluster-secret", "a secret of the whole cluster");
    let members = common::cluster::start_cluster(2, &[secret]);
    let strangers =
        [Member::start(&[]), Member::start(&[("cluster-secret", "a secret of another cluster")])];
    for stranger in &strangers {
        stranger.meet(&members[0]);
        members[0].meet(stranger);
    }
    let before = members[0].cluster_info("cluster_stats_messages_sent").parse::<u64>().unwrap();
    wait_until("the nodes exchange more packets", || {
        let sent = members[0].cluster_info("cluster_stats_messages_sent");
        sent.parse::<u64>().unwrap() > before + 6
    });
    let knows =
        |member: &Member, other: &Member| member.nodes().iter().any(|line| line[0] == other.id());
    assert!(members[0].sees(1) || members[0].nodes().len() > 2);
    for stranger in &strangers {
        assert!(!knows(&members[0], stranger) && !knows(stranger, &members[0]));
    }
}

#[test]
fn a_new_secret_ends_the_links_of_the_old_one() {
    let members = common::cluster::start_cluster(2, &[("cluster-secret", "the-old-secret-of-all")]);
    let change = |member: &Member| {
        member.connect().expect(&[("CONFIG SET cluster-secret the-new-secret-of-all", "OK")]);
    };
    change(&members[0]);
    wait_until("the other node is out of reach", || {
        members[0].nodes().iter().any(|line| line[2].contains("fail"))
    });
    change(&members[1]);
    wait_until("the nodes have links again", || members.iter().all(|member| member.sees(1)));
}

/// Starts the server with a certificate of this authority. Returns its port for TLS, too.
fn start_program(dir: &Path, authority: &Authority, more: &[&str]) -> (Program, u16) {
    let port = free_port();
    (authority.start_program(dir, &[&["--tls-port", &port.to_string()], more].concat()), port)
}

#[track_caller]
fn wait_for_failure(dir: &Path, peer: &str, reason: &str) {
    let start = format!("TLS handshake with {peer} at 127.0.0.1:");
    wait_until(&format!("the log has {peer}: {reason}"), || {
        log_in(dir).lines().any(|line| line.contains(&start) && line.contains(reason))
    });
}

#[test]
fn failed_handshakes_are_logged_at_a_bounded_rate() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let (node, port) = start_program(dir.path(), &authority, &["--tls-replication", "yes"]);
    drop(connect_plain(port));
    assert!(answers(&mut authority.connect(port, Some("client"))));
    assert!(!log_in(dir.path()).contains("TLS handshake"), "a check of the port is no failure");
    assert!(!answers(&mut authority.connect(port, None)));
    wait_for_failure(dir.path(), "a client", "no certificates");
    connect_plain(port).write_all(&[22, 3]).unwrap();
    wait_for_failure(dir.path(), "a client", "has ended");
    (0..200).for_each(|_| assert!(!answers(&mut connect_plain(port))));
    wait_for_failure(dir.path(), "a client", "does not use TLS");
    assert!(log_in(dir.path()).matches("TLS handshake").count() < 30);
    // This primary has a good certificate, but it refuses the certificate of its replica.
    let primary = Secured::start();
    let mut client = node.connect();
    client.run("CONFIG SET tls-replication no");
    client.call(&["CONFIG", "SET", "tls-ca-cert-file", &primary.authority.path("ca.crt")]);
    client.run("CONFIG SET tls-replication yes");
    client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_for_failure(dir.path(), "the primary", "received fatal alert");
}

#[test]
fn failed_handshakes_of_the_bus_are_logged() {
    let (dir, bus_port) = (tempfile::tempdir().unwrap(), free_port().to_string());
    let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus_port];
    let secret = ["--cluster-secret", "a secret of the whole cluster"];
    let node = Program::start(dir.path(), &[&cluster[..], &secret].concat());
    let other = Member::start(&[("cluster-secret", "a secret of another cluster")]);
    // A node may drop a link that it no longer needs in the middle of the handshake.
    let mut dropped = connect_plain(bus_port.parse().unwrap());
    dropped.write_all(&[22, 3]).unwrap();
    dropped.shutdown(Shutdown::Write).unwrap();
    let _ = dropped.read_to_end(&mut Vec::new());

    assert!(!answers(&mut connect_plain(bus_port.parse().unwrap())));
    wait_for_failure(dir.path(), "a cluster node", "does not use TLS");
    assert!(!log_in(dir.path()).contains("has ended"));
    node.connect().run(&format!("CLUSTER MEET 127.0.0.1 {} {}", other.port(), other.bus_port()));
    wait_for_failure(dir.path(), "a cluster node", "another cluster-secret");
}

#[test]
fn a_replica_follows_its_primary_with_tls() {
    let node = Secured::start();
    node.node.connect().run("SET k v");
    let replica =
        Node::with(node.authority.config(free_port()).set("tls-replication", "yes").unwrap());
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", node.port));
    wait_until("the replica has the key", || replica.connect().ask("GET k") == "\"v\"");
    node.node.connect().run("SET k w");
    wait_until("the replica follows", || replica.connect().ask("GET k") == "\"w\"");
}

#[test]
fn unauthenticated_connections_give_way_to_clients() {
    let node = Secured::with(|config| {
        config.set("requirepass", "secret").unwrap().set("maxclients", "4").unwrap()
    });
    let mut user = node.node.connect();
    assert_eq!(user.ask("AUTH secret"), "OK");
    let mut waiting: Vec<_> = (0..10).map(|_| node.node.connect()).collect();
    let mut last = waiting.pop().unwrap();
    assert_eq!(last.ask("AUTH secret"), "OK");
    assert!(waiting[0].is_closed());
    assert_eq!(user.ask("PING"), "PONG");
}
