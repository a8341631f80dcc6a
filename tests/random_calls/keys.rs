//! Every key that a handler uses must be among the keys that were found for the request. The node
//! checks this itself (`src/engine/dispatch/audit.rs`). These tests call all commands on a node
//! without sockets, which performs no tasks. So SHUTDOWN, REPLICAOF and similar commands do no
//! harm.

use std::panic::{AssertUnwindSafe, catch_unwind};

use common::Node;
use redis_rust::Config;
use redis_rust::testing::{Command, DetachedNode};

use crate::generator::{Generator, refill, show};

/// The number of calls of a command without keys. Such a command has fewer ways to fail.
const CALLS_WITHOUT_KEYS: u64 = 10;
/// Commands with keys get this many times the calls if their arguments decide where the keys are.
const MOVABLE_KEYS_FACTOR: u64 = 20;

fn call_randomly(command: &'static Command, generator: &mut Generator) -> Result<(), String> {
    let config = Config::default().set("proto-max-bulk-len", "1mb").expect("a directive");
    let mut node = DetachedNode::new(config);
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
            kind.keys.iter().flat_map(|key| refill(kind, key)).for_each(|call| node.run(&call));
        }
        let call = generator.call(command);
        if catch_unwind(AssertUnwindSafe(|| node.run(&call))).is_err() {
            return Err(show(&call));
        }
    }
    Ok(())
}

#[test]
fn handlers_use_only_the_keys_of_their_requests() {
    for seed in crate::seeds(1) {
        let mut generator = Generator::new(seed, 40);
        // The self-test takes long, and has neither keys nor arguments. A backup would create
        // its directory in the repository.
        let commands = crate::commands()
            .filter(|command| !matches!(command.full_name, "pfselftest" | "backup|start"));
        let failed: Vec<_> =
            commands.filter_map(|command| call_randomly(command, &mut generator).err()).collect();
        assert!(failed.is_empty(), "seed {seed}:\n{}", failed.join("\n"));
    }
}

#[test]
fn permissions_apply_to_keys_in_unusual_places() {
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
