//! Connects atomic slot migrations with the connection of a source to its target. After the
//! handshake, this connection is a client with the flag `EXPORTER`. It runs no commands.

use base::io::net::ReadOutcome;
use base::resp::Args;
use base::resp::request::{Limits, Sender};
use node::clients::client::{Blocked, ClientFlags};
use node::core::Core;
use node::dispatch::Table;

use super::EventLoop;
use super::connection::consume;

/// A target sends only short messages, like a client without a login.
const LIMITS: Limits =
    Limits { bulk_bytes_max: 1024, authenticated: false, sender: Sender::Client };

const INPUT_BYTES_MAX: usize = 64 * 1024;

impl EventLoop {
    /// Runs once per turn.
    #[inline]
    pub(super) fn poll_migrations(&mut self, core: &mut Core) {
        if !core.migration.slots.is_idle() {
            self.continue_migrations(core);
        }
    }

    fn continue_migrations(&mut self, core: &mut Core) {
        let table = self.table;
        core.with_migrations(|it, env| it.poll(&|args| first_key(table, args), env));
        while let Some((id, connection, input)) = core.migration.slots.take_connection() {
            let client = self.add_connection(core, connection).map(|token| {
                self.connections[token].query = input;
                let client = core.clients.get_mut(token).expect("the connection has a client");
                client.flags |= ClientFlags::EXPORTER | ClientFlags::AUTHENTICATED;
                client.blocked = Some(Blocked::Migration);
                client.id
            });
            core.with_migrations(|it, env| {
                it.on_connected(id, client, env);
                it.poll(&|args| first_key(table, args), env);
            });
        }
        self.run_tasks(core);
    }

    /// Reads the messages of a target.
    pub(super) fn serve_target(&mut self, core: &mut Core, token: usize) {
        let (Some(client), connection) = (core.clients.get(token), &mut self.connections[token])
        else {
            return;
        };
        let id = client.id;
        let mut is_open = !matches!(connection.receive(), ReadOutcome::Closed(_));
        let mut batch = self.batch.take().unwrap_or_default();
        while is_open {
            let parsed = connection.parser.parse(&connection.query, &LIMITS, &mut batch, 1);
            let Ok(progress) = parsed.inspect_err(|_| is_open = false) else { break };
            if !batch.is_empty() {
                let args = batch.args(0, &connection.query);
                core.with_migrations(|it, env| it.on_target_message(id, args, env));
            }
            consume(&mut connection.query, progress.consumed);
            if progress.starved {
                break;
            }
        }
        self.batch = Some(batch);
        if !is_open || connection.query.len() > INPUT_BYTES_MAX {
            self.close(core, token);
        } else if connection.socket.is_readable() {
            self.enqueue(token);
        }
    }
}

/// See [`node::migration::slots::FirstKey`].
fn first_key(table: &Table, args: Args<'_>) -> Option<usize> {
    // Handlers log commands under their usual names, even after `rename-command`.
    let entry = table.lookup(args).or_else(|| table.by_declared_name(args.at(0)))?;
    if entry.command.is_routed_by_channels() {
        return None;
    }
    node::dispatch::keyspec::routed(entry.command, args).next()
}
