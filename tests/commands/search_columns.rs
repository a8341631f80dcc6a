//! Sorting and grouping from the columns of an index, and postings that are loaded from a snapshot.

use std::collections::BTreeMap;
use std::path::Path;

use common::search::{dialogue, figure, say};
use common::{Client, Node, Reply, config_in, field, wait_until};
use fastrand::Rng;

const DOCS: usize = 600;
/// The fields of both indexes. `^` stands for the start of a JSON path.
const SCHEMA: &str = "^n AS n NUMERIC ^m AS m NUMERIC SORTABLE NOINDEX ^plain AS plain TAG \
                      ^folded AS folded TAG SORTABLE ^title AS title TEXT SORTABLE UNF \
                      ^kind AS kind TAG";
const TEXT_FIELDS: [&str; 3] = ["plain", "folded", "title"];

/// What a query sees of a document. The numbers have three digits, so they sort like their text.
type Fields = BTreeMap<&'static str, String>;

fn start_in(dir: &Path, settings: &[(&str, &str)]) -> (Node, Client) {
    let node = Node::with(config_in(dir, settings));
    let mut client = node.connect();
    wait_until("the load", || field(&mut client, "loading") == "0");
    (node, client)
}

fn random_text(rng: &mut Rng) -> String {
    match rng.u8(..20) {
        0 => format!("{}{}", rng.lowercase(), "too long for a column ".repeat(30).trim()),
        1..=3 => format!("{},{}", rng.lowercase(), rng.lowercase()),
        4..=8 => format!("{}x", rng.uppercase()),
        _ => format!("{}x", rng.lowercase()),
    }
}

/// Writes the same random document as a hash and as JSON.
fn write_document(client: &mut Client, rng: &mut Rng, number: usize) -> Fields {
    let mut fields = Fields::from([("kind", rng.u8(..3).to_string())]);
    for name in ["n", "m"] {
        fields.insert(name, rng.u32(100..140).to_string());
    }
    for name in TEXT_FIELDS {
        fields.insert(name, random_text(rng));
    }
    fields.retain(|&name, _| name == "kind" || rng.u8(..10) > 0);

    let mut hset = vec!["HSET".to_string(), format!("h:{number}")];
    let mut members = Vec::new();
    for (&name, value) in &fields {
        hset.extend([name.to_string(), value.clone()]);
        let is_number = name.len() == 1;
        members.push(if is_number {
            format!("\"{name}\":{value}")
        } else {
            format!("\"{name}\":\"{value}\"")
        });
    }
    client.call(&["HDEL", &hset[1], "n", "m", "plain", "folded", "title"]);
    client.call(&hset);
    client.call(&["JSON.SET", &format!("j:{number}"), "$", &format!("{{{}}}", members.join(","))]);

    if let Some(text) = fields.get_mut("folded") {
        text.make_ascii_lowercase();
    }
    fields
}

fn random_documents(client: &mut Client) -> Vec<Fields> {
    dialogue(
        client,
        &[
            (&format!("FT.CREATE h PREFIX 1 h: SCHEMA {}", SCHEMA.replace('^', "")), "OK"),
            (
                &format!("FT.CREATE j ON JSON PREFIX 1 j: SCHEMA {}", SCHEMA.replace('^', "$.")),
                "OK",
            ),
        ],
    );

    let rng = &mut Rng::with_seed(1);
    let mut docs = Vec::from_iter((0..DOCS).map(|number| write_document(client, rng, number)));
    for _ in 0..DOCS / 4 {
        let number = rng.usize(..DOCS);
        docs[number] = write_document(client, rng, number);
    }
    docs
}

fn assert_pages_are_sorted(client: &mut Client, docs: &[Fields], index: &str, name: &str) {
    for (query, direction) in
        [("*", "ASC"), ("*", "DESC"), ("@kind:{1}", "ASC"), ("@kind:{1}", "DESC")]
    {
        let matches = (0..DOCS).filter(|&number| query == "*" || docs[number]["kind"] == "1");
        let mut expected = Vec::from_iter(matches);
        expected.sort_by_key(|&number| docs[number].get(name));
        if direction == "DESC" {
            expected.reverse();
        }
        expected.sort_by_key(|&number| !docs[number].contains_key(name));

        for (offset, count) in [(0, 1), (0, 4), (9, 20), (150, 500)] {
            let request = format!(
                "FT.SEARCH {index} {query} SORTBY {name} {direction} NOCONTENT \
                 LIMIT {offset} {count}"
            );
            let reply = client.run(&request);
            let page =
                expected.iter().skip(offset).take(count).map(|number| format!("{index}:{number}"));
            assert_eq!(reply.items()[0].int(), expected.len() as i64, "{request}");
            assert_eq!(
                Vec::from_iter(reply.items()[1..].iter().map(Reply::text)),
                Vec::from_iter(page),
                "{request}"
            );
        }
    }
}

fn assert_groups_are_counted(client: &mut Client, docs: &[Fields], index: &str, name: &str) {
    // For each group: its size, and the first title in it.
    let mut expected = BTreeMap::new();
    for doc in docs {
        let key = (doc.get(name).cloned(), doc["kind"].clone());
        expected.entry(key).or_insert((0, doc.get("title").cloned())).0 += 1;
    }

    let request = format!(
        "FT.AGGREGATE {index} * GROUPBY 2 @{name} @kind REDUCE COUNT 0 AS count \
         REDUCE FIRST_VALUE 1 @title AS first"
    );
    let mut groups = BTreeMap::new();
    for row in &client.run(&request).items()[1..] {
        let value = |nth: usize| {
            Some(&row.items()[2 * nth + 1]).filter(|value| **value != Reply::Null).map(Reply::text)
        };
        let count: usize = value(2).unwrap().parse().unwrap();
        assert!(groups.insert((value(0), value(1).unwrap()), (count, value(3))).is_none());
    }
    assert_eq!(groups, expected, "{request}");
}

#[test]
fn sorted_pages_and_groups_equal_a_scan_before_and_after_a_reload() {
    let dir = tempfile::tempdir().unwrap();
    let settings = [("search-slice-us", "20"), ("enable-debug-command", "yes")];
    let (_node, mut client) = start_in(dir.path(), &settings);
    let docs = random_documents(&mut client);

    // The order of ties follows the document IDs, so it survives only if the postings are loaded.
    for _ in 0..2 {
        for index in ["h", "j"] {
            for name in TEXT_FIELDS.into_iter().chain(["n", "m"]) {
                assert_pages_are_sorted(&mut client, &docs, index, name);
                assert_groups_are_counted(&mut client, &docs, index, name);
            }
        }
        assert_eq!(client.run("DEBUG RELOAD"), Reply::ok());
    }
}

#[test]
fn json_values_that_are_not_in_a_column_are_read_from_their_keys() {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    client.run("FT.CREATE i ON JSON SCHEMA $.t AS t TAG SORTABLE $.n AS n NUMERIC");
    client.load_lines(300, |n| format!(r#"JSON.SET k{n} $ {{"t":"m","n":5}}"#)).unwrap();
    dialogue(
        &mut client,
        &[
            (r#"JSON.SET array $ '{"t":["z"],"n":[9,1]}'"#, "OK"),
            (r#"JSON.SET bool $ '{"t":true,"n":null}'"#, "OK"),
            ("FT.SEARCH i * SORTBY t NOCONTENT LIMIT 0 3", "[302, bool, array, k0]"),
            ("FT.SEARCH i * SORTBY n NOCONTENT LIMIT 0 1", "[302, k0]"),
            ("FT.SEARCH i * SORTBY n DESC NOCONTENT LIMIT 0 1", "[302, array]"),
            (
                "FT.AGGREGATE i * GROUPBY 1 @t REDUCE COUNT 0 AS c",
                "[3, [t, 1, c, 1], [t, m, c, 300], [t, [z], c, 1]]",
            ),
        ],
    );
}

#[test]
fn saved_postings_are_reconciled_with_the_keys_that_were_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start_in(dir.path(), &[("enable-debug-command", "yes"), ("save", "")]);
    client.run("FT.CREATE i SCHEMA t TEXT");
    client.load_lines(200, |n| format!("HSET k{n} t dogs")).unwrap();
    dialogue(
        &mut client,
        &[
            ("DEBUG SET-ACTIVE-EXPIRE 0", "OK"),
            ("HSET k1 other cats", "1"),
            ("EXPIRE k2 10000", "1"),
            ("HPEXPIRE k1 1 FIELDS 1 t", "[1]"),
            ("PEXPIRE k0 1", "1"),
            ("SET clock 1 PX 2", "OK"),
        ],
    );
    wait_until("the expiries", || client.run("GET clock") == Reply::Null);
    assert_eq!(client.run("SAVE"), Reply::ok());
    node.stop();

    let (node, mut client) = start_in(dir.path(), &[("save", "")]);
    dialogue(
        &mut client,
        &[
            ("FT.SEARCH i dog NOCONTENT LIMIT 0 3", "[198, k2, k3, k4]"),
            ("HSET k3 t cats", "0"),
            ("PEXPIRE k2 1", "1"),
        ],
    );
    wait_until("the expiry", || {
        say(&mut client, "FT.SEARCH i dog LIMIT 0 0").items()[0].int() == 196
    });
    dialogue(&mut client, &[("FLUSHALL", "OK"), ("FT._LIST", "[]")]);
    node.stop();
}

#[test]
fn a_node_that_builds_no_indexes_does_not_load_their_postings() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start_in(dir.path(), &[]);
    dialogue(
        &mut client,
        &[("FT.CREATE i SCHEMA t TEXT", "OK"), ("HSET k t dog", "1"), ("SAVE", "OK")],
    );
    node.stop();

    let (_node, mut client) = start_in(dir.path(), &[("build-indexes", "no")]);
    assert_eq!(figure(&mut client, "i", "num_terms"), 0);
}
