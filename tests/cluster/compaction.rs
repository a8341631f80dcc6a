//! Compaction rules of time series in a cluster, where TS.ADD writes keys that it does not name.

use common::cluster::start_cluster;
use common::search::dialogue;
use common::values::converse;
use common::{Node, Reply};

#[test]
fn a_rule_survives_a_key_by_key_migration() {
    let members = start_cluster(2, &[]);
    let mut source = members[0].connect();
    let mut target = members[1].connect();
    converse(&mut source, "TS.CREATE {b}raw\nTS.CREATE {b}sum");
    converse(&mut source, "TS.CREATERULE {b}raw {b}sum AGGREGATION sum 10\nTS.ADD {b}raw 1 1");

    let slot = source.run("CLUSTER KEYSLOT b").int();
    converse(&mut target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", members[0].id()));
    converse(&mut source, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", members[1].id()));
    let migrate = |key| format!("MIGRATE 127.0.0.1 {} {key} 0 60000", members[1].port());
    dialogue(
        &mut source,
        &[
            ("TS.ADD {b}raw 2 2", "2"),
            (&migrate("{b}sum"), "OK"),
            ("TS.ADD {b}raw 10 4", "(error) TRYAGAIN"),
            ("TS.GET {b}raw", "[2, 2]"),
        ],
    );
    dialogue(&mut target, &[("ASKING", "OK"), ("TS.GET {b}sum LATEST", "(error) TRYAGAIN")]);

    dialogue(&mut source, &[(&migrate("{b}raw"), "OK"), ("TS.ADD {b}raw 10 4", "(error) ASK")]);
    dialogue(&mut target, &[("ASKING", "OK"), ("TS.ADD {b}raw 10 4", "10")]);
    dialogue(&mut target, &[("ASKING", "OK"), ("TS.RANGE {b}sum - + LATEST", "[[0, 3], [10, 4]]")]);
}

#[test]
fn rules_across_slots_fail_loudly() {
    let standalone = Node::start();
    let mut old = standalone.connect();
    converse(&mut old, "TS.CREATE raw\nTS.CREATE sum\nTS.CREATERULE raw sum AGGREGATION sum 10");

    let members = start_cluster(1, &[("ts-compaction-policy", "sum:1s:0s")]);
    let mut client = members[0].connect();
    for key in ["raw", "sum"] {
        let payload = old.call(&["DUMP", key]).into_bytes();
        assert_eq!(client.call(&[&b"RESTORE"[..], key.as_bytes(), b"0", &payload]), Reply::ok());
    }

    dialogue(
        &mut client,
        &[
            ("TS.ADD raw 1 1", "(error) ERR TSDB: the destination of a compaction rule is in"),
            ("TS.DELETERULE raw sum", "OK"),
            ("TS.ADD raw 1 1", "1"),
            ("TS.CREATERULE raw sum AGGREGATION sum 10", "(error) CROSSSLOT"),
            ("TS.ADD new 1 1", "(error) ERR TSDB: with ts-compaction-policy, a key needs a hash"),
            ("EXISTS new", "0"),
            ("TS.ADD {new} 1 5", "1"),
            ("TS.GET {new}_SUM_1000 LATEST", "[0, 5]"),
        ],
    );
}
