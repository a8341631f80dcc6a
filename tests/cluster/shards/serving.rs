//! The shards look like one server: connections, users, configuration, memory and monitoring.

use std::fs;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use common::program::{Process, free_port};
use common::tls::{self, Authority};
use common::{Client, Reply, field, number, wait_until};
use tempfile::tempdir;

use super::{KEYS, assert_filled, fill, http_get, start, stop, wait_for_http};

fn connect_as(server: &Process, credentials: &str) -> Client {
    let mut client = server.connect();
    assert_eq!(client.run(&format!("AUTH {credentials}")), Reply::ok());
    client
}

/// Returns one connection for each shard. It avoids REPLCONF SHARD, because that command also
/// limits reports such as ACL LOG to the chosen shard.
fn connect_to_each<const SHARDS: usize>(server: &Process) -> [Client; SHARDS] {
    let mut others = Vec::new();
    std::array::from_fn(|index| {
        loop {
            let mut client = server.connect();
            if number(&mut client, "shard_index") == index as u64 {
                return client;
            }
            // An open connection makes its shard less attractive for the next one.
            others.push(client);
        }
    })
}

#[test]
fn clients_are_spread_and_counted_together() {
    let dir = tempdir().unwrap();
    let http = free_port();
    let server = start(dir.path(), &format!("--shards 4 --maxclients 8 --http-port {http}"));
    let mut clients = Vec::new();
    let mut counts = [0; 4];
    for _ in 0..8 {
        let mut client = server.connect();
        counts[number(&mut client, "shard_index") as usize] += 1;
        clients.push(client);
    }
    assert_eq!(counts, [2; 4]);
    assert_eq!(server.connect().rest(), "-ERR max number of clients reached\r\n");

    // Links do not count as clients, so a full server can still open them.
    clients[0].send_line("BLPOP queue 0");
    clients[1].run("SUBSCRIBE news");
    clients[2].run("RPUSH queue job");
    assert_eq!(clients[0].read().texts(), ["queue", "job"]);
    assert_eq!(clients[3].run("PUBLISH news hello").int(), 1);
    assert_eq!(clients[1].read().texts(), ["message", "news", "hello"]);

    let client = &mut clients[4];
    client.run("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10");
    fill(client);
    assert_eq!(client.run("SLOWLOG LEN").int(), 40);
    assert_eq!(client.run("SLOWLOG GET 25").items().len(), 25);
    assert!(client.run("CLUSTER RESET").is_error());
    wait_until("INFO has the totals", || {
        let info = client.run("INFO clients commandstats").text();
        info.contains("connected_clients:8\r") && info.contains(&format!("set:calls={KEYS},"))
    });

    wait_for_http(http, "/readyz", "ok: shards: all 4 are ready");
    wait_for_http(http, "/metrics", &format!("redis_db_keys{{db=\"db0\"}} {KEYS}\n"));
    let metrics = http_get(http, "/metrics");
    for line in [
        "redis_max_clients 8",
        "redis_shard_connected_clients{shard=\"3\"} 2",
        &format!("redis_commands_latencies_usec_bucket{{cmd=\"set\",le=\"+Inf\"}} {KEYS}"),
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} in {metrics}");
    }
}

#[test]
fn the_configuration_file_stays_the_source_of_truth() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("redis.conf");
    let text =
        "shards 3\nrequirepass one\nrename-command CLIENT \"\"\nrename-command CLUSTER \"\"\n";
    fs::write(&file, text).unwrap();
    let server = start(dir.path(), "");
    assert!(server.connect().run("GET a").error().starts_with("NOAUTH"));

    let mut client = connect_as(&server, "one");
    let change = "CONFIG SET requirepass two maxmemory 1gb protected-mode no";
    assert_eq!(client.run(change), Reply::ok());
    assert!(client.run("CONFIG SET port 1").error().contains("with shards"));
    for refused in ["http-port 1", "maxclients 4000000000", "tls-replication yes"] {
        assert!(client.run(&format!("CONFIG SET maxmemory 3gb {refused}")).is_error());
    }
    assert_eq!(client.run("CONFIG GET cluster-secret").texts(), ["cluster-secret", ""]);
    fill(&mut connect_as(&server, "two"));
    assert_eq!(number(&mut client, "maxmemory"), 1 << 30);
    assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
    client.run("ACL SETUSER unsaved on nopass");
    stop(server);

    let text = fs::read_to_string(&file).unwrap();
    assert!(!text.contains("\ncluster-") && !text.contains("masterauth"), "{text}");
    fs::write(&file, text.replace("maxmemory 1gb", "maxmemory 2gb")).unwrap();
    let server = start(dir.path(), "");
    let mut client = connect_as(&server, "two");
    assert_filled(&mut client);
    assert_eq!(number(&mut client, "maxmemory"), 2 << 30);
    assert_eq!(client.run("ACL USERS").texts(), ["default"]);
}

#[test]
fn all_shards_use_one_acl_file() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("users.acl");
    let admin = "user default off\nuser admin on >secret ~key:* +@all\n";
    fs::write(&file, format!("{admin}user old on >old ~* +@all\n")).unwrap();
    let server = start(dir.path(), "--shards 3 --aclfile users.acl");
    let mut old = connect_as(&server, "old old");
    let mut client = connect_as(&server, "admin secret");
    fill(&mut client);

    fs::write(&file, format!("{admin}user new on >new ~* +mget\n")).unwrap();
    assert_eq!(client.run("ACL LOAD"), Reply::ok());
    assert!(old.is_closed());
    let mut new = connect_as(&server, "new new");
    assert_filled(&mut new);

    client.run("ACL SETUSER default on >secret ~* +mget");
    let mut default = connect_as(&server, "secret");
    client.run("ACL SETUSER default off");
    assert_filled(&mut default);
    assert!(server.connect().run("MGET a b c").error().starts_with("NOAUTH"));

    fs::write(&file, format!("{admin}user new off >new ~* +mget\n")).unwrap();
    assert_eq!(client.run("ACL LOAD"), Reply::ok());
    assert!(new.is_closed());

    assert_eq!(client.run("REPLCONF SHARD 1"), Reply::ok());
    assert_eq!(field(&mut client, "shard_index"), "1");
    assert!(client.run("GET other").error().starts_with("NOPERM"));
    client.run("ACL DELUSER new");
    assert_eq!(client.run("ACL SAVE"), Reply::ok());
    assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), 2);
}

#[test]
fn only_acl_load_ends_the_sessions_of_a_user_whose_permissions_change() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("users.acl");
    fs::write(&file, "user reader on >secret ~* &* +@all\n").unwrap();
    let server = start(dir.path(), "--shards 3 --aclfile users.acl");
    let mut readers = connect_to_each::<3>(&server);
    for reader in &mut readers {
        reader.expect(&[("AUTH reader secret", "OK")]);
    }

    let mut admin = server.connect();
    fs::write(&file, "user reader on >other ~* &* +@all\n").unwrap();
    admin.expect(&[("ACL LOAD", "OK"), ("ACL SETUSER reader off", "OK")]);
    for reader in &mut readers {
        assert!(!reader.run("SUBSCRIBE news").is_error());
    }

    fs::write(&file, "user reader on >other ~* &* +get\n").unwrap();
    admin.expect(&[("ACL LOAD", "OK")]);
    admin.run("PUBLISH news secret");
    for reader in &mut readers {
        assert!(reader.is_closed());
    }

    // The caller gets its reply, on whichever shard it is.
    fs::write(&file, "user reader on >other +@all\n").unwrap();
    admin.expect(&[("ACL LOAD", "OK")]);
    for (index, caller) in connect_to_each::<3>(&server).iter_mut().enumerate() {
        fs::write(&file, format!("user reader on >other ~{index} +@all\n")).unwrap();
        caller.expect(&[("AUTH reader other", "OK"), ("ACL LOAD", "OK")]);
        assert!(caller.run("GET key").error().starts_with("NOPERM"));
    }
}

#[test]
fn reports_cover_all_shards_or_fail() {
    let dir = tempdir().unwrap();
    let server = start(dir.path(), "--shards 3 --enable-debug-command yes");
    let mut clients = connect_to_each::<3>(&server);
    for (index, client) in clients.iter_mut().enumerate() {
        let previous = Instant::now();
        wait_until("the next entry gets a later time", || previous.elapsed().as_millis() > 2);
        assert!(client.run(&format!("AUTH user-{index} wrong")).is_error());
    }

    let [client, _, busy] = &mut clients;
    assert_eq!(client.run("ACL LOG").items().len(), 3);
    let newest = client.ask("ACL LOG 1");
    assert!(newest.contains("user-2") && !newest.contains("user-1"), "{newest}");

    for request in ["ACL LOG RESET", "SLOWLOG RESET", "PUBSUB CHANNELS"] {
        client.run("MULTI");
        assert!(client.run(request).is_error(), "{request}");
        client.run("DISCARD");
    }
    for call in ["'slowlog', 'len'", "'pubsub', 'channels'"] {
        client.send(&["EVAL", &format!("return redis.call({call})"), "0"]);
        assert!(client.read().error().contains("only one shard"), "{call}");
    }

    let [_, _, mut subscriber] = connect_to_each::<3>(&server);
    subscriber.run("SUBSCRIBE news");
    busy.send_line("DEBUG SLEEP 1.5");
    for _ in 0..20 {
        assert_eq!(client.run("PUBSUB CHANNELS").texts(), ["news"]);
    }
}

#[test]
fn tls_and_the_unix_socket_reach_all_shards() {
    let dir = tempdir().unwrap();
    let authority = Authority::new();
    authority.issue("app", None);
    authority.issue("renewed", None);
    let port = free_port();
    let mut text = format!("tls-port {port}\nunixsocket \"a socket\"\n");
    for (name, value) in authority.directives() {
        text += &format!("{name} \"{value}\"\n");
    }
    fs::write(dir.path().join("redis.conf"), text).unwrap();
    let _server = start(dir.path(), "--shards 3 --port 0");

    let mut unix = UnixStream::connect(dir.path().join("a socket")).unwrap();
    let [certificate, key] = ["renewed.crt", "renewed.key"].map(|file| authority.path(file));
    let renewal = format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key}\r\n");
    for request in ["MSET a 1 b 2 c 3\r\n", &renewal] {
        assert_eq!(tls::ask(&mut unix, request, "+OK\r\n").unwrap(), "+OK\r\n");
    }

    let mut secure = authority.connect(port, Some("app"));
    for (request, reply) in [("REPLCONF SHARD 0\r\n", "+OK\r\n"), ("DEL a b c\r\n", ":3\r\n")] {
        assert_eq!(tls::ask(&mut secure, request, reply).unwrap(), reply);
    }
    assert!(!tls::answers(&mut authority.connect(port, None)));
}

#[cfg(feature = "jemalloc")]
#[test]
fn any_shard_can_use_the_whole_memory_limit() {
    const VALUE_BYTES: u64 = 250_000;
    const ROOM_BYTES: u64 = 32 << 20;

    let dir = tempdir().unwrap();
    let server = start(dir.path(), "--shards 4");
    let mut client = server.connect();
    let limit = common::wait_for("all shards answer", || {
        let info = client.run("INFO memory").text();
        let used: u64 = common::find_field(&info, "used_memory")?.parse().ok()?;
        (!info.contains("missing_primaries")).then_some(used + ROOM_BYTES)
    });
    client.run(&format!("CONFIG SET maxmemory {limit}"));
    let write = |client: &mut Client, tag: &str, key: u64| {
        !client.run(&format!("SETRANGE {{{tag}}}{key} {VALUE_BYTES} x")).is_error()
    };

    let stored = (0..2000).take_while(|&key| write(&mut client, "a", key)).count() as u64;
    assert!((ROOM_BYTES / 3..ROOM_BYTES * 9 / 8).contains(&(stored * VALUE_BYTES)), "{stored}");
    assert!(!(0..stored / 4).all(|key| write(&mut client, "b", key)));

    // The idle shard with the old keys makes room for the busy one.
    client.run("CONFIG SET maxmemory-policy allkeys-lru");
    wait_until("the new keys stay", || {
        (0..stored / 4).all(|key| write(&mut client, "b", key))
            && client.run("KEYS {b}*").items().len() as u64 == stored / 4
    });
    wait_until("old keys are evicted", || {
        (client.run("KEYS {a}*").items().len() as u64) < stored * 7 / 8
    });
}

#[test]
fn the_idle_timeout_does_not_drop_the_reply_of_a_blocking_command() {
    let dir = tempdir().unwrap();
    let server = start(dir.path(), "--shards 2 --enable-debug-command yes");
    let [mut waiter, mut sleeper, mut observer] = [0, 0, 1].map(|index| {
        let mut client = server.connect();
        assert_eq!(client.run(&format!("REPLCONF SHARD {index}")), Reply::ok());
        client
    });
    waiter.send_line("BLPOP a 0");
    wait_until("the request is forwarded", || number(&mut observer, "total_blocking_keys") == 1);

    // The reply of shard 1 arrives during the first sleep, and the second one makes the cron due.
    observer.send_line("BLPOP {a}delay 0.7");
    observer.send_line("RPUSH a job");
    sleeper.send_line("CONFIG SET timeout 1 hz 1");
    sleeper.send_line("DEBUG SLEEP 1.2");
    observer.read();
    sleeper.send_line("DEBUG SLEEP 1.1");
    assert_eq!(waiter.read().texts(), ["a", "job"]);
}

#[test]
fn a_blocked_shard_does_not_stop_the_others() {
    let dir = tempdir().unwrap();
    let http = free_port();
    let options = format!(
        "--shards 2 --cluster-node-timeout 50 --busy-reply-threshold 10 --http-port {http} \
         --enable-debug-command yes"
    );
    let mut server = start(dir.path(), &options);
    let [mut free, mut blocked] = [0, 1].map(|index| {
        let mut client = server.connect();
        assert_eq!(client.run(&format!("REPLCONF SHARD {index}")), Reply::ok());
        client
    });

    // Key `a` belongs to shard 1, and `b` to shard 0.
    blocked.send_line("DEBUG SLEEP 0.5");
    assert_eq!(free.run("MSET a 1 b 2"), Reply::ok());
    assert_eq!(blocked.read(), Reply::ok());

    blocked.send(&["EVAL", "redis.call('DEL', KEYS[1]) while true do end", "1", "a"]);
    wait_for_http(http, "/readyz", "no: shards: shard 1: script");
    assert_eq!(free.run("INCR b").int(), 3);

    server.signal("TERM");
    wait_until("one shard has saved", || field(&mut free, "paused_actions") == "write");
    free.send_line("SHUTDOWN NOSAVE");
    assert!(server.end().success());
}
