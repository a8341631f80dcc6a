//! Values of many megabytes: while the server receives, changes and sends them, it needs little
//! more memory than the values themselves.

#![cfg(target_os = "linux")]

use std::fs;
use std::path::Path;

use common::program::Program;
use common::{Client, Reply, encode, wait_until};

const MB: usize = 1 << 20;
/// Headroom for buffers, tables, and freed memory that the allocator keeps.
/// The limits hold only for jemalloc. With another allocator, the tests still check the values.
const SLACK: usize = if cfg!(feature = "jemalloc") { 24 * MB } else { 1024 * MB };

/// The server, and its memory without data.
struct Measured {
    program: Program,
    base: usize,
}

impl Measured {
    fn start(dir: &Path) -> Measured {
        let program = Program::start(dir, &["--save", ""]);
        let mut measured = Measured { program, base: 0 };
        measured.base = measured.status("VmRSS:");
        measured
    }

    fn status(&self, field: &str) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.program.id()));
        let status = status.expect("a running process");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("a field");
        line.trim().trim_end_matches(" kB").parse::<usize>().expect("a number") * 1024
    }

    /// The largest physical memory of the server so far, minus its memory without data.
    fn peak(&self) -> usize {
        self.status("VmHWM:").saturating_sub(self.base)
    }

    fn resident(&self) -> usize {
        self.status("VmRSS:").saturating_sub(self.base)
    }

    #[track_caller]
    fn expect_peak(&self, bytes: usize) {
        let peak = self.peak();
        assert!(peak <= bytes + SLACK, "{} MB, expected {} MB", peak / MB, bytes / MB);
    }
}

/// Bytes that differ from page to page.
fn pattern(len: usize) -> Vec<u8> {
    // Computing each of many megabytes is slow without optimization, so a block is repeated.
    const BLOCK_BYTES: usize = 251 * 4096;
    let block = Vec::from_iter((0..BLOCK_BYTES.min(len)).map(|at| (at / 4096 + at % 7) as u8));
    let mut bytes = block.repeat(len.div_ceil(BLOCK_BYTES));
    for (number, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
        block[0] = number as u8;
    }
    bytes.truncate(len);
    bytes
}

/// Whether the reply is this bulk string. A failing test does not print the bytes.
fn is_bulk(reply: &Reply, bytes: &[u8]) -> bool {
    matches!(reply, Reply::Bulk(received) if received == bytes)
}

fn dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}

#[test]
fn a_value_is_in_memory_only_once() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let mut client = node.program.connect();
    let value = pattern(160 * MB);
    assert_eq!(client.call(&[&b"SET"[..], b"k", &value]).text(), "OK");
    node.expect_peak(value.len());
    // Clients that do not read their replies share the value. It is not copied.
    let mut readers: Vec<Client> = (0..4).map(|_| node.program.connect()).collect();
    readers.iter_mut().for_each(|reader| reader.send(&["GET", "k"]));
    wait_until("the replies are queued", || {
        let list = client.run("CLIENT LIST").text();
        list.lines().filter(|line| !line.contains(" omem=0 ")).count() == readers.len()
    });
    node.expect_peak(value.len());
    // The pending replies still contain the value after its key is deleted.
    assert_eq!(client.run("DEL k").int(), 1);
    for mut reader in readers {
        assert!(is_bulk(&reader.read(), &value));
    }
    wait_until("the memory is returned to the system", || node.resident() < SLACK);
}

#[test]
fn the_log_shares_a_value_with_its_key() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let mut client = node.program.connect();
    client.expect(&[("CONFIG SET appendonly yes auto-aof-rewrite-percentage 0", "OK")]);
    wait_until("the file exists", || {
        client.run("INFO persistence").text().contains("aof_rewrite_in_progress:0")
    });
    let value = pattern(80 * MB);
    // The log gets another command, with PXAT.
    assert_eq!(client.call(&[&b"SET"[..], b"k", &value, b"EX", b"9999"]).text(), "OK");
    node.expect_peak(value.len());
    client.expect(&[("SETRANGE k 0 x", &format!("(integer) {}", value.len()))]);
    drop(node);
    let again = Program::start(dir.path(), &["--appendonly", "yes"]);
    let mut client = again.connect();
    wait_until("the file is loaded", || !client.run("STRLEN k").is_error());
    assert!(is_bulk(&client.run("GET k"), &[b"x", &value[1..]].concat()));
}

#[test]
fn a_long_element_is_in_memory_only_once() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let mut client = node.program.connect();
    let value = pattern(100 * MB);
    assert_eq!(client.call(&[&b"RPUSH"[..], b"list", b"first", &value]).int(), 2);
    assert!(is_bulk(&client.run("LMOVE list moved RIGHT LEFT"), &value));
    assert!(is_bulk(&client.run("LRANGE moved 0 -1").items()[0], &value));
    assert!(is_bulk(&client.run("LPOP moved"), &value));
    wait_until("the memory is returned to the system", || node.resident() < SLACK);
    assert_eq!(client.call(&[&b"HSET"[..], b"hash", b"field", &value]).int(), 1);
    assert!(is_bulk(&client.run("HGET hash field"), &value));
    assert!(is_bulk(&client.run("HGETALL hash").items()[1], &value));
    node.expect_peak(value.len());
}

#[test]
fn a_payload_takes_no_more_memory_than_it_has_bytes() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let mut client = node.program.connect();
    let value = pattern(100 * MB);
    assert_eq!(client.call(&[&b"SET"[..], b"k", &value]).text(), "OK");
    let Reply::Bulk(payload) = client.run("DUMP k") else { panic!("no payload") };
    assert!(payload.len() < value.len() / 10);
    node.expect_peak(value.len());
    assert_eq!(client.run("CONFIG SET rdbcompression no").text(), "OK");
    let Reply::Bulk(payload) = client.run("DUMP k") else { panic!("no payload") };
    node.expect_peak(value.len());
    assert_eq!(client.call(&[&b"SET"[..], b"short", &value[..MB]]).text(), "OK");
    let Reply::Bulk(short) = client.run("DUMP short") else { panic!("no payload") };
    let script = b"return redis.call('dump', KEYS[1])";
    assert!(is_bulk(&client.call(&[&b"EVAL"[..], script, b"1", b"short"]), &short));
    assert_eq!(client.run("DEL k").int(), 1);
    assert_eq!(client.call(&[&b"RESTORE"[..], b"k", b"0", &payload]).text(), "OK");
    assert!(is_bulk(&client.run("GET k"), &value));
    node.expect_peak(2 * value.len());
}

#[test]
fn scripts_copy_long_strings_only_to_lua() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let mut client = node.program.connect();
    let value = pattern(50 * MB);
    let script = b"return redis.call('set', KEYS[1], ARGV[1])";
    assert_eq!(client.call(&[&b"EVAL"[..], script, b"1", b"k", &value]).text(), "OK");
    // The argument of EVAL, the string of Lua, and the value.
    node.expect_peak(3 * value.len());
    let script = b"return {redis.call('get', KEYS[1]), redis.call('mget', KEYS[1], KEYS[1])}";
    let reply = client.call(&[&b"EVAL"[..], script, b"1", b"k"]);
    assert!(is_bulk(&reply.items()[0], &value) && is_bulk(&reply.items()[1].items()[1], &value));
}

#[test]
fn a_value_grows_in_place() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let mut client = node.program.connect();
    let part = pattern(MB + 1);
    for count in 1..=100 {
        let len = client.call(&[&b"APPEND"[..], b"k", &part]).int();
        assert_eq!(len, (count * part.len()) as i64);
    }
    node.expect_peak(100 * MB);
    let whole = pattern(100 * part.len());
    assert_eq!(client.call(&[&b"SETRANGE"[..], b"k", b"0", &whole]).int(), whole.len() as i64);
    assert_eq!(client.call(&["SETRANGE", "k", "157286400", "end"]).int(), (150 * MB + 3) as i64);
    assert_eq!(client.run("GETRANGE k -4 -1").text(), "\0end");
    assert!(is_bulk(&client.run("GETRANGE k 70000 50000000"), &whole[70_000..=50_000_000]));
    // During SETRANGE the new bytes and the old value are both in memory. The zero padding uses no
    // memory.
    node.expect_peak(200 * MB);
}

#[test]
fn an_announced_length_takes_no_memory() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let header = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nv";
    let mut idle: Vec<Client> = (0..200).map(|_| node.program.connect()).collect();
    idle.iter_mut().for_each(|client| client.send_raw(header));
    let mut client = node.program.connect();
    wait_until("all headers are read", || {
        let list = client.run("CLIENT LIST").text();
        list.lines().filter(|line| !line.contains(" qbuf=0 ")).count() > idle.len()
    });
    node.expect_peak(0);
}

#[test]
fn long_arguments_work_like_short_ones() {
    let dir = dir();
    let node = Measured::start(dir.path());
    let (mut client, mut other) = (node.program.connect(), node.program.connect());
    let value = pattern(30 * MB);
    // In a pipeline, between other requests.
    let set = |key: &str| encode(&[&b"SET"[..], key.as_bytes(), &value]);
    let get = |key: &str| encode(&["GET", key]);
    client.send_raw(&[encode(&["PING"]), set("a"), get("a"), encode(&["PING"])].concat());
    assert_eq!((client.read().text(), client.read().text()), ("PONG".into(), "OK".into()));
    assert!(is_bulk(&client.read(), &value));
    assert_eq!(client.read().text(), "PONG");
    // In a transaction.
    client.send_raw(&[encode(&["MULTI"]), set("b"), get("b"), encode(&["EXEC"])].concat());
    let queued: Vec<String> = (0..3).map(|_| client.read().text()).collect();
    assert_eq!(queued, ["OK", "QUEUED", "QUEUED"]);
    let done = client.read();
    assert!(done.items()[0].text() == "OK" && is_bulk(&done.items()[1], &value));
    // Delayed by CLIENT PAUSE.
    assert_eq!(other.run("CLIENT PAUSE 600000 WRITE").text(), "OK");
    client.send_raw(&[set("c"), get("c")].concat());
    wait_until("the request has arrived", || {
        other.run("CLIENT LIST").text().contains(&format!("argv-mem={}", value.len()))
            || other.run("INFO clients").text().contains("blocked_clients:1")
    });
    assert_eq!(other.run("EXISTS c").int(), 0);
    assert_eq!(other.run("CLIENT UNPAUSE").text(), "OK");
    assert_eq!(client.read().text(), "OK");
    assert!(is_bulk(&client.read(), &value));
    // In values of other types, and as arguments of a script.
    client.send(&[&b"RPUSH"[..], b"list", &value, b"short", &value]);
    client.send(&[&b"HSET"[..], b"hash", b"field", &value]);
    assert_eq!((client.read().int(), client.read().int()), (3, 1));
    assert!(is_bulk(&client.run("LINDEX list 2"), &value));
    assert!(is_bulk(&client.run("HGET hash field"), &value));
    let script = b"return redis.call('set', KEYS[1], ARGV[1])";
    assert_eq!(client.call(&[&b"EVAL"[..], script, b"1", b"d", &value]).text(), "OK");
    assert!(is_bulk(&client.run("GET d"), &value));
}
