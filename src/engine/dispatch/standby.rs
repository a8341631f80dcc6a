//! The gate of a shard with standby slots ([`super::gates`]). It refuses changes to keys, and
//! reads that could see an incomplete slot. Functions, index definitions, users and directives
//! remain changeable, because the follower copies them with ordinary commands.

use base::resp::{Args, Error};
use base::slots::Slot;
use clients::Client;
use clients::client::Awaited;

use super::blocked::{self, WaitEnd};
use super::command::{Categories, Flags, Group};
use super::gates::flags_of;
use super::proxy::Policy;
use super::saving::selected_db;
use super::{Command, Registered, Table, keyspec};
use crate::core::Core;
use crate::core::plugin::IncompleteSlots;

const READ_ONLY: &str = "READONLY You can't write against a standby.";
const INCOMPLETE: &str = "LOADING The standby does not have all keys of the requested slots";

/// Fails on a standby. This is for handlers whose flags do not tell that they change keys.
pub fn check_writable(core: &Core) -> Result<(), Error> {
    if core.is_standby() { Err(Error::Custom(READ_ONLY.into())) } else { Ok(()) }
}

/// Whether an error is the refusal to read an incomplete slot.
pub(crate) fn is_incomplete_error(error: &Error) -> bool {
    matches!(error, Error::Custom(line) if line == INCOMPLETE)
}

/// Fails the write commands that wait for keys, so that their clients look for the new primary.
pub fn unblock_writers(core: &mut Core, table: &'static Table) {
    let Err(error) = check_writable(core) else { return };
    let is_writer = |client: &&Client| {
        client.blocked_command().is_some_and(|blocked| {
            blocked.awaited == Awaited::Keys
                && table.by_id(blocked.command).command.flags.contains(Flags::WRITE)
        })
    };

    let writers: Vec<_> =
        core.clients.in_order(None).filter(is_writer).map(|client| client.id).collect();
    for id in writers {
        blocked::unblock(core, table, id, WaitEnd::Failed(&error));
    }
}

/// Checks a request, or a command of a script. EXEC checks its queue again, because the roles may
/// have changed since the commands were queued.
#[cold]
pub(crate) fn check(
    core: &Core,
    client: &Client,
    table: &Table,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    match &client.transaction {
        Some(open) if entry.command.flags.contains(Flags::RUNS_QUEUE) => {
            let mut db = client.db;
            for (id, args) in open.queue.iter() {
                let entry = table.by_id(id);
                db = selected_db(core, entry.command, args).unwrap_or(db);
                check_command(core, client, db, entry, args)?;
            }
            Ok(())
        }
        Some(open) => check_command(core, client, open.db.unwrap_or(client.db), entry, args),
        None => check_command(core, client, client.db, entry, args),
    }
}

fn check_command(
    core: &Core,
    client: &Client,
    db: usize,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    let command = entry.command;
    // The cluster gate confines the source of a migration to the keys of its hidden slots.
    let is_replayed = client.must_obey() || (client.replays() && command.may_have_keys());
    if is_replayed || command.flags.contains(Flags::CONTROLS_STANDBY) {
        return Ok(());
    }

    let changes_item = command.policy == Policy::Definition
        || (command.group == Group::Scripting && !command.flags.intersects(Flags::RUNS_SCRIPT));
    if changes_item {
        return Ok(());
    }
    if flags_of(core, client, entry, args).contains(Flags::WRITE) {
        return check_writable(core);
    }

    let Some(incomplete) = incomplete_slots(core) else { return Ok(()) };
    let sharding =
        if core.keyspace.is_cluster() { core.keyspace.sharding() } else { incomplete.sharding };

    if command.is_routed() && !command.is_routed_by_channels() {
        for index in keyspec::routed(command, args) {
            check_slot(&incomplete, sharding.slot_of(db, args.at(index)))?;
        }
    }
    match sharding.slot_of_db(db) {
        _ if !reads_unnamed_keys(command) => Ok(()),
        Some(slot) => check_slot(&incomplete, slot),
        None => check_all_slots(core, &incomplete),
    }
}

/// Administrative commands, and those of CLUSTER, describe the node as it is.
fn reads_unnamed_keys(command: &Command) -> bool {
    let counts_keys = !command.may_have_keys()
        && command.acl_categories().contains(Categories::KEYSPACE | Categories::READ);
    let reads_others = Flags::READS_OTHER_KEYS | Flags::TOUCHES_ARBITRARY_KEYS;
    (counts_keys || command.flags.intersects(reads_others))
        && !command.flags.intersects(Flags::ADMIN | Flags::STALE)
}

fn incomplete_slots(core: &Core) -> Option<IncompleteSlots<'_>> {
    core.plugins.all().iter().find_map(|plugin| plugin.incomplete_slots(core))
}

fn check_slot(incomplete: &IncompleteSlots<'_>, slot: Slot) -> Result<(), Error> {
    if incomplete.slots.get(slot.0).is_some() {
        return Err(Error::Custom(INCOMPLETE.into()));
    }
    Ok(())
}

fn check_all_slots(core: &Core, incomplete: &IncompleteSlots<'_>) -> Result<(), Error> {
    let is_visible = |slot| !core.keyspace.hidden.contains(Slot(slot));
    for (span, _) in incomplete.slots.iter() {
        if (span.first()..=span.last()).any(is_visible) {
            return Err(Error::Custom(INCOMPLETE.into()));
        }
    }
    Ok(())
}

/// The check for a reader that runs no command, and might read any key as `command` would.
pub(crate) fn check_readable(core: &Core, command: &Command) -> Result<(), Error> {
    if let Some(incomplete) = incomplete_slots(core)
        && (command.may_have_keys() || reads_unnamed_keys(command))
    {
        check_all_slots(core, &incomplete)?;
    }
    Ok(())
}
