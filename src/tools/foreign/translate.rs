//! What the commands in a Redis or Valkey stream mean to a standby.

use base::resp::Args;
use base::slots::Slot;
use bytes::Bytes;
use change_feed::wire::{FeedCommand, LogUnit};
use consensus::slot_map::{SlotSpan, Slots};
use engine::dispatch::Table;

use crate::standby::narrow::is_named;
use crate::tool::{Result, ToolError};

/// The commands without keys that become records.
const DATABASE_COMMANDS: [&str; 3] = ["FLUSHALL", "FLUSHDB", "SWAPDB"];
/// Functions are polled instead, and [`disturbed_slots`] handles the last three commands.
const IGNORED: [&str; 8] =
    ["PUBLISH", "SPUBLISH", "REPLCONF", "SCRIPT", "FUNCTION", "CLUSTER", "TRIMSLOTS", "SFLUSH"];
/// The number of bytes of a command's name or key in an error message.
const BYTES_SHOWN: usize = 100;

/// The indexes of the keys. A command that a standby cannot apply has none.
pub(super) fn key_indexes(table: &Table, args: Args<'_>) -> Vec<usize> {
    let is_supported = table
        .lookup(args)
        .is_some_and(|entry| entry.command.may_be_logged() && entry.command.arity_fits(args.len()));
    if is_supported { table.logged_keys(args).collect() } else { Vec::new() }
}

/// Whether the command has no key outside of `slots`, given that all its keys share a slot.
pub(super) fn is_within(command: &FeedCommand, slots: &Slots) -> bool {
    command.keys().next().is_none_or(|key| slots.get(Slot::of_key(key).0).is_some())
}

/// Fails if dropping the unit's commands without keys could lose data.
pub(super) fn check_supported(unit: &LogUnit) -> Result<()> {
    for command in unit.commands.iter().filter(|command| command.key_indexes.is_empty()) {
        let name = command.args[0].to_ascii_uppercase();
        let is_definition = name.starts_with(b"FT.") || name.starts_with(b"_FT.");
        if is_definition
            || DATABASE_COMMANDS.iter().chain(&IGNORED).any(|known| known.as_bytes() == name)
        {
            continue;
        }

        let show = |arg: &Bytes| arg[..arg.len().min(BYTES_SHOWN)].escape_ascii().to_string();
        return Err(ToolError::Fatal(format!(
            "The source has sent a command that is not supported: {} (database {}, offset {})",
            Vec::from_iter(command.args.iter().take(2).map(show)).join(" "),
            command.db,
            unit.end
        )));
    }
    Ok(())
}

/// The slot of a key that MIGRATE has brought from another shard.
pub(super) fn imported_slot(command: &FeedCommand) -> Option<u16> {
    if is_named(command, "RESTORE-ASKING") {
        Some(Slot::of_key(command.args.get(1)?).0)
    } else {
        None
    }
}

/// Whether the command marks a step of an atomic import in a Valkey stream.
pub(super) fn is_atomic_import(command: &FeedCommand) -> bool {
    is_named(command, "CLUSTER")
        && command.args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"SYNCSLOTS"))
}

/// The slots that a command opens, removes or begins to import:
///
/// - Redis: `TRIMSLOTS RANGES count first last ...` and `SFLUSH first last ...`
/// - Valkey: `CLUSTER SYNCSLOTS ESTABLISH ... SLOTSRANGE first last ...`, `CLUSTER FLUSHSLOT slot`
///   and `CLUSTER SETSLOT slot ...`
///
/// An unknown form of these commands disturbs all slots.
pub(super) fn disturbed_slots(command: &FeedCommand) -> Option<Slots> {
    let args = &command.args;
    let has = |index: usize, word: &[u8]| {
        args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word))
    };
    let (start, width) = if is_named(command, "TRIMSLOTS") {
        (3, 2)
    } else if is_named(command, "SFLUSH") {
        (1, 2)
    } else if !is_named(command, "CLUSTER") || (has(1, b"SYNCSLOTS") && !has(2, b"ESTABLISH")) {
        return None;
    } else if has(1, b"FLUSHSLOT") || has(1, b"SETSLOT") {
        (2, 1)
    } else {
        ((0..args.len()).take_while(|&index| !has(index, b"SLOTSRANGE")).count() + 1, 2)
    };

    let numbers: Vec<u16> =
        args.iter().skip(start).map_while(|arg| str::from_utf8(arg).ok()?.parse().ok()).collect();
    let mut slots = Slots::default();
    for range in numbers.chunks_exact(width) {
        slots.set(SlotSpan::new(range[0], range[width - 1]).unwrap_or(SlotSpan::ALL), ());
    }
    Some(if slots.is_empty() { Slots::all() } else { slots })
}

#[cfg(test)]
mod tests {
    use change_feed::wire::Cause;

    use super::*;

    fn keyless(line: &'static str) -> FeedCommand {
        let args = line.split(' ').map(Bytes::from).collect();
        FeedCommand { db: 0, cause: Cause::Client, args, key_indexes: Vec::new() }
    }

    #[test]
    fn atomic_migrations_and_slot_flushes_name_their_slots() {
        for (line, ranges) in [
            ("TRIMSLOTS RANGES 2 5 9 20 20", &[(5, 9), (20, 20)][..]),
            ("CLUSTER SYNCSLOTS ESTABLISH SOURCE 1 NAME 2 SLOTSRANGE 5 9", &[(5, 9)]),
            ("cluster flushslot 7 async", &[(7, 7)]),
            ("CLUSTER SETSLOT 7 MIGRATING 12", &[(7, 7)]),
            ("CLUSTER SYNCSLOTS ACK", &[]),
            ("CLUSTER NOVELTY 7", &[(0, 16383)]),
            ("DEL 7", &[]),
        ] {
            let slots = disturbed_slots(&keyless(line)).unwrap_or_default();
            let found = Vec::from_iter(slots.iter().map(|(span, ())| (span.first(), span.last())));
            assert_eq!(found, ranges, "{line}");
        }
    }

    #[test]
    fn unknown_commands_are_never_dropped() {
        let check =
            |line| check_supported(&LogUnit { end: 1, time_ms: 0, commands: vec![keyless(line)] });
        assert!(check("publish news 1").is_ok());
        assert!(check("GRAPH.QUERY social").is_err());
    }
}
