//! Checks a section before APPLY changes anything. Sections are untrusted: their commands skip the
//! gates, so only those that change keys in the section's slots may run. Keys are found through our
//! own command table, not through the indexes that the section names.

use std::collections::BTreeMap;

use base::resp::{Args, Error, OwnedArgs};
use base::slots::Slot;
use consensus::slot_map::Slots;
use engine::core::Core;
use engine::dispatch::command::Flags;
use engine::dispatch::saving::existing_db;
use engine::dispatch::{Context, Registered, keyspec};
use storage::keyspace::Sharding;

use super::own_sharded_databases;
use super::roles::FlushPoint;
use crate::wire::{FeedCommand, FeedRecord, Section, SectionHeader, SlotCursor};

/// One action of a valid section.
pub(super) enum Step {
    Run(CheckedCommand),
    Flush(FlushPoint),
}

pub(super) struct CheckedCommand {
    pub entry: &'static Registered,
    pub db: usize,
    pub args: OwnedArgs,
    /// The slot of all its keys, or `None` if neither side has slots.
    pub slot: Option<Slot>,
}

/// Checks that the records can lead from the section's first cursor to its second.
pub(super) fn check_shape(Section { header, records }: &Section) -> Result<(), Error> {
    use SlotCursor::{At, Copying, Start};
    let is_copy = |record: &FeedRecord| matches!(record, FeedRecord::Copy { .. });
    let is_change = |record: &FeedRecord| {
        matches!(record, FeedRecord::Change { .. } | FeedRecord::Flush { .. })
    };

    let is_valid = match (header.from, &records[..], header.to) {
        (_, [FeedRecord::Reset { .. }], Copying { .. }) | (Start, [], Start | At(_)) => true,
        (Copying { .. }, copies, Copying { .. })
        | (Copying { .. }, [copies @ .., FeedRecord::Copied { .. }], At(_)) => {
            copies.iter().all(is_copy)
        }
        (At(_), changes, At(_)) => changes.iter().all(is_change),
        _ => false,
    };
    if !is_valid || header.slots.is_empty() {
        return Err(Error::err("The records of the section do not fit its slots and cursors"));
    }
    Ok(())
}

/// Returns the rule that assigns keys to the section's slots, or `None` if neither side has slots.
pub(super) fn sharding(core: &Core, header: &SectionHeader) -> Result<Option<Sharding>, Error> {
    match (own_sharded_databases(core), header.sharded_databases) {
        (Some(own), Some(source)) if own != source => Err(Error::err(format_args!(
            "cluster-databases is {source} on the source, but {own} on the standby"
        ))),
        (Some(databases), _) | (None, Some(databases)) => Ok(Some(Sharding::new(databases))),
        (None, None) if header.slots == Slots::all() => Ok(None),
        (None, None) => Err(Error::err("Without a cluster, a section must cover all slots")),
    }
}

/// Checks all records, and returns what they require.
pub(super) fn steps(
    ctx: &mut Context<'_>,
    section: &Section,
    sharding: Option<Sharding>,
) -> Result<Vec<Step>, Error> {
    let mut steps = Vec::new();
    let mut flushes = BTreeMap::new();
    for record in &section.records {
        match *record {
            FeedRecord::Change { ref commands, .. } | FeedRecord::Copy { ref commands } => {
                for command in commands {
                    let checked = check_command(ctx, command, &section.header.slots, sharding)?;
                    steps.push(Step::Run(checked));
                }
            }
            // A database that this node lacks has no keys to delete.
            FeedRecord::Flush { db: Some(db), .. } if db >= ctx.core.keyspace.databases() => {}
            FeedRecord::Flush { position, db, .. } => {
                let earlier = flushes.entry((position, db)).or_insert(0);
                steps.push(Step::Flush(FlushPoint { position, db, repetition: *earlier }));
                *earlier += 1;
            }
            FeedRecord::Reset { .. } | FeedRecord::Copied { .. } => {}
        }
    }
    Ok(steps)
}

fn check_command(
    ctx: &mut Context<'_>,
    logged: &FeedCommand,
    slots: &Slots,
    sharding: Option<Sharding>,
) -> Result<CheckedCommand, Error> {
    let owned = OwnedArgs::from_parts(logged.args.iter().map(|arg| &arg[..]));
    let args = owned.args();
    let Some(entry) = ctx.table.lookup_logged(args) else {
        return Err(ctx.table.not_found(args.take(1)));
    };
    let command = entry.command;
    if !command.arity_fits(args.len()) {
        return Err(Error::WrongArity(entry.full_name.into()));
    }

    let refusal = |reason| Error::err(format_args!("Cannot apply '{}': {reason}", entry.full_name));
    let changes_named_keys = command.flags.intersects(Flags::WRITE | Flags::EDITS_READ_KEYS)
        && !command.flags.intersects(Flags::MOVES_KEYS | Flags::CHANGES_OTHER_KEYS)
        && keyspec::routed(command, args).next().is_some();
    let swaps_databases = command.full_name == "swapdb" && sharding.is_none();
    if !changes_named_keys && !swaps_databases {
        return Err(refusal("it is not a write to the keys of a slot"));
    }
    if command.flags.contains(Flags::ADMIN) {
        ctx.check_may_run(command.full_name, args)?;
    }

    let destination = command.destination_db.and_then(|find_db| args.get(find_db(args)?));
    let other_db = destination.map_or(Some(logged.db), |db| existing_db(ctx.core, db));
    let dbs = match other_db {
        Some(other_db) if logged.db < ctx.core.keyspace.databases() => [logged.db, other_db],
        _ => return Err(refusal("the standby has too few databases")),
    };

    let mut slot = None;
    if let Some(sharding) = sharding {
        slot = common_slot(entry, args, dbs, sharding);
        if slot.is_none_or(|slot| slots.get(slot.0).is_none()) {
            return Err(refusal("its keys are not all in one slot of the section"));
        }
    }

    // A section that only deletes is still applied, as such commands are on any full node.
    if ctx.unit.memory_is_short && command.flags.contains(Flags::DENYOOM) {
        return Err(Error::OutOfMemory);
    }
    Ok(CheckedCommand { entry, db: logged.db, args: owned, slot })
}

/// The slot that all keys of a command have, in its own database and in its destination.
fn common_slot(
    entry: &Registered,
    args: Args<'_>,
    [db, other_db]: [usize; 2],
    sharding: Sharding,
) -> Option<Slot> {
    let mut common = None;
    for key in keyspec::routed(entry.command, args).map(|index| args.at(index)) {
        let slot = sharding.slot_of(db, key);
        let leaves_slot = other_db != db && sharding.slot_of(other_db, key) != slot;
        if leaves_slot || *common.get_or_insert(slot) != slot {
            return None;
        }
    }
    common
}
