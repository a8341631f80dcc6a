//! Clients that exceed limits: their memory is bounded, their connections are closed, and other
//! clients are not affected.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use common::{Client, Node, encode, field, number, wait_until};
use redis_rust::Config;

#[test]
fn a_transaction_counts_against_the_query_buffer() {
    let node = Node::configured(&[("client-query-buffer-limit", "1mb")]);
    let mut greedy = node.connect();
    assert_eq!(greedy.run("MULTI").text(), "OK");
    let value = vec![b'x'; 400_000];
    let set = [&b"SET"[..], b"k", &value];
    assert_eq!(greedy.call(&set).text(), "QUEUED");
    assert_eq!(greedy.call(&set).text(), "QUEUED");
    greedy.send(&set);
    wait_until("the connection is closed", || greedy.is_closed());
    assert_eq!(node.connect().run("EXISTS k").int(), 0);
}

#[test]
fn an_unauthenticated_client_cannot_fill_the_query_buffer() {
    let node = Node::configured(&[("requirepass", "secret")]);
    let mut stranger = TcpStream::connect(node.address()).expect("connect");
    // Ten arguments of less than 16 KB are allowed. The request stays incomplete.
    let header = b"*10\r\n".as_slice();
    let argument = [b"$16000\r\n".as_slice(), &[b'x'; 16_000], b"\r\n"].concat();
    let mut sent = stranger.write_all(header);
    for _ in 0..9 {
        sent = sent.and_then(|()| stranger.write_all(&argument));
    }
    assert!(sent.is_ok(), "ten short arguments are allowed");
    let mut other = Client::connect(node.address());
    other.send_raw(b"*11\r\n");
    assert!(other.read().error().contains("unauthenticated multibulk length"));
    wait_until("the connection is closed", || other.is_closed());
    assert_eq!(node.connect().run("AUTH secret").text(), "OK");
}

#[test]
fn more_clients_than_maxclients() {
    let node = Node::configured(&[("maxclients", "2")]);
    let (mut first, mut second) = (node.connect(), node.connect());
    assert_eq!(
        (first.run("PING").text(), second.run("PING").text()),
        ("PONG".into(), "PONG".into())
    );
    let mut third = node.connect();
    assert_eq!(third.read().error(), "ERR max number of clients reached");
    assert!(third.is_closed());
    drop(first);
    wait_until("a new client is accepted", || {
        let mut next = node.connect();
        next.send_raw(b"PING\r\n");
        next.try_read().is_ok_and(|reply| !reply.is_error())
    });
    assert_eq!(second.run("PING").text(), "PONG");
}

#[test]
fn a_client_that_does_not_read_its_replies() {
    let node = Node::configured(&[("client-output-buffer-limit", "normal 1mb 0 0")]);
    let mut client = node.connect();
    let value = vec![b'x'; 500_000];
    assert_eq!(client.call(&[&b"SET"[..], b"k", &value]).text(), "OK");
    let mut reader = node.connect();
    assert_eq!(reader.run("PING").text(), "PONG");
    // More than the buffers of both sockets hold. A second write could meet a closed connection.
    reader.send_raw(&b"GET k\r\n".repeat(40));
    wait_until("the connection is closed", || {
        client.run("CLIENT LIST").text().lines().count() == 1
    });
    assert_eq!(client.run("STRLEN k").int(), 500_000);
}

#[test]
fn a_pipeline_of_big_replies() {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    let value = vec![b'x'; 300_000];
    assert_eq!(client.call(&[&b"SET"[..], b"k", &value]).text(), "OK");
    // More replies than the node writes in one event-loop iteration, and more requests than one
    // batch.
    let pipeline: Vec<u8> =
        (0..40).flat_map(|n| format!("GET k\r\nECHO {n}\r\n").into_bytes()).collect();
    client.send_raw(&pipeline);
    for n in 0..40 {
        assert_eq!(client.read().text().len(), value.len());
        assert_eq!(client.read().text(), n.to_string());
    }
    // The same number of requests in a transaction counts as one request.
    client.send_raw(&[b"MULTI\r\n", &pipeline[..], b"EXEC\r\n"].concat());
    assert_eq!(client.read().text(), "OK");
    (0..80).for_each(|_| assert_eq!(client.read().text(), "QUEUED"));
    assert_eq!(client.read().items().len(), 80);
}

#[test]
fn one_reply_does_not_grow_far_beyond_the_output_limit() {
    let node = Node::configured(&[]);
    let mut greedy = node.connect();
    greedy.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0"]);
    greedy.call(&["SET", "k", &"x".repeat(10_000)]);
    let mget = format!("MGET{}", " k".repeat(2000));
    let mut subscriber = node.connect_resp3();
    subscriber.run("SUBSCRIBE news");
    assert_eq!(subscriber.run(&mget).items().len(), 2000, "subscribers have their own limit");
    drop(subscriber);
    greedy.run("MULTI");
    greedy.run(&mget);
    let note = "redis.call('SET', 'used', redis.call('INFO'):match('used_memory:(%d+)'))";
    greedy.call(&["EVAL", note, "0"]);
    greedy.send(&["EXEC"]);
    wait_until("the connection is closed", || greedy.is_closed());
    let used: usize = node.connect().run("GET used").text().parse().expect("a number");
    assert!(used < 10 << 20 || !cfg!(feature = "jemalloc"), "{used}");
}

#[test]
fn error_codes_and_names_of_clients_are_limited() {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    let script =
        "local all = {} for i = 1, 1000 do all[i] = {err = 'E' .. i .. ' x'} end return all";
    client.call(&["EVAL", script, "0"]);
    let long = "x".repeat(4097);
    for request in ["CLIENT SETNAME", "CLIENT SETINFO LIB-NAME", "HELLO 2 SETNAME"] {
        assert!(client.ask(&format!("{request} {long}")).contains("longer than 4096 bytes"));
    }
    assert_eq!(client.run("INFO errorstats").text().matches("errorstat_").count(), 130);
    assert_eq!(field(&mut client, "errorstat_ERRORSTATS_OVERFLOW"), "count=872");
    assert_eq!(field(&mut client, "errorstat_ERR"), "count=3");
    assert_eq!(field(&mut client, "total_error_replies"), "1003");
}

#[test]
fn a_percentage_of_memory_is_shown_in_bytes_and_saved_as_a_percentage() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.conf");
    std::fs::write(&path, format!("dir {}", dir.path().display())).unwrap();
    let node = Node::with(Config::from_args([&path]).unwrap());
    let mut client = node.connect();
    client.expect(&[("MULTI", "OK"), ("CONFIG SET maxmemory 80%", "QUEUED")]);
    client.run("CONFIG GET maxmemor?");
    let bytes = client.run("EXEC").items()[1].texts().remove(1);
    assert!(bytes.parse::<u64>().is_ok_and(|bytes| bytes > 0), "{bytes}");
    assert_eq!(field(&mut client, "maxmemory"), bytes);
    client.expect(&[(&format!("CONFIG SET maxmemory {bytes}"), "OK"), ("CONFIG REWRITE", "OK")]);
    assert!(std::fs::read_to_string(&path).unwrap().contains("maxmemory 80%\n"));
    client.expect(&[("CONFIG SET maxmemory 1gb", "OK")]);
    assert_eq!(client.run("CONFIG GET maxmemory").texts()[1], "1073741824");
}

/// Returns how many bytes wait in the kernel for the peer of a Unix socket.
fn queued_bytes(stream: &UnixStream) -> u64 {
    rustix::io::ioctl_fionread(stream).expect("a socket")
}

#[test]
fn unread_replies_stay_out_of_the_kernel_if_memory_is_a_percentage() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let node = Node::configured(&[("maxmemory", "1%"), ("unixsocket", path.to_str().unwrap())]);
    let mut client = node.connect();
    let value = "x".repeat(200_000);
    let budget = field(&mut client, "maxmemory").parse::<u64>().unwrap() / 32;
    let mut silent = Vec::new();
    // The test needs a budget that a few hundred sockets can fill.
    let count = (2 * budget / 200_000).clamp(20, 400);
    for _ in 0..count {
        let mut stream = UnixStream::connect(&path).unwrap();
        stream.write_all(&encode(&["ECHO", &value])).unwrap();
        wait_until("the reply begins", || queued_bytes(&stream) > 0);
        silent.push(stream);
    }
    assert_eq!(client.call(&["ECHO", &value]).text(), value);
    let queued: u64 = silent.iter().map(queued_bytes).sum();
    assert!(queued < budget + count * 16_384, "{queued} of {budget}");
    // A throttled client gets its whole reply as soon as it reads.
    let mut reply = vec![0; value.len() + 11];
    silent.last().unwrap().read_exact(&mut reply).unwrap();
}

#[test]
fn a_tiny_limit_for_clients_lets_an_operator_in() {
    let node = Node::configured(&[("maxmemory-clients", "1")]);
    node.connect().expect(&[("PING", "PONG"), ("CONFIG SET maxmemory-clients 0", "OK")]);
}

#[test]
fn a_keepalive_time_beyond_the_limit_of_the_kernel_locks_nobody_out() {
    let node = Node::configured(&[("tcp-keepalive", "86400")]);
    node.connect().expect(&[("PING", "PONG")]);
}

#[test]
fn only_an_idle_client_is_closed_after_the_timeout() {
    let node = Node::configured(&[("timeout", "1")]);
    let mut subscriber = node.connect();
    subscriber.run("SUBSCRIBE news");
    assert!(node.connect().is_closed());
    assert_eq!(subscriber.run("PING").texts(), ["pong", ""]);
}

#[test]
fn used_memory_leaves_out_the_text_of_info() {
    let settings = [("maxmemory-policy", "allkeys-random"), ("maxmemory-eviction-tenacity", "100")];
    let node = Node::configured(&settings);
    let mut client = node.connect();
    let limit = number(&mut client, "used_memory") + 200_000;
    client.run(&format!("CONFIG SET maxmemory {limit}"));
    (0..1000).for_each(|key| _ = client.run(&format!("SETRANGE {key} 500 x")));
    let used = number(&mut client, "used_memory");
    assert!(number(&mut client, "evicted_keys") > 0 && used < limit + 4096, "{used} of {limit}");
}

#[test]
fn each_policy_evicts_only_the_keys_that_it_may() {
    let value = "x".repeat(10_000);
    let policies = "allkeys-lru allkeys-lrm allkeys-lfu allkeys-random \
                    volatile-lru volatile-lrm volatile-lfu volatile-random volatile-ttl";
    for policy in policies.split(' ') {
        let node = Node::configured(&[("maxmemory-policy", policy)]);
        let mut client = node.connect();
        client.run("SET lasting 1");
        let limit = number(&mut client, "used_memory") + 500_000;
        client.run(&format!("CONFIG SET maxmemory {limit}"));
        for key in 0..100 {
            assert_eq!(client.ask(&format!("SET {key} {value} EX 1000")), "OK", "{policy}");
        }
        wait_until(policy, || (1..=50).contains(&client.run("DBSIZE").int()));
        client.run("CONFIG SET maxmemory 1");
        let lasting = i64::from(policy.starts_with("volatile"));
        wait_until(policy, || client.run("DBSIZE").int() == lasting);
        wait_until(policy, || client.ask("SET new 1 EX 1000").starts_with("(error) OOM"));
        assert_eq!(client.run("DEL lasting").int(), lasting, "{policy}");
    }
}
