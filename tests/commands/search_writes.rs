//! How indexes follow writes that change only a part of a key, and new fields.

use common::search::{dialogue, figure, say};
use common::{Client, Node, Reply};
use fastrand::Rng;

/// The definitions have the fields `n`, `g` and `t`, and read the keys in different ways.
const HASH_DEFINITIONS: [&str; 3] = [
    "SCHEMA a AS n NUMERIC b AS g TAG c AS t TEXT",
    "FILTER '@d > 1' SCORE_FIELD e SCHEMA a AS n NUMERIC b AS g TAG c AS t TEXT",
    "LANGUAGE_FIELD b PAYLOAD_FIELD e SCHEMA d AS n NUMERIC f AS g TAG c AS t TEXT",
];
const JSON_DEFINITIONS: [&str; 7] = [
    "ON JSON SCHEMA $.a AS n NUMERIC $.b[*] AS g TAG $.b AS t TEXT",
    "ON JSON SCHEMA $.c[1].a AS n NUMERIC $.b[-1] AS g TAG $.c[*].b AS t TEXT",
    "ON JSON SCHEMA $.*.a AS n NUMERIC $.b[1:3] AS g TAG $.d..b AS t TEXT",
    "ON JSON SCHEMA $.d.a AS n NUMERIC '$.c[?(@.a>$.a)].b' AS g TAG $.e AS t TEXT",
    r#"ON JSON SCHEMA '$.c[?(@.a>2)].a' AS n NUMERIC '$["e","f"]' AS g TAG $.d.b AS t TEXT"#,
    "ON JSON FILTER '@n > 0' SCORE_FIELD $.d.a SCHEMA $.a AS n NUMERIC $.e AS g TAG $.b AS t TEXT",
    "ON JSON SCHEMA $.c[*].a AS n NUMERIC $.c[*].b AS g TAG $.b[*] AS t TEXT",
];

/// `#` stands for a digit, `%` for a hash field, `@` for a path and `^` for a JSON value.
const HASH_WRITES: [&str; 14] = [
    "HSET k# a # b g# c 'w# running' d # e 0.#",
    "HSET k# % #",
    "HSET k# % # % #",
    "HSET k# % w#",
    "HSET k# b german",
    "HSETNX k# % #",
    "HINCRBY k# % 1",
    "HINCRBYFLOAT k# % 0.5",
    "HDEL k# % %",
    "HGETDEL k# FIELDS 1 %",
    "HSETEX k# EX 1000 FIELDS 2 % # % #",
    "HPEXPIRE k# # FIELDS 2 % %",
    "HPERSIST k# FIELDS 1 %",
    "HGETEX k# PXAT 1 FIELDS 1 %",
];
const JSON_WRITES: [&str; 16] = [
    r#"JSON.SET k# $ '{"a":#,"b":["w#","w#"],"c":[{"a":#,"b":"w#"},{"a":#}],"d":{"a":#},"e":"w"}'"#,
    "JSON.SET k# @ ^",
    "JSON.SET k# @ ^",
    "JSON.MSET k# @ ^ k# @ ^",
    "JSON.MERGE k# @ ^",
    r#"JSON.MERGE k# $ '{"e":null,"f":"w#"}'"#,
    "JSON.DEL k# @",
    "JSON.CLEAR k# @",
    "JSON.NUMINCRBY k# @ 1",
    r#"JSON.STRAPPEND k# @ '" w#"'"#,
    r#"JSON.ARRAPPEND k# $.b '"w#"' '"w# w#"'"#,
    r#"JSON.ARRAPPEND k# $.c '{"a":#,"b":"w#"}'"#,
    "JSON.ARRAPPEND k# @ ^",
    "JSON.ARRINSERT k# @ 0 ^",
    "JSON.ARRPOP k# @ 0",
    "JSON.ARRTRIM k# @ 1 99",
];
const KEY_WRITES: [&str; 5] =
    ["EXPIRE k# 1000", "PEXPIRE k# #", "PERSIST k#", "DEL k#", "COPY k# k# REPLACE"];
const PATHS: [&str; 14] = [
    "$.a", "$.b", "$.b[0]", "$.c", "$.c[0]", "$.c[0].a", "$.c[1].b", "$.c[*].x", "$.c[0].x", "$.d",
    "$.d.a", "$.d.b", "$.f", "$..a",
];
const VALUES: [&str; 6] = ["#", r#"'"w#"'"#, "null", "[]", r#"'["w#"]'"#, r#"'{"a":#,"b":"w#"}'"#];
const QUERIES: [&str; 8] =
    ["*", "@n:[2 3]", "@g:{w1|g1|1}", "w1", "w2|w3", "run", "\"w1 w2\"", "-@g:{w0}"];

fn fill_in(template: &str, rng: &mut Rng) -> String {
    let mut line = String::new();
    for letter in template.chars() {
        match letter {
            '#' => line.push(rng.digit(4)),
            '%' => line.push(rng.char('a'..='g')),
            '@' => line.push_str(PATHS[rng.usize(..PATHS.len())]),
            '^' => line.push_str(&fill_in(VALUES[rng.usize(..VALUES.len())], rng)),
            _ => line.push(letter),
        }
    }
    line
}

/// Returns the sorted keys and scores for each query.
fn answers(replies: &[Reply]) -> Vec<Vec<(String, String)>> {
    let hits = |reply: &Reply| {
        let pairs = reply.items()[1..].chunks(2);
        let mut hits = Vec::from_iter(pairs.map(|pair| (pair[0].text(), pair[1].text())));
        hits.sort();
        hits
    };
    replies.iter().map(hits).collect()
}

/// Compares an index with a new one, in a transaction so that no key expires in between.
fn compare_with_new_index(client: &mut Client, name: &str, definition: &str, history: &[String]) {
    client.run("MULTI");
    say(client, &format!("FT.CREATE new {definition}"));
    for index in [name, "new"] {
        for query in QUERIES {
            client.call(&["FT.SEARCH", index, query, "NOCONTENT", "WITHSCORES", "DIALECT", "2"]);
        }
    }
    client.run("FT.DROPINDEX new");

    let replies = client.run("EXEC");
    assert!(!replies.items().iter().any(Reply::is_error), "{replies}");
    let (old, new) = replies.items()[1..=2 * QUERIES.len()].split_at(QUERIES.len());
    assert_eq!(answers(old), answers(new), "{definition} after {history:#?}");
}

fn compare_after_random_writes(definitions: &[&str], writes: &[&str]) {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    for (number, definition) in definitions.iter().enumerate() {
        dialogue(&mut client, &[(&format!("FT.CREATE i{number} {definition}"), "OK")]);
    }

    let rng = &mut Rng::with_seed(1);
    for _ in 0..40 {
        let mut history = Vec::new();
        for _ in 0..12 {
            let template = match rng.usize(..10) {
                0 => KEY_WRITES[rng.usize(..KEY_WRITES.len())],
                1 => writes[0],
                _ => writes[rng.usize(..writes.len())],
            };
            let line = fill_in(template, rng);
            say(&mut client, &line);
            history.push(line);
        }
        for (number, definition) in definitions.iter().enumerate() {
            compare_with_new_index(&mut client, &format!("i{number}"), definition, &history);
        }
    }
}

#[test]
fn an_index_of_edited_hashes_equals_a_new_one() {
    compare_after_random_writes(&HASH_DEFINITIONS, &HASH_WRITES);
}

#[test]
fn an_index_of_edited_json_equals_a_new_one() {
    compare_after_random_writes(&JSON_DEFINITIONS, &JSON_WRITES);
}

#[test]
fn an_index_of_growing_arrays_equals_a_new_one() {
    let appends = [JSON_WRITES[0], JSON_WRITES[10], JSON_WRITES[11], "JSON.ARRAPPEND k# $.b ^"];
    let nested = r#"JSON.ARRAPPEND k# $.c '{"b":[]}' '{"b":["w#",null]}' '{"b":"w#"}'"#;
    let definitions = [
        JSON_DEFINITIONS[0],
        "ON JSON SCHEMA $.a AS n NUMERIC $.c[*].b AS g TAG $.c[*]..b AS t TEXT",
        "ON JSON SCHEMA $.a AS n NUMERIC $.b AS g TAG $.c[*].b AS t TEXT $.b[*] AS u TEXT",
    ];
    compare_after_random_writes(&definitions, &[&appends[..], &[nested]].concat());
}

#[test]
fn a_write_outside_the_schema_can_change_the_verdict_of_the_budget() {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    let schema = String::from_iter((0..40).map(|number| format!(" t AS t{number} TEXT")));
    client.run(&format!("FT.CREATE i SCHEMA{schema}"));

    let text = "x".repeat(10_000);
    client.call(&["HSET", "k", "t", &text, "other", &text]);
    assert_eq!(figure(&mut client, "i", "num_docs"), 1);
    client.run("HDEL k other");
    assert_eq!(figure(&mut client, "i", "num_docs"), 0);
    client.call(&["HSET", "k", "other", &text]);
    assert_eq!(figure(&mut client, "i", "num_docs"), 1);
}

#[test]
fn an_expiry_that_is_set_later_is_followed() {
    let node = Node::configured(&[("enable-debug-command", "yes")]);
    let mut client = node.connect();
    dialogue(
        &mut client,
        &[
            ("DEBUG SET-ACTIVE-EXPIRE 0", "OK"),
            ("FT.CREATE i SCHEMA t TEXT", "OK"),
            ("HSET key t dog", "1"),
            ("HSET field other dog", "1"),
            ("PEXPIRE key 100000", "1"),
            ("PEXPIRE key 1", "1"),
            ("HPEXPIRE field 1 FIELDS 1 other", "[1]"),
        ],
    );
    common::wait_until("the expiries", || client.run("FT.SEARCH i * NOCONTENT").items().len() == 1);
}

/// Runs `lines` in one transaction, so that no backfill advances by itself. Returns the replies,
/// and whether the index `i` was still incomplete at the end.
fn run_at_once(client: &mut Client, lines: &[&str]) -> (Vec<String>, bool) {
    client.run("MULTI");
    for line in lines {
        say(client, line);
    }
    client.run("FT.INFO i");

    let replies = client.run("EXEC");
    let (info, replies) = replies.items().split_last().unwrap();
    let shown = |reply: &Reply| reply.to_string().replace("(integer) ", "");
    (replies.iter().map(shown).collect(), shown(info).replace('"', "").contains("indexing, 1"))
}

#[test]
fn only_queries_that_need_a_new_field_wait_for_it() {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    client.load_lines(300, |n| format!("HSET k{n} t dog g g{} n {n} u cat", n % 2)).unwrap();

    for (options, field, query, count, waits) in [
        ("", "n NUMERIC", "'@g:{g0} dog' LIMIT 0 0", 150, false),
        ("", "n NUMERIC", "'@n:[0 9]' LIMIT 0 0", 10, true),
        ("", "n NUMERIC", "dog SORTBY n LIMIT 0 0", 300, true),
        ("", "n AS a-b NUMERIC", r"'@a\-b:[0 9]' LIMIT 0 0", 10, true),
        ("", "u TEXT", "@g:{g0} NOCONTENT", 150, false),
        ("", "u TEXT", "@t:dog LIMIT 0 0", 300, false),
        ("", "u TEXT", "@t:dog NOCONTENT", 300, true),
        ("", "u TEXT", "cat LIMIT 0 0", 300, true),
        ("SKIPINITIALSCAN", "n NUMERIC", "dog LIMIT 0 0", 300, true),
        ("FILTER '!exists(@m)'", "n AS m NUMERIC", "dog LIMIT 0 0", 0, true),
    ] {
        client.run("FT.DROPINDEX i");
        say(&mut client, &format!("FT.CREATE i {options} SCHEMA t TEXT g TAG"));
        client.run("FT.SEARCH i *");

        let lines = [format!("FT.ALTER i SCHEMA ADD {field}"), format!("FT.SEARCH i {query}")];
        let (replies, is_incomplete) = run_at_once(&mut client, &[&lines[0], &lines[1]]);
        assert!(replies[1].starts_with(&format!("[{count}")), "{lines:?}: {replies:?}");
        assert_eq!(is_incomplete, !waits, "{lines:?}");
    }
}

#[test]
fn a_document_that_a_new_field_rejects_stays_until_the_backfill_ends() {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    client.run("FT.CREATE i SCHEMA t TEXT");
    client.load_lines(300, |n| format!("HSET k{n} t dog n {n}")).unwrap();

    let (replies, _) = run_at_once(
        &mut client,
        &[
            "FT.ALTER i SCHEMA ADD n NUMERIC",
            "HSET k1 n many",
            "FT.SEARCH i dog LIMIT 0 0",
            "FT.AGGREGATE i dog WITHCURSOR COUNT 1",
            "FT.SEARCH i '@n:[0 9]' LIMIT 0 0",
            "FT.SEARCH i dog LIMIT 0 0",
        ],
    );
    assert_eq!([&replies[2], &replies[4], &replies[5]], ["[300]", "[9]", "[299]"]);
    assert_eq!(figure(&mut client, "i", "hash_indexing_failures"), 1);

    // A cursor on the old fields outlasts the backfill.
    let cursor = replies[3].rsplit(' ').next().unwrap().trim_end_matches(']');
    assert!(!client.run(&format!("FT.CURSOR READ i {cursor}")).is_error());
}
