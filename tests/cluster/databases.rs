//! Numbered databases in a cluster, and the commands that scan or remove whole slots.

use std::collections::BTreeSet;

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::{Client, wait_until};

const FOUR: (&str, &str) = ("cluster-databases", "4");
/// The slot of `foo`. Of two nodes, the second one owns it.
const SLOT: u16 = 12182;
const TRY_AGAIN: &str = "(error) TRYAGAIN Multiple keys request during rehashing of slot";

fn open_slot(source: &Member, target: &Member) {
    let importing = format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", source.id());
    target.connect().expect(&[(&importing, "OK")]);
    let migrating = format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", target.id());
    source.connect().expect(&[(&migrating, "OK")]);
}

/// A primary with all slots, and its replica.
fn shard(settings: &[(&str, &str)]) -> Vec<Member> {
    let settings = [settings, &[("repl-diskless-sync-delay", "0")]].concat();
    let mut members = start_cluster(1, &settings);
    members.push(Member::start(&settings));
    members[0].meet(&members[1]);
    wait_for_cluster(&members);
    members[1].connect().expect(&[(&format!("CLUSTER REPLICATE {}", members[0].id()), "OK")]);
    wait_until("the link is up", || members[1].info("master_link_status") == "up");
    members
}

fn digest(member: &Member) -> String {
    member.connect().ask("DEBUG DIGEST")
}

#[test]
fn databases_are_selected_saved_copied_and_flushed() {
    let mut members = shard(&[FOUR, ("appendonly", "yes"), ("enable-debug-command", "yes")]);
    let (count, list) = ("CLUSTER COUNTKEYSINSLOT 12182", "CLUSTER GETKEYSINSLOT 12182 9");
    let mut waiter = members[0].connect();
    waiter.expect(&[("SELECT 3", "OK")]);
    waiter.send_line("BLPOP list 0");
    members[0].connect().expect(&[
        ("SELECT 4", "(error) ERR DB index is out of range"),
        ("SELECT 1", "OK"),
        ("RPUSH list a", "(integer) 1"),
        ("MOVE list 3", "(integer) 1"),
        ("MSET foo 1 {foo}2 2", "OK"),
        ("SET bar 1", "OK"),
        ("COPY foo foo DB 2", "(integer) 1"),
        ("MOVE {foo}2 3", "(integer) 1"),
        (list, "[\"foo\"]"),
        ("SWAPDB 0 1", "(error) ERR SWAPDB is not allowed in cluster mode"),
        ("SELECT 0", "OK"),
        (count, "(integer) 0"),
        ("FLUSHDB", "OK"),
        ("CLUSTER FLUSHSLOTS", "(error) ERR DB must be empty to perform CLUSTER FLUSHSLOTS."),
        ("WAIT 1 0", "(integer) 1"),
    ]);
    assert_eq!(waiter.read().texts(), ["list", "a"]);
    let before = digest(&members[0]);
    assert_eq!(digest(&members[1]), before);
    members[0].connect().expect(&[
        ("CLUSTER FLUSHSLOT 16384", "(error) ERR Invalid or out of range slot"),
        ("CLUSTER FLUSHSLOT 12182 NOW", "(error) ERR syntax error"),
        ("TRIMSLOTS RANGES 1 0 5", "(error) ERR the slot 0 is served by this node"),
        ("TRIMSLOTS RANGES 2 0 5", "(error) ERR invalid number of ranges"),
        ("TRIMSLOTS RANGES 2 0 5 3 9", "(error) ERR Slot 3 specified multiple times"),
        ("CLUSTER FLUSHSLOT 12182 ASYNC", "OK"),
        ("WAIT 1 0", "(integer) 1"),
    ]);
    let after = digest(&members[0]);
    assert!(after != before && digest(&members[1]) == after);
    members[1].connect().expect(&[("CLUSTER REPLICATE NO ONE", "OK")]);
    assert_eq!(members[1].info("role"), "master");
    assert!(!members[1].connect().run("INFO keyspace").text().contains("db"));
    let replicas = format!("CLUSTER REPLICAS {}", members[0].id());
    wait_until("the replica has left", || members[0].connect().ask(&replicas) == "[]");
    members[0].stop();
    members[0].start_again().unwrap();
    wait_until("the file is loaded", || members[0].info("loading") == "0");
    assert_eq!(digest(&members[0]), after);
    members[0].connect().expect(&[
        ("CLUSTER DELSLOTS 5061", "OK"),
        ("TRIMSLOTS RANGES 1 5061 5061", "OK"),
        ("CLUSTER RESET", "OK"),
    ]);
}

#[test]
fn an_open_slot_is_split_in_each_database() {
    let members = [Member::start(&[("cluster-databases", "2")]), Member::start(&[FOUR])];
    let [target, source] = &members;
    source.connect().expect(&[("CLUSTER ADDSLOTSRANGE 0 16383", "OK")]);
    source.meet(target);
    wait_for_cluster(&members);
    let mut client = source.connect();
    for db in [0, 1, 3] {
        client.expect(&[(&format!("SELECT {db}"), "OK"), (&format!("SET foo {db}"), "OK")]);
    }
    open_slot(source, target);
    let ask = format!("(error) ASK {SLOT} 127.0.0.1:{}", target.port());
    let migrate = |db: u8| format!("MIGRATE 127.0.0.1 {} foo {db} 5000 REPLACE", target.port());
    client.expect(&[
        ("MOVE foo 2", TRY_AGAIN),
        ("COPY foo foo REPLACE DB 2", TRY_AGAIN),
        ("SELECT 0", "OK"),
        (&migrate(0), "OK"),
        ("GET foo", &ask),
        ("MULTI", "OK"),
        ("SELECT 1", "QUEUED"),
        ("GET foo", "QUEUED"),
        ("EXEC", "[OK, \"1\"]"),
        ("MULTI", "OK"),
        ("GET foo", "QUEUED"),
        ("SELECT 0", "QUEUED"),
        ("GET foo", "QUEUED"),
        ("EXEC", TRY_AGAIN),
        ("CLUSTERSCAN 0-{foo}-0", TRY_AGAIN),
        ("SELECT 3", "OK"),
        (
            &migrate(3),
            "(error) ERR Target instance replied with error: ERR DB index is out of range",
        ),
    ]);
    let give = format!("CLUSTER SETSLOT {SLOT} NODE {}", target.id());
    assert!(source.connect().ask(&give).contains("while I still hold keys"));
    // The refused MIGRATE has not replaced the key of another database.
    target.connect().expect(&[("ASKING", "OK"), ("GET foo", "\"0\"")]);
}

/// Follows the redirects of a whole scan in database 1.
fn scan_all(members: &[Member], options: &str) -> BTreeSet<String> {
    let mut clients: Vec<Client> = members.iter().map(Member::connect).collect();
    clients.iter_mut().for_each(|client| client.expect(&[("SELECT 1", "OK")]));
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let replies =
            clients.iter_mut().map(|it| it.run(&format!("CLUSTERSCAN {cursor} {options}")));
        let served: Vec<_> = replies.filter(|it| !it.to_string().contains("MOVED")).collect();
        assert_eq!(served.len(), 1);
        keys.extend(served[0].items()[1].texts());
        cursor = served[0].items()[0].text();
        if cursor == "0" {
            return keys;
        }
    }
}

#[test]
fn one_scan_visits_all_nodes() {
    let members = start_cluster(2, &[FOUR]);
    let spread: BTreeSet<String> = (0..200).map(|number| format!("key{number}")).collect();
    let tagged: BTreeSet<String> = (0..200).map(|number| format!("{{foo}}{number}")).collect();
    for mut client in members.iter().map(Member::connect) {
        client.run("SET other 1");
        client.run("SELECT 1");
        client.run("SADD set a");
        spread.union(&tagged).for_each(|key| _ = client.run(&format!("SET {key} 1")));
    }
    assert_eq!(scan_all(&members, "TYPE string"), &spread | &tagged);
    assert_eq!(scan_all(&members, "MATCH key* COUNT 1000"), spread);
    assert_eq!(scan_all(&members, "MATCH {foo}*"), tagged);
    assert_eq!(scan_all(&members, "SLOT 12182 COUNT 1"), tagged);
    assert_eq!(scan_all(&members, "SLOT 1 MATCH {foo}*"), BTreeSet::new());
    let mut client = members[1].connect();
    client.expect(&[("SELECT 1", "OK"), ("CLUSTERSCAN 0", "[\"0-{06S}-0\", []]")]);
    // The cursor of another process begins the slot again.
    let again = client.run("CLUSTERSCAN other-{foo}-77 SLOT 12182 COUNT 999");
    assert_eq!(again.items()[1].items().len(), tagged.len());
    client.expect(&[("CLUSTERSCAN 0-{foo}-x", "(error) ERR Invalid cursor")]);
}

#[test]
fn a_pattern_with_a_hash_tag_visits_only_its_slot() {
    let members = start_cluster(1, &[]);
    let mut client = members[0].connect();
    let tagged: BTreeSet<String> = (0..50).map(|number| format!("{{foo}}{number}")).collect();
    tagged.iter().for_each(|key| _ = client.run(&format!("SET {key} 1")));
    (0..500).for_each(|number| _ = client.run(&format!("SET key{number} 1")));
    assert_eq!(BTreeSet::from_iter(client.run("KEYS {foo}*").texts()), tagged);
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    for _ in 0..6 {
        let reply = client.run(&format!("SCAN {cursor} MATCH {{foo}}*"));
        keys.extend(reply.items()[1].texts());
        cursor = reply.items()[0].text();
    }
    assert_eq!(keys, tagged);
    client.expect(&[("KEYS key7", "[\"key7\"]"), ("SCAN 0 MATCH {none}*", "[\"0\", []]")]);
}
