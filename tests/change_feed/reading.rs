//! CHANGES READ and CHANGES ITEMS, as a plain client sees them.
//!
//! The keys `b`, `c` and `a` are in the slots 3300, 7365 and 15495, one on each of three shards.

use std::collections::BTreeSet;

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::program::{Program, log_in};
use common::values::until_blocked;
use common::{Client, Node, Reply, wait_for, wait_until};

const FEED: (&str, &str) = ("change-feed-size", "16mb");
/// The most that one range of slots with its position adds to a cursor in these tests.
const CURSOR_BYTES_PER_SHARD: usize = 50;

struct Consumer {
    client: Client,
    cursor: String,
    options: &'static str,
}

impl Consumer {
    fn from_now(mut client: Client, options: &'static str) -> Consumer {
        let cursor = wait_for("a cursor", || {
            let reply = client.run("CHANGES READ $");
            if reply.is_error() { None } else { Some(reply.items()[0].text()) }
        });
        Consumer { client, cursor, options }
    }

    fn send(&mut self, more_options: &str) {
        let line = format!("CHANGES READ {} {} {more_options}", self.cursor, self.options);
        self.client.send(&Vec::from_iter(line.split_whitespace()));
    }

    fn receive(&mut self) -> Vec<String> {
        let reply = self.client.read();
        self.cursor = reply.items()[0].text();
        reply.items()[2].items().iter().map(summarize).collect()
    }

    /// Reads until at least `count` records have arrived.
    #[track_caller]
    fn take(&mut self, count: usize) -> Vec<String> {
        let mut records = Vec::new();
        wait_until("the records arrive", || {
            self.send("");
            records.extend(self.receive());
            records.len() >= count
        });
        records
    }
}

fn field<'a>(map: &'a Reply, name: &str) -> &'a Reply {
    match map {
        Reply::Map(pairs) => &pairs.iter().find(|(key, _)| key.text() == name).expect(name).1,
        _ => &map.items().chunks(2).find(|pair| pair[0].text() == name).expect(name)[1],
    }
}

/// A record in one line. A command without arguments has its keys in parentheses.
fn summarize(record: &Reply) -> String {
    let summarize_command = |command| {
        let name = field(command, "name").text();
        match field(command, "args") {
            Reply::Array(_) => format!("{name} {}", field(command, "args").texts().join(" ")),
            _ => format!("{name} ({})", field(command, "keys").texts().join(" ")),
        }
    };

    match field(record, "type").text().as_str() {
        "change" | "copy" => {
            let commands = field(record, "commands").items().iter().map(summarize_command);
            Vec::from_iter(commands).join("; ")
        }
        "reset" => format!("reset {}", field(record, "reason").text()),
        other => other.to_owned(),
    }
}

#[track_caller]
fn run_all(client: &mut Client, lines: &str) {
    for line in lines.split("; ") {
        let reply = client.run(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }
}

#[track_caller]
fn assert_error(client: &mut Client, line: &str, part: &str) {
    let reply = client.run(line);
    assert!(reply.error().contains(part), "{line}: {reply}");
}

fn proxy_client(member: &Member) -> Client {
    Client::connect(member.standalone_address())
}

fn move_slots(source: &Member, target: &Member, range: &str, key: &str) {
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {}", target.id());
    wait_until("the migration starts", || !source.connect().run(&line).is_error());
    wait_until("the slots have moved", || !target.connect().call(&["GET", key]).is_error());
}

#[test]
fn a_snapshot_is_followed_by_whole_units_in_both_protocols() {
    let node = Node::configured(&[FEED]);
    let mut writer = node.connect_loaded();

    for client in [node.connect(), node.connect_resp3()] {
        run_all(&mut writer, "SET a 1");
        let mut consumer = Consumer { client, cursor: "0".into(), options: "COUNT 1" };
        assert_eq!(consumer.take(3), ["reset start", "SET a 1", "copied"]);

        run_all(&mut writer, "MULTI; incr a; DEL a; EXEC; FLUSHALL");
        assert_eq!(consumer.take(1), ["INCR a; DEL a"]);
        assert_eq!(consumer.take(1), ["flush"]);
        assert!(consumer.cursor.len() < 60, "{}", consumer.cursor);
    }
}

#[test]
fn filters_select_commands_by_any_of_their_keys() {
    let node = Node::configured(&[FEED]);
    let [mut by_db, mut by_pattern, mut by_slot] = ["DB 1", "MATCH c* KEYSONLY", "SLOTS 0 4000"]
        .map(|options| Consumer::from_now(node.connect(), options));

    run_all(&mut node.connect(), "MSET a 1 c 2; SET b 3; MOVE a 1; SWAPDB 2 3; FLUSHDB; FLUSHALL");
    assert_eq!(by_db.take(2), ["MOVE a 1", "flush"]);
    assert_eq!(by_pattern.take(4), ["MSET (a c)", "SWAPDB 2 3", "flush", "flush"]);
    assert_eq!(by_slot.take(4), ["SET b 3", "SWAPDB 2 3", "flush", "flush"]);
}

#[test]
fn users_see_only_what_they_may_read() {
    let node = Node::configured(&[FEED]);
    let mut writer = node.connect_loaded();
    run_all(&mut writer, "ACL SETUSER u on nopass +changes %R~a* %W~b* db=0 (+get ~*)");
    let connect = || {
        let mut client = node.connect();
        run_all(&mut client, "AUTH u x");
        client
    };
    let mut consumer = Consumer::from_now(connect(), "");
    let mut prober = Consumer::from_now(connect(), "MATCH b*");

    run_all(&mut writer, "SET b 1; MSET a 2 b 3; COPY a a2 DB 1; SELECT 1; SET a3 4; SELECT 0");
    let mut copier = Consumer { client: connect(), cursor: "0".into(), options: "" };
    assert_eq!(copier.take(3), ["reset start", "SET a 2", "copied"]);

    run_all(&mut writer, "FLUSHALL");
    assert_eq!(consumer.take(3), ["MSET (a)", "COPY (a)", "flush"]);
    assert_eq!(prober.take(1), ["flush"]);
    assert_error(&mut connect(), "CHANGES READ 0 PACKED", "NOPERM");
    assert_error(&mut connect(), "CHANGES ITEMS", "NOPERM");
}

#[test]
fn a_blocked_reader_always_gets_a_cursor_or_an_error() {
    let node = Node::configured(&[FEED]);
    let mut control = node.connect_loaded();
    let mut consumer = Consumer::from_now(node.connect(), "");
    let id = consumer.client.run("CLIENT ID").int();
    let mut block_until = |consumer: &mut Consumer, line: &str| {
        consumer.send("BLOCK 0");
        until_blocked(&mut control, 1);
        run_all(&mut control, line);
    };

    consumer.send("BLOCK 20");
    assert!(consumer.receive().is_empty());
    block_until(&mut consumer, &format!("CLIENT UNBLOCK {id}"));
    assert!(consumer.receive().is_empty());
    block_until(&mut consumer, &format!("CLIENT UNBLOCK {id} ERROR"));
    assert!(consumer.client.read().error().starts_with("UNBLOCKED"));
    block_until(&mut consumer, "MULTI; SET a 1; CLIENT PAUSE 100 ALL; EXEC");
    assert_eq!(consumer.receive(), ["SET a 1"]);

    block_until(&mut Consumer::from_now(node.connect(), ""), "PING");
    until_blocked(&mut node.connect(), 0);
    block_until(&mut consumer, "REPLICAOF 127.0.0.1 1");
    assert!(consumer.client.read().error().starts_with("READONLY"));
}

#[test]
fn bad_requests_get_clear_errors() {
    let node = Node::start();
    let client = &mut node.connect_loaded();
    assert_error(client, "CHANGES READ $", "set change-feed-size");

    run_all(client, "CONFIG SET change-feed-size 1mb");
    let cursor = client.run("CHANGES READ $ SLOTS 0 9").items()[0].text();
    assert_error(client, &format!("CHANGES READ {cursor} SLOTS 5 10"), "does not cover");
    assert_error(client, &format!("CHANGES READ {}", &cursor[..20]), "Invalid cursor");
    assert_error(client, "CHANGES READ 0 SLOTS 0 16384", "SLOTS needs");
    assert_error(client, "CHANGES READ 0 COUNT 0", "must be positive");
    assert_error(client, "CHANGES READ 0 PACKED KEYSONLY", "cannot be combined");
    assert_error(client, "CHANGES FETCH x", "Only the nodes");
    assert_error(client, "EVAL redis.call('changes','read','0') 0", "not allowed");

    let other = Node::configured(&[FEED]);
    let mut stray = Consumer { client: other.connect_loaded(), cursor, options: "" };
    stray.send("BLOCK 0");
    assert!(stray.client.read().error().starts_with("HISTORYLOST diverged 0-9 "));
    stray.options = "RESYNC";
    assert_eq!(stray.take(2), ["reset diverged", "copied"]);
}

#[test]
fn items_leave_out_secrets_and_the_settings_of_one_node() {
    let node = Node::configured(&[("masterauth", "hunter2")]);
    let mut client = node.connect_loaded();
    let code = "#!lua name=lib\nredis.register_function('f', function() end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", code]).text(), "lib");
    run_all(&mut client, "ACL SETUSER u on >hunter2 +changes %R~*");

    let all = client.ask("CHANGES ITEMS");
    for (text, is_listed) in [("u", true), ("appendfsync", true), ("lib", true), ("dir", false)] {
        assert_eq!(all.contains(&format!("\"{text}\"")), is_listed, "{text}");
    }
    assert!(!all.contains("hunter2"));

    run_all(&mut client, "AUTH u hunter2");
    assert_eq!(client.run("CHANGES ITEMS"), Reply::from([["function", "lib", code]]));
}

#[test]
fn no_shard_starves_or_delays_the_others() {
    let mut members = start_cluster(3, &[FEED, ("cluster-require-full-coverage", "no")]);
    let mut writer = proxy_client(&members[0]);
    let mut consumer = Consumer::from_now(members[0].connect(), "COUNT 1");
    for _ in 0..20 {
        run_all(&mut writer, "INCR a; INCR b; INCR c");
    }
    assert_eq!(BTreeSet::from_iter(consumer.take(20)).len(), members.len());
    consumer.options = "";
    assert_eq!(consumer.take(40).len(), 40);

    // A user must not gain keys through the rules of another node.
    run_all(&mut members[0].connect(), "ACL SETUSER u on nopass +changes ~b");
    for member in &members[1..] {
        run_all(&mut member.connect(), "ACL SETUSER u on nopass +changes ~*");
    }
    let mut restricted = members[0].connect();
    run_all(&mut restricted, "AUTH u x");
    assert_error(&mut restricted, "CHANGES READ $ BLOCK 0", "other key permissions");

    run_all(&mut members[1].connect(), "CLIENT PAUSE 600000 ALL");
    members[2].stop();
    for _ in 0..3 {
        run_all(&mut writer, "INCR b");
        assert_eq!(consumer.take(1), ["INCR b"]);
    }
}

#[test]
fn a_late_reader_follows_a_slot_through_all_its_shards() {
    let members = start_cluster(3, &[FEED]);
    let mut writer = proxy_client(&members[2]);
    let mut consumer = Consumer::from_now(proxy_client(&members[1]), "COUNT 1");

    for shard in 0..3 {
        run_all(&mut writer, &format!("SET b {shard}"));
        move_slots(&members[shard], &members[(shard + 1) % 3], "3300 3300", "b");
    }
    run_all(&mut writer, "DEL b");
    assert_eq!(consumer.take(4), ["SET b 0", "SET b 1", "SET b 2", "DEL b"]);

    wait_until("the slots have converged", || {
        assert!(consumer.take(0).is_empty());
        consumer.cursor.len() < members.len() * CURSOR_BYTES_PER_SHARD
    });
}

#[test]
fn a_shard_without_slots_stays_for_an_active_reader() {
    let members = [Member::start(&[FEED]), Member::start(&[FEED])];
    let mut source = members[0].connect();
    run_all(&mut source, "CLUSTER ADDSLOTS 3300");
    run_all(&mut members[1].connect(), "CLUSTER ADDSLOTSRANGE 0 3299 3301 16383");
    members[0].meet(&members[1]);
    wait_for_cluster(&members);

    let mut consumer = Consumer::from_now(members[1].connect(), "");
    run_all(&mut source, "INCR b");
    let cursor = consumer.cursor.clone();

    // The reader is active before the move begins, but never gets past the first change.
    assert_eq!(consumer.take(1), ["INCR b"]);
    run_all(
        &mut source,
        &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", members[1].id()),
    );
    let mut reads_after_move = 0;
    wait_until("the source has been empty for a while", || {
        consumer.cursor = cursor.clone();
        assert_eq!(consumer.take(1), ["INCR b"]);
        reads_after_move +=
            usize::from(source.ask("CLUSTER GETSLOTMIGRATIONS").contains("success"));
        reads_after_move == 10
    });
    assert_eq!(members[0].info("role"), "master");
}

#[test]
fn a_shutdown_waits_for_an_active_reader() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut program = Program::start(dir.path(), &["--change-feed-size", "1mb"]);
    let mut consumer = Consumer::from_now(program.connect(), "COUNT 1");
    run_all(&mut program.connect(), "SET a 1; SET a 2");

    program.signal("TERM");
    wait_until("the node waits", || log_in(dir.path()).contains("readers of the change feed"));
    assert_eq!(consumer.take(2), ["SET a 1", "SET a 2"]);

    consumer.send("BLOCK 0");
    assert!(program.end().success());
}
