//! A client writes keys of all types while the server is killed again and again in one directory,
//! also during rewrites and snapshots. After each start, all acknowledged writes are there.
//!
//! `KILLS=500 cargo test --test durability killed` kills more often.

use std::fs;
use std::path::Path;

use common::program::Program;
use common::{Client, Reply, encode_line, wait_until};
use redis_rust::testing::Rng;

/// Write `n` uses the type `n % TYPES` and the name `n / TYPES % NAMES`.
const TYPES: u64 = 6;
const NAMES: u64 = 50;
/// The largest number of writes between two kills.
const WRITES_MAX: u64 = 400;

fn write(number: u64) -> Vec<u8> {
    let name = number / TYPES % NAMES;
    let line = match number % TYPES {
        0 => format!("SET string:{name} {number}"),
        1 => format!("HSET hash {name} {number}"),
        2 => format!("ZADD zset {number} {name}"),
        3 => format!("RPUSH list {number}"),
        4 => format!("SADD set {number}"),
        _ => format!("XADD stream {number}-1 field {number}"),
    };
    encode_line(&line)
}

/// The number of writes with this type among the first `writes`.
fn count(writes: u64, kind: u64) -> i64 {
    (1..=writes).filter(|number| number % TYPES == kind).count() as i64
}

/// The last write with this type and name among the first `writes`, or 0.
fn last(writes: u64, kind: u64, name: u64) -> u64 {
    let is_this = |number: &u64| number % TYPES == kind && number / TYPES % NAMES == name;
    (1..=writes).rev().take((TYPES * NAMES) as usize).find(is_this).unwrap_or(0)
}

/// The first array has the last write to each string, hash field and sorted set member. The second
/// has the lengths of the list, the set and the stream.
#[derive(PartialEq)]
struct State([Vec<u64>; 3], [i64; 3]);

impl State {
    fn after(writes: u64) -> State {
        let latest = |kind| (0..NAMES).map(|name| last(writes, kind, name)).collect();
        State([0, 1, 2].map(latest), [3, 4, 5].map(|kind| count(writes, kind)))
    }

    fn read(client: &mut Client) -> State {
        let mut latest = |command: &str, prefix: &str| {
            let names = (0..NAMES).map(|name| format!("{prefix}{name}"));
            let words: Vec<String> = command.split(' ').map(String::from).chain(names).collect();
            let number = |item: &Reply| match item {
                Reply::Null => 0,
                item => item.text().parse().expect("a number"),
            };
            client.call(&words).items().iter().map(number).collect()
        };
        let latest =
            [latest("MGET", "string:"), latest("HMGET hash", ""), latest("ZMSCORE zset", "")];
        State(latest, ["LLEN list", "SCARD set", "XLEN stream"].map(|line| client.run(line).int()))
    }
}

/// Sends some writes, kills the server while it runs them, and returns the numbers of the last
/// acknowledged write and of the last write.
fn write_and_kill(program: &mut Program, first: u64, rng: &mut Rng) -> (u64, u64) {
    let mut client = program.connect();
    let mut other = program.connect();
    let (writes, saves_at) = (1 + rng.below(WRITES_MAX), rng.below(2 * WRITES_MAX));
    let (mut acknowledged, end) = (first - 1, first + writes);
    for number in first..end {
        if number - first == saves_at {
            other.send(&[["BGREWRITEAOF", "BGSAVE"][rng.below(2) as usize]]);
        }
        client.send_raw(&write(number));
        // The last replies may still be on their way when the server is killed.
        if number + 20 < end {
            assert!(!client.read().is_error());
            acknowledged = number;
        }
    }
    program.kill();
    while acknowledged + 1 < end && client.try_read().is_ok_and(|reply| !reply.is_error()) {
        acknowledged += 1;
    }
    (acknowledged, end - 1)
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory");
    entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into()).collect()
}

/// Kills the server `kills` times.
fn kill_often(policy: &str, kills: u64) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rng = Rng::from_entropy();
    let directives = ["--appendonly", "yes", "--appendfsync", policy, "--save", ""];
    let (mut acknowledged, mut sent) = (0, 0);
    for kill in 0..=kills {
        let mut program = Program::start(dir.path(), &directives);
        let mut client = program.connect();
        wait_until("the load ends", || !client.run("DBSIZE").is_error());
        let state = State::read(&mut client);
        let found = (acknowledged..=sent).find(|&writes| State::after(writes) == state);
        let writes = found.unwrap_or_else(|| {
            panic!("{policy}, kill {kill}: not the state after write {acknowledged} to {sent}")
        });
        if kill < kills {
            (acknowledged, sent) = write_and_kill(&mut program, writes + 1, &mut rng);
        }
    }
    let left = names(dir.path());
    assert!(left.iter().all(|name| !name.starts_with("temp-")), "{left:?}");
    let manifest = fs::read_to_string(dir.path().join("appendonlydir/appendonly.aof.manifest"));
    let named = manifest.expect("a manifest").lines().count();
    let mut parts = names(&dir.path().join("appendonlydir"));
    parts.retain(|name| !name.contains(".lost"));
    // An interrupted rewrite can leave the next base, the next incremental file and a new manifest.
    assert!(parts.len() <= named + 4, "{parts:?}");
}

fn kills() -> u64 {
    std::env::var("KILLS").map_or(12, |kills| kills.parse().expect("KILLS is a number")) / 3
}

#[test]
fn nothing_is_lost_with_appendfsync_always() {
    kill_often("always", kills());
}

#[test]
fn nothing_is_lost_with_appendfsync_everysec() {
    kill_often("everysec", kills());
}

#[test]
fn nothing_is_lost_with_appendfsync_no() {
    kill_often("no", kills());
}
