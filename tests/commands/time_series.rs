//! Writes to time series, and compaction rules. The recorded calls of Redis cover most replies, so
//! these tests are about what lies beyond them.

use common::search::dialogue;
use common::values::{converse, debug_node};
use common::{Client, Node, Reply, config_in, wait_for_rewrite, wait_until};
use fastrand::Rng;

const AGGREGATORS: [&str; 15] = [
    "avg", "sum", "min", "max", "range", "count", "countnan", "countall", "first", "last", "std.p",
    "std.s", "var.p", "var.s", "twa",
];

/// Creates `raw`, with a rule that sums it into `sum` and has an open bucket.
fn create_rule(client: &mut Client) {
    let lines = "
        TS.CREATE raw => OK
        TS.CREATE sum => OK
        TS.CREATERULE raw sum AGGREGATION sum 10 => OK
        TS.MADD raw 1 1 raw 2 2";
    converse(client, lines);
}

fn create_all_rules(client: &mut Client) {
    converse(client, "TS.CREATE raw CHUNK_SIZE 48 DUPLICATE_POLICY LAST");
    for name in AGGREGATORS {
        converse(client, &format!("TS.CREATE {name}"));
        converse(client, &format!("TS.CREATERULE raw {name} AGGREGATION {name} 20 7"));
    }
}

/// Returns a write near `now`, which mostly moves forward.
fn random_write(rng: &mut Rng, now: &mut u64) -> String {
    *now += rng.u64(..6);
    let earlier = now.saturating_sub(rng.u64(..60));
    let value = f64::from(rng.i16(..)) / 100.0;
    match rng.u8(..12) {
        0 => format!("TS.DEL raw {earlier} {}", earlier + rng.u64(..50)),
        1 => format!("TS.ADD raw {earlier} nan"),
        2 | 3 => format!("TS.MADD raw {earlier} {value} raw {} 1", earlier + 1),
        4..=6 => format!("TS.INCRBY raw {value} TIMESTAMP {now}"),
        _ => format!("TS.ADD raw {now} {value}"),
    }
}

#[test]
fn compactions_equal_the_aggregation_of_their_source() {
    let node = Node::start();
    let mut client = node.connect();
    create_all_rules(&mut client);

    let mut rng = Rng::with_seed(1);
    let mut now = 0;
    for _ in 0..300 {
        let write = random_write(&mut rng, &mut now);
        client.run(&write);
        for name in ["sum", "avg", "first", "max", "countall"] {
            let compacted = client.ask(&format!("TS.RANGE {name} - + LATEST"));
            let aggregated = client.ask(&format!("TS.RANGE raw - + ALIGN 7 AGGREGATION {name} 20"));
            assert_eq!(compacted, aggregated, "{name} after {write}");
        }
    }
}

/// A reload changes the chunks and drops the cached aggregates, neither of which may matter.
#[test]
fn reloads_do_not_change_the_outcome_of_later_writes() {
    let nodes = [debug_node(), debug_node()];
    let [mut steady, mut reloaded] = [nodes[0].connect(), nodes[1].connect()];
    create_all_rules(&mut steady);
    create_all_rules(&mut reloaded);

    let mut rng = Rng::with_seed(2);
    let mut now = 0;
    for step in 0..1000 {
        let write = if step % 25 == 0 {
            format!("TS.ALTER raw RETENTION {}", rng.u64(..8) * 9)
        } else {
            random_write(&mut rng, &mut now)
        };
        assert_eq!(steady.ask(&write), reloaded.ask(&write), "{write}");

        let payload = reloaded.run("DUMP raw").into_bytes();
        let restore: [&[u8]; 5] = [b"RESTORE", b"raw", b"0", &payload, b"REPLACE"];
        assert_eq!(reloaded.call(&restore), Reply::ok());
        if step % 10 == 0 {
            assert_eq!(steady.ask("DEBUG DIGEST"), reloaded.ask("DEBUG DIGEST"), "step {step}");
        }
    }
}

#[test]
fn an_aof_does_not_depend_on_the_directives_or_the_clock() {
    let dir = tempfile::tempdir().unwrap();
    let directives =
        [("appendonly", "yes"), ("aof-use-rdb-preamble", "no"), ("enable-debug-command", "yes")];
    let mut node = Node::with(config_in(dir.path(), &directives));
    let mut client = node.connect_loaded();
    dialogue(
        &mut client,
        &[
            ("CONFIG SET ts-compaction-policy sum:0m:1d", "(error) ERR CONFIG SET failed"),
            ("CONFIG SET ts-compaction-policy sum:10m:1d;twa:1M:0s:5s", "OK"),
            ("CONFIG SET ts-duplicate-policy SUM ts-retention-policy 500", "OK"),
            ("TS.ADD raw 1 1 LABELS site north", "1"),
            ("TS.MADD raw 1 2 missing 1 1 raw 12 4", "12"),
            ("TS.RANGE raw_SUM_10 - + LATEST", "[[0, 3], [10, 4]]"),
            ("TS.QUERYINDEX site=north aggregation=TWA", "[raw_TWA_60000_5000]"),
            ("TS.INCRBY counter 0.1", ""),
            ("TS.MADD counter * 1", ""),
        ],
    );

    let digest = client.ask("DEBUG DIGEST");
    for _ in ["logged", "rewritten"] {
        node.stop();
        node = Node::with(config_in(dir.path(), &directives));
        client = node.connect_loaded();
        assert_eq!(client.ask("DEBUG DIGEST"), digest);
        client.run("BGREWRITEAOF");
        wait_for_rewrite(&mut client);
    }
}

#[test]
fn a_rule_ends_with_either_key_and_is_not_copied() {
    let node = Node::start();
    let mut client = node.connect();
    create_rule(&mut client);
    dialogue(
        &mut client,
        &[
            ("COPY raw copy", "1"),
            ("TS.INFO copy", "rules, []"),
            ("TS.MADD copy 3 50 copy 20 1", "[3, 20]"),
            ("TS.RANGE sum - + LATEST", "[[0, 3]]"),
            ("DEL raw", "1"),
            ("TS.ADD raw 30 1", "30"),
            ("TS.GET sum LATEST", "[]"),
            ("TS.CREATERULE raw sum AGGREGATION max 10", "OK"),
            ("TS.ADD raw 31 7", "31"),
            ("PEXPIRE sum 1", "1"),
        ],
    );

    wait_until("the expiry", || client.run("EXISTS sum").int() == 0);
    dialogue(
        &mut client,
        &[
            ("TS.CREATE sum", "OK"),
            ("TS.ADD raw 50 1", "50"),
            ("TS.GET sum LATEST", "[]"),
            ("TS.CREATERULE raw sum AGGREGATION max 10", "OK"),
            ("RENAME raw sum", "OK"),
            ("TS.INFO sum", "sourceKey, (nil), rules, []"),
        ],
    );
}

#[test]
fn a_user_cannot_revive_a_rule_to_a_key_of_somebody_else() {
    const REFUSAL: &str = "(error) NOPERM No permissions to access a linked key";

    // The user has either end of the rule, and only reads the other.
    for (own, other) in [("raw", "sum"), ("sum", "raw")] {
        let node = Node::start();
        let mut admin = node.connect();
        create_rule(&mut admin);
        converse(&mut admin, &format!("ACL SETUSER user on nopass +@all ~{own} ~copy %R~{other}"));

        let payload = admin.run(&format!("DUMP {own}")).into_bytes();
        dialogue(
            &mut admin,
            &[(&format!("COPY {own} copy"), "1"), (&format!("MOVE {own} 1"), "1")],
        );

        let mut user = node.connect();
        dialogue(
            &mut user,
            &[
                ("AUTH user any", "OK"),
                (&format!("COPY copy {own}"), REFUSAL),
                (&format!("RENAME copy {own}"), REFUSAL),
                ("SELECT 1", "OK"),
                (&format!("MOVE {own} 0"), REFUSAL),
                ("SELECT 0", "OK"),
            ],
        );

        let restore: [&[u8]; 4] = [b"RESTORE", own.as_bytes(), b"0", &payload];
        assert_eq!(user.call(&restore).to_string(), REFUSAL);
        dialogue(
            &mut admin,
            &[(&format!("COPY copy {own}"), "1"), ("TS.GET sum LATEST", "[0, 3]")],
        );
    }
}

#[test]
fn a_user_cannot_attach_a_rule_to_a_key_that_it_may_not_read() {
    let node = Node::start();
    let mut user = node.connect();
    converse(&mut user, "ACL SETUSER user on nopass +@all ~raw ~sum %W~secret");
    converse(&mut user, "AUTH user any");
    create_rule(&mut user);
    dialogue(&mut user, &[("RENAME raw secret", "(error) NOPERM")]);
}

#[test]
fn a_write_needs_permission_for_the_compactions() {
    let node = Node::start();
    let mut admin = node.connect();
    create_rule(&mut admin);
    converse(&mut admin, "ACL SETUSER sensor on nopass +@all ~raw ~new %R~sum");
    converse(&mut admin, "CONFIG SET ts-compaction-policy sum:1s:0s");

    let mut sensor = node.connect();
    converse(&mut sensor, "AUTH sensor any");
    let writes = "TS.ADD new 1 1|TS.ADD raw 20 1|TS.MADD raw 20 1|TS.INCRBY raw 1|TS.DEL raw - +|\
                  RENAME raw new|TS.DELETERULE raw sum";
    for write in writes.split('|') {
        dialogue(&mut sensor, &[(write, "(error) NOPERM No permissions to access a key")]);
    }
    dialogue(&mut admin, &[("ACL LOG 1", "object, sum"), ("TS.GET sum LATEST", "[0, 3]")]);

    converse(&mut admin, "DEL sum");
    dialogue(&mut sensor, &[("TS.ADD raw 20 1", "20")]);
}

#[test]
fn watchers_caches_and_subscribers_learn_of_compactions() {
    let node = Node::configured(&[("notify-keyspace-events", "Kd")]);
    let mut writer = node.connect();
    create_rule(&mut writer);

    let mut cache = node.connect_resp3();
    converse(&mut cache, "CLIENT TRACKING ON\nTS.GET sum LATEST");
    converse(&mut writer, "TS.ADD raw 3 4");
    assert!(cache.read().to_string().contains(r#""invalidate", ["sum"]"#));

    let mut watcher = node.connect();
    converse(&mut watcher, "WATCH sum\nMULTI\nPING");
    let mut subscriber = node.connect();
    subscriber.run("PSUBSCRIBE __keyspace@0__:*");
    converse(&mut writer, "TS.ADD raw 10 1");

    assert!(!watcher.ask("EXEC").contains("PONG"));
    assert_eq!(subscriber.read().texts()[2..], ["__keyspace@0__:sum", "ts.add:dest"]);
    assert_eq!(subscriber.read().texts()[2..], ["__keyspace@0__:raw", "ts.add"]);
}

#[test]
fn late_samples_are_charged_for_the_buckets_that_they_recompute() {
    let node = Node::configured(&[("request-budget-ms", "1")]);
    let mut client = node.connect();
    converse(&mut client, "TS.CREATE raw DUPLICATE_POLICY SUM\nTS.CREATE sum");
    converse(&mut client, "TS.CREATERULE raw sum AGGREGATION sum 1000000");
    client.load_lines(5000, |n| format!("TS.ADD raw {n} 1")).unwrap();

    let mut count_accepted = |sample: &str| {
        let reply = client.run(&format!("TS.MADD{}", sample.repeat(100)));
        reply.items().iter().filter(|item| !item.is_error()).count()
    };
    assert_eq!(count_accepted(" raw 4999 1"), 100);
    let accepted = count_accepted(" raw 0 1");
    assert!((1..100).contains(&accepted), "{accepted}");
    dialogue(&mut client, &[("TS.GET sum LATEST", &format!("[0, {}]", 5100 + accepted))]);
}

#[test]
fn an_unknown_encoding_version_is_refused_by_name() {
    // A payload begins with its type, and a length of nine bytes that ends in the version.
    const VERSION_OFFSET: usize = 9;

    let node = debug_node();
    let mut client = node.connect();
    converse(&mut client, "TS.ADD raw 1 1\nDEBUG SET-SKIP-CHECKSUM-VALIDATION 1");
    let mut payload = client.run("DUMP raw").into_bytes();

    for version in [7, 9] {
        payload[VERSION_OFFSET] = version;
        let reply = client.call(&[&b"RESTORE"[..], b"copy", b"0", &payload]).to_string();
        assert!(reply.contains(&format!("TSDB-TYPE (encoding version {version})")), "{reply}");
    }
}

#[test]
fn the_linked_keys_of_a_long_query_are_found_in_linear_time() {
    const KEYS: usize = 50_000;
    let node = Node::start();
    let mut client = node.connect();
    create_rule(&mut client);
    converse(&mut client, "ACL SETUSER reader on nopass +@all ~sum\nAUTH reader any");

    // With quadratic work, the client would time out.
    let reply = client.run(&format!("TS.NRANGE {KEYS}{} bad +", " sum".repeat(KEYS)));
    assert_eq!(reply.error(), "ERR TSDB: wrong fromTimestamp");
}

#[test]
fn a_deletion_does_not_reopen_a_bucket_that_has_partly_expired() {
    let node = Node::start();
    let mut client = node.connect();
    create_rule(&mut client);
    dialogue(
        &mut client,
        &[
            ("TS.ALTER raw RETENTION 5", "OK"),
            ("TS.MADD raw 9 4 raw 10 1 raw 11 1", "[9, 10, 11]"),
            ("TS.DEL raw 10 +", "(error) ERR TSDB: When a series has compactions"),
            ("TS.DEL raw 11 +", "1"),
            ("TS.RANGE sum - + LATEST", "[[0, 7], [10, 1]]"),
        ],
    );
}

#[test]
fn a_batch_may_have_a_late_sample_for_each_of_its_series() {
    let node = Node::configured(&[("request-budget-ms", "1")]);
    let mut client = node.connect();
    client.load_lines(5000, |n| format!("TS.ADD template {} 1", n + 1)).unwrap();

    let mut batch = "TS.MADD".to_owned();
    for n in 0..100 {
        converse(&mut client, &format!("COPY template raw{n}\nTS.CREATE sum{n}"));
        converse(&mut client, &format!("TS.CREATERULE raw{n} sum{n} AGGREGATION sum 1000000"));
        batch += &format!(" raw{n} 0 1");
    }
    assert_eq!(client.run(&batch).items(), vec![Reply::Int(0); 100]);
}

#[test]
fn options_that_client_libraries_send_after_the_labels_take_effect() {
    let node = debug_node();
    dialogue(
        &mut node.connect_loaded(),
        &[
            ("TS.ADD total 1 2 LABELS site north", "1"),
            ("TS.ADD total 1 3 LABELS site north ON_DUPLICATE sum", "1"),
            ("TS.GET total", "[1, 5]"),
            ("TS.CREATE calm DUPLICATE_POLICY LAST LABELS site north IGNORE 5 5", "OK"),
            ("TS.ADD calm 10 1", "10"),
            ("TS.ADD calm 12 2", "10"),
            ("TS.ADD both 10 1 DUPLICATE_POLICY LAST LABELS a b IGNORE 5 5 ON_DUPLICATE max", "10"),
            ("TS.ADD both 12 2", "10"),
            ("TS.CREATE plain LABELS retention long mode IGNORE site north", "OK"),
            ("TS.QUERYINDEX mode=IGNORE", "[plain]"),
        ],
    );
}
