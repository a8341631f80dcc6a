//! The log replays to the same data. Random calls of all write commands run on a primary. Its
//! replica, its AOF and its snapshot must then have the data of the primary, and so must the
//! target of a slot migration.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use common::cluster::{Member, wait_for_cluster};
use common::values::changes;
use common::{Client, Node, Reply, config_in, configure, wait_until};
use redis_rust::testing::{Command, Flags, Group};
use tempfile::TempDir;

use crate::contents::{Contents, DATABASES, bytes, pipeline};
use crate::generator::{Call, Generator, library, refill, show, words};
use crate::values::{KINDS, is_for_indexes};

/// The replica is compared after this many steps. Later calls could overwrite a difference.
const STEPS_PER_CHECK: usize = 40;
/// The files are compared after this many rounds. A round calls each command once.
const ROUNDS_PER_RELOAD: u64 = 2;
/// The test fails if a command changes nothing in this many extra calls.
const ATTEMPTS_MAX: usize = 3000;

/// Runs the commands in ARGV. Each command starts with the number of its words.
const SCRIPT: &str = "local at = 1 \
    while at <= #ARGV do \
        local last = at + ARGV[at] \
        redis.pcall(unpack(ARGV, at + 1, last)) \
        at = last + 1 \
    end";

/// With these limits, small values have the encodings of large values. The data must not depend on
/// the encoding, because a value may get another encoding when it is loaded.
const SMALL_ENCODINGS: &[(&str, &str)] = &[
    ("hash-max-listpack-entries", "2"),
    ("list-max-listpack-size", "2"),
    ("set-max-intset-entries", "2"),
    ("set-max-listpack-entries", "2"),
    ("zset-max-listpack-entries", "2"),
    ("stream-node-max-entries", "2"),
    ("snapshot-limits-divisor", "16384"),
];

type Directives = &'static [(&'static str, &'static str)];

pub fn start(dir: &Path, appendonly: &str, directives: Directives) -> Node {
    let always = [
        ("appendonly", appendonly),
        ("appendfsync", "no"),
        ("auto-aof-rewrite-percentage", "0"),
        ("save", ""),
        ("databases", &DATABASES.to_string()),
        ("enable-debug-command", "yes"),
        ("proto-max-bulk-len", "1mb"),
        ("rdbcompression", "no"),
        ("repl-diskless-sync-delay", "0"),
        ("sanitize-dump-payload", "clients"),
    ];
    let node = Node::with(configure(config_in(dir, &always), directives));
    let mut client = node.connect();
    wait_until("the data is loaded", || !client.run("DBSIZE").is_error());
    node
}

pub fn offset(client: &mut Client) -> u64 {
    client.info("replication", "master_repl_offset").expect("a field").parse().expect("a number")
}

/// Returns the numbers of keys and expiries in each database.
fn key_counts(client: &mut Client) -> Vec<String> {
    let text = client.run("INFO keyspace").text();
    text.split([',', '\n']).filter(|part| !part.starts_with("avg_ttl")).map(Into::into).collect()
}

fn read_all(client: &mut Client) -> Contents {
    Contents::of(client).with_digests(client)
}

/// Starts a cluster of two nodes. The first has all slots, and the keys of a snapshot. Random calls
/// combine any keys, so each database is unsharded.
fn cluster_from_snapshot(snapshot: &Path) -> [Member; 2] {
    let settings = [
        ("cluster-databases", "0"),
        ("databases", &DATABASES.to_string()),
        ("enable-debug-command", "yes"),
        ("rdbcompression", "no"),
        ("save", ""),
    ];
    let mut source = Member::start(&settings);
    source.stop();
    fs::copy(snapshot, source.directory().join("dump.rdb")).expect("a copy");
    source.start_again().expect("the node starts");
    wait_until("the data is loaded", || source.info("loading") == "0");

    // The node has already claimed the slot of each database that has keys.
    let mut client = source.connect();
    for range in ["0 0", "1 8191", "8192 8192", "8193 16383"] {
        client.run(&format!("CLUSTER ADDSLOTSRANGE {range}"));
    }

    let members = [source, Member::start(&settings)];
    members[0].meet(&members[1]);
    wait_for_cluster(&members);
    members
}

/// A primary with its files and its replica.
struct Shard {
    /// Runs the calls of the test.
    client: Client,
    /// Reads the data of the primary.
    reader: Client,
    replica_reader: Client,
    primary: Node,
    replica: Node,
    dir: TempDir,
    replica_dir: TempDir,
    /// The name of the run, and its calls so far.
    history: (String, Vec<Call>),
}

impl Shard {
    fn start(name: String, [ours, theirs]: [Directives; 2]) -> Shard {
        let [dir, replica_dir] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let primary = start(dir.path(), "yes", ours);
        let replica = start(replica_dir.path(), "yes", theirs);
        let (mut client, reader) = (primary.connect(), primary.connect());
        // Expired keys stay until a command meets them.
        client.expect(&[("DEBUG SET-ACTIVE-EXPIRE 0", "OK")]);
        let mut replica_reader = replica.connect();
        replica_reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
        wait_until("the replica is ready", || {
            replica_reader.info("replication", "master_link_status").expect("a field") == "up"
                && replica_reader.info("persistence", "aof_rewrite_in_progress").expect("a field")
                    == "0"
        });
        let history = (name, Vec::new());
        Shard { client, reader, replica_reader, primary, replica, dir, replica_dir, history }
    }

    fn run(&mut self, calls: &[Call]) -> Vec<Reply> {
        self.history.1.extend_from_slice(calls);
        pipeline(&mut self.client, calls)
    }

    /// Compares the data of a copy with the data of the primary.
    fn compare(&mut self, what: &str, copy: &Contents) {
        let Some((key, difference)) = read_all(&mut self.reader).difference(copy, 0) else {
            return;
        };
        let (name, calls) = &self.history;
        let concerns = |call: &&Call| {
            call.iter().any(|word| word.eq_ignore_ascii_case(&key) || word == b"SELECT")
        };
        let mut last: Vec<_> = calls.iter().rev().filter(concerns).take(30).map(show).collect();
        last.reverse();
        panic!("{name}: after\n{}\nprimary and {what} differ in {difference}", last.join("\n"));
    }

    fn wait_for_replica(&mut self) {
        let end = offset(&mut self.reader);
        wait_until(&format!("{}: the replica has the log", self.history.0), || {
            offset(&mut self.replica_reader) >= end
        });
    }

    fn check_replica(&mut self) {
        self.wait_for_replica();
        // Only the counts show keys that have expired. Reading the primary removes such keys.
        let counts = [&mut self.reader, &mut self.replica_reader].map(key_counts);
        let copy = read_all(&mut self.replica_reader);
        self.compare("replica", &copy);
        assert_eq!(counts[0], counts[1], "{}", self.history.0);
        let errors =
            self.replica_reader.info("stats", "unexpected_error_replies").expect("a field");
        assert_eq!(errors, "0", "{}: commands fail on the replica", self.history.0);
    }

    /// Starts a node with a copy of the primary's files.
    fn check_loaded(&mut self, what: &str, appendonly: &str) {
        let copy = tempfile::tempdir().expect("a directory");
        copy_files(self.dir.path(), copy.path());
        self.check_node(what, &start(copy.path(), appendonly, &[]));
    }

    fn check_node(&mut self, what: &str, node: &Node) {
        let mut client = node.connect();
        self.compare(what, &read_all(&mut client));
        let errors = client.info("stats", "unexpected_error_replies").expect("a field");
        assert_eq!(errors, "0", "{}: commands fail in the {what}", self.history.0);
    }

    /// Moves the keys of the primary's snapshot from one cluster node to another.
    fn check_slot_migration(&mut self) {
        let [source, target] = cluster_from_snapshot(&self.dir.path().join("dump.rdb"));
        let mut client = source.connect();
        let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 8192 NODE {}", target.id());
        client.expect(&[(&request, "OK")]);
        wait_until("the migration ends", || {
            let state = client.ask("CLUSTER GETSLOTMIGRATIONS");
            assert!(!state.contains("failed"), "{}: {state}", self.history.0);
            state.contains("success")
        });

        let moved = read_all(&mut Client::connect(target.standalone_address()));
        self.compare("target of a slot migration", &moved);
    }

    /// Checks all files. The log continues on a new base, which has the form of a snapshot if
    /// `preamble` is "yes".
    fn check_files(&mut self, preamble: &str) {
        self.check_loaded("append-only file", "yes");
        self.reader.expect(&[("SAVE", "OK")]);
        self.check_loaded("snapshot", "no");
        self.check_slot_migration();
        self.reader.call(&["CONFIG", "SET", "aof-use-rdb-preamble", preamble]);
        assert!(!self.reader.run("BGREWRITEAOF").is_error());
        wait_until("the rewrite ends", || {
            let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            fields.iter().all(|name| self.reader.info("persistence", name).expect("a field") == "0")
        });
        self.check_loaded("rewritten file", "yes");
    }

    /// Restarts the replica as a primary, with the AOF that the replica has written.
    fn check_restarted_replica(mut self) {
        self.wait_for_replica();
        std::mem::replace(&mut self.replica, Node::start()).stop();
        let restarted = start(self.replica_dir.path(), "yes", &[]);
        self.check_node("file of the replica", &restarted);
    }
}

pub fn copy_files(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            fs::create_dir(&to).expect("a new directory");
            copy_files(&from, &to);
        } else if let Err(error) = fs::copy(&from, to) {
            // The node removes the old parts after a rewrite.
            assert!(!from.exists(), "{error}");
        }
    }
}

/// What a command must have done at least once in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    ChangesData,
    IsWoken,
}

struct Run {
    shard: Shard,
    generator: Generator,
    commands: Vec<&'static Command>,
    open_goals: BTreeSet<(&'static str, Goal)>,
    /// Runs the commands that may block.
    waiter: Client,
    waiter_id: i64,
    db: usize,
    /// The target of MIGRATE.
    target: Node,
}

/// The node whose compact encodings have low limits.
#[derive(Clone, Copy, Debug)]
enum SmallEncodings {
    OnPrimary,
    OnReplica,
}

/// Returns each seed with each variant.
fn variants() -> impl Iterator<Item = (u64, SmallEncodings)> {
    crate::seeds(1)
        .flat_map(|seed| [(seed, SmallEncodings::OnPrimary), (seed, SmallEncodings::OnReplica)])
}

impl Run {
    fn start(seed: u64, small: SmallEncodings) -> Run {
        let encodings = match small {
            SmallEncodings::OnPrimary => [SMALL_ENCODINGS, &[]],
            SmallEncodings::OnReplica => [&[], SMALL_ENCODINGS],
        };
        let mut shard = Shard::start(format!("seed {seed}, {small:?}"), encodings);
        // The variants get different calls.
        let seed = 2 * seed + small as u64;
        let (mut generator, target) = (Generator::new(seed, 8), Node::start());
        generator.port = target.address().port();
        shard.run(&[vec!["FUNCTION".into(), "LOAD".into(), library("one", 9)]]);
        shard.run(&["HIMPORT PREPARE one a", "HIMPORT PREPARE two b x"].map(words));
        generator.libraries = bytes(&shard.client.run("FUNCTION DUMP"));
        // PFCOUNT writes its result into the key.
        let writes =
            |command: &&Command| command.flags.intersects(Flags::WRITE | Flags::EDITS_READ_KEYS);
        // Their syntax says too little for valid calls. `tests/commands/search.rs` replays them.
        let is_search = |it: &&Command| is_for_indexes(it);
        let is_for_slots = |it: &&Command| {
            matches!(it.full_name, "cluster|flushslot" | "trimslots")
                || it.flags.contains(Flags::CONTROLS_STANDBY)
        };
        let commands: Vec<_> = crate::commands()
            .filter(|it| writes(it) && !is_for_slots(it) && !is_search(it))
            .collect();
        let blocking = commands.iter().filter(|command| command.flags.contains(Flags::BLOCKING));
        let goals = commands.iter().map(|command| (command.full_name, Goal::ChangesData));
        let open_goals = goals.chain(blocking.map(|it| (it.full_name, Goal::IsWoken))).collect();
        let mut waiter = shard.primary.connect();
        let waiter_id = waiter.run("CLIENT ID").int();
        Run { shard, generator, commands, open_goals, waiter, waiter_id, db: 0, target }
    }

    fn round(&mut self) {
        let mut commands = self.commands.clone();
        // Streams have the most states. Commands that empty a database leave little to compare.
        commands
            .extend(self.commands.iter().filter(|it| it.group == Group::Stream).cycle().take(40));
        commands.retain(|it| !it.full_name.starts_with("flush") || self.generator.chance(20));
        while !commands.is_empty() {
            let command = commands.swap_remove(self.generator.below(commands.len()));
            self.step(command);
            if commands.len().is_multiple_of(STEPS_PER_CHECK) {
                self.shard.check_replica();
            }
        }
        self.target.connect().run("FLUSHALL");
    }

    fn step(&mut self, command: &'static Command) {
        self.prepare(command);
        match self.generator.below(8) {
            0 => {
                let calls = [vec![words("MULTI")], self.several(command), vec![words("EXEC")]];
                self.shard.run(&calls.concat());
            }
            1 => {
                let mut eval = vec!["EVAL".into(), SCRIPT.into(), "0".into()];
                for call in self.several(command) {
                    eval.push(call.len().to_string().into());
                    eval.extend(call);
                }
                assert_eq!(self.shard.run(&[eval]), [Reply::Null]);
            }
            _ => return self.call_alone(command),
        }
        self.select(self.db);
    }

    /// Sometimes selects another database, and gives a key a value that suits the command.
    fn prepare(&mut self, command: &Command) {
        if self.generator.chance(3) {
            let db = self.generator.below(DATABASES);
            self.select(db);
        }
        let kind = self.generator.kind_for(command);
        let key = self.generator.pick(&kind.keys);
        if self.generator.chance(8) || self.shard.client.call(&["EXISTS", key]).int() == 0 {
            self.shard.run(&refill(kind, key));
        }
    }

    fn select(&mut self, db: usize) {
        self.db = db;
        self.shard.run(&[words(&format!("SELECT {db}"))]);
    }

    /// Returns a call of the command, followed by calls of related commands.
    fn several(&mut self, command: &'static Command) -> Vec<Call> {
        let mut calls = vec![self.generator.call(command)];
        for _ in 0..self.generator.below(4) {
            if self.generator.chance(10) {
                calls.push(words(&format!("SELECT {}", self.generator.below(DATABASES))));
            }
            calls.push(self.related_call(command));
        }
        calls
    }

    /// Returns a call that cannot block, for the same type of key or for any type.
    fn related_call(&mut self, command: &Command) -> Call {
        loop {
            let other = *self.generator.pick(&self.commands);
            let is_related = other.group == command.group || other.group == Group::Generic;
            if is_related && !other.flags.contains(Flags::BLOCKING) {
                return self.generator.call(other);
            }
        }
    }

    fn call_alone(&mut self, command: &'static Command) {
        let goal = (command.full_name, Goal::ChangesData);
        let before = self.open_goals.contains(&goal).then(|| changes(&mut self.shard.reader));
        let call = self.generator.call(command);
        let succeeded = if command.flags.contains(Flags::BLOCKING) {
            self.call_blocking(command, call)
        } else {
            !self.shard.run(&[call])[0].is_error()
        };
        if succeeded && before.is_some_and(|before| before != changes(&mut self.shard.reader)) {
            self.open_goals.remove(&goal);
        }
    }

    /// If the command blocks, other calls try to wake it. Returns whether it has succeeded at once.
    fn call_blocking(&mut self, command: &'static Command, call: Call) -> bool {
        let kind = self.generator.kind_for(command);
        if self.generator.chance(50) {
            let drain = match command.group {
                Group::Stream => "XGROUP SETID @ g $",
                _ => "DEL @",
            };
            self.shard.run(&kind.keys.map(|key| words(&drain.replace('@', key))));
        }
        self.waiter.run(&format!("SELECT {}", self.db));
        self.waiter.send(&call);
        self.shard.history.1.push(call);
        let (list, mut state) = (format!("CLIENT LIST ID {}", self.waiter_id), String::new());
        wait_until("the command runs", || {
            state = self.shard.reader.run(&list).text();
            !state.contains("cmd=select")
        });
        let has_blocked = state.contains("flags=b");
        if has_blocked {
            let mut calls = vec![self.related_call(command), self.related_call(command)];
            for key in kind.keys {
                let add =
                    if command.group == Group::Stream { "XADD @ * f v" } else { kind.fill[0] };
                calls.push(words(&add.replace('@', key)));
            }
            calls.push(words(&format!("CLIENT UNBLOCK {} ERROR", self.waiter_id)));
            self.shard.run(&calls);
        }
        let succeeded = !self.waiter.read().is_error();
        if succeeded && has_blocked {
            self.open_goals.remove(&(command.full_name, Goal::IsWoken));
        }
        succeeded && !has_blocked
    }

    /// Restores a corrupt payload, and calls commands for its type. Keeps the result as `name`.
    /// Returns whether the payload was accepted.
    fn use_damaged_value(&mut self, name: &str) -> bool {
        // Streams and hashes have the most rules.
        let command =
            *self.generator.pick(&["xadd", "xadd", "xadd", "hset", "zadd", "sadd", "lset"]);
        let command = self.command(command);
        let kind = self.generator.kind_for(command);
        let key = *self.generator.pick(&kind.keys);
        let mut calls = refill(kind, key);
        calls.extend((0..3).map(|_| self.related_call(command)));
        calls.push(words(&format!("DUMP {key}")));
        let Some(Reply::Bulk(payload)) = self.shard.run(&calls).pop() else { return false };
        let payload = self.generator.damage(payload);
        let restore = vec!["RESTORE".into(), key.into(), "0".into(), payload, "REPLACE".into()];
        if self.shard.run(&[restore])[0].is_error() {
            return false;
        }
        let mut calls: Vec<_> = (0..8).map(|_| self.related_call(command)).collect();
        calls.push(words(&format!("COPY {key} {name}")));
        self.shard.run(&calls);
        true
    }

    fn command(&self, name: &str) -> &'static Command {
        self.commands.iter().find(|command| command.full_name == name).expect("a command")
    }

    /// Repeats the commands that have had no effect yet. Without an effect, they are not tested.
    fn reach_goals(&mut self) {
        while let Some(&goal) = self.open_goals.first() {
            let command = self.command(goal.0);
            for attempt in 0.. {
                assert!(attempt < ATTEMPTS_MAX, "the generator does not reach {goal:?}");
                if self.generator.chance(50) {
                    let call = self.related_call(command);
                    self.shard.run(&[call]);
                }
                self.prepare(command);
                self.call_alone(command);
                if !self.open_goals.contains(&goal) {
                    break;
                }
            }
            self.shard.check_replica();
        }
    }
}

#[test]
fn random_writes_reach_the_replica_and_the_files() {
    for (seed, small) in variants() {
        let mut run = Run::start(seed, small);
        for kind in KINDS {
            kind.keys.iter().for_each(|key| _ = run.shard.run(&refill(kind, key)));
        }
        for round in 1..=crate::setting("FUZZ_ROUNDS", 2 * ROUNDS_PER_RELOAD) {
            run.round();
            if round % ROUNDS_PER_RELOAD == 0 {
                run.shard.check_files(["yes", "no"][(round / ROUNDS_PER_RELOAD % 2) as usize]);
            }
        }
        run.reach_goals();
        run.shard.check_loaded("append-only file", "yes");
        run.shard.check_restarted_replica();
    }
}

#[test]
fn values_from_corrupt_payloads_reach_the_replica_and_the_files() {
    for (seed, small) in variants() {
        let mut run = Run::start(seed, small);
        let tries = 100 * crate::setting("FUZZ_ROUNDS", 4);
        let accepted = (0..tries).filter(|number| run.use_damaged_value(&format!("kept{number}")));
        assert!(accepted.count() as u64 > tries / 10, "most payloads are refused");
        run.shard.check_replica();
        run.shard.check_files("no");
    }
}

/// Sequences that random calls meet only rarely. Bars separate the commands.
const RARE_SEQUENCES: &[&str] = &[
    "HSET @ a 50 b 1|HEXPIRE @ 0 FIELDS 1 a|HINCRBY @ a 1",
    "HSET @ a 50|HSETEX @ PXAT 1 FIELDS 1 b 50|HINCRBY @ b 1",
    "HSETEX @ EX 10000 FIELDS 1 a 1|HINCRBYFLOAT @ a 0.5",
    "SADD @ a b|SADDEX @ PXAT 1 MEMBERS 2 a c|SADD @ a|SEXPIRE @ 0 MEMBERS 1 b|SADD @ b",
    // These results are propagated as a deletion and a new key.
    "SET @ a|BLESS SET @ NO-EVICT|BITOP ONE @ @",
    "HSET @ a 1|BLESS SET @ NO-EVICT|HIMPORT PREPARE one f|HIMPORT SET @ one v",
    "ZADD @ 1 a|BLESS SET @ NO-EVICT|ZUNIONSTORE @ 1 @ AGGREGATE COUNT",
    "ZADD @ 1 x 2 a 3 y 4 b 5 z 6 c|ZRANGESTORE @2 @ [b [y BYLEX|ZREMRANGEBYLEX @ [a [c",
    "XADD @ 1-1 f v|XTRIM @ MINID ~ 5",
    "XADD @ MINID ~ 5 1-1 f v",
    // The last ID is lowered below removed entries.
    "XADD @ 5 f v|XADD @ 9 f v|XDEL @ 9|XTRIM @ MINID 6|XSETID @ 9 MAXDELETEDID 0-1|XSETID @ 1|\
     XADD @ 2 f v",
    "XADD @ 1 f v|XADD @ 9 f v|XDEL @ 9|XSETID @ 9 MAXDELETEDID 0-1|XSETID @ 1|XADD @ 2 f v|\
     XADD @ 3 f v|XTRIM @ MINID 3",
    // Pending entries outlive their entries.
    "XADD @ 1 f v|XADD @ 2 f v|XADD @ 3 f v|XGROUP CREATE @ g 0|XGROUP CREATE @ h 0|\
     XREADGROUP GROUP g a STREAMS @ >|XREADGROUP GROUP h a STREAMS @ >|XTRIM @ MAXLEN 2|XDEL @ 3",
    "XADD @ 1 f v|XGROUP CREATE @ g 0|XREADGROUP GROUP g a STREAMS @ >|\
     XREADGROUP GROUP g a STREAMS @ 0|XREADGROUP GROUP g b STREAMS @ >|XCLAIM @ g c 0 7",
    "XADD @ 1 f v|XGROUP CREATE @ g 0|XCLAIM @ g a 0 1 FORCE LASTID 1",
    // Released entries and records outlive their entries. A trim leaves a gap.
    "XADD @ 1 f v|XADD @ 2 f v|XADD @ 3 f v|XADD @ 4 f v|XGROUP CREATE @ g 0|\
     XREADGROUP GROUP g a STREAMS @ >|XNACK @ g FATAL IDS 3 4 3 1|XDEL @ 3|XACK @ g 2|\
     XADD @ ACKED MAXLEN ~ 0 IDMPAUTO p * f v|XADD @ IDMPAUTO p * f v",
    "XADD @ MAXLEN 0 IDMP p a * f v|XSETID @ 1|XADD @ IDMP p a * f v",
    // Counters reach their limits.
    "XADD @ 1 f v|XGROUP CREATE @ g 0 ENTRIESREAD 9223372036854775807|\
     XSETID @ 1 ENTRIESADDED 9223372036854775807|XADD @ 2 f v|\
     XREADGROUP GROUP g a NOACK STREAMS @ >|\
     XCLAIM @ g a 0 1 FORCE RETRYCOUNT 9223372036854775807|XCLAIM @ g b 0 1",
    // PFADD fails after it has changed a register.
    "PFADD @|SETRANGE @ 16 _|PFADD @ b c d e f g h i j k",
];

#[test]
fn rare_sequences_reach_the_replica_and_the_files() {
    let mut shard = Shard::start("rare sequences".into(), [&[], SMALL_ENCODINGS]);
    for (number, sequence) in RARE_SEQUENCES.iter().enumerate() {
        let sequence = sequence.replace('@', &format!("key{number}-"));
        let replies = shard.run(&sequence.split('|').map(words).collect::<Vec<_>>());
        let fails = sequence.starts_with("PFADD");
        assert_eq!(replies.iter().any(Reply::is_error), fails, "{sequence}: {replies:?}");
    }
    shard.check_replica();
    shard.check_files("no");
    shard.check_restarted_replica();
}

/// A command removes only some hundred expired fields by itself. The other expired fields are still
/// stored, and a replica does not know that they have expired.
#[test]
fn writes_to_hashes_with_many_expired_fields_reach_the_replica() {
    let mut shard = Shard::start("many expired fields".into(), [&[], &[]]);
    let names: Vec<_> = (0..700).map(|number| format!("f{number}")).collect();
    let (fields, pairs) = (names.join(" "), names.join(" 1 ") + " 1");
    for key in ["set", "persist", "sort"] {
        shard.run(&[
            words(&format!("HSET {key} {pairs} last 1")),
            words(&format!("EXPIRE {key} 10000")),
            words(&format!("HPEXPIRE {key} 1 FIELDS 700 {fields}")),
        ]);
    }
    let expire = |key| words(&format!("HPEXPIRE {key} 20 FIELDS 1 last"));
    shard.run(
        &[vec![words("MULTI")], ["set", "persist", "sort"].map(expire).into(), vec![words("EXEC")]]
            .concat(),
    );
    shard.run(&[words("SET clock 1 PX 20")]);
    wait_until("the fields expire", || shard.client.run("EXISTS clock").int() == 0);
    shard.run(&[
        words(&format!("HSET set {pairs} last 1")),
        words(&format!("HPERSIST persist FIELDS 701 {fields} last")),
        words("RPUSH list sort"),
        words("SORT list BY nosort GET *->last STORE sorted"),
    ]);
    shard.check_replica();
    shard.check_files("yes");
}
