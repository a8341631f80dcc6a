//! The comparison for the new commands without keys. Their replies contain times,
//! addresses and cursors, so each command says which part of its effect both sides must share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::{env, iter};

use common::{Client, Reply, wait_until};
use redis_rust::testing::Command;

use super::{Peer, launch, tokens_in_docs};
use crate::contents::{bytes, pipeline};
use crate::generator::{Call, Generator, show, words};
use crate::known_differences::{Aspect, Case};

const CALLS_PER_EPISODE: usize = 20;
const REPORTS_PER_COMMAND_MAX: usize = 8;

/// The first commands of the connections that the filters of CLIENT choose from. The first
/// connection sends the calls.
const CLIENTS: [&[&str]; 5] = [
    &["CLIENT SETNAME caller"],
    &["CLIENT SETNAME a", "AUTH alice x", "CLIENT SETINFO LIB-NAME a", "CLIENT NO-EVICT ON"],
    &["CLIENT SETNAME b", "SELECT 1", "CLIENT SETINFO LIB-VER b", "CLIENT CAPA redirect"],
    &["CLIENT SETNAME c", "CLIENT SETINFO LIB-NAME b", "SUBSCRIBE news"],
    &["CLIENT NO-TOUCH ON", "CLIENT TRACKING ON"],
];
/// The hash tags belong to the slots 0, 3300 and 15495.
const KEYS: &[&str] = &[
    "FLUSHALL",
    "MSET {06S}a 1 {06S}b 2",
    "RPUSH {b}list 1",
    "HSET {b}hash a 1",
    "MSET b 1 {b}1 2",
    "SADD a 1",
];
const LOGS: &[&str] = &[
    "CONFIG SET commandlog-execution-slower-than 0 commandlog-request-larger-than 50",
    "CONFIG SET commandlog-reply-larger-than -1",
];

/// Commands that share a state, and are called in a random order.
struct Subject {
    peers: &'static [Peer],
    commands: &'static str,
    /// The ranges of slots of the node. `None` without a cluster.
    slots: Option<&'static str>,
    /// The calls before each episode.
    filling: &'static [&'static str],
    /// Sends a call, and returns what can be compared of its effect.
    run: fn(&mut Side, &Call) -> Reply,
}

const BOTH: &[Peer] = &[Peer::Redis, Peer::Valkey];
const REDIS: &[Peer] = &[Peer::Redis];
const VALKEY: &[Peer] = &[Peer::Valkey];
const FEW_SLOTS: Option<&str> = Some("0 3 3300 3300 15495 15495");

const SUBJECTS: &[Subject] = &[
    Subject {
        peers: REDIS,
        commands: "hotkeys|start hotkeys|stop hotkeys|get hotkeys|reset",
        slots: FEW_SLOTS,
        filling: &[],
        run: hot_keys,
    },
    Subject {
        peers: VALKEY,
        commands: "commandlog|get commandlog|len commandlog|reset",
        slots: None,
        filling: LOGS,
        run: command_log,
    },
    Subject {
        peers: BOTH,
        commands: "cluster|slot-stats",
        slots: FEW_SLOTS,
        filling: KEYS,
        run: Side::call,
    },
    Subject {
        peers: VALKEY,
        commands: "cluster|flushslot",
        slots: FEW_SLOTS,
        filling: KEYS,
        run: flush,
    },
    Subject {
        peers: REDIS,
        commands: "trimslots",
        slots: Some("3300 3300"),
        filling: KEYS,
        run: flush,
    },
    Subject {
        peers: VALKEY,
        commands: "clusterscan",
        slots: Some("0 16383"),
        filling: KEYS,
        run: whole_scan,
    },
    Subject { peers: VALKEY, commands: "client|list", slots: None, filling: &[], run: list },
    Subject { peers: BOTH, commands: "client|kill", slots: None, filling: &[], run: kill },
    Subject { peers: VALKEY, commands: "client|capa", slots: None, filling: &[], run: capa },
    Subject {
        peers: VALKEY,
        commands: "script|show",
        slots: None,
        filling: &["SCRIPT LOAD return(1)"],
        run: Side::call,
    },
];

/// The connections to one of the two servers.
struct Side {
    address: SocketAddr,
    clients: Vec<Client>,
    /// The values of words such as `@id1`, which stands for the ID of the second connection.
    facts: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Side {
    fn open(address: SocketAddr, subject: &Subject) -> Side {
        let mut side = Side { address, clients: Vec::new(), facts: BTreeMap::new() };
        side.clients = vec![side.connect(0)];
        side.clients[0].run("ACL SETUSER alice on nopass +@all");
        if let Some(slots) = subject.slots {
            let caller = &mut side.clients[0];
            assert_eq!(caller.run(&format!("CLUSTER ADDSLOTSRANGE {slots}")), Reply::ok());
            wait_until("the cluster is up", || caller.ask("CLUSTER INFO").contains("state:ok"));
        }
        for number in 1..CLIENTS.len() {
            let client = side.connect(number);
            side.clients.push(client);
        }
        side
    }

    fn connect(&mut self, number: usize) -> Client {
        let mut client = Client::connect(self.address);
        let line = client.run("CLIENT INFO").text();
        for name in ["id", "addr", "laddr"] {
            self.facts.insert(format!("@{name}{number}").into(), field_of(&line, name).into());
        }
        CLIENTS[number].iter().for_each(|line| _ = client.run(line));
        client
    }

    fn call(&mut self, call: &Call) -> Reply {
        let call: Vec<_> = call.iter().map(|word| self.facts.get(word).unwrap_or(word)).collect();
        match self.clients[0].call(&call) {
            Reply::Error(text) => Reply::Error(self.without_facts(text)),
            reply => reply,
        }
    }

    fn without_facts(&self, text: String) -> String {
        let quoted = |word: &[u8]| format!("'{}'", word.escape_ascii());
        self.facts
            .iter()
            .fold(text, |text, (name, fact)| text.replace(&quoted(fact), &quoted(name)))
    }
}

/// Returns a field of a line of CLIENT LIST.
fn field_of<'l>(line: &'l str, name: &str) -> &'l str {
    let mut fields = line.split_whitespace().filter_map(|field| field.split_once('='));
    fields.find(|field| field.0 == name).expect("a field").1
}

/// Keeps the names of all fields, the settings, and the ranking by bytes if it has all commands.
fn hot_keys(side: &mut Side, call: &Call) -> Reply {
    side.call(&words("SET b 1"));
    let reply = side.call(call);
    let Reply::Array(recordings) = &reply else { return reply };
    let fields = recordings[0].items();
    let has_all = fields[2..4] == [Reply::from("sample-ratio"), Reply::Int(1)];
    let shared = fields.chunks(2).flat_map(|pair| match pair[0].text().as_str() {
        "tracking-active" | "sample-ratio" | "selected-slots" => pair,
        "by-net-bytes" if has_all => pair,
        _ => &pair[..1],
    });
    Reply::Array(shared.cloned().collect())
}

/// Keeps the arguments and the client's name of each entry.
fn command_log(side: &mut Side, call: &Call) -> Reply {
    match side.call(call) {
        Reply::Array(entries) => {
            let shared = entries.iter().flat_map(|it| [&it.items()[3], &it.items()[5]]);
            Reply::Array(shared.cloned().collect())
        }
        reply => reply,
    }
}

fn sorted(mut keys: Vec<Reply>) -> Reply {
    keys.sort_by_key(bytes);
    Reply::Array(keys)
}

/// Returns the remaining keys.
fn flush(side: &mut Side, call: &Call) -> Reply {
    let reply = side.call(call);
    if reply.is_error() { reply } else { sorted(side.call(&words("KEYS *")).items().to_vec()) }
}

/// Follows the cursors, and returns all keys.
fn whole_scan(side: &mut Side, call: &Call) -> Reply {
    let (mut call, mut keys) = (call.clone(), Vec::new());
    loop {
        let reply = side.call(&call);
        let Reply::Array(parts) = reply else { return reply };
        keys.extend_from_slice(parts[1].items());
        call[1] = bytes(&parts[0]);
        if call[1] == b"0" {
            return sorted(keys);
        }
    }
}

/// Returns the names of the listed clients.
fn list(side: &mut Side, call: &Call) -> Reply {
    let reply = side.call(call);
    if reply.is_error() {
        return reply;
    }
    Reply::Array(reply.text().lines().map(|line| Reply::from(field_of(line, "name"))).collect())
}

/// Returns the reply, and the numbers of the closed connections. Replaces these connections.
fn kill(side: &mut Side, call: &Call) -> Reply {
    let reply = side.call(call);
    if reply.is_error() {
        return reply;
    }
    let is_closed = |&number: &usize| side.clients[number].query(&["PING"]).is_err();
    let closed: Vec<_> = (0..CLIENTS.len()).filter(is_closed).collect();
    closed.iter().for_each(|&number| side.clients[number] = side.connect(number));
    let numbers = closed.into_iter().map(|number| Reply::Int(number as i64));
    Reply::Array(iter::once(reply).chain(numbers).collect())
}

/// Returns the capabilities of a new connection after the call.
fn capa(side: &mut Side, call: &Call) -> Reply {
    side.clients[0] = side.connect(0);
    let reply = side.call(call);
    let line = side.call(&words("CLIENT INFO")).text();
    if reply.is_error() { reply } else { Reply::from(field_of(&line, "capa")) }
}

/// The results for one command.
#[derive(Default)]
struct Tally {
    calls: u64,
    succeeded: u64,
    known: u64,
    reports: Vec<String>,
}

/// Returns the reports of the differences.
fn compare(subject: &Subject, peer: Peer, program: &Path) -> Vec<String> {
    let mode = if subject.slots.is_some() { "yes" } else { "no" };
    let options = ["--cluster-enabled", mode, "--cluster-require-full-coverage", "no"];
    let programs = [Path::new(env!("CARGO_BIN_EXE_redis-rust")), program];
    let servers = programs.map(|program| launch(program, &options));
    let mut sides = servers.each_ref().map(|(server, _)| Side::open(server.address(), subject));
    let mut generator = Generator::new(crate::seeds(1).start, 8);
    generator.option_percent = if subject.commands == "client|list" { 6 } else { 40 };
    let is_chosen = |it: &&Command| subject.commands.split(' ').any(|name| name == it.full_name);
    let mut tallies: Vec<_> =
        crate::commands().filter(is_chosen).map(|it| (it, Tally::default())).collect();
    for (command, _) in &tallies {
        let docs = sides[1].call(&words(&format!("COMMAND DOCS {}", command.full_name)));
        generator.restrict(command, &tokens_in_docs(&docs));
    }
    let filling: Vec<_> = subject.filling.iter().map(|line| words(line)).collect();
    for done in 0.. {
        let has_enough = |tally: &Tally| tally.calls >= crate::setting("FUZZ_CALLS", 100);
        if tallies.iter().all(|(_, tally)| has_enough(tally))
            || tallies.iter().any(|(_, tally)| tally.reports.len() >= REPORTS_PER_COMMAND_MAX)
        {
            break;
        }
        if done % CALLS_PER_EPISODE == 0 {
            sides.iter_mut().for_each(|side| _ = pipeline(&mut side.clients[0], &filling));
        }
        let chosen = generator.below(tallies.len());
        let (command, tally) = &mut tallies[chosen];
        let call = &generator.call(command);
        let [ours, theirs] = &sides.each_mut().map(|side| (subject.run)(side, call));
        tally.count(&Case { peer, aspect: Aspect::Reply, command, call, ours, theirs });
    }
    for (command, Tally { calls, succeeded, known, reports }) in &tallies {
        println!(
            "{peer:?} {}: {calls} calls, {succeeded} without an error, {known} known differences, \
             {} others",
            command.full_name,
            reports.len()
        );
    }
    tallies.into_iter().flat_map(|(_, tally)| tally.reports).collect()
}

impl Tally {
    fn count(&mut self, case: &Case<'_>) {
        let Case { call, ours, theirs, .. } = case;
        self.calls += 1;
        self.succeeded += u64::from(!ours.is_error());
        if ours != theirs && case.is_known() {
            self.known += 1;
        } else if ours != theirs {
            self.reports.push(format!("{}\nours:   {ours}\ntheirs: {theirs}", show(call)));
        }
    }
}

fn compare_with(peer: Peer) {
    let Some(program) = peer.program() else { return };
    let names = env::var("FUZZ_COMMANDS").ok();
    let is_chosen = |subject: &&Subject| {
        let has = |name| subject.commands.split(' ').any(|own| own == name);
        subject.peers.contains(&peer) && names.as_ref().is_none_or(|it| it.split(',').any(has))
    };
    let chosen = SUBJECTS.iter().filter(is_chosen);
    peer.assert_no_reports(&Vec::from_iter(chosen.flat_map(|it| compare(it, peer, &program))));
}

#[test]
fn new_commands_behave_as_in_redis_8() {
    compare_with(Peer::Redis);
}

#[test]
fn new_commands_behave_as_in_valkey_9() {
    compare_with(Peer::Valkey);
}
