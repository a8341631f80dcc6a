//! Every key that a handler uses must be among the keys that were found for the request. The node
//! checks this itself (`src/dispatch/audit.rs`). These tests call all commands on a node without
//! sockets, which performs no tasks. So SHUTDOWN, REPLICAOF and similar commands do no harm.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redis_rust::clients::client::ClientFlags;
use redis_rust::clients::{Client, ClientId};
use redis_rust::core::{Core, Now};
use redis_rust::dispatch::declare::*;
use redis_rust::dispatch::{Context, Table, execute};
use redis_rust::keyspace::Free;
use redis_rust::resp::{Error, OwnedArgs};
use redis_rust::{Config, commands};

use crate::common::Node;
use crate::generator::{Call, Generator, now_ms, refill, show, words};

/// The number of calls of a command without keys. Such a command has fewer ways to fail.
const CALLS_WITHOUT_KEYS: u64 = 10;
/// Commands with keys get this many times the calls if their arguments decide where the keys are.
const MOVABLE_KEYS_FACTOR: u64 = 20;

struct Bench {
    core: Core,
    table: &'static Table,
    clients: u64,
}

impl Bench {
    fn new(table: &'static Table) -> Self {
        // Otherwise a node of another test would choose the seed while this node has keys.
        redis_rust::base::hash::choose_seed(None);
        let config = Config::default().set("proto-max-bulk-len", "1mb").expect("a directive");
        let now = Now::at(now_ms() as u64 * 1000);
        Bench { core: Core::new(config, table.full_names(), now), table, clients: 0 }
    }

    /// Runs a call for a new client, because a command may change the state of its client.
    fn run(&mut self, call: &Call) {
        self.clients += 1;
        let mut client = Client::new(ClientId(self.clients), 0, 0);
        client.flags |= ClientFlags::AUTHENTICATED | ClientFlags::ALL_RIGHTS;
        let args = OwnedArgs::from_parts(call.iter().map(Vec::as_slice));
        let request = execute::Request::new(&self.core, self.table, args.args());
        execute::process(&mut self.core, &mut client, self.table, None, &request);
    }

    fn panics(&mut self, call: &Call) -> bool {
        catch_unwind(AssertUnwindSafe(|| self.run(call))).is_err()
    }
}

fn call_randomly(command: &'static Command, generator: &mut Generator) -> Result<(), String> {
    let mut bench = Bench::new(commands::table(&Config::default()).expect("a table"));
    let rounds = crate::setting("FUZZ_ROUNDS", 40);
    let calls = match command.may_have_keys() {
        _ if command.syntax.is_empty() => 1,
        false => CALLS_WITHOUT_KEYS,
        true if command.keys.len() > 1 || command.legacy_range.first == 0 => {
            rounds * MOVABLE_KEYS_FACTOR
        }
        true => rounds,
    };
    for number in 0..calls {
        if number % 10 == 0 {
            let kind = generator.kind_for(command);
            kind.keys.iter().flat_map(|key| refill(kind, key)).for_each(|call| bench.run(&call));
        }
        let call = generator.call(command);
        if bench.panics(&call) {
            return Err(show(&call));
        }
    }
    Ok(())
}

#[test]
fn handlers_use_only_the_keys_of_their_requests() {
    for seed in crate::seeds(1) {
        let mut generator = Generator::new(seed, 40);
        // The self-test takes long, and has neither keys nor arguments.
        let commands = crate::commands().filter(|command| command.full_name != "pfselftest");
        let failed: Vec<_> =
            commands.filter_map(|command| call_randomly(command, &mut generator).err()).collect();
        assert!(failed.is_empty(), "seed {seed}:\n{}", failed.join("\n"));
    }
}

#[test]
fn rights_apply_to_keys_in_unusual_places() {
    let node = Node::start();
    let mut client = node.connect();
    client.expect(&[("ACL SETUSER default resetkeys ~l* ~by ~st* ~keys", "OK")]);
    for line in [
        "SORT list STORE by STORE private",
        "SORT list STORE limit STORE private",
        "XREADGROUP NOACK GROUP g streams streams private >",
        "XREADGROUP GROUP g alice GROUP g streams STREAMS private >",
        "GEORADIUS list 1 1 5 km STORE store STOREDIST private",
        "MIGRATE 127.0.0.1 0  0 1 AUTH2 keys keys KEYS private",
        "PFMERGE private",
    ] {
        assert_eq!(client.run(line).error(), "NOPERM No permissions to access a key", "{line}");
    }
}

#[test]
fn a_handler_that_uses_another_key_is_noticed() {
    fn read(ctx: &mut Context<'_>) -> Result<(), Error> {
        let key = ctx.key(2);
        ctx.core.keyspace.lookup_read(0, &key);
        Ok(())
    }
    fn change(ctx: &mut Context<'_>) -> Result<(), Error> {
        let key = ctx.key(2);
        ctx.core.keyspace.set_int(0, &key, 1);
        Ok(())
    }
    fn flush(ctx: &mut Context<'_>) -> Result<(), Error> {
        ctx.core.keyspace.flush(None, Free::Now);
        Ok(())
    }
    const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
    const COMMANDS: &[Command] = &[
        Command::new("read", 3, read).keys(READ_KEY),
        Command::new("change", 3, change).keys(&[KeySpec::key(1, &[OW, UPDATE])]),
        Command::new("change-read", 3, change).keys(READ_KEY).flags(&[READS_OTHER_KEYS]),
        Command::new("flush", 1, flush),
    ];
    let table = Table::new(&[COMMANDS]).leak();
    for (line, is_wrong) in [
        ("read a a", false),
        ("read a b", true),
        ("change a a", false),
        ("change a b", true),
        ("change-read a a", true),
        ("flush", true),
    ] {
        assert_eq!(Bench::new(table).panics(&words(line)), is_wrong, "{line}");
    }
}
