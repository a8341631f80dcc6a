//! Reads a snapshot file. The snapshot of a cluster node may also contain *hidden* keys, which a
//! migration is importing or has left behind. Its `shard-entry` AUX fields say which slots the
//! shard really had: either *whole*, or *open* (in a key-by-key migration).

use std::io::Read;

use base::slots::{Slot, SlotSet, all_slots};
use change_feed::{FeedEntry, LoggedFeedState};
use cluster::entries::SnapshotSlots;
use config::module_registry;
use engine::module::{self, SavedDefinition};
use storage::keyspace::Sharding;
use storage::rdb::reader::{RdbEntry, RdbItem, RdbReader};
use storage::rdb::writer::{FEED_ENTRY_FIELD, sharding_in};
use storage::rdb::{ReadLimits, UnsupportedData, module_name};

use super::{Result, ToolError};
use crate::store::Location;

/// One thing that `read` finds in a snapshot.
pub(super) enum SnapshotContent<'a> {
    Library(&'a [u8]),
    /// The names of indexes of Redis or Valkey, which cannot be restored.
    ForeignIndexes(Vec<String>),
    /// The definition of an index, and the command that lists such indexes.
    Definition(SavedDefinition, &'static str),
    Key {
        db: u64,
        slot: Slot,
        entry: RdbEntry<'a>,
    },
}

/// The metadata at the start of a file.
#[derive(Default)]
struct Header {
    /// `None` if all keys are valid.
    slots: Option<SnapshotSlots>,
    /// How keys map to slots in this file.
    sharding: Sharding,
    /// Tells whether the node was a standby with incomplete slots.
    feed: LoggedFeedState,
}

impl Header {
    fn read(path: &Location) -> Result<Header> {
        let mut file = path.open()?;
        let mut header = Header::default();
        let mut reader = open(&mut file, path)?;
        while let RdbItem::Aux { name, value } = reader.next_item().map_err(path.failed())? {
            if name == b"shard-entry" {
                header.slots = SnapshotSlots::parse(value).map_err(path.failed())?.or(header.slots);
            }
            if name == FEED_ENTRY_FIELD.as_bytes()
                && let Some(entry) = FeedEntry::parse(value)
            {
                header.feed.apply(entry.map_err(path.failed())?);
            }
            header.sharding = sharding_in(name, value).unwrap_or(header.sharding);
        }
        Ok(header)
    }

    /// Whether the keys of `slot` are valid rather than hidden.
    fn shows(&self, slot: Slot) -> bool {
        self.slots
            .as_ref()
            .is_none_or(|slots| slots.whole.contains(slot) || slots.open.contains(slot))
    }
}

fn open<'a>(file: &'a mut dyn Read, path: &Location) -> Result<RdbReader<&'a mut dyn Read>> {
    RdbReader::new(file, true, ReadLimits::DEFAULT).map_err(path.failed())
}

/// Checks that each slot is completely contained in exactly one of the files.
pub(super) fn check_coverage(paths: &[Location]) -> Result<()> {
    let mut missing: SlotSet = all_slots().collect();
    for path in paths {
        let header = Header::read(path)?;
        // A standby refuses the backup's DBSIZE in this state, unless its copy has ended since.
        if header.feed.roles.has_incomplete() {
            return Err(ToolError::Transient("The standby has incomplete slots".into()));
        }

        let all_whole = || SnapshotSlots { whole: all_slots().collect(), open: SlotSet::default() };
        let SnapshotSlots { whole, open } = header.slots.unwrap_or_else(all_whole);
        if !open.is_empty() || !whole.is_subset(&missing) {
            return Err(ToolError::Transient("A slot is open, or is in two snapshots".into()));
        }
        missing.subtract(&whole);
    }
    if missing.is_empty() {
        Ok(())
    } else {
        Err(ToolError::Transient(format!("No snapshot has the slots {missing}")))
    }
}

/// Reads a whole file and passes its contents to `visit`, skipping hidden keys. Only one value is
/// in memory at a time.
pub(super) fn read(
    path: &Location,
    visit: &mut dyn FnMut(SnapshotContent<'_>) -> Result<()>,
) -> Result<()> {
    let header = Header::read(path)?;
    let mut file = path.open()?;
    let mut reader = open(&mut file, path)?;
    let mut db = 0;

    let unsupported = loop {
        match reader.next_item() {
            Ok(RdbItem::Key(entry)) => {
                let slot = header.sharding.slot_of(db as usize, entry.key);
                if header.shows(slot) {
                    visit(SnapshotContent::Key { db, slot, entry })?;
                }
            }
            Ok(RdbItem::Function(code)) => visit(SnapshotContent::Library(code))?,
            Ok(RdbItem::Database(number)) => db = number,
            Ok(RdbItem::Aux { name, value }) => {
                if let Some(omitted) = module_registry::omitted_owner_of_field(name) {
                    break UnsupportedData::ModuleData(omitted.feature.into());
                }
                for hooks in module::index_hooks() {
                    if let Some(definition) = (hooks.read_definition)(name, value) {
                        let definition = definition.map_err(path.failed())?;
                        visit(SnapshotContent::Definition(definition, hooks.list_command))?;
                    }
                }
            }
            Ok(RdbItem::Hint { .. } | RdbItem::EmptyKey(_) | RdbItem::HashTemplate) => {}
            Ok(RdbItem::ModuleKeyData) => break UnsupportedData::ModuleKeyData,
            Ok(RdbItem::UnsupportedKey { key, type_name, .. }) => {
                break UnsupportedData::key(db, key, type_name);
            }
            Ok(RdbItem::ForeignIndexes(names)) => visit(SnapshotContent::ForeignIndexes(names))?,
            Ok(RdbItem::ModuleAux { id, .. }) => {
                break UnsupportedData::ModuleData(module_name(id));
            }
            Ok(RdbItem::End(_)) => return Ok(()),
            Err(error) => return Err(path.error(reader.cause(error))),
        }
    };
    let advice = "A server with skip-unsupported-keys loads the rest, and can save it again.";
    Err(path.error(format!("{unsupported} is not supported")).with(advice))
}
