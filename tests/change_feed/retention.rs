//! What one node makes of its log and its keys: retention, times, causes, visibility and snapshots.

use change_feed::wire::{
    FeedCommand, FeedCursor, FeedPosition, FeedRecord, Section, SlotCursor, SlotProgress,
};
use common::cluster::start_cluster;
use common::replica::Replica;
use common::values::{converse, fill_blessed_and_expiring, fill_module_types};
use common::{Client, Node, config_in, encode_line, field, number, wait_until};
use tempfile::TempDir;

const MB: u64 = 1024 * 1024;
const SETTINGS: [(&str, &str); 6] = [
    ("change-feed-size", "3mb"),
    ("repl-backlog-size", "64kb"),
    ("repl-diskless-sync-delay", "0"),
    ("enable-debug-command", "yes"),
    ("rdbcompression", "no"),
    ("save", ""),
];

fn start() -> (TempDir, Node, Client) {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::with(config_in(dir.path(), &SETTINGS));
    let client = node.connect_loaded();
    (dir, node, client)
}

/// A reader that keeps all records, and checks them against the resolved time.
#[derive(Clone, Default)]
struct Reader {
    cursor: String,
    resolved_ms: u64,
    records: Vec<FeedRecord>,
}

impl Reader {
    fn at(cursor: &str) -> Reader {
        Reader { cursor: cursor.into(), ..Reader::default() }
    }

    fn at_end(client: &mut Client) -> Reader {
        let mut reader = Reader::at("$");
        reader.drain(client);
        reader
    }

    /// Returns whether the reader has reached the end of the log.
    fn read(&mut self, client: &mut Client, options: &str) -> bool {
        let reply = client.run(format!("CHANGES READ {} PACKED {options}", self.cursor).trim());
        let [cursor, resolved_ms, sections] = reply.items() else { panic!("{reply}") };

        let known = self.records.len();
        let mut is_at_end = !sections.items().is_empty();
        for section in sections.items() {
            let section = Section::decode(&mut section.clone().into_bytes().into()).unwrap();
            is_at_end &= section.header.is_at_end;
            self.records.extend(section.records);
        }
        for record in &self.records[known..] {
            if let FeedRecord::Change { time_ms, .. } = record {
                assert!(*time_ms > self.resolved_ms);
            }
        }

        self.cursor = cursor.text();
        self.resolved_ms = resolved_ms.int() as u64;
        is_at_end && self.resolved_ms > 0
    }

    fn drain(&mut self, client: &mut Client) {
        wait_until("the end of the feed", || self.read(client, ""));
    }

    fn commands(&self) -> impl Iterator<Item = &FeedCommand> {
        self.records.iter().flat_map(|record| match record {
            FeedRecord::Change { commands, .. } | FeedRecord::Copy { commands } => &commands[..],
            _ => &[],
        })
    }

    fn resets(&self) -> usize {
        self.records.iter().filter(|record| matches!(record, FeedRecord::Reset { .. })).count()
    }

    /// Describes each record in one line.
    fn lines(&self) -> Vec<String> {
        let describe = |command: &FeedCommand| {
            let words = command.args[..2].join(&b' ');
            format!("{:?} {} {}", command.cause, command.db, words.escape_ascii())
        };
        Vec::from_iter(self.records.iter().map(|record| match record {
            FeedRecord::Change { commands, .. } => {
                Vec::from_iter(commands.iter().map(describe)).join(", ")
            }
            FeedRecord::Flush { db, .. } => format!("flush {db:?}"),
            other => format!("{other:?}"),
        }))
    }

    /// The digest of a node that has run all commands.
    fn digest(&self) -> String {
        let (_dir, _node, mut client) = start();
        for command in self.commands() {
            client.run(&format!("SELECT {}", command.db));
            assert!(!client.call(&command.args).is_error());
        }
        client.ask("DEBUG DIGEST")
    }
}

/// Writes `count` keys of 10 KB.
fn fill(client: &mut Client, count: u64) {
    let value = "x".repeat(10_000);
    client.load_lines(count, |number| format!("SET key:{number} {value}")).unwrap();
}

#[test]
fn units_keep_their_databases_and_causes() {
    let (_dir, _node, mut client) = start();
    let mut reader = Reader::at_end(&mut client);
    converse(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0\nSELECT 2\nSET a 1 PX 1\nDEBUG SLEEP 0.005");
    converse(&mut client, "INCR a\nPUBLISH news 1\nSPUBLISH news 1\nFUNCTION FLUSH\nSWAPDB 2 3");
    converse(&mut client, "MULTI\nSET b 1\nFLUSHALL\nSELECT 1\nFLUSHDB\nSET c 1\nEXEC");
    client.run("CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    wait_until("the eviction", || client.run("DBSIZE").int() == 0);
    client.run("CONFIG SET maxmemory 0");

    let mut stepping = reader.clone();
    reader.drain(&mut client);
    let expected = [
        "Client 2 SET a",
        "Expired 2 DEL a, Client 2 INCR a",
        "Client 2 SWAPDB 2",
        "Client 2 SET b",
        "flush None",
        "flush Some(1)",
        "Client 1 SET c",
        "Evicted 1 DEL c",
    ];
    assert_eq!(reader.lines(), expected);

    for count in [1, 2, 3, 7, 8] {
        stepping.read(&mut client, "COUNT 1");
        assert_eq!(stepping.records, reader.records[..count]);
    }
}

#[test]
fn a_promoted_replica_delivers_the_same_records_from_disk() {
    let (_dir, primary, mut client) = start();
    let (_replica_dir, _replica, mut successor) = start();
    successor.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the sync", || field(&mut successor, "master_link_status") == "up");
    client.run("SET first 1");
    assert_eq!(client.run("WAIT 1 0").int(), 1);

    // The cursor is far behind the only SELECT, so the database must come from the index.
    client.run("SELECT 5");
    fill(&mut client, 50);
    let mut reader = Reader::at(&Reader::at_end(&mut client).cursor);
    let mut late_reader = reader.clone();
    fill(&mut client, 250);
    assert_eq!(client.run("WAIT 1 0").int(), 1);
    wait_until("the files", || number(&mut successor, "change_feed_disk_bytes") > 2 * MB);

    reader.drain(&mut client);
    successor.run("REPLICAOF NO ONE");
    late_reader.drain(&mut successor);
    assert_eq!(reader.commands().filter(|command| command.db == 5).count(), 250);
    assert!(reader.records == late_reader.records);
}

#[test]
fn retention_is_bounded_but_keeps_a_huge_unit_whole() {
    let (dir, _node, mut client) = start();
    let mut reader = Reader::at_end(&mut client);
    client.call(&["SET", "huge", &"x".repeat(9 * MB as usize)]);
    reader.drain(&mut client);
    assert_eq!(reader.lines(), ["Client 0 SET huge"]);

    fill(&mut client, 600);
    wait_until("the release", || {
        (2 * MB..5 * MB).contains(&number(&mut client, "change_feed_disk_bytes"))
            && number(&mut client, "mem_total_replication_buffers") < MB
    });
    assert!((3 * MB..4 * MB).contains(&number(&mut client, "change_feed_retained_bytes")));
    assert!(client.run(&format!("CHANGES READ {}", reader.cursor)).error().contains("behind"));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[test]
fn without_a_disk_the_backlog_is_retained() {
    let (dir, _node, mut client) = start();
    dir.close().unwrap();
    let old = Reader::at_end(&mut client);
    fill(&mut client, 100);
    assert!(client.run(&format!("CHANGES READ {}", old.cursor)).error().contains("behind"));
    assert!(number(&mut client, "change_feed_truncations") > 0);

    let mut reader = Reader::at_end(&mut client);
    fill(&mut client, 5);
    reader.drain(&mut client);
    assert_eq!(reader.records.len(), 5);
}

#[test]
fn a_cursor_cannot_point_into_a_value_or_a_transaction() {
    let (_dir, _node, mut client) = start();
    client.run("SET first 1");
    let cursor = FeedCursor::parse(Reader::at_end(&mut client).cursor.as_bytes()).unwrap();
    let SlotCursor::At(position) = cursor.0.get(0).unwrap().cursor else { panic!() };
    client.run("MULTI");
    client.call(&[&b"SET"[..], b"a", &encode_line("SET forged 1")]);
    converse(&mut client, "SET b 1\nEXEC");

    for offset in position.offset..number(&mut client, "master_repl_offset") {
        let at = SlotCursor::At(FeedPosition { offset, ..position });
        let forged = cursor.0.filter_map(|_| Some(SlotProgress { cursor: at, resolved_ms: 0 }));
        let mut reader = Reader::at(&FeedCursor(forged).to_text());
        if !client.run(&format!("CHANGES READ {}", reader.cursor)).is_error() {
            reader.drain(&mut client);
            assert_eq!(reader.lines(), ["Client 0 SET a, Client 0 SET b"]);
        }
    }
}

#[test]
fn uncommitted_changes_hold_back_records_snapshots_and_the_resolved_time() {
    let (_dir, node, mut client) = start();
    let mut reader = Reader::at_end(&mut client);
    let mut replica = Replica::sync(node.address());
    client.run("CONFIG SET min-replicas-to-ack 1 min-replicas-max-lag 0");
    wait_until("the replica", || number(&mut client, "min_replicas_to_ack_good") == 1);

    let mut writer = node.connect();
    writer.send_line("SET a 1");
    wait_until("the write", || replica.command().eq_ignore_ascii_case("SET a 1"));
    let mut copier = Reader::at("0");
    for _ in 0..2 {
        assert!(!reader.read(&mut client, "BLOCK 20") && !copier.read(&mut client, "BLOCK 20"));
    }
    assert_eq!(reader.commands().chain(copier.commands()).count(), 0);

    for reader in [&mut reader, &mut copier] {
        wait_until("the commit", || {
            replica.send(&format!("REPLCONF ACK {}", field(&mut client, "master_repl_offset")));
            reader.read(&mut client, "BLOCK 20")
        });
        assert_eq!(reader.commands().count(), 1);
    }
}

#[test]
fn a_snapshot_has_what_has_expired_but_is_not_deleted_yet() {
    let (_dir, _node, mut client) = start();
    converse(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0\nSET a 1 PX 1\nHSETEX b PX 1 FIELDS 1 f v");
    converse(&mut client, "SADDEX c PX 1 MEMBERS 1 m\nDEBUG SLEEP 0.005");

    let mut reader = Reader::at("0");
    reader.drain(&mut client);
    for key in ["a", "b", "c"] {
        assert!(reader.commands().any(|command| command.args[1] == key), "{key}");
    }
}

#[test]
fn a_stalled_snapshot_blocks_nothing_and_can_be_continued() {
    let (_dir, _node, mut client) = start();
    fill(&mut client, 1500);
    let mut slow = Reader::at("0");
    wait_until("a piece", || !slow.read(&mut client, "COUNT 1") && slow.records.len() > 1);

    let mut repeating = slow.clone();
    slow.read(&mut client, "COUNT 1 BLOCK 0");
    repeating.read(&mut client, "COUNT 1 BLOCK 0");
    assert!(slow.records == repeating.records);

    converse(&mut client, "APPEND key:1 more\nDEL key:2\nSWAPDB 0 1\nBGSAVE");
    wait_until("the save", || number(&mut client, "rdb_changes_since_last_save") == 0);
    for reader in [&mut Reader::at("0"), &mut slow] {
        reader.drain(&mut client);
        assert_eq!(reader.resets(), 1);
    }
    assert_eq!(slow.digest(), client.ask("DEBUG DIGEST"));
}

#[test]
fn turning_the_feed_off_evicts_no_key_for_the_buffers_of_a_reader() {
    let (_dir, _node, mut client) = start();
    fill(&mut client, 1000);
    let limit = number(&mut client, "used_memory") + 6 * MB;
    client.run(&format!("CONFIG SET maxmemory-policy allkeys-random maxmemory {limit}"));

    let mut reader = Reader::at("0");
    wait_until("a piece", || !reader.read(&mut client, "COUNT 1") && reader.records.len() > 1);
    wait_until("the buffers exceed the limit", || {
        number(&mut client, "used_memory") > limit + 2 * MB
    });

    // Both requests run in one iteration, before the buffers are freed.
    client
        .send_raw(&[encode_line("CONFIG SET change-feed-size 0"), encode_line("SET a 1")].concat());
    assert_eq!([client.read().text(), client.read().text()], ["OK", "OK"]);
    assert_eq!(number(&mut client, "evicted_keys"), 0);
}

/// Returns a reader that has stopped in the middle of the node's running snapshot, whose buffers
/// hold about 400 of these keys.
fn stall_snapshot(client: &mut Client) -> Reader {
    client.run("CONFIG SET snapshot-limits-divisor 256");
    fill(client, 500);
    let mut reader = Reader::at("0");
    wait_until("a piece", || !reader.read(client, "COUNT 1") && reader.records.len() > 1);
    reader
}

#[test]
fn blocking_saves_succeed_during_a_snapshot() {
    for (lines, resets_max) in [("SAVE", 1), ("DEBUG RELOAD\nSAVE", 2), ("FLUSHALL\nSAVE", 2)] {
        let (dir, _node, mut client) = start();
        let mut reader = stall_snapshot(&mut client);
        client.call(&["CONFIG", "SET", "save", "3600 1"]);
        converse(&mut client, &format!("APPEND key:1 more\n{lines}\nAPPEND key:2 more"));
        assert!(dir.path().join("dump.rdb").exists());
        client.call(&["CONFIG", "SET", "save", ""]);

        reader.drain(&mut client);
        assert!(reader.resets() <= resets_max, "{lines}");
        let discards_keys = |record: &FeedRecord| {
            matches!(record, FeedRecord::Reset { .. } | FeedRecord::Flush { .. })
        };
        reader.records.drain(..reader.records.iter().rposition(discards_keys).unwrap());
        assert_eq!(reader.digest(), client.ask("DEBUG DIGEST"), "{lines}");
    }
}

#[test]
fn a_shutdown_saves_during_a_snapshot() {
    let (dir, node, mut client) = start();
    stall_snapshot(&mut client);
    client.send_line("SHUTDOWN SAVE NOW");
    wait_until("the file", || dir.path().join("dump.rdb").exists());
    drop(node);

    let node = Node::with(config_in(dir.path(), &SETTINGS));
    assert_eq!(node.connect_loaded().run("DBSIZE").int(), 500);
}

#[test]
fn concurrent_readers_copy_a_shard_in_steps() {
    let settings = [&SETTINGS[..], &[("snapshot-limits-divisor", "256")]].concat();
    let members = start_cluster(1, &settings);
    let mut client = members[0].connect();
    fill(&mut client, 100);
    fill_module_types(&mut client);
    fill_blessed_and_expiring(&mut client);

    let mut readers = [Reader::at("0"), Reader::at("0")];
    for round in 0.. {
        client.run(&format!("APPEND key:{} more", round % 100));
        readers[round % 2].read(&mut client, "BLOCK 10");
        if readers.iter().all(|reader| reader.resolved_ms > 0) {
            break;
        }
    }

    for reader in &mut readers {
        reader.drain(&mut client);
        assert!(reader.resets() > 2);
        assert_eq!(reader.digest(), client.ask("DEBUG DIGEST"));
    }
}
