//! The commands and options for the types of Redis 7.2 that come from Redis 8 and
//! Valkey 9. `tests/random_calls/peers` compares many more calls with these servers.

use common::cluster::start_cluster;
use common::replica::Replica;
use common::{Node, field, wait_until};

/// The digest of "hello" in Redis 8.8.
const HELLO: &str = "9555e8555c62dcfd";
const SQUARE: &str = "BYPOLYGON 4 0 0 2 0 2 2 0 2";

/// Runs each command. Compares its reply, and the commands that a replica gets, which bars
/// separate.
#[track_caller]
fn expect_logged(dialogue: &[(&str, &str, &str)]) {
    let node = Node::configured(&[("repl-diskless-sync-delay", "0"), ("save", "")]);
    let (mut client, mut replica) = (node.connect(), Replica::sync(node.address()));
    for (line, reply, logged) in dialogue {
        assert_eq!(&client.ask(line), reply, "{line}");
        client.run("PUBLISH the end");
        let commands = std::iter::repeat_with(|| replica.command());
        let commands = commands.take_while(|command| command != "PUBLISH the end");
        let commands: Vec<_> = commands.filter(|command| command != "SELECT 0").collect();
        assert_eq!(&commands.join("|"), logged, "{line}");
    }
}

#[test]
fn strings_change_only_if_their_condition_holds() {
    let digest_error = "(error) ERR must be exactly 16 hexadecimal characters";
    expect_logged(&[
        ("SET k hello IFEQ hello", "(nil)", ""),
        ("SET k hello IFNE hello", "OK", "SET k hello"),
        ("DIGEST k", &format!("\"{HELLO}\""), ""),
        (&format!("SET k x IFDNE {HELLO} GET"), "\"hello\"", ""),
        ("SET k x IFDEQ 12 GET", digest_error, ""),
        (&format!("SET k get IFDEQ {} KEEPTTL", HELLO.to_uppercase()), "OK", "SET k get KEEPTTL"),
        ("SET k 1 IFEQ get GET EXAT 4102444800", "\"get\"", "SET k 1 PXAT 4102444800000"),
        ("SET k 2 IFEQ 1 XX", "(error) ERR syntax error", ""),
        ("DELEX k IFNE 1", "(integer) 0", ""),
        ("DELIFEQ k 2", "(integer) 0", ""),
        ("DELIFEQ k 1", "(integer) 1", "DEL k"),
        ("MSETEX 2 a 1 b 2 XX", "(integer) 0", ""),
        (
            "MSETEX 2 a 1 b 2 NX EXAT 4102444800",
            "(integer) 1",
            "MULTI|SET a 1 PXAT 4102444800000|SET b 2 PXAT 4102444800000|EXEC",
        ),
        ("DELEX a IFEQ 1", "(integer) 1", "DEL a"),
    ]);
}

#[test]
fn counters_stay_within_their_bounds() {
    expect_logged(&[
        ("INCREX n UBOUND 0", "[(integer) 0, (integer) 0]", ""),
        (
            "INCREX n BYINT 7 EXAT 4102444800",
            "[(integer) 7, (integer) 7]",
            "SET n 7 PXAT 4102444800000",
        ),
        (
            "INCREX n BYINT 7 UBOUND 9 SATURATE EX 5 ENX",
            "[(integer) 9, (integer) 2]",
            "SET n 9 KEEPTTL",
        ),
        ("INCREX n BYINT 9223372036854775807", "[(integer) 9, (integer) 0]", ""),
        ("INCREX n BYFLOAT -0.5 PERSIST", r#"["8.5", "-0.5"]"#, "SET n 8.5"),
        ("INCREX n BYFLOAT 1 PXAT 1", r#"["9.5", "1"]"#, "DEL n"),
    ]);
}

#[test]
fn new_operators_are_logged_as_their_results() {
    expect_logged(&[
        ("MSET x cc y af z a", "OK", "MSET x cc y af z a"),
        ("BITOP ANDOR d x y z", "(integer) 2", "SET d ab"),
        ("BITOP DIFF d x none", "(integer) 2", "MULTI|DEL d|SET d cc|EXEC"),
        ("BITOP DIFF1 e none y", "(integer) 2", "SET e af"),
        ("BITOP ONE f z z z y none x y", "(integer) 2", "SET f \u{2}\u{1}"),
        ("BITOP ONE f none", "(integer) 0", "DEL f"),
        ("ZADD g 3377822707026402 in 1 out", "(integer) 2", "ZADD g 3377822707026402 in 1 out"),
        (
            "ZUNIONSTORE u 2 g g WEIGHTS 2 0.5 AGGREGATE COUNT",
            "(integer) 2",
            "ZADD u 2.5 in 2.5 out",
        ),
        (&format!("GEOSEARCH g {SQUARE} COUNT 5"), r#"["in"]"#, ""),
        (&format!("GEOSEARCHSTORE p g {SQUARE}"), "(integer) 1", "ZADD p 3377822707026402 in"),
        ("ZSCAN u 0 NOSCORES", r#"["0", ["in", "out"]]"#, ""),
    ]);
}

#[test]
fn moves_of_list_elements_are_logged_as_pops_and_pushes() {
    expect_logged(&[
        ("RPUSH l a b c d", "(integer) 4", "RPUSH l a b c d"),
        ("LMOVEM l l LEFT LEFT EXACTLY 2 OBO", r#"["b", "a"]"#, "MULTI|LPOP l 2|LPUSH l a b|EXEC"),
        ("LMOVEM l m RIGHT RIGHT COUNT 2 BULK", r#"["c", "d"]"#, "MULTI|RPOP l 2|RPUSH m c d|EXEC"),
        ("LMOVEM l l LEFT LEFT COUNT 9 OBO", r#"["a", "b"]"#, "MULTI|LPUSH l b a|RPOP l 2|EXEC"),
        ("LMOVEM l m LEFT LEFT EXACTLY 3 OBO", "(nil array)", ""),
        ("LMOVEM l m LEFT LEFT COUNT 1", "(error) ERR syntax error", ""),
        (
            "BLMOVEM l m RIGHT LEFT 0 COUNT 9 OBO",
            r#"["a", "b"]"#,
            "MULTI|RPOP l 2|LPUSH m b a|EXEC",
        ),
        ("LRANGE m 0 -1", r#"["a", "b", "c", "d"]"#, ""),
        ("EXISTS l", "(integer) 0", ""),
    ]);
}

#[test]
fn an_exact_move_waits_until_the_list_has_grown() {
    let node = Node::start();
    let mut writer = node.connect();
    let mut mover = node.connect();

    for growth in [
        "RPUSH l b",
        "LINSERT l AFTER a b",
        "LMOVE other l RIGHT RIGHT",
        "SORT other ALPHA STORE l",
        "RENAME other l",
    ] {
        writer.expect(&[("FLUSHALL", "OK"), ("RPUSH other a b", "(integer) 2")]);
        mover.send_line("BLMOVEM l m LEFT RIGHT 0 EXACTLY 2 BULK");
        wait_until("the move blocks", || field(&mut writer, "blocked_clients") == "1");
        writer.expect(&[("RPUSH l a", "(integer) 1"), ("LLEN l", "(integer) 1")]);

        writer.run(growth);
        assert_eq!(mover.read().texts(), ["a", "b"], "{growth}");
    }
}

#[test]
fn moves_of_members_are_logged_as_additions_and_removals() {
    expect_logged(&[
        ("ZADD z 1 a 2 b 3 c", "(integer) 3", "ZADD z 1 a 2 b 3 c"),
        ("BZMOVE z z MIN 0", "(nil array)", ""),
        ("BZMOVE z y MAX 0", r#"[["c", "3"]]"#, "MULTI|ZADD y 3 c|ZREM z c|EXEC"),
        ("ZMOVE z y BYSCORE (1 9", r#"[["b", "2"]]"#, "MULTI|ZADD y 2 b|ZREM z b|EXEC"),
        ("ZMOVEMEMBER z y MEMBERS 1 a XX", "(nil array)", ""),
        ("ZMOVEMEMBER z y MEMBERS 2 a", "(error) ERR syntax error", ""),
        (
            "ZMOVEMEMBER z y NX MEMBERS 3 a XX a",
            r#"[["a", "1"]]"#,
            "MULTI|ZADD y 1 a|ZREM z a|EXEC",
        ),
        ("EXISTS z", "(integer) 0", ""),
    ]);
}

#[test]
fn unions_and_differences_are_counted() {
    let node = Node::start();
    let mut client = node.connect();
    client.load_lines(4000, |n| format!("SADD a {n}")).unwrap();
    client.load_lines(4000, |n| format!("SADD b {}", n + 3000)).unwrap();

    client.expect(&[
        ("SUNIONCARD 4 a b none a", "(integer) 7000"),
        ("SUNIONCARD 2 a b LIMIT 4001", "(integer) 4001"),
        ("SUNIONCARD 2 a b LIMIT 5000 APPROX", "(integer) 5000"),
        ("SDIFFCARD 3 b none a", "(integer) 3000"),
        ("SDIFFCARD 2 a a", "(integer) 0"),
        ("SDIFFCARD 2 a b LIMIT 7", "(integer) 7"),
        ("SDIFFCARD 2 a b APPROX", "(error) ERR syntax error"),
    ]);
    assert!(client.run("SUNIONCARD 2 a b APPROX").int().abs_diff(7000) < 200);
}

#[test]
fn bit_offsets_come_in_pages_and_within_the_budget() {
    let node = Node::configured(&[("request-budget-memory", "1mb")]);
    let mut client = node.connect();
    client.expect(&[
        ("SET k AA", "OK"),
        ("BITRANGEINTARRAY k 0 -1 LIMIT 1", "[(integer) 1, (integer) 7]"),
        ("BITRANGEINTARRAY k 7 -1 ZEROS LIMIT 2 BIT", "[(integer) 8, (integer) 10]"),
        ("BITRANGEINTARRAY k -8 -9", "[]"),
        ("BITRANGEINTARRAY none 0 -1 ZEROS", "[]"),
        ("SETBIT k 1000000 1", "(integer) 0"),
    ]);
    assert!(client.run("BITRANGEINTARRAY k 0 -1 ZEROS").is_error());
}

#[test]
fn reads_of_streams_stay_within_their_totals() {
    let node = Node::start();
    let mut client = node.connect();
    for key in ["a", "b"] {
        client.load_lines(3, |n| format!("XADD {key} * field {n}")).unwrap();
    }
    let entries_in = |raw: &str| raw.matches("field").count();
    assert_eq!(entries_in(&client.run_raw("XREAD COUNT 2 MAXCOUNT 3 STREAMS a b 0 0")), 3);
    assert_eq!(entries_in(&client.run_raw("XREAD MAXSIZE 1 STREAMS a b + +")), 1);

    for size in (1..500).step_by(7) {
        for key in ["a", "b"] {
            client.run(&format!("XGROUP CREATE {key} {size} 0"));
        }
        let group = format!("XREADGROUP GROUP {size} me");
        let first = client.run_raw(&format!("{group} MAXSIZE {size} STREAMS a b > >"));
        assert!(first.len() <= size || entries_in(&first) == 1, "{size}: {first}");

        let rest = client.run_raw(&format!("{group} STREAMS a b > >"));
        assert_eq!(entries_in(&first) + entries_in(&rest), 6);
        assert_eq!(client.run_raw(&format!("{group} MAXSIZE {size} STREAMS a b 0 0")), first);
        assert_eq!(client.run_raw(&format!("XREAD MAXSIZE {size} STREAMS a b 0 0")), first);
    }
}

#[test]
fn imported_hashes_are_logged_with_their_fields() {
    expect_logged(&[
        ("HIMPORT PREPARE f b a", "OK", ""),
        ("HIMPORT PREPARE f c c", "(error) ERR duplicate field name in fieldset", ""),
        ("HIMPORT SET h f 1 2", "OK", "HSET h b 1 a 2"),
        ("HIMPORT SET h f 3 4", "OK", "MULTI|DEL h|HSET h b 3 a 4|EXEC"),
        ("RESET", "RESET", ""),
        ("HIMPORT SET h f 3 4", "(error) ERR no such fieldset", ""),
    ]);
}

#[test]
fn an_imported_hash_replaces_all_indexed_fields() {
    let node = Node::start();
    node.connect().expect(&[
        ("FT.CREATE index SCHEMA old TEXT", "OK"),
        ("HSET h old word", "(integer) 1"),
        ("HIMPORT PREPARE f new", "OK"),
        ("HIMPORT SET h f 1", "OK"),
        ("FT.SEARCH index word", "[(integer) 0]"),
    ]);
}

#[test]
fn fieldsets_have_a_limit_and_count_as_client_memory() {
    let node = Node::start();
    let mut client = node.connect();
    let long_field = "f".repeat(1 << 20);
    let mut prepare = |name: &str| client.call(&["HIMPORT", "PREPARE", name, &long_field]);

    for name in 0..15 {
        assert!(!prepare(&name.to_string()).is_error());
    }
    assert!(prepare("another").is_error());
    assert!(!prepare("0").is_error());

    node.connect().expect(&[("CONFIG SET maxmemory-clients 10mb", "OK")]);
    assert!(client.is_closed());
}

#[test]
fn the_slow_log_counts_arguments_if_the_version_is_set() {
    for (version, fields) in [(None, 6), (Some("8.8.0"), 6), (Some("8.10.0"), 7)] {
        let mut directives = vec![("slowlog-log-slower-than", "0")];
        directives.extend(version.map(|version| ("redis-version", version)));
        let node = Node::configured(&directives);
        let mut client = node.connect();

        client.call(&["DEL"; 40]);
        let log = client.run("SLOWLOG GET 1");
        let entry = log.items()[0].items();
        assert_eq!(entry.len(), fields);
        assert!(entry.get(6).is_none_or(|count| count.int() == 40));
    }
}

#[test]
fn options_of_fields_may_follow_the_fields_and_are_not_logged() {
    expect_logged(&[
        ("HSETEX h XX FIELDS 1 a 1", "(integer) 0", ""),
        ("HSETEX h FIELDS 2 a 1 b 2 NX FNX", "(integer) 1", "HSETEX h FIELDS 2 a 1 b 2"),
        (
            "HEXPIREAT h 4102444800 FIELDS 2 a c NX",
            "[(integer) 1, (integer) -2]",
            "HPEXPIREAT h 4102444800000 FIELDS 1 a",
        ),
        ("HGETEX h FIELDS 2 a b PERSIST", r#"["1", "2"]"#, "HPERSIST h FIELDS 1 a"),
        ("HSETEX h FIELDS 1 a 5 PXAT 1", "(integer) 1", "HDEL h a"),
        ("HSCAN h 0 NOVALUES", r#"["0", ["b"]]"#, ""),
    ]);
}

#[test]
fn events_name_overwritten_keys_and_changed_fields() {
    let node = Node::configured(&[("notify-keyspace-events", "Eoca")]);
    let (mut client, mut subscriber) = (node.connect(), node.connect());
    subscriber.run("PSUBSCRIBE *");
    let mut expect = |line: &str, expected: &[&str]| {
        client.run(line);
        let events = expected.iter().map(|_| subscriber.read().texts()[2..].join(" "));
        assert_eq!(events.map(|it| it.replace("@0__", "")).collect::<Vec<_>>(), expected, "{line}");
    };
    expect("MSET a 1 a 2", &["__keyevent:overwritten a"]);
    expect("INCRBYFLOAT a 1", &[]);
    expect("SADD s 1", &[]);
    expect("RENAME s a", &["__keyevent:overwritten a", "__keyevent:type_changed a"]);
    expect("CONFIG SET notify-keyspace-events hSTIV", &[]);
    expect(
        "HSET h a 1 bb 2",
        &[
            "__subkeyspace:h hset|1:a,2:bb",
            "__subkeyevent:hset 1:h|1:a,2:bb",
            "__subkeyspaceitem:h\na hset",
            "__subkeyspaceitem:h\nbb hset",
            "__subkeyspaceevent:hset|h 1:a,2:bb",
        ],
    );
    expect("CONFIG SET notify-keyspace-events hS", &[]);
    expect("HDEL h none a", &["__subkeyspace:h hdel|1:a"]);
    expect(
        "HPEXPIRE h 1 FIELDS 1 bb",
        &["__subkeyspace:h hexpire|2:bb", "__subkeyspace:h hexpired|2:bb"],
    );
    assert_eq!(field(&mut client, "expired_subkeys_active"), "1");
    client.run("SET short 1 PX 1");
    wait_until("the key expires", || field(&mut client, "expired_keys_active") == "1");
}

#[test]
fn only_changes_renew_a_key_with_an_lrm_policy() {
    let node = Node::configured(&[("maxmemory-policy", "allkeys-lrm")]);
    let mut client = node.connect();
    for (create, line, renews) in [
        ("SET k 1", "GET k", false),
        ("SET k 1", "TOUCH k", false),
        ("SET k 1", "SET k 2 NX", false),
        ("SADD k 1", "SADD k 1", false),
        ("SADD k 1", "SADD k 2", true),
        ("SET k 1", "SET k 2", true),
        ("SET k 1", "INCR k", true),
        ("SET k 1", "APPEND k 1", true),
        ("SET k 1", "EXPIRE k 1000", true),
    ] {
        client.run("DEL k");
        client.run(create);
        let payload = client.run("DUMP k").into_bytes();
        client.call(&[&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE", b"IDLETIME", b"5000"]);
        client.run(line);
        assert_eq!(client.run("OBJECT IDLETIME k").int() < 5000, renews, "{line}");
    }
}

#[test]
fn the_values_of_msetex_are_not_keys() {
    let members = start_cluster(1, &[]);
    let mut client = members[0].connect();
    client.expect(&[
        ("MSETEX 2 {k}a x {k}b y EX 100", "(integer) 1"),
        ("COMMAND GETKEYS MSETEX 2 a 1 b 2 NX", r#"["a", "b"]"#),
    ]);
    assert!(client.ask("MSETEX 2 {k}a x other y").starts_with("(error) CROSSSLOT"));
}

#[test]
fn waitaof_does_not_wait_in_a_script() {
    let node = Node::start();
    let reply = node.connect().ask("EVAL return(redis.call('WAITAOF',0,1,0)) 0");
    assert_eq!(reply, "[(integer) 0, (integer) 0]");
}
