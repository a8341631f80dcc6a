//! Vector sets over a socket. The expected numbers are those of Redis 8.8.

use common::values::{converse, from_hex};
use common::{Node, config_in, field, wait_for_rewrite, wait_until};

#[test]
fn elements_are_added_found_and_removed() {
    let dialogue = r#"
        VADD k VALUES 3 1 2 3 x => (integer) 1
        VADD k VALUES 3 9 9 9 y SETATTR {"n":1} CAS => (integer) 1
        VADD k VALUES 3 -1 2 0.5 y => (integer) 0
        VADD k VALUES 2 1 2 z => (error) ERR Vector dimension mismatch - got 2 but set has 3
        VADD k STORED 3 short z => (error) ERR invalid vector specification
        TYPE k => vectorset
        VEMB k x => ["0.992125928401947", "2.007874011993408", "3"]
        VSIM k ELE x WITHSCORES => ["x", "1", "y", "0.7648173570632935"]
        VSIM k ELE x EPSILON 0.1 => ["x"]
        VSIM k VALUES 3 1 2 3 FILTER .n==true => ["y"]
        VSIM k ELE x FILTER .n> => (error) ERR syntax error in FILTER expression near: .n>
        VRANGE k (x + => ["y"]
        COPY k copy => (integer) 1
        VSETATTR k y text => (integer) 1
        VGETATTR copy y => {"n":1}
        VREM k x => (integer) 1
        VRANDMEMBER k -2 => ["y", "y"]
        HELLO 3
        VISMEMBER k x => (false)
        VREM k y => (true)
        EXISTS k big => (integer) 0"#;
    converse(&mut Node::start().connect(), dialogue);
}

/// A line has commands with bars between them, and the payload that Redis has made of them.
#[test]
fn commands_store_the_same_bits_as_redis() {
    let node = Node::configured(&[("enable-debug-command", "yes")]);
    let mut client = node.connect();
    for line in include_str!("../data/dump-vector-sets-8.tsv").lines() {
        let (commands, payload) = line.split_once('\t').unwrap();
        converse(&mut client, &format!("FLUSHALL|{commands}").replace('|', "\n"));
        assert_eq!(client.call(&[&b"RESTORE"[..], b"r", b"0", &from_hex(payload)]).text(), "OK");
        let digests = client.run("DEBUG DIGEST-VALUE k r");
        assert_eq!(digests.items()[0], digests.items()[1], "{commands}");
    }
}

#[test]
fn a_rewrite_as_commands_keeps_any_matrix() {
    let dir = tempfile::tempdir().unwrap();
    let directives = [("aof-use-rdb-preamble", "no"), ("appendonly", "yes")];
    let start = || {
        let node = Node::with(config_in(dir.path(), &directives));
        wait_until("the node serves", || field(&mut node.connect(), "loading") == "0");
        (node.connect(), node)
    };
    let (mut client, node) = start();
    converse(&mut client, "VADD k REDUCE 1 VALUES 2 1 2 a MATRIX 000?000A\nBGREWRITEAOF");
    wait_for_rewrite(&mut client);
    node.stop();
    let (mut client, _node) = start();
    converse(&mut client, "VADD k REDUCE 1 VALUES 2 1 2 b");
    assert_eq!(client.run("VEMB k a"), client.run("VEMB k b"));
}

#[test]
fn a_long_search_shows_the_set_at_its_start_and_stops_nobody() {
    let node = Node::configured(&[]);
    let mut writer = node.connect();
    // Long attributes make the scan take many slices.
    let padding = "x".repeat(20_000);
    let element = |n| {
        let attributes = format!(r#"{{"a":"{padding}","tenant":{}}}"#, n % 100);
        format!("VADD s VALUES 2 100 {n} e{n} M 4 EF 4 SETATTR {attributes}")
    };
    writer.load_lines(300, element).unwrap();
    let request = "VSIM s VALUES 2 1 0 FILTER .tenant==7";
    let expected = writer.run(&format!("{request} NOTHREAD"));
    assert_eq!(expected.texts(), ["e7", "e107", "e207"]);

    writer.run("MULTI");
    writer.run(request);
    assert_eq!(writer.run("EXEC").items(), std::slice::from_ref(&expected));

    // The script deletes the set only while the search is paused, and tells whether it did.
    let delete_if_paused = "if redis.call('INFO', 'clients'):find('blocked_clients:1') then \
                            return redis.call('DEL', 's') end return 0";
    let mut reader = node.connect();
    wait_until("a paused search", || {
        reader.send_line(request);
        let deleted = writer.call(&["EVAL", delete_if_paused, "0"]).int();
        assert_eq!(reader.read(), expected);
        deleted == 1
    });
    assert_eq!(reader.ask(request), "[]");
}
