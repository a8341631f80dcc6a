//! Search over all shards. `src/simulator/simulation/searches.rs` adds failovers and partitions.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::search::{compare_with_scan, create_indexes, dialogue, figure, say, write_randomly};
use common::{Client, Reply, wait_until};
use fastrand::Rng;

use crate::backup;

const SETTINGS: &[(&str, &str)] = &[("search-slice-us", "5"), ("appendonly", "yes")];

fn plain(member: &Member, db: &str) -> Client {
    let mut client = Client::connect(member.standalone_address());
    dialogue(&mut client, &[(&format!("SELECT {db}"), "OK")]);
    client
}

/// Two shards, with documents in a sharded and an unsharded database.
fn filled(rng: &mut Rng) -> Vec<Member> {
    let members = start_cluster(2, SETTINGS);
    create_indexes(&mut members[1].connect());
    create_indexes(&mut plain(&members[0], "1"));
    ["0", "1"].iter().for_each(|db| write_randomly(&mut plain(&members[0], db), rng, 100));
    members
}

fn compare_both_dbs(member: &Member) -> [usize; 2] {
    ["0", "1"].map(|db| compare_with_scan(&mut plain(member, db)))
}

#[test]
fn answers_stay_exact_while_a_new_shard_takes_slots() {
    let mut members = filled(&mut Rng::with_seed(1));
    let counts = compare_both_dbs(&members[1]);
    assert!(counts.iter().all(|&count| count > 5));
    members.push(Member::start(SETTINGS));
    members[2].meet(&members[0]);
    wait_for_cluster(&members);
    wait_until("the indexes", || plain(&members[2], "0").run("FT._LIST").items().len() == 2);
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 8192 14000 NODE {}", members[2].id());
    dialogue(&mut members[1].connect(), &[(&request, "OK")]);
    wait_until("the move", || {
        let has_moved = members[2].connect().run("DBSIZE").int() > 0;
        assert_eq!(compare_both_dbs(&members[0]), counts);
        has_moved
    });
    members[2].stop();
    members[2].start_again().unwrap();
    wait_for_cluster(&members);
    assert_eq!(compare_both_dbs(&members[2]), counts);
}

#[test]
fn any_node_reads_a_cursor_and_drops_an_index() {
    let members = filled(&mut Rng::with_seed(2));
    let mut clients = [members[1].connect(), plain(&members[0], "0")];
    let (mut reply, mut rows) = (clients[0].run("FT.AGGREGATE hash * WITHCURSOR COUNT 2"), 0);
    loop {
        rows += reply.items()[0].items().len() as i64 - 1;
        clients.reverse();
        match reply.items()[1].int() {
            0 => break,
            id => reply = clients[0].run(&format!("FT.CURSOR READ hash {id}")),
        }
    }
    assert!(rows > 4 && rows == figure(&mut clients[0], "hash", "num_docs"));
    let mut ordinary = members[1].connect();
    ordinary.send_raw(b"CLIENT REPLY SKIP\r\nFT.ALIASADD other hash\r\n");
    assert_eq!(figure(&mut ordinary, "other", "num_docs"), rows);
    let mut client = plain(&members[1], "0");
    compare_with_scan(&mut client);
    let left = (client.run("DBSIZE").int() - rows).to_string();
    dialogue(
        &mut members[1].connect(),
        &[
            ("FT.SEARCH hash @n:[", "(error) Syntax error"),
            (
                "EVAL \"return redis.call('FT.SEARCH', 'hash', '*')\" 0",
                "(error) ERR 'ft.search' would see",
            ),
            ("FT.DROPINDEX hash DD", "OK"),
            ("FT.SEARCH hash *", "(error) hash: no such index"),
        ],
    );
    dialogue(&mut client, &[("DBSIZE", &left), ("FLUSHALL", "OK"), ("FT._LIST", "[]")]);
    dialogue(&mut plain(&members[0], "1"), &[("FT._LIST", "[]")]);
}

#[test]
fn a_missing_shard_is_an_error() {
    let settings = [("cluster-require-full-coverage", "no"), ("cluster-node-timeout", "1000")];
    let mut members = start_cluster(3, &settings);
    create_indexes(&mut members[0].connect());
    members[2].stop();
    dialogue(&mut members[0].connect(), &[("FT.SEARCH hash *", "(error) CLUSTERDOWN")]);
    // Without the majority, the keys can go, and the indexes cannot.
    members[1].stop();
    wait_until("the failure", || members[0].cluster_info("cluster_state") == "fail");
    dialogue(&mut members[0].connect(), &[("FLUSHALL", "OK"), ("FT._LIST", "hash")]);
}

#[test]
fn a_backup_has_the_definitions() {
    let (members, dir) = (filled(&mut Rng::with_seed(3)), tempfile::tempdir().unwrap());
    let (counts, folder) = (compare_both_dbs(&members[0]), dir.path().join("backup"));
    backup::run("backup", members[0].port(), &folder, "").unwrap();
    assert_eq!(compare_with_scan(&mut backup::restored(&folder).connect()), counts[0]);
    let others = start_cluster(3, &[]);
    backup::run("restore", others[1].standalone_address().port(), &folder, "").unwrap();
    assert_eq!(compare_both_dbs(&others[2]), counts);
}

#[test]
fn hybrid_ranks_and_collected_rows_are_those_among_all_shards() {
    let members = start_cluster(2, SETTINGS);
    // Database 0 is sharded, and database 1 is on a single node.
    let mut clients = ["0", "1"].map(|db| plain(&members[0], db));
    for client in &mut clients {
        create_indexes(client);
        for n in 10..50 {
            let text = "tea ".repeat(n % 7) + &"cup ".repeat(n % 5);
            let vector = char::from(b'a' + (n * 7 % 26) as u8);
            let request = format!("HSET d{n} n {n} g g{} t '{text}' v {vector}", n % 3);
            dialogue(client, &[(&request, "4")]);
        }
    }

    for rest in [
        "",
        "KNN 2 K 3 COMBINE RRF 2 WINDOW 5 LOAD *",
        "RANGE 2 RADIUS 50 FILTER @g:{g1} YIELD_SCORE_AS near COMBINE LINEAR 0 LIMIT 2 30",
        "GROUPBY 1 @g REDUCE SUM 1 @__score AS sum SORTBY 1 @g",
    ] {
        let request = format!("FT.HYBRID hash SEARCH tea|cup VSIM @v $v {rest} PARAMS 2 v k");
        let [sharded, whole] = clients.each_mut().map(|client| say(client, &request));
        assert!(whole.items()[1].int() > 2, "{whole}");
        assert_eq!(sharded.items()[..4], whole.items()[..4], "{request}");
    }

    let collect = "FT.AGGREGATE hash * GROUPBY 1 @g \
                   REDUCE COLLECT 11 FIELDS 1 @t DISTINCT SORTBY 2 @n DESC LIMIT 1 4 AS top";
    let [sharded, whole] = clients.each_mut().map(|client| say(client, collect));
    assert_eq!(sharded.items().len(), 4);
    assert_eq!(sharded, whole);
}

/// Three shards with the index `i`, in the sharded database 0 and in the unsharded database 1. Both
/// have `count` documents whose key and number are in the same order, so that ties are too.
fn with_texts(count: u64, settings: &[(&str, &str)]) -> Vec<Member> {
    const WORDS: [&str; 8] = ["run", "runs", "running", "tea", "team", "teas", "car", "shop"];

    let members = start_cluster(3, &[settings, &[("http-port", "0")]].concat());
    for db in ["0", "1"] {
        let mut client = plain(&members[0], db);
        let schema = "SCORE_FIELD s SCHEMA t TEXT u TEXT WEIGHT 0.3 n NUMERIC SORTABLE g TAG \
                      v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
        dialogue(&mut client, &[(&format!("FT.CREATE i {schema}"), "OK")]);
        let write = |n| {
            let mut rng = Rng::with_seed(n);
            let mut word = || WORDS[rng.usize(..WORDS.len()).min(rng.usize(..WORDS.len()))];
            let text = Vec::from_iter((0..1 + n % 7).map(|_| word())).join(",");
            let (title, group, score) = (word(), n % 5, 1 + n % 9);
            let vector = [65 + (n % 23) as u8, 65 + (n / 23 % 23) as u8].map(char::from);
            let vector = String::from_iter(vector);
            format!("HSET d{n:05} t {text} u {title} n {n} g g{group} s 0.{score} v {vector}")
        };
        client.load_lines(count, write).unwrap();
    }
    members
}

/// Asserts that the cluster replies to each request as the single node of database 1 does.
#[track_caller]
fn compare_with_one_node(member: &Member, requests: &[impl AsRef<str>]) {
    let mut clients = [plain(member, "0"), plain(member, "1")];
    for (nth, request) in requests.iter().map(AsRef::as_ref).enumerate() {
        if nth == requests.len() / 2 {
            clients = clients.map(Client::resp3);
        }
        let [cluster, one_node] = clients.each_mut().map(|client| say(client, request));
        assert!(!matches!(one_node, Reply::Error(_)), "{request}: {one_node}");
        assert_eq!(cluster.to_string(), one_node.to_string(), "{request}");
    }
}

fn shard_cursors(members: &[Member]) -> u64 {
    members.iter().map(|member| member.metric("search_shard_cursors")).sum()
}

/// Adds the rows of a cursor's reply to `rows`, and returns the ID of the cursor.
fn take_rows(reply: &Reply, rows: &mut Vec<String>) -> i64 {
    rows.extend(reply.items()[0].items()[1..].iter().map(Reply::to_string));
    reply.items()[1].int()
}

#[test]
fn scores_equal_those_of_one_node() {
    let members = with_texts(60, &[("search-slice-us", "20")]);
    let mut requests = Vec::new();
    for scorer in "BM25STD BM25STD.NORM BM25STD.TANH BM25 TFIDF TFIDF.DOCNORM DISMAX".split(' ') {
        for query in ["running", "'tea* car'", "'%teas%|-shop'", "*"] {
            requests.push(format!("FT.SEARCH i {query} SCORER {scorer} WITHSCORES"));
        }
        requests.extend([
            format!("FT.SEARCH i run SCORER {scorer} WITHSCORES SORTBY n DESC LIMIT 35 3"),
            format!("FT.AGGREGATE i run|te* SCORER {scorer} ADDSCORES SORTBY 3 @__score DESC @n"),
        ]);
    }
    compare_with_one_node(&members[1], &requests);

    // The source of a migration still has the documents for a while, but must not count them.
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 4000 NODE {}", members[2].id());
    let keys = members[2].connect().run("DBSIZE").int();
    dialogue(&mut members[0].connect(), &[(&request, "OK")]);
    wait_until("the move", || {
        let has_moved = members[2].connect().run("DBSIZE").int() > keys;
        compare_with_one_node(&members[1], &requests[..2]);
        has_moved
    });
}

#[test]
fn glide_gets_the_distance_under_its_own_name() {
    const SEARCH: &str =
        "FT.SEARCH i '*=>[KNN 1 @v $q]' RETURN 6 n AS m __v_score AS score PARAMS 2 q BA";

    let members = with_texts(9, &[]);
    for db in ["0", "1"] {
        dialogue(
            &mut plain(&members[0], db),
            &[
                (SEARCH, "[1, d00001, [m, 1, score, 0]]"),
                ("CLIENT SETINFO LIB-NAME GlidePy", "OK"),
                (SEARCH, "[1, d00001, [__v_score, 0, m, 1]]"),
            ],
        );
    }
}

#[test]
fn pages_and_batches_equal_those_of_one_node() {
    let members = with_texts(400, &[("search-slice-us", "50")]);
    let knn = "=>[KNN 90 @v $v AS d]' PARAMS 2 v KL DIALECT 2";
    compare_with_one_node(
        &members[2],
        &[
            "FT.SEARCH i * LIMIT 0 0",
            "FT.SEARCH i * LIMIT 50 0",
            "FT.SEARCH i * LIMIT 280 10",
            "FT.SEARCH i * LIMIT 395 10",
            "FT.SEARCH i * LIMIT 500 10",
            "FT.SEARCH i run LIMIT 40 7 WITHSCORES HIGHLIGHT",
            "FT.SEARCH i * SORTBY g DESC LIMIT 70 30 WITHSORTKEYS RETURN 1 t",
            "FT.SEARCH i * INKEYS 3 d00001 d00002 d00300 LIMIT 1 99",
            &format!("FT.SEARCH i '*{knn} LIMIT 20 9"),
            &format!("FT.SEARCH i 'run{knn} SORTBY n DESC LIMIT 3 5 WITHSCORES"),
            "FT.AGGREGATE i * LOAD 1 t SORTBY 2 @n DESC LIMIT 300 5",
            "FT.AGGREGATE i * SORTBY 1 @n MAX 200 FILTER @n%50==0",
            "FT.AGGREGATE i * SORTBY 1 @n LIMIT 0 0",
            "FT.AGGREGATE i * LIMIT 0 0",
            "FT.AGGREGATE i * GROUPBY 1 @g REDUCE SUM 1 @n AS sum",
            "FT.AGGREGATE i * SORTBY 1 @n MAX 150 GROUPBY 1 @g REDUCE MAX 1 @n AS max",
        ],
    );

    // One shard has far more than its share of these rows.
    for db in ["0", "1"] {
        let write = |n| format!("HSET {{tenant}}{n} n -{n}.5");
        plain(&members[0], db).load_lines(300, write).unwrap();
    }
    compare_with_one_node(&members[0], &["FT.SEARCH i * SORTBY n LIMIT 290 20"]);

    for (steps, is_ordered) in [
        ("LOAD *", false),
        ("LOAD 1 t SORTBY 3 @g DESC @n MAX 390", true),
        ("GROUPBY 1 @n REDUCE COUNT 0 AS count", true),
    ] {
        let [cluster, one_node] = ["0", "1"].map(|db| {
            let mut client = plain(&members[1], db);
            let mut rows = Vec::new();
            let mut request = format!("FT.AGGREGATE i * {steps} WITHCURSOR COUNT 30");
            while let id @ 1.. = take_rows(&client.run(&request), &mut rows) {
                request = format!("FT.CURSOR READ i {id}");
            }
            if !is_ordered {
                rows.sort();
            }
            rows
        });
        assert!(cluster.len() >= 390 && cluster == one_node, "{steps}");
    }
    assert_eq!(shard_cursors(&members), 0);
}

#[test]
fn large_results_fit_into_little_memory() {
    const DOCUMENTS: u64 = 1500;
    let members = start_cluster(2, &[("search-max-query-memory", "1mb")]);
    let mut client = plain(&members[0], "0");
    dialogue(&mut client, &[("FT.CREATE i SCHEMA n NUMERIC", "OK")]);
    let body = "x".repeat(4000);
    client.load_lines(DOCUMENTS, |n| format!("HSET d{n} n {n} body {body}")).unwrap();

    dialogue(
        &mut client,
        &[
            ("FT.SEARCH i * SORTBY n LIMIT 1400 1", "[1500, d1400, [n, 1400, body, xxx"),
            ("FT.AGGREGATE i * LOAD * LIMIT 1499 1", "body, xxx"),
        ],
    );
    let mut rows = Vec::new();
    let mut request = "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 100".to_owned();
    while let id @ 1.. = take_rows(&client.run(&request), &mut rows) {
        request = format!("FT.CURSOR READ i {id}");
    }
    assert_eq!([rows.len(), BTreeSet::from_iter(&rows).len()], [DOCUMENTS as usize; 2]);
}

#[test]
fn a_page_is_consistent_while_its_documents_change() {
    const DOCUMENTS: u64 = 90;
    let members = with_texts(DOCUMENTS, &[]);
    let is_done = AtomicBool::new(false);
    let write = || {
        let mut writer = plain(&members[1], "0");
        while !is_done.load(Ordering::Relaxed) {
            let line = |n| {
                let group = if n % 3 == 0 && fastrand::bool() { "out" } else { "in" };
                format!("HSET d{n:05} n {} g {group}", fastrand::u16(..))
            };
            writer.load_lines(DOCUMENTS, line).unwrap();
        }
    };

    let mut reader = members[0].connect();
    let pages = std::thread::scope(|scope| {
        scope.spawn(write);
        let request = "FT.SEARCH i -@g:{out} SORTBY n RETURN 2 n g LIMIT 35 20";
        let pages = Vec::from_iter((0..20).map(|_| reader.query_line(request)));
        is_done.store(true, Ordering::Relaxed);
        pages
    });

    for page in pages.into_iter().map(Result::unwrap) {
        let rows = page.items()[1..].chunks(2);
        let keys = BTreeSet::from_iter(rows.clone().map(|row| row[0].to_string()));
        let numbers = rows.map(|row| row[1].items()[1].text().parse::<u16>().unwrap());
        assert!(keys.len() == 20 && numbers.is_sorted(), "{page}");
        assert!(!page.to_string().contains("out"), "{page}");
    }
}

#[test]
fn shard_cursors_are_freed_and_protected() {
    let members = with_texts(300, &[]);
    let mut client = members[0].connect();
    let open = "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 5";

    let id = client.run(open).items()[1].int();
    assert_eq!(shard_cursors(&members), 3);
    dialogue(&mut client, &[("FT.CREATE own PREFIX 1 own SCHEMA n NUMERIC", "OK")]);
    for member in &members {
        dialogue(&mut member.connect(), &[("ACL SETUSER other on nopass +@all ~own*", "OK")]);
    }
    dialogue(
        &mut members[1].connect(),
        &[
            ("AUTH other secret", "OK"),
            (&format!("FT.CURSOR READ i {id} COUNT 200"), "(error) NOPERM"),
            (&format!("FT.CURSOR READ own {id} COUNT 200"), "(error) Cursor not found"),
            ("FT.AGGREGATE own * _COORDINATOR forged", "(error) ERR syntax error"),
        ],
    );
    let script = format!("EVAL \"return redis.call('FT.CURSOR', 'READ', 'i', '{id}')\" 0");
    dialogue(
        &mut client,
        &[
            (&script, "(error) ERR 'ft.cursor|read' would"),
            (&format!("FT.CURSOR DEL i {id}"), "OK"),
        ],
    );
    wait_until("the deletion", || shard_cursors(&members) == 0);

    client.run(&format!("{open} MAXIDLE 1"));
    wait_until("the expiry", || shard_cursors(&members) == 0);

    // The coordinator needs no more rows after a LIMIT, or after an error.
    client.run("FT.AGGREGATE i * LOAD 1 n LIMIT 0 40 WITHCURSOR COUNT 41");
    let failing = "FT.AGGREGATE i * LOAD 1 t LIMIT 0 99 APPLY @t+1 AS x WITHCURSOR COUNT 1";
    dialogue(&mut client, &[(failing, "(error) ")]);
    wait_until("the end of the queries", || shard_cursors(&members) == 0);

    // After a slot has moved, the cursor cannot tell which of its documents it has returned.
    let id = client.run(open).items()[1].int();
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 4000 NODE {}", members[2].id());
    dialogue(&mut client, &[(&request, "OK")]);
    wait_until("the move", || client.ask("GET {b}").contains("MOVED"));
    let read = format!("FT.CURSOR READ i {id} COUNT 300");
    dialogue(
        &mut client,
        &[(&read, "(error) The cursor is lost"), (&read, "(error) Cursor not found")],
    );
    wait_until("the end of the cursor", || shard_cursors(&members) == 0);
}

#[test]
fn a_profile_covers_each_shard() {
    let members = filled(&mut Rng::with_seed(4));
    let mut client = members[0].connect();
    for (command, query) in [
        ("SEARCH", "w1|w2 WITHSCORES"),
        ("AGGREGATE", "* LOAD 1 @__key SORTBY 1 @__key"),
        ("HYBRID", "SEARCH w1|w2 VSIM @v $v PARAMS 2 v 2"),
    ] {
        let plain = say(&mut client, &format!("FT.{command} hash {query}"));
        let profiled = say(&mut client, &format!("FT.PROFILE hash {command} QUERY {query}"));
        let [result, profile] = profiled.items() else { panic!("{profiled}") };
        assert_eq!(result.items()[..4], plain.items()[..4]);

        let text = profile.to_string();
        assert!(members.iter().all(|member| text.contains(&member.id())), "{text}");
        assert!(text.contains("Total coordinator time"), "{text}");
    }
}
