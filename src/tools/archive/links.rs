//! Finds the links between keys, such as compaction rules, that a sharded target cannot follow.
//!
//! A command that creates a link names both keys, so the ordinary check of its slots covers it. But
//! a snapshot or a RESTORE carries the link inside a value. The target would store that value, and
//! fail halfway through the restore, at the first command that uses the link.

use std::collections::BTreeMap;

use base::resp::OwnedArgs;
use change_feed::wire::FeedCommand;
use engine::dispatch::Table;
use storage::keyspace::Sharding;
use storage::rdb::dump::{self, PayloadChecksum};
use storage::rdb::{ReadLimits, value};
use storage::value::{Extension, NewValue, Value};

use crate::standby::narrow::{destination_database, is_named};

/// The first byte of a DUMP payload with the value of a module.
const MODULE_PAYLOAD: u8 = 7;

/// Follows the commands of a restore, and remembers the keys that link to another slot.
pub(super) struct CrossSlotLinks {
    table: &'static Table,
    /// One of the linked keys in other slots, by the database and the name of the key.
    links: BTreeMap<(usize, Vec<u8>), Vec<u8>>,
}

impl CrossSlotLinks {
    pub(super) fn new(table: &'static Table) -> CrossSlotLinks {
        CrossSlotLinks { table, links: BTreeMap::new() }
    }

    /// Takes the next command. Returns a message for the user if it may use a link across slots.
    pub(super) fn check(
        &mut self,
        command: &FeedCommand,
        sharding: Sharding,
    ) -> Result<(), String> {
        let Some(entry) = self.table.by_name(&command.args[0]) else { return Ok(()) };
        if !self.links.is_empty() {
            self.check_known_links(command, entry.command.find_links.is_some())?;
        }

        let Some(key) = command.keys().next() else { return Ok(()) };
        let mut add_link = |linked: &[u8]| {
            if sharding.slot_of(command.db, linked) != sharding.slot_of(command.db, key) {
                self.links.insert((command.db, key.to_vec()), linked.to_vec());
            }
        };
        if let Some(find_links) = entry.command.find_stored_links {
            let args = OwnedArgs::from_parts(command.args.iter().map(|arg| &arg[..]));
            find_links(args.args(), &mut add_link);
        } else if let Some(value) = module_payload(command).and_then(decode) {
            value.links(&mut add_link);
        }
        Ok(())
    }

    fn check_known_links(&mut self, command: &FeedCommand, uses_links: bool) -> Result<(), String> {
        for key in command.keys() {
            let place = (command.db, key.to_vec());
            let Some(linked) = self.links.get(&place) else { continue };

            if is_named(command, "DEL") || is_named(command, "UNLINK") {
                self.links.remove(&place);
            } else if is_named(command, "COPY") || is_named(command, "MOVE") {
                let db = destination_database(command).unwrap_or(command.db);
                let destination = command.keys().last().unwrap_or(key);
                self.links.insert((db, destination.to_vec()), linked.clone());
            } else if uses_links {
                return Err(format!(
                    "{}, as by a compaction rule, but they are in different slots of the target. \
                     An unsharded database can hold both (see --cluster-db-map).",
                    describe(&place, linked)
                ));
            }
        }
        Ok(())
    }

    /// A line for the report, if some links remain that no command of the restore has used.
    pub(super) fn warning(&self) -> Option<String> {
        let (place, linked) = self.links.first_key_value()?;
        Some(format!(
            "Some keys are linked to other slots (keys: {}). {}. A time series with such a \
             compaction rule refuses new samples.",
            self.links.len(),
            describe(place, linked)
        ))
    }
}

fn describe((db, key): &(usize, Vec<u8>), linked: &[u8]) -> String {
    let [key, linked] = [key, linked].map(<[u8]>::escape_ascii);
    format!("In database {db}, \"{key}\" is linked to \"{linked}\"")
}

/// The payload of a RESTORE that stores the value of a module.
pub(super) fn module_payload(command: &FeedCommand) -> Option<&[u8]> {
    let payload = command.args.get(3)?;
    let is_restore = is_named(command, "RESTORE") || is_named(command, "RESTORE-ASKING");
    if is_restore && payload.starts_with(&[MODULE_PAYLOAD]) { Some(payload) } else { None }
}

fn decode(payload: &[u8]) -> Option<Box<dyn Extension>> {
    let limits = ReadLimits { any_version: true, ..ReadLimits::DEFAULT };
    let (mut body, limits) = dump::open(payload, PayloadChecksum::Ignored, limits).ok()?;
    match value::read(&mut body, &mut Vec::new(), limits) {
        Ok(NewValue::Owned(Value::Extension(value))) => Some(value),
        _ => None,
    }
}
