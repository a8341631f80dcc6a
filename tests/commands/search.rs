//! Search on one node and its replica. `src/modules/search/` tests the query language and the
//! pipeline.

use std::collections::BTreeSet;

use common::replica::Replica;
use common::search::{compare_with_scan, create_indexes, dialogue, figure, say, write_randomly};
use common::{Client, Node, Reply, config_in, field, wait_for_rewrite, wait_until};
use fastrand::Rng;

const BOOKS: &str =
    "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT year NUMERIC genre TAG SORTABLE";
/// Each step of a query takes an event-loop iteration of its own.
const SHORT_SLICES: (&str, &str) = ("search-slice-us", "1");

fn library(settings: &[(&str, &str)]) -> (Node, Client) {
    let node = Node::configured(settings);
    let mut client = node.connect();
    dialogue(
        &mut client,
        &[
            ("HSET book:1 title 'Running dogs' year 1990 genre Novel", "3"),
            (BOOKS, "OK"),
            ("HSET book:2 title 'A dog' year 2005 genre poem,novel", "3"),
            ("HSET film:1 title dog", "1"),
        ],
    );
    (node, client)
}

fn shelf(count: u64) -> (Node, Client) {
    let (node, mut client) = library(&[SHORT_SLICES]);
    client.load_lines(count, |n| format!("HSET book:{n} title dog year {n} genre g")).unwrap();
    (node, client)
}

#[test]
fn a_deleted_document_is_propagated_once() {
    let (node, mut client) = library(&[]);
    let mut replica = Replica::sync(node.address());

    dialogue(&mut client, &[("FT.DEL books book:1", "1"), ("FT.DEL books book:1", "0")]);
    client.run("SET last 1");
    replica.expect(&["SELECT 0", "UNLINK book:1", "SET last 1"]);
}

#[test]
fn the_shapes_of_replies() {
    let (node, mut client) = library(&[]);
    dialogue(
        &mut client,
        &[
            ("FT.SEARCH books run", "[1, book:1, [title, Running dogs, year, 1990, genre, Novel]]"),
            ("FT.SEARCH books dog LIMIT 0 0", "[2]"),
            (
                "FT.SEARCH books * SORTBY year DESC RETURN 3 year AS y LIMIT 1 9",
                "[2, book:1, [y, 1990]]",
            ),
            (
                "FT.SEARCH books * INKEYS 1 book:2 SORTBY year WITHSORTKEYS NOCONTENT",
                "[1, book:2, #2005]",
            ),
            ("FT.SEARCH books run RETURN 1 title HIGHLIGHT", "<b>Running</b> dogs"),
            ("FT.AGGREGATE books * GROUPBY 0 REDUCE MAX 1 @year AS last", "[1, [last, 2005]]"),
            ("FT.MGET books film:1 book:2", "[(nil), [title, A dog, year, 2005,"),
            ("FT.TAGVALS books genre", "[novel, poem]"),
            ("FT.SPELLCHECK books 'dog runnin'", "[[TERM, runnin, [[0.5, running]]]]"),
            ("FT.SEARCH books * SORTBY none", "(error) Property `none` not loaded nor in schema"),
            ("FT.SEARCH books * LIMIT 0 1000001", "(error) LIMIT exceeds maximum"),
            ("FT.SEARCH none *", "(error) none: no such index"),
            ("HSET book:3 year soon", "1"),
            ("FT.INFO books", "last indexing error key, book:3"),
        ],
    );
    dialogue(
        &mut node.connect_resp3(),
        &[
            (
                "FT.SEARCH books run RETURN 1 year",
                "{id: book:1, extra_attributes: {year: 1990}, values: []}",
            ),
            ("CLIENT SETINFO LIB-NAME GlidePy", "OK"),
            ("FT.SEARCH books run RETURN 1 year", "[1, book:1, [year, 1990]]"),
        ],
    );
}

#[test]
fn text_is_found_in_any_script() {
    let node = Node::configured(&[]);
    dialogue(
        &mut node.connect(),
        &[
            ("FT.CREATE i LANGUAGE chinese STOPWORDS 1 为什么 SCHEMA t TEXT", "OK"),
            ("HSET a t 我们使用Redis数据库作为缓存。", "1"),
            ("HSET b t '数据很多，据库 “covid-19” 计算机'", "1"),
            ("HSET c t 'covid ฉันชอบกินข้าวผัด 데이터베이스는'", "1"),
            ("FT.SEARCH i 数据库 NOCONTENT", "[1, a]"),
            ("FT.SEARCH i '我 用 库 存 为什么' NOCONTENT", "[1, a]"),
            ("FT.SEARCH i '\"用redis数\"' NOCONTENT", "[1, a]"),
            ("FT.SEARCH i %数剧库作% NOCONTENT", "[1, a]"),
            ("FT.SEARCH i $w NOCONTENT PARAMS 2 w 缓存 DIALECT 2", "[1, a]"),
            ("FT.SEARCH i @t:(哪个数据库适合作为缓存？) NOCONTENT", "[2, a, b]"),
            ("FT.SEARCH i covid-19 NOCONTENT", "[1, b]"),
            ("FT.SEARCH i 'ข้าว 데이터베이스' NOCONTENT", "[1, c]"),
            ("FT.SYNUPDATE i g 电脑 计算机", "OK"),
            ("FT.SEARCH i 电脑 NOCONTENT", "[1, b]"),
            ("FT.SPELLCHECK i '数剧 REDİZ'", "[[TERM, rediz, [[0.3333333333333333, redis]]]]"),
        ],
    );
}

#[test]
fn phonetic_fields_match_words_that_sound_alike() {
    let node = Node::configured(&[]);
    dialogue(
        &mut node.connect(),
        &[
            ("FT.CREATE i SCHEMA name TEXT PHONETIC dm:de", "(error) Matcher Format"),
            ("FT.CREATE i SCHEMA name TEXT NOSTEM PHONETIC dm:en city TEXT", "OK"),
            ("FT.INFO i", "WEIGHT, 1, PHONETIC, dm:en, NOSTEM"),
            ("HSET a name John", "1"),
            ("HSET b name Jon", "1"),
            ("HSET c name run city John", "2"),
            ("FT.SEARCH i jon NOCONTENT", "[2, b, a]"),
            ("FT.SEARCH i jon LIMIT 0 0", "[2]"),
            ("FT.SEARCH i -jon NOCONTENT", "[1, c]"),
            ("FT.SEARCH i running NOCONTENT", "[0]"),
            ("FT.SEARCH i jon NOCONTENT VERBATIM", "[1, b]"),
            ("FT.SEARCH i '(jon)=>{$phonetic:false}' NOCONTENT", "[1, b]"),
            ("FT.SEARCH i '@city:jon=>{$phonetic:true}'", "(error) field does not support"),
            ("FT.SEARCH i jean HIGHLIGHT", "<b>John</b>"),
            ("FT.SPELLCHECK i jon", "[]"),
            ("DEL a b c", "3"),
            ("FT.SEARCH i jon", "[0]"),
        ],
    );
}

/// The scores are those of Redis.
#[test]
fn suggestions_complete_a_prefix() {
    let node = Node::configured(&[]);
    dialogue(
        &mut node.connect(),
        &[
            ("FT.SUGGET s he", "(nil)"),
            ("FT.SUGADD s Hello 4", "1"),
            ("FT.SUGADD s Hello 2 INCR", "1"),
            ("FT.SUGADD s hello 3 PAYLOAD one", "2"),
            ("FT.SUGADD s hello 2", "2"),
            ("FT.SUGADD s help 0", "2"),
            ("FT.SUGGET s HE WITHSCORES WITHPAYLOADS", "[Hello, 3, (nil), hello, 1, one]"),
            ("FT.SUGGET s hello WITHSCORES TRIM", "[hello, 2147483648]"),
            ("FT.SUGGET s hallo", "[]"),
            ("FT.SUGGET s hallo FUZZY WITHSCORES MAX 1", "[Hello, 0.81201171875]"),
            ("FT.SUGGET s he MAX 0", "(error) MAX: Value is outside"),
            ("FT.SUGADD s top inf", "3"),
            ("FT.SUGADD s top -inf INCR", "(error) ERR invalid score"),
            (&format!("FT.SUGADD s {} 1", "x".repeat(1025)), "(error) ERR A suggestion is"),
            ("COPY s copy", "1"),
            ("FT.SUGDEL s HELLO", "0"),
            ("FT.SUGDEL s hello", "1"),
            ("FT.SUGLEN s", "2"),
            ("FT.SUGLEN copy", "3"),
            ("TYPE s", "trietype0"),
            ("GET s", "(error) WRONGTYPE"),
            ("SET s text", "OK"),
            ("FT.SUGGET s he", "(error) WRONGTYPE"),
        ],
    );
}

#[test]
fn definitions_change_and_end() {
    let (_node, mut client) = library(&[]);
    dialogue(
        &mut client,
        &[
            (BOOKS, "(error) Index already exists"),
            ("FT.CREATE bad ON JSON SCHEMA $~ TAG", "(error) Invalid JSONPath '$~': a path that"),
            ("FT.CREATE bad ON JSON SCHEMA $[ TEXT", "(error) Invalid JSONPath"),
            ("FT.ALTER books SCHEMA ADD isbn TAG SEPARATOR ''", "OK"),
            ("FT.ALIASADD shelf books", "OK"),
            ("FT.SYNUPDATE shelf pets dog hound", "OK"),
            ("HSET book:1 pages 90", "1"),
            ("FT.ALTER shelf SCHEMA ADD pages NUMERIC", "OK"),
            ("FT.SEARCH shelf '@pages:[90 90]' NOCONTENT", "[1, book:1]"),
            ("FT.SEARCH shelf hound NOCONTENT", "book:2"),
            ("FT.CREATE new FILTER @year>2000 SCHEMA year NUMERIC", "OK"),
            ("FT.DROPINDEX new DD", "OK"),
            ("KEYS book:*", "[book:1]"),
            ("FT.DROPINDEX books", "OK"),
            ("FT.ALIASDEL shelf", "(error) Alias does not exist"),
            ("MULTI", "OK"),
            (BOOKS, "QUEUED"),
            ("HSET book:5 year 5", "QUEUED"),
            ("FT.SEARCH books * LIMIT 0 0", "QUEUED"),
            ("EXEC", "[OK, 1, [2]]"),
            ("FT.DEL books book:5", "1"),
            ("FLUSHDB", "OK"),
            ("FT._LIST", "[]"),
        ],
    );
}

#[test]
fn a_reader_cannot_change_an_index_or_disturb_its_other_users() {
    const NOPERM: &str = "(error) NOPERM";
    const OPEN_CURSOR: &str = "FT.AGGREGATE books * LOAD * WITHCURSOR COUNT 1";

    let (node, mut owner) = library(&[]);
    let cursor = say(&mut owner, OPEN_CURSOR).items()[1].int();
    dialogue(
        &mut owner,
        &[
            ("ACL SETUSER reader on nopass %R~book:* %R~public ~own* +@all", "OK"),
            ("FT.ALIASADD shelf books", "OK"),
            ("FT.DICTADD public dog", "1"),
            ("FT.DICTADD private cat", "1"),
        ],
    );

    let mut reader = node.connect();
    dialogue(
        &mut reader,
        &[
            ("AUTH reader x", "OK"),
            ("FT.CREATE own PREFIX 1 own: SCHEMA title TEXT", "OK"),
            ("FT.CREATE second PREFIX 1 book: SCHEMA title TEXT", NOPERM),
            ("FT.ALTER books SCHEMA ADD author TEXT", NOPERM),
            ("FT.SYNUPDATE books pets dog cat", NOPERM),
            ("FT.ALIASADD mine books", NOPERM),
            ("FT.ALIASUPDATE shelf own", NOPERM),
            ("FT.ALIASDEL shelf", NOPERM),
            ("FT.DROPINDEX books", NOPERM),
            ("FT.ALIASLIST books", "[shelf]"),
            ("FT.DICTDUMP public", "[dog]"),
            ("FT.DICTADD own word", "1"),
            ("FT.DICTADD public word", NOPERM),
            ("FT.DICTDEL public dog", NOPERM),
            ("FT.DICTDUMP private", NOPERM),
            ("FT.SPELLCHECK own car TERMS INCLUDE private", NOPERM),
            (&format!("FT.CURSOR READ books {cursor}"), "(error) Cursor not found"),
            (&format!("FT.CURSOR DEL books {cursor}"), "(error) Cursor does not exist"),
        ],
    );

    for _ in 0..128 {
        assert_ne!(say(&mut reader, OPEN_CURSOR).items()[1].int(), 0);
    }
    dialogue(&mut reader, &[(OPEN_CURSOR, "(error) Too many cursors")]);
    assert_ne!(say(&mut owner, OPEN_CURSOR).items()[1].int(), 0);
    dialogue(&mut owner, &[(&format!("FT.CURSOR DEL books {cursor}"), "OK")]);
}

#[test]
fn a_user_needs_all_keys_of_an_index() {
    let (node, mut client) = library(&[]);
    let open = say(&mut client, "FT.AGGREGATE books * LOAD * WITHCURSOR COUNT 1").items()[1].int();
    dialogue(
        &mut client,
        &[
            ("ACL SETUSER reader on nopass %R~bo* +@search", "OK"),
            ("ACL SETUSER other on nopass ~book:1* ~film:* +@all", "OK"),
            ("FT.ALIASADD shelf books", "OK"),
        ],
    );
    dialogue(
        &mut node.connect(),
        &[
            ("AUTH reader x", "OK"),
            ("FT.SEARCH books * LIMIT 0 0", "[2]"),
            ("FT.DROPINDEX books DD", "(error) NOPERM"),
            ("AUTH other x", "OK"),
            ("FT.SEARCH shelf *", "(error) NOPERM"),
            ("FT.INFO books", "(error) NOPERM"),
            ("FT.CREATE all SCHEMA title TEXT", "(error) NOPERM"),
            ("FT.CREATE films PREFIX 1 film: SCHEMA title TEXT", "OK"),
            ("FT.ALIASUPDATE shelf films", "(error) NOPERM"),
            (&format!("FT.CURSOR READ films {open}"), "(error) Cursor not found"),
            ("FT._LIST", "[films]"),
        ],
    );
}

fn await_load(node: &Node) -> Client {
    let mut client = node.connect();
    wait_until("the load", || field(&mut client, "loading") == "0");
    client
}

#[test]
fn each_query_equals_a_scan_of_the_keys() {
    for (seed, has_preamble, load) in [(1, "yes", "swapdb"), (2, "no", "disabled")] {
        let (rng, dirs) =
            (&mut Rng::with_seed(seed), [(); 2].map(|()| tempfile::tempdir().unwrap()));
        let settings = [
            ("appendonly", "yes"),
            ("aof-use-rdb-preamble", has_preamble),
            ("repl-diskless-load", load),
            ("repl-diskless-sync-delay", "0"),
            ("enable-debug-command", "yes"),
            ("maxmemory-policy", "volatile-random"),
            SHORT_SLICES,
        ];
        let start = |nth: usize| Node::with(config_in(dirs[nth].path(), &settings));
        let (primary, replica) = (start(0), start(1));
        let (mut client, mut copy) = (await_load(&primary), await_load(&replica));
        client.run("DEBUG SET-ACTIVE-EXPIRE 0");
        for db in ["1", "0"] {
            client.call(&["SELECT", db]);
            write_randomly(&mut client, rng, 40);
            create_indexes(&mut client);
        }
        copy.run(BOOKS);
        copy.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
        for event in
            ["PING", "SWAPDB 0 1", "CONFIG SET maxmemory 1", "BGREWRITEAOF", "DEBUG RELOAD"]
        {
            write_randomly(&mut client, rng, 80);
            assert!(!client.run(event).is_error(), "{event}");
            dialogue(
                &mut client,
                &[("CONFIG SET maxmemory 0", "OK"), ("SET x 1", "OK"), ("WAIT 1 0", "1")],
            );
            assert_eq!(compare_with_scan(&mut copy), compare_with_scan(&mut client), "{event}");
            wait_for_rewrite(&mut client);
        }
        dialogue(&mut copy, &[("REPLICAOF NO ONE", "OK"), ("FT._LIST", "[ReJSON-RL, hash]")]);
        primary.stop();
        assert_eq!(compare_with_scan(&mut await_load(&start(0))), compare_with_scan(&mut copy));
        write_randomly(&mut copy, rng, 80);
        assert!(compare_with_scan(&mut copy) > 5);
    }
}

/// The writer keeps a window of 300 years, and moves it. So it removes the best results.
#[test]
fn a_long_search_shows_one_moment_and_stops_nobody() {
    let (node, mut writer) = shelf(300);
    let (mut reader, mut first) = (node.connect(), 0);
    reader.send_line("FT.SEARCH books dog SORTBY year RETURN 1 year LIMIT 0 20");
    let asked = std::thread::spawn(move || reader.read());
    while !asked.is_finished() {
        let script = "redis.call('DEL', 'book:' .. ARGV[1]) \
                      redis.call('HSET', 'book:' .. ARGV[2], 'title', 'dog', 'year', ARGV[2])";
        writer.call(&["EVAL", script, "0", &first.to_string(), &(first + 300).to_string()]);
        first += 1;
    }
    let answer = asked.join().unwrap();
    let rows = answer.items().iter().skip(2).step_by(2);
    let years: Vec<u64> = rows.map(|row| row.items()[1].text().parse().unwrap()).collect();
    assert_eq!((answer.items()[0].int(), &years), (300, &Vec::from_iter(years[0]..years[0] + 20)));
}

#[test]
fn limits_are_errors() {
    let (_node, mut client) = shelf(3000);
    dialogue(
        &mut client,
        &[
            ("FT.SEARCH books dog TIMEOUT 1", "(error) Timeout limit was reached"),
            ("CONFIG SET search-max-query-memory 1mb", "OK"),
            ("FT.SEARCH books * LIMIT 0 3000", "(error) OOM"),
            ("FT.SEARCH books * LIMIT 0 0", "[3000]"),
            ("FT.DROPINDEX books DD", "OK"),
            ("KEYS *", "[film:1]"),
        ],
    );
}

#[test]
fn a_cursor_shows_each_key_once_while_keys_are_written_again() {
    let (_node, mut client) = shelf(50);
    let mut reply = client.run("FT.AGGREGATE books dog LOAD 1 __key WITHCURSOR COUNT 7");
    let mut seen = BTreeSet::new();
    // A key that is written again gets this number, which the cursor has not reached.
    client.run("DEL book:49");
    loop {
        for key in reply.items()[0].items()[1..].iter().map(|row| row.items()[1].text()) {
            client.run(&format!("RENAME {key} {key}+"));
            client.run(&format!("HSET {key} title dog"));
            assert!(seen.insert(key));
        }
        match reply.items()[1].int() {
            0 => break,
            id => reply = client.run(&format!("FT.CURSOR READ books {id}")),
        }
    }
    assert_eq!(seen.len(), 49);
    let id = client.run("FT.AGGREGATE books * WITHCURSOR COUNT 1 MAXIDLE 1").items()[1].int();
    wait_until("its end", || client.ask("FT.INFO books").contains("index_total, (integer) 0"));
    assert!(client.run(&format!("FT.CURSOR READ books {id}")).is_error());
}

#[test]
fn a_restart_keeps_the_graph() {
    let dir = tempfile::tempdir().unwrap();
    let start = || Node::with(config_in(dir.path(), &[]));
    let node = start();
    let mut client = await_load(&node);
    client.run(
        "FT.CREATE i SCHEMA v VECTOR HNSW 10 TYPE INT8 DIM 4 DISTANCE_METRIC L2 \
         M 6 EF_CONSTRUCTION 16",
    );
    client.load_lines(3000, |n| format!("HSET k{n} v {n:04}")).unwrap();
    let query =
        [("FT.SEARCH i '*=>[KNN 1 @v $v EF_RUNTIME 50]' PARAMS 2 v 2999 NOCONTENT", "[1, k2999]")];
    dialogue(&mut client, &query);
    wait_until("the graph", || figure(&mut client, "i", "vector_backlog") == 0);
    assert_eq!(client.run("SAVE"), Reply::ok());
    node.stop();
    let node = start();
    let mut client = await_load(&node);
    dialogue(&mut client, &query);
    assert!(figure(&mut client, "i", "vector_backlog") <= 1);
}

#[cfg(feature = "jemalloc")]
#[test]
fn an_index_counts_as_memory_until_its_keys_are_gone() {
    let (_node, mut client) = library(&[]);
    let number = common::number;
    let empty = number(&mut client, "used_memory");
    client.load_lines(5000, |n| format!("HSET book:{n} title a{n},b{n},c{n} year {n}")).unwrap();
    assert!(number(&mut client, "used_memory") > empty + 900_000);
    client.load_lines(5000, |n| format!("DEL book:{n}")).unwrap();
    wait_until("free memory", || number(&mut client, "used_memory") < empty + 400_000);
}

#[test]
fn all_definitions_survive_both_kinds_of_rewrite() {
    for has_preamble in ["yes", "no"] {
        let dir = tempfile::tempdir().unwrap();
        let settings = [("appendonly", "yes"), ("aof-use-rdb-preamble", has_preamble)];
        let node = Node::with(config_in(dir.path(), &settings));
        let mut client = await_load(&node);
        dialogue(
            &mut client,
            &[
                (BOOKS, "OK"),
                ("HSET book:1 note hound", "1"),
                ("FT.ALIASADD shelf books", "OK"),
                ("FT.SYNUPDATE shelf pets SKIPINITIALSCAN", "(error) ERR wrong number"),
                ("FT.SYNUPDATE shelf pets dog hound", "OK"),
                ("FT.ALTER shelf SCHEMA ADD note TEXT", "OK"),
                ("FT.DICTADD words a b", "2"),
                ("BGREWRITEAOF", "started"),
            ],
        );
        wait_for_rewrite(&mut client);
        client.run("SWAPDB 0 1");
        node.stop();
        dialogue(
            &mut await_load(&Node::with(config_in(dir.path(), &settings))),
            &[
                ("SELECT 1", "OK"),
                ("FT.SEARCH shelf dog NOCONTENT", "[1, book:1]"),
                ("FT.DICTDUMP words", "[a, b]"),
            ],
        );
    }
}

#[test]
fn a_deletion_stays_with_its_index() {
    let (node, mut client) = shelf(2000);
    dialogue(
        &mut client,
        &[
            ("FT.CREATE films PREFIX 1 film: SCHEMA title TEXT", "OK"),
            ("FT.ALIASADD old books", "OK"),
        ],
    );
    let mut deleter = node.connect();
    client.run("CLIENT PAUSE 100000 WRITE");
    deleter.send_line("FT.DROPINDEX old DD");
    wait_until("the request", || field(&mut client, "blocked_clients") == "1");
    // The search takes some event-loop iterations, and fewer than the deletion.
    client.send_raw(b"CLIENT UNPAUSE\r\nFT.SEARCH films dog\r\nFT.ALIASUPDATE old films\r\n");
    assert!(deleter.read().error().contains("another index"));
    assert_eq!(deleter.run("EXISTS film:1").int(), 1);
}

#[test]
fn a_search_ends_although_its_page_keeps_changing() {
    let (node, mut writer) = shelf(10);
    writer.load_lines(10, |n| format!("HSET book:{n} text {}", "x".repeat(50_000))).unwrap();
    let mut reader = node.connect();
    let asked = std::thread::spawn(move || reader.run("FT.SEARCH books dog TIMEOUT 0"));
    while !asked.is_finished() {
        writer.load_lines(1000, |n| format!("HINCRBY book:{} reads 1", n % 10)).unwrap();
    }
    assert_eq!(asked.join().unwrap().items().len(), 21);
}

#[cfg(feature = "jemalloc")]
#[test]
fn cursors_evict_no_keys() {
    let (_node, mut client) = library(&[("maxmemory-policy", "allkeys-lru")]);
    client.load_lines(40, |n| format!("HSET book:{n} text {}", "x".repeat(20_000))).unwrap();
    let limit = common::number(&mut client, "used_memory") + 3_000_000;
    client.run(&format!("CONFIG SET maxmemory {limit}"));
    let request = "FT.AGGREGATE books * LOAD 1 text SORTBY 1 @text MAX 99 WITHCURSOR COUNT 1";
    assert!((0..20).any(|_| client.run(request).is_error()));
    assert_eq!(client.run("DBSIZE").int(), 41);
}

#[test]
fn a_costly_path_is_an_error() {
    let (_node, mut client) = library(&[]);
    dialogue(
        &mut client,
        &[
            ("FT.CREATE j ON JSON SCHEMA $.n NUMERIC", "OK"),
            (&format!("JSON.SET k $ [{}1]", "1,".repeat(3000)), "OK"),
            ("FT.SEARCH j * RETURN 1 $[?count($.*)<1]", "(error) ERR"),
            ("FT.AGGREGATE j * LOAD 1 $[?count($.*)<1]", "(error) ERR"),
        ],
    );
}

#[test]
fn svs_vamana_is_served_by_hnsw_and_reports_its_parameters() {
    let (_node, mut client) = library(&[]);
    let create = |options: &str| {
        let count = 4 + options.split(' ').count();
        format!(
            "FT.CREATE svs SCHEMA v VECTOR SVS-VAMANA {count} DIM 2 DISTANCE_METRIC L2 {options}"
        )
    };
    let knn = "FT.SEARCH svs '*=>[KNN 1 @v $v SEARCH_WINDOW_SIZE 9 USE_SEARCH_HISTORY ON]' \
               PARAMS 2 v abcd NOCONTENT";
    let info = "algorithm, SVS-VAMANA, data_type, FLOAT16, dim, 2, distance_metric, L2, \
                graph_max_degree, 41, construction_window_size, 200, search_window_size, 10, \
                epsilon, 0.01, compression, LeanVec4x8, training_threshold, 10240, reduce, 1]";
    dialogue(
        &mut client,
        &[
            (&create("TYPE INT8"), "(error) Bad arguments for vector similarity SVS-VAMANA"),
            (&create("TYPE FLOAT16 M 4"), "(error) Bad arguments"),
            (&create("TYPE FLOAT16 COMPRESSION LVQ8 REDUCE 1"), "(error) Bad arguments"),
            (&create("TYPE FLOAT16 GRAPH_MAX_DEGREE 41 COMPRESSION leanvec4x8 REDUCE 1"), "OK"),
            ("HSET near v abce", "1"),
            ("HSET far v 0000", "1"),
            (knn, "[1, near]"),
            ("FT.INFO svs", info),
        ],
    );
}

#[test]
fn directives_of_redis_are_accepted_unless_they_would_change_results() {
    let (_node, mut client) = library(&[]);
    dialogue(
        &mut client,
        &[
            ("CONFIG SET search-workers 4 search-on-timeout FAIL", "OK"),
            ("FT.CONFIG GET workers", "[[WORKERS, 4]]"),
            ("FT.CONFIG SET MINPREFIX 1", "OK"),
            ("FT.CONFIG SET ON_TIMEOUT return", "(error) ERR CONFIG SET failed"),
            ("CONFIG GET search-on-timeout", "[search-on-timeout, fail]"),
            ("FT.CONFIG SET MAXSEARCHRESULTS -1", "OK"),
            ("FT.SEARCH books dog LIMIT 2000000 1", "[2]"),
        ],
    );
}

#[test]
fn info_and_aliaslist_describe_the_indexes() {
    let (_node, mut client) = library(&[]);
    dialogue(
        &mut client,
        &[
            ("FT.ALIASLIST books", "[]"),
            ("FT.ALIASADD novels books", "OK"),
            ("FT.ALIASLIST books", "[novels]"),
            ("FT.ALIASLIST novels", "(error) novels: no such index"),
            ("HSET book:3 year soon", "1"),
            ("FT.SEARCH books * LIMIT 0 0", "[2]"),
            ("INFO search", "search_total_num_docs_in_indexes:2"),
            ("INFO modules", "search_errors_indexing_failures:1"),
        ],
    );
}

#[test]
fn shapes_are_found_by_their_relation_to_another() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::with(config_in(dir.path(), &[SHORT_SLICES, ("enable-debug-command", "yes")]));
    let mut client = await_load(&node);
    let find = |index: &str, query: &str| {
        let square = "'POLYGON((0 0, 0 10, 10 10, 10 0, 0 0))'";
        format!(
            "FT.SEARCH {index} '{query}' PARAMS 4 s {square} p 'POINT(5 5)' NOCONTENT DIALECT 3"
        )
    };
    dialogue(
        &mut client,
        &[
            ("HSET z:in g 'POINT(1 1)' t a", "2"),
            ("FT.CREATE zones PREFIX 1 z: SCHEMA g GEOSHAPE FLAT INDEXMISSING t TAG", "OK"),
            ("HSET z:around g 'POLYGON((-1 -1, 11 -1, 11 11, -1 11))'", "1"),
            ("HSET z:far g 'POINT(500 1)' t a", "2"),
            ("HSET z:none t a", "1"),
            (&find("zones", "@g:[WITHIN $s]"), "[1, z:in]"),
            ("DEBUG RELOAD", "OK"),
            (&find("zones", "@g:[contains $p]"), "[1, z:around]"),
            (&find("zones", "@g:[INTERSECTS $s] -@g:[WITHIN $s]"), "[1, z:around]"),
            (&find("zones", "@g:[DISJOINT $s] | ismissing(@g)"), "[2, z:far, z:none]"),
            (&find("zones", "@t:[WITHIN $s]"), "(error) Syntax error: Expected a GEOSHAPE"),
            ("FT.SEARCH zones '@g:[WITHIN $s]' PARAMS 2 s x", "(error) Error querying geoshape"),
            // An invalid shape replaces the old one, but leaves the document in the index.
            ("HSET z:in g 'POINT(1)'", "0"),
            (&find("zones", "@g:[WITHIN $s]"), "[0]"),
            (&find("zones", "@t:{a}"), "[3, z:in,"),
            (
                "FT.INFO zones",
                "Error indexing geoshape: invalid WKT, last indexing error key, z:in",
            ),
            ("FT.INFO zones", "type, GEOSHAPE, coord_system, FLAT, INDEXMISSING]"),
            ("DEL z:around z:far", "2"),
            ("FT.INFO zones", "geoshapes_sz_mb, 0,"),
            ("FT.CREATE sites ON JSON SCHEMA $.g AS g GEOSHAPE", "OK"),
            (r#"JSON.SET site $ '{"g":["POINT(50 50)","POINT(5 10.01)"]}'"#, "OK"),
            (&find("sites", "@g:[WITHIN $s]"), "[1, site]"),
        ],
    );
}

#[test]
fn collect_returns_the_rows_of_each_group() {
    let (node, mut client) = library(&[SHORT_SLICES]);
    client.load_lines(4, |n| format!("HSET book:x{n} genre g{} year {n}", n % 2)).unwrap();
    let collect = |options: &str| {
        let count = options.split(' ').count();
        format!("FT.AGGREGATE books * GROUPBY 0 REDUCE COLLECT {count} {options} AS rows")
    };
    let sparse = collect("FIELDS 2 @title @year SORTBY 2 @year DESC LIMIT 1 2");
    let nested = " GROUPBY 0 REDUCE COLLECT 2 FIELDS * AS rows";
    dialogue(
        &mut client,
        &[
            (&sparse, "[rows, [[title, Running dogs, year, 1990], [year, 3]]]"),
            (&collect("FIELDS 1 @genre SORTBY 1 @genre LIMIT 0 2"), "[[genre, g0], [genre, g0]]]"),
            (
                &collect("FIELDS 1 @genre DISTINCT SORTBY 2 @year DESC LIMIT 2 9"),
                "[rows, [[genre, g1], [genre, g0]]]",
            ),
            (&(collect("FIELDS 1 @year LIMIT 0 1") + nested), "[rows, [[rows, [[year, 0]]]]]"),
            (&(collect("FIELDS *") + &nested.repeat(4)), "(error) ERR COLLECT is limited"),
            (&collect("FIELDS * LIMIT 0 2"), "[rows, [[], []]]"),
            (&collect("LIMIT 0 1"), "(error) Bad arguments for COLLECT"),
            (&collect("FIELDS 2 @year"), "(error) Bad arguments for COLLECT"),
        ],
    );
    dialogue(&mut node.connect_resp3(), &[(&sparse, "year: 1990}, {year: 3}]")]);
}
