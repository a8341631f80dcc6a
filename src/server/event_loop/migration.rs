//! Connects atomic slot migration to the socket from the source to the target. After the handshake,
//! that connection is a client of the kind `Exporter`, which runs no commands.

use base::io::net::{ReadOutcome, Registry};
use base::resp::Args;
use base::resp::request::{RequestBatch, RequestLimits, RequestSender};
use clients::ClientId;
use clients::client::{Blocked, ClientFlags, ClientKind};
use engine::core::Core;
use engine::dispatch::Table;

use super::connection::{Connection, consume};
use super::connections::Connections;

/// A target sends only short messages, so it gets the limits of an unauthenticated client.
const LIMITS: RequestLimits =
    RequestLimits { bulk_bytes_max: 1024, authenticated: false, sender: RequestSender::Client };

/// A target's connection is closed if an incomplete message exceeds this size.
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Continues the running migrations, and adds a client for each new connection to a target.
pub fn advance(core: &mut Core, table: &Table, connections: &mut Connections, registry: &Registry) {
    core.with_migrations(|migrations, env| migrations.poll(&|args| first_key(table, args), env));

    while let Some((id, connection, input)) = core.migration.slots.take_connection() {
        let client = connections.add(core, registry, connection).map(|token| {
            connections[token].query = input;
            let client = core.clients.get_mut(token).expect("the connection has a client");
            client.kind = ClientKind::Exporter;
            client.flags |= ClientFlags::AUTHENTICATED;
            client.blocked = Some(Blocked::Migration);
            client.id
        });
        core.with_migrations(|migrations, env| {
            migrations.on_connected(id, client, env);
            migrations.poll(&|args| first_key(table, args), env);
        });
    }
}

/// Reads the messages of a target. Returns false if its connection must be closed.
pub fn read_target(
    core: &mut Core,
    id: ClientId,
    connection: &mut Connection,
    batch: &mut RequestBatch,
) -> bool {
    if matches!(connection.receive(), ReadOutcome::Closed(_)) {
        return false;
    }

    loop {
        let Ok(progress) = connection.parser.parse(&connection.query, &LIMITS, batch, 1) else {
            return false;
        };
        if !batch.is_empty() {
            let args = batch.args(0, &connection.query);
            core.with_migrations(|migrations, env| migrations.on_target_message(id, args, env));
        }
        consume(&mut connection.query, progress.consumed);
        if progress.starved {
            return connection.query.len() <= INPUT_BYTES_MAX;
        }
    }
}

/// See `persistence::migration::slots::FirstKey`.
fn first_key(table: &Table, args: Args<'_>) -> Option<usize> {
    table.logged_keys(args).next()
}
