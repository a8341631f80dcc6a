//! A test bench that runs commands on a node without sockets, and checks the resulting values.

use std::sync::LazyLock;

use base::alloc::{self, Account, Registration};
use base::budget::ALLOWANCE_PER_DATA_BYTE;
use base::io::clock::thread_cpu_time_us;
use base::numbers::parse_i64;
use base::resp::OwnedArgs;
use base::rng::Rng;
use clients::client::ClientFlags;
use clients::{Client, ClientId};
use config::Config;
use engine::core::{Core, Now};
use engine::dispatch::command::Group;
use engine::dispatch::{Table, execute};

use super::{parts, traffic};

/// The most memory that a value may use per byte of its payload. Three LZF-compressed bytes can
/// expand to 264 bytes, and each of those can become a hash table entry.
const COST_PER_BYTE: u64 = 4000;
const COST_MIN: u64 = 512 << 10;

/// No module command of up to this size may take more time or memory than the following limits. The
/// memory does not include what the command stores, or its reply.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;
const COMMAND_US_MAX: u64 = 100_000;
const COMMAND_BYTES_MAX: u64 = 32 << 20;
/// Beyond this much stored data, the limits grow as the budget of a request does.
const SMALL_DATA_BYTES: u64 = 256 << 10;
const NS_PER_DATA_BYTE: u64 = 10 * ALLOWANCE_PER_DATA_BYTE as u64;
/// Unoptimized code is 10 to 30 times slower. The rest is a margin for slow machines, because a
/// budget counts units of work, not time. Other load does not matter much, because we measure the
/// CPU time of the thread.
const SLOWDOWN: u64 = if cfg!(debug_assertions) { 100 } else { 2 };

pub const OK: &[u8] = b"+OK\r\n";

pub static CONFIG: LazyLock<Config> = LazyLock::new(|| {
    let config = Config::default().set("enable-debug-command", "yes").unwrap();
    config.set("skip-unsupported-keys", "yes").unwrap()
});

pub fn table() -> &'static Table {
    commands::table(&CONFIG).unwrap()
}

pub fn is_of_module(name: &[u8]) -> bool {
    table().by_name(name).is_some_and(|entry| matches!(entry.command.group, Group::Extension(_)))
}

/// Checks that `read` allocates in proportion to the size of `input`.
pub fn with_bounded_memory<T>(input: &[u8], read: impl FnOnce() -> T) -> T {
    let before = alloc::thread_allocated();
    let result = read();
    let cost = alloc::thread_allocated() - before;
    assert!(cost <= COST_MIN + input.len() as u64 * COST_PER_BYTE, "{cost} bytes of memory");
    result
}

/// The bulk strings of a reply, at any depth.
pub fn strings(mut reply: &[u8]) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    while !reply.is_empty() {
        let line;
        [line, reply] = parts(reply, b"\r\n");
        if let Some(length @ 0..) = line.strip_prefix(b"$").and_then(parse_i64) {
            found.push(reply.split_off(..length as usize).expect("a whole string").to_vec());
        }
    }
    found
}

/// The time at which all commands run.
const FROZEN_UNIX_US: u64 = 1_700_000_000_000_000;

pub struct Bench {
    pub core: Core,
    client: Client,
    /// The memory of the thread while the node had no data.
    empty_balance: i64,
}

impl Bench {
    pub fn new() -> Bench {
        // Budgets measure the memory only of threads that have an account.
        thread_local! {
            static COUNTED: Registration = Account::open().register_thread();
        }
        COUNTED.with(|_| ());

        let now = Now::at(FROZEN_UNIX_US);
        let mut core = Core::new(CONFIG.clone(), table().full_names(), commands::PLUGINS, now);
        core.rng = Rng::seeded(1);
        core.keyspace.seed(1);
        let mut client = Client::new(ClientId(1), 0, 0);
        client.flags |= ClientFlags::AUTHENTICATED;
        Bench { core, client, empty_balance: alloc::thread_balance() }
    }

    /// Lowers the size limits of the compact encodings, so that short inputs reach the encodings of
    /// large values.
    pub fn lower_limits(&mut self) {
        let config = &mut self.core.config;
        config.list_max_listpack_size = 2;
        config.list_compress_depth = 1;
        config.set_max_intset_entries = 2;
        config.set_max_listpack_entries = 2;
        config.hash_max_listpack_entries = 2;
        config.zset_max_listpack_entries = 2;
        config.stream_node_max_entries = 2;
        self.core.configure_keyspace();
    }

    /// Runs a command, and returns its reply in RESP.
    pub fn run(&mut self, words: &[&[u8]]) -> Vec<u8> {
        self.check_cost(words, |bench| bench.process(words));
        self.take_reply()
    }

    /// Runs a command between MULTI and EXEC, and returns the reply of EXEC. No command blocks or
    /// pauses there, so it completes without an event loop, which the bench lacks.
    pub fn run_in_transaction(&mut self, words: &[&[u8]]) -> Vec<u8> {
        self.process(&[b"MULTI"]);
        self.process(words);
        self.take_reply();
        self.check_cost(words, |bench| bench.process(&[b"EXEC"]));
        self.take_reply()
    }

    /// Panics if `words` is a module command and `run` exceeds the limits for it.
    fn check_cost(&mut self, words: &[&[u8]], run: impl FnOnce(&mut Bench)) {
        if !is_of_module(words[0]) || words.concat().len() > REQUEST_BYTES_MAX {
            return run(self);
        }

        let balance = alloc::thread_balance();
        let began_us = thread_cpu_time_us();
        alloc::reset_thread_peak();
        run(self);
        let time_us = thread_cpu_time_us() - began_us;
        let stored_or_replied = (alloc::thread_balance() - balance).max(0) as u64;
        let bytes = alloc::thread_peak().saturating_sub(stored_or_replied);

        let data_bytes = (balance - self.empty_balance).max(0) as u64;
        let extra_bytes = data_bytes.saturating_sub(SMALL_DATA_BYTES);
        let us_max = SLOWDOWN * (COMMAND_US_MAX + extra_bytes * NS_PER_DATA_BYTE / 1000);
        let bytes_max = COMMAND_BYTES_MAX + extra_bytes * ALLOWANCE_PER_DATA_BYTE as u64;
        assert!(
            time_us <= us_max && bytes <= bytes_max,
            "{time_us} µs and {bytes} bytes for {:.200}",
            words.join(&b' ').escape_ascii().to_string()
        );
    }

    fn process(&mut self, words: &[&[u8]]) {
        let args = OwnedArgs::from_parts(words.iter().copied());
        let request = execute::Request::new(&self.core, table(), args.args());
        execute::process(&mut self.core, &mut self.client, table(), None, &request);
        self.core.take_tasks();

        // A slow command makes the node read the real clock, which would expire every TTL.
        self.core.set_now(Now::at(FROZEN_UNIX_US));
    }

    fn take_reply(&mut self) -> Vec<u8> {
        let reply = Vec::from_iter(self.client.reply.output.iter()).concat();
        self.client.reply.output.clear();
        reply
    }

    /// Runs a command whose arguments contain no spaces.
    pub fn line(&mut self, line: &str) -> Vec<u8> {
        self.run(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
    }

    pub fn dump(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        strings(&self.run(&[b"DUMP", key])).pop()
    }

    pub fn restore(&mut self, key: &[u8], payload: &[u8]) -> Vec<u8> {
        self.run(&[b"RESTORE", key, b"0", payload, b"REPLACE"])
    }

    /// Checks that RESTORE creates the same value from the payload of DUMP.
    fn check_round_trip(&mut self, key: &[u8]) {
        self.run(&[b"PERSIST", key]);
        // This removes the expired elements of a hash or a set.
        self.run(&[b"HGETALL", key]);
        self.run(&[b"SMEMBERS", key]);
        let Some(payload) = self.dump(key) else { return };

        let digest = self.run(&[b"DEBUG", b"DIGEST-VALUE", key]);
        assert!(digest.starts_with(b"*1"), "{}", digest.escape_ascii());
        assert!(self.restore(b"copy", &payload) == OK, "refused: {}", payload.escape_ascii());
        assert!(self.line("DEBUG DIGEST-VALUE copy") == digest, "{}", payload.escape_ascii());
    }

    pub fn check_all_keys(&mut self) {
        for key in strings(&self.line("KEYS *")) {
            self.check_round_trip(&key);
        }
    }

    /// Reads, modifies and finally empties the key `k`. Each nonzero byte of `edits` selects a
    /// command.
    pub fn use_value(&mut self, edits: &[u8]) {
        // This limits the next layer of a Bloom filter.
        self.core.config.proto_max_bulk_len = 1 << 20;
        let kind = self.line("TYPE k");
        let traffic = traffic::of(&kind).unwrap_or_else(|| panic!("{}", kind.escape_ascii()));
        for read in traffic.reads {
            self.line(read);
        }
        // All elements of a hash or a set may have expired.
        assert!(self.line("TYPE k") == kind || kind == b"+hash\r\n" || kind == b"+set\r\n");
        self.check_round_trip(b"k");

        for edit in edits.iter().filter_map(|choice| choice.checked_sub(1)) {
            self.line(traffic.edits[usize::from(edit) % traffic.edits.len()]);
        }
        self.check_round_trip(b"k");

        if let Some((list, remove)) = traffic.removal {
            for name in strings(&self.line(list)) {
                let words = remove.split(' ').map(str::as_bytes).chain([&name[..]]);
                assert_eq!(self.run(&Vec::from_iter(words)), b":1\r\n", "{remove}");
            }
            assert_eq!(self.line("EXISTS k"), b":0\r\n");
        } else if kind == b"+stream\r\n" {
            self.empty_stream();
        }
    }

    fn empty_stream(&mut self) {
        while let Some(id) = strings(&self.line("XRANGE k - + COUNT 1")).first() {
            assert_eq!(self.run(&[b"XDEL", b"k", id]), b":1\r\n");
        }
        assert_eq!(self.line("XLEN k"), b":0\r\n");
    }
}
