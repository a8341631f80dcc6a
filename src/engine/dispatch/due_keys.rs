//! The gate (a check that precedes a command) for reads of *due* keys: keys that have expired, but
//! that this node may not delete yet (`ExpireMode::Await`).
//!
//! When writes need a quorum, a key counts as expired only once its deletion is logged, because the
//! next primary's clock may differ. So on a paused primary, such a read is postponed like a write,
//! and a replica asks its primary to delete the key (`durability/due_keys.rs`). Commands that do
//! not name a due key, such as SCAN, still see it.

use base::io::clock;
use base::resp::Args;
use clients::Client;
use clients::client::ClientFlags;

use super::command::{Command, Flags};
use super::registry::{Registered, Table};
use super::{keyspec, saving};
use crate::core::Core;

/// Whether a request must wait for the deletion of a key that it names.
pub(super) fn must_wait(
    core: &mut Core,
    client: &Client,
    table: &Table,
    entry: &Registered,
    args: Args<'_>,
) -> bool {
    if client.only_listens() || client.replays() || !core.has_consistent_data() {
        return false;
    }

    let mut due = Vec::new();
    match &client.transaction {
        Some(open) if entry.command.flags.contains(Flags::RUNS_QUEUE) => {
            let mut db = client.db;
            for (id, args) in open.queue.iter() {
                let command = table.by_id(id).command;
                db = saving::selected_db(core, command, args).unwrap_or(db);
                find_due(core, db, command, args, &mut due);
            }
        }
        // The command is only being queued. Its keys are checked at EXEC.
        _ if client.is(ClientFlags::MULTI) => {}
        _ => find_due(core, client.db, entry.command, args, &mut due),
    }

    if due.is_empty() {
        false
    } else if core.is_replica() {
        ask_primary(core, &due)
    } else {
        core.clients.pause().mode().is_some()
    }
}

/// Adds the due keys of a command to `due`, each with its database.
fn find_due<'a>(
    core: &Core,
    db: usize,
    command: &Command,
    args: Args<'a>,
    due: &mut Vec<(usize, &'a [u8])>,
) {
    if !command.is_routed() || command.is_routed_by_channels() {
        return;
    }
    let keyspace = &core.keyspace;
    let unix_ms = core.now.unix_ms() as i64;
    for name in keyspec::routed(command, args).map(|index| args.at(index)) {
        let key = keyspace.key(name);
        let cutoff_ms = || core.durability.due_keys.cutoff_ms(unix_ms, clock::now_ms());
        if keyspace.is_due(db, &key, unix_ms) && keyspace.is_due(db, &key, cutoff_ms()) {
            due.push((db, name));
        }
    }
}

/// Asks the primary to delete the due keys. Returns true if the request must wait for the answer.
fn ask_primary(core: &mut Core, due: &[(usize, &[u8])]) -> bool {
    let now_ms = clock::now_ms();
    let hears_primary =
        core.cluster.as_ref().is_some_and(|cluster| cluster.members().hears_primary(now_ms));
    if !hears_primary || core.replication.lacks_primary() {
        return false;
    }

    for &(db, key) in due {
        core.ask_about_due_key(db, key);
    }
    let waits = core.durability.due_keys.ask(now_ms);
    if waits {
        core.with_quorum(|durability, quorum, _| durability.postpone(quorum));
    }
    waits
}
