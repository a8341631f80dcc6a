//! The data directory: restarts, crashes, imports and resharding.

use std::sync::atomic::{AtomicI64, Ordering};
use std::{fs, thread};

use common::program::free_port;
use common::{Client, Reply, number, wait_for_rewrite, wait_until};
use tempfile::tempdir;

use super::{KEYS, assert_filled, assert_refused, fill, http_get, start, stop, try_start_until};
use crate::backup;

const SLOW_LOAD: &str = "--key-load-delay 1000000";
const ALWAYS: &str = "--appendonly yes --appendfsync always";

fn load_library(client: &mut Client, name: &str) {
    let code =
        format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)");
    assert_eq!(client.call(&["FUNCTION", "LOAD", &code]).text(), name);
}

#[test]
fn no_acknowledged_write_is_lost_through_kills_and_resharding() {
    let dir = tempdir().unwrap();
    let acknowledged: [AtomicI64; 8] = Default::default();

    for (round, shards) in [4, 4, 2, 6, 1].into_iter().enumerate() {
        let mut server = start(dir.path(), &format!("--shards {shards} {ALWAYS}"));
        let mut client = server.connect();
        if round == 0 {
            fill(&mut client);
        }
        assert_filled(&mut client);

        let mut goals = Vec::new();
        for (index, count) in acknowledged.iter().enumerate() {
            let stored = client.run(&format!("INCRBY counter:{index} 0")).int();
            assert!((0..=1).contains(&(stored - count.load(Ordering::SeqCst))), "round {round}");
            goals.push(stored + 5);
        }
        assert_eq!(client.run("DBSIZE").int() as usize, KEYS as usize + acknowledged.len());

        thread::scope(|scope| {
            for (index, count) in acknowledged.iter().enumerate() {
                let mut writer = server.connect();
                scope.spawn(move || {
                    while let Ok(reply) = writer.query_line(&format!("INCR counter:{index}")) {
                        count.store(reply.int(), Ordering::SeqCst);
                    }
                });
            }
            for (count, goal) in acknowledged.iter().zip(goals) {
                wait_until("the writer advances", || count.load(Ordering::SeqCst) >= goal);
            }
            server.kill();
        });
    }
}

#[test]
fn a_snapshot_is_imported_once_and_merged_back() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let server = start(dir, "");
    let mut client = server.connect();
    fill(&mut client);
    load_library(&mut client, "old");
    client.run("SET deleted 1");
    client.run("SELECT 3");
    client.run("SET expiring 1 EX 100000");
    stop(server);
    let original = fs::read(dir.join("dump.rdb")).unwrap();

    let mut server = start(dir, "--shards 4");
    let mut client = server.connect();
    assert_eq!(client.run("DEL deleted").int(), 1);
    assert_eq!(client.run("SAVE"), Reply::ok());
    // This library is in no snapshot.
    load_library(&mut client, "new");
    server.kill();
    assert_refused(dir, "", "is divided into shards");

    // No key fits into this limit, yet resharding must evict none.
    let tight = "--shards 2 --maxmemory 1 --maxmemory-policy allkeys-lru";
    drop(try_start_until(dir, tight, "Resharding: done").unwrap());

    for options in ["--shards 2 --cluster-databases 4", "--shards 1", ""] {
        let server = start(dir, options);
        let mut client = server.connect();
        assert_filled(&mut client);
        assert_eq!(client.run("EXISTS deleted").int(), 0);
        assert_eq!(client.run("FCALL old 1 a").int() + client.run("FCALL new 1 b").int(), 2);
        client.run("SELECT 3");
        assert!(client.run("TTL expiring").int() > 0);
        stop(server);
    }

    let mut paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let kept = paths.find(|path| path.to_string_lossy().contains("before-shards-")).unwrap();
    assert_eq!(fs::read(kept.join("dump.rdb")).unwrap(), original);
}

#[cfg(feature = "modules")]
#[test]
fn an_aof_is_imported_with_its_indexes() {
    let dir = tempdir().unwrap();
    let server = start(dir.path(), ALWAYS);
    let mut client = server.connect();
    client.run("FT.CREATE books SKIPINITIALSCAN SCHEMA title TEXT");
    client.load_lines(20, |key| format!("HSET book:{key} title rust")).unwrap();
    assert_eq!(client.run("SWAPDB 1 2"), Reply::ok());
    drop(server);

    assert_refused(dir.path(), "--shards 3", "would leave out");

    let mut indexes = vec!["books".to_owned()];
    for shards in [3, 2, 1] {
        let server = start(dir.path(), &format!("--shards {shards} {ALWAYS}"));
        let mut client = server.connect();
        for index in &indexes {
            let found = client.run(&format!("FT.SEARCH {index} rust LIMIT 0 0"));
            assert_eq!(found.items()[0].int(), 20, "{index} with {shards} shards");
        }
        assert_eq!(client.run(&format!("FT.CREATE of{shards} SCHEMA title TEXT")), Reply::ok());
        indexes.push(format!("of{shards}"));
    }
}

#[test]
fn an_interrupted_resharding_loses_nothing() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let server = start(dir, "");
    fill(&mut server.connect());
    stop(server);

    for (shards, line) in [(4, "wrote"), (3, "verified"), (2, "done"), (1, "verified"), (5, "done")]
    {
        let options = format!("--shards {shards} --save");
        drop(try_start_until(dir, &options, &format!("Resharding: {line}")).unwrap());
    }

    // A crash between the two renames is too brief to hit with a signal.
    fs::rename(dir.join("shards"), dir.join("temp-reshard-old")).unwrap();
    fs::create_dir_all(dir.join("temp-reshard-new/0")).unwrap();
    assert_refused(dir, "", "is divided into shards");
    let operators_copy = dir.join("shards.old");
    fs::create_dir(&operators_copy).unwrap();
    assert_filled(&mut start(dir, "--shards 5").connect());
    assert!(operators_copy.exists());
    assert!(!dir.join("temp-reshard-new").exists() && !dir.join("temp-reshard-old").exists());
}

#[test]
fn clients_and_probes_get_answers_during_a_resharding() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let server = start(dir, "--shards 2");
    fill(&mut server.connect());
    stop(server);

    let http = free_port();
    let options =
        format!("--shards 3 --http-port {http} --requirepass pw --pidfile pid {SLOW_LOAD}");
    let mut server = try_start_until(dir, &options, "Resharding from").unwrap();
    let mut client = server.connect();
    assert!(client.run("GET key:1").error().starts_with("NOAUTH"));
    assert_eq!(client.run("AUTH pw"), Reply::ok());
    assert_eq!(number(&mut client, "loading"), 1);
    // A change of the configuration would not reach the shards.
    for request in ["PING", "GET key:1", "CONFIG SET maxmemory 1gb", "ACL SETUSER app on"] {
        assert!(client.run(request).error().starts_with("LOADING"), "{request}");
    }
    assert!(http_get(http, "/livez").starts_with("HTTP/1.1 200"));
    assert!(http_get(http, "/readyz").starts_with("HTTP/1.1 503"));

    server.signal("HUP");
    assert_eq!(fs::read_to_string(dir.join("pid")).unwrap().trim(), server.id().to_string());
    client.send_line("SHUTDOWN SAVE");
    assert!(server.end().success());
    assert_filled(&mut start(dir, "--shards 3").connect());
}

#[test]
fn a_resharding_does_not_replace_a_link_to_another_volume() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let volume = tempdir().unwrap();
    let target = volume.path().join("data");
    let options = |shards: usize| format!("--shards {shards} {ALWAYS}");
    fill(&mut start(dir, &options(2)).connect());

    for name in ["shards", "shards/1", "shards/0/appendonlydir"] {
        let link = dir.join(name);
        fs::rename(&link, &target).unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        assert_refused(dir, &options(3), "is a symbolic link");
        assert_filled(&mut start(dir, &options(2)).connect());

        fs::remove_file(&link).unwrap();
        fs::rename(&target, &link).unwrap();
    }
}

#[test]
fn a_resharding_prefers_newer_snapshots_to_outdated_aofs() {
    for options in ["--shards 3 --appendonly yes", "--shards 3", "--shards 2 --appendonly yes"] {
        let dir = tempdir().unwrap();
        let server = start(dir.path(), "--shards 2 --appendonly yes");
        let mut client = server.connect();
        assert_eq!(client.run("CONFIG SET appendonly no"), Reply::ok());
        fill(&mut client);
        stop(server);

        assert_filled(&mut start(dir.path(), options).connect());
    }
}

#[test]
fn a_crash_while_the_aof_is_being_enabled_loses_no_stored_key() {
    for (options, requests) in [(ALWAYS, "CONFIG SET appendonly no"), ("", "SAVE")] {
        let dir = tempdir().unwrap();
        let mut server = start(dir.path(), &format!("--shards 2 {options}"));
        let mut client = server.connect();
        client.expect(&[("SET a stored", "OK"), (requests, "OK")]);

        // Only shard 1 has a key, so only shard 0 finishes its rewrite.
        let enable = "CONFIG SET appendfsync everysec appendonly yes";
        client.expect(&[("CONFIG SET rdb-key-save-delay 600000000", "OK"), (enable, "OK")]);
        client.run("REPLCONF SHARD 0");
        wait_for_rewrite(&mut client);
        server.kill();

        let server = start(dir.path(), "--shards 2 --appendonly yes");
        assert_eq!(server.connect().run("GET a").text(), "stored");
    }
}

#[test]
fn only_writes_without_the_aof_make_a_start_with_it_ambiguous() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let with_aof = &format!("--shards 2 {ALWAYS}");
    let server = start(dir, with_aof);
    fill(&mut server.connect());
    load_library(&mut server.connect(), "library");
    drop(server);

    stop(start(dir, "--shards 2"));
    assert_filled(&mut start(dir, with_aof).connect());

    let server = start(dir, "--shards 2");
    server.connect().expect(&[("SET a saved", "OK")]);
    stop(server);
    assert_refused(dir, with_aof, "move appendonlydir out of all of them");
    for shard in ["shards/0", "shards/1"] {
        fs::remove_dir_all(dir.join(shard).join("appendonlydir")).unwrap();
    }
    assert_eq!(start(dir, with_aof).connect().run("GET a").text(), "saved");
}

#[test]
fn users_and_directives_change_without_a_disk() {
    let dir = tempdir().unwrap();
    let server = start(dir.path(), "--shards 2");
    let mut client = server.connect();
    for shard in ["shards/0", "shards/1"] {
        fs::create_dir(dir.path().join(shard).join("nodes.conf.shared.tmp")).unwrap();
    }

    let requests = ["CONFIG SET stop-writes-on-bgsave-error no", "ACL SETUSER app on nopass"];
    for request in requests {
        assert_eq!(client.run(request), Reply::ok(), "{request}");
    }

    // A library would be lost in a crash, but that must not block the other changes.
    let code = "#!lua name=lib\nredis.register_function('lib', function() return 1 end)";
    assert!(client.call(&["FUNCTION", "LOAD", code]).error().contains("cannot save"));
    for request in requests {
        assert_eq!(client.run(request), Reply::ok(), "{request}");
    }
}

#[test]
fn an_incomplete_directory_is_refused() {
    let dir = tempdir().unwrap();
    let dir = dir.path();
    let options = &format!("--shards 2 {ALWAYS}");
    let server = start(dir, options);
    fill(&mut server.connect());
    assert_refused(dir, options, "Another server is using");
    stop(server);

    fs::remove_file(dir.join("shards/1/nodes.conf.shared")).unwrap();
    for (path, reason) in [
        ("shards/0/nodes.conf.shared", "nodes.conf.shared is missing"),
        ("shards/1", "nodes.conf is missing"),
        ("shards/1/appendonlydir", "no usable AOF"),
        ("shards/layout", "Can't read"),
    ] {
        fs::rename(dir.join(path), dir.join("away")).unwrap();
        assert_refused(dir, options, reason);
        assert_refused(dir, &format!("--shards 3 {ALWAYS}"), reason);
        fs::rename(dir.join("away"), dir.join(path)).unwrap();
    }

    for aof in ["", "--appendonly yes --appenddirname other", "--appendfilename other"] {
        assert_refused(dir, &format!("--shards 3 {aof}"), "would delete unread");
    }
    assert_refused(dir, "--shards auto --replicaof 127.0.0.1 1", "shards excludes replicaof");
    fs::write(dir.join("shards/1/dump.rdb"), "garbage").unwrap();
    assert_refused(dir, "--shards 2", "Shard 1 failed");
    fs::copy(dir.join("shards/0/dump.rdb"), dir.join("shards/1/dump.rdb")).unwrap();
    assert_refused(dir, "--shards 2", "keys of other shards");
    fs::rename(dir.join("shards/1/dump.rdb"), dir.join("dump.rdb")).unwrap();
    assert_refused(dir, options, "contain data");

    fs::remove_file(dir.join("dump.rdb")).unwrap();
    assert_filled(&mut start(dir, options).connect());
}

#[test]
fn all_shards_keep_running_if_one_cannot_save() {
    let dir = tempdir().unwrap();
    let mut server = start(dir.path(), "--shards 3 --stop-writes-on-bgsave-error no");
    let mut client = server.connect();
    let obstacle = dir.path().join("shards/2/dump.rdb");
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();

    assert!(client.run("SHUTDOWN").error().contains("Errors trying to SHUTDOWN"));
    fill(&mut client);
    fs::remove_dir(&obstacle).unwrap();
    client.send_line("SHUTDOWN");
    assert!(server.end().success());

    assert_filled(&mut start(dir.path(), "--shards 3").connect());
}

#[test]
fn a_backup_covers_all_shards() {
    let dir = tempdir().unwrap();
    let server = start(dir.path(), "--shards 3");
    let mut client = server.connect();
    fill(&mut client);
    assert!(client.run("PSYNC ? -1").error().contains("no single replication stream"));

    let path = dir.path().join("backup");
    assert!(backup::run("backup", server.port, &path, "").unwrap().contains("shards: 3"));
    client.run("FLUSHALL");
    backup::run("restore", server.port, &path, "").unwrap();
    assert_filled(&mut client);
    wait_until("the backup is known", || number(&mut client, "backup_last_time") > 0);
}
