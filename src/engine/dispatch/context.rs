//! The parameters of a handler: the node's state, the client, the arguments, and the execution
//! [`Unit`] (the request, transaction or script whose changes are propagated together).

use std::time::Duration;

use base::resp::{Args, Cursor, Output};
use base::slots::Slot;
use clients::Client;
use storage::keyspace::Key;

use super::command::Command;
use super::registry::Table;
use crate::core::{Actor, CommandId, Core, CoreView, Unit};

/// The parameters of a handler. The fields are public, so that a handler can borrow the keyspace
/// and the reply separately.
///
/// `C` is the handler's view of the node: [`Core`] for a built-in command, and
/// [`ModuleCore`](crate::core::ModuleCore) for a command of a module.
pub struct Context<'a, C = Core> {
    /// The node's state, without the running client.
    pub core: &'a mut C,
    /// The client. Replies are written to `client.reply`.
    pub client: &'a mut Client,
    pub unit: &'a mut Unit,
    /// The command's name and its arguments.
    pub args: Args<'a>,
    /// The command (or subcommand) that runs.
    pub command: &'static Command,
    pub(super) command_id: CommandId,
    pub table: &'static Table,
    /// Serves other clients while a script is busy. Only set for commands that may run a script.
    pub(super) event_loop: Option<&'a mut (dyn EventLoop + 'a)>,
    /// The first key with its argument index, if [`super::execute::Request`] has already hashed it.
    pub(super) prepared_key: Option<&'a (usize, Key<'a>)>,
}

impl<'a, C: CoreView> Context<'a, C> {
    /// Returns the same context with another view of the node.
    pub(crate) fn viewed<V>(&mut self, view: fn(&mut Core) -> &mut V) -> Context<'_, V> {
        Context {
            core: view(self.core.whole_mut()),
            client: self.client,
            unit: self.unit,
            args: self.args,
            command: self.command,
            command_id: self.command_id,
            table: self.table,
            event_loop: None,
            prepared_key: self.prepared_key,
        }
    }

    /// Returns a context in which the request has other arguments. These are the ones that are
    /// kept if the command blocks, and that shards receive. It must not be used to run a script.
    pub fn with_args<'b>(&'b mut self, args: Args<'b>) -> Context<'b, C> {
        Context {
            core: self.core,
            client: self.client,
            unit: self.unit,
            args,
            command: self.command,
            command_id: self.command_id,
            table: self.table,
            event_loop: None,
            prepared_key: None,
        }
    }

    /// Returns the key at argument `index`, with its hash. The first key of a request is hashed
    /// only once.
    #[inline(always)] // `hash_key` is the rare case
    pub fn key(&self, index: usize) -> Key<'a> {
        match self.prepared_key {
            Some((at, key)) if *at == index => *key,
            _ => self.hash_key(index),
        }
    }

    #[inline(never)]
    fn hash_key(&self, index: usize) -> Key<'a> {
        self.core.whole().keyspace.key(self.args.at(index))
    }

    /// The slot of a key in the selected database.
    pub fn slot_of(&self, key: &Key<'_>) -> Slot {
        self.core.whole().keyspace.slot_of(self.client.db, key)
    }

    /// Returns a cursor that parses the arguments from `first` on.
    pub fn cursor(&self, first: usize) -> Cursor<'a> {
        Cursor::new(self.args, first)
    }

    /// Returns the unit's wall-clock time, for expiry and for timestamps that clients see.
    #[inline]
    pub fn unix_ms(&self) -> u64 {
        self.unit.now.unix_ms()
    }

    /// Returns the unit's monotonic time, for timers.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.unit.now.ms()
    }

    /// Returns true if the command is a top-level client request rather than part of EXEC or a
    /// script. Only such a command can block.
    pub fn is_alone(&self) -> bool {
        self.unit.actor == Actor::Client
    }
}

impl<'a> Context<'a> {
    /// Returns the number of databases available to the client. An *unsharded* database keeps all
    /// its keys in one slot. Such databases are hidden on the regular port, where clients would
    /// compute the wrong slots for their keys.
    pub fn databases(&self) -> usize {
        if self.client.is_proxy_client() || self.client.replays() {
            self.core.keyspace.databases()
        } else {
            self.core.keyspace.ordinary_databases()
        }
    }

    /// Call this before refusing what only a standalone server allows. Returns true if the command
    /// must run nevertheless, because a new cluster node is loading the AOF of such a server.
    pub fn converts_file(&mut self) -> bool {
        self.client.must_obey() && self.core.keyspace.conversion.request()
    }

    /// Whether the client sees a cluster without numbered databases, as in Redis.
    pub fn is_in_plain_cluster(&self) -> bool {
        self.core.keyspace.is_cluster() && self.databases() == 1
    }

    /// Whether the client knows that it talks to a cluster node.
    pub fn shows_cluster(&self) -> bool {
        self.core.config.cluster_enabled && !self.client.is_proxy_client()
    }

    /// For a subcommand such as CONFIG GET, returns its parent command.
    pub fn container(&self) -> Option<CommandId> {
        self.table.by_id(self.command_id).container
    }

    /// Splits the context into the parts needed to run a nested command.
    pub(super) fn split(&mut self) -> (&mut Core, &mut Client, CallEnv<'_>) {
        let event_loop =
            self.event_loop.as_mut().map(|event_loop| &mut **event_loop as &mut dyn EventLoop);
        (self.core, self.client, CallEnv { unit: self.unit, table: self.table, event_loop })
    }

    pub fn is_in_script(&self) -> bool {
        matches!(self.unit.actor, Actor::Script(_))
    }
}

/// The node's event loop, which a busy script calls to serve other clients.
pub trait EventLoop {
    /// Runs one event-loop iteration for the other clients. Most of their commands are refused
    /// while a script is busy, but they may kill it (`RunningScript::killed`).
    fn turn_inside_script(&mut self, core: &mut Core);

    /// Runs a full event-loop iteration alongside a script that does not change the node's data.
    /// With `may_wait`, it blocks for events as usual.
    fn turn_beside_script(&mut self, core: &mut Core, may_wait: bool);

    /// Sends `output` on a connection or, if there is no output, reads into `input`. Blocks for at
    /// most `wait` if neither makes progress. Returns the number of bytes transferred, or `None` if
    /// the connection is closed.
    fn exchange(
        &mut self,
        token: usize,
        output: &mut Output,
        input: &mut Vec<u8>,
        wait: Duration,
    ) -> Option<usize>;
}

/// The context of a running command, without the core and the client.
pub struct CallEnv<'a> {
    pub unit: &'a mut Unit,
    pub table: &'static Table,
    /// Serves other clients while a script is busy. Only set for requests that may run a script.
    pub event_loop: Option<&'a mut (dyn EventLoop + 'a)>,
}

impl CallEnv<'_> {
    /// Reborrows the environment for a nested command.
    pub fn reborrow(&mut self) -> CallEnv<'_> {
        let event_loop =
            self.event_loop.as_mut().map(|event_loop| &mut **event_loop as &mut dyn EventLoop);
        CallEnv { unit: &mut *self.unit, table: self.table, event_loop }
    }
}
