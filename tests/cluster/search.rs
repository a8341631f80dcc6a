//! Search over all shards. `src/simulator/simulation/searches.rs` adds failovers and partitions.

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::search::{compare_with_scan, create_indexes, dialogue, figure, write_randomly};
use common::{Client, wait_until};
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
fn hybrid_ranks_are_those_among_all_shards() {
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
        let request =
            format!("FT.HYBRID hash SEARCH tea|cup SCORER DISMAX VSIM @v $v {rest} PARAMS 2 v k");
        let [sharded, whole] =
            clients.each_mut().map(|client| common::search::say(client, &request));
        assert!(whole.items()[1].int() > 2, "{whole}");
        assert_eq!(sharded.items()[..4], whole.items()[..4], "{request}");
    }
}
