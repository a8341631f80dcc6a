//! Narrows a section to the slots of one standby shard. This file performs no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use change_feed::wire::{FeedCommand, FeedRecord, Section, SectionHeader};
use consensus::slot_map::Slots;
use storage::keyspace::Sharding;

/// The commands that treat their keys independently, with the number of arguments per key. The
/// conditional ones are logged only if their condition held for all keys.
const SPLITTABLE: [(&str, usize); 7] = [
    ("DEL", 1),
    ("UNLINK", 1),
    ("MSET", 2),
    ("MSETNX", 2),
    ("MSETEX", 2),
    ("JSON.MSET", 3),
    ("TS.MADD", 3),
];

/// Returns the part of `section` that concerns `slots`, or `None` if they have no slot in common.
/// Each of its commands has a single slot. `standby_databases` is the standby's
/// `cluster-databases`, or `None` for a single node or a failover group.
///
/// # Errors
///
/// Returns a message for the user if the two sides assign keys to slots differently, or if a
/// command spans slots and cannot be split.
pub fn narrow(
    section: &Section,
    slots: &Slots,
    standby_databases: Option<usize>,
) -> Result<Option<Section>, String> {
    let header = &section.header;
    let slots = header.slots.within(slots);
    if slots.is_empty() {
        return Ok(None);
    }

    let sharding = match (header.sharded_databases, standby_databases) {
        (Some(source), Some(standby)) if source != standby => {
            return Err(format!(
                "The source has cluster-databases {source}, but the target has {standby}."
            ));
        }
        (_, None) if slots == header.slots => return Ok(Some(section.clone())),
        (None, None) => {
            return Err("The slots of an unsharded target must move together.".to_owned());
        }
        (_, Some(databases)) | (Some(databases), None) => Sharding::new(databases),
    };

    let mut records = Vec::new();
    for record in &section.records {
        match record {
            FeedRecord::Change { position, time_ms, commands } => {
                let commands = narrow_commands(commands, &slots, sharding)?;
                if !commands.is_empty() {
                    records.push(FeedRecord::Change {
                        position: *position,
                        time_ms: *time_ms,
                        commands,
                    });
                }
            }
            FeedRecord::Copy { commands } => {
                records.push(FeedRecord::Copy {
                    commands: narrow_commands(commands, &slots, sharding)?,
                });
            }
            FeedRecord::Flush { .. } | FeedRecord::Reset { .. } | FeedRecord::Copied { .. } => {
                records.push(record.clone());
            }
        }
    }
    Ok(Some(Section { header: SectionHeader { slots, ..*header }, records }))
}

pub(crate) fn narrow_commands(
    commands: &[FeedCommand],
    slots: &Slots,
    sharding: Sharding,
) -> Result<Vec<FeedCommand>, String> {
    let mut narrowed = Vec::new();
    for command in commands {
        if let Some(slot) = only_slot(command, sharding) {
            if slots.get(slot).is_some() {
                narrowed.push(command.clone());
            }
        } else {
            let slot_of = |key: &[u8]| {
                let slot = sharding.slot_of(command.db, key).0;
                slots.get(slot).map(|()| slot)
            };
            narrowed.extend(split(command, &slot_of).ok_or_else(|| cross_slot_error(command))?);
        }
    }
    Ok(narrowed)
}

pub(crate) fn is_named(command: &FeedCommand, name: &str) -> bool {
    command.args[0].eq_ignore_ascii_case(name.as_bytes())
}

/// Returns `None` for a command with several slots, or without keys, such as SWAPDB.
fn only_slot(command: &FeedCommand, sharding: Sharding) -> Option<u16> {
    let mut slots = command.keys().map(|key| sharding.slot_of(command.db, key));
    let first = slots.next()?;
    if let Some(db) = destination_database(command)
        && sharding.slot_of(db, command.keys().last()?) != first
    {
        return None;
    }
    if slots.all(|slot| slot == first) { Some(first.0) } else { None }
}

/// The database that MOVE, or COPY with its DB option, writes to.
pub(crate) fn destination_database(command: &FeedCommand) -> Option<usize> {
    let number = if is_named(command, "MOVE") {
        command.args.get(2)?
    } else if is_named(command, "COPY") {
        &command.args.get(3..)?.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"DB"))?[1]
    } else {
        return None;
    };
    str::from_utf8(number).ok()?.parse().ok()
}

/// Returns one command for each group that `group_of` puts keys into, and drops the other keys.
/// Returns `None` if the command does not treat its keys independently.
pub(crate) fn split(
    command: &FeedCommand,
    group_of: &dyn Fn(&[u8]) -> Option<u16>,
) -> Option<Vec<FeedCommand>> {
    let &(name, width) = SPLITTABLE.iter().find(|(name, _)| is_named(command, name))?;
    let options = command.args.get(command.key_indexes.iter().max()? + width..)?;

    let mut by_group: BTreeMap<u16, Vec<&[Bytes]>> = BTreeMap::new();
    for &index in &command.key_indexes {
        if let Some(group) = group_of(&command.args[index]) {
            by_group.entry(group).or_default().push(&command.args[index..index + width]);
        }
    }

    let mut parts = Vec::new();
    for groups in by_group.into_values() {
        let mut args = vec![command.args[0].clone()];
        if name == "MSETEX" {
            args.push(groups.len().to_string().into());
        }

        let mut key_indexes = Vec::new();
        for group in groups {
            key_indexes.push(args.len());
            args.extend_from_slice(group);
        }
        args.extend_from_slice(options);
        parts.push(FeedCommand { args, key_indexes, ..*command });
    }
    Some(parts)
}

fn cross_slot_error(command: &FeedCommand) -> String {
    const KEYS_SHOWN: usize = 3;
    const BYTES_SHOWN: usize = 100;

    let mut shown = command.args[0].to_ascii_uppercase().escape_ascii().to_string();
    for key in command.keys().take(KEYS_SHOWN) {
        shown += &format!(" \"{}\"", key[..key.len().min(BYTES_SHOWN)].escape_ascii());
    }
    format!(
        "{shown} in database {} spans several slots of the target, and cannot be split. Use hash \
         tags, an unsharded database (see cluster-databases), or a failover group as the target.",
        command.db
    )
}

#[cfg(test)]
mod tests {
    use change_feed::wire::Cause;
    use consensus::slot_map::SlotSpan;

    use super::*;

    /// Narrows a command to the lower half of the slots, which has the keys b and c, but not a.
    fn narrowed(db: usize, line: &'static str) -> Result<String, String> {
        let args = Vec::from_iter(line.split(' ').map(Bytes::from));
        let is_key = |&index: &usize| matches!(&args[index][..], b"a" | b"b" | b"c");
        let key_indexes = (0..args.len()).filter(is_key).collect();
        let command = FeedCommand { db, cause: Cause::Client, args, key_indexes };

        let slots = SlotSpan::new(0, 8191).unwrap().into();
        let parts = narrow_commands(&[command], &slots, Sharding::new(2))?;
        let lines = parts.iter().map(|part| String::from_utf8(part.args.join(&b' ')).unwrap());
        Ok(Vec::from_iter(lines).join("; "))
    }

    #[test]
    fn independent_keys_are_split_by_slot() {
        for (line, expected) in [
            ("SET a 1", ""),
            ("del a b c", "del b; del c"),
            ("MSET b 1 a 2 b 3", "MSET b 1 b 3"),
            ("MSETEX 3 a 1 b 2 c 3 PXAT 9", "MSETEX 1 b 2 PXAT 9; MSETEX 1 c 3 PXAT 9"),
            ("JSON.MSET a $ 1 b $ 2", "JSON.MSET b $ 2"),
            ("MOVE b 1", "MOVE b 1"),
        ] {
            assert_eq!(narrowed(0, line).unwrap(), expected);
        }
        assert_eq!(narrowed(2, "RENAME a b").unwrap(), "RENAME a b");
    }

    #[test]
    fn other_commands_must_stay_in_one_slot() {
        for line in ["RENAME b c", "SWAPDB 0 1", "MOVE b 2", "COPY b b db 2 REPLACE", "MSET a 1 b"]
        {
            assert!(narrowed(0, line).is_err(), "{line}");
        }
    }
}
