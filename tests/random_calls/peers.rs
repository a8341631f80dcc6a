//! A node and a real server get the same random calls. Their replies in RESP2 and RESP3, their
//! keyspace events and their data must be equal, except for the `known_differences`.
//!
//! `REDIS_8` and `VALKEY_9` name the programs. `FUZZ_CALLS` sets the number of calls of each
//! command. `FUZZ_COMMANDS` lists the commands, with commas between them. The default is all
//! commands with keys that Redis 7.2 lacks, or for which it lacks a token.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;
use std::{env, io, process, thread};

use redis_rust::dispatch::Command;
use redis_rust::dispatch::command::{Flags, Group};
use serde_json::Value;

use crate::common::program::{Program, exchange};
use crate::common::{Client, Node, Reply};
use crate::contents::{Contents, DATABASES, pipeline, without_present};
use crate::generator::{Call, Generator, now_ms, refill, show, words};
use crate::known_differences::Case;
use crate::values::KINDS;

/// Both sides start again with new data after this many calls.
const CALLS_PER_EPISODE: usize = 12;
/// The two sides do not run a call at the same moment. So their times may differ by this much.
const SLACK_MS: i64 = 1000;
/// The integers in the replies of these commands depend on the clock.
const CLOCKED: &str = "ttl pttl expiretime pexpiretime httl hpttl hexpiretime hpexpiretime \
                       xreadgroup xpending xinfo|consumers";
const REPORTS_PER_COMMAND_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    Redis,
    Valkey,
}

impl Peer {
    fn variable(self) -> &'static str {
        match self {
            Peer::Redis => "REDIS_8",
            Peer::Valkey => "VALKEY_9",
        }
    }

    /// The value of `notify-keyspace-events`. Expiries are left out, because their moments differ.
    fn events(self) -> &'static str {
        "Eg$lshztn"
    }
}

/// The connections to one of the two servers.
struct Side {
    /// One for RESP2, and one for RESP3.
    callers: [Client; 2],
    reader: Client,
    subscriber: Client,
}

impl Side {
    fn connect(address: SocketAddr, peer: Peer) -> Side {
        let [resp2, resp3, mut reader, mut subscriber] = [(); 4].map(|()| Client::connect(address));
        for (name, value) in [
            ("notify-keyspace-events", peer.events()),
            ("proto-max-bulk-len", "1mb"),
            // The order of the elements is only defined for the small encodings.
            ("hash-max-listpack-value", "10000"),
            ("zset-max-listpack-value", "10000"),
        ] {
            assert_eq!(reader.call(&["CONFIG", "SET", name, value]), Reply::ok(), "{name}");
        }
        subscriber.run("PSUBSCRIBE *");
        Side { callers: [resp2, resp3.resp3()], reader, subscriber }
    }

    /// Returns the reply to a call, and its events.
    fn run(&mut self, step: &Step) -> (Reply, Vec<String>) {
        let caller = &mut self.callers[usize::from(step.is_resp3)];
        let reply = if step.command.flags.contains(Flags::BLOCKING) {
            // No command waits in a transaction.
            let replies = pipeline(caller, &[words("MULTI"), step.call.clone(), words("EXEC")]);
            if replies[1].is_error() { replies[1].clone() } else { replies[2].items()[0].clone() }
        } else {
            caller.call(&step.call)
        };
        (reply, self.events())
    }

    fn events(&mut self) -> Vec<String> {
        self.subscriber.send_line("PING");
        let messages = std::iter::repeat_with(|| self.subscriber.read());
        let events = messages.take_while(|message| message.items()[0] != Reply::from("pong"));
        events.map(|event| format!("{} {}", event.items()[2], event.items()[3])).collect()
    }
}

struct Step {
    command: &'static Command,
    call: Call,
    is_resp3: bool,
}

enum Verdict {
    Equal,
    /// The sides may have different data from now on, and this is no fault.
    Parted,
    Known,
    /// Contains a description.
    Different(String),
}

struct Comparison {
    peer: Peer,
    /// Our node, and the real server.
    sides: [Side; 2],
    generator: Generator,
    /// The commands with keys that both sides have.
    commands: Vec<&'static Command>,
}

/// The results for one command.
#[derive(Default)]
struct Tally {
    calls: u64,
    succeeded: u64,
    known: u64,
    different: u64,
    /// The calls that lead to a difference, by its description.
    reports: BTreeMap<String, String>,
}

impl Comparison {
    fn new(peer: Peer, addresses: [SocketAddr; 2]) -> Comparison {
        let mut sides = addresses.map(|address| Side::connect(address, peer));
        let mut generator = Generator::new(crate::seeds(1).start, 8);
        let mut commands = Vec::new();
        for command in crate::commands().filter(|command| command.may_have_keys()) {
            let docs = sides[1].reader.call(&["COMMAND", "DOCS", command.full_name]);
            if !docs.items().is_empty() {
                generator.restrict(command, &tokens_in_docs(&docs));
                commands.push(command);
            }
        }
        Comparison { peer, sides, generator, commands }
    }

    fn chosen_commands(&self) -> Vec<&'static Command> {
        let (names, old) = (env::var("FUZZ_COMMANDS"), descriptions_of_7_2());
        let is_chosen = |command: &&Command| match (&names, old.get(command.full_name)) {
            (Ok(names), _) => names.split(',').any(|name| name == command.full_name),
            (_, None) => true,
            (_, Some(old)) => {
                let is_new = |token: &&str| !old.contains(&format!("\"token\":\"{token}\""));
                self.generator.keywords(command).iter().any(is_new)
            }
        };
        self.commands.iter().copied().filter(is_chosen).collect()
    }

    /// Fills both sides with new data, and makes calls until the sides differ.
    fn episode(&mut self, command: &'static Command, tally: &mut Tally) {
        let filling = self.filling(command);
        self.fill(&filling);
        let mut steps = Vec::new();
        for _ in 0..CALLS_PER_EPISODE {
            let step = self.next_step(command);
            let is_subject = step.command.full_name == command.full_name;
            let (succeeded, verdict) = self.compare(&step);
            steps.push(step);
            tally.calls += u64::from(is_subject);
            tally.succeeded += u64::from(is_subject && succeeded);
            match verdict {
                Verdict::Equal => continue,
                Verdict::Known if is_subject => tally.known += 1,
                Verdict::Different(description) if is_subject && self.recurs(&filling, &steps) => {
                    tally.different += 1;
                    let calls = filling.iter().chain(steps.iter().map(|step| &step.call));
                    let calls = calls.filter(|call| call[0] != b"DEL").map(show);
                    tally.reports.insert(description, calls.collect::<Vec<_>>().join("\n"));
                }
                _ => {}
            }
            return;
        }
    }

    /// Returns calls that fill most keys of a command. Some keys get a wrong type.
    fn filling(&mut self, command: &Command) -> Vec<Call> {
        let kind = self.generator.kind_for(command);
        let mut calls = vec![words("FLUSHALL")];
        for key in kind.keys {
            match self.generator.below(10) {
                0 => {}
                1 => calls.extend(refill(self.generator.pick(&KINDS[..5]), key)),
                _ => calls.extend(refill(kind, key)),
            }
        }
        calls
    }

    fn fill(&mut self, calls: &[Call]) {
        for side in &mut self.sides {
            pipeline(&mut side.callers[0], calls);
            side.events();
        }
    }

    /// Returns a call of the command, or sometimes another write that varies its data.
    fn next_step(&mut self, mut command: &'static Command) -> Step {
        if command.group != Group::Generic && self.generator.chance(25) {
            let is_related = |other: &&Command| {
                other.group == command.group && other.flags.contains(Flags::WRITE)
            };
            let related: Vec<_> = self.commands.iter().copied().filter(is_related).collect();
            command = related.get(self.generator.below(related.len().max(1))).unwrap_or(&command);
        }
        Step { command, call: self.generator.call(command), is_resp3: self.generator.chance(50) }
    }

    /// Runs a call on both sides. Also returns whether our node has accepted the call.
    fn compare(&mut self, step: &Step) -> (bool, Verdict) {
        let [(ours, our_events), (theirs, their_events)] =
            self.sides.each_mut().map(|side| side.run(step));
        let Step { command, call, .. } = step;
        let verdict = if !are_alike(command, &ours, &theirs) {
            Verdict::Different(format!("ours:   {ours}\ntheirs: {theirs}"))
        } else if our_events != their_events {
            Verdict::Different(format!("our events:   {our_events:?}\ntheirs: {their_events:?}"))
        } else if command.flags.contains(Flags::WRITE) {
            self.compare_data()
        } else {
            Verdict::Equal
        };
        let case = Case { peer: self.peer, command, call, ours: &ours, theirs: &theirs };
        let is_known = matches!(verdict, Verdict::Different(_)) && case.is_known();
        (!ours.is_error(), if is_known { Verdict::Known } else { verdict })
    }

    fn compare_data(&mut self) -> Verdict {
        let [ours, theirs] = self.sides.each_mut().map(|side| Contents::of(&mut side.reader));
        let soon_ms = now_ms() + 2 * SLACK_MS;
        match ours.difference(&theirs, SLACK_MS) {
            Some((_, description)) => Verdict::Different(format!("data in {description}")),
            None if ours.expires_before(soon_ms) || theirs.expires_before(soon_ms) => {
                Verdict::Parted
            }
            None => Verdict::Equal,
        }
    }

    /// Whether the sides differ again when the steps are repeated. Two calls may fall into the same
    /// millisecond on one side only, so the repetition has pauses.
    fn recurs(&mut self, filling: &[Call], steps: &[Step]) -> bool {
        self.fill(filling);
        let mut verdicts = steps.iter().map(|step| {
            thread::sleep(Duration::from_millis(5));
            self.compare(step).1
        });
        let first = verdicts.find(|verdict| !matches!(verdict, Verdict::Equal));
        matches!(first, Some(Verdict::Different(_)))
    }
}

/// Whether two replies are equal, except for what depends on the clock.
fn are_alike(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let all_alike = |ours: &[Reply], theirs: &[Reply]| {
        ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(a, b)| are_alike(command, a, b))
    };
    match (ours, theirs) {
        _ if ours == theirs => true,
        (Reply::Array(ours), Reply::Array(theirs)) => all_alike(ours, theirs),
        (Reply::Map(ours), Reply::Map(theirs)) => {
            let [ours, theirs] = [ours, theirs]
                .map(|pairs| Vec::from_iter(pairs.iter().cloned().flat_map(<[Reply; 2]>::from)));
            all_alike(&ours, &theirs)
        }
        (&Reply::Int(ours @ 0..), &Reply::Int(theirs @ 0..))
            if CLOCKED.split(' ').any(|name| name == command.full_name) =>
        {
            (ours - theirs).abs() <= SLACK_MS
        }
        _ => without_present(&ours.to_string()) == without_present(&theirs.to_string()),
    }
}

/// Returns all tokens in a reply to COMMAND DOCS.
fn tokens_in_docs(docs: &Reply) -> BTreeSet<String> {
    let Reply::Array(items) = docs else { return BTreeSet::new() };
    let named = items.chunks_exact(2).filter(|pair| pair[0] == Reply::from("token"));
    let tokens = named.map(|pair| pair[1].text().to_ascii_uppercase());
    tokens.chain(items.iter().flat_map(tokens_in_docs)).collect()
}

/// Returns the arguments of each command of Redis 7.2 as JSON text, by full name.
fn descriptions_of_7_2() -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for line in include_str!("../data/commands-7.2.jsonl").lines() {
        let command: Value = serde_json::from_str(line).expect("a JSON object per line");
        for one in command["subcommands"].as_array().into_iter().flatten().chain([&command]) {
            all.insert(one["name"].as_str().expect("a name").into(), one["arguments"].to_string());
        }
    }
    all
}

fn compare_with(peer: Peer) {
    let Some(path) = env::var_os(peer.variable()).filter(|path| !path.is_empty()) else {
        // The test harness would hide the output of `eprintln`.
        let _ = writeln!(io::stderr(), "skipped: {} names no server", peer.variable());
        return;
    };
    let (dir, databases) = (tempfile::tempdir().expect("a directory"), DATABASES.to_string());
    let is_ready = |it: &Program| exchange(it.address(), "QUIT\r\n").is_some();
    let options = ["--save", "", "--databases", &databases];
    let server = Program::launch(&mut process::Command::new(path), dir.path(), &options, is_ready);
    let server = server.expect("the real server starts");
    let node = Node::configured(&[("save", ""), ("databases", &databases)]);
    let mut comparison = Comparison::new(peer, [node.address(), server.address()]);
    let mut reports = Vec::new();
    for command in comparison.chosen_commands() {
        let mut tally = Tally::default();
        while tally.calls < crate::setting("FUZZ_CALLS", 60)
            && tally.reports.len() < REPORTS_PER_COMMAND_MAX
        {
            comparison.episode(command, &mut tally);
        }
        let Tally { calls, succeeded, known, different, .. } = tally;
        println!(
            "{peer:?} {}: {calls} calls, {succeeded} without an error, {known} known differences, \
             {different} others",
            command.full_name
        );
        reports.extend(tally.reports.iter().map(|(what, calls)| format!("{calls}\n{what}")));
    }
    let lines = reports.iter().flat_map(|report| report.lines().chain([""]));
    let lines: Vec<String> = lines.map(|line| line.chars().take(400).collect()).collect();
    assert!(reports.is_empty(), "differences from {peer:?}:\n\n{}", lines.join("\n"));
}

#[test]
fn new_commands_behave_as_in_redis_8() {
    compare_with(Peer::Redis);
}

#[test]
fn new_commands_behave_as_in_valkey_9() {
    compare_with(Peer::Valkey);
}
