//! The standalone port of a healthy cluster. `src/simulator` has failovers and moves.
//!
//! Of two nodes, the first has the key `b` and database 2. The second has `a` and database 1.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::{Client, field, number, wait_until};

fn pair(settings: &[(&str, &str)]) -> [Member; 2] {
    start_cluster(2, settings).try_into().ok().expect("two members")
}

fn plain(member: &Member) -> Client {
    Client::connect(member.standalone_address())
}

/// Sends all requests at once. Each reply must begin with its expected text.
#[track_caller]
fn pipeline(client: &mut Client, dialogue: &[(&str, &str)]) {
    let lines: String = dialogue.iter().map(|(request, _)| format!("{request}\r\n")).collect();
    client.send_raw(lines.as_bytes());
    for (request, expected) in dialogue {
        let reply = client.read().to_string();
        assert!(reply.starts_with(expected), "{request}: {reply}");
    }
}

#[test]
fn a_cluster_looks_like_one_server() {
    let [entry, _owner] = pair(&[]);
    let mut client = plain(&entry);
    pipeline(
        &mut client,
        &[
            ("SET a 1", "OK"),
            ("SET b 2", "OK"),
            ("GET", "(error) ERR wrong number"),
            ("MSET c 3 d 4 e", "(error) ERR wrong number"),
            ("MSET c 3 d 4", "OK"),
            ("INCR d", "(integer) 5"),
            ("MGET a b none a d", r#"["1", "2", (nil), "1", "5"]"#),
            ("EXISTS a a b none", "(integer) 3"),
            ("DEL c d none", "(integer) 2"),
            ("DBSIZE", "(integer) 2"),
            ("KEYS a", r#"["a"]"#),
            ("SCAN 0", r#"["0", ["b", "a"]]"#),
            ("SCAN 0 MATCH a", r#"["0", ["a"]]"#),
            ("RENAME a b", "(error) CROSSSLOT"),
            ("EVAL \"return redis.call('dbsize')\" 0", "(error) ERR 'dbsize' would see only one"),
            ("CLUSTER SLOTS", "(error) ERR This instance has cluster support disabled"),
            ("REPLICAOF NO ONE", "(error) ERR 'replicaof' is not available"),
        ],
    );
    let fields = ["redis_mode", "cluster_enabled", "db0"].map(|name| field(&mut client, name));
    assert_eq!(fields, ["standalone", "0", "keys=2,expires=0,avg_ttl=0"]);
    client.send_raw(b"CLIENT REPLY SKIP\r\nINCR a\r\nGET a\r\n");
    assert_eq!(client.read().text(), "2");
    assert_eq!(plain(&entry).resp3().run_raw("GET {a}none"), "_\r\n");
    pipeline(&mut client, &[("FLUSHALL", "OK"), ("RANDOMKEY", "(nil)")]);
    pipeline(
        &mut entry.connect(),
        &[("GET a", "(error) MOVED"), ("SELECT 1", "(error) ERR SELECT")],
    );
}

#[test]
fn fieldsets_belong_to_the_client_wherever_its_keys_are() {
    const UNKNOWN: &str = "(error) ERR no such fieldset";
    let [entry, _owner] = pair(&[("standalone-split-transactions", "yes")]);
    pipeline(
        &mut plain(&entry),
        &[
            ("HIMPORT PREPARE unused x", "OK"),
            ("HIMPORT PREPARE user name", "OK"),
            ("HIMPORT SET a user 1", "OK"),
            ("HIMPORT SET b user 2", "OK"),
            ("HIMPORT SET a other 1", UNKNOWN),
            ("MULTI", "OK"),
            ("HIMPORT SET {a}2 user 3", "QUEUED"),
            ("HIMPORT DISCARDALL", "QUEUED"),
            ("HIMPORT PREPARE user age", "QUEUED"),
            ("HIMPORT SET a user 4", "QUEUED"),
            ("EXEC", "[OK, (integer) 2, OK, OK]"),
            ("HIMPORT SET a unused 1", UNKNOWN),
            ("HGETALL {a}2", r#"["name", "3"]"#),
            ("HGETALL a", r#"["age", "4"]"#),
            // An aborted transaction changes no fieldset.
            ("WATCH a", "OK"),
            ("DEL a", "(integer) 1"),
            ("MULTI", "OK"),
            ("HIMPORT DISCARD user", "QUEUED"),
            ("EXEC", "(nil"),
            ("MULTI", "OK"),
            ("HIMPORT SET a user 5", "QUEUED"),
            ("HIMPORT SET b user 6", "QUEUED"),
            ("EXEC", "[OK, OK]"),
            ("HGETALL b", r#"["age", "6"]"#),
            ("HIMPORT SET a user 7", "OK"),
        ],
    );
    pipeline(&mut plain(&entry), &[("HIMPORT SET a user 1", UNKNOWN)]);
}

#[test]
fn commands_for_several_documents_are_split() {
    let [entry, _owner] = pair(&[]);
    pipeline(
        &mut plain(&entry),
        &[
            ("JSON.MSET a $ [1] b $ [2] a [0] 3", "OK"),
            ("JSON.MGET a b none a [0]", r#"["3", "2", (nil), "3"]"#),
        ],
    );
}

#[test]
fn replies_precede_the_end_of_a_connection() {
    let [entry, _owner] = pair(&[]);
    for (end, last) in [("", ""), ("QUIT\r\n", "+OK"), ("*x\r\n", "-ERR Protocol error")] {
        let mut stream = TcpStream::connect(entry.standalone_address()).unwrap();
        stream.write_all(format!("SET a 1\r\nINCR a\r\n{end}").as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        assert!(replies.starts_with(&format!("+OK\r\n:2\r\n{last}")), "{replies}");
    }
}

#[test]
fn an_unsharded_database_mixes_any_keys() {
    let [entry, owner] = pair(&[]);
    for select in ["SELECT 1", "SELECT 2"] {
        pipeline(
            &mut plain(&entry),
            &[
                (select, "OK"),
                ("MULTI", "OK"),
                ("RPUSH a x", "QUEUED"),
                ("SET wx 7", "QUEUED"),
                ("DBSIZE", "QUEUED"),
                ("EXEC", "[(integer) 1, OK, (integer) 2]"),
                ("EVAL \"return redis.call('rename', 'a', 'b')\" 0", "OK"),
                ("SORT b BY w* GET w*", r#"["7"]"#),
                ("SCAN 0 MATCH b", r#"["0", ["b"]]"#),
                ("BRPOP a b 0", r#"["b", "x"]"#),
                ("MOVE wx 0", "(error) CROSSSLOT"),
                ("SELECT 0", "OK"),
                ("DBSIZE", "(integer) 0"),
            ],
        );
    }
    let open = format!("CLUSTER SETSLOT 8192 MIGRATING {}", entry.id());
    pipeline(&mut owner.connect(), &[(&open, "(error) ERR Slot 8192 has the unsharded")]);
}

#[test]
fn files_load_only_with_their_sharding() {
    for setting in [("appendonly", "yes"), ("appendonly", "no")] {
        let mut members = start_cluster(1, &[setting]);
        plain(&members[0]).expect(&[("SELECT 1", "OK"), ("SET a 1", "OK"), ("SAVE", "OK")]);
        members[0].stop();
        let config = members[0].config().set("cluster-databases", "2").unwrap();
        assert_ne!(redis_rust::Server::bind(config).unwrap().run().ok(), Some(0));
        members[0].start_again().unwrap();
        wait_for_cluster(&members);
        plain(&members[0]).expect(&[("SELECT 1", "OK"), ("GET a", "\"1\"")]);
    }
}

#[test]
fn transactions_stay_whole() {
    let [entry, owner] = pair(&[]);
    let (mut client, mut other) = (plain(&entry), plain(&owner));
    for key in ["a", "b"] {
        let (watch, incr) = (&format!("WATCH {key}")[..], &format!("INCR {key}")[..]);
        let exec = |reply| [("MULTI", "OK"), (incr, "QUEUED"), ("EXEC", reply)];
        client.expect(&[(watch, "OK"), (watch, "OK")]);
        other.run(incr);
        pipeline(&mut client, &exec("(nil array)"));
        client.expect(&[(watch, "OK"), ("UNWATCH", "OK"), (incr, "(integer) 2"), (watch, "OK")]);
        pipeline(&mut client, &exec("[(integer) 3]"));
    }
    client.run("WATCH a");
    owner.connect().run("CLIENT KILL NAME forwarding-link");
    wait_until("the entry notices", || client.info("stats", "forwarding_links").unwrap() == "0");
    pipeline(&mut client, &[("MULTI", "OK"), ("EXEC", "(nil array)")]);
    let both =
        |reply| [("MULTI", "OK"), ("INCR a", "QUEUED"), ("MGET a b", "QUEUED"), ("EXEC", reply)];
    pipeline(&mut client, &both("(error) CROSSSLOT"));
    entry.connect().expect(&[("CONFIG SET standalone-split-transactions yes", "OK")]);
    pipeline(&mut client, &both(r#"[(integer) 4, ["4", "3"]]"#));
    for refused in
        ["SELECT 1", "SUBSCRIBE c", "HELLO 3", "CLIENT REPLY OFF", "KEYS *", "SCRIPT FLUSH"]
    {
        pipeline(
            &mut client,
            &[("MULTI", "OK"), (refused, "(error)"), ("EXEC", "(error) EXECABORT")],
        );
    }
}

#[test]
fn a_script_is_known_on_each_upstream() {
    let [entry, _owner] = pair(&[]);
    let by_hash = "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 a";
    pipeline(
        &mut plain(&entry),
        &[
            ("EVAL 'return 1' 1 b", "(integer) 1"),
            ("MULTI", "OK"),
            ("INCR a", "QUEUED"),
            (by_hash, "QUEUED"),
            ("EXEC", "[(integer) 1, (integer) 1]"),
            ("SCRIPT FLUSH", "OK"),
            (by_hash, "(error) NOSCRIPT"),
        ],
    );
}

#[test]
fn a_busy_script_is_killed_from_any_node() {
    let [entry, _owner] = pair(&[("busy-reply-threshold", "1")]);
    let mut client = plain(&entry);
    client.send(&["EVAL", "while true do end", "1", "a"]);
    wait_until("the kill", || !plain(&entry).run("SCRIPT KILL").is_error());
    assert!(client.read().error().contains("killed"));
}

#[test]
fn a_wait_ends_with_its_client() {
    let [entry, owner] = pair(&[]);
    let (mut worker, mut other) = (plain(&entry), plain(&entry));
    let blocked = |count| {
        wait_until("the count", || {
            [&entry, &owner].iter().all(|it| it.info("blocked_clients") == count)
        });
    };
    let unblock = format!("CLIENT UNBLOCK {}", worker.run("CLIENT ID").int());
    worker.send_line("BLPOP a 0");
    blocked("1");
    other.expect(&[(&unblock, "(integer) 1")]);
    assert_eq!(worker.read().to_string(), "(nil array)");
    worker.send_line("BLPOP a 0");
    blocked("1");
    drop(worker);
    blocked("0");
    other.expect(&[
        ("RPUSH a 1", "(integer) 1"),
        ("LLEN a", "(integer) 1"),
        ("WAIT 1 1", "(integer) 0"),
    ]);
}

#[test]
fn a_client_that_has_gone_takes_no_element() {
    let [entry, owner] = pair(&[("enable-debug-command", "yes")]);
    let (mut producer, mut sleeper) = (plain(&entry), owner.connect());
    for round in 0..20 {
        // In every other round, an idle link is ready for the worker.
        producer.run(["BLPOP a 0.001", "PING"][round % 2]);
        let mut worker = plain(&entry);
        let id = worker.run("CLIENT ID").int();
        sleeper.send_line("DEBUG SLEEP 0.02");
        worker.send_line("BLPOP a 0");
        drop(worker);
        producer.expect(&[("RPUSH a 1", "(integer) 1")]);
        wait_until("the end", || producer.ask(&format!("CLIENT LIST ID {id}")) == "\"\"");
        producer.expect(&[("DEL a", "(integer) 1")]);
        sleeper.read();
    }
}

#[test]
fn subscribers_get_the_events_of_all_shards_once() {
    let [entry, owner] = pair(&[("notify-keyspace-events", "E$")]);
    let (mut everywhere, mut local) = (plain(&entry), entry.connect());
    for subscriber in [&mut everywhere, &mut local] {
        subscriber.run("SUBSCRIBE __keyevent@0__:set");
    }
    let mut writer = plain(&owner);
    assert_eq!(writer.run("PUBSUB NUMSUB __keyevent@0__:set").items()[1].int(), 2);
    for key in ["a", "b", "d"] {
        writer.call(&["SET", key, "1"]);
        assert_eq!(everywhere.read().texts()[2], key);
    }
    assert_eq!(local.read().texts()[2], "b");
}

#[test]
fn a_link_cannot_become_a_replica() {
    let [entry, _owner] = pair(&[]);
    let forward = "CLIENT FORWARD default 0 2 10.0.0.1:5";
    let refusal = "(error) ERR Command is not valid on this kind of connection";
    pipeline(&mut entry.connect(), &[(forward, ""), ("SYNC", refusal), ("PING", "PONG")]);
}

#[test]
fn no_user_gains_a_right() {
    let [entry, owner] = pair(&[("enable-debug-command", "local")]);
    let forward = "CLIENT FORWARD default 0 2 10.0.0.1:5";
    entry.connect().run("ACL SETUSER app on nopass ~* &* +@all -flushall");
    pipeline(&mut entry.connect(), &[("AUTH app x", "OK"), (forward, "(error) NOPERM")]);
    pipeline(
        &mut entry.connect(),
        &[(forward, ""), ("DEBUG SLEEP 0", "(error) ERR DEBUG command")],
    );
    let mut app = plain(&entry);
    pipeline(&mut app, &[(forward, "(error)"), ("AUTH app x", "OK"), ("GET a", "(error) NOPERM")]);
    owner.connect().run("ACL SETUSER app on nopass ~* +@all -del");
    pipeline(
        &mut app,
        &[
            ("SET a 1", "OK"),
            ("FLUSHALL", "(error) NOPERM"),
            ("EVAL \"return redis.call('del', 'a')\" 1 a", "(error) ERR ACL failure"),
            ("MULTI", "OK"),
            ("DEL a", "QUEUED"),
            ("EXEC", "(error) EXECABORT Transaction discarded because of: NOPERM"),
        ],
    );
    app.send_line("BLPOP d 0");
    wait_until("the wait", || owner.info("blocked_clients") == "1");
    owner.connect().run("ACL DELUSER app");
    plain(&entry).expect(&[("RPUSH d 1", "(integer) 1"), ("LLEN d", "(integer) 1")]);
    assert!(app.read().is_error());
}

#[test]
fn a_missing_password_is_named() {
    let [entry, owner] = pair(&[]);
    owner.connect().run("CONFIG SET requirepass secret");
    assert!(plain(&entry).run("GET a").error().contains("Check masterauth"));
    entry.connect().run("CONFIG SET masterauth secret");
    plain(&entry).expect(&[("GET a", "(nil)")]);
}

#[test]
fn a_limit_closes_only_its_own_client() {
    let [entry, owner] = pair(&[("client-output-buffer-limit", "normal 1mb 0 0")]);
    let (mut other, mut admin) = (plain(&entry), owner.connect());
    other.call(&["SADD", "a", &"x".repeat(10_000)]);
    let connections = number(&mut admin, "total_connections_received");
    other.call(&["SADD", "d", &"x".repeat(1016)]);
    for request in ["SRANDMEMBER a -100000", "SRANDMEMBER d -1026"] {
        let mut greedy = plain(&entry);
        greedy.send_line(request);
        assert!(greedy.is_closed());
    }
    other.expect(&[("SCARD a", "(integer) 1")]);
    assert_eq!(number(&mut admin, "total_connections_received"), connections);
}

/// The client writes more than the sockets hold before it reads.
#[test]
fn a_client_that_does_not_read_costs_little_and_misses_nothing() {
    let [entry, _owner] = pair(&[]);
    let (mut slow, value) = (plain(&entry), "x".repeat(1 << 20));
    slow.call(&["SET", "a", &value]);
    slow.send_raw("GET a\r\n".repeat(100).as_bytes());
    (0..20).for_each(|_| slow.send(&["APPEND", "d", &value]));
    assert!(number(&mut entry.connect(), "mem_clients_normal") < 30 << 20);
    (0..100).for_each(|_| assert!(slow.read().into_bytes() == value.as_bytes()));
    (1..=20).for_each(|count| assert_eq!(slow.read().int(), count << 20));
}

#[test]
fn the_requests_of_a_client_that_has_gone_still_run() {
    let [entry, owner] = pair(&[]);
    plain(&entry).send_raw("MULTI\r\nINCR a\r\nEXEC\r\n".repeat(20).as_bytes());
    wait_until("all transactions", || owner.connect().ask("GET a") == "\"20\"");
}

#[test]
fn waiting_commands_leave_a_link_for_the_others() {
    let [entry, owner] = pair(&[]);
    let (mut admin, mut other) = (owner.connect(), plain(&entry));
    admin.run("CONFIG SET maxclients 6");
    let mut workers = [(); 4].map(|()| plain(&entry));
    workers.iter_mut().for_each(|worker| worker.send_line("BLPOP d 0"));
    wait_until("a refused link", || number(&mut admin, "rejected_connections") > 4);
    other.expect(&[("GET a", "(nil)")]);
}

#[test]
fn a_flush_that_one_shard_refuses_runs_once_on_the_others() {
    let [entry, owner] = pair(&[]);
    owner.connect().expect(&[(&format!("CLUSTER SETSLOT 5 IMPORTING {}", entry.id()), "OK")]);
    assert!(plain(&entry).run("FLUSHALL").error().starts_with("ERR Only some shards"));
    let calls = entry.connect().info("commandstats", "cmdstat_flushall").unwrap();
    assert!(calls.starts_with("calls=1,"), "{calls}");
}

#[test]
fn pipelined_transactions_keep_their_errors_apart() {
    let [entry, owner] = pair(&[]);
    owner.connect().run("ACL SETUSER app on nopass ~* +@all -del -multi");
    entry.connect().run("ACL SETUSER app on nopass ~* +@all");

    let mut dialogue = vec![("AUTH app x", "OK"), ("SET a 0", "OK")];
    for (queued, end) in [
        (("GET a", "QUEUED"), ("EXEC", r#"[(integer) 1, "1"]"#)),
        (("DEL a", "QUEUED"), ("EXEC", "(error) EXECABORT Transaction discarded because of: NO")),
        (("LPOP a", "QUEUED"), ("EXEC", "[(integer) 2, (error) WRONGTYPE")),
        (("GET", "(error) ERR wrong number"), ("EXEC", "(error) EXECABORT")),
        (("MULTI", "(error) ERR MULTI calls can not"), ("EXEC", "[(integer) 3]")),
        (("GET a", "QUEUED"), ("DISCARD", "OK")),
        (("SPUBLISH b 1", "(error) NOPERM"), ("EXEC", "(error) EXECABORT")),
        (("GET b", "QUEUED"), ("EXEC", "(error) CROSSSLOT")),
    ] {
        dialogue.extend([("GET d", "(nil)"), ("MULTI", "OK"), ("INCR a", "QUEUED"), queued, end]);
    }
    dialogue.push(("GET a", "\"3\""));
    pipeline(&mut plain(&entry), &dialogue);
}

#[test]
fn messages_reach_and_count_the_subscribers_of_all_nodes() {
    let [entry, owner] = pair(&[]);
    let mut subscribers = [plain(&entry), plain(&owner)];
    for subscriber in &mut subscribers {
        subscriber.run("PSUBSCRIBE n*");
        subscriber.run("SSUBSCRIBE a b");
        subscriber.read();
    }
    let mut cluster_client = owner.connect();
    cluster_client.run("SSUBSCRIBE a");

    pipeline(
        &mut plain(&owner),
        &[
            ("PUBLISH news 1", "(integer) 2"),
            ("SPUBLISH a 2", "(integer) 2"),
            ("EVAL \"return redis.call('spublish', 'b', 3)\" 1 a", "(integer) 2"),
            ("PUBSUB SHARDNUMSUB a", r#"["a", (integer) 3]"#),
            ("PUBSUB NUMPAT", "(integer) 1"),
        ],
    );
    owner.connect().expect(&[("PUBLISH news 4", "(integer) 1")]);
    assert_eq!(cluster_client.read().texts(), ["smessage", "a", "2"]);
    for subscriber in &mut subscribers {
        for expected in ["1", "2", "3", "4"] {
            assert_eq!(subscriber.read().texts().last().unwrap(), expected);
        }
    }

    subscribers[1].run("PUNSUBSCRIBE");
    plain(&entry).expect(&[("PUBLISH news 5", "(integer) 1")]);
    owner.connect().run("CLIENT KILL NAME forwarding-link");
    assert!(subscribers[1].is_closed());
}

#[test]
fn a_cache_is_told_of_changes_on_any_node() {
    let [entry, owner] = pair(&[]);
    let mut writer = plain(&owner);
    let invalidated = |client: &mut Client| loop {
        // A flush is allowed at any time.
        let keys = client.read().items().last().unwrap().to_string();
        if keys != "(nil)" {
            return keys;
        }
    };

    // In each mode, only the key with the suffix 2 is reported.
    for tag in ["{a}", "{b}"] {
        for (mode, requests) in [
            ("", &["GET #2"][..]),
            ("", &["EVAL \"return redis.call('get', KEYS[2])\" 2 #1 #2"]),
            ("NOLOOP", &["MGET #1 #2", "SET #1 own"]),
            ("OPTIN", &["CLIENT CACHING YES", "GET #2", "GET #1"]),
            ("OPTOUT", &["CLIENT CACHING NO", "GET #1", "MULTI", "GET #2", "EXEC"]),
            ("BCAST PREFIX #2", &[]),
        ] {
            let mut receiver = plain(&entry);
            let id = receiver.run("CLIENT ID").int();
            receiver.run("SUBSCRIBE __redis__:invalidate");
            let mut reader = plain(&entry);
            let tracking = format!("CLIENT TRACKING ON REDIRECT {id} {mode}").replace('#', tag);
            reader.expect(&[(tracking.trim_end(), "OK")]);

            let requests: Vec<_> = requests.iter().map(|line| line.replace('#', tag)).collect();
            pipeline(&mut reader, &requests.iter().map(|line| (&line[..], "")).collect::<Vec<_>>());
            writer.run(&format!("MSET {tag}1 new {tag}2 new"));
            assert_eq!(invalidated(&mut receiver), format!("[\"{tag}2\"]"), "{mode} {requests:?}");
        }
    }

    // The invalidation by a client's own write precedes the reply to its next request.
    let mut reader = plain(&entry).resp3();
    reader.expect(&[("CLIENT TRACKING ON", "OK"), ("GET a", "(nil)"), ("SET a 1", "OK")]);
    assert!(reader.ask("PING").contains("invalidate"));
}

#[test]
fn clients_are_listed_unblocked_and_killed_on_all_nodes() {
    let [entry, owner] = pair(&[]);
    let mut admin = plain(&entry);
    let mut workers = [plain(&entry), plain(&owner)];
    for worker in &mut workers {
        worker.run("CLIENT SETNAME worker");
        let unblock = format!("CLIENT UNBLOCK {}", worker.run("CLIENT ID").int());
        for request in ["BLPOP a 0", "BLPOP b 0"] {
            worker.send_line(request);
            wait_until("the end of the wait", || admin.run(&unblock).int() == 1);
            assert_eq!(worker.read().to_string(), "(nil array)");
        }
    }

    let list = admin.ask("CLIENT LIST");
    assert!(
        list.matches("name=worker").count() == 2 && !list.contains("forwarding-link"),
        "{list}"
    );
    let mut other = plain(&owner);
    assert!(admin.run("CLIENT KILL ID 6").error().contains("not unique"));
    let by_id = format!("CLIENT KILL ID {}", other.run("CLIENT ID").int());
    admin.expect(&[
        (&by_id, "(integer) 1"),
        ("CLIENT KILL 10.0.0.1:5", "(error) ERR No such client"),
        ("CLIENT SETNAME worker", "OK"),
        ("CLIENT KILL NAME worker", "(integer) 2"),
        ("CLIENT KILL NAME worker SKIPME no", "(integer) 1"),
    ]);
    assert!(other.is_closed() && admin.is_closed() && workers.iter_mut().all(Client::is_closed));
}

#[test]
fn a_save_succeeds_only_if_it_does_on_all_nodes() {
    let [entry, mut owner] = pair(&[]);
    let mut admin = plain(&entry);
    admin.expect(&[("SET a 1", "OK")]);
    assert_eq!(field(&mut admin, "rdb_changes_since_last_save"), "1");
    admin.expect(&[("SAVE", "OK")]);
    assert!([&entry, &owner].iter().all(|member| member.directory().join("dump.rdb").exists()));

    owner.stop();
    let partial = "(error) ERR Only 1 of 2 nodes";
    pipeline(
        &mut admin,
        &[("SAVE", partial), ("CLIENT KILL NAME x", partial), ("SHUTDOWN", "(error)")],
    );
}

#[test]
fn an_old_password_does_not_undo_acl_rules() {
    let [entry, owner] = pair(&[("cluster-secret", "0123456789abcdef")]);
    plain(&entry).expect(&[("ACL SETUSER default resetpass >new", "OK")]);
    for mut admin in [plain(&entry), owner.connect()] {
        admin.expect(&[("AUTH new", "OK")]);
        assert!(admin.run("CONFIG SET requirepass-old old").error().contains("ACL rules"));
        assert!(plain(&owner).run("GET a").error().starts_with("NOAUTH"));
    }
}

#[test]
fn a_client_gets_its_own_messages_only_while_it_is_subscribed() {
    let [entry, _owner] = pair(&[]);
    let mut client = plain(&entry).resp3();
    let requests = "PUBLISH c early\r\nSUBSCRIBE c\r\nPUBLISH c wanted\r\nUNSUBSCRIBE c\r\n";
    for _ in 0..5 {
        client.send_raw(requests.as_bytes());
        let replies: String = (0..5).map(|_| client.read().to_string()).collect();
        assert!(replies.contains("wanted") && !replies.contains("early"), "{replies}");
    }
}
