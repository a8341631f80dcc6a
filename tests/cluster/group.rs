//! A failover group as clients see it: a standalone server, and `sentinel-port`. The simulator has
//! the groups whose nodes fail.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use common::cluster::wait_for_failover;
use common::program::{cli, free_port};
use common::tls::{self, Authority};
use common::{Client, Reply, config_in, configure, field, wait_for, wait_until};
use redis_rust::{Config, Handle, Server};
use tempfile::TempDir;

use crate::backup;

const NAME: &str = "jobs";
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

struct Node {
    handle: Handle,
    _directory: TempDir,
}

impl Node {
    fn connect(&self) -> Client {
        Client::connect(self.handle.addresses()[0])
    }

    fn sentinel(&self) -> Client {
        Client::connect(self.handle.sentinel_address().expect("a port"))
    }

    fn port(&self) -> String {
        self.handle.addresses()[0].port().to_string()
    }

    /// The port of the primary that this node names.
    fn named_port(&self) -> Option<String> {
        match self.sentinel().run("SENTINEL GET-MASTER-ADDR-BY-NAME jobs") {
            Reply::Array(address) => Some(address[1].text()),
            _ => None,
        }
    }

    fn found_alone(&self, admin: &mut Client) {
        let seed = format!("127.0.0.1:{}@{}", self.port(), self.handle.bus_port().unwrap());
        admin.call(&["CONFIG", "SET", "cluster-seeds", &seed, "cluster-bootstrap-nodes", "1"]);
        wait_until("a group of one", || self.named_port() == Some(self.port()));
    }

    fn passes_primary_check(&self) -> bool {
        http_get(self.handle.http_address().expect("a port"), "/primary").contains(" 200 ")
    }
}

fn http_get(address: SocketAddr, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts a node whose only seed does not exist.
fn start_node(settings: &[(&str, &str)]) -> Node {
    let directory = tempfile::tempdir().unwrap();
    let usual = [
        ("failover-group", NAME),
        ("cluster-seeds", "127.0.0.1:1@1"),
        ("repl-diskless-sync-delay", "0"),
        ("save", ""),
    ];
    let config = config_in(directory.path(), &[&usual, settings].concat());
    let handle = Server::bind(config.port(0).http_port(0).sentinel_port(0).standalone_port(0))
        .unwrap()
        .spawn();
    Node { handle, _directory: directory }
}

/// Starts a group of three. The first node of the result is the primary.
fn start_group(settings: &[(&str, &str)]) -> [Node; 3] {
    let mut nodes = [(); 3].map(|()| start_node(settings));
    let seed = |it: &Node| format!("127.0.0.1:{}@{}", it.port(), it.handle.bus_port().unwrap());
    let seeds = nodes.each_ref().map(seed).join(" ");
    for node in &nodes {
        let request = ["CONFIG", "SET", "cluster-seeds", &seeds, "cluster-bootstrap-nodes", "3"];
        assert_eq!(node.connect().call(&request), Reply::ok());
    }
    let primary = wait_for("a primary", || nodes.iter().position(Node::passes_primary_check));
    nodes.swap(0, primary);
    wait_until("a whole group", || {
        let is_ready = |node: &Node| {
            http_get(node.handle.http_address().unwrap(), "/readyz").contains(" 200 ")
                && node.named_port() == Some(nodes[0].port())
                && !node.sentinel().run("SENTINEL CKQUORUM jobs").is_error()
                && node.sentinel().run("SENTINEL SENTINELS jobs").items().len() == 2
                && node.sentinel().run("SENTINEL REPLICAS jobs").items().len() == 2
        };
        nodes.iter().all(is_ready)
    });
    nodes
}

/// The names in a flat list of names and values.
fn names(instance: &Reply) -> String {
    Vec::from_iter(instance.texts().into_iter().step_by(2)).join(" ")
}

fn value(instance: &Reply, name: &str) -> String {
    let texts = instance.texts();
    texts.chunks(2).find(|pair| pair[0] == name).expect("the field exists")[1].clone()
}

/// The nodes of a StatefulSet share one port, so `redis-tests/containers` covers a real scale-in.
#[test]
fn shrink_does_nothing_unless_it_finds_all_members() {
    let nodes = start_group(&[]);
    let mut client = nodes[2].connect();
    let shrink = |keep: usize| {
        let port = nodes[2].port();
        let line = format!("--cluster shrink 127.0.0.1:{port} --cluster-keep {keep}");
        cli(0, &Vec::from_iter(line.split(' ').chain(["--cluster-wait", "0"])))
    };
    assert!(shrink(3).2.contains("is not a name like redis-0"));

    client.expect(&[("CONFIG SET cluster-announce-hostname redis-2.localhost", "OK")]);
    assert_eq!(shrink(3).0, 0);
    let (code, _, error) = shrink(2);
    assert!(code == 1 && error.contains("3 members, of which 1 answer"), "{error}");
}

#[test]
fn a_backup_finds_the_primary() {
    let (nodes, folder) = (start_group(&[("min-replicas-to-ack", "1")]), TempDir::new().unwrap());
    nodes[0].connect().expect(&[("SELECT 5", "OK"), ("MSET a 1 b 2", "OK")]);
    backup::run("backup", nodes[1].handle.addresses()[0].port(), folder.path(), "").unwrap();
    assert_eq!(field(&mut nodes[1].connect(), "sync_full"), "0");
    assert!(field(&mut backup::restored(folder.path()).connect(), "db5").starts_with("keys=2,"));
}

#[test]
fn a_load_balancer_cannot_lead_a_backup_to_a_replica() {
    // The three before it check the address, find the primary, and control the backup.
    const SNAPSHOT_CONNECTION: usize = 3;
    let nodes = start_group(&[]);
    let [primary, replica, _] = nodes.each_ref().map(|node| node.handle.addresses()[0]);
    let balancer = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = balancer.local_addr().unwrap().port();

    thread::spawn(move || {
        for (index, client) in balancer.incoming().map(Result::unwrap).enumerate() {
            let address = if index == SNAPSHOT_CONNECTION { replica } else { primary };
            let server = TcpStream::connect(address).unwrap();
            let replies = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, server), replies] {
                thread::spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });

    let folder = TempDir::new().unwrap();
    backup::run("backup", port, folder.path(), "").unwrap();
    assert_eq!(field(&mut nodes[1].connect(), "sync_full"), "0");
}

#[test]
fn directives_that_contradict_a_group_refuse_the_start() {
    let (group, seeds) = (("failover-group", NAME), ("cluster-seeds", "localhost"));
    for (settings, words) in [
        (&[group][..], "needs cluster-seeds"),
        (&[group, seeds, ("cluster-enabled", "yes")], "excludes cluster-enabled"),
        (&[group, seeds, ("replicaof", "localhost 1")], "excludes replicaof"),
        (&[("sentinel-port", "1")], "need failover-group"),
    ] {
        let error = Server::bind(configure(Config::default().port(0), settings)).err().unwrap();
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[test]
fn a_node_that_has_not_joined_serves_no_keys() {
    let node = start_node(&[]);
    let mut client = node.connect();
    assert!(client.run("SET key value").error().starts_with("READONLY "));
    assert!(client.is_closed());
    assert!(node.connect().run("GET key").error().starts_with("MASTERDOWN "));
    assert!(node.sentinel().run("SENTINEL REPLICAS jobs").error().starts_with("IDONTKNOW "));
    assert_eq!(field(&mut node.connect(), "failover_group_state"), "forming");
    assert_eq!((node.named_port(), node.passes_primary_check()), (None, false));
    assert_eq!(node.sentinel().run_raw("SENTINEL MASTERS"), "*0\r\n");
}

#[test]
fn clients_see_a_standalone_server() {
    let [primary, replica, _third] = &start_group(&[("min-replicas-to-ack", "1")]);
    let (mut client, mut reader) = (primary.connect(), replica.connect());
    assert_eq!(field(&mut client, "redis_mode"), "standalone");
    assert_eq!(field(&mut client, "cluster_enabled"), "0");
    assert_eq!(field(&mut client, "failover_group_state"), "ok");
    let script = "#!lua flags=no-cluster\nreturn redis.call('mset', 'x', 1, 'y', 2)";
    assert_eq!(client.call(&["EVAL", script, "2", "a", "b"]), Reply::ok());
    for request in ["MSET a 1 b 2", "RPUSH list a b", "SORT list BY * GET *", "COPY a c DB 3"] {
        assert!(!client.run(request).is_error(), "{request}");
    }
    for request in ["MOVE b 15", "SWAPDB 15 7", "MULTI", "DEL a", "DEL x", "EXEC", "WAIT 2 0"] {
        assert!(!client.run(request).is_error(), "{request}");
    }
    let probes = ["CLUSTER INFO", "CLUSTER SLOTS", "CLUSTER NODES", "CLUSTER SHARDS", "READONLY"];
    for request in probes.iter().chain(&["CLUSTER DELSLOTS 1", "CLUSTERSCAN 0", "ASKING"]) {
        assert_eq!(client.run(request).error(), NO_CLUSTER, "{request}");
    }
    assert_eq!(client.run("CLUSTER MYID").text(), primary.sentinel().run("SENTINEL MYID").text());
    for request in ["REPLICAOF NO ONE", "FAILOVER"] {
        assert!(reader.run(request).error().contains("not allowed in a failover group"));
    }
    assert!(client.run("SENTINEL MASTERS").error().starts_with("ERR unknown command"));

    reader.expect(&[("CONFIG SET replica-read-only no", "OK"), ("SELECT 7", "OK")]);
    assert_eq!(reader.run("GET b").text(), "2");
    assert!(reader.run("SET b 3").error().starts_with("READONLY "));
    assert!(reader.is_closed());
    let mut reader = replica.connect();
    reader.expect(&[("CLIENT CAPA redirect", "OK")]);
    assert_eq!(reader.run("SET b 3").error(), format!("REDIRECT 127.0.0.1:{}", primary.port()));

    // A message reaches the replica once, and in the order of the log.
    let mut subscriber = replica.connect();
    subscriber.run("SUBSCRIBE channel");
    for message in ["first", "second"] {
        client.call(&["PUBLISH", "channel", message]);
        assert_eq!(subscriber.read().texts(), ["message", "channel", message]);
    }
}

#[test]
fn a_primary_is_not_ready_without_a_lease() {
    let settings = [("min-replicas-to-ack", "1"), ("cluster-node-timeout", "2000")];
    let [primary, replicas @ ..] = start_group(&settings);
    let checks = || http_get(primary.handle.http_address().unwrap(), "/readyz");
    assert!(checks().contains("ok: shard: a primary with a lease"));
    drop(replicas);
    wait_until("the end of the lease", || {
        checks().contains("no: shard: this primary has no lease")
    });
}

#[test]
fn the_replies_of_sentinel_have_the_fields_of_redis() {
    const COMMON: &str = "name ip port runid flags link-pending-commands link-refcount \
        last-ping-sent last-ok-ping-reply last-ping-reply down-after-milliseconds";
    const SERVER: &str = "info-refresh role-reported role-reported-time";
    let nodes = start_group(&[]);
    let mut client = nodes[1].sentinel();
    let primary = client.run("SENTINEL MASTER jobs");
    let rest = "config-epoch num-slaves num-other-sentinels quorum failover-timeout parallel-syncs";
    assert_eq!(names(&primary), format!("{COMMON} {SERVER} {rest}"));
    let shown = ["name", "port", "flags", "num-slaves", "num-other-sentinels", "quorum"];
    assert_eq!(
        shown.map(|it| value(&primary, it)),
        [NAME, &nodes[0].port(), "master", "2", "2", "2"]
    );
    assert_eq!(names(&client.run("SENTINEL PRIMARIES").items()[0]), names(&primary));

    let rest = "master-link-down-time master-link-status master-host master-port slave-priority \
        slave-repl-offset replica-announced";
    for replica in client.run("SENTINEL SLAVES jobs").items() {
        assert_eq!(names(replica), format!("{COMMON} {SERVER} {rest}"));
        assert_eq!(value(replica, "name"), format!("127.0.0.1:{}", value(replica, "port")));
        assert_eq!(value(replica, "master-port"), nodes[0].port());
    }
    let ports = [0, 2].map(|at| nodes[at].handle.sentinel_address().unwrap().port().to_string());
    for other in client.run("SENTINEL SENTINELS jobs").items() {
        assert_eq!(
            names(other),
            format!("{COMMON} last-hello-message voted-leader voted-leader-epoch")
        );
        assert!(ports.contains(&value(other, "port")));
    }

    assert_eq!(client.run_raw("ROLE"), "*2\r\n$8\r\nsentinel\r\n*1\r\n$4\r\njobs\r\n");
    assert_eq!(client.run_raw("SENTINEL GET-MASTER-ADDR-BY-NAME other"), "*-1\r\n");
    assert_eq!(client.run("SENTINEL MASTER other").error(), "ERR No such master with that name");
    assert!(client.run("SENTINEL CKQUORUM jobs").text().starts_with("OK 3 usable Sentinels."));
    let hello = client.run_raw("HELLO 3");
    assert!(hello.starts_with("%6") && hello.contains("sentinel") && !hello.contains("role"));
    assert!(client.run_raw("SENTINEL MASTERS").starts_with("*1\r\n%20\r\n"));
    let info = client.run("INFO").text();
    let line =
        format!("name=jobs,status=ok,address=127.0.0.1:{},slaves=2,sentinels=3", nodes[0].port());
    assert!(info.contains("redis_mode:sentinel") && info.contains(&line), "{info}");
    assert!(!info.contains("# Keyspace") && !info.contains("# Replication"), "{info}");
}

#[test]
fn the_sentinel_port_reaches_neither_data_nor_other_clients() {
    let node = start_node(&[]);
    let (mut client, mut sentinel) = (node.connect(), node.sentinel());
    for request in
        ["GET key", "EVAL 1 0", "CONFIG GET *", "SHUTDOWN", "PUBLISH a b", "MONITOR", "SYNC"]
    {
        assert!(sentinel.run(request).error().starts_with("ERR unknown command"), "{request}");
    }
    for request in ["CLIENT LIST", "CLIENT KILL ID 1", "CLIENT PAUSE 1", "ACL LIST"] {
        assert!(sentinel.run(request).error().starts_with("ERR unknown subcommand"), "{request}");
    }
    assert!(!sentinel.run("COMMAND LIST").texts().iter().any(|it| it == "get" || it == "acl|list"));
    let mut subscriber = node.sentinel();
    subscriber.run("PSUBSCRIBE *");
    assert_eq!(client.run("PUBSUB NUMPAT").int(), 0);
    client.expect(&[("CLIENT PAUSE 600000 ALL", "OK")]);
    sentinel.expect(&[("PING", "PONG")]);
}

#[test]
fn the_sentinel_port_has_the_users_of_the_node() {
    let node = start_node(&[("requirepass", "secret"), ("cluster-allow-open-bus", "yes")]);
    let (mut client, mut stranger) = (node.connect(), node.sentinel());
    assert!(stranger.run("SENTINEL MASTERS").error().starts_with("NOAUTH"));
    client.expect(&[("AUTH secret", "OK"), ("ACL SETUSER app on >word +@all -@dangerous", "OK")]);
    let mut app = node.sentinel();
    app.expect(&[("AUTH app word", "OK")]);
    assert!(!app.run("SENTINEL MASTERS").is_error());
    assert!(app.run("SENTINEL FAILOVER jobs").error().starts_with("NOPERM"));

    client.expect(&[("CONFIG SET sentinel-require-auth no", "OK")]);
    node.found_alone(&mut client);
    assert!(!stranger.run("HELLO 2").is_error() && !stranger.run("SENTINEL MASTERS").is_error());
    assert!(stranger.run("SENTINEL FAILOVER jobs").error().starts_with("NOAUTH"));
    assert!(node.connect().run("PING").error().starts_with("NOAUTH"));

    stranger.run("SUBSCRIBE +switch-master");
    for change in ["ACL SETUSER other", "ACL SETUSER default resetchannels", "ACL DELUSER other"] {
        assert!(!client.run(change).is_error());
        assert_eq!(stranger.run("PING").texts(), ["pong", ""], "{change}");
    }
    client.expect(&[("CONFIG SET sentinel-require-auth yes", "OK")]);
    assert!(stranger.is_closed());
}

#[test]
fn a_client_is_told_the_ports_of_its_kind_of_connection() {
    let (authority, port) = (Authority::new(), free_port());
    let (files, sentinel_port) = (authority.directives(), port.to_string());
    let mut settings = Vec::from_iter(files.iter().map(|(name, path)| (*name, path.as_str())));
    settings.extend([
        ("sentinel-tls-port", sentinel_port.as_str()),
        ("cluster-announce-client-tls-port", "7777"),
        ("cluster-announce-hostname", "localhost"),
        ("cluster-preferred-endpoint-type", "hostname"),
        ("tls-auth-clients", "no"),
    ]);
    let node = start_node(&settings);
    node.found_alone(&mut node.connect());
    let expected = "*2\r\n$9\r\nlocalhost\r\n$4\r\n7777\r\n";
    let request = "SENTINEL GET-MASTER-ADDR-BY-NAME jobs\r\n";
    assert_eq!(tls::ask(&mut authority.connect(port, None), request, expected).unwrap(), expected);
}

#[test]
fn a_failover_is_announced_and_the_former_primary_closes_its_clients() {
    let nodes = start_group(&[("min-replicas-to-ack", "1")]);
    let (mut writer, mut subscriber) = (nodes[0].connect(), nodes[0].connect());
    writer.expect(&[("SET key value", "OK")]);
    subscriber.run("SUBSCRIBE +switch-master");
    let mut listeners = nodes.each_ref().map(Node::sentinel);
    listeners.iter_mut().for_each(|listener| _ = listener.run("SUBSCRIBE +switch-master +slave"));
    listeners.iter_mut().for_each(|listener| _ = listener.read());
    writer.run("PUBLISH +switch-master forged");
    assert_eq!(subscriber.read().texts()[2], "forged");

    nodes[0].sentinel().expect(&[("SENTINEL FAILOVER jobs", "OK")]);
    let successor = || nodes[1..].iter().find(|node| node.passes_primary_check());
    wait_for_failover(|| successor().is_some());
    let new = successor().expect("the new primary stays");
    let (old, port) = (nodes[0].port(), new.port());
    for listener in &mut listeners {
        assert_eq!(listener.read().texts()[2], format!("jobs 127.0.0.1 {old} 127.0.0.1 {port}"));
        let replicas = [(); 2].map(|()| listener.read().texts().remove(2));
        let former = format!("slave 127.0.0.1:{old} 127.0.0.1 {old} @ jobs 127.0.0.1 {port}");
        assert!(replicas.contains(&former), "{replicas:?}");
    }
    assert!(writer.is_closed() && subscriber.is_closed() && !nodes[0].passes_primary_check());
    assert_eq!(new.connect().run("GET key").text(), "value");
}

#[test]
fn a_reset_removes_the_keys_of_a_replica() {
    let [primary, replica, _third] = &start_group(&[]);
    primary.connect().expect(&[("MSET a 1 b 2", "OK"), ("SELECT 5", "OK"), ("SET c 3", "OK")]);
    let mut client = replica.connect();
    wait_until("the copy", || client.run("INFO keyspace").text().contains("db5"));
    client
        .expect(&[("CONFIG SET cluster-seeds 127.0.0.1:1@1", "OK"), ("CLUSTER RESET HARD", "OK")]);
    assert!(!client.run("INFO keyspace").text().contains("db"));
}

#[test]
fn the_standalone_port_of_each_node_is_the_primary() {
    let nodes = start_group(&[("notify-keyspace-events", "E$")]);
    let connect = |node: &Node| Client::connect(node.handle.standalone_address().expect("a port"));
    let (mut clients, mut subscriber) = (nodes.each_ref().map(connect), connect(&nodes[2]));
    subscriber.run("PSUBSCRIBE *");
    for (round, primary) in [0, 1].into_iter().enumerate() {
        if primary > 0 {
            nodes[primary].connect().expect(&[("CLUSTER FAILOVER", "OK")]);
        }
        wait_for_failover(|| nodes[primary].passes_primary_check());
        for (index, client) in clients.iter_mut().enumerate() {
            let key = format!("{round}:{index}");
            assert_eq!(client.call(&["SET", &key, "1"]), Reply::ok());
            assert_eq!(subscriber.read().texts()[3], key);
            assert_eq!(client.run("DBSIZE").int() as usize, 3 * round + index + 1);
            client.expect(&[("WAIT 2 0", "(integer) 2")]);
            assert_eq!(field(client, "role"), "master");
        }
    }
    clients[2].expect(&[("PUBLISH news hello", "(integer) 1")]);
    assert_eq!(subscriber.read().texts()[3], "hello");
}
