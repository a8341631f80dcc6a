//! A start with `appendonly yes` must not prefer an AOF to a snapshot that was saved later.

use std::fs;
use std::path::Path;

use common::{Client, Node, config_in, configure, field, wait_for_rewrite, wait_until};
use redis_rust::{Config, Server};
use tempfile::tempdir;

fn config(dir: &Path, appendonly: &str) -> Config {
    config_in(dir, &[("appendonly", appendonly), ("save", ""), ("enable-debug-command", "yes")])
}

/// Starts a node, runs the requests, and stops it without saving.
fn run(dir: &Path, appendonly: &str, requests: &[&str]) {
    let node = Node::with(config(dir, appendonly));
    let mut client = node.connect_loaded();
    for request in requests {
        assert!(!client.run(request).is_error(), "{request}");
        wait_for_background_jobs(&mut client);
    }
}

fn wait_for_background_jobs(client: &mut Client) {
    wait_until("the save ends", || field(client, "rdb_bgsave_in_progress") == "0");
    wait_for_rewrite(client);
}

/// The value of `key` after a start with the AOF.
fn loaded_value(dir: &Path) -> String {
    Node::with(config(dir, "yes")).connect_loaded().run("GET key").text()
}

fn refusal(dir: &Path) -> String {
    let server = Server::bind(config(dir, "yes").port(0)).expect("a port").spawn();
    server.stop().expect_err("the start fails").to_string()
}

#[test]
fn a_snapshot_that_continues_the_aof_replaces_it() {
    for save in ["SAVE", "BGSAVE"] {
        let dir = tempdir().unwrap();
        run(dir.path(), "yes", &["SET key old", "CONFIG SET appendonly no", "SET key new", save]);
        run(dir.path(), "no", &["APPEND key er", save]);

        run(dir.path(), "yes", &["APPEND key !"]);
        assert_eq!(loaded_value(dir.path()), "newer!");
        assert_eq!(fs::read_dir(dir.path().join("set-aside")).unwrap().count(), 1);
    }
}

#[test]
fn an_aof_that_is_written_after_the_snapshot_wins() {
    for rewrite in ["BGREWRITEAOF", "CONFIG SET appendonly yes"] {
        let dir = tempdir().unwrap();
        let requests = ["CONFIG SET appendonly no", "SET key old", "SAVE", "SET key new", rewrite];
        run(dir.path(), "yes", &requests);
        assert_eq!(loaded_value(dir.path()), "new");
    }
}

#[test]
fn a_snapshot_that_began_before_the_end_of_the_aof_does_not_replace_it() {
    let dir = tempdir().unwrap();
    let node =
        Node::with(configure(config(dir.path(), "yes"), &[("rdb-key-save-delay", "300000")]));
    let mut client = node.connect_loaded();
    for request in ["SET key old", "BGSAVE", "SET key new", "CONFIG SET appendonly no"] {
        client.run(request);
    }
    wait_for_background_jobs(&mut client);
    node.stop();

    assert_eq!(loaded_value(dir.path()), "new");
}

#[test]
fn a_snapshot_under_another_name_does_not_replace_the_aof() {
    let dir = tempdir().unwrap();
    let node =
        Node::with(configure(config(dir.path(), "yes"), &[("enable-protected-configs", "yes")]));
    let mut client = node.connect_loaded();
    for request in ["SAVE", "SET key new", "CONFIG SET appendonly no dbfilename copy.rdb", "SAVE"] {
        assert!(!client.run(request).is_error(), "{request}");
    }
    node.stop();

    assert_eq!(loaded_value(dir.path()), "new");
}

#[test]
fn the_operator_chooses_between_files_that_both_have_writes_of_their_own() {
    for (unwanted, expected) in [("appendonlydir", "rdb"), ("dump.rdb.newer-than-aof", "aof")] {
        let dir = tempdir().unwrap();
        let dir = dir.path();
        run(dir, "yes", &["SET key aof"]);

        // A start that has merely forgotten the option is harmless.
        run(dir, "no", &["SAVE"]);
        assert_eq!(loaded_value(dir), "aof");

        run(dir, "no", &["SET key rdb", "SAVE"]);
        let error = refusal(dir);
        assert!(error.contains(unwanted), "{error}");
        fs::rename(dir.join(unwanted), dir.join("unwanted")).unwrap();
        assert_eq!(loaded_value(dir), expected);
    }
}

#[test]
fn a_snapshot_that_overtakes_a_rewrite_is_marked_at_once() {
    let dir = tempdir().unwrap();
    let node = Node::with(config(dir.path(), "yes"));
    let mut client = node.connect_loaded();
    for request in [
        "SET key old",
        "CONFIG SET appendonly no rdb-key-save-delay 300000",
        "BGREWRITEAOF",
        "SET key new",
        "SAVE",
    ] {
        assert!(!client.run(request).is_error(), "{request}");
    }
    node.stop();

    assert_eq!(loaded_value(dir.path()), "new");
}

#[test]
fn a_full_sync_and_a_preloaded_file_replace_the_aof() {
    let primary_dir = tempdir().unwrap();
    let primary = Node::with(config(primary_dir.path(), "no"));
    primary.connect_loaded().expect(&[("SET key new", "OK"), ("SAVE", "OK")]);

    let dir = tempdir().unwrap();
    let node = Node::with(config(dir.path(), "yes"));
    let mut client = node.connect_loaded();
    client.expect(&[("SET key old", "OK"), ("CONFIG SET appendonly no", "OK")]);
    client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the full sync ends", || field(&mut client, "master_link_status") == "up");
    node.stop();
    assert_eq!(loaded_value(dir.path()), "new");

    run(dir.path(), "yes", &["SET key old"]);
    let file = format!("rdb:{}", primary_dir.path().join("dump.rdb").display());
    let node = Node::with(configure(config(dir.path(), "no"), &[("preload-file", file)]));
    node.connect_loaded().expect(&[("SAVE", "OK")]);
    node.stop();
    assert_eq!(loaded_value(dir.path()), "new");
}

#[test]
fn a_marker_that_cannot_be_written_leaves_the_choice_to_the_operator() {
    let dir = tempdir().unwrap();
    fs::create_dir(dir.path().join("dump.rdb.newer-than-aof.tmp")).unwrap();
    run(dir.path(), "yes", &["SET key old", "CONFIG SET appendonly no", "SET key new", "SAVE"]);
    assert!(refusal(dir.path()).contains("while the AOF was disabled"));
}

#[test]
fn a_background_save_fails_if_not_even_an_empty_marker_can_be_created() {
    let dir = tempdir().unwrap();
    let node = Node::with(config(dir.path(), "yes"));
    let mut client = node.connect_loaded();
    client.expect(&[("SET key old", "OK"), ("CONFIG SET appendonly no", "OK")]);

    let obstacle = dir.path().join("dump.rdb.newer-than-aof");
    fs::create_dir(&obstacle).unwrap();
    client.expect(&[("SET key new", "OK"), ("BGSAVE", "Background saving started")]);
    wait_for_background_jobs(&mut client);
    assert_eq!(field(&mut client, "rdb_last_bgsave_status"), "err");
    assert_ne!(field(&mut client, "rdb_changes_since_last_save"), "0");

    fs::remove_dir(&obstacle).unwrap();
    client.run("BGSAVE");
    wait_for_background_jobs(&mut client);
    assert_eq!(field(&mut client, "rdb_last_bgsave_status"), "ok");
    node.stop();
    assert_eq!(loaded_value(dir.path()), "new");
}

/// The usual way to undo a FLUSHALL.
#[test]
fn an_aof_that_was_edited_after_the_snapshot_is_not_replaced() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let incr_file = dir.join("appendonlydir/appendonly.aof.1.incr.aof");
    run(dir, "yes", &["SET key aof"]);
    let before_accident = fs::read(&incr_file).unwrap();
    run(dir, "yes", &["FLUSHALL", "CONFIG SET appendonly no", "SAVE"]);

    fs::remove_file(&incr_file).unwrap();
    fs::write(&incr_file, before_accident).unwrap();
    assert!(refusal(dir).contains("dump.rdb.newer-than-aof"));
    fs::remove_file(dir.join("dump.rdb.newer-than-aof")).unwrap();
    assert_eq!(loaded_value(dir), "aof");
}
