//! Random documents, and a comparison of queries with a plain scan of the keys.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::{Client, Reply};

/// Sends a line that is quoted as for redis-cli.
#[track_caller]
pub fn say(client: &mut Client, line: &str) -> Reply {
    client.send_raw(format!("{line}\r\n").as_bytes());
    client.read()
}

/// Each reply must contain its text. Quotes and `(integer)` are left out.
#[track_caller]
pub fn dialogue(client: &mut Client, lines: &[(&str, &str)]) {
    for (request, expected) in lines {
        let reply =
            say(client, request).to_string().replace(['"', '\\'], "").replace("(integer) ", "");
        let is_error_expected = expected.starts_with("(error)") == reply.starts_with("(error)");
        assert!(reply.contains(expected) && is_error_expected, "{request}: {reply}");
    }
}

/// An integer of FT.INFO.
#[track_caller]
pub fn figure(client: &mut Client, index: &str, name: &str) -> i64 {
    let info = client.call(&["FT.INFO", index]);
    info.items().chunks(2).find(|pair| pair[0].text() == name).expect(name)[1].int()
}

/// Creates the indexes `hash` and `ReJSON-RL`, which are named like the types of their keys.
pub fn create_indexes(client: &mut Client) {
    let schema = "PREFIX 1 d SCHEMA ^n AS n NUMERIC ^g AS g TAG ^t AS t TEXT \
                  ^v AS v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";
    dialogue(
        client,
        &[
            (&format!("FT.CREATE hash {}", schema.replace('^', "")), "OK"),
            (&format!("FT.CREATE ReJSON-RL ON JSON {}", schema.replace('^', "$.")), "OK"),
        ],
    );
}

/// Sends writes of all kinds. Some fail. Returns when their short expiries have passed.
pub fn write_randomly(client: &mut Client, rng: &mut Rng, count: usize) {
    const WRITES: [&str; 19] = [
        "HSET d{#}# n # g g# t 'w# w#' v #",
        "HSET d{#}# n # g g# t 'w# w#' v #",
        r#"JSON.SET d{#}# $ '{"n":#,"g":"g#","t":"w# w#","v":[5#]}'"#,
        r#"JSON.SET d{#}# $ '{"n":#,"g":"g#","t":"w# w#","v":[5#]}'"#,
        "HSET d{#}# n x",
        "HINCRBY d{#}# n 1",
        "HDEL d{#}# n v",
        "HPEXPIRE d{#}# 1 FIELDS 2 g t",
        r#"JSON.MERGE d{#}# $ '{"g":null,"t":"w#"}'"#,
        "JSON.NUMINCRBY d{#}# $.n 1",
        "PEXPIRE d{#}# 1",
        "EXPIRE d{#}# 10000",
        "DEL d{#}#",
        "SET d{#}0 text PX 1",
        "RENAME d{1}# other{1}",
        "RENAME other{1} d{1}#",
        "COPY d{2}# d{2}# REPLACE",
        "MOVE d{#}# 1",
        "EVAL \"redis.call('DEL', KEYS[1]) redis.call('HSET', KEYS[1], 'n', #)\" 1 d{#}#",
    ];
    for _ in 0..count {
        let template = WRITES[rng.usize(..WRITES.len())].chars();
        say(
            client,
            &template.map(|it| if it == '#' { rng.digit(6) } else { it }).collect::<String>(),
        );
    }
    client.run("SET clock 1 PX 2");
    super::wait_until("the expiries", || client.run("GET clock") == Reply::Null);
}

struct Document {
    key: String,
    n: Option<i64>,
    g: Option<String>,
    t: String,
    v: Option<i64>,
}

/// Returns `None` for a key that its index must refuse.
fn read(client: &mut Client, key: String, kind: &str) -> Option<Document> {
    let [n, g, t, v] = ["n", "g", "t", "v"].map(|name| {
        match client.call(&[if kind == "hash" { "HGET" } else { "JSON.GET" }, &key, name]) {
            value @ Reply::Bulk(_) if value.text() != "null" => {
                Some(value.text().replace(['"', '[', ']'], ""))
            }
            _ => None,
        }
    });
    let v = v.map(|it| if kind == "hash" { it.as_bytes()[0].into() } else { it.parse().unwrap() });
    Some(Document {
        key,
        n: n.map(|it| it.parse()).transpose().ok()?,
        g,
        t: t.unwrap_or_default(),
        v,
    })
}

type Condition = fn(&Document) -> bool;

const FILTERS: [(&str, Condition); 5] = [
    ("*", |_| true),
    ("@n:[2 (5]", |it| it.n.is_some_and(|n| (2..5).contains(&n))),
    ("w1 | w2 | @g:{g3}", |it| it.t.contains(['1', '2']) || it.g.as_deref() == Some("g3")),
    ("w* -@g:{g1|g2}", |it| !it.t.is_empty() && !matches!(it.g.as_deref(), Some("g1" | "g2"))),
    ("@v:[VECTOR_RANGE 4 $v]", |it| it.v.is_some_and(|v| (48..=52).contains(&v))),
];

/// The first value of each row that has one.
fn column(reply: &Reply) -> Vec<i64> {
    let rows = reply.items().iter().skip(2).step_by(2);
    rows.filter_map(|row| Some(row.items().get(1)?.text().parse().unwrap())).collect()
}

/// Compares the answers of both indexes with the keys. Returns the number of documents.
pub fn compare_with_scan(client: &mut Client) -> usize {
    let mut count = 0;
    for kind in ["hash", "ReJSON-RL"] {
        // The queries come first, because the scan removes what has expired.
        let answers = FILTERS.map(|(filter, _)| {
            [
                format!("FT.SEARCH {kind} '{filter}' NOCONTENT LIMIT 0 99"),
                format!("FT.SEARCH {kind} '{filter}' SORTBY n DESC RETURN 1 n LIMIT 1 3"),
                format!("FT.SEARCH {kind} '({filter})=>[KNN 3 @v $v AS d]' SORTBY d RETURN 1 d"),
                format!("FT.AGGREGATE {kind} '{filter}' GROUPBY 1 @g REDUCE COUNT 0"),
            ]
            .map(|request| say(client, &format!("{request} PARAMS 2 v 2 DIALECT 2")))
        });
        let mut keys = client.run("KEYS d*").texts();
        keys.sort();
        keys.retain(|key| {
            client.call(&["TYPE", key]).text() == kind
                && client.ask(&format!("HGETALL {key}")) != "[]"
        });
        let documents: Vec<_> =
            keys.into_iter().filter_map(|key| read(client, key, kind)).collect();
        for ((filter, condition), answers) in FILTERS.into_iter().zip(answers) {
            compare(filter, &Vec::from_iter(documents.iter().filter(|it| condition(it))), answers);
        }
        count += documents.len();
    }
    count
}

fn compare(filter: &str, matches: &[&Document], [all, sorted, nearest, groups]: [Reply; 4]) {
    let mut keys: Vec<String> = all.items()[1..].iter().map(Reply::text).collect();
    keys.sort();
    assert_eq!(keys, Vec::from_iter(matches.iter().map(|it| it.key.clone())), "{filter}");
    assert_eq!([&all, &sorted].map(|it| it.items()[0].int() as usize), [matches.len(); 2]);

    let mut numbers: Vec<i64> = matches.iter().filter_map(|it| it.n).collect();
    numbers.sort();
    assert_eq!(
        column(&sorted),
        Vec::from_iter(numbers.into_iter().rev().skip(1).take(3)),
        "{filter}"
    );

    let mut distances: Vec<i64> =
        matches.iter().filter_map(|it| Some((it.v? - 50).pow(2))).collect();
    distances.sort();
    distances.truncate(3);
    assert_eq!(column(&nearest), distances, "{filter}");

    let mut sizes = BTreeMap::new();
    matches.iter().for_each(|it| *sizes.entry(it.g.clone()).or_insert(0) += 1);
    let group = |row: &Reply| {
        let [_, tag, _, size] = row.items() else { panic!("{row}") };
        ((*tag != Reply::Null).then(|| tag.text()), size.text().parse().unwrap())
    };
    assert_eq!(BTreeMap::from_iter(groups.items()[1..].iter().map(group)), sizes, "{filter}");
}
