//! Atomic slot migration over sockets. `src/simulator` has its failures.

use common::cluster::{Member, start_cluster};
use common::values::{edit_module_types, fill_module_types};
use common::{Client, wait_until};

/// The slot of `{foo}`. Of two nodes, the second one owns it.
const SLOT: u16 = 12182;
const DEBUG: (&str, &str) = ("enable-debug-command", "yes");

/// The target and the source of [`SLOT`].
fn pair(settings: &[(&str, &str)]) -> [Member; 2] {
    // On a busy machine, `fill` and DEBUG DIGEST stop a node for seconds.
    let timeout = ("cluster-node-timeout", "15000");
    let members = start_cluster(2, &[settings, &[DEBUG, timeout]].concat());
    members.try_into().ok().expect("two members")
}

fn begin(source: &Member, target: &Member) {
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", target.id());
    source.connect().expect(&[(&migrate, "OK")]);
}

/// A field of the latest migration.
fn status(client: &mut Client, name: &str) -> String {
    let jobs = client.run("CLUSTER GETSLOTMIGRATIONS");
    let fields = jobs.items().first().map_or(&[][..], |job| job.items());
    let pair = fields.chunks(2).find(|pair| pair[0].text() == name);
    pair.map_or(String::new(), |pair| pair[1].to_string().trim_matches('"').to_owned())
}

#[track_caller]
fn wait_for_state(member: &Member, state: &str) {
    wait_until(state, || status(&mut member.connect(), "state") == state);
}

/// Begins a migration, which stops before it would pause writes.
fn begin_and_hold(source: &Member, target: &Member) {
    source.connect().expect(&[("DEBUG SLOTMIGRATION PREVENT-PAUSE 1", "OK")]);
    begin(source, target);
    wait_for_state(source, "waiting-to-pause");
}

fn finish(source: &Member, target: &Member) {
    source.connect().expect(&[("DEBUG SLOTMIGRATION PREVENT-PAUSE 0", "OK")]);
    wait_for_state(source, "success");
    wait_for_state(target, "success");
}

#[track_caller]
fn wait_for_no_hidden_keys(member: &Member) {
    let hidden = || member.cluster_info("cluster_slot_migration_hidden_keys");
    wait_until("no hidden key is left", || hidden() == "0");
}

fn digest(member: &Member) -> String {
    member.connect().ask("DEBUG DIGEST")
}

fn restart(member: &mut Member) {
    member.stop();
    member.start_again().unwrap();
    wait_until("the file is loaded", || member.info("loading") == "0");
}

fn moved_to(target: &Member) -> String {
    format!("(error) MOVED {SLOT} 127.0.0.1:{}", target.port())
}

fn fill(client: &mut Client) {
    let large = "for i = 1, 3000 do redis.call('zadd', KEYS[1], i, i) end";
    client.call(&["EVAL", large, "1", "{foo}zset"]);
    for line in [
        "SET {foo}string 1 PXAT 4102444800000",
        "SETRANGE {foo}large 3000000 end",
        "RPUSH {foo}list a b",
        "SADD {foo}set 1 a",
        "HSET {foo}hash a 1 b 2",
        "HPEXPIREAT {foo}hash 4102444800001 FIELDS 1 a",
        "XADD {foo}stream 1-1 a 1",
        "XGROUP CREATE {foo}stream workers 0",
        "XREADGROUP GROUP workers alice STREAMS {foo}stream >",
    ] {
        assert!(!client.ask(line).contains("(error)"), "{line}");
    }
}

#[test]
fn all_types_of_all_databases_move_with_their_changes_and_survive_a_restart() {
    let [mut target, mut source] = pair(&[("cluster-databases", "2"), ("appendonly", "yes")]);
    let (empty, mut client) = (digest(&source), source.connect());
    fill(&mut client);
    begin_and_hold(&source, &target);
    client.expect(&[("INCR {foo}string", "(integer) 2"), ("SELECT 1", "OK")]);
    fill(&mut client);
    client.expect(&[("RENAME {foo}set {foo}other", "OK")]);
    let before = digest(&source);
    finish(&source, &target);
    client.expect(&[("GET {foo}string", &moved_to(&target)), ("DBSIZE", "(integer) 0")]);
    wait_for_no_hidden_keys(&source);
    for _ in 0..2 {
        assert_eq!([digest(&target), digest(&source)], [before.as_str(), &empty]);
        restart(&mut target);
        restart(&mut source);
    }
}

#[test]
fn keys_that_were_saved_during_their_import_need_another_save() {
    let [target, source] = pair(&[]);
    source.connect().expect(&[("MSET {foo}a 1 {foo}b 2", "OK")]);
    begin_and_hold(&source, &target);
    target.connect().expect(&[("SAVE", "OK")]);

    finish(&source, &target);
    wait_until("the keys are unsaved", || target.info("rdb_changes_since_last_save") == "2");
}

#[test]
fn the_target_accepts_keys_as_commands_that_its_clients_cannot_call() {
    let disabled = ["HMSET \"\"", "PEXPIREAT \"\"", "SELECT \"\""];
    let [target, source] = pair(&disabled.map(|line| ("rename-command", line)));
    let mut client = source.connect();
    fill(&mut client);
    begin_and_hold(&source, &target);
    client.expect(&[("EXPIRE {foo}list 10000", "(integer) 1")]);

    let before = digest(&source);
    finish(&source, &target);
    assert_eq!(digest(&target), before);
    assert!(target.connect().ask("HMSET {foo}hash a 2").contains("unknown command"));
}

/// Each limit is smaller than the large value, which is in the snapshot and among the changes.
fn move_despite(on_source: [&str; 2], on_target: [&str; 2]) {
    let [target, source] = pair(&[("rdbcompression", "no")]);
    let (mut client, value) = (source.connect(), "x".repeat(20 << 20));
    client.call(&["SET", "{foo}old", &value]);
    for (member, [name, limit]) in [(&source, on_source), (&target, on_target)] {
        assert_eq!(member.connect().call(&["CONFIG", "SET", name, limit]).to_string(), "OK");
    }
    begin_and_hold(&source, &target);
    client.call(&["SET", "{foo}new", &value]);
    let before = digest(&source);
    finish(&source, &target);
    assert_eq!(digest(&target), before);
}

#[test]
fn the_output_limit_of_normal_clients_spares_the_link() {
    move_despite(["client-output-buffer-limit", "normal 20kb 0 0"], ["timeout", "0"]);
}

#[test]
fn the_query_limit_of_clients_spares_the_link() {
    move_despite(["timeout", "0"], ["client-query-buffer-limit", "1mb"]);
}

#[test]
fn the_bulk_limit_of_clients_spares_the_link() {
    move_despite(["timeout", "0"], ["proto-max-bulk-len", "1mb"]);
}

#[test]
fn the_target_shows_nothing_before_it_owns_the_slot() {
    let [target, source] = pair(&[("notify-keyspace-events", "KA")]);
    let (mut client, mut listener) = (target.connect(), target.connect());
    listener.run("PSUBSCRIBE *");
    fill(&mut source.connect());
    begin_and_hold(&source, &target);
    assert_eq!(target.cluster_info("cluster_slot_migration_hidden_keys"), "7");
    client.expect(&[
        ("DBSIZE", "(integer) 0"),
        ("KEYS *", "[]"),
        ("SCAN 0", "[\"0\", []]"),
        ("RANDOMKEY", "(nil)"),
        ("ASKING", "OK"),
        ("GET {foo}string", &moved_to(&source)),
    ]);
    finish(&source, &target);
    client.expect(&[("DBSIZE", "(integer) 7"), ("DEL {foo}set", "(integer) 1")]);
    assert_eq!(listener.read().texts()[2..], ["__keyspace@0__:{foo}set", "del"]);
}

#[test]
fn waiting_subscribed_and_tracking_clients_learn_of_the_new_owner() {
    let [target, source] = pair(&[]);
    let (mut waiter, mut subscriber) = (source.connect(), source.connect());
    let mut tracker = source.connect().resp3();
    tracker.expect(&[("CLIENT TRACKING ON", "OK"), ("SET {foo} 1", "OK"), ("GET {foo}", "\"1\"")]);
    subscriber.run("SSUBSCRIBE {foo}");
    waiter.send_line("BLPOP {foo}list 0");
    wait_until("the client waits", || source.info("blocked_clients") == "1");
    begin(&source, &target);
    assert_eq!(waiter.read().to_string(), moved_to(&target));
    assert_eq!(subscriber.read().items()[0].text(), "sunsubscribe");
    assert_eq!(tracker.read().items()[1].texts(), ["{foo}"]);
}

#[test]
fn a_cancelled_migration_leaves_nothing_in_the_files_of_the_target() {
    let [mut target, source] = pair(&[("appendonly", "yes")]);
    fill(&mut source.connect());
    let before = [digest(&target), digest(&source)];
    for (end, cancel) in [
        (&source, ("CLUSTER CANCELSLOTMIGRATIONS", "OK")),
        (&target, ("CLUSTER MIGRATION CANCEL ALL", "(integer) 1")),
    ] {
        begin_and_hold(&source, &target);
        end.connect().expect(&[cancel]);
        wait_for_state(end, "cancelled");
        wait_for_no_hidden_keys(&target);
        let active = || source.cluster_info("cluster_slot_migration_active_tasks");
        wait_until("the source has stopped", || active() == "0");
    }
    restart(&mut target);
    assert_eq!([digest(&target), digest(&source)], before);
}

#[test]
fn a_source_that_gives_all_slots_away_reports_success_and_follows() {
    let [target, source] = pair(&[]);
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 8192 16383 NODE {}", target.id());
    source.connect().expect(&[(&migrate, "OK")]);
    wait_for_state(&source, "success");
    wait_until("the source follows", || source.info("role") == "slave");
}

#[test]
fn a_full_target_evicts_only_as_its_policy_allows() {
    let [target, source] = pair(&[("maxmemory-policy", "volatile-random")]);
    source.connect().run("SETRANGE {foo} 40000000 end");
    let limit = target.info("used_memory").parse::<u64>().unwrap() + 10_000_000;
    target
        .connect()
        .expect(&[("SET bar 1", "OK"), (&format!("CONFIG SET maxmemory {limit}"), "OK")]);
    begin(&source, &target);
    wait_for_state(&source, "failed");
    wait_for_no_hidden_keys(&target);
    assert!(status(&mut target.connect(), "message").contains("OOM"));
    target.connect().expect(&[("KEYS *", "[\"bar\"]")]);
    source.connect().expect(&[("STRLEN {foo}", "(integer) 40000003")]);

    source.connect().run("DEL {foo}");
    source.connect().run("SETRANGE {foo} 2000000 end");
    target.connect().run("SETRANGE {bar}cached 9000000 end");
    target.connect().run("EXPIRE {bar}cached 1000");
    begin(&source, &target);
    wait_for_state(&source, "success");
    wait_for_state(&target, "success");
    target.connect().expect(&[
        ("STRLEN {foo}", "(integer) 2000003"),
        ("EXISTS bar {bar}cached", "(integer) 1"),
    ]);
}

#[test]
fn unsent_changes_evict_no_key_and_end_the_migration_at_their_limit() {
    let [target, source] = pair(&[
        ("cluster-slot-migration-max-bandwidth", "1"),
        ("client-output-buffer-limit", "replica 20mb 0 0"),
        ("maxmemory-policy", "allkeys-random"),
    ]);
    let mut client = source.connect();
    fill(&mut client);
    let limit = source.info("used_memory").parse::<u64>().unwrap() + 8_000_000;
    client.expect(&[(&format!("CONFIG SET maxmemory {limit}"), "OK")]);
    begin(&source, &target);
    wait_for_state(&source, "snapshotting");
    let value = "x".repeat(100_000);
    (0..300).for_each(|_| assert_eq!(client.call(&["SET", "{foo}", &value]).text(), "OK"));
    wait_for_state(&source, "failed");
    assert!(status(&mut client, "message").contains("client-output-buffer-limit"));
    assert_eq!(source.info("evicted_keys"), "0");
}

#[test]
fn the_source_authenticates_like_a_replica() {
    let [target, source] = pair(&[("cluster-secret", "a secret of the cluster")]);
    fill(&mut source.connect());
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", target.id());
    let (mut admin, mut client) = (target.connect(), source.connect());
    admin.expect(&[
        ("ACL SETUSER mover on >word ~* +cluster|syncslots +select", "OK"),
        ("CONFIG SET requirepass other", "OK"),
    ]);
    for (settings, reason) in [("masteruser mover", "NOAUTH"), ("masterauth wrong", "WRONGPASS")] {
        client.expect(&[(&format!("CONFIG SET {settings}"), "OK"), (&migrate, "OK")]);
        wait_for_state(&source, "failed");
        assert!(status(&mut client, "message").contains(reason));
    }
    client.expect(&[("CONFIG SET masterauth word", "OK"), (&migrate, "OK")]);
    wait_for_state(&source, "failed");
    assert!(status(&mut admin, "message").contains("NOPERM"));
    admin.expect(&[("ACL SETUSER mover +@write", "OK")]);
    client.expect(&[(&migrate, "OK")]);
    wait_for_state(&source, "success");
    admin.expect(&[("DBSIZE", "(integer) 7")]);
}

#[test]
fn the_target_asks_for_slots_and_the_bandwidth_is_limited() {
    let [target, source] = pair(&[("cluster-slot-migration-max-bandwidth", "1000")]);
    fill(&mut source.connect());
    let (mut client, import) =
        (target.connect(), format!("CLUSTER MIGRATION IMPORT {SLOT} {SLOT}"));
    let id = client.run(&import).text();
    wait_for_state(&source, "snapshotting");
    assert_eq!(status(&mut source.connect(), "keys_total"), "(integer) 7");
    client.expect(&[
        (&import, &format!("(error) ERR overlapping import exists for slot range: {SLOT}-{SLOT}")),
        (
            "CLUSTER MIGRATION IMPORT 0 5",
            "(error) ERR this node is already the owner of the slot range",
        ),
        (
            "CLUSTER MIGRATION IMPORT 8000 9000",
            "(error) ERR slots belong to different source nodes",
        ),
        ("CLUSTER SETSLOT 1 STABLE", "(error) ERR Slot import in progress."),
    ]);
    source.connect().expect(&[("CONFIG SET cluster-slot-migration-max-bandwidth 0", "OK")]);
    let status = format!("CLUSTER MIGRATION STATUS ID {id}");
    wait_until("the import is complete", || client.ask(&status).contains("\"completed\""));
    client.expect(&[("DBSIZE", "(integer) 7")]);
}

#[test]
fn only_a_source_may_speak_the_protocol() {
    let [target, source] = pair(&[]);
    let establish = |node: &str| {
        format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {node} NAME {node} SLOTSRANGE 0 5")
    };
    target.connect().expect(&[
        (
            "CLUSTER SYNCSLOTS FAILOVER-GRANTED",
            "(error) ERR CLUSTER SYNCSLOTS FAILOVER-GRANTED should only be used by slot migration \
             clients",
        ),
        (&establish(&"0".repeat(40)), "(error) ERR Target node does not know the source node"),
        (
            &establish(&source.id()),
            "(error) ERR Target node does not agree about current slot ownership",
        ),
    ]);
}

#[test]
fn the_flush_of_an_unsharded_database_ends_only_the_move_of_its_slot() {
    let [target, source] = pair(&[]);
    let mut plain = Client::connect(source.standalone_address());
    let mut flush = |select| plain.expect(&[(select, "OK"), ("SET a 1", "OK"), ("FLUSHDB", "OK")]);
    begin_and_hold(&source, &target);
    ["SELECT 1", "SELECT 2"].into_iter().for_each(&mut flush);
    finish(&source, &target);
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 8192 8192 NODE {}", target.id());
    source.connect().expect(&[("DEBUG SLOTMIGRATION PREVENT-PAUSE 1", "OK"), (&migrate, "OK")]);
    wait_for_state(&source, "waiting-to-pause");
    flush("SELECT 1");
    wait_for_state(&source, "failed");
}

#[test]
fn values_of_module_types_move() {
    let [target, source] = pair(&[("proto-max-bulk-len", "1mb")]);
    fill_module_types(&mut source.connect());
    begin_and_hold(&source, &target);
    edit_module_types(&mut source.connect());
    let before = digest(&source);
    finish(&source, &target);
    assert_eq!(digest(&target), before);
}
