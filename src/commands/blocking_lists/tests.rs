//! Tests of blocking commands, without sockets and with a simulated clock. They test the order in
//! which clients are served, the deadline of a command that blocks again, and all ways to end a
//! wait.

use std::sync::LazyLock;

use base::resp::{Error, OwnedArgs, cursor};
use clients::client::ClientFlags;
use clients::{Client, ClientId};
use config::Config;
use engine::core::{Core, Now, Task};
use engine::dispatch::blocked::{WaitEnd, serve_ready_keys, time_out, unblock};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, Table, execute};
use storage::keyspace::waiting::WaitFor;
use storage::value::ValueRef;

use crate::families;

const START_MS: u64 = 1_000_000;

/// WAITLEN key len timeout: waits until the list has `len` elements. It is retried on each push.
fn waitlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    let wanted = cursor::parse_i64(ctx.args.at(2))?;
    let deadline = ctx.parse_timeout_s(ctx.args.at(3))?;
    let found = ctx.core.keyspace.lookup_read(ctx.client.db, &ctx.key(1));
    let len = found.map_or(0, |record| match record.value() {
        ValueRef::List(list) => list.len() as i64,
        _ => 0,
    });
    if len >= wanted {
        ctx.client.reply.int(len);
    } else {
        ctx.block_on(1..2, WaitFor::List, deadline);
    }
    Ok(())
}

const WAITLEN: &[Command] = &[Command::new("waitlen", 4, waitlen).keys(&[KeySpec::key(1, &[RO])])];

struct Node {
    core: Core,
    table: &'static Table,
    now: Now,
}

impl Node {
    fn new() -> Node {
        static TABLE: LazyLock<Table> =
            LazyLock::new(|| Table::new(&[&families()[..], &[WAITLEN]].concat()));
        let table = &*TABLE;
        let now = Now::at(START_MS * 1000);
        Node {
            core: Core::new(Config::default(), table.full_names(), crate::PLUGINS, now),
            table,
            now,
        }
    }

    fn connect(&mut self) -> ClientId {
        let token = self.core.clients.add(START_MS);
        let client = self.core.clients.get_mut(token).expect("the client was just added");
        client.flags |= ClientFlags::AUTHENTICATED;
        client.id
    }

    /// Runs a command like the node does, then serves the clients that the command unblocks.
    fn send(&mut self, id: ClientId, line: &str) {
        let args = OwnedArgs::from_parts(line.split(' ').map(str::as_bytes));
        let mut client = self.core.clients.take_by_id(id).expect("the client is connected");
        assert!(client.accepts_requests());
        // After a slow command, the node has read the real clock.
        self.core.set_now(self.now);
        let request = execute::Request::new(&self.core, self.table, args.args());
        execute::process(&mut self.core, &mut client, self.table, None, &request);
        self.core.clients.put_back(client);
        serve_ready_keys(&mut self.core, self.table);
    }

    /// Returns the output for a client since the last call.
    fn read(&mut self, id: ClientId) -> String {
        let client = self.core.clients.by_id_mut(id).expect("the client is connected");
        let output = &mut client.reply.output;
        let text = String::from_utf8_lossy(output.tail()).into_owned();
        output.clear();
        text.replace("\r\n", " ").trim_end().into()
    }

    fn waits(&self, id: ClientId) -> bool {
        self.core.clients.by_id(id).is_some_and(|client| client.blocked.is_some())
    }

    fn calls(&mut self, name: &[u8]) -> (u64, u64, u64) {
        let id = self.table.by_name(name).expect("the command exists").id;
        let stats = self.core.stats.command(id);
        (stats.calls, stats.rejected, stats.failed)
    }
}

#[test]
fn a_push_does_not_visit_all_blocked_clients() {
    // If each push visited all blocked clients, this test would take very long.
    const CLIENTS: usize = 30_000;
    let mut node = Node::new();
    let ids: Vec<ClientId> = (0..CLIENTS).map(|_| node.connect()).collect();
    for &id in &ids {
        node.send(id, "BLPOP k other k 0");
    }
    assert_eq!(node.core.keyspace.effects.waiting.keys(), (2, 0));
    let pusher = node.connect();
    for (n, &id) in ids.iter().enumerate() {
        node.send(pusher, &format!("RPUSH k {n}"));
        assert_eq!(node.read(id), format!("*2 $1 k ${} {n}", n.to_string().len()));
        assert!(matches!(node.core.take_tasks()[..], [Task::Unblocked(served)] if served == id));
    }
    assert_eq!(node.core.keyspace.effects.waiting.keys(), (0, 0));
    assert_eq!(node.calls(b"blpop"), (CLIENTS as u64, 0, 0));
}

#[test]
fn a_client_that_blocks_again_keeps_its_deadline_and_queues_last() {
    let mut node = Node::new();
    let [choosy, modest, patient, pusher] = [(); 4].map(|()| node.connect());
    node.send(choosy, "WAITLEN k 3 0.5");
    node.send(modest, "BLPOP k 0");
    node.send(patient, "BLPOP k 0");
    node.now = Now::at((START_MS + 400) * 1000);
    node.send(pusher, "RPUSH k a");
    assert!(node.waits(choosy) && !node.waits(modest) && node.waits(patient));
    // `patient` is first in the queue now. It leaves two elements, too few for `choosy`.
    node.send(pusher, "RPUSH k a b c");
    assert!(node.waits(choosy) && !node.waits(patient));
    assert_eq!(node.calls(b"waitlen"), (0, 0, 0));
    time_out(&mut node.core, node.table, START_MS + 500);
    assert!(node.waits(choosy));
    time_out(&mut node.core, node.table, START_MS + 501);
    assert_eq!((node.waits(choosy), node.read(choosy)), (false, "*-1".into()));
    assert_eq!(node.calls(b"waitlen"), (1, 0, 0));
    assert_eq!(node.core.clients.deadline_count(), 0);
}

#[test]
fn a_client_that_lost_its_authentication_gets_an_error() {
    let mut node = Node::new();
    let [refused, served, pusher] = [(); 3].map(|()| node.connect());
    node.send(refused, "BLPOP k 0");
    node.send(served, "BLPOP k 0");
    let client = node.core.clients.by_id_mut(refused).expect("the client is connected");
    client.flags -= ClientFlags::AUTHENTICATED;
    node.send(pusher, "RPUSH k a");
    assert_eq!(node.read(refused), "-NOAUTH Authentication required.");
    assert_eq!(node.read(served), "*2 $1 k $1 a");
    assert_eq!(node.calls(b"blpop"), (1, 1, 0));
}

#[test]
fn a_client_that_will_be_closed_gets_no_element() {
    let mut node = Node::new();
    let [closing, served, pusher] = [(); 3].map(|()| node.connect());
    node.send(closing, "BLPOP k 9");
    node.send(served, "BLPOP k 0");
    let client = node.core.clients.by_id_mut(closing).expect("the client is connected");
    client.flags |= ClientFlags::CLOSE_ASAP;
    let token = client.token;
    node.send(pusher, "RPUSH k a");
    assert_eq!((node.read(closing), node.read(served)), (String::new(), "*2 $1 k $1 a".into()));
    node.core.clients.remove(token, &mut node.core.keyspace).expect("the client was connected");
    assert_eq!(node.core.keyspace.effects.waiting.keys(), (0, 0));
    assert_eq!(node.core.clients.deadline_count(), 0);
}

#[test]
fn a_blocked_command_counts_as_memory_of_its_client() {
    let mut node = Node::new();
    let id = node.connect();
    let before = node.core.clients.by_id(id).map(Client::memory);
    let key = "k".repeat(10_000);
    node.send(id, &format!("BLPOP {key} 0"));
    let during = node.core.clients.by_id(id).map(Client::memory);
    assert!(during > before.map(|bytes| bytes + 10_000), "{before:?} {during:?}");
    let error = Error::Unblocked;
    assert!(unblock(&mut node.core, node.table, id, WaitEnd::Failed(&error)));
    assert!(!unblock(&mut node.core, node.table, id, WaitEnd::Replies));
    assert_eq!(node.read(id), "-UNBLOCKED client unblocked via CLIENT UNBLOCK");
    assert_eq!(node.calls(b"blpop"), (1, 0, 1));
}
