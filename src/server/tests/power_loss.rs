//! Tests of power losses. Nodes write while [`record`] notes their file operations.
//! [`Disk::lose_power`] simulates a power loss at a random moment. A new node starts from the
//! resulting files, and must have every write that was promised to be durable.

pub mod record;

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use self::record::Disk;
use crate::base::rng::Rng;
use crate::config::Config;
use crate::io::clock;
use crate::io::disk::DiskFile;
use crate::resp::write_command;
use crate::server::{Handle, Server};

/// The number of simulated losses for each recording.
const LOSSES: u64 = 100;
/// The number of keys. Command `n` writes the key `n % KEYS`.
const KEYS: u64 = 40;
/// Each command whose number is a multiple of this is a transaction. It also writes `PAIR`.
const PAIRED: u64 = 10;
const PAIR: &str = "pair";
/// `appendfsync everysec` may lose writes up to this age. Includes some tolerance for a busy
/// machine.
const EVERYSEC_US: u64 = 2_200_000;

struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(node: &Handle) -> Client {
        Client(BufReader::new(TcpStream::connect(node.addresses()[0]).expect("a connection")))
    }

    fn send(&mut self, requests: &str) {
        self.0.get_mut().write_all(requests.as_bytes()).expect("a connection");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply");
        line.trim_end().to_string()
    }

    /// Sends a request and reads a reply of one line.
    fn ask(&mut self, request: &str) -> String {
        self.send(&format!("{request}\r\n"));
        self.line()
    }

    /// Returns the reply to INFO persistence.
    fn info(&mut self) -> String {
        let length: usize = self.ask("INFO persistence")[1..].parse().expect("a length");
        let mut text = vec![0; length + 2];
        self.0.read_exact(&mut text).expect("a reply");
        String::from_utf8(text).expect("text")
    }

    /// Runs the write with this number.
    fn write(&mut self, number: u64) {
        let (key, value) = (number % KEYS, value(number));
        if number.is_multiple_of(PAIRED) {
            self.send(&format!("MULTI\r\nSET {key} {value}\r\nSET {PAIR} {value}\r\nEXEC\r\n"));
            let replies: Vec<String> = (0..6).map(|_| self.line()).collect();
            assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{replies:?}");
        } else {
            assert_eq!(self.ask(&format!("SET {key} {value}")), "+OK");
        }
    }

    /// Returns all values, first the value of `PAIR`. Returns `None` if the node has ended.
    fn values(&mut self) -> Option<Vec<String>> {
        let keys = (0..KEYS).fold(PAIR.to_string(), |mut keys, key| {
            write!(keys, " {key}").expect("a string");
            keys
        });
        self.0.get_mut().write_all(format!("MGET {keys}\r\n").as_bytes()).ok()?;
        self.0.read_line(&mut String::new()).ok().filter(|&length| length > 0)?;
        let value = |_| if self.line() == "$-1" { String::new() } else { self.line() };
        Some((0..=KEYS).map(value).collect())
    }
}

/// The value that the write with this number stores. It is shorter than a block of the disk.
fn value(number: u64) -> String {
    format!("{number}:{}", "x".repeat((number * 37 % 300) as usize))
}

/// All values after this number of writes.
fn expected(writes: u64) -> Vec<String> {
    let last = |rest: u64, every: u64| {
        let number = (writes + every - rest) / every * every + rest;
        number.checked_sub(every).filter(|&number| number > 0).map_or(String::new(), value)
    };
    let keys = (0..KEYS).map(|key| last(key, KEYS));
    std::iter::once(last(0, PAIRED)).chain(keys).collect()
}

fn start(dir: &Path, directives: &[(&str, &str)]) -> Handle {
    let config = Config::default().port(0).dir(dir).expect("a directory");
    let set = |config: Config, (name, value): &(&str, &str)| config.set(name, value);
    let config = directives.iter().try_fold(config, set).expect("directives");
    Server::bind(config).expect("a port").spawn()
}

/// Starts a node after each of many losses. `promised` returns the number of writes that must
/// survive a power loss at the given operation.
fn check(disk: &Disk, directives: &[(&str, &str)], promised: impl Fn(usize) -> u64) {
    for seed in 0..LOSSES {
        let dir = tempfile::tempdir().expect("a directory");
        let mut rng = Rng::seeded(seed);
        let end = rng.below(disk.operations() as u64 + 1) as usize;
        disk.lose_power(end, &mut rng, dir.path());
        let node = start(dir.path(), directives);
        let Some(found) = Client::connect(&node).values() else {
            panic!("seed {seed}: {:?}", node.stop());
        };
        let newest = found.iter().filter_map(|value| value.split(':').next()?.parse().ok());
        let writes = newest.max().unwrap_or(0);
        assert!(writes >= promised(end), "seed {seed}: {writes} of {} writes", promised(end));
        assert_eq!(found, expected(writes), "seed {seed}");
        node.stop().expect("no error");
    }
}

/// Writes to an append-only file, with rewrites in between.
fn write_log(directives: &[(&str, &str)], writes: u64, pause: Duration) -> Disk {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::record(dir.path());
    let node = start(dir.path(), directives);
    let mut client = Client::connect(&node);
    for number in 1..=writes {
        client.write(number);
        disk.acknowledge(number);
        if number.is_multiple_of(writes / 4) {
            client.ask("BGREWRITEAOF");
        }
        clock::sleep(pause);
    }
    node.stop().expect("no error");
    disk
}

#[test]
fn every_acknowledged_write_survives_with_appendfsync_always() {
    for preamble in ["yes", "no"] {
        let directives = [
            ("appendonly", "yes"),
            ("save", ""),
            ("appendfsync", "always"),
            ("aof-use-rdb-preamble", preamble),
        ];
        let disk = write_log(&directives, 200, Duration::ZERO);
        check(&disk, &directives, |end| disk.acknowledged_before(end, 0));
    }
}

#[test]
fn only_two_seconds_are_lost_with_appendfsync_everysec() {
    let directives = [("appendonly", "yes"), ("save", ""), ("appendfsync", "everysec")];
    let disk = write_log(&directives, 400, Duration::from_millis(10));
    check(&disk, &directives, |end| disk.acknowledged_before(end, EVERYSEC_US));
}

#[test]
fn writes_during_the_first_rewrite_survive_once_it_has_ended() {
    let directives = [("save", ""), ("appendfsync", "always"), ("enable-debug-command", "yes")];
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::record(dir.path());
    let node = start(dir.path(), &directives);
    let mut client = Client::connect(&node);
    // The rewrite needs some time for this key. Meanwhile the writing thread falls behind.
    client.write(1);
    assert_eq!(client.ask("CONFIG SET rdb-key-save-delay 200000"), "+OK");
    assert_eq!(client.ask("DEBUG AOF-FLUSH-SLEEP 100000"), "+OK");
    assert_eq!(client.ask("CONFIG SET appendonly yes"), "+OK");
    let mut writes = 1;
    while writes == 1 || client.info().contains("aof_rewrite_in_progress:1") {
        writes += 1;
        client.write(writes);
        // A short file keeps the many starts below fast.
        clock::sleep(Duration::from_millis(1));
    }
    let ended = disk.operations();
    node.stop().expect("no error");
    let directives = [("save", ""), ("appendonly", "yes")];
    check(&disk, &directives, |end| if end >= ended { writes } else { 0 });
}

#[test]
fn loaded_writes_of_a_killed_process_survive() {
    let directives = [("appendonly", "yes"), ("save", "")];
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::record(dir.path());
    start(dir.path(), &directives).stop().expect("no error");
    let path = dir.path().join("appendonlydir/appendonly.aof.1.incr.aof");
    let (file, mut set) = (DiskFile::open(&path, File::options().append(true)), Vec::new());
    write_command(&mut set, [&b"SET"[..], b"1", value(1).as_bytes()].into_iter());
    (&file.expect("a file")).write_all(&set).expect("a file");
    let node = start(dir.path(), &directives);
    assert_eq!(Client::connect(&node).values(), Some(expected(1)));
    disk.acknowledge(1);
    node.stop().expect("no error");
    check(&disk, &directives, |end| disk.acknowledged_before(end, 0));
}

#[test]
fn a_saved_snapshot_survives() {
    let directives = [("save", "3600 1000000")];
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::record(dir.path());
    let node = start(dir.path(), &directives);
    let mut client = Client::connect(&node);
    for number in 1..=400 {
        client.write(number);
        match number % 40 {
            // SAVE fails during a background save.
            0 if client.ask("SAVE") == "+OK" => disk.acknowledge(number),
            20 => _ = client.ask("BGSAVE SCHEDULE"),
            _ => {}
        }
    }
    node.stop().expect("no error");
    check(&disk, &directives, |end| disk.acknowledged_before(end, 0));
}

/// Returns how many bytes of a new base of 70 MB go to the disk before the final sync.
fn written_back_by_rewrite(incremental: &str) -> u64 {
    let directives = [
        ("appendonly", "yes"),
        ("save", ""),
        ("rdbcompression", "no"),
        ("enable-debug-command", "yes"),
        ("aof-rewrite-incremental-fsync", incremental),
    ];
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::record(dir.path());
    let node = start(dir.path(), &directives);
    let mut client = Client::connect(&node);
    assert_eq!(client.ask("DEBUG POPULATE 70 key 1000000"), "+OK");
    client.ask("BGREWRITEAOF");
    while !dir.path().join("appendonlydir/appendonly.aof.2.base.rdb").exists() {
        clock::sleep(Duration::from_millis(1));
    }
    node.stop().expect("no error");
    disk.written_back()
}

#[test]
fn a_new_base_goes_to_the_disk_in_steps() {
    assert!(written_back_by_rewrite("yes") > 60_000_000);
    assert_eq!(written_back_by_rewrite("no"), 0);
}
