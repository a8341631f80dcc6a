//! Backpressure on writes during a snapshot.
//!
//! Snapshots do not fork. Instead, a small value is copied before it is first modified. When the
//! memory for such copies runs short, `gates` calls this module to postpone the writes that would
//! need another copy. A postponed command is checked again later.

use base::resp::Args;
use clients::Client;

use super::command::{Command, Flags};
use super::gates::flags_of;
use super::keyspec::{KeyFlags, KeySearch, keys_of};
use super::permissions::parse_db;
use super::registry::{Registered, Table};
use crate::core::Core;
use crate::dispatch::linked_keys;

/// Whether a request must wait. For EXEC, its queued commands are checked.
#[cold]
pub(super) fn must_wait(
    core: &mut Core,
    client: &Client,
    table: &Table,
    entry: &Registered,
    args: Args<'_>,
) -> bool {
    if !flags_of(core, client, entry, args).contains(Flags::WRITE) {
        return false;
    }

    let waits = match &client.transaction {
        Some(open) if entry.command.flags.contains(Flags::RUNS_QUEUE) => {
            let mut db = client.db;
            open.queue.iter().any(|(id, args)| {
                let command = table.by_id(id).command;
                db = selected_db(core, command, args).unwrap_or(db);
                waits_for_key(core, db, command, args)
            })
        }
        // CHANGES APPLY does not name the many keys that it changes.
        _ if entry.command.flags.contains(Flags::CONTROLS_STANDBY | Flags::CHANGES_OTHER_KEYS) => {
            true
        }
        _ => waits_for_key(core, client.db, entry.command, args),
    };
    if waits {
        core.snapshots.on_delayed_client();
    }
    waits
}

/// The database that a queued command will select, if any.
pub(crate) fn selected_db(core: &Core, command: &Command, args: Args<'_>) -> Option<usize> {
    if command.flags.contains(Flags::SELECTS_DB) { existing_db(core, args.get(1)?) } else { None }
}

/// Parses a database index. Returns `None` unless this node has that database.
pub fn existing_db(core: &Core, index: &[u8]) -> Option<usize> {
    parse_db(index, core.keyspace.databases())
}

/// Returns true if the command may modify a key that the snapshot would have to copy first.
fn waits_for_key(core: &mut Core, db: usize, command: &Command, args: Args<'_>) -> bool {
    let mut keys = Vec::new();
    if keys_of(command, args, KeySearch::Keys, &mut keys).is_err() {
        return false;
    }

    let edits_all = command.flags.contains(Flags::EDITS_READ_KEYS);
    let written = keys.iter().filter(|key| edits_all || !key.flags.contains(KeyFlags::RO));
    let linked = linked_keys::of_request(core, db, command, args);
    written.map(|key| args.at(key.index)).chain(linked_keys::changed_names(&linked)).any(|name| {
        let key = core.keyspace.key(name);
        core.keyspace.write_needs_copy(db, &key)
    })
}
